//! The first two frames in each direction after the TLS handshake: a hello carries the sender's
//! identity, protocol versions and limits. A resume names the session to continue and the last
//! frames received in it.
//!
//! Each end reads the other's hello before they agree on a version, so its layout never changes:
//!
//! ```text
//! versions  u8 u8
//! cluster   u64 length, UTF-8
//! node      u64
//! boot      u64
//! process   u64
//! address   u32 family (0: v4, 1: v6), 4 or 16 bytes, u16 port
//! origin    bootstrap id, then generation: each u8 0, or 1 and u64
//! limits    u64 message_bytes_max, u64 credit_bytes, u16 streams_max
//! ```

use core::fmt;
use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{CloseReason, Config, PerClass};
use crate::id::{BootstrapId, ClusterId, Generation, NodeId, Peer};
use crate::time::Time;

/// Longest body of a hello.
pub(super) const HELLO_BYTES_MAX: usize = 128;
/// Length of the body of a resume.
pub(super) const RESUME_BYTES: usize = 7 * 8;

/// The protocol versions that a node speaks, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VersionRange {
    /// The oldest.
    pub min: u8,
    /// The newest.
    pub max: u8,
}

impl VersionRange {
    /// The versions of this build.
    pub const OURS: VersionRange = VersionRange { min: 1, max: 1 };

    /// The newest version in both ranges.
    #[must_use]
    pub fn common(self, other: VersionRange) -> Option<u8> {
        let (low, high) = (self.min.max(other.min), self.max.min(other.max));
        (low <= high).then_some(high)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..={}", self.min, self.max)
    }
}

/// The first frame in each direction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Hello {
    /// The versions that the sender speaks.
    pub versions: VersionRange,
    /// The cluster of the sender.
    pub cluster: ClusterId,
    /// The node id and boot of the sender.
    pub peer: Peer,
    /// A random number that the process chose for this receiver when it started. It distinguishes
    /// two processes with the same certificate. The boot cannot, because a copy may claim any boot.
    pub process: u64,
    /// The address on which the sender accepts connections.
    pub address: SocketAddr,
    /// Where the sender's log comes from.
    pub origin: LogOrigin,
}

/// Where a log comes from. Raft assumes that entries with the same index and term are equal, which
/// holds only among logs of one origin. So nodes with different origins refuse each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogOrigin {
    /// `None` until the node knows that the first entry is committed.
    pub bootstrap_id: Option<BootstrapId>,
    /// `None` while the log is new or being rebuilt.
    pub generation: Option<Generation>,
}

impl LogOrigin {
    /// Compares our origin with a peer's. A field that either node does not know yet matches
    /// anything.
    ///
    /// # Errors
    /// [`CloseReason::WrongBootstrap`] or [`CloseReason::WrongGeneration`].
    pub fn check(self, peer: LogOrigin) -> Result<(), CloseReason> {
        if let (Some(ours), Some(theirs)) = (self.bootstrap_id, peer.bootstrap_id)
            && ours != theirs
        {
            return Err(CloseReason::WrongBootstrap { ours, theirs });
        }
        if let (Some(ours), Some(theirs)) = (self.generation, peer.generation)
            && ours != theirs
        {
            return Err(CloseReason::WrongGeneration { ours, theirs });
        }
        Ok(())
    }
}

impl Hello {
    /// Checks the peer's hello against ours. Returns the version that both will speak.
    pub(super) fn negotiate(
        &self,
        theirs: &Hello,
        expected: Option<NodeId>,
    ) -> Result<u8, CloseReason> {
        let Some(version) = self.versions.common(theirs.versions) else {
            return Err(CloseReason::WrongVersion {
                ours: self.versions,
                theirs: theirs.versions,
            });
        };
        if theirs.cluster != self.cluster {
            return Err(CloseReason::WrongCluster {
                ours: self.cluster.clone(),
                theirs: theirs.cluster.clone(),
            });
        }
        let found = theirs.peer.node;
        let expected = expected.unwrap_or(found);
        // A peer with our id is another node with a duplicate id, or this node, which dialled
        // itself.
        if found != expected || found == self.peer.node {
            return Err(CloseReason::WrongNode { expected, found });
        }
        self.origin.check(theirs.origin)?;
        Ok(version)
    }
}

/// The receive limits of one end: the keys of its [`Config`] that its peer must respect. They
/// follow the [`Hello`] in its frame, as QUIC's transport parameters are part of its handshake (RFC
/// 9000 §7.4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Limits {
    pub(super) message_bytes_max: usize,
    pub(super) credit_bytes: usize,
    pub(super) streams_max: u16,
}

impl Limits {
    /// The lowest limits that a configuration may set, and so that a peer may announce. No upper
    /// bound is needed: a sender also respects its own limits and the size of its queues.
    pub(super) const MIN: Limits = Limits {
        message_bytes_max: 32 * 1024,
        credit_bytes: 64 * 1024,
        streams_max: 1,
    };

    pub(super) fn of(config: &Config) -> Limits {
        Limits {
            message_bytes_max: config.message_bytes_max,
            credit_bytes: config.credit_bytes,
            streams_max: config.streams_max,
        }
    }

    /// Whether each limit is at least as high as in `other`.
    pub(super) fn covers(self, other: Limits) -> bool {
        self.message_bytes_max >= other.message_bytes_max
            && self.credit_bytes >= other.credit_bytes
            && self.streams_max >= other.streams_max
    }

    /// Bytes that a stream may send before the receiver's host has read any of it.
    pub(super) fn first_stream_window(self, is_announced: bool) -> usize {
        if is_announced {
            self.credit_bytes
        } else {
            self.credit_bytes.min(256 * 1024)
        }
    }
}

/// The second frame in each direction. An end sends it again when it learns of another session of
/// its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Resume {
    /// The sender's session, from 1.
    pub(super) session: u64,
    /// The receiver's session as the sender knows it, 0 if it knows none.
    pub(super) known: u64,
    /// Per class, the last number that the sender received in that session.
    pub(super) received: PerClass<u64>,
    /// The sender's clock, so that the receiver can convert deadlines to its own.
    pub(super) clock: Time,
}
