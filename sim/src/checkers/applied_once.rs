//! The host's own state: every node applies the same commands in the same order, each exactly once,
//! also after restarts and snapshots, and gives the same replies.
//!
//! A replica counts the commands it applies and saves the count with its state. So the checker can
//! compare two replicas at the same count, whichever snapshot they started from.

use std::collections::BTreeSet;

use quorate_core::id::{ClientId, LogIndex, NodeId, RequestId};

use super::Verdict;

/// One application of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Application {
    /// The log index of the command.
    pub index: LogIndex,
    /// A digest of the reply.
    pub reply: u64,
}

/// The applied commands, in order.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    all: Vec<Application>,
    requests: BTreeSet<(ClientId, RequestId)>,
}

impl Checker {
    /// A replica that had applied `count` commands has applied one more.
    ///
    /// # Errors
    /// Another replica applied something else at that count, or the request took effect before.
    pub fn applied(
        &mut self,
        node: NodeId,
        count: u64,
        application: Application,
        request: Option<(ClientId, RequestId)>,
    ) -> Verdict {
        let place = usize::try_from(count).unwrap_or(usize::MAX);
        let Application { index, .. } = application;
        match self.all.get(place) {
            Some(first) if *first == application => Ok(()),
            Some(first) if first.index == index => Err(format!(
                "{node} replied to the command at {index} differently than the first replica did"
            )),
            Some(first) => Err(format!(
                "{node} applied entry {index} where other replicas applied entry {}",
                first.index
            )),
            None if place > self.all.len() => {
                Err(format!("{node} skipped commands before {index}"))
            }
            None => {
                self.all.push(application);
                must!(
                    request.is_none_or(|request| self.requests.insert(request)),
                    "{node} applied a repeated request at {index}"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_left_out_and_different_applications_are_rejected() {
        let at = |index, reply| Application {
            index: LogIndex(index),
            reply,
        };
        let request = |request| Some((ClientId(1), RequestId(request)));
        let mut checker = Checker::default();
        let mut applied = |node, count, application, of| {
            checker
                .applied(NodeId(node), count, application, request(of))
                .is_ok()
        };
        assert!(applied(1, 0, at(3, 7), 1));
        assert!(applied(1, 1, at(5, 8), 2));
        assert!(applied(2, 0, at(3, 7), 1), "another node");
        assert!(!applied(2, 1, at(3, 7), 1), "the same entry again");
        assert!(!applied(2, 1, at(5, 9), 2), "another reply");
        assert!(!applied(2, 3, at(9, 9), 3), "something is left out");
        assert!(!applied(2, 2, at(9, 9), 2), "a repeated request");
    }
}
