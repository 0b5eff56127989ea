//! Applies committed entries and snapshots to the state, and answers proposals.

use alloc::vec::Vec;

use super::state::{Applied, State};
use super::{
    Answer, Command, Control, Effect, Envelope, Key, Message, Outcome, Output, PlacementCommand,
    ProposalResult, Refused, TransactionCommand, key_of,
};
use crate::id::LogIndex;

impl Control {
    /// Applies the next committed entry; `None` for one without a command. This is no [`Input`]:
    /// the entry stays where it is.
    ///
    /// [`Input`]: super::Input
    pub fn apply(&mut self, entry: LogIndex, envelope: Option<&Envelope>, out: &mut Vec<Output>) {
        let Some(envelope) = envelope else {
            return self.state.skip(entry);
        };
        let ended = self.state.transactions().ended_by(&envelope.command);
        let Applied { index, outcome } = self.state.apply(entry, envelope);
        self.stats.applied += 1;
        match &outcome {
            // A repeated request has the index of its first entry, where it took effect.
            Ok(effect) if index == entry => self.report(index, envelope, effect, out),
            Ok(_) => {}
            Err(_) => self.stats.refused += 1,
        }
        if let Some(process) = ended.filter(|_| outcome.is_ok()) {
            let epoch = self.state.epoch_of(index);
            out.push(Output::Coordinators([(process, epoch)].into()));
        }
        let key = key_of(envelope);
        self.answer_proposer(key, index, &outcome, out);
        if let Some(own) = self.waiting.remove(&key) {
            // Another node may have used the number of this proposal for something else.
            let is_own = core::ptr::eq(&*own.envelope, envelope) || *own.envelope == *envelope;
            let outcome = if is_own {
                outcome
            } else {
                Err(Refused::Superseded)
            };
            self.reply(own, ProposalResult::Applied { index, outcome }, out);
        }
    }

    /// Reports what a command has changed.
    fn report(&self, index: LogIndex, envelope: &Envelope, effect: &Effect, out: &mut Vec<Output>) {
        let (state, epoch) = (&self.state, self.state.epoch_of(index));
        if let Command::GrantRole { role, .. }
        | Command::ReleaseRole { role, .. }
        | Command::Placement(PlacementCommand::ExpireRole { role, .. }) = &envelope.command
            && let Some(state) = state.role(role)
        {
            let role = role.clone();
            out.push(Output::RoleChanged { role, state });
        }
        match (effect, &envelope.command) {
            (Effect::Ordered, Command::Machine(command)) => out.push(Output::Machine {
                index,
                client: envelope.client,
                command: command.clone(),
            }),
            (Effect::PlacementChanged, _) => out.push(Output::PlacementChanged),
            (Effect::Removed { .. } | Effect::Admitted, _) => out.push(Output::RemovedChanged),
            (Effect::LevelRaised, _) => out.push(Output::LevelRaised(state.level())),
            (Effect::StrategySet, _) => out.extend(state.strategy().map(Output::StrategySet)),
            (Effect::Sessions(_), _) => {
                out.push(Output::BucketsChanged(state.buckets().changed_at(epoch)));
            }
            (_, Command::Transactions(TransactionCommand::Open { coordinator })) => {
                out.push(Output::Coordinators([(*coordinator, epoch)].into()));
            }
            _ => {}
        }
    }

    /// The entries up to the snapshot were not applied here one by one: roles may have moved, and
    /// own proposals may have taken effect.
    pub(super) fn on_restored(&mut self, state: State, out: &mut Vec<Output>) {
        let before = core::mem::replace(&mut self.state, state);
        for (role, state) in self.state.roles() {
            if before.role(role) != Some(*state) {
                let (role, state) = (role.clone(), *state);
                out.push(Output::RoleChanged { role, state });
            }
        }
        if before.removed() != self.state.removed() {
            out.push(Output::RemovedChanged);
        }
        if before.placement() != self.state.placement() {
            out.push(Output::PlacementChanged);
        }
        if before.level() != self.state.level() {
            out.push(Output::LevelRaised(self.state.level()));
        }
        if before.strategy() != self.state.strategy() {
            out.extend(self.state.strategy().map(Output::StrategySet));
        }
        if before.buckets() != self.state.buckets() {
            let all = self.state.buckets().all().iter();
            let all = all.map(|(number, bucket)| (*number, *bucket)).collect();
            out.push(Output::BucketsChanged(all));
        }
        if before.transactions() != self.state.transactions() {
            let all = self.state.transactions().coordinators().collect();
            out.push(Output::Coordinators(all));
        }
        let waiting = self.waiting.iter().filter_map(|(key, it)| {
            let remembered = self.state.remembered((key.0, key.1), &it.envelope.command);
            Some((*key, remembered?))
        });
        let done: Vec<(Key, (LogIndex, Outcome))> = waiting.collect();
        for (key, (index, outcome)) in done {
            self.end(key, ProposalResult::Applied { index, outcome }, out);
        }
    }

    pub(super) fn on_refused(
        &mut self,
        envelope: &Envelope,
        refused: Refused,
        out: &mut Vec<Output>,
    ) {
        self.on_not_appended(key_of(envelope));
        self.answer(key_of(envelope), LogIndex(0), Err(refused), out);
    }

    /// The leader's answer to an own proposal. Whether a rejected one is left out is certain only
    /// if no other leader can have appended it: if it was forwarded once. Else the node waits until
    /// there is room for it, and gives up what this leader will never append.
    pub(super) fn on_leader_answer(
        &mut self,
        key: Key,
        index: LogIndex,
        outcome: Outcome,
        out: &mut Vec<Output>,
    ) {
        let is_certain = self.waiting.get(&key).is_some_and(|it| it.tries == 1);
        let result = match outcome {
            Err(Refused::Backlog) if !is_certain => return,
            Err(Refused::Backlog) => ProposalResult::Busy,
            Err(
                Refused::NeedsVoter { .. }
                | Refused::Level(_)
                | Refused::AddsRemoved { .. }
                | Refused::RemovesVoter,
            ) if !is_certain && index == LogIndex(0) => ProposalResult::Unknown,
            outcome => ProposalResult::Applied { index, outcome },
        };
        self.end(key, result, out);
    }

    /// Answers all waiting proposers, here and on other nodes.
    pub(super) fn answer(
        &mut self,
        key: Key,
        index: LogIndex,
        outcome: Outcome,
        out: &mut Vec<Output>,
    ) {
        self.answer_proposer(key, index, &outcome, out);
        self.on_leader_answer(key, index, outcome, out);
    }

    /// Answers the node that forwarded a proposal, if one did.
    fn answer_proposer(
        &mut self,
        key: Key,
        index: LogIndex,
        outcome: &Outcome,
        out: &mut Vec<Output>,
    ) {
        let (client, request, epoch) = key;
        if let Some(to) = self.forwarded.remove(&key)
            && to != self.me
        {
            let answer = Answer {
                client,
                request,
                epoch,
                index,
                outcome: outcome.clone(),
            };
            out.push(Output::Send {
                to,
                message: Message::Answer(answer),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{Config, Input, RoleState};
    use crate::id::{ClientId, Epoch, NodeId, Peer, RequestId, RoleName, Ticket};
    use crate::seed::{Seed, Stream};
    use crate::time::Time;
    use core::time::Duration;

    #[test]
    fn restored_state_reports_roles_and_answers_applied_proposals() {
        let config = Config {
            forward_interval: Duration::from_millis(250),
            proposal_timeout: Duration::from_secs(10),
            proposals_max: 2,
            ..Config::LAN
        };
        let random = Seed::from_number(1).stream(Stream::Control);
        let mut control = Control::new(config, NodeId(1), State::default(), random);
        let mut step = |input| {
            let mut out = Vec::new();
            control.step(Time::ZERO, input, &mut out);
            out
        };
        let key = |client| (ClientId(client), RequestId(1));
        for client in [7, 8] {
            step(Input::Propose {
                ticket: Ticket(client),
                request: Some(key(client)),
                command: Command::Barrier,
            });
        }
        let mut state = State::default();
        let role = RoleName::new("primary").unwrap();
        let holder = Peer {
            node: NodeId(2),
            boot: 1,
        };
        let grant = Command::GrantRole {
            role: role.clone(),
            holder,
            expected: Epoch(0),
        };
        for (index, client, command) in [(1, 9, grant), (2, 7, Command::Barrier)] {
            let (client, request) = key(client);
            let envelope = Envelope {
                client,
                request,
                command,
            };
            state.apply(LogIndex(index), &envelope);
        }
        let granted = RoleState {
            epoch: Epoch(1),
            holder: Some(holder),
        };
        let told = Output::RoleChanged {
            role,
            state: granted,
        };
        let outcome = Ok(Effect::Passed);
        let result = ProposalResult::Applied {
            index: LogIndex(2),
            outcome,
        };
        let answered = Output::Reply {
            ticket: Ticket(7),
            result,
        };
        assert_eq!(
            step(Input::Restored(state.clone().into())),
            [told, answered]
        );
        assert_eq!(step(Input::Restored(state.into())), [], "nothing new");
    }
}
