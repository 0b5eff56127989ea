//! Another node, across all connections to it: the session, its waiters, and the open connections.

mod links;
mod replies;
mod sender_wakers;
pub(crate) mod streams;

use std::fmt;
use std::future::poll_fn;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem::DropGuard;
use std::mem::take;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, ready};

use event_listener::{Event, EventListener};
use futures_channel::oneshot::{Receiver, channel};
use quorate_core::id::NodeId;
use quorate_core::time::Time;
use quorate_core::transport::{
    Config, FIRST_WAITERS, Outgoing, Output, Priority, SessionStats, Stall, Stats, SubmitError,
    Traffic, TrafficOutput, WaiterKey,
};

use self::sender_wakers::SenderWakers;
use super::external::External;
use super::reassembly::{Reassembly, SessionGeneration};
use super::requests::{Answered, Confirmation, Waiter};
use super::secure_link::SecureLink;
use crate::inbox::usage::{Charge, Quota, Usage};
use crate::runtime::Clock;
use crate::services::Services;
use crate::sync::Mutex;

/// Copies of a message of up to this length cost less than looking for them.
const SHORT_SERVICE_BYTES: usize = 4096;

/// The state that all connections to one peer share.
pub(crate) struct Peer {
    node: NodeId,
    /// Set if the peer is an operator or a client.
    external: Option<External>,
    clock: Clock,
    services: Arc<Services>,
    usage: Arc<Usage>,
    /// An unread message keeps the peer of a closed connection, and a client can open any number.
    _own_bytes: Charge,
    state: Mutex<PeerState>,
    links: Mutex<Links>,
    /// Wakes the writers: there is something to transmit.
    writable: Event,
    /// Wakes streams and services, to retry submissions that were refused as full.
    room: Event,
    /// The same for the host's messages and requests.
    wakers: SenderWakers,
    /// Wakes the supervisor: the session has an earlier deadline.
    watched: Event,
    taken: [Taken; Priority::ALL.len()],
    taken_step: usize,
    /// The generation of the session that last delivered, to be read without the lock.
    delivering: AtomicU64,
}

/// The connections to a peer.
#[derive(Default)]
struct Links {
    open: Vec<Arc<SecureLink>>,
    /// The statistics of connections that have ended.
    past: Stats,
}

/// Bytes that the host has read, not yet reported to the session.
#[derive(Debug, Default)]
struct Taken(AtomicUsize);

impl Taken {
    /// Adds `cost`. Once the total reaches `step`, takes and returns it.
    fn add(&self, cost: usize, step: usize) -> Option<usize> {
        let before = self.0.fetch_add(cost, Ordering::Relaxed);
        (before + cost >= step).then(|| self.0.swap(0, Ordering::Relaxed))
    }
}

/// The state under the peer's lock.
pub(crate) struct PeerState {
    pub(super) traffic: Traffic<Waiter>,
    pub(super) reassembly: Reassembly,
    /// When the supervisor checks next.
    watched: Option<Time>,
    pub(super) has_room: bool,
    /// The node has ended, so nothing is accepted.
    is_over: bool,
    /// Set at a client, which does not redial. It accepts nothing between two connections.
    needs_connection: bool,
    long_services: Vec<LongService>,
}

/// A long message of a service that the peer may not have acknowledged yet.
struct LongService {
    generation: SessionGeneration,
    /// The number of its last frame.
    number: u64,
    hash: u64,
}

/// The tasks to wake once the lock is released.
pub(super) struct Woken<'a> {
    peer: &'a Peer,
    replies: bool,
    room: bool,
    watched: bool,
}

impl Woken<'_> {
    pub(super) fn wake(self) {
        if self.replies {
            self.peer.resume_replies();
        }
        if self.room {
            self.peer.wake_senders();
        }
        if self.watched {
            self.peer.watched.notify(usize::MAX);
        }
    }
}

impl Peer {
    /// A node, or an operator or a client for one connection.
    pub(crate) fn new(
        node: NodeId,
        external: Option<External>,
        config: &Config,
        clock: Clock,
        usage: Arc<Usage>,
        services: Arc<Services>,
    ) -> Arc<Peer> {
        let state = PeerState {
            traffic: Traffic::new(config.clone()),
            reassembly: Reassembly::default(),
            watched: None,
            has_room: false,
            is_over: false,
            needs_connection: false,
            long_services: Vec::new(),
        };
        let len = external.as_ref().map_or(0, |_| size_of::<Peer>());
        Arc::new(Peer {
            _own_bytes: Charge::new(&usage, Quota::Parts, len),
            node,
            external,
            clock,
            services,
            usage,
            state: Mutex::new(state),
            links: Mutex::default(),
            writable: Event::new(),
            room: Event::new(),
            wakers: SenderWakers::default(),
            watched: Event::new(),
            taken: Default::default(),
            taken_step: config.credit_bytes / 64,
            delivering: AtomicU64::new(0),
        })
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// Returns the operator or client, if the peer is not a node.
    pub(crate) fn external(&self) -> Option<&External> {
        self.external.as_ref()
    }

    pub(crate) fn now(&self) -> Time {
        (self.clock)()
    }

    pub(super) fn services(&self) -> &Services {
        &self.services
    }

    /// The memory that this node uses for the peer's messages.
    pub(crate) fn usage(&self) -> &Arc<Usage> {
        &self.usage
    }

    /// Queues as many of the host's messages as fit. Returns their number, and the confirmation of
    /// the last of them.
    pub(crate) fn send_messages(
        &self,
        mut place: WaiterKey,
        bodies: &[impl AsRef<[u8]>],
    ) -> Result<(usize, Confirmation), SubmitError> {
        let (now, priority) = (self.now(), place.priority());
        let mut state = self.lock_open()?;
        let (mut count, mut last) = (0, 0);
        for body in bodies {
            let (body, deadline) = (body.as_ref(), None);
            let message = Outgoing::Message { body, deadline };
            match state.traffic.submit(now, place, message) {
                Ok(number) => (last, place) = (number, priority.into()),
                Err(error) if count == 0 => return Err(self.refused(state, error)),
                Err(_) => break,
            }
            count += 1;
        }
        let (confirmation, waiter) = Confirmation::new(now, self.node);
        state.traffic.await_delivery(now, priority, last, waiter);
        self.submitted(state);
        Ok((count, confirmation))
    }

    /// Queues a request of the host; the caller waits for the reply until `deadline`.
    pub(crate) fn send_request(
        self: &Arc<Self>,
        now: Time,
        place: WaiterKey,
        deadline: Time,
        body: &[u8],
    ) -> Result<Call, SubmitError> {
        let mut state = self.lock_open()?;
        let (sender, receiver) = channel();
        let waiter = Waiter::Reply(sender);
        let traffic = &mut state.traffic;
        let id = match traffic.request(now, place, deadline, body, waiter) {
            Ok((id, _)) => id,
            Err(error) => return Err(self.refused(state, error)),
        };
        self.submitted(state);
        let peer = self.clone();
        Ok(Call {
            peer,
            id: Some(id),
            receiver,
        })
    }

    /// Queues a message for the other node's services. Services resend lost messages.
    pub(crate) fn send_service(&self, priority: Priority, body: &[u8]) -> Result<(), SubmitError> {
        let mut state = self.lock_open()?;
        let message = Outgoing::Service { body };
        state
            .traffic
            .session
            .submit(self.now(), priority, message)?;
        self.submitted(state);
        Ok(())
    }

    /// Queues a message of a service that retransmits by a timer, unless it is long and an equal
    /// one is still unacknowledged. On a slow link, the copies would leave no room for anything
    /// else.
    pub(crate) fn send_service_once(&self, body: &[u8]) -> Result<(), SubmitError> {
        const CLASS: Priority = Priority::High;
        if body.len() <= SHORT_SERVICE_BYTES {
            return self.send_service(CLASS, body);
        }
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(body);
        let mut state = self.lock_open()?;
        let (generation, acked) = (
            state.reassembly.generation,
            state.traffic.session.acked(CLASS),
        );
        (state.long_services).retain(|it| it.generation == generation && it.number > acked);
        if state.long_services.iter().all(|it| it.hash != hash) {
            let message = Outgoing::Service { body };
            let number = state.traffic.session.submit(self.now(), CLASS, message)?;
            state.long_services.push(LongService {
                generation,
                number,
                hash,
            });
            self.submitted(state);
        }
        Ok(())
    }

    /// Changes whenever a session ends and its pending traffic is lost.
    pub(crate) fn session_generation(&self) -> SessionGeneration {
        self.lock().reassembly.generation
    }

    /// The longest message that both ends allow.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.lock().traffic.session.message_bytes_max()
    }

    /// The longest message or request in one piece.
    pub(crate) fn plain_bytes_max(&self) -> usize {
        self.lock().traffic.session.plain_bytes_max()
    }

    /// The session whose messages currently enter the inbox.
    pub(crate) fn delivering(&self) -> SessionGeneration {
        SessionGeneration(self.delivering.load(Ordering::Relaxed))
    }

    /// Sets the session whose messages enter the inbox next. The caller holds the lock.
    pub(crate) fn set_delivering(&self, generation: SessionGeneration) {
        self.delivering.store(generation.0, Ordering::Relaxed);
    }

    /// The host has taken a message or a request.
    pub(crate) fn took(&self, priority: Priority, cost: usize) {
        if let Some(all) = self.taken[priority.index()].add(cost, self.taken_step) {
            let mut state = self.lock();
            state.traffic.session.consume(self.now(), priority, all);
            self.submitted(state);
        }
    }

    /// A send queue refused a message, which may start the timeout of senders that wait for room.
    fn refused(&self, mut state: MutexGuard<'_, PeerState>, error: SubmitError) -> SubmitError {
        self.watch(&mut state);
        error
    }

    /// Wakes the writers and the supervisor after a submission, which may have set a timer.
    fn submitted(&self, mut state: MutexGuard<'_, PeerState>) {
        self.watch(&mut state);
        drop(state);
        self.flush();
    }

    /// Wakes the supervisor if it has to check earlier.
    fn watch(&self, state: &mut PeerState) {
        if state.is_due_earlier() {
            self.watched.notify(usize::MAX);
        }
    }

    /// Wakes the writers.
    pub(crate) fn flush(&self) {
        self.writable.notify(usize::MAX);
    }

    /// Wakes the senders that may find room now.
    pub(super) fn wake_senders(&self) {
        self.room.notify(usize::MAX);
        self.wakers.wake(FIRST_WAITERS);
    }

    /// Also wakes the senders at the back of the line, after a timer or at the end.
    fn wake_all_senders(&self) {
        self.room.notify(usize::MAX);
        self.wakers.wake(usize::MAX);
    }

    pub(super) fn on_writable(&self) -> EventListener {
        self.writable.listen()
    }

    pub(super) fn on_watched(&self) -> EventListener {
        self.watched.listen()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, PeerState> {
        self.state.lock()
    }

    /// Locks the state, or fails if the node has ended or no connection will come.
    fn lock_open(&self) -> Result<MutexGuard<'_, PeerState>, SubmitError> {
        let state = self.lock();
        if state.is_over {
            return Err(SubmitError::Closed);
        }
        if state.needs_connection && !state.traffic.is_connected() {
            return Err(SubmitError::NoConnection);
        }
        Ok(state)
    }

    /// Locks the state, or fails if the session of that generation has ended.
    fn lock_of(
        &self,
        generation: SessionGeneration,
    ) -> Result<MutexGuard<'_, PeerState>, SubmitError> {
        let state = self.lock();
        if state.reassembly.generation != generation {
            return Err(SubmitError::Closed);
        }
        Ok(state)
    }

    /// The next deadline of the session or of a request.
    pub(super) fn deadline(&self) -> Option<Time> {
        let mut state = self.lock();
        state.watched = state.traffic.deadline();
        state.watched
    }

    /// Runs the timers of the session and of requests.
    pub(super) fn tick(&self) -> Option<Stall> {
        let mut state = self.lock();
        let stall = state.tick(self.now());
        let has_room = take(&mut state.has_room);
        drop(state);
        if has_room {
            self.wake_all_senders();
            self.flush();
        }
        stall
    }

    /// A boot of the peer is declared dead. Fails the requests, unless a later boot has them.
    pub(crate) fn on_dead(&self, boot: u64) {
        {
            let state = &mut *self.lock();
            let sink = &mut settle(&mut state.reassembly, &mut state.has_room);
            state.traffic.on_dead(boot, sink);
        }
        self.wake_all_senders();
    }

    /// A client's connection has ended. Ends the session, and fails everything that waits in it or
    /// for room in it.
    pub(super) fn give_up(&self) {
        let mut state = self.lock();
        state.needs_connection = true;
        state.give_up();
        drop(state);
        self.wake_all_senders();
    }

    /// Submits a message of `len` bytes as soon as the queue of its priority has room for it.
    ///
    /// # Errors
    /// [`SubmitError::Full`] when that queue has accepted nothing for `transport.attempts` times
    /// `transport.retry_interval`.
    pub(crate) async fn when_taken<T>(
        self: &Arc<Self>,
        priority: Priority,
        len: usize,
        mut submit: impl FnMut(WaiterKey) -> Result<T, SubmitError>,
    ) -> Result<T, SubmitError> {
        match submit(priority.into()) {
            Err(SubmitError::Full) => {}
            done => return done,
        }
        let key = self.lock().traffic.enqueue_waiter(priority, len);
        let _dequeues = DropGuard::new(key, |key| {
            let frees_room = self.lock().traffic.dequeue_waiter(key);
            self.wakers.leave(key);
            if frees_room {
                self.wake_senders();
            }
        });
        let attempts = poll_fn(|cx| {
            self.wakers.register(key, cx.waker());
            match submit(key) {
                Err(SubmitError::Full) if !self.lock().traffic.has_timed_out(key) => Poll::Pending,
                done => Poll::Ready(done),
            }
        });
        attempts.await
    }

    /// Calls `submit` until it finds room, and waits for room in between.
    pub(crate) async fn when_room<T>(
        self: &Arc<Self>,
        mut submit: impl FnMut() -> Result<T, SubmitError>,
    ) -> Result<T, SubmitError> {
        let mut room = None;
        poll_fn(|cx| self.poll_when_room(cx, &mut room, &mut submit)).await
    }

    /// The polling form of `when_room`. The caller keeps `room` between calls.
    pub(crate) fn poll_when_room<T>(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        room: &mut Option<EventListener>,
        mut submit: impl FnMut() -> Result<T, SubmitError>,
    ) -> Poll<Result<T, SubmitError>> {
        loop {
            match submit() {
                Err(SubmitError::Full) => {}
                done => {
                    *room = None;
                    return Poll::Ready(done);
                }
            }
            match room {
                // Try once more with the listener registered: room may have appeared in between.
                None => *room = Some(self.room.listen()),
                Some(listener) => {
                    ready!(Pin::new(listener).poll(cx));
                    *room = None;
                }
            }
        }
    }

    /// This node stops: its last goodbye lets the peer know which messages were not delivered.
    pub(crate) fn stop(&self) {
        self.lock().traffic.session.stop();
    }

    /// The node has stopped: fails all waiters, and refuses further sends.
    pub(crate) fn fail(&self) {
        let mut state = self.lock();
        state.is_over = true;
        state.give_up();
        drop(state);
        self.wake_all_senders();
    }

    pub(crate) fn session_stats(&self) -> (SessionStats, usize) {
        let state = self.lock();
        let session = &state.traffic.session;
        (session.stats(), session.active_streams())
    }
}

impl PeerState {
    /// The tasks to wake after something was received.
    pub(super) fn woken<'a>(&mut self, peer: &'a Peer) -> Woken<'a> {
        Woken {
            peer,
            replies: self.has_room && self.traffic.has_waiting_replies(),
            room: take(&mut self.has_room),
            watched: self.is_due_earlier(),
        }
    }

    fn tick(&mut self, now: Time) -> Option<Stall> {
        let sink = &mut settle(&mut self.reassembly, &mut self.has_room);
        self.traffic.tick(now, sink)
    }

    /// Ends the session, and fails its pending sends.
    pub(super) fn give_up(&mut self) {
        let sink = &mut settle(&mut self.reassembly, &mut self.has_room);
        self.traffic.give_up(sink);
    }

    /// True if the next deadline is earlier than the supervisor's next check.
    fn is_due_earlier(&mut self) -> bool {
        let Some(next) = self.traffic.deadline() else {
            return false;
        };
        let is_earlier = self.watched.is_none_or(|watched| next < watched);
        if is_earlier {
            self.watched = Some(next);
        }
        is_earlier
    }
}

/// Receives the outputs of a session between connections.
fn settle<'a>(
    reassembly: &'a mut Reassembly,
    has_room: &'a mut bool,
) -> impl FnMut(TrafficOutput<'_, Waiter>) + 'a {
    |output| match output {
        TrafficOutput::Ended(waiter, outcome) => waiter.end(outcome),
        TrafficOutput::Link(output) => {
            *has_room = true;
            if let Output::Lost(_) = output {
                reassembly.lose();
            }
        }
    }
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Peer").field("node", &self.node).finish()
    }
}

/// A request that waits for its reply. Dropping it forgets the request; a late reply is then
/// ignored.
pub(crate) struct Call {
    peer: Arc<Peer>,
    /// `None` once the request has ended.
    id: Option<u64>,
    receiver: Receiver<Answered>,
}

impl Call {
    /// The answer; `None` when the session was lost before it came.
    pub(crate) async fn answer(&mut self) -> Option<Answered> {
        let answered = (&mut self.receiver).await.ok();
        self.id = None;
        answered
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.peer.lock().traffic.forget_request(id);
        }
    }
}
