//! Fencing: a write takes effect only under the epoch in force of its role, epochs only grow, and a
//! retried request takes effect once, also when its first try was refused for its epoch.
//!
//! A naive reference model applies the log independently, without size limits or eviction. Every
//! node that has applied the same prefix must have the same state as the model.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::control::{Command, Envelope, Guard, MachineCommand, PlacementCommand, State};
use quorate_core::id::{ClientId, Epoch, LogIndex, NodeId, Peer, RequestId, RoleName};

use super::Verdict;

/// The reference model.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    applied: LogIndex,
    roles: BTreeMap<RoleName, (Epoch, Option<Peer>)>,
    /// The epoch that each revocation began, and that of the last holder.
    expired: BTreeMap<Epoch, Epoch>,
    /// The roles that their next release deletes.
    deleting: BTreeSet<RoleName>,
    /// The epoch of the last deletion of a role, which every absent role has.
    deleted_epoch: Epoch,
    /// Version and epoch of the last accepted write.
    registers: BTreeMap<String, (u64, Epoch)>,
    /// The highest version of a deleted register.
    deleted_version: u64,
    requests: BTreeMap<ClientId, RequestId>,
    /// The log index of each accepted write.
    written: BTreeMap<(ClientId, RequestId), LogIndex>,
}

impl Checker {
    /// Applies the next log entry; `envelope` is `None` if it carries no command.
    pub fn apply(&mut self, index: LogIndex, envelope: Option<&Envelope>) {
        self.applied = index;
        let Some(envelope) = envelope else { return };
        let last = self.requests.get(&envelope.client);
        if last.is_some_and(|last| *last >= envelope.request) {
            return;
        }
        if self.execute(index, envelope) {
            self.requests.insert(envelope.client, envelope.request);
        }
    }

    /// Returns whether the request is used up. One that is refused for its epoch may be retried.
    fn execute(&mut self, index: LogIndex, envelope: &Envelope) -> bool {
        match &envelope.command {
            Command::GrantRole {
                role,
                holder,
                expected,
            } => self.hand_over(index, role, *expected, Some(*holder)),
            Command::ReleaseRole { role, expected } => {
                let is_deleted = self.is_being_deleted(role);
                let is_accepted =
                    self.hand_over(index, role, self.released_by(role, *expected), None);
                if is_accepted && is_deleted {
                    self.delete(index, role);
                }
                is_accepted
            }
            Command::Placement(PlacementCommand::CreateRole(spec)) => {
                self.deleting.remove(&spec.name);
                true
            }
            Command::Placement(PlacementCommand::DeleteRole { role }) => {
                self.delete(index, role);
                true
            }
            Command::Placement(PlacementCommand::ExpireRole { role, expected }) => {
                self.expired.insert(Epoch(index.0), *expected);
                self.hand_over(index, role, *expected, None)
            }
            Command::Write { .. } | Command::WriteIf { .. } | Command::Delete { .. }
                if envelope.command.check().is_err() =>
            {
                true
            }
            Command::WriteIf {
                role,
                epoch,
                key,
                expected,
                ..
            }
            | Command::Delete {
                role,
                epoch,
                key,
                expected: Some(expected),
            } if *expected != self.registers.get(key).map_or(0, |it| it.0) => {
                self.is_in_force(role, *epoch)
            }
            Command::Write {
                role, epoch, key, ..
            }
            | Command::WriteIf {
                role, epoch, key, ..
            } => {
                let is_accepted = self.write(index, envelope, role, *epoch);
                if is_accepted {
                    let register = self.registers.get(key);
                    let version = register.map_or(self.deleted_version, |it| it.0);
                    self.registers.insert(key.clone(), (version + 1, *epoch));
                }
                is_accepted
            }
            Command::Delete {
                role, epoch, key, ..
            } => {
                let is_accepted = self.write(index, envelope, role, *epoch);
                if is_accepted && let Some((version, _)) = self.registers.remove(key) {
                    self.deleted_version = self.deleted_version.max(version);
                }
                is_accepted
            }
            Command::Machine(MachineCommand {
                guard: Some(Guard { role, epoch }),
                ..
            }) => self.write(index, envelope, role, *epoch),
            Command::ChangeVoters(_)
            | Command::ForceVoters(_)
            | Command::Barrier
            | Command::Machine(_)
            | Command::RemoveNode { .. }
            | Command::AdmitNode { .. }
            | Command::Placement(_)
            | Command::DemoteVoter { .. }
            | Command::RaiseLevel { .. }
            | Command::SetStrategy(_)
            | Command::Transactions(_)
            | Command::Sessions(_)
            | Command::Bootstrap { .. }
            | Command::Recover { .. } => true,
        }
    }

    fn is_in_force(&self, role: &RoleName, epoch: Epoch) -> bool {
        let (current, holder) = self.role(role);
        current == epoch && holder.is_some()
    }

    /// Whether a write under this epoch is accepted.
    fn write(
        &mut self,
        index: LogIndex,
        envelope: &Envelope,
        role: &RoleName,
        epoch: Epoch,
    ) -> bool {
        let is_accepted = self.is_in_force(role, epoch);
        if is_accepted {
            let request = (envelope.client, envelope.request);
            self.written.insert(request, index);
        }
        is_accepted
    }

    fn hand_over(
        &mut self,
        index: LogIndex,
        role: &RoleName,
        expected: Epoch,
        to: Option<Peer>,
    ) -> bool {
        let (current, _) = self.role(role);
        let is_accepted = current == expected && (to.is_some() || self.roles.contains_key(role));
        if is_accepted {
            self.roles.insert(role.clone(), (Epoch(index.0), to));
            self.deleting.remove(role);
        }
        is_accepted
    }

    /// Deletes a role, or only revokes it if a node may still act on it.
    fn delete(&mut self, index: LogIndex, role: &RoleName) {
        let (epoch, (current, holder)) = (Epoch(index.0), self.role(role));
        let last_held = holder.map(|_| current);
        match last_held.or(self.expired.get(&current).copied()) {
            None => {
                self.roles.remove(role);
                self.deleted_epoch = epoch;
            }
            Some(last_held) if self.deleting.insert(role.clone()) => {
                self.expired.insert(epoch, last_held);
                self.roles.insert(role.clone(), (epoch, None));
            }
            Some(_) => {}
        }
    }

    /// Whether the next release of a role deletes it.
    #[must_use]
    pub fn is_being_deleted(&self, role: &RoleName) -> bool {
        self.deleting.contains(role)
    }

    /// The epoch that a release of `named` ends. An expired role also accepts the epoch of its last
    /// holder.
    #[must_use]
    pub fn released_by(&self, role: &RoleName, named: Epoch) -> Epoch {
        let (current, _) = self.role(role);
        match self.expired.get(&current) == Some(&named) {
            true => current,
            false => named,
        }
    }

    /// The epoch and the holder of a role.
    #[must_use]
    pub fn role(&self, role: &RoleName) -> (Epoch, Option<Peer>) {
        self.roles
            .get(role)
            .copied()
            .unwrap_or((self.deleted_epoch, None))
    }

    /// Compares a node's state with the model, if both have applied the same entries.
    ///
    /// # Errors
    /// The node's roles or registers differ from the model.
    pub fn compare(&self, node: NodeId, state: &State) -> Verdict {
        if state.applied() != self.applied {
            return Ok(());
        }
        let roles = state.roles().iter();
        let roles = roles.map(|(name, role)| (name, (role.epoch, role.holder)));
        must!(
            roles.eq(self.roles.iter().map(|(name, role)| (name, *role))),
            "the roles on {node} at {} differ from those that the log yields",
            self.applied
        )?;
        // A difference persists, so a large set of registers is compared only now and then.
        if self.registers.len() > 64 && !self.applied.0.is_multiple_of(32) {
            return Ok(());
        }
        let registers = state.registers().iter();
        let registers = registers.map(|(key, register)| (key, (register.version, register.epoch)));
        must!(
            registers.eq(self.registers.iter().map(|(key, it)| (key, *it))),
            "{node} accepted a write at or before {} that the epochs in force forbid, or refused \
             one that they allow",
            self.applied
        )
    }

    /// A client got an acknowledgement of its write at `index`.
    ///
    /// # Errors
    /// The log did not accept the write at that index.
    pub fn acknowledged(&self, index: LogIndex, client: ClientId, request: RequestId) -> Verdict {
        must!(
            self.written_at(client, request) == Some(index),
            "{client} got an acknowledgement of {request} at {index}, but the log did not accept \
             it there"
        )
    }

    /// Where the log has accepted a write, if it has.
    #[must_use]
    pub fn written_at(&self, client: ClientId, request: RequestId) -> Option<LogIndex> {
        self.written.get(&(client, request)).copied()
    }

    /// A client got a refusal of its write at `index`.
    ///
    /// # Errors
    /// It had taken effect by then.
    pub fn refused_at(&self, index: LogIndex, client: ClientId, request: RequestId) -> Verdict {
        must!(
            self.written_at(client, request).is_none_or(|at| at > index),
            "{client} got a refusal of {request} at {index}, but it had taken effect"
        )
    }
}

/// A client's attempt under `epoch` was refused as stale, since `current` is in force.
///
/// # Errors
/// The epoch is in force, so the refusal belongs to another attempt.
pub fn refused(client: ClientId, epoch: Epoch, current: Epoch, is_held: bool) -> Verdict {
    must!(
        epoch != current || !is_held,
        "a write of {client} under {epoch} was refused as stale, but that epoch is in force"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::payload::Payload;

    fn role() -> RoleName {
        RoleName::new("primary").unwrap()
    }

    fn grant(request: u64, node: u64, expected: u64) -> Envelope {
        let holder = Peer {
            node: NodeId(node),
            boot: 1,
        };
        let command = Command::GrantRole {
            role: role(),
            holder,
            expected: Epoch(expected),
        };
        Envelope {
            client: ClientId(9),
            request: RequestId(request),
            command,
        }
    }

    fn write(request: u64, epoch: u64) -> Envelope {
        let (key, value) = ("k".to_string(), Payload::default());
        let command = Command::Write {
            role: role(),
            epoch: Epoch(epoch),
            key,
            value,
        };
        Envelope {
            client: ClientId(1),
            request: RequestId(request),
            command,
        }
    }

    #[test]
    fn naive_state_detects_a_difference() {
        let log = [
            grant(1, 1, 0),
            write(1, 1),
            write(1, 1),
            grant(2, 2, 1),
            write(2, 1),
            write(2, 4),
            write(2, 4),
        ];
        let (mut twin, mut state) = (Checker::default(), State::default());
        for (at, envelope) in log.iter().enumerate() {
            let index = LogIndex(at as u64 + 1);
            twin.apply(index, Some(envelope));
            state.apply(index, envelope);
            assert_eq!(twin.compare(NodeId(1), &state), Ok(()));
        }
        let acknowledged =
            |index, request| twin.acknowledged(LogIndex(index), ClientId(1), RequestId(request));
        assert_eq!((acknowledged(2, 1), acknowledged(6, 2)), (Ok(()), Ok(())));
        assert!(acknowledged(5, 2).is_err(), "it was fenced");
        assert!(acknowledged(3, 1).is_err(), "the first try counts");
        state.skip(LogIndex(8));
        twin.apply(LogIndex(8), Some(&write(4, 4)));
        assert!(twin.compare(NodeId(1), &state).is_err());
        let refused = |epoch, held| super::refused(ClientId(1), Epoch(epoch), Epoch(4), held);
        assert_eq!((refused(1, true), refused(4, false)), (Ok(()), Ok(())));
        assert!(refused(4, true).is_err());
    }
}
