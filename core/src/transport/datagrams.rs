//! Where the messages of the node's state machine wait until a connection sends them.
//!
//! They are like QUIC's datagrams (RFC 9221): never retransmitted, but subject to congestion
//! control. Otherwise a burst of appends would overflow the queue of the slowest hop, and
//! heartbeats would wait for TCP's loss recovery until the followers elect another leader.
//!
//! Only *bulk* counts: at least [`BULK_BYTES_MIN`] of one class that leave together. So heartbeats
//! and votes cost no acknowledgement, and wait for the window only behind bulk of their class.
//!
//! Example: the window has 40 KiB, and Raft queues 1 MiB. Three records of 16 KiB leave, numbered 1
//! to 3. A heartbeat overtakes the rest. The peer acknowledges number 2, and two more leave.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;

use super::congestion::{CongestionWindow, SentSample};
use super::frame::{self, BODY_BYTES_MAX, Header, Kind, SEGMENT_BYTES};
use super::{LinkFault, PerClass, Priority, SubmitError};
use crate::time::Time;

pub(super) const BULK_BYTES_MIN: usize = SEGMENT_BYTES / 4;

/// The node's messages that wait in one connection, and its bulk in flight.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Datagrams {
    queues: PerClass<DatagramQueue>,
    /// Messages that overtake the bulk of their class, one frame each.
    overtaking: DatagramQueue,
    /// Bulk and its length. The first has the number `acked + 1`.
    in_flight: VecDeque<(SentSample, usize)>,
    pub(super) in_flight_bytes: u64,
    acked: u64,
    /// Messages whose copies are dropped.
    originals: Vec<Original>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Original {
    class: usize,
    hash: u64,
    /// The entry expires when its class has sent this many more bytes, or its queue is empty.
    bytes_left: usize,
}

impl Datagrams {
    pub(super) fn push(
        &mut self,
        header: Header,
        body: &[u8],
        bytes_max: usize,
    ) -> Result<(), SubmitError> {
        let queue = match header.kind == Kind::Overtaking {
            true => &mut self.overtaking,
            false => &mut self.queues[header.class.index()],
        };
        queue.push(header, body, bytes_max)
    }

    /// Remembers the hash of the last message of a class, until that message and `len` more bytes
    /// have been sent. On a busy link the message needs that time to arrive and to be answered.
    pub(super) fn remember_last(&mut self, class: Priority, hash: u64, len: usize) {
        self.originals.push(Original {
            class: class.index(),
            hash,
            bytes_left: self.queues[class.index()].len() + len,
        });
    }

    pub(super) fn remembers(&self, class: Priority, hash: u64) -> bool {
        (self.originals.iter()).any(|it| (it.class, it.hash) == (class.index(), hash))
    }

    /// Whether a message is short, and would wait behind bulk.
    pub(super) fn can_overtake(&self, class: Priority, body: &[u8]) -> bool {
        self.queues[class.index()].len() >= BULK_BYTES_MIN && body.len() < BULK_BYTES_MIN
    }

    /// Whether anything may be sent. `has_room` is whether the congestion window has room.
    pub(super) fn can_send(&self, has_room: bool) -> bool {
        !self.overtaking.is_empty() || self.queues.iter().any(|it| self.is_ready(it, has_room))
    }

    /// Bulk needs room, unless its class has none in flight: another class may take all room.
    fn is_ready(&self, queue: &DatagramQueue, has_room: bool) -> bool {
        !queue.is_empty() && (has_room || queue.len() < BULK_BYTES_MIN || queue.last <= self.acked)
    }

    /// The class that leaves next, unless the session's segment of `segment_len` bytes does.
    /// Datagrams go first, so that a host cannot starve its node, whatever class it uses.
    pub(super) fn next_class(&self, segment_len: Option<usize>, has_room: bool) -> Option<usize> {
        let (mut next, mut len) = (None, segment_len.unwrap_or(usize::MAX));
        for (class, queue) in self.queues.iter().enumerate().rev() {
            if self.is_ready(queue, has_room) && len > queue.shared_bytes {
                (next, len) = (Some(class), queue.len().min(SEGMENT_BYTES));
            }
        }
        next
    }

    /// `len` bytes overtook the first `classes` queues, although the window had room for them.
    pub(super) fn on_passed(&mut self, classes: usize, len: usize) {
        for queue in &mut self.queues[..classes] {
            queue.shared_bytes = queue.shared_bytes.saturating_sub(len);
        }
    }

    pub(super) fn send_overtaking(&mut self, version: u8, record: &mut Vec<u8>) {
        if !self.overtaking.is_empty() {
            self.overtaking.send(version, record);
        }
    }

    /// Appends the frames of a class that fit into `record`, and returns their length.
    pub(super) fn send(
        &mut self,
        now: Time,
        class: usize,
        version: u8,
        window: &CongestionWindow,
        record: &mut Vec<u8>,
    ) -> usize {
        let start = record.len();
        self.queues[class].send(version, record);
        let len = record.len() - start;
        let is_idle = self.queues[class].is_empty();
        self.originals.retain_mut(|it| {
            if it.class != class {
                return true;
            }
            it.bytes_left = it.bytes_left.saturating_sub(len);
            it.bytes_left > 0 && !is_idle
        });
        if len >= BULK_BYTES_MIN {
            self.in_flight_bytes += len as u64;
            let offered = self.in_flight_bytes + self.queues[class].len() as u64;
            let sample = window.on_sent(now, offered < window.bytes());
            self.in_flight.push_back((sample, len));
            self.queues[class].last = self.last_number();
            frame::set_number(&mut record[start..], self.last_number());
        }
        len
    }

    fn last_number(&self) -> u64 {
        self.acked + self.in_flight.len() as u64
    }

    /// The peer has read the bulk up to `number`.
    pub(super) fn on_ack(
        &mut self,
        now: Time,
        number: u64,
        window: &mut CongestionWindow,
    ) -> Result<(), LinkFault> {
        if number > self.last_number() {
            return Err(LinkFault::ImpossibleAck);
        }
        while self.acked < number
            && let Some((sample, len)) = self.in_flight.pop_front()
        {
            self.acked += 1;
            self.in_flight_bytes -= len as u64;
            window.on_acked(now, sample, len);
        }
        Ok(())
    }

    pub(super) fn held_bytes(&self) -> usize {
        let queues = self.queues.iter().chain([&self.overtaking]);
        queues.map(DatagramQueue::held_bytes).sum()
    }
}

/// The frames of one class. A message may be longer than a frame.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct DatagramQueue {
    /// Complete frames, except for their version: a message may be queued before that is known.
    frames: Vec<u8>,
    /// How many of these bytes were sent.
    sent: usize,
    /// How many bytes of other queues may pass this one; at most a segment.
    shared_bytes: usize,
    /// The number of its last bulk.
    last: u64,
}

impl DatagramQueue {
    /// One byte of other queues may overtake a backlog for every this many bytes that it sends.
    /// Raft fills a connection for as long as a follower catches up. Without a share the session
    /// would get no acknowledgement, and would close a connection that works.
    const BYTES_PER_SHARED: usize = 7;
    /// An empty queue keeps this much memory, so that heartbeats and probes allocate nothing.
    const IDLE_BYTES_MAX: usize = 512;

    /// Splits a message into frames and queues them. An empty queue accepts any message.
    fn push(
        &mut self,
        header: Header,
        mut body: &[u8],
        bytes_max: usize,
    ) -> Result<(), SubmitError> {
        let size = frame::cost_of(body.len());
        if !self.is_empty() && self.len() + size > bytes_max {
            return Err(SubmitError::Full);
        }
        // At most half is unsent, so moving it to the front has amortized constant cost.
        if self.sent >= self.frames.len() / 2 {
            self.frames.drain(..mem::take(&mut self.sent));
        }
        self.frames.reserve(size);
        loop {
            let (part, rest) = body.split_at(body.len().min(BODY_BYTES_MAX));
            let more = !rest.is_empty();
            let header = Header { more, ..header };
            self.frames.extend_from_slice(&header.encode(part.len()));
            self.frames.extend_from_slice(part);
            if !more {
                return Ok(());
            }
            body = rest;
        }
    }

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn len(&self) -> usize {
        self.frames.len() - self.sent
    }

    /// Appends complete frames to `record` until it is a full segment.
    fn send(&mut self, version: u8, record: &mut Vec<u8>) {
        let waiting = &mut self.frames[self.sent..];
        let len = frame::set_version(waiting, version, SEGMENT_BYTES - record.len());
        record.extend_from_slice(&waiting[..len]);
        self.sent += len;
        self.shared_bytes = match self.is_empty() {
            true => 0,
            false => SEGMENT_BYTES.min(self.shared_bytes + len.div_ceil(Self::BYTES_PER_SHARED)),
        };
        if self.is_empty() && self.held_bytes() > Self::IDLE_BYTES_MAX {
            (self.frames, self.sent) = (Vec::new(), 0);
        }
    }

    fn held_bytes(&self) -> usize {
        self.frames.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datagram_queue_that_never_drains_stays_small_and_keeps_the_order() {
        const BYTES_MAX: usize = 8 * SEGMENT_BYTES;
        let (mut queue, header) = (DatagramQueue::default(), Header::new(0, Kind::Node));
        let (mut queued, mut sent) = (Vec::new(), Vec::new());
        let mut send = |queue: &mut DatagramQueue| {
            let mut record = Vec::new();
            queue.send(3, &mut record);
            assert!((1..=SEGMENT_BYTES).contains(&record.len()));
            sent.append(&mut record);
        };
        for round in 0..=u8::MAX {
            let body = alloc::vec![round; usize::from(round) * 61];
            while queue.push(header, &body, BYTES_MAX).is_ok() {
                queued.extend(Header::new(3, Kind::Node).encode(body.len()));
                queued.extend(&body);
            }
            send(&mut queue);
            assert!(!queue.is_empty() && queue.held_bytes() <= 4 * BYTES_MAX);
        }
        while !queue.is_empty() {
            send(&mut queue);
        }
        assert!(sent == queued);
        assert_eq!(queue.held_bytes(), 0);
    }
}
