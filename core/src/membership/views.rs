//! Stable views: bursts of changes reported as one (the idea of Rapid's cut detection, §4 of its
//! paper, on top of SWIM's suspicions).
//!
//! Every change is reported as an event at once. In addition, a *view* sums up the changes since
//! the last one. It waits until nothing has changed for one probe period and nobody is suspected,
//! because where one suspicion has become a death and others still run, more deaths are to come. So
//! the view of a single crash follows one probe period after the death, and ten simultaneous
//! crashes share one view. After several deaths it waits for two periods, because the probes find
//! the last of many crashes late.
//!
//! Invariants: I1 the views of a node, added up, are its live members at the moment of the last
//! one. I2 numbers rise by one, and no view is empty. I3 no change waits longer than
//! [`HELD_PERIODS_MAX`] probe periods, whatever flaps meanwhile. I4 a burst costs memory in
//! proportion to itself.
//!
//! Deliberately absent: agreement. A number counts the views of one node. What two nodes can
//! compare is the fingerprint: equal ones stand for equal live members.

use alloc::vec::Vec;
use core::mem;

use super::{Member, MemberEvent, Membership, Output};
use crate::id::{NodeId, Peer};
use crate::id_map::IdMap;
use crate::time::{Deadline, Time, Wake};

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
    /// Stands for who they are: nodes with equal fingerprints have equal live members.
    pub fingerprint: u64,
    /// Boots that are members now and were not.
    pub joined: Vec<Member>,
    /// Boots that were members and have left, or were replaced by another boot.
    pub left: Vec<Peer>,
    /// Boots that were members and are declared dead.
    pub died: Vec<Peer>,
}

/// What a node was in the last view; what it is now, the table knows. Small, because every member
/// is a change for a node that joins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Change {
    /// Its boot that was a member.
    was: Option<u64>,
    has_died: bool,
}

/// The changes since the last view.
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
