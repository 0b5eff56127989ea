//! Builds the view model of a page from a record.
//!
//! The boots of the record are replayed, so that every state can be looked at. A message is
//! matched to its sending as the record did it: by its cause and its content.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::control::{Command as Controlled, Effect, Refused};
use quorate_core::id::{NodeId, Ticket};
use quorate_core::node::{Action, Answer, Command, Event as Given, Refusal};
use quorate_core::raft::{self, AppendOutcome, Role};
use quorate_core::recording::Tail;
use quorate_core::wire::Message;
use quorate_core::{gossip, membership};

use super::view_model::{Cut, Event, Fate, Lane, Sent, State, Up, ViewModel};
use crate::formatting;
use crate::record::{
    MachineCondition, Record, ReplayedNode, ReplayedNodes, TraceEvent, Turn, What,
};
use crate::trace::digest;

/// This many messages are kept at most; the page keeps fewer.
const MESSAGES_MAX: usize = 400_000;
/// This many events.
const EVENTS_MAX: usize = 60_000;

/// What a page of a record shows.
#[must_use]
pub fn stage(record: &Record) -> ViewModel {
    let mut staging = ModelBuilder::new(record);
    let mut boots = ReplayedNodes::new(record);
    let mut turns = record.turns.iter().peekable();
    while let Some((number, this)) = boots.advance() {
        while let Some(turn) = turns.next_if(|turn| turn.before <= number) {
            staging.turn(turn, &boots);
        }
        staging.happened(number, this, &boots);
    }
    turns.for_each(|turn| staging.turn(turn, &boots));
    staging.finish(record)
}

#[derive(Default)]
struct ModelBuilder {
    view_model: ViewModel,
    lane_of: BTreeMap<NodeId, usize>,
    /// Messages that have not been delivered: by the trace event that sent them, to whom, and their
    /// content.
    under_way: BTreeMap<(usize, NodeId, u64), VecDeque<usize>>,
    /// What lies on the machines.
    spells: BTreeSet<(NodeId, MachineCondition)>,
    /// Writes that wait for an answer, in words.
    asked: BTreeMap<(NodeId, Ticket), String>,
}

impl ModelBuilder {
    fn new(record: &Record) -> ModelBuilder {
        let nodes = record.nodes();
        let lane_of: BTreeMap<_, _> = nodes.iter().copied().zip(0..).collect();
        let lane = |node| lane_of.get(&node).map_or(0, |index| number(*index));
        let cuts = record.links.iter().map(|network_link| Cut {
            at: network_link.at_ns / 1_000,
            from: lane(network_link.from),
            to: lane(network_link.to),
            is_cut: network_link.is_cut,
        });
        let view_model = ViewModel {
            lanes: vec![Lane::default(); nodes.len()],
            nodes,
            cuts: cuts.collect(),
            end: record.end_ns / 1_000,
            ..ViewModel::default()
        };
        ModelBuilder {
            view_model,
            lane_of,
            ..ModelBuilder::default()
        }
    }

    fn happened(&mut self, at: usize, this: &TraceEvent, boots: &ReplayedNodes<'_>) {
        let Some((node, lane)) = this
            .node
            .and_then(|node| Some((node, *self.lane_of.get(&node)?)))
        else {
            return self.of_the_world(this);
        };
        match &this.what {
            What::Step { event, actions, .. } => {
                self.heard(this, event);
                for action in actions {
                    self.acted(at, this, (node, lane), action);
                }
                self.asks(node, event);
            }
            What::Started { start, .. } => {
                self.view_model.voters.extend(start.config.voters.iter());
                self.event(this, number(lane), "start", formatting::trace_event(this));
            }
            What::Crashed { .. } => {
                self.event(this, number(lane), "crash", formatting::trace_event(this));
            }
            What::Stopped(_) => {
                self.event(this, number(lane), "stop", formatting::trace_event(this))
            }
            What::Ended(tail) => {
                let kind = match tail {
                    Tail::Cut { .. } => "crash",
                    Tail::Ended(_) => "stop",
                };
                self.event(this, number(lane), kind, formatting::trace_event(this));
            }
            What::WentOn => self.event(this, number(lane), "resume", formatting::trace_event(this)),
            What::Struck { .. } | What::Healed | What::Violated(_) => {}
        }
        self.check(this.at_ns, node, boots);
    }

    fn of_the_world(&mut self, this: &TraceEvent) {
        // A violation stands in the caption.
        if let What::Struck {
            scheduled, hits, ..
        } = &this.what
        {
            let kind = match scheduled.fault.mends() {
                true => "heal",
                false => "fault",
            };
            self.event(this, 0, kind, formatting::fault(scheduled, hits));
        } else if let What::Healed = this.what {
            self.event(this, 0, "heal", formatting::trace_event(this));
        }
    }

    fn acted(&mut self, at: usize, this: &TraceEvent, who: (NodeId, usize), action: &Action) {
        let (node, lane) = who;
        if let Action::Send { to, message, .. } = action {
            self.sent(at, this, lane, *to, message);
        } else if let Action::Notify(notice) = action {
            let text = formatting::notice(notice, None).to_string();
            self.event(this, number(lane), notice.name(), text);
        } else if let Action::Reply { ticket, answer } = action {
            self.answered(this, node, *ticket, answer);
        }
    }

    fn sent(&mut self, at: usize, this: &TraceEvent, lane: usize, to: NodeId, message: &Message) {
        let Some(lane_to) = self.lane_of.get(&to) else {
            self.view_model.messages_uncounted += 1;
            return;
        };
        if self.view_model.messages.len() >= MESSAGES_MAX {
            self.view_model.messages_uncounted += 1;
            return;
        }
        let open = self.under_way.entry((at, to, digest(message))).or_default();
        open.push_back(self.view_model.messages.len());
        let (name, text) = formatting::name_and_text(message);
        self.view_model.messages.push(Sent {
            at: this.at_ns / 1_000,
            from: number(lane),
            to: number(*lane_to),
            kind: (name, family(message)),
            is_folded: is_routine(message),
            text,
            fate: Fate::Lost,
        });
    }

    fn heard(&mut self, this: &TraceEvent, event: &Given) {
        let (Given::Received { message, .. }, Some(cause), Some(node)) =
            (event, this.cause, this.node)
        else {
            return;
        };
        let open = self.under_way.get_mut(&(cause, node, digest(message)));
        let index = open.and_then(VecDeque::pop_front);
        if let Some(sent) = index.and_then(|index| self.view_model.messages.get_mut(index)) {
            sent.fate = Fate::Took((this.at_ns / 1_000).saturating_sub(sent.at));
        }
    }

    fn asks(&mut self, node: NodeId, event: &Given) {
        let Given::Command { ticket, command } = event else {
            return;
        };
        if let Command::Propose { request, command } = command
            && matches!(command, Controlled::Write { .. })
        {
            let name = request.map_or("a write".to_string(), |(client, request)| {
                format!("{client} {request}")
            });
            self.asked.insert((node, *ticket), name);
        }
    }

    fn answered(
        &mut self,
        this: &TraceEvent,
        node: NodeId,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) {
        let (Some(name), Ok(Answer::Applied { index, outcome })) =
            (self.asked.remove(&(node, ticket)), answer)
        else {
            return;
        };
        let (kind, became) = match outcome {
            Ok(Effect::Written { .. }) => ("acked", format!("written at {index}")),
            Err(Refused::StaleEpoch { .. }) => ("stale", "refused: its epoch is stale".into()),
            Ok(_) | Err(_) => return,
        };
        self.event(this, 0, kind, format!("{name} {became}, says {node}"));
    }

    fn turn(&mut self, turn: &Turn, boots: &ReplayedNodes<'_>) {
        let Some(lane) = self.lane_of.get(&turn.node).copied() else {
            return;
        };
        match turn.begins {
            true => self.spells.insert((turn.node, turn.machine_condition)),
            false => self.spells.remove(&(turn.node, turn.machine_condition)),
        };
        if turn.machine_condition == MachineCondition::Pause
            && turn.begins
            && self.view_model.events.len() < EVENTS_MAX
        {
            self.view_model.events.push(Event {
                at: turn.at_ns / 1_000,
                lane: number(lane),
                kind: "pause",
                text: "process stands still".to_string(),
            });
        }
        self.check(turn.at_ns, turn.node, boots);
    }

    /// Keeps what changed of a node.
    fn check(&mut self, at_ns: u64, node: NodeId, boots: &ReplayedNodes<'_>) {
        let Some(lane) = self.lane_of.get(&node).copied() else {
            return;
        };
        let lane = &mut self.view_model.lanes[lane];
        let base = State {
            boot: lane.state.boot,
            paused: self.spells.contains(&(node, MachineCondition::Pause)),
            is_disk_slow: self.spells.contains(&(node, MachineCondition::SlowDisk)),
            ..State::default()
        };
        let state = boots
            .get(node)
            .map_or(base.clone(), |boot| state(base, boot));
        if state != lane.state || lane.changes.is_empty() {
            let changes = state.changes_since(&lane.state);
            lane.changes.push((at_ns / 1_000, changes));
            lane.state = state;
        }
    }

    fn event(&mut self, this: &TraceEvent, lane: u64, kind: &'static str, text: String) {
        if self.view_model.events.len() < EVENTS_MAX {
            let at = this.at_ns / 1_000;
            self.view_model.events.push(Event {
                at,
                lane,
                kind,
                text,
            });
        }
    }

    fn finish(mut self, record: &Record) -> ViewModel {
        for key in record.under_way() {
            let open = self.under_way.get_mut(&key).and_then(VecDeque::pop_front);
            if let Some(sent) = open.and_then(|index| self.view_model.messages.get_mut(index)) {
                sent.fate = Fate::UnderWay;
            }
        }
        self.view_model
    }
}

fn number(lane: usize) -> u64 {
    lane as u64 + 1
}

fn state(mut state: State, boot: &ReplayedNode) -> State {
    let view = boot.node.view();
    let (raft, soft_state) = (view.raft(), view.raft().soft_state());
    state.boot = boot.number;
    state.up = if view.is_started() {
        Up::Running
    } else {
        Up::Starting
    };
    state.term = soft_state.term.0;
    state.role = role(soft_state.role);
    state.leader = soft_state.leader.map(|leader| leader.0);
    state.has_quorum = soft_state.role == Role::Leader && raft.has_quorum(boot.now);
    state.commit = raft.commit().0;
    state.last = raft.last_index().0;
    state.incarnation = view.membership().incarnation().to_string();
    let members = view.membership().members();
    state.members = members
        .map(|member| (member.node.0, belief(member.state)))
        .collect();
    let roles = view.control().state().roles().iter();
    state.roles = roles
        .map(|(name, role)| {
            let holder = role.holder.map(|peer| peer.to_string());
            (name.to_string(), (holder, role.epoch.0))
        })
        .collect();
    let known = view.membership().members().map(|member| member.node);
    let linked = known.filter(|node| view.link(*node).is_some());
    state.links = linked.map(|node| node.0).collect();
    state
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::PreCandidate => "pre-candidate",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
    }
}

fn belief(state: membership::State) -> char {
    match state {
        membership::State::Alive => 'a',
        membership::State::Suspect => 's',
        membership::State::Dead => 'd',
        membership::State::Left => 'l',
    }
}

/// The family of a message, which decides its colour.
fn family(message: &Message) -> &'static str {
    use raft::Message as M;
    match message {
        Message::Membership(_) => "membership",
        Message::Raft(M::Append(_) | M::AppendReply(_)) => "replication",
        Message::Raft(M::InstallSnapshot(_) | M::SnapshotReply(_)) => "replication",
        Message::Raft(M::ReadIndex(_) | M::ReadIndexReply(_)) => "replication",
        Message::Raft(_) => "election",
        Message::Control(_) => "control",
        Message::Gossip(_) => "gossip",
    }
}

/// Whether a message is a heartbeat, a probe or an answer without news, which the page folds away.
fn is_routine(message: &Message) -> bool {
    use membership::Message as M;
    match message {
        Message::Membership(M::Ping(_) | M::Ack(_) | M::Gossip(_)) => true,
        Message::Gossip(gossip::Message::Digest(_)) => true,
        Message::Raft(raft::Message::Append(m)) => m.entries.is_empty(),
        Message::Raft(raft::Message::AppendReply(m)) => {
            matches!(m.outcome, AppendOutcome::Matched { .. })
        }
        Message::Raft(raft::Message::InstallSnapshot(m)) => m.part.bytes.is_empty(),
        Message::Membership(_) | Message::Raft(_) | Message::Control(_) | Message::Gossip(_) => {
            false
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::{ClusterId, LinkId, LogIndex, Lsn, Peer, Term};
    use quorate_core::membership::{Message as M, Nack};
    use quorate_core::node::Config;
    use quorate_core::recording::Start;
    use quorate_core::seed::Seed;
    use quorate_core::time::Time;
    use quorate_core::transport::Priority;

    use crate::record::{NetworkLink, Step};

    fn nack(probe: u64) -> Message {
        Message::Membership(M::Nack(Nack { probe }))
    }

    /// Two nodes with two connections: link 0 is connection 0, link 1 is connection 1.
    fn pair() -> Record {
        let mut record = Record::new(None);
        for node in [1, 2].map(NodeId) {
            let cluster = ClusterId::new("test").expect("a name");
            let config = Config::lan(cluster, node, ([10, 0, 0, 1], 1).into());
            let start = Box::new(Start {
                config: config.validate().expect("valid"),
                durable: Default::default(),
                last: Lsn(0),
                seed: Seed::from_number(node.0),
                now: Time::ZERO,
            });
            record.noted(0, Some(node), What::Started { boot: 1, start });
            let (peer, address) = (NodeId(3 - node.0), ([10, 0, 0, 1], 1).into());
            for link in [0, 1].map(LinkId) {
                let peer = Peer {
                    node: peer,
                    boot: 1,
                };
                let up = Given::LinkUp {
                    link,
                    peer,
                    process: 1,
                    address,
                    dialed: node == NodeId(1),
                    relay: None,
                };
                step(&mut record, 0, node.0, up, &[]);
            }
        }
        record
    }

    fn step(record: &mut Record, at_us: u64, node: u64, event: Given, sends: &[(u64, Message)]) {
        let end = usize::from(node == 2);
        let actions: Vec<Action> = sends
            .iter()
            .map(|(link, message)| Action::Send {
                link: LinkId(*link),
                to: NodeId(3 - node),
                priority: Priority::Normal,
                message: message.clone(),
            })
            .collect();
        record.stepped(Step {
            at_ns: at_us * 1_000,
            node: NodeId(node),
            now: Time(at_us * 1_000),
            event,
            due: None,
            actions: &actions,
            ends: &|link| Some((link.0 as usize, end)),
        });
    }

    #[test]
    fn a_heartbeat_is_folded_and_new_entries_are_not() {
        let mut append = raft::Append {
            term: Term(4),
            round: 1,
            prev_index: LogIndex(9),
            prev_term: Term(3),
            commit: LogIndex(8),
            entries: Vec::new(),
        };
        let shown = |append: &raft::Append| {
            let message = Message::Raft(raft::Message::Append(append.clone()));
            let (name, text) = formatting::name_and_text(&message);
            (name, text, is_routine(&message))
        };
        let text = "of term 4, commit 8, after 9".to_string();
        assert_eq!(shown(&append), ("Heartbeat", text, true));
        append.entries.push(raft::Entry {
            term: Term(4),
            index: LogIndex(10),
            data: quorate_core::payload::Payload::default(),
            voters: None,
        });
        let text = "of term 4, commit 8, 1 entries after 9".to_string();
        assert_eq!(shown(&append), ("Append", text, false));
    }

    #[test]
    fn equal_messages_of_a_connection_are_told_apart_by_their_order() {
        let mut record = pair();
        let tick = || Given::Tick;
        step(&mut record, 1, 1, tick(), &[(0, nack(7))]);
        step(&mut record, 2, 1, tick(), &[(0, nack(7))]);
        step(&mut record, 3, 1, tick(), &[(0, nack(8))]);
        step(&mut record, 4, 1, tick(), &[(1, nack(8))]);
        step(&mut record, 5, 1, tick(), &[(0, nack(7))]);
        record.refused((0, 0), &nack(7));
        let (link, message) = (LinkId(0), nack(7));
        step(&mut record, 9, 2, Given::Received { link, message }, &[]);
        let (link, message) = (LinkId(1), nack(9));
        step(&mut record, 10, 2, Given::Received { link, message }, &[]);
        let link = LinkId(1);
        step(&mut record, 11, 1, Given::LinkDown { link }, &[]);
        let fates: Vec<Fate> = stage(&record).messages.iter().map(|m| m.fate).collect();
        let (held, lost) = (Fate::UnderWay, Fate::Lost);
        assert_eq!(fates, [Fate::Took(8), held, held, lost, lost]);
    }

    #[test]
    fn spells_and_cuts_are_kept_with_their_lane() {
        let mut record = pair();
        let (at_ns, from, to) = (5_000, NodeId(2), NodeId(1));
        record.network_link(NetworkLink {
            at_ns,
            from,
            to,
            is_cut: true,
        });
        record.machine_condition(6_000, NodeId(2), MachineCondition::Pause, true);
        record.machine_condition(7_000, NodeId(2), MachineCondition::Pause, true);
        record.noted(8_000, Some(NodeId(2)), What::WentOn);
        record.machine_condition(8_000, NodeId(2), MachineCondition::Pause, false);
        let view_model = stage(&record);
        assert_eq!((view_model.cuts[0].from, view_model.cuts[0].to), (2, 1));
        let kinds: Vec<_> = view_model.events.iter().map(|e| (e.lane, e.kind)).collect();
        let expected = [(1, "start"), (2, "start"), (2, "pause"), (2, "resume")];
        assert_eq!(kinds, expected);
        let paused = view_model.lanes[1].changes.iter();
        let paused: Vec<_> = paused
            .filter_map(|(at, c)| Some((*at, c.get("paused")?)))
            .collect();
        assert_eq!(paused, [(6, &true.into()), (8, &false.into())]);
    }
}
