//! Three nodes in this process. A real cluster has one in each process, and its certificates come
//! from `quorate certs`.

use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use quorate_examples::pki;
use quorate_tokio::id::RoleName;
use quorate_tokio::{ClusterNetworkManager, NodeId, Placement, RestartMethod};
use tempfile::TempDir;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

pub(crate) type Done = Result<(), Box<dyn Error + Send + Sync>>;

pub(crate) struct Nodes {
    homes: TempDir,
    pub(crate) all: Vec<ClusterNetworkManager>,
    restarts: UnboundedSender<NodeId>,
    /// Nodes that must be started again in a rolling restart.
    pub(crate) to_restart: UnboundedReceiver<NodeId>,
}

impl Nodes {
    pub(crate) async fn start() -> Result<Nodes, Box<dyn Error + Send + Sync>> {
        let homes = tempfile::tempdir()?;
        pki::make(homes.path(), "tour", &[1, 2, 3])?;
        let (restarts, to_restart) = unbounded_channel();
        let mut nodes = Nodes {
            homes,
            all: Vec::new(),
            restarts,
            to_restart,
        };
        for node in 1..=3 {
            let started = nodes.start_one(NodeId(node)).await?;
            nodes.all.push(started);
        }
        for node in &nodes.all[1..] {
            node.join_cluster(nodes.addresses()).await?;
        }
        for node in &nodes.all {
            // A new voter counts towards a majority once it has heard from all the others.
            while node.get_alive_members().await?.len() < 3
                || node.status().await?.waiting.is_some()
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(nodes)
    }

    /// Starts a node from its directory.
    async fn start_one(
        &self,
        node: NodeId,
    ) -> Result<ClusterNetworkManager, Box<dyn Error + Send + Sync>> {
        let restarts = self.restarts.clone();
        let hook = move || {
            let _nobody_restarts = restarts.send(node);
        };
        let listen = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let manager = ClusterNetworkManager::builder(listen)
            .home(self.homes.path().join(node.to_string()))
            .configure(|config| config.voters = [1, 2, 3].map(NodeId).into())
            .role(RoleName::new("invoices")?, Placement::Voter)
            .restart_by(RestartMethod::Hook(Arc::new(hook)))
            .build()
            .await?;
        manager.start().await?;
        Ok(manager)
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        let all = self.all.iter();
        all.filter_map(ClusterNetworkManager::local_addr).collect()
    }

    /// Stops a node. The other nodes notice at once; they would detect a killed node after a
    /// second.
    pub(crate) async fn stop(&mut self, node: NodeId) {
        if let Some(place) = self.all.iter().position(|it| it.me().node == node) {
            self.all.remove(place).shutdown().await;
        }
    }

    pub(crate) async fn restart(&mut self, node: NodeId) -> Done {
        self.stop(node).await;
        let started = self.start_one(node).await?;
        started.join_cluster(self.addresses()).await?;
        self.all.push(started);
        Ok(())
    }
}
