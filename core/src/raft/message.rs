//! The messages of Raft (Raft thesis §3, §9.6). One struct per message, so that the frame header
//! names its type.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::snapshot::SnapshotPart;
use crate::id::{LogIndex, NodeId, Term};
use crate::payload::Payload;
use crate::voters::Voters;

/// One entry of the control log.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The term of the leader that created it.
    pub term: Term,
    /// Its position.
    pub index: LogIndex,
    /// The command; empty in a new leader's first entry, and in one that tests the voters' disks.
    pub data: Payload,
    /// The voters from this entry on, if it changes them; in force as soon as it is appended.
    pub voters: Option<Arc<Voters>>,
}

/// The messages of the consensus protocol. `Vote`, a granted `VoteReply` and a matched
/// `AppendReply` promise something and leave only when what they promise is durable.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Message {
    /// "Would you vote for me in `term`?" Changes nothing at the receiver (thesis §9.6).
    PreVote(PreVote),
    /// Whether the sender would vote for the pre-candidate.
    PreVoteReply(PreVoteReply),
    /// A request for a vote; leaves once the candidate's own vote is durable.
    Vote(Vote),
    /// The answer; durable first when granted.
    VoteReply(VoteReply),
    /// Entries, commit index and heartbeat.
    Append(Append),
    /// The answer; durable first when it claims entries.
    AppendReply(AppendReply),
    /// Leadership transfer: the receiver campaigns at once (thesis §3.10).
    TimeoutNow(TimeoutNow),
    /// A part of a snapshot, for a follower whose next entry the leader has compacted.
    InstallSnapshot(Box<InstallSnapshot>),
    /// How much of a snapshot has arrived. An `AppendReply` acknowledges it once it is durable.
    SnapshotReply(SnapshotReply),
    /// A follower or learner asks the leader for a read index (thesis §6.4).
    ReadIndex(ReadIndex),
    /// The read index, or the leader's refusal.
    ReadIndexReply(ReadIndexReply),
    /// "I have stepped down": a hint to the other voters.
    LeaderStepDown(LeaderStepDown),
    /// A node with a new log asks its peers whether they know the id of that log.
    NewLog(NewLog),
    /// The id under which the sender knows the receiver's log.
    NewLogReply(NewLogReply),
    /// The sender asks whether a node votes. That node leads or campaigns, but the sender's log
    /// does not name it as a voter.
    VoterQuery(VoterQuery),
    /// Whether the sender's log names that node as a voter.
    VoterInfo(VoterInfo),
    /// A heartbeat that overtakes a long append or a snapshot.
    Heartbeat(Heartbeat),
}

impl Message {
    /// The `Syncing` reply that a node may send at once, while this promise waits for the disk.
    pub(crate) fn while_syncing(&self) -> Option<Message> {
        let Message::AppendReply(reply) = self else {
            return None;
        };
        let outcome = AppendOutcome::Syncing;
        Some(Message::AppendReply(AppendReply { outcome, ..*reply }))
    }

    /// Whether this acknowledgement can replace an earlier one that is not sent yet.
    pub(crate) fn supersedes(&self, earlier: &Message) -> bool {
        use AppendOutcome::Matched;
        /// Each block of this many entries keeps an acknowledgement of its own, so that the leader
        /// applies and answers a long backlog in short steps.
        const BLOCK: u64 = 256;
        let (Message::AppendReply(new), Message::AppendReply(old)) = (self, earlier) else {
            return false;
        };
        let (Matched { index }, Matched { index: old_index }) = (new.outcome, old.outcome) else {
            return false;
        };
        let is_later = new.term == old.term && new.round >= old.round && index >= old_index;
        is_later && index.0 / BLOCK == old_index.0 / BLOCK
    }

    /// The term in the message, if it has one.
    pub(super) fn term(&self) -> Option<Term> {
        Some(match self {
            Message::PreVote(ask) => ask.term,
            Message::PreVoteReply(reply) => reply.term,
            Message::Vote(ask) => ask.term,
            Message::VoteReply(reply) => reply.term,
            Message::Append(append) => append.term,
            Message::AppendReply(reply) => reply.term,
            Message::Heartbeat(heartbeat) => heartbeat.term,
            Message::TimeoutNow(call) => call.term,
            Message::InstallSnapshot(install) => install.term,
            Message::SnapshotReply(reply) => reply.term,
            Message::LeaderStepDown(hint) => hint.term,
            Message::ReadIndex(_)
            | Message::ReadIndexReply(_)
            | Message::NewLog(_)
            | Message::NewLogReply(_)
            | Message::VoterQuery(_)
            | Message::VoterInfo(_) => return None,
        })
    }
}

/// A pre-vote request: would the receiver vote for the sender?
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreVote {
    /// The term the sender would campaign in.
    pub term: Term,
    /// Its last entry.
    pub last_index: LogIndex,
    /// The term of that entry.
    pub last_term: Term,
}

/// The answer to [`PreVote`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PreVoteReply {
    /// The term asked about when granted; the receiver's own term when refused.
    pub term: Term,
    /// Whether it would vote.
    pub granted: bool,
}

/// A candidate's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Vote {
    /// The candidate's term.
    pub term: Term,
    /// Its last entry.
    pub last_index: LogIndex,
    /// The term of that entry.
    pub last_term: Term,
    /// The leader transferred leadership to the candidate, so contact with that leader is no reason
    /// to refuse.
    pub by_transfer: bool,
}

/// The answer to [`Vote`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoteReply {
    /// The voter's term.
    pub term: Term,
    /// Whether the vote is given.
    pub granted: bool,
}

/// The leader's entries.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Append {
    /// The leader's term.
    pub term: Term,
    /// The leader's number for this message; unique within its leadership, growing. Or
    /// [`Append::UNANSWERED`].
    pub round: u64,
    /// The entry before the first one sent.
    pub prev_index: LogIndex,
    /// The term of that entry. The follower accepts the entries only if its entry there has this
    /// term.
    pub prev_term: Term,
    /// The leader's commit index.
    pub commit: LogIndex,
    /// New entries, contiguous from `prev_index + 1`; empty in a heartbeat.
    pub entries: Vec<Entry>,
}

impl Append {
    /// The round of a message that only carries the commit index and needs no answer. A later
    /// heartbeat finds out if it was lost.
    pub const UNANSWERED: u64 = 0;
}

/// The answer to [`Append`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct AppendReply {
    /// The follower's term.
    pub term: Term,
    /// The round it answers; [`Append::UNANSWERED`] if the message was of an earlier term.
    pub round: u64,
    /// The result of the append.
    pub outcome: AppendOutcome,
    /// The follower is leaving the cluster: another node should vote in its place.
    pub is_leaving: bool,
    /// The follower is still joining or is being rebuilt: it would ignore an election.
    pub is_rebuilding: bool,
    /// For how long after the append the follower grants no vote; 0 if it has leases off.
    pub withholds_votes_ms: u32,
}

/// The result of an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AppendOutcome {
    /// The follower's log equals the leader's up to `index`, durably.
    Matched {
        /// The last equal index.
        index: LogIndex,
    },
    /// The entry at `prev_index` is missing or of another term. The leader goes back to the last of
    /// its own entries at or below `index` whose term is at most `term`: a whole term per round
    /// trip.
    Conflict {
        /// The highest index that may still match.
        index: LogIndex,
        /// The follower's term at that index.
        term: Term,
    },
    /// The follower has the message, and `Matched` waits for its disk. This confirms the leader,
    /// and promises nothing about the log.
    Syncing,
    /// The answer to a [`Heartbeat`]. It also confirms the leader, and promises nothing.
    Following,
}

/// Shows that the leader is up. Unlike an empty [`Append`] it names no entry, so it can overtake.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The leader's term.
    pub term: Term,
    /// Repeated in the answer. An ordinary heartbeat that is sent with this one has the same round.
    pub round: u64,
    /// The leader's commit index. It applies only to a log that ends with an entry of `term`.
    pub commit: LogIndex,
}

/// The leader transfers leadership to the receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TimeoutNow {
    /// The leader's term.
    pub term: Term,
}

/// A part of the leader's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstallSnapshot {
    /// The leader's term.
    pub term: Term,
    /// Numbered together with its appends.
    pub round: u64,
    /// The leader's commit index, which may be far ahead of the snapshot's index.
    pub commit: LogIndex,
    /// The part; without bytes it is a heartbeat, and asks how much has arrived.
    pub part: SnapshotPart,
}

/// The answer to [`InstallSnapshot`] that reports how much has arrived.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SnapshotReply {
    /// The follower's term.
    pub term: Term,
    /// The round it answers.
    pub round: u64,
    /// The last entry that the snapshot covers.
    pub index: LogIndex,
    /// The number of its bytes that have arrived.
    pub held: u64,
}

/// A request for the read index of one read. It has no term, since the leader of any term may
/// answer it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadIndex {
    /// A random number of the sender's boot.
    pub boot: u64,
    /// The sender's number for this read, unique in its boot.
    pub number: u64,
    /// What the read is for.
    pub purpose: ReadPurpose,
}

/// Why a node asks for a read index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ReadPurpose {
    /// Its host reads.
    Read,
    /// It renews the lease of its roles, so the reads of hosts must not crowd it out. The leader
    /// waits only for such leases: no other request may renew one.
    Renewal,
    /// It tests whether a renewal would complete in time. This renews nothing on either side.
    RenewalTest,
}

/// The answer to [`ReadIndex`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadIndexReply {
    /// The boot that asked.
    pub boot: u64,
    /// The number of the `ReadIndex` request that this answers.
    pub number: u64,
    /// The read index: the commit index of a node that still led after the request arrived. `None`
    /// if the node does not lead, or could not confirm that it does.
    pub index: Option<LogIndex>,
}

/// The leader has stepped down, and its term has no leader now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LeaderStepDown {
    /// The term it led.
    pub term: Term,
    /// The number of voters with a more up-to-date log than the receiver; they campaign first.
    pub rank: u32,
}

/// Asks whether the receiver knows the id of the sender's new log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewLog {
    /// The random id of the sender's log.
    pub id: u64,
}

/// The answer to [`NewLog`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NewLogReply {
    /// The id under which the sender knows the receiver's log. If the sender's log is new too, this
    /// is the id in the query. Otherwise it is the id recorded at the bootstrap, if both nodes
    /// bootstrapped the cluster together.
    pub yours: Option<u64>,
    /// The id of the sender's log, while that is new.
    pub own: Option<u64>,
    /// Whether the receiver is a voter according to the sender's log.
    pub has_vote: bool,
}

/// Asks whether a leader or candidate is a voter, because the sender's log does not name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoterQuery {
    /// The leader or candidate in question.
    pub node: NodeId,
}

/// The answer to [`VoterQuery`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct VoterInfo {
    /// The node asked about.
    pub node: NodeId,
    /// Whether it is a voter according to the sender's log.
    pub has_vote: bool,
    /// The last entry of the sender's log.
    pub last_index: LogIndex,
}
