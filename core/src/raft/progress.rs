//! What a leader knows of one follower (Raft thesis §3.5, §10.2.1).
//!
//! A follower is *probed* until an answer shows where its log equals the leader's: one message at a
//! time. From then on it is *replicated* to: messages follow each other without waiting. In both
//! states `next - 1` is the `prev_index` of the next message, so a heartbeat asks "do you have
//! everything I sent?", and the answer reveals a lost message. A follower whose next entry is
//! compacted gets a snapshot, in parts; a heartbeat then asks how much of it has arrived.
//!
//! * `matched` counts for commitment, so only the follower's durable answers raise it, whatever
//!   round they answer.
//! * The leader ignores conflicts from rounds before it last moved `next` back. One lost message
//!   causes a conflict for each message after it, and the first of them is enough.

use alloc::collections::VecDeque;
use core::time::Duration;

use super::{Snapshot, SnapshotPart};
use crate::id::LogIndex;
use crate::time::Time;

/// A follower that reports one sync for this long has a slow disk.
const SLOW_SYNC: Duration = Duration::from_millis(200);
const SLOW_SYNC_REMEMBERED: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
enum ProgressState {
    #[default]
    Probe,
    Replicate,
    Snapshot(SnapshotTransfer),
}

/// The leader's knowledge of one follower.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Progress {
    /// The match index: the last entry that the follower is known to hold durably.
    pub(super) matched: LogIndex,
    /// The next index: the next entry to send.
    pub(super) next: LogIndex,
    state: ProgressState,
    /// The last index of each unanswered message with entries; in order, bounded by the
    /// configuration.
    in_flight: VecDeque<LogIndex>,
    /// The highest index that any message claimed or carried: no honest answer exceeds it.
    pub(super) sent: LogIndex,
    /// The first round after `next` was last moved back.
    probe_round: u64,
    /// The last round that was sent when `matched` rose. A conflict from a later round means that
    /// the follower has lost its log.
    match_round: u64,
    /// The round of the last long message, until the follower has received it. Round 0 stands for
    /// long messages that earlier terms may have left in the connection.
    pub(super) long_round: Option<u64>,
    /// When it last answered, unless it waited for its disk then.
    pub(super) last_contact: Option<Time>,
    /// When it last reported that it waits for its disk.
    pub(super) syncing_at: Option<Time>,
    /// When it first reported that after its last answer.
    syncing_since: Option<Time>,
    /// Until then its disk counts as slow.
    pub(super) disk_slow_until: Time,
    /// Its connection has broken since it last answered.
    pub(super) is_disconnected: bool,
    /// The highest round it answered.
    pub(super) answered: u64,
    /// The highest round after which it withholds its vote for as long as this leader's lease
    /// needs.
    pub(super) lease_round: u64,
    /// The last commit index sent to it.
    pub(super) commit_sent: LogIndex,
    /// It has acknowledged that it does not rebuild, so not even a restart keeps it from voting.
    pub(super) can_vote: bool,
    /// Until then it gets every heartbeat, since it is to become a voter.
    pub(super) every_heartbeat_until: Option<Time>,
    /// Transfers of leadership to it that timed out: it may be draining.
    pub(super) transfers_timed_out: u32,
}

impl Progress {
    /// A follower to be probed from `next`. A granted vote counts as contact.
    pub(super) fn new(next: LogIndex, last_contact: Option<Time>) -> Progress {
        Progress {
            next,
            last_contact,
            ..Progress::default()
        }
    }

    /// Whether it answered within `timeout`.
    pub(super) fn is_reachable(&self, now: Time, timeout: Duration) -> bool {
        self.last_contact.is_some_and(|at| now.since(at) < timeout)
    }

    pub(super) fn gets_every_heartbeat(&self, now: Time) -> bool {
        self.every_heartbeat_until.is_some_and(|until| now < until)
    }

    /// Whether one more message with entries may go out now.
    pub(super) fn has_room(&self, in_flight_max: usize) -> bool {
        !self.is_catching_up() && self.in_flight.len() < in_flight_max.max(1)
    }

    /// Whether the leader still probes the follower, or sends it a snapshot.
    pub(super) fn is_catching_up(&self) -> bool {
        !matches!(self.state, ProgressState::Replicate)
    }

    /// Whether the follower is not catching up, and no entries are in flight to it.
    pub(super) fn is_idle(&self) -> bool {
        !self.is_catching_up() && self.in_flight.is_empty()
    }

    /// The follower has received this round, and its acknowledgement waits for its disk.
    pub(super) fn on_syncing(&mut self, now: Time, round: u64) {
        self.syncing_at = Some(now);
        if now.since(*self.syncing_since.get_or_insert(now)) >= SLOW_SYNC {
            self.disk_slow_until = now + SLOW_SYNC_REMEMBERED;
        }
        self.on_received(round);
    }

    /// The node answered a heartbeat that may have overtaken earlier rounds.
    pub(super) fn on_following(&mut self, now: Time, round: u64) {
        match self.syncing_since {
            Some(_) => self.syncing_at = Some(now),
            None => self.last_contact = Some(now),
        }
        self.answered = self.answered.max(round);
    }

    /// The node answered this round with the state of its log.
    pub(super) fn on_answer(&mut self, now: Time, round: u64) {
        self.last_contact = Some(now);
        self.syncing_since = None;
        self.is_disconnected = false;
        self.on_received(round);
    }

    fn on_received(&mut self, round: u64) {
        self.answered = self.answered.max(round);
        self.long_round.take_if(|long| *long <= round);
    }

    /// Whether the follower holds committed entries without knowing it, and no append is in flight
    /// that carries the commit index.
    pub(super) fn misses_commit(&self, commit: LogIndex) -> bool {
        self.is_idle() && self.commit_sent < commit.min(self.matched)
    }

    /// The leader sent an append that ends at `last` and carries `commit`. It takes `slots` of the
    /// window, none without entries.
    pub(super) fn on_sent(&mut self, last: LogIndex, slots: usize, commit: LogIndex) {
        // A probe commits only up to `last`, and no further append may follow it.
        let usable = if self.is_catching_up() { last } else { commit };
        self.commit_sent = self.commit_sent.max(commit.min(usable));
        self.sent = self.sent.max(last);
        if !self.is_catching_up() && slots > 0 {
            self.next = last.next();
            self.in_flight.extend(core::iter::repeat_n(last, slots));
        }
    }

    /// The follower holds everything up to `index`. `round_last` is the last round sent to any
    /// follower.
    pub(super) fn on_matched(&mut self, round: u64, index: LogIndex, round_last: u64) {
        if index > self.matched {
            self.matched = index;
            self.match_round = round_last;
        }
        while self.in_flight.pop_front_if(|last| *last <= index).is_some() {}
        self.next = self.next.max(self.matched.next());
        let is_caught_up = match &self.state {
            ProgressState::Probe => round >= self.probe_round,
            ProgressState::Replicate => false,
            ProgressState::Snapshot(transfer) => index >= transfer.index(),
        };
        if is_caught_up {
            self.state = ProgressState::Replicate;
        }
    }

    /// The follower's next entry is compacted, so it needs this snapshot.
    pub(super) fn begin_snapshot(&mut self, snapshot: &Snapshot, round_last: u64) {
        let transfer = self.snapshot_transfer();
        if transfer.is_some_and(|it| !it.can_switch_to(snapshot)) {
            return;
        }
        self.probe_from(self.next, round_last);
        self.sent = self.sent.max(snapshot.meta().index);
        self.state = ProgressState::Snapshot(SnapshotTransfer::of(snapshot));
    }

    /// The snapshot transfer to the follower, if there is one.
    pub(super) fn snapshot_transfer(&mut self) -> Option<&mut SnapshotTransfer> {
        match &mut self.state {
            ProgressState::Snapshot(transfer) => Some(transfer),
            ProgressState::Probe | ProgressState::Replicate => None,
        }
    }

    /// The follower's log equals ours at most up to `hint`. True when a probe further back is worth
    /// sending now.
    pub(super) fn on_conflict(&mut self, round: u64, hint: LogIndex, round_last: u64) -> bool {
        if round < self.probe_round || matches!(self.state, ProgressState::Snapshot(_)) {
            return false;
        }
        if hint < self.matched {
            if round <= self.match_round {
                return false;
            }
            // This round was sent after the acknowledgement came, so the follower lost what it had
            // acknowledged: its disk was replaced. Replication starts again at the end of its log.
            self.matched = hint;
        }
        let (was_probed, was_next) = (self.state == ProgressState::Probe, self.next);
        let step = match was_probed {
            true => LogIndex(self.next.0.saturating_sub(1)),
            false => self.next,
        };
        self.probe_from(hint.next().min(step).max(self.matched.next()), round_last);
        !was_probed || was_next != self.next
    }

    /// The connection is down, so messages in flight may be lost. A dead follower counts for no
    /// majority, however recently it answered.
    pub(super) fn on_down(&mut self, round_last: u64, dead: bool) {
        self.is_disconnected = true;
        self.long_round = None;
        self.last_contact = self.last_contact.filter(|_| !dead);
        match &mut self.state {
            ProgressState::Probe => {}
            ProgressState::Replicate => self.probe_from(self.matched.next(), round_last),
            // The follower must report its offset again.
            ProgressState::Snapshot(transfer) => transfer.is_offset_known = false,
        }
    }

    fn probe_from(&mut self, next: LogIndex, round_last: u64) {
        self.state = ProgressState::Probe;
        self.next = next;
        self.in_flight.clear();
        self.probe_round = round_last.saturating_add(1);
    }
}

/// The transfer of a snapshot to one follower.
///
/// Its parts have the same window as appends. With a smaller one the log could outrun every
/// snapshot, although the follower could keep up with the log itself.
///
/// The follower accepts parts only in order, and answers with the bytes that it holds, so a later
/// answer reveals a lost part. A transfer that has begun continues when the leader takes a newer
/// snapshot. Otherwise a slow one would never end.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct SnapshotTransfer {
    snapshot: Snapshot,
    held: u64,
    /// Bytes sent; at least `held`.
    sent: u64,
    /// The round of the last message with bytes.
    round: u64,
    /// The follower has reported its offset over this connection.
    is_offset_known: bool,
}

impl SnapshotTransfer {
    pub(super) fn of(snapshot: &Snapshot) -> SnapshotTransfer {
        SnapshotTransfer {
            snapshot: snapshot.clone(),
            held: 0,
            sent: 0,
            round: 0,
            is_offset_known: false,
        }
    }

    pub(super) fn index(&self) -> LogIndex {
        self.snapshot.meta().index
    }

    /// Whether `snapshot` is a different one, and no byte of the current one is held or in flight.
    pub(super) fn can_switch_to(&self, snapshot: &Snapshot) -> bool {
        self.sent == 0 && self.index() != snapshot.meta().index
    }

    /// An empty part, whose answer reports how much has arrived.
    pub(super) fn snapshot_probe(&self) -> SnapshotPart {
        self.snapshot.part(self.held, 0)
    }

    /// Records the follower's offset. False if it exceeds the length of the snapshot.
    pub(super) fn on_held(&mut self, round: u64, held: u64) -> bool {
        if held > self.snapshot.meta().len {
            return false;
        }
        if round > self.round || !self.is_offset_known {
            // This answers a message sent after all parts so far, so any missing part is lost.
            (self.held, self.sent) = (held, held);
        } else {
            self.held = self.held.max(held);
            self.sent = self.sent.max(self.held);
        }
        self.is_offset_known = true;
        true
    }

    pub(super) fn next_part(
        &mut self,
        round: u64,
        bytes: usize,
        window: u64,
    ) -> Option<SnapshotPart> {
        let is_open = self.is_offset_known && self.sent < self.held.saturating_add(window);
        if !is_open || self.sent >= self.snapshot.meta().len {
            return None;
        }
        let part = self.snapshot.part(self.sent, bytes);
        self.sent = part.offset + part.bytes.len() as u64;
        self.round = round;
        Some(part)
    }
}
