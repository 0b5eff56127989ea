//! Linearizable reads, which see all writes acknowledged before they began (ReadIndex, Raft thesis
//! §6.4).
//!
//! A leader that has committed an entry of its own term knows the latest commit index, but not that
//! it still leads. So it notes that index as the read index, sends a heartbeat, and answers when a
//! majority has acknowledged a message that was sent after the read arrived. Any other node asks
//! the leader for the read index ([`PendingReads`]).
//!
//! Example: n1 leads n2 and n3. Its commit index is 40, and its last message had the round 17.
//!
//! 1. The host of n3 reads. n3 sends `ReadIndex` to n1.
//! 2. n1 notes the read index 40, and sends an empty `Append` to n2 (round 18) and to n3 (19).
//! 3. A late answer to round 17 confirms nothing. n2's answer to round 18 does: a majority still
//!    followed n1 after the read came. n1 sends `ReadIndexReply` with the index 40.
//! 4. n3 reports the read as readable as soon as its own commit index is at least 40.
//!
//! Invariants:
//!
//! * I1. An answer names the round of its message, and rounds grow. So an answer that was in flight
//!   when the read arrived confirms nothing.
//! * I2. Each read is answered once: with its index, or with a refusal when the leader steps down
//!   or, after [`READ_TIMEOUT_FACTOR`] election timeouts, at the next quorum check. The timeout is
//!   needed because a majority may answer but be unable to write, so that the leader's first entry
//!   is never committed.
//! * I3. The lease of a role depends only on internal entries. So a node that is receiving long
//!   entries need not wait for later ones: a burst of writes would otherwise end its lease. A node
//!   that lags by 200 to 400 heartbeats does lose its lease, since its host may need the log.
//!
//! A read costs a round trip and depends on no clock, unless the host trusts its clocks: then the
//! leader answers by a lease. Concurrent reads share the round trip: a read sets the leader's
//! deadline to now, and the next tick sends one heartbeat for all of them.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::replication::LeaderState;
use super::{Config, Message, Output, Raft, RaftState, ReadIndex, ReadIndexReply, ReadPurpose};
use crate::id::{LogIndex, NodeId, Ticket};
use crate::time::{Deadline, Time, Wake};

/// Reads that may wait at a time. Beyond that, each node can still renew the lease of its roles.
const READS_MAX: usize = 4096;

/// A read waits this many times the longest election timeout; at the leader up to one timeout more,
/// and longer at a follower behind a backlog.
const READ_TIMEOUT_FACTOR: u32 = 4;

/// The holder of a role keeps its lease if it lags by this many heartbeat intervals, and loses it
/// at twice as many.
const HOLDER_LAG_HEARTBEATS: u64 = 200;

/// Why a read is not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum Unconfirmed {
    /// No leader is known.
    #[error("no leader is known")]
    NoLeader,
    /// The leader changed or stepped down.
    #[error("the leader changed")]
    LeaderChanged,
    /// The connection to the leader broke.
    #[error("the connection to the leader broke")]
    ConnectionLost,
    /// The leader that was asked has stepped down, or too many reads wait there, or it could not
    /// confirm this one in time.
    #[error("the leader could not confirm it")]
    ByLeader,
    /// It was not confirmed in time, or its read index was not applied here in time, or this node
    /// has no log yet.
    #[error("it took too long, or this node is behind")]
    Late,
    /// Too many reads wait here.
    #[error("too many reads are waiting")]
    TooManyReads,
    /// Another node leads, and the feature level in force does not allow forwarded reads yet.
    #[error("the feature level in force lets only the leader answer")]
    Level,
}

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Reader {
    /// The host.
    Host(Ticket),
    /// The host of another node.
    Peer(NodeId, ReadIndex),
}

impl Reader {
    /// The node whose lease this read is for, if any.
    fn lease_of(self, me: NodeId) -> Option<NodeId> {
        match self {
            Reader::Host(ticket) => (ticket == Ticket::LEASE).then_some(me),
            Reader::Peer(node, ask) => (ask.purpose != ReadPurpose::Read).then_some(node),
        }
    }

    fn answer(self, answer: Result<LogIndex, Unconfirmed>) -> Output {
        match (self, answer) {
            (Reader::Host(ticket), Ok(index)) => Output::Readable { ticket, index },
            (Reader::Host(ticket), Err(why)) => Output::ReadRefused { ticket, why },
            (Reader::Peer(to, ReadIndex { boot, number, .. }), answer) => {
                let reply = ReadIndexReply {
                    boot,
                    number,
                    index: answer.ok(),
                };
                let message = Message::ReadIndexReply(reply);
                Output::Send { to, message }
            }
        }
    }
}

/// A read that waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Read {
    reader: Reader,
    came: Time,
    /// The round of the last message sent before the read arrived, and the read index then; `None`
    /// until an entry of the leader's own term is committed.
    asked: Option<(u64, LogIndex)>,
}

impl Raft {
    pub(super) fn on_read(&mut self, now: Time, ticket: Ticket) {
        match self.leader {
            Some(leader) if leader != self.me => self.ask_leader(now, leader, ticket),
            Some(_) | None => self.confirm(now, Reader::Host(ticket)),
        }
    }

    /// Another node asks the leader for a read index.
    pub(super) fn on_read_index(&mut self, now: Time, from: NodeId, ask: ReadIndex) {
        if from != self.me {
            if let RaftState::Leader(state) = &mut self.state
                && ask.purpose == ReadPurpose::Renewal
            {
                state.last_renewals.insert(from, now);
            }
            if self.is_announcement_delayed() {
                self.on_send_commit(from);
            }
            self.confirm(now, Reader::Peer(from, ask));
        }
    }

    /// Finds out whether this node still leads, and determines the read index.
    fn confirm(&mut self, now: Time, reader: Reader) {
        let is_settled = self.has_committed_in_term();
        let index = self.read_index(now, reader);
        if is_settled && self.has_lease(now) {
            self.stats.reads_by_lease += u64::from(reader.lease_of(self.me).is_none());
            return self.out.push(reader.answer(Ok(index)));
        }
        let RaftState::Leader(state) = &mut self.state else {
            return self.out.push(reader.answer(Err(Unconfirmed::NoLeader)));
        };
        let mut beyond = state.reads.iter().skip(READS_MAX);
        let waits_already = |node| beyond.any(|it| it.reader.lease_of(self.me) == Some(node));
        if state.reads.len() >= READS_MAX && reader.lease_of(self.me).is_none_or(waits_already) {
            return self.out.push(reader.answer(Err(Unconfirmed::TooManyReads)));
        }
        let (came, asked) = (now, is_settled.then_some((state.round, index)));
        state.reads.push_back(Read {
            reader,
            came,
            asked,
        });
        if self.voters.is_only(self.me) {
            self.answer_reads();
        } else if is_settled {
            state.read_check.set(now);
        }
    }

    /// The read index: the last entry that a read must see, at a leader that knows the latest
    /// commit index (I3).
    fn read_index(&self, now: Time, reader: Reader) -> LogIndex {
        if let RaftState::Leader(state) = &self.state
            && let Reader::Peer(node, ask) = reader
            && ask.purpose != ReadPurpose::Read
            && let Some(progress) = state.followers.get(&node)
            && progress.long_round.is_some()
            && progress.is_reachable(now, self.config.election_timeout_max * READ_TIMEOUT_FACTOR)
        {
            return self.commit.min(state.renewal_index);
        }
        self.commit
    }

    /// The first entry of the term is committed: starts to confirm the reads that waited for it.
    pub(super) fn confirm_waiting_reads(&mut self) {
        if self.has_committed_in_term()
            && let RaftState::Leader(state) = &mut self.state
            && state.reads.iter().any(|it| it.asked.is_none())
        {
            for read in &mut state.reads {
                read.asked.get_or_insert((state.round, self.commit));
            }
            self.send_to_voters();
            self.answer_reads();
        }
    }

    /// Answers the reads that a majority has confirmed (I1).
    pub(super) fn answer_reads(&mut self) {
        let RaftState::Leader(state) = &mut self.state else {
            return;
        };
        if state.reads.is_empty() {
            return;
        }
        // The last round that a majority, the leader included, has answered.
        let confirmed = state.reached(&self.voters, (self.me, u64::MAX), |it| it.answered);
        while let Some(Read { reader, asked, .. }) = state.reads.front().copied()
            && let Some((round, index)) = asked
            && round < confirmed
        {
            state.reads.pop_front();
            self.out.push(reader.answer(Ok(index)));
        }
    }
}

impl LeaderState {
    /// Called at each heartbeat: a renewal also needs the entries that were committed long ago
    /// (I3).
    pub(super) fn advance_renewal_index(&mut self, commit: LogIndex) {
        if self.heartbeats.is_multiple_of(HOLDER_LAG_HEARTBEATS) {
            self.renewal_index = self.renewal_index.max(self.next_renewal_index);
            self.next_renewal_index = commit;
        }
    }

    /// Refuses the reads that have waited for too long (I2). The oldest is first.
    pub(super) fn expire_reads(&mut self, now: Time, config: &Config, out: &mut Vec<Output>) {
        let timeout = config.election_timeout_max * READ_TIMEOUT_FACTOR;
        while let Some(read) = self.reads.pop_front_if(|it| now.since(it.came) >= timeout) {
            out.push(read.reader.answer(Err(Unconfirmed::Late)));
        }
    }

    /// Refuses all reads, because the leader steps down (I2).
    pub(super) fn refuse_reads(&mut self, out: &mut Vec<Output>) {
        let refusal = Err(Unconfirmed::LeaderChanged);
        out.extend(self.reads.drain(..).map(|it| it.reader.answer(refusal)));
    }
}

/// How many heartbeats a leader remembers; an answer to an older one does not extend the lease.
pub(super) const HEARTBEATS_MAX: usize = 32;
const MILLION: u64 = 1_000_000;

/// The leader lease: reads without a round trip (Raft thesis §6.4.1), for hosts that trust their
/// clocks.
///
/// A voter in contact with a leader votes for no other node for `election_timeout_min`. So a leader
/// whose heartbeat a majority has answered knows that no other node leads for that long after the
/// heartbeat was *sent*, and answers reads at its commit index. `lease_drift_ppm` bounds the drift
/// of each clock. The lease is shortened so that it also holds when the leader's clock is slow and
/// a voter's is fast by that much.
///
/// With leases on, a voter always keeps its promise:
///
/// * L1. It grants no vote, not even to itself, for that long after contact with any leader, even
///   if a higher term or the failure detector made it forget that leader. The same holds after its
///   start, since it may have had contact before.
/// * L2. Only a leader may release its voters, by a leadership transfer. From `TimeoutNow` on it
///   has no lease, since the message may arrive at any time.
/// * L3. The lease starts when the leader sent the heartbeat that a quorum has acknowledged. A
///   joint configuration needs both majorities.
/// * L4. Each answer states for how long its sender withholds its vote. A voter with leases off, or
///   with a shorter timeout than the leader's, does not count, so configurations may differ.
///
/// What breaks it: a clock beyond the bound, a clock that jumps, or a voter that restarts within
/// one lease into a configuration that promises less.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Lease {
    /// For each recent heartbeat: the last round before it, and when it was sent.
    pub(super) heartbeats: VecDeque<(u64, Time)>,
    is_over: bool,
}

impl Lease {
    /// A heartbeat goes out after the message `round`.
    pub(super) fn on_heartbeat(&mut self, round: u64, now: Time) {
        if self.heartbeats.len() >= HEARTBEATS_MAX {
            self.heartbeats.pop_front();
        }
        self.heartbeats.push_back((round, now));
    }

    /// The leader sends `TimeoutNow`: it has no lease from now on (L2).
    pub(super) fn end(&mut self) {
        self.is_over = true;
    }

    /// The start of the lease when a majority has answered `round`: the time of the last heartbeat
    /// that began at or before that round.
    pub(super) fn begun(&self, round: u64) -> Option<Time> {
        let heartbeat = self.heartbeats.iter().rfind(|(last, _)| *last < round);
        heartbeat.map(|(_, at)| *at).filter(|_| !self.is_over)
    }
}

/// For how long after a message of a leader a node withholds its vote (L1).
pub(super) fn withholds_votes_ms(config: &Config) -> u32 {
    match config.lease_drift_ppm {
        0 => 0,
        _ => u32::try_from(config.election_timeout_min.as_millis()).unwrap_or(u32::MAX),
    }
}

/// How long a lease lasts on the leader's clock; none without leases.
fn lease_span(config: &Config) -> Option<Duration> {
    let drift = u64::from(config.lease_drift_ppm);
    if drift == 0 {
        return None;
    }
    let withheld = u128::from(withholds_votes_ms(config)) * 1_000_000;
    let (slow, fast) = (MILLION.saturating_sub(drift), MILLION.saturating_add(drift));
    let nanos = withheld * u128::from(slow) / u128::from(fast);
    Some(Duration::from_nanos(u64::try_from(nanos).unwrap_or(0)))
}

impl Raft {
    /// Whether the leader lease is valid, so that a read needs no round trip.
    fn has_lease(&self, now: Time) -> bool {
        let (RaftState::Leader(state), Some(span)) = (&self.state, lease_span(&self.config)) else {
            return false;
        };
        let span = span * if mutant!(LeaseOutlivesPromise) { 4 } else { 1 };
        let answered = state.reached(&self.voters, (self.me, u64::MAX), |it| it.lease_round);
        let begun = state.lease.begun(answered);
        begun.is_some_and(|begun| now < begun + span)
    }

    /// Withholds votes for `election_timeout_min`: a message of a leader arrived, or may have
    /// before this process started (L1).
    pub(super) fn withhold_votes(&mut self, now: Time) {
        if self.config.lease_drift_ppm > 0 {
            self.no_vote_until = Some(now + self.config.election_timeout_min);
        }
    }

    /// Whether a leader may count on this node to grant no vote.
    pub(super) fn withholds_votes(&self, now: Time) -> bool {
        self.no_vote_until.is_some_and(|until| now < until)
    }
}

/// A local read for which this node has asked the leader for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct PendingRead {
    ticket: Ticket,
    number: u64,
    came: Time,
    /// When it is refused, or extended.
    due: Time,
    /// A heartbeat has overtaken the entries that it waits for, since `due` was set (F4).
    is_behind_backlog: bool,
    purpose: ReadPurpose,
    /// The read index, once the leader has answered.
    index: Option<LogIndex>,
}

impl PendingRead {
    fn request(&self, boot: u64) -> Message {
        Message::ReadIndex(ReadIndex {
            boot,
            number: self.number,
            purpose: self.purpose,
        })
    }

    /// Its answer, once its read index is committed. A `RenewalTest` only clears `is_late`.
    fn answer(&self, commit: LogIndex, is_late: &mut bool) -> Option<Output> {
        let index = self.index.filter(|it| *it <= commit)?;
        let is_test = self.purpose == ReadPurpose::RenewalTest;
        *is_late &= !is_test;
        let answer = (!is_test).then_some(index).ok_or(Unconfirmed::ByLeader);
        Some(Reader::Host(self.ticket).answer(answer))
    }
}

/// The pending reads of a node that does not lead (Raft thesis §6.4): it asks the leader for an
/// index, and answers from its own state when it has committed as much.
///
/// * F1. A `ReadIndex` request has a number, and each boot of a node its own numbers, so an answer
///   confirms only the read that it was requested for: its sender still led after that read
///   arrived.
/// * F2. Each read is answered once: with its index; or with a refusal when the leader refuses,
///   when the leader changes, is no longer known or loses its connection before it has answered, or
///   after `READ_TIMEOUT_FACTOR` election timeouts. A confirmed read index stays valid when the
///   leader steps down.
/// * F3. After a renewal that timed out, a node renews again only when a `RenewalTest` has
///   completed in time. The leader treats each request for a renewal as granted. So a node whose
///   answers or entries all come too late would otherwise keep an exclusive role that it cannot
///   serve. For such a role, a renewal also times out if it is too slow to keep the lease.
/// * F4. A confirmed read of the host keeps waiting while entries or a snapshot are in flight, up
///   to `wait_max`. A new read would get a later index, so at a steady lag none would succeed.
///
/// Deliberately absent: a timer that repeats a request. The host repeats a refused read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PendingReads {
    /// A random number of this boot, drawn with the first read.
    boot: Option<u64>,
    last: u64,
    /// In the order in which they are due.
    open: VecDeque<PendingRead>,
    /// A read for a lease has timed out, and no test has passed since (F3).
    is_late: bool,
    /// How long a read may wait behind a backlog (F4).
    wait_max: Duration,
    /// How long a renewal may take, if the lease limits that (F3).
    renewal_max: Option<Duration>,
}

impl PendingReads {
    /// A heartbeat shows that long messages of the leader are in flight (F4).
    pub(super) fn on_backlog(&mut self) {
        for read in &mut self.open {
            read.is_behind_backlog = read.purpose == ReadPurpose::Read && read.index.is_some();
        }
    }
}

impl Raft {
    /// Lets a confirmed read wait this long in total for entries that are in flight (F4).
    pub(crate) fn set_read_wait_max(&mut self, wait: Duration) {
        self.pending_reads.wait_max = wait;
    }

    /// Times out a renewal of the lease after this long at the latest (F3).
    pub(crate) fn set_renewal_max(&mut self, time: Option<Duration>) {
        self.pending_reads.renewal_max = time;
    }

    fn ask_leader(&mut self, now: Time, leader: NodeId, ticket: Ticket) {
        if self.pending_reads.open.len() >= READS_MAX && ticket != Ticket::LEASE {
            let why = Unconfirmed::TooManyReads;
            return self.out.push(Output::ReadRefused { ticket, why });
        }
        let random = &mut self.random;
        let pending_reads = &mut self.pending_reads;
        let boot = *pending_reads.boot.get_or_insert_with(|| random.word());
        pending_reads.last += 1;
        let purpose = match ticket {
            Ticket::LEASE if pending_reads.is_late => ReadPurpose::RenewalTest,
            Ticket::LEASE => ReadPurpose::Renewal,
            _ => ReadPurpose::Read,
        };
        let timeout = self.config.election_timeout_max * READ_TIMEOUT_FACTOR;
        let renewal_max = pending_reads
            .renewal_max
            .filter(|_| ticket == Ticket::LEASE);
        let read = PendingRead {
            ticket,
            number: pending_reads.last,
            came: now,
            due: now + renewal_max.map_or(timeout, |it| it.min(timeout)),
            is_behind_backlog: false,
            purpose,
            index: None,
        };
        let place = pending_reads.open.partition_point(|it| it.due <= read.due);
        pending_reads.open.insert(place, read);
        self.stats.reads_by_leader += 1;
        self.send(leader, read.request(boot));
    }

    /// Asks again over a new connection. If two dials have crossed, a request or its answer may be
    /// lost with the connection that was closed.
    pub(super) fn repeat_unconfirmed_reads(&mut self, leader: NodeId) {
        let PendingReads { boot, open, .. } = &self.pending_reads;
        for read in open.iter().filter(|it| it.index.is_none()) {
            let (to, message) = (leader, read.request(boot.unwrap_or_default()));
            self.out.push(Output::Send { to, message });
        }
    }

    pub(super) fn on_read_index_reply(&mut self, from: NodeId, reply: &ReadIndexReply) {
        // Only the leader that was asked can answer a pending read.
        if Some(reply.boot) != self.pending_reads.boot || self.leader != Some(from) {
            return;
        }
        let PendingReads { open, is_late, .. } = &mut self.pending_reads;
        let unanswered = |it: &PendingRead| it.number == reply.number && it.index.is_none();
        let Some(at) = open.iter().position(unanswered) else {
            return;
        };
        let Some(index) = reply.index else {
            let (ticket, why) = (open[at].ticket, Unconfirmed::ByLeader);
            open.remove(at);
            return self.out.push(Output::ReadRefused { ticket, why });
        };
        open[at].index = Some(index);
        if let Some(answer) = open[at].answer(self.commit, is_late) {
            open.remove(at);
            self.out.push(answer);
        }
    }

    /// Answers the reads whose read index is now committed.
    pub(super) fn answer_pending_reads(&mut self) {
        let PendingReads { open, is_late, .. } = &mut self.pending_reads;
        open.retain(|it| {
            let answer = it.answer(self.commit, is_late);
            answer.map(|it| self.out.push(it)).is_none()
        });
    }

    /// The leader that was asked will not answer (F2).
    pub(super) fn drop_unconfirmed_reads(&mut self, why: Unconfirmed) {
        self.pending_reads.is_late = false;
        self.pending_reads.open.retain(|it| {
            if it.index.is_none() {
                let ticket = it.ticket;
                self.out.push(Output::ReadRefused { ticket, why });
            }
            it.index.is_some()
        });
    }

    /// Refuses the reads that have waited for too long (F2, F4).
    pub(super) fn expire_pending_reads(&mut self, now: Time) {
        while let Some(due) = self.pending_reads_deadline()
            && due.at <= now
            && let Some(mut read) = self.pending_reads.open.pop_front()
        {
            read.due = now + self.config.election_timeout_max * READ_TIMEOUT_FACTOR;
            let may_wait = read.due <= read.came + self.pending_reads.wait_max;
            if mem::take(&mut read.is_behind_backlog) && may_wait {
                self.pending_reads.open.push_back(read);
                continue;
            }
            let ticket = read.ticket;
            self.pending_reads.is_late |= ticket == Ticket::LEASE;
            let why = Unconfirmed::Late;
            self.out.push(Output::ReadRefused { ticket, why });
        }
    }

    pub(super) fn pending_reads_deadline(&self) -> Option<Deadline> {
        let (at, why) = (self.pending_reads.open.front()?.due, Wake::Read);
        Some(Deadline { at, why })
    }
}
