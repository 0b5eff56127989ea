//! The one place where bincode is called: fixed-int little-endian, always with a limit.
//!
//! With fixed-width integers the bytes equal those of other codecs of the same family, so the crate
//! can be exchanged without a change on the wire. Invariants:
//!
//! * I1: [`decode`] never panics: hostile bytes give a [`DecodeError`].
//! * I2: the allocation for a string or a byte array is bounded by the size of the input, not by
//!   its length prefix. The element count of a collection reserves at most serde's 1 MiB, which is
//!   freed when the input runs out.
//! * I3: a value is decoded only from exactly its own bytes; left-over bytes are an error.
//!
//! Deliberately absent: recursive types and collections of zero-size elements, which no limit
//! bounds. No message contains either.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::iter;

use bincode::config::{self, Configuration, Fixint, LittleEndian};
use bincode::de::read::{BorrowReader, SliceReader};
use bincode::de::{BorrowDecode, BorrowDecoder, Decoder, DecoderImpl};
use bincode::enc::write::Writer;
use bincode::error::EncodeError;
use bincode::serde::BorrowCompat;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::sum::Digest;

/// Why bytes do not decode.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum DecodeError {
    /// A type this version does not know.
    #[error("unknown message type {code}")]
    UnknownType {
        /// The type code that was read.
        code: u8,
    },
    /// The input exceeds the size limit.
    #[error("{len} bytes exceed the size limit of an encoded value")]
    TooLong {
        /// Bytes given.
        len: usize,
    },
    /// Bytes were left over.
    #[error("{len} bytes are left over after the value")]
    Trailing {
        /// The number of bytes left over.
        len: usize,
    },
    /// The bytes are not a value of the type.
    #[error("the bytes are not a valid encoding of the expected type")]
    Malformed,
}

/// Appends the bytes of `value`. The types of this project always encode; if one ever failed,
/// `bytes` would be left as it was.
pub fn encode<T: Serialize>(value: &T, bytes: &mut Vec<u8>) {
    let written = try_encode(value, bytes);
    debug_assert!(
        written.is_ok(),
        "a value that cannot be encoded: {written:?}"
    );
}

/// Returns the bytes of `value`.
#[must_use]
pub fn to_vec<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(value, &mut bytes);
    bytes
}

/// Appends the bytes of a value of one of the host's types, whose encoding may fail.
///
/// # Errors
/// The error message of the codec; `bytes` is left as it was.
pub fn try_encode<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), String> {
    let before = bytes.len();
    let written = bincode::serde::encode_into_writer(value, Append(bytes), CONFIG);
    written.map_err(|error| {
        bytes.truncate(before);
        error.to_string()
    })
}

/// A hash of what [`encode`] would append, without a buffer.
pub(crate) fn digest<T: Serialize>(value: &T) -> u64 {
    let mut digest = Digest::default();
    let written = bincode::serde::encode_into_writer(value, &mut digest, CONFIG);
    debug_assert!(
        written.is_ok(),
        "a value that cannot be encoded: {written:?}"
    );
    digest.finish()
}

/// How many bytes [`encode`] would append.
pub(crate) fn encoded_len<T: Serialize>(value: &T) -> usize {
    let mut size = bincode::enc::write::SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut size, CONFIG).map_or(0, |()| size.bytes_written)
}

/// Reads exactly one value.
///
/// # Errors
/// [`DecodeError`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    match bytes.len() {
        ..=BYTES_MAX => decode_large(bytes),
        len => Err(DecodeError::TooLong { len }),
    }
}

/// Reads a value from the beginning of `bytes`, and returns it with the rest. `T` must borrow its
/// texts and bytes: no limit bounds what it allocates.
#[inline]
pub(crate) fn borrow_first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Option<(T, &'a [u8])> {
    let (value, read) = bincode::serde::borrow_decode_from_slice(bytes, CONFIG).ok()?;
    Some((value, bytes.get(read..)?))
}

/// Reads exactly one value, such as a whole state of the host, of up to 128 MiB.
///
/// # Errors
/// [`DecodeError`].
pub fn decode_large<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    const LARGE_MAX: usize = 128 * 1024 * 1024;
    let config = CONFIG.with_limit::<LARGE_MAX>();
    let mut decoder = DecoderImpl::new(SliceReader::new(bytes), config, ());
    // bincode takes its limit as a constant. Claiming the excess lowers it to the input's length.
    let limited = decoder.claim_bytes_read(LARGE_MAX.saturating_sub(bytes.len()));
    let decoded = limited.and_then(|()| BorrowCompat::borrow_decode(&mut decoder));
    let BorrowCompat(value) = decoded.map_err(|_| DecodeError::Malformed)?;
    match count_rest(decoder.borrow_reader()) {
        0 => Ok(value),
        len => Err(DecodeError::Trailing { len }),
    }
}

/// The maximum size in bytes of a value that [`decode`] accepts.
pub const BYTES_MAX: usize = 16 * 1024 * 1024;

const CONFIG: Configuration<LittleEndian, Fixint> = config::legacy();

/// The reader does not expose how many bytes it has left, so this consumes and counts them.
fn count_rest(reader: &mut SliceReader<'_>) -> usize {
    iter::from_fn(|| reader.take_bytes(1).ok()).count()
}

/// Writes at the end of the caller's buffer.
struct Append<'a>(&'a mut Vec<u8>);

impl Writer for Append<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Writer for Digest {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.add(bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::payload::Payload;
    use crate::seed::{Seed, Stream};
    use crate::{membership, raft};

    fn bytes_of<T: Serialize>(value: &T) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(value, &mut bytes);
        bytes
    }

    #[test]
    fn a_value_is_read_from_exactly_its_bytes() {
        let value = (
            7u16,
            String::from("seven"),
            vec![1u64, 2],
            Some(Payload::copy_from(b"x")),
        );
        let mut bytes = vec![0xEE];
        encode(&value, &mut bytes);
        assert_eq!(
            bytes[..4],
            [0xEE, 7, 0, 5],
            "appended, fixed-width, little-endian"
        );
        let bytes = bytes.split_off(1);
        assert_eq!(decode(&bytes), Ok(value.clone()));
        for len in 0..bytes.len() {
            let read = decode::<(u16, String, Vec<u64>, Option<Payload>)>(&bytes[..len]);
            assert_eq!(read, Err(DecodeError::Malformed), "cut to {len}");
        }
        let mut longer = bytes.clone();
        longer.extend([0, 0]);
        let read = decode::<(u16, String, Vec<u64>, Option<Payload>)>(&longer);
        assert_eq!(read, Err(DecodeError::Trailing { len: 2 }));
    }

    #[test]
    fn limit_admits_a_value_that_fills_its_bytes() {
        let numbers = (true, 'é', -1_i128, [7_u16; 3], Some(1_usize));
        assert_eq!(decode(&bytes_of(&numbers)), Ok(numbers));
        for total in [8, 9, 0x1_0000, BYTES_MAX] {
            let value = Payload::from(vec![9; total - 8]);
            let bytes = bytes_of(&value);
            assert_eq!((bytes.len(), decode(&bytes)), (total, Ok(value)));
            let text = "t".repeat(total - 8);
            assert_eq!(decode(&bytes_of(&text)), Ok(text));
        }
        let endless = vec![0; BYTES_MAX + 1];
        let too_long = DecodeError::TooLong { len: BYTES_MAX + 1 };
        assert_eq!(decode::<Payload>(&endless), Err(too_long));
    }

    #[test]
    fn false_length_is_rejected() {
        for claim in [17, 257, 1 << 20, 1 << 32, 1 << 60, u64::MAX] {
            let mut bytes = bytes_of(&claim);
            bytes.extend([1; 8]);
            assert_eq!(decode::<Payload>(&bytes), Err(DecodeError::Malformed));
            assert_eq!(decode::<String>(&bytes), Err(DecodeError::Malformed));
            assert_eq!(decode::<Vec<u64>>(&bytes), Err(DecodeError::Malformed));
            assert_eq!(
                decode::<membership::Gossip>(&bytes),
                Err(DecodeError::Malformed)
            );
        }
    }

    #[test]
    fn random_bytes_never_panic() {
        let mut random = Seed::from_number(11).stream(Stream::Plan);
        let mut accepted = 0;
        for _ in 0..100_000 {
            let mut bytes = vec![0; random.index(96)];
            for byte in &mut bytes {
                let bound = if random.chance(800) { 3 } else { 256 };
                // Many zeros and small numbers, so that lengths are often believable.
                *byte = u8::try_from(random.below(bound)).unwrap();
            }
            accepted += usize::from(decode::<membership::JoinReply>(&bytes).is_ok());
            accepted += usize::from(decode::<raft::AppendReply>(&bytes).is_ok());
            accepted += usize::from(decode::<raft::Append>(&bytes).is_ok());
            accepted += usize::from(decode::<(Payload, String)>(&bytes).is_ok());
        }
        assert!(
            accepted > 0,
            "some random bytes are values, or nothing was tried"
        );
    }
}
