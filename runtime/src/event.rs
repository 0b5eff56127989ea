//! The events of the cluster, for subscribers. They never delay the node: a slow subscriber misses
//! events, and learns how many.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use async_broadcast::{InactiveReceiver, Receiver, RecvError, Sender, TryRecvError};
use futures_lite::{Stream, StreamExt};
use quorate_core::balance::HotSpot;
use quorate_core::control::RestartPlan;
use quorate_core::gossip;
use quorate_core::health::{LinkHealth, LinkState, PartitionStatus};
use quorate_core::id::{Epoch, LogIndex, MachineName, NodeId, Peer, RoleName, Term};
use quorate_core::level::{Incompatible, Level};
use quorate_core::membership::{self, Evidence, Member, MemberEvent, Reason, View};
use quorate_core::notice::Notice;
use quorate_core::payload::Payload;
use quorate_core::placement::split::{Strategy, Verdict};
use quorate_core::placement::{self, Failover};
use quorate_core::raft::{self, Waiting};
use quorate_core::time::Time;
use quorate_core::voters::Voters;

use crate::discovery::sources::SeedName;
use crate::peer_refusal::PeerRefusal;

/// Events a subscriber may fall behind before it misses some.
const BACKLOG: usize = 1024;

/// A change in the cluster or in this node, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// A node is now a live member.
    Joined(Member),
    /// A member is suspected of having failed.
    Suspected {
        /// The suspected member.
        peer: Peer,
        /// The accuser, the confirmations, and the accuser's local health score.
        evidence: Evidence,
    },
    /// A suspected member has proved to be alive.
    Refuted {
        /// The member that refuted the suspicion.
        peer: Peer,
    },
    /// A member is declared dead.
    Died {
        /// The dead member.
        peer: Peer,
        /// The accuser, the confirmations, and the accuser's local health score.
        evidence: Evidence,
    },
    /// A member left, or a newer boot of it was seen.
    Left {
        /// The boot of the node that left.
        peer: Peer,
    },
    /// A member has a new address. It is also reported, with the old address, when a false claim
    /// about the member's zone or witness flag arrives or is corrected.
    Moved {
        /// The member that moved.
        peer: Peer,
        /// The new address.
        address: SocketAddr,
    },
    /// The net change of the member list since the last view, so that a host can react once to ten
    /// crashes instead of ten times. It is sent when nothing has changed for one probe period (two
    /// after four or more deaths) and no member is suspected, and at the latest ten periods after
    /// the first change.
    ViewChanged(View),
    /// The leader changed, or no leader is known now. A learner keeps naming its leader, even after
    /// that node has stepped down, until it is declared dead or another node leads. Use
    /// [`Status::has_quorum`](crate::Status::has_quorum) to see whether the leader still leads.
    LeaderChanged {
        /// The current Raft term.
        term: Term,
        /// The new leader, if this node knows one.
        leader: Option<NodeId>,
    },
    /// This node takes no part in decisions yet, because not all nodes that bootstrap the cluster
    /// have been reached, or because its disk was lost. `Display` says what to do.
    Waiting(Waiting),
    /// The voters changed, according to the latest entry in this node's log. During a
    /// joint-consensus change there are two sets.
    VotersChanged(Voters),
    /// A role changed hands, or was deleted. A node that starts or catches up may report past
    /// changes, and skips those in its own snapshot. So read the roles after you subscribe, and act
    /// only under a [`HeldRole`](crate::HeldRole).
    RoleChanged {
        /// The name of the role.
        role: RoleName,
        /// The new holder; `None` if no node holds the role.
        holder: Option<Peer>,
        /// The epoch that began with this change.
        epoch: Epoch,
    },
    /// A failover finished: a new leader holds the roles placed on the leader. Reports how long
    /// each step took.
    FailedOver(Failover),
    /// This node took over sessions from a node that is gone, drains, or owns more than its share.
    SessionsMigrated {
        /// The number of sessions taken over.
        count: u64,
    },
    /// This node is draining, and no longer leads or holds a role. The event repeats if its turn in
    /// a rolling restart begins or ends while it drains.
    Drained {
        /// The log index of the rolling restart in which it is this node's turn, if any.
        restart: Option<LogIndex>,
    },
    /// A rolling restart made progress, or ended. A node that lags may miss the end: an event with
    /// another `id` means that the earlier restart has ended.
    Restart(RestartPlan),
    /// Advice on whether this node should keep serving during a partition, for hosts that would
    /// continue without a quorum. See `split_brain` in the configuration. A node may serve
    /// from its start, and only a change is reported, so the side that keeps serving gets no event.
    SplitBrain {
        /// Whether this node should stop, or may serve again. It is never `Wait`.
        verdict: Verdict,
        /// The strategy that produced the verdict.
        strategy: Strategy,
        /// The members that the strategy counts.
        members: BTreeSet<NodeId>,
        /// The members that this node reaches.
        reachable: BTreeSet<NodeId>,
        /// Whether this node has a quorum in the control log.
        has_quorum: bool,
    },
    /// The partition status changed, as this node sees it.
    PartitionChanged(PartitionStatus),
    /// A key in a node's gossip state was written or deleted.
    StateChanged {
        /// The node that owns the key.
        owner: Peer,
        /// The key that changed.
        key: String,
        /// The owner's version of the change.
        version: u64,
        /// The value; `None` when the key is deleted.
        value: Option<Payload>,
    },
    /// All keys of one boot of a node are dropped, because the node has restarted or has been gone
    /// for too long.
    StateForgotten {
        /// The node and boot that owned the keys.
        owner: Peer,
    },
    /// The control log has removed a node. That node itself may get only `JoinRejected`. After a
    /// start, the event repeats for each other node that is still removed, with the same `at`.
    Removed {
        /// The removed node.
        node: NodeId,
        /// The log index of the removal.
        at: LogIndex,
    },
    /// This node has applied a new feature level. Either the level was just raised, or the node is
    /// catching up with an earlier raise.
    LevelRaised {
        /// The new feature level.
        level: Level,
    },
    /// A node is rejected because its build does not support the feature level in force.
    Incompatible {
        /// The rejected node.
        node: NodeId,
        /// The mismatch between the node's build and the feature level.
        incompatible: Incompatible,
    },
    /// A member rejects this node, which keeps trying. That member may not know yet that a removed
    /// node was added again; once this node knows it, it reports no such rejection.
    JoinRejected {
        /// The member that rejected this node.
        by: NodeId,
        /// The reason for the rejection.
        reason: Reason,
    },
    /// A replicated state has halted on this node. The node itself and the other nodes keep
    /// running.
    StateHalted {
        /// The name of the replicated state.
        name: MachineName,
        /// What went wrong.
        reason: String,
    },
    /// The name of a seed does not resolve; the node keeps retrying. This is reported again only
    /// after the name has resolved in between.
    SeedUnresolved {
        /// The seed that failed to resolve.
        name: SeedName,
        /// The resolver's error message.
        reason: String,
    },
    /// The link to a peer is degraded or bad: it has become slower, or loses packets. It is bad at
    /// once when the peer is dead or unreachable.
    LinkDegraded(LinkHealth),
    /// The link with a peer is good again. Not sent when the peer has left or restarted meanwhile.
    LinkRecovered(LinkHealth),
    /// Host traffic to a node takes a new route: through a relay, because that is faster or the
    /// only route, or directly again.
    RouteChanged {
        /// The destination of the route.
        node: NodeId,
        /// The member that forwards; `None` for the direct route.
        relay: Option<NodeId>,
    },
    /// A connection to a node is in use. It may replace another one, without a disconnection.
    Connected {
        /// The other end.
        peer: Peer,
    },
    /// The last connection to a node is gone.
    Disconnected {
        /// The other end.
        peer: Peer,
    },
    /// A peer was refused, refused this node, or broke the protocol. At most one event per second
    /// is sent for each reason and address; `connections_refused` in the metrics counts all.
    PeerRefused {
        /// The peer's address.
        address: SocketAddr,
        /// The reason for the refusal.
        reason: PeerRefusal,
        /// The number of identical refusals since the last such event.
        repeats: u64,
    },
    /// A table or a key became hot, or cooled down: see [`HotSpot`]. Only the requests that this
    /// node routes are counted.
    HotSpot(HotSpot),
    /// This node's own certificate expires soon, or has expired.
    CertificateEnds {
        /// The time until it expires; zero if it has expired.
        left: Duration,
    },
    /// The disk has not confirmed a write for too long.
    DiskStalled,
    /// This node has halted permanently: its disk failed, one of its main tasks panicked, or its
    /// build does not support the feature level in force.
    Halted {
        /// What failed.
        reason: String,
    },
}

/// An event and when it happened, on this node's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimestampedEvent {
    /// The time of the event, on the clock of [`now`](crate::ClusterNetworkManager::now).
    pub at: Time,
    /// The event itself.
    pub event: ClusterEvent,
}

/// A subscriber fell behind and missed events.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{count} events were missed; read the current state instead")]
#[non_exhaustive]
pub struct Lagged {
    /// How many events were dropped before the next one.
    pub count: u64,
}

/// A subscription to cluster events. Also implements `Stream`.
#[derive(Debug)]
pub struct Events {
    receiver: Receiver<TimestampedEvent>,
}

impl Events {
    /// Waits for the next event. Returns `None` once the node has stopped. If the future is
    /// dropped, no event is lost.
    ///
    /// # Errors
    /// [`Lagged`] when this subscriber fell too far behind; the next call continues with the oldest
    /// event kept.
    pub async fn next(&mut self) -> Option<Result<TimestampedEvent, Lagged>> {
        StreamExt::next(self).await
    }

    /// Takes the buffered events without waiting.
    pub(crate) fn so_far(&mut self) -> impl Iterator<Item = ClusterEvent> {
        std::iter::from_fn(|| {
            loop {
                match self.receiver.try_recv() {
                    Ok(timestamped) => return Some(timestamped.event),
                    Err(TryRecvError::Overflowed(_)) => {}
                    Err(TryRecvError::Empty | TryRecvError::Closed) => return None,
                }
            }
        })
    }
}

impl Stream for Events {
    type Item = Result<TimestampedEvent, Lagged>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let next = ready!(Pin::new(&mut self.receiver).poll_recv(cx));
        Poll::Ready(match next {
            Some(Ok(timestamped)) => Some(Ok(timestamped)),
            Some(Err(RecvError::Overflowed(count))) => Some(Err(Lagged { count })),
            Some(Err(RecvError::Closed)) | None => None,
        })
    }
}

/// A change in a node's gossip state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateChange {
    /// A key was written or deleted.
    Changed {
        /// The node that owns the key.
        owner: Peer,
        /// The key that changed.
        key: String,
        /// The owner's version of the change.
        version: u64,
        /// The value; `None` when the key is deleted.
        value: Option<Payload>,
    },
    /// All keys of one boot of a node are dropped.
    Forgotten {
        /// The node and boot that owned the keys.
        owner: Peer,
    },
}

/// Watches the gossip keys that start with a prefix. Also implements `Stream`.
#[derive(Debug)]
pub struct StateWatch {
    events: Events,
    prefix: String,
}

impl StateWatch {
    pub(crate) fn new(events: Events, prefix: String) -> StateWatch {
        StateWatch { events, prefix }
    }

    /// Waits for the next change. Returns `None` once the node has stopped. If the future is
    /// dropped, no change is lost.
    ///
    /// # Errors
    /// [`Lagged`] when this watcher fell too far behind: read the state again. The missed events
    /// may or may not have concerned these keys.
    pub async fn next(&mut self) -> Option<Result<StateChange, Lagged>> {
        StreamExt::next(self).await
    }

    fn wanted(&self, event: ClusterEvent) -> Option<StateChange> {
        if let ClusterEvent::StateForgotten { owner } = event {
            return Some(StateChange::Forgotten { owner });
        }
        let ClusterEvent::StateChanged {
            owner,
            key,
            version,
            value,
        } = event
        else {
            return None;
        };
        key.starts_with(&self.prefix)
            .then_some(StateChange::Changed {
                owner,
                key,
                version,
                value,
            })
    }
}

impl Stream for StateWatch {
    type Item = Result<StateChange, Lagged>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(timestamped) = ready!(self.events.poll_next(cx)?) {
            if let Some(change) = self.wanted(timestamped.event) {
                return Poll::Ready(Some(Ok(change)));
            }
        }
        Poll::Ready(None)
    }
}

/// Publishes events to all subscribers.
#[derive(Clone, Debug)]
pub(crate) struct EventBus {
    sender: Sender<TimestampedEvent>,
    _keep_open: InactiveReceiver<TimestampedEvent>,
}

impl EventBus {
    pub(crate) fn new() -> EventBus {
        let (mut sender, receiver) = async_broadcast::broadcast(BACKLOG);
        sender.set_overflow(true);
        sender.set_await_active(false);
        EventBus {
            sender,
            _keep_open: receiver.deactivate(),
        }
    }

    pub(crate) fn subscribe(&self) -> Events {
        Events {
            receiver: self.sender.new_receiver(),
        }
    }

    /// Publishes an event without waiting: overflow drops the oldest event, and without subscribers
    /// nothing is kept.
    pub(crate) fn publish(&self, at: Time, event: ClusterEvent) {
        let _dropped = self.sender.try_broadcast(TimestampedEvent { at, event });
    }

    pub(crate) fn close(&self) {
        self.sender.close();
    }
}

/// Converts a notice of the core to an event, if subscribers receive it.
pub(crate) fn of_notice(notice: &Notice) -> Option<ClusterEvent> {
    match notice {
        Notice::Member(event) => Some(of_member_event(event)),
        Notice::View(view) => Some(ClusterEvent::ViewChanged(view.clone())),
        Notice::Leadership(soft_state) => Some(ClusterEvent::LeaderChanged {
            term: soft_state.term,
            leader: soft_state.leader,
        }),
        Notice::Voters(voters) => Some(ClusterEvent::VotersChanged(voters.clone())),
        Notice::RoleChanged {
            role,
            holder,
            epoch,
        } => Some(ClusterEvent::RoleChanged {
            role: role.clone(),
            holder: *holder,
            epoch: *epoch,
        }),
        Notice::Placement(notice) => Some(of_placement(notice)),
        Notice::Partition(status) => Some(ClusterEvent::PartitionChanged(status.clone())),
        Notice::State(event) => Some(of_state(event)),
        Notice::Removed { node, at } => Some(ClusterEvent::Removed {
            node: *node,
            at: *at,
        }),
        Notice::LevelRaised { level } => Some(ClusterEvent::LevelRaised { level: *level }),
        Notice::Incompatible { node, incompatible } => Some(ClusterEvent::Incompatible {
            node: *node,
            incompatible: *incompatible,
        }),
        Notice::Membership(membership::Notice::JoinRejected { by, reason }) => {
            Some(ClusterEvent::JoinRejected {
                by: *by,
                reason: *reason,
            })
        }
        Notice::Raft(raft::Notice::Waiting(waiting)) => {
            Some(ClusterEvent::Waiting(waiting.clone()))
        }
        Notice::Link(link) if link.state == LinkState::Good => {
            Some(ClusterEvent::LinkRecovered(**link))
        }
        Notice::Link(link) => Some(ClusterEvent::LinkDegraded(**link)),
        Notice::Route { node, relay } => Some(ClusterEvent::RouteChanged {
            node: *node,
            relay: *relay,
        }),
        Notice::LinkUp { peer, .. } => Some(ClusterEvent::Connected { peer: *peer }),
        Notice::LinkDown { peer } => Some(ClusterEvent::Disconnected { peer: *peer }),
        Notice::DiskStalled => Some(ClusterEvent::DiskStalled),
        Notice::Started { .. }
        | Notice::Membership(_)
        | Notice::Raft(_)
        | Notice::GossipFault { .. }
        | Notice::NotAdmitted { .. }
        | Notice::SessionsPlaced(_)
        | Notice::Coordinators(_)
        | Notice::Reachability { .. }
        | Notice::UnknownEntry { .. }
        | Notice::UnreadableSnapshot { .. }
        | Notice::OutboxDropped { .. } => None,
    }
}

fn of_placement(notice: &placement::Notice) -> ClusterEvent {
    match notice {
        placement::Notice::Drained { restart } => ClusterEvent::Drained { restart: *restart },
        placement::Notice::Restart(plan) => ClusterEvent::Restart(*plan.clone()),
        placement::Notice::FailedOver(failover) => ClusterEvent::FailedOver(*failover),
        placement::Notice::Advice {
            verdict,
            strategy,
            members,
            reachable,
            has_quorum,
        } => ClusterEvent::SplitBrain {
            verdict: *verdict,
            strategy: *strategy,
            members: members.clone(),
            reachable: reachable.clone(),
            has_quorum: *has_quorum,
        },
    }
}

fn of_state(event: &gossip::StateEvent) -> ClusterEvent {
    match event {
        gossip::StateEvent::Changed {
            owner,
            key,
            version,
            value,
        } => ClusterEvent::StateChanged {
            owner: *owner,
            key: key.clone(),
            version: *version,
            value: value.clone(),
        },
        gossip::StateEvent::Forgotten { owner } => ClusterEvent::StateForgotten { owner: *owner },
    }
}

fn of_member_event(event: &MemberEvent) -> ClusterEvent {
    match event {
        MemberEvent::Joined(member) => ClusterEvent::Joined(member.clone()),
        MemberEvent::Suspected { peer, evidence } => ClusterEvent::Suspected {
            peer: *peer,
            evidence: evidence.clone(),
        },
        MemberEvent::Refuted { peer } => ClusterEvent::Refuted { peer: *peer },
        MemberEvent::Died { peer, evidence } => ClusterEvent::Died {
            peer: *peer,
            evidence: evidence.clone(),
        },
        MemberEvent::Left { peer } => ClusterEvent::Left { peer: *peer },
        MemberEvent::Moved { peer, address } => ClusterEvent::Moved {
            peer: *peer,
            address: *address,
        },
    }
}
