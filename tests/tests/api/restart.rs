//! Nodes are drained and restarted one after the other, on both runtimes.

use std::assert_matches;
use std::env;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::{or, poll_once, yield_now, zip};
use quorate_runtime::control::{self, PlacementCommand, RestartEnd};
use quorate_runtime::id::{LogIndex, RoleName};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Client, ClusterEvent, ClusterNetworkManager, Error, Events, MessagePriority, NodeId,
    PartitionStatus, Placement, RESTART_EXIT_CODE, Refusal, Request, Restart, RestartMethod,
    Status,
};
use quorate_tests::broken_link::BrokenLink;
use quorate_tests::cluster::{
    CLUSTER, POLL_INTERVAL, TIMEOUT, TestCluster, event, leader, members, wait_for_status,
    with_timeout,
};
use quorate_tokio::runtime::TokioRuntime;

use crate::identities::identity;
use crate::start::LaggingPair;

on_both_runtimes!(
    rolling_restart_restarts_each_node_once_and_the_leader_last,
    drained_leader_has_handed_over_and_answered_its_requests,
    drain_ends_although_a_request_is_always_pending,
    drain_without_a_quorum_ends_at_its_timeout,
    restarted_node_does_not_count_earlier_rolling_restarts,
    node_does_not_restart_when_its_plan_has_ended_or_its_host_stops_it,
    node_whose_turn_has_begun_does_not_restart_during_a_pause_or_its_drain,
);

/// Starts a node whose restart hook sends the node's number to `turns`.
async fn start<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    seeds: Vec<std::net::SocketAddr>,
    turns: &async_channel::Sender<u64>,
) -> ClusterNetworkManager<S> {
    start_among(test_cluster, (node, 3), seeds, turns).await
}

async fn start_among<S: Runtime>(
    test_cluster: &TestCluster,
    (node, voters): (u64, u64),
    seeds: Vec<std::net::SocketAddr>,
    turns: &async_channel::Sender<u64>,
) -> ClusterNetworkManager<S> {
    let turns = turns.clone();
    let hook = move || turns.try_send(node).expect("it is unbounded");
    let builder = test_cluster
        .node::<S>(node, voters)
        .role(RoleName::new("primary").expect("a name"), Placement::Leader)
        .restart_by(RestartMethod::Hook(Arc::new(hook)));
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if !seeds.is_empty() {
        let joined = manager.join_cluster(seeds);
        let joined = with_timeout(&S::default(), "join", joined).await;
        joined.expect("a member answered");
    }
    manager
}

async fn three<S: Runtime>(
    test_cluster: &TestCluster,
    turns: &async_channel::Sender<u64>,
) -> Vec<ClusterNetworkManager<S>> {
    let mut all = vec![start(test_cluster, 1, Vec::new(), turns).await];
    let seed = all[0].local_addr().expect("it listens");
    for node in 2..=3 {
        all.push(start(test_cluster, node, vec![seed], turns).await);
    }
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    all
}

/// Waits for the end of the rolling restart `plan`.
async fn end<S: Runtime>(events: &mut Events, plan: LogIndex) -> RestartEnd {
    let end = event::<S, _>(events, "the end", |event| {
        let ClusterEvent::Restart(it) = event else {
            return None;
        };
        it.end.filter(|_| it.id == plan)
    });
    end.await
}

/// Runs `task` in the background, and sends its result.
fn spawn<S: Runtime, T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> async_channel::Receiver<T> {
    let (done, result) = async_channel::bounded(1);
    S::default().spawn(async move {
        let _nobody_waits = done.try_send(task.await);
    });
    result
}

async fn rolling_restart_restarts_each_node_once_and_the_leader_last<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path()).with_stable_leader();
    let (turns, turn) = async_channel::unbounded();
    let mut all = three::<S>(&test_cluster, &turns).await;
    let first_leader = leader(&all[0]).await;
    let boots: Vec<u64> = all.iter().map(|manager| manager.me().boot).collect();
    let restart = Restart {
        verify: Duration::from_millis(200),
        ..Restart::default()
    };
    let plan = all[0].rolling_restart(restart.clone()).await;
    let plan = plan.expect("a quorum decides");
    let second = all[0].rolling_restart(restart).await;
    assert!(second.is_err(), "one at a time");

    let observer = usize::try_from(first_leader.0).expect("a small number") % 3;
    let (mut order, mut events) = (Vec::new(), None);
    for _ in 0..3 {
        let node = with_timeout(&S::default(), "the next turn", turn.recv()).await;
        let node = node.expect("hooks are left");
        order.push(node);
        if order.len() == 3 {
            // The plan may end before the last `start` returns.
            events = Some(all[observer].subscribe_to_events());
        }
        let index = usize::try_from(node).expect("a small number") - 1;
        all[index].shutdown().await;
        let others = all.iter().filter(|it| it.me().node.0 != node);
        let seeds = others.filter_map(ClusterNetworkManager::local_addr);
        let seeds = seeds.collect();
        all[index] = start(&test_cluster, node, seeds, &turns).await;
    }
    let last = order.last().copied();
    assert_eq!(last, Some(first_leader.0), "{order:?}");
    order.sort_unstable();
    assert_eq!(order, [1, 2, 3]);

    let (observer, mut events) = (&all[observer], events.expect("three turns"));
    assert_eq!(end::<S>(&mut events, plan).await, RestartEnd::Finished);
    let finished = || observer.get_all_metrics().get("rolling_restarts");
    assert_eq!(finished(), Some(1));
    assert!(turn.is_empty(), "no node restarts twice");
    for (manager, boot) in all.iter().zip(boots) {
        assert!(manager.me().boot > boot);
    }

    // Another one is cancelled at its first turn.
    let plan = observer.rolling_restart(Restart::default()).await;
    let plan = plan.expect("the first one is over");
    let last = observer.last_restart().await.expect("it runs");
    assert_eq!(last.map(|it| it.id), Some(plan));
    let first = with_timeout(&S::default(), "the first turn", turn.recv()).await;
    first.expect("hooks are left");
    assert_eq!(observer.cancel_restart(plan).await, Ok(()));
    assert_eq!(end::<S>(&mut events, plan).await, RestartEnd::Cancelled);
    assert_eq!(finished(), Some(1), "only one ended well");
    let again = observer.cancel_restart(plan).await;
    assert_matches!(again, Err(Error::NotDecided(_)));
}

async fn drained_leader_has_handed_over_and_answered_its_requests<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let (turns, _turn) = async_channel::unbounded();
    let all = three::<S>(&TestCluster::new(directory.path()), &turns).await;
    let old = leader(&all[0]).await;
    let index = usize::try_from(old.0).expect("a small number") - 1;
    let (draining, requester) = (all[index].clone(), all[(index + 1) % 3].clone());
    let second = Duration::from_secs(20);
    let (runtime, sessions) = (S::default(), draining.sessions());
    let mut ids = Vec::new();
    for _ in 0..30 {
        let session = with_timeout(&runtime, "open", sessions.open()).await;
        ids.push(session.expect("it is open").id());
    }
    let answer = spawn::<S, _>(async move {
        let priority = MessagePriority::Normal;
        requester.request(old, b"slow", priority, second).await
    });
    let request = draining.messages().next().await.expect("a request");
    let drained = spawn::<S, _>(async move { draining.drain(second).await });
    let others = &all[(index + 1) % 3];
    wait_for_status(others, |status| status.leader.filter(|new| *new != old)).await;
    assert!(drained.is_empty(), "a request is unanswered");
    let reply = request.reply.expect("it is a request");
    reply.send(b"done").expect("the requester is connected");
    let drained = with_timeout(&runtime, "the drain", drained.recv()).await;
    drained.expect("it ran").expect("it is drained");
    let answer = with_timeout(&runtime, "the answer", answer.recv()).await;
    let answer = answer.expect("it ran").expect("an answer");
    assert_eq!(&answer[..], b"done");

    let status = all[index].sessions().status().expect("it runs");
    assert_eq!((status.buckets, status.backups), (0, 0), "others have them");
    for _ in 0..30 {
        let chosen = others.route(&Request::default());
        assert_ne!(chosen, Ok(old), "requests avoid it");
    }
    all[index].shutdown().await;
    assert_eq!(all[index].route(&Request::default()), Err(Error::Stopped));
    let sessions = others.sessions();
    for id in ids {
        let resumed = with_timeout(&runtime, "resume", sessions.resume(id)).await;
        assert_eq!(resumed.expect("none is lost").id(), id);
    }
}

/// The reply is larger than the congestion window, so the stopping node needs acknowledgements.
/// They arrive behind a proposal, for which it has no use any more.
#[tokio::test]
async fn reply_leaves_although_messages_of_the_cluster_arrive_during_the_shutdown() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let stopping = test_cluster.started::<TokioRuntime>(1, 1).await;
    let requester = test_cluster.started::<TokioRuntime>(2, 1).await;
    let joined = requester.join_cluster(vec![stopping.local_addr().expect("it listens")]);
    joined.await.expect("a member answered");
    let barrier = || requester.propose(quorate_runtime::control::Command::Barrier);
    let _applied = barrier().await.expect("there is a leader");
    let answer = requester.request(NodeId(1), b"?", MessagePriority::Normal, TIMEOUT);
    let answer_and_stop = async {
        let request = stopping.messages().next().await.expect("a request");
        let reply = request.reply.expect("it is a request");
        reply.send(vec![7; 500_000]).expect("it is connected");
        let _unanswered = poll_once(barrier()).await;
        stopping.shutdown().await;
    };
    let (answer, ()) = zip(answer, answer_and_stop).await;
    assert_eq!(answer.map(|it| it.len()), Ok(500_000));
    requester.shutdown().await;
}

/// The client reads about 1 MB a second, and a shutdown alone waits only a second.
#[tokio::test]
async fn drain_waits_until_a_slow_client_has_its_reply() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 2);
    let builder = builder.configure(|config| config.membership.leave_timeout = TIMEOUT);
    let stopping = builder.build().await.expect("a node");
    stopping.start().await.expect("it starts");
    let other = test_cluster.started::<TokioRuntime>(2, 2).await;
    let address = stopping.local_addr().expect("it listens");
    other.join_cluster(vec![address]).await.expect("it joins");
    let _slow = BrokenLink::<TokioRuntime>::slow(address, Duration::from_millis(100));
    let identity = identity(&test_cluster, "client-slow");
    let client = Client::<BrokenLink<TokioRuntime>>::connect(&identity, [address]).await;
    let client = client.expect("its certificate is good");
    let answer = client.request(b"?", TIMEOUT);
    let answer_and_stop = async {
        let request = stopping.messages().next().await.expect("a request");
        let reply = request.reply.expect("it is a request");
        reply.send(vec![7; 4_000_000]).expect("it is connected");
        assert_eq!(stopping.drain(TIMEOUT).await, Ok(()));
        stopping.shutdown().await;
    };
    let (answer, ()) = zip(answer, answer_and_stop).await;
    assert_eq!(answer.map(|it| it.len()), Ok(4_000_000));
    other.shutdown().await;
}

/// The host answers each request only when the next one has arrived.
async fn drain_ends_although_a_request_is_always_pending<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let (turns, _turn) = async_channel::unbounded();
    let all = three::<S>(&TestCluster::new(directory.path()), &turns).await;
    let (node, messages) = (all[0].me().node, all[0].messages());
    let next_request = || async {
        let (requester, priority) = (all[1].clone(), MessagePriority::Normal);
        spawn::<S, _>(async move { requester.request(node, b"?", priority, TIMEOUT).await });
        messages.next().await.expect("a request")
    };
    let mut pending = next_request().await;
    let serve = async {
        loop {
            let next = next_request().await;
            let reply = std::mem::replace(&mut pending, next).reply;
            let sent = reply.expect("it is a request").send(b"done");
            sent.expect("the requester is connected");
        }
    };
    assert_eq!(or(all[0].drain(TIMEOUT), serve).await, Ok(()));
}

async fn drain_without_a_quorum_ends_at_its_timeout<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    // One of three voters, whose proposals wait longer than the test does.
    let builder = test_cluster.node::<S>(1, 3);
    let builder = builder.configure(|config| config.control.proposal_timeout = 2 * TIMEOUT);
    let alone = builder.build().await.expect("a node");
    alone.start().await.expect("it starts");
    let drained = alone.drain(Duration::from_millis(50));
    let drained = with_timeout(&S::default(), "the drain", drained).await;
    assert_matches!(drained, Err(Error::NoDecision { .. }));
    alone.shutdown().await;
}

async fn restarted_node_does_not_count_earlier_rolling_restarts<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<S>(1, 1).await;
    leader(&node).await;
    let mut events = node.subscribe_to_events();
    let nothing = Restart {
        nodes: Some(Vec::new()),
        ..Restart::default()
    };
    let plan = node
        .rolling_restart(nothing)
        .await
        .expect("a quorum decides");
    assert_eq!(end::<S>(&mut events, plan).await, RestartEnd::Finished);
    let finished = node.get_all_metrics().get("rolling_restarts");
    assert_eq!(finished, Some(1));
    node.shutdown().await;
    drop(node);
    let node = test_cluster.started::<S>(1, 1).await;
    leader(&node).await;
    let barrier = quorate_runtime::control::Command::Barrier;
    let barrier = node.propose(barrier).await.expect("a quorum decides");
    barrier.outcome.expect("it is done");
    let finished = node.get_all_metrics().get("rolling_restarts");
    assert_eq!(finished, Some(0), "since it started");
}

/// A request is unanswered when the node gets its turn.
async fn node_does_not_restart_when_its_plan_has_ended_or_its_host_stops_it<S: Runtime>() {
    let timeout = Duration::from_secs(20);
    for is_cancelled in [true, false] {
        let directory = tempfile::tempdir().expect("a directory");
        let (turns, turn) = async_channel::unbounded();
        let all = three::<S>(&TestCluster::new(directory.path()), &turns).await;
        drop(turns);
        let leads = leader(&all[0]).await;
        let mut followers = all.iter().filter(|it| it.me().node != leads);
        let (due, other) = (followers.next().expect("two"), followers.next());
        let (node, other) = (due.me().node, other.expect("two").clone());
        let requester = other.clone();
        let _answer = spawn::<S, _>(async move {
            let priority = MessagePriority::Normal;
            requester.request(node, b"slow", priority, timeout).await
        });
        let request = due.messages().next().await.expect("a request");
        let mut events = due.subscribe_to_events();
        let restart = Restart {
            nodes: Some(vec![node]),
            ..Restart::default()
        };
        let plan = other.rolling_restart(restart).await;
        let plan = plan.expect("a quorum decides");
        event::<S, _>(&mut events, "its turn", |event| {
            matches!(event, ClusterEvent::Drained { restart: Some(_) }).then_some(())
        })
        .await;
        if is_cancelled {
            // The host drains the node too, so the drain continues after the plan has ended.
            assert!(due.drain(Duration::ZERO).await.is_err(), "a request waits");
            assert_eq!(other.cancel_restart(plan).await, Ok(()));
            assert_eq!(end::<S>(&mut events, plan).await, RestartEnd::Cancelled);
            drop(request);
            assert_eq!(due.drain(timeout).await, Ok(()));
        } else {
            due.shutdown().await;
            drop(request);
        }
        for manager in &all {
            manager.shutdown().await;
        }
        let restarted = with_timeout(&S::default(), "no hook is left", turn.recv()).await;
        assert!(restarted.is_err(), "{restarted:?} restarts");
    }
}

/// Begins a restart of `due` alone, and returns the plan and a request. The node waits in its turn
/// until that request is dropped.
async fn hold_in_its_turn<S: Runtime>(
    due: &ClusterNetworkManager<S>,
    voter: &ClusterNetworkManager<S>,
) -> (LogIndex, impl Sized + use<S>) {
    let (node, mut events) = (due.me().node, due.subscribe_to_events());
    let request = due.request(node, b"x", MessagePriority::Normal, TIMEOUT);
    assert!(poll_once(request).await.is_none());
    let request = due.messages().try_next().expect("a request");
    let restart = Restart {
        nodes: Some(vec![node]),
        ..Restart::default()
    };
    let plan = voter.rolling_restart(restart).await.expect("a quorum");
    event::<S, _>(&mut events, "its turn", |event| {
        matches!(event, ClusterEvent::Drained { restart: Some(_) }).then_some(())
    })
    .await;
    (plan, request)
}

#[tokio::test]
async fn node_whose_turn_has_begun_does_not_restart_while_it_reaches_no_quorum() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (turns, turn) = async_channel::unbounded();
    let voter = start_among::<TokioRuntime>(&test_cluster, (1, 1), Vec::new(), &turns).await;
    let seeds = Vec::from_iter(voter.local_addr());
    let due = start_among::<TokioRuntime>(&test_cluster, (2, 1), seeds, &turns).await;
    members(&voter, 2).await;
    let (_, request) = hold_in_its_turn(&due, &voter).await;
    voter.shutdown().await;
    drop(request);

    // With a quorum, it calls its hook after 200 ms.
    let runtime = TokioRuntime::default();
    let early = runtime.within(Duration::from_secs(1), turn.recv()).await;
    assert_eq!(early, None);
    let seeds = Vec::from_iter(due.local_addr());
    let _voter = start_among::<TokioRuntime>(&test_cluster, (1, 1), seeds, &turns).await;
    let hooked = with_timeout(&runtime, "the hook", turn.recv()).await;
    assert_eq!(hooked, Ok(2));
}

#[tokio::test]
async fn drain_of_a_node_that_lags_waits_until_its_timeout() {
    let directory = tempfile::tempdir().expect("a directory");
    let pair = LaggingPair::new(&TestCluster::new(directory.path()), || {}).await;
    pair.stall_learner().await;
    let drained = pair.learner.drain(TIMEOUT);
    let resumed = async {
        // Each of these calls waits `proposal_timeout` for its entry.
        for _ in 0..2 {
            let begun = pair.learner.rolling_restart(Restart::default()).await;
            assert_eq!(begun, Err(Refusal::Unknown.into()));
        }
        pair.resume_learner();
    };
    assert_eq!(zip(drained, resumed).await.0, Ok(()));
}

#[tokio::test]
async fn drain_of_a_node_that_lags_does_not_end_with_an_earlier_drain() {
    let directory = tempfile::tempdir().expect("a directory");
    let pair = LaggingPair::new(&TestCluster::new(directory.path()), || {}).await;
    let (role, peer) = (pair.voter.role("shard"), pair.learner.me());
    role.create(Placement::Voter).await.expect("it leads");
    role.acquired().await.expect("it runs");
    let paused = pair.voter.pause_placement(Duration::from_mins(10)).await;
    paused.expect("it leads");
    pair.stall_learner().await;
    for earlier in [
        PlacementCommand::Drain { peer },
        PlacementCommand::EndDrain { peer },
    ] {
        assert!(
            pair.voter
                .propose(control::Command::Placement(earlier))
                .await
                .is_ok()
        );
    }
    role.switch_over(peer.node).await.expect("it lives");
    let mut drained = pin!(pair.learner.drain(Duration::from_secs(3)));
    assert_eq!(poll_once(&mut drained).await, None);
    pair.resume_learner();
    assert_matches!(drained.await, Err(Error::NotDrained { .. }));
}

#[tokio::test]
async fn node_that_lags_behind_the_end_of_its_plan_does_not_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let (turns, turn) = async_channel::unbounded();
    let hook = move || turns.try_send(()).expect("it is unbounded");
    let pair = LaggingPair::new(&TestCluster::new(directory.path()), hook).await;
    let voter = &pair.voter;
    let (plan, request) = hold_in_its_turn(&pair.learner, voter).await;
    pair.stall_learner().await;
    voter.cancel_restart(plan).await.expect("a quorum");
    let cancelled = voter.status().await.expect("it runs").applied;
    drop(request);

    // The leader commits the node's barrier. The node does not apply it, and so proposes another.
    let is_over = |it: &Status| it.applied.0 >= cancelled.0 + 2 || !turn.is_empty();
    wait_for_status(voter, |status| is_over(status).then_some(())).await;
    assert!(turn.is_empty(), "it restarts");
}

/// A restart would end the drain, on which an operator relies when they stop the node.
async fn node_whose_turn_has_begun_does_not_restart_during_a_pause_or_its_drain<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path()).with_stable_leader();
    let (turns, turn) = async_channel::unbounded();
    let all = three::<S>(&test_cluster, &turns).await;
    let leads = leader(&all[0]).await;
    let due = all.iter().find(|it| it.me().node != leads).expect("two");
    let (node, (_, request)) = (due.me().node, hold_in_its_turn(due, due).await);
    let pause = due.pause_placement(Duration::from_mins(10)).await;
    let pause = pause.expect("a quorum");
    drop(request);

    // The node probes once a second. If nothing holds it back, it calls its hook after 200 ms.
    let has_restarted = async || {
        let probes = || due.get_all_metrics().node.membership.ping_count;
        let before = probes();
        wait_for_status(due, |_| (probes() >= before + 2).then_some(())).await;
        !turn.is_empty()
    };
    assert!(!has_restarted().await, "it restarts during the pause");
    due.drain(TIMEOUT).await.expect("it has no work");
    due.resume_placement(pause).await.expect("a quorum");
    assert!(!has_restarted().await, "it restarts during its drain");
    due.end_drain().await.expect("a quorum");
    let hooked = with_timeout(&S::default(), "the hook", turn.recv()).await;
    assert_eq!(hooked, Ok(node.0));
}

/// A host's `main` may return as soon as a call says that the node has stopped.
#[test]
fn process_restarts_although_its_host_returns_when_the_node_stops() {
    const DIRECTORY: &str = "QUORATE_TEST_RESTART_DIRECTORY";
    let Some(directory) = env::var_os(DIRECTORY) else {
        let directory = tempfile::tempdir().expect("a directory");
        let name = "restart::process_restarts_although_its_host_returns_when_the_node_stops";
        let child = Command::new(env::current_exe().expect("a path"))
            .args(["--exact", name])
            .env(DIRECTORY, directory.path())
            .output();
        let child = child.expect("it starts");
        return assert_eq!(child.status.code(), Some(RESTART_EXIT_CODE), "{child:?}");
    };
    run_until_the_restart(Path::new(&directory), None, |_| {});
}

/// The process starts through a symbolic link, which an upgrade points to another program.
#[cfg(unix)]
#[test]
fn exec_runs_the_new_target_of_a_symbolic_link_in_the_same_process() {
    use std::fs;
    use std::os::unix::fs::symlink;
    use std::process::{self, Stdio};

    const DIRECTORY: &str = "QUORATE_TEST_EXEC_DIRECTORY";
    // The new program sets a variable, and runs this test again.
    const NEW: &str = "#!/bin/sh\nQUORATE_TEST_UPGRADED=1 exec \"${0%/*}/old\" \"$@\"\n";
    let Some(directory) = env::var_os(DIRECTORY) else {
        let directory = tempfile::tempdir().expect("a directory");
        let path = |name| directory.path().join(name);
        symlink(env::current_exe().expect("a path"), path("old")).expect("a link");
        symlink("old", path("app")).expect("a link");
        let name = "restart::exec_runs_the_new_target_of_a_symbolic_link_in_the_same_process";
        let child = Command::new(path("app"))
            .args(["--exact", name])
            .env(DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn();
        let child = child.expect("it starts");
        let (pid, child) = (child.id(), child.wait_with_output().expect("it ends"));
        assert!(child.status.success(), "{child:?}");
        let second_pid = fs::read_to_string(path("pid")).expect("a second boot");
        return assert_eq!(second_pid, pid.to_string());
    };
    let directory = Path::new(&directory);
    let path = |name| directory.join(name);
    let Ok(first_boot) = fs::read_to_string(path("boot")) else {
        return run_until_the_restart(directory, Some(RestartMethod::Exec), |boot| {
            fs::write(path("boot"), boot.to_string()).expect("a file");
            // This process does not fork, so no child keeps the file open and causes `ETXTBSY`.
            fs::write(path("new"), NEW).expect("a file");
            fs::set_permissions(path("new"), fs::Permissions::from_mode(0o755)).expect("a mode");
            fs::remove_file(path("app")).expect("a link");
            symlink("new", path("app")).expect("a link");
        });
    };
    let is_upgraded = env::var_os("QUORATE_TEST_UPGRADED").is_some();
    assert!(is_upgraded, "the old program runs again");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let node = runtime.block_on(TestCluster::new(directory).started::<TokioRuntime>(2, 1));
    assert!(node.me().boot > first_boot.parse().expect("a number"));
    fs::write(path("pid"), process::id().to_string()).expect("a file");
}

/// Runs two nodes, calls `before` with the boot of node 2, and restarts that node by `method`.
/// Drops the runtime as soon as the node has stopped.
fn run_until_the_restart(
    directory: &Path,
    method: Option<RestartMethod>,
    before: impl FnOnce(u64),
) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let test_cluster = TestCluster::new(directory);
        let voter = test_cluster.started::<TokioRuntime>(1, 1).await;
        let mut builder = test_cluster.node::<TokioRuntime>(2, 1);
        if let Some(method) = method {
            builder = builder.restart_by(method);
        }
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        before(node.me().boot);
        let join = node.join_cluster(vec![voter.local_addr().expect("it listens")]);
        join.await.expect("a member answered");
        members(&voter, 2).await;
        let restart = Restart {
            nodes: Some(vec![node.me().node]),
            ..Restart::default()
        };
        voter.rolling_restart(restart).await.expect("it leads");
        let stopped = async {
            while node.status().await.is_ok() {
                yield_now().await;
            }
        };
        with_timeout(&TokioRuntime::default(), "the stop", stopped).await;
    });
}

#[tokio::test]
async fn drain_fails_when_it_is_ended_or_its_node_stops() {
    for stops in [false, true] {
        let directory = tempfile::tempdir().expect("a directory");
        let (turns, _turn) = async_channel::unbounded();
        let all = three::<TokioRuntime>(&TestCluster::new(directory.path()), &turns).await;
        let leads = leader(&all[0]).await;
        let node = all.iter().find(|it| it.me().node != leads).expect("two");
        let request = node.request(node.me().node, b"x", MessagePriority::Normal, TIMEOUT);
        assert!(poll_once(request).await.is_none());
        let (mut events, draining) = (node.subscribe_to_events(), node.clone());
        let drained = tokio::spawn(async move { draining.drain(Duration::MAX).await });
        event::<TokioRuntime, _>(&mut events, "the handover", |it| {
            matches!(it, ClusterEvent::Drained { .. }).then_some(())
        })
        .await;
        // After one more round trip, the drain waits only for the request.
        let barrier = quorate_runtime::control::Command::Barrier;
        let _applied = node.propose(barrier).await.expect("a quorum");
        if stops {
            node.shutdown().await;
        } else {
            node.end_drain().await.expect("a quorum");
            drop(node.messages().try_next());
        }
        let drained = with_timeout(&TokioRuntime::default(), "the drain", drained).await;
        let error = drained.expect("it ran").expect_err("it is interrupted");
        assert_eq!(error == Error::Stopped, stops, "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_leave_ends_its_drain_during_a_rolling_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, (turns, turn)) = (TokioRuntime::default(), async_channel::unbounded());
    let mut all = three::<TokioRuntime>(&TestCluster::new(directory.path()), &turns).await;
    let leads = leader(&all[0]).await;
    all.sort_by_key(|it| it.me().node == leads);
    let node = &all[1];
    // A node that knows of no sessions leaves without a drain.
    let sessions = node.sessions();
    let opened = with_timeout(&runtime, "open", sessions.open()).await;
    opened.expect("it is open");
    let status = || node.sessions().status().expect("it runs");
    wait_for_status(node, |_| status().is_started.then_some(())).await;
    let restart = Restart {
        nodes: Some(vec![node.me().node]),
        ..Restart::default()
    };
    let plan = node.rolling_restart(restart).await.expect("a quorum");
    let hooked = with_timeout(&runtime, "its turn", turn.recv()).await;
    assert_eq!(hooked, Ok(node.me().node.0));

    // With one voter down, the cluster needs the votes of both others.
    all[0].shutdown().await;
    let left = with_timeout(&runtime, "leave", node.leave()).await;
    let is_refused = matches!(left, Err(Error::Refused(Refusal::StillVotes { .. })));
    assert!(is_refused, "{left:?}");
    let _may_have_ended = node.cancel_restart(plan).await;
    wait_for_status(node, |_| (!node.is_draining()).then_some(())).await;
}

#[tokio::test]
async fn hook_may_block_and_the_node_serves_again_if_it_panics() {
    node_serves_again_after_its_hook(true).await;
}

#[tokio::test]
async fn node_that_its_hook_does_not_stop_serves_again_when_the_plan_ends() {
    node_serves_again_after_its_hook(false).await;
}

async fn node_serves_again_after_its_hook(panics: bool) {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let (turns, turn) = async_channel::unbounded();
    let all = three::<TokioRuntime>(&cluster, &turns).await;
    let hook = RestartMethod::Hook(Arc::new(move || {
        // This panics on a thread that must not block.
        let sent = tokio::runtime::Handle::current().block_on(turns.send(4));
        sent.expect("it is unbounded");
        assert!(!panics, "a defect of the host");
    }));
    let builder = cluster.node::<TokioRuntime>(4, 3).restart_by(hook);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let seeds = Vec::from_iter(all[0].local_addr());
    node.join_cluster(seeds).await.expect("it joins");
    for it in &all {
        members(it, 4).await;
    }
    let (id, messages) = (node.me().node, node.messages());
    let restart = Restart {
        nodes: Some(vec![id]),
        ..Restart::default()
    };
    let plan = all[0].rolling_restart(restart).await.expect("a quorum");
    let hooked = with_timeout(&TokioRuntime::default(), "the hook", turn.recv()).await;
    assert_eq!(hooked, Ok(4));
    if !panics {
        all[0].cancel_restart(plan).await.expect("a quorum");
    }
    // The node refuses requests until it has noticed.
    let asking = async {
        loop {
            let refused = all[0]
                .request(id, b"x", MessagePriority::Normal, TIMEOUT)
                .await;
            assert_eq!(refused, Err(Error::PeerBusy { target: id }));
        }
    };
    let message = futures_lite::future::or(messages.next(), asking);
    let message = with_timeout(&TokioRuntime::default(), "a request", message).await;
    assert!(message.is_some());
}

#[tokio::test]
async fn drain_fails_when_it_is_ended_before_the_handover() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let draining = node.clone();
    let drained = tokio::spawn(async move { draining.drain(Duration::MAX).await });
    wait_for_status(&node, |_| node.is_draining().then_some(())).await;
    node.end_drain().await.expect("a quorum");
    let drained = with_timeout(&TokioRuntime::default(), "the drain", drained).await;
    assert_matches!(drained, Ok(Err(Error::NotDrained { .. })));
}

#[tokio::test]
async fn drain_ends_when_its_node_leaves() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let leave = async {
        wait_for_status(&node, |_| node.is_draining().then_some(())).await;
        node.leave().await.expect("it is the last member");
    };
    let both = zip(node.drain(Duration::MAX), leave);
    let (drained, ()) = with_timeout(&TokioRuntime::default(), "the drain", both).await;
    assert_eq!(drained, Err(Refusal::Left.into()));
}

#[tokio::test]
async fn node_that_has_just_started_knows_the_members_when_it_plans_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let (turns, _turn) = async_channel::unbounded();
    let all = three::<TokioRuntime>(&cluster, &turns).await;
    all[2].shutdown().await;
    let _none = std::fs::remove_file(cluster.home(3).join("data/members"));
    let late = start::<TokioRuntime>(&cluster, 3, Vec::new(), &turns).await;
    let restart = Restart {
        nodes: Some(vec![all[0].me().node, all[1].me().node]),
        ..Restart::default()
    };
    let seeds = Vec::from_iter(all[0].local_addr());
    let (plan, _) = zip(late.rolling_restart(restart), late.join_cluster(seeds)).await;
    plan.expect("both are members");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_bridge_between_the_other_voters_does_not_restart() {
    only_bridge_does_not_restart(3).await;
}

/// Two of the others are linked directly. That is a majority of three voters, but not of four.
#[tokio::test(flavor = "multi_thread")]
async fn only_bridge_among_four_voters_does_not_restart() {
    only_bridge_does_not_restart(4).await;
}

/// Node 3 reaches the other voters only through node 2.
async fn only_bridge_does_not_restart(voters: u64) {
    // A cut applies to all nodes of one runtime type. So node 3 needs another type than the others.
    type Alone = BrokenLink<quorate_smol::SmolRuntime>;
    type Others = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (turns, turn) = async_channel::unbounded();
    let three = start_among::<Alone>(&test_cluster, (3, voters), Vec::new(), &turns).await;
    let mut seeds = Vec::from_iter(three.local_addr());
    let _cut = Others::cut(seeds[0]);
    let mut others = Vec::new();
    for node in [1].into_iter().chain(4..=voters) {
        let other = start_among::<Others>(&test_cluster, (node, voters), Vec::new(), &turns).await;
        let address = other.local_addr().expect("it listens");
        seeds.push(address);
        others.push((other, Alone::cut(address)));
    }
    let two = start_among::<TokioRuntime>(&test_cluster, (2, voters), seeds, &turns).await;
    let mut events = two.subscribe_to_events();
    let is_bridged = |event| {
        matches!(
            event,
            ClusterEvent::PartitionChanged(PartitionStatus::Bridged { .. })
        )
        .then_some(())
    };
    event::<TokioRuntime, _>(&mut events, "a bridge", is_bridged).await;
    members(&two, others.len() + 2).await;
    let node = NodeId(2);
    let restart = Restart {
        nodes: Some(vec![node]),
        verify: Duration::ZERO,
        timeout: Duration::from_secs(3),
    };
    let plan = two.rolling_restart(restart).await.expect("a quorum");
    let end = end::<TokioRuntime>(&mut events, plan).await;
    assert_eq!((end, turn.len()), (RestartEnd::NotBack { node }, 0));
    let last = two.last_restart().await.expect("it runs").expect("a plan");
    assert_eq!((last.id, last.end), (plan, Some(end)));
}

#[tokio::test]
async fn node_with_a_broken_certificate_file_reports_it_and_restarts_only_after_the_repair() {
    let truncate = |file: &Path| fs::write(file, &fs::read(file)?[..100]);
    restarts_only_after_the_repair(quorate_tokio::CERTIFICATE_FILE, truncate).await;
}

#[tokio::test]
async fn node_whose_key_becomes_readable_for_all_reports_it_and_restarts_only_after_the_repair() {
    let expose = |file: &Path| fs::set_permissions(file, fs::Permissions::from_mode(0o644));
    restarts_only_after_the_repair(quorate_tokio::KEY_FILE, expose).await;
}

/// Damages a file of a learner's identity, so that the learner could not start again.
async fn restarts_only_after_the_repair(file: &str, damage: fn(&Path) -> io::Result<()>) {
    let directory = tempfile::tempdir().expect("a directory");
    let (test_cluster, node) = (TestCluster::new(directory.path()), NodeId(2));
    let voter = test_cluster.started::<TokioRuntime>(1, 1).await;
    let home = test_cluster.home(2);
    let certificates = test_cluster.authority.certificates(2, CLUSTER);
    certificates.write(&home).expect("there is room");
    let (turns, turn) = async_channel::unbounded();
    let hook = move || turns.try_send(()).expect("it is unbounded");
    let builder = ClusterNetworkManager::<TokioRuntime>::builder(([127, 0, 0, 1], 0).into())
        .home(&home)
        .voters([NodeId(1)])
        .restart_by(RestartMethod::Hook(Arc::new(hook)));
    let learner = builder.build().await.expect("a node");
    learner.start().await.expect("it starts");
    let seeds = Vec::from_iter(voter.local_addr());
    learner.join_cluster(seeds).await.expect("it joins");
    members(&voter, 2).await;

    let (file, intact) = (home.join(file), home.join("intact"));
    fs::copy(&file, &intact).expect("there is room");
    damage(&file).expect("it is ours");
    let (runtime, mut events) = (TokioRuntime::default(), voter.subscribe_to_events());
    let restart = |timeout| {
        let (nodes, verify) = (Some(vec![node]), Duration::ZERO);
        voter.rolling_restart(Restart {
            nodes,
            verify,
            timeout,
        })
    };
    let plan = restart(Duration::from_secs(2)).await.expect("a quorum");
    let ended = end::<TokioRuntime>(&mut events, plan).await;
    assert_eq!((ended, turn.len()), (RestartEnd::NotBack { node }, 0));
    let mut reports = async |has_problem| {
        while has_problem != (learner.health_check().await.to_string()).contains("old identity") {
            let _anything = runtime.within(POLL_INTERVAL, events.next()).await;
        }
    };
    with_timeout(&runtime, "the problem", reports(true)).await;
    fs::rename(&intact, &file).expect("it is ours");
    with_timeout(&runtime, "the repair", reports(false)).await;

    // The node has just read its files, and will not look again before its turn.
    fs::rename(&file, &intact).expect("it is ours");
    std::os::unix::fs::symlink(&file, &file).expect("a loop, which not even root can read");
    let plan = restart(Duration::from_secs(2)).await.expect("a quorum");
    let ended = end::<TokioRuntime>(&mut events, plan).await;
    assert_eq!((ended, turn.len()), (RestartEnd::NotBack { node }, 0));

    fs::rename(intact, &file).expect("it is ours");
    restart(TIMEOUT).await.expect("a quorum");
    with_timeout(&runtime, "its turn", turn.recv())
        .await
        .expect("the hook lives");
}
