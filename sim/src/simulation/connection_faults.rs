//! Connection faults other than cuts: half-open connections, resets, stalls, and connections that a
//! vanished machine left behind.

use std::collections::BTreeSet;

use super::Simulation;
use crate::engine::des::Due;
use crate::marks::Mark;
use crate::network::{Conn, Segment};

impl Simulation {
    /// Handles a segment for a process that vanished with its machine. Once the host runs again, it
    /// answers with a close, like a TCP reset.
    pub(super) fn reset_abandoned(&mut self, conn: usize, end: usize) {
        let Some(state) = self.conns[conn]
            .as_mut()
            .filter(|it| it.ends[end].is_abandoned)
        else {
            return;
        };
        if self.hosts[state.ends[end].host].process.is_some() {
            state.ends[end].is_abandoned = false;
            self.send_segment(conn, end, Segment::Close);
        }
    }

    /// The connection ends that send over one of these links.
    fn along(&self, pairs: &BTreeSet<(usize, usize)>) -> Vec<(usize, usize)> {
        let mut along = Vec::new();
        for (conn, state) in self.conns.iter().enumerate() {
            let Some(state) = state else { continue };
            let is_along = |end: &usize| state.hops(*end).any(|way| pairs.contains(&way));
            let ends = [0, 1].into_iter().filter(is_along);
            along.extend(ends.map(|end| (conn, end)));
        }
        along
    }

    /// Makes existing connections silently drop all they send over these links.
    pub(super) fn half_open(&mut self, pairs: &BTreeSet<(usize, usize)>) {
        for (conn, end) in self.along(pairs) {
            if let Some(state) = self.conns[conn].as_mut() {
                state.pipes[end].is_dead = true;
                state.pipes[end].segments.clear();
            }
        }
    }

    /// Resets the connections over these links: both ends see a close.
    pub(super) fn reset(&mut self, pairs: &BTreeSet<(usize, usize)>) {
        let conns: BTreeSet<usize> = self
            .along(pairs)
            .into_iter()
            .map(|(conn, _)| conn)
            .collect();
        self.break_all(conns);
    }

    /// Resets the connections that a host relays, because its process has ended.
    pub(super) fn break_relayed_by(&mut self, relay: usize) {
        let is_relayed =
            |conn: &Option<Box<Conn>>| conn.as_ref().is_some_and(|conn| conn.relay == Some(relay));
        let conns = self.conns.iter().enumerate();
        let relayed = conns.filter(|(_, conn)| is_relayed(conn));
        let relayed: Vec<usize> = relayed.map(|(conn, _)| conn).collect();
        self.break_all(relayed);
    }

    fn break_all(&mut self, conns: impl IntoIterator<Item = usize>) {
        for conn in conns {
            self.marks.hit(Mark::ConnectionReset);
            for end in 0..2 {
                if let Some(state) = self.conns[conn].as_mut() {
                    state.pipes[1 - end].segments.clear();
                    state.pipes[1 - end]
                        .segments
                        .push_back((self.now, Segment::Close));
                    self.queue.push(self.now, Due::Arrived { conn, end });
                }
            }
        }
    }

    /// Sends the segments that wait behind an ended bandwidth limit at the present rate.
    pub(super) fn release_throttled(&mut self) {
        let widened = self.links.take_widened();
        for (conn, end) in self.along(&widened) {
            let Some(state) = self.conns[conn].as_mut() else {
                continue;
            };
            let (path, random) = (state.hops(end), &mut self.network);
            // The other hop of a relay has counted these bytes already.
            let is_limited = |(from, to)| self.links.quality(from, to).bandwidth > 0;
            if path.any(|hop| is_limited(hop) && !widened.contains(&hop)) {
                continue;
            }
            for (old, segment) in state.pipes[end].take_segments() {
                let new = self
                    .links
                    .arrival_over(self.now, path, segment.bytes(), random);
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
        for conn in 0..self.conns.len() {
            for end in 0..2 {
                if self.conns[conn]
                    .as_ref()
                    .is_some_and(|it| !it.pipes[1 - end].segments.is_empty())
                {
                    self.queue.push(self.now, Due::Arrived { conn, end });
                }
            }
        }
    }

    /// Delivers the segments that a healed cut held back, after a retransmission delay.
    pub(super) fn release_held(&mut self) {
        for conn in 0..self.conns.len() {
            for end in 0..2 {
                let Some(state) = self.conns[conn].as_ref() else {
                    break;
                };
                let path = state.hops(1 - end);
                let is_cut = path.any(|(from, to)| self.links.is_cut(from, to));
                if state.pipes[1 - end].segments.is_empty() || is_cut {
                    continue;
                }
                let wait = self.network.within(1_000_000..=200_000_000);
                self.queue.push(self.now + wait, Due::Arrived { conn, end });
            }
        }
    }
}
