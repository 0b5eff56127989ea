//! Our Raft machine. Writes are durable immediately, so promises are sent without waiting.

use std::collections::{BTreeSet, VecDeque};

use quorate_core::id::{LogIndex, NodeId};
use quorate_core::payload::Payload;
use quorate_core::raft::{Config, Input, Message, Output, Raft, Recovered, Role};
use quorate_core::seed::{Seed, Stream};
use quorate_core::time::Time;

use super::machine::{IN_FLIGHT, MESSAGE_BYTES, Machine, Node, Outbox, Setup};

pub struct Ours {
    me: NodeId,
    raft: Raft,
    out: Vec<Output>,
    applied: LogIndex,
    outbox: Outbox<Message>,
    /// Messages that the node sent to itself and has not processed yet.
    to_self: VecDeque<Message>,
    /// The proposals since the last flush, and their time.
    proposed: (Time, Vec<Payload>),
}

fn node_id(node: Node) -> NodeId {
    NodeId(node as u64 + 1)
}

fn node_index(node: NodeId) -> Node {
    usize::try_from(node.0).expect("a small number") - 1
}

fn config(setup: &Setup) -> Config {
    let (election_timeout_min, election_timeout_max) = setup.timeout;
    Config {
        heartbeat_interval: setup.heartbeat,
        learner_heartbeat_divisor: 5,
        election_timeout_min,
        election_timeout_max,
        entries_per_append_max: 4096,
        bytes_per_append_max: MESSAGE_BYTES,
        appends_in_flight_max: IN_FLIGHT,
        uncommitted_max: 1 << 20,
        uncommitted_bytes_max: 1 << 30,
        snapshot_bytes: 1 << 30,
        ..Config::LAN
    }
}

impl Ours {
    fn step(&mut self, now: Time, input: Input) {
        self.raft.step(now, input, &BTreeSet::new(), &mut self.out);
        self.handle_outputs();
        while let Some(message) = self.to_self.pop_front() {
            let from = self.me;
            let input = Input::Received { from, message };
            self.raft.step(now, input, &BTreeSet::new(), &mut self.out);
            self.handle_outputs();
        }
    }

    fn handle_outputs(&mut self) {
        for output in self.out.drain(..) {
            match output {
                Output::Send { to, message } | Output::Promise { to, message } => {
                    match to == self.me {
                        true => self.to_self.push_back(message),
                        false => self.outbox.push((node_index(to), message)),
                    }
                }
                Output::Persist(record) => drop(std::hint::black_box(record)),
                Output::Committed { up_to } => {
                    while self.applied < up_to {
                        self.applied = self.applied.next();
                        std::hint::black_box(self.raft.entry(self.applied));
                    }
                }
                // The benchmarks do not read, change voters or transfer leadership.
                Output::Rejected { .. }
                | Output::Readable { .. }
                | Output::ReadRefused { .. }
                | Output::ChangeRefused { .. }
                | Output::Voters(_)
                | Output::LeavingChanged
                | Output::DemotionNeeded { .. }
                | Output::SnapshotDue { .. }
                | Output::Assembled(_)
                | Output::Transferred(_)
                | Output::Changed(_)
                | Output::Note(_) => {}
            }
        }
    }
}

impl Machine for Ours {
    type Message = Message;

    const NAME: &'static str = "quorate";

    fn new(node: Node, setup: &Setup) -> Ours {
        let me = node_id(node);
        let random = Seed::from_number(setup.seed)
            .part(me.0)
            .stream(Stream::Raft);
        let voters = (0..setup.nodes).map(node_id).collect();
        let past = Recovered::default();
        let mut ours = Ours {
            me,
            raft: Raft::recover(config(setup), me, voters, past, random, Time::ZERO),
            out: Vec::new(),
            applied: LogIndex(0),
            outbox: Vec::new(),
            to_self: VecDeque::new(),
            proposed: (Time::ZERO, Vec::new()),
        };
        for node in (0..setup.nodes).map(node_id) {
            ours.step(Time::ZERO, Input::PeerUp { node });
        }
        ours
    }

    fn due(&self) -> Option<Time> {
        self.raft.deadline().map(|due| due.at)
    }

    fn tick(&mut self, now: Time) {
        self.step(now, Input::Tick);
    }

    fn receive(&mut self, now: Time, from: Node, message: Message) {
        let from = node_id(from);
        self.step(now, Input::Received { from, message });
    }

    fn peer_down(&mut self, now: Time, peer: Node) {
        let (node, dead) = (node_id(peer), false);
        self.step(now, Input::PeerDown { node, dead });
    }

    fn propose(&mut self, now: Time, data: &[u8]) {
        self.proposed.0 = now;
        self.proposed.1.push(Payload::copy_from(data));
    }

    /// Proposes everything since the last flush as one batch, as a full node does.
    fn flush(&mut self, outbox: &mut Outbox<Message>) {
        let (now, proposed) = &mut self.proposed;
        if !proposed.is_empty() {
            let (now, data) = (*now, std::mem::take(proposed));
            self.step(now, Input::Propose { data });
        }
        outbox.append(&mut self.outbox);
    }

    fn is_leader(&self) -> bool {
        self.raft.soft_state().role == Role::Leader
    }

    fn term(&self) -> u64 {
        self.raft.soft_state().term.0
    }

    fn commit(&self) -> u64 {
        self.raft.commit().0
    }
}
