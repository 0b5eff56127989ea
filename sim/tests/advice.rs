//! When the nodes of a partition are advised to stop.

use quorate_core::notice::Notice;
use quorate_core::placement::{self, split::Verdict};
use quorate_sim::engine::des;
use quorate_sim::plan::Plan;

const LIGHT: &str = "clients 1 every 1s\nzombies none\nreaders none\nmessages none\n";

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
fn small_minority_stays_stopped_while_it_slowly_notices_its_losses() {
    let all = advice(&format!(
        "nodes 15\n{LIGHT}config split_brain keep-majority\n\
         at 5s partition n13 n14 n15\nend at 70s"
    ));
    let mut all = Vec::from_iter(all.into_iter().map(|(node, verdict, _)| (node, verdict)));
    all.sort_by_key(|(node, _)| *node);
    assert_eq!(all, [13, 14, 15].map(|node| (node, Verdict::Stop)));
}

#[test]
fn new_node_that_joins_the_minority_is_advised_to_stop() {
    let all = advice(&format!(
        "nodes 6\nvoters 5\n{LIGHT}at 5s partition n3 n4 n5 for 55s\nat 30s join n6\nend at 80s"
    ));
    let all = Vec::from_iter(all.into_iter().filter(|it| it.0 == 6));
    let [(6, Verdict::Stop, 40..=45), (6, Verdict::GoOn, 60..)] = all[..] else {
        panic!("{all:?}");
    };
}

#[test]
fn short_isolation_brings_no_advice() {
    assert_eq!(advice("nodes 5\nat 10s isolate n5 for 7s\nend at 45s"), []);
}

#[test]
fn node_that_restarts_while_isolated_is_advised_to_stop() {
    for voters in ["2", "3", "2\ndiscovery", "3\ndiscovery"] {
        let all = advice(&format!(
            "nodes 3\nvoters {voters}\nconfig voter_management.target 0\n{LIGHT}\
             at 5s isolate n3 for 20s\n\
             at 6s crash n3, restart after 1s\nend at 40s"
        ));
        let [(3, Verdict::Stop, 17..=19), (3, Verdict::GoOn, 25..)] = all[..] else {
            panic!("{voters} voters: {all:?}");
        };
    }
}

#[test]
fn first_node_of_a_cluster_that_starts_again_is_advised_to_stop_until_the_others_are_back() {
    let all = advice(&format!(
        "nodes 3\n{LIGHT}at 3s crash n1 n2 n3\nat 4s restart n1\nat 20s restart n2 n3\nend at 35s"
    ));
    let [(1, Verdict::Stop, 14..=16), (1, Verdict::GoOn, 20..=22)] = all[..] else {
        panic!("{all:?}");
    };
}

#[test]
fn initial_voter_that_waits_for_the_others_gets_no_advice() {
    let text = format!("nodes 3\n{LIGHT}config bootstrap agreed\nat 0s isolate n3\nend at 15s");
    assert!(advice(&text).iter().all(|(node, ..)| *node != 3));
}

#[test]
fn zones_that_fail_one_after_the_other_stop_no_node() {
    let stopped = |rebalances| {
        let all = advice(&format!(
            "nodes 9\nzones a b c a b c a b c\n{LIGHT}\
             config voter_management.rebalance_zones {rebalances}\n\
             at 5s crash zone a, restart after 15s\nat 40s crash zone b\nend at 70s"
        ));
        all.iter().filter(|it| it.1 == Verdict::Stop).count()
    };
    assert_eq!([false, true].map(stopped), [6, 0]);
}

#[test]
fn majority_keeps_running_after_two_crashes_in_a_row() {
    let text = format!(
        "nodes 5\n{LIGHT}config split_brain keep-majority\n\
         at 5s crash n5\nat 14s crash n4\nend at 35s"
    );
    assert_eq!(advice(&text), []);
}

/// n5 reaches only n4, which reaches only n3. No single relay connects n5 with the leader.
#[test]
fn node_without_a_quorum_stops_although_gossip_keeps_all_members_alive() {
    for before in ["", "at 3s isolate n5 for 25s"] {
        let all = advice(&format!(
            "nodes 5\n{LIGHT}at 2s transfer leadership to n1\n{before}\n\
             at 5s cut n5 <-> n1 ; n5 <-> n2 ; n5 <-> n3 ; n4 <-> n1 ; n4 <-> n2\n\
             heal at 60s\nend at 75s"
        ));
        let [(5, Verdict::Stop, ..=27), (5, Verdict::GoOn, 60..)] = all[..] else {
            panic!("{before}: {all:?}");
        };
    }
}
