//! Replies of the host, and those that wait for room. A host hands a reply over in one call, so it
//! cannot wait by itself as it does with a request.

use std::sync::{MutexGuard, PoisonError};

use quorate_core::transport::{Outgoing, Priority, SubmitError};

use super::{Peer, Reply, WaitingReplies};
use crate::inbox::usage::{Charge, FRAME_BYTES, Quota};
use crate::link::reassembly::SessionGeneration;
use crate::link::requests::{Answered, Waiter};

/// No further reply waits behind this many bytes.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// Beyond that, a one-byte refusal may still wait, behind fewer replies than this.
const WAITING_REFUSALS_MAX: usize = 1024;

impl Peer {
    /// Whether replies count against the requester's quota. The session's queues and its congestion
    /// window bound the others. But `Critical` has no such window, and an operator or a client has
    /// as many sessions as connections.
    fn has_quota(&self, priority: Priority) -> bool {
        priority == Priority::Critical || self.external.is_some()
    }

    /// Whether a request is to be refused, because the requester leaves too many replies
    /// unacknowledged.
    pub(crate) fn is_over_quota(&self, priority: Priority) -> bool {
        self.has_quota(priority) && self.usage.replies_beyond(1) > 0
    }

    /// Sends the answer to a request of the other host, as soon as there is room for it.
    ///
    /// # Errors
    /// [`SubmitError::Closed`] when the session of that generation is over, and
    /// [`SubmitError::Full`] when too much waits.
    pub(crate) fn send_reply(
        &self,
        generation: SessionGeneration,
        priority: Priority,
        id: u64,
        body: Vec<u8>,
    ) -> Result<(), SubmitError> {
        let has_quota = self.has_quota(priority);
        let reply = |body: Vec<u8>| Reply {
            generation,
            id,
            charge: has_quota
                .then(|| Charge::new(&self.usage, Quota::Replies, body.len() + FRAME_BYTES)),
            body,
        };
        // Requests that were accepted within the quota get their replies up to twice the quota.
        let is_beyond = |times| has_quota && self.usage.replies_beyond(times) > WAITING_BYTES_MAX;
        if !is_beyond(2) {
            return self.queue_reply(priority, reply(body)).inspect_err(|_| {
                let _times_out = self.queue_reply(priority, reply(Answered::Unanswered.to_body()));
            });
        }
        // Up to three times the quota, a one-byte reply saves the requester its timeout.
        if !is_beyond(3) {
            let short = match body == Answered::Busy.to_body() {
                true => body,
                false => Answered::Unanswered.to_body(),
            };
            self.queue_reply(priority, reply(short))?;
        }
        Err(SubmitError::Full)
    }

    fn queue_reply(&self, priority: Priority, mut reply: Reply) -> Result<(), SubmitError> {
        // Locked before the session is asked: room that is made after its refusal finds the reply.
        let mut replies = self.replies();
        match self.submit_reply(priority, &mut reply) {
            Err(SubmitError::Full) => {}
            sent => return sent,
        }
        let waiting = replies.by_class[priority.index()].len();
        let may_exceed = reply.body.len() == 1 && waiting < WAITING_REFUSALS_MAX;
        if replies.bytes > WAITING_BYTES_MAX && !may_exceed {
            return Err(SubmitError::Full);
        }
        replies.bytes += reply.bytes();
        replies.by_class[priority.index()].push_back(reply);
        Ok(())
    }

    pub(super) fn send_waiting_replies(&self) {
        let mut replies = self.replies();
        let WaitingReplies { by_class, bytes } = &mut *replies;
        for (priority, waiting) in Priority::ALL.into_iter().zip(by_class) {
            while let Some(reply) = waiting.front_mut()
                && self.submit_reply(priority, reply) != Err(SubmitError::Full)
            {
                *bytes -= reply.bytes();
                waiting.pop_front();
            }
        }
    }

    fn submit_reply(&self, priority: Priority, reply: &mut Reply) -> Result<(), SubmitError> {
        let mut state = self.lock_of(reply.generation)?;
        let (id, body, traffic) = (reply.id, &reply.body, &mut state.traffic);
        let outgoing = Outgoing::Reply { id, body };
        let number = traffic.session.submit(self.now(), priority, outgoing)?;
        if let Some(charge) = reply.charge.take() {
            traffic.await_delivery(priority, number, Waiter::Acknowledgement(charge));
        }
        self.submitted(state);
        Ok(())
    }

    fn replies(&self) -> MutexGuard<'_, WaitingReplies> {
        self.replies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
