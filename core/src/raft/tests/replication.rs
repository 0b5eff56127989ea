//! Elections and replication in a whole cluster.

use alloc::vec::Vec;
use core::time::Duration;

use super::super::*;
use super::cluster::{Cluster, Disk};
use super::helpers::{MS, data, n};
use crate::time::Time;

fn conflicts(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.raft(node).stats().entries_conflicting
}

pub(super) fn others(cluster: &Cluster, node: NodeId) -> Vec<NodeId> {
    cluster.names().into_iter().filter(|x| *x != node).collect()
}

fn log_of(terms: &[u64]) -> Recovered {
    let entry = |(at, term): (usize, &u64)| Entry {
        term: Term(*term),
        index: LogIndex(at as u64 + 1),
        data: data(*term * 100 + at as u64),
        voters: None,
    };
    Recovered {
        term: Term(7),
        vote: None,
        log: terms.iter().enumerate().map(entry).collect(),
        ..Recovered::default()
    }
}

#[test]
fn clusters_of_three_and_five_elect_one_leader_and_commit() {
    for (voters, seed) in [(2, 1), (3, 2), (4, 3), (5, 4), (7, 5)] {
        let mut cluster = Cluster::new(voters, 0, seed);
        let leader = cluster.elect();
        cluster.propose(leader, 7);
        cluster.run(60 * MS);
        for node in cluster.names() {
            assert!(cluster.has_committed(node, 7), "{node} of {voters}");
            assert_eq!(cluster.raft(node).soft_state().leader, Some(leader));
            assert!(cluster.raft(node).has_quorum(cluster.now));
        }
    }
}

#[test]
fn single_voter_leads_as_soon_as_its_vote_is_durable() {
    let mut cluster = Cluster::new(1, 0, 1);
    cluster.nodes.get_mut(&n(1)).unwrap().disk = Disk::Hung;
    cluster.run(10 * MS);
    assert_eq!(cluster.raft(n(1)).soft_state().role, Role::Candidate);
    cluster.sync(n(1));
    cluster.run(Duration::ZERO);
    assert_eq!(cluster.leader(), Some(n(1)));
    cluster.propose(n(1), 5);
    assert!(!cluster.has_committed(n(1), 5));
    cluster.sync(n(1));
    cluster.run(Duration::ZERO);
    assert!(cluster.has_committed(n(1), 5));
    cluster.run(10_000 * MS);
    assert_eq!((cluster.leader(), cluster.sent), (Some(n(1)), 0));
}

#[test]
fn isolated_leader_steps_down_and_keeps_its_term() {
    let mut cluster = Cluster::new(3, 0, 11);
    let leader = cluster.elect();
    let term = cluster.raft(leader).soft_state().term;
    cluster.isolate(leader);
    let took = cluster.run_until(310 * MS, |w| {
        w.raft(leader).soft_state().role == Role::Follower
    });
    assert!(took <= 302 * MS, "{took:?}");
    assert!(!cluster.raft(leader).has_quorum(cluster.now));
    assert_eq!(cluster.raft(leader).soft_state().term, term);
    let is_quorum_lost = |notice: &Notice| has_cause(notice, Cause::QuorumLost);
    assert!(cluster.nodes[&leader].notices.iter().any(is_quorum_lost));
    cluster.expect_commit(1, 600 * MS);
}

#[test]
fn node_isolated_for_an_hour_rejoins_without_an_election() {
    let mut cluster = Cluster::new(3, 0, 12);
    let leader = cluster.elect();
    let term = cluster.term();
    let isolated = others(&cluster, leader)[0];
    cluster.isolate(isolated);
    cluster.run(Duration::from_hours(1));
    assert_eq!(cluster.raft(isolated).soft_state().role, Role::PreCandidate);
    cluster.cuts.clear();
    cluster.run(1000 * MS);
    assert_eq!((cluster.leader(), cluster.term()), (Some(leader), term));
    assert_eq!(cluster.raft(isolated).soft_state().leader, Some(leader));
}

#[test]
fn node_with_a_higher_term_costs_one_election() {
    let blank = Recovered::default();
    let ahead = Recovered {
        term: Term(40),
        ..Recovered::default()
    };
    let late = Time::from_millis(2000);
    let pasts = [
        (blank.clone(), Time::ZERO),
        (blank, Time::ZERO),
        (ahead, late),
    ];
    let mut cluster = Cluster::recovered(3, pasts.into(), 13);
    cluster.isolate(n(3));
    cluster.elect();
    cluster.cuts.clear();
    cluster.run(1500 * MS);
    assert!(cluster.leader().is_some() && cluster.term() >= Term(41));
    assert!(cluster.term() <= Term(43), "{}", cluster.term());
    cluster.expect_commit(1, 500 * MS);
}

/// Thesis Fig. 3.6: six followers, each with a different kind of divergence.
#[test]
fn logs_of_figure_7_converge_with_one_conflict_per_follower() {
    let logs: [&[u64]; 7] = [
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    let at = |nth| Time::from_millis(if nth == 0 { 0 } else { 5000 });
    let pasts = logs
        .iter()
        .enumerate()
        .map(|(nth, log)| (log_of(log), at(nth)));
    let mut cluster = Cluster::recovered(7, pasts.collect(), 14);
    assert_eq!(cluster.elect(), n(1));
    assert_eq!(cluster.term(), Term(8));
    for node in cluster.names() {
        assert_eq!(cluster.raft(node).last_index(), LogIndex(11));
        assert_eq!(cluster.raft(node).commit(), LogIndex(11));
    }
    cluster.check_log_matching();
    assert_eq!(conflicts(&cluster, n(1)), 4);
}

#[test]
fn lost_append_is_detected_by_the_next_heartbeat() {
    let mut cluster = Cluster::new(3, 0, 16);
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    cluster.cuts.insert((leader, follower));
    cluster.propose(leader, 1);
    cluster.cuts.clear();
    let before = cluster.entries_sent;
    let took = cluster.run_until(60 * MS, |w| w.raft(follower).last_index() == LogIndex(2));
    assert!(took <= 54 * MS, "{took:?}");
    assert_eq!(cluster.entries_sent - before, 1);
    // A gap is noticed at once when something follows it.
    cluster.cuts.insert((leader, follower));
    cluster.propose(leader, 2);
    cluster.cuts.clear();
    for number in 3..=5 {
        cluster.propose(leader, number);
    }
    let before = cluster.entries_sent;
    cluster.run_until(4 * MS, |w| w.raft(follower).last_index() == LogIndex(6));
    assert_eq!(
        cluster.entries_sent - before,
        4,
        "one burst of conflicts, one answer"
    );
}

#[test]
fn lost_acknowledgements_fill_the_window_until_the_next_heartbeat() {
    let mut cluster = Cluster::new(3, 0, 17);
    let leader = cluster.elect();
    let slow = others(&cluster, leader)[0];
    cluster.cuts.insert((slow, leader));
    for number in 0..20 {
        cluster.propose(leader, number);
        cluster.run(MS);
    }
    assert_eq!(
        cluster.raft(slow).last_index(),
        LogIndex(5),
        "a window of 4"
    );
    assert!(
        cluster.has_committed(leader, 18),
        "the slow one blocks nobody"
    );
    cluster.cuts.clear();
    cluster.run_until(60 * MS, |w| w.raft(slow).last_index() == LogIndex(21));
}

#[test]
fn one_proposal_costs_six_messages_until_all_have_committed_it() {
    let mut cluster = Cluster::new(3, 0, 18);
    let leader = cluster.elect();
    cluster.latency = (Duration::from_micros(50), Duration::from_micros(100));
    let heartbeat = cluster.raft(leader).deadline().unwrap().at;
    cluster.run(heartbeat.since(cluster.now) + MS);
    let before = cluster.sent;
    cluster.propose(leader, 1);
    cluster.run(10 * MS);
    assert!((1..=3).all(|node| cluster.has_committed(n(node), 1)));
    assert_eq!(cluster.sent - before, 6);
}

#[test]
fn learner_replicates_without_a_vote() {
    let mut cluster = Cluster::new(3, 1, 19);
    let leader = cluster.elect();
    let learner = n(4);
    cluster.propose(leader, 1);
    cluster.run(60 * MS);
    assert_eq!(cluster.raft(learner).last_index(), LogIndex(0));
    cluster.connect_all();
    cluster.run(60 * MS);
    assert!(cluster.has_committed(learner, 1));
    assert!(cluster.raft(learner).has_quorum(cluster.now));
    // It counts for nothing: with one voter left the leader steps down, and the learner never
    // campaigns.
    for voter in others(&cluster, leader)
        .into_iter()
        .filter(|x| *x != learner)
    {
        cluster.crash(voter, 0);
    }
    cluster.propose(leader, 2);
    cluster.run(2000 * MS);
    assert!(!cluster.has_committed(leader, 2) && cluster.leader().is_none());
    assert_eq!(cluster.raft(learner).soft_state().role, Role::Learner);
    assert_eq!(cluster.raft(learner).deadline(), None);
}

#[test]
fn replication_to_a_learner_ends_when_it_is_dead_not_when_its_connection_breaks() {
    let mut cluster = Cluster::new(1, 1, 20);
    cluster.connect_all();
    cluster.run(100 * MS);
    let (leader, learner) = (n(1), n(2));
    let down = |dead| Input::PeerDown {
        node: learner,
        dead,
    };
    cluster.step(leader, down(false));
    cluster.propose(leader, 1);
    cluster.run(60 * MS);
    assert!(cluster.has_committed(learner, 1), "a heartbeat still tries");
    cluster.step(leader, down(true));
    let sent = cluster.sent;
    cluster.propose(leader, 2);
    cluster.run(500 * MS);
    assert_eq!(cluster.sent, sent);
    cluster.step(leader, Input::PeerUp { node: learner });
    cluster.run(60 * MS);
    assert!(cluster.has_committed(learner, 2));
}

#[test]
fn leader_reported_down_is_replaced_before_the_election_timeout() {
    for seed in 0..30 {
        let mut cluster = Cluster::new(3, 0, 100 + seed);
        let leader = cluster.elect();
        cluster.crash(leader, 0);
        // Messages from before its death would count as contact.
        cluster.run(2 * MS);
        for node in others(&cluster, leader) {
            let input = Input::PeerDown {
                node: leader,
                dead: true,
            };
            cluster.step(node, input);
            cluster.step(node, Input::ConnectionRefused { node: leader });
        }
        let took = cluster.run_until(1000 * MS, |w| w.leader().is_some());
        assert!(took <= 20 * MS, "seed {seed}: {took:?}");
        let is_hinted = |notice: &Notice| has_cause(notice, Cause::LeaderDown);
        let has_hint = |node: &NodeId| cluster.nodes[node].notices.iter().any(is_hinted);
        assert!(others(&cluster, leader).iter().any(has_hint), "seed {seed}");
    }
}

/// A false report about a leader that the others can reach changes nothing.
#[test]
fn false_report_does_not_depose_a_leader() {
    let mut cluster = Cluster::new(3, 0, 21);
    let (leader, term) = (cluster.elect(), cluster.term());
    let node = others(&cluster, leader)[0];
    for _ in 0..50 {
        cluster.step(
            node,
            Input::PeerDown {
                node: leader,
                dead: false,
            },
        );
        cluster.run(40 * MS);
    }
    assert_eq!((cluster.leader(), cluster.term()), (Some(leader), term));
}

#[test]
fn leader_commits_through_followers_while_its_disk_stalls() {
    let mut cluster = Cluster::new(3, 0, 22);
    let leader = cluster.elect();
    cluster.nodes.get_mut(&leader).unwrap().disk = Disk::Hung;
    cluster.propose(leader, 1);
    cluster.run(20 * MS);
    assert!(cluster.has_committed(leader, 1));
    cluster.crash(leader, 0);
    cluster.run_until(1000 * MS, |w| w.leader().is_some());
    cluster.nodes.get_mut(&leader).unwrap().disk = Disk::Within(MS);
    cluster.restart(leader);
    assert_eq!(cluster.raft(leader).last_index(), LogIndex(1));
    cluster.run(100 * MS);
    assert!(cluster.has_committed(leader, 1));
}

/// A candidate that loses its unsynced vote must not have asked anyone (I2).
#[test]
fn candidate_requests_no_votes_before_its_own_is_durable() {
    let mut cluster = Cluster::new(3, 0, 23);
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.run(60 * MS);
    let [first, second] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.crash(leader, 0);
    cluster.nodes.get_mut(&first).unwrap().disk = Disk::Hung;
    cluster.nodes.get_mut(&second).unwrap().disk = Disk::Hung;
    cluster.run_until(1000 * MS, |w| {
        [first, second]
            .iter()
            .any(|x| w.raft(*x).soft_state().role == Role::Candidate)
    });
    let is_candidate = cluster.raft(first).soft_state().role == Role::Candidate;
    let (candidate, voter) = if is_candidate {
        (first, second)
    } else {
        (second, first)
    };
    cluster.run(10 * MS);
    assert_eq!(
        cluster.raft(voter).soft_state().term,
        Term(1),
        "no request left"
    );
    cluster.sync(candidate);
    cluster.run(5 * MS);
    assert_eq!(cluster.raft(voter).soft_state().term, Term(2));
    assert_eq!(cluster.raft(candidate).soft_state().role, Role::Candidate);
    cluster.sync(voter);
    cluster.run(5 * MS);
    assert_eq!(cluster.leader(), Some(candidate));
}

#[test]
fn vote_lost_in_a_crash_was_never_sent() {
    let mut cluster = Cluster::new(3, 0, 24);
    let ask = |term| Input::Received {
        from: n(1),
        message: Message::Vote(Vote {
            term: Term(term),
            last_index: LogIndex(0),
            last_term: Term(0),
            by_transfer: false,
        }),
    };
    cluster.nodes.get_mut(&n(2)).unwrap().disk = Disk::Hung;
    cluster.step(n(2), ask(5));
    assert_eq!(cluster.raft(n(2)).soft_state().term, Term(5));
    assert_eq!(cluster.sent, 0);
    cluster.crash(n(2), 1);
    cluster.restart(n(2));
    assert_eq!(
        cluster.raft(n(2)).soft_state().term,
        Term(5),
        "the term survived"
    );
    cluster.nodes.get_mut(&n(2)).unwrap().disk = Disk::Within(Duration::ZERO);
    cluster.step(
        n(2),
        Input::Received {
            from: n(3),
            message: Message::Vote(Vote {
                term: Term(5),
                last_index: LogIndex(0),
                last_term: Term(0),
                by_transfer: false,
            }),
        },
    );
    assert_eq!(cluster.sent, 1, "another candidate may have it");
}

#[test]
fn follower_with_a_replaced_disk_catches_up() {
    let mut cluster = Cluster::new(3, 0, 25);
    let leader = cluster.elect();
    for number in 0..30 {
        cluster.propose(leader, number);
        cluster.run(5 * MS);
    }
    let wiped = others(&cluster, leader)[0];
    cluster.crash(wiped, 0);
    let slot = cluster.nodes.get_mut(&wiped).unwrap();
    slot.records.clear();
    slot.durable = 0;
    cluster.restart(wiped);
    cluster.run(200 * MS);
    assert_eq!(cluster.raft(wiped).last_index(), LogIndex(31));
    assert!(cluster.has_committed(wiped, 29));
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn proposals_beyond_the_uncommitted_limit_are_rejected() {
    let mut cluster = Cluster::new(3, 0, 26);
    let leader = cluster.elect();
    let follower = others(&cluster, leader)[0];
    cluster.propose(follower, 1);
    assert_eq!(cluster.nodes[&follower].rejected, 1);
    cluster.isolate(leader);
    for number in 0..70 {
        cluster.propose(leader, number);
    }
    assert_eq!(cluster.nodes[&leader].rejected, 6);
}

pub(super) fn has_cause(notice: &Notice, expected: Cause) -> bool {
    match notice {
        Notice::RoleChanged { cause, .. } => *cause == expected,
        Notice::ElectionRepeated { .. }
        | Notice::TransferBegun { .. }
        | Notice::TransferEnded { .. }
        | Notice::Removed { .. }
        | Notice::SnapshotTaken { .. }
        | Notice::SnapshotInstalled { .. }
        | Notice::Rebuilding { .. }
        | Notice::Rebuilt { .. }
        | Notice::Bootstrapped
        | Notice::Waiting(_)
        | Notice::PeerFault { .. } => false,
    }
}

#[test]
fn long_entry_fills_the_window_like_several_messages() {
    use super::helpers::{append_reply, do_step, leading, matched, propose, receive};
    let appends = |out: Vec<Output>| {
        let is_sent = |it: &&Output| matches!(it, Output::Send { to, .. } if *to == n(2));
        out.iter().filter(is_sent).count()
    };
    let mut raft = leading();
    receive(&mut raft, 1000, 2, append_reply(1, 1, matched(1)));
    let long = crate::payload::Payload::copy_from(&[7; 4000]);
    assert_eq!(
        appends(do_step(&mut raft, 1000, propose(alloc::vec![long; 4]))),
        1
    );
    assert_eq!(
        appends(receive(&mut raft, 1000, 2, append_reply(1, 1, matched(2)))),
        1
    );
}
