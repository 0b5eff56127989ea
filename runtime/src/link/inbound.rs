//! Dispatches what a session receives: messages to the inbox, bytes to their streams, answers to
//! pending requests. All of it happens under the peer's lock; none of it waits.

use std::io;
use std::iter::once_with;
use std::mem::take;
use std::sync::Arc;

use quorate_core::payload::Payload;
use quorate_core::time::Time;
use quorate_core::transport::{CloseReason, Hello, Output, Priority, Traffic, TrafficOutput};
use quorate_core::wire::{DecodeError, Message};

use super::external::{TO_ANY_HOST, TO_HOST};
use super::peer::streams::StreamId;
use super::peer::{Peer, PeerState, Woken};
use super::reassembly::{Chunk, InboundStream, Reassembly};
use super::requests::Waiter;
use crate::holder::Holder;
use crate::inbox::Inbox;
use crate::inbox::usage::{Charge, FRAME_BYTES, Quota, Reserved};
use crate::message::{Incoming, Reply};
use crate::peer_refusal::PeerRefusal;
use crate::stream::IncomingStream;

/// Events that the reader passes on, outside the locks.
pub(crate) enum ConnectionEvent {
    Established(Hello),
    /// With its length in bytes.
    Node(Result<Message, DecodeError>, usize),
    /// A request of an operator or a client that does not go to the host.
    ExternalRequest(Incoming),
    /// A message or request that the host does not get, because the node stops or the sender is
    /// over its quota. It is refused outside the locks.
    Untaken(Incoming),
    Ended(ConnectionEnd),
}

/// Why a connection ended.
#[derive(Debug)]
pub(crate) enum ConnectionEnd {
    /// This side closed it.
    Local,
    /// The peer sent a goodbye, or closed the socket.
    Peer,
    /// The socket failed.
    Socket(io::Error),
    /// The peer broke a rule, or was refused.
    Refused(PeerRefusal),
}

pub(super) fn connection_end(reason: CloseReason) -> ConnectionEnd {
    match reason {
        CloseReason::Goodbye => ConnectionEnd::Peer,
        CloseReason::Idle => ConnectionEnd::Socket(io::ErrorKind::TimedOut.into()),
        reason @ (CloseReason::HelloTimeout
        | CloseReason::WrongCluster { .. }
        | CloseReason::WrongNode { .. }
        | CloseReason::WrongVersion { .. }
        | CloseReason::WrongBootstrap { .. }
        | CloseReason::WrongGeneration { .. }
        | CloseReason::Fault(_)) => ConnectionEnd::Refused(PeerRefusal::of_close(reason)),
    }
}

/// Holds the events and messages that a connection has received, until the locks are released.
#[derive(Default)]
pub(super) struct Received {
    pub(super) events: Vec<ConnectionEvent>,
    /// For the inbox; empty between calls.
    delivered: Vec<Incoming>,
    /// The room of the long messages among them, until the inbox has taken them.
    reserved: Vec<Reserved>,
}

impl PeerState {
    /// The traffic, and the context that receives its outputs.
    pub(super) fn split<'a>(
        &'a mut self,
        peer: &'a Arc<Peer>,
        inbox: &'a Inbox,
        received: &'a mut Received,
    ) -> (&'a mut Traffic<Waiter>, InboundContext<'a>) {
        let inbound = InboundContext {
            peer,
            inbox,
            received,
            reassembly: &mut self.reassembly,
            has_room: &mut self.has_room,
        };
        (&mut self.traffic, inbound)
    }

    /// The work to do outside the lock after receiving.
    pub(super) fn after_receiving<'a>(
        &mut self,
        now: Time,
        peer: &'a Arc<Peer>,
        inbox: &Inbox,
        received: &mut Received,
    ) -> Woken<'a> {
        let partial = self.traffic.session.partial_bytes();
        if partial != self.reassembly.partial.as_ref().map_or(0, Charge::len) {
            self.reassembly.partial = Some(Charge::new(peer.usage(), Quota::Parts, partial));
        }
        // A node's transactions and sessions go on while this host leaves its messages unread.
        let has_part = partial > 0
            && (peer.external().is_some() || self.traffic.session.has_partial_for_host());
        let brings_any = has_part || !received.delivered.is_empty();
        if brings_any && is_exhausted(peer, inbox, &self.reassembly) {
            // These messages are not acknowledged: their senders learn that they are lost.
            self.give_up();
            self.has_room = true;
        } else {
            peer.set_delivering(self.reassembly.generation);
            inbox.put(Some(peer), &mut received.delivered);
        }
        received.reserved.clear();
        let untaken = received.delivered.drain(..).map(ConnectionEvent::Untaken);
        received.events.extend(untaken);
        // The credit of refused requests goes back here, because the connection's task may end
        // before it refuses them, while the session continues.
        for event in &received.events {
            if let ConnectionEvent::Untaken(it) = event {
                self.traffic.session.consume(now, it.priority, it.cost());
            }
        }
        // Refusals first: a stream that has ended and is consumed counts as delivered.
        for stream in take(&mut self.reassembly.refused) {
            self.traffic.session.refuse_stream(now, stream);
        }
        for (stream, cost) in take(&mut self.reassembly.consumed) {
            self.traffic.session.consume_stream(now, stream, cost);
        }
        if self.reassembly.frames.take().is_some() {
            self.charge_frames(peer);
        }
        self.woken(peer)
    }

    /// The session answers each stream with frames that it queues without asking for room. A peer
    /// that opens stream after stream and acknowledges none of these loses the session.
    fn charge_frames(&mut self, peer: &Peer) {
        // Credit frames are `Critical`. The other classes hold only this host's own messages.
        let (session, first) = (&self.traffic.session, Priority::Critical);
        let frames = session.queued(first) - session.acked(first);
        let frames = usize::try_from(frames).unwrap_or(usize::MAX);
        if frames > 0 {
            let len = frames.saturating_mul(FRAME_BYTES);
            self.reassembly.frames = Some(Charge::new(peer.usage(), Quota::Frames, len));
            if peer.usage().has_too_many_frames() {
                self.give_up();
            }
        }
    }
}

/// Whether a sender is over its quota. The unaccepted streams of its ended sessions are discarded
/// first: their writers have no confirmation that they were read.
fn is_exhausted(peer: &Peer, inbox: &Inbox, reassembly: &Reassembly) -> bool {
    peer.usage().is_exhausted() && {
        inbox.discard_streams(|stream| stream.is_left_over(peer, reassembly.generation));
        peer.usage().is_exhausted()
    }
}

#[inline]
fn incoming(
    peer: &Peer,
    priority: Priority,
    deadline: Option<Time>,
    body: &[u8],
    cost: usize,
) -> Incoming {
    Incoming {
        from: peer.node(),
        client: peer.external().map(|it| it.holder.clone()),
        priority,
        payload: Payload::copy_from(body),
        deadline,
        reply: None,
        // No message in one piece comes near that.
        cost: u32::try_from(cost).unwrap_or(u32::MAX),
    }
}

/// Receives the outputs of a session.
pub(super) struct InboundContext<'a> {
    peer: &'a Arc<Peer>,
    inbox: &'a Inbox,
    received: &'a mut Received,
    reassembly: &'a mut Reassembly,
    has_room: &'a mut bool,
}

impl InboundContext<'_> {
    /// Most outputs are messages of a node's host. They take this short path, which is inlined.
    #[inline]
    pub(super) fn take(&mut self, output: TrafficOutput<'_, Waiter>) {
        match output {
            TrafficOutput::Link(&Output::Message {
                priority,
                deadline,
                body,
                cost,
                ..
            }) if self.peer.external().is_none() => {
                // Unlike `push`, this builds the message in its place.
                let message = || incoming(self.peer, priority, deadline, body, cost);
                self.received.delivered.extend(once_with(message));
            }
            TrafficOutput::Link(output) => self.on_output(output),
            TrafficOutput::Ended(waiter, outcome) => waiter.end(outcome),
        }
    }

    fn on_output(&mut self, output: &Output<'_>) {
        let external = self.peer.external();
        if let Some(reason) = external.and_then(|it| it.forbidden.as_ref())
            && let Output::Message { .. } | Output::StreamOpened { .. } = output
        {
            let refused = ConnectionEvent::Ended(ConnectionEnd::Refused(reason.clone()));
            return self.received.events.push(refused);
        }
        match *output {
            Output::Established(ref hello) => self
                .received
                .events
                .push(ConnectionEvent::Established(hello.clone())),
            Output::Node { code, body } => {
                let message = Message::decode(code, body);
                let event = ConnectionEvent::Node(message, body.len());
                self.received.events.push(event);
            }
            Output::Message {
                priority,
                deadline,
                body,
                cost,
                ..
            } => self.deliver(incoming(self.peer, priority, deadline, body, cost)),
            Output::Request {
                priority,
                id,
                deadline,
                body,
                cost,
            } => self.on_request(priority, id, deadline, body, cost),
            Output::Service { body } => self.on_service(body),
            Output::StreamOpened {
                stream,
                priority,
                total,
            } => self.open(stream, priority, total),
            Output::StreamData { stream, body, cost } => self.on_data(stream, body, cost),
            Output::StreamEnded {
                stream,
                is_complete,
            } => self.end(stream, is_complete),
            // Their waiters have already been notified.
            Output::Reply { .. }
            | Output::Acked { .. }
            | Output::StreamRefused { .. }
            | Output::StreamClosed { .. } => {}
            Output::Room | Output::Resumed => *self.has_room = true,
            Output::Lost(_) => {
                self.reassembly.lose();
                *self.has_room = true;
            }
            Output::Closed(ref reason) => self
                .received
                .events
                .push(ConnectionEvent::Ended(connection_end(reason.clone()))),
        }
    }

    /// Passed on under the lock: the services rely on the order.
    fn on_service(&mut self, body: &[u8]) {
        if let Some(external) = self.peer.external() {
            let reason = PeerRefusal::not_joining(Holder::clone(&external.holder));
            let refused = ConnectionEvent::Ended(ConnectionEnd::Refused(reason));
            return self.received.events.push(refused);
        }
        let services = self.peer.services();
        services.receive(self.peer.node(), Payload::copy_from(body));
    }

    /// The first byte of a request of an operator or a client tells whether the host or the node
    /// answers it.
    fn on_request(
        &mut self,
        priority: Priority,
        id: u64,
        deadline: Option<Time>,
        body: &[u8],
        cost: usize,
    ) {
        let to_host = match (self.peer.external(), body.split_first()) {
            (None, _) => Some(body),
            (Some(it), _) if it.forbidden.is_some() => None,
            (Some(_), Some((&TO_HOST, body))) => Some(body),
            (Some(_), Some((&TO_ANY_HOST, body))) if !self.inbox.serving().redirects() => {
                Some(body)
            }
            (Some(_), _) => None,
        };
        let (peer, generation) = (self.peer.clone(), self.reassembly.generation);
        let serving = self.inbox.serving().clone();
        let mut request = incoming(self.peer, priority, deadline, to_host.unwrap_or(body), cost);
        request.reply = Some(Reply::to_peer(serving, peer, generation, priority, id));
        match to_host {
            Some(_) if self.inbox.serving().is_over() || self.peer.is_over_quota(priority) => {
                self.received.events.push(ConnectionEvent::Untaken(request));
            }
            Some(_) => self.deliver(request),
            None => self
                .received
                .events
                .push(ConnectionEvent::ExternalRequest(request)),
        }
    }

    #[inline]
    fn deliver(&mut self, incoming: Incoming) {
        self.received.delivered.push(incoming);
    }

    fn open(&mut self, number: u16, priority: Priority, total: u64) {
        self.reassembly.frames = Some(Charge::new(self.peer.usage(), Quota::Frames, 0));
        let total = usize::try_from(total).unwrap_or(usize::MAX);
        let inbound_stream = if total > 0 {
            self.open_message(priority, total)
        } else if self.peer.external().is_none() {
            self.open_stream(number, priority)
        } else {
            None
        };
        match inbound_stream {
            Some(stream) => drop(self.reassembly.streams.insert(number, stream)),
            None => self.reassembly.refused.push(number),
        }
    }

    /// Reserves room for a whole long message before any of it is stored, or refuses it.
    fn open_message(&self, priority: Priority, total: usize) -> Option<InboundStream> {
        let room = self.inbox.reserve(self.peer.usage(), total)?;
        Some(InboundStream::Message {
            priority,
            room,
            bytes: Vec::new(),
        })
    }

    fn open_stream(&self, number: u16, priority: Priority) -> Option<InboundStream> {
        if is_exhausted(self.peer, self.inbox, self.reassembly) {
            return None;
        }
        let generation = self.reassembly.generation;
        let id = StreamId { generation, number };
        let (sender, receiver) = async_channel::unbounded();
        let wake_later = self.inbox.yield_counter().wake_later;
        let incoming = IncomingStream::new(self.peer.clone(), id, priority, receiver, wake_later);
        let is_kept = self.inbox.put_stream(incoming);
        is_kept.then_some(InboundStream::Stream(sender))
    }

    fn on_data(&mut self, stream: u16, body: &[u8], cost: usize) {
        let reassembly = &mut *self.reassembly;
        match reassembly.streams.get_mut(&stream) {
            Some(InboundStream::Stream(sender)) => {
                let bytes = Payload::copy_from(body);
                let charge = Charge::new(self.peer.usage(), Quota::Parts, cost);
                if sender.try_send(Chunk::Bytes { bytes, charge }).is_ok() {
                    return;
                }
                reassembly.streams.remove(&stream);
                reassembly.refused.push(stream);
            }
            Some(InboundStream::Message { room, bytes, .. }) => {
                if bytes.len() + body.len() <= room.len() {
                    bytes.extend_from_slice(body);
                } else {
                    reassembly.streams.remove(&stream);
                    reassembly.refused.push(stream);
                }
            }
            None => {}
        }
        reassembly.consumed.push((stream, cost));
    }

    fn end(&mut self, stream: u16, is_complete: bool) {
        match self.reassembly.streams.remove(&stream) {
            Some(InboundStream::Stream(sender)) => {
                let _reader_gone = sender.try_send(Chunk::End { is_complete });
            }
            Some(InboundStream::Message {
                priority,
                room,
                bytes,
            }) if is_complete && bytes.len() == room.len() => {
                self.received.reserved.push(room);
                self.deliver(Incoming {
                    payload: Payload::from(bytes),
                    ..incoming(self.peer, priority, None, &[], 0)
                });
            }
            Some(InboundStream::Message { .. }) | None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{ClusterId, NodeId};
    use quorate_core::node;
    use quorate_core::transport::{Config, Lost};

    use super::*;
    use crate::inbox::test_inbox;
    use crate::runtime::Clock;
    use crate::services::Services;

    fn config() -> Config {
        let cluster = ClusterId::new("test").expect("a name");
        let config = node::Config::lan(cluster, NodeId(1), ([127, 0, 0, 1], 1).into());
        Config {
            message_bytes_max: 64,
            ..config.transport
        }
    }

    fn peer(node: u64, config: &Config, clock: Clock, inbox: &Inbox) -> Arc<Peer> {
        let usage = inbox.usage(NodeId(node).into());
        Peer::new(
            NodeId(node),
            None,
            config,
            clock,
            usage,
            Services::new(None).into(),
        )
    }

    fn take(peer: &Arc<Peer>, inbox: &Inbox, output: Output<'_>) {
        let output = TrafficOutput::Link(&output);
        let (mut state, mut received) = (peer.lock(), Received::default());
        state.split(peer, inbox, &mut received).1.take(output);
    }

    #[test]
    fn no_sender_fills_the_queue_of_streams() {
        let config = config();
        let (inbox, messages) = test_inbox(&config);
        let peer = |node| peer(node, &config, Arc::new(|| Time::ZERO), &inbox);
        let opened = |peer: &Arc<Peer>| {
            for stream in 1..=1024 {
                take(
                    peer,
                    &inbox,
                    Output::StreamOpened {
                        stream,
                        priority: Priority::Low,
                        total: 0,
                    },
                );
            }
            peer.lock().reassembly.streams.len()
        };
        assert_eq!([2, 3].map(|node| opened(&peer(node))), [512, 256]);
        let _first = futures_lite::future::block_on(messages.next_stream());
        assert_eq!(opened(&peer(4)), 128);
    }

    #[test]
    fn long_message_keeps_its_room_until_the_inbox_has_it() {
        let config = config();
        let (inbox, _messages) = test_inbox(&config);
        let peer = peer(2, &config, Arc::new(|| Time::ZERO), &inbox);
        let (mut state, mut received) = (peer.lock(), Received::default());
        let (_, mut inbound) = state.split(&peer, &inbox, &mut received);
        for stream in 1..=3 {
            inbound.open(stream, Priority::Low, 64);
            inbound.on_data(stream, &[0; 64], 64);
            inbound.end(stream, true);
        }
        assert_eq!(received.delivered.len(), 2, "half of the room");
    }

    #[test]
    fn each_connection_of_a_client_counts_against_its_quota_until_it_is_dropped() {
        let config = config();
        let holder: crate::holder::Holder = "client-a".parse().expect("a name");
        let usage = test_inbox(&config).0.usage(holder.clone());
        let services = Arc::new(Services::new(None));
        let connect = |_| {
            let external = Some(crate::link::external::External::new(holder.clone(), None));
            let (clock, services) = (Arc::new(|| Time::ZERO), services.clone());
            Peer::new(NodeId(0), external, &config, clock, usage.clone(), services)
        };
        let count = config.unread_bytes_max() / size_of::<Peer>() + 1;
        let mut peers: Vec<_> = (0..count).map(connect).collect();
        assert!(usage.is_exhausted());
        peers.pop();
        assert!(!usage.is_exhausted());
    }

    #[test]
    fn parts_of_messages_that_will_not_be_complete_give_their_room_back() {
        let config = config();
        let (inbox, _messages) = test_inbox(&config);
        let peer = peer(2, &config, Arc::new(|| Time::ZERO), &inbox);
        let take = |output| take(&peer, &inbox, output);
        let open = || {
            take(Output::StreamOpened {
                stream: 1,
                priority: Priority::Low,
                total: 64,
            });
            assert!(!inbox.has_room(peer.usage(), 65));
        };
        let is_free = || inbox.has_room(peer.usage(), 128);
        open();
        take(Output::Lost(Lost {
            frames: 0,
            reached: [0; 4],
        }));
        assert!(is_free());
        open();
        take(Output::StreamEnded {
            stream: 1,
            is_complete: false,
        });
        assert!(is_free());
        open();
        peer.give_up();
        assert!(is_free());
    }
}
