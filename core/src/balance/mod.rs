//! Load distribution: builds a routing table from the cluster state, and picks a node for each
//! request.
//!
//! [`Balance`] copies the slowly changing state of the [`Cluster`] into a [`Snapshot`] for other
//! threads: live and suspected members, role holders and their epochs, and each node's [`Offer`].
//! An adapter builds [`Routes`] from it, which any thread queries without a lock. Values that
//! change with every request (requests in flight, latency, reported load) are measured by the
//! router or arrive with replies: gossip would deliver them too late, and would send all routers to
//! the same node at once.
//!
//! ```text
//! Cluster ──▶ Balance ──Snapshot──▶ Routes ──pick──▶ a node
//!                         replies, failures ──▶ Load ──┘
//! ```
//!
//! Example: n1, n2 and n3 offer the table `orders`, and n2 holds the role that owns it, under
//! epoch 17. A write goes to n2 and names that epoch. A read may go to any of the three. It is
//! n1's turn, with 3 requests in flight that take 8 ms each; the rival n3 has 1 that takes 10 ms.
//! If all else is equal, n1 costs (3 + 1) × 8 = 32 and n3 costs (1 + 1) × 10 = 20, so n3 gets the
//! read. Then membership declares n2 dead, and the next snapshot lacks it. Reads continue, and
//! writes fail with [`NoTarget::NoHolder`] until the control log grants the role to n3 under epoch
//! 21.
//!
//! The router has two more small state machines: [`Affinity`] keeps related requests on one node,
//! and [`HotSpots`] finds tables and keys that get too many requests.

mod affinity;
mod choice;
mod hot_spots;
mod load;
mod offer;
mod request;
mod routes;
mod schedule;
mod tables;

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::{iter, mem};

pub use affinity::{AFFINITY_IDLE, AFFINITY_MAX, Affinity};
pub use choice::{Candidate, Choice, Distance, Verdict};
pub use hot_spots::{COUNTERS, HOT_PER_SECOND, HotSpot, HotSpots};
pub use load::{InFlight, Report};
pub use offer::{CAPACITY_DEFAULT, CAPACITY_MAX, Change, OFFER_KEY, Offer};
pub use request::{NoTarget, Request};
pub use routes::{Pick, Routes, Tried, Viewpoint};

use crate::cluster::Cluster;
use crate::control::Strategy;
use crate::id::{Epoch, NodeId, Peer, RoleName, Zone};
use crate::membership::State;

/// A node that requests may go to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Target {
    /// The node and its boot.
    pub peer: Peer,
    /// Where it listens.
    pub address: SocketAddr,
    /// Its failure domain.
    pub zone: Option<Zone>,
    /// Membership suspects it, or this node has no route to it: it gets requests only if no other
    /// node fits.
    pub suspected: bool,
    /// The control log marks it as drained.
    pub is_drained: bool,
    /// The capacity, data centre and tables that it advertises.
    pub offer: Arc<Offer>,
}

impl Target {
    /// A healthy node without a zone, with the default offer.
    #[must_use]
    pub fn new(peer: Peer, address: SocketAddr) -> Target {
        Target {
            peer,
            address,
            zone: None,
            suspected: false,
            is_drained: false,
            offer: Arc::default(),
        }
    }

    /// Whether it should get no further requests, except for the roles that it still holds.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        self.is_drained || self.offer.is_draining
    }
}

/// The cluster state that routing is based on, at one point in time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Snapshot {
    /// Grows with every change.
    pub version: u64,
    /// Live members by id.
    targets: Vec<Target>,
    roles: Holders,
    strategy: Strategy,
}

/// The holder of each role, and its epoch; `None` while the role is vacant.
pub type Holders = BTreeMap<RoleName, Option<(Peer, Epoch)>>;

impl Snapshot {
    /// Builds a snapshot directly, for routing without a running node.
    #[must_use]
    pub fn new(mut targets: Vec<Target>, roles: Holders, strategy: Strategy) -> Snapshot {
        targets.sort_by_key(|target| target.peer);
        Snapshot {
            version: 1,
            targets,
            roles,
            strategy,
        }
    }

    /// All nodes that a request may go to, sorted by id.
    #[must_use]
    pub fn targets(&self) -> &[Target] {
        &self.targets
    }

    /// The holder and epoch of each role according to the control log, whether or not the holder is
    /// alive. A vacant role is listed, too: its writes must wait for a holder, and not go to any
    /// node.
    #[must_use]
    pub fn roles(&self) -> &Holders {
        &self.roles
    }

    /// How the cluster distributes requests.
    #[must_use]
    pub fn strategy(&self) -> Strategy {
        self.strategy
    }

    /// The next version, with these targets added, replaced or removed.
    fn next(&self, changes: BTreeMap<NodeId, Option<Target>>) -> Snapshot {
        let mut targets = Vec::with_capacity(self.targets.len() + changes.len());
        let mut old = self.targets.iter().peekable();
        for (node, target) in changes {
            targets.extend(iter::from_fn(|| old.next_if(|it| it.peer.node < node)).cloned());
            old.next_if(|it| it.peer.node == node);
            targets.extend(target);
        }
        targets.extend(old.cloned());
        Snapshot {
            version: self.version + 1,
            targets,
            roles: self.roles.clone(),
            strategy: self.strategy,
        }
    }

    /// The holder of a role, if it is among the targets.
    fn live_holder(&self, role: &RoleName) -> Option<tables::Holder> {
        let (peer, epoch) = (*self.roles.get(role)?)?;
        Some((self.index(peer)?, epoch))
    }

    /// The index of a boot among the targets.
    fn index(&self, peer: Peer) -> Option<usize> {
        self.targets.binary_search_by_key(&peer, |it| it.peer).ok()
    }
}

/// Which part of the [`Cluster`] has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Anything about one node: its membership, its offer, or whether there is a route to it.
    Node(NodeId),
    /// The roles, their holders, the drains, or the strategy.
    Control,
}

/// Keeps the snapshot current. Other threads read the last published snapshot, so the next one is a
/// copy. Changes of targets are batched into one copy, because one message can add hundreds of
/// members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Balance {
    table: Arc<Snapshot>,
    /// The targets that the table does not show yet; `None` for a node that is gone.
    changes: BTreeMap<NodeId, Option<Target>>,
    /// A new snapshot must be published.
    is_changed: bool,
    /// The roles of the configuration, which the control log knows only from their first grant on.
    configured: Vec<RoleName>,
    /// Shared by all targets that have published no offer.
    default_offer: Arc<Offer>,
}

impl Balance {
    /// The table of a node that has just started, and knows no other.
    #[must_use]
    pub fn new(configured: Vec<RoleName>, cluster: &Cluster<'_>) -> Balance {
        let mut balance = Balance {
            table: Arc::default(),
            changes: BTreeMap::new(),
            is_changed: true,
            configured,
            default_offer: Arc::default(),
        };
        balance.step(Input::Node(cluster.me.node), cluster, &BTreeSet::new());
        balance.step(Input::Control, cluster, &BTreeSet::new());
        balance
    }

    /// Reads a part of the cluster again. `without_route` holds the members that this node reaches
    /// neither directly nor through a relay.
    pub fn step(&mut self, input: Input, cluster: &Cluster<'_>, without_route: &BTreeSet<NodeId>) {
        match input {
            Input::Node(node) => self.on_node(node, cluster, without_route),
            Input::Control => self.on_control(cluster, without_route),
        }
    }

    /// The next snapshot to publish, if anything has changed since the last one.
    pub fn take_snapshot(&mut self) -> Option<Arc<Snapshot>> {
        mem::take(&mut self.is_changed).then(|| {
            self.table = Arc::new(self.table.next(mem::take(&mut self.changes)));
            Arc::clone(&self.table)
        })
    }

    fn on_node(&mut self, node: NodeId, cluster: &Cluster<'_>, without_route: &BTreeSet<NodeId>) {
        let target = self.target(node, cluster, !without_route.contains(&node));
        let targets = &self.table.targets;
        let index = targets.binary_search_by_key(&node, |it| it.peer.node);
        if target.as_ref() == index.ok().map(|index| &targets[index]) {
            self.changes.remove(&node);
        } else {
            self.changes.insert(node, target);
            self.is_changed = true;
        }
    }

    /// Requests go to live members, except to witnesses.
    fn target(&self, node: NodeId, cluster: &Cluster<'_>, has_route: bool) -> Option<Target> {
        let member = cluster.live_member(node).filter(|it| !it.is_witness)?;
        // The member list may name a later boot of this node, which does not run.
        let peer = match node == cluster.me.node {
            true => cluster.me,
            false => member.peer(),
        };
        Some(Target {
            peer,
            address: member.address,
            zone: member.zone,
            suspected: member.state == State::Suspect || !has_route,
            is_drained: cluster.is_draining(peer),
            offer: match cluster.published(peer, OFFER_KEY) {
                Some(bytes) => Arc::new(Offer::decode(bytes)),
                None => Arc::clone(&self.default_offer),
            },
        })
    }

    fn on_control(&mut self, cluster: &Cluster<'_>, without_route: &BTreeSet<NodeId>) {
        let targets = (self.table.targets.iter()).chain(self.changes.values().flatten());
        let drained = targets.filter(|it| it.is_drained).map(|it| it.peer.node);
        for node in Vec::from_iter(drained.chain(cluster.draining())) {
            self.on_node(node, cluster, without_route);
        }
        let state = cluster.state;
        let created = state.placement().roles.iter().map(|spec| &spec.name);
        let known = self.configured.iter().chain(created);
        let mut roles: Holders = known.map(|role| (role.clone(), None)).collect();
        for (role, it) in state.roles() {
            roles.insert(role.clone(), it.holder.map(|holder| (holder, it.epoch)));
        }
        let strategy = state.strategy().unwrap_or_default();
        if roles != self.table.roles || strategy != self.table.strategy {
            self.is_changed = true;
            let table = Arc::make_mut(&mut self.table);
            (table.roles, table.strategy) = (roles, strategy);
        }
    }
}
