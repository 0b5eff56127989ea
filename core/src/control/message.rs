//! The messages about proposals, and about admissions that a node has missed.

use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::command::{Command, Envelope, Outcome};
use super::machines::MachineCommand;
use crate::id::{ClientId, Epoch, LogIndex, NodeId, RequestId};

/// The messages of the control plane. All may be lost: the sender repeats `Forward` and
/// `AdmissionQuery` for as long as it needs an answer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// "Please append this."
    Forward(Forward),
    /// "This is its outcome."
    Answer(Answer),
    /// "I have no leader: am I rejecting a voter by mistake?"
    AdmissionQuery(AdmissionQuery),
    /// "These voters are not removed."
    AdmissionInfo(AdmissionInfo),
}

impl Message {
    /// The command for a replicated state that this message forwards, if any. A command that the
    /// hosts cannot decode would halt that state on every node. So when a non-voter forwards one,
    /// the driver passes it on only if its own host can decode it; the proposer repeats it.
    #[must_use]
    pub fn machine_command(&self) -> Option<&MachineCommand> {
        let Message::Forward(forward) = self else {
            return None;
        };
        let Command::Machine(command) = &forward.envelope.command else {
            return None;
        };
        Some(command)
    }
}

/// A proposal on its way to the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Forward {
    /// The command, with the client and request that identify it.
    pub envelope: Arc<Envelope>,
}

/// The leader's answer, after it applied the entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Answer {
    /// The client of the forwarded proposal.
    pub client: ClientId,
    /// Its request number.
    pub request: RequestId,
    /// Which try of it: the epoch that its command named, or 0.
    pub epoch: Epoch,
    /// The index of its entry; 0 when the leader refused to append it.
    pub index: LogIndex,
    /// Its effect, or why it was refused.
    pub outcome: Outcome,
}

/// A question to a voter, from a node that rejects removed nodes and has no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AdmissionQuery {
    /// The last entry that the sender has applied. Only a node that has applied more answers.
    pub applied: LogIndex,
}

/// The answer to [`AdmissionQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AdmissionInfo {
    /// The last entry that the sender has applied.
    pub applied: LogIndex,
    /// The voters that its log names, without those that are removed as of that entry.
    pub voters: Vec<NodeId>,
}
