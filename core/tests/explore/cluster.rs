//! The model: every state a cluster can get into within the bounds, and every step between them.
//!
//! Three reductions shrink the state space without losing a behaviour: symmetry between nodes that
//! have taken no step ([`Cluster::moved`]), replies that change no state are sent at once
//! ([`Explorer::settle`]), and writes complete at once when no crash is left ([`syncs_at_once`]).

use std::sync::Arc;

use quorate_core::id::{NodeId, Term};
use quorate_core::raft::{Entry, Message, Recovered, Role};
use stateright::{Model, Property};

use crate::bounds::Bounds;
use crate::machine::{Effects, Event, Machine};
use crate::memo::Memo;
use crate::network::{Envelope, Inbox, Packet};
use crate::properties;
use crate::shared::Shared;

/// An entry that was committed, with the term of the node that reported it first.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CommittedEntry {
    pub(crate) entry: Entry,
    pub(crate) by: Term,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) struct Cluster {
    pub(crate) nodes: Vec<Shared<Machine>>,
    pub(crate) inboxes: Vec<Inbox>,
    /// Every entry that any node has committed.
    pub(crate) committed_log: Vec<CommittedEntry>,
    /// Two nodes committed different entries at one index, or one skipped an index.
    pub(crate) disagreed: bool,
    /// A crash lost a vote that was written.
    pub(crate) lost_a_vote: bool,
    timeouts: Option<u8>,
    crashes: u8,
    proposals: u8,
    changes: u8,
    heartbeats: u8,
    reconnects: u8,
    /// The number of nodes that have taken a step. The others are symmetric, so only the one with
    /// the lowest number needs to be explored next.
    moved: usize,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Action {
    node: usize,
    event: Event,
}

impl std::fmt::Debug for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{} {:?}", self.node + 1, self.event)
    }
}

/// The model: its bounds, and caches of the steps of single machines.
#[derive(Debug)]
pub(crate) struct Explorer {
    pub(crate) bounds: Bounds,
    steps: Memo<Step>,
    reactions: Memo<Reactions>,
}

/// The result of one event on one machine.
#[derive(Debug)]
struct Step {
    /// The new state, or `None` if it is unchanged.
    machine: Option<Shared<Machine>>,
    sent: Vec<Packet>,
    committed: Vec<Entry>,
    by: Term,
}

/// The effect that each packet in an inbox would have on its machine.
#[derive(Debug)]
struct Reactions {
    /// The packets that would change its state.
    changing: Vec<Packet>,
    /// Its replies to the packets that would not.
    replies: Vec<Packet>,
}

impl Cluster {
    fn spend(&mut self, event: &Event) {
        match event {
            Event::Crash => self.crashes -= 1,
            Event::Propose(_) => self.proposals -= 1,
            Event::Change => self.changes -= 1,
            Event::Heartbeat => self.heartbeats -= 1,
            Event::Reconnect(_) => self.reconnects -= 1,
            Event::Timeout => self.timeouts = self.timeouts.map(|left| left - 1),
            Event::SuspectLeader | Event::Deliver(_) | Event::Sync => {}
        }
    }

    fn commit(&mut self, entry: Entry, by: Term) {
        let at = usize::try_from(entry.index.0).expect("small") - 1;
        match self.committed_log.get(at) {
            Some(chosen) => self.disagreed |= chosen.entry != entry,
            None if at == self.committed_log.len() => {
                self.committed_log.push(CommittedEntry { entry, by })
            }
            None => self.disagreed = true,
        }
    }

    pub(crate) fn packets(&self) -> impl Iterator<Item = &Envelope> {
        self.inboxes
            .iter()
            .flat_map(Inbox::packets)
            .map(|packet: &Packet| &**packet)
    }
}

/// Whether a node's writes complete at once. With no crash left, a write only delays messages, and
/// the network can delay them as well. A leader is the exception, because it counts its own
/// acknowledgement.
fn syncs_at_once(state: &Cluster, node: usize) -> bool {
    state.crashes == 0 && state.nodes[node].role() != Role::Leader
}

fn mark_dirty(node: usize, dirty: &mut Vec<usize>) {
    if !dirty.contains(&node) {
        dirty.push(node);
    }
}

fn send(state: &mut Cluster, packets: &[Packet], dirty: &mut Vec<usize>) {
    for packet in packets {
        let to = position(packet.to);
        if state.inboxes[to].put(packet.clone()) {
            mark_dirty(to, dirty);
        }
    }
}

fn name(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

fn position(node: NodeId) -> usize {
    usize::try_from(node.0).expect("small") - 1
}

impl Explorer {
    pub(crate) fn new(bounds: Bounds) -> Explorer {
        let (steps, reactions) = (Memo::default(), Memo::default());
        Explorer {
            bounds,
            steps,
            reactions,
        }
    }

    fn step(&self, node: usize, machine: &Shared<Machine>, event: &Event) -> Arc<Step> {
        let key = match event {
            Event::Deliver(packet) => packet.digest(),
            Event::Timeout
            | Event::Heartbeat
            | Event::SuspectLeader
            | Event::Reconnect(_)
            | Event::Propose(_)
            | Event::Change
            | Event::Sync
            | Event::Crash => Shared::new(event.clone()).digest(),
        };
        self.steps.get((machine.digest(), key), || {
            let (me, mut effects) = (name(node), Effects::default());
            let after = if *event == Event::Crash {
                Machine::start(me, &self.bounds, machine.durable.raft.clone())
            } else {
                Machine::clone(machine).step(me, &self.bounds, event, &mut effects)
            };
            let by = after.term();
            Step {
                machine: (after != **machine).then(|| Shared::new(after)),
                sent: effects.sent.into_iter().map(Shared::new).collect(),
                committed: effects.committed,
                by,
            }
        })
    }

    fn reactions(&self, node: usize, machine: &Shared<Machine>, inbox: &Inbox) -> Arc<Reactions> {
        self.reactions.get((machine.digest(), inbox.digest()), || {
            let (mut changing, mut replies) = (Vec::new(), Vec::new());
            for packet in inbox.packets() {
                let step = self.step(node, machine, &Event::Deliver(packet.clone()));
                match step.machine {
                    Some(_) => changing.push(packet.clone()),
                    None => replies.extend(step.sent.iter().cloned()),
                }
            }
            Reactions { changing, replies }
        })
    }

    /// Sends at once every reply that does not change the state of its sender.
    ///
    /// A state with more packets allows every step that the same state with fewer allows, so the
    /// reduction loses no behaviour.
    fn settle(&self, state: &mut Cluster, mut dirty: Vec<usize>) {
        while let Some(node) = dirty.pop() {
            while !state.nodes[node].pending.is_empty() && syncs_at_once(state, node) {
                let step = self.step(node, &state.nodes[node], &Event::Sync);
                self.apply_step(state, node, &step, &mut dirty);
            }
            let reactions = self.reactions(node, &state.nodes[node], &state.inboxes[node]);
            send(state, &reactions.replies, &mut dirty);
        }
    }

    fn apply_step(&self, state: &mut Cluster, node: usize, step: &Step, dirty: &mut Vec<usize>) {
        if let Some(machine) = &step.machine {
            state.nodes[node] = machine.clone();
            mark_dirty(node, dirty);
        }
        send(state, &step.sent, dirty);
        for entry in &step.committed {
            state.commit(entry.clone(), step.by);
        }
    }

    fn actions_of(&self, state: &Cluster, node: usize, actions: &mut Vec<Action>) {
        let machine = &state.nodes[node];
        let mut offer = |event| actions.push(Action { node, event });
        let is_leader = machine.role() == Role::Leader;
        let may_campaign = machine.term().0 < self.bounds.term_max;
        if (is_leader || may_campaign) && state.timeouts != Some(0) {
            offer(Event::Timeout);
        }
        // Suspecting the leader only affects votes for terms above this node's.
        if self.bounds.suspicions
            && !is_leader
            && may_campaign
            && machine.raft.soft_state().leader.is_some()
        {
            offer(Event::SuspectLeader);
        }
        if !machine.pending.is_empty() && !syncs_at_once(state, node) {
            offer(Event::Sync);
        }
        if state.crashes > 0 {
            offer(Event::Crash);
        }
        if is_leader && state.heartbeats > 0 {
            offer(Event::Heartbeat);
        }
        if is_leader && state.proposals > 0 {
            offer(Event::Propose(state.proposals));
        }
        if is_leader && state.changes > 0 {
            offer(Event::Change);
        }
        if is_leader && state.reconnects > 0 {
            let others = (0..state.nodes.len()).filter(|other| *other != node);
            others.for_each(|other| offer(Event::Reconnect(name(other))));
        }
        let reactions = self.reactions(node, machine, &state.inboxes[node]);
        let changing = reactions.changing.iter().cloned();
        changing.for_each(|packet| offer(Event::Deliver(packet)));
    }
}

impl Model for Explorer {
    type State = Cluster;
    type Action = Action;

    fn init_states(&self) -> Vec<Cluster> {
        let bounds = &self.bounds;
        let count = bounds.initial_states.len();
        let start = |(node, recovered): (usize, &Recovered)| {
            Shared::new(Machine::start(name(node), bounds, recovered.clone()))
        };
        Vec::from([Cluster {
            nodes: bounds
                .initial_states
                .iter()
                .enumerate()
                .map(start)
                .collect(),
            inboxes: vec![Inbox::default(); count],
            committed_log: Vec::new(),
            disagreed: false,
            lost_a_vote: false,
            timeouts: bounds.timeouts,
            crashes: bounds.crashes,
            proposals: bounds.proposals,
            changes: bounds.changes,
            heartbeats: bounds.heartbeats,
            reconnects: bounds.reconnects,
            moved: if bounds.is_symmetric() { 0 } else { count },
        }])
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Action>) {
        for node in 0..state.nodes.len().min(state.moved + 1) {
            self.actions_of(state, node, actions);
        }
    }

    fn next_state(&self, last: &Cluster, action: Action) -> Option<Cluster> {
        let Action { node, event } = action;
        let machine = &last.nodes[node];
        let step = self.step(node, machine, &event);
        let mut next = last.clone();
        let mut dirty = Vec::new();
        self.apply_step(&mut next, node, &step, &mut dirty);
        if dirty.is_empty() {
            return None;
        }
        next.lost_a_vote |= event == Event::Crash && machine.has_unsynced_vote();
        next.spend(&event);
        if event == Event::Crash {
            dirty = (0..next.nodes.len()).collect();
        }
        self.settle(&mut next, dirty);
        next.moved = last.moved.max(node + 1);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Explorer>> {
        properties::of(&self.bounds)
    }
}

/// The term and the leader that a message proves, if any.
pub(crate) fn leader_in(envelope: &Envelope) -> Option<(Term, NodeId)> {
    match &envelope.message {
        Message::Append(append) => Some((append.term, envelope.from)),
        Message::Heartbeat(heartbeat) => Some((heartbeat.term, envelope.from)),
        Message::PreVote(_)
        | Message::PreVoteReply(_)
        | Message::Vote(_)
        | Message::VoteReply(_)
        | Message::AppendReply(_)
        | Message::InstallSnapshot(_)
        | Message::SnapshotReply(_)
        | Message::ReadIndex(_)
        | Message::ReadIndexReply(_)
        | Message::LeaderStepDown(_)
        | Message::NewLog(_)
        | Message::NewLogReply(_)
        | Message::VoterQuery(_)
        | Message::VoterInfo(_)
        | Message::TimeoutNow(_) => None,
    }
}

/// The vote that a message proves, as (voter, term, candidate). A candidate votes for itself.
pub(crate) fn vote_in(envelope: &Envelope) -> Option<(NodeId, Term, NodeId)> {
    let Envelope { from, to, message } = envelope;
    match message {
        Message::Vote(vote) => Some((*from, vote.term, *from)),
        Message::VoteReply(reply) => reply.granted.then_some((*from, reply.term, *to)),
        Message::PreVote(_)
        | Message::PreVoteReply(_)
        | Message::Append(_)
        | Message::Heartbeat(_)
        | Message::AppendReply(_)
        | Message::InstallSnapshot(_)
        | Message::SnapshotReply(_)
        | Message::ReadIndex(_)
        | Message::ReadIndexReply(_)
        | Message::LeaderStepDown(_)
        | Message::NewLog(_)
        | Message::NewLogReply(_)
        | Message::VoterQuery(_)
        | Message::VoterInfo(_)
        | Message::TimeoutNow(_) => None,
    }
}
