//! The liveness core: running, connected nodes that must make progress if they form a quorum.
//!
//! The voters are the current ones, not the plan's. A core can elect a leader if it is a majority
//! in the configuration of each of its members: a majority holds every committed change, so one
//! member knows the latest (Raft thesis §4.3). If the core later stops being a majority, or one of
//! its processes ends, the liveness checkers demand nothing of it.

use std::collections::BTreeSet;

use quorate_core::id::NodeId;
use quorate_core::voters::Voters;

use super::elected_by_majority::voter_sets;

/// The nodes of the core. The set is cleared when the core loses its quorum.
#[derive(Clone, Debug, Default)]
pub struct LivenessCore {
    nodes: BTreeSet<NodeId>,
    /// A core needs a voter that is not a witness, because a witness cannot hold a role.
    witnesses: BTreeSet<NodeId>,
}

impl LivenessCore {
    /// Creates a core. Call `observe_voters` for each of its nodes next.
    #[must_use]
    pub fn of(nodes: BTreeSet<NodeId>) -> LivenessCore {
        let witnesses = BTreeSet::new();
        LivenessCore { nodes, witnesses }
    }

    /// Marks these nodes as witnesses.
    #[must_use]
    pub fn with_witnesses(self, witnesses: BTreeSet<NodeId>) -> LivenessCore {
        LivenessCore { witnesses, ..self }
    }

    /// Notes a node's current voters. Clears the core if it is a member and they leave no quorum.
    pub fn observe_voters(&mut self, node: NodeId, voters: &Voters) {
        let (core, witnesses) = (&self.nodes, &self.witnesses);
        let has_majority = |side: &BTreeSet<NodeId>| {
            2 * side.intersection(core).count() > side.len()
                && side.intersection(core).any(|it| !witnesses.contains(it))
        };
        if core.contains(&node) && !voter_sets(voters).all(has_majority) {
            self.nodes.clear();
        }
    }

    /// A process has ended. Clears the core if the node belongs to it.
    pub fn ended(&mut self, node: NodeId) {
        if self.nodes.contains(&node) {
            self.nodes.clear();
        }
    }

    /// Whether a node belongs to the core.
    #[must_use]
    pub fn contains(&self, node: NodeId) -> bool {
        self.nodes.contains(&node)
    }

    /// The number of nodes in the core.
    #[must_use]
    pub fn size(&self) -> usize {
        self.nodes.len()
    }

    /// Whether the core can still commit on its own.
    #[must_use]
    pub fn has_quorum(&self) -> bool {
        !self.nodes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    #[test]
    fn core_is_checked_against_the_voters_of_its_members() {
        let mut core = LivenessCore::of(set(&[1, 3]));
        let first = Voters::of(set(&[1, 2, 3]));
        let joint = first.changing_to(set(&[1, 2, 3, 4, 5]));
        core.observe_voters(NodeId(1), &first);
        core.observe_voters(NodeId(3), &Voters::of(set(&[3, 1, 4])));
        core.observe_voters(NodeId(2), &joint);
        assert!(core.has_quorum(), "n2 is not one of them");
        core.observe_voters(NodeId(3), &joint);
        assert!(!core.has_quorum());
    }

    #[test]
    fn core_loses_its_quorum_when_a_member_ends() {
        let mut core = LivenessCore::of(set(&[1, 3]));
        core.ended(NodeId(2));
        assert!(core.has_quorum());
        core.ended(NodeId(3));
        assert!(!core.has_quorum());
        assert!(!LivenessCore::default().has_quorum());
        let mut core = LivenessCore::of(set(&[2, 3])).with_witnesses(set(&[2, 3]));
        core.observe_voters(NodeId(2), &Voters::of(set(&[1, 2, 3])));
        assert!(!core.has_quorum(), "witnesses alone");
    }
}
