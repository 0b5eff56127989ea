//! Dialling, moving bytes, closing.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::id::{LinkId, NodeId};
use quorate_core::node::Event;
use quorate_core::payload::Payload;
use quorate_core::time::Time;
use quorate_core::transport::{
    CONNECT_INTERVAL, CONNECT_TIMEOUT, Hello, Link, Priority, Traffic, TrafficOutput, Unnumbered,
    VersionRange,
};
use quorate_core::wire::Message;

use super::host::{PendingDial, host_at};
use super::sessions::keep;
use super::traffic::Tie;
use super::{NEVER, Simulation, slot};
use crate::engine::des::{Due, ProcessDue};
use crate::marks::Mark;
use crate::network::{Conn, End, Pipe, Segment, ways};

/// The opening of a connection that is held by a stall tries again after this long.
const RETRY_NS: u64 = 20_000_000;
/// Bytes handed to the network at a time.
const BUDGET: usize = 64 * 1024;
/// A socket takes no more while this many bytes are on their way.
const SOCKET_BYTES: usize = 256 * 1024;

fn nanos(time: Duration) -> u64 {
    time.as_secs() * 1_000_000_000 + u64::from(time.subsec_nanos())
}

impl Simulation {
    /// Dials an address, or has it dialled by a relay.
    pub(super) fn dial(&mut self, from: usize, pending: PendingDial) {
        let PendingDial { address, relay, .. } = pending;
        let boot = self.hosts[from].boot;
        let to = host_at(address).filter(|to| *to < self.hosts.len());
        let way = ways(from, relay.map(|(relay, _)| relay), to.unwrap_or(from));
        let at = self.links.arrival_over(self.now, way, 0, &mut self.network);
        if let Some(process) = &mut self.hosts[from].process {
            let until = self.now + nanos(CONNECT_TIMEOUT);
            process.dials.push((pending, until));
            let dial = process.dials.len() - 1;
            self.queue.push(at, Due::Opened { from, boot, dial });
        }
    }

    /// The opening of a connection is where it was sent, or would be.
    pub(super) fn on_opened(&mut self, from: usize, boot: u64, dial: usize) {
        let host = &self.hosts[from];
        let Some(process) = host.process.as_ref().filter(|_| host.boot == boot) else {
            return;
        };
        let (pending, until) = process.dials[dial];
        let PendingDial {
            address,
            expected,
            relay,
        } = pending;
        let target = host_at(address).filter(|target| *target < self.hosts.len());
        if let Some((relay, is_detour)) = relay {
            // A relay that cannot connect closes the connection, and nobody is told.
            let is_open = |to: &usize| {
                let there = self.links.is_blocked(ways(from, Some(relay), *to));
                let back = self.links.is_blocked(ways(*to, Some(relay), from));
                let up = [relay, *to].iter().all(|host| self.hosts[*host].is_up());
                self.is_at(*to, address) && up && !there && !back
            };
            if let Some(to) = target.filter(is_open) {
                self.marks.hit(Mark::RelayedConnection);
                self.establish((from, to), Some((relay, is_detour)), address, expected);
            }
            return;
        }
        let is_stalled =
            |to: usize| self.links.is_stalled(from, to) || self.links.is_stalled(to, from);
        if target.is_some_and(is_stalled) {
            let at = self.now + RETRY_NS;
            return self.queue.push(at, Due::Opened { from, boot, dial });
        }
        let answers = |to: &usize| {
            let is_cut = self.links.is_cut(from, *to) || self.links.is_cut(*to, from);
            self.is_at(*to, address) && !is_cut && !self.hosts[*to].is_silent
        };
        let failed = |is_refused| ProcessDue::DialFailed { dial, is_refused };
        let Some(to) = target.filter(answers) else {
            let again = self.now + nanos(CONNECT_INTERVAL);
            if again < until {
                return self.queue.push(again, Due::Opened { from, boot, dial });
            }
            return self.push_for(from, until, failed(false));
        };
        if !self.hosts[to].is_up() {
            let back = (to, from);
            let at = self.links.arrival(self.now, back, 0, &mut self.network);
            return self.push_for(from, at, failed(true));
        }
        self.establish((from, to), None, address, expected);
    }

    fn establish(
        &mut self,
        (from, to): (usize, usize),
        relay: Option<(usize, bool)>,
        address: SocketAddr,
        expected: Option<NodeId>,
    ) {
        let conn = self.conns.len();
        let ends = [
            self.new_end(from, (conn, 0), to, Some(address), expected),
            self.new_end(to, (conn, 1), from, None, None),
        ];
        let pipes = [Pipe::default(), Pipe::default()];
        self.conns.push(Some(Box::new(Conn {
            relay: relay.map(|(relay, _)| relay),
            is_detour: relay.is_some_and(|(_, is_detour)| is_detour),
            ends,
            pipes,
        })));
        for end in 0..2 {
            self.flush(conn, end);
            self.arm_link(conn, end);
        }
    }

    fn new_end(
        &mut self,
        host: usize,
        (conn, end): (usize, usize),
        other: usize,
        dialed: Option<SocketAddr>,
        expected: Option<NodeId>,
    ) -> End {
        let claimed = self.claimed_identity(host);
        let host_state = &mut self.hosts[host];
        let config = &host_state.config;
        let (cluster, address) = (config.cluster.clone(), config.address);
        let transport = config.transport.clone();
        let mut now = Time::ZERO;
        let mut peer = quorate_core::id::Peer {
            node: host_state.id,
            boot: 0,
        };
        let (mut link_id, mut generation) = (LinkId(0), None);
        if let Some(process) = host_state.process.as_mut() {
            now = process.clock.at(self.now);
            peer = process.node.view().me();
            generation = process.node.view().generation();
            link_id = LinkId(process.links.len() as u64);
            process.links.push((conn, end));
            process.open_links.insert((conn, end));
            // The simulated certificate says who is at the other end.
            process
                .sessions
                .begin(other, || Traffic::new(transport.clone()));
        }
        let peer = claimed.unwrap_or(peer);
        let hello = Hello {
            versions: VersionRange::OURS,
            cluster,
            peer,
            // Starts of one host are told apart by their boots, and a copy claims any boot.
            process: peer.boot,
            address,
            generation,
        };
        let link = Link::new(transport, hello, expected, now);
        End {
            host,
            link_id,
            link,
            open: true,
            up: false,
            is_admitted: false,
            dialed,
            armed: NEVER,
            is_abandoned: false,
        }
    }

    pub(super) fn on_dial_failed(&mut self, host: usize, dial: usize, is_refused: bool) {
        let Some(process) = &self.hosts[host].process else {
            return;
        };
        let failed = Event::DialFailed {
            address: process.dials[dial].0.address,
            is_refused,
        };
        self.step(host, failed);
    }

    pub(super) fn submit(
        &mut self,
        host: usize,
        link: LinkId,
        priority: Priority,
        message: &Message,
    ) {
        let altered = self.altered(host);
        self.transmit(host, link, priority, altered.as_ref().unwrap_or(message));
    }

    /// Sends a message of a host, whoever wrote it.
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
        let body = Payload::copy_from(&self.scratch);
        // What a full queue refuses is lost, as the contract of `Send` allows.
        let sent = from.link.submit(priority, Unnumbered::Node { code, body });
        self.totals.messages += u64::from(sent.is_ok());
        if let (Err(_), Some(record)) = (&sent, &mut self.record) {
            record.refused((conn, end), message);
        }
        if !self.touched.contains(&(conn, end)) {
            self.touched.push((conn, end));
        }
        Some(())
    }

    /// The connection that a process knows under this name, and which end of it is its own.
    pub(super) fn end_of(&self, host: usize, link: LinkId) -> Option<(usize, usize)> {
        let links = &self.hosts[host].process.as_ref()?.links;
        links.get(slot(link)).copied()
    }

    /// Sends what the last step has submitted.
    pub(super) fn flush_touched(&mut self) {
        let mut touched = std::mem::take(&mut self.touched);
        for (conn, end) in touched.drain(..) {
            self.flush(conn, end);
        }
        self.touched = touched;
    }

    /// Sends what an end has to send, as far as its socket takes it.
    pub(super) fn flush(&mut self, conn: usize, end: usize) {
        while self.flush_some(conn, end) == Some(true) {}
    }

    /// Sends a segment, if there is something to send; whether there is more.
    fn flush_some(&mut self, conn: usize, end: usize) -> Option<bool> {
        let state = self.conns[conn].as_mut()?;
        let peer = state.ends[1 - end].host;
        let room = SOCKET_BYTES.saturating_sub(state.pipes[end].bytes);
        let from = &mut state.ends[end];
        let process = self.hosts[from.host].process.as_mut()?;
        let traffic = process.sessions.get_mut(peer).filter(|_| from.open)?;
        let session = &mut traffic.session;
        let now = process.clock.at(self.now);
        let (mut bytes, mut wrong) = (Vec::new(), Ok(()));
        let checker = self.checkers.critical_first.get_mut(&(from.host, peer));
        let mut checker = checker.filter(|_| from.link.carries(session));
        let mut has_more = room > 0;
        while has_more && bytes.len() < BUDGET.min(room) {
            let record = |record: &[u8]| {
                bytes.extend_from_slice(record);
                if let Some(checker) = &mut checker {
                    wrong = checker.left(record);
                }
            };
            has_more = from.link.transmit(now, session, &mut self.scratch, record) > 0
                && from.link.wants_transmit(session)
                && wrong.is_ok();
        }
        if bytes.is_empty() {
            return None;
        }
        state.pipes[end].bytes += bytes.len();
        self.demand("critical_first", wrong);
        self.send_segment(conn, end, Segment::Bytes(bytes));
        Some(has_more)
    }

    pub(super) fn send_segment(&mut self, conn: usize, end: usize, segment: Segment) {
        let state = self.conns[conn].as_mut();
        let Some(state) = state.filter(|it| !it.pipes[end].is_dead) else {
            return;
        };
        let ways = state.ways(end);
        let bytes = match &segment {
            Segment::Bytes(bytes) => bytes.len(),
            Segment::Close => 0,
        };
        self.totals.bytes += bytes as u64;
        let at = self
            .links
            .arrival_over(self.now, ways, bytes, &mut self.network);
        let at = state.pipes[end].push(at, segment);
        self.queue.push(at, Due::Arrived { conn, end: 1 - end });
    }

    /// Hands over the next segment that has arrived at an end, unless the way is cut.
    pub(super) fn take_segment(&mut self, conn: usize, end: usize) -> Option<()> {
        let state = self.conns[conn].as_mut()?;
        let ways = state.ways(1 - end);
        let pipe = &mut state.pipes[1 - end];
        let has_arrived = pipe.segments.front().is_some_and(|(at, _)| *at <= self.now);
        if !has_arrived || self.links.is_blocked(ways) {
            return None;
        }
        let (_, segment) = pipe.segments.pop_front()?;
        if let Segment::Bytes(bytes) = &segment {
            let was_full = pipe.bytes >= SOCKET_BYTES;
            pipe.bytes -= bytes.len();
            if was_full && pipe.bytes < SOCKET_BYTES {
                let end = 1 - end;
                self.queue.push(self.now, Due::Writable { conn, end });
            }
        }
        if !state.ends[end].open {
            self.refuse_stray(conn, end);
        } else if let Segment::Bytes(bytes) = segment {
            self.on_bytes(conn, end, &bytes);
        } else {
            self.close_end(conn, end, true);
        }
        Some(())
    }

    fn on_bytes(&mut self, conn: usize, end: usize, bytes: &[u8]) -> Option<()> {
        let state = self.conns[conn].as_mut()?;
        let peer = state.ends[1 - end].host;
        let to = &mut state.ends[end];
        let host = to.host;
        let process = self.hosts[host].process.as_mut()?;
        let traffic = process.sessions.get_mut(peer)?;
        let (now, before) = (process.clock.at(self.now), Tie::of(&traffic.session));
        let mut heard = std::mem::take(&mut self.heard);
        traffic.receive(now, &mut to.link, bytes, &mut |output| {
            heard.push(keep(output));
        });
        let ties = [before, Tie::of(&traffic.session)];
        self.on_heard(conn, end, ties, heard);
        self.flush(conn, end);
        if self.plan.workload.senders.is_some() {
            self.flush_to(host, peer);
        }
        self.arm_link(conn, end)
    }

    /// An end is closed, not by its own process if it `is_lost`; both sides get to know.
    pub(super) fn close_end(&mut self, conn: usize, end: usize, is_lost: bool) {
        self.send_segment(conn, end, Segment::Close);
        let Some(state) = self.conns[conn].as_mut() else {
            return;
        };
        let closed = &mut state.ends[end];
        closed.open = false;
        let (host, link, up, dialed) = (closed.host, closed.link_id, closed.up, closed.dialed);
        self.carry_over(conn, end);
        self.note_disconnected(conn, end, is_lost);
        self.forget(conn);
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

    pub(super) fn forget(&mut self, conn: usize) {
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
        let state = self.conns[conn].as_mut()?;
        let own = state.ends.get_mut(end).filter(|end| end.open)?;
        own.link.close();
        self.carry_over(conn, end);
        self.flush(conn, end);
        self.send_segment(conn, end, Segment::Close);
        self.conns[conn].as_mut()?.ends[end].open = false;
        self.note_disconnected(conn, end, false);
        self.forget(conn);
        Some(())
    }

    /// A node lets its host talk over a connection.
    pub(super) fn admit(&mut self, host: usize, link: LinkId) -> Option<()> {
        let (conn, end) = self.end_of(host, link)?;
        let state = self.conns[conn].as_mut().filter(|it| it.ends[end].open)?;
        let process = self.hosts[host].process.as_mut()?;
        let traffic = process.sessions.get_mut(state.ends[1 - end].host)?;
        let (now, before) = (process.clock.at(self.now), Tie::of(&traffic.session));
        let mut heard = std::mem::take(&mut self.heard);
        let own = &mut state.ends[end].link;
        traffic.admit(now, own, &mut |output| heard.push(keep(output)));
        traffic.on_connected(now);
        state.ends[end].is_admitted = true;
        let ties = [before, Tie::of(&traffic.session)];
        self.on_heard(conn, end, ties, heard);
        self.flush(conn, end);
        Some(())
    }

    /// A process has died: the kernel closes its ends. With its machine gone nobody is told.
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
            self.forget(conn);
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
        let deadline = to.link.deadline();
        if deadline.is_some_and(|deadline| deadline.at <= now) {
            let mut heard = std::mem::take(&mut self.heard);
            to.link.tick(now, &mut |output| {
                heard.push(keep(TrafficOutput::Link(output)))
            });
            // No time that passes ends a session here.
            self.on_heard(conn, end, [Tie::default(); 2], heard);
            self.flush(conn, end);
        }
        self.arm_link(conn, end)
    }
}
