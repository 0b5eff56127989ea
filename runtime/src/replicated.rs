//! The host's own replicated state, as returned by [`ClusterNetworkManager::replicated`].
//!
//! The log orders the commands (`quorate_core::control`), a task per state applies them (`task`) to
//! a replica (`quorate_core::replicated`).

mod callers;
pub(crate) mod changes;
pub(crate) mod commands;
mod depth;
pub(crate) mod driving;
pub(crate) mod on_disk;
mod pace;
pub(crate) mod remote;
pub(crate) mod serving;
pub(crate) mod slot;
mod task;
pub(crate) mod transfer;
mod turns;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_channel::oneshot;
use futures_lite::future::or;
use quorate_core::control::{Guard, outside_client};
use quorate_core::id::{ClientId, Epoch, LogIndex, MachineName, RequestId, RoleName};
use quorate_core::node::Refusal;
use quorate_core::raft::{SNAPSHOT_BYTES_MAX, Unconfirmed};
use quorate_core::replicated::{
    PART_HEAD, Replica, ReplicaError, StateMachine, push_part, read_state,
};
use quorate_core::wire::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::changes::Changes;
use self::commands::{COMMANDS_MAX, Caller, Conditions, Reply, parts};
use self::depth::{DEPTH_MAX, Shallow, is_too_deep};
use self::driving::Call;
use self::slot::{SharedReplica, Slot, Unanswered};
use self::task::{Storage, Task};
use crate::error::Error;
use crate::handle::ClusterNetworkManager;
use crate::mailbox::DriverEvent;
use crate::runtime::Runtime;
use crate::sync::RwLock;
use crate::yielding::yield_on_error;

/// A reply is sent once it holds this many bytes of answers; the client asks again for the rest.
const ANSWERS_FULL: usize = 1 << 20;

/// A handle to a state machine that is replicated on every node. Clones share the same state. Like
/// a clone of the manager, a handle keeps the node running.
pub struct Replicated<S: Runtime, M: StateMachine> {
    manager: ClusterNetworkManager<S>,
    slot: Arc<Slot>,
    replica: SharedReplica<M>,
    guard: Option<Guard>,
    timeout: Option<Duration>,
}

impl<S: Runtime, M: StateMachine> Clone for Replicated<S, M> {
    fn clone(&self) -> Self {
        Replicated {
            manager: self.manager.clone(),
            slot: self.slot.clone(),
            replica: self.replica.clone(),
            guard: self.guard.clone(),
            timeout: self.timeout,
        }
    }
}

impl<S: Runtime, M: StateMachine> fmt::Debug for Replicated<S, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated")
            .field("name", &self.slot.name)
            .field("applied", &self.slot.applied())
            .finish_non_exhaustive()
    }
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Returns the replicated state called `name`; `docs/state.md` has an example. The state starts
    /// as `M::default()` and reflects the commands in the log, also after a restart.
    ///
    /// Every node that stores the log must call this, with the same name and type. From the first
    /// poll on, the node applies the log to the state, even if this future is dropped. Until then
    /// the node keeps the log in memory and on disk.
    ///
    /// # Errors
    /// [`Error::NotStarted`]; [`Error::Name`]; [`Error::OtherType`] when this node uses the name
    /// for another type; [`Error::NotEncodable`].
    pub async fn replicated<M>(&self, name: &str) -> Result<Replicated<S, M>, Error>
    where
        M: StateMachine + Default + Serialize + DeserializeOwned,
    {
        let begin = M::default();
        // Detect most types that cannot be encoded here, rather than at their first snapshot.
        let written = write_readable(&begin, &mut Vec::new());
        written.map_err(|reason| Error::NotEncodable { reason })?;
        let storage = Storage {
            write: |state, bytes| write_readable(state, bytes).map_err(ReplicaError::Encoding),
            read: read_state::<M>,
            on_disk: None,
        };
        self.replica(name, || Replica::new(begin, LogIndex(0)), storage)
    }

    fn replica<M: StateMachine>(
        &self,
        name: &str,
        begin: impl FnOnce() -> Replica<M>,
        storage: Storage<M>,
    ) -> Result<Replicated<S, M>, Error> {
        let name = MachineName::new(name)?;
        let context = self.context()?;
        let slot = context.machines.get(&name);
        if context.mailbox.is_closed() {
            return Err(self.stop_reason());
        }
        let found = slot.replica(|| RwLock::new(begin()));
        let Some((replica, work)) = found else {
            return Err(match slot.is_closed() {
                true => self.stop_reason(),
                false => Error::OtherType { name },
            });
        };
        if let Some(work) = work {
            let is_on_disk = storage.on_disk.is_some();
            slot.is_on_disk.store(is_on_disk, Ordering::Relaxed);
            let task = Task::new(slot.clone(), replica.clone(), storage);
            let (token, ended) = async_channel::bounded(1);
            if is_on_disk {
                let _only_once = slot.task_ended.set(ended);
            }
            let running = task.run(work, context.clone());
            context.spawn_critical("a replicated state", async move {
                running.await;
                drop(token);
            });
        }
        Ok(Replicated {
            manager: self.clone(),
            slot,
            replica,
            guard: None,
            timeout: None,
        })
    }
}

impl<S: Runtime, M: StateMachine> Replicated<S, M> {
    /// Applies a command on every node, and returns the state machine's reply. Works on any node.
    /// The command takes effect once, or not at all.
    ///
    /// # Errors
    /// [`Error::may_have_happened`] says whether the command may have taken effect, or may still do
    /// so. It may also take effect if this future is dropped. Use [`apply_as`](Self::apply_as) if
    /// you need to retry safely.
    pub async fn apply(&self, command: M::Command) -> Result<M::Reply, Error> {
        self.submit(None, command).await
    }

    /// Applies a command with a client id and request id that you choose, so that retries are safe.
    /// Repeated with the same ids, on any node, the command takes effect once and each call gets
    /// its reply. The command must encode to the same bytes each time, which a `HashMap` does not
    /// guarantee. Each client may have one request open at a time, and must use increasing request
    /// ids for each state. The cluster remembers a client's last request until 4096 other clients
    /// have made a later one; a client counts once for each state that it writes to. A host with
    /// more clients should track their request ids in its state. If this future is dropped, repeat
    /// the call.
    ///
    /// # Errors
    /// As [`apply`](Self::apply); [`Error::ReplyForgotten`] when the command took effect long ago,
    /// before 16 MiB of later replies, or before this node restarted with a
    /// [`StateOnDisk`](crate::StateOnDisk). In the last case another node may know the reply.
    pub async fn apply_as(
        &self,
        client: ClientId,
        request: RequestId,
        command: M::Command,
    ) -> Result<M::Reply, Error> {
        // Each state has its own request ids.
        let client = outside_client(&format!("state {}", self.slot.name), client.0);
        self.submit(Some((client, request)), command).await
    }

    /// Fences this handle: its commands take effect only while `role` is held under `epoch`. A
    /// holder that was replaced without noticing therefore cannot change the state.
    #[must_use]
    pub fn under(mut self, role: RoleName, epoch: Epoch) -> Self {
        self.guard = Some(Guard { role, epoch });
        self
    }

    /// Sets the timeout of this handle's calls. Default: `control.proposal_timeout`. The node gives
    /// up an undecided command after that default in any case. Under overload, a command that
    /// would not be answered in time may fail earlier, with `Refusal::Busy`.
    #[must_use]
    pub fn within(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Reads the state linearizably: it includes every command acknowledged on any node before this
    /// call. That costs a round trip to a majority, shared by all waiting reads, or none on the
    /// leader if `raft.lease_drift_ppm` is set. The closure runs in the calling task, and commands
    /// wait until it returns. Dropping the future changes nothing.
    ///
    /// # Errors
    /// [`Error`] when the read cannot be confirmed, or the state has halted. It is safe to retry.
    pub async fn read<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let context = self.manager.context()?;
        let turn = async {
            // The wait for a leader ends first, so that the error says what is missing.
            let leaderless = self.timeout.map(|it| it - it / 10);
            self.slot.confirm_read(context, leaderless).await?;
            Ok(self.slot.turn_to_read().await)
        };
        let _reading = match self.limited(turn).await {
            Err(Error::Stopped) => return Err(self.manager.stop_reason()),
            // Unlike a command, a read leaves nothing in doubt.
            Err(Error::Refused(Refusal::Unknown)) => {
                let leader = context.published.view().and_then(|it| it.status.leader);
                let why = Unconfirmed::Late;
                return Err(Refusal::NotConfirmed { leader, why }.into());
            }
            turn => turn?,
        };
        self.read_local(read)
    }

    /// Reads this node's copy of the state without contacting other nodes, so it may miss recently
    /// acknowledged commands. If the state is on disk, this blocks the thread while commands are
    /// applied, which [`read`](Self::read) does not. A call from a closure or method of this or
    /// another state can deadlock. Just after a start, the copy may be empty: `read` once to catch
    /// up.
    ///
    /// # Errors
    /// [`Error::StateHalted`].
    pub fn read_local<T>(&self, read: impl FnOnce(&M) -> T) -> Result<T, Error> {
        let replica = self.replica.read();
        // A state halts while it is locked, and may hold half an entry then.
        if let Some(error) = self.slot.error() {
            return Err(error);
        }
        Ok(read(replica.state()))
    }

    /// Registers the function with which this node answers
    /// [`RemoteState::ask`](crate::RemoteState::ask), which clients outside the cluster call. Only
    /// the first registration has an effect.
    ///
    /// For a state on disk the function runs on a blocking thread. Otherwise it runs in a task of
    /// the node, and must not block. If it panics, that question fails with [`Error::Panicked`].
    pub fn answer<Q, A>(&self, answer: impl Fn(&M, Q) -> A + Send + Sync + 'static)
    where
        Q: Serialize + DeserializeOwned,
        A: Serialize,
    {
        let replica = Arc::downgrade(&self.replica);
        let context = self.manager.context();
        let full = context.map_or(ANSWERS_FULL, |it| it.transport.part_bytes(ANSWERS_FULL));
        let answers = move |questions: &[u8], is_enough: &dyn Fn(usize) -> bool| {
            let replica = replica.upgrade().ok_or(Unanswered::NotServed)?;
            let replica = replica.read();
            let mut answers = Vec::new();
            for question in parts(questions) {
                let decoded = catch_unwind(|| codec::decode(question));
                let decoded = decoded.map_err(|_| Unanswered::Panicked)?;
                let Shallow(question) = decoded.map_err(|_| Unanswered::OtherType)?;
                let written = catch_unwind(AssertUnwindSafe(|| {
                    let answer = answer(replica.state(), question);
                    push_part(&mut answers, |all| codec::try_encode(&answer, all))
                }));
                let written = written.map_err(|_| Unanswered::Panicked)?;
                written.map_err(|_| Unanswered::OtherType)?;
                if answers.len() >= full || is_enough(answers.len()) {
                    break;
                }
            }
            Ok(answers)
        };
        self.slot.set_answers(Arc::new(answers));
    }

    /// Subscribes to the changes that commands make to this node's copy of the state from now on.
    #[must_use]
    pub fn changes(&self) -> Changes {
        Changes::new(self.slot.clone())
    }

    async fn submit(
        &self,
        request: Option<(ClientId, RequestId)>,
        command: M::Command,
    ) -> Result<M::Reply, Error> {
        let data = encoded(&command)?;
        let (waiter, reply) = oneshot::channel();
        let guard = self.guard.clone();
        let context = self.manager.context()?;
        let timeout = self.timeout.unwrap_or(context.proposal_timeout);
        let caller = Caller::new(waiter, context.runtime.now(), timeout);
        let replied = async {
            if let Some(request) = request {
                let slot = self.slot.clone();
                let call = Call::Numbered {
                    slot,
                    request,
                    guard,
                    data,
                    caller,
                };
                let sent = context.submit(DriverEvent::Machine(call)).await;
                sent.ok_or_else(|| self.manager.stop_reason())?;
            } else {
                let batch_max = context.transport.part_bytes(COMMANDS_MAX);
                let conditions = Conditions { request, guard };
                let added = self.slot.add_command(&conditions, &data, caller, batch_max);
                if yield_on_error::<S, _, _>(added).await? {
                    self.slot.announce(context);
                }
            }
            reply.await.map_err(|_| self.manager.stop_reason())?
        };
        let reply: Reply = self.limited(replied).await?;
        reply.decode()
    }

    async fn limited<T: Send>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send,
    ) -> Result<T, Error> {
        let context = self.manager.context()?;
        // A node that is cut off may never apply an entry that the leader reported as committed.
        let timeout = self.timeout.unwrap_or(context.proposal_timeout);
        let done = match timeout > context.proposal_timeout {
            // A node that has left never applies it either. Shorter calls skip this second timer.
            true => {
                let work = Box::pin(or(work, self.manager.given_up()));
                context.runtime.within(timeout, work).await
            }
            false => context.runtime.within(timeout, work).await,
        };
        done.unwrap_or(Err(Error::Refused(Refusal::Unknown)))
    }
}

/// Appends the encoded state and checks that it decodes, because the log before a snapshot is
/// deleted. A state that is too large for a snapshot stays in the log.
fn write_readable<M>(state: &M, bytes: &mut Vec<u8>) -> Result<(), String>
where
    M: Serialize + DeserializeOwned,
{
    let begin = bytes.len();
    codec::try_encode(state, bytes)?;
    let written = &bytes[begin..];
    if written.len() as u64 <= SNAPSHOT_BYTES_MAX && codec::decode_large::<M>(written).is_err() {
        return Err(
            "its bytes cannot be read again. Serde's `flatten`, `tag`, `untagged` and \
             `skip_serializing_if`, and types like `serde_json::Value`, need the names of fields, \
             which are not saved"
                .into(),
        );
    }
    Ok(())
}

/// Encodes a command and checks that it decodes, so that every node can read it.
fn encoded<C: Serialize + DeserializeOwned>(command: &C) -> Result<Vec<u8>, Error> {
    let mut data = Vec::new();
    let written = codec::try_encode(command, &mut data);
    written.map_err(|reason| Error::NotEncodable { reason })?;
    let (len, max) = (data.len(), COMMANDS_MAX - PART_HEAD);
    if len > max {
        return Err(Error::CommandTooLarge { len, max });
    }
    if let Err(error) = codec::decode::<Shallow<C>>(&data) {
        let reason = match is_too_deep::<C>(&data) {
            true => format!("nested more than {DEPTH_MAX} levels deep"),
            false => error.to_string(),
        };
        return Err(Error::NotEncodable { reason });
    }
    Ok(data)
}
