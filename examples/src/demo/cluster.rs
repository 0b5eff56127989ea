//! The demo's processes: started, watched, killed and started again by their parent.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use quorate_tokio::RESTART_EXIT_CODE;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::mpsc;

use crate::protocol::{Order, Report};

/// How often a node is started again because its port was taken in the meantime.
const PORTS_TRIED_MAX: usize = 20;

/// How long a process may take from closing its output to its end.
const EXIT: Duration = Duration::from_millis(200);

/// The offset of a byte in the state that a segment repeats at its head. A record always follows
/// it.
const HEAD_BYTE: usize = 26;

/// A report, with its sender and the time it was read.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    /// When.
    pub(crate) at: Instant,
    /// By which node.
    pub(crate) by: u64,
    /// What.
    pub(crate) report: Report,
}

/// The processes of the cluster.
pub(crate) struct Cluster {
    directory: PathBuf,
    voters: u64,
    record: Option<PathBuf>,
    processes: BTreeMap<u64, Process>,
    reports: mpsc::UnboundedReceiver<Seen>,
    report_to: mpsc::UnboundedSender<Seen>,
    ports_tried: usize,
}

struct Process {
    child: Option<Child>,
    orders: Option<ChildStdin>,
    address: SocketAddr,
}

impl Cluster {
    /// Starts `voters` processes of this very program, whose homes lie below `directory`. Their
    /// boots are recorded in `record`, if that is given.
    ///
    /// # Errors
    /// When a process cannot be started.
    pub(crate) fn start(
        directory: &Path,
        voters: u64,
        record: Option<PathBuf>,
    ) -> io::Result<Cluster> {
        let (report_to, reports) = mpsc::unbounded_channel();
        let processes = (1..=voters).map(|node| Ok((node, Process::idle()?)));
        let processes = processes.collect::<io::Result<BTreeMap<_, _>>>()?;
        let directory = directory.to_path_buf();
        let ports_tried = 0;
        let mut cluster = Cluster {
            directory,
            voters,
            record,
            processes,
            reports,
            report_to,
            ports_tried,
        };
        for node in 1..=voters {
            cluster.spawn(node)?;
        }
        Ok(cluster)
    }

    /// The nodes' listen addresses.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.processes
            .values()
            .map(|process| process.address)
            .collect()
    }

    /// Stops a running node's process with SIGSTOP: it keeps its connections and notices nothing.
    ///
    /// # Errors
    /// When the signal cannot be sent.
    pub(crate) fn pause(&self, node: u64) -> io::Result<()> {
        self.signal(node, "-STOP")
    }

    /// Resumes a paused process with SIGCONT.
    ///
    /// # Errors
    /// When the signal cannot be sent.
    pub(crate) fn resume(&self, node: u64) -> io::Result<()> {
        self.signal(node, "-CONT")
    }

    fn signal(&self, node: u64, signal: &str) -> io::Result<()> {
        let child = self.processes.get(&node).and_then(|it| it.child.as_ref());
        let Some(pid) = child.and_then(Child::id) else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let mut kill = std::process::Command::new("kill");
        kill.args([signal, &pid.to_string()])
            .status()?
            .success()
            .ok_or_else(|| io::Error::other(format!("kill {signal} failed")))
    }

    /// `kill -9`; returns when the process is gone, with the moment before it was killed.
    ///
    /// # Errors
    /// When it cannot be killed.
    pub(crate) async fn kill(&mut self, node: u64) -> io::Result<Instant> {
        let at = Instant::now();
        let Some(process) = self.processes.get_mut(&node) else {
            return Ok(at);
        };
        process.orders = None;
        if let Some(mut child) = process.child.take() {
            child.kill().await?;
        }
        Ok(at)
    }

    /// Restarts a node from its data on disk.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub(crate) fn restart(&mut self, node: u64) -> io::Result<()> {
        self.spawn(node)
    }

    /// Flips the bits of a byte of a killed node's log, in front of intact records.
    ///
    /// # Errors
    /// When its log cannot be read or written.
    pub(crate) fn damage(&self, node: u64) -> io::Result<()> {
        let data = self.directory.join(format!("n{node}")).join("data");
        let files = std::fs::read_dir(data)?.collect::<io::Result<Vec<_>>>()?;
        let segments = files.into_iter().map(|file| file.path());
        let mut segments = segments.filter(|file| file.extension() == Some(OsStr::new("wal")));
        let segment = segments.next().ok_or(io::ErrorKind::NotFound)?;
        let mut bytes = std::fs::read(&segment)?;
        let byte = bytes.get_mut(HEAD_BYTE).ok_or(io::ErrorKind::NotFound)?;
        *byte ^= 0xFF;
        std::fs::write(segment, bytes)
    }

    /// Starts a node with a damaged log, to be rebuilt from the other nodes.
    ///
    /// # Errors
    /// When the process cannot be started.
    pub(crate) fn rebuild(&mut self, node: u64) -> io::Result<()> {
        self.spawn_with(node, &["--rebuild"])
    }

    /// Sends an order to a running node.
    ///
    /// # Errors
    /// When it no longer runs.
    pub(crate) async fn order(&mut self, node: u64, order: &Order) -> io::Result<()> {
        let process = self.processes.get_mut(&node);
        let Some(orders) = process.and_then(|process| process.orders.as_mut()) else {
            return Err(io::Error::new(
                io::ErrorKind::NotConnected,
                "the node does not run",
            ));
        };
        let mut line = serde_json::to_vec(order)?;
        line.push(b'\n');
        orders.write_all(&line).await
    }

    /// The next report, or `None` when there is none until `deadline`.
    ///
    /// # Errors
    /// When a node failed, or cannot be started again on another port.
    pub(crate) async fn report(&mut self, deadline: Instant) -> io::Result<Option<Seen>> {
        loop {
            let next = tokio::time::timeout_at(deadline.into(), self.reports.recv()).await;
            let Ok(Some(seen)) = next else {
                return Ok(None);
            };
            match &seen.report {
                Report::PortBusy => self.move_to_another_port(seen.by)?,
                Report::Failed { why } => {
                    return Err(io::Error::other(format!("n{} failed: {why}", seen.by)));
                }
                Report::Ended => self.supervise(seen.by).await?,
                Report::Started { .. }
                | Report::Votes
                | Report::Leader { .. }
                | Report::Joined { .. }
                | Report::Refused { .. }
                | Report::Suspected { .. }
                | Report::Died { .. }
                | Report::Role { .. }
                | Report::Restart { .. }
                | Report::Wrote { .. } => return Ok(Some(seen)),
            }
        }
    }

    /// Stops everything.
    pub(crate) async fn stop(&mut self) {
        for process in self.processes.values_mut() {
            // Closing a node's input shuts it down gracefully.
            process.orders = None;
        }
        for process in self.processes.values_mut() {
            let Some(mut child) = process.child.take() else {
                continue;
            };
            if tokio::time::timeout(Duration::from_secs(5), child.wait())
                .await
                .is_err()
            {
                let _ = child.kill().await;
            }
        }
    }

    /// Acts as a supervisor: restarts a process that has exited in order to be restarted.
    async fn supervise(&mut self, node: u64) -> io::Result<()> {
        let process = self.processes.get_mut(&node);
        // A killed process is no longer listed, and its successor may run already.
        let Some(child) = process.and_then(|process| process.child.as_mut()) else {
            return Ok(());
        };
        let ended = tokio::time::timeout(EXIT, child.wait()).await;
        match ended.ok().transpose()?.and_then(|status| status.code()) {
            Some(RESTART_EXIT_CODE) => self.spawn(node),
            Some(_) | None => Ok(()),
        }
    }

    fn move_to_another_port(&mut self, node: u64) -> io::Result<()> {
        self.ports_tried += 1;
        if self.ports_tried > PORTS_TRIED_MAX {
            return Err(io::Error::new(
                io::ErrorKind::AddrInUse,
                "no free port was found",
            ));
        }
        if let Some(process) = self.processes.get_mut(&node) {
            *process = Process::idle()?;
        }
        self.spawn(node)
    }

    fn spawn(&mut self, node: u64) -> io::Result<()> {
        self.spawn_with(node, &[])
    }

    fn spawn_with(&mut self, node: u64, more: &[&str]) -> io::Result<()> {
        let seeds: Vec<String> = self.addresses().iter().map(SocketAddr::to_string).collect();
        let home = self.directory.join(format!("n{node}"));
        let Some(process) = self.processes.get_mut(&node) else {
            return Ok(());
        };
        let mut command = Command::new(std::env::current_exe()?);
        let record = self.record.iter();
        let mut child = command
            .arg("node")
            .args(record.flat_map(|directory| [OsStr::new("--record"), directory.as_os_str()]))
            .arg("--home")
            .arg(home)
            .args(["--listen", &process.address.to_string()])
            .args(["--voters", &self.voters.to_string()])
            .args(["--seeds", &seeds.join(",")])
            .args(more)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        process.orders = child.stdin.take();
        if let Some(stdout) = child.stdout.take() {
            let report_to = self.report_to.clone();
            let mut lines = BufReader::new(stdout).lines();
            tokio::spawn(async move {
                while let Ok(Some(line)) = lines.next_line().await {
                    let at = Instant::now();
                    let Ok(report) = serde_json::from_str(&line) else {
                        continue;
                    };
                    if report_to
                        .send(Seen {
                            at,
                            by: node,
                            report,
                        })
                        .is_err()
                    {
                        return;
                    }
                }
                let (at, report) = (Instant::now(), Report::Ended);
                let _parent_gone = report_to.send(Seen {
                    at,
                    by: node,
                    report,
                });
            });
        }
        process.child = Some(child);
        Ok(())
    }
}

impl Process {
    fn idle() -> io::Result<Process> {
        Ok(Process {
            child: None,
            orders: None,
            address: free_address()?,
        })
    }
}

/// An address that is free right now. If another process takes it first, the demo tries another.
pub(crate) fn free_address() -> io::Result<SocketAddr> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()
}
