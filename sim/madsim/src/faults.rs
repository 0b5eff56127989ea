//! Applies the faults of a plan to the cluster. `limits` has already refused unsupported ones.

use quorate_sim::plan::{Fault, RaftRole, Who, partition_groups};
use quorate_sim::span::Span;

use crate::cluster::Cluster;

/// Applies the fault with this `number`. If it crashed a node that will restart, returns when, and
/// the node.
pub async fn apply(cluster: &mut Cluster, number: usize, fault: &Fault) -> Option<(Span, u64)> {
    let (nodes, (leader, follower)) = (cluster.nodes(), cluster.leader_and_follower().await);
    let resolve = |who| match who {
        Who::Node(node) => nodes.contains(&node).then_some(node),
        Who::Role(RaftRole::Leader) => leader,
        Who::Role(RaftRole::Follower) => follower,
    };
    let index = |who| nodes.iter().position(|it| Some(*it) == resolve(who));
    match fault {
        Fault::Cut(links) => {
            for (from, to) in links.pairs(nodes.len(), index) {
                cluster.close(nodes[from], nodes[to], number);
            }
            cluster.count_cuts();
        }
        Fault::Heal(links) => {
            for (from, to) in links.pairs(nodes.len(), index) {
                cluster.open(nodes[from], nodes[to]);
            }
        }
        Fault::Partition(groups) => {
            let groups = partition_groups(groups, nodes.len(), index)?;
            cluster.heal_all();
            for (from, group) in nodes.iter().zip(&groups) {
                for (to, other) in nodes.iter().zip(&groups) {
                    if group.is_none() || group != other {
                        cluster.close(*from, *to, number);
                    }
                }
            }
            cluster.count_cuts();
        }
        Fault::Crash(who, crash) => {
            let node = resolve(*who).filter(|node| cluster.is_up(*node))?;
            cluster.crash(node);
            return Some((crash.restart?, node));
        }
        Fault::Restart(Some(who), _) => cluster.restart(resolve(*who)?),
        Fault::Restart(None, _) => nodes.iter().for_each(|node| cluster.restart(*node)),
        Fault::Pause(who) => cluster.pause(resolve(*who)?, number),
        Fault::Resume(who) => cluster.resume(resolve(*who)?),
        Fault::Network(..)
        | Fault::Hostile(..)
        | Fault::Calm(_)
        | Fault::HalfOpen(_)
        | Fault::Reject(_)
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
