//! The control state as a list of items, as a snapshot holds it.
//!
//! * I1: the items of a state, in order, make an equal state.
//! * I2: items that no log can produce are rejected: out of order, or beyond a bound.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::PlacementState;
use super::command::is_register;
use super::machines::MACHINES_MAX;
use super::sessions::{Bucket, Buckets};
use super::state::{
    CLIENTS_MAX, DedupEntry, REGISTERS_MAX, REMOVED_MAX, ROLES_MAX, Register, RoleState, State,
    Watermarks,
};
use super::strategy::Strategy;
use super::transactions::{COORDINATORS_MAX, Coordinator, Transactions};
use crate::id::{
    BootstrapId, ClientId, Epoch, Generation, LogIndex, MachineName, NodeId, RoleName,
};
use crate::level::Level;

/// One item of the state. New kinds come last, because the position of a variant is its encoding.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SnapshotItem {
    /// A role.
    Role(RoleName, RoleState),
    /// A register.
    Register(String, Register),
    /// A client's last request and its outcome.
    Client(ClientId, DedupEntry),
    /// A removed node, and the entry that removed it.
    Removed(NodeId, LogIndex),
    /// The feature level in force, unless it is the first. It comes first, so that a build that
    /// does not know it stops before it reads unknown items.
    Level(Level),
    /// A state machine of the host.
    Machine(MachineName),
    /// How requests are distributed, if the cluster has ever decided it.
    Strategy(Strategy),
    /// A coordinator of transactions.
    Coordinator(Epoch, Coordinator),
    /// The cluster holds sessions.
    Sessions,
    /// A bucket of sessions.
    Bucket(u16, Bucket),
    /// The placement state, unless it is empty.
    Placement(Box<PlacementState>),
    /// The generation of the cluster, unless it is the first. All epochs depend on it, so only the
    /// level comes before it.
    Generation(Generation),
    /// The last epoch of a coordinator that was forgotten, if any was. It comes before the
    /// coordinators that the state still holds.
    ForgottenCoordinator(Epoch),
    /// The id in the first entry of the log.
    BootstrapId(BootstrapId),
    /// The watermarks of deleted roles and registers, if there were any.
    Deleted(Watermarks),
}

impl State {
    /// All items of the state, in an order that depends only on the state.
    pub fn items(&self) -> impl Iterator<Item = SnapshotItem> + '_ {
        // Without `..`, so that the compiler asks for the item of a new field.
        let State {
            applied: _,
            roles,
            registers,
            deleted,
            clients,
            removed,
            machines,
            level,
            bootstrap_id,
            generation,
            strategy,
            transactions,
            buckets,
            placement,
        } = self;
        let level = (*level > Level::FIRST).then_some(SnapshotItem::Level(*level));
        let generation = Some(*generation).filter(|it| *it > Generation::default());
        let deleted = Some(*deleted).filter(|it| *it != Watermarks::default());
        let clients = clients.iter();
        let clients = clients.map(|(client, last)| SnapshotItem::Client(client, last.clone()));
        let placement = Some(placement).filter(|it| ***it != PlacementState::default());
        let forgotten = Some(transactions.forgotten).filter(|it| *it > Epoch::default());
        let coordinators = &transactions.coordinators;
        level
            .into_iter()
            .chain(generation.map(SnapshotItem::Generation))
            .chain(items_of(roles, SnapshotItem::Role))
            .chain(items_of(registers, SnapshotItem::Register))
            .chain(deleted.map(SnapshotItem::Deleted))
            .chain(clients)
            .chain(items_of(removed, SnapshotItem::Removed))
            .chain(machines.iter().cloned().map(SnapshotItem::Machine))
            .chain(strategy.map(SnapshotItem::Strategy))
            .chain(placement.cloned().map(SnapshotItem::Placement))
            .chain(forgotten.map(SnapshotItem::ForgottenCoordinator))
            .chain(items_of(coordinators, SnapshotItem::Coordinator))
            .chain(buckets.is_started.then_some(SnapshotItem::Sessions))
            .chain(items_of(&buckets.placed, SnapshotItem::Bucket))
            .chain(bootstrap_id.map(SnapshotItem::BootstrapId))
    }

    /// A state that has applied the log up to `applied` and holds nothing yet.
    #[must_use]
    pub fn empty_at(applied: LogIndex) -> State {
        State {
            applied,
            ..State::default()
        }
    }

    /// Adds the next item. False if it cannot belong there (I2); discard the state then.
    #[must_use]
    pub fn add(&mut self, item: SnapshotItem) -> bool {
        let applied = self.applied;
        let last_epoch = self.epoch_of(applied);
        match item {
            SnapshotItem::Role(name, role) => {
                role.epoch <= last_epoch && append(&mut self.roles, name, role, ROLES_MAX)
            }
            SnapshotItem::Register(key, register) => {
                let fits = is_register(&key, &register.value) && register.epoch <= last_epoch;
                fits && append(&mut self.registers, key, register, REGISTERS_MAX)
            }
            SnapshotItem::Deleted(deleted) => {
                let is_first =
                    core::mem::replace(&mut self.deleted, deleted) == Watermarks::default();
                is_first && deleted != Watermarks::default() && deleted.epoch <= last_epoch
            }
            SnapshotItem::Client(client, last) => {
                let is_next = self.clients.last_key() < Some(client);
                let fits = last.index <= applied && is_next && self.clients.len() < CLIENTS_MAX;
                fits && self.clients.insert(client, last).is_none()
            }
            SnapshotItem::Removed(node, at) => {
                at <= applied && append(&mut self.removed, node, at, REMOVED_MAX)
            }
            SnapshotItem::Machine(name) => {
                let is_new = self.machines.last().is_none_or(|last| *last < name);
                self.machines.insert(name);
                is_new && self.machines.len() <= MACHINES_MAX
            }
            SnapshotItem::Placement(placement) => {
                let nothing = PlacementState::default();
                let is_first = *self.placement == nothing;
                let fits = *placement != nothing && placement.is_possible(applied);
                self.placement = placement;
                is_first && fits
            }
            SnapshotItem::Level(level) => {
                let is_first = *self == State::empty_at(applied) && level > Level::FIRST;
                self.level = level;
                is_first
            }
            SnapshotItem::Generation(generation) => {
                let mut before = State::empty_at(applied);
                before.level = self.level;
                let is_first = *self == before && generation > Generation::default();
                self.generation = generation;
                is_first
            }
            SnapshotItem::BootstrapId(id) => self.bootstrap_id.replace(id).is_none(),
            SnapshotItem::Strategy(strategy) => self.strategy.replace(strategy).is_none(),
            SnapshotItem::Coordinator(epoch, coordinator) => {
                let held = &mut self.transactions.coordinators;
                let fits = coordinator.is_possible(epoch, last_epoch);
                fits && append(held, epoch, coordinator, COORDINATORS_MAX)
            }
            SnapshotItem::ForgottenCoordinator(epoch) => {
                let is_first = self.transactions == Transactions::default();
                self.transactions.forgotten = epoch;
                is_first && (Epoch(1)..=last_epoch).contains(&epoch)
            }
            SnapshotItem::Sessions => {
                let is_first = self.buckets == Buckets::default();
                self.buckets.is_started = true;
                is_first
            }
            SnapshotItem::Bucket(number, bucket) => self.buckets.add(number, bucket, last_epoch),
        }
    }
}

fn items_of<K: Clone, V: Clone>(
    map: &BTreeMap<K, V>,
    item: fn(K, V) -> SnapshotItem,
) -> impl Iterator<Item = SnapshotItem> {
    map.iter()
        .map(move |(key, it)| item(key.clone(), it.clone()))
}

/// Inserts a value. False if its key is not the highest, or the map held `max` values already.
fn append<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: V, max: usize) -> bool {
    let is_next = map.last_key_value().is_none_or(|(last, _)| *last < key);
    is_next && map.len() < max && map.insert(key, value).is_none()
}
