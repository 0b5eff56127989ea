//! Only its owner writes a node's state: a copy at some version holds exactly what the owner
//! had at that version, and a copy never goes back to an earlier one. So nothing is made up,
//! nothing is left out, and nothing deleted comes back.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::gossip::{NodeState, Update};
use quorate_core::id::{NodeId, Peer};
use quorate_core::id_map::IdMap;

use super::Verdict;
use crate::trace::digest;

/// Every version of each owner's state, and the copies that each process held at the last check.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// The digest and time of each version. Sharing the state would force a copy on each write.
    written: BTreeMap<(Peer, u64), (u64, u64)>,
    held: IdMap<NodeId, Vec<(NodeId, Arc<NodeState>)>>,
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
    pub fn wrote(&mut self, now: u64, own: &NodeState) -> Verdict {
        let (owner, version, state) = (own.owner, own.version, digest(own));
        let (first, _) = *self.written.entry((owner, version)).or_insert((state, now));
        must!(
            first == state,
            "{owner} wrote twice under version {version}"
        )
    }

    /// An update that an owner sent between two writes of one step, and its state before the step.
    /// Only the update shows that version.
    ///
    /// # Errors
    /// The owner had another state at that version before.
    pub fn sent(&mut self, now: u64, before: Option<&NodeState>, update: &Update) -> Verdict {
        let mut state = update.state.clone();
        for (key, entry) in before.iter().flat_map(|it| &it.entries) {
            if entry.value.is_some() || entry.version > state.watermark {
                state.entries.entry(key.clone()).or_insert(entry.clone());
            }
        }
        self.wrote(now, &state)
    }

    /// When an owner made the first write that a copy at `version` lacks.
    #[must_use]
    pub fn outdated_at(&self, owner: Peer, version: u64) -> Option<u64> {
        let mut later = self.written.range((owner, version + 1)..=(owner, u64::MAX));
        later.next().map(|(_, (_, at))| *at)
    }

    /// Checks a node's copies of all states, which come in the order of their owners.
    ///
    /// # Errors
    /// A copy differs from what its owner had at that version, or is older than before.
    pub fn holds<'a>(
        &mut self,
        holder: NodeId,
        states: impl Iterator<Item = (NodeId, &'a Arc<NodeState>)>,
    ) -> Verdict {
        let before = self.held.remove(&holder).unwrap_or_default();
        let mut held = Vec::with_capacity(before.len());
        let mut before = before.into_iter().peekable();
        for (node, state) in states {
            while before.next_if(|(other, _)| *other < node).is_some() {}
            let mut before = before.next_if(|(other, _)| *other == node);
            // A shared state cannot change, so this one has passed the check already.
            if let Some(same) = before.take_if(|(_, it)| Arc::ptr_eq(it, state)) {
                held.push(same);
                continue;
            }
            let (owner, version) = (state.owner, state.version);
            must!(
                self.written.get(&(owner, version)).map(|it| it.0) == Some(digest(state)),
                "{holder} holds a state of {owner} at version {version} that the owner never had"
            )?;
            let before = before.filter(|(_, it)| it.owner == owner);
            let before = before.map_or(0, |(_, it)| it.version);
            must!(
                before <= version,
                "{holder} moves its copy of the state of {owner} back from version {before} to \
                 {version}"
            )?;
            held.push((node, Arc::clone(state)));
        }
        self.held.insert(holder, held);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::gossip::Entry;

    fn state(version: u64, key: &str) -> Arc<NodeState> {
        let value = None;
        Arc::new(NodeState {
            owner: Peer {
                node: NodeId(1),
                boot: 1,
            },
            version,
            watermark: 0,
            entries: [(key.to_owned(), Entry { version, value })].into(),
        })
    }

    #[test]
    fn two_states_with_one_version_are_rejected() {
        let mut checker = Checker::default();
        assert_eq!(checker.wrote(0, &state(5, "a")), Ok(()));
        assert_eq!(checker.wrote(0, &state(5, "a")), Ok(()));
        assert!(checker.wrote(0, &state(5, "b")).is_err());
    }

    #[test]
    fn version_between_two_writes_of_a_step_counts_as_its_owner_sent_it() {
        let (mut checker, before, delta) = (Checker::default(), state(1, "a"), state(2, "b"));
        let mut whole = NodeState::clone(&delta);
        whole.entries.extend(before.entries.clone());
        let whole = Arc::new(whole);
        let holds = |it: &mut Checker, state| it.holds(NodeId(2), [(NodeId(1), state)].into_iter());
        assert!(holds(&mut checker, &whole).is_err(), "never sent");
        let state = NodeState::clone(&delta);
        let update = Update { since: 1, state };
        assert_eq!(checker.sent(0, Some(&before), &update), Ok(()));
        assert!(holds(&mut checker, &delta).is_err(), "lacks a key");
        assert_eq!(holds(&mut checker, &whole), Ok(()));
    }

    #[test]
    fn copy_that_differs_from_its_owner_is_rejected() {
        let (mut checker, holder) = (Checker::default(), NodeId(2));
        for version in 1..=2 {
            assert_eq!(checker.wrote(0, &state(version, "a")), Ok(()));
        }
        let mut holds = |state: &_| checker.holds(holder, [(NodeId(1), state)].into_iter());
        assert_eq!(holds(&state(1, "a")), Ok(()));
        assert_eq!(holds(&state(2, "a")), Ok(()));
        assert!(holds(&state(1, "a")).is_err(), "older than before");
        assert!(holds(&state(3, "a")).is_err(), "never written");
        assert!(holds(&state(2, "b")).is_err(), "written otherwise");
        let mut incomplete = state(2, "a");
        Arc::make_mut(&mut incomplete).entries.clear();
        assert!(holds(&incomplete).is_err());
        assert_eq!(holds(&state(2, "a")), Ok(()));
        let mut copy = state(2, "a");
        assert_eq!(holds(&copy), Ok(()));
        Arc::make_mut(&mut copy).watermark = 1;
        assert!(holds(&copy).is_err(), "changed after it was checked");
        checker.started(holder);
        let old = state(1, "a");
        assert_eq!(
            checker.holds(holder, [(NodeId(1), &old)].into_iter()),
            Ok(())
        );
    }
}
