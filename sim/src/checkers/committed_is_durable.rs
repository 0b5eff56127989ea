//! An entry is committed only when a majority of the voters holds it durably (Raft thesis §3.5,
//! §3.8; leader completeness, §3.6.3, rests on it).

use quorate_core::id::{LogIndex, NodeId, Term};

use quorate_core::voters::Voters;

use super::Verdict;
use super::durable_state::DurableState;
use super::elected_by_majority::is_quorum;

/// A node is the first to commit the entry at `index`, under these voters.
///
/// # Errors
/// Too few disks hold it.
pub fn check(
    durable_state: &DurableState,
    voters: &Voters,
    index: LogIndex,
    term: Term,
) -> Verdict {
    let holds = |node: NodeId| durable_state.held(node, index, term);
    must!(
        is_quorum(voters, holds),
        "entry {index} of term {term} is committed, but of the voters {voters} only {:?} hold it \
         durably",
        Vec::from_iter(voters.iter().filter(|node| holds(*node)))
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::durable::Durable;
    use quorate_core::payload::Payload;
    use quorate_core::raft::Entry;

    #[test]
    fn commit_without_a_durable_majority_is_rejected() {
        let mut durable_state = DurableState::default();
        let mut found = Durable::default();
        found.raft.log.push(Entry {
            term: Term(2),
            index: LogIndex(1),
            data: Payload::default(),
            voters: None,
        });
        durable_state.started(NodeId(1), &found, None);
        durable_state.started(NodeId(4), &found, None);
        let four = Voters::of((1..=4).map(NodeId).collect());
        let check = |durable_state: &DurableState, term| {
            check(durable_state, &four, LogIndex(1), Term(term))
        };
        assert!(check(&durable_state, 2).is_err());
        durable_state.started(NodeId(2), &found, None);
        assert_eq!(check(&durable_state, 2), Ok(()));
        assert!(check(&durable_state, 3).is_err(), "another entry");
    }
}
