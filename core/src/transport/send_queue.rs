//! Where the numbered frames of one class wait until a connection sends them.
//!
//! [`SendQueue`] belongs to a session and keeps a frame until the peer acknowledges it.
//!
//! A `SendQueue` writes a frame once, into a segment of up to 16 KiB. The connection encrypts the
//! segment as it is, and the next connection sends the same bytes again if no acknowledgement came.
//! Frames are numbered from 1 without gaps, so that one number acknowledges all before it.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::LinkFault;
use super::congestion::SentSample;
use super::frame::{self, BODY_BYTES_MAX, HEADER_LEN, Header, SEGMENT_BYTES};
use crate::time::Time;

/// Complete frames that leave together.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Segment {
    pub(super) bytes: Vec<u8>,
    pub(super) frames: u64,
    /// The number of the last frame.
    last: u64,
    /// When the first frame was queued.
    pub(super) queued_at: Time,
}

/// The numbered frames of one class: waiting, then in flight, then acknowledged and gone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SendQueue {
    pub(super) waiting: VecDeque<Segment>,
    pub(super) waiting_bytes: usize,
    pub(super) in_flight: VecDeque<(Segment, SentSample)>,
    pub(super) in_flight_bytes: usize,
    /// The last number given to a frame.
    queued: u64,
    /// The highest number ever sent. Up to it, sending is retransmission.
    sent: u64,
    /// The highest number acknowledged.
    acked: u64,
    /// The last message was longer than the room there was.
    pub(super) is_exceeded: bool,
    pub(super) reservation: Reservation,
    pub(super) turns: StreamRoundRobin,
    /// Frames of stream data queued so far.
    pub(super) stream_frames: u64,
}

/// Shares the room of a queue between messages and streams. A stream takes any room, but a message
/// needs room for all of it, which busy streams would never leave.
///
/// A message of 256 KiB finds the queue full. Streams now pause, so the message fits once 256 KiB
/// have left. Then streams may write 256 KiB before they pause for the next one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Reservation {
    /// The room that the longest refused message needs; 0 if none waits.
    reserved: usize,
    /// Bytes that streams may write although a message waits: as many as messages have queued.
    owed_to_streams: usize,
}

impl Reservation {
    pub(super) fn on_message_refused(&mut self, bytes: usize) {
        self.reserved = self.reserved.max(bytes);
    }

    pub(super) fn on_message_queued(&mut self, bytes: usize) {
        self.owed_to_streams = (self.owed_to_streams + bytes).min(self.reserved);
        if bytes >= self.reserved {
            self.reserved = 0;
        }
    }

    pub(super) fn on_stream_written(&mut self, bytes: usize) {
        self.owed_to_streams = self.owed_to_streams.saturating_sub(bytes);
    }
}

/// Shares the room of a queue between its streams: a stream leaves the room of one segment to each
/// stream that found the queue full before it did.
///
/// Streams 2 and 1 find the queue full, in this order. A segment leaves. Stream 1 asks first, but
/// the room is kept for stream 2, which takes it and then waits behind stream 1.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StreamRoundRobin {
    waiting: VecDeque<u16>,
    /// Segments that have left since the first stream reached the front.
    missed: u8,
}

impl StreamRoundRobin {
    /// The first stream loses its place after this many segments: its writer may have given up.
    const MISSED_MAX: u8 = 16;

    /// The room that a stream leaves to others.
    fn bytes_ahead_of(&self, stream: u16) -> usize {
        self.waiting.iter().take_while(|it| **it != stream).count() * SEGMENT_BYTES
    }

    pub(super) fn join(&mut self, stream: u16) {
        if !self.waiting.contains(&stream) {
            self.waiting.push_back(stream);
        }
    }

    pub(super) fn leave(&mut self, stream: u16) {
        if self.waiting.front() == Some(&stream) {
            self.missed = 0;
        }
        self.waiting.retain(|it| *it != stream);
    }

    fn on_segment_sent(&mut self) {
        if let Some(&first) = self.waiting.front() {
            self.missed += 1;
            if self.missed == StreamRoundRobin::MISSED_MAX {
                self.leave(first);
            }
        }
    }
}

impl SendQueue {
    /// Whether `bytes` more may wait; an empty queue accepts any message.
    pub(super) fn has_room(&self, bytes: usize, bytes_max: usize) -> bool {
        self.waiting.is_empty() || bytes <= self.room(bytes_max)
    }

    /// How many bytes may still wait.
    pub(super) fn room(&self, bytes_max: usize) -> usize {
        bytes_max.saturating_sub(self.waiting_bytes)
    }

    /// How many bytes a stream may add. An empty queue ends the reservation for a message: its
    /// sender may have given up, and the connection must not stand idle. For the same reason, at
    /// most half of the queue is kept for other streams.
    pub(super) fn room_for_stream(&mut self, stream: u16, bytes_max: usize) -> usize {
        if self.waiting.is_empty() {
            self.reservation = Reservation::default();
        }
        let mut room = self.room(bytes_max);
        if self.reservation.reserved > 0 {
            room = room.min(self.reservation.owed_to_streams);
        }
        room.saturating_sub(self.turns.bytes_ahead_of(stream).min(bytes_max / 2))
    }

    /// Splits a message into frames and queues them. `prefix` precedes the body. Returns the number
    /// of the last frame.
    #[inline]
    pub(super) fn push_message(
        &mut self,
        now: Time,
        header: Header,
        mut prefix: &[u8],
        body: &[u8],
    ) -> u64 {
        let (mut part, mut rest) = body.split_at(body.len().min(BODY_BYTES_MAX - prefix.len()));
        loop {
            let more = !rest.is_empty();
            let number = self.push(now, Header { more, ..header }, prefix, part);
            if !more {
                return number;
            }
            prefix = &[];
            (part, rest) = rest.split_at(rest.len().min(BODY_BYTES_MAX));
        }
    }

    /// Queues one frame and returns its number.
    #[inline]
    pub(super) fn push(&mut self, now: Time, header: Header, prefix: &[u8], body: &[u8]) -> u64 {
        let len = prefix.len() + body.len();
        debug_assert!(len <= BODY_BYTES_MAX, "push_message splits longer bodies");
        let size = HEADER_LEN + len;
        self.queued += 1;
        self.waiting_bytes += size;
        let number = self.queued;
        let segment = match self.waiting.back_mut() {
            // A segment that was sent before stays as it was.
            Some(last) if last.bytes.len() + size <= SEGMENT_BYTES && last.last > self.sent => last,
            Some(_) | None => self.begin_segment(now, size),
        };
        let header = Header { number, ..header };
        segment.bytes.extend_from_slice(&header.encode(len));
        if !prefix.is_empty() {
            segment.bytes.extend_from_slice(prefix);
        }
        segment.bytes.extend_from_slice(body);
        segment.frames += 1;
        segment.last = number;
        number
    }

    /// Adds an empty segment for a frame of `size` bytes.
    fn begin_segment(&mut self, now: Time, size: usize) -> &mut Segment {
        // Where a segment waits already, more frames are likely to follow.
        let ahead = self.waiting.len();
        let capacity = if ahead == 0 { size } else { SEGMENT_BYTES };
        self.waiting.push_back(Segment {
            bytes: Vec::with_capacity(capacity),
            frames: 0,
            last: 0,
            queued_at: now,
        });
        &mut self.waiting[ahead]
    }

    /// The size of the next segment.
    pub(super) fn next_len(&self) -> Option<usize> {
        self.waiting.front().map(|segment| segment.bytes.len())
    }

    /// Moves the next segment from waiting to in flight. Returns it, and how many of its frames
    /// were sent before.
    pub(super) fn send(&mut self, sample: SentSample) -> Option<(&Segment, u64)> {
        let segment = self.waiting.pop_front()?;
        self.turns.on_segment_sent();
        self.waiting_bytes -= segment.bytes.len();
        self.in_flight_bytes += segment.bytes.len();
        let retransmitted = (self.sent + segment.frames).saturating_sub(segment.last);
        let retransmitted = retransmitted.min(segment.frames);
        self.sent = self.sent.max(segment.last);
        self.in_flight.push_back((segment, sample));
        let (segment, _) = self.in_flight.back()?;
        Some((segment, retransmitted))
    }

    /// The peer has everything up to `number`. Returns whether it acknowledges anything new, and
    /// passes each segment that was in flight and has arrived completely to `on_delivered`.
    pub(super) fn on_ack(
        &mut self,
        number: u64,
        mut on_delivered: impl FnMut(SentSample, usize),
    ) -> Result<bool, LinkFault> {
        if number > self.sent {
            return Err(LinkFault::ImpossibleAck);
        }
        if number <= self.acked {
            return Ok(false);
        }
        self.acked = number;
        let is_acked = |segment: &mut Segment| segment.last <= number;
        while let Some((segment, sample)) = self.in_flight.pop_front_if(|(it, _)| is_acked(it)) {
            self.in_flight_bytes -= segment.bytes.len();
            on_delivered(sample, segment.bytes.len());
        }
        // An acknowledgement from the previous connection may cover queued retransmissions.
        while let Some(segment) = self.waiting.pop_front_if(is_acked) {
            self.waiting_bytes -= segment.bytes.len();
        }
        Ok(true)
    }

    /// Another connection takes over: it retransmits the segments in flight.
    pub(super) fn retransmit(&mut self) {
        while let Some((segment, _)) = self.in_flight.pop_back() {
            self.waiting_bytes += segment.bytes.len();
            self.waiting.push_front(segment);
        }
        self.in_flight_bytes = 0;
    }

    /// Rewrites the protocol version of all waiting frames.
    pub(super) fn set_version(&mut self, version: u8) {
        for segment in &mut self.waiting {
            frame::set_version(&mut segment.bytes, version, SEGMENT_BYTES);
        }
    }

    pub(super) fn has_unacked(&self) -> bool {
        !self.waiting.is_empty() || !self.in_flight.is_empty()
    }

    /// The highest number ever sent.
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// The highest number acknowledged.
    pub(super) fn acked(&self) -> u64 {
        self.acked
    }

    /// Frames that wait or are in flight.
    pub(super) fn unacked(&self) -> u64 {
        self.queued - self.acked
    }

    /// Memory of all segments.
    pub(super) fn held_bytes(&self) -> usize {
        let in_flight = self.in_flight.iter().map(|(segment, _)| segment);
        let segments = self.waiting.iter().chain(in_flight);
        segments.map(|segment| segment.bytes.capacity()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::super::congestion::CongestionWindow;
    use super::super::frame::Kind;
    use super::*;

    const NOW: Time = Time::from_millis(5);

    fn queue(bodies: &[usize]) -> SendQueue {
        let mut queue = SendQueue::default();
        for len in bodies {
            let body = alloc::vec![7; *len];
            queue.push(NOW, Header::new(1, Kind::Message), &[], &body);
        }
        queue
    }

    /// Sends the next segment: its length, frames and retransmitted frames.
    fn send(queue: &mut SendQueue) -> Option<(usize, u64, u64)> {
        let sample = CongestionWindow::default().on_sent(NOW, false);
        let (sent, retransmitted) = queue.send(sample)?;
        Some((sent.bytes.len(), sent.frames, retransmitted))
    }

    #[test]
    fn segments_hold_complete_frames_and_fit_into_a_record() {
        let mut queue = queue(&[1000; 40]);
        let mut sent = 0;
        while let Some((len, frames, retransmitted)) = send(&mut queue) {
            assert!(len <= SEGMENT_BYTES && len % (HEADER_LEN + 1000) == 0);
            assert_eq!(retransmitted, 0);
            sent += frames;
        }
        assert_eq!((sent, queue.in_flight_bytes), (40, 40 * 1016));
        assert_eq!(queue.on_ack(41, |_, _| {}), Err(LinkFault::ImpossibleAck));
        let mut delivered = 0;
        assert_eq!(queue.on_ack(17, |_, len| delivered += len), Ok(true));
        assert_eq!(delivered, 16 * 1016, "complete segments only");
        assert_eq!(queue.on_ack(17, |_, _| {}), Ok(false));
        queue.retransmit();
        assert_eq!(send(&mut queue), Some((16 * 1016, 16, 16)));
    }

    #[test]
    fn retransmitted_segment_is_unchanged() {
        let mut queue = queue(&[10]);
        assert_eq!(send(&mut queue), Some((26, 1, 0)));
        queue.retransmit();
        queue.push(NOW, Header::new(1, Kind::Message), &[], b"more");
        assert_eq!(send(&mut queue), Some((26, 1, 1)));
        assert_eq!(send(&mut queue), Some((20, 1, 0)));
        assert_eq!(queue.on_ack(2, |_, _| {}), Ok(true));
        assert!(!queue.has_unacked());
    }

    #[test]
    fn late_ack_cancels_a_retransmission() {
        let mut queue = queue(&[10]);
        send(&mut queue).unwrap();
        queue.retransmit();
        assert_eq!(queue.on_ack(1, |_, _| panic!("not in flight")), Ok(true));
        assert!(!queue.has_unacked() && queue.unacked() == 0);
    }
}
