//! The message workload: on every process senders send messages, broadcasts, requests and streams
//! to others, and readers take them, some slowly.
//!
//! * I1: a host does what the adapters do: it waits for queue space, writes streams as they are
//!   read, and reports the outcome of every send.
//! * I2: only the checkers know whether the other end is alive.

mod endpoint;
mod receiving;
mod sending;

use std::collections::BTreeSet;

use quorate_core::id::Peer;
use quorate_core::seed::Random;
use quorate_core::time::Time;
use quorate_core::transport::{Config, Priority, Traffic};

use self::endpoint::{Endpoint, QueuedSend, Sender};
pub(super) use self::endpoint::{MessageWorkload, ProcessWorkload, Waiter};
use super::host::Process;
use super::sessions::SessionOutput;
use super::{Direction, Simulation};
use crate::checkers::arrives_once::{Flow, NetworkLink};
use crate::checkers::sends_end::Outcome;
use crate::checkers::slow_reader_alone::SETTLED_NS;
use crate::checkers::{Checkers, Verdict, link_memory_bounded};
use crate::engine::ProcessDue;
use crate::marks::{Mark, Marks};
use crate::plan::Senders;
use crate::sends::{self, Choice, Kind};
use crate::trace::Trace;
use crate::workload::pause;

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

/// Everything that one process needs to exchange traffic with one other host.
struct EndpointContext<'a> {
    now: u64,
    local: Time,
    me: Peer,
    /// The link from this process to the other host.
    network_link: NetworkLink,
    config: &'a Config,
    spec: Senders,
    endpoint: &'a mut Endpoint,
    senders: &'a mut [Sender],
    large: &'a mut BTreeSet<u64>,
    traffic: &'a mut Traffic<Waiter>,
    random: &'a mut Random,
    checkers: &'a mut Checkers,
    trace: &'a mut Trace,
    marks: &'a mut Marks,
    serial: &'a mut u64,
    violations: &'a mut Vec<(&'static str, String)>,
}

impl EndpointContext<'_> {
    fn verify(&mut self, checker: &'static str, verdict: Verdict) {
        self.violations
            .extend(verdict.err().map(|what| (checker, what)));
    }

    /// Allocates a send id. Its low two bits hold the priority class.
    fn number(&mut self, class: Priority) -> u64 {
        *self.serial += 1;
        (*self.serial << 2) | class.index() as u64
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
        let me = process.node.view().me();
        let Process {
            clock,
            sessions,
            process_workload,
            ..
        } = process;
        Some(EndpointContext {
            now: self.now,
            local: clock.at(self.now),
            me,
            network_link: (host, me.boot, to),
            config: &state.config.transport,
            spec,
            endpoint: process_workload.endpoints.entry(to).or_default(),
            senders: &mut process_workload.senders,
            large: &mut process_workload.large,
            traffic: sessions.get_mut(to)?,
            random: &mut self.message_workload.random,
            checkers: &mut self.checkers,
            trace: &mut self.trace,
            marks: &mut self.marks,
            serial: &mut self.message_workload.serial,
            violations: &mut self.message_workload.violations,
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
            let own = &mut process.process_workload;
            own.senders.resize(senders, Sender::default());
        }
        for sender in 0..senders {
            self.send_next(&spec, host, sender);
        }
        let process = self.hosts[host].process.as_ref();
        let endpoints = process.map(|it| it.process_workload.endpoints.keys().copied());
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
        let own = &mut process.process_workload.senders[sender];
        let is_done = spec.sends > 0 && own.sends >= spec.sends;
        if own.waiting > 0 || is_done || hosts < 2 {
            return;
        }
        own.sends += 1;
        // One large send at a time is enough to fill a connection.
        let spec = Senders {
            large_permille: match process.process_workload.large.is_empty() {
                true => spec.large_permille,
                false => 0,
            },
            ..*spec
        };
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
    fn begin(&mut self, choice: Choice, host: usize, to: usize, sender: usize) {
        let has_session = self.hosts[host].process.as_ref();
        let has_session = has_session.is_some_and(|it| it.sessions.get(to).is_some());
        self.totals.sends += 1;
        if !has_session {
            return;
        }
        self.dial_for(host, to);
        let credit = self.hosts[host].config.transport.credit_bytes;
        let choice = Choice {
            len: choice.len.min(LARGE_CREDITS * credit),
            ..choice
        };
        let is_large = choice.len > LARGE_BYTES;
        let is_timed =
            self.is_network_stable() && !is_large && !self.is_slow_reader(host, to, choice.class);
        let Some(mut context) = self.endpoint_context(host, to) else {
            return;
        };
        let id = context.number(choice.class);
        let (now, me, network_link) = (context.now, context.me, context.network_link);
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
            checker.begun(id, now, network_link, flow);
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
        if self.carrier(host, to).is_some() {
            return;
        }
        let now = self.now;
        let Some(context) = self.endpoint_context(host, to) else {
            return;
        };
        if now >= context.endpoint.dialed + DIAL_AGAIN_NS {
            context.endpoint.dialed = now;
            self.dial_host(host, to, None);
        }
    }

    /// Whether all faults healed a while ago and the network is fast.
    fn is_network_stable(&self) -> bool {
        let (plan, network) = (&self.plan, &self.plan.network);
        let is_healed = |heal: crate::span::Span| self.now >= heal.ns() + SETTLED_NS;
        plan.heal.is_some_and(is_healed)
            && plan.link_profiles.is_empty()
            && network.bandwidth == 0
            && network.latency_max.ns() <= LATENCY_NS_MAX
    }

    /// Whether the other host is slow to read what this one sends of a class.
    fn is_slow_reader(&self, host: usize, to: usize, class: Priority) -> bool {
        let process = self.hosts[to].process.as_ref();
        let endpoint = process.and_then(|process| process.process_workload.endpoints.get(&host));
        endpoint.is_some_and(|endpoint| endpoint.inboxes[class.index()].is_slow(self.now))
    }

    /// Handles a session output. Without a message workload, messages are consumed at once.
    pub(super) fn on_session_output(
        &mut self,
        directions: [Direction; 2],
        session_output: SessionOutput,
    ) {
        let [outward @ (host, _, to, _), inward] = directions;
        let checkers = &mut self.checkers.link_delivers;
        if let SessionOutput::Message {
            priority,
            number: Some(number),
            ..
        } = session_output
        {
            let verdict = (checkers.entry(inward).or_default()).delivered(priority, number);
            self.verify("link_delivers", verdict);
        } else if let SessionOutput::Acked { priority, number } = session_output {
            let verdict = (checkers.entry(outward).or_default()).acknowledged(priority, number);
            self.verify("link_delivers", verdict);
        }
        if let Some(mut context) = self.endpoint_context(host, to) {
            context.take(inward, session_output);
            return self.verify_workload();
        }
        let SessionOutput::Message { priority, cost, .. } = session_output else {
            return;
        };
        let Some(process) = self.hosts[host].process.as_mut() else {
            return;
        };
        if let Some(traffic) = process.sessions.get_mut(to) {
            let session = &mut traffic.session;
            session.consume(process.clock.at(self.now), priority, cost);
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
    pub(super) fn verify_workload(&mut self) {
        for (checker, what) in std::mem::take(&mut self.message_workload.violations) {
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
