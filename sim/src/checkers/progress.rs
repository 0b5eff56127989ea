//! Liveness: a write that begins after the heal is acknowledged within a bound (Raft thesis §3.9),
//! provided that the remaining nodes have a quorum. A disk may have failed permanently, or a node
//! may have left. Further writes follow within the same bound.

use std::collections::BTreeMap;

use quorate_core::id::NodeId;

use super::Verdict;
use super::liveness_core::LivenessCore;

/// How long the first write may take after the heal.
pub const BOUND_NS: u64 = 15_000_000_000;

/// The first writes after the heal.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The nodes that run after the heal.
    pub core: LivenessCore,
    /// When each node first acknowledged one, in nanoseconds after the heal.
    acknowledged_after: BTreeMap<NodeId, u64>,
    /// When any node last acknowledged one, in nanoseconds after the heal.
    last: Option<u64>,
    /// Extra time for the longer timers of this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// A node acknowledged a write that began after the heal, `since_heal` ns after it.
    pub fn acknowledged(&mut self, by: NodeId, since_heal: u64) {
        self.acknowledged_after.entry(by).or_insert(since_heal);
        self.last = Some(since_heal);
    }

    /// How long the first write may take in this run.
    #[must_use]
    pub fn bound_ns(&self) -> u64 {
        BOUND_NS + self.extra_ns
    }

    /// Checks the deadline.
    ///
    /// # Errors
    /// The running nodes have a quorum and have acknowledged no write within the bound.
    pub fn check(&self, since_heal: u64) -> Verdict {
        let is_done = !self.acknowledged_after.is_empty() || !self.core.has_quorum();
        must!(
            is_done || since_heal <= self.bound_ns(),
            "no write acknowledged {} ms after the heal",
            since_heal / 1_000_000
        )
    }

    /// Checks that writes go on after the first. Each client writes about every `interval_ns`.
    ///
    /// # Errors
    /// The running nodes have a quorum, and the last acknowledgement is too long ago.
    pub fn goes_on(&self, since_heal: u64, interval_ns: u64) -> Verdict {
        let last = self.last.filter(|_| self.core.has_quorum());
        let waited = last.map_or(0, |last| since_heal - last);
        must!(
            waited <= self.bound_ns() + 2 * interval_ns,
            "writes went on after the heal, but none is acknowledged for {} ms",
            waited / 1_000_000
        )
    }

    /// How long the first write took, in nanoseconds after the heal.
    #[must_use]
    pub fn acknowledged_after(&self) -> Option<u64> {
        self.acknowledged_after.values().min().copied()
    }

    /// How long the slowest of `nodes` took to acknowledge a write, if there are any and all have.
    #[must_use]
    pub fn all_serve_after(&self, mut nodes: impl Iterator<Item = NodeId>) -> Option<u64> {
        let after = |node| self.acknowledged_after.get(&node).copied();
        let first = after(nodes.next()?)?;
        nodes.try_fold(first, |last, node| Some(last.max(after(node)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_progress_is_rejected_after_the_bound() {
        let core = LivenessCore::of([NodeId(1)].into());
        let mut checker = Checker {
            core,
            ..Checker::default()
        };
        assert_eq!(checker.check(BOUND_NS), Ok(()));
        assert!(checker.check(BOUND_NS + 1).is_err());
        let mut left = checker.clone();
        left.core.ended(NodeId(1));
        assert_eq!(left.check(BOUND_NS + 1), Ok(()));
        checker.acknowledged(NodeId(1), BOUND_NS);
        checker.acknowledged(NodeId(1), BOUND_NS + 5);
        checker.acknowledged(NodeId(2), BOUND_NS + 7);
        assert_eq!(checker.check(BOUND_NS * 2), Ok(()));
        assert_eq!(checker.goes_on(BOUND_NS * 2 + 9, 1), Ok(()));
        assert!(checker.goes_on(BOUND_NS * 2 + 10, 1).is_err());
        assert_eq!(checker.acknowledged_after(), Some(BOUND_NS));
        let all = |last| checker.all_serve_after((1..=last).map(NodeId));
        assert_eq!((all(2), all(3)), (Some(BOUND_NS + 7), None));
    }
}
