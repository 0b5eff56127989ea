//! Two processes exchange messages over a connection that breaks in the middle of them.
//!
//! The same exchange must fail with mutants of the connection machine.
//! The simulator catches these mutants too, which shows that it runs the machine that hosts run.
//!
//! A mutant is active in one thread, so each process runs its node on a single thread.

use std::env;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use quorate_core::mutant::{Mutant, activate};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{MessagePriority, NodeId};
use quorate_tests::cluster::{CLUSTER, TIMEOUT, TestCluster, abort_on_library_panic};
use quorate_tests::proxy::Proxy;
use quorate_tokio::{ClusterNetworkManager, TokioRuntime};

/// The receiving process runs the first test, with these variables set.
const RECEIVER_HOME: &str = "QUORATE_TEST_RECEIVER_HOME";
const MUTANT: &str = "QUORATE_TEST_MUTANT";
/// Marks the receiver's lines among those of the test runner.
const REPORT: &str = "receiver: ";

const RECEIVER: NodeId = NodeId(2);
const MESSAGES: u8 = 200;
const MESSAGE_BYTES: usize = 1000;

#[tokio::test]
async fn messages_arrive_once_and_in_order_across_a_broken_connection() {
    match env::var_os(RECEIVER_HOME) {
        Some(home) => receive(Path::new(&home)).await,
        None => assert_eq!(exchange(None).await, Ok(())),
    }
}

async fn assert_caught(mutant: Mutant) {
    activate(Some(mutant));
    let name = mutant.name();
    let failure = exchange(Some(name)).await.expect_err(name);
    println!("{name}: {failure}");
}

#[tokio::test]
async fn duplicate_delivery_is_caught() {
    assert_caught(Mutant::DeliversTwice).await;
}

#[tokio::test]
async fn missing_retransmission_is_caught() {
    assert_caught(Mutant::ForgetsOnReconnect).await;
}

/// Sends numbered messages to another process, and compares them with what that process reports.
/// Panics if that process ends early, which would not show that a mutant is caught.
async fn exchange(mutant: Option<&str>) -> Result<(), String> {
    let directory = tempfile::tempdir().expect("a directory");
    let test_cluster = TestCluster::new(directory.path());
    let sender = test_cluster.started::<TokioRuntime>(1, 1).await;
    let mut receiver = Receiver::spawn(&test_cluster, mutant);
    let mut reports = receiver.reports();
    let address = reports.next().expect("the receiver starts");
    let proxy = Proxy::to(address.parse().expect("an address"));
    proxy.cut_after(usize::from(MESSAGES) * MESSAGE_BYTES / 2);

    let bodies: Vec<_> = (0..MESSAGES).map(|it| vec![it; MESSAGE_BYTES]).collect();
    let sent = sender.send_messages(RECEIVER, proxy.address(), &bodies, MessagePriority::Normal);
    let sent = TokioRuntime::default().within(TIMEOUT, sent).await;
    sender.shutdown().await;
    let ended = receiver.0.try_wait().expect("it is our child");
    assert_eq!(ended, None, "the receiver has ended");
    let sent = sent.ok_or("the send never ends")?;
    sent.map_err(|error| error.to_string())?;
    for expected in 0..MESSAGES {
        let number = reports.next().expect("the receiver still runs");
        if number != expected.to_string() {
            return Err(format!("expected message {expected}, got {number}"));
        }
    }
    Ok(())
}

/// Reports its address, and then the number of each message. The sender kills this process.
async fn receive(home: &Path) {
    abort_on_library_panic();
    activate(env::var(MUTANT).ok().and_then(|name| Mutant::find(&name)));
    let node = ClusterNetworkManager::builder(SocketAddr::from(([127, 0, 0, 1], 0)));
    let node = node.home(home).voters([NodeId(1)]);
    let node = node.build().await.expect("a node");
    node.start().await.expect("it starts");
    println!("{REPORT}{}", node.local_addr().expect("it listens"));
    let (runtime, messages) = (TokioRuntime::default(), node.messages());
    // It must outlast a send that times out.
    while let Some(Some(message)) = runtime.within(2 * TIMEOUT, messages.next()).await {
        println!("{REPORT}{}", message.payload[0]);
    }
}

/// The receiving process. Dropping this kills it.
struct Receiver(Child);

impl Receiver {
    fn spawn(test_cluster: &TestCluster, mutant: Option<&str>) -> Receiver {
        let home = test_cluster.home(RECEIVER.0);
        let certificates = test_cluster.authority.certificates(RECEIVER.0, CLUSTER);
        certificates.write(&home).expect("a writable directory");
        let test = "messages_arrive_once_and_in_order_across_a_broken_connection";
        let child = Command::new(env::current_exe().expect("a path"))
            .args(["--exact", test, "--nocapture"])
            .env(RECEIVER_HOME, home)
            .envs(mutant.map(|name| (MUTANT, name)))
            .stdout(Stdio::piped())
            .spawn();
        Receiver(child.expect("it runs"))
    }

    fn reports(&mut self) -> impl Iterator<Item = String> + use<> {
        let output = BufReader::new(self.0.stdout.take().expect("a pipe"));
        let lines = output.lines().map_while(Result::ok);
        lines.filter_map(|line| Some(line.split_once(REPORT)?.1.to_owned()))
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _already_ended = self.0.kill();
        let _status = self.0.wait();
    }
}
