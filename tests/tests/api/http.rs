//! Health endpoints, metrics and the agent check of running nodes, on tokio and on smol.

use std::collections::VecDeque;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use futures_lite::future::zip;
use quorate_runtime::control::Command;
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{ClusterEvent, ClusterNetworkManager, HttpConfig, NodeId, Placement, Role};
use quorate_tests::cluster::{TestCluster, event, leader, members, wait_for_status};
use quorate_tests::http::{exchange, get, request};

/// Three nodes that answer over HTTP, and have a leader.
async fn cluster<S: Runtime>(test_cluster: &TestCluster) -> Vec<ClusterNetworkManager<S>> {
    let any: SocketAddr = ([127, 0, 0, 1], 0).into();
    let mut nodes: Vec<ClusterNetworkManager<S>> = Vec::new();
    for node in 1..=3 {
        let builder = test_cluster.node::<S>(node, 3);
        let builder = builder.http(HttpConfig::at(any).agent_at(any));
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        let seeds = nodes.iter().filter_map(ClusterNetworkManager::local_addr);
        manager.join_cluster(seeds.collect()).await.expect("joins");
        nodes.push(manager);
    }
    for node in &nodes {
        members(node, 3).await;
        leader(node).await;
        wait_for_status(node, |it| {
            (it.has_quorum && it.waiting.is_none()).then_some(())
        })
        .await;
    }
    nodes
}

async fn endpoints_follow_the_leader<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path()).with_stable_leader();
    let nodes = cluster::<S>(&test_cluster).await;
    let first = leader(&nodes[0]).await;
    for node in &nodes {
        let at = node.http_addr().expect("it has one");
        let leads = node.me().node == first;
        let expected = if leads { 200 } else { 503 };
        for method in ["GET", "HEAD", "OPTIONS"] {
            let (status, body) = request::<S>(at, method, "/health/leader").await;
            assert_eq!(status, expected, "{method} {body}");
        }
        assert_eq!(get::<S>(at, "/health/replica").await.0 == 200, !leads);
        for path in ["/livez", "/readyz?verbose", "/health/quorum", "/members"] {
            let (status, body) = get::<S>(at, path).await;
            assert_eq!(status, 200, "{path}: {body}");
        }
        let agent = node.agent_addr().expect("it has one");
        assert_eq!(exchange::<S>(agent, Vec::new()).await, "up ready 100%\n");
        let (status, cluster) = get::<S>(at, "/cluster").await;
        assert!(status == 200 && cluster.contains(&format!("\"leader\":{}", first.0)));
        let (status, short) = get::<S>(at, "/cluster?links=false").await;
        assert!(status == 200 && short.contains("\"members\":"), "{short}");
        assert!(cluster.contains("\"links\":") && !short.contains("\"links\":"));
        assert_eq!(get::<S>(at, "/nowhere").await.0, 404);
        assert_eq!(request::<S>(at, "DELETE", "/members").await.0, 405);
    }
    let old = nodes.iter().position(|node| node.me().node == first);
    let old = &nodes[old.expect("one of them")];
    old.transfer_leadership(None).await.expect("it hands over");
    wait_for_status(old, |status| (status.role != Role::Leader).then_some(())).await;
    let at = old.http_addr().expect("it has one");
    assert_eq!(get::<S>(at, "/health/leader").await.0, 503);
    for node in &nodes {
        node.shutdown().await;
    }
    assert!(TcpStream::connect(at).is_err(), "it answers no more");
}

async fn removed_node_is_not_ready_until_it_is_added_again<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let any: SocketAddr = ([127, 0, 0, 1], 0).into();
    let mut nodes = Vec::new();
    for node in 1..=2 {
        let builder = test_cluster.node::<S>(node, 1);
        let builder = builder.configure(|config| config.voter_management.target = 0);
        let builder = builder.http(HttpConfig::at(any).agent_at(any));
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        nodes.push(manager);
    }
    let (voter, node) = (&nodes[0], &nodes[1]);
    let seeds = voter.local_addr().into_iter().collect();
    node.join_cluster(seeds).await.expect("joins");
    let follows = || wait_for_status(node, |it| (it.has_quorum && it.applied.0 > 0).then_some(()));
    follows().await;
    let at = node.http_addr().expect("it has one");
    assert_eq!(get::<S>(at, "/readyz").await.0, 200);

    let mut events = node.subscribe_to_events();
    voter.remove_node(NodeId(2)).await.expect("decided");
    let rejection = |event| matches!(event, ClusterEvent::JoinRejected { .. }).then_some(());
    event::<S, _>(&mut events, "the rejection", rejection).await;
    wait_for_status(node, |status| (!status.has_quorum).then_some(())).await;
    let (status, body) = get::<S>(at, "/readyz").await;
    assert_eq!(status, 503, "{body}");
    let line = exchange::<S>(node.agent_addr().expect("it has one"), Vec::new()).await;
    assert!(line.starts_with("down #"), "{line}");
    let health = node.health_check().await;
    assert!(health.problems[0].contains("add_node"), "{health}");
    let (_, page) = get::<S>(voter.http_addr().expect("it has one"), "/cluster").await;
    assert!(!page.contains(r#""state":"left""#), "{page}");

    let address = node.local_addr().expect("it listens");
    voter.add_node(NodeId(2), address).await.expect("added");
    follows().await;
    let (status, body) = get::<S>(at, "/readyz").await;
    assert_eq!(status, 200, "{body}");
    for node in &nodes {
        node.shutdown().await;
    }
}

async fn concurrent_requests_for_pages_over_tls_are_all_answered<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<S>(1, 1).await;
    leader(&node).await;
    let client = super::identities::connect(&test_cluster, "client-billing", &node).await;
    let page = async |path| {
        let page = client.page(path).await.expect("a page");
        String::from_utf8_lossy(&page).contains("\"links\":")
    };
    let two = || zip(page("/cluster"), page("/cluster?links=false"));
    assert_eq!(zip(two(), two()).await, ((true, false), (true, false)));
    node.shutdown().await;
}

/// The names of the metrics that dashboards may rely on.
const METRICS: &str = "ping_count ack_count suspect_count failed_ping_count gossip_messages_sent \
    gossip_messages_received topology_changes partition_detections messages_sent messages_received \
    bytes_sent bytes_received retries dropped active_streams queries_routed routing_failures \
    hotspots_detected affinity_hits cross_datacenter_routes rebalances imbalance failover_events \
    leader_elections sessions_migrated transactions_recovered rolling_restarts health_checks \
    failed_checks route_optimizations";

async fn more_than_thirty_metrics_are_exported_by_name<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let nodes = cluster::<S>(&test_cluster).await;
    let metrics = nodes[0].get_all_metrics();
    assert!(metrics.all().len() > 30);
    for name in METRICS.split_whitespace() {
        assert!(metrics.get(name).is_some(), "{name}");
    }
    let at = nodes[0].http_addr().expect("it has one");
    let (status, text) = get::<S>(at, "/metrics").await;
    assert_eq!(status, 200);
    for metric in metrics.all() {
        let sample = format!("\n{} ", metric.exported_name());
        assert!(text.contains(&sample), "{sample} in {text}");
    }
    assert!(metrics.get("topology_changes") >= Some(2) && metrics.get("ping_count").is_some());
    assert!(text.contains("quorate_topology_members{state=\"alive\"} 3"));
    for node in &nodes {
        node.shutdown().await;
    }
}

async fn gauge_shows_the_holder_of_each_role<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<S>(1, 1);
    let any = ([127, 0, 0, 1], 0).into();
    let node = builder.http(HttpConfig::at(any)).build().await;
    let node = node.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let (held, free) = (node.role("orders/primary"), node.role("users/primary"));
    held.create(Placement::Voter).await.expect("a quorum");
    wait_for_status(&node, |_| held.holder()).await;
    // The leader grants no role during a pause.
    let paused = node.pause_placement(Duration::from_mins(10)).await;
    paused.expect("a quorum");
    free.create(Placement::Voter).await.expect("a quorum");
    let (_, text) = get::<S>(node.http_addr().expect("it has one"), "/metrics").await;
    for (role, holder) in [("orders/primary", 1), ("users/primary", 0)] {
        let sample = format!("\nquorate_failover_role_holder{{role=\"{role}\"}} {holder}\n");
        assert!(text.contains(&sample), "{sample} in {text}");
    }
    node.shutdown().await;
}

/// 10 000 clients send half a request and wait; the last 300 stay connected. One more client sends
/// headers that exceed the limit.
async fn slow_clients_do_not_block_the_endpoints<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<S>(1, 1);
    let any = ([127, 0, 0, 1], 0).into();
    let node = builder.http(HttpConfig::at(any)).build().await;
    let node = node.expect("a node");
    node.start().await.expect("it starts");
    let at = node.http_addr().expect("it has one");
    let term = wait_for_status(&node, |status| status.leader.map(|_| status.term)).await;
    let mut slow = VecDeque::new();
    for _ in 0..10_000 {
        let mut stream = TcpStream::connect(at).expect("it accepts");
        // The server may have closed this connection already.
        let _gone = stream.write_all(b"GET /livez HTTP/1.1\r\nHost:");
        slow.push_back(stream);
        if slow.len() > 300 {
            slow.pop_front();
        }
    }
    assert_eq!(get::<S>(at, "/livez").await.0, 200);
    let endless = format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(16 * 1024));
    let refused = exchange::<S>(at, endless.into_bytes()).await;
    assert!(refused.starts_with("HTTP/1.1 431 "), "{refused}");
    let unmoved = wait_for_status(&node, |status| status.leader.map(|_| status.term)).await;
    assert_eq!(unmoved, term, "the cluster has noticed nothing");
    let barrier = node.propose(Command::Barrier).await;
    let barrier = barrier.expect("the node still commits");
    barrier.outcome.expect("it is done");
    node.shutdown().await;
}

on_both_runtimes!(
    endpoints_follow_the_leader,
    removed_node_is_not_ready_until_it_is_added_again,
    concurrent_requests_for_pages_over_tls_are_all_answered,
    more_than_thirty_metrics_are_exported_by_name,
    gauge_shows_the_holder_of_each_role,
    slow_clients_do_not_block_the_endpoints,
);
