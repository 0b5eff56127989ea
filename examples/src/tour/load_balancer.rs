//! Requests go to the node with the most spare capacity, and avoid a node that has stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_tokio::{ClusterNetworkManager, NodeId, Request};
use tokio::time::sleep;

use crate::nodes::{Done, Nodes};

/// Serves the requests from other nodes. The third node is slow.
async fn serve(manager: ClusterNetworkManager) {
    let (me, messages) = (manager.me().node, manager.messages());
    while let Some(request) = messages.next().await {
        tokio::spawn(async move {
            sleep(Duration::from_millis(if me == NodeId(3) { 20 } else { 1 })).await;
            // A requester that is gone needs no answer.
            let _ = request.reply.map(|reply| reply.send(me.0.to_le_bytes()));
        });
    }
}

/// Sends requests, some at a time, and counts the answers of each node.
async fn ask(
    manager: &ClusterNetworkManager,
) -> Result<BTreeMap<NodeId, u32>, quorate_tokio::Error> {
    let mut answered = BTreeMap::new();
    for _ in 0..40 {
        let mut asked = Vec::new();
        for _ in 0..8 {
            let manager = manager.clone();
            let ask = async move {
                manager
                    .request_to(&Request::default(), b"who are you?")
                    .await
            };
            asked.push(tokio::spawn(ask));
        }
        for reply in asked {
            let reply = reply.await.unwrap_or(Err(quorate_tokio::Error::Stopped))?;
            let node = reply.first().copied().unwrap_or_default();
            *answered.entry(NodeId(node.into())).or_default() += 1;
        }
    }
    Ok(answered)
}

pub(crate) async fn show(mut nodes: Nodes) -> Done {
    for manager in &nodes.all {
        tokio::spawn(serve(manager.clone()));
    }
    let answered = ask(&nodes.all[0]).await?;
    println!("  n3 is slow. Who answered how often: {answered:?}");
    let count = |node| answered.get(&NodeId(node)).copied().unwrap_or_default();
    assert!(
        count(3) < count(1) + count(2),
        "the slow node gets less than the others"
    );

    nodes.stop(NodeId(2)).await;
    let answered = ask(&nodes.all[0]).await?;
    println!("  n2 has stopped, and no request failed: {answered:?}");
    assert!(!answered.contains_key(&NodeId(2)));
    Ok(())
}
