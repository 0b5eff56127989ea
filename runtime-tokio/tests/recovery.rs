//! The command `quorate recover`, run as a process on the directories of stopped nodes.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_tests::cluster::{wait_for_status, with_timeout};
use quorate_tokio::core::control;
use quorate_tokio::core::voters::VoterChange;
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{ClusterNetworkManager, NodeId};

/// Returns what the command prints: its output, or its error if it fails.
fn quorate(words: &str, paths: &[impl AsRef<OsStr>]) -> Result<String, String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let output = command.args(words.split(' ')).args(paths).output();
    let output = output.expect("it runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    match output.status.success() {
        true => Ok(text(output.stdout)),
        false => Err(text(output.stderr)),
    }
}

/// Runs the voters n1 to n3 and any further nodes until each has a log. Returns them with their
/// home directories.
async fn cluster<const N: usize>(
    directory: &Path,
    name: &str,
) -> (Vec<ClusterNetworkManager>, [PathBuf; N]) {
    let out = directory.join(name);
    let words = format!("certs new --cluster {name} --nodes {N} --out");
    quorate(&words, &[&out]).expect("certificates");
    let homes = std::array::from_fn(|index| out.join(format!("n{}", index + 1)));
    let mut nodes = Vec::new();
    for home in &homes {
        let config = "voters = [1, 2, 3]\n[voter_management]\ntarget = 0\n";
        std::fs::write(home.join("quorate.toml"), config).expect("written");
        let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home);
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        nodes.push(node);
    }
    let seed = nodes[0].local_addr().expect("it listens");
    for node in &nodes[1..] {
        node.join_cluster(vec![seed]).await.expect("it joins");
    }
    for node in &nodes {
        wait_for_status(node, |status| (status.applied.0 > 0).then_some(())).await;
    }
    (nodes, homes)
}

/// Returns the home directories of three voters that have run and stopped.
async fn stopped_cluster(directory: &Path, name: &str) -> [PathBuf; 3] {
    let (nodes, homes) = cluster(directory, name).await;
    for node in &nodes {
        node.shutdown().await;
    }
    homes
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_accepts_a_majority_that_missed_the_promotion_of_its_best_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let (nodes, [one, two, _, four, five]) = cluster(directory.path(), "prod").await;
    nodes[1].shutdown().await;
    nodes[4].shutdown().await;
    let (add, remove) = ([NodeId(4)].into(), [NodeId(3)].into());
    let swap = control::Command::ChangeVoters(VoterChange { add, remove });
    // The leader refuses until it finds n4 ready.
    let swapped = async {
        while !(nodes[0].propose(swap.clone()).await).is_ok_and(|it| it.outcome.is_ok()) {}
    };
    with_timeout(&TokioRuntime::default(), "the change", swapped).await;
    for node in [&nodes[0], &nodes[3]] {
        wait_for_status(node, |it| (!it.voters.contains(NodeId(3))).then_some(())).await;
    }
    for node in &nodes {
        node.shutdown().await;
    }
    let error = quorate("recover", &[&one, &two]).expect_err("they can elect n1");
    assert!(error.contains("start them"), "{error}");
    for homes in [&[&two, &four][..], &[&two, &four, &five]] {
        let plan = quorate("recover", homes).expect("they can elect nobody");
        assert!(plan.contains("only n4 knows"), "{plan}");
        assert!(plan.contains("n4 has everything"), "{plan}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_reports_a_log_that_ends_within_a_record() {
    let directory = tempfile::tempdir().expect("a directory");
    let [one, ..] = stopped_cluster(directory.path(), "prod").await;
    let plan = || quorate("recover", &[&one]).expect("a plan");
    assert!(!plan().contains("torn"));
    let files = std::fs::read_dir(one.join("data")).expect("it has run");
    let files = files.map(|it| it.expect("a file").path());
    let segments = files.filter(|it| it.extension().is_some_and(|it| it == "wal"));
    let last = segments.max().expect("a segment");
    let mut bytes = std::fs::read(&last).expect("it is readable");
    bytes.extend([1; 10]);
    std::fs::write(last, bytes).expect("it is writable");
    assert!(plan().contains("torn bytes"), "{}", plan());
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_refuses_directories_of_different_clusters_bootstraps_or_generations() {
    let directory = tempfile::tempdir().expect("a directory");
    let [one, two, _] = stopped_cluster(directory.path(), "prod").await;
    let [_, foreign, _] = stopped_cluster(directory.path(), "staging").await;
    let elsewhere = tempfile::tempdir().expect("a directory");
    let [_, same_name, _] = stopped_cluster(elsewhere.path(), "prod").await;
    let refused = |homes: [&PathBuf; 2], says: &[&str]| {
        let error = quorate("recover --yes", &homes).expect_err("it is refused");
        assert!(says.iter().all(|it| error.contains(it)), "{error}");
    };
    refused([&one, &two], &["n1, n2 are a majority"]);
    refused([&one, &foreign], &["cluster prod", "cluster staging"]);
    refused([&one, &same_name], &["bootstrapped twice"]);
    let done = quorate("recover --yes", &[&one]).expect("n1 is no majority");
    assert!(done.contains("delete `voters`"), "{done}");
    // No snapshot refers to a state, so none has to be kept.
    assert!(
        done.contains("files of n1's states on disk (docs"),
        "{done}"
    );
    let again = quorate("recover --yes", &[&one]).expect_err("it is done");
    assert!(again.contains("its files of states on disk"), "{again}");
    assert!(again.contains("n1 was already recovered"), "{again}");
    let advice = ["already recovered", "Start n1, then n2 with"];
    refused([&one, &two], &advice);
    refused([&two, &one], &advice);
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_prefers_a_data_node_to_a_witness_with_an_equal_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let [data, ..] = stopped_cluster(directory.path(), "prod").await;
    // A copy has an equal log, and the two are no majority.
    let witness = directory.path().join("witness");
    let copied = Command::new("cp")
        .arg("-Rp")
        .args([&data, &witness])
        .status();
    assert!(copied.expect("it runs").success());
    std::fs::write(witness.join("quorate.toml"), "witness = true\n").expect("written");
    let warning = "start the node with the newest data first, alone";
    for homes in [[&data, &witness], [&witness, &data]] {
        let plan = quorate("recover", &homes).expect("no majority");
        assert!(!plan.contains(warning), "{plan}");
    }
    let done = quorate("recover --yes", &[&data, &witness]).expect("no majority");
    assert!(
        done.contains(&format!("home {}.", data.display())),
        "{done}"
    );
    let done = quorate("recover --yes", &[&witness]).expect("no majority");
    assert!(done.contains(warning), "{done}");
}
