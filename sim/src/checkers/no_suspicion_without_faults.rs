//! Accuracy: without faults, no member is suspected (SWIM §3.1; a false suspicion needs a lost
//! message or a slow process).

use quorate_core::id::{NodeId, Peer};

use super::Verdict;

/// `by` suspects a member. `is_quiet` holds while no fault has been injected and the network is
/// fast and lossless.
///
/// # Errors
/// There was no fault.
pub fn check(by: NodeId, suspect: Peer, is_quiet: bool) -> Verdict {
    must!(!is_quiet, "{by} suspects {suspect} without any fault")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_without_a_fault_is_rejected() {
        let suspect = Peer {
            node: NodeId(2),
            boot: 1,
        };
        assert!(check(NodeId(1), suspect, true).is_err());
        assert_eq!(check(NodeId(1), suspect, false), Ok(()));
    }
}
