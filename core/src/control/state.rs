//! The replicated state: a pure fold of committed commands with compare-and-set on epochs.
//!
//! Apply reads no clock and uses no randomness, so every node that folds the same log holds the
//! same state and finds the same outcome for each entry.
//!
//! * I1: a role's epoch identifies the entry of its last grant or release; it only grows.
//! * I2: a write is accepted only under the epoch in force of its role, which must have a holder.
//! * I3: a request takes effect once: repeating the client's last request returns its remembered
//!   outcome, and another command under a host-chosen number is refused. A refusal for its epoch is
//!   not remembered, so the request may be retried under the epoch in force.
//! * I4: the feature level only rises.
//! * I5: a name that is deleted and used again repeats no epoch and no version, so a late
//!   compare-and-set fails. The state keeps one watermark for each kind instead of tombstones.
//!   Example: after the deletion of a register at version 7, every new register begins at 8.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::client_ids::{holder_of, is_of_one_node, pool_of};
use super::command::{Command, Effect, Envelope, Key, Outcome, Refused};
use super::machines::{Guard, MACHINES_MAX, MachineCommand};
use super::placement::{Expired, LEASE_DEFAULT, PlacementCommand, PlacementState};
use super::sessions::Buckets;
use super::strategy::Strategy;
use super::transactions::Transactions;
use crate::id::{
    BootstrapId, ClientId, Epoch, Generation, LogIndex, MachineName, NodeId, Peer, RequestId,
    RoleName,
};
use crate::id_map::IdMap;
use crate::level::{Level, RaiseRefused};
use crate::payload::Payload;

/// Roles the state holds.
pub const ROLES_MAX: usize = 1024;
/// Registers the state holds.
pub const REGISTERS_MAX: usize = 4096;
/// Removed nodes the state holds.
pub const REMOVED_MAX: usize = 4096;
/// The state remembers the last outcomes of at least this many clients. Half of them are those that
/// wrote last; for the other half it prefers clients whose holder uses few ids.
pub(super) const CLIENTS_MIN: usize = 8192;
/// With more clients than this the state forgets some, down to eight ninths of that.
pub const CLIENTS_MAX: usize = CLIENTS_MIN + CLIENTS_MIN / 8;

/// An eviction adds entries for at most this many pools, so that it always makes room.
const POOLS_PER_EVICTION_MAX: usize = (CLIENTS_MAX - CLIENTS_MIN) / 2;

/// A role in the control state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RoleState {
    /// The epoch in force: that of the last grant or release.
    pub epoch: Epoch,
    /// The boot that holds the role.
    pub holder: Option<Peer>,
}

/// A replicated register.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Register {
    /// Grows by one with each write. It begins at 1, or above every deleted register's version.
    pub version: u64,
    /// The epoch it was last written under.
    pub epoch: Epoch,
    /// The value that was last written.
    pub value: Payload,
}

/// What the state remembers of deleted roles and registers (I5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Watermarks {
    /// The epoch of the last deletion of a role.
    pub(super) epoch: Epoch,
    /// The highest version of a deleted register.
    version: u64,
}

/// The last request of a client and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DedupEntry {
    request: RequestId,
    /// A hash that shows whether a repetition carries the same command.
    content: u64,
    pub(super) index: LogIndex,
    outcome: Outcome,
}

impl DedupEntry {
    /// The result for a repetition of this request.
    fn answer(&self, client: ClientId, command: &Command) -> Applied {
        Applied {
            index: self.index,
            outcome: match self.content == content_of(client, command) {
                true => self.outcome.clone(),
                false => Err(Refused::Superseded),
            },
        }
    }
}

/// A hash that reveals another command under the same request number. A node uses each number of
/// its own ids once, so those commands need none.
fn content_of(client: ClientId, command: &Command) -> u64 {
    match is_of_one_node(client) {
        true => 0,
        false => command.content(),
    }
}

/// The fold of the log so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) applied: LogIndex,
    pub(super) roles: BTreeMap<RoleName, RoleState>,
    pub(super) registers: BTreeMap<String, Register>,
    pub(super) deleted: Watermarks,
    pub(super) clients: IdMap<ClientId, DedupEntry>,
    /// The removed nodes, and the entries that removed them.
    pub(super) removed: BTreeMap<NodeId, LogIndex>,
    pub(super) machines: BTreeSet<MachineName>,
    pub(super) level: Level,
    pub(super) bootstrap_id: Option<BootstrapId>,
    pub(super) generation: Generation,
    /// How requests are distributed, if the cluster has ever decided it.
    pub(super) strategy: Option<Strategy>,
    pub(super) transactions: Transactions,
    pub(super) buckets: Buckets,
    /// Boxed, since it is large and mostly empty.
    pub(super) placement: Box<PlacementState>,
}

/// The result of applying one entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Applied {
    /// Where the command took effect: the entry's index, or for a retry the index of the first try.
    pub index: LogIndex,
    /// The outcome.
    pub outcome: Outcome,
}

impl State {
    /// Skips an entry without a command.
    pub fn skip(&mut self, index: LogIndex) {
        self.applied = index;
    }

    /// Applies the command at `index`.
    pub fn apply(&mut self, index: LogIndex, envelope: &Envelope) -> Applied {
        self.applied = index;
        // No proposer waits for a recovery, and a member may have used its client id.
        if let Some(applied) = self.repeated(envelope)
            && !matches!(envelope.command, Command::Recover { .. })
        {
            return applied;
        }
        let outcome = self.execute(index, &envelope.command);
        // Example: n1 writes request 7 under epoch 5 while epoch 9 is granted to n2. The write is
        // refused, the client retries request 7 at n2 under epoch 9, and that must take effect.
        let is_final = is_final_for_epoch(self.epoch_of(index), &envelope.command, &outcome);
        if !is_final || mutant!(RemembersStaleRefusals) {
            let remembered = DedupEntry {
                request: envelope.request,
                content: content_of(envelope.client, &envelope.command),
                index,
                outcome: outcome.clone(),
            };
            self.clients.insert(envelope.client, remembered);
        }
        if self.clients.len() > CLIENTS_MAX {
            self.forget_clients();
        }
        Applied { index, outcome }
    }

    /// The result for a request that is not its client's next one.
    #[inline]
    pub(crate) fn repeated(&self, envelope: &Envelope) -> Option<Applied> {
        let (client, request) = (envelope.client, envelope.request);
        let is_superseded = match self.clients.get(&client) {
            Some(last) if last.request == request => {
                return Some(last.answer(client, &envelope.command));
            }
            Some(last) => request < last.request,
            // The table may have evicted its outcome.
            None => request <= self.clients.get(&pool_of(client)?)?.request,
        };
        let (index, outcome) = (self.applied, Err(Refused::Superseded));
        is_superseded.then_some(Applied { index, outcome })
    }

    /// The result of a request, if it is its client's last one.
    pub(super) fn remembered(&self, key: Key, command: &Command) -> Option<Applied> {
        let (client, request, _) = key;
        let last = self.clients.get(&client)?;
        (last.request == request).then(|| last.answer(client, command))
    }

    pub(super) fn last_request(&self, client: ClientId) -> Option<RequestId> {
        self.clients.get(&client).map(|last| last.request)
    }

    /// A role, if it was granted and not deleted since.
    #[must_use]
    pub fn role(&self, role: &RoleName) -> Option<RoleState> {
        self.roles.get(role).copied()
    }

    /// A role, or [`absent_role`](Self::absent_role).
    #[must_use]
    pub fn role_or_absent(&self, role: &RoleName) -> RoleState {
        self.role(role).unwrap_or_else(|| self.absent_role())
    }

    /// The state that a compare-and-set finds for a role that was never granted, or is deleted.
    #[must_use]
    pub fn absent_role(&self) -> RoleState {
        let (epoch, holder) = (self.deleted.epoch, None);
        RoleState { epoch, holder }
    }

    /// All roles that were granted and not deleted since.
    #[must_use]
    pub fn roles(&self) -> &BTreeMap<RoleName, RoleState> {
        &self.roles
    }

    /// A register, if it exists.
    #[must_use]
    pub fn register(&self, key: &str) -> Option<&Register> {
        self.registers.get(key)
    }

    /// All registers.
    #[must_use]
    pub fn registers(&self) -> &BTreeMap<String, Register> {
        &self.registers
    }

    /// The removed nodes, and the entries that removed them.
    #[must_use]
    pub fn removed(&self) -> &BTreeMap<NodeId, LogIndex> {
        &self.removed
    }

    /// The state machines that the log holds commands for, up to here.
    pub fn machines(&self) -> impl Iterator<Item = &MachineName> {
        self.machines.iter()
    }

    /// The placement state.
    #[must_use]
    pub fn placement(&self) -> &PlacementState {
        &self.placement
    }

    /// The feature level in force.
    #[must_use]
    pub fn level(&self) -> Level {
        self.level
    }

    /// The id in the first entry of the log, once that is applied.
    #[must_use]
    pub fn bootstrap_id(&self) -> Option<BootstrapId> {
        self.bootstrap_id
    }

    /// The generation of the cluster.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The epoch of a grant or release at this index.
    pub(super) fn epoch_of(&self, index: LogIndex) -> Epoch {
        Epoch(self.generation.0.saturating_add(index.0))
    }

    /// How requests are distributed, if the cluster has ever decided it.
    #[must_use]
    pub fn strategy(&self) -> Option<Strategy> {
        self.strategy
    }

    /// The coordinators of transactions and their decisions.
    #[must_use]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// The placement of the buckets of sessions.
    #[must_use]
    pub fn buckets(&self) -> &Buckets {
        &self.buckets
    }

    /// The last entry applied.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.applied
    }

    fn execute(&mut self, index: LogIndex, command: &Command) -> Outcome {
        let epoch = self.epoch_of(index);
        command.check()?;
        match command {
            Command::GrantRole {
                role,
                holder,
                expected,
            } => {
                self.set_holder(role, *expected, epoch, Some(*holder))?;
                Ok(Effect::Granted { epoch })
            }
            Command::ReleaseRole { role, expected } => {
                // A release may name the expired holder's epoch. That confirms that it has stopped,
                // so the next grant need not wait for its lease.
                let expected = match (self.placement.expired.get(role), self.role(role)) {
                    (Some(last), Some(current)) if last.epoch == *expected => current.epoch,
                    _ => *expected,
                };
                let is_deleted = self.placement.is_being_deleted(role);
                self.set_holder(role, expected, epoch, None)?;
                if is_deleted {
                    self.forget_role(role, epoch);
                }
                Ok(Effect::Released { epoch })
            }
            Command::Placement(PlacementCommand::ExpireRole { role, expected }) => {
                self.revoke(role, *expected, epoch)
            }
            Command::Placement(PlacementCommand::DeleteRole { role }) => {
                self.delete_role(role, epoch)
            }
            Command::Placement(command) => {
                self.placement.forget_unused_leases(&self.roles);
                self.placement.apply(index, command)?;
                Ok(Effect::PlacementChanged)
            }
            Command::Write {
                role,
                epoch,
                key,
                value,
            } => {
                self.check_epoch(role, *epoch)?;
                self.write(*epoch, key, value)
            }
            Command::WriteIf {
                role,
                epoch,
                key,
                expected,
                value,
            } => {
                self.check_epoch(role, *epoch)?;
                self.check_version(key, *expected)?;
                self.write(*epoch, key, value)
            }
            Command::Delete {
                role,
                epoch,
                key,
                expected,
            } => {
                self.check_epoch(role, *epoch)?;
                expected.map_or(Ok(()), |it| self.check_version(key, it))?;
                if let Some(register) = self.registers.remove(key) {
                    self.deleted.version = self.deleted.version.max(register.version);
                }
                Ok(Effect::Deleted)
            }
            Command::ChangeVoters(_) | Command::ForceVoters(_) => Ok(Effect::VotersChanged),
            Command::Barrier => Ok(Effect::NoOp),
            Command::RemoveNode { node } => self.remove(index, *node),
            Command::AdmitNode { node } => {
                self.removed.remove(node);
                Ok(Effect::Admitted)
            }
            Command::DemoteVoter { node: _ } => Ok(Effect::VoterDemoted),
            Command::RaiseLevel { to } => self.raise(*to),
            Command::Machine(command) => self.accept_for_machine(command),
            Command::SetStrategy(strategy) => {
                self.strategy = Some(*strategy);
                Ok(Effect::StrategySet)
            }
            Command::Transactions(command) => {
                let effect = self.transactions.apply(epoch, command);
                effect.map(Effect::Transactions)
            }
            Command::Sessions(command) => Ok(Effect::Sessions(self.buckets.apply(epoch, command))),
            Command::Bootstrap { .. } if index != LogIndex(1) => Err(Refused::ClusterIsRunning),
            Command::Bootstrap { id, level } => {
                self.bootstrap_id = Some(*id);
                // `raise` refuses the first level, which is in force from the start.
                Ok(self.raise(*level).unwrap_or(Effect::NoOp))
            }
            Command::Recover { generation } => {
                self.generation = self.generation.max(*generation);
                self.placement.end_maintenance();
                Ok(Effect::NoOp)
            }
        }
    }

    /// Grants or releases a role under `epoch`, by compare-and-set.
    fn set_holder(
        &mut self,
        role: &RoleName,
        expected: Epoch,
        epoch: Epoch,
        holder: Option<Peer>,
    ) -> Result<(), Refused> {
        let known = self.role(role);
        if known.is_none() && holder.is_none() {
            return Err(Refused::UnknownRole);
        }
        let current = self.role_or_absent(role);
        if current.epoch != expected && !mutant!(GrantWithoutCompareAndSet) {
            return Err(stale(current));
        }
        // Epochs run out only where a leader has forged a generation or a snapshot (I1).
        if epoch <= current.epoch || known.is_none() && self.roles.len() >= ROLES_MAX {
            return Err(Refused::Full);
        }
        self.roles.insert(role.clone(), RoleState { epoch, holder });
        self.placement.expired.remove(role);
        Ok(())
    }

    /// Takes a role from its holder, and records that the holder may act until its lease ends.
    fn revoke(&mut self, role: &RoleName, expected: Epoch, epoch: Epoch) -> Outcome {
        let holder = self.role(role).and_then(|it| it.holder);
        let lease = holder.map_or(LEASE_DEFAULT, |it| self.placement.lease_of(it));
        let earlier = self.placement.expired.get(role).copied();
        self.set_holder(role, expected, epoch, None)?;
        let last = Expired {
            node: holder.map(|it| it.node),
            epoch: expected,
            lease: earlier.map_or(lease, |it| it.lease),
            is_deleted: false,
        };
        self.placement.expired.insert(role.clone(), last);
        Ok(Effect::Released { epoch })
    }

    /// Deletes a role, or revokes it if a node may still act on it. Both change its epoch, so a
    /// grant that is under way fails.
    fn delete_role(&mut self, role: &RoleName, epoch: Epoch) -> Outcome {
        self.placement.roles.retain(|spec| spec.name != *role);
        let current = self.role_or_absent(role);
        let earlier = self.placement.expired.get(role).copied();
        if self.placement.is_being_deleted(role) {
            // With a new epoch, the leader would begin its wait again.
            return Ok(Effect::Released {
                epoch: current.epoch,
            });
        }
        if current.holder.is_none() && earlier.is_none() {
            self.forget_role(role, epoch);
            return Ok(Effect::Deleted);
        }
        let revoked = self.revoke(role, current.epoch, epoch)?;
        if let Some(last) = self.placement.expired.get_mut(role) {
            *last = earlier.unwrap_or(*last);
            last.is_deleted = true;
        }
        Ok(revoked)
    }

    fn forget_role(&mut self, role: &RoleName, epoch: Epoch) {
        self.roles.remove(role);
        self.deleted.epoch = epoch;
    }

    fn check_version(&self, key: &str, expected: u64) -> Result<(), Refused> {
        let current = self.register(key).map_or(0, |it| it.version);
        (current == expected).ok_or(Refused::OtherVersion { current })
    }

    /// Whether the role is held under this epoch (I2).
    fn check_epoch(&self, role: &RoleName, epoch: Epoch) -> Result<(), Refused> {
        let current = self.role(role).ok_or(Refused::UnknownRole)?;
        let is_other = current.epoch != epoch && !mutant!(WriteWithoutEpochCheck);
        match is_other || current.holder.is_none() {
            true => Err(stale(current)),
            false => Ok(()),
        }
    }

    fn write(&mut self, epoch: Epoch, key: &str, value: &Payload) -> Outcome {
        let is_full = self.registers.len() >= REGISTERS_MAX;
        let register = match self.registers.get_mut(key) {
            Some(register) => register,
            None if is_full => return Err(Refused::Full),
            None => self.registers.entry(key.into()).or_insert(Register {
                version: self.deleted.version,
                ..Register::default()
            }),
        };
        let version = register.version.saturating_add(1);
        (register.version, register.epoch, register.value) = (version, epoch, value.clone());
        Ok(Effect::Written { version })
    }

    /// Checks the guard of a command for a state machine of the host, and records the machine.
    fn accept_for_machine(&mut self, command: &MachineCommand) -> Outcome {
        if let Some(Guard { role, epoch }) = &command.guard {
            self.check_epoch(role, *epoch)?;
        }
        if !self.machines.contains(&command.machine) {
            if self.machines.len() >= MACHINES_MAX {
                return Err(Refused::Full);
            }
            self.machines.insert(command.machine.clone());
        }
        Ok(Effect::MachineCommandCommitted)
    }

    fn remove(&mut self, index: LogIndex, node: NodeId) -> Outcome {
        if !self.removed.contains_key(&node) && self.removed.len() >= REMOVED_MAX {
            return Err(Refused::Full);
        }
        let at = *self.removed.entry(node).or_insert(index);
        self.transactions.close(node);
        Ok(Effect::Removed { at })
    }

    fn raise(&mut self, to: Level) -> Outcome {
        if to <= self.level {
            return Err(Refused::Level(RaiseRefused::InForce(self.level)));
        }
        self.level = to;
        Ok(Effect::LevelRaised)
    }

    /// Evicts clients from the dedup table. A holder with thousands of ids loses its own first, so
    /// that a late retry of another holder does not take effect twice. While the table holds any id
    /// of a node's pool, it keeps that pool's highest evicted request under the id of the pool.
    fn forget_clients(&mut self) {
        let clients = self.clients.iter();
        let mut newest: Vec<_> = clients.map(|(id, it)| (Reverse(it.index), id)).collect();
        newest.sort_unstable();
        let mut counts = BTreeMap::new();
        let count = |(index, id)| {
            let is_pool = pool_of(id) == Some(id);
            let group = (holder_of(id), is_of_one_node(id), is_pool);
            let count = counts.entry(group).or_insert(0_usize);
            *count += 1;
            (*count, index, id)
        };
        let mut ranked: Vec<_> = newest.into_iter().map(count).collect();
        ranked[CLIENTS_MIN / 2..].sort_unstable();
        let (kept, dropped) = ranked.split_at(CLIENTS_MIN);
        let pools: BTreeSet<ClientId> = kept.iter().filter_map(|it| pool_of(it.2)).collect();
        let mut highest = BTreeMap::new();
        for (_, _, id) in dropped {
            if let Some(entry) = self.clients.remove(id)
                && let Some(pool) = pool_of(*id).filter(|it| pools.contains(it))
                && (highest.len() < POOLS_PER_EVICTION_MAX || highest.contains_key(&pool))
            {
                let known = highest.get(&pool).or(self.clients.get(&pool));
                if known.is_none_or(|it: &DedupEntry| it.request < entry.request) {
                    highest.insert(pool, entry);
                }
            }
        }
        for (pool, entry) in highest {
            self.clients.insert(pool, entry);
        }
    }
}

/// Whether the epoch alone explains a refusal. An epoch identifies the entry that made it. So an
/// earlier epoch that is not in force never will be: a duplicate of the command is refused again
/// without being remembered.
fn is_final_for_epoch(now: Epoch, command: &Command, outcome: &Outcome) -> bool {
    let is_stale = |why: &Refused| matches!(why, Refused::StaleEpoch { .. } | Refused::UnknownRole);
    outcome.as_ref().is_err_and(is_stale) && command.epoch() < now
}

fn stale(current: RoleState) -> Refused {
    Refused::StaleEpoch {
        current: current.epoch,
        holder: current.holder.map(|peer| peer.node),
    }
}

#[cfg(test)]
mod tests {
    use core::assert_matches;

    use super::*;
    use crate::control::{KEY_MAX, VALUE_MAX, demotion_request, outside_client};

    fn role() -> RoleName {
        RoleName::new("primary").unwrap()
    }

    fn peer(node: u64, boot: u64) -> Peer {
        Peer {
            node: NodeId(node),
            boot,
        }
    }

    struct Log {
        state: State,
        index: u64,
    }

    impl Log {
        fn new() -> Log {
            Log {
                state: State::default(),
                index: 0,
            }
        }

        /// Applies a command of a client of its own for each entry, so that nothing is a retry.
        fn append(&mut self, command: Command) -> Outcome {
            self.append_as(self.index + 1000, 1, command)
        }

        fn append_as(&mut self, client: u64, request: u64, command: Command) -> Outcome {
            self.index += 1;
            let (client, request) = (ClientId(client), RequestId(request));
            let envelope = Envelope {
                client,
                request,
                command,
            };
            self.state.apply(LogIndex(self.index), &envelope).outcome
        }
    }

    fn grant(holder: Peer, expected: u64) -> Command {
        Command::GrantRole {
            role: role(),
            holder,
            expected: Epoch(expected),
        }
    }

    fn write(epoch: u64, value: &[u8]) -> Command {
        let value = Payload::copy_from(value);
        Command::Write {
            role: role(),
            epoch: Epoch(epoch),
            key: "k".into(),
            value,
        }
    }

    #[test]
    fn compare_and_set_writes_only_the_expected_version_and_takes_effect_once() {
        let mut state = State::default();
        let mut apply = |request, command| {
            let (client, request) = (ClientId(1), RequestId(request));
            let envelope = Envelope {
                client,
                request,
                command,
            };
            state.apply(state.applied().next(), &envelope).outcome
        };
        let write_if = |epoch, expected| Command::WriteIf {
            role: role(),
            epoch: Epoch(epoch),
            key: "k".into(),
            expected,
            value: Payload::default(),
        };
        let (node, boot) = (NodeId(1), 1);
        apply(1, grant(Peer { node, boot }, 0)).unwrap();
        assert_eq!(
            apply(2, write_if(1, 1)),
            Err(Refused::OtherVersion { current: 0 })
        );
        assert_eq!(apply(3, write_if(1, 0)), Ok(Effect::Written { version: 1 }));
        assert_eq!(
            apply(3, write_if(1, 0)),
            Ok(Effect::Written { version: 1 }),
            "a retry"
        );
        assert_eq!(
            apply(4, write_if(1, 0)),
            Err(Refused::OtherVersion { current: 1 })
        );
        let fenced = apply(5, write_if(0, 1));
        assert_matches!(fenced, Err(Refused::StaleEpoch { .. }));
        assert_eq!(apply(5, write_if(1, 1)), Ok(Effect::Written { version: 2 }));
    }

    fn delete(epoch: u64, key: &str, expected: Option<u64>) -> Command {
        Command::Delete {
            role: role(),
            epoch: Epoch(epoch),
            key: key.into(),
            expected,
        }
    }

    fn delete_role() -> Command {
        Command::Placement(PlacementCommand::DeleteRole { role: role() })
    }

    #[test]
    fn deleted_register_returns_with_a_version_that_it_never_had() {
        let mut log = Log::new();
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        assert!(log.append(write(1, b"a")).is_ok());
        assert!(log.append(write(1, b"b")).is_ok());
        let other = |current| Err(Refused::OtherVersion { current });
        assert_eq!(log.append(delete(1, "k", Some(1))), other(2));
        let fenced = log.append_as(7, 1, delete(0, "k", Some(2)));
        assert_matches!(fenced, Err(Refused::StaleEpoch { .. }));
        let deleted = Ok(Effect::Deleted);
        assert_eq!(log.append_as(7, 1, delete(1, "k", Some(2))), deleted);
        assert_eq!(log.state.register("k"), None);
        assert_eq!(log.append(delete(1, "k", None)), deleted);
        assert_eq!(log.append(delete(1, "k", Some(2))), other(0));
        let written = Ok(Effect::Written { version: 3 });
        assert_eq!(log.append(write(1, b"c")), written);
        assert_eq!(log.append_as(7, 1, delete(1, "k", Some(2))), deleted);
        assert!(log.state.register("k").is_some(), "a retry deletes nothing");
        assert_eq!(log.append(delete(1, "", None)), Err(Refused::OutOfBounds));
    }

    #[test]
    fn deletion_makes_room_for_another_register() {
        let mut log = Log::new();
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        let others = (0..REGISTERS_MAX).map(|it| (alloc::format!("{it}"), Register::default()));
        log.state.registers.extend(others);
        assert_eq!(log.append(write(1, b"a")), Err(Refused::Full));
        assert!(log.append(delete(1, "0", None)).is_ok());
        assert!(log.append(write(1, b"a")).is_ok());
    }

    #[test]
    fn held_role_is_revoked_first_and_deleted_by_its_release() {
        let spec = crate::control::RoleSpec::new(role(), crate::control::Placement::Voter);
        let create = || Command::Placement(PlacementCommand::CreateRole(spec.clone()));
        for is_created_again in [false, true] {
            let mut log = Log::new();
            assert!(log.append(create()).is_ok());
            assert!(log.append(grant(peer(1, 1), 0)).is_ok());
            for _ in 0..2 {
                assert_eq!(
                    log.append(delete_role()),
                    Ok(Effect::Released { epoch: Epoch(3) })
                );
            }
            assert_matches!(log.append(write(2, b"a")), Err(Refused::StaleEpoch { .. }));
            if is_created_again {
                assert!(log.append(create()).is_ok());
            }
            let (role, expected) = (role(), Epoch(2));
            assert!(log.append(Command::ReleaseRole { role, expected }).is_ok());
            let is_gone = log.state.roles().is_empty();
            assert_eq!(is_gone, !is_created_again);
            assert_eq!(is_gone, *log.state.placement() == PlacementState::default());
        }
    }

    #[test]
    fn late_first_grant_does_not_bring_a_deleted_role_back() {
        let mut log = Log::new();
        assert_eq!(log.append(delete_role()), Ok(Effect::Deleted));
        let (current, holder) = (Epoch(1), None);
        let refused = Err(Refused::StaleEpoch { current, holder });
        assert_eq!(log.append(grant(peer(1, 1), 0)), refused);
        let granted = Ok(Effect::Granted { epoch: Epoch(3) });
        assert_eq!(log.append(grant(peer(1, 1), 1)), granted);
    }

    #[test]
    fn snapshot_keeps_the_watermarks_of_deletions() {
        let mut log = Log::new();
        assert!(log.append(delete_role()).is_ok());
        assert!(log.append(grant(peer(1, 1), 1)).is_ok());
        assert!(log.append(write(2, b"a")).is_ok());
        assert!(log.append(delete(2, "k", None)).is_ok());
        let mut copy = State::empty_at(log.state.applied());
        assert!(log.state.items().all(|item| copy.add(item)));
        assert_eq!(copy, log.state);
    }

    #[test]
    fn new_grant_fences_the_old_epoch() {
        let mut log = Log::new();
        assert_eq!(log.append(write(1, b"early")), Err(Refused::UnknownRole));
        assert_eq!(
            log.append(grant(peer(1, 1), 0)),
            Ok(Effect::Granted { epoch: Epoch(2) })
        );
        assert_eq!(
            log.append(write(2, b"a")),
            Ok(Effect::Written { version: 1 })
        );
        assert_eq!(
            log.append(grant(peer(2, 1), 2)),
            Ok(Effect::Granted { epoch: Epoch(4) })
        );
        let refused = Refused::StaleEpoch {
            current: Epoch(4),
            holder: Some(NodeId(2)),
        };
        assert_eq!(log.append(write(2, b"zombie")), Err(refused.clone()));
        assert_eq!(
            log.append(grant(peer(3, 1), 2)),
            Err(refused),
            "compare-and-set"
        );
        assert_eq!(
            log.append(write(4, b"b")),
            Ok(Effect::Written { version: 2 })
        );
        assert_eq!(log.state.register("k").map(|r| r.epoch), Some(Epoch(4)));
    }

    #[test]
    fn role_stays_with_its_holder_when_a_forged_generation_leaves_no_higher_epoch() {
        let mut log = Log::new();
        let generation = Generation(u64::MAX);
        assert!(log.append(Command::Recover { generation }).is_ok());
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        assert_eq!(log.append(grant(peer(2, 1), u64::MAX)), Err(Refused::Full));
        assert_eq!(log.state.role(&role()).unwrap().holder, Some(peer(1, 1)));
    }

    #[test]
    fn register_version_from_a_forged_snapshot_does_not_overflow() {
        let (mut log, version) = (Log::new(), u64::MAX);
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        log.state.registers.entry("k".into()).or_default().version = version;
        assert_eq!(log.append(write(1, b"a")), Ok(Effect::Written { version }));
    }

    #[test]
    fn recovery_takes_effect_although_a_member_has_used_its_client_id() {
        let (mut state, generation) = (State::default(), Generation(7));
        for (index, command) in (1..).zip([Command::Barrier, Command::Recover { generation }]) {
            let envelope = Envelope::shared((ClientId(7), RequestId(1)), command);
            state.apply(LogIndex(index), &envelope);
        }
        assert_eq!(state.generation(), generation);
    }

    #[test]
    fn recovery_ends_a_pause_drains_and_a_rolling_restart() {
        let mut log = Log::new();
        let (lasts, peer) = (core::time::Duration::from_secs(60), peer(1, 1));
        let restart = PlacementCommand::BeginRestart(crate::control::RestartSchedule {
            nodes: [peer].into(),
            verify: lasts,
            timeout: lasts,
        });
        let pause = PlacementCommand::Pause { lasts };
        for command in [pause, PlacementCommand::Drain { peer }, restart] {
            assert!(log.append(Command::Placement(command)).is_ok());
        }
        let generation = Generation(1);
        assert!(log.append(Command::Recover { generation }).is_ok());
        let placement = log.state.placement();
        assert_eq!((placement.pause, placement.running_restart()), (None, None));
        assert!(!placement.is_draining(peer));
    }

    #[test]
    fn released_role_accepts_no_write() {
        let mut log = Log::new();
        let release = |at| Command::ReleaseRole {
            role: role(),
            expected: Epoch(at),
        };
        assert_eq!(log.append(release(0)), Err(Refused::UnknownRole));
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        assert_eq!(
            log.append(release(2)),
            Ok(Effect::Released { epoch: Epoch(3) })
        );
        let nobody = Refused::StaleEpoch {
            current: Epoch(3),
            holder: None,
        };
        assert_eq!(log.append(write(2, b"a")), Err(nobody.clone()));
        assert_eq!(log.append(write(3, b"a")), Err(nobody));
    }

    #[test]
    fn retried_request_takes_effect_once_and_an_older_one_not_at_all() {
        let mut log = Log::new();
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        assert_eq!(
            log.append_as(7, 1, write(1, b"a")),
            Ok(Effect::Written { version: 1 })
        );
        assert_eq!(
            log.append_as(7, 1, write(1, b"a")),
            Ok(Effect::Written { version: 1 })
        );
        assert_eq!(
            log.append_as(7, 2, write(1, b"b")),
            Ok(Effect::Written { version: 2 })
        );
        assert_eq!(
            log.append_as(7, 1, write(1, b"a")),
            Err(Refused::Superseded)
        );
        assert_eq!(log.state.register("k").map(|r| r.version), Some(2));
    }

    #[test]
    fn request_refused_for_its_epoch_takes_effect_once_under_the_epoch_in_force() {
        let mut log = Log::new();
        assert_eq!(
            log.append_as(7, 1, write(0, b"a")),
            Err(Refused::UnknownRole)
        );
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        assert!(log.append(grant(peer(2, 1), 2)).is_ok());
        let stale = log.append_as(7, 1, write(2, b"a"));
        assert_matches!(stale, Err(Refused::StaleEpoch { .. }));
        let written = Ok(Effect::Written { version: 1 });
        assert_eq!(log.append_as(7, 1, write(3, b"a")), written);
        // Duplicates of both tries that come late.
        assert_eq!(log.append_as(7, 1, write(2, b"a")), written);
        assert_eq!(log.append_as(7, 1, write(3, b"a")), written);
        assert_eq!(log.state.register("k").map(|r| r.version), Some(1));
        let regrant = log.append_as(8, 1, grant(peer(1, 2), 2));
        assert_matches!(regrant, Err(Refused::StaleEpoch { .. }));
        let granted = Ok(Effect::Granted { epoch: Epoch(9) });
        assert_eq!(log.append_as(8, 1, grant(peer(1, 2), 3)), granted);
    }

    #[test]
    fn refusal_of_a_guessed_epoch_is_remembered_since_a_grant_may_bring_that_epoch() {
        let mut log = Log::new();
        assert_eq!(
            log.append_as(7, 1, write(2, b"a")),
            Err(Refused::UnknownRole)
        );
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        assert_eq!(
            log.append_as(7, 1, write(2, b"a")),
            Err(Refused::UnknownRole)
        );
    }

    #[test]
    fn dedup_table_is_bounded_and_drops_the_longest_silent_client() {
        let mut log = Log::new();
        for client in 0..CLIENTS_MAX as u64 + 1 {
            assert!(log.append_as(client, 1, Command::Barrier).is_ok());
            assert!(log.append_as(0, client + 2, Command::Barrier).is_ok());
        }
        assert_eq!(log.state.clients.len(), CLIENTS_MIN);
        assert!(log.state.clients.contains(&ClientId(0)));
        let silent = (1..=CLIENTS_MAX as u64 + 1 - CLIENTS_MIN as u64).map(ClientId);
        assert!(
            silent
                .into_iter()
                .all(|it| !log.state.clients.contains(&it))
        );
    }

    #[test]
    fn command_takes_effect_once_though_another_holder_takes_thousands_of_ids() {
        let mut log = Log::new();
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        let (node, written) = (3 << 48 | 1, Ok(Effect::Written { version: 1 }));
        assert_eq!(log.append_as(node, 5, write(1, b"a")), written);
        for nonce in 0..3 * CLIENTS_MAX as u64 {
            let crowd = outside_client("client-crowd", nonce);
            assert!(log.append_as(crowd.0, 1, Command::Barrier).is_ok());
        }
        assert_eq!(log.append_as(node, 5, write(1, b"a")), written);
    }

    #[test]
    fn request_of_a_node_is_not_done_again_after_its_id_is_evicted() {
        let mut log = Log::new();
        let (pool, count) = (3 << 48 | 7 << 16, 2 * CLIENTS_MAX as u64);
        for _ in 0..2 {
            for slot in 1..=count {
                let before = log.state.applied();
                let envelope = Envelope {
                    client: ClientId(pool | slot),
                    request: RequestId(slot),
                    command: Command::Barrier,
                };
                let applied = log.state.apply(before.next(), &envelope);
                let is_done = applied.outcome.is_ok() && applied.index > before;
                assert_eq!(is_done, before < LogIndex(count), "{slot}");
                assert!(log.state.clients.len() <= CLIENTS_MAX);
            }
        }
        assert!(log.append_as(pool | 1, count + 1, Command::Barrier).is_ok());
        assert!(
            log.append_as(pool + (1 << 16) + 1, 1, Command::Barrier)
                .is_ok()
        );
    }

    #[test]
    fn other_command_under_a_used_number_is_refused() {
        let mut log = Log::new();
        assert!(log.append_as(7, 1, Command::Barrier).is_ok());
        let admit = Command::AdmitNode { node: NodeId(9) };
        assert_eq!(log.append_as(7, 1, admit.clone()), Err(Refused::Superseded));
        let (shared, _) = demotion_request(NodeId(40_000), 7);
        for ClientId(client) in [outside_client("host", 7), shared] {
            assert!(log.append_as(client, 1, Command::Barrier).is_ok());
            let again = log.append_as(client, 1, admit.clone());
            assert_eq!(again, Err(Refused::Superseded));
        }
    }

    #[test]
    fn repeated_removal_keeps_its_first_entry() {
        let mut log = Log::new();
        let node = NodeId(9);
        let removed = |at| Ok(Effect::Removed { at: LogIndex(at) });
        assert_eq!(log.append(Command::RemoveNode { node }), removed(1));
        assert_eq!(log.append(Command::RemoveNode { node }), removed(1));
        let admit = log.append(Command::AdmitNode { node });
        assert_eq!(
            (admit, log.state.removed().len()),
            (Ok(Effect::Admitted), 0)
        );
        assert_eq!(log.append(Command::RemoveNode { node }), removed(4));
        for node in 1000..1000 + REMOVED_MAX as u64 - 1 {
            let node = NodeId(node);
            assert!(log.append(Command::RemoveNode { node }).is_ok());
        }
        let one_more = NodeId(1);
        assert_eq!(
            log.append(Command::RemoveNode { node: one_more }),
            Err(Refused::Full)
        );
        assert!(
            log.append(Command::RemoveNode { node }).is_ok(),
            "it is one already"
        );
    }

    #[test]
    fn bounds_are_refused() {
        let mut log = Log::new();
        assert!(log.append(grant(peer(1, 1), 0)).is_ok());
        let keyed = |key: String, len| Command::Write {
            role: role(),
            epoch: Epoch(1),
            key,
            value: Payload::from(alloc::vec![0; len]),
        };
        assert_eq!(log.append(keyed("".into(), 1)), Err(Refused::OutOfBounds));
        assert_eq!(
            log.append(keyed("k".repeat(KEY_MAX + 1), 1)),
            Err(Refused::OutOfBounds)
        );
        assert_eq!(
            log.append(keyed("k".into(), VALUE_MAX + 1)),
            Err(Refused::OutOfBounds)
        );
        assert!(log.append(keyed("k".repeat(KEY_MAX), VALUE_MAX)).is_ok());
    }

    #[test]
    fn feature_level_only_rises() {
        let mut log = Log::new();
        let raise = |to| Command::RaiseLevel { to: Level(to) };
        let in_force = |level| Err(Refused::Level(RaiseRefused::InForce(Level(level))));
        assert_eq!(log.append(raise(1)), in_force(1));
        assert_eq!(log.append(raise(3)), Ok(Effect::LevelRaised));
        assert_eq!(log.append(raise(2)), in_force(3));
        assert_eq!(log.append(raise(3)), in_force(3));
        assert_eq!(log.state.level(), Level(3));
    }
}
