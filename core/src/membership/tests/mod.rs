//! Several nodes over a small network with a fixed latency. The network also checks, for every
//! observer, that the events about each node alternate, and that no node takes more than a few
//! steps per message.

mod bounds;
mod healing;
mod probing;
mod rules;
mod scenarios;
mod views;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use core::time::Duration;

use super::*;
use crate::level::LevelRange;
use crate::seed::{Seed, Stream};

const SECOND: Duration = Duration::from_secs(1);
const LATENCY: Duration = Duration::from_millis(1);

fn lan() -> Config {
    Config {
        probe_interval: Duration::from_secs(1),
        probe_timeout: Duration::from_millis(500),
        indirect_relays: 3,
        gossip_fanout: 3,
        gossip_interval: Duration::from_millis(200),
        suspicion_permille: 550,
        suspicion_stretch: 6,
        retransmit_factor: 4,
        rejoin_interval: Duration::from_secs(1),
        rejoin_interval_max: Duration::from_secs(8),
        join_timeout: Duration::from_secs(10),
        leave_timeout: Duration::from_secs(5),
        tombstones_max: 4096,
        ..Config::LAN
    }
}

fn address(node: u64) -> SocketAddr {
    let port = 7000 + u16::try_from(node).unwrap();
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))
}

fn machine(node: u64, boot: u64) -> Membership {
    let me = Member {
        node: NodeId(node),
        incarnation: Incarnation::of_boot(boot),
        state: State::Alive,
        address: address(node),
        zone: None,
        is_witness: false,
        levels: LevelRange::FIRST,
    };
    let random = Seed::from_number(node)
        .part(boot)
        .stream(Stream::Membership);
    Membership::new(lan(), me, random)
}

fn update(node: u64, boot: u64, state: State) -> Update {
    Update {
        node: NodeId(node),
        incarnation: Incarnation::of_boot(boot),
        state,
        address: address(node),
        zone: None,
        is_witness: false,
        levels: LevelRange::FIRST,
        evidence: None,
    }
}

/// Evidence that is enough for an accusation to be accepted.
fn two_confirmations() -> Evidence {
    Evidence {
        accuser: NodeId(3),
        confirmations: [NodeId(5)].to_vec(),
        health: 0,
    }
}

/// An update that is believed at once, an accusation too.
fn believed(node: u64, boot: u64, state: State) -> Update {
    let accuses = matches!(state, State::Suspect | State::Dead);
    Update {
        evidence: accuses.then(two_confirmations),
        ..update(node, boot, state)
    }
}

fn step(machine: &mut Membership, now: Time, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    machine.step(now, input, &mut out);
    out
}

fn received(from: u64, message: Message) -> Input {
    let from = NodeId(from);
    Input::Received { from, message }
}

fn gossip(from: u64, updates: Vec<Update>) -> Input {
    received(from, Message::Gossip(Gossip { updates }))
}

fn member_events(out: &[Output]) -> Vec<MemberEvent> {
    let event = |output: &Output| match output {
        Output::MemberEvent(event) => Some(event.clone()),
        Output::Send { .. }
        | Output::Dial { .. }
        | Output::Joined(_)
        | Output::View(_)
        | Output::Incompatible { .. }
        | Output::Rejected { .. }
        | Output::LeaveDone
        | Output::RoundTrip { .. }
        | Output::Note(_) => None,
    };
    out.iter().filter_map(event).collect()
}

/// A started machine 1 that has been in contact with the given nodes, all in their first boot, and
/// has no updates queued.
pub(super) fn knowing(others: &[u64]) -> Membership {
    let mut machine = machine(1, 1);
    step(&mut machine, Time(0), Input::Started);
    let updates = others.iter().map(|n| update(*n, 1, State::Alive)).collect();
    step(&mut machine, Time(0), gossip(others[0], updates));
    for node in others {
        machine.table.end_hearsay(NodeId(*node));
    }
    machine.queue.clear();
    step(&mut machine, Time(0), Input::Tick);
    machine
}

fn peer(node: u64, boot: u64) -> Peer {
    let node = NodeId(node);
    Peer { node, boot }
}

pub(super) fn sent(out: &[Output]) -> Vec<(u64, Message)> {
    let sent = |output: &Output| match output {
        Output::Send { to, message } => Some((to.0, message.clone())),
        Output::MemberEvent(_)
        | Output::Dial { .. }
        | Output::Joined(_)
        | Output::View(_)
        | Output::Incompatible { .. }
        | Output::Rejected { .. }
        | Output::LeaveDone
        | Output::RoundTrip { .. }
        | Output::Note(_) => None,
    };
    out.iter().filter_map(sent).collect()
}

fn fault(out: &[Output]) -> Option<PeerFault> {
    let fault = |output: &Output| match output {
        Output::Note(Notice::PeerFault { fault, .. }) => Some(*fault),
        Output::Note(
            Notice::Refuting { .. } | Notice::FlapDamped { .. } | Notice::JoinRejected { .. },
        )
        | Output::Send { .. }
        | Output::MemberEvent(_)
        | Output::Dial { .. }
        | Output::Joined(_)
        | Output::View(_)
        | Output::Incompatible { .. }
        | Output::Rejected { .. }
        | Output::RoundTrip { .. }
        | Output::LeaveDone => None,
    };
    out.iter().find_map(fault)
}

/// Steps a machine at its own deadlines up to `until`; all it sends, with the moment.
fn play(machine: &mut Membership, until: Time) -> Vec<(Time, u64, Message)> {
    let mut all = Vec::new();
    while let Some(due) = machine.deadline().filter(|due| due.at <= until) {
        let out = step(machine, due.at, Input::Tick);
        all.extend(
            sent(&out)
                .into_iter()
                .map(|(to, message)| (due.at, to, message)),
        );
    }
    all
}

/// The last events of an observer about a node: the boot it believes live, and whether that is
/// suspected.
type Observed = BTreeMap<(NodeId, NodeId), (u64, bool)>;

#[derive(Clone, Default)]
struct Net {
    now: Time,
    nodes: BTreeMap<NodeId, Membership>,
    events: BTreeMap<(Time, u64), (NodeId, Input)>,
    sequence: u64,
    links: BTreeSet<(NodeId, NodeId)>,
    /// Unordered pairs that cannot reach each other.
    blocked: BTreeSet<(NodeId, NodeId)>,
    /// Messages from the first to the second vanish although the connection stays.
    muted: BTreeSet<(NodeId, NodeId)>,
    /// The machines of crashed nodes refuse connections.
    refuses: bool,
    /// While set, messages are lost, doubled and overtake each other.
    rough: Option<Random>,
    member_events: Vec<(Time, NodeId, MemberEvent)>,
    views: Vec<(Time, NodeId, View)>,
    answers: Vec<(Time, NodeId, Output)>,
    notes: Vec<(NodeId, Notice)>,
    dials: Vec<(Time, NodeId, SocketAddr)>,
    observed: Observed,
    steps: u64,
    messages: u64,
}

fn pair(a: NodeId, b: NodeId) -> (NodeId, NodeId) {
    (a.min(b), a.max(b))
}

impl Net {
    /// `count` nodes that joined through node 1 and had time to meet.
    fn joined(count: u64) -> Net {
        let mut net = Net::default();
        for node in 1..=count {
            net.start(node, 1, if node == 1 { &[] } else { &[1] });
        }
        net.run(Duration::from_secs(10));
        net.assert_all_alive(count);
        net
    }

    fn start(&mut self, node: u64, boot: u64, seeds: &[u64]) {
        self.nodes.insert(NodeId(node), machine(node, boot));
        self.observed
            .retain(|(observer, _), _| *observer != NodeId(node));
        self.step(NodeId(node), Input::Started);
        let seeds = seeds.iter().map(|seed| address(*seed)).collect();
        self.step(NodeId(node), Input::Join { seeds });
    }

    fn crash(&mut self, node: u64) {
        let node = NodeId(node);
        self.nodes.remove(&node);
        self.events.retain(|_, (to, _)| *to != node);
        let broken: Vec<_> = self
            .links
            .iter()
            .filter(|(a, b)| *a == node || *b == node)
            .collect();
        for (a, b) in broken.into_iter().copied().collect::<Vec<_>>() {
            self.break_link(a, b);
        }
    }

    fn break_link(&mut self, a: NodeId, b: NodeId) {
        if self.links.remove(&pair(a, b)) {
            self.post(a, 1, Input::LinkDown { node: b });
            self.post(b, 1, Input::LinkDown { node: a });
        }
    }

    fn block(&mut self, left: &[u64], right: &[u64]) {
        for a in left.iter().copied().map(NodeId) {
            for b in right.iter().copied().map(NodeId) {
                self.blocked.insert(pair(a, b));
                self.break_link(a, b);
            }
        }
    }

    fn run(&mut self, span: Duration) {
        let end = self.now + span;
        loop {
            let event = self.events.keys().next().map(|(at, _)| *at);
            let due = self
                .nodes
                .iter()
                .filter_map(|(id, n)| Some((n.deadline()?.at, *id)))
                .min();
            let at = event.into_iter().chain(due.map(|(at, _)| at)).min();
            let Some(at) = at.filter(|at| *at <= end) else {
                break;
            };
            self.now = self.now.max(at);
            match (event, due) {
                (Some(event), _) if event <= at => {
                    let (_, (node, input)) = self.events.pop_first().unwrap();
                    if self.nodes.contains_key(&node) {
                        self.step(node, input);
                    }
                }
                (_, Some((_, node))) => self.step(node, Input::Tick),
                (_, None) => break,
            }
        }
        self.now = end;
        assert!(
            self.steps < 1000 + 60 * (self.messages + 10),
            "a timer storm"
        );
    }

    fn step(&mut self, node: NodeId, input: Input) {
        self.steps += 1;
        let now = self.now;
        let Some(machine) = self.nodes.get_mut(&node) else {
            return;
        };
        let out = step(machine, now, input);
        let due = machine
            .deadline()
            .is_some_and(|deadline| deadline.at <= now);
        assert!(!due, "{node} leaves work undone at {now}");
        for output in out {
            self.take(node, output);
        }
    }

    fn take(&mut self, node: NodeId, output: Output) {
        match output {
            Output::Send { to, message } => self.send(node, to, message),
            Output::Dial { address: at } => {
                self.dials.push((self.now, node, at));
                let found = self.nodes.keys().copied().find(|id| address(id.0) == at);
                if let Some(other) = found {
                    self.connect(node, other);
                }
            }
            Output::MemberEvent(event) => {
                check(&mut self.observed, node, &event);
                self.member_events.push((self.now, node, event));
            }
            Output::Joined(_) | Output::LeaveDone => self.answers.push((self.now, node, output)),
            Output::View(view) => self.views.push((self.now, node, view)),
            Output::Incompatible { node, incompatible } => {
                panic!("no level was set: {node}, {incompatible}")
            }
            Output::Rejected { by, .. } => panic!("unexpected rejection by {by}"),
            Output::RoundTrip { .. } => {}
            Output::Note(note) => self.notes.push((node, note)),
        }
    }

    fn send(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.messages += 1;
        let fresh = !self.links.contains(&pair(from, to));
        if self.refuses && !self.nodes.contains_key(&to) {
            self.post(from, 2, Input::Refused { node: to });
        }
        if self.connect(from, to) && !self.muted.contains(&(from, to)) {
            let input = Input::Received { from, message };
            let Some(random) = self.rough.as_mut() else {
                self.post(to, if fresh { 2 } else { 1 }, input);
                return;
            };
            let copies = [0, 2, 1, 1, 1, 1, 1, 1][random.index(8)];
            for _ in 0..copies {
                let latencies = self
                    .rough
                    .as_mut()
                    .map_or(2, |random| random.within(2..=150));
                self.post(to, u32::try_from(latencies).unwrap(), input.clone());
            }
        }
    }

    /// True when the two are connected or can be.
    fn connect(&mut self, from: NodeId, to: NodeId) -> bool {
        let blocked = self.blocked.contains(&pair(from, to));
        let (Some(dialer), Some(other)) = (self.nodes.get(&from), self.nodes.get(&to)) else {
            return false;
        };
        if blocked || from == to {
            return false;
        }
        let boots = (dialer.incarnation().boot(), other.incarnation().boot());
        if self.links.insert(pair(from, to)) {
            for (at, peer, boot, dialed) in [(from, to, boots.1, true), (to, from, boots.0, false)]
            {
                let address = address(peer.0);
                let peer = Peer { node: peer, boot };
                let up = Input::LinkUp {
                    peer,
                    address,
                    dialed,
                };
                self.post(at, 1, up);
            }
        }
        true
    }

    fn post(&mut self, to: NodeId, latencies: u32, input: Input) {
        self.sequence += 1;
        let at = self.now + LATENCY * latencies;
        self.events.insert((at, self.sequence), (to, input));
    }

    fn state(&self, observer: u64, node: u64) -> Option<State> {
        let member = self.nodes.get(&NodeId(observer))?.member(NodeId(node))?;
        Some(member.state)
    }

    fn assert_all_alive(&self, count: u64) {
        let all: Vec<NodeId> = (1..=count).map(NodeId).collect();
        for (observer, machine) in &self.nodes {
            let alive = machine.members().filter(|m| m.state == State::Alive);
            let alive: Vec<NodeId> = alive.map(|m| m.node).collect();
            assert_eq!(alive, all, "as {observer} sees it at {}", self.now);
        }
    }

    /// The events of `observer` about `node` since `since`, with their times.
    fn about(&self, observer: u64, node: u64, since: Time) -> Vec<(Time, MemberEvent)> {
        let mine = self.member_events.iter().filter(|(at, who, event)| {
            *at >= since && *who == NodeId(observer) && event.peer().node == NodeId(node)
        });
        mine.map(|(at, _, event)| (*at, event.clone())).collect()
    }
}

/// Member events alternate: nothing but `Joined` about a node that is not live, nothing about
/// another boot than the live one.
fn check(observed: &mut Observed, observer: NodeId, event: &MemberEvent) {
    let peer = event.peer();
    let key = (observer, peer.node);
    let live = observed.get(&key).copied();
    let expected = |suspected| assert_eq!(live, Some((peer.boot, suspected)), "{event:?}");
    match event {
        MemberEvent::Joined(member) => {
            assert_eq!(live, None, "{observer}: {event:?}");
            assert_eq!(member.state, State::Alive);
            observed.insert(key, (peer.boot, false));
        }
        MemberEvent::Suspected { .. } => {
            expected(false);
            observed.insert(key, (peer.boot, true));
        }
        MemberEvent::Refuted { .. } => {
            expected(true);
            observed.insert(key, (peer.boot, false));
        }
        MemberEvent::Died { .. } | MemberEvent::Left { .. } => {
            assert_eq!(
                live.map(|it| it.0),
                Some(peer.boot),
                "{observer}: {event:?}"
            );
            observed.remove(&key);
        }
        MemberEvent::Moved { .. } => assert!(live.is_some(), "{observer}: {event:?}"),
    }
}

#[test]
fn accusation_by_an_incompatible_node_is_refuted() {
    let mut machine = knowing(&[2, 3]);
    step(&mut machine, Time(0), Input::Level(crate::level::Level(2)));
    let (before, mut own) = (machine.incarnation(), update(2, 2, State::Alive));
    own.levels.max = crate::level::Level::FIRST;
    let updates = Vec::from([own, update(1, 1, State::Suspect)]);
    let out = step(&mut machine, Time(0), gossip(2, updates));
    assert!(
        out.iter()
            .any(|it| matches!(it, Output::Incompatible { .. }))
    );
    assert!(machine.incarnation() > before);
}
