//! The feature level on real disks: raised by hand, and a build that does not know it halts.

use std::assert_matches;

use quorate_tests::cluster::{TestCluster, event, leader};
use quorate_tokio::control::Refused;
use quorate_tokio::core::level::RaiseRefused;
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{ClusterEvent, ClusterNetworkManager, Error, Level, LevelRange, StartError};

const OLD: LevelRange = LevelRange::FIRST;
const NEW: LevelRange = LevelRange::OURS;

async fn of_build(test_cluster: &TestCluster, build: LevelRange) -> ClusterNetworkManager {
    let node = test_cluster
        .node(1, 1)
        .configure(move |it| it.levels = build);
    node.build().await.expect("a node")
}

#[tokio::test(flavor = "multi_thread")]
async fn raised_feature_level_halts_an_older_build() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = of_build(&test_cluster, OLD).await;
    node.start().await.expect("it starts");
    leader(&node).await;
    let refused = Error::NotDecided(Refused::Level(RaiseRefused::Unknown(OLD)));
    assert_eq!(node.raise_level(Level(2)).await, Err(refused));
    node.shutdown().await;

    let node = of_build(&test_cluster, NEW).await;
    let mut events = node.subscribe_to_events();
    node.start().await.expect("it starts");
    leader(&node).await;
    let status = node.status().await.expect("it runs");
    assert_eq!((status.level, status.levels), (Level(1), NEW));
    node.raise_level(Level(2)).await.expect("all know it");
    assert_eq!(node.status().await.expect("it runs").level, Level(2));
    event::<TokioRuntime, _>(&mut events, "the level", |event| {
        matches!(event, ClusterEvent::LevelRaised { level: Level(2) }).then_some(())
    })
    .await;
    node.shutdown().await;

    let node = of_build(&test_cluster, OLD).await;
    let mut events = node.subscribe_to_events();
    // The node applies the entry again once it leads, which may be after `start` has returned.
    let started = node.start().await;
    let reason = event::<TokioRuntime, _>(&mut events, "the halt", |event| {
        let ClusterEvent::Halted { reason } = event else {
            return None;
        };
        Some(reason.clone())
    })
    .await;
    assert!(reason.starts_with("level 2 is in force"), "{reason}");
    assert_matches!(started, Ok(()) | Err(StartError::Halted { .. }));
    assert_matches!(node.status().await, Err(Error::Halted { .. }));
    node.shutdown().await;
}
