//! What can go wrong at the API: at the start, at a connection, in a call.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::balance::NoTarget;
use quorate_core::control;
use quorate_core::error::NameError;
use quorate_core::id::{LogIndex, MachineName, NodeId, RoleName};
use quorate_core::node::{ConfigError, Refusal};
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
    #[error("{0} is no node: it connects to nodes with `Client`")]
    NotANode(Subject),
    /// The configuration is wrong; all problems are listed.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The address cannot be listened on.
    #[error("cannot listen on {address}: {error}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// Why.
        #[source]
        error: io::Error,
    },
    /// The node would listen on every interface and not know which of its addresses to tell the
    /// others.
    #[error(
        "listening on {address} does not say where the other nodes reach this one, and no route \
         leads out of this host: set `address` in quorate.toml, or `advertise` in the builder"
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
    /// The disk failed while the node started, or the node's build does not know the feature level
    /// in force.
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

/// Why a new identity was not taken; the one in force stays.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ReloadError {
    /// The node is not running.
    #[error("the node is not started")]
    NotStarted,
    /// It is the identity of another node.
    #[error("the new certificate is for {found}, this node is {ours}")]
    WrongName {
        /// Who we are.
        ours: Name,
        /// The subject of the new certificate.
        found: Subject,
    },
    /// TLS cannot be set up with it.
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
    /// The node halted because its disk failed, or because its build does not know the feature
    /// level in force; it will never acknowledge anything again.
    #[error("the node halted: {reason}")]
    Halted {
        /// What failed.
        reason: String,
    },
    /// The cluster refused, or did not answer.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A node holds an exclusive role, and its epoch does not fence it.
    #[error("{role} is exclusive: let its holder end its work, and release it or hand it over")]
    Exclusive {
        /// The role.
        role: String,
    },
    /// The node was not ready to be stopped in time; it goes on draining.
    #[error(
        "not drained in time: {}, and {unanswered} requests are unanswered",
        if *has_handed_over { "roles and leadership are handed over" }
        else { "it still leads or holds a role" }
    )]
    NotDrained {
        /// It neither leads nor holds a role, and answers for no session.
        has_handed_over: bool,
        /// Requests that its host has not answered.
        unanswered: usize,
    },
    /// The control log decided that the command changes nothing.
    #[error("not done: {0}")]
    NotDecided(control::Refused),
    /// There were answers under the addresses, and no connection came of them. The node goes on
    /// trying.
    #[error("not connected yet, still trying{}", lines(refusals.iter().map(answered)))]
    PeersRefused {
        /// Where, and what stood in the way.
        refusals: Vec<(SocketAddr, PeerRefusal)>,
    },
    /// The control log did not decide in time, and may do so yet. Calling again does no harm.
    #[error(
        "not decided in time; it may be yet, and calling again does no harm{}",
        lines(problems.iter())
    )]
    NoDecision {
        /// What is not well with the cluster, as
        /// [`HealthCheckResult::problems`](crate::HealthCheckResult::problems).
        problems: Vec<String>,
    },
    /// No node of the cluster votes, so that none can lead or hold a role.
    #[error(
        "no node votes, so nothing can be decided: name the nodes that bootstrap the cluster in \
         `voters` of quorate.toml, or join a cluster that exists by `join_cluster`"
    )]
    NoVoters,
    /// No node may do a request.
    #[error(transparent)]
    NoTarget(#[from] NoTarget),
    /// Nobody holds the role that a request needs, and nobody can be given it.
    #[error(
        "nobody holds the role `{role}`, and without a quorum nobody can be given it: \
         `health_check` says what is missing"
    )]
    NoQuorum {
        /// The role.
        role: RoleName,
    },
    /// There is no connection to a node, and none could be made in time.
    #[error("{target} cannot be reached{}", at_address(*address))]
    Unreachable {
        /// The node.
        target: NodeId,
        /// Where it was tried.
        address: Option<SocketAddr>,
    },
    /// The connection broke for too long, or the other node started anew: it is unknown whether the
    /// message arrived.
    #[error(
        "the connection to {target} broke before it confirmed the message; it may have arrived"
    )]
    Disconnected {
        /// The node.
        target: NodeId,
    },
    /// Too many bytes to this node wait already.
    #[error("too much is waiting to be sent to {target}; slow down")]
    Backlog {
        /// The node.
        target: NodeId,
    },
    /// The message or the request is too long. A stream may have any length.
    #[error(
        "a message of {len} bytes is too long, at most {max} are allowed \
         (transport.message_bytes_max; a request may have a quarter of transport.credit_bytes)"
    )]
    TooLarge {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// This many streams are open already.
    #[error("{max} streams to {target} are open already (transport.streams_max)")]
    TooManyStreams {
        /// The node.
        target: NodeId,
        /// The limit.
        max: usize,
    },
    /// The other host wants no more of a stream, or has no room for it.
    #[error("{target} refused the stream")]
    StreamRefused {
        /// The node.
        target: NodeId,
    },
    /// No reply in time.
    #[error("{target} did not reply within {timeout:?}")]
    Timeout {
        /// The node.
        target: NodeId,
        /// The time given.
        timeout: Duration,
    },
    /// The other host has too many messages waiting.
    #[error("{target} is too busy to take the message")]
    PeerBusy {
        /// The node.
        target: NodeId,
    },
    /// The other host dropped the request without a reply.
    #[error("{target} did not answer the request")]
    Unanswered {
        /// The node.
        target: NodeId,
    },
    /// The only participant of a transaction died, or lost its connection for too long, before it
    /// said how the transaction ended.
    #[error("{target} is gone, and may have committed the transaction or not: look there")]
    OutcomeUnknown {
        /// The participant.
        target: NodeId,
    },
    /// The session no longer exists.
    #[error(
        "session {session} is lost: it has ended, nobody has used it for an hour, or the two nodes \
         that held it died at once. Open another one"
    )]
    SessionLost {
        /// Which.
        session: SessionId,
    },
    /// The client has gone on elsewhere.
    #[error("session {session} was resumed elsewhere: nothing was saved, and nobody waits")]
    SessionMoved {
        /// Which.
        session: SessionId,
    },
    /// A node does not allow it.
    #[error("not allowed: {reason}")]
    Forbidden {
        /// Who may not do what, and which rule says so.
        reason: String,
    },
    /// No node could be connected to.
    #[error("no connection to the cluster{}", lines(tried.iter().map(attempt)))]
    NotConnected {
        /// The addresses, and why the nodes there refused, if they answered.
        tried: Vec<(SocketAddr, Option<PeerRefusal>)>,
    },
    /// The name of a replicated state, or another name, is malformed.
    #[error(transparent)]
    Name(#[from] NameError),
    /// This node uses the name for a replicated state of another type.
    #[error("the replicated state `{name}` has another type at this node")]
    OtherType {
        /// The name.
        name: MachineName,
    },
    /// The type of a command or a state has no encoding. Serde's `flatten`, `tag`, `untagged` and
    /// `skip_serializing_if` have none here.
    #[error("the value cannot be encoded and read again: {reason}")]
    NotEncodable {
        /// What serde says.
        reason: String,
    },
    /// The command is too long for an entry of the log.
    #[error("a command of {len} bytes is too long, at most {max} are allowed")]
    CommandTooLarge {
        /// Its length.
        len: usize,
        /// The limit.
        max: usize,
    },
    /// A replicated state cannot go on at this node; the node itself does.
    #[error("the replicated state `{name}` has halted at this node: {reason}")]
    StateHalted {
        /// The state.
        name: MachineName,
        /// What went wrong.
        reason: String,
    },
    /// A backup of the cluster cannot hold a replicated state that is kept on disk and is large.
    #[error(
        "no backup: the replicated state `{name}` has {} MiB on the disks of the nodes, which is \
         too much for a backup of the cluster. Back up its database by its own means",
        bytes >> 20
    )]
    TooLargeForBackup {
        /// The state.
        name: MachineName,
        /// Its length.
        bytes: u64,
    },
    /// A node with a replicated state on disk does not leave, since another one neither has the
    /// state nor fetches it.
    #[error("{node} does not have the replicated state `{name}` that this node would take away")]
    StateMissing {
        /// The state.
        name: MachineName,
        /// The other node.
        node: NodeId,
    },
    /// The host of the node does not use the replicated state, or answers no questions about it.
    #[error("the host does not serve the replicated state `{name}`")]
    NotServed {
        /// The state.
        name: MachineName,
    },
    /// The node has no such page, or cannot answer it now.
    #[error("{path}: {reason}")]
    NoPage {
        /// Which.
        path: String,
        /// What the node says.
        reason: String,
    },
    /// The command took effect earlier, and its reply is no longer kept.
    #[error("the command took effect with log entry {index}, and its reply is forgotten")]
    ReplyForgotten {
        /// The entry.
        index: LogIndex,
    },
    /// The core answered another question: a defect of this library.
    #[error("the node gave an answer to another question; please report this")]
    WrongAnswer,
}

impl Error {
    /// Whether a call that failed so may have taken effect, or may do so yet. If not, nothing has
    /// happened, and calling again is safe.
    #[must_use]
    pub fn may_have_happened(&self) -> bool {
        match self {
            Error::Stopped
            | Error::Halted { .. }
            | Error::Refused(
                Refusal::Unknown
                | Refusal::Stopping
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
            | Error::Name(_)
            | Error::Exclusive { .. }
            | Error::NotServed { .. }
            | Error::TooLargeForBackup { .. }
            | Error::StateMissing { .. }
            | Error::NoPage { .. }
            | Error::OtherType { .. }
            | Error::SessionLost { .. }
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
        }
    }
}

/// For hosts that read and write streams: a reader that wants no more is a broken pipe, and a lost
/// session a reset connection.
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

/// A stream ended before it was complete: its writer gave up, or the session with its node was
/// lost.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stream from {from} was given up before its end")]
#[non_exhaustive]
pub struct StreamAborted {
    /// Who wrote it.
    pub from: NodeId,
}

/// A stream that ended early is a reset connection.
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

/// A list below a message.
fn lines(items: impl Iterator<Item = impl fmt::Display>) -> String {
    items.map(|item| format!("\n  {item}")).collect()
}

fn at_address(address: Option<SocketAddr>) -> String {
    address
        .map(|address| format!(" at {address}"))
        .unwrap_or_default()
}
