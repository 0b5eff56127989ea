//! Replicated states that the host keeps on disk by itself, such as in a database file.
//!
//! * I1. After a crash the host finds the state as of some entry, all of it and nothing later: what
//!   it was told by [`StateOnDisk::commit`]. The log applies the rest. Where the disk has less than
//!   the log can give, the state comes from the last snapshot, or from [another
//!   node](super::transfer).

use std::io::{self, Read};

use quorate_core::id::LogIndex;
use quorate_core::replicated::{Replica, StateMachine};

use super::Replicated;
use super::task::{OnDisk, Storage, storage_failed};
use crate::error::Error;
use crate::handle::ClusterNetworkManager;
use crate::runtime::Runtime;

/// A state that the host keeps on disk by itself. A restart goes on from there, without applying
/// the log anew. `examples/src/sqlite.rs` keeps it in SQLite.
///
/// Up to 16 MiB of it stand in the snapshots of the log as well. A larger one does not: new nodes
/// fetch it from the files of others, and what these files hold the log has no more.
///
/// These methods and `apply` are called where they may block.
pub trait StateOnDisk: StateMachine {
    /// The last entry whose effect the state on disk holds; 0 for an empty one.
    ///
    /// # Errors
    /// The state cannot be read.
    fn applied(&self) -> io::Result<LogIndex>;

    /// Keeps everything that was applied since the last call, together with the number of its last
    /// entry: a crash leaves both or neither. It need not wait for the disk, since the log has what
    /// a failure of the power takes away, up to the last [`sync`](Self::sync).
    ///
    /// # Errors
    /// The state halts at this node.
    fn commit(&mut self, applied: LogIndex) -> io::Result<()>;

    /// Makes all that was committed survive a failure of the power, before it returns. It is called
    /// for a state of more than 16 MiB, each time before this node or another one drops the log
    /// behind it. Commands wait meanwhile.
    ///
    /// # Errors
    /// The state halts at this node, which keeps its log.
    fn sync(&self) -> io::Result<()>;

    /// How many bytes a [`snapshot`](Self::snapshot) has now. It may turn out shorter, and no node
    /// takes a longer one.
    ///
    /// # Errors
    /// The state halts at this node.
    fn size(&self) -> io::Result<u64>;

    /// The whole state as of the last commit, for snapshots of the log and for new nodes. Commands
    /// wait until this returns. Those of a large state go on while it is read, and must not show in
    /// it: take a view of the database here, and copy it when the reader is first asked for bytes.
    /// Several snapshots may be read at a time.
    ///
    /// # Errors
    /// Where the log needs the snapshot, the state halts at this node. A new node asks another one.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>>;

    /// Takes a snapshot in place of the own state. A commit follows.
    ///
    /// # Errors
    /// The state halts at this node.
    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()>;
}

impl<S: Runtime> ClusterNetworkManager<S> {
    /// The host's own replicated state of that name, which it keeps on disk by itself. Otherwise as
    /// [`replicated`](Self::replicated).
    ///
    /// The state belongs to the node's log: delete both or none.
    ///
    /// Unlike there, a future that is dropped before it completes leaves the node without the
    /// state. `state` is dropped unchanged, perhaps later on another thread, once
    /// [`applied`](StateOnDisk::applied) has returned. Open the state anew and call again.
    ///
    /// # Errors
    /// As there; [`Error::StateHalted`] when the state on disk cannot be read.
    pub async fn replicated_on_disk<M: StateOnDisk>(
        &self,
        name: &str,
        state: M,
    ) -> Result<Replicated<S, M>, Error> {
        let runtime = &self.context()?.runtime;
        let found = runtime.blocking(move || (state.applied(), state)).await;
        let (applied, state) = found.map_err(|_| self.stop_reason())?;
        let applied = applied.map_err(|error| {
            let reason = storage_failed(error).to_string();
            match quorate_core::id::MachineName::new(name) {
                Ok(name) => Error::StateHalted { name, reason },
                Err(error) => error.into(),
            }
        })?;
        self.replica(name, || Replica::new(state, applied), storage())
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
    use std::sync::RwLock;

    use quorate_core::control::Order;
    use quorate_core::id::{ClientId, MachineName};
    use quorate_core::payload::Payload;
    use quorate_core::replicated::{Entry, push_part};

    use super::super::slot::{Fetched, Slots, Work};
    use super::super::task::Task;
    use super::*;

    /// Knows how much it holds, and how often it was replaced.
    #[derive(Clone, Default)]
    struct Counted {
        applied: LogIndex,
        restored: u32,
        size: u64,
    }

    impl StateMachine for Counted {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, _: Entry<()>) {}
    }

    impl StateOnDisk for Counted {
        fn applied(&self) -> io::Result<LogIndex> {
            Ok(self.applied)
        }

        fn commit(&mut self, applied: LogIndex) -> io::Result<()> {
            self.applied = applied;
            Ok(())
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn size(&self) -> io::Result<u64> {
            Ok(self.size)
        }

        fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
            Ok(Box::new(io::empty()))
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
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

    /// The state after a boot with this work, and what it has saved.
    fn boot(state: Counted, work: Vec<Work>) -> (Counted, Option<(LogIndex, Vec<u8>)>) {
        let mut task = task(state);
        let saved = task.perform(work).saved;
        let state = task.replica.read().unwrap().state().clone();
        (state, saved)
    }

    #[test]
    fn restart_keeps_a_state_that_had_no_commands_since_before_the_snapshot() {
        let mut data = Vec::new();
        push_part(&mut data, |_| ());
        let order = Work::Order {
            index: LogIndex(5),
            client: ClientId(1),
            order: Order::Apply(data.into()),
        };
        let save = Work::Save { index: LogIndex(9) };
        let (state, saved) = boot(Counted::default(), vec![order, save]);
        let state_saved = saved.unwrap().1.into();
        let (state, _) = boot(state, vec![Work::Restore { state: state_saved }]);
        assert_eq!((state.applied, state.restored), (LogIndex(9), 0));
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
        let state = late.replica.read().unwrap().state().clone();
        assert_eq!((state.applied, state.restored), (LogIndex(9), 1));
    }
}
