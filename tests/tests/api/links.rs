//! Link quality measurements, and relaying around broken or slow links; on tokio and on smol.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;

use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Builder, ClusterEvent, ClusterNetworkManager, HttpConfig, LinkHealth, LinkState,
    MessagePriority, NodeId, control,
};
use quorate_tests::broken_link::{BrokenLink, abort_accepts};
use quorate_tests::cluster::{TIMEOUT, TestCluster, event, members, wait_for_status, with_timeout};
use quorate_tests::http::get;
use quorate_tokio::TokioRuntime;

async fn start<S: Runtime>(builder: Builder<S>) -> ClusterNetworkManager<S> {
    let measured = builder.configure(|config| {
        config.health.latency_interval = Duration::from_millis(200);
        config.health.route_interval = Duration::from_millis(300);
    });
    let node = measured.build().await.expect("a node");
    node.start().await.expect("it starts");
    node
}

/// Waits until the link with `peer` is as `wanted`.
pub(super) async fn link<S: Runtime>(
    node: &ClusterNetworkManager<S>,
    peer: u64,
    wanted: impl Fn(&LinkHealth) -> bool + Send + Sync,
) -> LinkHealth {
    let found = async {
        loop {
            let links = node.links().await.expect("it runs");
            let mut links = links.into_iter().filter(|link| link.node == NodeId(peer));
            if let Some(link) = links.next().filter(|link| wanted(link)) {
                return link;
            }
            S::default().sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout(&S::default(), "a link", found).await
}

async fn latency_bandwidth_loss_and_quality_are_measured<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = start(test_cluster.node::<S>(1, 2)).await;
    let two = start(test_cluster.node::<S>(2, 2)).await;
    let address = one.local_addr().expect("it listens");
    two.join_cluster(vec![address]).await.expect("it joins");
    members(&one, 2).await;
    let mut events = one.subscribe_to_events();
    let idle = link(&one, 2, |link| link.latency.samples >= 3).await;
    assert!(idle.latency.average > Duration::ZERO && idle.latency.p99 >= idle.latency.average);
    assert_eq!((idle.state, idle.bandwidth), (LinkState::Good, None));
    assert!(idle.quality > 0 && idle.loss.high > 0, "{idle:?}");

    let address = two.local_addr().expect("it listens");
    let receiving = two.messages();
    let bulk = vec![7; 1 << 20];
    for _ in 0..8 {
        let sent = one.send_message(NodeId(2), address, &bulk);
        with_timeout(&S::default(), "sent", sent)
            .await
            .expect("sent");
        with_timeout(&S::default(), "received", receiving.next()).await;
    }
    let busy = link(&one, 2, |link| link.bandwidth.is_some()).await;
    let bandwidth = busy.bandwidth.expect("measured");
    assert!(bandwidth.bytes_per_second > 100_000, "{bandwidth:?}");

    two.shutdown().await;
    link(&one, 2, |link| {
        (link.state, link.quality) == (LinkState::Bad, 0)
    })
    .await;
    // On a busy machine the link may have been degraded before the shutdown.
    let degraded = |event| {
        let ClusterEvent::LinkDegraded(link) = event else {
            return None;
        };
        Some(link.node)
    };
    let node = event::<S, _>(&mut events, "a degraded link", degraded).await;
    assert_eq!(node, NodeId(2));
    one.shutdown().await;
}

/// The interval is narrower than 100 round trips allow, so it comes from the packet counts.
#[cfg(target_os = "linux")]
async fn loss_is_measured_from_the_retransmissions_of_the_system<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    // The connection must last: one that n2 dials would lose nothing.
    let patient = |it: &mut quorate_runtime::Config| {
        it.transport.idle_timeout *= 20;
        it.transport.retry_interval *= 20;
    };
    let one = start(test_cluster.node::<BrokenLink<S>>(1, 2).configure(patient)).await;
    let two = start(test_cluster.node::<S>(2, 2).configure(patient)).await;
    let address = two.local_addr().expect("it listens");
    let _lossy = BrokenLink::<S>::lossy(address, 4);
    one.join_cluster(vec![address]).await.expect("it joins");
    let receiving = one.messages();
    let traffic = async {
        loop {
            let _may_be_full = two.try_send_message(NodeId(1), b"m", MessagePriority::Normal);
            while receiving.try_next().is_some() {}
            S::default().sleep(Duration::from_millis(5)).await;
        }
    };
    let is_exact = |it: &LinkHealth| it.loss.low >= 15 && it.loss.high - it.loss.low < 60;
    let lossy = futures_lite::future::or(link(&two, 1, is_exact), traffic).await;
    assert!(lossy.loss.permille < 100, "{lossy:?}");
    one.shutdown().await;
    two.shutdown().await;
}

#[cfg(target_os = "linux")]
on_both_runtimes!(loss_is_measured_from_the_retransmissions_of_the_system,);

/// n1 and n3 cannot connect with each other; n2 forwards for them.
async fn node_without_a_link_to_the_leader_is_served_through_another<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = start(test_cluster.node::<BrokenLink<S>>(1, 3)).await;
    let two = start(test_cluster.node::<S>(2, 3)).await;
    let three = start(test_cluster.node::<BrokenLink<S>>(3, 3)).await;
    let addresses = [one.local_addr(), two.local_addr(), three.local_addr()];
    let [first, second, third] = addresses.map(|address| address.expect("it listens"));
    let _cut = BrokenLink::<S>::cut(third);
    let _cut = BrokenLink::<S>::cut(first);
    one.join_cluster(vec![second]).await.expect("it joins");
    three.join_cluster(vec![second]).await.expect("it joins");
    members(&one, 3).await;
    members(&three, 3).await;
    // If n2 leads, it transfers leadership to n1, so that an end of the broken link leads.
    let leader_of_three = || wait_for_status(&three, |it| it.leader.filter(|_| it.has_quorum));
    let moved = async {
        while leader_of_three().await == NodeId(2) {
            // On a busy machine an election can come in between.
            let _tried_again = two.transfer_leadership(Some(NodeId(1))).await;
        }
    };
    with_timeout(&S::default(), "a transfer", moved).await;
    let written = [
        with_timeout(&S::default(), "n1", one.propose(control::Command::Barrier)).await,
        with_timeout(
            &S::default(),
            "n3",
            three.propose(control::Command::Barrier),
        )
        .await,
    ];
    assert!(written.iter().all(Result::is_ok), "{written:?}");
    let dials = |metrics: quorate_runtime::Metrics| metrics.get("route_optimizations");
    let relayed = [dials(one.get_all_metrics()), dials(three.get_all_metrics())];
    assert!(relayed.iter().any(|dials| *dials > Some(0)), "{relayed:?}");
    // Requests between hosts go through the relay as well.
    let sent = three.request(
        NodeId(1),
        b"who?",
        MessagePriority::Normal,
        Duration::from_secs(20),
    );
    let answered = async {
        let incoming = one.messages().next().await.expect("a request");
        let reply = incoming.reply.expect("it is a request");
        reply.send(b"n1").expect("somebody waits");
    };
    let (reply, ()) = futures_lite::future::zip(sent, answered).await;
    assert_eq!(reply.as_deref(), Ok(&b"n1"[..]));
    let broken = link(&three, 1, |link| link.state == LinkState::Bad).await;
    assert_eq!(broken.quality, 0, "it is no good link all the same");
    three.shutdown().await;
    two.shutdown().await;
    one.shutdown().await;
}

/// The relayed connection outlasts the leave, so no new connection shows that there is a route.
#[tokio::test]
async fn node_that_joins_again_keeps_its_relayed_route() {
    type Cut = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = start(test_cluster.node::<Cut>(1, 3)).await;
    let two = start(test_cluster.node::<TokioRuntime>(2, 3)).await;
    let three = start(test_cluster.node::<Cut>(3, 3)).await;
    let _cuts = [&one, &three].map(|it| Cut::cut(it.local_addr().expect("it listens")));
    let seeds = Vec::from_iter(two.local_addr());
    one.join_cluster(seeds.clone()).await.expect("it joins");
    three.join_cluster(seeds.clone()).await.expect("it joins");
    let is_relayed = |link: &LinkHealth| link.relay == Some(NodeId(2));
    link(&one, 3, is_relayed).await;
    let _applied = three
        .propose(control::Command::Barrier)
        .await
        .expect("a quorum");
    three.leave().await.expect("two voters are left");
    members(&one, 2).await;
    three.join_cluster(seeds).await.expect("it joins");
    members(&one, 3).await;
    link(&one, 3, is_relayed).await;
}

/// Between n1 and n3 bytes take 120 ms, and n2 reaches both at once.
async fn host_traffic_uses_a_faster_relay_until_it_stops<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = start(test_cluster.node::<BrokenLink<S>>(1, 3)).await;
    let two = start(test_cluster.node::<S>(2, 3)).await;
    let three = start(test_cluster.node::<BrokenLink<S>>(3, 3)).await;
    let addresses = [one.local_addr(), two.local_addr(), three.local_addr()];
    let [first, second, third] = addresses.map(|address| address.expect("it listens"));
    let late = Duration::from_millis(120);
    let _slow = BrokenLink::<S>::slow(third, late);
    let _slow = BrokenLink::<S>::slow(first, late);
    one.join_cluster(vec![second]).await.expect("it joins");
    three.join_cluster(vec![second]).await.expect("it joins");
    members(&one, 3).await;
    members(&three, 3).await;

    let is_through_two = |link: &LinkHealth| link.relay == Some(NodeId(2));
    let direct = link(&one, 3, is_through_two).await;
    assert!(direct.latency.average >= late, "{direct:?}");
    link(&three, 1, is_through_two).await;
    assert!(one.get_all_metrics().get("route_optimizations") >= Some(1));
    for is_last in [false, true] {
        let timeout = Duration::from_secs(20);
        let asked = one.request(NodeId(3), b"who?", MessagePriority::Normal, timeout);
        let answered = async {
            let incoming = three.messages().next().await.expect("a request");
            let reply = incoming.reply.expect("it is a request");
            reply.send(b"n3").expect("somebody waits");
        };
        let (reply, ()) = futures_lite::future::zip(asked, answered).await;
        assert_eq!(reply.as_deref(), Ok(&b"n3"[..]));
        if !is_last {
            two.shutdown().await;
            link(&one, 3, |link| link.relay.is_none()).await;
        }
    }
    three.shutdown().await;
    one.shutdown().await;
}

/// n1 answers with a TLS alert after the caller has shut down its write half.
async fn relay_forwards_the_answer_to_the_last_bytes_of_a_connection<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = start(test_cluster.node::<S>(1, 1)).await;
    let relay = start(test_cluster.node::<S>(2, 1)).await;
    let seed = one.local_addr().expect("it listens");
    relay.join_cluster(vec![seed]).await.expect("it joins");
    members(&relay, 2).await;

    let mut bytes = b"QRLY\0".to_vec();
    bytes.extend(1_u64.to_le_bytes());
    bytes.extend(b"\x16\x03\x01\0\x04\x01\0\0\0");
    let mut caller = TcpStream::connect(relay.local_addr().expect("it listens")).expect("a socket");
    caller.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    caller.write_all(&bytes).expect("it listens");
    caller.shutdown(Shutdown::Write).expect("it is connected");
    let mut answer = [0; 7];
    let read = caller.read(&mut answer);
    assert!(matches!(read, Ok(1..)) && answer[0] == 21, "{read:?}");
    relay.shutdown().await;
    one.shutdown().await;
}

/// A relay, and its member n2, which announces the address of a listener that is no node.
async fn relay_with_a_lying_member(
    cluster: &TestCluster,
    listener: &TcpListener,
) -> ([ClusterNetworkManager<TokioRuntime>; 2], TcpStream) {
    let announced = listener.local_addr().expect("it listens");
    let relay = start(cluster.node(1, 1)).await;
    let liar = start(cluster.node(2, 1).advertise(announced)).await;
    let address = relay.local_addr().expect("it listens");
    liar.join_cluster(vec![address]).await.expect("it joins");
    members(&relay, 2).await;
    let mut caller = TcpStream::connect(address).expect("a socket");
    let preamble = [&b"QRLY\0"[..], &2_u64.to_le_bytes()].concat();
    caller.write_all(&preamble).expect("it listens");
    ([relay, liar], caller)
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn relay_forwards_nothing_to_a_host_where_the_target_has_not_authenticated() {
    let directory = tempfile::tempdir().expect("a directory");
    let service = TcpListener::bind("127.0.0.2:0").expect("a port");
    let cluster = TestCluster::new(directory.path());
    let (_nodes, mut caller) = relay_with_a_lying_member(&cluster, &service).await;
    let mut first = [0];
    let (mut reached, _) = service.accept().expect("the relay dials");
    reached.read_exact(&mut first).expect("it speaks first");
    assert_eq!(first, [22], "the relay's own TLS handshake");
    assert!(!matches!(caller.read(&mut first), Ok(1..)));
}

#[tokio::test(flavor = "multi_thread")]
async fn relay_ends_a_busy_connection_when_its_target_has_left() {
    let directory = tempfile::tempdir().expect("a directory");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let cluster = TestCluster::new(directory.path());
    let ([_relay, liar], mut caller) = relay_with_a_lying_member(&cluster, &listener).await;
    let (mut callee, _) = listener.accept().expect("the relay forwards");
    callee.read_exact(&mut [0; 13]).expect("the preamble");
    let mut exchange = || {
        caller.write_all(b"?")?;
        callee.read_exact(&mut [0])?;
        callee.write_all(b"!")?;
        caller.read_exact(&mut [0])
    };
    exchange().expect("it is forwarded");
    liar.leave().await.expect("it has no vote");
    let ended = async {
        while exchange().is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    with_timeout(&TokioRuntime::default(), "the end", ended).await;
}

/// All nodes connect from 127.0.0.1, and the relay n1 has dialled both others.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn relay_forwards_for_members_that_connect_from_another_address() {
    type Broken = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let at = |last| ([127, 0, 0, last], 0).into();
    let one = start(cluster.node_at::<TokioRuntime>(at(2), 1, 1)).await;
    let two = start(cluster.node_at::<Broken>(at(3), 2, 1)).await;
    let three = start(cluster.node_at::<Broken>(at(4), 3, 1)).await;
    let [second, third] = [two.local_addr(), three.local_addr()].map(|it| it.expect("it listens"));
    let _cut = (Broken::cut(third), Broken::cut(second));
    one.add_node(NodeId(2), second).await.expect("it is added");
    one.add_node(NodeId(3), third).await.expect("it is added");
    link(&two, 3, |link| link.relay == Some(NodeId(1))).await;
}

on_both_runtimes!(
    relay_forwards_the_answer_to_the_last_bytes_of_a_connection,
    latency_bandwidth_loss_and_quality_are_measured,
    node_without_a_link_to_the_leader_is_served_through_another,
    host_traffic_uses_a_faster_relay_until_it_stops,
);

/// A pause of 100 ms after each reset would take 1000 s.
#[tokio::test]
async fn connections_reset_before_accept_do_not_delay_others() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<BrokenLink<TokioRuntime>>(1, 1);
    abort_accepts(10_000);
    let node = start(builder.http(HttpConfig::at(([127, 0, 0, 1], 0).into()))).await;
    abort_accepts(0);
    let at = node.http_addr().expect("it has one");
    assert_eq!(get::<TokioRuntime>(at, "/nowhere").await.0, 404);
    let other = test_cluster.started::<TokioRuntime>(2, 1).await;
    let joined = other.join_cluster(vec![node.local_addr().expect("it listens")]);
    let joined = with_timeout(&TokioRuntime::default(), "an answer", joined).await;
    joined.expect("let in");
    other.shutdown().await;
    node.shutdown().await;
}
