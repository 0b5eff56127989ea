//! Replication (Raft thesis §3.5, §3.6): what a leader sends to its followers, how it handles their
//! answers, which proposals it accepts; then the follower's side.
//!
//! A message carries entries and the commit index, and shows the leader is up. A heartbeat is a
//! message without entries whose `prev_index` is the last entry sent, so its answer reveals any
//! loss. When the commit index advances, followers with nothing in flight get it at once, the
//! others with their next message, or once they have answered. A node that has forwarded one of
//! those entries gets it at once, since its host waits. Followers do not answer a message that
//! carries only the commit index. While one write follows another, the next append replaces that
//! message ([`CommitAnnouncement`]).
//!
//! An acknowledgement waits for the follower's disk. A heartbeat that arrives meanwhile is also
//! answered at once, with `Syncing`. So reads do not wait for that disk, and the leader can tell a
//! slow disk from a failed network.
//!
//! An entry of 1 MiB can take longer to arrive than an election timeout. While such a message is in
//! flight, the leader also sends a [`Heartbeat`], which overtakes it in the connection. It confirms
//! reads and carries the commit index, so a voter's read waits for no uncommitted entry.
//!
//! Voters get every heartbeat, because elections and leases depend on it. A learner with an
//! up-to-date log needs only one in `learner_heartbeat_divisor`, or fewer where more than
//! [`LEARNERS_PER_HEARTBEAT`] would have their turn at once: otherwise the leader of a thousand
//! nodes would send nothing but heartbeats. A learner that is to become a voter gets them all
//! (`configuration`), and so does one whose log is not known to match yet.
//!
//! Example: n1 leads n2 and n3, and n3 is down. For n2 it holds the match index 10 (the last entry
//! known to be durable there) and the next index 11 (the next one to send).
//!
//! 1. n1 sends entry 11, which is lost, and then entry 12 with `prev_index` 11.
//! 2. n2 has no entry 11, so the log matching check fails. It answers `Conflict` at index 10.
//! 3. n1 moves the next index back from 13 to 11, and retransmits entries 11 and 12 together.
//! 4. n2 makes both durable and answers `Matched` 12. The match index is 12. With n1's own disk a
//!    majority holds entry 12, so n1 commits it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::election::Votes;
use super::log::{self, Log};
use super::progress::Progress;
use super::reads::{Lease, Read, withholds_votes_ms};
use super::transfer::Transfer;
use super::{
    Append, AppendOutcome, AppendReply, Cause, Config, Entry, Heartbeat, InstallSnapshot, Members,
    Message, Output, PeerFault, Raft, RaftState, Record, Rejection, Role, Snapshot, SnapshotPart,
    Unconfirmed,
};
use crate::id::{LogIndex, NodeId, Term};
use crate::id_map::IdMap;
use crate::payload::Payload;
use crate::time::{Time, Timer};
use crate::voters::Voters;

/// A heartbeat goes to about this many learners at most: what an idle leader sends does not grow
/// with the cluster.
const LEARNERS_PER_HEARTBEAT: usize = 10;
/// Heartbeats overtake appends with at least this many bytes of entries.
const LONG_BYTES: usize = 4096;
/// Measured delays extend the timeout of the quorum check up to this.
const QUORUM_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// The state of a leader, for one term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaderState {
    /// The number of the last message sent.
    pub(super) round: u64,
    /// The last entry that is durable on the leader's own disk.
    pub(super) matched: LogIndex,
    pub(super) followers: IdMap<NodeId, Progress>,
    /// Reads that wait to be confirmed, in the order they came.
    pub(super) reads: VecDeque<Read>,
    /// Due at once while some of these reads, or a failover, need a heartbeat to a majority.
    pub(super) read_check: Timer,
    /// When each other node last asked to renew its lease; includes nodes that are gone.
    pub(super) last_renewals: BTreeMap<NodeId, Time>,
    /// The entry that every lease renewal must see, once it is committed. Only ordinary proposals
    /// of this term follow it.
    pub(super) renewal_index: LogIndex,
    pub(super) next_renewal_index: LogIndex,
    /// The leadership transfer under way.
    pub(super) transfer: Option<Transfer>,
    /// A leader that should not lead transfers leadership only after this: the last target did not
    /// take over, and during a transfer no proposal is accepted.
    pub(super) transfer_after: Time,
    /// The value of `matched` when the leader's disk last stalled.
    pub(super) stalled_at: Option<LogIndex>,
    /// Recent entries, which show whose disks work, and until when each counts as recent.
    pub(super) recent_entries: [(LogIndex, Time); 2],
    /// The same for the entries that changes of the voters have appended, with each change's
    /// command, the latest first. For another change, such an entry may be too old.
    pub(super) disk_tests: Vec<(Payload, (LogIndex, Time))>,
    /// The last two samples of the commit index, `election_timeout_min` apart, oldest first.
    commit_samples: [Option<LogIndex>; 2],
    next_commit_sample: Time,
    pub(super) announcement: CommitAnnouncement,
    pub(super) lease: Lease,
    pub(super) heartbeat: Timer,
    /// Heartbeats so far.
    pub(super) heartbeats: u64,
    pub(super) quorum_check: Timer,
}

impl LeaderState {
    /// Whether a follower holds the entries that were committed one or two minimal election
    /// timeouts ago. Under steady writes, a follower that is farther away than the majority never
    /// reaches `commit` itself.
    pub(super) fn keeps_pace(&self, follower: &Progress, commit: LogIndex) -> bool {
        follower.matched >= self.commit_samples[0].unwrap_or(commit)
    }

    /// The highest value that a majority has reached, where the leader `me` has the value `own`.
    pub(super) fn reached<T: Ord + Copy + Default>(
        &self,
        voters: &Voters,
        (me, own): (NodeId, T),
        value: impl Fn(&Progress) -> T,
    ) -> T {
        voters.reached(|voter| match voter == me {
            true => own,
            false => self.followers.get(&voter).map_or(T::default(), &value),
        })
    }

    /// When the leader loses its majority, unless more answers come. An answer counts for
    /// `timeout`, and up to [`QUORUM_TIMEOUT_MAX`] while the follower reports `Syncing`.
    pub(super) fn quorum_end(
        &self,
        now: Time,
        me: NodeId,
        voters: &Voters,
        timeout: Duration,
    ) -> Option<Time> {
        let counts_until = |progress: &Progress| {
            let answered = progress.last_contact?;
            let syncing = progress.syncing_at.unwrap_or(answered) + timeout;
            Some((answered + timeout).max(syncing.min(answered + QUORUM_TIMEOUT_MAX)))
        };
        self.reached(voters, (me, Some(now + timeout)), counts_until)
    }
}

/// Lets a new commit index wait for the next append, as TCP delays an acknowledgement.
///
/// It waits at most `commit_piggyback`, and only if the last proposal came that soon after a
/// commit. So a lone write is announced at once, and each write of a series costs two messages for
/// a follower instead of three.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct CommitAnnouncement {
    /// A proposal before this time continues a series.
    series_end: Time,
    is_in_series: bool,
    /// Set while the commit index waits.
    pub(super) timer: Timer,
}

impl CommitAnnouncement {
    /// The append with the new entries carries the commit index.
    fn on_proposal(&mut self, now: Time) {
        self.is_in_series = now < self.series_end;
        self.timer.stop();
    }

    fn on_commit(&mut self, series_end: Time) {
        self.series_end = series_end;
        if self.is_in_series {
            self.timer.set_if_unset(series_end);
        }
    }
}

/// The parts of the Raft state that a leader needs to send a message.
pub(super) struct SendContext<'a> {
    /// The number of the last message sent.
    pub(super) round: &'a mut u64,
    term: Term,
    commit: LogIndex,
    /// The commit index that idle followers get at once. A later one waits for the next append.
    commit_due: LogIndex,
    log: &'a Log,
    snapshot: Option<&'a Snapshot>,
    config: &'a Config,
    slot_bytes: usize,
    voters: &'a Voters,
    out: &'a mut Vec<Output>,
}

impl SendContext<'_> {
    /// Sends one message, with entries or without.
    pub(super) fn send(&mut self, to: NodeId, progress: &mut Progress, with_entries: bool) {
        *self.round += 1;
        if (progress.next <= self.log.base() || progress.snapshot_transfer().is_some())
            && let Some(snapshot) = self.snapshot
        {
            progress.begin_snapshot(snapshot, *self.round);
        }
        if let Some(transfer) = progress.snapshot_transfer() {
            return self.send_part(to, transfer.snapshot_probe());
        }
        let entries = match with_entries {
            true => next_batch(self.log, progress.next, self.config),
            false => Vec::new(),
        };
        self.send_append(to, progress, *self.round, entries);
    }

    /// Sends the entries that fit into the follower's window.
    fn stream(&mut self, to: NodeId, progress: &mut Progress) {
        while progress.has_room(self.config.appends_in_flight_max)
            && progress.next <= self.log.last_index()
        {
            self.send(to, progress, true);
        }
    }

    /// Sends the parts of a snapshot that fit into the follower's window.
    pub(super) fn stream_snapshot(&mut self, to: NodeId, progress: &mut Progress) {
        let Some(transfer) = progress.snapshot_transfer() else {
            return;
        };
        if self.snapshot.is_some_and(|it| transfer.can_switch_to(it)) {
            // The follower has lost the parts that it had received.
            return self.send(to, progress, false);
        }
        let bytes = self.config.bytes_per_append_max;
        let window = self
            .slot_bytes
            .saturating_mul(self.config.appends_in_flight_max);
        let before = *self.round;
        while let Some(part) = transfer.next_part(*self.round + 1, bytes, window as u64) {
            *self.round += 1;
            self.send_part(to, part);
        }
        if *self.round > before {
            progress.long_round = Some(*self.round);
        }
    }

    /// Sends a [`Heartbeat`], which does not wait behind long messages.
    fn overtake(&mut self, to: NodeId) {
        let message = Message::Heartbeat(Heartbeat {
            term: self.term,
            round: *self.round,
            commit: self.commit,
        });
        self.out.push(Output::Send { to, message });
    }

    /// Sends only the commit index. The follower does not answer.
    fn send_commit(&mut self, to: NodeId, progress: &mut Progress) {
        self.send_append(to, progress, Append::UNANSWERED, Vec::new());
    }

    fn send_append(
        &mut self,
        to: NodeId,
        progress: &mut Progress,
        round: u64,
        entries: Vec<Entry>,
    ) {
        let prev_index = LogIndex(progress.next.0.saturating_sub(1));
        let last = entries.last().map_or(prev_index, |entry| entry.index);
        let bytes: usize = entries.iter().map(log::size_of).sum();
        let slots = bytes.div_ceil(self.slot_bytes);
        progress.on_sent(last, slots, self.commit);
        if bytes >= LONG_BYTES {
            progress.long_round = Some(round);
        }
        let message = Message::Append(Append {
            term: self.term,
            round,
            prev_index,
            prev_term: self.log.term_at(prev_index).unwrap_or_default(),
            commit: self.commit,
            entries,
        });
        self.out.push(Output::Send { to, message });
    }

    fn send_part(&mut self, to: NodeId, part: SnapshotPart) {
        let message = Message::InstallSnapshot(Box::new(InstallSnapshot {
            term: self.term,
            round: *self.round,
            commit: self.commit,
            part,
        }));
        self.out.push(Output::Send { to, message });
    }
}

/// The entries from `from` on that fit into one message.
fn next_batch(log: &Log, from: LogIndex, config: &Config) -> Vec<Entry> {
    let entries_max = config.entries_per_append_max;
    log.batch(from, entries_max, config.bytes_per_append_max)
}

/// The N for which a learner gets every Nth heartbeat, when the leader has `others` followers.
pub(super) fn learner_turns(config: &Config, others: usize) -> u32 {
    let turns = u32::try_from(others / LEARNERS_PER_HEARTBEAT).unwrap_or(u32::MAX);
    turns.max(config.learner_heartbeat_divisor).max(1)
}

/// The leader's side: replication, commitment, heartbeats and the quorum check (Raft thesis §3.5,
/// §3.6.2, §6.2).
impl Raft {
    /// Becomes leader. Its first entry, without a command, lets everything before it be committed
    /// (§3.6.2).
    pub(super) fn become_leader(&mut self, now: Time, votes: &Votes) {
        self.stats.leader_elections += 1;
        self.jitter.on_elected(now);
        let next = self.log.last_index().next();
        let others = self.voters.iter().chain(self.reachable.keys());
        let followers = others.filter(|node| *node != self.me).map(|node| {
            let has_voted = votes.is_granted_by(node);
            let mut progress = Progress::new(next, has_voted.then_some(now));
            // Long messages of an earlier term may still wait in the connection.
            progress.long_round = (has_voted || self.reachable.contains(&node)).then_some(0);
            (node, progress)
        });
        let mut state = LeaderState {
            followers: followers.collect(),
            transfer_after: now,
            ..LeaderState::default()
        };
        state.lease.on_heartbeat(state.round, now);
        state.heartbeat.set(now + self.config.heartbeat_interval);
        let quorum_timeout = self.config.election_timeout_max;
        state.quorum_check.set(now + quorum_timeout);
        self.election.stop();
        self.leader = Some(self.me);
        self.last_contact = None;
        self.history.attempts = 0;
        self.change_state(RaftState::Leader(Box::new(state)), Cause::VotesWon);
        let uncommitted = self.log.entries_from(self.commit.next());
        self.uncommitted_bytes = uncommitted.iter().map(log::size_of).sum();
        let (data, voters) = match self.log.last_index() {
            // From here on the log defines the voters, whatever a node's configuration says.
            LogIndex(0) if !self.initial_voters.is_empty() => {
                (self.bootstrap_entry.clone(), Some(self.voters.clone()))
            }
            LogIndex(0) => (self.bootstrap_entry.clone(), None),
            _ => (Payload::default(), None),
        };
        self.append_own(now, data, voters);
        self.for_each_follower(|context, to, progress| context.send(to, progress, true));
    }

    pub(super) fn on_leader_tick(&mut self, now: Time, members: &impl Members) {
        self.check_quorum(now);
        self.check_transfer(now);
        let commit = self.has_committed_in_term().then_some(self.commit);
        let RaftState::Leader(state) = &mut self.state else {
            return;
        };
        if now >= state.next_commit_sample {
            state.commit_samples = [state.commit_samples[1], commit];
            state.next_commit_sample = now + self.config.election_timeout_min;
        }
        let is_announcement_due = state.announcement.timer.fire(now);
        if state.heartbeat.fire(now) {
            state.read_check.stop();
            let interval = self.config.heartbeat_interval;
            state.heartbeat.set(now + interval);
            state.heartbeats += 1;
            state.advance_renewal_index(self.commit);
            state.lease.on_heartbeat(state.round, now);
            let last_index = self.log.last_index();
            self.jitter.check_disk(now, state.matched, last_index);
            let own = (self.me, Some(now));
            if let Some(last_contact) = state.reached(&self.voters, own, |it| it.last_contact) {
                let silence = now.since(last_contact);
                self.jitter.on_heartbeat(now, silence, &self.config);
            }
            let heartbeats = state.heartbeats;
            self.send_heartbeat(now, heartbeats);
            // The leader connects to one more node: it does not dial a large cluster at once.
            let first = self.unconnected.keys().next();
            if let Some(node) = first {
                self.on_peer_up(node);
            }
            self.transfer_if_should_not_lead(now, members);
        } else if state.read_check.fire(now) {
            self.send_to_voters();
        }
        if is_announcement_due {
            self.announce_commit();
        }
    }

    /// Sends a heartbeat to all voters and future voters, and to the other learners in turn, so
    /// that a large cluster has no burst. Learners that are catching up get every heartbeat, unless
    /// there are many of them.
    fn send_heartbeat(&mut self, now: Time, heartbeats: u64) {
        let Some((followers, mut context)) = self.as_leader() else {
            return;
        };
        let catching_up = followers.values().filter(|it| it.is_catching_up());
        let catch_up_turns = (catching_up.count() / LEARNERS_PER_HEARTBEAT).max(1) as u64;
        let turns = u64::from(learner_turns(context.config, followers.len()));
        // Rotate by position, not by id: the ids may be unevenly distributed.
        for (nth, (to, progress)) in (heartbeats..).zip(followers.iter_mut()) {
            let turns = match progress.is_catching_up() {
                true => catch_up_turns,
                false => turns,
            };
            let has_turn = nth.is_multiple_of(turns) || progress.gets_every_heartbeat(now);
            if has_turn || context.voters.contains(to) {
                context.send(to, progress, false);
                if progress.long_round.is_some() {
                    context.overtake(to);
                }
            }
        }
    }

    /// Sends each voter a message without entries. The answers confirm reads.
    pub(super) fn send_to_voters(&mut self) {
        self.for_each_follower(|context, to, progress| {
            if !context.voters.contains(to) {
                return;
            }
            if progress.long_round.is_some() {
                *context.round += 1;
                context.overtake(to);
            } else {
                context.send(to, progress, false);
            }
        });
    }

    pub(super) fn on_append_reply(
        &mut self,
        now: Time,
        from: NodeId,
        reply: AppendReply,
        members: &impl Members,
    ) {
        if reply.term > self.term {
            return self.on_later_term(now, from, reply.term);
        }
        let RaftState::Leader(state) = &mut self.state else {
            return;
        };
        if reply.term < self.term {
            return;
        }
        if from == self.me {
            if let AppendOutcome::Matched { index } = reply.outcome {
                state.matched = state.matched.max(index.min(self.log.last_index()));
            }
            return self.advance_commit(now, members);
        }
        let Some(progress) = state.followers.get_mut(&from) else {
            return;
        };
        let is_possible = match reply.outcome {
            AppendOutcome::Matched { index } => index <= progress.sent,
            AppendOutcome::Conflict { .. } if reply.round == Append::UNANSWERED => return,
            AppendOutcome::Conflict { .. } | AppendOutcome::Syncing | AppendOutcome::Following => {
                true
            }
        };
        if !is_possible || reply.round > state.round {
            return self.fault(from, PeerFault::ImpossibleMatch);
        }
        if reply.withholds_votes_ms >= withholds_votes_ms(&self.config) {
            progress.lease_round = progress.lease_round.max(reply.round);
        } else {
            // It may have restarted with another configuration, and forgotten its promise.
            progress.lease_round = 0;
        }
        let mut needs_probe = false;
        match reply.outcome {
            AppendOutcome::Syncing => {
                progress.on_syncing(now, reply.round);
                return self.answer_reads();
            }
            AppendOutcome::Following => {
                progress.on_following(now, reply.round);
                return self.answer_reads();
            }
            AppendOutcome::Matched { index } => {
                progress.on_matched(reply.round, index, state.round);
                progress.can_vote = !reply.is_rebuilding;
            }
            AppendOutcome::Conflict { index, term } => {
                self.stats.entries_conflicting += 1;
                // A conflict does not wait for the disk, so it cannot prove that a rebuild has
                // ended.
                progress.can_vote &= !reply.is_rebuilding;
                let hint = self.log.find_conflict_by_term(index, term);
                needs_probe = progress.on_conflict(reply.round, hint, state.round);
            }
        }
        progress.on_answer(now, reply.round);
        self.on_follower_leaving(from, reply.is_leaving);
        self.answer_reads();
        if matches!(reply.outcome, AppendOutcome::Matched { .. }) {
            self.on_matched(now, from, members);
        } else if needs_probe && let Some((progress, mut context)) = self.follower(from) {
            context.send(from, progress, true);
        }
    }

    pub(super) fn on_send_commit(&mut self, to: NodeId) {
        if let Some((progress, mut context)) = self.follower(to)
            && !progress.is_catching_up()
            && progress.commit_sent < context.commit
            // Otherwise the term of the previous entry is compacted.
            && progress.next > context.log.base()
        {
            context.send_commit(to, progress);
        }
    }

    /// Sends each follower the entries that fit into its window.
    pub(super) fn stream_to_all(&mut self) {
        self.for_each_follower(|context, to, progress| context.stream(to, progress));
    }

    /// A connection came up: messages in flight on the last one may be lost.
    pub(super) fn resume_replication(&mut self, node: NodeId) {
        if let Some((followers, mut context)) = self.as_leader() {
            let new = || Progress::new(context.log.last_index().next(), None);
            let progress = followers.get_or_insert_with(node, new);
            context.send(node, progress, false);
        }
    }

    /// Appends one entry of the current term.
    pub(super) fn append_own(&mut self, now: Time, data: Payload, voters: Option<Voters>) {
        self.put_own(data, voters, true);
        self.persist_own(now, self.log.last_index());
    }

    /// Puts an entry of the current term into the log; `persist_own` must follow.
    fn put_own(&mut self, data: Payload, voters: Option<Voters>, is_internal: bool) {
        let entry = Entry {
            term: self.term,
            index: self.log.last_index().next(),
            data,
            voters: voters.map(Arc::new),
        };
        let bytes = log::size_of(&entry);
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_add(bytes);
        if is_internal && let RaftState::Leader(state) = &mut self.state {
            state.renewal_index = entry.index;
        }
        self.log.push(entry);
    }

    /// Makes the leader's new entries from `from` on durable, in records no longer than a message;
    /// the leader's own acknowledgement comes back when they are.
    fn persist_own(&mut self, now: Time, from: LogIndex) {
        let last = self.log.last_index();
        let mut next = from;
        while next <= last {
            let entries = next_batch(&self.log, next, &self.config);
            next = entries.last().map_or(last, |entry| entry.index).next();
            self.persist(Record::Append { entries });
        }
        self.note_recent_entry(now, from);
        if self.log.voters_at_end().0 >= from {
            self.adopt_voters(now);
        }
        let message = self.append_reply(0, AppendOutcome::Matched { index: last });
        self.promise(self.me, message);
    }

    fn on_matched(&mut self, now: Time, from: NodeId, members: &impl Members) {
        // Before the commit: a target that learns of its own drain first would ignore `TimeoutNow`.
        self.continue_transfer(now, members);
        self.advance_commit(now, members);
        if let Some((progress, mut context)) = self.follower(from) {
            context.stream(from, progress);
            // Its host may wait for this entry, and the next heartbeat can be 50 ms away.
            if progress.misses_commit(context.commit_due) {
                context.send_commit(from, progress);
            }
        }
    }

    /// Commits the entries that a majority holds durably, once the last of them is of this term
    /// (I5).
    fn advance_commit(&mut self, now: Time, members: &impl Members) {
        let RaftState::Leader(state) = &mut self.state else {
            return;
        };
        if self.commit >= self.log.last_index() {
            // Most answers find nothing left to commit, and need no count.
            return;
        }
        let held = state.reached(&self.voters, (self.me, state.matched), |it| it.matched);
        let is_of_this_term = self.log.term_at(held) == Some(self.term);
        if held <= self.commit || !(is_of_this_term || mutant!(CommitOldTerm)) {
            return;
        }
        if !state.followers.is_empty() {
            let series_end = now + self.config.commit_piggyback;
            state.announcement.on_commit(series_end);
        }
        self.commit_up_to(held);
        // TimeoutNow must leave before the commit index: followers hang up on a removed leader.
        self.conclude_change(now, members);
        self.stream_to_all();
        self.announce_commit();
        self.confirm_waiting_reads();
    }

    /// Whether this leader's commit index waits for the next append, for up to `commit_piggyback`.
    #[must_use]
    pub fn is_announcement_delayed(&self) -> bool {
        matches!(&self.state, RaftState::Leader(state) if state.announcement.timer.is_set())
    }

    /// Sends the commit index to the followers that need it now and have nothing in flight.
    fn announce_commit(&mut self) {
        self.for_each_follower(|context, to, progress| {
            if progress.is_idle() && progress.commit_sent < context.commit_due {
                context.send_commit(to, progress);
            }
        });
    }

    /// Whether this term's leader knows the latest commit index: an entry of its own is committed
    /// (§3.6.2).
    pub(super) fn has_committed_in_term(&self) -> bool {
        self.log.term_at(self.commit) == Some(self.term)
    }

    /// Check-quorum (§6.2): a leader steps down, in the same term, when no majority has answered in
    /// time. Measured delays extend this timeout only up to `QUORUM_TIMEOUT_MAX`.
    fn check_quorum(&mut self, now: Time) {
        let configured = self.config.election_timeout_max;
        // An election would only delay the waiting entries, since no voter can win without this
        // node.
        let is_needed = self.commit < self.log.last_index() && !self.has_live_majority_of_others();
        let extended = match is_needed {
            true => QUORUM_TIMEOUT_MAX,
            false => self.extended(now, configured).min(QUORUM_TIMEOUT_MAX),
        };
        // After the last answer, a heartbeat interval can pass before the leader asks again.
        let timeout = extended.max(configured + self.config.heartbeat_interval);
        let RaftState::Leader(state) = &mut self.state else {
            return;
        };
        if !state.quorum_check.fire(now) {
            return;
        }
        let end = state.quorum_end(now, self.me, &self.voters, timeout);
        if let Some(end) = end.filter(|end| *end > now) {
            state.quorum_check.set(end);
            state.expire_reads(now, &self.config, &mut self.out);
        } else {
            self.step_down(now, Cause::QuorumLost);
        }
    }

    /// As leader: the followers, and the context to send to them.
    fn as_leader(&mut self) -> Option<(&mut IdMap<NodeId, Progress>, SendContext<'_>)> {
        let RaftState::Leader(state) = &mut self.state else {
            return None;
        };
        let context = SendContext {
            round: &mut state.round,
            term: self.term,
            commit: self.commit,
            commit_due: match state.announcement.timer.is_set() {
                // An internal entry may move a role, and then a failover waits for it.
                true => self.commit.min(state.renewal_index),
                false => self.commit,
            },
            log: &self.log,
            snapshot: self.snapshot.as_ref(),
            config: &self.config,
            slot_bytes: self.slot_bytes,
            voters: &self.voters,
            out: &mut self.out,
        };
        Some((&mut state.followers, context))
    }

    /// As leader: one follower, and the context to send to it.
    pub(super) fn follower(&mut self, node: NodeId) -> Option<(&mut Progress, SendContext<'_>)> {
        let (followers, context) = self.as_leader()?;
        Some((followers.get_mut(&node)?, context))
    }

    /// As leader: visits the followers in the order of their ids.
    fn for_each_follower(&mut self, visit: impl Fn(&mut SendContext<'_>, NodeId, &mut Progress)) {
        if let Some((followers, mut context)) = self.as_leader() {
            for (to, progress) in followers.iter_mut() {
                visit(&mut context, to, progress);
            }
        }
    }

    /// Reports the entries up to `commit` as committed (I5).
    pub(super) fn commit_up_to(&mut self, commit: LogIndex) {
        if commit <= self.commit {
            return;
        }
        let before = self.commit;
        while self.commit < commit
            && let Some(entry) = self.log.entry(self.commit.next())
        {
            let bytes = log::size_of(entry);
            self.commit = entry.index;
            self.stats.entries_committed += 1;
            self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(bytes);
            let since_snapshot = &mut self.compaction.bytes_since_snapshot;
            *since_snapshot = since_snapshot.saturating_add(bytes);
            if self.is_snapshot_due() && self.begin_snapshot() {
                self.out.push(Output::Committed { up_to: self.commit });
                self.out.push(Output::SnapshotDue { index: self.commit });
            }
        }
        if self.commit > before {
            self.out.push(Output::Committed { up_to: self.commit });
            self.answer_pending_reads();
            // Another leader may have sent entries instead of the rest of a snapshot.
            self.assembly.take_if(|it| it.meta().index <= self.commit);
        }
    }

    pub(super) fn on_peer_up(&mut self, node: NodeId) {
        if node == self.me {
            return;
        }
        self.unconnected.remove(&node);
        self.reachable.insert(node, ());
        if self.bootstrap.is_some() {
            self.ask_about_log(node);
        }
        if self.leader == Some(node) {
            self.repeat_unconfirmed_reads(node);
        }
        self.resume_replication(node);
    }

    pub(super) fn on_peer_known(&mut self, node: NodeId) {
        if node != self.me && !self.reachable.contains(&node) {
            self.unconnected.insert(node, ());
        }
    }

    pub(super) fn on_peer_down(&mut self, now: Time, node: NodeId, dead: bool) {
        if dead {
            self.reachable.remove(&node);
            self.unconnected.remove(&node);
            self.forget_cluster_of(node);
            self.leaving.remove(&node);
        }
        if let RaftState::Leader(state) = &mut self.state {
            if dead {
                // The failover waits for proof that it is not this node that is cut off.
                state.read_check.set(now);
            }
            // The leader forgets a dead learner, and probes any other follower from now on.
            if dead && !self.voters.contains(node) {
                state.followers.remove(&node);
            } else if let Some(progress) = state.followers.get_mut(&node) {
                progress.on_down(state.round, dead);
            }
        }
        if self.leader == Some(node) && node != self.me {
            self.on_leader_down(now);
            self.drop_unconfirmed_reads(Unconfirmed::ConnectionLost);
            // A voter forgets its leader when it campaigns. A learner would name it for ever. The
            // death may be false, and only a voter in the log is certain to be accepted again.
            if dead && self.state.role() == Role::Learner && self.is_voter_in_log(node) {
                self.become_follower(now, self.term, None, Cause::LeaderDown);
            }
        }
    }
}

/// Proposals, and how many of them may wait to be committed.
///
/// A leader without a majority keeps leading until its quorum check, and a slow majority commits
/// late. The proposals of that time take memory and disk, so entries and bytes have a bound, and
/// Raft refuses a proposal beyond it at once.
///
/// * B1. Raft's own entries are never refused: the first entry of a term, the two entries of a
///   change of the voters. They are few, and without them nothing would be committed.
/// * B2. Internal proposals, such as moving a role, have twice the limits: writes cannot crowd them
///   out, and they are bounded, too.
/// * B3. While no entry is uncommitted, an entry of any size is accepted.
impl Raft {
    /// Appends each command that fits within the limits on uncommitted entries. Internal proposals
    /// have twice the limits (B2).
    pub(super) fn on_propose(
        &mut self,
        now: Time,
        commands: impl IntoIterator<Item = Payload>,
        is_internal: bool,
    ) {
        let before = self.log.last_index();
        for data in commands {
            match self.check_proposal(data.len(), is_internal) {
                Ok(()) => self.put_own(data, None, is_internal),
                Err(why) => {
                    self.stats.entries_rejected += u64::from(why == Rejection::Backlog);
                    self.out.push(Output::Rejected { data, why });
                }
            }
        }
        let last = self.log.last_index();
        if last > before
            && let RaftState::Leader(state) = &mut self.state
        {
            state.announcement.on_proposal(now);
            self.stats.entries_proposed += last.0 - before.0;
            self.persist_own(now, before.next());
            self.stream_to_all();
        }
    }

    /// Whether an ordinary proposal is within the bounds by itself, but not together with the
    /// backlog.
    pub(crate) fn lacks_room_for(&self, bytes: usize) -> bool {
        log::size_of_data(bytes) <= self.config.uncommitted_bytes_max
            && self.check_proposal(bytes, false) == Err(Rejection::Backlog)
    }

    fn check_proposal(&self, bytes: usize, is_internal: bool) -> Result<(), Rejection> {
        // A leader's own removal stays its last entry, so that a successor has its whole log.
        if !self.is_leader() || self.is_transferring() || !self.voters.contains(self.me) {
            return Err(Rejection::NotLeading);
        }
        self.fits_backlog(bytes, if is_internal { 2 } else { 0 })
            .ok_or(Rejection::Backlog)
    }

    /// Whether an entry of this size fits into the backlog, with 0, 1 or 2 halves of the reserve
    /// for internal proposals.
    pub(crate) fn fits_backlog(&self, bytes: usize, halves: usize) -> bool {
        let limit = |bound: usize| bound + (bound * halves).div_ceil(2);
        let entries = self.log.last_index().0 - self.commit.0;
        let bytes = log::size_of_data(bytes).saturating_add(self.uncommitted_bytes);
        entries == 0
            || usize::try_from(entries).is_ok_and(|n| n < limit(self.config.uncommitted_max))
                && bytes <= limit(self.config.uncommitted_bytes_max)
    }
}

/// The follower's side of replication (Raft thesis §3.5, §3.6).
///
/// A message is validated before any state changes: an invalid one only causes a notice.
impl Raft {
    pub(super) fn on_append(&mut self, now: Time, from: NodeId, append: Append) {
        if let Err(broken) = self.check_append(from, &append) {
            // Only a node that may lead can show that this log has diverged.
            let is_reported = broken != PeerFault::OverwritesCommitted
                || self.is_eligible(now, from, append.term);
            if is_reported {
                self.fault(from, broken);
            }
            return;
        }
        if self.follow(now, from, append.term, append.commit) {
            self.take_entries(now, from, append);
        }
    }

    pub(super) fn on_heartbeat(&mut self, now: Time, from: NodeId, heartbeat: &Heartbeat) {
        if self.is_conflicting_leader(from, heartbeat.term) {
            return self.fault(from, PeerFault::ConflictingLeader);
        }
        if self.follow(now, from, heartbeat.term, heartbeat.commit) {
            // A log that ends with an entry of this leader is a prefix of its log (§3.5).
            let last = self.log.last_index();
            if self.log.term_at(last) == Some(heartbeat.term) {
                self.follow_commit(now, heartbeat.commit.min(last));
            }
            self.pending_reads.on_backlog();
            let reply = self.append_reply(heartbeat.round, AppendOutcome::Following);
            self.send(from, reply);
        }
    }

    /// Follows the sender of a leader's message, and returns true, if it may lead in that term.
    #[inline]
    pub(super) fn follow(&mut self, now: Time, from: NodeId, term: Term, commit: LogIndex) -> bool {
        if term < self.term {
            self.reject_old_leader(from);
            return false;
        }
        if !self.is_eligible(now, from, term) {
            return false;
        }
        // A heartbeat with a later commit index may have overtaken this message.
        if commit > self.leader_commit || (term, Some(from)) != (self.term, self.leader) {
            self.leader_commit = commit;
        }
        self.on_leader_contact(now, from, term);
        true
    }

    /// The answer carries the newer term, so the old leader steps down. It answers no round: `from`
    /// may lead that term by now, and count its rounds anew.
    pub(super) fn reject_old_leader(&mut self, from: NodeId) {
        let outcome = AppendOutcome::Conflict {
            index: LogIndex(0),
            term: Term(0),
        };
        self.send(from, self.append_reply(Append::UNANSWERED, outcome));
    }

    /// A message from the leader of `term`, the current one or a later one, arrived. A node that
    /// follows that leader already only restarts its timers.
    pub(super) fn on_leader_contact(&mut self, now: Time, from: NodeId, term: Term) {
        if term > self.term {
            self.become_follower(now, term, Some(from), Cause::HigherTerm(term));
        } else if self.leader != Some(from) {
            self.become_follower(now, term, Some(from), Cause::LeaderFound(from));
        }
        self.last_contact = Some(now);
        if self.state.role() != Role::Learner {
            let interval = self.config.heartbeat_interval;
            self.jitter.on_contact(term, now, interval);
        }
        self.withhold_votes(now);
        self.arm_election(now);
    }

    /// Checks that the message is well formed, and conflicts with neither the known leader nor a
    /// committed entry.
    fn check_append(&self, from: NodeId, append: &Append) -> Result<(), PeerFault> {
        if from == self.me {
            return Err(PeerFault::ConflictingLeader);
        }
        if !is_contiguous(append) {
            return Err(PeerFault::GapInEntries);
        }
        if append.term < self.term {
            return Ok(());
        }
        let overwrites_committed = |index, term| {
            index <= self.commit && self.log.term_at(index).is_some_and(|here| here != term)
        };
        let mut entries = append.entries.iter();
        if self.is_conflicting_leader(from, append.term) {
            Err(PeerFault::ConflictingLeader)
        } else if overwrites_committed(append.prev_index, append.prev_term)
            || entries.any(|entry| overwrites_committed(entry.index, entry.term))
        {
            Err(PeerFault::OverwritesCommitted)
        } else {
            Ok(())
        }
    }

    /// Whether a leader's message cannot be honest: it comes from this node itself, or claims the
    /// current term, which another node leads.
    pub(super) fn is_conflicting_leader(&self, from: NodeId, term: Term) -> bool {
        from == self.me || term == self.term && self.leader.is_some_and(|leader| leader != from)
    }

    /// Accepts the entries only if this log holds the leader's entry at `prev_index`. This
    /// consistency check keeps the log matching property (§3.5): two logs that share an entry share
    /// all earlier ones.
    fn take_entries(&mut self, now: Time, from: NodeId, append: Append) {
        let (prev, prev_term) = (append.prev_index, append.prev_term);
        let is_compacted = prev < self.log.base();
        if !is_compacted && self.log.term_at(prev) != Some(prev_term) {
            // Entries of a later term than the leader's at `prev` cannot be in its log at or before
            // `prev`.
            let before = LogIndex(prev.0 - 1);
            let index = self.log.find_conflict_by_term(before, prev_term);
            let term = self.log.term_at(index).unwrap_or_default();
            let outcome = AppendOutcome::Conflict { index, term };
            if append.round != Append::UNANSWERED {
                // A refusal promises nothing.
                self.send(from, self.append_reply(append.round, outcome));
            }
            return;
        }
        let matched = append.entries.last().map_or(prev, |entry| entry.index);
        let known = self.log.known(&append.entries);
        let mut entries = append.entries;
        if known < entries.len() {
            entries.drain(..known);
            let changes_voters = self.log.put(&entries);
            self.persist(Record::Append { entries });
            if changes_voters {
                self.adopt_voters(now);
            }
        }
        self.follow_commit(now, append.commit.min(matched));
        if append.round != Append::UNANSWERED {
            self.promise_match(from, append.round, matched);
        }
    }

    /// The leader has committed the entries up to `commit`, and this log holds them.
    #[inline]
    fn follow_commit(&mut self, now: Time, commit: LogIndex) {
        self.commit_up_to(commit);
        self.conclude_rebuild(now);
        self.update_role(now);
    }

    /// Acknowledges that the log matches up to `index`, once that is durable.
    pub(super) fn promise_match(&mut self, to: NodeId, round: u64, index: LogIndex) {
        let message = self.append_reply(round, AppendOutcome::Matched { index });
        self.promise(to, message);
    }

    fn append_reply(&self, round: u64, outcome: AppendOutcome) -> Message {
        Message::AppendReply(AppendReply {
            term: self.term,
            round,
            outcome,
            is_leaving: self.leaving.contains(&self.me),
            is_rebuilding: self.is_rebuilding(),
            withholds_votes_ms: withholds_votes_ms(&self.config),
        })
    }
}

/// Entries follow `prev` one by one, and terms never decrease nor exceed the leader's.
fn is_contiguous(append: &Append) -> bool {
    let (mut index, mut term) = (append.prev_index, append.prev_term);
    if (index == LogIndex(0)) != (term == Term(0)) || term > append.term {
        return false;
    }
    for entry in &append.entries {
        let follows = index.0 < u64::MAX && entry.index == index.next();
        let can_decide = entry.voters.as_ref().is_none_or(|it| !it.now().is_empty());
        let is_in_order = entry.term != Term(0) && (term..=append.term).contains(&entry.term);
        if !(follows && can_decide && is_in_order) {
            return false;
        }
        (index, term) = (entry.index, entry.term);
    }
    true
}
