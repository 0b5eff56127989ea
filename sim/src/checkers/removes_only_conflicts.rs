//! A node truncates its log only at a conflict: the first overwritten entry has another term (Raft
//! thesis §3.5). A leader only appends. A node's own snapshot keeps the later entries; only a
//! leader's snapshot replaces the whole log.

use std::collections::VecDeque;

use quorate_core::id::{LogIndex, NodeId, Term};
use quorate_core::id_map::IdMap;
use quorate_core::raft::Entry;

use super::Verdict;

/// The log entries that a node has written, synced or not, in index order.
#[derive(Clone, Debug, Default)]
struct Log {
    terms: Vec<(LogIndex, Term)>,
    /// The entries themselves, until all checkers have seen them committed.
    entries: VecDeque<Entry>,
}

/// The logs of all nodes.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    logs: IdMap<NodeId, Log>,
}

impl Checker {
    /// A process has started with these entries.
    pub fn started(&mut self, node: NodeId, entries: &[Entry]) {
        let log = Log {
            terms: terms(entries).collect(),
            entries: entries.iter().cloned().collect(),
        };
        self.logs.insert(node, log);
    }

    /// An entry that a node has written. A step that commits many entries may also compact them, so
    /// the node itself may no longer have it.
    #[must_use]
    pub fn entry(&self, node: NodeId, index: LogIndex) -> Option<&Entry> {
        let entries = &self.logs.get(&node)?.entries;
        entries.get(entries.binary_search_by_key(&index, |it| it.index).ok()?)
    }

    /// Drops the entries up to `seen`, which all checkers have seen committed.
    pub fn forget(&mut self, node: NodeId, seen: LogIndex) {
        let Some(log) = self.logs.get_mut(&node) else {
            return;
        };
        while log.entries.pop_front_if(|it| it.index <= seen).is_some() {}
    }

    /// A leader's snapshot has replaced the log.
    pub fn installed(&mut self, node: NodeId) {
        self.logs.remove(&node);
    }

    /// A process has rewritten the entries that follow its snapshot.
    ///
    /// # Errors
    /// They differ from the entries it had before.
    pub fn kept(&self, node: NodeId, entries: &[Entry]) -> Verdict {
        let log = self.logs.get(&node);
        let stands = |entry| log.is_some_and(|log| log.terms.binary_search(&entry).is_ok());
        match terms(entries).find(|it| !stands(*it)) {
            None => Ok(()),
            Some((index, _)) => Err(format!(
                "{node} changes entry {index} when it rewrites the log after its snapshot"
            )),
        }
    }

    /// A process has written entries.
    ///
    /// # Errors
    /// They overwrite an entry of the same term.
    pub fn wrote(&mut self, node: NodeId, entries: &[Entry]) -> Verdict {
        let Some(first) = entries.first() else {
            return Ok(());
        };
        let log = self.logs.get_or_insert_with(node, Log::default);
        let mut over = None;
        while let Some(last) = log.terms.pop_if(|(index, _)| *index >= first.index) {
            over = Some(last);
        }
        let is_overwritten = |it: &mut Entry| it.index >= first.index;
        while log.entries.pop_back_if(is_overwritten).is_some() {}
        log.terms.extend(terms(entries));
        log.entries.extend(entries.iter().cloned());
        must!(
            over != Some((first.index, first.term)),
            "{node} truncates its log at {}, where it already held the entry of term {}",
            first.index,
            first.term
        )
    }
}

fn terms(entries: &[Entry]) -> impl Iterator<Item = (LogIndex, Term)> {
    entries.iter().map(|entry| (entry.index, entry.term))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::payload::Payload;

    fn entry(term: u64, index: u64) -> Entry {
        Entry {
            term: Term(term),
            index: LogIndex(index),
            data: Payload::default(),
            voters: None,
        }
    }

    #[test]
    fn truncation_without_a_conflict_is_rejected() {
        let (mut checker, node) = (Checker::default(), NodeId(1));
        checker.started(node, &[entry(1, 1)]);
        assert_eq!(checker.wrote(node, &[entry(1, 2), entry(1, 3)]), Ok(()));
        assert_eq!(checker.wrote(node, &[entry(2, 3)]), Ok(()));
        assert_eq!(checker.kept(node, &[entry(1, 2), entry(2, 3)]), Ok(()));
        assert!(checker.kept(node, &[entry(1, 3)]).is_err());
        assert!(checker.wrote(node, &[entry(1, 2)]).is_err());
        checker.installed(node);
        assert_eq!(checker.wrote(node, &[entry(2, 9)]), Ok(()));
    }

    #[test]
    fn entries_are_kept_until_they_are_overwritten_committed_or_replaced() {
        let (mut checker, node) = (Checker::default(), NodeId(1));
        let kept = |checker: &Checker| {
            [5, 6, 7].map(|index| checker.entry(node, LogIndex(index)).map(|it| it.term.0))
        };
        checker.started(node, &[entry(1, 5), entry(1, 6)]);
        assert_eq!(checker.wrote(node, &[entry(1, 7)]), Ok(()));
        assert_eq!(kept(&checker), [Some(1); 3]);
        assert_eq!(checker.wrote(node, &[entry(2, 6)]), Ok(()));
        assert_eq!(kept(&checker), [Some(1), Some(2), None]);
        checker.forget(node, LogIndex(5));
        assert_eq!(kept(&checker), [None, Some(2), None]);
        checker.installed(node);
        assert_eq!(kept(&checker), [None; 3]);
    }
}
