//! The node's use of the control log: linearizable reads, snapshots of the leader, committed
//! entries, and proposals. Each of them respects the feature level in force.
//!
//! A proposal goes from control to `on_append`, where the leader validates and encodes it, and
//! through the batch to Raft. Once Raft has committed the entry, `apply` hands it back to control.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::config::FRAME_MARGIN;
use super::dispatch::{REVIEW_PLACEMENT, Work, send};
use super::machines::MachineWork;
use super::{Action, Answer, Node, Refusal};
use crate::control::{
    self, Applied, Command, Envelope, Output, ProposalResult, Refused, TransactionCommand,
};
use crate::durable::Record;
use crate::durable::snapshot_encoding::{self, Contents};
use crate::id::{LogIndex, NodeId, Ticket};
use crate::level::{Incompatible, Level, RaiseRefused};
use crate::notice::Notice;
use crate::payload::Payload;
use crate::raft::{ReceivedSnapshot, Unconfirmed};
use crate::voters::VoterChange;
use crate::wire::{Message, codec};
use crate::{balance, health, membership, placement, raft};

/// Uncommitted `Settle` commands of one node. Each can take a millisecond to apply, so thousands
/// would stall every voter. The coordinator's next one covers one that is refused.
const SETTLES_MAX: usize = 32;

/// If its demotion is refused, such as for a change of the voters under way, a rebuilding node asks
/// again after this long.
const DEMOTION_RETRY: Duration = Duration::from_millis(500);

impl Node {
    pub(super) fn on_read_latest(&mut self, ticket: Ticket, key: Option<String>) {
        if let Some(refusal) = self.read_too_early() {
            return self.reply(ticket, Err(refusal));
        }
        self.reading.insert(ticket, key);
        self.dispatch(Work::Raft(raft::Input::Read { ticket }));
    }

    /// Refuses a read on a non-leader until the feature level with forwarded reads is in force: an
    /// older leader would not understand the request.
    pub(super) fn read_too_early(&self) -> Option<Refusal> {
        let leader = self.raft.soft_state().leader;
        let asks = leader.is_some_and(|leader| leader != self.me.node);
        let is_known = self.control.state().level() >= Level::FORWARDED_READS;
        // A node without a log does not know the level in force.
        let why = match self.control.state().applied() {
            LogIndex(0) => Unconfirmed::Late,
            _ => Unconfirmed::Level,
        };
        (asks && !is_known).then_some(Refusal::NotConfirmed { leader, why })
    }

    pub(super) fn on_readable(&mut self, ticket: Ticket, index: LogIndex, next: &mut Vec<Work>) {
        if ticket == Ticket::LEASE {
            let confirmed = placement::Input::RolesConfirmed(true);
            return next.push(Work::Placement(confirmed));
        }
        let state = self.control.state();
        if state.applied() < index {
            // The read index is committed but not applied yet. The read is answered when it is.
            return self.early_reads.push((ticket, index));
        }
        let Some(read) = self.reading.remove(&ticket) else {
            return;
        };
        let answer = Ok(match read {
            Some(key) => Answer::Register(state.register(&key).cloned()),
            None => Answer::ReadConfirmed,
        });
        self.reply(ticket, answer);
    }

    pub(super) fn deny_read(&mut self, ticket: Ticket, why: Unconfirmed, next: &mut Vec<Work>) {
        if ticket == Ticket::LEASE {
            let unconfirmed = placement::Input::RolesConfirmed(false);
            return next.push(Work::Placement(unconfirmed));
        }
        if self.reading.remove(&ticket).is_some() {
            let leader = self.raft.soft_state().leader;
            self.reply(ticket, Err(Refusal::NotConfirmed { leader, why }));
        }
    }

    /// Installs a leader's snapshot, if this version can read it.
    pub(super) fn on_assembled(&mut self, received: ReceivedSnapshot, next: &mut Vec<Work>) {
        let (from, snapshot) = (received.from, &received.snapshot);
        let level = snapshot_encoding::level(snapshot).unwrap_or(Level::FIRST);
        if let Some(incompatible) = self.config.levels.incompatibility_with(level) {
            return self.halt(incompatible);
        }
        let index = snapshot.meta().index;
        let Contents { state, machines } = match snapshot_encoding::read(snapshot) {
            Ok(contents) => contents,
            Err(error) => {
                let notice = Notice::UnreadableSnapshot { from, index, error };
                return self.notify(notice);
            }
        };
        // Restore the machines first: control then answers pending proposals from the snapshot, and
        // their replies are in the machines (`machines`, I2).
        self.restore_machines(index, machines);
        next.push(control::Input::Restored(state.into()).into());
        next.push(Work::Raft(raft::Input::Install(received)));
        // Only now does Raft know which of the snapshot's removed nodes still vote.
        next.push(Work::UpdateRemoved);
    }

    /// Applies committed entries in order, until one causes other work, which runs before the
    /// remaining entries. So all subsystems have seen the effect of an entry when the next one is
    /// applied.
    pub(super) fn apply(&mut self, up_to: LogIndex, next: &mut Vec<Work>) {
        let earlier = next.len();
        let raft::SoftState { role, term, .. } = self.raft.soft_state();
        while next.len() == earlier && self.halted.is_none() {
            let last = self.control.state().applied();
            let index = last.next();
            if index > up_to {
                if self.admission.has_postponed() {
                    next.push(Work::UpdateRemoved);
                }
                let reads = self.early_reads.drain(..);
                return next.extend(reads.map(|(ticket, index)| Work::Read { ticket, index }));
            }
            let Some(entry) = self.raft.entry(index) else {
                unreachable!("a committed entry is kept until it is applied")
            };
            // A leader places roles and votes from the first committed entry of its term on, and
            // reviews them whenever a change of the voters is committed.
            let places = role == raft::Role::Leader
                && entry.term == term
                && (entry.voters.is_some() || self.raft.term_at(last) != Some(term));
            let has_voters = entry.voters.is_some();
            // A change of the voters takes effect when its joint phase ends.
            let is_joint = entry.voters.as_ref().is_some_and(|it| it.is_joint());
            let own;
            let envelope = if entry.data.is_empty() || is_joint {
                None
            } else if let Some(proposal) = self.proposed.take(&entry.data) {
                own = proposal;
                Some(&*own)
            } else if let Err(error) = self.buffers.decoded.read_entry(&entry.data) {
                self.notify(Notice::UnknownEntry { index, error });
                None
            } else {
                Some(&self.buffers.decoded)
            };
            if let Some(incompatible) = self.incompatibility_with(envelope) {
                self.halt(incompatible);
                break;
            }
            let out = &mut self.buffers.control;
            self.control.apply(index, envelope, out);
            if index == LogIndex(1) {
                self.record_bootstrap_id();
            }
            // Most entries have none on a follower.
            if !self.buffers.control.is_empty() {
                self.on_control_outputs(next);
            }
            if places {
                next.push(REVIEW_PLACEMENT);
            }
            if has_voters {
                next.push(Work::UpdateRemoved);
            }
        }
        next.push(Work::Apply { up_to });
    }

    /// Why an entry cannot be applied by this build: it raises the level beyond the supported ones.
    fn incompatibility_with(&self, envelope: Option<&Envelope>) -> Option<Incompatible> {
        let (Command::RaiseLevel { to } | Command::Bootstrap { level: to, .. }) =
            &envelope?.command
        else {
            return None;
        };
        let is_raised = *to > self.control.state().level();
        let incompatible = self.config.levels.incompatibility_with(*to);
        incompatible.filter(|_| is_raised)
    }

    /// Halts the node: the process must end.
    fn halt(&mut self, incompatible: Incompatible) {
        self.halted = Some(incompatible);
        self.out.push(Action::Halt(incompatible));
    }

    /// Lets the next boot refuse the nodes of another bootstrap before it has applied anything.
    fn record_bootstrap_id(&mut self) {
        if self.recorded_bootstrap_id.is_none()
            && let Some(id) = self.control.state().bootstrap_id()
        {
            self.persist(Record::BootstrapId(id));
        }
    }

    pub(super) fn step_control(&mut self, input: control::Input, next: &mut Vec<Work>) {
        self.control
            .step(self.now, input, &mut self.buffers.control);
        self.on_control_outputs(next);
    }

    fn on_control_outputs(&mut self, next: &mut Vec<Work>) {
        let mut out = core::mem::take(&mut self.buffers.control);
        for output in out.drain(..) {
            self.on_control(output, next);
        }
        self.buffers.control = out;
    }

    fn on_control(&mut self, output: Output, next: &mut Vec<Work>) {
        match output {
            Output::Append { envelope, proposer } => self.on_append(envelope, proposer, next),
            Output::Send { to, message } => {
                if matches!(&message, control::Message::Answer(it) if it.index > LogIndex(0)) {
                    next.push(Work::Raft(raft::Input::SendCommit { to }));
                }
                next.push(send(to, Message::Control(message)));
            }
            // Placement sees the lease in the state, or announces it again.
            Output::Reply { ticket, .. } if ticket == Ticket::LEASE => {}
            Output::Reply { ticket, result } if ticket == Ticket::REBUILD => {
                next.extend(self.on_demotion_answer(&result));
            }
            Output::Reply { ticket, result } => {
                let answer = match result {
                    ProposalResult::Applied(Applied { index, outcome }) => {
                        Ok(Answer::Applied { index, outcome })
                    }
                    ProposalResult::Unknown => Err(Refusal::Unknown),
                    ProposalResult::Busy => Err(Refusal::Busy),
                };
                self.reply(ticket, answer);
            }
            Output::RoleChanged { role, state } => {
                let (holder, epoch) = (state.holder, state.epoch);
                self.notify(Notice::RoleChanged {
                    role,
                    holder,
                    epoch,
                });
                next.push(REVIEW_PLACEMENT);
                update_routes(next);
            }
            Output::Machine {
                index,
                client,
                command,
            } => self.out.push(Action::Machines(MachineWork::Apply {
                index,
                client,
                command,
            })),
            Output::RemovedChanged => next.extend([REVIEW_PLACEMENT, Work::UpdateRemoved]),
            Output::PlacementChanged => {
                let is_draining = self.control.state().placement().is_draining(self.me);
                next.push(Work::Raft(raft::Input::Draining(is_draining)));
                next.push(Work::Health(health::Input::DrainsChanged));
                next.push(REVIEW_PLACEMENT);
                update_routes(next);
            }
            Output::LevelRaised(level) => {
                self.notify(Notice::LevelRaised { level });
                next.push(Work::Membership(membership::Input::Level(level)));
            }
            Output::StrategySet => update_routes(next),
            Output::BucketsChanged(buckets) => {
                // A node that catches up may apply thousands of these entries in one step.
                let earlier = self.buffers.placed_at.and_then(|at| self.out.get_mut(at));
                if let Some(Action::Notify(Notice::SessionsPlaced(earlier))) = earlier {
                    earlier.extend(buckets);
                } else if !buckets.is_empty() {
                    self.buffers.placed_at = Some(self.out.len());
                    self.notify(Notice::SessionsPlaced(buckets));
                }
                next.push(REVIEW_PLACEMENT);
            }
            Output::Coordinators(opened) => self.notify(Notice::Coordinators(opened)),
        }
    }

    /// Why the leader rejects a proposal of `len` bytes before it is appended: it would remove a
    /// voter, promote a removed node, or change the voters though it is superseded; or no message
    /// could carry its entry, which would hold up all that follow.
    fn refusal(&self, envelope: &Envelope, by: NodeId, len: usize) -> Option<Refused> {
        let command = &envelope.command;
        if len.saturating_add(FRAME_MARGIN) > self.config.transport.node_bytes_max() {
            return Some(Refused::OutOfBounds);
        }
        if let Err(refused) = command.check() {
            return Some(refused);
        }
        let (me, state) = (self.me.node, self.control.state());
        let is_voter = by == me || self.raft.is_voter_in_log(by);
        let is_allowed = is_voter
            || control::may_use(by, envelope.client) && control::may_propose(by, command, state);
        if !is_allowed {
            return Some(Refused::NeedsVoter { leader: me });
        }
        // Internal commands may double the backlog. Half of that reserve is for the voters alone.
        if !is_voter && command.is_internal() && !self.raft.fits_backlog(len, 1) {
            return Some(Refused::Backlog);
        }
        let is_own_settle = |command: &Command| {
            let Command::Transactions(TransactionCommand::Settle { epoch, .. }) = command else {
                return false;
            };
            let coordinator = state.transactions().coordinator(*epoch);
            coordinator.is_some_and(|it| it.node == by)
        };
        let settles = self.proposed.commands().filter(|it| is_own_settle(it));
        if is_own_settle(command) && settles.count() >= SETTLES_MAX {
            return Some(Refused::Backlog);
        }
        let is_superseded = |it: Applied| it.outcome == Err(Refused::Superseded);
        match command {
            // These take effect when they are appended, before the dedup table could refuse them.
            Command::ChangeVoters(_) | Command::ForceVoters(_) | Command::DemoteVoter { .. }
                if state.repeated(envelope).is_some_and(is_superseded) =>
            {
                Some(Refused::Superseded)
            }
            Command::ChangeVoters(change) | Command::ForceVoters(change) => {
                let unapplied = self.unapplied_removals();
                let removed = change.add.iter().copied().find(|node| {
                    state.removed().contains_key(node)
                        || matches!(unapplied.get(node), Some(Some(_)))
                });
                removed.map(|node| Refused::AddsRemoved { node })
            }
            Command::RemoveNode { node } => {
                let is_by_hand = self.config.voter_management.target == 0;
                let votes = self.raft.voters().contains(*node);
                (is_by_hand && votes).then_some(Refused::RemovesVoter)
            }
            Command::RaiseLevel { to } => self.judge_raise(*to).map(Refused::Level),
            Command::Bootstrap { .. } | Command::Recover { .. } => Some(Refused::ClusterIsRunning),
            Command::GrantRole { .. }
            | Command::ReleaseRole { .. }
            | Command::Write { .. }
            | Command::WriteIf { .. }
            | Command::Delete { .. }
            | Command::AdmitNode { .. }
            | Command::DemoteVoter { .. }
            | Command::Machine(_)
            | Command::SetStrategy(_)
            | Command::Transactions(_)
            | Command::Sessions(_)
            | Command::Placement(_)
            | Command::Barrier => None,
        }
    }

    /// Why the leader refuses to raise the level to `to`, if it does. A node that is dead counts
    /// while it votes, or while its death is in doubt: it may return with its old build.
    fn judge_raise(&self, to: Level) -> Option<RaiseRefused> {
        let level = self.control.state().level();
        if to <= level {
            return Some(RaiseRefused::InForce(level));
        }
        if !self.config.levels.contains(to) {
            return Some(RaiseRefused::Unknown(self.config.levels));
        }
        let voters = self.raft.voters();
        let mut all = voters.iter();
        if let Some(unknown) = all.find(|node| self.membership.member(*node).is_none()) {
            return Some(RaiseRefused::Unconnected(unknown));
        }
        let mut members = self.membership.members();
        let is_in_doubt = |it: &membership::Member| self.placement.doubts_death(self.now, it);
        let counts = |it: &membership::Member| {
            it.state.is_live() || voters.contains(it.node) || is_in_doubt(it)
        };
        let old = members.find(|it| counts(it) && !it.levels.contains(to))?;
        let (node, knows) = (old.node, old.levels);
        Some(RaiseRefused::Unsupported { node, knows })
    }

    /// Passes a proposal to Raft. Writes and other data commands join the batch. Any other command
    /// flushes the batch and is proposed alone.
    fn on_append(&mut self, envelope: Arc<Envelope>, proposer: NodeId, next: &mut Vec<Work>) {
        self.buffers.bytes.clear();
        codec::encode(&*envelope, &mut self.buffers.bytes);
        if let Some(refused) = self.refusal(&envelope, proposer, self.buffers.bytes.len()) {
            // A new leader may not have applied the entry that made the proposer a holder or a
            // coordinator. The proposer tries again.
            let applied = self.raft.term_at(self.control.state().applied());
            if let Command::ReleaseRole { .. } | Command::Transactions(_) = envelope.command
                && matches!(refused, Refused::NeedsVoter { .. })
                && applied != Some(self.raft.soft_state().term)
            {
                return next.push(control::Input::NotAppended(envelope).into());
            }
            return next.push(control::Input::Refused { envelope, refused }.into());
        }
        // An only voter is elected before it has met its learners again, which may be older.
        if let Command::RaiseLevel { .. } = envelope.command
            && self.has_restarted
            && self.raft.voters().is_only(self.me.node)
            && self.placement.is_catching_up(self.now)
        {
            return next.push(control::Input::NotAppended(envelope).into());
        }
        let data = Payload::copy_from(&self.buffers.bytes);
        let kept = data.clone();
        let command = &envelope.command;
        let alone = if let Command::ChangeVoters(change) = command {
            let change = change.clone();
            raft::Input::Change { change, data }
        } else if let Command::ForceVoters(change) = command {
            let change = change.clone();
            raft::Input::ForceChange { change, data }
        } else if let Command::DemoteVoter { node } = *command
            && self.raft.voters().contains(node)
        {
            let change = VoterChange::remove(node);
            raft::Input::Change { change, data }
        } else if command.is_internal() {
            raft::Input::ProposeInternal { data }
        } else {
            self.proposed.push(kept, envelope);
            let full = self.batch.push(data, &self.config.raft);
            return next.extend(full.map(Work::Raft));
        };
        self.proposed.push(kept, envelope);
        let earlier = self.batch.take();
        next.extend(earlier.into_iter().chain([alone]).map(Work::Raft));
    }

    /// A rebuilding node knows a leader: it proposes its own demotion like a command of its host,
    /// unless that is pending. The dedup key holds the token of its lost log, so that one loss
    /// demotes it once.
    pub(super) fn demote_self(&mut self, token: u64) -> Option<Work> {
        self.next_demotion_request.take_if(|at| *at <= self.now)?;
        Some(Work::from(control::Input::Propose {
            ticket: Ticket::REBUILD,
            request: Some(control::demotion_request(self.me.node, token)),
            command: Command::DemoteVoter { node: self.me.node },
        }))
    }

    /// The answer to the demotion.
    fn on_demotion_answer(&mut self, result: &ProposalResult) -> Option<Work> {
        if let ProposalResult::Applied(Applied { index, outcome }) = result
            && outcome.is_ok()
        {
            return Some(Work::Raft(raft::Input::Demoted { at: *index }));
        }
        self.next_demotion_request = Some(self.now + DEMOTION_RETRY);
        None
    }
}

/// Tells balance that the control state has changed. Once is enough for all roles of a snapshot.
fn update_routes(next: &mut Vec<Work>) {
    let update = Work::Balance(balance::Input::Control);
    if !next.contains(&update) {
        next.push(update);
    }
}

/// The input for control about a proposal that was not appended.
pub(super) fn rejected(envelope: Arc<Envelope>, why: raft::Rejection) -> control::Input {
    match why {
        raft::Rejection::NotLeading
        | raft::Rejection::LearnerNotReady
        | raft::Rejection::VoterNotReady => control::Input::NotAppended(envelope),
        raft::Rejection::Backlog => {
            let refused = Refused::Backlog;
            control::Input::Refused { envelope, refused }
        }
    }
}
