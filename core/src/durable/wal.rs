//! The records of the write-ahead log in one segment of it (see `segments`).
//!
//! A record is a frame (see `frame`), whose number is its lsn:
//!
//! ```text
//! length u32   of the body
//! crc32c u32   over lsn and body
//! lsn    u64   one more than that of the record before
//! body         the record, through the codec
//! ```
//!
//! * I1: [`scan`] never panics, and returns a prefix of what was written, in order, without a gap.
//! * I2: a torn tail (a write that a crash cut short, or preallocated zeros) is cut off; nothing in
//!   it was ever reported durable. Damage with an intact record after it is not a torn tail: the
//!   log held more, and that must not be forgotten silently, since a forgotten vote can elect two
//!   leaders in one term.
//!
//! A batch of records is written at once, and its later sectors may survive a power loss without
//! its earlier ones. So the first record of each write is marked. If no marked record follows the
//! damage, and the missing sectors were never written, the damage counts as a torn tail too.
//!
//! Deliberately absent: repair. One damaged record may hold a promise to other nodes, so an
//! operator decides.

use alloc::vec::Vec;

use super::Record;
use super::frame::{self, Frame, TooLong};
use super::segments::Segment;
use crate::id::Lsn;
use crate::sum;
use crate::wire::codec;

/// What a scan of a log found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The records, in order, with their numbers.
    pub records: Vec<(Lsn, Record)>,
    /// The length of the valid part; the rest is a torn tail and must be cut off before anything is
    /// appended.
    pub valid_len: usize,
}

/// The log is damaged where a torn write cannot explain it: records after the damage are intact.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error(
    "write-ahead log damaged at byte {offset} of {} (record {expected}): no torn write explains \
     it. As it is, the node might break promises it no longer knows: have it rebuilt from its \
     peers (move away its data directory and the files of its states, or call \
     `Builder::rebuild`), or replace it by one with a new id",
    Segment::name(*segment)
)]
pub struct Corrupt {
    /// The first record of the damaged segment.
    pub segment: Lsn,
    /// The offset of the damaged record in it, in bytes.
    pub offset: usize,
    /// The number it should have.
    pub expected: Lsn,
}

/// Appends the bytes of one record.
///
/// # Panics
/// When the record is longer than a frame may be: it could not be read again, so it must never be
/// reported durable.
pub fn encode(lsn: Lsn, record: &Record, bytes: &mut Vec<u8>) {
    // Otherwise the field after a long command would reallocate the buffer, and copy the command.
    bytes.reserve(frame::HEADER_LEN + codec::encoded_len(record));
    if let Err(TooLong { len }) = frame::append(lsn.0, record, sum::crc32c, bytes) {
        panic!("a record of {len} bytes cannot be read again");
    }
}

/// Reads the records of a file from `offset` on. The first one has the number `first`.
///
/// # Errors
/// [`Corrupt`] when damage is followed by intact records, or a record is intact but not the next
/// one.
pub fn scan(bytes: &[u8], mut offset: usize, first: Lsn) -> Result<Scan, Corrupt> {
    let mut records = Vec::new();
    let mut expected = first;
    while offset < bytes.len() {
        let corrupt = Corrupt {
            segment: first,
            offset,
            expected,
        };
        let Some(frame) = Frame::read(&bytes[offset..], sum::crc32c) else {
            if frame::is_torn(bytes, offset, expected.0, sum::crc32c) {
                break;
            }
            return Err(corrupt);
        };
        // The checksum holds, so this is what was written: a torn write cannot explain a wrong
        // number or body.
        if frame.number != expected.0 {
            return Err(corrupt);
        }
        records.push((expected, codec::decode(frame.body()).map_err(|_| corrupt)?));
        offset += frame.len();
        expected = expected.next();
    }
    let valid_len = offset;
    Ok(Scan { records, valid_len })
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::id::{LogIndex, NodeId, Term};
    use crate::payload::Payload;
    use crate::raft::{self, Entry};
    use crate::seed::{Seed, Stream};

    fn scan(bytes: &[u8]) -> Result<Scan, Corrupt> {
        super::scan(bytes, 0, Lsn(1))
    }

    fn record(number: u64) -> Record {
        match number % 3 {
            1 => Record::Boot { boot: number },
            2 => Record::Raft(raft::Record::HardState {
                term: Term(number),
                vote: number.is_multiple_of(2).then_some(NodeId(number)),
            }),
            _ => Record::Raft(raft::Record::Append {
                entries: vec![Entry {
                    term: Term(1),
                    index: LogIndex(number),
                    data: Payload::from(vec![7; 11]),
                    voters: None,
                }],
            }),
        }
    }

    /// A log of `count` records and the offset at which each of them ends.
    fn log(count: u64) -> (Vec<u8>, Vec<usize>) {
        let (mut bytes, mut ends) = (Vec::new(), Vec::new());
        for number in 1..=count {
            encode(Lsn(number), &record(number), &mut bytes);
            ends.push(bytes.len());
        }
        (bytes, ends)
    }

    fn first(count: usize, valid_len: usize) -> Result<Scan, Corrupt> {
        let records = (1..=count as u64).map(|n| (Lsn(n), record(n))).collect();
        Ok(Scan { records, valid_len })
    }

    #[test]
    fn every_cut_recovers_exactly_the_whole_records_before_it() {
        let (bytes, ends) = log(20);
        for cut in 0..=bytes.len() {
            let whole = ends.iter().filter(|end| **end <= cut).count();
            let valid_len = whole.checked_sub(1).map_or(0, |last| ends[last]);
            assert_eq!(scan(&bytes[..cut]), first(whole, valid_len), "cut at {cut}");
        }
    }

    #[test]
    fn a_flipped_bit_is_corruption_unless_it_can_be_a_torn_tail() {
        let (bytes, ends) = log(20);
        let last = ends[18];
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            if bit / 8 >= last {
                assert_eq!(scan(&flipped), first(19, last), "bit {bit}");
                continue;
            }
            let damaged = ends.iter().filter(|end| **end <= bit / 8).count();
            let corrupt = Corrupt {
                segment: Lsn(1),
                offset: damaged.checked_sub(1).map_or(0, |before| ends[before]),
                expected: Lsn(damaged as u64 + 1),
            };
            assert_eq!(scan(&flipped), Err(corrupt), "bit {bit}");
        }
    }

    /// Only record 4 proves that record 3 was written whole, and record 5 is torn.
    #[test]
    fn a_flipped_bit_is_corruption_wherever_a_later_record_is_torn() {
        let (mut bytes, ends) = log(5);
        bytes[ends[2] - 1] ^= 1;
        let corrupt = Corrupt {
            segment: Lsn(1),
            offset: ends[1],
            expected: Lsn(3),
        };
        for cut in ends[3]..ends[4] {
            let mut torn = bytes[..cut].to_vec();
            assert_eq!(scan(&torn), Err(corrupt), "cut at {cut}");
            torn.resize(4096, 0);
            assert_eq!(scan(&torn), Err(corrupt), "zeros from {cut}");
        }
    }

    #[test]
    fn hole_in_the_last_write_is_a_torn_tail() {
        // Their frames begin at all offsets of a sector.
        for len in 700..1212 {
            hole_in_the_last_write(len);
        }
    }

    fn hole_in_the_last_write(len: usize) {
        let long = |number| {
            let data = Payload::from(vec![7; len]);
            let entry = Entry {
                term: Term(1),
                index: LogIndex(number),
                data,
                voters: None,
            };
            Record::Raft(raft::Record::Append {
                entries: vec![entry],
            })
        };
        let write = |from: u64, to: u64| {
            let mut bytes = Vec::new();
            for number in from..to {
                encode(Lsn(number), &long(number), &mut bytes);
            }
            frame::mark(&mut bytes);
            bytes
        };
        let (durable, last, next) = (write(1, 4), write(4, 10), write(10, 11));
        let all = [&*durable, &*last].concat();
        // The first sector keeps the part that an earlier write made durable.
        let first = durable.len().next_multiple_of(512);
        let later = (first..all.len()).step_by(512);
        for sector in [durable.len()].into_iter().chain(later) {
            let mut holed = all.clone();
            let end = (sector + 1).next_multiple_of(512).min(all.len());
            holed[sector..end].fill(0);
            let mut pairs = holed.iter().zip(&all);
            let Some(damage) = pairs.position(|(found, written)| found != written) else {
                continue;
            };
            let found = scan(&holed).unwrap();
            assert!(found.records.len() >= 3, "sector {sector}");
            let lost = found.valid_len..found.valid_len + len + 100;
            assert!(lost.contains(&damage), "{lost:?}, damage at {damage}");
            // Once something was written after it, it was durable.
            holed.extend_from_slice(&next);
            assert!(scan(&holed).is_err(), "sector {sector}");
        }
        let mut flipped = all.clone();
        flipped[durable.len() + 100] ^= 1;
        assert!(scan(&flipped).is_err(), "no write explains it");
        let all = [all, next].concat();
        assert_eq!(scan(&all).unwrap().records.len(), 10);
    }

    /// Ids, amounts and the owners of sessions in a snapshot are such numbers.
    #[test]
    fn torn_record_full_of_small_numbers_is_a_torn_tail() {
        let few = |it: u64| it % 7 * 142;
        let ids = |it: u64| it * 7919 % 1_000_000;
        // Like `struct { a: u32, b: u32, id: u64 }`.
        let rows = |it: u64| ids(it) + ((1 - it % 2) << 32);
        for (nth, number) in [&few as &dyn Fn(u64) -> u64, &ids, &rows]
            .iter()
            .enumerate()
        {
            let numbers = (0..8_000).flat_map(|it| number(it).to_le_bytes());
            let entry = Entry {
                term: Term(1),
                index: LogIndex(1),
                data: Payload::from(numbers.collect::<Vec<u8>>()),
                voters: None,
            };
            let entries = vec![entry];
            let mut bytes = Vec::new();
            encode(
                Lsn(1),
                &Record::Raft(raft::Record::Append { entries }),
                &mut bytes,
            );
            bytes.truncate(60_000);
            assert_eq!(scan(&bytes), first(0, 0), "case {nth}");
            bytes.resize(1 << 20, 0);
            assert_eq!(
                scan(&bytes),
                first(0, 0),
                "case {nth}, zeros allocated ahead"
            );
        }
    }

    #[test]
    fn zeros_after_the_last_record_are_a_torn_tail() {
        let (mut bytes, ends) = log(5);
        let torn = ends[3] + 9;
        bytes.resize(bytes.len() + 5000, 0);
        assert_eq!(scan(&bytes), first(5, ends[4]));
        bytes[torn..].fill(0);
        assert_eq!(scan(&bytes), first(4, ends[3]));
        assert_eq!(scan(&[0; 100]), first(0, 0));
        assert_eq!(scan(&[]), first(0, 0));
    }

    #[test]
    fn intact_record_out_of_sequence_is_corruption() {
        for (wrong, what) in [(2, "repeated"), (4, "skipped"), (0, "before the first")] {
            let (mut bytes, ends) = log(2);
            encode(Lsn(wrong), &record(1), &mut bytes);
            let corrupt = Corrupt {
                segment: Lsn(1),
                offset: ends[1],
                expected: Lsn(3),
            };
            assert_eq!(scan(&bytes), Err(corrupt), "{what}");
        }
        let mut bytes = Vec::new();
        encode(Lsn(2), &record(2), &mut bytes);
        let headless = Corrupt {
            segment: Lsn(1),
            offset: 0,
            expected: Lsn(1),
        };
        assert_eq!(scan(&bytes), Err(headless), "the beginning is missing");
    }

    #[test]
    fn expected_record_at_another_offset_is_corruption() {
        let (mut bytes, ends) = log(3);
        bytes.insert(ends[1], 0);
        let displaced = Corrupt {
            segment: Lsn(1),
            offset: ends[1],
            expected: Lsn(3),
        };
        assert_eq!(scan(&bytes), Err(displaced));
    }

    #[test]
    fn an_intact_record_of_an_unknown_kind_is_corruption() {
        let (mut bytes, _) = log(1);
        bytes[16] = 0xFF;
        let crc = sum::crc32c(&bytes[8..]);
        bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        let unreadable = Corrupt {
            segment: Lsn(1),
            offset: 0,
            expected: Lsn(1),
        };
        assert_eq!(scan(&bytes), Err(unreadable));
    }

    #[test]
    fn random_bytes_never_panic() {
        let mut random = Seed::from_number(5).stream(Stream::Disk);
        let (bytes, _) = log(8);
        for round in 0..5_000 {
            let mut noise = bytes.clone();
            noise.truncate(random.index(bytes.len() + 1));
            for _ in 0..random.index(12) {
                let at = random.index(noise.len() + 1);
                noise.insert(at, u8::try_from(random.below(256)).unwrap());
            }
            if round % 2 == 0 {
                let third = noise.len() / 3;
                noise.rotate_left(third);
            }
            if let Ok(found) = scan(&noise) {
                let trusted = scan(&noise[..found.valid_len]);
                assert_eq!(trusted, Ok(found), "the valid prefix is valid alone");
            }
        }
    }
}
