//! Load distribution: facts in, a routing table out, and one function that chooses.
//!
//! [`Balance`] folds slow facts into a [`Snapshot`]: who is alive and suspected, who holds which
//! role under which epoch, and what each node offers ([`Offer`]). An adapter makes [`Routes`] of
//! it, which any thread asks without a lock. What changes with every request (how many are in
//! flight, how long they take, how busy the node says it is) is measured by the router itself or
//! comes back with replies: gossip would deliver it too late to be of use, and would send
//! all routers to the same node at once.
//!
//! ```text
//! membership, control log, gossip ──Input──▶ Balance ──Snapshot──▶ Routes ──pick──▶ a node
//!                                                        replies, failures ──▶ Load ──┘
//! ```
//!
//! Example: n1, n2 and n3 offer the table `orders`, and n2 holds the role that owns it, under
//! epoch 17. A write goes to n2 and names that epoch. A read may go to any of the three. It is
//! n1's turn, with 3 requests in flight that take 8 ms each; the rival n3 has 1 that takes 10 ms.
//! If all else is equal, n1 costs (3 + 1) × 8 = 32 and n3 costs (1 + 1) × 10 = 20, so n3 gets the
//! read. Then membership declares n2 dead, and the next snapshot lacks it. Reads go on, and writes
//! fail with [`NoTarget::NoHolder`] until the control log grants the role to n3 under epoch 21.
//!
//! The router has two more small state machines: [`Affinity`] keeps what belongs together on one
//! node, [`HotSpots`] finds tables and keys that too many ask for.

mod affinity;
mod choice;
mod hot_spots;
mod load;
mod offer;
mod request;
mod routes;
mod turns;

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;

pub use affinity::{AFFINITY_IDLE, AFFINITY_MAX, Affinity};
pub use choice::{Candidate, Choice, Distance, Verdict};
pub use hot_spots::{COUNTERS, HOT_PER_SECOND, HotSpot, HotSpots};
pub use load::{InFlight, Report};
pub use offer::{CAPACITY_DEFAULT, CAPACITY_MAX, Change, OFFER_KEY, Offer};
pub use request::{NoTarget, Request};
pub use routes::{Pick, Routes, Viewpoint};

use crate::control::{RoleState, Strategy};
use crate::gossip::StateRefused;
use crate::id::{Epoch, Peer, RoleName, Zone};
use crate::membership::MemberEvent;
use crate::payload::Payload;

/// A node that requests may go to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    /// The node and its boot.
    pub peer: Peer,
    /// Where it listens.
    pub address: SocketAddr,
    /// Its failure domain.
    pub zone: Option<Zone>,
    /// Membership suspects it: it gets requests only if no other node fits.
    pub suspected: bool,
    /// The control log has it drained.
    pub is_drained: bool,
    /// What it says about itself.
    pub offer: Arc<Offer>,
}

impl Target {
    /// Whether it is to get no further requests, but for the roles that it still holds.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.is_drained || self.offer.is_draining
    }
}

/// The facts that requests are distributed by, as of one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// Grows with every change.
    pub version: u64,
    /// Live members by id.
    targets: Vec<Target>,
    roles: BTreeMap<RoleName, Option<(Peer, Epoch)>>,
    strategy: Strategy,
}

impl Snapshot {
    /// Everyone a request may go to, by id.
    #[must_use]
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// Who holds which role, and under which epoch: as the control log says, alive or not. A vacant
    /// role is listed, too: its writes must wait for a holder, and not go to any node.
    #[must_use]
    pub fn roles(&self) -> &BTreeMap<RoleName, Option<(Peer, Epoch)>> {
        &self.roles
    }

    /// How the cluster distributes requests.
    #[must_use]
    pub fn strategy(&self) -> Strategy {
        self.strategy
    }

    fn holder(&self, role: &RoleName) -> Option<(Peer, Epoch)> {
        *self.roles.get(role)?
    }

    /// The index of a boot among the targets.
    fn place(&self, peer: Peer) -> Option<usize> {
        self.targets.binary_search_by_key(&peer, |it| it.peer).ok()
    }
}

/// What balance receives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// The member list has changed. A member that joins becomes a target.
    Member(MemberEvent),
    /// The control log drains a node, or ends its drain.
    Drained {
        /// The boot of the node.
        peer: Peer,
        /// False when the drain ends.
        is_drained: bool,
    },
    /// Gossip brings a node's offer, perhaps before the node has joined.
    Offered {
        /// The boot that published it.
        peer: Peer,
        /// The value of [`OFFER_KEY`].
        offer: Option<Payload>,
    },
    /// Gossip has dropped all that a boot published.
    Forgotten(Peer),
    /// The control log has granted or released a role.
    RoleChanged {
        /// The role.
        role: RoleName,
        /// Its new state.
        state: RoleState,
    },
    /// The control log has set the cluster's strategy.
    Strategy(Strategy),
}

/// The machine that keeps the facts. The snapshot that was published last is changed in place once
/// nobody reads it, and copied before that.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Balance {
    table: Arc<Snapshot>,
    /// What nodes say about themselves: as much and as long as gossip keeps it.
    offers: BTreeMap<Peer, Arc<Offer>>,
    /// As the control log says, perhaps before they are known to be alive.
    drained: BTreeSet<Peer>,
    /// What this node offers.
    own: Offer,
    /// Shared by all targets that have published no offer.
    default_offer: Arc<Offer>,
}

impl Balance {
    /// A machine that knows nobody. This node is in `datacenter`.
    #[must_use]
    pub fn new(datacenter: Option<Zone>) -> Balance {
        let mut balance = Balance::default();
        balance.own.datacenter = datacenter;
        balance
    }

    /// What this node offers, for gossip to spread.
    ///
    /// # Errors
    /// [`StateRefused`]: it is too much for gossip.
    pub fn offer(&self) -> Result<Payload, StateRefused> {
        self.own.encode()
    }

    /// Changes what this node offers, and returns all of it.
    ///
    /// # Errors
    /// [`StateRefused`]: it would be too much for gossip, and nothing is changed.
    pub fn change_offer(&mut self, change: Change) -> Result<Payload, StateRefused> {
        let mut changed = self.own.clone();
        changed.apply(change);
        let bytes = changed.encode()?;
        self.own = changed;
        Ok(bytes)
    }

    /// Handles one input; true when a new snapshot is due.
    pub fn step(&mut self, input: Input) -> bool {
        match input {
            Input::Member(event) => self.on_member_event(event),
            Input::Drained { peer, is_drained } => {
                match is_drained {
                    true => self.drained.insert(peer),
                    false => self.drained.remove(&peer),
                };
                self.change(peer, |target| target.is_drained = is_drained)
            }
            Input::Offered { peer, offer } => {
                let offer = Arc::new(Offer::decode(offer.as_deref().unwrap_or_default()));
                self.offers.insert(peer, Arc::clone(&offer));
                self.change(peer, |target| target.offer = offer)
            }
            Input::Forgotten(peer) => {
                self.offers.remove(&peer);
                self.change(peer, |target| target.offer = Arc::default())
            }
            Input::RoleChanged { role, state } => {
                let held = state.holder.map(|holder| (holder, state.epoch));
                let is_new = self.table.roles.get(&role) != Some(&held);
                if is_new {
                    Arc::make_mut(&mut self.table).roles.insert(role, held);
                }
                is_new
            }
            Input::Strategy(strategy) => {
                let is_new = self.table.strategy != strategy;
                if is_new {
                    Arc::make_mut(&mut self.table).strategy = strategy;
                }
                is_new
            }
        }
    }

    /// The facts as they stand.
    pub fn snapshot(&mut self) -> Arc<Snapshot> {
        Arc::make_mut(&mut self.table).version += 1;
        Arc::clone(&self.table)
    }

    /// Makes a live member a target; true when a new snapshot is due.
    pub fn add(&mut self, peer: Peer, address: SocketAddr, zone: Option<Zone>) -> bool {
        self.put(Target {
            peer,
            address,
            zone,
            suspected: false,
            is_drained: self.drained.contains(&peer),
            offer: Arc::clone(self.offers.get(&peer).unwrap_or(&self.default_offer)),
        })
    }

    /// Lists a role that may not have been granted yet; true when a new snapshot is due.
    pub fn add_role(&mut self, role: &RoleName) -> bool {
        let is_new = !self.table.roles.contains_key(role);
        if is_new {
            let roles = &mut Arc::make_mut(&mut self.table).roles;
            roles.insert(role.clone(), None);
        }
        is_new
    }

    fn on_member_event(&mut self, event: MemberEvent) -> bool {
        let peer = event.peer();
        match event {
            MemberEvent::Joined(member) => self.add(peer, member.address, member.zone),
            MemberEvent::Suspected { .. } => self.change(peer, |it| it.suspected = true),
            MemberEvent::Refuted { .. } => self.change(peer, |it| it.suspected = false),
            MemberEvent::Moved { address, .. } => self.change(peer, |it| it.address = address),
            MemberEvent::Died { .. } | MemberEvent::Left { .. } => {
                let place = self.table.place(peer);
                let removed = place.map(|it| Arc::make_mut(&mut self.table).targets.remove(it));
                removed.is_some()
            }
        }
    }

    /// Adds a target, or replaces any boot of its node. True if that changes the table.
    fn put(&mut self, target: Target) -> bool {
        let targets = &self.table.targets;
        match targets.binary_search_by_key(&target.peer.node, |it| it.peer.node) {
            Ok(place) if targets[place] == target => return false,
            Ok(place) => Arc::make_mut(&mut self.table).targets[place] = target,
            Err(place) => Arc::make_mut(&mut self.table).targets.insert(place, target),
        }
        true
    }

    /// Changes the target of this boot, if there is one. True if that changes the table.
    fn change(&mut self, peer: Peer, how: impl FnOnce(&mut Target)) -> bool {
        self.table.place(peer).is_some_and(|place| {
            let mut target = self.table.targets[place].clone();
            how(&mut target);
            self.put(target)
        })
    }
}
