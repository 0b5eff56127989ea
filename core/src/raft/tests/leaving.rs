//! Voters that are leaving the cluster: they vote, and let others lead.

use super::super::*;
use super::cluster::{Cluster, Disk};
use super::helpers::{MS, config, data, n};
use super::replication::others;
use crate::voters::{ChangeRefused, VoterChange};

/// A node begins to leave, and earlier answers no longer count.
fn leave(cluster: &mut Cluster, node: NodeId) {
    cluster.step(node, Input::Leaving(true));
    cluster.run(config().election_timeout_max);
}

fn drain(cluster: &mut Cluster, node: NodeId) {
    cluster.step(node, Input::Draining(true));
}

#[test]
fn leaving_leader_transfers_leadership_to_a_voter_that_stays() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, 0, seed);
        let leader = cluster.elect();
        let [leaver, stays] = others(&cluster, leader)[..] else {
            unreachable!()
        };
        leave(&mut cluster, leaver);
        cluster.step(leader, Input::Leaving(true));
        cluster.run_until(100 * MS, |w| w.leader() == Some(stays));
        let (to, why) = (stays, TransferCause::Leaving);
        let begun = Notice::TransferBegun { to, why };
        assert!(cluster.nodes[&leader].notices.contains(&begun));
    }
}

#[test]
fn transfer_to_a_leaving_voter_is_refused() {
    let mut cluster = Cluster::new(3, 0, 8);
    let leader = cluster.elect();
    let leaver = others(&cluster, leader)[0];
    leave(&mut cluster, leaver);
    let to = Some(leaver);
    cluster.step(leader, Input::Transfer { to });
    let refused = [Err(TransferRefused::Witness)];
    assert_eq!(cluster.nodes[&leader].transfers, refused);
}

#[test]
fn draining_leader_reports_why_it_transfers_leadership() {
    let mut cluster = Cluster::new(3, 0, 9);
    let leader = cluster.elect();
    drain(&mut cluster, leader);
    cluster.run_until(100 * MS, |w| w.leader().is_some_and(|it| it != leader));
    let why = TransferCause::Draining;
    let mut begun = cluster.nodes[&leader].notices.iter();
    assert!(begun.any(|it| matches!(it, Notice::TransferBegun { why: it, .. } if *it == why)));
}

#[test]
fn draining_leader_finds_the_one_voter_that_does_not_drain() {
    let mut cluster = Cluster::new(3, 0, 9);
    let leader = cluster.elect();
    let [drained, stays] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    drain(&mut cluster, drained);
    drain(&mut cluster, leader);
    cluster.run_until(2_000 * MS, |w| w.leader() == Some(stays));
}

#[test]
fn leaving_follower_votes_but_does_not_campaign() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(3, 0, seed);
        let leader = cluster.elect();
        let [leaver, stays] = others(&cluster, leader)[..] else {
            unreachable!()
        };
        leave(&mut cluster, leaver);
        cluster.crash(leader, 0);
        cluster.run_until(1_200 * MS, |w| w.leader() == Some(stays));
    }
}

#[test]
fn leaving_learner_is_not_promoted_unless_it_stays() {
    let mut cluster = Cluster::new(3, 1, 7);
    cluster.connect_all();
    let leader = cluster.elect();
    let add = |cluster: &mut Cluster| {
        let (change, data) = (VoterChange::add(n(4)), data(9));
        cluster.step(leader, Input::Change { change, data });
        cluster.run(100 * MS);
    };
    leave(&mut cluster, n(4));
    add(&mut cluster);
    let refused = [ChangeRefused::Leaving(n(4))];
    assert_eq!(cluster.nodes[&leader].changes_refused, refused);
    cluster.step(n(4), Input::Leaving(false));
    cluster.run(400 * MS);
    add(&mut cluster);
    assert!(cluster.raft(leader).voters().contains(n(4)));
}

#[test]
fn draining_leader_transfers_to_a_voter_that_is_always_behind_steady_writes() {
    let mut cluster = Cluster::new(3, 0, 9);
    let leader = cluster.elect();
    let [node, slow] = others(&cluster, leader)[..] else {
        unreachable!()
    };
    cluster.nodes.get_mut(&slow).unwrap().disk = Disk::After(20 * MS);
    cluster.witnesses.insert(node);
    for number in 0..200 {
        if number == 100 {
            drain(&mut cluster, leader);
        }
        cluster.propose(leader, number);
        cluster.run(10 * MS);
    }
    assert_eq!(cluster.leader(), Some(slow));
}
