//! A plan: the complete description of a run, with all random choices of faults already made.
//!
//! Its text is a scenario without windows: see `docs/scenarios.md` and the module `scenario`.
//!
//! * I1: a plan and the code determine the run; nothing else does.
//! * I2: printing a plan and parsing the text gives the same plan.
//!
//! A plan has no loops or conditions. It can name a node by its role: `leader` is the
//! node that leads when the fault is injected.

mod fault;

use std::collections::BTreeSet;

pub use self::fault::{Crash, Fault, Hostile, Lasting, NodeCommand, RestartOptions};
use crate::expect::Expectation;
use crate::span::Span;
use crate::words::words;

/// Up to this latency every probe is answered in time with the preset `lan`.
const CALM_LATENCY: Span = Span::from_us(30_000);
/// The most nodes of a run.
pub const NODES_MAX: u64 = 10_000;

/// A whole run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The name used in reports.
    pub name: String,
    /// A one-sentence description; may be empty.
    pub about: String,
    /// The seed of the random streams of the simulation and the nodes.
    pub seed: u64,
    /// The number of nodes. Their ids start at 1.
    pub nodes: u64,
    /// The number of initial voters: nodes 1 to `voters`.
    pub voters: u64,
    /// Nodes that do not run before their first join, even if another fault names them earlier.
    pub absent: BTreeSet<u64>,
    /// The failure domain of each node; empty if none has one.
    pub zones: Vec<String>,
    /// The nodes find each other through a source of addresses, and no host calls `join_cluster`.
    pub discovery: bool,
    /// The base configuration of the nodes.
    pub preset: Preset,
    /// The configuration keys that differ from the preset.
    pub settings: Vec<Setting>,
    /// When all faults are healed and all nodes run, after which the cluster must recover; `None`
    /// means never.
    pub heal: Option<Span>,
    /// The end of the run.
    pub end: Span,
    /// The mutant to activate in every node.
    pub mutant: Option<String>,
    /// The only attack that hostile peers try; `None` means all.
    pub attack: Option<String>,
    /// The time between two forged messages of a hostile peer; 10 ms by default.
    pub attack_interval: Option<Span>,
    /// The fingerprint that `sim replay` must reproduce. It holds only for this plan and one
    /// version of the code.
    pub fingerprint: Option<String>,
    /// The network between the nodes while nothing is wrong with it.
    pub network: Quality,
    /// Permanent overrides of that quality for some links; the heal does not undo them.
    pub link_profiles: Vec<(NetworkLinks, Change)>,
    /// Every node's disk.
    pub disk: Disk,
    /// The clients.
    pub workload: Workload,
    /// The clients that only read.
    pub readers: Readers,
    /// The expectations that the run must meet.
    pub expect: Vec<Expectation>,
    /// The faults to inject.
    pub faults: Vec<ScheduledFault>,
}

words! {
    /// A preset of the nodes' configuration.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Preset {
        /// One data centre.
        Lan = "lan",
        /// Links with tens of milliseconds of latency.
        Wan = "wan",
        /// Several nodes on one machine.
        Local = "local",
    }
}

/// One key of the configuration that differs from the preset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The key, such as `raft.heartbeat_interval`.
    pub key: String,
    /// Its value as text: a length of time with its unit, or a number.
    pub value: String,
    /// The node that it applies to; `None` means all.
    pub node: Option<u64>,
}

/// The quality of a directed link. The default is a perfect link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quality {
    /// The shortest time a segment takes.
    pub latency_min: Span,
    /// The longest time a segment takes.
    pub latency_max: Span,
    /// A fixed delay added to the latency.
    pub delay: Span,
    /// Segments per thousand that are lost and arrive after a retransmission.
    pub loss_permille: u16,
    /// Segments per thousand that are duplicated. The copy only costs bandwidth.
    pub duplication_permille: u16,
    /// Segments per thousand that are reordered: they take twice as long and delay later ones.
    pub reordering_permille: u16,
    /// Segments per thousand that are delayed by `spike`.
    pub spike_permille: u16,
    /// The extra delay of a latency spike.
    pub spike: Span,
    /// Bytes per second, shared by all connections on the link; 0 means unlimited.
    pub bandwidth: u64,
}

/// A change of a link's quality. Each field that is set replaces the old value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The shortest and the longest time a segment takes.
    pub latency: Option<(Span, Span)>,
    /// See [`Quality::delay`].
    pub delay: Option<Span>,
    /// See [`Quality::loss_permille`].
    pub loss_permille: Option<u16>,
    /// See [`Quality::duplication_permille`].
    pub duplication_permille: Option<u16>,
    /// See [`Quality::reordering_permille`].
    pub reordering_permille: Option<u16>,
    /// See [`Quality::spike_permille`] and [`Quality::spike`].
    pub spikes: Option<(u16, Span)>,
    /// See [`Quality::bandwidth`].
    pub bandwidth: Option<u64>,
}

impl Quality {
    /// The quality after a change.
    #[must_use]
    pub fn with(mut self, change: &Change) -> Quality {
        if let Some((min, max)) = change.latency {
            (self.latency_min, self.latency_max) = (min, max);
        }
        if let Some((permille, spike)) = change.spikes {
            (self.spike_permille, self.spike) = (permille, spike);
        }
        self.delay = change.delay.unwrap_or(self.delay);
        self.loss_permille = change.loss_permille.unwrap_or(self.loss_permille);
        let duplication = change.duplication_permille;
        self.duplication_permille = duplication.unwrap_or(self.duplication_permille);
        let reordering = change.reordering_permille;
        self.reordering_permille = reordering.unwrap_or(self.reordering_permille);
        self.bandwidth = change.bandwidth.unwrap_or(self.bandwidth);
        self
    }
}

/// The disk of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The fastest sync.
    pub sync_min: Span,
    /// The slowest sync.
    pub sync_max: Span,
}

/// The clients of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// Clients that write under the newest epoch they can see, one request at a time.
    pub clients: u32,
    /// Stale clients, which keep writing under an old epoch.
    pub zombies: u32,
    /// The pause of a client between two requests.
    pub interval: Span,
    /// When the first client starts.
    pub begin: Span,
    /// Each client stops after this many requests; 0 means no limit.
    pub requests: u64,
    /// The interval at which each host sends a message to its peers, if it does.
    pub messages: Option<Span>,
    /// The transport workload of messages, requests and streams, if any.
    pub senders: Option<Senders>,
    /// The interval at which each host begins a money transfer between up to three hosts, if any.
    pub transactions: Option<Span>,
    /// The clients with sessions, if there are any.
    pub sessions: Option<SessionClients>,
}

/// Clients that resume their session on any node. Each session counts its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionClients {
    /// The number of clients.
    pub clients: u32,
    /// The pause of a client between two requests.
    pub interval: Span,
}

/// The transport workload: messages, broadcasts, requests and streams from every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Senders {
    /// The number of senders on each node.
    pub per_node: u32,
    /// The pause of a sender between two sends.
    pub interval: Span,
    /// Each sender stops after this many sends; 0 means no limit.
    pub sends: u64,
    /// Sends per thousand that have one to four megabytes.
    pub large_permille: u16,
    /// Readers per thousand that read slowly, late, or not at all for a while.
    pub slow_permille: u16,
    /// Sends per thousand that the sender or the receiver cancels.
    pub cancelled_permille: u16,
}

/// Clients that make linearizable reads of what the other clients wrote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readers {
    /// The number of readers.
    pub readers: u32,
    /// The pause of a reader between two reads.
    pub interval: Span,
}

/// A fault and the time at which it is scheduled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledFault {
    /// The time since the start of the run.
    pub at: Span,
    /// The fault to inject.
    pub fault: Fault,
    /// The duration after which the fault ends, if it has one.
    pub lasts: Option<Span>,
}

/// One node that a fault concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// The node of this number.
    Node(u64),
    /// The node that has this role when the fault is injected.
    Role(RaftRole),
}

impl Who {
    /// The node that leads when the fault is injected.
    pub const LEADER: Who = Who::Role(RaftRole::Leader);
}

/// A Raft role by which a plan can refer to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RaftRole {
    /// The leader of the highest term that has one.
    Leader,
    /// The first voter that is not the leader.
    Follower,
}

/// A member of one group of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionMember {
    /// One node.
    One(Who),
    /// The first `n` nodes that no group names.
    Others(usize),
    /// All nodes that are not in a group yet.
    Rest,
}

/// The group of each of the `nodes`, by the indices that `resolve` gives. Returns `None` if a named
/// node cannot be resolved, because the partition would then not be the one that the plan means.
pub fn partition_groups(
    groups: &[Vec<PartitionMember>],
    nodes: usize,
    resolve: impl Fn(Who) -> Option<usize>,
) -> Option<Vec<Option<usize>>> {
    let mut of_node = vec![None; nodes];
    let mut unnamed = Vec::new();
    for (group, members) in groups.iter().enumerate() {
        for member in members {
            if let PartitionMember::One(who) = member {
                of_node[resolve(*who)?].get_or_insert(group);
            } else if let PartitionMember::Others(count) = member {
                unnamed.push((0..*count).map(move |_| group));
            }
        }
    }
    let is_rest = |group: &Vec<PartitionMember>| group.contains(&PartitionMember::Rest);
    let rest = groups.iter().position(is_rest);
    let mut unnamed = unnamed.into_iter().flatten();
    for group in of_node.iter_mut().filter(|it| it.is_none()) {
        *group = unnamed.next().or(rest);
    }
    Some(of_node)
}

/// The directed links between two sets of nodes. An empty set means every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkLinks {
    /// The senders.
    pub from: Vec<Who>,
    /// The receivers.
    pub to: Vec<Who>,
    /// Whether the reverse links are included.
    pub both: bool,
}

impl NetworkLinks {
    /// The links from one set of nodes to another.
    pub(crate) fn one_way(from: Vec<Who>, to: Vec<Who>) -> NetworkLinks {
        let both = false;
        NetworkLinks { from, to, both }
    }

    /// The links between two sets of nodes, in both directions.
    pub(crate) fn between(from: Vec<Who>, to: Vec<Who>) -> NetworkLinks {
        let both = true;
        NetworkLinks { from, to, both }
    }

    /// Each link among the `nodes`, by the indices that `resolve` gives.
    pub fn pairs(
        &self,
        nodes: usize,
        resolve: impl Fn(Who) -> Option<usize>,
    ) -> BTreeSet<(usize, usize)> {
        let side = |named: &[Who]| -> Vec<usize> {
            match named {
                [] => (0..nodes).collect(),
                named => named.iter().filter_map(|who| resolve(*who)).collect(),
            }
        };
        let (from, to) = (side(&self.from), side(&self.to));
        let to_all = |from: usize| to.iter().map(move |to| (from, *to));
        let there = from.iter().copied().flat_map(to_all);
        let back = |(from, to)| self.both.then_some((to, from));
        there.clone().chain(there.filter_map(back)).collect()
    }

    /// Removes the named nodes that `keep` refuses. Returns false if a side has lost all of its
    /// nodes: an empty side would mean every node.
    pub fn retain(&mut self, mut keep: impl FnMut(&mut Who) -> bool) -> bool {
        let mut is_left = true;
        for side in [&mut self.from, &mut self.to] {
            let was_named = !side.is_empty();
            side.retain_mut(&mut keep);
            is_left &= !(was_named && side.is_empty());
        }
        is_left
    }
}

/// The moment within a node's work at which it crashes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CrashPoint {
    /// At once.
    #[default]
    Now,
    /// After it writes its `n`-th record from now and sends the messages that do not wait for the
    /// disk, but before the record is durable.
    Persist(u32),
    /// Like `Persist`, but counts only the records of votes.
    Vote(u32),
    /// After it sends its `n`-th vote from now.
    VoteSent(u32),
    /// When its `n`-th sync from now is complete, before anything that waited for it is sent.
    Synced(u32),
}

words! {
    /// What a crash leaves on the disk.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub enum DiskOutcome {
        /// All writes, synced or not, as when a process dies but its machine keeps running.
        Kept = "keeping disk",
        /// Only the synced writes.
        #[default]
        Lost = "losing unsynced",
        /// The synced writes, and a prefix of the unsynced ones.
        Torn = "torn",
        /// Nothing.
        Wiped = "wiped",
        /// Nothing usable. The node is marked for a rebuild before its process starts again.
        Rebuilt = "rebuilt",
    }
}

impl Plan {
    /// Creates a plan without faults.
    #[must_use]
    pub fn quiet(name: &str, seed: u64, nodes: u64) -> Plan {
        Plan {
            name: name.to_string(),
            about: String::new(),
            seed,
            nodes,
            voters: nodes.min(5),
            absent: BTreeSet::new(),
            zones: Vec::new(),
            preset: Preset::Lan,
            settings: Vec::new(),
            heal: Some(Span::from_ms(20_000)),
            end: Span::from_ms(45_000),
            mutant: None,
            attack: None,
            attack_interval: None,
            discovery: false,
            fingerprint: None,
            network: Quality {
                latency_min: Span::from_us(200),
                latency_max: Span::from_ms(1),
                ..Quality::default()
            },
            link_profiles: Vec::new(),
            disk: Disk {
                sync_min: Span::from_us(100),
                sync_max: Span::from_ms(2),
            },
            workload: Workload {
                clients: 2,
                zombies: 1,
                interval: Span::from_ms(150),
                begin: Span::from_ms(1_000),
                requests: 0,
                messages: Some(Span::from_ms(1_000)),
                senders: None,
                transactions: None,
                sessions: None,
            },
            readers: Readers {
                readers: 1,
                interval: Span::from_ms(100),
            },
            expect: Vec::new(),
            faults: Vec::new(),
        }
    }

    /// Whether the network is fast and lossless enough that no node should be suspected.
    #[must_use]
    pub fn is_calm(&self) -> bool {
        let network = &self.network;
        let quiet = Quality {
            latency_min: network.latency_min,
            latency_max: network.latency_max,
            ..Quality::default()
        };
        *network == quiet && network.latency_max <= CALM_LATENCY && self.link_profiles.is_empty()
    }

    /// Ends the run at that moment, if it would not end sooner.
    pub fn end_at_the_latest(&mut self, at: Span) {
        self.end = self.end.min(at);
        self.heal = self.heal.map(|heal| heal.min(self.end));
    }

    /// Whether a node runs from the beginning, that is, unless the first fault that names it is a
    /// join. Network faults do not count: they need no process, and their random times may fall
    /// before or after the join. A node in `absent` never does.
    #[must_use]
    pub fn is_there(&self, node: u64) -> bool {
        if self.absent.contains(&node) {
            return false;
        }
        let own = self
            .faults
            .iter()
            .filter(|it| it.fault.needs_process_of(node));
        let first = own.min_by_key(|it| it.at);
        !first.is_some_and(|first| matches!(first.fault, Fault::Join(_)))
    }

    /// Whether a join names this node.
    pub(crate) fn has_join(&self, node: u64) -> bool {
        let join = Fault::Join(Who::Node(node));
        self.faults.iter().any(|it| it.fault == join)
    }

    /// Whether this key of the configuration is set, for one node or for all.
    pub(crate) fn is_set(&self, key: &str) -> bool {
        self.settings.iter().any(|it| it.key == key)
    }

    /// Sets a key of the configuration, of one node or of all.
    pub fn set(&mut self, key: &str, value: impl ToString, node: Option<u64>) {
        let (key, value) = (key.to_string(), value.to_string());
        self.settings.push(Setting { key, value, node });
    }

    /// Adds a fault at a moment in milliseconds.
    pub fn schedule(&mut self, at_ms: u64, fault: Fault) {
        self.add(at_ms, fault, None);
    }

    /// Adds a fault that ends by itself.
    pub fn schedule_for(&mut self, at_ms: u64, fault: Fault, lasts_ms: u64) {
        self.add(at_ms, fault, Some(Span::from_ms(lasts_ms)));
    }

    fn add(&mut self, at_ms: u64, fault: Fault, lasts: Option<Span>) {
        let at = Span::from_ms(at_ms);
        self.faults.push(ScheduledFault { at, fault, lasts });
    }
}
