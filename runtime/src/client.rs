//! [`Client`]: a connection to a cluster for operators and clients, which are not members.

mod addresses;

use std::fmt;
use std::iter::repeat_n;
use std::mem::DropGuard;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use async_channel::Receiver;
use futures_lite::future::or;
use quorate_core::balance::Viewpoint;
use quorate_core::control::{self, Refused};
use quorate_core::durable::{self, backup::Backup};
use quorate_core::id::{ClusterId, LogIndex, MachineName, NodeId, Term};
use quorate_core::membership::Member;
use quorate_core::node::{Answer, Command, Config, Refusal, Status};
use quorate_core::payload::Payload;
use quorate_core::raft::{Assembly, Snapshot, SnapshotPart};
use quorate_core::replicated::{KeptApart, kept_apart, saved_index};
use quorate_core::time::Time;
use quorate_core::transport::{Config as TransportConfig, Priority};
use quorate_core::wire::codec;

use self::addresses::{Addresses, Names};
use crate::access::Access;
use crate::discovery::lookup::LOOKUP_TIMEOUT;
use crate::error::Error;
use crate::event::{ClusterEvent, EventBus};
use crate::handle::Applied;
use crate::handle::traffic::send_all;
use crate::holder::Name;
use crate::identity::Identity;
use crate::link::connecting::{self, Authenticated};
use crate::link::external::{NO_NODE, TO_ANY_HOST, TO_HOST, TO_NODE, TO_PAGE, TO_STATE};
use crate::link::peer::Peer;
use crate::link::requests::Answered;
use crate::mailbox::{DriverEvent, MAILBOX};
use crate::node_context::{NodeContext, NodeContextParts};
use crate::peer_refusal::PeerRefusal;
use crate::runtime::Runtime;
use crate::services::Services;
use crate::single_flight::SingleFlight;
use crate::sync::Mutex;
use crate::tls::{self, Settings};
use crate::yielding::yield_on_error;

/// The maximum number of attempts at a backup. An attempt fails if the node replaces its snapshot
/// meanwhile.
const BACKUP_ATTEMPTS: usize = 5;
/// The pause after an attempt that found no leader, as during a leadership transfer.
const BACKUP_PAUSE: Duration = Duration::from_millis(200);
/// How long a node may take to answer a command. Nodes give up two seconds later (`ANSWER_MAX`).
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The next address is dialled in parallel after `idle_timeout` divided by this.
const HEAD_START_DIVISOR: u32 = 10;

/// A connection to a cluster for an operator or a client program. It is not a member: it does not
/// vote, holds no role, and no failure detector watches it. `docs/security.md` lists what it may
/// do.
///
/// It is connected to one node at a time, the first of its addresses that answers. When the
/// connection breaks, calls under way fail, and the next call connects again, beginning with the
/// next address. A silent address delays the next one by a tenth of `transport.idle_timeout`, 0.5 s
/// by default. Clones share the connection; it ends with the last of them.
///
/// A node that drains, leaves or is removed tells a [request](Self::request) to try another node.
/// Requests and messages then use a connection to the next node, while those under way finish at
/// the old one.
///
/// A node that is cut off or removed still answers, but commits no proposal and confirms no read.
/// When such calls have not succeeded for `transport.idle_timeout`, the next one first asks whether
/// the node has a quorum. If not, a client with names or several addresses breaks the connection
/// itself, and other calls under way fail. This check can add `idle_timeout` to the timeout of a
/// call.
///
/// If the identity comes from [`Identity::load`] and was not restricted in code, each new
/// connection uses the files as they are then, so a renewed certificate needs no restart.
pub struct Client<S: Runtime> {
    inner: Arc<Inner<S>>,
}

struct Inner<S: Runtime> {
    context: Arc<NodeContext<S>>,
    addresses: Arc<Mutex<Addresses>>,
    /// The connection attempt that all calls share. A node starts a new session for each
    /// connection, so a client must not open two.
    connecting: SingleFlight<(), Result<Arc<Peer>, Error>>,
    /// The start time of the first command that needs a quorum since the last success or check.
    waiting_since: Mutex<Option<Time>>,
    host: Mutex<HostConnection<S>>,
}

/// The connection that carries requests and messages to a host.
struct HostConnection<S: Runtime> {
    /// `None` until the first move: the connection for commands carries them, too.
    client: Option<Client<S>>,
    /// The next client, while it connects.
    next: Option<Client<S>>,
    /// No other node was found, so requests stay with this one until then.
    stays_until: Time,
}

impl<S: Runtime> Clone for Client<S> {
    fn clone(&self) -> Self {
        Client {
            inner: self.inner.clone(),
        }
    }
}

impl<S: Runtime> fmt::Debug for Client<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("addresses", &self.addresses().all)
            .finish_non_exhaustive()
    }
}

impl<S: Runtime> Client<S> {
    /// Connects to the first node that answers at one of the addresses. `quorate certs add
    /// client-billing` makes a directory for [`Identity::load`]. Dropping the future leaves no
    /// connection.
    ///
    /// # Errors
    /// [`Error::NotConnected`] gives the reason for each address; [`Error::Forbidden`] when the
    /// identity is that of a node.
    pub async fn connect(
        identity: &Identity,
        addresses: impl IntoIterator<Item = SocketAddr>,
    ) -> Result<Self, Error> {
        Self::connect_with(identity, addresses, TransportConfig::LAN).await
    }

    /// Like [`connect`](Self::connect), but with other timeouts and limits than those of
    /// [`TransportConfig::LAN`]. Pass [`TransportConfig::WAN`] for a distant cluster. Dropping the
    /// future leaves no connection.
    ///
    /// # Errors
    /// [`Error::Config`] when a node would reject `transport`, or as [`connect`](Self::connect).
    pub async fn connect_with(
        identity: &Identity,
        addresses: impl IntoIterator<Item = SocketAddr>,
        transport: TransportConfig,
    ) -> Result<Self, Error> {
        Self::open(identity, Addresses::fixed(addresses), transport).await
    }

    /// Like [`connect_with`](Self::connect_with), but for names such as `"db.example.org:7000"`.
    /// The client resolves them again for each new connection, so it follows nodes that move. If
    /// that fails, or takes over a tenth of `transport.idle_timeout`, it uses the addresses that it
    /// had. Dropping the future leaves no connection.
    ///
    /// # Errors
    /// [`Error::Unresolved`] when no name has an address within 10 s, or as
    /// [`connect_with`](Self::connect_with).
    pub async fn connect_by_name(
        identity: &Identity,
        names: impl IntoIterator<Item: ToSocketAddrs + fmt::Debug + Send + Sync + 'static>,
        transport: TransportConfig,
    ) -> Result<Self, Error> {
        let names = Vec::from_iter(names);
        let shown = format!("{names:?}");
        let names = Names::new(names);
        let found = names.resolve(&S::default(), LOOKUP_TIMEOUT).await;
        let mut addresses = Addresses::fixed(found.map_err(|error| Error::Unresolved {
            names: shown,
            reason: error.to_string(),
        })?);
        addresses.names = Some(Arc::new(names));
        Self::open(identity, addresses, transport).await
    }

    async fn open(
        identity: &Identity,
        addresses: Addresses,
        transport: TransportConfig,
    ) -> Result<Self, Error> {
        if identity.node().is_some() {
            let reason = format!(
                "{} is a node; operators and clients have certificates of their own, which \
                 `quorate certs add operator-anna` makes",
                identity.subject()
            );
            return Err(Error::Forbidden { reason });
        }
        let settings = Settings::new(identity, tls::provider()).map_err(|error| {
            let reason = PeerRefusal::of_tls(&error);
            let tried = addresses.all.iter().map(|at| (*at, Some(reason.clone())));
            let tried = tried.collect();
            Error::NotConnected { tried }
        })?;
        let cluster = identity.subject().cluster.clone();
        // The core validates only the whole configuration of a node.
        let mut config = Config::lan(cluster.clone(), NodeId(1), ([127, 0, 0, 1], 1).into());
        config.transport = transport.clone();
        // A client sends no appends, so their size must not rule out a transport.
        config.raft.bytes_per_append_max = 1024;
        config.validate()?;
        let client = Client::new(S::default(), settings, cluster, addresses, transport);
        client.connected().await?;
        Ok(client)
    }

    fn new(
        runtime: S,
        settings: Settings,
        cluster: ClusterId,
        addresses: Addresses,
        transport: TransportConfig,
    ) -> Self {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        let (mailbox, driver_events) = async_channel::bounded(MAILBOX);
        let (inbox, _nobody_sends_to_clients) = crate::inbox::inbox(&transport, runtime.clone());
        let (context, _tasks) = NodeContext::new(NodeContextParts {
            runtime,
            name: Name {
                node: NO_NODE,
                cluster,
            },
            access: Access::new(settings, Arc::new(|_, _| false)),
            transport,
            proposal_timeout: ANSWER_TIMEOUT,
            leave_timeout: Duration::ZERO,
            election_timeout: Duration::ZERO,
            calls: mailbox.clone(),
            mailbox,
            inbox,
            event_bus: EventBus::new(),
            viewpoint: Viewpoint::default(),
            routing_seed: 0,
            services: Services::new(None).into(),
            recordings: None,
            data: None,
        });
        context.introduce(1, nowhere);
        context
            .tasks
            .spawn(register_connections(context.clone(), driver_events));
        let inner = Inner {
            context,
            addresses: Arc::new(Mutex::new(addresses)),
            connecting: SingleFlight::new(),
            waiting_since: Mutex::default(),
            host: Mutex::new(HostConnection {
                client: None,
                next: None,
                stays_until: Time::ZERO,
            }),
        };
        Client {
            inner: Arc::new(inner),
        }
    }

    /// Sends a request to the host of the connected node and waits for the reply. If the future is
    /// dropped, the request may still be executed.
    ///
    /// If the node drains, leaves or is removed, its host does not get the request, and the client
    /// moves to the next address. It spends at most half of the remaining time on each move. If it
    /// finds no node that accepts the request, it stops moving for `transport.idle_timeout`, and
    /// the host of its present node gets the request.
    ///
    /// # Errors
    /// [`Error`]: not connected, forbidden, busy, unanswered, or no reply within `timeout`.
    pub async fn request(
        &self,
        payload: impl AsRef<[u8]> + Send + Sync,
        timeout: Duration,
    ) -> Result<Payload, Error> {
        let (runtime, body) = (self.runtime(), payload.as_ref());
        let deadline = runtime.now() + timeout;
        let mut asked = Vec::new();
        loop {
            let client = self.of_host();
            let stays = runtime.now() < self.host().stays_until;
            let to = if stays { TO_HOST } else { TO_ANY_HOST };
            let (target, answered) = client.exchange_until(to, body, deadline, timeout).await?;
            if stays || answered != Answered::TryAnother {
                return answered.into_result(target, timeout);
            }
            // If all nodes redirect it, it stays with the first: the others may be removed.
            let has_asked_all =
                asked.first() == Some(&target) || asked.len() >= self.address_count();
            asked.push(target);
            let limit = deadline.since(runtime.now()) / 2;
            if has_asked_all || !self.move_from(&client, limit).await {
                self.host().stays_until = runtime.now() + self.inner.context.transport.idle_timeout;
            }
        }
    }

    fn host(&self) -> MutexGuard<'_, HostConnection<S>> {
        self.inner.host.lock()
    }

    fn addresses(&self) -> MutexGuard<'_, Addresses> {
        self.inner.addresses.lock()
    }

    /// Returns the client whose connection carries requests and messages.
    fn of_host(&self) -> Self {
        self.host().client.as_ref().unwrap_or(self).clone()
    }

    /// Replaces `old` once the next node is connected, unless another call has replaced it. Returns
    /// false if no other node answers within `limit`.
    async fn move_from(&self, old: &Self, limit: Duration) -> bool {
        let is_current =
            |host: &HostConnection<S>| host.client.as_ref().unwrap_or(self).is_same(old);
        let next = match &mut *self.host() {
            host if is_current(host) => host.next.get_or_insert_with(|| old.of_next_node()).clone(),
            _ => return true,
        };
        let Some(Ok(peer)) = self.runtime().within(limit, next.connected()).await else {
            return false;
        };
        let (is_other, mut host) = (Some(peer.node()) != old.node(), self.host());
        if is_current(&host)
            && let Some(next) = host.next.take().filter(|_| is_other)
        {
            host.client = Some(next);
        }
        is_other
    }

    /// Sends a message to the host of the connected node. Returns when it is in that host's inbox.
    /// If the future is dropped, the message may still arrive.
    ///
    /// # Errors
    /// [`Error`] when delivery fails. A node that forbids this client to send causes
    /// [`Error::Disconnected`].
    pub async fn send(&self, message: impl AsRef<[u8]> + Send + Sync) -> Result<(), Error> {
        let client = self.of_host();
        let peer = client.connected().await?;
        yield_on_error::<S, _, _>(send_all(&peer, Priority::default(), &[message]).await).await
    }

    /// Returns the status of the connected node. Dropping the future changes nothing.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn status(&self) -> Result<Status, Error> {
        let Answer::Status(status) = self.ask(Command::Status).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(*status)
    }

    /// Returns every member that the connected node knows of, including dead members. Dropping the
    /// future changes nothing.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn members(&self) -> Result<Vec<Member>, Error> {
        let Answer::Members(members) = self.ask(Command::Members).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(members)
    }

    /// Proposes a command to the control log. The connected node need not be the leader. If the
    /// future is dropped, the command may still take effect.
    ///
    /// # Errors
    /// As [`ask`](Self::ask). After [`Error::Disconnected`], [`Error::Timeout`] and
    /// `Refusal::Unknown` the command may have taken effect, or may still do so.
    pub async fn propose(&self, command: control::Command) -> Result<Applied, Error> {
        let applied = self.propose_here(command.clone()).await?;
        let Err(Refused::NeedsVoter { leader }) = applied.outcome else {
            return Ok(applied);
        };
        self.connected_to(leader).await?.propose_here(command).await
    }

    async fn propose_here(&self, command: control::Command) -> Result<Applied, Error> {
        let propose = Command::Propose {
            request: None,
            command,
        };
        let Answer::Applied { index, outcome } = self.ask(propose).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(Applied { index, outcome })
    }

    /// Transfers leadership to the given voter, or to the most up-to-date one. Connects to the
    /// present leader for that. If the future is dropped, leadership may still move.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn transfer_leadership(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        let status = self.status().await?;
        let at_leader = match status.leader.filter(|leader| *leader != status.me.node) {
            Some(leader) => self.connected_to(leader).await?,
            None => self.clone(),
        };
        let Answer::Transferred { to } = at_leader.ask(Command::TransferLeadership { to }).await?
        else {
            return Err(Error::WrongAnswer);
        };
        Ok(to)
    }

    /// Takes a backup of the cluster's replicated state: roles, registers, and the hosts'
    /// [`replicated`](crate::ClusterNetworkManager::replicated) states. It includes everything
    /// acknowledged before this call. It excludes data that lives only in memory, such as sessions.
    /// Dropping the future changes nothing.
    ///
    /// # Errors
    /// As [`ask`](Self::ask). [`Error::Timeout`] also when the host of that node does not run one
    /// of the replicated states: ask another node. `Refusal::Busy` when the cluster writes faster
    /// than the backup is read, another backup of that node keeps interrupting it, or the node is
    /// still catching up.
    /// [`Error::TooLargeForBackup`] when a state on disk is too large to be copied into snapshots.
    /// [`Error::WrongAnswer`] when this version cannot read the cluster's snapshot.
    pub async fn backup(&self) -> Result<Backup, Error> {
        for attempt in 1..=BACKUP_ATTEMPTS {
            let mut part = match self.backup_part(0).await {
                Err(Error::Refused(Refusal::NotConfirmed { .. })) if attempt < BACKUP_ATTEMPTS => {
                    self.runtime().sleep(BACKUP_PAUSE).await;
                    continue;
                }
                part => part?,
            };
            let mut assembly = Assembly::of(&part.of).ok_or(Error::WrongAnswer)?;
            // `add` fails if the node has replaced the snapshot with a later one.
            while assembly.add(&part) {
                if assembly.is_whole() {
                    let cluster = self.inner.context.name.cluster.clone();
                    let snapshot = assembly.finish().ok_or(Error::WrongAnswer)?;
                    check_complete(&snapshot)?;
                    return Ok(Backup { cluster, snapshot });
                }
                part = self.backup_part(assembly.held()).await?;
            }
        }
        Err(Refusal::Busy.into())
    }

    async fn backup_part(&self, offset: u64) -> Result<SnapshotPart, Error> {
        let Answer::Backup(part) = self.ask(Command::Backup { offset }).await? else {
            return Err(Error::WrongAnswer);
        };
        Ok(part)
    }

    /// Sends any command to the connected node and returns its answer. If the future is dropped,
    /// the node may still execute the command.
    ///
    /// # Errors
    /// [`Error::Forbidden`] names the rule that forbids the command; [`Error::Refused`] when the
    /// node cannot execute it. [`Error::Timeout`] after 30 s. A `Command::Leave` can take longer
    /// than that and continues: ask again to wait for it. [`Error::PeerBusy`] while 64 other
    /// commands of this client and its clones are under way.
    pub async fn ask(&self, command: Command) -> Result<Answer, Error> {
        let needs_quorum = matches!(
            command,
            Command::Propose { .. }
                | Command::ReadLatest { .. }
                | Command::ConfirmRead
                | Command::Backup { offset: 0 }
        );
        let has_no_other = |it: &Addresses| it.all.len() == 1 && it.names.is_none();
        if !needs_quorum || has_no_other(&self.addresses()) {
            return self.ask_node(command).await;
        }
        // Check before the command: a caller that times out drops this future before its end.
        let limit = self.inner.context.transport.idle_timeout;
        let is_overdue = |since: &mut Time| self.runtime().now() >= *since + limit;
        if self.waiting_since().take_if(is_overdue).is_some() {
            let disconnect = self.disconnect_without_quorum();
            self.runtime().within(limit, disconnect).await;
        }
        self.waiting_since().get_or_insert(self.runtime().now());
        let answer = self.ask_node(command).await?;
        *self.waiting_since() = None;
        Ok(answer)
    }

    fn waiting_since(&self) -> MutexGuard<'_, Option<Time>> {
        self.inner.waiting_since.lock()
    }

    /// Breaks the connection if the node has no quorum, or has lost its log. Overload alone does
    /// not break it.
    async fn disconnect_without_quorum(&self) {
        if let Ok(Answer::Status(status)) = self.ask_node(Command::Status).await
            && (!status.has_quorum || status.waiting.is_some())
            && let Some(peer) = self.inner.context.directory.get(status.me.node)
        {
            peer.connections().iter().for_each(|it| peer.cut(it));
        }
    }

    async fn ask_node(&self, command: Command) -> Result<Answer, Error> {
        let body = codec::to_vec(&command);
        let reply = self.exchange(TO_NODE, &body, ANSWER_TIMEOUT).await?;
        let result = codec::decode::<Result<Answer, Refusal>>(&reply);
        Ok(result.map_err(|_malformed| Error::WrongAnswer)??)
    }

    /// Fetches one of the node's HTTP paths, such as `/cluster` or `/metrics`, over this
    /// connection. This works even if the node serves no HTTP. Operators can also fetch
    /// `/recordings`, which lists the names and lengths of the node's recordings, and
    /// `/recordings/NAME/OFFSET`, which returns the piece of a recording at that offset. Dropping
    /// the future changes nothing.
    ///
    /// # Errors
    /// [`Error::NoPage`], [`Error::Forbidden`], or as [`request`](Self::request).
    pub async fn page(&self, path: &str) -> Result<Payload, Error> {
        let reply = self
            .exchange(TO_PAGE, path.as_bytes(), ANSWER_TIMEOUT)
            .await?;
        let page = codec::decode::<Result<Payload, String>>(&reply);
        let page = page.map_err(|_malformed| Error::WrongAnswer)?;
        page.map_err(|reason| Error::NoPage {
            path: path.to_owned(),
            reason,
        })
    }

    /// Asks the node about a replicated state of its host.
    pub(crate) async fn ask_state(&self, body: &[u8], limit: Duration) -> Result<Payload, Error> {
        self.exchange(TO_STATE, body, limit).await
    }

    pub(crate) fn runtime(&self) -> &S {
        &self.inner.context.runtime
    }

    /// Returns a client that tries the leader first, if one is known, and then this client's
    /// addresses. Also returns that leader's term.
    pub(crate) async fn near_leader(&self) -> Result<(Self, Option<Term>), Error> {
        let (status, members) = (self.status().await?, self.members().await?);
        let term = status.leader.map(|_| status.term);
        let leader = status.leader.filter(|leader| *leader != status.me.node);
        let Some(leader) = members.iter().find(|it| Some(it.node) == leader) else {
            return Ok((self.clone(), term));
        };
        let mut addresses = self.addresses().clone();
        // Former leaders may have moved, and each dead address costs a timeout.
        addresses.all.retain(|address| {
            let mut live = members.iter().filter(|it| it.state.is_live());
            *address != leader.address
                && (addresses.configured.contains(address) || live.any(|it| it.address == *address))
        });
        addresses.all.insert(0, leader.address);
        addresses.last = 0;
        Ok((self.with_addresses(addresses), term))
    }

    pub(crate) fn address_count(&self) -> usize {
        self.addresses().all.len()
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// Returns the connected node, if there is one.
    pub(crate) fn node(&self) -> Option<NodeId> {
        Some(self.inner.context.directory.any_connected()?.node())
    }

    /// The address of the connection or the last dial, or the first address if there was none.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        let addresses = self.addresses();
        addresses.all.get(addresses.last.saturating_sub(1)).copied()
    }

    /// Returns a client that tries the same addresses, starting after [`address`](Self::address).
    pub(crate) fn of_next_node(&self) -> Self {
        let mut addresses = self.addresses().clone();
        addresses.rotate(addresses.last.max(1));
        self.with_addresses(addresses)
    }

    /// Returns a client with the same identity, settings and clock for other addresses.
    fn with_addresses(&self, addresses: Addresses) -> Self {
        let context = &self.inner.context;
        let (runtime, cluster) = (context.runtime.clone(), context.name.cluster.clone());
        let (settings, transport) = (context.access.settings(), context.transport.clone());
        Client::new(runtime, settings, cluster, addresses, transport)
    }

    /// Returns a client with the same identity for the member `node`.
    async fn connected_to(&self, node: NodeId) -> Result<Self, Error> {
        let members = self.members().await?;
        let addresses = members.iter().filter(|member| member.node == node);
        let addresses = Addresses::fixed(addresses.map(|member| member.address));
        Ok(self.with_addresses(addresses))
    }

    async fn exchange(&self, to: u8, body: &[u8], timeout: Duration) -> Result<Payload, Error> {
        let deadline = self.runtime().now() + timeout;
        let (target, answered) = self.exchange_until(to, body, deadline, timeout).await?;
        answered.into_result(target, timeout)
    }

    /// Returns the node that was asked, and its answer. `timeout` is only for error messages.
    async fn exchange_until(
        &self,
        to: u8,
        body: &[u8],
        deadline: Time,
        timeout: Duration,
    ) -> Result<(NodeId, Answered), Error> {
        let (runtime, priority) = (self.runtime(), Priority::default());
        let request = [&[to], body].concat();
        let sent = async {
            let peer = self.connected().await?;
            let target = peer.node();
            let send = |place| peer.send_request(runtime.now(), place, deadline, &request);
            let sent = peer.when_taken(priority, request.len(), send).await;
            let call = sent.map_err(|error| Error::of_submit(error, target))?;
            Ok::<_, Error>((target, call))
        };
        let late = || match self.inner.context.directory.any_connected() {
            Some(peer) => Error::Timeout {
                target: peer.node(),
                timeout,
            },
            None => {
                let tried = self.addresses().all.iter().map(|at| (*at, None)).collect();
                Error::NotConnected { tried }
            }
        };
        let sent = runtime.within(deadline.since(runtime.now()), sent).await;
        let (target, mut call) = yield_on_error::<S, _, _>(sent.ok_or_else(late)?).await?;
        let answered = call.answer().await;
        Ok((target, answered.ok_or(Error::Disconnected { target })?))
    }

    /// Returns the connected node. Connects first if necessary.
    async fn connected(&self) -> Result<Arc<Peer>, Error> {
        let context = &self.inner.context;
        if let Some(peer) = context.directory.any_connected() {
            return Ok(peer);
        }
        let attempt = self.inner.connecting.join((), |completer| {
            let (shared, addresses) = (context.clone(), self.inner.addresses.clone());
            // In its own task, so a cancelled call leaves no half-open connection to the next call.
            context.tasks.spawn(async move {
                completer.complete(connect(&shared, &addresses).await);
            });
        });
        attempt.result().await.unwrap_or(Err(Error::Stopped))
    }
}

/// Races the TLS handshakes with the addresses, each with a head start over the next. Only one
/// connection at a time proceeds to its hello, which begins a session.
async fn connect<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    addresses: &Mutex<Addresses>,
) -> Result<Arc<Peer>, Error> {
    if let Some(peer) = context.directory.any_connected() {
        return Ok(peer);
    }
    if let Err(error) = reload_identity(context).await {
        tracing::warn!(%error, "cannot reload the client's identity: the last one stays");
    }
    let head_start = context.transport.idle_timeout / HEAD_START_DIVISOR;
    let names = addresses.lock().names.clone();
    if let Some(names) = names {
        match names.resolve(&context.runtime, head_start).await {
            Ok(found) => addresses.lock().update(found),
            Err(error) => tracing::debug!(%error, "the client keeps the addresses of its names"),
        }
    }
    let mut events = context.event_bus.subscribe();
    let Addresses { all, last, .. } = addresses.lock().clone();
    let count = all.len();
    // The node of the last connection comes last, because it may hang.
    let all = all.iter().copied().zip(1..).cycle().skip(last).take(count);
    let (finished, handshakes) = async_channel::unbounded();
    // The channel closes when the last handshake has ended.
    let mut dials = all.clone().zip(repeat_n(finished, count));
    loop {
        if handshakes.is_empty()
            && let Some(((address, place), finished)) = dials.next()
        {
            addresses.lock().last = place;
            let shared = context.clone();
            context.tasks.spawn(async move {
                let dial = connecting::dial_and_authenticate(&shared, address, None, false);
                let _another_was_first = finished.try_send((place, dial.await));
            });
        }
        match context.runtime.within(head_start, handshakes.recv()).await {
            Some(Ok((place, Some(authenticated)))) => {
                addresses.lock().last = place;
                if let Some(peer) = exchange_hellos(context, authenticated).await {
                    return Ok(peer);
                }
            }
            Some(Ok((_, None))) | None => {}
            Some(Err(_closed)) => break,
        }
    }
    let mut tried = Vec::from_iter(all.map(|(address, _)| (address, None)));
    for event in events.so_far() {
        if let ClusterEvent::PeerRefused {
            address, reason, ..
        } = event
            && let Some((_, refusal)) = tried.iter_mut().find(|(at, _)| *at == address)
        {
            *refusal = Some(reason);
        }
    }
    Err(Error::NotConnected { tried })
}

/// Serves a connection in the background, and returns its node unless the client is rejected.
async fn exchange_hellos<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    authenticated: Box<Authenticated<S>>,
) -> Option<Arc<Peer>> {
    let (token, ended) = async_channel::bounded::<()>(1);
    let connection = connecting::run_authenticated(context.clone(), authenticated);
    context.tasks.spawn(async move {
        connection.await;
        drop(token);
    });
    let reached = async { Some(context.directory.wait_for_any().await) };
    let failed = async {
        let _closed = ended.recv().await;
        None
    };
    or(reached, failed).await
}

/// Loads the files of the identity again, if they have changed.
async fn reload_identity<S: Runtime>(context: &NodeContext<S>) -> Result<(), String> {
    let known = context.access.settings();
    let Some(source) = known.source.clone() else {
        return Ok(());
    };
    let load = move || match source.has_changed()? {
        true => Identity::load(&source.directory).map(Some),
        false => Ok(None),
    };
    let loaded = context.runtime.blocking(load).await.unwrap_or(Ok(None));
    if let Some(identity) = loaded.map_err(|error| error.to_string())? {
        let renewed = known.renewed(&identity).map_err(|it| it.to_string())?;
        context.access.replace_settings(&known, renewed);
    }
    Ok(())
}

/// Registers connections as they open and close, until the client is dropped.
async fn register_connections<S: Runtime>(
    context: Arc<NodeContext<S>>,
    driver_events: Receiver<DriverEvent>,
) {
    // The runtime may end before the client. No timeout would then end a request.
    let _with_the_runtime = DropGuard::new(&*context, stop);
    while let Some(Ok(driver_event)) = context.tasks.until_stopped(driver_events.recv()).await {
        if let DriverEvent::LinkUp {
            connection,
            address,
            ..
        } = driver_event
        {
            connection.admit();
            context.directory.add(connection, address);
        } else if let DriverEvent::LinkDown {
            link,
            node,
            is_lost,
        } = driver_event
        {
            context.directory.remove(node, link, is_lost);
        }
    }
}

impl<S: Runtime> Drop for Inner<S> {
    fn drop(&mut self) {
        stop(&self.context);
    }
}

/// Ends the tasks of a client, and fails its requests.
fn stop<S: Runtime>(context: &NodeContext<S>) {
    context.stop();
    context.close_subscribers();
}

/// Fails unless the snapshot holds every replicated state as of its last entry.
fn check_complete(snapshot: &Snapshot) -> Result<(), Error> {
    // A snapshot that this version cannot read may also lack a large state.
    let read = durable::read(snapshot).map_err(|_| Error::WrongAnswer)?;
    let mut states = read.machines.into_iter();
    states.try_for_each(|(name, saved)| check_state(name, &saved, snapshot.meta().index))
}

fn check_state(name: MachineName, saved: &[u8], index: LogIndex) -> Result<(), Error> {
    if let Some(KeptApart { len: bytes, .. }) = kept_apart(saved) {
        return Err(Error::TooLargeForBackup { name, bytes });
    }
    // A state that the node has just fetched can be newer. A restored cluster reuses the indexes
    // after the snapshot, and that state would skip their commands.
    match saved_index(saved) > Some(index) {
        true => Err(Refusal::Busy.into()),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_snapshot_is_no_backup() {
        let state = Payload::copy_from(b"of a later version");
        let snapshot = Snapshot::new(LogIndex(7), Term(3), [NodeId(1)].into(), state);
        assert_eq!(check_complete(&snapshot), Err(Error::WrongAnswer));
    }

    #[test]
    fn snapshot_with_a_newer_state_is_no_backup() {
        for (holds, expected) in [(7, Ok(())), (9, Err(Refusal::Busy.into()))] {
            let name = MachineName::new("c").expect("a name");
            let saved = codec::to_vec(&LogIndex(holds));
            assert_eq!(check_state(name, &saved, LogIndex(7)), expected);
        }
    }
}
