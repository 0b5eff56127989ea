//! The simulated cluster: nodes with addresses and disks, and the operations that inject faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::NodeId as Machine;
use madsim::time::{Instant, sleep_until};
use quorate_runtime::Role;
use quorate_sim::plan::Plan;
use quorate_sim::scenario;
use quorate_sim::span::Span;

use crate::certificates;
use crate::member::{self, Client, NodeFixture, lock};
use crate::runtime::{ClusterNetworkManager, Cuts};
use crate::services::{self, Bank};
use crate::verdict::Record;

/// A simulated node.
struct SimNode {
    node_fixture: NodeFixture,
    handle: NodeHandle,
}

/// All nodes, and the active faults.
pub struct Cluster {
    machines: BTreeMap<u64, SimNode>,
    down: BTreeSet<u64>,
    cuts: Cuts,
    /// Each paused node, and the fault that paused it last.
    paused: BTreeMap<u64, usize>,
    started: Instant,
    /// The shared record of observations.
    pub record: Arc<Mutex<Record>>,
}

impl Cluster {
    /// Starts the plan's nodes; they find each other.
    pub fn start(plan: &Plan) -> Cluster {
        let network = plan.network;
        NetSim::current().update_config(|config| {
            let nanos = |span: Span| Duration::from_nanos(span.ns());
            // The latency range must not be empty; an extra nanosecond makes no difference.
            let longest = network.latency_max.plus(Span::from_ns(1));
            config.send_latency = nanos(network.latency_min)..nanos(longest);
        });
        let record = Arc::new(Mutex::new(Record::new()));
        let issued = certificates::issue(plan.nodes).expect("certificates can be made");
        let (mut machines, cuts) = (BTreeMap::new(), Cuts::default());
        let simulation = Handle::current();
        let duration = |span: Span| Duration::from_nanos(span.ns().max(1_000_000));
        for (node, certificates) in issued {
            let node_fixture = NodeFixture {
                node,
                nodes: plan.nodes,
                config: scenario::config(plan, node, 0).expect("the plan was checked"),
                cuts: cuts.clone(),
                seed: plan.seed,
                interval: duration(plan.workload.interval),
                transfers: plan.workload.transactions.map(duration),
                senders: plan.workload.senders,
                bank: Bank::new(record.clone()),
                certificates,
                durable_log: Arc::default(),
                client: Arc::new(Mutex::new(Client::default())),
                record: record.clone(),
            };
            let target = node_fixture.clone();
            let builder = simulation.create_node().name(format!("n{node}"));
            let builder = builder
                .ip(member::address(node).ip())
                .init(move || member::run_node(target.clone()));
            machines.insert(
                node,
                SimNode {
                    node_fixture,
                    handle: builder.build(),
                },
            );
        }
        if let Some(sessions) = plan.workload.sessions {
            let hosts = machines
                .values()
                .map(|it: &SimNode| it.node_fixture.clone());
            let hosts: Vec<NodeFixture> = hosts.collect();
            for client in 0..u64::from(sessions.clients) {
                let client = services::count(client, hosts.clone(), duration(sessions.interval));
                madsim::task::spawn(client);
            }
        }
        let (down, paused) = (BTreeSet::new(), BTreeMap::new());
        Cluster {
            machines,
            down,
            cuts,
            paused,
            started: Instant::now(),
            record,
        }
    }

    /// Lets time pass until a moment of the plan.
    pub async fn advance_to(&self, at: Span) {
        let at = self.started + Duration::from_nanos(at.ns());
        // The shortest sleep takes a millisecond, which would separate simultaneous events.
        if Instant::now() < at {
            sleep_until(at).await;
        }
    }

    /// All nodes' numbers.
    pub fn nodes(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    /// The state of a node that survives its restarts.
    pub fn node_fixture(&self, node: u64) -> Option<&NodeFixture> {
        self.machines
            .get(&node)
            .map(|machine| &machine.node_fixture)
    }

    /// The running manager of a node.
    pub fn manager(&self, node: u64) -> Option<ClusterNetworkManager> {
        let client = &self.node_fixture(node)?.client;
        lock(client).manager.clone()
    }

    /// The node that leads the highest term, and the first follower.
    pub async fn leader_and_follower(&self) -> (Option<u64>, Option<u64>) {
        let (mut leader, mut follower) = (None, None);
        for node in self.nodes() {
            if let Some(manager) = self.manager(node)
                && let Ok(status) = manager.status().await
            {
                leader = leader.max((status.role == Role::Leader).then_some((status.term, node)));
                follower = follower.or((status.role == Role::Follower).then_some(node));
            }
        }
        (leader.map(|(_, node)| node), follower)
    }

    /// Whether a node's process runs.
    pub fn is_up(&self, node: u64) -> bool {
        !self.down.contains(&node)
    }

    /// Runs a task on a node, so that the task dials from that node's address.
    pub async fn run_on(&self, node: u64, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(machine) = self.machines.get(&node) {
            let _killed = machine.handle.spawn(task).await;
        }
    }

    /// Kills a node's process.
    pub fn crash(&mut self, node: u64) {
        let Some(machine) = self.machines.get(&node) else {
            return;
        };
        if self.down.insert(node) {
            lock(&machine.node_fixture.client).manager = None;
            lock(&self.record).failures += 1;
            lock(&self.record).sends.on_crash(node);
            Handle::current().kill(machine.handle.id());
        }
    }

    /// Starts a crashed node from its disk.
    pub fn restart(&mut self, node: u64) {
        if let Some(machine) = self.machines.get(&node)
            && self.down.remove(&node)
        {
            Handle::current().restart(machine.handle.id());
        }
    }

    /// A fault stops a node's tasks.
    pub fn pause(&mut self, node: u64, fault: usize) {
        if let Some(machine) = self.machine(node) {
            self.paused.insert(node, fault);
            lock(&self.record).failures += 1;
            Handle::current().pause(machine);
        }
    }

    /// Resumes the tasks of a paused node.
    pub fn resume(&mut self, node: u64) {
        if let Some(machine) = self.paused.remove(&node).and(self.machine(node)) {
            Handle::current().resume(machine);
        }
    }

    /// A fault closes one direction between two nodes.
    pub fn close(&mut self, from: u64, to: u64, fault: usize) {
        let (Some(a), Some(b)) = (self.machine(from), self.machine(to)) else {
            return;
        };
        if from != to {
            lock(&self.cuts)
                .entry((from, to))
                .or_default()
                .insert(fault);
            NetSim::current().clog_link(a, b);
        }
    }

    /// Counts the closed directions as the failure of one node if all touch it, else of two.
    pub fn count_cuts(&self) {
        let touch = |node: &u64| {
            lock(&self.cuts)
                .keys()
                .all(|(from, to)| from == node || to == node)
        };
        lock(&self.record).failures += if self.nodes().iter().any(touch) { 1 } else { 2 };
    }

    /// Opens one direction.
    pub fn open(&mut self, from: u64, to: u64) {
        let (Some(a), Some(b)) = (self.machine(from), self.machine(to)) else {
            return;
        };
        if lock(&self.cuts).remove(&(from, to)).is_some() {
            NetSim::current().unclog_link(a, b);
        }
    }

    /// Opens every direction.
    pub fn heal_all(&mut self) {
        let closed = Vec::from_iter(lock(&self.cuts).keys().copied());
        for (from, to) in closed {
            self.open(from, to);
        }
    }

    /// Ends a fault's pause, and opens the directions that only it keeps closed.
    pub fn end_fault(&mut self, fault: usize) {
        if let Some((&node, _)) = self.paused.iter().find(|(_, by)| **by == fault) {
            self.resume(node);
        }
        let ended: Vec<_> = (lock(&self.cuts).iter_mut())
            .filter_map(|(pair, by)| (by.remove(&fault) && by.is_empty()).then_some(*pair))
            .collect();
        for (from, to) in ended {
            self.open(from, to);
        }
    }

    /// Opens every direction, starts and resumes every process.
    pub fn heal_everything(&mut self) {
        self.heal_all();
        for node in self.paused.clone().into_keys() {
            self.resume(node);
        }
        for node in self.down.clone() {
            self.restart(node);
        }
    }

    /// Writes acknowledged so far, of all clients.
    pub fn acknowledged(&self) -> u64 {
        self.machines
            .values()
            .map(|machine| lock(&machine.node_fixture.client).acknowledged)
            .sum()
    }

    /// Tells the clients to stop after their current request.
    pub fn stop_clients(&self) {
        for machine in self.machines.values() {
            lock(&machine.node_fixture.client).stopping = true;
        }
    }

    /// Whether a client still waits for an answer, or a host for a transaction or a send.
    pub fn clients_are_busy(&self) -> bool {
        let mut hosts = self.machines.values().map(|machine| &machine.node_fixture);
        hosts.any(|host| lock(&host.client).busy || host.bank.open_transactions() > 0)
            || lock(&self.record).sends.are_pending()
    }

    fn machine(&self, node: u64) -> Option<Machine> {
        self.machines.get(&node).map(|machine| machine.handle.id())
    }
}
