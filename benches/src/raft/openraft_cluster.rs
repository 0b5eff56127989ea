//! openraft 0.10 on tokio, with log and state machine in memory, and calls in place of a network.
//!
//! As in the other contenders, entries are shared, not copied, there are no snapshots, and a
//! message holds up to 4096 entries.

mod router;
mod store;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::StreamExt;
use openraft::raft::WriteOption;
use openraft::{Config, SnapshotPolicy};
use tokio::runtime::{Builder, Runtime};

use router::Router;
use store::{Log, NullStateMachine};

openraft::declare_raft_types!(
    /// Requests are bytes, and responses are empty.
    pub Types:
        D = Request,
        R = (),
        NodeId = u64,
        Node = openraft::EmptyNode,
);

type Raft = openraft::Raft<Types, NullStateMachine>;

/// The bytes of a proposal, with the `Display` that openraft requires.
#[derive(Clone, Debug)]
pub struct Request(Bytes);

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// How a batch of B proposals reaches openraft.
#[derive(Clone, Copy)]
pub enum Batching {
    /// B clients each wait for one write at a time.
    Clients,
    /// One client waits for B writes at a time, as it does with the other contenders.
    WriteMany,
}

impl Batching {
    /// Its name in the figures.
    pub fn name(self) -> &'static str {
        match self {
            Batching::Clients => "openraft 0.10",
            Batching::WriteMany => "openraft 0.10, client_write_many",
        }
    }
}

/// A cluster with an elected leader.
pub struct Cluster {
    runtime: Runtime,
    router: Router,
    leader: Raft,
}

impl Cluster {
    /// On a thread per processor.
    pub fn parallel(nodes: usize) -> Cluster {
        let runtime = Builder::new_multi_thread().enable_all().build();
        Cluster::with_leader(nodes, runtime.expect("a runtime"))
    }

    /// On the caller's thread, where its allocations can be counted.
    pub fn on_this_thread(nodes: usize) -> Cluster {
        let runtime = Builder::new_current_thread().enable_all().build();
        Cluster::with_leader(nodes, runtime.expect("a runtime"))
    }

    fn with_leader(nodes: usize, runtime: Runtime) -> Cluster {
        let router = Router::default();
        let leader = runtime.block_on(start(nodes, &router));
        router.take_calls();
        Cluster {
            runtime,
            router,
            leader,
        }
    }

    /// Makes `count` proposals, `batch` at a time.
    pub fn propose(&self, batching: Batching, count: u64, batch: usize, data: &[u8]) {
        let count = usize::try_from(count).expect("a small number");
        let raft = &self.leader;
        let clients = match batching {
            Batching::Clients => Vec::from_fn(batch, |client| {
                let share = count / batch + usize::from(client < count % batch);
                (self.runtime).spawn(write_each(raft.clone(), share, data.to_vec()))
            }),
            Batching::WriteMany => {
                vec![(self.runtime).spawn(write_many(raft.clone(), count, batch, data.to_vec()))]
            }
        };
        for client in clients {
            self.runtime.block_on(client).expect("all are written");
        }
    }

    /// Returns and resets the message count. An RPC counts as two: request and response.
    pub fn take_messages(&self) -> u64 {
        self.router.take_calls() * 2
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in self.router.nodes() {
            self.runtime.block_on(node.shutdown()).expect("it stops");
        }
    }
}

async fn write_each(leader: Raft, count: usize, data: Vec<u8>) {
    for _ in 0..count {
        let request = Request(Bytes::copy_from_slice(&data));
        let written = leader.client_write(request).await;
        written.expect("the leader takes it");
    }
}

async fn write_many(leader: Raft, count: usize, batch: usize, data: Vec<u8>) {
    for first in (0..count).step_by(batch) {
        let requests = (first..count).take(batch);
        let requests = requests.map(|_| Request(Bytes::copy_from_slice(&data)));
        let answers = leader.client_write_many(requests, WriteOption::default());
        let mut answers = answers.await.expect("it runs");
        while let Some(written) = answers.next().await {
            written.expect("it runs").expect("the leader takes it");
        }
    }
}

async fn start(nodes: usize, router: &Router) -> Raft {
    // These are the timeouts of openraft's own benchmark, so that a busy CPU causes no election.
    let config = Config {
        election_timeout_min: 200,
        election_timeout_max: 2000,
        max_payload_entries: 4096,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    };
    let config = Arc::new(config.validate().expect("a valid configuration"));
    let ids = 0..nodes as u64;
    let mut rafts = Vec::new();
    for id in ids.clone() {
        let (log, state_machine) = (Log::default(), NullStateMachine::default());
        let raft = Raft::new(id, config.clone(), router.clone(), log, state_machine).await;
        rafts.push(raft.expect("it starts"));
    }
    router.connect(rafts.clone());
    let leader = rafts[0].clone();
    let members: std::collections::BTreeSet<u64> = ids.collect();
    leader.initialize(members).await.expect("it is new");
    for raft in &rafts {
        let wait = raft.wait(Some(Duration::from_secs(20)));
        // The leader refuses writes until a quorum has answered its first entry.
        let applied = wait
            .applied_index_at_least(Some(1), "the first entry")
            .await;
        applied.expect("the first node leads");
    }
    leader
}
