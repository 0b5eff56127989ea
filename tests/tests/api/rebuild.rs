//! A voter whose log is damaged or lost is rebuilt from its peers, on real disks and connections.

use std::assert_matches;
use std::fs;

use quorate_tests::cluster::{
    POLL_INTERVAL, TestCluster, leader, members, wait_for_status, with_timeout,
};
use quorate_tokio::control::{Command, Effect};
use quorate_tokio::core::node;
use quorate_tokio::core::raft::Role;
use quorate_tokio::id::RoleName;
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{
    Builder, Client, ClusterNetworkManager, DiskError, NodeId, Placement, QUARANTINE_PREFIX,
    StartError, Status, Waiting,
};

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

fn builder(test_cluster: &TestCluster, node: u64) -> Builder {
    let builder = test_cluster
        .node(node, 3)
        .role(primary(), Placement::Leader);
    builder.configure(|config| config.raft.snapshot_bytes = 2_000)
}

async fn started(
    test_cluster: &TestCluster,
    node: u64,
    seed: Option<&ClusterNetworkManager>,
) -> ClusterNetworkManager {
    let manager = builder(test_cluster, node).build().await.expect("a node");
    manager.start().await.expect("it starts");
    if let Some(seed) = seed {
        let seed = seed.local_addr().expect("it listens");
        manager.join_cluster(vec![seed]).await.expect("joined");
    }
    manager
}

/// Writes a register `times` times under the role's current epoch.
async fn write(node: &ClusterNetworkManager, times: u64) {
    let mut events = node.subscribe_to_events();
    for nth in 0..times {
        let written = async {
            loop {
                let state = node.role(primary()).state();
                let epoch = state.map_or_default(|state| state.epoch);
                let (key, value) = ("key".into(), nth.to_le_bytes().to_vec().into());
                let role = primary();
                let command = Command::Write {
                    role,
                    epoch,
                    key,
                    value,
                };
                let applied = node.propose(command).await.expect("decided");
                if let Ok(Effect::Written { .. }) = applied.outcome {
                    return;
                }
                let _anything = events.next().await;
            }
        };
        with_timeout(&TokioRuntime::default(), "a write", written).await;
    }
}

/// Waits until the node is a voter, and the change that promoted it is complete.
async fn wait_for_vote(node: &ClusterNetworkManager) {
    let votes = |status: &Status| status.role != Role::Learner && !status.voters.is_joint();
    wait_for_status(node, |status| votes(status).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_with_a_damaged_log_refuses_to_start_and_votes_again_once_rebuilt() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = started(&test_cluster, 1, None).await;
    let two = started(&test_cluster, 2, Some(&one)).await;
    let three = started(&test_cluster, 3, Some(&one)).await;
    for node in [&one, &two, &three] {
        members(node, 3).await;
    }
    write(&one, 100).await;
    let old_boot = three.me().boot;
    three.shutdown().await;
    drop(three);

    let whole = builder(&test_cluster, 3).rebuild().await;
    assert_matches!(whole, Err(StartError::Disk(DiskError::Whole { .. })));
    let data = test_cluster.home(3).join("data");
    let segment = segments(&data).into_iter().next().expect("a segment");
    let mut bytes = fs::read(&segment).expect("it is there");
    bytes[26] ^= 0xFF;
    fs::write(&segment, &bytes).expect("there is room");
    let manager: ClusterNetworkManager = builder(&test_cluster, 3).build().await.expect("a node");
    let refused = manager.start().await.expect_err("it is damaged");
    assert_matches!(refused, StartError::Disk(DiskError::Corrupt { .. }));

    builder(&test_cluster, 3).rebuild().await.expect("given up");
    drop(manager);
    let quarantine = data.join(format!("{QUARANTINE_PREFIX}1"));
    let kept = fs::read(quarantine.join(segment.file_name().expect("a name")));
    assert_eq!(kept.expect("it is kept"), bytes);
    let three = started(&test_cluster, 3, Some(&one)).await;
    assert!(three.me().boot > old_boot, "above every boot before");
    wait_for_vote(&three).await;
    assert_eq!(leader(&three).await, leader(&one).await);

    // One more node stops, so the quorum needs the vote of the rebuilt node.
    write(&three, 1).await;
    let (gone, stays) = match leader(&three).await {
        NodeId(1) => (one, two),
        _ => (two, one),
    };
    let lost = gone.me().node;
    gone.shutdown().await;
    let is_another = |leader: NodeId| (leader != lost).then_some(());
    wait_for_status(&three, |status| status.leader.and_then(is_another)).await;
    write(&stays, 3).await;
    three.shutdown().await;
    stays.shutdown().await;
}

/// Stops a node, deletes its data directory, and starts it again.
async fn lose_disk(
    test_cluster: &TestCluster,
    node: ClusterNetworkManager,
    seed: &ClusterNetworkManager,
) -> ClusterNetworkManager {
    let number = node.me().node.0;
    node.shutdown().await;
    drop(node);
    fs::remove_dir_all(test_cluster.home(number).join("data")).expect("it was there");
    // Enough writes that the others compact their logs. None follow during the restart.
    write(seed, 100).await;
    started(test_cluster, number, Some(seed)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_and_learner_with_deleted_data_are_rebuilt_automatically() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = started(&test_cluster, 1, None).await;
    let two = started(&test_cluster, 2, Some(&one)).await;
    let three = started(&test_cluster, 3, Some(&one)).await;
    members(&one, 3).await;
    write(&one, 5).await;

    let two = lose_disk(&test_cluster, two, &one).await;
    wait_for_vote(&two).await;
    write(&two, 1).await;
    // From now on a voter that is away for a second is replaced.
    let learner = started(&test_cluster, 4, Some(&one)).await;
    members(&one, 4).await;
    let learner = lose_disk(&test_cluster, learner, &two).await;
    let decided = one.status().await.expect("it runs").commit;
    let is_caught_up = |status: &Status| status.applied >= decided;
    wait_for_status(&learner, |status| is_caught_up(status).then_some(())).await;
    write(&learner, 1).await;

    // The end of the rebuild is durable: the next start is an ordinary one.
    let boot = two.me().boot;
    two.shutdown().await;
    drop(two);
    let two = started(&test_cluster, 2, None).await;
    let status = two.status().await.expect("it runs");
    assert!(
        status.me.boot > boot && status.waiting.is_none(),
        "{status:?}"
    );
    two.join_cluster(Vec::from_iter(one.local_addr()))
        .await
        .expect("joined");
    write(&two, 1).await;
    for node in [one, two, three, learner] {
        node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_with_deleted_data_stays_out_where_rebuilds_need_consent() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = started(&test_cluster, 1, None).await;
    let two = started(&test_cluster, 2, Some(&one)).await;
    let three = started(&test_cluster, 3, Some(&one)).await;
    write(&one, 5).await;
    three.shutdown().await;
    drop(three);
    fs::remove_dir_all(test_cluster.home(3).join("data")).expect("it was there");

    let no_auto_rebuild = builder(&test_cluster, 3).configure(|config| config.rebuild = false);
    let three = no_auto_rebuild.build().await.expect("a node");
    three.start().await.expect("it starts");
    let seed = one.local_addr().expect("it listens");
    three.join_cluster(vec![seed]).await.expect("joined");
    let stays_out = |status: &Status| status.waiting == Some(Waiting::Consent);
    wait_for_status(&three, |status| stays_out(status).then_some(())).await;
    let health = three.health_check().await.to_string();
    assert!(health.contains("rebuild = true"), "{health}");
    let operator = crate::identities::identity(&test_cluster, "operator-anna");
    let addresses = [three.local_addr().expect("it listens"), seed];
    let client = Client::connect(&operator, addresses).await.expect("let in");
    let reads_elsewhere = async {
        while client.ask(node::Command::ConfirmRead).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    with_timeout(&TokioRuntime::default(), "a read", reads_elsewhere).await;
    three.shutdown().await;
    drop(three);

    builder(&test_cluster, 3)
        .rebuild()
        .await
        .expect("its log is new");
    let three = started(&test_cluster, 3, Some(&one)).await;
    wait_for_vote(&three).await;
    for node in [one, two, three] {
        node.shutdown().await;
    }
}

fn segments(data: &std::path::Path) -> Vec<std::path::PathBuf> {
    let files = fs::read_dir(data).expect("it is there");
    let files = files.map(|file| file.expect("listed").path());
    let mut all: Vec<_> = files
        .filter(|file| file.extension().is_some_and(|it| it == "wal"))
        .collect();
    all.sort();
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn log_on_a_volume_is_refused_after_its_node_was_rebuilt_without_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = started(&test_cluster, 1, None).await;
    let _two = started(&test_cluster, 2, Some(&one)).await;
    let three = started(&test_cluster, 3, Some(&one)).await;
    write(&three, 5).await;
    three.shutdown().await;

    let [data, away, last] = ["data", "away", "n3.boot"].map(|it| test_cluster.home(3).join(it));
    fs::rename(&data, &away).expect("unmounted");
    let rebuilt = started(&test_cluster, 3, Some(&one)).await;
    let boot = rebuilt.me().boot.to_string();
    let has_voted = async {
        while !fs::read_to_string(&last).is_ok_and(|it| it.starts_with(&boot)) {
            write(&one, 1).await;
        }
    };
    with_timeout(&TokioRuntime::default(), "its vote", has_voted).await;
    rebuilt.shutdown().await;

    fs::remove_dir_all(&data).expect("it was there");
    fs::rename(&away, &data).expect("mounted");
    let old = builder(&test_cluster, 3).build().await.expect("a node");
    let refused = old.start().await;
    let is_outdated = matches!(refused, Err(StartError::Disk(DiskError::Outdated { .. })));
    assert!(is_outdated, "{refused:?}");
    let examined = builder(&test_cluster, 3).examine().await;
    assert!(examined.is_err_and(|it| it.to_string().contains("an old copy")));
    let recovered = builder(&test_cluster, 3).recover().await;
    assert!(recovered.is_err_and(|it| it.to_string().contains("an old copy")));

    // A file that cannot be read is not a missing one.
    let aside = last.with_extension("aside");
    fs::rename(&last, &aside).expect("it is there");
    std::os::unix::fs::symlink(&last, &last).expect("a loop");
    let refused = old.start().await;
    let is_unreadable = matches!(refused, Err(StartError::Disk(DiskError::Io { .. })));
    assert!(is_unreadable, "{refused:?}");
    fs::rename(&aside, &last).expect("it is there");

    // The file stays ahead of the clock.
    let ahead = rebuilt.me().boot + 1_000_000_000;
    let text = fs::read_to_string(&last).expect("it is there");
    fs::write(&last, text.replace(&boot, &ahead.to_string())).expect("room");
    let abandoned = builder(&test_cluster, 3).rebuild().await;
    abandoned.expect("the log is outdated");
    let three = started(&test_cluster, 3, Some(&one)).await;
    assert!(three.me().boot > ahead);
    wait_for_vote(&three).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_with_a_remounted_disk_exceeds_the_boot_number_used_without_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = started(&test_cluster, 1, None).await;
    let _two = started(&test_cluster, 2, Some(&one)).await;
    let three = started(&test_cluster, 3, Some(&one)).await;
    write(&three, 5).await;
    three.shutdown().await;

    let [data, away] = ["data", "away"].map(|it| test_cluster.home(3).join(it));
    fs::rename(&data, &away).expect("unmounted");
    let empty = builder(&test_cluster, 3).configure(|it| it.rebuild = false);
    let empty = empty.build().await.expect("a node");
    empty.start().await.expect("it starts");
    empty
        .join_cluster(Vec::from_iter(one.local_addr()))
        .await
        .expect("joined");
    write(&one, 100).await;
    empty.shutdown().await;

    fs::remove_dir_all(&data).expect("it was there");
    fs::rename(&away, &data).expect("mounted");
    let three = started(&test_cluster, 3, Some(&one)).await;
    assert!(three.me().boot > empty.me().boot);
    write(&three, 1).await;
}
