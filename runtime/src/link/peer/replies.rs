//! Replies of the host, and the quota that they count against.

use std::sync::Arc;

use quorate_core::transport::{Priority, Reply, SubmitError, WAITING_REPLY_BYTES_MAX};

use super::Peer;
use crate::inbox::usage::{Charge, FRAME_BYTES, Quota};
use crate::link::reassembly::SessionGeneration;
use crate::link::requests::{Answered, Waiter};

impl Peer {
    /// Whether replies count against the requester's quota. The session's queues and its congestion
    /// window bound the replies without a quota. But `Critical` has no such window, and an operator
    /// or a client has as many sessions as connections.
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
    /// [`SubmitError::Closed`] when the session of that generation has ended, and
    /// [`SubmitError::Full`] when too many replies wait.
    pub(crate) fn send_reply(
        &self,
        generation: SessionGeneration,
        priority: Priority,
        id: u64,
        body: Vec<u8>,
    ) -> Result<(), SubmitError> {
        let has_quota = self.has_quota(priority);
        let send = |body: Vec<u8>| {
            let charge = || Charge::new(&self.usage, Quota::Replies, body.len() + FRAME_BYTES);
            let waiter = has_quota.then(charge).map(Waiter::Acknowledgement);
            let (now, reply) = (self.now(), Reply { id, body, waiter });
            let mut state = self.lock_of(generation)?;
            state.traffic.reply(now, priority, reply)?;
            self.submitted(state);
            Ok(())
        };
        // Requests that were accepted within the quota get their replies up to twice the quota.
        let is_beyond =
            |times| has_quota && self.usage.replies_beyond(times) > WAITING_REPLY_BYTES_MAX;
        if !is_beyond(2) {
            return send(body).inspect_err(|_| {
                let _times_out = send(Answered::Unanswered.to_body());
            });
        }
        // Up to three times the quota, a one-byte reply saves the requester its timeout.
        if !is_beyond(3) {
            let short = match body == Answered::Busy.to_body() {
                true => body,
                false => Answered::Unanswered.to_body(),
            };
            send(short)?;
        }
        Err(SubmitError::Full)
    }

    /// Returns a check of whether the peer has acknowledged all that was queued for it so far,
    /// including the replies that wait for room. It also passes once the peer is disconnected.
    pub(crate) fn flush_check(self: Arc<Self>) -> impl FnMut() -> bool + Send {
        let (generation, mut last) = (self.session_generation(), None);
        move || {
            let state = self.lock_of(generation).ok();
            let Some(state) = state.filter(|it| it.traffic.is_connected()) else {
                return true;
            };
            let session = &state.traffic.session;
            if last.is_none() && !state.traffic.has_waiting_replies() {
                last = Some(Priority::ALL.map(|class| (class, session.queued(class))));
            }
            last.is_some_and(|last| last.iter().all(|it| session.acked(it.0) >= it.1))
        }
    }

    /// Queues the waiting replies for which there is room now.
    pub(crate) fn resume_replies(&self) {
        let (now, mut state) = (self.now(), self.lock());
        for priority in Priority::ALL {
            while state.traffic.resume_reply(now, priority).is_some() {}
        }
        self.submitted(state);
    }
}
