//! The participant: has its host prepare, votes, and asks the log when the coordinator is silent.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::coordinator::VOTE_TIMEOUT;
use super::{Context, Logged, Message, Output, PREPARED_MAX, RETRANSMIT_INTERVAL, Vote};
use crate::control::transactions::{Decision, NUMBERS_MAX};
use crate::control::{Effect, TransactionCommand, TransactionEffect, TransactionId};
use crate::id::{Epoch, NodeId, Peer};
use crate::payload::Payload;
use crate::time::{Deadline, Time, Timer, Wake};

/// A participant that receives nothing from the coordinator for this long asks the log.
const IN_DOUBT_TIMEOUT: Duration = Duration::from_secs(3);

/// An ended transaction is forgotten after this long: its coordinator has stopped retransmitting.
const ENDED_RETENTION: Duration = Duration::from_hours(24);

/// Longer operations are confirmed when they arrive, so that they are not retransmitted even once.
const SHORT_BYTES_MAX: usize = 4096;

/// The longest reason of a refusal. A vote that does not fit in a message would never arrive.
const WHY_BYTES_MAX: usize = 4096;

/// A transaction that the host knows of.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Known {
    began: Time,
    /// `None` after a restart: the host does not keep it.
    coordinator: Option<Peer>,
    is_alone: bool,
    /// Why the host has refused it. A retransmitted `Prepare` gets the same refusal, or the host
    /// could commit what the coordinator reports as aborted.
    refused: Option<String>,
    /// Its outcome came from the log, not from its coordinator.
    is_resolved: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The host is preparing it. Its coordinator may have given it up meanwhile.
    Preparing { is_aborted: bool },
    /// The host has voted yes, and waits for the outcome.
    InDoubt {
        since: Time,
        /// When the log is asked; `None` while an answer is pending, and once the log has forgotten
        /// the transaction: then an operator must find out.
        ask_at: Option<Time>,
    },
    /// The host is carrying it out, or undoing it.
    Finishing { since: Time, commits: bool },
    /// The host has finished it, and its coordinator does not know. A retransmitted `Prepare` may
    /// still arrive, and must not make the host do the work again.
    Ended { since: Time },
}

impl Known {
    fn is_of_another(&self, node: NodeId) -> bool {
        self.coordinator.is_some_and(|it| it.node != node)
    }

    fn new(began: Time, coordinator: Option<Peer>, is_alone: bool, phase: Phase) -> Known {
        Known {
            began,
            coordinator,
            is_alone,
            refused: None,
            is_resolved: false,
            phase,
        }
    }

    /// If it is in doubt, the log is asked by `now`.
    fn expedite(&mut self, now: Time) {
        if let Phase::InDoubt { ask_at, .. } = &mut self.phase {
            *ask_at = ask_at.map(|at| at.min(now));
        }
    }

    /// Has the host carry it out, or undo it.
    fn finish(&mut self, cx: &mut Context, transaction: TransactionId, since: Time, commits: bool) {
        self.phase = Phase::Finishing { since, commits };
        cx.out.push(Output::Finish {
            transaction,
            commits,
        });
    }
}

/// The epochs of the coordinators, as far as the log is applied here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Epochs {
    /// No coordinator commits under an earlier epoch than this.
    by_node: BTreeMap<NodeId, Epoch>,
    last: Epoch,
}

impl Epochs {
    /// Whether a coordinator may commit under an epoch. The entry that opened it may not be applied
    /// here yet.
    fn can_commit(&self, coordinator: NodeId, epoch: Epoch) -> bool {
        epoch > self.last || self.by_node.get(&coordinator) == Some(&epoch)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Participant {
    /// The host has reported the transactions that it prepared before this boot.
    is_recovered: bool,
    known: BTreeMap<TransactionId, Known>,
    /// When the log is asked next.
    asking: Timer,
    /// The epochs for which a `Resolve` is pending. Their other transactions wait for the answer
    /// and then share one entry: without a leader, each would otherwise become an entry of its own.
    asked: BTreeSet<Epoch>,
    /// The coordinators of known transactions that are dead or have left.
    gone: BTreeSet<Peer>,
    epochs: Epochs,
}

impl Participant {
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.asking.deadline(Wake::Transaction)
    }

    pub(super) fn in_doubt(&self) -> impl Iterator<Item = (TransactionId, Time)> {
        self.known.iter().filter_map(|(id, it)| match it.phase {
            Phase::InDoubt { since, .. } | Phase::Finishing { since, .. } => Some((*id, since)),
            Phase::Preparing { .. } | Phase::Ended { .. } => None,
        })
    }

    pub(super) fn unfinished_since(&self) -> Option<Time> {
        self.oldest(|phase| !matches!(phase, Phase::Ended { .. }))
    }

    pub(super) fn preparing_since(&self) -> Option<Time> {
        self.oldest(|phase| matches!(phase, Phase::Preparing { .. }))
    }

    /// When the oldest transaction began whose phase `counts`.
    fn oldest(&self, counts: impl Fn(Phase) -> bool) -> Option<Time> {
        if !self.is_recovered {
            // The host may still report what an earlier boot has prepared.
            return Some(Time::ZERO);
        }
        let known = self.known.values().filter(|it| counts(it.phase));
        known.map(|it| it.began).min()
    }

    /// A transaction that was prepared before this boot is in doubt: its coordinator may have sent
    /// the outcome to the previous boot. The log is asked at once.
    pub(super) fn on_recovered(&mut self, cx: &mut Context, transactions: Vec<TransactionId>) {
        self.is_recovered = true;
        let (since, ask_at) = (cx.now, Some(cx.now));
        for id in transactions {
            let known = Known::new(Time::ZERO, None, false, Phase::InDoubt { since, ask_at });
            self.known.insert(id, known);
        }
        self.ask(cx);
    }

    pub(super) fn on_prepare(
        &mut self,
        cx: &mut Context,
        coordinator: Peer,
        transaction: TransactionId,
        operations: Vec<Payload>,
        is_alone: bool,
    ) {
        if !self.is_recovered {
            return;
        }
        // A coordinator that was cut off for long was taken for dead.
        self.gone.remove(&coordinator);
        // The check scans all transactions, and most `Prepare`s are retransmissions by then.
        let is_full = !self.known.contains_key(&transaction) && self.is_full_for(coordinator.node);
        let vote = match self.known.get_mut(&transaction) {
            // A member that lies can use an id before its epoch is opened.
            Some(known) if known.is_of_another(coordinator.node) && !operations.is_empty() => {
                let why = "another node has used its id there".into();
                Vote::No { why }
            }
            Some(known) if known.coordinator != Some(coordinator) => return,
            Some(known) => match &mut known.phase {
                // A vote was lost, or others are missing. The coordinator is alive, and will
                // decide.
                Phase::InDoubt { since, ask_at } => {
                    *ask_at =
                        ask_at.map(|_| (*since + VOTE_TIMEOUT).min(cx.now + IN_DOUBT_TIMEOUT));
                    Vote::Yes
                }
                Phase::Preparing { .. } => {
                    return cx.send(coordinator.node, Message::Preparing { transaction });
                }
                // Only a lone participant repeats its vote, and a yes only after its commit.
                Phase::Finishing { .. } | Phase::Ended { .. } if !is_alone => return,
                Phase::Finishing { .. } if known.refused.is_none() => return,
                Phase::Finishing { .. } | Phase::Ended { .. } => {
                    (known.refused.clone()).map_or(Vote::Yes, |why| Vote::No { why })
                }
            },
            None if operations.is_empty() => return,
            None if !self.epochs.can_commit(coordinator.node, transaction.epoch) => {
                return cx.send(coordinator.node, Message::EpochOver { transaction });
            }
            // The coordinator retransmits, and there may be room then.
            None if is_full && is_alone => return,
            None if is_full => Vote::No {
                why: "too many transactions are prepared there".into(),
            },
            None => {
                let phase = Phase::Preparing { is_aborted: false };
                let known = Known::new(cx.now, Some(coordinator), is_alone, phase);
                self.known.insert(transaction, known);
                if operations.iter().map(|it| it.len()).sum::<usize>() > SHORT_BYTES_MAX {
                    cx.send(coordinator.node, Message::Preparing { transaction });
                }
                return cx.out.push(Output::Prepare {
                    transaction,
                    operations,
                });
            }
        };
        cx.send_vote(coordinator, transaction, vote);
    }

    /// A coordinator may use as many slots of this participant as it leaves free. One that never
    /// finishes its transactions would otherwise keep all others out for [`ENDED_RETENTION`].
    fn is_full_for(&self, coordinator: NodeId) -> bool {
        let free = PREPARED_MAX.saturating_sub(self.known.len());
        let is_its = |known: &&Known| known.coordinator.is_some_and(|it| it.node == coordinator);
        self.known.len() >= free && self.known.values().filter(is_its).count() >= free
    }

    /// The host has prepared it, or cannot.
    pub(super) fn on_prepared(
        &mut self,
        cx: &mut Context,
        transaction: TransactionId,
        mut vote: Vote,
    ) {
        if let Vote::No { why } = &mut vote {
            why.truncate(why.floor_char_boundary(WHY_BYTES_MAX));
        }
        let Some(known) = self.known.get_mut(&transaction) else {
            return;
        };
        let (Phase::Preparing { is_aborted }, Some(coordinator)) = (known.phase, known.coordinator)
        else {
            return;
        };
        let since = cx.now;
        match &vote {
            Vote::Yes if is_aborted || known.is_alone => {
                return known.finish(cx, transaction, since, !is_aborted);
            }
            Vote::Yes => {
                let at = match self.gone.contains(&coordinator) {
                    true => since,
                    false => since + IN_DOUBT_TIMEOUT,
                };
                let ask_at = Some(at);
                known.phase = Phase::InDoubt { since, ask_at };
                self.asking.set_at_latest(at);
            }
            Vote::No { .. } | Vote::ReadOnly if is_aborted => {
                self.known.remove(&transaction);
                return cx.send(coordinator.node, Message::Finished { transaction });
            }
            // Asked again, the host might say yes, and commit after the caller has its answer.
            Vote::No { .. } | Vote::ReadOnly if known.is_alone => {
                if let Vote::No { why } = &vote {
                    known.refused = Some(why.clone());
                }
                known.phase = Phase::Ended { since };
                self.asking.set_at_latest(since + ENDED_RETENTION);
            }
            Vote::No { .. } | Vote::ReadOnly => _ = self.known.remove(&transaction),
        }
        cx.send_vote(coordinator, transaction, vote);
    }

    /// The host has panicked in `prepare` and is rolling back. A sole participant votes no at once,
    /// because its coordinator has no vote timeout. Others vote no after the rollback, so that the
    /// log keeps the decision until then.
    pub(super) fn on_undoing(&mut self, cx: &mut Context, transaction: TransactionId, why: String) {
        if let Some(known) = self.known.get_mut(&transaction)
            && let (Phase::Preparing { .. }, Some(coordinator)) = (known.phase, known.coordinator)
        {
            let (since, commits) = (cx.now, false);
            known.phase = Phase::Finishing { since, commits };
            known.refused = Some(why.clone());
            if known.is_alone {
                cx.send_vote(coordinator, transaction, Vote::No { why });
            }
        }
    }

    /// Handles the outcome that the coordinator sends.
    pub(super) fn on_finish(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        transaction: TransactionId,
        commits: bool,
    ) {
        // Until the host has reported its prepared transactions, "unknown" would be a wrong answer.
        if !self.is_recovered {
            return;
        }
        let known = self.known.get_mut(&transaction);
        let Some(known) = known.filter(|it| !it.is_of_another(from)) else {
            // It was never prepared, or it is finished and the confirmation was lost.
            return cx.send(from, Message::Finished { transaction });
        };
        // After a restart this node does not know the coordinator, and asks the log.
        if known.coordinator.is_none() {
            return;
        }
        match known.phase {
            Phase::Preparing { ref mut is_aborted } => *is_aborted = !commits,
            Phase::InDoubt { since, .. } => known.finish(cx, transaction, since, commits),
            Phase::Finishing { .. } => {}
            Phase::Ended { .. } => {
                self.known.remove(&transaction);
                cx.send(from, Message::Finished { transaction });
            }
        }
    }

    /// The host has finished it.
    pub(super) fn on_host_finished(&mut self, cx: &mut Context, transaction: TransactionId) {
        let Some(known) = self.known.get_mut(&transaction) else {
            return;
        };
        let Phase::Finishing { commits, .. } = known.phase else {
            return;
        };
        known.phase = Phase::Ended { since: cx.now };
        match known.coordinator {
            Some(coordinator) if known.is_alone && commits => {
                cx.send_vote(coordinator, transaction, Vote::Yes);
                self.asking.set_at_latest(cx.now + ENDED_RETENTION);
            }
            // Its coordinator, if it lives, retransmits `Finish` until that is confirmed.
            Some(_) if known.is_resolved || known.is_alone && known.refused.is_some() => {
                self.asking.set_at_latest(cx.now + ENDED_RETENTION);
            }
            Some(coordinator) => {
                if let Some(why) = self.known.remove(&transaction).and_then(|it| it.refused) {
                    cx.send_vote(coordinator, transaction, Vote::No { why });
                }
                cx.send(coordinator.node, Message::Finished { transaction });
            }
            None => _ = self.known.remove(&transaction),
        }
    }

    /// Epochs have begun or ended. Transactions in doubt under earlier epochs are decided, so the
    /// log is asked now, before it can forget the decisions.
    pub(super) fn on_coordinators(&mut self, cx: &mut Context, opened: &[(Peer, Epoch)]) {
        let mut boots = BTreeMap::new();
        for (coordinator, epoch) in opened {
            let least = self.epochs.by_node.entry(coordinator.node).or_default();
            *least = (*least).max(*epoch);
            self.epochs.last = self.epochs.last.max(*epoch);
            boots.insert(coordinator.node, coordinator.boot);
        }
        self.known.retain(|id, known| {
            let Some(Peer { node, boot }) = known.coordinator else {
                return true;
            };
            if !self.epochs.can_commit(node, id.epoch) {
                known.expedite(cx.now);
            }
            // A coordinator that has restarted retransmits nothing.
            let has_restarted = boots.get(&node).is_some_and(|latest| *latest > boot);
            !(has_restarted && matches!(known.phase, Phase::Ended { .. }))
        });
        self.ask(cx);
    }

    /// A coordinator is dead: the log is asked about its transactions now.
    pub(super) fn on_gone(&mut self, cx: &mut Context, peer: Peer) {
        // Members come and go without end, so only those that still matter are kept.
        let coordinators = self.known.values().filter_map(|it| it.coordinator);
        let gone = coordinators.filter(|it| *it == peer || self.gone.contains(it));
        self.gone = gone.collect();
        for known in self.known.values_mut() {
            if known.coordinator == Some(peer) {
                known.expedite(cx.now);
            }
        }
        self.ask(cx);
    }

    pub(super) fn on_tick(&mut self, cx: &mut Context) {
        if self.asking.fire(cx.now) {
            self.ask(cx);
        }
    }

    /// Asks the log about everything that has been in doubt for long enough, epoch by epoch.
    fn ask(&mut self, cx: &mut Context) {
        let now = cx.now;
        let is_stray =
            |phase| matches!(phase, Phase::Ended { since } if now >= since + ENDED_RETENTION);
        self.known.retain(|_, known| !is_stray(known.phase));
        let mut due: BTreeMap<Epoch, (Vec<u64>, bool)> = BTreeMap::new();
        for (id, known) in &mut self.known {
            if let Phase::InDoubt { ask_at, .. } = &mut known.phase
                && ask_at.is_some_and(|at| at <= now)
                && !self.asked.contains(&id.epoch)
            {
                let (numbers, closes) = due.entry(id.epoch).or_default();
                *closes |= known.coordinator.is_some_and(|it| self.gone.contains(&it));
                if numbers.len() < NUMBERS_MAX {
                    *ask_at = None;
                    numbers.push(id.number);
                }
            }
        }
        for (epoch, (numbers, closes)) in due {
            self.asked.insert(epoch);
            cx.propose(TransactionCommand::Resolve {
                epoch,
                numbers,
                closes,
            });
        }
        self.arm();
    }

    /// Sets the timer to the next `Resolve` or expiry. This scans all transactions, so a handler
    /// that adds one deadline only moves the timer up.
    fn arm(&mut self) {
        let next = |(id, known): (&TransactionId, &Known)| match known.phase {
            Phase::InDoubt { ask_at, .. } => ask_at.filter(|_| !self.asked.contains(&id.epoch)),
            Phase::Ended { since } => Some(since + ENDED_RETENTION),
            Phase::Preparing { .. } | Phase::Finishing { .. } => None,
        };
        match self.known.iter().filter_map(next).min() {
            Some(at) => self.asking.set(at),
            None => self.asking.stop(),
        }
    }

    /// Handles the log's decisions for a `Resolve`, or the lack of an answer.
    pub(super) fn on_resolved(
        &mut self,
        cx: &mut Context,
        epoch: Epoch,
        numbers: &[u64],
        outcome: Option<Logged>,
    ) {
        self.asked.remove(&epoch);
        let decisions = match outcome.and_then(Result::ok) {
            Some(Effect::Transactions(TransactionEffect::Decided { decisions, .. })) => decisions,
            Some(_) | None => Vec::new(),
        };
        for (index, &number) in numbers.iter().enumerate() {
            let id = TransactionId { epoch, number };
            let Some(known) = self.known.get_mut(&id) else {
                continue;
            };
            let Phase::InDoubt { since, ask_at } = &mut known.phase else {
                continue;
            };
            let commits = match decisions.get(index) {
                Some(Decision::Committed) => true,
                Some(Decision::Aborted) => false,
                // The log settles only what all participants have confirmed. This boot has not, so
                // the `Prepare` was repeated or forged.
                Some(Decision::Settled | Decision::Unopened) if known.coordinator.is_some() => {
                    false
                }
                // A restored host may hold a transaction that it has confirmed since, or one that
                // belongs to another log.
                Some(Decision::Settled | Decision::Unopened | Decision::Forgotten) => continue,
                None => {
                    *ask_at = Some(cx.now + RETRANSMIT_INTERVAL);
                    continue;
                }
            };
            let since = *since;
            known.is_resolved = true;
            cx.stats.recovered += 1;
            known.finish(cx, id, since, commits);
        }
        self.arm();
    }
}
