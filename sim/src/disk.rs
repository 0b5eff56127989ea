//! A node's disk: the log's segments, and how much of them would survive a crash.
//!
//! Group commit: one sync at a time, covering everything written before it began. A crash loses
//! what no completed sync covers, except perhaps a prefix of it (a torn write), and perhaps the
//! bytes after a missing sector.

use quorate_core::durable::segments::{self, Loaded, Segment, Write, Writer};
use quorate_core::durable::{Record, wal};
use quorate_core::id::Lsn;
use quorate_core::seed::Random;

use crate::plan::DiskOutcome;

/// The segments of one log.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    durable: Vec<Segment>,
    unsynced: Vec<Write>,
    writer: Writer,
    written: Lsn,
    /// The number of writes that the running sync covers, and their last record.
    syncing: Option<(usize, Lsn)>,
    /// The writes that the last crash lost.
    lost: Vec<Write>,
    /// The last crash lost one sector of a write, and kept the bytes after it.
    has_hole: bool,
    /// The last segment whose start was synced. Until then a segment has no file name.
    named: Lsn,
    /// The segments with a flipped bit.
    flipped: Vec<Lsn>,
    /// Its node must be rebuilt.
    is_lost: bool,
    /// It was lost or wiped at some time.
    was_replaced: bool,
    /// It was lost or wiped since a process last started from it.
    is_replaced: bool,
}

impl Disk {
    /// Writes a record; it is not durable yet.
    pub fn append(&mut self, lsn: Lsn, record: &Record) {
        self.writer.push(lsn, record);
        self.unsynced.extend(self.writer.take());
        self.written = lsn;
    }

    /// Starts a sync of everything written so far; false if there is nothing, or one is under way.
    pub fn begin_sync(&mut self) -> bool {
        if self.syncing.is_some() || self.unsynced.is_empty() {
            return false;
        }
        self.syncing = Some((self.unsynced.len(), self.written));
        // All earlier writes are durable.
        self.unsynced[0].seal();
        true
    }

    /// Completes the sync under way, and returns the last durable record.
    pub fn end_sync(&mut self) -> Option<Lsn> {
        let (count, lsn) = self.syncing.take()?;
        for write in self.unsynced.drain(..count) {
            write.perform(&mut self.durable);
        }
        self.named = self.durable.last().map_or(Lsn(0), |last| last.first);
        Some(lsn)
    }

    /// Simulates a crash: keeps as much of the unsynced writes as `disk_outcome` says.
    pub fn crash(&mut self, disk_outcome: DiskOutcome, random: &mut Random) {
        let bytes = self.unsynced.iter().map(Write::len).sum();
        self.is_replaced |= matches!(disk_outcome, DiskOutcome::Rebuilt | DiskOutcome::Wiped);
        self.was_replaced |= self.is_replaced;
        self.has_hole = disk_outcome == DiskOutcome::Torn && random.chance(500);
        let survives = match disk_outcome {
            DiskOutcome::Kept => bytes,
            DiskOutcome::Torn => random.index(bytes + 1),
            DiskOutcome::Lost => 0,
            DiskOutcome::Rebuilt => {
                self.is_lost = true;
                0
            }
            DiskOutcome::Wiped => {
                self.durable.clear();
                self.unsynced.clear();
                self.flipped.clear();
                0
            }
        };
        let all = std::mem::take(&mut self.unsynced);
        self.lost = match disk_outcome {
            DiskOutcome::Lost => all,
            DiskOutcome::Kept | DiskOutcome::Torn | DiskOutcome::Wiped | DiskOutcome::Rebuilt => {
                self.keep(all, survives)
            }
        };
        self.syncing = None;
    }

    /// Performs the first `survives` bytes of the writes, and returns the rest.
    fn keep(&mut self, all: Vec<Write>, mut survives: usize) -> Vec<Write> {
        let mut lost = Vec::new();
        for mut write in all {
            if !lost.is_empty() {
                lost.push(write);
                continue;
            }
            let rest = match &mut write {
                Write::Begin { bytes, .. } | Write::Append(bytes) => {
                    bytes.split_off(survives.min(bytes.len()))
                }
                Write::Forget { .. } => Vec::new(),
            };
            survives -= write.len();
            match (rest.is_empty(), write.is_empty()) {
                // No byte of this write survives, so it is lost whole.
                (false, true) => lost.push(match write {
                    Write::Begin { first, .. } => Write::Begin { first, bytes: rest },
                    Write::Append(_) | Write::Forget { .. } => Write::Append(rest),
                }),
                (is_whole, _) => {
                    write.perform(&mut self.durable);
                    lost.extend((!is_whole).then_some(Write::Append(rest)));
                }
            }
        }
        lost
    }

    /// Repeats the last crash with another outcome. Call it before the process restarts.
    pub fn redo_crash(&mut self, disk_outcome: DiskOutcome, random: &mut Random) {
        self.unsynced = std::mem::take(&mut self.lost);
        self.crash(disk_outcome, random);
    }

    /// Whether it was lost or wiped at some time.
    #[must_use]
    pub fn was_replaced(&self) -> bool {
        self.was_replaced
    }

    /// Whether it was lost or wiped since the last call.
    pub fn take_replaced(&mut self) -> bool {
        std::mem::take(&mut self.is_replaced)
    }

    /// Whether a sync is under way.
    #[must_use]
    pub fn is_syncing(&self) -> bool {
        self.syncing.is_some()
    }

    /// Flips one bit before the last record; false if there is no record before it. A flip in the
    /// last record looks like a torn write, so no log could detect it.
    pub fn flip_bit(&mut self, random: &mut Random) -> bool {
        if segments::load(&self.durable).is_err() {
            return false;
        }
        let earlier = self.durable.len().saturating_sub(1);
        let before: usize = self.durable[..earlier]
            .iter()
            .map(|it| it.bytes.len())
            .sum();
        let last = self.durable.last().and_then(start_of_last);
        let end = before + last.unwrap_or(0);
        if end == 0 {
            return false;
        }
        let mut at = random.index(end);
        for segment in &mut self.durable {
            if let Some(byte) = segment.bytes.get_mut(at) {
                *byte ^= 1 << random.below(8);
                self.flipped.push(segment.first);
                return true;
            }
            at -= segment.bytes.len();
        }
        false
    }

    /// Whether a segment with a flipped bit is still there.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let flipped = |segment: &Segment| self.flipped.contains(&segment.first);
        self.durable.iter().any(flipped)
    }

    /// If the disk was lost, does what an operator would: replaces the log with one that marks the
    /// node for a rebuild.
    pub fn rebuild(&mut self, boot: u64, random: &mut Random) {
        if std::mem::take(&mut self.is_lost) {
            for write in segments::rebuild(&self.durable, boot, random.word()) {
                write.perform(&mut self.durable);
            }
        }
    }

    /// Reads the log as a starting process does, and cuts off its torn tail. If it is empty, boots
    /// are counted from `boot`.
    ///
    /// # Errors
    /// The log is corrupt in a way that no crash can cause.
    pub fn recover(&mut self, boot: u64) -> Result<Loaded, String> {
        if let (true, Some(Write::Append(rest)), Some(last)) =
            (self.has_hole, self.lost.first(), self.durable.last_mut())
            && last.first == self.named
        {
            let end = last.bytes.len().next_multiple_of(512) + 512;
            let behind = rest.get(end - last.bytes.len()..);
            last.bytes.resize(end, 0);
            last.bytes.extend_from_slice(behind.unwrap_or_default());
        }
        self.has_hole = false;
        let mut loaded = segments::load(&self.durable).map_err(|corrupt| corrupt.to_string())?;
        loaded.durable.state().map_err(|error| error.to_string())?;
        match (loaded.open, self.durable.last_mut()) {
            (Some(open), Some(last)) => last.bytes.truncate(open),
            (None, _) => drop(self.durable.pop()),
            (Some(_), None) => {}
        }
        loaded.count_boots_from(boot);
        self.writer = Writer::after(&loaded);
        self.written = loaded.last;
        self.named = self.durable.last().map_or(Lsn(0), |last| last.first);
        Ok(loaded)
    }
}

/// The offset of the last intact record of a segment, if it has one. A torn one may follow it.
fn start_of_last(segment: &Segment) -> Option<usize> {
    let head = segments::head_len(segment)?;
    let scan = wal::scan(&segment.bytes, head, segment.first).ok()?;
    let ((lsn, record), mut bytes) = (scan.records.last()?, Vec::new());
    wal::encode(*lsn, record, &mut bytes);
    Some(scan.valid_len - bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::{NodeId, Term};
    use quorate_core::raft;
    use quorate_core::seed::{Seed, Stream};

    fn vote(term: u64, to: u64) -> Record {
        Record::Raft(raft::Record::HardState {
            term: Term(term),
            vote: Some(NodeId(to)),
        })
    }

    #[test]
    fn only_synced_bytes_survive_a_crash() {
        let mut disk = Disk::default();
        disk.append(Lsn(1), &Record::Boot { boot: 1 });
        assert!(disk.begin_sync());
        disk.append(Lsn(2), &vote(1, 2));
        assert!(!disk.begin_sync(), "one sync at a time");
        assert_eq!(disk.end_sync(), Some(Lsn(1)));
        assert!(disk.begin_sync());
        disk.crash(
            DiskOutcome::Lost,
            &mut Seed::from_number(1).stream(Stream::Disk),
        );
        assert_eq!(
            disk.end_sync(),
            None,
            "the sync of a crashed process never completes"
        );
        let found = disk.recover(0).unwrap();
        assert_eq!((found.last, found.durable.boot), (Lsn(1), 1));
        assert_eq!(found.durable.raft.vote, None);
    }

    #[test]
    fn a_sync_covers_what_was_written_before_it_began() {
        let mut disk = Disk::default();
        disk.append(Lsn(1), &vote(3, 2));
        assert!(disk.begin_sync());
        disk.append(Lsn(2), &vote(4, 1));
        assert_eq!(disk.end_sync(), Some(Lsn(1)));
        assert!(disk.begin_sync(), "the next sync covers the later writes");
    }

    #[test]
    fn flipped_bit_before_a_torn_write_is_detected() {
        for seed in 0..1000 {
            let mut disk = Disk::default();
            for number in 1..=3 {
                disk.begin_sync();
                disk.end_sync();
                disk.append(Lsn(number), &vote(number, 1));
            }
            let mut random = Seed::from_number(seed).stream(Stream::Disk);
            disk.crash(DiskOutcome::Torn, &mut random);
            assert!(disk.flip_bit(&mut random));
            assert!(disk.recover(0).is_err(), "seed {seed}");
        }
    }

    #[test]
    fn a_torn_tail_is_cut_off_wherever_it_tears() {
        for seed in 0..50 {
            let mut disk = Disk::default();
            disk.append(Lsn(1), &Record::Boot { boot: 1 });
            disk.begin_sync();
            disk.end_sync();
            disk.append(Lsn(2), &vote(1, 1));
            disk.append(Lsn(3), &vote(2, 1));
            let mut random = Seed::from_number(seed).stream(Stream::Disk);
            disk.crash(DiskOutcome::Torn, &mut random);
            let found = disk.recover(0).unwrap();
            assert!((1..=3).contains(&found.last.0));
            disk.append(found.last.next(), &vote(9, 9));
            disk.begin_sync();
            disk.end_sync();
            assert_eq!(disk.recover(0).unwrap().last, found.last.next());
        }
    }
}
