//! Short constructors for configurations, entries, messages and outputs.

use alloc::vec::Vec;
use core::time::Duration;

use super::super::*;
use crate::seed::{Seed, Stream};
use crate::time::Time;

pub(super) const MS: Duration = Duration::from_millis(1);

pub(super) fn config() -> Config {
    Config {
        heartbeat_interval: 50 * MS,
        learner_heartbeat_divisor: 5,
        election_timeout_min: 150 * MS,
        election_timeout_max: 300 * MS,
        entries_per_append_max: 8,
        bytes_per_append_max: 1024,
        appends_in_flight_max: 4,
        uncommitted_max: 64,
        uncommitted_bytes_max: 64 * 1024,
        snapshot_bytes: 1 << 20,
        ..Config::LAN
    }
}

pub(super) fn n(id: u64) -> NodeId {
    NodeId(id)
}

pub(super) fn data(number: u64) -> Payload {
    Payload::copy_from(&number.to_le_bytes())
}

pub(super) fn propose(data: impl Into<Vec<Payload>>) -> Input {
    Input::Propose { data: data.into() }
}

/// The state recovered from the surviving records.
pub(super) fn fold(records: &[Record]) -> Recovered {
    let mut state = Recovered::default();
    for record in records {
        if let Record::Append { entries } = record {
            let next = state.base().0 + state.log.len() as u64 + 1;
            assert!(entries[0].index.0 <= next, "a record leaves a gap");
        }
        state.apply(record.clone());
    }
    let highest = state.log.iter().map(|e| e.term).max().unwrap_or_default();
    assert!(
        highest <= state.term,
        "an entry is durable before its term is"
    );
    state
}

pub(super) fn machine(me: u64, recovered: Recovered) -> Raft {
    let voters = (1..=3).map(n).collect();
    let random = Seed::from_number(me).stream(Stream::Raft);
    Raft::recover(config(), n(me), voters, recovered, random, Time::ZERO)
}

pub(super) fn receive(raft: &mut Raft, at: u64, from: u64, message: Message) -> Vec<Output> {
    let from = n(from);
    do_step(raft, at, Input::Received { from, message })
}

pub(super) fn do_step(raft: &mut Raft, at: u64, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    raft.step(Time::from_millis(at), input, &BTreeSet::new(), &mut out);
    out
}

pub(super) fn entries(from: u64, terms: &[u64]) -> Vec<Entry> {
    let entry = |(index, term): (u64, &u64)| Entry {
        term: Term(*term),
        index: LogIndex(index),
        data: data(index),
        voters: None,
    };
    (from..).zip(terms).map(entry).collect()
}

pub(super) fn append(term: u64, prev: (u64, u64), commit: u64, terms: &[u64]) -> Message {
    Message::Append(Append {
        term: Term(term),
        round: 9,
        prev_index: LogIndex(prev.0),
        prev_term: Term(prev.1),
        commit: LogIndex(commit),
        entries: entries(prev.0 + 1, terms),
    })
}

pub(super) fn vote(term: u64, last: (u64, u64)) -> Message {
    Message::Vote(Vote {
        term: Term(term),
        last_index: LogIndex(last.0),
        last_term: Term(last.1),
        by_transfer: false,
    })
}

pub(super) fn pre_vote(term: u64, last: (u64, u64)) -> Message {
    Message::PreVote(PreVote {
        term: Term(term),
        last_index: LogIndex(last.0),
        last_term: Term(last.1),
    })
}

pub(super) fn vote_reply(term: u64, granted: bool) -> Message {
    let term = Term(term);
    Message::VoteReply(VoteReply { term, granted })
}

pub(super) fn pre_vote_reply(term: u64, granted: bool) -> Message {
    let term = Term(term);
    Message::PreVoteReply(PreVoteReply { term, granted })
}

pub(super) fn append_reply(term: u64, round: u64, outcome: AppendOutcome) -> Message {
    Message::AppendReply(AppendReply {
        is_leaving: false,
        is_rebuilding: false,
        withholds_votes_ms: 0,
        term: Term(term),
        round,
        outcome,
    })
}

pub(super) fn matched(index: u64) -> AppendOutcome {
    let index = LogIndex(index);
    AppendOutcome::Matched { index }
}

pub(super) fn conflict(index: u64, term: u64) -> AppendOutcome {
    AppendOutcome::Conflict {
        index: LogIndex(index),
        term: Term(term),
    }
}

pub(super) fn send(to: u64, message: Message) -> Output {
    let to = n(to);
    Output::Send { to, message }
}

pub(super) fn promise(to: u64, message: Message) -> Output {
    let to = n(to);
    Output::Promise { to, message }
}

pub(super) fn hard_state(term: u64, vote: Option<u64>) -> Output {
    Output::Persist(Record::HardState {
        term: Term(term),
        vote: vote.map(n),
    })
}

pub(super) fn faulty(from: u64, fault: PeerFault) -> Vec<Output> {
    let from = n(from);
    Vec::from([Output::Note(Notice::PeerFault { from, fault })])
}

/// The next timer fires, on time.
pub(super) fn fire_next(raft: &mut Raft) -> Vec<Output> {
    let mut out = Vec::new();
    let due = raft.deadline().expect("a timer is armed");
    raft.step(due.at, Input::Tick, &BTreeSet::new(), &mut out);
    out
}

/// Node 1 as leader of term 1 with a durable no-op at index 1, at 1000 ms.
pub(super) fn leading() -> Raft {
    let mut raft = machine(1, Recovered::default());
    fire_next(&mut raft);
    receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
    receive(&mut raft, 1000, 1, vote_reply(1, true));
    receive(&mut raft, 1000, 2, vote_reply(1, true));
    assert_eq!(raft.soft_state().role, Role::Leader);
    receive(&mut raft, 1000, 1, append_reply(1, 0, matched(1)));
    raft
}

/// [`leading`], with connections to both other voters.
pub(super) fn leading_connected() -> Raft {
    let mut raft = leading();
    for node in [n(2), n(3)] {
        do_step(&mut raft, 1000, Input::PeerUp { node });
    }
    raft
}
