//! Leadership transfer (Raft thesis §3.10).

use super::super::*;
use super::cluster::{Cluster, Disk};
use super::helpers::{
    MS, append, append_reply, data, do_step, leading, machine, matched, n, propose, receive, send,
    vote_reply,
};
use super::replication::{has_cause, others};
use crate::id::LogIndex;

fn transfer(cluster: &mut Cluster, node: NodeId, to: Option<NodeId>) {
    cluster.step(node, Input::Transfer { to });
}

#[test]
fn leadership_transfer_takes_two_round_trips() {
    let mut cluster = Cluster::new(3, 0, 31);
    let leader = cluster.elect();
    let target = others(&cluster, leader)[0];
    cluster.propose(leader, 1);
    transfer(&mut cluster, leader, Some(target));
    cluster.propose(leader, 2);
    assert_eq!(cluster.nodes[&leader].rejected, 1, "no proposals meanwhile");
    let took = cluster.run_until(100 * MS, |w| w.leader() == Some(target));
    assert!(took <= 8 * MS, "{took:?}");
    assert_eq!(cluster.nodes[&leader].transfers, [Ok(target)]);
    assert_eq!(cluster.term(), Term(2));
    let is_timeout_now_sent = |notice: &Notice| has_cause(notice, Cause::LeadershipTransferred);
    assert!(
        cluster.nodes[&target]
            .notices
            .iter()
            .any(is_timeout_now_sent)
    );
    cluster.run(60 * MS);
    assert!(cluster.has_committed(target, 1));
    cluster.expect_commit(3, 100 * MS);
}

#[test]
fn transfer_target_gets_timeout_now_only_with_an_up_to_date_log() {
    let mut cluster = Cluster::new(3, 0, 32);
    let leader = cluster.elect();
    let target = others(&cluster, leader)[0];
    cluster.nodes.get_mut(&target).unwrap().disk = Disk::Hung;
    cluster.propose(leader, 1);
    cluster.run(20 * MS);
    transfer(&mut cluster, leader, Some(target));
    cluster.run(100 * MS);
    assert_eq!(
        cluster.leader(),
        Some(leader),
        "the entry is not durable there"
    );
    cluster.nodes.get_mut(&target).unwrap().disk = Disk::Within(MS);
    cluster.sync(target);
    cluster.run_until(100 * MS, |w| w.leader() == Some(target));
}

#[test]
fn default_transfer_target_is_the_most_up_to_date_voter() {
    let mut cluster = Cluster::new(3, 0, 33);
    let leader = cluster.elect();
    let [late, target] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.cuts.insert((leader, late));
    cluster.propose(leader, 1);
    cluster.run(10 * MS);
    cluster.cuts.clear();
    transfer(&mut cluster, leader, None);
    cluster.run_until(100 * MS, |w| w.leader() == Some(target));
}

#[test]
fn default_transfer_target_is_a_connected_voter() {
    let mut cluster = Cluster::new(3, 0, 33);
    let leader = cluster.elect();
    let [node, target] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.run(100 * MS);
    cluster.isolate(node);
    cluster.step(leader, Input::PeerDown { node, dead: false });
    transfer(&mut cluster, leader, None);
    cluster.run_until(20 * MS, |w| w.leader() == Some(target));
}

#[test]
fn transfer_to_a_dead_voter_is_refused_at_once() {
    let mut cluster = Cluster::new(3, 0, 33);
    let leader = cluster.elect();
    let [node, next] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.run(100 * MS);
    cluster.crash(node, 0);
    for voter in [leader, next] {
        cluster.step(voter, Input::PeerDown { node, dead: true });
    }
    for (leader, successor) in [(leader, next), (next, leader)] {
        transfer(&mut cluster, leader, Some(node));
        let refused = Err(TransferRefused::NoReachableVoter);
        assert_eq!(cluster.nodes[&leader].transfers, [refused]);
        transfer(&mut cluster, leader, Some(successor));
        cluster.run(100 * MS);
    }
}

#[test]
fn transfer_target_that_has_just_begun_to_leave_takes_over_and_passes_leadership_on() {
    let mut cluster = Cluster::new(3, 0, 33);
    let leader = cluster.elect();
    let [target, last] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.run(100 * MS);
    cluster.witnesses.insert(leader);
    transfer(&mut cluster, leader, Some(target));
    cluster.step(target, Input::Leaving(true));
    cluster.run_until(10 * MS, |w| w.leader() == Some(target));
    cluster.run_until(200 * MS, |w| w.leader() == Some(last));
}

#[test]
fn draining_leader_chooses_again_when_its_target_begins_to_drain() {
    let mut cluster = Cluster::new(3, 0, 33);
    let leader = cluster.elect();
    let [target, last] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.run(100 * MS);
    cluster.propose(leader, 1);
    transfer(&mut cluster, leader, Some(target));
    for node in [leader, target] {
        cluster.witnesses.insert(node);
        cluster.step(node, Input::Draining(true));
    }
    cluster.run_until(10 * MS, |w| w.leader() == Some(last));
}

#[test]
fn crashed_transfer_target_costs_one_election_timeout() {
    let mut cluster = Cluster::new(3, 0, 34);
    let leader = cluster.elect();
    let target = others(&cluster, leader)[0];
    cluster.crash(target, 0);
    transfer(&mut cluster, leader, Some(target));
    cluster.run(310 * MS);
    let outcome = [Err(TransferRefused::TimedOut)];
    assert_eq!(cluster.nodes[&leader].transfers, outcome);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.expect_commit(1, 100 * MS);
}

#[test]
fn transfer_is_refused_with_its_reason() {
    let mut cluster = Cluster::new(3, 1, 35);
    cluster.connect_all();
    let leader = cluster.elect();
    let [follower, other, learner] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.cuts.insert((leader, follower));
    cluster.propose(leader, 1);
    let asked = [
        Some(leader),
        Some(learner),
        Some(n(9)),
        Some(follower),
        Some(other),
    ];
    asked
        .into_iter()
        .for_each(|to| transfer(&mut cluster, leader, to));
    let refused = [
        Err(TransferRefused::AlreadyLeads),
        Err(TransferRefused::Learner),
        Err(TransferRefused::Unknown),
        Err(TransferRefused::Pending { to: follower }),
    ];
    assert_eq!(cluster.nodes[&leader].transfers, refused);
    transfer(&mut cluster, other, Some(other));
    let leader = Some(leader);
    let not_leader = Err(TransferRefused::NotLeader { leader });
    assert_eq!(cluster.nodes[&other].transfers, [not_leader]);
    let mut alone = Cluster::new(1, 0, 36);
    alone.run(MS);
    transfer(&mut alone, n(1), None);
    let nobody = Err(TransferRefused::NoReachableVoter);
    assert_eq!(alone.nodes[&n(1)].transfers, [nobody]);
}

#[test]
fn timeout_now_counts_only_from_the_current_leader() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 1, 2, append(4, (0, 0), 0, &[]));
    let call = |term| Message::TimeoutNow(TimeoutNow { term: Term(term) });
    assert_eq!(receive(&mut raft, 2, 3, call(4)), [], "another node");
    assert_eq!(receive(&mut raft, 3, 2, call(3)), [], "an old term");
    assert_eq!(receive(&mut raft, 4, 2, call(5)), [], "an unknown term");
    let out = receive(&mut raft, 5, 2, call(4));
    assert_eq!(raft.soft_state().role, Role::Candidate);
    let by_transfer = Message::Vote(Vote {
        term: Term(5),
        last_index: LogIndex(0),
        last_term: Term(0),
        by_transfer: true,
    });
    let to = n(3);
    assert!(out.contains(&Output::Promise {
        to,
        message: by_transfer
    }));
}

#[test]
fn transfer_target_gets_votes_despite_leader_contact() {
    let mut raft = machine(1, Recovered::default());
    receive(&mut raft, 1, 2, append(4, (0, 0), 0, &[]));
    let ask = |by_transfer| {
        Message::Vote(Vote {
            term: Term(5),
            last_index: LogIndex(0),
            last_term: Term(0),
            by_transfer,
        })
    };
    assert_eq!(
        receive(&mut raft, 2, 3, ask(false)),
        [send(3, vote_reply(4, false))]
    );
    let out = receive(&mut raft, 3, 3, ask(true));
    let yes = vote_reply(5, true);
    assert_eq!(
        out.last(),
        Some(&Output::Promise {
            to: n(3),
            message: yes
        })
    );
    let mut raft = leading();
    receive(&mut raft, 1001, 2, ask(true));
    assert_eq!(raft.soft_state().role, Role::Follower);
}

/// A leader that cannot write must step down.
#[test]
fn leader_with_a_stalled_disk_transfers_leadership() {
    let mut cluster = Cluster::new(3, 0, 37);
    cluster.connect_all();
    let leader = cluster.elect();
    cluster.nodes.get_mut(&leader).unwrap().disk = Disk::Hung;
    cluster.propose(leader, 1);
    cluster.run(20 * MS);
    cluster.step(leader, Input::DiskStalled);
    let took = cluster.run_until(300 * MS, |w| w.leader().is_some_and(|it| it != leader));
    assert!(took <= 10 * MS, "{took:?}");
    assert_eq!(cluster.nodes[&leader].transfers, [], "nobody had asked");
    cluster.expect_commit(2, 100 * MS);
}

#[test]
fn leader_with_a_stalled_disk_and_no_transfer_target_steps_down_within_one_timeout() {
    let mut cluster = Cluster::new(3, 0, 38);
    cluster.connect_all();
    let leader = cluster.elect();
    for node in cluster.names() {
        cluster.nodes.get_mut(&node).unwrap().disk = Disk::Hung;
    }
    cluster.propose(leader, 1);
    cluster.step(leader, Input::DiskStalled);
    cluster.run(301 * MS);
    let is_stalled = |notice: &Notice| has_cause(notice, Cause::DiskStalled);
    assert!(cluster.nodes[&leader].notices.iter().any(is_stalled));
    assert_eq!(cluster.raft(leader).soft_state().role, Role::Follower);
    // A single voter has no transfer target, and keeps leading.
    let mut alone = Cluster::new(1, 0, 39);
    alone.run(MS);
    alone.step(n(1), Input::DiskStalled);
    alone.run(1000 * MS);
    assert_eq!(alone.leader(), Some(n(1)));
}

#[test]
fn leader_with_a_stalled_disk_leads_on_until_a_voter_has_a_faster_one() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(2) });
    receive(&mut raft, 1001, 2, append_reply(1, 2, matched(1)));
    do_step(&mut raft, 1001, propose([data(1)]));
    do_step(&mut raft, 1001, Input::PeerUp { node: n(3) });
    do_step(&mut raft, 1200, Input::DiskStalled);
    assert_eq!(
        raft.stats().leadership_transfers,
        0,
        "n2 waits for its disk, too"
    );
    receive(&mut raft, 1210, 2, append_reply(1, 3, matched(2)));
    let (node, dead) = (n(3), true);
    do_step(&mut raft, 1220, Input::PeerDown { node, dead });
    do_step(&mut raft, 1220, Input::DiskStalled);
    assert_eq!(
        raft.stats().leadership_transfers,
        0,
        "n2 would need this disk"
    );
    do_step(&mut raft, 1230, Input::PeerUp { node: n(3) });
    let out = do_step(&mut raft, 1290, Input::DiskStalled);
    let call = Message::TimeoutNow(TimeoutNow { term: Term(1) });
    assert!(out.contains(&send(2, call)), "{out:?}");
}

#[test]
fn election_priority_delay_lets_others_win_unless_their_logs_are_older() {
    let mut won = 0;
    for seed in 0..20 {
        let mut cluster = Cluster::with_priority_delay(n(1), 300 * MS, 200 + seed);
        won += u32::from(cluster.elect() == n(1));
    }
    assert_eq!(won, 0, "it waits for the others");
    let mut cluster = Cluster::with_priority_delay(n(1), 300 * MS, 40);
    let leader = cluster.elect();
    let other = others(&cluster, leader).into_iter().find(|it| *it != n(1));
    let other = other.unwrap();
    cluster.isolate(other);
    cluster.propose(leader, 1);
    cluster.run(20 * MS);
    cluster.cuts.clear();
    cluster.crash(leader, 0);
    cluster.run_until(1200 * MS, |w| w.leader() == Some(n(1)));
}

#[test]
fn repeated_elections_report_why() {
    let mut cluster = Cluster::new(3, 0, 41);
    let leader = cluster.elect();
    let isolated = others(&cluster, leader)[0];
    cluster.isolate(isolated);
    cluster.run(core::time::Duration::from_secs(60));
    let reported = cluster.nodes[&isolated]
        .notices
        .iter()
        .filter_map(|notice| match notice {
            Notice::ElectionRepeated {
                attempts,
                granted,
                refused,
                ..
            } => Some((*attempts, *granted, *refused)),
            Notice::RoleChanged { .. }
            | Notice::TransferBegun { .. }
            | Notice::TransferEnded { .. }
            | Notice::Removed { .. }
            | Notice::SnapshotTaken { .. }
            | Notice::SnapshotInstalled { .. }
            | Notice::Rebuilding { .. }
            | Notice::Rebuilt { .. }
            | Notice::Bootstrapped
            | Notice::Waiting(_)
            | Notice::PeerFault { .. } => None,
        });
    let reported: alloc::vec::Vec<_> = reported.collect();
    assert_eq!(reported[..3], [(1, 1, 0), (2, 1, 0), (4, 1, 0)]);
    assert!(reported.len() < 12, "{reported:?}");
}

#[test]
fn transfer_times_out_on_a_tick() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::Transfer { to: Some(n(2)) });
    let due = raft.deadline().unwrap();
    assert!(due.at <= crate::time::Time::from_millis(1300));
    let out = do_step(&mut raft, 1300, Input::Tick);
    let over = Output::Transferred(Err(TransferRefused::TimedOut));
    assert!(out.contains(&over) || raft.soft_state().role == Role::Follower);
}

/// n2 falls silent after one answer, as on a lossy link. Delays extend the timeout to 1.5 s.
#[test]
fn witness_pauses_twice_as_long_as_its_failed_transfer_took() {
    let (mut raft, mut begun) = (leading(), alloc::vec::Vec::new());
    let (now, delay) = (Time::from_millis(1000), Duration::from_millis(250));
    raft.jitter.on_delay(now, delay);
    do_step(&mut raft, 1000, Input::Witness);
    let mut out = receive(&mut raft, 1000, 2, append_reply(1, 2, matched(1)));
    for now in (1000..3000).step_by(10) {
        out.extend(receive(&mut raft, now, 3, append_reply(1, 2, matched(1))));
        out.extend(do_step(&mut raft, now, Input::Tick));
        if (out.drain(..)).any(|it| matches!(it, Output::Note(Notice::TransferBegun { .. }))) {
            begun.push(now);
        }
    }
    assert_eq!(begun, [1050, 1950]);
}

#[test]
fn distant_transfer_target_has_an_election_timeout_after_timeout_now() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(2) });
    do_step(&mut raft, 1000, Input::Transfer { to: Some(n(2)) });
    receive(&mut raft, 1160, 2, append_reply(1, 2, matched(1)));
    receive(&mut raft, 1200, 3, append_reply(1, 2, matched(1)));
    let over = Output::Transferred(Err(TransferRefused::TimedOut));
    assert!(!do_step(&mut raft, 1459, Input::Tick).contains(&over));
    assert!(do_step(&mut raft, 1460, Input::Tick).contains(&over));
}

#[test]
fn reconnected_transfer_target_gets_timeout_now_after_it_acknowledges_again() {
    let mut raft = leading();
    do_step(&mut raft, 1000, Input::PeerUp { node: n(2) });
    receive(&mut raft, 1001, 2, append_reply(1, 2, matched(1)));
    let is_call = |it: &Output| {
        let Output::Send { message, .. } = it else {
            return false;
        };
        matches!(message, Message::TimeoutNow(_))
    };
    let (node, dead) = (n(2), false);
    do_step(&mut raft, 1002, Input::PeerDown { node, dead });
    let out = do_step(&mut raft, 1003, Input::Transfer { to: Some(node) });
    assert!(!out.iter().any(is_call), "its next boot may have lost it");
    let out = do_step(&mut raft, 1004, Input::PeerUp { node });
    assert!(!out.iter().any(is_call));
    let snapshot_probe = |it: &Output| {
        let Output::Send { message, .. } = it else {
            return None;
        };
        let Message::Append(append) = message else {
            return None;
        };
        Some(append.round)
    };
    let round = out.iter().find_map(snapshot_probe).expect("it is asked");
    let out = receive(&mut raft, 1005, 2, append_reply(1, round, matched(1)));
    assert!(out.iter().any(is_call));
}
