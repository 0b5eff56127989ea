//! Checksummed frames of the files a node keeps, its log and its recordings: a header of 16 bytes
//! and a body; all numbers are little-endian.
//!
//! ```text
//! length u32   of the body
//! sum u32      over number and body, inverted in a marked frame ([`mark`]); CRC-32C or XXH3
//! number u64   grows from frame to frame: by one in a log, by its steps in a recording
//! body         a record of a log, or the steps or metadata of a recording
//! ```
//!
//! [`append`] writes a frame that holds one value. A frame that grows in steps is built in place at
//! the end of a buffer: [`open`], append the body, [`close`].

use alloc::vec::Vec;

use serde::Serialize;

use crate::sum::Sum;
use crate::wire::codec;

/// The longest body of one frame, in bytes.
pub const FRAME_BYTES_MAX: usize = codec::BYTES_MAX;

pub(super) const HEADER_LEN: usize = 16;
/// The mask that inverts the checksum of a marked frame.
const MARK: u32 = u32::MAX;
/// The search for intact frames after damage checksums at most this many bytes of false candidates.
/// A false candidate often ends in the log's preallocated zeros, and so has up to 1 MiB.
const SEARCH_BYTES_MAX: usize = 1 << 30;
/// The smallest unit that a disk writes.
const SECTOR_BYTES: usize = 512;

/// A body is longer than a frame may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("{len} bytes are more than a frame's {FRAME_BYTES_MAX}")]
pub struct TooLong {
    /// The length of the body in bytes.
    pub len: usize,
}

/// A complete frame. Other modules get one only from [`Frame::read`], which verifies its checksum.
pub(crate) struct Frame<'a> {
    sum: u32,
    pub(crate) number: u64,
    /// What the checksum covers: the number and the body.
    checked: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The frame at the start of `bytes`, if it is complete and its checksum holds.
    pub(crate) fn read(bytes: &'a [u8], sum: Sum) -> Option<Frame<'a>> {
        Frame::read_unverified(bytes).filter(|frame| frame.verify(sum).is_some())
    }

    fn read_unverified(bytes: &'a [u8]) -> Option<Frame<'a>> {
        let (len, rest) = bytes.split_first_chunk()?;
        let (sum, rest) = rest.split_first_chunk()?;
        let len = usize::try_from(u32::from_le_bytes(*len)).ok();
        let len = len.filter(|len| *len <= FRAME_BYTES_MAX)?;
        Some(Frame {
            sum: u32::from_le_bytes(*sum),
            number: u64::from_le_bytes(*rest.first_chunk()?),
            checked: rest.get(..8 + len)?,
        })
    }

    /// Whether the frame is marked; `None` if its checksum does not hold.
    fn verify(&self, sum: Sum) -> Option<bool> {
        match sum(self.checked) ^ self.sum {
            0 => Some(false),
            MARK => Some(true),
            _ => None,
        }
    }

    pub(crate) fn body(&self) -> &'a [u8] {
        &self.checked[8..]
    }

    /// Its length, header included.
    pub(crate) fn len(&self) -> usize {
        8 + self.checked.len()
    }
}

/// Appends a frame whose body is the encoding of `value`, or nothing if that is too long.
pub(crate) fn append(
    number: u64,
    value: &impl Serialize,
    sum: Sum,
    bytes: &mut Vec<u8>,
) -> Result<(), TooLong> {
    let start = open(number, bytes);
    codec::encode(value, bytes);
    let len = body_mut(start, bytes).len();
    if len > FRAME_BYTES_MAX {
        bytes.truncate(start);
        return Err(TooLong { len });
    }
    close(start, bytes, sum);
    Ok(())
}

/// Begins a frame, and returns its offset.
pub(crate) fn open(number: u64, bytes: &mut Vec<u8>) -> usize {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend_from_slice(&number.to_le_bytes());
    start
}

/// The body of the frame that begins at `start` and is being built.
pub(crate) fn body_mut(start: usize, bytes: &mut [u8]) -> &mut [u8] {
    bytes.get_mut(start + HEADER_LEN..).unwrap_or_default()
}

/// Ends a frame. The caller has checked its length.
pub(crate) fn close(start: usize, bytes: &mut [u8], sum: Sum) {
    let len = u32::try_from(body_mut(start, bytes).len()).unwrap_or(u32::MAX);
    let sum = sum(&bytes[start + 8..]);
    bytes[start..start + 4].copy_from_slice(&len.to_le_bytes());
    bytes[start + 4..start + 8].copy_from_slice(&sum.to_le_bytes());
}

/// Marks the frame that `bytes` begin with: all earlier frames were durable when it was written.
pub(crate) fn mark(bytes: &mut [u8]) {
    for (byte, mark) in bytes.iter_mut().skip(4).zip(MARK.to_le_bytes()) {
        *byte ^= mark;
    }
}

/// Whether the expected frame or a later one lies intact anywhere in `bytes`, which begin with the
/// damage.
pub(crate) fn has_intact_after(bytes: &[u8], expected: u64, sum: Sum) -> bool {
    let mut intact = intact_after(bytes, expected, sum, |_, _| true);
    intact.next().is_some()
}

/// Whether the last write explains the damage at `offset` of a file whose numbers grow by one.
/// Power may fail when later sectors of a write are on disk and earlier ones are still zeros. So
/// damage is a torn write only if it has such a hole, and no frame after it is marked.
pub(crate) fn is_torn(file: &[u8], offset: usize, expected: u64, sum: Sum) -> bool {
    let bytes = &file[offset..];
    let mut end = None;
    let is_next = |number: u64, next| number.checked_add(1) == Some(next);
    for (offset, is_marked) in intact_after(bytes, expected, sum, is_next) {
        if is_marked {
            return false;
        }
        end.get_or_insert(offset);
    }
    let sector_rest = SECTOR_BYTES - offset % SECTOR_BYTES;
    end.is_none_or(|end| has_hole(&bytes[..end], sector_rest))
}

/// Whether the bytes have a hole that was never written: a whole sector, or the start of the first
/// frame, which has `sector_rest` bytes in its sector.
fn has_hole(bytes: &[u8], sector_rest: usize) -> bool {
    let mut parts = bytes.split(|byte| *byte != 0);
    bytes.starts_with(&[0; 8][..sector_rest.min(8)])
        || parts.any(|zeros| zeros.len() >= SECTOR_BYTES)
}

/// Whether the bytes begin with unwritten space, or with a header that a crash cut short. A write
/// tears at the end of a sector, so a whole sector of zeros follows such a header.
fn is_unwritten(bytes: &[u8]) -> bool {
    let are_zeros = |from, to| bytes.iter().take(to).skip(from).all(|byte| *byte == 0);
    are_zeros(0, 8) || are_zeros(HEADER_LEN, SECTOR_BYTES)
}

/// The offsets of intact frames with the expected number or a later one, and whether they are
/// marked.
///
/// A body of small numbers looks like thousands of frames. So a checksum is computed only where the
/// header is plausible, and a plausible next number or unwritten space follows. A body can still
/// hold many such frames, so the work is bounded. At that bound the search reports a marked frame,
/// which rules out a torn tail.
fn intact_after(
    bytes: &[u8],
    expected: u64,
    sum: Sum,
    is_next: impl Fn(u64, u64) -> bool,
) -> impl Iterator<Item = (usize, bool)> {
    let mut work = bytes.len().saturating_add(SEARCH_BYTES_MAX);
    let mut offset = 1;
    core::iter::from_fn(move || {
        while offset < bytes.len().saturating_sub(HEADER_LEN) {
            let at = offset;
            offset += 1;
            // A record or a step takes at least one byte.
            let plausible = expected..=expected.saturating_add(at as u64);
            // A checksum is 0 as rarely as it fails to detect damage. In a list of small `u64`s,
            // that field is 0 almost everywhere.
            let is_plausible = |it: &Frame| it.sum != 0 && plausible.contains(&it.number);
            let Some(frame) = Frame::read_unverified(&bytes[at..]).filter(is_plausible) else {
                continue;
            };
            let behind = &bytes[at + frame.len()..];
            let next = behind.get(8..).and_then(<[u8]>::first_chunk);
            let is_in_order = next.is_none_or(|it| is_next(frame.number, u64::from_le_bytes(*it)));
            if !is_in_order && !is_unwritten(behind) {
                continue;
            }
            if work < frame.checked.len() {
                return Some((at, true));
            }
            work -= frame.checked.len();
            if let Some(is_marked) = frame.verify(sum) {
                offset = at + frame.len();
                return Some((at, is_marked));
            }
        }
        None
    })
}
