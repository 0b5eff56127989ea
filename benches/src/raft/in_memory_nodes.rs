//! Our full nodes without a network or a disk. Messages are delivered immediately and in order, and
//! a write becomes durable once its node has emptied its inbox.
//!
//! A proposal is a write to a register, which is forwarded, numbered, applied at every node and
//! answered. The configuration is the preset.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::control;
use quorate_core::durable::Durable;
use quorate_core::id::{ClusterId, Epoch, LinkId, Lsn, NodeId, Peer, RoleName, Ticket};
use quorate_core::node::{Action, Answer, Arrival, Command, Config, Event, Node};
use quorate_core::payload::Payload;
use quorate_core::placement::{Placement, RoleSpec};
use quorate_core::seed::Seed;
use quorate_core::time::Time;

/// The nodes and their undelivered messages. A link's id is the index of the node it leads to.
pub struct InMemoryNodes {
    nodes: Vec<Node>,
    inboxes: Vec<Vec<Event>>,
    written: Vec<Option<Lsn>>,
    actions: Vec<Action>,
    leader: usize,
    epoch: Epoch,
    now: Time,
    tickets: u64,
    answered: u64,
    /// The number of messages delivered so far.
    pub messages: u64,
}

fn address(node: usize) -> SocketAddr {
    let port = u16::try_from(node).expect("a small number");
    SocketAddr::from(([127, 0, 0, 1], 7000 + port))
}

fn primary() -> RoleName {
    RoleName::new("primary").expect("a name")
}

fn start(node: usize, nodes: usize) -> Node {
    let cluster = ClusterId::new("bench").expect("a name");
    let mut config = Config::lan(cluster, NodeId(node as u64 + 1), address(node));
    config.voters = (1..=nodes as u64).map(NodeId).collect();
    config.roles = vec![RoleSpec::new(primary(), Placement::Leader)];
    let config = config.validate().expect("a valid configuration");
    let seed = Seed::from_number(1).part(node as u64);
    Node::recover(config, Durable::default(), Lsn(0), &seed, Time::ZERO)
}

impl InMemoryNodes {
    /// A cluster whose leader holds a role.
    pub fn with_leader(nodes: usize) -> InMemoryNodes {
        let mut cluster = InMemoryNodes {
            nodes: (0..nodes).map(|node| start(node, nodes)).collect(),
            inboxes: (0..nodes).map(|_| Vec::new()).collect(),
            written: vec![None; nodes],
            actions: Vec::new(),
            leader: 0,
            epoch: Epoch(0),
            now: Time::ZERO,
            tickets: 0,
            answered: 0,
            messages: 0,
        };
        cluster.tick();
        let pairs = (0..nodes).flat_map(|to| (0..to).map(move |from| (from, to)));
        for (from, to) in pairs {
            cluster.connect(from, to, true);
            cluster.connect(to, from, false);
        }
        while !cluster.has_leader() {
            cluster.now = cluster.now + Duration::from_millis(1);
            cluster.tick();
        }
        cluster.messages = 0;
        cluster
    }

    fn connect(&mut self, at: usize, other: usize, dialed: bool) {
        let up = Event::LinkUp(Arrival {
            link: LinkId(other as u64),
            peer: self.nodes[other].view().me(),
            process: 1,
            address: address(other),
            dialed,
            relay: None,
        });
        self.step(at, up);
    }

    /// Whether all nodes have applied the grant of the role to a leader.
    fn has_leader(&mut self) -> bool {
        let granted = |node: &Node| -> Option<(Peer, Epoch)> {
            let role = node.view().control().state().role(&primary())?;
            Some((role.holder?, role.epoch))
        };
        let known: Option<Vec<_>> = self.nodes.iter().map(granted).collect();
        let Some(known) = known else { return false };
        let (holder, epoch) = known[0];
        let leader = self
            .nodes
            .iter()
            .position(|node| node.view().me() == holder);
        (self.leader, self.epoch) = (leader.expect("one of them"), epoch);
        known.iter().all(|other| *other == (holder, epoch))
    }

    /// Makes `count` proposals, `batch` at a time, and delivers all messages after each batch.
    pub fn propose(&mut self, count: u64, batch: usize, data: &[u8]) {
        let goal = self.answered + count;
        let (mut left, role) = (count, primary());
        while left > 0 {
            let now = left.min(batch as u64);
            left -= now;
            for _ in 0..now {
                self.tickets += 1;
                let ticket = Ticket(self.tickets);
                let command = control::Command::Write {
                    role: role.clone(),
                    epoch: self.epoch,
                    key: "key".into(),
                    value: Payload::copy_from(data),
                };
                let command = Command::Propose {
                    request: None,
                    command,
                };
                self.step(self.leader, Event::Command { ticket, command });
            }
            self.settle();
        }
        assert_eq!(self.answered, goal, "all are applied and answered");
    }

    fn tick(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.step(node, Event::Tick));
        self.settle();
    }

    fn settle(&mut self) {
        let mut has_progressed = true;
        while has_progressed {
            has_progressed = false;
            for node in 0..self.nodes.len() {
                for event in std::mem::take(&mut self.inboxes[node]) {
                    has_progressed = true;
                    self.step(node, event);
                }
                let due = self.nodes[node].deadline();
                if due.is_some_and(|due| due.at <= self.now) {
                    has_progressed = true;
                    self.step(node, Event::Tick);
                }
                while let Some(lsn) = self.written[node].take() {
                    has_progressed = true;
                    self.step(node, Event::Persisted(lsn));
                }
            }
        }
    }

    fn step(&mut self, node: usize, event: Event) {
        let mut actions = std::mem::take(&mut self.actions);
        self.nodes[node].step(self.now, event, &mut actions);
        for action in actions.drain(..) {
            self.perform(node, action);
        }
        self.actions = actions;
    }

    fn perform(&mut self, node: usize, action: Action) {
        match action {
            Action::Send { link, message, .. } => {
                self.messages += 1;
                let to = usize::try_from(link.0).expect("a small number");
                let link = LinkId(node as u64);
                self.inboxes[to].push(Event::Received { link, message });
            }
            Action::Persist { lsn, record } => {
                drop(std::hint::black_box(record));
                self.written[node] = Some(lsn);
            }
            Action::Reply { answer, .. } => match answer {
                Ok(Answer::Applied { outcome, .. }) => {
                    outcome.expect("written");
                    self.answered += 1;
                }
                other => unreachable!("{other:?}"),
            },
            Action::Dial { address, .. } => {
                let failed = Event::DialFailed {
                    address,
                    is_refused: false,
                };
                self.inboxes[node].push(failed);
            }
            // This cluster has no relays.
            Action::DialThrough { .. } => {}
            Action::Hangup { link } => unreachable!("{link:?} is the only one"),
            Action::Halt(incompatible) => unreachable!("{incompatible}"),
            Action::Machines(work) => unreachable!("{work:?} of no machine"),
            Action::Admit { .. } | Action::PublishRoutes(_) | Action::Notify(_) => {}
        }
    }
}
