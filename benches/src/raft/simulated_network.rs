//! The simulated network of all contenders: a random latency for each message, in-order delivery
//! on each link as with TCP, links that can be cut in one direction, and crashes.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::seed::{Random, Seed, Stream};
use quorate_core::time::Time;

use super::machine::{Machine, Node, Outbox, Setup};

/// The minimum and maximum one-way latency.
pub type Latency = (Duration, Duration);

enum Packet<M> {
    Message {
        from: Node,
        message: M,
    },
    /// A connection broke.
    Down {
        peer: Node,
    },
}

/// Packets with their recipients, ordered by arrival time and sequence number.
type InFlight<M> = BTreeMap<(Time, u64), (Node, Packet<M>)>;

/// Machines on a network.
pub struct SimulatedNetwork<M: Machine> {
    nodes: Vec<Option<M>>,
    in_flight: InFlight<M::Message>,
    sequence: u64,
    latency: Latency,
    /// Per sender and receiver: when the last message arrives, and whether the link is cut.
    links: Vec<Vec<(Time, bool)>>,
    random: Random,
    outbox: Outbox<M::Message>,
    /// The simulated time.
    pub now: Time,
    /// The node that sent at least as many messages as it has peers in the last step, if any.
    pub last_broadcaster: Option<Node>,
}

impl<M: Machine> SimulatedNetwork<M> {
    /// Starts all nodes at time zero.
    pub fn new(setup: &Setup, latency: Latency) -> SimulatedNetwork<M> {
        let nodes = (0..setup.nodes).map(|node| Some(M::new(node, setup)));
        SimulatedNetwork {
            nodes: nodes.collect(),
            in_flight: BTreeMap::new(),
            sequence: 0,
            latency,
            links: vec![vec![(Time::ZERO, false); setup.nodes]; setup.nodes],
            random: Seed::from_number(setup.seed).stream(Stream::Plan),
            outbox: Vec::new(),
            now: Time::ZERO,
            last_broadcaster: None,
        }
    }

    /// The nodes that have not crashed.
    pub fn alive(&self) -> impl Iterator<Item = (Node, &M)> {
        let nodes = self.nodes.iter().enumerate();
        nodes.filter_map(|(node, machine)| Some((node, machine.as_ref()?)))
    }

    /// The leader with the highest term, and that term.
    pub fn leader(&self) -> Option<(Node, u64)> {
        let leaders = self.alive().filter(|(_, machine)| machine.is_leader());
        let terms = leaders.map(|(node, machine)| (node, machine.term()));
        terms.max_by_key(|(_, term)| *term)
    }

    /// The highest term.
    pub fn term(&self) -> u64 {
        self.alive().map(|(_, it)| it.term()).max().unwrap_or(0)
    }

    /// The highest commit index.
    pub fn commit(&self) -> u64 {
        self.alive().map(|(_, it)| it.commit()).max().unwrap_or(0)
    }

    /// Drops everything that `from` sends to `to` from now on.
    pub fn cut(&mut self, from: Node, to: Node) {
        self.links[from][to].1 = true;
    }

    /// Undoes `cut`.
    pub fn heal(&mut self, from: Node, to: Node) {
        self.links[from][to].1 = false;
    }

    /// Crashes a node. What it already sent still arrives. With `closes_connections`, each survivor
    /// sees its connection close after the usual latency.
    pub fn crash(&mut self, node: Node, closes_connections: bool) {
        self.nodes[node] = None;
        if closes_connections {
            let survivors: Vec<Node> = self.alive().map(|(node, _)| node).collect();
            for to in survivors {
                self.enqueue(node, to, Packet::Down { peer: node });
            }
        }
    }

    /// Every node that believes it leads gets a command.
    pub fn propose(&mut self, data: &[u8]) {
        for node in 0..self.nodes.len() {
            if let Some(machine) = self.nodes[node].as_mut().filter(|it| it.is_leader()) {
                machine.propose(self.now, data);
                self.send(node);
            }
        }
    }

    /// Runs until `is_reached` holds, or until `end`. Returns whether it holds.
    pub fn run(&mut self, end: Time, is_reached: impl Fn(&SimulatedNetwork<M>) -> bool) -> bool {
        while !is_reached(self) {
            let due = self
                .alive()
                .filter_map(|(node, it)| Some((it.due()?, node)));
            let tick = due.min().filter(|(at, _)| *at <= end);
            let packet = self.in_flight.first_key_value();
            let packet = packet.map(|((at, _), _)| *at).filter(|at| *at <= end);
            match (packet, tick) {
                (Some(at), Some((due, node))) if due < at => self.tick(due, node),
                (Some(_), _) => self.deliver(),
                (None, Some((due, node))) => self.tick(due, node),
                (None, None) => {
                    self.now = self.now.max(end);
                    return false;
                }
            }
        }
        true
    }

    fn tick(&mut self, due: Time, node: Node) {
        self.now = self.now.max(due);
        if let Some(machine) = &mut self.nodes[node] {
            machine.tick(self.now);
        }
        self.send(node);
    }

    fn deliver(&mut self) {
        let Some(((at, _), (to, packet))) = self.in_flight.pop_first() else {
            return;
        };
        self.now = self.now.max(at);
        let Some(machine) = &mut self.nodes[to] else {
            return;
        };
        match packet {
            Packet::Message { from, message } => machine.receive(self.now, from, message),
            Packet::Down { peer } => machine.peer_down(self.now, peer),
        }
        self.send(to);
    }

    fn send(&mut self, from: Node) {
        let mut outbox = std::mem::take(&mut self.outbox);
        if let Some(machine) = &mut self.nodes[from] {
            machine.flush(&mut outbox);
        }
        self.last_broadcaster = (outbox.len() + 1 >= self.nodes.len()).then_some(from);
        for (to, message) in outbox.drain(..) {
            self.enqueue(from, to, Packet::Message { from, message });
        }
        self.outbox = outbox;
    }

    fn enqueue(&mut self, from: Node, to: Node, packet: Packet<M::Message>) {
        let (low, high) = self.latency;
        let drawn = self.now + self.random.span(low, high);
        let (last, is_cut) = &mut self.links[from][to];
        if *is_cut {
            return;
        }
        *last = drawn.max(*last);
        self.sequence += 1;
        self.in_flight.insert((*last, self.sequence), (to, packet));
    }
}
