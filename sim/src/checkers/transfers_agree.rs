//! Two-phase commit: all participants and the client of a money transfer see the same outcome, the
//! total balance stays the same, and no participant is in doubt ten seconds after the cluster
//! regains its quorum.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::NodeId;

use super::Verdict;

/// How long a participant may stay in doubt after a majority is back.
pub const DOUBT_MAX_NS: u64 = 10_000_000_000;

/// How the transfers have ended.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// By transfer: whether it committed, and who reported that first (`None`: the client).
    ended: BTreeMap<u64, (bool, Option<NodeId>)>,
    committed_by: BTreeSet<(u64, NodeId)>,
    /// How much longer elections take in this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// A client gets the outcome of its transfer.
    ///
    /// # Errors
    /// A participant saw the opposite outcome.
    pub fn replied(&mut self, transfer: u64, commits: bool) -> Verdict {
        self.ended(transfer, commits, None)
    }

    /// A participant commits or aborts a transfer.
    ///
    /// # Errors
    /// The client or another participant saw the opposite outcome, or this one commits twice.
    pub fn finished(&mut self, transfer: u64, by: NodeId, commits: bool) -> Verdict {
        let is_first = !commits || self.committed_by.insert((transfer, by));
        must!(is_first, "{by} commits transfer {transfer} twice")?;
        self.ended(transfer, commits, Some(by))
    }

    fn ended(&mut self, transfer: u64, commits: bool, by: Option<NodeId>) -> Verdict {
        let word = |commits| if commits { "committed" } else { "aborted" };
        let name = |by: Option<NodeId>| by.map_or("the client".to_string(), |it| it.to_string());
        let (first, other) = *self.ended.entry(transfer).or_insert((commits, by));
        let (ours, theirs) = (word(commits), word(first));
        must!(
            commits == first,
            "transfer {transfer} is {ours} for {} and {theirs} for {}",
            name(by),
            name(other)
        )
    }

    /// A participant has been in doubt for `for_ns` since the heal.
    ///
    /// # Errors
    /// That is too long.
    pub fn in_doubt(&self, transfer: u64, node: NodeId, for_ns: u64) -> Verdict {
        must!(
            for_ns <= DOUBT_MAX_NS + self.extra_ns,
            "{node} has been in doubt about transfer {transfer} for {} ms",
            for_ns / 1_000_000
        )
    }

    /// Whether a transfer is known to have taken effect.
    #[must_use]
    pub fn is_committed(&self, transfer: u64) -> bool {
        self.ended
            .get(&transfer)
            .is_some_and(|(commits, _)| *commits)
    }
}

/// Checks the total at the end of a run: all balances, plus the prepared amounts of committed
/// transfers.
///
/// # Errors
/// The total is not 0, its initial value.
pub fn sum(sum: i64) -> Verdict {
    must!(sum == 0, "the accounts sum to {sum} instead of 0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_outcomes_of_a_transfer_are_rejected() {
        let mut checker = Checker::default();
        assert_eq!(checker.finished(1, NodeId(1), true), Ok(()));
        assert!(checker.finished(1, NodeId(1), true).is_err(), "twice");
        assert_eq!(checker.replied(1, true), Ok(()));
        assert!(checker.finished(1, NodeId(2), false).is_err());
        assert_eq!(checker.finished(2, NodeId(2), false), Ok(()));
        assert!(checker.replied(2, true).is_err());
        assert!(checker.is_committed(1) && !checker.is_committed(2) && !checker.is_committed(3));
    }

    #[test]
    fn lost_money_and_long_in_doubt_periods_are_rejected() {
        assert_eq!(sum(0), Ok(()));
        assert!(sum(-5).is_err());
        assert_eq!(
            Checker::default().in_doubt(1, NodeId(1), DOUBT_MAX_NS),
            Ok(())
        );
        assert!(
            Checker::default()
                .in_doubt(1, NodeId(1), DOUBT_MAX_NS + 1)
                .is_err()
        );
    }
}
