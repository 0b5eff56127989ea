//! Two single-node clusters that exchange application messages, each on a runtime of choice.

use std::net::SocketAddr;

use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Builder, ClusterNetworkManager, Config, Error, MessagePriority, NodeId, OutgoingStream,
};
use tempfile::TempDir;

use crate::cluster::{TestCluster, with_timeout};

/// The node that dials.
pub const A: NodeId = NodeId(1);
/// The node that accepts the connection.
pub const B: NodeId = NodeId(2);

/// Two running nodes: `a` on the runtime `S`, and `b` on `T`.
pub struct Pair<S: Runtime, T: Runtime> {
    /// The node [`A`], which dials.
    pub a: ClusterNetworkManager<S>,
    /// The node [`B`], which accepts.
    pub b: ClusterNetworkManager<T>,
    /// The address of `b`.
    pub address: SocketAddr,
    test_cluster: TestCluster,
    adjust: fn(&mut Config),
    _directory: TempDir,
}

impl<S: Runtime, T: Runtime> Pair<S, T> {
    /// Starts both nodes with the default configuration.
    ///
    /// # Panics
    /// When one of them does not start.
    pub async fn new() -> Pair<S, T> {
        Pair::adjusted(|_| {}).await
    }

    /// Starts both nodes, with their configuration changed by `adjust`.
    ///
    /// # Panics
    /// When one of them does not start.
    pub async fn adjusted(adjust: fn(&mut Config)) -> Pair<S, T> {
        let directory = tempfile::tempdir().expect("a directory");
        let test_cluster = TestCluster::new(directory.path());
        let a = dialer(&test_cluster, adjust).await;
        let b = started(test_cluster.node(2, 1), adjust).await;
        Pair {
            address: b.local_addr().expect("it listens"),
            a,
            b,
            test_cluster,
            adjust,
            _directory: directory,
        }
    }

    /// Stops `a` and restarts it from its disk.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn restart_a(&mut self) {
        self.a.shutdown().await;
        self.a = dialer(&self.test_cluster, self.adjust).await;
    }

    /// Stops `b` and restarts it from its disk, on a new port.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn restart_b(&mut self) {
        self.b.shutdown().await;
        self.b = started(self.test_cluster.node(2, 1), self.adjust).await;
        self.address = self.b.local_addr().expect("it listens");
    }

    /// Sends a message from `a` to `b`.
    ///
    /// # Errors
    /// The error that `a` returns.
    pub async fn send(&self, priority: MessagePriority, body: Vec<u8>) -> Result<(), Error> {
        let body = [body];
        let sent = self.a.send_messages(B, self.address, &body, priority);
        with_timeout(&S::default(), "send", sent).await
    }

    /// Opens a stream from `a` to `b`.
    ///
    /// # Errors
    /// The error that `a` returns.
    pub async fn open(&self) -> Result<OutgoingStream, Error> {
        let opened = self.a.open_stream(B, self.address, MessagePriority::Low);
        with_timeout(&S::default(), "open", opened).await
    }

    /// The next message at `b`.
    ///
    /// # Panics
    /// When no message arrives in time.
    pub async fn next(&self) -> Vec<u8> {
        let messages = self.b.messages();
        let next = with_timeout(&T::default(), "message", messages.next()).await;
        next.expect("it runs").payload.to_vec()
    }

    /// Stops both.
    pub async fn end(self) {
        self.a.shutdown().await;
        self.b.shutdown().await;
    }
}

/// Starts `a`. It advertises an unreachable address, so `b` cannot dial it.
async fn dialer<S: Runtime>(
    test_cluster: &TestCluster,
    adjust: fn(&mut Config),
) -> ClusterNetworkManager<S> {
    let node = test_cluster
        .node(1, 1)
        .advertise(([127, 0, 0, 1], 1).into());
    started(node, adjust).await
}

async fn started<S: Runtime>(
    node: Builder<S>,
    adjust: fn(&mut Config),
) -> ClusterNetworkManager<S> {
    let node = node.configure(adjust).build().await.expect("a node");
    node.start().await.expect("it starts");
    node
}

/// Runs tests of a [`Pair`] on tokio, on smol, and from each to the other.
#[macro_export]
macro_rules! on_all_runtime_pairs {
    ($($test:ident,)+) => {
        $(
            mod $test {
                use quorate_smol::SmolRuntime;
                use quorate_tokio::runtime::TokioRuntime;

                #[tokio::test(flavor = "multi_thread")]
                async fn on_tokio() {
                    super::$test::<TokioRuntime, TokioRuntime>().await;
                }

                #[tokio::test(flavor = "multi_thread")]
                async fn on_smol() {
                    super::$test::<SmolRuntime, SmolRuntime>().await;
                }

                #[tokio::test(flavor = "multi_thread")]
                async fn tokio_to_smol() {
                    super::$test::<TokioRuntime, SmolRuntime>().await;
                }

                #[tokio::test(flavor = "multi_thread")]
                async fn smol_to_tokio() {
                    super::$test::<SmolRuntime, TokioRuntime>().await;
                }
            }
        )+
    };
}
