//! The queue of changes to disseminate (SWIM §4.1): each change is sent a bounded number of times,
//! the least sent first, then the newest.
//!
//! The queue holds ids of nodes, not changes: a message always carries the current state of a node,
//! so a newer change replaces the older one by itself. `membership` sends member updates from such
//! a queue, `gossip` the versions of their keys.
//!
//! In a large queue, receiving a change from another node counts as sending it: a change that many
//! nodes repeat has already spread (the counters with feedback of Demers et al. 1987, §1.4).
//!
//! Invariant: at most one entry per node, so the queue never outgrows the table of members.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::id::NodeId;
use crate::id_map::IdMap;

/// With more entries than this, a received change counts as a sent one.
const LARGE_QUEUE: usize = 64;
/// In a large queue, one receipt counts as this many sends: the sender sends to others as well.
const SENDS_PER_RECEIPT: u32 = 4;

/// Which nodes' changes are still to be sent, and how often each was.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct RetransmitQueue {
    order: BTreeSet<(u32, Reverse<u64>, NodeId)>,
    entries: IdMap<NodeId, Entry>,
    pushed: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Entry {
    sent: u32,
    age: u64,
    /// The sends credited for receipts since the change was last sent.
    received: u32,
}

impl RetransmitQueue {
    /// True when there is nothing to send.
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Queues a change of `node`, as if none had been sent before.
    pub(crate) fn push(&mut self, node: NodeId) {
        self.pushed += 1;
        let entry = Entry {
            sent: 0,
            age: self.pushed,
            received: 0,
        };
        if let Some(old) = self.entries.insert(node, entry) {
            self.order.remove(&(old.sent, Reverse(old.age), node));
        }
        self.order.insert((entry.sent, Reverse(entry.age), node));
    }

    /// Another node sent the same change. This counts only in a large queue: a small one fits into
    /// one message, so repeating a change costs nothing and helps against message loss.
    pub(crate) fn on_received(&mut self, node: NodeId) {
        if self.entries.len() <= LARGE_QUEUE {
            return;
        }
        if let Some(entry) = self.entries.get_mut(&node) {
            entry.received = entry.received.saturating_add(SENDS_PER_RECEIPT);
        }
    }

    /// Drops everything.
    pub(crate) fn clear(&mut self) {
        self.order.clear();
        self.entries = IdMap::default();
    }

    /// The next `count` nodes whose change to send. A change that was sent `limit` times leaves the
    /// queue.
    pub(crate) fn take(&mut self, count: usize, limit: u32) -> Vec<NodeId> {
        let mut taken = Vec::with_capacity(count.min(self.order.len()));
        let mut again = Vec::with_capacity(taken.capacity());
        while taken.len() < count
            && let Some((_, age, node)) = self.order.pop_first()
        {
            let Some(entry) = self.entries.get_mut(&node) else {
                continue;
            };
            taken.push(node);
            entry.sent = entry.sent.saturating_add(1).saturating_add(entry.received);
            entry.received = 0;
            if entry.sent < limit {
                again.push((entry.sent, age, node));
            } else {
                self.entries.remove(&node);
            }
        }
        self.order.extend(again);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_sent_then_the_newest_go_first() {
        let mut queue = RetransmitQueue::default();
        (1..=3).for_each(|n| queue.push(NodeId(n)));
        assert_eq!(queue.take(2, 3), [NodeId(3), NodeId(2)]);
        assert_eq!(queue.take(2, 3), [NodeId(1), NodeId(3)]);
        queue.push(NodeId(2));
        assert_eq!(
            queue.take(1, 3),
            [NodeId(2)],
            "a new change begins at the front"
        );
        assert_eq!(queue.take(9, 3), [NodeId(2), NodeId(1), NodeId(3)]);
        assert_eq!(
            queue.take(9, 3),
            [NodeId(2), NodeId(1)],
            "3 was sent three times"
        );
        assert!(queue.is_empty() && queue.entries.is_empty());
    }

    #[test]
    fn in_a_large_queue_received_changes_are_sent_less_often() {
        let mut queue = RetransmitQueue::default();
        (1..=80).for_each(|n| queue.push(NodeId(n)));
        queue.on_received(NodeId(80));
        queue.on_received(NodeId(99));
        let limit = 2 + SENDS_PER_RECEIPT;
        assert_eq!(queue.take(80, limit)[0], NodeId(80));
        let second = queue.take(80, limit);
        assert_eq!(second.last(), Some(&NodeId(80)), "the most sent goes last");
        assert_eq!(
            queue.take(80, limit).len(),
            79,
            "80 was sent twice and received once"
        );
        (0..9).for_each(|_| queue.on_received(NodeId(1)));
        queue.push(NodeId(1));
        assert_eq!(
            queue.take(1, limit),
            [NodeId(1)],
            "a new change begins anew"
        );
    }

    #[test]
    fn in_a_small_queue_received_changes_do_not_count() {
        let mut queue = RetransmitQueue::default();
        queue.push(NodeId(1));
        (0..9).for_each(|_| queue.on_received(NodeId(1)));
        assert_eq!((0..9).map(|_| queue.take(1, 4).len()).sum::<usize>(), 4);
    }

    #[test]
    fn repeated_changes_do_not_grow_the_queue() {
        let mut queue = RetransmitQueue::default();
        (0..10_000).for_each(|n| queue.push(NodeId(n % 50)));
        assert_eq!((queue.order.len(), queue.entries.len()), (50, 50));
        queue.clear();
        assert!(queue.is_empty());
    }
}
