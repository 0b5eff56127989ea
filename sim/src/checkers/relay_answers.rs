//! A relay answers every indirect probe request with an ack or a nack (SWIM §3.1, Lifeguard §IV-A),
//! unless a newer request from the same node replaces it. Without nacks, this checks only that a
//! relay pings a target that it can reach.

use std::collections::BTreeMap;

use quorate_core::id::NodeId;

use super::Verdict;
use super::bounds::Extra;

/// The relay has half a probe period; the rest is slack for its own delays.
pub const BOUND_NS: u64 = 2_000_000_000;

/// The probe number and start time of each open request, by relay and requester.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    open: BTreeMap<(NodeId, NodeId), (u64, u64)>,
    /// Each node's extra time for longer timers or a slow clock.
    pub(super) extra_ns: Extra,
}

impl Checker {
    /// A relay receives an indirect probe request.
    pub fn asked(&mut self, relay: NodeId, requester: NodeId, probe: u64, now: u64) {
        self.open.insert((relay, requester), (probe, now));
    }

    /// A relay answers.
    pub fn answered(&mut self, relay: NodeId, requester: NodeId, probe: u64) {
        let pair = (relay, requester);
        if self.open.get(&pair).is_some_and(|(open, _)| *open == probe) {
            self.open.remove(&pair);
        }
    }

    /// Drops a relay's open request from one requester, or all of them, since it cannot answer.
    pub fn excused(&mut self, relay: NodeId, requester: Option<NodeId>) {
        let (first, last) = match requester {
            Some(it) => (it, it),
            None => (NodeId(0), NodeId(u64::MAX)),
        };
        let range = (relay, first)..=(relay, last);
        self.open.extract_if(range, |_, _| true).for_each(drop);
    }

    /// Checks the open requests against the bound.
    ///
    /// # Errors
    /// A request has been unanswered for too long.
    pub fn check(&self, now: u64) -> Verdict {
        for (&(relay, requester), &(probe, since)) in &self.open {
            must!(
                now - since <= BOUND_NS + self.extra_ns.of(relay),
                "{relay} never answered the indirect probe {probe} of {requester}"
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_answer_to_an_indirect_probe_is_rejected() {
        let (relay, me, other) = (NodeId(1), NodeId(2), NodeId(3));
        let mut checker = Checker::default();
        checker.asked(relay, me, 7, 0);
        checker.answered(relay, me, 6);
        assert_eq!(checker.check(BOUND_NS), Ok(()));
        assert!(checker.check(BOUND_NS + 1).is_err());
        checker.excused(relay, Some(other));
        assert!(checker.check(BOUND_NS + 1).is_err());
        checker.answered(relay, me, 7);
        assert_eq!(checker.check(BOUND_NS + 1), Ok(()));
        checker.asked(relay, me, 8, 0);
        checker.excused(relay, None);
        assert_eq!(checker.check(BOUND_NS + 1), Ok(()));
    }
}
