//! Log compaction, and snapshots for followers that need compacted entries.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::assert_matches;

use super::super::*;
use super::cluster::Cluster;
use super::helpers::{MS, do_step, faulty, matched, n, propose, receive, send};
use super::helpers::{append, append_reply, config, entries, fold, leading, promise};
use crate::seed::{Seed, Stream};
use crate::time::Time;

fn snapshot(index: u64, term: u64, len: usize) -> Snapshot {
    let voters = (1..=3).map(n).collect();
    let state = Payload::from(alloc::vec![7; len]);
    Snapshot::new(LogIndex(index), Term(term), voters, state)
}

fn install(term: u64, part: SnapshotPart) -> Message {
    Message::InstallSnapshot(Box::new(InstallSnapshot {
        term: Term(term),
        round: 9,
        commit: part.of.index,
        part,
    }))
}

fn held(term: u64, index: u64, held: u64) -> Message {
    Message::SnapshotReply(SnapshotReply {
        term: Term(term),
        round: 9,
        index: LogIndex(index),
        held,
    })
}

fn sent_part(output: &Output) -> Option<&InstallSnapshot> {
    if let Output::Send { message, .. } = output
        && let Message::InstallSnapshot(install) = message
    {
        return Some(install);
    }
    None
}

/// Node 2 of three, which has followed node 1 in term 2 up to entry 3, of which two are committed.
fn following() -> Raft {
    let voters = (1..=3).map(n).collect();
    let random = Seed::from_number(2).stream(Stream::Raft);
    let mut raft = Raft::recover(
        config(),
        n(2),
        voters,
        Recovered::default(),
        random,
        Time::ZERO,
    );
    receive(&mut raft, 1, 1, append(2, (0, 0), 2, &[1, 1, 2]));
    raft
}

#[test]
fn follower_behind_the_compacted_log_catches_up_by_snapshot_and_entries() {
    let mut cluster = Cluster::with_snapshots(3, 0, 1, 400);
    cluster.connect_all();
    let leader = cluster.elect();
    let late = *cluster.names().iter().find(|it| **it != leader).unwrap();
    cluster.isolate(late);
    for number in 0..200 {
        cluster.propose(leader, number);
        cluster.run(2 * MS);
    }
    assert!(cluster.raft(leader).base() > LogIndex(100));
    cluster.cuts.clear();
    cluster.connect_all();
    cluster.run(400 * MS);
    assert!(cluster.has_committed(late, 199));
    assert_eq!(cluster.raft(late).stats().snapshots_installed, 1);
    // And so does a process that starts from its records alone.
    cluster.crash(late, 0);
    cluster.restart(late);
    assert!(cluster.raft(late).commit() > LogIndex(100));
    cluster.run(400 * MS);
    assert!(cluster.has_committed(late, 199));
}

#[test]
fn new_learner_joins_a_cluster_with_a_compacted_log() {
    let mut cluster = Cluster::with_snapshots(3, 1, 5, 300);
    cluster.isolate(n(4));
    cluster.connect_all();
    let leader = cluster.elect();
    for number in 0..150 {
        cluster.propose(leader, number);
        cluster.run(2 * MS);
    }
    assert_eq!(cluster.raft(n(4)).last_index(), LogIndex(0));
    cluster.cuts.clear();
    cluster.connect_all();
    cluster.run(600 * MS);
    assert!(cluster.has_committed(n(4), 149));
    assert_eq!(cluster.raft(n(4)).soft_state().role, Role::Learner);
}

#[test]
fn compaction_bounds_the_log_in_memory_and_on_disk() {
    let mut cluster = Cluster::with_snapshots(1, 0, 3, 400);
    let leader = cluster.elect();
    for number in 0..2000 {
        cluster.propose(leader, number);
        cluster.run(MS);
    }
    let raft = cluster.raft(leader);
    let last = raft.snapshot().unwrap().meta().len;
    let kept = raft.last_index().0 - raft.base().0;
    // Two spans of the last snapshot's bytes at the most.
    assert!(
        kept * 40 <= 2 * last.max(400) + 400,
        "{kept} entries, {last} B"
    );
}

#[test]
fn snapshot_parts_are_assembled_and_offered_once() {
    let mut raft = following();
    let whole = snapshot(9, 2, 10);
    let answer = receive(&mut raft, 2, 1, install(3, whole.part(0, 0)));
    assert!(answer.contains(&send(1, held(3, 9, 0))), "{answer:?}");
    assert_eq!(raft.soft_state().leader, Some(n(1)), "a part is a contact");
    receive(&mut raft, 3, 1, install(3, whole.part(0, 4)));
    let skipped = receive(&mut raft, 3, 1, install(3, whole.part(8, 2)));
    assert_eq!(skipped, [send(1, held(3, 9, 4))]);
    receive(&mut raft, 4, 1, install(3, whole.part(4, 4)));
    // The next leader resumes the transfer where this one stops.
    let asked = receive(&mut raft, 5, 3, install(4, whole.part(0, 0)));
    assert!(asked.contains(&send(3, held(4, 9, 8))), "{asked:?}");
    let last = receive(&mut raft, 6, 3, install(4, whole.part(8, 4)));
    let received = ReceivedSnapshot {
        from: n(3),
        round: 9,
        snapshot: whole.clone(),
    };
    let offer = Output::Assembled(received.clone());
    assert_eq!(last, [offer, send(3, held(4, 9, 10))]);
    let again = receive(&mut raft, 7, 3, install(4, whole.part(8, 4)));
    assert_eq!(again, [send(3, held(4, 9, 10))], "it could not be read");

    let out = do_step(&mut raft, 8, Input::Install(received));
    let is_record = |output: &&Output| matches!(output, Output::Persist(_));
    assert_eq!(
        out.iter().filter(is_record).count(),
        2,
        "the part, and the end"
    );
    assert_eq!(
        out.last(),
        Some(&promise(3, append_reply(4, 9, matched(9))))
    );
    assert_eq!(
        (raft.commit(), raft.last_index()),
        (LogIndex(9), LogIndex(9))
    );
    assert_eq!(raft.entry(LogIndex(3)), None, "what was there is gone");
    let next = receive(&mut raft, 9, 3, append(4, (9, 2), 10, &[4]));
    assert_eq!(
        next.last(),
        Some(&promise(3, append_reply(4, 9, matched(10))))
    );
    assert_eq!(raft.commit(), LogIndex(10));
}

#[test]
fn snapshot_of_known_entries_changes_nothing() {
    let mut raft = following();
    let known = receive(&mut raft, 2, 1, install(2, snapshot(2, 1, 10).part(0, 4)));
    assert_eq!(known, [promise(1, append_reply(2, 9, matched(2)))]);
    let equal = receive(&mut raft, 2, 1, install(2, snapshot(3, 2, 10).part(0, 4)));
    assert_eq!(
        raft.commit(),
        LogIndex(3),
        "it shows that the entry is committed"
    );
    assert_eq!(
        equal.last(),
        Some(&promise(1, append_reply(2, 9, matched(3))))
    );
    assert!(raft.entry(LogIndex(1)).is_some());
}

#[test]
fn invalid_snapshot_is_a_peer_fault_and_changes_nothing() {
    let mut raft = following();
    let mut impossible = snapshot(9, 2, 10).part(0, 4);
    impossible.of.voters.clear();
    let before = raft.clone();
    let wrong = faulty(1, PeerFault::WrongSnapshot);
    assert_eq!(receive(&mut raft, 2, 1, install(2, impossible)), wrong);
    let of_the_future = snapshot(9, 7, 10).part(0, 4);
    assert_eq!(receive(&mut raft, 2, 1, install(2, of_the_future)), wrong);
    let second = receive(&mut raft, 2, 3, install(2, snapshot(9, 2, 10).part(0, 4)));
    assert_eq!(second, faulty(3, PeerFault::ConflictingLeader));
    assert_eq!(raft, before);
    let mut damaged = snapshot(9, 2, 10).part(0, 10);
    damaged.bytes = Payload::from(alloc::vec![8; 10]);
    assert_eq!(receive(&mut raft, 2, 1, install(2, damaged)), wrong);
    let asked = receive(&mut raft, 2, 1, install(2, snapshot(9, 2, 10).part(0, 0)));
    assert_eq!(asked, [send(1, held(2, 9, 0))], "it begins again");
}

/// Node 1 as leader with 40 entries, of which a snapshot covers 39, and a probe to node 3.
fn asking_about_a_snapshot() -> (Raft, InstallSnapshot) {
    let mut raft = leading();
    receive(&mut raft, 1000, 2, append_reply(1, 1, matched(1)));
    for index in 2..=40 {
        let data = super::helpers::data(index);
        do_step(&mut raft, 1000, propose([data]));
        receive(&mut raft, 1000, 1, append_reply(1, 0, matched(index)));
        receive(&mut raft, 1000, 2, append_reply(1, 1, matched(index)));
    }
    for index in [LogIndex(20), LogIndex(39)] {
        let state = Payload::from(alloc::vec![7; 2000]);
        do_step(&mut raft, 1000, Input::Compact { index, state });
    }
    assert_eq!(raft.base(), LogIndex(20));
    let heartbeat = do_step(&mut raft, 1060, Input::Tick);
    let asked = heartbeat.iter().find_map(sent_part).unwrap().clone();
    assert!(asked.part.bytes.is_empty());
    (raft, asked)
}

#[test]
fn snapshots_for_backups_keep_the_entries_that_a_follower_lacks() {
    let mut raft = leading();
    receive(&mut raft, 1000, 2, append_reply(1, 1, matched(1)));
    for index in 2..=4 {
        do_step(&mut raft, 1000, propose([super::helpers::data(index)]));
        receive(&mut raft, 1000, 1, append_reply(1, 0, matched(index)));
        receive(&mut raft, 1000, 2, append_reply(1, 1, matched(index)));
        do_step(&mut raft, 1000, Input::TakeSnapshot);
        let (index, state) = (LogIndex(index), Payload::from(alloc::vec![7; 10]));
        do_step(&mut raft, 1000, Input::Compact { index, state });
    }
    assert_eq!((raft.snapshot_index().0, raft.base().0), (4, 0));
}

#[test]
fn snapshot_parts_in_flight_fit_into_a_short_queue() {
    let (mut raft, asked) = asking_about_a_snapshot();
    raft.fit_window_to_queue(1500);
    let reply = SnapshotReply {
        term: asked.term,
        round: asked.round,
        index: LogIndex(39),
        held: 0,
    };
    let sent = receive(&mut raft, 1060, 3, Message::SnapshotReply(reply));
    let lens = sent
        .iter()
        .filter_map(sent_part)
        .map(|it| it.part.bytes.len());
    assert_matches!(lens.sum(), 1..=1500_usize);
}

#[test]
fn interrupted_snapshot_transfer_goes_on_unless_the_follower_has_lost_its_part() {
    for (held, goes_on_with) in [(100, 39), (0, 40)] {
        let (mut raft, asked) = asking_about_a_snapshot();
        let reply = |asked: &InstallSnapshot, held| {
            Message::SnapshotReply(SnapshotReply {
                term: Term(1),
                round: asked.round,
                index: LogIndex(39),
                held,
            })
        };
        receive(&mut raft, 1062, 3, reply(&asked, 0));
        let (node, dead) = (n(3), false);
        do_step(&mut raft, 1063, Input::PeerDown { node, dead });
        let (index, state) = (LogIndex(40), Payload::from(alloc::vec![7; 2000]));
        do_step(&mut raft, 1064, Input::Compact { index, state });
        let out = do_step(&mut raft, 1065, Input::PeerUp { node });
        let asked = out.iter().find_map(sent_part).unwrap();
        assert_eq!(asked.part.of.index, LogIndex(39), "some of it may be there");
        let out = receive(&mut raft, 1067, 3, reply(asked, held));
        let next = &out.iter().find_map(sent_part).unwrap().part;
        assert_eq!((next.of.index, next.offset), (LogIndex(goes_on_with), held));
    }
}

/// A backup's snapshot keeps the entries that the follower lacks, so its `next` stays in the log.
#[test]
fn snapshot_transfer_goes_on_after_a_late_acknowledgement_and_a_backup() {
    let (mut raft, mut asked) = asking_about_a_snapshot();
    receive(&mut raft, 1061, 3, append_reply(1, 1, matched(25)));
    do_step(&mut raft, 1061, Input::TakeSnapshot);
    let (index, state) = (LogIndex(40), Payload::from(alloc::vec![7; 2000]));
    do_step(&mut raft, 1061, Input::Compact { index, state });
    for _ in 0..2 {
        let reply = SnapshotReply {
            term: asked.term,
            round: asked.round,
            index: asked.part.of.index,
            held: 0,
        };
        let out = receive(&mut raft, 1062, 3, Message::SnapshotReply(reply));
        asked = out.iter().find_map(sent_part).unwrap().clone();
    }
    assert_eq!(asked.part.of.index, index);
    assert!(!asked.part.bytes.is_empty());
}

/// They would all block their disks at once.
#[test]
fn nodes_take_snapshots_at_different_entries() {
    let mut cluster = Cluster::with_snapshots(3, 0, 2, 400);
    let leader = cluster.elect();
    for number in 0..15 {
        cluster.propose(leader, number);
        cluster.run(60 * MS);
    }
    let first = |node: &NodeId| {
        let notices = cluster.nodes[node].notices.iter();
        let mut taken = notices.filter_map(|notice| {
            let Notice::SnapshotTaken { index, .. } = notice else {
                return None;
            };
            Some(*index)
        });
        taken.next().unwrap()
    };
    let taken: BTreeSet<LogIndex> = cluster.names().iter().map(first).collect();
    assert_eq!(taken.len(), 3, "{taken:?}");
}

/// A disk may lose the later records that repeat the entries after a snapshot.
#[test]
fn crash_between_the_last_records_of_a_snapshot_loses_no_entry() {
    let log = entries(1, &[1; 6]);
    let mut records = Vec::from([Record::HardState {
        term: Term(1),
        vote: None,
    }]);
    let (entries, is_last) = (log[2..4].to_vec(), false);
    records.push(Record::Append { entries: log });
    records.extend(snapshot(2, 1, 10).parts(4).map(Record::Snapshot));
    records.push(Record::LogTail { entries, is_last });
    let recovered = fold(&records);
    assert_eq!(recovered.base(), LogIndex(2));
    assert_eq!(recovered.last(), (Term(1), LogIndex(6)));
}

#[test]
fn claim_to_hold_too_much_of_a_snapshot_is_a_peer_fault() {
    let (mut raft, asked) = asking_about_a_snapshot();
    let reply = |held| {
        Message::SnapshotReply(SnapshotReply {
            term: Term(1),
            round: asked.round,
            index: LogIndex(39),
            held,
        })
    };
    let wrong = receive(&mut raft, 1062, 3, reply(2001));
    assert_eq!(wrong, faulty(3, PeerFault::ImpossibleMatch));
    let parts = receive(&mut raft, 1062, 3, reply(100));
    assert_eq!(
        parts
            .iter()
            .filter_map(sent_part)
            .map(|it| it.part.bytes.len())
            .sum::<usize>(),
        1900
    );
    let done = receive(
        &mut raft,
        1063,
        3,
        append_reply(1, asked.round + 2, matched(39)),
    );
    assert_matches!(&done[..],
        [Output::Send { message: Message::Append(it), .. }] if it.entries.len() == 1);
}

#[test]
fn no_snapshot_is_taken_during_joint_consensus() {
    let mut cluster = Cluster::with_snapshots(3, 2, 9, 64);
    cluster.connect_all();
    cluster.elect();
    for number in 0..40 {
        let leader = cluster.leader().unwrap();
        let change = match number % 2 {
            0 => VoterChange::add(n(4)),
            _ => VoterChange::replace(n(4), n(5)),
        };
        let data = super::helpers::data(10_000 + number);
        cluster.step(leader, Input::Change { change, data });
        cluster.propose(leader, number);
        cluster.run(15 * MS);
    }
    assert!(cluster.changes() > 1);
    for node in cluster.names() {
        let snapshots = cluster.nodes[&node].records.iter();
        let parts = snapshots.filter(|it| matches!(it, Record::Snapshot(_)));
        assert!(parts.count() > 5, "{node}");
        fold(&cluster.nodes[&node].records);
    }
}

/// etcd's `slow_follower_after_compaction`: the log is kept back to the previous snapshot, so a
/// follower that lags a little needs no snapshot.
#[test]
fn follower_slightly_behind_a_snapshot_catches_up_by_entries() {
    let mut cluster = Cluster::with_snapshots(3, 0, 11, 400);
    cluster.connect_all();
    let leader = cluster.elect();
    let slow = *cluster.names().iter().find(|it| **it != leader).unwrap();
    let mut number = 0;
    let mut go_on = |cluster: &mut Cluster, until: u64| {
        while cluster.raft(leader).stats().snapshots_taken < until {
            cluster.propose(leader, number);
            number += 1;
            cluster.run(2 * MS);
        }
        number
    };
    go_on(&mut cluster, 2);
    cluster.run(100 * MS);
    cluster.isolate(slow);
    let last = go_on(&mut cluster, 3) - 1;
    let taken = cluster.raft(leader).snapshot().unwrap().meta().index;
    assert!(
        cluster.raft(slow).last_index() < taken,
        "it lacks what it stands for"
    );
    cluster.cuts.clear();
    cluster.connect_all();
    cluster.run(400 * MS);
    assert!(cluster.has_committed(slow, last));
    assert_eq!(cluster.raft(slow).stats().snapshots_installed, 0);
}

#[test]
fn overdue_snapshot_releases_the_backlog_that_it_covers() {
    let (mut raft, long) = (leading(), Payload::from(alloc::vec![7; (1 << 20) - 32]));
    for index in 2..=1000 {
        do_step(&mut raft, 1000, propose([long.clone()]));
        receive(&mut raft, 1000, 1, append_reply(1, 0, matched(index)));
        for held in [index - 1, index] {
            receive(&mut raft, 1000, 2, append_reply(1, 1, matched(held)));
        }
    }
    for (index, base) in [(900, 900 - 64), (910, 900)] {
        let (index, state) = (LogIndex(index), Payload::default());
        do_step(&mut raft, 1000, Input::Compact { index, state });
        assert_eq!(raft.base(), LogIndex(base));
    }
}
