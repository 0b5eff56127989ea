//! State machine safety: no two nodes apply different entries at one index (Raft thesis §3.6.3,
//! figure 3.2). A node that applies again after a restart must apply the same.

use quorate_core::control::State;
use quorate_core::id::{ClientId, LogIndex, NodeId, RequestId};
use quorate_core::raft::Entry;
use quorate_core::wire::codec;

use super::Verdict;
use crate::trace::digest;

/// The entry applied at each index, from 1.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    applied: Vec<Applied>,
}

#[derive(Clone, Debug)]
struct Applied {
    digest: u64,
    request: Option<(ClientId, RequestId)>,
}

/// The request that an entry carries: the first two fields of its envelope.
#[must_use]
pub fn request_of(entry: &Entry) -> Option<(ClientId, RequestId)> {
    codec::decode(entry.data.get(..size_of::<(ClientId, RequestId)>())?).ok()
}

impl Checker {
    /// A node applied an entry; true when it is the first to apply at this index.
    ///
    /// # Errors
    /// Another entry was applied at this index, or no node has applied the entry before it.
    pub fn applied(&mut self, node: NodeId, entry: &Entry) -> Result<bool, String> {
        let digest = digest(entry);
        let slot = usize::try_from(entry.index.0.wrapping_sub(1)).unwrap_or(usize::MAX);
        match self.applied.get(slot) {
            Some(first) if first.digest == digest => Ok(false),
            Some(_) => Err(format!(
                "{node} applied an entry at {} (term {}) that differs from the one first applied \
                 there",
                entry.index, entry.term
            )),
            None if slot == self.applied.len() => {
                let request = request_of(entry);
                self.applied.push(Applied { digest, request });
                Ok(true)
            }
            None => Err(format!("{node} applied {} out of order", entry.index)),
        }
    }

    /// The request that was applied at `index`, if one was.
    #[must_use]
    pub fn request(&self, index: LogIndex) -> Option<(ClientId, RequestId)> {
        let slot = usize::try_from(index.0.checked_sub(1)?).ok()?;
        self.applied.get(slot)?.request
    }
}

/// Two nodes have applied the log up to the same index, or restored a snapshot of it.
///
/// # Errors
/// Their states differ.
pub fn same_state((one, state): (NodeId, &State), (other, theirs): (NodeId, &State)) -> Verdict {
    let at = state.applied();
    must!(
        state == theirs,
        "{one} and {other} have different states at entry {at}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::{LogIndex, Term};
    use quorate_core::payload::Payload;

    fn entry(index: u64, data: &[u8]) -> Entry {
        Entry {
            index: LogIndex(index),
            term: Term(1),
            data: Payload::copy_from(data),
            voters: None,
        }
    }

    #[test]
    fn different_entry_at_one_index_is_rejected() {
        let mut checker = Checker::default();
        assert_eq!(checker.applied(NodeId(1), &entry(1, b"a")), Ok(true));
        assert_eq!(checker.applied(NodeId(2), &entry(1, b"a")), Ok(false));
        assert_eq!(checker.applied(NodeId(2), &entry(2, b"b")), Ok(true));
        assert!(checker.applied(NodeId(1), &entry(2, b"c")).is_err());
        assert!(checker.applied(NodeId(1), &entry(4, b"d")).is_err());
        assert!(checker.applied(NodeId(1), &entry(0, b"d")).is_err());
    }
}
