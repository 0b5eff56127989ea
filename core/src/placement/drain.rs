//! A node that is to be stopped gives away leadership and roles first, and a holder keeps asking
//! whether it still holds its roles.
//!
//! Draining is an entry of the log, so that every node knows it: Raft on this node hands over
//! leadership, the leader moves the roles, and requests go elsewhere.
//!
//! The lease of a role: n2 holds "primary". At 10.0 s it asks the leader, as for a linearizable
//! read, and at 10.1 s the answer has come and n2 has applied as much of the log. Had the role been
//! taken before 10.0 s, n2 would know by then. So it may act until 10.0 s and nine tenths of
//! `control.role_lease`, and asks again long before.
//!
//! * I1. A lease counts from when it was asked for, never from when the answer came.

use alloc::vec::Vec;
use core::time::Duration;

use super::{Cluster, NEW_LEADER_GRACE, Notice, Output, RETRY, Review};
use crate::control::{Command, DRAINING_MAX, PlacementCommand};
use crate::id::Peer;
use crate::membership::State;
use crate::time::{Deadline, Time, Timer, Wake};

/// A holder that got no answer asks again after this long.
const AGAIN: Duration = Duration::from_millis(100);
/// A holder asks at least this often, in case its leader is configured with a shorter lease.
const RENEW_MAX: Duration = Duration::from_millis(1250);

/// What this node does about its own roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OwnRoles {
    is_drained: bool,
    /// When the pending read began.
    asked: Option<Time>,
    /// When the last confirmed read began: the lease counts from then (I1).
    pub(super) confirmed: Option<Time>,
    renew: Timer,
}

impl OwnRoles {
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.renew.deadline(Wake::Placement)
    }

    /// The leader has confirmed what this node has applied, or could not be asked.
    pub(super) fn on_answer(&mut self, now: Time, is_confirmed: bool, lease: Duration) {
        let asked = self.asked.take();
        self.renew.set(now + AGAIN);
        if let Some(asked) = asked.filter(|_| is_confirmed) {
            self.confirmed = Some(asked);
            // After a late answer at once: little of the lease is left.
            self.renew.set(now.max(asked + RENEW_MAX.min(lease / 8)));
        }
    }

    pub(super) fn review(&mut self, now: Time, cluster: &Cluster<'_>, out: &mut Vec<Output>) {
        let mut roles = cluster.state.roles().values();
        let holds_any = roles.any(|role| role.holder == Some(cluster.me));
        self.drain(holds_any, cluster, out);
        if !holds_any {
            // A pending read is still answered.
            self.confirmed = None;
            self.renew.stop();
        } else if self.asked.is_none() && (!self.renew.is_set() || self.renew.fire(now)) {
            self.asked = Some(now);
            out.push(Output::ConfirmRoles);
        }
    }

    fn drain(&mut self, holds_any: bool, cluster: &Cluster<'_>, out: &mut Vec<Output>) {
        let placement = cluster.state.placement();
        let is_draining = placement.is_draining(cluster.me);
        self.is_drained &= is_draining;
        let is_leader = cluster.leader == Some(cluster.me.node);
        if is_draining && !self.is_drained && !holds_any && !is_leader {
            self.is_drained = true;
            let restart = placement.restart_of(cluster.me).map(|plan| plan.id);
            out.push(Output::Notify(Notice::Drained { restart }));
        }
    }
}

/// The leader ends the drains of nodes that have left. They would fill the list of drains, and a
/// process that joins again would get no work. A dead node may only be cut off, so its drain ends
/// only when the list is half full.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DrainCleanup {
    /// Whose drain is being ended, and since when.
    proposed: Option<(Peer, Time)>,
}

impl DrainCleanup {
    pub(super) fn review(&mut self, review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        let draining = cluster.state.placement().draining.iter();
        let is_crowded =
            draining.len() > DRAINING_MAX / 2 && now >= review.leading + NEW_LEADER_GRACE;
        let mut draining = draining.map(|(&node, &boot)| Peer { node, boot });
        let has_left = |peer: &Peer| {
            let member = cluster.membership.member(peer.node);
            member.is_some_and(|it| it.peer() == *peer && it.state == State::Left)
        };
        let is_over = |peer: &Peer| has_left(peer) || is_crowded && !cluster.is_live(*peer);
        let Some(peer) = draining.find(is_over) else {
            return;
        };
        match self.proposed {
            Some((last, at)) if last == peer && now < at + RETRY => review.again_at(at + RETRY),
            Some(_) | None => {
                self.proposed = Some((peer, now));
                review.again_at(now + RETRY);
                review.propose(Command::Placement(PlacementCommand::EndDrain { peer }));
            }
        }
    }
}
