//! Refutation: a live member that learns of a suspicion of its current incarnation raises the
//! incarnation (SWIM §4.2). So every node eventually sees a reachable suspect as alive.

use quorate_core::id::{Incarnation, NodeId};

use super::Verdict;

/// A node has handled a message that accuses its incarnation `accused`, and now has `after`.
///
/// # Errors
/// It did not raise its incarnation.
pub fn check(node: NodeId, accused: Incarnation, after: Incarnation) -> Verdict {
    must!(
        after > accused,
        "{node} does not refute an accusation of its incarnation {accused}: it stays at {after}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_refutation_is_rejected() {
        let (node, one) = (NodeId(1), Incarnation::of_boot(1));
        assert!(check(node, one, one).is_err());
        assert_eq!(check(node, one, one.above(one)), Ok(()));
        assert_eq!(check(node, one, Incarnation::of_boot(2)), Ok(()));
    }
}
