//! A node's view of a member only moves forward: to a higher incarnation, or within one in the
//! order alive, suspect, dead, left (SWIM §4.2). Only a member's own refutation revives it, except
//! that a node may withdraw a suspicion that nobody confirmed. A node never marks itself as suspect
//! or dead.

use std::collections::BTreeSet;

use quorate_core::id::{Incarnation, NodeId};
use quorate_core::membership::State;

use super::Verdict;

/// The incarnation and state that a node records for a member.
type Belief = (Incarnation, State);

/// The member list of every process, indexed by node number and then by member number.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    held: Vec<Vec<Option<Belief>>>,
    /// The (observer, member) pairs with an unconfirmed suspicion or death.
    alone: BTreeSet<(NodeId, NodeId)>,
    /// The cluster has more nodes than a list has tombstones. A node may then forget a death or a
    /// leave, and learn of that member anew.
    pub(super) may_forget: bool,
}

impl Checker {
    /// A process has started with an empty member list.
    pub fn started(&mut self, node: NodeId) {
        slot(&mut self.held, node).clear();
        self.alone.retain(|(believer, _)| *believer != node);
    }

    /// `believer` marks a member as suspect or dead; `is_alone` if no other member confirmed it.
    pub fn concluded(&mut self, believer: NodeId, member: NodeId, is_alone: bool) {
        match is_alone {
            true => self.alone.insert((believer, member)),
            false => self.alone.remove(&(believer, member)),
        };
    }

    /// `believer` now records this incarnation and state for a member.
    ///
    /// # Errors
    /// The state moved backwards, or the node accuses itself.
    pub fn believes(&mut self, believer: NodeId, member: NodeId, belief: Belief) -> Verdict {
        if believer == member && matches!(belief.1, State::Suspect | State::Dead) {
            return Err(format!("{believer} marks itself as {:?}", belief.1));
        }
        let held = slot(slot(&mut self.held, believer), member);
        let is_alive = belief.1 == State::Alive;
        let takes_back = is_alive && self.alone.remove(&(believer, member));
        match held.replace(belief) {
            Some(before) if takes_back && before.0 == belief.0 => Ok(()),
            Some((_, State::Dead | State::Left)) if self.may_forget => Ok(()),
            Some(before) if before > belief => Err(format!(
                "{believer} moves {member} back from {:?} at incarnation {} to {:?} at {}",
                before.1, before.0, belief.1, belief.0
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// Returns a node's slot and grows the list if needed. Node numbers have no large gaps.
fn slot<T: Clone + Default>(list: &mut Vec<T>, node: NodeId) -> &mut T {
    let slot = usize::try_from(node.0).unwrap_or(usize::MAX);
    if list.len() <= slot {
        list.resize(slot + 1, T::default());
    }
    &mut list[slot]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_goes_back_in_the_swim_order_is_rejected() {
        let (mut checker, me, it) = (Checker::default(), NodeId(1), NodeId(2));
        let one = Incarnation::of_boot(1);
        assert_eq!(checker.believes(me, it, (one, State::Suspect)), Ok(()));
        assert_eq!(checker.believes(me, it, (one, State::Dead)), Ok(()));
        assert_eq!(
            checker.believes(me, it, (one.above(one), State::Alive)),
            Ok(())
        );
        assert!(checker.believes(me, it, (one, State::Left)).is_err());
        checker.started(me);
        assert_eq!(checker.believes(me, it, (one, State::Dead)), Ok(()));
        assert!(checker.believes(me, it, (one, State::Alive)).is_err());
    }

    #[test]
    fn unconfirmed_suspicion_may_be_withdrawn_once() {
        let (mut checker, me, it) = (Checker::default(), NodeId(1), NodeId(2));
        let (one, zero) = (Incarnation::of_boot(2), Incarnation::of_boot(1));
        let mut believes = |alone, state, incarnation| {
            if let Some(alone) = alone {
                checker.concluded(me, it, alone);
            }
            checker.believes(me, it, (incarnation, state))
        };
        assert_eq!(believes(Some(true), State::Dead, one), Ok(()));
        assert_eq!(believes(None, State::Alive, one), Ok(()));
        assert_eq!(believes(Some(false), State::Dead, one), Ok(()));
        assert!(believes(None, State::Alive, one).is_err(), "confirmed");
        assert_eq!(believes(Some(true), State::Dead, one), Ok(()));
        assert!(believes(None, State::Alive, zero).is_err(), "an older boot");
    }

    #[test]
    fn node_that_accepts_its_own_death_is_rejected() {
        let (mut checker, me, one) = (Checker::default(), NodeId(1), Incarnation::of_boot(1));
        assert_eq!(checker.believes(me, me, (one, State::Alive)), Ok(()));
        assert!(checker.believes(me, me, (one, State::Dead)).is_err());
    }
}
