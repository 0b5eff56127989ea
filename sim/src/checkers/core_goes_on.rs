//! Liveness under lasting faults: a running, connected majority of the voters decides one write
//! after another within a bound, whatever is wrong with the other nodes and the links to them (Raft
//! thesis §3.9, §9.6: an outside node may neither keep leading without a majority nor depose the
//! leader).

use super::Verdict;
use super::liveness_core::LivenessCore;

/// Allows for detecting a dead leader, electing another, and a client reaching it via any node.
pub const BOUND_NS: u64 = 15_000_000_000;

/// Since when a healthy core has decided no write.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The nodes that were repaired.
    pub core: LivenessCore,
    mended_at: u64,
    since: Option<u64>,
    /// The deadline is this long after `since`, without `extra_ns`.
    bound_ns: u64,
    /// Extra time for the longer timers of this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// These nodes were repaired, of `running` in all. Starts the deadline.
    pub fn mended(&mut self, now: u64, core: LivenessCore, running: usize) {
        // Clients try nodes at random, so they need longer to find a small core.
        self.bound_ns = BOUND_NS * (running / core.size().max(1)).max(1) as u64;
        (self.core, self.mended_at, self.since) = (core, now, Some(now));
    }

    /// Cancels the deadline, because another fault was injected or everything heals.
    pub fn disturbed(&mut self) {
        self.since = None;
    }

    /// Restarts the deadline, because no client has anything to write.
    pub fn excused(&mut self, now: u64) {
        self.since = self.since.map(|since| since.max(now));
    }

    /// A write that began at `begun` was decided: it took effect, or it was refused for a stale
    /// epoch, which also needs a committed entry. The next one may begin as late as `next`.
    pub fn decided(&mut self, begun: u64, next: u64) {
        if let Some(since) = self.since.as_mut().filter(|_| begun >= self.mended_at) {
            *since = next;
        }
    }

    /// Checks the deadline.
    ///
    /// # Errors
    /// The core has a quorum and has decided no write within the bound.
    pub fn check(&self, now: u64) -> Verdict {
        let since = self.since.filter(|_| self.core.has_quorum());
        let waited = since.map_or(0, |since| now.saturating_sub(since));
        must!(
            waited <= self.bound_ns + self.extra_ns,
            "no write decided for {} ms, although a majority of the voters was mended",
            waited / 1_000_000
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    #[test]
    fn stalled_majority_is_rejected() {
        let mut checker = Checker::default();
        assert_eq!(checker.check(BOUND_NS * 2), Ok(()));
        let core = LivenessCore::of([NodeId(1), NodeId(3)].into());
        checker.mended(10, core, 3);
        checker.decided(9, 20);
        assert_eq!(checker.check(10 + BOUND_NS), Ok(()));
        assert!(checker.check(11 + BOUND_NS).is_err());
        let mut disturbed = checker.clone();
        disturbed.disturbed();
        assert_eq!(disturbed.check(11 + BOUND_NS), Ok(()));
        let mut left = checker.clone();
        left.core.ended(NodeId(3));
        assert_eq!(left.check(11 + BOUND_NS), Ok(()));
        checker.decided(10, 20);
        assert_eq!(checker.check(20 + BOUND_NS), Ok(()));
        assert!(checker.check(21 + BOUND_NS).is_err());
    }
}
