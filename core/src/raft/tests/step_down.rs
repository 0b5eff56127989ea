//! Voters campaign early when their leader steps down and notifies them, or its connection breaks.

use alloc::vec::Vec;

use super::super::*;
use super::cluster::Cluster;
use super::helpers::*;
use crate::id::NodeId;
use crate::seed::{Seed, Stream};
use crate::voters::VoterChange;

fn step_down(term: u64) -> Message {
    step_down_with_rank(0, term)
}

fn step_down_with_rank(rank: u32, term: u64) -> Message {
    let term = Term(term);
    Message::LeaderStepDown(LeaderStepDown { term, rank })
}

/// Node 3 gets a message of node 1, which leads term 2, at 1000 ms.
fn following(config: Config) -> Raft {
    let voters = (1..=3).map(n).collect();
    let random = Seed::from_number(3).stream(Stream::Raft);
    let past = Recovered::default();
    let mut raft = Raft::recover(config, n(3), voters, past, random, Time::ZERO);
    receive(&mut raft, 1000, 1, append(2, (0, 0), 0, &[2]));
    raft
}

fn is_step_down(output: &Output) -> bool {
    let Output::Send { message, .. } = output else {
        return false;
    };
    matches!(message, Message::LeaderStepDown(_))
}

fn campaigns_at(raft: &Raft) -> Time {
    raft.deadline().unwrap().at
}

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

#[test]
fn leader_without_a_majority_steps_down_and_notifies_all_voters() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(4) });
    receive(&mut raft, 1000, 3, append_reply(1, 2, matched(1)));
    for heartbeat in 1..7 {
        let before = do_step(&mut raft, 1000 + 50 * heartbeat, Input::Tick);
        assert!(!before.iter().any(is_step_down));
    }
    let mut out = do_step(&mut raft, 1350, Input::Tick);
    out.retain(is_step_down);
    let (first, second) = (step_down_with_rank(0, 1), step_down_with_rank(1, 1));
    assert_eq!(out, [send(3, first), send(2, second)], "3 holds more");
    assert_eq!(raft.soft_state().role, Role::Follower);
    assert_eq!(raft.soft_state().term, Term(1));
}

#[test]
fn leader_with_a_stalled_disk_and_no_transfer_target_steps_down_and_notifies() {
    let mut raft = leading_connected();
    do_step(&mut raft, 1000, Input::DiskStalled);
    receive(&mut raft, 1200, 3, append_reply(1, 2, matched(1)));
    let mut out = do_step(&mut raft, 1300, Input::Tick);
    out.retain(is_step_down);
    let (first, second) = (step_down_with_rank(0, 1), step_down_with_rank(1, 1));
    assert_eq!(out, [send(3, first), send(2, second)]);
}

#[test]
fn removed_leader_without_a_transfer_target_steps_down_and_notifies() {
    let mut raft = leading();
    let matched_by = |raft: &mut Raft, nodes: &[u64], index| {
        let mut out = Vec::new();
        for node in nodes {
            let round = u64::from(*node != 1);
            out.extend(receive(
                raft,
                1000,
                *node,
                append_reply(1, round, matched(index)),
            ));
        }
        out
    };
    matched_by(&mut raft, &[1, 2, 3], 1);
    let (change, data) = (VoterChange::remove(n(1)), data(1));
    do_step(&mut raft, 1000, Input::Change { change, data });
    matched_by(&mut raft, &[1, 2, 3], 2);
    let mut out = matched_by(&mut raft, &[2], 3);
    let (from, message) = (n(3), append_reply(1, 1, matched(3)));
    let draining = alloc::collections::BTreeSet::from([n(2), n(3)]);
    raft.step(
        at(1000),
        Input::Received { from, message },
        &draining,
        &mut out,
    );
    out.retain(is_step_down);
    assert_eq!(
        out,
        [
            send(2, step_down_with_rank(0, 1)),
            send(3, step_down_with_rank(1, 1))
        ]
    );
    assert_ne!(raft.soft_state().role, Role::Leader);
}

#[test]
fn follower_campaigns_early_after_its_leader_steps_down() {
    let mut raft = following(config());
    assert!(campaigns_at(&raft) >= at(1150));
    let refused = send(2, pre_vote_reply(2, false));
    assert_eq!(receive(&mut raft, 1010, 2, pre_vote(3, (1, 2))), [refused]);
    let out = receive(&mut raft, 1010, 1, step_down(2));
    let (term, role, leader) = (Term(2), Role::Follower, None);
    assert_eq!(out, [Output::Changed(SoftState { term, role, leader })]);
    assert!(campaigns_at(&raft) <= at(1060));
    let mut second = following(config());
    receive(&mut second, 1010, 1, step_down_with_rank(1, 2));
    assert!((at(1060)..=at(1110)).contains(&campaigns_at(&second)));
    let granted = send(2, pre_vote_reply(3, true));
    assert_eq!(receive(&mut raft, 1010, 2, pre_vote(3, (1, 2))), [granted]);
    // It need not wait for others.
    let out = do_step(&mut raft, 1060, Input::Tick);
    let cause = Cause::LeaderSteppedDown;
    let (from, to) = (Role::Follower, Role::PreCandidate);
    let note = Notice::RoleChanged {
        from,
        to,
        term,
        cause,
    };
    assert!(out.contains(&Output::Note(note)), "{out:?}");
    // Messages of the old leader that were in flight are still accepted.
    let mut raft = following(config());
    receive(&mut raft, 1010, 1, step_down(2));
    receive(&mut raft, 1011, 1, append(2, (1, 2), 1, &[]));
    assert_eq!(raft.soft_state().leader, Some(n(1)));
    assert!(campaigns_at(&raft) >= at(1161));
}

#[test]
fn late_or_forged_step_down_notice_is_ignored() {
    let untouched = following(config());
    for (from, term) in [(1, 1), (1, 3), (2, 2), (3, 2)] {
        let mut raft = untouched.clone();
        assert_eq!(receive(&mut raft, 1010, from, step_down(term)), []);
        assert_eq!(raft, untouched, "from {from} of term {term}");
    }
    let mut raft = untouched.clone();
    receive(&mut raft, 1010, 1, step_down(2));
    let reported = raft.clone();
    assert_eq!(receive(&mut raft, 1010, 1, step_down(2)), []);
    assert_eq!(raft, reported, "a second time");
    // A leader, and a node whose next leader is elected.
    let mut raft = leading();
    for from in [1, 2] {
        assert_eq!(receive(&mut raft, 1010, from, step_down(1)), []);
    }
    assert_eq!(raft.soft_state().role, Role::Leader);
    let mut raft = untouched;
    receive(&mut raft, 1010, 2, append(3, (1, 2), 0, &[]));
    assert_eq!(receive(&mut raft, 1011, 1, step_down(2)), []);
    assert_eq!(raft.soft_state().leader, Some(n(2)));
}

/// It never waits longer than it would have, and a promise for a lease holds.
#[test]
fn step_down_notice_never_extends_a_timeout_nor_breaks_a_lease() {
    let mut raft = following(config());
    let due = campaigns_at(&raft);
    let just_before = due.0 / 1_000_000;
    receive(&mut raft, just_before, 1, step_down_with_rank(u32::MAX, 2));
    assert!(campaigns_at(&raft) <= due);
    let trusting = Config {
        lease_drift_ppm: 100_000,
        ..config()
    };
    let mut raft = following(trusting);
    receive(&mut raft, 1010, 1, step_down(2));
    assert!(campaigns_at(&raft) >= at(1150));
    let out = receive(&mut raft, 1149, 2, vote(3, (1, 2)));
    assert_eq!(out, [send(2, vote_reply(2, false))]);
    let out = receive(&mut raft, 1150, 2, vote(3, (1, 2)));
    assert!(out.contains(&promise(2, vote_reply(3, true))));
}

/// A learner does not vote, but its reads and proposals need not wait for that leader.
#[test]
fn learner_forgets_a_leader_that_steps_down() {
    let mut raft = machine(4, Recovered::default());
    receive(&mut raft, 1000, 1, append(2, (0, 0), 0, &[2]));
    receive(&mut raft, 1010, 1, step_down(2));
    assert_eq!(raft.soft_state().leader, None);
    assert_eq!(raft.deadline(), None);
}

#[test]
fn leader_that_receives_nothing_is_replaced_right_after_it_steps_down() {
    let mut quick = 0;
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, 0, 600 + seed);
        let leader = cluster.elect();
        let others: Vec<NodeId> = cluster
            .names()
            .into_iter()
            .filter(|it| *it != leader)
            .collect();
        others
            .iter()
            .for_each(|other| cluster.cut(other.0, leader.0));
        let took = cluster.run_until(1000 * MS, |w| w.leader().is_some_and(|it| it != leader));
        quick += u32::from(took <= (300 + 50 + 20) * MS);
    }
    assert!(quick >= 19, "{quick} of 20");
}

const LEADER_DOWN: Input = Input::PeerDown {
    node: NodeId(1),
    dead: false,
};
const LEADER_REFUSED: Input = Input::ConnectionRefused { node: NodeId(1) };

#[test]
fn follower_campaigns_at_once_when_the_address_of_its_leader_refuses_connections() {
    let mut raft = following(config());
    do_step(&mut raft, 1010, LEADER_REFUSED);
    assert!(campaigns_at(&raft) >= at(1150), "it is still connected");
    do_step(&mut raft, 1010, LEADER_DOWN);
    let after_the_break = campaigns_at(&raft);
    assert!(after_the_break > at(1016));
    do_step(&mut raft, 1011, Input::ConnectionRefused { node: n(2) });
    assert_eq!(campaigns_at(&raft), after_the_break);
    do_step(&mut raft, 1011, LEADER_REFUSED);
    assert!(campaigns_at(&raft) <= at(1016));
}

#[test]
fn follower_postpones_its_early_campaign_after_it_grants_a_pre_vote() {
    let mut raft = following(config());
    do_step(&mut raft, 1010, LEADER_DOWN);
    let before = campaigns_at(&raft);
    receive(&mut raft, 1010, 2, pre_vote(3, (0, 0)));
    assert_eq!(campaigns_at(&raft), before, "that log is older");
    receive(&mut raft, 1010, 2, pre_vote(3, (1, 2)));
    do_step(&mut raft, 1011, LEADER_REFUSED);
    do_step(&mut raft, 1012, LEADER_DOWN);
    assert_eq!(campaigns_at(&raft), at(1060));
}

#[test]
fn follower_grants_a_pre_vote_that_came_just_before_it_lost_the_leader() {
    for (lost_at, is_granted) in [(1012, true), (1060, false)] {
        let mut raft = following(config());
        let out = receive(&mut raft, 1010, 2, pre_vote(3, (1, 2)));
        assert_eq!(out, [send(2, pre_vote_reply(2, false))]);
        let out = do_step(&mut raft, lost_at, LEADER_DOWN);
        assert_eq!(out.contains(&send(2, pre_vote_reply(3, true))), is_granted);
        do_step(&mut raft, lost_at, LEADER_REFUSED);
        assert!(campaigns_at(&raft) <= at(lost_at + 5));
    }
}
