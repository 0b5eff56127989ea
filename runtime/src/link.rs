//! One connection: TLS and the core's link machine behind one short lock, and the tasks that move
//! its bytes.
//!
//! A sender passes its message to the [`Peer`], whose session outlives connections, and returns;
//! the writer encrypts what the link transmits. The reader decrypts incoming bytes in place and
//! passes on the link's outputs. I1: no lock is held across an await, no user code but wakers runs
//! under one, and a connection's lock is taken before its peer's. I2: bytes leave in the order in
//! which TLS made them, because they are made under the lock. I3: a message of a peer's host is in
//! the inbox before its acknowledgement can be transmitted.

pub(crate) mod connecting;
mod connection_task;
pub(crate) mod directory;
pub(crate) mod external;
mod inbound;
pub(crate) mod limiter;
mod packet_counts;
pub(crate) mod peer;
mod read_buffer;
pub(crate) mod reassembly;
pub(crate) mod refusals;
pub(crate) mod registry;
mod relay;
pub(crate) mod requests;
pub(crate) mod resettable_timer;
mod secure_link;

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_core::health::Relay;
use quorate_core::id::{LinkId, NodeId};
use quorate_core::transport::{Link, LogOrigin, Output, Priority, SubmitError};
use rustls_pki_types::CertificateDer;

use self::inbound::{ConnectionEnd, ConnectionEvent, Received, connection_end};
use self::peer::Peer;
use self::secure_link::{SecureLink, Stage, State};
use crate::inbox::Inbox;
use crate::peer_refusal::PeerRefusal;
use crate::tls::{Phase, Session as TlsSession, WriteBuffer};

/// A connection that is authenticated.
pub(crate) struct Connection {
    link: Arc<SecureLink>,
    peer: Arc<Peer>,
    inbox: Inbox,
    address: SocketAddr,
    certificates: Vec<CertificateDer<'static>>,
}

/// The writer's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// Write, then ask again.
    Write,
    /// Only acknowledgements are to be sent: yield first, so that the host's replies can leave
    /// together with them.
    Linger,
    /// Wait until there is something to send.
    Wait,
    /// Write, then end.
    Finish,
}

impl Connection {
    pub(crate) fn new(
        id: LinkId,
        peer: Arc<Peer>,
        inbox: Inbox,
        (address, relay): (SocketAddr, Option<Relay>),
        tls: TlsSession,
        link: Link,
    ) -> Arc<Connection> {
        let certificates = tls.peer_certificates().to_vec();
        Arc::new(Connection {
            link: SecureLink::new(id, relay, tls, link),
            peer,
            inbox,
            address,
            certificates,
        })
    }

    pub(crate) fn id(&self) -> LinkId {
        self.link.id()
    }

    pub(crate) fn node(&self) -> NodeId {
        self.peer.node()
    }

    pub(crate) fn peer(&self) -> &Arc<Peer> {
        &self.peer
    }

    /// The other end of the socket.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// The certificates that the other end presented in the handshake.
    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// The origin of the other end's log, as far as it was known when it connected.
    pub(crate) fn origin(&self) -> Option<LogOrigin> {
        Some(self.link.lock().link.peer()?.origin)
    }

    /// Queues a frame that is not retransmitted; call [`Peer::flush`] to wake the writer, once for
    /// a batch.
    pub(crate) fn submit_quietly(
        &self,
        priority: Priority,
        code: u8,
        body: &[u8],
    ) -> Result<(), SubmitError> {
        let mut state = self.link.lock();
        if state.stage != Stage::Open {
            return Err(SubmitError::Closed);
        }
        quorate_core::wire::submit(&mut state.link, priority, code, body)
    }

    /// Admits the peer for host traffic: the session continues over this connection.
    pub(crate) fn admit(&self) {
        let (now, mut received) = (self.peer.now(), Received::default());
        let mut state = self.link.lock();
        if state.stage != Stage::Open {
            return;
        }
        let mut peer = self.peer.lock();
        let (traffic, mut inbound) = peer.split(&self.peer, &self.inbox, &mut received);
        traffic.admit(now, &mut state.link, &mut |output| inbound.take(output));
        let woken = peer.after_receiving(now, &self.peer, &self.inbox, &mut received);
        drop(peer);
        drop(state);
        woken.wake();
        self.peer.flush();
        // The peer's resume was invalid.
        if !received.events.is_empty() {
            self.cut();
        }
    }

    /// Sends the queued frames and a goodbye, then ends. If another connection to the peer takes
    /// over the session, that one sends the session's frames.
    pub(crate) fn close(&self) {
        let mut state = self.link.lock();
        if state.stage == Stage::Open {
            self.link.leave(&mut state.stage, Stage::Closing);
            state.link.close();
        }
        drop(state);
        self.peer.release(&self.link);
    }

    /// Ends at once; nothing that is queued goes out over this connection.
    pub(crate) fn cut(&self) {
        self.peer.cut(&self.link);
    }

    /// Cuts the connection and fails everything that waits for its peer, because the node has
    /// ended.
    pub(crate) fn cut_with_peer(&self) {
        self.cut();
        self.peer.fail();
    }

    /// Decrypts bytes from the socket in place, and returns how many it consumed.
    fn receive(&self, bytes: &mut [u8], received: &mut Received) -> usize {
        let now = self.peer.now();
        let mut guard = self.link.lock();
        let State {
            tls,
            link,
            wire,
            stage,
            ..
        } = &mut *guard;
        if *stage == Stage::Cut {
            let ended = ConnectionEvent::Ended(ConnectionEnd::Local);
            received.events.push(ended);
            return bytes.len();
        }
        if *stage == Stage::GoodbyeSent {
            return bytes.len();
        }
        let mut peer = self.peer.lock();
        let opened = tls.open(bytes, wire, |plain| {
            let (traffic, mut inbound) = peer.split(&self.peer, &self.inbox, received);
            traffic.receive(now, link, plain, &mut |output| inbound.take(output));
        });
        let woken = peer.after_receiving(now, &self.peer, &self.inbox, received);
        // An acknowledgement may have made room on the link that carries the session.
        let session = &peer.traffic.session;
        let has_room = !link.carries(session) && session.unacked_frames() > 0;
        let is_wanted = has_room || link.wants_transmit(session) || !wire.is_empty();
        let has_ended = |event: &ConnectionEvent| matches!(event, ConnectionEvent::Ended(_));
        if received.events.iter().any(has_ended) {
            // Mark it closed now, before a sender uses it in a new session.
            self.link.is_open.store(false, Ordering::Release);
        }
        drop(peer);
        drop(guard);
        woken.wake();
        let taken = match opened {
            Ok((taken, Phase::Open | Phase::Handshaking)) => taken,
            Ok((taken, Phase::PeerClosed)) => {
                let ended = ConnectionEvent::Ended(ConnectionEnd::Peer);
                received.events.push(ended);
                taken
            }
            Err(error) => {
                let refused = ConnectionEnd::Refused(PeerRefusal::of_tls(&error));
                received.events.push(ConnectionEvent::Ended(refused));
                bytes.len()
            }
        };
        if is_wanted {
            self.peer.flush();
        }
        taken
    }

    /// Lets the link's timers run.
    fn tick(&self, received: &mut Received) {
        let now = self.peer.now();
        self.link.lock().link.tick(now, &mut |output| {
            if let Output::Closed(reason) = output {
                let ended = ConnectionEvent::Ended(connection_end(reason));
                received.events.push(ended);
            }
        });
        self.peer.flush();
    }

    /// Appends the bytes to send over the socket. If only acknowledgements are due, it sends them
    /// only once the writer `has_lingered`.
    fn transmit(&self, out: &mut WriteBuffer, has_lingered: bool) -> Next {
        let now = self.peer.now();
        let mut guard = self.link.lock();
        let State {
            tls,
            link,
            wire,
            record,
            stage,
            watched,
        } = &mut *guard;
        if matches!(*stage, Stage::GoodbyeSent | Stage::Cut) {
            return Next::Finish;
        }
        wire.append_to(out);
        let mut peer = self.peer.lock();
        let session = &mut peer.traffic.session;
        if !has_lingered && out.is_empty() && link.wants_only_to_acknowledge(session) {
            return Next::Linger;
        }
        let budget = link.write_bytes();
        while out.len() < budget {
            let mut encrypted = Ok(());
            let sent = link.transmit(now, session, record, |plain| {
                encrypted = tls.seal(plain, out);
            });
            if encrypted.is_err() {
                // The TLS session can no longer encrypt; the reader learns why.
                self.link.leave(stage, Stage::Cut);
                return Next::Finish;
            }
            if sent == 0 {
                break;
            }
        }
        let is_unidentified = link.peer().is_none() && !link.wants_transmit(session);
        let has_waiting_replies = peer.traffic.has_waiting_replies();
        drop(peer);
        if *stage == Stage::Closing && (link.has_sent_goodbye() || is_unidentified) {
            self.link.leave(stage, Stage::GoodbyeSent);
            let _alert_is_a_courtesy = tls.close(out);
            return Next::Finish;
        }
        // Sending sets the timer of the next keep-alive, which the reader waits for.
        if let Some(deadline) = link.deadline()
            && watched.is_none_or(|watched| deadline.at < watched)
        {
            *watched = Some(deadline.at);
            self.link.changed.notify(usize::MAX);
        }
        drop(guard);
        if out.is_empty() {
            return Next::Wait;
        }
        if has_waiting_replies {
            self.peer.resume_replies();
        }
        self.peer.wake_senders();
        Next::Write
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("id", &self.id())
            .field("node", &self.node())
            .finish()
    }
}
