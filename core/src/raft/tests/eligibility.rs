//! Which leaders and candidates a node accepts: what non-voters can do, and how a new voter is
//! recognised.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::super::*;
use super::cluster::Cluster;
use super::helpers::{
    MS, append, append_reply, conflict, data, do_step, faulty, leading, machine, n, pre_vote,
    pre_vote_reply, receive, send, vote, vote_reply,
};
use super::replication::others;
use crate::time::Time;
use crate::voters::{VoterChange, Voters};

fn info(node: u64, has_vote: bool, last_index: u64) -> Message {
    Message::VoterInfo(VoterInfo {
        node: n(node),
        has_vote,
        last_index: LogIndex(last_index),
    })
}

fn by_transfer(mut message: Message) -> Message {
    if let Message::Vote(ask) = &mut message {
        ask.by_transfer = true;
    }
    message
}

#[test]
fn node_without_a_vote_changes_neither_term_nor_log_nor_leader() {
    let top = u64::MAX;
    let follower = || {
        let mut raft = machine(1, Recovered::default());
        receive(&mut raft, 1, 2, append(4, (0, 0), 1, &[4, 4]));
        raft
    };
    for make in [follower, leading] {
        for term in [make().soft_state().term.0 + 1, top] {
            let messages = [
                append(term, (0, 0), 9, &[term, term]),
                append(term, (top - 1, term), top, &[]),
                by_transfer(vote(term, (top, term))),
                vote(term, (top, term)),
                pre_vote(term, (top, term)),
                vote_reply(term, true),
                pre_vote_reply(term, false),
                Message::TimeoutNow(TimeoutNow { term: Term(term) }),
            ];
            for message in messages {
                let mut raft = make();
                let before = (raft.soft_state(), raft.last_index(), raft.commit());
                // The second time it has queried its peers, and none confirmed the sender.
                for at in [2_000, 9_000] {
                    let out = receive(&mut raft, at, 7, message.clone());
                    let is_done = |it: &Output| matches!(it, Output::Persist(_));
                    assert!(!out.iter().any(is_done), "{message:?}: {out:?}");
                }
                let after = (raft.soft_state(), raft.last_index(), raft.commit());
                assert_eq!(after, before, "{message:?}");
            }
        }
    }
}

#[test]
fn no_message_takes_a_node_to_the_last_term() {
    let past = Recovered {
        term: Term(5),
        ..Recovered::default()
    };
    for (term, is_taken) in [(1 << 24, true), (1 << 25, false), (u64::MAX, false)] {
        let mut raft = machine(1, past.clone());
        let out = receive(&mut raft, 1, 2, append(term, (0, 0), 0, &[]));
        assert_eq!(
            raft.soft_state().term,
            Term(if is_taken { term } else { 5 })
        );
        assert_eq!(out == faulty(2, PeerFault::TermLeap), !is_taken);
    }
    // A node without a term follows a cluster that is old.
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 1, 2, append(1 << 40, (0, 0), 0, &[]));
    assert_eq!(raft.soft_state().term, Term(1 << 40));
}

/// A vote, and the last entry of the log that names it.
type Answer = (bool, u64);
/// The connected nodes, the answers that come, and whether the candidate is accepted.
type Case = (&'static [u64], &'static [(u64, Answer)], bool);
const YES: Answer = (true, 70);
const NO: Answer = (false, 70);
const OLD: Answer = (true, 1);

/// n4 campaigns, and the log of n1 names n1, n2 and n3 since entry 2.
#[test]
fn candidate_is_accepted_once_a_known_voter_or_most_others_confirm_it() {
    let mut log = super::helpers::entries(1, &[1, 1]);
    log[1].voters = Some(Voters::of((1..=3).map(n).collect()).into());
    let past = Recovered {
        term: Term(1),
        log,
        ..Recovered::default()
    };
    let table: [Case; 11] = [
        (&[2, 5, 6], &[(2, YES)], true),
        (&[2, 5, 6], &[(2, OLD)], false),
        (&[2, 5, 6], &[(2, NO)], false),
        (&[5, 6, 7], &[(5, YES)], false),
        (&[5, 6, 7], &[(5, YES), (6, YES)], true),
        (&[5, 6, 7], &[(5, YES), (6, OLD)], false),
        (&[5, 6, 7], &[(5, YES), (6, OLD), (7, OLD)], true),
        (&[5, 6, 7], &[(5, YES), (4, YES), (8, YES)], false),
        (&[5], &[(5, YES)], true),
        (&[5], &[(5, OLD)], false),
        (&[], &[(4, YES)], false),
    ];
    for (connected, answers, is_obeyed) in table {
        let mut raft = machine(1, past.clone());
        for node in connected.iter().chain(&[4]) {
            do_step(&mut raft, 1, Input::PeerUp { node: n(*node) });
        }
        receive(&mut raft, 2, 2, append(1, (2, 1), 2, &[]));
        let ask = || vote(9, (80, 8));
        let out = receive(&mut raft, 1_000, 4, ask());
        let query = Message::VoterQuery(VoterQuery { node: n(4) });
        let mut expected: Vec<_> = connected
            .iter()
            .map(|it| send(*it, query.clone()))
            .collect();
        expected.push(send(4, vote_reply(1, false)));
        assert_eq!(out, expected);
        for (from, (has_vote, last_index)) in answers {
            receive(&mut raft, 1_001, *from, info(4, *has_vote, *last_index));
        }
        receive(&mut raft, 1_300, 4, ask());
        let term = Term(if is_obeyed { 9 } else { 1 });
        assert_eq!(raft.soft_state().term, term, "{connected:?} {answers:?}");
    }
}

/// n4 leads, and the log of n1 does not name it. n5 lags, and denies that n4 votes.
#[test]
fn leader_is_reported_as_no_voter_only_if_nobody_confirms_it() {
    for is_confirmed in [true, false] {
        let mut raft = machine(1, Recovered::default());
        receive(&mut raft, 1, 2, append(1, (0, 0), 1, &[1]));
        for node in [2, 4, 5] {
            do_step(&mut raft, 2, Input::PeerUp { node: n(node) });
        }
        let heartbeat = || append(9, (1, 1), 1, &[]);
        let mut out = receive(&mut raft, 1_000, 4, heartbeat());
        out.extend(receive(&mut raft, 1_001, 5, info(4, false, 1)));
        out.extend(receive(&mut raft, 1_002, 4, heartbeat()));
        out.extend(receive(&mut raft, 1_003, 2, info(4, is_confirmed, 70)));
        if is_confirmed {
            out.extend(receive(&mut raft, 1_300, 4, heartbeat()));
        }
        let is_reported = out.contains(&faulty(4, PeerFault::NoVoter)[0]);
        assert_eq!(is_reported, !is_confirmed);
    }
}

/// The log of n1 names n1, n2 and n3. Only n4 and n5 are connected with it, and n5 confirms n4.
#[test]
fn node_that_a_voter_rejects_does_not_believe_those_still_connected() {
    let is_obeyed_after = |inputs: Vec<Input>| {
        let mut raft = machine(1, Recovered::default());
        receive(&mut raft, 1, 2, append(1, (0, 0), 1, &[1]));
        let connected = [4, 5].map(|it| Input::PeerUp { node: n(it) });
        for input in connected.into_iter().chain(inputs) {
            do_step(&mut raft, 2, input);
        }
        let forged = || append(9, (1, 1), 2, &[9]);
        receive(&mut raft, 1_000, 4, forged());
        receive(&mut raft, 1_001, 5, info(4, true, 70));
        receive(&mut raft, 1_002, 4, forged());
        raft.commit() == LogIndex(2)
    };
    let rejected_by = |node| Input::RejectedBy { node: n(node) };
    let heartbeat = Input::Received {
        from: n(2),
        message: append(1, (1, 1), 1, &[]),
    };
    assert!(!is_obeyed_after([rejected_by(3)].to_vec()));
    assert!(is_obeyed_after([rejected_by(5)].to_vec()), "no voter");
    let added_again = [rejected_by(3), heartbeat].to_vec();
    assert!(is_obeyed_after(added_again));
}

#[test]
fn node_without_a_log_follows_the_leader_that_its_introducer_confirms() {
    let leader_after = |introducer: Option<u64>, leader, answer: Option<(u64, Message)>| {
        let random = crate::seed::Seed::from_number(9).stream(crate::seed::Stream::Raft);
        let (config, past) = (super::helpers::config(), Recovered::default());
        let mut raft = Raft::recover(config, n(9), BTreeSet::new(), past, random, Time::ZERO);
        for node in introducer.into_iter().chain([7]) {
            do_step(&mut raft, 1, Input::PeerUp { node: n(node) });
        }
        if let Some(by) = introducer {
            do_step(&mut raft, 1, Input::Introduced { by: n(by) });
        }
        receive(&mut raft, 10, leader, append(3, (0, 0), 0, &[3]));
        if let Some((from, message)) = answer {
            receive(&mut raft, 11, from, message);
        }
        receive(&mut raft, 60, leader, append(3, (0, 0), 0, &[3]));
        raft.soft_state().leader
    };
    let (by, yes) = (Some(1), info(2, true, 3));
    assert_eq!(leader_after(by, 1, None), Some(n(1)));
    assert_eq!(leader_after(by, 2, Some((1, yes.clone()))), Some(n(2)));
    assert_eq!(leader_after(by, 2, Some((7, yes))), None);
    assert_eq!(leader_after(by, 7, Some((1, info(7, false, 3)))), None);
    // No other node has a log: the cluster has one voter.
    assert_eq!(leader_after(None, 2, None), None);
    let no_log = info(2, false, 0);
    assert_eq!(leader_after(None, 2, Some((7, no_log))), Some(n(2)));
}

/// The example of the module: two of three voters fail after two others were added, which the third
/// has missed.
#[test]
fn voter_that_missed_a_change_helps_the_new_voters_to_elect_a_leader() {
    let mut cluster = Cluster::new(3, 2, 91);
    cluster.connect_all();
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.run(100 * MS);
    let [away, other, ..] = others(&cluster, leader)[..] else {
        panic!("five nodes")
    };
    cluster.crash(away, 0);
    let (add, remove) = (BTreeSet::from([n(4), n(5)]), BTreeSet::new());
    let (change, data) = (VoterChange { add, remove }, data(7));
    cluster.step(leader, Input::Change { change, data });
    cluster.run(200 * MS);
    assert_eq!(cluster.raft(n(4)).voters().now().len(), 5);
    cluster.crash(leader, 0);
    cluster.crash(other, 0);
    cluster.restart(away);
    assert!(!cluster.raft(away).is_voter_in_log(n(4)));
    cluster.run(2_000 * MS);
    let elected = cluster.leader().expect("three of five voters run");
    assert!(
        [n(4), n(5)].contains(&elected),
        "{elected} has the newer log"
    );
    cluster.propose(elected, 8);
    cluster.expect_commit(8, 100 * MS);
}

#[test]
fn leader_is_elected_again_above_a_former_voter_once_a_minute() {
    let mut raft = leading();
    do_step(&mut raft, 1_000, Input::PeerUp { node: n(4) });
    // A voter answers, and then the learner refuses with a higher term.
    let refuse = |raft: &mut Raft, at, term| {
        let own = raft.soft_state().term.0;
        receive(raft, at, 2, append_reply(own, 1, conflict(0, 0)));
        receive(raft, at, 4, append_reply(term, 1, conflict(0, 0)))
    };
    assert!(refuse(&mut raft, 2_000, 3).contains(&Output::Promise {
        to: n(2),
        message: by_transfer(vote(4, (1, 1))),
    }));
    receive(&mut raft, 2_001, 1, vote_reply(4, true));
    receive(&mut raft, 2_002, 2, vote_reply(4, true));
    assert_eq!(raft.soft_state().role, Role::Leader);
    for (at, term) in [(2_100, 5), (50_000, 5), (63_000, 105)] {
        let out = refuse(&mut raft, at, term);
        assert_eq!(out, faulty(4, PeerFault::NoVoter), "{at}");
    }
    refuse(&mut raft, 63_000, 104);
    assert_eq!(raft.soft_state().term, Term(105));
}

#[test]
fn leader_that_is_cut_off_does_not_campaign_against_the_successor_that_a_learner_follows() {
    let mut raft = leading();
    do_step(&mut raft, 1_000, Input::PeerUp { node: n(4) });
    receive(&mut raft, 2_000, 2, append_reply(1, 1, conflict(0, 0)));
    let out = receive(&mut raft, 2_200, 4, append_reply(2, 1, conflict(0, 0)));
    assert_eq!((out, raft.soft_state().term), (Vec::new(), Term(1)));
}

/// Whatever raised its term, the other voters continue without it, and it returns with an empty
/// log.
#[test]
fn voter_with_a_term_out_of_reach_returns_when_it_is_rebuilt() {
    let far = Recovered {
        term: Term(1 << 60),
        ..Recovered::default()
    };
    let past = || (Recovered::default(), Time::ZERO);
    let mut cluster = Cluster::recovered(3, Vec::from([past(), past(), (far, Time::ZERO)]), 92);
    cluster.connect_all();
    cluster.run(2_000 * MS);
    let leader = cluster.leader().expect("two of three voters");
    assert!(cluster.raft(leader).soft_state().term < Term(9));
    cluster.propose(leader, 1);
    cluster.expect_commit(1, 100 * MS);
    cluster.crash(n(3), 0);
    cluster.lose_disk(n(3), 77);
    cluster.restart(n(3));
    cluster.run(100 * MS);
    let change = VoterChange::remove(n(3));
    let data = data(1000);
    cluster.step(leader, Input::Change { change, data });
    cluster.run(100 * MS);
    let at = cluster.raft(leader).commit();
    cluster.step(n(3), Input::Demoted { at });
    cluster.run(1_000 * MS);
    assert_eq!(cluster.raft(n(3)).commit(), at);
    let change = VoterChange::add(n(3));
    let data = super::helpers::data(1001);
    cluster.step(leader, Input::Change { change, data });
    cluster.run(200 * MS);
    assert_eq!(cluster.raft(n(3)).soft_state().role, Role::Follower);
}
