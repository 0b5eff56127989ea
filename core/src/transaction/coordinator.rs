//! The coordinator: asks for votes, has the log decide, and tells the participants.

use alloc::collections::btree_map::Range;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::{
    Abort, COORDINATED_MAX, Context, Logged, Message, Outcome, Output, RETRANSMIT_INTERVAL, Vote,
};
use crate::control::transactions::{Decision, NUMBERS_MAX};
use crate::control::{Effect, Refused, TransactionCommand, TransactionEffect, TransactionId};
use crate::id::{Epoch, NodeId, Peer, Ticket};
use crate::payload::Payload;
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// A participant that has not voted by then makes the transaction fail.
pub(super) const VOTE_TIMEOUT: Duration = Duration::from_secs(8);
/// Acknowledged decisions are forgotten in batches of this size. It is small, because a thousand
/// coordinators may share the room in the log's state.
const SETTLE_AFTER: u64 = 32;

/// A message whose answer has no timeout is retransmitted with a growing pause, up to this one.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Unconfirmed decisions that a coordinator keeps. One silent participant causes at most half of
/// them.
const FINISHING_MAX: usize = 4 * COORDINATED_MAX;

type Operations = BTreeMap<Peer, Vec<Payload>>;

/// A transaction under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Running {
    ticket: Ticket,
    since: Time,
    /// The participants that still take part.
    participants: BTreeMap<NodeId, ParticipantState>,
    phase: Phase,
}

impl Running {
    fn is_finishing(&self) -> bool {
        matches!(self.phase, Phase::Finishing { .. })
    }

    /// The log never decides a transaction with a single participant, which may wait for long.
    fn may_need_decision(&self) -> bool {
        !self.is_finishing() && self.phase != Phase::Preparing { is_alone: true }
    }

    /// The first participant that has not voted.
    fn missing_vote(&self) -> Option<NodeId> {
        let mut all = self.participants.iter();
        all.find_map(|(node, it)| it.operations.is_some().then_some(*node))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct ParticipantState {
    boot: u64,
    /// `None` once it has voted yes, or the transaction has ended.
    operations: Option<Vec<Payload>>,
    /// It has reported since the last `Prepare` that it has the operations.
    is_preparing: bool,
    /// How often the operations were sent.
    copies: u8,
    /// It has only read, but may have prepared another copy of the operations since. Its vote
    /// counts once it confirms that it holds nothing: otherwise the log would tell it to commit.
    is_dismissed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Votes are missing. If there was only one participant from the start, it decides alone.
    Preparing { is_alone: bool },
    /// The commit is proposed to the log. An earlier proposal may already have committed it.
    Committing { is_repeated: bool },
    /// Participants are to confirm that they have finished.
    Finishing { commits: bool },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Coordinator {
    /// The epoch under which this node may commit, as far as it knows.
    epoch: Option<Epoch>,
    /// This node knows every unfinished transaction of this epoch and later ones.
    known_since: Option<Epoch>,
    /// Earlier epochs have ended, even if the answer that opened one arrives only later.
    least_epoch: Epoch,
    /// A proposal to open an epoch is pending.
    is_opening: bool,
    /// When to retry after such a proposal has failed.
    opening: Timer,
    /// Transactions that wait for an epoch.
    waiting: Vec<(Ticket, Operations)>,
    /// The number of the next transaction of this epoch.
    next: u64,
    /// The log was asked to forget the decisions of this epoch below this number.
    settled: u64,
    running: BTreeMap<TransactionId, Running>,
    /// When each running transaction retransmits.
    again: Timers<TransactionId>,
    /// The live members that this node reaches neither directly nor through a relay.
    without_route: BTreeSet<NodeId>,
}

impl Coordinator {
    pub(super) fn deadline(&self) -> Option<Deadline> {
        let why = Wake::Transaction;
        Deadline::earliest(self.again.deadline(why), self.opening.deadline(why))
    }

    pub(super) fn on_tick(&mut self, cx: &mut Context) {
        if self.opening.fire(cx.now) && !self.waiting.is_empty() {
            self.open(cx);
        }
        while let Some(id) = self.again.fire(cx.now) {
            if let Some(running) = self.running.get(&id)
                && running.phase == (Phase::Preparing { is_alone: false })
                && cx.now >= running.since + VOTE_TIMEOUT
                && let Some(node) = running.missing_vote()
            {
                self.abort(cx, id, Abort::Late { node });
            } else {
                self.send(cx, id);
            }
        }
    }

    /// Retransmits what `node` has not answered. It fires the timers, because only they check
    /// [`VOTE_TIMEOUT`]: sending directly would reset them with each flap of the connection.
    pub(super) fn on_connected(&mut self, cx: &mut Context, node: NodeId) {
        for (id, running) in &self.running {
            let participant = running.participants.get(&node);
            if participant.is_some_and(|it| it.operations.is_some() || running.is_finishing()) {
                self.again.set(*id, cx.now);
            }
        }
        self.on_tick(cx);
    }

    pub(super) fn on_reachability(&mut self, node: NodeId, has_route: bool) {
        match has_route {
            true => self.without_route.remove(&node),
            false => self.without_route.insert(node),
        };
    }

    pub(super) fn on_begin(&mut self, cx: &mut Context, ticket: Ticket, operations: Operations) {
        if operations.is_empty() {
            return cx.reply(ticket, Outcome::Committed);
        }
        if self.abort_if_unreachable(cx, ticket, &operations) {
            return;
        }
        if !self.admit(cx.now, &operations) {
            return cx.reply(ticket, Outcome::Busy);
        }
        if let Some(epoch) = self.epoch {
            return self.start(cx, epoch, ticket, operations);
        }
        self.waiting.push((ticket, operations));
        if !self.opening.is_set() {
            self.open(cx);
        }
    }

    /// Aborts a transaction before it begins, if a participant has no route. The others would hold
    /// their locks until its vote times out.
    fn abort_if_unreachable(&self, cx: &mut Context, ticket: Ticket, all: &Operations) -> bool {
        let mut nodes = all.keys().map(|peer| peer.node);
        let Some(node) = nodes.find(|node| self.without_route.contains(node)) else {
            return false;
        };
        cx.out.push(Output::Dial(node));
        let why = Abort::Unreachable { node };
        cx.reply(ticket, Outcome::Aborted { why });
        true
    }

    /// Makes room for a new transaction; false if there is none.
    fn admit(&mut self, now: Time, operations: &Operations) -> bool {
        let all = self.running.len() + self.waiting.len();
        if all < COORDINATED_MAX {
            return true;
        }
        // The log would fill up, and then refuse commits while participants hold their locks. If
        // the stall lasts, a participant hangs, and new transactions use a new epoch.
        if let Some(since) = self.settle_stalled_since() {
            if now < since + VOTE_TIMEOUT {
                return false;
            }
            self.epoch = None;
        }
        let finishing = self.running.values().filter(|it| it.is_finishing()).count();
        let undecided = all - finishing;
        if undecided >= COORDINATED_MAX && undecided - self.exempt(operations) >= COORDINATED_MAX {
            return false;
        }
        if finishing >= COORDINATED_MAX {
            // More decisions for a silent participant would fill the log's state, which would then
            // forget the oldest: the commits that this participant has yet to learn.
            if operations.keys().any(|peer| self.is_silent(peer.node)) {
                return false;
            }
            self.make_room(finishing);
        }
        true
    }

    /// Whether many transactions have begun since the log could last forget decisions.
    fn has_unsettled_backlog(&self) -> bool {
        self.epoch.is_some() && self.next.saturating_sub(self.settled) >= 2 * NUMBERS_MAX as u64
    }

    /// `Settle` can skip only [`NUMBERS_MAX`] unfinished transactions. If one more causes a
    /// backlog, returns when that transaction began. Those that wait for votes or for the log end
    /// by themselves.
    fn settle_stalled_since(&self) -> Option<Time> {
        let epoch = self.epoch.filter(|_| self.has_unsettled_backlog())?;
        let oldest = self.running_in(epoch).map(|(_, it)| it);
        let mut stuck = oldest.take_while(|it| !it.may_need_decision());
        Some(stuck.nth(NUMBERS_MAX)?.since)
    }

    /// How many transactions do not count against a new one: those that wait for a lone participant
    /// which it does not name. They have no timeout, so one that hangs would stop all others.
    fn exempt(&self, operations: &Operations) -> usize {
        // More unfinished transactions would keep `Settle` stalled while the log fills up.
        if self.has_unsettled_backlog() {
            return 0;
        }
        let is_named = |node: &NodeId| operations.keys().any(|peer| peer.node == *node);
        let is_lone = |it: &&Running| it.phase == Phase::Preparing { is_alone: true };
        let lone = self.running.values().filter(is_lone);
        let elsewhere = lone.filter(|it| !it.participants.keys().any(is_named));
        elsewhere.take(COORDINATED_MAX).count()
    }

    /// Whether a participant has left too many decisions unconfirmed.
    fn is_silent(&self, node: NodeId) -> bool {
        let waits_for_it = |it: &&Running| it.is_finishing() && it.participants.contains_key(&node);
        self.running.values().filter(waits_for_it).count() >= COORDINATED_MAX
    }

    /// Ends the epoch if too many decisions are unconfirmed. The log keeps the decisions of an
    /// epoch that has ended.
    fn make_room(&mut self, finishing: usize) {
        if finishing >= FINISHING_MAX {
            // Participants that do not answer will ask the log.
            self.running.retain(|_, it| !it.is_finishing());
            (self.epoch, self.known_since) = (None, None);
        } else if let Some(epoch) = self.epoch
            && let own = self.running_in(epoch)
            && own.filter(|(_, it)| it.is_finishing()).count() >= NUMBERS_MAX
        {
            // `Settle` cannot name more exceptions, so the log could forget nothing later.
            self.epoch = None;
        }
    }

    fn running_in(&self, epoch: Epoch) -> Range<'_, TransactionId, Running> {
        let id = |number| TransactionId { epoch, number };
        self.running.range(id(0)..=id(u64::MAX))
    }

    fn open(&mut self, cx: &mut Context) {
        if !core::mem::replace(&mut self.is_opening, true) {
            cx.propose(TransactionCommand::Open { coordinator: cx.me });
        }
    }

    pub(super) fn on_opened(&mut self, cx: &mut Context, outcome: Option<Logged>) {
        self.is_opening = false;
        if let Some(Ok(Effect::Transactions(TransactionEffect::Opened { epoch }))) = outcome
            && epoch >= self.least_epoch
        {
            (self.epoch, self.next, self.settled) = (Some(epoch), 0, 0);
            self.known_since.get_or_insert(epoch);
            for (ticket, operations) in core::mem::take(&mut self.waiting) {
                if !self.abort_if_unreachable(cx, ticket, &operations) {
                    self.start(cx, epoch, ticket, operations);
                }
            }
        } else if outcome == Some(Err(Refused::Full)) {
            // Only the end of another coordinator makes room.
            for (ticket, _) in self.waiting.drain(..) {
                cx.reply(ticket, Outcome::Busy);
            }
        } else {
            self.opening.set(cx.now + RETRANSMIT_INTERVAL);
        }
    }

    /// The log has given this node a later epoch, or ended the one it has.
    pub(super) fn on_coordinators(&mut self, cx: &Context, epochs: &[(Peer, Epoch)]) {
        let own = epochs.iter().filter(|(it, _)| it.node == cx.me.node);
        self.least_epoch = own.fold(self.least_epoch, |least, (_, epoch)| least.max(*epoch));
        self.epoch.take_if(|epoch| *epoch < self.least_epoch);
    }

    fn start(&mut self, cx: &mut Context, epoch: Epoch, ticket: Ticket, operations: Operations) {
        let number = self.next;
        self.next += 1;
        let mut participants = BTreeMap::new();
        for (Peer { node, boot }, operations) in operations {
            let part = ParticipantState {
                boot,
                operations: Some(operations),
                ..ParticipantState::default()
            };
            participants.insert(node, part);
        }
        let is_alone = participants.len() == 1;
        let id = TransactionId { epoch, number };
        let running = Running {
            ticket,
            since: cx.now,
            participants,
            phase: Phase::Preparing { is_alone },
        };
        self.running.insert(id, running);
        self.send(cx, id);
    }

    /// Sends or retransmits what the phase waits for. Participants that have voted learn from it
    /// that this node is alive, so they do not ask the log.
    fn send(&mut self, cx: &mut Context, transaction: TransactionId) {
        let Some(running) = self.running.get_mut(&transaction) else {
            return;
        };
        let backoff = (cx.now.since(running.since) / 8).clamp(RETRANSMIT_INTERVAL, BACKOFF_MAX);
        match running.phase {
            Phase::Preparing { is_alone } => {
                let pause = match is_alone {
                    true => backoff,
                    false => RETRANSMIT_INTERVAL,
                };
                self.again.set(transaction, cx.now + pause);
                for (to, part) in &mut running.participants {
                    if part.is_dismissed {
                        send_finish(cx, *to, transaction, false);
                        continue;
                    }
                    // Copies of long operations would crowd out other transactions.
                    let has_them = core::mem::take(&mut part.is_preparing);
                    let operations = part.operations.as_ref().filter(|_| !has_them);
                    part.copies = part.copies.saturating_add(operations.is_some().into());
                    let prepare = Message::Prepare {
                        transaction,
                        coordinator: cx.me,
                        boot: part.boot,
                        operations: operations.cloned().unwrap_or_default(),
                        is_alone,
                    };
                    cx.send(*to, prepare);
                }
            }
            // A proposal is always answered, so it needs no timer.
            Phase::Committing { .. } => {
                running.phase = Phase::Committing { is_repeated: true };
                cx.propose(TransactionCommand::Commit { transaction });
            }
            // A silent participant is cut off or gone, and asks the log when it is back.
            Phase::Finishing { commits } => {
                self.again.set(transaction, cx.now + backoff);
                for to in running.participants.keys() {
                    send_finish(cx, *to, transaction, commits);
                }
            }
        }
    }

    pub(super) fn on_preparing(&mut self, from: NodeId, id: TransactionId) {
        let running = self.running.get_mut(&id);
        if let Some(participant) = running.and_then(|it| it.participants.get_mut(&from)) {
            participant.is_preparing = true;
        }
    }

    pub(super) fn on_vote(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        id: TransactionId,
        vote: Vote,
    ) {
        let running = self.running.get_mut(&id);
        let Some(running) = running.filter(|it| it.participants.contains_key(&from)) else {
            // A participant that has left got a retransmission and says yes now. Its first vote
            // counts, so it must undo what it has prepared since.
            if vote == Vote::Yes && self.known_since.is_some_and(|since| id.epoch >= since) {
                send_finish(cx, from, id, false);
            }
            return;
        };
        let Phase::Preparing { is_alone } = running.phase else {
            return;
        };
        let participants = &mut running.participants;
        let Some(part) = participants.get_mut(&from).filter(|it| !it.is_dismissed) else {
            return;
        };
        match vote {
            Vote::Yes => part.operations = None,
            // A lone participant remembers its vote until it learns that the vote has arrived.
            Vote::ReadOnly if is_alone => {}
            Vote::ReadOnly if part.copies > 1 && part.operations.is_some() => {
                part.is_dismissed = true;
                return send_finish(cx, from, id, false);
            }
            Vote::ReadOnly => _ = participants.remove(&from),
            Vote::No { why } => {
                // A lone participant keeps refusing until it learns that its vote has arrived.
                if !is_alone {
                    participants.remove(&from);
                }
                return self.abort(cx, id, Abort::Refused { by: from, why });
            }
        }
        match is_alone {
            true => self.finish(cx, id, Outcome::Committed),
            false => self.commit_if_all_voted(cx, id),
        }
    }

    fn commit_if_all_voted(&mut self, cx: &mut Context, id: TransactionId) {
        let Some(running) = self.running.get_mut(&id) else {
            return;
        };
        if running.participants.is_empty() {
            self.finish(cx, id, Outcome::Committed);
        } else if running.missing_vote().is_none() {
            self.again.stop(&id);
            running.phase = Phase::Committing { is_repeated: false };
            cx.propose(TransactionCommand::Commit { transaction: id });
        }
    }

    /// This node has missed that its epoch is over.
    pub(super) fn on_epoch_over(&mut self, cx: &mut Context, from: NodeId, id: TransactionId) {
        if let Some(running) = self.running.get(&id)
            && let Phase::Preparing { .. } = running.phase
            && running.participants.contains_key(&from)
        {
            self.epoch.take_if(|epoch| *epoch == id.epoch);
            self.abort(cx, id, Abort::Resolved);
        }
    }

    /// The log has decided about a commit.
    pub(super) fn on_decided(
        &mut self,
        cx: &mut Context,
        id: TransactionId,
        outcome: Option<Logged>,
    ) {
        let Some(Ok(Effect::Transactions(effect))) = outcome else {
            match outcome == Some(Err(Refused::Full)) {
                true => self.on_log_full(cx, id),
                false => self.settle(cx),
            }
            // The outcome is unknown, so the commit is proposed again.
            if self.running.contains_key(&id) {
                self.again.set(id, cx.now + RETRANSMIT_INTERVAL);
            }
            return;
        };
        let TransactionEffect::Decided { decisions, is_open } = effect else {
            return;
        };
        self.epoch.take_if(|epoch| !is_open && *epoch == id.epoch);
        if let Some(running) = self.running.get_mut(&id)
            && let Phase::Committing { is_repeated } = running.phase
            && let Some(decision) = decisions.first()
        {
            match decision {
                Decision::Committed => self.finish(cx, id, Outcome::Committed),
                // It ended so long ago that its participants already know the outcome.
                Decision::Forgotten | Decision::Unopened | Decision::Settled if is_repeated => {
                    running.participants.clear();
                    self.finish(cx, id, Outcome::Unknown);
                }
                // The log has never committed it.
                Decision::Aborted
                | Decision::Forgotten
                | Decision::Unopened
                | Decision::Settled => {
                    self.abort(cx, id, Abort::Resolved);
                }
            }
        }
    }

    fn abort(&mut self, cx: &mut Context, id: TransactionId, why: Abort) {
        self.finish(cx, id, Outcome::Aborted { why });
    }

    /// Tells the host and the participants how the transaction has ended.
    fn finish(&mut self, cx: &mut Context, id: TransactionId, outcome: Outcome) {
        let Some(running) = self.running.get_mut(&id) else {
            return;
        };
        let commits = outcome == Outcome::Committed;
        running.phase = Phase::Finishing { commits };
        // A silent participant may keep the transaction here for long.
        for part in running.participants.values_mut() {
            part.operations = None;
        }
        cx.reply(running.ticket, outcome);
        match running.participants.is_empty() {
            true => self.forget(cx, id),
            false => self.send(cx, id),
        }
    }

    pub(super) fn on_finished(&mut self, cx: &mut Context, from: NodeId, id: TransactionId) {
        let Some(running) = self.running.get_mut(&id) else {
            return;
        };
        if running.is_finishing() {
            running.participants.remove(&from);
            if running.participants.is_empty() {
                self.forget(cx, id);
            }
        } else if (running.participants.get(&from)).is_some_and(|it| it.is_dismissed) {
            running.participants.remove(&from);
            self.commit_if_all_voted(cx, id);
        }
    }

    /// All participants know how it ended.
    fn forget(&mut self, cx: &mut Context, id: TransactionId) {
        self.running.remove(&id);
        self.again.stop(&id);
        if self.epoch == Some(id.epoch) {
            self.settle(cx);
        }
    }

    /// Lets the log forget, in batches, the decisions that all participants know.
    fn settle(&mut self, cx: &mut Context) {
        let Some(epoch) = self.epoch else {
            return;
        };
        let mut own = self.running_in(epoch);
        let undecided = own.find(|(_, it)| it.may_need_decision());
        let before = undecided.map_or(self.next, |(id, _)| id.number);
        let least = self.settled + SETTLE_AFTER;
        if before >= least {
            self.propose_settle(cx, epoch, before, least);
        }
    }

    /// The log has no room for a commit. A `Settle` was lost, or a slow transaction holds back the
    /// decisions after it and would find no room itself. So this `Settle` goes past the slow ones.
    /// The log aborts them unless it has committed them, and reports that in the answer to their
    /// commit.
    fn on_log_full(&mut self, cx: &mut Context, id: TransactionId) {
        let own = self.running_in(id.epoch);
        let is_committing = |it: &Running| matches!(it.phase, Phase::Committing { .. });
        // One `Settle` serves all commits that were refused.
        let first = own.clone().find(|(_, it)| is_committing(it));
        if self.epoch != Some(id.epoch) || first.is_none_or(|(first, _)| *first != id) {
            return;
        }
        // Stop before the newest transactions that all still run: settling them frees nothing.
        let latest = own.rev().zip((0..self.next).rev());
        let latest = latest.take_while(|((id, _), number)| id.number == *number);
        let before = self.next - latest.count() as u64;
        self.propose_settle(cx, id.epoch, before, 0);
    }

    /// Settles as far towards `before` as one command can, if that reaches `least`.
    fn propose_settle(&mut self, cx: &mut Context, epoch: Epoch, before: u64, least: u64) {
        let numbers = self.running_in(epoch).map(|(id, _)| id.number);
        let too_many = numbers.clone().nth(NUMBERS_MAX);
        let before = too_many.map_or(before, |number| before.min(number));
        if before >= least {
            let except = numbers.take_while(|it| *it < before).collect();
            self.settled = self.settled.max(before);
            cx.propose(TransactionCommand::Settle {
                epoch,
                before,
                except,
            });
        }
    }

    /// A participant is gone. If it has not voted, it never will. If it has, it asks the log when
    /// it is back.
    pub(super) fn on_gone(&mut self, cx: &mut Context, peer: Peer) {
        let gone = || Abort::Gone { node: peer.node };
        let is_gone = |it: &Peer| it.node == peer.node && it.boot <= peer.boot;
        let needs_it = |(_, it): &mut (Ticket, Operations)| it.keys().any(is_gone);
        for (ticket, _) in self.waiting.extract_if(.., needs_it) {
            cx.reply(ticket, Outcome::Aborted { why: gone() });
        }
        let waits_for_it = self.running.iter().filter_map(|(id, running)| {
            let part = running.participants.get(&peer.node)?;
            (part.operations.is_some() && part.boot <= peer.boot).then_some((*id, running.phase))
        });
        for (id, phase) in waits_for_it.collect::<Vec<_>>() {
            match phase {
                // If it has prepared and not committed, it aborts when it is back.
                Phase::Preparing { is_alone: true } => self.finish(cx, id, Outcome::Unknown),
                Phase::Preparing { is_alone: false } => self.abort(cx, id, gone()),
                Phase::Committing { .. } | Phase::Finishing { .. } => {}
            }
        }
    }
}

fn send_finish(cx: &mut Context, to: NodeId, transaction: TransactionId, commits: bool) {
    let finish = Message::Finish {
        transaction,
        commits,
    };
    cx.send(to, finish);
}
