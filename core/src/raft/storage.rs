//! Raft's durable records, and the state that is recovered from them.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Assembly, Entry, Snapshot, SnapshotPart};
use crate::id::{LogIndex, NodeId, Term};
use crate::voters::Voters;

/// Bytes of a snapshot, or of entries, in one record.
pub(crate) const RECORD_BYTES: usize = 1 << 20;

/// A durable record of Raft. Records form one ordered stream with those of the other subsystems.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Record {
    /// The term and the vote in it.
    HardState {
        /// The highest term that the node has adopted.
        term: Term,
        /// The candidate that it voted for in that term, if any.
        vote: Option<NodeId>,
    },
    /// Entries; the first one's index truncates the log from there on.
    Append {
        /// Contiguous entries.
        entries: Vec<Entry>,
    },
    /// A part of a snapshot; with its last part, the snapshot replaces the log up to its index.
    Snapshot(SnapshotPart),
    /// The entries after the snapshot that was just written, repeated from earlier records. The
    /// snapshot and these records together replace all earlier records of the log.
    LogTail {
        /// Contiguous entries, perhaps none.
        entries: Vec<Entry>,
        /// Whether this is the last `LogTail` record of the snapshot.
        is_last: bool,
    },
    /// This node has lost its disk, and with it its votes and acknowledgements: it must not vote
    /// before the cluster has demoted it.
    Rebuild {
        /// A random number that identifies this loss.
        token: u64,
    },
    /// The demotion is committed and in this log: the rebuild is complete.
    Rebuilt,
    /// The log is new. This node does not know yet whether it has lost an earlier one. It takes no
    /// part in consensus until a `Bootstrapped`, `Rebuild` or `Rebuilt` record settles that.
    NewLog {
        /// A random number.
        id: u64,
    },
    /// All initial voters have agreed that there is no cluster yet.
    Bootstrapped {
        /// The initial voters, each with the id of its log, if that log was new.
        voters: BTreeMap<NodeId, Option<u64>>,
    },
}

/// The Raft state that is recovered from the durable records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Recovered {
    /// The highest term seen.
    pub term: Term,
    /// The vote given in it.
    pub vote: Option<NodeId>,
    /// The snapshot that replaces the beginning of the log, if there is one.
    pub snapshot: Option<Snapshot>,
    /// All entries after the snapshot, or from index 1; contiguous.
    pub log: Vec<Entry>,
    /// Set while this node has or may have lost votes and entries: the token of that loss, or the
    /// id of a new log.
    pub rebuild: Option<u64>,
    /// The log is new, and it is not known yet whether there was an earlier one.
    pub is_new: bool,
    /// The voters that bootstrapped the cluster with this node, each with the id of its log. Empty
    /// after a snapshot, which names the voters itself.
    pub initial_voters: BTreeMap<NodeId, Option<u64>>,
    /// A snapshot whose last record has not been read yet.
    pub(crate) assembly: Option<Assembly>,
}

impl Recovered {
    /// Applies one record. All recovery uses this function.
    ///
    /// It never fails: it ignores entries that would leave a gap in the log, and incomplete
    /// snapshots.
    pub fn apply(&mut self, record: Record) {
        match record {
            Record::HardState { term, vote } => (self.term, self.vote) = (term, vote),
            Record::Append { entries } => self.overwrite(entries),
            Record::LogTail { mut entries, .. } => {
                // Keep later entries: a crash may have lost the records that repeat them.
                let is_known = |it: &&Entry| self.holds(it.index, it.term);
                let known = entries.iter().take_while(is_known).count();
                self.overwrite(entries.split_off(known));
            }
            Record::Snapshot(part) => self.add_part(&part),
            Record::Rebuild { token } => (self.rebuild, self.is_new) = (Some(token), false),
            Record::Rebuilt => (self.rebuild, self.is_new) = (None, false),
            Record::NewLog { id } => (self.rebuild, self.is_new) = (Some(id), true),
            Record::Bootstrapped { voters } => {
                (self.rebuild, self.is_new) = (None, false);
                self.initial_voters = voters;
            }
        }
    }

    /// Whether nothing was ever recorded: the log is a new one.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        *self == Recovered::default()
    }

    /// The term and the index of the last entry.
    #[must_use]
    pub fn last(&self) -> (Term, LogIndex) {
        let snapshot = self.snapshot.as_ref().map(Snapshot::meta);
        let before = snapshot.map_or_default(|it| (it.term, it.index));
        self.log.last().map_or(before, |it| (it.term, it.index))
    }

    /// The voters as of the last entry, according to the log.
    #[must_use]
    pub fn voters(&self) -> Voters {
        let changed = self.log.iter().rev().find_map(|it| it.voters.as_deref());
        let before = || match &self.snapshot {
            Some(snapshot) => snapshot.meta().voters.clone(),
            None => self.initial_voters.keys().copied().collect(),
        };
        changed.cloned().unwrap_or_else(|| Voters::of(before()))
    }

    /// The last entry that the snapshot covers.
    #[must_use]
    pub fn base(&self) -> LogIndex {
        let snapshot = self.snapshot.as_ref();
        snapshot.map_or(LogIndex(0), |it| it.meta().index)
    }

    /// Where the entry at `index` is or would be in `log`; `None` if the snapshot covers it.
    fn position(&self, index: LogIndex) -> Option<usize> {
        let offset = index.0.checked_sub(self.base().0 + 1)?;
        Some(usize::try_from(offset).unwrap_or(usize::MAX))
    }

    fn holds(&self, index: LogIndex, term: Term) -> bool {
        let entry = self.position(index).and_then(|at| self.log.get(at));
        entry.is_some_and(|it| it.term == term)
    }

    /// Cuts the log where the entries begin and puts them there (Raft thesis §3.5: a conflicting
    /// entry removes itself and all that follow it).
    fn overwrite(&mut self, entries: Vec<Entry>) {
        let first = entries.first().and_then(|it| self.position(it.index));
        self.log.truncate(first.unwrap_or(usize::MAX));
        for entry in entries {
            if self.position(entry.index) != Some(self.log.len()) {
                return;
            }
            self.log.push(entry);
        }
    }

    fn add_part(&mut self, part: &SnapshotPart) {
        if part.offset == 0 {
            self.assembly = Assembly::of(&part.of);
        }
        // A part that does not follow discards the snapshot.
        self.assembly.take_if(|it| !it.add(part));
        let whole = self.assembly.take_if(|it| it.is_whole());
        if let Some(snapshot) = whole.and_then(|it| it.finish()) {
            self.take(snapshot);
        }
    }

    /// Installs a snapshot. Later entries stay if the log holds the snapshot's last entry.
    fn take(&mut self, snapshot: Snapshot) {
        let (index, term) = (snapshot.meta().index, snapshot.meta().term);
        let Some(last) = self.position(index) else {
            return;
        };
        if self.holds(index, term) {
            self.log.drain(..=last);
        } else {
            self.log.clear();
        }
        self.snapshot = Some(snapshot);
    }
}
