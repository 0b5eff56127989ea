//! Distinguishes a message that waits in a queue from one that is lost.
//!
//! With fixed timeouts, a queue that is longer than the timeout fills up with retransmissions, and
//! most of the link carries duplicates. So a message is not sent again while other answers of its
//! receiver take about as long.
//!
//! Example: n1 sends n2 1000 copies at once, and the link carries 500 a second. After 1.5 s, n2 has
//! just confirmed a copy that took 1.5 s, so the last 250 are not overdue. If n2 now falls silent,
//! that measurement expires within a second, and n1 sends them again.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::id::NodeId;
use crate::time::Time;

/// A measurement counts in its own period and in the next one.
const PERIOD_NANOS: u64 = 500_000_000;

/// The longest round trip to each node, by period.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct RoundTrips(BTreeMap<(u64, NodeId), Duration>);

impl RoundTrips {
    /// `sent_at` is the *last* transmission, so that an outage does not look like a queue.
    pub(super) fn on_answer(&mut self, now: Time, from: NodeId, sent_at: Time) {
        let [previous, current] = periods(now);
        while let Some(old) = self.0.first_entry().filter(|it| it.key().0 < previous) {
            old.remove();
        }
        let longest = self.0.entry((current, from)).or_default();
        *longest = now.since(sent_at).max(*longest);
    }

    /// Whether a message has waited twice as long as any recent answer of its receiver took.
    pub(super) fn is_overdue(&self, now: Time, to: NodeId, sent_at: Time) -> bool {
        let recent = periods(now).map(|period| self.0.get(&(period, to)));
        (recent.into_iter().flatten()).all(|took| now.since(sent_at) / 2 >= *took)
    }
}

fn periods(now: Time) -> [u64; 2] {
    let current = now.as_nanos() / PERIOD_NANOS;
    [current.saturating_sub(1), current]
}
