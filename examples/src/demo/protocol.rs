//! The protocol of the demo's processes: the parent and its children in lines of JSON over pipes,
//! the client and the holder of the role in requests over the cluster's own connections.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::sessions::Count;

/// A child's reports, one per line on its standard output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(crate) enum Report {
    /// It listens and has recovered its log.
    Started {
        /// Which start of the node this is.
        boot: u64,
        /// The address of its status page.
        page: Option<SocketAddr>,
    },
    /// The port was taken; it stops, to be started again on another.
    PortBusy,
    /// Its output has ended; the parent reports that itself.
    Ended,
    /// It has failed.
    Failed {
        /// The reason.
        why: String,
    },
    /// It refuses to start from its log, which is then discarded for a rebuild.
    Refused {
        /// The reason.
        why: String,
    },
    /// It votes: its log says so, and no change of voters is under way.
    Votes,
    /// Its known leader has changed.
    Leader {
        /// The leader, if there is one.
        node: Option<u64>,
        /// In which term.
        term: u64,
    },
    /// A member joined.
    Joined {
        /// The member.
        node: u64,
        /// The member's boot.
        boot: u64,
    },
    /// A member is suspected.
    Suspected {
        /// The member.
        node: u64,
        /// The member's boot.
        boot: u64,
    },
    /// A member was declared dead.
    Died {
        /// The member.
        node: u64,
        /// The member's boot.
        boot: u64,
    },
    /// A role changed hands.
    Role {
        /// The role.
        role: String,
        /// Its holder.
        holder: Option<u64>,
        /// Under which epoch.
        epoch: u64,
    },
    /// A rolling restart advanced or ended.
    Restart {
        /// Nodes that have restarted and are healthy.
        done: u32,
        /// The node that restarts now.
        current: Option<u64>,
        /// Whether it succeeded, and how it ended.
        end: Option<(bool, String)>,
    },
    /// The answer to [`Order::WriteUnder`].
    Wrote {
        /// Whether the write was accepted.
        accepted: bool,
        /// The log's outcome for the write.
        why: String,
    },
}

/// The parent's orders, one per line on a child's standard input. The end of the input ends the
/// child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "snake_case")]
pub(crate) enum Order {
    /// Try to write under this epoch, even if another node holds the role now.
    WriteUnder {
        /// The epoch.
        epoch: u64,
    },
    /// Restart all voters one by one.
    RollingRestart {
        /// How long each must be healthy before the next one's turn.
        verify_ms: u64,
    },
    /// Coordinate a large transfer from this node's account to that of another one.
    Transfer {
        /// The receiving node.
        to: u64,
    },
}

/// A client's request to a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ask {
    /// To write a register, as the holder of the role.
    Write(Write),
    /// To count a request in a session.
    Count(Count),
    /// To return the books of its account.
    Books,
}

/// A client's request to the holder of the role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Write {
    /// The client id.
    pub(crate) client: u64,
    /// The request id.
    pub(crate) request: u64,
    /// The register.
    pub(crate) key: String,
    /// Its new value.
    pub(crate) value: String,
}

/// The holder's answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Written {
    /// Committed and applied.
    Acknowledged {
        /// How often the register has been written.
        version: u64,
    },
    /// This node does not hold the role.
    Elsewhere {
        /// The holder, if this node knows it.
        holder: Option<u64>,
    },
    /// A temporary failure: retry the same request.
    Again {
        /// The reason.
        why: String,
    },
}
