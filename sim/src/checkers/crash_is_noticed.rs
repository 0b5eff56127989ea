//! Completeness: every node marks an ended process as dead within a bound (SWIM §3.1: round-robin
//! probing bounds the first detection; §4.2: a suspicion times out). The bound grows with the
//! observer's local health multiplier (Lifeguard §IV-A).

use std::collections::BTreeMap;

use quorate_core::id::NodeId;

use super::Verdict;
use super::bounds::Extra;

/// Allows for two probe rounds, a suspicion timeout, and a pause of the observer.
pub const BOUND_NS: u64 = 20_000_000_000;

/// Since when each observer has seen an ended process as live, and its worst health since then.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    since: BTreeMap<(NodeId, NodeId), (u64, u32)>,
    /// Each node's extra time for longer timers or a slow clock.
    pub(super) extra_ns: Extra,
}

impl Checker {
    /// A node's process has started, so observers that see it as live are right again.
    pub fn started(&mut self, node: NodeId) {
        self.since.retain(|(_, gone), _| *gone != node);
    }

    /// An observer's process has ended, so its view no longer counts.
    pub fn ended(&mut self, node: NodeId) {
        self.since.retain(|(observer, _), _| *observer != node);
    }

    /// `is_mistaken` tells whether a running observer sees `gone`, which has no process, as live.
    ///
    /// # Errors
    /// It has done so for too long.
    pub fn check(
        &mut self,
        now: u64,
        (observer, gone): (NodeId, NodeId),
        is_mistaken: bool,
        health: u32,
    ) -> Verdict {
        if !is_mistaken {
            self.since.remove(&(observer, gone));
            return Ok(());
        }
        let (since, worst) = self.since.entry((observer, gone)).or_insert((now, health));
        *worst = health.max(*worst);
        let held_for = now - *since;
        let bound = BOUND_NS + self.extra_ns.of(observer);
        must!(
            held_for <= bound.saturating_mul(u64::from(*worst + 1)),
            "{observer} still sees {gone} as live {} ms after its process ended",
            held_for / 1_000_000
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undetected_crash_is_rejected_after_the_bound() {
        let (mut checker, pair) = (Checker::default(), (NodeId(1), NodeId(2)));
        assert_eq!(checker.check(1, pair, true, 0), Ok(()));
        assert_eq!(checker.check(1 + BOUND_NS, pair, true, 0), Ok(()));
        assert_eq!(checker.check(1 + BOUND_NS, pair, false, 0), Ok(()));
        assert_eq!(checker.check(2 + BOUND_NS, pair, true, 0), Ok(()));
        let mut ill = checker.clone();
        assert!(checker.check(3 + 2 * BOUND_NS, pair, true, 0).is_err());
        assert_eq!(ill.check(3 + BOUND_NS, pair, true, 2), Ok(()));
        assert_eq!(ill.check(2 + 4 * BOUND_NS, pair, true, 0), Ok(()));
        assert!(ill.check(3 + 4 * BOUND_NS, pair, true, 0).is_err());
    }
}
