//! Connection faults other than cuts: half-open connections, resets, stalls, and connections that a
//! vanished machine left behind.

use std::collections::BTreeSet;

use super::Simulation;
use crate::engine::Due;
use crate::marks::Mark;
use crate::network::{Conn, Segment};

impl Simulation {
    /// Handles a segment for a process that vanished with its machine. Once the host runs again, it
    /// answers with a close, like a TCP reset.
    pub(super) fn reset_abandoned(&mut self, conn: usize, end: usize) {
        if let Some(state) = &mut self.conns[conn]
            && state.ends[end].is_abandoned
            && self.hosts[state.ends[end].host].process.is_some()
        {
            state.ends[end].is_abandoned = false;
            self.send_segment(conn, end, Segment::Close);
        }
    }

    /// The ends of connections that match a predicate.
    fn ends_where(&self, test: impl Fn(&Conn, usize) -> bool) -> Vec<(usize, usize)> {
        let mut found = Vec::new();
        for (conn, state) in self.conns.iter().enumerate() {
            let Some(state) = state else { continue };
            let ends = (0..2).filter(|end| test(state, *end));
            found.extend(ends.map(|end| (conn, end)));
        }
        found
    }

    /// Makes existing connections silently drop all they send over these links.
    pub(super) fn half_open(&mut self, pairs: &BTreeSet<(usize, usize)>) {
        for (conn, end) in self.ends_where(|it, end| it.sends_over(end, pairs)) {
            if let Some(state) = self.conns[conn].as_mut() {
                state.pipes[end].is_dead = true;
                state.pipes[end].segments.clear();
            }
        }
    }

    /// Resets the connections over these links: both ends see a close.
    pub(super) fn reset(&mut self, pairs: &BTreeSet<(usize, usize)>) {
        self.reset_where(|it| it.sends_over(0, pairs) || it.sends_over(1, pairs));
    }

    /// Resets the connections that a host relays, because its process has ended.
    pub(super) fn break_relayed_by(&mut self, relay: usize) {
        self.reset_where(|it| it.relay == Some(relay));
    }

    fn reset_where(&mut self, test: impl Fn(&Conn) -> bool) {
        for (conn, end) in self.ends_where(|it, _| test(it)) {
            if let Some(state) = self.conns[conn].as_mut() {
                self.marks.hit(Mark::ConnectionReset);
                state.pipes[1 - end].segments = [(self.now, Segment::Close)].into();
                self.queue.push(self.now, Due::Arrived { conn, end });
            }
        }
    }

    /// Sends the segments that wait behind an ended bandwidth limit at the present rate.
    pub(super) fn release_throttled(&mut self) {
        let widened = self.network.take_widened();
        for (conn, end) in self.ends_where(|it, end| it.sends_over(end, &widened)) {
            let Some(state) = self.conns[conn].as_mut() else {
                continue;
            };
            let path = state.hops(end);
            // The other hop of a relay has counted these bytes already.
            let is_limited = |(from, to)| self.network.quality(from, to).bandwidth > 0;
            if path.any(|hop| is_limited(hop) && !widened.contains(&hop)) {
                continue;
            }
            for (old, segment) in state.pipes[end].take_segments() {
                let new = self.network.arrival_over(self.now, path, segment.bytes());
                let at = state.pipes[end].push(old.min(new), segment);
                if at != old {
                    self.queue
                        .push(at.max(self.now), Due::Arrived { conn, end: 1 - end });
                }
            }
        }
    }

    /// Delivers at once the segments that a stall held back.
    pub(super) fn release_stalled(&mut self) {
        for (conn, end) in self.ends_where(|it, end| !it.pipes[1 - end].segments.is_empty()) {
            self.queue.push(self.now, Due::Arrived { conn, end });
        }
    }

    /// Delivers the segments that a relay held back while it was paused.
    pub(super) fn release_relayed_by(&mut self, relay: usize) {
        for (conn, end) in self.ends_where(|it, _| it.relay == Some(relay)) {
            self.queue.push(self.now, Due::Arrived { conn, end });
        }
    }

    /// Delivers the segments that a healed cut held back, after a retransmission delay.
    pub(super) fn release_held(&mut self) {
        let is_cut = |(from, to)| self.network.is_cut(from, to);
        let can_receive = |it: &Conn, end: usize| {
            !it.pipes[1 - end].segments.is_empty() && !it.hops(1 - end).any(is_cut)
        };
        for (conn, end) in self.ends_where(can_receive) {
            let wait = self.network.random.within(1_000_000..=200_000_000);
            self.queue.push(self.now + wait, Due::Arrived { conn, end });
        }
    }
}
