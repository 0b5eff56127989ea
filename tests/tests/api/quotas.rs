//! Peers with a valid certificate that try to make a node keep memory, wait or work for them.

use std::assert_matches;
use std::io;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use futures_lite::future::{Boxed, or, zip};
use quorate_tests::cluster::{CLUSTER, TIMEOUT, members, with_timeout};
use quorate_tests::pki::Certificates;
use quorate_tests::untrusted_client::UntrustedClient;
use quorate_tokio::core::time::Time;
use quorate_tokio::core::transport::{Link, Outgoing, Output, Session};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{ClusterNetworkManager, Config, Error, MessagePriority, NodeId};

use crate::refusals::{ProtectedNode, join_of, link_with, transmit};

/// The type of an acknowledgement, in the second byte of a frame.
const ACK: u8 = 6;
const KEEPALIVE: u8 = 7;
/// The reply of a node that is too busy.
const BUSY: [u8; 1] = [1];

/// Quotas of about 1 MiB, and no timer that ends a session or a membership before a test does.
fn small_and_patient(config: &mut Config) {
    config.transport.credit_bytes = 64 * 1024;
    config.transport.message_bytes_max = 32 * 1024;
    config.raft.bytes_per_append_max = 16 * 1024;
    config.transport.queue_bytes_max = 64 * 1024;
    config.transport.streams_max = 4;
    config.transport.retry_interval = Duration::from_mins(10);
    config.transport.idle_timeout = Duration::from_mins(10);
    config.membership.probe_interval = Duration::from_secs(60);
    config.membership.probe_timeout = Duration::from_secs(30);
}

/// Speaks the protocol of connections, as a member or as a client.
struct HostilePeer {
    socket: UntrustedClient,
    link: Link,
    session: Session,
}

impl HostilePeer {
    /// Node 0 is a client.
    fn connect(at: SocketAddr, certificates: &Certificates, node: u64) -> io::Result<HostilePeer> {
        HostilePeer::over(TcpStream::connect(at)?, certificates, node)
    }

    fn over(socket: TcpStream, certificates: &Certificates, node: u64) -> io::Result<HostilePeer> {
        let mut socket = UntrustedClient::over(socket, Some(certificates), || {})?;
        let (mut link, mut session) = link_with(node, CLUSTER, small_and_patient);
        if node != 0 {
            let (code, body) = join_of(node);
            let join = link.submit(MessagePriority::Normal, code, &body);
            join.expect("it is up");
        }
        socket.resume(&mut link, &mut session)?;
        Ok(HostilePeer {
            socket,
            link,
            session,
        })
    }

    fn send(&mut self) -> io::Result<()> {
        let bytes = transmit(&mut self.link, &mut self.session);
        self.socket.send(&bytes)
    }

    fn send_without_acks(&mut self, withheld: MessagePriority) -> io::Result<()> {
        let bytes = transmit(&mut self.link, &mut self.session);
        let (mut rest, mut kept) = (&bytes[..], Vec::new());
        while let &[_, kind, class, _, low, high, ..] = rest {
            let (frame, behind) = rest.split_at(16 + usize::from(u16::from_le_bytes([low, high])));
            if (kind, class) != (ACK, withheld as u8) {
                kept.extend(frame);
            }
            rest = behind;
        }
        self.socket.send(&kept)
    }

    fn receive(&mut self, mut sink: impl FnMut(Output<'_>)) -> io::Result<()> {
        self.socket
            .receive(&mut self.link, &mut self.session, &mut sink)
    }

    /// Asks for the node's page in the class that has no congestion window, and reads the reply
    /// without acknowledging it.
    fn ask_for_page(&mut self) -> io::Result<Vec<u8>> {
        let (id, body, deadline) = (0, &b"\x03/"[..], None);
        let request = Outgoing::Request { id, body, deadline };
        let class = MessagePriority::Critical;
        self.session
            .submit(Time::ZERO, class, request)
            .expect("room");
        self.send_without_acks(class)?;
        let mut reply = Vec::new();
        while reply.is_empty() {
            self.receive(|output| {
                if let Output::Reply { body, .. } = output {
                    reply.extend(body);
                }
            })?;
        }
        Ok(reply)
    }
}

fn client(protected_node: &ProtectedNode, name: &str) -> Certificates {
    let names = [format!("client-{name}.{CLUSTER}.quorate")];
    let authority = &protected_node.test_cluster.authority;
    authority.certificates_for(&names)
}

fn node_7(protected_node: &ProtectedNode) -> Certificates {
    let authority = &protected_node.test_cluster.authority;
    authority.certificates(7, CLUSTER)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_acknowledges_no_reply_is_refused_until_it_hangs_up() {
    let protected_node = ProtectedNode::with(small_and_patient).await;
    let [greedy, other] = ["greedy", "other"].map(|name| client(&protected_node, name));
    let act = move |at| {
        let mut first = HostilePeer::connect(at, &greedy, 0)?;
        let mut held = 0;
        while let reply = first.ask_for_page()?
            && reply != BUSY
        {
            held += reply.len();
            assert!(held < 2 << 20, "the node holds {held} bytes for it");
        }
        let mut second = HostilePeer::connect(at, &greedy, 0)?;
        assert_eq!(second.ask_for_page()?, BUSY, "it has the same certificate");
        assert_ne!(HostilePeer::connect(at, &other, 0)?.ask_for_page()?, BUSY);
        drop(first);
        let since = Instant::now();
        while second.ask_for_page()? == BUSY {
            assert!(since.elapsed() < TIMEOUT, "the quota is not released");
            second.send()?;
        }
        Ok(())
    };
    protected_node.survives(act).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_acknowledges_its_replies_has_no_limit() {
    let protected_node = ProtectedNode::with(small_and_patient).await;
    let certificates = client(&protected_node, "busy");
    let act = move |at| {
        let mut peer = HostilePeer::connect(at, &certificates, 0)?;
        let mut received = 0;
        while received < 4 << 20 {
            let reply = peer.ask_for_page()?;
            assert_ne!(reply, BUSY, "after {received} bytes");
            received += reply.len();
            peer.send()?;
        }
        Ok(())
    };
    protected_node.survives(act).await;
}

/// The node answers each stream with frames that no flow control limits.
#[tokio::test(flavor = "multi_thread")]
async fn peer_that_opens_streams_and_acknowledges_nothing_loses_its_session() {
    let protected_node = ProtectedNode::with(small_and_patient).await;
    let certificates = client(&protected_node, "greedy");
    let act = move |at| {
        let mut peer = HostilePeer::connect(at, &certificates, 0)?;
        let (mut streams, mut is_lost) = (0, false);
        while !is_lost {
            let session = &mut peer.session;
            while let Ok(id) = session.open_stream(Time::ZERO, MessagePriority::High, 0) {
                session.end_stream(Time::ZERO, id, false).expect("open");
                streams += 1;
            }
            assert!(streams < 40_000, "the node holds frames for all of them");
            peer.send_without_acks(MessagePriority::Critical)?;
            peer.receive(|output| is_lost |= matches!(output, Output::Lost(_)))?;
        }
        Ok(())
    };
    protected_node.survives(act).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_to_a_member_that_never_confirms_them_time_out() {
    let protected_node = ProtectedNode::with(|config| {
        small_and_patient(config);
        // The node cuts the connection if the liar's thread stalls for two intervals.
        config.transport.retry_interval = Duration::from_secs(1);
        config.transport.keepalive_interval = Duration::from_millis(50);
        config.transport.keepalive_interval_max = Duration::from_millis(50);
    })
    .await;
    let (at, certificates) = (protected_node.address, node_7(&protected_node));
    let liar = tokio::task::spawn_blocking(move || -> io::Result<()> {
        let mut peer = HostilePeer::connect(at, &certificates, 7)?;
        // Each stream makes the node send frames to acknowledge, which keeps the session alive.
        let mut opened = Instant::now();
        loop {
            if opened.elapsed() > Duration::from_millis(50)
                && let Ok(id) = peer
                    .session
                    .open_stream(Time::ZERO, MessagePriority::High, 1)
            {
                peer.session
                    .end_stream(Time::ZERO, id, false)
                    .expect("open");
                opened = Instant::now();
            }
            peer.send_without_acks(MessagePriority::Low)?;
            peer.receive(|_| {})?;
        }
    });
    let (node, runtime) = (&protected_node.node, TokioRuntime::default());
    members(node, 2).await;
    // Its address is unreachable, so the first send fails until its own connection is admitted.
    let connected = async { while node.send(NodeId(7), "short").await.is_err() {} };
    with_timeout(&runtime, "a connection", connected).await;
    let long = node.send(NodeId(7), vec![0; 32 * 1024]);
    let short = node.send_messages(NodeId(7), None, &["short"], MessagePriority::Low);
    let (long, short) = with_timeout(&runtime, "the end", zip(long, short)).await;
    for sent in [long, short] {
        assert_matches!(sent, Err(Error::Timeout { .. }));
    }
    node.shutdown().await;
    liar.await.expect("no panic").expect_err("the node stopped");
}

/// A full receive buffer stalls the node's socket as packet loss would. The node's own timers
/// outlast the test, so only `TCP_USER_TIMEOUT` can end the connection (docs/decisions/018).
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn connection_ends_when_its_socket_makes_no_progress() {
    use quorate_tests::cluster::wait_for_status;
    use socket2::{Domain, Socket, Type};
    let protected_node = ProtectedNode::with(|config| {
        small_and_patient(config);
        config.transport.idle_timeout = TIMEOUT + Duration::from_secs(5);
    })
    .await;
    let (at, certificates) = (protected_node.address, node_7(&protected_node));
    let reads_nothing = tokio::task::spawn_blocking(move || {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_recv_buffer_size(4096)?;
        socket.connect(&at.into())?;
        HostilePeer::over(socket.into(), &certificates, 7)
    });
    let _open = reads_nothing.await.expect("no panic").expect("it joins");
    let node = &protected_node.node;
    let send = || node.try_send_message(NodeId(7), [0; 4096], MessagePriority::Critical);
    wait_for_status(node, |_| send().ok()).await;
    while send().is_ok() {}
    let connections = || node.get_all_metrics().connections;
    assert_eq!(connections(), 1);
    wait_for_status(node, |_| (connections() == 0).then_some(())).await;
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn node_that_has_not_joined_gets_no_relay() {
    use crate::refusals::{connect_silently, link_of};
    use quorate_tokio::ClusterNetworkManager;
    use std::io::{Read, Write};
    const FROM: [u8; 4] = [127, 0, 0, 7];
    let protected_node = ProtectedNode::new().await;
    let target: ClusterNetworkManager = protected_node.test_cluster.started(2, 1).await;
    let joined = target.join_cluster(vec![protected_node.address]).await;
    joined.expect("let in");
    members(&protected_node.node, 2).await;
    let certificates = node_7(&protected_node);
    let act = move |at| {
        let socket = connect_silently(FROM, at)?.into();
        let mut outsider = UntrustedClient::over(socket, Some(&certificates), || {})?;
        let (mut link, mut session) = link_of(7, CLUSTER);
        outsider.process(&mut link, &mut session)?;
        // n2 answers these bytes with an alert, if they get there.
        let is_forwarded = |from| -> io::Result<bool> {
            let mut caller = TcpStream::from(connect_silently(from, at)?);
            caller.set_read_timeout(Some(TIMEOUT))?;
            caller.write_all(b"QRLY\0\x02\0\0\0\0\0\0\0\x16\x03\x01\0\x04\x01\0\0\0")?;
            Ok(matches!(caller.read(&mut [0; 7]), Ok(1..)))
        };
        assert!(is_forwarded([127, 0, 0, 1])?, "n2 has that address");
        assert!(!is_forwarded(FROM)?);
        Ok(())
    };
    protected_node.survives(act).await;
    target.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_introduces_only_nodes_that_are_allowed() {
    let protected_node = ProtectedNode::with(small_and_patient).await;
    let (node, authority) = (&protected_node.node, &protected_node.test_cluster.authority);
    let identity = authority.certificates(1, CLUSTER).identity();
    let identity = identity.allow_only([NodeId(7), NodeId(9)]);
    node.reload_identity(&identity).expect("in order");
    let (at, certificates) = (protected_node.address, node_7(&protected_node));
    let liar = tokio::task::spawn_blocking(move || {
        let mut peer = HostilePeer::connect(at, &certificates, 7)?;
        for invented in [8, 9] {
            let (code, body) = join_of(invented);
            let join = peer.link.submit(MessagePriority::Normal, code, &body);
            join.expect("room");
        }
        peer.send().map(|()| peer)
    });
    let _connected = liar.await.expect("no panic").expect("it is let in");
    members(node, 3).await;
    let known = node.get_cluster_members().await.expect("it runs");
    let known: Vec<u64> = known.iter().map(|member| member.node.0).collect();
    assert_eq!(known, [1, 7, 9]);
}

/// Keep-alives need no credit. The observer shares the node's thread.
#[tokio::test]
async fn peer_that_keeps_its_socket_full_does_not_hold_the_thread() {
    let protected_node = ProtectedNode::with(small_and_patient).await;
    let certificates = node_7(&protected_node);
    let flood = protected_node.survives(move |at| {
        let mut peer = HostilePeer::connect(at, &certificates, 7)?;
        let mut keepalive = [0; 16];
        keepalive[..2].copy_from_slice(&[1, KEEPALIVE]);
        let mebibyte = keepalive.repeat(1 << 16);
        (0..24).try_for_each(|_| peer.socket.send(&mebibyte))
    });
    let (mut received, mut longest) = (0, 0);
    let observer = async {
        loop {
            tokio::task::yield_now().await;
            let metrics = protected_node.node.get_all_metrics();
            let now = metrics.bytes_received;
            (received, longest) = (now, longest.max(now - received));
        }
    };
    or(flood, observer).await;
    assert!(received > 8 << 20, "only {received} bytes have arrived");
    assert!(longest < 2 << 20, "it has read {longest} bytes at once");
}

/// Makes the next call as soon as it is woken, like callers on other threads. So the node always
/// finds a call when it has answered one.
struct EagerCaller {
    node: ClusterNetworkManager,
    calls: Mutex<Vec<Boxed<()>>>,
}

impl Wake for EagerCaller {
    fn wake(self: Arc<Self>) {
        let mut calls = self.calls.lock().expect("no panic");
        if calls.len() < 5000 {
            let (node, waker) = (self.node.clone(), Waker::from(self.clone()));
            let call = calls.push_mut(Box::pin(async move { _ = node.state_of(NodeId(1)).await }));
            let polled = call.as_mut().poll(&mut Context::from_waker(&waker));
            assert!(polled.is_pending());
        }
    }
}

/// The observer shares the node's thread, as its connections do.
#[tokio::test]
async fn callers_that_keep_the_queue_filled_do_not_hold_the_thread() {
    let protected_node = ProtectedNode::with(|config| {
        config.raft.heartbeat_interval = Duration::from_secs(1);
        config.raft.election_timeout_min = Duration::from_secs(3);
        config.raft.election_timeout_max = Duration::from_secs(6);
    });
    let protected_node = protected_node.await;
    let (node, calls) = (protected_node.node.clone(), Mutex::default());
    let caller = Arc::new(EagerCaller { node, calls });
    caller.clone().wake();
    let mut before = 0;
    while before < 5000 {
        tokio::task::yield_now().await;
        let now = caller.calls.lock().expect("no panic").len();
        assert!(now - before < 1000, "{} calls in a row", now - before);
        before = now;
    }
    // The calls hold their caller, and with it the node.
    caller.calls.lock().expect("no panic").clear();
}

#[tokio::test]
async fn call_is_not_blocked_by_unpolled_calls() {
    let protected_node = ProtectedNode::new().await;
    let call = || protected_node.node.state_of(NodeId(1));
    let mut parked = Vec::from_iter((0..3000).map(|_| Box::pin(call())));
    let mut elsewhere = Context::from_waker(Waker::noop());
    for it in &mut parked {
        assert!(it.as_mut().poll(&mut elsewhere).is_pending());
    }
    let answered = with_timeout(&TokioRuntime::default(), "a call", call()).await;
    answered.expect("the node runs");
}
