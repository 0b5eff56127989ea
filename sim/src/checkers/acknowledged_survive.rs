//! Durability: every acknowledged write is in every log at the end (leader completeness, Raft
//! thesis §3.6.3, as a client sees it).

use std::collections::BTreeMap;

use quorate_core::id::{ClientId, LogIndex, NodeId, RequestId};

use super::Verdict;

/// The log index of each acknowledged request.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    acknowledged: BTreeMap<(ClientId, RequestId), LogIndex>,
}

impl Checker {
    /// A client got an acknowledgement of its request.
    ///
    /// # Errors
    /// The same request was acknowledged at another index before.
    pub fn acknowledged(
        &mut self,
        client: ClientId,
        request: RequestId,
        index: LogIndex,
    ) -> Verdict {
        let first = *self.acknowledged.entry((client, request)).or_insert(index);
        must!(
            first == index,
            "{client} {request} took effect at {first} and at {index}"
        )
    }

    /// Distinct acknowledged requests.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.acknowledged.len() as u64
    }

    /// The indexes of acknowledged requests that are missing from a node's committed entries.
    pub fn missing(
        &self,
        mut request: impl FnMut(LogIndex) -> Option<(ClientId, RequestId)>,
    ) -> impl Iterator<Item = LogIndex> {
        let all = self.acknowledged.iter();
        all.filter_map(move |(it, index)| (request(*index) != Some(*it)).then_some(*index))
    }

    /// The violation message for an acknowledged request that a node lacks. It is lost only if the
    /// node has committed past it.
    #[must_use]
    pub fn describe_missing(&self, node: NodeId, at: LogIndex, commit: LogIndex) -> String {
        if commit < at {
            return format!(
                "{node} has not caught up: it has committed up to {commit}, and a write was \
                 acknowledged at {at}"
            );
        }
        let mut all = self.acknowledged.iter();
        match all.find(|(_, index)| **index == at) {
            Some(((client, request), _)) => {
                format!("{node} lost {client} {request}, acknowledged at {at}")
            }
            None => format!("{node} lost the write acknowledged at {at}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn lost_or_repeated_write_is_rejected() {
        let (client, request) = (ClientId(1), RequestId(2));
        let mut checker = Checker::default();
        assert_eq!(checker.acknowledged(client, request, LogIndex(7)), Ok(()));
        assert_eq!(checker.acknowledged(client, request, LogIndex(7)), Ok(()));
        assert_eq!(checker.missing(|_| Some((client, request))).count(), 0);
        assert_eq!(checker.missing(|_| None).next(), Some(LogIndex(7)));
        let describe = |commit| checker.describe_missing(NodeId(1), LogIndex(7), LogIndex(commit));
        assert!(describe(7).contains("n1 lost"));
        assert!(describe(6).contains("n1 has not caught up"));
        let other = Some((client, RequestId(3)));
        assert_eq!(checker.missing(|_| other).count(), 1);
        assert!(checker.acknowledged(client, request, LogIndex(8)).is_err());
    }
}
