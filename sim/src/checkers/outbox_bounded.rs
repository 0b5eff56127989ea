//! The queue of messages waiting for a connection is bounded, however long the peer is away.

use quorate_core::id::NodeId;
use quorate_core::node::OUTBOX_MAX;

use super::Verdict;

/// This many messages of a node wait for a connection to another.
///
/// # Errors
/// Too many.
pub fn check(node: NodeId, to: NodeId, waiting: usize) -> Verdict {
    must!(
        waiting <= OUTBOX_MAX,
        "{waiting} messages of {node} to {to} wait for a connection"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outbox_beyond_its_limit_is_rejected() {
        assert_eq!(check(NodeId(1), NodeId(2), OUTBOX_MAX), Ok(()));
        assert!(check(NodeId(1), NodeId(2), OUTBOX_MAX + 1).is_err());
    }
}
