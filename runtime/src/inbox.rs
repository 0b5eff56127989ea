//! The inbox: the messages that have arrived for the host, in order.
//!
//! Flow control bounds most messages: their sender gets new credit as the host takes them out. Long
//! messages and this node's messages to itself share one memory budget, the *shared room*. No
//! sender can shut the others out of it: each may hold as much as it leaves free. Of 256 MiB one
//! sender holds up to 128, the next up to 64, and so on. The queue of streams that wait for the
//! host is shared by the same rule.
//!
//! A sender is the holder of one certificate: a node, an operator or a client, over all its
//! connections.
//!
//! The messages of one socket read are enqueued as a batch, and credit is returned once for each
//! batch that the host takes, so neither has a cost per message.

pub(crate) mod usage;

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::poll_fn;
use std::mem::{replace, take};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard, Weak};
use std::task::{Context, Poll, ready};

use async_channel::Sender;
use event_listener::{Event, EventListener};
use futures_lite::stream::unfold;
use futures_lite::{Stream, StreamExt};
use quorate_core::transport::{Config, Priority};

use self::usage::{Reserved, SharedRoom, Usage};
use crate::error::Error;
use crate::holder::Holder;
use crate::link::peer::Peer;
use crate::link::reassembly::SessionGeneration;
use crate::link::requests::Answered;
use crate::message::{Incoming, Reply, Serving};
use crate::runtime::{Clock, Runtime};
use crate::stream::IncomingStream;
use crate::sync::Mutex;
use crate::yielding::{WakeLater, YieldCounter};

/// Size of the shared room, in messages of `transport.message_bytes_max`.
const SHARED_MESSAGES: usize = 4;
/// Streams that may wait for the host.
const STREAMS_MAX: usize = 1024;
/// The queue does not shrink below this many messages.
const CAPACITY_KEPT: usize = 8192;

/// Receives the messages, requests and streams sent to this node's host. Also implements `Stream`,
/// for messages and requests. Clones share one queue: each message goes to one of them.
///
/// A message wakes all clones that wait as a `Stream`, and only one that waits in
/// [`next`](Self::next). So use that method in a pool of many workers. Do not keep its future
/// without polling it: it may be the one that is woken.
#[derive(Debug)]
pub struct Messages {
    all: Arc<Receivers>,
    /// The listener that it waits on when it is polled as a stream.
    arrived: Option<EventListener>,
}

impl Clone for Messages {
    fn clone(&self) -> Messages {
        let all = self.all.clone();
        Messages { all, arrived: None }
    }
}

#[derive(Debug)]
struct Receivers {
    queue: Arc<Queue>,
}

/// Drops the unread messages: no receiver is left, and they keep their senders alive.
impl Drop for Receivers {
    fn drop(&mut self) {
        let mut held = self.queue.lock();
        held.is_closed = true;
        let unread = (take(&mut held.messages), take(&mut held.runs));
        let unaccepted = take(&mut held.streams);
        drop(held);
        // Requests and streams are refused now, which takes the locks of their senders.
        drop((unread, unaccepted));
    }
}

/// The sending end of [`Messages`].
#[derive(Clone, Debug)]
pub(crate) struct Inbox {
    queue: Arc<Queue>,
    serving: Arc<Serving>,
}

/// Messages that wait for the host.
struct Queue {
    room: Arc<SharedRoom>,
    /// For the [`Usage`] of each sender.
    config: Config,
    held: Mutex<Held>,
    /// Wakes one waiting host for each message.
    arrived: Event,
    /// Wakes all receivers that wait as a `Stream`: one that is no longer polled would otherwise
    /// swallow the wake-up.
    streams_arrived: Event,
    /// Wakes all that wait for an [`IncomingStream`].
    opened: Event,
    /// Makes the tasks that take messages yield.
    yield_counter: YieldCounter,
    clock: Clock,
}

impl fmt::Debug for Queue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Queue").finish_non_exhaustive()
    }
}

#[derive(Debug, Default)]
struct Held {
    messages: VecDeque<Incoming>,
    /// The senders whose credit the messages use. The runs cover all messages, in order.
    runs: VecDeque<Run>,
    /// The streams that the host has not accepted.
    streams: VecDeque<IncomingStream>,
    /// The usage of senders that are connected or have messages here.
    usages: BTreeMap<Holder, Weak<Usage>>,
    /// The usage of this node's messages to itself.
    own: Usage,
    is_closed: bool,
}

/// Consecutive messages from one session of one sender.
#[derive(Debug)]
struct Run {
    from: Option<Arc<Peer>>,
    session: Option<SessionGeneration>,
    messages: usize,
}

impl Run {
    fn is_of(&self, peer: Option<&Arc<Peer>>) -> bool {
        self.from.as_ref().map(Arc::as_ptr) == peer.map(Arc::as_ptr)
            && self.session == peer.map(|it| it.delivering())
    }
}

/// Credit to be given back.
struct Due {
    to: Arc<Peer>,
    costs: [usize; Priority::ALL.len()],
}

impl Due {
    /// Takes the peer's lock, so the queue's must be free.
    fn give(self) {
        for (priority, cost) in Priority::ALL.into_iter().zip(self.costs) {
            if cost > 0 {
                self.to.took(priority, cost);
            }
        }
    }
}

impl Held {
    /// Moves the first messages to `buffer`, at most `limit` and of one run.
    fn take(&mut self, room: &SharedRoom, limit: usize, buffer: &mut Vec<Incoming>) -> Option<Due> {
        let count = self.runs.front()?.messages.min(limit);
        let first = buffer.len();
        // Unlike `drain`, a range has a length that `Vec` trusts, which saves a copy of each.
        buffer.extend((0..count).map(|_| match self.messages.pop_front() {
            Some(message) => message,
            None => unreachable!("a run counts only messages that are queued"),
        }));
        self.release(room, &buffer[first..])
    }

    /// Releases the memory and credit of messages of the first run, now that they have left the
    /// queue.
    #[inline]
    fn release(&mut self, room: &SharedRoom, taken: &[Incoming]) -> Option<Due> {
        let run = self.runs.front_mut()?;
        let (mut costs, mut shared) = ([0; Priority::ALL.len()], 0);
        for incoming in taken {
            shared += incoming.shared_bytes();
            costs[incoming.priority.index()] += incoming.cost();
        }
        let usage = run.from.as_deref().map_or(&self.own, |from| from.usage());
        usage.subtract(costs.iter().sum());
        room.give_back(usage, shared);
        run.messages -= taken.len();
        let session = run.session;
        let from = if run.messages == 0 {
            self.runs.pop_front()?.from
        } else {
            run.from.clone()
        };
        let to = from?;
        if session != Some(to.delivering()) {
            // These bytes belong to an earlier session. With full credit for them, each lost
            // session would add a window to the backlog of a slow host; with none, senders give up.
            costs = costs.map(|it| it / 2);
        }
        Some(Due { to, costs })
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, Held> {
        self.held.lock()
    }

    fn poll_proceed(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.yield_counter.poll_proceed(cx, &*self.clock)
    }

    /// Takes the first message. An error means that none will come.
    fn pop(&self) -> Result<Option<Incoming>, ()> {
        let mut held = self.lock();
        let Some(incoming) = held.messages.pop_front() else {
            return if held.is_closed { Err(()) } else { Ok(None) };
        };
        let due = held.release(&self.room, std::slice::from_ref(&incoming));
        drop(held);
        if let Some(due) = due {
            due.give();
        }
        Ok(Some(incoming))
    }

    /// Moves the first messages to `buffer`.
    fn pop_many(&self, buffer: &mut Vec<Incoming>, limit: usize) -> Result<Option<usize>, ()> {
        let mut held = self.lock();
        let count = held.messages.len().min(limit);
        if count == 0 {
            return if held.is_closed { Err(()) } else { Ok(None) };
        }
        let all = buffer.len() + count;
        let mut dues = Vec::new();
        buffer.reserve(count);
        while buffer.len() < all {
            let left = all - buffer.len();
            dues.extend(held.take(&self.room, left, buffer));
        }
        drop(held);
        dues.into_iter().for_each(Due::give);
        self.yield_counter.add(count - 1);
        Ok(Some(count))
    }

    /// Takes the first stream. An error means that none will come.
    fn pop_stream(&self) -> Result<Option<IncomingStream>, ()> {
        let mut held = self.lock();
        let Some(stream) = held.streams.pop_front() else {
            return if held.is_closed { Err(()) } else { Ok(None) };
        };
        stream.usage().streams.fetch_sub(1, Ordering::Relaxed);
        Ok(Some(stream))
    }

    /// Waits until `try_pop` returns a value. Returns `None` when nothing more will arrive.
    async fn wait<T>(
        &self,
        event: &Event,
        mut try_pop: impl FnMut(&Queue) -> Result<Option<T>, ()>,
    ) -> Option<T> {
        poll_fn(|cx| self.poll_proceed(cx)).await;
        loop {
            if let Some(found) = try_pop(self).ok()? {
                return Some(found);
            }
            let arrived = event.listen();
            if let Some(found) = try_pop(self).ok()? {
                return Some(found);
            }
            arrived.await;
        }
    }
}

impl Messages {
    /// Waits for the next message or request. Returns `None` once the node has stopped and the
    /// queue is empty. If the future is dropped, no message is lost.
    pub async fn next(&self) -> Option<Incoming> {
        let queue = &self.all.queue;
        queue.wait(&queue.arrived, Queue::pop).await
    }

    /// Waits for messages, appends up to `limit` of them to `buffer`, and returns how many. Returns
    /// 0 once the node has stopped and the queue is empty, or if `limit` is 0. Under load this is
    /// cheaper than taking messages one by one. If the future is dropped, no message is lost.
    pub async fn next_many(&self, buffer: &mut Vec<Incoming>, limit: usize) -> usize {
        if limit == 0 {
            return 0;
        }
        let try_pop = |queue: &Queue| queue.pop_many(buffer, limit);
        let queue = &self.all.queue;
        queue.wait(&queue.arrived, try_pop).await.unwrap_or(0)
    }

    /// Returns the next message if one is queued, without waiting.
    #[must_use]
    pub fn try_next(&self) -> Option<Incoming> {
        let queue = &self.all.queue;
        queue.pop().ok()?.inspect(|_| queue.yield_counter.add(1))
    }

    /// Waits for the next stream that another host opens. Returns `None` once the node has stopped.
    /// If the future is dropped, no stream is lost.
    pub async fn next_stream(&self) -> Option<IncomingStream> {
        self.streams().next().await
    }

    /// Yields the streams that other hosts open, until the node is stopped. Each goes to one
    /// receiver.
    pub fn streams(&self) -> impl Stream<Item = IncomingStream> + Send + Sync + Unpin + use<> {
        let next = |all: Arc<Receivers>| async move {
            let stream = all.queue.wait(&all.queue.opened, Queue::pop_stream).await?;
            Some((stream, all))
        };
        Box::pin(unfold(self.all.clone(), next).fuse())
    }
}

impl Stream for Messages {
    type Item = Incoming;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Incoming>> {
        ready!(self.all.queue.poll_proceed(cx));
        loop {
            if let Some(next) = self.all.queue.pop().transpose() {
                return Poll::Ready(next.ok());
            }
            match &mut self.arrived {
                None => self.arrived = Some(self.all.queue.streams_arrived.listen()),
                Some(arrived) => {
                    ready!(Pin::new(arrived).poll(cx));
                    self.arrived = None;
                }
            }
        }
    }
}

pub(crate) fn inbox<S: Runtime>(config: &Config, runtime: S) -> (Inbox, Messages) {
    with_clock(config, Arc::new(move || runtime.now()), S::wake_later)
}

fn with_clock(config: &Config, clock: Clock, wake_later: WakeLater) -> (Inbox, Messages) {
    let queue = Arc::new(Queue {
        room: SharedRoom::new(config.message_bytes_max.saturating_mul(SHARED_MESSAGES)),
        config: config.clone(),
        held: Mutex::default(),
        arrived: Event::new(),
        streams_arrived: Event::new(),
        opened: Event::new(),
        yield_counter: YieldCounter::new(wake_later),
        clock,
    });
    let inbox = Inbox {
        queue: queue.clone(),
        serving: Arc::default(),
    };
    let all = Arc::new(Receivers { queue });
    (inbox, Messages { all, arrived: None })
}

impl Inbox {
    /// The host's load: its pending requests and how busy it is.
    pub(crate) fn serving(&self) -> &Arc<Serving> {
        &self.serving
    }

    /// Tasks that send to their own node count here, too.
    pub(crate) fn yield_counter(&self) -> &YieldCounter {
        &self.queue.yield_counter
    }

    /// Returns the memory accounting of a sender.
    pub(crate) fn usage(&self, sender: Holder) -> Arc<Usage> {
        let mut held = self.queue.lock();
        held.usages.retain(|_, usage| usage.strong_count() > 0);
        if let Some(usage) = held.usages.get(&sender).and_then(Weak::upgrade) {
            return usage;
        }
        let usage = Arc::new(Usage::new(&self.queue.config));
        held.usages.insert(sender, Arc::downgrade(&usage));
        usage
    }

    /// Refuses a message that is longer than any message may be.
    pub(crate) fn check_len(&self, message: &[u8]) -> Result<(), Error> {
        let (len, max) = (message.len(), self.queue.config.message_bytes_max);
        match len > max {
            true => Err(Error::TooLarge { len, max }),
            false => Ok(()),
        }
    }

    /// Refuses what is too long for one piece, as a connection to another node would.
    pub(crate) fn check_plain_len(&self, message: &[u8]) -> Result<(), Error> {
        let config = &self.queue.config;
        let max = config.message_bytes_max.min(config.credit_bytes / 4);
        match message.len() {
            len if len > max => Err(Error::TooLarge { len, max }),
            _ => Ok(()),
        }
    }

    /// The reply to a request of this node to itself. It has the same limit as any other.
    pub(crate) fn reply_to_self(&self, answer: Sender<Answered>) -> Reply {
        let bytes_max = self.queue.config.message_bytes_max;
        Reply::to_self(self.serving().clone(), answer, bytes_max)
    }

    /// Enqueues a message of this node to itself. Returns it if the inbox is full or closed.
    #[allow(clippy::result_large_err)] // The caller tries again with it.
    pub(crate) fn offer(&self, incoming: Incoming) -> Result<(), Incoming> {
        if !self.has_room(&self.queue.lock().own, incoming.shared_bytes()) {
            return Err(incoming);
        }
        let mut one = vec![incoming];
        self.put(None, &mut one);
        one.pop().map_or(Ok(()), Err)
    }

    /// Enqueues messages that a sender had credit or room for. Leaves them in `incoming` if the
    /// inbox is closed.
    pub(crate) fn put(&self, from: Option<&Arc<Peer>>, incoming: &mut Vec<Incoming>) {
        let count = incoming.len();
        if count == 0 {
            return;
        }
        let mut held = self.queue.lock();
        if held.is_closed {
            return;
        }
        let (mut cost, mut shared) = (0, 0);
        for incoming in &*incoming {
            cost += incoming.cost();
            shared += incoming.shared_bytes();
        }
        let usage = from.map_or(&held.own, |from| from.usage());
        usage.add(cost);
        self.queue.room.take(usage, shared);
        // A host that keeps up leaves the queue empty, and then the two buffers change places. A
        // connection must not keep a buffer that is much larger than its batches.
        if held.messages.is_empty() && held.messages.capacity() <= 4 * count {
            let empty = replace(&mut held.messages, take(incoming).into());
            *incoming = empty.into();
        } else {
            // One by one: `VecDeque::append`, a single `memcpy`, was measured to be slower.
            held.messages.extend(incoming.drain(..));
        }
        match held.runs.back_mut() {
            Some(run) if run.is_of(from) => run.messages += count,
            Some(_) | None => held.runs.push_back(Run {
                from: from.cloned(),
                session: from.map(|it| it.delivering()),
                messages: count,
            }),
        }
        drop(held);
        self.queue.arrived.notify_additional(count);
        self.queue.streams_arrived.notify(usize::MAX);
    }

    /// Hands a stream to the host; false when too many wait.
    pub(crate) fn put_stream(&self, stream: IncomingStream) -> bool {
        let (mut held, own) = (self.queue.lock(), &stream.usage().streams);
        let free = STREAMS_MAX.saturating_sub(held.streams.len());
        if held.is_closed || own.load(Ordering::Relaxed) + 1 >= free {
            // It is refused by the caller, who holds the peer's lock.
            stream.forget();
            return false;
        }
        own.fetch_add(1, Ordering::Relaxed);
        held.streams.push_back(stream);
        drop(held);
        self.queue.opened.notify(usize::MAX);
        true
    }

    /// Drops some of the streams that the host has not accepted, without notifying their writers.
    pub(crate) fn discard_streams(&self, is_discarded: impl Fn(&IncomingStream) -> bool) {
        let mut held = self.queue.lock();
        for stream in take(&mut held.streams) {
            if is_discarded(&stream) {
                stream.usage().streams.fetch_sub(1, Ordering::Relaxed);
                stream.forget();
            } else {
                held.streams.push_back(stream);
            }
        }
    }

    /// Whether the shared room has `len` bytes left for a sender.
    pub(crate) fn has_room(&self, usage: &Usage, len: usize) -> bool {
        self.queue.room.has(usage, len)
    }

    /// Reserves room for a long message.
    pub(crate) fn reserve(&self, usage: &Arc<Usage>, len: usize) -> Option<Reserved> {
        self.queue.room.reserve(usage, len)
    }

    /// Frees the queue's spare capacity after a backlog. It is called periodically, so that a queue
    /// that often fills and empties is not reallocated each time.
    pub(crate) fn shrink(&self) {
        let Held { messages, runs, .. } = &mut *self.queue.lock();
        messages.shrink_to(CAPACITY_KEPT.max(4 * messages.len()));
        runs.shrink_to(CAPACITY_KEPT.max(4 * runs.len()));
    }

    pub(crate) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.queue.arrived.notify(usize::MAX);
        self.queue.streams_arrived.notify(usize::MAX);
        self.queue.opened.notify(usize::MAX);
    }
}

#[cfg(test)]
pub(crate) fn test_inbox(config: &Config) -> (Inbox, Messages) {
    with_clock(config, Arc::new(Default::default), |cx| {
        cx.waker().wake_by_ref()
    })
}

#[cfg(test)]
mod tests {
    use quorate_core::id::{ClusterId, HolderName, NodeId};
    use quorate_core::node;
    use quorate_core::payload::Payload;
    use quorate_core::time::Time;

    use super::usage::{Charge, Quota};
    use super::*;

    fn message(len: usize) -> Incoming {
        Incoming {
            from: NodeId(1),
            client: None,
            priority: Priority::Normal,
            payload: Payload::from(vec![0; len]),
            deadline: None,
            reply: None,
            cost: 0,
        }
    }

    fn config() -> Config {
        let cluster = ClusterId::new("test").expect("a name");
        let config = node::Config::lan(cluster, NodeId(1), ([127, 0, 0, 1], 1).into());
        Config {
            message_bytes_max: 64,
            ..config.transport
        }
    }

    fn peer(node: u64, inbox: &Inbox) -> Arc<Peer> {
        let clock = Arc::new(|| Time::ZERO);
        let services = crate::services::Services::new(None).into();
        let usage = inbox.usage(Holder::Node(NodeId(node)));
        Peer::new(NodeId(node), None, &config(), clock, usage, services)
    }

    #[test]
    fn queue_shrinks_after_a_backlog_and_keeps_its_messages() {
        let (inbox, messages) = test_inbox(&config());
        inbox.put(None, &mut (0..100_000).map(|_| message(1)).collect());
        (1..100_000).for_each(|_| drop(messages.try_next()));
        inbox.shrink();
        assert!(inbox.queue.lock().messages.capacity() < 2 * CAPACITY_KEPT);
        assert!(messages.try_next().is_some());
    }

    #[test]
    fn no_sender_fills_the_shared_room() {
        let (inbox, messages) = test_inbox(&Config {
            message_bytes_max: 640,
            ..config()
        });
        let [a, b] = [2, 3].map(|node| inbox.usage(Holder::Node(NodeId(node))));
        // Of 2560 bytes, half are for the first, and half of the rest for the next.
        let held = [640, 640, 1].map(|len| inbox.reserve(&a, len));
        let is_held = held.each_ref().map(Option::is_some);
        assert_eq!(is_held, [true, true, false]);
        assert!(inbox.reserve(&b, 641).is_none());
        let other = inbox.reserve(&b, 640);
        assert!(other.is_some() && inbox.reserve(&b, 1).is_none());
        assert!(inbox.offer(message(321)).is_err());
        assert!(inbox.offer(message(320)).is_ok());
        drop((held, other));
        assert_eq!(*inbox.queue.room.lock(), 320);
        futures_lite::future::block_on(messages.next()).expect("there is one");
        assert!(inbox.offer(message(1280)).is_ok(), "all is free again");
    }

    #[test]
    fn short_messages_take_as_much_shared_room_as_memory() {
        let (inbox, messages) = test_inbox(&Config {
            message_bytes_max: 10 * size_of::<Incoming>(),
            ..config()
        });
        let sender = peer(2, &inbox);
        let own_and_empty = || inbox.offer(message(0)).is_ok();
        let over_a_stream = || {
            let has_room = inbox.reserve(sender.usage(), 1).is_some();
            if has_room {
                inbox.put(Some(&sender), &mut vec![message(1)]);
            }
            has_room
        };
        for send in [&own_and_empty as &dyn Fn() -> bool, &over_a_stream] {
            let taken = (0..1000).take_while(|_| send()).count();
            assert!((10..=20).contains(&taken), "{taken}");
            while messages.try_next().is_some() {}
            assert_eq!(*inbox.queue.room.lock(), 0);
        }
    }

    #[test]
    fn usage_is_that_of_all_connections_of_a_sender() {
        let (inbox, messages) = test_inbox(&config());
        let client = Holder::Client(HolderName::new("billing").expect("a name"));
        let [first, second] = [(); 2].map(|()| inbox.usage(client.clone()));
        let bytes_max = config().unread_bytes_max();
        let part = Charge::new(&first, Quota::Parts, bytes_max);
        assert!(!second.is_exhausted());
        let another = Charge::new(&second, Quota::Parts, 1);
        assert!(second.is_exhausted());
        drop((part, another));
        assert!(!second.is_exhausted());

        let a = peer(2, &inbox);
        let all = Incoming {
            cost: u32::try_from(bytes_max + 1).unwrap(),
            ..message(1)
        };
        inbox.put(Some(&a), &mut vec![all]);
        assert!(a.usage().is_exhausted() && !second.is_exhausted());
        drop(a);
        let again = peer(2, &inbox);
        assert!(again.usage().is_exhausted(), "its message still waits");
        assert!(messages.try_next().is_some());
        assert!(!again.usage().is_exhausted());
    }

    #[test]
    fn closed_inbox_yields_its_queued_messages_and_refuses_new_ones() {
        let (inbox, messages) = test_inbox(&Config::LAN);
        let mut two = vec![message(1), message(2)];
        inbox.put(None, &mut two);
        assert!(two.is_empty());
        inbox.close();
        assert!(inbox.offer(message(3)).is_err());
        let mut late = vec![message(4)];
        inbox.put(None, &mut late);
        assert_eq!(late.len(), 1, "it is given back");
        let next = || futures_lite::future::block_on(messages.next());
        let len = || next().map(|incoming| incoming.payload.len());
        assert_eq!([len(), len(), len()], [Some(1), Some(2), None]);
    }

    #[test]
    fn unread_messages_are_dropped_with_the_last_receiver() {
        let (inbox, messages) = test_inbox(&config());
        let sender = peer(2, &inbox);
        inbox.put(Some(&sender), &mut vec![message(1)]);
        let held = Arc::downgrade(&sender);
        drop((inbox, sender));
        assert!(held.upgrade().is_some(), "its message can still be taken");
        drop(messages);
        assert!(held.upgrade().is_none());
    }

    #[test]
    fn credit_is_given_back_at_once_for_messages_in_a_row() {
        let (inbox, _messages) = test_inbox(&config());
        let (a, b) = (peer(2, &inbox), peer(3, &inbox));
        let costing = |costs: &[u32]| {
            let message = |cost: &u32| Incoming {
                cost: *cost,
                ..message(1)
            };
            costs.iter().map(message).collect::<Vec<_>>()
        };
        inbox.put(Some(&a), &mut costing(&[1, 2]));
        inbox.put(Some(&a), &mut costing(&[4, 8]));
        inbox.put(None, &mut costing(&[0]));
        inbox.put(Some(&b), &mut costing(&[16]));
        let take = |limit| {
            let mut taken = Vec::new();
            let due = inbox
                .queue
                .lock()
                .take(&inbox.queue.room, limit, &mut taken);
            (
                taken.len(),
                due.map(|due| (due.to.node().0, due.costs[Priority::Normal.index()])),
            )
        };
        assert_eq!(take(3), (3, Some((2, 7))));
        assert_eq!(take(3), (1, Some((2, 8))));
        assert_eq!(take(3), (1, None));
        assert_eq!(take(3), (1, Some((3, 16))));
        assert_eq!(take(3), (0, None));

        inbox.put(Some(&a), &mut costing(&[8]));
        a.set_delivering(SessionGeneration(1));
        inbox.put(Some(&a), &mut costing(&[2]));
        assert_eq!(take(3), (1, Some((2, 4))), "its session is over");
        assert_eq!(take(3), (1, Some((2, 2))));
    }

    #[test]
    fn next_many_keeps_the_order_and_respects_its_limit() {
        let (inbox, messages) = test_inbox(&config());
        let mut taken = Vec::new();
        let mut take = |limit| {
            let many = messages.next_many(&mut taken, limit);
            futures_lite::future::block_on(many)
        };
        let mut three = vec![message(1), message(2), message(3)];
        inbox.put(None, &mut three);
        assert_eq!([take(0), take(2), take(2)], [0, 2, 1]);
        inbox.put(None, &mut vec![message(4)]);
        inbox.close();
        assert_eq!([take(9), take(9)], [1, 0]);
        let lens = taken.iter().map(|it| it.payload.len());
        assert_eq!(lens.collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert_eq!(*inbox.queue.room.lock(), 0);
    }
}
