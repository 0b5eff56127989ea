//! The sending side of an endpoint.

use std::mem;

use quorate_core::transport::{Outgoing as Frame, Priority, Reply, SubmitError, WaiterKey};

use super::endpoint::{Outgoing, Waiter};
use super::{EndpointContext, class_of};
use crate::checkers::arrives_once::Written;
use crate::checkers::sends_end::Outcome;
use crate::sends::{self, Choice, Kind};
use std::time::Duration;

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

    /// Submits waiting sends. Those that find no room become waiters.
    fn send_waiting(&mut self) {
        for mut send in mem::take(&mut self.endpoint.waiting) {
            if !matches!(send.choice.kind, Kind::Stream | Kind::Long) {
                send.choice.len = send.choice.len.min(self.traffic.session.plain_bytes_max());
            }
            let place = send.waiter.unwrap_or(send.choice.class.into());
            let submitted = self.submit(send.id, send.choice, place);
            if submitted == Err(SubmitError::Full) {
                let join = || {
                    self.traffic
                        .enqueue_waiter(send.choice.class, send.choice.len)
                };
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
        match choice.kind {
            Kind::Message | Kind::Broadcast => {
                let body = &sends::body(id, choice.len);
                let deadline = None;
                let number = self.submit_frame(place, Frame::Message { body, deadline })?;
                let direction = self.direction();
                let checkers = &mut self.checkers.link_delivers;
                let checker = checkers.entry(direction).or_default();
                checker.submitted(None, choice.class, number);
                self.await_delivery(number, Waiter::Sender(id));
            }
            Kind::Request => {
                let body = &sends::body(id, choice.len);
                let left = self.random.within(DEADLINE_NS);
                let deadline = self.local + Duration::from_nanos(left);
                let waiter = Waiter::Requester(id);
                let before = self.traffic.session.waiting_bytes(choice.class);
                let (request, number) =
                    (self.traffic).request(self.local, place, deadline, body, waiter)?;
                self.check_room(choice.class, before, false);
                self.check_order(choice.class, number);
                self.await_delivery(number, Waiter::Checkers(id));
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

    fn submit_frame(&mut self, place: WaiterKey, frame: Frame<'_>) -> Result<u64, SubmitError> {
        let class = place.priority();
        let before = self.traffic.session.waiting_bytes(class);
        let number = self.traffic.submit(self.local, place, frame)?;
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
        let id = waiter.id();
        self.traffic
            .await_delivery(self.local, class_of(id), number, waiter);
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
                // The outcome of a stream that is over is on its way to `ended`.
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
    pub(super) fn ended(&mut self, waiter: Waiter, outcome: Outcome) {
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
    pub(super) fn on_session_lost(&mut self) {
        let endpoint = &mut *self.endpoint;
        endpoint.incoming.clear();
        // Requests of the session that is over get no reply in the next one.
        let lost = mem::take(&mut endpoint.replies);
        for (_, request) in endpoint
            .inboxes
            .iter_mut()
            .flat_map(|inbox| &mut inbox.items)
        {
            *request = None;
        }
        for (id, ..) in lost {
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
        SubmitError::Closed | SubmitError::NoConnection => Outcome::Unreachable,
    }
}
