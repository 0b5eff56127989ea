//! Simulated TCP connections: dialling, moving bytes, closing.

use quorate_core::id::LinkId;
use quorate_core::node::Event;
use quorate_core::transport::{
    CONNECT_INTERVAL, CONNECT_TIMEOUT, Hello, Link, Priority, Traffic, TrafficOutput, VersionRange,
};
use quorate_core::wire::{self, Message};

use super::host::{PendingDial, host_at};
use super::traffic::MESSAGE_BYTES;
use super::{NEVER, Simulation, slot};
use crate::checkers::bounds::ns;
use crate::engine::{Due, ProcessDue};
use crate::marks::Mark;
use crate::network::{Conn, End, Pipe, Segment, hops};
use crate::plan::{Fault, ScheduledFault};

/// A connection attempt over a stalled link retries after this long.
const RETRY_NS: u64 = 20_000_000;
/// A segment takes no further record once it has this many bytes.
const SEGMENT_BYTES: usize = 64 * 1024;
/// A socket is full while this many bytes are in flight.
const SOCKET_BYTES: usize = 256 * 1024;
/// The memory of a segment up to this size is reused.
const SPARE_SEGMENT_BYTES: usize = 512;

impl Simulation {
    /// Dials an address, directly or through a relay.
    pub(super) fn dial(&mut self, from: usize, pending: PendingDial) {
        let PendingDial { address, relay, .. } = pending;
        let boot = self.hosts[from].boot;
        let to = host_at(address).filter(|to| *to < self.hosts.len());
        let path = hops(from, relay.map(|(relay, _)| relay), to.unwrap_or(from));
        let at = self.network.arrival_over(self.now, path, 0);
        if let Some(process) = &mut self.hosts[from].process {
            let until = self.now + ns(CONNECT_TIMEOUT);
            process.dials.push((pending, until));
            let dial = process.dials.len() - 1;
            self.queue.push(at, Due::Opened { from, boot, dial });
        }
    }

    /// A connection attempt reaches its target address: it connects, retries or fails.
    pub(super) fn on_opened(&mut self, from: usize, boot: u64, dial: usize) {
        let host = &self.hosts[from];
        let Some(process) = host.process.as_ref().filter(|_| host.boot == boot) else {
            return;
        };
        let (pending, until) = process.dials[dial];
        let PendingDial { address, relay, .. } = pending;
        let target = host_at(address).filter(|to| *to < self.hosts.len());
        // The host may have moved to another address.
        let listener = target.filter(|to| self.hosts[*to].config.address == address);
        if let Some((relay, _)) = relay {
            // If the relay cannot connect, the dialling node gets no event.
            let is_open = |to: &usize| {
                let there = self.network.is_blocked(hops(from, Some(relay), *to));
                let back = self.network.is_blocked(hops(*to, Some(relay), from));
                let up = self.hosts[relay].is_active() && self.hosts[*to].is_up();
                up && !there && !back
            };
            if let Some(to) = listener.filter(is_open) {
                self.marks.hit(Mark::RelayedConnection);
                self.establish(from, to, pending);
            }
            return;
        }
        let is_stalled =
            |to: usize| self.network.is_stalled(from, to) || self.network.is_stalled(to, from);
        if target.is_some_and(is_stalled) {
            let at = self.now + RETRY_NS;
            return self.queue.push(at, Due::Opened { from, boot, dial });
        }
        let answers = |to: &usize| self.network.connects(from, *to) && !self.hosts[*to].is_silent;
        let failed = |is_refused| ProcessDue::DialFailed { dial, is_refused };
        let firewall = target.filter(|to| self.network.rejects(from, *to));
        let Some(to) = firewall.or(listener.filter(answers)) else {
            let again = self.now + ns(CONNECT_INTERVAL);
            if again < until {
                return self.queue.push(again, Due::Opened { from, boot, dial });
            }
            // A stall may have held the attempt beyond its timeout.
            return self.push_for(from, until.max(self.now), failed(false));
        };
        if firewall.is_some() || !self.hosts[to].is_up() {
            let at = self.network.arrival(self.now, (to, from), 0);
            return self.push_for(from, at, failed(true));
        }
        self.establish(from, to, pending);
    }

    fn establish(&mut self, from: usize, to: usize, dial: PendingDial) -> Option<()> {
        let (conn, relay) = (self.conns.len(), dial.relay);
        let ends = [
            self.new_end(from, (conn, 0), to, Some(dial))?,
            self.new_end(to, (conn, 1), from, None)?,
        ];
        let pipes = [Pipe::default(), Pipe::default()];
        self.conns.push(Some(Box::new(Conn {
            relay: relay.map(|(relay, _)| relay),
            is_detour: relay.is_some_and(|(_, is_detour)| is_detour),
            ends,
            pipes,
        })));
        for (end, host) in [from, to].into_iter().enumerate() {
            // The kernel accepts a connection for a paused process, which sends its hello later.
            match self.hosts[host].paused {
                true => self.queue.push(self.now, Due::Writable { conn, end }),
                false => self.flush(conn, end),
            }
            self.arm_link(conn, end);
        }
        Some(())
    }

    fn new_end(
        &mut self,
        host: usize,
        (conn, end): (usize, usize),
        other: usize,
        dial: Option<PendingDial>,
    ) -> Option<End> {
        let claimed = self.claimed_identity(host);
        let state = &mut self.hosts[host];
        let (config, process) = (&state.config, state.process.as_mut()?);
        let link_id = LinkId(process.links.len() as u64);
        process.links.push((conn, end));
        process.open_links.insert((conn, end));
        let (now, transport) = (process.clock.at(self.now), process.transport.clone());
        // The simulated certificate identifies the other end.
        let traffic = || Traffic::new(transport.clone());
        process.sessions.begin(other, traffic);
        let peer = claimed.unwrap_or(process.node.view().me());
        let hello = Hello {
            versions: VersionRange::OURS,
            cluster: config.cluster.clone(),
            peer,
            // The boot serves as process id. A peer with a copied key claims a random one.
            process: peer.boot,
            address: config.address,
            origin: process.node.view().log_origin(),
        };
        let link = Link::new(transport, hello, dial.and_then(|it| it.expected), now);
        Some(End {
            host,
            link_id,
            link,
            open: true,
            up: false,
            is_admitted: false,
            dialed: dial.map(|it| it.address),
            is_solicited: dial.is_some_and(|it| it.is_solicited),
            armed: NEVER,
            is_abandoned: false,
        })
    }

    pub(super) fn on_dial_failed(&mut self, host: usize, dial: usize, is_refused: bool) {
        let Some(process) = &self.hosts[host].process else {
            return;
        };
        let (pending, _) = process.dials[dial];
        // The node would mistake the failure of another dial for that of its own.
        if pending.is_solicited {
            let target = host_at(pending.address).and_then(|to| self.hosts.get(to)?.view());
            let is_reject = |it: &ScheduledFault| matches!(it.fault, Fault::Reject(_));
            if let Some(running) = target.filter(|_| is_refused)
                && self.plan.faults.iter().any(is_reject)
            {
                let incarnation = running.membership().incarnation();
                (self.checkers.suspects_may_refute).refused(running.me(), incarnation);
            }
            let failed = Event::DialFailed {
                address: pending.address,
                is_refused,
            };
            self.step(host, failed);
        }
    }

    /// Queues a genuine or forged message on a link.
    pub(super) fn transmit(
        &mut self,
        host: usize,
        link: LinkId,
        priority: Priority,
        message: &Message,
    ) -> Option<()> {
        let (conn, end) = self.end_of(host, link)?;
        let state = self.conns[conn].as_mut()?;
        let from = state.ends.get_mut(end).filter(|end| end.open)?;
        self.scratch.clear();
        let code = message.encode(&mut self.scratch);
        // A message that a full queue refuses is lost, as the contract of `Send` allows.
        let sent = wire::submit(&mut from.link, priority, code, &self.scratch);
        self.totals.messages += u64::from(sent.is_ok());
        if let (Err(_), Some(record)) = (&sent, &mut self.record) {
            record.refused((conn, end), message);
        }
        if !self.unflushed.contains(&(conn, end)) {
            self.unflushed.push((conn, end));
        }
        Some(())
    }

    /// The connection and end behind a link id of a process.
    pub(super) fn end_of(&self, host: usize, link: LinkId) -> Option<(usize, usize)> {
        let links = &self.hosts[host].process.as_ref()?.links;
        links.get(slot(link)).copied()
    }

    /// Flushes the connection ends that have newly submitted messages.
    pub(super) fn flush_submitted(&mut self) {
        for nth in 0..self.unflushed.len() {
            let (conn, end) = self.unflushed[nth];
            self.flush(conn, end);
        }
        self.unflushed.clear();
    }

    /// Sends an end's pending bytes until its socket is full.
    pub(super) fn flush(&mut self, conn: usize, end: usize) {
        while self.flush_some(conn, end) == Some(true) {}
    }

    /// Sends one segment and returns whether more is pending, or `None` if it sent nothing.
    fn flush_some(&mut self, conn: usize, end: usize) -> Option<bool> {
        let state = self.conns[conn].as_mut()?;
        let peer = state.ends[1 - end].host;
        let room = SOCKET_BYTES.saturating_sub(state.pipes[end].bytes);
        let from = &mut state.ends[end];
        let process = self.hosts[from.host].process.as_mut()?;
        let traffic = process.sessions.get_mut(peer).filter(|_| from.open)?;
        let session = &mut traffic.session;
        if room == 0 || !from.link.wants_transmit(session) {
            return None;
        }
        let now = process.clock.at(self.now);
        let (mut bytes, mut verdict) = (self.spare_segments.pop().unwrap_or_default(), Ok(()));
        let checker = self.checkers.critical_first.get_mut(&(from.host, peer));
        let mut checker = checker.filter(|_| from.link.carries(session));
        let low_bytes = session.waiting_bytes(Priority::Low);
        let mut has_more = true;
        while has_more && bytes.len() < SEGMENT_BYTES.min(room) {
            let record = |record: &[u8]| {
                bytes.extend_from_slice(record);
                if let Some(checker) = &mut checker {
                    verdict = checker.left(record);
                }
            };
            has_more = from.link.transmit(now, session, &mut self.scratch, record) > 0
                && from.link.wants_transmit(session)
                && verdict.is_ok();
        }
        if bytes.is_empty() {
            return None;
        }
        if low_bytes > 0 {
            let channel = (from.host, process.node.view().me().boot, peer);
            let direction = (channel, session.id());
            let sent = low_bytes.saturating_sub(session.waiting_bytes(Priority::Low));
            let checker = self.checkers.link_delivers.entry(direction).or_default();
            checker.sent_while_low_waited(bytes.len(), sent.div_ceil(MESSAGE_BYTES));
        }
        state.pipes[end].bytes += bytes.len();
        self.verify("critical_first", verdict);
        self.send_segment(conn, end, Segment::Bytes(bytes));
        // Sending may have shortened the pause before the next keep-alive.
        self.arm_link(conn, end);
        Some(has_more)
    }

    pub(super) fn send_segment(&mut self, conn: usize, end: usize, segment: Segment) {
        let state = self.conns[conn].as_mut();
        let Some(state) = state.filter(|it| !it.pipes[end].is_dead) else {
            return;
        };
        let path = state.hops(end);
        let bytes = segment.bytes();
        self.totals.bytes += bytes as u64;
        let at = self.network.arrival_over(self.now, path, bytes);
        let at = state.pipes[end].push(at, segment);
        self.queue.push(at, Due::Arrived { conn, end: 1 - end });
    }

    /// Delivers the next segment that has arrived at an end, unless the link is cut or stalled, or
    /// its relay is paused. A firewall that rejects passes a close on, as a reset.
    pub(super) fn take_segment(&mut self, conn: usize, end: usize) -> Option<()> {
        let state = self.conns[conn].as_mut()?;
        let path = state.hops(1 - end);
        let is_held = state.relay.is_some_and(|it| self.hosts[it].paused);
        let pipe = &mut state.pipes[1 - end];
        let has_arrived = pipe.segments.front().is_some_and(|(at, _)| *at <= self.now);
        let is_reset = || {
            matches!(pipe.segments.front(), Some((_, Segment::Close)))
                && path.any(|(from, to)| self.network.rejects(from, to))
        };
        if !has_arrived || is_held || self.network.is_blocked(path) && !is_reset() {
            return None;
        }
        let (_, segment) = pipe.segments.pop_front()?;
        let was_full = pipe.bytes >= SOCKET_BYTES;
        pipe.bytes -= segment.bytes();
        if was_full && pipe.bytes < SOCKET_BYTES {
            let end = 1 - end;
            self.queue.push(self.now, Due::Writable { conn, end });
        }
        if !state.ends[end].open {
            self.reset_abandoned(conn, end);
        } else if let Segment::Bytes(mut bytes) = segment {
            self.on_bytes(conn, end, &bytes);
            if bytes.capacity() <= SPARE_SEGMENT_BYTES {
                bytes.clear();
                self.spare_segments.push(bytes);
            }
        } else {
            self.close_end(conn, end, true);
        }
        Some(())
    }

    fn on_bytes(&mut self, conn: usize, end: usize, bytes: &[u8]) -> Option<()> {
        let (host, peer) = self.conns[conn].as_ref()?.hosts(end);
        self.drive(conn, end, |now, own, traffic, outputs| {
            traffic.receive(now, &mut own.link, bytes, &mut |it| outputs.push(it));
        })?;
        if self.plan.workload.senders.is_some() {
            self.flush_to(host, peer);
        }
        self.arm_link(conn, end)
    }

    /// Closes an end and notifies both sides. `is_lost` if its own process did not close it.
    pub(super) fn close_end(&mut self, conn: usize, end: usize, is_lost: bool) {
        self.send_segment(conn, end, Segment::Close);
        let Some(state) = self.conns[conn].as_mut() else {
            return;
        };
        let closed = &mut state.ends[end];
        closed.open = false;
        let (host, link, up) = (closed.host, closed.link_id, closed.up);
        let dialed = closed.dialed.filter(|_| closed.is_solicited);
        self.release(conn, end, is_lost);
        self.remove_if_closed(conn);
        if up {
            self.step(host, Event::LinkDown { link });
        } else if let Some(address) = dialed {
            let failed = Event::DialFailed {
                address,
                is_refused: false,
            };
            self.step(host, failed);
        }
    }

    pub(super) fn remove_if_closed(&mut self, conn: usize) {
        let is_over = |conn: &Conn| conn.ends.iter().all(|end| !end.open);
        if let Some(over) = self.conns[conn].take_if(|it| is_over(it)) {
            for (end, host) in over.ends.iter().map(|it| it.host).enumerate() {
                if let Some(process) = &mut self.hosts[host].process {
                    process.open_links.remove(&(conn, end));
                }
            }
        }
    }

    pub(super) fn hang_up(&mut self, host: usize, link: LinkId) -> Option<()> {
        self.push_for(host, self.now, ProcessDue::HungUp { link });
        let (conn, end) = self.end_of(host, link)?;
        self.say_goodbye(conn, end)
    }

    /// Closes the connections of a process that stops. Its peers learn which sends it has not
    /// accepted.
    pub(super) fn say_last_goodbyes(&mut self, host: usize) -> Option<()> {
        let process = self.hosts[host].process.as_mut()?;
        process.sessions.stop();
        for (conn, end) in process.open_links.clone() {
            self.say_goodbye(conn, end);
        }
        Some(())
    }

    fn say_goodbye(&mut self, conn: usize, end: usize) -> Option<()> {
        let state = self.conns[conn].as_mut()?;
        let own = state.ends.get_mut(end).filter(|end| end.open)?;
        own.link.close();
        self.release(conn, end, false);
        self.flush(conn, end);
        self.send_segment(conn, end, Segment::Close);
        self.conns[conn].as_mut()?.ends[end].open = false;
        self.remove_if_closed(conn);
        Some(())
    }

    /// Admits a connection for application traffic.
    pub(super) fn admit(&mut self, host: usize, link: LinkId) -> Option<()> {
        let (conn, end) = self.end_of(host, link)?;
        self.conns[conn].as_ref().filter(|it| it.ends[end].open)?;
        self.drive(conn, end, |now, own, traffic, outputs| {
            traffic.admit(now, &mut own.link, &mut |it| outputs.push(it));
            let address = own.dialed.or(own.link.peer().map(|hello| hello.address));
            if let Some(address) = address.filter(|_| !own.is_admitted) {
                own.is_admitted = true;
                traffic.on_connected(now, address);
            }
        })
    }

    /// Closes the ends of a dead process, as its kernel would. A silent crash notifies no peer.
    pub(super) fn close_ends_of(&mut self, links: &[(usize, usize)], is_silent: bool) {
        for (conn, end) in links.iter().copied() {
            let state = self.conns[conn].as_mut();
            let Some(state) = state.filter(|it| it.ends[end].open) else {
                continue;
            };
            state.ends[end].open = false;
            state.ends[end].is_abandoned = is_silent;
            if !is_silent {
                self.send_segment(conn, end, Segment::Close);
            }
            self.remove_if_closed(conn);
        }
    }

    pub(super) fn arm_link(&mut self, conn: usize, end: usize) -> Option<()> {
        let to = &mut self.conns[conn].as_mut()?.ends[end];
        let process = self.hosts[to.host].process.as_ref()?;
        let deadline = to.link.deadline().filter(|_| to.open)?;
        let at = process.clock.when(deadline.at).max(self.now);
        if at < to.armed {
            to.armed = at;
            self.queue.push(at, Due::LinkTick { conn, end });
        }
        Some(())
    }

    pub(super) fn on_link_tick(&mut self, conn: usize, end: usize) -> Option<()> {
        let to = &mut self.conns[conn].as_mut()?.ends[end];
        if !to.open || to.armed > self.now {
            return None;
        }
        to.armed = NEVER;
        let now = self.hosts[to.host].process.as_ref()?.clock.at(self.now);
        if to.link.deadline().is_some_and(|it| it.at <= now) {
            self.drive(conn, end, |now, End { link, .. }, _, outputs| {
                link.tick(now, &mut |it| outputs.push(TrafficOutput::Link(&it)));
            });
        }
        self.arm_link(conn, end)
    }
}
