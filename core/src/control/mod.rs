//! The control plane: the replicated state, and pending proposals.
//!
//! Each node keeps its pending proposals: its own, answered under their tickets, and on the leader
//! those that others forwarded. A node forwards its own proposal to the leader again and again
//! until it is answered: by the leader's `Answer`, or by this node applying the entry itself. The
//! dedup table in the state makes the repetitions harmless, so a change of leader neither loses nor
//! doubles a command.
//!
//! A client whose write is refused for its epoch retries it under the next one, with the same
//! request number. Such tries are kept apart by their epochs. Example: request 7 is proposed under
//! epoch 5 by n1 and then under epoch 9 by n2. The leader appends both, the first is refused, and
//! that refusal answers n1 alone; n2 keeps waiting until its own try is applied.
//!
//! A leader also makes internal proposals: the placement of roles, changes of the voters. No caller
//! waits for their answer. The leader drops them when it steps down, since the next leader makes
//! its own.
//!
//! * I1: every proposal is answered exactly once: applied, or `Unknown` after its timeout.
//! * I2: an answer reports the outcome of a committed entry, never of one that is merely appended.
//!
//! Deliberately absent: reads through the log.

mod client_ids;
mod command;
mod machines;
mod message;
mod pending;
mod permission;
mod placement;
pub mod sessions;
mod snapshot_item;
mod state;
mod strategy;
pub mod transactions;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

pub(crate) use client_ids::is_outside;
pub use client_ids::{demotion_request, may_use, outside_client};
pub use command::{Command, Effect, Envelope, KEY_MAX, Outcome, Refused, VALUE_MAX};
pub use machines::{Guard, MACHINE_COMMAND_MAX, MACHINES_MAX, MachineCommand, MachineOperation};
pub use message::{AdmissionInfo, AdmissionQuery, Answer, Forward, Message};
pub use permission::may_propose;
pub use placement::{
    CREATED_ROLES_MAX, DRAINING_MAX, Expired, Placement, PlacementCommand, PlacementState,
    RestartEnd, RestartPlan, RestartSchedule, RoleSpec,
};
use sessions::Bucket;
pub use sessions::{SessionCommand, SessionEffect};
pub use snapshot_item::SnapshotItem;
pub use state::{
    Applied, CLIENTS_MAX, DedupEntry, REGISTERS_MAX, REMOVED_MAX, ROLES_MAX, Register, RoleState,
    State, Watermarks,
};
pub use strategy::{Strategy, Weights};
pub use transactions::{TransactionCommand, TransactionEffect, TransactionId};

use crate::id::{ClientId, Epoch, LogIndex, NodeId, Peer, RequestId, RoleName, Ticket};
use crate::level::Level;
use crate::metric::metrics;
use crate::seed::Random;
use crate::settings::{FORWARD_INTERVAL_MAX, ms, secs, settings};
use crate::time::{Deadline, Time, Timer, Wake};
use crate::wire::codec;
use client_ids::ClientIdPool;
use command::Key;
use pending::{Pending, Proposal};
use placement::{LEASE_DEFAULT, LEASE_MAX};

/// Forwarded proposals a leader works on at a time; it ignores further ones until they are resent.
const FORWARDED_MAX: usize = 16 * 1024;

/// Extra room for internal commands. The proposals that fill the normal room may wait for a role,
/// or for the lock of a transaction in doubt.
const INTERNAL_RESERVE: usize = 64;
/// Leaves some of the 65 535 client ids of a node to internal commands.
const PROPOSALS_MAX: usize = 60_000;

/// A follower repeats proposals of this total size in each `forward_interval`, and the others with
/// exponential backoff. On a slow path, the copies would otherwise queue up faster than they leave.
const REPEATED_BYTES_MAX: usize = 4096;
/// A shorter proposal counts as this long, for its frame and its answer.
const FORWARD_BYTES_MIN: usize = 64;
/// One round forwards or appends about this many bytes of the host's proposals at most. A link's
/// queue would drop the rest, which would then back off although it was never sent.
const ROUND_BYTES_MAX: usize = 3 << 20;
/// The same for their number, which bounds the time of a new leader's step.
const ROUND_PROPOSALS_MAX: usize = 4096;

settings! {
    /// Settings of proposals.
    pub struct Config in "control" {
        /// A proposal without an answer is forwarded to the leader again after this long. Beyond
        /// 4 KiB in all, proposals are forwarded again after 2, 4, 8, … of these intervals,
        /// not counting those in which only older proposals were answered.
        forward_interval: Duration = ms(250), wan secs(1); ms(10) => FORWARD_INTERVAL_MAX;
        /// A proposal without an answer after this long is answered with "unknown"; it may still
        /// take effect. It must exceed `forward_interval`.
        proposal_timeout: Duration = secs(10), wan secs(30); ms(10) => secs(3600);
        /// Proposals of this node that may wait at a time. More than 60 000 count as 60 000.
        proposals_max: usize = 4096; 1 => 65_535;
        /// How long this node may act on a role after it last asked whether it still holds it. An
        /// exclusive role moves when its holder has not asked for 1.1 times its lease. A shorter
        /// lease moves it sooner, also from a holder that is only slow. Nodes may differ in it.
        role_lease: Duration = LEASE_DEFAULT, wan secs(10); ms(200) => LEASE_MAX;
    }
}

/// The inputs of the control plane.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// This node wants a command in the log.
    Propose {
        /// Identifies the answer.
        ticket: Ticket,
        /// The client and request of a host that retries by itself; otherwise this machine numbers
        /// it.
        request: Option<(ClientId, RequestId)>,
        /// The command.
        command: Command,
    },
    /// An internal proposal of the leader. It gets no reply, and the leader drops it when it steps
    /// down.
    InternalProposal(Command),
    /// A message of another node.
    Received {
        /// Known from the certificate of the connection.
        from: NodeId,
        /// Decoded, but not validated yet.
        message: Message,
    },
    /// The leader has changed; `None` if no leader is known.
    Leader(Option<NodeId>),
    /// A new connection to a node is in use. Messages on an earlier one may be lost.
    Connected(NodeId),
    /// Raft could not append this now; its proposer repeats it.
    NotAppended(Arc<Envelope>),
    /// Raft rejects this for good.
    Refused {
        /// What was proposed.
        envelope: Arc<Envelope>,
        /// The reason.
        refused: Refused,
    },
    /// A snapshot of the leader replaces the state.
    Restored(Box<State>),
}

/// The outputs of the control plane: actions to perform, and changes of the state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Append to the log; this node believes that it leads. The entry may never commit.
    Append {
        /// The proposal.
        envelope: Arc<Envelope>,
        /// The node that forwarded it, or this node.
        proposer: NodeId,
    },
    /// Send to a node; may be lost.
    Send {
        /// The node picks the connection to it, or dials.
        to: NodeId,
        /// The transport does not retransmit it.
        message: Message,
    },
    /// Answer a proposal of this node.
    Reply {
        /// The ticket of the `Propose` that this answers.
        ticket: Ticket,
        /// How it ended.
        result: ProposalResult,
    },
    /// A role changed hands.
    RoleChanged {
        /// The role.
        role: RoleName,
        /// Its new state.
        state: RoleState,
    },
    /// A command for a state machine of the host takes effect.
    Machine {
        /// The entry.
        index: LogIndex,
        /// The client that proposed it.
        client: ClientId,
        /// The command.
        command: MachineCommand,
    },
    /// An entry has changed the set of removed nodes.
    RemovedChanged,
    /// This feature level is in force from here on.
    LevelRaised(Level),
    /// The strategy for distributing requests has been set.
    StrategySet,
    /// These buckets of sessions have another placement, or the cluster holds sessions now.
    BucketsChanged(Vec<(u16, Bucket)>),
    /// Coordinators, each with the least epoch under which it can still commit transactions.
    Coordinators(Vec<(Peer, Epoch)>),
    /// The placement state has changed.
    PlacementChanged,
}

/// How a proposal ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProposalResult {
    /// Its entry is committed and applied.
    Applied(Applied),
    /// No answer in time; it may still take effect.
    Unknown,
    /// Too many proposals wait, here or at the leader; it has no effect.
    Busy,
}

metrics! {
    /// Counters since the node started.
    #[derive(Copy, Hash)]
    pub struct Stats {
        /// Commands that this node proposed.
        commands_proposed: Counter in Control,
        /// Times a command was forwarded to a leader, which may be this node.
        commands_forwarded: Counter in Control,
        /// Commands whose outcome stayed unknown.
        commands_unanswered: Counter in Control,
        /// Commands applied.
        commands_applied: Counter in Control,
        /// Commands that the replicated state refused.
        commands_refused: Counter in Control,
    }
}

/// The control machine of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Control {
    config: Config,
    me: NodeId,
    leader: Option<NodeId>,
    /// The leader that proposals were last forwarded to: only its answers count.
    last_leader: Option<NodeId>,
    state: State,
    client_ids: ClientIdPool,
    pending: Pending,
    /// No proposal times out before this fires.
    give_up_timer: Timer,
    forward_timer: Timer,
    /// The latest `give_up_at` of the proposals that were answered in turn since that timer fired.
    answered_up_to: Option<Time>,
    /// The last entry that the leader has reported for a command of the host's machines.
    last_awaited: LogIndex,
    /// The other proposals that this leader has appended and not yet applied, each with the node
    /// that waits for its answer.
    forwarded: BTreeMap<Key, (NodeId, Arc<Envelope>)>,
    stats: Stats,
}

impl Control {
    /// A machine with the state of a snapshot, or with an empty one: the entries after it fill it.
    /// `random` separates this boot's proposals from all others'.
    #[must_use]
    pub fn new(config: Config, me: NodeId, state: State, mut random: Random) -> Control {
        Control {
            config,
            me,
            leader: None,
            last_leader: None,
            state,
            client_ids: ClientIdPool::new(me, random.word()),
            pending: Pending::default(),
            give_up_timer: Timer::default(),
            forward_timer: Timer::default(),
            answered_up_to: None,
            last_awaited: LogIndex(0),
            forwarded: BTreeMap::new(),
            stats: Stats::default(),
        }
    }

    /// Handles one input and appends the outputs.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Tick => self.on_tick(now, out),
            Input::Propose {
                ticket,
                request,
                command,
            } => {
                if let Some(result) = self.on_propose(now, ticket, request, command, out) {
                    out.push(Output::Reply { ticket, result });
                }
            }
            Input::InternalProposal(command) => self.on_internal_proposal(now, command, out),
            Input::Received { from, message } => match message {
                Message::Forward(forward) => self.on_forward(from, forward.envelope, out),
                Message::Answer(answer) if self.last_leader == Some(from) => {
                    let key = (answer.client, answer.request, answer.epoch);
                    let (index, outcome) = (answer.index, answer.outcome);
                    self.on_leader_answer(key, Applied { index, outcome }, out);
                }
                // The node handles those about admissions, since it knows the voters.
                Message::Answer(_) | Message::AdmissionQuery(_) | Message::AdmissionInfo(_) => {}
            },
            Input::NotAppended(envelope) => {
                self.forwarded.remove(&envelope.key());
                self.on_not_appended(envelope.key());
            }
            Input::Refused { envelope, refused } => {
                let (key, applied) = (envelope.key(), not_appended(refused));
                match self.forwarded.remove(&key) {
                    // The proposer may lack a permission that this node has: answer only it.
                    Some((to, _)) if to != self.me => self.send_answer(to, key, applied, out),
                    Some(_) | None => {
                        self.on_not_appended(key);
                        self.on_leader_answer(key, applied, out);
                    }
                }
            }
            Input::Leader(leader) => self.on_leader(now, leader, out),
            Input::Connected(node) => self.on_connected(now, node, out),
            Input::Restored(state) => self.on_restored(*state, out),
        }
    }

    /// Applies the next committed entry; `None` for one without a command. This is not an
    /// [`Input`], so that the entry is only borrowed.
    pub fn apply(&mut self, entry: LogIndex, envelope: Option<&Envelope>, out: &mut Vec<Output>) {
        let Some(envelope) = envelope else {
            return self.state.skip(entry);
        };
        let ended = self.state.transactions().ended_by(&envelope.command);
        let mut applied = self.state.apply(entry, envelope);
        self.stats.commands_applied += 1;
        match &applied.outcome {
            // A repeated request has the index of its first entry, where it took effect.
            Ok(effect) if applied.index == entry => self.report(entry, envelope, effect, out),
            Ok(_) => {}
            Err(_) => self.stats.commands_refused += 1,
        }
        if let Some(process) = ended.filter(|_| applied.outcome.is_ok()) {
            let epoch = self.state.epoch_of(applied.index);
            out.push(Output::Coordinators([(process, epoch)].into()));
        }
        if self.pending.len() == 0 && self.forwarded.is_empty() {
            // No proposal is pending here, as usual on a follower.
            return;
        }
        if let Command::Placement(PlacementCommand::Pause { .. }) = envelope.command {
            self.withdraw_voter_changes(out);
        }
        let key = envelope.key();
        // The number of a proposal may have been used for something else.
        let is_applied = |it: &Envelope| core::ptr::eq(it, envelope) || it == envelope;
        if let Some((to, _)) = self.forwarded.remove(&key).filter(|(_, it)| is_applied(it)) {
            self.send_answer(to, key, applied.clone(), out);
        }
        if let Some(own) = self.pending.remove(key) {
            if !is_applied(&own.envelope) {
                applied.outcome = Err(Refused::Superseded);
            }
            self.reply(&own, &ProposalResult::Applied(applied), out);
        }
    }

    /// When the next [`Input::Tick`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let why = Wake::Proposal;
        let give_up = self.give_up_timer.deadline(why);
        Deadline::earliest(give_up, self.forward_timer.deadline(why))
    }

    /// The replicated state, as far as this node has applied the log.
    #[must_use]
    pub fn state(&self) -> &State {
        &self.state
    }

    /// Whether a request needs no new entry: this node has its result, or waits for it.
    #[must_use]
    pub fn is_retry(&self, client: ClientId, request: RequestId, epoch: Epoch) -> bool {
        self.state.last_request(client) == Some(request)
            || self.pending.get((client, request, epoch)).is_some()
            || self.forwarded.contains_key(&(client, request, epoch))
    }

    /// Whether a caller on this node still needs an entry, to get the reply of the host's machine.
    pub(crate) fn awaits_machine_reply(&self) -> bool {
        let is_for_machine = |it: &Proposal| matches!(it.envelope.command, Command::Machine(_));
        self.last_awaited > self.state.applied() || self.pending.iter().any(is_for_machine)
    }

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn on_tick(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.give_up_timer.fire(now) {
            for key in self.pending.keys(|it| it.give_up_at <= now) {
                // Its entry may still commit: a repetition must not be appended again.
                if self.is_appended(key)
                    && let Some(own) = self.pending.get(key)
                {
                    self.forwarded.insert(key, (self.me, own.envelope.clone()));
                }
                self.stats.commands_unanswered += 1;
                self.end(key, ProposalResult::Unknown, out);
            }
            if let Some(next) = self.pending.iter().map(|it| it.give_up_at).min() {
                self.give_up_timer.set(next);
            }
        }
        if self.forward_timer.fire(now) {
            self.forward_all(now, out);
        }
    }

    /// Returns the result if the proposal ends at once.
    fn on_propose(
        &mut self,
        now: Time,
        ticket: Ticket,
        request: Option<(ClientId, RequestId)>,
        command: Command,
        out: &mut Vec<Output>,
    ) -> Option<ProposalResult> {
        self.stats.commands_proposed += 1;
        let mut limit = self.config.proposals_max.min(PROPOSALS_MAX);
        if let Some((client, request)) = request {
            let key = (client, request, command.epoch());
            if let Some(applied) = self.state.remembered(key, &command) {
                return Some(ProposalResult::Applied(applied));
            }
            if let Some(first) = self.pending.get_mut(key) {
                if first.envelope.command != command {
                    return Some(ProposalResult::Applied(not_appended(Refused::Superseded)));
                }
                if first.repeated.len() + 1 >= limit {
                    return Some(ProposalResult::Busy);
                }
                first.repeated.push(ticket);
                return None;
            }
        }
        if command.is_internal() {
            limit += INTERNAL_RESERVE;
        }
        if self.pending.len() < limit
            && let Some(request) = request.or_else(|| self.client_ids.take(self.state.applied()))
        {
            if changes_drain(&command) {
                self.forward_changes_of_drains(out);
            }
            self.propose(now, Some(ticket), Envelope::shared(request, command), out);
            return None;
        }
        Some(ProposalResult::Busy)
    }

    /// Ignores an internal proposal that is pending already, or has timed out and waits for its
    /// commit. `proposals_max` does not count here: many callers must not delay placement.
    fn on_internal_proposal(&mut self, now: Time, command: Command, out: &mut Vec<Output>) {
        let internal = self.pending.iter().filter(|it| it.ticket.is_none());
        let timed_out = self.forwarded.values().filter(|(by, _)| *by == self.me);
        let is_repeated = (internal.map(|it| &it.envelope))
            .chain(timed_out.map(|(_, envelope)| envelope))
            .any(|it| is_redundant(&command, &it.command));
        if self.leader == Some(self.me) && !is_repeated {
            if matches!(command, Command::ChangeVoters(_)) {
                self.withdraw_voter_changes(out);
            }
            self.stats.commands_proposed += 1;
            if let Some(request) = self.client_ids.take(self.state.applied()) {
                self.propose(now, None, Envelope::shared(request, command), out);
            }
        }
    }

    /// Stores a proposal and forwards it.
    fn propose(
        &mut self,
        now: Time,
        ticket: Option<Ticket>,
        envelope: Arc<Envelope>,
        out: &mut Vec<Output>,
    ) {
        let (key, give_up_at) = (envelope.key(), now + self.config.proposal_timeout);
        if self.pending.len() == 0 {
            self.forward_timer.set(now + self.config.forward_interval);
            self.give_up_timer.set(give_up_at);
        }
        let mut proposal = Proposal {
            ticket,
            repeated: Vec::new(),
            envelope,
            tries: 0,
            rounds: 1,
            is_out_of_turn: false,
            give_up_at,
            is_appended: false,
        };
        self.forward(key, &mut proposal, out);
        self.pending.insert(key, proposal);
    }

    /// Retransmits the unanswered proposals to the leader.
    ///
    /// While only older proposals are being answered, a proposal waits in a queue and is not lost,
    /// so its backoff does not advance (compare RFC 6298 §5.3). Otherwise the copies would keep
    /// that queue full long after the stall that began it.
    fn forward_all(&mut self, now: Time, out: &mut Vec<Output>) {
        let answered_up_to = self.answered_up_to.take();
        let mut pending = core::mem::take(&mut self.pending);
        let (mut room, mut budget) = (REPEATED_BYTES_MAX, ROUND_BYTES_MAX);
        // A later proposal may undo one that the host has given up on.
        for key in pending.oldest_first(|_| true) {
            if let Some(proposal) = pending.get_mut(key) {
                let bytes = codec::encoded_len(&*proposal.envelope).max(FORWARD_BYTES_MIN);
                let left = room.checked_sub(bytes);
                room = left.unwrap_or(room);
                let is_behind = |it: Time| it <= proposal.give_up_at;
                let is_queued = proposal.rounds > 0 && answered_up_to.is_some_and(is_behind);
                let is_due = !is_queued && proposal.has_backed_off();
                self.forward_timer.set(now + self.config.forward_interval);
                if self.leader == Some(self.me) || left.is_some() || is_due {
                    if !proposal.is_appended && !proposal.envelope.command.is_internal() {
                        if budget == 0 {
                            continue;
                        }
                        let least = ROUND_BYTES_MAX / ROUND_PROPOSALS_MAX;
                        budget = budget.saturating_sub(bytes.max(least));
                    }
                    self.forward(key, proposal, out);
                    proposal.is_out_of_turn = !is_due;
                }
                proposal.rounds += u32::from(!is_queued);
            }
        }
        self.pending = pending;
    }

    /// Repeats the pending drains and their ends, before another one is proposed. The leader may
    /// have dropped them during a failed transfer, and the timer's copy would undo the new one.
    fn forward_changes_of_drains(&mut self, out: &mut Vec<Output>) {
        let mut pending = core::mem::take(&mut self.pending);
        for key in pending.oldest_first(|it| changes_drain(&it.envelope.command)) {
            if let Some(proposal) = pending.get_mut(key) {
                self.forward(key, proposal, out);
            }
        }
        self.pending = pending;
    }

    /// A leader does not repeat to itself what it has appended: its entries commit, or it stops
    /// leading and the next leader is asked.
    fn forward(&mut self, key: Key, proposal: &mut Proposal, out: &mut Vec<Output>) {
        let Some(to) = self.leader else { return };
        proposal.tries += 1;
        let (envelope, proposer) = (proposal.envelope.clone(), self.me);
        if to != self.me {
            self.stats.commands_forwarded += 1;
            let message = Message::Forward(Forward { envelope });
            out.push(Output::Send { to, message });
        } else if !proposal.is_appended && !self.forwarded.contains_key(&key) {
            self.stats.commands_forwarded += 1;
            proposal.is_appended = true;
            out.push(Output::Append { envelope, proposer });
        }
    }

    /// Only a leader appends; any other node ignores the proposal, and its proposer repeats it. An
    /// applied request need not be appended again, and a change of the voters must not be: it would
    /// take effect before the dedup table is checked.
    fn on_forward(&mut self, proposer: NodeId, envelope: Arc<Envelope>, out: &mut Vec<Output>) {
        if self.leader != Some(self.me) {
            return;
        }
        let key = envelope.key();
        if let Some(applied) = self.state.repeated(&envelope) {
            self.forwarded.remove(&key);
            self.send_answer(proposer, key, applied.clone(), out);
            return self.on_leader_answer(key, applied, out);
        }
        // A repetition while the first is still in flight must not be appended again. The answer
        // goes to the first node alone: another one may have asked for something else.
        if let Some((first, proposed)) = self.forwarded.get_mut(&key) {
            if *first == proposer && *proposed != envelope {
                // It is unknown which of the two it waits for, so only the log answers it.
                *first = self.me;
            }
        } else if self.forwarded.len() < FORWARDED_MAX && !self.is_appended(key) {
            self.forwarded.insert(key, (proposer, envelope.clone()));
            out.push(Output::Append { envelope, proposer });
        }
    }

    /// Whether this leader has appended a proposal, and not yet applied it.
    fn is_appended(&self, key: Key) -> bool {
        self.pending.get(key).is_some_and(|it| it.is_appended) || self.forwarded.contains_key(&key)
    }

    /// Gives up the leader's own changes of the voters that Raft has deferred, when a pause begins
    /// or another change replaces them. Placement proposes them again if they are still due.
    fn withdraw_voter_changes(&mut self, out: &mut Vec<Output>) {
        let is_deferred = |it: &Proposal| {
            let is_change = matches!(it.envelope.command, Command::ChangeVoters(_));
            is_change && it.ticket.is_none() && !it.is_appended
        };
        for key in self.pending.keys(is_deferred) {
            self.end(key, ProposalResult::Unknown, out);
        }
    }

    fn on_not_appended(&mut self, key: Key) {
        if let Some(proposal) = self.pending.get_mut(key) {
            proposal.is_appended = false;
        }
    }

    /// Repeats the proposals over a new connection to the leader. A change of the voters waits for
    /// the timer: the leader could refuse one copy of it, and accept the next.
    fn on_connected(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let changes_voters = |it: &Proposal| {
            let command = &it.envelope.command;
            matches!(command, Command::ChangeVoters(_) | Command::ForceVoters(_))
        };
        if self.leader == Some(node) && !self.pending.iter().any(changes_voters) {
            self.forward_all(now, out);
        }
    }

    fn on_leader(&mut self, now: Time, leader: Option<NodeId>, out: &mut Vec<Output>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.last_leader = leader.or(self.last_leader);
        self.forwarded.clear();
        self.answered_up_to = None;
        for proposal in self.pending.iter_mut() {
            proposal.is_appended = false;
            proposal.rounds = 0;
        }
        if leader != Some(self.me) {
            for internal in self.pending.keys(|it| it.ticket.is_none()) {
                self.end(internal, ProposalResult::Unknown, out);
            }
        }
        if leader.is_some() {
            self.forward_all(now, out);
        }
    }

    /// Reports what a command has changed.
    fn report(&self, index: LogIndex, envelope: &Envelope, effect: &Effect, out: &mut Vec<Output>) {
        let (state, epoch) = (&self.state, self.state.epoch_of(index));
        match (effect, &envelope.command) {
            (
                _,
                Command::GrantRole { role, .. }
                | Command::ReleaseRole { role, .. }
                | Command::Placement(
                    PlacementCommand::ExpireRole { role, .. }
                    | PlacementCommand::DeleteRole { role },
                ),
            ) => {
                let (role, state) = (role.clone(), state.role_or_absent(role));
                out.push(Output::RoleChanged { role, state });
            }
            (Effect::MachineCommandCommitted, Command::Machine(command)) => {
                out.push(Output::Machine {
                    index,
                    client: envelope.client,
                    command: command.clone(),
                })
            }
            (Effect::PlacementChanged, _) | (_, Command::Recover { .. }) => {
                out.push(Output::PlacementChanged);
            }
            (Effect::Removed { .. } | Effect::Admitted, _) => out.push(Output::RemovedChanged),
            (Effect::LevelRaised, _) => out.push(Output::LevelRaised(state.level())),
            (Effect::StrategySet, _) => out.push(Output::StrategySet),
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
    fn on_restored(&mut self, state: State, out: &mut Vec<Output>) {
        let before = core::mem::replace(&mut self.state, state);
        let deleted = (before.roles().keys()).filter(|role| self.state.role(role).is_none());
        for role in deleted.chain(self.state.roles().keys()) {
            if before.role(role) != self.state.role(role) {
                let (role, state) = (role.clone(), self.state.role_or_absent(role));
                out.push(Output::RoleChanged { role, state });
            }
        }
        if before.placement() != self.state.placement() {
            out.push(Output::PlacementChanged);
        }
        if before.level() != self.state.level() {
            out.push(Output::LevelRaised(self.state.level()));
        }
        if before.strategy() != self.state.strategy() {
            out.push(Output::StrategySet);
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
        for key in self.pending.keys(|_| true) {
            if let Some(own) = self.pending.get(key)
                && let Some(applied) = self.state.remembered(key, &own.envelope.command)
            {
                self.end(key, ProposalResult::Applied(applied), out);
            }
        }
    }

    /// Answers the node that forwarded a proposal.
    fn send_answer(&self, to: NodeId, key: Key, applied: Applied, out: &mut Vec<Output>) {
        if to != self.me {
            let ((client, request, epoch), Applied { index, outcome }) = (key, applied);
            let message = Message::Answer(Answer {
                client,
                request,
                epoch,
                index,
                outcome,
            });
            out.push(Output::Send { to, message });
        }
    }

    /// Handles the leader's answer to a proposal of this node. A rejection is certain only if the
    /// proposal was forwarded once: otherwise another leader may have appended it. In that case the
    /// node waits until there is room, or reports `Unknown` if this leader will never append the
    /// proposal.
    fn on_leader_answer(&mut self, key: Key, applied: Applied, out: &mut Vec<Output>) {
        let is_certain = self.pending.get(key).is_some_and(|it| it.tries == 1);
        let result = match applied.outcome {
            Err(Refused::Backlog) if !is_certain => return,
            Err(Refused::Backlog) => ProposalResult::Busy,
            Err(
                Refused::NeedsVoter { .. }
                | Refused::Level(_)
                | Refused::AddsRemoved { .. }
                | Refused::RemovesVoter
                | Refused::OutOfBounds,
            ) if !is_certain && applied.index == LogIndex(0) => ProposalResult::Unknown,
            Ok(_) | Err(_) => ProposalResult::Applied(applied),
        };
        self.end(key, result, out);
    }

    fn end(&mut self, key: Key, result: ProposalResult, out: &mut Vec<Output>) {
        if let Some(proposal) = self.pending.remove(key) {
            self.reply(&proposal, &result, out);
        }
    }

    /// Answers the tickets of a proposal that has left `pending`.
    fn reply(&mut self, proposal: &Proposal, mut result: &ProposalResult, out: &mut Vec<Output>) {
        // The host's machine replies when this node has the entry. The entry may arrive in a
        // snapshot, which holds only the last reply of each client. So the pool reserves the id
        // until then.
        let awaited = match result {
            ProposalResult::Applied(Applied {
                index,
                outcome: Ok(Effect::MachineCommandCommitted),
            }) => Some(*index).filter(|it| *it > self.state.applied()),
            ProposalResult::Applied(_) | ProposalResult::Unknown | ProposalResult::Busy => None,
        };
        self.last_awaited = self.last_awaited.max(awaited.unwrap_or_default());
        let is_of_pool = self.client_ids.give_back(proposal.envelope.client, awaited);
        // For an id of the pool, `Superseded` means that the outcome was evicted: it is unknown.
        if let ProposalResult::Applied(applied) = result
            && matches!(applied.outcome, Err(Refused::Superseded))
            && is_of_pool
        {
            result = &ProposalResult::Unknown;
        }
        if self.pending.len() == 0 {
            self.forward_timer.stop();
            self.give_up_timer.stop();
            self.answered_up_to = None;
        } else if !proposal.is_out_of_turn && matches!(result, ProposalResult::Applied(_)) {
            self.answered_up_to = self.answered_up_to.max(Some(proposal.give_up_at));
        }
        for &ticket in proposal.ticket.iter().chain(&proposal.repeated) {
            let result = result.clone();
            out.push(Output::Reply { ticket, result });
        }
    }
}

/// The result of a proposal that is refused before it gets an entry: its index is 0.
fn not_appended(refused: Refused) -> Applied {
    let (index, outcome) = (LogIndex(0), Err(refused));
    Applied { index, outcome }
}

/// Whether a command can have no effect after a pending one. Of two grants that expect the same
/// epoch of a role only the first succeeds, even if they name different holders.
fn is_redundant(command: &Command, pending: &Command) -> bool {
    if let Command::GrantRole { role, expected, .. } = command
        && let Command::GrantRole {
            role: other,
            expected: epoch,
            ..
        } = pending
    {
        return (role, expected) == (other, epoch);
    }
    command == pending
}

fn changes_drain(command: &Command) -> bool {
    use PlacementCommand::{Drain, EndDrain};
    matches!(command, Command::Placement(Drain { .. } | EndDrain { .. }))
}

#[cfg(test)]
mod tests {
    use core::assert_matches;

    use super::*;
    use crate::id::Peer;
    use crate::seed::{Seed, Stream};
    use crate::voters::VoterChange;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn control() -> Control {
        let config = Config {
            forward_interval: Duration::from_millis(100),
            proposal_timeout: Duration::from_secs(1),
            proposals_max: 2,
            ..Config::LAN
        };
        let random = Seed::from_number(1).stream(Stream::Control);
        Control::new(config, ME, State::default(), random)
    }

    fn step(control: &mut Control, millis: u64, input: Input) -> Vec<Output> {
        let mut out = Vec::new();
        control.step(Time::from_millis(millis), input, &mut out);
        out
    }

    fn envelope(request: u64) -> Envelope {
        let (client, request) = (ClientId(9), RequestId(request));
        Envelope {
            client,
            request,
            command: Command::Barrier,
        }
    }

    fn propose(ticket: u64, request: u64) -> Input {
        let Envelope {
            client,
            request,
            command,
        } = envelope(request);
        Input::Propose {
            ticket: Ticket(ticket),
            request: Some((client, request)),
            command,
        }
    }

    fn forward_to(to: NodeId, request: u64) -> Output {
        let message = Message::Forward(Forward {
            envelope: envelope(request).into(),
        });
        Output::Send { to, message }
    }

    fn commit(control: &mut Control, index: u64, envelope: &Envelope) -> Vec<Output> {
        let mut out = Vec::new();
        control.apply(LogIndex(index), Some(envelope), &mut out);
        out
    }

    fn append(envelope: Envelope, proposer: NodeId) -> Output {
        let envelope = Arc::new(envelope);
        Output::Append { envelope, proposer }
    }

    fn reply(ticket: u64, result: ProposalResult) -> Output {
        Output::Reply {
            ticket: Ticket(ticket),
            result,
        }
    }

    fn passed(index: u64) -> ProposalResult {
        ProposalResult::Applied(Applied {
            index: LogIndex(index),
            outcome: Ok(Effect::NoOp),
        })
    }

    #[test]
    fn proposal_is_forwarded_to_each_new_leader() {
        let mut control = control();
        assert_eq!(step(&mut control, 0, propose(1, 1)), []);
        let third = NodeId(3);
        assert_eq!(
            step(&mut control, 5, Input::Leader(Some(OTHER))),
            [forward_to(OTHER, 1)]
        );
        assert_eq!(step(&mut control, 6, Input::Leader(None)), []);
        assert_eq!(
            step(&mut control, 7, Input::Leader(Some(third))),
            [forward_to(third, 1)]
        );
        assert_eq!(
            step(&mut control, 107, Input::Tick),
            [forward_to(third, 1)],
            "until answered"
        );
        let out = commit(&mut control, 4, &envelope(1));
        assert_eq!(out, [reply(1, passed(4))], "answered by the log itself");
        assert_eq!(control.deadline(), None);
    }

    #[test]
    fn proposal_is_forwarded_again_over_a_new_connection_to_the_leader() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(OTHER)));
        step(&mut control, 0, propose(1, 1));
        assert_eq!(step(&mut control, 1, Input::Connected(NodeId(3))), []);
        let out = step(&mut control, 2, Input::Connected(OTHER));
        assert_eq!(out, [forward_to(OTHER, 1)]);

        let change = Input::Propose {
            ticket: Ticket(2),
            request: None,
            command: Command::ChangeVoters(VoterChange::add(NodeId(3))),
        };
        step(&mut control, 3, change);
        let out = step(&mut control, 4, Input::Connected(OTHER));
        assert_eq!(out, [], "a change of the voters waits for the timer");
    }

    #[test]
    fn client_id_is_not_reused_while_the_host_waits_for_the_reply_of_its_machine() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(OTHER)));
        let client_of_entry = |control: &mut Control, index| {
            let (ticket, request, command) = (Ticket(index), None, Command::Barrier);
            step(
                control,
                1,
                Input::Propose {
                    ticket,
                    request,
                    command,
                },
            );
            let (client, request, epoch) = control.pending.keys(|_| true)[0];
            let (index, outcome) = (LogIndex(index), Ok(Effect::MachineCommandCommitted));
            let message = Message::Answer(Answer {
                client,
                request,
                epoch,
                index,
                outcome,
            });
            step(
                control,
                1,
                Input::Received {
                    from: OTHER,
                    message,
                },
            );
            client
        };
        let first = client_of_entry(&mut control, 1);
        assert_ne!(client_of_entry(&mut control, 2), first);
        commit(&mut control, 1, &envelope(1));
        assert_eq!(client_of_entry(&mut control, 3), first);
    }

    #[test]
    fn waiting_proposals_are_forwarded_in_order_although_client_ids_are_reused() {
        let mut control = control();
        // The pool hands out the id that came back last, here the higher one.
        for (client, _) in [(); 2].map(|()| control.client_ids.take(LogIndex(0)).unwrap()) {
            control.client_ids.give_back(client, None);
        }
        let commands = [Command::Barrier, Command::AdmitNode { node: OTHER }];
        for (ticket, command) in (1..).map(Ticket).zip(commands.clone()) {
            let propose = Input::Propose {
                ticket,
                request: None,
                command,
            };
            assert_eq!(step(&mut control, 0, propose), []);
        }
        let out = step(&mut control, 5, Input::Leader(Some(OTHER)));
        let forwarded = out.iter().map(|output| {
            let Output::Send {
                message: Message::Forward(forward),
                ..
            } = output
            else {
                panic!("{output:?}");
            };
            forward.envelope.command.clone()
        });
        assert_eq!(forwarded.collect::<Vec<_>>(), commands);
    }

    #[test]
    fn waiting_proposals_are_forwarded_in_order_whatever_numbers_the_host_chose() {
        let mut control = control();
        step(&mut control, 0, propose(1, 5000));
        step(&mut control, 1, propose(2, 1));
        assert_eq!(
            step(&mut control, 5, Input::Leader(Some(OTHER))),
            [forward_to(OTHER, 5000), forward_to(OTHER, 1)]
        );
    }

    #[test]
    fn entry_that_waits_for_its_commit_is_counted_once_and_outlasts_its_timeout() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        step(&mut control, 0, propose(1, 1));
        for at in [100, 200, 1000] {
            step(&mut control, at, Input::Tick);
        }
        let is_retry = control.is_retry(ClientId(9), RequestId(1), Epoch(0));
        assert_eq!((control.stats().commands_forwarded, is_retry), (1, true));
    }

    #[test]
    fn large_proposal_is_forwarded_with_backoff_and_at_once_to_a_new_leader() {
        let write = Command::Write {
            role: RoleName::new("primary").unwrap(),
            epoch: Epoch(1),
            key: "k".into(),
            value: alloc::vec![0; 4097].into(),
        };
        let resolve = Command::Transactions(TransactionCommand::Resolve {
            epoch: Epoch(1),
            numbers: (0..1000).collect(),
            closes: false,
        });
        for command in [write, resolve] {
            let mut control = control();
            step(&mut control, 0, Input::Leader(Some(OTHER)));
            let large = Input::Propose {
                ticket: Ticket(1),
                request: None,
                command,
            };
            assert_eq!(step(&mut control, 0, large).len(), 1);
            let ticks = (100..1000).step_by(100);
            let repeated = ticks.filter(|at| !step(&mut control, *at, Input::Tick).is_empty());
            assert_eq!(repeated.collect::<Vec<_>>(), [200, 400, 800]);
            let out = step(&mut control, 950, Input::Leader(Some(NodeId(3))));
            assert_matches!(out[..], [Output::Send { to: NodeId(3), .. }]);
        }
    }

    #[test]
    fn leader_does_not_report_success_for_another_command_of_the_same_number() {
        let other = Envelope {
            command: Command::AdmitNode { node: OTHER },
            ..envelope(1)
        };
        // The entry is inherited from the last leader, or was forwarded by the same node before.
        for forwarded in [[other.clone(), other.clone()], [envelope(1), other]] {
            let mut control = control();
            step(&mut control, 0, Input::Leader(Some(ME)));
            for envelope in forwarded.map(Arc::new) {
                let (from, message) = (OTHER, Message::Forward(Forward { envelope }));
                step(&mut control, 0, Input::Received { from, message });
            }
            assert_eq!(commit(&mut control, 1, &envelope(1)), []);
        }
    }

    #[test]
    fn recovery_reports_that_placement_has_changed() {
        let command = Command::Recover {
            generation: crate::id::Generation(1),
        };
        let recover = Envelope {
            command,
            ..envelope(1)
        };
        assert_eq!(
            commit(&mut control(), 1, &recover),
            [Output::PlacementChanged]
        );
    }

    /// A follower that has forwarded 1000 proposals, ten in each millisecond.
    fn with_many_forwarded() -> Control {
        let mut control = control();
        control.config.proposals_max = 1000;
        step(&mut control, 0, Input::Leader(Some(OTHER)));
        for number in 0..1000 {
            assert_eq!(
                step(&mut control, number / 10, propose(number, number)).len(),
                1
            );
        }
        control
    }

    #[test]
    fn proposals_behind_answered_ones_are_not_repeated_until_a_later_one_is_answered() {
        let mut control = with_many_forwarded();
        let mut round = |at, answered: core::ops::Range<u64>| {
            for number in answered {
                commit(&mut control, number + 1, &envelope(number));
            }
            step(&mut control, at, Input::Tick).len()
        };
        assert_eq!(round(100, 0..0), 64);
        assert_eq!(round(200, 0..100), 64);
        assert_eq!(round(300, 100..200), 64);
        assert_eq!(round(400, 500..510), 300, "200 to 499 are lost");
    }

    #[test]
    fn answers_to_early_repetitions_do_not_delay_the_other_lost_proposals() {
        let mut control = with_many_forwarded();
        assert_eq!(step(&mut control, 100, Input::Tick).len(), 64);
        for number in 0..64 {
            commit(&mut control, number + 1, &envelope(number));
        }
        assert_eq!(step(&mut control, 200, Input::Tick).len(), 1000 - 64);
    }

    #[test]
    fn many_small_proposals_are_forwarded_with_backoff() {
        let mut control = with_many_forwarded();
        let repeated =
            [100, 200, 300, 400, 500].map(|at| step(&mut control, at, Input::Tick).len());
        assert_eq!(repeated, [64, 1000, 64, 1000, 64]);
    }

    #[test]
    fn leader_appends_a_repeated_forward_once_and_answers_it() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let forward = |request| Input::Received {
            from: OTHER,
            message: Message::Forward(Forward {
                envelope: envelope(request).into(),
            }),
        };
        assert_eq!(
            step(&mut control, 1, forward(1)),
            [append(envelope(1), OTHER)]
        );
        assert_eq!(step(&mut control, 2, forward(1)), []);
        let answer = Answer {
            client: ClientId(9),
            request: RequestId(1),
            epoch: Epoch(0),
            index: LogIndex(3),
            outcome: Ok(Effect::NoOp),
        };
        let message = Message::Answer(answer);
        let answered = [Output::Send { to: OTHER, message }];
        assert_eq!(commit(&mut control, 3, &envelope(1)), answered);
        let again = step(&mut control, 4, forward(1));
        assert_eq!(again, answered, "it is not appended again");
        step(&mut control, 4, forward(2));
        assert_eq!(
            step(&mut control, 5, Input::NotAppended(envelope(2).into())),
            []
        );
        assert_eq!(
            step(&mut control, 6, forward(2)),
            [append(envelope(2), OTHER)],
            "asked again"
        );
    }

    /// Two tries of request 1: under epoch 5, and under epoch 9 after that was granted.
    #[test]
    fn late_refusal_of_the_first_try_does_not_answer_a_retry_under_a_newer_epoch() {
        let envelope = |epoch| Envelope {
            command: Command::Write {
                role: RoleName::new("primary").unwrap(),
                epoch: Epoch(epoch),
                key: "k".into(),
                value: crate::payload::Payload::default(),
            },
            ..envelope(1)
        };
        let propose = |ticket, epoch| {
            let Envelope {
                client,
                request,
                command,
            } = envelope(epoch);
            Input::Propose {
                ticket: Ticket(ticket),
                request: Some((client, request)),
                command,
            }
        };
        let stale = || {
            Err(Refused::StaleEpoch {
                current: Epoch(9),
                holder: Some(OTHER),
            })
        };
        let refused = |index| {
            ProposalResult::Applied(Applied {
                index: LogIndex(index),
                outcome: stale(),
            })
        };
        let answer = |epoch, index, outcome| {
            Message::Answer(Answer {
                client: ClientId(9),
                request: RequestId(1),
                epoch: Epoch(epoch),
                index: LogIndex(index),
                outcome,
            })
        };

        // The node that asks: the leader's answer ends the try that it is for.
        let mut follower = control();
        step(&mut follower, 0, Input::Leader(Some(OTHER)));
        step(&mut follower, 1, propose(1, 5));
        let out = step(&mut follower, 2, propose(2, 9));
        assert_eq!(out.len(), 1, "the retry is forwarded, too: {out:?}");
        let (from, message) = (OTHER, answer(5, 10, stale()));
        let out = step(&mut follower, 3, Input::Received { from, message });
        assert_eq!(out, [reply(1, refused(10))]);
        let written = Ok(Effect::Written { version: 1 });
        let (from, message) = (OTHER, answer(9, 11, written.clone()));
        let out = step(&mut follower, 4, Input::Received { from, message });
        let result = ProposalResult::Applied(Applied {
            index: LogIndex(11),
            outcome: written,
        });
        assert_eq!(out, [reply(2, result)]);

        // The leader appends both tries, and tells each proposer what became of its own.
        let mut leader = control();
        step(&mut leader, 0, Input::Leader(Some(ME)));
        for (from, epoch) in [(OTHER, 5), (NodeId(3), 9)] {
            let appended = [append(envelope(epoch), from)];
            let envelope = Arc::new(envelope(epoch));
            let message = Message::Forward(Forward { envelope });
            let out = step(&mut leader, 1, Input::Received { from, message });
            assert_eq!(out, appended, "epoch {epoch}");
        }
        let out = commit(&mut leader, 10, &envelope(5));
        let (to, message) = (OTHER, answer(5, 10, Err(Refused::UnknownRole)));
        assert_eq!(out, [Output::Send { to, message }]);
    }

    #[test]
    fn answer_counts_only_from_the_leader_that_was_asked() {
        let mut control = control();
        let answer = |from| Input::Received {
            from: NodeId(from),
            message: Message::Answer(Answer {
                client: ClientId(9),
                request: RequestId(1),
                epoch: Epoch(0),
                index: LogIndex(3),
                outcome: Ok(Effect::NoOp),
            }),
        };
        step(&mut control, 0, propose(1, 1));
        assert_eq!(step(&mut control, 0, answer(2)), [], "never forwarded");
        step(&mut control, 1, Input::Leader(Some(OTHER)));
        assert_eq!(step(&mut control, 2, answer(3)), []);
        step(&mut control, 3, Input::Leader(None));
        let out = step(&mut control, 4, answer(OTHER.0));
        assert_eq!(out, [reply(1, passed(3))]);
    }

    #[test]
    fn refusal_of_a_forwarded_proposal_does_not_end_the_own_one_of_the_same_number() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        step(&mut control, 0, propose(1, 1));
        let envelope = Arc::new(envelope(1));
        step(&mut control, 0, Input::NotAppended(envelope.clone()));
        let forward = Forward {
            envelope: envelope.clone(),
        };
        let (from, message) = (OTHER, Message::Forward(forward));
        step(&mut control, 1, Input::Received { from, message });
        let refused = Refused::NeedsVoter { leader: ME };
        let out = step(&mut control, 1, Input::Refused { envelope, refused });
        let is_for_other = matches!(out[..], [Output::Send { to: OTHER, .. }]);
        assert!(is_for_other, "{out:?}");
        let out = step(&mut control, 100, Input::Tick);
        assert_eq!(out, [append(self::envelope(1), ME)]);
    }

    #[test]
    fn follower_ignores_forwarded_proposals() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(OTHER)));
        let message = Message::Forward(Forward {
            envelope: envelope(1).into(),
        });
        assert_eq!(
            step(
                &mut control,
                1,
                Input::Received {
                    from: NodeId(3),
                    message
                }
            ),
            []
        );
    }

    #[test]
    fn unanswered_proposal_ends_as_unknown_and_excess_ones_are_busy() {
        let mut control = control();
        step(&mut control, 0, propose(1, 1));
        step(&mut control, 0, propose(2, 2));
        assert_eq!(
            step(&mut control, 1, propose(3, 3)),
            [reply(3, ProposalResult::Busy)]
        );
        assert_eq!(
            step(&mut control, 2, propose(4, 2)),
            [],
            "a repetition joins the first"
        );
        let (peer, lease) = (Peer { node: ME, boot: 1 }, Duration::from_secs(3));
        let (from, buckets) = (peer, Vec::new());
        for command in [
            Command::Transactions(TransactionCommand::Resolve {
                epoch: Epoch(1),
                numbers: Vec::new(),
                closes: false,
            }),
            Command::Placement(PlacementCommand::SetLease { peer, lease }),
            Command::Placement(PlacementCommand::Drain { peer }),
            Command::Sessions(SessionCommand::Switchover { from, buckets }),
        ] {
            let internal = Input::Propose {
                ticket: Ticket(5),
                request: None,
                command,
            };
            assert_eq!(step(&mut control.clone(), 2, internal), [], "there is room");
        }
        let out = step(&mut control, 1000, Input::Tick);
        let unknown = |ticket| reply(ticket, ProposalResult::Unknown);
        assert_eq!(out, [unknown(1), unknown(2), unknown(4)]);
        assert_eq!(
            commit(&mut control, 1, &envelope(1)),
            [],
            "answered exactly once"
        );
    }

    #[test]
    fn proposal_rejected_by_a_full_leader_is_busy_unless_another_leader_may_have_it() {
        let refused = Refused::Backlog;
        let full = |request| Input::Refused {
            envelope: envelope(request).into(),
            refused: refused.clone(),
        };
        let reply_to = |request| {
            let answer = Answer {
                client: ClientId(9),
                request: RequestId(request),
                epoch: Epoch(0),
                index: LogIndex(0),
                outcome: Err(refused.clone()),
            };
            Message::Answer(answer)
        };
        let mut leader = control();
        step(&mut leader, 0, Input::Leader(Some(ME)));
        step(&mut leader, 1, propose(1, 1));
        assert_eq!(
            step(&mut leader, 1, full(1)),
            [reply(1, ProposalResult::Busy)]
        );
        let forward = Message::Forward(Forward {
            envelope: envelope(2).into(),
        });
        let (from, message) = (OTHER, forward);
        step(&mut leader, 2, Input::Received { from, message });
        let (to, message) = (OTHER, reply_to(2));
        assert_eq!(
            step(&mut leader, 2, full(2)),
            [Output::Send { to, message }]
        );

        let mut follower = control();
        step(&mut follower, 0, Input::Leader(Some(OTHER)));
        step(&mut follower, 1, propose(1, 1));
        step(&mut follower, 1, propose(2, 2));
        let (from, message) = (OTHER, reply_to(1));
        let out = step(&mut follower, 2, Input::Received { from, message });
        assert_eq!(out, [reply(1, ProposalResult::Busy)]);
        let from = NodeId(3);
        step(&mut follower, 3, Input::Leader(Some(from)));
        let message = reply_to(2);
        let out = step(&mut follower, 4, Input::Received { from, message });
        assert_eq!(out, [], "the first leader may have appended it");
        let out = commit(&mut follower, 7, &envelope(2));
        assert_eq!(out, [reply(2, passed(7))]);
    }

    #[test]
    fn proposal_that_is_too_large_for_its_second_leader_may_have_happened() {
        let (mut follower, from) = (control(), NodeId(3));
        step(&mut follower, 0, Input::Leader(Some(OTHER)));
        step(&mut follower, 1, propose(1, 1));
        step(&mut follower, 2, Input::Leader(Some(from)));
        let message = Message::Answer(Answer {
            client: ClientId(9),
            request: RequestId(1),
            epoch: Epoch(0),
            index: LogIndex(0),
            outcome: Err(Refused::OutOfBounds),
        });
        let out = step(&mut follower, 3, Input::Received { from, message });
        assert_eq!(out, [reply(1, ProposalResult::Unknown)]);
    }

    #[test]
    fn proposals_without_a_request_number_run_concurrently() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let mut appended = Vec::new();
        for ticket in 1..=2 {
            let command = Command::Barrier;
            let input = Input::Propose {
                ticket: Ticket(ticket),
                request: None,
                command,
            };
            let out = step(&mut control, 1, input);
            let [Output::Append { envelope, .. }] = &out[..] else {
                panic!("{out:?}")
            };
            appended.push(Envelope::clone(envelope));
        }
        // The later one is applied first, and neither supersedes the other.
        for (index, ticket) in [(1, 2), (2, 1)] {
            let out = commit(&mut control, index, &appended.pop().unwrap());
            assert_eq!(out, [reply(ticket, passed(index))]);
        }
    }

    /// A second entry would begin a change of the voters again.
    #[test]
    fn leader_appends_its_own_proposal_once_though_it_timed_out_and_is_repeated() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let out = step(&mut control, 0, propose(1, 1));
        assert_eq!(out, [append(envelope(1), ME)]);
        let forwarded = || Input::Received {
            from: OTHER,
            message: Message::Forward(Forward {
                envelope: envelope(1).into(),
            }),
        };
        assert_eq!(step(&mut control, 1, forwarded()), []);
        assert_eq!(step(&mut control, 500, Input::Tick), []);
        let out = step(&mut control, 1000, Input::Tick);
        assert_eq!(out, [reply(1, ProposalResult::Unknown)]);
        assert_eq!(step(&mut control, 1001, forwarded()), []);
        assert_eq!(step(&mut control, 1002, propose(2, 1)), []);
        let out = commit(&mut control, 4, &envelope(1));
        assert_eq!(out, [reply(2, passed(4))]);
    }

    #[test]
    fn other_command_under_the_number_of_a_pending_proposal_is_refused() {
        let mut control = control();
        step(&mut control, 0, propose(1, 1));
        let other = Input::Propose {
            ticket: Ticket(2),
            request: Some((ClientId(9), RequestId(1))),
            command: Command::AdmitNode { node: OTHER },
        };
        let (index, outcome) = (LogIndex(0), Err(Refused::Superseded));
        let refused = reply(2, ProposalResult::Applied(Applied { index, outcome }));
        assert_eq!(step(&mut control, 1, other), [refused]);
        assert_eq!(commit(&mut control, 4, &envelope(1)), [reply(1, passed(4))]);
    }

    #[test]
    fn proposal_whose_outcome_the_cluster_has_evicted_is_unknown() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let propose = Input::Propose {
            ticket: Ticket(1),
            request: None,
            command: Command::Barrier,
        };
        let [Output::Append { envelope, .. }] = &step(&mut control, 0, propose)[..] else {
            panic!("the leader appends it");
        };
        let (envelope, refused) = (envelope.clone(), Refused::Superseded);
        let out = step(&mut control, 1, Input::Refused { envelope, refused });
        assert_eq!(out, [reply(1, ProposalResult::Unknown)]);
    }

    #[test]
    fn each_proposal_times_out_at_its_own_moment() {
        let mut control = control();
        step(&mut control, 0, propose(1, 1));
        step(&mut control, 400, propose(2, 2));
        commit(&mut control, 1, &envelope(1));
        step(&mut control, 700, propose(3, 3));
        for (millis, tickets) in [(1000, &[][..]), (1399, &[]), (1400, &[2]), (1700, &[3])] {
            let unknown = tickets.iter().map(|it| reply(*it, ProposalResult::Unknown));
            let out = step(&mut control, millis, Input::Tick);
            assert_eq!(out, unknown.collect::<Vec<_>>(), "at {millis} ms");
        }
        assert_eq!(control.deadline(), None);
    }

    #[test]
    fn granted_role_is_reported() {
        let mut control = control();
        let role = RoleName::new("primary").unwrap();
        let holder = Peer { node: ME, boot: 1 };
        let command = Command::GrantRole {
            role: role.clone(),
            holder,
            expected: Epoch(0),
        };
        let envelope = Envelope {
            client: ClientId(1),
            request: RequestId(1),
            command,
        };
        let state = RoleState {
            epoch: Epoch(2),
            holder: Some(holder),
        };
        assert_eq!(
            commit(&mut control, 2, &envelope),
            [Output::RoleChanged { role, state }]
        );
    }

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
        let role_changed = Output::RoleChanged {
            role,
            state: granted,
        };
        let outcome = Ok(Effect::NoOp);
        let result = ProposalResult::Applied(Applied {
            index: LogIndex(2),
            outcome,
        });
        let answered = Output::Reply {
            ticket: Ticket(7),
            result,
        };
        assert_eq!(
            step(Input::Restored(state.clone().into())),
            [role_changed, answered]
        );
        assert_eq!(
            step(Input::Restored(state.clone().into())),
            [],
            "nothing new"
        );
        let (role, _) = state.roles.pop_first().unwrap();
        let deleted = Output::RoleChanged {
            role,
            state: state.absent_role(),
        };
        assert_eq!(step(Input::Restored(state.into())), [deleted]);
    }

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
            | Output::StrategySet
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
        assert_eq!(out, [], "not forwarded, and no reply");
        assert_eq!(control.deadline(), None);
        step(&mut control, 5, Input::Leader(Some(ME)));
        let again = propose_internally(&mut control, 6);
        assert_ne!(again, given, "another one");
    }

    #[test]
    fn internal_proposal_is_not_appended_again_while_its_commit_outlasts_the_timeout() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let appended = propose_internally(&mut control, 0);
        step(&mut control, 60_000, Input::Tick);
        assert_eq!(propose_internally(&mut control, 60_000), []);
        commit(&mut control, 1, &appended[0]);
        assert_eq!(propose_internally(&mut control, 60_001).len(), 1);
    }

    fn propose_barriers(control: &mut Control, count: u64) {
        for ticket in 1..=count {
            let input = Input::Propose {
                ticket: Ticket(ticket),
                request: None,
                command: Command::Barrier,
            };
            step(control, 1, input);
        }
    }

    #[test]
    fn largest_proposals_max_leaves_client_ids_for_internal_commands() {
        let mut control = control();
        control.config.proposals_max = 65_535;
        propose_barriers(&mut control, 65_535);
        assert!(control.client_ids.take(LogIndex(0)).is_some());
    }

    #[test]
    fn internal_proposal_is_appended_though_proposals_max_is_reached() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        propose_barriers(&mut control, 3);
        assert_eq!(control.pending.len(), control.config.proposals_max);
        assert_eq!(propose_internally(&mut control, 2).len(), 1);
    }

    /// The first one waits during a transfer of leadership, and placement chooses again.
    #[test]
    fn second_grant_of_the_same_epoch_is_not_proposed_while_the_first_is_pending() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let mut grant = |role, node, expected| {
            let command = Command::GrantRole {
                role: RoleName::new(role).unwrap(),
                holder: Peer { node, boot: 1 },
                expected: Epoch(expected),
            };
            step(&mut control, 1, Input::InternalProposal(command)).len()
        };
        assert_eq!([grant("a", ME, 5), grant("a", OTHER, 5)], [1, 0]);
        assert_eq!([grant("b", OTHER, 5), grant("a", OTHER, 6)], [1, 1]);
    }

    #[test]
    fn deferred_change_of_the_voters_is_not_retried_in_a_pause() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let change = Command::ChangeVoters(crate::voters::VoterChange::add(NodeId(7)));
        let out = step(&mut control, 1, Input::InternalProposal(change));
        let [
            Output::Append {
                envelope: deferred, ..
            },
        ] = &out[..]
        else {
            panic!("{out:?}");
        };
        step(&mut control, 1, Input::NotAppended(deferred.clone()));
        let lasts = Duration::from_secs(60);
        let command = Command::Placement(PlacementCommand::Pause { lasts });
        commit(
            &mut control,
            1,
            &Envelope {
                command,
                ..envelope(1)
            },
        );
        assert_eq!(step(&mut control, 101, Input::Tick), []);
    }

    /// Both changes together could add one voter too many.
    #[test]
    fn deferred_change_of_the_voters_is_not_retried_after_another_one() {
        let mut control = control();
        step(&mut control, 0, Input::Leader(Some(ME)));
        let add = |node| Command::ChangeVoters(VoterChange::add(NodeId(node)));
        for node in [7, 8] {
            let out = step(&mut control, 1, Input::InternalProposal(add(node)));
            let [.., Output::Append { envelope, .. }] = &out[..] else {
                panic!("{out:?}");
            };
            step(&mut control, 1, Input::NotAppended(envelope.clone()));
        }
        let out = step(&mut control, 101, Input::Tick);
        assert_matches!(&out[..], [Output::Append { envelope, .. }] if envelope.command == add(8));
    }

    #[test]
    fn proposals_that_waited_for_a_leader_leave_in_rounds_that_fit_a_link() {
        let random = Seed::from_number(1).stream(Stream::Control);
        let mut control = Control::new(Config::LAN, ME, State::default(), random);
        for nth in 0..2000 {
            let command = Command::Write {
                role: RoleName::new("primary").unwrap(),
                epoch: Epoch(1),
                key: "k".into(),
                value: alloc::vec![0; 16_000].into(),
            };
            let (ticket, request) = (Ticket(nth), Some((ClientId(nth + 1), RequestId(1))));
            step(
                &mut control,
                0,
                Input::Propose {
                    ticket,
                    request,
                    command,
                },
            );
        }
        let (mut out, mut millis) = (step(&mut control, 0, Input::Leader(Some(OTHER))), 0);
        let mut answered = 0;
        while !out.is_empty() {
            assert!(out.len() * 16_000 < 4 << 20, "{} at once", out.len());
            for output in out {
                let Output::Send {
                    message: Message::Forward(forward),
                    ..
                } = output
                else {
                    panic!("a proposal has timed out");
                };
                answered += 1;
                commit(&mut control, answered, &forward.envelope);
            }
            millis += 250;
            out = step(&mut control, millis, Input::Tick);
        }
        assert_eq!(answered, 2000);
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

    /// Raft appends nothing during a transfer of leadership, which may then fail.
    #[test]
    fn end_of_a_drain_does_not_overtake_the_drain() {
        let (mut control, peer) = (control(), Peer { node: ME, boot: 1 });
        let commands = [
            PlacementCommand::Drain { peer },
            PlacementCommand::EndDrain { peer },
        ];
        let [drain, end] = commands.map(Command::Placement);
        let appended = |control: &mut Control, ticket, command: &Command| {
            let input = Input::Propose {
                ticket: Ticket(ticket),
                request: None,
                command: command.clone(),
            };
            let out = step(control, ticket, input).into_iter();
            Vec::from_iter(out.map(|output| {
                let Output::Append { envelope, .. } = output else {
                    panic!("{output:?}");
                };
                envelope
            }))
        };
        step(&mut control, 0, Input::Leader(Some(ME)));
        let first = appended(&mut control, 1, &drain).remove(0);
        step(&mut control, 1, Input::NotAppended(first));
        let both = appended(&mut control, 2, &end);
        let both = Vec::from_iter(both.iter().map(|it| &it.command));
        assert_eq!(both, [&drain, &end]);
    }
}
