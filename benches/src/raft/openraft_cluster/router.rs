//! Direct function calls that replace openraft's network.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures_lite::{Stream, StreamExt};
use openraft::EmptyNode;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};

use super::{Raft, Types};

/// Holds the nodes and counts the RPCs to them.
#[derive(Clone, Default)]
pub struct Router(Arc<Inner>);

#[derive(Default)]
struct Inner {
    nodes: OnceLock<Vec<Raft>>,
    calls: AtomicU64,
}

impl Router {
    /// Registers the nodes. A node's id is its index.
    pub fn connect(&self, nodes: Vec<Raft>) {
        assert!(self.0.nodes.set(nodes).is_ok(), "connected once");
    }

    /// The registered nodes.
    pub fn nodes(&self) -> &[Raft] {
        self.0.nodes.get().map_or(&[], Vec::as_slice)
    }

    fn count_call(&self) {
        self.0.calls.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns and resets the RPC count.
    pub fn take_calls(&self) -> u64 {
        self.0.calls.swap(0, Ordering::Relaxed)
    }
}

/// The RPC client for one node.
pub struct Connection {
    router: Router,
    to: u64,
}

impl Connection {
    fn node(&self) -> &Raft {
        &self.router.nodes()[usize::try_from(self.to).expect("a small number")]
    }
}

impl RaftNetworkFactory<Types> for Router {
    type Network = Connection;

    async fn new_client(&mut self, to: u64, _: &EmptyNode) -> Connection {
        let router = self.clone();
        Connection { router, to }
    }
}

type RpcResult<T> = Result<T, RPCError<Types>>;

/// A node fails only when the cluster shuts down.
fn stopped(error: impl std::error::Error + 'static) -> RPCError<Types> {
    Unreachable::new(&error).into()
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = !;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        self.router.count_call();
        self.node().append_entries(request).await.map_err(stopped)
    }

    /// Pipelines appends. The default waits for each answer before it sends the next request.
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let router = self.router.clone();
        let requests = requests.inspect(move |_| router.count_call());
        let answers = self.node().stream_append(requests);
        Box::pin(async { Ok(answers.map(|answer| answer.map_err(stopped)).boxed()) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        self.router.count_call();
        self.node().vote(request).await.map_err(stopped)
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        snapshot: SnapshotOf<Types, !>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        snapshot.snapshot
    }
}
