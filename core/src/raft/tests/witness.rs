//! Witnesses: they lead only when no other voter can, and transfer leadership soon.

use super::super::transfer::LAST_RESORT;
use super::super::*;
use super::cluster::Cluster;
use super::helpers::{MS, config, n};
use super::replication::{has_cause, others};

/// Three voters, of which the third is a witness, as all nodes know.
fn with_witness(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(3, 0, seed);
    cluster.witnesses.insert(n(3));
    cluster.step(n(3), Input::Witness);
    cluster
}

#[test]
fn witness_is_not_elected_while_a_data_voter_can_win() {
    for seed in 0..20 {
        let mut cluster = with_witness(seed);
        let leader = cluster.elect();
        assert_ne!(leader, n(3), "seed {seed}");
        cluster.crash(leader, 0);
        let target = others(&cluster, leader)[0];
        cluster.run_until(1_200 * MS, |w| w.leader() == Some(target));
    }
}

/// The leader commits an entry with the witness alone and dies. Also returns the other voter, which
/// lacks the entry.
fn entry_survives_on_the_witness_alone(cluster: &mut Cluster) -> NodeId {
    let leader = cluster.elect();
    let other = others(cluster, leader)[0];
    cluster.cuts.insert((leader, other));
    cluster.propose(leader, 7);
    cluster.run_until(20 * MS, |w| w.has_committed(leader, 7));
    assert!(!cluster.has_committed(other, 7));
    cluster.crash(leader, 0);
    cluster.cuts.clear();
    other
}

#[test]
fn witness_with_the_only_copy_is_elected_and_transfers_leadership() {
    let mut cluster = with_witness(51);
    let other = entry_survives_on_the_witness_alone(&mut cluster);
    let waits = config().election_timeout_max * (LAST_RESORT + 2);
    let took = cluster.run_until(waits, |w| w.leader() == Some(n(3)));
    assert!(took >= config().election_timeout_max * LAST_RESORT);
    cluster.run_until(200 * MS, |w| w.leader() == Some(other));
    let why = TransferCause::Witness;
    let begun = |notice: &Notice| *notice == Notice::TransferBegun { to: other, why };
    assert!(cluster.nodes[&n(3)].notices.iter().any(begun));
    let is_timeout_now_sent = |notice: &Notice| has_cause(notice, Cause::LeadershipTransferred);
    assert!(
        cluster.nodes[&other]
            .notices
            .iter()
            .any(is_timeout_now_sent)
    );
    cluster.run(100 * MS);
    assert!(cluster.has_committed(other, 7), "nothing was lost");
    cluster.expect_commit(8, 200 * MS);
}

#[test]
fn leading_witness_transfers_only_to_a_voter_with_all_committed_entries() {
    let mut cluster = with_witness(52);
    let other = entry_survives_on_the_witness_alone(&mut cluster);
    cluster.run_until(2_000 * MS, |w| w.leader() == Some(n(3)));
    let transfers = |w: &Cluster| {
        let notices = &w.nodes[&n(3)].notices;
        let begun = |notice: &&Notice| matches!(notice, Notice::TransferBegun { .. });
        notices.iter().filter(begun).count()
    };
    cluster.nodes.get_mut(&other).unwrap().disk = super::cluster::Disk::Hung;
    cluster.run(400 * MS);
    assert!(
        transfers(&cluster) <= 1,
        "it lags too far for another transfer"
    );
    cluster.nodes.get_mut(&other).unwrap().disk = super::cluster::Disk::Within(MS);
    cluster.sync(other);
    cluster.run_until(3_000 * MS, |w| w.leader() == Some(other));
}

#[test]
fn witness_is_never_a_transfer_target() {
    let mut cluster = with_witness(53);
    let leader = cluster.elect();
    cluster.step(leader, Input::Transfer { to: Some(n(3)) });
    let refused = Err(TransferRefused::Witness);
    assert_eq!(cluster.nodes[&leader].transfers, [refused]);
    let other = others(&cluster, leader)[0];
    cluster.crash(other, 0);
    cluster.run(400 * MS);
    cluster.step(leader, Input::Transfer { to: None });
    let nobody = Err(TransferRefused::NoReachableVoter);
    assert_eq!(cluster.nodes[&leader].transfers, [refused, nobody]);
}

#[test]
fn witness_ignores_timeout_now() {
    let mut cluster = Cluster::new(3, 0, 54);
    cluster.step(n(3), Input::Witness);
    let leader = cluster.elect();
    assert_ne!(leader, n(3));
    cluster.step(leader, Input::Transfer { to: Some(n(3)) });
    cluster.run(310 * MS);
    let outcome = [Err(TransferRefused::TimedOut)];
    assert_eq!(cluster.nodes[&leader].transfers, outcome);
    assert_eq!(cluster.leader(), Some(leader));
}
