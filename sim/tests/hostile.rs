//! Hostile peers run one attack at a time, so that a failure names the attack that caused it.

use quorate_sim::engine::des::{self, Options};
use quorate_sim::scenario::Scenario;
use quorate_sim::simulation;

const HOSTILE_PEERS: &str = "
scenario \"liars\"
nodes 5
voters 3
transactions every 60ms
sessions 3 every 60ms
at 4s hostile n4 for 10s ; hostile n5 removed for 8s ; hostile client of n2 for 10s
heal at 15s
end at 24s
";

#[test]
fn each_attack_alone_breaks_nothing() {
    let broken = simulation::attacks().filter_map(|attack| {
        let text = format!("{HOSTILE_PEERS}attack {attack}\n");
        let scenario = Scenario::parse("liars", &text).expect("a scenario");
        let plan = scenario.plan(1).expect("a plan");
        let violation = des::run(&plan, Options::default()).violation?;
        Some(format!(
            "{attack}: {}: {}",
            violation.checker, violation.what
        ))
    });
    let broken: Vec<String> = broken.collect();
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn hostile_client_turns_the_promotion_of_learners_off() {
    assert_passes("nodes 5\nvoters 3\nat 2s hostile client of n1\nend at 6s");
}

fn assert_passes(text: &str) {
    let plan = quorate_sim::plan::Plan::from_text("hostile", text).expect("a plan");
    let report = des::run(&plan, Options::default());
    assert!(report.is_ok(), "{:?}", report.violation);
}

#[test]
fn removed_node_ends_also_after_a_hostile_fault() {
    assert_passes(
        "nodes 4\nvoters 3\nat 1s hostile client of n2 for 1s\nat 3s ask leader remove-node n4\n\
         expect gone n4 within 5s\nend at 9s",
    );
}

#[test]
fn liar_may_leave_its_own_transactions_in_doubt() {
    assert_passes(
        "nodes 6\nvoters 2\nconfig bootstrap agreed\nseed 40111000001\nclients none\n\
         zombies none\nreaders none\nmessages every 1s\nsessions 2 every 200ms\n\
         at 1.548s hostile n6 for 1.5s\nat 3.002s crash n4, restart after 3ms\n\
         heal at 4.1s\nend at 15s",
    );
}
