//! The log in memory: contiguous entries, terms never decreasing (Raft thesis §3.5), and the index,
//! term and voters at the end of the compacted prefix.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{Entry, SnapshotMeta};
use crate::id::{LogIndex, NodeId, Term};
use crate::voters::Voters;

/// The entries after the compacted prefix (`base`), and the voter configurations in them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Log {
    /// The index of the last compacted entry; 0 if there is none.
    base: LogIndex,
    base_term: Term,
    entries: Vec<Entry>,
    /// The voters as of the base, then those of each entry that changes them. Never empty.
    voters: Vec<(LogIndex, Voters)>,
}

impl Log {
    /// A log whose entries follow the index `base`. `voters` is the configuration at `base`.
    pub(super) fn new(
        base: LogIndex,
        term: Term,
        voters: BTreeSet<NodeId>,
        entries: Vec<Entry>,
    ) -> Log {
        let mut voters = Vec::from([(base, Voters::of(voters))]);
        voters.extend(entries.iter().filter_map(change_in));
        Log {
            base,
            base_term: term,
            entries,
            voters,
        }
    }

    /// The log after a snapshot.
    pub(super) fn after(snapshot: &SnapshotMeta, entries: Vec<Entry>) -> Log {
        let voters = snapshot.voters.clone();
        Log::new(snapshot.index, snapshot.term, voters, entries)
    }

    /// The voters as of the base, and after each later change.
    pub(super) fn configurations(&self) -> impl Iterator<Item = &Voters> {
        self.voters.iter().map(|(_, voters)| voters)
    }

    /// The last voter configuration in the log, and the index of its entry.
    pub(super) fn voters_at_end(&self) -> (LogIndex, &Voters) {
        let (at, voters) = &self.voters[self.voters.len() - 1];
        (*at, voters)
    }

    /// The voter configuration as of `index`, and the index of its entry.
    pub(super) fn voters_at(&self, index: LogIndex) -> (LogIndex, &Voters) {
        let until = self.voters.partition_point(|(at, _)| *at <= index);
        let (at, voters) = &self.voters[until.saturating_sub(1)];
        (*at, voters)
    }

    /// Whether a node votes in any configuration that may take effect: the last committed one, or
    /// any later one.
    pub(super) fn may_vote(&self, node: NodeId, commit: LogIndex) -> bool {
        let votes = |(_, voters): &(LogIndex, Voters)| voters.contains(node);
        // The last configuration is always possible, and checking it needs no search.
        self.voters.last().is_some_and(votes)
            || self.possible_configurations(commit).iter().any(votes)
    }

    /// The index of the last configuration that is known to be committed.
    pub(super) fn committed_config_index(&self, commit: LogIndex) -> LogIndex {
        let first = self.possible_configurations(commit).first();
        first.map_or(LogIndex(0), |(index, _)| *index)
    }

    /// The last configuration that is known to be committed, and all later ones. A change begins
    /// only after the previous one is committed, so a joint entry proves that even when a restart
    /// has reset `commit`.
    fn possible_configurations(&self, commit: LogIndex) -> &[(LogIndex, Voters)] {
        if self.voters.len() == 1 {
            return &self.voters;
        }
        let committed = self.voters.partition_point(|(index, _)| *index <= commit);
        let last_change = self.voters.iter().rposition(|(_, it)| it.is_joint());
        let from = committed.max(last_change.unwrap_or(0)).saturating_sub(1);
        &self.voters[from..]
    }

    /// The index of the last compacted entry; 0 if there is none.
    pub(super) fn base(&self) -> LogIndex {
        self.base
    }

    pub(super) fn last_index(&self) -> LogIndex {
        LogIndex(self.base.0 + self.entries.len() as u64)
    }

    pub(super) fn last_term(&self) -> Term {
        let last = self.entries.last();
        last.map_or(self.base_term, |entry| entry.term)
    }

    pub(super) fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.entries.get(self.position(index)?)
    }

    /// The term at `index`; 0 before the first entry, `None` after the last one and for a compacted
    /// entry.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index == self.base {
            return Some(self.base_term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Whether this log is no newer than one with this last term and index: the election
    /// restriction (§3.6.1).
    pub(super) fn is_no_newer_than(&self, last_term: Term, last_index: LogIndex) -> bool {
        (last_term, last_index) >= (self.last_term(), self.last_index())
    }

    /// The last index at or below `index` whose term is at most `term`; both sides of a conflict
    /// walk back with it. Before the base every `index` may match.
    pub(super) fn find_conflict_by_term(&self, index: LogIndex, term: Term) -> LogIndex {
        let Some(end) = index.0.checked_sub(self.base.0) else {
            return index;
        };
        let end = usize::try_from(end).unwrap_or(usize::MAX);
        let end = end.min(self.entries.len());
        let kept = self.entries[..end].partition_point(|entry| entry.term <= term);
        LogIndex(self.base.0 + kept as u64)
    }

    /// How many of `entries`, from the first one, this log already holds. Compacted entries are
    /// committed, so they match those of any leader.
    pub(super) fn known(&self, entries: &[Entry]) -> usize {
        let is_here = |entry: &&Entry| {
            entry.index < self.base || self.term_at(entry.index) == Some(entry.term)
        };
        entries.iter().take_while(is_here).count()
    }

    /// Puts the next entry at the end.
    pub(super) fn push(&mut self, entry: Entry) {
        self.voters.extend(change_in(&entry));
        self.entries.push(entry);
    }

    /// Truncates the log at the index of the first entry, and appends the contiguous `entries`.
    /// True if that adds or removes a change of the voters.
    pub(super) fn put(&mut self, entries: &[Entry]) -> bool {
        let Some(at) = entries.first().and_then(|first| self.position(first.index)) else {
            return false;
        };
        self.entries.truncate(at);
        self.entries.extend_from_slice(entries);
        let end = LogIndex(self.base.0 + at as u64);
        let removes_change = self.voters_at_end().0 > end;
        self.voters.retain(|(index, _)| *index <= end);
        self.voters.extend(entries.iter().filter_map(change_in));
        removes_change || self.voters_at_end().0 > end
    }

    /// The last entry that does not fit into `bytes_max`, counted backwards from `index`.
    pub(super) fn last_beyond(&self, index: LogIndex, bytes_max: usize) -> LogIndex {
        let mut bytes = 0_usize;
        let mut earlier = self.entries.iter().rev().filter(|it| it.index <= index);
        let beyond = earlier.find(|entry| {
            bytes = bytes.saturating_add(size_of(entry));
            bytes > bytes_max
        });
        beyond.map_or(self.base, |entry| entry.index)
    }

    /// Drops the entries up to and including `index`.
    pub(super) fn drop_up_to(&mut self, index: LogIndex) {
        let (Some(term), Some(at)) = (self.term_at(index), self.position(index)) else {
            return;
        };
        self.entries.drain(..=at);
        // Between two snapshots of a steady load, the log only doubles.
        self.entries.shrink_to(4 * self.entries.len());
        (self.base, self.base_term) = (index, term);
        let passed = self.voters.partition_point(|(at, _)| *at <= index);
        self.voters.drain(..passed.saturating_sub(1));
    }

    /// The entries from `from`, bounded by number and bytes; at least one if there is any.
    pub(super) fn batch(&self, from: LogIndex, entries_max: usize, bytes_max: usize) -> Vec<Entry> {
        let rest = self.entries_from(from);
        let mut bytes = 0_usize;
        let fits = |(nth, entry): &(usize, &Entry)| {
            bytes = bytes.saturating_add(size_of(entry));
            *nth == 0 || (*nth < entries_max && bytes <= bytes_max)
        };
        let taken = rest.iter().enumerate().take_while(fits).count();
        rest[..taken].to_vec()
    }

    /// All entries from `index` on; none if that entry is compacted.
    pub(super) fn entries_from(&self, index: LogIndex) -> &[Entry] {
        let rest = self.position(index).and_then(|at| self.entries.get(at..));
        rest.unwrap_or_default()
    }

    fn position(&self, index: LogIndex) -> Option<usize> {
        let offset = index.0.checked_sub(self.base.0)?.checked_sub(1)?;
        Some(usize::try_from(offset).unwrap_or(usize::MAX))
    }
}

/// The voter configuration in an entry, if it has one.
fn change_in(entry: &Entry) -> Option<(LogIndex, Voters)> {
    Some((entry.index, Voters::clone(entry.voters.as_ref()?)))
}

/// The size of an entry without its command.
const ENTRY_BYTES: usize = 32;

/// The approximate size of an entry in bytes.
pub(super) fn size_of(entry: &Entry) -> usize {
    size_of_data(entry.data.len())
}

/// Bytes of an entry whose command has `bytes` bytes.
pub(super) fn size_of_data(bytes: usize) -> usize {
    bytes.saturating_add(ENTRY_BYTES)
}
