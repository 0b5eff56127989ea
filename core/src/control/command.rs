//! The commands of the control log and their typed results.

use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::sync::Arc;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::PlacementCommand;
use super::machines::{MACHINE_COMMAND_MAX, MachineCommand, MachineOperation};
use super::placement::{DRAINING_MAX, LEASE_MAX};
use super::sessions::{SessionCommand, SessionEffect};
use super::strategy::Strategy;
use super::transactions::{TransactionCommand, TransactionEffect};
use crate::id::{
    BootstrapId, ClientId, Epoch, Generation, LogIndex, NodeId, Peer, RequestId, RoleName,
};
use crate::level::{Level, RaiseRefused};
use crate::payload::Payload;
use crate::sum::Digest;
use crate::voters::{ChangeRefused, VOTERS_MAX, VoterChange};
use crate::wire::codec::{self, DecodeError};

/// Longest register key, in bytes.
pub const KEY_MAX: usize = 128;
/// Longest register value, in bytes.
pub const VALUE_MAX: usize = 16 * 1024;

/// A command as the log stores it: with the client and request that make a retry take effect once.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Envelope {
    /// The client that asks.
    pub client: ClientId,
    /// The number of the request. A retry repeats the number, also when it names a newer epoch.
    pub request: RequestId,
    /// The change that the client asks for.
    pub command: Command,
}

/// One try of a request: the client, its request, and the epoch that the command names.
pub(super) type Key = (ClientId, RequestId, Epoch);

// The positions of `Command::Write`, `Command::Machine` and `MachineOperation::Apply`.
const WRITE: u32 = 2;
const MACHINE: u32 = 10;
const APPLY: u32 = 0;

/// A barrier of no client: a placeholder for the decoder to overwrite.
impl Default for Envelope {
    fn default() -> Envelope {
        Envelope {
            client: ClientId(0),
            request: RequestId(0),
            command: Command::Barrier,
        }
    }
}

impl Envelope {
    pub(super) fn shared((client, request): (ClientId, RequestId), command: Command) -> Arc<Self> {
        Arc::new(Envelope {
            client,
            request,
            command,
        })
    }

    pub(super) fn key(&self) -> Key {
        (self.client, self.request, self.command.epoch())
    }

    /// Decodes the data of a log entry, with the same result as [`codec::decode`].
    pub(crate) fn of_entry(data: &Payload) -> Result<Envelope, DecodeError> {
        let mut envelope = Envelope::default();
        envelope.read_entry(data).map(|()| envelope)
    }

    /// Decodes the data of a log entry in place; after an error the envelope's content is
    /// unspecified.
    ///
    /// The two frequent commands end with bytes of the host, up to a megabyte. Those are shared
    /// with the entry, so no node copies them. A write after a write also reuses the buffer of the
    /// key, and the name of the role unless it differs. It then allocates nothing.
    pub(crate) fn read_entry(&mut self, data: &Payload) -> Result<(), DecodeError> {
        let header = codec::borrow_first::<(_, _, u32)>(data);
        let ((client, request, variant), fields) = header.ok_or(DecodeError::Malformed)?;
        (self.client, self.request) = (client, request);
        if variant == WRITE
            && let Command::Write {
                role,
                epoch,
                key,
                value,
            } = &mut self.command
            && let Some(((new_role, new_epoch, new_key, new_value), [])) =
                codec::borrow_first::<(&[u8], _, &str, &[u8])>(fields)
            && new_role == role.as_str().as_bytes()
        {
            new_key.clone_into(key);
            (*epoch, *value) = (new_epoch, data.tail(new_value.len()));
        } else if variant == WRITE
            && let Some(((role, epoch, key, value), [])) =
                codec::borrow_first::<(_, _, &str, &[u8])>(fields)
        {
            self.command = Command::Write {
                role,
                epoch,
                key: key.into(),
                value: data.tail(value.len()),
            };
        } else if variant == MACHINE
            && let Some(((machine, guard, APPLY, bytes), [])) =
                codec::borrow_first::<(_, _, u32, &[u8])>(fields)
        {
            self.command = Command::Machine(MachineCommand {
                machine,
                guard,
                operation: MachineOperation::Apply(data.tail(bytes.len())),
            });
        } else {
            *self = codec::decode(data)?;
        }
        Ok(())
    }
}

/// A change of the control state. The log encodes a variant by its position, so a new one goes
/// last. A build that cannot decode an entry skips it, so a new one also needs a feature [`Level`].
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Command {
    /// Grant a role to a boot of a node, if the role's epoch is still `expected`. A new role is at
    /// the epoch of the last deletion of any role, or at 0 before the first. Neither this nor
    /// [`Command::ReleaseRole`] waits for a lease. For an exclusive role, propose them only after
    /// the holder has stopped its work.
    GrantRole {
        /// The role to grant.
        role: RoleName,
        /// The new holder.
        holder: Peer,
        /// Compare-and-set guard.
        expected: Epoch,
    },
    /// Take a role from its holder, if its epoch is still `expected`.
    ReleaseRole {
        /// The role to take from its holder.
        role: RoleName,
        /// Compare-and-set guard.
        expected: Epoch,
    },
    /// Write a small replicated register on behalf of a role: refused unless `epoch` is the role's
    /// current epoch.
    Write {
        /// The role it is written under.
        role: RoleName,
        /// The writer's epoch of that role.
        epoch: Epoch,
        /// The register, 1 to [`KEY_MAX`] bytes.
        key: String,
        /// Its new value, at most [`VALUE_MAX`] bytes.
        value: Payload,
    },
    /// Change nothing: tells the proposer that everything before is applied.
    Barrier,
    /// Change the voters. Answered when the change is complete; the leader checks it before it is
    /// appended.
    ChangeVoters(VoterChange),
    /// Remove a node from the cluster until it is admitted again. A voter is demoted first; where
    /// the voters change only by hand, the leader refuses the removal.
    RemoveNode {
        /// The node to remove.
        node: NodeId,
    },
    /// Admit a removed node again.
    AdmitNode {
        /// A node that an earlier `RemoveNode` removed.
        node: NodeId,
    },
    /// Change the voters even if the leader reaches no majority of the new ones. The cluster then
    /// commits nothing until they are back.
    ForceVoters(VoterChange),
    /// Demote a voter, because its log is lost. Answered when the node has no vote.
    DemoteVoter {
        /// The voter that is being rebuilt.
        node: NodeId,
    },
    /// Raise the feature level, for good. The leader checks it before it is appended: every voter
    /// and every live member must know the level.
    RaiseLevel {
        /// The new level.
        to: Level,
    },
    /// Pass a command to a state machine of the host, on every node.
    Machine(MachineCommand),
    /// Distribute requests by this strategy, on every node that has not chosen another one for
    /// itself.
    SetStrategy(Strategy),
    /// Decide about transactions.
    Transactions(TransactionCommand),
    /// Place the buckets of sessions.
    Sessions(SessionCommand),
    /// Change placement: add a role, pause, drain a node, or run a rolling restart.
    Placement(PlacementCommand),
    /// Begin another generation of the cluster, with other voters. This is never proposed: it is
    /// written into the log of a stopped node; see `durable::recovery`.
    Recover {
        /// The new generation, higher than all before it.
        generation: Generation,
    },
    /// Begin the cluster. This is never proposed: the first leader writes it as the first entry.
    Bootstrap {
        /// Identifies this log and all its copies.
        id: BootstrapId,
        /// The newest feature level that the first leader knows.
        level: Level,
    },
    /// Compare-and-set: as [`Command::Write`], if the register still has the version `expected`.
    WriteIf {
        /// The role it is written under.
        role: RoleName,
        /// The writer's epoch of that role.
        epoch: Epoch,
        /// The register, 1 to [`KEY_MAX`] bytes.
        key: String,
        /// The version that the writer has read; 0 for a register that does not exist.
        expected: u64,
        /// Its new value, at most [`VALUE_MAX`] bytes.
        value: Payload,
    },
    /// Delete a register if it exists, under a role as for [`Command::Write`].
    Delete {
        /// The role it is deleted under.
        role: RoleName,
        /// The caller's epoch of that role.
        epoch: Epoch,
        /// The register, 1 to [`KEY_MAX`] bytes.
        key: String,
        /// The version that the register must have, if any.
        expected: Option<u64>,
    },
}

impl Command {
    /// Whether the command manages the cluster. It then has extra room at its proposer and at the
    /// leader, because the host's commands may fill the normal room, or wait for it. Each command
    /// that changes a role or a lease must be internal, because a lease renewal may skip all other
    /// commands (`raft::reads`).
    pub(crate) fn is_internal(&self) -> bool {
        match self {
            Command::GrantRole { .. }
            | Command::ReleaseRole { .. }
            | Command::ChangeVoters(_)
            | Command::ForceVoters(_)
            | Command::RemoveNode { .. }
            | Command::AdmitNode { .. }
            | Command::DemoteVoter { .. }
            | Command::SetStrategy(_)
            | Command::Placement(_)
            | Command::Bootstrap { .. }
            | Command::Recover { .. }
            | Command::Sessions(_)
            | Command::Transactions(TransactionCommand::Resolve { .. })
            | Command::RaiseLevel { .. } => true,
            Command::Write { .. }
            | Command::WriteIf { .. }
            | Command::Delete { .. }
            | Command::Machine(_)
            | Command::Transactions(_)
            | Command::Barrier => false,
        }
    }

    /// The epoch that the role must be at for the command to take effect; 0 where none matters.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        match self {
            Command::Write { epoch, .. }
            | Command::WriteIf { epoch, .. }
            | Command::Delete { epoch, .. } => *epoch,
            Command::GrantRole { expected, .. }
            | Command::ReleaseRole { expected, .. }
            | Command::Placement(PlacementCommand::ExpireRole { expected, .. }) => *expected,
            Command::Machine(command) => command.guard.as_ref().map_or(Epoch(0), |it| it.epoch),
            Command::ChangeVoters(_)
            | Command::ForceVoters(_)
            | Command::Barrier
            | Command::RemoveNode { .. }
            | Command::AdmitNode { .. }
            | Command::DemoteVoter { .. }
            | Command::Placement(_)
            | Command::RaiseLevel { .. }
            | Command::SetStrategy(_)
            | Command::Transactions(_)
            | Command::Sessions(_)
            | Command::Bootstrap { .. }
            | Command::Recover { .. } => Epoch(0),
        }
    }

    /// A hash of all but the epoch, which a retry may replace.
    pub(super) fn content(&self) -> u64 {
        if let Command::Write {
            role, key, value, ..
        } = self
        {
            // The same as `codec::digest` of these fields, at a fraction of its cost.
            let mut digest = Digest::default();
            digest.add(&[0]);
            for field in [role.as_str().as_bytes(), key.as_bytes(), value] {
                digest.add(&(field.len() as u64).to_le_bytes());
                digest.add(field);
            }
            return digest.finish();
        }
        if let Command::Machine(command) = self {
            let role = command.guard.as_ref().map(|guard| &guard.role);
            return codec::digest(&(1_u8, &command.machine, role, &command.operation));
        }
        let mut command = self.clone();
        if let Command::GrantRole { expected, .. }
        | Command::ReleaseRole { expected, .. }
        | Command::WriteIf {
            epoch: expected, ..
        }
        | Command::Delete {
            epoch: expected, ..
        }
        | Command::Placement(PlacementCommand::ExpireRole { expected, .. }) = &mut command
        {
            *expected = Epoch(0);
        }
        debug_assert_eq!(command.epoch(), Epoch(0), "leave the epoch out above");
        codec::digest(&(2_u8, command))
    }

    /// Checks what can be checked without the state.
    ///
    /// # Errors
    /// [`Refused::OutOfBounds`], which applying the command would also return.
    #[inline]
    pub fn check(&self) -> Result<(), Refused> {
        let fits = match self {
            Command::Write { key, value, .. } | Command::WriteIf { key, value, .. } => {
                is_register(key, value)
            }
            Command::Delete { key, .. } => is_register(key, &[]),
            Command::ChangeVoters(change) | Command::ForceVoters(change) => {
                let fits = change.add.len() <= VOTERS_MAX && change.remove.len() <= VOTERS_MAX;
                fits && change.add.is_disjoint(&change.remove)
            }
            Command::Machine(command) => match &command.operation {
                MachineOperation::Apply(data) => data.len() <= MACHINE_COMMAND_MAX,
                MachineOperation::Check { .. } => true,
            },
            Command::Placement(PlacementCommand::SetLease { lease, .. }) => *lease <= LEASE_MAX,
            Command::Placement(PlacementCommand::BeginRestart(schedule)) => {
                schedule.nodes.len() <= DRAINING_MAX
            }
            Command::Transactions(command) => command.is_within_bounds(),
            Command::Sessions(command) => command.is_within_bounds(),
            Command::GrantRole { .. }
            | Command::ReleaseRole { .. }
            | Command::Barrier
            | Command::RemoveNode { .. }
            | Command::AdmitNode { .. }
            | Command::DemoteVoter { .. }
            | Command::Placement(_)
            | Command::RaiseLevel { .. }
            | Command::SetStrategy(_)
            | Command::Bootstrap { .. }
            | Command::Recover { .. } => true,
        };
        fits.ok_or(Refused::OutOfBounds)
    }
}

/// Whether a key and a value are within the bounds of a register.
pub(super) fn is_register(key: &str, value: &[u8]) -> bool {
    (1..=KEY_MAX).contains(&key.len()) && value.len() <= VALUE_MAX
}

/// The outcome of a command, equal on every node.
pub type Outcome = Result<Effect, Refused>;

/// What a command did.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Effect {
    /// The role has a new holder under this epoch.
    Granted {
        /// The log index of the grant.
        epoch: Epoch,
    },
    /// The role has no holder; this epoch fences the old one.
    Released {
        /// The log index of the release.
        epoch: Epoch,
    },
    /// The register was written.
    Written {
        /// Its new [version](super::Register::version).
        version: u64,
    },
    /// The barrier was applied, or the cluster is bootstrapped or recovered.
    NoOp,
    /// The voters are changed, and the change is complete.
    VotersChanged,
    /// The node is removed, by this entry or by an earlier one.
    Removed {
        /// The entry that removed it first.
        at: LogIndex,
    },
    /// The node may be a member.
    Admitted,
    /// The node has no vote from this entry on.
    VoterDemoted,
    /// The feature level is in force.
    LevelRaised,
    /// The command is committed, and every node passes it to the host's state machine. The
    /// machine's reply is not part of the log.
    MachineCommandCommitted,
    /// Requests are distributed by the new strategy from this entry on.
    StrategySet,
    /// The result of a [`Command::Transactions`].
    Transactions(TransactionEffect),
    /// The result of a [`Command::Sessions`].
    Sessions(SessionEffect),
    /// The placement state has changed.
    PlacementChanged,
    /// The register or the role does not exist from this entry on.
    Deleted,
}

/// Why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// The role has a different epoch: the proposer acted on an old view, or was fenced. It may
    /// retry under the epoch in force with the same request number.
    #[error(fmt = fmt_stale_epoch)]
    StaleEpoch {
        /// The epoch in force.
        current: Epoch,
        /// The node that holds the role under that epoch.
        holder: Option<NodeId>,
    },
    /// The role was never granted, or has been deleted.
    #[error("the role was never granted, or has been deleted")]
    UnknownRole,
    /// A key, a value, a change of the voters or a rolling restart outside its bounds.
    #[error(
        "keys have 1 to {KEY_MAX} bytes, values at most {VALUE_MAX}, commands of a state machine \
         at most {MACHINE_COMMAND_MAX}, and all must fit the leader's \
         `transport.message_bytes_max`; a change of the voters adds and removes at most \
         {VOTERS_MAX} nodes, none of them both; a rolling restart has at most {DRAINING_MAX} nodes"
    )]
    OutOfBounds,
    /// The control state holds its maximum of roles, registers or state machines.
    #[error("the control state is full")]
    Full,
    /// This request is older than the client's last one, and only the last answer is remembered; or
    /// another command was sent under the same number.
    #[error("the client has made a newer request since, or another one under the same number")]
    Superseded,
    /// The leader does not change the voters; it appended nothing for this try. A node forwards a
    /// proposal again while it waits for the answer, and the leader checks each copy independently.
    /// So after a slow answer a later copy may still be accepted: check the current voters.
    #[error("the voters are not changed: {0}")]
    Voters(ChangeRefused),
    /// The node to remove votes, and the voters change only by hand here: change them first.
    #[error(
        "the node votes, and `voter_management.target` is 0: first demote it with ChangeVoters"
    )]
    RemovesVoter,
    /// A node that is to vote is removed: admit it first.
    #[error("{node} is removed from the cluster and cannot vote: add it first")]
    AddsRemoved {
        /// The removed node that the change would add.
        node: NodeId,
    },
    /// The leader has too many uncommitted entries, and appended nothing. Hosts get `Busy` instead.
    #[error("too much waits to be committed")]
    Backlog,
    /// The feature level is not raised.
    #[error("the feature level is not raised: {0}")]
    Level(RaiseRefused),
    /// Only voters may propose this, and the proposing node does not vote: see [`may_propose`].
    /// Nothing was appended.
    ///
    /// [`may_propose`]: super::may_propose
    #[error(
        "this node does not vote, and may propose that only about itself: ask a voter, such as \
         {leader}"
    )]
    NeedsVoter {
        /// The leader, which can propose the command instead.
        leader: NodeId,
    },
    /// Another rolling restart runs: wait for its end, or cancel it.
    #[error("another rolling restart runs (log entry {plan}): wait for its end, or cancel it")]
    RestartUnderWay {
        /// The entry that began it.
        plan: LogIndex,
    },
    /// No such rolling restart runs, or the node's turn is over.
    #[error("no such rolling restart runs, or the node's turn is over")]
    NoSuchRestart,
    /// `Bootstrap` or `Recover` was proposed to a running cluster.
    #[error("a running cluster cannot be bootstrapped or recovered: stop its nodes first")]
    ClusterIsRunning,
    /// The register does not have the version that the command expects: read it again.
    #[error("the register has version {current}, not the expected one")]
    OtherVersion {
        /// Its version; 0 if it does not exist.
        current: u64,
    },
}

fn fmt_stale_epoch(
    current: &Epoch,
    holder: &Option<NodeId>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    match holder {
        Some(holder) => write!(f, "stale epoch: {holder} holds the role under {current}"),
        None => write!(f, "stale epoch: the role is at {current} and has no holder"),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::control::Guard;
    use crate::id::MachineName;

    fn write(role: &str, epoch: u64, key: &str, value: &[u8]) -> Command {
        Command::Write {
            role: RoleName::new(role).unwrap(),
            epoch: Epoch(epoch),
            key: key.into(),
            value: Payload::copy_from(value),
        }
    }

    fn to_machine(epoch: Option<u64>, operation: MachineOperation) -> Command {
        let guard = epoch.map(|epoch| Guard {
            role: RoleName::new("primary").unwrap(),
            epoch: Epoch(epoch),
        });
        let machine = MachineName::new("catalog").unwrap();
        Command::Machine(MachineCommand {
            machine,
            guard,
            operation,
        })
    }

    fn apply(bytes: &[u8]) -> MachineOperation {
        MachineOperation::Apply(Payload::copy_from(bytes))
    }

    fn entry_of(command: Command) -> Vec<u8> {
        let (client, request) = (ClientId(7), RequestId(9));
        let mut bytes = Vec::new();
        codec::encode(
            &Envelope {
                client,
                request,
                command,
            },
            &mut bytes,
        );
        bytes
    }

    #[test]
    fn bytes_of_the_host_are_shared_with_the_entry() {
        for command in [
            write("primary", 5, "k", b"value"),
            to_machine(Some(5), apply(b"value")),
        ] {
            let data = Payload::from(entry_of(command));
            let (Command::Write { value, .. }
            | Command::Machine(MachineCommand {
                operation: MachineOperation::Apply(value),
                ..
            })) = Envelope::of_entry(&data).unwrap().command
            else {
                panic!("another command")
            };
            assert_eq!(&*value, b"value");
            assert_eq!(value.as_ptr_range().end, data.as_ptr_range().end);
        }
    }

    #[test]
    fn entry_is_decoded_like_any_envelope_also_when_it_is_damaged() {
        let (from, sum) = (LogIndex(0), 0);
        for command in [
            write("primary", 5, "k", b"value"),
            write("primary", 5, "k", b""),
            to_machine(Some(5), apply(b"value")),
            to_machine(None, apply(b"")),
            to_machine(None, MachineOperation::Check { from, sum }),
            Command::Barrier,
        ] {
            let bytes = entry_of(command);
            let mut all = Vec::from([bytes.clone(), [&bytes[..], &[0]].concat()]);
            for at in 0..bytes.len() {
                all.push(bytes[..at].to_vec());
                for bit in 0..8 {
                    let mut flipped = bytes.clone();
                    flipped[at] ^= 1 << bit;
                    all.push(flipped);
                }
            }
            for bytes in all {
                let read = Envelope::of_entry(&Payload::copy_from(&bytes));
                assert_eq!(read, codec::decode(&bytes), "{bytes:?}");
                let mut last = Envelope {
                    command: write("primary", 3, "other", b"earlier"),
                    ..Envelope::default()
                };
                let in_place = last.read_entry(&Payload::copy_from(&bytes));
                assert_eq!(in_place.map(|()| last), read, "{bytes:?}");
            }
        }
    }

    #[test]
    fn content_of_a_write_is_the_digest_of_its_encoded_fields() {
        for value in [&[][..], b"ab", &[7; 300]] {
            let role = RoleName::new("primary").unwrap();
            let fields = (0_u8, role, "k", Payload::copy_from(value));
            let content = write("primary", 5, "k", value).content();
            assert_eq!(content, codec::digest(&fields));
        }
    }

    #[test]
    fn content_covers_every_field_but_the_epoch() {
        let long = [7; 300];
        let mut other = long;
        other[299] = 8;
        let all = |epoch| {
            [
                write("primary", epoch, "k", b"ab"),
                write("backup", epoch, "k", b"ab"),
                write("primary", epoch, "ka", b"b"),
                write("primary", epoch, "k", b"\0ab"),
                write("primary", epoch, "k", &long),
                write("primary", epoch, "k", &other),
                to_machine(Some(epoch), apply(b"ab")),
                to_machine(Some(epoch), apply(b"ba")),
                to_machine(None, apply(b"ab")),
                Command::ReleaseRole {
                    role: RoleName::new("primary").unwrap(),
                    expected: Epoch(epoch),
                },
                Command::Barrier,
            ]
            .map(|command| command.content())
        };
        assert_eq!(all(5), all(9));
        let distinct: alloc::collections::BTreeSet<u64> = all(5).into();
        assert_eq!(distinct.len(), all(5).len());
    }
}
