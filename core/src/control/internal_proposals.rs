//! Internal proposals of a leader: the placement of roles, changes of the voters.
//!
//! Nobody waits for their answer. A leader drops its internal proposals when it steps down, since
//! the next one makes its own.

use alloc::vec::Vec;

use super::{Command, Control, Key, Output, ProposalResult, Waiting};
use crate::id::NodeId;
use crate::time::Time;

impl Control {
    /// Ignores an internal proposal that is pending already.
    pub(super) fn on_internal_proposal(
        &mut self,
        now: Time,
        command: Command,
        out: &mut Vec<Output>,
    ) {
        let is_led = self.leader == Some(self.me);
        let is_there =
            |waiting: &Waiting| waiting.is_internal() && waiting.envelope.command == command;
        if is_led && !self.waiting.values().any(is_there) {
            self.stats.proposed += 1;
            self.propose(now, None, None, command, out);
        }
    }

    /// The leader has changed, or there is none.
    pub(super) fn drop_internal_proposals(
        &mut self,
        leader: Option<NodeId>,
        out: &mut Vec<Output>,
    ) {
        if leader == Some(self.me) {
            return;
        }
        let orders = self.waiting.iter().filter(|(_, it)| it.is_internal());
        let orders: Vec<Key> = orders.map(|(key, _)| *key).collect();
        for key in orders {
            self.end(key, ProposalResult::Unknown, out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{ME, OTHER, append, control, step};
    use super::super::{Envelope, Input};
    use super::*;
    use crate::id::Ticket;

    fn propose_internally(control: &mut Control, millis: u64) -> Vec<Envelope> {
        let out = step(control, millis, Input::InternalProposal(Command::Barrier));
        let appended = out.into_iter().filter_map(|output| match output {
            Output::Append { envelope, .. } => Some(Envelope::clone(&envelope)),
            Output::Send { .. }
            | Output::Reply { .. }
            | Output::RoleChanged { .. }
            | Output::Machine { .. }
            | Output::RemovedChanged
            | Output::PlacementChanged
            | Output::LevelRaised(_)
            | Output::StrategySet(_)
            | Output::BucketsChanged(_)
            | Output::Coordinators(_) => None,
        });
        appended.collect()
    }

    #[test]
    fn internal_proposals_are_dropped_when_the_leader_steps_down() {
        let mut control = control();
        assert_eq!(propose_internally(&mut control, 0), [], "it does not lead");
        step(&mut control, 1, Input::Leader(Some(ME)));
        let given = propose_internally(&mut control, 2);
        assert_eq!(given.len(), 1);
        assert_eq!(propose_internally(&mut control, 3), [], "it waits already");
        let out = step(&mut control, 4, Input::Leader(Some(OTHER)));
        assert_eq!(out, [], "not handed over, and nobody is answered");
        assert_eq!(control.deadline(), None);
        step(&mut control, 5, Input::Leader(Some(ME)));
        let again = propose_internally(&mut control, 6);
        assert_ne!(again, given, "another one");
    }

    #[test]
    fn internal_proposal_is_appended_though_as_many_others_wait_as_may() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        for ticket in 1..=3 {
            let (ticket, command) = (Ticket(ticket), Command::Barrier);
            let request = None;
            let input = Input::Propose {
                ticket,
                request,
                command,
            };
            step(&mut control, 1, input);
        }
        assert_eq!(control.waiting.len(), control.config.proposals_max);
        assert_eq!(propose_internally(&mut control, 2).len(), 1);
    }

    #[test]
    fn internal_proposal_is_retried_until_it_is_appended() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let given = propose_internally(&mut control, 1).remove(0);
        step(&mut control, 1, Input::NotAppended(given.clone().into()));
        assert_eq!(propose_internally(&mut control, 50), []);
        let out = step(&mut control, 101, Input::Tick);
        assert_eq!(out, [append(given, ME)]);
    }
}
