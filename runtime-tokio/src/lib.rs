//! Quorate turns the processes of a database into one highly available cluster: it tracks which
//! nodes are alive, elects one node for each role, replicates state and carries messages over
//! mutual TLS. This crate runs it on tokio.
//!
//! ```no_run
//! # use quorate_tokio::{ClusterNetworkManager, MessagePriority};
//! # async fn program() -> Result<(), Box<dyn std::error::Error>> {
//! let manager = ClusterNetworkManager::new("0.0.0.0:7000".parse()?).await?;
//! manager.start().await?;
//! manager.join_cluster(vec!["10.0.0.1:7000".parse()?]).await?;
//! let target = manager.route_query("SELECT * FROM orders", MessagePriority::Normal).await?;
//! manager.send(target, "hello").await?;
//! # let (addr, message) = ("10.0.0.2:7000".parse()?, "hello");
//! manager.send_message(target, addr, message).await?; // also reaches a non-member
//! let health = manager.health_check().await;
//! let metrics = manager.get_all_metrics();
//! # println!("{health}\n{metrics:?}");
//! # Ok(())
//! # }
//! ```
//!
//! `new` reads the node's certificate, its key and `quorate.toml` from `$QUORATE_HOME` or
//! `./quorate`. The command `quorate certs new` makes them; this crate builds that command with its
//! feature `cli`. The README has a complete program. These docs call the program that embeds a node
//! its *host*. All calls must be made inside a tokio runtime with its I/O and time drivers enabled.
//! A node runs its tasks on the runtime that started it, and a [`Client`] on the one that connected
//! it, so keep that runtime running even if you call from others.
//!
//! # Map
//!
//! * **Run a node:** [`ClusterNetworkManager`], put together by its [`Builder`]. Each node has a
//!   [`NodeId`].
//! * **Monitor the cluster:** [`health_check`](ClusterNetworkManager::health_check) gives a
//!   [`HealthCheckResult`], [`subscribe_to_events`](ClusterNetworkManager::subscribe_to_events)
//!   every [`ClusterEvent`].
//! * **Let one node act, and another one when it dies:** [`role`](ClusterNetworkManager::role)
//!   gives a [`RoleHandle`], which waits for the [`HeldRole`]. [`Placement`] chooses the holder.
//! * **Have the same data on all nodes:** [`replicated`](ClusterNetworkManager::replicated) gives a
//!   [`Replicated`] value of your [`StateMachine`].
//! * **Talk to your program on other nodes:** [`send`](ClusterNetworkManager::send), or,
//!   with a [`MessagePriority`], [`send_messages`](ClusterNetworkManager::send_messages),
//!   [`request`](ClusterNetworkManager::request) and
//!   [`open_stream`](ClusterNetworkManager::open_stream). The other node receives them from
//!   [`messages`](ClusterNetworkManager::messages), each as an [`Incoming`] or an
//!   [`IncomingStream`].
//! * **Find the node for a query:** [`route_query`](ClusterNetworkManager::route_query), or
//!   [`request_to`](ClusterNetworkManager::request_to) for any [`Request`].
//! * **Change something on several nodes or on none:**
//!   [`transact`](ClusterNetworkManager::transact), with a [`Participant`] on each.
//! * **Keep serving the clients of a dead node:** [`sessions`](ClusterNetworkManager::sessions);
//!   each [`Session`] outlives its node.
//! * **Operate a cluster from outside:** [`Client`].
//! * **Handle errors:** [`Error::may_have_happened`] tells "perhaps done" from "certainly not".
//!
//! All other types come from [`quorate_runtime`], and can be imported from here, too.
//!
//! # Blocking work
//!
//! A task that blocks a thread of the runtime can delay the node's heartbeats, and after 0.1 s the
//! other nodes may replace a leader. That includes waiting for a `Mutex` that another thread holds
//! during I/O. The node then logs `the event loop has stalled`. Move such work to `spawn_blocking`,
//! but leave some of its threads free: they also write the node's log. Or start the node on a
//! runtime of its own:
//!
//! ```no_run
//! # use quorate_tokio::ClusterNetworkManager;
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut builder = tokio::runtime::Builder::new_multi_thread();
//! let cluster = builder.worker_threads(2).enable_all().build()?;
//! let manager = cluster.block_on(ClusterNetworkManager::new("0.0.0.0:7000".parse()?))?;
//! cluster.block_on(manager.start())?;
//! // Keep `cluster`, and use `manager` from your program's runtime.
//! # Ok(())
//! # }
//! ```
//!
//! A [`Participant`] and the `apply` of a state in memory still run on the node's runtime.
//!
//! # Streams, readers and writers
//!
//! Every subscription and receiver also implements `Stream` of the `futures` crate. An
//! [`IncomingStream`] implements `AsyncRead`, and an [`OutgoingStream`] `AsyncWrite`, both of
//! tokio and of `futures`.

pub mod runtime;

#[doc(no_inline)]
pub use quorate_runtime::*;
#[doc(inline)]
pub use quorate_runtime::{
    ClusterEvent, Error, HealthCheckResult, Incoming, IncomingStream, MessagePriority, Messages,
    NodeId, OutgoingStream, Participant, Placement, Request, StateMachine,
};
pub use runtime::TokioRuntime;

/// One node of a cluster, on tokio.
pub type ClusterNetworkManager = quorate_runtime::ClusterNetworkManager<TokioRuntime>;
/// An operator's or a client's connection to a cluster, on tokio.
pub type Client = quorate_runtime::Client<TokioRuntime>;
/// A role, which one node of the cluster holds at a time, on tokio.
pub type RoleHandle<S = TokioRuntime> = quorate_runtime::RoleHandle<S>;
/// The right to act on a role, on tokio.
pub type HeldRole<S = TokioRuntime> = quorate_runtime::HeldRole<S>;
/// A state that every node of a cluster holds, on tokio.
pub type Replicated<M> = quorate_runtime::Replicated<TokioRuntime, M>;
/// The sessions of a cluster, on tokio.
pub type Sessions = quorate_runtime::Sessions<TokioRuntime>;
/// A session that outlives its node, on tokio.
pub type Session = quorate_runtime::Session<TokioRuntime>;
/// Configures a node before it starts, on tokio.
pub type Builder = quorate_runtime::Builder<TokioRuntime>;

/// Compiles the README's program as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct Readme;
