//! A node adopts another member's suspicion only if at least two members found the target silent.
//! An isolated node suspects every member without confirmation; when it returns, healthy members
//! must not start to suspect each other.

use quorate_core::id::{NodeId, Peer};
use quorate_core::membership::Evidence;

use super::Verdict;

/// `by` suspects a member on this evidence.
///
/// # Errors
/// The evidence is the unconfirmed report of one other member.
pub fn check(by: NodeId, suspect: Peer, evidence: &Evidence) -> Verdict {
    let accuser = evidence.accuser;
    must!(
        accuser == by || evidence.names().count() > 1,
        "{by} suspects {suspect} on a report of {accuser} that no other member confirmed"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unconfirmed_suspicion_is_rejected() {
        let (by, accuser) = (NodeId(1), NodeId(5));
        let suspect = Peer {
            node: NodeId(2),
            boot: 1,
        };
        let mut evidence = Evidence::of(accuser);
        assert!(check(by, suspect, &evidence).is_err());
        assert_eq!(check(accuser, suspect, &evidence), Ok(()));
        evidence.confirmations.push(NodeId(3));
        assert_eq!(check(by, suspect, &evidence), Ok(()));
    }
}
