//! Starting, stopping, and starting again: every failure has a type and says what to do.

use std::assert_matches;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, or, poll_once, zip};
use quorate_runtime::core::recording::{End, Tail};
use quorate_runtime::{Recording, recordings, replay_file};
use quorate_tests::cluster::{
    CLUSTER, TIMEOUT, TestCluster, event, leader, wait_for_status, with_timeout,
};
use quorate_tests::faulty_disk::FaultyDisk;
use quorate_tests::pki::Authority;
use quorate_tokio::control::Command;
use quorate_tokio::id::{ClusterId, Lsn, RoleName};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{
    Abort, ClusterEvent, ClusterNetworkManager, ConfigFileError, Disk, DiskError, Error, FileDisk,
    Identity, IdentityError, LOCK_FILE, MessagePriority, NodeId, Payload, Placement, Segment,
    StartError, TransactionOutcome,
};

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

async fn single_node(test_cluster: &TestCluster) -> Result<ClusterNetworkManager, StartError> {
    let node = test_cluster
        .node(1, 1)
        .role(primary(), Placement::Leader)
        .build()
        .await?;
    node.start().await?;
    leader(&node).await;
    Ok(node)
}

async fn write(node: &ClusterNetworkManager, value: &[u8]) {
    let mut events = node.subscribe_to_events();
    let me = node.me();
    let held = async {
        loop {
            let state = node.role(primary()).state();
            if let Some(state) = state.filter(|state| state.holder == Some(me)) {
                return state;
            }
            let _anything = events.next().await;
        }
    };
    let state = with_timeout(&TokioRuntime::default(), "the role", held).await;
    let command = Command::Write {
        role: primary(),
        epoch: state.epoch,
        key: "key".into(),
        value: Payload::copy_from(value),
    };
    let applied = node.propose(command).await.expect("applied");
    applied.outcome.expect("written");
}

async fn read(node: &ClusterNetworkManager) -> Vec<u8> {
    let barrier = node.propose(Command::Barrier).await.expect("applied");
    barrier.outcome.expect("it is done");
    node.read("key")
        .await
        .expect("it runs")
        .expect("written")
        .value
        .to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_recovers_its_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let mut last = None;
    for start in 1..=3_u64 {
        let node = single_node(&test_cluster).await.expect("it starts");
        let boot = node.me().boot;
        if let Some(last) = last {
            assert!(boot > last);
            assert_eq!(read(&node).await, (start - 1).to_string().as_bytes());
        }
        last = Some(boot);
        write(&node, start.to_string().as_bytes()).await;
        if start == 1 {
            node.shutdown().await;
        } else {
            // Dropping the last handle stops the node as well; its events end when it has.
            let mut events = node.subscribe_to_events();
            drop(node);
            let over = async { while events.next().await.is_some() {} };
            with_timeout(&TokioRuntime::default(), "the end", over).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn torn_log_is_truncated_and_a_damaged_one_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let data = test_cluster.home(1).join("data");
    let log = data.join(Segment::name(Lsn(1)));
    let node = single_node(&test_cluster).await.expect("it starts");
    write(&node, b"kept").await;
    node.shutdown().await;

    // Behind the records are the zeros that were allocated ahead.
    let mut bytes = fs::read(&log).expect("it is there");
    let end = bytes.iter().rposition(|byte| *byte != 0).expect("records");
    bytes[end + 9..end + 30].fill(77);
    fs::write(&log, &bytes).expect("there is room");
    let node = single_node(&test_cluster)
        .await
        .expect("a torn tail is no damage");
    assert_eq!(read(&node).await, b"kept");
    node.shutdown().await;

    let mut bytes = fs::read(&log).expect("it is there");
    bytes[100] ^= 0xFF;
    fs::write(&log, &bytes).expect("there is room");
    let error = single_node(&test_cluster).await.expect_err("it is damaged");
    assert_matches!(&error, StartError::Disk(DiskError::Corrupt { file, corrupt })
        if *file == data && corrupt.segment == Lsn(1));
    let (text, name) = (error.to_string(), Segment::name(Lsn(1)));
    assert!(text.contains(&name) && text.contains("damaged"), "{text}");
    assert_eq!(
        fs::read(&log).expect("it is there"),
        bytes,
        "a damaged log is left as it is"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn log_of_another_node_or_cluster_is_refused_and_left_unchanged() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let data = test_cluster.home(1).join("data");
    let node = single_node(&test_cluster).await.expect("it starts");
    write(&node, b"kept").await;
    node.shutdown().await;
    let contents = || {
        let files = fs::read_dir(&data).expect("it is there");
        let files = files.map(|file| file.expect("listed").path());
        let mut all: Vec<_> = files.map(|file| (fs::read(&file).ok(), file)).collect();
        all.sort();
        all
    };
    let before = contents();
    let builder = |node, cluster| {
        let identity = test_cluster.authority.certificates(node, cluster);
        let builder = test_cluster.node::<TokioRuntime>(node, 1);
        builder.identity(identity.identity()).data_dir(&data)
    };
    for (node, cluster) in [(2, CLUSTER), (1, "staging")] {
        let other = builder(node, cluster).build().await.expect("a node");
        for refused in [
            other.start().await,
            builder(node, cluster).examine().await.map(drop),
            builder(node, cluster).recover().await.map(drop),
            builder(node, cluster).rebuild().await,
        ] {
            let error = refused.expect_err("the log is not its own");
            assert_matches!(error, StartError::Disk(DiskError::WrongOwner { .. }));
            let names = format!("n1.{CLUSTER}.quorate, but this node is n{node}.{cluster}.quorate");
            assert!(error.to_string().contains(&names), "{error}");
        }
    }
    assert!(contents() == before, "a refusal changes nothing");
    let node = single_node(&test_cluster).await.expect("it is the owner");
    assert_eq!(read(&node).await, b"kept");
    node.shutdown().await;

    // A directory without a log goes to the next node that starts in it.
    fs::remove_file(data.join(Segment::name(Lsn(1)))).expect("it was there");
    let two = builder(2, CLUSTER).build().await.expect("a node");
    two.start().await.expect("there is no log");
    two.shutdown().await;
    let error = single_node(&test_cluster).await.expect_err("n2 owns it");
    assert!(error.to_string().contains("the log of n2."), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_locked_by_one_process() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = single_node(&test_cluster).await.expect("it starts");
    let error = single_node(&test_cluster)
        .await
        .expect_err("the log is taken");
    assert_matches!(error, StartError::Disk(DiskError::InUse { .. }));
    node.shutdown().await;
    single_node(&test_cluster)
        .await
        .expect("the log is free again")
        .shutdown()
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn busy_port_is_reported_and_start_can_be_repeated() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound");
    let node = ClusterNetworkManager::builder(address)
        .home(test_cluster.home(1))
        .identity(test_cluster.authority.certificates(1, CLUSTER).identity())
        .voters([NodeId(1)]);
    let node = node.build().await.expect("a node");
    let error = node.start().await.expect_err("the port is taken");
    assert!(error.is_port_in_use(), "{error}");
    assert!(error.to_string().contains(&address.to_string()), "{error}");
    drop(taken);
    node.start().await.expect("the port is free now");
    assert_matches!(node.start().await, Err(StartError::AlreadyStarted));
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_may_be_dropped_and_called_again() {
    // After the first poll, `start` is waiting for the disk, unless the system has held up this
    // thread for so long that the node runs already.
    for _ in 0..20 {
        let directory = tempfile::tempdir().expect("a directory");
        let test_cluster = TestCluster::new(directory.path());
        let node: ClusterNetworkManager = test_cluster.node(1, 1).build().await.expect("a node");
        poll_once(node.start()).await;
        if node.local_addr().is_none() {
            node.start().await.expect("it starts");
            return node.shutdown().await;
        }
        node.shutdown().await;
    }
    panic!("`start` never waited for the disk");
}

#[test]
fn disk_skips_the_work_of_a_dropped_call() {
    let directory = tempfile::tempdir().expect("a directory");
    let log = directory.path().join("log");
    let mut disk = FileDisk::new(TokioRuntime::default(), log.clone());
    // One thread runs the blocking work, in order.
    let mut process = tokio::runtime::Builder::new_current_thread();
    let process = process.max_blocking_threads(1).build().expect("a runtime");
    process.block_on(async {
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        process.spawn_blocking(move || resumed.recv());
        assert!(poll_once(disk.load()).await.is_none());
        drop(resume);
        process.spawn_blocking(|| ()).await.expect("no panic");
        assert!(!log.exists());
        disk.load().await.expect("an empty log");
        assert!(log.exists());
    });
}

#[test]
fn node_does_not_run_when_it_is_stopped_while_it_starts() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let mut process = tokio::runtime::Builder::new_current_thread();
    let process = process.enable_all().max_blocking_threads(1).build();
    process.expect("a runtime").block_on(async {
        let node: ClusterNetworkManager = test_cluster.node(1, 1).build().await.expect("a node");
        let mut start = std::pin::pin!(node.start());
        // The only thread for blocking work is busy, so `start` waits for the disk.
        let (resume, resumed) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || resumed.recv());
        assert!(poll_once(start.as_mut()).await.is_none());
        drop(resume);
        node.shutdown().await;
        assert_matches!(start.await, Err(StartError::Stopped));
        let event = poll_once(node.subscribe_to_events().next()).await;
        let message = poll_once(node.messages().next()).await;
        assert_matches!((event, message), (Some(None), Some(None)));
        assert_eq!(node.status().await, Err(Error::Stopped));
        let sent = node.try_send_message(NodeId(1), "?", MessagePriority::Normal);
        assert_eq!(sent, Err(Error::Stopped));
    });
}

#[test]
fn start_that_is_dropped_after_a_shutdown_unlocks_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let mut process = tokio::runtime::Builder::new_current_thread();
    let process = process.enable_all().max_blocking_threads(1).build();
    process.expect("a runtime").block_on(async {
        let node: ClusterNetworkManager = test_cluster.node(1, 1).build().await.expect("a node");
        let mut start = Box::pin(node.start());
        // One thread runs the blocking work in order, so each poll performs one call of the disk.
        while !test_cluster.home(1).join("data/quorate.lock").exists() {
            let (resume, resumed) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || resumed.recv());
            assert!(poll_once(&mut start).await.is_none());
            drop(resume);
            tokio::task::spawn_blocking(|| ()).await.expect("no panic");
        }
        node.shutdown().await;
        drop(start);
        let next = test_cluster.started::<TokioRuntime>(1, 1).await;
        assert_matches!(node.start().await, Err(StartError::Stopped));
        next.shutdown().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_may_be_called_at_any_time_and_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node: ClusterNetworkManager = test_cluster.node(1, 1).build().await.expect("a node");
    node.shutdown().await;
    assert_eq!(node.status().await, Err(Error::NotStarted));
    node.start().await.expect("it starts");
    let messages = node.messages();
    tokio::join!(node.shutdown(), node.shutdown());
    node.shutdown().await;
    assert_eq!(node.status().await, Err(Error::Stopped));
    assert_eq!(node.propose(Command::Barrier).await, Err(Error::Stopped));
    let renewed = test_cluster.authority.certificates(1, CLUSTER).identity();
    assert!(node.reload_identity(&renewed).is_err());
    let target = NodeId(2);
    let asked = node
        .request(
            target,
            "x",
            MessagePriority::Normal,
            Duration::from_secs(20),
        )
        .await;
    assert_eq!(asked, Err(Error::Stopped));
    assert!(messages.next().await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn home_directory_holds_identity_configuration_and_data() {
    let directory = tempfile::tempdir().expect("a directory");
    let home = directory.path().join("home");
    let build = async |home: PathBuf| {
        ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into())
            .home(home)
            .build()
            .await
    };

    let error = build(home.clone()).await.expect_err("nothing is there");
    assert_matches!(error, StartError::Identity(IdentityError::Missing { .. }));
    let text = error.to_string();
    for part in [
        "ca.pem",
        "node.pem",
        "node.key",
        "certs new --cluster demo --nodes 3 --out certs/",
    ] {
        assert!(text.contains(part), "{part} not in {text}");
    }
    assert_eq!(format!("{error:?}"), text, "a main that returns it prints");

    Authority::new("test authority")
        .certificates(5, CLUSTER)
        .write(&home)
        .expect("there is room");
    fs::write(
        home.join("quorate.toml"),
        "voters = [5]\n[raft]\nheartbeat = 1",
    )
    .expect("room");
    let error = build(home.clone()).await.expect_err("an unknown key");
    assert_matches!(
        error,
        StartError::ConfigFile(ConfigFileError::Malformed { .. })
    );
    assert!(error.to_string().contains("quorate.toml"), "{error}");

    fs::write(home.join("quorate.toml"), "voters = [5]\nzone = \"a\"\n").expect("room");
    let node = build(home.clone()).await.expect("all is there");
    node.start().await.expect("it starts");
    assert_eq!(leader(&node).await, NodeId(5));
    let members = node.get_cluster_members().await.expect("it runs");
    assert_eq!(members[0].zone.as_ref().expect("set").as_str(), "a");
    node.shutdown().await;
    assert!(home.join("data").join(LOCK_FILE).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn every_problem_of_a_configuration_is_reported_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let home = directory.path();
    Authority::new("test authority")
        .certificates(1, CLUSTER)
        .write(home)
        .expect("there is room");
    let wrong = "voters = [0, 0]\n\
        [membership]\nprobe_interval = \"0ms\"\nprobe_timeout = \"0ms\"\ngossip_fanout = 0\n\
        gossip_interval = \"0ms\"\nsuspicion_permille = 0\nretransmit_factor = 0\n\
        rejoin_interval = \"0ms\"\njoin_timeout = \"0ms\"\n\
        [raft]\nheartbeat_interval = \"0ms\"\nelection_timeout_min = \"0ms\"\n\
        election_timeout_max = \"0ms\"\nentries_per_append_max = 0\nappends_in_flight_max = 0\n\
        uncommitted_max = 0\n\
        [transport]\nmessage_bytes_max = 0\nqueue_bytes_max = 0\nhello_timeout = \"0ms\"\n\
        keepalive_interval = \"0ms\"\nidle_timeout = \"0ms\"\n\
        [control]\nforward_interval = \"0ms\"\nproposal_timeout = \"0ms\"\nproposals_max = 0\n";
    fs::write(home.join("quorate.toml"), wrong).expect("there is room");
    let node = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into())
        .home(home)
        .build()
        .await;
    let error = match node {
        Ok(node) => node.start().await.expect_err("everything is wrong"),
        Err(error) => error,
    };
    assert_matches!(error, StartError::Config(_));
    let text = error.to_string();
    for key in [
        "voters",
        "membership.probe_interval",
        "membership.gossip_fanout",
        "membership.suspicion_permille",
        "raft.heartbeat_interval",
        "raft.election_timeout_min",
        "raft.entries_per_append_max",
        "transport.message_bytes_max",
        "transport.idle_timeout",
        "control.proposals_max",
    ] {
        assert!(text.contains(key), "{key} not in {text}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unspecified_address_is_not_announced() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let everywhere = ClusterNetworkManager::builder(([0, 0, 0, 0], 0).into())
        .home(test_cluster.home(1))
        .identity(test_cluster.authority.certificates(1, CLUSTER).identity())
        .voters([NodeId(1)]);
    let node = everywhere.build().await.expect("a node");
    match node.start().await {
        Ok(()) => {
            let members = node.get_cluster_members().await.expect("it runs");
            let port = node.local_addr().expect("it listens").port();
            assert!(!members[0].address.ip().is_unspecified());
            assert_eq!(members[0].address.port(), port);
        }
        // This host has no route to anywhere.
        Err(error) => assert_matches!(error, StartError::NoAddress { .. }),
    }
}

#[test]
fn mismatched_certificate_and_key_are_refused() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let certificates = ours.certificates(1, CLUSTER);
    let parse = |ca: &str, certificate: &str, key: &str| {
        Identity::from_pem(ca.as_bytes(), certificate.as_bytes(), key.as_bytes())
    };
    let whole = parse(
        &certificates.ca,
        &certificates.certificate,
        &certificates.key,
    )
    .expect("they fit");
    assert_eq!(whole.subject().to_string(), format!("n1.{CLUSTER}.quorate"));
    assert!(!format!("{whole:?}").contains("PRIVATE"));

    let foreign = parse(
        &theirs.certificates(1, CLUSTER).ca,
        &certificates.certificate,
        &certificates.key,
    );
    assert_matches!(foreign, Err(IdentityError::Unusable { .. }));
    let stolen = parse(
        &certificates.ca,
        &certificates.certificate,
        &ours.certificates(2, CLUSTER).key,
    );
    assert_matches!(stolen, Err(IdentityError::Unusable { .. }));
    let swapped = parse(
        &certificates.ca,
        &certificates.key,
        &certificates.certificate,
    );
    assert_matches!(swapped, Err(IdentityError::Pem { .. }));
    for names in [
        vec!["db.example.com".to_owned()],
        vec!["n1.a.quorate".to_owned(), "n2.a.quorate".to_owned()],
        vec!["one.a.quorate".to_owned()],
    ] {
        let certificates = ours.certificates_for(&names);
        let error = parse(
            &certificates.ca,
            &certificates.certificate,
            &certificates.key,
        );
        assert_matches!(
            error,
            Err(IdentityError::Name { .. }),
            "{names:?}: {error:?}"
        );
    }
}

#[cfg(unix)]
#[tokio::test(flavor = "multi_thread")]
async fn files_belong_to_their_owner_alone() {
    use std::os::unix::fs::PermissionsExt;
    let mode = |file: &std::path::Path| {
        let metadata = fs::metadata(file).expect("it is there");
        metadata.permissions().mode() & 0o777
    };
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = single_node(&test_cluster).await.expect("it starts");
    let data = test_cluster.home(1).join("data");
    assert_eq!(mode(&data), 0o700);
    for file in fs::read_dir(&data).expect("it is there") {
        let file = file.expect("listed").path();
        assert_eq!(mode(&file), 0o600, "{}", file.display());
    }
    node.shutdown().await;

    let home = test_cluster.home(2);
    let certificates = test_cluster.authority.certificates(2, CLUSTER);
    certificates.write(&home).expect("there is room");
    Identity::load(&home).expect("a key for its owner alone");
    let key = home.join("node.key");
    fs::set_permissions(&key, fs::Permissions::from_mode(0o644)).expect("it is ours");
    let error = Identity::load(&home).expect_err("others can read the key");
    assert_matches!(error, IdentityError::Exposed { mode: 0o644, .. });
    assert!(error.to_string().contains("chmod 600"), "{error}");
    let allowed = "[identity]\nallow_exposed_key = true\n";
    fs::write(home.join("quorate.toml"), allowed).expect("there is room");
    let node = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into());
    node.home(&home).build().await.expect("a warning is enough");
}

/// The only voter, and a learner that can fall behind while it stays in contact.
pub(crate) struct LaggingPair {
    pub(crate) voter: ClusterNetworkManager,
    /// It waits for a proposal for only a second.
    pub(crate) learner: ClusterNetworkManager,
    disk: FaultyDisk,
}

impl LaggingPair {
    /// The learner calls `hook` to restart.
    pub(crate) async fn new(
        cluster: &TestCluster,
        hook: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        // The learner gets only one entry beyond those on its disk.
        let builder = cluster.node(1, 1).configure(|config| {
            (
                config.raft.entries_per_append_max,
                config.raft.appends_in_flight_max,
            ) = (1, 1);
        });
        let voter: ClusterNetworkManager = builder.build().await.expect("a node");
        voter.start().await.expect("it starts");
        let disk = FaultyDisk::default();
        let builder = cluster
            .node(2, 1)
            .disk(Box::new(disk.clone()))
            .configure(|config| config.control.proposal_timeout = Duration::from_secs(1))
            .restart_by(quorate_runtime::RestartMethod::Hook(Arc::new(hook)));
        let learner: ClusterNetworkManager = builder.build().await.expect("a node");
        learner.start().await.expect("it starts");
        let seeds = Vec::from_iter(voter.local_addr());
        learner.join_cluster(seeds).await.expect("it joins");
        leader(&learner).await;
        LaggingPair {
            voter,
            learner,
            disk,
        }
    }

    /// Stalls the learner's disk. It gets no entry that is proposed after this call.
    pub(crate) async fn stall_learner(&self) {
        self.disk.is_stuck.store(true, Ordering::SeqCst);
        let last = self.voter.propose(Command::Barrier).await;
        assert!(last.is_ok(), "it is the only voter");
    }

    pub(crate) fn resume_learner(&self) {
        self.disk.is_stuck.store(false, Ordering::SeqCst);
        self.disk.unblock.notify_one();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_disk_halts_the_node_for_good() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let disk = FaultyDisk::default();
    let node = test_cluster
        .node(1, 1)
        .disk(Box::new(disk.clone()))
        .build()
        .await;
    let node: ClusterNetworkManager = node.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let barrier = node.propose(Command::Barrier).await.expect("applied");
    barrier.outcome.expect("it is done");
    let mut events = node.subscribe_to_events();
    disk.is_broken.store(true, Ordering::SeqCst);
    let proposed = with_timeout(
        &TokioRuntime::default(),
        "a verdict",
        node.propose(Command::Barrier),
    )
    .await;
    let Err(Error::Halted { reason }) = proposed else {
        panic!("acknowledged after the disk failed: {proposed:?}");
    };
    assert!(
        reason.contains("faulty disk") && reason.contains("no more"),
        "{reason}"
    );
    event::<TokioRuntime, _>(&mut events, "the halt", |event| {
        matches!(event, ClusterEvent::Halted { .. }).then_some(())
    })
    .await;
    disk.is_broken.store(false, Ordering::SeqCst);
    assert_matches!(node.status().await, Err(Error::Halted { .. }));
    node.health_check().await;
    let metrics = node.get_all_metrics();
    assert_eq!((metrics.failed_checks, metrics.node.is_leader), (1, 0));
    node.shutdown().await;
}

/// The host may exit as soon as it learns of the halt.
#[tokio::test]
async fn recording_is_complete_when_the_halt_is_reported() {
    let directory = tempfile::tempdir().expect("a directory");
    let (test_cluster, disk) = (TestCluster::new(directory.path()), FaultyDisk::default());
    let builder = test_cluster.node(1, 1).disk(Box::new(disk.clone()));
    let builder = builder.record(Recording::new(directory.path()));
    let node: ClusterNetworkManager = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let (began, mut events) = (Instant::now(), node.subscribe_to_events());
    disk.is_broken.store(true, Ordering::SeqCst);
    let proposed = node.propose(Command::Barrier).await;
    assert_matches!(proposed, Err(Error::Halted { .. }));
    let is_halt = |it| matches!(it, ClusterEvent::Halted { .. }).then_some(());
    event::<TokioRuntime, _>(&mut events, "the halt", is_halt).await;
    let tail = || {
        let files = recordings(directory.path()).expect("readable");
        let replayed = replay_file(&files[0], |_, _, _, _| {}).expect("a recording");
        replayed.tail
    };
    // On a slow disk, the node stops waiting for the recorder after this time.
    if began.elapsed() < Duration::from_millis(200) {
        assert_eq!(tail(), Tail::Ended(End::Halted));
    }
    // A node that never ends its recording takes that long as well, so check in any case.
    node.shutdown().await;
    assert_eq!(tail(), Tail::Ended(End::Halted));
}

#[tokio::test(flavor = "multi_thread")]
async fn disk_failure_during_start_fails_the_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let disk = FaultyDisk::default();
    disk.is_broken.store(true, Ordering::SeqCst);
    let node = test_cluster.node(1, 1).disk(Box::new(disk)).build().await;
    let node: ClusterNetworkManager = node.expect("a node");
    let error = node
        .start()
        .await
        .expect_err("the boot record is not durable");
    assert_matches!(error, StartError::Halted { .. });
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_disk_is_reported_and_acknowledges_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let disk = FaultyDisk::default();
    let node = test_cluster
        .node(1, 1)
        .disk(Box::new(disk.clone()))
        .build()
        .await;
    let node: ClusterNetworkManager = node.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let mut events = node.subscribe_to_events();
    disk.is_stuck.store(true, Ordering::SeqCst);
    let stalled = event::<TokioRuntime, _>(&mut events, "the stall", |event| {
        matches!(event, ClusterEvent::DiskStalled).then_some(())
    });
    let proposal = node.propose(Command::Barrier);
    tokio::pin!(proposal);
    tokio::select! {
        () = stalled => {}
        answer = &mut proposal => panic!("acknowledged without a disk: {answer:?}"),
    }
    let health = node.health_check().await.to_string();
    assert!(
        health.contains("the disk of n1 completes no write"),
        "{health}"
    );
    disk.is_stuck.store(false, Ordering::SeqCst);
    disk.unblock.notify_one();
    let barrier = with_timeout(&TokioRuntime::default(), "the answer", proposal).await;
    let barrier = barrier.expect("applied after all");
    barrier.outcome.expect("it is done");
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_another_voter_whose_disk_stalls() {
    let directory = tempfile::tempdir().expect("a directory");
    let (cluster, disk) = (TestCluster::new(directory.path()), FaultyDisk::default());
    let one = cluster.started::<TokioRuntime>(1, 2).await;
    let two = cluster.node(2, 2).disk(Box::new(disk.clone())).build();
    let two: ClusterNetworkManager = two.await.expect("a node");
    two.start().await.expect("it starts");
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    assert!(one.propose(Command::Barrier).await.is_ok());
    disk.is_stuck.store(true, Ordering::SeqCst);
    assert!(poll_once(one.propose(Command::Barrier)).await.is_none());
    let is_named = async {
        while !(one.health_check().await.to_string()).contains("the disk of n2 completes no") {
            futures_lite::future::yield_now().await;
        }
    };
    with_timeout(&TokioRuntime::default(), "the stall", is_named).await;
    assert_eq!(two.get_all_metrics().node.is_disk_stalled, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_a_role_fails_on_a_node_that_does_not_follow_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path()).with_stable_leader();
    let (mut all, disk) = (Vec::new(), FaultyDisk::default());
    for node in 1..=3 {
        let mut builder = cluster.node::<TokioRuntime>(node, 3).configure(|it| {
            it.raft.appends_in_flight_max = 1;
            it.control.proposal_timeout = Duration::from_secs(3);
        });
        if node == 3 {
            builder = builder.disk(Box::new(disk.clone()));
        }
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if let Some(seed) = all.first().and_then(ClusterNetworkManager::local_addr) {
            manager.join_cluster(vec![seed]).await.expect("it joins");
        }
        all.push(manager);
    }
    assert!(all[2].propose(Command::Barrier).await.is_ok());
    disk.is_stuck.store(true, Ordering::SeqCst);
    let created = all[0].role("shard").create(Placement::Leader).await;
    created.expect("a quorum");
    let deleted = all[2].role("shard").delete().await;
    assert_matches!(deleted, Err(error) if error.may_have_happened());
}

#[tokio::test(flavor = "multi_thread")]
async fn configure_cannot_contradict_the_certificate() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|config| {
        config.cluster = ClusterId::new("other").expect("a name");
        config.node = NodeId(2);
    });
    let Err(StartError::Config(error)) = builder.build().await else {
        panic!("`build` must reject the configuration");
    };
    let keys: Vec<_> = error.problems.iter().map(|problem| problem.key).collect();
    assert_eq!(keys, ["cluster", "node"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn later_of_configure_and_advertise_sets_the_address() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let [earlier, later] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let node = || test_cluster.node::<TokioRuntime>(1, 1);
    let configured = |address| node().configure(move |config| config.address = address);
    for builder in [
        configured(later),
        configured(earlier).advertise(later),
        node()
            .advertise(earlier)
            .configure(move |config| config.address = later),
    ] {
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        leader(&node).await;
        let members = node.get_alive_members().await.expect("it runs");
        let addresses: Vec<_> = members.iter().map(|member| member.address).collect();
        assert_eq!(addresses, [later]);
        node.shutdown().await;
    }
}

#[tokio::test]
async fn node_with_a_custom_disk_remembers_members_in_its_data_directory() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (runtime, data) = (TokioRuntime::default(), directory.path().join("elsewhere"));
    let one = test_cluster.started::<TokioRuntime>(1, 1).await;
    let two = test_cluster.node::<TokioRuntime>(2, 1).data_dir(&data);
    let two = two.disk(Box::new(FaultyDisk::default())).build().await;
    let two = two.expect("a node");
    two.start().await.expect("it starts");
    let seeds = vec![one.local_addr().expect("it listens")];
    two.join_cluster(seeds).await.expect("a member answered");
    let written = async || {
        while std::fs::read(data.join("members"))
            .unwrap_or_default()
            .is_empty()
        {
            futures_lite::future::yield_now().await;
        }
    };
    with_timeout(&runtime, "the file", written()).await;
    two.leave().await.expect("it leaves");
    two.join_cluster(Vec::from_iter(one.local_addr()))
        .await
        .expect("it joins");
    with_timeout(&runtime, "the file after a leave", written()).await;
    two.leave().await.expect("it leaves");
    futures_lite::future::poll_once(two.join_cluster(Vec::from_iter(one.local_addr()))).await;
    with_timeout(&runtime, "the file after a dropped join", written()).await;
}

#[test]
fn queued_call_fails_when_the_runtime_ends() {
    let directory = tempfile::tempdir().expect("a directory");
    // One thread, so that the driver runs only inside `block_on`.
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().build().expect("a runtime");
    let cluster = TestCluster::new(directory.path());
    let node = runtime.block_on(cluster.started::<TokioRuntime>(1, 1));
    let mut call = Box::pin(node.propose(Command::Barrier));
    assert!(block_on(poll_once(&mut call)).is_none());
    drop(runtime);
    assert_eq!(block_on(poll_once(call)), Some(Err(Error::Stopped)));
}

#[tokio::test]
async fn role_is_lost_as_soon_as_the_node_begins_to_stop() {
    let directory = tempfile::tempdir().expect("a directory");
    let disk = FaultyDisk::default();
    let builder = TestCluster::new(directory.path())
        .node::<TokioRuntime>(1, 1)
        .role(primary(), Placement::Leader)
        .configure(|it| it.control.role_lease = Duration::from_mins(10))
        .disk(Box::new(disk.clone()));
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let held = node.role(primary()).acquired().await.expect("it leads");
    let lost = tokio::spawn(async move { held.lost().await });
    let mut events = node.subscribe_to_events();
    disk.is_stuck.store(true, Ordering::SeqCst);
    assert!(poll_once(node.propose(Command::Barrier)).await.is_none());
    event::<TokioRuntime, _>(&mut events, "the stall", |it| {
        matches!(it, ClusterEvent::DiskStalled).then_some(())
    })
    .await;
    assert!(!lost.is_finished());
    let mut shutdown = Box::pin(node.shutdown());
    assert!(poll_once(&mut shutdown).await.is_none());
    let lost = with_timeout(&TokioRuntime::default(), "the loss", lost).await;
    lost.expect("it ran");
    assert!(poll_once(shutdown).await.is_none(), "the disk still hangs");
}

#[tokio::test]
async fn drain_during_the_start_drains_this_boot() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let builder = builder.disk(Box::new(FaultyDisk::default()));
    let node = builder.build().await.expect("a node");
    assert!(poll_once(node.start()).await.is_none());
    let drains = wait_for_status(&node, |_| node.is_draining().then_some(()));
    tokio::select! {
        biased;
        ended = node.drain(Duration::MAX) => panic!("{ended:?}"),
        () = drains => {}
    }
}

#[tokio::test]
async fn messages_end_with_a_node_that_never_started() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let messages = builder.build().await.expect("a node").messages();
    assert_matches!(poll_once(messages.next()).await, Some(None));
}

#[tokio::test]
async fn request_to_itself_fails_when_the_node_stops() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let node = builder.build().await.expect("a node");
    let hour = Duration::from_hours(1);
    let ask = || Box::pin(node.request(NodeId(1), b"x", MessagePriority::Normal, hour));
    let (mut before_start, mut after_start) = (ask(), ask());
    assert!(poll_once(&mut before_start).await.is_none());
    node.start().await.expect("it starts");
    assert!(poll_once(&mut after_start).await.is_none());
    node.shutdown().await;
    assert_eq!(poll_once(after_start).await, Some(Err(Error::Stopped)));
    let answer = with_timeout(&TokioRuntime::default(), "the request", before_start).await;
    assert_eq!(answer, Err(Error::Stopped));
}

#[tokio::test]
async fn transaction_during_the_start_finds_its_own_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
    let builder = builder.disk(Box::new(FaultyDisk::default()));
    let node = builder.build().await.expect("a node");
    assert!(poll_once(node.start()).await.is_none());
    let outcome = node.transact([(NodeId(1), "x")]).await;
    let Ok(TransactionOutcome::Aborted { why }) = outcome else {
        panic!("it has no participant: {outcome:?}");
    };
    assert_matches!(why, Abort::Refused { .. });
}

#[tokio::test]
async fn shutdown_warns_when_it_gives_up_on_a_stalled_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let disk = FaultyDisk::default();
    let node = TestCluster::new(directory.path()).node(1, 1);
    let node = node.disk(Box::new(disk.clone())).build().await;
    let node: ClusterNetworkManager = node.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    disk.is_stuck.store(true, Ordering::SeqCst);
    assert!(poll_once(node.propose(Command::Barrier)).await.is_none());
    node.status().await.expect("it runs");
    let path = directory.path().join("messages");
    let log = tracing_subscriber::fmt().with_writer(fs::File::create(&path).expect("a file"));
    let _on_this_thread = tracing_subscriber::util::SubscriberInitExt::set_default(log.finish());
    tokio::time::pause();
    node.shutdown().await;
    let log = fs::read_to_string(path).expect("it exists");
    assert!(log.contains("stopped before its write-ahead log"), "{log}");
}

#[tokio::test]
async fn request_ends_while_shutdown_still_waits_for_a_stalled_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let (test_cluster, disk) = (TestCluster::new(directory.path()), FaultyDisk::default());
    let node = test_cluster.node(1, 1).disk(Box::new(disk.clone()));
    let node: ClusterNetworkManager = node.build().await.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let other = test_cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = Vec::from_iter(node.local_addr());
    other.join_cluster(seeds).await.expect("it joins");

    let shutdown = async {
        let _unanswered = other.messages().next().await;
        disk.is_stuck.store(true, Ordering::SeqCst);
        assert!(poll_once(node.propose(Command::Barrier)).await.is_none());
        node.status().await.expect("it runs");
        node.shutdown().await;
        None
    };
    let (target, priority) = (NodeId(2), MessagePriority::Normal);
    let request = async { Some(node.request(target, "?", priority, TIMEOUT).await) };
    let first = or(shutdown, request).await;
    assert_eq!(first, Some(Err(Error::Disconnected { target })));
}

/// On one thread, the driver takes the command and the shutdown in one round.
#[tokio::test]
async fn shutdown_performs_the_actions_of_the_steps_before_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = single_node(&test_cluster).await.expect("it starts");
    let (set, ()) = zip(node.set_state("key", "value"), node.shutdown()).await;
    set.expect("the node has answered");
}
