//! A node that is to be stopped gives away leadership and roles first.
//!
//! Draining is an entry of the log, so that every node knows it: Raft on this node hands over
//! leadership, the leader moves the roles, and requests go elsewhere.

use alloc::vec::Vec;

use super::{NEW_LEADER_GRACE, Notice, Output, RETRY, Review};
use crate::cluster::Cluster;
use crate::control::{Command, DRAINING_MAX, PlacementCommand};
use crate::id::{LogIndex, Peer};
use crate::membership::State;
use crate::time::Time;

/// Tells the host when this node has nothing left to give away, and again when its turn in a
/// rolling restart begins or ends while it still drains.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct OwnDrain {
    /// The restart plan of the last notice about the present drain.
    reported: Option<Option<LogIndex>>,
}

impl OwnDrain {
    pub(super) fn review(&mut self, cluster: &Cluster<'_>, out: &mut Vec<Output>) {
        let placement = cluster.state.placement();
        if !placement.is_draining(cluster.me) {
            self.reported = None;
            return;
        }
        let restart = placement.restart_of(cluster.me).map(|plan| plan.id);
        let is_leader = cluster.leader == Some(cluster.me.node);
        if self.reported != Some(restart) && !cluster.holds_any_role() && !is_leader {
            self.reported = Some(restart);
            out.push(Output::Notify(Notice::Drained { restart }));
        }
    }
}

/// The leader ends the drains of nodes that have left, as a removed node has once it has no vote.
/// They would fill the list of drains, and a process that joins again would get no work. A dead
/// node may only be cut off, so its drain ends only when the list is half full.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DrainCleanup {
    /// Whose drain is being ended, and since when.
    proposed: Option<(Peer, Time)>,
}

impl DrainCleanup {
    pub(super) fn review(&mut self, review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        let draining = cluster.state.placement().draining.iter();
        let is_half_full =
            draining.len() > DRAINING_MAX / 2 && now >= review.leading + NEW_LEADER_GRACE;
        let mut draining = draining.map(|(&node, &boot)| Peer { node, boot });
        let has_left = |peer: &Peer| {
            let member = cluster.membership.member(peer.node);
            member.is_some_and(|it| it.peer().boot >= peer.boot && it.state == State::Left)
        };
        let is_over = |peer: &Peer| has_left(peer) || is_half_full && !cluster.is_live(*peer);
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
