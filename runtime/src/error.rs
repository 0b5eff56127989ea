//! The errors of the public API.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::balance::NoTarget;
use quorate_core::control;
use quorate_core::error::NameError;
use quorate_core::id::{LogIndex, MachineName, NodeId, RoleName};
use quorate_core::node::{ConfigError, Refusal};
use quorate_core::raft::TransferRefused;
use quorate_core::sessions::SessionId;
use quorate_core::transport::SubmitError;

use crate::config::ConfigFileError;
use crate::discovery::sources::SeedNameError;
use crate::disk::DiskError;
use crate::event::Lagged;
use crate::holder::{Name, Subject};
use crate::identity::IdentityError;
use crate::peer_refusal::PeerRefusal;
use crate::recorder::RecordingError;

/// A `main` that returns an error prints it with `Debug`, which therefore shows the message.
macro_rules! debug_shows_message {
    ($($error:ty),+ $(,)?) => {
        $(
            impl fmt::Debug for $error {
                fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                    fmt::Display::fmt(self, f)
                }
            }
        )+
    };
}

debug_shows_message!(
    StartError,
    ReloadError,
    ConfigFileError,
    Error,
    IdentityError,
    DiskError,
    RecordingError,
    SeedNameError,
    StreamAborted,
    Lagged,
);

/// Why a node did not start.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// There is no usable identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The configuration file cannot be used.
    #[error(transparent)]
    ConfigFile(#[from] ConfigFileError),
    /// The certificate is that of an operator or a client.
    #[error("{0} is not a node: it connects to nodes with `Client`")]
    NotANode(Subject),
    /// The configuration is wrong; all problems are listed.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node cannot listen on the address.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The error from the operating system.
        #[source]
        error: io::Error,
    },
    /// The node listens on a wildcard address and cannot determine which address to advertise.
    #[error(
        "cannot choose an address to advertise: the node listens on {address} and has \
         no usable default route: set `address` in quorate.toml, or `advertise` in the builder"
    )]
    NoAddress {
        /// The listening address.
        address: SocketAddr,
    },
    /// The write-ahead log cannot be used.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// TLS cannot be set up.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// `start` was called before.
    #[error("the node was started before; make a new manager to start again")]
    AlreadyStarted,
    /// The disk failed while the node started, or this build does not support the feature level in
    /// force.
    #[error("the node halted while it started: {reason}")]
    Halted {
        /// What failed.
        reason: String,
    },
    /// The node was stopped while it started.
    #[error("the node was stopped while it started")]
    Stopped,
}

impl StartError {
    /// True when another process listens on the address already.
    #[must_use]
    pub fn is_port_in_use(&self) -> bool {
        matches!(self, StartError::Listen { error, .. } if error.kind() == io::ErrorKind::AddrInUse)
    }
}

/// Why a new identity was rejected. The node keeps its current one.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ReloadError {
    /// The node is not running.
    #[error("the node is not running")]
    NotStarted,
    /// The new certificate is not for this node.
    #[error("the new certificate is for {found}, this node is {ours}")]
    WrongName {
        /// This node's name.
        ours: Name,
        /// The subject of the new certificate.
        found: Subject,
    },
    /// TLS cannot be set up with the new identity.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
}

/// Why a call failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// `start` was not called yet.
    #[error("the node is not started: call start() first")]
    NotStarted,
    /// The node was shut down.
    #[error("the node is stopped")]
    Stopped,
    /// The node halted because its disk failed, one of its main tasks panicked, or its build does
    /// not support the feature level in force. It will never acknowledge anything again.
    #[error("the node halted: {reason}")]
    Halted {
        /// What failed.
        reason: String,
    },
    /// The node or the cluster refused the call, or did not answer in time.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The role is exclusive and its holder may still be working. A new epoch would not fence that
    /// holder, so the role cannot be moved.
    #[error(
        "{role} is exclusive: let its holder end its work, and release it or hand it over; if the \
         holder is gone, call `confirm_stopped` first"
    )]
    Exclusive {
        /// The name of the role.
        role: String,
    },
    /// The drain did not finish in time. The node keeps draining.
    #[error(
        "not drained in time: {}, and {unanswered} requests are unanswered",
        if *has_handed_over { "roles and leadership are handed over" }
        else { "it still leads, or holds a role or sessions" }
    )]
    NotDrained {
        /// Whether the node has handed over leadership, all roles and all sessions.
        has_handed_over: bool,
        /// The number of requests that the host has not answered.
        unanswered: usize,
    },
    /// The control log refused the command, so it changed nothing. With `Refused::Superseded`, an
    /// earlier attempt under the same request id may have taken effect.
    #[error("refused: {0}")]
    NotDecided(control::Refused),
    /// Peers answered at the addresses, but every connection was refused. The node keeps trying.
    #[error("not connected yet, still trying{}", lines(refusals.iter().map(answered)))]
    PeersRefused {
        /// Each address, with the reason for the refusal.
        refusals: Vec<(SocketAddr, PeerRefusal)>,
    },
    /// The control log did not commit the command in time, but may still do so. It is safe to
    /// retry.
    #[error(
        "not decided in time; the command may still take effect, and calling again is safe{}",
        lines(problems.iter())
    )]
    NoDecision {
        /// The cluster's problems, as in
        /// [`HealthCheckResult::problems`](crate::HealthCheckResult::problems).
        problems: Vec<String>,
    },
    /// No node of the cluster votes, so none can lead or hold a role.
    #[error(
        "no node votes, so nothing can be decided: name the nodes that bootstrap the cluster in \
         `voters` of quorate.toml, or join a cluster that exists by `join_cluster`"
    )]
    NoVoters,
    /// No node can serve the request.
    #[error(transparent)]
    NoTarget(#[from] NoTarget),
    /// No node holds the role that the request needs, and without a quorum none can be granted it.
    #[error(
        "no node holds the role `{role}`, and it cannot be granted without a quorum: \
         `health_check` says what is missing"
    )]
    NoQuorum {
        /// The name of the role.
        role: RoleName,
    },
    /// The role has been granted, but neither the log nor this node's configuration has its spec.
    /// Other nodes may configure it as exclusive, and [`create`](crate::RoleHandle::create) or
    /// [`switch_over`](crate::RoleHandle::switch_over) would override that.
    #[error("{role} exists, and this node does not know how it is configured: use `create_with`")]
    RoleNotConfigured {
        /// The name of the role.
        role: RoleName,
    },
    /// The role was never created or granted, and this node's configuration does not have it.
    #[error("this node knows no role {role}: check the name, or create the role")]
    UnknownRole {
        /// The name of the role.
        role: RoleName,
    },
    /// The role cannot be deleted, because this node would grant it again when it leads.
    #[error("{role} is configured: take it out of `[[roles]]` on all nodes, and then delete it")]
    RoleConfigured {
        /// The name of the role.
        role: RoleName,
    },
    /// The node is a witness or is draining, so it would not serve the role.
    #[error("{target} is a witness or is draining, so it takes no role: choose another node")]
    TakesNoRole {
        /// The node that was to get the role.
        target: NodeId,
    },
    /// There is no connection to a node, and none could be made in time.
    #[error("{target} cannot be reached{}", at_address(*address))]
    Unreachable {
        /// The node that could not be reached.
        target: NodeId,
        /// The address that was tried, if any.
        address: Option<SocketAddr>,
    },
    /// The connection was down for too long, or the other node restarted. It is unknown whether the
    /// message arrived.
    #[error(
        "the connection to {target} broke before it confirmed the message; it may have arrived"
    )]
    Disconnected {
        /// The node that the message was for.
        target: NodeId,
    },
    /// The send queue to the target is full.
    #[error("too much is waiting to be sent to {target}; slow down")]
    Backlog {
        /// The node that the queued data is for.
        target: NodeId,
    },
    /// A message, request, session state or transaction is too long. A stream may have any length.
    #[error(
        "{len} bytes are too many, at most {max} are allowed; transport.message_bytes_max limits \
         messages, and a quarter of transport.credit_bytes limits requests and try_send_message; \
         other limits are fixed"
    )]
    TooLarge {
        /// The actual length, in bytes.
        len: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// Too many streams to the target are open.
    #[error("{max} streams to {target} are open already (transport.streams_max)")]
    TooManyStreams {
        /// The node that the streams go to.
        target: NodeId,
        /// The maximum number of open streams.
        max: usize,
    },
    /// The other host dropped the stream before its end, or has no room for it.
    #[error("{target} refused the stream")]
    StreamRefused {
        /// The node that refused the stream.
        target: NodeId,
    },
    /// The target did not reply to a request, or confirm a message, in time.
    #[error("{target} did not answer within {timeout:?}")]
    Timeout {
        /// The node that did not answer.
        target: NodeId,
        /// How long the call waited.
        timeout: Duration,
    },
    /// The other host has too many messages waiting.
    #[error("{target} is too busy to take the message")]
    PeerBusy {
        /// The node whose host is busy.
        target: NodeId,
    },
    /// The other host dropped the request, or its reply was too long or found no room.
    #[error("{target} did not answer the request")]
    Unanswered {
        /// The node whose host dropped the request.
        target: NodeId,
    },
    /// The only participant of a transaction died, or lost its connection for too long, before it
    /// reported the outcome.
    #[error("{target} is gone, and may or may not have committed the transaction: check there")]
    OutcomeUnknown {
        /// The participant, which may or may not have committed.
        target: NodeId,
    },
    /// The session no longer exists.
    #[error(
        "session {session} is lost: it has ended, it was unused for an hour, or the two nodes \
         that held it died or were cut off together. Open another one"
    )]
    SessionLost {
        /// The id of the lost session.
        session: SessionId,
    },
    /// The session was resumed elsewhere, so this handle can no longer change it.
    #[error("session {session} was resumed elsewhere: do not reply to its client")]
    SessionMoved {
        /// The id of the session that moved.
        session: SessionId,
    },
    /// A session's request has the sequence number 0.
    #[error("the requests of a session are numbered from 1, not from 0")]
    ZeroSequence,
    /// No other node can take this node's sessions, so they stay here.
    #[error(
        "the sessions stay on this node: every other node is dead, suspected, draining or a witness"
    )]
    NoSessionBackup,
    /// The caller's certificate does not permit the operation.
    #[error("not allowed: {reason}")]
    Forbidden {
        /// The caller, the operation, and the rule that forbids it.
        reason: String,
    },
    /// The client could not connect to any node.
    #[error("no connection to the cluster{}", lines(tried.iter().map(attempt)))]
    NotConnected {
        /// Each address tried, with the reason for the refusal if a node answered there.
        tried: Vec<(SocketAddr, Option<PeerRefusal>)>,
    },
    /// None of the names of a new client has an address.
    #[error("cannot resolve {names}: {reason}")]
    Unresolved {
        /// The names, as `Debug` shows them.
        names: String,
        /// The error of the resolver.
        reason: String,
    },
    /// The settings of a client are wrong; all problems are listed.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The name of a replicated state, or another name, is malformed.
    #[error(transparent)]
    Name(#[from] NameError),
    /// This node already uses the name for a replicated state of another type. For a client: the
    /// node cannot decode what was sent, or cannot encode its answer.
    #[error("the replicated state `{name}` has another type at this node")]
    OtherType {
        /// The name of the replicated state.
        name: MachineName,
    },
    /// The host's function that [answers](crate::Replicated::answer) a client has panicked.
    #[error("the host of the replicated state `{name}` panicked while answering; see its log")]
    Panicked {
        /// The name of the replicated state.
        name: MachineName,
    },
    /// A command or a state cannot be encoded and decoded again. The encoding does not support
    /// serde's `flatten`, `tag`, `untagged` and `skip_serializing_if`, nor a command that is
    /// nested more than 128 levels deep.
    #[error("the value cannot be encoded and read again: {reason}")]
    NotEncodable {
        /// The error message from serde.
        reason: String,
    },
    /// The command is too long for an entry of the log.
    #[error("a command of {len} bytes is too long, at most {max} are allowed")]
    CommandTooLarge {
        /// The length of the encoded command, in bytes.
        len: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// A replicated state has halted on this node. The node itself keeps running.
    #[error("the replicated state `{name}` has halted at this node: {reason}")]
    StateHalted {
        /// The name of the replicated state.
        name: MachineName,
        /// What went wrong.
        reason: String,
    },
    /// A replicated state on disk is too large for a backup of the cluster.
    #[error(
        "no backup: the replicated state `{name}` has {} MiB on the disks of the nodes, which is \
         too much for a backup of the cluster. Back up its database by its own means",
        bytes >> 20
    )]
    TooLargeForBackup {
        /// The name of the replicated state.
        name: MachineName,
        /// The size of the state, in bytes.
        bytes: u64,
    },
    /// The host of the node does not use the replicated state, or answers no questions about it, or
    /// the node is still fetching the state from another one.
    #[error("the host does not serve the replicated state `{name}`")]
    NotServed {
        /// The name of the replicated state.
        name: MachineName,
    },
    /// The node has no such page, or cannot answer it now.
    #[error("{path}: {reason}")]
    NoPage {
        /// The requested path.
        path: String,
        /// The reason that the node gave.
        reason: String,
    },
    /// The command took effect earlier, and its reply is no longer kept. That can also happen to a
    /// new command, if this node catches up by a snapshot before it has applied it.
    #[error("the command took effect with log entry {index}, and its reply is forgotten")]
    ReplyForgotten {
        /// The log index at which the command took effect.
        index: LogIndex,
    },
    /// This side cannot use the node's answer. The versions differ, or a client expects another
    /// type from a replicated state than the host returns. Otherwise it is a bug.
    #[error("cannot use the node's answer: check that both sides use the same types and version")]
    WrongAnswer,
}

impl Error {
    /// Returns whether the failed call may have taken effect, or may still do so. If `false`,
    /// this call has changed nothing and it is safe to retry. An earlier `apply_as` or
    /// `propose_as` with the same ids stays in doubt. There are two exceptions: a failed
    /// [`hand_over`](crate::HeldRole::hand_over) may release the role, and a
    /// [`save`](crate::Session::save) that found no room may find it when it is retransmitted.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Error::Stopped
            | Error::Halted { .. }
            | Error::Refused(
                Refusal::Unknown
                | Refusal::StillVotes { .. }
                | Refusal::OnlyBridge
                | Refusal::Transfer(TransferRefused::TimedOut | TransferRefused::Deposed)
                | Refusal::NobodyAnswered { .. }
                | Refusal::JoinRejected { .. }
                | Refusal::OtherNode { .. },
            )
            | Error::NotDecided(control::Refused::Superseded)
            | Error::PeersRefused { .. }
            | Error::StreamRefused { .. }
            | Error::NoDecision { .. }
            | Error::NotDrained { .. }
            | Error::Disconnected { .. }
            | Error::Timeout { .. }
            | Error::Unanswered { .. }
            | Error::StateHalted { .. }
            | Error::ReplyForgotten { .. }
            | Error::OutcomeUnknown { .. }
            | Error::SessionMoved { .. }
            | Error::SessionLost { .. }
            | Error::NoSessionBackup
            | Error::WrongAnswer => true,
            Error::NotStarted
            | Error::Refused(_)
            | Error::NotDecided(_)
            | Error::NoVoters
            | Error::NoTarget(_)
            | Error::NoQuorum { .. }
            | Error::Unreachable { .. }
            | Error::Backlog { .. }
            | Error::TooLarge { .. }
            | Error::TooManyStreams { .. }
            | Error::PeerBusy { .. }
            | Error::Forbidden { .. }
            | Error::NotConnected { .. }
            | Error::Unresolved { .. }
            | Error::Config(_)
            | Error::Name(_)
            | Error::Exclusive { .. }
            | Error::RoleNotConfigured { .. }
            | Error::RoleConfigured { .. }
            | Error::UnknownRole { .. }
            | Error::TakesNoRole { .. }
            | Error::NotServed { .. }
            | Error::TooLargeForBackup { .. }
            | Error::NoPage { .. }
            | Error::OtherType { .. }
            | Error::Panicked { .. }
            | Error::ZeroSequence
            | Error::NotEncodable { .. }
            | Error::CommandTooLarge { .. } => false,
        }
    }

    pub(crate) fn of_submit(error: SubmitError, target: NodeId) -> Error {
        match error {
            SubmitError::Full => Error::Backlog { target },
            SubmitError::TooLarge { len, max } => Error::TooLarge { len, max },
            SubmitError::TooManyStreams { max } => Error::TooManyStreams { target, max },
            SubmitError::NoStream => Error::StreamRefused { target },
            SubmitError::Closed => Error::Disconnected { target },
            SubmitError::NoConnection => Error::Unreachable {
                target,
                address: None,
            },
        }
    }
}

/// Maps a refused stream to `BrokenPipe`, a lost session to `ConnectionReset`, and all else to
/// `Other`.
impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        let kind = if matches!(error, Error::StreamRefused { .. }) {
            io::ErrorKind::BrokenPipe
        } else if matches!(error, Error::Disconnected { .. }) {
            io::ErrorKind::ConnectionReset
        } else {
            io::ErrorKind::Other
        };
        io::Error::new(kind, error)
    }
}

/// A stream ended before it was complete: its writer aborted it, or the session with its node was
/// lost.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream from {from} was aborted before its end")]
#[non_exhaustive]
pub struct StreamAborted {
    /// The node that wrote the stream.
    pub from: NodeId,
}

/// Maps an aborted stream to `ConnectionReset`.
impl From<StreamAborted> for io::Error {
    fn from(aborted: StreamAborted) -> io::Error {
        io::Error::new(io::ErrorKind::ConnectionReset, aborted)
    }
}

fn answered((address, refusal): &(SocketAddr, PeerRefusal)) -> String {
    format!("{address} answered, but {refusal}")
}

fn attempt((address, refusal): &(SocketAddr, Option<PeerRefusal>)) -> String {
    match refusal {
        Some(refusal) => format!("{address}: {refusal}"),
        None => format!("{address} does not answer"),
    }
}

/// Formats items as indented lines below an error message.
fn lines(items: impl Iterator<Item = impl fmt::Display>) -> String {
    items.map(|item| format!("\n  {item}")).collect()
}

fn at_address(address: Option<SocketAddr>) -> String {
    address.map_or_default(|address| format!(" at {address}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The target may read `TimeoutNow` after the leader has given up.
    #[test]
    fn transfer_that_has_begun_may_have_happened() {
        let may = |why| Error::Refused(Refusal::Transfer(why)).may_have_happened();
        assert!(may(TransferRefused::TimedOut) && may(TransferRefused::Deposed));
        assert!(!may(TransferRefused::Learner));
    }

    /// A save whose answer was lost is retransmitted, perhaps after its session has ended.
    #[test]
    fn save_to_a_lost_session_may_have_happened() {
        let session = SessionId(1);
        assert!(Error::SessionLost { session }.may_have_happened());
    }
}
