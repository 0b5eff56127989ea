//! An example: your own state machine has a bug, a seed finds it, and the same seed reproduces the
//! run exactly.

use quorate_core::replicated::{Entry, StateMachine};
use quorate_core::seed::Random;
use quorate_sim::host_state::{Failure, Simulated, soak};
use serde::{Deserialize, Serialize};

/// Account balances. Transfers must keep their sum constant.
#[derive(Serialize, Deserialize)]
struct Accounts([i64; 4]);

impl StateMachine for Accounts {
    type Command = (usize, usize, i64);
    type Reply = ();

    fn apply(&mut self, entry: Entry<Self::Command>) {
        let (from, to, amount) = entry.command;
        let (giver, taker) = (self.0[from], self.0[to]);
        if giver >= amount {
            self.0[from] = giver - amount;
            // The bug: a transfer to the same account creates money.
            self.0[to] = taker + amount;
        }
    }
}

impl Simulated for Accounts {
    fn command(random: &mut Random) -> Self::Command {
        let amount = i64::try_from(random.below(100)).unwrap_or(0);
        (random.index(4), random.index(4), amount)
    }

    fn check(&self) -> Result<(), String> {
        match self.0.iter().sum::<i64>() {
            400 => Ok(()),
            sum => Err(format!("there are {sum} in all accounts, not 400")),
        }
    }
}

/// Simulates five nodes with the clients and faults that the seed generates.
fn run(seed: u64) -> Failure {
    soak(seed..seed + 1, || Accounts([100; 4])).expect_err("the bug is found")
}

#[test]
fn seed_that_finds_a_bug_replays_it_exactly() {
    let found = run(7);
    // Prints the seed, the violated checker, and the last events.
    println!("{found}");
    assert!(found.to_string().contains("in all accounts, not 400"));
    assert!(!found.report().timeline.is_empty());
    assert_eq!(found.report().fingerprint, run(7).report().fingerprint);
}
