//! Replies that wait for room in a send queue. A host hands a reply over in one call, so it cannot
//! wait for room as it does with a message.
//!
//! These replies see free room before any sender does, so they take turns with the senders. With a
//! queue of 1 MiB and 5 MiB of waiting replies, 1 MiB of them enters the queue. The remaining
//! replies pause until that 1 MiB has been sent, and senders get the room that appears meanwhile.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::{Outgoing, Priority, SEGMENT_BYTES, Session, SubmitError};
use crate::time::Time;

/// Once more than this many bytes of replies wait for one peer, further replies are refused.
pub const WAITING_REPLY_BYTES_MAX: usize = 16 << 20;
/// Beyond that, a one-byte refusal may still wait if its class has fewer replies than this.
const WAITING_REFUSALS_MAX: usize = 1024;

/// The answer to a request of the peer.
#[derive(Debug)]
pub struct Reply<W> {
    /// The id of the request.
    pub id: u64,
    /// The host's bytes.
    pub body: Vec<u8>,
    /// Learns whether the reply has arrived.
    pub waiter: Option<W>,
}

impl<W> Reply<W> {
    fn outgoing(&self) -> Outgoing<'_> {
        let (id, body) = (self.id, &self.body);
        Outgoing::Reply { id, body }
    }

    fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.body.len()
    }

    /// Replies leave in order, except that a short one does not wait for a long one.
    fn may_pass(&self, earlier: &Reply<W>) -> bool {
        self.body.len() <= SEGMENT_BYTES && earlier.body.len() > SEGMENT_BYTES
    }
}

/// A reply that has entered the send queue: the number that acknowledges it, and its waiter.
pub(super) type Queued<W> = (u64, Option<W>);

/// The waiting replies of one session.
#[derive(Debug)]
pub(super) struct WaitingReplies<W> {
    /// Only the classes in which a reply waits.
    classes: BTreeMap<Priority, Class<W>>,
    held_bytes: usize,
}

#[derive(Debug)]
struct Class<W> {
    replies: VecDeque<Reply<W>>,
    /// Bytes that have entered the send queue in this turn.
    turn_bytes: usize,
    /// The last frame of the previous turn. This turn begins when that frame has left.
    previous_turn: u64,
}

impl<W> WaitingReplies<W> {
    pub(super) fn new() -> WaitingReplies<W> {
        WaitingReplies {
            classes: BTreeMap::new(),
            held_bytes: 0,
        }
    }

    /// Submits a reply to the session, or keeps it and returns `None`.
    pub(super) fn submit(
        &mut self,
        now: Time,
        session: &mut Session,
        priority: Priority,
        reply: Reply<W>,
    ) -> Result<Option<Queued<W>>, SubmitError> {
        session.check_len(reply.outgoing())?;
        let waiting = self.classes.get(&priority).map(|class| &class.replies);
        let first = waiting.and_then(VecDeque::front);
        if first.is_none_or(|first| reply.may_pass(first))
            && let Ok(number) = session.submit(now, priority, reply.outgoing())
        {
            return Ok(Some((number, reply.waiter)));
        }
        let count = waiting.map_or(0, VecDeque::len);
        let may_exceed = reply.body.len() == 1 && count < WAITING_REFUSALS_MAX;
        if self.held_bytes > WAITING_REPLY_BYTES_MAX && !may_exceed {
            return Err(SubmitError::Full);
        }
        self.held_bytes += reply.held_bytes();
        let class = self.classes.entry(priority).or_insert(Class {
            replies: VecDeque::new(),
            turn_bytes: 0,
            previous_turn: 0,
        });
        class.replies.push_back(reply);
        session.has_waiting_replies = true;
        Ok(None)
    }

    /// Submits the first reply of a class, if it fits and the replies have their turn.
    pub(super) fn submit_next(
        &mut self,
        now: Time,
        session: &mut Session,
        priority: Priority,
    ) -> Option<Queued<W>> {
        let class = self.classes.get_mut(&priority)?;
        if session.sent()[priority.index()] < class.previous_turn {
            return None;
        }
        let outgoing = class.replies.front()?.outgoing();
        let number = session.submit(now, priority, outgoing).ok()?;
        let reply = class.replies.pop_front()?;
        self.held_bytes -= reply.held_bytes();
        class.turn_bytes += reply.body.len();
        if class.turn_bytes >= session.config().queue_bytes_max {
            (class.turn_bytes, class.previous_turn) = (0, number);
        }
        if class.replies.is_empty() {
            self.classes.remove(&priority);
            session.has_waiting_replies = !self.classes.is_empty();
        }
        Some((number, reply.waiter))
    }

    pub(super) fn into_waiters(self) -> impl Iterator<Item = W> {
        let replies = self.classes.into_values().flat_map(|class| class.replies);
        replies.filter_map(|reply| reply.waiter)
    }
}
