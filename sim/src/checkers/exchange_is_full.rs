//! A full sync lists every member that the sender knows, including dead and departed ones. That
//! merges partitions: a member learns from it that it was declared dead, and refutes (SWIM §4.2).

use quorate_core::id::NodeId;
use quorate_core::id_map::IdSet;

use super::Verdict;

/// A node that knows the members `known` has sent `sent` to `to`, over all pages.
///
/// # Errors
/// A member is missing.
pub fn check(node: NodeId, to: NodeId, sent: &IdSet<NodeId>, known: &[NodeId]) -> Verdict {
    match known.iter().find(|member| !sent.contains(member)) {
        None => Ok(()),
        Some(missing) => Err(format!("{node} omits {missing} from its full sync to {to}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incomplete_full_sync_is_rejected() {
        let known = [1, 2, 3].map(NodeId);
        let mut sent = IdSet::from_iter(known.map(|node| (node, ())));
        assert_eq!(check(NodeId(1), NodeId(4), &sent, &known), Ok(()));
        sent.remove(&NodeId(2));
        assert!(check(NodeId(1), NodeId(4), &sent, &known).is_err());
    }
}
