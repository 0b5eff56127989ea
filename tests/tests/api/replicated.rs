//! The host's replicated state machines on real nodes. The state is equal on all nodes, also after
//! restarts and on nodes that join later. A repeated request takes effect once and gets the same
//! reply. A failing state machine halts without its node.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use futures_lite::StreamExt;
use futures_lite::future::{or, poll_once, yield_now};
use quorate_runtime::control::{Command, MachineCommand, MachineOperation, Refused};
use quorate_runtime::core::replicated::push_part;
use quorate_runtime::core::voters::VoterChange;
use quorate_runtime::id::{ClientId, Epoch, LogIndex, MachineName, NodeId, RequestId, RoleName};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Client, ClusterEvent, ClusterNetworkManager, Entry, Error, Placement, Refusal, RemoteState,
    Replicated, StateMachine, StateOnDisk, TransportConfig,
};
use quorate_smol::SmolRuntime;
use quorate_tests::broken_link::{BrokenLink, skip};
use quorate_tests::cluster::{
    CLUSTER, TIMEOUT, TestCluster, event, leader, members, wait_for_status, with_timeout,
};
use quorate_tests::proxy::Proxy;
use quorate_tokio::runtime::TokioRuntime;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// Tables, each with the entry that made it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Catalog {
    tables: BTreeMap<String, u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Ddl {
    Create(String),
    Fail,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Exists;

impl StateMachine for Catalog {
    type Command = Ddl;
    type Reply = Result<usize, Exists>;

    fn apply(&mut self, entry: Entry<Ddl>) -> Self::Reply {
        let Ddl::Create(table) = entry.command else {
            panic!("a defect of the host");
        };
        if self.tables.contains_key(&table) {
            return Err(Exists);
        }
        self.tables.insert(table, entry.index.0);
        Ok(self.tables.len())
    }
}

fn create(table: impl ToString) -> Ddl {
    Ddl::Create(table.to_string())
}

/// A node that takes a snapshot every few dozen commands, and its catalog.
async fn node<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    seeds: &[SocketAddr],
) -> (ClusterNetworkManager<S>, Replicated<S, Catalog>) {
    let builder = test_cluster
        .node::<S>(node, 3)
        .configure(|config| config.raft.snapshot_bytes = 4096);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    if !seeds.is_empty() {
        let join = manager.join_cluster(seeds.to_vec());
        let joined = with_timeout(&S::default(), "join", join).await;
        joined.expect("a member answered");
    }
    let catalog = manager.replicated("catalog").await.expect("it runs");
    (manager, catalog)
}

async fn apply<S: Runtime>(
    catalog: &Replicated<S, Catalog>,
    command: Ddl,
) -> Result<Result<usize, Exists>, Error> {
    with_timeout(&S::default(), "apply", catalog.apply(command)).await
}

/// The whole state, once it holds everything acknowledged before. A node that has just started may
/// know no leader yet.
async fn latest<S: Runtime>(catalog: &Replicated<S, Catalog>) -> Catalog {
    let read = async {
        loop {
            match catalog.read(Catalog::clone).await {
                Ok(state) => return state,
                Err(error) => assert!(!error.may_have_happened(), "{error}"),
            }
            S::default().sleep(Duration::from_millis(10)).await;
        }
    };
    with_timeout(&S::default(), "read", read).await
}

async fn state_is_equal_everywhere<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (one, first) = node::<S>(&test_cluster, 1, &[]).await;
    let seed = [one.local_addr().expect("it listens")];
    let (_two, second) = node::<S>(&test_cluster, 2, &seed).await;
    let (three, third) = node::<S>(&test_cluster, 3, &seed).await;
    leader(&one).await;
    let mut changes = second.changes();
    assert_eq!(apply(&first, create("a")).await, Ok(Ok(1)));
    let changed = with_timeout(&S::default(), "a change", changes.next()).await;
    assert!(changed.is_some() && second.read_local(|it| it.tables.len()) == Ok(1));
    assert_eq!(apply(&second, create("b")).await, Ok(Ok(2)));
    assert_eq!(apply(&third, create("a")).await, Ok(Err(Exists)));
    for table in 0..100 {
        apply(&first, create(table))
            .await
            .expect("done")
            .expect("new");
    }
    let all = latest(&first).await;
    assert_eq!(all.tables.len(), 102);
    assert_eq!(
        (latest(&second).await, latest(&third).await),
        (all.clone(), all)
    );

    // One node falls behind a snapshot, and another joins with an empty disk.
    three.shutdown().await;
    drop((three, third));
    for table in 100..200 {
        apply(&second, create(table))
            .await
            .expect("done")
            .expect("new");
    }
    let all = latest(&first).await;
    for restarted in [3, 4] {
        let (manager, catalog) = node::<S>(&test_cluster, restarted, &seed).await;
        assert_eq!(latest(&catalog).await, all, "n{restarted}");
        assert_eq!(apply(&catalog, create(restarted)).await, Ok(Err(Exists)));
        manager.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_is_equal_on_every_node_after_restarts_on_tokio() {
    state_is_equal_everywhere::<TokioRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn state_is_equal_on_every_node_after_restarts_on_smol() {
    state_is_equal_everywhere::<SmolRuntime>().await;
}

/// The follower cannot elect a successor, so only this leader can send it the commit index.
#[tokio::test(flavor = "multi_thread")]
async fn leader_announces_its_last_write_before_it_shuts_down() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path()).with_stable_leader();
    let mut all = Vec::new();
    for node in [1, 2] {
        let builder = cluster.node::<TokioRuntime>(node, 2).configure(|config| {
            config.raft.commit_piggyback = Duration::from_millis(50);
        });
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        let catalog = manager.replicated::<Catalog>("catalog").await;
        all.push((manager, catalog.expect("it runs")));
    }
    let seed = all[0].0.local_addr().expect("it listens");
    all[1].0.join_cluster(vec![seed]).await.expect("joined");
    if leader(&all[0].0).await == NodeId(2) {
        all.reverse();
    }
    let ((leading, written), (_, copy)) = (&all[0], &all[1]);
    let mut changes = copy.changes();
    for table in 1..=5 {
        assert_eq!(apply(written, create(table)).await, Ok(Ok(table)));
    }
    leading.shutdown().await;
    while copy.read_local(|it| it.tables.len()) != Ok(5) {
        let changed = with_timeout(&TokioRuntime::default(), "a change", changes.next()).await;
        changed.expect("the follower runs");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_are_a_stream_that_ends_when_the_node_stops() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let catalog = manager.replicated::<Catalog>("catalog").await;
    let catalog = catalog.expect("it runs");
    let collecting = tokio::spawn(catalog.changes().collect::<Vec<LogIndex>>());
    assert_eq!(apply(&catalog, create("a")).await, Ok(Ok(1)));
    assert_eq!(apply(&catalog, create("b")).await, Ok(Ok(2)));
    manager.shutdown().await;
    let indexes = with_timeout(&TokioRuntime::default(), "its end", collecting).await;
    let indexes = indexes.expect("no panic");
    assert!(!indexes.is_empty());
    assert!(indexes.is_sorted_by(|a, b| a < b), "{indexes:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_request_takes_effect_once_and_gets_its_reply_again_after_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let mut replies = Vec::new();
    for boot in 1..=3 {
        let builder = test_cluster.node::<TokioRuntime>(1, 1);
        let builder = builder.configure(|config| config.raft.snapshot_bytes = 4096);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        let catalog = manager
            .replicated::<Catalog>("catalog")
            .await
            .expect("it runs");
        for (client, table) in [(7, "a"), (8, "a")] {
            let (client, request) = (ClientId(client), RequestId(1));
            let repeated = catalog.apply_as(client, request, create(table));
            let reply = with_timeout(&TokioRuntime::default(), "apply", repeated).await;
            replies.push(reply.expect("done"));
        }
        // Each state machine deduplicates requests separately.
        let other = manager.replicated::<Catalog>("other").await;
        let other = other.expect("it runs");
        let same = other.apply_as(ClientId(7), RequestId(1), create("b"));
        let same = with_timeout(&TokioRuntime::default(), "apply", same).await;
        assert_eq!(same.expect("done"), Ok(1));
        for nth in 0..50 {
            let other = apply(&catalog, create(format!("{boot}-{nth}"))).await;
            other.expect("done").expect("new");
        }
        manager.shutdown().await;
    }
    assert_eq!(replies.len(), 6);
    for pair in replies.chunks(2) {
        assert_eq!(pair, [Ok(1), Err(Exists)]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_halts_one_state_and_not_the_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let mut events = manager.subscribe_to_events();
    let catalog = manager
        .replicated::<Catalog>("catalog")
        .await
        .expect("it runs");
    let other = manager
        .replicated::<Catalog>("other")
        .await
        .expect("it runs");
    apply(&catalog, create("a"))
        .await
        .expect("done")
        .expect("new");
    let error = apply(&catalog, Ddl::Fail).await.expect_err("it panics");
    assert!(error.may_have_happened());
    assert!(
        error.to_string().contains("a defect of the host"),
        "{error}"
    );
    assert_eq!(apply(&catalog, create("b")).await, Err(error.clone()));
    assert_eq!(catalog.read(|_| ()).await, Err(error));
    let halted = quorate_tests::cluster::event::<TokioRuntime, _>(&mut events, "halt", |event| {
        matches!(event, ClusterEvent::StateHalted { .. }).then_some(())
    });
    halted.await;
    assert_eq!(manager.get_all_metrics().states_failed, 1);
    assert_eq!(apply(&other, create("a")).await, Ok(Ok(1)));

    let names = [format!("operator-anna.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let operator = Client::<TokioRuntime>::connect(&identity, manager.local_addr()).await;
    let backup = operator.expect("connected").backup().await;
    let error = backup.expect_err("a state is missing").to_string();
    assert!(error.contains("`catalog` has halted"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn replaced_holder_of_a_role_changes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let primary = RoleName::new("primary").expect("a name");
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.role(primary.clone(), Placement::Leader);
    let manager = builder.build().await.expect("a node");
    let mut events = manager.subscribe_to_events();
    manager.start().await.expect("it starts");
    let held = quorate_tests::cluster::event::<TokioRuntime, _>(&mut events, "a role", |event| {
        let ClusterEvent::RoleChanged { epoch, .. } = event else {
            return None;
        };
        Some(epoch)
    });
    let held = held.await;
    let catalog = manager
        .replicated::<Catalog>("catalog")
        .await
        .expect("it runs");
    let holder = catalog.clone().under(primary.clone(), held);
    assert_eq!(apply(&holder, create("a")).await, Ok(Ok(1)));
    let replaced = catalog.clone().under(primary, Epoch(held.0 - 1));
    let error = apply(&replaced, create("b")).await.expect_err("fenced");
    assert!(!error.may_have_happened());
    assert_matches!(error, Error::NotDecided(Refused::StaleEpoch { current, .. })
        if current == held);
    assert_eq!(latest(&catalog).await.tables.len(), 1);

    // Commands that wait together keep their own guards.
    let handles = [&holder, &holder, &replaced, &replaced, &catalog, &replaced].repeat(20);
    let calls = handles
        .iter()
        .zip(0..)
        .map(|(it, nth)| it.apply(create(format!("t{nth}"))));
    let errors = Vec::from_iter(
        all_of(calls)
            .await
            .into_iter()
            .map(|it| it.err() == Some(error.clone())),
    );
    assert_eq!(errors, [false, false, true, true, false, true].repeat(20));
    assert_eq!(latest(&catalog).await.tables.len(), 61);
}

/// A state that serde cannot deserialise without field names, which are not saved.
#[derive(Default, Serialize, Deserialize)]
struct Unreadable {
    #[serde(flatten)]
    rest: BTreeMap<String, u64>,
}

impl StateMachine for Unreadable {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: Entry<()>) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_types_and_names_are_refused_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let manager = builder.build().await.expect("a node");
    let early = manager.replicated::<Catalog>("catalog").await;
    assert_matches!(early, Err(Error::NotStarted));
    manager.start().await.expect("it starts");
    let named = manager.replicated::<Catalog>("No Name").await;
    assert_matches!(named, Err(Error::Name(_)));
    let unreadable = manager.replicated::<Unreadable>("flat").await;
    assert_matches!(unreadable, Err(Error::NotEncodable { .. }));
    let catalog = manager
        .replicated::<Catalog>("catalog")
        .await
        .expect("it runs");
    let other = manager.replicated::<Counter>("catalog").await;
    assert_matches!(other, Err(Error::OtherType { .. }));
    let long = apply(&catalog, create("x".repeat(1 << 20))).await;
    assert_matches!(long, Err(Error::CommandTooLarge { .. }));
}

#[derive(Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, entry: Entry<u64>) -> u64 {
        self.0 += entry.command;
        self.0
    }
}

/// Counts its commands, of any type.
#[derive(Default, Serialize, Deserialize)]
struct Tally<C>(u64, PhantomData<C>);

impl<C: Serialize + DeserializeOwned + Send + Sync + 'static> StateMachine for Tally<C> {
    type Command = C;
    type Reply = u64;

    fn apply(&mut self, _: Entry<C>) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[tokio::test]
async fn host_can_forbid_questions_to_one_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1).authorize(|_, operation| {
        !matches!(operation, quorate_runtime::Operation::Ask(it) if it.as_str() == "secret")
    });
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    let name = format!("client-billing.{CLUSTER}.quorate");
    let identity = test_cluster.authority.certificates_for(&[name]).identity();
    let client = Client::<TokioRuntime>::connect(&identity, manager.local_addr()).await;
    let client = client.expect("connected");
    let ask = async |name| {
        let state = manager.replicated::<Tally<bool>>(name).await;
        state.expect("it runs").answer(|_, question: bool| question);
        let remote = client.replicated::<Tally<bool>>(name).expect("a name");
        remote.ask(true).await
    };
    assert_eq!(ask("public").await, Ok(true));
    assert_matches!(ask("secret").await, Err(Error::Forbidden { .. }));
}

/// On one thread, all calls are queued before the first request leaves, so they share it.
#[tokio::test]
async fn undecodable_command_or_question_of_a_client_fails_without_those_sent_with_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let tally = manager.replicated::<Tally<bool>>("tally").await;
    let tally = tally.expect("it runs");
    let name = format!("client-billing.{CLUSTER}.quorate");
    let identity = test_cluster.authority.certificates_for(&[name]).identity();
    let address = [manager.local_addr().expect("it listens")];
    let client = Client::<TokioRuntime>::connect(&identity, address).await;
    let remote = client.expect("connected").replicated::<Tally<u8>>("tally");
    let remote = remote.expect("a name");

    // The byte 7 is no `bool`.
    let calls = async { tokio::join!(remote.apply(1), remote.apply(7), remote.apply(0)) };
    let (first, second, third) = with_timeout(&TokioRuntime::default(), "apply", calls).await;
    assert_matches!(second, Err(Error::OtherType { .. }));
    assert!(first.is_ok() && third.is_ok(), "{first:?}, {third:?}");
    assert_eq!(tally.read(|it| it.0).await, Ok(2));

    tally.answer(|_, question: bool| !question);
    let ask = |question: u8| remote.ask::<u8, bool>(question);
    let calls = async { tokio::join!(ask(1), ask(7), ask(0)) };
    let (first, second, third) = with_timeout(&TokioRuntime::default(), "ask", calls).await;
    assert_matches!(second, Err(Error::OtherType { .. }));
    assert_eq!((first, third), (Ok(false), Ok(true)));
}

#[tokio::test(flavor = "multi_thread")]
async fn deeply_nested_command_or_question_is_an_error_and_no_stack_overflow() {
    #[derive(Default, Serialize, Deserialize)]
    struct List(Option<Box<List>>);
    /// Has the bytes of a `Vec<u8>` of ones that ends with a zero.
    type Nested = (u64, List);

    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let tally = manager.replicated::<Tally<Nested>>("tally").await;
    let tally = tally.expect("it runs");
    tally.answer(|_, _: Nested| ());
    let name = format!("client-billing.{CLUSTER}.quorate");
    let identity = test_cluster.authority.certificates_for(&[name]).identity();
    let client = Client::<TokioRuntime>::connect(&identity, manager.local_addr()).await;
    let remote = client
        .expect("connected")
        .replicated::<Tally<Vec<u8>>>("tally");
    let remote = remote.expect("a name");
    let nested = |depth| [vec![1u8; depth], vec![0]].concat();

    assert_eq!(remote.apply(nested(10)).await, Ok(1));
    assert_eq!(remote.ask(nested(10)).await, Ok(()));
    let applied = remote.apply(nested(100_000)).await;
    assert_matches!(applied, Err(Error::OtherType { .. }));
    let asked = remote.ask::<_, ()>(nested(100_000)).await;
    assert_matches!(asked, Err(Error::OtherType { .. }));
    let list = (0..200).fold(List(None), |list, _| List(Some(list.into())));
    let own = tally.apply((0, list)).await;
    assert_matches!(own, Err(Error::NotEncodable { .. }));
    assert_eq!(tally.apply(Nested::default()).await, Ok(2));

    // A member can put any bytes into the log.
    let mut data = Vec::new();
    push_part(&mut data, |bytes| bytes.extend(nested(100_000)));
    let raw = Command::Machine(MachineCommand {
        machine: MachineName::new("tally").expect("a name"),
        guard: None,
        operation: MachineOperation::Apply(data.into()),
    });
    let proposed = manager.propose(raw).await.expect("a quorum decides");
    proposed.outcome.expect("the log does not decode it");
    let read = tally.read(|it| it.0).await;
    assert_matches!(read, Err(Error::StateHalted { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_command_that_the_host_cannot_read_halts_no_state_and_keeps_no_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let catalog = manager.replicated::<Catalog>("catalog").await;
    let catalog = catalog.expect("it runs");
    let names = ["client-billing", "operator-anna"].map(|it| format!("{it}.{CLUSTER}.quorate"));
    let connect = async |name: &String| {
        let identity = test_cluster
            .authority
            .certificates_for(std::slice::from_ref(name))
            .identity();
        let address = [manager.local_addr().expect("it listens")];
        let client = Client::<TokioRuntime>::connect(&identity, address).await;
        client.expect("connected")
    };
    let client = connect(&names[0]).await;
    let counter = client.replicated::<Counter>("catalog").expect("a name");
    let other = with_timeout(&TokioRuntime::default(), "apply", counter.apply(7)).await;
    assert_matches!(other, Err(Error::OtherType { .. }));

    let unused = Command::Machine(MachineCommand {
        machine: MachineName::new("unused").expect("a name"),
        guard: None,
        operation: MachineOperation::Apply(Vec::new().into()),
    });
    let refused = client.propose(unused).await;
    assert_matches!(refused, Err(Error::Forbidden { .. }));
    assert_eq!(apply(&catalog, create("a")).await, Ok(Ok(1)));
    let operator = connect(&names[1]).await;
    let backup = with_timeout(&TokioRuntime::default(), "backup", operator.backup()).await;
    backup.expect("no state is missing from the snapshot");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_command_for_an_unopened_state_is_reported_as_not_applied() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let client = Client::<TokioRuntime>::connect(&identity, manager.local_addr()).await;
    let unused = client.expect("connected").replicated::<Counter>("unused");
    let unused = unused.expect("a name");
    let applied = with_timeout(&TokioRuntime::default(), "apply", unused.apply(7)).await;
    assert_matches!(applied, Err(Error::NotServed { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn unopened_state_that_holds_back_snapshots_degrades_the_health() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let start = async |node| {
        let builder = test_cluster.node::<TokioRuntime>(node, 1);
        let builder = builder.configure(|it| it.raft.snapshot_bytes = 4096);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        manager
    };
    let (one, two) = (start(1).await, start(2).await);
    let joined = two.join_cluster(Vec::from_iter(one.local_addr())).await;
    joined.expect("n1 answers");
    let catalog = one.replicated::<Catalog>("catalog").await.expect("it runs");
    let is_reported = async || {
        let problems = two.health_check().await.problems.concat();
        problems.contains("has not opened the replicated state `catalog`")
    };
    let reported = async {
        while !is_reported().await {
            let _exists = apply(&catalog, create("a")).await.expect("a quorum");
        }
    };
    with_timeout(&TokioRuntime::default(), "the problem", reported).await;
    let _open = two.replicated::<Catalog>("catalog").await.expect("it runs");
    assert!(!is_reported().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_node_without_the_state_finds_the_leader_once_that_node_knows_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let (test_cluster, runtime) = (TestCluster::new(directory.path()), TokioRuntime::default());
    let one = test_cluster.started::<TokioRuntime>(1, 1).await;
    let _served = one.replicated::<Catalog>("catalog").await.expect("it runs");
    let two = test_cluster.started::<TokioRuntime>(2, 1).await;
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let client = Client::<TokioRuntime>::connect(&identity, two.local_addr()).await;
    let catalog = client.expect("connected").replicated::<Catalog>("catalog");
    let catalog = catalog.expect("a name");
    let applied = with_timeout(&runtime, "apply", catalog.apply(create("a"))).await;
    assert_matches!(applied, Err(Error::NotServed { .. }));

    let joined = two.join_cluster(Vec::from_iter(one.local_addr())).await;
    joined.expect("n1 answers");
    leader(&two).await;
    let applied = with_timeout(&runtime, "apply", catalog.apply(create("a"))).await;
    assert_eq!(applied, Ok(Ok(1)));
}

/// An external client writes and reads, also after the node that it is connected to has stopped.
async fn client_uses_the_state<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (one, first) = node::<S>(&test_cluster, 1, &[]).await;
    let seed = [one.local_addr().expect("it listens")];
    let (two, second) = node::<S>(&test_cluster, 2, &seed).await;
    let (three, third) = node::<S>(&test_cluster, 3, &seed).await;
    leader(&one).await;
    let nodes = [one, two, three];
    for catalog in [&first, &second, &third] {
        catalog.answer(|catalog: &Catalog, table: String| catalog.tables.contains_key(&table));
    }
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let addresses = nodes
        .each_ref()
        .map(|it| it.local_addr().expect("it listens"));
    let client = Client::<S>::connect(&identity, addresses)
        .await
        .expect("connected");
    let catalog = client.replicated::<Catalog>("catalog").expect("a name");
    let apply = |table: &str| catalog.apply(create(table));
    let created = with_timeout(&S::default(), "apply", apply("a")).await;
    assert_eq!(created, Ok(Ok(1)));
    let all = (0..50).map(|nth| {
        let (catalog, table) = (catalog.clone(), create(nth));
        async move { catalog.apply(table).await }
    });
    for created in with_timeout(&S::default(), "many", all_of(all)).await {
        created.expect("done").expect("new");
    }
    nodes[0].shutdown().await;
    let again = with_timeout(&S::default(), "apply again", apply("a")).await;
    assert_eq!(again, Ok(Err(Exists)));
    let asked = catalog.ask::<String, bool>("a".to_owned());
    assert_eq!(with_timeout(&S::default(), "ask", asked).await, Ok(true));
    assert_eq!(latest(&second).await.tables.len(), 51);
}

/// Runs futures concurrently, and returns their results in order.
async fn all_of<T: Send>(all: impl Iterator<Item = impl Future<Output = T> + Send>) -> Vec<T> {
    let mut all: Vec<_> = all.map(|it| (Box::pin(it), None)).collect();
    std::future::poll_fn(|context| {
        for (future, done) in all.iter_mut().filter(|(_, done)| done.is_none()) {
            if let std::task::Poll::Ready(result) = future.as_mut().poll(context) {
                *done = Some(result);
            }
        }
        match all.iter().all(|(_, done)| done.is_some()) {
            true => std::task::Poll::Ready(()),
            false => std::task::Poll::Pending,
        }
    })
    .await;
    all.into_iter().filter_map(|(_, done)| done).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn client_uses_the_state_through_a_failover_on_tokio() {
    client_uses_the_state::<TokioRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_uses_the_state_through_a_failover_on_smol() {
    client_uses_the_state::<SmolRuntime>().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_queries_are_answered_when_their_answers_exceed_one_reply() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&manager).await;
    let counter = manager.replicated::<Counter>("counter").await;
    let counter = counter.expect("it runs");
    counter.answer(|_: &Counter, len: usize| "x".repeat(len));
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let address = manager.local_addr().expect("it listens");
    let client = Client::<TokioRuntime>::connect(&identity, [address]).await;
    let client = client.expect("connected");
    let remote = client.replicated::<Counter>("counter").expect("a name");
    let all = (0..200).map(|nth| {
        let remote = remote.clone();
        async move { remote.ask::<usize, String>(100_000 + nth).await }
    });
    let answers = with_timeout(&TokioRuntime::default(), "ask", all_of(all)).await;
    let lens = answers.into_iter().map(|answer| answer.map(|it| it.len()));
    assert!(lens.eq((0..200).map(|nth| Ok(100_000 + nth))));
}

/// Serde reads this by the names of its fields, which are not saved.
#[derive(Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Text { text: String },
}

/// Can be saved and read while it is empty.
#[derive(Default, Serialize, Deserialize)]
struct UnreadableOnceFilled(Vec<Tagged>);

impl StateMachine for UnreadableOnceFilled {
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, entry: Entry<u64>) {
        let text = entry.command.to_string();
        self.0.push(Tagged::Text { text });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_halts_and_keeps_its_log_when_its_snapshot_could_not_be_read() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let started = async || {
        let builder = test_cluster.node::<TokioRuntime>(1, 1);
        let builder = builder.configure(|config| config.raft.snapshot_bytes = 1024);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        manager
    };
    let manager = started().await;
    let state = manager.replicated::<UnreadableOnceFilled>("state").await;
    let state = state.expect("it can be read while it is empty");
    let mut acknowledged = 0;
    for _ in 0..100 {
        let applied = state.apply(1);
        match with_timeout(&TokioRuntime::default(), "apply", applied).await {
            Ok(()) => acknowledged += 1,
            Err(error) => {
                assert!(
                    error.to_string().contains("cannot be read again"),
                    "{error}"
                );
                break;
            }
        }
    }
    assert!((1..100).contains(&acknowledged), "{acknowledged}");
    manager.shutdown().await;
    drop((manager, state));

    // After a restart with a working state machine, the log still has every command.
    let manager = started().await;
    let fixed = manager.replicated::<Counter>("state").await;
    let fixed = fixed.expect("it runs");
    let sum = with_timeout(&TokioRuntime::default(), "apply", fixed.apply(0)).await;
    assert!(sum.expect("done") >= acknowledged);
}

static SAVING: Semaphore = Semaphore::const_new(0);
static READERS_ARE_DONE: Semaphore = Semaphore::const_new(0);

/// A state whose serialisation blocks until `READERS_ARE_DONE` gets a permit.
#[derive(Default, Serialize, Deserialize)]
struct SavedLate(#[serde(serialize_with = "save_late")] u64);

fn save_late<S: serde::Serializer>(count: &u64, serializer: S) -> Result<S::Ok, S::Error> {
    if *count > 0 {
        SAVING.add_permits(1);
        // `block_on` panics on an async worker thread, where saving would block other tasks.
        let done = tokio::runtime::Handle::current().block_on(READERS_ARE_DONE.acquire());
        drop(done);
    }
    serializer.serialize_u64(*count)
}

impl StateMachine for SavedLate {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: Entry<()>) {
        self.0 += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_and_readers_are_served_while_a_state_is_saved() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|config| config.raft.snapshot_bytes = 1024);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    let state = manager.replicated::<SavedLate>("state").await;
    let state = state.expect("it runs");
    let writes = tokio::spawn({
        let state = state.clone();
        async move {
            for _ in 0..100 {
                state.apply(()).await.expect("done");
            }
        }
    });
    let runtime = TokioRuntime::default();
    let saving = with_timeout(&runtime, "a snapshot", SAVING.acquire()).await;
    drop(saving);
    let reader = state.clone();
    let read = tokio::task::spawn_blocking(move || reader.read_local(|it| it.0));
    let read = with_timeout(&runtime, "read", read)
        .await
        .expect("no panic");
    assert!(read.is_ok_and(|count| count > 0));
    let status = with_timeout(&runtime, "status", manager.status()).await;
    assert!(status.is_ok());
    READERS_ARE_DONE.add_permits(1);
    with_timeout(&runtime, "writes", writes)
        .await
        .expect("done");
}

#[tokio::test(flavor = "multi_thread")]
async fn linearizable_read_does_not_wait_for_another_reader() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.node::<TokioRuntime>(1, 1).build().await;
    let manager = manager.expect("a node");
    manager.start().await.expect("it starts");
    let state = manager.replicated::<Catalog>("state").await;
    let state = state.expect("it runs");
    latest(&state).await;
    let (reader, runtime) = (state.clone(), tokio::runtime::Handle::current());
    // The second read begins and must end while the first one holds the state.
    let both = tokio::task::spawn_blocking(move || {
        let second = async { state.within(Duration::from_secs(20)).read(|_| ()).await };
        reader.read_local(|_| runtime.block_on(second))
    });
    let both = both.await.expect("no panic");
    assert_matches!(both, Ok(Ok(())));
}

/// A counter that reports a large size. The first snapshot of it blocks halfway until its node has
/// stopped.
struct Large {
    node: u64,
    applied: LogIndex,
    count: u64,
}

const LARGE_LEN: u64 = 17 << 20;
static STUCK_NODE: AtomicU64 = AtomicU64::new(0);
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
static STUCK: Semaphore = Semaphore::const_new(0);
static SYNCED_NODES: Mutex<BTreeSet<u64>> = Mutex::new(BTreeSet::new());
static NODE_IS_DEAD: Semaphore = Semaphore::const_new(0);

struct StuckReader;

impl Read for StuckReader {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        STUCK.add_permits(1);
        let dead = tokio::runtime::Handle::current().block_on(NODE_IS_DEAD.acquire());
        drop(dead);
        Err(io::ErrorKind::BrokenPipe.into())
    }
}

impl StateMachine for Large {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, _: Entry<()>) -> u64 {
        self.count += 1;
        self.count
    }
}

impl StateOnDisk for Large {
    fn applied(&self) -> io::Result<LogIndex> {
        Ok(self.applied)
    }

    fn commit(&mut self, applied: LogIndex) -> io::Result<()> {
        self.applied = applied;
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        SYNCED_NODES.lock().expect("no panic").insert(self.node);
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(LARGE_LEN)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        assert!(HAS_PANICKED.swap(true, Relaxed), "a defect of the host");
        let first = STUCK_NODE.compare_exchange(0, self.node, Relaxed, Relaxed);
        let half = io::repeat(7).take(LARGE_LEN / 2 - 8);
        let begin = io::Cursor::new(self.count.to_le_bytes()).chain(half);
        Ok(match first {
            Ok(_) => Box::new(begin.chain(StuckReader)),
            Err(_) => Box::new(begin.chain(io::repeat(7).take(LARGE_LEN / 2))),
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        snapshot.read_exact(&mut count)?;
        let rest = io::copy(snapshot, &mut io::sink())?;
        assert_eq!(rest + 8, LARGE_LEN, "all of it, or nothing");
        self.count = u64::from_le_bytes(count);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn new_node_gets_a_large_state_although_its_sender_dies() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let mut nodes = BTreeMap::new();
    let mut seeds = Vec::new();
    let start = async |number, seeds: &[SocketAddr]| {
        let builder = test_cluster.node::<TokioRuntime>(number, 3);
        let builder = builder.configure(|config| config.raft.snapshot_bytes = 1024);
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if !seeds.is_empty() {
            let join = manager.join_cluster(seeds.to_vec());
            with_timeout(&runtime, "join", join).await.expect("joined");
        }
        let state = Large {
            node: number,
            applied: LogIndex(0),
            count: 0,
        };
        let state = manager.replicated_on_disk("large", state).await;
        (manager, state.expect("it runs"))
    };
    for number in 1..=3 {
        let (manager, state) = start(number, &seeds).await;
        seeds.push(manager.local_addr().expect("it listens"));
        nodes.insert(number, (manager, state));
    }
    leader(&nodes[&1].0).await;
    for count in 1..=200 {
        let applied = nodes[&1].1.apply(());
        assert_eq!(with_timeout(&runtime, "apply", applied).await, Ok(count));
    }
    // Commands continue during a snapshot, so their number does not show that the log is compacted.
    let snapshots = async || {
        let leads = leader(&nodes[&1].0).await;
        nodes[&leads.0]
            .0
            .get_all_metrics()
            .node
            .raft
            .snapshots_taken
    };
    let mut count = 200;
    let cut = async {
        while snapshots().await < 3 {
            count += 1;
            assert_eq!(nodes[&1].1.apply(()).await, Ok(count));
        }
    };
    with_timeout(&runtime, "snapshots", cut).await;
    let (new, state) = start(4, &seeds).await;
    drop(with_timeout(&runtime, "half of the state", STUCK.acquire()).await);
    let synced = SYNCED_NODES.lock().expect("no panic").len();
    assert!(
        synced >= 2,
        "the log was cut, and only {synced} voters have its effect"
    );
    for (_, state) in nodes.values() {
        assert_eq!(
            state.read_local(|_| ()),
            Ok(()),
            "after a panic in `snapshot`"
        );
    }
    let stuck = STUCK_NODE.load(Relaxed);
    let (sender, _) = nodes.remove(&stuck).expect("one of the first nodes");
    sender.shutdown().await;
    NODE_IS_DEAD.add_permits(1);
    let read = async {
        loop {
            if let Ok(count) = state.read(|it| it.count).await {
                return count;
            }
            runtime.sleep(Duration::from_millis(10)).await;
        }
    };
    assert_eq!(with_timeout(&runtime, "read", read).await, count);
    let applied = with_timeout(&runtime, "apply", state.apply(())).await;
    assert_eq!(applied, Ok(count + 1), "{new:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_of_a_large_state_outlasts_a_break_of_its_connection() {
    type Link = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let (open, gate) = async_channel::bounded(1);
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let through_proxy = listener.local_addr().expect("it listens");
    let start = async |number| {
        let builder = cluster.node::<Link>(number, 1).configure(move |config| {
            config.raft.snapshot_bytes = 1024;
            // The nodes and their session outlast the break.
            config.membership.suspicion_permille = 100_000;
            config.membership.lifeguard.health_max = 0;
            config.transport.attempts = 15;
            if number == 1 {
                config.address = through_proxy;
            }
        });
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        let (begun, reports) = async_channel::unbounded();
        let mut state = KeptApart::new(0, begun, gate.clone());
        state.gates_snapshot = true;
        let state = manager.replicated_on_disk("large", state).await;
        (manager, state.expect("it runs"), reports)
    };
    let (voter, state, transfers) = start(1).await;
    let (learner, copy, _restores) = start(2).await;
    let proxy = Proxy::at(listener, voter.local_addr().expect("it listens"));
    let _only_the_learner_dials = Link::cut(learner.local_addr().expect("it listens"));
    while voter.get_all_metrics().node.raft.snapshots_taken < 3 {
        state.apply(()).await.expect("it is the only voter");
    }
    learner
        .join_cluster(vec![through_proxy])
        .await
        .expect("it joins");
    let first = with_timeout(&runtime, "the transfer", transfers.recv()).await;
    first.expect("it begins");

    // The learner probes once a second, and checks its transfer as often.
    let (cut, _connections) = (Link::cut(through_proxy), proxy.cut());
    let probes = || learner.get_all_metrics().node.membership.ping_count;
    let before = probes();
    wait_for_status(&learner, |_| (probes() >= before + 3).then_some(())).await;
    drop((cut, open));
    let fetched = async {
        while copy.read(|_| ()).await.is_err() {
            runtime.sleep(Duration::from_millis(10)).await;
        }
    };
    with_timeout(&runtime, "the state", fetched).await;
    assert!(transfers.is_empty(), "it has begun again");
}

/// A counter that is too large for the log's snapshots. Its `restore` reports that it has begun,
/// and waits until `gate` is closed.
struct KeptApart {
    count: u64,
    begun: async_channel::Sender<()>,
    gate: async_channel::Receiver<()>,
    /// Its `snapshot` reports and waits, too.
    gates_snapshot: bool,
    gates_sync: bool,
}

impl KeptApart {
    fn new(
        count: u64,
        begun: async_channel::Sender<()>,
        gate: async_channel::Receiver<()>,
    ) -> Self {
        KeptApart {
            count,
            begun,
            gate,
            gates_snapshot: false,
            gates_sync: false,
        }
    }

    fn wait_at_gate(&self) {
        self.begun.try_send(()).expect("it is unbounded");
        let _closed = futures_lite::future::block_on(self.gate.recv());
    }
}

impl StateMachine for KeptApart {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, _: Entry<()>) -> u64 {
        self.count += 1;
        self.count
    }
}

impl StateOnDisk for KeptApart {
    fn applied(&self) -> io::Result<LogIndex> {
        Ok(LogIndex(0))
    }

    fn commit(&mut self, _: LogIndex) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        if self.gates_sync {
            self.wait_at_gate();
        }
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(LARGE_LEN)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        if self.gates_snapshot {
            self.wait_at_gate();
        }
        Ok(Box::new(io::Cursor::new(self.count.to_le_bytes())))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.wait_at_gate();
        let mut count = [0; 8];
        snapshot.read_exact(&mut count)?;
        self.count = u64::from_le_bytes(count);
        Ok(())
    }
}

/// One after the other, dozens of states would take longer than an operator's call may.
#[tokio::test(flavor = "multi_thread")]
async fn node_that_leaves_has_all_states_synced_at_once() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let stays = test_cluster.started::<TokioRuntime>(1, 1).await;
    let leaves = test_cluster.started::<TokioRuntime>(2, 1).await;
    let joined = leaves.join_cluster(Vec::from_iter(stays.local_addr()));
    joined.await.expect("it joins");
    let ((begun, has_begun), (open, gate)) =
        (async_channel::unbounded(), async_channel::bounded(1));
    for manager in [&stays, &leaves] {
        for name in ["orders", "users"] {
            let mut state = KeptApart::new(0, begun.clone(), gate.clone());
            state.gates_sync = manager.me() == stays.me();
            let opened = manager.replicated_on_disk(name, state).await;
            opened.expect("it runs");
        }
    }
    let both_sync = async move {
        for _ in 0..2 {
            let begun = with_timeout(&runtime, "a sync", has_begun.recv()).await;
            begun.expect("the states run");
        }
        drop(open);
        has_begun
    };
    let (left, _listens) = futures_lite::future::zip(leaves.leave(), both_sync).await;
    assert_eq!(left, Ok(()));
}

/// A state on disk that is just small enough for a snapshot.
struct Medium;

impl StateMachine for Medium {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: Entry<()>) {}
}

impl StateOnDisk for Medium {
    fn applied(&self) -> io::Result<LogIndex> {
        Ok(LogIndex(0))
    }

    fn commit(&mut self, _: LogIndex) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(15 << 20)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(vec![0; 15 << 20])))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn states_on_disk_that_fit_no_snapshot_together_do_not_make_the_log_grow() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    for shard in 0..9 {
        let name = format!("shard-{shard}");
        let state = manager.replicated_on_disk(&name, Medium).await;
        state.expect("it runs").apply(()).await.expect("a quorum");
    }
    // A backup asks for a snapshot.
    let names = [format!("operator-anna.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let address = [manager.local_addr().expect("it listens")];
    let operator = Client::<TokioRuntime>::connect(&identity, address).await;
    let operator = operator.expect("connected");
    let first = operator.backup().await;
    assert_matches!(first, Err(Error::Refused(Refusal::Invalid(Refused::Full))));
    let is_kept_apart = async {
        while !matches!(
            operator.backup().await,
            Err(Error::TooLargeForBackup { .. })
        ) {
            // The node tries no second snapshot of the same entry.
            assert!(manager.propose(Command::Barrier).await.is_ok());
        }
    };
    with_timeout(&TokioRuntime::default(), "a snapshot", is_kept_apart).await;
    assert_eq!(manager.get_all_metrics().node.raft.snapshots_taken, 1);

    manager.shutdown().await;
    let survivor = test_cluster.node::<TokioRuntime>(1, 1).examine().await;
    assert_eq!(survivor.expect("a log").kept_apart.len(), 9);
}

/// One of three voters with a [`KeptApart`].
struct StateNode {
    manager: ClusterNetworkManager<TokioRuntime>,
    state: Replicated<TokioRuntime, KeptApart>,
    address: SocketAddr,
    has_fetched: async_channel::Receiver<()>,
    gate: async_channel::Sender<()>,
}

impl StateNode {
    async fn start(
        test_cluster: &TestCluster,
        node: u64,
        is_witness: bool,
        seed: Option<&StateNode>,
    ) -> StateNode {
        let builder = test_cluster.node::<TokioRuntime>(node, 3);
        let builder = builder.configure(move |config| {
            config.raft.snapshot_bytes = 1024;
            config.witness = is_witness;
        });
        let manager = builder.build().await.expect("a node");
        manager.start().await.expect("it starts");
        if let Some(seed) = seed {
            let join = manager.join_cluster(vec![seed.address]);
            let joined = with_timeout(&TokioRuntime::default(), "join", join).await;
            joined.expect("a member answered");
        }
        let ((begun, has_fetched), (open, gate)) =
            (async_channel::unbounded(), async_channel::bounded(1));
        let state = KeptApart::new(0, begun, gate);
        let state = manager.replicated_on_disk("large", state).await;
        let state = state.expect("it runs");
        state.answer(|state, (): ()| {
            // Panics on a thread that must not block.
            tokio::runtime::Handle::current().block_on(async { state.count })
        });
        StateNode {
            address: manager.local_addr().expect("it listens"),
            manager,
            state,
            has_fetched,
            gate: open,
        }
    }

    /// The count, as soon as a read succeeds.
    async fn count(&self) -> u64 {
        let runtime = TokioRuntime::default();
        let read = async {
            loop {
                if let Ok(count) = self.state.read(|it| it.count).await {
                    return count;
                }
                runtime.sleep(Duration::from_millis(10)).await;
            }
        };
        with_timeout(&runtime, "read", read).await
    }

    /// A leave does not wait for a member that it still counts as dead.
    async fn wait_for_return_of(&self, other: &StateNode) {
        let alive = async || self.manager.get_alive_members().await.expect("it runs");
        let is_back = async {
            while !(alive().await.iter()).any(|it| it.peer() == other.manager.me()) {
                yield_now().await;
            }
        };
        with_timeout(&TokioRuntime::default(), "its return", is_back).await;
    }

    /// Stops this node once it is in the cluster, and applies commands until the others have
    /// dropped entries that it lacks. Returns the count.
    async fn fall_behind(self, others: [&StateNode; 2]) -> u64 {
        for node in [&self, others[0], others[1]] {
            node.count().await;
        }
        self.manager.shutdown().await;
        let taken = |it: &StateNode| it.manager.get_all_metrics().node.raft.snapshots_taken;
        // The first snapshot may have been under way.
        let enough = others.map(|it| (it, taken(it) + 2));
        let compacted = async {
            while enough.iter().any(|(it, enough)| taken(it) < *enough) {
                let _leader_may_change = others[0].state.apply(()).await;
            }
        };
        with_timeout(&TokioRuntime::default(), "compaction", compacted).await;
        others[0].count().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_gets_a_large_state_from_a_witness() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = StateNode::start(&test_cluster, 1, false, None).await;
    let two = StateNode::start(&test_cluster, 2, false, Some(&one)).await;
    let witness = StateNode::start(&test_cluster, 3, true, Some(&one)).await;
    one.gate.close();
    witness.gate.close();
    let count = two.fall_behind([&one, &witness]).await;
    one.manager.shutdown().await;

    let two = StateNode::start(&test_cluster, 2, false, Some(&witness)).await;
    two.gate.close();
    assert_eq!(two.count().await, count);
    assert!(!two.has_fetched.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_fails_when_a_voter_cannot_store_a_large_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let one = StateNode::start(&test_cluster, 1, false, None).await;
    let two = StateNode::start(&test_cluster, 2, false, Some(&one)).await;
    let witness = StateNode::start(&test_cluster, 3, true, Some(&one)).await;
    one.gate.close();
    two.gate.close();
    witness.fall_behind([&one, &two]).await;
    let download = test_cluster.home(3).join("data/large.part");
    std::fs::create_dir(download).expect("a directory in place of the file");
    let witness = StateNode::start(&test_cluster, 3, true, Some(&one)).await;
    one.wait_for_return_of(&witness).await;

    let left = with_timeout(&runtime, "the leave", one.manager.leave()).await;
    let (name, node) = (MachineName::new("large").expect("a name"), NodeId(3));
    assert_eq!(left, Err(Refusal::StateMissing { name, node }.into()));
}

/// Each of the two has the state, but only the witness stays.
#[tokio::test(flavor = "multi_thread")]
async fn voters_that_leave_together_wait_until_the_witness_has_a_large_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let one = StateNode::start(&test_cluster, 1, false, None).await;
    let two = StateNode::start(&test_cluster, 2, false, Some(&one)).await;
    let witness = StateNode::start(&test_cluster, 3, true, Some(&one)).await;
    one.gate.close();
    two.gate.close();
    let count = witness.fall_behind([&one, &two]).await;
    let witness = StateNode::start(&test_cluster, 3, true, Some(&one)).await;
    let fetched = with_timeout(&runtime, "the state", witness.has_fetched.recv()).await;
    fetched.expect("the state lives");
    one.wait_for_return_of(&witness).await;
    two.wait_for_return_of(&witness).await;

    let (mut first, mut second) = (pin!(one.manager.leave()), pin!(two.manager.leave()));
    let either = futures_lite::future::or(&mut first, &mut second);
    assert_eq!(runtime.within(Duration::from_secs(2), either).await, None);
    witness.gate.close();
    let both = futures_lite::future::zip(first, second);
    let left = with_timeout(&runtime, "the leaves", both).await;
    assert_eq!(left, (Ok(()), Ok(())));
    assert_eq!(witness.count().await, count);
}

/// Three voters, and their count. n3 restores a fetched state until its gate is closed.
async fn voters_with_a_fetch(cluster: &TestCluster) -> ([StateNode; 3], u64) {
    let runtime = TokioRuntime::default();
    let one = StateNode::start(cluster, 1, false, None).await;
    let two = StateNode::start(cluster, 2, false, Some(&one)).await;
    let three = StateNode::start(cluster, 3, false, Some(&one)).await;
    one.gate.close();
    two.gate.close();
    let count = three.fall_behind([&one, &two]).await;
    let three = StateNode::start(cluster, 3, false, Some(&one)).await;
    let fetched = with_timeout(&runtime, "the state", three.has_fetched.recv()).await;
    fetched.expect("the state lives");
    ([one, two, three], count)
}

#[tokio::test(flavor = "multi_thread")]
async fn client_uses_another_node_while_the_leader_fetches_a_large_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let ([one, two, three], count) = voters_with_a_fetch(&test_cluster).await;
    let leads = async {
        while leader(&three.manager).await != NodeId(3) {
            for node in [&one, &two] {
                let _only_the_leader_can = node.manager.transfer_leadership(Some(NodeId(3))).await;
            }
            runtime.sleep(Duration::from_millis(10)).await;
        }
    };
    with_timeout(&runtime, "leadership", leads).await;

    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let addresses = [three.address, one.address, two.address];
    let client = Client::<TokioRuntime>::connect(&identity, addresses).await;
    let client = client.expect("connected");
    // Each handle begins at the leader.
    let remote = || client.replicated::<KeptApart>("large").expect("a name");
    assert_eq!(remote().ask(()).await, Ok(count));
    assert_eq!(remote().apply(()).await, Ok(count + 1));
    three.gate.close();
    assert_eq!(three.count().await, count + 1);
}

#[tokio::test(flavor = "current_thread")]
async fn other_tasks_run_while_a_state_applies_its_backlog() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let one = test_cluster.started::<TokioRuntime>(1, 2).await;
    let two = test_cluster.started::<TokioRuntime>(2, 2).await;
    let join = two.join_cluster(vec![one.local_addr().expect("it listens")]);
    with_timeout(&runtime, "join", join).await.expect("joined");
    leader(&one).await;
    let early = one.replicated::<Counter>("counter").await.expect("it runs");
    // Each needs the acknowledgement of n2, which therefore queues them one by one.
    for count in 1..=40 {
        let applied = with_timeout(&runtime, "apply", early.apply(1)).await;
        assert_eq!(applied, Ok(count));
    }
    let late = two.replicated::<Counter>("counter").await.expect("it runs");
    let first_seen = tokio::spawn(async move {
        loop {
            match late.read_local(|it| it.0).expect("it runs") {
                0 => yield_now().await,
                count => return count,
            }
        }
    });
    let first_seen = with_timeout(&runtime, "a command", first_seen).await;
    let first_seen = first_seen.expect("no panic");
    assert!(first_seen < 20, "{first_seen} commands without a break");
}

/// A counter on disk whose `apply` reports that it has begun, and waits until `gate` is closed.
struct Gated {
    begun: async_channel::Sender<()>,
    gate: async_channel::Receiver<()>,
    count: u64,
    /// Gets the count at each commit.
    commits: async_channel::Sender<u64>,
}

impl StateMachine for Gated {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: Entry<()>) {
        self.begun.try_send(()).expect("it is unbounded");
        let _closed = futures_lite::future::block_on(self.gate.recv());
        self.count += 1;
    }
}

impl StateOnDisk for Gated {
    fn applied(&self) -> io::Result<LogIndex> {
        assert_ne!(self.count, u64::MAX, "the test wants a panic");
        Ok(LogIndex(0))
    }

    fn commit(&mut self, _: LogIndex) -> io::Result<()> {
        self.commits.try_send(self.count).expect("it is unbounded");
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_for_the_command_in_progress_and_leaves_the_backlog_to_the_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    leader(&node).await;
    let ((begun, has_begun), (open, gate)) =
        (async_channel::unbounded(), async_channel::bounded(1));
    let (commits, committed) = async_channel::unbounded();
    let state = Gated {
        begun,
        gate,
        count: 0,
        commits,
    };
    let state = node.replicated_on_disk("gated", state).await;
    let state = state.expect("it runs");
    let (mut first, mut second) = (pin!(state.apply(())), pin!(state.apply(())));
    assert_eq!(poll_once(&mut first).await, None);
    let begun = with_timeout(&runtime, "the first command", has_begun.recv()).await;
    begun.expect("the state lives");
    assert_eq!(poll_once(&mut second).await, None);
    // The first barrier may overtake the command.
    for _ in 0..2 {
        let barrier = node.propose(Command::Barrier).await.expect("it leads");
        barrier.outcome.expect("it is done");
    }
    assert!(node.get_all_metrics().states_backlog > 0);

    // That is longer than the node waits for its other tasks.
    let early = runtime
        .within(Duration::from_secs(3), node.shutdown())
        .await;
    drop(open);
    with_timeout(&runtime, "shutdown", node.shutdown()).await;
    let second = with_timeout(&runtime, "the second command", second).await;
    let last_commit = std::iter::from_fn(|| committed.try_recv().ok()).last();
    let found = (early, second, last_commit);
    assert_eq!(found, (None, Err(Error::Stopped), Some(1)));
}

/// With a commit for each command, a slow disk would fall behind for good.
#[tokio::test(flavor = "multi_thread")]
async fn state_on_disk_commits_its_backlog_together() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, test_cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let one = test_cluster.started::<TokioRuntime>(1, 2).await;
    let two = test_cluster.started::<TokioRuntime>(2, 2).await;
    let join = two.join_cluster(vec![one.local_addr().expect("it listens")]);
    with_timeout(&runtime, "join", join).await.expect("joined");
    leader(&one).await;
    let early = one.replicated::<Tally<()>>("count").await.expect("it runs");
    // Each needs the acknowledgement of n2, which therefore queues them one by one.
    for _ in 0..40 {
        let applied = with_timeout(&runtime, "apply", early.apply(())).await;
        applied.expect("both are up");
    }
    let ((begun, _has_begun), (_, gate)) = (async_channel::unbounded(), async_channel::bounded(1));
    let (commits, committed) = async_channel::unbounded();
    let late = Gated {
        begun,
        gate,
        count: 0,
        commits,
    };
    let _late = two
        .replicated_on_disk("count", late)
        .await
        .expect("it runs");
    let mut counts = Vec::new();
    while counts.last() != Some(&40) {
        let count = with_timeout(&runtime, "a commit", committed.recv()).await;
        counts.push(count.expect("the state lives"));
    }
    assert!(counts.len() < 10, "{counts:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn error_of_an_unreadable_command_names_nesting_only_when_that_is_the_cause() {
    #[derive(Default, Serialize, Deserialize)]
    struct List(Option<Box<List>>);
    type Both = (List, Option<Tagged>);

    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let manager = test_cluster.started::<TokioRuntime>(1, 1).await;
    let tally = manager.replicated::<Tally<Both>>("tally").await;
    let tally = tally.expect("it runs");
    let deep = (0..200).fold(List(None), |list, _| List(Some(list.into())));
    let tagged = Some(Tagged::Text { text: "a".into() });
    for (command, is_deep) in [((deep, None), true), ((List(None), tagged), false)] {
        let Err(Error::NotEncodable { reason }) = tally.apply(command).await else {
            panic!("no node could read it");
        };
        assert_eq!(reason.contains("nested more than 128"), is_deep, "{reason}");
    }
}

/// The state `c`, as an external client of `node` reaches it.
async fn remote<S: Runtime, M: StateMachine>(
    test_cluster: &TestCluster,
    node: &ClusterNetworkManager<S>,
) -> RemoteState<TokioRuntime, M> {
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let client = Client::connect(&identity, node.local_addr()).await;
    client.expect("connected").replicated("c").expect("a name")
}

/// The state `c` at `address`, for a client whose clock [`skip`] advances.
async fn remote_with_test_clock<M: StateMachine>(
    cluster: &TestCluster,
    address: SocketAddr,
) -> RemoteState<BrokenLink<TokioRuntime>, M> {
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = cluster.authority.certificates_for(&names).identity();
    let client = Client::connect(&identity, [address]).await;
    client.expect("connected").replicated("c").expect("a name")
}

#[tokio::test]
async fn remote_command_with_a_long_timeout_outlasts_an_outage_and_takes_effect_once() {
    static PROXY: OnceLock<Proxy> = OnceLock::new();
    /// Counts its commands. Each loses its reply, and a minute passes at the client.
    #[derive(Default, Serialize, Deserialize)]
    struct Outages(u64);
    impl StateMachine for Outages {
        type Command = ();
        type Reply = u64;

        fn apply(&mut self, _: Entry<()>) -> u64 {
            let _connections = PROXY.get().expect("it runs").cut();
            skip(Duration::from_secs(60));
            self.0 += 1;
            self.0
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Outages>("c").await.expect("it runs");
    leader(&node).await;
    let proxy = PROXY.get_or_init(|| Proxy::to(node.local_addr().expect("it listens")));
    let default = remote_with_test_clock::<Outages>(&cluster, proxy.address()).await;
    let long = default.clone().within(Duration::MAX);

    // On one thread, the commands share a request. The longest timeout counts.
    let shared = all_of(
        [&default, &long, &default]
            .map(|it| it.apply(()))
            .into_iter(),
    );
    assert_eq!(with_timeout(&runtime, "replies", shared).await[1], Ok(2));
    assert_eq!(state.within(TIMEOUT).read(|it| it.0).await, Ok(3));
    assert_eq!(default.apply(()).await, Err(Refusal::Unknown.into()));
}

/// With the default timeout, the calls would fail with `NotServed`.
#[tokio::test]
async fn remote_calls_with_a_short_timeout_give_up_before_their_requests() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let remote = remote::<_, Counter>(&cluster, &node).await;
    let short = remote.within(Duration::from_millis(20));
    assert_eq!(short.apply(1).await, Err(Refusal::Unknown.into()));
    assert_eq!(short.ask::<(), ()>(()).await, Err(Refusal::Unknown.into()));
}

#[tokio::test]
async fn remote_request_with_a_long_timeout_ends_when_its_caller_has_given_up() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let address = node.local_addr().expect("it listens");
    let default = remote_with_test_clock::<Counter>(&cluster, address).await;
    let long = default.clone().within(Duration::MAX);
    // These use up the requests that may be in flight.
    for _ in 0..2 {
        let mut question = pin!(long.ask::<(), ()>(()));
        assert_eq!(poll_once(&mut question).await, None);
        tokio::task::yield_now().await;
    }
    let clock = async {
        loop {
            skip(Duration::from_secs(1));
            tokio::task::yield_now().await;
        }
    };
    let next = default.within(TIMEOUT);
    let error = or(next.ask::<(), ()>(()), clock).await;
    let error = error.expect_err("the node does not serve the state");
    assert_ne!(error, Refusal::Unknown.into(), "it was never sent");
}

/// On one thread, the questions share a request. Each answer is the number of earlier answers.
#[tokio::test]
async fn slow_questions_are_answered_in_several_replies() {
    static ARRIVED: AtomicU64 = AtomicU64::new(0);
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<BrokenLink<TokioRuntime>>(1, 1).await;
    let state = node.replicated::<Counter>("c").await.expect("it runs");
    state.answer(|_, (): ()| {
        skip(Duration::from_millis(60));
        ARRIVED.load(Relaxed)
    });
    let remote = remote::<_, Counter>(&test_cluster, &node).await;
    let ask = |_| async {
        let answer = remote.ask::<(), u64>(()).await;
        ARRIVED.fetch_add(1, Relaxed);
        answer
    };
    assert_eq!(all_of((0..3).map(ask)).await, [Ok(0), Ok(1), Ok(2)]);
}

/// As above. The replies double in size, because a new client does not know its link yet.
#[tokio::test]
async fn long_answers_come_in_replies_that_grow() {
    static ARRIVED: AtomicU64 = AtomicU64::new(0);
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Counter>("c").await.expect("it runs");
    state.answer(|_, (): ()| (ARRIVED.load(Relaxed), "x".repeat(70_000)));
    leader(&node).await;
    let remote = remote::<_, Counter>(&test_cluster, &node).await;
    let ask = |_| async {
        let answer = remote.ask::<(), (u64, String)>(()).await;
        ARRIVED.fetch_add(1, Relaxed);
        answer.expect("an answer").0
    };
    let before = all_of((0..16).map(ask)).await;
    assert_eq!(before[..2], [0, 1]);
    assert!(before.array_windows().any(|[a, b]| a == b), "{before:?}");
}

#[tokio::test]
async fn question_that_panics_fails_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Counter>("c").await.expect("it runs");
    state.answer(|_, at: usize| [7_u8][at]);
    let remote = remote::<_, Counter>(&test_cluster, &node).await;
    let answers = all_of([0, 9].into_iter().map(|at| remote.ask::<usize, u8>(at))).await;
    assert_matches!(
        answers[..],
        [Ok(7), Err(Error::Panicked { .. })],
        "{answers:?}"
    );
}

#[tokio::test]
async fn batches_and_backups_fit_small_transport_limits() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1).configure(|config| {
        config.transport.message_bytes_max = 64 << 10;
        config.transport.credit_bytes = 64 << 10;
    });
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let state = node
        .replicated::<Tally<String>>("c")
        .await
        .expect("it runs");
    let remote = remote::<_, Tally<String>>(&test_cluster, &node).await;
    let mut replies = all_of((0..100).map(|_| state.apply("x".repeat(1000)))).await;
    replies.extend(all_of((0..100).map(|_| remote.apply("x".repeat(1000)))).await);
    assert_eq!(replies.into_iter().find_map(Result::err), None);
    assert_eq!(state.read(|it| it.0).await, Ok(200));

    state.answer(|_, (): ()| "x".repeat(10_000));
    let answers = all_of((0..20).map(|_| remote.ask::<(), String>(()))).await;
    assert_eq!(answers.into_iter().find_map(Result::err), None);

    let catalog = node.replicated::<Catalog>("d").await.expect("it runs");
    for nth in 1..=9 {
        let table = create(nth.to_string().repeat(10_000));
        assert_eq!(apply(&catalog, table).await, Ok(Ok(nth)));
    }
    let backup = operator(&test_cluster, &node).await.backup().await;
    assert!(backup.expect("its parts fit").snapshot.meta().len > 90_000);

    // The smallest limit that a client can have.
    let mut transport = TransportConfig::LAN;
    transport.message_bytes_max = 32 << 10;
    let names = [format!("operator-anna.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let client = Client::<TokioRuntime>::connect_with(&identity, node.local_addr(), transport);
    let backup = client.await.expect("connected").backup().await;
    assert!(backup.expect("its parts fit").snapshot.meta().len > 90_000);
}

#[tokio::test]
async fn follower_splits_batches_that_exceed_the_limit_of_the_leader_and_keeps_their_order() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let one = test_cluster.node::<TokioRuntime>(1, 1).configure(|config| {
        config.transport.message_bytes_max = 64 << 10;
        config.transport.credit_bytes = 64 << 10;
    });
    let one = one.build().await.expect("a node");
    one.start().await.expect("it starts");
    // Once a proposal has been forwarded again, its refusal is not certain.
    let two = test_cluster.node::<TokioRuntime>(2, 1);
    let two = two.configure(|config| config.control.forward_interval = Duration::from_secs(5));
    let two = two.build().await.expect("a node");
    two.start().await.expect("it starts");
    let seeds = vec![one.local_addr().expect("it listens")];
    two.join_cluster(seeds).await.expect("a member answered");
    let _state = one.replicated::<Tally<String>>("c").await;
    let state = two.replicated::<Tally<String>>("c").await;
    let state = state.expect("it runs");
    assert_eq!(state.apply(String::new()).await, Ok(1));

    // A full batch and a short one that could overtake it, then many batches.
    let mut replies = Vec::new();
    for count in [70, 1060] {
        replies.extend(all_of((0..count).map(|_| state.apply("x".repeat(1000)))).await);
    }
    for (reply, nth) in replies.into_iter().zip(2..) {
        assert_eq!(reply, Ok(nth));
    }
    let too_large = state.apply("x".repeat(100_000)).await;
    assert_eq!(too_large, Err(Error::NotDecided(Refused::OutOfBounds)));
}

async fn operator(cluster: &TestCluster, node: &TokioNode) -> Client<TokioRuntime> {
    let names = [format!("operator-anna.{CLUSTER}.quorate")];
    let identity = cluster.authority.certificates_for(&names).identity();
    let client = Client::connect(&identity, node.local_addr()).await;
    client.expect("connected")
}

#[tokio::test]
async fn client_uses_a_follower_when_the_handshake_with_the_leader_hangs() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let one = test_cluster.node::<TokioRuntime>(1, 1);
    let one = one.advertise(silent.local_addr().expect("an address"));
    let one = one.build().await.expect("a node");
    one.start().await.expect("it starts");
    let two = test_cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = vec![one.local_addr().expect("it listens")];
    two.join_cluster(seeds).await.expect("a member answered");
    one.replicated::<Counter>("c").await.expect("it runs");
    let state = two.replicated::<Counter>("c").await.expect("it runs");
    assert_eq!(state.apply(1).await, Ok(1));
    let remote = remote::<_, Counter>(&test_cluster, &two).await;
    assert_eq!(remote.apply(1).await, Ok(2));
}

/// An attempt at a silent node times out only after 2 s.
#[tokio::test(flavor = "multi_thread")]
async fn client_leaves_a_silent_leader_as_soon_as_another_node_knows_its_successor() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path()).with_stable_leader();
    client_leaves_a_silent_leader(&cluster, None).await;
}

/// The term falls when a backup is restored.
#[tokio::test]
async fn client_leaves_a_silent_leader_after_it_has_seen_a_higher_term() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let former = loop {
        let former = cluster.node::<TokioRuntime>(9, 0).voters([NodeId(9)]);
        let former = former.build().await.expect("a node");
        former.start().await.expect("it starts");
        leader(&former).await;
        if former.status().await.expect("it runs").term.0 >= 12 {
            break former;
        }
        former.shutdown().await;
    };
    former.replicated::<Counter>("c").await.expect("it runs");
    let proxy = Proxy::to(former.local_addr().expect("it listens"));
    client_leaves_a_silent_leader(&cluster.with_stable_leader(), Some(proxy)).await;
}

/// `former` leads to the only node of another cluster of the same name, which the client uses
/// first.
async fn client_leaves_a_silent_leader(cluster: &TestCluster, former: Option<Proxy>) {
    let all = join_as_voters(three_unjoined(cluster).await).await;
    let mut states = Vec::new();
    for node in &all {
        let state = node.replicated::<Counter>("c").await.expect("it runs");
        state.answer(|counter: &Counter, (): ()| counter.0);
        states.push(state);
    }
    let [one, two, _] = all
        .each_ref()
        .map(|it| it.local_addr().expect("it listens"));
    let proxy = Proxy::to(one);
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = cluster.authority.certificates_for(&names).identity();
    let addresses = former.iter().map(Proxy::address);
    let addresses = Vec::from_iter(addresses.chain([proxy.address(), two]));
    let client = Client::<TokioRuntime>::connect(&identity, addresses).await;
    let state = client.expect("connected").replicated::<Counter>("c");
    let state = state.expect("a name");
    if let Some(former) = &former {
        assert_eq!(state.apply(7).await, Ok(7));
        former.stall_after(0);
    }
    assert_eq!(state.apply(1).await, Ok(1));

    let successor = all[0].transfer_leadership(Some(NodeId(3))).await;
    assert_eq!(successor, Ok(NodeId(3)));
    assert_eq!(states[2].apply(1).await, Ok(2));
    proxy.stall_after(0);
    let short = state.within(Duration::from_millis(1900));
    let both = tokio::join!(short.ask::<(), u64>(()), short.apply(1));
    assert_matches!(both, (Ok(2 | 3), Ok(3)));
}

#[tokio::test]
async fn read_waits_for_a_leader_as_long_as_its_handle_allows() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 2).await;
    let state = node.replicated::<Counter>("c").await.expect("it runs");
    let state = state.within(Duration::from_secs(60));
    let read = tokio::time::timeout(Duration::from_secs(6), state.read(|it| it.0)).await;
    assert_eq!(read.ok(), None);
}

#[tokio::test]
async fn stopped_node_opens_no_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    node.shutdown().await;
    let opened = node.replicated::<Counter>("c").await;
    assert_eq!(opened.err(), Some(Error::Stopped));
}

#[tokio::test]
async fn panic_while_decoding_refuses_the_request() {
    #[derive(Default, Serialize, Deserialize)]
    #[serde(from = "u8")]
    struct Small(u8);
    impl From<u8> for Small {
        fn from(it: u8) -> Small {
            assert!(it < 7);
            Small(it)
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Tally<Small>>("c").await.expect("it runs");
    state.answer(|_, _: Small| ());
    let remote = remote::<_, Tally<u8>>(&cluster, &node).await;
    let (applied, asked) = (remote.apply(7).await, remote.ask::<u8, ()>(7).await);
    assert_matches!(applied, Err(Error::OtherType { .. }));
    assert_matches!(asked, Err(Error::Panicked { .. }));
}

#[test]
fn command_in_the_backlog_fails_when_the_runtime_ends() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let [ending, lasting] = [(); 2].map(|()| tokio::runtime::Runtime::new().expect("a runtime"));
    let node = ending.block_on(cluster.started::<TokioRuntime>(1, 1));
    let (begun, has_begun) = async_channel::unbounded();
    let (_open, gate) = async_channel::bounded(1);
    let (commits, _committed) = async_channel::unbounded();
    let gated = Gated {
        begun,
        gate,
        count: 0,
        commits,
    };
    let state = ending.block_on(node.replicated_on_disk("gated", gated));
    let state = state.expect("it runs").within(Duration::MAX);
    lasting.block_on(async {
        leader(&node).await;
        let (mut first, mut second) = (pin!(state.apply(())), pin!(state.apply(())));
        assert_eq!(poll_once(&mut first).await, None);
        let begun = with_timeout(&TokioRuntime::default(), "the commit", has_begun.recv()).await;
        begun.expect("the state lives");
        assert_eq!(poll_once(&mut second).await, None);
        for _ in 0..2 {
            let _applied = node.propose(Command::Barrier).await.expect("it leads");
        }
        ending.shutdown_background();
        let second = with_timeout(&TokioRuntime::default(), "an error", second).await;
        // The node halts if the runtime drops the WAL writer before the driver.
        assert_matches!(second, Err(Error::Stopped | Error::Halted { .. }));
    });
}

type TokioNode = ClusterNetworkManager<TokioRuntime>;

async fn open_large(node: &TokioNode) -> Replicated<TokioRuntime, KeptApart> {
    let (begun, has_begun) = async_channel::unbounded();
    tokio::spawn(async move { while has_begun.recv().await.is_ok() {} });
    let (count, gate) = (0, async_channel::bounded(1).1);
    let state = node.replicated_on_disk("large", KeptApart::new(count, begun, gate));
    state.await.expect("it runs").within(TIMEOUT)
}

/// Three nodes that take snapshots often. Only n1 votes, and the others have not joined it.
async fn three_unjoined(cluster: &TestCluster) -> [TokioNode; 3] {
    let start = async |node| {
        let builder = cluster.node::<TokioRuntime>(node, 1).configure(|config| {
            config.raft.snapshot_bytes = 1024;
            config.voter_management.target = 0;
        });
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        node
    };
    [start(1).await, start(2).await, start(3).await]
}

/// Has n2 and n3 join n1, and makes them voters. n1 still leads.
async fn join_as_voters(all: [TokioNode; 3]) -> [TokioNode; 3] {
    for node in &all[1..] {
        let seeds = Vec::from_iter(all[0].local_addr());
        node.join_cluster(seeds).await.expect("it joins");
    }
    change_voters(&all, &[2, 3], &[]).await;
    all
}

/// Three voters, of which only n1 has opened the large state, and the count in that state.
async fn voters_with_one_copy(cluster: &TestCluster) -> ([TokioNode; 3], u64) {
    let all = three_unjoined(cluster).await;
    let (state, mut count) = (open_large(&all[0]).await, 0);
    while all[0].get_all_metrics().node.raft.snapshots_taken < 3 {
        count = state.apply(()).await.expect("decided");
    }
    (join_as_voters(all).await, count)
}

/// Repeats the change until the leader finds the new voters ready, and waits until all know it.
async fn change_voters(all: &[TokioNode], add: &[u64], remove: &[u64]) {
    let [add, remove] = [add, remove].map(|it| it.iter().copied().map(NodeId).collect());
    let command = Command::ChangeVoters(VoterChange { add, remove });
    let changed = async {
        loop {
            let applied = all[0].propose(command.clone()).await.expect("a quorum");
            if applied.outcome.is_ok() {
                return applied.index;
            }
        }
    };
    let index = with_timeout(&TokioRuntime::default(), "the change", changed).await;
    for node in all {
        wait_for_status(node, |it| (it.applied >= index).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn voters_fetch_a_large_state_from_a_former_voter_that_has_the_only_copy() {
    let directory = tempfile::tempdir().expect("a directory");
    let (all, count) = voters_with_one_copy(&TestCluster::new(directory.path())).await;
    change_voters(&all, &[], &[1]).await;
    for state in [open_large(&all[1]).await, open_large(&all[2]).await] {
        assert_eq!(state.read(|it| it.count).await, Ok(count));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_node_does_not_leave_with_the_only_copy_of_a_state() {
    for is_demoted in [false, true] {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = TestCluster::new(directory.path());
        let (all, _) = voters_with_one_copy(&cluster).await;
        if is_demoted {
            change_voters(&all, &[], &[1]).await;
        }
        for node in all {
            node.shutdown().await;
        }
        // Its host has not opened the state yet, and the other voters are still down.
        let builder = cluster.node::<TokioRuntime>(1, 1).configure(|config| {
            config.membership.leave_timeout = Duration::from_millis(100);
        });
        let node = builder.build().await.expect("a node");
        node.start().await.expect("it starts");
        let left = node.leave().await;
        assert_matches!(left, Err(Error::Refused(Refusal::StateMissing { .. })));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn operator_cannot_make_the_only_copy_of_a_state_leave() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let (all, _state) = voters_with_one_copy(&cluster).await;
    let operator = crate::identities::connect(&cluster, "operator-anna", &all[0]).await;
    let left = operator
        .ask(quorate_runtime::core::node::Command::Leave)
        .await;
    assert_matches!(left, Err(Error::Refused(Refusal::StateMissing { .. })));
}

/// n1 is the only voter, and has restarted with a large state that its host has not opened yet.
async fn restarted_only_voter(cluster: &TestCluster, has_learner: bool) -> TokioNode {
    let all = three_unjoined(cluster).await;
    let state = open_large(&all[0]).await;
    while all[0].get_all_metrics().node.raft.snapshots_taken < 3 {
        state.apply(()).await.expect("decided");
    }
    if has_learner {
        let seeds = Vec::from_iter(all[0].local_addr());
        all[1].join_cluster(seeds).await.expect("it joins");
        members(&all[0], 2).await;
    }
    for node in all {
        node.shutdown().await;
    }
    let builder = cluster.node::<TokioRuntime>(1, 1).configure(move |config| {
        config.membership.leave_timeout = TIMEOUT;
        if has_learner {
            // The leave waits this long for members even before it has read their addresses.
            config.raft.election_timeout_max = TIMEOUT / 2;
        }
        config.voter_management.target = 0;
    });
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_is_a_problem_until_the_host_opens_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let one = restarted_only_voter(&TestCluster::new(directory.path()), false).await;
    leader(&one).await;
    let is_named = async || (one.health_check().await.to_string()).contains("not opened the large");
    assert!(is_named().await);
    let _state = open_large(&one).await;
    assert!(!is_named().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_only_voter_does_not_leave_with_a_state_that_a_forgotten_learner_lacks() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = restarted_only_voter(&cluster, true).await;
    let mut leave = pin!(one.leave());
    assert_eq!(poll_once(&mut leave).await, None);
    let two = cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    two.shutdown().await;
    let left = with_timeout(&TokioRuntime::default(), "leave", leave).await;
    let (name, node) = (MachineName::new("large").expect("a name"), NodeId(2));
    assert_eq!(left, Err(Refusal::StateMissing { name, node }.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_voter_does_not_wait_for_a_fetch_of_a_state_that_it_cannot_send() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = restarted_only_voter(&cluster, false).await;
    let two = cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    let _fetches = open_large(&two).await;
    let left = with_timeout(&TokioRuntime::default(), "leave", one.leave()).await;
    let (name, node) = (MachineName::new("large").expect("a name"), NodeId(2));
    assert_eq!(left, Err(Refusal::StateMissing { name, node }.into()));
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_does_not_wait_for_other_voters_to_fetch_a_state_that_it_cannot_send() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let ([one, two, three], _) = voters_with_one_copy(&cluster).await;
    one.shutdown().await;
    let _fetch = (open_large(&two).await, open_large(&three).await);
    let one = cluster.started::<TokioRuntime>(1, 1).await;
    let seeds = Vec::from_iter(two.local_addr());
    one.join_cluster(seeds).await.expect("it joins");
    members(&one, 3).await;
    let left = with_timeout(&TokioRuntime::default(), "leave", one.leave()).await;
    assert_matches!(left, Err(Error::Refused(Refusal::StateMissing { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn large_state_that_only_one_voter_has_opened_leaks_no_task_with_each_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = join_as_voters(three_unjoined(&TestCluster::new(directory.path())).await).await;
    let _without_commands = open_large(&all[0]).await;
    let catalog = all[0].replicated::<Catalog>("c").await.expect("it runs");
    let tasks_after = async |snapshots| {
        while all[0].get_all_metrics().node.raft.snapshots_taken < snapshots {
            let _exists = apply(&catalog, create("t".repeat(200))).await;
        }
        tokio::runtime::Handle::current()
            .metrics()
            .num_alive_tasks()
    };
    let (before, after) = (tasks_after(2).await, tasks_after(42).await);
    assert!(after < before + 20, "{before} tasks, then {after}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_only_voter_without_members_leaves_with_its_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let one = restarted_only_voter(&TestCluster::new(directory.path()), false).await;
    assert_eq!(one.leave().await, Ok(()));
}

/// The dead member may return during the leave, and get the vote without the state.
#[tokio::test(flavor = "multi_thread")]
async fn only_voter_does_not_leave_with_a_state_that_a_dead_member_may_lack() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    // It has no other voter to wait for, so the answer comes before this timeout.
    let builder = cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|config| config.membership.leave_timeout = 2 * TIMEOUT);
    let one = builder.build().await.expect("a node");
    one.start().await.expect("it starts");
    let state = open_large(&one).await;
    assert_eq!(state.apply(()).await, Ok(1));
    let two = cluster.started::<TokioRuntime>(2, 1).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    members(&one, 2).await;
    let mut events = one.subscribe_to_events();
    two.shutdown().await;
    event::<TokioRuntime, _>(&mut events, "its death", |it| {
        matches!(it, ClusterEvent::Died { .. }).then_some(())
    })
    .await;
    let left = with_timeout(&TokioRuntime::default(), "leave", one.leave()).await;
    let (name, node) = (MachineName::new("large").expect("a name"), NodeId(2));
    assert_eq!(left, Err(Refusal::StateMissing { name, node }.into()));
}

#[tokio::test]
async fn question_whose_answer_cannot_be_encoded_fails_alone() {
    use std::time::{SystemTime, UNIX_EPOCH};
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let node = test_cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Counter>("c").await.expect("it runs");
    state.answer(|_, back: u64| UNIX_EPOCH - Duration::from_secs(back));
    let remote = remote::<_, Counter>(&test_cluster, &node).await;
    let answers = all_of((0..2).map(|it| remote.ask::<u64, SystemTime>(it))).await;
    assert_matches!(
        answers[..],
        [Ok(_), Err(Error::OtherType { .. })],
        "{answers:?}"
    );
}

#[tokio::test]
async fn question_whose_answer_is_too_long_fails_alone() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let builder = test_cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|it| it.transport.message_bytes_max = 64 << 10);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let state = node.replicated::<Counter>("c").await.expect("it runs");
    state.answer(|_, len: usize| "x".repeat(len));
    let remote = remote::<_, Counter>(&test_cluster, &node).await;
    let ask = |len| remote.ask::<usize, String>(len);
    let answers = all_of([1, 100_000, 2].into_iter().map(ask)).await;
    assert_matches!(
        answers[..],
        [Ok(_), Err(Error::Unanswered { .. }), Ok(_)],
        "{answers:?}"
    );
}

#[tokio::test]
async fn command_whose_reply_is_too_long_takes_effect_once_and_ends_despite_a_long_timeout() {
    /// Counts its commands. Ten seconds pass at the client during each.
    #[derive(Default, Serialize, Deserialize)]
    struct Verbose(u64);
    impl StateMachine for Verbose {
        type Command = ();
        type Reply = String;

        fn apply(&mut self, _: Entry<()>) -> String {
            skip(Duration::from_secs(10));
            self.0 += 1;
            "x".repeat(100_000)
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let builder = cluster.node::<TokioRuntime>(1, 1);
    let builder = builder.configure(|it| it.transport.message_bytes_max = 64 << 10);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let state = node.replicated::<Verbose>("c").await.expect("it runs");
    leader(&node).await;
    let address = node.local_addr().expect("it listens");
    let remote = remote_with_test_clock::<Verbose>(&cluster, address).await;
    let remote = remote.within(Duration::MAX);
    let ended = with_timeout(&runtime, "its end", remote.apply(())).await;
    assert_eq!(ended, Err(Refusal::Unknown.into()));
    assert_eq!(state.within(TIMEOUT).read(|it| it.0).await, Ok(1));
}

#[tokio::test]
async fn node_without_a_quorum_begins_no_backup() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let one = cluster.started::<TokioRuntime>(1, 2).await;
    let two = cluster.started::<TokioRuntime>(2, 2).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    wait_for_status(&one, |it| (it.applied > LogIndex(0)).then_some(())).await;
    two.shutdown().await;
    let begin = quorate_runtime::core::node::Command::Backup { offset: 0 };
    let begun = operator(&cluster, &one).await.ask(begin).await;
    assert_matches!(begun, Err(Error::Refused(_)));
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_succeed_while_leadership_is_transferred() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path()).with_stable_leader();
    let one = cluster.started::<TokioRuntime>(1, 2).await;
    let two = cluster.started::<TokioRuntime>(2, 2).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    wait_for_status(&one, |it| (it.applied > LogIndex(0)).then_some(())).await;
    let client = operator(&cluster, &one).await;
    let mut failed = Vec::new();
    for _ in 0..10 {
        let leader = wait_for_status(&one, |it| it.leader).await;
        let leader = if leader == NodeId(1) { &one } else { &two };
        let (_transfer, backup) = tokio::join!(leader.transfer_leadership(None), client.backup());
        failed.extend(backup.err());
    }
    // A disk that stalls in an election can outlast the retries.
    assert!(failed.len() <= 1, "{failed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_skips_a_removed_node_whose_last_leader_is_gone() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (one, first) = node::<TokioRuntime>(&test_cluster, 1, &[]).await;
    let seed = [one.local_addr().expect("it listens")];
    let (two, second) = node::<TokioRuntime>(&test_cluster, 2, &seed).await;
    let (three, third) = node::<TokioRuntime>(&test_cluster, 3, &seed).await;
    let (four, fourth) = node::<TokioRuntime>(&test_cluster, 4, &seed).await;
    for catalog in [&first, &second, &third, &fourth] {
        latest(catalog).await;
    }
    let addresses = [&four, &one, &two, &three].map(|it| it.local_addr().expect("it listens"));
    let former = wait_for_status(&four, |it| it.leader).await;
    one.remove_node(NodeId(4)).await.expect("decided");
    wait_for_status(&four, |it| (!it.has_quorum).then_some(())).await;
    let place = usize::try_from(former.0 - 1).expect("a voter");
    [&one, &two, &three][place].shutdown().await;

    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = test_cluster.authority.certificates_for(&names).identity();
    let client = Client::<TokioRuntime>::connect(&identity, addresses).await;
    let remote = client.expect("connected").replicated::<Catalog>("catalog");
    assert_eq!(remote.expect("a name").apply(create("a")).await, Ok(Ok(1)));
}

/// A large state whose `apply` and `sync` wait until their gates are closed.
struct Hanging {
    apply: async_channel::Receiver<()>,
    sync: async_channel::Receiver<()>,
}

impl StateMachine for Hanging {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: Entry<()>) {
        let _closed = self.apply.recv_blocking();
    }
}

impl StateOnDisk for Hanging {
    fn applied(&self) -> io::Result<LogIndex> {
        Ok(LogIndex(0))
    }

    fn commit(&mut self, _: LogIndex) -> io::Result<()> {
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let _closed = self.sync.recv_blocking();
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(LARGE_LEN)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::repeat(0).take(LARGE_LEN)))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        io::copy(snapshot, &mut io::sink()).map(drop)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn state_that_hangs_at_the_leader_is_reported_and_its_client_uses_another_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let all = join_as_voters(three_unjoined(&cluster).await).await;
    let ((_until_the_end, hangs), passes) =
        (async_channel::bounded(1), async_channel::bounded(1).1);
    let mut states = Vec::new();
    for (node, apply) in all.iter().zip([hangs, passes.clone(), passes.clone()]) {
        let sync = passes.clone();
        states.push(node.replicated_on_disk("c", Hanging { apply, sync }).await);
    }
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = cluster.authority.certificates_for(&names).identity();
    let addresses = all.iter().filter_map(TokioNode::local_addr);
    let client = Client::<TokioRuntime>::connect(&identity, addresses).await;
    let state = client.expect("connected").replicated::<Hanging>("c");
    let state = state.expect("a name");
    // Its first timeout comes between the first and the second of the other call.
    let later = async {
        TokioRuntime::default().sleep(Duration::from_secs(3)).await;
        state.apply(()).await
    };
    assert_eq!(tokio::join!(state.apply(()), later), (Ok(()), Ok(())));
    let is_reported = async |node: &TokioNode| {
        let problems = node.health_check().await.problems;
        (problems.iter()).any(|it| it.contains("`c` has been busy"))
    };
    let runtime = TokioRuntime::default();
    let reported = async {
        while !is_reported(&all[0]).await {
            runtime.sleep(Duration::from_millis(10)).await;
        }
    };
    with_timeout(&runtime, "a report", reported).await;
    assert!(!is_reported(&all[1]).await);
}

#[tokio::test]
async fn distant_client_of_a_busy_node_learns_that_its_command_had_no_effect() {
    type Distant = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let builder = cluster.node::<TokioRuntime>(1, 3).configure(|config| {
        config.control.proposals_max = 1;
        config.control.proposal_timeout = Duration::from_mins(10);
    });
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let (apply, sync) = (async_channel::bounded(1).1, async_channel::bounded(1).1);
    let _state = node.replicated_on_disk("c", Hanging { apply, sync }).await;
    // Without a quorum, this occupies the only slot indefinitely.
    assert_eq!(poll_once(node.propose(Command::Barrier)).await, None);
    let address = node.local_addr().expect("it listens");
    let _slow = Distant::slow(address, Duration::from_millis(100));
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = cluster.authority.certificates_for(&names).identity();
    let client = Client::<Distant>::connect(&identity, [address]).await;
    let state = client.expect("connected").replicated::<Hanging>("c");
    let refused = state.expect("a name").apply(()).await;
    assert_eq!(refused, Err(Refusal::Busy.into()));
}

/// A single node whose state hangs in `apply` until the sender is dropped.
async fn node_whose_state_hangs(
    cluster: &TestCluster,
) -> (
    TokioNode,
    Replicated<TokioRuntime, Hanging>,
    async_channel::Sender<()>,
) {
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let ((gate, apply), sync) = (async_channel::bounded(1), async_channel::bounded(1).1);
    let state = node.replicated_on_disk("c", Hanging { apply, sync }).await;
    let state = state.expect("it runs");
    leader(&node).await;
    {
        // A command is not proposed if its caller has gone.
        let mut applied = pin!(state.apply(()));
        assert_eq!(poll_once(&mut applied).await, None);
        for _ in 0..2 {
            let _behind_it = node.propose(Command::Barrier).await.expect("a quorum");
        }
    }
    (node, state, gate)
}

#[tokio::test]
async fn commands_stay_out_of_the_log_while_the_state_is_behind_and_follow_when_it_continues() {
    const BARRIERS: u64 = 20;
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let (node, state, gate) = node_whose_state_hangs(&cluster).await;
    let state = state.within(TIMEOUT);
    let barrier = async || {
        node.propose(Command::Barrier)
            .await
            .expect("a quorum")
            .index
            .0
    };
    let (first, mut last, mut calls) = (barrier().await, 0, Vec::new());
    for _ in 0..BARRIERS {
        let mut call = Box::pin(all_of((0..512).map(|_| state.apply(()))));
        assert_eq!(poll_once(&mut call).await, None);
        calls.push(call);
        last = barrier().await;
    }
    // Two batches, and perhaps an entry of the node itself.
    assert!(last - first - BARRIERS <= 4, "{first} to {last}");
    drop(gate);
    for call in calls {
        assert_eq!(call.await.into_iter().find_map(Result::err), None);
    }
}

#[tokio::test]
async fn numbered_commands_stay_out_of_the_log_while_the_state_is_behind() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let (node, state, gate) = node_whose_state_hangs(&cluster).await;
    let state = state.within(TIMEOUT);
    let apply = |client| state.apply_as(ClientId(client), RequestId(1), ());
    let (mut last, mut calls) = (0, Vec::new());
    for first in (0..2000).step_by(100) {
        let mut call = Box::pin(all_of((first..first + 100).map(apply)));
        assert_eq!(poll_once(&mut call).await, None);
        calls.push(call);
        last = node
            .propose(Command::Barrier)
            .await
            .expect("a quorum")
            .index
            .0;
    }
    // The first window holds 1024 short commands.
    assert!((1024..1100).contains(&last), "{last}");
    drop(gate);
    for call in calls {
        assert_eq!(call.await.into_iter().find_map(Result::err), None);
    }
}

#[tokio::test]
async fn reads_of_a_state_that_hangs_are_refused_until_it_continues() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let (_node, state, gate) = node_whose_state_hangs(&cluster).await;
    let (read, busy) = (|| state.read(|_| ()), Some(Err(Refusal::Busy.into())));
    let mut dropped = 0;
    while runtime.within(Duration::from_millis(1), read()).await != busy {
        assert!(dropped < 1 << 19, "the queue has no limit");
        for _ in 0..4096 {
            poll_once(read()).await;
            dropped += 1;
        }
    }
    drop(gate);
    // This command is behind all the reads in the queue.
    assert_eq!(state.apply(()).await, Ok(()));
    assert_eq!(read().await, Ok(()));
}

#[tokio::test]
async fn question_to_a_state_that_hangs_does_not_block_a_drain_forever() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let (node, _state, _gate) = node_whose_state_hangs(&cluster).await;
    let names = [format!("client-billing.{CLUSTER}.quorate")];
    let identity = cluster.authority.certificates_for(&names).identity();
    let client = Client::<TokioRuntime>::connect(&identity, node.local_addr()).await;
    let remote = client.expect("connected").replicated::<Hanging>("c");
    let remote = remote.expect("a name");
    let mut question = pin!(remote.ask::<(), ()>(()));
    assert_eq!(poll_once(&mut question).await, None);
    let drain = || node.drain(Duration::from_millis(20));
    let is_blocked = async {
        while !matches!(
            drain().await,
            Err(Error::NotDrained {
                unanswered: 1..,
                ..
            })
        ) {}
    };
    with_timeout(&runtime, "an open request", is_blocked).await;
    // The client may ask again after a jump of the clock.
    for _ in 0..100 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(33)).await;
        tokio::time::resume();
        if let Ok(()) | Err(Error::NotDrained { unanswered: 0, .. }) = drain().await {
            return;
        }
    }
    panic!("the request stays open");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_is_compacted_while_one_voter_hangs_in_the_sync_of_a_large_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let all = join_as_voters(three_unjoined(&cluster).await).await;
    let ((_until_the_end, hangs), passes) =
        (async_channel::bounded(1), async_channel::bounded(1).1);
    let mut states = Vec::new();
    for (node, sync) in all.iter().zip([passes.clone(), hangs, passes.clone()]) {
        let apply = passes.clone();
        let state = node.replicated_on_disk("c", Hanging { apply, sync }).await;
        states.push(state.expect("it runs").within(TIMEOUT));
    }
    let written = async {
        while all[0].get_all_metrics().node.raft.snapshots_taken < 3 {
            states[0].apply(()).await.expect("decided");
        }
    };
    with_timeout(&TokioRuntime::default(), "snapshots", written).await;
}

#[tokio::test]
async fn entry_with_thousands_of_commands_is_applied_on_another_thread() {
    #[derive(Default, Serialize, Deserialize)]
    struct Threads(BTreeSet<Option<String>>);
    impl StateMachine for Threads {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, _: Entry<()>) {
            self.0
                .insert(std::thread::current().name().map(String::from));
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Threads>("t").await.expect("it runs");
    state.apply(()).await.expect("a quorum");
    all_of((0..2000).map(|_| state.apply(()))).await;
    assert_eq!(state.read(|it| it.0.len()).await, Ok(2));
}

#[tokio::test]
async fn other_tasks_run_while_a_restarted_node_replays_its_log() {
    static TURNS: AtomicU64 = AtomicU64::new(0);
    /// How many turns another task has had at each command.
    #[derive(Default, Serialize, Deserialize)]
    struct Turns(BTreeSet<u64>);
    impl StateMachine for Turns {
        type Command = String;
        type Reply = ();

        fn apply(&mut self, _: Entry<String>) {
            self.0.insert(TURNS.load(Relaxed));
        }
    }
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Turns>("t").await.expect("it runs");
    for _ in 0..4 {
        state.apply("x".repeat(70_000)).await.expect("a quorum");
    }
    node.shutdown().await;
    tokio::spawn(async {
        loop {
            TURNS.fetch_add(1, Relaxed);
            tokio::task::yield_now().await;
        }
    });
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let state = node.replicated::<Turns>("t").await.expect("it runs");
    wait_for_status(&node, |it| (it.applied > LogIndex(4)).then_some(())).await;
    assert_eq!(state.read(|it| it.0.len() > 1).await, Ok(true));
}

#[tokio::test]
async fn node_that_has_left_refuses_commands_and_reads_until_it_joins_again() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let [one, two, _] = three_unjoined(&cluster).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds.clone()).await.expect("it joins");
    let _at_leader = one.replicated::<Counter>("counter").await.expect("it runs");
    let state = two.replicated::<Counter>("counter").await.expect("it runs");
    let state = state.within(Duration::MAX);
    assert_eq!(state.apply(1).await, Ok(1));
    two.leave().await.expect("it leaves");
    let calls = async { tokio::join!(state.apply(1), state.read(|_| ())) };
    let (applied, read) = with_timeout(&runtime, "the answers", calls).await;
    let added = two.add_node(NodeId(1), seeds[0]).await;
    let drained = two.drain(TIMEOUT).await;
    let left = Error::Refused(Refusal::Left);
    for error in [applied.err(), read.err(), added.err(), drained.err()] {
        assert_eq!(error.as_ref(), Some(&left));
    }
    assert!(!left.may_have_happened());
    let mut request = quorate_runtime::Request::to_role(RoleName::new("free").expect("a name"));
    request.timeout = Duration::MAX;
    let routed = with_timeout(&runtime, "the request", two.request_to(&request, "?")).await;
    assert!(routed.is_err_and(|it| !it.may_have_happened()));
    let problems = two.health_check().await.problems;
    assert_matches!(&problems[..], [it] if it.contains("has left"));

    two.join_cluster(seeds).await.expect("it joins");
    assert_eq!(
        with_timeout(&runtime, "a reply", state.apply(1)).await,
        Ok(2)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_finishes_the_commands_under_way_and_refuses_later_ones() {
    for leads in [true, false] {
        let directory = tempfile::tempdir().expect("a directory");
        let cluster = TestCluster::new(directory.path()).with_stable_leader();
        let (runtime, one) = (TokioRuntime::default(), node(&cluster, 1, &[]).await);
        let seed = [one.0.local_addr().expect("it listens")];
        let (two, three) = tokio::join!(node(&cluster, 2, &seed), node(&cluster, 3, &seed));
        let first_leader = leader::<TokioRuntime>(&one.0).await;
        let mut all = [one, two, three];
        all.sort_by_key(|(manager, _)| (manager.me().node == first_leader) != leads);
        let [(leaver, catalog), (_, other), _] = &all;
        let mut callers = tokio::task::JoinSet::new();
        for caller in 0..8 {
            let catalog = catalog.clone();
            callers.spawn(async move {
                let mut done = 0;
                loop {
                    match catalog.apply(create(format!("{caller} {done}"))).await {
                        Ok(_) => done += 1,
                        Err(error) => return (done, error),
                    }
                }
            });
        }
        apply(catalog, create("first"))
            .await
            .expect("a quorum")
            .expect("new");
        assert_eq!(leaver.leave().await, Ok(()));
        let mut tables = 1;
        for (done, error) in with_timeout(&runtime, "the callers", callers.join_all()).await {
            assert_eq!(error, Error::Refused(Refusal::Left));
            tables += done;
        }
        assert_eq!(latest(other).await.tables.len(), tables);
    }
}

#[tokio::test]
async fn calls_without_a_timeout_end_on_a_removed_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let [one, two, _] = three_unjoined(&cluster).await;
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    let state = two.replicated::<Counter>("counter").await.expect("it runs");
    let state = state.within(Duration::MAX);
    leader(&two).await;
    two.remove_node(NodeId(2)).await.expect("a quorum");
    let calls = async { tokio::join!(state.apply(1), state.read(|_| ())) };
    let (applied, read) = with_timeout(&runtime, "the answers", calls).await;
    assert!(applied.is_err_and(|it| it.may_have_happened()));
    assert!(read.is_err_and(|it| !it.may_have_happened()));
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_has_left_waits_neither_for_entries_nor_for_former_members() {
    let directory = tempfile::tempdir().expect("a directory");
    let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
    let one = cluster.started::<TokioRuntime>(1, 1).await;
    let builder = cluster.node::<TokioRuntime>(2, 1);
    let builder = builder.configure(|config| config.control.proposal_timeout = 2 * TIMEOUT);
    let two = builder.build().await.expect("a node");
    two.start().await.expect("it starts");
    let seeds = Vec::from_iter(one.local_addr());
    two.join_cluster(seeds).await.expect("it joins");
    let (_at_leader, state) = (open_large(&one).await, open_large(&two).await);
    assert_eq!(state.apply(()).await, Ok(1));
    two.leave().await.expect("it leaves");
    let ended = with_timeout(&runtime, "the answer", two.end_drain()).await;
    assert_eq!(ended, Ok(()));
    one.shutdown().await;
    let again = with_timeout(&runtime, "the second leave", two.leave()).await;
    assert_eq!(again, Ok(()));
}

#[test]
fn state_keeps_applying_after_the_runtime_that_opened_it_ends() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
    let node = runtime().block_on(cluster.node::<TokioRuntime>(1, 1).build());
    let (node, lasting) = (node.expect("a node"), runtime());
    lasting.block_on(node.start()).expect("it starts");
    lasting.block_on(leader(&node));
    let state = runtime().block_on(node.replicated::<Tally<u8>>("c"));
    let applied = lasting.block_on(state.expect("it runs").apply(7));
    assert_eq!(applied.err(), None);
}

#[test]
fn remote_state_works_from_successive_runtimes() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let runtime = || tokio::runtime::Runtime::new().expect("a runtime");
    let lasting = runtime();
    let node = lasting.block_on(cluster.started::<TokioRuntime>(1, 1));
    let _state = lasting.block_on(node.replicated::<Tally<u8>>("c"));
    let remote = runtime().block_on(remote::<_, Tally<u8>>(&cluster, &node));
    assert_eq!(runtime().block_on(remote.apply(7)).err(), None);
    // Each of these runtimes ends with the task that was to send the command.
    for _ in 0..3 {
        let mut brief = tokio::runtime::Builder::new_current_thread();
        let brief = brief.enable_all().build().expect("a runtime");
        assert_eq!(brief.block_on(poll_once(remote.apply(7))), None);
    }
    assert_eq!(runtime().block_on(remote.apply(7)).err(), None);
}

#[tokio::test]
async fn panic_while_a_state_on_disk_is_opened_is_not_blamed_on_the_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let node = TestCluster::new(directory.path())
        .started::<TokioRuntime>(1, 1)
        .await;
    let (begun, gate) = async_channel::unbounded();
    let state = Gated {
        begun,
        gate,
        count: u64::MAX,
        commits: async_channel::unbounded().0,
    };
    let error = node.replicated_on_disk("gated", state).await.err();
    assert_matches!(error, Some(Error::StateHalted { .. }));
    node.shutdown().await;
}

#[tokio::test]
async fn shutdown_drops_a_state_on_disk_that_the_host_does_not_hold() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let (begun, has_begun) = async_channel::unbounded();
    let (open, gate) = async_channel::bounded(1);
    let (commits, committed) = async_channel::unbounded();
    let gated = Gated {
        begun,
        gate,
        count: 0,
        commits,
    };
    let state = node.replicated_on_disk("gated", gated).await;
    let state = state.expect("it runs");
    leader(&node).await;
    let own = state.clone();
    state.answer(move |_, (): ()| drop(own.clone()));
    let mut applied = Box::pin(async move { state.apply(()).await });
    assert_eq!(poll_once(&mut applied).await, None);
    let begun = with_timeout(&TokioRuntime::default(), "the command", has_begun.recv()).await;
    begun.expect("the state lives");
    drop(applied);
    let slow_command = async {
        while node.status().await.is_ok() {}
        // The command takes longer than the node waits for its other tasks.
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3)).await;
        drop(open);
    };
    tokio::join!(node.shutdown(), slow_command);
    assert!(committed.is_closed(), "the state is still open");
}

/// A fetched state may include these commands, but would have only the reply to the last one.
#[tokio::test(flavor = "multi_thread")]
async fn commands_stay_out_of_the_log_while_their_node_fetches_the_state() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let ([one, _two, three], count) = voters_with_a_fetch(&cluster).await;
    let state = three.state.within(TIMEOUT);
    let mut applied = Box::pin(state.apply(()));
    assert_eq!(poll_once(&mut applied).await, None);
    // Had the command been proposed, it would be committed before the second barrier.
    for _ in 0..2 {
        let later = three.manager.propose(Command::Barrier).await;
        assert!(later.is_ok(), "{later:?}");
    }
    assert_eq!(one.count().await, count);
    three.gate.close();
    assert_eq!(applied.await, Ok(count + 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn leave_with_a_state_on_disk_fails_soon_without_a_quorum() {
    let directory = tempfile::tempdir().expect("a directory");
    let all = three_unjoined(&TestCluster::new(directory.path())).await;
    for node in &all {
        let seeds = Vec::from_iter(all[0].local_addr());
        node.join_cluster(seeds).await.expect("it joins");
        open_large(node).await.apply(()).await.expect("decided");
    }
    quorate_tests::cluster::members(&all[1], 3).await;
    let mut events = all[1].subscribe_to_events();
    all[0].shutdown().await;
    let dies = |event| matches!(event, ClusterEvent::Died { .. }).then_some(());
    quorate_tests::cluster::event::<TokioRuntime, _>(&mut events, "its death", dies).await;
    let left = with_timeout(&TokioRuntime::default(), "the leave", all[1].leave()).await;
    assert_matches!(left, Err(Error::Refused(Refusal::StateMissing { .. })));
}

#[tokio::test(flavor = "multi_thread")]
async fn client_learns_why_a_state_has_halted_on_all_nodes() {
    let directory = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::new(directory.path());
    let node = cluster.started::<TokioRuntime>(1, 1).await;
    let _catalog = node.replicated::<Catalog>("c").await.expect("it runs");
    let remote = remote::<_, Catalog>(&cluster, &node).await;
    let error = remote.apply(Ddl::Fail).await.expect_err("it panics");
    assert_matches!(error, Error::StateHalted { .. });
    assert!(error.may_have_happened());
}

#[test]
fn questions_to_states_on_disk_leave_a_blocking_thread_for_the_log() {
    block_questions(1, 16);
    block_questions(9, 128);
}

/// Asks 30 questions of each state, which block. Only `answered` of them may get a thread.
fn block_questions(states: usize, answered: usize) {
    let mut process = tokio::runtime::Builder::new_current_thread();
    let process = process
        .enable_all()
        .max_blocking_threads(answered + 4)
        .build();
    process.expect("a runtime").block_on(async {
        let directory = tempfile::tempdir().expect("a directory");
        let (runtime, cluster) = (TokioRuntime::default(), TestCluster::new(directory.path()));
        let node = cluster.started::<TokioRuntime>(1, 1).await;
        leader(&node).await;
        let ((begun, has_begun), (open, gate)) =
            (async_channel::unbounded(), async_channel::bounded(1));
        let names = Vec::from_iter((0..states).map(|it| format!("shard-{it}")));
        for name in &names {
            let state = KeptApart::new(0, begun.clone(), gate.clone());
            let state = node.replicated_on_disk(name, state).await.expect("it runs");
            state.answer(|state, (): ()| state.wait_at_gate());
        }
        let client = [format!("client-billing.{CLUSTER}.quorate")];
        let identity = cluster.authority.certificates_for(&client).identity();
        let mut remotes = Vec::new();
        for _ in 0..30 {
            let client = Client::<TokioRuntime>::connect(&identity, node.local_addr()).await;
            let client = client.expect("connected");
            let remote = |name: &String| client.replicated::<KeptApart>(name).expect("a name");
            remotes.extend(names.iter().map(remote));
        }
        let asked = all_of(remotes.iter().map(|it| it.ask::<(), ()>(())));
        let commit = async move {
            for _ in 0..answered {
                has_begun.recv().await.expect("a question");
            }
            for _ in 0..10 {
                let barrier = with_timeout(&runtime, "a commit", node.propose(Command::Barrier));
                assert!(barrier.await.is_ok(), "the log is written");
            }
            drop(open);
            (node, has_begun)
        };
        let (answers, _running) = futures_lite::future::zip(asked, commit).await;
        assert_eq!(answers, vec![Ok(()); 30 * states]);
    });
}
