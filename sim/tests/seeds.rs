//! The first seeds violate no property, and a run depends only on its plan.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::process::Command;

use quorate_core::health::PartitionStatus;
use quorate_core::id::NodeId;
use quorate_core::node::{Action, Event};
use quorate_core::notice::Notice;
use quorate_core::{placement, raft};
use quorate_sim::engine::des::{self, Options};
use quorate_sim::marks::Mark;
use quorate_sim::plan::{Fault, NodeCommand, Plan};
use quorate_sim::scenario::Scenario;
use quorate_sim::{scenarios, swarm};

#[test]
fn twenty_seeds_hold_every_property_twice_with_the_same_trace() {
    for seed in 0..20 {
        let plan = swarm::expand(seed);
        let first = des::run(&plan, Options::default());
        assert_eq!(first.violation, None, "seed {seed}");
        assert!(
            first.totals.acknowledged > 0,
            "seed {seed}: {:?}",
            first.totals
        );
        let second = des::run(&plan, Options { timeline: true });
        assert_eq!(first.trace, second.trace, "seed {seed}");
        assert_eq!(second.violation, None, "seed {seed}");
        assert!(!second.timeline.is_empty());
    }
}

/// The only client picks a node of the core in two of seven attempts.
#[test]
fn client_that_seldom_finds_the_mended_majority_raises_no_alarm() {
    let text = "nodes 7\nvoters 3\nconfig voter_management.target 0\nclients 1\nzombies 0\n\
                readers none\nat 3s crash n3 n4 n5 n6 n7\nat 3s partition n1 n2 | rest\n\
                at 4s mend n1 n2\nat 8s restart all\nend at 300s";
    let plan = Plan::from_text("seldom", text).expect("a plan");
    assert_eq!(des::run(&plan, Options::default()).violation, None);
}

/// Where the pause between keep-alives grows, sending a message can bring the next one forward.
#[test]
fn quiet_cluster_closes_no_connection_as_idle() {
    let text = "scenario \"quiet\"\nnodes 66\nvoters 3\nclients 1 every 1s\nmessages none\n\
                config transport.keepalive_interval_max 30s\nheal at 1s\nend at 45s";
    let plan = Scenario::parse("quiet", text).unwrap().plan(1).unwrap();
    let report = des::run(&plan, Options::default());
    assert_eq!(report.violation, None);
    assert!(!report.marks.has(Mark::HalfOpenClosed));
}

/// Had the leader promoted n2 and n3 before their joins were durable, no node could be elected.
#[test]
fn cluster_recovers_after_joining_nodes_crash_with_stalled_disks() {
    let text = "scenario \"joins\"\nnodes 3\nvoters 1\nconfig bootstrap agreed\n\
                clients 1 every 150ms\nnetwork latency 10ms\nat 5s join n2 n3\n\
                at 5100ms disk n2 stall ; disk n3 stall\n\
                at 5400ms crash n2 n3, restart after 1s\nheal at 8s\nend at 30s";
    let plan = Scenario::parse("joins", text).unwrap().plan(1).unwrap();
    assert_eq!(des::run(&plan, Options::default()).violation, None);
}

/// With so small a backlog, the first placement takes over 10 s.
#[test]
fn sessions_are_not_expected_to_open_before_their_buckets_are_placed() {
    let text = "nodes 2\nconfig raft.uncommitted_bytes_max 306\nnetwork latency 20ms..24ms\n\
                disk sync 20ms\nclients none\nzombies none\nsessions 8\nheal at 1s\nend at 30s";
    let report = des::run(&Plan::from_text("slow", text).unwrap(), Options::default());
    assert_eq!(report.violation, None);
}

#[test]
fn owner_and_backup_that_leave_together_hand_their_sessions_over() {
    let text = "nodes 5\nvoters 3\nconfig voter_management.target 0\nsessions 20\n\
                at 5s leave n4 n5\nexpect answered\nexpect sessions lost 0\nend at 12s";
    let report = des::run(&Plan::from_text("leave", text).unwrap(), Options::default());
    assert!(report.is_ok(), "{report:?}");
}

/// n1 is the only voter, and the voters change only by hand.
#[test]
fn refused_leave_ends_its_drain() {
    let text = "nodes 3\nvoters 1\nconfig voter_management.target 0\nsessions 4\n\
                at 3s leave n1\nexpect refused\nend at 25s";
    let (report, record) = des::record(&Plan::from_text("stay", text).unwrap());
    assert!(report.is_ok(), "{report:?}");
    let actions = record.all.iter().flat_map(|it| it.actions());
    let mut drained = Vec::from_iter(actions.filter_map(|action| {
        let Action::PublishRoutes(routes) = action else {
            return None;
        };
        Some(routes.targets().iter().any(|it| it.is_drained))
    }));
    assert_eq!(
        (drained.contains(&true), drained.pop()),
        (true, Some(false))
    );
}

#[test]
fn rolling_restart_on_a_slow_network_finishes_with_a_longer_timeout() {
    let text = "nodes 3\npreset wan\nnetwork latency 100ms..150ms\nsessions 3\n\
                at 15s rolling restart timeout 30s\nexpect rolling restarts 1\nend at 70s";
    let report = des::run(&Plan::from_text("wan", text).unwrap(), Options::default());
    assert!(report.is_ok(), "{report:?}");
}

#[test]
fn rolling_restart_does_not_stop_the_only_bridge() {
    let text = "nodes 3\nat 3s cut n1 <-> n3\nat 20s rolling restart\n\
                expect running n2 for 15s\nexpect rolling restarts 0\nend at 40s";
    let report = des::run(
        &Plan::from_text("bridge", text).unwrap(),
        Options::default(),
    );
    assert!(report.is_ok(), "{report:?}");
}

#[test]
fn command_for_a_missing_leader_is_reported_as_not_issued() {
    let text = "nodes 3\nat 2s crash leader\nat 2001ms rolling restart\nexpect answered\nend at 5s";
    let report = des::run(&Plan::from_text("none", text).unwrap(), Options::default());
    let found = report.expectations[0].to_string();
    assert!(found.contains("not issued: there was no leader"), "{found}");
}

/// The first placement takes 256 entries, each of which leaves no room for a write.
#[test]
fn writes_continue_between_placements_of_sessions_that_fill_the_backlog() {
    let text = "scenario \"placements\"\nnodes 3\nconfig raft.uncommitted_bytes_max 295\n\
                network latency 10ms\nclients 1 every 100ms from 1s\nsessions 1 every 200ms\n\
                heal at 1s\nend at 20s\nexpect gap <= 1s";
    let scenario = Scenario::parse("placements", text).unwrap();
    let report = des::run(&scenario.plan(1).unwrap(), Options::default());
    assert!(report.is_ok(), "{report:?}");
}

/// The majority that is left needs the vote of n2, which takes longer than an election timeout.
#[test]
fn majority_with_one_slow_disk_elects_a_leader() {
    let text = "scenario \"slow vote\"\nnodes 5\nclients 1 every 500ms\nzombies none\n\
                readers none\nmessages none\nat 4s disk n2 slow 500ms\nat 15s crash n3 n4\n\
                end at 60s";
    let plan = Scenario::parse("slow vote", text).unwrap().plan(1).unwrap();
    let report = des::run(&plan, Options::default());
    assert_eq!(report.violation, None);
    assert!(report.totals.terms < 30, "{:?}", report.totals);
}

/// The leader does not hand over at the first report of the stall, because all disks are slow then.
#[test]
fn leader_whose_disk_stays_stalled_hands_over_when_the_others_recover() {
    let text = "scenario \"stall\"\nnodes 3\nclients 2 every 150ms\nzombies none\nreaders none\n\
                messages none\nat 4s disk all slow 600ms for 12s\nat 15s disk leader stall\n\
                expect new leader within 5s\nend at 25s";
    let plan = Scenario::parse("stall", text).unwrap().plan(1).unwrap();
    let report = des::run(&plan, Options::default());
    assert!(report.is_ok(), "{report:?}");
}

/// As during a rolling restart that changes a key.
#[test]
fn nodes_with_different_transport_limits_deliver_everything() {
    for limit in [
        "credit_bytes 16777216",
        "credit_bytes 65536",
        "message_bytes_max 2097152",
    ] {
        let text = format!(
            "scenario \"limits\"\nnodes 2\nclients none\nzombies none\nreaders none\n\
             config transport.{limit} on n1\n\
             senders 2 every 50ms, 150 sends, large 10%, slow 20%, cancelled 0%\n\
             heal at 12s\nend at 45s"
        );
        let plan = Scenario::parse("limits", &text).unwrap().plan(1).unwrap();
        let report = des::run(&plan, Options::default());
        assert_eq!(report.violation, None, "{limit}");
    }
}

#[test]
fn every_scenario_meets_its_expectations() {
    for scenario in scenarios::ALL {
        for seed in 1..=3 {
            let report = des::run(&scenario.plan(seed), Options::default());
            let run = (scenario.name, seed);
            assert_eq!(
                (&report.violation, report.unmet().count()),
                (&None, 0),
                "{run:?}: {report:?}"
            );
        }
    }
}

#[test]
fn seeds_differ_and_two_processes_agree() {
    let trace = |seed: &str| {
        let sim = env!("CARGO_BIN_EXE_sim");
        let args = ["run", "leader-crash", "--quiet", "--seed", seed];
        let output = Command::new(sim)
            .args(args)
            .output()
            .expect("the program starts");
        assert_eq!(output.status.code(), Some(0), "{output:?}");
        let text = String::from_utf8(output.stdout).expect("text");
        let trace = text.lines().find_map(|line| line.strip_prefix("trace "));
        let trace = trace.expect("a trace").to_string();
        assert!(
            trace.len() == 16 && trace.chars().all(|c| c.is_ascii_hexdigit()),
            "{trace}"
        );
        trace
    };
    assert_eq!(trace("7"), trace("7"));
    assert_ne!(trace("7"), trace("8"));
    let here = des::run(
        &scenarios::find("leader-crash").unwrap().plan(7),
        Options::default(),
    );
    assert_eq!(here.trace, trace("7"));
}

/// Runs a scenario with little load, which must hold every property and meet its expectations.
/// Returns the notices of all nodes, each with its second.
fn notices(text: &str) -> Vec<(u64, Notice)> {
    let text = format!("clients 1 every 1s\nzombies none\nreaders none\nmessages none\n{text}");
    let plan = Plan::from_text("the test", &text).expect("a plan");
    let (report, record) = des::record(&plan);
    assert_eq!((&report.violation, report.unmet().count()), (&None, 0));
    let mut all = Vec::new();
    for event in &record.all {
        for notice in event.notices() {
            all.push((event.at_ns / 1_000_000_000, notice.clone()));
        }
    }
    all
}

#[test]
fn role_of_a_draining_node_skips_a_node_whose_drain_is_not_committed_yet() {
    let all = notices(
        "nodes 3\nnetwork latency 10ms\nat 2s ask leader transfer to n3\n\
         at 3s ask n3 grant archive to n1\nat 5s ask n1 drain\nat 5005ms ask n2 drain\n\
         end at 5150ms",
    );
    let holders = all.iter().filter_map(|it| match it {
        (5, Notice::RoleChanged { role, holder, .. }) if role.as_str() == "archive" => *holder,
        _ => None,
    });
    assert_eq!(Vec::from_iter(holders.map(|it| it.node.0)), [3; 3]);
}

#[test]
fn rolling_restart_takes_no_voter_down_while_another_acknowledges_nothing() {
    for (fault, turns) in [
        ("at 2s disk follower stall for 20s", 0),
        ("at 4990ms disk follower stall for 20s", 0),
        ("at 4990ms disk leader stall for 20s", 0),
        ("at 4900ms crash follower silently", 0),
        ("", 3),
    ] {
        let text = format!("nodes 3\n{fault}\nat 5s ask leader rolling-restart\nend at 10s");
        let is_turn = |(_, notice): &&(u64, Notice)| {
            matches!(notice, Notice::Placement(placement::Notice::Drained { .. }))
        };
        assert_eq!(
            notices(&text).iter().filter(is_turn).count(),
            turns,
            "{fault}"
        );
    }
}

#[test]
fn rolling_restart_stops_at_a_learner_whose_disk_stalls() {
    let all = notices(
        "nodes 4\nvoters 3\nconfig voter_management.target 3\nat 2s disk n4 stall for 20s\n\
         at 5s ask leader rolling-restart\nend at 10s",
    );
    let is_end = |(_, notice): &(u64, Notice)| format!("{notice:?}").contains("NotBack");
    let is_turn = |(_, notice): &(u64, Notice)| {
        matches!(notice, Notice::Placement(placement::Notice::Drained { .. }))
    };
    assert!(all.iter().any(is_end) && !all.iter().any(is_turn));
}

#[test]
fn node_that_joins_a_lone_witness_gets_its_vote() {
    let all = notices(
        "nodes 3\nvoters 2\nconfig bootstrap agreed\nconfig witness true on n2\n\
         at 2s leave n1\nat 4s join n3\nexpect leader\nend at 10s",
    );
    let is_n3_alone = |(_, notice): &(u64, Notice)| {
        let Notice::Voters(voters) = notice else {
            return false;
        };
        voters.iter().map(|node| node.0).eq([3])
    };
    assert!(all.iter().any(is_n3_alone));
}

#[test]
fn pings_that_waited_for_the_end_of_a_cut_do_not_make_the_link_bad() {
    let all = notices(
        "nodes 4\nvoters 3\nconfig bootstrap agreed\nconfig voter_management.target 1\n\
         config witness true on n4\nat 3300ms crash n1 n2 n3, restart after 100ms..3s\n\
         at 5300ms pause n1 for 1s\nat 6300ms crash leader torn, restart after 100ms..2s\n\
         at 13300ms mute n3 for 12s\nat 26300ms join n4\nat 26300ms restart all\nend at 60s",
    );
    let is_link = |notice: &Notice| matches!(notice, Notice::Link(_));
    let last = all.iter().rfind(|(_, notice)| is_link(notice));
    assert_matches!(last, Some((25..=27, _)));
}

/// The queue panics if the timeout is scheduled in the past.
#[test]
fn dial_that_a_stall_holds_beyond_its_timeout_fails_after_the_stall() {
    notices(
        "nodes 3\nat 2s crash n3\nat 2100ms stall all for 4s\nat 5s isolate n3\n\
         heal at 8s\nend at 35s",
    );
}

/// The application dials too, and the runtime does not report those failures to the node.
#[test]
fn node_gets_no_more_dial_failures_than_it_has_dials() {
    let text = "nodes 3\nclients none\nzombies none\nreaders none\nnetwork latency 20ms\n\
                senders 2 every 50ms, large 0%\nevery 30ms from 2s to 8s reset n1 <-> n2\n\
                at 3s crash n3 for 4s\nheal at 9s\nend at 35s";
    let plan = Scenario::parse("dials", text).unwrap().plan(1).unwrap();
    let (mut dialing, mut failures) = (BTreeMap::new(), 0);
    let (report, record) = des::record(&plan);
    assert_eq!(report.violation, None);
    for step in &record.all {
        if let Some(Event::DialFailed { address, .. }) = step.event() {
            let open = dialing.entry((step.node, *address)).or_insert(0);
            *open -= 1;
            assert!(*open >= 0, "{step:?}");
            failures += 1;
        }
        for action in step.actions() {
            if let Action::Dial { address, .. } = action {
                *dialing.entry((step.node, *address)).or_insert(0) += 1;
            }
        }
    }
    assert!(failures > 10);
}

/// A dial that fails just after the heal makes the node ask a relay, which then answers.
#[test]
fn node_that_was_isolated_uses_no_relay_a_second_after_the_heal() {
    for heal in (6000..8000).step_by(50) {
        let direct = |node| format!("expect route n1 n{node} direct by {}ms\n", heal + 1000);
        notices(&format!(
            "nodes 5\nat 3s transfer leadership to n1\nat 5s reset n1\nat 5000100us isolate n1\n\
             at {heal}ms heal\n{}end at 10s",
            [2, 3, 4, 5].map(direct).concat()
        ));
    }
}

/// The last attempt during the break would otherwise delay the next one by 4 s.
#[test]
fn relayed_connection_returns_as_soon_as_its_relay_does() {
    for seed in 1..=8 {
        notices(&format!(
            "nodes 3\nseed {seed}\nat 3s cut n1 <-> n3\n\
             at 15s cut n2 <-> n3 for 4200ms\n\
             at 19200ms expect route n1 n3 relayed within 1500ms\nend at 21s"
        ));
    }
}

/// Both ends redial the old relay. If that led to two more dials through it, all three would close.
#[test]
fn relay_that_reconnects_does_not_disturb_its_replacement() {
    for seed in 1..=16 {
        notices(&format!(
            "nodes 4\nseed {seed}\nat 3s cut n1 <-> n3; n4 <-> n3\nat 10s heal n4 <-> n3\n\
             at 16s reset n1 <-> n2\nat 16300ms expect route n1 n3 relayed\nend at 17s"
        ));
    }
}

/// n4 to n7 are faster relays than n2, and have not yet published that they do not reach n3.
#[test]
fn relay_that_reconnects_is_asked_before_faster_ones() {
    notices(
        "nodes 7\nnetwork n2 latency 3ms\n\
         at 15s reset n3 <-> n1; n3 <-> n4; n3 <-> n5; n3 <-> n6; n3 <-> n7\n\
         at 15000100us cut n3 <-> n1; n3 <-> n4; n3 <-> n5; n3 <-> n6; n3 <-> n7\n\
         at 16s reset n1 <-> n2\nat 16000100us cut n1 <-> n2 for 300ms\n\
         at 17s expect route n1 n3 relayed\nend at 18s",
    );
}

/// Only n2 reaches both n1 and n3. Each of them has a faster relay that reconnects every 2 s.
#[test]
fn flapping_relay_without_a_route_does_not_keep_others_from_being_asked() {
    let links = "n3 <-> n1; n3 <-> n4; n3 <-> n5; n3 <-> n6; n1 <-> n7; n1 <-> n8; n1 <-> n9";
    notices(&format!(
        "nodes 9\nconfig voter_management.target 0\nnetwork n2 latency 3ms\n\
         at 15s reset {links}\nat 15000100us cut {links}\n\
         every 2s from 17s to 28s reset n1 <-> n4; n3 <-> n7\n\
         at 27500ms expect route n1 n3 relayed\nend at 28s"
    ));
}

#[test]
fn node_whose_removal_is_not_committed_yet_gets_no_vote() {
    notices(
        "nodes 4\nvoters 3\nconfig voter_management.target 0\nat 4s transfer leadership to n1\n\
         at 5s disk n2 slow 50ms for 3s; disk n3 slow 50ms for 3s\n\
         at 6s ask n1 remove-node n4\nat 6010ms ask n1 add-voter n4\nexpect refused\nend at 9s",
    );
}

#[test]
fn draining_node_relays_only_if_no_other_can() {
    notices(
        "nodes 4\nnetwork n1 <-> n3 latency 3ms\nnetwork n4 <-> n3 latency 3ms\n\
         at 15s drain n2\nat 20s cut n1 <-> n4\n\
         expect route n1 n4 through n3 by 35s\nend at 36s",
    );
}

#[test]
fn detour_returns_after_a_short_leave() {
    notices(
        "nodes 4\nvoters 3\nconfig voter_management.target 0\nnetwork n1 <-> n4 latency 40ms\n\
         at 206s leave n4\nafter 1500ms join n4\n\
         expect route n1 n4 relayed by 450s\nend at 451s",
    );
}

/// Each of the two declares other members dead, and does not believe the other one.
#[test]
fn minority_never_counts_a_node_of_the_other_side_to_its_group() {
    let text = "nodes 7\nvoters 3\nseed 1\nat 30s partition n4 n5 | rest\nend at 130s";
    let minority = [NodeId(4), NodeId(5)];
    for (second, notice) in notices(text) {
        if let Notice::Partition(PartitionStatus::Split { groups }) = notice
            && second > 48
            && minority.iter().any(|it| groups[0].contains(it))
        {
            assert_eq!(groups[0], minority, "at {second} s");
        }
    }
}

#[test]
fn paused_relay_forwards_nothing() {
    let text = "nodes 3\nat 1s transfer leadership to n1\nat 2s cut n1 <-> n2\n\
                expect route n1 n2 through n3 by 15s\nat 15s pause n3 for 900ms\nend at 20s";
    let report = des::run(
        &Plan::from_text("t", text).expect("a plan"),
        Options::default(),
    );
    assert_eq!((&report.violation, report.unmet().count()), (&None, 0));
    assert!(report.marks.has(Mark::QuorumLost));
}

#[test]
fn transfer_behind_a_backlog_may_outlast_the_proposal_timeout() {
    let mut text = "nodes 3\nconfig control.proposal_timeout 1s\nnetwork bandwidth 60kB/s\n\
                    clients none\nzombies none\nat 3s transfer leadership to n1\n"
        .to_string();
    let (key, value) = ("k".repeat(100), "v".repeat(200));
    for ms in (4000..5100).step_by(20) {
        text += &format!("at {ms}ms ask n1 write {key} {value}\n").repeat(25);
    }
    text += "at 5110ms transfer leadership to n2\nend at 9s";
    let plan = Plan::from_text("t", &text).expect("a plan");
    assert_eq!(des::run(&plan, Options::default()).violation, None);
}

/// n4 asks a relay while n5 still has the direct connection.
#[test]
fn both_ends_report_a_relay_when_one_notices_the_cut_later() {
    notices(
        "nodes 5\nconfig transport.idle_timeout 12s on n5\nat 10s cut n4 <-> n5\n\
         expect route n4 n5 relayed by 40s\nexpect route n5 n4 relayed by 40s\nend at 45s",
    );
}

/// n2 times out first. For 4 s more, n1 prefers the half-open connection to each new one.
#[test]
fn node_whose_connections_are_closed_at_once_dials_with_backoff() {
    let all = notices(
        "nodes 3\nat 4s reset n1 <-> n2\nat 5s half-open n1 <-> n2\n\
         at 5001ms clock n2 jump 6s\nend at 15s",
    );
    let ups = all
        .iter()
        .filter(|it| matches!(it, (5.., Notice::LinkUp { .. })));
    let ups = ups.count();
    assert!((4..100).contains(&ups), "{ups}");
}

/// Between the writes, the nodes forget the delays that they have measured.
#[test]
fn leader_stays_with_slow_disks_and_rare_writes() {
    for faults in [
        "at 5s disk all slow 400ms",
        "at 5s disk n2 n3 slow 450ms",
        "at 5s disk n1 slow 200ms ; disk n2 n3 slow 400ms",
        "at 4s crash n3\nat 5s disk n2 slow 600ms",
        // n2 could take over, but would need the disk of n1 for each commit.
        "at 4s crash n3\nat 5s disk n1 slow 850ms",
    ] {
        let text = format!(
            "nodes 3\nclients 1 every 12s\nzombies none\nat 2s transfer leadership to n1\n\
             {faults}\nexpect same leader\nend at 60s"
        );
        let plan = Scenario::parse("rare", &text).unwrap().plan(1).unwrap();
        let report = des::run(&plan, Options::default());
        assert!(report.is_ok(), "{faults}: {report:?}");
        assert!(report.totals.terms <= 2, "{faults}: it was elected again");
    }
}

fn assert_holds(text: &str, seeds: RangeInclusive<u64>) {
    for seed in seeds {
        let scenario = Scenario::parse("the test", text).expect("a scenario");
        let plan = scenario.plan(seed).expect("a plan");
        let report = des::run(&plan, Options::default());
        assert!(report.is_ok(), "seed {seed}: {report:?}");
    }
}

/// Most syncs count as stalls, and no heartbeat shows that the other disks are as slow.
#[test]
fn cluster_with_slow_disks_and_long_timeouts_keeps_its_leader_and_can_be_restarted() {
    let slow = "nodes 3\ndisk sync 450ms..750ms\nconfig raft.heartbeat_interval 1s\n\
                config raft.election_timeout_min 3s\nconfig raft.election_timeout_max 6s\n\
                config control.role_lease 10s\n";
    assert_holds(&format!("{slow}expect leaders <= 2\nend at 60s"), 1..=2);
    let restart = "at 30s rolling restart timeout 60s\nexpect rolling restarts 1\nend at 150s";
    assert_holds(&format!("{slow}{restart}"), 1..=2);
}

/// The leader declares three healthy voters dead before its quorum check makes it step down.
#[test]
fn leader_that_is_cut_off_under_long_timeouts_loses_no_sessions() {
    let text = "nodes 12\nvoters 5\nconfig voter_management.target 0\nsessions 300 every 1s\n\
                config raft.election_timeout_min 1s\nconfig raft.election_timeout_max 6s\n\
                at 15s transfer leadership to n1\nat 40s isolate n3 for 10s\n\
                at 40s isolate n4 n5 for 11s\nexpect sessions lost 0\nend at 60s";
    assert_holds(text, 1..=2);
}

/// Refused dials make running nodes dead within milliseconds, before any node misses the leader.
#[test]
fn outage_in_which_firewalls_reject_loses_no_sessions() {
    let text = "nodes 5\nsessions 100 every 1s\nat 15s transfer leadership to n1\n\
                at 30s reject n1 n2 <-> n3 n4 n5 ; n3 <-> n4 n5 ; reset n3 n4 n5 <-> all\n\
                expect dead n5 on n1 within 1s\nat 33s heal\nexpect sessions lost 0\nend at 40s";
    assert_holds(text, 1..=5);
}

/// The nodes that get a role at or after this second of the run.
fn holders_from(second: u64, name: &str, text: &str) -> BTreeSet<u64> {
    let holders = notices(text).into_iter().filter_map(|it| match it {
        (at, Notice::RoleChanged { role, holder, .. }) if at >= second && role.as_str() == name => {
            holder
        }
        _ => None,
    });
    holders.map(|it| it.node.0).collect()
}

/// n1 declares the holder dead while it still leads, and has the longest log after the heal.
#[test]
fn leader_that_firewalls_have_just_cut_off_moves_no_role() {
    for seed in 1..=8 {
        let text = format!(
            "seed {seed}\nnodes 5\nat 5s transfer leadership to n1\n\
             at 6s ask n1 grant archive to n3\n\
             at 10s reject n1 n2 <-> n3 n4 n5 ; n3 <-> n4 n5 ; reset n3 n4 n5 <-> all\n\
             at 13s heal n1 n2 <-> n3\nat 14s heal\nend at 20s"
        );
        assert_eq!(holders_from(10, "archive", &text), [].into(), "{seed}");
    }
}

/// n5 is declared dead before the leader is missed, and returns 3 s after the election.
#[test]
fn voter_keeps_its_vote_after_an_outage_in_which_firewalls_reject() {
    let text = "nodes 7\nvoters 5\nconfig raft.election_priority_delay 2s on n3\n\
                at 10s transfer leadership to n1\n\
                at 20s reject n1 n2 n6 n7 <-> n3 n4 n5 ; n3 <-> n4 n5 ; reset n3 n4 n5 <-> all\n\
                at 35s heal n1 n2 n6 n7 <-> n3\nat 38s heal\n\
                at 50s remove voter n5\nexpect answered\nend at 55s";
    assert_holds(text, 1..=2);
}

/// Each crash of n3 is an outage, and the next one comes within the grace for the dead n1.
#[test]
fn dead_voter_is_replaced_between_repeated_outages() {
    let text = "nodes 4\nvoters 3\nconfig voter_management.target 3\n\
                at 4s transfer leadership to n2\n\
                every 6s from 12s to 60s crash n3 restart after 2s\nat 12500ms crash n1\n\
                end at 64s";
    let has_new_vote = |(second, notice): &(u64, Notice)| {
        *second < 60 && matches!(notice, Notice::Voters(it) if it.contains(NodeId(4)))
    };
    assert!(notices(text).iter().any(has_new_vote));
}

#[test]
fn nodes_that_keep_crashing_neither_keep_nor_get_a_vote() {
    let text = "nodes 5\nvoters 3\nconfig voter_management.target 3\nmessages none\n\
                config voter_management.replace_after 10s\nat 2s transfer leadership to n1\n\
                every 7s from 5s to 40s crash n3 restart after 6s\n\
                every 8s from 4s to 36s crash n4 restart after 2s\n\
                at 28500ms crash n1\nexpect leader within 1s\nend at 50s";
    assert_holds(text, 1..=2);
}

/// Zone b returns, and zone a fails while the other fault goes on.
#[test]
fn node_with_a_periodic_fault_does_not_keep_both_copies_of_sessions_in_one_zone() {
    for fault in [
        "every 8s from 20s to 80s crash n7 restart after 1s",
        "every 3100ms from 20s to 78s pause n1 for 500ms",
    ] {
        let text = format!(
            "nodes 7\nvoters 3\nzones a b c a b a b\nconfig voter_management.target 0\n\
             config witness true on n3\nsessions 6 every 200ms\nmessages none\n\
             at 5s crash n2 n5 n7\nat 15s restart n2 n5 n7\n{fault}\nat 80s crash n1 n4 n6\n\
             expect sessions lost 0\nend at 90s"
        );
        assert_holds(&text, 1..=1);
    }
}

/// n5 restarts before it is declared dead, so each new boot is the node with the fewest buckets.
#[test]
fn learner_that_keeps_crashing_gets_no_backups() {
    let text = "nodes 5\nvoters 3\nconfig voter_management.target 3\nclients none\n\
                sessions 32 every 500ms\n\
                every 2s from 10s to 24s crash n5 silently, restart after 1s\n\
                at 20.5s crash n2, restart after 1s\nexpect sessions lost 0\nend at 30s";
    assert_holds(text, 1..=4);
}

#[test]
fn voter_that_keeps_failing_is_the_last_choice_for_a_role() {
    let text = "nodes 5\nconfig voter_management.replace_after 30s\n\
                at 2s ask n1 grant archive to n1\n\
                every 8s from 10s to 42s pause n2 for 6s\nat 40.1s drain n1\nend at 50s";
    let holders = holders_from(40, "archive", text);
    assert!(holders.len() == 1 && !holders.contains(&2), "{holders:?}");
}

/// Each renewal takes 0.6 s, so the lease ends between any two of them.
#[test]
fn exclusive_role_leaves_a_holder_that_is_too_far_for_its_lease() {
    let text = "nodes 3\nconfig control.role_lease 1s\nat 2s transfer leadership to n1\n\
                at 3s ask n2 set-state role/device \"9 1\"\nat 5s ask n1 release device\n\
                at 8s ask n2 delete-state role/device\nat 10s delay n2 <-> all 300ms\nend at 20s";
    assert_eq!(holders_from(5, "device", text).len(), 2);
    assert!(!holders_from(10, "device", text).contains(&2));
}

/// The other voter leaves at the same time, so no transfer comes first.
#[test]
fn only_voter_does_not_wait_for_others_to_campaign_while_it_leaves() {
    let text = "nodes 2\nconfig voter_management.target 0\nconfig raft.election_timeout_max 2s\n\
                at 5s transfer leadership to n2\nat 10s leave n2 n1\n\
                expect gone n1 within 1s\nend at 20s";
    assert_holds(text, 1..=1);
}

#[test]
fn bytes_behind_a_bandwidth_limit_do_not_wait_when_it_has_ended() {
    for text in [
        "nodes 2\nsessions 3 every 200ms\ntransactions every 400ms\n\
         at 10029ms bandwidth n1 5kB/s\nheal at 31611ms",
        "nodes 3\nsenders 2 every 50ms, 100 sends, large 5%\nat 2s bandwidth all 1kB/s for 2s\n\
         at 5s reset all\nat 25s bandwidth all 1000MB/s\nexpect no suspicion for 10s\nheal at 40s",
    ] {
        let plan = Scenario::parse("limit", text).unwrap().plan(1737).unwrap();
        let report = des::run(&plan, Options::default());
        assert!(report.is_ok(), "{report:?}");
    }
}

/// n1 receives nothing from n3, but n2 still reaches n3.
#[test]
fn leader_with_a_stalled_disk_hands_over_although_it_is_cut_from_a_voter() {
    notices(
        "nodes 3\nat 2s transfer leadership to n1\nat 5s cut n1 <-> n3 ; disk n1 stall\n\
         at 5001ms ask n1 barrier\nexpect new leader within 1s\nend at 10s",
    );
}

#[test]
fn leader_keeps_its_vote_while_the_disk_of_a_remaining_voter_stalls() {
    let all = notices(
        "nodes 3\nat 2s transfer leadership to n1\nat 5s disk n3 stall\nat 15s leave n1\n\
         expect gap <= 4s\nend at 40s",
    );
    let is_late_change = |(at, it): &(u64, Notice)| *at >= 15 && matches!(it, Notice::Voters(_));
    assert!(!all.iter().any(is_late_change));
}

/// The leader cannot hand over: n2 is a witness, and n3 drains.
#[test]
fn voter_stays_while_the_disk_of_the_leader_stalls() {
    let text = "nodes 3
        clients none
        zombies none
        config bootstrap agreed
        config witness true on n2
        config voter_management.target 0
        at 2s transfer leadership to n1
        at 4s drain n3
        at 15s ask n1 barrier
        at 15100ms disk n1 stall
        at 15200ms ask n1 barrier
        at 16s remove voter n3
        at 17s ask n1 barrier
        expect answered within 1s";
    let plan = Plan::from_text("the test", text).expect("a plan");
    let report = des::run(&plan, Options::default());
    assert_eq!((&report.violation, report.unmet().count()), (&None, 0));
}

#[test]
fn node_leaves_unless_it_is_the_only_bridge_between_the_other_voters() {
    let two_relays = "nodes 5\nvoters 3\nconfig voter_management.target 0\n\
                      at 5s cut n2 <-> n3 ; cut n2 <-> n5 ; cut n3 <-> n4";
    for (setup, leaver, leaves) in [
        ("nodes 3\nat 5s cut n2 <-> n3", "n1", false),
        ("nodes 3\nat 5s cut n2 -> n3", "n1", false),
        ("nodes 3\nat 5s cut n2 <-> n3", "n2", true),
        ("nodes 3\nat 5s cut n2 <-> n3 for 15s", "n1", true),
        ("nodes 5\nat 5s cut n2 <-> n3", "n1", true),
        (
            "nodes 3\nat 5s cut n2 <-> n3\nat 29s crash n2\nat 30s restart n2",
            "n1",
            false,
        ),
        (
            "nodes 3\nat 2s cut n2 <-> n3 for 18s\nat 19s crash n2\nat 20s restart n2",
            "n1",
            true,
        ),
        (two_relays, "n1", false),
    ] {
        let text = format!("{setup}\nat 35s leave {leaver}\nexpect gap <= 4s\nend at 50s");
        let is_change = |(at, it): &(u64, Notice)| *at >= 35 && matches!(it, Notice::Voters(_));
        assert_eq!(notices(&text).iter().any(is_change), leaves, "{text}");
    }
}

/// n2 leaves as the leader, restarts without knowing that its removal is committed, and is elected
/// again. A learner that knows the removal does not follow it into the new term.
#[test]
fn ignoring_a_removed_leader_in_a_later_term_is_no_violation() {
    let report = des::run(&quorate_sim::swarm::expand(12_860), Options::default());
    assert_eq!(report.violation, None);
}

/// Asserts that a run violates nothing, and that it still contains the race that it was made for:
/// these lines of the timeline, in this order.
fn assert_survives(text: &str, seed: u64, race: &[&str]) {
    let plan = Scenario::parse("race", text).expect("a scenario");
    let report = des::run(
        &plan.plan(seed).expect("a plan"),
        Options { timeline: true },
    );
    assert_eq!(report.violation, None);
    let mut lines = report.timeline.iter();
    for expected in race {
        assert!(lines.any(|it| it.contains(expected)), "no `{expected}`");
    }
}

/// n2 votes for itself in term 2, which nobody hears of, and loses its disk. It is rebuilt in
/// term 1, and then votes for n3 in term 2.
#[test]
fn rebuilt_voter_may_vote_again_in_a_later_term() {
    let text = "nodes 3
        config bootstrap agreed
        disk sync 100us..32.383ms
        clients 1 every 200ms from 1250ms
        at 92.25ms cut leader -> all for 222ms ; cut n1 <-> n2 for 340ms
        at 381.25ms crash n2 wiped, restart after 14ms
        at 1136ms crash leader at persist 1, restart after 2ms
        end at 4250ms";
    let race = [
        "n2  term 2 PreCandidate→Candidate",
        "n2  is rebuilt",
        "n2  term 1 Learner→Follower",
        "n3  term 2 Candidate→Leader",
    ];
    assert_survives(text, 189, &race);
}

/// The leader n3 has not known n2 for 5 s, and moves its role. It hears of n2 before the commit.
#[test]
fn role_may_move_from_an_unknown_holder_that_returns_meanwhile() {
    let text = "nodes 3
        disk sync 100us..36.8ms
        clients 1 every 134ms from 1s
        zombies 0
        at 0s crash n1, restart after 5.479s
        at 522ms crash leader at persist 1, restart after 2.325s
        at 2.808s cut n2 -> all
        at 10393687.5us mend n1 n2 n3
        end at 13.626s";
    let race = [
        "n3  archive is held by n2#1",
        "repair: mend",
        "n3  sees n2#1 alive",
        "n3  archive is held by n1",
    ];
    assert_survives(text, 12_338_001_013, &race);
}

/// After its pause, n1 has a connection in use and a spare one when it learns of n2's level.
#[test]
fn rejecting_a_node_may_close_the_connection_that_both_ends_keep() {
    let text = "nodes 2
        voters 1
        config raft.lease_drift_ppm 50000
        config bootstrap agreed
        config transport.queue_bytes_max 65536
        config transport.credit_bytes 4194304
        config transport.streams_max 8
        clients 0 every 26ms from 1s
        zombies 0
        readers 4 every 25ms
        messages every 1s
        sessions 6 every 35ms
        at 212.375ms crash n1
        at 212.375ms crash n2
        at 212.375ms restart n1 older
        at 779.375ms restart n2 older
        at 1090.375ms pause n2 for 1.088s
        at 1621.375ms pause leader for 3.49s
        heal at 8.112s
        end at 8.112s";
    let plan = Scenario::parse("rejected", text).unwrap();
    let report = des::run(&plan.plan(11_540_001_303).unwrap(), Options::default());
    assert_eq!(report.violation, None);
}

#[test]
fn sessions_outlive_single_restarts_during_a_pause_but_not_one_of_all_nodes() {
    notices(
        "nodes 3\nsessions 8 every 500ms\nat 3s ask leader pause-placement 40s\n\
         at 5s crash n1 for 1s\nat 9s crash n2 for 1s\nat 13s crash n3 for 1s\n\
         at 17s ask leader resume-placement\nexpect sessions lost 0 by 25s\n\
         at 25s crash all for 1s\nexpect sessions lost >= 4\nend at 40s",
    );
}

#[test]
fn sessions_outlive_learners_that_go_one_after_the_other_during_a_pause() {
    for goes in ["leave ", "ask leader remove-node "] {
        notices(&format!(
            "nodes 5\nvoters 3\nconfig voter_management.target 3\nsessions 60 every 1s\n\
             at 4s ask n1 pause-placement 10s\nat 5s {goes}n4\nat 10s {goes}n5\n\
             expect sessions lost 0\nend at 25s"
        ));
    }
}

#[test]
fn sessions_of_a_dead_voter_get_a_second_copy_when_it_is_removed_during_a_pause() {
    notices(
        "nodes 5\nvoters 3\nconfig voter_management.target 3\nsessions 60 every 1s\n\
         at 4s ask n1 pause-placement 12s\nat 5s crash n3\nat 6s ask n1 remove-node n3\n\
         at 12s crash n5 for 1s\nexpect sessions lost 0\nend at 28s",
    );
}

/// With the vote, n4 would make the loss of zone a end the quorum.
#[test]
fn rebuilt_witness_gets_its_vote_back_after_a_long_pause() {
    notices(
        "nodes 4\nvoters 3\nzones a b c a\nconfig witness true on n3\nconfig bootstrap agreed\n\
         config voter_management.target 3\nat 3s ask n1 pause-placement 10s\n\
         at 4s crash n3 rebuilt, restart after 1s\nat 16s crash n1 n4\nexpect leader within 5s\n\
         end at 22s",
    );
}

/// Each count is taken before the retransmission timers of the first reset. Without the notice of a
/// new connection, only about 430 transactions commit and 110 requests are saved.
#[test]
fn transactions_and_sessions_continue_over_each_new_connection() {
    for workload in [
        "network latency 20ms\ntransactions every 2ms\nevery 50ms from 300ms to 500ms reset all\n\
         expect transactions committed >= 500 by 780ms",
        "network latency 10ms\nsessions 60 every 5ms\nevery 25ms from 1550ms to 1750ms reset all\n\
         expect sessions saved >= 135 by 2050ms",
    ] {
        let quiet = "clients none\nzombies none\nreaders none\nmessages none";
        let text = format!("nodes 2\nvoters 1\n{quiet}\n{workload}");
        let plan = Plan::from_text("resets", &text).expect("a plan");
        let report = des::run(&plan, Options::default());
        assert!(report.is_ok(), "{report:?}");
    }
}

/// The learner n4 drains before anybody suspects n5.
#[test]
fn drain_loses_no_session_to_a_node_that_has_just_crashed() {
    let text = "scenario \"crash and drain\"\nnodes 5\nvoters 3\nconfig voter_management.target 3\n\
                sessions 40 every 1s\nclients 1 every 1s\n\
                at 8s crash n5 silently ; ask leader rolling-restart\n\
                expect sessions lost 0\nend at 25s";
    let plan = Scenario::parse("drain", text).unwrap().plan(4).unwrap();
    let report = des::run(&plan, Options::default());
    assert_eq!((&report.violation, report.unmet().count()), (&None, 0));
    assert!(report.marks.has(Mark::SessionsMoved));
    // Under some other seeds, a client loses a session before its first reply.
    assert!(!report.marks.has(Mark::SessionLost));
}

#[test]
fn idle_cluster_replaces_a_dead_voter_although_proposals_are_repeated_seldom() {
    let text = "nodes 4
        voters 3
        clients none
        zombies none
        readers none
        messages none
        config voter_management.target 3
        config control.forward_interval 5s
        at 10.6s crash follower
        at 35s crash leader
        expect new leader within 5s";
    let plan = Plan::from_text("the test", text).expect("a plan");
    let report = des::run(&plan, Options::default());
    assert_eq!((&report.violation, report.unmet().count()), (&None, 0));
}

/// Each pair that is cut has one relay that works, and either end may ask another one first. The
/// connections time out after 4 s.
#[test]
fn ring_is_bridged_within_a_second_after_its_connections_time_out() {
    let mut text = String::from("nodes 5\nend at 16s\n");
    for (a, b) in [(1, 3), (1, 4), (2, 4), (2, 5), (3, 5)] {
        text += &format!("at 10s cut n{a} <-> n{b}\nexpect route n{a} n{b} relayed by 15s\n");
    }
    for seed in 1..=10 {
        let plan = Scenario::parse("ring", &text).unwrap().plan(seed).unwrap();
        let report = des::run(&plan, Options::default());
        assert_eq!((&report.violation, report.unmet().count()), (&None, 0));
    }
}

#[test]
fn disk_stall_under_frequent_reads_ends_without_a_burst_of_replies() {
    let text = "nodes 3\nreaders 4 every 2ms\nat 2s disk follower stall for 3s\nend at 8s";
    let plan = Scenario::parse("stall", text).unwrap().plan(1).unwrap();
    assert_eq!(des::run(&plan, Options::default()).violation, None);
}

#[test]
fn timeline_distinguishes_a_failed_sync_from_a_crash() {
    let text = "nodes 3\nat 2s disk n3 error\nend at 6s";
    let plan = Scenario::parse("halt", text).unwrap().plan(1).unwrap();
    let report = des::run(&plan, Options { timeline: true });
    assert_eq!(report.violation, None);
    let timeline = report.timeline.concat();
    assert!(timeline.contains("process ends (a sync has failed)"));
}

/// Each side declares the other dead. A damped leader would stay dead to the side that returns.
#[test]
fn repeated_partitions_damp_only_the_side_without_a_quorum() {
    let text = "nodes 5\nclients 1 every 1s\nzombies 0\nreaders none\n\
                every 70s from 10s to 430s partition n4 n5 | rest for 50s\nend at 520s";
    let mut damped = BTreeSet::new();
    for seed in 6..=10 {
        let plan = Scenario::parse("flaps", text).unwrap().plan(seed).unwrap();
        let report = des::run(&plan, Options { timeline: true });
        assert_eq!(report.violation, None);
        let lines = report
            .timeline
            .iter()
            .filter(|it| it.contains("dead too often"));
        damped.extend(lines.filter_map(|it| it.split_whitespace().nth(1).map(String::from)));
    }
    assert_eq!(Vec::from_iter(damped), ["n4", "n5"]);
}

/// Runs three nodes, of which n1 leads. Each `ask … write` has 16 000 bytes, which is more than a
/// scenario can specify. Returns the timeline.
fn with_large_writes(events: &str) -> String {
    let text = format!(
        "nodes 3
        config voter_management.target 0
        config raft.election_priority_delay 3s on n2
        config raft.election_priority_delay 3s on n3
        {events}"
    );
    let mut plan = Plan::from_text("the test", &text).expect("a plan");
    for scheduled in &mut plan.faults {
        if let Fault::Ask(_, NodeCommand::Write(_, value, _)) = &mut scheduled.fault {
            *value = "x".repeat(16_000);
        }
    }
    let report = des::run(&plan, Options { timeline: true });
    assert_eq!((&report.violation, report.unmet().next()), (&None, None));
    report.timeline.concat()
}

#[test]
fn follower_that_catches_up_over_a_slow_link_keeps_its_connection() {
    let timeline = with_large_writes(
        "network n3 bandwidth 300kB/s
        at 2s crash n3 for 2s
        every 5ms from 2.5s to 3.5s ask n1 write k v
        end at 16s",
    );
    assert!(timeline.contains("connected to n3#2"));
    assert!(!timeline.contains("disconnected from n3#2"));
}

/// An append takes half a second, and all of them 13 s.
#[test]
fn long_appends_cause_no_election_and_no_suspicion() {
    let timeline = with_large_writes(
        "network bandwidth 500kB/s
        config raft.bytes_per_append_max 250000
        every 5ms from 2s to 4s ask n1 write k v
        end at 25s",
    );
    assert!(!timeline.contains("suspects") && !timeline.contains("term 2"));
}

/// The writes need about half of the bandwidth.
#[test]
fn forwarded_writes_are_fast_again_after_a_short_stall() {
    with_large_writes(
        "network bandwidth 1MB/s
        every 30ms from 2s to 15s ask n2 write k v
        at 3s stall n2 -> n1 for 1s
        at 15.001s ask n2 barrier
        expect answered within 100ms
        end at 16s",
    );
}

/// The log grows by 200 kB in a round trip. A window has 400 kB, and the state 1.6 MB.
#[test]
fn distant_follower_catches_up_by_snapshot_while_the_log_grows() {
    let state = (0..100).map(|key| format!("at 5s ask n1 write k{key} v\n"));
    let timeline = with_large_writes(&format!(
        "preset wan
        network n3 latency 100ms
        config raft.bytes_per_append_max 6250
        config raft.snapshot_bytes 100000
        at 4s crash n3 for 5s
        {}
        every 16ms from 6s to 25s ask n1 write k0 v
        end at 25.5s",
        state.collect::<String>()
    ));
    // A node takes snapshots only of entries that it has committed.
    let (_, after) = timeline.rsplit_once("n3  installs the snapshot").unwrap();
    assert!(after.matches("n3  snapshot of").count() >= 3);
}

/// The writes need 6.4 s of the link.
#[test]
fn short_send_queue_does_not_make_the_leader_repeat_its_appends() {
    with_large_writes(
        "network bandwidth 500kB/s
        config transport.queue_bytes_max 300000
        every 5ms from 2s to 3s ask n1 write k v
        at 3.1s ask n1 barrier
        expect answered by 9s
        end at 10s",
    );
}

/// `actions_per_step` fails if a single acknowledgement commits all of them.
#[test]
fn thousands_of_writes_behind_one_sync_are_answered_in_several_steps() {
    notices(
        "nodes 2
        every 200us from 2s to 2.4s ask leader write k v
        at 2s disk follower stall for 450ms
        end at 6s",
    );
}

/// In a narrow log, each entry places only a few buckets. A restart applies them all in one step.
#[test]
fn step_reports_all_its_placements_of_sessions_in_one_notice() {
    let text = "nodes 3\nconfig raft.uncommitted_bytes_max 300\nsessions 2 every 50ms\n\
                at 4s crash n3 for 1s\nend at 7s";
    let plan = Scenario::parse("narrow", text).unwrap().plan(1).unwrap();
    let (report, record) = des::record(&plan);
    assert_eq!(report.violation, None);
    let is_placed = |it: &&Action| matches!(it, Action::Notify(Notice::SessionsPlaced(_)));
    let notices = record
        .all
        .iter()
        .map(|it| it.actions().iter().filter(is_placed).count());
    assert_eq!(notices.max(), Some(1));
}

/// n1 takes the events of its pause at the very moment that it resumes.
#[test]
fn suspicion_at_the_moment_of_the_event_counts() {
    let text = "nodes 5\nat 5s crash n3\nat 5s pause n1\nat 8s resume n1\n\
                expect no suspicion for 1us\nend at 12s";
    let scenario = Scenario::parse("resume", text).unwrap();
    let is_met = |seed| des::run(&scenario.plan(seed).unwrap(), Options::default()).is_ok();
    assert!(!(1..10).all(is_met));
}

/// A healthy cluster passes leadership on by transfers. An election, or a transfer that times
/// out, stops all writes for about an election timeout.
#[test]
fn overlapping_planned_operations_cause_no_election_and_no_timeout() {
    let operations = [
        "n1 transfer",
        "n1 drain",
        "n2 drain",
        "n1 leave",
        "n2 leave",
        "n3 remove-voter n1",
        "n3 remove-node n2",
    ];
    let pairs = operations.iter().flat_map(|a| operations.map(|b| (*a, b)));
    for (first, second) in pairs.filter(|(a, b)| a != b) {
        for at in [1000, 1002, 1005] {
            let text = format!(
                "nodes 6\nvoters 5\nclients 3 every 3ms from 990ms, 20 requests\nzombies none\n\
                 readers none\nmessages none\nat 700ms transfer leadership to n1\n\
                 at 1s ask {first}\nat {at}ms ask {second}\nend at 4100ms"
            );
            let (report, record) = des::record(&Plan::from_text("overlap", &text).expect("a plan"));
            assert_eq!(report.violation, None, "{text}");
            let later = record.all.iter().filter(|it| it.at_ns >= 1_000_000_000);
            let stall = later.flat_map(|it| it.notices()).find(|it| {
                use raft::Notice::TransferEnded;
                let timed_out = Err(raft::TransferRefused::TimedOut);
                matches!(it, Notice::Leadership(state) if state.role == raft::Role::PreCandidate)
                    || matches!(it, Notice::Raft(TransferEnded { outcome, .. })
                        if *outcome == timed_out)
            });
            assert_eq!(stall, None, "{text}");
        }
    }
}
