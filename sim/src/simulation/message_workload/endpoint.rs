//! What one process has in flight with each of the others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::seed::Random;
use quorate_core::transport::{Priority, WaiterKey};

use crate::sends::Choice;

/// State that all senders and readers share.
pub(in super::super) struct MessageWorkload {
    /// Chooses what senders send and how readers read.
    pub(in super::super) random: Random,
    /// The number of sends so far.
    pub(super) serial: u64,
    /// Violations that are not reported yet, each with the name of its checker.
    pub(super) violations: Vec<(&'static str, String)>,
}

impl MessageWorkload {
    pub(in super::super) fn new(random: Random) -> MessageWorkload {
        MessageWorkload {
            random,
            serial: 0,
            violations: Vec::new(),
        }
    }
}

/// The workload state of one process.
#[derive(Default)]
pub(in super::super) struct ProcessWorkload {
    /// By the host at the other end.
    pub(super) endpoints: BTreeMap<usize, Endpoint>,
    pub(super) senders: Vec<Sender>,
    /// Large sends that have not ended.
    pub(super) large: BTreeSet<u64>,
}

/// A task that makes one send at a time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sender {
    /// How often it has sent.
    pub(super) sends: u64,
    /// How many of its sends wait for queue space. It starts a new one only at 0.
    pub(super) waiting: u32,
}

/// The traffic in flight with one other host.
#[derive(Default)]
pub(super) struct Endpoint {
    /// Sends that wait for queue space.
    pub(super) waiting: VecDeque<QueuedSend>,
    /// Queue space may have freed up, or a new reply waits.
    pub(super) is_send_due: bool,
    /// Streams that are being written.
    pub(super) outgoing: BTreeMap<u16, Outgoing>,
    /// Messages and requests that the reader has not taken, per class.
    pub(super) inboxes: [Inbox; Priority::ALL.len()],
    /// Streams that arrive.
    pub(super) incoming: BTreeMap<u16, Incoming>,
    /// Replies that the reader has made since the last `send_pending`: send id, request id, length.
    pub(super) replies: VecDeque<(u64, u64, usize)>,
    /// When it last dialled because it had no connection.
    pub(super) dialed: u64,
}

/// A send that waits for queue space.
#[derive(Clone, Copy, Debug)]
pub(super) struct QueuedSend {
    pub(super) id: u64,
    pub(super) choice: Choice,
    /// Its key among the waiters, once it has found no room.
    pub(super) waiter: Option<WaiterKey>,
    /// The index of its sender.
    pub(super) sender: usize,
}

/// Who waits for the end of a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// The sender of a message, a reply or a stream.
    Sender(u64),
    /// The sender of a request.
    Requester(u64),
    /// The checkers alone: a request has arrived, and its sender waits for the reply.
    Checkers(u64),
}

impl Waiter {
    /// The id of the send.
    pub(super) fn id(self) -> u64 {
        let (Waiter::Sender(id) | Waiter::Requester(id) | Waiter::Checkers(id)) = self;
        id
    }
}

/// A stream that is being written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outgoing {
    pub(super) id: u64,
    pub(super) len: usize,
    pub(super) written: usize,
    /// The writer gives up after this many bytes.
    pub(super) gives_up_at: Option<usize>,
}

/// The unread messages of one priority class.
#[derive(Clone, Debug, Default)]
pub(super) struct Inbox {
    /// The flow-control cost of each, and its request id if it is a request.
    pub(super) items: VecDeque<(usize, Option<u64>)>,
    /// The reader pauses until this time.
    pub(super) closed_until: u64,
}

impl Inbox {
    pub(super) fn is_slow(&self, now: u64) -> bool {
        now < self.closed_until || !self.items.is_empty()
    }
}

/// How a stream is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// As soon as data arrives.
    Prompt,
    /// A little in each turn.
    Slow,
    /// Not before this time.
    Late(u64),
    /// The reader refuses the stream after this many bytes.
    Refuses(usize),
}

/// A stream that arrives.
#[derive(Clone, Debug)]
pub(super) struct Incoming {
    /// The send id and length, if the checker still has them.
    pub(super) written: Option<(u64, usize)>,
    pub(super) arrived: usize,
    pub(super) pace: Pace,
    /// The flow-control costs of the unread chunks.
    pub(super) unread: VecDeque<usize>,
    pub(super) is_ended: bool,
}
