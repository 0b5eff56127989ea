//! Every command is answered exactly once, within its timeout, as long as its process runs.
//! Exactly-once semantics at the client (Raft thesis §6.3) rest on this.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::{NodeId, Ticket};
use quorate_core::node::{Command, Config};
use quorate_core::raft::BACKLOG_WAIT_MAX;

use super::Verdict;
use super::bounds::{Extra, ns};

/// How much longer than a proposal a command may take, by its own timeout.
#[must_use]
pub fn longer_ns(command: &Command, config: &Config, until_heal: Duration) -> u64 {
    let election = config.raft.election_timeout_max;
    let timeout = if let Command::Leave = command {
        // One timeout to hand over the vote, and one to announce the leave.
        config.membership.leave_timeout * 2
    } else if let Command::ReadLatest { .. } | Command::ConfirmRead = command {
        election * 5
    } else if let Command::TransferLeadership { .. } = command {
        (election * 5).max(BACKLOG_WAIT_MAX + election)
    } else if let Command::Backup { .. } = command {
        // It has no timeout: during a change of the voters it waits for a leader.
        until_heal + config.control.proposal_timeout + election * 8
    } else {
        return 0;
    };
    ns(timeout.saturating_sub(config.control.proposal_timeout)) * 11 / 10
}

/// The unanswered commands of the running processes.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The start time of each, and its [`longer_ns`].
    open: BTreeMap<(NodeId, Ticket), (u64, u64)>,
    pub(super) bound_ns: u64,
    /// Each node's extra time for a longer timeout or a slow clock.
    pub(super) extra_ns: Extra,
}

impl Checker {
    /// A client hands a command to a node.
    pub fn asked(&mut self, node: NodeId, ticket: Ticket, now: u64, longer_ns: u64) {
        self.open.insert((node, ticket), (now, longer_ns));
    }

    /// A node answers.
    ///
    /// # Errors
    /// It had answered already, or was never asked.
    pub fn answered(&mut self, node: NodeId, ticket: Ticket) -> Verdict {
        let open = self.open.remove(&(node, ticket));
        must!(
            open.is_some(),
            "{node} answers {ticket:?} twice, or without a request"
        )
    }

    /// A process has ended, so its open commands need no answer.
    pub fn ended(&mut self, node: NodeId) {
        self.open.retain(|(asked, _), _| *asked != node);
    }

    /// Restarts the timeouts of a node whose process cannot answer, for example while it is paused.
    pub fn excused(&mut self, node: NodeId, now: u64) {
        let open = self.open.iter_mut();
        open.filter(|((asked, _), _)| *asked == node)
            .for_each(|(_, (since, _))| *since = now);
    }

    /// Checks the open commands against their timeout.
    ///
    /// # Errors
    /// A command has been unanswered for too long.
    pub fn check(&self, now: u64) -> Verdict {
        for (&(node, ticket), &(since, longer)) in &self.open {
            must!(
                now - since <= self.bound_ns + longer + self.extra_ns.of(node),
                "{node} has left {ticket:?} unanswered for {} ms",
                (now - since) / 1_000_000
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_and_second_answers_are_rejected() {
        let bound_ns = 11_000_000_000;
        let (mut checker, node) = (Checker::default(), NodeId(1));
        checker.bound_ns = bound_ns;
        checker.asked(node, Ticket(1), 0, 0);
        checker.asked(node, Ticket(2), 0, 0);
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
