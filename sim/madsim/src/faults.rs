//! Applies the faults of a plan to the cluster. `limits` has already refused unsupported ones.

use std::collections::BTreeSet;

use quorate_sim::plan::{Fault, NetworkLinks, PartitionMember, ScheduledFault, Who};

use crate::cluster::Cluster;

/// A scheduled action of the run.
#[derive(Clone, Debug)]
pub enum Step {
    /// A fault of the plan, with its index.
    ScheduledFault(usize, ScheduledFault),
    /// The end of the timed fault with this index.
    Over(usize),
    /// The restart of a crashed node.
    Restart(u64),
}

/// Performs one step. Returns its follow-up steps, each with a delay in milliseconds.
pub fn take(cluster: &mut Cluster, step: &Step) -> Vec<(u64, Step)> {
    match step {
        Step::ScheduledFault(number, scheduled) => {
            let over = scheduled
                .lasts
                .map(|lasts| (lasts.ms(), Step::Over(*number)));
            let next = apply_fault(cluster, *number, scheduled);
            over.into_iter().chain(next).collect()
        }
        Step::Over(number) => {
            cluster.end_fault(*number);
            Vec::new()
        }
        Step::Restart(node) => {
            cluster.restart(*node);
            Vec::new()
        }
    }
}

fn apply_fault(
    cluster: &mut Cluster,
    number: usize,
    scheduled: &ScheduledFault,
) -> Option<(u64, Step)> {
    match &scheduled.fault {
        Fault::Cut(links) => {
            for (from, to) in pairs(cluster, links) {
                cluster.close(from, to, number);
            }
            cluster.count_cuts();
        }
        Fault::Heal(links) if *links == NetworkLinks::default() => cluster.heal_all(),
        Fault::Heal(links) => {
            for (from, to) in pairs(cluster, links) {
                cluster.open(from, to);
            }
        }
        Fault::Partition(groups) => partition(cluster, groups, number)?,
        Fault::Crash(who, crash) => {
            let node = cluster.resolve(*who)?;
            cluster.crash(node);
            return crash.restart.map(|after| (after.ms(), Step::Restart(node)));
        }
        Fault::Restart(Some(who), _) => {
            let node = cluster.resolve(*who)?;
            cluster.restart(node);
        }
        Fault::Restart(None, _) => {
            for node in cluster.nodes() {
                cluster.restart(node);
            }
        }
        Fault::Pause(who) => cluster.pause(cluster.resolve(*who)?, number),
        Fault::Resume(who) => cluster.resume(cluster.resolve(*who)?),
        Fault::Network(..)
        | Fault::Hostile(..)
        | Fault::Calm(_)
        | Fault::HalfOpen(_)
        | Fault::Reset(_)
        | Fault::Stall(_)
        | Fault::SlowCpu(..)
        | Fault::Drift(..)
        | Fault::Jump(..)
        | Fault::SlowDisk(..)
        | Fault::StallDisk(_)
        | Fault::FailDisk(_)
        | Fault::FlipBit(_)
        | Fault::Join(_)
        | Fault::Ask(..)
        | Fault::Mend(_) => {
            unreachable!("refused before the run")
        }
    }
    None
}

/// The directions between two sides.
fn pairs(cluster: &Cluster, links: &NetworkLinks) -> BTreeSet<(u64, u64)> {
    let side = |named: &[Who]| -> Vec<u64> {
        match named {
            [] => cluster.nodes(),
            named => named
                .iter()
                .filter_map(|who| cluster.resolve(*who))
                .collect(),
        }
    };
    let (from, to) = (side(&links.from), side(&links.to));
    let there = from
        .iter()
        .flat_map(|from| to.iter().map(move |to| (*from, *to)));
    let back = |(from, to)| links.both.then_some((to, from));
    there
        .flat_map(|pair| [Some(pair), back(pair)])
        .flatten()
        .collect()
}

/// Cuts both directions between nodes that share no group, and opens those within a group. Does
/// nothing if no node has a role that a group names.
fn partition(cluster: &mut Cluster, groups: &[Vec<PartitionMember>], number: usize) -> Option<()> {
    let mut free: BTreeSet<u64> = cluster.nodes().into_iter().collect();
    let mut partition_groups: Vec<Vec<u64>> = vec![Vec::new(); groups.len()];
    let partition_members = || {
        groups
            .iter()
            .enumerate()
            .flat_map(|(at, group)| group.iter().map(move |s| (at, s)))
    };
    for (at, partition_member) in partition_members() {
        if let PartitionMember::One(who) = partition_member {
            let node = cluster.resolve(*who)?;
            if free.remove(&node) {
                partition_groups[at].push(node);
            }
        }
    }
    for (at, partition_member) in partition_members() {
        if let PartitionMember::Others(count) = partition_member {
            let some: Vec<u64> = free.iter().copied().take(*count).collect();
            free.retain(|node| !some.contains(node));
            partition_groups[at].extend(some);
        }
    }
    if let Some((at, _)) = partition_members()
        .find(|(_, partition_member)| **partition_member == PartitionMember::Rest)
    {
        partition_groups[at].extend(free);
    }
    cluster.heal_all();
    let nodes = cluster.nodes();
    for (a, b) in nodes
        .iter()
        .flat_map(|a| nodes.iter().map(move |b| (*a, *b)))
    {
        let together = partition_groups
            .iter()
            .any(|group| group.contains(&a) && group.contains(&b));
        if !together {
            cluster.close(a, b, number);
        }
    }
    cluster.count_cuts();
    Some(())
}
