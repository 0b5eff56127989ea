//! Admission to a cluster of real nodes: added and removed members, and duplicate node ids. On both
//! runtimes.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_runtime::control::Refused;
use quorate_runtime::core::raft;
use quorate_runtime::core::time::Time;
use quorate_runtime::core::transport::{Hello, Link, Outgoing, Session, VersionRange};
use quorate_runtime::core::voters::VoterChange;
use quorate_runtime::core::wire::Message;
use quorate_runtime::id::{ClientId, ClusterId, LogIndex, RequestId, Term};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    ClusterEvent, ClusterNetworkManager, Config, Error, Events, MessagePriority, NodeId, Peer,
    PeerRefusal, Reason, Refusal, State, control,
};
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{
    CLUSTER, TIMEOUT, TestCluster, event, leader, members, wait_for_status, with_timeout,
};
use quorate_tests::faulty_disk::FaultyDisk;
use quorate_tests::untrusted_client::UntrustedClient;
use quorate_tokio::runtime::TokioRuntime;

use crate::refusals::{frame_of, hello_and_all, refused};

use crate::start::LaggingPair;

async fn joined<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    seed: SocketAddr,
) -> ClusterNetworkManager<S> {
    let manager = test_cluster.started::<S>(node, 1).await;
    let join = manager.join_cluster(vec![seed]);
    with_timeout(&S::default(), "join", join)
        .await
        .expect("welcomed");
    manager
}

/// Keeps silent connections open for longer than a test waits, so that one ends only if the node
/// hangs up.
fn long_idle_timeout(config: &mut Config) {
    config.transport.idle_timeout = 2 * TIMEOUT;
}

/// Three members, and the events of the first. It is the only voter: voter management is off.
pub(super) async fn three<S: Runtime>(
    test_cluster: &TestCluster,
) -> (Events, [ClusterNetworkManager<S>; 3]) {
    let builder = test_cluster
        .node::<S>(1, 1)
        .configure(long_idle_timeout)
        .configure(|config| config.voter_management.target = 0);
    let first = builder.build().await.expect("a node");
    let events = first.subscribe_to_events();
    first.start().await.expect("it starts");
    let seed = first.local_addr().expect("it listens");
    let all = [
        first,
        joined(test_cluster, 2, seed).await,
        joined(test_cluster, 3, seed).await,
    ];
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    (events, all)
}

async fn members_are_added_and_removed<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (mut first_events, [first, second, third]) = three::<S>(&test_cluster).await;
    let (runtime, node) = (S::default(), NodeId(3));

    let refused = with_timeout(&runtime, "a refusal", first.remove_node(NodeId(1))).await;
    assert_eq!(refused, Err(Error::NotDecided(Refused::RemovesVoter)));
    let refused = with_timeout(&runtime, "a refusal", second.remove_node(node)).await;
    let leader = NodeId(1);
    let needs_voter = Refused::NeedsVoter { leader };
    assert_eq!(refused, Err(Error::NotDecided(needs_voter)));

    let whole = |event| {
        let ClusterEvent::ViewChanged(view) = event else {
            return None;
        };
        (view.size == 3).then_some(())
    };
    event::<S, _>(&mut first_events, "a view of all", whole).await;
    let mut third_events = third.subscribe_to_events();
    let at = with_timeout(&runtime, "the removal", first.remove_node(node))
        .await
        .expect("decided");
    let removed =
        |event| matches!(event, ClusterEvent::Removed { node: NodeId(3), at: by } if by == at);
    event::<S, ()>(&mut first_events, "removed", |event| {
        removed(event).then_some(())
    })
    .await;
    let reason = Reason::Removed { at };
    let join_rejected = |event| {
        let ClusterEvent::JoinRejected { reason, .. } = event else {
            return None;
        };
        Some(reason)
    };
    assert_eq!(
        event::<S, _>(&mut third_events, "the rejection", join_rejected).await,
        reason
    );
    let view = |event| {
        let ClusterEvent::ViewChanged(view) = event else {
            return None;
        };
        (!view.left.is_empty()).then_some(view)
    };
    let view = event::<S, _>(&mut first_events, "a view without it", view).await;
    assert_eq!((&view.left[..], view.size), (&[third.me()][..], 2));
    members(&first, 2).await;
    let seed = first.local_addr().expect("it listens");
    let again = with_timeout(&runtime, "an answer", third.join_cluster(vec![seed])).await;
    assert_eq!(again, Err(Error::Refused(Refusal::JoinRejected(reason))));

    let address = third.local_addr().expect("it listens");
    let mut removed = connect_as_third(&test_cluster, seed, &hello_and_message(address));
    assert!(removed.is_disconnected());
    // A message before the admission ends the connection of any node. A hello alone does not.
    let mut removed = connect_as_third(&test_cluster, seed, &End::new(3, address).sent());
    assert!(removed.is_disconnected());
    deliver(&first, &first, "the host received nothing before").await;

    let added = with_timeout(&runtime, "the addition", first.add_node(node, address)).await;
    let added = added.expect("it answers");
    assert_eq!((added.node, added.state), (node, State::Alive));
    for manager in [&first, &second, &third] {
        members(manager, 3).await;
    }
    let barrier = with_timeout(
        &runtime,
        "a barrier",
        third.propose(control::Command::Barrier),
    )
    .await;
    assert!(barrier.is_ok(), "{barrier:?}");
    deliver(&third, &first, "added").await;
    for manager in [third, second, first] {
        manager.shutdown().await;
    }
}

async fn leader_reports_a_member_that_proposes_a_voter_only_command<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (mut events, [first, second, third]) = three::<S>(&test_cluster).await;
    let removal = second.remove_node(NodeId(3));
    let removal = with_timeout(&S::default(), "a refusal", removal).await;
    assert_matches!(removal, Err(Error::NotDecided(_)));
    let reason = event::<S, _>(&mut events, "the report", refused).await;
    assert_eq!(reason, PeerRefusal::NeedsVoter { node: NodeId(2) });
    assert!(first.get_all_metrics().connections_refused > 0);
    deliver(&second, &first, "it stays a member").await;
    for manager in [third, second, first] {
        manager.shutdown().await;
    }
}

async fn promotion_of_a_learner_is_no_change_of_the_leader<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let (_, [voter, learner, _other]) = three::<S>(&TestCluster::new(directory.path())).await;
    // The read goes through the driver, so the event of the first leader is published by then.
    learner.read("key").await.expect("it runs");
    let mut events = learner.subscribe_to_events();
    let promote = || control::Command::ChangeVoters(VoterChange::add(learner.me().node));
    let promoted = async {
        while !voter
            .propose(promote())
            .await
            .is_ok_and(|it| it.outcome.is_ok())
        {}
    };
    with_timeout(&S::default(), "the promotion", promoted).await;
    event::<S, _>(&mut events, "the new voters", |event| {
        assert!(!matches!(event, ClusterEvent::LeaderChanged { .. }));
        matches!(event, ClusterEvent::VotersChanged(voters) if !voters.is_joint()).then_some(())
    })
    .await;
}

/// n3 has a valid certificate, but does not join.
async fn messages_of_a_node_that_has_not_joined_are_rejected<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<S>(1, 1).configure(long_idle_timeout);
    let first = builder.build().await.expect("a node");
    first.start().await.expect("it starts");
    let term = wait_for_status(&first, |status| status.leader.map(|_| status.term)).await;
    let address = first.local_addr().expect("it listens");
    let append = raft::Message::Append(raft::Append {
        term: term.next(),
        round: 1,
        prev_index: LogIndex(0),
        prev_term: Term(0),
        commit: LogIndex(0),
        entries: Vec::new(),
    });
    let envelope = Arc::new(control::Envelope {
        client: ClientId(1),
        request: RequestId(1),
        command: control::Command::Barrier,
    });
    let forward = control::Message::Forward(control::Forward { envelope });
    let frames = [Message::Raft(append), Message::Control(forward)].map(frame_of);
    let _connected = connect_as_third(&test_cluster, address, &hello_and_all(3, frames));
    let faults = || first.get_all_metrics().node.peer_faults;
    wait_for_status(&first, |_| (faults() == 2).then_some(())).await;
    let status = first.status().await.expect("it runs");
    assert_eq!((status.term, status.leader), (term, Some(NodeId(1))));

    let nowhere = ([127, 0, 0, 1], 9).into();
    let mut sender = connect_as_third(&test_cluster, address, &hello_and_message(nowhere));
    assert!(sender.is_disconnected());
    deliver(&first, &first, "the host received nothing before").await;
    first.shutdown().await;
}

/// Sends `text`, and asserts that it is the next message that `to` receives.
async fn deliver<S: Runtime>(
    from: &ClusterNetworkManager<S>,
    to: &ClusterNetworkManager<S>,
    text: &str,
) {
    let runtime = S::default();
    let address = to.local_addr().expect("it listens");
    let sent = from.send_message(to.me().node, address, text);
    with_timeout(&runtime, text, sent).await.expect("taken");
    let received = with_timeout(&runtime, text, to.messages().next()).await;
    let received = received.expect("it runs");
    assert_eq!(
        (received.from, &*received.payload),
        (from.me().node, text.as_bytes())
    );
}

/// One end of a connection, without a socket.
struct End {
    link: Link,
    session: Session,
}

impl End {
    /// Claims to be `node` at `address`, with the highest possible boot number.
    fn new(node: u64, address: SocketAddr) -> End {
        End::with_process(node, address, 7)
    }

    fn with_process(node: u64, address: SocketAddr, process: u64) -> End {
        let cluster = ClusterId::new(CLUSTER).expect("a name");
        let hello = Hello {
            versions: VersionRange::OURS,
            cluster: cluster.clone(),
            peer: Peer {
                node: NodeId(node),
                boot: u64::MAX,
            },
            process,
            address,
            origin: Default::default(),
        };
        let config = Config::lan(cluster, NodeId(node), address).transport;
        End {
            session: Session::new(config.clone()),
            link: Link::new(config, hello, None, Time::ZERO),
        }
    }

    fn sent(&mut self) -> Vec<u8> {
        let (mut bytes, mut memory) = (Vec::new(), Vec::new());
        let (link, session) = (&mut self.link, &mut self.session);
        while link.transmit(Time::ZERO, session, &mut memory, |it| bytes.extend(it)) > 0 {}
        bytes
    }

    fn receive(&mut self, bytes: &[u8]) {
        let (link, session) = (&mut self.link, &mut self.session);
        link.receive(Time::ZERO, bytes, session, &mut |_| {});
        link.admit(Time::ZERO, session, &mut |_| {});
    }
}

/// A hello of node 3, followed by a message that is sent without waiting for the answer.
fn hello_and_message(address: SocketAddr) -> Vec<u8> {
    let (mut here, mut there) = (End::new(3, address), End::new(1, address));
    let (hello, answer) = (here.sent(), there.sent());
    here.receive(&answer);
    let resume = here.sent();
    there.receive(&hello);
    here.receive(&there.sent());
    let (body, deadline) = (&b"removed"[..], None);
    let message = Outgoing::Message { body, deadline };
    let submitted = here
        .session
        .submit(Time::ZERO, MessagePriority::Normal, message);
    assert_eq!(submitted, Ok(1));
    // Skips a second resume frame, which names a session that the real node 1 does not have.
    let message = here.sent().split_off(resume.len());
    [hello, resume, message].concat()
}

/// Connects with a certificate of node 3 and sends something.
fn connect_as_third(test_cluster: &TestCluster, to: SocketAddr, bytes: &[u8]) -> UntrustedClient {
    let certificates = test_cluster.authority.certificates(3, CLUSTER);
    let mut third =
        UntrustedClient::connect(to, Some(&certificates)).expect("its certificate is good");
    third.send(bytes).expect("it listens");
    third
}

async fn copied_certificate_does_not_silence_its_node<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (_, [first, second, third]) = three::<S>(&test_cluster).await;
    let [to, address] = [&first, &third].map(|node| node.local_addr().expect("it listens"));
    deliver(&third, &first, "before").await;
    let hello = End::new(3, address).sent();
    let mut copy = connect_as_third(&test_cluster, to, &hello);
    assert!(copy.is_disconnected());
    deliver(&third, &first, "beside a copy").await;
    deliver(&first, &third, "answer").await;

    // The process number that node 3 sends to another peer does not help the copy.
    let other = test_cluster.authority.certificates(4, CLUSTER);
    let mut asking = UntrustedClient::connect(address, Some(&other)).expect("it is good");
    let End { link, session } = &mut End::new(4, address);
    let process = asking.process(link, session).expect("it sends its hello");
    let informed_hello = End::with_process(3, address, process).sent();
    let mut copy = connect_as_third(&test_cluster, to, &informed_hello);
    assert!(copy.is_disconnected());
    deliver(&third, &first, "beside a copy that asked").await;

    // While the node is down, its peers cannot distinguish the copy from it.
    let mut events = first.subscribe_to_events();
    third.shutdown().await;
    let mut copy = connect_as_third(&test_cluster, to, &hello);
    let connected = |event| {
        let ClusterEvent::Connected { peer } = event else {
            return None;
        };
        (peer.boot == u64::MAX).then_some(())
    };
    event::<S, _>(&mut events, "the copy", connected).await;
    let third = test_cluster.node_at::<S>(address, 3, 1).build().await;
    let third = third.expect("a node");
    third.start().await.expect("it starts");
    let join = third.join_cluster(vec![to]);
    with_timeout(&S::default(), "join", join)
        .await
        .expect("welcomed");
    assert!(copy.is_disconnected());
    deliver(&third, &first, "back").await;
    deliver(&first, &third, "answer").await;
    for manager in [third, second, first] {
        manager.shutdown().await;
    }
}

async fn duplicate_node_id_is_rejected<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (_, [first, second, third]) = three::<S>(&test_cluster).await;
    let runtime = S::default();
    let mut events = first.subscribe_to_events();

    let impostor = test_cluster
        .node::<S>(3, 1)
        .home(test_cluster.home(33))
        .build()
        .await
        .expect("a node");
    impostor.start().await.expect("it starts");
    let seed = first.local_addr().expect("it listens");
    let by = third.local_addr().expect("it listens");
    let answer = with_timeout(&runtime, "an answer", impostor.join_cluster(vec![seed])).await;
    let reason = Reason::NameTaken { by };
    assert_eq!(answer, Err(Error::Refused(Refusal::JoinRejected(reason))));
    assert!(reason.to_string().contains(&by.to_string()));

    // The original node keeps working, and no member sees a change.
    let barrier = with_timeout(
        &runtime,
        "a barrier",
        third.propose(control::Command::Barrier),
    )
    .await;
    assert!(barrier.is_ok(), "{barrier:?}");
    with_timeout(&runtime, "the goodbye", third.leave())
        .await
        .expect("it leaves");
    let first_change = |event| {
        let is_other = matches!(event, ClusterEvent::Died { .. } | ClusterEvent::Joined(_));
        let ClusterEvent::Left { peer } = event else {
            return is_other.then_some(None);
        };
        Some(Some(peer))
    };
    let left = event::<S, _>(&mut events, "the first change", first_change).await;
    assert_eq!(left, Some(third.me()));
    for manager in [impostor, third, second, first] {
        manager.shutdown().await;
    }
}

on_both_runtimes!(
    promotion_of_a_learner_is_no_change_of_the_leader,
    leader_reports_a_member_that_proposes_a_voter_only_command,
    messages_of_a_node_that_has_not_joined_are_rejected,
);

#[tokio::test(flavor = "multi_thread")]
async fn members_are_added_and_removed_on_tokio() {
    members_are_added_and_removed::<TokioRuntime>().await;
}

#[tokio::test]
async fn members_are_added_and_removed_on_smol() {
    members_are_added_and_removed::<SmolRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_certificate_does_not_silence_its_node_on_tokio() {
    copied_certificate_does_not_silence_its_node::<TokioRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copied_certificate_does_not_silence_its_node_on_smol() {
    copied_certificate_does_not_silence_its_node::<SmolRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_node_id_is_rejected_on_tokio() {
    duplicate_node_id_is_rejected::<TokioRuntime>().await;
}

#[tokio::test]
async fn duplicate_node_id_is_rejected_on_smol() {
    duplicate_node_id_is_rejected::<SmolRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_that_lags_has_applied_a_removal_and_a_readmission_when_its_call_returns() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let mut all: Vec<(ClusterNetworkManager<TokioRuntime>, FaultyDisk)> = Vec::new();
    for node in 1..=4 {
        let disk = FaultyDisk::default();
        let builder = test_cluster.node(node, 3).disk(Box::new(disk.clone()));
        let builder = builder.configure(|config| config.voter_management.target = 0);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        let seeds = all.iter().filter_map(|(it, _)| it.local_addr()).collect();
        let joined = with_timeout(&runtime, "join", manager.join_cluster(seeds)).await;
        joined.expect("a member answered");
        all.push((manager, disk));
    }
    for (manager, _) in &all {
        members(manager, 4).await;
        leader(manager).await;
    }
    let leads = leader(&all[0].0).await;
    let follower = all.iter().find(|(it, _)| it.me().node != leads);
    let (follower, disk) = follower.expect("two voters follow");
    let (node, address) = (NodeId(4), all[3].0.local_addr().expect("it listens"));

    // Until the follower has acknowledged an entry, the leader sends it only one at a time.
    let mut others = all[..3].iter().filter(|(it, _)| it.me().node != leads);
    let (_, other_disk) = others.next_back().expect("two voters follow");
    other_disk.is_stuck.store(true, Ordering::SeqCst);
    let barrier = follower.propose(control::Command::Barrier).await;
    let _acknowledged = barrier.expect("a quorum decides");
    other_disk.is_stuck.store(false, Ordering::SeqCst);
    other_disk.unblock.notify_one();

    disk.is_stuck.store(true, Ordering::SeqCst);
    let removed = with_timeout(&runtime, "the removal", follower.remove_node(node)).await;
    let applied = follower.status().await.expect("it runs").applied;
    assert!(applied >= removed.expect("a quorum decides"));
    let added = with_timeout(&runtime, "the addition", follower.add_node(node, address)).await;
    let is_removed = matches!(added, Err(Error::Refused(Refusal::Removed { .. })));
    assert!(!is_removed, "{added:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_removes_itself_does_not_wait_for_the_entry() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (_, [first, _second, _third]) = three::<TokioRuntime>(&test_cluster).await;
    let builder = test_cluster.node::<TokioRuntime>(4, 1);
    let builder = builder.configure(|config| config.control.proposal_timeout = 2 * TIMEOUT);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let seeds = vec![first.local_addr().expect("it listens")];
    node.join_cluster(seeds).await.expect("a member answered");
    leader(&node).await;
    let removal = node.remove_node(NodeId(4));
    let removed = with_timeout(&TokioRuntime::default(), "the removal", removal).await;
    let at = removed.expect("a quorum decides");

    // The members report no second rejection, and the node reaches no leader.
    let again = node.remove_node(NodeId(4));
    let again = with_timeout(&TokioRuntime::default(), "the second call", again).await;
    assert_eq!(again, Ok(at));
}

#[tokio::test]
async fn node_that_lags_behind_a_removal_does_not_report_the_node_as_added() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let pair = LaggingPair::new(&cluster, || {}).await;
    let seed = pair.voter.local_addr().expect("it listens");
    let third = joined::<TokioRuntime>(&cluster, 3, seed).await;
    members(&pair.learner, 3).await;
    pair.stall_learner().await;
    let (node, address) = (NodeId(3), third.local_addr().expect("it listens"));
    pair.voter.remove_node(node).await.expect("a quorum");
    let added = pair.learner.add_node(node, address).await;
    assert_eq!(added, Err(Refusal::Unknown.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn request_ends_when_its_target_is_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    // The session does not end by itself before the test does.
    let builder = cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|config| config.transport.retry_interval = 2 * TIMEOUT);
    let first = builder.build().await.expect("a node");
    first.start().await.expect("it starts");
    let seed = first.local_addr().expect("it listens");
    let (second, target) = (joined::<TokioRuntime>(&cluster, 2, seed).await, NodeId(2));
    let request = first.request(target, b"slow", MessagePriority::Normal, 2 * TIMEOUT);
    let removal = async {
        let unanswered = second.messages().next().await;
        first.remove_node(target).await.expect("a quorum decides");
        unanswered
    };
    let both = async { tokio::join!(request, removal) };
    let (answer, _unanswered) = with_timeout(&runtime, "the request", both).await;
    assert_eq!(answer, Err(Error::Disconnected { target }));
}

#[tokio::test]
async fn add_node_waits_for_an_earlier_call_for_that_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let first = test_cluster.started::<TokioRuntime>(1, 1).await;
    let second = test_cluster.started::<TokioRuntime>(2, 1).await;
    let (node, address) = (NodeId(2), second.local_addr().expect("it listens"));
    let add = async || first.add_node(node, address).await.map(|it| it.node);
    assert_eq!(tokio::join!(add(), add()), (Ok(node), Ok(node)));
}
