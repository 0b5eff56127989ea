//! No node campaigns against a live leader, unless that leader has transferred leadership to it;
//! and a leader sends `TimeoutNow` only to a node that holds its whole log (Raft thesis §3.10). The
//! leader cannot know that the target's disk was lost since; a rebuilding node ignores the
//! transfer, as `rebuilding_nodes_are_passive` checks.

use std::collections::BTreeSet;

use quorate_core::id::{LogIndex, NodeId, Term};

use super::Verdict;
use super::durable_state::DurableState;

/// The nodes that were sent `TimeoutNow`, each with the sender's term.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    targets: BTreeSet<(NodeId, Term)>,
}

impl Checker {
    /// A leader whose log ends at `last` sends `TimeoutNow` to `to`.
    ///
    /// # Errors
    /// The target's disk holds less than that.
    pub fn sent_timeout_now(
        &mut self,
        durable_state: &DurableState,
        to: NodeId,
        term: Term,
        last: LogIndex,
    ) -> Verdict {
        self.targets.insert((to, term));
        must!(
            durable_state.had(to, last),
            "{to} is sent TimeoutNow, but its disk lacks entry {last}"
        )
    }

    /// A leader steps down and campaigns in `term` at once, which counts as a transfer to itself.
    pub fn transfers_to_self(&mut self, node: NodeId, term: Term) {
        self.targets.insert((node, Term(term.0.saturating_sub(1))));
    }

    /// A node requests votes in `term` and claims a leadership transfer.
    ///
    /// # Errors
    /// No leader of the previous term sent it `TimeoutNow`.
    pub fn campaigns(&self, node: NodeId, term: Term) -> Verdict {
        must!(
            self.targets
                .contains(&(node, Term(term.0.saturating_sub(1)))),
            "{node} campaigns in term {term} as a transfer target, but no leader sent it TimeoutNow"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::durable::{Durable, Record};
    use quorate_core::id::Lsn;
    use quorate_core::payload::Payload;
    use quorate_core::raft::{self, Entry};

    #[test]
    fn timeout_now_needs_an_up_to_date_target() {
        let (mut checker, mut durable_state, to) =
            (Checker::default(), DurableState::default(), NodeId(2));
        durable_state.started(to, &Durable::default(), None);
        assert!(
            checker
                .sent_timeout_now(&durable_state, to, Term(4), LogIndex(1))
                .is_err()
        );
        let entries = vec![Entry {
            term: Term(4),
            index: LogIndex(1),
            data: Payload::default(),
            voters: None,
        }];
        let record = Record::Raft(raft::Record::Append { entries });
        durable_state.wrote(to, Lsn(1), Term(4), &record);
        durable_state.synced(to, Lsn(1));
        assert_eq!(
            checker.sent_timeout_now(&durable_state, to, Term(4), LogIndex(1)),
            Ok(())
        );
        assert_eq!(checker.campaigns(to, Term(5)), Ok(()));
        assert!(checker.campaigns(to, Term(6)).is_err());
        assert!(checker.campaigns(NodeId(3), Term(5)).is_err());
        durable_state.started(to, &Durable::default(), Some(7));
        assert_eq!(
            checker.sent_timeout_now(&durable_state, to, Term(4), LogIndex(1)),
            Ok(())
        );
        assert!(
            checker
                .sent_timeout_now(&durable_state, to, Term(4), LogIndex(2))
                .is_err()
        );
    }
}
