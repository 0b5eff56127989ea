//! Partial partitions.

use core::time::Duration;

use super::cluster::Cluster;
use super::helpers::{MS, n};

/// Every row: the network is damaged, commits must resume, and the term must not run away. The old
/// leader and the cuts are numbered as in the row; a seed in which another node leads is skipped.
fn survives(name: &str, voters: u64, leader: u64, damage: impl Fn(&mut Cluster), within: Duration) {
    let mut tried = 0;
    for seed in 0..60 {
        let mut cluster = Cluster::new(voters, 0, 500 + seed);
        if cluster.elect() != n(leader) {
            continue;
        }
        tried += 1;
        let term = cluster.term().0;
        damage(&mut cluster);
        cluster.run(within);
        let count = cluster.committed_len();
        for number in 0..50 {
            if let Some(leader) = cluster.leader() {
                cluster.propose(leader, number);
            }
            cluster.run(100 * MS);
        }
        let committed = cluster.committed_len() - count;
        assert!(committed >= 45, "{name}, seed {seed}: {committed} of 50");
        let bytes_since_snapshot = cluster.term().0 - term;
        assert!(
            bytes_since_snapshot <= 2,
            "{name}, seed {seed}: {bytes_since_snapshot} terms"
        );
        cluster.check_log_matching();
    }
    assert!(tried >= 4, "{name}: {tried} seeds were usable");
}

/// Partial partitions: bridges (A, B, C), a leader that cannot receive (E) or send (F), a follower
/// that cannot receive (G).
#[test]
fn partial_partitions_neither_stop_commits_nor_raise_terms() {
    let two_timeouts = 600 * MS;
    let a = [(1, 4), (3, 4), (1, 5), (2, 5), (4, 5)];
    survives("A", 5, 1, |w| w.split(&a), two_timeouts);
    survives("B", 3, 3, |w| w.split(&[(1, 3)]), two_timeouts);
    let c = [(2, 3), (2, 4), (2, 5), (3, 4), (3, 5), (4, 5)];
    survives("C", 5, 3, |w| w.split(&c), 900 * MS);
    survives("E", 5, 1, |w| (2..=5).for_each(|x| w.cut(x, 1)), 900 * MS);
    survives(
        "F",
        5,
        1,
        |w| (2..=5).for_each(|x| w.cut(1, x)),
        two_timeouts,
    );
    survives(
        "G",
        5,
        1,
        |w| [1, 3, 4, 5].iter().for_each(|x| w.cut(*x, 2)),
        two_timeouts,
    );
}
