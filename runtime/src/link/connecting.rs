//! Makes connections: accepts them, dials, and dials again.
//!
//! The session with each peer is supervised: without progress its connection is first probed, then
//! replaced, and finally the session is given up. A node that stays disconnected and is not a live
//! member is forgotten, or a cluster that replaces its nodes would keep a task for each that it
//! ever had.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::or;
use quorate_core::health::Relay;
use quorate_core::id::NodeId;
use quorate_core::transport::{CONNECT_INTERVAL, CONNECT_TIMEOUT, Link, Lost, Stall};

use super::Connection;
use super::connection_task::{ConnectionTask, Origin, Socket, tls_handshake};
use super::external::NO_NODE;
use super::inbound::ConnectionEnd;
use super::limiter::Permit;
use super::peer::Peer;
use super::relay::{self, Preamble};
use super::resettable_timer::ResettableTimer;
use crate::certificate_monitor;
use crate::holder::Holder;
use crate::mailbox::{DriverEvent, Window};
use crate::node_context::NodeContext;
use crate::peer_refusal::PeerRefusal;
use crate::runtime::{Reader, Runtime, Writer};
use crate::tls::{Session, Settings};
use crate::yielding::yield_now;

/// A node authenticates its source address to a relay at most this often.
const AUTHENTICATE_INTERVAL: Duration = Duration::from_secs(30);

/// Pause after the system refused to accept (such as: no more file descriptors).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A node is forgotten after this many times as long as a session waits for a connection: ten
/// minutes by default. Not sooner, because its first sends can fail if it returns after all.
const FORGET_FACTOR: u32 = 100;

/// Accepts connections until the node stops.
pub(crate) async fn accept<S: Runtime>(context: Arc<NodeContext<S>>, listener: S::Listener) {
    let mut is_failing = false;
    loop {
        match context.tasks.accept(&listener).await {
            None => return,
            Some(Ok((stream, address))) => {
                is_failing = false;
                admit(&context, stream, address);
                // `accept` never waits during a flood of connections.
                yield_now::<S>().await;
            }
            Some(Err(error)) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(node = %context.name.node, %error, "cannot accept connections");
                }
                if !context.tasks.pause(ACCEPT_PAUSE).await {
                    return;
                }
            }
        }
    }
}

fn admit<S: Runtime>(context: &Arc<NodeContext<S>>, stream: S::Stream, address: SocketAddr) {
    match context.limiter.admit(context.runtime.now(), address.ip()) {
        Ok(permit) => {
            let socket = Socket::new(context, stream);
            context
                .tasks
                .spawn(serve_accepted(context.clone(), socket, address, permit));
        }
        Err(reason) => context.refuse(address, reason),
    }
}

/// Serves a connection, or forwards it to another node if its preamble asks for that.
async fn serve_accepted<S: Runtime>(
    context: Arc<NodeContext<S>>,
    mut socket: Socket<S>,
    address: SocketAddr,
    permit: Permit,
) {
    let reading = relay::read_preamble(&mut socket.reader, &mut socket.read_buffer);
    let limit = context.transport.hello_timeout;
    let read = async { context.runtime.within(limit, reading).await };
    let ended = async {
        or(context.tasks.stopped(), permit.revoked()).await;
        Some(Err(io::ErrorKind::Interrupted.into()))
    };
    let relay = match or(read, ended).await {
        Some(Ok(None)) => None,
        Some(Ok(Some(Preamble::Forwarded(relay)))) => Some(relay),
        Some(Ok(Some(Preamble::Forward { to, is_detour }))) => {
            permit.on_authenticated();
            let (node, from) = (context.name.node, address.ip());
            let Some(target) = relay::admit(&context, (from, to), is_detour) else {
                return tracing::debug!(%node, %from, %to, "a connection was not forwarded");
            };
            let verified = context.runtime.within(limit, verify(&context, to, target));
            if let Some(Some(())) = context.tasks.until_stopped(verified).await {
                relay::forward(&context, (from, to), is_detour, target, socket).await;
            }
            return;
        }
        Some(Err(error)) => {
            return tracing::debug!(node = %context.name.node, %address, %error, "no handshake");
        }
        None => return context.refuse(address, PeerRefusal::NoHandshake(limit)),
    };
    let origin = Origin::Accepted { relay };
    run_connection(context, socket, address, origin, Some(permit)).await;
}

/// Completes when a node has authenticated at the host of the address that it announces. It dials
/// the address if all connections so far have come from another host.
async fn verify<S: Runtime>(context: &Arc<NodeContext<S>>, node: NodeId, address: SocketAddr) {
    let is_there = || context.limiter.is_at(node, address.ip());
    if !is_there() {
        let dialing = dial(context.clone(), address, Some(node), false);
        context.tasks.spawn(dialing);
    }
    while !is_there() {
        context.runtime.sleep(CONNECT_INTERVAL / 10).await;
    }
}

/// Reaches a node through another one, which forwards the bytes.
pub(crate) async fn dial_through<S: Runtime>(
    context: Arc<NodeContext<S>>,
    (relay, relay_address): (Relay, SocketAddr),
    node: NodeId,
    address: SocketAddr,
) {
    let limit = context.transport.hello_timeout;
    let connect = || async {
        let stream = context.runtime.connect(relay_address).await?;
        let mut socket = Socket::new(&context, stream);
        let preamble = Preamble::Forward {
            to: node,
            is_detour: relay.is_detour,
        };
        socket.writer.write_all(&preamble.encode()).await?;
        Ok::<_, io::Error>(socket)
    };
    for _attempt in 0..2 {
        let connected = context.runtime.within(limit, connect());
        let Some(Some(Ok(socket))) = context.tasks.until_stopped(connected).await else {
            return;
        };
        let origin = Origin::Dialed {
            expected: Some(node),
            is_solicited: false,
            relay: Some(relay),
        };
        if run_connection(context.clone(), socket, address, origin, None).await {
            return;
        }
        let shown = authenticate_at(&context, relay.node, relay_address);
        let shown = context.runtime.within(limit, shown);
        let is_shown = context.tasks.until_stopped(shown).await == Some(Some(Some(())));
        // A late dial through a relay would disturb a connection that has come up meanwhile.
        if !is_shown || context.directory.connected(node).is_some() {
            return;
        }
    }
}

/// Authenticates this node's source address to a relay. The relay forwards only from known
/// addresses, and may have dialled all connections so far. No hello follows the TLS handshake, so
/// this replaces no connection.
async fn authenticate_at<S: Runtime>(
    context: &NodeContext<S>,
    relay: NodeId,
    address: SocketAddr,
) -> Option<()> {
    {
        // Most failures mean that the target is down, and in an outage there are many.
        let (now, mut recent) = (context.runtime.now(), context.authenticated_at.lock());
        recent.retain(|(_, at)| now.since(*at) < AUTHENTICATE_INTERVAL);
        if recent.iter().any(|(node, _)| *node == relay) {
            return None;
        }
        recent.push((relay, now));
    }
    let mut socket = Socket::new(context, context.runtime.connect(address).await.ok()?);
    let origin = Origin::Dialed {
        expected: Some(relay),
        is_solicited: false,
        relay: None,
    };
    let settings = context.access.settings();
    let handshake = tls_handshake(context, &settings, &mut socket, origin);
    handshake.await.ok()?;
    socket.writer.shutdown().await.ok()?;
    // Closing with unread bytes would reset the connection, maybe before the relay has read all.
    while socket.reader.read(socket.read_buffer.room()).await.ok()? > 0 {}
    Some(())
}

/// Connects, and serves the connection until it ends. Returns whether the other end was the
/// expected node of the cluster.
pub(crate) async fn dial<S: Runtime>(
    context: Arc<NodeContext<S>>,
    address: SocketAddr,
    expected: Option<NodeId>,
    is_solicited: bool,
) -> bool {
    match dial_and_authenticate(&context, address, expected, is_solicited).await {
        Some(authenticated) => run_authenticated(context, authenticated).await,
        None => false,
    }
}

/// Connects and completes the TLS handshake.
pub(crate) async fn dial_and_authenticate<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    address: SocketAddr,
    expected: Option<NodeId>,
    is_solicited: bool,
) -> Option<Box<Authenticated<S>>> {
    let connecting = connect(context, address);
    let connecting = context.runtime.within(CONNECT_TIMEOUT, connecting);
    let connected = async {
        connecting
            .await
            .unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
    };
    let connected = context.tasks.until_stopped(connected).await;
    match connected.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into())) {
        Ok(stream) => {
            let origin = Origin::Dialed {
                expected,
                is_solicited,
                relay: None,
            };
            let socket = Socket::new(context, stream);
            authenticate(context, socket, address, origin, None).await
        }
        Err(error) => {
            tracing::debug!(node = %context.name.node, %address, %error, "dial failed");
            if is_solicited {
                let failed = dial_failure(context, address, Some(error.kind())).await;
                let _driver_gone = context.mailbox.send(failed).await;
            }
            None
        }
    }
}

/// The event for a dial that has failed, perhaps with an `error` of its socket.
///
/// Linux may close the connections of a killed process before its listener. The dial in between is
/// accepted and then reset, and only the next one shows that the process has ended.
async fn dial_failure<S: Runtime>(
    context: &NodeContext<S>,
    address: SocketAddr,
    mut error: Option<io::ErrorKind>,
) -> DriverEvent {
    if let Some(io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe) = error {
        let again = (context.runtime).within(CONNECT_INTERVAL, context.runtime.connect(address));
        let again = Box::pin(context.tasks.until_stopped(again)).await.flatten();
        error = again.and_then(Result::err).map(|it| it.kind());
    }
    let is_refused = error == Some(io::ErrorKind::ConnectionRefused);
    DriverEvent::DialFailed {
        address,
        is_refused,
    }
}

/// Connects. Until the peer answers, another attempt begins every [`CONNECT_INTERVAL`], because the
/// kernel may retransmit the SYN of an old attempt only seconds after the network has recovered.
fn connect<S: Runtime>(
    context: &NodeContext<S>,
    address: SocketAddr,
) -> Pin<Box<dyn Future<Output = io::Result<S::Stream>> + Send + '_>> {
    Box::pin(async move {
        let another = async {
            context.runtime.sleep(CONNECT_INTERVAL).await;
            connect(context, address).await
        };
        or(context.runtime.connect(address), another).await
    })
}

/// Serves a connection until it ends. Returns whether the peer's certificate was accepted.
async fn run_connection<S: Runtime>(
    context: Arc<NodeContext<S>>,
    socket: Socket<S>,
    address: SocketAddr,
    origin: Origin,
    permit: Option<Permit>,
) -> bool {
    match authenticate(&context, socket, address, origin, permit).await {
        Some(authenticated) => run_authenticated(context, authenticated).await,
        None => false,
    }
}

/// A connection between its TLS handshake and its hello. Dropping it affects no session.
pub(crate) struct Authenticated<S: Runtime> {
    socket: Socket<S>,
    address: SocketAddr,
    origin: Origin,
    permit: Option<Permit>,
    /// The settings by which the certificate was checked.
    settings: Settings,
    session: Session,
    holder: Holder,
}

/// Completes the TLS handshake, or reports why it has failed. The result is boxed, or each future
/// that passes it on would keep room for it as long as the connection lasts.
async fn authenticate<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    mut socket: Socket<S>,
    address: SocketAddr,
    origin: Origin,
    permit: Option<Permit>,
) -> Option<Box<Authenticated<S>>> {
    let settings = context.access.settings();
    let handshake = tls_handshake(context, &settings, &mut socket, origin);
    let limit = context.transport.hello_timeout;
    let limited = async {
        let late = || Err(ConnectionEnd::Refused(PeerRefusal::NoHandshake(limit)));
        context
            .runtime
            .within(limit, handshake)
            .await
            .unwrap_or_else(late)
    };
    let revoked = async {
        match &permit {
            Some(permit) => permit.revoked().await,
            None => std::future::pending().await,
        }
        Err(ConnectionEnd::Local)
    };
    let introduced = context.tasks.until_stopped(or(limited, revoked)).await;
    match introduced.unwrap_or(Err(ConnectionEnd::Local)) {
        Ok((session, holder)) => Some(Box::new(Authenticated {
            socket,
            address,
            origin,
            permit,
            settings,
            session,
            holder,
        })),
        Err(end) => {
            report(context, address, origin, None, end).await;
            None
        }
    }
}

/// Serves a connection from its hello to its end. Returns false before the node has started.
pub(crate) async fn run_authenticated<S: Runtime>(
    context: Arc<NodeContext<S>>,
    authenticated: Box<Authenticated<S>>,
) -> bool {
    let Authenticated {
        socket,
        address,
        origin,
        permit,
        settings,
        session,
        holder,
    } = *{ authenticated };
    let Some(connection) = open(&context, session, holder, (address, origin.relay())) else {
        report(&context, address, origin, None, ConnectionEnd::Local).await;
        return false;
    };
    if let Some(permit) = &permit {
        permit.on_authenticated();
    }
    // The address of a relayed connection does not show where the peer is.
    if connection.peer().external().is_none() && origin.relay().is_none() {
        let limiter = &context.limiter;
        let is_dialed = matches!(origin, Origin::Dialed { .. });
        limiter.on_authenticated(connection.node(), address.ip(), is_dialed);
    }
    context.registry.register(&connection);
    // A reload of the settings during the handshake missed this connection: it was not registered.
    let in_force = context.access.settings();
    if !in_force.is_same(&settings) {
        certificate_monitor::disconnect_if_untrusted(&context, &in_force, &connection);
    }
    drop((settings, in_force));
    let mut task = ConnectionTask {
        context: context.clone(),
        connection,
        address,
        origin,
        peer: None,
        window: Window::default(),
    };
    let end = serve(&mut task, socket).await;
    task.connection.cut();
    // The driver also removes the connection, but it may have stopped by now.
    let peer = task.connection.peer();
    peer.remove(task.connection.id(), !matches!(end, ConnectionEnd::Local));
    context.registry.unregister(task.connection.id());
    if task.peer.is_some() && context.name.node == NO_NODE {
        // The node forgets the session of an operator or a client with the connection.
        peer.give_up();
    }
    report(
        &context,
        address,
        origin,
        task.peer.is_some().then_some(&task.connection),
        end,
    )
    .await;
    true
}

/// Creates the connection to an authenticated holder; `None` before the node has started.
fn open<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    session: Session,
    found: Holder,
    ends: (SocketAddr, Option<Relay>),
) -> Option<Arc<Connection>> {
    let hello = context.hello_to(&found)?;
    let id = context.registry.next_link();
    let peer = match found {
        Holder::Node(node) => {
            let (peer, is_new) = context.peer(node);
            if is_new {
                context.spawn_critical("a peer", supervise(context.clone(), peer.clone()));
            }
            peer
        }
        external @ (Holder::Operator(_) | Holder::Client(_)) => {
            let peer = context.external_peer(external);
            // The client may not have given up its last session yet, and must not resume it.
            // The shift leaves room for the further sessions of one connection.
            peer.lock().traffic.session.begin_after(id.0 << 16);
            peer
        }
    };
    let (now, inbox) = (context.runtime.now(), context.inbox.clone());
    let link = Link::new(context.transport.clone(), hello, Some(peer.node()), now);
    let connection = Connection::new(id, peer, inbox, ends, session, link);
    Some(connection)
}

/// Serves a connection until it ends, and with it the session of an operator or a client.
async fn serve<S: Runtime>(task: &mut ConnectionTask<S>, socket: Socket<S>) -> ConnectionEnd {
    let peer = task.connection.peer().clone();
    if peer.external().is_none() {
        return task.run(socket).await;
    }
    let context = task.context.clone();
    let _counted = (context.directory).count_external(task.connection.id(), peer.clone());
    let kept = supervise(context.clone(), peer.clone());
    let keeping = async {
        kept.await;
        std::future::pending().await
    };
    let end = or(keeping, task.run(socket)).await;
    peer.fail();
    end
}

/// Reports to the driver and the log how a connection ended.
async fn report<S: Runtime>(
    context: &Arc<NodeContext<S>>,
    address: SocketAddr,
    origin: Origin,
    established: Option<&Arc<Connection>>,
    end: ConnectionEnd,
) {
    let node = context.name.node;
    let is_lost = !matches!(end, ConnectionEnd::Local);
    let mut socket_error = None;
    match end {
        ConnectionEnd::Local => tracing::debug!(%node, %address, "connection closed"),
        ConnectionEnd::Peer => tracing::debug!(%node, %address, "connection closed by the peer"),
        ConnectionEnd::Socket(error) => {
            tracing::debug!(%node, %address, %error, "connection failed");
            socket_error = Some(error.kind());
        }
        ConnectionEnd::Refused(reason) => context.refuse(address, reason),
    }
    let driver_event = match (established, origin) {
        (Some(connection), _) => DriverEvent::LinkDown {
            link: connection.id(),
            node: connection.node(),
            is_lost,
        },
        (
            None,
            Origin::Dialed {
                is_solicited: true, ..
            },
        ) => dial_failure(context, address, socket_error).await,
        (
            None,
            Origin::Dialed {
                is_solicited: false,
                ..
            }
            | Origin::Accepted { .. },
        ) => return,
    };
    let _driver_gone = context.mailbox.send(driver_event).await;
}

/// Runs the timers of the session with a peer until the node stops or forgets the peer.
async fn supervise<S: Runtime>(context: Arc<NodeContext<S>>, peer: Arc<Peer>) {
    let (runtime, config) = (&context.runtime, &context.transport);
    let forget_after = config.give_up_after() * FORGET_FACTOR;
    let mut timer = ResettableTimer::new(runtime);
    loop {
        let watched = peer.on_watched();
        let deadline = peer.deadline();
        // The end of the last connection sets a deadline, so this is checked again then.
        let is_away = deadline.is_none() && peer.external().is_none() && !peer.is_connected();
        let forget_at = is_away.then(|| runtime.now() + forget_after);
        let due = or(timer.until(deadline.or(forget_at)), watched);
        if context.tasks.until_stopped(due).await.is_none() {
            return;
        }
        if forget_at.is_some_and(|at| at <= runtime.now()) && forget(&context, &peer) {
            return;
        }
        match peer.tick() {
            None => {}
            Some(Stall::Probe) => peer.flush(),
            Some(Stall::Connect) => redial(&context, &peer),
            Some(Stall::Reconnect) => {
                if let Some(carrier) = peer.carrier() {
                    peer.cut(&carrier);
                }
                redial(&context, &peer);
            }
            Some(Stall::Failed(Lost { frames: 0, .. })) => {}
            Some(Stall::Failed(Lost { frames, .. })) => {
                let (node, to) = (context.name.node, peer.node());
                tracing::warn!(%node, %to, frames, "gave up on unconfirmed messages");
            }
        }
    }
}

/// Forgets a node, unless it is a live member or in use. Returns whether it did.
fn forget<S: Runtime>(context: &NodeContext<S>, peer: &Arc<Peer>) -> bool {
    let node = peer.node();
    let view = context.published.view();
    let is_live = view.is_some_and(|view| view.live_member(node).is_some());
    let on_forgotten = || context.limiter.forget(node);
    !is_live && context.directory.forget(peer, on_forgotten)
}

/// Reconnects to the node's last known address. If there is none, it leaves dialling to the core.
fn redial<S: Runtime>(context: &Arc<NodeContext<S>>, peer: &Arc<Peer>) {
    if [context.name.node, peer.node()].contains(&NO_NODE) {
        return;
    }
    let known = peer.address().or_else(|| context.address_of(peer.node()));
    let Some(address) = known else {
        return;
    };
    let dial = dial(context.clone(), address, Some(peer.node()), false);
    context.tasks.spawn(dial);
}
