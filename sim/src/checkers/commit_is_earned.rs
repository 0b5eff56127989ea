//! The commit rules (Raft thesis §3.5, §3.6.2): a follower commits only what the leader has
//! committed and has shown to match; a leader advances its commit index only to an entry of its
//! term.

use quorate_core::id::{LogIndex, NodeId, Term};

use super::Verdict;

/// A follower handled a message with commit index `commit` that proves a match up to `matched`.
///
/// # Errors
/// It committed more.
pub fn follows(
    node: NodeId,
    (before, after): (LogIndex, LogIndex),
    matched: LogIndex,
    commit: LogIndex,
) -> Verdict {
    must!(
        after <= before.max(matched.min(commit)),
        "{node} commits up to {after}, but the leader committed up to {commit} and the logs are \
         known to match up to {matched}"
    )
}

/// A leader of `term` has committed more, up to an entry of the term `last`.
///
/// # Errors
/// It committed an entry of another term by counting replicas.
pub fn leads(node: NodeId, term: Term, last: Option<Term>) -> Verdict {
    must!(
        last == Some(term),
        "{node}, leader of term {term}, commits an entry of term {} by counting replicas",
        last.unwrap_or_default()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commit_beyond_the_matched_index_is_rejected() {
        let check = |before, after, matched, commit| {
            let at = |index| LogIndex(index);
            follows(NodeId(1), (at(before), at(after)), at(matched), at(commit)).is_ok()
        };
        assert!(check(3, 5, 5, 9));
        assert!(check(3, 5, 9, 5));
        assert!(check(7, 7, 5, 9), "nothing is taken back");
        assert!(!check(3, 6, 5, 9));
        assert!(!check(3, 6, 9, 5));
    }

    #[test]
    fn commit_by_counting_an_earlier_term_is_rejected() {
        assert_eq!(leads(NodeId(1), Term(4), Some(Term(4))), Ok(()));
        assert!(leads(NodeId(1), Term(4), Some(Term(3))).is_err());
    }
}
