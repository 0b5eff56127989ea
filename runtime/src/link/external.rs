//! Connections of operators and clients, which are not members: their requests and their
//! permissions.
//!
//! Such a connection has a session of its own, which ends with it. Each request begins with a byte
//! that selects its handler: the host, or the node itself. A request to the node is a
//! [`Command`](quorate_core::node::Command) and its reply the result, both encoded as between
//! nodes.
//!
//! An example: `operator-anna` asks n1 for its status. The request is the byte 1 and the command
//! `Status`. n1 finds that operators have the right `read`, and replies with the answer.

pub(crate) mod serving;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use quorate_core::id::{MachineName, NodeId};
use quorate_core::node::Command;
use quorate_core::node::access::Right;

use crate::holder::Holder;
use crate::peer_refusal::PeerRefusal;

/// The node id in the hello of operators and clients. No node has it.
pub(crate) const NO_NODE: NodeId = NodeId(0);
/// First byte of a request to the host.
pub(crate) const TO_HOST: u8 = 0;
/// First byte of a request to the node.
pub(crate) const TO_NODE: u8 = 1;
/// First byte of a request to a replicated state of the host.
pub(crate) const TO_STATE: u8 = 2;
/// First byte of a request for a page: a path follows.
pub(crate) const TO_PAGE: u8 = 3;
/// Like [`TO_HOST`], but a node that drains, leaves or is removed answers "try another node".
pub(crate) const TO_ANY_HOST: u8 = 4;
/// The path of the node's recordings, which only operators get, over their own connection.
pub(crate) const RECORDINGS: &str = "/recordings";

/// An operation that an operator or a client requests from a node.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// Send messages and requests to the host. This is checked when a connection begins, at a
    /// reload and once a minute, not for each message. If the result changes, the connection ends.
    Send,
    /// Give the node a command. Commands for a replicated state come as a proposal of
    /// `control::Command::Machine`, which names the state.
    Command(&'a Command),
    /// Query this replicated state. `Command::ConfirmRead` must be allowed, too.
    Ask(&'a MachineName),
    /// Read a page, as the node answers it over HTTP, or its recordings. The path includes its
    /// query, as in `/cluster?links=false`.
    Page(&'a str),
}

impl Operation<'_> {
    /// Returns the right that the operation requires.
    #[must_use]
    pub fn right(&self) -> Right {
        match self {
            Operation::Send => Right::Send,
            Operation::Command(command) => Right::of(command),
            // Recordings contain every message of the node.
            Operation::Page(path) if path.starts_with(RECORDINGS) => Right::Administer,
            Operation::Ask(_) | Operation::Page(_) => Right::Read,
        }
    }
}

/// Decides about operations that the table of rights allows.
pub(crate) type Authorizer = Arc<dyn Fn(&Holder, Operation<'_>) -> bool + Send + Sync>;

/// An operator or a client at the other end of a connection.
pub(crate) struct External {
    pub(crate) holder: Arc<Holder>,
    /// Why it may not send to our host.
    pub(crate) forbidden: Option<PeerRefusal>,
    /// The number of commands that wait for an answer.
    commands: AtomicUsize,
}

impl External {
    pub(crate) fn new(holder: Holder, forbidden: Option<PeerRefusal>) -> External {
        External {
            holder: Arc::new(holder),
            forbidden,
            commands: AtomicUsize::new(0),
        }
    }
}
