//! Clusters of real nodes on loopback: they join, elect a leader, replicate, exchange messages, and
//! survive the loss of a node.

use std::assert_matches;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_lite::future::poll_once;
use quorate_runtime::runtime::Runtime;
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{
    CLUSTER, TestCluster, event, leader, members, wait_for_status, with_timeout,
};
use quorate_tokio::control::{Command, Effect, Refused};
use quorate_tokio::id::{ClientId, Epoch, RequestId, RoleName};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{
    ClusterEvent, ClusterNetworkManager, Error, MessagePriority, NodeId, Placement, Request,
};

type Tokio = quorate_runtime::ClusterNetworkManager<TokioRuntime>;

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

/// A node with the role `primary`, started and joined through the first one.
async fn member<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    seeds: &[std::net::SocketAddr],
) -> quorate_runtime::ClusterNetworkManager<S> {
    let builder = test_cluster
        .node::<S>(node, 3)
        .role(primary(), Placement::Leader);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if !seeds.is_empty() {
        let joined =
            with_timeout(&S::default(), "join", manager.join_cluster(seeds.to_vec())).await;
        joined.expect("a member answered");
    }
    manager
}

async fn three(test_cluster: &TestCluster) -> [Tokio; 3] {
    let first = member::<TokioRuntime>(test_cluster, 1, &[]).await;
    let seed = [first.local_addr().expect("it listens")];
    let second = member(test_cluster, 2, &seed).await;
    let third = member(test_cluster, 3, &seed).await;
    let all = [first, second, third];
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    all
}

/// The role's holder writes a register under its epoch; any node forwards it to the leader.
async fn write<S: Runtime>(
    manager: &quorate_runtime::ClusterNetworkManager<S>,
    key: &str,
    value: &str,
) {
    let mut events = manager.subscribe_to_events();
    let written = async {
        loop {
            if let Some(state) = manager.role(primary()).state()
                && state.holder.is_some()
            {
                let command = Command::Write {
                    role: primary(),
                    epoch: state.epoch,
                    key: key.into(),
                    value: value.as_bytes().to_vec().into(),
                };
                let outcome = manager.propose(command).await.expect("applied").outcome;
                // An election may move the role before the write is applied.
                if !matches!(outcome, Err(Refused::StaleEpoch { .. })) {
                    return outcome;
                }
            }
            let _anything = events.next().await;
        }
    };
    let outcome = with_timeout(&S::default(), "write", written).await;
    assert_matches!(outcome, Ok(Effect::Written { .. }));
}

/// The value of a register, once this node has applied all earlier commits.
async fn read<S: Runtime>(
    manager: &quorate_runtime::ClusterNetworkManager<S>,
    key: &str,
) -> Vec<u8> {
    let barrier = with_timeout(&S::default(), "barrier", manager.propose(Command::Barrier)).await;
    let barrier = barrier.expect("applied");
    barrier.outcome.expect("it is done");
    wait_for_status(manager, |it| (it.applied >= barrier.index).then_some(())).await;
    manager
        .read(key)
        .await
        .expect("it runs")
        .expect("written")
        .value
        .to_vec()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_three_concurrent_compare_and_sets_wins() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path())).await;
    // The leader does not place this role, so an election does not change its epoch.
    let role = RoleName::new("writer").expect("a name");
    let (holder, expected) = (all[0].me(), Epoch(0));
    let grant = Command::GrantRole {
        role: role.clone(),
        holder,
        expected,
    };
    let Ok(Effect::Granted { epoch }) = all[0].propose(grant).await.expect("a quorum").outcome
    else {
        panic!("it is not granted");
    };
    let claim = async |node: usize| {
        let (role, key, value) = (role.clone(), "owner".into(), vec![b'x'; node].into());
        let write = Command::WriteIf {
            role,
            epoch,
            key,
            expected: 0,
            value,
        };
        all[node].propose(write).await.expect("a quorum").outcome
    };
    let outcomes: [_; 3] = tokio::join!(claim(0), claim(1), claim(2)).into();
    let winner = read(&all[0], "owner").await.len();
    for (node, outcome) in outcomes.into_iter().enumerate() {
        match node == winner {
            true => assert_eq!(outcome, Ok(Effect::Written { version: 1 })),
            false => assert_eq!(outcome, Err(Refused::OtherVersion { current: 1 })),
        }
    }
}

/// Reads a register that does not exist, again and again until `is_over` is set.
async fn read_until(manager: &Tokio, is_over: &AtomicBool) {
    while !is_over.load(Ordering::SeqCst) {
        assert_eq!(manager.read_latest("unwritten").await, Ok(None));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn linearizable_read_of_a_register_outlasts_leadership_transfers() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let all = three(&cluster).await;
    let is_over = AtomicBool::new(false);
    let [first, second, third] = all.each_ref().map(|it| read_until(it, &is_over));
    let transfers = async {
        let mut done = 0;
        while done < 5 {
            let leader = usize::try_from(leader(&all[0]).await.0).expect("a small number");
            done += u32::from(all[leader - 1].transfer_leadership(None).await.is_ok());
        }
        is_over.store(true, Ordering::SeqCst);
    };
    let joined = async { tokio::join!(first, second, third, transfers) };
    with_timeout(&runtime, "the transfers and the reads", joined).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_agree_and_survive_the_loss_of_one() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path())).await;
    let quorum = async {
        while !all[0].has_quorum().await.expect("it runs") {
            wait_for_status(&all[0], |status| status.has_quorum.then_some(())).await;
        }
    };
    with_timeout(&TokioRuntime::default(), "quorum", quorum).await;
    write(&all[1], "city", "Utrecht").await;
    for manager in &all {
        let latest = manager.read_latest("city").await;
        let register = latest.expect("confirmed").expect("written");
        assert_eq!(&*register.value, b"Utrecht");
        assert_eq!(read(manager, "city").await, b"Utrecht");
    }
    let first = leader(&all[0]).await;
    let request = Request::to_role(primary());
    let chosen = all[2].pick(&request).expect("the role is held");
    assert!(chosen.epoch.is_some());

    let (gone, left): (Vec<&Tokio>, Vec<&Tokio>) =
        all.iter().partition(|manager| manager.name().node == first);
    let (mut events, mut deaths) = (left[0].subscribe_to_events(), left[0].subscribe_to_events());
    let mut grants = left[0].subscribe_to_events();
    gone[0].shutdown().await;
    let next = event::<TokioRuntime, _>(&mut events, "another leader", |event| {
        if let ClusterEvent::LeaderChanged {
            leader: Some(leader),
            ..
        } = event
        {
            return (leader != first).then_some(leader);
        }
        None
    });
    assert_ne!(next.await, first);
    event::<TokioRuntime, _>(&mut deaths, "its death", |event| {
        matches!(event, ClusterEvent::Died { peer, .. } if peer.node == first).then_some(())
    })
    .await;
    // Until the role has moved, a write would carry the dead holder's epoch.
    event::<TokioRuntime, _>(&mut grants, "another holder", |event| {
        matches!(event, ClusterEvent::RoleChanged { holder: Some(it), .. } if it.node != first)
            .then_some(())
    })
    .await;
    write(left[0], "city", "Delft").await;
    assert_eq!(read(left[1], "city").await, b"Delft");
    for manager in left {
        manager.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_proposal_takes_effect_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path()).with_stable_leader()).await;
    write(&all[0], "count", "0").await;
    let epoch = all[0].role(primary()).state().expect("granted").epoch;
    let command = || Command::Write {
        role: primary(),
        epoch,
        key: "count".into(),
        value: b"1".to_vec().into(),
    };
    let (client, request) = (ClientId(7), RequestId(1));
    let first = all[1]
        .propose_as(client, request, command())
        .await
        .expect("applied");
    let again = all[2]
        .propose_as(client, request, command())
        .await
        .expect("applied");
    assert_eq!(first.outcome, again.outcome);
    let barrier = all[0].propose(Command::Barrier).await.expect("applied");
    barrier.outcome.expect("it is done");
    wait_for_status(&all[0], |it| (it.applied >= barrier.index).then_some(())).await;
    assert_eq!(
        all[0]
            .read("count")
            .await
            .expect("it runs")
            .expect("written")
            .version,
        2
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_exchange_messages_and_requests() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path())).await;
    let address = all[1].local_addr().expect("it listens");
    for number in 0..100_u32 {
        let sent = all[0].send_message(NodeId(2), address, number.to_le_bytes());
        with_timeout(&TokioRuntime::default(), "send", sent)
            .await
            .expect("confirmed");
    }
    let messages = all[1].messages();
    for number in 0..100_u32 {
        let incoming = with_timeout(&TokioRuntime::default(), "message", messages.next()).await;
        let incoming = incoming.expect("it runs");
        assert_eq!(
            (incoming.from, &*incoming.payload),
            (NodeId(1), &number.to_le_bytes()[..])
        );
        assert!(incoming.reply.is_none());
    }
    let host = tokio::spawn(async move {
        while let Some(incoming) = messages.next().await {
            match (incoming.reply, &*incoming.payload) {
                (Some(reply), b"ignore me") => drop(reply),
                (Some(reply), payload) => reply.send([payload, b"!"].concat()).expect("queued"),
                (None, _) => {}
            }
        }
    });
    let ask = |text: &'static str| {
        all[2].request(
            NodeId(2),
            text,
            MessagePriority::High,
            Duration::from_secs(20),
        )
    };
    assert_eq!(ask("hello").await.expect("a reply").to_vec(), b"hello!");
    assert_eq!(
        ask("ignore me").await,
        Err(Error::Unanswered { target: NodeId(2) })
    );
    let target = NodeId(2);
    let sent = all[0].send_message(target, address, vec![0; 3 << 20]).await;
    assert_eq!(sent, Ok(()), "a long message goes over a stream");
    let long = vec![0; (64 << 20) + 1];
    let refused = all[0]
        .send_message(target, address, long)
        .await
        .expect_err("too long");
    assert_matches!(refused, Error::TooLarge { .. });
    // A host can also send a request to its own node.
    let own = all[1].request(
        target,
        "own",
        MessagePriority::Normal,
        Duration::from_secs(20),
    );
    assert_eq!(own.await.expect("a reply").to_vec(), b"own!");
    all[1].shutdown().await;
    with_timeout(&TokioRuntime::default(), "the queue ends", host)
        .await
        .expect("no panic");
    let dead = all[0].request(
        target,
        "x",
        MessagePriority::Normal,
        Duration::from_millis(300),
    );
    assert!(dead.await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn full_inbox_causes_back_pressure() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let sender: ClusterNetworkManager = test_cluster.started(1, 1).await;
    let receiver: ClusterNetworkManager = test_cluster.started(2, 1).await;
    let (target, address) = (NodeId(2), receiver.local_addr().expect("it listens"));
    let payload = vec![0; 60 * 1024];
    let sent = sender.send_message(target, address, &payload);
    with_timeout(&TokioRuntime::default(), "send", sent)
        .await
        .expect("there is room");
    let mut accepted: u32 = 1;
    // The receiving host reads nothing, so the send queue fills up.
    let refused = loop {
        match sender.try_send_message(target, &payload, MessagePriority::Normal) {
            Ok(()) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < 10_000, "the inbox has no bound");
    };
    assert_eq!(refused, Error::Backlog { target });
    // The backlog of one class does not concern another.
    let waiting = sender.send_message(target, address, &payload);
    let limit = Duration::from_millis(200);
    let still = TokioRuntime::default().within(limit, waiting).await;
    assert_eq!(still, None);
    let (class, other) = (MessagePriority::High, vec![b"urgent".to_vec()]);
    let sent = sender.send_messages(target, address, &other, class);
    with_timeout(&TokioRuntime::default(), "send", sent)
        .await
        .expect("another class");
    // Nothing that was accepted is lost, and there is room again.
    let messages = receiver.messages();
    let mut lens = Vec::new();
    for _ in 0..=accepted {
        let incoming = with_timeout(&TokioRuntime::default(), "message", messages.next()).await;
        lens.push(incoming.expect("it runs").payload.len());
    }
    let long = lens.iter().filter(|len| **len == payload.len());
    assert_eq!(long.count(), accepted as usize);
    let sent = sender.send_message(target, address, "at last");
    with_timeout(&TokioRuntime::default(), "send", sent)
        .await
        .expect("confirmed");
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_are_routed_round_robin_to_live_nodes() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path())).await;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..3 {
        let target = all[0]
            .route_query("select 1", MessagePriority::Normal)
            .await;
        seen.insert(target.expect("three are alive"));
    }
    assert_eq!(seen.len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_on_tokio_and_on_smol_form_one_cluster() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path()).with_stable_leader();
    let first = member::<TokioRuntime>(&test_cluster, 1, &[]).await;
    let seed = [first.local_addr().expect("it listens")];
    let second = member::<SmolRuntime>(&test_cluster, 2, &seed).await;
    let third = member::<SmolRuntime>(&test_cluster, 3, &seed).await;
    members(&first, 3).await;
    members(&second, 3).await;
    members(&third, 3).await;
    assert_eq!(leader(&first).await, leader(&second).await);
    write(&second, "spoken", "by smol").await;
    assert_eq!(read(&first, "spoken").await, b"by smol");
    let messages = second.messages();
    let sent = first.send_message(NodeId(2), second.local_addr().expect("it listens"), "hi");
    with_timeout(&TokioRuntime::default(), "send", sent)
        .await
        .expect("confirmed");
    let incoming = with_timeout(&SmolRuntime::default(), "message", messages.next()).await;
    assert_eq!(incoming.expect("it runs").payload.to_vec(), b"hi");
    second.shutdown().await;
    third.shutdown().await;
    first.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_leaves_is_not_declared_dead() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path())).await;
    let mut events = all[0].subscribe_to_events();
    with_timeout(&TokioRuntime::default(), "leave", all[2].leave())
        .await
        .expect("spread");
    all[2].shutdown().await;
    let how = event::<TokioRuntime, _>(&mut events, "its leave", |event| {
        if let ClusterEvent::Left { peer } = event {
            return (peer.node == NodeId(3)).then_some("left");
        }
        matches!(event, ClusterEvent::Died { .. }).then_some("died")
    });
    assert_eq!(how.await, "left");
    assert_eq!(all[0].get_alive_members().await.expect("it runs").len(), 2);
}

#[tokio::test]
async fn join_after_a_dropped_leave_ends_as_a_member() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three(&TestCluster::new(directory.path())).await;
    let mut events = all[0].subscribe_to_events();
    assert!(poll_once(all[2].leave()).await.is_none());
    let joined = all[2].join_cluster(Vec::from_iter(all[0].local_addr()));
    joined.await.expect("a member answered");
    let left = |event| matches!(event, ClusterEvent::Left { .. }).then_some(());
    event::<TokioRuntime, _>(&mut events, "its leave", left).await;
    members(&all[0], 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn learners_take_over_after_all_voters_have_left() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (mut all, mut seeds): (Vec<Tokio>, Vec<_>) = (Vec::new(), Vec::new());
    for node in 1..=5 {
        let builder = test_cluster
            .node(node, 3)
            .role(primary(), Placement::Leader);
        let builder = builder.configure(|config| config.voter_management.target = 3);
        let manager: Tokio = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if node > 1 {
            let joined = manager.join_cluster(seeds.clone()).await;
            joined.expect("a member answered");
        }
        seeds.extend(manager.local_addr());
        all.push(manager);
    }
    for manager in &all {
        members(manager, 5).await;
        leader(manager).await;
    }
    write(&all[4], "kept", "value").await;
    let stay = all.split_off(3);
    for voter in all {
        with_timeout(&TokioRuntime::default(), "leave", voter.leave())
            .await
            .expect("its vote is handed over");
        voter.shutdown().await;
    }
    for learner in &stay {
        let leads = leader(learner).await;
        assert!(leads > NodeId(3), "{leads} has left");
        write(learner, "new", "value").await;
        let kept = learner.read("kept").await.expect("it runs");
        assert!(kept.is_some(), "nothing is lost");
    }
}

#[test]
fn node_runs_on_a_smol_executor_of_its_own() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let executor = std::sync::Arc::new(smol::Executor::new());
    let builder =
        quorate_smol::Builder::new(SmolRuntime::on(&executor), ([127, 0, 0, 1], 0).into())
            .home(test_cluster.home(1))
            .identity(test_cluster.authority.certificates(1, CLUSTER).identity())
            .voters([NodeId(1)]);
    let manager = smol::block_on(executor.run(async {
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        assert_eq!(leader(&manager).await, NodeId(1));
        manager
    }));
    drop(executor);
    let late = smol::block_on(manager.propose(Command::Barrier));
    assert!(late.is_err(), "its tasks have ended with the executor");
}
