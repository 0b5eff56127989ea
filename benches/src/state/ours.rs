//! A map replicated by Quorate, and its external clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_tokio::{
    Client, ClusterNetworkManager, Entry, Identity, NodeId, RemoteState, StateMachine,
};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;

use super::load::{self, Kind, Load, Outcome, key, value};
use super::processes::{Processes, free_port};
use super::{Fault, NODES, Store, catch_up, certificates};

type Remote = RemoteState<quorate_tokio::TokioRuntime, Map>;

#[derive(Default, Serialize, Deserialize)]
pub struct Map(BTreeMap<String, String>);

impl StateMachine for Map {
    type Command = (String, String);
    type Reply = bool;

    fn apply(&mut self, entry: Entry<Self::Command>) -> bool {
        let (key, value) = entry.command;
        self.0.insert(key, value).is_some()
    }
}

/// The kinds of state machine: a [`Map`], or a [file](catch_up::AppendOnlyFile).
pub const MAP: &str = "map";
pub const FILE: &str = "file";

/// One node: `HOME NODE ADDRESS…`, with the addresses of all. Ends by being killed.
pub fn serve(arguments: &[String]) {
    let [home, node, addresses @ ..] = arguments else {
        panic!("a home, a node and addresses");
    };
    let node: usize = node.parse().expect("a number");
    let mut addresses: Vec<SocketAddr> = addresses
        .iter()
        .map(|it| it.parse().expect("an address"))
        .collect();
    let listen = addresses.remove(node - 1);
    runtime().block_on(async {
        let builder = ClusterNetworkManager::builder(listen).home(home);
        let mut builder = builder.voters((1..=NODES).map(NodeId));
        let keeps_file = std::env::var(crate::NODE_VARIABLE).is_ok_and(|it| it == FILE);
        if keeps_file {
            // The clients write little, so lower the threshold to get a snapshot.
            builder = builder.configure(|config| config.raft.snapshot_bytes = 256 << 10);
        }
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if keeps_file {
            let serving = catch_up::serve(&manager, home.as_ref());
            let (_joined, ()) = tokio::join!(manager.join_cluster(addresses), serving);
            return std::future::pending().await;
        }
        let map = manager.replicated::<Map>("map").await.expect("it runs");
        map.answer(|map: &Map, key: String| map.0.get(&key).cloned());
        let _joined = manager.join_cluster(addresses).await;
        std::future::pending::<()>().await;
    });
}

/// Builds the tokio runtime for a node or for the clients.
pub fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime")
}

/// Runs [`serve`] in a process.
pub fn node_command(state_kind: &str, home: &Path, node: u64, addresses: &[SocketAddr]) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("this program"));
    command.env(crate::NODE_VARIABLE, state_kind);
    command.arg(home).arg(node.to_string());
    command.args(addresses.iter().map(ToString::to_string));
    command.stdin(Stdio::null()).stdout(Stdio::null());
    command
}

/// The processes of a cluster.
pub struct Nodes {
    pub processes: Processes,
    pub addresses: Vec<SocketAddr>,
}

impl Nodes {
    /// Starts the nodes in `directory`. Also writes certificates into each of `extra_homes`.
    pub fn start(
        state_kind: &'static str,
        directory: &Path,
        extra_homes: &[(&Path, Vec<String>)],
    ) -> Nodes {
        let home = |node| directory.join(format!("n{node}"));
        let homes: Vec<PathBuf> = (1..=NODES).map(home).collect();
        let nodes = homes.iter().zip(1..).map(|(home, node)| {
            let names = vec![format!("n{node}.bench.quorate")];
            (home.as_path(), names)
        });
        let all: Vec<_> = nodes.chain(extra_homes.iter().cloned()).collect();
        certificates::write(&all);
        let address = |_| ([127, 0, 0, 1], free_port()).into();
        let addresses: Vec<SocketAddr> = homes.iter().map(address).collect();
        let all = addresses.clone();
        let processes = Processes::start(move |node| {
            let home = &homes[usize::try_from(node - 1).expect("small")];
            node_command(state_kind, home, node, &all)
        });
        Nodes {
            processes,
            addresses,
        }
    }
}

/// The cluster and its clients.
pub struct Ours {
    processes: Processes,
    runtime: Runtime,
    client: Client,
    map: Remote,
}

impl Ours {
    pub fn start(directory: &Path) -> Ours {
        let client = directory.join("client");
        let names = vec!["client-bench.bench.quorate".to_owned()];
        let Nodes {
            processes,
            addresses,
        } = Nodes::start(MAP, directory, &[(&client, names)]);
        let runtime = runtime();
        let identity = Identity::load(&client).expect("an identity");
        let client = runtime.block_on(async {
            loop {
                match Client::connect(&identity, addresses.clone()).await {
                    Ok(client) => return client,
                    Err(_not_up_yet) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        });
        let map = client.replicated("map").expect("a name");
        let ours = Ours {
            processes,
            runtime,
            client,
            map,
        };
        // The client looks for the leader once, at its first write.
        ours.leader();
        ours.runtime
            .block_on(operate(ours.map.clone(), Kind::Write, 0, 0));
        ours
    }

    fn leader(&self) -> u64 {
        loop {
            let status = self.runtime.block_on(self.client.status());
            if let Some(leader) = status.ok().and_then(|status| status.leader) {
                return leader.0;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

async fn operate(map: Remote, kind: Kind, client: u64, number: u64) {
    let done = async || match kind {
        Kind::Write => map.apply((key(client), value(number))).await.map(drop),
        Kind::Read => {
            let found = map.ask::<String, Option<String>>(key(client)).await;
            found.map(|found| assert!(found.is_some(), "it was written"))
        }
    };
    while let Err(error) = done().await {
        eprintln!("{error}");
    }
}

impl Store for Ours {
    fn run_load(&mut self, load: &Load) -> Outcome {
        let (map, processes) = (self.map.clone(), self.processes.clone());
        let client = move |kind, client, number| operate(map.clone(), kind, client, number);
        self.runtime
            .block_on(load::run(load, || processes.processor(), client))
    }

    fn lose_leader(&mut self, fault: Fault) -> Duration {
        let (leader, map) = (self.leader(), self.map.clone());
        let processes = self.processes.clone();
        let kill = move || fault(&processes, leader);
        let client = move |kind, client, number| operate(map.clone(), kind, client, number);
        let gap = load::longest_gap(kill, Duration::from_secs(4), client);
        let gap = self.runtime.block_on(gap);
        self.processes.spawn(leader);
        std::thread::sleep(Duration::from_secs(1));
        gap
    }
}
