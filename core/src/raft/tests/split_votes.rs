//! Candidates that split the vote.

use super::cluster::{Cluster, Disk};
use super::helpers::{MS, n};
use crate::time::Time;

/// How long an election may take when the network delay is as large as the spread of the timeouts.
const BOUND_MS: u32 = 3_000;

/// A vote waits for two disks, one after the other, and each takes longer than an election timeout.
#[test]
fn voters_with_slow_disks_elect_a_leader() {
    for seed in 0..50 {
        let mut cluster = Cluster::new(5, 0, seed);
        for slot in cluster.nodes.values_mut() {
            slot.disk = Disk::After(400 * MS);
        }
        cluster.run_until(10_000 * MS, |cluster| cluster.leader().is_some());
    }
}

/// The candidate's own disk is fast, so only the late vote tells it to wait longer.
#[test]
fn voters_elect_a_leader_when_a_needed_vote_takes_longer_than_the_timeout() {
    for seed in 0..50 {
        let mut cluster = Cluster::new(5, 0, seed);
        cluster.crash(n(3), 0);
        cluster.crash(n(4), 0);
        cluster.nodes.get_mut(&n(2)).unwrap().disk = Disk::After(500 * MS);
        cluster.run_until(10_000 * MS, |cluster| cluster.leader().is_some());
    }
}

#[test]
fn voters_elect_a_leader_when_a_round_trip_takes_longer_than_the_timeout() {
    for seed in 0..50 {
        let mut cluster = Cluster::new(3, 0, seed);
        cluster.latency = (170 * MS, 170 * MS);
        cluster.run_until(10_000 * MS, |cluster| cluster.leader().is_some());
    }
}

/// Answers take longer than the draws of two voters usually differ: they collide, and the next
/// draws separate them.
#[test]
fn split_vote_ends_with_the_next_randomized_timeouts() {
    let (mut collided, mut longest) = (0, Time::ZERO);
    for seed in 0..300 {
        let mut cluster = Cluster::new(3, 0, 9_000 + seed);
        cluster.latency = (30 * MS, 60 * MS);
        cluster.run_until(BOUND_MS * MS, |cluster| cluster.leader().is_some());
        let attempts: u64 = (1..=3)
            .map(|it| cluster.raft(n(it)).stats().pre_votes_started)
            .sum();
        collided += u64::from(attempts > 1);
        longest = longest.max(cluster.now);
    }
    assert!(collided > 100, "only {collided} of 300 had rivals");
    assert!(
        longest > Time::from_millis(300),
        "{longest:?}: nobody had to draw again"
    );
}
