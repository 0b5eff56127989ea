//! Paces the copies that an owner sends to its new backups and targets, and the ends of idle
//! sessions.
//!
//! Each receiver has a queue, and an equal share of the copies that may be in flight. So a node
//! that confirms nothing holds up only the buckets that it receives. Copies of fresh changes do not
//! pass through here: under load they would take all turns.
//!
//! Example: n1 has 1000 copies for n2, and sends 256. n2 is silent. Then n1 gets 1000 copies for
//! n3. It sends 128, and another one for each that n3 confirms.

use alloc::collections::{BTreeMap, BTreeSet};

use super::SessionId;
use crate::id::NodeId;

/// The copies in flight that the receivers share. A receiver whose share shrinks keeps the copies
/// that are in flight, so the total can be higher.
pub(super) const COPIES_MAX: usize = 256;

/// The queue of each receiver. A session is in at most one, and none is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CopyQueues(BTreeMap<NodeId, Queue>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Queue {
    waiting: BTreeSet<SessionId>,
    in_flight: BTreeSet<SessionId>,
}

impl CopyQueues {
    /// Queues a copy for `to`. One that is in flight already counts for `to` from now on.
    pub(super) fn push(&mut self, to: NodeId, session: SessionId) {
        let is_in_flight = self.is_in_flight(session);
        self.remove(session);
        let queue = self.0.entry(to).or_default();
        match is_in_flight {
            true => queue.in_flight.insert(session),
            false => queue.waiting.insert(session),
        };
    }

    /// Returns a copy that may leave now, and counts it as in flight.
    pub(super) fn pop(&mut self) -> Option<SessionId> {
        let share = COPIES_MAX.div_ceil(self.0.len().max(1));
        let mut with_room = self.0.values_mut().filter(|it| it.in_flight.len() < share);
        with_room.find_map(|queue| {
            let session = queue.waiting.pop_first()?;
            queue.in_flight.insert(session);
            Some(session)
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a copy has left its queue, and is not removed yet.
    pub(super) fn is_in_flight(&self, session: SessionId) -> bool {
        self.0.values().any(|it| it.in_flight.contains(&session))
    }

    /// Forgets a copy, whether it waits or is in flight.
    pub(super) fn remove(&mut self, session: SessionId) {
        self.0.retain(|_, queue| {
            queue.waiting.remove(&session);
            queue.in_flight.remove(&session);
            !(queue.waiting.is_empty() && queue.in_flight.is_empty())
        });
    }
}
