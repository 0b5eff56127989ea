//! Refused peers and malformed input: the node refuses with a reason, and keeps running.

use std::assert_matches;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quorate_tests::cluster::{CLUSTER, TestCluster, event, leader, with_timeout};
use quorate_tests::pki::{Authority, Certificates};
use quorate_tests::untrusted_client::UntrustedClient;
use quorate_tokio::control::Command;
use quorate_tokio::core::level::LevelRange;
use quorate_tokio::core::membership::{self, Join, Update};
use quorate_tokio::core::time::Time;
use quorate_tokio::core::transport::{
    CloseReason, Hello, Link, LinkFault, Outgoing, Session, VersionRange,
};
use quorate_tokio::core::wire::{DecodeError, Message};
use quorate_tokio::id::{ClusterId, Incarnation};
use quorate_tokio::runtime::TokioRuntime;
use quorate_tokio::{
    ClusterEvent, ClusterNetworkManager, Config, Error, MessagePriority, NodeId, Payload, Peer,
    PeerRefusal, State,
};
use tempfile::TempDir;

/// A single-node cluster that untrusted clients connect to.
pub(crate) struct ProtectedNode {
    _directory: TempDir,
    pub(crate) test_cluster: TestCluster,
    pub(crate) node: ClusterNetworkManager,
    pub(crate) address: SocketAddr,
}

impl ProtectedNode {
    pub(crate) async fn new() -> ProtectedNode {
        ProtectedNode::with_hello_timeout(Duration::from_secs(2)).await
    }

    /// Starts a node that waits `hello_timeout` for a client to identify itself.
    async fn with_hello_timeout(hello_timeout: Duration) -> ProtectedNode {
        ProtectedNode::with(move |config| config.transport.hello_timeout = hello_timeout).await
    }

    pub(crate) async fn with(adjust: impl FnOnce(&mut Config) + Send + 'static) -> ProtectedNode {
        let directory = tempfile::tempdir().expect("a directory");
        let test_cluster = TestCluster::new(directory.path());
        let node = test_cluster.node(1, 1).configure(adjust);
        let node: ClusterNetworkManager = node.build().await.expect("a node");
        node.start().await.expect("it starts");
        assert_eq!(leader(&node).await, NodeId(1));
        let address = node.local_addr().expect("it listens");
        ProtectedNode {
            _directory: directory,
            test_cluster,
            node,
            address,
        }
    }

    /// Runs `act` as in `survives`, and returns the reason that the node reports for refusing the
    /// client.
    async fn refusal_of(
        &self,
        act: impl FnOnce(SocketAddr) -> io::Result<()> + Send + 'static,
    ) -> PeerRefusal {
        let mut events = self.node.subscribe_to_events();
        self.survives(act).await;
        event::<TokioRuntime, _>(&mut events, "a refusal", refused).await
    }

    /// Runs `act` as an untrusted client, then asserts that the node still commits.
    pub(crate) async fn survives(
        &self,
        act: impl FnOnce(SocketAddr) -> io::Result<()> + Send + 'static,
    ) {
        let address = self.address;
        let acting = tokio::task::spawn_blocking(move || act(address));
        let acted = with_timeout(&TokioRuntime::default(), "the untrusted client", acting).await;
        acted
            .expect("no panic")
            .expect("the untrusted client finishes");
        let barrier = self.node.propose(Command::Barrier);
        let barrier = with_timeout(&TokioRuntime::default(), "barrier", barrier).await;
        let barrier = barrier.expect("the node keeps running");
        barrier.outcome.expect("it is done");
    }
}

pub(crate) fn refused(event: ClusterEvent) -> Option<PeerRefusal> {
    if let ClusterEvent::PeerRefused { reason, .. } = event {
        Some(reason)
    } else {
        None
    }
}

/// Connects with some certificates and waits to be refused.
fn try_to_join(
    certificates: Option<Certificates>,
) -> impl FnOnce(SocketAddr) -> io::Result<()> + Send {
    move |address| {
        // In TLS 1.3 the client finishes before the server verifies it, so the refusal may arrive
        // during the connect or later.
        let Ok(mut untrusted_client) = UntrustedClient::connect(address, certificates.as_ref())
        else {
            return Ok(());
        };
        if untrusted_client.is_disconnected() {
            Ok(())
        } else {
            Err(io::ErrorKind::TimedOut.into())
        }
    }
}

/// Connects with valid certificates, sends something, and waits to be disconnected.
fn send_raw(
    certificates: Certificates,
    bytes: Vec<u8>,
) -> impl FnOnce(SocketAddr) -> io::Result<()> + Send {
    move |address| {
        let mut untrusted_client = UntrustedClient::connect(address, Some(&certificates))?;
        let _already_closed = untrusted_client.send(&bytes);
        if untrusted_client.is_disconnected() {
            Ok(())
        } else {
            Err(io::ErrorKind::TimedOut.into())
        }
    }
}

/// A link that introduces itself as `node`, whatever its certificate says.
pub(crate) fn link_of(node: u64, cluster: &str) -> (Link, Session) {
    link_with(node, cluster, |_| {})
}

pub(crate) fn link_with(node: u64, cluster: &str, adjust: fn(&mut Config)) -> (Link, Session) {
    let cluster = ClusterId::new(cluster).expect("a name");
    let address = ([127, 0, 0, 1], 9).into();
    let hello = Hello {
        versions: VersionRange::OURS,
        cluster: cluster.clone(),
        peer: Peer {
            node: NodeId(node),
            boot: 1,
        },
        process: 1,
        address,
        origin: Default::default(),
    };
    let mut config = Config::lan(cluster, NodeId(node), address);
    adjust(&mut config);
    let config = config.transport;
    let session = Session::new(config.clone());
    (Link::new(config, hello, None, Time::ZERO), session)
}

/// All bytes that the link has ready to send.
pub(crate) fn transmit(link: &mut Link, session: &mut Session) -> Vec<u8> {
    let (mut bytes, mut memory) = (Vec::new(), Vec::new());
    while link.transmit(Time::ZERO, session, &mut memory, |it| bytes.extend(it)) > 0 {}
    bytes
}

fn hello_of(node: u64, cluster: &str) -> Vec<u8> {
    let (mut link, mut session) = link_of(node, cluster);
    transmit(&mut link, &mut session)
}

/// The code and the body of a message between nodes.
type NodeFrame = (u8, Payload);

/// A hello of `node`, followed by one frame.
fn hello_and(node: u64, frame: NodeFrame) -> Vec<u8> {
    hello_and_all(node, [frame])
}

pub(crate) fn hello_and_all<const N: usize>(node: u64, frames: [NodeFrame; N]) -> Vec<u8> {
    let (mut here, mut session) = link_of(node, CLUSTER);
    let mut bytes = transmit(&mut here, &mut session);
    let answer = hello_of(1, CLUSTER);
    here.receive(Time::ZERO, &answer, &mut session, &mut |_| {});
    for (code, body) in frames {
        here.submit(MessagePriority::Normal, code, &body)
            .expect("it is up");
    }
    bytes.extend(transmit(&mut here, &mut session));
    bytes
}

/// The message by which a node joins.
pub(crate) fn join_of(node: u64) -> NodeFrame {
    let update = Update {
        node: NodeId(node),
        incarnation: Incarnation::of_boot(1),
        state: State::Alive,
        address: ([127, 0, 0, 1], 9).into(),
        zone: None,
        is_witness: false,
        levels: LevelRange::OURS,
        evidence: None,
    };
    let (updates, more) = (vec![update], false);
    let join = membership::Message::Join(Join { updates, more });
    frame_of(Message::Membership(join))
}

pub(crate) fn frame_of(message: Message) -> NodeFrame {
    let mut body = Vec::new();
    let code = message.encode(&mut body);
    let body = body.into();
    (code, body)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_that_behaves_as_a_member_is_refused() {
    let message = (1, Payload::from(vec![0; 8]));
    // One client claims a node id in its hello. The other sends a node-to-node message.
    for bytes in [hello_of(2, CLUSTER), hello_and(0, message)] {
        let protected_node = ProtectedNode::new().await;
        let names = [format!("client-2.{CLUSTER}.quorate")];
        let certificates = protected_node
            .test_cluster
            .authority
            .certificates_for(&names);
        let reason = protected_node
            .refusal_of(send_raw(certificates, bytes))
            .await
            .to_string();
        assert!(
            reason.contains("client-2 does not have the right `join`"),
            "{reason}"
        );
        let members = protected_node.node.get_cluster_members().await;
        assert_eq!(members.map(|all| all.len()), Ok(1));
        protected_node.node.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn untrusted_clients_are_refused_with_a_reason() {
    let protected_node = ProtectedNode::new().await;
    let ours = &protected_node.test_cluster.authority;
    assert_eq!(
        protected_node.refusal_of(try_to_join(None)).await,
        PeerRefusal::NoCertificate
    );

    let foreign = Authority::new("another authority").certificates(2, CLUSTER);
    assert_eq!(
        protected_node.refusal_of(try_to_join(Some(foreign))).await,
        PeerRefusal::UnknownAuthority
    );
    // An authority with the same name as the real one is refused as well.
    let impostor = Authority::new("test authority").certificates(2, CLUSTER);
    let another = ProtectedNode::new().await;
    assert_eq!(
        another.refusal_of(try_to_join(Some(impostor))).await,
        PeerRefusal::UnknownAuthority
    );

    let elsewhere = ours.certificates(2, "elsewhere");
    let (one, other) = (ClusterId::new(CLUSTER), ClusterId::new("elsewhere"));
    let expected = PeerRefusal::WrongCluster {
        ours: one.expect("a name"),
        theirs: other.expect("a name"),
    };
    assert_eq!(
        protected_node
            .refusal_of(try_to_join(Some(elsewhere)))
            .await,
        expected
    );

    let nobody = ours.certificates_for(&["db.example.com".into()]);
    let refused = protected_node.refusal_of(try_to_join(Some(nobody))).await;
    assert_matches!(refused, PeerRefusal::NoName(_));

    let twin = ours.certificates(1, CLUSTER);
    let refused = protected_node.refusal_of(try_to_join(Some(twin))).await;
    assert_eq!(refused, PeerRefusal::OurOwnId { node: NodeId(1) });
}

#[tokio::test(flavor = "multi_thread")]
async fn hello_must_match_the_certificate() {
    let protected_node = ProtectedNode::new().await;
    let certificates = protected_node
        .test_cluster
        .authority
        .certificates(7, CLUSTER);
    let (expected, found) = (NodeId(7), NodeId(2));
    let refused = protected_node
        .refusal_of(send_raw(certificates.clone(), hello_of(2, CLUSTER)))
        .await;
    assert_eq!(refused, PeerRefusal::WrongNode { expected, found });
    let refused = protected_node
        .refusal_of(send_raw(certificates.clone(), hello_of(7, "elsewhere")))
        .await;
    assert_matches!(refused, PeerRefusal::WrongCluster { .. });
    assert_eq!(
        protected_node
            .refusal_of(send_raw(certificates, Vec::new()))
            .await,
        PeerRefusal::NoHello
    );
}

fn fault(refusal: &PeerRefusal) -> Option<LinkFault> {
    let PeerRefusal::Protocol(CloseReason::Fault(fault)) = refusal else {
        panic!("another refusal: {refusal}");
    };
    Some(*fault)
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_frames_end_only_their_connection() {
    let protected_node = ProtectedNode::new().await;
    let certificates = protected_node
        .test_cluster
        .authority
        .certificates(7, CLUSTER);
    // Bytes that are not even TLS.
    let plain = protected_node.refusal_of(|address| {
        use std::io::{Read, Write};
        let mut socket = std::net::TcpStream::connect(address)?;
        socket.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        socket.read_to_end(&mut Vec::new()).map(drop)
    });
    assert_matches!(plain.await, PeerRefusal::Tls(_));

    // Pseudo-random bytes instead of a hello, and behind one.
    let mut word = 0x9E37_79B9_7F4A_7C15_u64;
    let mut noise = move || {
        let mut bytes = vec![0xFF];
        bytes.resize_with(4000, || {
            word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            word.to_be_bytes()[0]
        });
        bytes
    };
    let refused = protected_node
        .refusal_of(send_raw(certificates.clone(), noise()))
        .await;
    assert!(fault(&refused).is_some());
    for _ in 0..10 {
        protected_node
            .survives(send_raw(certificates.clone(), noise()))
            .await;
        let bytes = [hello_of(7, CLUSTER), noise()].concat();
        protected_node
            .survives(send_raw(certificates.clone(), bytes))
            .await;
    }

    // A node reports one refusal of each kind per second, so the next case uses a new node.
    let protected_node = ProtectedNode::new().await;
    let certificates = protected_node
        .test_cluster
        .authority
        .certificates(7, CLUSTER);

    // A frame longer than allowed, refused by its header.
    let body = Payload::copy_from(b"x");
    let mut bytes = hello_and(7, (250, body));
    let length = bytes.len() - 13;
    bytes[length..length + 2].copy_from_slice(&16_369u16.to_le_bytes());
    let refused = protected_node
        .refusal_of(send_raw(certificates.clone(), bytes))
        .await;
    assert_eq!(fault(&refused), Some(LinkFault::Oversized));

    // An unknown message type is tolerated. A known type with a malformed body is a fault.
    let frames = [250, 0x10].map(|code| (code, Payload::copy_from(b"?")));
    let refused = protected_node
        .refusal_of(send_raw(certificates.clone(), hello_and_all(7, frames)))
        .await;
    let malformed = PeerRefusal::Undecodable(DecodeError::Malformed);
    assert_eq!(refused, malformed);
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connection_is_closed_after_half_a_frame() {
    let protected_node = ProtectedNode::new().await;
    let certificates = protected_node
        .test_cluster
        .authority
        .certificates(7, CLUSTER);
    // Half a frame and then nothing is no fault: the peer just died.
    let bytes = hello_and(7, (250, Payload::copy_from(b"never complete")));
    let mut events = protected_node.node.subscribe_to_events();
    let address = protected_node.address;
    let sending = tokio::task::spawn_blocking(move || {
        let mut untrusted_client =
            UntrustedClient::connect(address, Some(&certificates)).expect("a valid certificate");
        untrusted_client
            .send(&bytes[..bytes.len() - 5])
            .expect("it listens");
        untrusted_client
    });
    let _stays_open = sending.await.expect("no panic");
    event::<TokioRuntime, _>(&mut events, "its end", |event| {
        matches!(event, ClusterEvent::Disconnected { peer } if peer.node == NodeId(7)).then_some(())
    })
    .await;
    // A refusal is counted before the end of its connection is reported.
    assert_eq!(protected_node.node.get_all_metrics().connections_refused, 0);
    let barrier = protected_node.node.propose(Command::Barrier).await;
    let barrier = barrier.expect("the node keeps running");
    barrier.outcome.expect("it is done");
}

#[tokio::test(flavor = "multi_thread")]
async fn dial_to_the_wrong_node_or_cluster_is_reported() {
    let protected_node = ProtectedNode::new().await;
    let mut events = protected_node.node.subscribe_to_events();
    let other: ClusterNetworkManager = protected_node.test_cluster.started(2, 1).await;
    let address = other.local_addr().expect("it listens");
    let wrong = protected_node
        .node
        .send_message(NodeId(3), address, "for n3")
        .await;
    assert_eq!(
        wrong,
        Err(Error::Unreachable {
            target: NodeId(3),
            address: Some(address)
        })
    );
    let (expected, found) = (NodeId(3), NodeId(2));
    assert_eq!(
        event::<TokioRuntime, _>(&mut events, "a refusal", refused).await,
        PeerRefusal::WrongNode { expected, found }
    );
}

/// Joins a node with these certificates through the protected node and through an address where
/// nothing listens. Returns the refusals that the join reports.
async fn join_refusals(
    protected_node: &ProtectedNode,
    certificates: &Certificates,
) -> Vec<(SocketAddr, PeerRefusal)> {
    let home = tempfile::tempdir().expect("a directory");
    let joiner = ClusterNetworkManager::builder(([127, 0, 0, 1], 0).into())
        .home(home.path())
        .identity(certificates.identity())
        .configure(|config| {
            config.voters = vec![NodeId(3)];
            // The join reports only the refusals that arrive within this time.
            config.membership.join_timeout = Duration::from_secs(3);
        });
    let joiner = joiner.build().await.expect("a node");
    joiner.start().await.expect("it starts");
    let silent = ([127, 0, 0, 1], 1).into();
    let joined = joiner
        .join_cluster(vec![silent, protected_node.address])
        .await;
    joiner.shutdown().await;
    match joined {
        Err(Error::PeersRefused { refusals }) => refusals,
        other => panic!("the seed answered: {other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn join_cluster_reports_why_a_seed_was_refused() {
    let protected_node = ProtectedNode::new().await;
    let of_another_cluster = protected_node
        .test_cluster
        .authority
        .certificates(3, "elsewhere");
    let refusals = join_refusals(&protected_node, &of_another_cluster).await;
    let name = |name| ClusterId::new(name).expect("a name");
    let (ours, theirs) = (name("elsewhere"), name(CLUSTER));
    let reason = PeerRefusal::WrongCluster { ours, theirs };
    assert_eq!(refusals, [(protected_node.address, reason)]);

    let of_another_authority = Authority::new("another").certificates(3, CLUSTER);
    let refusals = join_refusals(&protected_node, &of_another_authority).await;
    let reason = PeerRefusal::UnknownAuthority;
    assert_eq!(refusals, [(protected_node.address, reason)]);
}

/// Connects from a loopback address and sends nothing. Only Linux has all of 127.0.0.0/8.
#[cfg(target_os = "linux")]
pub(crate) fn connect_silently(from: [u8; 4], at: SocketAddr) -> io::Result<socket2::Socket> {
    use socket2::{Domain, Socket, Type};
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.bind(&SocketAddr::from((from, 0)).into())?;
    socket.connect(&at.into())?;
    Ok(socket)
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn many_connections_from_one_address_do_not_block_others() {
    use std::net::IpAddr;
    // The long timeout keeps the first connections open until all have arrived.
    let protected_node = ProtectedNode::with_hello_timeout(Duration::from_secs(60)).await;
    let at = protected_node.address;
    let mut events = protected_node.node.subscribe_to_events();
    let flood = tokio::task::spawn_blocking(move || -> io::Result<Vec<_>> {
        (0..300)
            .map(|_| connect_silently([127, 0, 0, 2], at))
            .collect()
    });
    let idle_sockets = flood.await.expect("no panic").expect("it listens");
    let reason = event::<TokioRuntime, _>(&mut events, "a refusal", refused).await;
    assert_eq!(reason, PeerRefusal::TooManyHandshakesOfAddress(32));
    // Another address still reaches the handshake: it is refused for its missing certificate.
    let of_another = |event| {
        if let ClusterEvent::PeerRefused {
            reason, address, ..
        } = event
        {
            (address.ip() != IpAddr::from([127, 0, 0, 2])).then_some(reason)
        } else {
            None
        }
    };
    let connecting = tokio::task::spawn_blocking(move || try_to_join(None)(at));
    let reason = event::<TokioRuntime, _>(&mut events, "another refusal", of_another).await;
    assert_eq!(reason, PeerRefusal::NoCertificate);
    connecting
        .await
        .expect("no panic")
        .expect("it was rejected");
    // Every connection beyond the limit per address is rejected and counted.
    let metrics = protected_node.node.get_all_metrics();
    assert_eq!(metrics.connections_rejected, 300 - 32);
    drop(idle_sockets);
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_from_three_addresses_do_not_block_a_join() {
    let protected_node = ProtectedNode::with_hello_timeout(Duration::from_secs(60)).await;
    let at = protected_node.address;
    let silent = tokio::task::spawn_blocking(move || -> io::Result<Vec<_>> {
        let hosts = [2, 3, 4].into_iter().cycle().take(3 * 34);
        hosts
            .map(|last| connect_silently([127, 0, 0, last], at))
            .collect()
    });
    let silent = silent.await.expect("no panic").expect("it listens");
    let node: ClusterNetworkManager = protected_node.test_cluster.started(2, 1).await;
    let joined = node.join_cluster(vec![at]);
    let joined = with_timeout(&TokioRuntime::default(), "an answer", joined).await;
    joined.expect("let in");
    drop(silent);
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_of_bad_handshakes_hides_no_event() {
    let protected_node = ProtectedNode::new().await;
    let address = protected_node.address;
    let mut events = protected_node.node.subscribe_to_events();
    // More handshakes than the number of events that a subscriber may lag behind.
    let flood = tokio::task::spawn_blocking(move || {
        use std::io::{Read, Write};
        for _ in 0..1500 {
            let mut socket = std::net::TcpStream::connect(address).expect("it listens");
            let _hung_up = socket.write_all(b"GET / HTTP/1.0\r\n\r\n");
            let _until_hung_up = socket.read_to_end(&mut Vec::new());
        }
    });
    flood.await.expect("no panic");
    let written = protected_node.node.set_state("after", "the storm").await;
    written.expect("within bounds");
    let seen = async {
        loop {
            let next = events.next().await.expect("it runs");
            let happened = next.expect("no event is missed");
            if matches!(happened.event, ClusterEvent::StateChanged { .. }) {
                return;
            }
        }
    };
    with_timeout(&TokioRuntime::default(), "the event", seen).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn announced_messages_of_one_peer_leave_room_for_others() {
    let protected_node = ProtectedNode::new().await;
    let at = protected_node.address;
    let certificates = protected_node
        .test_cluster
        .authority
        .certificates(7, CLUSTER);
    let greedy = tokio::task::spawn_blocking(move || {
        let mut greedy = UntrustedClient::connect(at, Some(&certificates))?;
        let (mut link, mut session) = link_of(7, CLUSTER);
        let (code, body) = join_of(7);
        link.submit(MessagePriority::Normal, code, &body)
            .expect("it is up");
        greedy.resume(&mut link, &mut session)?;
        let (class, longest) = (MessagePriority::Low, 64 << 20);
        for _ in 0..4 {
            let opened = session.open_stream(Time::ZERO, class, longest);
            opened.expect("there may be a hundred");
        }
        let (body, deadline) = (&b"behind them"[..], None);
        let message = Outgoing::Message { body, deadline };
        session.submit(Time::ZERO, class, message).expect("room");
        greedy
            .send(&transmit(&mut link, &mut session))
            .map(|()| greedy)
    });
    let greedy = greedy.await.expect("no panic").expect("it is let in");
    let (runtime, messages) = (TokioRuntime::default(), protected_node.node.messages());
    let message = with_timeout(&runtime, "its message", messages.next()).await;
    assert_eq!(&*message.expect("it runs").payload, b"behind them");

    let other: ClusterNetworkManager = protected_node.test_cluster.started(2, 1).await;
    for sender in [&other, &protected_node.node] {
        let sent = sender.send_message(NodeId(1), at, vec![0; 8 << 20]);
        assert_eq!(with_timeout(&runtime, "an answer", sent).await, Ok(()));
    }
    drop(greedy);
}

#[tokio::test(flavor = "multi_thread")]
async fn keepalives_continue_while_the_peer_is_silent() {
    let protected_node = ProtectedNode::with(|config| {
        config.transport.keepalive_interval = Duration::from_millis(10);
        config.transport.keepalive_interval_max = Duration::from_millis(10);
        config.transport.idle_timeout = Duration::from_mins(10);
    })
    .await;
    let names = [format!("client-silent.{CLUSTER}.quorate")];
    let authority = &protected_node.test_cluster.authority;
    let certificates = authority.certificates_for(&names);
    let act = move |at| {
        let mut client = UntrustedClient::connect(at, Some(&certificates))?;
        let (mut link, mut session) = link_of(0, CLUSTER);
        client.resume(&mut link, &mut session)?;
        (0..10).try_for_each(|_| client.receive(&mut link, &mut session, &mut |_| {}))
    };
    protected_node.survives(act).await;
}
