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
//! that refusal answers n1 alone; n2 goes on waiting until its own try is applied.
//!
//! * I1: every proposal is answered exactly once: applied, or `Unknown` after its timeout.
//! * I2: an answer tells what the log says, never that something was merely appended.
//!
//! Deliberately absent: reads through the log.

mod applying;
mod client_ids;
mod command;
mod internal_proposals;
mod machines;
mod message;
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

pub use command::{Command, Effect, Envelope, KEY_MAX, Outcome, Refused, VALUE_MAX};
pub use machines::{Guard, MACHINE_COMMAND_MAX, MACHINES_MAX, MachineCommand, Order};
pub use message::{Answer, Forward, Message};
pub use permission::may_propose;
pub use placement::{
    CREATED_ROLES_MAX, DRAINING_MAX, Placement, PlacementCommand, PlacementState, RestartEnd,
    RestartOrder, RestartPlan, RoleSpec,
};
use sessions::Bucket;
pub use sessions::{SessionCommand, SessionEffect};
pub use snapshot_item::SnapshotItem;
pub use state::{
    Applied, CLIENTS_MAX, REGISTERS_MAX, REMOVED_MAX, ROLES_MAX, Register, Remembered, RoleState,
    State,
};
pub use strategy::{Strategy, Weights};
pub use transactions::{TransactionCommand, TransactionEffect, TransactionId};

use crate::id::{ClientId, Epoch, LogIndex, NodeId, Peer, RequestId, RoleName, Ticket};
use crate::level::Level;
use crate::seed::Random;
use crate::settings::{ms, secs, settings};
use crate::time::{Deadline, Time, Timer, Wake};
use client_ids::ClientIdPool;
pub use client_ids::{may_use, outside_client};

/// Forwarded proposals a leader works on at a time; beyond that it stays silent and is asked again.
const FORWARDED_MAX: usize = 16 * 1024;

/// Questions about transactions in doubt for which there is room when others are `Busy`: those may
/// wait for a lock that such a transaction holds.
const RECOVERY_RESERVE: usize = 64;

settings! {
    /// Settings of proposals.
    pub struct Config in "control" {
        /// A proposal without an answer is forwarded to the leader again after this long.
        forward_interval: Duration = ms(250), wan secs(1); ms(10) => secs(60);
        /// A proposal without an answer after this long is answered with "unknown"; it may still
        /// take effect.
        proposal_timeout: Duration = secs(10), wan secs(30); ms(10) => secs(3600);
        /// Proposals of this node that may wait at a time.
        proposals_max: usize = 4096; 1 => 65_535;
        /// How long a node may act on a role after it last asked whether it still holds it; equal
        /// on all nodes. An exclusive role moves when its holder has not asked for this long and a
        /// tenth. Shorter moves it sooner, and a holder that is only slow loses it sooner.
        role_lease: Duration = secs(3), wan secs(10); ms(200) => secs(600);
    }
}

/// What the control plane is told.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// This node wants a command in the log.
    Propose {
        /// Under which the answer goes out.
        ticket: Ticket,
        /// The client and request of a host that retries by itself; otherwise this machine numbers
        /// it.
        request: Option<(ClientId, RequestId)>,
        /// The command.
        command: Command,
    },
    /// An internal proposal of the leader. Nobody waits for an answer, and the leader drops it when
    /// it steps down.
    InternalProposal(Command),
    /// A message of another node.
    Received {
        /// Who sent it.
        from: NodeId,
        /// What it says.
        message: Message,
    },
    /// Who leads, as far as is known.
    Leader(Option<NodeId>),
    /// Raft could not append this now; its proposer repeats it.
    NotAppended(Arc<Envelope>),
    /// Raft rejects this for good.
    Refused {
        /// What was proposed.
        envelope: Arc<Envelope>,
        /// Why not.
        refused: Refused,
    },
    /// A snapshot of the leader takes the place of the state.
    Restored(Box<State>),
}

/// What the control plane wants done, and the facts it has established.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Append to the log; this node believes to lead. May come to nothing.
    Append {
        /// The proposal.
        envelope: Arc<Envelope>,
        /// The node that forwarded it, or this node.
        proposer: NodeId,
    },
    /// Send to a node; may be lost.
    Send {
        /// To whom.
        to: NodeId,
        /// What.
        message: Message,
    },
    /// Answer a proposal of this node.
    Reply {
        /// Its ticket.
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
        /// Whose last request it is.
        client: ClientId,
        /// The command.
        command: MachineCommand,
    },
    /// The set of removed nodes has changed.
    RemovedChanged,
    /// This feature level is in force from here on.
    LevelRaised(Level),
    /// Requests are distributed in this way from here on.
    StrategySet(Strategy),
    /// These buckets of sessions have another owner or backup, or the cluster holds sessions now.
    BucketsChanged(Vec<(u16, Bucket)>),
    /// These processes commit transactions under no earlier epochs than these.
    Coordinators(Vec<(Peer, Epoch)>),
    /// What the log says about placement has changed.
    PlacementChanged,
}

/// How a proposal ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ProposalResult {
    /// It stands in the log.
    Applied {
        /// Where.
        index: LogIndex,
        /// What it did.
        outcome: Outcome,
    },
    /// No answer in time; it may still take effect.
    Unknown,
    /// Too many proposals wait, here or at the leader; it has no effect.
    Busy,
}

/// One try of a request: who asks, which request, and the epoch that its command names.
type Key = (ClientId, RequestId, Epoch);

fn key_of(envelope: &Envelope) -> Key {
    (envelope.client, envelope.request, envelope.command.epoch())
}

/// Counters; plain numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stats {
    /// Proposals of this node.
    pub proposed: u64,
    /// Times a proposal was forwarded to a leader.
    pub forwarded_count: u64,
    /// Proposals answered with "unknown".
    pub unknown: u64,
    /// Commands applied.
    pub applied: u64,
    /// Commands refused by the state, stale epochs among them.
    pub refused: u64,
}

/// A proposal of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Waiting {
    /// The tickets to answer; none for an internal proposal.
    ticket: Option<Ticket>,
    /// Those that asked for the same meanwhile.
    repeated: Vec<Ticket>,
    envelope: Arc<Envelope>,
    /// Times it was forwarded to a leader.
    tries: u64,
    /// When it is answered with "unknown".
    give_up_at: Time,
    /// This node leads, and has appended it.
    is_appended: bool,
}

impl Waiting {
    fn is_internal(&self) -> bool {
        self.ticket.is_none()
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
    waiting: BTreeMap<Key, Waiting>,
    /// None of them is given up before this fires.
    give_up_timer: Timer,
    forward_timer: Timer,
    /// What else this leader has appended and not yet applied, and who proposed it.
    forwarded: BTreeMap<Key, NodeId>,
    stats: Stats,
}

impl Control {
    /// A machine with the state of a snapshot, or with an empty one: the log behind it fills it.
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
            waiting: BTreeMap::new(),
            give_up_timer: Timer::stopped(),
            forward_timer: Timer::stopped(),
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
                self.on_propose(now, ticket, request, command, out);
            }
            Input::InternalProposal(command) => self.on_internal_proposal(now, command, out),
            Input::Received {
                from,
                message: Message::Forward(forward),
            } => {
                self.on_forward(from, forward, out);
            }
            Input::Received {
                from,
                message: Message::Answer(answer),
            } => {
                if self.last_leader == Some(from) {
                    let key = (answer.client, answer.request, answer.epoch);
                    self.on_leader_answer(key, answer.index, answer.outcome, out);
                }
            }
            Input::NotAppended(envelope) => {
                self.forwarded.remove(&key_of(&envelope));
                self.on_not_appended(key_of(&envelope));
            }
            Input::Refused { envelope, refused } => self.on_refused(&envelope, refused, out),
            Input::Leader(leader) => self.on_leader(now, leader, out),
            Input::Restored(state) => self.on_restored(*state, out),
        }
    }

    /// When to be stepped next.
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

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn on_tick(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.give_up_timer.fire(now) {
            self.give_up_late(now, out);
        }
        if self.forward_timer.fire(now) {
            self.forward_all(now, out);
        }
    }

    fn give_up_late(&mut self, now: Time, out: &mut Vec<Output>) {
        let late = self.waiting.iter().filter(|(_, it)| it.give_up_at <= now);
        for key in late.map(|(key, _)| *key).collect::<Vec<Key>>() {
            // Its entry may still commit: a repetition must not be appended again.
            if self.is_appended(key) {
                self.forwarded.insert(key, self.me);
            }
            self.stats.unknown += 1;
            self.end(key, ProposalResult::Unknown, out);
        }
        if let Some(next) = self.waiting.values().map(|it| it.give_up_at).min() {
            self.give_up_timer.set(next);
        }
    }

    fn on_propose(
        &mut self,
        now: Time,
        ticket: Ticket,
        request: Option<(ClientId, RequestId)>,
        command: Command,
        out: &mut Vec<Output>,
    ) {
        self.stats.proposed += 1;
        let epoch = command.epoch();
        let key = request.map(|(client, request)| (client, request, epoch));
        let remembered = request.and_then(|it| self.state.remembered(it, &command));
        if let Some((index, outcome)) = remembered {
            let result = ProposalResult::Applied { index, outcome };
            return out.push(Output::Reply { ticket, result });
        }
        let repeated = key.and_then(|key| self.waiting.get_mut(&key));
        if let Some(waiting) = repeated {
            if waiting.repeated.len() + 1 < self.config.proposals_max {
                waiting.repeated.push(ticket);
            } else {
                out.push(Output::Reply {
                    ticket,
                    result: ProposalResult::Busy,
                });
            }
            return;
        }
        self.propose(now, Some(ticket), request, command, out);
    }

    /// Stores a proposal and forwards it.
    fn propose(
        &mut self,
        now: Time,
        ticket: Option<Ticket>,
        request: Option<(ClientId, RequestId)>,
        command: Command,
        out: &mut Vec<Output>,
    ) {
        let is_recovery = matches!(
            command,
            Command::Transactions(TransactionCommand::Resolve { .. })
        );
        let reserve = if is_recovery { RECOVERY_RESERVE } else { 0 };
        // A crowd of callers must not delay the placement of roles.
        let is_internal = ticket.is_none();
        let room = is_internal || self.waiting.len() < self.config.proposals_max + reserve;
        let request = room.then(|| request.or_else(|| self.client_ids.take()));
        let Some((client, request)) = request.flatten() else {
            let busy = |ticket| Output::Reply {
                ticket,
                result: ProposalResult::Busy,
            };
            return out.extend(ticket.map(busy));
        };
        let envelope = Arc::new(Envelope {
            client,
            request,
            command,
        });
        let key = key_of(&envelope);
        let give_up_at = now + self.config.proposal_timeout;
        if self.waiting.is_empty() {
            self.forward_timer.set(now + self.config.forward_interval);
            self.give_up_timer.set(give_up_at);
        }
        let mut waiting = Waiting {
            ticket,
            repeated: Vec::new(),
            envelope,
            tries: 0,
            give_up_at,
            is_appended: false,
        };
        self.forward(key, &mut waiting, out);
        self.waiting.insert(key, waiting);
    }

    /// Only a leader appends; any other node ignores the proposal, and its proposer repeats it.
    /// What is done already need not be appended again, and a change of the voters must not be: it
    /// would take effect before the dedup table is asked.
    fn on_forward(&mut self, from: NodeId, forward: Forward, out: &mut Vec<Output>) {
        if self.leader != Some(self.me) {
            return;
        }
        let key = key_of(&forward.envelope);
        let request = (key.0, key.1);
        let repeated = self.state.repeated(request, &forward.envelope.command);
        if let Some((index, outcome)) = repeated {
            self.forwarded.insert(key, from);
            return self.answer(key, index, outcome, out);
        }
        // A repetition while the first is still in flight must not be appended again. The answer
        // goes to the first node alone: another one may have asked for something else.
        if self.forwarded.len() < FORWARDED_MAX && !self.is_appended(key) {
            self.forwarded.insert(key, from);
            if mutant!(AnswersWhenAppended) {
                out.push(self.premature_answer(from, key));
            }
            let (envelope, proposer) = (forward.envelope, from);
            out.push(Output::Append { envelope, proposer });
        }
    }

    /// Whether this leader has appended a proposal, and not yet applied it.
    fn is_appended(&self, key: Key) -> bool {
        self.forwarded.contains_key(&key) || self.waiting.get(&key).is_some_and(|it| it.is_appended)
    }

    fn on_not_appended(&mut self, key: Key) {
        if let Some(waiting) = self.waiting.get_mut(&key) {
            waiting.is_appended = false;
        }
    }

    /// The wrong answer of the mutant `answers-when-appended`.
    fn premature_answer(&self, to: NodeId, (client, request, epoch): Key) -> Output {
        let index = self.state.applied().next();
        let outcome = Ok(Effect::Written { version: 1 });
        let answer = Answer {
            client,
            request,
            epoch,
            index,
            outcome,
        };
        let message = Message::Answer(answer);
        Output::Send { to, message }
    }

    fn on_leader(&mut self, now: Time, leader: Option<NodeId>, out: &mut Vec<Output>) {
        if self.leader == leader {
            return;
        }
        self.leader = leader;
        self.last_leader = leader.or(self.last_leader);
        self.forwarded.clear();
        for waiting in self.waiting.values_mut() {
            waiting.is_appended = false;
        }
        self.drop_internal_proposals(leader, out);
        if leader.is_some() {
            self.forward_all(now, out);
        }
    }

    fn end(&mut self, key: Key, result: ProposalResult, out: &mut Vec<Output>) {
        if let Some(waiting) = self.waiting.remove(&key) {
            self.reply(waiting, result, out);
        }
    }

    /// Answers the tickets of a proposal that waits no longer.
    fn reply(&mut self, waiting: Waiting, result: ProposalResult, out: &mut Vec<Output>) {
        self.client_ids.give_back(waiting.envelope.client);
        if self.waiting.is_empty() {
            self.forward_timer.stop();
            self.give_up_timer.stop();
        }
        if result == ProposalResult::Unknown && mutant!(GivesUpSilently) {
            return;
        }
        let again = waiting.ticket.filter(|_| mutant!(AnswersTwice));
        let tickets = waiting.ticket.into_iter().chain(again);
        for ticket in tickets.chain(waiting.repeated) {
            let result = result.clone();
            out.push(Output::Reply { ticket, result });
        }
    }

    /// Repeats every unanswered proposal to the leader.
    fn forward_all(&mut self, now: Time, out: &mut Vec<Output>) {
        let mut all = core::mem::take(&mut self.waiting);
        for (key, waiting) in &mut all {
            self.forward(*key, waiting, out);
        }
        self.waiting = all;
        if !self.waiting.is_empty() {
            self.forward_timer.set(now + self.config.forward_interval);
        }
    }

    /// A leader does not repeat to itself what it has appended: its entries commit, or it stops
    /// leading and the next leader is asked.
    fn forward(&mut self, key: Key, waiting: &mut Waiting, out: &mut Vec<Output>) {
        let Some(leader) = self.leader else { return };
        self.stats.forwarded_count += 1;
        waiting.tries += 1;
        let envelope = waiting.envelope.clone();
        if leader != self.me {
            let message = Message::Forward(Forward { envelope });
            out.push(Output::Send {
                to: leader,
                message,
            });
        } else if !waiting.is_appended && !self.forwarded.contains_key(&key) {
            waiting.is_appended = true;
            let proposer = self.me;
            out.push(Output::Append { envelope, proposer });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Peer;
    use crate::seed::{Seed, Stream};

    pub(super) const ME: NodeId = NodeId(1);
    pub(super) const OTHER: NodeId = NodeId(2);

    pub(super) fn control() -> Control {
        let config = Config {
            forward_interval: Duration::from_millis(100),
            proposal_timeout: Duration::from_secs(1),
            proposals_max: 2,
            ..Config::LAN
        };
        let random = Seed::from_number(1).stream(Stream::Control);
        Control::new(config, ME, State::default(), random)
    }

    pub(super) fn step(control: &mut Control, millis: u64, input: Input) -> Vec<Output> {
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

    pub(super) fn append(envelope: Envelope, proposer: NodeId) -> Output {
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
        ProposalResult::Applied {
            index: LogIndex(index),
            outcome: Ok(Effect::Passed),
        }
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
            outcome: Ok(Effect::Passed),
        };
        let message = Message::Answer(answer);
        let answered = [Output::Send { to: OTHER, message }];
        assert_eq!(commit(&mut control, 3, &envelope(1)), answered);
        let again = step(&mut control, 4, forward(1));
        assert_eq!(again, answered, "what is done is not appended again");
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
        let refused = |index| ProposalResult::Applied {
            index: LogIndex(index),
            outcome: stale(),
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
        let result = ProposalResult::Applied {
            index: LogIndex(11),
            outcome: written,
        };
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
                outcome: Ok(Effect::Passed),
            }),
        };
        step(&mut control, 0, propose(1, 1));
        assert_eq!(step(&mut control, 0, answer(2)), [], "nobody was asked");
        step(&mut control, 1, Input::Leader(Some(OTHER)));
        assert_eq!(step(&mut control, 2, answer(3)), []);
        step(&mut control, 3, Input::Leader(None));
        let out = step(&mut control, 4, answer(OTHER.0));
        assert_eq!(out, [reply(1, passed(3))]);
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
        let in_doubt = Input::Propose {
            ticket: Ticket(5),
            request: None,
            command: Command::Transactions(TransactionCommand::Resolve {
                epoch: Epoch(1),
                numbers: Vec::new(),
                closes: false,
            }),
        };
        let mut recovering = control.clone();
        assert_eq!(step(&mut recovering, 2, in_doubt), [], "there is room");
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
        let told = |request| {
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
        let (to, message) = (OTHER, told(2));
        assert_eq!(
            step(&mut leader, 2, full(2)),
            [Output::Send { to, message }]
        );

        let mut follower = control();
        step(&mut follower, 0, Input::Leader(Some(OTHER)));
        step(&mut follower, 1, propose(1, 1));
        step(&mut follower, 1, propose(2, 2));
        let (from, message) = (OTHER, told(1));
        let out = step(&mut follower, 2, Input::Received { from, message });
        assert_eq!(out, [reply(1, ProposalResult::Busy)]);
        let from = NodeId(3);
        step(&mut follower, 3, Input::Leader(Some(from)));
        let message = told(2);
        let out = step(&mut follower, 4, Input::Received { from, message });
        assert_eq!(out, [], "the first leader may have appended it");
        let out = commit(&mut follower, 7, &envelope(2));
        assert_eq!(out, [reply(2, passed(7))]);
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
}
