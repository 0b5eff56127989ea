//! Gossip: every node writes a few keys about itself, such as its load class, its tags or the
//! tables it serves, and every other node reads them.
//!
//! Versions are reconciled as in Scuttlebutt (van Renesse et al. 2008): each node's state has one
//! version ([`NodeState`]), two nodes compare versions, and the one that is ahead sends what the
//! other lacks. A comparison begins in two ways.
//!
//! **A fresh write is announced.** All nodes hold version 6 of node 1's state. Node 1 writes
//! `load = high`, its version 7, and announces the version to three random members:
//!
//! ```text
//! n1 ── Summary { n1: 7 } ───────────────▶ n2    40 bytes
//! n1 ◀─ Summary { n1: 6 } ──────────────── n2    n2 is behind, and names its version
//! n1 ── Updates { n1: 6 → 7, load=high } ▶ n2    n2 holds version 7, and announces it in turn
//! ```
//!
//! Each node announces a version a few times, so it reaches 1000 nodes within about a second, and
//! the value itself travels to each node once or twice.
//!
//! **Anti-entropy finds what was missed** (Demers et al. 1987). Node 3 was cut off. Every 5 s it
//! sends the root of a Merkle tree over all versions it holds to one random member. Equal hashes
//! end the exchange, so an idle node costs 8 bytes per period, whatever the size of the cluster.
//! Here they differ:
//!
//! ```text
//! n3 ── Digest { root } ─────────────────▶ n2
//! n3 ◀─ PartHashes { 64 hashes } ───────── n2    each covers one 64th of the nodes
//! n3 ── Summary { part 9, n1: 6, n8: 4 } ▶ n2    one part differs: n3 lists what it holds in it
//! n3 ◀─ Updates { n1: 6 → 7, load=high } ─ n2    n3 holds version 7
//! ```
//!
//! Every message is self-contained. A lost one only delays convergence.
//!
//! Gossip state is a hint: a node may learn of a write late, so no destructive action may rely on
//! it alone.
//!
//! Invariants: I1 a node sends nothing before [`Input::Started`] and after [`Input::Leaving`]. I2 a
//! new boot of a node begins with nothing, and replaces what the old boot wrote. I3 the state of a
//! dead or departed node is kept for `departed_retention`, then dropped. I4 a node stores at most
//! [`STATE_BYTES_MAX`] for each live member, whatever peers send.
//!
//! Deliberately absent: expiry by time (the writer deletes its keys), quorum reads, and signatures.
//! Instead, when a third node reports a newer state, a node fetches it from the owner, if the two
//! are connected. So no member can forge the voters' states on a leader. A node without a
//! connection to the owner believes others, until the owner learns of a forged version and writes
//! above it ([`PeerFault::ForgedVersion`]).

mod message;
mod state;

#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

pub use message::{Digest, Message, PartHashes, Summary, Updates};
use serde::{Deserialize, Serialize};
pub use state::{
    Entry, KEY_BYTES_MAX, NODE_BYTES_MAX, NODE_KEYS_MAX, NodeState, RESERVED_PREFIX,
    STATE_BYTES_MAX, StateRefused, TOMBSTONES_MAX, Update, VALUE_BYTES_MAX,
};

use crate::fingerprint::{self, MerkleTree, PARTS};
use crate::fixed::digits;
use crate::id::{NodeId, Peer};
use crate::id_map::IdMap;
use crate::membership::{MemberEvent, Membership};
use crate::metric::metrics;
use crate::payload::Payload;
use crate::retransmit::RetransmitQueue;
use crate::seed::Random;
use crate::settings::{ms, secs, settings};
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// A node announces a version `ANNOUNCE_FACTOR` × digits(cluster size) times.
const ANNOUNCE_FACTOR: u32 = 3;
/// Versions in one announcement.
const ANNOUNCED_MAX: usize = 256;
/// Versions in one summary of whole parts, on average.
const SUMMARY_MAX: usize = 1024;
/// More writes than any boot makes. A version that is further ahead is accepted only from its
/// owner: otherwise one lie could raise a state to the maximum version, which blocks all writes.
const VERSION_LEAP_MAX: u64 = 1 << 32;
/// After a member has joined, the next digest is due within this time.
const DIGEST_SOON: Duration = Duration::from_secs(1);

settings! {
    /// The configuration of gossip.
    pub struct Config in "gossip" {
        /// Time between two digests this node sends. Shorter finds missed writes sooner, at one
        /// small message per period.
        digest_interval: Duration = secs(5), wan secs(15), local secs(2); ms(100) => secs(600);
        /// Time between two rounds of announcements, while there are fresh writes.
        announce_interval: Duration = ms(200), wan ms(500), local ms(100); ms(10) => secs(60);
        /// Members that each round of announcements reaches.
        announce_fanout: usize = 3; 1 => 16;
        /// How long the state of a dead or departed node can still be read.
        departed_retention: Duration = secs(60); ms(0) => secs(86_400);
    }
}

/// The inputs of gossip.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// This node's boot record is durable, or the node returns after a leave: it may send.
    Started,
    /// The node leaves the cluster: it stops sending.
    Leaving,
    /// The member list has changed.
    Member(MemberEvent),
    /// A connection to a node is up.
    Connected(NodeId),
    /// A message over an authenticated connection.
    Received {
        /// The authenticated sender.
        from: NodeId,
        /// Decoded, but not validated yet.
        message: Message,
    },
}

/// The actions that gossip requests, and the events that it reports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send to a node; may be lost.
    Send {
        /// The node picks the connection to it, or dials.
        to: NodeId,
        /// The transport does not retransmit it.
        message: Message,
    },
    /// The state of a node has changed.
    Event(StateEvent),
    /// A peer broke a rule; what it sent was ignored.
    PeerFault {
        /// The sender, which may only have passed on forged data.
        from: NodeId,
        /// The rule that it broke.
        fault: PeerFault,
    },
}

/// A change of the gossip state that this node holds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum StateEvent {
    /// A key was written or deleted.
    Changed {
        /// The boot that wrote it.
        owner: Peer,
        /// The key that was written or deleted.
        key: String,
        /// The owner's version of the change.
        version: u64,
        /// The value; `None` when the key is deleted.
        value: Option<Payload>,
    },
    /// All keys of a boot are dropped: it has been dead or departed for `departed_retention`, or a
    /// new boot has joined.
    Forgotten {
        /// The boot that wrote them.
        owner: Peer,
    },
}

/// A rule that a peer broke.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerFault {
    /// A state that is larger than [`STATE_BYTES_MAX`] or has a malformed key, or a message with
    /// two updates of one node.
    OutsideBounds,
    /// A version of this node's state that this boot has not written.
    ForgedVersion,
}

/// A key that has a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StateEntry {
    /// The boot that wrote it.
    pub owner: Peer,
    /// Unique among the keys of its owner.
    pub key: String,
    /// The host's bytes, which gossip does not interpret.
    pub value: Payload,
    /// The owner's version of the write.
    pub version: u64,
    /// Whether its owner is a live member, as far as this node knows.
    pub is_live: bool,
}

metrics! {
    /// Counters since the node started.
    #[derive(Copy, Hash)]
    pub struct Stats {
        /// Gossip messages sent, about members or the shared state.
        gossip_messages_sent: Counter in Topology,
        /// Gossip messages received, about members or the shared state.
        gossip_messages_received: Counter in Topology,
        /// Digests of the shared state sent.
        state_digests_sent: Counter in State,
        /// Digests received that matched this node's digest.
        state_digests_equal: Counter in State,
        /// Updates that changed the copy of another node's state.
        state_updates_applied: Counter in State,
        /// Changes of this node's own state.
        state_writes: Counter in State,
    }
}

/// The gossip of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gossip {
    config: Config,
    me: Peer,
    random: Random,
    is_started: bool,
    /// This node's state, and copies of others'. A node that has written nothing has none.
    states: IdMap<NodeId, Arc<NodeState>>,
    /// Bytes of `states`: a running total, because the metrics are read after each round of steps.
    bytes: usize,
    /// When the states of dead and departed nodes are dropped.
    departed: Timers<NodeId>,
    /// Covers the versions of all states except those in `departed`.
    merkle_tree: MerkleTree,
    /// Nodes whose version is to be announced.
    fresh: RetransmitQueue,
    announce_timer: Timer,
    digest_timer: Timer,
    /// The owners asked since the last digest, because other nodes reported newer versions of their
    /// states.
    asked: BTreeSet<Peer>,
    stats: Stats,
    /// The caller's outputs during a step; empty between steps.
    out: Vec<Output>,
}

impl Gossip {
    /// The gossip of a node that has written nothing and waits for [`Input::Started`].
    #[must_use]
    pub fn new(config: Config, me: Peer, random: Random) -> Gossip {
        Gossip {
            config,
            me,
            random,
            is_started: false,
            states: IdMap::default(),
            bytes: 0,
            departed: Timers::default(),
            merkle_tree: MerkleTree::default(),
            fresh: RetransmitQueue::default(),
            announce_timer: Timer::default(),
            digest_timer: Timer::default(),
            asked: BTreeSet::new(),
            stats: Stats::default(),
            out: Vec::new(),
        }
    }

    /// Handles one input.
    pub fn step(&mut self, now: Time, input: Input, members: &Membership, out: &mut Vec<Output>) {
        mem::swap(&mut self.out, out);
        match input {
            Input::Started => {
                self.is_started = true;
                self.expedite_digest(now);
            }
            Input::Leaving => {
                self.is_started = false;
                self.fresh.clear();
                self.announce_timer.stop();
                self.digest_timer.stop();
            }
            Input::Member(MemberEvent::Joined(member)) => {
                self.on_joined(now, member.peer(), members)
            }
            Input::Member(MemberEvent::Died { peer, .. } | MemberEvent::Left { peer }) => {
                self.on_gone(now, peer)
            }
            Input::Connected(node) => {
                if let Some(member) = members.member(node).filter(|it| it.state.is_live()) {
                    self.fetch(member.peer());
                }
            }
            Input::Received { from, message } if self.is_started => {
                self.stats.gossip_messages_received += 1;
                match message {
                    Message::Digest(digest) => self.on_digest(from, digest),
                    Message::PartHashes(theirs) => self.on_part_hashes(from, &theirs),
                    Message::Summary(summary) => self.on_summary(now, from, summary, members),
                    Message::Updates(updates) => self.on_updates(now, from, updates, members),
                }
            }
            Input::Tick | Input::Member(_) | Input::Received { .. } => {}
        }
        self.on_timers(now, members);
        mem::swap(&mut self.out, out);
    }

    /// When the next step is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        let digest = self.digest_timer.deadline(Wake::Digest);
        let announce = self.announce_timer.deadline(Wake::Announce);
        let forget = self.departed.deadline(Wake::Forget);
        Deadline::earliest(Deadline::earliest(digest, announce), forget)
    }

    /// Writes a key of this node for the host, and returns the version of the write. Writing the
    /// value that the key has already changes nothing.
    ///
    /// # Errors
    /// [`StateRefused`] says which bound the write would break.
    pub fn set(
        &mut self,
        now: Time,
        key: String,
        value: Payload,
        out: &mut Vec<Output>,
    ) -> Result<u64, StateRefused> {
        let new = NodeState::new(self.me);
        let own = self.states.get(&self.me.node).map_or(&new, |it| it);
        own.check_write(&key, &value)?;
        Ok(self.write(now, key, Some(value), out))
    }

    /// Deletes a key of this node for the host, and returns whether it had a value.
    ///
    /// # Errors
    /// [`StateRefused::Reserved`] when the key is not the host's.
    pub fn delete(
        &mut self,
        now: Time,
        key: String,
        out: &mut Vec<Output>,
    ) -> Result<bool, StateRefused> {
        state::check_not_reserved(&key)?;
        let existed = self.own_entry(&key).is_some_and(|it| it.value.is_some());
        self.write(now, key, None, out);
        Ok(existed)
    }

    /// Writes or deletes a key of this node, reserved or not, and returns the version of the write.
    pub(crate) fn write(
        &mut self,
        now: Time,
        key: String,
        value: Option<Payload>,
        out: &mut Vec<Output>,
    ) -> u64 {
        let held = self.own_entry(&key);
        if held.and_then(|entry| entry.value.as_ref()) == value.as_ref() {
            return held.map_or(0, |entry| entry.version);
        }
        let version = self.change_own(now, |own| own.write(key.clone(), value.clone()));
        out.push(Output::Event(StateEvent::Changed {
            owner: self.me,
            key,
            version,
            value,
        }));
        version
    }

    /// The keys that begin with `prefix` and have a value: of one node, or of all, by owner and
    /// key.
    pub fn entries<'a>(
        &'a self,
        of: Option<NodeId>,
        prefix: &'a str,
    ) -> impl Iterator<Item = StateEntry> + 'a {
        let one = of.and_then(|node| Some((node, self.states.get(&node)?)));
        let all = of.is_none().then(|| self.states.iter());
        let states = all.into_iter().flatten().chain(one);
        states.flat_map(move |(node, state)| {
            let is_live = self.departed.moment(&node).is_none();
            let entries = state.entries.iter();
            let wanted = entries.filter(move |(key, _)| key.starts_with(prefix));
            wanted.filter_map(move |(key, entry)| {
                Some(StateEntry {
                    owner: state.owner,
                    key: key.clone(),
                    value: entry.value.clone()?,
                    version: entry.version,
                    is_live,
                })
            })
        })
    }

    /// The value that a boot has written under a key.
    #[must_use]
    pub fn value(&self, owner: Peer, key: &str) -> Option<&Payload> {
        let state = self.states.get(&owner.node)?;
        state.value(key).filter(|_| state.owner == owner)
    }

    /// Replaces the state of a node by one key, for the tests of other subsystems.
    #[cfg(test)]
    pub(crate) fn set_state(&mut self, owner: Peer, key: &str, value: Option<Payload>) {
        let mut state = NodeState::new(owner);
        state.write(key.into(), value);
        self.replace(state);
        self.out.clear();
    }

    /// The states of live nodes, which the digest covers. Each is an immutable snapshot that the
    /// caller may keep.
    pub fn states(&self) -> impl Iterator<Item = (NodeId, &Arc<NodeState>)> {
        let live = |(node, _): &_| self.departed.moment(node).is_none();
        self.states.iter().filter(live)
    }

    /// The hash over the versions of all live nodes' states.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.merkle_tree.root()
    }

    /// Bytes of all states.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn on_joined(&mut self, now: Time, peer: Peer, members: &Membership) {
        if let Some(old) = self.states.get(&peer.node) {
            // The digest covers only live owners. Add the state if the same boot returns, and
            // remove it if a new boot replaces a live one.
            let (was_live, is_live) = (!self.departed.stop(&peer.node), old.owner == peer);
            if was_live != is_live {
                self.merkle_tree.toggle(peer.node, old.version);
            }
            if !is_live {
                self.forget(peer.node);
            }
        }
        self.expedite_digest(now);
        if members.is_connected(peer.node) {
            self.fetch(peer);
        }
    }

    /// Drops a state that the digest no longer covers.
    fn forget(&mut self, node: NodeId) {
        if let Some(state) = self.states.remove(&node) {
            self.bytes -= state.bytes();
            let forgotten = StateEvent::Forgotten { owner: state.owner };
            self.out.push(Output::Event(forgotten));
        }
    }

    /// Asks a node for all of its state: this node may route by it at once, and a copy received
    /// from other nodes may be forged. First names the copy's version, so that the node refutes one
    /// that it has not reached.
    fn fetch(&mut self, owner: Peer) {
        if !self.is_started {
            return;
        }
        if let Some(held) = self.states.get(&owner.node) {
            self.send_versions(owner.node, [(owner, held.version)].into());
        }
        self.send_versions(owner.node, [(owner, 0)].into());
    }

    fn on_gone(&mut self, now: Time, peer: Peer) {
        if let Some(state) = self.states.get(&peer.node)
            && state.owner == peer
            && peer != self.me
            && self.departed.moment(&peer.node).is_none()
        {
            self.merkle_tree.toggle(peer.node, state.version);
            let until = now + self.config.departed_retention;
            self.departed.set(peer.node, until);
        }
    }

    fn on_timers(&mut self, now: Time, members: &Membership) {
        while let Some(node) = self.departed.fire(now) {
            self.forget(node);
        }
        // Without other members, the timer stays off until one joins.
        if self.digest_timer.fire(now)
            && let Some(to) = members.sample(1, &mut self.random).pop()
        {
            let interval = self.config.digest_interval;
            let next = self.random.span(interval / 2, interval * 3 / 2);
            self.digest_timer.set(now + next);
            self.asked.clear();
            self.send_digest(to);
        }
        if self.announce_timer.fire(now) {
            self.announce(now, members);
        }
    }

    /// Sends the next digest soon: a node that joins or returns may have missed much. The delay is
    /// random, so that not all nodes send at once when all join at once.
    fn expedite_digest(&mut self, now: Time) {
        let due = now + self.random.span(DIGEST_SOON / 4, DIGEST_SOON);
        if self.is_started {
            self.digest_timer.set_at_latest(due);
        }
    }

    fn send_digest(&mut self, to: NodeId) {
        self.stats.state_digests_sent += 1;
        let root = self.merkle_tree.root();
        self.send(to, Message::Digest(Digest { root }));
    }

    fn on_digest(&mut self, from: NodeId, digest: Digest) {
        if digest.root == self.merkle_tree.root() {
            self.stats.state_digests_equal += 1;
        } else {
            let hashes = self.merkle_tree.parts().to_vec();
            self.send(from, Message::PartHashes(PartHashes { hashes }));
        }
    }

    /// Lists what this node holds in the parts that differ: as many parts as fit into one message,
    /// starting at a random one.
    fn on_part_hashes(&mut self, from: NodeId, theirs: &PartHashes) {
        let differing = self.merkle_tree.differing(&theirs.hashes);
        let first = self.random.index(PARTS);
        let bits = (0..PARTS).map(|step| 1 << ((first + step) % PARTS));
        let listed = bits
            .filter(|bit| differing & bit != 0)
            .take((SUMMARY_MAX * PARTS / self.states.len().max(1)).max(1));
        let parts = listed.sum();
        if parts != 0 {
            let versions = self.versions_in(parts).collect();
            self.send(from, Message::Summary(Summary { parts, versions }));
        }
    }

    /// The versions of the live nodes in some parts of the hash tree.
    fn versions_in(&self, parts: u64) -> impl Iterator<Item = (Peer, u64)> {
        let versions = self.states().map(|(_, state)| (state.owner, state.version));
        versions.filter(move |(owner, _)| fingerprint::is_in(parts, owner.node))
    }

    /// Compares versions: sends updates where the peer is behind, and asks with a summary where
    /// this node is.
    fn on_summary(&mut self, now: Time, from: NodeId, summary: Summary, members: &Membership) {
        let (parts, mut theirs) = (summary.parts, summary.versions);
        if parts != 0 {
            for (owner, _) in self.versions_in(parts) {
                theirs.entry(owner).or_insert(0);
            }
        }
        // Start at a random node, so that a busy writer cannot starve the others.
        let mut theirs: Vec<(Peer, u64)> = theirs.into_iter().collect();
        let first = self.random.index(theirs.len());
        theirs.rotate_left(first);
        let (mut updates, mut bytes, mut behind) = (Updates::default(), 0, Behind::new());
        for (owner, version) in theirs {
            let state = self.states.get(&owner.node).filter(|it| it.owner == owner);
            let own_version = state.map_or(0, |state| state.version);
            if from == owner.node && own_version.saturating_sub(version) > VERSION_LEAP_MAX {
                // This node's copy is forged.
                behind.entry(from).or_default().insert(owner, 0);
            } else if let Some(state) = state.filter(|state| version < state.version) {
                let update = state.since(version);
                bytes += update.state.bytes();
                if bytes > STATE_BYTES_MAX {
                    updates.more = true;
                    break;
                }
                updates.updates.push(update);
            } else if version > own_version && owner == self.me {
                self.refute(now, from, version);
            } else if version > own_version && members.is_live(owner) {
                let source = source(from, owner, version - own_version, members);
                behind.entry(source).or_default().insert(owner, own_version);
            }
        }
        if !updates.updates.is_empty() {
            self.send(from, Message::Updates(updates));
        }
        self.ask(behind);
    }

    fn ask(&mut self, behind: Behind) {
        for (source, versions) in behind {
            self.send_versions(source, versions);
        }
    }

    /// Sends a summary of single nodes: the receiver replies where it holds other versions.
    fn send_versions(&mut self, to: NodeId, versions: BTreeMap<Peer, u64>) {
        self.send(to, Message::Summary(Summary { parts: 0, versions }));
    }

    fn on_updates(&mut self, now: Time, from: NodeId, updates: Updates, members: &Membership) {
        let mut is_new = false;
        let mut behind = Behind::new();
        let mut owners = BTreeSet::new();
        for update in updates.updates {
            let owner = update.state.owner;
            // Each update costs a copy of its owner's state: thousands would stall this node.
            if !owners.insert(owner.node) {
                self.fault(from, PeerFault::OutsideBounds);
                break;
            }
            if owner.node == self.me.node || !members.is_live(owner) {
                continue;
            }
            let held = self.states.get(&owner.node).map(Arc::as_ref);
            let version = held.map_or(0, |it| it.version);
            // The owner's whole state also replaces what others forged under the same version.
            let is_whole = from == owner.node && update.since == 0;
            // It also replaces a forged version that is too far ahead for the owner to refute.
            let is_forged = version.saturating_sub(update.state.version) > VERSION_LEAP_MAX;
            let is_whole = is_whole && (update.state.version >= version || is_forged);
            let mut copy = match held {
                Some(held) if !is_whole => held.clone(),
                Some(_) | None => NodeState::new(owner),
            };
            let ahead = update.state.version.saturating_sub(version);
            let source = source(from, owner, ahead, members);
            if ahead > 0 && source != from {
                is_new |= self.asked.insert(owner);
                behind.entry(source).or_default().insert(owner, version);
                continue;
            }
            copy.apply(update);
            if !copy.is_within_bounds() {
                self.fault(from, PeerFault::OutsideBounds);
            } else if copy.version > version || is_whole && held.is_some_and(|it| *it != copy) {
                is_new = true;
                self.stats.state_updates_applied += 1;
                self.replace(copy);
                self.announce_soon(now, owner.node);
            }
        }
        self.ask(behind);
        if updates.more && is_new {
            self.send_digest(from);
        }
    }

    /// A peer holds a version of this node's state that this boot has not written. Either a member
    /// forged it, or the boot number was used before, on a machine that was restored from a backup.
    /// The true state is written above it, as SWIM refutes a false accusation; in steps, if it is
    /// far ahead.
    fn refute(&mut self, now: Time, from: NodeId, version: u64) {
        self.fault(from, PeerFault::ForgedVersion);
        self.change_own(now, |own| {
            let reachable = own.version.saturating_add(VERSION_LEAP_MAX);
            own.version = version.min(reachable).saturating_add(1);
            // Above every copy, so that each is replaced as a whole.
            own.drop_tombstones(own.version);
        });
    }

    fn own_entry(&self, key: &str) -> Option<&Entry> {
        self.states.get(&self.me.node)?.entries.get(key)
    }

    /// Changes the state of this node, and returns its new version.
    fn change_own(&mut self, now: Time, change: impl FnOnce(&mut NodeState)) -> u64 {
        let me = self.me;
        if let Some(own) = self.states.get(&me.node) {
            self.merkle_tree.toggle(me.node, own.version);
        }
        let new = || Arc::new(NodeState::new(me));
        let own = Arc::make_mut(self.states.get_or_insert_with(me.node, new));
        self.bytes -= own.bytes();
        change(own);
        self.bytes += own.bytes();
        let version = own.version;
        self.merkle_tree.toggle(me.node, version);
        self.stats.state_writes += 1;
        self.announce_soon(now, me.node);
        version
    }

    /// Replaces what is stored of a live node, and reports the keys whose value changed.
    fn replace(&mut self, new: NodeState) {
        let owner = new.owner;
        let old = self.states.remove(&owner.node);
        if let Some(old) = &old {
            self.merkle_tree.toggle(owner.node, old.version);
            self.bytes -= old.bytes();
        }
        self.merkle_tree.toggle(owner.node, new.version);
        self.bytes += new.bytes();
        let old = old.unwrap_or_else(|| Arc::new(NodeState::new(owner)));
        let version_of = |key| new.entries.get(key).map_or(new.version, |it| it.version);
        let mut changed = new.keys_changed_from(&old);
        changed.sort_by_key(|key| version_of(*key));
        for key in changed {
            self.out.push(Output::Event(StateEvent::Changed {
                owner,
                key: key.clone(),
                version: version_of(key),
                value: new.value(key).cloned(),
            }));
        }
        self.states.insert(owner.node, Arc::new(new));
    }

    fn announce_soon(&mut self, now: Time, node: NodeId) {
        if self.is_started {
            self.fresh.push(node);
            self.announce_timer.set_if_unset(now);
        }
    }

    /// One round of announcements.
    fn announce(&mut self, now: Time, members: &Membership) {
        let others = members.live_others();
        if others == 0 {
            self.fresh.clear();
        }
        let limit = ANNOUNCE_FACTOR * digits(others as u64 + 1);
        for to in members.sample(self.config.announce_fanout, &mut self.random) {
            let fresh = self.fresh.take(ANNOUNCED_MAX, limit).into_iter();
            let states = fresh.filter_map(|node| self.states.get(&node));
            let versions: BTreeMap<_, _> = states.map(|it| (it.owner, it.version)).collect();
            if !versions.is_empty() {
                self.send_versions(to, versions);
            }
        }
        if !self.fresh.is_empty() {
            self.announce_timer.set(now + self.config.announce_interval);
        }
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.stats.gossip_messages_sent += 1;
        self.out.push(Output::Send { to, message });
    }

    /// Reports that a peer broke a rule.
    fn fault(&mut self, from: NodeId, fault: PeerFault) {
        self.out.push(Output::PeerFault { from, fault });
    }
}

/// The nodes to ask for newer states, each with the versions that this node holds of those.
type Behind = BTreeMap<NodeId, BTreeMap<Peer, u64>>;

/// Which node to ask for a state that `from` reports `ahead` versions newer: its owner, if that is
/// connected or the leap is implausible, otherwise `from`.
fn source(from: NodeId, owner: Peer, ahead: u64, members: &Membership) -> NodeId {
    if members.is_connected(owner.node) || ahead > VERSION_LEAP_MAX {
        return owner.node;
    }
    from
}
