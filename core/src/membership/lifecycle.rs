//! The lifecycle of this node in the cluster: waiting for its boot record, running, leaving, gone,
//! and back again. Then its connections, and how it finds seeds and lost members ([`Rejoin`]).
//!
//! Invariants: I1 nothing is sent while waiting. I2 every join and every leave is answered exactly
//! once. I3 a leaving node suspects no member; once gone it only answers probes and syncs.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::net::SocketAddr;
use core::time::Duration;

use super::message::{Reason, State};
use super::probe::Relays;
use super::{JoinOutcome, Membership, Notice, Output};
use crate::fingerprint;
use crate::id::{NodeId, Peer};
use crate::id_map::IdMap;
use crate::time::{Deadline, Time, Timer, Wake};

/// How many members get a leave directly, beside the connected ones. The others get it by gossip.
const DIRECT_LEAVES_MAX: usize = 64;

/// The lifecycle state of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Lifecycle {
    /// The boot record is not durable yet.
    Waiting,
    /// A member.
    Running,
    /// The leave is being disseminated.
    Leaving,
    /// Has left.
    Gone,
}

impl Membership {
    /// Whether this node has announced its leave, and has not joined again.
    pub(crate) fn has_left(&self) -> bool {
        matches!(self.lifecycle, Lifecycle::Leaving | Lifecycle::Gone)
    }

    /// The boot record is durable.
    pub(super) fn on_started(&mut self) {
        self.was_started = true;
        if self.lifecycle == Lifecycle::Waiting {
            self.lifecycle = Lifecycle::Running;
            for node in mem::take(&mut self.early_peers) {
                self.send_join(node);
            }
            for seed in mem::take(&mut self.seeds_at_start) {
                self.reach(seed);
            }
        }
    }

    /// Joins a cluster; after a leave, with a higher incarnation.
    pub(super) fn on_join_command(&mut self, now: Time, mut seeds: Vec<SocketAddr>) {
        seeds.retain(|seed| *seed != self.me.address);
        self.rejoin.add_seeds(&seeds);
        self.become_gone();
        if self.lifecycle == Lifecycle::Gone {
            self.become_returned(now);
        }
        if seeds.is_empty() {
            self.out.push(Output::Joined(JoinOutcome::Accepted));
        } else {
            self.join_timer.set(now + self.config.join_timeout);
        }
        match self.lifecycle {
            Lifecycle::Waiting => self.seeds_at_start.extend(seeds),
            Lifecycle::Running => seeds.into_iter().for_each(|seed| self.reach(seed)),
            Lifecycle::Leaving | Lifecycle::Gone => {}
        }
    }

    /// A member rejects this node. That is a hint: it ends a pending join with its reason, and from
    /// then on that member is dialled at the pace of [`Rejoin`] alone. Each reason is reported
    /// once, however many members repeat it.
    pub(super) fn on_join_rejected(&mut self, from: NodeId, reason: Reason) {
        self.out.push(Output::Rejected { by: from, reason });
        if self.rejected.replace(reason) != Some(reason) {
            self.note(Notice::JoinRejected { by: from, reason });
        }
        self.end_join(JoinOutcome::Rejected(reason));
    }

    /// Answers the pending join, if there is one.
    pub(super) fn end_join(&mut self, outcome: JoinOutcome) {
        if self.join_timer.is_set() {
            self.join_timer.stop();
            self.out.push(Output::Joined(outcome));
        }
    }

    /// Starts to leave.
    pub(super) fn on_leave_command(&mut self, now: Time) {
        self.end_join(JoinOutcome::NobodyAnswered);
        match self.lifecycle {
            Lifecycle::Waiting | Lifecycle::Gone => {
                self.lifecycle = Lifecycle::Gone;
                self.set_own_state(State::Left);
                self.out.push(Output::LeaveDone);
            }
            Lifecycle::Running => self.become_leaving(now),
            Lifecycle::Leaving => {}
        }
    }

    fn become_leaving(&mut self, now: Time) {
        self.lifecycle = Lifecycle::Leaving;
        self.set_own_state(State::Left);
        self.prober.stop();
        self.relays = Relays::default();
        self.flap_damping.clear();
        self.rejoin.stop();
        self.joining_through = None;
        self.queue.clear();
        self.leave_timer.set(now + self.config.leave_timeout);
        let mut members = self.draw_live(DIRECT_LEAVES_MAX);
        // A connected member accepts a leave only from the leaving node, and does not gossip one
        // that it receives from others. One that is listed as dead may have just come back.
        let is_missing = |it: &NodeId| {
            self.table.state(*it).is_some_and(|it| it != State::Left) && !members.contains(it)
        };
        members.extend(Vec::from_iter(
            self.connected.ends.keys().filter(is_missing),
        ));
        for to in members {
            self.send_gossip(to, self.own_update());
        }
        self.queue.push(self.me.node);
    }

    /// A leave ends when it was sent often enough, or at its timeout.
    pub(super) fn poll_leave(&mut self, now: Time) {
        if self.leave_timer.fire(now) || !self.has_gossip() {
            self.become_gone();
        }
    }

    /// Ends a leave that is under way.
    fn become_gone(&mut self) {
        if self.lifecycle == Lifecycle::Leaving {
            self.lifecycle = Lifecycle::Gone;
            self.leave_timer.stop();
            self.gossip_timer.stop();
            self.queue.clear();
            self.out.push(Output::LeaveDone);
        }
    }

    /// Rejoins after a leave in the same process. The table is stale by now, so all suspicion
    /// timeouts restart.
    fn become_returned(&mut self, now: Time) {
        self.lifecycle = match self.was_started {
            true => Lifecycle::Running,
            false => Lifecycle::Waiting,
        };
        self.suspicions.postpone(now, true);
        self.flap_damping.clear();
        self.become_alive_above(self.me.incarnation);
    }
}

/// The most seeds kept from all discovery sources together; further ones are ignored.
pub const DISCOVERED_MAX: usize = 1024;
/// Peers that may wait for a full sync because they connected before the start.
const EARLY_PEERS_MAX: usize = 64;
/// Addresses tried each time the timer fires.
const REACHED_PER_FIRING: usize = 2;
/// Dead members examined to find one such address.
const LOOKED_AT_MAX: usize = 8;
/// How many of the members that died last are dialled more often.
const LATEST_DEAD: usize = 8;

/// The connected peers and their addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ConnectedPeers {
    /// The boot at the other end, and where it is.
    ends: IdMap<NodeId, (u64, SocketAddr)>,
    nodes: BTreeMap<SocketAddr, NodeId>,
}

impl ConnectedPeers {
    /// A connection to `peer` is up.
    fn up(&mut self, peer: Peer, address: SocketAddr) {
        self.down(peer.node);
        self.ends.insert(peer.node, (peer.boot, address));
        self.nodes.insert(address, peer.node);
    }

    /// Whether a connection to this boot of a node is up.
    pub(super) fn is_up(&self, peer: Peer) -> bool {
        let end = self.ends.get(&peer.node);
        end.is_some_and(|(boot, _)| *boot == peer.boot)
    }

    /// Whether a connection to any boot of a node is up.
    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.ends.contains(&node)
    }

    /// How many peers are connected.
    pub(super) fn len(&self) -> usize {
        self.ends.len()
    }

    /// The last connection to `node` is gone.
    fn down(&mut self, node: NodeId) {
        if let Some((_, address)) = self.ends.remove(&node)
            && self.nodes.get(&address) == Some(&node)
        {
            self.nodes.remove(&address);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Seed {
    address: SocketAddr,
    /// The node that answered there, which may announce another address.
    node: Option<NodeId>,
    /// The sources that list it; it is dropped when the last one withdraws it. `None` stands for
    /// the host, which never withdraws a seed.
    sources: BTreeSet<Option<u32>>,
}

impl Seed {
    fn new(address: SocketAddr, source: Option<u32>) -> Seed {
        Seed {
            address,
            node: None,
            sources: BTreeSet::from([source]),
        }
    }
}

/// The seeds and dead members to dial again, and when: the healing of partitions.
///
/// This node dials seeds that are not live and members declared dead again and again, for ever, so
/// that any partition re-merges. SWIM alone never does that once both sides have declared each
/// other dead.
///
/// Example: n1 and n2 are cut off from n3, and each side declares the other dead. n1 dials n3 after
/// about 1 s, and then with pauses that grow to 8 s. The first dial after the cut has healed starts
/// a full sync. Each node learns from it that it counts as dead, and refutes that.
///
/// Invariants: R1 the timer is armed exactly while a seed is not live or a member is dead. R2 each
/// firing dials at most [`REACHED_PER_FIRING`] of them, and all get their turn whatever
/// the size of the cluster. R3 the pause never exceeds `rejoin_interval_max`. R4 a member that left
/// is not dialled. A seed is an address, not a member: it is dialled for ever, because a restarted
/// seed knows no members and waits to be dialled. Only the removal of its node ends this.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rejoin {
    seeds: Vec<Seed>,
    next_seed: usize,
    /// The dead member dialled last, of those that have been in contact and of those known by
    /// hearsay. The two groups take turns, so that invented members do not delay a healing.
    last_dead: [u64; 2],
    is_turn_of_hearsay: bool,
    timer: Timer,
    /// The pause after the next firing.
    pause: Option<Duration>,
    /// The table's change count when `poll_rejoin` last ran; `None` after a change here.
    looked_at: Option<u64>,
}

impl Rejoin {
    /// Remembers seeds for ever.
    fn add_seeds(&mut self, addresses: &[SocketAddr]) {
        for address in addresses.iter().copied() {
            if let Some(seed) = self.seeds.iter_mut().find(|seed| seed.address == address) {
                seed.sources.insert(None);
            } else {
                self.seeds.push(Seed::new(address, None));
            }
        }
        self.looked_at = None;
    }

    /// Replaces the addresses of a source, and returns the new ones.
    fn replace_seeds(&mut self, source: u32, addresses: &BTreeSet<SocketAddr>) -> Vec<SocketAddr> {
        for seed in &mut self.seeds {
            if addresses.contains(&seed.address) {
                seed.sources.insert(Some(source));
            } else {
                seed.sources.remove(&Some(source));
            }
        }
        self.seeds.retain(|seed| !seed.sources.is_empty());
        let held: BTreeSet<SocketAddr> = self.seeds.iter().map(|seed| seed.address).collect();
        let found = self.seeds.iter().filter(|it| !it.sources.contains(&None));
        let room = DISCOVERED_MAX.saturating_sub(found.count());
        let new: Vec<SocketAddr> = addresses.difference(&held).copied().take(room).collect();
        let seeds = new.iter().map(|address| Seed::new(*address, Some(source)));
        self.seeds.extend(seeds);
        self.looked_at = None;
        new
    }

    /// Records the node that answered at a dialled address.
    fn set_alias(&mut self, address: SocketAddr, node: Option<NodeId>) {
        for seed in self.seeds.iter_mut().filter(|seed| seed.address == address) {
            seed.node = node;
            self.looked_at = None;
        }
    }

    /// A node has moved away from `address`, so another one may start there.
    pub(super) fn on_moved(&mut self, node: NodeId, address: SocketAddr) {
        for seed in self.seeds.iter_mut().filter(|seed| seed.address == address) {
            seed.node.take_if(|it| *it == node);
            self.looked_at = None;
        }
    }

    /// Whether a node has answered at the address of a seed.
    pub(super) fn is_seed(&self, node: NodeId) -> bool {
        self.seeds.iter().any(|seed| seed.node == Some(node))
    }

    /// Drops the seeds at which a node has answered.
    pub(super) fn forget_seeds_of(&mut self, node: NodeId) {
        self.seeds.retain(|seed| seed.node != Some(node));
        self.next_seed = 0;
        self.looked_at = None;
    }

    /// A dial worked: the network is healing, so the next tries come soon.
    fn reset_backoff(&mut self, soon: Time) {
        self.pause = None;
        self.timer.expedite(soon);
    }

    /// Stops dialling.
    pub(super) fn stop(&mut self) {
        self.timer.stop();
        self.pause = None;
        self.looked_at = None;
    }

    /// When to dial again.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.timer.deadline(Wake::Rejoin)
    }
}

impl Membership {
    /// Whether a connection to the boot of a member that this node knows is up.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        let known = self.table.known(node);
        known.is_some_and(|it| self.connected.is_up(it.peer()))
    }

    /// The addresses of a live member: the one that it announces, and the seeds at which it has
    /// answered. A host with several networks may announce one that this node cannot reach.
    pub(crate) fn addresses_of(&self, node: NodeId) -> BTreeSet<SocketAddr> {
        let Some(announced) = self.live_address(node) else {
            return BTreeSet::new();
        };
        let seeds = self.rejoin.seeds.iter().filter(|it| it.node == Some(node));
        seeds.map(|it| it.address).chain([announced]).collect()
    }

    /// Whether this node has seeds, and has learned of no other member yet. Its own second address
    /// may count as a seed, because the runtime refuses that connection.
    pub(crate) fn awaits_seeds(&self) -> bool {
        let is_alone = self.members().all(|it| it.node == self.me.node);
        let is_other = |seed: &Seed| seed.node != Some(self.me.node);
        is_alone && self.rejoin.seeds.iter().any(is_other)
    }

    /// A connection is up.
    pub(super) fn on_link_up(&mut self, now: Time, peer: Peer, address: SocketAddr, dialed: bool) {
        if peer.node == self.me.node {
            self.rejoin.set_alias(address, Some(peer.node));
            return;
        }
        let may_lose_ping = self.connected.is_up(peer) && self.prober.awaits(peer.node);
        self.connected.up(peer, address);
        self.prober.on_link_up(peer);
        self.on_contact(now, peer.node);
        let is_accused = self.config.lifeguard.buddy && self.suspicions.is_held(peer.node);
        if self.is_running() && (is_accused || may_lose_ping) {
            // The last ping or its answer may have been lost with an earlier connection.
            self.re_probe(peer.node);
        }
        if dialed {
            self.rejoin.set_alias(address, Some(peer.node));
            if !self.table.is_live(peer.node) && self.rejected.is_none() {
                self.rejoin.reset_backoff(now + self.config.rejoin_interval);
            }
        }
        // If two dials cross, the seed's connection may be the one that stays. The seed starts no
        // sync with a member that it knows, so the joining node must.
        let is_peer = |seed: &Seed| seed.address == address || seed.node == Some(peer.node);
        let joins = self.join_timer.is_set() && self.rejoin.seeds.iter().any(is_peer);
        if self.is_running() && (dialed || joins) {
            self.start_sync(peer);
        } else if self.lifecycle == Lifecycle::Waiting && self.early_peers.len() < EARLY_PEERS_MAX {
            self.early_peers.insert(peer.node);
        }
    }

    /// The last connection to a node is gone.
    pub(super) fn on_link_down(&mut self, now: Time, node: NodeId) {
        self.connected.down(node);
        self.early_peers.remove(&node);
        self.joining_through.take_if(|it| *it == node);
        if self.is_running() {
            // Two ends that replace a connection are without one for a moment.
            self.lost_links.set(node, now + self.config.probe_timeout);
            self.probe_soon(now, node);
        }
    }

    /// Adds a seed, and dials it if this node is running.
    pub(super) fn on_seek(&mut self, address: SocketAddr) {
        if address == self.me.address {
            return;
        }
        self.rejoin.add_seeds(&[address]);
        // The node that has answered there before may have moved.
        let connected = self.connected.nodes.get(&address).copied();
        self.rejoin.set_alias(address, connected);
        if self.is_running() {
            self.reach(address);
        }
    }

    /// A discovery source has reported its current addresses.
    pub(super) fn on_discovered(&mut self, source: u32, addresses: Vec<SocketAddr>) {
        let others = addresses.into_iter().filter(|it| *it != self.me.address);
        for address in self.rejoin.replace_seeds(source, &others.collect()) {
            if self.is_running() && !self.table.is_live_at(address) {
                self.reach(address);
            }
        }
    }

    /// Dials a few of the missing seeds and dead members, and backs off.
    pub(super) fn on_rejoin_timer(&mut self, now: Time) {
        if !self.rejoin.timer.fire(now) {
            return;
        }
        let mut addresses = Vec::from_iter(self.next_missing_seed());
        let mut parts = 0;
        while addresses.len() < REACHED_PER_FIRING {
            let found = self.next_dead(&addresses, &mut parts);
            match found.or_else(|| self.next_missing_seed()) {
                Some(address) if !addresses.contains(&address) => addresses.push(address),
                Some(_) | None => break,
            }
        }
        for address in addresses {
            self.reach(address);
        }
        let pause = self.rejoin.pause.unwrap_or(self.config.rejoin_interval);
        if parts != 0 && pause >= self.config.rejoin_interval_max && !self.join_timer.is_set() {
            self.ask_for_parts(parts);
        }
        let longer = pause.saturating_mul(2).min(self.config.rejoin_interval_max);
        // No backoff while this node knows no other: the operator waits for the first nodes to find
        // each other.
        let has_met_nobody = self.table.size() == 1 && self.table.dead().is_empty();
        let is_new = has_met_nobody && self.rejected.is_none();
        self.rejoin.pause = (!is_new).then_some(longer);
        self.rejoin.looked_at = None;
    }

    /// Arms the timer exactly while a seed is missing or a member is dead. Scans the seeds only
    /// after a change.
    pub(super) fn poll_rejoin(&mut self, now: Time) {
        let changes = self.table.changes();
        if self.rejoin.looked_at == Some(changes) {
            return;
        }
        self.rejoin.looked_at = Some(changes);
        let seed_missing = self.rejoin.seeds.iter().any(|seed| self.is_missing(seed));
        if self.table.dead().is_empty() && !seed_missing {
            self.rejoin.timer.stop();
            self.rejoin.pause = None;
        } else if !self.rejoin.timer.is_set() {
            let pause = self.rejoin.pause.unwrap_or(self.config.rejoin_interval);
            // Nodes that lost contact at the same time must not all dial at the same time.
            let wait = self.random.span(pause / 2, pause);
            self.rejoin.timer.set(now + wait);
        }
    }

    /// Dials an address; when its node is connected already, no new connection would come up, so it
    /// is asked directly.
    fn reach(&mut self, address: SocketAddr) {
        match self.connected.nodes.get(&address).copied() {
            Some(node) => self.ask_connected(node),
            None => self.out.push(Output::Dial { address }),
        }
    }

    /// The node at a dialled address was connected already, under another one.
    pub(super) fn on_alias(&mut self, node: NodeId, address: SocketAddr) {
        self.rejoin.set_alias(address, Some(node));
        if self.is_running() {
            self.ask_connected(node);
        }
    }

    fn ask_connected(&mut self, node: NodeId) {
        match self.table.state(node) {
            Some(_) if !self.join_timer.is_set() => self.send_sync(node),
            Some(_) | None => self.send_join(node),
        }
    }

    fn is_missing(&self, seed: &Seed) -> bool {
        let live = |node| node == self.me.node || self.table.is_live(node);
        !self.table.is_live_at(seed.address) && !seed.node.is_some_and(live)
    }

    fn next_missing_seed(&mut self) -> Option<SocketAddr> {
        let count = self.rejoin.seeds.len();
        for step in 0..count {
            let index = (self.rejoin.next_seed + step) % count;
            let seed = self.rejoin.seeds.get(index)?;
            if self.is_missing(seed) {
                self.rejoin.next_seed = index + 1;
                return Some(seed.address);
            }
        }
        None
    }

    /// The next dead member's address that is not chosen already, not our own and not taken over by
    /// a live member. Adds the parts of the members that it examines to `parts`.
    fn next_dead(&mut self, chosen: &[SocketAddr], parts: &mut u64) -> Option<SocketAddr> {
        for _ in 0..self.table.dead().len().min(LOOKED_AT_MAX) {
            let node = self.draw_latest_dead().or_else(|| self.dead_in_turn())?;
            *parts |= 1 << fingerprint::part_of(node);
            let address = self.table.known(node)?.address;
            let taken = self.table.is_live_at(address) || address == self.me.address;
            if !taken && !chosen.contains(&address) {
                // A connected node is found by its address even when it was dialled under another.
                let end = self.connected.ends.get(&node);
                return Some(end.map_or(address, |(_, linked)| *linked));
            }
        }
        None
    }

    /// Among many dead members, half of the dials go to those that died last. The others are
    /// probably gone for good, and a round over a thousand of them takes an hour.
    fn draw_latest_dead(&mut self) -> Option<NodeId> {
        if self.table.dead().len() <= LATEST_DEAD || self.random.index(2) == 0 {
            return None;
        }
        // Two draws favour the very last ones.
        let among = self.random.index(LATEST_DEAD) + 1;
        self.table.latest_dead().nth(self.random.index(among))
    }

    fn dead_in_turn(&mut self) -> Option<NodeId> {
        let turn = self.rejoin.is_turn_of_hearsay;
        self.rejoin.is_turn_of_hearsay = !turn;
        [turn, !turn].into_iter().find_map(|is_hearsay| {
            let last = &mut self.rejoin.last_dead[usize::from(is_hearsay)];
            let next = self.table.dead_after(NodeId(*last), is_hearsay)?;
            *last = next.0;
            Some(next)
        })
    }
}
