//! Linearizable reads at followers and learners (Raft thesis §6.4).

use alloc::vec::Vec;

use super::super::ReadPurpose::{Read, Renewal, RenewalTest};
use super::super::*;
use super::cluster::Cluster;
use super::helpers::{MS, append, do_step, machine, n, receive};
use super::replication::others;

const LEADER: u64 = 2;

/// Node 1 follows node 2 in term 1 and has committed this many entries.
fn following(commit: u64) -> Raft {
    let mut raft = machine(1, Recovered::default());
    let terms: Vec<u64> = (0..commit).map(|_| 1).collect();
    receive(&mut raft, 10, LEADER, append(1, (0, 0), commit, &terms));
    assert_eq!(raft.soft_state().leader, Some(n(LEADER)));
    assert_eq!(raft.commit(), LogIndex(commit));
    raft
}

/// The `ReadIndex` request that a read leads to.
fn ask(raft: &mut Raft, at: u64, ticket: u64) -> ReadIndex {
    let ticket = Ticket(ticket);
    let out = do_step(raft, at, Input::Read { ticket });
    let [Output::Send { to, message }] = &out[..] else {
        panic!("{out:?}")
    };
    let Message::ReadIndex(ask) = message else {
        panic!("{message:?}")
    };
    assert_eq!(*to, n(LEADER));
    *ask
}

fn reported(ask: ReadIndex, index: Option<u64>) -> Message {
    let ReadIndex { boot, number, .. } = ask;
    let index = index.map(LogIndex);
    Message::ReadIndexReply(ReadIndexReply {
        boot,
        number,
        index,
    })
}

fn readable(ticket: u64, index: u64) -> Output {
    let (ticket, index) = (Ticket(ticket), LogIndex(index));
    Output::Readable { ticket, index }
}

fn refused(ticket: u64, why: Unconfirmed) -> Output {
    let ticket = Ticket(ticket);
    Output::ReadRefused { ticket, why }
}

/// The answers to reads among the outputs.
fn answers(out: Vec<Output>) -> Vec<Output> {
    let is_answer =
        |it: &Output| matches!(it, Output::Readable { .. } | Output::ReadRefused { .. });
    out.into_iter().filter(is_answer).collect()
}

fn read(cluster: &mut Cluster, node: NodeId, ticket: u64) {
    let ticket = Ticket(ticket);
    cluster.step(node, Input::Read { ticket });
}

#[test]
fn followers_and_learners_read_what_the_leader_has_committed() {
    let mut cluster = Cluster::new(3, 1, 70);
    cluster.connect_all();
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.run(300 * MS);
    for node in others(&cluster, leader) {
        read(&mut cluster, node, 7);
        assert_eq!(cluster.nodes[&node].reads, []);
        let took = cluster.run_until(50 * MS, |w| !w.nodes[&node].reads.is_empty());
        assert!(took <= 4 * MS, "{node}: {took:?}");
        assert_eq!(cluster.nodes[&node].reads, [Ok((Ticket(7), LogIndex(2)))]);
        assert_eq!(cluster.raft(node).stats().reads_by_leader, 1);
    }
}

#[test]
fn read_index_waits_until_the_index_is_committed_here() {
    let mut raft = following(2);
    let first = ask(&mut raft, 20, 7);
    let second = ask(&mut raft, 21, 8);
    assert_eq!(receive(&mut raft, 22, LEADER, reported(first, Some(4))), []);
    let out = receive(&mut raft, 23, LEADER, reported(second, Some(2)));
    assert_eq!(out, [readable(8, 2)], "it need not wait for the other");
    let out = receive(&mut raft, 24, LEADER, append(1, (2, 1), 3, &[1, 1]));
    assert_eq!(answers(out), []);
    let out = receive(&mut raft, 25, LEADER, append(1, (4, 1), 4, &[]));
    assert_eq!(answers(out), [readable(7, 4)]);
    let again = receive(&mut raft, 26, LEADER, reported(first, Some(4)));
    assert_eq!(again, [], "answered once");
}

#[test]
fn read_index_reply_confirms_only_its_own_read_of_the_same_boot() {
    let mut raft = following(1);
    let first = ask(&mut raft, 20, 7);
    let (node, dead) = (n(LEADER), false);
    let out = do_step(&mut raft, 21, Input::PeerDown { node, dead });
    assert_eq!(out, [refused(7, Unconfirmed::ConnectionLost)]);
    let second = ask(&mut raft, 22, 8);
    assert_eq!(receive(&mut raft, 23, LEADER, reported(first, Some(1))), []);
    let boot = second.boot ^ 1;
    let earlier = ReadIndex { boot, ..second };
    assert_eq!(
        receive(&mut raft, 24, LEADER, reported(earlier, Some(1))),
        []
    );
    let other = receive(&mut raft, 25, 3, reported(second, Some(1)));
    assert_eq!(other, [], "it was not asked");
    let out = receive(&mut raft, 26, LEADER, reported(second, Some(1)));
    assert_eq!(out, [readable(8, 1)]);

    let mut cluster = Cluster::new(3, 0, 71);
    let leader = cluster.elect();
    let node = others(&cluster, leader)[0];
    let boot = |cluster: &Cluster| cluster.raft(node).pending_reads.clone();
    read(&mut cluster, node, 1);
    let before = boot(&cluster);
    cluster.crash(node, 0);
    cluster.restart(node);
    cluster.run(100 * MS);
    read(&mut cluster, node, 1);
    assert_ne!(
        boot(&cluster),
        before,
        "a new boot asks under another number"
    );
}

#[test]
fn unconfirmed_read_ends_when_the_leader_changes() {
    for is_confirmed in [false, true] {
        let mut raft = following(1);
        let request = ask(&mut raft, 20, 7);
        if is_confirmed {
            assert_eq!(
                receive(&mut raft, 21, LEADER, reported(request, Some(2))),
                []
            );
        }
        let out = receive(&mut raft, 22, 3, append(2, (1, 1), 1, &[1]));
        let out = answers(out);
        if is_confirmed {
            assert_eq!(out, []);
            let out = receive(&mut raft, 23, 3, append(2, (2, 1), 2, &[]));
            assert_eq!(answers(out), [readable(7, 2)]);
        } else {
            assert_eq!(out, [refused(7, Unconfirmed::LeaderChanged)]);
            let late = receive(&mut raft, 23, LEADER, reported(request, Some(1)));
            assert_eq!(late, [], "of the old leader");
        }
    }
}

#[test]
fn unconfirmed_read_ends_when_the_connection_breaks_or_the_leader_refuses() {
    let mut raft = following(1);
    ask(&mut raft, 20, 7);
    let (node, dead) = (n(3), false);
    assert_eq!(do_step(&mut raft, 21, Input::PeerDown { node, dead }), []);
    let node = n(LEADER);
    let out = do_step(&mut raft, 22, Input::PeerDown { node, dead });
    assert_eq!(out, [refused(7, Unconfirmed::ConnectionLost)]);
    let request = ask(&mut raft, 23, 8);
    let out = receive(&mut raft, 24, LEADER, reported(request, None));
    assert_eq!(out, [refused(8, Unconfirmed::ByLeader)]);
}

#[test]
fn unconfirmed_read_is_repeated_over_a_new_connection_to_the_leader() {
    let mut raft = following(1);
    let (confirmed, lost) = (ask(&mut raft, 20, 7), ask(&mut raft, 20, 8));
    receive(&mut raft, 21, LEADER, reported(confirmed, Some(9)));
    assert_eq!(do_step(&mut raft, 22, Input::PeerUp { node: n(3) }), []);
    let (to, message) = (n(LEADER), Message::ReadIndex(lost));
    let out = do_step(&mut raft, 23, Input::PeerUp { node: to });
    assert_eq!(out, [Output::Send { to, message }]);
}

#[test]
fn pending_read_times_out_confirmed_or_not() {
    let mut raft = following(1);
    let request = ask(&mut raft, 20, 7);
    ask(&mut raft, 50, 8);
    receive(&mut raft, 60, LEADER, reported(request, Some(9)));
    let mut late = Vec::new();
    for at in (70..1400).step_by(10) {
        // The leader sends heartbeats, and commits nothing more.
        receive(&mut raft, at, LEADER, append(1, (1, 1), 1, &[]));
        let out = answers(do_step(&mut raft, at, Input::Tick)).into_iter();
        late.extend(out.map(|answer| (at, answer)));
    }
    let why = Unconfirmed::Late;
    assert_eq!(late, [(1220, refused(7, why)), (1250, refused(8, why))]);
}

#[test]
fn confirmed_read_waits_while_its_entries_are_on_their_way() {
    const NEVER: u64 = u64::MAX;
    let (late, lease) = (|it| refused(it, Unconfirmed::Late), Ticket::LEASE.0);
    for (ticket, is_confirmed, backlog_end, arrival, expected) in [
        (7, true, NEVER, 4020, (4020, readable(7, 2))),
        (7, true, NEVER, NEVER, (9620, late(7))),
        (7, true, 2000, NEVER, (3620, late(7))),
        (7, false, NEVER, NEVER, (1220, late(7))),
        (lease, true, NEVER, NEVER, (1220, late(lease))),
    ] {
        let mut raft = following(1);
        raft.set_read_wait_max(Duration::from_secs(10));
        let request = ask(&mut raft, 20, ticket);
        if is_confirmed {
            receive(&mut raft, 20, LEADER, reported(request, Some(2)));
        }
        let end = (20..20_000).step_by(50).find_map(|at| {
            let (term, round, commit) = (Term(1), at, LogIndex(2));
            let message = if at == arrival {
                append(1, (1, 1), 2, &[1])
            } else if at < backlog_end {
                Message::Heartbeat(Heartbeat {
                    term,
                    round,
                    commit,
                })
            } else {
                append(1, (1, 1), 2, &[])
            };
            let mut out = receive(&mut raft, at, LEADER, message);
            out.extend(do_step(&mut raft, at, Input::Tick));
            Some((at, answers(out).pop()?))
        });
        assert_eq!(end, Some(expected));
    }
}

#[test]
fn node_whose_entries_come_too_late_renews_again_only_after_they_came_in_time() {
    let (mut raft, lease) = (following(1), Ticket::LEASE.0);
    for (index, purpose) in [(2, Renewal), (3, RenewalTest), (4, RenewalTest)] {
        let at = index * 1300 - 2580;
        let request = ask(&mut raft, at, lease);
        assert_eq!(request.purpose, purpose);
        assert_eq!(
            receive(&mut raft, at, LEADER, reported(request, Some(index))),
            []
        );
        receive(&mut raft, at + 1190, LEADER, append(1, (1, 1), 1, &[]));
        let out = answers(do_step(&mut raft, at + 1200, Input::Tick));
        assert_eq!(out, [refused(lease, Unconfirmed::Late)]);
        receive(
            &mut raft,
            at + 1250,
            LEADER,
            append(1, (index - 1, 1), index, &[1]),
        );
    }
    let test = ask(&mut raft, 3900, lease);
    receive(&mut raft, 3900, LEADER, reported(test, Some(5)));
    let out = answers(receive(&mut raft, 3910, LEADER, append(1, (4, 1), 5, &[1])));
    assert_eq!(out, [refused(lease, Unconfirmed::ByLeader)], "no lease");
    assert_eq!(ask(&mut raft, 3920, lease).purpose, Renewal);
}

#[test]
fn late_read_of_the_host_delays_no_renewal() {
    let mut raft = following(1);
    let first = ask(&mut raft, 20, 7);
    receive(&mut raft, 30, LEADER, reported(first, Some(2)));
    receive(&mut raft, 1290, LEADER, append(1, (1, 1), 1, &[]));
    let out = answers(do_step(&mut raft, 1300, Input::Tick));
    assert_eq!(out, [refused(7, Unconfirmed::Late)]);
    assert_eq!(ask(&mut raft, 1310, Ticket::LEASE.0).purpose, Renewal);
}

#[test]
fn node_whose_renewal_got_no_answer_renews_again_only_after_one_in_time() {
    let (mut raft, lease) = (following(1), Ticket::LEASE.0);
    assert_eq!(ask(&mut raft, 20, lease).purpose, Renewal);
    for at in [1300, 2600] {
        receive(&mut raft, at - 10, LEADER, append(1, (1, 1), 1, &[]));
        let out = answers(do_step(&mut raft, at, Input::Tick));
        assert_eq!(out, [refused(lease, Unconfirmed::Late)]);
        let test = ask(&mut raft, at, lease);
        assert_eq!(test.purpose, RenewalTest);
        if at == 2600 {
            let out = receive(&mut raft, at, LEADER, reported(test, Some(1)));
            assert_eq!(out, [refused(lease, Unconfirmed::ByLeader)], "no lease");
        }
    }
    assert_eq!(ask(&mut raft, 2610, lease).purpose, Renewal);
}

#[test]
fn renewal_that_is_too_slow_for_a_short_lease_times_out_before_an_older_read() {
    let (mut raft, lease) = (following(1), Ticket::LEASE.0);
    raft.set_renewal_max(Some(Duration::from_millis(450)));
    ask(&mut raft, 15, 7);
    assert_eq!(ask(&mut raft, 20, lease).purpose, Renewal);
    receive(&mut raft, 460, LEADER, append(1, (1, 1), 1, &[]));
    let out = answers(do_step(&mut raft, 470, Input::Tick));
    assert_eq!(out, [refused(lease, Unconfirmed::Late)]);
    assert_eq!(ask(&mut raft, 470, lease).purpose, RenewalTest);
}

#[test]
fn leader_counts_only_renewals_for_a_lease() {
    let mut raft = super::helpers::leading_connected();
    for (from, purpose) in [(2, Renewal), (3, Read), (3, RenewalTest)] {
        let (boot, number) = (5, 6);
        let request = ReadIndex {
            boot,
            number,
            purpose,
        };
        receive(&mut raft, 1010, from, Message::ReadIndex(request));
    }
    assert!(raft.last_renewals().expect("it leads").keys().eq([&n(2)]));
}

#[test]
fn read_without_a_leader_or_with_a_full_queue_is_refused_at_once() {
    let mut raft = machine(1, Recovered::default());
    let ticket = Ticket(1);
    let out = do_step(&mut raft, 10, Input::Read { ticket });
    assert_eq!(out, [refused(1, Unconfirmed::NoLeader)]);
    let mut raft = following(1);
    for ticket in 0..4096 {
        ask(&mut raft, 20, ticket);
    }
    let ticket = Ticket(4096);
    let out = do_step(&mut raft, 20, Input::Read { ticket });
    assert_eq!(out, [refused(4096, Unconfirmed::TooManyReads)]);
    assert_eq!(ask(&mut raft, 20, Ticket::LEASE.0).purpose, Renewal);
}

/// A node that does not lead refuses at once; a leader when it is deposed.
#[test]
fn node_that_does_not_lead_refuses_read_index() {
    let mut raft = following(1);
    let (boot, number) = (5, 6);
    let request = ReadIndex {
        boot,
        number,
        purpose: Read,
    };
    let out = receive(&mut raft, 20, 3, Message::ReadIndex(request));
    let message = reported(request, None);
    let to = n(3);
    assert_eq!(out, [Output::Send { to, message }]);

    let mut cluster = Cluster::new(5, 0, 72);
    let leader = cluster.elect();
    cluster.run(20 * MS);
    let all = others(&cluster, leader);
    // The leader is asked, and no majority answers it from then on.
    for node in &all[1..] {
        cluster.split(&[(leader.0, node.0)]);
    }
    read(&mut cluster, all[0], 1);
    cluster.run(600 * MS);
    assert_eq!(cluster.nodes[&all[0]].reads, [Err(Ticket(1))]);
}
