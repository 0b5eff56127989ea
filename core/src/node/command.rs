//! The commands of the host and their answers.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::balance;
use crate::control::{self, Outcome, RoleState};
use crate::gossip::{StateEntry, StateRefused};
use crate::health::Measurement;
use crate::id::{ClientId, LogIndex, MachineName, NodeId, Peer, RequestId, RoleName, Term};
use crate::level::{Level, LevelRange};
use crate::membership::{Member, Reason};
use crate::payload::Payload;
use crate::quorum::Shortfall;
use crate::raft::{Role, SnapshotPart, TransferRefused, Unconfirmed, Waiting};
use crate::voters::Voters;

/// A request of the host. Each is answered exactly once, under its ticket.
///
/// An operation that only reads a node belongs in [`View`](super::View), not here. The exceptions
/// have callers without a view: remote clients ask for `Members` and `Status`, and scenarios also
/// for `Role`. `Read` and `ReadState` return data that is too large to publish after every step.
/// `ReadLatest`, `ConfirmRead` and `Backup` wait for other nodes or for the host.
///
/// Recordings and remote clients encode a variant by its position, so a new one goes last.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Join a cluster through these addresses. Answered when a member has accepted this node.
    Join {
        /// Where members listen.
        seeds: Vec<SocketAddr>,
    },
    /// Leave the cluster: transfer leadership and the vote, then announce the leave. Answered when
    /// that is disseminated.
    Leave,
    /// Put a command through the control log. Answered when it is applied.
    Propose {
        /// The client id and request id, for a host that retries by itself; with `None` the node
        /// assigns them. Take the client id from [`control::outside_client`], so that it cannot
        /// collide with the ids of a node.
        request: Option<(ClientId, RequestId)>,
        /// The command to propose.
        command: control::Command,
    },
    /// Transfer leadership. Only the leader can; answered when the other node campaigns with this
    /// one's vote, or when the transfer has failed.
    TransferLeadership {
        /// To this voter; `None` for the most up-to-date one.
        to: Option<NodeId>,
    },
    /// List the members that this node knows.
    Members,
    /// Get the node's status, including the leader and whether there is a quorum.
    Status,
    /// Get the holder of a role, as far as this node has applied the log.
    Role {
        /// The name of the role, such as `orders/primary`.
        role: RoleName,
    },
    /// Read a register, as far as this node has applied the log.
    Read {
        /// The name of the register.
        key: String,
    },
    /// Read a register linearizably: the result includes every write that any node acknowledged
    /// before this command. The leader confirms its leadership with a majority. Any other node asks
    /// the leader for a read index, and answers when it has applied that index.
    ReadLatest {
        /// The name of the register.
        key: String,
    },
    /// Perform only the read index step of [`ReadLatest`](Self::ReadLatest). A later read of the
    /// host's own state then sees every write that was acknowledged before this command.
    ConfirmRead,
    /// Deliver the next part of a state machine's saved state, in response to
    /// [`MachineWork::Save`](super::MachineWork::Save).
    MachineSaved {
        /// The state machine that saved it.
        machine: MachineName,
        /// The index that `MachineWork::Save` named.
        index: LogIndex,
        /// The bytes that follow those of the previous part.
        part: Payload,
        /// Whether this part completes the state.
        is_last: bool,
    },
    /// Write a key of this node's own state.
    SetState {
        /// Any key that does not begin with `quorate/`.
        key: String,
        /// The bytes that gossip spreads under it.
        value: Payload,
    },
    /// Delete a key of this node's own state.
    DeleteState {
        /// A key that `SetState` wrote.
        key: String,
    },
    /// Change the offer that this node publishes for load distribution.
    Offer(balance::Change),
    /// Read the state that nodes publish about themselves, as far as gossip has delivered it here.
    ReadState {
        /// The node whose state to read; `None` for all nodes.
        of: Option<NodeId>,
        /// Only keys with this prefix are returned.
        prefix: String,
    },
    /// Replace the addresses of one discovery source (a name, a LAN). The node uses them as seeds,
    /// and never stops trying them. Answered at once.
    Discovered {
        /// The number that the host has assigned to the source.
        source: u32,
        /// Where members may listen.
        addresses: Vec<SocketAddr>,
    },
    /// Report the measurements that the host's connections have taken themselves. Answered at once.
    Measured(Vec<Measurement>),
    /// Dial a node until it is a member. Answered when it is one.
    AddNode {
        /// The node that must answer at the address.
        node: NodeId,
        /// Where it listens.
        address: SocketAddr,
    },
    /// Read a part of a backup: the control state and the states of the host's state machines. For
    /// the first part, the answer waits for a snapshot of everything that this node has applied.
    /// That takes as long as the host needs to save its state machines.
    Backup {
        /// The offset of the part, in bytes.
        offset: u64,
    },
}

/// The answer to a [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Answer {
    /// A member has accepted this node.
    Joined,
    /// The vote is handed over, and the leave is disseminated or timed out.
    Left,
    /// The command is applied at `index`; every node finds the same outcome.
    Applied {
        /// The index of its log entry.
        index: LogIndex,
        /// Its effect, or why it was refused.
        outcome: Outcome,
    },
    /// Leadership went to this node.
    Transferred {
        /// The new leader.
        to: NodeId,
    },
    /// All known members, this node included.
    Members(Vec<Member>),
    /// The status of the node.
    Status(Box<Status>),
    /// The role, if it was granted and not deleted since.
    Role(Option<RoleState>),
    /// The register, if it exists.
    Register(Option<control::Register>),
    /// The read index is applied, so the host may read its own state.
    ReadConfirmed,
    /// The key is written.
    StateSet {
        /// The version of the key's current value.
        version: u64,
    },
    /// The key no longer has a value.
    StateDeleted {
        /// Whether it had one.
        existed: bool,
    },
    /// The keys found, by owner and key.
    State(Vec<StateEntry>),
    /// The node has accepted the command.
    Noted,
    /// The node is a member.
    Added(Member),
    /// A part of the last snapshot.
    Backup(SnapshotPart),
}

/// The status of a node.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The node and its boot.
    pub me: Peer,
    /// The Raft term.
    pub term: Term,
    /// Its Raft role in that term.
    pub role: Role,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// As leader: a majority answered within the election timeout. Otherwise: a message of a leader
    /// arrived within it. A learner gets only some heartbeats and allows for two of them in
    /// addition.
    pub has_quorum: bool,
    /// The voters, as of the last entry of its log. The node is one of them while `role` is not
    /// [`Role::Learner`].
    pub voters: Voters,
    /// The last entry known to be committed, even if this node does not have it yet.
    pub commit: LogIndex,
    /// The last entry applied to the control state.
    pub applied: LogIndex,
    /// The feature level in force, as of that entry.
    pub level: Level,
    /// The feature levels that this node's build supports.
    pub levels: LevelRange,
    /// Set while the node takes no part in decisions yet: the cluster is not bootstrapped, or the
    /// node's disk was lost.
    pub waiting: Option<Waiting>,
}

/// Whether the cluster can serve, as far as this node knows.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Quorum {
    /// A leader has a majority of the voters behind it, and nothing is missing.
    pub has_quorum: bool,
    /// A leader has a majority behind it: [`Status::has_quorum`].
    pub has_leader: bool,
    /// What is missing for a majority of live voters and for the policy of the configuration.
    pub shortfalls: Vec<Shortfall>,
}

impl Quorum {
    /// Derives `has_quorum`: it is true if a leader has a majority and there are no shortfalls.
    #[must_use]
    pub fn new(has_leader: bool, shortfalls: Vec<Shortfall>) -> Quorum {
        Quorum {
            has_quorum: has_leader && shortfalls.is_empty(),
            has_leader,
            shortfalls,
        }
    }
}

/// Why a command failed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// No seed answered in time; the node keeps trying.
    #[error("no seed answered yet (tried {seeds:?}); still trying in the background")]
    NobodyAnswered {
        /// The addresses that were tried.
        seeds: Vec<SocketAddr>,
    },
    /// No answer in time. The command may still take effect: ask again with the same client and
    /// request.
    #[error(
        "no answer in time: the command may still take effect. A program can safely repeat \
         a command that it sends with `propose_as` or `apply_as`"
    )]
    Unknown,
    /// Too many proposals are pending on this node, or the leader has too many uncommitted entries.
    /// The command has no effect.
    #[error("too many proposals are waiting")]
    Busy,
    /// The command exceeds a limit and was not proposed.
    #[error("refused before it was proposed: {0}")]
    Invalid(control::Refused),
    /// Leadership is not handed over.
    #[error("leadership was not handed over: {0}")]
    Transfer(TransferRefused),
    /// The state was not written.
    #[error("the state was not written: {0}")]
    State(StateRefused),
    /// The read is not confirmed. Retry it on this node or on another.
    #[error(fmt = fmt_not_confirmed)]
    NotConfirmed {
        /// The leader, if known.
        leader: Option<NodeId>,
        /// Why the read is not confirmed.
        why: Unconfirmed,
    },
    /// The node leaves or has left, so its log and its members may never be current. The command
    /// has no effect.
    #[error("this node has left the cluster: use another node, or call `join_cluster`")]
    Left,
    /// A command of the same kind is still pending.
    #[error("an earlier command of this kind is still pending")]
    Pending,
    /// A member rejects this node, which keeps trying.
    #[error("the cluster rejected the join: {0}")]
    JoinRejected(Reason),
    /// The node to add is removed from the cluster.
    #[error("{node} was removed from the cluster (log entry {at}): admit it first")]
    Removed {
        /// The node that was to be added.
        node: NodeId,
        /// The entry of the control log that removed it.
        at: LogIndex,
    },
    /// The node stays a member: its vote was not handed over in time.
    #[error(fmt = fmt_still_votes)]
    StillVotes {
        /// The leader, if known.
        leader: Option<NodeId>,
        /// How many of the other voters are alive.
        live: usize,
        /// How many of them make a majority without this node.
        needed: usize,
    },
    /// A different node answers at the address of the node to add.
    #[error("{found} answers at {address}, not {expected}")]
    OtherNode {
        /// The address that was dialled.
        address: SocketAddr,
        /// The node that was to be added.
        expected: NodeId,
        /// The node that answered.
        found: NodeId,
    },
    /// The node stays a member: without it, no majority of the other voters reach each other.
    #[error(
        "this node stays: the other voters reach each other only through it. Repair the links \
         that the partition status names, or add a node that reaches them all"
    )]
    OnlyBridge,
    /// The node takes no snapshot, because one of its replicated states has halted.
    #[error("the replicated state `{0}` has halted at this node, so it takes no snapshots")]
    StateHalted(MachineName),
    /// The node stays a member: another member may lack one of its replicated states on disk. That
    /// member does not fetch the state or cannot store it, no voter can send it, or no quorum can
    /// confirm that it is current. An operator also gets this while the member still fetches it.
    #[error("this node cannot leave: {node} may lack the replicated state `{name}`")]
    StateMissing {
        /// The name of the replicated state.
        name: MachineName,
        /// The member that lacks the state.
        node: NodeId,
    },
}

fn fmt_not_confirmed(
    leader: &Option<NodeId>,
    why: &Unconfirmed,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    write!(f, "the read is not confirmed: {why}; ")?;
    match leader {
        Some(leader) => write!(f, "ask again ({leader} leads)"),
        None => f.write_str("ask again when a leader is known"),
    }
}

/// The derive passes the fields by position, in the order that the variant declares them.
fn fmt_still_votes(
    leader: &Option<NodeId>,
    live: &usize,
    needed: &usize,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    match leader {
        _ if live < needed => write!(
            f,
            "this node stays a member: it votes, {live} of the other voters live, and without it \
             {needed} must; start more of them and leave again. The only voter needs a live \
             member that does not drain, or all other members removed. After a restart it also \
             needs an answer from a seed: if all are gone for good, shut this node down instead"
        ),
        None => f.write_str(
            "this node stays a member: it votes, and no leader is known that could hand its vote \
             over; leave again when there is one",
        ),
        Some(it) => write!(
            f,
            "this node stays a member: it votes, and {it}, which leads, has not handed its vote \
             over yet; make sure that another node can vote and that placement is not paused, and \
             leave again"
        ),
    }
}
