//! The kinds of faults, and of what mends them.

use super::{Change, Fate, Moment, NetworkLinks, PartitionMember, Who};
use crate::span::Span;

/// What goes wrong, or is mended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing gets along these ways; what was under way is held until they heal.
    Cut(NetworkLinks),
    /// These ways open again.
    Heal(NetworkLinks),
    /// Groups that hear only themselves; a node in no group hears nobody.
    Partition(Vec<Vec<PartitionMember>>),
    /// The quality of these ways changes.
    Network(NetworkLinks, Change),
    /// The quality of these ways is again what it was at the beginning.
    Calm(NetworkLinks),
    /// A process ends without a word.
    Crash(Who, Crash),
    /// A crashed process is started again; every one, if none is named.
    Restart(Option<Who>, Return),
    /// The connections along these ways are forgotten between their ends: what is sent over them
    /// vanishes, and nobody is told.
    HalfOpen(NetworkLinks),
    /// The connections along these ways break, at both ends.
    Reset(NetworkLinks),
    /// What is under way along these ways is held, and delivered at once in the end.
    Stall(NetworkLinks),
    /// A process stands still, then catches up with everything that came meanwhile.
    Pause(Who),
    /// A paused process goes on.
    Resume(Who),
    /// Each event costs a node so much time, and the next ones wait.
    SlowCpu(Who, Span),
    /// A node's clock runs this many millionths faster, or slower if negative.
    Drift(Who, i64),
    /// A node's clock jumps ahead.
    Jump(Who, Span),
    /// A node's syncs take so much longer.
    SlowDisk(Who, Span),
    /// No sync of a node completes.
    StallDisk(Who),
    /// A node's next sync fails; the node has halted for good then.
    FailDisk(Who),
    /// One bit of a node's log flips, somewhere before its last record.
    FlipBit(Who),
    /// A node is started for the first time, or again after it left.
    Join(Who),
    /// A node is asked something.
    Ask(Who, Question),
    /// A node turns hostile: its messages are altered on the way out, and it sends forged ones.
    Hostile(Who, Hostile),
    /// These nodes run, their machines are well, and the ways between them are open and calm; what
    /// troubles the others stays. If they are a majority of the voters, they must go on.
    Mend(Vec<Who>),
}

/// How a process ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Crash {
    /// When exactly.
    pub moment: Moment,
    /// What its disk keeps.
    pub fate: Fate,
    /// Its machine is gone with it: the others' connections learn nothing, and new ones hang.
    pub silent: bool,
    /// Started again so long after it crashed.
    pub restart: Option<Span>,
}

impl Crash {
    /// The process ends alone: its disk keeps everything that it was given.
    #[must_use]
    pub fn orderly(restart: Option<Span>) -> Crash {
        Crash {
            fate: Fate::Kept,
            restart,
            ..Crash::default()
        }
    }
}

/// How a process comes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Return {
    /// What its disk has kept, if other than the crash said.
    pub fate: Option<Fate>,
    /// It listens at a new address.
    pub moved: bool,
    /// It is of the oldest build, which knows the first feature level only.
    pub older: bool,
}

/// What a hostile peer is to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hostile {
    /// A member without a vote.
    Member,
    /// A node that the leader is asked to remove at that moment.
    Removed,
    /// The holder of a copy of this node's key.
    CopyOf(u64),
    /// A client of the node, which itself is honest.
    Client,
}

/// What a node may be asked: the commands of its host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// To leave; its process ends when it has.
    Leave,
    /// To hand leadership over, to this node or to the best one.
    Transfer(Option<u64>),
    /// To make this node a voter.
    AddVoter(u64),
    /// To make this node a learner.
    RemoveVoter(u64),
    /// To raise the feature level to this one.
    RaiseLevel(u8),
    /// Whom it knows.
    Members,
    /// Its standing.
    Status,
    /// Who holds a role.
    Role(String),
    /// To give a role to this node, if it is still held under this epoch; without one, under the
    /// epoch that the asked node knows.
    Grant(String, u64, Option<u64>),
    /// To take a role from its holder, on the same condition.
    Release(String, Option<u64>),
    /// What a register holds.
    Read(String),
    /// To write a register under the role `primary`: the key and the value.
    Write(String, String),
    /// To restart all members that it knows alive, one after the other.
    RollingRestart,
    /// To put a command that changes nothing through the log.
    Barrier,
    /// To write a key of its own state.
    SetState(String, String),
    /// To delete a key of its own state.
    DeleteState(String),
    /// What nodes wrote about themselves, under keys that begin so.
    ReadState(String),
}

/// Whether a fault can end by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasting {
    /// It is over as soon as it has happened.
    Never,
    /// It lasts until it is mended, or for a while.
    Perhaps,
    /// It lasts for a while that must be said.
    Always,
}

impl Fault {
    /// Every way opens.
    #[must_use]
    pub fn heal_all() -> Fault {
        Fault::Heal(NetworkLinks::default())
    }

    /// Whether it can end by itself.
    #[must_use]
    pub fn lasting(&self) -> Lasting {
        match self {
            Fault::Cut(_)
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

    /// Whether it mends something rather than breaks it.
    #[must_use]
    pub fn mends(&self) -> bool {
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

    /// The nodes it strikes or mends.
    #[must_use]
    pub fn names(&self) -> Vec<Who> {
        let mut names = Vec::new();
        self.clone().retain(|who| {
            names.push(*who);
            true
        });
        names
    }

    /// Whether it concerns links, and no process or machine.
    #[must_use]
    pub fn is_of_network(&self) -> bool {
        matches!(
            self,
            Fault::Cut(_)
                | Fault::Heal(_)
                | Fault::Partition(_)
                | Fault::Network(..)
                | Fault::Calm(_)
                | Fault::HalfOpen(_)
                | Fault::Reset(_)
                | Fault::Stall(_)
        )
    }

    /// Asks `keep` about each node that the fault strikes or mends, and removes those it refuses.
    /// Returns whether anything is left of the fault.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut Who) -> bool) -> bool {
        match self {
            Fault::Cut(links)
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
