//! Bootstrap of a cluster, and nodes that return with an empty disk.

use alloc::collections::BTreeSet;
use alloc::string::ToString;

use super::super::*;
use super::cluster::Cluster;
use super::helpers::{MS, append, do_step, machine, n, pre_vote, receive, vote};
use super::rebuild::demote;
use super::replication::others;
use crate::time::Time;

/// Node 3 of three voters, whose log is new and has the id 5.
fn new_node() -> Raft {
    let mut past = Recovered::default();
    past.apply(Record::NewLog { id: 5 });
    machine(3, past)
}

fn reply(yours: Option<u64>, own: Option<u64>) -> Message {
    Message::NewLogReply(NewLogReply {
        yours,
        own,
        has_vote: true,
    })
}

fn missing(raft: &Raft) -> Option<Vec<NodeId>> {
    let Some(Waiting::InitialVoters(missing)) = raft.waiting() else {
        return None;
    };
    Some(missing.into_iter().collect())
}

fn bootstrapped(out: &[Output]) -> bool {
    let is_record = |it: &Output| matches!(it, Output::Persist(Record::Bootstrapped { .. }));
    out.iter().any(is_record)
}

#[test]
fn new_voters_bootstrap_and_elect_a_leader_once_all_are_connected() {
    let mut cluster = Cluster::with_new_logs(3, 0, 81);
    cluster.connect(n(1), n(2));
    cluster.run(5_000 * MS);
    assert_eq!(cluster.leader(), None, "a majority is not enough");
    assert_eq!(missing(cluster.raft(n(1))), Some(Vec::from([n(3)])));
    let reported = |node| {
        let notices = cluster.nodes[&node].notices.iter();
        notices
            .filter(|it| matches!(it, Notice::Waiting(_)))
            .count()
    };
    assert_eq!(
        (reported(n(1)), reported(n(3))),
        (1, 1),
        "once, until it changes"
    );
    cluster.connect(n(1), n(3));
    cluster.connect(n(2), n(3));
    let took = cluster.run_until(1_000 * MS, |cluster| cluster.leader().is_some());
    assert!(took < 100 * MS, "{took:?}");
    let leader = cluster.leader().unwrap();
    cluster.propose(leader, 1);
    cluster.run(100 * MS);
    for node in cluster.names() {
        assert!(cluster.has_committed(node, 1), "{node}");
        assert_eq!(cluster.raft(node).waiting(), None);
    }
    assert_eq!(cluster.raft(leader).soft_state().term, Term(1));
}

#[test]
fn bootstrapped_node_restarts_without_asking_again() {
    let mut cluster = Cluster::with_new_logs(3, 0, 82);
    cluster.connect_all();
    let leader = cluster.elect();
    for node in cluster.names() {
        cluster.crash(node, 0);
    }
    for node in others(&cluster, leader) {
        cluster.restart(node);
    }
    cluster.run_until(1_000 * MS, |cluster| cluster.leader().is_some());
}

#[test]
fn single_voter_bootstraps_at_once() {
    let mut cluster = Cluster::with_new_logs(1, 0, 83);
    cluster.run(MS);
    assert_eq!(cluster.leader(), Some(n(1)));
}

#[test]
fn voter_with_an_empty_disk_is_rebuilt_and_votes_again() {
    let mut cluster = Cluster::with_new_logs(3, 0, 84);
    cluster.connect_all();
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.run(100 * MS);
    let lost = others(&cluster, leader)[0];
    cluster.crash(lost, 0);
    cluster.new_log(lost, 77);
    cluster.restart(lost);
    cluster.run(20 * MS);
    assert_eq!(cluster.raft(lost).waiting(), Some(Waiting::Leader));
    assert_eq!(cluster.nodes[&lost].demotions_needed.first(), Some(&77));
    demote(&mut cluster, leader, lost);
    cluster.run(50 * MS);
    assert!(
        cluster.has_committed(lost, 1),
        "without waiting for a heartbeat"
    );
    assert_eq!(cluster.raft(lost).waiting(), None);
    cluster.crash(lost, 0);
    cluster.restart(lost);
    cluster.run(50 * MS);
    assert_eq!(cluster.raft(lost).waiting(), None, "it is over for good");
}

#[test]
fn disk_lost_before_the_bootstrap_does_not_prevent_it() {
    let mut cluster = Cluster::with_new_logs(3, 0, 85);
    cluster.connect(n(1), n(2));
    cluster.run(100 * MS);
    cluster.crash(n(1), 0);
    cluster.new_log(n(1), 77);
    cluster.restart(n(1));
    cluster.connect(n(2), n(3));
    cluster.run_until(1_000 * MS, |cluster| cluster.leader().is_some());
    let known = &cluster.raft(n(2)).initial_voters;
    assert_eq!(known.get(&n(1)), Some(&Some(77)));
}

#[test]
fn initial_voter_joins_though_another_is_lost_for_good() {
    let mut cluster = Cluster::with_new_logs(5, 0, 88);
    cluster.split(&[(1, 5)]);
    cluster.connect_all();
    cluster.elect();
    cluster.crash(n(1), 0);
    let leader = cluster.elect();
    cluster.run(1_000 * MS);
    assert_eq!(missing(cluster.raft(n(5))), Some(Vec::from([n(1)])));
    assert!(
        cluster.nodes[&n(5)].demotions_needed.is_empty(),
        "it may come back"
    );
    cluster.run(3_000 * MS);
    assert!(!cluster.nodes[&n(5)].demotions_needed.is_empty());
    demote(&mut cluster, leader, n(5));
    cluster.run(100 * MS);
    let last = |node| cluster.raft(node).last_index();
    assert_eq!(last(n(5)), last(leader));
}

#[test]
fn learner_joins_without_reporting_a_lost_disk() {
    let mut cluster = Cluster::with_new_logs(3, 1, 86);
    let (voters, learner) = ([n(1), n(2), n(3)], n(4));
    assert_eq!(cluster.raft(learner).waiting(), Some(Waiting::Cluster));
    for (a, b) in [(0, 1), (0, 2), (1, 2)] {
        cluster.connect(voters[a], voters[b]);
    }
    let leader = cluster.elect();
    for voter in voters {
        cluster.connect(voter, learner);
    }
    cluster.run(10 * MS);
    assert!(!cluster.nodes[&learner].demotions_needed.is_empty());
    demote(&mut cluster, leader, learner);
    cluster.run(50 * MS);
    assert_eq!(
        cluster.raft(learner).last_index(),
        cluster.raft(leader).last_index()
    );
    let is_rebuild = |it: &Notice| matches!(it, Notice::Rebuilding { .. } | Notice::Rebuilt { .. });
    assert!(!cluster.nodes[&learner].notices.iter().any(is_rebuild));
}

#[test]
fn learner_that_met_the_voters_before_their_bootstrap_joins_soon_after_it() {
    let mut cluster = Cluster::with_new_logs(3, 1, 86);
    (1..=3).for_each(|voter| cluster.connect(n(voter), n(4)));
    cluster.run(10 * MS);
    for (a, b) in [(1, 2), (1, 3), (2, 3)] {
        cluster.connect(n(a), n(b));
    }
    cluster.elect();
    cluster.run_until(400 * MS, |w| !w.nodes[&n(4)].demotions_needed.is_empty());
}

#[test]
fn node_with_a_new_log_neither_votes_nor_acknowledges() {
    let mut raft = new_node();
    for message in [
        vote(5, (9, 4)),
        pre_vote(5, (9, 4)),
        append(4, (0, 0), 0, &[4]),
    ] {
        let out = receive(&mut raft, 10, 1, message.clone());
        let is_said = |it: &Output| matches!(it, Output::Send { .. } | Output::Promise { .. });
        assert!(!out.iter().any(is_said), "{message:?}: {out:?}");
    }
    assert_eq!(raft.last_index(), LogIndex(0));
    assert_eq!(raft.soft_state().role, Role::Learner);
}

#[test]
fn bootstrap_counts_only_answers_that_name_the_current_log_id() {
    let mut raft = new_node();
    assert!(!bootstrapped(&receive(
        &mut raft,
        10,
        1,
        reply(Some(5), Some(8))
    )));
    let late = receive(&mut raft, 20, 2, reply(Some(4), Some(9)));
    assert!(!bootstrapped(&late), "it was asked about an earlier log");
    assert_eq!(missing(&raft), Some(Vec::from([n(2)])));
    let out = receive(&mut raft, 30, 2, reply(Some(5), Some(9)));
    let ids = [(n(1), Some(8)), (n(2), Some(9)), (n(3), Some(5))];
    let voters = ids.into_iter().collect();
    assert!(out.contains(&Output::Persist(Record::Bootstrapped { voters })));
    assert_eq!(raft.waiting(), None);
}

#[test]
fn one_member_of_an_existing_cluster_prevents_a_second_bootstrap() {
    let mut raft = new_node();
    receive(&mut raft, 10, 1, reply(Some(5), Some(8)));
    receive(&mut raft, 20, 4, reply(None, None));
    let out = receive(&mut raft, 30, 2, reply(Some(5), None));
    assert!(
        !bootstrapped(&out),
        "node 4 is in a cluster, though no initial voter"
    );
    assert_eq!(raft.waiting(), Some(Waiting::Leader));
    let received = receive(&mut raft, 40, 2, append(4, (0, 0), 0, &[4]));
    assert!(received.contains(&Output::DemotionNeeded { token: 5 }));
    let dead = Input::PeerDown {
        node: n(4),
        dead: true,
    };
    do_step(&mut raft, 50, dead);
    assert_eq!(missing(&raft), Some(Vec::new()));
    assert!(bootstrapped(&do_step(&mut raft, 400, Input::Tick)));
}

#[test]
fn voter_with_an_empty_disk_waits_when_rebuild_is_off() {
    let mut raft = new_node();
    raft.rebuild_by_itself(false);
    receive(&mut raft, 10, 2, reply(Some(9), None));
    let received = receive(&mut raft, 20, 2, append(4, (0, 0), 0, &[4]));
    assert!(!received.contains(&Output::DemotionNeeded { token: 5 }));
    assert_eq!(raft.waiting(), Some(Waiting::Consent));
    assert!(
        raft.waiting()
            .unwrap()
            .to_string()
            .contains("rebuild = true")
    );
}

#[test]
fn initial_voter_that_has_lost_its_vote_also_waits_when_rebuild_is_off() {
    let mut raft = new_node();
    raft.rebuild_by_itself(false);
    let (yours, own, has_vote) = (Some(9), None, false);
    let reply = NewLogReply {
        yours,
        own,
        has_vote,
    };
    receive(&mut raft, 10, 1, Message::NewLogReply(reply));
    assert_eq!(raft.waiting(), Some(Waiting::Consent));
    // It still waits when the node that answered is gone, and a leader has long been known.
    let (node, dead) = (n(1), true);
    do_step(&mut raft, 20, Input::PeerDown { node, dead });
    for millis in (1..=20).map(|secs| secs * 1000) {
        let mut out = receive(&mut raft, millis, 2, append(4, (0, 0), 0, &[4]));
        out.extend(do_step(&mut raft, millis, Input::Tick));
        assert!(!out.contains(&Output::DemotionNeeded { token: 5 }));
    }
}

#[test]
fn only_the_leader_can_say_that_a_later_node_needs_no_consent_when_rebuild_is_off() {
    for leader_knows_its_vote in [true, false] {
        let mut past = Recovered::default();
        past.apply(Record::NewLog { id: 5 });
        let mut raft = machine(4, past);
        raft.rebuild_by_itself(false);
        let reply = |has_vote| {
            Message::NewLogReply(NewLogReply {
                yours: None,
                own: None,
                has_vote,
            })
        };
        // Node 2 may have missed the promotion of node 4.
        receive(&mut raft, 10, 2, reply(false));
        let demotion = Output::DemotionNeeded { token: 5 };
        assert!(!receive(&mut raft, 20, 1, append(4, (0, 0), 0, &[4])).contains(&demotion));
        let out = receive(&mut raft, 30, 1, reply(leader_knows_its_vote));
        assert_eq!(out.contains(&demotion), !leader_knows_its_vote);
    }
}

#[test]
fn initial_voter_with_rebuild_off_joins_late_only_if_the_leader_knows_its_log() {
    for is_confirmed in [true, false] {
        let mut raft = new_node();
        raft.rebuild_by_itself(false);
        // While its own log is new, the later leader confirms any id.
        receive(&mut raft, 5, 2, reply(Some(5), Some(8)));
        if is_confirmed {
            // A learner knows no ids of the initial logs.
            receive(&mut raft, 10, 4, reply(None, None));
            receive(&mut raft, 20, 2, reply(Some(5), None));
        }
        let joins = (1..=20).map(|secs| secs * 1000).any(|millis| {
            let mut out = receive(&mut raft, millis, 2, append(4, (0, 0), 0, &[4]));
            out.extend(do_step(&mut raft, millis, Input::Tick));
            out.contains(&Output::DemotionNeeded { token: 5 })
        });
        assert_eq!(joins, is_confirmed);
    }
}

#[test]
fn learner_takes_the_initial_voters_from_the_log() {
    let mut cluster = Cluster::with_new_logs(3, 0, 87);
    cluster.connect_all();
    let leader = cluster.elect();
    let first = cluster.raft(leader).entry(LogIndex(1)).unwrap();
    let all: BTreeSet<NodeId> = cluster.names().into_iter().collect();
    assert_eq!(first.voters, Some(Voters::of(all).into()));
    assert!(cluster.now > Time::ZERO);
}

#[test]
fn reported_removal_holds_up_the_bootstrap_until_that_node_answers_or_dies() {
    let (node, dead) = (n(7), true);
    let (from, message) = (node, reply(Some(5), Some(6)));
    for end in [
        Input::Received { from, message },
        Input::PeerDown { node, dead },
    ] {
        let mut raft = new_node();
        do_step(&mut raft, 1, Input::RemovalReported { by: node });
        for voter in [1, 2] {
            let out = receive(&mut raft, 2, voter, reply(Some(5), Some(voter)));
            assert!(!bootstrapped(&out));
        }
        assert_eq!(raft.waiting(), Some(Waiting::Admission));
        do_step(&mut raft, 3, end);
        do_step(&mut raft, 1_000, Input::Tick);
        assert_eq!(raft.waiting(), None);
    }
}
