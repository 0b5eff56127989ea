//! The receiving side of an endpoint.

use quorate_core::transport::Priority;

use super::endpoint::{Incoming, Pace};
use super::{EndpointContext, class_of};
use crate::checkers::arrives_once::{Flow, NetworkLink};
use crate::marks::Mark;
use crate::sends;
use crate::simulation::Direction;
use crate::simulation::sessions::SessionOutput;

/// A reader that stops reading messages reads again after this long.
const STOPS_NS: std::ops::RangeInclusive<u64> = 100_000_000..=3_000_000_000;
/// A late reader starts to read a stream after this long.
const LATE_NS: std::ops::RangeInclusive<u64> = 200_000_000..=8_000_000_000;
/// A slow reader takes this many pieces of a stream in a second.
const SLOW_PIECES: u64 = 40;
/// A reader that refuses a stream picks its byte limit below this.
const REFUSED_BYTES: u64 = 200_000;
/// The longest reply.
const REPLY_BYTES: u64 = 3_000;

impl EndpointContext<'_> {
    /// Handles one output of the session.
    pub(super) fn take(&mut self, inward: Direction, session_output: SessionOutput) {
        let (from, boot, to, _) = inward;
        let network_link = (from, boot, to);
        match session_output {
            SessionOutput::Message {
                priority,
                request,
                send,
                cost,
                ..
            } => {
                self.note_arrival(send, network_link, Flow::Plain);
                match send {
                    Some(_) => self.receive(network_link, priority, cost, request),
                    None => self.traffic.session.consume(self.local, priority, cost),
                }
            }
            SessionOutput::Reply { send } => {
                self.note_arrival(send, network_link, Flow::Replies);
            }
            SessionOutput::Acked { .. } => {}
            SessionOutput::Opened { stream, is_long } => self.on_opened(inward, stream, is_long),
            SessionOutput::Data {
                stream,
                bytes,
                cost,
            } => self.on_data(network_link, stream, &bytes, cost),
            SessionOutput::Ended {
                stream,
                is_complete,
            } => self.on_ended(network_link, stream, is_complete),
            SessionOutput::Room => self.endpoint.is_send_due = true,
        }
    }

    fn note_arrival(
        &mut self,
        send: Option<(u64, bool)>,
        network_link: NetworkLink,
        flow: impl Fn(Priority) -> Flow,
    ) {
        let Some((id, is_whole)) = send else {
            return;
        };
        let flow = flow(class_of(id));
        verify!(self: arrives_once.arrived(id, network_link, flow, is_whole));
    }

    /// Consumes a message or request at once, or queues it if the reader of its class is slow.
    fn receive(
        &mut self,
        network_link: NetworkLink,
        class: Priority,
        cost: usize,
        request: Option<u64>,
    ) {
        let inbox = &mut self.endpoint.inboxes[class.index()];
        if !inbox.is_slow(self.now) && self.random.chance(self.spec.slow_permille) {
            inbox.closed_until = self.now + self.random.within(STOPS_NS);
            self.marks.hit(Mark::ReaderStopped);
            let flow = Flow::Plain(class);
            self.checkers.slow_reader_alone.slowed(network_link, flow);
        }
        let inbox = &mut self.endpoint.inboxes[class.index()];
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
        let len = self.random.within(sends::ID_BYTES as u64..=REPLY_BYTES);
        let (reply, len) = (self.number(class), usize::try_from(len).unwrap_or(0));
        self.checkers.sends_end.begun(reply, self.me, self.now, 0);
        self.checkers.arrives_once.sent(reply);
        self.endpoint.replies.push_back((reply, request, len));
        self.endpoint.is_send_due = true;
    }

    /// Lets the readers consume queued messages and stream data.
    pub(super) fn read(&mut self) {
        for class in Priority::ALL {
            let inbox = &mut self.endpoint.inboxes[class.index()];
            if self.now < inbox.closed_until {
                continue;
            }
            for (cost, request) in std::mem::take(&mut inbox.items) {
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
        let count = pieces.min(incoming.unread.len());
        for cost in incoming.unread.drain(..count) {
            self.traffic
                .session
                .consume_stream(self.local, stream, cost);
        }
        if incoming.is_ended && incoming.unread.is_empty() {
            self.endpoint.incoming.remove(&stream);
        }
    }

    fn on_opened(&mut self, inward: Direction, stream: u16, is_long: bool) {
        let written = self.checkers.arrives_once.take_opened(inward, stream);
        let written = written.map(|written| (written.id, written.len));
        let pace = match self.random.chance(self.spec.slow_permille) {
            false => Pace::Prompt,
            // A long message is accepted whole or refused at once.
            true if is_long => Pace::Refuses(0),
            true => match self.random.below(3) {
                0 => Pace::Slow,
                1 => Pace::Late(self.now + self.random.within(LATE_NS)),
                _ => Pace::Refuses(usize::try_from(self.random.below(REFUSED_BYTES)).unwrap_or(0)),
            },
        };
        if let (Some((id, _)), true) = (written, pace != Pace::Prompt) {
            self.checkers.slow_reader_alone.excused(id);
        }
        let incoming = Incoming {
            written,
            arrived: 0,
            pace,
            unread: std::collections::VecDeque::new(),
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

    fn on_data(&mut self, network_link: NetworkLink, stream: u16, bytes: &[u8], cost: usize) {
        let Some(incoming) = self.endpoint.incoming.get_mut(&stream) else {
            return self
                .traffic
                .session
                .consume_stream(self.local, stream, cost);
        };
        let at = incoming.arrived;
        incoming.arrived += bytes.len();
        incoming.unread.push_back(cost);
        let (pace, arrived, written) = (incoming.pace, incoming.arrived, incoming.written);
        if let Some((id, len)) = written
            && (arrived > len || !sends::are_bytes(id, at, bytes))
        {
            let flow = Flow::Stream(stream);
            verify!(self: arrives_once.arrived(id, network_link, flow, false));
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
        self.traffic.session.refuse_stream(self.local, stream);
        let incoming = self.endpoint.incoming.remove(&stream);
        for cost in incoming.into_iter().flat_map(|incoming| incoming.unread) {
            self.traffic
                .session
                .consume_stream(self.local, stream, cost);
        }
    }

    fn on_ended(&mut self, network_link: NetworkLink, stream: u16, is_complete: bool) {
        let Some(incoming) = self.endpoint.incoming.get_mut(&stream) else {
            return;
        };
        incoming.is_ended = true;
        let (arrived, written) = (incoming.arrived, incoming.written);
        let is_read = incoming.unread.is_empty();
        if let Some((id, len)) = written.filter(|_| is_complete) {
            let (flow, is_whole) = (Flow::Stream(stream), arrived == len);
            verify!(self: arrives_once.arrived(id, network_link, flow, is_whole));
        }
        if is_read {
            self.endpoint.incoming.remove(&stream);
        }
    }
}
