//! The sends of the transport workload: their random kind, class and length, and their bytes, from
//! which a receiver can verify the send and the offset.

use quorate_core::seed::Random;
use quorate_core::transport::Priority;

use crate::plan::Senders;

/// A pseudo-random pattern. Each send reads it from its own offset.
static BYTES: [u8; PERIOD + PIECE] = bytes();
/// The pattern repeats after this many bytes.
const PERIOD: usize = 65_521;
/// The most bytes that `piece` returns at once.
const PIECE: usize = 16 * 1024;
/// Bytes at the beginning of a message that say which send it is.
pub const ID_BYTES: usize = 8;
/// The size limit of a small send. Most sends are small.
const SMALL_BYTES: u64 = 2_000;
/// The size limit of a medium send, which still fits in one message.
const MIDDLE_BYTES: u64 = 60_000;

const fn bytes() -> [u8; PERIOD + PIECE] {
    let mut bytes = [0; PERIOD + PIECE];
    let mut word: u32 = 1;
    let mut at = 0;
    while at < PERIOD + PIECE {
        word = word.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        bytes[at] = if at < PERIOD {
            word.to_be_bytes()[0]
        } else {
            bytes[at - PERIOD]
        };
        at += 1;
    }
    bytes
}

/// Up to `len` bytes of a send from offset `at`; at least one unless `len` is 0.
#[must_use]
pub fn piece(id: u64, at: usize, len: usize) -> &'static [u8] {
    let first = (id.wrapping_mul(7_919) % PERIOD as u64) as usize;
    let begin = (first + at) % PERIOD;
    &BYTES[begin..begin + len.min(PIECE)]
}

/// The body of a message, request or reply: its id, then pattern bytes up to `len`.
#[must_use]
pub fn body(id: u64, len: usize) -> Vec<u8> {
    let mut body = Vec::with_capacity(len);
    body.extend_from_slice(&id.to_le_bytes());
    while body.len() < len {
        let at = body.len() - ID_BYTES;
        body.extend_from_slice(piece(id, at, len - body.len()));
    }
    body
}

/// The send id in a body, and whether the body is intact; `None` if no sender made it.
#[must_use]
pub fn read(body: &[u8]) -> Option<(u64, bool)> {
    let (id, rest) = body.split_first_chunk::<ID_BYTES>()?;
    let id = u64::from_le_bytes(*id);
    (id > 0).then(|| (id, are_bytes(id, 0, rest)))
}

/// Whether these are the bytes of a send from offset `at`.
#[must_use]
pub fn are_bytes(id: u64, at: usize, bytes: &[u8]) -> bool {
    let pieces = bytes.chunks(PIECE).enumerate();
    pieces
        .map(|(index, chunk)| (at + index * PIECE, chunk))
        .all(|(at, chunk)| piece(id, at, chunk.len()) == chunk)
}

/// A kind of sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A message to one other host.
    Message,
    /// The same message to all others.
    Broadcast,
    /// A request that expects a reply.
    Request,
    /// A byte stream of any length.
    Stream,
    /// A message too long for one piece, sent as a stream that announces its length.
    Long,
}

/// The parameters of a sender's next send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// The kind.
    pub kind: Kind,
    /// The class.
    pub class: Priority,
    /// The length in bytes, including the id.
    pub len: usize,
    /// The sender cancels it before it completes.
    pub is_cancelled: bool,
}

/// Draws a sender's next send.
pub fn choose(spec: &Senders, random: &mut Random) -> Choice {
    let class = match random.below(20) {
        0..=2 => Priority::Critical,
        3..=6 => Priority::High,
        7..=13 => Priority::Normal,
        _ => Priority::Low,
    };
    let is_large = random.chance(spec.large_permille);
    let kind = match random.below(20) {
        _ if is_large => [Kind::Long, Kind::Stream][random.index(2)],
        0..=8 => Kind::Message,
        9..=10 => Kind::Broadcast,
        11..=15 => Kind::Request,
        _ => Kind::Stream,
    };
    let len = match random.below(10) {
        _ if is_large => random.within(1 << 20..=4 << 20),
        0 => random.within(SMALL_BYTES..=MIDDLE_BYTES),
        _ => random.within(ID_BYTES as u64..=SMALL_BYTES),
    };
    Choice {
        kind,
        class,
        len: usize::try_from(len).unwrap_or(ID_BYTES),
        is_cancelled: random.chance(spec.cancelled_permille),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_identify_their_send_and_offset() {
        for len in [ID_BYTES, 9, 20_000, 200_000] {
            assert_eq!(read(&body(5, len)), Some((5, true)), "{len}");
            assert_eq!(body(5, len).len(), len);
        }
        let mut corrupt = body(5, 70_000);
        corrupt[60_000] ^= 1;
        assert_eq!(read(&corrupt), Some((5, false)));
        assert_eq!(read(&0_u64.to_le_bytes()), None);
        let whole = &body(9, 100_000)[ID_BYTES..];
        assert!(are_bytes(9, 40_000, &whole[40_000..90_000]));
        assert!(!are_bytes(9, 40_001, &whole[40_000..90_000]));
        assert!(!are_bytes(8, 40_000, &whole[40_000..90_000]));
    }
}
