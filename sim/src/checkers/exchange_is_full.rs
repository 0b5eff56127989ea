//! A full sync lists every member that the sender knows, including dead and departed ones. That
//! merges partitions: a member learns from it that it was declared dead, and refutes (SWIM §4.2).

use std::collections::BTreeSet;

use quorate_core::id::NodeId;

use super::Verdict;

/// A node that knows the members `known` has sent `sent` to `to`, over all pages.
///
/// # Errors
/// A member is missing.
pub fn check(
    node: NodeId,
    to: NodeId,
    sent: &BTreeSet<NodeId>,
    known: &BTreeSet<NodeId>,
) -> Verdict {
    match known.difference(sent).next() {
        None => Ok(()),
        Some(missing) => Err(format!(
            "{node} tells {to} all it believes, except of {missing}"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_full_sync_is_rejected() {
        let all = BTreeSet::from([NodeId(1), NodeId(2), NodeId(3)]);
        let some = BTreeSet::from([NodeId(1), NodeId(3)]);
        assert_eq!(check(NodeId(1), NodeId(4), &all, &all), Ok(()));
        assert!(check(NodeId(1), NodeId(4), &some, &all).is_err());
    }
}
