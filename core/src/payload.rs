//! Opaque bytes that are cheap to clone: log entries and messages are shared. Creating a
//! [`Payload`] copies the bytes once, even from a `Vec<u8>`.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::fmt;
use core::hash::{Hash, Hasher};
use core::ops::Deref;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Immutable shared bytes.
#[derive(Clone, Default)]
pub struct Payload {
    /// `None` if there are no bytes: nothing is shared then.
    block: Option<Arc<[u8]>>,
    /// Where they begin in the block.
    start: usize,
}

impl Payload {
    /// Copies `bytes` into a new shared block.
    #[inline]
    #[must_use]
    pub fn copy_from(bytes: &[u8]) -> Payload {
        let block = (!bytes.is_empty()).then(|| Arc::from(bytes));
        Payload { block, start: 0 }
    }

    /// The last `len` bytes, without a copy. They keep the whole block alive.
    pub(crate) fn tail(&self, len: usize) -> Payload {
        if len == 0 {
            return Payload::default();
        }
        let (block, start) = (self.block.clone(), self.start + self.len() - len);
        Payload { block, start }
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
        self.block
            .as_ref()
            .map_or(&[], |block| &block[self.start..])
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

        impl Visitor<'_> for Bytes {
            type Value = Payload;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }

            fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<Payload, E> {
                Ok(Payload::copy_from(bytes))
            }
        }

        deserializer.deserialize_bytes(Bytes)
    }
}
