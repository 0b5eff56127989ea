//! Builds the view model of a page from a record.
//!
//! It replays the boots of the record to get each node's state after every event. It matches a
//! received message to its send as the record does: by cause and content.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_core::control::{Command as ControlCommand, Effect, Refused};
use quorate_core::id::{NodeId, Ticket};
use quorate_core::node::{Action, Answer, Command, Event as Input, Refusal};
use quorate_core::raft::{self, AppendOutcome, Role};
use quorate_core::recording::Tail;
use quorate_core::wire::Message;
use quorate_core::{gossip, membership};

use super::view_model::{Cut, Delivery, Event, Lane, ProcessState, Sent, State, ViewModel};
use crate::formatting;
use crate::record::{
    ConditionChange, MachineCondition, Record, ReplayedNode, ReplayedNodes, TraceEvent, What,
};
use crate::trace::digest;

/// Replays a record and collects everything that its page shows.
#[must_use]
pub fn build_model(record: &Record) -> ViewModel {
    let mut builder = ModelBuilder::new(record);
    let mut boots = ReplayedNodes::new(record);
    let mut changes = record.condition_changes.iter().peekable();
    while let Some((number, this)) = boots.advance() {
        while let Some(change) = changes.next_if(|change| change.before <= number) {
            builder.on_condition(change, &boots);
        }
        if let Some(node) = this.node.filter(|_| this.what.is_recorder_stop()) {
            builder.unrecorded.insert(node);
            let unread = record.under_way(number).filter(|(_, to, _)| *to == node);
            builder.set_delivery(unread, Delivery::Unknown);
        }
        builder.on_trace_event(number, this, &boots);
    }
    changes.for_each(|change| builder.on_condition(change, &boots));
    builder.set_delivery(record.under_way(record.all.len()), Delivery::InFlight);
    builder.view_model
}

#[derive(Default)]
struct ModelBuilder {
    view_model: ViewModel,
    /// Indexes of undelivered messages, keyed by the trace event that sent them, the receiver and
    /// the digest of the content.
    in_flight: BTreeMap<(usize, NodeId, u64), VecDeque<usize>>,
    /// The current condition of each machine.
    conditions: BTreeMap<NodeId, MachineCondition>,
    /// The nodes that run on after the end of their recording.
    unrecorded: BTreeSet<NodeId>,
    /// The description of each write that awaits its reply.
    pending_writes: BTreeMap<(NodeId, Ticket), String>,
}

impl ModelBuilder {
    fn new(record: &Record) -> ModelBuilder {
        let mut builder = ModelBuilder::default();
        let model = &mut builder.view_model;
        model.nodes = record.nodes();
        model.lanes = vec![Lane::default(); model.nodes.len()];
        model.end = record.end_ns / 1_000;
        for link in &record.links {
            model.cuts.push(Cut {
                at: link.at_ns / 1_000,
                from: model.lane_of(link.from).unwrap_or(0),
                to: model.lane_of(link.to).unwrap_or(0),
                is_cut: link.is_cut,
            });
        }
        builder
    }

    fn on_trace_event(&mut self, at: usize, this: &TraceEvent, boots: &ReplayedNodes<'_>) {
        let lane = this.node.and_then(|node| self.view_model.lane_of(node));
        let (Some(node), Some(lane)) = (this.node, lane) else {
            return self.on_simulation_event(this);
        };
        let kind = match &this.what {
            What::Step(step) => {
                if let (Some(message), Some(cause)) = (this.received(), this.cause)
                    && let Some(sent) = self.take_in_flight((cause, node, digest(message)))
                {
                    let latency = (this.at_ns / 1_000).saturating_sub(sent.at);
                    sent.delivery = Delivery::Delivered(latency);
                }
                for action in &step.actions {
                    if let Action::Send { to, message, .. } = action {
                        self.on_send(at, this, lane, *to, message);
                    } else if let Action::Notify(notice) = action {
                        let change = formatting::notice_among(&step.actions, notice, None);
                        self.mark(this.at_ns, lane, notice.name(), change.to_string());
                    } else if let Action::Reply { ticket, answer } = action {
                        self.on_reply(this, node, *ticket, answer);
                    }
                }
                self.on_command(node, &step.event);
                None
            }
            What::Started { start, .. } => {
                self.view_model.voters.extend(start.config.voters.iter());
                self.unrecorded.remove(&node);
                Some("start")
            }
            What::Crashed { .. }
            | What::Ended {
                tail: Tail::Cut { .. },
                runs_on: false,
            } => Some("crash"),
            What::Stopped(_) | What::Ended { .. } => Some("stop"),
            What::Resumed => Some("resume"),
            What::FaultInjected(_) | What::Paused(_) | What::Healed | What::Violated(_) => None,
        };
        if let Some(kind) = kind {
            self.mark(this.at_ns, lane, kind, formatting::trace_event(this));
        }
        self.record_state(this.at_ns, node, boots);
    }

    fn on_simulation_event(&mut self, this: &TraceEvent) {
        // The caption shows a violation, so it needs no event.
        if let What::FaultInjected(injected) = &this.what {
            let kind = match injected.scheduled.fault.is_benign() {
                true => "heal",
                false => "fault",
            };
            self.mark(
                this.at_ns,
                0,
                kind,
                formatting::fault(&injected.scheduled, &injected.hits),
            );
        } else if let What::Healed = this.what {
            self.mark(this.at_ns, 0, "heal", formatting::trace_event(this));
        }
    }

    fn on_send(&mut self, at: usize, this: &TraceEvent, lane: u64, to: NodeId, message: &Message) {
        let Some(lane_to) = self.view_model.lane_of(to) else {
            return;
        };
        let open = self.in_flight.entry((at, to, digest(message))).or_default();
        open.push_back(self.view_model.messages.len());
        let (name, text) = formatting::name_and_text(message);
        self.view_model.messages.push(Sent {
            at: this.at_ns / 1_000,
            from: lane,
            to: lane_to,
            kind: (name, family(message)),
            is_folded: is_routine(message),
            text,
            delivery: match self.unrecorded.contains(&to) {
                true => Delivery::Unknown,
                false => Delivery::Lost,
            },
        });
    }

    /// Takes the oldest message with this key out of `in_flight`.
    fn take_in_flight(&mut self, key: (usize, NodeId, u64)) -> Option<&mut Sent> {
        let index = self.in_flight.get_mut(&key)?.pop_front()?;
        self.view_model.messages.get_mut(index)
    }

    fn on_command(&mut self, node: NodeId, event: &Input) {
        if let Input::Command { ticket, command } = event
            && let Command::Propose { request, command } = command
            && let ControlCommand::Write { .. }
            | ControlCommand::WriteIf { .. }
            | ControlCommand::Delete { .. } = command
        {
            let name = request.map_or("a write".to_string(), |(client, request)| {
                format!("{client} {request}")
            });
            self.pending_writes.insert((node, *ticket), name);
        }
    }

    fn on_reply(
        &mut self,
        this: &TraceEvent,
        node: NodeId,
        ticket: Ticket,
        answer: &Result<Answer, Refusal>,
    ) {
        let (Some(name), Ok(Answer::Applied { index, outcome })) =
            (self.pending_writes.remove(&(node, ticket)), answer)
        else {
            return;
        };
        let (kind, result) = match outcome {
            Ok(Effect::Written { .. }) => ("acked", format!("written at {index}")),
            Ok(Effect::Deleted) => ("acked", format!("deleted at {index}")),
            Err(Refused::StaleEpoch { .. }) => ("stale", "refused: its epoch is stale".into()),
            Err(why @ Refused::OtherVersion { .. }) => ("conflict", format!("refused: {why}")),
            Ok(_) | Err(_) => return,
        };
        self.mark(
            this.at_ns,
            0,
            kind,
            format!("{name} {result}, reported by {node}"),
        );
    }

    fn on_condition(&mut self, change: &ConditionChange, boots: &ReplayedNodes<'_>) {
        let Some(lane) = self.view_model.lane_of(change.node) else {
            return;
        };
        let before = self.conditions.insert(change.node, change.condition);
        if change.condition.is_paused && !before.unwrap_or_default().is_paused {
            let text = "process is paused".to_string();
            self.mark(change.at_ns, lane, "pause", text);
        }
        self.record_state(change.at_ns, change.node, boots);
    }

    /// Appends the node's state to its lane if the state changed.
    fn record_state(&mut self, at_ns: u64, node: NodeId, boots: &ReplayedNodes<'_>) {
        let Some(lane) = self.view_model.lane_of(node) else {
            return;
        };
        let lane = &mut self.view_model.lanes[lane as usize - 1];
        let condition = self.conditions.get(&node).copied().unwrap_or_default();
        let mut state = State {
            up: match self.unrecorded.contains(&node) {
                true => ProcessState::Unrecorded,
                false => ProcessState::Down,
            },
            boot: lane.state.boot,
            paused: condition.is_paused,
            is_disk_slow: condition.is_disk_slow,
            ..State::default()
        };
        if let Some(boot) = boots.get(node) {
            read_node(boot, &mut state);
        }
        if state != lane.state || lane.changes.is_empty() {
            let changes = state.changes_since(&lane.state);
            lane.changes.push((at_ns / 1_000, changes));
            lane.state = state;
        }
    }

    fn mark(&mut self, at_ns: u64, lane: u64, kind: &'static str, text: String) {
        self.view_model.events.push(Event {
            at: at_ns / 1_000,
            lane,
            kind,
            text,
        });
    }

    /// Corrects the delivery of messages that count as lost so far.
    fn set_delivery(&mut self, keys: impl Iterator<Item = (usize, NodeId, u64)>, to: Delivery) {
        for key in keys {
            if let Some(sent) = self.take_in_flight(key)
                && sent.delivery == Delivery::Lost
            {
                sent.delivery = to;
            }
        }
    }
}

/// Copies the state of a running node into `state`.
fn read_node(boot: &ReplayedNode, state: &mut State) {
    let view = boot.node.view();
    let (raft, soft_state) = (view.raft(), view.raft().soft_state());
    state.boot = boot.number;
    state.up = match view.is_started() {
        true => ProcessState::Running,
        false => ProcessState::Starting,
    };
    state.term = soft_state.term.0;
    state.role = role(soft_state.role);
    state.leader = soft_state.leader.map(|leader| leader.0);
    state.has_quorum = soft_state.role == Role::Leader && raft.has_quorum(boot.now);
    state.commit = raft.commit().0;
    state.last = raft.last_index().0;
    state.incarnation = view.membership().incarnation().to_string();
    for member in view.membership().members() {
        let node = member.node;
        state.members.insert(node.0, member_code(member.state));
        state.links.extend(view.link(node).map(|_| node.0));
    }
    for (name, role) in view.control().state().roles().iter() {
        let holder = role.holder.map(|peer| peer.to_string());
        state.roles.insert(name.to_string(), (holder, role.epoch.0));
    }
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

fn member_code(state: membership::State) -> char {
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

/// Whether a message is routine, like a heartbeat or a probe. The page folds these away.
fn is_routine(message: &Message) -> bool {
    use membership::Message as M;
    match message {
        Message::Membership(M::Ping(_) | M::Ack(_) | M::Gossip(_)) => true,
        Message::Gossip(gossip::Message::Digest(_)) => true,
        Message::Raft(raft::Message::Append(m)) => m.entries.is_empty(),
        Message::Raft(raft::Message::Heartbeat(_)) => true,
        Message::Raft(raft::Message::AppendReply(m)) => {
            !matches!(m.outcome, AppendOutcome::Conflict { .. })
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
    use quorate_core::recording::{End, Start};
    use quorate_core::seed::Seed;
    use quorate_core::time::Time;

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
                let up = Input::LinkUp(quorate_core::node::Arrival {
                    link,
                    peer,
                    process: 1,
                    address,
                    dialed: node == NodeId(1),
                    relay: None,
                });
                step(&mut record, 0, node.0, up, &[]);
            }
        }
        record
    }

    fn step(record: &mut Record, at_us: u64, node: u64, event: Input, sends: &[(u64, Message)]) {
        let end = usize::from(node == 2);
        let actions: Vec<Action> = sends
            .iter()
            .map(|(link, message)| Action::Send {
                link: LinkId(*link),
                to: NodeId(3 - node),
                message: message.clone(),
            })
            .collect();
        let step = Step {
            now: Time(at_us * 1_000),
            event,
            due: None,
            actions,
        };
        let ends = |link: LinkId| Some((link.0 as usize, end));
        record.stepped(at_us * 1_000, NodeId(node), step, &ends);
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
    fn compare_and_set_shows_as_acknowledged_or_as_a_conflict() {
        let text = "nodes 1\nclients none\nzombies none\nat 2s ask n1 write k a if version 0\n\
                    at 3s ask n1 write k b if version 0\nend at 4s";
        let plan = crate::plan::Plan::from_text("t", text).unwrap();
        let events = build_model(&crate::engine::des::record(&plan).1).events;
        let answers: Vec<_> = events
            .iter()
            .filter(|it| it.text.contains("reported by"))
            .collect();
        let kinds: Vec<_> = answers.iter().map(|it| it.kind).collect();
        assert_eq!(kinds, ["acked", "conflict"]);
        assert!(answers[1].text.contains("the register has version 1"));
    }

    #[test]
    fn equal_messages_on_a_connection_are_matched_in_order() {
        let mut record = pair();
        let tick = || Input::Tick;
        step(&mut record, 1, 1, tick(), &[(0, nack(7))]);
        step(&mut record, 2, 1, tick(), &[(0, nack(7))]);
        step(&mut record, 3, 1, tick(), &[(0, nack(8))]);
        step(&mut record, 4, 1, tick(), &[(1, nack(8))]);
        step(&mut record, 5, 1, tick(), &[(0, nack(7))]);
        record.refused((0, 0), &nack(7));
        let (link, message) = (LinkId(0), nack(7));
        step(&mut record, 9, 2, Input::Received { link, message }, &[]);
        let (link, message) = (LinkId(1), nack(9));
        step(&mut record, 10, 2, Input::Received { link, message }, &[]);
        let link = LinkId(1);
        step(&mut record, 11, 1, Input::LinkDown { link }, &[]);
        let deliveries: Vec<Delivery> = build_model(&record)
            .messages
            .iter()
            .map(|m| m.delivery)
            .collect();
        let (held, lost) = (Delivery::InFlight, Delivery::Lost);
        assert_eq!(deliveries, [Delivery::Delivered(8), held, held, lost, lost]);
    }

    #[test]
    fn node_with_a_full_recording_is_not_down_and_loses_no_messages() {
        let mut record = pair();
        let down = |link| Input::LinkDown { link: LinkId(link) };
        let sends = [(0, nack(1)), (1, nack(2))];
        step(&mut record, 1, 1, Input::Tick, &sends);
        step(&mut record, 2, 1, down(0), &[]);
        let (tail, runs_on) = (Tail::Ended(End::Full), true);
        record.noted(3_000, Some(NodeId(2)), What::Ended { tail, runs_on });
        step(&mut record, 4, 1, Input::Tick, &sends[1..]);
        step(&mut record, 5, 1, down(1), &[]);
        let model = build_model(&record);
        assert_eq!(model.lanes[1].state.up, ProcessState::Unrecorded);
        let found: Vec<_> = model.messages.iter().map(|it| it.delivery).collect();
        assert_eq!(
            found,
            [Delivery::Lost, Delivery::Unknown, Delivery::Unknown]
        );
    }

    #[test]
    fn pauses_and_cuts_are_recorded_with_their_lane() {
        let mut record = pair();
        let (at_ns, from, to) = (5_000, NodeId(2), NodeId(1));
        record.links.push(NetworkLink {
            at_ns,
            from,
            to,
            is_cut: true,
        });
        let paused = |is_paused| MachineCondition {
            is_paused,
            is_disk_slow: false,
        };
        record.machine_condition(6_000, NodeId(2), paused(true));
        record.machine_condition(7_000, NodeId(2), paused(true));
        record.noted(8_000, Some(NodeId(2)), What::Resumed);
        record.machine_condition(8_000, NodeId(2), paused(false));
        let view_model = build_model(&record);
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
