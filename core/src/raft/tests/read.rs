//! Linearizable reads at the leader (Raft thesis §6.4).

use alloc::vec::Vec;

use super::super::*;
use super::cluster::Cluster;
use super::helpers::{
    MS, append_reply, do_step, leading, matched, n, pre_vote_reply, receive, vote_reply,
};
use super::helpers::{fire_next, machine};
use super::replication::others;
use crate::id::Ticket;

fn read(cluster: &mut Cluster, node: NodeId, ticket: u64) {
    let ticket = Ticket(ticket);
    cluster.step(node, Input::Read { ticket });
}

fn readable(ticket: u64, index: u64) -> Output {
    let (ticket, index) = (Ticket(ticket), LogIndex(index));
    Output::Readable { ticket, index }
}

/// The numbers of the leader's messages to a node.
fn rounds_to(out: &[Output], node: NodeId) -> impl Iterator<Item = u64> {
    out.iter().filter_map(move |output| {
        let Output::Send { to, message } = output else {
            return None;
        };
        let Message::Append(append) = message else {
            return None;
        };
        (*to == node).then_some(append.round)
    })
}

#[test]
fn read_costs_one_round_trip_and_none_with_a_single_voter() {
    let mut cluster = Cluster::new(3, 0, 60);
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.run(20 * MS);
    read(&mut cluster, leader, 7);
    assert_eq!(cluster.nodes[&leader].reads, []);
    let took = cluster.run_until(20 * MS, |w| !w.nodes[&leader].reads.is_empty());
    assert!(took <= 2 * MS, "{took:?}");
    assert_eq!(cluster.nodes[&leader].reads, [Ok((Ticket(7), LogIndex(2)))]);
    let mut alone = Cluster::new(1, 0, 61);
    alone.run(MS);
    read(&mut alone, n(1), 8);
    assert_eq!(alone.nodes[&n(1)].reads, [Ok((Ticket(8), LogIndex(1)))]);
}

/// The old leader must not answer from its stale state (etcd issue 20418 had it answer).
#[test]
fn replaced_leader_confirms_no_read() {
    let mut cluster = Cluster::new(3, 0, 62);
    let old = cluster.elect();
    cluster.run(40 * MS);
    cluster.isolate(old);
    for node in others(&cluster, old) {
        let down = Input::PeerDown {
            node: old,
            dead: true,
        };
        cluster.step(node, down);
    }
    cluster.run_until(280 * MS, |w| w.leader().is_some_and(|it| it != old));
    let is_unaware = cluster.raft(old).soft_state().role == Role::Leader;
    assert!(is_unaware, "the test depends on this");
    read(&mut cluster, old, 7);
    cluster.run(400 * MS);
    assert_eq!(
        cluster.nodes[&old].reads,
        [Err(Ticket(7))],
        "refused when it steps down"
    );
}

#[test]
fn answer_to_an_earlier_message_confirms_no_read() {
    let mut raft = leading();
    let heartbeat = raft.deadline().unwrap().at;
    let mut out = Vec::new();
    raft.step(heartbeat, Input::Tick, &BTreeSet::new(), &mut out);
    let round_in = |out: &[Output]| rounds_to(out, n(2)).max();
    let before = round_in(&out).unwrap();
    receive(&mut raft, 1060, 2, append_reply(1, before, matched(1)));
    let at = 1070;
    let ticket = Ticket(7);
    assert_eq!(do_step(&mut raft, at, Input::Read { ticket }), []);
    let asked = do_step(&mut raft, at, Input::Tick);
    let after = round_in(&asked).unwrap();
    assert!(after > before);
    let late = receive(&mut raft, at, 2, append_reply(1, before, matched(1)));
    assert!(!late.contains(&readable(7, 1)), "it was sent before");
    let out = receive(&mut raft, at, 2, append_reply(1, after, matched(1)));
    assert!(out.contains(&readable(7, 1)));
}

#[test]
fn reads_of_the_same_moment_share_one_round_trip() {
    let mut raft = leading();
    receive(&mut raft, 1000, 2, append_reply(1, 1, matched(1)));
    let tickets = (0..64).map(Ticket);
    let mut out: Vec<Output> = tickets
        .flat_map(|ticket| do_step(&mut raft, 1010, Input::Read { ticket }))
        .collect();
    assert_eq!(raft.deadline().unwrap().at, Time::from_millis(1010));
    out.extend(do_step(&mut raft, 1010, Input::Tick));
    let round = rounds_to(&out, n(2)).max().unwrap();
    assert_eq!(out.len(), 2, "one heartbeat to each follower");
    let out = receive(&mut raft, 1011, 2, append_reply(1, round, matched(1)));
    assert_eq!(out, (0..64).map(|it| readable(it, 1)).collect::<Vec<_>>());
}

/// A new leader knows its predecessor's commit index only when its own first entry is committed.
#[test]
fn new_leader_answers_no_read_before_it_commits_its_first_entry() {
    let mut raft = machine(1, Recovered::default());
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
    receive(&mut raft, 1000, 1, vote_reply(1, true));
    let out = receive(&mut raft, 1000, 2, vote_reply(1, true));
    let first = rounds_to(&out, n(2)).max();
    let ticket = Ticket(7);
    assert_eq!(do_step(&mut raft, 1001, Input::Read { ticket }), []);
    receive(&mut raft, 1002, 1, append_reply(1, 0, matched(1)));
    let out = receive(
        &mut raft,
        1003,
        2,
        append_reply(1, first.unwrap(), matched(1)),
    );
    assert_eq!(raft.commit(), LogIndex(1));
    assert!(!out.contains(&readable(7, 1)), "it must still be asked for");
    let round = rounds_to(&out, n(3)).max().unwrap();
    let out = receive(&mut raft, 1004, 3, append_reply(1, round, matched(1)));
    assert!(out.contains(&readable(7, 1)));
}

#[test]
fn deposed_leader_refuses_waiting_reads() {
    let mut cluster = Cluster::new(3, 0, 63);
    let leader = cluster.elect();
    cluster.isolate(leader);
    (2..5).for_each(|ticket| read(&mut cluster, leader, ticket));
    cluster.run(310 * MS);
    let refused: Vec<_> = (2..5).map(|ticket| Err(Ticket(ticket))).collect();
    assert_eq!(cluster.nodes[&leader].reads, refused);
}

/// A majority that answers need not be able to write: its disks may stall.
#[test]
fn read_times_out_while_the_first_entry_is_uncommitted() {
    let mut raft = machine(1, Recovered::default());
    fire_next(&mut raft);
    receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
    receive(&mut raft, 1000, 1, vote_reply(1, true));
    let mut out = receive(&mut raft, 1000, 2, vote_reply(1, true));
    let ticket = Ticket(7);
    do_step(&mut raft, 1001, Input::Read { ticket });
    let why = Unconfirmed::Late;
    let refused = Output::ReadRefused { ticket, why };
    let longest = u64::try_from(raft.config.election_timeout_max.as_millis()).unwrap();
    let mut refused_at = None;
    for now in (1010..1000 + 6 * longest).step_by(10) {
        if let Some(round) = rounds_to(&out, n(2)).max() {
            receive(&mut raft, now, 2, append_reply(1, round, matched(0)));
        }
        out = do_step(&mut raft, now, Input::Tick);
        if out.contains(&refused) {
            assert_eq!(refused_at.replace(now), None, "it is answered once");
        }
    }
    assert_eq!(raft.soft_state().role, Role::Leader);
    let waited = refused_at.expect("it is answered") - 1001;
    assert!((4 * longest..=5 * longest).contains(&waited), "{waited} ms");
}

#[test]
fn leader_with_a_full_queue_of_reads_takes_one_renewal_of_each_node() {
    let mut raft = leading();
    for ticket in (0..4096).map(Ticket).chain([Ticket::LEASE]) {
        assert_eq!(do_step(&mut raft, 1010, Input::Read { ticket }), []);
    }
    let requests = [
        (2, ReadPurpose::Read, false),
        (2, ReadPurpose::Renewal, true),
        (2, ReadPurpose::Renewal, false),
        (3, ReadPurpose::Renewal, true),
        (4, ReadPurpose::RenewalTest, true),
    ];
    for (number, (from, purpose, waits)) in (1..).zip(requests) {
        let ask = ReadIndex {
            boot: 1,
            number,
            purpose,
        };
        let refusals = receive(&mut raft, 1010, from, Message::ReadIndex(ask));
        assert_eq!(refusals.is_empty(), waits, "{ask:?}");
    }
}
