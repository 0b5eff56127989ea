//! The kind of partition that a cluster's lists of unreachable members show: a pure function.
//!
//! The graph is given by its missing edges, so the work grows with the members and the missing
//! edges, not with all pairs.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The most pairs that a status lists.
pub const PAIRS_MAX: usize = 64;

/// One node cannot reach another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Unreachable {
    /// The node that reports it.
    pub observer: NodeId,
    /// The node that it cannot reach.
    pub subject: NodeId,
}

/// Which nodes of the cluster reach each other, as one node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum PartitionStatus {
    /// Every node reaches every other. Members that have been dead for an hour no longer count, so
    /// each side of a split that lasts longer reports this.
    #[default]
    Whole,
    /// There are groups without a path between them. A group cannot tell this from a simultaneous
    /// crash of the others.
    Split {
        /// The groups, this node's own first; within a group by id.
        groups: Vec<Vec<NodeId>>,
    },
    /// Some links fail in one direction only; every node still reaches every other through others.
    OneWay {
        /// The links that fail, by id; at most [`PAIRS_MAX`].
        pairs: Vec<Unreachable>,
    },
    /// Some pairs do not reach each other directly, but through other nodes.
    Bridged {
        /// The pairs, each once, by id; at most [`PAIRS_MAX`].
        pairs: Vec<Unreachable>,
        /// The nodes in any such pair.
        indirect: Vec<NodeId>,
    },
}

/// Judges the graph of `live` members; `lists` holds the members that each cannot reach. Nodes in
/// `lost` were members and are believed dead.
#[must_use]
pub fn judge<'a>(
    me: NodeId,
    live: &BTreeSet<NodeId>,
    lists: impl Iterator<Item = (NodeId, &'a BTreeSet<NodeId>)>,
    lost: &BTreeSet<NodeId>,
) -> PartitionStatus {
    let mut unreachable = BTreeSet::new();
    for (observer, list) in lists.filter(|(observer, _)| live.contains(observer)) {
        let counts = |subject: &&NodeId| live.contains(subject) && **subject != observer;
        let pair = |&subject| Unreachable { observer, subject };
        unreachable.extend(list.iter().filter(counts).map(pair));
    }
    let fails = |observer, subject| unreachable.contains(&Unreachable { observer, subject });
    let mut groups = components(me, live, |a, b| fails(a, b) || fails(b, a));
    // One lost node counts as a crash, unless it is half of the cluster.
    if lost.len() > 1 || !lost.is_empty() && lost.len() >= live.len() {
        groups.push(lost.iter().copied().collect());
    }
    if groups.len() > 1 {
        return PartitionStatus::Split { groups };
    }
    if unreachable.is_empty() {
        return PartitionStatus::Whole;
    }
    let all = || unreachable.iter().copied();
    let one_way = all().filter(|pair| !fails(pair.subject, pair.observer));
    let pairs: Vec<Unreachable> = one_way.take(PAIRS_MAX).collect();
    if !pairs.is_empty() {
        return PartitionStatus::OneWay { pairs };
    }
    let indirect: BTreeSet<NodeId> = all().map(|pair| pair.observer).collect();
    let once = all().filter(|pair| pair.observer < pair.subject);
    PartitionStatus::Bridged {
        pairs: once.take(PAIRS_MAX).collect(),
        indirect: indirect.into_iter().collect(),
    }
}

/// The connected components: the group of `me` first, the others by their lowest id.
fn components(
    me: NodeId,
    live: &BTreeSet<NodeId>,
    is_apart: impl Fn(NodeId, NodeId) -> bool,
) -> Vec<Vec<NodeId>> {
    let (mut groups, mut left) = (Vec::new(), live.clone());
    while let Some(first) = left.take(&me).or_else(|| left.pop_first()) {
        let (mut group, mut frontier) = (Vec::new(), Vec::from([first]));
        while let Some(node) = frontier.pop() {
            group.push(node);
            // Every node with an edge to `node` joins its group; the others stay.
            frontier.extend(left.extract_if(.., |other| !is_apart(node, *other)));
        }
        group.sort_unstable();
        groups.push(group);
    }
    groups
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;

    use super::*;
    use crate::seed::{Seed, Stream};

    type Lists = BTreeMap<NodeId, BTreeSet<NodeId>>;

    fn nodes(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn lists(missing: &[(u64, u64)]) -> Lists {
        let mut lists = Lists::new();
        for (observer, subject) in missing {
            lists
                .entry(NodeId(*observer))
                .or_default()
                .insert(NodeId(*subject));
        }
        lists
    }

    fn both(pairs: &[(u64, u64)]) -> Lists {
        let there = pairs.iter().copied();
        let back = pairs.iter().map(|(a, b)| (*b, *a));
        lists(&there.chain(back).collect::<Vec<_>>())
    }

    fn seen(me: u64, live: &[u64], lists: &Lists, lost: &[u64]) -> PartitionStatus {
        let live = nodes(live).into_iter().collect();
        let lost = nodes(lost).into_iter().collect();
        judge(
            NodeId(me),
            &live,
            lists.iter().map(|(node, list)| (*node, list)),
            &lost,
        )
    }

    fn pairs(of: &[(u64, u64)]) -> Vec<Unreachable> {
        let pair = |(observer, subject): &(u64, u64)| Unreachable {
            observer: NodeId(*observer),
            subject: NodeId(*subject),
        };
        of.iter().map(pair).collect()
    }

    #[test]
    fn one_crash_is_no_partition() {
        assert_eq!(
            seen(1, &[1, 2, 3], &lists(&[]), &[]),
            PartitionStatus::Whole
        );
        assert_eq!(
            seen(1, &[1, 2, 3], &lists(&[]), &[4]),
            PartitionStatus::Whole
        );
        // Lists of non-members, and non-members on lists, do not count.
        let noise = lists(&[(1, 9), (9, 1), (2, 2)]);
        assert_eq!(seen(1, &[1, 2, 3], &noise, &[]), PartitionStatus::Whole);
    }

    #[test]
    fn split_is_reported_on_both_sides_before_members_are_dead() {
        let groups = |groups: &[&[u64]]| PartitionStatus::Split {
            groups: groups.iter().map(|group| nodes(group)).collect(),
        };
        assert_eq!(
            seen(3, &[1, 2, 3], &lists(&[]), &[4, 5]),
            groups(&[&[1, 2, 3], &[4, 5]])
        );
        assert_eq!(
            seen(4, &[4, 5], &lists(&[]), &[1, 2, 3]),
            groups(&[&[4, 5], &[1, 2, 3]])
        );
        assert_eq!(
            seen(2, &[2], &lists(&[]), &[1]),
            groups(&[&[2], &[1]]),
            "of two nodes"
        );
        let across = both(&[(1, 4), (1, 5), (2, 4), (2, 5), (3, 4), (3, 5)]);
        let split = groups(&[&[4, 5], &[1, 2, 3]]);
        assert_eq!(seen(5, &[1, 2, 3, 4, 5], &across, &[]), split);
        // One side is enough: an edge is missing when either end reports it.
        let one_side = lists(&[(1, 4), (1, 5), (2, 4), (2, 5), (3, 4), (3, 5)]);
        assert_eq!(seen(5, &[1, 2, 3, 4, 5], &one_side, &[]), split);
    }

    #[test]
    fn a_one_way_failure_names_the_observer() {
        let status = PartitionStatus::OneWay {
            pairs: pairs(&[(2, 1)]),
        };
        assert_eq!(seen(3, &[1, 2, 3], &lists(&[(2, 1)]), &[]), status);
        // Beside a link that fails both ways, the one-way failure is reported.
        let mixed = lists(&[(2, 1), (3, 4), (4, 3)]);
        assert_eq!(seen(3, &[1, 2, 3, 4, 5], &mixed, &[]), status);
    }

    #[test]
    fn pairs_that_reach_each_other_through_others_are_bridged() {
        let bridged = |apart: &[(u64, u64)], indirect: &[u64]| PartitionStatus::Bridged {
            pairs: pairs(apart),
            indirect: nodes(indirect),
        };
        // Two and two, with 5 between them.
        let bridge = [(1, 3), (1, 4), (2, 3), (2, 4)];
        let live = [1, 2, 3, 4, 5];
        assert_eq!(
            seen(1, &live, &both(&bridge), &[]),
            bridged(&bridge, &[1, 2, 3, 4])
        );
        // 1 - 2 - 3 - 4.
        let chain = [(1, 3), (1, 4), (2, 4)];
        assert_eq!(
            seen(2, &[1, 2, 3, 4], &both(&chain), &[]),
            bridged(&chain, &[1, 2, 3, 4])
        );
        // Only 3 reaches all.
        let hub = [(1, 2), (1, 4), (2, 4)];
        assert_eq!(
            seen(4, &[1, 2, 3, 4], &both(&hub), &[]),
            bridged(&hub, &[1, 2, 4])
        );
    }

    #[test]
    fn a_status_names_a_bounded_number_of_pairs() {
        let mut missing = Vec::new();
        (1..=50).for_each(|a| (51..=100).for_each(|b| missing.push((a, b))));
        let live: Vec<u64> = (1..=101).collect();
        let status = seen(101, &live, &both(&missing), &[]);
        let PartitionStatus::Bridged { pairs, indirect } = status else {
            panic!("{status:?}");
        };
        assert_eq!((pairs.len(), indirect.len()), (PAIRS_MAX, 100));
    }

    /// The naive twin: every node takes over the lowest mark of its neighbours.
    #[test]
    fn components_agree_with_a_naive_twin() {
        let mut random = Seed::from_number(9).stream(Stream::Plan);
        for _ in 0..2_000 {
            let count = random.within(1..=9);
            let live: Vec<u64> = (1..=count).collect();
            let mut missing = Vec::new();
            for (a, b) in live.iter().flat_map(|a| live.iter().map(move |b| (*a, *b))) {
                if a != b && random.chance(350) {
                    missing.push((a, b));
                }
            }
            let apart = |a: u64, b: u64| missing.contains(&(a, b)) || missing.contains(&(b, a));
            let mut marks: BTreeMap<u64, u64> = live.iter().map(|node| (*node, *node)).collect();
            for _ in &live {
                for (a, b) in live.iter().flat_map(|a| live.iter().map(move |b| (*a, *b))) {
                    if !apart(a, b) {
                        let low = marks[&a].min(marks[&b]);
                        marks.insert(a, low);
                        marks.insert(b, low);
                    }
                }
            }
            let naive: BTreeSet<u64> = marks.values().copied().collect();
            let status = seen(1, &live, &lists(&missing), &[]);
            let groups = match &status {
                PartitionStatus::Split { groups } => groups.len(),
                PartitionStatus::Whole
                | PartitionStatus::OneWay { .. }
                | PartitionStatus::Bridged { .. } => 1,
            };
            assert_eq!(groups, naive.len(), "{status:?}");
            let in_order = missing.is_empty() == (status == PartitionStatus::Whole);
            assert!(in_order, "{status:?}");
        }
    }
}
