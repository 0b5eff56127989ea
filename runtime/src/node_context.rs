//! The parts that the tasks of one node share. Each part guards its own state.

use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, MutexGuard, OnceLock};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use async_lock::Semaphore;
use futures_lite::FutureExt;
use quorate_core::balance::Viewpoint;
use quorate_core::id::{LogIndex, NodeId, Peer as Process};
use quorate_core::membership::{Member, State};
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::time::Time;
use quorate_core::transport::{Config, Hello, VersionRange};

use crate::access::Access;
use crate::error::Error;
use crate::event::{ClusterEvent, EventBus};
use crate::health::Checks;
use crate::holder::{Holder, Name};
use crate::http::history::History;
use crate::inbox::Inbox;
use crate::link::directory::Directory;
use crate::link::external::{External, NO_NODE, Operation};
use crate::link::limiter::ConnectionLimiter;
use crate::link::peer::Peer;
use crate::link::refusals::Refusals;
use crate::link::registry::Registry;
use crate::mailbox::DriverEvent;
use crate::peer_refusal::PeerRefusal;
use crate::published_view::Published;
use crate::replicated::slot::{BATCH_HUNG, BATCH_SLOW, Slots};
use crate::replicated::transfer::messages::Transfers;
use crate::router::Router;
use crate::runtime::{Clock, Runtime};
use crate::services::Services;
use crate::single_flight::SingleFlight;
use crate::sync::Mutex;
use crate::tasks::Tasks;

/// Concurrent reads of recordings. Each takes one of the threads that also write the log.
const RECORDING_READS_MAX: usize = 16;
/// How long a read waits for a leader to confirm it.
const LEADERLESS_MAX: Duration = Duration::from_secs(5);
/// The pause between two attempts to confirm a read.
const READ_AGAIN: Duration = Duration::from_millis(20);

/// The context that the tasks of one node share.
pub(crate) struct NodeContext<S: Runtime> {
    pub(crate) runtime: S,
    pub(crate) clock: Clock,
    pub(crate) name: Name,
    pub(crate) tasks: Tasks<S>,
    pub(crate) access: Access,
    pub(crate) transport: Config,
    /// `control.proposal_timeout`.
    pub(crate) proposal_timeout: Duration,
    /// `membership.leave_timeout`.
    pub(crate) leave_timeout: Duration,
    /// `raft.election_timeout_max`.
    pub(crate) election_timeout: Duration,
    pub(crate) mailbox: Sender<DriverEvent>,
    /// A second mailbox, for commands. Thousands of callers may wait for room in it, and heartbeats
    /// must not queue behind them.
    calls: Sender<DriverEvent>,
    pub(crate) inbox: Inbox,
    pub(crate) event_bus: EventBus,
    pub(crate) services: Arc<Services>,
    pub(crate) directory: Directory,
    /// The dials that the host's sends wait for. Each returns whether the node was at its address.
    pub(crate) dials: SingleFlight<(NodeId, SocketAddr), bool>,
    /// The leave that the host or an operator waits for.
    pub(crate) leaving: SingleFlight<(), Option<Result<Answer, Refusal>>>,
    /// The state machines of the host.
    pub(crate) machines: Slots,
    /// Large states on their way between nodes.
    pub(crate) transfers: Transfers,
    pub(crate) router: Router,
    pub(crate) published: Published,
    pub(crate) checks: Checks,
    /// Counted by the driver, for the metric of that name.
    pub(crate) event_loop_stalls: AtomicU64,
    pub(crate) history: Mutex<History>,
    /// Where the node records its boots, if it does.
    pub(crate) recordings: Option<PathBuf>,
    /// The recorder holds a clone until the recording of this boot ends.
    pub(crate) recorder_token: Arc<()>,
    /// Each read of a recording holds a permit.
    pub(crate) recording_reads: Arc<Semaphore>,
    /// Requests over TLS take turns to render long pages.
    pub(crate) page_turn: Semaphore,
    /// The data directory, unless the log lives elsewhere.
    pub(crate) data: Option<PathBuf>,
    /// The hello of this boot, without the log origin and the number of the process; known once the
    /// node has started.
    pub(crate) hello: OnceLock<Hello>,
    /// The hash keys from which `hello_to` derives a process number for each peer.
    process: RandomState,
    /// Why the node halted, if it did.
    pub(crate) halted: OnceLock<String>,
    pub(crate) registry: Registry,
    pub(crate) limiter: Arc<ConnectionLimiter>,
    /// The caller's host and the target of each connection that this node forwards.
    pub(crate) relayed: Mutex<Vec<(IpAddr, NodeId)>>,
    /// The relays to which this node has recently shown its source address, and when.
    pub(crate) authenticated_at: Mutex<Vec<(NodeId, Time)>>,
    pub(crate) refusals: Refusals,
    /// Why the files of the identity are rejected, while they are.
    identity_error: Mutex<Option<String>>,
    /// Whether the running node has read those files. A program that drops its privileges after the
    /// start never can.
    pub(crate) has_read_identity: AtomicBool,
}

/// The parts of a [`NodeContext`] that its creator provides.
pub(crate) struct NodeContextParts<S: Runtime> {
    pub(crate) runtime: S,
    pub(crate) name: Name,
    pub(crate) access: Access,
    pub(crate) transport: Config,
    /// `control.proposal_timeout`.
    pub(crate) proposal_timeout: Duration,
    /// `membership.leave_timeout`.
    pub(crate) leave_timeout: Duration,
    /// `raft.election_timeout_max`.
    pub(crate) election_timeout: Duration,
    pub(crate) mailbox: Sender<DriverEvent>,
    pub(crate) calls: Sender<DriverEvent>,
    pub(crate) inbox: Inbox,
    pub(crate) event_bus: EventBus,
    /// The node's zone and the datacenters, for routing its requests.
    pub(crate) viewpoint: Viewpoint,
    pub(crate) routing_seed: u64,
    pub(crate) services: Arc<Services>,
    pub(crate) recordings: Option<PathBuf>,
    pub(crate) data: Option<PathBuf>,
}

impl<S: Runtime> NodeContext<S> {
    /// Returns a context, and a channel that closes when its tasks have ended.
    pub(crate) fn new(parts: NodeContextParts<S>) -> (Arc<NodeContext<S>>, Receiver<!>) {
        let (tasks, finished) = Tasks::new(parts.runtime.clone());
        let runtime = parts.runtime.clone();
        let limiter = ConnectionLimiter::new(&parts.transport);
        let clock: Clock = Arc::new(move || runtime.now());
        let context = NodeContext {
            runtime: parts.runtime,
            router: Router::new(clock.clone(), parts.viewpoint, parts.routing_seed),
            clock,
            name: parts.name,
            tasks,
            access: parts.access,
            transport: parts.transport,
            proposal_timeout: parts.proposal_timeout,
            leave_timeout: parts.leave_timeout,
            election_timeout: parts.election_timeout,
            mailbox: parts.mailbox,
            calls: parts.calls,
            inbox: parts.inbox,
            event_bus: parts.event_bus,
            services: parts.services,
            directory: Directory::default(),
            dials: SingleFlight::new(),
            leaving: SingleFlight::new(),
            machines: Slots::default(),
            transfers: Transfers::default(),
            published: Published::default(),
            checks: Checks::default(),
            event_loop_stalls: AtomicU64::new(0),
            history: Mutex::default(),
            recordings: parts.recordings,
            recorder_token: Arc::default(),
            recording_reads: Arc::new(Semaphore::new(RECORDING_READS_MAX)),
            page_turn: Semaphore::new(1),
            data: parts.data,
            hello: OnceLock::new(),
            process: RandomState::new(),
            halted: OnceLock::new(),
            registry: Registry::default(),
            limiter,
            relayed: Mutex::default(),
            authenticated_at: Mutex::default(),
            identity_error: Mutex::default(),
            has_read_identity: AtomicBool::default(),
            refusals: Refusals::default(),
        };
        (Arc::new(context), finished)
    }

    /// Sets the hello that this process sends on each connection from now on.
    pub(crate) fn introduce(&self, boot: u64, address: SocketAddr) {
        let _only_once = self.hello.set(Hello {
            versions: VersionRange::OURS,
            cluster: self.name.cluster.clone(),
            peer: Process {
                node: self.name.node,
                boot,
            },
            process: 0,
            address,
            origin: Default::default(),
        });
    }

    /// Returns the hello for a new connection with `peer`; `None` before the node has started.
    ///
    /// Each peer gets a different process number. Otherwise an attacker with a copy of this
    /// node's key and any other certificate could ask this node for the number, and impersonate it
    /// elsewhere.
    pub(crate) fn hello_to(&self, peer: &Holder) -> Option<Hello> {
        let mut hello = self.hello.get()?.clone();
        hello.process = self.process.hash_one(peer);
        hello.origin = self.published.view().map_or_default(|view| view.origin);
        Some(hello)
    }

    /// The problems that the view does not show, for a person: those of the host's replicated
    /// states and transactions, and a log of an old generation.
    pub(crate) fn host_problems(&self) -> Vec<String> {
        let now = self.runtime.now();
        let mut problems = Vec::from_iter(self.refusals.superseded(now));
        problems.extend(self.machines.problems(now, BATCH_SLOW));
        problems.extend(self.machines.unopened());
        problems.extend(self.problem_of_sessions(now));
        problems.extend(self.services.transactions().problem(now));
        problems.extend(self.identity_error().as_ref().map(|error| {
            let node = self.name.node;
            format!("{node} keeps its old identity; repair the files before it restarts: {error}")
        }));
        problems
    }

    /// Describes sessions that have no backup, unless this node is the only one with data.
    fn problem_of_sessions(&self, now: Time) -> Option<String> {
        let (me, status) = (self.name.node, self.services.sessions(now));
        let has_data = |it: &Member| it.node != me && !it.is_witness && it.state != State::Left;
        let is_exposed = status.without_backup > 0
            && status.sessions > 0
            && self.published.is(|view| view.members.iter().any(has_data));
        is_exposed.then(|| {
            format!(
                "the sessions on {me} have no backup, and a restart would lose them: they need \
                 another node that is alive and does not drain"
            )
        })
    }

    /// The host problems that take this node out of a load balancer. A single peer's claim of a
    /// later generation counts only while this node has no quorum.
    pub(crate) fn state_failures(&self) -> Vec<String> {
        let now = self.runtime.now();
        let is_alone = || self.published.view().is_none_or(|it| !it.status.has_quorum);
        let mut failures = self.machines.problems(now, BATCH_HUNG);
        failures.extend(self.refusals.superseded(now).filter(|_| is_alone()));
        failures
    }

    pub(crate) fn identity_error(&self) -> MutexGuard<'_, Option<String>> {
        self.identity_error.lock()
    }

    /// The peer of that id, and whether it is new.
    pub(crate) fn peer(&self, node: NodeId) -> (Arc<Peer>, bool) {
        let make = || {
            let (clock, usage) = (self.clock.clone(), self.inbox.usage(node.into()));
            Peer::new(
                node,
                None,
                &self.transport,
                clock,
                usage,
                self.services.clone(),
            )
        };
        self.directory.peer(node, make)
    }

    /// Creates the peer for an operator or a client that has just connected.
    pub(crate) fn external_peer(&self, holder: Holder) -> Arc<Peer> {
        let forbidden = self.access.authorize(&holder, Operation::Send).err();
        let (clock, usage) = (self.clock.clone(), self.inbox.usage(holder.clone()));
        let (external, services) = (External::new(holder, forbidden), self.services.clone());
        Peer::new(
            NO_NODE,
            Some(external),
            &self.transport,
            clock,
            usage,
            services,
        )
    }

    /// Reports that a peer was refused or has refused this node. The reports are rate-limited.
    pub(crate) fn refuse(&self, address: SocketAddr, reason: PeerRefusal) {
        let now = self.runtime.now();
        let repeats = self.refusals.add(now, address.ip(), &reason);
        if let Some(repeats) = repeats {
            tracing::warn!(node = %self.name.node, %address, %reason, repeats, "peer refused");
        } else if self.name.node != NO_NODE {
            // Only a client needs every event: it puts the reason into the error of each call.
            return;
        }
        let event = ClusterEvent::PeerRefused {
            address,
            reason,
            repeats: repeats.unwrap_or(0),
        };
        self.event_bus.publish(now, event);
    }

    /// Sends the node a command, and waits for the answer; `None` if the node has stopped.
    pub(crate) async fn command(&self, command: Command) -> Option<Result<Answer, Refusal>> {
        let (answer, answered) = async_channel::bounded(1);
        let call = DriverEvent::Command { command, answer };
        self.submit(call).await?;
        answered.recv().await.ok()
    }

    /// Passes a call to the driver; `None` if the node has stopped.
    pub(crate) async fn submit(&self, call: DriverEvent) -> Option<()> {
        let Err(refused) = self.calls.try_send(call) else {
            return Some(());
        };
        // A task waits for room. A caller that is no longer polled would swallow the wake-up.
        let (calls, (done, is_done)) = (self.calls.clone(), async_channel::bounded(1));
        self.tasks.spawn(async move {
            let send = async {
                let _caller_gone = done.try_send(calls.send(refused.into_inner()).await.ok());
            };
            done.closed().or(send).await;
        });
        is_done.recv().await.ok()?
    }

    /// Where a live member listens.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        Some(self.published.view()?.live_member(node)?.address)
    }

    /// Ends all tasks, and closes connections gracefully if time allows. No new task starts.
    pub(crate) fn stop(&self) {
        self.tasks.stop();
        self.registry.close();
    }

    /// Runs a task without which the node would look healthy and not serve. If it panics, for
    /// example in the host's log subscriber, the node halts, so that others take over.
    pub(crate) fn spawn_critical(
        &self,
        purpose: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let (mailbox, task) = (self.mailbox.clone(), Box::pin(task));
        self.tasks.spawn(async move {
            if let Err(panic) = AssertUnwindSafe(task).catch_unwind().await {
                let reason = format!("its task for {purpose} panicked");
                let _driver_gone = mailbox.send(DriverEvent::Halt { reason }).await;
                resume_unwind(panic);
            }
        });
    }

    /// Ends all tasks and cuts the connections, so no queued data is sent.
    pub(crate) fn halt(&self) {
        self.tasks.stop();
        self.registry.cut();
    }

    /// Closes all subscriptions of the host.
    pub(crate) fn close_subscribers(&self) {
        self.directory.fail_all();
        self.machines.close();
        self.event_bus.close();
        self.services.close();
        self.published.roles_changed.notify(usize::MAX);
        self.inbox.close();
    }

    /// Repeats a linearizable read that no leader has confirmed, as during an election. It gives up
    /// after `limit`, or by default after [`LEADERLESS_MAX`].
    pub(crate) async fn until_confirmed<T, F: Future<Output = Result<T, Error>>>(
        &self,
        limit: Option<Duration>,
        attempt: impl Fn() -> F,
    ) -> Result<T, Error> {
        let end = self.runtime.now() + limit.unwrap_or(LEADERLESS_MAX);
        loop {
            match attempt().await {
                Err(Error::Refused(Refusal::NotConfirmed { .. })) if self.runtime.now() < end => {}
                read => return read,
            }
            self.runtime.sleep(READ_AGAIN).await;
        }
    }

    /// Waits until the view shows the effect of the entry `index`, or the node stops or leaves. A
    /// node that is cut off does not get the entry, so this waits at most
    /// `control.proposal_timeout`.
    pub(crate) async fn until_applied(&self, index: LogIndex) {
        let applied = self.tasks.until_stopped(self.published.applied(index));
        let _late = self.runtime.within(self.proposal_timeout, applied).await;
    }
}
