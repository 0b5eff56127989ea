//! Transactions over real nodes whose hosts are banks: each transfer is atomic, whichever node
//! dies.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use futures_lite::future::poll_once;
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    Abort, Candidate, ClusterNetworkManager, LinkState, NodeId, Participant, Payload, Placement,
    Refusal, Request, Restart, RestartMethod, TransactionId, TransactionOutcome, Vote,
};
use quorate_tests::bank::Bank;
use quorate_tests::broken_link::BrokenLink;
use quorate_tests::cluster::{
    POLL_INTERVAL, TIMEOUT, TestCluster, leader, members, wait_for_status, with_timeout,
};
use quorate_tokio::TokioRuntime;

use crate::links::link;

on_both_runtimes!(
    start_without_the_participant_confirms_no_commit,
    transfer_is_atomic,
    live_witness_refuses_a_transaction_and_is_not_reported_dead,
    coordinator_commits_after_it_was_removed_and_added_again,
    transaction_of_a_coordinator_that_stops_is_resolved_by_the_others,
    restarted_participant_learns_from_the_log_how_its_transaction_ended,
    failed_abort_after_a_panic_in_prepare_is_repeated,
    lone_participant_that_panics_and_cannot_abort_still_refuses,
    prepare_that_outlasts_the_node_is_aborted,
    participant_finishes_what_it_has_prepared_before_it_leaves,
    node_that_gets_an_exclusive_role_while_it_leaves_drains,
    drain_waits_for_a_prepared_transaction,
    rolling_restart_waits_for_a_transaction_but_not_until_its_timeout,
);

type Node<S> = ClusterNetworkManager<S>;

/// n1 and n3 are both connected to n2, but no node can dial them. So n2 cannot relay for them.
#[tokio::test]
async fn live_node_without_a_route_gets_no_requests_and_no_locks_wait_for_it() {
    type S = BrokenLink<TokioRuntime>;
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let banks = [1, 2, 3].map(|node| Bank::open(&test_cluster.home(node)));
    let first = node_of::<S>(&test_cluster, 1, &banks[0]).await;
    let third = node_of::<S>(&test_cluster, 3, &banks[2]).await;
    let _cuts = [&first, &third].map(|it| S::cut(it.local_addr().expect("it listens")));
    let second = node_of::<S>(&test_cluster, 2, &banks[1]).await;
    for end in [&first, &third] {
        let joined = end.join_cluster(Vec::from_iter(second.local_addr())).await;
        joined.expect("a member answered");
    }
    link(&first, 3, |it| it.state == LinkState::Bad).await;
    let mut routes = (0..100).map(|_| first.route(&Request::default()).expect("two are fit"));
    assert!(routes.all(|node| node != NodeId(3)));
    banks[1].deposit("bob", 1);
    let why = Abort::Unreachable { node: NodeId(3) };
    let ended = transact(&first, &[(2, "bob -1"), (3, "carol 1")]).await;
    assert_eq!(ended, TransactionOutcome::Aborted { why });
    assert_eq!(banks[1].open_transactions(), 0);
    let why = Abort::Gone { node: NodeId(9) };
    let ended = transact(&first, &[(2, "bob -1"), (9, "ida 1")]).await;
    assert_eq!(ended, TransactionOutcome::Aborted { why });
    assert_eq!(first.get_all_metrics().transactions_aborted, 2);
}

async fn started<S: Runtime>(
    test_cluster: &TestCluster,
    node: u64,
    bank: &Bank,
    seed: &Node<S>,
) -> Node<S> {
    let manager = node_of(test_cluster, node, bank).await;
    let seeds = vec![seed.local_addr().expect("it listens")];
    let joined = with_timeout(&S::default(), "join", manager.join_cluster(seeds)).await;
    joined.expect("a member answered");
    manager
}

async fn node_of<S: Runtime>(test_cluster: &TestCluster, node: u64, bank: &Bank) -> Node<S> {
    let builder = test_cluster.node::<S>(node, 3).participant(bank.clone());
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    manager
}

async fn three<S: Runtime>(test_cluster: &TestCluster, banks: &[Bank; 3]) -> [Node<S>; 3] {
    let first = node_of(test_cluster, 1, &banks[0]).await;
    let second = started(test_cluster, 2, &banks[1], &first).await;
    let third = started(test_cluster, 3, &banks[2], &first).await;
    let all = [first, second, third];
    for manager in &all {
        members(manager, 3).await;
        leader(manager).await;
    }
    all
}

async fn transact<S: Runtime>(by: &Node<S>, operations: &[(u64, &str)]) -> TransactionOutcome {
    let operations = operations.iter().map(|(node, what)| (NodeId(*node), *what));
    let operations: Vec<(NodeId, &str)> = operations.collect();
    let ended = with_timeout(&S::default(), "a transaction", by.transact(operations)).await;
    ended.expect("its end is known")
}

async fn transfer_is_atomic<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let banks = [1, 2, 3].map(|node| Bank::open(&test_cluster.home(node)));
    banks[0].deposit("alice", 10);
    let all = three::<S>(&test_cluster, &banks).await;
    let committed = TransactionOutcome::Committed;
    let pay = [(1, "alice -7"), (2, "bob 7")];
    assert_eq!(transact(&all[2], &pay).await, committed);
    // An account stays locked until its node learns the outcome.
    for bank in &banks[..2] {
        with_timeout(&S::default(), "the end", bank.prepared(0)).await;
    }
    let why = Abort::Refused {
        by: NodeId(1),
        why: "alice has only 3".into(),
    };
    assert_eq!(
        transact(&all[2], &pay).await,
        TransactionOutcome::Aborted { why }
    );
    assert_eq!(
        transact(&all[0], &[(1, "alice -1"), (1, "carol 1")]).await,
        committed
    );
    // The aborted transaction may still lock `bob`.
    assert_eq!(
        transact(&all[0], &[(1, "alice 0"), (2, "dave 0")]).await,
        committed
    );
    let why = Abort::Gone { node: NodeId(9) };
    let nowhere = transact(&all[0], &[(1, "alice -1"), (9, "bob 1")]).await;
    assert_eq!(nowhere, TransactionOutcome::Aborted { why });
    let why = Abort::Refused {
        by: NodeId(1),
        why: "its host panicked".into(),
    };
    let broken = transact(&all[0], &[(1, "mallory 1"), (2, "dave 1")]).await;
    assert_eq!(broken, TransactionOutcome::Aborted { why });
    // The messages of the commit protocol do not reach the hosts' inboxes.
    for (manager, bank) in all.iter().zip(&banks) {
        with_timeout(&S::default(), "the end everywhere", bank.prepared(0)).await;
        assert!(manager.messages().try_next().is_none());
    }
    let balances = [("alice", 0), ("bob", 1), ("carol", 0), ("dave", 1)];
    let balances = balances.map(|(account, bank): (_, usize)| banks[bank].balance(account));
    assert_eq!(balances, [2, 7, 1, 0]);
    for manager in all {
        manager.shutdown().await;
    }
}

async fn live_witness_refuses_a_transaction_and_is_not_reported_dead<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let banks = [1, 2, 3].map(|node| Bank::open(&test_cluster.home(node)));
    let all = three::<S>(&test_cluster, &banks).await;
    let witness = test_cluster.node::<S>(4, 3).witness().build().await;
    let witness = witness.expect("a node");
    witness.start().await.expect("it starts");
    let seeds = vec![all[0].local_addr().expect("it listens")];
    let joined = with_timeout(&S::default(), "join", witness.join_cluster(seeds)).await;
    joined.expect("a member answered");
    members(&all[0], 4).await;
    let why = Abort::Refused {
        by: NodeId(4),
        why: "its host takes part in no transactions: see Builder::participant".into(),
    };
    let outcome = transact(&all[0], &[(4, "bob 1")]).await;
    assert_eq!(outcome, TransactionOutcome::Aborted { why });
    for manager in all.into_iter().chain([witness]) {
        manager.shutdown().await;
    }
}

/// Bob has 10 at the second bank. The third one prepares only when the test sends a token.
fn gated_banks(test_cluster: &TestCluster) -> ([Bank; 3], async_channel::Sender<()>) {
    let (open, gate) = async_channel::bounded(1);
    let banks = [
        Bank::open(&test_cluster.home(1)),
        Bank::open(&test_cluster.home(2)),
        Bank::gated(&test_cluster.home(3), Some(gate)),
    ];
    banks[1].deposit("bob", 10);
    (banks, open)
}

async fn transaction_of_a_coordinator_that_stops_is_resolved_by_the_others<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (banks, open) = gated_banks(&test_cluster);
    let all = three::<S>(&test_cluster, &banks).await;
    let coordinator = all[0].clone();
    let pay = [(NodeId(2), "bob -7"), (NodeId(3), "carol 7")];
    let begun = async move { coordinator.transact(pay).await };
    // One participant has voted yes, and the other one has not answered.
    let stopped = async {
        with_timeout(&S::default(), "the first yes", banks[1].prepared(1)).await;
        all[0].shutdown().await;
    };
    let (ended, ()) = futures_lite::future::zip(begun, stopped).await;
    assert!(ended.is_err(), "{ended:?}");
    open.send(()).await.expect("it waits");
    with_timeout(&S::default(), "the second yes", banks[2].voted_yes(1)).await;
    for bank in &banks[1..] {
        with_timeout(&S::default(), "it is resolved", bank.prepared(0)).await;
    }
    assert_eq!(
        (banks[1].balance("bob"), banks[2].balance("carol")),
        (10, 0)
    );
    for manager in &all[1..] {
        manager.shutdown().await;
    }
}

async fn restarted_participant_learns_from_the_log_how_its_transaction_ended<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let banks = [1, 2, 3].map(|node| Bank::open(&test_cluster.home(node)));
    banks[0].deposit("alice", 10);
    let all = three::<S>(&test_cluster, &banks).await;
    let pay = [(1, "alice -7"), (2, "bob 7")];
    assert_eq!(transact(&all[2], &pay).await, TransactionOutcome::Committed);
    with_timeout(&S::default(), "the end", banks[1].prepared(0)).await;
    all[1].shutdown().await;
    // Rewinds the second bank's file to before it learned the outcome. The transaction's epoch is
    // not known here, so the file lists one in-doubt transaction for each of 99 epochs.
    let file = test_cluster.home(2).join("bank.txt");
    let text = std::fs::read_to_string(&file).expect("it is there");
    assert_eq!(text, "account bob 7\n");
    let mut epochs = (1..100).map(|epoch| format!("e{epoch}-0 bob 7\n"));
    let in_doubt: String = epochs.by_ref().collect();
    std::fs::write(&file, in_doubt).expect("written");
    let bank = Bank::open(&test_cluster.home(2));
    let again = started(&test_cluster, 2, &bank, &all[0]).await;
    // The log knows one of these epochs. The other 98 transactions stay in doubt, not aborted.
    with_timeout(
        &S::default(),
        "the known transaction is resolved",
        bank.prepared(98),
    )
    .await;
    assert_eq!(bank.balance("bob"), 7);
    let metrics = again.get_all_metrics();
    assert_eq!(metrics.transactions_recovered, 1);
    assert!(metrics.oldest_in_doubt.is_some());
    let of_coordinator = |name| all[2].get_all_metrics().get(name);
    assert_eq!(of_coordinator("transactions_committed"), Some(1));
    assert_eq!(of_coordinator("transactions_aborted"), Some(0));
    for manager in [&all[0], &again, &all[2]] {
        manager.shutdown().await;
    }
}

/// A bank whose `abort` fails a number of times.
struct Failing {
    bank: Bank,
    failures: Arc<AtomicU32>,
}

impl Participant for Failing {
    async fn prepare(&self, transaction: TransactionId, operations: Vec<Payload>) -> Vote {
        self.bank.prepare(transaction, operations).await
    }

    async fn commit(&self, transaction: TransactionId) -> Result<(), String> {
        self.bank.commit(transaction).await
    }

    async fn abort(&self, transaction: TransactionId) -> Result<(), String> {
        let fail = |left: u32| left.checked_sub(1);
        match (self.failures).try_update(Ordering::Relaxed, Ordering::Relaxed, fail) {
            Ok(_) => Err("the disk is busy".into()),
            Err(_) => self.bank.abort(transaction).await,
        }
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        self.bank.in_doubt().await
    }
}

async fn alone<S: Runtime>(test_cluster: &TestCluster, host: impl Participant) -> Node<S> {
    let builder = test_cluster.node::<S>(1, 1).participant(host);
    let manager = builder.build().await.expect("a node");
    manager.start().await.expect("it starts");
    members(&manager, 1).await;
    leader(&manager).await;
    manager
}

async fn failed_abort_after_a_panic_in_prepare_is_repeated<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let bank = Bank::open(&test_cluster.home(1));
    let host = Failing {
        bank: bank.clone(),
        failures: Arc::new(AtomicU32::new(1)),
    };
    let manager = alone::<S>(&test_cluster, host).await;
    let why = Abort::Refused {
        by: NodeId(1),
        why: "its host panicked".into(),
    };
    let broken = transact(&manager, &[(1, "mallory 1")]).await;
    assert_eq!(broken, TransactionOutcome::Aborted { why });
    assert_eq!(bank.open_transactions(), 0);
    manager.shutdown().await;
}

async fn lone_participant_that_panics_and_cannot_abort_still_refuses<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let bank = Bank::open(&test_cluster.home(1));
    let failures = Arc::new(AtomicU32::new(u32::MAX));
    let host = Failing {
        bank: bank.clone(),
        failures: failures.clone(),
    };
    let manager = alone::<S>(&test_cluster, host).await;
    let broken = transact(&manager, &[(1, "mallory 1")]).await;
    assert_matches!(broken, TransactionOutcome::Aborted { .. });
    assert_eq!(bank.open_transactions(), 1);
    failures.store(0, Ordering::Relaxed);
    with_timeout(&S::default(), "the abort", bank.prepared(0)).await;
    manager.shutdown().await;
}

/// A host that reports its calls, and prepares when the test lets it.
struct Reporting {
    calls: Sender<&'static str>,
    gate: Receiver<()>,
}

impl Participant for Reporting {
    async fn prepare(&self, _: TransactionId, _: Vec<Payload>) -> Vote {
        self.calls.send("prepare").await.expect("the test listens");
        self.gate.recv().await.expect("the test opens it");
        Vote::Yes
    }

    async fn commit(&self, _: TransactionId) -> Result<(), String> {
        self.calls.send("commit").await.map_err(|it| it.to_string())
    }

    async fn abort(&self, _: TransactionId) -> Result<(), String> {
        self.calls.send("abort").await.map_err(|it| it.to_string())
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        Vec::new()
    }
}

async fn prepare_that_outlasts_the_node_is_aborted<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (calls, called) = async_channel::unbounded();
    let (open, gate) = async_channel::bounded(1);
    let manager = alone::<S>(&test_cluster, Reporting { calls, gate }).await;
    let stopped = async {
        let call = with_timeout(&S::default(), "prepare", called.recv()).await;
        assert_eq!(call, Ok("prepare"));
        manager.shutdown().await;
    };
    let begun = manager.transact([(NodeId(1), "alice 1")]);
    let (ended, ()) = futures_lite::future::zip(begun, stopped).await;
    assert!(ended.is_err(), "{ended:?}");
    open.send(()).await.expect("it waits");
    let call = with_timeout(&S::default(), "abort", called.recv()).await;
    assert_eq!(call, Ok("abort"));
    // The participant is dropped although a node handle remains, as if it held one itself.
    let call = with_timeout(&S::default(), "the participant's drop", called.recv()).await;
    assert!(call.is_err(), "{call:?}");
}

async fn participant_finishes_what_it_has_prepared_before_it_leaves<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (banks, open) = gated_banks(&test_cluster);
    let (runtime, all) = (S::default(), three::<S>(&test_cluster, &banks).await);
    let left = async {
        let voted = async {
            while all[1].get_all_metrics().oldest_in_doubt.is_none() {
                futures_lite::future::yield_now().await;
            }
        };
        with_timeout(&runtime, "the first yes", voted).await;
        let early = runtime.within(Duration::from_secs(2), all[1].leave());
        assert_eq!(early.await, None);
        open.send(()).await.expect("it waits");
        all[1].leave().await.expect("it has left");
        assert_eq!(banks[1].balance("bob"), 3);
    };
    let paid = transact(&all[0], &[(2, "bob -7"), (3, "carol 7")]);
    let (ended, ()) = futures_lite::future::zip(paid, left).await;
    assert_eq!(ended, TransactionOutcome::Committed);
    let late = all[1].transact([(NodeId(1), "alice -1"), (NodeId(3), "carol 1")]);
    assert_eq!(late.await, Err(Refusal::Left.into()));
    for manager in &all {
        manager.shutdown().await;
    }
}

async fn node_that_gets_an_exclusive_role_while_it_leaves_drains<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (banks, open) = gated_banks(&test_cluster);
    let (runtime, all) = (S::default(), three::<S>(&test_cluster, &banks).await);
    // Only n2 wants the role, and every possible leader knows that.
    for (node, priority) in all.iter().zip([0, 1, 0]) {
        let (role, position) = (node.role("writer"), 0);
        let reported = role.report(Candidate { position, priority }).await;
        reported.expect("it runs");
    }
    for node in &all {
        let mut events = node.subscribe_to_events();
        while node.state("role/").await.expect("it runs").len() < 3 {
            let _anything = runtime.within(POLL_INTERVAL, events.next()).await;
        }
    }
    let left = async {
        wait_for_status(&all[1], |_| all[1].get_all_metrics().oldest_in_doubt).await;
        let mut leave = std::pin::pin!(all[1].leave());
        assert!(poll_once(&mut leave).await.is_none());
        let role = all[1].role("writer");
        let created = role.create_with(Placement::Voter, |it| it.exclusive = true);
        created.await.expect("a quorum decides");
        let held = with_timeout(&runtime, "the role", role.acquired()).await;
        let held = held.expect("no other node is fit");
        open.send(()).await.expect("it waits");
        let release = async {
            held.lost().await;
            assert!(all[1].is_draining());
            held.release().await.expect("a quorum decides");
        };
        assert_eq!(futures_lite::future::zip(leave, release).await.0, Ok(()));
    };
    let paid = transact(&all[0], &[(2, "bob -7"), (3, "carol 7")]);
    let (ended, ()) = futures_lite::future::zip(paid, left).await;
    assert_eq!(ended, TransactionOutcome::Committed);
}

async fn drain_waits_for_a_prepared_transaction<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (banks, open) = gated_banks(&test_cluster);
    let (runtime, all) = (S::default(), three::<S>(&test_cluster, &banks).await);
    let drained = async {
        wait_for_status(&all[1], |_| all[1].get_all_metrics().oldest_in_doubt).await;
        let early = runtime.within(Duration::from_secs(2), all[1].drain(TIMEOUT));
        assert_eq!(early.await, None);
        // A transaction that does not end in time does not fail the drain.
        assert_eq!(all[1].drain(Duration::from_secs(2)).await, Ok(()));
        open.send(()).await.expect("it waits");
        assert_eq!(all[1].drain(TIMEOUT).await, Ok(()));
        assert_eq!(banks[1].balance("bob"), 3);
    };
    let paid = transact(&all[0], &[(2, "bob -7"), (3, "carol 7")]);
    let (ended, ()) = futures_lite::future::zip(paid, drained).await;
    assert_eq!(ended, TransactionOutcome::Committed);
}

async fn rolling_restart_waits_for_a_transaction_but_not_until_its_timeout<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let banks = [1, 2, 3].map(|node| Bank::open(&test_cluster.home(node)));
    let (runtime, all) = (S::default(), three::<S>(&test_cluster, &banks).await);
    let (calls, called) = async_channel::unbounded();
    let (open, gate) = async_channel::bounded(1);
    let (turns, turn) = async_channel::bounded(1);
    let hook = move || turns.try_send(()).expect("one turn");
    let builder = test_cluster.node::<S>(4, 3);
    let builder = builder.participant(Reporting { calls, gate });
    let builder = builder.configure(|config| config.membership.leave_timeout = 2 * TIMEOUT);
    let builder = builder.restart_by(RestartMethod::Hook(Arc::new(hook)));
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    let seeds = Vec::from_iter(all[0].local_addr());
    node.join_cluster(seeds).await.expect("it joins");
    for manager in all.iter().chain([&node]) {
        members(manager, 4).await;
    }
    let restarted = async {
        let restart = Restart {
            nodes: Some(vec![NodeId(4)]),
            timeout: Duration::from_secs(16),
            ..Restart::default()
        };
        let call = with_timeout(&runtime, "the prepare of n4", called.recv()).await;
        assert_eq!(call, Ok("prepare"));
        all[0].rolling_restart(restart).await.expect("a quorum");
        let early = runtime.within(Duration::from_secs(2), turn.recv());
        assert_eq!(early.await, None);
        assert_eq!(
            with_timeout(&runtime, "the turn", turn.recv()).await,
            Ok(())
        );
    };
    let paid = async {
        let _outcome = transact(&all[0], &[(2, "bob 7"), (4, "carol 7")]).await;
        std::future::pending().await
    };
    futures_lite::future::or(paid, restarted).await;
    open.send(()).await.expect("it waits");
}

async fn start_without_the_participant_confirms_no_commit<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (banks, open) = gated_banks(&test_cluster);
    let (runtime, all) = (S::default(), three::<S>(&test_cluster, &banks).await);
    let stopped = async {
        with_timeout(&runtime, "the first yes", banks[1].prepared(1)).await;
        // The first yes vote arrives before the vote on this transaction.
        let ended = transact(&all[0], &[(1, "alice 1"), (2, "dave 1")]).await;
        assert_eq!(ended, TransactionOutcome::Committed);
        all[1].shutdown().await;
        open.send(()).await.expect("it waits");
    };
    let paid = transact(&all[0], &[(2, "bob -7"), (3, "carol 7")]);
    let (ended, ()) = futures_lite::future::zip(paid, stopped).await;
    assert_eq!(ended, TransactionOutcome::Committed);

    let without = test_cluster.started::<S>(2, 3).await;
    let is_told = |_: &_| (without.get_all_metrics().messages_received > 0).then_some(());
    wait_for_status(&without, is_told).await;
    // Enough for the coordinator to settle what is confirmed.
    for _ in 0..40 {
        let ended = transact(&all[0], &[(1, "alice 1")]).await;
        assert_eq!(ended, TransactionOutcome::Committed);
    }
    without.shutdown().await;
    let _again = started(&test_cluster, 2, &banks[1], &all[0]).await;
    with_timeout(&runtime, "the commit", banks[1].prepared(0)).await;
    assert_eq!(banks[1].balance("bob"), 3);
}

async fn coordinator_commits_after_it_was_removed_and_added_again<S: Runtime>() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let banks = [1, 2, 3].map(|node| Bank::open(&test_cluster.home(node)));
    let all = three::<S>(&test_cluster, &banks).await;
    let (node, committed) = (&all[2], TransactionOutcome::Committed);
    assert_eq!(
        transact(node, &[(1, "alice 1"), (2, "bob 1")]).await,
        committed
    );
    // During a pause it keeps its vote, and so its connections.
    let paused = all[0].pause_placement(Duration::from_mins(10));
    paused.await.expect("a quorum");
    all[0].remove_node(NodeId(3)).await.expect("a quorum");
    let address = node.local_addr().expect("it listens");
    all[0].add_node(NodeId(3), address).await.expect("a quorum");
    let added = all[0].status().await.expect("it runs").applied;
    wait_for_status(node, |it| (it.applied >= added).then_some(())).await;
    assert_eq!(
        transact(node, &[(1, "carol 1"), (2, "dave 1")]).await,
        committed
    );
}

#[tokio::test]
async fn transaction_that_cannot_begin_neither_spins_nor_hangs() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let (banks, _gate) = gated_banks(&test_cluster);
    let all = three::<TokioRuntime>(&test_cluster, &banks).await;
    let with_unknown_node = all[0].transact([(NodeId(9), "alice 1")]);
    assert_eq!(poll_once(with_unknown_node).await, None, "it yields first");

    let bank = Bank::open(&test_cluster.home(4));
    let removed = started(&test_cluster, 4, &bank, &all[0]).await;
    members(&removed, 4).await;
    all[0].remove_node(NodeId(4)).await.expect("a quorum");
    let ended = removed.transact([(NodeId(4), "alice 1")]);
    let ended = with_timeout(&TokioRuntime::default(), "an answer", ended).await;
    assert_eq!(ended, Err(Refusal::Unknown.into()));
}

#[tokio::test]
async fn unread_messages_do_not_block_a_long_transaction() {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let start = async |node| {
        let builder = test_cluster.node::<TokioRuntime>(node, 1).configure(|it| {
            (it.transport.credit_bytes, it.transport.streams_max) = (64 * 1024, 4);
        });
        let manager = builder
            .participant(Bank::open(directory.path()))
            .build()
            .await;
        let manager = manager.expect("a node");
        manager.start().await.expect("it starts");
        manager
    };
    let deaf = start(1).await;
    let address = deaf.local_addr().expect("it listens");
    // Each boot of the sender gets new windows, until the quota of its certificate is used up.
    for _ in 0..20 {
        let sender = start(2).await;
        sender.join_cluster(vec![address]).await.expect("it joins");
        let (bodies, mut is_over_quota) = (vec![vec![0; 8192]; 7], false);
        for class in quorate_runtime::MessagePriority::ALL {
            let sent = sender.send_messages(NodeId(1), address, &bodies, class);
            is_over_quota |= sent.await.is_err();
        }
        if is_over_quota {
            let outcome = transact(&sender, &[(1, &"x".repeat(200 * 1024))]).await;
            let has_voted = matches!(
                outcome,
                TransactionOutcome::Aborted {
                    why: Abort::Refused { .. }
                }
            );
            return assert!(has_voted, "{outcome:?}");
        }
        sender.shutdown().await;
    }
    panic!("the quota has no end");
}
