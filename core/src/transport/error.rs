//! Why a submission was refused, why a connection ended, and what a peer did wrong.

use core::fmt;

use serde::{Deserialize, Serialize};

use super::VersionRange;
use crate::id::{BootstrapId, ClusterId, Generation, NodeId};

/// Why a submission was refused. Nothing was queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SubmitError {
    /// The class would hold more than `queue_bytes_max`, or the peer's host has too many unread
    /// bytes. Retry after [`Output::Room`](super::Output::Room).
    Full,
    /// The body is longer than a message may be.
    TooLarge {
        /// Its length in bytes.
        len: usize,
        /// The maximum length in bytes.
        max: usize,
    },
    /// All streams are in use.
    TooManyStreams {
        /// The maximum number of open streams.
        max: usize,
    },
    /// The stream is finished, was refused by the peer, or never existed.
    NoStream,
    /// The connection is closed.
    Closed,
    /// There is no connection and none will be made for this session, or the peer is dead.
    NoConnection,
}

/// Why a connection ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
pub enum CloseReason {
    /// The peer closed it.
    #[error("closed by the peer")]
    Goodbye,
    /// The peer sent no hello within the hello timeout.
    #[error("no hello within the hello timeout")]
    HelloTimeout,
    /// The peer sent nothing within the idle timeout.
    #[error("nothing received within the idle timeout")]
    Idle,
    /// The peer belongs to another cluster.
    #[error("cluster id mismatch (ours \"{ours}\", theirs \"{theirs}\"). Reused address?")]
    WrongCluster {
        /// Our cluster.
        ours: ClusterId,
        /// The peer's.
        theirs: ClusterId,
    },
    /// The peer is not the node that was dialled, or not the one in its certificate. If `expected`
    /// equals `found`, the peer has this node's id.
    #[error(fmt = fmt_wrong_node)]
    WrongNode {
        /// The node we expected.
        expected: NodeId,
        /// The node in its hello.
        found: NodeId,
    },
    /// The two nodes have no protocol version in common.
    #[error("no common protocol version (ours {ours}, theirs {theirs})")]
    WrongVersion {
        /// Our versions.
        ours: VersionRange,
        /// The peer's.
        theirs: VersionRange,
    },
    /// The cluster was recovered, and one of the two nodes still has a log from before the
    /// recovery.
    #[error(
        "the cluster was recovered, and {side} has a log from before that: move the data directory \
         of {side} away and start it, to have it rebuilt",
        side = if ours < theirs { "this node" } else { "the peer" }
    )]
    WrongGeneration {
        /// What this node's log belongs to.
        ours: Generation,
        /// The peer's.
        theirs: Generation,
    },
    /// The peer violated the protocol.
    #[error("protocol violation: {0:?}")]
    Fault(LinkFault),
    /// The logs of the two nodes come from separate bootstraps under one cluster name.
    #[error(
        "the cluster was bootstrapped twice: this node has a log of bootstrap {ours}, the peer one \
         of {theirs}. Choose which to keep, and start the nodes of the other with their data \
         directories and the files of states on disk moved away, and without `voters`"
    )]
    WrongBootstrap {
        /// What this node's log belongs to.
        ours: BootstrapId,
        /// The peer's.
        theirs: BootstrapId,
    },
}

/// How a peer violated the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LinkFault {
    /// A frame with a kind, field or flag that this version does not know.
    UnknownFrame,
    /// A frame before the hello or the resume that it needs, or a second hello.
    OutOfOrder,
    /// A body or a message that is too long.
    Oversized,
    /// A body that does not decode.
    Malformed,
    /// An acknowledgement of a frame that was never sent.
    ImpossibleAck,
    /// A gap in the numbers of a class, or another message inside an unfinished one.
    BrokenSequence,
    /// More bytes than the flow-control limit.
    CreditExceeded,
    /// A flow-control limit for an unknown class or stream, or one below an earlier limit.
    ImpossibleCredit,
    /// More open streams than allowed.
    TooManyStreams,
    /// A second opening of a stream, or data of a stream that is not open.
    UnknownStream,
    /// A reply without a request of its class.
    UnexpectedReply,
}

/// The derive passes the fields by position, in the order that the variant declares them.
fn fmt_wrong_node(expected: &NodeId, found: &NodeId, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match expected == found {
        true => write!(
            f,
            "the peer has our own id {found}. Own address dialled, or one id given to two nodes?"
        ),
        false => write!(
            f,
            "expected {expected}, found {found}. Reissue the certificate or fix the id"
        ),
    }
}
