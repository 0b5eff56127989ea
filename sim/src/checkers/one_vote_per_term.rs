//! A server votes for at most one candidate in a term, across restarts (Raft thesis §3.4, §3.8).
//!
//! A vote counts when it has become visible: when its reply is sent, or when its record is durable.
//! A record that was lost before either never happened, and the node may vote again.

use std::collections::BTreeMap;

use quorate_core::id::{NodeId, Term};

use super::Verdict;

/// Who voted for whom.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    votes: BTreeMap<(NodeId, Term), NodeId>,
}

impl Checker {
    /// A vote of `voter` became visible.
    ///
    /// # Errors
    /// It voted for another one in the same term.
    pub fn voted(&mut self, voter: NodeId, term: Term, to: NodeId) -> Verdict {
        let first = *self.votes.entry((voter, term)).or_insert(to);
        must!(
            first == to,
            "{voter} voted for {first} and for {to} in term {term}"
        )
    }

    /// Forgets a node's votes in the terms after `term`. They were in a lost log, and can elect
    /// nobody once the node has bootstrapped again or is rebuilt (decisions 010 and 014).
    pub fn forget_votes_after(&mut self, voter: NodeId, term: Term) {
        self.votes.retain(|(of, at), _| *of != voter || *at <= term);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_vote_in_a_term_is_rejected() {
        let mut checker = Checker::default();
        let (voter, one, two) = (NodeId(3), NodeId(1), NodeId(2));
        assert_eq!(checker.voted(voter, Term(5), one), Ok(()));
        assert_eq!(checker.voted(voter, Term(5), one), Ok(()));
        assert_eq!(checker.voted(voter, Term(6), two), Ok(()));
        assert!(checker.voted(voter, Term(5), two).is_err());
        checker.forget_votes_after(one, Term(4));
        checker.forget_votes_after(voter, Term(5));
        assert!(checker.voted(voter, Term(5), two).is_err());
        checker.forget_votes_after(voter, Term(4));
        assert_eq!(checker.voted(voter, Term(5), two), Ok(()));
    }
}
