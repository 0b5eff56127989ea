//! openraft 0.9 as its own cluster benchmark runs it: log and state machine in memory, calls in
//! place of a network, on tokio, and many clients that each wait for one write at a time.
//!
//! openraft has no call that takes several proposals: it batches those that clients make at the
//! same time. A batch of B is therefore B clients. Where its own benchmark puts it at a
//! disadvantage, this one matches the other contenders: entries are shared, not copied, there are
//! no snapshots, and a message holds as many entries as theirs.

mod router;
mod store;

use std::future::Future;
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::{Config, SnapshotPolicy};
use tokio::runtime::{Builder, Runtime};

use router::Router;
use store::{Log, NullStateMachine};

openraft::declare_raft_types!(
    /// Requests are bytes, and responses are empty.
    pub Types:
        D = Bytes,
        R = (),
        NodeId = u64,
        Node = openraft::EmptyNode,
);

type Raft = openraft::Raft<Types>;

/// Its name in the figures.
pub const NAME: &str = "openraft 0.9";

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

    /// Makes `count` proposals, spread over `clients` concurrent clients.
    pub fn propose(&self, count: u64, clients: usize, data: &[u8]) {
        let clients = clients as u64;
        let propose = async {
            let workers = (0..clients).map(|client| {
                let (leader, data) = (self.leader.clone(), data.to_vec());
                let share = count / clients + u64::from(client < count % clients);
                tokio::spawn(async move {
                    for _ in 0..share {
                        let written = leader.client_write(Bytes::copy_from_slice(&data)).await;
                        written.expect("the leader takes it");
                    }
                })
            });
            for worker in workers.collect::<Vec<_>>() {
                worker.await.expect("all are written");
            }
        };
        self.runtime.block_on(propose);
    }

    /// Returns and resets the message count. An RPC counts as two: request and response.
    pub fn take_messages(&self) -> u64 {
        self.router.take_calls() * 2
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let nodes = self.router.nodes();
        let shut = nodes.iter().map(|node| node.shutdown());
        let shut: Vec<_> = shut.collect();
        self.runtime.block_on(await_all(shut));
    }
}

async fn await_all<T>(futures: Vec<impl Future<Output = T>>) {
    for future in futures {
        future.await;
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
        let known = wait.current_leader(0, "the first one leads").await;
        known.expect("the first one leads");
    }
    leader
}
