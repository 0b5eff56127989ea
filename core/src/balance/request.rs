//! The routing requirements of a request, and the errors when no node meets them.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::RoleName;
use crate::transport::Priority;

/// The routing requirements of a request. Its role and tables are hard filters: a node that fails
/// them never gets the request, however few nodes are left.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// Only the holder of this role may serve the request.
    pub role: Option<RoleName>,
    /// Tables that it reads. It goes to a node that has all of them.
    pub reads: Vec<String>,
    /// Tables that it changes. It goes to the node that owns all of them. The holder of `role` need
    /// only serve them.
    pub writes: Vec<String>,
    /// The request may change any table, so it goes to the node that owns all tables.
    pub to_owner: bool,
    /// It needs a database even if it names no table, as `SELECT now()` does. So it goes to a node
    /// that serves some table, once any does.
    pub needs_database: bool,
    /// A busy node gets only the more urgent requests. `Critical` requests ignore its load, and so
    /// may use the headroom that the other priorities leave.
    pub priority: Priority,
    /// A key for related requests, such as those of one session. They go to the same node while it
    /// may serve them. The key expires after an hour without a request.
    pub affinity: Option<u64>,
    /// The row or object that it accesses, for hot spot detection.
    pub key: Option<u64>,
    /// How long `request_to` waits for the reply, over all tries.
    pub timeout: Duration,
}

impl Default for Request {
    fn default() -> Request {
        Request {
            role: None,
            reads: Vec::new(),
            writes: Vec::new(),
            to_owner: false,
            needs_database: false,
            priority: Priority::Normal,
            affinity: None,
            key: None,
            timeout: Duration::from_secs(10),
        }
    }
}

impl Request {
    /// Whether any node may serve it.
    #[inline]
    pub(super) fn is_for_any(&self) -> bool {
        self.role.is_none() && self.reads.is_empty() && self.writes.is_empty() && !self.to_owner
    }

    /// A request that only the holder of a role may serve.
    #[must_use]
    pub fn to_role(role: RoleName) -> Request {
        Request {
            role: Some(role),
            ..Request::default()
        }
    }

    /// A request that reads a table.
    #[must_use]
    pub fn read(table: &str) -> Request {
        Request {
            reads: [table.into()].into(),
            ..Request::default()
        }
    }

    /// A request that changes a table.
    #[must_use]
    pub fn write(table: &str) -> Request {
        Request {
            writes: [table.into()].into(),
            ..Request::default()
        }
    }
}

/// Why no node may serve a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum NoTarget {
    /// No node that serves requests is known to be alive.
    #[error("no node is known to be alive")]
    NoNode,
    /// No live node holds the role, or the tables of a holder that has just started are not known.
    #[error("no live node is known to serve the role `{role}`; retry in a moment")]
    NoHolder {
        /// The role.
        role: RoleName,
    },
    /// No live node has the table.
    #[error("no live node has the table `{table}`: name it in `serve_tables` on those that do")]
    UnknownTable {
        /// The table.
        table: String,
    },
    /// Nodes have the table, and no role owns it.
    #[error("no role owns the table `{table}`: name a role in `serve_tables` to allow writes")]
    ReadOnlyTable {
        /// The table.
        table: String,
    },
    /// The tables are not on one node.
    #[error("no node has `{table}` together with the other tables of the request")]
    NotTogether {
        /// The table that is missing on the node with the other tables.
        table: String,
    },
    /// The tables that the request changes, or may change, have more than one owner.
    #[error(
        "more than one node owns what the request changes, or may change: send each part to its \
         own role"
    )]
    SeveralOwners,
    /// Every eligible node is being drained.
    #[error("every node that could serve the request is being drained")]
    Draining,
    /// Every eligible node is too busy for the request's priority, except those that keep failing.
    #[error("every eligible node is too busy for the request's priority; retry in {retry_after:?}")]
    Overloaded {
        /// When to retry: by then the nodes' load reports have expired.
        retry_after: Duration,
    },
}
