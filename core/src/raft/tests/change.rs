//! Voter changes (Raft thesis §4).

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use super::super::*;
use super::cluster::{Cluster, Disk};
use super::helpers::{MS, data, entries, machine, n, receive};
use super::replication::{has_cause, others};
use crate::voters::{ChangeRefused, VoterChange, Voters};

fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(n).collect()
}

fn swap(remove: &[u64], add: &[u64]) -> VoterChange {
    let (add, remove) = (set(add), set(remove));
    VoterChange { add, remove }
}

fn change(cluster: &mut Cluster, node: NodeId, change: VoterChange, number: u64) {
    let data = data(number);
    cluster.step(node, Input::Change { change, data });
}

/// A cluster with learners that have caught up, and its leader.
fn elected(voters: u64, learners: u64, seed: u64) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(voters, learners, seed);
    cluster.connect_all();
    let leader = cluster.elect();
    cluster.propose(leader, 1);
    cluster.run(100 * MS);
    (cluster, leader)
}

/// Without one, a change that takes a vote away first tests the disks, and must be repeated.
fn store_recent_entry(cluster: &mut Cluster, leader: NodeId) {
    cluster.propose(leader, 2);
    cluster.run(20 * MS);
}

fn votes_in(cluster: &Cluster, node: NodeId) -> Voters {
    cluster.raft(node).voters().clone()
}

#[test]
fn learner_becomes_voter_and_joint_consensus_ends_by_itself() {
    let (mut cluster, leader) = elected(3, 1, 50);
    change(&mut cluster, leader, VoterChange::add(n(4)), 7);
    assert!(
        votes_in(&cluster, leader).is_joint(),
        "in force when appended"
    );
    cluster.run(100 * MS);
    for node in cluster.names() {
        assert_eq!(
            votes_in(&cluster, node),
            Voters::of(set(&[1, 2, 3, 4])),
            "{node}"
        );
        assert_eq!(
            cluster.raft(node).soft_state().role == Role::Leader,
            node == leader
        );
    }
    let is_added = |notice: &Notice| has_cause(notice, Cause::VoterAdded);
    assert!(cluster.nodes[&n(4)].notices.iter().any(is_added));
    // Four voters: two of them decide nothing.
    let [first, second, _] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.crash(first, 0);
    cluster.expect_commit(8, 500 * MS);
    cluster.crash(second, 0);
    cluster.run(1000 * MS);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn transfer_target_wins_although_a_change_of_the_voters_is_under_way() {
    let (mut cluster, leader) = elected(5, 1, 50);
    let [target, .., last, _] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.nodes.get_mut(&target).unwrap().disk = Disk::Within(Duration::ZERO);
    change(&mut cluster, leader, swap(&[last.0], &[6]), 7);
    cluster.step(leader, Input::Transfer { to: Some(target) });
    cluster.run(30 * MS);
    assert_eq!(cluster.nodes[&leader].transfers, [Ok(target)]);
    assert_eq!(cluster.leader(), Some(target));
}

/// The others may have only the third entry. They then need this node's vote, and their logs are
/// too short to get it.
#[test]
fn learner_that_gets_and_loses_its_vote_in_one_append_may_campaign_until_that_commits() {
    let (old, new) = (Voters::of(set(&[1, 2, 3])), Voters::of(set(&[1, 2, 4])));
    let there = old.changing_to(new.now().clone());
    let back = new.changing_to(old.now().clone());
    let mut entries = entries(1, &[1; 4]);
    for (entry, voters) in entries.iter_mut().zip([there, new, back, old]) {
        entry.voters = Some(voters.into());
    }
    let mut raft = machine(4, Recovered::default());
    let append = Append {
        term: Term(1),
        round: 1,
        prev_index: LogIndex(0),
        prev_term: Term(0),
        commit: LogIndex(3),
        entries,
    };
    receive(&mut raft, 1, 1, Message::Append(append));
    assert_eq!(raft.soft_state().role, Role::Follower);
}

#[test]
fn learner_becomes_voter_while_many_entries_are_uncommitted() {
    let (mut cluster, leader) = elected(3, 1, 50);
    let raft = cluster.nodes.get_mut(&leader).unwrap().raft.as_mut();
    raft.unwrap().config.uncommitted_max = 300;
    let data = (1000..1300).map(data).collect();
    cluster.step(leader, Input::Propose { data });
    let raft = cluster.raft(leader);
    assert_eq!(raft.log.last_index().0 - raft.commit().0, 300);
    change(&mut cluster, leader, VoterChange::add(n(4)), 7);
    assert!(votes_in(&cluster, leader).is_joint());
}

#[test]
fn learner_becomes_voter_if_it_keeps_pace_with_steady_writes() {
    for (sync, is_promoted) in [(30 * MS, true), (250 * MS, false)] {
        let (mut cluster, leader) = elected(3, 1, 50);
        let raft = cluster.nodes.get_mut(&leader).unwrap().raft.as_mut();
        raft.unwrap().config = Config::LAN;
        cluster.nodes.get_mut(&n(4)).unwrap().disk = Disk::After(sync);
        for round in 1..=80 {
            let data = (round * 200..(round + 1) * 200).map(data).collect();
            cluster.step(leader, Input::Propose { data });
            cluster.run(10 * MS);
        }
        change(&mut cluster, leader, VoterChange::add(n(4)), 7);
        assert_eq!(votes_in(&cluster, leader).is_joint(), is_promoted);
    }
}

#[test]
fn one_voter_change_at_a_time_and_repetitions_are_ignored() {
    let (mut cluster, leader) = elected(3, 2, 51);
    change(&mut cluster, leader, VoterChange::add(n(4)), 7);
    change(&mut cluster, leader, VoterChange::add(n(4)), 7);
    assert_eq!(cluster.nodes[&leader].changes_refused, []);
    change(&mut cluster, leader, VoterChange::add(n(5)), 8);
    assert_eq!(
        cluster.nodes[&leader].changes_refused,
        [ChangeRefused::Pending]
    );
    cluster.run(100 * MS);
    assert_eq!(cluster.changes(), 1);
    change(&mut cluster, leader, VoterChange::add(n(5)), 9);
    cluster.run(100 * MS);
    assert_eq!(votes_in(&cluster, n(5)), Voters::of(set(&[1, 2, 3, 4, 5])));
}

#[test]
fn voter_change_is_refused_with_its_reason() {
    let (mut cluster, leader) = elected(3, 2, 52);
    let away = n(5);
    cluster.isolate(away);
    cluster.run(400 * MS);
    let late = n(4);
    cluster.cuts.insert((leader, late));
    for number in 0..300 {
        cluster.propose(leader, number);
        cluster.run(5 * MS);
    }
    let asked = [
        VoterChange::add(n(5)),
        VoterChange::add(n(9)),
        VoterChange::add(n(4)),
        VoterChange::add(n(2)),
        swap(&[1, 2, 3], &[]),
    ];
    for (node, number) in [(late, 898), (away, 899)] {
        change(&mut cluster, leader, VoterChange::add(node), number);
    }
    assert_eq!(cluster.nodes[&leader].rejected, 2, "they may just be idle");
    for (number, change_) in (900..).zip(asked) {
        // It has just answered.
        cluster.step(late, Input::PeerUp { node: leader });
        change(&mut cluster, leader, change_, number);
    }
    let refused = &cluster.nodes[&leader].changes_refused;
    assert_eq!(refused[0], ChangeRefused::Unreached(n(5)));
    assert_eq!(refused[1], ChangeRefused::Unreached(n(9)));
    let lags = [ChangeRefused::Behind(n(4)), ChangeRefused::Unreached(n(4))];
    assert!(lags.contains(&refused[2]), "{refused:?}");
    assert_eq!(
        refused[3..],
        [ChangeRefused::AlreadySo, ChangeRefused::NobodyLeft]
    );
    let follower = others(&cluster, leader)[0];
    change(&mut cluster, follower, VoterChange::remove(n(3)), 99);
    assert_eq!(cluster.nodes[&follower].rejected, 1);
}

#[test]
fn voters_without_a_reachable_majority_are_refused_unless_forced() {
    let (mut cluster, leader) = elected(3, 0, 56);
    let [away, near] = others(&cluster, leader)[..] else {
        panic!("three voters")
    };
    cluster.isolate(away);
    cluster.run(400 * MS);
    let without = VoterChange::remove(near);
    change(&mut cluster, leader, without.clone(), 7);
    let refused = &cluster.nodes[&leader].changes_refused;
    assert_eq!(refused[..], [ChangeRefused::NoMajority]);
    assert!(!votes_in(&cluster, leader).is_joint());
    store_recent_entry(&mut cluster, leader);
    change(&mut cluster, leader, VoterChange::remove(away), 8);
    cluster.run(100 * MS);
    let both = BTreeSet::from([leader, near]);
    assert_eq!(votes_in(&cluster, leader), Voters::of(both), "it helps");

    let (mut cluster, leader) = elected(3, 0, 56);
    cluster.isolate(away);
    cluster.run(400 * MS);
    let (change, data) = (without, super::helpers::data(9));
    cluster.step(leader, Input::ForceChange { change, data });
    assert!(votes_in(&cluster, leader).is_joint());
    assert_eq!(cluster.nodes[&leader].changes_refused, []);
}

/// It leads the change of its own removal, does not count itself, and transfers leadership.
#[test]
fn removed_leader_leads_until_its_removal_is_committed() {
    let (mut cluster, leader) = elected(3, 0, 53);
    let rest = others(&cluster, leader);
    change(&mut cluster, leader, VoterChange::remove(leader), 7);
    let took = cluster.run_until(50 * MS, |w| w.leader().is_some_and(|it| it != leader));
    assert!(took <= 15 * MS, "{took:?}");
    assert_eq!(cluster.raft(leader).soft_state().role, Role::Learner);
    cluster.run(100 * MS);
    let left: BTreeSet<NodeId> = rest.iter().copied().collect();
    for node in rest {
        assert_eq!(votes_in(&cluster, node), Voters::of(left.clone()));
    }
    let reported = &cluster.nodes[&leader].notices;
    assert!(
        reported
            .iter()
            .any(|it| matches!(it, Notice::Removed { .. }))
    );
    let term = cluster.term();
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.term(), term, "the removed one does not disturb");
    cluster.expect_commit(8, 100 * MS);
}

#[test]
fn removed_leader_transfers_leadership_although_writes_go_on() {
    let (mut cluster, leader) = elected(3, 0, 53);
    change(&mut cluster, leader, VoterChange::remove(leader), 7);
    for number in 100..115 {
        cluster.propose(leader, number);
        cluster.run(MS);
    }
    let successor = cluster.leader().expect("no election timeout has passed");
    assert_eq!(cluster.raft(successor).stats().elections_by_transfer, 1);
}

#[test]
fn leader_that_is_being_removed_begins_no_second_transfer() {
    let (mut cluster, leader) = elected(3, 0, 53);
    let to = others(&cluster, leader).pop();
    change(&mut cluster, leader, VoterChange::remove(leader), 7);
    cluster.step(leader, Input::Transfer { to });
    let refused = TransferRefused::NotLeader { leader: None };
    assert_eq!(cluster.nodes[&leader].transfers, [Err(refused)]);
    cluster.run_until(15 * MS, |w| w.leader().is_some_and(|it| it != leader));
}

#[test]
fn new_leader_waits_for_a_first_answer_before_it_refuses_a_change() {
    let (mut cluster, old) = elected(3, 0, 53);
    let [leader, late] = others(&cluster, old)[..] else {
        unreachable!()
    };
    cluster.isolate(late);
    cluster.step(old, Input::Transfer { to: Some(leader) });
    cluster.run(20 * MS);
    change(&mut cluster, leader, VoterChange::remove(old), 7);
    assert_eq!(cluster.nodes[&leader].changes_refused, []);
    assert!(!votes_in(&cluster, leader).is_joint());
    cluster.run(400 * MS);
    change(&mut cluster, leader, VoterChange::remove(old), 7);
    let refused = &cluster.nodes[&leader].changes_refused;
    assert_eq!(*refused, [ChangeRefused::NoMajority]);
}

#[test]
fn leader_steps_down_when_its_own_removal_waits_for_its_stalled_disk() {
    let (mut cluster, leader) = elected(3, 1, 53);
    let cut = others(&cluster, leader)[0];
    cluster.nodes.get_mut(&leader).unwrap().disk = Disk::Hung;
    cluster.split(&[(leader.0, cut.0)]);
    change(&mut cluster, leader, swap(&[leader.0], &[4]), 7);
    cluster.run(500 * MS);
    assert!(votes_in(&cluster, leader).is_joint());
    cluster.step(leader, Input::DiskStalled);
    cluster.run_until(1000 * MS, |w| w.leader().is_some_and(|it| it != leader));
}

#[test]
fn voter_that_is_being_removed_is_no_transfer_target() {
    let (mut cluster, leader) = elected(3, 0, 53);
    let [goes, stays] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    change(&mut cluster, leader, VoterChange::remove(goes), 7);
    for to in [Some(goes), None] {
        cluster.step(leader, Input::Transfer { to });
    }
    cluster.run(30 * MS);
    let answers = [Err(TransferRefused::Learner), Ok(stays)];
    assert_eq!(cluster.nodes[&leader].transfers, answers);
    assert_eq!(cluster.leader(), Some(stays));
}

#[test]
fn removed_leader_does_not_count_its_own_log() {
    let (mut cluster, leader) = elected(3, 0, 54);
    let rest = others(&cluster, leader);
    for node in &rest {
        cluster.nodes.get_mut(node).unwrap().disk = Disk::Hung;
    }
    change(&mut cluster, leader, VoterChange::remove(leader), 7);
    cluster.run(20 * MS);
    cluster.sync(rest[0]);
    cluster.run(20 * MS);
    // The joint state is committed by {leader, one} of the old and needs both of the new.
    assert_eq!(cluster.changes(), 0);
    assert!(votes_in(&cluster, leader).is_joint());
}

/// Every voter is replaced at once, while the leader dies at each step of it.
#[test]
fn voter_change_completes_though_the_leader_crashes() {
    for steps in 0..40 {
        let (mut cluster, leader) = elected(3, 3, 300 + steps);
        change(&mut cluster, leader, swap(&[1, 2, 3], &[4, 5, 6]), 7);
        cluster.run(Duration::from_micros(250) * u32::try_from(steps).unwrap());
        cluster.crash(leader, 0);
        cluster.run(1500 * MS);
        cluster.restart(leader);
        cluster.run(1500 * MS);
        let settled = votes_in(&cluster, cluster.leader().unwrap());
        assert!(!settled.is_joint(), "after {steps} quarters: {settled}");
        let whole = [set(&[1, 2, 3]), set(&[4, 5, 6])];
        assert!(whole.contains(settled.now()), "{settled}");
        cluster.expect_commit(8, 1000 * MS);
        cluster.check_log_matching();
    }
}

/// During a change both sides must agree: with the old ones away nothing is decided.
#[test]
fn joint_consensus_needs_both_majorities() {
    let (mut cluster, leader) = elected(3, 3, 55);
    let old: Vec<NodeId> = (1..=3).map(n).filter(|node| *node != leader).collect();
    old.iter().for_each(|node| cluster.isolate(*node));
    change(&mut cluster, leader, swap(&[1, 2, 3], &[4, 5, 6]), 7);
    cluster.run(3000 * MS);
    assert_eq!((cluster.changes(), cluster.leader()), (0, None));
    cluster.cuts.clear();
    cluster.run(3000 * MS);
    assert!(cluster.leader().is_some());
}

/// A node that does not know yet that it votes must vote all the same (thesis §4.2.2).
#[test]
fn promoted_learner_votes_before_it_knows_of_its_promotion() {
    let (mut cluster, leader) = elected(2, 1, 56);
    let other = others(&cluster, leader)[0];
    cluster.cuts.insert((leader, n(3)));
    // It has just acknowledged the log, but does not receive the change itself.
    change(&mut cluster, leader, VoterChange::add(n(3)), 7);
    cluster.run(20 * MS);
    assert!(votes_in(&cluster, other).contains(n(3)) && !votes_in(&cluster, n(3)).contains(n(3)));
    cluster.crash(leader, 0);
    cluster.run_until(2000 * MS, |w| w.leader() == Some(other));
    cluster.run(200 * MS);
    assert_eq!(cluster.raft(n(3)).soft_state().role, Role::Follower);
}

#[test]
fn truncated_voter_change_is_undone() {
    let (mut cluster, leader) = elected(3, 1, 57);
    cluster.isolate(leader);
    change(&mut cluster, leader, VoterChange::add(n(4)), 7);
    assert!(votes_in(&cluster, leader).is_joint());
    cluster.run(1500 * MS);
    cluster.expect_commit(8, 1000 * MS);
    cluster.cuts.clear();
    cluster.run(1000 * MS);
    let before = Voters::of(set(&[1, 2, 3]));
    assert!(
        cluster
            .names()
            .into_iter()
            .all(|node| votes_in(&cluster, node) == before)
    );
}

#[test]
fn voters_survive_a_restart() {
    let (mut cluster, leader) = elected(3, 1, 58);
    change(&mut cluster, leader, VoterChange::replace(n(3), n(4)), 7);
    cluster.run(100 * MS);
    for node in cluster.names() {
        cluster.crash(node, 0);
        cluster.restart(node);
        assert_eq!(votes_in(&cluster, node), Voters::of(set(&[1, 2, 4])));
    }
    cluster.run(1000 * MS);
    assert!(cluster.leader().is_some_and(|it| it != n(3)));
    assert_eq!(cluster.raft(n(3)).soft_state().role, Role::Learner);
}

#[test]
fn removed_voter_that_lacks_the_removal_neither_disturbs_nor_wins() {
    let (mut cluster, leader) = elected(4, 0, 58);
    let gone = others(&cluster, leader)[0];
    cluster.isolate(gone);
    change(&mut cluster, leader, VoterChange::remove(gone), 7);
    cluster.run(400 * MS);
    assert!(!votes_in(&cluster, leader).contains(gone));
    // It reaches all nodes but the leader, so it does not learn of its removal.
    cluster.cuts.clear();
    cluster.cuts.extend([(leader, gone), (gone, leader)]);
    let term = cluster.term();
    cluster.run(5_000 * MS);
    assert!(votes_in(&cluster, gone).contains(gone), "it does not know");
    assert_eq!((cluster.leader(), cluster.term()), (Some(leader), term));
    cluster.cuts.clear();
    cluster.run(1_000 * MS);
    assert_eq!(cluster.raft(gone).soft_state().role, Role::Learner);
    assert_eq!((cluster.leader(), cluster.term()), (Some(leader), term));
}

#[test]
fn concurrent_changes_do_not_void_each_others_disk_tests() {
    let (mut cluster, leader) = elected(5, 0, 56);
    let others = others(&cluster, leader);
    for (nth, number) in [(0, 7), (1, 8), (0, 7)] {
        assert!(!votes_in(&cluster, leader).is_joint());
        cluster.run(1_000 * MS);
        change(
            &mut cluster,
            leader,
            VoterChange::remove(others[nth]),
            number,
        );
    }
    assert!(votes_in(&cluster, leader).is_joint());
}

#[test]
fn change_that_needs_a_voter_whose_connection_has_just_broken_waits_for_its_answer() {
    let (mut cluster, leader) = elected(3, 0, 56);
    let [node, near] = others(&cluster, leader)[..] else {
        panic!("three voters")
    };
    cluster.step(leader, Input::PeerDown { node, dead: false });
    change(&mut cluster, leader, VoterChange::remove(near), 7);
    assert!(!votes_in(&cluster, leader).is_joint());
    assert_eq!(cluster.nodes[&leader].rejected, 1);
    cluster.run(100 * MS);
    store_recent_entry(&mut cluster, leader);
    change(&mut cluster, leader, VoterChange::remove(near), 7);
    assert!(votes_in(&cluster, leader).is_joint());
}
