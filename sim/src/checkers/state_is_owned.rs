//! Nobody but its owner writes a node's state: whoever holds a copy at some version holds exactly
//! what the owner had at that version, and a copy never goes back to an earlier one. So nothing is
//! made up, nothing is left out, and nothing deleted comes back.

use std::collections::BTreeMap;

use quorate_core::gossip::NodeState;
use quorate_core::id::{NodeId, Peer};

use super::Verdict;

/// Every version of each owner's state, and the versions each process held at the last check.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    written: BTreeMap<(Peer, u64), NodeState>,
    held: BTreeMap<NodeId, BTreeMap<Peer, u64>>,
}

impl Checker {
    /// A process has started, and holds nothing.
    pub fn started(&mut self, holder: NodeId) {
        self.held.remove(&holder);
    }

    /// The state of an owner right after it wrote.
    ///
    /// # Errors
    /// The owner had another state at that version before.
    pub fn wrote(&mut self, own: &NodeState) -> Verdict {
        let (owner, version) = (own.owner, own.version);
        let first = self.written.entry((owner, version));
        must!(
            first.or_insert_with(|| own.clone()) == own,
            "{owner} wrote twice under version {version}"
        )
    }

    /// Checks a node's copies of all states.
    ///
    /// # Errors
    /// A copy differs from what its owner had at that version, or is older than before.
    pub fn holds<'a>(
        &mut self,
        holder: NodeId,
        states: impl Iterator<Item = &'a NodeState>,
    ) -> Verdict {
        let mut held = BTreeMap::new();
        let before = self.held.remove(&holder).unwrap_or_default();
        for state in states {
            let (owner, version) = (state.owner, state.version);
            must!(
                self.written.get(&(owner, version)) == Some(state),
                "{holder} holds a state of {owner} at version {version} that it never had"
            )?;
            if let Some(before) = before.get(&owner).filter(|before| **before > version) {
                return Err(format!(
                    "{holder} held {owner} at version {before}, now at {version}"
                ));
            }
            held.insert(owner, version);
        }
        self.held.insert(holder, held);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::gossip::Entry;

    fn state(version: u64, key: &str) -> NodeState {
        let value = None;
        NodeState {
            owner: Peer {
                node: NodeId(1),
                boot: 1,
            },
            version,
            watermark: 0,
            entries: [(key.to_owned(), Entry { version, value })].into(),
        }
    }

    #[test]
    fn two_states_with_one_version_are_rejected() {
        let mut checker = Checker::default();
        assert_eq!(checker.wrote(&state(5, "a")), Ok(()));
        assert_eq!(checker.wrote(&state(5, "a")), Ok(()));
        assert!(checker.wrote(&state(5, "b")).is_err());
    }

    #[test]
    fn copy_that_differs_from_its_owner_is_rejected() {
        let (mut checker, holder) = (Checker::default(), NodeId(2));
        for version in 1..=2 {
            assert_eq!(checker.wrote(&state(version, "a")), Ok(()));
        }
        let mut holds = |state: &NodeState| checker.holds(holder, [state].into_iter());
        assert_eq!(holds(&state(1, "a")), Ok(()));
        assert_eq!(holds(&state(2, "a")), Ok(()));
        assert!(holds(&state(1, "a")).is_err(), "older than before");
        assert!(holds(&state(3, "a")).is_err(), "never written");
        assert!(holds(&state(2, "b")).is_err(), "written otherwise");
        let mut incomplete = state(2, "a");
        incomplete.entries.clear();
        assert!(holds(&incomplete).is_err());
        assert_eq!(holds(&state(2, "a")), Ok(()));
        checker.started(holder);
        let old = state(1, "a");
        assert_eq!(checker.holds(holder, [&old].into_iter()), Ok(()));
    }
}
