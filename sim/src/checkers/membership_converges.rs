//! Completeness and accuracy: within a bound after the heal, every running node sees exactly the
//! running nodes as alive, in their current boots (SWIM §3; nodes find each other again by retrying
//! known addresses).

use quorate_core::id::Peer;

use super::Verdict;
use crate::formatting::joined;

/// How long convergence may take after the heal.
pub const BOUND_NS: u64 = 25_000_000_000;

/// Whether and when all views agreed.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    converged_after: Option<u64>,
}

impl Checker {
    /// `outlier` is a node whose member list differs from `truth`, with that list, if there is such
    /// a node `since_heal` ns after the heal.
    ///
    /// # Errors
    /// There is still an outlier after the bound.
    pub fn check(
        &mut self,
        since_heal: u64,
        outlier: Option<(Peer, &[Peer])>,
        truth: &[Peer],
    ) -> Verdict {
        let Some((who, view)) = outlier else {
            self.converged_after.get_or_insert(since_heal);
            return Ok(());
        };
        self.converged_after = None;
        must!(
            since_heal <= BOUND_NS,
            "{} ms after the heal {who} sees [{}] as alive, but [{}] are running",
            since_heal / 1_000_000,
            joined(view, " "),
            joined(truth, " ")
        )
    }

    /// Since when all views have agreed, in nanoseconds after the heal.
    #[must_use]
    pub fn converged_after(&self) -> Option<u64> {
        self.converged_after
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    #[test]
    fn wrong_member_list_is_rejected_after_the_bound() {
        let peer = |node| Peer {
            node: NodeId(node),
            boot: 1,
        };
        let truth = [peer(1), peer(2)];
        let mut checker = Checker::default();
        let mut check = |after, sees: Option<&[Peer]>| {
            let outlier = sees.map(|view| (peer(1), view));
            checker.check(after, outlier, &truth)
        };
        assert_eq!(check(5, Some(&truth[..1])), Ok(()));
        assert_eq!(check(6, None), Ok(()));
        assert_eq!(check(7, Some(&[])), Ok(()));
        assert_eq!(check(8, None), Ok(()));
        assert!(check(BOUND_NS + 1, Some(&truth[..1])).is_err());
        assert_eq!(check(BOUND_NS + 2, None), Ok(()));
        assert_eq!(checker.converged_after(), Some(BOUND_NS + 2));
    }
}
