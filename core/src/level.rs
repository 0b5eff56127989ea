//! The feature level: which features of its builds the cluster may use.
//!
//! While a cluster is upgraded node by node, builds of two versions work together, and the newer
//! ones must not send messages or entries that the older ones cannot decode. So the control state
//! holds a *level*, equal on all nodes. A feature that other nodes must understand is used only at
//! the level that introduces it. An operator raises the level when every node is upgraded and no
//! rollback is planned.
//!
//! Each build supports a range of levels, and each node announces its range to the other members.
//! The level is not the wire version. The two ends of each connection negotiate that version, and
//! it defines the byte layout. The level applies to the whole cluster, and defines which requests
//! are allowed.
//!
//! * I1: the level in force only rises, and to exactly the requested level.
//! * I2: a node acts on a log only while it supports the level in force: it halts rather than skip
//!   entries that it would misread.
//!
//! Deliberately absent: lowering the level. Data that was written at a level may be unreadable
//! below it.

use core::fmt;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// A feature level. The constants say what each one adds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Level(pub u8);

impl Level {
    /// The level that every build supports. A control log starts at this level.
    pub const FIRST: Level = Level(1);
    /// Nodes that do not lead ask the leader for the read index of a linearizable read.
    pub const FORWARDED_READS: Level = Level(2);
}

impl Default for Level {
    fn default() -> Level {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.0)
    }
}

/// The levels that a build supports, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LevelRange {
    /// The lowest level at which the build can work.
    pub min: Level,
    /// The highest level to which its cluster may be raised.
    pub max: Level,
}

impl LevelRange {
    /// The levels that this build supports.
    pub const OURS: LevelRange = LevelRange {
        min: Level::FIRST,
        max: Level::FORWARDED_READS,
    };
    /// The levels of a build that announces no range.
    pub const FIRST: LevelRange = LevelRange {
        min: Level::FIRST,
        max: Level::FIRST,
    };

    /// Whether the build supports this level.
    #[must_use]
    pub fn contains(self, level: Level) -> bool {
        (self.min..=self.max).contains(&level)
    }

    /// Why a build with these levels cannot work while `level` is in force, if it cannot.
    #[must_use]
    pub fn incompatibility_with(self, level: Level) -> Option<Incompatible> {
        let knows = self;
        (!self.contains(level)).then_some(Incompatible { level, knows })
    }
}

impl fmt::Display for LevelRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.min == self.max {
            true => write!(f, "{}", self.min),
            false => write!(f, "levels {} to {}", self.min.0, self.max.0),
        }
    }
}

/// A build cannot work in a cluster, because it does not support the level in force there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[error(
    "{level} is in force in the cluster, and the node's build knows {knows}: start a build that \
     knows it"
)]
pub struct Incompatible {
    /// The level in force.
    pub level: Level,
    /// The levels that the build supports.
    pub knows: LevelRange,
}

/// Why the level is not raised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum RaiseRefused {
    /// The requested level or a higher one is in force, and a level is never lowered.
    #[error("{0} is in force, and never lowered")]
    InForce(Level),
    /// The leader's own build does not support the requested level.
    #[error("the leader's build knows {0}")]
    Unknown(LevelRange),
    /// This leader has not been connected to a voter yet, and does not know which levels it
    /// supports.
    #[error("{0} votes and was not connected yet: start it, or demote it")]
    Unconnected(NodeId),
    /// A voter, or a member that may be alive, does not support the requested level.
    #[error("the build of {node} knows {knows}: upgrade it, or remove it from the cluster")]
    Unsupported {
        /// The voter or member.
        node: NodeId,
        /// The levels that its build supports.
        knows: LevelRange,
    },
}
