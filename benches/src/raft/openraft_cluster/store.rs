//! An in-memory log whose writes complete immediately, and a state machine that keeps no data.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use futures_lite::{Stream, StreamExt};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StoredMembership};

use super::Types;

/// Entries from index 0 on.
#[derive(Clone, Default)]
pub struct Log(Arc<Mutex<LogData>>);

#[derive(Default)]
struct LogData {
    vote: Option<VoteOf<Types>>,
    entries: Vec<EntryOf<Types>>,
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
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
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

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.locked().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Log;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        Ok(LogState {
            last_purged_log_id: None,
            last_log_id: self.locked().entries.last().map(|entry| entry.log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Log {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.locked().vote = Some(*vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        self.locked().entries.extend(entries);
        flushed.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        let kept = last.map_or(0, |last| position(last.index) + 1);
        self.locked().entries.truncate(kept);
        Ok(())
    }

    async fn purge(&mut self, _: LogIdOf<Types>) -> io::Result<()> {
        unreachable!("{NO_SNAPSHOTS}")
    }
}

const NO_SNAPSHOTS: &str = "there are no snapshots";

/// Tracks only the last applied entry and the membership.
#[derive(Default)]
pub struct NullStateMachine {
    applied: Option<LogIdOf<Types>>,
    members: StoredMembershipOf<Types>,
}

impl RaftStateMachine<Types> for NullStateMachine {
    type SnapshotData = !;
    type SnapshotBuilder = NoSnapshots;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.applied, self.members.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            self.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(data) => drop(std::hint::black_box(data)),
                EntryPayload::Membership(members) => {
                    self.members = StoredMembership::new(self.applied, members);
                }
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> NoSnapshots {
        NoSnapshots
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<Types>, data: !) -> io::Result<()> {
        data
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, !>>> {
        Ok(None)
    }
}

/// A snapshot builder that is never called.
pub struct NoSnapshots;

impl RaftSnapshotBuilder<Types> for NoSnapshots {
    type SnapshotData = !;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, !>> {
        unreachable!("{NO_SNAPSHOTS}")
    }
}
