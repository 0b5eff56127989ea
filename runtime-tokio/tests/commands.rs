//! The commands of an operator, run as processes against nodes of the test.

use std::cell::RefCell;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_lite::future::poll_once;
use quorate_tests::broken_link::BrokenLink;
use quorate_tests::cluster::{
    CLUSTER, POLL_INTERVAL, TIMEOUT, TestCluster, event, leader, members, wait_for_status,
    with_timeout,
};
use quorate_tests::faulty_disk::FaultyDisk;
use quorate_tokio::core::level::Level;
use quorate_tokio::core::node::Config;
use quorate_tokio::id::{Epoch, RoleName};
use quorate_tokio::{
    Builder, CONFIG_FILE, Candidate, ClusterEvent, ClusterNetworkManager, Entry, MessagePriority,
    NodeId, Participant, Payload, Placement, Recording, RestartMethod, StateMachine, Status,
    TokioRuntime, TransactionId, TransactionOutcome, Vote, control,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

/// Voters from n1 on, which know each other and a leader.
struct Cluster {
    directory: TempDir,
    nodes: Vec<ClusterNetworkManager>,
}

impl Cluster {
    async fn new(count: usize) -> Cluster {
        Cluster::configured(count, |_| {}).await
    }

    async fn configured(count: usize, configure: fn(&mut Config)) -> Cluster {
        Cluster::built(count, |builder| builder.configure(configure)).await
    }

    async fn built(count: usize, adjust: impl Fn(Builder) -> Builder) -> Cluster {
        let directory = tempfile::tempdir().expect("a directory");
        let new = format!("certs new --cluster demo --nodes {count} --out .");
        for certs in [&new, "certs add operator-anna --out ."] {
            quorate(directory.path(), certs).await.expect("room");
        }
        let mut nodes: Vec<ClusterNetworkManager> = Vec::new();
        for node in 1..=count {
            let home = directory.path().join(format!("n{node}"));
            let voters = Vec::from_iter(1..=count);
            // On a slow machine, no lease ends and no live node is suspected.
            let config = format!(
                "voters = {voters:?}\ncontrol.role_lease = '5m'\n\
                 [membership]\nprobe_interval = '5s'\nprobe_timeout = '3s'\n"
            );
            fs::write(home.join(CONFIG_FILE), config).expect("room");
            let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home);
            let builder = adjust(builder);
            let node = builder.build().await.expect("all it needs is there");
            node.start().await.expect("it starts");
            if let Some(seed) = nodes.first().map(address) {
                node.join_cluster(vec![seed]).await.expect("it joins");
            }
            nodes.push(node);
        }
        for node in &nodes {
            members(node, count).await;
            leader(node).await;
        }
        Cluster { directory, nodes }
    }

    /// Three voters, of which n3 is dead.
    async fn with_dead_voter() -> Cluster {
        let cluster = Cluster::new(3).await;
        cluster.stop_third(async {}).await;
        cluster
    }

    /// Stops n3, runs `right_after`, and waits until n1 reports n3 as dead and another leader.
    async fn stop_third(&self, right_after: impl Future<Output = ()>) {
        let (first, third) = (&self.nodes[0], &self.nodes[2]);
        let mut events = first.subscribe_to_events();
        third.shutdown().await;
        right_after.await;
        event::<TokioRuntime, _>(&mut events, "its death", |event| {
            matches!(event, ClusterEvent::Died { peer, .. } if peer == third.me()).then_some(())
        })
        .await;
        let leads = |leader: &NodeId| *leader != third.me().node;
        wait_for_status(first, |it| it.leader.filter(leads)).await;
    }

    /// Runs a command through n1.
    async fn ask(&self, command: &str, options: &str) -> Result<String, String> {
        let line = format!("{command} {} {options}", address(&self.nodes[0]));
        quorate(self.directory.path(), &line).await
    }

    /// Repeats a command with `-o json` until it succeeds and `wanted` accepts its output.
    async fn ask_until(&self, command: &str, options: &str, wanted: impl Fn(&Value) -> bool) {
        let (options, start) = (format!("{options} -o json"), Instant::now());
        loop {
            let output = self.ask(command, &options).await;
            if output.as_ref().is_ok_and(|it| wanted(&parse(it))) {
                return;
            }
            assert!(start.elapsed() < TIMEOUT, "{command}: {output:?}");
        }
    }
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

fn address(node: &ClusterNetworkManager) -> SocketAddr {
    node.local_addr().expect("it listens")
}

fn process(directory: &Path, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(line.split_whitespace()).current_dir(directory);
    command.env("QUORATE_HOME", "operator-anna");
    command.kill_on_drop(true);
    command
}

/// Runs a command and returns its stdout and stderr, as `Err` if it fails.
async fn quorate(directory: &Path, line: &str) -> Result<String, String> {
    let output = process(directory, line).output().await.expect("it runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    match output.status.success() {
        true => Ok(text),
        false => Err(text),
    }
}

#[tokio::test]
async fn status_shows_a_pause_and_drains() {
    let cluster = Cluster::new(2).await;
    cluster.ask("drain", "n2").await.expect("n1 takes over");
    let text = cluster.ask("status", "").await.expect("it answers");
    assert!(
        text.contains("drains   n2") && !text.contains("paused"),
        "{text}"
    );
    let paused = cluster.nodes[0].pause_placement(Duration::from_mins(10));
    paused.await.expect("a quorum");
    let text = cluster.ask("status", "").await.expect("it answers");
    assert!(
        text.contains("paused ") && !text.contains("drains   n1"),
        "{text}"
    );
    let hint = text.split('`').find_map(|it| it.strip_prefix("quorate "));
    let ended = quorate(cluster.directory.path(), hint.expect("a hint")).await;
    ended.expect("it can be pasted");
}

#[tokio::test]
async fn drain_fails_if_the_quorum_needs_the_node() {
    let cluster = Cluster::with_dead_voter().await;
    let text = cluster.ask("drain", "n2").await.expect_err("n3 is dead");
    assert!(text.contains("do not stop it"), "{text}");
    let ended = cluster.ask("drain", "n3 --end").await;
    ended.expect("it may only be cut off");

    let cluster = Cluster::new(3).await;
    let text = cluster.ask("drain", "n3").await.expect("two are left");
    assert!(text.ends_with(": stop it\n"), "{text}");
    let text = cluster.ask("drain", "n2").await.expect_err("n3 drains");
    assert!(text.contains("do not stop it"), "{text}");
}

#[tokio::test]
async fn drain_fails_if_the_state_has_halted_on_another_voter() {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Fragile;

    impl StateMachine for Fragile {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, _: Entry<()>) {
            panic!("a defect of the host");
        }
    }

    let cluster = Cluster::new(3).await;
    let third = &cluster.nodes[2];
    let state = third.replicated::<Fragile>("c").await.expect("it runs");
    state.apply(()).await.expect_err("it halts");
    let text = cluster
        .ask("drain", "n2")
        .await
        .expect_err("only n1 is left");
    assert!(text.contains("do not stop it"), "{text}");
    cluster.ask("drain", "n2 --end").await.expect("a quorum");
    cluster
        .ask("drain", "n3")
        .await
        .expect("it needs a restart");
}

/// n1 and n2 reach each other only through n3, and the partition status does not show that yet.
#[tokio::test]
async fn bridge_is_protected_before_it_knows_of_the_cut() {
    type Cut = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let operator = [format!("operator-anna.{CLUSTER}.quorate")];
    let operator = test_cluster.authority.certificates_for(&operator);
    (operator.write(&directory.path().join("operator-anna"))).expect("room");
    let bridge = test_cluster.node::<TokioRuntime>(3, 3);
    let bridge = bridge.configure(|it| it.health.settle = Duration::from_mins(10));
    let bridge = bridge.build().await.expect("a node");
    bridge.start().await.expect("it starts");
    let ends = [
        test_cluster.started::<Cut>(1, 3).await,
        test_cluster.started::<Cut>(2, 3).await,
    ];
    let _cuts = ends
        .each_ref()
        .map(|it| Cut::cut(it.local_addr().expect("it listens")));
    for end in &ends {
        end.join_cluster(vec![address(&bridge)])
            .await
            .expect("it joins");
    }
    let is_relayed = async {
        let at = ends[0].local_addr().expect("it listens");
        let links = async || ends[0].links().await.expect("it runs");
        while links().await.iter().all(|it| it.relay.is_none()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        at
    };
    let at = with_timeout(&TokioRuntime::default(), "a relay", is_relayed).await;
    leader(&ends[0]).await;
    for line in [
        format!("members {at} --remove n3"),
        format!("drain {at} n3"),
    ] {
        let text = quorate(directory.path(), &line)
            .await
            .expect_err("it is needed");
        assert!(text.contains("has just broken"), "{text}");
    }
}

/// A host whose commits fail until the test sets the flag.
struct FailingCommits(Arc<AtomicBool>);

impl Participant for FailingCommits {
    async fn prepare(&self, _: TransactionId, _: Vec<Payload>) -> Vote {
        Vote::Yes
    }

    async fn commit(&self, _: TransactionId) -> Result<(), String> {
        self.0
            .load(Ordering::Relaxed)
            .ok_or_else(|| "the disk is busy".into())
    }

    async fn abort(&self, _: TransactionId) -> Result<(), String> {
        Ok(())
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        Vec::new()
    }
}

#[tokio::test]
async fn drain_waits_for_a_prepared_transaction() {
    let may_commit = Arc::new(AtomicBool::new(false));
    let cluster = Cluster::built(2, |builder| {
        let builder = builder.participant(FailingCommits(may_commit.clone()));
        builder.configure(|it| it.membership.leave_timeout = Duration::from_mins(10))
    })
    .await;
    let second = &cluster.nodes[1];
    let drained = async {
        wait_for_status(second, |_| second.get_all_metrics().oldest_in_doubt).await;
        let early = cluster.ask("drain", "n2 --timeout 3s").await;
        let text = early.expect_err("its commit fails");
        assert!(text.contains("transactions to finish"), "{text}");
        second.end_drain().await.expect("a quorum");
        let end = async {
            wait_for_status(second, |_| second.is_draining().then_some(())).await;
            second.end_drain().await.expect("a quorum");
        };
        let (ended, ()) = tokio::join!(cluster.ask("drain", "n2"), end);
        let text = ended.expect_err("it serves again");
        assert!(text.contains("its drain was ended"), "{text}");
        may_commit.store(true, Ordering::Relaxed);
        cluster.ask("drain", "n2").await.expect("it commits");
        assert_eq!(second.get_all_metrics().oldest_in_doubt, None);
    };
    let transaction = cluster.nodes[0].transact([(NodeId(1), "a"), (NodeId(2), "b")]);
    let (ended, ()) = tokio::join!(transaction, drained);
    assert_eq!(ended, Ok(TransactionOutcome::Committed));
}

/// n2 has stored the drain, and the log is idle from then on.
#[tokio::test]
async fn drain_fails_if_a_disk_stalls_during_the_handover() {
    let disks = [(); 3].map(|()| FaultyDisk::default());
    let next = RefCell::new(disks.iter().cloned());
    let disk = || Box::new(next.borrow_mut().next().expect("one for each node"));
    let cluster = Cluster::built(3, |builder| builder.disk(disk())).await;
    let (second, third) = (&cluster.nodes[1], &cluster.nodes[2]);
    let request = third.request(third.me().node, b"x", MessagePriority::Normal, TIMEOUT);
    assert!(poll_once(request).await.is_none());
    let request = third.messages().try_next().expect("a request");
    let stall = async {
        let has_moved = |it: &Status| third.is_draining() && it.leader.is_some_and(|it| it.0 != 3);
        wait_for_status(third, |it| has_moved(it).then_some(())).await;
        let barrier = second.propose(control::Command::Barrier).await;
        assert!(barrier.is_ok(), "it has a quorum");
        disks[1].is_stuck.store(true, Ordering::SeqCst);
        drop(request);
    };
    let (drained, ()) = tokio::join!(cluster.ask("drain", "n3"), stall);
    let text = drained.expect_err("only n1 can write");
    assert!(text.contains("would lose its quorum"), "{text}");
}

/// As with a copied `quorate.toml`, or with containers that all have the same private address.
#[tokio::test]
async fn drain_fails_if_another_node_answers_at_the_address() {
    let cluster = Cluster::new(1).await;
    let (directory, first) = (cluster.directory.path(), address(&cluster.nodes[0]));
    quorate(directory, "certs add n2 --out .")
        .await
        .expect("room");
    let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into());
    let builder: Builder = builder.home(directory.join("n2")).voters([NodeId(1)]);
    let second = builder.advertise(first).build().await.expect("a node");
    second.start().await.expect("it starts");
    let added = format!("--add n2@{}", address(&second));
    cluster.ask("members", &added).await.expect("it answers");
    let text = cluster.ask("drain", "n2").await.expect_err("n1 answers");
    assert!(text.contains("n1 answers at the address of n2"), "{text}");
}

/// Three of the five voters are left, so only the role makes it unsafe to stop the node.
#[tokio::test]
async fn repeated_drain_fails_while_the_successor_of_its_role_is_silent() {
    let cluster = Cluster::configured(5, |it| {
        it.raft.election_timeout_min = Duration::from_secs(3);
        it.raft.election_timeout_max = Duration::from_secs(6);
    })
    .await;
    let node = |id: NodeId| {
        cluster
            .nodes
            .iter()
            .find(|it| it.me().node == id)
            .expect("a voter")
    };
    let role = cluster.nodes[0].role("writer");
    role.create(Placement::Voter).await.expect("a quorum");
    let old = wait_for_status(&cluster.nodes[0], |_| role.holder())
        .await
        .node;
    let line = format!("drain {} {old}", address(node(old)));
    let _fails_if_a_disk_stalls = quorate(cluster.directory.path(), &line).await;
    let holder = || node(old).role("writer").holder().map(|it| it.node);
    let new = wait_for_status(node(old), |_| holder().filter(|it| *it != old)).await;
    // The pause keeps the role on the successor after it has stopped.
    let paused = node(old).pause_placement(Duration::from_mins(10)).await;
    paused.expect("a quorum");
    node(new).shutdown().await;
    wait_for_status(node(old), |it| it.leader.filter(|it| *it != new)).await;
    let repeated = quorate(cluster.directory.path(), &line).await;
    let text = repeated.expect_err("the successor is silent");
    assert!(
        text.contains(&format!("do not stop it: {new} may have")),
        "{text}"
    );
}

#[tokio::test]
async fn drain_succeeds_if_a_healthy_learner_takes_over_its_role() {
    let cluster = Cluster::configured(4, |it| {
        it.voter_management.target = 0;
        it.raft.election_timeout_min = Duration::from_secs(3);
        it.raft.election_timeout_max = Duration::from_secs(6);
    })
    .await;
    let first = &cluster.nodes[0];
    let leads = leader(first).await;
    let mut followers = cluster.nodes.iter().filter(|it| it.me().node != leads);
    let holder = followers.next().expect("three follow");
    let learner = followers.next().expect("three follow").me().node;
    let demotion = format!("--remove {learner}");
    cluster.ask("voters", &demotion).await.expect("a quorum");
    // During the pause only the test moves the role.
    let paused = holder.pause_placement(Duration::from_mins(10)).await;
    paused.expect("a quorum");
    let role = holder.role("writer");
    role.create(Placement::Voter).await.expect("a quorum");
    let old = holder.me().node;
    role.switch_over(old).await.expect("a quorum");
    let take_over = async {
        wait_for_status(holder, |_| holder.is_draining().then_some(())).await;
        role.switch_over(learner).await.expect("a quorum");
    };
    let options = format!("{old} --force");
    let (drained, ()) = tokio::join!(cluster.ask("drain", &options), take_over);
    let text = drained.expect("the learner answers");
    assert!(text.contains(": stop it"), "{text}");
}

#[tokio::test]
async fn drain_fails_if_no_node_takes_over_an_exclusive_role() {
    let cluster = Cluster::new(3).await;
    let holder = &cluster.nodes[0];
    for other in &cluster.nodes[1..] {
        let unfit = Candidate {
            position: 0,
            priority: 0,
        };
        other.role("writer").report(unfit).await.expect("it runs");
    }
    let role = holder.role("writer");
    let fit = Candidate {
        position: 1,
        priority: 1,
    };
    role.report(fit).await.expect("it runs");
    let created = role.create_with(Placement::Voter, |it| it.exclusive = true);
    created.await.expect("a quorum");
    let held = role.acquired().await.expect("no other node is fit");
    let release = async {
        wait_for_status(holder, |_| holder.is_draining().then_some(())).await;
        held.release().await.expect("a quorum");
    };
    let (drained, ()) = tokio::join!(cluster.ask("drain", "n1 --timeout 5s"), release);
    let text = drained.expect_err("the role has no holder");
    assert!(text.contains("no node holds `writer`"), "{text}");
    let repeated = cluster.ask("drain", "n1 --timeout 5s").await;
    assert_eq!(repeated, Err(text));
}

#[tokio::test]
async fn drain_does_not_wait_for_a_holder_of_a_role_that_was_granted_by_hand() {
    let cluster = Cluster::new(3).await;
    let first = &cluster.nodes[0];
    let grant = control::Command::GrantRole {
        role: RoleName::new("writer").expect("a name"),
        holder: first.me(),
        expected: Epoch(0),
    };
    let granted = first.propose(grant).await.expect("a quorum");
    granted.outcome.expect("it is free");
    for _ in 0..2 {
        cluster.ask("drain", "n1").await.expect("no node wants it");
    }
}

#[tokio::test]
async fn removal_warns_if_the_quorum_now_needs_a_voter_that_drains() {
    let cluster = Cluster::new(3).await;
    cluster.nodes[2].drain(TIMEOUT).await.expect("a quorum");
    let removed = cluster.ask("members", "--remove n2 --timeout 1m").await;
    let text = removed.expect("two are left");
    assert!(text.contains("the quorum now needs a voter"), "{text}");
}

/// At level 1, only the leader confirms reads. A node that knows no leader cannot either.
#[tokio::test]
async fn operator_can_act_through_a_node_that_cannot_confirm_a_read() {
    let cluster = Cluster::configured(2, |it| it.levels.max = Level(1)).await;
    for node in &cluster.nodes {
        let line = format!("pause {} --end 1", address(node));
        let paused = quorate(cluster.directory.path(), &line).await;
        paused.expect("a quorum");
    }
}

#[tokio::test]
async fn only_voter_is_not_drained() {
    let cluster = Cluster::new(1).await;
    let text = cluster
        .ask("drain", "n1")
        .await
        .expect_err("no other voter exists");
    assert!(
        text.contains("only voter") && !cluster.nodes[0].is_draining(),
        "{text}"
    );
}

#[tokio::test]
async fn node_that_the_operator_cannot_reach_is_not_drained() {
    let cluster = Cluster::new(2).await;
    let certs = quorate(cluster.directory.path(), "certs add n3 --out .").await;
    certs.expect("room");
    let home = cluster.directory.path().join("n3");
    let config = "voters = [1, 2]\nidentity.allow_only = ['n1', 'n2', 'n3']\n";
    fs::write(home.join(CONFIG_FILE), config).expect("room");
    let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home);
    let third: ClusterNetworkManager = builder.build().await.expect("a node");
    third.start().await.expect("it starts");
    let seeds = vec![address(&cluster.nodes[0])];
    third.join_cluster(seeds).await.expect("it joins");
    members(&cluster.nodes[0], 3).await;

    let text = cluster.ask("drain", "n3").await.expect_err("n3 refuses");
    assert!(text.contains("it refused us"), "{text}");
    // A drain of n3 would come before this entry of the log.
    let applied = cluster.nodes[0].propose(control::Command::Barrier).await;
    let _index = applied.expect("a quorum");
    let text = cluster.ask("status", "").await.expect("it answers");
    assert!(!text.contains("drains"), "{text}");
}

#[tokio::test]
async fn drain_of_a_holder_during_a_pause_needs_force() {
    let cluster = Cluster::new(2).await;
    let (first, role) = (&cluster.nodes[0], cluster.nodes[0].role("writer"));
    cluster.ask("drain", "n2").await.expect("n1 takes over");
    let created = role.create_with(Placement::Voter, |it| it.exclusive = true);
    created.await.expect("a quorum");
    let held = with_timeout(&TokioRuntime::default(), "the role", role.acquired()).await;
    let held = held.expect("it runs");
    let text = cluster.ask("status", "").await.expect("it answers");
    assert!(text.contains("roles    n1 holds writer\n"), "{text}");
    cluster.ask("drain", "n2 --end").await.expect("a quorum");
    let paused = first.pause_placement(Duration::from_mins(10)).await;
    paused.expect("a quorum");
    let refused = cluster.ask("drain", "n1 --timeout 1s").await;
    let text = refused.expect_err("it holds the role");
    assert!(text.contains("--force") && !first.is_draining(), "{text}");
    let release = async {
        held.lost().await;
        held.release().await
    };
    let both = async { tokio::join!(cluster.ask("drain", "n1 --force"), release) };
    let (drained, released) = with_timeout(&TokioRuntime::default(), "the drain", both).await;
    drained.expect("it is forced");
    released.expect("a quorum");
}

#[tokio::test]
async fn drain_that_loses_its_connection_says_that_the_node_still_drains() {
    let cluster = Cluster::new(3).await;
    let role = cluster.nodes[0].role("writer");
    let created = role.create_with(Placement::Voter, |it| it.exclusive = true);
    created.await.expect("a quorum");
    let acquire = async |index: usize| {
        let held = cluster.nodes[index].role("writer").acquired().await;
        (index, held.expect("it runs"))
    };
    let first = async {
        tokio::select! { it = acquire(0) => it, it = acquire(1) => it, it = acquire(2) => it }
    };
    let (index, held) = with_timeout(&TokioRuntime::default(), "the role", first).await;
    let (holder, asked) = (&cluster.nodes[index], &cluster.nodes[(index + 1) % 3]);
    let line = format!("drain {} {}", address(asked), holder.me().node);
    // The holder never releases the role, so the command still waits when the holder stops.
    // It gives the same advice whether or not the answer to its proposal has arrived by then.
    let stop = async {
        held.lost().await;
        holder.shutdown().await;
    };
    let (drained, ()) = tokio::join!(quorate(cluster.directory.path(), &line), stop);
    let text = drained.expect_err("the holder has stopped");
    assert!(text.contains("keeps draining until it"), "{text}");
}

#[tokio::test]
async fn removal_fails_while_the_node_votes_and_add_undoes_it() {
    let cluster = Cluster::with_dead_voter().await;
    let removed = cluster.ask("members", "--remove n2 --timeout 1s").await;
    let text = removed.expect_err("n1 alone is no majority of n1 and n3");
    assert!(text.contains("n2 still votes"), "{text}");
    let add = format!("--add n2@{}", address(&cluster.nodes[1]));
    cluster.ask("members", &add).await.expect("a quorum");
    // This would let the removal of n2 take effect.
    cluster
        .ask("members", "--remove n3 --timeout 1m")
        .await
        .expect("it is dead");
    let voters = cluster.nodes[0].status().await.expect("it runs").voters;
    assert_eq!(Vec::from_iter(voters.iter()), [NodeId(1), NodeId(2)]);
}

#[tokio::test]
async fn removal_waits_for_its_effect_and_remarks_on_an_unknown_node() {
    let cluster = Cluster::new(3).await;
    let text = cluster
        .ask("members", "--remove n9")
        .await
        .expect("a quorum");
    assert!(text.contains("n9 is unknown"), "{text}");
    let added = cluster.ask("members", "--add n2@127.0.0.1:1").await;
    let text = added.expect("it is a member");
    assert!(text.contains("instead of 127.0.0.1:1"), "{text}");
    // The second round shows that the advice works: n9 was removed again.
    for _ in 0..2 {
        let added = cluster.ask("members", "--add n9@127.0.0.1:1").await;
        let text = added.expect_err("nothing listens there");
        assert!(text.contains("n9 is admitted again"), "{text}");
        let undo = text.rsplit('`').nth(1).expect("advice");
        cluster.ask("members", undo).await.expect("a quorum");
    }
    let text = cluster
        .ask("members", "--remove n1 --timeout 1m")
        .await
        .expect("two are left");
    let has_left = |line: &str| line.starts_with("n1 ") && line.ends_with("Left");
    assert!(text.lines().any(has_left), "{text}");
}

#[tokio::test]
async fn dead_member_does_not_get_the_numbers_of_the_node_at_its_address() {
    let cluster = Cluster::new(3).await;
    let certs = quorate(cluster.directory.path(), "certs add n4 --out .").await;
    certs.expect("room");
    let home = cluster.directory.path().join("n4");
    let listen = address(&cluster.nodes[2]);
    let builder = ClusterNetworkManager::builder(listen).home(home);
    let fourth: ClusterNetworkManager = builder.build().await.expect("a node");
    // n4 binds the port as soon as it is free, before another test gets it. A process that another
    // test has just forked holds the old listener until it executes its program.
    let start = async {
        let free = async {
            while std::net::TcpStream::connect(listen).is_ok() {
                tokio::task::yield_now().await;
            }
        };
        with_timeout(&TokioRuntime::default(), "the port", free).await;
        fourth.start().await.expect("it starts");
    };
    cluster.stop_third(start).await;
    for command in ["transactions", "sessions"] {
        let text = cluster.ask(command, "").await.expect("n1 answers");
        let is_named = |it: &str| it.starts_with("n3 ") && it.contains("n4 answers at its address");
        assert!(text.lines().any(is_named), "{text}");
    }
}

#[tokio::test]
async fn address_of_a_dead_member_is_forgotten_when_it_is_removed() {
    let cluster = Cluster::with_dead_voter().await;
    let file = cluster.directory.path().join("n1/data/members");
    let lists = async |count| {
        while !fs::read_to_string(&file).is_ok_and(|it| it.lines().count() == count) {
            tokio::task::yield_now().await;
        }
    };
    with_timeout(&TokioRuntime::default(), "the file with n3", lists(2)).await;
    let removed = cluster.ask("members", "--remove n3 --timeout 1m").await;
    removed.expect("it is dead");
    with_timeout(&TokioRuntime::default(), "the file without n3", lists(1)).await;
}

#[tokio::test]
async fn restart_reports_its_end_although_the_first_member_has_lost_its_disk() {
    let mut cluster = Cluster::new(3).await;
    wipe(&mut cluster, 1, false).await;
    let restart = cluster.ask("restart", "--nodes n3 --verify 0s --timeout 1s");
    let ended = with_timeout(&TokioRuntime::default(), "the command", restart).await;
    let text = ended.expect_err("no voter can be spared");
    assert!(text.contains("n3"), "{text}");
}

#[tokio::test]
async fn drain_finishes_while_it_is_the_turn_of_the_node_in_a_rolling_restart() {
    let is_due = Arc::new(AtomicBool::new(false));
    let cluster = Cluster::built(3, |builder| {
        let is_due = is_due.clone();
        let hook = Arc::new(move || is_due.store(true, Ordering::Relaxed));
        builder.restart_by(RestartMethod::Hook(hook))
    })
    .await;
    let line = format!("restart {} --nodes n3", address(&cluster.nodes[0]));
    let _restart = process(cluster.directory.path(), &line)
        .stdout(Stdio::null())
        .spawn();
    let is_due = |_: &_| is_due.load(Ordering::Relaxed).then_some(());
    wait_for_status(&cluster.nodes[0], is_due).await;
    let text = cluster.ask("drain", "n3").await.expect("n3 has no work");
    assert!(text.contains(": stop it"), "{text}");
}

#[tokio::test]
async fn restart_names_the_dead_members_that_it_skips() {
    let cluster = Cluster::with_dead_voter().await;
    let restarted = cluster.ask("restart", "--verify 0s --timeout 1s").await;
    let text = restarted.expect_err("no voter can be spared");
    assert!(text.contains("n3 is dead and is skipped"), "{text}");
}

#[tokio::test]
async fn restart_reports_its_end_while_a_minimum_of_the_quorum_is_unmet() {
    let cluster = Cluster::configured(2, |it| it.quorum.zones_min = 2).await;
    let restarted = cluster.ask("restart", "--verify 0s --timeout 1s").await;
    let text = restarted.expect_err("no voter can be spared");
    assert!(text.contains("needs at least three voters"), "{text}");
}

#[tokio::test]
async fn node_that_has_just_restarted_cancels_a_rolling_restart() {
    // No voter can be spared, so the plan waits.
    let mut cluster = Cluster::new(2).await;
    let plan = cluster.nodes[0]
        .rolling_restart(Default::default())
        .await
        .expect("a plan");
    wait_for_status(&cluster.nodes[0], |it| (it.applied >= plan).then_some(())).await;
    cluster.nodes.remove(0).shutdown().await;
    let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into());
    let builder = builder.home(cluster.directory.path().join("n1"));
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let seeds = vec![address(&cluster.nodes[0])];
    node.join_cluster(seeds).await.expect("it joins");
    wait_for_status(&node, |it| (it.applied >= plan).then_some(())).await;
    cluster.nodes.insert(0, node);
    let status = cluster.ask("status", "").await.expect("it answers");
    assert!(status.contains("restart  0 done so far"), "{status}");
    cluster
        .ask("restart", "--cancel")
        .await
        .expect("the plan runs");
    let again = cluster.ask("restart", "--cancel").await;
    assert!(
        again
            .expect_err("it has ended")
            .contains("nothing restarts")
    );
}

#[tokio::test]
async fn backup_is_not_restored_on_a_node_that_it_lists_as_removed() {
    let cluster = Cluster::new(3).await;
    cluster
        .ask("members", "--remove n3")
        .await
        .expect("removed");
    cluster.ask("backup", "--out b").await.expect("a backup");
    let again = cluster.ask("backup", "--out b").await;
    assert!(again.is_err_and(|it| it.contains("exists")));
    let run = |words| quorate(cluster.directory.path(), words);
    run("certs new --cluster copy --nodes 3 --out copy")
        .await
        .expect("certificates");
    let refused = run("restore b --home copy/n3").await.expect_err("removed");
    assert!(refused.contains("lists n3 as removed"), "{refused}");
    let text = run("restore b --home copy/n1").await.expect("restored");
    assert!(text.contains("this node's files of states"), "{text}");
}

/// Starts a node again with an empty disk.
async fn wipe(cluster: &mut Cluster, node: usize, rebuild: bool) {
    let old = cluster.nodes.remove(node - 1);
    wait_for_status(&old, |it| (it.applied.0 > 0).then_some(())).await;
    old.shutdown().await;
    drop(old);
    let home = cluster.directory.path().join(format!("n{node}"));
    fs::remove_dir_all(home.join("data")).expect("it was there");
    let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home);
    let builder = builder.configure(move |it| it.rebuild = rebuild);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let seeds = vec![address(&cluster.nodes[0])];
    node.join_cluster(seeds).await.expect("it joins");
    wait_for_status(&node, |it| it.has_quorum.then_some(())).await;
    cluster.nodes.push(node);
}

#[tokio::test]
async fn drain_does_not_count_on_a_voter_without_its_disk() {
    let mut cluster = Cluster::new(3).await;
    wipe(&mut cluster, 3, false).await;
    let text = cluster.ask("drain", "n2").await.expect_err("n3 is empty");
    assert!(text.contains("do not stop it"), "{text}");
    assert_eq!(cluster.nodes[2].get_all_metrics().node.has_quorum, 0);
}

#[tokio::test]
async fn drain_fails_while_a_rebuilt_node_waits_for_its_vote() {
    let mut cluster = Cluster::new(3).await;
    cluster.ask("pause", "").await.expect("a quorum");
    wipe(&mut cluster, 3, true).await;
    wait_for_status(&cluster.nodes[0], |it| {
        (!it.voters.contains(NodeId(3))).then_some(())
    })
    .await;
    let text = cluster.ask("drain", "n2").await.expect_err("two voters");
    assert!(text.contains("do not stop it"), "{text}");
}

#[tokio::test]
async fn role_delete_takes_the_role_from_its_holder() {
    let cluster = Cluster::new(1).await;
    let role = cluster.nodes[0].role("old");
    role.create(Placement::Voter).await.expect("it leads");
    let held = role.acquired().await.expect("it runs");
    let text = cluster.ask("role delete", "olt").await.expect("it leads");
    assert!(text.contains("never granted"), "{text}");
    let text = cluster.ask("role delete", "old").await.expect("it leads");
    assert!(text.contains("stops within its lease"), "{text}");
    held.lost().await;
    held.release().await.expect("it leads");
    assert_eq!(role.state(), None);
}

#[tokio::test]
async fn commands_print_json() {
    let recordings = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::built(3, |it| it.record(Recording::new(recordings.path()))).await;
    let rows = |it: &Value| it.as_array().expect("rows").clone();
    let is_led = |it: &Value| it["node"] == 1 && it["leader"].is_u64();
    cluster.ask_until("status", "", is_led).await;
    cluster.ask_until("voters", "", is_led).await;
    for command in ["members", "sessions", "transactions"] {
        let lists_all = |it: &Value| rows(it).len() == 3 && it[2]["node"] == "n3";
        cluster.ask_until(command, "", lists_all).await;
    }
    let is_measured = |it: &Value| {
        let quality = it["quality"].as_f64().expect("a number");
        assert!((0.0..=1.0).contains(&quality), "{it}");
        it["from"] == "n1" && it["to"] == "n2" && it["ms"].as_f64() > Some(0.0)
    };
    let has_link = |it: &Value| rows(it).iter().any(is_measured);
    cluster.ask_until("links", "", has_link).await;
    // The three nodes share the directory, but n1 lists only its own recording.
    let has_one = |it: &Value| rows(it).len() == 1 && it[0]["bytes"].as_u64() > Some(0);
    cluster.ask_until("recording list", "", has_one).await;
    let has_left = |it: &Value| it[2]["node"] == "n3" && it[2]["state"] == "Left";
    let removal = "--remove n3 --force --timeout 1m";
    cluster.ask_until("members", removal, has_left).await;
    let has_number = |it: &Value| it["pause"].is_u64();
    cluster.ask_until("pause", "", has_number).await;
}

#[tokio::test]
async fn recording_fetch_does_not_write_through_a_link() {
    let recordings = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::built(1, |it| it.record(Recording::new(recordings.path()))).await;
    let has_one = |it: &Value| it[0]["bytes"].as_u64() > Some(0);
    cluster.ask_until("recording list", "", has_one).await;
    let listed = cluster.ask("recording list", "-o json").await;
    let listed = parse(&listed.expect("a list"));
    let name = listed[0]["name"].as_str().expect("a name");
    let out = cluster.directory.path();
    std::fs::write(out.join("other"), "kept").expect("written");
    std::os::unix::fs::symlink("other", out.join(format!("{name}.part"))).expect("a link");
    let fetched = cluster.ask("recording fetch", "--out .").await;
    fetched.expect("fetched");
    assert_eq!(std::fs::read(out.join("other")).expect("a file"), b"kept");
    let mode = out.join(name).metadata().expect("a file").permissions();
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&mode) & 0o077, 0);
}

#[tokio::test]
async fn leader_transfer_moves_leadership_while_events_are_followed() {
    let cluster = Cluster::configured(3, |it| {
        it.raft.election_timeout_min = Duration::from_secs(3);
        it.raft.election_timeout_max = Duration::from_secs(6);
    })
    .await;
    let first = &cluster.nodes[0];
    let line = format!("events {} --follow -o json", address(first));
    let mut follow = process(cluster.directory.path(), &line);
    let mut follow = follow.stdout(Stdio::piped()).spawn().expect("it runs");
    let mut lines = BufReader::new(follow.stdout.take().expect("a pipe")).lines();
    let mut next_number = async || {
        let line = with_timeout(&TokioRuntime::default(), "an event", lines.next_line()).await;
        let event = parse(&line.expect("text").expect("another event follows"));
        event["number"].as_u64().expect("a number")
    };
    let mut last = next_number().await;
    let so_far = cluster.ask("events", "-o json").await.expect("it answers");
    let newest = parse(so_far.lines().last().expect("an event"))["number"].as_u64();

    // n1 does not lead after the first transfer, so the second one goes through a follower.
    for _ in 0..2 {
        let to = NodeId(if leader(first).await.0 == 2 { 3 } else { 2 });
        let (options, moved) = (format!("--to {to}"), json!({ "leader": to.to_string() }));
        let has_moved = |it: &Value| *it == moved;
        cluster
            .ask_until("leader transfer", &options, has_moved)
            .await;
        assert_eq!(leader(first).await, to);
    }
    while Some(last) <= newest {
        let number = next_number().await;
        assert!(number > last, "event {number} follows event {last}");
        last = number;
    }
}

/// Starts a node again with the default configuration, which knows the newest feature level.
async fn upgrade(cluster: &mut Cluster, index: usize) {
    cluster.nodes.remove(index).shutdown().await;
    let home = cluster.directory.path().join(format!("n{}", index + 1));
    let builder = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into()).home(home);
    let builder = builder.restart_by(RestartMethod::Hook(Arc::new(|| {})));
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let seeds = cluster.nodes.iter().map(address).collect();
    node.join_cluster(seeds).await.expect("it joins");
    leader(&node).await;
    cluster.nodes.insert(index, node);
}

#[tokio::test]
async fn restart_takes_only_the_named_node_and_level_rises_after_the_upgrade() {
    let is_due = Arc::new(AtomicBool::new(false));
    let mut cluster = Cluster::built(3, |builder| {
        let is_due = is_due.clone();
        let hook = Arc::new(move || is_due.store(true, Ordering::Relaxed));
        let builder = builder.restart_by(RestartMethod::Hook(hook));
        builder.configure(|it| it.levels.max = Level(1))
    })
    .await;
    let unknown = cluster.ask("restart", "--nodes n3,n9").await;
    let text = unknown.expect_err("there is no n9");
    assert!(text.contains("n9 is no live member"), "{text}");
    let (directory, first) = (cluster.directory.path().to_owned(), &cluster.nodes[0]);
    let line = format!("restart {} --nodes n3 --verify 0s -o json", address(first));
    let restart = async {
        let is_due = |_: &_| is_due.load(Ordering::Relaxed).then_some(());
        wait_for_status(&cluster.nodes[0], is_due).await;
        upgrade(&mut cluster, 2).await;
    };
    let (progress, ()) = tokio::join!(quorate(&directory, &line), restart);
    let progress = progress.expect("n3 is back");
    let end = progress.lines().map(parse).next_back().expect("a line");
    assert!(end["finished"] == true && end["done"] == 1, "{progress}");

    let early = cluster.ask("level", "--raise 2").await;
    early.expect_err("n1 and n2 know only level 1");
    let is_old = |it: &Value| *it == json!({ "level": 1, "newest": 1 });
    cluster.ask_until("level", "", is_old).await;
    for index in [1, 0] {
        upgrade(&mut cluster, index).await;
    }
    // The leader refuses until it has learned the levels of all members.
    let is_raised = |it: &Value| {
        assert_eq!(it["level"], 2, "{it}");
        true
    };
    cluster.ask_until("level", "--raise 2", is_raised).await;
}

#[tokio::test]
async fn command_that_was_never_proposed_is_not_reported_as_in_doubt() {
    let cluster = Cluster::configured(2, |it| it.control.proposal_timeout = Duration::from_secs(1));
    let cluster = cluster.await;
    cluster.nodes[1].shutdown().await;
    wait_for_status(&cluster.nodes[0], |it| (!it.has_quorum).then_some(())).await;
    let text = cluster.ask("restart", "").await.expect_err("no quorum");
    assert!(text.contains("reaches no leader"), "{text}");
}

/// After a restart without a leader, a node knows only the level of its last snapshot.
#[tokio::test]
async fn level_is_only_a_lower_bound_without_a_quorum() {
    let cluster = Cluster::new(2).await;
    cluster.nodes[1].shutdown().await;
    wait_for_status(&cluster.nodes[0], |it| (!it.has_quorum).then_some(())).await;
    let text = cluster.ask("level", "").await.expect_err("no quorum");
    assert!(text.contains("or a higher one"), "{text}");
}

#[tokio::test]
async fn shown_configuration_reads_back_and_completion_knows_the_commands() {
    let directory = tempfile::tempdir().expect("a directory");
    let run = |line| quorate(directory.path(), line);
    let certs = run("certs new --cluster demo --nodes 1 --out .").await;
    certs.expect("room");
    let file = directory.path().join("n1").join(CONFIG_FILE);
    fs::write(&file, "voters = [1]\nmembership.probe_interval = '7s'\n").expect("room");
    let shown = run("config show --home n1").await.expect("it is valid");
    assert!(shown.contains("probe_interval = \"7s\""), "{shown}");
    assert!(!shown.contains("[levels]"), "{shown}");
    fs::write(&file, &shown).expect("room");
    assert_eq!(run("config show --home n1").await, Ok(shown));

    for line in ["completion bash", "completion zsh", "completion fish"] {
        let script = run(line).await.expect("a known shell");
        assert!(script.contains("transfer"), "{line}");
    }
}
