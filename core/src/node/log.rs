//! The node's use of the control log: proposals, committed entries, reads.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::config::FRAME_MARGIN;
use super::dispatch::{Work, send};
use super::machines::MachineWork;
use super::rebuild::REBUILD;
use super::{Action, Answer, Node, Refusal};
use crate::control::{self, Envelope, ProposalResult, Refused, TransactionCommand};
use crate::durable;
use crate::durable::contents::Contents;
use crate::id::{LogIndex, NodeId, Ticket};
use crate::notice::Notice;
use crate::payload::Payload;
use crate::raft::{Snapshot, Unconfirmed};
use crate::time::Time;
use crate::voters::VoterChange;
use crate::wire::{Message, codec};
use crate::{balance, placement, raft};

/// The ticket of the reads that confirm the roles of this node; drivers count theirs from 1.
pub(super) const OWN_ROLES: Ticket = Ticket(u64::MAX - 1);

/// Uncommitted `Settle` commands of one node. Each can take a millisecond to apply, so thousands
/// would stall every voter. The coordinator's next one covers one that is refused.
const SETTLES_MAX: usize = 32;

impl Node {
    pub(super) fn on_read_latest(
        &mut self,
        now: Time,
        ticket: Ticket,
        key: Option<String>,
        actions: &mut Vec<Action>,
    ) {
        if let Some(refusal) = self.read_too_early() {
            let answer = Err(refusal);
            return actions.push(Action::Reply { ticket, answer });
        }
        self.reading.insert(ticket, key);
        self.dispatch(now, Work::Raft(raft::Input::Read { ticket }), actions);
    }

    pub(super) fn on_readable(
        &mut self,
        ticket: Ticket,
        index: LogIndex,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        if ticket == OWN_ROLES {
            let confirmed = placement::Input::RolesConfirmed(true);
            return next.push(Work::Placement(confirmed));
        }
        let state = self.control.state();
        if state.applied() < index {
            // What was just applied has led to this, such as a change of the voters.
            return self.early_reads.push((ticket, index));
        }
        let Some(read) = self.reading.remove(&ticket) else {
            return;
        };
        let answer = match read {
            Some(key) => Answer::Register(state.register(&key).cloned()),
            None => Answer::ReadConfirmed,
        };
        let answer = Ok(answer);
        actions.push(Action::Reply { ticket, answer });
    }

    pub(super) fn deny_read(
        &mut self,
        ticket: Ticket,
        why: Unconfirmed,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        if ticket == OWN_ROLES {
            let unconfirmed = placement::Input::RolesConfirmed(false);
            return next.push(Work::Placement(unconfirmed));
        }
        if self.reading.remove(&ticket).is_some() {
            let leader = self.raft.soft_state().leader;
            let answer = Err(Refusal::NotConfirmed { leader, why });
            actions.push(Action::Reply { ticket, answer });
        }
    }

    /// A leader's snapshot is there: it is installed if this version can read it.
    pub(super) fn on_assembled(
        &mut self,
        from: NodeId,
        round: u64,
        snapshot: Snapshot,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        match durable::read(&snapshot) {
            Ok(Contents { state, machines }) => {
                if let Some(incompatible) = self.config.levels.incompatibility_with(state.level()) {
                    return self.halt(incompatible, actions);
                }
                // Proposals that the state answers find their replies in the machines (I2 there).
                Node::restore_machines(snapshot.meta().index, machines, actions);
                next.push(control::Input::Restored(state.into()).into());
                next.push(Work::Raft(raft::Input::Install {
                    from,
                    round,
                    snapshot,
                }));
            }
            Err(error) => {
                let index = snapshot.meta().index;
                let notice = Notice::UnreadableSnapshot { from, index, error };
                actions.push(Action::Notify(notice));
            }
        }
    }

    /// Applies committed entries in order, until one leads to something else: that comes before the
    /// rest. So what an entry changes has taken effect everywhere when the next one is applied.
    pub(super) fn apply(
        &mut self,
        now: Time,
        up_to: LogIndex,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        let earlier = next.len();
        while next.len() == earlier && self.halted.is_none() {
            let index = self.control.state().applied().next();
            if index > up_to {
                let reads = self.early_reads.drain(..);
                return next.extend(reads.map(|(ticket, index)| Work::Read { ticket, index }));
            }
            self.apply_entry(now, index, next, actions);
        }
        next.push(Work::Apply { up_to });
    }

    fn apply_entry(
        &mut self,
        now: Time,
        index: LogIndex,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        let Some(entry) = self.raft.entry(index) else {
            unreachable!("a committed entry is kept until it is applied")
        };
        let soft_state = self.raft.soft_state();
        let is_led = soft_state.role == raft::Role::Leader && entry.term == soft_state.term;
        let begins_term = self.raft.term_at(LogIndex(index.0 - 1)) != Some(entry.term);
        // A leader places roles and votes from the first committed entry of its term on, and looks
        // at them again whenever a change of the voters is committed.
        let places = is_led && (begins_term || entry.voters.is_some());
        // A change of the voters takes effect when it is over.
        let is_half = entry.voters.as_ref().is_some_and(|it| it.is_joint());
        let has_command = !entry.data.is_empty() && !is_half;
        let own = has_command.then(|| self.proposed.take(&entry.data));
        let decoded;
        let envelope = match &own {
            None => None,
            Some(Some(own)) => Some(&**own),
            Some(None) => {
                decoded = Envelope::of_entry(&entry.data);
                if let Err(error) = decoded.as_ref().map_err(Clone::clone) {
                    actions.push(Action::Notify(Notice::UnknownEntry { index, error }));
                }
                decoded.as_ref().ok()
            }
        };
        if let Some(incompatible) = self.incompatibility_with(envelope) {
            return self.halt(incompatible, actions);
        }
        self.control
            .apply(index, envelope, &mut self.buffers.control);
        self.on_control_outputs(now, next, actions);
        if places {
            next.push(Work::Placement(placement::Input::Changed));
        }
    }

    pub(super) fn step_control(
        &mut self,
        now: Time,
        input: control::Input,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        self.control.step(now, input, &mut self.buffers.control);
        self.on_control_outputs(now, next, actions);
    }

    fn on_control_outputs(&mut self, now: Time, next: &mut Vec<Work>, actions: &mut Vec<Action>) {
        if self.buffers.control.is_empty() {
            return;
        }
        let mut out = core::mem::take(&mut self.buffers.control);
        for output in out.drain(..) {
            self.on_control(now, output, next, actions);
        }
        self.buffers.control = out;
    }

    fn on_control(
        &mut self,
        now: Time,
        output: control::Output,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        match output {
            control::Output::Append { envelope, proposer } => {
                self.on_append(envelope, proposer, next)
            }
            control::Output::Send { to, message } => next.push(send(to, Message::Control(message))),
            control::Output::Reply {
                ticket: REBUILD,
                result,
            } => next.extend(self.on_demotion_answer(now, &result)),
            control::Output::Reply { ticket, result } => {
                let answer = match result {
                    ProposalResult::Applied { index, outcome } => {
                        Ok(Answer::Applied { index, outcome })
                    }
                    ProposalResult::Unknown => Err(Refusal::Unknown),
                    ProposalResult::Busy => Err(Refusal::Busy),
                };
                actions.push(Action::Reply { ticket, answer });
            }
            control::Output::RoleChanged { role, state } => {
                let (holder, epoch) = (state.holder, state.epoch);
                actions.push(Action::Notify(Notice::RoleChanged {
                    role: role.clone(),
                    holder,
                    epoch,
                }));
                next.push(Work::Placement(placement::Input::Changed));
                next.push(Work::Balance(balance::Input::RoleChanged { role, state }));
            }
            control::Output::Machine {
                index,
                client,
                command,
            } => actions.push(Action::Machines(MachineWork::Apply {
                index,
                client,
                command,
            })),
            control::Output::RemovedChanged => {
                next.push(Work::Placement(placement::Input::Changed));
                next.push(Work::UpdateRemoved);
            }
            control::Output::PlacementChanged => {
                next.push(Work::Placement(placement::Input::Changed));
            }
            control::Output::LevelRaised(level) => self.on_level_raised(level, next, actions),
            control::Output::StrategySet(strategy) => {
                next.push(Work::Balance(balance::Input::Strategy(strategy)));
            }
            control::Output::BucketsChanged(buckets) => {
                if !buckets.is_empty() {
                    actions.push(Action::Notify(Notice::SessionsPlaced(buckets)));
                }
                next.push(Work::Placement(placement::Input::Changed));
            }
            control::Output::Coordinators(opened) => {
                actions.push(Action::Notify(Notice::Coordinators(opened)));
            }
        }
    }

    /// Why the leader rejects a proposal of `len` bytes before it is appended: it would remove a
    /// voter, or promote a removed node, or no message could carry its entry, which would hold up
    /// all that follow.
    fn refusal(&self, envelope: &Envelope, by: NodeId, len: usize) -> Option<Refused> {
        let command = &envelope.command;
        if len.saturating_add(FRAME_MARGIN) > self.config.transport.node_bytes_max() {
            return Some(Refused::OutOfBounds);
        }
        if let Err(refused) = command.check() {
            return Some(refused);
        }
        let (me, state) = (self.me.node, self.control.state());
        let is_allowed = by == me
            || self.raft.names_voter(by)
            || control::may_use(by, envelope.client, envelope.request)
                && control::may_propose(by, command, state);
        if !is_allowed {
            return Some(Refused::NeedsVoter { leader: me });
        }
        let is_own_settle = |command: &control::Command| {
            let control::Command::Transactions(TransactionCommand::Settle { epoch, .. }) = command
            else {
                return false;
            };
            let coordinator = state.transactions().coordinator(*epoch);
            coordinator.is_some_and(|it| it.node == by)
        };
        let settles = self.proposed.commands().filter(|it| is_own_settle(it));
        if is_own_settle(command) && settles.count() >= SETTLES_MAX {
            return Some(Refused::Backlog);
        }
        match command {
            control::Command::ChangeVoters(change) | control::Command::ForceVoters(change) => {
                let removed = self.control.state().removed();
                let mut banned = change.add.iter().filter(|node| removed.contains_key(node));
                banned
                    .next()
                    .map(|node| Refused::AddsRemoved { node: *node })
            }
            control::Command::RemoveNode { node } => {
                let is_by_hand = self.config.voter_management.target == 0;
                let votes = self.raft.voters().contains(*node);
                (is_by_hand && votes).then_some(Refused::RemovesVoter)
            }
            control::Command::RaiseLevel { to } => self.judge_raise(*to).map(Refused::Level),
            control::Command::Recover { .. } => Some(Refused::Running),
            control::Command::GrantRole { .. }
            | control::Command::ReleaseRole { .. }
            | control::Command::Write { .. }
            | control::Command::AdmitNode { .. }
            | control::Command::DemoteVoter { .. }
            | control::Command::Machine(_)
            | control::Command::SetStrategy(_)
            | control::Command::Transactions(_)
            | control::Command::Sessions(_)
            | control::Command::Placement(_)
            | control::Command::Barrier => None,
        }
    }

    /// Passes a proposal to consensus: writes of the host wait for others of the same moment, the
    /// rest goes by itself.
    fn on_append(&mut self, envelope: Arc<Envelope>, proposer: NodeId, next: &mut Vec<Work>) {
        self.buffers.bytes.clear();
        codec::encode(&*envelope, &mut self.buffers.bytes);
        if let Some(refused) = self.refusal(&envelope, proposer, self.buffers.bytes.len()) {
            return next.push(control::Input::Refused { envelope, refused }.into());
        }
        let data = Payload::copy_from(&self.buffers.bytes);
        let kept = data.clone();
        let alone = match &envelope.command {
            control::Command::ChangeVoters(change) => {
                let change = change.clone();
                raft::Input::Change { change, data }
            }
            control::Command::ForceVoters(change) => {
                let change = change.clone();
                raft::Input::ForceChange { change, data }
            }
            control::Command::DemoteVoter { node } if self.raft.voters().contains(*node) => {
                let (add, remove) = (BTreeSet::new(), BTreeSet::from([*node]));
                let change = VoterChange { add, remove };
                raft::Input::Change { change, data }
            }
            control::Command::GrantRole { .. }
            | control::Command::ReleaseRole { .. }
            | control::Command::RemoveNode { .. }
            | control::Command::AdmitNode { .. }
            | control::Command::DemoteVoter { .. }
            | control::Command::SetStrategy(_)
            | control::Command::Placement(_)
            | control::Command::Recover { .. }
            | control::Command::Transactions(control::TransactionCommand::Resolve { .. })
            | control::Command::RaiseLevel { .. } => raft::Input::ProposeInternal { data },
            control::Command::Write { .. }
            | control::Command::Machine(_)
            | control::Command::Transactions(_)
            | control::Command::Sessions(_)
            | control::Command::Barrier => {
                self.proposed.push(kept, envelope);
                let full = self.batch.push(data, &self.config.raft);
                return next.extend(full.map(Work::Raft));
            }
        };
        self.proposed.push(kept, envelope);
        let earlier = self.batch.take();
        next.extend(earlier.into_iter().chain([alone]).map(Work::Raft));
    }
}

/// The input for control about a proposal that was not appended.
pub(super) fn rejected(envelope: Arc<Envelope>, why: raft::Rejection) -> control::Input {
    match why {
        raft::Rejection::NotLeading | raft::Rejection::LearnerNotReady => {
            control::Input::NotAppended(envelope)
        }
        raft::Rejection::Backlog => {
            let refused = control::Refused::Backlog;
            control::Input::Refused { envelope, refused }
        }
    }
}
