//! What membership reports to the rest of the node: member events and diagnostics.

use core::net::SocketAddr;

use super::Member;
use super::message::{Evidence, Reason};
use crate::id::{Incarnation, NodeId, Peer};

/// A change of the member list. Events about one node alternate: `Left` or `Died` of the old boot
/// always precedes `Joined` of the new one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberEvent {
    /// A node is now a live member.
    Joined(Member),
    /// It is suspected.
    Suspected {
        /// The suspected boot.
        peer: Peer,
        /// The accuser and the confirmers.
        evidence: Evidence,
    },
    /// It is alive after all.
    Refuted {
        /// The boot that refuted.
        peer: Peer,
    },
    /// It is declared dead.
    Died {
        /// The dead boot.
        peer: Peer,
        /// The accuser and the confirmers.
        evidence: Evidence,
    },
    /// It left by itself, or a newer boot of it was seen.
    Left {
        /// The boot that ended.
        peer: Peer,
    },
    /// It listens elsewhere now. After a lie or its correction, it may be its zone or its being a
    /// witness that has changed instead.
    Moved {
        /// The boot that moved.
        peer: Peer,
        /// Its new address.
        address: SocketAddr,
    },
}

impl MemberEvent {
    /// The member it is about.
    #[must_use]
    pub fn peer(&self) -> Peer {
        match self {
            MemberEvent::Joined(member) => member.peer(),
            MemberEvent::Suspected { peer, .. }
            | MemberEvent::Refuted { peer }
            | MemberEvent::Died { peer, .. }
            | MemberEvent::Left { peer }
            | MemberEvent::Moved { peer, .. } => *peer,
        }
    }
}

/// Diagnostics of membership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// This node was suspected and has refuted it.
    Refuting {
        /// The member that suspected this node.
        accuser: Option<NodeId>,
        /// The new incarnation.
        incarnation: Incarnation,
    },
    /// This node was declared dead too often recently, and waits before it refutes.
    FlapDamped {
        /// The member that suspected this node.
        accuser: Option<NodeId>,
    },
    /// A member does not let us in.
    JoinRejected {
        /// The member that rejects this node.
        by: NodeId,
        /// Why it does.
        reason: Reason,
    },
    /// A message broke a rule; it was ignored.
    PeerFault {
        /// Who sent it.
        from: NodeId,
        /// What was wrong.
        fault: PeerFault,
    },
}

/// What a peer did wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerFault {
    /// More than `UPDATES_MAX` updates in one message.
    TooManyUpdates,
    /// More members than `MEMBERS_MAX`.
    TooManyMembers,
    /// An acknowledgement nobody asked for.
    UnexpectedAck,
    /// An incarnation that its node can hardly have reached since it was last heard of.
    IncarnationLeap,
    /// A comparison of tables with other parts than ours.
    MalformedSync,
}
