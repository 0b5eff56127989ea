//! Heartbeats to learners.

use alloc::vec::Vec;

use super::super::*;
use super::helpers::*;

fn receiver(output: &Output) -> Option<NodeId> {
    let Output::Send { to, .. } = output else {
        return None;
    };
    Some(*to)
}

#[test]
fn voters_receive_every_heartbeat_and_learners_take_turns() {
    let mut raft = leading();
    receive(&mut raft, 1000, 2, append_reply(1, 1, matched(1)));
    for learner in 4..=13 {
        do_step(&mut raft, 1000, Input::PeerUp { node: n(learner) });
        receive(&mut raft, 1000, learner, append_reply(1, 1, matched(1)));
    }
    let mut received = Vec::new();
    for heartbeat in 1..=5 {
        let out = do_step(&mut raft, 1000 + 50 * heartbeat, Input::Tick);
        let reported: Vec<NodeId> = out.iter().filter_map(receiver).collect();
        assert_eq!(
            reported.len(),
            4,
            "two voters and two of ten learners: {reported:?}"
        );
        received.extend(reported);
    }
    let times = |node: u64| received.iter().filter(|to| **to == n(node)).count();
    assert_eq!((2..=3).map(times).collect::<Vec<_>>(), [5, 5]);
    assert!((4..=13).all(|learner| times(learner) == 1));
}

#[test]
fn heartbeats_to_learners_are_spread_whatever_their_ids() {
    let mut raft = leading();
    receive(&mut raft, 1000, 2, append_reply(1, 1, matched(1)));
    for learner in (5..=50).step_by(5) {
        do_step(&mut raft, 1000, Input::PeerUp { node: n(learner) });
        receive(&mut raft, 1000, learner, append_reply(1, 1, matched(1)));
    }
    for heartbeat in 1..=5 {
        let out = do_step(&mut raft, 1000 + 50 * heartbeat, Input::Tick);
        let sent = out.iter().filter_map(receiver).count();
        assert_eq!(sent, 4, "two voters and two of ten learners");
    }
}

/// A learner without the log, such as a rebuilt node, depends on heartbeats to make progress.
#[test]
fn learner_receives_every_heartbeat_until_its_log_matches() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(4) });
    let receives = |raft: &mut Raft, heartbeat: u64| {
        let out = do_step(raft, 1000 + 50 * heartbeat, Input::Tick);
        receive(
            raft,
            1000 + 50 * heartbeat,
            2,
            append_reply(1, 1, matched(1)),
        );
        out.iter().filter_map(receiver).any(|to| to == n(4))
    };
    assert!((1..=4).all(|heartbeat| receives(&mut raft, heartbeat)));
    receive(&mut raft, 1200, 4, append_reply(1, 1, matched(1)));
    let received = (5..=9).filter(|heartbeat| receives(&mut raft, *heartbeat));
    assert_eq!(received.count(), 1, "one in learner_heartbeat_divisor");
    let dead = false;
    do_step(&mut raft, 1450, Input::PeerDown { node: n(4), dead });
    assert!((10..=13).all(|heartbeat| receives(&mut raft, heartbeat)));
}

#[test]
fn follower_that_answers_late_receives_the_commit_index_at_once() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(4) });
    receive(&mut raft, 1002, 1, append_reply(1, 0, matched(1)));
    receive(&mut raft, 1002, 2, append_reply(1, 1, matched(1)));
    assert_eq!(raft.commit(), LogIndex(1));
    let reported = |out: &[Output], node| {
        let is_reported = |it: &&Output| {
            matches!(
                it,
                Output::Send { to, message: Message::Append(append) }
                    if *to == n(node) && append.commit == LogIndex(1)
            )
        };
        out.iter().filter(is_reported).count()
    };
    let out = receive(&mut raft, 1003, 4, append_reply(1, 1, matched(1)));
    assert_eq!(reported(&out, 4), 1);
    let out = receive(&mut raft, 1003, 4, append_reply(1, 2, matched(1)));
    assert_eq!(reported(&out, 4), 0, "it knows");
    let out = receive(&mut raft, 1003, 3, append_reply(1, 1, matched(1)));
    assert_eq!(reported(&out, 3), 1, "a voter, too");
}

#[test]
fn heartbeat_goes_to_a_bounded_number_of_learners() {
    let mut raft = leading();
    for learner in 4..=1003 {
        do_step(&mut raft, 1000, Input::PeerUp { node: n(learner) });
    }
    for heartbeat in 1..=5 {
        let out = do_step(&mut raft, 1000 + 50 * heartbeat, Input::Tick);
        let reported = out.iter().filter_map(receiver).count();
        assert!(
            (12..=13).contains(&reported),
            "two voters and ten learners: {reported}"
        );
    }
}

/// A learner may have no connection to the leader yet. The leader dials such nodes one at a time.
#[test]
fn leader_connects_to_known_nodes_one_per_heartbeat() {
    let mut raft = machine(1, Recovered::default());
    for node in [7, 8, 9] {
        do_step(&mut raft, 0, Input::PeerKnown { node: n(node) });
    }
    let dead = true;
    do_step(&mut raft, 0, Input::PeerDown { node: n(9), dead });
    do_step(&mut raft, 1000, Input::Tick);
    receive(&mut raft, 1000, 2, pre_vote_reply(1, true));
    receive(&mut raft, 1000, 1, vote_reply(1, true));
    receive(&mut raft, 1000, 2, vote_reply(1, true));
    assert_eq!(raft.soft_state().role, Role::Leader);
    let mut met = Vec::new();
    for heartbeat in 1..=4 {
        let out = do_step(&mut raft, 1000 + 50 * heartbeat, Input::Tick);
        let reported = out.iter().filter_map(receiver);
        let unconnected = reported.filter(|to| to.0 > 3 && !met.contains(to));
        let unconnected: Vec<NodeId> = unconnected.collect();
        assert!(unconnected.len() <= 1, "{unconnected:?}");
        met.extend(unconnected);
    }
    assert_eq!(met, [n(7), n(8)]);
}

#[test]
fn idle_learner_is_probed_before_it_becomes_a_voter() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(4) });
    for voter in [2, 3] {
        receive(&mut raft, 1002, voter, append_reply(1, 1, matched(1)));
    }
    let heartbeats = |out: &[Output]| {
        let reported = out.iter().filter_map(receiver);
        reported.filter(|to| *to == n(4)).count()
    };
    let add = |raft: &mut Raft, at| {
        let (change, data) = (VoterChange::add(n(4)), data(7));
        do_step(raft, at, Input::Change { change, data })
    };
    let is_deferred = |it: &Output| {
        let why = Rejection::LearnerNotReady;
        matches!(it, Output::Rejected { why: it, .. } if *it == why)
    };
    let out = add(&mut raft, 1010);
    assert_eq!((heartbeats(&out), out.iter().any(is_deferred)), (1, true));
    let received = (1..=4)
        .map(|heartbeat| heartbeats(&do_step(&mut raft, 1010 + 50 * heartbeat, Input::Tick)));
    assert_eq!(received.sum::<usize>(), 4, "each heartbeat");

    let mut silent = raft.clone();
    let unreached = ChangeRefused::Unreached(n(4));
    let is_refused =
        |it: &Output| matches!(it, Output::ChangeRefused { why, .. } if *why == unreached);
    assert!(add(&mut silent, 1250).iter().any(is_refused));

    let round = 8;
    receive(&mut raft, 1240, 4, append_reply(1, round, matched(1)));
    for voter in [2, 3] {
        receive(&mut raft, 1240, voter, append_reply(1, round, matched(1)));
    }
    add(&mut raft, 1250);
    assert!(raft.voters().is_joint());
}

#[test]
fn learner_forgets_a_dead_leader_until_it_hears_from_one() {
    let mut raft = machine(4, Recovered::default());
    receive(&mut raft, 10, 1, append(1, (0, 0), 0, &[1]));
    for (dead, leader) in [(false, Some(n(1))), (true, None)] {
        do_step(&mut raft, 20, Input::PeerDown { node: n(1), dead });
        assert_eq!(raft.soft_state().leader, leader);
    }
    receive(&mut raft, 30, 1, append(1, (1, 1), 1, &[]));
    assert_eq!(raft.soft_state().leader, Some(n(1)));
}
