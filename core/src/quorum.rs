//! Quorum arithmetic (Raft thesis §3.6.2, §4.3).
//!
//! Majorities only: a set of voters decides when more than half of it agrees. The empty set never
//! decides, so a node that knows no voters can neither elect nor commit.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, Zone};
use crate::settings::settings;

/// The outcome of a vote, from the worst to the best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Verdict {
    /// So many voters refused that no majority is possible.
    #[default]
    Lost,
    /// Still open.
    Pending,
    /// A majority granted the vote.
    Won,
}

impl Verdict {
    /// One voter's answer, `None` if it has not answered. A vote's outcome is the best verdict that
    /// a majority reaches.
    pub(crate) fn of(answer: Option<bool>) -> Verdict {
        match answer {
            Some(false) => Verdict::Lost,
            None => Verdict::Pending,
            Some(true) => Verdict::Won,
        }
    }
}

/// The number of voters that make a majority of `voters`.
#[must_use]
pub const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Counts a vote: `answer` returns each voter's answer, or `None` if it has not answered.
#[must_use]
pub fn tally(voters: &BTreeSet<NodeId>, mut answer: impl FnMut(NodeId) -> Option<bool>) -> Verdict {
    reached(voters, |voter| Verdict::of(answer(voter)))
}

/// The highest value that a majority of `voters` has reached. For match indexes, this is the commit
/// index.
#[must_use]
pub fn reached<T: Ord + Copy + Default>(
    voters: &BTreeSet<NodeId>,
    mut value: impl FnMut(NodeId) -> T,
) -> T {
    // A leader asks this after each acknowledgement, so the usual cluster allocates nothing.
    let (mut few, mut many) = ([T::default(); 9], Vec::new());
    let values = few.get_mut(..voters.len()).unwrap_or_else(|| {
        many.resize(voters.len(), T::default());
        &mut many
    });
    for (slot, voter) in values.iter_mut().zip(voters) {
        *slot = value(*voter);
    }
    values.sort_unstable_by(|a, b| b.cmp(a));
    values
        .get(majority(values.len()) - 1)
        .copied()
        .unwrap_or_default()
}

settings! {
    /// What a cluster needs to count as able to serve, in addition to a majority of its voters.
    pub struct Policy in "quorum" {
        /// With fewer live nodes, voters and others, the health checks report that there is no
        /// quorum. Elections and writes do not depend on it.
        nodes_min: usize = 1; 0 => 16_384;
        /// Like `nodes_min`, for the number of zones with live nodes. All nodes without a zone
        /// count as one zone.
        zones_min: usize = 1; 0 => 16_384;
    }
}

/// What is missing for a quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Shortfall {
    /// Too few voters are alive.
    Voters {
        /// The number of live voters.
        live: usize,
        /// How many make a majority.
        needed: usize,
    },
    /// Too few nodes are alive.
    Nodes {
        /// The number of live nodes.
        live: usize,
        /// How many the policy asks for.
        needed: usize,
    },
    /// The live nodes are in too few zones.
    Zones {
        /// The number of zones with a live node.
        live: usize,
        /// How many the policy asks for.
        needed: usize,
    },
}

/// What the live nodes lack for a quorum; empty if they have one. Liveness is a hint: only Raft
/// knows whether a leader has a majority.
#[must_use]
pub fn shortfalls(
    policy: &Policy,
    voters: &BTreeSet<NodeId>,
    live: impl Iterator<Item = (NodeId, Option<Zone>)>,
) -> Vec<Shortfall> {
    let (nodes, zones): (BTreeSet<_>, BTreeSet<_>) = live.unzip();
    let mut shortfalls = Vec::new();
    let (live, needed) = (voters.intersection(&nodes).count(), majority(voters.len()));
    shortfalls.extend((live < needed).then_some(Shortfall::Voters { live, needed }));
    let (live, needed) = (nodes.len(), policy.nodes_min);
    shortfalls.extend((live < needed).then_some(Shortfall::Nodes { live, needed }));
    let (live, needed) = (zones.len(), policy.zones_min);
    shortfalls.extend((live < needed).then_some(Shortfall::Zones { live, needed }));
    shortfalls
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::LogIndex;
    use crate::seed::{Seed, Stream};

    fn voters(n: u64) -> BTreeSet<NodeId> {
        (1..=n).map(NodeId).collect()
    }

    /// The naive twin of `tally`: enumerates how the silent voters might still answer.
    fn naive_tally(n: usize, answers: &[Option<bool>]) -> Verdict {
        let silent = answers.iter().filter(|a| a.is_none()).count();
        let yes = answers.iter().filter(|a| **a == Some(true)).count();
        let wins = |extra: usize| 2 * (yes + extra) > n;
        match (wins(0), wins(silent)) {
            (true, _) => Verdict::Won,
            (false, true) => Verdict::Pending,
            (false, false) => Verdict::Lost,
        }
    }

    /// The naive twin of `reached`: tries every index from the top.
    fn naive_committed(held: &[u64]) -> u64 {
        let holders = |index: u64| held.iter().filter(|h| **h >= index).count();
        (0..=20)
            .rev()
            .find(|i| 2 * holders(*i) > held.len())
            .unwrap_or(0)
    }

    #[test]
    fn agrees_with_the_naive_twin() {
        let mut random = Seed::from_number(3).stream(Stream::Plan);
        for _ in 0..5_000 {
            let n = random.within(1..=9);
            let answers: Vec<Option<bool>> = (0..n)
                .map(|_| [None, Some(true), Some(false)][random.index(3)])
                .collect();
            let at = |node: NodeId| usize::try_from(node.0 - 1).unwrap();
            let set = voters(n);
            assert_eq!(
                tally(&set, |v| answers[at(v)]),
                naive_tally(set.len(), &answers)
            );
            let held: Vec<u64> = (0..n).map(|_| random.within(0..=20)).collect();
            let commit = reached(&set, |v| LogIndex(held[at(v)]));
            assert_eq!(commit.0, naive_committed(&held), "{held:?}");
        }
    }

    #[test]
    fn empty_set_of_voters_never_decides() {
        assert_eq!(tally(&voters(0), |_| Some(true)), Verdict::Lost);
        assert_eq!(reached(&voters(0), |_| LogIndex(9)), LogIndex(0));
    }

    #[test]
    fn policy_reports_all_shortfalls() {
        let zone = |name: &str| Zone::new(name).unwrap();
        let (a, b) = (zone("a"), zone("b"));
        let policy = |nodes_min, zones_min| Policy {
            nodes_min,
            zones_min,
        };
        let judge = |policy: Policy, live: &[(u64, Option<&Zone>)]| {
            let live = live
                .iter()
                .map(|(node, zone)| (NodeId(*node), zone.cloned()));
            shortfalls(&policy, &voters(5), live)
        };
        let three = [(1, Some(&a)), (2, Some(&b)), (3, None)];
        assert_eq!(judge(policy(3, 3), &three), []);
        let missing = [
            Shortfall::Nodes { live: 3, needed: 4 },
            Shortfall::Zones { live: 3, needed: 4 },
        ];
        assert_eq!(judge(policy(4, 4), &three), missing);
        // Learners are nodes, not voters; a node that is listed twice counts once.
        let others = [(1, Some(&a)), (1, Some(&a)), (8, Some(&a)), (9, Some(&a))];
        let missing = [
            Shortfall::Voters { live: 1, needed: 3 },
            Shortfall::Zones { live: 1, needed: 2 },
        ];
        assert_eq!(judge(policy(3, 2), &others), missing);
        let nobody = shortfalls(&policy(0, 0), &voters(0), [].into_iter());
        assert_eq!(nobody, [Shortfall::Voters { live: 0, needed: 1 }]);
    }
}
