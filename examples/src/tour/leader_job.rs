//! A job that one node does at a time, such as sending invoices. When its node dies, another node
//! takes over.

use std::time::Duration;

use quorate_tokio::id::Epoch;
use quorate_tokio::{ClusterNetworkManager, Error, NodeId};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::sleep;

use crate::nodes::{Done, Nodes};

/// An invoice, the node that sent it, and its epoch.
type Sent = (u64, NodeId, Epoch);

/// Every node runs this for ever, and only the one that holds the role works.
async fn job(manager: ClusterNetworkManager, mailbox: UnboundedSender<Sent>) -> Result<(), Error> {
    // The configuration of the nodes names it: see nodes.rs.
    let role = manager.role("invoices");
    loop {
        let held = role.acquired().await?;
        let work = async {
            for invoice in 1..=u64::MAX {
                // The mailbox must refuse a lower epoch than it has seen: a node that was suspended
                // in this line does not know yet that another one has the role.
                let _closed = mailbox.send((invoice, manager.me().node, held.epoch()));
                sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::select! {
            () = work => {}
            () = held.lost() => {}
        }
    }
}

pub(crate) async fn show(mut nodes: Nodes) -> Done {
    let (mailbox, mut sent) = unbounded_channel();
    for manager in &nodes.all {
        tokio::spawn(job(manager.clone(), mailbox.clone()));
    }
    let (_, first, epoch) = sent.recv().await.ok_or("nobody works")?;
    println!("  {first} sends invoices under epoch {epoch}; now it stops");
    nodes.stop(first).await;
    while let Some((_, node, next)) = sent.recv().await {
        if node != first {
            println!("  {node} goes on under epoch {next}");
            assert!(
                next > epoch,
                "the epoch of each holder is higher than the last one"
            );
            return Ok(());
        }
    }
    Err("nobody went on".into())
}
