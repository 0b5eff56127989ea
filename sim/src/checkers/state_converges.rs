//! Anti-entropy converges (Demers et al. 1987 §1.3): once the member lists agree, all nodes reach
//! the same state within a few rounds. Nodes keep publishing their link quality, in a large and
//! lossy cluster without a break. So a difference counts only if a copy lacks a write older than
//! the bound, or belongs to a process that has ended.

use quorate_core::id::NodeId;

use super::Verdict;

/// Under the preset `lan`, each node opens an exchange every 7.5 s at the latest.
const ROUND_NS: u64 = 7_500_000_000;

/// How long convergence may take in a cluster of this size, once the member lists agree.
#[must_use]
pub fn bound_ns(nodes: usize) -> u64 {
    ROUND_NS * (3 + u64::from(nodes.max(1).ilog2() / 4))
}

/// When all states agreed.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// When they were last equal, in nanoseconds after the member lists agreed.
    equal_at: u64,
    /// Added to the bound for a longer `digest_interval`.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// Compares the state digests of all nodes, `since` ns after the member lists agreed.
    /// `oldest_gap` returns for how long the most outdated copy has been so. If none is, the
    /// digests themselves are wrong.
    ///
    /// # Errors
    /// They have differed for too long.
    pub fn check(
        &mut self,
        since: u64,
        nodes: usize,
        mut digests: impl Iterator<Item = (NodeId, u64)>,
        oldest_gap: impl FnOnce() -> Option<u64>,
    ) -> Verdict {
        let first = digests.next();
        let other = first.and_then(|(_, first)| digests.find(|(_, digest)| *digest != first));
        let (Some((one, _)), Some((other, _))) = (first, other) else {
            self.equal_at = since;
            return Ok(());
        };
        self.equal_at = self.equal_at.min(since);
        let (differs_for, bound) = (since - self.equal_at, bound_ns(nodes) + self.extra_ns);
        must!(
            differs_for <= bound || oldest_gap().is_some_and(|gap| gap <= bound),
            "{one} and {other} have had different gossip states for {} ms, although the member \
             lists agree",
            differs_for / 1_000_000
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_does_not_converge_is_rejected() {
        let mut checker = Checker::default();
        let mut check = |since, digests: &[u64]| {
            let digests = (1..).map(NodeId).zip(digests.iter().copied());
            checker.check(since, 5, digests, || (4 * bound_ns(5)).checked_sub(since))
        };
        assert_eq!(check(5, &[7, 8]), Ok(()));
        assert_eq!(check(6, &[7, 7]), Ok(()));
        assert_eq!(check(bound_ns(5) + 1, &[7]), Ok(()));
        assert_eq!(check(bound_ns(5) + 2, &[7, 7, 8]), Ok(()), "a fresh write");
        assert!(check(2 * bound_ns(5) + 2, &[7, 7, 8]).is_err());
        assert_eq!(check(3 * bound_ns(5), &[7, 8]), Ok(()), "only fresh writes");
        assert!(
            check(5 * bound_ns(5), &[7, 8]).is_err(),
            "no write explains it"
        );
    }
}
