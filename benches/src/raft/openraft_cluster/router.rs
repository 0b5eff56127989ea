//! Direct function calls that replace openraft's network.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use openraft::EmptyNode;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError};
use openraft::network::{RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};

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
    fn call(&self) -> &Raft {
        self.router.0.calls.fetch_add(1, Ordering::Relaxed);
        let index = usize::try_from(self.to).expect("a small number");
        &self.router.nodes()[index]
    }
}

impl RaftNetworkFactory<Types> for Router {
    type Network = Connection;

    async fn new_client(&mut self, to: u64, _: &EmptyNode) -> Connection {
        let router = self.clone();
        Connection { router, to }
    }
}

type RpcFailure<E> = RPCError<u64, EmptyNode, E>;

impl RaftNetwork<Types> for Connection {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RpcFailure<RaftError<u64>>> {
        let answer = self.call().append_entries(request).await;
        answer.map_err(|error| RemoteError::new(self.to, error).into())
    }

    async fn install_snapshot(
        &mut self,
        _: InstallSnapshotRequest<Types>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RpcFailure<RaftError<u64, InstallSnapshotError>>>
    {
        unreachable!("there are no snapshots")
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RpcFailure<RaftError<u64>>> {
        let answer = self.call().vote(request).await;
        answer.map_err(|error| RemoteError::new(self.to, error).into())
    }
}
