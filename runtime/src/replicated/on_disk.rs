//! Replicated states that the host keeps on disk by itself, such as in a database file.
//!
//! * I1. After a crash the host finds the state as of some entry, complete and with nothing later:
//!   the entry passed to [`StateOnDisk::commit`]. The log applies the rest. If the stored state is
//!   older than the start of the log, the state comes from the last snapshot, or from [another
//!   node](super::transfer).

use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_core::id::LogIndex;
use quorate_core::node::Command;
use quorate_core::replicated::{Replica, StateMachine};

use super::Replicated;
use super::slot::{Slot, Work};
use super::task::{OnDisk, Storage, storage_failed};
use crate::error::Error;
use crate::handle::ClusterNetworkManager;
use crate::node_context::NodeContext;
use crate::runtime::Runtime;

/// The pause between two attempts to learn the cluster's commit index.
const CONFIRM_AGAIN: Duration = Duration::from_millis(100);

/// A replicated state that the host stores on disk itself. After a restart the node continues from
/// the stored state instead of replaying the whole log. `examples/src/sqlite.rs` keeps it in
/// SQLite.
///
/// A state of up to 16 MiB is also copied into the log's snapshots. A larger one is not: new nodes
/// fetch it from other nodes, and the log drops the entries that the stored states already contain.
/// If the states do not fit into a snapshot together, that limit falls to 1 MiB.
///
/// These methods and `apply` run on a thread where they may block.
pub trait StateOnDisk: StateMachine {
    /// Returns the index of the last entry that the stored state contains; 0 for an empty state.
    ///
    /// # Errors
    /// The state cannot be read.
    fn applied(&self) -> io::Result<LogIndex>;

    /// Atomically stores everything applied since the last call together with the index `applied`:
    /// a crash must leave both or neither. It need not sync, because after a power failure the log
    /// can replay everything since the last [`sync`](Self::sync).
    ///
    /// # Errors
    /// An error halts the state on this node.
    fn commit(&mut self, applied: LogIndex) -> io::Result<()>;

    /// Makes everything committed so far durable against power failure before it returns. For a
    /// state that is not copied into snapshots, it is called each time before this node or another
    /// one compacts the log. Commands wait meanwhile.
    ///
    /// # Errors
    /// An error halts the state on this node, which keeps its log.
    fn sync(&self) -> io::Result<()>;

    /// Returns an upper bound, in bytes, on the size of a [`snapshot`](Self::snapshot) taken now.
    /// Nodes reject a snapshot that is longer.
    ///
    /// # Errors
    /// An error halts the state on this node.
    fn size(&self) -> io::Result<u64>;

    /// Returns a reader of the whole state as of the last commit, for log snapshots and for new
    /// nodes. Commands wait until this returns. For a large state, commands continue while the
    /// reader is in use, and must not affect its bytes: open a consistent view of the database
    /// here, and copy it at the first read. Several snapshots may be read at the same time.
    ///
    /// # Errors
    /// If the snapshot was for the log, an error halts the state on this node. If it was for a new
    /// node, that node asks another one.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>>;

    /// Replaces the state with the contents of a snapshot. All applied commands are committed
    /// before this call, and a call to `commit` follows it.
    ///
    /// Data and index must agree at all times, or entries are applied twice or never. So a crash
    /// or an error before that `commit` returns must leave the old state with its index, the whole
    /// snapshot with the index that was committed in it, or an empty state with the index 0.
    ///
    /// # Errors
    /// An error halts the state on this node.
    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()>;
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// Returns the replicated state called `name`, which the host stores on disk itself. Otherwise
    /// it works like [`replicated`](Self::replicated).
    ///
    /// The state belongs to the node's log: delete both or neither. A state cannot move between
    /// memory and disk, because their snapshots differ. If `name` is open already, this returns
    /// that state and drops `state`.
    ///
    /// Unlike with `replicated`, dropping the future before it completes leaves the node without
    /// the state. `state` is dropped unchanged, perhaps later on another thread, once
    /// [`applied`](StateOnDisk::applied) has returned. Reopen the state and call again.
    ///
    /// # Errors
    /// As [`replicated`](Self::replicated); [`Error::StateHalted`] when the state on disk cannot be
    /// read.
    pub async fn replicated_on_disk<M: StateOnDisk>(
        &self,
        name: &str,
        state: M,
    ) -> Result<Replicated<S, M>, Error> {
        let context = self.context()?;
        let runtime = &context.runtime;
        // With the panic's `dyn Any` in the result, rustc cannot prove that this future is `Send`.
        let read = move || {
            let applied = catch_unwind(AssertUnwindSafe(|| state.applied()));
            (applied.ok(), state)
        };
        let found = runtime.blocking(read).await;
        let (applied, state) = found.map_err(|_| self.stop_reason())?;
        let applied = applied.unwrap_or_else(|| Err(io::Error::other("`applied` panicked")));
        let applied = applied.map_err(|error| {
            let reason = storage_failed(error).to_string();
            match quorate_core::id::MachineName::new(name) {
                Ok(name) => Error::StateHalted { name, reason },
                Err(error) => error.into(),
            }
        })?;
        let mut is_new = false;
        let begin = || {
            is_new = true;
            Replica::new(state, applied)
        };
        let replicated = self.replica(name, begin, storage())?;
        if is_new {
            let (shared, slot) = (context.clone(), replicated.slot.clone());
            context.tasks.spawn(async move {
                let check = halt_if_ahead(&shared, &slot, applied);
                shared.tasks.until_stopped(check).await
            });
        }
        Ok(replicated)
    }
}

/// Halts a state that was opened with an entry that the cluster has not committed. It comes from
/// another log, and would skip the commands of this one.
async fn halt_if_ahead<S: Runtime>(context: &NodeContext<S>, slot: &Slot, stored: LogIndex) {
    let applied = || context.published.view().map(|it| it.status.applied);
    while applied() < Some(stored) {
        if let Some(Ok(_)) = context.command(Command::ConfirmRead).await
            && let Some(LogIndex(committed)) = applied().filter(|it| *it < stored)
        {
            let reason = format!(
                "its files hold entry {}, but the cluster has committed only {committed}, so they \
                 belong to another log: move them away before the next start (docs/recovery.md)",
                stored.0
            );
            return slot.push(vec![Work::Halt { reason }]);
        }
        context.runtime.sleep(CONFIRM_AGAIN).await;
    }
}

fn storage<M: StateOnDisk>() -> Storage<M> {
    Storage {
        write: |state, bytes| {
            let mut snapshot = state.snapshot().map_err(storage_failed)?;
            snapshot.read_to_end(bytes).map_err(storage_failed)?;
            Ok(())
        },
        read: |state, _, mut bytes| state.restore(&mut bytes).map_err(storage_failed),
        on_disk: Some(OnDisk {
            commit: M::commit,
            sync: M::sync,
            size: M::size,
            snapshot: M::snapshot,
            restore: M::restore,
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use quorate_core::control::MachineOperation;
    use quorate_core::id::{ClientId, MachineName};
    use quorate_core::payload::Payload;
    use quorate_core::replicated::{Entry, push_part};

    use super::super::slot::{Fetched, Slots};
    use super::super::task::Task;
    use super::*;
    use crate::sync::RwLock;

    /// Records its applied index, and how often it was restored.
    #[derive(Clone, Default)]
    struct Counted {
        applied: LogIndex,
        synced: Arc<AtomicU64>,
        restored: u32,
        has_uncommitted: bool,
        size: u64,
    }

    impl StateMachine for Counted {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, _: Entry<()>) {
            self.has_uncommitted = true;
        }
    }

    impl StateOnDisk for Counted {
        fn applied(&self) -> io::Result<LogIndex> {
            Ok(self.applied)
        }

        fn commit(&mut self, applied: LogIndex) -> io::Result<()> {
            self.applied = applied;
            self.has_uncommitted = false;
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            self.synced.store(self.applied.0, Relaxed);
            Ok(())
        }

        fn size(&self) -> io::Result<u64> {
            Ok(self.size)
        }

        fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
            Ok(Box::new(io::empty()))
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            assert!(!self.has_uncommitted);
            self.restored += 1;
            Ok(())
        }
    }

    fn task(state: Counted) -> Task<Counted> {
        let slot = Slots::default().get(&MachineName::new("counted").unwrap());
        let applied = state.applied;
        let replica = RwLock::new(Replica::new(state, applied));
        Task::new(slot, replica.into(), storage())
    }

    /// The state after a boot with this work, and the snapshot that it saved.
    fn boot(state: Counted, work: Vec<Work>) -> (Counted, Option<(LogIndex, Vec<u8>)>) {
        let mut task = task(state);
        let saved = task.perform(work).saved;
        let state = task.replica.read().state().clone();
        (state, saved)
    }

    fn command_at(index: u64) -> Work {
        let mut data = Vec::new();
        push_part(&mut data, |_| ());
        Work::Operation {
            index: LogIndex(index),
            client: ClientId(1),
            operation: MachineOperation::Apply(data.into()),
        }
    }

    #[test]
    fn applied_commands_are_committed_before_a_restore() {
        let save = Work::Save { index: LogIndex(9) };
        let (_, saved) = boot(Counted::default(), vec![command_at(5), command_at(8), save]);
        let state = saved.unwrap().1.into();
        let work = vec![command_at(5), Work::Restore { state }];
        let (state, _) = boot(Counted::default(), work);
        assert_eq!((state.applied, state.restored), (LogIndex(9), 1));
    }

    #[test]
    fn restart_keeps_a_state_that_had_no_commands_since_before_the_snapshot() {
        let save = Work::Save { index: LogIndex(9) };
        let (state, saved) = boot(Counted::default(), vec![command_at(5), save]);
        let state_saved = saved.unwrap().1.into();
        let (state, _) = boot(state, vec![Work::Restore { state: state_saved }]);
        assert_eq!((state.applied, state.restored), (LogIndex(9), 0));
    }

    #[test]
    fn state_that_was_synced_for_a_snapshot_of_another_node_is_not_missing() {
        let large = || Counted {
            size: 1 << 40,
            ..Counted::default()
        };
        let (index, done) = (LogIndex(9), futures_channel::oneshot::channel().0);
        let (_, saved) = boot(large(), vec![Work::Save { index }]);
        let (held, _) = boot(large(), vec![Work::Sync { index, done }]);
        let state = saved.unwrap().1.into();
        let results = task(held).perform(vec![Work::Restore { state }]);
        assert!(results.missing.is_none());
    }

    #[test]
    fn large_state_stays_on_disk_and_work_waits_where_it_is_missing() {
        let large = Counted {
            size: 1 << 40,
            ..Counted::default()
        };
        let save = || Work::Save { index: LogIndex(9) };
        let (state, saved) = boot(large, vec![save()]);
        let saved = Payload::from(saved.unwrap().1);
        assert!(saved.len() < 100);
        let restore = || Work::Restore {
            state: saved.clone(),
        };
        let (state, _) = boot(state, vec![restore()]);
        assert_eq!((state.applied, state.restored), (LogIndex(9), 0));

        let mut late = task(Counted::default());
        let results = late.perform(vec![restore(), save()]);
        assert!(results.saved.is_none());
        let (index, behind) = results.missing.unwrap();
        assert_eq!((index, behind.len()), (LogIndex(9), 2));
        let head = Replica::new(state, LogIndex(9));
        let head = head.save(LogIndex(9), |_, _| Ok::<_, ()>(())).unwrap();
        let state = tempfile::tempfile().unwrap();
        let fetched = Work::Fetched(Fetched { head, state });
        let results = late.perform([vec![fetched], behind].into_iter().flatten().collect());
        assert!(results.missing.is_none() && results.saved.is_some());
        let state = late.replica.read().state().clone();
        assert_eq!((state.applied, state.restored), (LogIndex(9), 1));
        assert_eq!(state.synced.load(Relaxed), 9);
    }
}
