//! A few nodes in one process, connected by a message-level network, to test whole nodes without
//! the simulator. A message takes one millisecond, and so does a disk write.

pub(crate) mod recorder;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use quorate_core::durable::{Durable, Record};
use quorate_core::id::{ClusterId, LinkId, Lsn, NodeId, RoleName, Ticket};
use quorate_core::level::{Incompatible, LevelRange};
use quorate_core::node::{
    Action, Answer, Arrival, Command, Config, Event, MachineWork, Node, Refusal,
};
use quorate_core::notice::Notice;
use quorate_core::placement::{Placement, RoleSpec};
use quorate_core::raft;
use quorate_core::recording::Start;
use quorate_core::seed::Seed;
use quorate_core::time::Time;
use quorate_core::transport;
use quorate_core::wire::Message;

use self::recorder::Recorder;

/// The one-way latency of a message, and the latency of a disk write.
const LATENCY_MS: u64 = 1;

/// A cluster of recorded nodes.
#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) now: u64,
    pub(crate) nodes: BTreeMap<u64, Recorder>,
    disks: BTreeMap<u64, Vec<(Lsn, Record)>>,
    links: BTreeMap<LinkId, (LinkId, u64)>,
    /// The unique number that each process sends in its hello.
    processes: BTreeMap<u64, u64>,
    /// Pairs of a node and a peer that it has admitted for application traffic.
    pub(crate) admitted: BTreeSet<(u64, u64)>,
    queue: BTreeMap<(u64, u64), (u64, Event)>,
    counter: u64,
    pub(crate) answers: BTreeMap<Ticket, Result<Answer, Refusal>>,
    pub(crate) notices: Vec<(u64, u64, Notice)>,
    /// The work that each node has handed to its host's state machines.
    pub(crate) machine_work: Vec<(u64, MachineWork)>,
    hanging: BTreeMap<u64, Vec<(Lsn, Record)>>,
    cut_off: BTreeSet<u64>,
    /// Two nodes that cannot connect to each other.
    broken: Option<[u64; 2]>,
    /// The feature levels supported by nodes that start from now on.
    pub(crate) build: LevelRange,
    pub(crate) halted: BTreeMap<u64, Incompatible>,
    voters: u64,
    seed: u64,
}

impl Cluster {
    pub(crate) fn new(voters: u64, seed: u64) -> Cluster {
        Cluster::of_build(voters, seed, LevelRange::OURS)
    }

    /// A cluster whose nodes support these feature levels.
    pub(crate) fn of_build(voters: u64, seed: u64, build: LevelRange) -> Cluster {
        let mut cluster = Cluster {
            now: 0,
            nodes: BTreeMap::new(),
            disks: BTreeMap::new(),
            links: BTreeMap::new(),
            processes: BTreeMap::new(),
            admitted: BTreeSet::new(),
            queue: BTreeMap::new(),
            counter: 0,
            answers: BTreeMap::new(),
            notices: Vec::new(),
            machine_work: Vec::new(),
            hanging: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            broken: None,
            build,
            halted: BTreeMap::new(),
            voters,
            seed,
        };
        for node in 1..=voters {
            cluster.start(node);
        }
        cluster
    }

    /// Starts a node from its disk.
    pub(crate) fn start(&mut self, node: u64) {
        self.start_as(node, node);
    }

    /// Starts a process with the id `node`. The other methods address it as `process`.
    pub(crate) fn start_as(&mut self, process: u64, node: u64) {
        let mut config = Config::lan(
            ClusterId::new("test").expect("a name"),
            NodeId(node),
            address(process),
        );
        config.voters = (1..=self.voters).map(NodeId).collect();
        config.levels = self.build;
        config.roles = vec![RoleSpec::new(primary(), Placement::Leader)];
        // With an empty disk the boot number starts from the current time, as in the real driver.
        let mut durable = Durable {
            boot: self.now,
            ..Durable::default()
        };
        let disk = self.disks.entry(process).or_default();
        for (_, record) in disk.iter() {
            durable.apply(record.clone());
        }
        let last = disk.last().map_or(Lsn(0), |(lsn, _)| *lsn);
        let config = config.validate().expect("the configuration is valid");
        let (seed, now) = (
            Seed::from_number(self.seed).part(process),
            Time::from_millis(self.now),
        );
        self.nodes.insert(
            process,
            Recorder::new(Start {
                config,
                durable,
                last,
                seed,
                now,
            }),
        );
        self.counter += 1;
        self.processes.insert(process, self.counter);
        self.step(process, Event::Tick);
    }

    /// Kills a node: its unfinished writes and its connections are gone.
    pub(crate) fn kill(&mut self, node: u64) {
        self.nodes.remove(&node);
        self.queue.retain(|_, (to, _)| *to != node);
        let lost: Vec<LinkId> = self
            .links
            .iter()
            .filter(|(_, (_, to))| *to == node)
            .map(|(link, _)| *link)
            .collect();
        for link in lost {
            self.hang_up(link);
        }
    }

    /// Kills a node, and empties its disk.
    #[allow(dead_code)] // Not every suite loses disks.
    pub(crate) fn lose_disk(&mut self, node: u64) {
        self.kill(node);
        self.disks.remove(&node);
    }

    /// Kills a node, and gives it the disk that it has in `earlier`.
    #[allow(dead_code)] // Only one suite breaks the assumptions of Raft.
    pub(crate) fn roll_back_disk(&mut self, node: u64, earlier: &Cluster) {
        self.kill(node);
        self.disks.insert(node, earlier.disks[&node].clone());
    }

    /// The number of entries in each `Append` record that a node has written.
    #[allow(dead_code)] // Not every suite counts them.
    pub(crate) fn appended(&self, node: u64) -> Vec<usize> {
        let entries = |(_, record): &(Lsn, Record)| {
            let Record::Raft(raft::Record::Append { entries }) = record else {
                return None;
            };
            Some(entries.len())
        };
        self.disks[&node].iter().filter_map(entries).collect()
    }

    /// From now on nothing the node writes becomes durable.
    #[allow(dead_code)] // Not every suite hangs a disk.
    pub(crate) fn hang_disk(&mut self, node: u64) {
        self.hanging.entry(node).or_default();
    }

    /// Completes all writes of a hanging disk with one sync.
    #[allow(dead_code)] // Not every suite hangs a disk.
    pub(crate) fn resume_disk(&mut self, node: u64) {
        let disk = self.disks.entry(node).or_default();
        disk.extend(self.hanging.remove(&node).into_iter().flatten());
        if let Some(&(lsn, _)) = disk.last() {
            self.step(node, Event::Persisted(lsn));
        }
    }

    /// Reports a stalled write to a node, as the WAL writer does.
    #[allow(dead_code)] // Not every suite hangs a disk.
    pub(crate) fn report_stall(&mut self, node: u64) {
        self.step(node, Event::DiskStalled);
    }

    /// Partitions these nodes from all others. No connection is closed.
    #[allow(dead_code)] // Not every suite cuts a cluster in two.
    pub(crate) fn cut_off(&mut self, nodes: impl IntoIterator<Item = u64>) {
        self.cut_off = nodes.into_iter().collect();
    }

    /// Closes the connection between two nodes, and lets them make no other.
    #[allow(dead_code)] // Not every suite breaks a link.
    pub(crate) fn break_link(&mut self, one: u64, other: u64) {
        self.broken = Some([one, other]);
        let link = self.node(one).view().link(NodeId(other));
        self.hang_up(link.expect("they are connected"));
    }

    fn is_cut(&self, one: u64, other: u64) -> bool {
        self.cut_off.contains(&one) != self.cut_off.contains(&other)
            || [Some([one, other]), Some([other, one])].contains(&self.broken)
    }

    /// The messages in flight to a node.
    #[allow(dead_code)] // Not every suite inspects them.
    pub(crate) fn messages_to(&mut self, node: u64) -> impl Iterator<Item = &mut Message> {
        let events = self.queue.values_mut();
        events.filter_map(move |(to, event)| {
            if let Event::Received { message, .. } = event
                && *to == node
            {
                return Some(message);
            }
            None
        })
    }

    /// Injects a forged message from `from` to `to`, if the two are connected.
    #[allow(dead_code)] // Only one suite has a hostile node.
    pub(crate) fn forge(&mut self, from: u64, to: u64, message: Message) {
        let link = self.node(from).view().link(NodeId(to));
        if let Some((theirs, _)) = link.and_then(|link| self.links.get(&link).copied()) {
            let link = theirs;
            self.schedule(to, Event::Received { link, message });
        }
    }

    pub(crate) fn command(&mut self, node: u64, command: Command) -> Ticket {
        self.counter += 1;
        let ticket = Ticket(self.counter);
        self.step(node, Event::Command { ticket, command });
        ticket
    }

    /// Runs until `done`, or panics after `limit` milliseconds.
    pub(crate) fn run_until(
        &mut self,
        limit: u64,
        what: &str,
        mut done: impl FnMut(&Cluster) -> bool,
    ) {
        let end = self.now + limit;
        while !done(self) {
            assert!(self.now < end, "timed out after {limit} ms: {what}");
            self.run_one_milli();
        }
    }

    pub(crate) fn run_for(&mut self, millis: u64) {
        for _ in 0..millis {
            self.run_one_milli();
        }
    }

    pub(crate) fn node(&self, node: u64) -> &Node {
        self.nodes[&node].node()
    }

    /// The leader all running nodes agree on.
    pub(crate) fn leader(&self) -> Option<u64> {
        let known: Vec<_> = self
            .nodes
            .values()
            .map(|n| n.node().view().status())
            .collect();
        let first = known.first()?.leader?;
        let agreed = known.iter().all(|s| s.leader == Some(first));
        (agreed && self.nodes.contains_key(&first.0)).then_some(first.0)
    }

    fn run_one_milli(&mut self) {
        self.now += 1;
        while let Some(entry) = self.queue.first_entry() {
            if entry.key().0 > self.now {
                break;
            }
            let (node, event) = entry.remove();
            if let Event::Persisted(_) | Event::LinkUp(_) = &event {
                assert!(
                    self.nodes.contains_key(&node),
                    "events of dead nodes are dropped"
                );
            }
            self.step(node, event);
        }
        let now = Time::from_millis(self.now);
        let due = |r: &Recorder| r.node().deadline().is_some_and(|d| d.at <= now);
        let ids: Vec<u64> = self
            .nodes
            .iter()
            .filter(|(_, r)| due(r))
            .map(|(id, _)| *id)
            .collect();
        for node in ids {
            self.step(node, Event::Tick);
        }
    }

    fn schedule(&mut self, node: u64, event: Event) {
        self.counter += 1;
        self.queue
            .insert((self.now + LATENCY_MS, self.counter), (node, event));
    }

    fn step(&mut self, node: u64, event: Event) {
        let Some(recorder) = self.nodes.get_mut(&node) else {
            return;
        };
        if let Event::Persisted(lsn) = &event {
            let disk = self.disks.entry(node).or_default();
            assert!(
                disk.last().is_none_or(|(last, _)| last >= lsn),
                "written before reported"
            );
        }
        let mut actions = Vec::new();
        recorder.step(Time::from_millis(self.now), event, &mut actions);
        for action in actions {
            self.perform(node, action);
        }
    }

    fn perform(&mut self, node: u64, action: Action) {
        match action {
            Action::Send { link, message, .. } => {
                if let Some((theirs, to)) = self.links.get(&link).copied()
                    && !self.is_cut(node, to)
                    && fits_a_link(&message)
                {
                    self.schedule(
                        to,
                        Event::Received {
                            link: theirs,
                            message,
                        },
                    );
                }
            }
            Action::Dial {
                address: to,
                expected: _,
            } => {
                let target = u64::from(to.port() - 7000);
                let up = self
                    .nodes
                    .get(&target)
                    .is_some_and(|n| n.node().view().is_started());
                if up && !self.is_cut(node, target) {
                    self.connect(node, target);
                } else {
                    let failed = Event::DialFailed {
                        address: to,
                        is_refused: !self.is_cut(node, target),
                    };
                    self.schedule(node, failed);
                }
            }
            // The harness has no relays.
            Action::DialThrough { .. } => {}
            Action::Hangup { link } => self.hang_up(link),
            Action::Persist { lsn, record } if self.hanging.contains_key(&node) => {
                self.hanging.entry(node).or_default().push((lsn, record));
            }
            Action::Persist { lsn, record } => {
                self.disks.entry(node).or_default().push((lsn, record));
                self.schedule(node, Event::Persisted(lsn));
            }
            Action::Reply { ticket, answer } => {
                let again = self.answers.insert(ticket, answer);
                assert_eq!(again, None, "each command is answered once");
            }
            Action::Machines(work) => self.machine_work.push((node, work)),
            Action::PublishRoutes(_) => {}
            Action::Admit { link } => {
                let peer = self.links.get(&link).map(|(_, peer)| (node, *peer));
                self.admitted.extend(peer);
            }
            Action::Halt(incompatible) => {
                self.halted.insert(node, incompatible);
            }
            Action::Notify(notice) => self.notices.push((self.now, node, notice)),
        }
    }

    fn connect(&mut self, from: u64, to: u64) {
        self.counter += 2;
        let (ours, theirs) = (LinkId(self.counter), LinkId(self.counter + 1_000_000_000));
        self.links.insert(ours, (theirs, to));
        self.links.insert(theirs, (ours, from));
        let up = |link, node, dialed| {
            Event::LinkUp(Arrival {
                link,
                peer: self.nodes[&node].node().view().me(),
                process: self.processes[&node],
                address: address(node),
                dialed,
                relay: None,
            })
        };
        let [at_dialler, at_target] = [up(ours, to, true), up(theirs, from, false)];
        self.schedule(from, at_dialler);
        self.schedule(to, at_target);
    }

    /// `to` accepts a connection of `from`, which knows nothing of it.
    #[allow(dead_code)] // Only one suite has a hostile node.
    pub(crate) fn accept_dead_link(&mut self, from: u64, to: u64) {
        self.counter += 1;
        let arrival = Arrival {
            link: LinkId(self.counter),
            peer: self.nodes[&from].node().view().me(),
            process: self.processes[&from],
            address: address(from),
            dialed: false,
            relay: None,
        };
        self.step(to, Event::LinkUp(arrival));
    }

    pub(crate) fn hang_up(&mut self, link: LinkId) {
        let Some((theirs, to)) = self.links.remove(&link) else {
            return;
        };
        let Some((_, from)) = self.links.remove(&theirs) else {
            return;
        };
        self.schedule(from, Event::LinkDown { link });
        self.schedule(to, Event::LinkDown { link: theirs });
    }
}

/// Whether a message is within the size limit of `transport::Link`.
fn fits_a_link(message: &Message) -> bool {
    let mut body = Vec::new();
    message.encode(&mut body);
    body.len() <= transport::Config::LAN.node_bytes_max()
}

pub(crate) fn address(node: u64) -> SocketAddr {
    SocketAddr::from((
        [127, 0, 0, 1],
        7000 + u16::try_from(node).expect("a small id"),
    ))
}

pub(crate) fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}
