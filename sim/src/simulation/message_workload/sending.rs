//! The sending side of an endpoint.

use std::mem;

use quorate_core::transport::{Outgoing as Frame, Priority, Reply, SubmitError};

use super::endpoint::{Outgoing, QueuedSend, Waiter};
use super::{EndpointContext, class_of};
use crate::checkers::arrives_once::Written;
use crate::checkers::sends_end::Outcome;
use crate::sends::{self, Kind};
use std::time::Duration;

/// A new stream waits this long for queue space.
const ROOM_NS: u64 = 10_000_000_000;
/// The deadlines of requests.
const DEADLINE_NS: std::ops::RangeInclusive<u64> = 300_000_000..=6_000_000_000;
/// A stream is written in chunks of this size.
const PIECE_BYTES: usize = 16 * 1024;

impl EndpointContext<'_> {
    /// Submits waiting sends, replies and stream data while there is queue space.
    pub(super) fn send_pending(&mut self) {
        self.endpoint.is_send_due = false;
        self.send_replies();
        self.send_waiting();
        self.write_streams();
    }

    /// Submits waiting sends, in order within each class. Streams have an order of their own.
    fn send_waiting(&mut self) {
        let mut is_full = [false; Priority::ALL.len() + 1];
        for queued_send in mem::take(&mut self.endpoint.waiting) {
            let is_stream = matches!(queued_send.choice.kind, Kind::Stream | Kind::Long);
            let queue = match is_stream {
                true => Priority::ALL.len(),
                false => queued_send.choice.class.index(),
            };
            let submitted = match is_full[queue] {
                true => Err(SubmitError::Full),
                false => self.submit(&queued_send),
            };
            let has_time = match is_stream {
                true => self.now < queued_send.since + ROOM_NS,
                false => !self.traffic.is_stuck(queued_send.choice.class),
            };
            if submitted == Err(SubmitError::Full) && has_time {
                is_full[queue] = true;
                self.endpoint.waiting.push_back(queued_send);
                continue;
            }
            self.senders[queued_send.sender].waiting -= 1;
            if let Err(error) = submitted {
                self.end(queued_send.id, outcome(error));
            }
        }
    }

    fn submit(&mut self, queued_send: &QueuedSend) -> Result<(), SubmitError> {
        let QueuedSend { id, choice, .. } = *queued_send;
        match choice.kind {
            Kind::Message | Kind::Broadcast => {
                let len = choice.len.min(self.traffic.session.plain_bytes_max());
                let body = &sends::body(id, len);
                let deadline = None;
                let number = self.submit_frame(choice.class, Frame::Message { body, deadline })?;
                let direction = self.direction();
                let checkers = &mut self.checkers.link_delivers;
                let checker = checkers.entry(direction).or_default();
                checker.submitted(None, choice.class, number);
                self.await_delivery(number, Waiter::Sender(id));
            }
            Kind::Request => {
                let len = choice.len.min(self.traffic.session.plain_bytes_max());
                let body = &sends::body(id, len);
                let left = self.random.within(DEADLINE_NS);
                let deadline = self.local + Duration::from_nanos(left);
                let waiter = Waiter::Sender(id);
                let before = self.traffic.session.waiting_bytes(choice.class);
                let (request, number) =
                    (self.traffic).request(self.local, choice.class, deadline, body, waiter)?;
                self.check_room(choice.class, before, false);
                self.check_order(choice.class, number);
                self.await_delivery(number, Waiter::Checkers(id));
                if choice.is_cancelled {
                    self.traffic.forget_request(request);
                    self.end(id, Outcome::Cancelled);
                }
            }
            Kind::Stream | Kind::Long => self.open(id, queued_send)?,
        }
        Ok(())
    }

    fn open(&mut self, id: u64, queued_send: &QueuedSend) -> Result<(), SubmitError> {
        let choice = queued_send.choice;
        let len = choice.len;
        let total = if choice.kind == Kind::Long {
            len as u64
        } else {
            0
        };
        let stream = self
            .traffic
            .session
            .open_stream(self.local, choice.class, total)?;
        let written = Written { id, len };
        let direction = self.direction();
        let checker = &mut self.checkers.arrives_once;
        checker.opened(direction, stream, written);
        let gives_up_at = choice.is_cancelled.then(|| self.random.index(len));
        let outgoing = Outgoing {
            id,
            len,
            written: 0,
            gives_up_at,
        };
        self.endpoint.outgoing.insert(stream, outgoing);
        Ok(())
    }

    fn direction(&self) -> crate::simulation::Direction {
        let (from, boot, to) = self.network_link;
        (from, boot, to, self.traffic.session.id())
    }

    fn submit_frame(&mut self, class: Priority, frame: Frame<'_>) -> Result<u64, SubmitError> {
        let before = self.traffic.session.waiting_bytes(class);
        let number = self.traffic.submit(self.local, class, frame)?;
        self.check_room(class, before, false);
        self.check_order(class, number);
        Ok(number)
    }

    fn check_order(&mut self, class: Priority, number: u64) {
        if class == Priority::Critical {
            let (from, _, to) = self.network_link;
            let checker = self.checkers.critical_first.entry((from, to)).or_default();
            checker.submitted(number);
        }
    }

    fn check_room(&mut self, class: Priority, before: usize, is_reply: bool) {
        let after = self.traffic.session.waiting_bytes(class);
        verify!(self: link_memory_bounded::accepted(before, after, is_reply, self.config));
    }

    fn await_delivery(&mut self, number: u64, waiter: Waiter) {
        let (Waiter::Sender(id) | Waiter::Checkers(id)) = waiter;
        self.traffic.await_delivery(class_of(id), number, waiter);
    }

    fn send_replies(&mut self) {
        for class in Priority::ALL {
            while let before = self.traffic.session.waiting_bytes(class)
                && let Some(number) = self.traffic.resume_reply(self.local, class)
            {
                self.check_room(class, before, true);
                self.check_order(class, number);
            }
        }
        while let Some((send, id, len)) = self.endpoint.replies.pop_front() {
            let body = sends::body(send, len.min(self.traffic.session.plain_bytes_max()));
            let (class, waiter) = (class_of(send), Some(Waiter::Sender(send)));
            let before = self.traffic.session.waiting_bytes(class);
            let reply = Reply { id, body, waiter };
            match self.traffic.reply(self.local, class, reply) {
                Ok(Some(number)) => {
                    self.check_room(class, before, true);
                    self.check_order(class, number);
                }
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
                Err(SubmitError::Full) => return true,
                Err(error) => {
                    self.end(id, outcome(error));
                    return false;
                }
            }
            self.check_room(class, before, false);
        }
        let ended = match outgoing.gives_up_at {
            None => (self.traffic).finish_stream(self.local, stream, Waiter::Sender(id)),
            Some(_) => {
                self.end(id, Outcome::Cancelled);
                self.traffic
                    .session
                    .end_stream(self.local, stream, false)
                    .map(drop)
            }
        };
        if let Err(error) = ended {
            self.end(id, outcome(error));
        }
        false
    }

    /// Reports an outcome to the checkers, and ends the send if its sender waits for this.
    pub(super) fn ended(&mut self, waiter: Waiter, outcome: Outcome) {
        let (Waiter::Sender(id) | Waiter::Checkers(id)) = waiter;
        if outcome == Outcome::Delivered {
            verify!(self: arrives_once.acknowledged(id));
        } else if outcome == Outcome::Undelivered {
            verify!(self: arrives_once.undelivered(id));
        }
        if let Waiter::Sender(id) = waiter {
            self.end(id, outcome);
        }
    }

    /// Ends a stream that the other end has refused.
    pub(super) fn on_refused(&mut self, stream: u16) {
        if let Some(outgoing) = self.endpoint.outgoing.remove(&stream) {
            let _over_already = self.traffic.session.end_stream(self.local, stream, false);
            self.end(outgoing.id, Outcome::Refused);
        }
    }

    /// Drops the streams and replies of a lost session. Their outcome is unknown.
    pub(super) fn on_session_lost(&mut self) {
        let endpoint = &mut *self.endpoint;
        let outgoing = mem::take(&mut endpoint.outgoing).into_values();
        let mut lost: Vec<u64> = outgoing.map(|it| it.id).collect();
        endpoint.incoming.clear();
        // Requests of the session that is over get no reply in the next one.
        lost.extend(mem::take(&mut endpoint.replies).into_iter().map(|it| it.0));
        for (_, request) in endpoint
            .inboxes
            .iter_mut()
            .flat_map(|inbox| &mut inbox.items)
        {
            *request = None;
        }
        for id in lost {
            self.end(id, Outcome::Unknown);
        }
        self.checkers.arrives_once.lost(self.network_link);
        let (from, _, to) = self.network_link;
        self.checkers.critical_first.remove(&(from, to));
    }
}

/// The outcome of a send that could not be submitted.
fn outcome(error: SubmitError) -> Outcome {
    match error {
        SubmitError::Full | SubmitError::TooLarge { .. } => Outcome::Full,
        SubmitError::TooManyStreams { .. } => Outcome::TooManyStreams,
        SubmitError::NoStream => Outcome::Refused,
        SubmitError::Closed => Outcome::Unreachable,
    }
}
