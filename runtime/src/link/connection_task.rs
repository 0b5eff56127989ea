//! The task of a connection: TLS handshake, hello, then bytes both ways until one side closes it.

use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::{or, yield_now};
use quorate_core::health::Relay;
use quorate_core::id::{NodeId, Peer};
use quorate_core::wire::{DecodeError, Message};

use super::external::serving;
use super::inbound::{ConnectionEnd, ConnectionEvent, Received};
use super::read_buffer::ReadBuffer;
use super::requests::Answered;
use super::resettable_timer::ResettableTimer;
use super::{Connection, Next};
use crate::holder::{Holder, subject_of};
use crate::mailbox::{DriverEvent, Window};
use crate::node_context::NodeContext;
use crate::peer_refusal::PeerRefusal;
use crate::runtime::{Reader, Runtime, Writer};
use crate::tls::{Phase, Session, Settings, WriteBuffer};
use crate::yielding;

/// How long the goodbye may take to leave.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);

/// The task yields after it has read this many bytes. Frames without credit, such as keep-alives,
/// can keep the socket full for ever.
const YIELD_BYTES: usize = 512 * 1024;

/// Which side opened a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    /// This node dialled.
    Dialed {
        /// The node that must answer, if known.
        expected: Option<NodeId>,
        /// The core asked for it and wants to know how it ends.
        is_solicited: bool,
        /// The relay that forwards its bytes, if any.
        relay: Option<Relay>,
    },
    /// The peer dialled.
    Accepted {
        /// The relay that forwards its bytes, if any.
        relay: Option<Relay>,
    },
}

impl Origin {
    pub(super) fn relay(self) -> Option<Relay> {
        match self {
            Origin::Dialed { relay, .. } | Origin::Accepted { relay } => relay,
        }
    }
}

/// A socket, and the bytes already read from it.
pub(super) struct Socket<S: Runtime> {
    pub(super) reader: S::Reader,
    pub(super) writer: S::Writer,
    pub(super) read_buffer: ReadBuffer,
}

impl<S: Runtime> Socket<S> {
    pub(super) fn new(context: &NodeContext<S>, stream: S::Stream) -> Socket<S> {
        let (reader, writer) = context.runtime.split(stream);
        #[cfg(target_os = "linux")]
        if let Some(socket) = writer.descriptor() {
            set_loss_recovery(&socket2::SockRef::from(&socket), &context.transport);
        }
        Socket {
            reader,
            writer,
            read_buffer: ReadBuffer::default(),
        }
    }
}

/// TCP doubles its pause after each lost retransmission, so a connection stays silent for seconds
/// after heavy loss has ended. The system ends it instead, and a new one resumes the session. With
/// BBR it may also trickle, which no timeout notices (docs/decisions/018).
#[cfg(target_os = "linux")]
fn set_loss_recovery(socket: &socket2::Socket, config: &quorate_core::transport::Config) {
    let _closed_already = socket.set_tcp_user_timeout(Some(config.idle_timeout / 4));
    if config.prefer_cubic {
        let _not_allowed = socket.set_tcp_congestion(b"cubic");
    }
}

/// Runs the TLS handshake. Returns the session and the holder of the peer's certificate.
pub(super) async fn tls_handshake<S: Runtime>(
    context: &NodeContext<S>,
    settings: &Settings,
    socket: &mut Socket<S>,
    origin: Origin,
) -> Result<(Session, Holder), ConnectionEnd> {
    let Socket {
        reader,
        writer,
        read_buffer,
    } = socket;
    let session = match origin {
        Origin::Dialed { .. } => settings.client(),
        Origin::Accepted { .. } => settings.server(),
    };
    let mut session = session.map_err(refused)?;
    let mut out = WriteBuffer::default();
    loop {
        let shaken = session.handshake(read_buffer.bytes(), &mut out);
        let written = writer.write_all(out.bytes()).await;
        out.clear();
        // The handshake error is more useful than a failure to write its alert.
        let (taken, phase) = shaken.map_err(refused)?;
        read_buffer.consume(taken);
        written.map_err(ConnectionEnd::Socket)?;
        match phase {
            Phase::Open => break,
            Phase::Handshaking => {}
            Phase::PeerClosed => return Err(ConnectionEnd::Peer),
        }
        let received = reader
            .read(read_buffer.room())
            .await
            .map_err(ConnectionEnd::Socket)?;
        if received == 0 {
            return Err(ConnectionEnd::Peer);
        }
        read_buffer.commit(received);
    }
    let found = identify(context, &session, origin).map_err(ConnectionEnd::Refused)?;
    Ok((session, found))
}

fn refused(error: rustls::Error) -> ConnectionEnd {
    ConnectionEnd::Refused(PeerRefusal::of_tls(&error))
}

fn identify<S: Runtime>(
    context: &NodeContext<S>,
    session: &Session,
    origin: Origin,
) -> Result<Holder, PeerRefusal> {
    let Some(certificate) = session.peer_certificates().first() else {
        return Err(PeerRefusal::NoCertificate);
    };
    let holder = subject_of(certificate).map_err(PeerRefusal::NoName)?.holder;
    match (&holder, origin) {
        (Holder::Node(node), _) if *node == context.name.node => {
            Err(PeerRefusal::OurOwnId { node: *node })
        }
        (
            Holder::Node(node),
            Origin::Dialed {
                expected: Some(expected),
                ..
            },
        ) if expected != *node => Err(PeerRefusal::WrongNode {
            expected,
            found: *node,
        }),
        // Only nodes accept connections.
        (Holder::Operator(_) | Holder::Client(_), Origin::Dialed { .. }) => {
            Err(PeerRefusal::not_joining(holder))
        }
        (_, Origin::Dialed { .. } | Origin::Accepted { .. }) => Ok(holder),
    }
}

pub(super) struct ConnectionTask<S: Runtime> {
    pub(super) context: Arc<NodeContext<S>>,
    pub(super) connection: Arc<Connection>,
    pub(super) address: SocketAddr,
    pub(super) origin: Origin,
    /// The other end, once its hello has arrived.
    pub(super) peer: Option<Peer>,
    pub(super) window: Window,
}

enum Woken {
    Read(io::Result<usize>),
    Due,
    Changed,
}

impl<S: Runtime> ConnectionTask<S> {
    /// Runs until the connection ends.
    pub(super) async fn run(&mut self, socket: Socket<S>) -> ConnectionEnd {
        let Socket {
            reader,
            writer,
            read_buffer,
        } = socket;
        let context = self.context.clone();
        let connection = self.connection.clone();
        let mut writing = pin!(write_until_closed(&connection, writer));
        let mut reading = pin!(self.read_until_over(reader, read_buffer));
        // Reading continues during a close: queued frames may need acknowledgements to leave.
        let late = async {
            let ending = connection.link.on_ending();
            if connection.link.is_open() {
                ending.await;
            }
            context.runtime.sleep(GOODBYE_TIMEOUT).await;
            Ok(Ok(()))
        };
        let read = async {
            // Our hello leaves before theirs is checked, so that both ends learn of a mismatch.
            yield_now().await;
            Err(reading.as_mut().await)
        };
        let written = async { Ok(writing.as_mut().await) };
        let end = match or(read, or(written, late)).await {
            Ok(Ok(())) => {
                if connection.link.has_sent_goodbye() {
                    let _last_bytes = context.runtime.within(GOODBYE_TIMEOUT / 2, reading).await;
                }
                return ConnectionEnd::Local;
            }
            Ok(Err(error)) => {
                // The peer has closed the socket: its last bytes may still be unread.
                let last = context.runtime.within(GOODBYE_TIMEOUT, reading).await;
                return last.unwrap_or(ConnectionEnd::Socket(error));
            }
            // The peer has stopped reading, and the next connection must not wait.
            Err(end @ ConnectionEnd::Socket(_)) => return end,
            // Nothing goes out after a cut, and the socket may be full.
            Err(end) if connection.link.is_cut() => return end,
            Err(end) => end,
        };
        // Whatever ended it, an alert or a goodbye may still reach the peer.
        connection.close();
        let _too_late = context.runtime.within(GOODBYE_TIMEOUT, writing).await;
        end
    }

    async fn read_until_over(
        &mut self,
        mut reader: S::Reader,
        mut read_buffer: ReadBuffer,
    ) -> ConnectionEnd {
        let context = self.context.clone();
        let mut timer = ResettableTimer::new(&context.runtime);
        let connection = self.connection.clone();
        let mut changed = connection.link.changed.listen();
        let mut received = Received::default();
        // The last flight of the handshake may have carried frames.
        let taken = self.connection.receive(read_buffer.bytes(), &mut received);
        read_buffer.consume(taken);
        let mut since_yield = 0;
        loop {
            for item in received.events.drain(..) {
                if let Some(end) = self.pass_on(item).await {
                    return end;
                }
            }
            let ControlFlow::Continue(deadline) = connection.link.deadline_unless_cut() else {
                return ConnectionEnd::Local;
            };
            let read = async {
                if since_yield >= YIELD_BYTES {
                    since_yield = 0;
                    yielding::yield_now::<S>().await;
                }
                Woken::Read(reader.read(read_buffer.room()).await)
            };
            let due = async {
                timer.until(deadline).await;
                Woken::Due
            };
            let notified = async {
                (&mut changed).await;
                Woken::Changed
            };
            match or(read, or(due, notified)).await {
                Woken::Read(Ok(0)) => {
                    // An orderly close begins with a goodbye or a TLS alert.
                    let error = io::ErrorKind::UnexpectedEof;
                    return ConnectionEnd::Socket(error.into());
                }
                Woken::Read(Ok(count)) => {
                    since_yield += count;
                    read_buffer.commit(count);
                    let taken = self.connection.receive(read_buffer.bytes(), &mut received);
                    read_buffer.consume(taken);
                }
                Woken::Read(Err(error)) => return ConnectionEnd::Socket(error),
                Woken::Due => {
                    // The connection is quiet, so it frees the buffers of its last burst.
                    received = Received::default();
                    read_buffer.shrink();
                    self.connection.tick(&mut received);
                }
                Woken::Changed => changed = connection.link.changed.listen(),
            }
        }
    }

    /// Drops updates about live nodes that `allow_only` does not list. Only that list distinguishes
    /// real members from invented ones.
    fn without_forbidden_nodes(&self, mut message: Message) -> Message {
        if let Message::Membership(message) = &mut message
            && !message.updates().is_empty()
        {
            let (settings, me) = (self.context.access.settings(), self.context.name.node);
            message.retain_updates(|update| {
                !update.state.is_live() || update.node == me || settings.allows(&update.node.into())
            });
        }
        message
    }

    async fn pass_on(&mut self, events: ConnectionEvent) -> Option<ConnectionEnd> {
        let peer = self.connection.peer();
        let is_of_member = matches!(
            events,
            ConnectionEvent::Node(..)
                | ConnectionEvent::Ended(ConnectionEnd::Refused(
                    PeerRefusal::WrongNode { .. } | PeerRefusal::WrongGeneration { .. }
                ))
        );
        if let Some(external) = peer.external().filter(|_| is_of_member) {
            let reason = PeerRefusal::not_joining(Holder::clone(&external.holder));
            return Some(ConnectionEnd::Refused(reason));
        }
        let mut established = None;
        let driver_event = match events {
            ConnectionEvent::Established(hello) if peer.external().is_some() => {
                self.connection.admit();
                peer.add(self.connection.link.clone(), hello.address);
                return None;
            }
            ConnectionEvent::Established(hello) => {
                established = Some(hello.peer);
                let (address, dialed) = match self.origin {
                    Origin::Dialed { .. } => (self.address, true),
                    Origin::Accepted { .. } => (hello.address, false),
                };
                let connection = self.connection.clone();
                DriverEvent::LinkUp {
                    connection,
                    peer: hello.peer,
                    process: hello.process,
                    address,
                    dialed,
                    relay: self.origin.relay(),
                }
            }
            ConnectionEvent::ExternalRequest(request) => {
                serving::serve(&self.context, &self.connection, request);
                return None;
            }
            ConnectionEvent::Node(Ok(message), len) => DriverEvent::Received {
                link: self.connection.id(),
                message: self.without_forbidden_nodes(message),
                _marker: self.window.admit(len).await,
            },
            // A message type of a later version. Its sender copes without an answer.
            ConnectionEvent::Node(Err(DecodeError::UnknownType { .. }), _) => return None,
            ConnectionEvent::Node(Err(error), _) => {
                return Some(ConnectionEnd::Refused(PeerRefusal::Undecodable(error)));
            }
            ConnectionEvent::Untaken(incoming) => {
                if let Some(reply) = incoming.reply {
                    let _connection_gone = reply.refuse(&Answered::Busy);
                }
                return None;
            }
            ConnectionEvent::Ended(end) => {
                if matches!(end, ConnectionEnd::Refused(PeerRefusal::Forbidden { .. })) {
                    // The dropped messages must not be acknowledged.
                    self.connection.cut();
                }
                return Some(end);
            }
        };
        let sent = self.context.mailbox.send(driver_event).await;
        // Only now: if the connection ends while `LinkUp` waits, its dial must count as failed.
        self.peer = self.peer.or(established);
        // The driver is gone after a shutdown, but queued frames still need acknowledgements.
        (sent.is_err() && self.connection.link.is_open()).then_some(ConnectionEnd::Local)
    }
}

async fn write_until_closed<W: Writer>(connection: &Connection, mut writer: W) -> io::Result<()> {
    let mut out = WriteBuffer::default();
    let mut has_lingered = false;
    // A listener costs an allocation. The pass after a wake-up nearly always finds work and needs
    // none; a pass that ends in waiting must have had one from its start.
    let mut writable = None;
    loop {
        let next = connection.transmit(&mut out, has_lingered);
        has_lingered = next == Next::Linger;
        if !out.is_empty() {
            writer.write_all(out.bytes()).await?;
            out.clear();
            connection.link.packets.after_write(&writer);
        }
        match (next, writable.take()) {
            (Next::Wait, Some(listener)) => listener.await,
            (Next::Wait | Next::Write, _) => writable = Some(connection.peer().on_writable()),
            (Next::Linger, _) => yield_now().await,
            (Next::Finish, _) => return writer.shutdown().await,
        }
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use quorate_core::transport::Config;
    use socket2::{Domain, Socket, Type};

    #[test]
    fn socket_gets_a_user_timeout_and_in_a_lan_cubic() {
        for (config, timeout_ms, wants_cubic) in
            [(Config::LAN, 1250, true), (Config::WAN, 3750, false)]
        {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            let is_allowed = socket.set_tcp_congestion(b"cubic").is_ok();
            socket.set_tcp_congestion(b"reno").unwrap();
            super::set_loss_recovery(&socket, &config);
            let timeout = socket.tcp_user_timeout().unwrap().unwrap();
            assert_eq!(timeout.as_millis(), timeout_ms);
            let is_cubic = socket.tcp_congestion().unwrap().starts_with(b"cubic");
            assert_eq!(is_cubic, wants_cubic && is_allowed);
        }
    }
}
