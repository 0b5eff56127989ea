//! A new node fetches a large state on disk, while clients keep writing.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_tokio::id::LogIndex;
use quorate_tokio::{
    Client, ClusterNetworkManager, Entry, Identity, RemoteState, StateMachine, StateOnDisk,
};
use tokio::task::JoinSet;

use super::load::value;
use super::ours::{FILE, Nodes, node_command, runtime};
use super::processes::{Process, free_port};
use crate::comparison::{Figure, Goal, Paired, quantile};

const BENCH: &str = "catch-up";
const CLIENTS: u64 = 16;
/// How long clients write before the new node joins. The log is compacted meanwhile.
const BEFORE: Duration = Duration::from_secs(10);
/// The file in which a node reports its installed snapshots once it has caught up.
const CAUGHT_UP: &str = "caught-up";

/// A file that only grows. It does not outlive its process, which a benchmark does not need.
pub struct AppendOnlyFile {
    path: PathBuf,
    file: File,
    committed: u64,
}

impl StateMachine for AppendOnlyFile {
    /// What to append, and how often.
    type Command = (String, u32);
    type Reply = ();

    fn apply(&mut self, entry: Entry<Self::Command>) {
        let (text, count) = entry.command;
        let bytes = text.repeat(count as usize);
        self.file.write_all(bytes.as_bytes()).expect("room on disk");
    }
}

impl StateOnDisk for AppendOnlyFile {
    fn applied(&self) -> io::Result<LogIndex> {
        Ok(LogIndex(0))
    }

    fn commit(&mut self, _: LogIndex) -> io::Result<()> {
        self.committed = self.file.stream_position()?;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.committed)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(File::open(&self.path)?.take(self.committed)))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.file.set_len(0)?;
        self.file.rewind()?;
        io::copy(snapshot, &mut self.file).map(drop)
    }
}

/// Runs the node's state machine, and writes `CAUGHT_UP` once a read succeeds.
pub async fn serve(manager: &ClusterNetworkManager, home: &Path) {
    let path = home.join("state");
    let state = AppendOnlyFile {
        file: File::create(&path).expect("a file"),
        path,
        committed: 0,
    };
    let state = manager.replicated_on_disk("file", state).await;
    let state = state.expect("it runs");
    while state.read(|_| ()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let installed = manager.get_all_metrics().node.raft.snapshots_installed;
    // The rename is atomic, so a reader never sees a partial file.
    let file = home.join(CAUGHT_UP);
    std::fs::write(file.with_extension("new"), installed.to_string()).expect("written");
    std::fs::rename(file.with_extension("new"), file).expect("renamed");
}

/// Measures one transfer of a state of `mib` MiB.
pub fn run(mib: u64, mut show: impl FnMut(Figure)) {
    let directory = tempfile::tempdir().expect("a directory");
    let [client, home] = ["client", "n4"].map(|name| directory.path().join(name));
    let names = |name: &str| vec![format!("{name}.bench.quorate")];
    let extra_homes = [(&*client, names("client-bench")), (&*home, names("n4"))];
    let nodes = Nodes::start(FILE, directory.path(), &extra_homes);
    let identity = Identity::load(&client).expect("an identity");
    let runtime = runtime();
    let state: Remote = runtime.block_on(async {
        loop {
            match Client::connect(&identity, nodes.addresses.clone()).await {
                Ok(client) => return client.replicated("file").expect("a name"),
                Err(_not_up_yet) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    });
    for number in 0..mib {
        runtime.block_on(append(&state, number, 4096));
    }

    let is_over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for client in 0..CLIENTS {
        let (state, is_over) = (state.clone(), is_over.clone());
        let writes = async move {
            let mut took = Vec::new();
            for number in 0.. {
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                let begun = Instant::now();
                append(&state, (client << 32) | number, 1).await;
                took.push((begun, begun.elapsed().as_secs_f64() * 1000.0));
            }
            took
        };
        clients.spawn_on(writes, runtime.handle());
    }
    std::thread::sleep(BEFORE);
    let before = nodes.processes.memory();
    let mut addresses = nodes.addresses.clone();
    addresses.push(([127, 0, 0, 1], free_port()).into());
    let begun = Instant::now();
    let new = Process::start(&mut node_command(FILE, &home, 4, &addresses));
    let first = loop {
        match new.memory() {
            0.0 => std::thread::yield_now(),
            memory => break memory,
        }
    };
    let before = [before, vec![first]].concat();
    let mut highest = before.clone();
    let installed = loop {
        let now = [nodes.processes.memory(), vec![new.memory()]].concat();
        let pairs = highest.iter_mut().zip(now);
        pairs.for_each(|(highest, now)| *highest = highest.max(now));
        if let Ok(installed) = std::fs::read_to_string(home.join(CAUGHT_UP)) {
            break installed;
        }
        std::thread::sleep(Duration::from_millis(20));
    };
    let took = begun.elapsed().as_secs_f64();
    is_over.store(true, Ordering::Relaxed);
    let all = runtime.block_on(clients.join_all());
    assert_ne!(
        installed, "0",
        "the log was not cut: let clients write for longer"
    );

    let (during, earlier): (Vec<_>, Vec<_>) =
        all.into_iter().flatten().partition(|(at, _)| *at >= begun);
    let [mut during, mut earlier] =
        [during, earlier].map(|all| all.into_iter().map(|(_, took)| took).collect::<Vec<f64>>());
    for (name, permille) in [("p50", 500), ("p99", 990)] {
        let pair = (
            quantile(&mut during, permille),
            quantile(&mut earlier, permille),
        );
        let case = format!("{mib} MiB, writes during the transfer, {name}");
        let figure = Paired::new(BENCH, case, "ms", "before").less_is_better(&[pair]);
        show(figure.with_goal(Goal::Ratio(0.5)));
    }
    for (node, pair) in (1..).zip(highest.into_iter().zip(before)) {
        let case = format!("{mib} MiB, highest memory of n{node}");
        show(Paired::new(BENCH, case, "MiB", "before").less_is_better(&[pair]));
    }
    let gigabit = (mib << 20) as f64 * 8.0 / 1e9;
    let case = format!("{mib} MiB, until the new node has all");
    show(Paired::new(BENCH, case, "s", "1 Gbit/s").less_is_better(&[(took, gigabit)]));
}

type Remote = RemoteState<quorate_tokio::TokioRuntime, AppendOnlyFile>;

async fn append(state: &Remote, number: u64, count: u32) {
    while let Err(error) = state.apply((value(number), count)).await {
        eprintln!("{error}");
    }
}
