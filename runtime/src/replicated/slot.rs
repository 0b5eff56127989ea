//! The state that a node's driver, the callers and the task of a state machine share.
//!
//! * I1. The task's queue holds work in log order, starting with the snapshot that the log begins
//!   with, whether or not the host has opened the machine yet.
//! * I2. A read is confirmed only by a `ConfirmRead` that was issued after the read arrived.

use std::any::Any;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use async_lock::Semaphore;
use event_listener::{Event, EventListener};
use futures_channel::oneshot;
use quorate_core::control::{MachineCommand, MachineOperation};
use quorate_core::id::{ClientId, LogIndex, MachineName};
use quorate_core::node::{Answer, Refusal};
use quorate_core::payload::Payload;
use quorate_core::replicated::{Replica, StateMachine, are_commands};
use quorate_core::time::Time;

use super::commands::{self, Caller, CommandWaiter, Commands, Conditions, Ready};
use super::depth::Shallow;
use super::pace::Sent;
use super::turns::{Reading, Turns};
use crate::error::Error;
use crate::sync::{Mutex, RwLock};

/// Bytes of commands that may wait for a machine that is slower than the log.
const UNAPPLIED_MAX: usize = 64 << 20;
/// Blocking threads that answer clients from one state on disk, and from all of them. The log and
/// each of these states need such a thread, too. The pools of tokio and smol have about 500.
const ANSWERING_THREADS_MAX: usize = 16;
const ALL_ANSWERING_THREADS_MAX: usize = 128;
/// A machine that needs this long for one batch of work degrades the health of its node.
pub(crate) const BATCH_SLOW: Duration = Duration::from_secs(5);
/// After this long the node is not ready. That must be rare: a slow command is slow on all nodes.
pub(crate) const BATCH_HUNG: Duration = Duration::from_secs(60);

/// Notified when a read may proceed.
pub(crate) type ReadWaiter = oneshot::Sender<Result<(), Error>>;

/// The work queue of a state machine's task. Each item is the work of one round of the driver.
pub(super) type Queue = Receiver<Vec<Work>>;
/// The replica of a state, which its task changes and others read.
pub(super) type SharedReplica<M> = Arc<RwLock<Replica<M>>>;

/// A snapshot of a state, opened for transfer to another node.
pub(crate) struct Opened {
    pub(super) index: LogIndex,
    /// The header that precedes the state in a snapshot.
    pub(super) head: Vec<u8>,
    /// Bytes of the state, at most.
    pub(super) len: u64,
    pub(super) state: Box<dyn Read + Send>,
}

/// A state that was fetched completely.
pub(crate) struct Fetched {
    pub(super) head: Vec<u8>,
    /// An unlinked file, positioned at the start of the state.
    pub(super) state: File,
}

/// Work for the task of a state machine.
pub(crate) enum Work {
    Operation {
        index: LogIndex,
        client: ClientId,
        operation: MachineOperation,
    },
    Save {
        index: LogIndex,
    },
    Restore {
        state: Payload,
    },
    /// A state that is stored outside the log's snapshot, for the `Restore` that follows.
    Fetched(Fetched),
    /// The state on disk cannot be used.
    Halt {
        reason: String,
    },
    /// Syncs the state on disk.
    Sync {
        index: LogIndex,
        done: oneshot::Sender<()>,
    },
    /// Opens a state on disk for another node, as of this entry or later.
    Open {
        index: LogIndex,
        opened: oneshot::Sender<Opened>,
    },
    /// Commands of this node are decided.
    Decided {
        answer: Result<Answer, Refusal>,
        waiters: Vec<CommandWaiter>,
        /// `None` for the request of a client, and for a retry.
        sent: Option<Sent>,
    },
    /// All entries that these reads must see precede this in the queue.
    Confirmed {
        answer: Result<Answer, Refusal>,
        waiters: Vec<ReadWaiter>,
    },
}

/// A state machine as the driver knows it.
pub(crate) struct Slot {
    pub(crate) name: MachineName,
    queue: Sender<Vec<Work>>,
    /// The receiving end of the queue, until the host opens the machine.
    work: Mutex<Option<Queue>>,
    /// The replica, once the host has opened it. Only its task and the host's handles own it, so
    /// that a stopped node does not keep the host's files open.
    replica: OnceLock<Weak<dyn Any + Send + Sync>>,
    /// Closes when the task of a state on disk has ended.
    pub(super) task_ended: OnceLock<Receiver<!>>,
    waiting: Mutex<Waiting>,
    applied: AtomicU64,
    /// Bytes of commands in the queue.
    pub(super) unapplied: AtomicUsize,
    /// The number of entries that hold these commands.
    pub(super) backlog: AtomicU64,
    /// Reads in the queue, also those whose callers have given up.
    pub(super) queued_reads: AtomicUsize,
    /// Results of this node's unpaced proposals in the queue, likewise.
    pub(super) queued_results: AtomicUsize,
    /// The host keeps the state on disk by itself.
    pub(super) is_on_disk: AtomicBool,
    /// The node has wanted a snapshot of it.
    pub(super) was_asked_to_save: AtomicBool,
    /// The states of this node did not fit into a snapshot together.
    pub(super) was_snapshot_too_large: AtomicBool,
    /// Each answer to a client holds a permit, if the state is on disk.
    pub(super) answering: Arc<Semaphore>,
    /// Coordinates readers with the task, if the state is on disk.
    pub(super) turns: Arc<Turns>,
    /// The state is being fetched from another node, or restored from the fetched file.
    pub(super) is_missing: AtomicBool,
    /// The fetch pauses after an error of this node's disk.
    pub(super) cannot_store: AtomicBool,
    /// When the task began the batch that it is working on.
    pub(super) busy_since: Mutex<Option<Time>>,
    changed: Event,
    /// Why the machine has halted.
    pub(crate) halted: OnceLock<String>,
    /// Checks that bytes decode as commands of the machine.
    are_commands: OnceLock<fn(&[u8]) -> bool>,
    /// Answers the questions of clients that are not nodes.
    answers: Mutex<Option<Answers>>,
}

/// Answers questions, one part each. It stops early once the given function, which gets the bytes
/// so far, returns true.
pub(super) type Answers =
    Arc<dyn Fn(&[u8], &dyn Fn(usize) -> bool) -> Result<Vec<u8>, Unanswered> + Send + Sync>;

/// Why questions get no answers.
pub(super) enum Unanswered {
    /// The host cannot decode one of them, or cannot encode its answer.
    OtherType,
    /// The host panicked while answering one of them.
    Panicked,
    /// The host has dropped the state.
    NotServed,
}

/// The commands and reads that the driver has not taken yet.
#[derive(Default)]
struct Waiting {
    commands: commands::Waiting,
    reads: Vec<ReadWaiter>,
    /// The driver knows that commands wait.
    are_commands_announced: bool,
    /// The same for reads, which must not wait for a commit.
    are_reads_announced: bool,
}

impl Slot {
    /// The error that calls return once the machine has halted.
    pub(super) fn error(&self) -> Option<Error> {
        let (name, reason) = (self.name.clone(), self.halted.get()?.clone());
        Some(Error::StateHalted { name, reason })
    }

    /// Whether the machine accepts new commands from this node.
    fn accepts_commands(&self) -> Result<(), Error> {
        match self.error() {
            Some(error) => Err(error),
            None if self.unapplied.load(Ordering::Relaxed) > UNAPPLIED_MAX && !self.is_closed() => {
                Err(Error::Refused(Refusal::Busy))
            }
            None => Ok(()),
        }
    }

    /// Whether it accepts a retry or a client's request. This node does not pace those, and short
    /// ones could mean hours of work before they reach [`UNAPPLIED_MAX`].
    pub(super) fn accepts_proposal(&self, proposals_max: usize) -> Result<(), Error> {
        self.accepts_commands()?;
        (self.queued_results.load(Ordering::Relaxed) < proposals_max)
            .ok_or_else(|| Refusal::Busy.into())
    }

    /// Why this node cannot serve the state, if it cannot, and what to do.
    fn problem(&self, now: Time, limit: Duration) -> Option<String> {
        // Without the reason: a panic may quote the host's data, and anybody can read the checks.
        if self.halted.get().is_some() {
            return Some(format!(
                "the replicated state `{}` has halted at this node: its log says why. Remove the \
                 cause, and restart this node",
                self.name
            ));
        }
        if self.is_missing.load(Ordering::Relaxed) {
            return Some(format!(
                "this node lacks the replicated state `{}`, and fetches it from a voter: if this \
                 lasts, check that a voter with the state is running",
                self.name
            ));
        }
        // Only its task can tell whether this node has it.
        if self.is_on_disk.load(Ordering::Relaxed) && !self.is_open() {
            return Some(format!(
                "this node has not opened the large replicated state `{}` yet: call \
                 `replicated_on_disk` with that name",
                self.name
            ));
        }
        let busy = now.since((*self.busy_since.lock())?);
        (busy >= limit).then(|| {
            format!(
                "the replicated state `{}` has been busy with one batch of commands for {} s: \
                 check the disk, and whether the host hangs in `apply`, a read or a snapshot",
                self.name,
                busy.as_secs()
            )
        })
    }

    fn new(name: MachineName) -> Arc<Slot> {
        // Unbounded, because other nodes' commands cannot be refused. This node's own stop at
        // `UNAPPLIED_MAX`.
        let (queue, work) = async_channel::unbounded();
        Arc::new(Slot {
            name,
            queue,
            work: Mutex::new(Some(work)),
            replica: OnceLock::new(),
            task_ended: OnceLock::new(),
            waiting: Mutex::default(),
            applied: AtomicU64::new(0),
            unapplied: AtomicUsize::new(0),
            backlog: AtomicU64::new(0),
            queued_reads: AtomicUsize::new(0),
            queued_results: AtomicUsize::new(0),
            is_on_disk: AtomicBool::new(false),
            was_asked_to_save: AtomicBool::new(false),
            was_snapshot_too_large: AtomicBool::new(false),
            answering: Arc::new(Semaphore::new(ANSWERING_THREADS_MAX)),
            turns: Arc::default(),
            is_missing: AtomicBool::new(false),
            cannot_store: AtomicBool::new(false),
            busy_since: Mutex::default(),
            changed: Event::new(),
            halted: OnceLock::new(),
            are_commands: OnceLock::new(),
            answers: Mutex::default(),
        })
    }

    /// Returns the host's replica. The first call creates it, and also returns its work queue.
    /// `None` if the machine has another type, or was dropped after the node stopped.
    pub(super) fn replica<M: StateMachine>(
        &self,
        make: impl FnOnce() -> RwLock<Replica<M>>,
    ) -> Option<(SharedReplica<M>, Option<Queue>)> {
        let mut made = None;
        let replica = self.replica.get_or_init(|| {
            let _first_type_counts = self.are_commands.set(are_commands::<Shallow<M::Command>>);
            Arc::<RwLock<Replica<M>>>::downgrade(made.insert(Arc::new(make())))
        });
        let replica = replica.upgrade()?.downcast().ok()?;
        Some((replica, self.work.lock().take()))
    }

    /// Whether the host can decode commands that a client or another node sent.
    pub(super) fn can_apply(&self, commands: &[u8]) -> bool {
        // This runs the host's `Deserialize` in the driver.
        let check = self.are_commands.get();
        check.is_some_and(|check| catch_unwind(|| check(commands)).unwrap_or(false))
    }

    /// Adds a command; true if the driver must be notified. An error also goes to `caller`.
    pub(crate) fn add_command(
        &self,
        conditions: &Conditions,
        data: &[u8],
        caller: Caller,
        batch_max: usize,
    ) -> Result<bool, Error> {
        if let Err(error) = self.accepts_commands() {
            return Err(caller.refuse(error));
        }
        let mut waiting = self.waiting.lock();
        let before = waiting.commands.ready();
        waiting.commands.add(conditions, data, caller, batch_max)?;
        let was_announced = std::mem::replace(&mut waiting.are_commands_announced, true);
        Ok(!was_announced || waiting.commands.ready() != before)
    }

    /// Adds a read; true if the driver must be notified.
    pub(super) fn add_read(&self, waiter: ReadWaiter) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.reads.push(waiter);
        !std::mem::replace(&mut waiting.are_reads_announced, true)
    }

    /// Syncs the state on disk after all queued work, which must include the commands up to
    /// `index`. Returns whether that succeeded.
    pub(super) async fn sync(&self, index: LogIndex) -> bool {
        let (done, is_done) = oneshot::channel();
        self.push(vec![Work::Sync { index, done }]);
        is_done.await.is_ok()
    }

    /// Opens the state on disk for another node, after all queued work.
    pub(super) async fn open(&self, index: LogIndex) -> Option<Opened> {
        let (opened, opening) = oneshot::channel();
        self.push(vec![Work::Open { index, opened }]);
        opening.await.ok()
    }

    /// Waits until a state on disk can be read at once. The caller must not `await` before it
    /// reads.
    pub(super) async fn turn_to_read(&self) -> Option<Reading> {
        match self.is_on_disk.load(Ordering::Relaxed) {
            true => Some(self.turns.read().await),
            false => None,
        }
    }

    /// The commands of the next entry. While the state is behind with earlier ones they stay here,
    /// where they can still be refused.
    pub(super) fn next_commands(
        &self,
        now: Time,
        has_room: impl Fn(Ready) -> bool,
    ) -> Option<(Commands, Sent)> {
        let commands = &mut self.waiting.lock().commands;
        has_room(self.ready(commands)?).then(|| commands.next(now))?
    }

    /// The kind of the next entry, if it may be proposed. None may during a fetch: the fetched
    /// state could include the entry without its replies.
    fn ready(&self, commands: &commands::Waiting) -> Option<Ready> {
        let is_missing = self.is_missing.load(Ordering::Relaxed);
        commands.ready().filter(|_| !is_missing)
    }

    /// Records that the task has reached the result of a paced entry; true if the driver must be
    /// notified. On a follower whose log lags, the result precedes the entry itself.
    pub(super) fn on_end(
        &self,
        now: Time,
        sent: Sent,
        is_committed: bool,
        timeout: Duration,
    ) -> bool {
        let commands = &mut self.waiting.lock().commands;
        let (was_full, carried) = (commands.pace.is_full(), is_committed.then_some(sent.cost));
        commands.pace.on_end(now, sent, carried, timeout);
        was_full && commands.ready().is_some()
    }

    /// Puts the commands of a refused entry back, as two entries.
    pub(super) fn retry_in_halves(
        &self,
        conditions: &Conditions,
        data: &[u8],
        callers: Vec<Caller>,
    ) {
        self.waiting
            .lock()
            .commands
            .retry_in_halves(conditions, data, callers);
    }

    /// Takes all queued reads.
    pub(super) fn take_reads(&self) -> Vec<ReadWaiter> {
        std::mem::take(&mut self.waiting.lock().reads)
    }

    /// Called when the driver has taken all it can. Returns which commands are ready, and whether
    /// reads are waiting. If none are left, the next caller must notify the driver again.
    pub(super) fn settle(&self) -> (Option<Ready>, bool) {
        let mut waiting = self.waiting.lock();
        waiting.are_commands_announced = !waiting.commands.is_empty();
        waiting.are_reads_announced = !waiting.reads.is_empty();
        (self.ready(&waiting.commands), waiting.are_reads_announced)
    }

    /// Passes work on to the task.
    pub(super) fn push(&self, work: Vec<Work>) {
        let _over = self.queue.try_send(work);
    }

    /// The last command that the replica has applied.
    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Ordering::Acquire))
    }

    pub(crate) fn set_applied(&self, index: LogIndex) {
        if self.applied.swap(index.0, Ordering::AcqRel) != index.0 {
            self.changed.notify(usize::MAX);
        }
    }

    /// Completes at the next change of `applied` or `has_ended`.
    pub(super) fn listen(&self) -> EventListener {
        self.changed.listen()
    }

    /// Whether the host has opened the state.
    pub(super) fn is_open(&self) -> bool {
        self.replica.get().is_some()
    }

    /// Whether the node has stopped.
    pub(super) fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    /// Whether the node has stopped or the machine has halted.
    pub(super) fn has_ended(&self) -> bool {
        self.is_closed() || self.halted.get().is_some()
    }

    pub(super) fn answers(&self) -> Option<Answers> {
        self.answers.lock().clone()
    }

    /// Only the first call has an effect, and only while the node runs.
    pub(super) fn set_answers(&self, answers: Answers) {
        let mut known = self.answers.lock();
        if known.is_none() && !self.queue.is_closed() {
            *known = Some(answers);
        }
    }

    /// Halts the machine permanently.
    pub(crate) fn halt(&self, reason: &str) {
        let _only_once = self.halted.set(reason.to_owned());
        self.changed.notify(usize::MAX);
    }

    /// Fails all waiting work, because the node has ended.
    pub(crate) fn close(&self) {
        self.queue.close();
        let mut waiting = self.waiting.lock();
        let mut failed = std::mem::take(&mut *waiting);
        // The task may still end a batch.
        waiting.commands.pace = std::mem::take(&mut failed.commands.pace);
        // The host's function may hold a handle, and would then keep itself alive.
        let answers = self.answers.lock().take();
        drop((waiting, failed));
        // A panic of the host's destructor must not keep the driver from flushing the log.
        let _panicked = catch_unwind(AssertUnwindSafe(|| drop(answers)));
        drop(self.work.lock().take());
        self.changed.notify(usize::MAX);
    }
}

/// All state machines of a node: those of its log, and those that the host has opened.
pub(crate) struct Slots {
    all: Mutex<BTreeMap<MachineName, Arc<Slot>>>,
    /// Each answer from a state on disk holds one of these permits, beside that of its slot.
    pub(super) answering: Arc<Semaphore>,
}

impl Default for Slots {
    fn default() -> Slots {
        Slots {
            all: Mutex::default(),
            answering: Arc::new(Semaphore::new(ALL_ANSWERING_THREADS_MAX)),
        }
    }
}

impl Slots {
    pub(crate) fn get(&self, name: &MachineName) -> Arc<Slot> {
        let mut all = self.all.lock();
        if let Some(slot) = all.get(name) {
            return slot.clone();
        }
        let slot = Slot::new(name.clone());
        all.insert(name.clone(), slot.clone());
        slot
    }

    /// Whether the host runs this state and can decode the command.
    pub(crate) fn can_apply(&self, command: &MachineCommand) -> bool {
        let MachineOperation::Apply(commands) = &command.operation else {
            return true;
        };
        let slot = self.find(&command.machine);
        slot.is_some_and(|slot| slot.can_apply(commands))
    }

    /// The slot with this name, if the host has opened it.
    pub(super) fn find(&self, name: &MachineName) -> Option<Arc<Slot>> {
        let slot = self.all.lock().get(name).cloned();
        slot.filter(|slot| slot.is_open())
    }

    pub(super) fn all(&self) -> Vec<Arc<Slot>> {
        self.all.lock().values().cloned().collect()
    }

    /// Describes each state that has halted, is or may be missing, or has been busy with one batch
    /// for `limit`.
    pub(crate) fn problems(&self, now: Time, limit: Duration) -> Vec<String> {
        self.all()
            .iter()
            .filter_map(|it| it.problem(now, limit))
            .collect()
    }

    /// Describes each state that a snapshot waits for, and that the host has not opened.
    pub(crate) fn unopened(&self) -> Vec<String> {
        let mut all = self.all();
        all.retain(|it| it.was_asked_to_save.load(Ordering::Relaxed) && !it.is_open());
        // `problems` reports the large ones.
        all.retain(|it| !it.is_on_disk.load(Ordering::Relaxed));
        let describe = |slot: &Arc<Slot>| {
            format!(
                "this node has not opened the replicated state `{}`, so it takes no snapshot and \
                 its log grows: call `replicated` with that name",
                slot.name
            )
        };
        all.iter().map(describe).collect()
    }

    /// The name of a state that has halted, if there is one.
    pub(crate) fn halted(&self) -> Option<MachineName> {
        let halted = self.all().into_iter().find(|it| it.halted.get().is_some());
        halted.map(|it| it.name.clone())
    }

    /// Committed entries that wait for the states that the host uses.
    pub(crate) fn backlog(&self) -> u64 {
        let all = self.all();
        let used = all.iter().filter(|it| it.is_open());
        used.map(|it| it.backlog.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn close(&self) {
        self.all().iter().for_each(|slot| slot.close());
    }

    /// Waits until no task or reader uses a state on disk. Call [`close`](Self::close) first.
    pub(crate) async fn until_idle(&self) {
        for slot in self.all() {
            if let Some(task_ended) = slot.task_ended.get() {
                let _closed = task_ended.recv().await;
                // An answer to a client may still run on a blocking thread.
                slot.turns.take().await;
                slot.turns.give_back();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_can_end_after_the_node_has_stopped() {
        let slot = Slot::new(MachineName::new("accounts").expect("a name"));
        let (waiter, _reply) = oneshot::channel();
        let caller = Caller::new(waiter, Time::ZERO, Duration::MAX);
        assert_eq!(
            slot.add_command(&Conditions::default(), b"x", caller, 1024),
            Ok(true)
        );
        let (_, sent) = slot.next_commands(Time::ZERO, |_| true).expect("a batch");
        slot.close();
        assert!(!slot.on_end(Time::ZERO, sent, true, Duration::MAX));
    }

    fn add_command(slot: &Slot) -> Result<bool, Error> {
        let caller = Caller::new(oneshot::channel().0, Time::ZERO, Duration::MAX);
        slot.add_command(&Conditions::default(), b"x", caller, 1024)
    }

    #[test]
    fn backlog_of_a_stopped_node_does_not_invite_a_retry() {
        let slot = Slot::new(MachineName::new("accounts").expect("a name"));
        slot.unapplied.store(UNAPPLIED_MAX + 1, Ordering::Relaxed);
        assert_eq!(add_command(&slot), Err(Refusal::Busy.into()));
        slot.close();
        assert_eq!(add_command(&slot), Ok(true), "it finds the driver gone");
    }

    #[test]
    fn missing_or_halted_state_is_a_problem() {
        let slots = Slots::default();
        let slot = slots.get(&MachineName::new("accounts").expect("a name"));
        assert_eq!(slots.problems(Time::ZERO, BATCH_SLOW), [""; 0]);
        slot.is_missing.store(true, Ordering::Relaxed);
        assert!(
            slots.problems(Time::ZERO, BATCH_SLOW)[0]
                .contains("lacks the replicated state `accounts`")
        );
        slot.halt("the disk is full");
        let problem = &slots.problems(Time::ZERO, BATCH_SLOW)[0];
        assert!(problem.contains("has halted") && !problem.contains("disk"));
    }
}
