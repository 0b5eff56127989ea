//! Raft: pre-vote and check-quorum election, log replication, commit and recovery (Raft thesis §3,
//! §9.6, §6.2).
//!
//! The state machine does no disk I/O. It emits each write as [`Output::Persist`], and each message
//! that depends on writes as [`Output::Promise`]. The node holds a promise until all earlier writes
//! are durable. A promise to the node itself returns as an input, so its own vote and
//! acknowledgement count exactly when they are durable.
//!
//! Example: n1 leads n2 and n3. All three logs end with entry 7, which is committed.
//!
//! 1. n1 gets [`Input::Propose`] and appends entry 8. It persists the entry, promises itself an
//!    acknowledgement, and sends `Append` to n2 and n3 at once.
//! 2. n2 persists entry 8 and promises n1 an `AppendReply`, which leaves after n2's fsync.
//! 3. n1 receives that reply and, after its own fsync, its own. Two of three voters hold entry 8
//!    durably, so n1 reports [`Output::Committed`] up to 8.
//! 4. n1's next `Append` carries the commit index 8. Now n2 reports the entry as committed too.
//!
//! Invariants:
//!
//! * I1. At most one vote per term, durable before it is sent, so there is at most one leader per
//!   term (§3.4).
//! * I2. A node asks for votes, and leads, only after its own vote is durable. Otherwise it could
//!   crash, forget the term with a part of its log, campaign in the same term again and win with
//!   votes that were granted to its first request, for a longer log.
//! * I3. A leader never changes its own entries; a follower removes entries only on a conflicting
//!   term, and never a committed one (§3.5).
//! * I4. An acknowledgement is a promise even when the append carried no new entries: the entries
//!   that it acknowledges may not be durable yet.
//! * I5. Only an entry of the current term is committed by counting (§3.6.2). The commit index
//!   never decreases, and each entry is reported once, in order.
//! * I6. A voter in contact with a leader refuses to elect another one and keeps its term (§6.2,
//!   §9.6); a leader that no majority answers steps down (check-quorum).
//! * I7. A snapshot covers committed entries only. Once it is durable, the node may drop the
//!   entries up to its index and the records before it (log compaction, §5).
//!
//! Layout: `election` (roles, votes, timeouts) with `jitter` (timeouts grow with measured delays),
//! `eligibility` (of leaders and candidates), `replication` (the leader and its followers) over
//! `progress` (what the leader knows of one follower), `configuration` (voter changes), `transfer`
//! (of leadership; witnesses), `reads` (linearizable, with and without a lease), `log` (in memory),
//! `snapshot` (taken, sent and installed), `storage` (the durable records, and recovery from them),
//! `bootstrap` (of a cluster, and of a node that has lost its disk); `message`, `notice`.

mod bootstrap;
mod configuration;
mod election;
mod eligibility;
mod jitter;
mod log;
mod message;
mod notice;
mod progress;
mod reads;
mod replication;
mod snapshot;
mod storage;
#[cfg(test)]
mod tests;
mod transfer;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

pub use bootstrap::Waiting;
use bootstrap::{Bootstrap, Rebuild};
use election::{ElectionHistory, Votes};
use eligibility::Eligibility;
use jitter::Jitter;
use log::Log;
pub use message::{
    Append, AppendOutcome, AppendReply, Entry, Heartbeat, InstallSnapshot, LeaderStepDown, Message,
    NewLog, NewLogReply, PreVote, PreVoteReply, ReadIndex, ReadIndexReply, ReadPurpose,
    SnapshotReply, TimeoutNow, Vote, VoteReply, VoterInfo, VoterQuery,
};
pub use notice::{Cause, Notice, PeerFault, Stats, TransferCause, TransferRefused};
use reads::PendingReads;
pub use reads::Unconfirmed;
use replication::LeaderState;
use serde::{Deserialize, Serialize};
use snapshot::Compaction;
pub use snapshot::{
    Assembly, ReceivedSnapshot, SNAPSHOT_BYTES_MAX, Snapshot, SnapshotMeta, SnapshotPart,
};
pub(crate) use storage::RECORD_BYTES;
pub use storage::{Record, Recovered};
use transfer::Transfer;
pub use transfer::{BACKLOG_WAIT_MAX, Members};

use crate::id::{LogIndex, NodeId, Term, Ticket};
use crate::id_map::IdSet;
use crate::payload::Payload;
use crate::seed::Random;
use crate::settings::{ms, secs, settings};
use crate::time::{Deadline, Time, Timer, Wake};
use crate::voters::{ChangeRefused, VoterChange, Voters};

settings! {
    /// Settings of consensus.
    pub struct Config in "raft" {
        /// Time between two heartbeats of the leader.
        heartbeat_interval: Duration = ms(50), wan ms(250); ms(1) => secs(60);
        /// The leader sends every Nth heartbeat to a learner with an up-to-date log, in rotation.
        /// In a large cluster it sends fewer, since each heartbeat goes to about ten learners at
        /// most. A larger number costs the leader less, and a learner detects a lost message later.
        learner_heartbeat_divisor: u32 = 20; 1 => 1_000;
        /// The shortest time that a follower waits without a leader before it campaigns; at least 3
        /// heartbeats. Measured delays extend it, up to 1.5 s.
        election_timeout_min: Duration = ms(150), wan ms(1000); ms(3) => secs(600);
        /// The longest such wait. The timeout is drawn between the two, so that candidates rarely
        /// split the vote.
        election_timeout_max: Duration = ms(300), wan ms(2000); ms(4) => secs(600);
        /// This node waits this much longer than the others before it campaigns, so that they are
        /// preferred as leaders. A node with a newer log or without rivals still wins.
        election_priority_delay: Duration = ms(0); ms(0) => secs(600);
        /// The maximum drift of any node's clock, in parts per million. With 0 no clock is trusted,
        /// and a linearizable read costs a round trip to a majority. Above 0 the leader answers
        /// reads under a lease. Then a clock that drifts more, jumps, or stops with a suspended
        /// machine can cause a stale read, and a failed leader is not replaced before
        /// `election_timeout_min` has passed. When you turn leases off or lower that timeout, keep
        /// each node stopped for the old timeout.
        lease_drift_ppm: u32 = 0; 0 => 200_000;
        /// While each write follows the last one within this time, a new commit index waits up to
        /// this long for the next append, which saves a message for each follower. Followers apply
        /// those writes that much later, unless they proposed them. 0 sends it at once.
        commit_piggyback: Duration = ms(2); ms(0) => ms(50);
        /// Entries in one message.
        entries_per_append_max: usize = 512; 1 => 65_536;
        /// Payload bytes in one message, at most a fifth of `transport.queue_bytes_max`.
        /// One entry may exceed it alone.
        bytes_per_append_max: usize = 48 * 1024; 1024 => 1 << 20;
        /// The number of unacknowledged messages with entries or snapshot parts per follower. A
        /// long message counts as several, so that all of them fit into
        /// `transport.queue_bytes_max`.
        appends_in_flight_max: usize = 64; 1 => 4096;
        /// The maximum number of uncommitted entries; further proposals are refused. Internal
        /// proposals, such as the grant of a role, have twice this limit.
        uncommitted_max: usize = 4096; 1 => 4096;
        /// The maximum size of all uncommitted entries; one entry may exceed it while no other is
        /// uncommitted. A higher limit admits larger bursts, and costs a leader memory and disk
        /// while its majority is slow or unreachable. Below 16 KiB sessions move slowly, because an
        /// entry places only a few buckets.
        uncommitted_bytes_max: usize = 8 << 20; 256 => 1 << 30;
        /// A node takes a snapshot and compacts its log after this many bytes of committed entries,
        /// or after the size of its last snapshot if that is larger. Most nodes wait up to 7/8
        /// longer, so that not all write at once. A lower value costs more disk writes; a higher
        /// one costs memory, disk space and startup time.
        snapshot_bytes: usize = 4 << 20; 256 => 1 << 30;
    }
}

/// The role of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// Replicates without a vote.
    Learner,
    /// Follows, or waits for a leader.
    Follower,
    /// Asks for pre-votes, to learn whether it could win an election.
    PreCandidate,
    /// Asks for votes.
    Candidate,
    /// Accepts proposals, and replicates its log to all other nodes.
    Leader,
}

/// An input of [`Raft::step`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A message from a peer, or one of this node's promises to itself that has become durable.
    Received {
        /// The authenticated sender, or this node.
        from: NodeId,
        /// The decoded message.
        message: Message,
    },
    /// Append commands, in this order; only a leader can. They share one record and one message per
    /// follower, up to the size limits of those.
    Propose {
        /// The encoded commands, one for each entry.
        data: Vec<Payload>,
    },
    /// Append an internal command of the cluster, which has a higher backlog limit than writes.
    /// Only internal commands may change a role, since a lease renewal need not wait for other
    /// entries.
    ProposeInternal {
        /// The encoded command.
        data: Payload,
    },
    /// Change the voters; only a leader can.
    Change {
        /// The voters to add and to remove.
        change: VoterChange,
        /// The command that asks for it; both entries of the change carry it.
        data: Payload,
    },
    /// Like `Change`, even if no majority of the new voters is reachable.
    ForceChange {
        /// The voters to add and to remove.
        change: VoterChange,
        /// As in `Change`.
        data: Payload,
    },
    /// Confirm a linearizable read. A node that does not lead asks the leader for the read index.
    Read {
        /// Identifies the read in [`Output::Readable`] or [`Output::ReadRefused`].
        ticket: Ticket,
    },
    /// Transfer leadership to this voter, or to the most up-to-date one.
    Transfer {
        /// The transfer target.
        to: Option<NodeId>,
    },
    /// A node waits for an entry that is committed: send it the commit index now, even if its disk
    /// has not acknowledged that entry.
    SendCommit {
        /// The node that proposed the entry.
        to: NodeId,
    },
    /// Take a snapshot now. Ignored if the last one covers the commit index, another one is under
    /// way, or the voters as of the commit index are joint.
    TakeSnapshot,
    /// The state as of `index`, which [`Output::SnapshotDue`] asked for.
    Compact {
        /// The last entry applied to the state.
        index: LogIndex,
        /// The encoded state, which becomes the snapshot.
        state: Payload,
    },
    /// The state that [`Output::SnapshotDue`] asked for is too large for a snapshot. Raft asks
    /// again after at least 16 MiB of further entries.
    SnapshotRefused,
    /// Install a snapshot from [`Output::Assembled`]: the node has checked that its state decodes.
    Install(ReceivedSnapshot),
    /// The local disk has completed no write for too long: a leader transfers leadership, or steps
    /// down.
    DiskStalled,
    /// A sync of the local disk took this long, so an election needs more time.
    SlowSync(Duration),
    /// This node is a witness: it votes without holding data of the application, so it should not
    /// lead.
    Witness,
    /// Whether this node is leaving the cluster: it votes until it is demoted, and should not lead.
    Leaving(bool),
    /// Whether this node drains before it is stopped: it keeps its vote, and should not lead.
    Draining(bool),
    /// This entry of the log has demoted the node, as [`Output::DemotionNeeded`] asked.
    Demoted {
        /// The index of that entry.
        at: LogIndex,
    },
    /// The host joins the cluster through this member. While the log is empty, this node trusts
    /// that member to confirm voters.
    Introduced {
        /// The member that the host chose to join through.
        by: NodeId,
    },
    /// A member has rejected this node, for example because it was removed from the cluster.
    RejectedBy {
        /// The member that rejects this node.
        node: NodeId,
    },
    /// A member reports that its cluster has removed this node, which therefore must not bootstrap
    /// another cluster from a new log.
    RemovalReported {
        /// The member that rejects this node as removed.
        by: NodeId,
    },
    /// A node became reachable: the leader replicates to it, as a learner if it has no vote.
    PeerUp {
        /// The node that is connected now.
        node: NodeId,
    },
    /// A node is known, perhaps without a connection yet: a leader will connect to it.
    PeerKnown {
        /// The member to connect to.
        node: NodeId,
    },
    /// A node is declared dead or its connection broke. This is a hint: it may shorten the wait
    /// before a pre-vote, and lets this node answer pre-votes as if the leader were silent. It
    /// never extends a timeout.
    PeerDown {
        /// The node that is dead or disconnected.
        node: NodeId,
        /// True when the failure detector has declared it dead: the leader then stops replicating
        /// to a learner.
        dead: bool,
    },
    /// A node's address refuses connections. This hint shortens the wait after `PeerDown`.
    ConnectionRefused {
        /// The node that was dialled.
        node: NodeId,
    },
}

/// An output of [`Raft::step`]: an action for the node to perform, or a change of Raft's state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send now; may be lost.
    Send {
        /// The node picks the connection to it, or dials.
        to: NodeId,
        /// The transport does not retransmit it.
        message: Message,
    },
    /// Send once everything persisted so far is durable. A node also sends its own vote and
    /// acknowledgement to itself in this way.
    Promise {
        /// Another node, or this one.
        to: NodeId,
        /// A vote request, a vote or an acknowledgement.
        message: Message,
    },
    /// Make durable, in this order.
    Persist(Record),
    /// All entries up to this one are committed, and are in the log (`Raft::entry`). After a
    /// restart they are reported again, from the snapshot on.
    Committed {
        /// The new commit index.
        up_to: LogIndex,
    },
    /// Asks for a snapshot of the state as of this entry, the last one reported as committed.
    SnapshotDue {
        /// The last entry that the snapshot must cover.
        index: LogIndex,
    },
    /// A leader's snapshot has arrived completely. If its state decodes, the node answers with
    /// [`Input::Install`].
    Assembled(ReceivedSnapshot),
    /// A proposal could not be appended.
    Rejected {
        /// The encoded command, returned to its proposer.
        data: Payload,
        /// Tells the proposer whether to repeat it or to give up.
        why: Rejection,
    },
    /// A read may be answered from a state that has applied at least the entry at `index`.
    Readable {
        /// The ticket of the [`Input::Read`].
        ticket: Ticket,
        /// The read index.
        index: LogIndex,
    },
    /// A read is not confirmed.
    ReadRefused {
        /// The ticket of the [`Input::Read`].
        ticket: Ticket,
        /// Why it is not confirmed. The host may repeat the read.
        why: Unconfirmed,
    },
    /// The voters are not changed.
    ChangeRefused {
        /// The command that asked for it.
        data: Payload,
        /// The condition that the change does not meet.
        why: ChangeRefused,
    },
    /// As leader: a follower has begun or cancelled leaving the cluster.
    LeavingChanged,
    /// The voters have changed: this is the last configuration in the log.
    Voters(Voters),
    /// This node is rebuilding and knows a leader: it must be demoted before it can continue.
    /// Repeated until [`Input::Demoted`].
    DemotionNeeded {
        /// Makes the demotion take effect once.
        token: u64,
    },
    /// The result of an [`Input::Transfer`].
    Transferred(Result<NodeId, TransferRefused>),
    /// Role, term or known leader changed.
    Changed(SoftState),
    /// Something an operator may want to know.
    Note(Notice),
}

/// Why a proposal is not appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rejection {
    /// This node does not lead, is transferring leadership, or has committed nothing of its term
    /// yet.
    NotLeading,
    /// The limit on uncommitted entries or bytes is reached.
    Backlog,
    /// The leader first probes learners that are to become voters, since an idle learner answers
    /// rarely. Propose the change again.
    LearnerNotReady,
    /// A majority of the new voters needs a voter that is still catching up, has just lost its
    /// connection, or has stored no recent entry. Propose the change again.
    VoterNotReady,
}

/// The volatile state that other subsystems need to know: term, role and leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SoftState {
    /// The current term.
    pub term: Term,
    /// This node's role in it.
    pub role: Role,
    /// The leader of the term, if known.
    pub leader: Option<NodeId>,
}

/// A leader's contact with a majority of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Majority {
    /// When a majority last answered.
    pub answered: Time,
    /// How long its answer to the next heartbeat is overdue.
    pub overdue: Duration,
}

/// The Raft state machine of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    config: Config,
    /// A follower's window has `appends_in_flight_max` slots of this many bytes.
    slot_bytes: usize,
    me: NodeId,
    /// The voters in force: the last ones in the log, committed or not (thesis §4.1).
    voters: Voters,
    random: Random,
    stats: Stats,
    term: Term,
    vote: Option<NodeId>,
    log: Log,
    /// The last snapshot, taken or installed. The log starts after it, or after the previous one.
    snapshot: Option<Snapshot>,
    /// A leader's snapshot, as far as it has arrived.
    assembly: Option<Assembly>,
    compaction: Compaction,
    commit: LogIndex,
    /// The highest commit index that the latest leader has sent.
    leader_commit: LogIndex,
    /// As leader: the bytes of the entries above the commit index.
    uncommitted_bytes: usize,
    state: RaftState,
    leader: Option<NodeId>,
    /// When the last message of the leader arrived; `None` while the leader counts as down.
    last_contact: Option<Time>,
    /// With leases: until when this node grants no vote.
    no_vote_until: Option<Time>,
    election: Timer,
    history: ElectionHistory,
    /// Measured delays, which extend all election timeouts.
    jitter: Jitter,
    /// Nodes that have connected and not died since: the leader replicates to them, voters or not.
    reachable: IdSet<NodeId>,
    /// Other known nodes: the leader connects to them one by one.
    unconnected: IdSet<NodeId>,
    /// Two reasons why this node should not lead. [`Members`] reports them for other nodes.
    is_witness: bool,
    is_draining: bool,
    /// A node that leaves still obeys a `TimeoutNow` before this.
    accepts_transfer_until: Time,
    /// The nodes that are leaving the cluster: this node and, on a leader, its followers.
    leaving: BTreeSet<NodeId>,
    /// What the last [`Output::Changed`] reported.
    announced: SoftState,
    /// Set while this node may have lost its votes and entries with its disk. It does not vote
    /// then.
    rebuild: Option<Rebuild>,
    /// Set while the log is new, and the node does not know yet whether this is its first start or
    /// it has lost its disk.
    bootstrap: Option<Bootstrap>,
    /// The voters that bootstrapped the cluster, if this node was one of them: see
    /// [`Record::Bootstrapped`].
    initial_voters: BTreeMap<NodeId, Option<u64>>,
    /// Whether a voter that has lost its disk requests its demotion without an operator.
    rebuilds_itself: bool,
    /// The command of the first entry of the log, if this node writes it.
    bootstrap_entry: Payload,
    pending_reads: PendingReads,
    eligibility: Eligibility,
    /// During a step, the caller's outputs. Empty between steps.
    out: Vec<Output>,
}

/// A role with its state.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum RaftState {
    Learner,
    Follower,
    PreCandidate(Votes),
    Candidate(Votes),
    Leader(Box<LeaderState>),
}

impl RaftState {
    fn role(&self) -> Role {
        match self {
            RaftState::Learner => Role::Learner,
            RaftState::Follower => Role::Follower,
            RaftState::PreCandidate(_) => Role::PreCandidate,
            RaftState::Candidate(_) => Role::Candidate,
            RaftState::Leader(_) => Role::Leader,
        }
    }
}

impl Raft {
    /// Restores Raft from its durable state. `voters` applies only if that state names no voters. A
    /// node that is not a voter starts as a learner.
    #[must_use]
    pub fn recover(
        config: Config,
        me: NodeId,
        voters: BTreeSet<NodeId>,
        recovered: Recovered,
        random: Random,
        now: Time,
    ) -> Raft {
        let commit = recovered.base();
        let initial_voters = recovered.initial_voters;
        let voters = match initial_voters.is_empty() {
            true => voters,
            false => initial_voters.keys().copied().collect(),
        };
        let log = match &recovered.snapshot {
            Some(snapshot) => Log::after(snapshot.meta(), recovered.log),
            None => Log::new(LogIndex(0), Term(0), voters, recovered.log),
        };
        let voters = log.voters_at_end().1.clone();
        let term = recovered.term.max(log.last_term());
        let vote = recovered.vote.filter(|_| term == recovered.term);
        let rebuild = recovered.rebuild.map(Rebuild::of);
        let state = match log.may_vote(me, commit) && rebuild.is_none() {
            true => RaftState::Follower,
            false => RaftState::Learner,
        };
        let announced = SoftState {
            term,
            role: state.role(),
            leader: None,
        };
        let mut raft = Raft {
            slot_bytes: config.bytes_per_append_max.max(1),
            config,
            me,
            voters,
            random,
            stats: Stats::default(),
            term,
            vote,
            log,
            snapshot: recovered.snapshot,
            assembly: None,
            compaction: Compaction::default(),
            commit,
            leader_commit: LogIndex(0),
            uncommitted_bytes: 0,
            state,
            leader: None,
            last_contact: None,
            no_vote_until: None,
            election: Timer::default(),
            history: ElectionHistory::starting_at(now),
            jitter: Jitter::default(),
            reachable: IdSet::default(),
            unconnected: IdSet::default(),
            is_witness: false,
            is_draining: false,
            accepts_transfer_until: Time::ZERO,
            leaving: BTreeSet::new(),
            announced,
            rebuild,
            bootstrap: recovered.is_new.then(Bootstrap::default),
            initial_voters,
            rebuilds_itself: true,
            bootstrap_entry: Payload::default(),
            pending_reads: PendingReads::default(),
            eligibility: Eligibility::default(),
            out: Vec::new(),
        };
        raft.withhold_votes(now);
        raft.arm_first_election(now);
        raft.arm_bootstrap(now);
        raft
    }

    /// Sets the command of the first entry of the log, which the first leader of a new cluster
    /// writes. It is empty by default.
    pub(crate) fn set_bootstrap_entry(&mut self, data: Payload) {
        self.bootstrap_entry = data;
    }

    /// Handles one input and appends the outputs.
    pub fn step(&mut self, now: Time, input: Input, members: &impl Members, out: &mut Vec<Output>) {
        mem::swap(&mut self.out, out);
        match input {
            Input::Tick => self.on_tick(now, members),
            Input::Received { from, message } => self.on_message(now, from, message, members),
            Input::SendCommit { to } => self.on_send_commit(to),
            Input::TakeSnapshot => self.on_take_snapshot(),
            Input::Compact { index, state } => self.on_compact(index, state),
            Input::SnapshotRefused => self.on_snapshot_refused(),
            Input::Install(received) => self.on_install(now, received),
            Input::Propose { data } => self.on_propose(now, data, false),
            Input::ProposeInternal { data } => self.on_propose(now, [data], true),
            Input::Change { change, data } => self.on_change(now, &change, data, false),
            Input::ForceChange { change, data } => self.on_change(now, &change, data, true),
            Input::Read { ticket } => self.on_read(now, ticket),
            Input::Transfer { to } => self.on_transfer(now, to, members),
            Input::DiskStalled => self.on_disk_stalled(now, members),
            Input::SlowSync(took) => self.jitter.on_slow_sync(now, took),
            Input::Witness => self.on_witness(now),
            Input::Demoted { at } => self.on_demoted(at),
            Input::Leaving(is_leaving) => self.on_leaving(now, is_leaving),
            Input::Draining(is_draining) => self.on_draining(now, is_draining),
            Input::Introduced { by } => self.on_introduced(by),
            Input::RejectedBy { node } => self.on_rejected_by(node),
            Input::RemovalReported { by } => self.on_removal_reported(by),
            Input::PeerUp { node } => self.on_peer_up(node),
            Input::PeerKnown { node } => self.on_peer_known(node),
            Input::PeerDown { node, dead } => self.on_peer_down(now, node, dead),
            Input::ConnectionRefused { node } => self.on_connection_refused(now, node),
        }
        mem::swap(&mut self.out, out);
    }

    /// When the next [`Input::Tick`] is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let mut first = self.election.deadline(Wake::Election);
        let mut include = |deadline| first = Deadline::earliest(first, deadline);
        include(self.pending_reads_deadline());
        include(self.bootstrap.as_ref().and_then(Bootstrap::deadline));
        if let RaftState::Leader(state) = &self.state {
            include(state.heartbeat.deadline(Wake::Heartbeat));
            include(state.quorum_check.deadline(Wake::QuorumCheck));
            include(state.announcement.timer.deadline(Wake::Commit));
            include(state.read_check.deadline(Wake::Read));
            include(state.transfer.as_ref().map(Transfer::deadline));
        }
        first
    }

    /// Role, term and leader.
    #[must_use]
    pub fn soft_state(&self) -> SoftState {
        SoftState {
            term: self.term,
            role: self.state.role(),
            leader: self.leader,
        }
    }

    /// The voters in force.
    #[must_use]
    pub const fn voters(&self) -> &Voters {
        &self.voters
    }

    /// The nodes that have lost their votes in the part of the log that is not compacted.
    #[must_use]
    pub fn former_voters(&self) -> BTreeSet<NodeId> {
        let all = self.log.configurations().flat_map(Voters::iter);
        all.filter(|it| !self.voters.contains(*it)).collect()
    }

    /// The nodes known to be leaving the cluster: this node and, on a leader, its followers.
    #[must_use]
    pub const fn leaving(&self) -> &BTreeSet<NodeId> {
        &self.leaving
    }

    /// When this node last received a message from its leader; `None` once the leader counts as
    /// down.
    #[must_use]
    pub const fn last_contact(&self) -> Option<Time> {
        self.last_contact
    }

    /// When each other node last asked this leader to renew its lease.
    #[must_use]
    pub fn last_renewals(&self) -> Option<&BTreeMap<NodeId, Time>> {
        let RaftState::Leader(state) = &self.state else {
            return None;
        };
        Some(&state.last_renewals)
    }

    /// Whether this node, as the leader, replicates to a voter: the voter holds the log up to
    /// `index`, and has acknowledged a message within an election timeout. A voter with a stalled
    /// disk acknowledges nothing. The leader itself must have `index` on its disk.
    #[must_use]
    pub fn replicates_to(&self, now: Time, node: NodeId, index: LogIndex) -> bool {
        let RaftState::Leader(state) = &self.state else {
            return false;
        };
        let timeout = self.extended(now, self.config.election_timeout_max);
        node == self.me && state.matched >= index
            || state.followers.get(&node).is_some_and(|it| {
                !it.is_catching_up() && it.matched >= index && it.is_reachable(now, timeout)
            })
    }

    /// Keeps a follower's window within three quarters of its connection's queue. A full queue
    /// drops a message, and the follower then rejects all that were sent after it.
    pub(crate) fn fit_window_to_queue(&mut self, queue_bytes: usize) {
        let fitting = queue_bytes / 4 * 3 / self.config.appends_in_flight_max;
        self.slot_bytes = self.slot_bytes.min(fitting);
        // A whole message may leave while the window has any room, so it must fit into the rest.
        let append = &mut self.config.bytes_per_append_max;
        *append = (*append).min(queue_bytes / 5);
    }

    /// Whether this node is the only voter, and that configuration is committed.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        let (index, voters) = self.log.voters_at_end();
        index <= self.commit && voters.is_only(self.me)
    }

    /// The commit index.
    #[must_use]
    pub fn commit(&self) -> LogIndex {
        self.commit
    }

    /// The last entry known to be committed, even if this log does not hold it yet.
    #[must_use]
    pub fn known_commit(&self) -> LogIndex {
        self.commit.max(self.leader_commit)
    }

    /// The last snapshot, if there is one.
    #[must_use]
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_ref()
    }

    /// The index of the last compacted entry; 0 if there is none.
    #[must_use]
    pub fn base(&self) -> LogIndex {
        self.log.base()
    }

    /// The entry at `index`, if it is in the log and not compacted.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.entry(index)
    }

    /// The term of the entry at `index`, if it is known.
    #[must_use]
    pub fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.log.term_at(index)
    }

    /// The last index of the log, durable or not.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.log.last_index()
    }

    /// As leader: whether a majority answered within the last election timeout. As follower:
    /// whether a message of the leader arrived within it, since a leader without a majority steps
    /// down. A learner gets only some heartbeats, so it waits for two of them in addition: one may
    /// be lost with a connection. With a heartbeat every 50 ms and `learner_heartbeat_divisor` of
    /// 20 a learner that is cut off returns false after 2.3 s.
    #[must_use]
    pub fn has_quorum(&self, now: Time) -> bool {
        let mut timeout = self.extended(now, self.config.election_timeout_max);
        let last_contact = match &self.state {
            RaftState::Leader(state) => {
                return state.quorum_end(now, self.me, &self.voters, timeout) > Some(now);
            }
            RaftState::Follower => self.last_contact,
            RaftState::Learner => {
                let others = self.reachable.len() + self.unconnected.len();
                let turns = replication::learner_turns(&self.config, others);
                let interval = self.config.heartbeat_interval.saturating_mul(turns);
                timeout = timeout.saturating_add(interval.saturating_mul(2));
                self.last_contact
            }
            RaftState::PreCandidate(_) | RaftState::Candidate(_) => None,
        };
        self.leader.is_some()
            && last_contact.is_some_and(|last_contact| now.since(last_contact) < timeout)
    }

    /// What this node knows of its majority, if it leads.
    pub(crate) fn majority(&self, now: Time) -> Option<Majority> {
        let RaftState::Leader(state) = &self.state else {
            return None;
        };
        // A voter that waits for its disk is reachable, too.
        let last_answer = |it: &progress::Progress| it.last_contact.max(it.syncing_at);
        let answered = state.reached(&self.voters, (self.me, Some(now)), last_answer);
        let answered = answered.unwrap_or(Time::ZERO);
        let overdue = now.since(answered + self.config.heartbeat_interval);
        Some(Majority { answered, overdue })
    }

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    /// Resets the counters, the measured delays, the history of elections and the random stream, so
    /// that the state explorer can compare machines. With a fixed election timeout, two machines
    /// that are equal after this call behave alike.
    pub fn forget_past(&mut self, random: Random) {
        self.stats = Stats::default();
        self.jitter = Jitter::default();
        // The explorer repeats messages at any time, which covers the late answer to a pre-vote.
        self.history = ElectionHistory::default();
        self.random = random;
    }

    fn on_tick(&mut self, now: Time, members: &impl Members) {
        if let Some(due) = self.deadline() {
            self.jitter.on_delay(now, now.since(due.at));
        }
        self.on_bootstrap_timer(now);
        if self.election.fire(now) {
            self.on_election_timeout(now);
        }
        self.expire_pending_reads(now);
        self.on_leader_tick(now, members);
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message, members: &impl Members) {
        if self.is_leap(&message) {
            return self.fault(from, PeerFault::TermLeap);
        }
        if self.ignores_while_rebuilding(now, from, &message) {
            return;
        }
        match message {
            Message::PreVote(ask) => self.on_pre_vote(now, from, ask),
            Message::PreVoteReply(reply) => self.on_pre_vote_reply(now, from, reply),
            Message::Vote(ask) => self.on_vote(now, from, ask),
            Message::VoteReply(reply) => self.on_vote_reply(now, from, reply),
            Message::Append(append) => self.on_append(now, from, append),
            Message::AppendReply(reply) => self.on_append_reply(now, from, reply, members),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(now, from, &heartbeat),
            Message::TimeoutNow(call) => self.on_timeout_now(now, from, call),
            Message::InstallSnapshot(install) => self.on_install_snapshot(now, from, *install),
            Message::SnapshotReply(reply) => self.on_snapshot_reply(now, from, reply),
            Message::ReadIndex(ask) => self.on_read_index(now, from, ask),
            Message::ReadIndexReply(reply) => self.on_read_index_reply(from, &reply),
            Message::LeaderStepDown(message) => self.on_leader_step_down(now, from, &message),
            Message::NewLog(ask) => self.on_new_log(from, ask),
            Message::NewLogReply(reply) => self.on_new_log_reply(now, from, reply),
            Message::VoterQuery(query) => self.on_voter_query(from, query),
            Message::VoterInfo(info) => self.on_voter_info(from, info),
        }
    }

    fn is_leader(&self) -> bool {
        matches!(self.state, RaftState::Leader(_))
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.out.push(Output::Send { to, message });
    }

    /// Sends a message once everything persisted so far is durable.
    fn promise(&mut self, to: NodeId, message: Message) {
        self.out.push(Output::Promise { to, message });
    }

    fn persist(&mut self, record: Record) {
        self.out.push(Output::Persist(record));
    }

    fn note(&mut self, notice: Notice) {
        self.out.push(Output::Note(notice));
    }

    /// Reports that a peer broke a rule.
    fn fault(&mut self, from: NodeId, fault: PeerFault) {
        self.note(Notice::PeerFault { from, fault });
    }
}
