//! The host's own replicated state under the faults of the simulator.
//!
//! Every node runs a state machine: the built-in one, or yours. Clients send it commands; nodes
//! save it, lose unsaved changes, and restore it from peers. After each command the simulator
//! checks its invariants.
//!
//! ```
//! use quorate_core::replicated::{Entry, StateMachine};
//! use quorate_core::seed::Random;
//! use quorate_sim::host_state::{Simulated, run};
//! use serde::{Deserialize, Serialize};
//!
//! /// Transfers move money between accounts; the total never changes.
//! #[derive(Serialize, Deserialize)]
//! struct Accounts([i64; 4]);
//!
//! impl StateMachine for Accounts {
//!     type Command = (usize, usize, i64);
//!     type Reply = bool;
//!
//!     fn apply(&mut self, entry: Entry<Self::Command>) -> bool {
//!         let (from, to, amount) = entry.command;
//!         let is_covered = self.0[from] >= amount;
//!         if is_covered {
//!             self.0[from] -= amount;
//!             self.0[to] += amount;
//!         }
//!         is_covered
//!     }
//! }
//!
//! impl Simulated for Accounts {
//!     fn command(random: &mut Random) -> Self::Command {
//!         let amount = i64::try_from(random.below(100)).unwrap_or(0);
//!         (random.index(4), random.index(4), amount)
//!     }
//!
//!     fn check(&self) -> Result<(), String> {
//!         match self.0.iter().sum::<i64>() {
//!             400 => Ok(()),
//!             sum => Err(format!("{sum} in all accounts")),
//!         }
//!     }
//! }
//!
//! run("leader-crash", || Accounts([100; 4])).unwrap();
//! ```

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use quorate_core::id::{ClientId, LogIndex};
use quorate_core::replicated::{
    Checksum, Entry, Replica, ReplicaError, StateMachine, are_commands, push_part, read_state,
    write_state,
};
use quorate_core::seed::Random;
use quorate_core::wire::codec;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::engine::des::{self, Options};
use crate::input_resolution::ResolvedInput;
use crate::plan::Plan;
use crate::report::Report;
use crate::swarm;
use crate::trace::digest;

/// A state machine that can be simulated.
pub trait Simulated: StateMachine + Serialize + DeserializeOwned {
    /// Generates a client command. It must depend on `random` alone, so that a seed always gives
    /// the same run.
    fn command(random: &mut Random) -> Self::Command;

    /// Checks the invariants. The simulator calls it on every node after every command.
    ///
    /// # Errors
    /// A description of the broken invariant, which becomes the violation of the run.
    fn check(&self) -> Result<(), String> {
        Ok(())
    }
}

/// Why a run failed.
pub struct Failure {
    report: Box<Report>,
}

impl Failure {
    /// The report of the run.
    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { name, seed, .. } = &*self.report;
        write!(f, "{name}, seed {seed}")?;
        if let Some(violation) = &self.report.violation {
            write!(f, ": {}: {}", violation.checker, violation.what)?;
        }
        for unmet in self.report.unmet() {
            write!(f, "\n  {unmet}")?;
        }
        let last = self.report.timeline.len().saturating_sub(20);
        let mut lines = self.report.timeline[last..].iter();
        lines.try_for_each(|line| write!(f, "\n  {line}"))
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Failure {}

/// Runs a scenario, by name or from a file, with this state on every node, under each of its seeds.
/// Returns the last report.
///
/// # Errors
/// [`Failure`]: a property was violated, or an expectation of the scenario was not met.
///
/// # Panics
/// When there is no such scenario, or it names a mutant that this build lacks.
pub fn run<M: Simulated>(
    scenario: &str,
    begin: impl Fn() -> M + Send + Sync + 'static,
) -> Result<Report, Failure> {
    let input = ResolvedInput::find(scenario).unwrap_or_else(|error| panic!("{error}"));
    let begin = StateFactory::with(begin);
    let plan = |seed| input.plan(seed).unwrap_or_else(|error| panic!("{error}"));
    let seeds = input.seeds();
    for seed in seeds.first..seeds.last {
        check_plan(&plan(seed), &begin)?;
    }
    run_plan(&plan(seeds.last), &begin, Options { timeline: true })
}

/// Runs the random plan of each of these seeds, with this state on every node.
///
/// # Errors
/// The first [`Failure`], which names its seed.
pub fn soak<M: Simulated>(
    seeds: Range<u64>,
    begin: impl Fn() -> M + Send + Sync + 'static,
) -> Result<(), Failure> {
    let begin = StateFactory::with(begin);
    for seed in seeds {
        check_plan(&swarm::expand(seed), &begin)?;
    }
    Ok(())
}

/// Runs a plan, and again with a timeline if it fails. A timeline adds half to the time of a run.
fn check_plan(plan: &Plan, begin: &StateFactory) -> Result<(), Failure> {
    let Err(failure) = run_plan(plan, begin, Options::default()) else {
        return Ok(());
    };
    run_plan(plan, begin, Options { timeline: true })?;
    // The host's state machine is not deterministic.
    Err(failure)
}

fn run_plan(plan: &Plan, begin: &StateFactory, options: Options) -> Result<Report, Failure> {
    let report = des::run_with(plan, begin.clone(), options);
    match report.is_ok() {
        true => Ok(report),
        false => Err(Failure {
            report: Box::new(report),
        }),
    }
}

/// Creates the initial state of a node.
#[derive(Clone)]
pub(crate) struct StateFactory {
    make: Arc<dyn Fn() -> Box<dyn HostState> + Send + Sync>,
    /// Equal states are known to encode to equal bytes.
    pub(crate) has_stable_bytes: bool,
}

impl StateFactory {
    fn with<M: Simulated>(begin: impl Fn() -> M + Send + Sync + 'static) -> StateFactory {
        let make = Arc::new(move || -> Box<dyn HostState> {
            let counted = Counted {
                state: begin(),
                count: 0,
            };
            Box::new(Replica::new(counted, LogIndex(0)))
        });
        StateFactory {
            make,
            has_stable_bytes: false,
        }
    }

    pub(crate) fn state(&self) -> Box<dyn HostState> {
        (self.make)()
    }
}

impl Default for StateFactory {
    fn default() -> StateFactory {
        StateFactory {
            has_stable_bytes: true,
            ..StateFactory::with(Counters::default)
        }
    }
}

/// A replica of any type.
pub(crate) trait HostState: Send {
    /// Generates a random command and encodes it.
    fn draw(&self, random: &mut Random) -> Vec<u8>;
    fn apply(&mut self, index: LogIndex, client: ClientId, data: &[u8])
    -> Result<(), ReplicaError>;
    /// Whether the data decodes as commands.
    fn can_apply(&self, data: &[u8]) -> bool;
    /// How many commands it has applied.
    fn count(&self) -> u64;
    /// The index of the last applied entry.
    fn applied(&self) -> LogIndex;
    /// A digest of the reply to an entry, if it is remembered.
    fn reply(&self, index: LogIndex) -> Option<u64>;
    fn check(&self) -> Result<(), String>;
    /// Compares its replies with those of the leader.
    fn compare(&self, theirs: Checksum) -> Result<(), ReplicaError>;
    fn save(&self, index: LogIndex) -> Result<Vec<u8>, ReplicaError>;
    fn restore(&mut self, bytes: &[u8]) -> Result<(), ReplicaError>;
}

/// A state that knows how many commands it has applied.
#[derive(Serialize, Deserialize)]
struct Counted<M> {
    state: M,
    count: u64,
}

impl<M: StateMachine> StateMachine for Counted<M> {
    type Command = M::Command;
    type Reply = M::Reply;

    fn apply(&mut self, entry: Entry<Self::Command>) -> Self::Reply {
        self.count += 1;
        self.state.apply(entry)
    }
}

impl<M: Simulated> HostState for Replica<Counted<M>> {
    fn draw(&self, random: &mut Random) -> Vec<u8> {
        let (command, mut data) = (M::command(random), Vec::new());
        push_part(&mut data, |data| codec::encode(&command, data));
        data
    }

    fn apply(
        &mut self,
        index: LogIndex,
        client: ClientId,
        data: &[u8],
    ) -> Result<(), ReplicaError> {
        Replica::apply(self, index, client, data).map(drop)
    }

    fn can_apply(&self, data: &[u8]) -> bool {
        are_commands::<M::Command>(data)
    }

    fn count(&self) -> u64 {
        self.state().count
    }

    fn applied(&self) -> LogIndex {
        Replica::applied(self)
    }

    fn reply(&self, index: LogIndex) -> Option<u64> {
        Replica::reply(self, index).map(digest)
    }

    fn check(&self) -> Result<(), String> {
        self.state().state.check()
    }

    fn compare(&self, theirs: Checksum) -> Result<(), ReplicaError> {
        self.check(theirs)
    }

    fn save(&self, index: LogIndex) -> Result<Vec<u8>, ReplicaError> {
        Replica::save(self, index, write_state)
    }

    fn restore(&mut self, bytes: &[u8]) -> Result<(), ReplicaError> {
        Replica::restore(self, bytes, read_state)
    }
}

/// The default state machine: counts how often each number was submitted.
#[derive(Default, Serialize, Deserialize)]
struct Counters(std::collections::BTreeMap<u64, u64>);

impl StateMachine for Counters {
    type Command = u64;
    type Reply = Result<u64, u64>;

    fn apply(&mut self, entry: Entry<u64>) -> Self::Reply {
        if entry.command == 0 {
            return Err(entry.index.0);
        }
        let times = self.0.entry(entry.command).or_default();
        *times += 1;
        Ok(*times)
    }
}

impl Simulated for Counters {
    fn command(random: &mut Random) -> u64 {
        random.below(9)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn failure_that_does_not_repeat_is_reported() {
        static HAS_FAILED: AtomicBool = AtomicBool::new(false);

        #[derive(Serialize, Deserialize)]
        struct Flaky;

        impl StateMachine for Flaky {
            type Command = u64;
            type Reply = ();

            fn apply(&mut self, _: Entry<u64>) {}
        }

        impl Simulated for Flaky {
            fn command(random: &mut Random) -> u64 {
                random.word()
            }

            fn check(&self) -> Result<(), String> {
                let has_failed = HAS_FAILED.swap(true, Ordering::Relaxed);
                has_failed.ok_or("only once".into())
            }
        }

        let failure = soak(7..8, || Flaky).unwrap_err();
        assert!(failure.to_string().contains("only once"), "{failure}");
    }
}
