//! The task that applies the log to one state machine of the host.
//!
//! It does a batch of work under one lock, so that readers and callers see whole entries. A failure
//! in a machine halts only that machine on this node: the log and the other nodes continue.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::mem::DropGuard;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_channel::oneshot;
use futures_lite::future::or;
use quorate_core::control::{MACHINES_MAX, MachineOperation};
use quorate_core::id::{ClientId, LogIndex};
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::payload::Payload;
use quorate_core::raft::SNAPSHOT_BYTES_MAX;
use quorate_core::replicated::{
    Checksum, Replica, ReplicaError, StateMachine, keep_apart, kept_apart, saved_index,
};
use quorate_core::wire::codec;

use super::commands::{self, CommandWaiter};
use super::depth::Shallow;
use super::driving::Call;
use super::pace::Sent;
use super::slot::{Fetched, Opened, Queue, ReadWaiter, SharedReplica, Slot, Work};
use super::transfer;
use crate::error::Error;
use crate::event::ClusterEvent;
use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;
use crate::yielding::yield_now;

/// The size of the parts in which a saved state is sent to the driver.
const PART_BYTES: usize = 1 << 20;
/// How long a state on disk waits at most for its readers to wake up before it applies more.
const READERS_TURN: Duration = Duration::from_millis(1);
/// A state on disk takes no more work from its backlog than this for one commit: its readers and
/// the callers wait for all of it.
const BACKLOG_PER_COMMIT: usize = 64;
/// A state in memory yields after about this many commands, or bytes of them. After a restart, the
/// whole log arrives at once.
const SLICE_COMMANDS: usize = 256;
const SLICE_BYTES: usize = 64 << 10;
/// How often a saved state that is ahead of the log checks whether the log has reached it.
const LOG_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A larger state on disk is stored outside the log's snapshots.
const SAVED_BYTES_MAX: u64 = 16 << 20;
/// That limit after a snapshot was too large: 1 MiB. [`MACHINES_MAX`] states of this size fill half
/// a snapshot.
const REDUCED_BYTES_MAX: u64 = SNAPSHOT_BYTES_MAX / 2 / MACHINES_MAX as u64;

/// How a machine's state is saved and read again.
#[derive(Clone, Copy)]
pub(super) struct Storage<M> {
    pub(super) write: fn(&M, &mut Vec<u8>) -> Result<(), ReplicaError>,
    pub(super) read: fn(&mut M, LogIndex, &[u8]) -> Result<(), ReplicaError>,
    /// The additional methods of a state on disk.
    pub(super) on_disk: Option<OnDisk<M>>,
}

/// The methods of [`StateOnDisk`](crate::StateOnDisk).
#[derive(Clone, Copy)]
pub(super) struct OnDisk<M> {
    pub(super) commit: fn(&mut M, LogIndex) -> io::Result<()>,
    pub(super) sync: fn(&M) -> io::Result<()>,
    pub(super) size: fn(&M) -> io::Result<u64>,
    pub(super) snapshot: fn(&M) -> io::Result<Box<dyn Read + Send>>,
    pub(super) restore: fn(&mut M, &mut dyn Read) -> io::Result<()>,
}

pub(super) fn storage_failed(error: io::Error) -> ReplicaError {
    ReplicaError::Storage(error.to_string())
}

/// Adds waiting work to a batch, so that it shares a commit. With a commit for each batch, a slow
/// disk would fall behind for good. [`Results`] has room for one saved state.
fn add_backlog(batch: &mut Vec<Work>, backlog: &Queue) {
    while batch.len() < BACKLOG_PER_COMMIT
        && !batch.iter().any(|work| matches!(work, Work::Save { .. }))
        && let Ok(more) = backlog.try_recv()
    {
        batch.extend(more);
    }
}

/// Takes as much of the work as a state in memory does without yielding. Also returns whether that
/// is too much for the node's thread: an entry is applied whole, and may hold thousands of
/// commands.
fn take_slice(waiting: &mut VecDeque<Work>) -> (Vec<Work>, bool) {
    let (mut commands, mut bytes) = (0, 0);
    let fits = |work: &&Work| {
        let has_room = commands < SLICE_COMMANDS && bytes < SLICE_BYTES;
        if has_room
            && let Work::Operation {
                operation: MachineOperation::Apply(data),
                ..
            } = work
        {
            commands += commands::parts(data).count();
            bytes += data.len();
        }
        has_room
    };
    let len = waiting.iter().take_while(fits).count();
    let slice = match len == waiting.len() {
        true => take(waiting).into(),
        false => waiting.drain(..len).collect(),
    };
    (slice, commands > 2 * SLICE_COMMANDS)
}

/// Waiting readers, and whether they may proceed.
type Reads = (Vec<ReadWaiter>, Result<(), Error>);

fn answer_reads((waiters, result): Reads) {
    for waiter in waiters {
        let _caller_gone = waiter.send(result.clone());
    }
}

/// The task of one machine.
pub(super) struct Task<M> {
    pub(super) slot: Arc<Slot>,
    pub(super) replica: SharedReplica<M>,
    pub(super) storage: Storage<M>,
    /// Callers whose command is decided and not applied here yet, by entry.
    awaited: BTreeMap<LogIndex, Vec<Vec<CommandWaiter>>>,
    /// The last index committed to the state on disk, if there is one.
    committed: LogIndex,
}

/// The results of a batch of work, delivered once the state is unlocked.
#[derive(Default)]
pub(super) struct Results {
    replies: Vec<(Vec<CommandWaiter>, Result<Payload, Error>)>,
    /// Paced entries that have ended, and whether each was committed.
    ended: Vec<(Sent, bool)>,
    pub(super) saved: Option<(LogIndex, Vec<u8>)>,
    /// Reads that may proceed.
    confirmed: Vec<Reads>,
    checksum: Option<Checksum>,
    halted: Option<String>,
    /// The state as of this entry must be fetched. The remaining work waits for it.
    pub(super) missing: Option<(LogIndex, Vec<Work>)>,
}

impl<M: StateMachine> Task<M> {
    pub(super) fn new(slot: Arc<Slot>, replica: SharedReplica<M>, storage: Storage<M>) -> Task<M> {
        Task {
            slot,
            replica,
            storage,
            awaited: BTreeMap::new(),
            committed: LogIndex(0),
        }
    }

    /// Runs until the node stops.
    pub(super) async fn run<S: Runtime>(mut self, work: Queue, context: Arc<NodeContext<S>>) {
        // Drops the queued work at the end, so that its callers learn that the node has stopped.
        let work = DropGuard::new(work, |work| {
            work.close();
            while work.try_recv().is_ok() {}
        });
        let mut waiting = VecDeque::new();
        // Dropping this ends the wait of the previous save, whose snapshot the node has given up.
        let mut last_save = None;
        loop {
            if waiting.is_empty() {
                let Ok(more) = work.recv().await else {
                    return;
                };
                waiting = more.into();
            }
            // All earlier work is applied and committed. So these reads need no write lock, for
            // which they would wait behind other readers.
            while !self.slot.is_closed()
                && let Some(Work::Confirmed { answer, waiters }) =
                    waiting.pop_front_if(|it| matches!(it, Work::Confirmed { .. }))
            {
                answer_reads(self.on_confirmed(answer, waiters));
            }
            if waiting.is_empty() {
                continue;
            }
            *self.slot.busy_since.lock() = Some(context.runtime.now());
            let is_on_disk = self.storage.on_disk.is_some();
            let (mut batch, is_long) = match is_on_disk {
                true => (take(&mut waiting).into(), true),
                false => take_slice(&mut waiting),
            };
            // A whole state takes long to encode or read, too.
            let is_long = is_long
                || batch
                    .iter()
                    .any(|work| matches!(work, Work::Save { .. } | Work::Restore { .. }));
            if is_on_disk {
                self.slot.turns.take().await;
                // The host may open the state again once the node has stopped. The work is dropped
                // batch by batch, so that its callers learn that.
                if self.slot.is_closed() {
                    self.slot.turns.give_back();
                    continue;
                }
                add_backlog(&mut batch, &work);
            }
            let results = if is_long {
                let work = move || {
                    let results = self.perform(batch);
                    (self, results)
                };
                let Ok((task, results)) = context.runtime.blocking(work).await else {
                    return;
                };
                self = task;
                results
            } else {
                self.perform(batch)
            };
            *self.slot.busy_since.lock() = None;
            let have_readers_waited = is_on_disk && self.slot.turns.give_back();
            let Results {
                replies,
                ended,
                saved,
                confirmed,
                checksum,
                halted,
                missing,
            } = results;
            if let Some(reason) = &halted {
                // On a blocking thread, a panic of the log subscriber would not halt the node.
                tracing::error!(state = %self.slot.name, %reason, "a replicated state has halted");
            }
            for (sent, is_committed) in ended {
                let (now, timeout) = (context.runtime.now(), context.proposal_timeout);
                if self.slot.on_end(now, sent, is_committed, timeout) {
                    self.slot.announce(&context);
                }
            }
            for (waiters, replies) in replies {
                commands::answer(waiters, replies);
            }
            confirmed.into_iter().for_each(answer_reads);
            if have_readers_waited {
                let served = self.slot.turns.until_nobody_waits();
                let _late = context.runtime.within(READERS_TURN, served).await;
            }
            let is_missing = &self.slot.is_missing;
            if is_missing.swap(missing.is_some(), Ordering::Relaxed) {
                // Commands have waited for the end of the fetch.
                self.slot.announce(&context);
            }
            if let Some(reason) = halted {
                let name = self.slot.name.clone();
                let halted = ClusterEvent::StateHalted { name, reason };
                context.event_bus.publish(context.runtime.now(), halted);
            }
            if let Some(checksum) = checksum {
                let check = Call::Check(self.slot.clone(), checksum);
                let check = DriverEvent::Machine(check);
                let _driver_gone = context.mailbox.send(check).await;
            }
            if let Some((index, bytes)) = saved {
                if kept_apart(&bytes).is_some() || saved_index(&bytes) > Some(index) {
                    // Commands continue meanwhile.
                    let later = send_when_safe(context.clone(), self.slot.clone(), index, bytes);
                    let (save, replaced) = oneshot::channel::<()>();
                    drop(last_save.replace(save));
                    context.tasks.spawn(or(later, async { _ = replaced.await }));
                } else {
                    send_saved(&context, &self.slot, index, &bytes).await;
                }
            }
            if let Some((index, behind)) = missing {
                let Some(fetched) = transfer::fetch(&context, &self.slot, index).await else {
                    return;
                };
                let first = [Work::Fetched(fetched)].into_iter().chain(behind);
                waiting = first.chain(waiting).collect();
            }
            // With a backlog nothing else in this loop yields, and the driver may share the thread.
            let has_backlog = !work.is_empty() || !waiting.is_empty();
            if !is_long && has_backlog {
                yield_now::<S>().await;
            }
        }
    }

    pub(super) fn perform(&mut self, batch: Vec<Work>) -> Results {
        let mut results = Results::default();
        let shared = self.replica.clone();
        let write = || shared.write();
        let mut replica = write();
        let mut batch = batch.into_iter();
        while let Some(work) = batch.next() {
            match work {
                Work::Decided {
                    answer,
                    waiters,
                    sent,
                } => {
                    if sent.is_none() {
                        self.slot.queued_results.fetch_sub(1, Ordering::Relaxed);
                    }
                    let is_committed = matches!(answer, Ok(Answer::Applied { outcome: Ok(_), .. }));
                    results.ended.extend(sent.map(|it| (it, is_committed)));
                    self.on_decided(&replica, answer, waiters, &mut results);
                }
                Work::Confirmed { answer, waiters } => {
                    results.confirmed.push(self.on_confirmed(answer, waiters));
                }
                Work::Halt { .. } if self.slot.halted.get().is_some() => {}
                Work::Halt { reason } => self.halt(&reason, &mut results),
                work @ (Work::Save { .. } | Work::Sync { .. } | Work::Open { .. }) => {
                    let mut applied = replica.applied();
                    if let Work::Save { index } | Work::Sync { index, .. } = work {
                        // A state without commands since then is as new as the snapshot, too.
                        applied = applied.max(index);
                    }
                    self.attempt(&mut results, |it, _| it.commit(&mut replica, applied));
                    // Only this task changes the state. Others read it while it is saved.
                    drop(replica);
                    let shared = shared.read();
                    self.attempt(&mut results, |it, results| it.keep(&shared, work, results));
                    drop(shared);
                    replica = write();
                }
                work @ (Work::Operation { .. } | Work::Restore { .. } | Work::Fetched(_)) => {
                    self.attempt(&mut results, |it, results| {
                        it.on_log(&mut replica, work, results)
                    });
                }
            }
            if let Some((_, behind)) = &mut results.missing {
                behind.extend(batch);
                break;
            }
            // The next boot applies the rest from the log.
            if self.storage.on_disk.is_some() && self.slot.is_closed() {
                break;
            }
        }
        let applied = replica.applied();
        self.attempt(&mut results, |it, _| it.commit(&mut replica, applied));
        self.slot.set_applied(applied);
        results
    }

    /// Does a part of the work, unless the machine has halted: after a panic the state may hold
    /// half an entry. The caller holds the lock, so that a panic does not poison it.
    fn attempt(
        &mut self,
        results: &mut Results,
        work: impl FnOnce(&mut Self, &mut Results) -> Result<(), ReplicaError>,
    ) {
        if self.slot.halted.get().is_none() {
            let done = catch_unwind(AssertUnwindSafe(|| work(self, results)));
            if let Some(reason) = reason_to_halt(done) {
                self.halt(&reason, results);
            }
        }
    }

    /// Commits a state on disk before callers get their replies, so that a restart cannot lose
    /// effects that the log no longer holds.
    fn commit(&mut self, replica: &mut Replica<M>, applied: LogIndex) -> Result<(), ReplicaError> {
        match &self.storage.on_disk {
            Some(on_disk) if applied > self.committed => {
                self.committed = applied;
                (on_disk.commit)(replica.state_mut(), applied).map_err(storage_failed)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Saves, syncs or opens the state. None of these changes it.
    fn keep(
        &self,
        replica: &Replica<M>,
        work: Work,
        results: &mut Results,
    ) -> Result<(), ReplicaError> {
        let state = replica.state();
        match (work, &self.storage.on_disk) {
            (Work::Save { index }, on_disk) => {
                let size = on_disk.as_ref().map_or(Ok(0), |it| (it.size)(state));
                let size = size.map_err(storage_failed)?;
                let most = match self.slot.was_snapshot_too_large.load(Ordering::Relaxed) {
                    true => REDUCED_BYTES_MAX,
                    false => SAVED_BYTES_MAX,
                };
                let saved = match size > most {
                    true => keep_apart(&head(replica, index)?, size),
                    false => replica.save(index, self.storage.write)?,
                };
                results.saved = Some((index, saved));
            }
            (Work::Sync { done, .. }, Some(on_disk)) => {
                (on_disk.sync)(state).map_err(storage_failed)?;
                let _nobody_waits = done.send(());
            }
            (Work::Open { index, opened }, Some(on_disk)) => {
                // A panic must not halt the state: the other node would halt each voter in turn.
                let open = || Ok(((on_disk.size)(state)?, (on_disk.snapshot)(state)?));
                let copy = catch_unwind(AssertUnwindSafe(open));
                match copy.unwrap_or_else(|_| Err(io::Error::other("the host panicked"))) {
                    Ok((len, state)) => {
                        let _nobody_waits = opened.send(Opened {
                            index: replica.applied().max(index),
                            head: head(replica, index)?,
                            len,
                            state,
                        });
                    }
                    // The other node asks elsewhere, and this node continues.
                    Err(error) => {
                        let name = &self.slot.name;
                        tracing::warn!(state = %name, %error, "no snapshot for another node");
                    }
                }
            }
            (
                Work::Sync { .. }
                | Work::Open { .. }
                | Work::Operation { .. }
                | Work::Restore { .. }
                | Work::Fetched(_)
                | Work::Halt { .. }
                | Work::Decided { .. }
                | Work::Confirmed { .. },
                _,
            ) => {}
        }
        Ok(())
    }

    fn on_log(
        &mut self,
        replica: &mut Replica<M>,
        work: Work,
        results: &mut Results,
    ) -> Result<(), ReplicaError> {
        match work {
            Work::Operation {
                index,
                client,
                operation: MachineOperation::Apply(data),
            } => return self.on_command(replica, (index, client), &data, results),
            Work::Operation {
                operation: MachineOperation::Check { from, sum },
                ..
            } => replica.check(Checksum { from, sum })?,
            Work::Restore { state } => {
                // A host that buffers its writes would otherwise commit them over the new state.
                self.commit(replica, replica.applied())?;
                match kept_apart(&state) {
                    None => replica.restore(&state, self.storage.read)?,
                    Some(apart)
                        if apart.index > replica.applied() && self.storage.on_disk.is_some() =>
                    {
                        results.missing = Some((apart.index, vec![Work::Restore { state }]));
                        return Ok(());
                    }
                    Some(apart) => replica
                        .restore(apart.head, |_, index, _| Err(ReplicaError::State { index }))?,
                }
                let later = self.awaited.split_off(&replica.applied().next());
                for (index, entry) in std::mem::replace(&mut self.awaited, later) {
                    let entry = entry.into_iter().map(|it| (it, replies(replica, index)));
                    results.replies.extend(entry);
                }
            }
            Work::Fetched(Fetched {
                head,
                state: mut file,
            }) => {
                if let Some(OnDisk { restore, sync, .. }) = self.storage.on_disk {
                    replica.restore(&head, |state, _, _| {
                        restore(state, &mut file).map_err(storage_failed)
                    })?;
                    self.commit(replica, replica.applied())?;
                    // The log cannot replay what was fetched.
                    sync(replica.state()).map_err(storage_failed)?;
                }
            }
            Work::Save { .. }
            | Work::Sync { .. }
            | Work::Open { .. }
            | Work::Halt { .. }
            | Work::Decided { .. }
            | Work::Confirmed { .. } => {}
        }
        Ok(())
    }

    fn on_command(
        &mut self,
        replica: &mut Replica<M>,
        (index, client): (LogIndex, ClientId),
        data: &[u8],
        results: &mut Results,
    ) -> Result<(), ReplicaError> {
        let decode = |command: &[u8]| codec::decode(command).ok().map(|Shallow(it)| it);
        if let Some(checksum) = replica.apply_with(index, client, data, decode)? {
            results.checksum = Some(checksum);
        }
        self.slot.backlog.fetch_sub(1, Ordering::Relaxed);
        self.slot.unapplied.fetch_sub(data.len(), Ordering::Relaxed);
        for waiters in self.awaited.remove(&index).into_iter().flatten() {
            results.replies.push((waiters, replies(replica, index)));
        }
        Ok(())
    }

    /// Handles the outcome of a proposal. A follower may learn it before it has applied the entry.
    fn on_decided(
        &mut self,
        replica: &Replica<M>,
        answer: Result<Answer, Refusal>,
        waiters: Vec<CommandWaiter>,
        results: &mut Results,
    ) {
        let index = match answer {
            Ok(Answer::Applied {
                index,
                outcome: Ok(_),
            }) => index,
            Ok(Answer::Applied {
                outcome: Err(refused),
                ..
            }) => {
                return results
                    .replies
                    .push((waiters, Err(Error::NotDecided(refused))));
            }
            Ok(_) => return results.replies.push((waiters, Err(Error::WrongAnswer))),
            Err(refusal) => return results.replies.push((waiters, Err(refusal.into()))),
        };
        if let Some(error) = self.slot.error() {
            results.replies.push((waiters, Err(error)));
        } else if index <= replica.applied() {
            results.replies.push((waiters, replies(replica, index)));
        } else {
            self.awaited.entry(index).or_default().push(waiters);
        }
    }

    fn on_confirmed(&self, answer: Result<Answer, Refusal>, waiters: Vec<ReadWaiter>) -> Reads {
        let queued = &self.slot.queued_reads;
        queued.fetch_sub(waiters.len(), Ordering::Relaxed);
        let result = match (answer, self.slot.error()) {
            (_, Some(error)) => Err(error),
            (Ok(_), None) => Ok(()),
            (Err(refusal), None) => Err(refusal.into()),
        };
        (waiters, result)
    }

    fn halt(&mut self, reason: &str, results: &mut Results) {
        self.slot.halt(reason);
        results.halted = Some(reason.to_owned());
        for waiters in std::mem::take(&mut self.awaited).into_values().flatten() {
            let error = self.slot.error().unwrap_or(Error::WrongAnswer);
            results.replies.push((waiters, Err(error)));
        }
    }
}

/// Passes a saved state to the node once the log has reached its last entry. A state from another
/// log halts before that; in a snapshot it would outlive its files. A state that is kept apart also
/// waits until a majority holds it.
async fn send_when_safe<S: Runtime>(
    context: Arc<NodeContext<S>>,
    slot: Arc<Slot>,
    index: LogIndex,
    bytes: Vec<u8>,
) {
    let apart = kept_apart(&bytes);
    let last = saved_index(apart.map_or(&bytes, |it| it.head)).unwrap_or(index);
    while !context.published.is(|it| it.status.applied >= last) {
        context.tasks.pause(LOG_CHECK_INTERVAL).await;
        if slot.halted.get().is_some() || context.mailbox.is_closed() {
            return;
        }
    }
    if apart.is_none() || transfer::until_held(&context, &slot).await {
        send_saved(&context, &slot, index, &bytes).await;
    }
}

/// Passes a saved state to the node, for the next snapshot.
async fn send_saved<S: Runtime>(
    context: &NodeContext<S>,
    slot: &Slot,
    index: LogIndex,
    bytes: &[u8],
) {
    let mut parts = bytes.chunks(PART_BYTES).peekable();
    while let Some(part) = parts.next() {
        let command = Command::MachineSaved {
            machine: slot.name.clone(),
            index,
            part: Payload::copy_from(part),
            is_last: parts.peek().is_none(),
        };
        if let Some(Err(_)) = context.command(command).await {
            let (state, bytes) = (&slot.name, bytes.len());
            tracing::error!(%state, bytes, "too large for a snapshot, so the log grows");
            for slot in context.machines.all() {
                slot.was_snapshot_too_large.store(true, Ordering::Relaxed);
            }
            return;
        }
    }
}

/// The header that precedes the state in a snapshot.
fn head<M: StateMachine>(replica: &Replica<M>, index: LogIndex) -> Result<Vec<u8>, ReplicaError> {
    replica.save(index, |_, _| Ok(()))
}

fn replies<M: StateMachine>(replica: &Replica<M>, index: LogIndex) -> Result<Payload, Error> {
    let replies = replica.reply(index).cloned();
    replies.ok_or(Error::ReplyForgotten { index })
}

fn reason_to_halt(done: std::thread::Result<Result<(), ReplicaError>>) -> Option<String> {
    let panic = match done {
        Ok(Ok(())) => return None,
        Ok(Err(error)) => return Some(error.to_string()),
        Err(panic) => panic,
    };
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    Some(format!(
        "the state machine panicked: {}",
        text.as_deref().unwrap_or("without a message")
    ))
}
