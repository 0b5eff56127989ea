//! Operators and clients: which operations their certificates permit at a running node.

use std::assert_matches;
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use futures_lite::future::{or, poll_once, zip};
use quorate_runtime::control::{Command as Proposal, Effect};
use quorate_runtime::core::node::Command;
use quorate_runtime::core::voters::VoterChange;
use quorate_runtime::id::{Epoch, RoleName};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    CONFIG_FILE, Client, ClusterNetworkManager, Error, Identity, NodeId, Operation, PeerRefusal,
    StartError, TransportConfig,
};
use quorate_tests::cluster::{
    CLUSTER, TIMEOUT, TestCluster, event, leader, members, wait_for_status, with_timeout,
};
use quorate_tests::proxy::Proxy;
use quorate_tokio::{Certificate, TokioRuntime};

use crate::refusals::refused;
use crate::sessions::three;

pub(super) fn identity(test_cluster: &TestCluster, holder: &str) -> Identity {
    let names = [format!("{holder}.{CLUSTER}.quorate")];
    test_cluster.authority.certificates_for(&names).identity()
}

pub(super) async fn connect<S: Runtime>(
    test_cluster: &TestCluster,
    holder: &str,
    node: &ClusterNetworkManager<S>,
) -> Client<S> {
    let (identity, address) = (identity(test_cluster, holder), node.local_addr());
    let connected = Client::connect(&identity, address);
    let connected = with_timeout(&S::default(), "connect", connected).await;
    connected.expect("its certificate is good")
}

/// The reason of an error that must be `Forbidden`.
fn forbidden<T>(result: Result<T, Error>) -> String {
    match result {
        Err(Error::Forbidden { reason }) => reason,
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("it was allowed"),
    }
}

async fn client_reaches_hosts_and_writes_under_a_role<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<S>(1, 1).await;
    leader(&node).await;
    let client = connect(&test_cluster, "client-billing", &node).await;
    assert_eq!(client.status().await.expect("read").me, node.me());

    let messages = node.messages();
    let answering = async {
        let request = messages.next().await.expect("it runs");
        let name = request.client.expect("no node sent it").to_string();
        let reply = request.reply.expect("a request");
        reply.send([name.as_bytes(), b": ", &request.payload].concat())
    };
    let asking = client.request("bill", TIMEOUT);
    let (reply, answered) = with_timeout(&S::default(), "request", zip(asking, answering)).await;
    answered.expect("connected");
    assert_eq!(&*reply.expect("answered"), b"client-billing: bill");

    // The second message is long enough to go over a stream.
    for len in [10, 5 << 20] {
        let sent = with_timeout(&S::default(), "send", client.send(vec![7; len])).await;
        sent.expect("taken");
        let message = with_timeout(&S::default(), "message", messages.next()).await;
        let message = message.expect("it runs");
        assert_eq!((message.payload.len(), message.from), (len, NodeId(0)));
    }

    let role = RoleName::new("billing").expect("a name");
    let grant = Proposal::GrantRole {
        role: role.clone(),
        holder: node.me(),
        expected: Epoch(0),
    };
    let granted = node.propose(grant).await.expect("decided");
    let write = Proposal::Write {
        role,
        epoch: Epoch(granted.index.0),
        key: "invoices".into(),
        value: b"17".to_vec().into(),
    };
    let written = client.propose(write).await.expect("decided");
    assert_matches!(written.outcome, Ok(Effect::Written { .. }));
    let register = node.read("invoices").await.expect("it runs");
    assert_eq!(&*register.expect("written").value, b"17");
    node.shutdown().await;
}

async fn client_cannot_join_vote_or_change_the_cluster<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<S>(1, 1).await;
    leader(&node).await;
    let client = connect(&test_cluster, "client-billing", &node).await;
    let address = node.local_addr().expect("it listens");
    let change = VoterChange::add(NodeId(2));
    for proposal in [
        Proposal::ChangeVoters(change.clone()),
        Proposal::ForceVoters(change),
        Proposal::RemoveNode { node: NodeId(1) },
    ] {
        let reason = forbidden(client.propose(proposal).await);
        assert!(reason.contains("client-billing does not have the right `administer`"));
    }
    forbidden(client.transfer_leadership(None).await);
    forbidden(client.ask(Command::Leave).await);
    let seeds = vec![address];
    let reason = forbidden(client.ask(Command::Join { seeds }).await);
    assert!(reason.contains("`join`"), "{reason}");
    assert_eq!(node.get_all_metrics().connections_refused, 6);
    let members = node.get_cluster_members().await.expect("it runs");
    assert_eq!(members.len(), 1, "a client is no member");

    let builder = test_cluster
        .node::<S>(2, 1)
        .identity(identity(&test_cluster, "client-2"));
    let not_built = builder.build().await.err();
    assert_matches!(not_built, Some(StartError::NotANode(_)));
    node.shutdown().await;
}

async fn operator_changes_voters_and_the_leader<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path()).with_stable_leader();
    // Only the operator changes the voters.
    let start = async |node| {
        let builder = test_cluster.node::<S>(node, 1);
        let builder = builder.configure(|config| config.voter_management.target = 0);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        manager
    };
    let (first, second) = (start(1).await, start(2).await);
    let seeds = vec![first.local_addr().expect("it listens")];
    second.join_cluster(seeds).await.expect("it joins");
    members(&first, 2).await;
    assert_eq!(leader(&second).await, NodeId(1));
    // The operator connects to a node that is not the leader.
    let operator = connect(&test_cluster, "operator-anna", &second).await;
    let change = Proposal::ChangeVoters(VoterChange::add(NodeId(2)));
    let changed = with_timeout(&S::default(), "voters", operator.propose(change)).await;
    changed.expect("allowed").outcome.expect("two voters");
    wait_for_status(&second, |status| {
        status.voters.contains(NodeId(2)).then_some(())
    })
    .await;
    let transferred = operator.transfer_leadership(Some(NodeId(2)));
    let transferred = with_timeout(&S::default(), "transfer", transferred).await;
    assert_eq!(transferred.expect("allowed"), NodeId(2));
    let leads = |status: &quorate_runtime::Status| status.leader == Some(NodeId(2));
    wait_for_status(&second, |status| leads(status).then_some(())).await;

    let reason = forbidden(operator.request("bill", TIMEOUT).await);
    assert!(reason.contains("operator-anna does not have the right `send`"));
    let sent = with_timeout(&S::default(), "send", operator.send("bill")).await;
    assert_matches!(sent, Err(Error::Disconnected { .. }));
    operator.status().await.expect("connected again");
    for node in [first, second] {
        node.shutdown().await;
    }
}

/// Starts n1 with the identity in its home directory, so that it reloads those files.
async fn started_from_files<S: Runtime>(test_cluster: &TestCluster) -> ClusterNetworkManager<S> {
    let home = test_cluster.home(1);
    let certificates = test_cluster.authority.certificates(1, CLUSTER);
    certificates.write(&home).expect("there is room");
    let builder = ClusterNetworkManager::<S>::builder(([127, 0, 0, 1], 0).into()).home(&home);
    let node = builder.voters([NodeId(1)]).build().await.expect("a node");
    node.start().await.expect("it starts");
    node
}

async fn revoked_client_is_cut_off_without_a_restart<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let home = test_cluster.home(1);
    let node = started_from_files::<S>(&test_cluster).await;

    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let certificates = test_cluster.authority.certificates_for(&names);
    let its_home = directory.path().join("client-billing");
    certificates.write(&its_home).expect("there is room");
    let certificate = its_home.join(quorate_tokio::CERTIFICATE_FILE);
    let serial = Certificate::read(&certificate).expect("readable").remove(0);
    let client = Client::<S>::connect(&certificates.identity(), node.local_addr()).await;
    let client = client.expect("it is let in");
    client.status().await.expect("allowed");

    let mut events = node.subscribe_to_events();
    let revoke = format!("[identity]\nrevoke = [\"{}\"]\n", serial.serial);
    fs::write(home.join(CONFIG_FILE), revoke).expect("there is room");
    let reason = event::<S, _>(&mut events, "a refusal", refused).await;
    assert_matches!(reason, PeerRefusal::Revoked { .. });
    assert!(reason.to_string().contains("client-billing"), "{reason}");
    let again = Client::<S>::connect(&certificates.identity(), node.local_addr()).await;
    assert_matches!(again, Err(Error::NotConnected { .. }));
    let mut attempts = 0;
    let all_say_why = async {
        while attempts < 3 {
            if let Err(Error::NotConnected { tried }) = client.status().await {
                assert!(tried.iter().all(|(_, why)| why.is_some()), "{tried:?}");
                attempts += 1;
            }
        }
    };
    with_timeout(&S::default(), "three refusals", all_say_why).await;
    node.shutdown().await;
}

async fn allow_only_and_operators_may_take_effect_without_a_restart<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let home = test_cluster.home(1);
    let node = started_from_files::<S>(&test_cluster).await;
    let anna = connect(&test_cluster, "operator-anna", &node).await;
    let _ben = connect(&test_cluster, "operator-ben", &node).await;
    anna.backup().await.expect("allowed");

    let mut events = node.subscribe_to_events();
    let keys = "allow_only = [\"n1\", \"operator-anna\"]\noperators_may = [\"read\"]";
    fs::write(home.join(CONFIG_FILE), format!("[identity]\n{keys}\n")).expect("there is room");
    let reason = event::<S, _>(&mut events, "a refusal", refused).await;
    assert_matches!(reason, PeerRefusal::NotAllowed { .. });
    assert!(reason.to_string().contains("operator-ben"), "{reason}");
    anna.status().await.expect("still allowed");
    let reason = forbidden(anna.backup().await);
    assert!(reason.contains("identity.operators_may"), "{reason}");
    node.shutdown().await;
}

async fn configuration_and_host_restrict_client_rights<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    fs::create_dir_all(test_cluster.home(1)).expect("there is room");
    let clients = "[identity]\nclients_may = [\"read\"]\n";
    fs::write(test_cluster.home(1).join(CONFIG_FILE), clients).expect("there is room");
    let builder = test_cluster.node::<S>(1, 1).authorize(|holder, operation| {
        let is_members = matches!(operation, Operation::Command(Command::Members));
        !is_members || holder.to_string() == "client-auditor"
    });
    let builder = builder.authorize(|_, _| true);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let billing = connect(&test_cluster, "client-billing", &node).await;
    let auditor = connect(&test_cluster, "client-auditor", &node).await;
    billing.status().await.expect("still allowed");
    auditor.members().await.expect("still allowed");
    let reason = forbidden(billing.members().await);
    assert!(reason.contains("withheld by the host"), "{reason}");
    let reason = forbidden(auditor.request("?", Duration::from_secs(30)).await);
    assert!(reason.contains("identity.clients_may"), "{reason}");
    node.shutdown().await;
}

async fn metrics_count_a_client_and_keep_its_traffic_after_it_has_gone<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<S>(1, 1).await;
    let client = connect(&test_cluster, "client-billing", &node).await;
    client.status().await.expect("read");
    let before = node.get_all_metrics();
    assert_eq!(before.connections, 1);
    assert!(before.messages_received > 0 && before.bytes_received > 0);
    drop(client);
    let is_gone = |_: &_| Some(node.get_all_metrics()).filter(|it| it.connections == 0);
    let after = wait_for_status(&node, is_gone).await;
    assert!(after.bytes_received >= before.bytes_received);
}

async fn client_validates_and_uses_its_transport_config<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let identity = identity(&TestCluster::new(directory.path()), "client-billing");
    let silent = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let address = silent.local_addr().expect("it listens");
    let connect = |hello_timeout| {
        let transport = TransportConfig {
            hello_timeout,
            ..TransportConfig::WAN
        };
        Client::<S>::connect_with(&identity, [address], transport)
    };
    let Err(Error::Config(error)) = connect(Duration::ZERO).await else {
        panic!("a timeout of zero must be rejected");
    };
    let keys: Vec<_> = error.problems.iter().map(|problem| problem.key).collect();
    assert_eq!(keys, ["transport.hello_timeout"]);

    let timeout = Duration::from_millis(20);
    let connected = with_timeout(&S::default(), "connect", connect(timeout)).await;
    let tried = vec![(address, Some(PeerRefusal::NoHandshake(timeout)))];
    assert_eq!(connected.err(), Some(Error::NotConnected { tried }));
}

#[tokio::test]
async fn client_connects_past_addresses_that_hang_or_reject_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    // This node rejects the client only after the client's side of the TLS handshake is done.
    let exclusive = test_cluster.authority.certificates(2, CLUSTER).identity();
    let rejecting = test_cluster.node::<TokioRuntime>(2, 1);
    let rejecting = rejecting.identity(exclusive.allow_only([NodeId(1), NodeId(2)]));
    let rejecting = rejecting.build().await.expect("a node");
    rejecting.start().await.expect("it starts");
    let silent = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let addresses = [
        silent.local_addr().ok(),
        rejecting.local_addr(),
        node.local_addr(),
    ];
    let addresses = addresses.map(|address| address.expect("it listens"));
    let identity = identity(&test_cluster, "client-billing");
    // The handshake with the silent address outlasts the test.
    let transport = TransportConfig {
        hello_timeout: TIMEOUT * 2,
        ..TransportConfig::LAN
    };
    let connecting = Client::<TokioRuntime>::connect_with(&identity, addresses, transport);
    let client = with_timeout(&TokioRuntime::default(), "connect", connecting).await;
    let status = client.expect("connected").status().await;
    assert_eq!(status.map(|it| it.me.node), Ok(NodeId(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_client_calls_share_one_dial_and_its_error() {
    let runtime = TokioRuntime::default();
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("a free port");
    // Each attempt tries the listener first, and waits there until the test closes the connection.
    let addresses = [listener.local_addr().ok(), node.local_addr()];
    let addresses = addresses.map(|address| address.expect("it listens"));
    let identity = identity(&test_cluster, "client-billing");
    let transport = TransportConfig {
        hello_timeout: TIMEOUT,
        idle_timeout: TIMEOUT * 10,
        ..TransportConfig::LAN
    };
    let connecting = Client::<TokioRuntime>::connect_with(&identity, addresses, transport);
    let closing = async { drop(listener.accept().await) };
    let (client, ()) = with_timeout(&runtime, "connect", zip(connecting, closing)).await;
    let client = client.expect("the node answers");
    node.shutdown().await;

    // `or` drops the call that starts the next attempt.
    let calling = async {
        loop {
            assert!(client.status().await.is_err());
            tokio::task::yield_now().await;
        }
    };
    let accepted = with_timeout(&runtime, "dial", or(listener.accept(), calling)).await;
    let mut calls: Vec<_> = (0..1000).map(|_| Box::pin(client.status())).collect();
    for call in &mut calls {
        assert!(poll_once(call).await.is_none());
    }
    drop(accepted.expect("a connection"));
    for call in calls {
        let error = with_timeout(&runtime, "status", call).await.err();
        assert_matches!(error, Some(Error::NotConnected { .. }));
    }
    let second = listener.into_std().expect("a listener").accept();
    assert_eq!(
        second.err().map(|it| it.kind()),
        Some(ErrorKind::WouldBlock)
    );
}

async fn restored_right_to_send_reaches_a_connected_client<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    fs::create_dir_all(cluster.home(1)).expect("room");
    let file = cluster.home(1).join(CONFIG_FILE);
    fs::write(&file, "[identity]\nclients_may = ['read']").expect("room");
    let node = cluster.started::<S>(1, 1).await;
    let client = connect(&cluster, "client-billing", &node).await;
    forbidden(client.request("?", TIMEOUT).await);
    fs::write(&file, "[identity]").expect("room");
    node.reload_identity(&identity(&cluster, "n1"))
        .expect("in order");
    let messages = node.messages();
    let arrived = async { drop(messages.next().await.expect("it runs")) };
    let asking = async {
        loop {
            let _old_connection = client.request("?", TIMEOUT).await;
        }
    };
    with_timeout(&S::default(), "request", or(arrived, asking)).await;
    node.shutdown().await;
}

async fn allow_only_in_code_does_not_widen_the_file<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<S>(1, 1).await;
    let home = directory.path().join("client");
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    cluster
        .authority
        .certificates_for(&names)
        .write(&home)
        .expect("room");
    for (in_file, connects) in [("n1", true), ("n2", false)] {
        let text = format!("[identity]\nallow_only = ['{in_file}']");
        fs::write(home.join(CONFIG_FILE), text).expect("room");
        let identity = Identity::load(&home).expect("valid");
        let identity = identity.allow_only([NodeId(1), NodeId(2)]);
        let client = Client::<S>::connect(&identity, node.local_addr()).await;
        assert_eq!(client.is_ok(), connects);
    }
    node.shutdown().await;
}

async fn client_connects_again_with_its_renewed_certificate<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<S>(1, 1).await;
    let home = directory.path().join("client");
    let write = |holder: &str| {
        let names = [format!("{holder}.{CLUSTER}.quorate")];
        let certificates = cluster.authority.certificates_for(&names);
        certificates.write(&home).expect("room");
    };
    write("client-old");
    let proxy = Proxy::to(node.local_addr().expect("it listens"));
    let identity = Identity::load(&home).expect("valid");
    let client = Client::<S>::connect(&identity, [proxy.address()]).await;
    let client = client.expect("its certificate is good");
    write("client-new");
    assert_eq!(proxy.cut(), 1);
    let sent = async { while client.send("hello").await.is_err() {} };
    with_timeout(&S::default(), "a new connection", sent).await;
    let message = node.messages().next().await.expect("it runs");
    assert_eq!(message.client.expect("no node").to_string(), "client-new");
    node.shutdown().await;
}

async fn client_that_waits_for_room_fails_with_its_connection<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<S>(1, 1).await;
    let proxy = Proxy::to(node.local_addr().expect("it listens"));
    // No timer ends the send before the test does.
    let transport = TransportConfig {
        retry_interval: Duration::from_mins(10),
        ..TransportConfig::LAN
    };
    let identity = identity(&cluster, "client-billing");
    let client = Client::<S>::connect_with(&identity, [proxy.address()], transport).await;
    let client = client.expect("its certificate is good");
    // The host reads nothing, and its window holds three of these.
    let message = vec![0; 1 << 20];
    for _ in 0..3 {
        assert_eq!(client.send(&message).await, Ok(()));
    }
    let mut waiting = Box::pin(client.send(&message));
    assert_eq!(poll_once(&mut waiting).await, None);
    assert_eq!(proxy.cut(), 1);
    let sent = with_timeout(&S::default(), "the end", waiting).await;
    assert_matches!(sent, Err(Error::Unreachable { .. }));
    assert_eq!(client.send("again").await, Ok(()));
    node.shutdown().await;
}

on_both_runtimes!(
    client_that_waits_for_room_fails_with_its_connection,
    client_connects_again_with_its_renewed_certificate,
    restored_right_to_send_reaches_a_connected_client,
    allow_only_in_code_does_not_widen_the_file,
    client_validates_and_uses_its_transport_config,
    metrics_count_a_client_and_keep_its_traffic_after_it_has_gone,
    client_reaches_hosts_and_writes_under_a_role,
    client_cannot_join_vote_or_change_the_cluster,
    operator_changes_voters_and_the_leader,
    revoked_client_is_cut_off_without_a_restart,
    allow_only_and_operators_may_take_effect_without_a_restart,
    configuration_and_host_restrict_client_rights,
);

#[test]
fn client_fails_when_its_runtime_has_ended() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
    let lasting = runtime();
    let node = lasting.block_on(cluster.started::<TokioRuntime>(1, 1));
    let client = runtime().block_on(connect(&cluster, "client-billing", &node));
    let asked = client.request("?", Duration::from_millis(1));
    let asked = lasting.block_on(with_timeout(&TokioRuntime::default(), "an error", asked));
    assert!(asked.is_err());
}

#[test]
fn authorizer_that_holds_a_handle_is_dropped_when_the_node_or_its_runtime_stops() {
    for shuts_down in [true, false] {
        let directory = tempfile::tempdir().expect("a directory");
        let cell = std::sync::Arc::new(std::sync::OnceLock::new());
        let held = cell.clone();
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(async {
            let builder = TestCluster::new(directory.path()).node::<TokioRuntime>(1, 1);
            let builder = builder.authorize(move |_, _| held.get().is_some());
            let node = builder.build().await.expect("a node");
            node.start().await.expect("it starts");
            cell.get_or_init(|| node.clone());
            if shuts_down {
                node.shutdown().await;
            }
        });
        let _still_runs = shuts_down.then_some(runtime);
        assert_eq!(std::sync::Arc::strong_count(&cell), 1, "{shuts_down}");
    }
}

#[tokio::test]
async fn panic_in_authorize_forbids_the_operation() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let builder = cluster
        .node::<TokioRuntime>(1, 1)
        .authorize(|_, operation| {
            assert!(!matches!(operation, Operation::Command(Command::Members)));
            true
        });
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let client = connect(&cluster, "client-billing", &node).await;
    forbidden(client.members().await);
}

#[tokio::test]
async fn client_leaves_a_node_that_has_no_leader() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let first = cluster.started::<TokioRuntime>(1, 1).await;
    leader(&first).await;
    // It never joins, so it answers like a node that is cut off or removed.
    let alone = cluster.started::<TokioRuntime>(2, 1).await;
    let addresses = [&alone, &first].map(|it| it.local_addr().expect("it listens"));
    let identity = identity(&cluster, "operator-anna");
    let moves_on = async |command: Command| {
        let connected = Client::<TokioRuntime>::connect(&identity, addresses).await;
        let client = connected.expect("its certificate is good");
        let attempt = || tokio::time::timeout(Duration::from_secs(2), client.ask(command.clone()));
        while !matches!(attempt().await, Ok(Ok(_))) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(client.status().await.expect("read").me, first.me());
    };
    let propose = Command::Propose {
        request: None,
        command: Proposal::AdmitNode { node: NodeId(9) },
    };
    let both = zip(moves_on(propose), moves_on(Command::ConfirmRead));
    let answered = tokio::time::timeout(TIMEOUT, both).await;
    answered.expect("the other node answers");
}

/// Sends a request that one of `nodes` answers, and returns that node.
async fn served_by(
    client: &Client<TokioRuntime>,
    nodes: &[ClusterNetworkManager<TokioRuntime>; 3],
) -> NodeId {
    let serve = async |node: &ClusterNetworkManager<TokioRuntime>| {
        let request = node.messages().next().await.expect("it runs");
        let reply = request.reply.expect("a request");
        reply.send("done").expect("connected");
        node.me().node
    };
    let served = or(serve(&nodes[0]), or(serve(&nodes[1]), serve(&nodes[2])));
    let asked = client.request("work", TIMEOUT / 5);
    zip(served, async { asked.await.expect("a reply") }).await.0
}

#[tokio::test]
async fn client_moves_its_requests_off_a_node_that_drains_or_is_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let (cluster, runtime) = (TestCluster::new(directory.path()), TokioRuntime::default());
    let nodes: [_; 3] = three(&cluster).await.try_into().expect("three nodes");
    let addresses = nodes.iter().flat_map(ClusterNetworkManager::local_addr);
    let client = Client::connect(&identity(&cluster, "client-billing"), addresses).await;
    let client = client.expect("its certificate is good");

    let draining = async {
        let earlier = nodes[0].messages().next().await.expect("it runs");
        let meanwhile = async {
            wait_for_status(&nodes[0], |_| nodes[0].is_draining().then_some(())).await;
            assert_eq!(served_by(&client, &nodes).await, NodeId(2));
            earlier.reply.expect("a request").send("late")
        };
        let (drained, replied) = zip(nodes[0].drain(TIMEOUT), meanwhile).await;
        drained.and(replied).expect("it drains");
    };
    let (earlier, ()) = zip(client.request("earlier", TIMEOUT), draining).await;
    assert_eq!(&*earlier.expect("the old connection stays"), b"late");
    client.send("follows").await.expect("taken");
    let messages = nodes[1].messages();
    assert!(poll_once(messages.next()).await.is_some());

    nodes[0].end_drain().await.expect("a quorum decides");
    let removal = Proposal::ChangeVoters(VoterChange::remove(NodeId(2)));
    let changed = nodes[2].propose(removal).await.expect("a quorum decides");
    changed.outcome.expect("two voters remain");
    nodes[2]
        .remove_node(NodeId(2))
        .await
        .expect("it is removed");
    let moved = async { while served_by(&client, &nodes).await != NodeId(3) {} };
    with_timeout(&runtime, "the move", moved).await;
}

#[tokio::test]
async fn client_stays_with_a_draining_node_if_it_finds_no_other() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let nodes: [_; 3] = three(&cluster).await.try_into().expect("three nodes");
    let identity = identity(&cluster, "client-billing");
    let silent = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    // The silent address delays the next one for longer than the test runs.
    let transport = TransportConfig {
        idle_timeout: TIMEOUT * 10,
        ..TransportConfig::LAN
    };
    nodes[0].drain(TIMEOUT).await.expect("it drains");
    for other in [None, silent.local_addr().ok()] {
        let addresses = nodes[0].local_addr().into_iter().chain(other);
        let client = Client::connect_with(&identity, addresses, transport.clone()).await;
        let client = client.expect("its certificate is good");
        assert_eq!(served_by(&client, &nodes).await, NodeId(1));
    }
    // All of its nodes drain, and each sends it to the other. It ends up where it began, also if
    // it skips the address of a node that is down.
    nodes[1].drain(TIMEOUT).await.expect("it drains");
    let closed = SocketAddr::from(([127, 0, 0, 1], 1));
    for other in [None, Some(closed)] {
        let draining = nodes[..2].iter().flat_map(|it| it.local_addr());
        let client = Client::connect(&identity, draining.chain(other)).await;
        let client = client.expect("its certificate is good");
        assert_eq!(served_by(&client, &nodes).await, NodeId(1));
    }
}
