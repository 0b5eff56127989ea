//! One connection to a peer, from the end of the TLS handshake to the closing of the socket.
//!
//! The owner moves the bytes: it writes what [`Link::transmit`] returns to the socket, one TLS
//! record each, and passes what it reads to [`Link::receive`]. After each call it asks
//! [`Link::deadline`] when to call [`Link::tick`].
//!
//! * Our hello is the first frame. Nothing else leaves before the peer's hello was accepted, so no
//!   frame reaches an unknown peer, and every later frame has the negotiated version. Numbered
//!   frames also wait for the peer's resume.
//! * The hello carries the identity that the peer claims. Until the owner calls [`Link::admit`],
//!   the link does not touch the session and delivers nothing from the peer's host.
//! * A frame is acknowledged over the connection on which it arrived. If that ends, the sender
//!   retransmits over the next, so a lost acknowledgement is always asked for again.
//! * The node's own messages leave before the session's frames, each in class order, with two
//!   exceptions. `Low` sends a segment after the other classes have sent [`DEFERRED_BYTES_MAX`]. A
//!   backlog of the node's own messages leaves an eighth of the bytes to frames that fit into the
//!   window.
//! * The session's frames below `Critical` leave within the congestion window. `High` and `Normal`
//!   may exceed it, so that they do not wait for acknowledgements of `Low`. The node's own messages
//!   may always fill one window ([`Datagrams`]).
//! * Memory is bounded: one incomplete frame, one partial message per class, `queue_bytes_max` per
//!   class to send.
//! * Any input gives outputs and at most one [`Output::Closed`], the last output. A closed link
//!   does nothing.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use super::congestion::CongestionWindow;
use super::datagrams::{BULK_BYTES_MIN, Datagrams};
use super::frame::{
    Deframer, Frame, HEADER_LEN, HELLO_VERSION, Header, Kind, LAST, Partial, SEGMENT_BYTES,
    reassemble,
};
use super::handshake::{Limits, Resume};
use super::session::Attachment;
use super::{
    CloseReason, Config, Hello, LinkFault, NODE_BYTES_MAX, Output, PathMeasurement, PerClass,
    Priority, Session, Stats, SubmitError, VersionRange,
};
use crate::id::NodeId;
use crate::sum::xxh3_of;
use crate::time::{Deadline, Time, Timer, Wake};
use crate::wire::codec;

/// `Low` in a [`PerClass`].
const LOW: usize = Priority::Low.index();
/// Bytes that other classes may send while a segment of `Low` waits. Then that segment is next,
/// which gives `Low` at least a sixteenth.
const DEFERRED_BYTES_MAX: usize = 15 * SEGMENT_BYTES;
/// Up to which multiple of the congestion window each class may send, in halves. `Critical` ignores
/// the window.
const WINDOW_HALVES: PerClass<Option<u64>> = [None, Some(4), Some(3), Some(2)];
/// A goodbye, and an acknowledgement of each class before it.
const GOODBYE_BYTES_MAX: usize = (1 + Priority::ALL.len()) * HEADER_LEN;
/// The longest pause that a peer's keep-alive can add to the idle timeout.
const EXTRA_PAUSE_MAX: Duration = Duration::from_mins(10);
/// Maximum age of the clock reading in our resume, which the peer uses to convert deadlines. Clocks
/// that differ by 100 ppm drift apart by 6 ms in this time.
const CLOCK_AGE_MAX: Duration = Duration::from_secs(60);

/// One connection. See the [module](super) for an example.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Link {
    config: Arc<Config>,
    ours: Hello,
    theirs: Option<(Hello, Limits)>,
    /// The node that the certificate names or that was dialled.
    expected: Option<NodeId>,
    phase: Phase,
    close_state: CloseState,
    deframer: Deframer,
    /// Received beginnings of node messages.
    partials: PerClass<Option<Box<Partial>>>,
    datagrams: Datagrams,
    /// The number for the next `NodeAck`; 0 if none is due.
    node_ack_due: u64,
    window: CongestionWindow,
    /// The session ids in the last resume that we sent: ours, and the peer's as we knew it.
    resume_sent: Option<(u64, u64)>,
    /// Our clock in that resume.
    resume_sent_at: Time,
    is_admitted: bool,
    /// The peer's last resume, if that came before the peer was admitted.
    early_resume: Option<Resume>,
    has_received_resume: bool,
    /// Set while both ends agree on the session. Otherwise the peer's numbered frames belong to a
    /// session that has ended.
    attachment: Option<Attachment>,
    /// Bytes of other classes sent while `Low` waited.
    deferred_bytes: usize,
    is_ack_due: PerClass<bool>,
    is_hello_due: bool,
    is_keepalive_due: bool,
    /// Time from the last record to the next keep-alive.
    pause: Duration,
    /// The pause after the record that is being written, if it contains a keep-alive.
    next_pause: Option<Duration>,
    keepalive_timer: Timer,
    /// Waits for the peer's hello, and after that for any of its bytes.
    idle_timer: Timer,
    stats: Stats,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    AwaitingHello,
    /// Both ends speak this version.
    Established {
        version: u8,
    },
    Closed,
}

/// How far our own end has closed the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum CloseState {
    Open,
    /// A goodbye follows everything that waits.
    Closing,
    /// Nothing follows the goodbye.
    GoodbyeSent,
}

impl Link {
    /// A new connection; its hello is the first thing to transmit. `expected` is the node that the
    /// peer's certificate names.
    #[must_use]
    pub fn new(
        config: impl Into<Arc<Config>>,
        ours: Hello,
        expected: Option<NodeId>,
        now: Time,
    ) -> Link {
        let config = config.into();
        let mut idle_timer = Timer::default();
        idle_timer.set(now + config.hello_timeout);
        Link {
            ours,
            theirs: None,
            expected,
            phase: Phase::AwaitingHello,
            close_state: CloseState::Open,
            deframer: Deframer::default(),
            partials: PerClass::default(),
            datagrams: Datagrams::default(),
            node_ack_due: 0,
            window: CongestionWindow::default(),
            resume_sent: None,
            resume_sent_at: now,
            is_admitted: false,
            early_resume: None,
            has_received_resume: false,
            attachment: None,
            deferred_bytes: 0,
            is_ack_due: PerClass::default(),
            is_hello_due: true,
            is_keepalive_due: false,
            pause: config.keepalive_interval,
            next_pause: None,
            keepalive_timer: Timer::default(),
            idle_timer,
            stats: Stats::default(),
            config,
        }
    }

    // Receiving.

    /// Takes bytes from the socket, in any pieces.
    pub fn receive(
        &mut self,
        now: Time,
        bytes: &[u8],
        session: &mut Session,
        sink: &mut impl FnMut(Output<'_>),
    ) {
        if self.phase == Phase::Closed || bytes.is_empty() {
            return;
        }
        self.stats.bytes_received += bytes.len() as u64;
        if self.version().is_some() {
            self.idle_timer.set(now + self.config.idle_timeout);
        }
        // Frames borrow from the deframer, so it is not part of `self` while they are handled.
        let mut deframer = mem::take(&mut self.deframer);
        let mut rest = bytes;
        while self.phase != Phase::Closed && !rest.is_empty() {
            let handled = match deframer.next(&mut rest, self.version()) {
                Ok(None) => break,
                Ok(Some(ref frame)) => self.on_frame(now, frame, session, sink),
                Err(fault) => Err(CloseReason::Fault(fault)),
            };
            if let Err(reason) = handled {
                self.become_closed(reason, sink);
            }
        }
        match self.phase == Phase::Closed {
            true => session.detach(self.attachment),
            false => self.deframer = deframer,
        }
    }

    fn on_frame(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        session: &mut Session,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), CloseReason> {
        let &Frame { ref header, body } = frame;
        let handled = match header.kind {
            Kind::Hello => return self.on_hello(now, frame, sink),
            Kind::Goodbye => {
                if header.code & !LAST != 0 {
                    return Err(CloseReason::Fault(LinkFault::UnknownFrame));
                }
                if header.code == LAST && self.is_attached(session) {
                    sink(Output::Lost(session.on_stopped()));
                }
                return Err(CloseReason::Goodbye);
            }
            Kind::Keepalive => {
                let extra = Duration::from_millis(header.number).min(EXTRA_PAUSE_MAX);
                let timeout = self.config.idle_timeout.saturating_add(extra);
                self.idle_timer.set(now + timeout);
                Ok(())
            }
            Kind::Node => self.on_node(frame, sink),
            Kind::Overtaking => {
                let code = header.code;
                sink(Output::Node { code, body });
                Ok(())
            }
            Kind::NodeAck => self.datagrams.on_ack(now, header.number, &mut self.window),
            Kind::Resume => codec::decode(body)
                .map_err(|_malformed| LinkFault::Malformed)
                .and_then(|resume| self.on_resume(now, resume, session, sink)),
            Kind::Ack
            | Kind::Probe
            | Kind::Message
            | Kind::Request
            | Kind::Reply
            | Kind::Service
            | Kind::Data
            | Kind::Credit => self.on_session_frame(now, frame, session, sink),
        };
        handled.map_err(CloseReason::Fault)
    }

    fn on_hello(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), CloseReason> {
        let version = frame.header.version;
        if version != HELLO_VERSION {
            return Err(CloseReason::WrongVersion {
                ours: self.ours.versions,
                theirs: VersionRange {
                    min: version,
                    max: version,
                },
            });
        }
        let (theirs, limits): (Hello, Limits) = codec::decode(frame.body)
            .map_err(|_malformed| CloseReason::Fault(LinkFault::Malformed))?;
        let version = self.ours.negotiate(&theirs, self.expected)?;
        if !limits.covers(Limits::MIN) {
            return Err(CloseReason::Fault(LinkFault::Malformed));
        }
        self.phase = Phase::Established { version };
        self.idle_timer.set(now + self.config.idle_timeout);
        self.arm_keepalive(now);
        self.theirs = Some((theirs.clone(), limits));
        sink(Output::Established(theirs));
        Ok(())
    }

    /// Admits the peer once the owner has verified its identity: this connection resumes the
    /// session, and the peer may send to the host. A session with another process of the peer ends.
    pub fn admit(&mut self, now: Time, session: &mut Session, sink: &mut impl FnMut(Output<'_>)) {
        let (Some(version), Some((theirs, limits))) = (self.version(), &self.theirs) else {
            return;
        };
        if mem::replace(&mut self.is_admitted, true) {
            return;
        }
        if let Some(lost) = session.on_admitted(theirs.process, version, *limits) {
            sink(Output::Lost(lost));
        }
        if let Some(resume) = self.early_resume.take()
            && let Err(fault) = self.on_resume(now, resume, session, sink)
        {
            self.become_closed(CloseReason::Fault(fault), sink);
        }
    }

    fn on_node(
        &mut self,
        frame: &Frame<'_>,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        // Operators and clients have no node id and send no node messages, so buffer none.
        let is_node = self.expected != Some(NodeId(0));
        let bytes_max = if is_node { NODE_BYTES_MAX } else { 0 };
        self.node_ack_due = self.node_ack_due.max(frame.header.number);
        let partial = &mut self.partials[frame.header.class.index()];
        if let Some((body, _)) = reassemble(partial, frame, bytes_max)? {
            let (code, body) = (frame.header.code, &body[..]);
            sink(Output::Node { code, body });
        }
        Ok(())
    }

    fn on_resume(
        &mut self,
        now: Time,
        resume: Resume,
        session: &mut Session,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        if !self.is_admitted {
            self.early_resume = Some(resume);
            return Ok(());
        }
        self.has_received_resume = true;
        if !self.is_with(session) {
            // The peer has restarted since, and the session with that process has ended.
            return Ok(());
        }
        if !session.on_resume(now, &resume, sink)? {
            // The peer's next resume attaches this connection again, but it may end before that.
            if session.release(self.attachment.take()) {
                sink(Output::Resumed);
            }
        } else if !self.is_attached(session) {
            self.attachment = Some(session.attach());
            // Acknowledgements that are still due belong to a session that has ended.
            self.is_ack_due = PerClass::default();
            if self.close_state != CloseState::Open {
                self.release(session);
            }
            sink(Output::Resumed);
        }
        Ok(())
    }

    fn on_session_frame(
        &mut self,
        now: Time,
        frame: &Frame<'_>,
        session: &mut Session,
        sink: &mut impl FnMut(Output<'_>),
    ) -> Result<(), LinkFault> {
        if !self.has_received_resume {
            return Err(LinkFault::OutOfOrder);
        }
        if !self.is_attached(session) {
            // The frame belongs to a session that has ended.
            return Ok(());
        }
        let Header { kind, number, .. } = frame.header;
        let priority = frame.header.class;
        if kind == Kind::Probe {
            self.is_ack_due = session.has_received();
        } else if kind == Kind::Ack {
            let is_carrier = self.carries(session);
            let on_delivered = |sample, len| {
                if is_carrier {
                    self.window.on_acked(now, sample, len);
                }
            };
            session.on_ack(now, priority, number, on_delivered, sink)?;
        } else {
            self.is_ack_due[priority.index()] = true;
            session.on_numbered(now, frame, sink)?;
        }
        Ok(())
    }

    // Sending.

    /// Queues a message of the node's state machine; `code` is its type in `wire`. It is not
    /// retransmitted: the node repeats what it needs.
    ///
    /// # Errors
    /// [`SubmitError`]: nothing was queued.
    pub fn submit(&mut self, priority: Priority, code: u8, body: &[u8]) -> Result<(), SubmitError> {
        if self.phase == Phase::Closed || self.close_state != CloseState::Open {
            return Err(SubmitError::Closed);
        }
        let (len, max) = (body.len(), NODE_BYTES_MAX);
        if len > max {
            return Err(SubmitError::TooLarge { len, max });
        }
        let header = Header {
            class: priority,
            code,
            ..Header::new(0, Kind::Node)
        };
        self.datagrams
            .push(header, body, self.config.queue_bytes_max)
    }

    /// As [`Link::submit`], but a short message overtakes a backlog of its class.
    pub(crate) fn submit_overtaking(
        &mut self,
        priority: Priority,
        code: u8,
        body: &[u8],
    ) -> Result<(), SubmitError> {
        if self.close_state != CloseState::Open || !self.datagrams.can_overtake(priority, body) {
            return self.submit(priority, code, body);
        }
        let header = Header {
            code,
            ..Header::new(0, Kind::Overtaking)
        };
        self.datagrams
            .push(header, body, self.config.queue_bytes_max)
    }

    /// As [`Link::submit`], but drops a long message if an equal one still waits, or has just left
    /// a queue that is still busy. On a slow path, the copies would take most of the link.
    pub(crate) fn submit_coalescing(
        &mut self,
        priority: Priority,
        code: u8,
        body: &[u8],
    ) -> Result<(), SubmitError> {
        if body.len() < BULK_BYTES_MIN {
            return self.submit(priority, code, body);
        }
        let hash = xxh3_of(code.into(), body);
        if !self.datagrams.remembers(priority, hash) {
            self.submit(priority, code, body)?;
            self.datagrams.remember_last(priority, hash, body.len());
        }
        Ok(())
    }

    /// Passes the next record to `sink`: complete frames, at most [`SEGMENT_BYTES`], the most
    /// urgent first. Returns its length, or 0 if nothing may leave now. `record` is scratch memory,
    /// so that idle connections hold none; its contents are overwritten.
    pub fn transmit(
        &mut self,
        now: Time,
        session: &mut Session,
        record: &mut Vec<u8>,
        sink: impl FnOnce(&[u8]),
    ) -> usize {
        record.clear();
        if self.phase == Phase::Closed {
            return 0;
        }
        if mem::take(&mut self.is_hello_due) {
            let body = (&self.ours, Limits::of(session.config()));
            Header::new(HELLO_VERSION, Kind::Hello).write_frame(&body, record);
        }
        let mut segment = None;
        if let Some(version) = self.version()
            && self.close_state != CloseState::GoodbyeSent
        {
            self.write_control_frames(now, version, session, record);
            self.datagrams.send_overtaking(version, record);
            segment = self.write_queued_frames(now, version, session, record);
        }
        let record = segment.unwrap_or(record);
        if !record.is_empty() {
            sink(record);
            self.stats.bytes_sent += record.len() as u64;
            self.is_keepalive_due = false;
            let usual = self.config.keepalive_interval;
            self.pause = self.next_pause.take().unwrap_or(usual);
            self.arm_keepalive(now);
        }
        record.len()
    }

    /// Writes the small frames that everything else depends on: resume, acknowledgements, probe.
    fn write_control_frames(
        &mut self,
        now: Time,
        version: u8,
        session: &mut Session,
        record: &mut Vec<u8>,
    ) {
        let is_clock_old = now.since(self.resume_sent_at) >= CLOCK_AGE_MAX;
        if self.is_resume_due(session) || is_clock_old && self.next_segment(session).is_some() {
            (self.resume_sent, self.resume_sent_at) = (Some(session.ids()), now);
            Header::new(version, Kind::Resume).write_frame(&session.resume(now), record);
        }
        if self.has_acks_due(session) {
            self.write_acks(version, session, record);
        }
        if self.node_ack_due > 0 {
            let number = mem::take(&mut self.node_ack_due);
            Header::new(version, Kind::NodeAck).write_empty(number, record);
        }
        if session.is_probe_due && self.carries(session) {
            session.is_probe_due = false;
            Header::new(version, Kind::Probe).write_empty(0, record);
        }
        let has_long_pause = self.pause > self.config.keepalive_interval && !self.is_keepalive_due;
        if has_long_pause && (!record.is_empty() || self.wants_transmit(session)) {
            // A single frame halves the pause, steady traffic restores the usual one.
            self.write_keepalive(version, self.pause / 2, record);
        }
    }

    fn write_acks(&mut self, version: u8, session: &Session, record: &mut Vec<u8>) {
        for class in Priority::ALL {
            if mem::take(&mut self.is_ack_due[class.index()]) {
                let ack = Header::new(version, Kind::Ack);
                Header { class, ..ack }.write_empty(session.ack_number(class), record);
            }
        }
    }

    /// Writes frames in the order of their priority until the record is full. Returns a segment
    /// instead if that alone fills the record, so that it is not copied.
    fn write_queued_frames<'a>(
        &mut self,
        now: Time,
        version: u8,
        session: &'a mut Session,
        record: &mut Vec<u8>,
    ) -> Option<&'a [u8]> {
        loop {
            let numbered = self.next_segment(session);
            let has_room = self.has_room_for_bulk(session);
            if let Some(class) = self.datagrams.next_class(numbered.map(|it| it.1), has_room) {
                let len = (self.datagrams).send(now, class, version, &self.window, record);
                if len == 0 {
                    return None;
                }
                self.count_deferred(session, class, len);
                if has_room {
                    self.datagrams.on_passed(class, len);
                }
                continue;
            }
            let Some((class, len)) = numbered else {
                self.write_last(version, session, record);
                return None;
            };
            if record.len() + len > SEGMENT_BYTES {
                return None;
            }
            self.count_deferred(session, class, len);
            if has_room {
                self.datagrams.on_passed(Priority::ALL.len(), len);
            }
            let sample = self.window.on_sent(now, session.has_one_segment_waiting());
            if record.is_empty() && len > SEGMENT_BYTES / 2 {
                return session.send_segment(now, class, sample);
            }
            record.extend_from_slice(session.send_segment(now, class, sample).unwrap_or_default());
        }
    }

    /// The node may have one window more in flight than its host, so it gets over half of the path.
    /// A connection that closes waits for no acknowledgement: its goodbye follows all datagrams.
    fn has_room_for_bulk(&self, session: &Session) -> bool {
        let in_flight = self.datagrams.in_flight_bytes;
        in_flight == 0
            || in_flight < self.window.bytes() + session.in_flight_bytes()
            || self.close_state != CloseState::Open
    }

    /// The numbered segment that leaves next: its class and length.
    fn next_segment(&self, session: &Session) -> Option<(usize, usize)> {
        if session.is_idle() || !self.carries(session) {
            return None;
        }
        let (in_flight, window) = (session.in_flight_bytes(), self.window.bytes());
        let next = |class: usize, halves: Option<u64>| {
            let len = session.next_len(class)?;
            let total = in_flight + self.datagrams.in_flight_bytes + len as u64;
            let fits = |halves| total <= window * halves / 2;
            let may_leave = in_flight == 0 || halves.is_none_or(fits);
            may_leave.then_some((class, len))
        };
        if self.deferred_bytes >= DEFERRED_BYTES_MAX
            && let Some(low) = next(LOW, WINDOW_HALVES[1])
        {
            return Some(low);
        }
        (0..Priority::ALL.len()).find_map(|class| next(class, WINDOW_HALVES[class]))
    }

    /// Counts what other classes send while `Low` waits.
    fn count_deferred(&mut self, session: &Session, class: usize, len: usize) {
        let has_had_its_turn = class == LOW && !mutant!(BulkKeepsItsTurn);
        if has_had_its_turn || session.is_idle() || session.next_len(LOW).is_none() {
            self.deferred_bytes = 0;
        } else if class != LOW {
            self.deferred_bytes = self.deferred_bytes.saturating_add(len);
        }
    }

    /// Writes the frame that follows all queued frames: a goodbye, or a keep-alive in an empty
    /// record.
    fn write_last(&mut self, version: u8, session: &mut Session, record: &mut Vec<u8>) {
        if self.is_goodbye_due(session) && record.len() + GOODBYE_BYTES_MAX <= SEGMENT_BYTES {
            self.close_state = CloseState::GoodbyeSent;
            let is_last = self.carries(session) && session.on_goodbye();
            if is_last {
                // The peer treats all unacknowledged frames as undelivered, and this goodbye may
                // overtake acknowledgements that left over another connection.
                self.is_ack_due = session.has_received();
                self.write_acks(version, session, record);
            }
            let goodbye = Header::new(version, Kind::Goodbye);
            let code = if is_last { LAST } else { 0 };
            Header { code, ..goodbye }.write_empty(0, record);
        } else if self.is_keepalive_due && record.is_empty() {
            self.write_keepalive(version, self.pause.saturating_mul(2), record);
        }
    }

    /// Writes a keep-alive that announces the pause after this record.
    fn write_keepalive(&mut self, version: u8, pause: Duration, record: &mut Vec<u8>) {
        let usual = self.config.keepalive_interval;
        let pause = pause.min(self.config.keepalive_interval_max).max(usual);
        self.next_pause = Some(pause);
        let extra = pause.saturating_sub(usual).as_millis();
        let extra = u64::try_from(extra).unwrap_or(u64::MAX);
        Header::new(version, Kind::Keepalive).write_empty(extra, record);
    }

    /// How many bytes to write to the socket at once. Large writes cost less, and delay no urgent
    /// frame on a fast path.
    #[must_use]
    pub fn write_bytes(&self) -> usize {
        if self.window.is_fast() {
            4 * SEGMENT_BYTES
        } else {
            SEGMENT_BYTES
        }
    }

    /// Whether [`Link::transmit`] would return a record.
    #[must_use]
    pub fn wants_transmit(&self, session: &Session) -> bool {
        match self.phase {
            Phase::Closed => false,
            Phase::Established { .. } if self.close_state != CloseState::GoodbyeSent => {
                self.has_acks_due(session) || self.has_more_than_acks_due(session)
            }
            Phase::Established { .. } | Phase::AwaitingHello => self.is_hello_due,
        }
    }

    /// Whether [`Link::transmit`] would return acknowledgements alone. An owner that waits a moment
    /// may save a record.
    #[must_use]
    pub fn wants_only_to_acknowledge(&self, session: &Session) -> bool {
        self.version().is_some()
            && self.close_state == CloseState::Open
            && self.has_acks_due(session)
            && !self.has_more_than_acks_due(session)
    }

    fn has_acks_due(&self, session: &Session) -> bool {
        self.is_ack_due != [false; 4] && self.is_attached(session)
    }

    fn has_more_than_acks_due(&self, session: &Session) -> bool {
        self.is_hello_due
            || self.is_keepalive_due
            || self.is_resume_due(session)
            || self.node_ack_due > 0
            || self.datagrams.can_send(self.has_room_for_bulk(session))
            || (session.is_probe_due && self.carries(session))
            || self.next_segment(session).is_some()
            || self.is_goodbye_due(session)
    }

    /// An end sends a resume first, and again when the session ids have changed since its last one.
    fn is_resume_due(&self, session: &Session) -> bool {
        self.resume_sent != Some(session.ids()) && self.is_with(session)
    }

    /// A goodbye waits for the session's frames if this connection has to send them.
    fn is_goodbye_due(&self, session: &Session) -> bool {
        self.close_state == CloseState::Closing && !(self.carries(session) && session.has_waiting())
    }

    // The session of this connection.

    /// The owner calls this when the connection ends or begins to close, for whatever reason. If it
    /// carries the session, another one takes over. Returns whether one did, and has to transmit.
    pub fn release(&self, session: &mut Session) -> bool {
        session.release(self.attachment)
    }

    /// Whether this connection sends the session's frames. Stays true when it closes, until another
    /// one takes over.
    #[must_use]
    pub fn carries(&self, session: &Session) -> bool {
        self.attachment
            .is_some_and(|attachment| session.is_carried_by(attachment))
    }

    /// Whether both ends agree on the session over this connection.
    fn is_attached(&self, session: &Session) -> bool {
        self.attachment
            .is_some_and(|attachment| session.is_attached(attachment))
    }

    /// Whether the session is with the process that sent the hello, and that process is admitted.
    fn is_with(&self, session: &Session) -> bool {
        let theirs = self.peer().filter(|_| self.is_admitted);
        theirs.is_some_and(|theirs| session.is_with(theirs.process))
    }

    // Time, closing, observation.

    /// Handles the timers: hello timeout, idle timeout, keep-alive.
    pub fn tick(&mut self, now: Time, sink: &mut impl FnMut(Output<'_>)) {
        if self.idle_timer.fire(now) {
            match self.version() {
                Some(_) => self.become_closed(CloseReason::Idle, sink),
                None => self.become_closed(CloseReason::HelloTimeout, sink),
            }
        }
        if self.keepalive_timer.fire(now) {
            self.is_keepalive_due = true;
        }
    }

    /// When to call [`Link::tick`] next.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let keepalive = self.keepalive_timer.deadline(Wake::Link);
        Deadline::earliest(keepalive, self.idle_timer.deadline(Wake::Link))
    }

    /// Queues a goodbye after everything that was submitted, including the session's frames if this
    /// connection sends them. The owner may close the socket when it is transmitted. If the peer's
    /// hello has not arrived, the queued frames and the goodbye wait for it.
    pub fn close(&mut self) {
        if self.close_state == CloseState::Open {
            self.close_state = CloseState::Closing;
        }
    }

    /// Whether the link has sent its goodbye or is closed, and so sends nothing more.
    #[must_use]
    pub fn has_sent_goodbye(&self) -> bool {
        self.close_state == CloseState::GoodbyeSent || self.phase == Phase::Closed
    }

    /// Whether the link has reported [`Output::Closed`].
    pub(super) fn is_closed(&self) -> bool {
        self.phase == Phase::Closed
    }

    fn become_closed(&mut self, reason: CloseReason, sink: &mut impl FnMut(Output<'_>)) {
        if self.phase == Phase::Closed {
            return;
        }
        self.phase = Phase::Closed;
        self.deframer = Deframer::default();
        self.partials = PerClass::default();
        self.datagrams = Datagrams::default();
        self.keepalive_timer.stop();
        self.idle_timer.stop();
        sink(Output::Closed(reason));
    }

    fn arm_keepalive(&mut self, now: Time) {
        if self.version().is_some() && self.close_state != CloseState::GoodbyeSent {
            self.keepalive_timer.set(now + self.pause);
        } else {
            self.keepalive_timer.stop();
        }
    }

    /// The negotiated version while the connection is established.
    fn version(&self) -> Option<u8> {
        match self.phase {
            Phase::Established { version } => Some(version),
            Phase::AwaitingHello | Phase::Closed => None,
        }
    }

    /// The peer's hello, once it was accepted.
    #[must_use]
    pub fn peer(&self) -> Option<&Hello> {
        self.theirs.as_ref().map(|(hello, _)| hello)
    }

    /// The path as measured from acknowledgements since the last call; `None` if there were none.
    pub fn take_measurement(&mut self) -> Option<PathMeasurement> {
        self.window.take_measurement()
    }

    /// Counters of this connection.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Memory in bytes: the incomplete frame, partial messages and waiting datagrams.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        let partials = self.partials.iter().flatten();
        self.deframer.buffered_bytes()
            + partials.map(|it| it.bytes.capacity()).sum::<usize>()
            + self.datagrams.held_bytes()
    }
}
