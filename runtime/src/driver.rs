//! The task that owns the [`Node`]: takes events from its mailboxes, steps the node, performs the
//! actions.
//!
//! I1: nothing here waits for a connection or the disk; they have their own tasks. I2: records go
//! to the disk in the order of their numbers, one batch per round. I3: after a disk failure the
//! node is never stepped again, and every connection is cut before anything that is queued can
//! leave.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_channel::{Receiver, Sender};
use futures_lite::FutureExt;
use futures_lite::future::{or, yield_now};
use quorate_core::control::{self, Refused};
use quorate_core::durable::segments::Writer;
use quorate_core::id::{LinkId, Lsn, NodeId, Peer, Term, Ticket};
use quorate_core::node::{Action, Answer, Arrival, Command, Event, Node, Refusal};
use quorate_core::notice::Notice;
use quorate_core::placement;
use quorate_core::raft::Role;
use quorate_core::recording::End;
use quorate_core::time::Time;
use quorate_core::transport::LogOrigin;
use quorate_core::wire::Message;

use crate::certificate_monitor;
use crate::drain;
use crate::event::{self, ClusterEvent};
use crate::http::{self, HttpListeners};
use crate::link::resettable_timer::ResettableTimer;
use crate::link::{Connection, connecting};
use crate::mailbox::DriverEvent;
use crate::measuring;
use crate::node_context::NodeContext;
use crate::peer_refusal::PeerRefusal;
use crate::published_view::PublishedView;
use crate::recorder::Recorder;
use crate::replicated::driving::{MachineWaiter, Machines};
use crate::restart::{self, RestartMethod};
use crate::runtime::Runtime;
use crate::services::service_task;
use crate::trace::NoticeLog;
use crate::wal_writer::Batch;
use crate::yielding::{self, YIELD_INTERVAL};

/// Events stepped before their actions are performed together.
const ROUND: usize = 256;
/// An idle node is still stepped after this time, so that the view that it publishes stays fresh.
pub(crate) const VIEW_INTERVAL_MAX: Duration = Duration::from_millis(500);
/// The least time between two warnings of a stalled event loop.
const STALL_WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// How long connections may take to close gracefully, and the recorder to write its queue.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that halts waits for its recording before it publishes `Halted`.
const RECORDING_TIMEOUT: Duration = Duration::from_millis(200);
/// How long queued records may take to become durable when the node stops, and the host's states on
/// disk to end the work in progress.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);

/// The recipient of the answer to a command.
enum Waiting {
    Caller(Sender<Result<Answer, Refusal>>),
    Machine(MachineWaiter),
}

/// Why the driver ends.
enum StopReason {
    Shutdown,
    Halted { reason: String },
}

enum Woken {
    DriverEvent(DriverEvent),
    Due,
    Abandoned,
}

/// The parts of the driver.
pub(crate) struct DriverParts<S: Runtime> {
    pub(crate) context: Arc<NodeContext<S>>,
    pub(crate) node: Node,
    pub(crate) address: SocketAddr,
    pub(crate) mailbox: Receiver<DriverEvent>,
    pub(crate) calls: Receiver<DriverEvent>,
    /// Closes when the last handle is dropped.
    pub(crate) handles: Receiver<!>,
    /// Closes when all tasks of the context have ended.
    pub(crate) tasks: Receiver<!>,
    pub(crate) wal_writer: Sender<Batch>,
    /// Closes when the task of the WAL writer has ended.
    pub(crate) wal_writer_finished: Receiver<!>,
    pub(crate) recorder: Recorder,
    /// Closes when the recorder's task has ended.
    pub(crate) recorder_finished: Receiver<!>,
    /// The listener for peers, kept here until the node has started.
    pub(crate) listener: Option<S::Listener>,
    /// The HTTP listeners, also kept here until the node has started.
    pub(crate) http: Option<HttpListeners<S::Listener>>,
    /// Receives a value when the node has started.
    pub(crate) started: Sender<()>,
    pub(crate) restart_method: RestartMethod,
}

pub(crate) struct Driver<S: Runtime> {
    parts: DriverParts<S>,
    connections: BTreeMap<LinkId, Arc<Connection>>,
    /// The peer's listening address for each connection that is not admitted yet.
    unadmitted: BTreeMap<LinkId, SocketAddr>,
    waiting: BTreeMap<Ticket, Waiting>,
    machines: Machines,
    next_ticket: Ticket,
    actions: Vec<Action>,
    /// The buffer into which each message of the node is encoded.
    body: Vec<u8>,
    /// The connections on which a message was queued in this round.
    touched: BTreeSet<LinkId>,
    records: Writer,
    last: Lsn,
    /// When the next view is published at the latest.
    view_due: Time,
    next_stall_warning: Time,
    /// Why the node has halted.
    halted: Option<String>,
    log: NoticeLog,
    /// The term and the leader that were last reported to subscribers.
    leadership: Option<(Term, Option<NodeId>)>,
}

impl<S: Runtime> Driver<S> {
    /// Creates a driver that appends to the log that `records` was made for.
    pub(crate) fn new(parts: DriverParts<S>, records: Writer) -> Driver<S> {
        let proposals_max = parts.node.view().config().control.proposals_max;
        Driver {
            parts,
            connections: BTreeMap::new(),
            unadmitted: BTreeMap::new(),
            waiting: BTreeMap::new(),
            machines: Machines::new(proposals_max),
            next_ticket: Ticket(1),
            actions: Vec::new(),
            body: Vec::new(),
            touched: BTreeSet::new(),
            records,
            last: Lsn::default(),
            view_due: Time::ZERO,
            next_stall_warning: Time::ZERO,
            halted: None,
            log: NoticeLog::default(),
            leadership: None,
        }
    }

    /// Runs the node until it is shut down, abandoned, or has to halt.
    pub(crate) async fn run(mut self) {
        let driving = async {
            let stop_reason = self.drive().await;
            if matches!(stop_reason, StopReason::Shutdown) {
                self.announce_last_commit().await;
            }
            stop_reason
        };
        match AssertUnwindSafe(driving).catch_unwind().await {
            Ok(stop_reason) => self.stop(stop_reason).await,
            Err(panic) => {
                let reason = "its event loop panicked".to_owned();
                self.stop(StopReason::Halted { reason }).await;
                resume_unwind(panic);
            }
        }
    }

    async fn drive(&mut self) -> StopReason {
        // The first step asks for the boot record.
        self.step(Event::Tick);
        self.perform();
        if let Some(reason) = self.halted.take() {
            return StopReason::Halted { reason };
        }
        let context = self.parts.context.clone();
        let mut timer = ResettableTimer::new(&context.runtime);
        let mut woke_at = context.runtime.now();
        let (mut is_last_round, mut busy_since) = (false, None);
        while !is_last_round {
            // Callers on other threads can keep their queue filled, so that `wait` never yields.
            // That would starve the connections and the WAL writer, which may share this thread.
            if self.parts.calls.is_empty() {
                busy_since = None;
            } else if woke_at.since(*busy_since.get_or_insert(woke_at)) >= YIELD_INTERVAL {
                yielding::yield_now::<S>().await;
                busy_since = None;
            }
            let deadline = self.deadline();
            let woken = self.wait(&mut timer, deadline).await;
            // A deadline that means "at once" may be far in the past.
            let due = deadline.max(woke_at);
            woke_at = context.runtime.now();
            self.report_if_stalled(woke_at, woke_at.since(due));
            match woken {
                Woken::Abandoned => return StopReason::Shutdown,
                Woken::Due => {
                    self.serve_callers();
                    self.step(Event::Tick);
                }
                Woken::DriverEvent(driver_event) => match self.take_round(driver_event) {
                    Some(halted @ StopReason::Halted { .. }) => return halted,
                    // The earlier steps of this round may have answers and a commit index to send.
                    Some(StopReason::Shutdown) => is_last_round = true,
                    None => {}
                },
            }
            self.perform();
            if let Some(reason) = self.halted.take() {
                return StopReason::Halted { reason };
            }
        }
        StopReason::Shutdown
    }

    /// Sends a delayed commit index. The followers may be too few to elect another leader.
    async fn announce_last_commit(&mut self) {
        if self.parts.node.view().raft().is_announcement_delayed() {
            let delay = self.parts.node.view().config().raft.commit_piggyback;
            self.parts.context.runtime.sleep(delay).await;
            self.step(Event::Tick);
            self.perform();
        }
    }

    /// When the next round begins at the latest.
    fn deadline(&self) -> Time {
        if self.machines.has_callers() {
            return Time::ZERO;
        }
        let deadline = self.parts.node.deadline();
        deadline.map_or(self.view_due, |it| it.at.min(self.view_due))
    }

    /// Reports a round that is late enough to cost a leader its leadership. The other nodes cannot
    /// tell that from a fault of the network.
    fn report_if_stalled(&mut self, now: Time, late: Duration) {
        let (context, raft) = (&self.parts.context, &self.parts.node.view().config().raft);
        if late + raft.heartbeat_interval < raft.election_timeout_min {
            return;
        }
        context.event_loop_stalls.fetch_add(1, Ordering::Relaxed);
        if now >= self.next_stall_warning {
            self.next_stall_warning = now + STALL_WARNING_INTERVAL;
            tracing::warn!(node = %context.name.node, ?late, "the event loop has stalled");
        }
    }

    async fn wait(&self, timer: &mut ResettableTimer<'_, S>, deadline: Time) -> Woken {
        if deadline <= self.parts.context.runtime.now() {
            // Queued events go before timers, so that a backlog cannot look like a silent peer.
            // Other tasks may run first.
            yield_now().await;
        }
        let driver_event = async {
            match or(self.parts.mailbox.recv(), self.parts.calls.recv()).await {
                Ok(driver_event) => Woken::DriverEvent(driver_event),
                Err(_) => Woken::Abandoned,
            }
        };
        let due = async {
            timer.until(Some(deadline)).await;
            Woken::Due
        };
        let abandoned = async {
            let _closed = self.parts.handles.recv().await;
            Woken::Abandoned
        };
        or(driver_event, or(due, abandoned)).await
    }

    /// Steps the node with an event and all others that are waiting.
    fn take_round(&mut self, first: DriverEvent) -> Option<StopReason> {
        let mut next = Some(first);
        let mut taken = 0;
        while let Some(driver_event) = next {
            if let Some(stop_reason) = self.take(driver_event) {
                return Some(stop_reason);
            }
            taken += 1;
            if taken == ROUND {
                break;
            }
            let mut in_turn = [&self.parts.mailbox, &self.parts.calls];
            in_turn.rotate_left(taken % 2);
            next = in_turn.iter().find_map(|it| it.try_recv().ok());
        }
        self.serve_callers();
        let now = self.parts.context.runtime.now();
        if self
            .parts
            .node
            .deadline()
            .is_some_and(|deadline| deadline.at <= now)
        {
            self.step(Event::Tick);
        }
        None
    }

    /// Submits the waiting commands and reads of the host's state machines.
    fn serve_callers(&mut self) {
        while self.machines.has_callers()
            && let Some((command, asked)) = self.machines.next(self.parts.context.runtime.now())
        {
            let event = self.command(command, Waiting::Machine(asked));
            self.step(event);
        }
    }

    fn command(&mut self, command: Command, waiting: Waiting) -> Event {
        let ticket = self.next_ticket;
        self.next_ticket = ticket.next();
        self.waiting.insert(ticket, waiting);
        Event::Command { ticket, command }
    }

    fn take(&mut self, driver_event: DriverEvent) -> Option<StopReason> {
        let event = match driver_event {
            DriverEvent::Command { command, answer } => {
                self.command(command, Waiting::Caller(answer))
            }
            DriverEvent::Machine(call) => {
                let view = self.parts.node.view();
                let is_leader = view.raft().soft_state().role == Role::Leader;
                let is_retry =
                    |client, request, epoch| view.control().is_retry(client, request, epoch);
                match self.machines.call(call, is_leader, &is_retry) {
                    Some((command, asked)) => self.command(command, Waiting::Machine(asked)),
                    None => return None,
                }
            }
            DriverEvent::LinkUp {
                connection,
                peer,
                process,
                address,
                dialed,
                relay,
            } => {
                let link = connection.id();
                // The node may have learned the origin of its log since the peer sent its hello.
                if let Some(view) = self.parts.context.published.view() {
                    self.refuse_other_origin(view.origin, &connection);
                }
                self.connections.insert(link, connection);
                self.unadmitted.insert(link, address);
                Event::LinkUp(Arrival {
                    link,
                    peer,
                    process,
                    address,
                    dialed,
                    relay,
                })
            }
            DriverEvent::LinkDown {
                link,
                node,
                is_lost,
            } => {
                self.connections.remove(&link);
                self.unadmitted.remove(&link);
                let directory = &self.parts.context.directory;
                directory.remove(node, link, is_lost);
                Event::LinkDown { link }
            }
            DriverEvent::DialFailed {
                address,
                is_refused,
            } => Event::DialFailed {
                address,
                is_refused,
            },
            DriverEvent::Received { link, message, .. } => {
                if self.is_unreadable(link, &message) {
                    return None;
                }
                Event::Received { link, message }
            }
            DriverEvent::Persisted(lsn) => Event::Persisted(lsn),
            DriverEvent::Dial { node, address } => {
                let context = &self.parts.context;
                let dial = connecting::dial(context.clone(), address, Some(node), false);
                context.tasks.spawn(dial);
                return None;
            }
            DriverEvent::DiskStalled => Event::DiskStalled,
            DriverEvent::Halt { reason } => return Some(StopReason::Halted { reason }),
            DriverEvent::Shutdown => return Some(StopReason::Shutdown),
        };
        self.step(event);
        None
    }

    /// Whether a non-voter proposes a command that the hosts cannot decode.
    fn is_unreadable(&self, link: LinkId, message: &Message) -> bool {
        let Message::Control(message) = message else {
            return false;
        };
        let Some(command) = message.machine_command() else {
            return false;
        };
        let from = self.connections.get(&link).map(|it| it.node());
        let votes = |node| self.parts.node.view().raft().voters().contains(node);
        if from.is_some_and(votes) || self.parts.context.machines.can_apply(command) {
            return false;
        }
        let (node, state) = (self.parts.context.name.node, &command.machine);
        tracing::debug!(%node, ?from, %state, "ignores a command that its host cannot read");
        true
    }

    fn step(&mut self, event: Event) {
        let now = self.parts.context.runtime.now();
        let before = self.actions.len();
        self.parts.recorder.before(now, &event);
        self.parts.node.step(now, event, &mut self.actions);
        self.parts.recorder.after(&self.actions[before..]);
    }

    /// Performs the actions of this round.
    fn perform(&mut self) {
        // Publish first, so that the routes and the view reflect every answer and event below.
        self.publish_routes();
        self.publish_view();
        let mut actions = std::mem::take(&mut self.actions);
        for action in actions.drain(..) {
            match action {
                Action::Send { link, message, .. } => self.send(link, &message),
                Action::Dial { address, expected } => self.dial(address, expected),
                Action::DialThrough {
                    relay,
                    relay_address,
                    node,
                    address,
                } => {
                    let (context, relay) = (self.parts.context.clone(), (relay, relay_address));
                    let dialing = connecting::dial_through(context, relay, node, address);
                    self.parts.context.tasks.spawn(dialing);
                }
                Action::Hangup { link } => self.hang_up(link),
                Action::Admit { link } => self.admit(link),
                Action::Persist { lsn, record } => {
                    self.records.push(lsn, &record);
                    self.last = lsn;
                }
                Action::Reply { ticket, answer } => match self.waiting.remove(&ticket) {
                    Some(Waiting::Caller(caller)) => {
                        let _caller_gone = caller.try_send(answer);
                    }
                    Some(Waiting::Machine(asked)) => self.machines.answered(asked, answer),
                    None => {}
                },
                Action::Machines(work) => self.machines.add(&self.parts.context.machines, work),
                Action::PublishRoutes(_) => {}
                Action::Notify(notice) => self.note(&notice),
                Action::Halt(incompatible) => self.halted = Some(incompatible.to_string()),
            }
        }
        self.actions = actions;
        let now = self.parts.context.runtime.now();
        self.parts.context.router.refresh(now);
        self.flush();
    }

    /// Publishes the last routing table of this round, which replaces the earlier ones.
    fn publish_routes(&self) {
        for action in self.actions.iter().rev() {
            if let Action::PublishRoutes(routes) = action {
                return self.parts.context.router.publish(Arc::clone(routes));
            }
        }
    }

    fn publish_view(&mut self) {
        let (now, node) = (self.parts.context.runtime.now(), self.parts.node.view());
        let before = self.parts.context.published.view();
        let view = PublishedView::new(now, &node, before.as_deref());
        let is_known = before.is_some_and(|before| before.origin == view.origin);
        let learned = (!is_known).then_some(view.origin);
        let redirects = view.is_draining || view.is_leaving || view.is_former_member();
        self.parts.context.inbox.serving().set_redirects(redirects);
        self.parts.context.published.publish(view);
        if let Some(ours) = learned {
            let connections = self.connections.values();
            connections.for_each(|connection| self.refuse_other_origin(ours, connection));
        }
        self.view_due = now + VIEW_INTERVAL_MAX;
    }

    /// Ends a connection that was made before the node knew the origin of its log, if the peer's
    /// log has a different origin.
    fn refuse_other_origin(&self, ours: LogOrigin, connection: &Connection) {
        if let Some(Err(reason)) = connection.origin().map(|theirs| ours.check(theirs)) {
            let reason = PeerRefusal::of_close(reason);
            self.parts.context.refuse(connection.address(), reason);
            connection.cut();
        }
    }

    /// Passes this round's records to the WAL writer and wakes this round's connections.
    fn flush(&mut self) {
        self.parts.recorder.flush();
        self.machines.flush();
        let writes = self.records.take();
        if !writes.is_empty() {
            let batch = Batch {
                last: self.last,
                writes,
            };
            // A closed queue means that the disk failed, and that `Halt` is about to arrive.
            let _disk_failed = self.parts.wal_writer.try_send(batch);
        }
        // If the WAL writer ends without that event, it has panicked.
        let parts = &self.parts;
        if parts.wal_writer_finished.is_closed()
            && parts.mailbox.is_empty()
            && self.halted.is_none()
        {
            self.halted = Some("the task that writes the log has ended".into());
        }
        for link in std::mem::take(&mut self.touched) {
            if let Some(connection) = self.connections.get(&link) {
                connection.peer().flush();
            }
        }
    }

    fn send(&mut self, link: LinkId, message: &Message) {
        let Some(connection) = self.connections.get(&link) else {
            return;
        };
        if let Message::Control(control::Message::Answer(answer)) = message
            && let Err(Refused::NeedsVoter { .. }) = answer.outcome
        {
            let node = connection.node();
            let reason = PeerRefusal::NeedsVoter { node };
            self.parts.context.refuse(connection.address(), reason);
        }
        self.body.clear();
        let code = message.encode(&mut self.body);
        match connection.submit_quietly(message.priority(), code, &self.body) {
            Ok(()) => {
                self.touched.insert(link);
            }
            Err(error) => {
                let (node, to) = (self.parts.context.name.node, connection.node());
                tracing::debug!(%node, %to, ?error, "a message of the node was not sent");
            }
        }
    }

    fn dial(&self, address: SocketAddr, expected: Option<NodeId>) {
        let context = &self.parts.context;
        context
            .tasks
            .spawn(connecting::dial(context.clone(), address, expected, true));
    }

    /// Makes a connection available to the host.
    fn admit(&mut self, link: LinkId) {
        if let Some(address) = self.unadmitted.remove(&link)
            && let Some(connection) = self.connections.get(&link)
        {
            // Admit first, so that later sends belong to the session that this connection
            // continues.
            connection.admit();
            let directory = &self.parts.context.directory;
            directory.add(connection.clone(), address);
        }
    }

    fn hang_up(&mut self, link: LinkId) {
        if let Some(connection) = self.connections.get(&link) {
            let directory = &self.parts.context.directory;
            directory.remove(connection.node(), link, false);
            connection.close();
        }
    }

    fn note(&mut self, notice: &Notice) {
        let context = &self.parts.context;
        self.log
            .write(context.runtime.now(), context.name.node, notice);
        context.services.note(notice);
        if let Some(dead) = notice.lost_peer()
            && let Some(peer) = context.directory.get(dead.node)
        {
            peer.on_dead(dead.boot);
        }
        if let Notice::Leadership(state) = notice {
            let leadership = Some((state.term, state.leader));
            if std::mem::replace(&mut self.leadership, leadership) == leadership {
                // Only this node's role has changed.
                return;
            }
        }
        if let Some(event) = event::of_notice(notice) {
            context.event_bus.publish(context.runtime.now(), event);
        }
        if let Notice::Placement(placement::Notice::Drained { restart }) = notice {
            context.tasks.spawn(drain::finish(context.clone()));
            if let Some(plan) = *restart {
                let method = self.parts.restart_method.clone();
                let restart = restart::run(context.clone(), method, plan);
                context.runtime.spawn(restart);
            }
        }
        if let Notice::Started { incarnation } = notice {
            context.introduce(incarnation.boot(), self.parts.address);
            if let Some(listener) = self.parts.listener.take() {
                let me = Peer {
                    node: context.name.node,
                    boot: incarnation.boot(),
                };
                context.spawn_critical(
                    "sessions and transactions",
                    service_task::run(context.clone(), me),
                );
                context.spawn_critical("certificates", certificate_monitor::run(context.clone()));
                context.spawn_critical(
                    "certificates",
                    certificate_monitor::follow_files(context.clone()),
                );
                context.tasks.spawn(measuring::run(context.clone()));
                context.spawn_critical(
                    "incoming connections",
                    connecting::accept(context.clone(), listener),
                );
            }
            if let Some(listeners) = self.parts.http.take() {
                http::launch(context, listeners);
            }
            let _nobody_waits = self.parts.started.try_send(());
        }
    }

    /// Ends the connections and the tasks. Queued records are still written to the disk.
    async fn stop(self, stop_reason: StopReason) {
        let Driver {
            mut parts, waiting, ..
        } = self;
        let context = parts.context.clone();
        match stop_reason {
            StopReason::Shutdown => {
                parts.recorder.end(End::Stopped);
                context.stop();
            }
            StopReason::Halted { reason } => {
                parts.recorder.end(End::Halted);
                // First, because the callers that `halt` wakes ask for the reason.
                let _only_once = context.halted.set(reason.clone());
                context.halt();
                // The roles end now, and do not wait for the recorder.
                parts.close_mailbox();
                let recorded = parts.recorder_finished.recv();
                let _late = context.runtime.within(RECORDING_TIMEOUT, recorded).await;
                let halted = ClusterEvent::Halted {
                    reason: reason.clone(),
                };
                context.event_bus.publish(context.runtime.now(), halted);
                // A subscriber may panic when the disk is full, and the node must still stop.
                let log = || tracing::error!(node = %context.name.node, %reason, "halted");
                let _panicked = catch_unwind(AssertUnwindSafe(log));
            }
        }
        drop(waiting);
        // First: a call that reached the mailbox after the states closed would get no answer.
        parts.close_mailbox();
        context.machines.close();
        let _late = context
            .runtime
            .within(STOP_TIMEOUT, parts.tasks.recv())
            .await;
        // No connection and no timer is left that could end a call, and the rest may take long.
        context.directory.fail_all();
        context.access.close();
        // Before the log is released: the next boot must find the states' last commits.
        let _late = context
            .runtime
            .within(FLUSH_TIMEOUT, context.machines.until_idle())
            .await;
        parts.wal_writer.close();
        let flushed = parts.wal_writer_finished.recv();
        let flushed = context.runtime.within(FLUSH_TIMEOUT, flushed).await;
        if flushed.is_none() {
            let node = context.name.node;
            tracing::warn!(%node, "stopped before its write-ahead log was written");
        }
        let _late = context
            .runtime
            .within(STOP_TIMEOUT, parts.recorder_finished.recv())
            .await;
    }
}

impl<S: Runtime> DriverParts<S> {
    /// Fails the queued calls and all later ones. From here on, the node holds no role.
    fn close_mailbox(&self) {
        for mailbox in [&self.mailbox, &self.calls] {
            mailbox.close();
            while mailbox.try_recv().is_ok() {}
        }
        self.context.published.roles_changed.notify(usize::MAX);
    }
}

/// When the driver ends, even by a panic, its tasks end, too, and pending calls fail.
impl<S: Runtime> Drop for DriverParts<S> {
    fn drop(&mut self) {
        self.close_mailbox();
        self.context.stop();
        self.context.close_subscribers();
        self.context.access.close();
    }
}
