//! The lease of a node that holds roles: it keeps asking the leader whether it still holds them.
//!
//! Example: n2 holds "primary". At 10.0 s it asks the leader, as for a linearizable read, and at
//! 10.1 s the answer has come and n2 has applied as much of the log. Had the role been taken before
//! 10.0 s, n2 would know by then. So it may act until 10.0 s plus nine tenths of its
//! `control.role_lease`, and asks again long before.
//!
//! * I1. A lease counts from when it was asked for, never from when the answer came.
//! * I2. A node acts only while the log gives it at least its own configured lease, because
//!   every leader waits as long as the log says.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Output, RETRY};
use crate::cluster::Cluster;
use crate::id::NodeId;
use crate::time::{Deadline, Time, Timer, Wake};

/// A holder that got no answer asks again after this long, or sooner with a short lease.
const AGAIN: Duration = Duration::from_millis(100);

/// One lease covers all roles of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    length: Duration,
    /// When the pending read began.
    asked: Option<Time>,
    /// When the last confirmed read began: the lease counts from then (I1).
    confirmed: Option<Time>,
    renew: Timer,
    /// The leader at the last review.
    leader: Option<NodeId>,
    /// When to propose the length again, while the log has another one.
    announce: Timer,
}

impl Lease {
    pub(super) fn new(length: Duration) -> Lease {
        Lease {
            length,
            ..Lease::default()
        }
    }

    /// Until when this node may act, if the log gives it a lease of `logged` (I2).
    pub(super) fn end(&self, logged: Duration) -> Option<Time> {
        let begun = self.confirmed.filter(|_| self.length <= logged)?;
        Some(begun + self.usable())
    }

    /// The part of the lease in which this node may act.
    pub(super) fn usable(&self) -> Duration {
        self.length - self.length / 10
    }

    pub(super) fn deadline(&self) -> Option<Deadline> {
        let why = Wake::Placement;
        Deadline::earliest(self.renew.deadline(why), self.announce.deadline(why))
    }

    /// The pending read has ended: the leader confirmed it, or could not be reached.
    pub(super) fn on_answer(&mut self, now: Time, is_confirmed: bool) {
        let asked = self.asked.take();
        self.renew.set(now + AGAIN.min(self.length / 16));
        if let Some(asked) = asked.filter(|_| is_confirmed) {
            self.confirmed = Some(asked);
            // After a late answer, renew at once: little of the lease is left.
            self.renew.set(now.max(asked + self.length / 8));
        }
    }

    pub(super) fn review(&mut self, now: Time, cluster: &Cluster<'_>, out: &mut Vec<Output>) {
        let (me, state) = (cluster.me, cluster.state);
        // A node that has left does not get the entries that move its roles.
        let holds_any = cluster.holds_any_role() && !cluster.membership.has_left();
        let before = core::mem::replace(&mut self.leader, cluster.leader);
        if before != self.leader && self.leader.is_some() && self.confirmed.is_none() {
            // A new holder cannot act until a leader answers, so it asks a new one at once.
            self.renew.stop();
        }
        if !holds_any {
            // A pending read is still answered.
            self.confirmed = None;
            self.renew.stop();
        } else if self.asked.is_none() && (!self.renew.is_set() || self.renew.fire(now)) {
            self.asked = Some(now);
            out.push(Output::ConfirmRoles);
        }
        // A voter announces its lease before it gets a role, so that a failover need not wait.
        let must_announce = state.placement().lease_of(me) != self.length
            && cluster.leader.is_some()
            && (holds_any || cluster.voters.contains(me.node) && !state.roles().is_empty());
        if !must_announce {
            self.announce.stop();
        } else if !self.announce.is_set() || self.announce.fire(now) {
            self.announce.set(now + RETRY);
            out.push(Output::AnnounceLease(self.length));
        }
    }
}
