//! Every proposal is answered exactly once, within its timeout, as long as its process runs.
//! Exactly-once semantics at the client (Raft thesis §6.3) rest on this.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::{NodeId, Ticket};

use super::Verdict;
use super::bounds::Extra;

/// The unanswered proposals of the running processes.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    open: BTreeMap<(NodeId, Ticket), u64>,
    pub(super) bound_ns: u64,
    /// What a longer timeout and a slow clock add to the bound of each node.
    pub(super) extra_ns: Extra,
}

impl Checker {
    /// Creates a checker for this proposal timeout, with 10% of slack for slow clocks.
    #[must_use]
    pub fn with_timeout(timeout: Duration) -> Checker {
        Checker {
            bound_ns: u64::try_from((timeout * 11 / 10).as_nanos()).unwrap_or(u64::MAX),
            ..Checker::default()
        }
    }

    /// A client hands a proposal to a node.
    pub fn asked(&mut self, node: NodeId, ticket: Ticket, now: u64) {
        self.open.insert((node, ticket), now);
    }

    /// A node answers.
    ///
    /// # Errors
    /// It had answered already, or was never asked.
    pub fn answered(&mut self, node: NodeId, ticket: Ticket) -> Verdict {
        let open = self.open.remove(&(node, ticket));
        must!(
            open.is_some(),
            "{node} answers {ticket:?}, which is not open"
        )
    }

    /// A process has ended, so its open proposals need no answer.
    pub fn ended(&mut self, node: NodeId) {
        self.open.retain(|(asked, _), _| *asked != node);
    }

    /// Restarts the timeouts of a node whose process cannot answer, for example while it is paused.
    pub fn excused(&mut self, node: NodeId, now: u64) {
        let open = self.open.iter_mut();
        open.filter(|((asked, _), _)| *asked == node)
            .for_each(|(_, since)| *since = now);
    }

    /// Checks the open proposals against their timeout.
    ///
    /// # Errors
    /// A proposal has been unanswered for too long.
    pub fn check(&self, now: u64) -> Verdict {
        let is_late = |node, since: u64| now - since > self.bound_ns + self.extra_ns.of(node);
        let mut open = self.open.iter();
        match open.find(|((node, _), since)| is_late(*node, **since)) {
            None => Ok(()),
            Some(((node, ticket), since)) => Err(format!(
                "{node} has left {ticket:?} unanswered for {} ms",
                (now - since) / 1_000_000
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_second_answers_are_rejected() {
        let bound_ns = 11_000_000_000;
        let (mut checker, node) = (Checker::with_timeout(Duration::from_secs(10)), NodeId(1));
        checker.asked(node, Ticket(1), 0);
        checker.asked(node, Ticket(2), 0);
        assert_eq!(checker.answered(node, Ticket(1)), Ok(()));
        assert!(checker.answered(node, Ticket(1)).is_err());
        assert_eq!(checker.check(bound_ns), Ok(()));
        assert!(checker.check(bound_ns + 1).is_err());
        checker.excused(node, 5);
        assert_eq!(checker.check(bound_ns + 1), Ok(()));
        checker.ended(node);
        assert_eq!(checker.check(bound_ns * 2), Ok(()));
    }
}
