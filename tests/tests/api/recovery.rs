//! A cluster recovers from the permanent loss of a majority of its voters, from one survivor or
//! from a backup. Nodes from before the recovery are refused until they are rebuilt.

use std::assert_matches;
use std::collections::BTreeMap;
use std::fs;

use quorate_runtime::control::{self, Effect};
use quorate_runtime::core::durable::segments::Segment;
use quorate_runtime::id::{Epoch, Lsn, RoleName};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Backup, Client, ClusterEvent, ClusterNetworkManager, DiskError, Entry, NodeId, PeerRefusal,
    Placement, StartError, StateMachine,
};
use quorate_tests::cluster::{CLUSTER, TestCluster, event, wait_for_status, with_timeout};
use serde::{Deserialize, Serialize};

type Node<S> = ClusterNetworkManager<S>;

on_both_runtimes!(
    cluster_recovers_from_the_most_advanced_survivor,
    cluster_is_restored_from_a_backup,
    damage_to_a_restored_log_is_not_taken_for_a_torn_write,
    removed_survivor_stays_a_voter,
    empty_node_follows_a_survivor_that_is_no_initial_voter,
    log_of_an_earlier_bootstrap_is_refused_and_kept,
);

/// A replicated state of the host.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Stock(BTreeMap<String, u64>);

impl StateMachine for Stock {
    type Command = (String, u64);
    type Reply = u64;

    fn apply(&mut self, entry: Entry<Self::Command>) -> u64 {
        let (item, count) = entry.command;
        let held = self.0.entry(item).or_default();
        *held += count;
        *held
    }
}

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

async fn started<S: Runtime>(
    cluster: &TestCluster,
    node: u64,
    voters: u64,
    seed: Option<&Node<S>>,
) -> Node<S> {
    let builder = cluster.node::<S>(node, voters);
    let builder = builder.role(primary(), Placement::Leader);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if let Some(seed) = seed {
        let seeds = vec![seed.local_addr().expect("it listens")];
        let joined = manager.join_cluster(seeds);
        let joined = with_timeout(&S::default(), "join", joined).await;
        joined.expect("a member answered");
    }
    manager
}

/// Writes as the holder of the role, and returns its epoch.
async fn write<S: Runtime>(node: &Node<S>, value: &[u8]) -> Epoch {
    let mut events = node.subscribe_to_events();
    let written = async {
        loop {
            let state = node.role(primary()).state();
            let epoch = state.map_or_default(|state| state.epoch);
            let command = control::Command::Write {
                role: primary(),
                epoch,
                key: "key".into(),
                value: value.to_vec().into(),
            };
            let applied = node.propose(command).await.expect("decided");
            if let Ok(Effect::Written { .. }) = applied.outcome {
                return epoch;
            }
            let _anything = events.next().await;
        }
    };
    with_timeout(&S::default(), "a write", written).await
}

/// Reads the register linearizably, and retries until there is a leader.
async fn read<S: Runtime>(node: &Node<S>) -> Vec<u8> {
    let mut events = node.subscribe_to_events();
    let read = async {
        loop {
            if let Ok(Some(register)) = node.read_latest("key").await {
                return register.value.to_vec();
            }
            let _anything = events.next().await;
        }
    };
    with_timeout(&S::default(), "a read", read).await
}

async fn cluster_recovers_from_the_most_advanced_survivor<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = started::<S>(&cluster, 1, 3, None).await;
    let two = started(&cluster, 2, 3, Some(&one)).await;
    let three = started(&cluster, 3, 3, Some(&one)).await;
    write(&one, b"early").await;
    // n2 misses the last write. Then n1 is lost.
    two.shutdown().await;
    let old_epoch = write(&three, b"late").await;
    let builder = || cluster.node::<S>(3, 3);
    assert_matches!(
        builder().examine().await,
        Err(StartError::Disk(DiskError::InUse { .. })),
        "it runs"
    );
    for node in [one, three] {
        node.shutdown().await;
    }
    let behind = cluster.node::<S>(2, 3).examine().await.expect("a log");
    let best = builder().examine().await.expect("a log");
    assert!(best.progress() > behind.progress());
    let recovered = builder().recover().await.expect("it is stopped");
    assert_eq!(recovered, best);
    let three = started::<S>(&cluster, 3, 3, None).await;
    assert_eq!(read(&three).await, b"late");
    let epoch = write(&three, b"after").await;
    assert!(epoch.0 > old_epoch.0 + 1_000_000, "above all that are lost");

    // n2 returns with its log from before the recovery, and is refused.
    let two = started::<S>(&cluster, 2, 3, None).await;
    let (mut events, mut its_events) = (three.subscribe_to_events(), two.subscribe_to_events());
    let (seed, joining) = (three.local_addr().expect("it listens"), two.clone());
    S::default().spawn(async move { drop(joining.join_cluster(vec![seed]).await) });
    event::<S, _>(&mut events, "a refusal", |event| {
        let ClusterEvent::PeerRefused { reason, .. } = event else {
            return None;
        };
        matches!(reason, PeerRefusal::WrongGeneration { ours, theirs } if ours > theirs)
            .then_some(())
    })
    .await;
    event::<S, _>(&mut its_events, "its own refusal", |event| {
        matches!(event, ClusterEvent::PeerRefused { .. }).then_some(())
    })
    .await;
    let (old, new) = (two.health_check().await, three.health_check().await);
    assert!(old.to_string().contains("a log from before"), "{old}");
    assert!(!new.to_string().contains("a log from before"), "{new}");
    let joined = three.join_cluster(Vec::from_iter(two.local_addr())).await;
    assert_eq!(joined, Ok(()), "the survivor needs no other node");
    two.shutdown().await;
    drop(two);
    fs::remove_dir_all(cluster.home(2).join("data")).expect("it was there");
    let two = started(&cluster, 2, 3, Some(&three)).await;
    assert_eq!(read(&two).await, b"after");

    // A restart belongs to the same generation.
    three.shutdown().await;
    drop(three);
    let three = started(&cluster, 3, 3, Some(&two)).await;
    write(&three, b"again").await;
    assert_eq!(read(&two).await, b"again");
    for node in [two, three] {
        node.shutdown().await;
    }
}

async fn log_of_an_earlier_bootstrap_is_refused_and_kept<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = started::<S>(&cluster, 1, 1, None).await;
    let two = started(&cluster, 2, 1, Some(&one)).await;
    write(&one, b"first").await;
    assert_eq!(read(&two).await, b"first");
    for node in [two, one] {
        node.shutdown().await;
    }
    // The only initial voter loses its disk, and bootstraps again.
    fs::remove_dir_all(cluster.home(1).join("data")).expect("it was there");
    let one = started::<S>(&cluster, 1, 1, None).await;
    write(&one, b"second").await;

    let mut events = one.subscribe_to_events();
    let two = started::<S>(&cluster, 2, 1, None).await;
    let (seed, joining) = (one.local_addr().expect("it listens"), two.clone());
    S::default().spawn(async move { drop(joining.join_cluster(vec![seed]).await) });
    event::<S, _>(&mut events, "a refusal", |event| {
        let ClusterEvent::PeerRefused { reason, .. } = event else {
            return None;
        };
        matches!(reason, PeerRefusal::WrongBootstrap { .. }).then_some(())
    })
    .await;
    assert_eq!(read(&one).await, b"second");
    for node in [two, one] {
        node.shutdown().await;
    }

    let recovered = cluster.node::<S>(2, 1).recover().await;
    recovered.expect("it is stopped");
    let two = started::<S>(&cluster, 2, 1, None).await;
    assert_eq!(read(&two).await, b"first");
    two.shutdown().await;
}

async fn backup_of<S: Runtime>(cluster: &TestCluster, node: &Node<S>) -> Backup {
    let name = format!("operator-anna.{CLUSTER}.quorate");
    let operator = cluster.authority.certificates_for(&[name]).identity();
    let address = node.local_addr().expect("it listens");
    let client = Client::<S>::connect(&operator, [address]).await;
    let client = client.expect("it is let in");
    let backup = client.backup();
    let backup = with_timeout(&S::default(), "a backup", backup).await;
    let backup = backup.expect("it may").encode();
    Backup::decode(&backup).expect("it is whole")
}

async fn cluster_is_restored_from_a_backup<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = started::<S>(&cluster, 1, 1, None).await;
    let stock = one.replicated::<Stock>("stock").await.expect("it runs");
    let added = stock.apply(("apples".into(), 3));
    let added = with_timeout(&S::default(), "a command", added).await;
    assert_eq!(added, Ok(3));
    write(&one, b"value").await;
    let backup = backup_of(&cluster, &one).await;
    one.shutdown().await;
    let refused = cluster.node::<S>(1, 1).restore(&backup).await;
    let in_the_way = matches!(refused, Err(StartError::Disk(DiskError::InTheWay { .. })));
    assert!(in_the_way, "{refused:?}");

    let no_file = cluster.home(7).join("data/quorate-next");
    fs::create_dir_all(&no_file).expect("there is room");
    let failing = cluster.node::<S>(7, 1).restore(&backup);
    let failed = with_timeout(&S::default(), "a restore without a file", failing).await;
    let says_why = matches!(failed, Err(StartError::Disk(DiskError::Io { .. })));
    assert!(says_why, "{failed:?}");
    fs::remove_dir(no_file).expect("it is empty");

    let other = cluster.node::<S>(7, 1).restore(&backup).await;
    other.expect("it has no log");
    let eight = cluster.node::<S>(8, 1);
    let refused = eight.data_dir(cluster.home(7).join("data")).examine().await;
    let is_of_seven = matches!(refused, Err(StartError::Disk(DiskError::WrongOwner { .. })));
    assert!(is_of_seven, "{refused:?}");
    let seven = started::<S>(&cluster, 7, 1, None).await;
    let voters = wait_for_status(&seven, |status| {
        status.leader.map(|_| status.voters.clone())
    });
    assert!(voters.await.is_only(NodeId(7)));
    assert_eq!(read(&seven).await, b"value");
    let stock = seven.replicated::<Stock>("stock").await.expect("it runs");
    let added = stock.apply(("apples".into(), 4));
    let added = with_timeout(&S::default(), "a command", added).await;
    assert_eq!(added, Ok(7));
    seven.shutdown().await;
}

async fn damage_to_a_restored_log_is_not_taken_for_a_torn_write<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = started::<S>(&cluster, 1, 1, None).await;
    write(&one, &[7; 3000]).await;
    let backup = backup_of(&cluster, &one).await;
    one.shutdown().await;
    let restored = cluster.node::<S>(7, 1).restore(&backup).await;
    restored.expect("it has no log");

    let data = cluster.home(7).join("data");
    let segment = data.join(Segment::name(Lsn(1)));
    let mut with_hole = fs::read(&segment).expect("it is there");
    let mut cut = with_hole.clone();
    cut.truncate(cut.iter().rposition(|it| *it != 0).expect("records"));
    with_hole[512..1024].fill(0);
    for bytes in [with_hole, cut, Vec::new()] {
        fs::write(&segment, bytes).expect("there is room");
        let refused = cluster.node::<S>(7, 1).examine().await;
        let is_corrupt = matches!(refused, Err(StartError::Disk(DiskError::Corrupt { .. })));
        assert!(is_corrupt, "{refused:?}");
    }
    fs::write(data.join("quorate.owner"), "").expect("there is room");
    let refused = cluster.node::<S>(7, 1).examine().await;
    let refused = refused.expect_err("it has no owner").to_string();
    assert!(refused.contains("quorate.owner is damaged"), "{refused}");
}

async fn removed_survivor_stays_a_voter<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = started::<S>(&cluster, 1, 1, None).await;
    write(&one, b"value").await;
    one.remove_node(NodeId(1)).await.expect("decided");
    one.shutdown().await;
    let stopped = cluster.node::<S>(1, 1);
    stopped.recover().await.expect("it has a log");
    let one = started::<S>(&cluster, 1, 1, None).await;
    let two = started(&cluster, 2, 1, Some(&one)).await;
    let _three = started(&cluster, 3, 1, Some(&two)).await;
    wait_for_status(&two, |it| (it.voters.now().len() == 3).then_some(())).await;
}

async fn empty_node_follows_a_survivor_that_is_no_initial_voter<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = started::<S>(&cluster, 1, 1, None).await;
    let seven = started(&cluster, 7, 1, Some(&one)).await;
    write(&one, b"value").await;
    read(&seven).await;
    for node in [seven, one] {
        node.shutdown().await;
    }
    let stopped = cluster.node::<S>(7, 1);
    stopped.recover().await.expect("it has a log");
    let seven = started::<S>(&cluster, 7, 1, None).await;
    // Without `voters`, as the runbook says.
    let two = started::<S>(&cluster, 2, 0, None).await;
    let address = two.local_addr().expect("it listens");
    seven.add_node(NodeId(2), address).await.expect("a member");
    assert_eq!(read(&two).await, b"value");
}
