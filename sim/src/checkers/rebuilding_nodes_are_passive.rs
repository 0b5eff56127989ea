//! A node whose disk was lost, or may have been, takes no part in consensus before it is demoted,
//! and does not vote before it has committed that demotion itself (Raft thesis §3.8: a server's
//! promises must survive it).

use std::collections::BTreeMap;

use quorate_core::id::{LogIndex, NodeId};
use quorate_core::raft::Message;

use super::Verdict;

/// A lost disk, and the progress of the rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Loss {
    /// The client id under which the node's demotion is proposed.
    client: u64,
    /// The committed entry that demoted it.
    demoted_at: Option<LogIndex>,
}

/// The nodes that are being rebuilt.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    losses: BTreeMap<NodeId, Loss>,
}

impl Checker {
    /// A process has started, with the client id of its demotion if it has lost its disk.
    pub fn started(&mut self, node: NodeId, client: Option<u64>) {
        let Some(client) = client else {
            self.losses.remove(&node);
            return;
        };
        if self.losses.get(&node).is_none_or(|it| it.client != client) {
            let demoted_at = None;
            self.losses.insert(node, Loss { client, demoted_at });
        }
    }

    /// A request of this client is committed.
    pub fn committed(&mut self, client: u64, index: LogIndex) {
        for loss in self.losses.values_mut() {
            if loss.client == client {
                loss.demoted_at.get_or_insert(index);
            }
        }
    }

    /// A node with commit index `commit` sends a Raft message.
    ///
    /// # Errors
    /// It is being rebuilt and may not send this message yet.
    pub fn sent(&self, node: NodeId, commit: LogIndex, message: &Message) -> Verdict {
        let is_vote = match message {
            Message::PreVoteReply(reply) => reply.granted,
            Message::VoteReply(reply) => reply.granted,
            Message::PreVote(_) | Message::Vote(_) => true,
            Message::Append(_)
            | Message::AppendReply(_)
            | Message::Heartbeat(_)
            | Message::TimeoutNow(_)
            | Message::InstallSnapshot(_)
            | Message::SnapshotReply(_)
            | Message::LeaderStepDown(_) => false,
            // They promise nothing.
            Message::ReadIndex(_)
            | Message::ReadIndexReply(_)
            | Message::NewLog(_)
            | Message::NewLogReply(_)
            | Message::VoterQuery(_)
            | Message::VoterInfo(_) => return Ok(()),
        };
        let Some(loss) = self.losses.get(&node) else {
            return Ok(());
        };
        match loss.demoted_at {
            None => Err(format!(
                "{node} has lost its disk and takes part in Raft before it is demoted"
            )),
            Some(at) if is_vote && commit < at => Err(format!(
                "{node} votes before its new log holds entry {at}, which demoted it"
            )),
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::Term;
    use quorate_core::raft::{AppendOutcome, AppendReply, VoteReply};

    #[test]
    fn answer_of_a_rebuilding_node_is_rejected() {
        let (mut checker, node) = (Checker::default(), NodeId(3));
        let answer = Message::AppendReply(AppendReply {
            term: Term(2),
            round: 7,
            outcome: AppendOutcome::Matched { index: LogIndex(4) },
            is_leaving: false,
            is_rebuilding: false,
            withholds_votes_ms: 0,
        });
        let vote = |granted| {
            let term = Term(2);
            Message::VoteReply(VoteReply { term, granted })
        };
        assert_eq!(checker.sent(node, LogIndex(0), &vote(true)), Ok(()));
        checker.started(node, Some(77));
        assert!(checker.sent(node, LogIndex(0), &answer).is_err());
        checker.committed(78, LogIndex(8));
        assert!(checker.sent(node, LogIndex(0), &answer).is_err());
        checker.committed(77, LogIndex(9));
        checker.started(node, Some(77));
        assert_eq!(checker.sent(node, LogIndex(8), &answer), Ok(()));
        assert!(checker.sent(node, LogIndex(8), &vote(true)).is_err());
        assert_eq!(checker.sent(node, LogIndex(8), &vote(false)), Ok(()));
        assert_eq!(checker.sent(node, LogIndex(9), &vote(true)), Ok(()));
        checker.started(node, Some(79));
        assert!(checker.sent(node, LogIndex(9), &answer).is_err(), "again");
        checker.started(node, None);
        assert_eq!(checker.sent(node, LogIndex(0), &vote(true)), Ok(()));
    }
}
