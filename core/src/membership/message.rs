//! The messages of the membership protocol. Each message is a struct of its own, so that the frame
//! header names its type and the codec never meets an unknown variant.

use alloc::vec::Vec;
use core::fmt;
use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::id::{Incarnation, LogIndex, NodeId, Peer, Zone};
use crate::level::{Incompatible, LevelRange};

/// The most updates one message carries. Bounds the work that a peer can cause per message: the
/// longest update has about 200 bytes, so no message exceeds 64 KiB and no update is too large for
/// one. When many nodes join at once, fewer and longer messages mean fewer connections to random
/// members.
pub const UPDATES_MAX: usize = 256;

/// The most confirmations beside the accuser's.
pub const CONFIRMATIONS_MAX: usize = 3;

/// The members that got no answer from a suspect.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Evidence {
    /// The member whose probe failed first.
    pub accuser: NodeId,
    /// Members that confirmed it independently: relays without an answer from the target, or
    /// members whose own probe failed.
    pub confirmations: Vec<NodeId>,
    /// The accuser's local health score, 0 is healthy; an unhealthy node suspects healthy ones.
    pub health: u8,
}

impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.accuser)?;
        for confirmer in &self.confirmations {
            write!(f, " and {confirmer}")?;
        }
        match self.health {
            0 => Ok(()),
            health => write!(f, " (the accuser's own health is {health})"),
        }
    }
}

impl Evidence {
    /// Evidence without confirmations.
    #[must_use]
    pub fn of(accuser: NodeId) -> Evidence {
        Evidence {
            accuser,
            confirmations: Vec::new(),
            health: 0,
        }
    }

    /// The accuser and all confirmers, each once.
    pub fn names(&self) -> impl Iterator<Item = NodeId> {
        let more = self.confirmations.iter().take(CONFIRMATIONS_MAX).copied();
        let more = more.enumerate().filter(|(at, name)| {
            *name != self.accuser && !self.confirmations[..*at].contains(name)
        });
        core::iter::once(self.accuser).chain(more.map(|(_, name)| name))
    }

    /// Whether `node` is the accuser or a confirmer.
    pub(super) fn is_by(&self, node: NodeId) -> bool {
        self.names().any(|name| name == node)
    }
}

/// The state of a member, in the order of the SWIM lattice at one incarnation (SWIM §4.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum State {
    /// Not suspected of having failed.
    Alive,
    /// Did not answer; may refute.
    Suspect,
    /// Declared dead; comes back only with a higher incarnation.
    Dead,
    /// Left voluntarily; comes back only with a higher incarnation.
    Left,
}

impl State {
    /// True for `Alive`, and for `Suspect`, since a suspect may still refute.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, State::Alive | State::Suspect)
    }
}

/// The state of one member, as the sender knows it: the unit of dissemination.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Update {
    /// The member it is about.
    pub node: NodeId,
    /// The incarnation it is about.
    pub incarnation: Incarnation,
    /// The state of the member in that incarnation.
    pub state: State,
    /// Where the member listens.
    pub address: SocketAddr,
    /// Its failure domain.
    pub zone: Option<Zone>,
    /// It votes but holds no application data.
    pub is_witness: bool,
    /// Which feature levels its build knows.
    pub levels: LevelRange,
    /// The accuser and the confirmers, for `Suspect` and `Dead`.
    pub evidence: Option<Evidence>,
}

impl Update {
    /// The boot that it is about.
    pub(super) fn peer(&self) -> Peer {
        let (node, boot) = (self.node, self.incarnation.boot());
        Peer { node, boot }
    }
}

/// The messages of the membership protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// A direct probe (SWIM §3.1).
    Ping(Ping),
    /// The answer to a probe.
    Ack(Ack),
    /// A request for an indirect probe. (SWIM §3.1)
    PingReq(PingReq),
    /// A relay's negative answer: "the target did not answer me either, but I am alive" (Lifeguard
    /// §IV-A).
    Nack(Nack),
    /// One page of the sender's member list. Requests the receiver's whole list in return.
    Join(Join),
    /// One page of the answer to `Join`.
    JoinReply(JoinReply),
    /// Updates on their own, between probes.
    Gossip(Gossip),
    /// The sender's fingerprints, after it has found that the two member lists differ.
    Sync(Sync),
    /// The sender's entries in the parts that differ.
    SyncReply(SyncReply),
    /// The receiver may not join. The connection closes after this message.
    JoinRejected(JoinRejected),
}

impl Message {
    /// The updates it carries.
    #[must_use]
    pub fn updates(&self) -> &[Update] {
        match self {
            Message::Ping(ping) => &ping.updates,
            Message::Ack(ack) => &ack.updates,
            Message::PingReq(request) => &request.updates,
            Message::Nack(_) | Message::JoinRejected(_) => &[],
            Message::Join(join) => &join.updates,
            Message::JoinReply(reply) => &reply.updates,
            Message::Gossip(gossip) => &gossip.updates,
            Message::Sync(sync) => &sync.updates,
            Message::SyncReply(reply) => &reply.updates,
        }
    }

    /// Drops the updates that `keeps` does not accept.
    pub fn retain_updates(&mut self, keeps: impl FnMut(&Update) -> bool) {
        match self {
            Message::Ping(Ping { updates, .. })
            | Message::Ack(Ack { updates, .. })
            | Message::PingReq(PingReq { updates, .. })
            | Message::Join(Join { updates, .. })
            | Message::JoinReply(JoinReply { updates, .. })
            | Message::Gossip(Gossip { updates })
            | Message::Sync(Sync { updates, .. })
            | Message::SyncReply(SyncReply { updates, .. }) => updates.retain(keeps),
            Message::Nack(_) | Message::JoinRejected(_) => {}
        }
    }
}

/// A probe.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ping {
    /// The prober's number for this probe.
    pub probe: u64,
    /// Piggybacked updates.
    pub updates: Vec<Update>,
}

/// The answer to a [`Ping`], or a relay's forwarding of one.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ack {
    /// The number of the probe it answers.
    pub probe: u64,
    /// The node that answered: the sender, or the target that the sender probed as a relay.
    pub alive: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The fingerprint of all live members the sender knows; see [`Sync`].
    pub fingerprint: u64,
    /// Piggybacked updates.
    pub updates: Vec<Update>,
}

/// A request to probe on the sender's behalf.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PingReq {
    /// The requester's number for this probe.
    pub probe: u64,
    /// The node to probe.
    pub target: NodeId,
    /// Piggybacked updates.
    pub updates: Vec<Update>,
}

/// A relay got no answer from the target in time.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Nack {
    /// The requester's number of the probe.
    pub probe: u64,
}

/// The opening of a full exchange. Large clusters send several, all but the last with `more`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Join {
    /// The sender's member list, its own entry included.
    pub updates: Vec<Update>,
    /// Another page follows.
    pub more: bool,
}

/// The answering half of a full exchange.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JoinReply {
    /// The sender's member list, its own entry included.
    pub updates: Vec<Update>,
    /// Another page follows.
    pub more: bool,
}

/// Updates without a probe.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Gossip {
    /// The updates.
    pub updates: Vec<Update>,
}

/// Opens a comparison of two member lists, after an [`Ack`] showed different fingerprints.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Sync {
    /// The fingerprint of each of the `PARTS` of the sender's table.
    pub parts: Vec<u64>,
    /// Updates about the receiver that it may have to refute.
    pub updates: Vec<Update>,
}

/// One page of the sender's entries in the parts that differ.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SyncReply {
    /// One bit per part that differs.
    pub parts: u64,
    /// The receiver is asked for its own entries in those parts.
    pub asks: bool,
    /// The sender's entries in those parts.
    pub updates: Vec<Update>,
    /// Another page follows.
    pub more: bool,
}

/// Why a member rejects a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// Another live process uses the same node id, and was first.
    #[error(
        "a live process at {by} uses the same node id; give this node a certificate with another \
         id, or stop the other"
    )]
    NameTaken {
        /// Where it listens.
        by: SocketAddr,
    },
    /// The node was removed by the control log.
    #[error(
        "the node was removed from the cluster (log entry {at}); add_node on a member admits it \
         again"
    )]
    Removed {
        /// The entry that removed it.
        at: LogIndex,
    },
    /// The node's build does not know the feature level in force.
    #[error("{0}")]
    Level(Incompatible),
}

/// The answer to a node that may not join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct JoinRejected {
    /// The reason for which the node may not join.
    pub reason: Reason,
}
