//! A process runs out of file descriptors: its node waits for a free one, and then continues.
//!
//! The limit applies to a whole process, so each test reruns itself in a child process.
#![cfg(unix)]

use std::env;
use std::fs::File;
use std::time::Duration;

use quorate_runtime::control::Command;
use quorate_runtime::id::Lsn;
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{Disk, FileDisk, Segment, Write};
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{TestCluster, leader, with_timeout};
use quorate_tokio::runtime::TokioRuntime;

const LIMITED: &str = "QUORATE_TEST_LIMITED";

/// Reruns `test` in a child process with a low limit of open files, and returns true. In the child
/// process it does nothing and returns false.
fn run_limited(test: &str) -> bool {
    if env::var_os(LIMITED).is_some() {
        return false;
    }
    let program = env::current_exe().expect("a path");
    let status = std::process::Command::new("sh")
        .args(["-c", "ulimit -n 100 && exec \"$@\"", "sh"])
        .arg(program)
        .args(["--exact", test, "--nocapture"])
        .env(LIMITED, "1")
        .status();
    assert!(status.expect("a shell").success());
    true
}

/// Opens files until the process has no descriptor left.
fn take_all() -> Vec<File> {
    std::iter::from_fn(|| File::open("/dev/null").ok()).collect()
}

async fn node_survives_without_descriptors<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.node::<S>(1, 1);
    // Every few entries a snapshot begins a segment.
    let node = node.configure(|config| config.raft.snapshot_bytes = 256);
    let node = node.build().await.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let taken = take_all();
    for _ in 0..100 {
        let proposed = node.propose(Command::Barrier).await;
        let applied = proposed.expect("the node keeps running");
        applied.outcome.expect("it is done");
    }
    drop(taken);
    node.shutdown().await;
}

async fn first_segment_waits_for_a_descriptor<S: Runtime>() {
    let (runtime, directory) = (S::default(), tempfile::tempdir().expect("a directory"));
    let mut log = FileDisk::new(runtime.clone(), directory.path().to_owned());
    assert_eq!(log.load().await.expect("a directory"), []);
    let taken = take_all();
    let segment = Segment {
        first: Lsn(1),
        bytes: b"records".to_vec(),
    };
    let mut write = log.write(Write::Begin {
        first: segment.first,
        bytes: segment.bytes.clone(),
    });
    let stuck = runtime.within(Duration::from_millis(300), &mut write).await;
    assert!(stuck.is_none(), "{stuck:?}");
    drop(taken);
    let written = with_timeout(&runtime, "the write", write).await;
    written.expect("nothing had failed");
    let mut all = log.load().await.expect("readable");
    all[0].bytes.truncate(segment.bytes.len());
    assert_eq!(all, [segment]);
}

#[tokio::test(flavor = "multi_thread")]
async fn on_tokio() {
    if !run_limited("on_tokio") {
        node_survives_without_descriptors::<TokioRuntime>().await;
        first_segment_waits_for_a_descriptor::<TokioRuntime>().await;
    }
}

#[tokio::test]
async fn on_smol() {
    if !run_limited("on_smol") {
        node_survives_without_descriptors::<SmolRuntime>().await;
        first_segment_waits_for_a_descriptor::<SmolRuntime>().await;
    }
}
