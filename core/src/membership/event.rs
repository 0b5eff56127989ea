//! What membership reports to the rest of the node: each change of the member list as an event,
//! bursts of changes as one view, and diagnostics.

use alloc::vec::Vec;
use core::mem;
use core::net::SocketAddr;

use super::message::{Evidence, Reason, State};
use super::table::Known;
use super::{Member, Membership, Output};
use crate::id::{Incarnation, NodeId, Peer};
use crate::id_map::IdMap;
use crate::time::{Deadline, Time, Wake};

/// A change of the member list. Events about one node alternate: `Left` or `Died` of the old boot
/// always precedes `Joined` of the new one.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum MemberEvent {
    /// A node is now a live member.
    Joined(Member),
    /// A member is suspected.
    Suspected {
        /// The suspected boot.
        peer: Peer,
        /// The accuser and the confirmers.
        evidence: Evidence,
    },
    /// A suspect turned out to be alive.
    Refuted {
        /// The boot that refuted.
        peer: Peer,
    },
    /// A member is declared dead.
    Died {
        /// The dead boot.
        peer: Peer,
        /// The accuser and the confirmers.
        evidence: Evidence,
    },
    /// A member left voluntarily, or a newer boot of it was seen.
    Left {
        /// The boot that ended.
        peer: Peer,
    },
    /// A member has a new address. After a forged update or its correction, its zone or witness
    /// flag may have changed instead.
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
    /// A member rejects this node's join.
    JoinRejected {
        /// The member that rejects this node.
        by: NodeId,
        /// The reason for the rejection.
        reason: Reason,
    },
    /// A message broke a rule; it was ignored.
    PeerFault {
        /// The sender of the message.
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
    /// An `Ack` or `Nack` that matches no probe of this node.
    UnexpectedAck,
    /// An incarnation that is implausibly far above the last known one.
    IncarnationLeap,
    /// A `Sync` with the wrong number of parts.
    MalformedSync,
}

/// The longest that a change waits for others to settle, in probe periods.
const HELD_PERIODS_MAX: u32 = 10;
/// From this many deaths on, a view expects more.
const BURST_DEATHS: u32 = 4;

/// The net change of the member list since the last view.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct View {
    /// Counts the views of this boot, from 1.
    pub number: u64,
    /// Live members now, this node included.
    pub size: u64,
    /// A hash of the live members: nodes with equal fingerprints have equal live members.
    pub fingerprint: u64,
    /// Boots that are members now and were not.
    pub joined: Vec<Member>,
    /// Boots that were members and have left, or were replaced by another boot.
    pub left: Vec<Peer>,
    /// Boots that were members and are declared dead.
    pub died: Vec<Peer>,
}

/// The state of a node in the last view; the table holds its current state. Kept small, because a
/// joining node has one for every member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Change {
    /// Its boot that was a member.
    was: Option<u64>,
    has_died: bool,
}

/// The changes since the last view.
///
/// Stable views: bursts of changes reported as one (the idea of Rapid's cut detection, §4 of its
/// paper, on top of SWIM's suspicions).
///
/// Every change is reported as an event at once. In addition, a *view* sums up the changes since
/// the last one. It waits until nothing has changed for one probe period and nobody is suspected,
/// because suspicions that still run after a death usually end in more deaths. So the view of a
/// single crash follows one probe period after the death, and ten simultaneous crashes share one
/// view. After several deaths it waits for two periods, because the probes find the last of many
/// crashes late.
///
/// Invariants: V1 the views of a node, added up, are its live members at the moment of the last
/// one. V2 numbers rise by one, and no view is empty. V3 no change waits longer than
/// [`HELD_PERIODS_MAX`] probe periods, whatever flaps meanwhile. V4 a burst costs memory in
/// proportion to itself.
///
/// Deliberately absent: agreement. A number counts the views of one node. Two nodes can compare
/// only fingerprints: equal ones mean equal live members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Views {
    number: u64,
    changes: IdMap<NodeId, Change>,
    /// When the first and the last of them happened.
    span: Option<(Time, Time)>,
    /// How many of them are deaths.
    deaths: u32,
}

impl Views {
    /// Records an event.
    pub(super) fn note(&mut self, now: Time, event: &MemberEvent) {
        let peer = event.peer();
        let (was, has_died) = match event {
            MemberEvent::Joined(_) => (None, false),
            MemberEvent::Died { .. } => (Some(peer.boot), true),
            MemberEvent::Left { .. } => (Some(peer.boot), false),
            MemberEvent::Moved { .. }
            | MemberEvent::Suspected { .. }
            | MemberEvent::Refuted { .. } => return,
        };
        self.span = Some((self.span.map_or(now, |(first, _)| first), now));
        self.deaths = self.deaths.saturating_add(u32::from(has_died));
        let change = Change { was, has_died };
        let first = self.changes.get_or_insert_with(peer.node, || change);
        first.has_died |= has_died && first.was == was;
    }
}

impl Membership {
    /// Reports the events that lead to `new`, except a suspicion of it. `old` is the member that
    /// was live before.
    pub(super) fn announce_change(
        &mut self,
        now: Time,
        old: Option<Known>,
        new: &Member,
        evidence: &Evidence,
    ) {
        let (peer, address) = (new.peer(), new.address);
        match old {
            Some(old) if old.peer() == peer && new.state.is_live() => {
                if old.state == State::Suspect {
                    self.announce(now, MemberEvent::Refuted { peer });
                }
                let is_alike = |it: Member| it.zone == new.zone && it.is_witness == new.is_witness;
                if old.address != address || !self.table.member(new.node).is_some_and(is_alike) {
                    self.announce(now, MemberEvent::Moved { peer, address });
                }
                return;
            }
            Some(old) if old.peer() == peer && new.state == State::Dead => {
                let evidence = evidence.clone();
                self.announce(now, MemberEvent::Died { peer, evidence });
            }
            Some(old) => self.announce(now, MemberEvent::Left { peer: old.peer() }),
            None => {}
        }
        if new.state.is_live() {
            let mut joined = new.clone();
            joined.state = State::Alive;
            self.announce(now, MemberEvent::Joined(joined));
        }
    }

    pub(super) fn announce(&mut self, now: Time, event: MemberEvent) {
        self.views.note(now, &event);
        self.stats.topology_changes += 1;
        self.out.push(Output::MemberEvent(event));
    }

    /// Emits a view when it is due, unless the changes cancel each other out.
    pub(super) fn poll_views(&mut self, now: Time) {
        if self.view_deadline().is_none_or(|due| due.at > now) {
            return;
        }
        let mut view = View::default();
        (self.views.span, self.views.deaths) = (None, 0);
        for (node, &Change { was, has_died }) in mem::take(&mut self.views.changes).iter() {
            let was = was.map(|boot| Peer { node, boot });
            let live = self.table.member(node).filter(|it| it.state.is_live());
            if live.as_ref().map(Member::peer) != was {
                match has_died {
                    true => view.died.extend(was),
                    false => view.left.extend(was),
                }
                view.joined.extend(live);
            }
        }
        if view == View::default() {
            return;
        }
        self.views.number += 1;
        view.number = self.views.number;
        view.size = self.table.size();
        view.fingerprint = self.table.merkle_tree().root();
        self.out.push(Output::View(view));
    }

    /// When the next view is due, if nothing more happens: once the changes have settled, and early
    /// enough for the oldest.
    pub(super) fn view_deadline(&self) -> Option<Deadline> {
        let ((first, last), period) = (self.views.span?, self.config.probe_interval);
        let mut at = first + period.saturating_mul(HELD_PERIODS_MAX);
        if self.suspicions.is_empty() {
            let is_burst = self.views.deaths >= BURST_DEATHS;
            at = at.min(last + period * if is_burst { 2 } else { 1 });
        }
        let why = Wake::View;
        Some(Deadline { at, why })
    }
}
