//! A rebuilding node requests its own demotion: it proposes that like a command of its host. The
//! dedup key holds the token of its lost log, so that one loss demotes it once.

use core::time::Duration;

use super::Node;
use super::dispatch::Work;
use crate::control::{self, Command, ProposalResult};
use crate::id::Ticket;
use crate::raft;

/// After a refusal, such as for a change of the voters under way, the node asks again after this
/// long.
const AGAIN: Duration = Duration::from_millis(500);

impl Node {
    /// A leader is known: proposes the demotion, unless that is pending.
    pub(super) fn demote_self(&mut self, token: u64) -> Option<Work> {
        self.next_demotion_request.take_if(|at| *at <= self.now)?;
        Some(Work::from(control::Input::Propose {
            ticket: Ticket::REBUILD,
            request: Some(control::demotion_request(self.me.node, token)),
            command: Command::DemoteVoter { node: self.me.node },
        }))
    }

    /// The answer to the demotion.
    pub(super) fn on_demotion_answer(&mut self, result: &ProposalResult) -> Option<Work> {
        if let ProposalResult::Applied { index, outcome } = result
            && outcome.is_ok()
        {
            return Some(Work::Raft(raft::Input::Demoted { at: *index }));
        }
        self.next_demotion_request = Some(self.now + AGAIN);
        None
    }
}
