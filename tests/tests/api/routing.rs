//! Requests reach the right node: through the public API, on both runtimes.

use std::assert_matches;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use quorate_core::balance::Verdict;
use quorate_runtime::runtime::Runtime;
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{TestCluster, event, leader, members, wait_for_status, with_timeout};
use quorate_tokio::id::{Epoch, RoleName, Zone};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{
    ClusterEvent, Error, MessagePriority, NoTarget, NodeId, Placement, Request, RequestOutcome,
    Status, Strategy,
};

type Manager<S> = quorate_runtime::ClusterNetworkManager<S>;

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

/// Three members in the given zones and data centres. One of them holds the role `primary`.
async fn three<S: Runtime>(
    test_cluster: &TestCluster,
    places: [(&str, &str); 3],
) -> Vec<Manager<S>> {
    let mut all: Vec<Manager<S>> = Vec::new();
    for (node, (zone, datacenter)) in (1..).zip(places) {
        let [zone, datacenter] = [zone, datacenter].map(|it| Zone::new(it).expect("a name"));
        let builder = test_cluster.node::<S>(node, 3).zone(zone);
        let builder = builder.configure(move |config| config.datacenters = vec![datacenter]);
        let builder = builder.role(primary(), Placement::Leader);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if let Some(first) = all.first() {
            let seeds = vec![first.local_addr().expect("it listens")];
            let joined = with_timeout(&S::default(), "join", manager.join_cluster(seeds)).await;
            joined.expect("a member answered");
        }
        all.push(manager);
    }
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
        held(manager).await;
    }
    all
}

/// Waits until this node knows the holder of `primary`, and returns it.
async fn held<S: Runtime>(manager: &Manager<S>) -> (NodeId, Epoch) {
    let mut events = manager.subscribe_to_events();
    let held = async {
        loop {
            if let Some(state) = manager.role(primary()).state()
                && let Some(holder) = state.holder
            {
                return (holder.node, state.epoch);
            }
            let _anything = events.next().await;
        }
    };
    with_timeout(&S::default(), "the role is held", held).await
}

/// Waits until every node has the gossip state that all nodes have written so far. Each node writes
/// a marker, which cannot arrive before its earlier writes.
async fn settled<S: Runtime>(all: &[Manager<S>], mark: &str) {
    let mut events: Vec<_> = all.iter().map(Manager::subscribe_to_events).collect();
    for manager in all {
        manager.set_state("settled", mark).await.expect("written");
    }
    for (manager, events) in all.iter().zip(&mut events) {
        let mut seen = BTreeMap::new();
        event::<S, _>(events, "marks of all nodes", |event| {
            if let ClusterEvent::StateChanged { owner, key, .. } = event
                && key == "settled"
            {
                seen.insert(owner, ());
            }
            (seen.len() == all.len()).then_some(())
        })
        .await;
        // The routing table is published before the next command is answered.
        manager.read("any").await.expect("it runs");
    }
}

/// Answers with the node's number, after `delay`.
fn answer<S: Runtime>(manager: &Manager<S>, delay: Duration) {
    let (messages, node) = (manager.messages(), manager.name().node);
    S::default().spawn(async move {
        while let Some(message) = messages.next().await {
            let Some(reply) = message.reply else { continue };
            S::default().spawn(async move {
                S::default().sleep(delay).await;
                let _requester_gone = reply.send(node.0.to_le_bytes());
            });
        }
    });
}

async fn ask<S: Runtime>(manager: &Manager<S>, request: &Request) -> Result<u64, Error> {
    let asked = manager.request_to(request, b"who?");
    let reply = with_timeout(&S::default(), "reply", asked).await?;
    Ok(u64::from_le_bytes(
        reply[..].try_into().expect("eight bytes"),
    ))
}

async fn queries_follow_their_tables<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(&TestCluster::new(directory.path()), [("a", "fra"); 3]).await;
    for manager in &all {
        let served = manager
            .serve_tables(Some(&primary()), &["orders", "log_*"])
            .await;
        served.expect("spread");
    }
    settled(&all, "tables").await;
    for manager in &all {
        let (holder, epoch) = held(manager).await;
        let normal = MessagePriority::Normal;
        for write in [
            "update orders set x = 1",
            "insert into log_7 values (1)",
            "frobnicate",
        ] {
            let routed = manager.route_query(write, normal).await;
            assert_eq!(routed, Ok(holder), "{write}");
        }
        let target = manager
            .pick(&Request::write("orders"))
            .expect("it has an owner");
        assert_eq!((target.peer.node, target.epoch), (holder, Some(epoch)));
        target.finish(RequestOutcome::Done);
        let mut readers = BTreeMap::new();
        for _ in 0..20 {
            let read = manager
                .route_query("select * from orders where id = 7", normal)
                .await;
            *readers.entry(read.expect("two have it")).or_insert(0) += 1;
        }
        assert_eq!(
            readers.values().collect::<Vec<_>>(),
            [&10, &10],
            "{readers:?}"
        );
        assert!(!readers.contains_key(&holder));
        assert!(manager.get_all_metrics().routing.queries_routed >= 24);
    }
    // More than 60 000 in less than a minute: reads go to the owner, too.
    let mut events = all[0].subscribe_to_events();
    let read = Request::read("orders");
    let is_hot = || all[0].get_all_metrics().routing.hotspots_detected > 0;
    for _ in 0..13 {
        for _ in 0..if is_hot() { 0 } else { 10_000 } {
            all[0].route(&read).expect("two have it");
        }
    }
    let hot = event::<S, _>(&mut events, "a hot spot", |event| {
        let ClusterEvent::HotSpot(spot) = event else {
            return None;
        };
        Some((spot.table, spot.is_hot))
    });
    assert_eq!(hot.await, ("orders".to_owned(), true));
    let (holder, _) = held(&all[0]).await;
    assert!((0..30).any(|_| all[0].route(&read) == Ok(holder)));
    let none = all[0].pick(&Request::to_role(RoleName::new("nobody").expect("a name")));
    assert_matches!(none, Err(Error::NoTarget(NoTarget::NoHolder { .. })));
    assert_eq!(all[0].get_all_metrics().routing.routing_failures, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_follow_their_tables_on_tokio() {
    queries_follow_their_tables::<TokioRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_follow_their_tables_on_smol() {
    queries_follow_their_tables::<SmolRuntime>().await;
}

/// Routes a request at the very moment of a wake-up, as the fastest possible thread would.
struct RoutingWaker {
    node: Manager<TokioRuntime>,
    routed: Arc<Mutex<Option<NodeId>>>,
    task: Waker,
}

impl Wake for RoutingWaker {
    fn wake(self: Arc<Self>) {
        let routed = self.node.route(&Request::to_role(primary()));
        *self.routed.lock().expect("nobody panicked") = routed.ok();
        self.task.wake_by_ref();
    }
}

/// On one thread, so that the answer cannot come before the caller waits for it.
#[tokio::test]
async fn routes_are_published_before_the_answer_that_announces_them() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&node).await;
    let grant = quorate_runtime::control::Command::GrantRole {
        role: primary(),
        holder: node.me(),
        expected: Epoch(0),
    };
    let (mut grant, routed) = (pin!(node.propose(grant)), Arc::default());
    let granted = std::future::poll_fn(|context| {
        let waker = Waker::from(Arc::new(RoutingWaker {
            node: node.clone(),
            routed: Arc::clone(&routed),
            task: context.waker().clone(),
        }));
        grant.as_mut().poll(&mut Context::from_waker(&waker))
    });
    let granted = with_timeout(&TokioRuntime::default(), "the grant", granted).await;
    assert!(granted.expect("decided").outcome.is_ok());
    assert_eq!(*routed.lock().expect("nobody panicked"), Some(NodeId(1)));
    node.shutdown().await;
}

#[tokio::test]
async fn write_has_no_target_before_the_first_grant_of_a_configured_role() {
    let directory = tempfile::tempdir().expect("a directory");
    // The other two voters never start.
    let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 3);
    let builder = builder.role(primary(), Placement::Leader);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let no_holder = Error::NoTarget(NoTarget::NoHolder { role: primary() });
    assert_eq!(node.route(&Request::write("orders")), Err(no_holder));
    assert_eq!(node.route(&Request::read("orders")), Ok(NodeId(1)));
    let mut write = Request::write("orders");
    write.timeout = Duration::MAX;
    let no_quorum = Error::NoQuorum { role: primary() };
    assert_eq!(ask(&node, &write).await, Err(no_quorum));
    node.shutdown().await;
}

#[tokio::test]
async fn write_has_no_target_before_the_first_grant_of_a_created_role() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let no_holder = Err(Error::NoTarget(NoTarget::NoHolder { role: primary() }));
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&node).await;
    let role = node.role(primary());
    let (position, priority) = (0, 0);
    let never = quorate_runtime::Candidate { position, priority };
    role.report(never).await.expect("reported");
    role.create(Placement::Voter).await.expect("created");
    assert_eq!(node.route(&Request::write("orders")), no_holder);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn failover_fails_only_the_requests_that_may_have_reached_the_old_holder() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let all = three::<TokioRuntime>(&test_cluster, [("a", "eu"); 3]).await;
    all.iter().for_each(|it| answer(it, Duration::ZERO));
    let (old, _) = held(&all[0]).await;
    let at = usize::try_from(old.0).expect("a small number") - 1;
    let mut callers = tokio::task::JoinSet::new();
    for _ in 0..64 {
        let (caller, request) = (all[(at + 1) % 3].clone(), Request::to_role(primary()));
        callers.spawn(async move {
            loop {
                match ask(&caller, &request).await {
                    Ok(node) if node != old.0 => return,
                    Ok(_) => {}
                    Err(error) => assert!(error.may_have_happened(), "{error}"),
                }
            }
        });
    }
    all[at].shutdown().await;
    callers.join_all().await;
}

#[tokio::test]
async fn request_waits_for_a_holder_until_its_timeout_or_the_shutdown() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&node).await;
    answer(&node, Duration::ZERO);
    let to = |role, timeout| Request {
        timeout,
        ..Request::to_role(role)
    };
    let brief = ask(&node, &to(primary(), Duration::from_millis(10))).await;
    let no_holder = Error::NoTarget(NoTarget::NoHolder { role: primary() });
    assert_eq!(brief, Err(no_holder));

    let (request, role) = (to(primary(), Duration::MAX), node.role(primary()));
    let both = tokio::join!(ask(&node, &request), role.create(Placement::Leader));
    assert_eq!(both, (Ok(1), Ok(())));

    let request = to(RoleName::new("nobody").expect("a name"), Duration::MAX);
    let (stopped, ()) = tokio::join!(ask(&node, &request), node.shutdown());
    assert_eq!(stopped, Err(Error::Stopped));
}

#[tokio::test]
async fn request_with_a_zero_timeout_does_not_count_against_the_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&node).await;
    let (target, timeout) = (NodeId(1), Duration::ZERO);
    let request = Request {
        timeout,
        ..Request::default()
    };
    for _ in 0..5 {
        let timed_out = Err(Error::Timeout { target, timeout });
        assert_eq!(ask(&node, &request).await, timed_out);
    }
    let picked = node.pick(&request).expect("one is there");
    assert_ne!(picked.explain().chosen.verdict, Verdict::Ejected);
    node.shutdown().await;
}

#[tokio::test]
async fn failure_of_a_host_reaches_the_requester_and_counts_against_the_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&node).await;
    let (messages, request) = (node.messages(), Request::default());
    tokio::spawn(async move {
        while let Some(message) = messages.next().await {
            let reply = message.reply.expect("a request");
            reply.send_failure(503_u64.to_le_bytes()).expect("sent");
        }
    });
    for _ in 0..5 {
        assert_eq!(ask(&node, &request).await, Ok(503));
    }
    let picked = node.pick(&request).expect("one is there");
    assert_eq!(picked.explain().chosen.verdict, Verdict::Ejected);
    node.shutdown().await;
}

async fn slow_node_is_relieved_and_a_dead_one_is_avoided<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(&TestCluster::new(directory.path()), [("a", "fra"); 3]).await;
    for (manager, millis) in all.iter().zip([2, 2, 40]) {
        answer(manager, Duration::from_millis(millis));
    }
    // A node's first latency sample becomes its mean, so one stall could hide a fast node.
    let router = &all[0];
    router
        .set_routing_strategy(Strategy::RoundRobin)
        .expect("it runs");
    for _ in 0..60 {
        ask(router, &Request::default()).await.expect("a reply");
    }
    router.set_routing_strategy(None).expect("it runs");
    let mut shares = BTreeMap::new();
    for number in 0..150 {
        let node = ask(&all[0], &Request::default())
            .await
            .expect("three answer");
        *shares.entry(node).or_insert(0) += i32::from(number >= 50);
    }
    let slow = shares.get(&3).copied().unwrap_or(0);
    assert!(
        slow <= 10,
        "the slow node still gets {slow} of 100: {shares:?}"
    );
    // A request in flight to a dying node is not retried, so wait for the disconnect first.
    let mut events = all[0].subscribe_to_events();
    all[1].shutdown().await;
    event::<S, _>(&mut events, "the connection is gone", |event| {
        let is_it = matches!(event, ClusterEvent::Disconnected { peer } if peer.node == NodeId(2));
        is_it.then_some(())
    })
    .await;
    for _ in 0..30 {
        let node = ask(&all[0], &Request::default())
            .await
            .expect("another one is asked");
        assert_ne!(node, 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_node_is_relieved_and_a_dead_one_is_avoided_on_tokio() {
    slow_node_is_relieved_and_a_dead_one_is_avoided::<TokioRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_node_is_relieved_and_a_dead_one_is_avoided_on_smol() {
    slow_node_is_relieved_and_a_dead_one_is_avoided::<SmolRuntime>().await;
}

/// How many requests each node gets.
fn shares<S: Runtime>(manager: &Manager<S>, requests: u32) -> [u32; 3] {
    let mut shares = [0; 3];
    for _ in 0..requests {
        let node = manager.route(&Request::default()).expect("one is there");
        shares[usize::try_from(node.0).expect("a small number") - 1] += 1;
    }
    shares
}

async fn requests_follow_strategy_locality_and_affinity<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<S>(
        &TestCluster::new(directory.path()),
        [("a", "fra"), ("b", "fra"), ("c", "ams")],
    )
    .await;
    all[1].set_capacity(200).await.expect("spread");
    settled(&all, "capacity").await;
    let near = &all[0];
    let set_strategy = |strategy| near.set_routing_strategy(strategy).expect("it runs");
    set_strategy(Strategy::RoundRobin);
    assert_eq!(shares(near, 12), [6, 6, 0]);
    set_strategy(Strategy::WeightedRoundRobin);
    assert_eq!(shares(near, 12), [4, 8, 0]);
    set_strategy(Strategy::LocalityAware);
    // Its zone has a third of the capacity for half of the requests, so it keeps two thirds.
    let [kept, spilt, far] = shares(near, 300);
    assert!((190..=210).contains(&kept), "{kept} of 300, {spilt} spilt");
    assert_eq!(far, 0);
    set_strategy(Strategy::LeastConnections);
    let held = (0..6).map(|_| near.pick(&Request::default()).expect("two are near"));
    let held: Vec<_> = held.collect();
    let on = |node| {
        held.iter()
            .filter(|it| it.peer.node == NodeId(node))
            .count()
    };
    assert_eq!([on(1), on(2)], [2, 4]);
    drop(held);
    near.set_routing_strategy(None).expect("it runs");
    all[1]
        .set_routing_strategy(Strategy::LeastConnections)
        .expect("it runs");
    let set = all[0].set_cluster_routing_strategy(Strategy::RoundRobin);
    with_timeout(&S::default(), "decided", set)
        .await
        .expect("decided");
    assert_eq!(all[0].routing_strategy(), Ok(Strategy::RoundRobin));
    // The barrier follows the entry in the log.
    let barrier = all[2].propose(quorate_tokio::control::Command::Barrier);
    let barrier = with_timeout(&S::default(), "barrier", barrier).await;
    let barrier = barrier.expect("applied");
    barrier.outcome.expect("it is done");
    let has_applied = |it: &Status| (it.applied >= barrier.index).then_some(());
    wait_for_status(&all[2], has_applied).await;
    assert_eq!(all[2].routing_strategy(), Ok(Strategy::RoundRobin));
    assert_eq!(
        all[1].routing_strategy(),
        Ok(Strategy::LeastConnections),
        "its own"
    );

    let session = Request {
        affinity: Some(7),
        ..Request::default()
    };
    let first = all[0].route(&session).expect("two are near");
    for _ in 0..5 {
        assert_eq!(all[0].route(&session), Ok(first));
    }
    let drain = async |node: NodeId, mark| {
        let drained = all.iter().find(|it| it.name().node == node);
        let drained = drained.expect("one of them").set_draining(true).await;
        drained.expect("spread");
        settled(&all, mark).await;
    };
    drain(first, "one drained").await;
    let next = all[0].route(&session).expect("one is near");
    assert_eq!([first, next].iter().map(|it| it.0).sum::<u64>(), 3);
    assert_eq!(all[0].route(&session), Ok(next));
    let routing = all[0].get_all_metrics().routing;
    assert_eq!((routing.affinity_hits, routing.rebalances), (6, 1));
    assert_eq!(routing.cross_datacenter_routes, 0);
    drain(next, "two drained").await;
    assert_eq!(
        all[0].route(&session),
        Ok(NodeId(3)),
        "the other data centre"
    );
    assert_eq!(all[0].get_all_metrics().routing.cross_datacenter_routes, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_follow_strategy_locality_and_affinity_on_tokio() {
    requests_follow_strategy_locality_and_affinity::<TokioRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_follow_strategy_locality_and_affinity_on_smol() {
    requests_follow_strategy_locality_and_affinity::<SmolRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reported_load_reaches_the_router_of_another_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three::<TokioRuntime>(&TestCluster::new(directory.path()), [("a", "fra"); 3]).await;
    let (router, server) = (&all[0], &all[1]);
    answer(server, Duration::ZERO);
    let served = server.serve_tables(None, &["orders"]).await;
    served.expect("spread");
    settled(&all, "tables").await;
    let read = |priority| Request {
        priority,
        ..Request::read("orders")
    };
    let (low, normal) = (read(MessagePriority::Low), read(MessagePriority::Normal));
    server.report_busy(900);
    assert_eq!(router.route(&low), Ok(NodeId(2)), "no reply has come yet");
    // A report counts for a second, so a stalled test needs another reply.
    let overloaded = async {
        while !matches!(
            router.route(&low),
            Err(Error::NoTarget(NoTarget::Overloaded { .. }))
        ) {
            assert_eq!(ask(router, &normal).await, Ok(2));
        }
    };
    with_timeout(&TokioRuntime::default(), "the report", overloaded).await;
    assert_eq!(router.route(&normal), Ok(NodeId(2)));
    server.report_busy(0);
    assert_eq!(ask(router, &normal).await, Ok(2));
    assert_eq!(router.route(&low), Ok(NodeId(2)));
}

/// No node is declared dead here and no connection times out, so only the role's move can end the
/// second request before its timeout.
#[tokio::test(flavor = "multi_thread")]
async fn request_to_a_replaced_holder_ends_only_if_that_node_is_silent() {
    request_to_a_replaced_holder(Duration::from_mins(10)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_to_a_replaced_holder_also_ends_if_its_connection_times_out() {
    request_to_a_replaced_holder(Duration::from_secs(4)).await;
}

async fn request_to_a_replaced_holder(idle_timeout: Duration) {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let start = |node| {
        let builder = cluster
            .node::<TokioRuntime>(node, 3)
            .configure(move |config| {
                config.membership.probe_interval = Duration::from_secs(60);
                config.transport.idle_timeout = idle_timeout;
                config.transport.retry_interval = Duration::from_secs(60);
                config.raft.election_timeout_min = Duration::from_secs(1);
                config.raft.election_timeout_max = Duration::from_secs(2);
            });
        async {
            let manager = builder.role(primary(), Placement::Leader).build().await;
            let manager = manager.expect("a node");
            manager.start().await.expect("it starts");
            manager
        }
    };
    // All tasks of n1 run on one thread, which the test can block.
    let mut own = tokio::runtime::Builder::new_multi_thread();
    let own = own.worker_threads(1).enable_all().build();
    let own = own.expect("a runtime");
    let one = own.spawn(start(1)).await.expect("it starts");
    let all = [one, start(2).await, start(3).await];
    for node in &all[1..] {
        let seeds = Vec::from_iter(all[0].local_addr());
        node.join_cluster(seeds).await.expect("n1 answers");
    }
    let move_to = async |to| {
        let moved = async {
            while held(&all[1]).await.0 != NodeId(to) {
                let leader = usize::try_from(leader(&all[1]).await.0).expect("small");
                let _may_be_early = all[leader - 1].transfer_leadership(Some(NodeId(to))).await;
                runtime.sleep(Duration::from_millis(10)).await;
            }
        };
        with_timeout(&runtime, "the role's move", moved).await;
    };
    let (mut request, messages) = (Request::to_role(primary()), all[0].messages());
    request.timeout = Duration::from_secs(25);

    move_to(1).await;
    let arrived = || with_timeout(&runtime, "the request", messages.next());
    let slow_reply = async {
        let reply = arrived().await.and_then(|it| it.reply);
        move_to(3).await;
        runtime.sleep(Duration::from_secs(7)).await;
        let _checked_below = reply.expect("a request").send(1u64.to_le_bytes());
    };
    assert_eq!(tokio::join!(ask(&all[1], &request), slow_reply).0, Ok(1));

    move_to(1).await;
    let (_until_the_end, hangs) = std::sync::mpsc::channel::<()>();
    let hang = async {
        let unanswered = arrived().await;
        own.spawn(async move { hangs.recv() });
        unanswered
    };
    let (asked, _unanswered) = tokio::join!(ask(&all[1], &request), hang);
    let alive = all[1].get_alive_members().await.expect("it runs");
    own.shutdown_background();
    assert_eq!(asked, Err(Error::Disconnected { target: NodeId(1) }));
    assert_eq!(alive.len(), 3, "{alive:?}");
}
