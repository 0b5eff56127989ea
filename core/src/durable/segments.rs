//! The log on disk in segments: each repeats what it needs from earlier ones, so that those can be
//! deleted after a snapshot.
//!
//! ```text
//! magic   8 bytes   "QUORWAL" and the format, 1
//! head              a frame (see `wal`) whose number is that of the first record; its body
//!                   restates the last boot, term and vote
//! records           see `wal`
//! ```
//!
//! * I1: a segment begins with the first record of the log, or with the first part of a snapshot.
//!   The log of a rebuilt node begins with the `Rebuild` record, and never with number 1. When the
//!   last record of a snapshot is durable, the earlier segments are redundant, and are removed.
//! * I2: [`load`] never panics, and accepts only a complete log: a segment or a record that is
//!   missing or damaged in its middle is [`Corrupt`]. Only the last segment may be torn;
//!   preallocated zeros are not damage.
//! * I3: a [`Write`] begins only when the previous one is durable.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::frame::{self, Frame};
use super::wal::{self, Corrupt};
use super::{Durable, Record};
use crate::id::{Lsn, NodeId, Term};
use crate::raft;
use crate::sum;
use crate::wire::codec;

/// How a segment begins; the last byte is the format.
const MAGIC: [u8; 8] = *b"QUORWAL\x01";

/// One segment as it lies on disk.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Segment {
    /// The number of its first record, which is also in its file name.
    pub first: Lsn,
    /// Its bytes.
    pub bytes: Vec<u8>,
}

impl Segment {
    /// The name of the segment that begins with this record; names sort like their segments.
    #[must_use]
    pub fn name(first: Lsn) -> String {
        format!("quorate-{:016x}.wal", first.0)
    }

    /// The first record of the segment of that name.
    #[must_use]
    pub fn parse_name(name: &str) -> Option<Lsn> {
        let digits = name.strip_circumfix("quorate-", ".wal")?;
        let first = u64::from_str_radix(digits, 16).ok().map(Lsn)?;
        (Segment::name(first) == name).then_some(first)
    }
}

/// A write to disk; complete when it is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Write {
    /// Begin a segment with these bytes. An existing file of that name is no part of the log.
    Begin {
        /// The number of its first record.
        first: Lsn,
        /// Its head and records.
        bytes: Vec<u8>,
    },
    /// Append to the last segment.
    Append(Vec<u8>),
    /// Remove the segments before this one.
    Forget {
        /// The first record of the oldest segment to keep.
        before: Lsn,
    },
}

impl Write {
    /// How many bytes it writes.
    #[must_use]
    pub fn len(&self) -> usize {
        match self {
            Write::Begin { bytes, .. } | Write::Append(bytes) => bytes.len(),
            Write::Forget { .. } => 0,
        }
    }

    /// True when it writes no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Applies the write to segments in memory.
    pub fn perform(self, segments: &mut Vec<Segment>) {
        match self {
            Write::Begin { first, bytes } => {
                segments.retain(|segment| segment.first != first);
                segments.push(Segment { first, bytes });
            }
            Write::Append(bytes) => {
                if let Some(last) = segments.last_mut() {
                    last.bytes.extend_from_slice(&bytes);
                }
            }
            Write::Forget { before } => segments.retain(|segment| segment.first >= before),
        }
    }

    /// Marks the records whose predecessors are all durable. Call it once, just before the write:
    /// all earlier writes must be durable, and this one must not be joined with others afterwards.
    pub fn seal(&mut self) {
        match self {
            Write::Append(bytes) => frame::mark(bytes),
            // The file gets its final name only when all of it is durable.
            Write::Begin { bytes, .. } => {
                let mut at = MAGIC.len();
                while let Some(frame) = bytes.get(at..).and_then(|it| Frame::read(it, sum::crc32c))
                {
                    let len = frame.len();
                    frame::mark(&mut bytes[at..]);
                    at += len;
                }
            }
            Write::Forget { .. } => {}
        }
    }

    /// Adds the next writes; appends become one write.
    pub fn join(all: &mut Vec<Write>, next: Vec<Write>) {
        for write in next {
            match (all.last_mut(), write) {
                (Some(Write::Begin { bytes, .. } | Write::Append(bytes)), Write::Append(more)) => {
                    bytes.extend_from_slice(&more);
                }
                (_, write) => all.push(write),
            }
        }
    }
}

/// The head of a segment. It repeats what the records of earlier segments have set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    boot: u64,
    term: Term,
    vote: Option<NodeId>,
}

impl Head {
    fn of(durable: &Durable) -> Head {
        let (boot, term, vote) = (durable.boot, durable.raft.term, durable.raft.vote);
        Head { boot, term, vote }
    }

    fn encode(self, first: Lsn) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        // A head is a few bytes.
        let _fits = frame::append(first.0, &self, sum::crc32c, &mut bytes);
        bytes
    }

    /// The head of a segment and its length, if it is intact and belongs to that segment.
    fn decode(segment: &Segment) -> Option<(Head, usize)> {
        let frame = Frame::read(segment.bytes.strip_prefix(&MAGIC)?, sum::crc32c)?;
        let head = codec::decode(frame.body()).ok()?;
        (frame.number == segment.first.0).then_some((head, MAGIC.len() + frame.len()))
    }
}

/// The offset of a segment's first record, if its head is intact.
#[must_use]
pub fn head_len(segment: &Segment) -> Option<usize> {
    Head::decode(segment).map(|(_, len)| len)
}

/// A loaded log: its state, and where the next record goes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Loaded {
    /// The state recovered from its records.
    pub durable: Durable,
    /// The number of the last record.
    pub last: Lsn,
    /// The length of the valid part of the last segment; the rest must be cut off before anything
    /// is appended. `None` when the next record begins a segment.
    pub open: Option<usize>,
    /// Bytes of a torn write after the valid part.
    pub torn: usize,
}

impl Loaded {
    /// Counts boots from `boot` on if the log is empty. The node may have lost its disk, and its
    /// peers would treat a lower boot number as a boot that has ended.
    pub fn count_boots_from(&mut self, boot: u64) {
        if self.last == Lsn(0) {
            self.durable.boot = boot;
        }
    }
}

/// Reads a whole log, its segments sorted by name.
///
/// # Errors
/// [`Corrupt`], at the first damage.
pub fn load(segments: &[Segment]) -> Result<Loaded, Corrupt> {
    let mut loaded = Loaded::default();
    // Whether the log has its beginning, or a whole snapshot or a rebuild that replaces it.
    let mut is_complete = segments.first().is_none_or(|it| it.first <= Lsn(1));
    for (nth, segment) in segments.iter().enumerate() {
        let is_last = nth + 1 == segments.len();
        let expected = match nth {
            0 => segment.first,
            _ => loaded.last.next(),
        };
        let corrupt = |offset, expected| Corrupt {
            segment: segment.first,
            offset,
            expected,
        };
        let Some((head, len)) = Head::decode(segment) else {
            let is_torn = !frame::has_intact_after(&segment.bytes, segment.first.0, sum::crc32c);
            if is_last && is_torn && segment.first == expected {
                loaded.open = None;
                loaded.torn = segment.bytes.len();
                break;
            }
            return Err(corrupt(0, expected));
        };
        if nth == 0 {
            loaded.durable.boot = head.boot;
            (loaded.durable.raft.term, loaded.durable.raft.vote) = (head.term, head.vote);
            loaded.last = Lsn(segment.first.0.saturating_sub(1));
        }
        if segment.first != expected || head != Head::of(&loaded.durable) {
            return Err(corrupt(0, expected));
        }
        let scan = wal::scan(&segment.bytes, len, expected)
            .map_err(|found| corrupt(found.offset, found.expected))?;
        let rest = &segment.bytes[scan.valid_len..];
        let last_written = rest.iter().rposition(|byte| *byte != 0);
        loaded.torn = last_written.map_or(0, |at| at + 1);
        loaded.open = Some(scan.valid_len);
        if let (0, Some((_, Record::Raft(first)))) = (nth, scan.records.first()) {
            is_complete |= matches!(first, raft::Record::Rebuild { .. });
            // A log that was restored from a backup has a snapshot as its first record.
            is_complete &= !matches!(first, raft::Record::Snapshot(_));
        }
        for (lsn, record) in scan.records {
            // Earlier segments are removed only when this record is durable (I1).
            if let Record::Raft(raft::Record::LogTail { is_last: true, .. }) = record {
                is_complete |= loaded.durable.raft.snapshot.is_some();
            }
            loaded.durable.apply(record);
            loaded.last = lsn;
        }
        if loaded.torn > 0 && !is_last {
            return Err(corrupt(scan.valid_len, loaded.last.next()));
        }
    }
    if let Some(first) = segments.first().filter(|_| !is_complete) {
        return Err(Corrupt {
            segment: first.first,
            offset: 0,
            expected: Lsn(1),
        });
    }
    Ok(loaded)
}

/// The writes that replace a damaged or lost log with a log that makes the node rebuild from its
/// peers. A damaged log stays damaged until both are done.
///
/// `boot` must be above every boot that the node has had, and `token` must be random.
#[must_use]
pub fn rebuild(segments: &[Segment], boot: u64, token: u64) -> [Write; 2] {
    let room = |last: &Segment| last.first.0.saturating_add(last.bytes.len() as u64);
    // A record takes at least a byte, so this number leaves a gap after the old records. `load`
    // rejects a log with a gap, so the old and the new segments never pass for one log.
    let first = Lsn(segments.last().map_or(0, room).saturating_add(2));
    let (term, vote) = (Term(0), None);
    let mut bytes = Head { boot, term, vote }.encode(first);
    let record = Record::Raft(raft::Record::Rebuild { token });
    wal::encode(first, &record, &mut bytes);
    [
        Write::Begin { first, bytes },
        Write::Forget { before: first },
    ]
}

/// Turns records into writes to disk.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    head: Head,
    is_open: bool,
    /// The first record of the snapshot that is being written.
    snapshot: Option<Lsn>,
    writes: Vec<Write>,
}

impl Writer {
    /// A writer that appends to the loaded log.
    #[must_use]
    pub fn after(loaded: &Loaded) -> Writer {
        Writer {
            head: Head::of(&loaded.durable),
            is_open: loaded.open.is_some(),
            ..Writer::default()
        }
    }

    /// Encodes the next record.
    ///
    /// # Panics
    /// When the record exceeds the size limit of a frame.
    pub fn push(&mut self, lsn: Lsn, record: &Record) {
        let begins_snapshot =
            matches!(record, Record::Raft(raft::Record::Snapshot(part)) if part.offset == 0);
        if begins_snapshot {
            self.snapshot = Some(lsn);
        }
        if begins_snapshot || !self.is_open {
            let bytes = self.head.encode(lsn);
            self.writes.push(Write::Begin { first: lsn, bytes });
            self.is_open = true;
        }
        match self.writes.last_mut() {
            Some(Write::Begin { bytes, .. } | Write::Append(bytes)) => {
                wal::encode(lsn, record, bytes);
            }
            Some(Write::Forget { .. }) | None => {
                let mut bytes = Vec::new();
                wal::encode(lsn, record, &mut bytes);
                self.writes.push(Write::Append(bytes));
            }
        }
        match *record {
            Record::Boot { boot } => self.head.boot = boot,
            Record::Raft(raft::Record::HardState { term, vote }) => {
                (self.head.term, self.head.vote) = (term, vote);
            }
            Record::Raft(raft::Record::LogTail { is_last: true, .. }) => {
                let forget = self.snapshot.take().map(|before| Write::Forget { before });
                self.writes.extend(forget);
            }
            Record::BootstrapId(_)
            | Record::Raft(
                raft::Record::Append { .. }
                | raft::Record::Snapshot(_)
                | raft::Record::LogTail { .. }
                | raft::Record::Rebuild { .. }
                | raft::Record::Rebuilt
                | raft::Record::NewLog { .. }
                | raft::Record::Bootstrapped { .. },
            ) => {}
        }
    }

    /// Takes the writes for the records since the last call, in order.
    #[must_use]
    pub fn take(&mut self) -> Vec<Write> {
        core::mem::take(&mut self.writes)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::vec;

    use super::*;
    use crate::id::LogIndex;
    use crate::payload::Payload;
    use crate::raft::{Entry, Snapshot};
    use crate::seed::{Seed, Stream};

    fn append(index: u64) -> Record {
        let entries = vec![Entry {
            term: Term(3),
            index: LogIndex(index),
            data: Payload::copy_from(b"data"),
            voters: None,
        }];
        Record::Raft(raft::Record::Append { entries })
    }

    fn snapshot(index: u64) -> Vec<Record> {
        let (voters, state) = (BTreeSet::from([NodeId(1)]), Payload::copy_from(b"a state"));
        let snapshot = Snapshot::new(LogIndex(index), Term(3), voters, state);
        let parts = snapshot.parts(4);
        let mut records: Vec<Record> = parts
            .map(|part| Record::Raft(raft::Record::Snapshot(part)))
            .collect();
        records.push(Record::Raft(raft::Record::LogTail {
            entries: Vec::new(),
            is_last: true,
        }));
        records
    }

    /// Records with two snapshots.
    fn records_with_snapshots() -> Vec<Record> {
        let (term, vote) = (Term(3), Some(NodeId(2)));
        let mut records = vec![
            Record::Boot { boot: 1 },
            Record::Raft(raft::Record::HardState { term, vote }),
        ];
        records.extend((1..=4).map(append));
        records.extend(snapshot(3));
        records.extend((5..=6).map(append));
        records.extend(snapshot(6));
        records.push(append(7));
        records
    }

    fn fold(records: &[Record]) -> Durable {
        let mut durable = Durable::default();
        records
            .iter()
            .for_each(|record| durable.apply(record.clone()));
        durable.raft.assembly = None;
        durable
    }

    fn state(loaded: &Loaded) -> Durable {
        let mut durable = loaded.durable.clone();
        durable.raft.assembly = None;
        durable
    }

    #[test]
    fn crash_at_any_byte_recovers_a_prefix_of_the_records() {
        let records = records_with_snapshots();
        let mut random = Seed::from_number(1).stream(Stream::Disk);
        for cut in 0..400 {
            let (mut disk, mut writer) = (Vec::<Segment>::new(), Writer::default());
            let mut left = cut;
            let mut writes = Vec::new();
            for (lsn, record) in (1..).map(Lsn).zip(&records) {
                writer.push(lsn, record);
                if random.chance(500) {
                    Write::join(&mut writes, writer.take());
                }
            }
            Write::join(&mut writes, writer.take());
            for mut write in writes {
                let is_cut = write.len() > left;
                if let Write::Begin { bytes, .. } | Write::Append(bytes) = &mut write {
                    bytes.truncate(left);
                }
                left -= write.len();
                write.perform(&mut disk);
                if is_cut {
                    break;
                }
            }
            let loaded = load(&disk).unwrap();
            let count = usize::try_from(loaded.last.0).unwrap();
            assert_eq!(state(&loaded), fold(&records[..count]), "cut at {cut}");
            // Truncate the torn tail, as a driver does, and write the rest again.
            if let (Some(open), Some(segment)) = (loaded.open, disk.last_mut()) {
                segment.bytes.truncate(open);
                segment.bytes.extend([0; 50]);
                assert_eq!(load(&disk).unwrap().torn, 0, "zeros are allocated ahead");
                disk.last_mut().unwrap().bytes.truncate(open);
            }
            let mut writer = Writer::after(&loaded);
            for (lsn, record) in (1..).map(Lsn).zip(&records).skip(count) {
                writer.push(lsn, record);
            }
            writer
                .take()
                .into_iter()
                .for_each(|write| write.perform(&mut disk));
            let loaded = load(&disk).unwrap();
            assert_eq!(state(&loaded), fold(&records), "after {cut}");
        }
    }

    fn whole() -> Vec<Segment> {
        let (mut disk, mut writer) = (Vec::<Segment>::new(), Writer::default());
        for (lsn, record) in (1..).map(Lsn).zip(&records_with_snapshots()) {
            writer.push(lsn, record);
        }
        // As if it crashed before it removed the old segments.
        let forgets = |write: &Write| matches!(write, Write::Forget { .. });
        let writes = writer.take().into_iter().filter(|it| !forgets(it));
        writes.for_each(|write| write.perform(&mut disk));
        disk
    }

    #[test]
    fn old_segments_are_removed_and_the_hard_state_stays() {
        let all = whole();
        assert_eq!(all.len(), 3);
        let full = load(&all).unwrap();
        for begin in 1..3 {
            let loaded = load(&all[begin..]).unwrap();
            assert_eq!(state(&loaded), state(&full));
            assert_eq!(
                (loaded.durable.boot, loaded.durable.raft.term),
                (1, Term(3))
            );
            assert_eq!(loaded.durable.raft.vote, Some(NodeId(2)));
        }
    }

    #[test]
    fn missing_segment_and_flipped_bit_are_corruption() {
        let all = whole();
        let mut gap = all.clone();
        gap.remove(1);
        assert!(load(&gap).is_err());
        let mut swapped = all.clone();
        swapped.swap(0, 1);
        assert!(load(&swapped).is_err());
        assert!(
            load(&[Segment {
                first: Lsn(9),
                bytes: all[0].bytes.clone()
            }])
            .is_err()
        );
        for (nth, segment) in all.iter().enumerate() {
            for bit in 0..segment.bytes.len() * 8 {
                let mut flipped = all.clone();
                flipped[nth].bytes[bit / 8] ^= 1 << (bit % 8);
                let Ok(loaded) = load(&flipped) else {
                    continue;
                };
                // Damage in the very last record looks like a torn write.
                assert!(nth == 2 && loaded.torn > 0, "segment {nth}, bit {bit}");
                assert_eq!(loaded.last.0 + 1, load(&all).unwrap().last.0);
            }
        }
    }

    #[test]
    fn snapshot_without_its_tail_is_corruption_once_the_old_segments_are_gone() {
        let mut all = whole();
        let tail = Record::Raft(raft::Record::LogTail {
            entries: Vec::new(),
            is_last: true,
        });
        let mut end = Vec::new();
        for record in [tail, append(7)] {
            wal::encode(Lsn(1), &record, &mut end);
        }
        let len = all[2].bytes.len() - end.len();
        all[2].bytes.truncate(len);
        let torn = load(&all).expect("a crash before the tail was durable");
        assert_eq!(
            torn.durable.raft.snapshot.unwrap().meta().index,
            LogIndex(6)
        );
        assert!(load(&all[2..]).is_err());
    }

    #[test]
    fn names_sort_like_their_segments() {
        assert_eq!(Segment::name(Lsn(255)), "quorate-00000000000000ff.wal");
        for first in [0, 1, 255, u64::MAX] {
            let name = Segment::name(Lsn(first));
            assert_eq!(Segment::parse_name(&name), Some(Lsn(first)));
        }
        for other in [
            "quorate.lock",
            "quorate-1.wal",
            "quorate-00000000000000FF.wal",
            "x",
        ] {
            assert_eq!(Segment::parse_name(other), None, "{other}");
        }
    }

    #[test]
    fn a_segment_keeps_its_bytes() {
        let mut writer = Writer::default();
        writer.push(Lsn(1), &Record::Boot { boot: 7 });
        let writes = writer.take();
        let [
            Write::Begin {
                first: Lsn(1),
                bytes,
            },
        ] = &writes[..]
        else {
            panic!("{writes:?}");
        };
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, GOLDEN);
    }

    /// Magic; length, checksum and number of the head; boot, term, no vote; then a record alike.
    const GOLDEN: &str = concat!(
        "51554f5257414c01",
        "11000000",
        "1d748533",
        "0100000000000000",
        "0000000000000000",
        "0000000000000000",
        "00",
        "0c000000",
        "87a4df71",
        "0100000000000000",
        "00000000",
        "0700000000000000",
    );

    #[test]
    fn torn_end_of_an_earlier_segment_names_its_record() {
        let mut all = whole();
        all[0].bytes.pop();
        assert_eq!(load(&all).unwrap_err().expected.next(), all[1].first);
    }
}
