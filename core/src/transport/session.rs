//! The traffic between one process of this node and one of a peer, over any number of
//! connections: queued, in-flight and received frames, flow control, open streams.
//!
//! The owner of the peer passes its session to every call of a [`Link`](super::Link). Several links
//! to one peer may exist for a moment: all of them receive, at most one carries the session and
//! sends. The carrier is the link that resumed the session last. When it ends, the newest remaining
//! link takes over.
//!
//! * No acknowledged frame is lost, none is delivered twice, and each class arrives in order. Only
//!   sequence numbers decide this, never connections.
//! * Both ends end a session as a whole. Frames without an acknowledgement are then reported as
//!   lost, although they may have arrived.
//! * Memory is bounded: `queue_bytes_max` per class to send, the congestion window in flight, and
//!   [`Config::unread_bytes_max`] received and not consumed. A reply comes only after a request of
//!   its class.
//! * The two ends may have different limits. The windows are those of the receiver; for the
//!   length of a message and the number of streams the lower limit applies.
//! * After `retry_interval` without an acknowledgement the session probes. After a second interval
//!   it asks for another connection, and after `attempts` intervals it gives up.
//!
//! A session does not retransmit over a connection that makes progress, because TCP does.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;

use super::congestion::SentSample;
use super::flow_control::{ReceiveWindow, SendWindow};
use super::frame::{BODY_BYTES_MAX, Frame, HEADER_LEN, Header, Kind, Partial, cost_of, reassemble};
use super::handshake::{Limits, Resume};
use super::send_queue::SendQueue;
use super::{
    Config, LinkFault, Outgoing, Output, PerClass, Priority, SessionStats, SubmitError,
    VersionRange,
};
use crate::time::{Deadline, Time, Timer, Wake};

/// In the code of a message or request: a deadline precedes the host's bytes.
const WITH_DEADLINE: u8 = 1;
/// An id and a deadline.
const PREFIX_BYTES_MAX: usize = 16;
/// The longest service message: the operations of a transaction, or a session
/// with its replies.
const SERVICE_BYTES_MAX: usize = 512 * 1024;
/// The owner puts a status and a load report before the host's bytes of a reply. They do not count
/// against `message_bytes_max`.
pub const REPLY_PREFIX_BYTES: usize = 5;

// In the code of a data frame; 0 means bytes of the stream.
/// Opens a stream. The body is its length, 0 if unknown.
const OPEN: u8 = 1;
/// Ends a stream.
const END: u8 = 2;
/// Ends a stream that the sender has given up.
const ABORT: u8 = 4;

/// The cost of an empty stream: the frame that opens it, and the one that ends it.
const EMPTY_STREAM_COST: u64 = 2 * HEADER_LEN as u64 + 8;

// In the code of a credit frame of a stream; 0 means a new limit.
/// The receiver wants no more of the stream.
const REFUSED: u8 = 0x40;
/// The receiver's host has consumed the whole stream, and the id is free again.
const CLOSED: u8 = 0x80;

/// The traffic with one process of a peer. See the [module](super) for an example.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
// Keeps the first fields together in memory: an idle link reads no others.
#[repr(C)]
pub struct Session {
    pub(super) is_probe_due: bool,
    /// Runs while a frame is unacknowledged.
    retry_timer: Timer,
    /// Grows with each session of this process with that peer, and is never 0.
    id: u64,
    peer: PeerState,
    /// The link that sends, by the number of its attachment.
    carrier: u64,
    /// The attached links that are not closing, oldest first.
    open_links: Vec<u64>,
    /// The number of the last attachment.
    pub(super) attachments: u64,
    config: Arc<Config>,
    /// The protocol version of queued frames.
    version: u8,
    /// The peer's limits. Until its first hello, we assume our own.
    peer_limits: Limits,
    send_queues: PerClass<SendQueue>,
    send_windows: PerClass<SendWindow>,
    received: PerClass<Received>,
    /// Requests that the peer has not answered.
    unanswered: PerClass<u64>,
    /// Streams that we opened, by id.
    send_streams: BTreeMap<u16, Stream<SendWindow>>,
    /// Streams that the peer opened, by id.
    receive_streams: BTreeMap<u16, Stream<ReceiveWindow>>,
    /// Its `Traffic` has replies that wait for room, so a goodbye has to wait too.
    pub(super) has_waiting_replies: bool,
    /// Bytes that have left since its `Traffic` last reset this count.
    pub(super) sent_bytes: usize,
    last_goodbye: LastGoodbye,
    /// How often the retry timer has fired since the last acknowledgement.
    attempts: u32,
    /// `None` until something is counted: most sessions of a large cluster carry nothing.
    stats: Option<Box<SessionStats>>,
}

/// What the peer's hello and resume contained.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct PeerState {
    process: Option<u64>,
    /// Its session, 0 before its resume.
    session: u64,
    /// Its clock in its last resume, and ours when that arrived.
    clocks: (Time, Time),
}

/// Whether this process stops.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum LastGoodbye {
    #[default]
    No,
    /// The next goodbye tells the peer that it stops.
    Due,
    /// The last goodbye was sent, and the session ignores further frames.
    Sent,
}

/// The receive state of one class.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Received {
    /// The last number.
    number: u64,
    /// The beginning of a message.
    partial: Option<Box<Partial>>,
    window: ReceiveWindow,
}

/// One stream, seen from its sender or its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Stream<W> {
    class: Priority,
    window: W,
    /// The sender announced its length, and the receiver's host sets aside memory for all of it.
    is_announced: bool,
    is_ended: bool,
    /// At the sender, the number of its last frame so far.
    last_frame: u64,
    is_refused: bool,
}

impl<W> Stream<W> {
    fn new(class: Priority, window: W, is_announced: bool) -> Stream<W> {
        Stream {
            class,
            window,
            is_announced,
            is_ended: false,
            last_frame: 0,
            is_refused: false,
        }
    }
}

/// The session that both ends of a link have agreed on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Attachment {
    /// Our session and the peer's.
    ids: (u64, u64),
    number: u64,
}

/// What [`Session::tick`] asks for when no acknowledgement arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stall {
    /// Transmit over the link that carries the session, to ask for an acknowledgement.
    Probe,
    /// Connect: no open link carries the session.
    Connect,
    /// Close the link that carries the session and connect again.
    Reconnect,
    /// Nothing: the session has given up and begun anew.
    Failed(Lost),
}

/// The traffic that was pending when a session ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lost {
    /// Frames without an acknowledgement.
    pub frames: u64,
    /// By class, the last frame that the peer may have. It has none of the later ones.
    pub reached: [u64; Priority::ALL.len()],
}

impl Session {
    /// A session without any traffic yet.
    #[must_use]
    pub fn new(config: impl Into<Arc<Config>>) -> Session {
        let config = config.into();
        let window = config.credit_bytes;
        Session {
            peer_limits: Limits::of(&config),
            config,
            id: 1,
            peer: PeerState::default(),
            carrier: 0,
            open_links: Vec::new(),
            attachments: 0,
            version: VersionRange::OURS.min,
            send_queues: PerClass::default(),
            send_windows: [SendWindow::new(window); 4],
            received: Priority::ALL.map(|_| Received {
                number: 0,
                partial: None,
                window: ReceiveWindow::new(window),
            }),
            unanswered: PerClass::default(),
            send_streams: BTreeMap::new(),
            receive_streams: BTreeMap::new(),
            has_waiting_replies: false,
            sent_bytes: 0,
            last_goodbye: LastGoodbye::No,
            retry_timer: Timer::default(),
            attempts: 0,
            is_probe_due: false,
            stats: None,
        }
    }

    /// Gives a new session an id above `last`. An owner that has dropped a session with the peer
    /// calls this before the first link, with the id of that session or a higher one. The peer may
    /// still have the dropped session: under the same id it would send delivered frames again, and
    /// it would ignore a lower id.
    pub fn begin_after(&mut self, last: u64) {
        debug_assert!(self.peer.process.is_none());
        self.id = last + 1;
    }

    // Connecting: how a session continues over a new link, or begins anew.

    /// The owner has admitted this process of the peer; `version` is negotiated. Ends the session
    /// and returns the loss if the session is with another process, or if its frames may exceed
    /// `limits`.
    pub(super) fn on_admitted(
        &mut self,
        process: u64,
        version: u8,
        limits: Limits,
    ) -> Option<Lost> {
        if self.is_with(process) {
            return None;
        }
        let is_over = self.peer.process.is_some() || !self.is_queued_within(limits);
        let lost = is_over.then(|| self.give_up());
        self.peer.process = Some(process);
        self.set_peer_limits(limits);
        if version != self.version {
            self.version = version;
            for queue in &mut self.send_queues {
                queue.set_version(version);
            }
        }
        lost
    }

    /// Whether the frames that were queued before the peer's first hello certainly respect its
    /// limits. None of them has been sent, so their senders can still learn that they are
    /// undelivered.
    fn is_queued_within(&self, limits: Limits) -> bool {
        let bytes_max = limits.credit_bytes.min(limits.message_bytes_max);
        let is_short = |queue: &SendQueue| queue.waiting_bytes <= bytes_max;
        limits.covers(self.peer_limits)
            || (self.send_streams.is_empty() && self.send_queues.iter().all(is_short))
    }

    /// Call this only before the session sends its first frame.
    fn set_peer_limits(&mut self, limits: Limits) {
        self.peer_limits = limits;
        for window in &mut self.send_windows {
            window.set_first_limit(limits.credit_bytes);
        }
        for stream in self.send_streams.values_mut() {
            let window = limits.first_stream_window(stream.is_announced);
            stream.window.set_first_limit(window);
        }
    }

    /// Whether the session is with this process of the peer.
    pub(super) fn is_with(&self, process: u64) -> bool {
        self.peer.process == Some(process)
    }

    /// Our session and the peer's, 0 if that is unknown.
    pub(super) fn ids(&self) -> (u64, u64) {
        (self.id, self.peer.session)
    }

    /// The resume to send on a new link.
    pub(super) fn resume(&self, now: Time) -> Resume {
        Resume {
            session: self.id,
            known: self.peer.session,
            received: self.received.each_ref().map(|received| received.number),
            clock: now,
        }
    }

    /// The peer's resume names its session and what it has received. Returns whether both ends now
    /// agree on the session. Session ids only grow, which identifies a late resume of an old one.
    pub(super) fn on_resume(
        &mut self,
        now: Time,
        resume: &Resume,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<bool, LinkFault> {
        if resume.session == 0 {
            return Err(LinkFault::Malformed);
        }
        if self.peer.session != 0 && resume.session != self.peer.session {
            if resume.session < self.peer.session {
                return Ok(false);
            }
            // The peer has given up the session that we know. If it knows ours, our session
            // continues under its old id, but without its traffic.
            let id = self.id;
            let lost = self.give_up();
            if resume.known == id {
                self.id = id;
            }
            sink(Output::Lost(lost));
        }
        if resume.known != 0 && resume.known != self.id {
            // We have given up the session that the peer knows. It learns that from our resume.
            return Ok(false);
        }
        self.peer.session = resume.session;
        self.peer.clocks = (resume.clock, now);
        if resume.known == self.id {
            for priority in Priority::ALL {
                let number = resume.received[priority.index()];
                self.on_ack(now, priority, number, |_, _| {}, sink)?;
            }
        }
        Ok(true)
    }

    /// A link has resumed the session, and carries it from now on.
    pub(super) fn attach(&mut self) -> Attachment {
        self.attachments += 1;
        let (ids, number) = (self.ids(), self.attachments);
        self.open_links.push(number);
        self.move_to(number);
        Attachment { ids, number }
    }

    /// Removes a link from those that can take over the session.
    pub(super) fn detach(&mut self, attachment: Option<Attachment>) {
        let number = attachment.map(|it| it.number);
        self.open_links.retain(|link| Some(*link) != number);
    }

    /// A link ends: see [`Link::release`](super::Link::release).
    pub(super) fn release(&mut self, attachment: Option<Attachment>) -> bool {
        self.detach(attachment);
        let is_carrier = attachment.is_some_and(|it| self.is_carried_by(it));
        let next = self.open_links.last().copied().filter(|_| is_carrier);
        next.map(|link| self.move_to(link)).is_some()
    }

    /// A link takes over, and retransmits the frames in flight.
    fn move_to(&mut self, link: u64) {
        self.carrier = link;
        for queue in &mut self.send_queues {
            if mutant!(ForgetsOnReconnect) {
                queue.in_flight.clear();
            }
            queue.retransmit();
        }
    }

    /// Whether frames of a link belong to this session.
    pub(super) fn is_attached(&self, attachment: Attachment) -> bool {
        attachment.ids == self.ids()
    }

    /// Whether a link is the one that sends.
    pub(super) fn is_carried_by(&self, attachment: Attachment) -> bool {
        self.is_attached(attachment) && attachment.number == self.carrier
    }

    // Messages.

    /// The longest message or request in one piece. Longer ones go over a stream.
    #[must_use]
    pub fn plain_bytes_max(&self) -> usize {
        let credit = self.config.credit_bytes.min(self.peer_limits.credit_bytes);
        (credit / 4).min(self.message_bytes_max())
    }

    /// The longest message or reply that both ends allow.
    #[must_use]
    pub fn message_bytes_max(&self) -> usize {
        let ours = self.config.message_bytes_max;
        ours.min(self.peer_limits.message_bytes_max)
    }

    /// Refuses a message that is too long for its kind.
    #[inline]
    pub(super) fn check_len(&self, outgoing: Outgoing<'_>) -> Result<(), SubmitError> {
        let (len, max) = match outgoing {
            Outgoing::Message { body, .. } | Outgoing::Request { body, .. } => {
                (body.len(), self.plain_bytes_max())
            }
            Outgoing::Reply { body, .. } => {
                let len = body.len().saturating_sub(REPLY_PREFIX_BYTES);
                (len, self.message_bytes_max())
            }
            Outgoing::Service { body } => (body.len(), SERVICE_BYTES_MAX),
        };
        if len > max {
            return Err(SubmitError::TooLarge { len, max });
        }
        Ok(())
    }

    /// Queues a message. [`Output::Acked`] with the returned number or a higher one confirms that
    /// the peer's host has it.
    ///
    /// # Errors
    /// [`SubmitError`]: nothing was queued.
    #[inline]
    pub fn submit(
        &mut self,
        now: Time,
        priority: Priority,
        outgoing: Outgoing<'_>,
    ) -> Result<u64, SubmitError> {
        self.submit_behind(now, priority, outgoing, 0)
    }

    /// As [`submit`](Self::submit), but leaves `reserved` bytes for earlier messages, in the queue
    /// and in the peer's window.
    #[inline]
    pub(super) fn submit_behind(
        &mut self,
        now: Time,
        priority: Priority,
        outgoing: Outgoing<'_>,
        reserved: usize,
    ) -> Result<u64, SubmitError> {
        let (kind, id, deadline, body) = match outgoing {
            Outgoing::Message { body, deadline } => (Kind::Message, None, deadline, body),
            Outgoing::Request { id, body, deadline } => (Kind::Request, Some(id), deadline, body),
            Outgoing::Reply { id, body } => (Kind::Reply, Some(id), None, body),
            Outgoing::Service { body } => (Kind::Service, None, None, body),
        };
        self.check_len(outgoing)?;
        let (mut prefix, mut prefix_len) = ([0; PREFIX_BYTES_MAX], 0);
        if let Some(id) = id {
            prefix[..8].copy_from_slice(&id.to_le_bytes());
            prefix_len += 8;
        }
        if let Some(deadline) = deadline {
            prefix[prefix_len..][..8].copy_from_slice(&deadline.as_nanos().to_le_bytes());
            prefix_len += 8;
        }
        let cost = cost_of(prefix_len + body.len());
        let needed = cost + reserved;
        // The peer may never grant room for two long messages at once.
        let has_credit = self.has_credit(priority);
        let queue = &mut self.send_queues[priority.index()];
        let window = &mut self.send_windows[priority.index()];
        let bytes_max = self.config.queue_bytes_max;
        let is_within = queue.has_room(needed, bytes_max);
        // A reply may exceed the bound, because no sender waits with it. The next one may not.
        let may_exceed = kind == Kind::Reply && !queue.is_exceeded && queue.room(bytes_max) > 0;
        let has_room = is_within || may_exceed;
        let is_limited = has_window(kind);
        if is_limited && window.available() < if has_credit { cost } else { needed } {
            return Err(SubmitError::Full);
        }
        if !has_room {
            queue.reservation.on_message_refused(cost);
            return Err(SubmitError::Full);
        }
        queue.reservation.on_message_queued(cost);
        if is_limited {
            window.on_sent(cost);
        }
        queue.is_exceeded = !is_within;
        self.unanswered[priority.index()] += u64::from(kind == Kind::Request);
        let header = Header {
            class: priority,
            code: if deadline.is_some() { WITH_DEADLINE } else { 0 },
            ..Header::new(self.version, kind)
        };
        let number = queue.push_message(now, header, &prefix[..prefix_len], body);
        self.start_retry_timer(now);
        Ok(number)
    }

    /// A numbered frame of the peer.
    #[inline]
    pub(super) fn on_numbered(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        if self.last_goodbye == LastGoodbye::Sent {
            return Ok(());
        }
        let Header { kind, number, .. } = frame.header;
        let received = &mut self.received[frame.header.class.index()];
        if number <= received.number {
            self.counters().duplicates += 1;
            return Ok(());
        }
        if received.number.checked_add(1) != Some(number) {
            return Err(LinkFault::BrokenSequence);
        }
        received.number = number;
        let is_inside_message = received.partial.is_some();
        self.counters().frames_received += 1;
        let taken = if kind != Kind::Data && kind != Kind::Credit {
            self.on_message(frame, sink)
        } else if is_inside_message {
            Err(LinkFault::BrokenSequence)
        } else if kind == Kind::Data {
            self.on_data(now, frame, sink)
        } else {
            self.on_credit(frame, sink)
        };
        if taken.is_err() {
            // The frame is counted, so the next resume of this session would acknowledge it.
            sink(Output::Lost(self.give_up()));
        }
        taken
    }

    #[inline]
    fn on_message(
        &mut self,
        frame: &Frame<'_>,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        if frame.header.code & !WITH_DEADLINE != 0 {
            return Err(LinkFault::UnknownFrame);
        }
        let Header { kind, number, .. } = frame.header;
        let priority = frame.header.class;
        let received = &mut self.received[priority.index()];
        let unanswered = &mut self.unanswered[priority.index()];
        if has_window(kind) {
            received.window.on_received(HEADER_LEN + frame.body.len())?;
        } else if kind == Kind::Reply && *unanswered == 0 {
            return Err(LinkFault::UnexpectedReply);
        }
        // An id, and a deadline or the prefix of a reply, may precede the longest message.
        let bytes_max = if kind == Kind::Service {
            SERVICE_BYTES_MAX
        } else {
            self.config
                .message_bytes_max
                .saturating_add(PREFIX_BYTES_MAX)
        };
        let Some((bytes, cost)) = reassemble(&mut received.partial, frame, bytes_max)? else {
            return Ok(());
        };
        let mut body = &bytes[..];
        let mut next_word = || -> Result<u64, LinkFault> {
            let (word, rest) = body.split_first_chunk().ok_or(LinkFault::Malformed)?;
            body = rest;
            Ok(u64::from_le_bytes(*word))
        };
        let has_id = kind != Kind::Message && kind != Kind::Service;
        let id = if has_id { next_word()? } else { 0 };
        let deadline = if frame.header.code == WITH_DEADLINE {
            let (their_clock, our_clock) = self.peer.clocks;
            Some(our_clock + Time(next_word()?).since(their_clock))
        } else {
            None
        };
        if kind == Kind::Reply {
            *unanswered -= 1;
            sink(Output::Reply { id, body });
        } else if kind == Kind::Request {
            sink(Output::Request {
                priority,
                id,
                deadline,
                body,
                cost,
            });
        } else if kind == Kind::Service {
            sink(Output::Service { body });
        } else {
            let message = Output::Message {
                priority,
                number,
                deadline,
                body,
                cost,
            };
            if mutant!(DeliversTwice) {
                sink(message.clone());
            }
            sink(message);
        }
        Ok(())
    }

    /// The host has read `cost` bytes of messages of a class.
    pub fn consume(&mut self, now: Time, priority: Priority, cost: usize) {
        let window = &mut self.received[priority.index()].window;
        if let Some(limit) = window.on_consumed(cost).or_else(|| window.grant_early()) {
            self.push_credit(now, 0, priority as u8, limit);
        }
    }

    /// Counts the frames that streams have queued in a class.
    pub(super) fn stream_frames(&self, priority: Priority) -> u64 {
        self.send_queues[priority.index()].stream_frames
    }

    /// Whether the peer's window of a class has room for any message, which is at most a quarter.
    pub(super) fn has_credit(&self, priority: Priority) -> bool {
        self.send_windows[priority.index()].available() >= self.peer_limits.credit_bytes / 3
    }

    // Acknowledgements.

    /// The number to acknowledge.
    pub(super) fn ack_number(&self, class: Priority) -> u64 {
        self.received[class.index()].number
    }

    /// The classes in which a frame has arrived.
    pub(super) fn has_received(&self) -> PerClass<bool> {
        self.received.each_ref().map(|received| received.number > 0)
    }

    /// The peer has everything of a class up to `number`.
    pub(super) fn on_ack(
        &mut self,
        now: Time,
        priority: Priority,
        number: u64,
        on_delivered: impl FnMut(SentSample, usize),
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        let queue = &mut self.send_queues[priority.index()];
        let waiting_bytes = queue.waiting_bytes;
        if queue.on_ack(number, on_delivered)? {
            self.attempts = 0;
            self.is_probe_due = false;
            self.retry_timer.stop();
            sink(Output::Acked { priority, number });
            // The ack cancelled retransmissions, so no write follows that would wake the senders.
            if queue.waiting_bytes < waiting_bytes {
                sink(Output::Room);
            }
        }
        if self.send_queues.iter().any(SendQueue::has_unacked) {
            self.start_retry_timer(now);
        } else {
            self.retry_timer.stop();
        }
        Ok(())
    }

    // Streams.

    /// Opens a stream. `total` announces its length, 0 if unknown, so that the peer can refuse a
    /// long one at once. It needs no room in the queue: `streams_max` bounds these frames.
    ///
    /// # Errors
    /// [`SubmitError::TooManyStreams`] or [`SubmitError::TooLarge`].
    pub fn open_stream(
        &mut self,
        now: Time,
        priority: Priority,
        total: u64,
    ) -> Result<u16, SubmitError> {
        let max = self.message_bytes_max();
        if total > max as u64 {
            let len = usize::try_from(total).unwrap_or(usize::MAX);
            return Err(SubmitError::TooLarge { len, max });
        }
        let max = self.config.streams_max.min(self.peer_limits.streams_max);
        let free = (1..=max).find(|id| !self.send_streams.contains_key(id));
        let id = free.ok_or(SubmitError::TooManyStreams { max: max.into() })?;
        let window = SendWindow::new(self.peer_limits.first_stream_window(total > 0));
        let stream = Stream::new(priority, window, total > 0);
        self.send_streams.insert(id, stream);
        self.push_data(now, id, priority, OPEN, &total.to_le_bytes());
        Ok(id)
    }

    /// Queues the beginning of `bytes` on a stream, as much as there is room for. Returns how many
    /// bytes that was.
    ///
    /// # Errors
    /// [`SubmitError::NoStream`] if the stream has ended, [`SubmitError::Full`] if there is no
    /// room.
    pub fn write_stream(&mut self, now: Time, id: u16, bytes: &[u8]) -> Result<usize, SubmitError> {
        let stream = self.send_streams.get(&id);
        let stream = stream
            .filter(|stream| !stream.is_ended && !stream.is_refused)
            .ok_or(SubmitError::NoStream)?;
        let class = stream.class;
        // Leaves room for the frame that ends the stream.
        let available = stream.window.available().saturating_sub(HEADER_LEN);
        let queue = &mut self.send_queues[class.index()];
        let room = queue.room_for_stream(id, self.config.queue_bytes_max);
        if available.min(room) <= HEADER_LEN && !bytes.is_empty() {
            // A stream that waits for its reader has no use for a turn.
            if available > HEADER_LEN {
                queue.turns.join(id);
            }
            return Err(SubmitError::Full);
        }
        queue.turns.leave(id);
        let (mut left, mut taken) = (available.min(room), 0);
        while taken < bytes.len() && left > HEADER_LEN {
            let len_max = BODY_BYTES_MAX.min(left - HEADER_LEN);
            let len = len_max.min(bytes.len() - taken);
            self.push_data(now, id, class, 0, &bytes[taken..taken + len]);
            let queue = &mut self.send_queues[class.index()];
            queue.stream_frames += 1;
            queue.reservation.on_stream_written(HEADER_LEN + len);
            left -= HEADER_LEN + len;
            taken += len;
        }
        Ok(taken)
    }

    /// Ends a stream. Unless `is_complete`, the stream is aborted and the peer discards it.
    /// [`Output::Acked`] with the returned number confirms that all of it has arrived.
    /// [`Output::StreamClosed`] follows when the peer's host has read it, or after
    /// [`Output::StreamRefused`] if the host refused it.
    ///
    /// # Errors
    /// [`SubmitError::NoStream`] if the stream has ended, or if the peer has refused it. A refused
    /// stream can only be aborted.
    pub fn end_stream(
        &mut self,
        now: Time,
        id: u16,
        is_complete: bool,
    ) -> Result<(Priority, u64), SubmitError> {
        let stream = self.send_streams.get_mut(&id);
        let stream = stream
            .filter(|stream| !(stream.is_ended || is_complete && stream.is_refused))
            .ok_or(SubmitError::NoStream)?;
        stream.is_ended = true;
        let class = stream.class;
        self.send_queues[class.index()].turns.leave(id);
        let flag = if is_complete { END } else { ABORT };
        let number = self.push_data(now, id, class, flag, &[]);
        Ok((class, number))
    }

    fn push_data(&mut self, now: Time, id: u16, class: Priority, flag: u8, body: &[u8]) -> u64 {
        let cost = HEADER_LEN + body.len();
        if mutant!(StreamsShareCredit) {
            self.send_windows[class.index()].on_sent(cost);
        }
        let header = Header {
            class,
            code: flag,
            stream: id,
            ..Header::new(self.version, Kind::Data)
        };
        let number = self.send_queues[class.index()].push(now, header, &[], body);
        if let Some(stream) = self.send_streams.get_mut(&id) {
            stream.window.on_sent(cost);
            stream.last_frame = number;
        }
        self.start_retry_timer(now);
        number
    }

    fn on_data(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        let &Frame { ref header, body } = frame;
        let (id, class, flag) = (header.stream, header.class, header.code);
        if ![0, OPEN, END, ABORT].contains(&flag) {
            return Err(LinkFault::UnknownFrame);
        }
        if flag == OPEN {
            self.on_open(id, class, body, sink)?;
        }
        let stream = self.receive_streams.get_mut(&id);
        let stream = stream
            .filter(|stream| !stream.is_ended && stream.class == class)
            .ok_or(LinkFault::UnknownStream)?;
        let cost = HEADER_LEN + body.len();
        stream.window.on_received(cost)?;
        let is_last = flag == END || flag == ABORT;
        stream.is_ended = is_last;
        // For an empty stream, the host consumes the end frame in place of data. Otherwise the
        // stream would close here, before the host can refuse it.
        let is_empty = flag == END && stream.window.received() == EMPTY_STREAM_COST;
        if (flag == 0 || is_empty) && !stream.is_refused {
            sink(Output::StreamData {
                stream: id,
                body,
                cost,
            });
        } else {
            self.consume_stream(now, id, cost);
        }
        if is_last {
            sink(Output::StreamEnded {
                stream: id,
                is_complete: flag == END,
            });
        }
        Ok(())
    }

    fn on_open(
        &mut self,
        id: u16,
        priority: Priority,
        body: &[u8],
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        let total = u64::from_le_bytes(body.try_into().map_err(|_| LinkFault::Malformed)?);
        if total > self.config.message_bytes_max as u64 {
            return Err(LinkFault::Oversized);
        }
        if id == 0 || self.receive_streams.contains_key(&id) {
            return Err(LinkFault::UnknownStream);
        }
        if self.receive_streams.len() >= usize::from(self.config.streams_max) {
            return Err(LinkFault::TooManyStreams);
        }
        let window = ReceiveWindow::new(Limits::of(&self.config).first_stream_window(total > 0));
        let stream = Stream::new(priority, window, total > 0);
        self.receive_streams.insert(id, stream);
        sink(Output::StreamOpened {
            stream: id,
            priority,
            total,
        });
        Ok(())
    }

    /// The host has read `cost` bytes of a stream.
    pub fn consume_stream(&mut self, now: Time, id: u16, cost: usize) {
        let Some(stream) = self.receive_streams.get_mut(&id) else {
            return;
        };
        let limit = stream.window.on_consumed(cost);
        if stream.is_ended && stream.window.is_consumed() {
            self.receive_streams.remove(&id);
            self.push_credit(now, id, CLOSED, 0);
        } else if let Some(limit) = limit.filter(|_| !stream.is_refused && !stream.is_ended) {
            self.push_credit(now, id, 0, limit);
            self.grow_stream_window(id);
        }
    }

    /// Grows the window of a stream that the host reads, as long as the windows of all streams of
    /// unknown length do not exceed those of the four classes.
    fn grow_stream_window(&mut self, id: u16) {
        let credit = self.config.credit_bytes as u64;
        let windows = self.receive_streams.values();
        let windows = windows.filter(|it| !it.is_announced);
        let sum: u64 = windows.map(|it| it.window.len()).sum();
        let spare = (Priority::ALL.len() as u64 * credit).saturating_sub(sum);
        if let Some(stream) = self.receive_streams.get_mut(&id) {
            let below_max = credit - stream.window.len();
            stream.window.grow(spare.min(below_max));
        }
    }

    /// The host wants no more of a stream, whether or not its end has arrived. Does nothing if the
    /// host has read all of it.
    pub fn refuse_stream(&mut self, now: Time, id: u16) {
        let Some(stream) = self.receive_streams.get_mut(&id) else {
            return;
        };
        let was_refused = mem::replace(&mut stream.is_refused, true);
        if !was_refused {
            self.push_credit(now, id, REFUSED, 0);
        }
    }

    /// Queues a new limit of a class (stream 0, the class in `code`) or a credit of a stream.
    fn push_credit(&mut self, now: Time, stream: u16, code: u8, limit: u64) {
        let header = Header {
            code,
            stream,
            ..Header::new(self.version, Kind::Credit)
        };
        self.send_queues[0].push(now, header, &[], &limit.to_le_bytes());
        self.start_retry_timer(now);
    }

    fn on_credit(
        &mut self,
        frame: &Frame<'_>,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        let &Frame { ref header, body } = frame;
        let (id, code) = (header.stream, header.code);
        let limit = u64::from_le_bytes(body.try_into().map_err(|_| LinkFault::Malformed)?);
        if id == 0 {
            let window = self.send_windows.get_mut(usize::from(code));
            window.ok_or(LinkFault::ImpossibleCredit)?.on_limit(limit)?;
        } else {
            let stream = self.send_streams.get_mut(&id);
            let stream = stream.ok_or(LinkFault::ImpossibleCredit)?;
            // A stream cannot close before its last frame is sent. Otherwise a peer could free ids
            // early, and make the queue grow without bound.
            let has_left = stream.last_frame <= self.send_queues[stream.class.index()].sent();
            match code {
                0 => stream.window.on_limit(limit)?,
                REFUSED if !stream.is_refused => {
                    stream.is_refused = true;
                    sink(Output::StreamRefused { stream: id });
                }
                CLOSED if stream.is_ended && has_left => {
                    self.send_streams.remove(&id);
                    sink(Output::StreamClosed { stream: id });
                }
                _ => return Err(LinkFault::ImpossibleCredit),
            }
        }
        sink(Output::Room);
        Ok(())
    }

    // Sending, called by the link that carries the session.

    /// The size of the next segment of a class.
    pub(super) fn next_len(&self, class: usize) -> Option<usize> {
        self.send_queues[class].next_len()
    }

    /// Takes the next segment of a class. It is in flight until the peer acknowledges it.
    pub(super) fn send_segment(
        &mut self,
        now: Time,
        class: usize,
        sample: SentSample,
    ) -> Option<&[u8]> {
        let (sent, retransmitted) = self.send_queues[class].send(sample)?;
        self.sent_bytes = self.sent_bytes.saturating_add(sent.bytes.len());
        let stats = self.stats.get_or_insert_default();
        let new_frames = sent.frames - retransmitted;
        stats.frames_sent += new_frames;
        stats.retries += retransmitted;
        stats.queue_delay[class].add(now.since(sent.queued_at), new_frames);
        Some(&sent.bytes)
    }

    /// Bytes in flight that count against the congestion window: all but those of `Critical`.
    pub(super) fn in_flight_bytes(&self) -> u64 {
        let queues = self.send_queues[1..].iter();
        queues.map(|queue| queue.in_flight_bytes as u64).sum()
    }

    /// Whether frames wait for a link, or replies for room.
    pub(super) fn has_waiting(&self) -> bool {
        self.has_waiting_replies || self.send_queues.iter().any(|it| !it.waiting.is_empty())
    }

    /// Whether the next segment is the only one that waits.
    pub(super) fn has_one_segment_waiting(&self) -> bool {
        let queues = self.send_queues.iter();
        queues.map(|queue| queue.waiting.len()).sum::<usize>() <= 1
    }

    /// Whether no frame waits or is in flight. This is the usual case, and reads no queue.
    pub(super) fn is_idle(&self) -> bool {
        let is_idle = !self.retry_timer.is_set();
        debug_assert!(!is_idle || !self.send_queues.iter().any(SendQueue::has_unacked));
        is_idle
    }

    // Retrying and giving up.

    #[inline]
    fn start_retry_timer(&mut self, now: Time) {
        if !self.retry_timer.is_set() {
            self.retry_timer.set(now + self.config.retry_interval);
        }
    }

    /// Handles the retry timer.
    pub fn tick(&mut self, now: Time) -> Option<Stall> {
        if !self.retry_timer.fire(now) {
            return None;
        }
        self.attempts += 1;
        if self.attempts >= self.config.attempts {
            return Some(Stall::Failed(self.give_up()));
        }
        self.start_retry_timer(now);
        self.is_probe_due |= self.attempts == 1;
        Some(match self.open_links.contains(&self.carrier) {
            false => Stall::Connect,
            true if self.attempts == 1 => Stall::Probe,
            true => Stall::Reconnect,
        })
    }

    /// When to call [`Session::tick`] next.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        self.retry_timer.deadline(Wake::Link)
    }

    /// Ends the session and begins a new one with the same process of the peer. All queued and
    /// in-flight frames are lost, in both directions.
    pub fn give_up(&mut self) -> Lost {
        let lost = Lost {
            frames: self.unacked_frames(),
            reached: self.sent(),
        };
        self.counters().dropped += lost.frames;
        let peer_limits = self.peer_limits;
        *self = Session {
            id: self.id + 1,
            peer: PeerState {
                process: self.peer.process,
                ..PeerState::default()
            },
            attachments: self.attachments,
            version: self.version,
            stats: self.stats.take(),
            ..Session::new(Arc::clone(&self.config))
        };
        self.set_peer_limits(peer_limits);
        lost
    }

    /// By class, the highest frame number ever sent.
    pub(super) fn sent(&self) -> [u64; Priority::ALL.len()] {
        self.send_queues.each_ref().map(SendQueue::sent)
    }

    /// The peer's process has stopped, and received only the frames that it acknowledged.
    pub(super) fn on_stopped(&mut self) -> Lost {
        let reached = self.send_queues.each_ref().map(SendQueue::acked);
        Lost {
            reached,
            ..self.give_up()
        }
    }

    /// This process stops. The goodbye of the link that carries the session informs the peer, which
    /// then knows which messages were not delivered and can send them elsewhere.
    pub fn stop(&mut self) {
        if self.last_goodbye == LastGoodbye::No {
            self.last_goodbye = LastGoodbye::Due;
        }
    }

    /// The link that carries the session sends a goodbye. Returns whether it ends the session.
    pub(super) fn on_goodbye(&mut self) -> bool {
        let is_last = self.last_goodbye == LastGoodbye::Due;
        if is_last {
            self.last_goodbye = LastGoodbye::Sent;
        }
        is_last
    }

    // Observation.

    pub(super) fn config(&self) -> &Config {
        &self.config
    }

    /// The id of the session among those of this process with the peer.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    /// The peer's process and the id of its session, once both are known.
    #[must_use]
    pub fn peer(&self) -> Option<(u64, u64)> {
        (self.peer.session > 0).then_some((self.peer.process?, self.peer.session))
    }

    /// Frames without an acknowledgement.
    #[must_use]
    pub fn unacked_frames(&self) -> u64 {
        self.send_queues.iter().map(SendQueue::unacked).sum()
    }

    /// The number up to which the peer has acknowledged the frames of a class.
    #[must_use]
    pub fn acked(&self, priority: Priority) -> u64 {
        self.send_queues[priority.index()].acked()
    }

    /// The number of the last frame that was queued in a class.
    #[must_use]
    pub fn queued(&self, priority: Priority) -> u64 {
        self.acked(priority) + self.send_queues[priority.index()].unacked()
    }

    /// Counts the frames acknowledged or received. A connection made progress if this grew.
    pub(super) fn arrived(&self) -> u64 {
        let acked = self.send_queues.iter().map(SendQueue::acked).sum::<u64>();
        acked + self.received.iter().map(|it| it.number).sum::<u64>()
    }

    /// Bytes of a class that wait for a link, headers included.
    #[must_use]
    pub fn waiting_bytes(&self, priority: Priority) -> usize {
        self.send_queues[priority.index()].waiting_bytes
    }

    /// Memory in bytes: everything that waits or is in flight, and partial messages.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let partials = self.partials().map(|it| it.bytes.capacity());
        let queues = self.send_queues.iter().map(SendQueue::held_bytes);
        queues.chain(partials).sum()
    }

    /// The messages, requests and replies that have arrived in part.
    fn partials(&self) -> impl Iterator<Item = &Partial> {
        self.received.iter().filter_map(|it| it.partial.as_deref())
    }

    /// Bytes of messages and requests that have arrived in part. Replies do not count: this end
    /// asked for them.
    #[must_use]
    pub fn partial_bytes(&self) -> usize {
        let unrequested = self.partials().filter(|it| it.kind != Kind::Reply);
        unrequested.map(|it| it.bytes.len()).sum()
    }

    /// Whether a message or a request that will wait for the host has arrived in part.
    #[must_use]
    pub fn has_partial_for_host(&self) -> bool {
        self.partials().any(|it| has_window(it.kind))
    }

    /// Whether this end expects more from the peer: acknowledgements, the rest of a message or a
    /// stream, or the close or refusal of one of our streams.
    pub(super) fn is_unfinished(&self) -> bool {
        let (mut ours, mut theirs) = (self.send_streams.values(), self.receive_streams.values());
        self.unacked_frames() > 0
            || self.partials().next().is_some()
            || ours.any(|stream| stream.is_ended || !stream.is_refused)
            || theirs.any(|stream| !stream.is_ended && !stream.is_refused)
    }

    /// Open streams in both directions.
    #[must_use]
    pub fn active_streams(&self) -> usize {
        self.send_streams.len() + self.receive_streams.len()
    }

    /// Counters across all links.
    #[must_use]
    pub fn stats(&self) -> SessionStats {
        self.stats.as_deref().copied().unwrap_or_default()
    }

    #[inline]
    fn counters(&mut self) -> &mut SessionStats {
        self.stats.get_or_insert_default()
    }
}

/// The most that a message with a body of `len` bytes can cost.
pub(super) fn cost_max(len: usize) -> usize {
    cost_of(PREFIX_BYTES_MAX + len)
}

/// Whether flow control applies to messages of this kind. A requester has room for its reply, and
/// service messages are handled at once: a host that reads nothing must not block its node's
/// sessions and transactions.
fn has_window(kind: Kind) -> bool {
    kind != Kind::Reply && kind != Kind::Service
}
