//! The areas that a soak can focus on: each selects the faults, cluster sizes and clients that
//! stress one part of the system.

use clap::ValueEnum;
use quorate_core::seed::Random;

use super::chaos::Kind;
use super::{ms, pick, us};
use crate::plan::Plan;
use crate::words::words;

/// Cut links, pauses, machines that vanish, members that come and go.
const MEMBERSHIP: &[Kind] = &[
    Kind::Cut,
    Kind::CutAll,
    Kind::Partition,
    Kind::HealAll,
    Kind::Crash,
    Kind::CrashSilently,
    Kind::Move,
    Kind::Pause,
    Kind::Delay,
    Kind::Degrade,
    Kind::HalfOpen,
    Kind::SlowCpu,
    Kind::Drift,
    Kind::Jump,
    Kind::Join,
    Kind::Leave,
];
/// Leader failures, voter changes, stalled disks.
const RAFT: &[Kind] = &[
    Kind::PartitionLeader,
    Kind::CutAll,
    Kind::HealAll,
    Kind::Crash,
    Kind::CrashAtPersist,
    Kind::CrashAtVote,
    Kind::Pause,
    Kind::SlowDisk,
    Kind::StallDisk,
    Kind::FailDisk,
    Kind::Rebuild,
    Kind::Drift,
    Kind::Jump,
    Kind::Transfer,
    Kind::Voters,
    Kind::Leave,
];
/// The holder of a role is lost, cut off, or leaves.
const FAILOVER: &[Kind] = &[
    Kind::PartitionLeader,
    Kind::CutAll,
    Kind::HealAll,
    Kind::Crash,
    Kind::CrashSilently,
    Kind::Pause,
    Kind::Transfer,
    Kind::Leave,
    Kind::Ask,
];
/// Faults that stress connections.
const TRANSPORT: &[Kind] = &[
    Kind::Cut,
    Kind::CutAll,
    Kind::HealAll,
    Kind::Pause,
    Kind::Delay,
    Kind::Degrade,
    Kind::HalfOpen,
    Kind::Reset,
    Kind::Stall,
    Kind::SlowCpu,
    Kind::CrashSilently,
    Kind::Move,
];
/// Crashes and disk faults that a log must survive.
const DISK: &[Kind] = &[
    Kind::CrashAtPersist,
    Kind::CrashAtVote,
    Kind::CrashAtSync,
    Kind::SlowDisk,
    Kind::StallDisk,
    Kind::FailDisk,
    Kind::FlipBit,
    Kind::Rebuild,
];

words! {
    /// A part of the system.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
    pub enum Area {
        /// Failure detection, dissemination, healing: cut links, pauses, sometimes many nodes.
        Membership = "membership",
        /// Elections and the log: crashes at every moment, leaders cut off, slow disks.
        Raft = "raft",
        /// Roles and fencing: leaders lost while many clients write, some under old epochs.
        Failover = "failover",
        /// Connections: bad networks, cuts, pauses, busy clients.
        Transport = "transport",
        /// Durability: crashes around every record and sync.
        Disk = "disk",
        /// Security: members without a vote, removed nodes, copied keys and clients that lie.
        Hostile = "hostile",
    }
}

impl Area {
    pub(super) fn kinds(self) -> &'static [Kind] {
        match self {
            Area::Membership => MEMBERSHIP,
            Area::Raft => RAFT,
            Area::Failover => FAILOVER,
            Area::Transport => TRANSPORT,
            Area::Disk => DISK,
            Area::Hostile => &[],
        }
    }

    pub(super) fn nodes(self, random: &mut Random) -> u64 {
        match self {
            Area::Membership if random.chance(50) => random.within(50..=100),
            Area::Membership => random.within(2..=7),
            Area::Raft | Area::Disk => pick(&[3, 3, 4, 5, 5], random),
            Area::Failover => pick(&[3, 5], random),
            Area::Transport | Area::Hostile => random.within(2..=4),
        }
    }

    /// Adjusts the clients, the network and the disks to the area.
    pub(super) fn tune(self, plan: &mut Plan, random: &mut Random) {
        match self {
            Area::Membership => {
                plan.workload.interval = ms(1_000);
                plan.network.latency_max = us(random.within(1_000..=40_000));
                plan.network.loss_permille = permille(random, 50);
            }
            Area::Raft | Area::Disk => {
                plan.disk.sync_max = us(random.within(2_000..=60_000));
                plan.workload.interval = ms(random.within(20..=200));
            }
            Area::Failover => {
                (plan.workload.clients, plan.workload.zombies) = (4, 4);
                plan.workload.interval = ms(random.within(20..=100));
            }
            Area::Transport => {
                plan.network.latency_max = us(random.within(1_000..=30_000));
                plan.network.loss_permille = permille(random, 100);
                plan.network.reordering_permille = permille(random, 100);
                plan.workload.interval = ms(random.within(20..=100));
            }
            Area::Hostile => {}
        }
    }
}

fn permille(random: &mut Random, most: u64) -> u16 {
    u16::try_from(random.within(0..=most)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::swarm::expand_for;

    #[test]
    fn every_area_draws_its_own_plans_and_names_them() {
        for area in Area::value_variants() {
            let plan = expand_for(7, Some(*area));
            assert_eq!(plan, expand_for(7, Some(*area)));
            assert!(plan.name.starts_with(area.name()), "{}", plan.name);
            assert!((0..20).any(|seed| !expand_for(seed, Some(*area)).faults.is_empty()));
        }
        assert_eq!(expand_for(7, None), crate::swarm::expand(7));
    }
}
