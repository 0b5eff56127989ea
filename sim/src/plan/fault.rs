//! The kinds of faults and repairs.

use quorate_core::placement::Placement;

use super::{Change, CrashPoint, DiskOutcome, NetworkLinks, PartitionMember, Who};
use crate::span::Span;

/// A fault, a repair, or a command to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// These links carry nothing; data in flight is held until they heal.
    Cut(NetworkLinks),
    /// A cut by a firewall that rejects instead of dropping: dials over these links are refused.
    Reject(NetworkLinks),
    /// These links open again.
    Heal(NetworkLinks),
    /// Only nodes of the same group reach each other; a node in no group is isolated.
    Partition(Vec<Vec<PartitionMember>>),
    /// The quality of these links changes.
    Network(NetworkLinks, Change),
    /// These links return to their initial quality.
    Calm(NetworkLinks),
    /// A process crashes.
    Crash(Who, Crash),
    /// A crashed process restarts. If no node is named, all crashed processes restart.
    Restart(Option<Who>, RestartOptions),
    /// The connections over these links become half-open: sent data vanishes, and neither end is
    /// notified.
    HalfOpen(NetworkLinks),
    /// The connections over these links are reset at both ends.
    Reset(NetworkLinks),
    /// These links hold their data and deliver it in one burst when the fault ends.
    Stall(NetworkLinks),
    /// A process is paused. When it resumes, it handles everything that arrived meanwhile.
    Pause(Who),
    /// A paused process resumes.
    Resume(Who),
    /// A node needs this long for each event, and later events queue up.
    SlowCpu(Who, Span),
    /// A node's clock runs fast by this many parts per million, or slow if negative.
    Drift(Who, i64),
    /// A node's clock jumps ahead.
    Jump(Who, Span),
    /// A node's syncs take this much longer.
    SlowDisk(Who, Span),
    /// No sync of a node completes.
    StallDisk(Who),
    /// A node's next sync fails, and the node halts permanently.
    FailDisk(Who),
    /// One bit of a node's log flips, somewhere before its last record.
    FlipBit(Who),
    /// A node is started for the first time, or again after it left.
    Join(Who),
    /// A node receives a command from its host.
    Ask(Who, NodeCommand),
    /// A node turns hostile: its messages are altered on the way out, and it sends forged ones.
    Hostile(Who, Hostile),
    /// Repairs these nodes, their machines and the links between them; all other faults persist. If
    /// they are a majority of the voters, they must make progress.
    Mend(Vec<Who>),
}

/// How a process ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crash {
    /// The point in its work at which it crashes.
    pub moment: CrashPoint,
    /// What its disk keeps.
    pub disk_outcome: DiskOutcome,
    /// Its machine vanishes too: peers' connections stay half-open, and new ones hang.
    pub silent: bool,
    /// The delay after which it restarts, if it does.
    pub restart: Option<Span>,
}

impl Crash {
    /// A crash of the process alone: its disk keeps all writes, synced or not.
    #[must_use]
    pub fn orderly(restart: Option<Span>) -> Crash {
        Crash {
            disk_outcome: DiskOutcome::Kept,
            restart,
            ..Crash::default()
        }
    }
}

/// How a process restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestartOptions {
    /// Overrides the disk outcome of the crash.
    pub disk_outcome: Option<DiskOutcome>,
    /// It listens at a new address.
    pub moved: bool,
    /// It runs the oldest build, which supports only the first feature level.
    pub older: bool,
}

/// The kind of a hostile peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hostile {
    /// A member without a vote.
    Member,
    /// A node that the leader is asked to remove at that moment.
    Removed,
    /// A peer that holds a copy of the given node's key.
    CopyOf(u64),
    /// A hostile client of the node. The node itself is honest.
    Client,
}

/// A command that a plan makes a host give to its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeCommand {
    /// Leave the cluster. The process ends once the node has left.
    Leave,
    /// Transfer leadership to the given node, or to the best candidate.
    Transfer(Option<u64>),
    /// Make the given node a voter.
    AddVoter(u64),
    /// Make the given node a learner.
    RemoveVoter(u64),
    /// Remove the given node from the cluster. Its process ends when it learns of that.
    RemoveNode(u64),
    /// Admit a removed node again.
    AdmitNode(u64),
    /// Raise the feature level to the given one.
    RaiseLevel(u8),
    /// List the members.
    Members,
    /// Report the node's status.
    Status,
    /// Report the holder of a role.
    Role(String),
    /// Grant a role to the given node, if the role is still at the given epoch. The default is the
    /// epoch that the asked node knows.
    Grant(String, u64, Option<u64>),
    /// Release a role, with the same epoch condition as `Grant`.
    Release(String, Option<u64>),
    /// Keep a role placed from now on. Without a placement, a configured role keeps its own, and
    /// any other role goes to a voter.
    CreateRole(String, Option<Placement>),
    /// Delete a role. The leader grants a configured one again.
    DeleteRole(String),
    /// Read a register.
    Read(String),
    /// Write a register under the role `primary`: the key, the value, and the version that it
    /// must have, if any.
    Write(String, String, Option<u64>),
    /// Delete a register, with the same role and version condition as `Write`.
    Delete(String, Option<u64>),
    /// Restart all members that the node sees as alive, one after the other, with this timeout
    /// for each.
    RollingRestart(Option<Span>),
    /// Pause placement for this long.
    PausePlacement(Span),
    /// End the placement pause that the node knows of.
    ResumePlacement,
    /// Hand over the node's leadership, roles and sessions.
    Drain,
    /// End the node's drain.
    EndDrain,
    /// Commit a no-op command through the log.
    Barrier,
    /// Begin a backup, for which the node takes a snapshot early.
    Backup,
    /// Write a key of the node's gossiped state.
    SetState(String, String),
    /// Delete a key of the node's gossiped state.
    DeleteState(String),
    /// Read the gossiped state of all nodes under this key prefix.
    ReadState(String),
}

/// Whether a fault takes a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    /// It is instantaneous.
    Never,
    /// It lasts until it is repaired, or for an optional duration.
    Perhaps,
    /// It needs a duration.
    Always,
}

impl Fault {
    /// The fault that opens every link.
    #[must_use]
    pub fn heal_all() -> Fault {
        Fault::Heal(NetworkLinks::default())
    }

    /// Whether it takes a duration.
    #[must_use]
    pub fn lasting(&self) -> Lasting {
        match self {
            Fault::Cut(_)
            | Fault::Reject(_)
            | Fault::Partition(_)
            | Fault::Network(..)
            | Fault::Pause(_)
            | Fault::SlowCpu(..)
            | Fault::Drift(..)
            | Fault::SlowDisk(..)
            | Fault::StallDisk(_)
            | Fault::Hostile(..) => Lasting::Perhaps,
            Fault::Stall(_) => Lasting::Always,
            Fault::Heal(_)
            | Fault::Calm(_)
            | Fault::Crash(..)
            | Fault::Restart(..)
            | Fault::HalfOpen(_)
            | Fault::Reset(_)
            | Fault::Jump(..)
            | Fault::FailDisk(_)
            | Fault::FlipBit(_)
            | Fault::Join(_)
            | Fault::Ask(..)
            | Fault::Mend(_)
            | Fault::Resume(_) => Lasting::Never,
        }
    }

    /// Whether it is a repair, a join or a command rather than a failure.
    #[must_use]
    pub fn is_benign(&self) -> bool {
        matches!(
            self,
            Fault::Heal(_)
                | Fault::Calm(_)
                | Fault::Restart(..)
                | Fault::Resume(_)
                | Fault::Join(_)
                | Fault::Ask(..)
                | Fault::Mend(_)
        )
    }

    /// The nodes that it names.
    #[must_use]
    pub fn names(&self) -> Vec<Who> {
        let mut names = Vec::new();
        self.clone().retain(|who| {
            names.push(*who);
            true
        });
        names
    }

    /// Whether it asks to admit this node, which must have been a member before.
    #[must_use]
    pub fn admits(&self, node: u64) -> bool {
        matches!(self, Fault::Ask(_, NodeCommand::AdmitNode(it)) if *it == node)
    }

    /// Whether it is about the process or the machine of this node, and not only its links.
    #[must_use]
    pub fn needs_process_of(&self, node: u64) -> bool {
        self.admits(node) || !self.is_of_network() && self.names().contains(&Who::Node(node))
    }

    /// Whether it concerns links, and no process or machine.
    #[must_use]
    pub fn is_of_network(&self) -> bool {
        matches!(
            self,
            Fault::Cut(_)
                | Fault::Reject(_)
                | Fault::Heal(_)
                | Fault::Partition(_)
                | Fault::Network(..)
                | Fault::Calm(_)
                | Fault::HalfOpen(_)
                | Fault::Reset(_)
                | Fault::Stall(_)
        )
    }

    /// Calls `keep` on each node that the fault names, and removes those that it rejects. Returns
    /// whether anything is left of the fault.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut Who) -> bool) -> bool {
        match self {
            Fault::Cut(links)
            | Fault::Reject(links)
            | Fault::Heal(links)
            | Fault::Network(links, _)
            | Fault::Calm(links)
            | Fault::HalfOpen(links)
            | Fault::Reset(links)
            | Fault::Stall(links) => links.retain(keep),
            Fault::Partition(groups) => {
                for group in groups {
                    group.retain_mut(|member| match member {
                        PartitionMember::One(who) => keep(who),
                        PartitionMember::Others(_) | PartitionMember::Rest => true,
                    });
                }
                true
            }
            Fault::Restart(None, _) => true,
            Fault::Restart(Some(who), _)
            | Fault::Crash(who, _)
            | Fault::Pause(who)
            | Fault::Resume(who)
            | Fault::SlowCpu(who, _)
            | Fault::Drift(who, _)
            | Fault::Jump(who, _)
            | Fault::SlowDisk(who, _)
            | Fault::StallDisk(who)
            | Fault::FailDisk(who)
            | Fault::FlipBit(who)
            | Fault::Join(who)
            | Fault::Ask(who, _)
            | Fault::Hostile(who, _) => keep(who),
            Fault::Mend(core) => {
                core.retain_mut(keep);
                !core.is_empty()
            }
        }
    }
}
