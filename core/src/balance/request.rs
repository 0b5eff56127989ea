//! What a request needs, and why nobody may do it.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::id::RoleName;
use crate::transport::Priority;

/// What a request needs. What it names is a hard filter: no other node gets the request, however
/// few are left.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// Only the holder of this role will do.
    pub role: Option<RoleName>,
    /// Tables that it reads: a node that has all of them.
    pub reads: Vec<String>,
    /// Tables that it changes: the node that owns all of them. The holder of `role` need only
    /// serve them.
    pub writes: Vec<String>,
    /// It may do anything: the node that owns everything there is.
    pub to_owner: bool,
    /// A busy node does only the more urgent ones. `Critical` may use what is kept free of all
    /// others.
    pub priority: Priority,
    /// What belongs together, such as the requests of one session: they go to the same node as
    /// long as it may do them, until an hour has passed without one.
    pub affinity: Option<u64>,
    /// The row or object that it is about, so that a hot one is found.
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
            priority: Priority::Normal,
            affinity: None,
            key: None,
            timeout: Duration::from_secs(10),
        }
    }
}

impl Request {
    /// Whether it names nothing that only some nodes have.
    #[inline]
    pub(super) fn is_for_any(&self) -> bool {
        self.role.is_none() && self.reads.is_empty() && self.writes.is_empty() && !self.to_owner
    }

    /// A request that only the holder of a role may do.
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

/// Why no node may do a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum NoTarget {
    /// No node is known to be alive that does requests.
    #[error("no node is known to be alive")]
    NoNode,
    /// Nobody alive holds the role.
    #[error("nobody alive holds the role `{role}`; ask again when `RoleChanged` tells who does")]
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
    #[error("no role owns the table `{table}`: name one in `serve_tables` to have it changed")]
    ReadOnlyTable {
        /// The table.
        table: String,
    },
    /// The tables are not on one node.
    #[error("no node has `{table}` together with the other tables of the request")]
    NotTogether {
        /// The one that the node with the others lacks.
        table: String,
    },
    /// What is changed, or may be, has more than one owner.
    #[error(
        "more than one node owns what the request changes, or may change: send each part to its \
         own role"
    )]
    SeveralOwners,
    /// Every node that could do it is being drained.
    #[error("every node that could do it is being drained")]
    Draining,
    /// Every node that could do it is too busy for its priority, except those that keep failing.
    #[error(
        "every node that could do it is too busy for its priority; ask again in {retry_after:?}"
    )]
    Overloaded {
        /// When to ask again: by then their reports have expired.
        retry_after: Duration,
    },
}
