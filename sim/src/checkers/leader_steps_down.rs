//! Check-quorum: a leader that does not hear from a majority of the voters steps down (Raft thesis
//! §6.2). Otherwise clients wait on it for ever.

use std::collections::BTreeMap;

use quorate_core::id::NodeId;

use super::Verdict;
use super::bounds::Extra;

/// A leader must step down within this time after it last heard from a majority.
pub const BOUND_NS: u64 = 2_000_000_000;

/// When each leader was elected, or last woke from a pause.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    since: BTreeMap<NodeId, u64>,
    /// Each node's extra time for longer timers or a slow clock.
    pub(super) extra_ns: Extra,
}

impl Checker {
    /// `contact` is when a leader last heard from a majority; `None` if the node does not lead.
    ///
    /// # Errors
    /// That is too long ago.
    pub fn check(&mut self, now: u64, node: NodeId, contact: Option<u64>) -> Verdict {
        let Some(contact) = contact else {
            self.since.remove(&node);
            return Ok(());
        };
        let since = *self.since.entry(node).or_insert(now);
        let silence = now - contact.max(since);
        must!(
            silence <= BOUND_NS + self.extra_ns.of(node),
            "{node} has led without a majority for {} ms",
            silence / 1_000_000
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_without_a_majority_is_rejected_after_the_bound() {
        let mut checker = Checker::default();
        let mut check = |at, contact| checker.check(at, NodeId(1), contact);
        assert_eq!(check(0, Some(0)), Ok(()));
        assert_eq!(check(BOUND_NS, Some(0)), Ok(()));
        assert_eq!(check(BOUND_NS + 2, Some(2)), Ok(()));
        assert_eq!(check(BOUND_NS + 3, None), Ok(()));
        assert_eq!(check(3 * BOUND_NS, Some(2)), Ok(()), "it has just woken");
        assert!(check(5 * BOUND_NS, Some(2)).is_err());
    }
}
