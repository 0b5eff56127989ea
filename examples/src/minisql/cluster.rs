//! Five nodes on this machine, each a process of its own.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_examples::pki;
use tokio::process::{Child, Command};
use tokio::time::sleep;

pub(crate) const NODES: u16 = 5;

/// The processes; killed when this is dropped.
pub(crate) struct Cluster {
    home: PathBuf,
    port: u16,
    nodes: Vec<Child>,
}

impl Cluster {
    /// Starts the nodes. Clients connect to `port` and the ports after it, the nodes to each other
    /// on those that follow.
    ///
    /// # Errors
    /// When a port is in use, the directory cannot be written, or a process not started.
    pub(crate) fn start(home: &Path, port: u16) -> io::Result<Cluster> {
        for port in port..=port + (2 * NODES - 1) {
            let named = |it: io::Error| io::Error::new(it.kind(), format!("port {port}: {it}"));
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(named)?;
        }
        if !home.join("n1").exists() {
            let nodes: Vec<u64> = (1..=u64::from(NODES)).collect();
            pki::make(home, "minisql", &nodes)?;
            for node in &nodes {
                let settings = format!("voters = {nodes:?}\n");
                std::fs::write(home.join(format!("n{node}/quorate.toml")), settings)?;
            }
        }
        let (home, nodes) = (home.to_owned(), Vec::new());
        let mut cluster = Cluster { home, port, nodes };
        let started = (0..NODES).map(|node| cluster.spawn(node));
        cluster.nodes = started.collect::<io::Result<_>>()?;
        Ok(cluster)
    }

    /// Starts a node from its data on disk.
    fn spawn(&self, node: u16) -> io::Result<Child> {
        let local = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port)).to_string();
        let all = (0..NODES).map(|node| local(self.port + NODES + node));
        let all: Vec<String> = all.collect();
        let mut command = Command::new(std::env::current_exe()?);
        // Five nodes share one terminal.
        command.args(["node", "--quiet", "--home"]);
        command.arg(self.home.join(format!("n{}", node + 1)));
        command.args(["--listen", &all[usize::from(node)]]);
        command.args(["--join", &all.join(",")]);
        command.args(["--sql", &local(self.port + node)]);
        command.kill_on_drop(true).spawn()
    }

    /// Fails if a node has ended by itself. The others would hide that from the clients.
    pub(crate) fn check_running(&mut self) -> io::Result<()> {
        for (node, process) in (1..).zip(&mut self.nodes) {
            if let Some(status) = process.try_wait()? {
                return Err(io::Error::other(format!("n{node} has ended: {status}")));
            }
        }
        Ok(())
    }

    /// Kills a node by `kill -9`, and starts it again after a while.
    ///
    /// # Errors
    /// When it cannot be killed or started, or a node has ended by itself.
    pub(crate) async fn kill(&mut self, node: u16, back_after: Duration) -> io::Result<()> {
        self.check_running()?;
        self.nodes[usize::from(node)].kill().await?;
        sleep(back_after).await;
        self.nodes[usize::from(node)] = self.spawn(node)?;
        Ok(())
    }
}
