//! Sessions on real nodes: whichever node dies, another resumes from the last saved state, and no
//! request is applied twice.

use std::assert_matches;
use std::time::Duration;

use futures_lite::future::{or, poll_once, yield_now, zip};
use quorate_runtime::control::sessions::{Placement, SessionEffect};
use quorate_runtime::control::{self, Effect, SessionCommand};
use quorate_runtime::core::node::{Answer, Command, Config, Refusal};
use quorate_runtime::id::Epoch;
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{ClusterEvent, ClusterNetworkManager, Error, Session, SessionId, Turn};
use quorate_tests::cluster::{
    TIMEOUT, TestCluster, event, leader, members, wait_for_status, with_timeout,
};
use quorate_tokio::TokioRuntime;

use crate::identities::connect;

on_both_runtimes!(
    session_resumes_after_its_owner_stops,
    sessions_are_handed_over_before_a_node_stops,
    hand_over_fails_when_no_other_node_can_take_the_sessions,
    no_session_is_lost_when_its_owner_and_its_backup_leave_at_once,
    leave_during_a_pause_does_not_drain,
    drain_during_a_pause_moves_no_session,
    drained_node_hands_over_a_bucket_that_it_gets_late,
    leave_of_an_operator_hands_over_the_sessions,
    refused_leave_ends_its_drain_after_its_future_is_dropped,
    drain_fails_when_the_node_stops_with_sessions,
    session_call_fails_at_a_node_that_has_left_and_gets_no_answer,
);

type Node<S> = ClusterNetworkManager<S>;

/// Three nodes with a leader. Voter management is off, so stopped nodes remain voters. Otherwise
/// the last node could become the only voter if the second one took a second to stop.
pub(super) async fn three<S: Runtime>(test_cluster: &TestCluster) -> Vec<Node<S>> {
    three_with(test_cluster, |_| {}).await
}

async fn three_with<S: Runtime>(
    test_cluster: &TestCluster,
    adjust: fn(&mut Config),
) -> Vec<Node<S>> {
    let mut all: Vec<Node<S>> = Vec::new();
    for node in 1..=3 {
        let builder = test_cluster.node::<S>(node, 3).configure(adjust);
        let builder = builder.configure(|config| config.voter_management.target = 0);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if let Some(first) = all.first() {
            let joined = manager.join_cluster(vec![first.local_addr().expect("it listens")]);
            let joined = with_timeout(&S::default(), "join", joined).await;
            joined.expect("a member answered");
        }
        all.push(manager);
    }
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    all
}

async fn open<S: Runtime>(manager: &Node<S>) -> Session<S> {
    let opened = manager.sessions();
    let opened = with_timeout(&S::default(), "open", opened.open()).await;
    opened.expect("it is open")
}

async fn resume<S: Runtime>(manager: &Node<S>, id: SessionId) -> Result<Session<S>, Error> {
    let sessions = manager.sessions();
    with_timeout(&S::default(), "resume", sessions.resume(id)).await
}

async fn save<S: Runtime>(session: &mut Session<S>, request: u64) -> Result<(), Error> {
    let (state, reply) = (format!("after {request}"), format!("reply {request}"));
    let saved = session.save(request, state, reply);
    with_timeout(&S::default(), "save", saved).await
}

async fn session_resumes_after_its_owner_stops<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut all = three::<S>(&TestCluster::new(directory.path())).await;
    let mut session = open(&all[0]).await;
    assert_eq!(session.turn(1), Turn::New);
    for request in 1..=3 {
        assert_eq!(session.next_sequence(), request);
        save(&mut session, request).await.expect("it is saved");
    }
    // The node that owns the session stops.
    let is_owner = |manager: &Node<S>| manager.sessions().status().expect("it runs").sessions == 1;
    let owner = all.iter().position(is_owner).expect("somebody does");
    all.remove(owner).shutdown().await;
    let id = session.id();
    let mut resumed = resume(&all[1], id).await.expect("it resumes");
    assert_eq!(&**resumed.state(), b"after 3");
    assert_eq!(resumed.turn(3), Turn::Done(b"reply 3".to_vec().into()));
    assert_eq!(resumed.turn(5), Turn::Early { next: 4 });
    save(&mut resumed, 4).await.expect("it is saved");
    let elsewhere = resume(&all[0], id).await.expect("it resumes there");
    assert_eq!(&**elsewhere.state(), b"after 4");
    let session = id;
    assert_eq!(
        save(&mut resumed, 5).await,
        Err(Error::SessionMoved { session })
    );
    let ended = with_timeout(&S::default(), "end", elsewhere.end()).await;
    assert_eq!(ended, Ok(()));
    let lost = resume(&all[1], id).await.err();
    assert_eq!(lost, Some(Error::SessionLost { session }));

    // The backup of a session stops, and without a majority no new backup can be assigned.
    let id = open(&all[0]).await.id();
    let owner = all.iter().position(is_owner).expect("somebody does");
    let mut session = resume(&all[owner], id).await.expect("it resumes");
    all.remove(1 - owner).shutdown().await;
    let saved = session.save_soon(1, "after 1", "reply 1");
    let saved = with_timeout(&S::default(), "save soon", saved).await;
    assert_eq!(saved, Ok(()), "it does not wait for the backup");
    assert_eq!(session.turn(1), Turn::Done(b"reply 1".to_vec().into()));
    for manager in all {
        assert!(manager.messages().try_next().is_none());
        manager.shutdown().await;
    }
}

async fn sessions_are_handed_over_before_a_node_stops<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(&TestCluster::new(directory.path())).await;
    let mut ids = Vec::new();
    for _ in 0..60 {
        let mut session = open(&all[0]).await;
        save(&mut session, 1).await.expect("it is saved");
        ids.push(session.id());
    }
    let held = |manager: &Node<S>| manager.sessions().status().expect("it runs").sessions;
    let before: Vec<usize> = all.iter().map(held).collect();
    assert_eq!(before.iter().sum::<usize>(), 60);
    let mut rounds = Vec::new();
    let mut events = all[0].subscribe_to_events();
    let sessions = all[1].sessions();
    let handed = sessions.hand_over(|status| rounds.push(status.sessions));
    with_timeout(&S::default(), "hand over", handed)
        .await
        .expect("it runs");
    assert_eq!((rounds[0], held(&all[1])), (before[1], 0));
    all[1].shutdown().await;
    for id in ids {
        let session = resume(&all[2], id).await.expect("none is lost");
        assert_eq!(session.turn(1), Turn::Done(b"reply 1".to_vec().into()));
    }
    let moved = [&all[0], &all[2]].map(|it| it.get_all_metrics().sessions_migrated);
    assert_eq!(moved.iter().sum::<u64>(), before[1] as u64);
    let mut reported = 0;
    while reported < moved[0] {
        let came = event::<S, _>(&mut events, "the moved sessions", |event| {
            if let ClusterEvent::SessionsMigrated { count } = event {
                return Some(count);
            }
            None
        });
        reported += came.await;
    }
    assert_eq!(reported, moved[0]);
    for manager in [&all[0], &all[2]] {
        manager.shutdown().await;
    }
}

async fn hand_over_fails_when_no_other_node_can_take_the_sessions<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = TestCluster::new(directory.path()).node::<S>(1, 1);
    let builder = builder.configure(|it| it.control.proposal_timeout = Duration::from_secs(1));
    let alone = builder.build().await.expect("a node");
    alone.start().await.expect("it starts");
    let mut session = open(&alone).await;
    let sessions = alone.sessions();
    wait_for_status(&alone, |_| {
        sessions.status().ok().filter(|it| it.buckets > 0)
    })
    .await;
    let handed = with_timeout(&S::default(), "hand over", sessions.hand_over(|_| {})).await;
    assert_eq!(handed, Err(Error::NoSessionBackup));
    assert_eq!(save(&mut session, 1).await, Ok(()));
    alone.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_without_a_backup_degrade_the_health() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<TokioRuntime>(&TestCluster::new(directory.path())).await;
    let _session = open(&all[0]).await;
    for (node, is_alone) in [(1, false), (2, true)] {
        all[node].drain(TIMEOUT).await.expect("n1 takes over");
        all[0].read_latest("any").await.expect("a quorum");
        let problems = all[0].health_check().await.problems.concat();
        assert_eq!(problems.contains("have no backup"), is_alone, "{problems}");
    }
}

/// A drain gives up exclusive roles, and a paused leader would not grant them again.
async fn leave_during_a_pause_does_not_drain<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(&TestCluster::new(directory.path())).await;
    let first = leader(&all[0]).await;
    let follower = all.iter().find(|it| it.me().node != first);
    let follower = follower.expect("two follow");
    open(follower).await;
    let paused = follower.pause_placement(Duration::from_mins(10)).await;
    paused.expect("a quorum decides");
    let mut events = follower.subscribe_to_events();
    let left = with_timeout(&S::default(), "leave", follower.leave()).await;
    assert_matches!(left, Err(Error::Refused(_)));
    for manager in &all {
        manager.shutdown().await;
    }
    while let Some(event) = events.next().await {
        let event = event.expect("few events").event;
        assert!(!matches!(event, ClusterEvent::Drained { .. }), "{event:?}");
    }
}

async fn drain_during_a_pause_moves_no_session<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(&TestCluster::new(directory.path())).await;
    let first = leader(&all[0]).await;
    let follower = all.iter().find(|it| it.me().node != first);
    let follower = follower.expect("two follow");
    open(follower).await;
    let sessions = follower.sessions();
    let owns = || sessions.status().ok().filter(|it| it.buckets > 0);
    wait_for_status(follower, |_| owns()).await;
    let paused = follower.pause_placement(Duration::from_mins(10)).await;
    let drained = follower.drain(Duration::from_secs(2)).await;
    assert!(drained.is_err() && owns().is_some(), "{drained:?}");
    let resumed = follower.resume_placement(paused.expect("a pause")).await;
    resumed.expect("a quorum decides");
    follower.drain(TIMEOUT).await.expect("it drains");
    for manager in &all {
        manager.shutdown().await;
    }
}

async fn drained_node_hands_over_a_bucket_that_it_gets_late<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(&TestCluster::new(directory.path())).await;
    all[0].drain(TIMEOUT).await.expect("it drains");
    // A leader proposes this if it has not applied the drain yet.
    let buckets = vec![Placement {
        bucket: 0,
        expected: Epoch(0),
        owner: all[0].me(),
        backup: Some(all[1].me()),
        target: None,
    }];
    let place = control::Command::Sessions(SessionCommand::Place { buckets });
    let placed = all[1].propose(place).await.expect("a quorum decides");
    let one = Effect::Sessions(SessionEffect::Placed { buckets: 1 });
    assert_eq!(placed.outcome, Ok(one));
    let status = || all[1].sessions().status().expect("it runs");
    wait_for_status(&all[1], |_| (status().buckets == 1).then_some(())).await;
    for manager in &all {
        manager.shutdown().await;
    }
}

async fn no_session_is_lost_when_its_owner_and_its_backup_leave_at_once<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    // A leave stops handing over after this time, and a busy machine needs more than the default.
    let patient = |config: &mut Config| config.membership.leave_timeout = TIMEOUT;
    let all = three_with::<S>(&TestCluster::new(directory.path()), patient).await;
    let mut ids = Vec::new();
    for _ in 0..60 {
        let mut session = open(&all[0]).await;
        save(&mut session, 1).await.expect("it is saved");
        ids.push(session.id());
    }
    let leaves = futures_lite::future::zip(all[1].leave(), all[2].leave());
    let left = with_timeout(&S::default(), "leave", leaves).await;
    assert_eq!(left, (Ok(()), Ok(())));
    for manager in &all[1..] {
        let status = manager.sessions().status().expect("it runs");
        assert_eq!((status.buckets, status.backups), (0, 0));
        manager.shutdown().await;
    }
    for id in ids {
        let session = resume(&all[0], id).await.expect("none is lost");
        assert_eq!(session.turn(1), Turn::Done(b"reply 1".to_vec().into()));
    }
    // The last node has no peer to hand them to.
    let left = with_timeout(&S::default(), "leave", all[0].leave()).await;
    assert_eq!((left, all[0].is_draining()), (Ok(()), false));
    all[0].shutdown().await;
}

async fn leave_of_an_operator_hands_over_the_sessions<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let all = three::<S>(&test_cluster).await;
    let mut ids = Vec::new();
    for _ in 0..60 {
        ids.push(open(&all[0]).await.id());
    }
    let second = connect(&test_cluster, "operator-anna", &all[1]).await;
    let third = connect(&test_cluster, "operator-anna", &all[2]).await;
    let leaves = futures_lite::future::zip(second.ask(Command::Leave), third.ask(Command::Leave));
    let left = with_timeout(&S::default(), "leave", leaves).await;
    assert_eq!(left, (Ok(Answer::Left), Ok(Answer::Left)));
    for id in ids {
        resume(&all[0], id).await.expect("none is lost");
    }
    for manager in &all {
        manager.shutdown().await;
    }
}

async fn refused_leave_ends_its_drain_after_its_future_is_dropped<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut all = three::<S>(&TestCluster::new(directory.path())).await;
    open(&all[0]).await;
    // A node that knows of no sessions leaves without a drain.
    for node in &all {
        let status = || node.sessions().status().expect("it runs");
        wait_for_status(node, |_| status().is_started.then_some(())).await;
    }
    // With one voter down, the cluster needs the votes of both others.
    let first = leader(&all[0]).await;
    all.sort_by_key(|it| it.me().node == first);
    all[0].shutdown().await;
    let node = &all[1];
    let leave = async { panic!("it ended before it drained: {:?}", node.leave().await) };
    let drains = wait_for_status(node, |_| node.is_draining().then_some(()));
    or(drains, leave).await;
    wait_for_status(node, |_| (!node.is_draining()).then_some(())).await;
    let voters = node.status().await.expect("it runs").voters;
    assert!(voters.contains(node.me().node), "the leave was refused");
    for manager in &all {
        manager.shutdown().await;
    }
}

async fn drain_fails_when_the_node_stops_with_sessions<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut all = three::<S>(&TestCluster::new(directory.path())).await;
    open(&all[0]).await;
    let first = leader(&all[0]).await;
    all.sort_by_key(|it| it.me().node == first);
    let (node, long) = (&all[0], Duration::from_mins(10));
    let backups = || node.sessions().status().expect("it runs").backups;
    wait_for_status(node, |_| (backups() > 0).then_some(())).await;
    // During a pause, the node keeps its backup copies.
    node.pause_placement(long).await.expect("a quorum");
    let stop = async {
        wait_for_status(node, |_| node.is_draining().then_some(())).await;
        node.shutdown().await;
    };
    let (drained, ()) = with_timeout(&S::default(), "drain", zip(node.drain(long), stop)).await;
    assert_eq!(drained, Err(Error::Stopped));
    for manager in &all {
        manager.shutdown().await;
    }
}

#[tokio::test]
async fn node_that_joins_gets_buckets_and_no_save_fails() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let all = three::<TokioRuntime>(&cluster).await;
    let mut sessions = Vec::new();
    for _ in 0..60 {
        sessions.push(open(&all[0]).await);
    }
    let joined = cluster.node::<TokioRuntime>(4, 3).build().await;
    let joined = joined.expect("a node");
    joined.start().await.expect("it starts");
    let join = joined.join_cluster(Vec::from_iter(all[0].local_addr()));
    join.await.expect("a member answered");
    // Only one session changes, so the others must be copied.
    let (mut busy, mut done) = (open(&all[0]).await, 0);
    let status = || joined.sessions().status().expect("it runs");
    let is_backup = || status().backups >= 200;
    let is_owner = || status().migrated > 0;
    for has_happened in [&is_backup as &(dyn Fn() -> bool + Sync), &is_owner] {
        let saves = async {
            while !has_happened() {
                done += 1;
                save(&mut busy, done).await.expect("it is saved");
                TokioRuntime::default()
                    .sleep(Duration::from_millis(5))
                    .await;
            }
        };
        with_timeout(&TokioRuntime::default(), "spread", saves).await;
    }
    all[1].shutdown().await;
    for session in &sessions {
        resume(&all[2], session.id()).await.expect("none is lost");
    }
    let busy = resume(&all[2], busy.id()).await.expect("it resumes");
    assert_eq!(busy.turn(done + 1), Turn::New);
    for manager in [&all[0], &all[2], &joined] {
        manager.shutdown().await;
    }
}

#[tokio::test]
async fn each_boot_resumes_as_another_holder_during_its_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let all = three::<TokioRuntime>(&cluster).await;
    let id = open(&all[0]).await.id();
    for _ in 0..2 {
        let builder = cluster.node::<TokioRuntime>(4, 3);
        let node = builder.build().await.expect("a node");
        let mut start = Box::pin(node.start());
        while poll_once(&mut start).await.is_none() && node.local_addr().is_none() {
            yield_now().await;
        }
        let join = node.join_cluster(Vec::from_iter(all[0].local_addr()));
        zip(resume(&node, id), join).await.0.expect("it is resumed");
        resume(&all[0], id).await.expect("it moves back");
        node.shutdown().await;
    }
}

async fn session_call_fails_at_a_node_that_has_left_and_gets_no_answer<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut all = three::<S>(&TestCluster::new(directory.path())).await;
    let former = all.remove(2);
    let mut session = open(&former).await;
    former.drain(TIMEOUT).await.expect("it hands over");
    let left = with_timeout(&S::default(), "the leave", former.leave()).await;
    left.expect("two voters stay");
    for node in all {
        node.shutdown().await;
    }
    let saved = with_timeout(&S::default(), "the save", session.save(1, "a", "b")).await;
    assert!(saved.expect_err("nobody answers").may_have_happened());
}

#[tokio::test]
async fn save_of_request_zero_is_refused_and_the_session_continues() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<TokioRuntime>(&TestCluster::new(directory.path())).await;
    let mut session = open(&all[0]).await;
    assert_eq!(save(&mut session, 0).await, Err(Error::ZeroSequence));
    assert_eq!(save(&mut session, 1).await, Ok(()));
}

/// During a pause it hands over nothing, and it will never learn that its buckets have moved.
#[tokio::test]
async fn node_that_has_left_refuses_to_save_the_sessions_that_it_stores() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let voter = cluster.started::<TokioRuntime>(1, 1).await;
    let learner = cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = Vec::from_iter(voter.local_addr());
    learner.join_cluster(seeds).await.expect("it joins");
    leader(&learner).await;
    // One of the two nodes is its owner, and the other its backup.
    let mut session = open(&learner).await;
    let pause = voter.pause_placement(TIMEOUT).await.expect("a quorum");
    wait_for_status(&learner, |it| (it.applied >= pause).then_some(())).await;
    learner.leave().await.expect("it has no vote");
    assert_eq!(
        session.save_soon(1, "a", "b").await,
        Err(Refusal::Left.into())
    );
}

#[test]
fn session_id_and_payload_are_read_back_from_json() {
    use quorate_runtime::{Payload, SessionId};
    let sent = (SessionId(u128::MAX - 1), Payload::copy_from(b"abc"));
    let json = serde_json::json!(sent);
    assert_eq!(json[0], sent.0.to_string(), "JavaScript rounds a number");
    assert_eq!(serde_json::from_str(&json.to_string()).ok(), Some(sent));
}
