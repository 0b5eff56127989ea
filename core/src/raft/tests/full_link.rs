//! Reads, leases and transfers while long entries wait in the connections (decision 027).

use alloc::vec::Vec;

use super::super::AppendOutcome::{Following, Syncing};
use super::super::ReadPurpose::{Read, Renewal, RenewalTest};
use super::super::*;
use super::helpers::{
    append, append_reply, data, do_step, leading_connected, machine, matched, n, propose, receive,
    send,
};

fn long_entry() -> Input {
    propose([Payload::copy_from(&[0; 5000])])
}

/// A node answers the leader's latest round.
fn answer(raft: &mut Raft, at: u64, from: u64, outcome: AppendOutcome) -> Vec<Output> {
    let RaftState::Leader(state) = &raft.state else {
        panic!("it does not lead")
    };
    let reply = append_reply(1, state.round, outcome);
    receive(raft, at, from, reply)
}

/// At 1010 ms, the long entry 2 is on its way from node 1 to both followers.
fn with_backlog() -> Raft {
    let mut raft = leading_connected();
    for node in 1..=3 {
        answer(&mut raft, 1010, node, matched(1));
    }
    do_step(&mut raft, 1010, long_entry());
    answer(&mut raft, 1010, 1, matched(2));
    raft
}

fn heartbeat(round: u64, commit: u64) -> Message {
    let (term, commit) = (Term(1), LogIndex(commit));
    Message::Heartbeat(Heartbeat {
        term,
        round,
        commit,
    })
}

#[test]
fn heartbeat_commits_the_entries_that_have_arrived_from_its_sender() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 10, 2, append(1, (0, 0), 0, &[1, 1, 1]));
    for (commit, here) in [(2, 2), (1, 2), (9, 3)] {
        receive(&mut raft, 20, 2, heartbeat(7, commit));
        assert_eq!(raft.commit(), LogIndex(here));
    }
}

#[test]
fn heartbeat_shows_the_lag_and_the_appends_that_it_overtook_do_not_hide_it() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 10, 2, heartbeat(7, 900));
    receive(&mut raft, 20, 2, append(1, (0, 0), 1, &[1, 1]));
    assert_eq!(raft.known_commit(), LogIndex(900));
    receive(&mut raft, 30, 3, append(2, (2, 1), 2, &[]));
    assert_eq!(raft.known_commit(), LogIndex(2), "another leader");
}

#[test]
fn read_is_confirmed_by_a_new_heartbeat_that_overtakes() {
    let (mut raft, ticket, index) = (with_backlog(), Ticket(5), LogIndex(1));
    do_step(&mut raft, 1011, Input::Read { ticket });
    assert_eq!(
        answer(&mut raft, 1011, 2, Following),
        [],
        "an earlier round"
    );
    let out = do_step(&mut raft, 1011, Input::Tick);
    let overtakes = |it| {
        matches!(
            it,
            &Output::Send {
                message: Message::Heartbeat(_),
                ..
            }
        )
    };
    assert!(out.len() == 2 && out.iter().all(overtakes), "{out:?}");
    assert_eq!(
        answer(&mut raft, 1012, 2, Following),
        [Output::Readable { ticket, index }]
    );
}

/// Node 3 asks for a read index, and node 2 confirms the leader.
fn expect_read_index(raft: &mut Raft, at: u64, purpose: ReadPurpose, index: u64) {
    let (boot, number, index) = (5, 6, Some(LogIndex(index)));
    answer(raft, at, 2, Following);
    receive(
        raft,
        at,
        3,
        Message::ReadIndex(ReadIndex {
            boot,
            number,
            purpose,
        }),
    );
    do_step(raft, at, Input::Tick);
    let reply = Message::ReadIndexReply(ReadIndexReply {
        boot,
        number,
        index,
    });
    assert_eq!(
        answer(raft, at, 2, Following),
        [send(3, reply)],
        "{purpose:?}"
    );
}

#[test]
fn renewal_behind_a_backlog_needs_only_the_internal_entries() {
    let mut raft = with_backlog();
    answer(&mut raft, 1020, 2, matched(2));
    for (purpose, index) in [(Read, 2), (Renewal, 1), (RenewalTest, 1)] {
        expect_read_index(&mut raft, 1020, purpose, index);
    }
    // Entry 3 may take a role away.
    do_step(&mut raft, 1030, Input::ProposeInternal { data: data(1) });
    do_step(&mut raft, 1030, long_entry());
    expect_read_index(&mut raft, 1030, Renewal, 2);
    for node in [1, 2] {
        answer(&mut raft, 1040, node, matched(4));
    }
    expect_read_index(&mut raft, 1040, Renewal, 3);
}

#[test]
fn renewal_of_a_node_that_does_not_follow_the_log_needs_all_entries() {
    for is_stalled in [false, true] {
        let mut raft = with_backlog();
        answer(&mut raft, 1020, 2, matched(2));
        if is_stalled {
            answer(&mut raft, 1020, 3, Syncing);
            do_step(&mut raft, 1020, long_entry());
            answer(&mut raft, 2300, 3, Following);
        }
        expect_read_index(&mut raft, 2300, Renewal, 2);
    }
}

#[test]
fn renewal_needs_the_entries_that_were_committed_long_ago() {
    let mut raft = with_backlog();
    answer(&mut raft, 1010, 2, matched(2));
    for at in (1050..22_000).step_by(50) {
        answer(&mut raft, at, 3, Following);
        expect_read_index(&mut raft, at, Renewal, if at <= 21_000 { 1 } else { 2 });
    }
}

/// When a transfer to node 3 that begins at 1010 ms times out. Node 3 never gets the entry.
fn transfer_end(committed_at: u64, silent_from: u64) -> Option<u64> {
    let mut raft = with_backlog();
    do_step(&mut raft, 1010, Input::Transfer { to: Some(n(3)) });
    (1010..20_000).step_by(10).find(|&at| {
        answer(
            &mut raft,
            at,
            2,
            if at > committed_at {
                matched(2)
            } else {
                Following
            },
        );
        if at <= silent_from {
            answer(&mut raft, at, 3, Following);
        }
        let timed_out = Output::Transferred(Err(TransferRefused::TimedOut));
        do_step(&mut raft, at, Input::Tick).contains(&timed_out)
    })
}

#[test]
fn transfer_waits_for_a_backlog_while_its_target_answers() {
    const NEVER: u64 = u64::MAX;
    assert_eq!(transfer_end(2010, NEVER), Some(3310), "as long again");
    assert_eq!(transfer_end(0, NEVER), Some(1310), "only the target lags");
    assert_eq!(transfer_end(NEVER, 2010), Some(2310), "it has hung");
    assert_eq!(transfer_end(NEVER, NEVER), Some(9010), "the limit");
}

#[test]
fn backlog_gives_no_time_to_a_target_that_ignores_timeout_now() {
    let mut raft = with_backlog();
    do_step(&mut raft, 1010, Input::Transfer { to: Some(n(3)) });
    let end = (1010..20_000).step_by(10).find(|&at| {
        answer(
            &mut raft,
            at,
            3,
            if at < 4000 { Following } else { matched(2) },
        );
        let timed_out = Output::Transferred(Err(TransferRefused::TimedOut));
        do_step(&mut raft, at, Input::Tick).contains(&timed_out)
    });
    assert_eq!(end, Some(4300));
}
