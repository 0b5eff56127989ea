//! The host's log subscriber panics, as a common one does on a full disk. The node halts and
//! reports it, instead of running on without one of its tasks.
//!
//! A subscriber is global to the process, so this file has one test.

use std::io;
use std::path::Path;
use std::sync::Mutex;

use quorate_runtime::control::{Command, Placement, PlacementCommand, RoleSpec};
use quorate_runtime::id::{LogIndex, NodeId, RoleName};
use quorate_runtime::runtime::Runtime;
use quorate_runtime::{
    ClusterEvent, ClusterNetworkManager, Entry, Participant, Payload, StateMachine, StateOnDisk,
    TransactionId, Vote,
};
use quorate_smol::SmolRuntime;
use quorate_tests::cluster::{CLUSTER, event, leader, with_timeout};
use quorate_tests::pki::Authority;
use quorate_tokio::runtime::TokioRuntime;

/// The log panics at lines that contain one of these.
static FATAL: Mutex<&[&str]> = Mutex::new(&[]);

struct Log;

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (text, fatal) = (
            String::from_utf8_lossy(line),
            *FATAL.lock().expect("unpoisoned"),
        );
        // After a panic, the subscriber's buffer of that thread still holds the earlier lines.
        let text = text.lines().last().unwrap_or_default();
        assert!(!fatal.iter().any(|it| text.contains(it)), "a full disk");
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A state whose commits fail.
struct FullDisk;

impl StateMachine for FullDisk {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, _: Entry<()>) {}
}

impl StateOnDisk for FullDisk {
    fn applied(&self) -> io::Result<LogIndex> {
        Ok(LogIndex(0))
    }

    fn commit(&mut self, _: LogIndex) -> io::Result<()> {
        Err(io::ErrorKind::StorageFull.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(0)
    }

    fn snapshot(&self) -> io::Result<Box<dyn io::Read + Send>> {
        Ok(Box::new(io::empty()))
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        Ok(())
    }
}

impl Participant for FullDisk {
    async fn prepare(&self, _: TransactionId, _: Vec<Payload>) -> Vote {
        Vote::Yes
    }

    async fn commit(&self, _: TransactionId) -> Result<(), String> {
        Err("the disk is full".to_owned())
    }

    async fn abort(&self, _: TransactionId) -> Result<(), String> {
        Ok(())
    }

    async fn in_doubt(&self) -> Vec<TransactionId> {
        Vec::new()
    }
}

/// Why a node halts when the log panics at the `fatal` lines, which `cause` makes it write.
async fn reason<S: Runtime>(
    fatal: &'static [&str],
    cause: impl AsyncFnOnce(&ClusterNetworkManager<S>, &Path),
) -> String {
    let directory = tempfile::tempdir().expect("a directory");
    let (home, authority) = (directory.path(), Authority::new("test"));
    let certificates = authority.certificates(1, CLUSTER);
    certificates.write(home).expect("it is writable");
    let builder = ClusterNetworkManager::<S>::builder(([127, 0, 0, 1], 0).into());
    let builder = builder.home(home).voters([NodeId(1)]).participant(FullDisk);
    let node = builder.build().await.expect("a node");
    node.start().await.expect("it starts");
    leader(&node).await;
    let mut events = node.subscribe_to_events();
    *FATAL.lock().expect("unpoisoned") = fatal;
    cause(&node, home).await;
    let reason = event::<S, _>(&mut events, "the halt", |event| {
        let ClusterEvent::Halted { reason } = event else {
            return None;
        };
        Some(reason)
    });
    let reason = reason.await;
    node.shutdown().await;
    *FATAL.lock().expect("unpoisoned") = &[];
    reason
}

async fn panics_halt_the_node<S: Runtime>() {
    let of_loop = reason::<S>(&["role changed hands", "halted"], async |node, _| {
        let spec = RoleSpec::new(RoleName::new("work").expect("a name"), Placement::Voter);
        let create = Command::Placement(PlacementCommand::CreateRole(spec));
        let _may_be_halted = node.propose(create).await;
    });
    assert_eq!(of_loop.await, "its event loop panicked");
    let of_task = reason::<S>(&["identity", "halted"], async |_, home| {
        std::fs::write(home.join("node.key"), "damaged").expect("it is writable");
    });
    assert_eq!(of_task.await, "its task for certificates panicked");
    let of_state = reason::<S>(&["has halted"], async |node, _| {
        let state = node.replicated_on_disk("full", FullDisk).await;
        let _halted = state.expect("it runs").apply(()).await;
    });
    assert_eq!(of_state.await, "its task for a replicated state panicked");
    let of_commit = reason::<S>(&["did not finish"], async |node, _| {
        let transaction = node.transact([(NodeId(1), "debit")]);
        let _unknown = with_timeout(&S::default(), "its end", transaction).await;
    });
    assert_eq!(of_commit.await, "its task for transactions panicked");
}

#[tokio::test(flavor = "multi_thread")]
async fn panic_of_the_log_halts_the_node() {
    tracing_subscriber::fmt().with_writer(|| Log).init();
    panics_halt_the_node::<TokioRuntime>().await;
    panics_halt_the_node::<SmolRuntime>().await;
}
