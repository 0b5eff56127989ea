//! A node adopts a higher term that it sees in an append or an append reply (Raft thesis §3.3,
//! figure 3.1). A leader that does not would keep serving alongside its successor.

use quorate_core::id::{NodeId, Term};

use super::Verdict;

/// A node has handled a message of term `received` and is now in term `after`.
///
/// # Errors
/// It did not adopt the higher term.
pub fn check(node: NodeId, received: Term, after: Term) -> Verdict {
    must!(
        after >= received,
        "{node} received term {received} and stays in term {after}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_higher_term_is_rejected() {
        assert_eq!(check(NodeId(1), Term(3), Term(3)), Ok(()));
        assert_eq!(check(NodeId(1), Term(3), Term(4)), Ok(()));
        assert!(check(NodeId(1), Term(3), Term(2)).is_err());
    }
}
