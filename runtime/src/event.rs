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

/// Something happened.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterEvent {
    /// A node is now a live member.
    Joined(Member),
    /// It is suspected.
    Suspected {
        /// Who.
        peer: Peer,
        /// The accuser, the confirmations, and the accuser's local health score.
        evidence: Evidence,
    },
    /// It is alive after all.
    Refuted {
        /// Who.
        peer: Peer,
    },
    /// It is declared dead.
    Died {
        /// Who.
        peer: Peer,
        /// The accuser, the confirmations, and the accuser's local health score.
        evidence: Evidence,
    },
    /// It left, or a newer boot of it was seen.
    Left {
        /// Who.
        peer: Peer,
    },
    /// It listens elsewhere now.
    Moved {
        /// Who.
        peer: Peer,
        /// Where.
        address: SocketAddr,
    },
    /// The net change of the member list since the last view: sent when nothing has changed for a
    /// probe period and nobody is suspected, ten periods after the first change at the latest. With
    /// it a host acts once on ten crashes instead of ten times. After four deaths it waits for two
    /// periods.
    ViewChanged(View),
    /// Another node leads, or none.
    LeaderChanged {
        /// In which term.
        term: Term,
        /// Who, if known.
        leader: Option<NodeId>,
    },
    /// This node takes no part in decisions yet, because not all nodes that bootstrap the cluster
    /// have been reached, or because its disk was lost. `Display` says what to do.
    Waiting(Waiting),
    /// Other voters are in force, as of the end of this node's log: one set, or during a change
    /// two.
    VotersChanged(Voters),
    /// A role changed hands.
    RoleChanged {
        /// The role.
        role: RoleName,
        /// Its new holder.
        holder: Option<Peer>,
        /// The epoch in force.
        epoch: Epoch,
    },
    /// Another node leads, and holds the roles of the leader: how long each step took.
    FailedOver(Failover),
    /// This node answers for sessions that another one answered for, because that one was gone or
    /// has handed them over.
    SessionsMigrated {
        /// How many.
        count: u64,
    },
    /// This node drains, and no longer leads or holds a role.
    Drained {
        /// The rolling restart whose turn it is to restart, if that is why.
        restart: Option<LogIndex>,
    },
    /// A rolling restart went on, or ended.
    Restart(RestartPlan),
    /// What a host that would go on without a quorum is advised to do with this node, and why. See
    /// `split_brain` in the configuration.
    SplitBrain {
        /// With this node.
        verdict: Verdict,
        /// By which rule.
        strategy: Strategy,
        /// The members that count.
        members: BTreeSet<NodeId>,
        /// Those that this node reaches.
        reachable: BTreeSet<NodeId>,
        /// This node has a quorum in the control log.
        has_quorum: bool,
    },
    /// How the cluster hangs together, as this node sees it, changed.
    PartitionChanged(PartitionStatus),
    /// A key that a node wrote about itself shows another value.
    StateChanged {
        /// Whose key.
        owner: Peer,
        /// Which.
        key: String,
        /// The owner's version of the change.
        version: u64,
        /// The value; `None` when the key is deleted.
        value: Option<Payload>,
    },
    /// All keys of one boot of a node are dropped: it is gone for long enough, or the node has
    /// restarted.
    StateForgotten {
        /// Whose state.
        owner: Peer,
    },
    /// The control log has removed a node, perhaps this one.
    Removed {
        /// Which.
        node: NodeId,
        /// The entry that removed it.
        at: LogIndex,
    },
    /// A feature level is in force, as far as this node has applied the control log: raised, or
    /// learnt of with what came before this node.
    LevelRaised {
        /// Which.
        level: Level,
    },
    /// A node is rejected: its build does not know the feature level in force.
    Incompatible {
        /// Which.
        node: NodeId,
        /// Why.
        incompatible: Incompatible,
    },
    /// A member rejects this node, which keeps trying.
    JoinRejected {
        /// Which member.
        by: NodeId,
        /// Why not.
        reason: Reason,
    },
    /// A replicated state of the host cannot go on at this node; the node and the other nodes do.
    StateHalted {
        /// Which.
        name: MachineName,
        /// What went wrong.
        reason: String,
    },
    /// The name of a seed does not resolve; it is tried for ever. Reported once until it has
    /// resolved.
    SeedUnresolved {
        /// Which.
        name: SeedName,
        /// What the resolver said.
        reason: String,
    },
    /// The link with a peer is degraded or bad: slower than it was, or it loses something. Bad at
    /// once when the peer is dead or cannot be reached.
    LinkDegraded(LinkHealth),
    /// The link with a peer is good again.
    LinkRecovered(LinkHealth),
    /// What the hosts send to a node takes another route: through a member, because that is faster
    /// or the only route, or directly again.
    RouteChanged {
        /// The node.
        node: NodeId,
        /// The member that forwards; `None` for the direct route.
        relay: Option<NodeId>,
    },
    /// A connection to a node is in use.
    Connected {
        /// The other end.
        peer: Peer,
    },
    /// The last connection to a node is gone.
    Disconnected {
        /// The other end.
        peer: Peer,
    },
    /// A peer was refused, refused this node, or broke the protocol. Of one reason and address, one
    /// such event comes in a second; `get_all_metrics().refused` counts them all.
    PeerRefused {
        /// Its address.
        address: SocketAddr,
        /// Why.
        reason: PeerRefusal,
        /// How many like it were refused since the last such event.
        repeats: u64,
    },
    /// Too many requests ask for a table or a key, or no longer do: see [`HotSpot`]. Counted are
    /// the requests that this node distributes.
    HotSpot(HotSpot),
    /// This node's own certificate ends soon, or has ended.
    CertificateEnds {
        /// After so long.
        left: Duration,
    },
    /// The disk has not confirmed a write for too long.
    DiskStalled,
    /// This node is stopped for good: its disk failed, or its build does not know the feature level
    /// in force.
    Halted {
        /// What failed.
        reason: String,
    },
}

/// An event and when it happened, on this node's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimestampedEvent {
    /// When.
    pub at: Time,
    /// What.
    pub event: ClusterEvent,
}

/// The subscriber was too slow.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{count} events were missed; read the current state instead")]
pub struct Lagged {
    /// How many events were dropped before the next one.
    pub count: u64,
}

/// A subscription, also as a `Stream`.
#[derive(Debug)]
pub struct Events {
    receiver: Receiver<TimestampedEvent>,
}

impl Events {
    /// The next event, `None` once the node is stopped. If the future is dropped, none is lost.
    ///
    /// # Errors
    /// [`Lagged`] when this subscriber fell too far behind; the next call goes on with the oldest
    /// event kept.
    pub async fn next(&mut self) -> Option<Result<TimestampedEvent, Lagged>> {
        StreamExt::next(self).await
    }

    /// Those that have happened already, as far as they are kept.
    pub(crate) fn so_far(&mut self) -> impl Iterator<Item = ClusterEvent> {
        std::iter::from_fn(|| {
            loop {
                match self.receiver.try_recv() {
                    Ok(happened) => return Some(happened.event),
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
            Some(Ok(happened)) => Some(Ok(happened)),
            Some(Err(RecvError::Overflowed(count))) => Some(Err(Lagged { count })),
            Some(Err(RecvError::Closed)) | None => None,
        })
    }
}

/// A change of what nodes write about themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StateChange {
    /// A key shows another value.
    Changed {
        /// Whose key.
        owner: Peer,
        /// Which.
        key: String,
        /// The owner's version of the change.
        version: u64,
        /// The value; `None` when the key is deleted.
        value: Option<Payload>,
    },
    /// All keys of a boot are dropped.
    Forgotten {
        /// Whose.
        owner: Peer,
    },
}

/// A watch over the keys that begin with a prefix, also as a `Stream`.
#[derive(Debug)]
pub struct StateWatch {
    events: Events,
    prefix: String,
}

impl StateWatch {
    pub(crate) fn new(events: Events, prefix: String) -> StateWatch {
        StateWatch { events, prefix }
    }

    /// The next change, `None` once the node is stopped. If the future is dropped, none is lost.
    ///
    /// # Errors
    /// [`Lagged`] when this watcher fell too far behind: read the state anew. What was missed may
    /// or may not have been changes of these keys.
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
        while let Some(happened) = ready!(self.events.poll_next(cx)?) {
            if let Some(change) = self.wanted(happened.event) {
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

/// What a notice of the core means to a subscriber.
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
            Some(ClusterEvent::LinkRecovered(*link))
        }
        Notice::Link(link) => Some(ClusterEvent::LinkDegraded(*link)),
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
        | Notice::UnknownEntry { .. }
        | Notice::UnreadableSnapshot { .. }
        | Notice::OutboxDropped { .. } => None,
    }
}

fn of_placement(notice: &placement::Notice) -> ClusterEvent {
    match notice {
        placement::Notice::Drained { restart } => ClusterEvent::Drained { restart: *restart },
        placement::Notice::Restart(plan) => ClusterEvent::Restart(plan.clone()),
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
