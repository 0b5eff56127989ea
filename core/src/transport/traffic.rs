//! All traffic with one peer: the session, the local callers that wait for their sends, and the
//! reconnect timers.
//!
//! A `W` identifies a waiter: `runtime` uses a channel, the simulator a number. Each
//! waiter learns exactly once how its send ended, as an [`Outcome`], unless the owner cancels it.
//!
//! An example: A sends a request at 10.0 s, with a deadline of 5 s. At 10.1 s the only connection
//! breaks. [`Traffic::tick`] returns [`Stall::Connect`] at once and every 2 s, and A connects again
//! each time. At 15.0 s the request ends as [`Outcome::Late`]. If nothing but a stream is open, the
//! session ends at 16.1 s, after 3 × 2 s without a connection.
//!
//! A second example: A sends a `Low` message at 10 s. B stays connected and acknowledges the other
//! classes, so the session continues, but B never confirms that message. A has little else to send,
//! and the message ends as [`Outcome::Late`] at 24 s: see `SendTimeout`.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use alloc::sync::Arc;
use core::mem;
use core::net::SocketAddr;
use core::time::Duration;

use super::replies::{Queued, Reply, WaitingReplies};
use super::session::cost_max;
use super::{
    Config, Link, Lost, Outgoing, Output, PerClass, Priority, SEGMENT_BYTES, Session, Stall,
    SubmitError,
};
use crate::time::Time;

/// How long a message may stay unconfirmed while the session is busy: 64 MiB at 1 Mbit/s.
const SEND_TIMEOUT_MAX: Duration = Duration::from_mins(10);
/// A session that sends less than this in a `retry_interval` is idle. Where frames wait for a slow
/// path, they leave in full segments.
const BUSY_BYTES: usize = SEGMENT_BYTES / 2;
/// When there is new room, the owner need wake only this many senders of each class, and one more
/// for each that stops waiting. It wakes all when [`Traffic::tick`] reports [`Output::Room`].
pub const FIRST_WAITERS: usize = 8;
/// A sender behind the first [`FIRST_WAITERS`] retries after at most this long.
const WAKE_ALL_INTERVAL: Duration = Duration::from_millis(100);

/// The session with one peer, and the local callers that wait for their sends.
#[derive(Debug)]
pub struct Traffic<W> {
    /// The owner submits messages that have no waiter directly to the session.
    pub session: Session,
    waiters: Waiters<W>,
    send_timeout: SendTimeout,
    /// Set for a class that has refused the last message.
    backlogs: PerClass<Option<Backlog>>,
    blocked: BTreeMap<WaiterKey, Blocked>,
    /// Per class, the total cost of all waiters so far, which is the position of the next waiter.
    joined: PerClass<u64>,
    /// Set when a sender found no room, and more than [`FIRST_WAITERS`] wait.
    wake_all_at: Option<Time>,
    /// The peer's most recently admitted boot. The session belongs to that boot.
    boot: u64,
    connections: usize,
    address: Option<SocketAddr>,
    /// Set while there is no connection.
    disconnected: Option<Disconnected>,
    /// The previous disconnection, when it ended, and `Session::arrived` at that time.
    last_disconnected: Option<(Disconnected, Time, u64)>,
}

/// How a send ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome<'a> {
    /// The peer's host has the message, or has read the whole stream.
    Delivered,
    /// The reply to a request.
    Reply(&'a [u8]),
    /// The deadline of a request has passed, or the peer has not confirmed a message in time.
    /// The peer's host may have it, or may still get it.
    Late,
    /// The peer's host does not want the rest of the stream.
    Refused,
    /// The session has ended, and the peer's host will never receive the message.
    Undelivered,
    /// The session has ended, or the peer is declared dead. Its host may have received the message.
    Unknown,
}

/// What [`Traffic`] reports to its owner.
#[derive(Debug)]
pub enum TrafficOutput<'a, W> {
    /// An output of the connection, or of the session between two connections. It is borrowed,
    /// which saves a copy for each message.
    Link(&'a Output<'a>),
    /// A send ended.
    Ended(W, Outcome<'a>),
}

/// The position of a sender among those that wait for room in a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaiterKey(Priority, u64);

impl WaiterKey {
    /// The class.
    #[must_use]
    pub fn priority(self) -> Priority {
        self.0
    }
}

/// A sender that has not waited comes after all waiters.
impl From<Priority> for WaiterKey {
    fn from(priority: Priority) -> WaiterKey {
        WaiterKey(priority, u64::MAX)
    }
}

/// A sender that waits for room.
#[derive(Clone, Copy, Debug)]
struct Blocked {
    /// The room that it needs.
    cost: usize,
    /// The id of the session in which it began to wait.
    session: u64,
    /// The peer was declared dead meanwhile.
    is_peer_dead: bool,
    /// The peer has said its last goodbye. Its connection still counts until the socket is closed.
    has_peer_stopped: bool,
}

/// A class is full.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    /// When the waiting senders give up; `None` once they have. New senders then fail at once,
    /// unless no sender waits and the peer has granted credit.
    until: Option<Time>,
    /// `Session::stream_frames` when the wait began.
    streamed: u64,
    /// The bytes in the queue at that time.
    queued: usize,
}

/// There is no connection.
#[derive(Clone, Copy, Debug)]
struct Disconnected {
    /// When to connect, if any traffic is pending.
    dial: Time,
    /// When the session ends, if any traffic is pending.
    end: Time,
    /// How often the session had resumed when the connection ended.
    resumes: u64,
}

/// Ends the messages that a connected peer never confirms. While the session is idle, a message may
/// wait twice as long as a session waits for an acknowledgement: long enough to replace a
/// connection. While it is busy, the message may be waiting for its turn, up to
/// [`SEND_TIMEOUT_MAX`].
///
/// Time counts in rounds of `retry_interval`, so a pause of this process costs only one round.
#[derive(Debug, Default)]
struct SendTimeout {
    /// Set while a message may be waiting.
    round_end: Option<Time>,
    round: u64,
    /// The round after the last one in which the session was busy.
    idle_since: u64,
}

impl<W> Traffic<W> {
    /// No traffic yet.
    #[must_use]
    pub fn new(config: impl Into<Arc<Config>>) -> Traffic<W> {
        Traffic {
            session: Session::new(config),
            waiters: Waiters::new(),
            send_timeout: SendTimeout::default(),
            backlogs: PerClass::default(),
            blocked: BTreeMap::new(),
            joined: PerClass::default(),
            wake_all_at: None,
            boot: 0,
            connections: 0,
            address: None,
            disconnected: None,
            last_disconnected: None,
        }
    }

    // Sending.

    /// Queues a message, and returns its number. A full class refuses at once, and starts the timer
    /// of [`is_stuck`](Self::is_stuck). `place` is the class, or the key of a sender that waits.
    ///
    /// # Errors
    /// [`SubmitError`]: nothing was queued.
    pub fn submit(
        &mut self,
        now: Time,
        place: impl Into<WaiterKey>,
        outgoing: Outgoing<'_>,
    ) -> Result<u64, SubmitError> {
        let place @ WaiterKey(priority, position) = place.into();
        // Waiters fail with their session if the peer is gone. They would otherwise fill one new
        // session after the other, and wait for each to end.
        if let Some(it) = self.blocked.get(&place)
            && it.session != self.session.id()
            && (it.has_peer_stopped || !self.is_connected())
        {
            return Err(SubmitError::NoConnection);
        }
        let (class, first) = (priority.index(), self.waiters_of(priority).next());
        let has_no_waiter = first.is_none();
        let first = first.filter(|_| !self.is_stuck(priority));
        let reserved = first.map_or(0, |(first, Blocked { cost, .. })| {
            let ahead = position.min(self.joined[class]).saturating_sub(first.1);
            let most = (self.session.config().queue_bytes_max / 2).max(*cost);
            usize::try_from(ahead).map_or(most, |ahead| ahead.min(most))
        });
        let submitted = (self.session).submit_behind(now, priority, outgoing, reserved);
        match submitted {
            Ok(_) => {
                self.backlogs[class] = None;
                if !has_no_waiter {
                    self.blocked.remove(&place);
                }
            }
            Err(SubmitError::Full) => {
                if self.blocked.len() > FIRST_WAITERS {
                    self.wake_all_at.get_or_insert(now + WAKE_ALL_INTERVAL);
                }
                // A stream keeps the queue full even while the peer reads everything. It leaves the
                // next room to a message that waits. With no waiter, the timer is from an earlier
                // refusal, perhaps hours ago.
                let streamed = self.session.stream_frames(priority);
                let has_credit = self.session.has_credit(priority);
                let is_stale = |it: Backlog| has_no_waiter || it.streamed != streamed;
                if self.backlogs[class].is_none_or(|it| has_credit && is_stale(it)) {
                    let until = Some(now + self.session.config().give_up_after());
                    let queued = self.session.waiting_bytes(priority);
                    self.backlogs[class] = Some(Backlog {
                        until,
                        streamed,
                        queued,
                    });
                }
            }
            Err(_) => {}
        }
        submitted
    }

    /// A sender begins to wait for room for `len` bytes. Later senders leave room for the waiters
    /// ahead of them: for the first, or up to half the queue. They may take any further room, so a
    /// waiter that never retries blocks no other sender.
    pub fn enqueue_waiter(&mut self, priority: Priority, len: usize) -> WaiterKey {
        let (joined, cost) = (&mut self.joined[priority.index()], cost_max(len));
        let key = WaiterKey(priority, *joined);
        *joined += cost as u64;
        let blocked = Blocked {
            cost,
            session: self.session.id(),
            is_peer_dead: false,
            has_peer_stopped: false,
        };
        self.blocked.insert(key, blocked);
        key
    }

    /// A sender stops waiting. Returns whether that frees room for the other waiters, which the
    /// owner then wakes. It does not if the sender has queued its message.
    pub fn dequeue_waiter(&mut self, key: WaiterKey) -> bool {
        let was_waiting = self.blocked.remove(&key).is_some();
        let first = self.waiters_of(key.0).next();
        was_waiting && first.is_some_and(|(first, _)| key < *first)
    }

    /// Whether a waiter must give up if it finds no room now.
    #[must_use]
    pub fn has_timed_out(&self, key: WaiterKey) -> bool {
        self.is_stuck(key.0) || !self.blocked.contains_key(&key)
    }

    fn waiters_of(&self, priority: Priority) -> btree_map::Range<'_, WaiterKey, Blocked> {
        let class = WaiterKey(priority, 0)..=WaiterKey(priority, u64::MAX);
        self.blocked.range(class)
    }

    /// `waiter` learns whether every frame of a class up to `number` has arrived.
    pub fn await_delivery(&mut self, now: Time, priority: Priority, number: u64, waiter: W) {
        let since = Some(self.start_send_timeout(now));
        self.waiters.deliveries[priority.index()].push_back((number, Awaited { waiter, since }));
    }

    /// Returns the round in which a message begins to wait.
    fn start_send_timeout(&mut self, now: Time) -> u64 {
        let interval = self.session.config().retry_interval;
        self.send_timeout.round_end.get_or_insert(now + interval);
        self.send_timeout.round
    }

    /// Queues a request. Returns its id, and the number that acknowledges it.
    ///
    /// # Errors
    /// [`SubmitError`]: nothing was queued.
    pub fn request(
        &mut self,
        now: Time,
        place: impl Into<WaiterKey>,
        deadline: Time,
        body: &[u8],
        waiter: W,
    ) -> Result<(u64, u64), SubmitError> {
        let place @ WaiterKey(priority, _) = place.into();
        if self.blocked.get(&place).is_some_and(|it| it.is_peer_dead) {
            return Err(SubmitError::NoConnection);
        }
        let id = self.waiters.next_request;
        let request = Outgoing::Request {
            id,
            body,
            deadline: Some(deadline),
        };
        let number = self.submit(now, place, request)?;
        let request = Request {
            deadline,
            sent: (priority, number),
            waiter,
        };
        self.waiters.next_request += 1;
        self.waiters.requests.insert(id, request);
        self.waiters.deadlines.insert((deadline, id));
        Ok((id, number))
    }

    /// Drops the waiter of a request, whose caller has stopped waiting for the reply.
    pub fn forget_request(&mut self, id: u64) {
        self.waiters.take_request(id);
    }

    /// Queues a reply to a request of this session, and returns its number. Without room it returns
    /// `None`, and keeps the reply for [`resume_reply`](Self::resume_reply).
    ///
    /// # Errors
    /// [`SubmitError::TooLarge`], or [`SubmitError::Full`] when too many replies wait.
    pub fn reply(
        &mut self,
        now: Time,
        priority: Priority,
        reply: Reply<W>,
    ) -> Result<Option<u64>, SubmitError> {
        let replies = &mut self.waiters.replies;
        let queued = replies.submit(now, &mut self.session, priority, reply)?;
        Ok(queued.map(|queued| self.on_reply_queued(priority, queued)))
    }

    /// Queues the next waiting reply of a class, and returns its number. Call it until it returns
    /// `None`, after [`Link::transmit`] and at [`Output::Room`].
    pub fn resume_reply(&mut self, now: Time, priority: Priority) -> Option<u64> {
        let replies = &mut self.waiters.replies;
        let queued = replies.submit_next(now, &mut self.session, priority)?;
        Some(self.on_reply_queued(priority, queued))
    }

    fn on_reply_queued(&mut self, priority: Priority, (number, waiter): Queued<W>) -> u64 {
        if let Some(waiter) = waiter {
            let since = None;
            self.waiters.deliveries[priority.index()]
                .push_back((number, Awaited { waiter, since }));
        }
        number
    }

    /// Whether a reply waits for room.
    #[must_use]
    pub fn has_waiting_replies(&self) -> bool {
        self.session.has_waiting_replies
    }

    /// Opens a stream, which the owner writes with [`Session::write_stream`]. `waiter` learns
    /// whether the peer's host has read all of it. A stream that announces its length, `total`,
    /// carries a long message, and has the timeout of a message.
    ///
    /// # Errors
    /// As [`Session::open_stream`].
    pub fn open_stream(
        &mut self,
        now: Time,
        priority: Priority,
        total: u64,
        waiter: W,
    ) -> Result<u16, SubmitError> {
        let id = self.session.open_stream(now, priority, total)?;
        let since = (total > 0).then(|| self.start_send_timeout(now));
        self.waiters.streams.insert(id, Awaited { waiter, since });
        Ok(id)
    }

    /// Ends a stream. If it is not complete, the peer discards it, and its waiter is dropped.
    ///
    /// # Errors
    /// As [`Session::end_stream`].
    pub fn end_stream(&mut self, now: Time, id: u16, is_complete: bool) -> Result<(), SubmitError> {
        self.session.end_stream(now, id, is_complete)?;
        if !is_complete {
            self.waiters.streams.remove(&id);
        }
        Ok(())
    }

    /// Whether a class has been full for `attempts` times `retry_interval`, and not because of a
    /// running stream. Its senders give up then. Call this after a refused
    /// [`submit`](Self::submit).
    #[must_use]
    pub fn is_stuck(&self, priority: Priority) -> bool {
        self.backlogs[priority.index()].is_some_and(|it| it.until.is_none())
    }

    // Receiving.

    /// Passes bytes from the socket to a connection: see [`Link::receive`].
    pub fn receive(
        &mut self,
        now: Time,
        link: &mut Link,
        bytes: &[u8],
        sink: &mut impl FnMut(TrafficOutput<'_, W>),
    ) {
        let (waiters, session) = (&mut self.waiters, self.session.id());
        link.receive(now, bytes, &mut self.session, &mut |output| {
            waiters.pass_on(output, sink);
        });
        if self.session.id() != session && link.is_closed() {
            for blocked in self.blocked.values_mut() {
                blocked.has_peer_stopped = true;
            }
        }
    }

    /// Admits the peer behind a connection: see [`Link::admit`].
    pub fn admit(
        &mut self,
        now: Time,
        link: &mut Link,
        sink: &mut impl FnMut(TrafficOutput<'_, W>),
    ) {
        self.boot = link.peer().map_or(self.boot, |hello| hello.peer.boot);
        let waiters = &mut self.waiters;
        link.admit(now, &mut self.session, &mut |output| {
            waiters.pass_on(output, sink);
        });
    }

    // Connecting, and giving up.

    /// Where to connect after a [`Stall`]: the peer's address on the last connection, whichever end
    /// dialled.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        self.address
    }

    /// Whether there is an admitted connection.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.connections > 0
    }

    /// A connection was admitted. Its other end listens at `address`.
    pub fn on_connected(&mut self, now: Time, address: SocketAddr) {
        self.connections += 1;
        self.address = Some(address);
        if let Some(disconnected) = self.disconnected.take() {
            self.last_disconnected = Some((disconnected, now, self.session.arrived()));
        }
    }

    /// An admitted connection has ended. If it was the last, and this host did not end it
    /// (`is_lost`), the host connects at once. A peer that hangs up soon after each connect, before
    /// anything has arrived, is dialled no sooner than before. Unless the session has resumed, such
    /// a peer counts as continuously disconnected.
    pub fn on_disconnected(&mut self, now: Time, is_lost: bool) {
        self.connections = self.connections.saturating_sub(1);
        if self.connections > 0 {
            return;
        }
        let retry_interval = self.session.config().retry_interval;
        let arrived = self.session.arrived();
        let is_useless =
            |(_, end, before): &_| now.since(*end) < retry_interval && arrived == *before;
        let last = self.last_disconnected.take().filter(is_useless);
        let last = last.map(|(disconnected, ..)| disconnected);
        let pause = match is_lost {
            true => Duration::ZERO,
            false => retry_interval,
        };
        let resumes = self.session.attachments;
        let end = now + self.session.config().give_up_after();
        self.disconnected = Some(Disconnected {
            dial: last.map_or(now + pause, |it| it.dial),
            end: last
                .filter(|it| it.resumes == resumes)
                .map_or(end, |it| it.end),
            resumes,
        });
    }

    /// A boot of the peer is declared dead. Unless the session is with a later boot, the requests
    /// end now, so that their callers can ask another node. Those that wait for room fail at their
    /// next attempt. The peer may in fact be alive, so the session continues, and even a queued
    /// request that has not left yet may still arrive.
    pub fn on_dead(&mut self, boot: u64, sink: &mut impl FnMut(TrafficOutput<'_, W>)) {
        if boot < self.boot {
            return;
        }
        self.waiters.deadlines.clear();
        for request in mem::take(&mut self.waiters.requests).into_values() {
            sink(TrafficOutput::Ended(request.waiter, Outcome::Unknown));
        }
        for blocked in self.blocked.values_mut() {
            blocked.is_peer_dead = true;
        }
        sink(TrafficOutput::Link(&Output::Room));
    }

    /// Handles the timers. Before it returns [`Stall::Failed`], it reports the loss to `sink`.
    pub fn tick(
        &mut self,
        now: Time,
        sink: &mut impl FnMut(TrafficOutput<'_, W>),
    ) -> Option<Stall> {
        while let Some((_, id)) = self.waiters.deadlines.first().filter(|it| it.0 <= now) {
            if let Some(waiter) = self.waiters.take_request(*id) {
                sink(TrafficOutput::Ended(waiter, Outcome::Late));
            }
        }
        for priority in Priority::ALL {
            if let Some(backlog) = &mut self.backlogs[priority.index()]
                && backlog.until.take_if(|at| *at <= now).is_some()
            {
                // The queue shrinks, so the network may be the bottleneck: keep waiting.
                let (config, queued) =
                    (self.session.config(), self.session.waiting_bytes(priority));
                if queued > 0 && queued + config.queue_bytes_max / 64 <= backlog.queued {
                    (backlog.until, backlog.queued) = (Some(now + config.give_up_after()), queued);
                    continue;
                }
                // The reader may be too slow for the first waiter, and not for shorter messages.
                if let Some((&first, _)) = self.waiters_of(priority).next() {
                    self.blocked.remove(&first);
                }
                // Wakes the waiting senders, which then see `is_stuck` and give up.
                sink(TrafficOutput::Link(&Output::Room));
            }
        }
        if self.wake_all_at.take_if(|at| *at <= now).is_some() {
            sink(TrafficOutput::Link(&Output::Room));
        }
        self.time_out_sends(now, sink);
        let stall = self.session.tick(now);
        if let Some(Stall::Failed(lost)) = stall {
            self.waiters.pass_on(Output::Lost(lost), sink);
        }
        let Some(disconnected) = &mut self.disconnected else {
            return stall;
        };
        let (is_due, is_over) = (disconnected.dial <= now, disconnected.end <= now);
        if is_due {
            disconnected.dial = now + self.session.config().retry_interval;
        }
        if is_over {
            self.disconnected = None;
        }
        let has_failed = matches!(stall, Some(Stall::Failed(_)));
        if has_failed || is_over && self.session.unacked_frames() > 0 {
            // Unacknowledged frames keep the session until its own retry timer gives up.
            return stall;
        }
        let is_awaited = self.is_awaited();
        if is_over {
            return is_awaited.then(|| Stall::Failed(self.give_up(sink)));
        }
        (is_due && is_awaited).then_some(Stall::Connect)
    }

    fn time_out_sends(&mut self, now: Time, sink: &mut impl FnMut(TrafficOutput<'_, W>)) {
        let timeout = &mut self.send_timeout;
        if timeout.round_end.take_if(|at| *at <= now).is_none() {
            return;
        }
        timeout.round += 1;
        if mem::take(&mut self.session.sent_bytes) >= BUSY_BYTES {
            timeout.idle_since = timeout.round;
        }
        let config = self.session.config();
        let has_waited = |since| timeout.round - since > 2 * u64::from(config.attempts);
        let rounds_max = SEND_TIMEOUT_MAX.as_nanos() / config.retry_interval.as_nanos().max(1);
        let is_late = |since| {
            let is_overdue = u128::from(timeout.round - since) > rounds_max;
            has_waited(since) && (has_waited(timeout.idle_since) || is_overdue)
        };
        if self.waiters.end_late(is_late, sink) {
            self.start_send_timeout(now);
        }
    }

    /// When to call [`Traffic::tick`] next.
    #[must_use]
    pub fn deadline(&self) -> Option<Time> {
        let mut first = self.session.deadline().map(|deadline| deadline.at);
        let mut include = |at: Time| first = Some(first.map_or(at, |first| first.min(at)));
        if let Some((at, _)) = self.waiters.deadlines.first() {
            include(*at);
        }
        if let Some(disconnected) = &self.disconnected {
            include(disconnected.dial.min(disconnected.end));
        }
        if let Some(at) = self.send_timeout.round_end {
            include(at);
        }
        self.backlog_deadlines()
            .chain(self.wake_all_at)
            .for_each(include);
        first
    }

    /// When the senders that wait for room give up.
    fn backlog_deadlines(&self) -> impl Iterator<Item = Time> {
        self.backlogs.iter().flatten().filter_map(|it| it.until)
    }

    /// Ends the session. All pending traffic is lost, in both directions.
    pub fn give_up(&mut self, sink: &mut impl FnMut(TrafficOutput<'_, W>)) -> Lost {
        let lost = self.session.give_up();
        self.waiters.pass_on(Output::Lost(lost), sink);
        lost
    }

    /// Whether this end still expects anything from the peer.
    fn is_awaited(&self) -> bool {
        self.session.is_unfinished()
            || !self.waiters.requests.is_empty()
            || self.backlog_deadlines().next().is_some()
    }
}

/// A request without a reply.
#[derive(Debug)]
struct Request<W> {
    deadline: Time,
    /// Its class, and the number that acknowledges it.
    sent: (Priority, u64),
    waiter: W,
}

/// A caller that waits for the peer to confirm a message, a reply or a stream.
#[derive(Debug)]
struct Awaited<W> {
    waiter: W,
    /// For a message, the round of the [`SendTimeout`] in which it began.
    since: Option<u64>,
}

/// The waiters of the current session.
#[derive(Debug)]
struct Waiters<W> {
    /// Per class, in the order of the numbers that they wait for.
    deliveries: PerClass<VecDeque<(u64, Awaited<W>)>>,
    streams: BTreeMap<u16, Awaited<W>>,
    replies: WaitingReplies<W>,
    next_request: u64,
    requests: BTreeMap<u64, Request<W>>,
    deadlines: BTreeSet<(Time, u64)>,
}

impl<W> Waiters<W> {
    fn new() -> Waiters<W> {
        Waiters {
            deliveries: PerClass::default(),
            streams: BTreeMap::new(),
            replies: WaitingReplies::new(),
            next_request: 0,
            requests: BTreeMap::new(),
            deadlines: BTreeSet::new(),
        }
    }

    /// Reports the sends that an output ends, and then the output itself.
    #[inline]
    fn pass_on(&mut self, output: Output<'_>, sink: &mut impl FnMut(TrafficOutput<'_, W>)) {
        // Most outputs are these two, and only this short path is inlined.
        if !matches!(output, Output::Message { .. } | Output::Node { .. }) {
            self.end_sends(&output, sink);
        }
        sink(TrafficOutput::Link(&output));
    }

    fn end_sends(&mut self, output: &Output<'_>, sink: &mut impl FnMut(TrafficOutput<'_, W>)) {
        let mut end = |waiter: Option<W>, outcome| {
            if let Some(waiter) = waiter {
                sink(TrafficOutput::Ended(waiter, outcome));
            }
        };
        match output {
            Output::Acked { priority, number } => {
                let waiting = &mut self.deliveries[priority.index()];
                while let Some((_, delivery)) = waiting.pop_front_if(|(last, _)| *last <= *number) {
                    end(Some(delivery.waiter), Outcome::Delivered);
                }
            }
            Output::Reply { id, body } => end(self.take_request(*id), Outcome::Reply(body)),
            Output::StreamRefused { stream } => end(self.take_stream(*stream), Outcome::Refused),
            Output::StreamClosed { stream } => end(self.take_stream(*stream), Outcome::Delivered),
            Output::Lost(lost) => self.lose(lost, sink),
            Output::Established(_)
            | Output::Resumed
            | Output::Node { .. }
            | Output::Message { .. }
            | Output::Request { .. }
            | Output::Service { .. }
            | Output::StreamOpened { .. }
            | Output::StreamData { .. }
            | Output::StreamEnded { .. }
            | Output::Room
            | Output::Closed(_) => {}
        }
    }

    /// Ends the messages whose first round `is_late`. Returns whether other messages still wait.
    fn end_late(
        &mut self,
        is_late: impl Fn(u64) -> bool,
        sink: &mut impl FnMut(TrafficOutput<'_, W>),
    ) -> bool {
        let mut others_wait = false;
        let mut keep = |waiting: Awaited<W>| {
            if waiting.since.is_some_and(&is_late) {
                sink(TrafficOutput::Ended(waiting.waiter, Outcome::Late));
                return None;
            }
            others_wait |= waiting.since.is_some();
            Some(waiting)
        };
        for class in &mut self.deliveries {
            let all = mem::take(class).into_iter();
            class.extend(all.filter_map(|(number, it)| Some((number, keep(it)?))));
        }
        let all = mem::take(&mut self.streams).into_iter();
        (self.streams).extend(all.filter_map(|(id, it)| Some((id, keep(it)?))));
        others_wait
    }

    /// Ends all sends of a session that has ended.
    fn lose(&mut self, lost: &Lost, sink: &mut impl FnMut(TrafficOutput<'_, W>)) {
        let outcome = |priority: usize, number| match number > lost.reached[priority] {
            true => Outcome::Undelivered,
            false => Outcome::Unknown,
        };
        for (priority, waiting) in self.deliveries.iter_mut().enumerate() {
            for (number, Awaited { waiter, .. }) in mem::take(waiting) {
                sink(TrafficOutput::Ended(waiter, outcome(priority, number)));
            }
        }
        for Awaited { waiter, .. } in mem::take(&mut self.streams).into_values() {
            sink(TrafficOutput::Ended(waiter, Outcome::Unknown));
        }
        for waiter in mem::replace(&mut self.replies, WaitingReplies::new()).into_waiters() {
            sink(TrafficOutput::Ended(waiter, Outcome::Undelivered));
        }
        self.deadlines.clear();
        for request in mem::take(&mut self.requests).into_values() {
            let (priority, number) = request.sent;
            let outcome = outcome(priority.index(), number);
            sink(TrafficOutput::Ended(request.waiter, outcome));
        }
    }

    fn take_stream(&mut self, id: u16) -> Option<W> {
        self.streams.remove(&id).map(|it| it.waiter)
    }

    fn take_request(&mut self, id: u64) -> Option<W> {
        let request = self.requests.remove(&id)?;
        self.deadlines.remove(&(request.deadline, id));
        Some(request.waiter)
    }
}
