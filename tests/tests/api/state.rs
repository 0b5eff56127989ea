//! Gossiped node state, quorum status, metrics, and slow watchers.

use std::assert_matches;

use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    ClusterEvent, ClusterNetworkManager, Error, PartitionStatus, Refusal, Shortfall, StateChange,
    StateRefused,
};
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{TestCluster, event, leader, members, wait_for_status, with_timeout};
use quorate_tokio::NodeId;
use quorate_tokio::runtime::TokioRuntime;

async fn member<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    seeds: &[std::net::SocketAddr],
) -> ClusterNetworkManager<S> {
    let builder = test_cluster
        .node::<S>(node, 3)
        .configure(|config| config.quorum.nodes_min = 3);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if !seeds.is_empty() {
        let joined =
            with_timeout(&S::default(), "join", manager.join_cluster(seeds.to_vec())).await;
        joined.expect("a member answered");
    }
    manager
}

async fn three<S: Runtime>(test_cluster: &TestCluster) -> [ClusterNetworkManager<S>; 3] {
    let first = member::<S>(test_cluster, 1, &[]).await;
    let seed = [first.local_addr().expect("it listens")];
    let all = [
        first,
        member(test_cluster, 2, &seed).await,
        member(test_cluster, 3, &seed).await,
    ];
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    all
}

/// A write of one node is watched and read on another, a deletion too; a dead node's state is still
/// there, marked.
async fn state_is_shared<S: Runtime>(runtime: S) {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path()).with_stable_leader();
    let [one, two, three] = three::<S>(&test_cluster).await;
    let mut watch = two.watch_state("load/");
    let version = one
        .set_state("load/class", "high")
        .await
        .expect("within bounds");
    one.set_state("zone", "eu-1").await.expect("within bounds");
    let change = with_timeout(&runtime, "the write is seen", watch.next())
        .await
        .expect("it runs");
    let owner = one.me();
    let key = "load/class".to_owned();
    let written = StateChange::Changed {
        owner,
        key: key.clone(),
        version,
        value: Some(b"high".to_vec().into()),
    };
    assert_eq!(change, Ok(written));
    let read = two.state("load/").await.expect("it runs");
    assert_eq!(read.len(), 1);
    assert_eq!(
        (read[0].owner, &*read[0].value, read[0].is_live),
        (owner, &b"high"[..], true)
    );
    assert!(one.delete_state(&key).await.expect("it runs"));
    assert!(
        !one.delete_state(&key).await.expect("it runs"),
        "none is left"
    );
    let change = with_timeout(&runtime, "the deletion is seen", watch.next())
        .await
        .expect("it runs");
    assert_matches!(change, Ok(StateChange::Changed { value: None, .. }));

    let refused = one.set_state("quorate/mine", "x").await;
    let reserved = Refusal::State(StateRefused::Reserved);
    assert_matches!(refused, Err(Error::Refused(refusal)) if refusal == reserved);

    wait_for_status(&two, |status| status.has_quorum.then_some(())).await;
    let quorum = two.quorum().await.expect("it runs");
    assert!(
        quorum.has_quorum && quorum.shortfalls.is_empty(),
        "{quorum:?}"
    );
    assert_eq!(
        two.partition_status().await.expect("it runs"),
        PartitionStatus::Whole
    );
    let metrics = two.get_all_metrics().node;
    assert!(metrics.get("ping_count").is_some() && metrics.get("state_bytes") > Some(0));

    let mut events = two.subscribe_to_events();
    three
        .set_state("zone", "eu-3")
        .await
        .expect("within bounds");
    event::<S, ()>(&mut events, "the last word of node 3", |event| {
        matches!(event, ClusterEvent::StateChanged { owner, .. } if owner.node == NodeId(3))
            .then_some(())
    })
    .await;
    three.shutdown().await;
    event::<S, ()>(&mut events, "node 3 is dead", |event| {
        matches!(event, ClusterEvent::Died { peer, .. } if peer.node == NodeId(3)).then_some(())
    })
    .await;
    let left = two.state_of(NodeId(3)).await.expect("it runs");
    assert_eq!((left.len(), left[0].is_live), (1, false));
    let quorum = two.quorum().await.expect("it runs");
    let missing = Shortfall::Nodes { live: 2, needed: 3 };
    assert_eq!(
        (quorum.has_quorum, quorum.shortfalls),
        (false, vec![missing])
    );
    one.shutdown().await;
    two.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_shared_on_tokio() {
    state_is_shared(TokioRuntime::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_is_shared_on_smol() {
    state_is_shared(SmolRuntime::default()).await;
}

/// A watcher that does not read misses changes, learns how many, and blocks no writer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_watcher_learns_how_many_changes_it_missed() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let alone = test_cluster.started::<TokioRuntime>(1, 1).await;
    let mut watch = alone.watch_state("");
    for turn in 0..3_000_u32 {
        alone
            .set_state("turn", turn.to_le_bytes())
            .await
            .expect("the write waits for no watcher");
    }
    let missed = watch
        .next()
        .await
        .expect("it runs")
        .expect_err("it fell behind");
    assert!(missed.count > 1_000, "{missed}");
    let read = alone.state("turn").await.expect("it runs");
    assert_eq!(&*read[0].value, &2_999_u32.to_le_bytes());
    alone.shutdown().await;
    while let Some(rest) = watch.next().await {
        assert!(rest.is_ok(), "only once");
    }
}
