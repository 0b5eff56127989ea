//! The coordinator: asks for votes, has the log decide, and tells the participants.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::{AGAIN, Abort, COORDINATED_MAX, Logged, Message, Outcome, Output, Stats, Vote};
use crate::control::transactions::{Decision, NUMBERS_MAX};
use crate::control::{Effect, TransactionCommand, TransactionEffect, TransactionId};
use crate::id::{Epoch, NodeId, Peer, Ticket};
use crate::payload::Payload;
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// A participant that has not voted by then makes the transaction fail.
pub(super) const VOTE_MAX: Duration = Duration::from_secs(8);
/// Acknowledged decisions are forgotten in batches of this size. It is small, because a thousand
/// coordinators may share the room in the log's state.
const SETTLE_AFTER: u64 = 32;

/// A participant is told the end of a transaction less and less often, but at least this often.
const FINISH_PAUSE_MAX: Duration = Duration::from_secs(30);

type Operations = BTreeMap<Peer, Vec<Payload>>;

/// A transaction under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Running {
    ticket: Ticket,
    since: Time,
    /// Those that have not left.
    participants: BTreeMap<NodeId, ParticipantState>,
    phase: Phase,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ParticipantState {
    boot: u64,
    /// `None` once it has voted yes.
    operations: Option<Vec<Payload>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Votes are missing. With one participant from the beginning, that one decides.
    Preparing { is_alone: bool },
    /// The log is to commit it. It may have done so if it was asked before.
    Committing { is_repeated: bool },
    /// Participants are to confirm that they have finished.
    Finishing { commits: bool },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Coordinator {
    me: Peer,
    /// The epoch under which this node may commit, as far as it knows.
    epoch: Option<Epoch>,
    /// This node knows every unfinished transaction of this epoch and later ones.
    known_since: Option<Epoch>,
    /// Those before this one have ended, whether or not their answers are here.
    least_epoch: Epoch,
    /// The log is to give it one.
    is_opening: bool,
    /// When it asks again for one that it did not get.
    opening: Timer,
    /// Transactions that wait for an epoch.
    waiting: VecDeque<(Ticket, Operations)>,
    next: u64,
    settled: u64,
    running: BTreeMap<TransactionId, Running>,
    again: Timers<TransactionId>,
    stats: Stats,
}

impl Coordinator {
    pub(super) fn new(me: Peer) -> Coordinator {
        Coordinator {
            me,
            epoch: None,
            known_since: None,
            least_epoch: Epoch(0),
            is_opening: false,
            opening: Timer::stopped(),
            waiting: VecDeque::new(),
            next: 0,
            settled: 0,
            running: BTreeMap::new(),
            again: Timers::default(),
            stats: Stats::default(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Deadline> {
        let why = Wake::Transaction;
        Deadline::earliest(self.again.deadline(why), self.opening.deadline(why))
    }

    pub(super) fn stats(&self) -> Stats {
        self.stats
    }

    pub(super) fn on_begin(
        &mut self,
        now: Time,
        ticket: Ticket,
        operations: Operations,
        out: &mut Vec<Output>,
    ) {
        if operations.is_empty() {
            return self.reply(ticket, Outcome::Committed, out);
        }
        let is_finishing = |it: &&Running| matches!(it.phase, Phase::Finishing { .. });
        let finishing = self.running.values().filter(is_finishing).count();
        let undecided = self.running.len() - finishing + self.waiting.len();
        if undecided >= COORDINATED_MAX {
            return self.reply(ticket, Outcome::Busy, out);
        }
        if finishing >= COORDINATED_MAX {
            // Participants that do not answer will ask the log. It keeps the decisions of an epoch
            // that has ended.
            self.running.retain(|_, it| !is_finishing(&&*it));
            (self.epoch, self.known_since) = (None, None);
        }
        match self.epoch {
            Some(epoch) => self.start(now, epoch, ticket, operations, out),
            None => {
                self.waiting.push_back((ticket, operations));
                if !self.opening.is_set() {
                    self.open(out);
                }
            }
        }
    }

    fn open(&mut self, out: &mut Vec<Output>) {
        if !core::mem::replace(&mut self.is_opening, true) {
            let coordinator = self.me;
            out.push(Output::Propose(TransactionCommand::Open { coordinator }));
        }
    }

    pub(super) fn on_opened(&mut self, now: Time, outcome: Option<Logged>, out: &mut Vec<Output>) {
        self.is_opening = false;
        let epoch = match outcome {
            Some(Ok(Effect::Transactions(TransactionEffect::Opened { epoch }))) => Some(epoch),
            Some(_) | None => None,
        };
        let Some(epoch) = epoch.filter(|epoch| *epoch >= self.least_epoch) else {
            return self.opening.set(now + AGAIN);
        };
        (self.epoch, self.next, self.settled) = (Some(epoch), 0, 0);
        self.known_since.get_or_insert(epoch);
        for (ticket, operations) in core::mem::take(&mut self.waiting) {
            self.start(now, epoch, ticket, operations, out);
        }
    }

    /// The log has given this node a later epoch, or ended the one it has.
    pub(super) fn on_coordinators(&mut self, epochs: &[(Peer, Epoch)]) {
        let own = epochs.iter().filter(|(it, _)| it.node == self.me.node);
        self.least_epoch = own.fold(self.least_epoch, |least, (_, epoch)| least.max(*epoch));
        self.epoch = self.epoch.filter(|epoch| *epoch >= self.least_epoch);
    }

    fn start(
        &mut self,
        now: Time,
        epoch: Epoch,
        ticket: Ticket,
        operations: Operations,
        out: &mut Vec<Output>,
    ) {
        let number = self.next;
        self.next += 1;
        let part = |(peer, operations): (Peer, Vec<Payload>)| {
            let (boot, operations) = (peer.boot, Some(operations));
            (peer.node, ParticipantState { boot, operations })
        };
        let participants: BTreeMap<NodeId, ParticipantState> =
            operations.into_iter().map(part).collect();
        let is_alone = participants.len() == 1;
        let id = TransactionId { epoch, number };
        let running = Running {
            ticket,
            since: now,
            participants,
            phase: Phase::Preparing { is_alone },
        };
        self.running.insert(id, running);
        self.send(now, id, out);
    }

    /// Tells every participant what it has not answered yet. Those that have voted learn that this
    /// node lives, so that they do not ask the log.
    fn send(&mut self, now: Time, id: TransactionId, out: &mut Vec<Output>) {
        let Some(running) = self.running.get(&id) else {
            return;
        };
        let pause = match running.phase {
            // Who does not confirm the end is cut off or gone, and asks the log when it is back.
            Phase::Finishing { .. } => {
                (now.since(running.since) / 8).clamp(AGAIN, FINISH_PAUSE_MAX)
            }
            Phase::Preparing { .. } | Phase::Committing { .. } => AGAIN,
        };
        self.again.set(id, now + pause);
        for (to, part) in &running.participants {
            let message = match (running.phase, &part.operations) {
                (Phase::Preparing { is_alone }, operations) => Message::Prepare {
                    transaction: id,
                    coordinator: self.me,
                    boot: part.boot,
                    operations: operations.clone().unwrap_or_default(),
                    is_alone,
                },
                (Phase::Finishing { commits }, _) => Message::Finish {
                    transaction: id,
                    commits,
                },
                (Phase::Committing { .. }, _) => continue,
            };
            out.push(Output::Send { to: *to, message });
        }
        if let Phase::Committing { .. } = running.phase {
            self.commit(id, true, out);
        }
    }

    /// Has the log commit it, which answers in any case.
    fn commit(&mut self, transaction: TransactionId, is_repeated: bool, out: &mut Vec<Output>) {
        self.again.stop(&transaction);
        if let Some(running) = self.running.get_mut(&transaction) {
            running.phase = Phase::Committing { is_repeated };
        }
        out.push(Output::Propose(TransactionCommand::Commit { transaction }));
    }

    pub(super) fn on_vote(
        &mut self,
        now: Time,
        from: NodeId,
        id: TransactionId,
        vote: Vote,
        out: &mut Vec<Output>,
    ) {
        let running = self.running.get_mut(&id);
        let running = running.filter(|it| it.participants.contains_key(&from));
        let Some(running) = running else {
            return self.on_second_vote(from, id, &vote, out);
        };
        let Phase::Preparing { is_alone } = running.phase else {
            return;
        };
        let Some(part) = running.participants.get_mut(&from) else {
            return;
        };
        match vote {
            Vote::Yes => part.operations = None,
            Vote::ReadOnly => drop(running.participants.remove(&from)),
            Vote::No { why } => {
                // A lone one goes on refusing until it hears that this node knows.
                if !is_alone {
                    running.participants.remove(&from);
                }
                return self.abort(now, id, Abort::Refused { by: from, why }, out);
            }
        }
        if is_alone || running.participants.is_empty() {
            return self.finish(now, id, Outcome::Committed, out);
        }
        if running
            .participants
            .values()
            .all(|it| it.operations.is_none())
        {
            if mutant!(CommitsBeforeTheLog) {
                return self.finish(now, id, Outcome::Committed, out);
            }
            self.commit(id, false, out);
        }
    }

    /// This node has missed that its epoch is over.
    pub(super) fn on_epoch_over(
        &mut self,
        now: Time,
        from: NodeId,
        id: TransactionId,
        out: &mut Vec<Output>,
    ) {
        let running = self.running.get(&id);
        let running = running.filter(|it| it.participants.contains_key(&from));
        if running.is_some_and(|it| matches!(it.phase, Phase::Preparing { .. })) {
            self.epoch = self.epoch.filter(|epoch| *epoch != id.epoch);
            self.abort(now, id, Abort::Resolved, out);
        }
    }

    /// A participant that has left was asked again before its first answer was here, and says yes
    /// now. Its first answer counts, so it is to undo what it has prepared since.
    fn on_second_vote(
        &self,
        from: NodeId,
        transaction: TransactionId,
        vote: &Vote,
        out: &mut Vec<Output>,
    ) {
        let is_known = self
            .known_since
            .is_some_and(|since| transaction.epoch >= since);
        if *vote == Vote::Yes && is_known {
            let commits = false;
            let message = Message::Finish {
                transaction,
                commits,
            };
            out.push(Output::Send { to: from, message });
        }
    }

    /// The log has decided about a commit.
    pub(super) fn on_decided(
        &mut self,
        now: Time,
        id: TransactionId,
        outcome: Option<Logged>,
        out: &mut Vec<Output>,
    ) {
        let Some(Ok(Effect::Transactions(effect))) = outcome else {
            // It may be committed, or not: it is proposed again. There may be no room for it.
            self.settle(out);
            if self.running.contains_key(&id) {
                self.again.set(id, now + AGAIN);
            }
            return;
        };
        let TransactionEffect::Decided { decisions, is_open } = effect else {
            return;
        };
        if !is_open && self.epoch == Some(id.epoch) {
            self.epoch = None;
        }
        let phase = self.running.get(&id).map(|it| it.phase);
        let Some(Phase::Committing { is_repeated }) = phase else {
            return;
        };
        match decisions.first() {
            Some(Decision::Committed) => self.finish(now, id, Outcome::Committed, out),
            Some(Decision::Aborted) => self.abort(now, id, Abort::Resolved, out),
            // The log has never committed it.
            Some(_) if !is_repeated => self.abort(now, id, Abort::Resolved, out),
            // So long ago that even its participants have been told by others.
            Some(Decision::Forgotten | Decision::Unopened | Decision::Settled) => {
                if let Some(running) = self.running.get_mut(&id) {
                    running.participants.clear();
                }
                self.finish(now, id, Outcome::Unknown, out);
            }
            None => {}
        }
    }

    fn abort(&mut self, now: Time, id: TransactionId, why: Abort, out: &mut Vec<Output>) {
        self.finish(now, id, Outcome::Aborted { why }, out);
    }

    /// The transaction has ended: the host learns it, and the participants.
    fn finish(&mut self, now: Time, id: TransactionId, outcome: Outcome, out: &mut Vec<Output>) {
        let Some(running) = self.running.get_mut(&id) else {
            return;
        };
        let ticket = running.ticket;
        let commits = outcome == Outcome::Committed;
        running.phase = Phase::Finishing { commits };
        let is_over = running.participants.is_empty();
        self.reply(ticket, outcome, out);
        if is_over {
            return self.forget(id, out);
        }
        self.send(now, id, out);
    }

    pub(super) fn on_finished(&mut self, from: NodeId, id: TransactionId, out: &mut Vec<Output>) {
        let Some(running) = self.running.get_mut(&id) else {
            return;
        };
        if let Phase::Finishing { .. } = running.phase {
            running.participants.remove(&from);
            if running.participants.is_empty() {
                self.forget(id, out);
            }
        }
    }

    /// Everybody knows how it ended.
    fn forget(&mut self, id: TransactionId, out: &mut Vec<Output>) {
        self.running.remove(&id);
        self.again.stop(&id);
        if self.epoch == Some(id.epoch) {
            self.settle(out);
        }
    }

    /// Lets the log forget what everybody knows, now and then.
    fn settle(&mut self, out: &mut Vec<Output>) {
        let Some(epoch) = self.epoch else {
            return;
        };
        let own = self.running.iter().filter(|(id, _)| id.epoch == epoch);
        // The log never decides about one with a single participant, which may wait for long.
        let is_undecided = |it: &Running| match it.phase {
            Phase::Preparing { is_alone } => !is_alone,
            Phase::Committing { .. } => true,
            Phase::Finishing { .. } => false,
        };
        let mut undecided = own.clone().filter(|(_, it)| is_undecided(it));
        let before = undecided.next().map_or(self.next, |(id, _)| id.number);
        let too_many = own.clone().nth(NUMBERS_MAX);
        let before = too_many.map_or(before, |(id, _)| before.min(id.number));
        if before < self.settled + SETTLE_AFTER {
            return;
        }
        let except = own.map(|(id, _)| id.number).take_while(|it| *it < before);
        let except = except.collect();
        self.settled = before;
        out.push(Output::Propose(TransactionCommand::Settle {
            epoch,
            before,
            except,
        }));
    }

    /// A participant that has not voted will not. One that has asks the log when it is back.
    pub(super) fn on_gone(&mut self, now: Time, peer: Peer, out: &mut Vec<Output>) {
        let is_its = |it: &Peer| it.node == peer.node && it.boot <= peer.boot;
        let waiting = core::mem::take(&mut self.waiting).into_iter();
        let (hit, waiting): (VecDeque<_>, _) = waiting.partition(|(_, it)| it.keys().any(is_its));
        self.waiting = waiting;
        for (ticket, _) in hit {
            let why = Abort::Gone { node: peer.node };
            self.reply(ticket, Outcome::Aborted { why }, out);
        }
        let is_hit = |it: &Running| {
            let part = it.participants.get(&peer.node);
            let is_asked = part.is_some_and(|it| it.operations.is_some() && it.boot <= peer.boot);
            is_asked && matches!(it.phase, Phase::Preparing { .. })
        };
        let hit = self.running.iter().filter(|(_, it)| is_hit(it));
        let hit: Vec<(TransactionId, Phase)> = hit.map(|(id, it)| (*id, it.phase)).collect();
        for (id, phase) in hit {
            if phase == (Phase::Preparing { is_alone: true }) {
                // If it has prepared and not committed, it is to abort when it is back.
                self.finish(now, id, Outcome::Unknown, out);
            } else {
                self.abort(now, id, Abort::Gone { node: peer.node }, out);
            }
        }
    }

    pub(super) fn on_tick(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.opening.fire(now) && !self.waiting.is_empty() {
            self.open(out);
        }
        while let Some(id) = self.again.fire(now) {
            let Some(running) = self.running.get(&id) else {
                continue;
            };
            let is_late = running.phase == (Phase::Preparing { is_alone: false })
                && now >= running.since + VOTE_MAX;
            let mut parts = running.participants.iter();
            let missing = parts.find(|(_, it)| it.operations.is_some());
            match missing.map(|(node, _)| *node).filter(|_| is_late) {
                Some(node) => self.abort(now, id, Abort::Late { node }, out),
                None => self.send(now, id, out),
            }
        }
    }

    fn reply(&mut self, ticket: Ticket, outcome: Outcome, out: &mut Vec<Output>) {
        match outcome {
            Outcome::Committed => self.stats.committed += 1,
            Outcome::Aborted { .. } => self.stats.aborted += 1,
            Outcome::Unknown | Outcome::Busy => {}
        }
        out.push(Output::Reply { ticket, outcome });
    }
}
