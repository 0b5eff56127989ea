//! Builds test nodes, each with a certificate and a directory, and waits for their events and their
//! status.

use std::backtrace::Backtrace;
use std::future::Future;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;
use std::{panic, process};

use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Builder, ClusterEvent, ClusterNetworkManager, Events, NodeId, State, Status,
};

use crate::pki::Authority;

/// The cluster of most tests.
pub const CLUSTER: &str = "test";
/// The longest time between two polls of a node's status.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of every step of a test.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The directory and the certificate authority of a test's nodes.
pub struct TestCluster {
    /// Signs all its nodes.
    pub authority: Authority,
    directory: PathBuf,
    has_stable_leader: bool,
}

impl TestCluster {
    /// A test cluster in `directory`. Also calls [`abort_on_library_panic`].
    #[must_use]
    pub fn new(directory: &Path) -> TestCluster {
        abort_on_library_panic();
        TestCluster {
            authority: Authority::new("test authority"),
            directory: directory.to_owned(),
            has_stable_leader: false,
        }
    }

    /// Gives the nodes election timeouts of seconds, so that a stalled thread neither deposes the
    /// leader nor ends a leadership transfer. The first election takes up to a second.
    #[must_use]
    pub fn with_stable_leader(mut self) -> TestCluster {
        self.has_stable_leader = true;
        self
    }

    /// The home directory of a node.
    #[must_use]
    pub fn home(&self, node: u64) -> PathBuf {
        self.directory.join(format!("n{node}"))
    }

    /// A node on a free port of the loopback, with the voters numbered from 1.
    #[must_use]
    pub fn node<S: Runtime>(&self, node: u64, voters: u64) -> Builder<S> {
        self.node_at(([127, 0, 0, 1], 0).into(), node, voters)
    }

    /// Like [`node`](Self::node), but listens on `listen`.
    #[must_use]
    pub fn node_at<S: Runtime>(&self, listen: SocketAddr, node: u64, voters: u64) -> Builder<S> {
        let builder = ClusterNetworkManager::<S>::builder(listen)
            .home(self.home(node))
            .identity(self.authority.certificates(node, CLUSTER).identity())
            .voters((1..=voters).map(NodeId));
        if !self.has_stable_leader {
            return builder;
        }
        builder.configure(|config| {
            config.raft.election_timeout_min = Duration::from_secs(3);
            config.raft.election_timeout_max = Duration::from_secs(6);
        })
    }

    /// Builds and starts a [`node`](Self::node).
    ///
    /// # Panics
    /// When it does not start.
    pub async fn started<S: Runtime>(&self, node: u64, voters: u64) -> ClusterNetworkManager<S> {
        let manager = self.node::<S>(node, voters).build().await.expect("a node");
        manager.start().await.expect("it starts");
        manager
    }
}

/// From now on, a panic in the source of the library aborts the process. Nothing joins the tasks of
/// connections, dials, relays and HTTP requests, so their panics would otherwise fail no test.
pub fn abort_on_library_panic() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let previous = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            previous(info);
            if info.location().is_some_and(|it| is_library(it.file())) {
                // The test runner captures `eprintln!`, and the abort would lose that output.
                let trace = Backtrace::force_capture();
                let _unwritable = writeln!(io::stderr(), "the library {info}\n{trace}");
                process::abort();
            }
        }));
    });
}

/// Whether a file, relative to the root of the workspace, belongs to the library. The command does
/// not: its unit tests use [`TestCluster`], and must be able to fail one by one.
fn is_library(file: &str) -> bool {
    let is_in = |directory: &str| Path::new(file).starts_with(directory);
    let sources = [
        "core/src",
        "runtime/src",
        "runtime-smol/src",
        "runtime-tokio/src",
    ];
    sources.into_iter().any(is_in) && !is_in("runtime-tokio/src/bin")
}

/// Awaits `work` for at most `TIMEOUT`.
///
/// # Panics
/// When it times out.
pub async fn with_timeout<S: Runtime, T: Send>(
    runtime: &S,
    what: &str,
    work: impl Future<Output = T> + Send,
) -> T {
    let Some(result) = runtime.within(TIMEOUT, work).await else {
        panic!("{what}: timed out after {TIMEOUT:?}");
    };
    result
}

/// Returns the first event that `wanted` accepts. Ignores reports of lagging.
///
/// # Panics
/// When the node stops or `TIMEOUT` elapses first.
pub async fn event<S: Runtime, T: Send>(
    events: &mut Events,
    what: &str,
    mut wanted: impl FnMut(ClusterEvent) -> Option<T> + Send,
) -> T {
    let found = async {
        loop {
            match events.next().await {
                Some(Ok(timestamped)) => {
                    if let Some(found) = wanted(timestamped.event) {
                        return found;
                    }
                }
                Some(Err(_)) => {}
                None => panic!("{what}: the node stopped"),
            }
        }
    };
    with_timeout(&S::default(), what, found).await
}

/// Waits until the node sees `count` live members. Checks again after each event.
///
/// # Panics
/// When it times out.
pub async fn members<S: Runtime>(manager: &ClusterNetworkManager<S>, count: usize) {
    let mut events = manager.subscribe_to_events();
    let counted = async {
        loop {
            let members = manager.get_cluster_members().await.expect("it runs");
            if members
                .iter()
                .filter(|member| member.state == State::Alive)
                .count()
                == count
            {
                return;
            }
            let _anything = events.next().await;
        }
    };
    with_timeout(&S::default(), "members", counted).await;
}

/// Waits until the node knows a leader, and returns it.
///
/// # Panics
/// When there is none in time.
pub async fn leader<S: Runtime>(manager: &ClusterNetworkManager<S>) -> NodeId {
    wait_for_status(manager, |status| status.leader).await
}

/// Waits until `wanted` accepts the node's status. Checks again after each event and every
/// `POLL_INTERVAL`, because some changes of the status have no event.
///
/// # Panics
/// When it times out.
pub async fn wait_for_status<S: Runtime, T: Send>(
    manager: &ClusterNetworkManager<S>,
    mut wanted: impl FnMut(&Status) -> Option<T> + Send,
) -> T {
    let (runtime, mut events) = (S::default(), manager.subscribe_to_events());
    let reached = async {
        loop {
            let status = manager.status().await.expect("it runs");
            if let Some(found) = wanted(&status) {
                return found;
            }
            let _anything = runtime.within(POLL_INTERVAL, events.next()).await;
        }
    };
    match runtime.within(TIMEOUT, reached).await {
        Some(found) => found,
        None => panic!("timed out after {TIMEOUT:?}: {:?}", manager.status().await),
    }
}
