//! What the other nodes do when one stops.

use quorate_runtime::runtime::Runtime;
use quorate_runtime::{ClusterEvent, ClusterNetworkManager, Placement, Verdict};
use quorate_tests::cluster::{TestCluster, event, leader, members, with_timeout};
use tokio::net::TcpListener;

use super::sessions::three;

const ROLE: &str = "primary";

on_both_runtimes!(
    stopped_leader_is_replaced_and_the_last_node_is_advised_to_stop,
    dial_that_is_reset_is_followed_by_a_check_for_a_refusal,
);

/// The node's counters of failovers and of leader elections.
fn counts<S: Runtime>(node: &ClusterNetworkManager<S>) -> (u64, u64) {
    let metrics = node.get_all_metrics();
    let count = |name| metrics.get(name).expect("it has that name");
    (count("failover_events"), count("leader_elections"))
}

async fn stopped_leader_is_replaced_and_the_last_node_is_advised_to_stop<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut all = three::<S>(&TestCluster::new(directory.path())).await;
    let created = all[0].role(ROLE).create(Placement::Leader).await;
    created.expect("a quorum decides");
    let first = leader(&all[0]).await;
    let index_of = |all: &[ClusterNetworkManager<S>], node| {
        let index = all.iter().position(|it| it.me().node == node);
        index.expect("it is one of them")
    };
    let stopped = all.remove(index_of(&all, first));
    let before: Vec<(u64, u64)> = all.iter().map(counts).collect();
    let mut subscribed: Vec<_> = all.iter().map(|it| it.subscribe_to_events()).collect();
    stopped.shutdown().await;
    let mut new = first;
    for events in &mut subscribed {
        let failover = event::<S, _>(events, "the failover", |event| {
            if let ClusterEvent::FailedOver(failover) = event {
                return Some(failover);
            }
            None
        });
        let failover = failover.await;
        assert_eq!(failover.from, first);
        assert!(failover.noticed <= failover.elected && failover.elected <= failover.granted);
        new = failover.to;
    }
    let new = index_of(&all, new);
    for (node, (failovers, _)) in all.iter().zip(&before) {
        assert!(counts(node).0 > *failovers);
    }
    assert!(counts(&all[new]).1 > before[new].1, "it won");

    // Without a majority no node can take the role from the new leader, but its lease ends.
    let last = all.remove(new);
    let held = with_timeout(&S::default(), "the role", last.role(ROLE).acquired()).await;
    let held = held.expect("it runs");
    let mut events = last.subscribe_to_events();
    assert_eq!(last.is_advised_to_stop().await, Ok(false));
    all[0].shutdown().await;
    with_timeout(&S::default(), "the end of the lease", held.lost()).await;
    assert_eq!(held.deadline(), None);
    assert_eq!(last.role(ROLE).holder(), Some(last.me()));

    let advice = event::<S, _>(&mut events, "advice", |event| {
        let ClusterEvent::SplitBrain {
            verdict,
            members,
            reachable,
            has_quorum,
            ..
        } = event
        else {
            return None;
        };
        Some((verdict, members.len(), reachable.len(), has_quorum))
    });
    assert_eq!(advice.await, (Verdict::Stop, 3, 1, false));
    assert_eq!(last.is_advised_to_stop().await, Ok(true));
    let health = last.health_check().await.to_string();
    assert!(health.contains("to stop serving"), "{health}");
    last.shutdown().await;
}

/// The kernel does this to a dial if it closes the listener of a killed process after its
/// connections. Only a refusal shows that the process has ended.
async fn dial_that_is_reset_is_followed_by_a_check_for_a_refusal<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (S::default(), TestCluster::new(directory.path()));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("it listens");
    let survivor = test_cluster.started::<S>(2, 0).await;
    let killed = test_cluster.node::<S>(1, 0).advertise(address).build();
    let killed = killed.await.expect("a node");
    killed.start().await.expect("it starts");
    let seeds = Vec::from_iter(survivor.local_addr());
    killed.join_cluster(seeds).await.expect("n2 answers");
    members(&survivor, 2).await;
    killed.shutdown().await;
    let begins_handshake = || async {
        let (dial, _) = listener.accept().await.expect("a connection");
        // A socket with unread bytes closes with a reset.
        dial.peek(&mut [0]).await.expect("it is open") > 0
    };
    assert!(with_timeout(&runtime, "the dial", begins_handshake()).await);
    assert!(!with_timeout(&runtime, "the check", begins_handshake()).await);
}
