//! Persist before send: a promise (a vote, a vote request or an acknowledgement) is sent only once
//! what it claims is durable (Raft thesis §3.8). A process sends nothing before its boot number is
//! durable.

use quorate_core::id::{LogIndex, NodeId, Term};

use super::Verdict;
use super::durable_state::DurableState;

/// A node sends any message in boot `boot`.
///
/// # Errors
/// Its boot number is not durable.
pub fn sends(durable_state: &DurableState, node: NodeId, boot: u64) -> Verdict {
    must!(
        durable_state.boot(node) >= boot,
        "{node} sends a message before its boot number {boot} is durable"
    )
}

/// A node acts on its vote: it answers a candidate, asks for votes itself, or leads.
///
/// # Errors
/// Another vote, or none, is durable.
pub fn votes(durable_state: &DurableState, node: NodeId, term: Term, to: NodeId) -> Verdict {
    // The vote of an earlier term was durable once and has since been overwritten.
    let (durable, vote) = durable_state.vote(node);
    must!(
        durable > term || (durable, vote) == (term, Some(to)),
        "{node} acts on its vote for {to} in term {term} before the vote is durable"
    )
}

/// A node acknowledges, in `term`, everything up to `index`.
///
/// # Errors
/// Some of those entries are not durable.
pub fn acknowledges(
    durable_state: &DurableState,
    node: NodeId,
    term: Term,
    index: LogIndex,
) -> Verdict {
    // A later leader may have replaced them since.
    let holds = durable_state.holds(node, index) || durable_state.vote(node).0 > term;
    must!(
        holds && !durable_state.has_unsynced(node, term, index),
        "{node} acknowledges entries up to {index} in term {term} before they are durable"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::durable::Record;
    use quorate_core::id::Lsn;
    use quorate_core::payload::Payload;
    use quorate_core::raft::{self, Entry};

    #[test]
    fn promise_before_its_record_is_durable_is_rejected() {
        let (mut durable_state, node, to, term) =
            (DurableState::default(), NodeId(1), NodeId(2), Term(3));
        let entries = vec![Entry {
            term,
            index: LogIndex(1),
            data: Payload::default(),
            voters: None,
        }];
        let vote = Some(to);
        let records = [
            Record::Boot { boot: 1 },
            Record::Raft(raft::Record::HardState { term, vote }),
            Record::Raft(raft::Record::Append { entries }),
        ];
        for (record, lsn) in records.iter().zip(1..) {
            durable_state.wrote(node, Lsn(lsn), term, record);
        }
        let all = |durable_state: &DurableState| {
            [
                sends(durable_state, node, 1),
                votes(durable_state, node, term, to),
                acknowledges(durable_state, node, term, LogIndex(1)),
            ]
        };
        assert!(all(&durable_state).iter().all(Result::is_err));
        durable_state.synced(node, Lsn(2));
        assert_eq!(
            all(&durable_state).map(|verdict| verdict.is_ok()),
            [true, true, false]
        );
        durable_state.synced(node, Lsn(3));
        assert!(all(&durable_state).iter().all(Result::is_ok));
        assert!(votes(&durable_state, node, term, NodeId(3)).is_err());
        let never_written = acknowledges(&durable_state, node, term, LogIndex(2));
        assert!(never_written.is_err());
    }
}
