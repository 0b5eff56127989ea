//! A model of the durable state of each node, for the checkers of promises. It tracks records
//! written and synced, and checks that a start finds them.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use quorate_core::durable::{Durable, Record};
use quorate_core::id::{LogIndex, Lsn, NodeId, Term};
use quorate_core::id_map::IdMap;
use quorate_core::raft;

use super::Verdict;

/// A change that no completed sync covers.
#[derive(Clone, Debug)]
struct Pending {
    lsn: Lsn,
    /// The node's term when it wrote the record.
    term: Term,
    change: Change,
}

/// What a record changes in the model. An append is one change for each entry.
#[derive(Clone, Copy, Debug)]
enum Change {
    Boot(u64),
    Vote(Term, Option<NodeId>),
    Rebuild(Option<u64>),
    Entry(LogIndex, Term),
    SnapshotPart {
        index: LogIndex,
        term: Term,
        is_last: bool,
    },
}

/// One disk.
#[derive(Clone, Debug, Default)]
struct Disk {
    boot: u64,
    vote: (Term, Option<NodeId>),
    /// The token of an unfinished rebuild.
    rebuild: Option<u64>,
    /// The last entry that the snapshot covers.
    base: (LogIndex, Term),
    /// The terms of the entries after it.
    log: Vec<Term>,
    pending: VecDeque<Pending>,
}

impl Disk {
    fn of(found: &Durable) -> Disk {
        let snapshot = found.raft.snapshot.as_ref().map(|it| it.meta());
        Disk {
            boot: found.boot,
            vote: (found.raft.term, found.raft.vote),
            rebuild: found.raft.rebuild,
            base: snapshot.map(|it| (it.index, it.term)).unwrap_or_default(),
            log: found.raft.log.iter().map(|entry| entry.term).collect(),
            pending: VecDeque::new(),
        }
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::Boot(boot) => self.boot = boot,
            Change::Vote(term, vote) => self.vote = (term, vote),
            Change::Rebuild(token) => self.rebuild = token,
            Change::Entry(index, term) => {
                self.log.truncate(self.slot(index));
                self.log.push(term);
            }
            Change::SnapshotPart { is_last: false, .. } => {}
            Change::SnapshotPart { index, term, .. } => self.take(index, term),
        }
    }

    /// Installs a complete snapshot and drops the entries that it replaces.
    fn take(&mut self, index: LogIndex, term: Term) {
        match self.entry(index) == Some(term) {
            true => drop(self.log.drain(..=self.slot(index))),
            false => self.log.clear(),
        }
        self.base = (index, term);
    }

    fn entry(&self, index: LogIndex) -> Option<Term> {
        match index == self.base.0 && index > LogIndex(0) {
            true => Some(self.base.1),
            false => self.log.get(self.slot(index)).copied(),
        }
    }

    fn covers(&self, index: LogIndex) -> bool {
        index <= self.base.0 || self.entry(index).is_some()
    }

    fn slot(&self, index: LogIndex) -> usize {
        let behind = index.0.checked_sub(self.base.0.0 + 1);
        behind.map_or(usize::MAX, |it| usize::try_from(it).unwrap_or(usize::MAX))
    }
}

impl fmt::Display for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ((term, vote), base) = (self.vote, self.base.0);
        let (entries, rebuild) = (self.log.len(), self.rebuild);
        write!(
            f,
            "term {term}, vote {vote:?}, {entries} entries after {base}, rebuild {rebuild:?}"
        )
    }
}

/// All disks.
#[derive(Clone, Debug, Default)]
pub struct DurableState {
    disks: IdMap<NodeId, Disk>,
    /// The lost disks of nodes that are being rebuilt, each with its rebuild token.
    lost: BTreeMap<NodeId, Vec<(u64, Disk)>>,
}

impl DurableState {
    /// A node has read the disk that it wrote to before.
    ///
    /// # Errors
    /// It does not recover all synced records followed by a prefix of the unsynced ones.
    pub fn recovered(&mut self, node: NodeId, found: &Durable) -> Verdict {
        let (found, synced) = (Disk::of(found), self.disk(node));
        let (old, new) = (synced.boot, found.boot);
        must!(
            old <= new,
            "{node} has synced boot {old}, but recovers boot {new}"
        )?;
        let mut model = synced.clone();
        while (model.vote, model.rebuild, model.base, &model.log)
            != (found.vote, found.rebuild, found.base, &found.log)
        {
            let Some(next) = model.pending.pop_front() else {
                return Err(format!("{node} has synced {synced}, but recovers {found}"));
            };
            model.apply(next.change);
        }
        Ok(())
    }

    /// A process has started with this state. `lost` is the rebuild token if it lost its disk.
    pub fn started(&mut self, node: NodeId, found: &Durable, lost: Option<u64>) {
        let before = self.disks.insert(node, Disk::of(found)).unwrap_or_default();
        let Some(token) = lost else {
            self.lost.remove(&node);
            return;
        };
        let lost = self.lost.entry(node).or_default();
        if lost.last().is_none_or(|(known, _)| *known != token) {
            lost.push((token, before));
        }
    }

    /// A process in `term` has written a record.
    pub fn wrote(&mut self, node: NodeId, lsn: Lsn, term: Term, record: &Record) {
        let pending = &mut self.disk(node).pending;
        let mut push = |change| pending.push_back(Pending { lsn, term, change });
        match record {
            Record::Boot { boot } => push(Change::Boot(*boot)),
            &Record::Raft(raft::Record::HardState { term, vote }) => push(Change::Vote(term, vote)),
            Record::Raft(raft::Record::Append { entries }) => {
                for entry in entries {
                    push(Change::Entry(entry.index, entry.term));
                }
            }
            Record::Raft(raft::Record::Snapshot(part)) => push(Change::SnapshotPart {
                index: part.of.index,
                term: part.of.term,
                is_last: part.offset + part.bytes.len() as u64 == part.of.len,
            }),
            &Record::Raft(raft::Record::Rebuild { token } | raft::Record::NewLog { id: token }) => {
                push(Change::Rebuild(Some(token)));
            }
            Record::Raft(raft::Record::Rebuilt | raft::Record::Bootstrapped { .. }) => {
                push(Change::Rebuild(None));
            }
            Record::BootstrapId(_) | Record::Raft(raft::Record::LogTail { .. }) => {}
        }
    }

    /// Everything up to `lsn` is durable. Returns the votes that have become durable.
    pub fn synced(&mut self, node: NodeId, lsn: Lsn) -> Vec<(Term, NodeId)> {
        let (disk, mut votes) = (self.disk(node), Vec::new());
        while let Some(next) = disk.pending.pop_front_if(|next| next.lsn <= lsn) {
            disk.apply(next.change);
            if let Change::Vote(term, Some(to)) = next.change {
                votes.push((term, to));
            }
        }
        votes
    }

    /// The last boot number that is durable.
    #[must_use]
    pub fn boot(&self, node: NodeId) -> u64 {
        self.disks.get(&node).map_or(0, |disk| disk.boot)
    }

    /// The durable term and vote.
    #[must_use]
    pub fn vote(&self, node: NodeId) -> (Term, Option<NodeId>) {
        self.disks.get(&node).map_or_default(|disk| disk.vote)
    }

    /// Whether the entry at `index` of this term is durable, or was on a disk that has since been
    /// lost. A lost copy counts because the node takes part in no majority until it is rebuilt.
    #[must_use]
    pub fn held(&self, node: NodeId, index: LogIndex, term: Term) -> bool {
        let lost = self.lost.get(&node).into_iter().flatten();
        let mut disks = lost.map(|(_, disk)| disk).chain(self.disks.get(&node));
        disks.any(|disk| disk.entry(index) == Some(term))
    }

    /// Whether the entry at `index` is durable, in the log or in a snapshot.
    #[must_use]
    pub fn holds(&self, node: NodeId, index: LogIndex) -> bool {
        self.disks.get(&node).is_some_and(|disk| disk.covers(index))
    }

    /// Like `holds`, but a lost disk also counts until the node is rebuilt.
    #[must_use]
    pub fn had(&self, node: NodeId, index: LogIndex) -> bool {
        let mut lost = self.lost.get(&node).into_iter().flatten();
        self.holds(node, index) || lost.any(|(_, disk)| disk.covers(index))
    }

    /// Whether entries at or before `index`, written in `term` or earlier, are still unsynced.
    #[must_use]
    pub fn has_unsynced(&self, node: NodeId, term: Term, index: LogIndex) -> bool {
        let Some(disk) = self.disks.get(&node) else {
            return false;
        };
        let touches = |pending: &Pending| match pending.change {
            Change::Entry(at, _) => at <= index,
            // A snapshot of the node's own log only repeats entries that are durable.
            Change::SnapshotPart { index: at, .. } => at <= index && disk.entry(at).is_none(),
            Change::Boot(_) | Change::Vote(..) | Change::Rebuild(_) => false,
        };
        disk.pending.iter().any(|it| it.term <= term && touches(it))
    }

    fn disk(&mut self, node: NodeId) -> &mut Disk {
        self.disks.get_or_insert_with(node, Disk::default)
    }
}

/// The term and the candidate of the vote in a record, if there is one.
#[must_use]
pub fn vote_of(record: &Record) -> Option<(Term, NodeId)> {
    let Record::Raft(raft::Record::HardState { term, vote }) = *record else {
        return None;
    };
    Some((term, vote?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::payload::Payload;
    use quorate_core::raft::{Entry, Snapshot};
    use std::collections::BTreeSet;

    impl DurableState {
        fn entry(&self, node: NodeId, index: LogIndex) -> Option<Term> {
            self.disks.get(&node)?.entry(index)
        }
    }

    fn entries(term: u64, index: u64) -> Record {
        let (term, index, data) = (Term(term), LogIndex(index), Payload::default());
        let entries = vec![Entry {
            term,
            index,
            data,
            voters: None,
        }];
        Record::Raft(raft::Record::Append { entries })
    }

    #[test]
    fn a_completed_sync_names_its_votes() {
        let (mut state, node) = (DurableState::default(), NodeId(1));
        for number in 1..=2 {
            let (term, vote) = (Term(number), Some(NodeId(2)));
            let record = Record::Raft(raft::Record::HardState { term, vote });
            state.wrote(node, Lsn(number), term, &record);
        }
        assert_eq!(state.synced(node, Lsn(1)), [(Term(1), NodeId(2))]);
        assert_eq!(state.synced(node, Lsn(2)), [(Term(2), NodeId(2))]);
        state.wrote(node, Lsn(3), Term(2), &Record::Boot { boot: 1 });
        assert_eq!(state.synced(node, Lsn(3)), []);
    }

    #[test]
    fn only_synced_records_survive_a_start() {
        let (mut durable_state, node) = (DurableState::default(), NodeId(1));
        durable_state.wrote(node, Lsn(1), Term(1), &Record::Boot { boot: 1 });
        durable_state.wrote(node, Lsn(2), Term(1), &entries(1, 1));
        durable_state.synced(node, Lsn(1));
        assert_eq!(
            (
                durable_state.boot(node),
                durable_state.entry(node, LogIndex(1))
            ),
            (1, None)
        );
        assert!(durable_state.has_unsynced(node, Term(1), LogIndex(1)));
        assert!(!durable_state.has_unsynced(node, Term(1), LogIndex(0)));
        durable_state.synced(node, Lsn(2));
        assert_eq!(durable_state.entry(node, LogIndex(1)), Some(Term(1)));
        durable_state.wrote(node, Lsn(3), Term(2), &entries(2, 1));
        assert!(
            !durable_state.has_unsynced(node, Term(1), LogIndex(1)),
            "an older promise"
        );
        durable_state.started(node, &Durable::default(), None);
        assert_eq!(durable_state.entry(node, LogIndex(1)), None);
        assert!(!durable_state.has_unsynced(node, Term(9), LogIndex(9)));
    }

    #[test]
    fn recovery_must_find_what_was_synced_and_may_find_more() {
        let (mut state, node) = (DurableState::default(), NodeId(1));
        let rebuild = Record::Raft(raft::Record::Rebuild { token: 7 });
        let records = [rebuild, entries(1, 1), entries(1, 2), entries(1, 3)];
        for (lsn, record) in (1..).zip(&records[..3]) {
            state.wrote(node, Lsn(lsn), Term(1), record);
        }
        state.synced(node, Lsn(2));
        let is_taken = [0..1, 0..2, 0..3, 0..4, 1..2].map(|found| {
            let mut durable = Durable::default();
            for record in &records[found] {
                durable.apply(record.clone());
            }
            state.recovered(node, &durable).is_ok()
        });
        assert_eq!(is_taken, [false, true, true, false, false]);
    }

    #[test]
    fn durable_snapshot_covers_the_entries_before_it() {
        let (mut durable_state, node) = (DurableState::default(), NodeId(1));
        let (voters, state) = (BTreeSet::from([node]), Payload::copy_from(b"state"));
        let snapshot = Snapshot::new(LogIndex(5), Term(2), voters, state);
        durable_state.wrote(node, Lsn(1), Term(1), &entries(1, 1));
        durable_state.synced(node, Lsn(1));
        for (lsn, part) in (2..).zip(snapshot.parts(3)) {
            let record = Record::Raft(raft::Record::Snapshot(part));
            durable_state.wrote(node, Lsn(lsn), Term(2), &record);
        }
        assert!(durable_state.has_unsynced(node, Term(2), LogIndex(5)));
        assert!(!durable_state.has_unsynced(node, Term(2), LogIndex(4)));
        durable_state.synced(node, Lsn(2));
        assert_eq!(durable_state.entry(node, LogIndex(5)), None, "half of it");
        durable_state.synced(node, Lsn(3));
        assert!(!durable_state.has_unsynced(node, Term(2), LogIndex(5)));
        assert_eq!(durable_state.entry(node, LogIndex(5)), Some(Term(2)));
        assert_eq!(durable_state.entry(node, LogIndex(1)), None);
        durable_state.wrote(node, Lsn(4), Term(2), &entries(2, 6));
        durable_state.synced(node, Lsn(4));
        assert_eq!(durable_state.entry(node, LogIndex(6)), Some(Term(2)));
    }
}
