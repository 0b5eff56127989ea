//! Membership and failure detection: SWIM (Das, Gupta, Motivala 2002) with refutation,
//! dissemination by piggyback, join and leave, all of Lifeguard (local health, nacks, dogpile
//! suspicion, buddy), repair of what dissemination missed, and guaranteed healing of partitions.
//!
//! Example: n1 to n5 are members, with the preset `lan`. The process of n3 hangs.
//!
//! 1. n1 sends `Ping` to n3. After 500 ms without an `Ack` it sends `PingReq` to n2, n4 and n5.
//! 2. These relays ping n3 too. They get no answer, and each sends `Nack` to n1.
//! 3. n1 suspects n3, and names the relays as confirmations. The update travels on the next probes
//!    and `Gossip` messages, and each member that receives it starts a suspicion timeout.
//! 4. If n3 wakes up in time, it raises its incarnation and announces that it is alive, which
//!    overrides the suspicion. Otherwise the timeout ends, and the members declare n3 dead.
//!
//! The member list is a hint: no destructive action may rely on it alone.
//!
//! Invariants: I1 nothing is sent before [`Input::Started`]. I2 events about one node alternate
//! (see [`MemberEvent`]). I3 the cost of a step does not grow with the size of the cluster, except
//! for a full exchange. I4 every collection a peer can grow is bounded. I5 any partition re-merges,
//! however long it lasted. Each file states the invariants that it upholds.
//!
//! Layout: `probe` (direct and indirect; local health), `suspicion` (its timeout), `merge` (updates
//! about others) and `refutation` (updates about this node), `admission` (which nodes may be
//! members), `broadcast` (piggyback and gossip), `sync` (anti-entropy), `lifecycle` (join, leave,
//! rejoin); `table` with `probe_order` (the member list), `message`, `event`.
//!
//! Deliberately absent: user broadcasts and metadata, which `gossip` carries, and signed updates
//! (connections are authenticated; one member alone cannot declare another dead).

mod admission;
mod broadcast;
mod event;
mod lifecycle;
mod merge;
mod message;
mod probe;
mod probe_order;
mod refutation;
mod suspicion;
mod sync;
mod table;

#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::mem;
use core::net::SocketAddr;
use core::time::Duration;

pub use crate::fingerprint::PARTS;
pub use event::{MemberEvent, Notice, PeerFault, View};
pub use lifecycle::DISCOVERED_MAX;
pub use message::{
    Ack, CONFIRMATIONS_MAX, Evidence, Gossip, Join, JoinRejected, JoinReply, Message, Nack, Ping,
    PingReq, Reason, State, Sync, SyncReply, UPDATES_MAX, Update,
};
use serde::{Deserialize, Serialize};

use admission::Hearsay;
use event::Views;
use lifecycle::{ConnectedPeers, Lifecycle, Rejoin};
use probe::{LocalHealth, Prober, Relays};
use refutation::FlapDamping;
use suspicion::Suspicions;
use sync::Comparison;
use table::Table;

use crate::id::{Incarnation, LogIndex, NodeId, Peer, Zone};
use crate::level::{Incompatible, Level, LevelRange};
use crate::metric::metrics;
use crate::retransmit::RetransmitQueue;
use crate::seed::Random;
use crate::settings::{ms, secs, settings};
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// The most members one node knows, dead and left ones included. Bounds the memory that peers can
/// make it use.
pub const MEMBERS_MAX: usize = 16_384;

settings! {
    /// Settings of the failure detector.
    pub struct Config in "membership" {
        /// Time between two probes of this node. Shorter detects sooner and costs two messages per
        /// period.
        probe_interval: Duration = secs(1), wan secs(5); ms(10) => secs(60);
        /// How long a direct probe may take before relays are asked; below `probe_interval`.
        probe_timeout: Duration = ms(500), wan secs(3), local ms(200); ms(1) => secs(30);
        /// Relays asked when a direct probe fails (SWIM's k).
        indirect_relays: usize = 3, local 1; 0 => 16;
        /// Members that get each gossip tick.
        gossip_fanout: usize = 3; 1 => 16;
        /// Time between two gossip ticks, while there are updates to send.
        gossip_interval: Duration = ms(200), wan ms(500), local ms(100); ms(10) => secs(60);
        /// The shortest suspicion is this many thousandths of `log10(cluster size)` probe
        /// intervals, and at least one interval (Lifeguard's α). Shorter declares sooner, and a
        /// node that stops for longer is declared dead.
        suspicion_permille: u32 = 550; 1 => 100_000;
        /// How many times longer the suspicion timeout is without confirmations (Lifeguard's β).
        suspicion_stretch: u32 = 6; 1 => 100;
        /// Each update is retransmitted `retransmit_factor` × digits(cluster size) times.
        retransmit_factor: u32 = 4; 1 => 100;
        /// Time between two attempts to reach a seed or a dead member again; doubles up to
        /// `rejoin_interval_max`.
        rejoin_interval: Duration = secs(1), local ms(500); ms(100) => secs(600);
        /// The longest pause between two such attempts: bounds how late a healed partition
        /// re-merges. With many dead members, that takes several attempts.
        rejoin_interval_max: Duration = secs(8), wan secs(30), local secs(4); ms(100) => secs(3600);
        /// How long `join` may take before it returns an error. The node continues to dial.
        join_timeout: Duration = secs(10); ms(100) => secs(600);
        /// How long a node that leaves waits until its vote is handed over; after that it stays a
        /// member. Also how long it hands over sessions and exclusive roles before that, how long
        /// it waits for its transactions, and how long it gossips its leave. A drain waits this
        /// long for its transactions, and again until its replies have arrived.
        leave_timeout: Duration = secs(5), wan secs(15); ms(100) => secs(600);
        /// Dead and left members remembered; the oldest are forgotten beyond that.
        tombstones_max: usize = 4096; 16 => 65_536;
        table lifeguard: Lifeguard =
            "Which of Lifeguard's extensions are in force; fewer only to measure what each does.";
    }
}

settings! {
    /// The extensions of Lifeguard (Dadgar, Phillips, Currey 2018), one switch each.
    pub struct Lifeguard in "membership.lifeguard" {
        /// The worst score of a node's own health; probes and suspicions take up to `health_max` +
        /// 1 times as long (§IV-A). 0 switches it off.
        health_max: u32 = 8; 0 => 64;
        /// Suspicion timeouts shrink with each independent confirmation, and a suspicion counts
        /// once two members confirm it (§IV-B). When off, every timeout is short and one member is
        /// enough.
        dogpile: bool = true; false => true;
        /// Every message to a suspect tells it of the suspicion, and confirmers probe it again
        /// (§IV-C).
        buddy: bool = true; false => true;
        /// Relays send a negative answer when the target does not answer (§IV-A).
        nacks: bool = true; false => true;
    }
}

/// A member, as this node's member list records it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The id in its certificate.
    pub node: NodeId,
    /// Its boot and the number of its refutations.
    pub incarnation: Incarnation,
    /// Whether it is alive, suspect, dead or has left.
    pub state: State,
    /// Where it listens.
    pub address: SocketAddr,
    /// Its failure domain.
    pub zone: Option<Zone>,
    /// A witness votes but holds no application data, so it gets no roles and no requests.
    pub is_witness: bool,
    /// Which feature levels its build knows.
    pub levels: LevelRange,
}

impl Member {
    /// The boot of this member.
    #[must_use]
    pub fn peer(&self) -> Peer {
        let (node, boot) = (self.node, self.incarnation.boot());
        Peer { node, boot }
    }
}

/// The inputs of membership.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// Time has passed.
    Tick,
    /// This node's boot record is durable: probing, gossip and joining may begin. Until then
    /// nothing is sent.
    Started,
    /// A message over an authenticated connection.
    Received {
        /// The authenticated sender.
        from: NodeId,
        /// Decoded, but not validated yet.
        message: Message,
    },
    /// A connection is up. The side that dialled opens a full exchange, and so does a joining node
    /// that a seed has dialled.
    LinkUp {
        /// The other end.
        peer: Peer,
        /// Its address as dialled, or as it announced itself.
        address: SocketAddr,
        /// True when this side dialled.
        dialed: bool,
    },
    /// A connected node answered at another address. The existing connection is kept.
    Alias {
        /// The connected node.
        node: NodeId,
        /// Where it was dialled.
        address: SocketAddr,
    },
    /// The last connection to a node is gone. This alone causes no suspicion: the next probe
    /// decides.
    LinkDown {
        /// The other end.
        node: NodeId,
    },
    /// A node's address refuses connections, so its process has ended.
    Refused {
        /// The member that refused the connection.
        node: NodeId,
    },
    /// Join a cluster through these addresses, and retry indefinitely.
    Join {
        /// Addresses of members.
        seeds: Vec<SocketAddr>,
    },
    /// Leave the cluster. [`Output::LeaveDone`] follows when the leave is disseminated or
    /// `leave_timeout` expires.
    Leave,
    /// Connect to a node at this address and retry indefinitely, as for a seed. No output reports
    /// the result.
    Seek {
        /// Where it listens.
        address: SocketAddr,
    },
    /// The current addresses of a discovery source, which replace its previous ones. They are
    /// seeds, as for `Seek`. At most [`DISCOVERED_MAX`] are kept.
    Discovered {
        /// The number that the host has given the source.
        source: u32,
        /// Where members may listen.
        addresses: Vec<SocketAddr>,
    },
    /// Ping a live member to measure the round trip; the answer gives [`Output::RoundTrip`].
    Measure {
        /// The member to ping.
        node: NodeId,
    },
    /// The removed nodes to reject, each with the entry of the control log that removed it.
    Removed(BTreeMap<NodeId, LogIndex>),
    /// The feature level in force. A node whose build does not know it cannot be a member.
    Level(Level),
    /// The death that began flap damping was not this node's fault: refute it now.
    CancelFlapDamping,
}

/// The actions that membership requests, and the events that it reports.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Output {
    /// Send to a node; may be lost.
    Send {
        /// The node picks the connection to it, or dials.
        to: NodeId,
        /// The transport does not retransmit it.
        message: Message,
    },
    /// Connect to an address where no member is known yet.
    Dial {
        /// Where a seed or a member listens.
        address: SocketAddr,
    },
    /// The member list changed.
    MemberEvent(MemberEvent),
    /// The net change since the last view.
    View(View),
    /// A node is excluded, because its build does not know the feature level in force.
    Incompatible {
        /// The incompatible node.
        node: NodeId,
        /// The level that its build lacks.
        incompatible: Incompatible,
    },
    /// A member rejects this node, and closes the connection.
    Rejected {
        /// The member that rejects this node.
        by: NodeId,
        /// The reason for the rejection.
        reason: Reason,
    },
    /// The pending `Join` ended.
    Joined(JoinOutcome),
    /// The pending `Leave` is disseminated, or has timed out.
    LeaveDone,
    /// A member answered a ping of this node directly, not through a relay.
    RoundTrip {
        /// The member that answered.
        node: NodeId,
        /// The time from the ping to its answer.
        took: Duration,
    },
    /// Something an operator may want to know.
    Note(Notice),
}

/// How a `Join` ended. The node keeps trying its seeds in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum JoinOutcome {
    /// A member accepted this node.
    Accepted,
    /// No seed answered in time, or a `Leave` cancelled the join.
    NobodyAnswered,
    /// A member rejects this node.
    Rejected(Reason),
}

metrics! {
    /// Counters since the node started.
    #[derive(Copy, Hash)]
    pub struct Stats {
        /// Probes sent to other members.
        ping_count: Counter in Topology,
        /// Probes answered in time, directly or through a relay.
        ack_count: Counter in Topology,
        /// Probes answered through a relay only.
        indirect_ack_count: Counter in Topology,
        /// Nacks received: a relay got no answer from the target of a probe either.
        nack_count: Counter in Topology,
        /// Suspicions started, by any member.
        suspect_count: Counter in Topology,
        /// Times this node refuted a report that it is suspected or dead.
        refutation_count: Counter in Topology,
        /// Probes that failed directly and through every relay.
        failed_ping_count: Counter in Topology,
        /// Gossip messages sent, about members or the shared state.
        gossip_messages_sent: Counter in Topology,
        /// Gossip messages received, about members or the shared state.
        gossip_messages_received: Counter in Topology,
        /// Comparisons of the member list with another node that this node began.
        sync_count: Counter in Topology,
        /// Changes of the member list.
        topology_changes: Counter in Topology,
        /// Reports of members ignored because too many have never been in contact with this node.
        hearsay_ignored: Counter in Topology,
    }
}

/// The membership machine of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Membership {
    config: Config,
    /// What this node announces about itself.
    me: Member,
    random: Random,
    stats: Stats,
    lifecycle: Lifecycle,
    /// The boot record is durable. `lifecycle` does not show this, because a node can leave
    /// earlier.
    was_started: bool,
    table: Table,
    /// The members whose latest change is still to be disseminated.
    queue: RetransmitQueue,
    gossip_timer: Timer,
    prober: Prober,
    relays: Relays,
    suspicions: Suspicions,
    health: LocalHealth,
    flap_damping: FlapDamping,
    comparison: Comparison,
    connected: ConnectedPeers,
    rejoin: Rejoin,
    /// Set while a join waits for its answer.
    join_timer: Timer,
    leave_timer: Timer,
    /// Seeds given before the start.
    seeds_at_start: Vec<SocketAddr>,
    /// Peers that connected before the start, and wait for a full sync.
    early_peers: BTreeSet<NodeId>,
    /// The member through which this node joins: its updates need no dissemination.
    joining_through: Option<NodeId>,
    /// Until then, a message from an unknown peer starts no sync.
    unknown_peer_allowed_at: Time,
    /// Reports that the boot of a connected member has ended, with their time and sender. They wait
    /// until the connection ends: see `is_contradicted`.
    postponed: BTreeMap<NodeId, (Time, NodeId, Update)>,
    /// Members whose last connection has just ended, and until when they count as connected.
    lost_links: Timers<NodeId>,
    hearsay: Hearsay,
    /// The members that report a later boot of this node, and when each last did.
    later_boot_reports: BTreeMap<NodeId, Time>,
    /// Until then, this node accepts no large leap of an incarnation.
    leap_allowed_at: Time,
    /// The last [`Input::Removed`].
    removed: BTreeMap<NodeId, LogIndex>,
    /// The feature level in force.
    level: Level,
    /// Why members reject this node; `None` once one accepts its messages.
    rejected: Option<Reason>,
    views: Views,
    /// The caller's outputs during a step; empty between steps.
    out: Vec<Output>,
    /// The earliest timer after the last step. The node asks for it far more often than it changes.
    deadline: Option<Deadline>,
}

impl Membership {
    /// A machine that knows only itself and waits for [`Input::Started`].
    #[must_use]
    pub fn new(config: Config, me: Member, random: Random) -> Membership {
        let table = Table::new(me.clone(), config.tombstones_max);
        let prober = Prober::new(me.incarnation);
        let health = LocalHealth::new(config.lifeguard.health_max);
        Membership {
            config,
            me,
            random,
            stats: Stats::default(),
            lifecycle: Lifecycle::Waiting,
            was_started: false,
            table,
            queue: RetransmitQueue::default(),
            gossip_timer: Timer::default(),
            prober,
            relays: Relays::default(),
            suspicions: Suspicions::default(),
            health,
            flap_damping: FlapDamping::default(),
            comparison: Comparison::default(),
            connected: ConnectedPeers::default(),
            rejoin: Rejoin::default(),
            join_timer: Timer::default(),
            leave_timer: Timer::default(),
            seeds_at_start: Vec::new(),
            early_peers: BTreeSet::new(),
            joining_through: None,
            unknown_peer_allowed_at: Time::ZERO,
            postponed: BTreeMap::new(),
            lost_links: Timers::default(),
            hearsay: Hearsay::default(),
            later_boot_reports: BTreeMap::new(),
            leap_allowed_at: Time::ZERO,
            removed: BTreeMap::new(),
            level: Level::FIRST,
            rejected: None,
            views: Views::default(),
            out: Vec::new(),
            deadline: None,
        }
    }

    /// Handles one input, then the timers that are due: an answer that arrives together with its
    /// timeout counts.
    pub fn step(&mut self, now: Time, input: Input, out: &mut Vec<Output>) {
        mem::swap(&mut self.out, out);
        self.extend_after_pause(now);
        match input {
            Input::Tick => {}
            Input::Started => self.on_started(),
            Input::Received { from, message } => self.on_received(now, from, message),
            Input::LinkUp {
                peer,
                address,
                dialed,
            } => self.on_link_up(now, peer, address, dialed),
            Input::Alias { node, address } => self.on_alias(node, address),
            Input::LinkDown { node } => self.on_link_down(now, node),
            Input::Refused { node } => self.on_refused(now, node),
            Input::Join { seeds } => self.on_join_command(now, seeds),
            Input::Leave => self.on_leave_command(now),
            Input::Seek { address } => self.on_seek(address),
            Input::Discovered { source, addresses } => self.on_discovered(source, addresses),
            Input::Measure { node } => self.on_measure(now, node),
            Input::Removed(removed) => self.on_removed(now, removed),
            Input::Level(level) => self.on_level(now, level),
            Input::CancelFlapDamping => self.on_cancel_flap_damping(),
        }
        self.on_timers(now);
        self.poll_views(now);
        self.deadline = self.earliest_timer();
        mem::swap(&mut self.out, out);
    }

    /// When the next step is due.
    #[must_use]
    pub fn deadline(&self) -> Option<Deadline> {
        self.deadline
    }

    /// Every known member, this node included, by id.
    pub fn members(&self) -> impl Iterator<Item = Member> {
        self.table.members()
    }

    /// How many others are live members, suspects included.
    #[must_use]
    pub fn live_others(&self) -> usize {
        self.table.live().len()
    }

    /// How many members are declared dead.
    #[must_use]
    pub fn lost(&self) -> usize {
        self.table.dead().len()
    }

    /// Whether any member is suspected.
    #[must_use]
    pub fn has_suspects(&self) -> bool {
        !self.suspicions.is_empty()
    }

    /// Whether this boot of another node is a live member, a suspect included.
    #[must_use]
    pub fn is_live(&self, peer: Peer) -> bool {
        let known = self.table.known_live(peer.node);
        known.is_some_and(|known| known.peer() == peer)
    }

    /// The other live members, by id, and where they listen.
    pub fn live_addresses(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.table.live_addresses()
    }

    /// Where a live member other than this node listens.
    #[must_use]
    pub fn live_address(&self, node: NodeId) -> Option<SocketAddr> {
        let known = self.table.known_live(node).filter(|_| node != self.me.node);
        known.map(|known| known.address)
    }

    /// Up to `count` distinct random live members other than this node.
    pub fn sample(&self, count: usize, random: &mut Random) -> Vec<NodeId> {
        self.table.live().sample(count, None, random)
    }

    /// Puts a member into the list, for the tests of other subsystems.
    #[cfg(test)]
    pub(crate) fn set_member(&mut self, member: Member) {
        let node = member.node;
        self.table.set(member, None);
        self.table.end_hearsay(node);
    }

    /// The configured time between two probes.
    pub(crate) fn probe_interval(&self) -> Duration {
        self.config.probe_interval
    }

    /// The entry of one node in the member list.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<Member> {
        self.table.member(node)
    }

    /// Whether a node is in the member list, in whatever state.
    #[must_use]
    pub fn knows(&self, node: NodeId) -> bool {
        self.table.contains(node)
    }

    /// A counter of the changes of the member list. While it is unchanged, so is the list.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.table.changes()
    }

    /// This node's current incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.me.incarnation
    }

    /// The local health score (Lifeguard); 0 is healthy.
    #[must_use]
    pub fn health(&self) -> u32 {
        self.health.score()
    }

    /// True while flap damping keeps this node from refuting its death, because it was declared
    /// dead too often recently.
    #[must_use]
    pub fn is_flap_damped(&self) -> bool {
        self.flap_damping.is_waiting()
    }

    /// Why members reject this node; `None` once one accepts its messages.
    #[must_use]
    pub fn rejection(&self) -> Option<Reason> {
        self.rejected
    }

    /// Counters so far.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.stats
    }

    fn on_received(&mut self, now: Time, from: NodeId, message: Message) {
        if !self.was_started || from == self.me.node {
            return;
        }
        if message.updates().len() > UPDATES_MAX {
            self.fault(from, PeerFault::TooManyUpdates);
            return;
        }
        if !message.updates().is_empty() {
            self.stats.gossip_messages_received += 1;
        }
        if self.is_alone(now) {
            // No suspect could refute, so the timeouts restart. If they did not, two nodes that
            // return together would confirm each other's old suspicions, and declare deaths.
            self.suspicions.postpone(now, false);
        }
        self.flap_damping
            .on_contact(now, self.config.probe_interval);
        if self.is_running() {
            self.on_message(now, from, message);
            self.on_contact(now, from);
        } else if let Message::Ping(ping) = message {
            // A node that is leaving or gone answers only with its own state.
            self.send_ack(from, ping.probe, self.own_update());
        } else if let Message::Sync(_) = message {
            // A peer that has missed the leave takes this node for dead, and sends it no probes.
            self.send_gossip(from, self.own_update());
        }
    }

    fn on_message(&mut self, now: Time, from: NodeId, message: Message) {
        if let Some(incompatible) = self.incompatible(from, &message) {
            // Members that have not applied the level yet still accept the sender's updates about
            // this node.
            let mut about_me = message.updates().to_vec();
            about_me.retain(|it| it.node == self.me.node);
            self.merge(now, from, about_me);
            return self.out.push(Output::Incompatible {
                node: from,
                incompatible,
            });
        }
        if !matches!(message, Message::JoinRejected(_)) {
            self.rejected = None;
        }
        match message {
            Message::Ping(ping) => self.on_ping(now, from, ping),
            Message::Ack(ack) => self.on_ack(now, from, ack),
            Message::PingReq(request) => self.on_ping_req(now, from, request),
            Message::Nack(nack) => self.on_nack(now, from, nack),
            Message::Join(join) => self.on_join(now, from, join),
            Message::JoinReply(reply) => self.on_join_reply(now, from, reply),
            Message::Gossip(gossip) => self.on_gossip(now, from, gossip),
            Message::Sync(sync) => self.on_sync(now, from, sync),
            Message::SyncReply(reply) => self.on_sync_reply(now, from, reply),
            Message::JoinRejected(refusal) => self.on_join_rejected(from, refusal.reason),
        }
    }

    /// Fires the timers that are due, then arms those that are needed.
    fn on_timers(&mut self, now: Time) {
        if self.join_timer.fire(now) {
            // The node keeps trying its seeds.
            self.out.push(Output::Joined(JoinOutcome::NobodyAnswered));
        }
        match self.lifecycle {
            Lifecycle::Waiting | Lifecycle::Gone => {}
            Lifecycle::Running => {
                self.on_probe_timeout(now);
                self.on_relay_timer(now);
                // A failed probe may confirm a suspicion whose shortened timeout has already
                // expired.
                self.on_period_timer(now);
                self.on_suspicion_timer(now);
                self.on_flap_damping_timer(now);
                self.on_lost_link_timer(now);
                self.on_rejoin_timer(now);
                self.poll_gossip(now);
                self.poll_probe(now);
                self.poll_rejoin(now);
            }
            Lifecycle::Leaving => {
                self.poll_gossip(now);
                self.poll_leave(now);
            }
        }
    }

    fn earliest_timer(&self) -> Option<Deadline> {
        let mut first = self.view_deadline();
        let mut include = |deadline| first = Deadline::earliest(first, deadline);
        include(self.join_timer.deadline(Wake::Membership));
        include(self.leave_timer.deadline(Wake::Membership));
        include(self.gossip_timer.deadline(Wake::Gossip));
        if self.is_running() {
            include(self.prober.deadline());
            include(self.relays.deadline());
            include(self.suspicions.deadline());
            include(self.flap_damping.deadline());
            include(self.lost_links.deadline(Wake::Membership));
            include(self.rejoin.deadline());
        }
        first
    }

    fn is_running(&self) -> bool {
        self.lifecycle == Lifecycle::Running
    }

    fn note(&mut self, notice: Notice) {
        self.out.push(Output::Note(notice));
    }

    /// Reports that a peer broke a rule.
    fn fault(&mut self, from: NodeId, fault: PeerFault) {
        self.note(Notice::PeerFault { from, fault });
    }

    /// A node that was paused for a whole probe period cannot tell a silent member from its own
    /// full inbox: it repeats the outstanding probe and restarts every suspicion timeout.
    fn extend_after_pause(&mut self, now: Time) {
        let due = self.deadline().map_or(now, |deadline| deadline.at);
        if now.since(due) >= self.config.probe_interval {
            self.prober.restart(now);
            self.suspicions.postpone(now, false);
        }
    }
}
