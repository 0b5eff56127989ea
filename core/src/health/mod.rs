//! Network health: which nodes reach each other, what kind of partition that shows, and how well
//! the links carry ([`link_monitor`]).
//!
//! Each node keeps a list of live members that it cannot reach: a connection to them failed, broke
//! or, in a full mesh, was never made, and has been missing for `unreachable_after`. It publishes
//! the list as a key of its own gossip state ([`UNREACHABLE_KEY`]), and deletes the key when the
//! list is empty. So in a healthy cluster nobody publishes anything, whatever its size. All lists
//! together are a graph; [`graph`] says what kind of partition it shows.
//!
//! Example: in a cluster of five the link between nodes 1 and 2 breaks. After 4 s node 1 publishes
//! `[2]` and node 2 publishes `[1]`. All five nodes receive both lists, find that 1 and 2 still
//! reach each other through 3, and report [`PartitionStatus::Bridged`] after another `settle`. When
//! the link is back, both delete their key, and all report [`PartitionStatus::Whole`].
//!
//! In clusters larger than the mesh, connections are made when they are needed. Nodes that nobody
//! has tried to reach are not reported. A node dials the members on its list again and again, since
//! nothing else may do so for long, and so the list stays true.
//!
//! When no connection to a live member can be made, a third node that reaches both forwards the
//! bytes of one ([`Output::DialThrough`]): in the example node 1 goes on hearing the leader 2. Such
//! a member stays on the list, and is dialled directly until that succeeds. The messages of the
//! hosts also take such a way where it is faster than the direct one ([`routes`]).
//!
//! The result is a hint. A dead process and one that is cut off look the same from here: one lost
//! node counts as a crash, several at a time, or half of the members, as a split.
//!
//! Invariants: I1 a list names at most [`UNREACHABLE_MAX`] nodes. I2 only lists of live members
//! count, and only live members on them. I3 a status is reported only after it held for `settle`,
//! so a flapping connection is not a flapping partition. I4 a step costs no scan; the graph is
//! judged only after a change, and at most every `settle`.

pub mod graph;
pub mod link_monitor;
pub mod routes;
pub mod window;

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use serde::{Deserialize, Serialize};

pub use graph::{PAIRS_MAX, PartitionStatus, Unreachable};
pub use link_monitor::{Bandwidth, Delays, LinkHealth, LinkState, Measurement};
use link_monitor::{LinkMonitor, PROBES_BEYOND_MESH, PROBES_MAX};
pub use window::{Latency, Loss};

use self::routes::{LinkTable, Routes, Way};
use crate::histogram::Histogram;
use crate::id::{NodeId, Peer};
use crate::payload::Payload;
use crate::settings::{ms, secs, settings};
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// The gossip key under which a node publishes how well it is linked.
pub const LINKS_KEY: &str = "quorate/links";
/// Links that a node publishes: the worst ones.
pub const LINKS_MAX: usize = 128;
/// How often a node publishes them at most, while their states stay.
const LINKS_INTERVAL: Duration = Duration::from_secs(60);
/// How often it publishes them at least.
const LINKS_INTERVAL_MAX: Duration = Duration::from_secs(600);
/// The gossip key under which a node publishes the members it cannot reach.
pub const UNREACHABLE_KEY: &str = "quorate/unreachable";
/// Nodes on one list. A node that cannot reach more publishes the first ones.
pub const UNREACHABLE_MAX: usize = 64;
/// Peers of which one input may bring measurements.
const MEASUREMENTS_MAX: usize = 1024;
/// A lost member that does not return counts as removed after this time.
const LOST_FOR: Duration = Duration::from_secs(3600);

settings! {
    /// The configuration of health. Presets live in `node::config`.
    pub struct Config in "health" {
        /// A live member is unreachable when its connection has been missing for this time. If it
        /// is shorter than the failure detector needs, every crash looks like a broken link first.
        unreachable_after: Duration = secs(4), wan secs(15); ms(10) => secs(600);
        /// How long a partition status must hold before it is reported.
        settle: Duration = secs(2), wan secs(5); ms(10) => secs(600);
        /// How often links are judged, and peers probed that nothing was heard of since.
        latency_interval: Duration = secs(5); ms(100) => secs(600);
        /// How often the ways for the hosts' messages are compared. They go through another member
        /// once that was faster by a fifth and 1 ms three times in a row.
        route_interval: Duration = secs(60); ms(100) => secs(3600);
    }
}

/// A member that forwards the bytes of a connection between two others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Relay {
    /// The member.
    pub node: NodeId,
    /// The connection is for the messages of the hosts alone, because it is faster than the direct
    /// one. Without this, there is no direct one.
    pub is_detour: bool,
}

/// What health reads of the members. Membership owns it.
pub trait LiveMembers {
    /// How many others are live.
    fn others(&self) -> usize;
    /// Whether this boot of another node is a live member.
    fn is_live(&self, peer: Peer) -> bool;
    /// Where another live member listens.
    fn address(&self, node: NodeId) -> Option<SocketAddr>;
    /// The other live members, by id, and where they listen.
    fn all(&self) -> impl Iterator<Item = (NodeId, SocketAddr)>;
}

/// What health is stepped with.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// A boot of another node became a live member.
    Joined(Peer),
    /// A member died or left.
    Gone {
        /// The member.
        node: NodeId,
        /// It left, or a new boot of the node replaces it.
        left: bool,
    },
    /// A connection to a node is up, and nobody forwards its bytes.
    Up(NodeId),
    /// A connection to a node is up through another one.
    UpThroughRelay {
        /// The node.
        node: NodeId,
        /// Who forwards the bytes.
        relay: NodeId,
    },
    /// The messages of the hosts take a detour to a node from now on, or none any more.
    Detour {
        /// The node.
        node: NodeId,
        /// Who forwards them.
        relay: Option<NodeId>,
    },
    /// The last connection to a node is gone.
    Down(NodeId),
    /// A boot of a node is to be stopped soon, or not after all.
    Draining {
        /// Which.
        peer: Peer,
        /// Whether.
        is_draining: bool,
    },
    /// Nobody answered at an address.
    DialFailed(SocketAddr),
    /// A member published the nodes that it cannot reach; `None` when it reaches all.
    Published {
        /// The member.
        owner: Peer,
        /// Its list, as encoded.
        list: Option<Payload>,
    },
    /// A member published how well it is linked.
    LinksPublished {
        /// The member.
        owner: Peer,
        /// Its links, as encoded.
        links: Option<Payload>,
    },
    /// A member answered a probe.
    RoundTrip {
        /// Which.
        node: NodeId,
        /// After how long.
        took: Duration,
    },
    /// What the connections have measured by themselves.
    Measured(Vec<Measurement>),
}

/// What health wants done, and what it has found.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Publish the list of unreachable members; `None` when there is none.
    Publish(Option<Payload>),
    /// Publish how well this node is linked.
    PublishLinks(Option<Payload>),
    /// Try to reach this address.
    Dial(SocketAddr),
    /// Reach a member through another one, which forwards the bytes.
    DialThrough {
        /// The other one.
        relay: Relay,
        /// Where it listens.
        relay_address: SocketAddr,
        /// The member to reach.
        node: NodeId,
        /// Where it listens.
        address: SocketAddr,
    },
    /// Close the connection with a member that another one forwards.
    LeaveRelay(NodeId),
    /// Measure the round trip to a member.
    Probe(NodeId),
    /// The partition status changed, and held.
    Status(PartitionStatus),
    /// The state of a link changed.
    Link(LinkHealth),
    /// The messages of the hosts take another way to a member.
    Route {
        /// The member.
        node: NodeId,
        /// Who forwards them; `None` when they go directly.
        relay: Option<NodeId>,
    },
}

/// A link as a node publishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublishedLink {
    /// The other end.
    pub node: NodeId,
    /// In hundredths.
    pub quality: u8,
    /// The average round trip, in units of 10 µs; the highest value stands for all above.
    pub latency: u16,
}

/// Counters since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Stats {
    /// Times a whole cluster was found to be partitioned.
    pub partition_detections: u64,
    /// Times a partition was found to be over.
    pub partition_heals: u64,
    /// Changes of the own list that were published.
    pub lists_published: u64,
    /// Lists of other nodes that could not be decoded.
    pub lists_malformed: u64,
    /// Published links whose other ends publish a very different round trip.
    pub links_disputed: u64,
    /// Links that were found to be degraded or bad.
    pub links_degraded: u64,
    /// Times the messages of the hosts got another way through a member.
    pub routes: u64,
    /// Round trips to peers.
    pub round_trips: Histogram,
}

/// The view that one node has of the network's health.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Health {
    config: Config,
    me: NodeId,
    /// With up to this many others, every node is connected to every other.
    mesh_max: usize,
    /// There are so few members that each is connected to every other.
    is_mesh: bool,
    /// Those that are reached directly.
    connected: BTreeSet<NodeId>,
    /// When live members without a connection become unreachable.
    missing: Timers<NodeId>,
    unreachable: BTreeSet<NodeId>,
    /// The missing and unreachable members to which no connection failed or broke: they count only
    /// because a mesh connects all.
    untried: BTreeSet<NodeId>,
    /// When unreachable members are dialled again.
    dial_timer: Timer,
    /// The list as published last.
    published: BTreeSet<NodeId>,
    /// The boots of the members that joined last.
    boots: BTreeMap<NodeId, u64>,
    /// The lists of other members that are not empty.
    lists: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// When members that died count as removed.
    lost: Timers<NodeId>,
    monitor: LinkMonitor,
    monitor_timer: Timer,
    /// The links as published last, and when.
    published_links: (Vec<PublishedLink>, Time),
    /// How well other members are linked, as they say.
    links: LinkTable,
    /// When members that were dialled through another one may be so again.
    relay_pauses: Timers<NodeId>,
    /// Which relays were asked for members that are not reached directly.
    relays_asked: BTreeSet<(NodeId, NodeId)>,
    routes: Routes,
    /// When ways are compared next.
    routes_due: Time,
    is_changed: bool,
    look_timer: Timer,
    announced: PartitionStatus,
    /// What was found last, and since when.
    found: (PartitionStatus, Time),
    stats: Stats,
}

impl Health {
    /// The health of a node that knows no members. With up to `mesh_max` others, every node
    /// connects to every other; with more, only when it has something to send.
    #[must_use]
    pub fn new(config: Config, me: NodeId, mesh_max: usize) -> Health {
        let mut links = LinkTable::default();
        links.add(me);
        Health {
            routes_due: Time::ZERO + config.route_interval,
            config,
            me,
            mesh_max,
            is_mesh: true,
            connected: BTreeSet::new(),
            relay_pauses: Timers::default(),
            relays_asked: BTreeSet::new(),
            routes: Routes::default(),
            missing: Timers::default(),
            unreachable: BTreeSet::new(),
            untried: BTreeSet::new(),
            dial_timer: Timer::stopped(),
            published: BTreeSet::new(),
            boots: BTreeMap::new(),
            lists: BTreeMap::new(),
            lost: Timers::default(),
            monitor: LinkMonitor::default(),
            monitor_timer: Timer::stopped(),
            published_links: (Vec::new(), Time::ZERO),
            links,
            is_changed: false,
            look_timer: Timer::stopped(),
            announced: PartitionStatus::Whole,
            found: (PartitionStatus::Whole, Time::ZERO),
            stats: Stats::default(),
        }
    }

    /// Handles one input. `members` are as they are after it.
    pub fn step(
        &mut self,
        now: Time,
        input: Input,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        match input {
            Input::Tick => {}
            Input::Joined(peer) => self.on_joined(now, peer, members, out),
            Input::Gone { node, left } => self.on_gone(now, node, left, members, out),
            Input::Up(node) => self.on_up(now, node, out),
            Input::UpThroughRelay { node, relay } => self.set_relay(node, Some(relay), out),
            Input::Detour { node, relay } => self.set_relay(node, relay, out),
            Input::Down(node) => self.on_down(now, node, members, out),
            Input::Draining { peer, is_draining } => {
                // The end of an earlier boot's drain says nothing of this one.
                if self.boots.get(&peer.node) == Some(&peer.boot) {
                    self.monitor.set_draining(peer.node, is_draining);
                    if is_draining {
                        self.leave_relay(peer.node, true, out);
                    }
                }
            }
            Input::DialFailed(address) => self.on_dial_failed(now, address, members, out),
            Input::Published { owner, list } => {
                self.on_published(owner, list.as_deref());
            }
            Input::LinksPublished { owner, links } => {
                self.on_links_published(owner, links.as_deref(), members);
            }
            Input::RoundTrip { node, took } => {
                self.stats.round_trips.add(took, 1);
                self.monitor.on_round_trip(now, node, took);
            }
            Input::Measured(measurements) => {
                for measurement in measurements.iter().take(MEASUREMENTS_MAX) {
                    for took in &measurement.round_trips {
                        self.stats.round_trips.add(*took, 1);
                    }
                    self.monitor.on_measured(now, measurement);
                }
            }
        }
        self.on_timers(now, members, out);
    }

    /// The node handles a timer so late: its links are not to blame for that.
    pub fn on_late(&mut self, now: Time, late: Duration) {
        self.monitor.on_late(now, late);
    }

    /// When to be stepped next.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let timers = Deadline::earliest(
            self.missing.deadline(Wake::Reachability),
            self.lost.deadline(Wake::Reachability),
        );
        let timers = Deadline::earliest(timers, self.dial_timer.deadline(Wake::Reachability));
        let timers = Deadline::earliest(timers, self.monitor_timer.deadline(Wake::Reachability));
        Deadline::earliest(timers, self.look_timer.deadline(Wake::Reachability))
    }

    /// What is known of partitions.
    #[must_use]
    pub fn status(&self) -> &PartitionStatus {
        &self.announced
    }

    /// The live members that this node cannot reach.
    #[must_use]
    pub fn unreachable(&self) -> &BTreeSet<NodeId> {
        &self.unreachable
    }

    /// How well this node is linked with each peer that it has measured.
    pub fn links(&self) -> impl Iterator<Item = LinkHealth> {
        self.monitor.all()
    }

    /// How well the other members are linked, as they publish it: who, and one of its links.
    pub fn links_of_others(&self) -> impl Iterator<Item = (NodeId, PublishedLink)> {
        self.links.all()
    }

    /// Grows at each look at the links, and whenever the state or the route of one changes.
    #[must_use]
    pub fn links_changes(&self) -> u64 {
        self.monitor.changes()
    }

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn on_joined(
        &mut self,
        now: Time,
        Peer { node, boot }: Peer,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        if node == self.me {
            return;
        }
        self.is_changed = true;
        self.links.add(node);
        // A boot that was not dead after all does not say again what it has said.
        if self.boots.insert(node, boot) != Some(boot) {
            self.monitor.set_draining(node, false);
            self.lists.remove(&node);
        }
        self.lost.stop(&node);
        // The connection may be older than the membership.
        if self.connected.contains(&node) {
            out.extend(self.monitor.on_reachable(node).map(Output::Link));
            self.monitor.on_up(now, node);
        }
        let was_mesh = core::mem::replace(&mut self.is_mesh, members.others() <= self.mesh_max);
        if !self.is_mesh {
            if was_mesh {
                self.end_mesh();
            }
        } else if !self.connected.contains(&node) && self.await_connection(now, node) {
            self.untried.insert(node);
        }
    }

    /// The members at `address` did not answer.
    fn on_dial_failed(
        &mut self,
        now: Time,
        address: SocketAddr,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        let there = members.all().filter(|(_, listens)| *listens == address);
        // The other end may have dialled meanwhile, with more success.
        let silent = there.filter(|(node, _)| !self.connected.contains(node));
        let silent: Vec<NodeId> = silent.map(|(node, _)| node).collect();
        for node in silent {
            self.untried.remove(&node);
            self.await_connection(now, node);
            self.dial_through(now, node, members, out);
        }
    }

    /// Reaches a live member through another one, at most once in `unreachable_after`.
    fn dial_through(
        &mut self,
        now: Time,
        node: NodeId,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        while self.relay_pauses.fire(now).is_some() {}
        let is_reached = self.monitor.relay(node).is_some();
        if is_reached || self.relay_pauses.moment(&node).is_some() {
            return;
        }
        let Some(relay) = self.relay_to(node, members) else {
            return;
        };
        self.relay_pauses
            .set(node, now + self.config.unreachable_after);
        self.relays_asked.insert((node, relay));
        let relay = Relay {
            node: relay,
            is_detour: false,
        };
        self.ask_relay(relay, node, members, out);
    }

    fn ask_relay(
        &mut self,
        relay: Relay,
        node: NodeId,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        let addresses = (members.address(relay.node), members.address(node));
        if let (Some(relay_address), Some(address)) = addresses {
            out.push(Output::DialThrough {
                relay,
                relay_address,
                node,
                address,
            });
        }
    }

    /// The connected member with the shortest way to `node`, of those that reach it. One that was
    /// asked already may have refused: its turn comes last.
    fn relay_to(&self, node: NodeId, members: &impl LiveMembers) -> Option<NodeId> {
        let reaches = |relay: &NodeId| {
            let list = self.lists.get(relay);
            !list.is_some_and(|list| list.contains(&node))
        };
        let ways = self.monitor.ways().filter(|way| {
            way.node != node && members.address(way.node).is_some() && reaches(&way.node)
        });
        let best = ways.min_by_key(|way| {
            let there = self.links.latency(way.node, node);
            let is_asked = self.relays_asked.contains(&(node, way.node));
            let takes = u32::from(way.latency) + u32::from(there);
            (is_asked, takes, way.node)
        });
        best.map(|way| way.node)
    }

    /// The messages of the hosts take another way to a member.
    fn set_relay(&mut self, node: NodeId, relay: Option<NodeId>, out: &mut Vec<Output>) {
        if self.monitor.set_relay(node, relay) {
            self.stats.routes += u64::from(relay.is_some());
            out.push(Output::Route { node, relay });
        }
    }

    /// A relay is gone, or to be stopped soon: nothing goes through it any more, or only what has
    /// no direct way.
    fn leave_relay(&self, relay: NodeId, has_direct: bool, out: &mut Vec<Output>) {
        let relayed = self.monitor.relayed_by(relay, has_direct);
        out.extend(relayed.map(Output::LeaveRelay));
    }

    /// The cluster outgrew the mesh: members without a connection are missing no longer, unless one
    /// failed or broke.
    fn end_mesh(&mut self) {
        for node in core::mem::take(&mut self.untried) {
            self.missing.stop(&node);
            self.is_changed |= self.unreachable.remove(&node);
        }
    }

    fn on_gone(
        &mut self,
        now: Time,
        node: NodeId,
        left: bool,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        self.missing.stop(&node);
        self.unreachable.remove(&node);
        self.untried.remove(&node);
        self.leave_relay(node, false, out);
        self.relays_asked
            .retain(|(to, relay)| ![to, relay].contains(&&node));
        if left {
            self.forget(node);
        } else if members.address(node).is_none() {
            self.lost.set(node, now + LOST_FOR);
            self.on_unreachable(node, out);
        }
        self.is_changed = true;
    }

    /// The node is no member any more.
    fn forget(&mut self, node: NodeId) {
        self.monitor.forget(node);
        self.links.remove(node);
        self.lists.remove(&node);
        self.boots.remove(&node);
    }

    /// The link with a member is as bad as can be.
    fn on_unreachable(&mut self, node: NodeId, out: &mut Vec<Output>) {
        if let Some(link) = self.monitor.on_unreachable(node) {
            self.stats.links_degraded += 1;
            out.push(Output::Link(link));
        }
    }

    fn on_up(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        self.connected.insert(node);
        self.set_relay(node, None, out);
        self.relays_asked.retain(|(to, _)| *to != node);
        self.missing.stop(&node);
        self.untried.remove(&node);
        self.is_changed |= self.unreachable.remove(&node);
        out.extend(self.monitor.on_reachable(node).map(Output::Link));
        self.monitor.on_up(now, node);
        if !self.monitor_timer.is_set() {
            self.monitor_timer.set(now + self.config.latency_interval);
        }
    }

    fn on_down(
        &mut self,
        now: Time,
        node: NodeId,
        members: &impl LiveMembers,
        out: &mut Vec<Output>,
    ) {
        let was_relayed = !self.connected.remove(&node);
        if was_relayed {
            self.monitor.set_relay(node, None);
        } else {
            self.monitor.on_down(node);
            self.leave_relay(node, false, out);
        }
        if members.address(node).is_none() {
            return;
        }
        self.await_connection(now, node);
        if was_relayed {
            // The relay may be gone: another one forwards at once.
            self.relay_pauses.stop(&node);
            self.dial_through(now, node, members, out);
        }
    }

    /// Starts the time in which a connection must be made. False if it runs already.
    fn await_connection(&mut self, now: Time, node: NodeId) -> bool {
        let is_new = self.missing.moment(&node).is_none() && !self.unreachable.contains(&node);
        if is_new {
            self.missing.set(node, now + self.config.unreachable_after);
        }
        is_new
    }

    fn on_published(&mut self, owner: Peer, list: Option<&[u8]>) {
        if self.boots.get(&owner.node) != Some(&owner.boot) {
            return;
        }
        let Some(list) = decode(list.unwrap_or(&[])) else {
            self.stats.lists_malformed += 1;
            return;
        };
        if list.is_empty() {
            self.lists.remove(&owner.node);
        } else {
            self.lists.insert(owner.node, list);
        }
        self.is_changed = true;
    }

    fn on_links_published(
        &mut self,
        owner: Peer,
        links: Option<&[u8]>,
        members: &impl LiveMembers,
    ) {
        if !members.is_live(owner) {
            return;
        }
        match PublishedLink::decode(links.unwrap_or(&[])) {
            Some(links) => self.stats.links_disputed += self.links.publish(owner.node, &links),
            None => self.stats.lists_malformed += 1,
        }
    }

    fn on_timers(&mut self, now: Time, members: &impl LiveMembers, out: &mut Vec<Output>) {
        while let Some(node) = self.missing.fire(now) {
            self.is_changed |= self.unreachable.insert(node);
            self.on_unreachable(node, out);
        }
        while let Some(node) = self.lost.fire(now) {
            self.forget(node);
            self.is_changed = true;
        }
        self.publish(out);
        self.dial_again(now, members, out);
        if self.monitor_timer.fire(now) {
            self.look_at_links(now, out);
            self.look_at_routes(now, members, out);
        }
        if self.is_changed && !self.look_timer.is_set() {
            self.look_timer.set(now + self.config.settle / 2);
        }
        if self.look_timer.fire(now) {
            self.look(now, members, out);
        }
    }

    fn look_at_links(&mut self, now: Time, out: &mut Vec<Output>) {
        let probes = match self.is_mesh {
            true => PROBES_MAX,
            false => PROBES_BEYOND_MESH,
        };
        let interval = self.config.latency_interval;
        let findings = self.monitor.look(now, interval, probes);
        out.extend(findings.probe.into_iter().map(Output::Probe));
        let has_changed = !findings.changed.is_empty();
        for link in findings.changed {
            self.stats.links_degraded += u64::from(link.state != LinkState::Good);
            out.push(Output::Link(link));
        }
        self.publish_links(now, has_changed, out);
        if !self.connected.is_empty() {
            self.monitor_timer.set(now + self.config.latency_interval);
        }
    }

    /// Publishes the links when a state has changed, in a mesh also when a peer is new, and
    /// otherwise from time to time.
    fn publish_links(&mut self, now: Time, has_changed: bool, out: &mut Vec<Output>) {
        let (published, at) = &self.published_links;
        let known = self.monitor.all().count().min(LINKS_MAX);
        let has_new_links = self.is_mesh && known != published.len();
        let (age, is_other) = (now.since(*at), has_changed || has_new_links);
        if !is_other && age < LINKS_INTERVAL {
            return;
        }
        let mut links: Vec<PublishedLink> = self.monitor.all().map(PublishedLink::of).collect();
        links.sort_unstable_by_key(|link| (link.quality, link.node));
        links.truncate(LINKS_MAX);
        links.sort_unstable_by_key(|link| link.node);
        let is_like = |(new, old): (&PublishedLink, &PublishedLink)| new.is_like(old);
        if is_other || age >= LINKS_INTERVAL_MAX || !links.iter().zip(published).all(is_like) {
            out.push(Output::PublishLinks(PublishedLink::encode(&links)));
            self.published_links = (links, now);
        }
    }

    /// Looks for faster ways for the messages of the hosts.
    fn look_at_routes(&mut self, now: Time, members: &impl LiveMembers, out: &mut Vec<Output>) {
        if now < self.routes_due && !mutant!(RouteFollowsEachLook) {
            return;
        }
        self.routes_due = now + self.config.route_interval;
        let ways: Vec<Way> = self.monitor.ways().collect();
        for (node, relay) in self.routes.look(self.me, &ways, &self.links) {
            match relay {
                Some(relay) => {
                    let relay = Relay {
                        node: relay,
                        is_detour: true,
                    };
                    self.ask_relay(relay, node, members, out);
                }
                None => out.push(Output::LeaveRelay(node)),
            }
        }
    }

    /// Dials unreachable members again. A round of probes would do the same, but takes a second for
    /// every member.
    fn dial_again(&mut self, now: Time, members: &impl LiveMembers, out: &mut Vec<Output>) {
        if self.unreachable.is_empty() {
            return self.dial_timer.stop();
        }
        if self.dial_timer.fire(now) {
            let unreachable = self.unreachable.iter();
            let addresses = unreachable.filter_map(|node| members.address(*node));
            out.extend(addresses.map(Output::Dial));
        }
        if !self.dial_timer.is_set() {
            self.dial_timer.set(now + self.config.unreachable_after);
        }
    }

    fn publish(&mut self, out: &mut Vec<Output>) {
        if mutant!(UnreachableNeverPublished) {
            return;
        }
        let list = || self.unreachable.iter().take(UNREACHABLE_MAX);
        let is_kept = mutant!(UnreachableNeverWithdrawn) && self.unreachable.is_empty();
        if list().eq(&self.published) || is_kept {
            return;
        }
        let list: BTreeSet<NodeId> = list().copied().collect();
        self.stats.lists_published += 1;
        out.push(Output::Publish(encode(&list)));
        self.published = list;
    }

    /// Judges the graph, and reports the status once it has held for long enough.
    fn look(&mut self, now: Time, members: &impl LiveMembers, out: &mut Vec<Output>) {
        self.is_changed = false;
        let found = self.judge(members);
        if found != self.found.0 {
            self.found = (found, now);
        }
        if self.found.0 == self.announced {
            return;
        }
        let settled = self.found.1 + self.config.settle;
        if now < settled {
            self.look_timer.set(settled);
            return;
        }
        let is_whole = |status: &PartitionStatus| *status == PartitionStatus::Whole;
        match (is_whole(&self.announced), is_whole(&self.found.0)) {
            (true, false) => self.stats.partition_detections += 1,
            (false, true) => self.stats.partition_heals += 1,
            (true, true) | (false, false) => {}
        }
        self.announced = self.found.0.clone();
        out.push(Output::Status(self.announced.clone()));
    }

    fn judge(&self, members: &impl LiveMembers) -> PartitionStatus {
        let others = members.all().map(|(node, _)| node);
        let live: BTreeSet<NodeId> = others.chain([self.me]).collect();
        let own = Some((self.me, &self.unreachable)).filter(|(_, list)| !list.is_empty());
        let lists = self.lists.iter().map(|(node, list)| (*node, list));
        let lost: BTreeSet<NodeId> = self.lost.keys().copied().collect();
        graph::judge(self.me, &live, lists.chain(own), &lost)
    }
}

/// A list as bytes: the ids, little-endian, in order. `None` for the empty one.
fn encode(list: &BTreeSet<NodeId>) -> Option<Payload> {
    let bytes: Vec<u8> = list.iter().flat_map(|node| node.0.to_le_bytes()).collect();
    (!bytes.is_empty()).then(|| Payload::from(bytes))
}

fn decode(bytes: &[u8]) -> Option<BTreeSet<NodeId>> {
    let (ids, rest) = bytes.as_chunks::<8>();
    let is_sound = rest.is_empty() && ids.len() <= UNREACHABLE_MAX;
    is_sound.then(|| {
        ids.iter()
            .map(|id| NodeId(u64::from_le_bytes(*id)))
            .collect()
    })
}

impl PublishedLink {
    fn of(link: LinkHealth) -> PublishedLink {
        PublishedLink {
            node: link.node,
            quality: u8::try_from(link.quality / 10).unwrap_or(100),
            latency: link.delays.round_trip(),
        }
    }

    /// Whether nobody would act on the difference: it is below a tenth of the quality, and below an
    /// eighth of the round trip or 1 ms.
    fn is_like(&self, old: &PublishedLink) -> bool {
        self.node == old.node
            && self.quality.abs_diff(old.quality) < 10
            && self.latency.abs_diff(old.latency) < (old.latency / 8).max(100)
    }

    /// Links by ascending node as bytes: the distance of its id from the last one, its quality and
    /// its latency. A distance above 254 takes eight more bytes. `None` for no links.
    fn encode(links: &[PublishedLink]) -> Option<Payload> {
        let (mut bytes, mut last) = (Vec::with_capacity(4 * links.len()), 0);
        for link in links {
            let distance = link.node.0.wrapping_sub(last);
            let short = u8::try_from(distance).unwrap_or(u8::MAX);
            bytes.push(short);
            if short == u8::MAX {
                bytes.extend_from_slice(&distance.to_le_bytes());
            }
            bytes.push(link.quality);
            bytes.extend_from_slice(&link.latency.to_le_bytes());
            last = link.node.0;
        }
        (!bytes.is_empty()).then(|| Payload::from(bytes))
    }

    fn decode(mut bytes: &[u8]) -> Option<Vec<PublishedLink>> {
        let (mut links, mut last) = (Vec::new(), 0_u64);
        while let Some((short, mut rest)) = bytes.split_first() {
            let mut distance = u64::from(*short);
            if *short == u8::MAX {
                let (long, after) = rest.split_first_chunk()?;
                (distance, rest) = (u64::from_le_bytes(*long), after);
            }
            let ([quality, latency @ ..], after) = rest.split_first_chunk::<3>()?;
            last = last.checked_add(distance)?;
            let is_repeated = distance == 0 && !links.is_empty();
            if links.len() == LINKS_MAX || *quality > 100 || is_repeated {
                return None;
            }
            links.push(PublishedLink {
                node: NodeId(last),
                quality: *quality,
                latency: u16::from_le_bytes(*latency),
            });
            bytes = after;
        }
        Some(links)
    }
}
