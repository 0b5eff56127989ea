//! The runtime-independent part of Quorate: the node handle, the driver of the state machine, TLS
//! connections, the disk, configuration and identity. It is generic over one small trait,
//! [`runtime::Runtime`], and depends on no particular async runtime, thread or clock, so it runs on
//! tokio, on smol and inside a simulation.
//!
//! These docs call the application that embeds a node its *host*. A host uses an adapter
//! (`quorate-tokio` or `quorate-smol`), which re-exports this crate with its own runtime. A library
//! that lets its user choose the runtime depends only on this crate:
//!
//! ```
//! use quorate_runtime::runtime::Runtime;
//! use quorate_runtime::{ClusterNetworkManager, Error};
//!
//! async fn is_alone<S: Runtime>(manager: &ClusterNetworkManager<S>) -> Result<bool, Error> {
//!     Ok(manager.get_alive_members().await?.len() == 1)
//! }
//! ```
//!
//! | look at | for |
//! |---|---|
//! | [`ClusterNetworkManager`] | everything that a node does for its host |
//! | [`Builder`] | configuring a node, and repairing its log |
//! | [`Client`], [`RemoteState`] | programs that are not nodes |
//! | [`ClusterEvent`], [`HealthCheckResult`], [`Metrics`] | what a node reports |
//! | [`Error`], [`StartError`] | what can go wrong |
//! | [`runtime`] | what an adapter implements |
//! | [`core`](mod@core) | the state machine behind all of it, and its types |

pub mod runtime;

mod access;
mod builder;
mod certificate_monitor;
mod client;
mod config;
mod discovery;
mod disk;
mod drain;
mod driver;
mod duration;
mod error;
mod event;
mod free_space;
mod handle;
mod health;
mod holder;
mod http;
mod identity;
mod inbox;
mod last_boot;
mod link;
mod mailbox;
mod measuring;
mod message;
mod metrics;
mod node_context;
mod participant;
mod peer_refusal;
mod private;
mod published_view;
mod recorder;
mod recovery;
mod replicated;
mod restart;
mod router;
mod services;
mod single_flight;
pub mod sql;
mod stream;
mod sync;
mod tasks;
pub mod tls;
mod trace;
mod wal_writer;
mod yielding;

pub use builder::{Builder, DATA_DIRECTORY, HOME_DEFAULT, HOME_VARIABLE, effective_config};
pub use client::Client;
pub use config::{CONFIG_FILE, ConfigFileError, HttpConfig};
pub use discovery::sources::{Discovery, Multicast, SeedName, SeedNameError};
pub use disk::{Disk, DiskError, FileDisk, LOCK_FILE, Pending, QUARANTINE_PREFIX};
pub use duration::parse_duration;
pub use error::{Error, ReloadError, StartError, StreamAborted};
pub use event::{ClusterEvent, Events, Lagged, StateChange, StateWatch, TimestampedEvent};
pub use handle::restart::Restart;
pub use handle::roles::{HeldRole, RoleHandle};
pub use handle::sessions::{Session, Sessions};
pub use handle::transactions::TransactionOutcome;
pub use handle::{Applied, ClusterNetworkManager};
pub use health::{HealthCheckResult, HealthStatus, WORST_LINKS_MAX};
pub use holder::{Holder, HolderError, Name, NameProblem, Subject};
pub use identity::{CA_FILE, CERTIFICATE_FILE, Identity, IdentityError, KEY_FILE};
pub use inbox::Messages;
pub use link::external::Operation;
pub use message::{Incoming, Reply};
pub use metrics::Metrics;
pub use participant::Participant;
pub use peer_refusal::PeerRefusal;
/// The protocol state machine and its types.
pub use quorate_core as core;
pub use quorate_core::balance::{HotSpot, NoTarget, Request, Snapshot};
pub use quorate_core::control::TransactionId;
pub use quorate_core::control::{Strategy, Weights};
pub use quorate_core::durable::backup::{Backup, BackupError};
pub use quorate_core::durable::segments::{Segment, Write};
pub use quorate_core::gossip::{StateEntry, StateRefused};
pub use quorate_core::health::{
    Bandwidth, Delays, Latency, LinkHealth, LinkState, Loss, PartitionStatus, Unreachable,
};
pub use quorate_core::histogram::Histogram;
pub use quorate_core::id::{self, Epoch, LogIndex, NodeId, Peer, RoleName};
pub use quorate_core::level::{Level, LevelRange};
pub use quorate_core::membership::{Member, Reason, State, View};
pub use quorate_core::metric::{Area, Kind as MetricKind, Metric};
pub use quorate_core::metrics::Metrics as NodeMetrics;
pub use quorate_core::node::{Config, ConfigError, Quorum, Refusal, Status};
pub use quorate_core::payload::Payload;
pub use quorate_core::placement::split::{Strategy as SplitBrainStrategy, Verdict};
pub use quorate_core::placement::{Candidate, Failover, Placement, RoleSpec};
pub use quorate_core::quorum::Shortfall;
pub use quorate_core::raft::{Role, Waiting};
pub use quorate_core::replicated::{Entry, StateMachine};
pub use quorate_core::sessions::{SessionId, Turn};
pub use quorate_core::time::Time;
pub use quorate_core::transaction::{Abort, Vote};
pub use quorate_core::transport::{Config as TransportConfig, Priority as MessagePriority};
pub use quorate_core::voters::Voters;
pub use quorate_core::{control, seed};
pub use recorder::{RECORDINGS_DIRECTORY, Recording, RecordingError, recordings, replay_file};
pub use recovery::Survivor;
pub use replicated::Replicated;
pub use replicated::changes::Changes;
pub use replicated::on_disk::StateOnDisk;
pub use replicated::remote::RemoteState;
pub use restart::{RESTART_EXIT_CODE, RestartMethod};
pub use router::{RequestOutcome, RoutedTarget, RoutingMetrics};
/// The version of rustls whose `CryptoProvider` [`Builder::crypto`] takes.
#[doc(no_inline)]
pub use rustls;
pub use sql::SqlDialect;
pub use stream::{IncomingStream, OutgoingStream};
pub use tls::Certificate;
