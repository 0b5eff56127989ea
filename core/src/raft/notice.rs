//! Diagnostics of consensus: every change of role with its cause, and why elections repeat.

use core::fmt;
use core::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::{Role, Waiting};
use crate::id::{LogIndex, NodeId, Term};
use crate::metric::metrics;

/// What an operator may want to know about consensus.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Notice {
    /// The role changed.
    RoleChanged {
        /// The role that it had.
        from: Role,
        /// The role that it has now.
        to: Role,
        /// The term after the change.
        term: Term,
        /// What caused the change of role.
        cause: Cause,
    },
    /// An election timed out and is repeated. Reported for the 1st, 2nd, 4th, … time in a row.
    ElectionRepeated {
        /// The term of the failed election.
        term: Term,
        /// The number of consecutive failed attempts.
        attempts: u32,
        /// Voters that granted their vote, this node included.
        granted: u32,
        /// Voters that refused it; the others did not answer.
        refused: u32,
    },
    /// The leader transfers leadership; [`Notice::TransferEnded`] reports the outcome.
    TransferBegun {
        /// The transfer target.
        to: NodeId,
        /// What caused the transfer.
        why: TransferCause,
    },
    /// The transfer of leadership succeeded or failed.
    TransferEnded {
        /// The transfer target.
        to: NodeId,
        /// Success, or the reason for the failure.
        outcome: Result<(), TransferRefused>,
    },
    /// The log has removed this leader from the voters, and it steps down.
    Removed {
        /// The term it led.
        term: Term,
    },
    /// This node took a snapshot, which replaces the log up to `index`.
    SnapshotTaken {
        /// The last entry that the snapshot covers.
        index: LogIndex,
        /// The size of the snapshot in bytes.
        bytes: u64,
    },
    /// The leader's snapshot replaced a log that lagged too far behind.
    SnapshotInstalled {
        /// The sender.
        from: NodeId,
        /// The last entry that the snapshot covers.
        index: LogIndex,
        /// The size of the snapshot in bytes.
        bytes: u64,
    },
    /// The disk of this node was lost: it asks the cluster to demote it, and takes no part
    /// before that.
    Rebuilding {
        /// The leader that it asks.
        leader: NodeId,
    },
    /// This node, whose disk was lost, has been rebuilt: it may vote again if the log makes it a
    /// voter.
    Rebuilt {
        /// The entry that demoted it.
        at: LogIndex,
    },
    /// All initial voters run and none has seen a cluster: this node takes part from now on.
    Bootstrapped,
    /// This node takes no part in consensus yet.
    Waiting(Waiting),
    /// A message broke a rule; it was ignored.
    PeerFault {
        /// The sender.
        from: NodeId,
        /// What was wrong.
        fault: PeerFault,
    },
}

/// Why a role changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cause {
    /// No message from a leader arrived for this long.
    Silence(Duration),
    /// The failure detector or a broken connection reported the leader down.
    LeaderDown,
    /// The leader stepped down and notified its voters.
    LeaderSteppedDown,
    /// A majority granted the pre-vote.
    PreVotesWon,
    /// A majority granted the vote.
    VotesWon,
    /// A majority refused, or the election timed out.
    ElectionLost,
    /// Another node is in a higher term.
    HigherTerm(Term),
    /// Another node leads this term.
    LeaderFound(NodeId),
    /// No majority answered for an election timeout (check-quorum).
    QuorumLost,
    /// The leader transferred leadership to this node.
    LeadershipTransferred,
    /// The local disk has stalled, and no voter could take over.
    DiskStalled,
    /// The cluster was just bootstrapped.
    Bootstrapped,
    /// The log makes this node a voter.
    VoterAdded,
    /// The log makes this node a learner.
    VoterRemoved,
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum TransferCause {
    /// The host asked for it.
    Asked,
    /// The local disk has stalled.
    DiskStalled,
    /// This node is a witness: it led because no other voter could.
    Witness,
    /// This node is leaving the cluster.
    Leaving,
    /// This node is draining before it stops, and keeps its vote.
    Draining,
}

/// Why a leadership transfer is refused or fails.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Error,
)]
#[non_exhaustive]
pub enum TransferRefused {
    /// This node does not lead, or is about to step down because it loses its vote.
    #[error(fmt = fmt_not_leader)]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The node leads already.
    #[error("that node leads already")]
    AlreadyLeads,
    /// The node replicates, but has no vote, or is losing it.
    #[error("that node is a learner; make it a voter first")]
    Learner,
    /// No voter has this id: it was removed, or never was one.
    #[error("no voter has that id")]
    Unknown,
    /// The named voter is dead, or no other voter is reachable.
    #[error("no voter that could take over answers")]
    NoReachableVoter,
    /// An earlier transfer is under way.
    #[error("a leadership transfer to {to} is already in progress")]
    Pending {
        /// The target of that transfer.
        to: NodeId,
    },
    /// The node did not take over in time. This one still leads, but that node may campaign late.
    #[error("that node did not take over in time; it may still begin an election")]
    TimedOut,
    /// Another node became leader meanwhile.
    #[error("another node was elected meanwhile")]
    Deposed,
    /// The node is a witness, is draining or is leaving: it votes, and does not lead while another
    /// can.
    #[error(
        "that node should not lead: it is a witness, is draining or is leaving; name another voter"
    )]
    Witness,
}

fn fmt_not_leader(leader: &Option<NodeId>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match leader {
        Some(it) => write!(f, "this node does not lead; ask {it}"),
        None => f.write_str("this node does not lead, and knows no leader"),
    }
}

/// What a peer did wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerFault {
    /// Entries that do not follow each other, or an empty set of voters.
    GapInEntries,
    /// A claim to hold entries this leader never sent.
    ImpossibleMatch,
    /// A snapshot with invalid metadata or a wrong checksum.
    WrongSnapshot,
    /// A second leader in one term.
    ConflictingLeader,
    /// An attempt to overwrite a committed entry. If the leader is honest, a voter has lost entries
    /// that it had acknowledged.
    OverwritesCommitted,
    /// It leads, campaigns or contests a leader, and no node confirms that it votes.
    NoVoter,
    /// Its term is further ahead than elections can explain. If it is honest, it must be rebuilt.
    TermLeap,
}

metrics! {
    /// Counters since the node started.
    #[derive(Copy, Hash)]
    pub struct Stats {
        /// Elections that this node won.
        leader_elections: Counter in Failover,
        /// Times this node stopped leading.
        leader_step_downs: Counter in Raft,
        /// Transfers of leadership that this node began, whether or not they succeeded.
        leadership_transfers: Counter in Raft,
        /// Elections in which this node was a candidate.
        elections_started: Counter in Raft,
        /// Elections started by a leadership transfer.
        elections_by_transfer: Counter in Raft,
        /// Times this node asked whether it could win an election.
        pre_votes_started: Counter in Raft,
        /// Changes of the voters that this node began as leader.
        voter_changes: Counter in Raft,
        /// Proposals that this node appended as leader, without the entries of Raft itself.
        entries_proposed: Counter in Raft,
        /// Entries known to be committed.
        entries_committed: Counter in Raft,
        /// Appends of this leader that a follower refused because its log did not match.
        entries_conflicting: Counter in Raft,
        /// Proposals rejected because too many entries or bytes were uncommitted.
        entries_rejected: Counter in Raft,
        /// Linearizable reads answered under the leader's lease.
        reads_by_lease: Counter in Raft,
        /// Linearizable reads, and renewals of role leases, for which this node asked the leader
        /// for a read index.
        reads_by_leader: Counter in Raft,
        /// Snapshots taken.
        snapshots_taken: Counter in Raft,
        /// Snapshots installed from a leader.
        snapshots_installed: Counter in Raft,
    }
}
