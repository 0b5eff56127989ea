//! All nodes restart, one after the other, as for a new version. The cluster serves meanwhile.

use std::time::Duration;

use quorate_tokio::control::RestartEnd;
use quorate_tokio::{ClusterEvent, Placement, Restart};

use crate::nodes::{Done, Nodes};

pub(crate) async fn show(mut nodes: Nodes) -> Done {
    let restart = Restart {
        // How long a node must be healthy before the next one's turn. In production, keep the
        // default of 30 s.
        verify: Duration::from_millis(200),
        timeout: Duration::from_secs(20),
        ..Restart::default()
    };
    let plan = nodes.all[0].rolling_restart(restart).await?;
    let mut events = nodes.all[0].subscribe_to_events();
    loop {
        tokio::select! {
            // By default the process exits with code 75, and its supervisor starts it again.
            Some(node) = nodes.to_restart.recv() => {
                println!("  {node} has handed over what it had, and restarts");
                let mut others = nodes.all.iter().filter(|it| it.me().node != node);
                let other = others.next().ok_or("no node is left")?;
                events = other.subscribe_to_events();
                // Two of three nodes are a quorum.
                other.role("reports").create(Placement::Voter).await?;
                nodes.restart(node).await?;
            }
            // The plan is in the log, so every node can report its progress.
            Some(Ok(happened)) = events.next() => {
                if let ClusterEvent::Restart(it) = happened.event
                    && let (true, Some(end)) = (it.id == plan, it.end)
                {
                    println!("  {end}");
                    assert_eq!(end, RestartEnd::Finished);
                    return Ok(());
                }
            }
        }
    }
}
