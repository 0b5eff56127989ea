//! The context that the tasks of one node share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use event_listener::Event;
use futures_lite::future::or;
use quorate_core::balance::{Snapshot, Viewpoint};
use quorate_core::id::{Epoch, LinkId, LogIndex, NodeId, Peer as Process, RoleName};
use quorate_core::metrics::Metrics;
use quorate_core::node::{Answer, Command, Refusal};
use quorate_core::transport::{Config, Hello, VersionRange};

use crate::event::{ClusterEvent, EventBus};
use crate::health::Checks;
use crate::holder::{Holder, Name};
use crate::http::history::History;
use crate::inbox::Inbox;
use crate::link::Connection;
use crate::link::directory::Directory;
use crate::link::external::{Authorizer, External, Operation};
use crate::link::limiter::ConnectionLimiter;
use crate::link::peer::Peer;
use crate::link::refusals::Refusals;
use crate::mailbox::DriverEvent;
use crate::peer_refusal::PeerRefusal;
use crate::published_view::PublishedView;
use crate::replicated::slot::Slots;
use crate::replicated::transfer::messages::Transfers;
use crate::router::Router;
use crate::runtime::{Clock, Runtime};
use crate::services::Services;
use crate::single_flight::SingleFlight;
use crate::tls::Settings;

/// The context that the tasks of one node share.
pub(crate) struct NodeContext<S: Runtime> {
    pub(crate) runtime: S,
    pub(crate) clock: Clock,
    pub(crate) name: Name,
    settings: RwLock<Settings>,
    authorizer: Authorizer,
    pub(crate) transport: Config,
    /// `control.proposal_timeout`.
    pub(crate) proposal_timeout: Duration,
    /// `membership.leave_timeout`.
    pub(crate) leave_timeout: Duration,
    pub(crate) mailbox: Sender<DriverEvent>,
    pub(crate) inbox: Inbox,
    pub(crate) event_bus: EventBus,
    pub(crate) services: Arc<Services>,
    pub(crate) directory: Directory,
    /// The dials that the host's sends wait for. Each says whether the node was at the address.
    pub(crate) dials: SingleFlight<(NodeId, SocketAddr), bool>,
    /// The leave that the host or an operator waits for.
    pub(crate) leaving: SingleFlight<(), Option<Result<Answer, Refusal>>>,
    /// The state machines of the host.
    pub(crate) machines: Slots,
    /// Large states on their way between nodes.
    pub(crate) transfers: Transfers,
    pub(crate) router: Router,
    /// What the node knew after its last round of steps; `None` before the first.
    view: RwLock<Option<Arc<PublishedView>>>,
    /// Notified when the view says something new about roles, and when the node stops.
    pub(crate) roles_changed: Event,
    /// Notified when a call of `join_cluster` ends.
    pub(crate) join_ended: Event,
    /// For each role, the last epoch that the host has given up. The view shows this node as the
    /// holder until it applies the entry, but by then another node may act on the role.
    given_up: RwLock<BTreeMap<RoleName, Epoch>>,
    /// Notified when the view has a later applied entry.
    applied_changed: Event,
    pub(crate) checks: Checks,
    pub(crate) history: Mutex<History>,
    /// Where the node records its boots, if it does.
    pub(crate) recordings: Option<PathBuf>,
    /// The data directory, unless the log lives elsewhere.
    pub(crate) data: Option<PathBuf>,
    /// The hello of this boot, without the log origin and the number of the process; known once the
    /// node has started.
    pub(crate) hello: OnceLock<Hello>,
    /// The keys of the numbers that each peer knows this process by.
    process: RandomState,
    /// Why the node halted, if it did.
    pub(crate) halted: OnceLock<String>,
    links: AtomicU64,
    /// Every connection whose tasks run, established or not.
    registry: Mutex<BTreeMap<LinkId, Arc<Connection>>>,
    pub(crate) limiter: Arc<ConnectionLimiter>,
    /// Connections of others that this node forwards.
    pub(crate) relayed: Arc<AtomicUsize>,
    pub(crate) refusals: Refusals,
    is_stopping: AtomicBool,
    stopping: Event,
    /// Each task holds a clone; when all are gone, the tasks are over.
    task_token: Mutex<Option<Sender<Infallible>>>,
}

/// The parts of a [`NodeContext`] that its creator provides.
pub(crate) struct NodeContextParts<S: Runtime> {
    pub(crate) runtime: S,
    pub(crate) name: Name,
    pub(crate) settings: Settings,
    pub(crate) authorizer: Authorizer,
    pub(crate) transport: Config,
    /// `control.proposal_timeout`.
    pub(crate) proposal_timeout: Duration,
    /// `membership.leave_timeout`.
    pub(crate) leave_timeout: Duration,
    pub(crate) mailbox: Sender<DriverEvent>,
    pub(crate) inbox: Inbox,
    pub(crate) event_bus: EventBus,
    /// Where the node is, for its requests.
    pub(crate) viewpoint: Viewpoint,
    pub(crate) routing_seed: u64,
    pub(crate) services: Arc<Services>,
    pub(crate) recordings: Option<PathBuf>,
    pub(crate) data: Option<PathBuf>,
}

impl<S: Runtime> NodeContext<S> {
    /// A context, and a channel that closes when its tasks are over.
    pub(crate) fn new(parts: NodeContextParts<S>) -> (Arc<NodeContext<S>>, Receiver<Infallible>) {
        let (token, tasks) = async_channel::bounded(1);
        let runtime = parts.runtime.clone();
        let limiter = ConnectionLimiter::new(&parts.transport);
        let clock: Clock = Arc::new(move || runtime.now());
        let context = NodeContext {
            runtime: parts.runtime,
            router: Router::new(clock.clone(), parts.viewpoint, parts.routing_seed),
            clock,
            name: parts.name,
            settings: RwLock::new(parts.settings),
            authorizer: parts.authorizer,
            transport: parts.transport,
            proposal_timeout: parts.proposal_timeout,
            leave_timeout: parts.leave_timeout,
            mailbox: parts.mailbox,
            inbox: parts.inbox,
            event_bus: parts.event_bus,
            services: parts.services,
            directory: Directory::default(),
            dials: SingleFlight::new(),
            leaving: SingleFlight::new(),
            machines: Slots::default(),
            transfers: Transfers::default(),
            view: RwLock::default(),
            roles_changed: Event::new(),
            join_ended: Event::new(),
            given_up: RwLock::default(),
            applied_changed: Event::new(),
            checks: Checks::default(),
            history: Mutex::default(),
            recordings: parts.recordings,
            data: parts.data,
            hello: OnceLock::new(),
            process: RandomState::new(),
            halted: OnceLock::new(),
            links: AtomicU64::new(1),
            registry: Mutex::default(),
            limiter,
            relayed: Arc::default(),
            refusals: Refusals::default(),
            is_stopping: AtomicBool::new(false),
            stopping: Event::new(),
            task_token: Mutex::new(Some(token)),
        };
        (Arc::new(context), tasks)
    }

    /// What this process says of itself on each connection from now on.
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

    /// What this process says of itself on a connection with `peer` that is made now; `None` before
    /// the node has started.
    ///
    /// Each peer knows the process by another number. Otherwise an attacker with a copy of this
    /// node's key and any other certificate could ask this node for the number, and pass for it
    /// elsewhere.
    pub(crate) fn hello_to(&self, peer: &Holder) -> Option<Hello> {
        let mut hello = self.hello.get()?.clone();
        hello.process = self.process.hash_one(peer);
        hello.origin = self.view().map(|view| view.origin).unwrap_or_default();
        Some(hello)
    }

    /// A link id never used before in this boot.
    pub(crate) fn next_link(&self) -> LinkId {
        LinkId(self.links.fetch_add(1, Ordering::Relaxed))
    }

    /// The TLS settings in force.
    pub(crate) fn settings(&self) -> Settings {
        self.settings
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Locks the TLS settings to change them for new connections.
    pub(crate) fn settings_mut(&self) -> RwLockWriteGuard<'_, Settings> {
        self.settings
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Every connection whose tasks run.
    pub(crate) fn connections(&self) -> Vec<Arc<Connection>> {
        self.registry().values().cloned().collect()
    }

    /// The peer of that id, and whether it is new.
    pub(crate) fn peer(&self, node: NodeId) -> (Arc<Peer>, bool) {
        let make = || {
            let (clock, usage) = (self.clock.clone(), self.inbox.usage(node.into()));
            Peer::new(node, &self.transport, clock, usage, self.services.clone())
        };
        self.directory.peer(node, make)
    }

    /// An operator or a client that has just connected.
    pub(crate) fn external_peer(&self, holder: Holder) -> Arc<Peer> {
        let forbidden = self.authorize(&holder, Operation::Send).err();
        let (clock, usage) = (self.clock.clone(), self.inbox.usage(holder.clone()));
        let external = External::new(holder, forbidden);
        Peer::of_external(
            external,
            &self.transport,
            clock,
            usage,
            self.services.clone(),
        )
    }

    /// Whether an operator or a client may do something: the table of rights must allow it, and
    /// neither the configuration nor the host forbid it.
    pub(crate) fn authorize(
        &self,
        holder: &Holder,
        operation: Operation<'_>,
    ) -> Result<(), PeerRefusal> {
        let (kind, right) = (holder.kind(), operation.right());
        let ask_host = AssertUnwindSafe(|| (self.authorizer)(holder, operation));
        let withheld_by = if !right.is_of(kind) {
            None
        } else if let Some(key) = self.settings().withheld_by(kind, right) {
            Some(key)
        } else if catch_unwind(ask_host).unwrap_or(false) {
            return Ok(());
        } else {
            Some("the host")
        };
        Err(PeerRefusal::Forbidden {
            holder: holder.clone(),
            right,
            withheld_by,
        })
    }

    /// A peer is refused, or has refused this node: reports it, unless there is a burst of them.
    pub(crate) fn refuse(&self, address: SocketAddr, reason: PeerRefusal) {
        let now = self.runtime.now();
        let Some(repeats) = self.refusals.add(now, address.ip(), &reason) else {
            return;
        };
        tracing::warn!(node = %self.name.node, %address, %reason, repeats, "peer refused");
        let event = ClusterEvent::PeerRefused {
            address,
            reason,
            repeats,
        };
        self.event_bus.publish(now, event);
    }

    /// Gives the node a command, and waits for the answer; `None` when the node is over.
    pub(crate) async fn command(&self, command: Command) -> Option<Result<Answer, Refusal>> {
        let (answer, answered) = async_channel::bounded(1);
        let driver_event = DriverEvent::Command { command, answer };
        self.mailbox.send(driver_event).await.ok()?;
        answered.recv().await.ok()
    }

    /// Where a node listens, as far as the routing table knows.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<SocketAddr> {
        let routes = self.routes();
        let mut targets = routes.targets().iter();
        let known = targets.find(|known| known.peer.node == node)?;
        Some(known.address)
    }

    /// Runs a task that `stop` waits for; nothing after `stop`.
    pub(crate) fn spawn<T: Send>(&self, task: impl Future<Output = T> + Send + 'static) {
        let token = self
            .task_token
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        if let Some(token) = token {
            self.runtime.spawn(async move {
                let _result = task.await;
                drop(token);
            });
        }
    }

    /// Registers a connection, so that stopping the node ends it.
    pub(crate) fn register(&self, connection: &Arc<Connection>) {
        self.registry().insert(connection.id(), connection.clone());
        // Either `stop` found it in the registry, or this call sees that the node stops.
        if self.is_stopping.load(Ordering::SeqCst) {
            stop(connection);
        }
    }

    pub(crate) fn unregister(&self, link: LinkId) {
        self.registry().remove(&link);
    }

    fn registry(&self) -> MutexGuard<'_, BTreeMap<LinkId, Arc<Connection>>> {
        self.registry.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes all tasks end, with a goodbye where there is time for it; no further ones start.
    pub(crate) fn stop(&self) {
        self.end_tasks(stop);
    }

    /// Ends all tasks; nothing that is queued leaves.
    pub(crate) fn halt(&self) {
        self.end_tasks(Connection::cut_with_peer);
    }

    fn end_tasks(&self, end: impl Fn(&Connection)) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.stopping.notify(usize::MAX);
        // Cloned, so that nothing is called under the lock.
        let connections = self.connections();
        connections.iter().for_each(|connection| end(connection));
        drop(
            self.task_token
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take(),
        );
    }

    /// Closes all subscriptions of the host.
    pub(crate) fn close_subscribers(&self) {
        for peer in self.directory.all() {
            peer.fail();
        }
        self.machines.close();
        self.event_bus.close();
        self.services.close();
        self.roles_changed.notify(usize::MAX);
        self.inbox.close();
    }

    /// Completes when the node stops.
    pub(crate) async fn stopped(&self) {
        let stopping = self.stopping.listen();
        if !self.is_stopping.load(Ordering::SeqCst) {
            stopping.await;
        }
    }

    /// Returns the result of `work`, or `None` if the node stops first.
    pub(crate) async fn until_stopped<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let done = async { Some(work.await) };
        let stopped = async {
            self.stopped().await;
            None
        };
        or(done, stopped).await
    }

    pub(crate) fn routes(&self) -> Arc<Snapshot> {
        self.router.snapshot()
    }

    /// What the node knew after its last round of steps; `None` before the first.
    pub(crate) fn view(&self) -> Option<Arc<PublishedView>> {
        self.view
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn publish_view(&self, view: PublishedView) {
        let mut published = self.view.write().unwrap_or_else(PoisonError::into_inner);
        let before = published.as_ref();
        let has_other_roles = before.is_none_or(|before| before.has_other_roles(&view));
        let has_applied = before.is_none_or(|it| it.status.applied != view.status.applied);
        *published = Some(Arc::new(view));
        drop(published);
        if has_other_roles {
            self.roles_changed.notify(usize::MAX);
        }
        if has_applied {
            self.applied_changed.notify(usize::MAX);
        }
    }

    /// Waits until the view shows the effect of the entry `index`, or the node stops. A node that
    /// is cut off does not get the entry, so this waits for at most `control.proposal_timeout`.
    pub(crate) async fn until_applied(&self, index: LogIndex) {
        let applied = async {
            loop {
                let changed = self.applied_changed.listen();
                if self.view().is_some_and(|view| view.status.applied >= index) {
                    return;
                }
                changed.await;
            }
        };
        let applied = self.until_stopped(applied);
        let _late = self.runtime.within(self.proposal_timeout, applied).await;
    }

    /// Ends this node's right to act on a role under `epoch`, for good. Returns whether it had not
    /// ended before.
    pub(crate) fn give_up_role(&self, role: &RoleName, epoch: Epoch) -> bool {
        let mut given_up = self
            .given_up
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let is_new = given_up.get(role).is_none_or(|last| *last < epoch);
        if is_new {
            given_up.insert(role.clone(), epoch);
        }
        drop(given_up);
        self.roles_changed.notify(usize::MAX);
        is_new
    }

    /// Whether the host has given up a role under `epoch` or a later one.
    pub(crate) fn has_given_up(&self, role: &RoleName, epoch: Epoch) -> bool {
        let given_up = self.given_up.read().unwrap_or_else(PoisonError::into_inner);
        given_up.get(role).is_some_and(|last| epoch <= *last)
    }

    /// The node's metrics as of its last round of steps.
    pub(crate) fn metrics(&self) -> Metrics {
        self.view().map_or(Metrics::default(), |view| view.metrics)
    }

    pub(crate) fn publish(&self, routes: Arc<Snapshot>) {
        self.router.publish(routes);
    }
}

/// Ends a connection with the node; the other end learns what was not taken.
fn stop(connection: &Connection) {
    connection.peer().stop();
    connection.close();
}
