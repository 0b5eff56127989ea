//! Only a node itself raises its incarnation, with every refutation. It never falls (SWIM §4.2).

use quorate_core::id::{Incarnation, NodeId};
use quorate_core::id_map::IdMap;

use super::Verdict;

/// The highest incarnation each node has had.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    own: IdMap<NodeId, Incarnation>,
}

impl Checker {
    /// A node has this incarnation.
    ///
    /// # Errors
    /// It had a higher one.
    pub fn has(&mut self, node: NodeId, incarnation: Incarnation) -> Verdict {
        let own = self.own.get_or_insert_with(node, || incarnation);
        must!(
            incarnation >= *own,
            "{node} lowered its incarnation from {own} to {incarnation}"
        )?;
        *own = incarnation;
        Ok(())
    }

    /// Another node believes that `member` has this incarnation.
    ///
    /// # Errors
    /// The member never had so high an incarnation.
    pub fn believed(&self, by: NodeId, member: NodeId, incarnation: Incarnation) -> Verdict {
        must!(
            self.own.get(&member).is_some_and(|own| incarnation <= *own),
            "{by} lists {member} at incarnation {incarnation}, which {member} never had"
        )
    }
}

/// A node that had the incarnation `before` refutes a suspicion with `incarnation`.
///
/// # Errors
/// The new incarnation is no higher, so peers will ignore the refutation.
pub fn refutes(node: NodeId, before: Incarnation, incarnation: Incarnation) -> Verdict {
    must!(
        incarnation > before,
        "{node} refutes with incarnation {incarnation}, which it had already"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_and_falling_incarnations_are_rejected() {
        let (mut checker, it, one) = (Checker::default(), NodeId(1), Incarnation::of_boot(1));
        let two = one.above(one);
        assert_eq!(checker.has(it, one), Ok(()));
        assert!(checker.believed(NodeId(2), it, two).is_err());
        assert!(refutes(it, one, one).is_err());
        assert_eq!(refutes(it, one, two), Ok(()));
        assert_eq!(checker.has(it, two), Ok(()));
        assert_eq!(checker.believed(NodeId(2), it, two), Ok(()));
        assert_eq!(checker.believed(NodeId(2), it, one), Ok(()));
        assert!(checker.has(it, one).is_err());
    }
}
