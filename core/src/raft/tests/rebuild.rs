//! Voters that have lost their disks.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::assert_matches;

use super::super::*;
use super::cluster::{Cluster, Disk};
use super::helpers::{
    MS, append, append_reply, conflict, data, do_step, leading, machine, matched, n, pre_vote,
    pre_vote_reply, receive, vote, vote_reply,
};
use crate::time::Time;
use crate::voters::{VoterChange, Voters};

fn lost() -> Raft {
    let past = Recovered {
        rebuild: Some(77),
        ..Recovered::default()
    };
    machine(3, past)
}

pub(super) fn demote(cluster: &mut Cluster, leader: NodeId, node: NodeId) {
    let (add, remove) = (BTreeSet::new(), BTreeSet::from([node]));
    let (change, data) = (VoterChange { add, remove }, data(1000));
    cluster.step(leader, Input::Change { change, data });
    cluster.run(50 * MS);
    let at = cluster.raft(leader).commit();
    cluster.step(node, Input::Demoted { at });
}

#[test]
fn rebuilding_node_neither_answers_nor_campaigns_before_its_demotion() {
    let mut raft = lost();
    assert_eq!(
        raft.soft_state().role,
        Role::Learner,
        "whatever the log says"
    );
    assert_eq!(raft.deadline(), None);
    let ignored_messages = [
        vote(5, (9, 4)),
        pre_vote(5, (9, 4)),
        vote_reply(5, true),
        pre_vote_reply(5, true),
        append_reply(0, 1, matched(3)),
        append_reply(0, 1, conflict(0, 0)),
        Message::TimeoutNow(TimeoutNow { term: Term(0) }),
    ];
    for message in ignored_messages {
        assert_eq!(
            receive(&mut raft, 10, 1, message.clone()),
            [],
            "{message:?}"
        );
    }
    assert_eq!(raft.soft_state().term, Term(0));
    let received = receive(&mut raft, 20, 1, append(4, (0, 0), 0, &[4]));
    let is_said = |it: &Output| matches!(it, Output::Send { .. } | Output::Promise { .. });
    assert!(!received.iter().any(is_said), "{received:?}");
    assert!(received.contains(&Output::DemotionNeeded { token: 77 }));
    assert_eq!(raft.soft_state().leader, Some(n(1)));
    assert_eq!(raft.last_index(), LogIndex(0), "nothing is taken either");
    do_step(&mut raft, 5_000, Input::Tick);
    assert_eq!(raft.soft_state().role, Role::Learner);
}

#[test]
fn rebuilding_node_waits_until_a_current_leader_commits_its_demotion() {
    let mut raft = lost();
    receive(&mut raft, 20, 1, append(4, (0, 0), 0, &[4]));
    let at = LogIndex(2);
    do_step(&mut raft, 25, Input::Demoted { at });
    assert_eq!(receive(&mut raft, 30, 1, append(4, (0, 0), 1, &[4, 4])), []);
    assert_eq!(
        receive(&mut raft, 30, 2, append(3, (0, 0), 9, &[3])),
        [],
        "deposed"
    );
    let shown = receive(&mut raft, 40, 1, append(4, (9, 4), 9, &[]));
    let refusal = Message::AppendReply(AppendReply {
        term: Term(4),
        round: 9,
        outcome: conflict(0, 0),
        is_leaving: false,
        is_rebuilding: true,
        withholds_votes_ms: 0,
    });
    let to = n(1);
    assert_eq!(
        shown,
        [Output::Send {
            to,
            message: refusal
        }]
    );
    // It accepts entries now, and still grants no vote: its log does not hold the entry.
    receive(&mut raft, 50, 1, append(4, (0, 0), 9, &[4]));
    assert_eq!(receive(&mut raft, 900, 2, vote(5, (1, 4))), []);
    let taken = receive(&mut raft, 1000, 1, append(4, (1, 4), 9, &[4]));
    assert!(taken.contains(&Output::Persist(Record::Rebuilt)));
    assert!(!raft.is_rebuilding());
    let granted = receive(&mut raft, 2000, 2, vote(5, (2, 4)));
    let message = vote_reply(5, true);
    assert!(granted.contains(&Output::Promise { to: n(2), message }));
}

/// The leader's last snapshot may be older than the entry that demoted it, and stay so for long.
#[test]
fn older_snapshot_of_the_leader_also_proves_the_demotion() {
    let mut raft = lost();
    let voters = (1..=3).map(n).collect();
    let snapshot = Snapshot::new(LogIndex(5), Term(4), voters, data(5));
    let install = |commit| {
        Message::InstallSnapshot(Box::new(InstallSnapshot {
            term: Term(4),
            round: 3,
            commit: LogIndex(commit),
            part: snapshot.part(0, 0),
        }))
    };
    receive(&mut raft, 20, 1, install(8));
    let at = LogIndex(9);
    do_step(&mut raft, 25, Input::Demoted { at });
    assert_eq!(receive(&mut raft, 30, 1, install(8)), []);
    let reply = SnapshotReply {
        term: Term(4),
        round: 3,
        index: LogIndex(5),
        held: 0,
    };
    let (to, message) = (n(1), Message::SnapshotReply(reply));
    let shown = receive(&mut raft, 35, 1, install(9));
    assert_eq!(shown, [Output::Send { to, message }]);
}

#[test]
fn snapshot_records_repeat_that_a_rebuild_is_pending() {
    let mut raft = lost();
    receive(&mut raft, 20, 1, append(4, (0, 0), 0, &[4]));
    let at = LogIndex(9);
    do_step(&mut raft, 25, Input::Demoted { at });
    receive(&mut raft, 30, 1, append(4, (9, 4), 9, &[]));
    let install = |raft: &mut Raft, index| {
        let voters = (1..=3).map(n).collect();
        let snapshot = Snapshot::new(LogIndex(index), Term(4), voters, data(index));
        let input = Input::Install(ReceivedSnapshot {
            from: n(1),
            round: 3,
            snapshot,
        });
        let mut records = Vec::new();
        for output in do_step(raft, 40, input) {
            if let Output::Persist(record) = output {
                records.push(record);
            }
        }
        records
    };
    let records = install(&mut raft, 5);
    let last = records.len() - 1;
    assert_matches!(records[last], Record::LogTail { is_last: true, .. });
    assert_eq!(records[last - 1], Record::Rebuild { token: 77 });
    assert_eq!(super::helpers::fold(&records).rebuild, Some(77));
    let records = install(&mut raft, 9);
    assert_eq!(
        records.last(),
        Some(&Record::Rebuilt),
        "behind the snapshot"
    );
    assert_eq!(super::helpers::fold(&records).rebuild, None);
}

/// The leader has committed an entry with node 3 alone; the other voter lacks it.
fn entry_acknowledged_by_a_voter_that_loses_its_disk() -> (Cluster, NodeId, NodeId, NodeId) {
    let mut cluster = Cluster::new(3, 0, 71);
    cluster.connect_all();
    let leader = cluster.elect();
    let [stale, loser] = super::replication::others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.isolate(stale);
    cluster.propose(leader, 1);
    cluster.run(50 * MS);
    assert_eq!(cluster.raft(leader).commit(), LogIndex(2));
    cluster.crash(loser, 0);
    cluster.lose_disk(loser, 77);
    cluster.crash(leader, 0);
    cluster.cuts.clear();
    (cluster, leader, stale, loser)
}

#[test]
fn voter_with_a_lost_log_elects_nobody() {
    let (mut cluster, leader, stale, loser) = entry_acknowledged_by_a_voter_that_loses_its_disk();
    cluster.restart(loser);
    cluster.run(5_000 * MS);
    assert_eq!(cluster.leader(), None, "the two that lack the entry");
    cluster.restart(leader);
    cluster.expect_commit(8, 3_000 * MS);
    assert_eq!(cluster.leader(), Some(leader), "only it holds the entry");
    assert_eq!(cluster.nodes[&loser].demotions_needed.first(), Some(&77));
    demote(&mut cluster, leader, loser);
    cluster.run(2_000 * MS);
    let rebuilt = cluster.raft(loser);
    assert!(!rebuilt.is_rebuilding());
    assert_eq!(rebuilt.last_index(), cluster.raft(leader).last_index());
    assert_eq!(rebuilt.soft_state().role, Role::Learner);
    let (change, data) = (VoterChange::add(loser), data(1001));
    cluster.step(leader, Input::Change { change, data });
    cluster.run(200 * MS);
    assert_eq!(
        *cluster.raft(stale).voters(),
        Voters::of((1..=3).map(n).collect())
    );
    cluster.crash(leader, 0);
    cluster.expect_commit(9, 3_000 * MS);
    assert_ne!(cluster.leader(), Some(leader), "it votes again");
}

#[test]
fn rebuild_survives_restarts_and_ends_once() {
    let (mut cluster, leader, _, loser) = entry_acknowledged_by_a_voter_that_loses_its_disk();
    cluster.restart(leader);
    cluster.restart(loser);
    cluster.elect();
    cluster.crash(loser, 0);
    cluster.restart(loser);
    cluster.run(200 * MS);
    assert!(cluster.raft(loser).is_rebuilding());
    demote(&mut cluster, leader, loser);
    cluster.run(1_000 * MS);
    cluster.crash(loser, 0);
    cluster.restart(loser);
    cluster.run(200 * MS);
    assert!(!cluster.raft(loser).is_rebuilding());
    assert_eq!(
        cluster.nodes[&loser]
            .notices
            .iter()
            .filter(is_rebuilt)
            .count(),
        1
    );
}

/// As a voter it would ignore the election of the leader that it needs to end its rebuild.
#[test]
fn learner_is_promoted_only_when_the_end_of_its_rebuild_is_durable() {
    // The leader may remember the log that the learner had before.
    for had_log in [false, true] {
        let (mut cluster, leader, learner) = (Cluster::new(1, 1, 73), n(1), n(2));
        if had_log {
            cluster.connect_all();
        }
        assert_eq!(cluster.elect(), leader);
        cluster.run(100 * MS);
        cluster.crash(learner, 0);
        cluster.lose_disk(learner, 77);
        cluster.nodes.get_mut(&learner).unwrap().disk = Disk::Hung;
        cluster.restart(learner);
        cluster.propose(leader, 1);
        cluster.run(20 * MS);
        let at = cluster.raft(leader).commit();
        cluster.step(learner, Input::Demoted { at });
        let promote = |cluster: &mut Cluster| {
            cluster.run(100 * MS);
            let (change, data) = (VoterChange::add(learner), data(1001));
            cluster.step(leader, Input::Change { change, data });
            cluster.raft(leader).voters().contains(learner)
        };
        assert!(!promote(&mut cluster), "had_log: {had_log}");
        assert!(!cluster.raft(learner).is_rebuilding(), "in memory alone");
        assert!(!promote(&mut cluster), "had_log: {had_log}");
        let refused = &cluster.nodes[&leader].changes_refused;
        assert_eq!(*refused, [ChangeRefused::Behind(learner)]);
        cluster.sync(learner);
        // The second voter must also have stored a recent entry.
        cluster.nodes.get_mut(&learner).unwrap().disk = Disk::Within(Duration::ZERO);
        cluster.run(300 * MS);
        cluster.propose(leader, 2);
        assert!(promote(&mut cluster), "had_log: {had_log}");
    }
}

/// A leader that knows nothing of the demotion cannot tell from the index alone.
#[test]
fn learner_that_acknowledges_entries_before_its_demotion_is_not_promoted() {
    let (mut leader, mut learner) = (leading(), lost());
    do_step(&mut learner, 1000, Input::Demoted { at: LogIndex(2) });
    let out = receive(&mut learner, 1000, 1, append(1, (0, 0), 2, &[1]));
    let Some(Output::Promise {
        message: Message::AppendReply(reply),
        ..
    }) = out.last()
    else {
        panic!("{out:?}")
    };
    do_step(&mut leader, 1000, Input::PeerUp { node: n(4) });
    let reply = AppendReply { round: 1, ..*reply };
    receive(&mut leader, 1002, 4, Message::AppendReply(reply));
    for voter in [2, 3] {
        receive(&mut leader, 1002, voter, append_reply(1, 1, matched(1)));
    }
    for at in [1010, 1020] {
        let (change, data) = (VoterChange::add(n(4)), data(7));
        do_step(&mut leader, at, Input::Change { change, data });
        assert!(!leader.voters().is_joint());
    }
}

fn is_rebuilt(notice: &&Notice) -> bool {
    matches!(notice, Notice::Rebuilt { .. })
}

#[test]
fn majority_of_rebuilding_voters_commits_nothing() {
    let mut cluster = Cluster::new(3, 0, 72);
    cluster.connect_all();
    let leader = cluster.elect();
    for (node, token) in super::replication::others(&cluster, leader)
        .into_iter()
        .zip(1..)
    {
        cluster.crash(node, 0);
        cluster.lose_disk(node, token);
        cluster.restart(node);
    }
    let before = cluster.raft(leader).commit();
    cluster.propose(leader, 1);
    cluster.run(5_000 * MS);
    assert_eq!(cluster.leader(), None);
    assert_eq!(cluster.raft(leader).commit(), before);
    assert!(cluster.now > Time::ZERO);
}
