//! Random faults: the safety checks hold, and after healing all nodes agree.

use core::time::Duration;

use super::super::*;
use super::cluster::{Cluster, Disk};
use super::helpers::{MS, data, propose};
use crate::seed::{Random, Seed, Stream};
use crate::voters::VoterChange;

const SEEDS: u64 = 200;

/// What a seed draws beside its plan: how bad the network and the disks are, and how often nodes
/// crash.
fn swarm(cluster: &mut Cluster, plan: &mut Random) -> u64 {
    let pick = |plan: &mut Random, choices: &[u16]| choices[plan.index(choices.len())];
    cluster.loss = pick(plan, &[0, 0, 20, 100, 300]);
    cluster.duplication = pick(plan, &[0, 50, 300]);
    let high = [1, 5, 30, 200][plan.index(4)];
    cluster.latency = (Duration::from_micros(100), high * MS);
    for node in cluster.names() {
        let span = [0, 2, 20, 150][plan.index(4)] * MS;
        cluster.nodes.get_mut(&node).unwrap().disk = Disk::Within(span);
    }
    [0, 1, 4, 8][plan.index(4)]
}

fn bounce(cluster: &mut Cluster, node: NodeId, plan: &mut Random) {
    if cluster.is_up(node) {
        let kept = plan.index(3);
        cluster.crash(node, kept);
    }
    cluster.restart(node);
}

fn disturb(cluster: &mut Cluster, plan: &mut Random, crashes: u64, number: u64) {
    let names = cluster.names();
    let node = names[plan.index(names.len())];
    let other = names[plan.index(names.len())];
    match plan.below(18 + 2 * crashes) {
        0 if cluster.is_up(node) => {
            let kept = plan.index(4);
            cluster.crash(node, kept);
        }
        1 | 2 if !cluster.is_up(node) => cluster.restart(node),
        3 => drop(cluster.cuts.insert((node, other))),
        4 => cluster.isolate(node),
        5 | 6 => cluster.cuts.clear(),
        7 if node != other => cluster.step(node, Input::PeerUp { node: other }),
        8 if node != other => {
            let dead = plan.chance(300);
            cluster.step(node, Input::PeerDown { node: other, dead });
        }
        9 if crashes > 0 => names.iter().for_each(|node| bounce(cluster, *node, plan)),
        10 => {
            let to = cluster.leader().unwrap_or(node);
            let target = plan.chance(500).then_some(other);
            cluster.step(to, Input::Transfer { to: target });
        }
        11 | 12 => {
            let to = cluster.leader().unwrap_or(node);
            let (mut change, data) = (VoterChange::default(), data(10_000 + number));
            for node in names {
                match plan.below(4) {
                    0 => drop(change.remove.insert(node)),
                    1 | 2 => drop(change.add.insert(node)),
                    _ => {}
                }
            }
            cluster.step(to, Input::Change { change, data });
        }
        13 => cluster.step(node, Input::DiskStalled),
        18.. => {
            // A crash is the hardest test on a node with unsynced records.
            let is_unsynced = |node: &NodeId| {
                let slot = &cluster.nodes[node];
                slot.durable < slot.records.len()
            };
            let unsynced = names.iter().copied().find(is_unsynced);
            bounce(cluster, unsynced.unwrap_or(node), plan);
        }
        _ => {
            let to = cluster
                .leader()
                .filter(|_| plan.chance(900))
                .unwrap_or(node);
            let many = plan.below(4) + 1;
            let commands = (0..many).map(|nth| data(number << 20 | nth));
            cluster.step(to, propose(commands.collect::<Vec<_>>()));
        }
    }
}

fn heal(cluster: &mut Cluster) {
    cluster.cuts.clear();
    (cluster.loss, cluster.duplication, cluster.latency) = (0, 0, (MS, MS));
    for node in cluster.names() {
        cluster.nodes.get_mut(&node).unwrap().disk = Disk::Within(Duration::ZERO);
        if !cluster.is_up(node) {
            cluster.restart(node);
        }
    }
    cluster.run(500 * MS);
    cluster.connect_all();
}

#[test]
fn random_faults_keep_raft_safe_and_healing_restores_liveness() {
    let (mut elections, mut entries, mut changes) = (0, 0, 0);
    let (mut taken, mut installed) = (0, 0);
    for seed in 0..SEEDS {
        let mut plan = Seed::from_number(seed).stream(Stream::Workload);
        let voters = [1, 2, 3, 3, 4, 5, 5][plan.index(7)];
        let learners = plan.below(3);
        let batch = [1, 2, 8][plan.index(3)];
        let mut cluster = match plan.below(3) {
            0 => Cluster::with_batches(voters, learners, seed, batch),
            _ => Cluster::with_snapshots(voters, learners, seed, [64, 300, 1000][plan.index(3)]),
        };
        cluster.connect_all();
        let crashes = swarm(&mut cluster, &mut plan);
        for number in 0..250 {
            let longest = [2, 10, 60, 150][plan.index(4)];
            let span = plan.span(Duration::ZERO, longest * MS);
            cluster.run(span);
            disturb(&mut cluster, &mut plan, crashes, number);
            if number % 50 == 0 {
                cluster.check_log_matching();
            }
        }
        heal(&mut cluster);
        cluster.expect_commit(9999, 3000 * MS);
        // A learner that missed the end of a write learns it with its next heartbeat.
        cluster.run(300 * MS);
        cluster.check_log_matching();
        for node in cluster.names() {
            assert!(cluster.has_committed(node, 9999), "seed {seed}: {node}");
            taken += cluster.raft(node).stats().snapshots_taken;
            installed += cluster.raft(node).stats().snapshots_installed;
        }
        elections += cluster.term().0;
        entries += cluster.committed_len();
        changes += cluster.changes();
    }
    assert!(elections > SEEDS * 2, "{elections} terms: too calm");
    assert!(
        taken > SEEDS && installed > 20,
        "{taken} snapshots taken, {installed} installed"
    );
    assert!(changes > SEEDS, "{changes} changes of the voters: too few");
    assert!(entries > 2000, "{entries} entries: too disturbed");
}
