//! Opaque bytes that are cheap to clone: log entries and messages are shared. Creating a
//! [`Payload`] copies the bytes once, even from a `Vec<u8>`.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::iter::repeat_n;
use core::ops::{Deref, Range};

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Immutable shared bytes.
#[derive(Clone, Default)]
pub struct Payload {
    /// `None` if there are no bytes: nothing is shared then.
    block: Option<Arc<[u8]>>,
    /// How many bytes of the block lie before and after this payload's bytes.
    before: u32,
    after: u32,
}

impl Payload {
    /// Copies `bytes` into a new shared block.
    #[inline]
    #[must_use]
    pub fn copy_from(bytes: &[u8]) -> Payload {
        Payload::whole((!bytes.is_empty()).then(|| Arc::from(bytes)))
    }

    /// Copies `parts` into one new block, one after the other.
    pub(crate) fn concat(parts: &[&[u8]]) -> Payload {
        let mut block: Arc<[u8]> = repeat_n(0, parts.iter().map(|it| it.len()).sum()).collect();
        let (bytes, mut at) = (Arc::make_mut(&mut block), 0);
        for part in parts {
            bytes[at..][..part.len()].copy_from_slice(part);
            at += part.len();
        }
        Payload::whole(Some(block))
    }

    #[inline]
    fn whole(block: Option<Arc<[u8]>>) -> Payload {
        Payload {
            block,
            before: 0,
            after: 0,
        }
    }

    /// The number of bytes. This needs none of the bounds checks of a slice.
    #[inline]
    #[must_use]
    pub fn len(&self) -> usize {
        let block = self.block.as_ref().map_or(0, |block| block.len());
        block - self.before as usize - self.after as usize
    }

    /// Whether there are no bytes.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A range of the bytes, without a copy. The slice keeps the whole block alive.
    #[inline]
    pub(crate) fn slice(&self, range: Range<usize>) -> Payload {
        let before = u32::try_from(self.before as usize + range.start);
        let after = u32::try_from(self.after as usize + (self.len() - range.end));
        match (before, after) {
            (Ok(before), Ok(after)) if !range.is_empty() => Payload {
                block: self.block.clone(),
                before,
                after,
            },
            _ => Payload::copy_from(&self[range]),
        }
    }

    /// The last `len` bytes, like [`slice`](Self::slice).
    #[inline]
    pub(crate) fn tail(&self, len: usize) -> Payload {
        self.slice(self.len() - len..self.len())
    }
}

/// Copies the bytes: the shared block keeps its reference count in the same allocation.
impl From<Vec<u8>> for Payload {
    fn from(bytes: Vec<u8>) -> Payload {
        Payload::copy_from(&bytes)
    }
}

impl Deref for Payload {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let (before, after) = (self.before as usize, self.after as usize);
        (self.block.as_ref()).map_or(&[], |block| &block[before..block.len() - after])
    }
}

impl PartialEq for Payload {
    fn eq(&self, other: &Payload) -> bool {
        core::ptr::eq(&**self, &**other) || **self == **other
    }
}

impl Eq for Payload {}

impl PartialOrd for Payload {
    fn partial_cmp(&self, other: &Payload) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Payload {
    fn cmp(&self, other: &Payload) -> Ordering {
        (**self).cmp(other)
    }
}

impl Hash for Payload {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (**self).hash(state);
    }
}

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// Shows only the length: payloads may be large, and may be secrets of the host.
impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} B)", self.len())
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self)
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Payload, D::Error> {
        struct Bytes;

        impl<'de> Visitor<'de> for Bytes {
            type Value = Payload;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Payload, E> {
                Ok(Payload::copy_from(bytes))
            }

            // Formats without a type for bytes, such as JSON, write a list of numbers.
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut items: A) -> Result<Payload, A::Error> {
                let bytes = core::iter::from_fn(|| items.next_element().transpose());
                bytes.collect::<Result<Vec<u8>, _>>().map(Payload::from)
            }
        }

        deserializer.deserialize_bytes(Bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_of_slices_share_the_block() {
        let whole = Payload::concat(&[b"ab", b"", b"cdef"]);
        let inner = whole.slice(1..5).slice(1..3);
        assert_eq!((&*inner, &*inner.tail(1)), (&b"cd"[..], &b"d"[..]));
        assert!(core::ptr::eq(&*inner, &whole[2..4]));
        assert!(whole.slice(6..6).block.is_none());
    }
}
