//! The participant: has its host prepare, votes, and asks the log when the coordinator is silent.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::coordinator::VOTE_MAX;
use super::{AGAIN, Logged, Message, Output, PREPARED_MAX, Vote};
use crate::control::transactions::{Decision, NUMBERS_MAX};
use crate::control::{Effect, Refused, TransactionCommand, TransactionEffect, TransactionId};
use crate::id::{Epoch, NodeId, Peer};
use crate::payload::Payload;
use crate::time::{Deadline, Time, Timer, Wake};

/// A participant that hears nothing for so long asks the log.
const DOUBT_MAX: Duration = Duration::from_secs(3);

/// A coordinator that stood still for longer does not repeat its question any more.
const STRAY_MAX: Duration = Duration::from_secs(24 * 3600);

/// A transaction that the host knows of.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Known {
    /// `None` after a restart: the host does not keep it.
    coordinator: Option<Peer>,
    is_alone: bool,
    /// Why the host has refused it. It may be asked again before its coordinator knows, and must
    /// not carry out then what is reported as aborted.
    refused: Option<String>,
    /// The log has said how it ended, not its coordinator.
    is_resolved: bool,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// The host is preparing it. Its coordinator may have given it up meanwhile.
    Preparing { is_aborted: bool },
    /// The host has said yes, and must hear how it ended.
    InDoubt {
        since: Time,
        /// When the log is asked; `None` while an answer is pending, and once the log has forgotten
        /// the transaction: then an operator must find out.
        ask_at: Option<Time>,
    },
    /// The host is carrying it out, or undoing it.
    Finishing { since: Time, commits: bool },
    /// The host has finished it, and its coordinator does not know. It may have asked again before
    /// that, and such a question must not have the host do everything once more.
    Ended { since: Time },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Participant {
    /// The host has said what it had prepared before it started.
    is_recovered: bool,
    known: BTreeMap<TransactionId, Known>,
    /// When the log is asked next.
    asking: Timer,
    /// This node may say that a coordinator is dead. The log refuses that to members without a
    /// vote.
    may_close: bool,
    gone: Vec<Peer>,
    /// No coordinator commits under an earlier epoch than this, as far as the log is applied here.
    epochs: BTreeMap<NodeId, Epoch>,
    /// The last one of all.
    last_epoch: Epoch,
    recovered: u64,
}

impl Participant {
    pub(super) fn new() -> Participant {
        Participant {
            is_recovered: false,
            known: BTreeMap::new(),
            asking: Timer::stopped(),
            may_close: true,
            gone: Vec::new(),
            epochs: BTreeMap::new(),
            last_epoch: Epoch(0),
            recovered: 0,
        }
    }

    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.asking.deadline(Wake::Transaction)
    }

    pub(super) fn recovered(&self) -> u64 {
        self.recovered
    }

    pub(super) fn in_doubt(&self) -> impl Iterator<Item = (TransactionId, Time)> {
        self.known
            .iter()
            .filter_map(|(id, known)| match known.phase {
                Phase::InDoubt { since, .. } | Phase::Finishing { since, .. } => Some((*id, since)),
                Phase::Preparing { .. } | Phase::Ended { .. } => None,
            })
    }

    /// What was prepared before the start is in doubt: its coordinator may have told the last boot
    /// how it ended. The log is asked at once.
    pub(super) fn on_recovered(
        &mut self,
        now: Time,
        transactions: Vec<TransactionId>,
        out: &mut Vec<Output>,
    ) {
        self.is_recovered = true;
        for id in transactions {
            let known = Known {
                coordinator: None,
                is_alone: false,
                refused: None,
                is_resolved: false,
                phase: Phase::InDoubt {
                    since: now,
                    ask_at: Some(now),
                },
            };
            self.known.insert(id, known);
        }
        self.ask(now, out);
    }

    pub(super) fn on_prepare(
        &mut self,
        now: Time,
        (coordinator, id): (Peer, TransactionId),
        operations: Vec<Payload>,
        is_alone: bool,
        out: &mut Vec<Output>,
    ) {
        if !self.is_recovered {
            return;
        }
        // Who was cut off for long was believed to be dead.
        self.gone.retain(|peer| *peer != coordinator);
        let is_full = self.is_full_for(coordinator.node);
        let can_commit = self.can_commit(coordinator.node, id.epoch);
        let known = self.known.get_mut(&id);
        if matches!(&known, Some(known) if known.coordinator != Some(coordinator)) {
            return;
        }
        let refused = known.as_ref().and_then(|it| it.refused.clone());
        let vote = match known.map(|known| &mut known.phase) {
            // A vote was lost, or others are missing. The coordinator lives, and decides in time.
            Some(Phase::InDoubt { since, ask_at }) => {
                let latest = *since + VOTE_MAX;
                *ask_at = ask_at.map(|_| latest.min(now + DOUBT_MAX));
                Vote::Yes
            }
            Some(Phase::Ended { .. }) if is_alone => {
                refused.map_or(Vote::Yes, |why| Vote::No { why })
            }
            Some(Phase::Preparing { .. } | Phase::Finishing { .. } | Phase::Ended { .. }) => return,
            None if operations.is_empty() => return,
            None if !can_commit => {
                let (to, message) = (coordinator.node, Message::EpochOver { transaction: id });
                return out.push(Output::Send { to, message });
            }
            // It is asked again, and may have room then.
            None if is_full && is_alone => return,
            None if is_full => Vote::No {
                why: "too many transactions are prepared there".into(),
            },
            None => {
                let known = Known {
                    coordinator: Some(coordinator),
                    is_alone,
                    refused: None,
                    is_resolved: false,
                    phase: Phase::Preparing { is_aborted: false },
                };
                self.known.insert(id, known);
                return out.push(Output::Prepare {
                    transaction: id,
                    operations,
                });
            }
        };
        out.push(voted(coordinator.node, id, vote));
    }

    /// A coordinator may hold as many places as it leaves free. One that never finishes its
    /// transactions would otherwise keep all others out for [`STRAY_MAX`].
    fn is_full_for(&self, coordinator: NodeId) -> bool {
        let free = PREPARED_MAX.saturating_sub(self.known.len());
        let is_its = |known: &&Known| known.coordinator.is_some_and(|it| it.node == coordinator);
        self.known.len() >= free && self.known.values().filter(is_its).count() >= free
    }

    /// The host has prepared it, or cannot.
    pub(super) fn on_prepared(
        &mut self,
        now: Time,
        id: TransactionId,
        vote: Vote,
        out: &mut Vec<Output>,
    ) {
        let Some(known) = self.known.get_mut(&id) else {
            return;
        };
        let (Phase::Preparing { is_aborted }, Some(coordinator)) = (known.phase, known.coordinator)
        else {
            return;
        };
        let is_alone = known.is_alone;
        if let (Vote::No { why }, true, false) = (&vote, is_alone, is_aborted) {
            known.refused = Some(why.clone());
            known.phase = Phase::Ended { since: now };
            out.push(voted(coordinator.node, id, vote));
            return self.arm();
        }
        if vote != Vote::Yes {
            self.known.remove(&id);
            return out.push(match is_aborted {
                true => finished(coordinator.node, id),
                false => voted(coordinator.node, id, vote),
            });
        }
        if is_aborted || is_alone {
            return self.finish(now, id, !is_aborted, out);
        }
        let is_gone = self.gone.contains(&coordinator);
        let ask_at = if is_gone { now } else { now + DOUBT_MAX };
        known.phase = Phase::InDoubt {
            since: now,
            ask_at: Some(ask_at),
        };
        out.push(voted(coordinator.node, id, vote));
        if self.deadline().is_none_or(|next| ask_at < next.at) {
            self.asking.set(ask_at);
        }
    }

    /// The coordinator says how it ended.
    pub(super) fn on_finish(
        &mut self,
        from: NodeId,
        id: TransactionId,
        commits: bool,
        out: &mut Vec<Output>,
    ) {
        // Before the host has said what it had prepared, "unknown" would be a wrong answer.
        if !self.is_recovered {
            return;
        }
        let Some(known) = self.known.get_mut(&id) else {
            // It was finished before, and the confirmation was lost.
            return out.push(finished(from, id));
        };
        // After a restart this node does not know the coordinator, and asks the log.
        if known.coordinator.is_none_or(|it| it.node != from) {
            return;
        }
        match &mut known.phase {
            Phase::Preparing { is_aborted } => *is_aborted = !commits,
            Phase::InDoubt { since, .. } => {
                let since = *since;
                self.finish(since, id, commits, out);
            }
            Phase::Finishing { .. } => {}
            Phase::Ended { .. } => {
                self.known.remove(&id);
                out.push(finished(from, id));
            }
        }
    }

    fn finish(&mut self, since: Time, id: TransactionId, commits: bool, out: &mut Vec<Output>) {
        if let Some(known) = self.known.get_mut(&id) {
            known.phase = Phase::Finishing { since, commits };
            out.push(Output::Finish {
                transaction: id,
                commits,
            });
        }
    }

    /// The host has finished it.
    pub(super) fn on_host_finished(&mut self, now: Time, id: TransactionId, out: &mut Vec<Output>) {
        let Some(known) = self.known.get_mut(&id) else {
            return;
        };
        let Phase::Finishing { commits, .. } = known.phase else {
            return;
        };
        match known.coordinator.map(|it| it.node) {
            Some(coordinator) if known.is_alone && commits => {
                known.phase = Phase::Ended { since: now };
                out.push(voted(coordinator, id, Vote::Yes));
                self.arm();
            }
            // Its coordinator, if it lives, says how it ended until that is confirmed.
            Some(_) if known.is_resolved => {
                known.phase = Phase::Ended { since: now };
                self.arm();
            }
            coordinator => {
                self.known.remove(&id);
                out.extend(coordinator.map(|to| finished(to, id)));
            }
        }
    }

    /// Whether a coordinator may commit transactions of this epoch, as far as is known here: the
    /// entry that gave it out may not be applied yet.
    fn can_commit(&self, coordinator: NodeId, epoch: Epoch) -> bool {
        epoch > self.last_epoch || self.epochs.get(&coordinator) == Some(&epoch)
    }

    /// Epochs have begun or ended. What was in doubt under earlier ones is decided: the log is
    /// asked now, before it can forget.
    pub(super) fn on_coordinators(
        &mut self,
        now: Time,
        opened: &[(Peer, Epoch)],
        out: &mut Vec<Output>,
    ) {
        for (coordinator, epoch) in opened {
            let last = self.epochs.entry(coordinator.node).or_default();
            *last = (*last).max(*epoch);
            self.last_epoch = self.last_epoch.max(*epoch);
        }
        // An earlier boot asks nothing any more.
        let boots: BTreeMap<NodeId, u64> =
            opened.iter().map(|(it, _)| (it.node, it.boot)).collect();
        self.known.retain(|_, known| {
            let by = known.coordinator;
            let later = by.and_then(|by| Some(*boots.get(&by.node)? > by.boot));
            later != Some(true) || !matches!(known.phase, Phase::Ended { .. })
        });
        let mut known = core::mem::take(&mut self.known);
        for (id, known) in &mut known {
            if let (Phase::InDoubt { ask_at, .. }, Some(by)) = (&mut known.phase, known.coordinator)
                && !self.can_commit(by.node, id.epoch)
            {
                *ask_at = ask_at.map(|at| at.min(now));
            }
        }
        self.known = known;
        self.ask(now, out);
    }

    /// A coordinator is dead: what it has not told is asked for now.
    pub(super) fn on_gone(&mut self, now: Time, peer: Peer, out: &mut Vec<Output>) {
        self.gone.retain(|other| other.node != peer.node);
        self.gone.push(peer);
        let is_its = |known: &Known| known.coordinator == Some(peer);
        for known in self.known.values_mut().filter(|known| is_its(known)) {
            if let Phase::InDoubt { ask_at, .. } = &mut known.phase {
                *ask_at = ask_at.map(|at| at.min(now));
            }
        }
        self.ask(now, out);
    }

    pub(super) fn on_tick(&mut self, now: Time, out: &mut Vec<Output>) {
        if self.asking.fire(now) {
            self.ask(now, out);
        }
    }

    /// Asks the log for everything that has been in doubt for long enough, coordinator by
    /// coordinator.
    fn ask(&mut self, now: Time, out: &mut Vec<Output>) {
        let is_stray = |phase| matches!(phase, Phase::Ended { since } if now >= since + STRAY_MAX);
        self.known.retain(|_, known| !is_stray(known.phase));
        let mut due: BTreeMap<Epoch, (Vec<u64>, bool)> = BTreeMap::new();
        for (id, known) in &mut self.known {
            let coordinator = known.coordinator;
            if let Phase::InDoubt { ask_at, .. } = &mut known.phase
                && ask_at.is_some_and(|at| at <= now)
            {
                let (numbers, closes) = due.entry(id.epoch).or_default();
                if numbers.len() < NUMBERS_MAX {
                    *ask_at = None;
                    numbers.push(id.number);
                }
                *closes |= coordinator.is_some_and(|it| self.gone.contains(&it));
            }
        }
        for (epoch, (numbers, closes)) in due {
            if mutant!(GuessesWhenInDoubt) {
                let ids = numbers.iter().map(|number| TransactionId {
                    epoch,
                    number: *number,
                });
                ids.for_each(|id| self.finish(now, id, false, out));
                continue;
            }
            out.push(Output::Propose(TransactionCommand::Resolve {
                epoch,
                numbers,
                closes: closes && self.may_close,
            }));
        }
        self.arm();
    }

    fn arm(&mut self) {
        let next = self.known.values().filter_map(|known| match known.phase {
            Phase::InDoubt { ask_at, .. } => ask_at,
            Phase::Ended { since } => Some(since + STRAY_MAX),
            Phase::Preparing { .. } | Phase::Finishing { .. } => None,
        });
        match next.min() {
            Some(at) => self.asking.set(at),
            None => self.asking.stop(),
        }
    }

    /// The log has said what became of transactions, or has not answered.
    pub(super) fn on_resolved(
        &mut self,
        now: Time,
        epoch: Epoch,
        numbers: &[u64],
        outcome: Option<Logged>,
        out: &mut Vec<Output>,
    ) {
        let decisions = match outcome {
            Some(Ok(Effect::Transactions(TransactionEffect::Decided { decisions, .. }))) => {
                decisions
            }
            Some(Err(Refused::NeedsVoter { .. })) => {
                self.may_close = false;
                Vec::new()
            }
            Some(_) | None => Vec::new(),
        };
        for (index, number) in numbers.iter().enumerate() {
            let number = *number;
            let id = TransactionId { epoch, number };
            let Some(Known {
                coordinator,
                phase: Phase::InDoubt { since, ask_at },
                is_resolved,
                ..
            }) = self.known.get_mut(&id)
            else {
                continue;
            };
            let commits = match decisions.get(index) {
                Some(Decision::Committed) => true,
                Some(Decision::Aborted) => false,
                // This process has confirmed nothing: it was asked once more, or by a liar.
                Some(Decision::Settled | Decision::Unopened) if coordinator.is_some() => false,
                // A host that was restored may hold what it has confirmed since, or what is of
                // another log.
                Some(Decision::Settled | Decision::Unopened | Decision::Forgotten) => continue,
                None => {
                    *ask_at = Some(now + AGAIN);
                    continue;
                }
            };
            let since = *since;
            *is_resolved = true;
            self.recovered += 1;
            self.finish(since, id, commits, out);
        }
        self.arm();
    }
}

fn voted(to: NodeId, transaction: TransactionId, vote: Vote) -> Output {
    let message = Message::Vote { transaction, vote };
    Output::Send { to, message }
}

fn finished(to: NodeId, transaction: TransactionId) -> Output {
    let message = Message::Finished { transaction };
    Output::Send { to, message }
}
