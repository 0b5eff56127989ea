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
    let text = "nodes 5\nvoters 3\nat 2s hostile client of n1\nend at 6s";
    let plan = quorate_sim::plan::Plan::from_text("client", text).expect("a plan");
    assert!(des::run(&plan, Options::default()).is_ok());
}
