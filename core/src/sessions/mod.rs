//! Sessions that outlive the node they run on.
//!
//! A session is what a host remembers of one client: a state, the number of the last request it has
//! done, and its last replies. The owner of the session's bucket answers for it, and passes each
//! change on to the backup before it says that the change is saved. Both are named by the control
//! log ([`Buckets`](crate::control::sessions::Buckets)); the sessions themselves never pass through
//! it.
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
//!
//! * I1: what was answered as saved is held by owner and backup, unless no other node lives.
//! * I2: a backup takes copies under the epoch in force only. An owner that was replaced and does
//!   not know it can therefore save nothing, nor say that a session is lost.
//! * I3: a session has one holder, the last to open or resume it; others can save nothing.
//! * I4: a request takes effect once: a save with a number that is done changes nothing. If it says
//!   something else than the one before, its holder had not heard of that one, and must not reply.
//!
//! Deliberately absent: sessions on disk. They live as long as one of their two nodes does.

mod record;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

pub use record::{
    Holder, NoSessionId, REPLIES_BYTES_MAX, REPLIES_MAX, Record, STATE_BYTES_MAX, SessionId, Stamp,
    Turn,
};
use serde::{Deserialize, Serialize};

use crate::control::SessionCommand;
use crate::control::sessions::{Bucket, PLACED_MAX};
use crate::id::{Epoch, NodeId, Peer, Ticket};
use crate::payload::Payload;
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// Sessions of one bucket.
pub const SESSIONS_MAX: usize = 4096;
/// Bytes of the states and replies of one bucket.
pub const BUCKET_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A session that nobody uses for so long ends.
pub const IDLE: Duration = Duration::from_secs(3600);
/// Questions of this node that may wait for their answers.
pub const ASKS_MAX: usize = 32 * 1024;
/// A question without an answer is asked again after this long.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// A copy that the backup does not confirm is sent again after this long.
const COPY_AGAIN: Duration = Duration::from_millis(100);
/// Copies for a new backup that are under way at a time. Those of fresh changes go at once.
const COPIES_MAX: usize = 256;
/// Changes of one bucket that may be answered before the backup has them.
const LAG_MAX: usize = 64;
/// Changes and answers of one bucket that may wait for the backup. Further questions are dropped,
/// and asked again: a backup that confirms nothing could otherwise fill the owner's memory.
const UNCONFIRMED_MAX: usize = 256;
/// How long buckets that are handed over answer nothing.
const FREEZE: Duration = Duration::from_millis(500);
/// What hands a bucket over is decided by then; until then no change is answered before the backup
/// has it.
const HANDED_OVER: Duration = Duration::from_secs(30);
/// How often idle sessions are looked for.
const SWEEP: Duration = Duration::from_secs(60);

/// What is asked about a session.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Request {
    /// Begin it. If its bucket moves before the answer, it counts as lost: begin another one.
    Open,
    /// Go on with it, in place of its last holder.
    Resume,
    /// A request of the client is done.
    Save {
        /// Its number, higher than any before.
        sequence: u64,
        /// The state after it.
        state: Payload,
        /// What the client is told.
        reply: Payload,
        /// Answer before the backup has it, as long as it lags by few changes.
        may_lag: bool,
    },
    /// End it.
    End,
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// The asker holds the session, which is so.
    Held(Record),
    /// It is saved.
    Saved,
    /// It has ended.
    Ended,
    /// There is no such session: it has ended, or its owner and its backup are gone.
    Lost,
    /// Another one has resumed it since.
    Moved,
    /// The bucket holds as many sessions or bytes as it may, or too many questions wait here.
    Full,
    /// The asked node does not answer for this bucket, or not now: ask its owner.
    NotOwner,
}

/// What nodes tell each other about sessions.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message {
    /// A question to the owner of a bucket.
    Ask {
        /// Repeated in the answer.
        number: Ticket,
        /// Since when the owner holds the bucket, as the asker knows. One that has begun anew lacks
        /// what was opened before, and must not open it again.
        since: Epoch,
        /// Which session.
        session: SessionId,
        /// Who holds it, or wants to.
        holder: Holder,
        /// What.
        request: Request,
    },
    /// The answer.
    Answer {
        /// To which question.
        number: Ticket,
        /// It.
        answer: Answer,
    },
    /// A change, for the backup.
    Copy {
        /// The epoch of the bucket that the owner acts under.
        epoch: Epoch,
        /// Which session.
        session: SessionId,
        /// Which change of it.
        stamp: Stamp,
        /// What it is now; `None` when it has ended.
        record: Option<Record>,
    },
    /// The backup has it.
    Copied {
        /// The epoch that the copy was made under.
        epoch: Epoch,
        /// Which session.
        session: SessionId,
        /// Up to which change.
        stamp: Stamp,
    },
}

/// What the machine receives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// The host asks something about a session.
    Ask {
        /// Under which the answer goes out.
        ticket: Ticket,
        /// Which session.
        session: SessionId,
        /// As which holder.
        holder: Holder,
        /// What.
        request: Request,
    },
    /// The host waits no longer for what it asked as this holder. It may have been done.
    Abandoned {
        /// Which session.
        session: SessionId,
        /// As which holder.
        holder: Holder,
    },
    /// Hand the buckets of this node over to their backups; repeated until it has none.
    HandOver,
    /// A message of another node.
    Received {
        /// Who sent it.
        from: NodeId,
        /// What it says.
        message: Message,
    },
    /// The control log has placed buckets.
    Placed(Vec<(u16, Bucket)>),
}

/// What the machine wants done.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send to another node. May be lost, but not overtaken by what is sent there later.
    Send {
        /// To whom.
        to: NodeId,
        /// What.
        message: Message,
    },
    /// Answer the host.
    Reply {
        /// Under this ticket.
        ticket: Ticket,
        /// With this.
        answer: Answer,
    },
    /// Put a command through the control log. Its outcome does not matter: what it changes comes as
    /// [`Input::Placed`].
    Propose(SessionCommand),
}

/// How the sessions of this node are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Status {
    /// Buckets that this node answers for.
    pub buckets: usize,
    /// Buckets that it keeps copies of, for others.
    pub backups: usize,
    /// Sessions in them.
    pub sessions: usize,
    /// Those whose last change the backup does not have yet.
    pub uncopied: usize,
    /// How long copying them will take at the pace so far; `None` when nothing is to be copied, or
    /// nothing was yet.
    pub copied_in: Option<Duration>,
    /// Sessions that have come to this node because their owner was gone or has handed them over.
    pub migrated: u64,
}

/// A question of this node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Ask {
    session: SessionId,
    holder: Holder,
    request: Request,
}

/// The sessions of one bucket.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Held {
    /// Since which entry they are complete.
    since: Epoch,
    records: BTreeMap<SessionId, Kept>,
    /// Of their states and replies.
    bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Kept {
    record: Record,
    /// Its holder before the last one: a late repetition of its question does not bring it back.
    replaced: Option<Holder>,
    stamp: Stamp,
    /// When it last changed here.
    changed_at: Time,
}

/// The last change of a session, which the backup does not have yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Copying {
    stamp: Stamp,
    /// All changes that the backup has not confirmed.
    changes: Vec<Stamp>,
    /// The answers that wait for it, or for one before.
    waiting: Vec<(Stamp, (NodeId, Ticket), Answer)>,
}

/// The copies made for new backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Pace {
    since: Time,
    copied: u32,
}

/// The sessions of one node: those that it answers for, those it keeps copies of, and the questions
/// of its own host.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sessions {
    me: Peer,
    /// As the log says, as far as it is applied here.
    buckets: BTreeMap<u16, Bucket>,
    held: BTreeMap<u16, Held>,
    asks: BTreeMap<Ticket, Ask>,
    ask_again: Timers<Ticket>,
    copies: BTreeMap<SessionId, Copying>,
    copy_again: Timers<SessionId>,
    /// Copies for a new backup that wait for their turn.
    queue: VecDeque<SessionId>,
    pace: Pace,
    changes: u64,
    /// Until when this node answers nothing, because it hands its buckets over.
    frozen: Timer,
    /// When that last began.
    frozen_at: Option<Time>,
    /// When it was last to hand them over.
    handed_over_at: Option<Time>,
    sweep: Timer,
    migrated: u64,
    /// Messages of this node to itself.
    own: VecDeque<Message>,
}

impl Sessions {
    /// A node that holds nothing yet.
    #[must_use]
    pub fn new(me: Peer) -> Sessions {
        Sessions {
            me,
            buckets: BTreeMap::new(),
            held: BTreeMap::new(),
            asks: BTreeMap::new(),
            ask_again: Timers::default(),
            copies: BTreeMap::new(),
            copy_again: Timers::default(),
            queue: VecDeque::new(),
            pace: Pace::default(),
            changes: 0,
            frozen: Timer::stopped(),
            frozen_at: None,
            handed_over_at: None,
            sweep: Timer::stopped(),
            migrated: 0,
            own: VecDeque::new(),
        }
    }

    /// Handles one input and appends the outputs.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Tick => self.on_tick(now, out),
            Input::Ask {
                ticket,
                session,
                holder,
                request,
            } => self.on_host(
                now,
                ticket,
                Ask {
                    session,
                    holder,
                    request,
                },
                out,
            ),
            Input::Abandoned { session, holder } => {
                self.asks
                    .retain(|_, ask| (ask.session, ask.holder) != (session, holder));
            }
            Input::HandOver => self.on_hand_over(now, out),
            Input::Received { from, message } => self.on_message(now, from, message, out),
            Input::Placed(buckets) => self.on_placed(now, buckets, out),
        }
        while let Some(message) = self.own.pop_front() {
            self.on_message(now, self.me.node, message, out);
        }
    }

    /// When to be stepped next.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let why = Wake::Session;
        let again = Deadline::earliest(self.ask_again.deadline(why), self.copy_again.deadline(why));
        let own = Deadline::earliest(self.frozen.deadline(why), self.sweep.deadline(why));
        Deadline::earliest(again, own)
    }

    /// Who holds a bucket, as far as the log is applied here.
    #[must_use]
    pub fn bucket(&self, number: u16) -> Option<&Bucket> {
        self.buckets.get(&number)
    }

    /// How the sessions of this node are.
    #[must_use]
    pub fn status(&self, now: Time) -> Status {
        let owned = self
            .buckets
            .iter()
            .filter(|(_, it)| it.owner.peer == self.me);
        let held = owned
            .clone()
            .filter_map(|(number, _)| self.held.get(number));
        let uncopied = self.copies.len();
        let pace = (self.pace.copied > 0 && uncopied > 0).then(|| {
            let spent = now.since(self.pace.since) / self.pace.copied;
            spent.saturating_mul(u32::try_from(uncopied).unwrap_or(u32::MAX))
        });
        let kept = self.buckets.values().filter_map(|it| it.backup);
        Status {
            buckets: owned.count(),
            backups: kept.filter(|it| it.peer == self.me).count(),
            sessions: held.map(|held| held.records.len()).sum(),
            uncopied,
            copied_in: pace,
            migrated: self.migrated,
        }
    }

    fn on_tick(&mut self, now: Time, out: &mut Vec<Output>) {
        while let Some(ticket) = self.ask_again.fire(now) {
            self.ask(now, ticket, out);
        }
        while let Some(session) = self.copy_again.fire(now) {
            self.copy(now, session, out);
        }
        self.frozen.fire(now);
        if self.sweep.fire(now) {
            self.end_idle(now, out);
        }
    }

    // The host's questions.

    fn on_host(&mut self, now: Time, ticket: Ticket, ask: Ask, out: &mut Vec<Output>) {
        if self.asks.len() >= ASKS_MAX {
            let answer = Answer::Full;
            return out.push(Output::Reply { ticket, answer });
        }
        self.asks.insert(ticket, ask);
        self.ask(now, ticket, out);
    }

    /// Asks the owner, as this node knows it. Without one the question waits for the log.
    fn ask(&mut self, now: Time, ticket: Ticket, out: &mut Vec<Output>) {
        let Some(ask) = self.asks.get(&ticket) else {
            return;
        };
        self.ask_again.set(ticket, now + ASK_AGAIN);
        let Some(bucket) = self.buckets.get(&ask.session.bucket()) else {
            let start = Output::Propose(SessionCommand::Start);
            if self.buckets.is_empty() && !out.contains(&start) {
                out.push(start);
            }
            return;
        };
        let message = Message::Ask {
            number: ticket,
            since: bucket.owner.since,
            session: ask.session,
            holder: ask.holder,
            request: ask.request.clone(),
        };
        let to = bucket.owner.peer.node;
        self.send(to, message, out);
    }

    fn on_answer(&mut self, ticket: Ticket, answer: Answer, out: &mut Vec<Output>) {
        // The question is asked again when the log names another owner, or a little later.
        if answer != Answer::NotOwner && self.asks.remove(&ticket).is_some() {
            self.ask_again.stop(&ticket);
            out.push(Output::Reply { ticket, answer });
        }
    }

    /// Only the node that was asked last answers, and it gives a session to the holder that asked.
    /// Any other answer is forged, or is for the last process of this node.
    fn is_expected(&self, from: NodeId, ticket: Ticket, answer: &Answer) -> bool {
        self.asks.get(&ticket).is_some_and(|ask| {
            let bucket = self.buckets.get(&ask.session.bucket());
            let is_other = |record: &Record| record.holder != ask.holder;
            bucket.is_some_and(|it| it.owner.peer.node == from)
                && !matches!(answer, Answer::Held(record) if is_other(record))
        })
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, out: &mut Vec<Output>) {
        match message {
            Message::Ask {
                number,
                since,
                session,
                holder,
                request,
            } => {
                let ask = Ask {
                    session,
                    holder,
                    request,
                };
                let bucket = self.buckets.get(&session.bucket());
                let is_known = bucket.is_some_and(|it| it.owner.since == since);
                // A node speaks for the clients that are connected with it.
                if holder.peer.node == from && is_known {
                    self.on_ask(now, (from, number), ask, out);
                }
            }
            Message::Answer { number, answer } => {
                if self.is_expected(from, number, &answer) {
                    self.on_answer(number, answer, out);
                }
            }
            Message::Copy {
                epoch,
                session,
                stamp,
                record,
            } => self.on_copy(now, (from, epoch), session, (stamp, record), out),
            Message::Copied {
                epoch,
                session,
                stamp,
            } => self.on_copied(now, (from, epoch), session, stamp, out),
        }
    }

    // The owner of a bucket.

    fn on_ask(&mut self, now: Time, by: (NodeId, Ticket), ask: Ask, out: &mut Vec<Output>) {
        let (session, number) = (ask.session, ask.session.bucket());
        let copies = self.copies.range(SessionId::all_of(number));
        let unconfirmed = copies.map(|(_, it)| it.changes.len() + it.waiting.len());
        if unconfirmed.sum::<usize>() >= UNCONFIRMED_MAX {
            return;
        }
        let bucket = self.buckets.get(&number).copied();
        let bucket = bucket.filter(|it| it.owner.peer == self.me && !self.frozen.is_set());
        let may_lag = matches!(ask.request, Request::Save { may_lag: true, .. })
            && self.changes_at_risk(number) < LAG_MAX
            && self.handed_over_at.is_none_or(|at| now >= at + HANDED_OVER);
        let (Some(bucket), Some(held)) = (bucket, self.held.get_mut(&number)) else {
            return self.answer(by, Answer::NotOwner, out);
        };
        let stamp = Stamp {
            epoch: bucket.epoch,
            change: self.changes + 1,
        };
        let (answer, is_changed) = held.execute(now, stamp, &ask);
        if is_changed && bucket.backup.is_some() {
            let copying = self.copies.entry(session).or_default();
            copying.stamp = stamp;
            copying.changes.push(stamp);
            self.copy(now, session, out);
        }
        self.changes += u64::from(is_changed);
        if !self.sweep.is_set() {
            self.sweep.set(now + SWEEP);
        }
        // What is refused has changed nothing that the backup must know of.
        let waits = !may_lag && !matches!(answer, Answer::Moved | Answer::Full);
        let waits = waits && !mutant!(SavesWithoutBackup);
        match self.copies.get_mut(&session).filter(|_| waits) {
            Some(copying) => copying.wait(by, answer),
            None => self.answer(by, answer, out),
        }
    }

    /// Changes of a bucket that its backup has not confirmed.
    fn changes_at_risk(&self, bucket: u16) -> usize {
        let all = self.copies.range(SessionId::all_of(bucket));
        all.map(|(_, copying)| copying.changes.len().max(1)).sum()
    }

    /// Sessions of a bucket whose last change its backup has not confirmed.
    fn uncopied(&self, bucket: u16) -> impl Iterator<Item = SessionId> {
        let all = self.copies.range(SessionId::all_of(bucket));
        all.map(|(session, _)| *session)
    }

    /// Sends the last change of a session to the backup.
    fn copy(&mut self, now: Time, session: SessionId, out: &mut Vec<Output>) {
        let number = session.bucket();
        let bucket = self.buckets.get(&number);
        let bucket = bucket.filter(|it| it.owner.peer == self.me);
        let Some((epoch, backup)) = bucket.and_then(|it| Some((it.epoch, it.backup?))) else {
            return;
        };
        let Some(copying) = self.copies.get(&session) else {
            return;
        };
        let held = self.held.get(&number);
        let kept = held.and_then(|held| held.records.get(&session));
        let message = Message::Copy {
            epoch,
            session,
            stamp: copying.stamp,
            record: kept.map(|kept| kept.record.clone()),
        };
        self.copy_again.set(session, now + COPY_AGAIN);
        self.send(backup.peer.node, message, out);
    }

    /// Sends what waits for its turn, as long as not too much is under way.
    fn copy_next(&mut self, now: Time, out: &mut Vec<Output>) {
        while self.copy_again.len() < COPIES_MAX {
            let Some(session) = self.queue.pop_front() else {
                return;
            };
            if self.copy_again.moment(&session).is_none() {
                self.copy(now, session, out);
            }
        }
    }

    fn on_copied(
        &mut self,
        now: Time,
        (from, epoch): (NodeId, Epoch),
        session: SessionId,
        stamp: Stamp,
        out: &mut Vec<Output>,
    ) {
        let bucket = self.buckets.get(&session.bucket());
        let is_backup = |it: &&Bucket| {
            let backup = it.backup.map(|it| it.peer.node);
            it.owner.peer == self.me && it.epoch == epoch && backup == Some(from)
        };
        let Some(copying) = self.copies.get_mut(&session) else {
            return;
        };
        if !bucket.is_some_and(|it| is_backup(&it)) {
            return;
        }
        let answers = copying.release(stamp);
        copying.changes.retain(|it| *it > stamp);
        if copying.stamp <= stamp {
            self.copies.remove(&session);
            self.copy_again.stop(&session);
            self.pace.copied = self.pace.copied.saturating_add(1);
        }
        for (by, answer) in answers {
            self.answer(by, answer, out);
        }
        self.copy_next(now, out);
        if self.frozen.is_set() && self.copies.is_empty() {
            self.hand_over(out);
        }
    }

    /// Nothing is answered while the log decides. So that this is short, it begins only when few
    /// copies are missing; and between two tries everything is answered for as long.
    fn on_hand_over(&mut self, now: Time, out: &mut Vec<Output>) {
        self.handed_over_at = Some(now);
        let is_rested = self.frozen_at.is_none_or(|at| now >= at + 2 * FREEZE);
        if is_rested && self.copies.len() <= COPIES_MAX {
            self.frozen.set(now + FREEZE);
            self.frozen_at = Some(now);
            self.hand_over(out);
        }
    }

    /// Proposes to hand over all buckets whose backup has everything.
    fn hand_over(&mut self, out: &mut Vec<Output>) {
        let is_ready = |(number, bucket): &(&u16, &Bucket)| {
            let is_own = bucket.owner.peer == self.me && bucket.backup.is_some();
            is_own && self.uncopied(**number).next().is_none()
        };
        let ready = self.buckets.iter().filter(is_ready);
        let ready: Vec<(u16, Epoch)> = ready.map(|(number, it)| (*number, it.epoch)).collect();
        for buckets in ready.chunks(PLACED_MAX) {
            out.push(Output::Propose(SessionCommand::HandOver {
                from: self.me,
                buckets: buckets.to_vec(),
            }));
        }
    }

    /// Ends the sessions that nobody has used for [`IDLE`].
    fn end_idle(&mut self, now: Time, out: &mut Vec<Output>) {
        let owned = self
            .buckets
            .iter()
            .filter(|(_, it)| it.owner.peer == self.me);
        let owned: Vec<(u16, Bucket)> = owned.map(|(number, it)| (*number, *it)).collect();
        for (number, bucket) in owned {
            let Some(held) = self.held.get_mut(&number) else {
                continue;
            };
            let is_idle = |kept: &Kept| now >= kept.changed_at + IDLE;
            let idle = held.records.iter().filter(|(_, kept)| is_idle(kept));
            let idle: Vec<SessionId> = idle.map(|(session, _)| *session).collect();
            idle.iter().for_each(|session| held.remove(session));
            for session in idle.into_iter().filter(|_| bucket.backup.is_some()) {
                self.changes += 1;
                self.copies.entry(session).or_default().stamp = Stamp {
                    epoch: bucket.epoch,
                    change: self.changes,
                };
                self.copy(now, session, out);
            }
        }
        if self.held.values().any(|held| !held.records.is_empty()) {
            self.sweep.set(now + SWEEP);
        }
    }

    // The backup of a bucket.

    fn on_copy(
        &mut self,
        now: Time,
        (from, epoch): (NodeId, Epoch),
        session: SessionId,
        (stamp, record): (Stamp, Option<Record>),
        out: &mut Vec<Output>,
    ) {
        let number = session.bucket();
        let is_in_force = |it: &&Bucket| {
            let backup = it.backup.map(|it| it.peer);
            let is_ours = it.owner.peer.node == from && backup == Some(self.me);
            is_ours && it.epoch == epoch
        };
        // The log may say so here in a moment: the owner sends it again.
        let is_in_force = self.buckets.get(&number).is_some_and(|it| is_in_force(&it));
        let Some(held) = self.held.get_mut(&number).filter(|_| is_in_force) else {
            return;
        };
        let known = held.records.get(&session).map(|kept| kept.stamp);
        if known.is_none_or(|known| known < stamp) {
            match record {
                // The owner refuses what is too much, so that this one does not act by the rules.
                Some(record) if !held.has_room(&record) => return,
                Some(record) => {
                    let changed_at = now;
                    let kept = Kept {
                        record,
                        replaced: None,
                        stamp,
                        changed_at,
                    };
                    held.remove(&session);
                    held.bytes += kept.record.bytes();
                    held.records.insert(session, kept);
                }
                None => held.remove(&session),
            }
        }
        let copied = Message::Copied {
            epoch,
            session,
            stamp,
        };
        self.send(from, copied, out);
    }

    // The control log.

    fn on_placed(&mut self, now: Time, buckets: Vec<(u16, Bucket)>, out: &mut Vec<Output>) {
        let (mut changed, mut moved) = (BTreeSet::new(), BTreeSet::new());
        for (number, bucket) in buckets {
            let before = self.buckets.insert(number, bucket);
            if before.is_some_and(|it| it.owner != bucket.owner) {
                moved.insert(number);
            }
            if before != Some(bucket) {
                changed.insert(number);
                self.take_part(now, number, before, bucket, out);
            }
        }
        self.copy_next(now, out);
        if self.buckets.values().all(|it| it.owner.peer != self.me) {
            self.frozen.stop();
        }
        let asks = self.asks.iter();
        let asks = asks.filter(|(_, ask)| changed.contains(&ask.session.bucket()));
        let tickets: Vec<Ticket> = asks.map(|(ticket, _)| *ticket).collect();
        for ticket in tickets {
            // Its former owner may have begun it, and all that held it may be gone. To begin it
            // again would give an empty session to a client that knows a fuller one.
            let may_be_lost =
                |ask: &Ask| ask.request == Request::Open && moved.contains(&ask.session.bucket());
            match self.asks.get(&ticket).is_some_and(may_be_lost) {
                true => self.on_answer(ticket, Answer::Lost, out),
                false => self.ask(now, ticket, out),
            }
        }
    }

    /// A bucket has another owner or backup.
    fn take_part(
        &mut self,
        now: Time,
        number: u16,
        before: Option<Bucket>,
        bucket: Bucket,
        out: &mut Vec<Output>,
    ) {
        match bucket.replica(self.me) {
            Some(replica) => {
                let since = replica.since;
                let held = self.held.entry(number).or_insert_with(|| Held::new(since));
                if held.since != since {
                    *held = Held::new(since);
                }
            }
            None => drop(self.held.remove(&number)),
        }
        let is_owner = bucket.owner.peer == self.me;
        let is_new_owner = is_owner && before.is_some_and(|it| it.owner.peer != self.me);
        let waiting: Vec<SessionId> = self.uncopied(number).collect();
        if !is_owner || bucket.backup.is_none() {
            for session in waiting {
                self.copy_again.stop(&session);
                let copying = self.copies.remove(&session).unwrap_or_default();
                for (_, by, answer) in copying.waiting {
                    let answer = if is_owner { answer } else { Answer::NotOwner };
                    self.answer(by, answer, out);
                }
            }
            return;
        }
        let Some(held) = self.held.get(&number) else {
            return;
        };
        if is_new_owner {
            self.migrated += held.records.len() as u64;
        }
        // Those whose answers wait go first.
        let is_new_backup = bucket.backup.is_some_and(|it| it.since == bucket.epoch);
        if is_new_backup {
            if self.copies.is_empty() {
                self.pace = Pace {
                    since: now,
                    copied: 0,
                };
            }
            for (session, kept) in &held.records {
                let copying = self.copies.entry(*session).or_default();
                copying.stamp = copying.stamp.max(kept.stamp);
                self.queue.push_back(*session);
            }
        }
        for session in waiting {
            self.copy(now, session, out);
        }
    }

    fn answer(&mut self, (to, number): (NodeId, Ticket), answer: Answer, out: &mut Vec<Output>) {
        self.send(to, Message::Answer { number, answer }, out);
    }

    fn send(&mut self, to: NodeId, message: Message, out: &mut Vec<Output>) {
        if to == self.me.node {
            self.own.push_back(message);
        } else {
            out.push(Output::Send { to, message });
        }
    }
}

impl Held {
    fn new(since: Epoch) -> Held {
        Held {
            since,
            records: BTreeMap::new(),
            bytes: 0,
        }
    }

    fn remove(&mut self, session: &SessionId) {
        let removed = self.records.remove(session);
        self.bytes -= removed.map_or(0, |kept| kept.record.bytes());
    }

    /// Whether a copy fits here. There is room for twice as much as an owner may hold, since this
    /// node may hear later of what has ended than of what is new.
    fn has_room(&self, record: &Record) -> bool {
        record.is_possible()
            && self.records.len() < 2 * SESSIONS_MAX
            && self.bytes + record.bytes() <= 2 * BUCKET_BYTES_MAX
    }

    /// Does what is asked; the answer, and whether the backup must know of it. That there is no
    /// such session is true only if the backup agrees, since this owner may have been replaced.
    fn execute(&mut self, now: Time, stamp: Stamp, ask: &Ask) -> (Answer, bool) {
        let is_full = self.records.len() >= SESSIONS_MAX || self.bytes >= BUCKET_BYTES_MAX;
        let Some(kept) = self.records.get_mut(&ask.session) else {
            return match &ask.request {
                Request::Open if is_full => (Answer::Full, false),
                Request::Open => {
                    let record = Record::new(ask.holder);
                    let kept = Kept {
                        record: record.clone(),
                        replaced: None,
                        stamp,
                        changed_at: now,
                    };
                    self.records.insert(ask.session, kept);
                    (Answer::Held(record), true)
                }
                Request::End => (Answer::Ended, true),
                Request::Resume | Request::Save { .. } => (Answer::Lost, true),
            };
        };
        let record = &mut kept.record;
        let is_holder = record.holder == ask.holder || mutant!(SavesForFormerHolder);
        let (answer, is_changed) = match &ask.request {
            Request::Resume if !is_holder && kept.replaced == Some(ask.holder) => {
                (Answer::Moved, false)
            }
            Request::Resume => {
                let is_changed = record.holder != ask.holder;
                if is_changed {
                    kept.replaced = Some(record.holder);
                }
                record.holder = ask.holder;
                (Answer::Held(record.clone()), is_changed)
            }
            Request::Open | Request::Save { .. } | Request::End if !is_holder => {
                (Answer::Moved, false)
            }
            Request::Open => (Answer::Held(record.clone()), false),
            Request::Save {
                sequence,
                state,
                reply,
                may_lag: _,
            } => {
                if record.was_done_otherwise(*sequence, state, reply) {
                    return (Answer::Moved, false);
                }
                let mut saved = record.clone();
                let is_changed = saved.save(*sequence, state, reply);
                let bytes = self.bytes - record.bytes() + saved.bytes();
                // One that does not grow goes on in a full bucket.
                if !saved.is_possible() || bytes > BUCKET_BYTES_MAX.max(self.bytes) {
                    return (Answer::Full, false);
                }
                (self.bytes, *record) = (bytes, saved);
                (Answer::Saved, is_changed)
            }
            Request::End => {
                self.remove(&ask.session);
                return (Answer::Ended, true);
            }
        };
        if is_changed {
            (kept.stamp, kept.changed_at) = (stamp, now);
        }
        (answer, is_changed)
    }
}

impl Copying {
    /// An answer waits until the backup has the last change.
    fn wait(&mut self, by: (NodeId, Ticket), answer: Answer) {
        // A question that was repeated is answered once, by what is so now.
        self.waiting.retain(|(_, other, _)| *other != by);
        self.waiting.push((self.stamp, by, answer));
    }

    /// The answers that have waited for a change up to this one.
    fn release(&mut self, stamp: Stamp) -> Vec<((NodeId, Ticket), Answer)> {
        let (ready, waiting) = core::mem::take(&mut self.waiting)
            .into_iter()
            .partition(|(needed, _, _)| *needed <= stamp);
        self.waiting = waiting;
        let ready: Vec<(Stamp, (NodeId, Ticket), Answer)> = ready;
        ready
            .into_iter()
            .map(|(_, by, answer)| (by, answer))
            .collect()
    }
}
