//! Snapshots: the replicated state at one index, in place of the log up to there (Raft thesis §5).
//!
//! To Raft the state is opaque bytes. It stores and sends them in parts, each of which names its
//! snapshot.
//!
//! Example: the leader n1 has a snapshot of 100 KiB as of entry 900, and keeps its log from entry
//! 501 on. n3 comes back and needs entry 301.
//!
//! 1. n1 sends `InstallSnapshot` without bytes. n3 answers that it holds 0 bytes of that snapshot.
//! 2. n1 sends parts of 48, 48 and 4 KiB. n3 answers each with the number of bytes that it holds.
//! 3. n3 verifies the checksum and replaces its log with the snapshot. When that is durable, it
//!    acknowledges entry 900, and n1 continues with entry 901.
//!
//! Invariants:
//!
//! * I1. Parts are assembled only in order and without a gap. The result counts only if it has the
//!   length and the checksum that each part names.
//! * I2. An incomplete snapshot never holds more bytes than have arrived.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::log::Log;
use super::{
    InstallSnapshot, Message, Notice, Output, PeerFault, RECORD_BYTES, Raft, Record, SnapshotReply,
};
use crate::id::{LogIndex, NodeId, Term};
use crate::payload::Payload;
use crate::sum::crc32c;
use crate::time::Time;
use crate::voters::VOTERS_MAX;

/// The maximum size of a snapshot in bytes.
pub const SNAPSHOT_BYTES_MAX: u64 = 128 << 20;

/// The metadata that identifies a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry that the snapshot covers.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// The voters as of that entry, which are never a joint configuration.
    pub voters: BTreeSet<NodeId>,
    /// Bytes of the state.
    pub len: u64,
    /// The CRC-32C of the state.
    pub sum: u32,
}

impl SnapshotMeta {
    /// Whether such a snapshot can exist.
    pub(super) fn is_possible(&self) -> bool {
        let voters = self.voters.len();
        self.index > LogIndex(0)
            // The entries that follow need indexes, too.
            && self.index.0 < 1 << 63
            && self.term > Term(0)
            && (1..=VOTERS_MAX).contains(&voters)
            && self.len <= SNAPSHOT_BYTES_MAX
    }
}

/// A leader's snapshot that has arrived completely.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReceivedSnapshot {
    /// The leader that sent it, and gets the acknowledgement.
    pub from: NodeId,
    /// The round of the message that carried its last part.
    pub round: u64,
    /// Its length and checksum are verified; its contents are not.
    pub snapshot: Snapshot,
}

/// The replicated state at one index.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Snapshot {
    meta: SnapshotMeta,
    state: Payload,
}

/// Some of a snapshot's bytes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The snapshot that it belongs to.
    pub of: SnapshotMeta,
    /// The position of these bytes in the snapshot.
    pub offset: u64,
    /// The bytes; empty when the leader only asks how many have arrived.
    pub bytes: Payload,
}

impl Snapshot {
    /// The state after the entry at `index`, and the voters as of that entry.
    #[must_use]
    pub fn new(index: LogIndex, term: Term, voters: BTreeSet<NodeId>, state: Payload) -> Snapshot {
        let meta = SnapshotMeta {
            index,
            term,
            voters,
            len: state.len() as u64,
            sum: crc32c(&state),
        };
        Snapshot { meta, state }
    }

    /// Its index, term, voters and checksum.
    #[must_use]
    pub const fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// The state as bytes.
    #[must_use]
    pub const fn state(&self) -> &Payload {
        &self.state
    }

    /// The bytes from `offset`, at most `max` of them.
    #[must_use]
    pub fn part(&self, offset: u64, max: usize) -> SnapshotPart {
        let from = usize::try_from(offset).map_or(self.state.len(), |it| it.min(self.state.len()));
        let to = from.saturating_add(max).min(self.state.len());
        SnapshotPart {
            of: self.meta.clone(),
            offset: from as u64,
            bytes: self.state.slice(from..to),
        }
    }

    /// Splits the snapshot into parts of at most `max` bytes; there is at least one part.
    pub fn parts(&self, max: usize) -> impl Iterator<Item = SnapshotPart> {
        let max = max.max(1);
        let count = self.state.len().div_ceil(max).max(1);
        (0..count).map(move |nth| self.part((nth * max) as u64, max))
    }
}

/// A snapshot that is being assembled from its parts.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Assembly {
    of: SnapshotMeta,
    bytes: Vec<u8>,
}

impl Assembly {
    /// Begins to assemble a snapshot; `None` if the metadata is invalid.
    #[must_use]
    pub fn of(of: &SnapshotMeta) -> Option<Assembly> {
        of.is_possible().then(|| Assembly {
            of: of.clone(),
            bytes: Vec::new(),
        })
    }

    /// The metadata of the snapshot.
    #[must_use]
    pub const fn meta(&self) -> &SnapshotMeta {
        &self.of
    }

    /// The number of bytes that have arrived.
    #[must_use]
    pub fn held(&self) -> u64 {
        self.bytes.len() as u64
    }

    /// Whether all bytes have arrived.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.held() == self.of.len
    }

    /// Adds a part if it is the next one, and returns whether it was added.
    pub fn add(&mut self, part: &SnapshotPart) -> bool {
        let end = part.offset.checked_add(part.bytes.len() as u64);
        let follows = part.of == self.of && part.offset == self.held();
        let fits = end.is_some_and(|end| end <= self.of.len);
        if follows && fits {
            self.bytes.extend_from_slice(&part.bytes);
        }
        follows && fits
    }

    /// The snapshot, if it is complete and its checksum matches.
    #[must_use]
    pub fn finish(&self) -> Option<Snapshot> {
        let is_good = self.is_whole() && crc32c(&self.bytes) == self.of.sum;
        is_good.then(|| Snapshot {
            meta: self.of.clone(),
            state: Payload::copy_from(&self.bytes),
        })
    }
}

/// After a snapshot was too large, the next attempt waits for this many bytes of entries.
const REFUSED_BYTES: usize = 16 << 20;
/// Bytes of entries before a snapshot that may stay in memory; twice its threshold if that is more.
const KEPT_BYTES: usize = 64 << 20;

/// When the next snapshot is due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Compaction {
    /// Bytes of the entries that were committed since the last snapshot.
    pub(super) bytes_since_snapshot: usize,
    /// Raft has asked for a snapshot, and has not received the state yet.
    is_pending: bool,
    /// The pending snapshot is for a backup, so it may follow the last one closely.
    is_early: bool,
    /// The last snapshot that was due was too large.
    was_too_large: bool,
}

/// Log compaction: a snapshot replaces a prefix of the log (Raft thesis §5.1).
///
/// A snapshot is due after `snapshot_bytes` of entries, counted from the last one, and never within
/// a change of the voters. All nodes commit the same bytes, and while a disk writes a snapshot no
/// vote and no acknowledgement passes. So the voters stagger their snapshots: the second waits an
/// eighth of the threshold longer than the first, the third two eighths. A snapshot that is no
/// larger than the entries it replaces at most doubles the bytes written. Its records end with a
/// copy of the entries after it, so they need no earlier record, and a log on disk may begin with
/// them.
///
/// A state that is too large is tried again after `REFUSED_BYTES` more.
///
/// In memory the log is kept back to the previous snapshot, so that a follower that lags a little
/// catches up by entries. `KEPT_BYTES` limits that when a snapshot was long overdue. A snapshot for
/// a backup keeps at least as much log as normally lies between two snapshots.
impl Raft {
    /// Whether enough has been committed since the last snapshot. Runs for every entry, so it
    /// computes the threshold only beyond its lower bound.
    pub(super) fn is_snapshot_due(&self) -> bool {
        let bytes = self.compaction.bytes_since_snapshot;
        bytes >= self.config.snapshot_bytes && bytes >= self.snapshot_threshold()
    }

    /// After how many bytes of committed entries the next snapshot is due.
    fn snapshot_threshold(&self) -> usize {
        let last = self.snapshot.as_ref().map_or(0, |it| it.state().len());
        let retry = REFUSED_BYTES * usize::from(self.compaction.was_too_large);
        let least = self.config.snapshot_bytes.max(last).max(retry);
        // Stagger by position, not by id: the ids may be unevenly distributed.
        let eighths = self.voters.now().range(..self.me).count() % 8;
        least.saturating_add(least / 8 * eighths)
    }

    /// Whether the last snapshot was refused as too large, so that the log grows.
    #[must_use]
    pub fn was_snapshot_too_large(&self) -> bool {
        self.compaction.was_too_large
    }

    /// The last entry that the last snapshot covers; 0 without a snapshot.
    pub(crate) fn snapshot_index(&self) -> LogIndex {
        let snapshot = self.snapshot.as_ref();
        snapshot.map_or(LogIndex(0), |it| it.meta.index)
    }

    /// Begins a snapshot on request, if entries were committed since the last one.
    pub(super) fn on_take_snapshot(&mut self) {
        if self.commit > self.snapshot_index() && self.begin_snapshot() {
            self.compaction.is_early = true;
            self.out.push(Output::SnapshotDue { index: self.commit });
        }
    }

    /// Marks a snapshot as pending and returns true, unless one is pending already or the committed
    /// voters are joint.
    pub(super) fn begin_snapshot(&mut self) -> bool {
        let is_due = !self.compaction.is_pending && !self.log.voters_at(self.commit).1.is_joint();
        if is_due {
            (self.compaction.is_pending, self.compaction.is_early) = (true, false);
            self.compaction.bytes_since_snapshot = 0;
        }
        is_due
    }

    /// The state that was asked for is too large for a snapshot.
    pub(super) fn on_snapshot_refused(&mut self) {
        (self.compaction.is_pending, self.compaction.was_too_large) = (false, true);
    }

    /// Makes a snapshot of the state as of `index`, and compacts the log.
    pub(super) fn on_compact(&mut self, index: LogIndex, state: Payload) {
        (self.compaction.is_pending, self.compaction.was_too_large) = (false, false);
        let last = self.snapshot_index();
        let is_usable = index > last && index <= self.commit;
        let Some(term) = self.log.term_at(index).filter(|_| is_usable) else {
            return;
        };
        let voters = self.log.voters_at(index).1.now().clone();
        let snapshot = Snapshot::new(index, term, voters, state);
        self.stats.snapshots_taken += 1;
        let bytes = snapshot.meta().len;
        self.note(Notice::SnapshotTaken { index, bytes });
        self.persist_snapshot(&snapshot);
        let threshold = self.snapshot_threshold();
        let kept_max = KEPT_BYTES.max(threshold.saturating_mul(2));
        self.snapshot = Some(snapshot);
        self.log.drop_up_to(match self.compaction.is_early {
            true => last.min(self.log.last_beyond(index, threshold)),
            false => last,
        });
        self.log.drop_up_to(self.log.last_beyond(index, kept_max));
    }

    /// Makes a snapshot durable, together with the entries after it and any pending rebuild.
    fn persist_snapshot(&mut self, snapshot: &Snapshot) {
        for part in snapshot.parts(RECORD_BYTES) {
            self.persist(Record::Snapshot(part));
        }
        // The snapshot's last record replaces all earlier records, so this one is repeated first.
        if let Some(token) = self.rebuild_token() {
            self.persist(Record::Rebuild { token });
        }
        let mut next = snapshot.meta().index.next();
        loop {
            let entries = self.log.batch(next, usize::MAX, RECORD_BYTES);
            next = entries.last().map_or(next, |entry| entry.index.next());
            let is_last = next > self.log.last_index();
            self.persist(Record::LogTail { entries, is_last });
            if is_last {
                return;
            }
        }
    }
}

/// `InstallSnapshot`, for a follower whose next entry the leader has compacted (Raft thesis §5):
/// the follower's side, and how the leader handles its answers.
///
/// * N1. A snapshot replaces the whole log, but only if the log lacks the snapshot's last entry or
///   has a conflicting one: a log with that entry already holds all that the snapshot covers.
/// * N2. It is installed only when it is complete and its state decodes, and acknowledged only when
///   it is durable.
/// * N3. Received parts survive a broken connection, and a change of leader if the successor sends
///   the same snapshot: a leader first asks for the follower's offset.
impl Raft {
    pub(super) fn on_install_snapshot(
        &mut self,
        now: Time,
        from: NodeId,
        install: InstallSnapshot,
    ) {
        let (term, round, part) = (install.term, install.round, install.part);
        if term < self.term {
            return self.reject_old_leader(from);
        }
        if self.is_conflicting_leader(from, term) {
            return self.fault(from, PeerFault::ConflictingLeader);
        }
        let Some(empty) = Assembly::of(&part.of).filter(|_| part.of.term <= term) else {
            return self.fault(from, PeerFault::WrongSnapshot);
        };
        if !self.follow(now, from, term, install.commit) {
            return;
        }
        let (index, last) = (part.of.index, part.of.term);
        if index <= self.commit || self.log.term_at(index) == Some(last) {
            self.commit_up_to(index);
            self.conclude_rebuild(now);
            return self.promise_match(from, round, index);
        }
        let was = self.assembly.take().filter(|it| *it.meta() == part.of);
        let mut assembly = was.unwrap_or(empty);
        let was_whole = assembly.is_whole();
        assembly.add(&part);
        if assembly.is_whole() && !was_whole {
            match assembly.finish() {
                Some(snapshot) => self.out.push(Output::Assembled(ReceivedSnapshot {
                    from,
                    round,
                    snapshot,
                })),
                None => return self.fault(from, PeerFault::WrongSnapshot),
            }
        }
        let reply = SnapshotReply {
            term: self.term,
            round,
            index,
            held: assembly.held(),
        };
        // Keep a complete snapshot that does not decode, so that the leader does not resend it.
        self.assembly = Some(assembly);
        self.send(from, Message::SnapshotReply(reply));
    }

    /// The state decodes, so the snapshot replaces the log.
    pub(super) fn on_install(&mut self, now: Time, received: ReceivedSnapshot) {
        let (from, snapshot) = (received.from, received.snapshot);
        let (index, bytes) = (snapshot.meta().index, snapshot.meta().len);
        if index <= self.commit {
            return;
        }
        self.assembly = None;
        self.stats.snapshots_installed += 1;
        self.note(Notice::SnapshotInstalled { from, index, bytes });
        self.log = Log::after(snapshot.meta(), Vec::new());
        self.commit = index;
        self.answer_pending_reads();
        self.compaction = Compaction::default();
        self.persist_snapshot(&snapshot);
        self.snapshot = Some(snapshot);
        self.conclude_rebuild(now);
        self.adopt_voters(now);
        self.update_role(now);
        self.promise_match(from, received.round, index);
    }

    pub(super) fn on_snapshot_reply(&mut self, now: Time, from: NodeId, reply: SnapshotReply) {
        if reply.term > self.term {
            return self.on_later_term(now, from, reply.term);
        }
        let is_current = reply.term == self.term;
        let Some((progress, context)) = self.follower(from).filter(|_| is_current) else {
            return;
        };
        let transfer = progress.snapshot_transfer();
        let transfer = transfer.filter(|it| it.index() == reply.index);
        let is_possible = reply.round <= *context.round
            && transfer.is_none_or(|it| it.on_held(reply.round, reply.held));
        if !is_possible {
            return self.fault(from, PeerFault::ImpossibleMatch);
        }
        progress.on_answer(now, reply.round);
        self.answer_reads();
        if let Some((progress, mut context)) = self.follower(from) {
            context.stream_snapshot(from, progress);
        }
    }
}
