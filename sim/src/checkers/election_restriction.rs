//! Election restriction: a voter votes only for a candidate whose log is at least as up to date as
//! its own (Raft thesis §3.6.1; for pre-votes §9.6). So a leader holds every entry that was
//! committed in an earlier term (leader completeness, §3.6.3).

use quorate_core::id::{LogIndex, NodeId, Term};

use super::Verdict;

/// The end of a log: the term of its last entry, then that entry's index.
pub type End = (Term, LogIndex);

/// A voter whose log ends at `own` granted a vote to a candidate whose log ends at `theirs`.
///
/// # Errors
/// The candidate's log is less up to date than the voter's.
pub fn check(voter: NodeId, own: End, candidate: NodeId, theirs: End) -> Verdict {
    let ((own_term, own_last), (term, last)) = (own, theirs);
    must!(
        theirs >= own,
        "{voter}, whose log ends at {own_last} of term {own_term}, grants a vote or pre-vote to \
         {candidate}, whose log ends at {last} of term {term}"
    )
}

/// A node is elected in `term`, after the entry `committed` was committed in its own term.
///
/// # Errors
/// That term is an earlier one, and the node does not hold the entry.
pub fn leads(leader: NodeId, term: Term, committed: End, holds_it: bool) -> Verdict {
    let (of, at) = committed;
    must!(
        holds_it || of >= term,
        "{leader} leads in term {term} without entry {at}, which was committed in term {of}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_for_an_outdated_log_is_rejected() {
        let end = |term, index| (Term(term), LogIndex(index));
        let check = |own, theirs| check(NodeId(1), own, NodeId(2), theirs).is_ok();
        assert!(check(end(2, 5), end(2, 5)));
        assert!(check(end(2, 5), end(3, 1)));
        assert!(check(end(2, 5), end(2, 6)));
        assert!(!check(end(2, 5), end(2, 4)));
        assert!(!check(end(2, 5), end(1, 9)));
    }

    #[test]
    fn leader_without_a_committed_entry_of_an_earlier_term_is_rejected() {
        let leads = |term, holds| leads(NodeId(1), Term(term), (Term(3), LogIndex(5)), holds);
        assert!(leads(4, false).is_err());
        assert_eq!(leads(4, true), Ok(()));
        assert_eq!(leads(2, false), Ok(()), "its votes were late");
    }
}
