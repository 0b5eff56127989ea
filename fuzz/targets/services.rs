//! Transactions and sessions on three nodes, of which node 3 sends arbitrary messages. No message
//! may cause a panic or an overflow, and nodes 1 and 2 must agree on each transaction's outcome.
#![no_main]

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use quorate_core::control::sessions::Placement;
use quorate_core::control::{Command, Envelope, SessionCommand, State, TransactionId};
use quorate_core::id::{ClientId, Epoch, LogIndex, NodeId, Peer, RequestId, Ticket};
use quorate_core::payload::Payload;
use quorate_core::sessions::{self, Holder, Request, SessionId, Sessions};
use quorate_core::time::Time;
use quorate_core::transaction::{self, Transactions, Vote};
use quorate_core::wire::codec;

const NODES: u64 = 3;
const LIAR: NodeId = NodeId(NODES);
/// The number of buckets that the sessions use.
const BUCKETS: u16 = 4;
/// The most messages delivered after one act. The rest stay queued.
const DELIVERED_MAX: usize = 200;

#[derive(Arbitrary, Debug)]
enum Act {
    Begin {
        at: u8,
        participants: u8,
        vote: u8,
    },
    Ask {
        at: u8,
        session: u8,
        holder: u8,
        kind: u8,
        sequence: u64,
    },
    HandOver {
        at: u8,
    },
    Move {
        bucket: u8,
        owner: u8,
        backup: u8,
    },
    Gone {
        node: u8,
    },
    Wait {
        millis: u16,
    },
    /// Node 3 sends these bytes.
    Say {
        to: u8,
        is_about_sessions: bool,
        body: Vec<u8>,
    },
    /// Replaces some bytes of the next message that node 3 sends.
    Alter {
        at: u8,
        removed: u8,
        inserted: Vec<u8>,
    },
}

enum Message {
    Transactions(transaction::Message),
    Sessions(sessions::Message),
}

struct Simulation {
    now: Time,
    nodes: Vec<(Transactions, Sessions)>,
    log: State,
    sent: VecDeque<(NodeId, NodeId, Message)>,
    tickets: u64,
    /// The outcome, at nodes 1 and 2, of each transaction that one of them coordinates.
    ends: BTreeMap<TransactionId, bool>,
    /// The pending `Act::Alter` for the next message of node 3.
    lie: Option<(u8, u8, Vec<u8>)>,
}

fn node(number: u8) -> NodeId {
    NodeId(u64::from(number) % NODES + 1)
}

fn peer(number: u8) -> Peer {
    let (node, boot) = (node(number), 1);
    Peer { node, boot }
}

fn altered<T: serde::Serialize + serde::de::DeserializeOwned>(
    message: T,
    lie: Option<(u8, u8, Vec<u8>)>,
) -> Option<T> {
    let Some((at, removed, inserted)) = lie else {
        return Some(message);
    };
    let mut body = Vec::new();
    codec::encode(&message, &mut body);
    let start = usize::from(at) % (body.len() + 1);
    let end = (start + usize::from(removed)).min(body.len());
    body.splice(start..end, inserted);
    codec::decode(&body).ok()
}

impl Simulation {
    fn new() -> Simulation {
        let machines = |number| (Transactions::new(peer(number)), Sessions::new(peer(number)));
        let mut simulation = Simulation {
            now: Time::ZERO,
            nodes: (0..3).map(machines).collect(),
            log: State::default(),
            sent: VecDeque::new(),
            tickets: 0,
            ends: BTreeMap::new(),
            lie: None,
        };
        simulation.decide(Command::Sessions(SessionCommand::Start));
        for bucket in 0..BUCKETS {
            let owner = bucket.to_le_bytes()[0];
            simulation.place(bucket, owner, owner + 1);
        }
        for number in 0..3 {
            let recovered = transaction::Input::Recovered(Vec::new());
            simulation.transactions(node(number), recovered);
        }
        simulation
    }

    /// Applies a command as the next log entry, and passes the resulting state to all nodes.
    fn decide(&mut self, command: Command) -> Option<quorate_core::control::Outcome> {
        command.check().ok()?;
        let index = self.log.applied().0 + 1;
        let envelope = Envelope {
            client: ClientId(index),
            request: RequestId(1),
            command,
        };
        let applied = self.log.apply(LogIndex(index), &envelope);
        let coordinators: Vec<_> = self.log.transactions().coordinators().collect();
        let placed = self.log.buckets().changed_at(Epoch(index));
        for number in 0..3 {
            let opened = transaction::Input::Coordinators(coordinators.clone());
            self.transactions(node(number), opened);
            self.sessions(node(number), sessions::Input::Placed(placed.clone()));
        }
        Some(applied.outcome)
    }

    fn place(&mut self, bucket: u16, owner: u8, backup: u8) {
        let current = self.log.buckets().get(bucket).map(|it| it.epoch);
        let placement = Placement {
            bucket,
            expected: current.unwrap_or_default(),
            owner: peer(owner),
            backup: Some(peer(backup)).filter(|it| *it != peer(owner)),
            target: None,
        };
        let buckets = vec![placement];
        self.decide(Command::Sessions(SessionCommand::Place { buckets }));
    }

    fn machines(&mut self, at: NodeId) -> &mut (Transactions, Sessions) {
        let index = usize::try_from(at.0 - 1).expect("there are three");
        &mut self.nodes[index]
    }

    fn transactions(&mut self, at: NodeId, input: transaction::Input) {
        let (now, mut out) = (self.now, Vec::new());
        self.machines(at).0.step(now, input, &mut out);
        for output in out {
            match output {
                transaction::Output::Send { to, message } => {
                    let lie = self.lie.take_if(|_| at == LIAR);
                    let message = altered(message, lie).map(Message::Transactions);
                    self.sent.extend(message.map(|it| (at, to, it)));
                }
                transaction::Output::Propose(command) => {
                    let outcome = self.decide(Command::Transactions(command.clone()));
                    self.transactions(at, transaction::Input::Decided { command, outcome });
                }
                transaction::Output::Prepare {
                    transaction,
                    operations,
                } => {
                    let vote = match operations.first().and_then(|it| it.first()) {
                        Some(0) => Vote::No { why: "no".into() },
                        Some(1) => Vote::ReadOnly,
                        Some(_) | None => Vote::Yes,
                    };
                    self.transactions(at, transaction::Input::Prepared { transaction, vote });
                }
                transaction::Output::Finish {
                    transaction,
                    commits,
                } => {
                    let coordinator = self.log.transactions().coordinator(transaction.epoch);
                    if at != LIAR && coordinator.is_some_and(|it| it.node != LIAR) {
                        let first = *self.ends.entry(transaction).or_insert(commits);
                        assert_eq!(first, commits, "{transaction} ends in two ways");
                    }
                    self.transactions(at, transaction::Input::Finished { transaction });
                }
                transaction::Output::Reply { .. } | transaction::Output::Dial(_) => {}
            }
        }
    }

    fn sessions(&mut self, at: NodeId, input: sessions::Input) {
        let (now, mut out) = (self.now, Vec::new());
        self.machines(at).1.step(now, input, &mut out);
        for output in out {
            match output {
                sessions::Output::Send { to, message } => {
                    let lie = self.lie.take_if(|_| at == LIAR);
                    let message = altered(message, lie).map(Message::Sessions);
                    self.sent.extend(message.map(|it| (at, to, it)));
                }
                sessions::Output::Propose(command) => {
                    self.decide(Command::Sessions(command));
                }
                sessions::Output::Reply { .. } => {}
            }
        }
    }

    fn deliver(&mut self) {
        for _ in 0..DELIVERED_MAX {
            let Some((from, to, message)) = self.sent.pop_front() else {
                return;
            };
            // Drop messages to nodes that do not exist.
            if !(1..=NODES).contains(&to.0) {
                continue;
            }
            match message {
                Message::Transactions(message) => {
                    self.transactions(to, transaction::Input::Received { from, message });
                }
                Message::Sessions(message) => {
                    self.sessions(to, sessions::Input::Received { from, message });
                }
            }
        }
    }

    fn wait(&mut self, time: Duration) {
        let end = self.now + time;
        for _ in 0..DELIVERED_MAX {
            let deadlines = self.nodes.iter().flat_map(|(transactions, sessions)| {
                [transactions.deadline(), sessions.deadline()]
            });
            let next = deadlines.flatten().map(|it| it.at).min();
            let Some(next) = next.filter(|at| *at <= end) else {
                break;
            };
            self.now = self.now.max(next);
            for number in 0..3 {
                self.transactions(node(number), transaction::Input::Tick);
                self.sessions(node(number), sessions::Input::Tick);
            }
            self.deliver();
        }
        self.now = end;
    }

    fn act(&mut self, act: Act) {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        match act {
            Act::Begin {
                at,
                participants,
                vote,
            } => {
                let takes_part = |number: &u8| participants >> number & 1 == 1;
                let operation = || vec![Payload::copy_from(&[vote])];
                let operations = (0..3).filter(takes_part).map(|it| (peer(it), operation()));
                let operations = operations.collect();
                self.transactions(node(at), transaction::Input::Begin { ticket, operations });
            }
            Act::Ask {
                at,
                session,
                holder,
                kind,
                sequence,
            } => {
                let bucket = u128::from(session) % u128::from(BUCKETS);
                let session = SessionId(bucket << 118 | u128::from(session));
                let number = holder.into();
                let (peer, reply) = (peer(at), Payload::copy_from(&[holder]));
                let request = match kind % 4 {
                    0 => Request::Open,
                    1 => Request::Resume,
                    2 => Request::Save {
                        sequence,
                        state: reply.clone(),
                        reply,
                        may_lag: kind > 127,
                    },
                    _ => Request::End,
                };
                let ask = sessions::Ask {
                    session,
                    holder: Holder { peer, number },
                    request,
                };
                self.sessions(node(at), sessions::Input::Ask { ticket, ask });
            }
            Act::HandOver { at } => self.sessions(node(at), sessions::Input::HandOver),
            Act::Move {
                bucket,
                owner,
                backup,
            } => self.place(u16::from(bucket) % BUCKETS, owner, backup),
            Act::Gone { node: gone } => {
                for number in (0..3).filter(|number| node(*number) != node(gone)) {
                    self.transactions(node(number), transaction::Input::Gone(peer(gone)));
                }
            }
            Act::Wait { millis } => self.wait(Duration::from_millis(millis.into())),
            Act::Say {
                to,
                is_about_sessions,
                body,
            } => {
                let message = match is_about_sessions {
                    true => codec::decode(&body).map(Message::Sessions),
                    false => codec::decode(&body).map(Message::Transactions),
                };
                self.sent
                    .extend(message.ok().map(|it| (LIAR, node(to), it)));
            }
            Act::Alter {
                at,
                removed,
                inserted,
            } => self.lie = Some((at, removed, inserted)),
        }
        self.deliver();
    }
}

fuzz_target!(|acts: Vec<Act>| {
    let mut simulation = Simulation::new();
    for act in acts {
        simulation.act(act);
    }
    simulation.wait(Duration::from_secs(10));
});
