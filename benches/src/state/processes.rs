//! The processes of a cluster.

use std::process::{Child, Command};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::NODES;

/// A child process that is killed on drop.
pub struct Process(Child);

impl Process {
    pub fn start(command: &mut Command) -> Process {
        Process(command.spawn().expect("the program runs"))
    }

    /// Its resident memory in MiB, as Linux counts it.
    pub fn memory(&self) -> f64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id()));
        let status = status.unwrap_or_default();
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kib = resident.and_then(|it| it.split_whitespace().next()?.parse::<f64>().ok());
        kib.unwrap_or_default() / 1024.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _gone_already = self.0.kill();
        let _status = self.0.wait();
    }
}

/// The processes of one cluster, numbered from 1.
#[derive(Clone)]
pub struct Processes {
    all: Arc<Mutex<Vec<Option<Process>>>>,
    command: Arc<dyn Fn(u64) -> Command + Send + Sync>,
}

impl Processes {
    /// Starts all nodes; `command` starts one.
    pub fn start(command: impl Fn(u64) -> Command + Send + Sync + 'static) -> Processes {
        let all = (1..=NODES).map(|_| None).collect();
        let processes = Processes {
            all: Arc::new(Mutex::new(all)),
            command: Arc::new(command),
        };
        (1..=NODES).for_each(|node| processes.spawn(node));
        processes
    }

    /// Starts a node, in place of its last process.
    pub fn spawn(&self, node: u64) {
        self.kill(node);
        self.set(node, Some(Process::start(&mut (self.command)(node))));
    }

    /// `kill -9`.
    pub fn kill(&self, node: u64) {
        self.set(node, None);
    }

    /// `kill -STOP`: the process hangs, and its connections stay open.
    pub fn suspend(&self, node: u64) {
        let all = self.all.lock().expect("no task panics");
        let id = all[place(node)].as_ref().expect("it runs").0.id();
        let kill = format!("kill -STOP {id}");
        let status = Command::new("sh").args(["-c", &kill]).status();
        assert!(status.expect("a shell").success());
    }

    fn set(&self, node: u64, process: Option<Process>) {
        self.all.lock().expect("no task panics")[place(node)] = process;
    }

    /// The total resident memory of the running processes, in MiB.
    pub fn memory(&self) -> Vec<f64> {
        let all = self.all.lock().expect("no task panics");
        all.iter().flatten().map(Process::memory).collect()
    }

    /// The total CPU time of the running processes.
    pub fn processor(&self) -> Duration {
        let all = self.all.lock().expect("no task panics");
        all.iter().flatten().map(|it| used_by(it.0.id())).sum()
    }
}

fn place(node: u64) -> usize {
    usize::try_from(node - 1).expect("a small number")
}

/// The user and system CPU time of a process. Linux counts it in ticks of 10 ms.
fn used_by(process: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    let fields = stat.rsplit(')').next().unwrap_or_default().split(' ');
    let ticks = fields
        .skip(12)
        .take(2)
        .filter_map(|it| it.parse::<u64>().ok());
    Duration::from_millis(ticks.sum::<u64>() * 10)
}

/// A free port.
pub fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("bound").port()
}
