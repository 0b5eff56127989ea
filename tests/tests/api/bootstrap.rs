//! Bootstrap of a cluster from new nodes that start in any order.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_tests::cluster::{TestCluster, event, leader, members, wait_for_status};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{ClusterEvent, ClusterNetworkManager, NodeId, Waiting};
use tokio::net::TcpSocket;

/// An address that refuses connections until a node listens there. While the socket is open, the
/// system gives the port to no other test. Only Linux lets a node bind it meanwhile.
fn reserved_address() -> (SocketAddr, Option<TcpSocket>) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("an option");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let address = socket.local_addr().expect("bound");
    (address, cfg!(target_os = "linux").then_some(socket))
}

/// Starts one of three voters. Node 1 listens on `first`, the seed address of all nodes.
async fn started(
    test_cluster: &TestCluster,
    node: u64,
    first: SocketAddr,
) -> ClusterNetworkManager {
    let builder = match node {
        1 => test_cluster.node_at(first, node, 3),
        _ => test_cluster.node(node, 3),
    };
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    manager
}

#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_started_in_any_order_elect_one_leader() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 1, 3]] {
        let directory = tempfile::tempdir().expect("a directory");
        let test_cluster = TestCluster::new(directory.path());
        let (first, _reservation) = reserved_address();
        let mut joining = Vec::new();
        for node in order {
            let manager = started(&test_cluster, node, first).await;
            joining.push(tokio::spawn(async move {
                manager.join_cluster(vec![first]).await.expect("joined");
                manager
            }));
        }
        let mut leaders = BTreeSet::new();
        let mut all = Vec::new();
        for node in joining {
            all.push(node.await.expect("no panic"));
        }
        for node in &all {
            members(node, 3).await;
            leaders.insert(leader(node).await);
        }
        assert_eq!(leaders.len(), 1, "{order:?}");
        for node in all {
            node.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_leader_before_the_bootstrap_and_health_check_names_missing_voters() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (first, _reservation) = reserved_address();
    let one = started(&test_cluster, 1, first).await;
    let mut events = one.subscribe_to_events();
    let two = started(&test_cluster, 2, first).await;
    two.join_cluster(vec![first]).await.expect("joined");
    let missing = Waiting::InitialVoters([NodeId(3)].into());
    let is_missing = |event| (event == ClusterEvent::Waiting(missing.clone())).then_some(());
    event::<TokioRuntime, _>(&mut events, "the missing voters", is_missing).await;
    let health = one.health_check().await.to_string();
    assert!(health.contains("n1 waits for n3"), "{health}");
    let status = two.status().await.expect("it runs");
    assert_eq!((status.leader, status.waiting), (None, Some(missing)));

    // Node 3 has no seed, so node 1 adds it.
    let three = started(&test_cluster, 3, first).await;
    let address = three.local_addr().expect("it listens");
    one.add_node(NodeId(3), address).await.expect("found");
    for node in [&one, &two, &three] {
        let elected = wait_for_status(node, |status| status.leader).await;
        assert_eq!(elected, leader(&one).await);
        assert_eq!(node.status().await.expect("it runs").waiting, None);
    }
    for node in [one, two, three] {
        node.shutdown().await;
    }
}

/// As after a recovery, when the seed is one of the lost nodes.
#[tokio::test(flavor = "multi_thread")]
async fn only_voter_needs_no_answer_from_its_seed() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let soon = Duration::from_millis(100);
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(move |it| it.membership.join_timeout = soon);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    let silent = ([127, 0, 0, 1], 1).into();
    assert_eq!(manager.join_cluster(vec![silent]).await, Ok(()));
    manager.shutdown().await;
}
