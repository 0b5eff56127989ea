//! The host's handle to its node: [`ClusterNetworkManager`].
//!
//! Each method that concerns the cluster sends one command to the node. The host's own messages go
//! from here to a connection without passing through the node.

mod launch;
mod level;
mod members;
pub(crate) mod restart;
pub(crate) mod roles;
mod routing;
pub(crate) mod sessions;
mod state;
pub(crate) mod traffic;
pub(crate) mod transactions;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_channel::{Receiver, Sender};
use quorate_core::control::{self, Outcome, Register, outside_client};
use quorate_core::id::{ClientId, LogIndex, NodeId, Peer, RequestId};
use quorate_core::node::{Answer, Command, Config, Status};
use quorate_core::seed::Seed;
use quorate_core::time::Time;

use crate::certificate_monitor;
use crate::config::HttpConfig;
use crate::discovery::sources::{Discovery, Resolver};
use crate::disk::Disk;
use crate::error::{Error, ReloadError};
use crate::event::{EventBus, Events};
use crate::holder::Name;
use crate::identity::Identity;
use crate::inbox::{Inbox, Messages};
use crate::link::external::Authorizer;
use crate::mailbox::DriverEvent;
use crate::node_context::NodeContext;
use crate::participant::AnyParticipant;
use crate::published_view::PublishedView;
use crate::recorder::Recording;
use crate::restart::RestartMethod;
use crate::runtime::Runtime;
use crate::sql::Analyser;
use crate::sync::Mutex;
use crate::tls::Settings;

/// The handle through which the host (your application) runs one node of a cluster. Clones refer to
/// the same node, and handles of roles, states and sessions count as clones. When the last one is
/// dropped, the node stops in the background: await [`shutdown`](Self::shutdown) before you start
/// it anew.
pub struct ClusterNetworkManager<S: Runtime> {
    inner: Arc<Inner<S>>,
}

/// The result of a command that went through the control log, the cluster's Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "`outcome` says whether the command changed anything"]
#[non_exhaustive]
pub struct Applied {
    /// The index of the command's log entry.
    pub index: LogIndex,
    /// The effect of the command, or why it had none. Every node computes the same outcome.
    pub outcome: Outcome,
}

struct Inner<S: Runtime> {
    runtime: S,
    name: Name,
    event_bus: EventBus,
    inbox: Inbox,
    messages: Messages,
    setup: Mutex<Option<Setup>>,
    /// `shutdown` was called while `start` held the setup. Changes only under the lock of `setup`.
    is_stopped: AtomicBool,
    running: OnceLock<Running<S>>,
    analyser: Analyser,
}

/// Closes the inbox of a node that has never started. After a start, the driver closes it.
impl<S: Runtime> Drop for Inner<S> {
    fn drop(&mut self) {
        if self.running.get().is_none() {
            self.inbox.close();
        }
    }
}

/// Everything that `start` needs. A successful start consumes it.
pub(crate) struct Setup {
    pub(crate) config: Config,
    pub(crate) listen: SocketAddr,
    /// The address at which other nodes reach this one; by default the listening address.
    pub(crate) advertise: Option<SocketAddr>,
    pub(crate) settings: Settings,
    pub(crate) authorizer: Authorizer,
    pub(crate) disk: Box<dyn Disk>,
    pub(crate) seed: Seed,
    pub(crate) recording: Option<Recording>,
    pub(crate) discovery: Discovery,
    pub(crate) http: HttpConfig,
    pub(crate) resolver: Resolver,
    /// The file with the addresses of the members, if there is a directory for it.
    pub(crate) known_members: Option<PathBuf>,
    /// The file with the last boot as a voter, unless the host has a disk of its own.
    pub(crate) last_boot: Option<PathBuf>,
    pub(crate) participant: Option<Arc<dyn AnyParticipant>>,
    pub(crate) restart_method: RestartMethod,
}

struct Running<S: Runtime> {
    context: Arc<NodeContext<S>>,
    listens_on: SocketAddr,
    http: HttpConfig,
    /// Closes when the node has stopped.
    finished: Receiver<!>,
    /// Dropped with the last handle, which stops the driver.
    _handles: Sender<!>,
}

impl<S: Runtime> Clone for ClusterNetworkManager<S> {
    fn clone(&self) -> Self {
        ClusterNetworkManager {
            inner: self.inner.clone(),
        }
    }
}

impl<S: Runtime> fmt::Debug for ClusterNetworkManager<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterNetworkManager")
            .field("name", &self.inner.name)
            .field("listens_on", &self.local_addr())
            .finish_non_exhaustive()
    }
}

impl<S: Runtime> ClusterNetworkManager<S> {
    pub(crate) fn from_setup(runtime: S, name: Name, setup: Setup, analyser: Analyser) -> Self {
        let (inbox, messages) = crate::inbox::inbox(&setup.config.transport, runtime.clone());
        let inner = Inner {
            runtime,
            name,
            event_bus: EventBus::new(),
            inbox,
            messages,
            setup: Mutex::new(Some(setup)),
            is_stopped: AtomicBool::new(false),
            running: OnceLock::new(),
            analyser,
        };
        ClusterNetworkManager {
            inner: Arc::new(inner),
        }
    }

    /// Returns the node's status: term, Raft role, leader, quorum and log. Dropping the future
    /// changes nothing.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn status(&self) -> Result<Status, Error> {
        Ok(self.view_after_yield().await?.status.clone())
    }

    /// Reads a register from the part of the log that this node has applied, so the value may be
    /// stale. Returns `None` if the register does not exist. Dropping the future changes
    /// nothing.
    ///
    /// # Errors
    /// [`Error`] when the node is not running.
    pub async fn read(&self, key: &str) -> Result<Option<Register>, Error> {
        let Answer::Register(register) = self
            .ask(Command::Read {
                key: key.to_owned(),
            })
            .await?
        else {
            return Err(Error::WrongAnswer);
        };
        Ok(register)
    }

    /// Reads a register linearizably: the value includes every write acknowledged on any node
    /// before this call. Returns `None` if the register does not exist. On the leader it costs
    /// one round trip to a majority. Another node adds a round trip to the leader, and waits until
    /// it has applied what the leader had committed. Dropping the future changes nothing.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::NotConfirmed` when no leader has confirmed the read for
    /// 5 s. It is safe to retry.
    pub async fn read_latest(&self, key: &str) -> Result<Option<Register>, Error> {
        let attempt = || self.ask(Command::ReadLatest { key: key.into() });
        let answer = self.context()?.until_confirmed(None, attempt).await?;
        let Answer::Register(register) = answer else {
            return Err(Error::WrongAnswer);
        };
        Ok(register)
    }

    /// Proposes a command to the control log and returns its outcome. The command takes effect at
    /// most once. A follower may return before it has applied the entry itself. If the future is
    /// dropped, the command may still take effect.
    ///
    /// Do not move an exclusive role with this: `GrantRole` and `ReleaseRole` do not wait for its
    /// holder to stop. [`role`](Self::role) has calls that do.
    ///
    /// This appends a byte to a register by compare-and-set, so that no concurrent update is lost:
    ///
    /// ```
    /// # use quorate_runtime::{ClusterNetworkManager, Error, control::*, id::*, runtime::Runtime};
    /// # async fn append<S: Runtime>(
    /// #     manager: ClusterNetworkManager<S>, role: RoleName, epoch: Epoch,
    /// # ) -> Result<Outcome, Error> {
    /// loop {
    ///     let old = manager.read_latest("marks").await?.unwrap_or_default();
    ///     let value = [&old.value[..], b"x"].concat().into();
    ///     let (role, key, expected) = (role.clone(), "marks".into(), old.version);
    ///     let write = Command::WriteIf { role, epoch, key, expected, value };
    ///     match manager.propose(write).await?.outcome {
    ///         Err(Refused::OtherVersion { .. }) => continue,
    ///         outcome => return Ok(outcome),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::Unknown` when no answer came in time: the command may or
    /// may not take effect. Use [`propose_as`](Self::propose_as) if you need to retry safely.
    pub async fn propose(&self, command: control::Command) -> Result<Applied, Error> {
        self.apply(Command::Propose {
            request: None,
            command,
        })
        .await
    }

    /// Proposes a command with a client id and request id that you choose, so that retries are
    /// safe. Repeated with the same ids, the command takes effect once. After
    /// `Refused::StaleEpoch`, retry with the same ids and the current epoch. If the future is
    /// dropped, the command may still take effect.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub async fn propose_as(
        &self,
        client: ClientId,
        request: RequestId,
        command: control::Command,
    ) -> Result<Applied, Error> {
        // A host may choose any id, including one that a node uses for its own proposals.
        let client = outside_client("host", client.0);
        self.apply(Command::Propose {
            request: Some((client, request)),
            command,
        })
        .await
    }

    /// Transfers leadership to the given voter, or to the most up-to-date one. Returns the new
    /// leader once it campaigns with this node's vote. Call it on the leader. If the future is
    /// dropped, leadership may still move.
    ///
    /// # Errors
    /// [`Error::Refused`] with `Refusal::Transfer` gives the reason. After `TimedOut` a slow
    /// target may still take over.
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        let Answer::Transferred { to } = self.ask(Command::TransferLeadership { to }).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(to)
    }

    /// Replaces the certificate, key, trusted authorities (CAs) and admission lists without a
    /// restart. New connections use the new identity. Open connections are checked at once, and
    /// closed if the peer is no longer trusted. To rotate a CA, first give every node both the old
    /// and the new CA, then install new certificates, then remove the old CA.
    ///
    /// This also rereads the `[identity]` table of `quorate.toml`. From then on the node watches
    /// the files from which this identity was loaded: none if it was made or restricted in code.
    ///
    /// The check blocks the caller for about 0.2 ms per connection. With hundreds of connections,
    /// call this on a thread that does not run the node.
    ///
    /// # Errors
    /// [`ReloadError`]. The node then keeps its current identity.
    pub fn reload_identity(&self, identity: &Identity) -> Result<(), ReloadError> {
        let running = self.running().ok().filter(|_| !self.has_stopped());
        let running = running.ok_or(ReloadError::NotStarted)?;
        certificate_monitor::reload(&running.context, identity)
    }

    /// Returns a receiver for the messages, requests and streams sent to this host. All receivers
    /// share one queue.
    #[must_use]
    pub fn messages(&self) -> Messages {
        self.inner.messages.clone()
    }

    /// Subscribes to cluster events. The subscription receives only events after this call.
    #[must_use]
    pub fn subscribe_to_events(&self) -> Events {
        self.inner.event_bus.subscribe()
    }

    /// Stops the node: closes every connection gracefully and lets pending disk writes finish.
    /// Repeated and concurrent calls wait for the same shutdown. On a node that was never started
    /// it does nothing. If the future is dropped, the node may still run, or stop later: call it
    /// again to be certain.
    ///
    /// Queued messages and replies get one second to leave. A [`drain`](Self::drain) waits longer.
    ///
    /// A [`start`](Self::start) in progress may hold the addresses and the log until it returns, so
    /// await it, too. If the disk stalls, this waits 10 s for the log, logs a warning and returns.
    /// The log then stays locked until the write ends.
    ///
    /// A [state on disk](crate::StateOnDisk) finishes and commits the log entry in progress; the
    /// next start applies the rest. This waits 10 s for that. If a method of the state takes
    /// longer, do not open its files again before the state is dropped. After this, only
    /// [`Replicated`](crate::Replicated) handles keep a state open. The participant and the
    /// `answer` functions are dropped once their calls end. This does not wait for a `read` of a
    /// snapshot that another node fetches: that reader is dropped when the `read` returns.
    pub async fn shutdown(&self) {
        let Some(running) = self.running_or_stopped() else {
            return;
        };
        let _already_stopped = running.context.submit(DriverEvent::Shutdown).await;
        let _closed = running.finished.recv().await;
    }

    /// Returns the time on this node's monotonic clock.
    /// [`Incoming::deadline`](crate::Incoming::deadline) and
    /// [`TimestampedEvent::at`](crate::TimestampedEvent::at) use the same clock.
    #[must_use]
    pub fn now(&self) -> Time {
        self.inner.runtime.now()
    }

    /// Returns the address that the node listens on, or `None` before it has started.
    #[must_use]
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.inner.running.get().map(|running| running.listens_on)
    }

    /// Returns the address of the HTTP server for health endpoints, metrics and the status page,
    /// which is at `/`. `None` if `http` configures no address or the node has not started.
    #[must_use]
    pub fn http_addr(&self) -> Option<SocketAddr> {
        self.inner.running.get()?.http.listen
    }

    /// Returns the address that answers HAProxy's agent check. `None` if `http` configures no such
    /// address or the node has not started.
    #[must_use]
    pub fn agent_addr(&self) -> Option<SocketAddr> {
        self.inner.running.get()?.http.agent_listen
    }

    /// Returns this node's id and its boot number, which identifies this start of the node. The
    /// boot number is 0 until the node has started.
    #[must_use]
    pub fn me(&self) -> Peer {
        let hello = self
            .inner
            .running
            .get()
            .and_then(|running| running.context.hello.get());
        let unborn = Peer {
            node: self.inner.name.node,
            boot: 0,
        };
        hello.map_or(unborn, |hello| hello.peer)
    }

    /// Returns the node id and cluster id from this node's certificate.
    #[must_use]
    pub fn name(&self) -> &Name {
        &self.inner.name
    }
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Returns the running node. If `start` is still in progress, makes it fail with `Stopped`.
    fn running_or_stopped(&self) -> Option<&Running<S>> {
        let setup = self.inner.setup.lock();
        let running = self.inner.running.get();
        if running.is_none() && setup.is_none() {
            self.inner.is_stopped.store(true, Ordering::Relaxed);
            self.inner.event_bus.close();
            self.inner.inbox.close();
        }
        running
    }

    pub(crate) fn context(&self) -> Result<&Arc<NodeContext<S>>, Error> {
        Ok(&self.running()?.context)
    }

    fn running(&self) -> Result<&Running<S>, Error> {
        let error = || match self.has_stopped() {
            true => Error::Stopped,
            false => Error::NotStarted,
        };
        self.inner.running.get().ok_or_else(error)
    }

    /// Whether the node has halted or was shut down, also during its start.
    fn has_stopped(&self) -> bool {
        match self.inner.running.get() {
            Some(running) => running.context.mailbox.is_closed(),
            None => self.inner.is_stopped.load(Ordering::Relaxed),
        }
    }

    /// Why the node is stopped or has halted.
    pub(crate) fn stop_reason(&self) -> Error {
        match self.halted() {
            Some(reason) => Error::Halted { reason },
            None => Error::Stopped,
        }
    }

    fn halted(&self) -> Option<String> {
        self.inner.running.get()?.context.halted.get().cloned()
    }

    /// Returns the last published view without waking the driver. If the node is still starting,
    /// waits until it has started.
    async fn view(&self) -> Result<Arc<PublishedView>, Error> {
        let context = self.context()?;
        if context.hello.get().is_none() {
            self.ask(Command::Status).await?;
        }
        let is_over = context.mailbox.is_closed() || context.halted.get().is_some();
        let view = context.published.view().filter(|_| !is_over);
        view.ok_or_else(|| self.stop_reason())
    }

    /// Yields and then returns the view, because the host may poll in a loop until it changes.
    async fn view_after_yield(&self) -> Result<Arc<PublishedView>, Error> {
        // Unlike `Runtime::wake_later`, this completes under a `block_on` on a thread of the
        // runtime.
        futures_lite::future::yield_now().await;
        self.view().await
    }

    async fn ask(&self, command: Command) -> Result<Answer, Error> {
        let answer = self.context()?.command(command).await;
        Ok(answer.ok_or_else(|| self.stop_reason())??)
    }

    async fn apply(&self, command: Command) -> Result<Applied, Error> {
        let Answer::Applied { index, outcome } = self.ask(command).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(Applied { index, outcome })
    }
}
