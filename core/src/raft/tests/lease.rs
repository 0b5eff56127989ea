//! Reads by a lease, and what a voter promises for it (Raft thesis §6.4.1).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::super::reads::{HEARTBEATS_MAX, Lease};
use super::super::*;
use super::helpers::*;
use crate::seed::{Seed, Stream};

/// A drift bound of 10%: a timeout of 150 ms gives a lease of 122 ms.
fn trusting() -> Config {
    Config {
        lease_drift_ppm: 100_000,
        ..config()
    }
}

/// Another leader may have removed itself a moment ago, and answer reads by its lease.
#[test]
fn only_voter_waits_for_one_lease_after_its_start() {
    let campaigns_at = |config| {
        let (me, random) = (n(2), Seed::from_number(2).stream(Stream::Raft));
        let voters = BTreeSet::from([me]);
        let raft = Raft::recover(config, me, voters, Recovered::default(), random, Time::ZERO);
        raft.deadline().unwrap().at
    };
    assert_eq!(campaigns_at(trusting()), Time::from_millis(150));
    assert_eq!(campaigns_at(config()), Time::ZERO);
}

fn started(me: u64, past: Recovered) -> Raft {
    let voters = (1..=3).map(n).collect();
    let random = Seed::from_number(me).stream(Stream::Raft);
    Raft::recover(trusting(), n(me), voters, past, random, Time::ZERO)
}

/// Node 1 leads since 1000 ms, and its first entry is committed.
fn leading_with_leases() -> Raft {
    let mut raft = started(1, Recovered::default());
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
    receive(&mut raft, 1000, 1, vote_reply(1, true));
    receive(&mut raft, 1000, 2, vote_reply(1, true));
    receive(&mut raft, 1001, 1, lease_reply(1, 0, matched(1)));
    receive(&mut raft, 1001, 2, lease_reply(1, 1, matched(1)));
    assert_eq!(raft.commit(), LogIndex(1));
    raft
}

fn is_answered(raft: &mut Raft, at: u64) -> bool {
    let ticket = Ticket(at);
    let out = do_step(raft, at, Input::Read { ticket });
    let index = raft.commit();
    out == [Output::Readable { ticket, index }]
}

#[test]
fn lease_starts_when_the_heartbeat_that_a_majority_answered_was_sent() {
    let mut raft = leading_with_leases();
    assert!(is_answered(&mut raft, 1100));
    assert!(is_answered(&mut raft, 1122));
    assert!(
        !is_answered(&mut raft, 1123),
        "a vote may be given from 1150 on"
    );
    let mut raft = leading_with_leases();
    let heartbeats = do_step(&mut raft, 1050, Input::Tick);
    let rounds = heartbeats.iter().filter_map(|output| {
        let Output::Send { to, message } = output else {
            return None;
        };
        let Message::Append(append) = message else {
            return None;
        };
        (*to == n(3)).then_some(append.round)
    });
    let round = rounds.max().unwrap();
    receive(&mut raft, 1110, 3, lease_reply(1, round, matched(1)));
    assert!(is_answered(&mut raft, 1172), "sent at 1050");
    assert!(!is_answered(&mut raft, 1173));
    assert_eq!(raft.stats().reads_by_lease, 1);
}

/// Timeouts may follow delays up to 1.5 s. A voter's promise does not, so no lease may.
#[test]
fn delays_do_not_extend_a_lease() {
    let mut raft = leading_with_leases();
    do_step(&mut raft, 1300, Input::Tick);
    assert!(!is_answered(&mut raft, 1301), "250 ms late");
    receive(&mut raft, 1302, 2, lease_reply(1, 4, matched(1)));
    assert!(is_answered(&mut raft, 1422));
    assert!(!is_answered(&mut raft, 1423));
}

#[test]
fn no_lease_before_the_first_commit_nor_after_timeout_now() {
    let mut raft = started(1, Recovered::default());
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
    receive(&mut raft, 1000, 1, vote_reply(1, true));
    receive(&mut raft, 1000, 2, vote_reply(1, true));
    assert!(!is_answered(&mut raft, 1001));
    let mut raft = leading_with_leases();
    let to = Some(n(2));
    let out = do_step(&mut raft, 1010, Input::Transfer { to });
    let call = Message::TimeoutNow(TimeoutNow { term: Term(1) });
    assert!(out.contains(&send(2, call)));
    assert!(!is_answered(&mut raft, 1011));
    // `TimeoutNow` may still be in flight when the leader has given up.
    do_step(&mut raft, 1320, Input::Tick);
    receive(&mut raft, 1321, 2, lease_reply(1, 3, matched(1)));
    assert!(!is_answered(&mut raft, 1322));
}

#[test]
fn voter_refuses_elections_while_a_lease_may_hold() {
    let follower = || {
        let mut raft = started(2, Recovered::default());
        receive(&mut raft, 1000, 1, append(1, (0, 0), 0, &[1]));
        raft
    };
    let asks = |raft: &mut Raft, at, term| {
        let out = receive(raft, at, 3, vote(term, (1, 1)));
        out.contains(&promise(3, vote_reply(term, true)))
    };
    let down = Input::PeerDown {
        node: n(1),
        dead: true,
    };
    let mut raft = follower();
    do_step(&mut raft, 1010, down.clone());
    assert!(raft.deadline().unwrap().at >= Time::from_millis(1150));
    assert!(!asks(&mut raft, 1149, 2));
    assert_eq!(raft.soft_state().term, Term(1));
    assert!(asks(&mut raft, 1150, 2));
    // A higher term does not release it, only a leadership transfer does.
    let mut raft = follower();
    receive(&mut raft, 1010, 3, pre_vote_reply(7, false));
    assert_eq!(raft.soft_state().term, Term(7));
    assert!(!asks(&mut raft, 1020, 7));
    let mut raft = follower();
    let by_transfer = Message::Vote(Vote {
        term: Term(2),
        last_index: LogIndex(1),
        last_term: Term(1),
        by_transfer: true,
    });
    let out = receive(&mut raft, 1020, 3, by_transfer);
    assert!(out.contains(&promise(3, vote_reply(2, true))));
}

#[test]
fn restarted_voter_refuses_elections_for_one_lease() {
    let mut raft = started(2, Recovered::default());
    let out: Vec<Output> = receive(&mut raft, 149, 3, vote(1, (0, 0)));
    assert_eq!(out, [send(3, vote_reply(0, false))]);
    let out = receive(&mut raft, 150, 3, vote(1, (0, 0)));
    assert!(out.contains(&promise(3, vote_reply(1, true))));
}

#[test]
fn lease_starts_with_the_last_heartbeat_before_the_answered_round() {
    let mut lease = Lease::default();
    let at = Time::from_millis;
    assert_eq!(lease.begun(9), None);
    lease.on_heartbeat(0, at(10));
    lease.on_heartbeat(4, at(60));
    assert_eq!(lease.begun(0), None, "nothing was answered");
    assert_eq!(lease.begun(4), Some(at(10)), "sent before the second one");
    assert_eq!(lease.begun(5), Some(at(60)));
    for heartbeat in 0..100 {
        lease.on_heartbeat(10 + heartbeat, at(100));
    }
    assert_eq!(lease.heartbeats.len(), HEARTBEATS_MAX);
    lease.end();
    assert_eq!(lease.begun(u64::MAX), None);
}

/// The answer of a voter that has the leader's configuration.
fn lease_reply(term: u64, round: u64, outcome: AppendOutcome) -> Message {
    let mut message = append_reply(term, round, outcome);
    if let Message::AppendReply(reply) = &mut message {
        reply.withholds_votes_ms = 150;
    }
    message
}
