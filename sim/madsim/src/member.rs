//! One boot of one node: the shipped runtime, a client beside it, and a log of its events.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use madsim::time::sleep;
use quorate_core::id::{ClientId, Epoch, RequestId, RoleName};
use quorate_core::node::ValidConfig;
use quorate_core::seed::Seed;
use quorate_runtime::{Builder, ClusterEvent, control};
use quorate_sim::plan::Senders;

use crate::certificates::Certificates;
use crate::disk::{DurableLog, SimDisk};
use crate::runtime::{ClusterNetworkManager, Cuts, MadsimRuntime};
use crate::senders;
use crate::services::{self, Bank};
use crate::verdict::Record;

/// The pause of a client after a failure.
const PAUSE: Duration = Duration::from_millis(20);
/// How long the client waits for one answer before it asks again.
pub const ATTEMPT: Duration = Duration::from_secs(2);

/// The state that survives a node's restarts: its disk, and its client's state.
#[derive(Clone)]
pub struct NodeFixture {
    /// Its number.
    pub node: u64,
    /// The size of the cluster.
    pub nodes: u64,
    /// Its configuration, the same as on `des`.
    pub config: ValidConfig,
    /// The cuts of the network.
    pub cuts: Cuts,
    /// The plan's seed.
    pub seed: u64,
    /// The pause of the client between two writes.
    pub interval: Duration,
    /// The pause of the host between two transfers, if it makes any.
    pub transfers: Option<Duration>,
    /// Its senders of messages, if it has any.
    pub senders: Option<Senders>,
    /// Its account.
    pub bank: Bank,
    /// Its certificate and key.
    pub certificates: Certificates,
    /// Its log.
    pub durable_log: DurableLog,
    /// Its client.
    pub client: Arc<Mutex<Client>>,
    /// The shared record of observations.
    pub record: Arc<Mutex<Record>>,
}

/// A client's memory. It writes its own register, one request at a time, and repeats a request
/// until it takes effect.
#[derive(Debug, Default)]
pub struct Client {
    /// The request under way, or the next.
    pub request: u64,
    /// Writes acknowledged.
    pub acknowledged: u64,
    /// The client stops after its current request.
    pub stopping: bool,
    /// A request is under way.
    pub busy: bool,
    /// The running node.
    pub manager: Option<ClusterNetworkManager>,
    /// The first epoch it ever saw, for the final fencing check.
    pub old_epoch: Option<Epoch>,
}

/// Where a node listens.
pub fn address(node: u64) -> SocketAddr {
    quorate_sim::scenario::address(node, 0)
}

/// The role the clients write under.
pub fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

/// The register of a node's client.
pub fn key(node: u64) -> String {
    format!("client-{node}")
}

/// Runs a node and its client until the process is killed.
pub async fn run_node(node_fixture: NodeFixture) {
    let manager = match start(&node_fixture).await {
        Ok(manager) => manager,
        Err(why) => {
            lock(&node_fixture.record).violate("starts", format!("n{}: {why}", node_fixture.node));
            return;
        }
    };
    lock(&node_fixture.client).manager = Some(manager.clone());
    let seeds = (1..=node_fixture.nodes)
        .filter(|node| *node != node_fixture.node)
        .map(address)
        .collect();
    let joining = manager.clone();
    madsim::task::spawn(async move { joining.join_cluster(seeds).await });
    if let Some(interval) = node_fixture.transfers {
        let transfers = services::transfer(node_fixture.clone(), manager.clone(), interval);
        madsim::task::spawn(transfers);
    }
    if let Some(workload) = node_fixture.senders {
        senders::start(&node_fixture, &manager, workload);
    }
    write(&node_fixture, &manager).await;
    // The process ends with its first task, and the node must outlive its client.
    std::future::pending::<()>().await;
}

async fn start(node_fixture: &NodeFixture) -> Result<ClusterNetworkManager, String> {
    let disk = SimDisk {
        node: node_fixture.node,
        durable_log: node_fixture.durable_log.clone(),
    };
    let identity = node_fixture
        .certificates
        .identity()
        .map_err(|error| error.to_string())?;
    let mut config = (*node_fixture.config).clone();
    if node_fixture.senders.is_some() {
        config.transport.message_bytes_max = senders::MESSAGE_BYTES_MAX;
    }
    let runtime = MadsimRuntime::of(node_fixture.node, node_fixture.cuts.clone());
    let manager = Builder::new(runtime, config.address)
        .identity(identity)
        .configure(move |it| *it = config)
        .disk(Box::new(disk))
        .participant(node_fixture.bank.clone())
        .seed(Seed::from_number(node_fixture.seed).part(node_fixture.node))
        .build()
        .await
        .map_err(|error| error.to_string())?;
    let mut events = manager.subscribe_to_events();
    let (node, record) = (node_fixture.node, node_fixture.record.clone());
    madsim::task::spawn(async move {
        while let Some(event) = events.next().await {
            match event {
                Ok(happened) => lock(&record).note(node, &happened.event),
                Err(missed) => lock(&record).violate("events", format!("n{node}: {missed:?}")),
            }
        }
    });
    manager.start().await.map_err(|error| error.to_string())?;
    Ok(manager)
}

async fn write(node_fixture: &NodeFixture, manager: &ClusterNetworkManager) {
    loop {
        {
            let mut client = lock(&node_fixture.client);
            if client.stopping && !client.busy {
                return;
            }
            if !client.busy {
                client.busy = true;
                client.request += 1;
            }
        }
        let pause = if attempt(node_fixture, manager).await {
            node_fixture.interval
        } else {
            PAUSE
        };
        sleep(pause).await;
    }
}

/// Tries the client's request once; true when it took effect.
async fn attempt(node_fixture: &NodeFixture, manager: &ClusterNetworkManager) -> bool {
    let Some(role) = manager.role(primary()).state() else {
        return false;
    };
    let request = {
        let mut client = lock(&node_fixture.client);
        client.old_epoch.get_or_insert(role.epoch);
        client.request
    };
    let command = control::Command::Write {
        role: primary(),
        epoch: role.epoch,
        key: key(node_fixture.node),
        value: request.to_le_bytes().to_vec().into(),
    };
    let (id, number) = (ClientId(node_fixture.node), RequestId(request));
    let asked = madsim::time::timeout(ATTEMPT, manager.propose_as(id, number, command)).await;
    let Ok(Ok(applied)) = asked else { return false };
    // A write that is refused for its epoch is retried with the same number under the next one.
    let accepted = applied.outcome.is_ok();
    lock(&node_fixture.record).answered(node_fixture.node, request, accepted);
    let mut client = lock(&node_fixture.client);
    client.busy = !accepted;
    client.acknowledged += u64::from(accepted);
    accepted
}

/// Writes under the client's first epoch, if that is stale. Returns whether it was accepted.
pub async fn write_under_the_first_epoch(node_fixture: &NodeFixture) -> Option<(bool, String)> {
    let (manager, epoch) = {
        let client = lock(&node_fixture.client);
        (client.manager.clone()?, client.old_epoch?)
    };
    let current = manager.role(primary()).state()?;
    if current.epoch == epoch {
        return None;
    }
    let command = control::Command::Write {
        role: primary(),
        epoch,
        key: "zombie".into(),
        value: Vec::new().into(),
    };
    let applied = manager.propose(command).await.ok()?;
    Some((applied.outcome.is_ok(), format!("{:?}", applied.outcome)))
}

/// Whether an event enters the trace hash.
pub fn is_traced(event: &ClusterEvent) -> bool {
    !matches!(event, ClusterEvent::PeerRefused { .. })
}

/// Locks; a panic elsewhere ends the run anyway.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
