//! The leader ends the drains and transaction epochs of former nodes, which would fill the log.
//!
//! The drain of a node that has left ends at once: a process that joins again would get no work. A
//! dead node may only be cut off, so the leader ends its drain only when the table of drains is
//! half full. The same rule ends the epoch of a dead coordinator, which frees its slot.

use alloc::vec::Vec;

use super::{NEW_LEADER_GRACE, RETRY, Review};
use crate::control::{Command, DRAINING_MAX, PlacementCommand, TransactionCommand};
use crate::id::Peer;
use crate::membership::State;
use crate::time::Time;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Cleanup {
    /// The last proposal and its time.
    proposed: Option<(Command, Time)>,
}

impl Cleanup {
    pub(super) fn review(&mut self, review: &mut Review) {
        let (now, Some(command)) = (review.now, next_command(review)) else {
            return;
        };
        match &self.proposed {
            Some((last, at)) if *last == command && now < *at + RETRY => {
                review.again_at(*at + RETRY);
            }
            Some(_) | None => {
                self.proposed = Some((command.clone(), now));
                review.again_at(now + RETRY);
                review.propose(command);
            }
        }
    }
}

fn next_command(review: &Review) -> Option<Command> {
    let Review { now, cluster, .. } = *review;
    // A new leader may not know all members yet.
    let is_gone = |peer| now >= review.leading + NEW_LEADER_GRACE && !cluster.is_live(peer);
    let has_left = |peer: Peer| {
        let member = cluster.membership.member(peer.node);
        member.is_some_and(|it| it.peer().boot >= peer.boot && it.state == State::Left)
    };
    let placement = cluster.state.placement();
    let is_crowded = placement.draining.len() > DRAINING_MAX / 2;
    let mut draining = placement.draining_boots();
    if let Some(peer) = draining.find(|it| has_left(*it) || is_crowded && is_gone(*it)) {
        return Some(Command::Placement(PlacementCommand::EndDrain { peer }));
    }
    let mut coordinators = cluster.state.transactions().open_when_crowded();
    let (_, epoch) = coordinators.find(|(peer, _)| is_gone(*peer))?;
    Some(Command::Transactions(TransactionCommand::Resolve {
        epoch,
        numbers: Vec::new(),
        closes: true,
    }))
}
