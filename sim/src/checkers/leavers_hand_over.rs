//! A node that has left the cluster is no longer a voter and never leads again, so its host may
//! shut it down without costing the others their quorum. Only the last voter keeps its vote.

use std::collections::BTreeMap;

use quorate_core::control::State;
use quorate_core::id::{LogIndex, NodeId};
use quorate_core::voters::Voters;

use super::Verdict;

/// The committed voters and removals.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// As of the last committed change; `None` before the first.
    voters: Option<Voters>,
    /// The last entry that a node has applied, and the nodes that were removed then.
    removed: (LogIndex, BTreeMap<NodeId, LogIndex>),
}

impl Checker {
    /// The cluster has committed a change of the voters.
    pub fn changed(&mut self, voters: &Voters) {
        self.voters = Some(voters.clone());
    }

    /// A node has applied further entries.
    pub fn applied(&mut self, state: &State) {
        if state.applied() > self.removed.0 {
            self.removed = (state.applied(), state.removed().clone());
        }
    }

    /// Whether a node was admitted after the entry `at` had removed it.
    #[must_use]
    pub fn is_undone(&self, node: NodeId, at: LogIndex) -> bool {
        at < self.removed.0 && !self.is_removed(node, at)
    }

    /// Whether the entry `at` has removed a node, and no later entry has admitted it.
    #[must_use]
    pub fn is_removed(&self, node: NodeId, at: LogIndex) -> bool {
        self.removed.1.get(&node) == Some(&at)
    }

    /// A node announces that it has left. `known` are the voters in its own log, which may not yet
    /// contain its promotion.
    ///
    /// # Errors
    /// It is still a voter, and not the only one.
    pub fn left(&self, node: NodeId, known: &Voters) -> Verdict {
        let voters = self.voters.as_ref().unwrap_or(known);
        let is_voter = voters.contains(node) && known.contains(node);
        must!(
            !is_voter || voters.is_only(node),
            "{node} has left while still a voter: the voters are {voters}"
        )
    }

    /// A node's join is rejected because it was removed.
    ///
    /// # Errors
    /// Its demotion is not committed.
    pub fn rejected(&self, node: NodeId) -> Verdict {
        let is_voter = self.voters.as_ref().is_some_and(|it| it.contains(node));
        must!(
            !is_voter,
            "{node} is rejected as removed while still a voter"
        )
    }

    /// A node becomes leader.
    ///
    /// # Errors
    /// It has left, and is not the only voter.
    pub fn leads(&self, node: NodeId, has_left: bool, known: &Voters) -> Verdict {
        let may_lead = !has_left || known.is_only(node);
        must!(
            may_lead,
            "{node} becomes leader of {known} after it has left"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_voter_may_leave_with_its_vote() {
        let some = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
        let (one, two) = (NodeId(1), NodeId(2));
        let old = Voters::of(some(&[1, 2]));
        let mut checker = Checker::default();
        assert!(checker.left(one, &old).is_err());
        assert_eq!(checker.left(NodeId(3), &old), Ok(()), "a learner");
        let joint = old.changing_to(some(&[2]));
        checker.changed(&joint);
        assert!(checker.left(one, &joint).is_err(), "not over yet");
        assert!(checker.rejected(one).is_err());
        checker.changed(&joint.settled());
        assert_eq!(checker.rejected(one), Ok(()));
        assert_eq!(checker.left(one, &joint.settled()), Ok(()));
        assert_eq!(checker.left(two, &joint.settled()), Ok(()));
        assert_eq!(checker.leads(two, true, &joint.settled()), Ok(()));
        assert_eq!(checker.leads(one, false, &old), Ok(()));
        assert!(checker.leads(one, true, &old).is_err());
    }
}
