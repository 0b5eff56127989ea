//! Liveness of reads, transactions and sessions. Once all faults have ended and placement has
//! settled, every node confirms reads and coordinates transactions, and every session can be used.
//! `progress` requires only that some node acknowledges writes.

use std::collections::BTreeMap;
use std::fmt;

use quorate_core::id::NodeId;

use super::Verdict;

/// How long a service may keep failing.
const BOUND_NS: u64 = 10_000_000_000;
/// A service that is seldom used must also fail this many times in a row.
const ATTEMPTS_MIN: u32 = 5;
/// The minimum for [`Service::Commits`]. Participants refuse about a fifth of all transactions.
const COMMIT_ATTEMPTS_MIN: u32 = 20;

/// Something that clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Service {
    /// Linearizable reads through a node.
    Reads(NodeId),
    /// The transactions that a node coordinates. A participant's refusal counts as a success.
    Transactions(NodeId),
    /// The same transactions, but only a commit counts.
    Commits(NodeId),
    /// Opening or resuming the session of a client, on any node.
    Resumes(usize),
    /// Saving that session.
    Saves(usize),
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Service::Reads(node) => write!(f, "reads through {node}"),
            Service::Transactions(node) => write!(f, "transactions of {node}"),
            Service::Commits(node) => write!(f, "commits of {node}"),
            Service::Resumes(client) => write!(f, "opens or resumes of client {client}'s session"),
            Service::Saves(client) => write!(f, "saves of client {client}'s session"),
        }
    }
}

/// The attempts since each service last succeeded.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// Their number, and the time of the first.
    attempts: BTreeMap<Service, (u32, u64)>,
    /// Whether the last periodic check found no fault and no work left for placement.
    is_settled: bool,
    /// Extra time for the longer timers of this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// Only the attempts in a settled cluster count.
    pub fn set_settled(&mut self, is_settled: bool) {
        self.is_settled = is_settled;
        if !is_settled {
            self.attempts.clear();
        }
    }

    /// A client makes another attempt.
    ///
    /// # Errors
    /// Its earlier attempts have failed for too long.
    pub fn attempt(&mut self, service: Service, now: u64) -> Verdict {
        if !self.is_settled {
            return Ok(());
        }
        let (count, since) = self.attempts.entry(service).or_insert((0, now));
        let (failed, waited) = (std::mem::replace(count, *count + 1), now - *since);
        let least = match matches!(service, Service::Commits(_)) {
            true => COMMIT_ATTEMPTS_MIN,
            false => ATTEMPTS_MIN,
        };
        must!(
            failed < least || waited <= BOUND_NS + self.extra_ns,
            "{failed} {service} in a row have not succeeded, in {} ms without a fault",
            waited / 1_000_000
        )
    }

    /// An attempt has succeeded.
    pub fn succeeded(&mut self, service: Service) {
        self.attempts.remove(&service);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_that_keeps_failing_in_a_settled_cluster_is_rejected() {
        let (reads, session) = (Service::Reads(NodeId(1)), Service::Saves(0));
        let mut checker = Checker::default();
        let fail =
            |it: &mut Checker, times, now| (0..times).try_for_each(|_| it.attempt(reads, now));
        assert_eq!(fail(&mut checker, 9, 0), Ok(()));
        checker.set_settled(true);
        assert_eq!(fail(&mut checker, 1, BOUND_NS), Ok(()));
        assert_eq!(fail(&mut checker.clone(), 9, 2 * BOUND_NS), Ok(()));
        assert_eq!(fail(&mut checker, 4, 3 * BOUND_NS), Ok(()));
        checker.succeeded(session);
        assert!(fail(&mut checker.clone(), 1, 3 * BOUND_NS).is_err());
        checker.succeeded(reads);
        assert_eq!(fail(&mut checker, 9, 3 * BOUND_NS), Ok(()));
        checker.set_settled(false);
        checker.set_settled(true);
        assert_eq!(fail(&mut checker, 9, 9 * BOUND_NS), Ok(()));
        let mut commit = |at: u64| checker.attempt(Service::Commits(NodeId(1)), at * BOUND_NS);
        assert_eq!((0..20).try_for_each(&mut commit), Ok(()));
        assert!(commit(20).is_err());
    }
}
