//! The message workload: on every process senders send messages, broadcasts, requests and streams
//! to others, and readers take them, some slowly.
//!
//! * I1: a host does what the adapters do: it waits for queue space, writes streams as they are
//!   read, and reports the outcome of every send.
//! * I2: only the checkers know whether the other end is alive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_core::id::Peer;
use quorate_core::seed::Random;
use quorate_core::time::Time;
use quorate_core::transport::{
    Config, Outgoing as Frame, Priority, Reply, SubmitError, Traffic, WaiterKey,
};

use super::Simulation;
use super::clients::pause;
use super::link_outputs::SessionOutput;
use super::sessions::Directions;
use crate::checkers::arrives_once::{Flow, Written};
use crate::checkers::sends_end::Outcome;
use crate::checkers::slow_reader_alone::SETTLED_NS;
use crate::checkers::{Channel, Checkers, Direction, Verdict, link_memory_bounded};
use crate::engine::ProcessDue;
use crate::marks::{Mark, Marks};
use crate::plan::{Change, Senders};
use crate::sends::{self, Choice, Kind};
use crate::trace::Trace;

/// A host without a connection dials again after this long.
const DIAL_AGAIN_NS: u64 = 2_000_000_000;
/// A send above this size counts as large and gets extra time.
const LARGE_BYTES: usize = 64 * 1024;
/// A send is at most this many flow-control windows long.
const LARGE_CREDITS: usize = 32;
/// The extra time per window of a large send; it allows for lost segments and slow readers.
const ROUND_NS: u64 = 2_000_000_000;
/// Delivery times are not checked on networks with a higher latency.
const LATENCY_NS_MAX: u64 = 60_000_000;
/// The deadlines of requests.
const DEADLINE_NS: RangeInclusive<u64> = 300_000_000..=6_000_000_000;
/// A stream is written in chunks of this size.
const PIECE_BYTES: usize = 16 * 1024;
/// A reader that stops reading messages reads again after this long.
const STOPS_NS: RangeInclusive<u64> = 100_000_000..=3_000_000_000;
/// A late reader starts to read a stream after this long.
const LATE_NS: RangeInclusive<u64> = 200_000_000..=8_000_000_000;
/// A slow reader takes this many pieces of a stream in a second.
const SLOW_PIECES: u64 = 40;
/// A reader that refuses a stream picks its byte limit below this.
const REFUSED_BYTES: u64 = 200_000;
/// The lengths of replies.
const REPLY_BYTES: RangeInclusive<u64> = sends::ID_BYTES as u64..=3_000;

/// The state that all senders and readers share.
pub(super) struct MessageWorkload {
    /// Chooses what senders send and how readers read.
    pub(super) random: Random,
    /// The number of sends so far.
    serial: u64,
    /// Violations that are not reported yet, each with the name of its checker.
    violations: Vec<(&'static str, String)>,
}

impl MessageWorkload {
    pub(super) fn new(random: Random) -> MessageWorkload {
        MessageWorkload {
            random,
            serial: 0,
            violations: Vec::new(),
        }
    }
}

/// The workload state of one process.
#[derive(Default)]
pub(super) struct ProcessWorkload {
    /// By the host at the other end.
    endpoints: BTreeMap<usize, Endpoint>,
    senders: Vec<Sender>,
    /// Large sends that have not ended.
    large: BTreeSet<u64>,
}

/// A task that makes one send at a time.
#[derive(Clone, Copy, Debug, Default)]
struct Sender {
    /// How often it has sent.
    sends: u64,
    /// How many of its sends wait for queue space. It starts a new one only at 0.
    waiting: u32,
}

/// The traffic in flight with one other host.
#[derive(Default)]
struct Endpoint {
    /// Sends that wait for queue space.
    waiting: VecDeque<QueuedSend>,
    /// Queue space may have freed up, or a new reply waits.
    is_send_due: bool,
    /// Streams that are being written.
    outgoing: BTreeMap<u16, Outgoing>,
    /// Messages and requests that the reader has not taken, per class.
    inboxes: [Inbox; Priority::ALL.len()],
    /// Streams that arrive.
    incoming: BTreeMap<u16, Incoming>,
    /// Replies that the reader has made since the last `send_pending`: send id, request id, length.
    replies: VecDeque<(u64, u64, usize)>,
    /// When it last dialled because it had no connection.
    dialed: u64,
}

/// A send that waits for queue space.
#[derive(Clone, Copy, Debug)]
struct QueuedSend {
    id: u64,
    choice: Choice,
    /// Its key among the waiters, once it has found no room.
    waiter: Option<WaiterKey>,
    /// The index of its sender.
    sender: usize,
}

/// The party that waits for the outcome of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// The sender of a message, a reply or a stream.
    Sender(u64),
    /// The sender of a request.
    Requester(u64),
    /// The checkers alone: a request has arrived, and its sender waits for the reply.
    Checkers(u64),
}

impl Waiter {
    /// The id of the send.
    fn id(self) -> u64 {
        let (Waiter::Sender(id) | Waiter::Requester(id) | Waiter::Checkers(id)) = self;
        id
    }
}

/// A stream that is being written.
#[derive(Clone, Copy, Debug)]
struct Outgoing {
    id: u64,
    len: usize,
    written: usize,
    /// The writer gives up after this many bytes.
    gives_up_at: Option<usize>,
}

/// The unread messages of one priority class.
#[derive(Clone, Debug, Default)]
struct Inbox {
    /// The flow-control cost of each, and its request id if it is a request.
    items: VecDeque<(usize, Option<u64>)>,
    /// The reader pauses until this time.
    closed_until: u64,
}

impl Inbox {
    fn is_slow(&self, now: u64) -> bool {
        now < self.closed_until || !self.items.is_empty()
    }
}

/// How a stream is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    /// As soon as data arrives.
    Prompt,
    /// A little in each turn.
    Slow,
    /// Not before this time.
    Late(u64),
    /// The reader refuses the stream after this many bytes.
    Refuses(usize),
}

/// A stream that arrives.
#[derive(Clone, Debug)]
struct Incoming {
    /// The send id and length, if the checker still has them.
    written: Option<Written>,
    arrived: usize,
    pace: Pace,
    /// The flow-control costs of the unread chunks.
    unread: VecDeque<usize>,
    is_ended: bool,
}

/// Everything that one process needs to exchange traffic with one other host.
struct EndpointContext<'a> {
    now: u64,
    local: Time,
    me: Peer,
    /// From this process to the other host.
    channel: Channel,
    config: &'a Config,
    spec: Senders,
    endpoint: &'a mut Endpoint,
    senders: &'a mut [Sender],
    large: &'a mut BTreeSet<u64>,
    traffic: &'a mut Traffic<Waiter>,
    shared: &'a mut MessageWorkload,
    checkers: &'a mut Checkers,
    trace: &'a mut Trace,
    marks: &'a mut Marks,
}

impl EndpointContext<'_> {
    fn verify(&mut self, checker: &'static str, verdict: Verdict) {
        let violation = verdict.err().map(|what| (checker, what));
        self.shared.violations.extend(violation);
    }

    /// Allocates a send id. Its low two bits hold the priority class.
    fn number(&mut self, class: Priority) -> u64 {
        self.shared.serial += 1;
        (self.shared.serial << 2) | class.index() as u64
    }

    /// Reports the outcome of a send to the checkers.
    fn end(&mut self, id: u64, outcome: Outcome) {
        self.trace.note(self.now, &(id, outcome));
        if outcome == Outcome::Unknown {
            self.marks.hit(Mark::SendUnknown);
        } else if outcome == Outcome::Full {
            self.marks.hit(Mark::SendFoundNoRoom);
        }
        self.large.remove(&id);
        self.checkers.arrives_once.settled(id);
        verify!(self: sends_end.ended(id, outcome));
        verify!(self: slow_reader_alone.settled(id, outcome));
    }
}

/// The class of a send.
fn class_of(id: u64) -> Priority {
    Priority::ALL[(id & 3) as usize]
}

impl Simulation {
    fn endpoint_context(&mut self, host: usize, to: usize) -> Option<EndpointContext<'_>> {
        let spec = self.plan.workload.senders?;
        let state = &mut self.hosts[host];
        let process = state.process.as_mut()?;
        let (me, own) = (process.node.view().me(), &mut process.workload);
        Some(EndpointContext {
            now: self.now,
            local: process.clock.at(self.now),
            me,
            channel: (host, me.boot, to),
            config: &state.config.transport,
            spec,
            endpoint: own.endpoints.entry(to).or_default(),
            senders: &mut own.senders,
            large: &mut own.large,
            traffic: process.sessions.get_mut(to)?,
            shared: &mut self.message_workload,
            checkers: &mut self.checkers,
            trace: &mut self.trace,
            marks: &mut self.marks,
        })
    }

    /// Runs `act` on a process's endpoint for another host, then reports any violations.
    fn at_endpoint(&mut self, host: usize, to: usize, act: impl FnOnce(&mut EndpointContext<'_>)) {
        if let Some(mut context) = self.endpoint_context(host, to) {
            act(&mut context);
            self.verify_workload();
        }
    }

    /// Runs all senders and readers of a process once.
    pub(super) fn on_workload_turn(&mut self, host: usize) {
        let Some(spec) = self.plan.workload.senders else {
            return;
        };
        let pause = pause(&mut self.message_workload.random, spec.interval.ns());
        self.push_for(host, self.now + pause, ProcessDue::Workload);
        let senders = usize::try_from(spec.per_node).unwrap_or(1);
        if let Some(process) = self.hosts[host].process.as_mut() {
            let own = &mut process.workload;
            own.senders.resize(senders, Sender::default());
        }
        for sender in 0..senders {
            self.send_next(&spec, host, sender);
        }
        let process = self.hosts[host].process.as_ref();
        let endpoints = process.map(|it| it.workload.endpoints.keys().copied());
        let endpoints: Vec<usize> = endpoints.into_iter().flatten().collect();
        for to in endpoints {
            if let Some(mut context) = self.endpoint_context(host, to) {
                context.read();
                context.send_pending();
            }
            self.flush_to(host, to);
        }
        self.verify_workload();
    }

    fn send_next(&mut self, spec: &Senders, host: usize, sender: usize) {
        let hosts = self.hosts.len();
        let Some(process) = self.hosts[host].process.as_mut() else {
            return;
        };
        let own = &mut process.workload.senders[sender];
        let is_done = spec.sends > 0 && own.sends >= spec.sends;
        if own.waiting > 0 || is_done || hosts < 2 {
            return;
        }
        own.sends += 1;
        // One large send at a time is enough to fill a connection.
        let mut spec = *spec;
        if !process.workload.large.is_empty() {
            spec.large_permille = 0;
        }
        let choice = sends::choose(&spec, &mut self.message_workload.random);
        let other = (host + 1 + self.message_workload.random.index(hosts - 1)) % hosts;
        if choice.kind != Kind::Broadcast {
            return self.begin(choice, host, other, sender);
        }
        for to in (0..hosts).filter(|to| *to != host) {
            self.begin(choice, host, to, sender);
        }
    }

    /// Queues a send to another host. `on_workload_turn` submits it later in the same turn.
    fn begin(&mut self, mut choice: Choice, host: usize, to: usize, sender: usize) {
        self.totals.sends += 1;
        let process = self.hosts[host].process.as_ref();
        if process.and_then(|it| it.sessions.get(to)).is_none() {
            return;
        }
        self.dial_for(host, to);
        let credit = self.hosts[host].config.transport.credit_bytes;
        choice.len = choice.len.min(LARGE_CREDITS * credit);
        let is_large = choice.len > LARGE_BYTES;
        let is_timed =
            self.is_network_stable() && !is_large && !self.is_slow_reader(host, to, choice.class);
        let Some(mut context) = self.endpoint_context(host, to) else {
            return;
        };
        let id = context.number(choice.class);
        let (now, me, channel) = (context.now, context.me, context.channel);
        let longer = is_large.then_some((choice.len / credit) as u64 * ROUND_NS);
        if is_large {
            context.large.insert(id);
        }
        let checkers = &mut *context.checkers;
        checkers.sends_end.begun(id, me, now, longer.unwrap_or(0));
        checkers.arrives_once.sent(id);
        if is_timed {
            let is_stream = matches!(choice.kind, Kind::Stream | Kind::Long);
            let flow = (!is_stream).then_some(Flow::Plain(choice.class));
            let checker = &mut checkers.slow_reader_alone;
            checker.begun(id, now, channel, flow);
        }
        context.senders[sender].waiting += 1;
        context.endpoint.waiting.push_back(QueuedSend {
            id,
            choice,
            waiter: None,
            sender,
        });
    }

    /// Dials the other host if no connection carries their session.
    fn dial_for(&mut self, host: usize, to: usize) {
        if self.carrier(host, to).is_none()
            && let Some(context) = self.endpoint_context(host, to)
            && context.now >= context.endpoint.dialed + DIAL_AGAIN_NS
        {
            context.endpoint.dialed = context.now;
            self.dial_host(host, to, None);
        }
    }

    /// Whether all faults healed a while ago and the network is fast.
    fn is_network_stable(&self) -> bool {
        let is_healed = |heal: crate::span::Span| self.now >= heal.ns() + SETTLED_NS;
        self.plan.heal.is_some_and(is_healed) && self.is_network_fast()
    }

    /// Whether all links are fast when there is no fault.
    pub(super) fn is_network_fast(&self) -> bool {
        let network = &self.plan.network;
        let is_fast = |change: &Change| {
            let rest = Change {
                latency: None,
                ..*change
            };
            rest == Change::default() && network.with(change).latency_max.ns() <= LATENCY_NS_MAX
        };
        network.bandwidth == 0
            && is_fast(&Change::default())
            && self.plan.link_profiles.iter().all(|it| is_fast(&it.1))
    }

    /// Whether the other host is slow to read what this one sends of a class.
    fn is_slow_reader(&self, host: usize, to: usize, class: Priority) -> bool {
        let process = self.hosts[to].process.as_ref();
        let endpoint = process.and_then(|process| process.workload.endpoints.get(&host));
        endpoint.is_some_and(|endpoint| endpoint.inboxes[class.index()].is_slow(self.now))
    }

    /// Handles a session output. Without a message workload, messages are consumed at once.
    pub(super) fn on_session_output(&mut self, directions: Directions, output: SessionOutput) {
        let Directions { outward, inward } = directions;
        let ((host, _, to), _) = outward;
        let checkers = &mut self.checkers.link_delivers;
        if let SessionOutput::Message {
            priority,
            number: Some(number),
            ..
        } = output
        {
            let verdict = (checkers.entry(inward).or_default()).delivered(priority, number);
            self.verify("link_delivers", verdict);
        } else if let SessionOutput::Acked { priority, number } = output {
            let verdict = (checkers.entry(outward).or_default()).acknowledged(priority, number);
            self.verify("link_delivers", verdict);
        }
        if let Some(mut context) = self.endpoint_context(host, to) {
            context.take(inward, output);
            return self.verify_workload();
        }
        if let SessionOutput::Message { priority, cost, .. } = output
            && let Some(process) = &mut self.hosts[host].process
            && let Some(traffic) = process.sessions.get_mut(to)
        {
            let now = process.clock.at(self.now);
            traffic.session.consume(now, priority, cost);
        }
    }

    /// Resumes sending after a whole batch of outputs is handled. Sending earlier could reuse a
    /// stream number whose end is still in the batch.
    pub(super) fn on_session_outputs_taken(&mut self, host: usize, to: usize) {
        self.at_endpoint(host, to, |context| {
            if context.endpoint.is_send_due {
                context.send_pending();
            }
        });
    }

    /// Handles the outcome of a send to another host.
    pub(super) fn on_send_ended(
        &mut self,
        host: usize,
        to: usize,
        waiter: Waiter,
        outcome: Outcome,
    ) {
        if let (Waiter::Sender(id), Outcome::Late) = (waiter, outcome) {
            verify!(self: sends_end::timed_out(id, self.is_network_stable()));
        } else if let (Waiter::Requester(_), Outcome::Late) = (waiter, outcome) {
            self.marks.hit(Mark::RequestLate);
        }
        self.at_endpoint(host, to, |context| context.ended(waiter, outcome));
    }

    /// Handles the loss of a session and of everything in flight in it.
    pub(super) fn on_session_lost(&mut self, host: usize, to: usize) {
        self.at_endpoint(host, to, |context| context.on_session_lost());
    }

    /// Reports the violations that endpoints have collected.
    fn verify_workload(&mut self) {
        for (checker, what) in mem::take(&mut self.message_workload.violations) {
            self.verify(checker, Err(what));
        }
    }

    /// Runs the periodic checks of the message workload.
    pub(super) fn check_message_workload(&mut self) {
        if self.plan.workload.senders.is_none() {
            return;
        }
        if let Some(heal) = self.plan.heal.filter(|heal| self.now >= heal.ns()) {
            verify!(self: sends_end.check(self.now, heal.ns()));
        }
        verify!(self: slow_reader_alone.check(self.now));
        let verdict = self.memory_verdict();
        self.verify("link_memory_bounded", verdict);
    }

    fn memory_verdict(&self) -> Verdict {
        for host in &self.hosts {
            let Some(process) = host.process.as_ref() else {
                continue;
            };
            let config = &host.config.transport;
            let max = link_memory_bounded::session_bytes_max(config);
            for traffic in process.sessions.iter() {
                link_memory_bounded::check("a session", traffic.session.held_bytes(), max)?;
            }
        }
        for end in self.conns.iter().flatten().flat_map(|conn| &conn.ends) {
            let config = &self.hosts[end.host].config.transport;
            let max = link_memory_bounded::link_bytes_max(config);
            link_memory_bounded::check("a connection", end.link.held_bytes(), max)?;
        }
        Ok(())
    }

    /// Flushes the connection that carries a host's session with another host.
    pub(super) fn flush_to(&mut self, host: usize, to: usize) {
        if let Some((conn, end)) = self.carrier(host, to) {
            self.flush(conn, end);
        }
    }
}

// The sending side of an endpoint.
impl EndpointContext<'_> {
    /// Submits waiting sends, replies and stream data while there is queue space.
    fn send_pending(&mut self) {
        self.endpoint.is_send_due = false;
        self.send_replies();
        self.send_waiting();
        self.write_streams();
    }

    /// Submits waiting sends. Those that find no room become waiters.
    fn send_waiting(&mut self) {
        for mut send in mem::take(&mut self.endpoint.waiting) {
            if !matches!(send.choice.kind, Kind::Stream | Kind::Long) {
                send.choice.len = send.choice.len.min(self.traffic.session.plain_bytes_max());
            }
            let place = send.waiter.unwrap_or(send.choice.class.into());
            let submitted = self.submit(send.id, send.choice, place);
            if submitted == Err(SubmitError::Full) {
                let Choice { class, len, .. } = send.choice;
                let join = || self.traffic.enqueue_waiter(class, len);
                let waiter = *send.waiter.get_or_insert_with(join);
                if !self.traffic.has_timed_out(waiter) {
                    self.endpoint.waiting.push_back(send);
                    continue;
                }
            }
            if let Some(waiter) = send.waiter {
                // The later waiters are tried next anyway.
                self.traffic.dequeue_waiter(waiter);
            }
            self.senders[send.sender].waiting -= 1;
            if let Err(error) = submitted {
                self.end(send.id, outcome(error));
            }
        }
    }

    fn submit(&mut self, id: u64, choice: Choice, place: WaiterKey) -> Result<(), SubmitError> {
        let (now, class) = (self.local, choice.class);
        let before = self.traffic.session.waiting_bytes(class);
        match choice.kind {
            Kind::Message | Kind::Broadcast => {
                let (body, deadline) = (&sends::body(id, choice.len), None);
                let frame = Frame::Message { body, deadline };
                let number = self.traffic.submit(now, place, frame)?;
                self.check_submitted(class, number, before, false);
                let direction = (self.channel, self.traffic.session.id());
                let checkers = &mut self.checkers.link_delivers;
                let checker = checkers.entry(direction).or_default();
                checker.submitted(None, class, number);
                let waiter = Waiter::Sender(id);
                self.traffic.await_delivery(now, class, number, waiter);
            }
            Kind::Request => {
                let body = &sends::body(id, choice.len);
                let timeout = Duration::from_nanos(self.shared.random.within(DEADLINE_NS));
                let (deadline, waiter) = (now + timeout, Waiter::Requester(id));
                let (request, number) = self.traffic.request(now, place, deadline, body, waiter)?;
                self.check_submitted(class, number, before, false);
                let waiter = Waiter::Checkers(id);
                self.traffic.await_delivery(now, class, number, waiter);
                if choice.is_cancelled {
                    self.traffic.forget_request(request);
                    self.end(id, Outcome::Cancelled);
                }
            }
            Kind::Stream | Kind::Long => self.open(id, choice)?,
        }
        Ok(())
    }

    fn open(&mut self, id: u64, choice: Choice) -> Result<(), SubmitError> {
        let (len, waiter) = (choice.len, Waiter::Sender(id));
        let total = if choice.kind == Kind::Long { len } else { 0 };
        let stream = (self.traffic).open_stream(self.local, choice.class, total as u64, waiter)?;
        let written = Written { id, len };
        let direction = (self.channel, self.traffic.session.id());
        let checker = &mut self.checkers.arrives_once;
        checker.opened(direction, stream, written);
        let gives_up_at = choice.is_cancelled.then(|| self.shared.random.index(len));
        let outgoing = Outgoing {
            id,
            len,
            written: 0,
            gives_up_at,
        };
        self.endpoint.outgoing.insert(stream, outgoing);
        Ok(())
    }

    /// Shows the checkers a frame that was queued behind `before` bytes of its class.
    fn check_submitted(&mut self, class: Priority, number: u64, before: usize, is_reply: bool) {
        self.check_room(class, before, is_reply);
        if class == Priority::Critical {
            let (from, _, to) = self.channel;
            let checker = self.checkers.critical_first.entry((from, to)).or_default();
            checker.submitted(number);
        }
    }

    fn check_room(&mut self, class: Priority, before: usize, is_reply: bool) {
        let after = self.traffic.session.waiting_bytes(class);
        verify!(self: link_memory_bounded::accepted(before, after, is_reply, self.config));
    }

    fn send_replies(&mut self) {
        for class in Priority::ALL {
            while let before = self.traffic.session.waiting_bytes(class)
                && let Some(number) = self.traffic.resume_reply(self.local, class)
            {
                self.check_submitted(class, number, before, true);
            }
        }
        while let Some((send, id, len)) = self.endpoint.replies.pop_front() {
            let body = sends::body(send, len.min(self.traffic.session.plain_bytes_max()));
            let (class, waiter) = (class_of(send), Some(Waiter::Sender(send)));
            let before = self.traffic.session.waiting_bytes(class);
            let reply = Reply { id, body, waiter };
            match self.traffic.reply(self.local, class, reply) {
                Ok(Some(number)) => self.check_submitted(class, number, before, true),
                Ok(None) => {}
                Err(error) => self.end(send, outcome(error)),
            }
        }
    }

    fn write_streams(&mut self) {
        for (stream, mut outgoing) in mem::take(&mut self.endpoint.outgoing) {
            if self.write(stream, &mut outgoing) {
                self.endpoint.outgoing.insert(stream, outgoing);
            }
        }
    }

    /// Writes as much of a stream as fits. Returns whether more remains.
    fn write(&mut self, stream: u16, outgoing: &mut Outgoing) -> bool {
        let (id, class) = (outgoing.id, class_of(outgoing.id));
        let last = outgoing.gives_up_at.unwrap_or(outgoing.len);
        while outgoing.written < last {
            let len = (last - outgoing.written).min(PIECE_BYTES);
            let piece = sends::piece(id, outgoing.written, len);
            let before = self.traffic.session.waiting_bytes(class);
            match self.traffic.session.write_stream(self.local, stream, piece) {
                Ok(taken) => outgoing.written += taken,
                // The stream may have ended; `ended` then gets its outcome.
                Err(_) => return true,
            }
            self.check_room(class, before, false);
        }
        let is_complete = outgoing.gives_up_at.is_none();
        let ended = self.traffic.end_stream(self.local, stream, is_complete);
        if ended.is_ok() && !is_complete {
            self.end(id, Outcome::Cancelled);
        }
        ended.is_err()
    }

    /// Reports an outcome to the checkers, and ends the send if its sender waits for this.
    fn ended(&mut self, waiter: Waiter, outcome: Outcome) {
        let id = waiter.id();
        if outcome == Outcome::Delivered {
            verify!(self: arrives_once.acknowledged(id));
        } else if outcome == Outcome::Undelivered {
            verify!(self: arrives_once.undelivered(id));
        }
        let mut streams = self.endpoint.outgoing.iter();
        if let Some((&stream, _)) = streams.find(|(_, it)| it.id == id) {
            self.endpoint.outgoing.remove(&stream);
            let _over_already = self.traffic.end_stream(self.local, stream, false);
        }
        if waiter != Waiter::Checkers(id) {
            self.end(id, outcome);
        }
    }

    /// Drops the incoming streams and the replies of a lost session.
    fn on_session_lost(&mut self) {
        let endpoint = &mut *self.endpoint;
        endpoint.incoming.clear();
        // Requests of the lost session get no reply in the next one.
        let lost = mem::take(&mut endpoint.replies);
        let unread = endpoint.inboxes.iter_mut().flat_map(|it| &mut it.items);
        unread.for_each(|(_, request)| *request = None);
        for (id, ..) in lost {
            self.end(id, Outcome::Unknown);
        }
        self.checkers.arrives_once.lost(self.channel);
        let (from, _, to) = self.channel;
        self.checkers.critical_first.remove(&(from, to));
    }
}

/// The outcome of a send that could not be submitted.
fn outcome(error: SubmitError) -> Outcome {
    match error {
        SubmitError::Full | SubmitError::TooLarge { .. } => Outcome::Full,
        SubmitError::TooManyStreams { .. } => Outcome::TooManyStreams,
        SubmitError::NoStream => Outcome::Refused,
        SubmitError::Closed | SubmitError::NoConnection => Outcome::Unreachable,
    }
}

// The receiving side of an endpoint.
impl EndpointContext<'_> {
    /// Handles one output of the session.
    fn take(&mut self, inward: Direction, output: SessionOutput) {
        let (channel, _) = inward;
        match output {
            SessionOutput::Message {
                priority,
                request,
                send,
                cost,
                ..
            } => {
                let Some((id, is_whole)) = send else {
                    return self.traffic.session.consume(self.local, priority, cost);
                };
                let flow = Flow::Plain(class_of(id));
                verify!(self: arrives_once.arrived(id, channel, flow, is_whole));
                self.receive(channel, priority, cost, request);
            }
            SessionOutput::Reply(Some((id, is_whole))) => {
                let flow = Flow::Replies(class_of(id));
                verify!(self: arrives_once.arrived(id, channel, flow, is_whole));
            }
            SessionOutput::Reply(None) | SessionOutput::Acked { .. } => {}
            SessionOutput::Opened { stream, is_long } => self.on_opened(inward, stream, is_long),
            SessionOutput::Data {
                stream,
                bytes,
                cost,
            } => self.on_data(channel, stream, &bytes, cost),
            SessionOutput::Ended {
                stream,
                is_complete,
            } => self.on_ended(channel, stream, is_complete),
            SessionOutput::Room => self.endpoint.is_send_due = true,
        }
    }

    /// Consumes a message or request at once, or queues it if the reader of its class is slow.
    fn receive(&mut self, channel: Channel, class: Priority, cost: usize, request: Option<u64>) {
        let inbox = &mut self.endpoint.inboxes[class.index()];
        if !inbox.is_slow(self.now) && self.shared.random.chance(self.spec.slow_permille) {
            inbox.closed_until = self.now + self.shared.random.within(STOPS_NS);
            self.marks.hit(Mark::ReaderStopped);
            let flow = Flow::Plain(class);
            self.checkers.slow_reader_alone.slowed(channel, flow);
        }
        if inbox.is_slow(self.now) {
            inbox.items.push_back((cost, request));
        } else {
            self.take_one(class, cost, request);
        }
    }

    fn take_one(&mut self, class: Priority, cost: usize, request: Option<u64>) {
        self.traffic.session.consume(self.local, class, cost);
        let Some(request) = request else {
            return;
        };
        let len = self.shared.random.within(REPLY_BYTES);
        let (reply, len) = (self.number(class), usize::try_from(len).unwrap_or(0));
        self.checkers.sends_end.begun(reply, self.me, self.now, 0);
        self.checkers.arrives_once.sent(reply);
        self.endpoint.replies.push_back((reply, request, len));
        self.endpoint.is_send_due = true;
    }

    /// Lets the readers consume queued messages and stream data.
    fn read(&mut self) {
        for class in Priority::ALL {
            let inbox = &mut self.endpoint.inboxes[class.index()];
            if self.now < inbox.closed_until {
                continue;
            }
            for (cost, request) in mem::take(&mut inbox.items) {
                self.take_one(class, cost, request);
            }
        }
        let streams: Vec<u16> = self.endpoint.incoming.keys().copied().collect();
        for stream in streams {
            self.read_stream(stream);
        }
    }

    fn read_stream(&mut self, stream: u16) {
        let Some(incoming) = self.endpoint.incoming.get_mut(&stream) else {
            return;
        };
        let pieces = match incoming.pace {
            Pace::Slow => {
                let pieces = SLOW_PIECES * self.spec.interval.ms() / 1_000;
                usize::try_from(pieces).unwrap_or(usize::MAX).max(1)
            }
            Pace::Late(until) if self.now < until => 0,
            Pace::Prompt | Pace::Late(_) | Pace::Refuses(_) => usize::MAX,
        };
        let (session, count) = (&mut self.traffic.session, pieces.min(incoming.unread.len()));
        for cost in incoming.unread.drain(..count) {
            session.consume_stream(self.local, stream, cost);
        }
        if incoming.is_ended && incoming.unread.is_empty() {
            self.endpoint.incoming.remove(&stream);
        }
    }

    fn on_opened(&mut self, inward: Direction, stream: u16, is_long: bool) {
        let written = self.checkers.arrives_once.take_opened(inward, stream);
        let random = &mut self.shared.random;
        let pace = match random.chance(self.spec.slow_permille) {
            false => Pace::Prompt,
            // A long message is accepted whole or refused at once.
            true if is_long => Pace::Refuses(0),
            true => match random.below(3) {
                0 => Pace::Slow,
                1 => Pace::Late(self.now + random.within(LATE_NS)),
                _ => Pace::Refuses(usize::try_from(random.below(REFUSED_BYTES)).unwrap_or(0)),
            },
        };
        if let (Some(Written { id, .. }), true) = (written, pace != Pace::Prompt) {
            self.checkers.slow_reader_alone.excused(id);
        }
        let incoming = Incoming {
            written,
            arrived: 0,
            pace,
            unread: VecDeque::new(),
            is_ended: false,
        };
        if let Some(replaced) = self.endpoint.incoming.insert(stream, incoming)
            && !(replaced.is_ended && replaced.unread.is_empty())
        {
            let what = format!("stream {stream} is opened while the reader still has it");
            self.verify("arrives_once", Err(what));
        }
        if is_long && pace == Pace::Refuses(0) {
            self.refuse(stream);
        }
    }

    fn on_data(&mut self, channel: Channel, stream: u16, bytes: &[u8], cost: usize) {
        let session = &mut self.traffic.session;
        let Some(incoming) = self.endpoint.incoming.get_mut(&stream) else {
            return session.consume_stream(self.local, stream, cost);
        };
        let at = incoming.arrived;
        incoming.arrived += bytes.len();
        incoming.unread.push_back(cost);
        let (pace, arrived, written) = (incoming.pace, incoming.arrived, incoming.written);
        if let Some(Written { id, len }) = written
            && (arrived > len || !sends::are_bytes(id, at, bytes))
        {
            let flow = Flow::Stream(stream);
            verify!(self: arrives_once.arrived(id, channel, flow, false));
        }
        match pace {
            Pace::Slow | Pace::Late(_) => {}
            Pace::Refuses(most) if arrived > most => self.refuse(stream),
            Pace::Prompt | Pace::Refuses(_) => self.read_stream(stream),
        }
    }

    /// Refuses a stream, then discards its unread data, so the writer sees the refusal first.
    fn refuse(&mut self, stream: u16) {
        self.marks.hit(Mark::StreamRefused);
        let session = &mut self.traffic.session;
        session.refuse_stream(self.local, stream);
        let incoming = self.endpoint.incoming.remove(&stream);
        for cost in incoming.into_iter().flat_map(|incoming| incoming.unread) {
            session.consume_stream(self.local, stream, cost);
        }
    }

    fn on_ended(&mut self, channel: Channel, stream: u16, is_complete: bool) {
        let Some(incoming) = self.endpoint.incoming.get_mut(&stream) else {
            return;
        };
        incoming.is_ended = true;
        let (arrived, written) = (incoming.arrived, incoming.written);
        let is_read = incoming.unread.is_empty();
        if let Some(Written { id, len }) = written.filter(|_| is_complete) {
            let (flow, is_whole) = (Flow::Stream(stream), arrived == len);
            verify!(self: arrives_once.arrived(id, channel, flow, is_whole));
        }
        if is_read {
            self.endpoint.incoming.remove(&stream);
        }
    }
}
