//! When a leader announces its commit index.

use alloc::vec::Vec;

use super::super::*;
use super::helpers::{append_reply, data, do_step, leading, matched, propose, receive};

/// The receiver and the commit index of each append.
fn announced(out: &[Output]) -> Vec<(u64, u64)> {
    let of = |it: &Output| {
        let Output::Send {
            to,
            message: Message::Append(append),
        } = it
        else {
            return None;
        };
        Some((to.0, append.commit.0))
    };
    out.iter().filter_map(of).collect()
}

/// All three voters acknowledge `index`. Returns what the leader announces then.
fn acknowledge(raft: &mut Raft, at: u64, index: u64) -> Vec<(u64, u64)> {
    let reply = |from| receive(raft, at, from, append_reply(1, 1, matched(index)));
    announced(&[1, 2, 3].map(reply).concat())
}

/// A leader that has committed entry 2 at 1010 ms, and has not announced it.
fn in_series() -> Raft {
    let mut raft = leading();
    assert_eq!(acknowledge(&mut raft, 1000, 1), [(2, 1), (3, 1)]);
    do_step(&mut raft, 1001, propose([data(2)]));
    assert_eq!(acknowledge(&mut raft, 1010, 2), []);
    raft
}

fn deadline_ms(raft: &Raft) -> u128 {
    raft.deadline().unwrap().at.since(Time::ZERO).as_millis()
}

#[test]
fn next_append_of_a_series_carries_the_commit_index() {
    let mut raft = in_series();
    let out = do_step(&mut raft, 1011, propose([data(3)]));
    assert_eq!(announced(&out), [(2, 2), (3, 2)]);
    assert_eq!(deadline_ms(&raft), 1050, "the heartbeat");
    assert_eq!(acknowledge(&mut raft, 1020, 3), []);
}

#[test]
fn last_commit_of_a_series_is_announced_by_the_timer_and_a_lone_one_at_once() {
    let mut raft = in_series();
    assert_eq!(deadline_ms(&raft), 1012);
    let out = do_step(&mut raft, 1012, Input::Tick);
    assert_eq!(announced(&out), [(2, 2), (3, 2)]);
    do_step(&mut raft, 1012, propose([data(3)]));
    assert_eq!(acknowledge(&mut raft, 1020, 3), [(2, 3), (3, 3)]);
}

#[test]
fn later_commit_does_not_postpone_the_announcement() {
    let mut raft = in_series();
    do_step(&mut raft, 1011, propose([data(3), data(4)]));
    acknowledge(&mut raft, 1020, 3);
    acknowledge(&mut raft, 1021, 4);
    assert_eq!(deadline_ms(&raft), 1022);
}

#[test]
fn internal_entry_is_announced_at_once_within_a_series() {
    let mut raft = in_series();
    do_step(&mut raft, 1011, Input::ProposeInternal { data: data(3) });
    do_step(&mut raft, 1011, propose([data(4)]));
    assert_eq!(acknowledge(&mut raft, 1020, 3), [], "entry 4 is in flight");
    assert_eq!(acknowledge(&mut raft, 1020, 4), [(2, 4), (3, 4)]);
}

#[test]
fn proposer_and_reader_get_the_commit_index_at_once_and_only_once() {
    let (boot, number, purpose) = (1, 1, ReadPurpose::Read);
    let message = Message::ReadIndex(ReadIndex {
        boot,
        number,
        purpose,
    });
    let mut raft = in_series();
    assert_eq!(announced(&receive(&mut raft, 1010, 3, message)), [(3, 2)]);
    let mut raft = in_series();
    let out = do_step(&mut raft, 1010, Input::SendCommit { to: NodeId(3) });
    assert_eq!(announced(&out), [(3, 2)]);
    assert_eq!(announced(&do_step(&mut raft, 1012, Input::Tick)), [(2, 2)]);
}

#[test]
fn commit_index_beyond_the_end_of_a_probe_is_sent_again() {
    let mut progress = super::super::progress::Progress::new(LogIndex(58), None);
    progress.on_sent(LogIndex(57), 0, LogIndex(59));
    progress.on_matched(1, LogIndex(59), 1);
    assert!(progress.misses_commit(LogIndex(59)));
}
