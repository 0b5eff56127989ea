//! When the nodes of a partition are advised to stop.

use quorate_core::notice::Notice;
use quorate_core::placement::{self, split::Verdict};
use quorate_sim::engine::des;
use quorate_sim::plan::Plan;

/// Runs a scenario and returns each advice as (node, verdict, second).
fn advice(scenario: &str) -> Vec<(u64, Verdict, u64)> {
    let plan = Plan::from_text("the test", scenario).expect("a plan");
    let (report, record) = des::record(&plan);
    assert_eq!(report.violation, None);
    let mut all = Vec::new();
    for event in &record.all {
        for notice in event.notices() {
            if let Notice::Placement(placement::Notice::Advice { verdict, .. }) = notice {
                let node = event.node.expect("a node").0;
                all.push((node, *verdict, event.at_ns / 1_000_000_000));
            }
        }
    }
    all
}

#[test]
fn isolated_node_is_advised_to_stop_though_nobody_confirms_its_suspicions() {
    for voters in [3, 5] {
        let text = format!("nodes 5\nvoters {voters}\nat 10s isolate n5 for 25s\nend at 50s");
        let all = advice(&text);
        let [(5, Verdict::Stop, 20..=31), (5, Verdict::GoOn, 35..)] = all[..] else {
            panic!("{voters} voters: {all:?}");
        };
    }
}

#[test]
fn short_isolation_brings_no_advice() {
    assert_eq!(advice("nodes 5\nat 10s isolate n5 for 7s\nend at 45s"), []);
}
