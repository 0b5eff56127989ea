//! Coordinators of transactions, and what the log has decided about their transactions.
//!
//! A transaction is committed by the entry that commits it, and by nothing else. Its id holds the
//! epoch of its coordinator, so that one entry aborts all undecided transactions of a coordinator.
//!
//! Example: n1 opens an epoch with entry 12. Its transactions are `e12-0`, `e12-1` and so on. Entry
//! 13 commits `e12-0`. Then n1 dies while `e12-1` is undecided. A participant asks for `e12-1` and
//! closes the epoch with entry 15: aborted. The commit that n1 had sent before it died becomes
//! entry 16, finds the epoch closed, and changes nothing.
//!
//! * I1: the first decision in the log about a transaction is the only one.
//! * I2: a decision is dropped once all participants have acknowledged it, or to make room. A later
//!   request to commit gets the answer "forgotten", never "aborted". The state remembers the last
//!   aborted transactions of a node's latest epochs, because a participant that has refused can be
//!   asked again, prepare, and die. Of all ended epochs, only the latest 128 keep these.
//! * I3: no member can block the others by filling the state. The epochs of one node hold at most a
//!   share of all decisions. To make room, the epoch with the most aborted transactions ends, which
//!   makes those aborts implicit; then ended epochs are forgotten, the oldest first. To make room
//!   for a new epoch, the node with the most ended epochs loses its oldest; if no node has more
//!   than 16, the oldest of all is dropped.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Serialize};

use super::Command;
use super::command::Refused;
use crate::id::{Epoch, NodeId, Peer};

/// Coordinators the state holds. One that has ended makes room for a new one.
pub const COORDINATORS_MAX: usize = 1024;
/// Decisions the state holds, over all coordinators.
pub const DECISIONS_MAX: usize = 64 * 1024;
/// The decisions of one node. At this limit its coordinator waits for participants to acknowledge.
const SHARE_MAX: usize = DECISIONS_MAX / 4;
/// Acknowledged aborts that the state holds of one coordinator.
const ABORTED_MAX: usize = 4096;
/// How many of a node's latest epochs keep their aborts. Without this limit one node could fill a
/// quarter of the largest snapshot with them.
const EPOCHS_WITH_ABORTED: usize = 16;
/// How many ended epochs of all nodes keep their aborts. Nodes that are gone would otherwise fill
/// the snapshot, too.
const ENDED_WITH_ABORTED: usize = 128;
/// A node with more ended epochs than this loses them before other nodes do.
const USUAL_EPOCHS: usize = 16;
/// Transactions that one command names.
pub const NUMBERS_MAX: usize = 1024;

/// The id of a transaction, which is never reused. Shown as `e12-7`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TransactionId {
    /// The epoch of its coordinator.
    pub epoch: Epoch,
    /// Its number within that epoch.
    pub number: u64,
}

impl fmt::Display for TransactionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.epoch, self.number)
    }
}

/// The error for a text that is not a transaction id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a transaction is named like `e12-7`")]
pub struct NoTransactionId;

impl FromStr for TransactionId {
    type Err = NoTransactionId;

    fn from_str(text: &str) -> Result<TransactionId, NoTransactionId> {
        let parts = text.strip_prefix('e').and_then(|text| text.split_once('-'));
        let (epoch, number) = parts.ok_or(NoTransactionId)?;
        let parse = |text: &str| text.parse().map_err(|_| NoTransactionId);
        let (epoch, number) = (Epoch(parse(epoch)?), parse(number)?);
        Ok(TransactionId { epoch, number })
    }
}

/// A command of the log that decides transactions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TransactionCommand {
    /// A process begins to coordinate transactions. This aborts its node's undecided transactions.
    Open {
        /// The boot that gets the new epoch.
        coordinator: Peer,
    },
    /// Commit a transaction, unless it is decided otherwise.
    Commit {
        /// A transaction that all participants have prepared.
        transaction: TransactionId,
    },
    /// Abort those of these transactions that are undecided, and return the decision for each.
    Resolve {
        /// The epoch of their coordinator.
        epoch: Epoch,
        /// Their numbers within that epoch, at most [`NUMBERS_MAX`].
        numbers: Vec<u64>,
        /// The coordinator is dead: abort everything that it has not committed.
        closes: bool,
    },
    /// Forget the decisions that all participants have acknowledged.
    Settle {
        /// The coordinator's epoch.
        epoch: Epoch,
        /// All decisions before this number are acknowledged ...
        before: u64,
        /// ... except these, at most [`NUMBERS_MAX`].
        except: Vec<u64>,
    },
}

impl TransactionCommand {
    pub(super) fn is_within_bounds(&self) -> bool {
        match self {
            TransactionCommand::Open { .. } | TransactionCommand::Commit { .. } => true,
            TransactionCommand::Resolve { numbers, .. } => numbers.len() <= NUMBERS_MAX,
            TransactionCommand::Settle { before, except, .. } => {
                except.len() <= NUMBERS_MAX && except.iter().all(|number| number < before)
            }
        }
    }
}

/// The effect of a [`TransactionCommand`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum TransactionEffect {
    /// The process coordinates under this epoch.
    Opened {
        /// The log index of the entry.
        epoch: Epoch,
    },
    /// The decisions about the transactions, in the order of the command.
    Decided {
        /// The decisions in force.
        decisions: Vec<Decision>,
        /// The coordinator may still commit others.
        is_open: bool,
    },
    /// The decisions are forgotten.
    Settled,
}

/// The log's decision about a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Decision {
    /// It takes effect at all participants.
    Committed,
    /// It takes effect nowhere.
    Aborted,
    /// It was committed or aborted, but the state no longer holds the decision.
    Forgotten,
    /// The log has never opened its epoch, and so has never committed the transaction.
    Unopened,
    /// All its participants have confirmed how it ended, and the decision is forgotten.
    Settled,
}

/// A process that coordinates transactions, or did.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Coordinator {
    process: Peer,
    is_open: bool,
    /// Decisions before this number are acknowledged, unless they are held.
    settled: u64,
    /// The last acknowledged transactions that were aborted.
    aborted: BTreeSet<u64>,
    /// Which transactions are committed, and which are aborted by an entry.
    decisions: BTreeMap<u64, bool>,
}

impl Coordinator {
    /// `None` while it is undecided.
    fn decision(&self, number: u64) -> Option<Decision> {
        match self.decisions.get(&number) {
            Some(true) => Some(Decision::Committed),
            Some(false) => Some(Decision::Aborted),
            None if self.aborted.contains(&number) => Some(Decision::Aborted),
            None if number < self.settled => Some(Decision::Settled),
            None if self.is_open => None,
            None => Some(Decision::Aborted),
        }
    }

    /// Whether applying a log can produce this coordinator; validates a snapshot.
    pub(super) fn is_possible(&self, epoch: Epoch, applied: Epoch) -> bool {
        // A `Settle` may name transactions that no entry had decided.
        let decisions_max = DECISIONS_MAX + NUMBERS_MAX;
        let fits = self.decisions.len() <= decisions_max && self.aborted.len() <= ABORTED_MAX;
        epoch <= applied && fits
    }
}

/// All coordinators, by their epochs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Transactions {
    pub(super) coordinators: BTreeMap<Epoch, Coordinator>,
    /// The last epoch that was dropped with its decisions.
    pub(super) forgotten: Epoch,
}

impl Transactions {
    pub(super) fn apply(
        &mut self,
        entry: Epoch,
        command: &TransactionCommand,
    ) -> Result<TransactionEffect, Refused> {
        match command {
            TransactionCommand::Open { coordinator } => self.open(entry, *coordinator),
            TransactionCommand::Commit { transaction } => {
                let decision = self.decide(*transaction, Decision::Committed, &mut 0)?;
                Ok(self.decided(transaction.epoch, [decision].into()))
            }
            TransactionCommand::Resolve {
                epoch,
                numbers,
                closes,
            } => {
                let (epoch, mut room) = (*epoch, 0);
                if let Some(coordinator) = self.coordinators.get_mut(&epoch) {
                    coordinator.is_open &= !closes;
                }
                let ids = numbers
                    .iter()
                    .map(|&number| TransactionId { epoch, number });
                let decisions = ids.map(|id| self.decide(id, Decision::Aborted, &mut room));
                let decisions = decisions.collect::<Result<_, _>>()?;
                Ok(self.decided(epoch, decisions))
            }
            TransactionCommand::Settle {
                epoch,
                before,
                except,
            } => {
                self.settle(*epoch, *before, except);
                Ok(TransactionEffect::Settled)
            }
        }
    }

    /// The coordinator of an epoch, if the state still holds it.
    #[must_use]
    pub fn coordinator(&self, epoch: Epoch) -> Option<Peer> {
        self.coordinators.get(&epoch).map(|it| it.process)
    }

    /// All coordinators that are held, each with the least epoch under which it can still commit.
    pub fn coordinators(&self) -> impl Iterator<Item = (Peer, Epoch)> {
        let least = |epoch: &Epoch, is_open: bool| Epoch(epoch.0.saturating_add((!is_open).into()));
        let all = self.coordinators.iter();
        all.map(move |(epoch, it)| (it.process, least(epoch, it.is_open)))
    }

    /// The coordinators with an open epoch, if they are more than half of `COORDINATORS_MAX`.
    pub(crate) fn open_when_crowded(&self) -> impl Iterator<Item = (Peer, Epoch)> {
        let open = || self.coordinators.iter().filter(|(_, it)| it.is_open);
        let half = COORDINATORS_MAX / 2;
        let is_crowded = self.coordinators.len() > half && open().count() > half;
        let crowd = is_crowded.then(open).into_iter().flatten();
        crowd.map(|(epoch, it)| (it.process, *epoch))
    }

    /// Whether an epoch was forgotten with its decisions, or is older than a forgotten one and
    /// never existed.
    #[must_use]
    pub fn has_forgotten(&self, epoch: Epoch) -> bool {
        epoch <= self.forgotten && !self.coordinators.contains_key(&epoch)
    }

    /// Decisions held, over all coordinators.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        let all = self.coordinators.values();
        all.map(|it| it.decisions.len()).sum()
    }

    fn open(&mut self, epoch: Epoch, process: Peer) -> Result<TransactionEffect, Refused> {
        self.close(process.node);
        if self.coordinators.len() >= COORDINATORS_MAX {
            self.forget(self.oldest_ended().ok_or(Refused::Full)?);
        }
        let coordinator = Coordinator {
            process,
            is_open: true,
            settled: 0,
            aborted: BTreeSet::new(),
            decisions: BTreeMap::new(),
        };
        self.coordinators.insert(epoch, coordinator);
        Ok(TransactionEffect::Opened { epoch })
    }

    /// The coordinator whose open epoch this command closes, if any.
    #[inline]
    pub(super) fn ended_by(&self, command: &Command) -> Option<Peer> {
        if let Command::RemoveNode { node } = command {
            let open = self.coordinators.values().filter(|it| it.is_open);
            return open.map(|it| it.process).find(|it| it.node == *node);
        }
        let Command::Transactions(TransactionCommand::Resolve { epoch, closes, .. }) = command
        else {
            return None;
        };
        let coordinator = self.coordinators.get(epoch);
        let coordinator = coordinator.filter(|it| it.is_open && *closes);
        coordinator.map(|it| it.process)
    }

    /// Ends the epoch of a node.
    pub(super) fn close(&mut self, node: NodeId) {
        let own = self.coordinators.values_mut();
        own.filter(|it| it.process.node == node)
            .for_each(|it| it.is_open = false);
    }

    /// Commits or aborts a transaction, unless it is decided, and returns the decision in force.
    /// `room` is how many more decisions fit before the limits need another check.
    fn decide(
        &mut self,
        id: TransactionId,
        wanted: Decision,
        room: &mut usize,
    ) -> Result<Decision, Refused> {
        if let Some(decision) = self.decision(id) {
            return Ok(decision);
        }
        if *room == 0 {
            *room = self.make_room(id.epoch)?;
            // That may have ended its own epoch.
            if let Some(decision) = self.decision(id) {
                return Ok(decision);
            }
        }
        *room -= 1;
        if let Some(coordinator) = self.coordinators.get_mut(&id.epoch) {
            let commits = wanted == Decision::Committed;
            coordinator.decisions.insert(id.number, commits);
        }
        Ok(wanted)
    }

    /// `None` while it is undecided.
    fn decision(&self, id: TransactionId) -> Option<Decision> {
        match self.coordinators.get(&id.epoch) {
            Some(coordinator) => coordinator.decision(id.number),
            None if self.has_forgotten(id.epoch) => Some(Decision::Forgotten),
            None => Some(Decision::Unopened),
        }
    }

    fn decided(&self, epoch: Epoch, decisions: Vec<Decision>) -> TransactionEffect {
        let coordinator = self.coordinators.get(&epoch);
        TransactionEffect::Decided {
            decisions,
            is_open: coordinator.is_some_and(|it| it.is_open),
        }
    }

    fn settle(&mut self, epoch: Epoch, before: u64, except: &[u64]) {
        let coordinator = self.coordinators.get_mut(&epoch);
        let Some(coordinator) = coordinator.filter(|it| it.settled < before) else {
            return;
        };
        let except: BTreeSet<u64> = except.iter().copied().collect();
        let is_acknowledged = |number: &u64| *number < before && !except.contains(number);
        let first = before.saturating_sub(DECISIONS_MAX as u64);
        let latest = (first.max(coordinator.settled)..before).rev();
        let latest = latest.filter(is_acknowledged);
        let presumed = latest.filter(|number| !coordinator.decisions.contains_key(number));
        let presumed = presumed.take(ABORTED_MAX);
        let decided = coordinator.decisions.iter();
        let decided = decided.filter(|(_, commits)| !**commits);
        let aborted = presumed.chain(decided.map(|(number, _)| *number));
        coordinator.aborted.extend(aborted.filter(is_acknowledged));
        while coordinator.aborted.len() > ABORTED_MAX {
            coordinator.aborted.pop_first();
        }
        // A transaction that is neither acknowledged nor committed was aborted without an entry.
        for number in except.range(coordinator.settled..) {
            coordinator.decisions.entry(*number).or_insert(false);
        }
        coordinator.decisions.retain(|it, _| !is_acknowledged(it));
        coordinator.settled = before;
        // Both lists may have grown, and a node can have a thousand epochs.
        let node = coordinator.process.node;
        let latest_first = self.coordinators.values_mut().rev();
        let own = latest_first.filter(|it| it.process.node == node);
        own.skip(EPOCHS_WITH_ABORTED)
            .for_each(|it| it.aborted.clear());
        let latest_first = self.coordinators.values_mut().rev();
        let ended = latest_first.filter(|it| !it.is_open && !it.aborted.is_empty());
        (ended.skip(ENDED_WITH_ABORTED)).for_each(|it| it.aborted.clear());
        let _full = self.make_room(epoch);
    }

    /// Makes room for decisions about an epoch, and returns how many fit. If the node of that epoch
    /// holds its share, only that node loses decisions. An open epoch is never forgotten.
    fn make_room(&mut self, epoch: Epoch) -> Result<usize, Refused> {
        let node = self.coordinator(epoch).map(|it| it.node);
        loop {
            let (mut own, mut all) = (0, 0);
            for it in self.coordinators.values() {
                all += it.decisions.len();
                if Some(it.process.node) == node {
                    own += it.decisions.len();
                }
            }
            let room = SHARE_MAX.saturating_sub(own);
            let room = room.min(DECISIONS_MAX.saturating_sub(all));
            if room > 0 {
                return Ok(room);
            }
            let is_evictable = |it: &Coordinator| own < SHARE_MAX || Some(it.process.node) == node;
            let aborted = |it: &Coordinator| {
                let unsettled = it.decisions.range(it.settled..);
                unsettled.filter(|(_, commits)| !**commits).count()
            };
            // An ended epoch need not list its aborts: all that it has not committed is aborted.
            let all = self.coordinators.values_mut().filter(|it| is_evictable(it));
            let most = all.max_by_key(|it| aborted(it));
            if let Some(most) = most.filter(|it| aborted(it) > 0) {
                most.is_open = false;
                let settled = most.settled;
                let is_needed = |number: &u64, commits: &mut bool| *commits || *number < settled;
                most.decisions.retain(is_needed);
                continue;
            }
            let mut ended = self.coordinators.iter().filter(|(_, it)| !it.is_open);
            let oldest = ended.find(|(_, it)| is_evictable(it) && !it.decisions.is_empty());
            self.forget(*oldest.ok_or(Refused::Full)?.0);
        }
    }

    /// The oldest ended epoch of the node that has most of them.
    fn oldest_ended(&self) -> Option<Epoch> {
        let mut ended: BTreeMap<NodeId, (usize, Reverse<Epoch>)> = BTreeMap::new();
        for (epoch, it) in self.coordinators.iter().filter(|(_, it)| !it.is_open) {
            let of_node = ended.entry(it.process.node);
            of_node.or_insert((0, Reverse(*epoch))).0 += 1;
        }
        // Up to `USUAL_EPOCHS` only the age counts. Otherwise the single epochs of nodes
        // that are long gone would outlast a recent one.
        let rank = |(count, oldest): (usize, _)| (count.max(USUAL_EPOCHS), oldest);
        let first = ended.into_values().map(rank).max();
        first.map(|(_, Reverse(oldest))| oldest)
    }

    /// Drops a coordinator with its decisions.
    fn forget(&mut self, epoch: Epoch) {
        self.forgotten = self.forgotten.max(epoch);
        self.coordinators.remove(&epoch);
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    const EPOCH: Epoch = Epoch(12);

    fn id(number: u64) -> TransactionId {
        TransactionId {
            epoch: EPOCH,
            number,
        }
    }

    fn open(node: u64, boot: u64) -> TransactionCommand {
        let node = NodeId(node);
        TransactionCommand::Open {
            coordinator: Peer { node, boot },
        }
    }

    fn opened() -> Transactions {
        let mut state = Transactions::default();
        let effect = state.apply(EPOCH, &open(1, 4));
        assert_eq!(effect, Ok(TransactionEffect::Opened { epoch: EPOCH }));
        state
    }

    fn decisions(state: &mut Transactions, command: &TransactionCommand) -> Vec<Decision> {
        match state.apply(Epoch(99), command) {
            Ok(TransactionEffect::Decided { decisions, .. }) => decisions,
            other => panic!("{other:?}"),
        }
    }

    fn commit(state: &mut Transactions, number: u64) -> Decision {
        let transaction = id(number);
        decisions(state, &TransactionCommand::Commit { transaction })[0]
    }

    fn resolve(state: &mut Transactions, numbers: &[u64], closes: bool) -> Vec<Decision> {
        let (epoch, numbers) = (EPOCH, numbers.to_vec());
        let command = TransactionCommand::Resolve {
            epoch,
            numbers,
            closes,
        };
        decisions(state, &command)
    }

    #[test]
    fn first_decision_in_the_log_is_final() {
        let mut state = opened();
        assert_eq!(commit(&mut state, 0), Decision::Committed);
        let both = [Decision::Committed, Decision::Aborted];
        assert_eq!(resolve(&mut state, &[0, 1], false), both);
        assert_eq!(
            commit(&mut state, 1),
            Decision::Aborted,
            "it comes too late"
        );
        assert_eq!(commit(&mut state, 2), Decision::Committed, "still open");
    }

    #[test]
    fn one_entry_aborts_all_that_a_dead_coordinator_has_not_committed() {
        let mut state = opened();
        commit(&mut state, 0);
        resolve(&mut state, &[], true);
        let after = resolve(&mut state, &[0, 1, 2], false);
        let expected = [Decision::Committed, Decision::Aborted, Decision::Aborted];
        assert_eq!(after, expected);
        assert_eq!(commit(&mut state, 3), Decision::Aborted);
        assert_eq!(state.len(), 1, "presumed aborts take no room");
        assert!(state.coordinators().all(|(_, least)| least > EPOCH));
        let mut state = opened();
        assert!(state.apply(Epoch(20), &open(2, 1)).is_ok());
        assert_eq!(commit(&mut state, 0), Decision::Committed, "another node");
        assert!(state.apply(Epoch(21), &open(1, 5)).is_ok());
        assert_eq!(commit(&mut state, 1), Decision::Aborted, "the next boot");
    }

    #[test]
    fn aborts_of_nodes_that_are_gone_do_not_add_up() {
        let mut state = Transactions::default();
        for node in 1..=200 {
            let (epoch, before, except) = (Epoch(node), 5, Vec::new());
            assert!(state.apply(epoch, &open(node, 1)).is_ok());
            let settle = TransactionCommand::Settle {
                epoch,
                before,
                except,
            };
            assert!(state.apply(epoch, &settle).is_ok());
            state.close(NodeId(node));
        }
        let lists = state
            .coordinators
            .values()
            .filter(|it| !it.aborted.is_empty());
        assert_eq!(lists.count(), ENDED_WITH_ABORTED + 1);
    }

    #[test]
    fn forgotten_commit_is_never_called_aborted() {
        let mut state = opened();
        for number in 0..4 {
            commit(&mut state, number);
        }
        // 4 and 5 were aborted without an entry. A participant of 4 has not learned that.
        let settle = |before, except| TransactionCommand::Settle {
            epoch: EPOCH,
            before,
            except,
        };
        let effect = state.apply(Epoch(30), &settle(6, vec![2, 4]));
        assert_eq!(effect, Ok(TransactionEffect::Settled));
        assert_eq!(state.len(), 2);
        resolve(&mut state, &[], true);
        let resolved = resolve(&mut state, &[0, 2, 4, 5, 6], false);
        let expected = [
            Decision::Settled,
            Decision::Committed,
            Decision::Aborted,
            Decision::Aborted,
            Decision::Aborted,
        ];
        assert_eq!(resolved, expected);
        // Forgotten ones do not come back as aborted.
        assert!(state.apply(Epoch(31), &settle(7, vec![0])).is_ok());
        assert_eq!(resolve(&mut state, &[0], false), [Decision::Settled]);
        assert_eq!(resolve(&mut state, &[5], false), [Decision::Aborted]);
        let far = settle(u64::MAX, Vec::new());
        assert!(state.apply(Epoch(32), &far).is_ok());
        let coordinator = &state.coordinators[&EPOCH];
        assert_eq!(coordinator.aborted.len(), ABORTED_MAX, "bounded");
    }

    #[test]
    fn state_is_bounded_and_drops_the_oldest_coordinator_that_has_ended() {
        let mut state = Transactions::default();
        for boot in 0..=COORDINATORS_MAX as u64 {
            assert!(state.apply(Epoch(boot + 1), &open(1, boot)).is_ok());
        }
        assert_eq!(state.coordinators.len(), COORDINATORS_MAX);
        assert_eq!(state.coordinator(Epoch(1)), None);
        let (epoch, number) = (Epoch(1), 0);
        let transaction = TransactionId { epoch, number };
        let commit = TransactionCommand::Commit { transaction };
        assert_eq!(decisions(&mut state, &commit), [Decision::Forgotten]);
        let numbers = vec![0; NUMBERS_MAX + 1];
        let long = TransactionCommand::Resolve {
            epoch,
            numbers,
            closes: false,
        };
        let long = Command::Transactions(long);
        assert_eq!(long.check(), Err(Refused::OutOfBounds));
        let epoch = Epoch(5000);
        let transaction = TransactionId { epoch, number };
        let commit = TransactionCommand::Commit { transaction };
        assert_eq!(decisions(&mut state, &commit), [Decision::Unopened]);
    }

    #[test]
    fn another_coordinator_commits_after_a_flood_of_resolves_about_the_first() {
        let mut state = opened();
        assert!(state.apply(Epoch(20), &open(2, 1)).is_ok());
        assert_eq!(commit(&mut state, 0), Decision::Committed);
        for round in 1..=64 {
            let first = u64::MAX - round * NUMBERS_MAX as u64;
            let numbers: Vec<u64> = (first..first + NUMBERS_MAX as u64).collect();
            let resolved = resolve(&mut state, &numbers, false);
            assert!(resolved.iter().all(|it| *it == Decision::Aborted));
        }
        let (epoch, number) = (Epoch(20), 0);
        let transaction = TransactionId { epoch, number };
        let other = TransactionCommand::Commit { transaction };
        assert_eq!(decisions(&mut state, &other), [Decision::Committed]);
        let both = resolve(&mut state, &[0, u64::MAX - 1], false);
        assert_eq!(both, [Decision::Committed, Decision::Aborted]);
    }

    #[test]
    fn node_that_fills_the_state_with_decisions_loses_its_own() {
        let mut state = opened();
        assert_eq!(commit(&mut state, 0), Decision::Committed);
        let epoch = Epoch(20);
        assert!(state.apply(epoch, &open(2, 1)).is_ok());
        for number in 0..(SHARE_MAX + 2 * NUMBERS_MAX) as u64 {
            let transaction = TransactionId { epoch, number };
            let _full = state.apply(Epoch(99), &TransactionCommand::Commit { transaction });
            if number == 10_000 {
                let settle = TransactionCommand::Settle {
                    epoch,
                    before: number,
                    except: (0..NUMBERS_MAX as u64).collect(),
                };
                assert!(state.apply(Epoch(99), &settle).is_ok());
            }
        }
        assert!(state.len() <= SHARE_MAX + NUMBERS_MAX + 1);
        assert_eq!(resolve(&mut state, &[0], false), [Decision::Committed]);
        assert_eq!(commit(&mut state, 1), Decision::Committed);
    }

    #[test]
    fn node_that_opens_many_epochs_pushes_out_its_own_only() {
        let mut state = opened();
        commit(&mut state, 0);
        resolve(&mut state, &[], true);
        for boot in 0..2 * COORDINATORS_MAX as u64 {
            assert!(state.apply(Epoch(boot + 20), &open(2, boot)).is_ok());
        }
        assert_eq!(resolve(&mut state, &[0], false), [Decision::Committed]);
    }

    #[test]
    fn node_that_settles_many_epochs_stays_within_its_share() {
        let mut state = opened();
        commit(&mut state, 0);
        resolve(&mut state, &[], true);
        for boot in 0..100 {
            assert!(state.apply(Epoch(boot + 20), &open(2, boot)).is_ok());
        }
        for epoch in (20..120).map(Epoch) {
            let settle = TransactionCommand::Settle {
                epoch,
                before: 10_000,
                except: (0..NUMBERS_MAX as u64).collect(),
            };
            assert!(state.apply(epoch, &settle).is_ok());
        }
        let aborted = state.coordinators.values().map(|it| it.aborted.len());
        assert!(aborted.sum::<usize>() <= 17 * ABORTED_MAX);
        assert!(state.len() <= SHARE_MAX + NUMBERS_MAX + 1);
        assert!(state.apply(Epoch(200), &open(3, 1)).is_ok());
        let (epoch, number) = (Epoch(200), 0);
        let transaction = TransactionId { epoch, number };
        decisions(&mut state, &TransactionCommand::Commit { transaction });
        assert_eq!(resolve(&mut state, &[0], false), [Decision::Committed]);
    }

    #[test]
    fn names_round_trip() {
        assert_eq!(id(7).to_string(), "e12-7");
        assert_eq!("e12-7".parse(), Ok(id(7)));
        for wrong in ["12-7", "e12", "e-7", "e12-x", ""] {
            assert_eq!(wrong.parse::<TransactionId>(), Err(NoTransactionId));
        }
    }

    #[test]
    fn epochs_of_former_nodes_make_room_before_a_recent_one() {
        let mut state = Transactions::default();
        for node in 2..2 + COORDINATORS_MAX as u64 {
            assert!(state.apply(Epoch(node), &open(node, 1)).is_ok());
            state.close(NodeId(node));
        }
        let transaction = TransactionId {
            epoch: Epoch(2000),
            number: 0,
        };
        let commit = TransactionCommand::Commit { transaction };
        for boot in 0..3 {
            assert!(state.apply(Epoch(2000 + boot), &open(1, boot)).is_ok());
            assert_eq!(decisions(&mut state, &commit), [Decision::Committed]);
        }
    }
}
