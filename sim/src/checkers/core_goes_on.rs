//! Liveness under lasting faults: a running, connected majority of the voters decides writes within
//! a bound, whatever is wrong with the other nodes and the links to them (Raft thesis §3.9, §9.6:
//! an outside node may neither keep leading without a majority nor depose the leader).
//!
//! The first write has a deadline. Later ones count only if a client has asked the core itself:
//! clients try nodes at random, and in a long run one of them misses the core for any bound.

use quorate_core::id::NodeId;

use super::Verdict;
use super::liveness_core::LivenessCore;

/// Allows for detecting a dead leader, electing another, and a client reaching it via any node.
pub const BOUND_NS: u64 = 15_000_000_000;
/// A core that is seldom asked must also fail this many times in a row.
const ATTEMPTS_MIN: u32 = 5;

/// Since when a healthy core has decided no write.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The nodes that were repaired.
    pub core: LivenessCore,
    since: Option<u64>,
    /// The deadline is this long after `since`, without `extra_ns`.
    bound_ns: u64,
    /// The attempts at the core since the last decision: their number, and the time of the first.
    attempts: Option<(u32, u64)>,
    /// Extra time for the longer timers of this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// These nodes were repaired, of `running` in all. Starts the deadline.
    pub fn mended(&mut self, now: u64, core: LivenessCore, running: usize) {
        // Clients try nodes at random, so they need longer to find a small core.
        self.bound_ns = BOUND_NS * (running / core.size().max(1)).max(1) as u64;
        (self.core, self.since, self.attempts) = (core, Some(now), None);
    }

    /// Cancels the deadline, because another fault was injected or everything heals.
    pub fn disturbed(&mut self) {
        (self.core, self.since) = (LivenessCore::default(), None);
    }

    /// Restarts the deadline, because no client has anything to write.
    pub fn excused(&mut self, now: u64) {
        self.since = self.since.map(|_| now);
    }

    /// A write that began at `begun` was decided: it took effect, or it was refused for a stale
    /// epoch, which also needs a committed entry.
    pub fn decided(&mut self, begun: u64) {
        self.since = self.since.filter(|since| begun < *since);
        self.attempts = None;
    }

    /// A client asks a node to write.
    ///
    /// # Errors
    /// The node belongs to the core, and the earlier attempts there have failed for too long.
    pub fn attempt(&mut self, node: NodeId, now: u64) -> Verdict {
        if self.since.is_some() || !self.core.contains(node) {
            return Ok(());
        }
        let (count, first) = self.attempts.get_or_insert((0, now));
        let (failed, waited) = (std::mem::replace(count, *count + 1), now - *first);
        must!(
            failed < ATTEMPTS_MIN || waited <= BOUND_NS + self.extra_ns,
            "a mended majority of the voters has stopped: {failed} writes undecided in {} ms",
            waited / 1_000_000
        )
    }

    /// Checks the deadline.
    ///
    /// # Errors
    /// The core has a quorum and has decided no write within the bound.
    pub fn check(&self, now: u64) -> Verdict {
        let since = self.since.filter(|_| self.core.has_quorum());
        let waited = since.map_or(0, |since| now - since);
        must!(
            waited <= self.bound_ns + self.extra_ns,
            "no write decided {} ms after a majority of the voters was mended",
            waited / 1_000_000
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_majority_is_rejected() {
        let mut checker = Checker::default();
        assert_eq!(checker.check(BOUND_NS * 2), Ok(()));
        let core = LivenessCore::of([NodeId(1), NodeId(3)].into());
        checker.mended(10, core, 3);
        checker.decided(9);
        assert_eq!(checker.check(10 + BOUND_NS), Ok(()));
        assert!(checker.check(11 + BOUND_NS).is_err());
        let mut disturbed = checker.clone();
        disturbed.disturbed();
        assert_eq!(disturbed.check(11 + BOUND_NS), Ok(()));
        let mut left = checker.clone();
        left.core.ended(NodeId(3));
        assert_eq!(left.check(11 + BOUND_NS), Ok(()));
        checker.decided(10);
        assert_eq!(checker.check(11 + BOUND_NS), Ok(()));
        let fail = |it: &mut Checker, node, times| {
            (1..=times).try_for_each(|nth| it.attempt(NodeId(node), nth * BOUND_NS))
        };
        assert_eq!(fail(&mut checker, 2, 9), Ok(()));
        assert_eq!(fail(&mut checker.clone(), 1, 5), Ok(()));
        assert!(fail(&mut checker.clone(), 1, 6).is_err());
        checker.disturbed();
        assert_eq!(fail(&mut checker, 1, 9), Ok(()));
    }
}
