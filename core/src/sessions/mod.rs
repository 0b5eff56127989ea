//! Sessions that outlive the node they run on.
//!
//! A session is what a host remembers of one client: a state, the number of the last request it has
//! done, and its last replies. The owner of the session's bucket serves it, and copies each change
//! to the backup before it reports the change as saved. The control log names both nodes
//! ([`Buckets`](crate::control::sessions::Buckets)); the sessions themselves never pass through it.
//!
//! Example: the host of n1 runs the session `s` of a client; its bucket is on n2, with n3 as the
//! backup.
//!
//! 1. The client's request 7 adds 5 to a counter. n1 saves: request 7 is done, the state is 12, its
//!    reply "12". n2 changes the session and sends a copy to n3, n3 confirms it, n2 answers n1, and
//!    n1 replies to the client.
//! 2. n1 dies before the reply is out. The client connects to n4, which resumes `s` and becomes its
//!    holder. The client repeats request 7, n4 finds that it is done, and repeats "12".
//! 3. n2 dies. The leader makes n3 the owner, which holds a copy of everything that was ever saved.
//! 4. n2 returns, and the leader makes it the target of the bucket. n3 copies all sessions to it.
//!    From n2's first confirmation on, answers wait for n2 as well as for the backup. When n2 has
//!    all earlier changes, n3 proposes the switchover, and n2 replaces the backup.
//! 5. n3 drains, and moves the bucket to its backup in the same way. After that switchover n2 is
//!    the owner, and a target replaces n3 as the backup.
//!
//! * I1: owner and backup both hold every change that was confirmed as saved, unless no other node
//!   lives.
//! * I2: a backup accepts copies under the epoch in force only. An owner that was replaced and does
//!   not know it can therefore save nothing, nor report a session as lost. Saves with `may_lag` are
//!   exempt from I1 and I2, up to `LAG_MAX` changes in a bucket. So is a bucket whose owner and
//!   backup were cut off and replaced together: they keep serving, and all their sessions are lost.
//! * I3: a session has one holder, the last to open or resume it; others can save nothing.
//! * I4: a request takes effect once: a save with a number that is done changes nothing. If it
//!   differs from the first save, its holder has a stale state, and must not reply to the client.
//!
//! Deliberately absent: sessions on disk. They live as long as one of their two nodes does.

mod copy_queues;
mod early;
mod record;
mod round_trips;
mod store;
#[cfg(test)]
mod tests;

use alloc::collections::btree_map::{self, Entry};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

pub use record::{
    Holder, NoSessionId, REPLIES_BYTES_MAX, REPLIES_MAX, Record, STATE_BYTES_MAX, SessionId, Stamp,
    Turn,
};
use serde::{Deserialize, Serialize};

use self::copy_queues::CopyQueues;
use self::early::{EarlyCopies, ReceivedCopy};
use self::round_trips::RoundTrips;
use self::store::{Store, Stored};
use crate::control::SessionCommand;
use crate::control::sessions::{Bucket, PLACED_MAX, Replica};
use crate::id::{Epoch, NodeId, Peer, Ticket};
use crate::payload::Payload;
use crate::time::{Deadline, Time, Timer, Timers, Wake};
use crate::transport::Priority;

/// Sessions of one bucket.
pub const SESSIONS_MAX: usize = 4096;
/// Bytes of the states and replies of one bucket.
pub const BUCKET_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A session ends when it is unused for this long.
pub const IDLE: Duration = Duration::from_hours(1);
/// Requests of this node that may wait for their answers.
pub const ASKS_MAX: usize = 32 * 1024;
/// A request without an answer is first retransmitted after this long.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A request that finds a node not ready is first retransmitted after this long.
const NOT_OWNER_AGAIN: Duration = Duration::from_millis(20);
/// A copy that the backup does not confirm is first retransmitted after this long.
const COPY_AGAIN: Duration = Duration::from_millis(100);
/// The longest pause before a request or a copy is retransmitted, unless it waits in a queue.
const AGAIN_MAX: Duration = Duration::from_secs(2);
/// Changes of one bucket that may be answered before the backup has them.
const LAG_MAX: usize = 64;
/// Changes and answers of one bucket that may wait for the backup. Further requests are dropped,
/// and their senders repeat them: a backup that confirms nothing could otherwise fill the owner's
/// memory.
const UNCONFIRMED_MAX: usize = 256;
/// Buckets that reach their targets within this time share one entry of the log.
const MOVE_BATCH: Duration = Duration::from_millis(20);
/// A switchover that the log has not decided is proposed again after this long.
const SWITCHOVER_AGAIN: Duration = Duration::from_secs(1);
/// The interval of the scan for idle sessions.
const IDLE_SCAN: Duration = Duration::from_secs(60);
/// One scan ends at most this many sessions, so that a burst of them does not stall the others.
const IDLE_ENDED_MAX: usize = 2048;
/// The scan then continues after this long.
const IDLE_SCAN_AGAIN: Duration = Duration::from_millis(100);

/// What a host asks the owner to do with a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Open the session. If its bucket moves before the answer, it counts as lost: open another.
    Open,
    /// Resume the session, and replace its last holder.
    Resume,
    /// Save the result of a request of the client.
    Save {
        /// Its number, higher than any before.
        sequence: u64,
        /// The state after it.
        state: Payload,
        /// The reply to the client.
        reply: Payload,
        /// Answer before the backup has the change, as long as the backup lags by few changes.
        may_lag: bool,
    },
    /// End the session.
    End,
}

/// A [`Request`], with its session and its holder.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Ask {
    /// The session it concerns.
    pub session: SessionId,
    /// The session's holder, or the one that wants to become it.
    pub holder: Holder,
    /// What the holder asks for.
    pub request: Request,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// The requester holds the session; this is its saved state.
    Held(Record),
    /// The change is saved.
    Saved,
    /// The session has ended.
    Ended,
    /// There is no such session: it has ended, or its owner and its backup are gone.
    Lost,
    /// Another holder has resumed it since.
    Moved,
    /// The bucket holds its maximum of sessions or bytes, or too many requests wait here.
    Full,
    /// The asked node does not serve this bucket at present: ask its owner.
    NotOwner,
}

/// The messages between nodes about sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A request to the owner of a bucket.
    Ask {
        /// Repeated in the answer.
        number: Ticket,
        /// Since which entry the owner holds the bucket, as far as the sender knows. An owner that
        /// started empty later lacks the sessions opened before, and must not open them again.
        since: Epoch,
        /// The request for the owner.
        ask: Ask,
    },
    /// The answer.
    Answer {
        /// The number of the request.
        number: Ticket,
        /// The result.
        answer: Answer,
    },
    /// A change, for the backup.
    Copy {
        /// The epoch of the bucket that the owner acts under.
        epoch: Epoch,
        /// The session it concerns.
        session: SessionId,
        /// Identifies the change.
        stamp: Stamp,
        /// The session after the change; `None` when it has ended.
        record: Option<Record>,
    },
    /// The backup confirms a copy.
    Copied {
        /// The epoch that the copy was made under.
        epoch: Epoch,
        /// The session it concerns.
        session: SessionId,
        /// The last change that the backup has.
        stamp: Stamp,
    },
}

impl Message {
    /// The priority it is sent with. Short answers get a higher one: queued behind the copies for
    /// the other direction, they would arrive so late that their receiver retransmits everything.
    #[must_use]
    pub fn priority(&self) -> Priority {
        match self {
            Message::Copied { .. }
            | Message::Answer {
                answer: Answer::Saved,
                ..
            } => Priority::Critical,
            Message::Ask { .. } | Message::Answer { .. } | Message::Copy { .. } => Priority::High,
        }
    }
}

/// The inputs of [`Sessions`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A request of the host about a session.
    Ask {
        /// Identifies the reply.
        ticket: Ticket,
        /// The request for the owner.
        ask: Ask,
    },
    /// The host has stopped waiting for a request. The request may still have taken effect.
    Abandoned {
        /// The ticket of its request.
        ticket: Ticket,
    },
    /// Move the buckets of this node to their backups. A new placement cancels the move of a
    /// bucket, so the host repeats this until the node owns none.
    HandOver,
    /// A message of another node.
    Received {
        /// The authenticated sender.
        from: NodeId,
        /// The received message.
        message: Message,
    },
    /// The control log has placed buckets.
    Placed(Vec<(u16, Bucket)>),
    /// A new connection to a node is in use. Messages that found no connection are lost.
    Connected(NodeId),
}

/// The outputs of [`Sessions`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send to another node. May be lost, but not overtaken by a later message of its priority.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message to send.
        message: Message,
    },
    /// Answer the host.
    Reply {
        /// The ticket of its request.
        ticket: Ticket,
        /// The owner's answer.
        answer: Answer,
    },
    /// Put a command through the control log. Its outcome does not matter: its changes arrive as
    /// [`Input::Placed`].
    Propose(SessionCommand),
}

/// A summary of the sessions on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Status {
    /// Whether the cluster has placed buckets, on this node or on others.
    pub is_started: bool,
    /// Buckets that this node owns.
    pub buckets: usize,
    /// Those of them that have no backup, and so cannot be handed over.
    pub without_backup: usize,
    /// Buckets that it keeps copies of for others, as their backup or target.
    pub backups: usize,
    /// Sessions in the buckets that it owns.
    pub sessions: usize,
    /// Those whose last change the backup does not have yet.
    pub uncopied: usize,
    /// How long copying them will take at the pace so far; `None` when nothing is to be copied, or
    /// nothing was copied yet.
    pub copied_in: Option<Duration>,
    /// Sessions that have moved to this node because their owner was gone or has handed them over.
    pub migrated: u64,
}

impl Status {
    /// Whether a handover has nothing left to move. A draining node also waits until other nodes
    /// have replaced it as a backup.
    #[must_use]
    pub fn is_handed_over(&self, is_draining: bool) -> bool {
        self.buckets == 0 && (self.backups == 0 || !is_draining)
    }
}

/// The node that sent a request, and the request's number there.
type Asker = (NodeId, Ticket);

/// A request of this node's host that has no answer yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Asking {
    ask: Ask,
    /// Since when it waits under the current placement.
    since: Time,
    /// When it was last sent; `None` unless it is on its way.
    sent_at: Option<Time>,
}

/// The last change of a session, which the backup or the target does not have yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Copying {
    stamp: Stamp,
    /// When that change was first sent under the current placement.
    since: Time,
    /// When it was last sent.
    sent_at: Time,
    /// All changes that are not confirmed.
    changes: Vec<Stamp>,
    /// The last change that each replica has confirmed.
    confirmed: BTreeMap<Replica, Stamp>,
    /// The last change before the bucket began to move. The switchover waits for it.
    before_move: Stamp,
    /// Answers, each with the change that must be confirmed first.
    waiting: Vec<(Stamp, Asker, Answer)>,
}

impl Copying {
    /// The last change that all these replicas have.
    fn confirmed_by(&self, replicas: impl IntoIterator<Item = Replica>) -> Stamp {
        let stamp = |replica| self.confirmed.get(&replica).copied().unwrap_or_default();
        replicas.into_iter().map(stamp).min().unwrap_or(self.stamp)
    }

    /// Whether they all have the last change.
    fn is_at(&self, replicas: impl IntoIterator<Item = Replica>) -> bool {
        self.confirmed_by(replicas) >= self.stamp
    }

    /// The receivers of a bucket that lack the last change.
    fn lagging(&self, bucket: &Bucket) -> impl Iterator<Item = Replica> + use<'_> {
        bucket.receivers().filter(|it| !self.is_at([*it]))
    }
}

/// The sessions of one node: those that it owns, those it keeps copies of, and the requests of its
/// own host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sessions {
    me: Peer,
    /// The placement, as far as the log is applied here.
    buckets: BTreeMap<u16, Bucket>,
    /// The sessions of the buckets that this node is a replica of.
    held: BTreeMap<u16, Store>,
    /// Copies that wait until this node applies the placement of their epoch.
    early: EarlyCopies,

    // As the client of the owners.
    asks: BTreeMap<Ticket, Asking>,
    ask_again: Timers<Ticket>,
    ask_round_trips: RoundTrips,
    /// The earliest time for the next [`SessionCommand::Start`].
    propose_start_at: Time,

    // As an owner.
    copies: BTreeMap<SessionId, Copying>,
    copy_again: Timers<SessionId>,
    /// Separate from the round trips of requests, which include the wait for a lost copy.
    copy_round_trips: RoundTrips,
    queues: CopyQueues,
    /// The copies that only show whether their receivers are alive; see `queue_marker`.
    markers: BTreeMap<SessionId, Stamp>,
    /// When copying to new backups began, and how many copies were confirmed since.
    copying_since: Time,
    copied: u32,
    /// Counts the changes that this node has made as an owner; see [`Stamp::change`].
    changes: u64,
    /// The buckets that move to a target or to their backup, so that every answer waits for all
    /// replicas. True once those have all earlier changes.
    moves: BTreeMap<u16, bool>,
    /// When to propose the switchover of the moves that are ready.
    move_timer: Timer,
    idle_scan: Timer,
    migrated: u64,
}

/// The time of a step, and where its effects go.
struct Context<'a> {
    now: Time,
    me: NodeId,
    out: &'a mut Vec<Output>,
    /// Messages of this node to itself. The step handles them before it ends.
    loopback: VecDeque<Message>,
}

impl Context<'_> {
    fn send(&mut self, to: NodeId, message: Message) {
        match to == self.me {
            true => self.loopback.push_back(message),
            false => self.out.push(Output::Send { to, message }),
        }
    }

    fn send_answer(&mut self, (to, number): Asker, answer: Answer) {
        self.send(to, Message::Answer { number, answer });
    }

    fn reply(&mut self, ticket: Ticket, answer: Answer) {
        self.out.push(Output::Reply { ticket, answer });
    }
}

impl Sessions {
    /// A node that holds nothing yet.
    #[must_use]
    pub fn new(me: Peer) -> Sessions {
        Sessions {
            me,
            buckets: BTreeMap::new(),
            held: BTreeMap::new(),
            early: EarlyCopies::default(),
            asks: BTreeMap::new(),
            ask_again: Timers::default(),
            ask_round_trips: RoundTrips::default(),
            propose_start_at: Time::ZERO,
            copies: BTreeMap::new(),
            copy_again: Timers::default(),
            copy_round_trips: RoundTrips::default(),
            queues: CopyQueues::default(),
            markers: BTreeMap::new(),
            copying_since: Time::ZERO,
            copied: 0,
            changes: 0,
            moves: BTreeMap::new(),
            move_timer: Timer::default(),
            idle_scan: Timer::default(),
            migrated: 0,
        }
    }

    /// Handles one input and appends the outputs.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        let cx = &mut Context {
            now,
            me: self.me.node,
            out,
            loopback: VecDeque::new(),
        };
        match input {
            Input::Tick => self.on_tick(cx),
            Input::Ask { ticket, .. } if self.asks.len() >= ASKS_MAX => {
                cx.reply(ticket, Answer::Full);
            }
            Input::Ask { ticket, ask } => {
                let asking = Asking {
                    ask,
                    since: now,
                    sent_at: None,
                };
                self.asks.insert(ticket, asking);
                self.send_ask(cx, ticket);
            }
            Input::Abandoned { ticket } => self.forget_ask(ticket),
            Input::HandOver => self.on_hand_over(cx),
            Input::Received { from, message } => self.on_message(cx, from, message),
            Input::Placed(buckets) => self.on_placed(cx, buckets),
            Input::Connected(node) => self.on_connected(cx, node),
        }
        while let Some(message) = cx.loopback.pop_front() {
            self.on_message(cx, self.me.node, message);
        }
    }

    /// When the next [`Input::Tick`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let why = Wake::Session;
        let again = Deadline::earliest(self.ask_again.deadline(why), self.copy_again.deadline(why));
        let own = [&self.move_timer, &self.idle_scan].map(|it| it.deadline(why));
        own.into_iter().fold(again, Deadline::earliest)
    }

    /// The placement of a bucket, as far as the log is applied here.
    #[must_use]
    pub fn bucket(&self, number: u16) -> Option<&Bucket> {
        self.buckets.get(&number)
    }

    /// This node's copy of a session, as its owner, its backup or its target.
    #[must_use]
    pub fn record(&self, session: SessionId) -> Option<&Record> {
        let store = self.held.get(&session.bucket())?;
        Some(&store.records.get(&session)?.record)
    }

    /// Returns [`Status::migrated`] alone.
    #[must_use]
    pub fn migrated(&self) -> u64 {
        self.migrated
    }

    /// A summary of the sessions on this node. It scans all buckets.
    #[must_use]
    pub fn status(&self, now: Time) -> Status {
        let backups = self.buckets.values().flat_map(Bucket::receivers);
        let moving =
            (self.owned()).filter(|(n, it)| it.target.is_some() || self.moves.contains_key(n));
        let only_for_target = moving.map(|(number, bucket)| {
            let ids = SessionId::all_of(*number);
            let all = self.copies.range(ids.clone());
            all.filter(|(id, it)| *id == ids.start() || it.is_at(bucket.backup))
                .count()
        });
        let uncopied = self.copies.len() - only_for_target.sum::<usize>();
        let per_copy = now.since(self.copying_since).checked_div(self.copied);
        let remaining = u32::try_from(uncopied).unwrap_or(u32::MAX);
        let alone = || self.owned().filter(|(_, it)| it.backup.is_none());
        let sessions = |(number, _): (&u16, _)| self.stored(*number).len();
        Status {
            is_started: !self.buckets.is_empty(),
            buckets: self.owned().count(),
            without_backup: alone().count(),
            backups: backups.filter(|it| it.peer == self.me).count(),
            sessions: self.owned().map(sessions).sum(),
            uncopied: uncopied + alone().map(sessions).sum::<usize>(),
            copied_in: per_copy
                .filter(|_| uncopied > 0)
                .map(|it| it.saturating_mul(remaining)),
            migrated: self.migrated,
        }
    }

    fn on_tick(&mut self, cx: &mut Context) {
        while let Some(ticket) = self.ask_again.fire(cx.now) {
            match self.is_ask_delayed(cx.now, ticket) {
                true => self.ask_again.set(ticket, cx.now + ASK_AGAIN),
                false => self.send_ask(cx, ticket),
            }
        }
        while let Some(session) = self.copy_again.fire(cx.now) {
            match self.is_copy_delayed(cx.now, session) {
                true => self.copy_again.set(session, cx.now + COPY_AGAIN),
                false => self.retransmit_copy(cx, session),
            }
        }
        if self.move_timer.fire(cx.now) {
            self.propose_switchover(cx);
        }
        if self.idle_scan.fire(cx.now) {
            self.end_idle(cx);
        }
    }

    /// Retransmits the requests and copies that wait for `node`.
    fn on_connected(&mut self, cx: &mut Context, node: NodeId) {
        let asks = self.asks.iter().filter(|(_, asking)| {
            let bucket = self.bucket(asking.ask.session.bucket());
            bucket.is_some_and(|it| it.owner.peer.node == node)
        });
        for ticket in asks.map(|(ticket, _)| *ticket).collect::<Vec<_>>() {
            self.send_ask(cx, ticket);
        }
        // Only the copies in flight. The others wait for their turn in a queue.
        let is_for_node = |it: &SessionId| self.lagging(*it).any(|to| to.peer.node == node);
        let copies = self.copy_again.keys().copied().filter(is_for_node);
        for session in copies.collect::<Vec<_>>() {
            self.retransmit_copy(cx, session);
        }
    }

    fn on_message(&mut self, cx: &mut Context, from: NodeId, message: Message) {
        match message {
            Message::Ask { number, since, ask } => {
                // A node may send requests only for the clients that are connected to it.
                if ask.holder.peer.node == from {
                    self.on_ask(cx, (from, number), since, ask);
                }
            }
            Message::Answer { number, answer } => self.on_answer(cx, from, number, answer),
            Message::Copy {
                epoch,
                session,
                stamp,
                record,
            } => {
                let copy = ReceivedCopy {
                    from,
                    received_at: cx.now,
                    epoch,
                    session,
                    stamp,
                    record,
                };
                self.on_copy(cx, copy);
            }
            Message::Copied {
                epoch,
                session,
                stamp,
            } => {
                if let Some(by) = self.receiver(session, epoch, self.me.node, from) {
                    self.on_copied(cx, session, by, stamp);
                }
            }
        }
    }

    // The backup or the target of a bucket.

    /// Stores and confirms a copy of the epoch in force (I2). One of a later epoch waits for it.
    fn on_copy(&mut self, cx: &mut Context, copy: ReceivedCopy) {
        let (from, epoch, session, stamp) = (copy.from, copy.epoch, copy.session, copy.stamp);
        // A forged stamp of a later epoch would outrank the changes of all later owners.
        if stamp.epoch > epoch {
            return;
        }
        let bucket = self.bucket(session.bucket());
        if bucket.is_none_or(|it| it.epoch < epoch) {
            self.early.push(copy);
        } else if self.receiver(session, epoch, from, self.me.node).is_some()
            && (self.store(session)).accept_copy(cx.now, session, stamp, copy.record)
        {
            let copied = Message::Copied {
                epoch,
                session,
                stamp,
            };
            cx.send(from, copied);
        }
    }

    // The host's requests.

    /// Asks the owner, as this node knows it. Without an owner the request waits for the log.
    fn send_ask(&mut self, cx: &mut Context, ticket: Ticket) {
        let Some(asking) = self.asks.get_mut(&ticket) else {
            return;
        };
        let mut again_at = cx.now + ASK_AGAIN;
        if let Some(bucket) = self.buckets.get(&asking.ask.session.bucket()) {
            again_at = backoff(cx.now, asking.since, ASK_AGAIN);
            asking.sent_at = Some(cx.now);
            let (number, since, ask) = (ticket, bucket.owner.since, asking.ask.clone());
            cx.send(bucket.owner.peer.node, Message::Ask { number, since, ask });
        } else if self.buckets.is_empty() && cx.now >= self.propose_start_at {
            // One proposal serves all requests. One for each would overload the log that they
            // wait for.
            self.propose_start_at = again_at;
            cx.out.push(Output::Propose(SessionCommand::Start));
        }
        self.ask_again.set(ticket, again_at);
    }

    /// Whether a request or its answer probably waits in a queue.
    fn is_ask_delayed(&self, now: Time, ticket: Ticket) -> bool {
        if let Some(asking) = self.asks.get(&ticket)
            && let Some(sent_at) = asking.sent_at
            && let Some(bucket) = self.bucket(asking.ask.session.bucket())
        {
            let owner = bucket.owner.peer.node;
            return !self.ask_round_trips.is_overdue(now, owner, sent_at);
        }
        false
    }

    fn on_answer(&mut self, cx: &mut Context, from: NodeId, ticket: Ticket, answer: Answer) {
        let Some(asking) = self.asks.get_mut(&ticket) else {
            return;
        };
        // Only the node that was asked last answers, and it gives a session to the holder that
        // asked. Any other answer is forged, or is meant for the previous boot of this node.
        let bucket = self.buckets.get(&asking.ask.session.bucket());
        let is_for_another = matches!(&answer, Answer::Held(it) if it.holder != asking.ask.holder);
        if bucket.is_none_or(|it| it.owner.peer.node != from) || is_for_another {
            return;
        }
        if let Some(sent_at) = asking.sent_at.take() {
            self.ask_round_trips.on_answer(cx.now, from, sent_at);
        }
        if answer == Answer::NotOwner {
            // This node or the asked one has not applied the placement yet.
            let again_at = backoff(cx.now, asking.since, NOT_OWNER_AGAIN);
            return self.ask_again.set(ticket, again_at);
        }
        self.forget_ask(ticket);
        cx.reply(ticket, answer);
    }

    fn forget_ask(&mut self, ticket: Ticket) {
        self.asks.remove(&ticket);
        self.ask_again.stop(&ticket);
    }

    // The owner of a bucket.

    fn on_ask(&mut self, cx: &mut Context, asker: Asker, since: Epoch, ask: Ask) {
        let (session, number) = (ask.session, ask.session.bucket());
        let copies = self.copies.range(SessionId::all_of(number));
        let unconfirmed = copies.map(|(_, it)| it.changes.len() + it.waiting.len());
        if unconfirmed.sum::<usize>() >= UNCONFIRMED_MAX {
            return;
        }
        let bucket = self.own_bucket(session);
        let Some(bucket) = bucket.filter(|it| it.owner.since == since) else {
            return cx.send_answer(asker, Answer::NotOwner);
        };
        let may_lag = matches!(ask.request, Request::Save { may_lag: true, .. })
            && self.changes_at_risk(number) < LAG_MAX
            && !self.moves.contains_key(&number);
        let stamp = self.next_stamp(bucket);
        let (answer, is_changed) = self.store(session).execute(cx.now, stamp, &ask);
        // The backup need not know of a refusal. A repeated request is copied again, because this
        // node may hold an unconfirmed change from when it last owned the bucket.
        let is_refused = matches!(answer, Answer::Moved | Answer::Full);
        let copying = self.copies.get(&session);
        let is_under_way = copying.is_some_and(|it| !it.is_at(bucket.backup));
        let needs_copy = is_changed || !is_refused && !is_under_way;
        self.changes += u64::from(needs_copy);
        if needs_copy && bucket.backup.is_some() {
            let copying = self.copies.entry(session).or_default();
            copying.stamp = stamp;
            copying.changes.push(stamp);
            self.send_copy(cx, session);
        }
        self.idle_scan.set_if_unset(cx.now + IDLE_SCAN);
        let lags = may_lag && answer == Answer::Saved;
        let waits = !lags && !is_refused;
        if waits && let Some(copying) = self.copies.get_mut(&session) {
            // A repeated request gets one answer, the latest. An unchanged answer keeps its earlier
            // stamp, or retransmissions would postpone it for ever.
            let is_outdated = |(_, other, old): &(_, _, _)| *other == asker && *old != answer;
            copying.waiting.retain(|it| !is_outdated(it));
            if copying.waiting.iter().all(|(_, other, _)| *other != asker) {
                copying.waiting.push((copying.stamp, asker, answer));
            }
            self.settle_copy(cx, session);
            if self.copy_again.moment(&session).is_none() {
                // The answer must not wait for the queued copies of all other sessions.
                self.send_copy(cx, session);
            }
        } else {
            cx.send_answer(asker, answer);
        }
    }

    fn next_stamp(&self, bucket: Bucket) -> Stamp {
        Stamp {
            epoch: bucket.epoch,
            change: self.changes + 1,
        }
    }

    /// Changes of a bucket that its backup or its target has not confirmed.
    fn changes_at_risk(&self, bucket: u16) -> usize {
        let all = self.copies.range(SessionId::all_of(bucket));
        all.map(|(_, copying)| copying.changes.len().max(1)).sum()
    }

    /// Sends the last change of a session to the replicas that lack it.
    fn send_copy(&mut self, cx: &mut Context, session: SessionId) {
        if let Some(copying) = self.copies.get_mut(&session) {
            copying.since = cx.now;
            self.retransmit_copy(cx, session);
        }
    }

    /// The same, without starting the backoff anew.
    fn retransmit_copy(&mut self, cx: &mut Context, session: SessionId) {
        let record = self.record(session).cloned();
        if let Some(bucket) = self.own_bucket(session)
            && let Some(copying) = self.copies.get_mut(&session)
        {
            copying.sent_at = cx.now;
            for receiver in copying.lagging(&bucket) {
                let message = Message::Copy {
                    epoch: bucket.epoch,
                    session,
                    stamp: copying.stamp,
                    record: record.clone(),
                };
                let to = receiver.peer.node;
                cx.out.push(Output::Send { to, message });
            }
            let again_at = backoff(cx.now, copying.since, COPY_AGAIN);
            self.copy_again.set(session, again_at);
        }
    }

    /// Whether a copy or its confirmation probably waits in a queue, for all replicas.
    fn is_copy_delayed(&self, now: Time, session: SessionId) -> bool {
        let copy = self.own_bucket(session).zip(self.copies.get(&session));
        copy.is_some_and(|(bucket, copying)| {
            let is_overdue = |to| self.copy_round_trips.is_overdue(now, to, copying.sent_at);
            !(copying.lagging(&bucket)).any(|it| is_overdue(it.peer.node))
        })
    }

    /// Queues the last change of a session for the backup or, if that has it, for the target.
    fn queue_copy(&mut self, session: SessionId) {
        let first = self.lagging(session).next();
        if let Some(to) = first {
            self.queues.push(to.peer.node, session);
        }
    }

    /// Sends the queued copies whose turn it is, unless a fresh change has sent them meanwhile.
    fn send_queued(&mut self, cx: &mut Context) {
        while let Some(session) = self.queues.pop() {
            match self.copy_again.moment(&session) {
                None => self.send_copy(cx, session),
                Some(_) => self.queues.remove(session),
            }
        }
    }

    /// The backup or the target has confirmed the changes of a session up to `stamp`. A node that
    /// confirms a marker is alive and has applied its epoch, so it confirms earlier markers, too.
    fn on_copied(&mut self, cx: &mut Context, session: SessionId, by: Replica, stamp: Stamp) {
        if let Some(copying) = self.copies.get(&session)
            && self.copy_again.moment(&session).is_some()
        {
            let (from, sent_at) = (by.peer.node, copying.sent_at);
            self.copy_round_trips.on_answer(cx.now, from, sent_at);
        }
        if self.markers.get(&session).is_none_or(|it| *it > stamp) {
            return self.confirm(cx, session, by, stamp);
        }
        let markers = self.markers.iter();
        let earlier = markers.filter(|(id, it)| **it <= stamp && **id != session);
        let earlier = earlier.filter_map(|(&id, &stamp)| {
            let replica = self.own_bucket(id)?.replica(by.peer)?;
            Some((id, replica, stamp))
        });
        for (id, by, stamp) in earlier.chain([(session, by, stamp)]).collect::<Vec<_>>() {
            self.confirm(cx, id, by, stamp);
        }
        self.send_markers(cx);
    }

    /// Records that a replica has one copy, and sends the answers and copies that waited for that.
    fn confirm(&mut self, cx: &mut Context, session: SessionId, by: Replica, stamp: Stamp) {
        let Some(copying) = self.copies.get_mut(&session) else {
            return;
        };
        let confirmed = copying.confirmed.entry(by).or_default();
        *confirmed = stamp.max(*confirmed);
        if self.queues.is_in_flight(session) {
            self.queues.remove(session);
        }
        // A target that has never answered must not delay saves.
        if self.own_bucket(session).and_then(|it| it.target) == Some(by) {
            self.begin_move(session.bucket());
        }
        self.settle_copy(cx, session);
        self.send_queued(cx);
    }

    /// Sends the answers whose changes are confirmed, and forgets a copy that all replicas have.
    fn settle_copy(&mut self, cx: &mut Context, session: SessionId) {
        let (number, bucket) = (session.bucket(), self.own_bucket(session));
        let is_stored = self.record(session).is_some();
        let Some((bucket, copying)) = bucket.zip(self.copies.get_mut(&session)) else {
            return;
        };
        let by_all = copying.confirmed_by(bucket.receivers());
        let saved = match self.moves.contains_key(&number) {
            true => by_all,
            false => copying.confirmed_by(bucket.backup),
        };
        let ready = copying.waiting.extract_if(.., |(at, ..)| *at <= saved);
        let ready: Vec<_> = ready.collect();
        // A silent target must not stop a bucket at `UNCONFIRMED_MAX`. But nothing else bounds the
        // copies of sessions that are not stored, so those count until the target has them.
        let done = if is_stored { saved } else { by_all };
        copying.changes.retain(|it| *it > done);
        let is_receiver = |replica: &Replica| bucket.receivers().any(|it| it == *replica);
        copying.confirmed.retain(|replica, _| is_receiver(replica));
        if copying.stamp <= by_all {
            self.forget_copy(session);
            self.copied = self.copied.saturating_add(1);
        }
        for (_, asker, answer) in ready {
            cx.send_answer(asker, answer);
        }
        self.advance_move(cx.now, number);
    }

    fn forget_copy(&mut self, session: SessionId) -> Option<Copying> {
        self.copy_again.stop(&session);
        self.queues.remove(session);
        self.markers.remove(&session);
        self.copies.remove(&session)
    }

    /// Ends the owned sessions that were unused for [`IDLE`].
    fn end_idle(&mut self, cx: &mut Context) {
        let idle = self.owned().flat_map(|(number, bucket)| {
            let all = self.stored(*number);
            let expired = all.filter(|(_, stored)| cx.now >= stored.changed_at + IDLE);
            expired.map(|(session, _)| (*session, *bucket))
        });
        let idle = Vec::from_iter(idle.take(IDLE_ENDED_MAX));
        let has_more = idle.len() == IDLE_ENDED_MAX;
        for (session, bucket) in idle {
            self.store(session).remove(session);
            if bucket.backup.is_some() {
                self.copies.entry(session).or_default().stamp = self.next_stamp(bucket);
                self.changes += 1;
                self.queue_copy(session);
            }
        }
        self.send_queued(cx);
        if has_more {
            self.idle_scan.set(cx.now + IDLE_SCAN_AGAIN);
        } else if self.held.values().any(|store| !store.records.is_empty()) {
            self.idle_scan.set(cx.now + IDLE_SCAN);
        }
    }

    // Moves.

    /// A bucket that has a target finishes that move first.
    fn on_hand_over(&mut self, cx: &mut Context) {
        let movable = self.owned().filter(|(number, it)| {
            it.backup.is_some() && it.target.is_none() && !self.moves.contains_key(number)
        });
        for (number, bucket) in movable.map(|(n, it)| (*n, *it)).collect::<Vec<_>>() {
            self.queue_marker(number, bucket);
            self.begin_move(number);
        }
        self.send_markers(cx);
        self.send_queued(cx);
    }

    /// Even an empty bucket moves only to a node that has just confirmed a copy, because that node
    /// may have died unnoticed. So the owner queues a *marker*: a copy of the bucket's first id.
    /// If that id is a real session, it goes through the ordinary queue.
    fn queue_marker(&mut self, number: u16, bucket: Bucket) {
        let first = *SessionId::all_of(number).start();
        let stamp = self.next_stamp(bucket);
        self.changes += 1;
        let pending = self.copies.get(&first).map(|it| it.stamp);
        self.copies.entry(first).or_default().stamp = stamp;
        if self.record(first).is_none() && pending == self.markers.remove(&first) {
            self.markers.insert(first, stamp);
        } else {
            self.queue_copy(first);
        }
    }

    /// Sends each node its latest marker. Its confirmation also counts for the earlier ones.
    fn send_markers(&mut self, cx: &mut Context) {
        let mut latest = BTreeMap::new();
        for (&id, &stamp) in &self.markers {
            for to in self.lagging(id) {
                let known = latest.entry(to.peer).or_insert((stamp, id));
                *known = (stamp, id).max(*known);
            }
        }
        for (_, id) in latest.into_values() {
            if self.copy_again.moment(&id).is_none() {
                self.send_copy(cx, id);
            }
        }
    }

    /// From now until its next placement, the answers of a bucket wait for all its replicas.
    fn begin_move(&mut self, number: u16) {
        if let Entry::Vacant(entry) = self.moves.entry(number) {
            entry.insert(false);
            for (_, copying) in self.copies.range_mut(SessionId::all_of(number)) {
                copying.before_move = copying.stamp;
            }
        }
    }

    /// A move is ready when all replicas have the changes from before it began.
    fn advance_move(&mut self, now: Time, number: u16) {
        if let Some(is_ready @ false) = self.moves.get_mut(&number)
            && let Some(bucket) = self.buckets.get(&number)
        {
            let mut copies = self.copies.range(SessionId::all_of(number));
            *is_ready = copies.all(|(_, it)| it.confirmed_by(bucket.receivers()) >= it.before_move);
            if *is_ready {
                self.move_timer.set_at_latest(now + MOVE_BATCH);
            }
        }
    }

    fn propose_switchover(&mut self, cx: &mut Context) {
        let ready = self.moves.iter().filter(|(_, is_ready)| **is_ready);
        let ready = ready.filter_map(|(&number, _)| Some((number, self.bucket(number)?.epoch)));
        for chunk in ready.collect::<Vec<_>>().chunks(PLACED_MAX) {
            let (from, buckets) = (self.me, chunk.to_vec());
            let command = SessionCommand::Switchover { from, buckets };
            cx.out.push(Output::Propose(command));
            self.move_timer.set(cx.now + SWITCHOVER_AGAIN);
        }
    }

    // The control log.

    fn on_placed(&mut self, cx: &mut Context, buckets: Vec<(u16, Bucket)>) {
        let (mut changed, mut moved) = (BTreeSet::new(), BTreeSet::new());
        for (number, bucket) in buckets {
            let before = self.buckets.insert(number, bucket);
            if before.is_some_and(|it| it.owner != bucket.owner) {
                moved.insert(number);
            }
            if before != Some(bucket) {
                changed.insert(number);
                self.on_bucket_changed(cx, number, before, bucket);
            }
        }
        // This must happen in the same step, so that no later copy overtakes an early one.
        for copy in core::mem::take(&mut self.early).copies {
            // The owner has retransmitted an older copy. A forged one must not stay valid.
            if cx.now.since(copy.received_at) <= AGAIN_MAX {
                self.on_copy(cx, copy);
            }
        }
        self.send_markers(cx);
        self.send_queued(cx);
        let mut affected = Vec::new();
        for (ticket, Asking { ask, since, .. }) in &mut self.asks {
            let number = ask.session.bucket();
            if changed.contains(&number) {
                *since = cx.now;
                // The former owner may have opened it, and all its replicas may be gone. Opening it
                // again would give an empty session to a client that has saved state in it.
                let may_be_lost = ask.request == Request::Open && moved.contains(&number);
                affected.push((*ticket, may_be_lost));
            }
        }
        for (ticket, may_be_lost) in affected {
            if may_be_lost {
                self.forget_ask(ticket);
                cx.reply(ticket, Answer::Lost);
            } else {
                self.send_ask(cx, ticket);
            }
        }
    }

    /// A bucket has another owner, backup or target.
    fn on_bucket_changed(
        &mut self,
        cx: &mut Context,
        number: u16,
        before: Option<Bucket>,
        bucket: Bucket,
    ) {
        // The stored sessions are complete only while this node stays a replica without a gap.
        let replica = bucket.replica(self.me);
        if replica != before.and_then(|it| it.replica(self.me)) {
            self.held.remove(&number);
        }
        let is_owner = bucket.owner.peer == self.me;
        if is_owner && before.is_some_and(|it| it.owner.peer != self.me) {
            let sessions = self.stored(number).len();
            self.migrated += sessions as u64;
            // These sessions may never get a request that starts the scan.
            if sessions > 0 {
                self.idle_scan.set_if_unset(cx.now + IDLE_SCAN);
            }
        }
        self.moves.remove(&number);
        let uncopied = self.copies.range(SessionId::all_of(number));
        let mut uncopied: Vec<SessionId> = uncopied.map(|(session, _)| *session).collect();
        if before.is_some_and(|it| it.owner != bucket.owner) {
            for session in uncopied.drain(..) {
                for (_, asker, _) in self.forget_copy(session).unwrap_or_default().waiting {
                    cx.send_answer(asker, Answer::NotOwner);
                }
            }
        }
        if is_owner {
            self.queue_copies(cx.now, number, before, bucket);
        }
        for session in uncopied {
            self.settle_copy(cx, session);
            // Answers may wait for copies that were under way, so they skip the queue.
            let copying = self.copies.get(&session);
            let is_awaited = copying.is_some_and(|it| !it.waiting.is_empty());
            if is_awaited || self.copy_again.moment(&session).is_some() {
                self.send_copy(cx, session);
            }
            // It may be in the queue of a node that is no longer a receiver.
            if !self.markers.contains_key(&session) {
                self.queue_copy(session);
            }
        }
    }

    /// Queues all sessions of a bucket for a replica that it did not have `before`.
    fn queue_copies(&mut self, now: Time, number: u16, before: Option<Bucket>, bucket: Bucket) {
        let is_known = |it: &Replica| before.and_then(|old| old.replica(it.peer)) == Some(*it);
        let mut stamps = Vec::new();
        if !bucket.receivers().all(|it| is_known(&it)) {
            let all = self.stored(number);
            stamps.extend(all.map(|(session, stored)| (*session, stored.stamp)));
        }
        if self.queues.is_empty() {
            (self.copying_since, self.copied) = (now, 0);
        }
        for (session, stamp) in stamps {
            let copying = self.copies.entry(session).or_insert_with(|| Copying {
                confirmed: (bucket.receivers().filter(is_known))
                    .map(|it| (it, stamp))
                    .collect(),
                ..Copying::default()
            });
            copying.stamp = copying.stamp.max(stamp);
            self.queue_copy(session);
        }
        if bucket.target.is_some() {
            self.queue_marker(number, bucket);
        }
    }

    // Helpers.

    /// The buckets that this node owns.
    fn owned(&self) -> impl Iterator<Item = (&u16, &Bucket)> {
        let all = self.buckets.iter();
        all.filter(|(_, it)| it.owner.peer == self.me)
    }

    /// The bucket of a session, if this node owns it.
    fn own_bucket(&self, session: SessionId) -> Option<Bucket> {
        let bucket = self.bucket(session.bucket())?;
        (bucket.owner.peer == self.me).then_some(*bucket)
    }

    /// The receivers that lack the last change of a session, if this node owns it.
    fn lagging(&self, session: SessionId) -> impl Iterator<Item = Replica> {
        let copy = self.own_bucket(session).zip(self.copies.get(&session));
        copy.into_iter()
            .flat_map(|(bucket, it)| it.lagging(&bucket))
    }

    /// The replica on `node`, if it gets the copies of a session from `owner` and `epoch` is in
    /// force (I2). One of the two is this node, which must be named in its present boot.
    fn receiver(
        &self,
        session: SessionId,
        epoch: Epoch,
        owner: NodeId,
        node: NodeId,
    ) -> Option<Replica> {
        let bucket = self.bucket(session.bucket())?;
        let is_in_force = bucket.epoch == epoch && bucket.replica(self.me).is_some();
        let receiver = bucket.receivers().find(|it| it.peer.node == node);
        receiver.filter(|_| is_in_force && bucket.owner.peer.node == owner)
    }

    /// Where a session is stored. This node must be a replica of its bucket.
    fn store(&mut self, session: SessionId) -> &mut Store {
        self.held.entry(session.bucket()).or_default()
    }

    /// The stored sessions of a bucket.
    fn stored(&self, number: u16) -> btree_map::Iter<'_, SessionId, Stored> {
        let store = self.held.get(&number);
        store.map(|it| it.records.iter()).unwrap_or_default()
    }
}

/// When to retransmit a message that has been unanswered from `since` on. The first repetitions
/// come soon, because the receiver may only have lacked the placement, and now have it. Later ones
/// come more and more rarely: the message probably waits in a queue, which repetitions only make
/// longer.
fn backoff(now: Time, since: Time, pause_min: Duration) -> Time {
    now + (now.since(since) / 2).clamp(pause_min, AGAIN_MAX)
}
