//! The flight recorder, through the public API: real nodes write recordings, which are replayed.

use std::assert_matches;
use std::path::PathBuf;

use quorate_runtime::core::recording::{End, Tail};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{Recording, StartError, recordings, replay_file};
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{TestCluster, leader, members, wait_for_status, with_timeout};
use quorate_tokio::control::{Command, Effect, Outcome, Refused};
use quorate_tokio::id::{RoleName, Term};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{NodeId, Placement, Status};

type Manager<S> = quorate_runtime::ClusterNetworkManager<S>;

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

fn directory(test_cluster: &TestCluster, node: u64) -> PathBuf {
    test_cluster.home(node).join("recordings")
}

/// A recorded node, started and joined through the first one.
async fn recorded<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    seeds: &[std::net::SocketAddr],
) -> Manager<S> {
    let builder = test_cluster
        .node::<S>(node, 3)
        .role(primary(), Placement::Leader)
        .record(Recording::new(directory(test_cluster, node)));
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if !seeds.is_empty() {
        let joined =
            with_timeout(&S::default(), "join", manager.join_cluster(seeds.to_vec())).await;
        joined.expect("a member answered");
    }
    manager
}

/// Writes a register under the epoch of the role's holder, which must not be `not`.
async fn write<S: Runtime>(manager: &Manager<S>, not: Option<NodeId>, value: &str) -> Outcome {
    let mut events = manager.subscribe_to_events();
    let written = async {
        loop {
            if let Some(state) = manager.role(primary()).state()
                && let Some(holder) = state.holder
                && Some(holder.node) != not
            {
                let command = Command::Write {
                    role: primary(),
                    epoch: state.epoch,
                    key: "city".into(),
                    value: value.as_bytes().to_vec().into(),
                };
                let outcome = manager.propose(command).await.expect("applied").outcome;
                // After a restart the role may be granted again before the write is applied.
                if !matches!(outcome, Err(Refused::StaleEpoch { .. })) {
                    return outcome;
                }
            }
            let _anything = events.next().await;
        }
    };
    with_timeout(&S::default(), "write", written).await
}

/// A replayed boot.
#[derive(Debug)]
struct Replayed {
    steps: u64,
    tail: Tail,
    /// The terms the node was in, in order.
    terms: Vec<Term>,
    /// The statuses that the host could read, in order.
    statuses: Vec<Status>,
    /// The values the register had, in order.
    values: Vec<String>,
    boot: u64,
}

fn replay(file: &std::path::Path) -> Replayed {
    let (mut terms, mut values) = (Vec::new(), Vec::<String>::new());
    let (mut statuses, mut boot) = (Vec::new(), 0);
    let replayed = replay_file(file, |_, _, _, node| {
        let view = node.view();
        terms.push(view.status().term);
        boot = view.me().boot;
        if let Some(register) = view.control().state().register("city") {
            values.push(String::from_utf8_lossy(&register.value).into_owned());
        }
        statuses.push(view.status());
    });
    let replayed = replayed.expect("it is replayed");
    terms.dedup();
    values.dedup();
    Replayed {
        steps: replayed.steps,
        tail: replayed.tail,
        terms,
        statuses,
        values,
        boot,
    }
}

fn only_recording(test_cluster: &TestCluster, node: u64) -> PathBuf {
    let mut files = recordings(&directory(test_cluster, node)).expect("readable");
    assert_eq!(files.len(), 1, "one boot, one recording");
    files.remove(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn recordings_of_a_leader_failure_are_replayed() {
    let temporary = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(temporary.path());
    let first = recorded::<TokioRuntime>(&test_cluster, 1, &[]).await;
    let seed = [first.local_addr().expect("it listens")];
    let second = recorded::<TokioRuntime>(&test_cluster, 2, &seed).await;
    let third = recorded::<TokioRuntime>(&test_cluster, 3, &seed).await;
    let mut all = vec![first, second, third];
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    let written = write(&all[0], None, "Utrecht").await;
    assert_eq!(written, Ok(Effect::Written { version: 1 }));
    let old = leader(&all[0]).await;
    let before = all[0].status().await.expect("it runs").term;
    let position = all.iter().position(|manager| manager.me().node == old);
    let lost = all.remove(position.expect("it is one of them"));
    let as_leader = lost.status().await.expect("it runs");
    lost.shutdown().await;
    for manager in &all {
        wait_for_status(manager, |status| status.leader.filter(|node| *node != old)).await;
    }
    let written = write(&all[0], Some(old), "Delft").await;
    assert_eq!(written, Ok(Effect::Written { version: 2 }));
    let mut statuses = Vec::new();
    for manager in &all {
        let barrier = manager.propose(Command::Barrier);
        let barrier = with_timeout(&TokioRuntime::default(), "barrier", barrier).await;
        let barrier = barrier.expect("applied");
        barrier.outcome.expect("it is done");
    }
    for manager in &all {
        statuses.push((manager.me().node, manager.status().await.expect("it runs")));
        manager.shutdown().await;
    }

    for (node, status) in statuses {
        let replayed = replay(&only_recording(&test_cluster, node.0));
        assert_eq!(replayed.tail, Tail::Ended(End::Stopped));
        assert!(replayed.steps > 20, "{} steps", replayed.steps);
        assert!(
            replayed.statuses.contains(&status),
            "read then, there again"
        );
        assert_eq!(replayed.values, ["Utrecht", "Delft"]);
        assert!(replayed.terms.is_sorted(), "{:?}", replayed.terms);
        let last = replayed.terms.last().copied().expect("there are steps");
        assert!(
            replayed.terms.contains(&before) && last > before,
            "{replayed:?}"
        );
    }
    let replayed = replay(&only_recording(&test_cluster, old.0));
    assert_eq!(replayed.tail, Tail::Ended(End::Stopped));
    assert!(replayed.statuses.contains(&as_leader));
    assert_eq!(replayed.values, ["Utrecht"], "it never saw the other");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_boot_of_a_node_has_its_own_recording() {
    let temporary = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(temporary.path());
    std::fs::create_dir_all(test_cluster.home(1)).expect("made");
    let text = "[recorder]\ndirectory = \"recordings\"\nrecordings_max = 2\n";
    std::fs::write(test_cluster.home(1).join("quorate.toml"), text).expect("written");
    for (version, value) in (1..=3).zip(["Delft", "Gouda", "Leiden"]) {
        let builder = test_cluster
            .node::<SmolRuntime>(1, 1)
            .role(primary(), Placement::Leader);
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        let written = write(&node, None, value).await;
        assert_eq!(written, Ok(Effect::Written { version }));
        node.shutdown().await;
    }
    let files = recordings(&directory(&test_cluster, 1)).expect("readable");
    let boots: Vec<Replayed> = files.iter().map(|file| replay(file)).collect();
    assert_eq!(boots.len(), 2, "the oldest is deleted");
    assert!(boots[0].boot < boots[1].boot);
    // A boot begins with the log of those before it, and replays that too.
    assert_eq!(boots[0].values, ["Delft", "Gouda"]);
    assert_eq!(boots[1].values, ["Gouda", "Leiden"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_recording_ends_and_the_node_keeps_running() {
    let temporary = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(temporary.path());
    let recording = Recording {
        bytes_max: 64 * 1024,
        ..Recording::new(directory(&test_cluster, 1))
    };
    let builder = test_cluster
        .node::<TokioRuntime>(1, 1)
        .role(primary(), Placement::Leader)
        .record(recording);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    assert_eq!(node.get_all_metrics().recording, 1);
    let value = "x".repeat(4096);
    for version in 1..=40 {
        let written = write(&node, None, &value).await;
        assert_eq!(written, Ok(Effect::Written { version }));
    }
    wait_for_status(&node, |_| {
        (node.get_all_metrics().recording == 0).then_some(())
    })
    .await;
    let status = node.status().await.expect("it runs");
    node.shutdown().await;
    let file = only_recording(&test_cluster, 1);
    let len = std::fs::metadata(&file).expect("it exists").len();
    assert!(len <= 64 * 1024, "{len} bytes");
    let replayed = replay(&file);
    assert_eq!(replayed.tail, Tail::Ended(End::Full));
    assert_eq!(replayed.values, [value]);
    assert!(!replayed.statuses.contains(&status), "no longer recorded");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_runs_without_a_recording_when_it_cannot_record() {
    let temporary = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(temporary.path());
    let blocked = temporary.path().join("a-file");
    std::fs::write(&blocked, "not a directory").expect("written");
    let builder = test_cluster
        .node::<TokioRuntime>(1, 1)
        .role(primary(), Placement::Leader)
        .record(Recording::new(&blocked));
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let written = write(&node, None, "Delft").await;
    assert_eq!(written, Ok(Effect::Written { version: 1 }));
    wait_for_status(&node, |_| {
        (node.get_all_metrics().recording == 0).then_some(())
    })
    .await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_recorder_limits_are_rejected_before_the_start() {
    let temporary = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(temporary.path());
    let recording = Recording {
        bytes_max: 1,
        recordings_max: 0,
        ..Recording::new(directory(&test_cluster, 1))
    };
    let builder = test_cluster.node::<TokioRuntime>(1, 1).record(recording);
    let error = builder.build().await.expect_err("refused");
    assert_matches!(error, StartError::Config(_));
    let text = error.to_string();
    for key in ["recorder.bytes_max", "recorder.recordings_max"] {
        assert!(text.contains(key), "{key} not in {text}");
    }
}
