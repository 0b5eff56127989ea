//! Diagnostics as values: adapters turn them into log lines, the simulator into its trace, tests
//! assert on them.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::net::SocketAddr;

use crate::control::sessions::Bucket;
use crate::durable::snapshot_encoding::SnapshotError;
use crate::health::{LinkHealth, LinkState, PartitionStatus};
use crate::id::{Epoch, Incarnation, LogIndex, NodeId, Peer, RoleName};
use crate::level::{Incompatible, Level};
use crate::membership::{self, MemberEvent};
use crate::voters::Voters;
use crate::wire::DecodeError;
use crate::{gossip, placement, raft, sessions, transaction};

/// Buckets that are placed in one step. Each may have thousands of sessions to queue for copying.
const PLACED_PER_STEP: usize = 8;

/// Something an operator may want to know.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// The boot record is durable: the node may send, and connections may be accepted.
    Started {
        /// The incarnation it starts with.
        incarnation: Incarnation,
    },
    /// The member list changed.
    Member(MemberEvent),
    /// The net change of the member list since the last view.
    View(membership::View),
    /// Diagnostics of membership.
    Membership(membership::Notice),
    /// Term, role or leader changed.
    Leadership(raft::SoftState),
    /// The voters have changed: this is the last configuration in this node's log.
    Voters(Voters),
    /// Diagnostics of consensus.
    Raft(raft::Notice),
    /// The partition status of the cluster, as this node sees it, changed.
    Partition(PartitionStatus),
    /// State that nodes publish about themselves changed.
    State(gossip::StateEvent),
    /// A message of gossip broke a rule; it was ignored.
    GossipFault {
        /// The sender, which may only have relayed it.
        from: NodeId,
        /// What was wrong.
        fault: gossip::PeerFault,
    },
    /// A role was granted, released or deleted in the control log.
    RoleChanged {
        /// The role that has changed.
        role: RoleName,
        /// Its new holder.
        holder: Option<Peer>,
        /// The epoch in force.
        epoch: Epoch,
    },
    /// Placement: nodes that drain and restart, advice in a partition.
    Placement(placement::Notice),
    /// A node that has not joined sent a message that only members may send.
    NotAdmitted {
        /// The sender, whose message was dropped.
        node: NodeId,
    },
    /// The control log has removed a node.
    Removed {
        /// The removed node.
        node: NodeId,
        /// The entry that removed it.
        at: LogIndex,
    },
    /// This feature level is in force from here on.
    LevelRaised {
        /// The new level.
        level: Level,
    },
    /// These buckets of sessions have another owner, backup or target. They are in the order of
    /// the log, and one may occur several times.
    SessionsPlaced(Vec<(u16, Bucket)>),
    /// Each of these coordinators now commits transactions only under the given epoch or a later
    /// one. Its uncommitted transactions of earlier epochs are aborted.
    Coordinators(Vec<(Peer, Epoch)>),
    /// A node is rejected: its build does not support the feature level in force.
    Incompatible {
        /// The rejected node.
        node: NodeId,
        /// The level in force, and the levels that the node supports.
        incompatible: Incompatible,
    },
    /// A link became better or worse.
    Link(Box<LinkHealth>),
    /// The messages of the hosts take another route to a node.
    Route {
        /// The node that the route leads to.
        node: NodeId,
        /// The member that forwards them; `None` when they go directly.
        relay: Option<NodeId>,
    },
    /// This node has lost its last route to a member, or that no longer holds.
    Reachability {
        /// The member.
        node: NodeId,
        /// False while it is alive, and reached neither directly nor through a relay.
        has_route: bool,
    },
    /// A connection to a node is in use. It may replace another one, without a disconnection.
    LinkUp {
        /// The other end.
        peer: Peer,
        /// Its address.
        address: SocketAddr,
    },
    /// The last connection to a node is gone.
    LinkDown {
        /// The other end.
        peer: Peer,
    },
    /// A committed entry does not decode: it was written by a newer version. It is skipped.
    UnknownEntry {
        /// The index of the entry.
        index: LogIndex,
        /// Why it does not decode.
        error: DecodeError,
    },
    /// A leader sent a state that this version cannot read. Without it this node falls behind.
    UnreadableSnapshot {
        /// The leader that sent it.
        from: NodeId,
        /// The last entry that the snapshot covers.
        index: LogIndex,
        /// Why it cannot be read.
        error: SnapshotError,
    },
    /// The disk has not confirmed a write for too long.
    DiskStalled,
    /// Messages to a node were dropped because no connection came up in time, or too many were
    /// waiting.
    OutboxDropped {
        /// The node that the messages were for.
        to: NodeId,
        /// How many messages were dropped.
        messages: usize,
    },
}

impl Notice {
    /// The latest boot of a node that will answer no request, because it has died or is removed.
    /// The driver passes it to [`Traffic::on_dead`](crate::transport::Traffic::on_dead).
    #[must_use]
    pub fn lost_peer(&self) -> Option<Peer> {
        if let Notice::Member(MemberEvent::Died { peer, .. }) = *self {
            Some(peer)
        } else if let Notice::Removed { node, .. } = *self {
            let boot = u64::MAX;
            Some(Peer { node, boot })
        } else {
            None
        }
    }

    /// A short stable name, for log lines and counters.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Notice::Started { .. } => "started",
            Notice::Member(MemberEvent::Joined(_)) => "member_joined",
            Notice::Member(MemberEvent::Suspected { .. }) => "member_suspected",
            Notice::Member(MemberEvent::Refuted { .. }) => "member_refuted",
            Notice::Member(MemberEvent::Died { .. }) => "member_died",
            Notice::Member(MemberEvent::Left { .. }) => "member_left",
            Notice::Member(MemberEvent::Moved { .. }) => "member_moved",
            Notice::View(_) => "view_changed",
            Notice::Membership(membership::Notice::Refuting { .. }) => "refuting",
            Notice::Membership(membership::Notice::FlapDamped { .. }) => "flap_damped",
            Notice::Membership(membership::Notice::PeerFault { .. }) => "membership_peer_fault",
            Notice::Membership(membership::Notice::JoinRejected { .. }) => "join_rejected",
            Notice::Leadership(_) => "leadership",
            Notice::Raft(raft::Notice::RoleChanged { .. }) => "raft_role_changed",
            Notice::Raft(raft::Notice::ElectionRepeated { .. }) => "election_repeated",
            Notice::Raft(raft::Notice::TransferBegun { .. }) => "transfer_begun",
            Notice::Raft(raft::Notice::Removed { .. }) => "leader_removed",
            Notice::Raft(raft::Notice::SnapshotTaken { .. }) => "snapshot_taken",
            Notice::Raft(raft::Notice::SnapshotInstalled { .. }) => "snapshot_installed",
            Notice::Raft(raft::Notice::Rebuilding { .. }) => "rebuilding",
            Notice::Raft(raft::Notice::Rebuilt { .. }) => "rebuilt",
            Notice::Raft(raft::Notice::Bootstrapped) => "bootstrapped",
            Notice::Raft(raft::Notice::Waiting(_)) => "waiting",
            Notice::Voters(_) => "voters_changed",
            Notice::Raft(raft::Notice::TransferEnded { .. }) => "transfer_ended",
            Notice::Raft(raft::Notice::PeerFault { .. }) => "raft_peer_fault",
            Notice::Partition(PartitionStatus::Whole) => "partition_healed",
            Notice::Partition(_) => "partitioned",
            Notice::State(gossip::StateEvent::Changed { .. }) => "state_changed",
            Notice::State(gossip::StateEvent::Forgotten { .. }) => "state_forgotten",
            Notice::GossipFault { .. } => "gossip_peer_fault",
            Notice::RoleChanged { .. } => "role_changed",
            Notice::Placement(placement::Notice::Drained { .. }) => "drained",
            Notice::Placement(placement::Notice::Restart(_)) => "rolling_restart",
            Notice::Placement(placement::Notice::FailedOver(_)) => "failed_over",
            Notice::Placement(placement::Notice::Advice { .. }) => "split_brain_advice",
            Notice::NotAdmitted { .. } => "node_not_admitted",
            Notice::Removed { .. } => "node_removed",
            Notice::LevelRaised { .. } => "level_raised",
            Notice::SessionsPlaced(_) => "sessions_placed",
            Notice::Coordinators(_) => "coordinators",
            Notice::Incompatible { .. } => "node_incompatible",
            Notice::Link(link) if link.state == LinkState::Good => "link_recovered",
            Notice::Link(_) => "link_degraded",
            Notice::Route { .. } => "route_changed",
            Notice::Reachability { .. } => "reachability_changed",
            Notice::LinkUp { .. } => "link_up",
            Notice::LinkDown { .. } => "link_down",
            Notice::UnknownEntry { .. } => "unknown_entry",
            Notice::UnreadableSnapshot { .. } => "unreadable_snapshot",
            Notice::DiskStalled => "disk_stalled",
            Notice::OutboxDropped { .. } => "outbox_dropped",
        }
    }

    /// What a driver passes on to its [`Transactions`](transaction::Transactions).
    #[must_use]
    pub fn for_transactions(&self) -> Option<transaction::Input> {
        if let Notice::Member(MemberEvent::Died { peer, .. } | MemberEvent::Left { peer }) = self {
            Some(transaction::Input::Gone(*peer))
        } else if let Notice::Coordinators(epochs) = self {
            Some(transaction::Input::Coordinators(epochs.clone()))
        } else if let Notice::LinkUp { peer, .. } = self {
            Some(transaction::Input::Connected(peer.node))
        } else if let Notice::Reachability { node, has_route } = *self {
            Some(transaction::Input::Reachability { node, has_route })
        } else {
            None
        }
    }

    /// What a driver passes on to its [`Sessions`](sessions::Sessions).
    #[must_use]
    pub fn for_sessions(&self) -> Vec<sessions::Input> {
        if let Notice::SessionsPlaced(buckets) = self {
            let steps = buckets.chunks(PLACED_PER_STEP);
            Vec::from_iter(steps.map(|it| sessions::Input::Placed(it.to_vec())))
        } else if let Notice::LinkUp { peer, .. } = self {
            Vec::from([sessions::Input::Connected(peer.node)])
        } else {
            Vec::new()
        }
    }
}
