//! An in-memory log whose writes complete immediately, and a state machine that keeps no data.

use std::fmt::Debug;
use std::io::Cursor;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{LogFlushed, LogState, RaftLogStorage, RaftStateMachine, Snapshot};
use openraft::{
    EmptyNode, Entry, EntryPayload, LogId, OptionalSend, RaftLogReader, RaftSnapshotBuilder,
    SnapshotMeta, StorageError, StoredMembership, Vote,
};

use super::Types;

type StorageResult<T> = Result<T, StorageError<u64>>;

/// Entries from index 0 on.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<Vote<u64>>,
    entries: Vec<Entry<Types>>,
}

impl Log {
    fn locked(&self) -> MutexGuard<'_, LogData> {
        self.0.lock().expect("nobody panics over a log")
    }
}

fn position(index: u64) -> usize {
    usize::try_from(index).expect("a log in memory")
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> StorageResult<Vec<Entry<Types>>> {
        let locked = self.locked();
        let from = match range.start_bound() {
            Bound::Included(first) => position(*first),
            Bound::Excluded(before) => position(*before) + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(last) => position(*last) + 1,
            Bound::Excluded(behind) => position(*behind),
            Bound::Unbounded => usize::MAX,
        };
        let to = to.min(locked.entries.len());
        Ok(locked.entries.get(from..to).unwrap_or_default().to_vec())
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> StorageResult<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: None,
            last_log_id: self.locked().entries.last().map(|entry| entry.log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> StorageResult<()> {
        self.locked().vote = Some(*vote);
        Ok(())
    }

    async fn read_vote(&mut self) -> StorageResult<Option<Vote<u64>>> {
        Ok(self.locked().vote)
    }

    async fn append<I>(&mut self, entries: I, flushed: LogFlushed<Types>) -> StorageResult<()>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.locked().entries.extend(entries);
        flushed.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, from: LogId<u64>) -> StorageResult<()> {
        self.locked().entries.truncate(position(from.index));
        Ok(())
    }

    async fn purge(&mut self, _: LogId<u64>) -> StorageResult<()> {
        unreachable!("{NO_SNAPSHOTS}")
    }
}

const NO_SNAPSHOTS: &str = "there are no snapshots";

/// Tracks only the last applied entry and the membership.
#[derive(Default)]
pub struct NullStateMachine {
    applied: Option<LogId<u64>>,
    members: StoredMembership<u64, EmptyNode>,
}

impl RaftStateMachine<Types> for NullStateMachine {
    type SnapshotBuilder = NoSnapshots;

    async fn applied_state(
        &mut self,
    ) -> StorageResult<(Option<LogId<u64>>, StoredMembership<u64, EmptyNode>)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<()>>
    where
        I: IntoIterator<Item = Entry<Types>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut answers = Vec::new();
        for entry in entries {
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(data) => drop(std::hint::black_box(data)),
                EntryPayload::Membership(members) => {
                    self.members = StoredMembership::new(self.applied, members);
                }
            }
            answers.push(());
        }
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> NoSnapshots {
        NoSnapshots
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<Cursor<Vec<u8>>>> {
        unreachable!("{NO_SNAPSHOTS}")
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, EmptyNode>,
        _: Box<Cursor<Vec<u8>>>,
    ) -> StorageResult<()> {
        unreachable!("{NO_SNAPSHOTS}")
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<Types>>> {
        Ok(None)
    }
}

/// A snapshot builder that is never called.
pub struct NoSnapshots;

impl RaftSnapshotBuilder<Types> for NoSnapshots {
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<Types>> {
        unreachable!("{NO_SNAPSHOTS}")
    }
}
