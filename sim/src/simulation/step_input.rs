//! The input of a step, as far as the checkers need it, and the node's state before the step.

use quorate_core::id::{Incarnation, LinkId, LogIndex, NodeId, Term, Ticket};
use quorate_core::membership::{self, State, Update};
use quorate_core::node::{Arrival, Event, View};
use quorate_core::raft::{self, SoftState};
use quorate_core::wire::Message;

use super::Simulation;
use super::host::Host;
use crate::checkers::answered_once;
use crate::checkers::election_restriction::End;

/// The parts of a step's event that the checkers need.
#[derive(Clone, Copy, Debug)]
pub(super) enum StepInput {
    Append {
        from: NodeId,
        term: Term,
        matched: LogIndex,
        commit: LogIndex,
    },
    AppendReply(Term),
    PreVote(NodeId, End),
    Vote(NodeId, End),
    /// A vote request from the target of a leadership transfer.
    TransferVote(NodeId, End),
    PingReq {
        from: NodeId,
        probe: u64,
        target: NodeId,
    },
    RelayedAck,
    Up(Arrival),
    Down(LinkId),
    Asked {
        ticket: Ticket,
        longer_ns: u64,
    },
    Other,
}

/// A node before its step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before {
    pub(super) input: StepInput,
    pub(super) soft_state: SoftState,
    pub(super) commit: LogIndex,
    pub(super) last: LogIndex,
    pub(super) commands_forwarded: u64,
    pub(super) incarnation: Incarnation,
    /// The highest incarnation of this node that the event declares not alive.
    pub(super) accused: Option<Incarnation>,
    /// The event brings up a second connection to the same node.
    pub(super) has_another: bool,
    /// A message came over a detour: the other end has lost the direct connection.
    pub(super) is_over_detour: bool,
}

impl Simulation {
    /// The host that sent a message, and whether the message came over a detour.
    pub(super) fn sender_of(&self, index: usize, event: &Event) -> Option<(usize, bool)> {
        let Event::Received { link, .. } = event else {
            return None;
        };
        self.other_end(index, *link)
    }

    /// Captures a node's state before it handles an event.
    pub(super) fn before(
        &self,
        index: usize,
        event: &Event,
        from: Option<(usize, bool)>,
    ) -> Option<Before> {
        let view = self.hosts[index].view()?;
        let is_ignored = matches!(event, Event::Received { link, .. } if view.is_held(*link))
            || self.had_hostile_peer && self.is_from_hostile(index, event);
        let (input, accused) = match is_ignored {
            true => (StepInput::Other, None),
            false => (
                self.step_input(index, event, from.map(|(host, _)| host)),
                accused(self.hosts[index].id, event),
            ),
        };
        let raft = view.raft();
        let has_another = matches!(input, StepInput::Up(it) if view.link(it.peer.node).is_some());
        Some(Before {
            input,
            soft_state: raft.soft_state(),
            commit: raft.commit(),
            last: raft.last_index(),
            commands_forwarded: view.control().stats().commands_forwarded,
            incarnation: view.membership().incarnation(),
            accused,
            has_another,
            is_over_detour: from.is_some_and(|(_, is_detour)| is_detour),
        })
    }

    fn step_input(&self, index: usize, event: &Event, from: Option<usize>) -> StepInput {
        match event {
            Event::Received { message, .. } => match from {
                Some(from) => self.message_input(index, Host::id_of(from), message),
                None => StepInput::Other,
            },
            Event::LinkUp(arrival) => StepInput::Up(*arrival),
            Event::LinkDown { link } => StepInput::Down(*link),
            Event::Command { ticket, command } if *ticket != Ticket(0) => StepInput::Asked {
                ticket: *ticket,
                longer_ns: answered_once::longer_ns(command, &self.hosts[index].config),
            },
            Event::Command { .. }
            | Event::Tick
            | Event::DialFailed { .. }
            | Event::Persisted(_)
            | Event::DiskStalled => StepInput::Other,
        }
    }

    /// Classifies a message. Replication from neither a voter nor the leader counts as `Other`.
    fn message_input(&self, index: usize, from: NodeId, message: &Message) -> StepInput {
        let mut input = read_message(from, message);
        // By the log matching property, a heartbeat matches a log that ends in its term.
        if let Message::Raft(raft::Message::Heartbeat(_)) = message
            && let StepInput::Append { term, matched, .. } = &mut input
            && let Some(raft) = self.hosts[index].view().map(|view| view.raft())
            && raft.term_at(raft.last_index()) == Some(*term)
        {
            *matched = raft.last_index();
        }
        let is_obeyed = |view: View<'_>| {
            let raft = view.raft();
            let own = raft.soft_state();
            // A leader whose removal is committed is obeyed only until the end of its term.
            let is_later = matches!(input, StepInput::Append { term, .. } if term > own.term);
            own.leader == Some(from) && !is_later || raft.is_voter_in_log(from)
        };
        let is_replication = matches!(input, StepInput::Append { .. } | StepInput::AppendReply(_));
        match is_replication && !self.hosts[index].view().is_some_and(is_obeyed) {
            true => StepInput::Other,
            false => input,
        }
    }

    /// The host at the other end of a connection, and whether the connection is a detour.
    pub(super) fn other_end(&self, index: usize, link: LinkId) -> Option<(usize, bool)> {
        let (conn, end) = self.end_of(index, link)?;
        let conn = self.conns[conn].as_ref()?;
        Some((conn.ends[1 - end].host, conn.is_detour))
    }
}

fn read_message(from: NodeId, message: &Message) -> StepInput {
    match message {
        Message::Raft(raft::Message::Append(append)) => StepInput::Append {
            from,
            term: append.term,
            matched: LogIndex(append.prev_index.0 + append.entries.len() as u64),
            commit: append.commit,
        },
        Message::Raft(raft::Message::Heartbeat(heartbeat)) => StepInput::Append {
            from,
            term: heartbeat.term,
            matched: LogIndex(0),
            commit: heartbeat.commit,
        },
        // A snapshot counts as a log that matches and is committed up to its index.
        Message::Raft(raft::Message::InstallSnapshot(install)) => StepInput::Append {
            from,
            term: install.term,
            matched: install.part.of.index,
            commit: install.part.of.index,
        },
        Message::Raft(raft::Message::AppendReply(reply)) => StepInput::AppendReply(reply.term),
        Message::Raft(raft::Message::SnapshotReply(reply)) => StepInput::AppendReply(reply.term),
        Message::Raft(raft::Message::PreVote(ask)) => {
            StepInput::PreVote(from, (ask.last_term, ask.last_index))
        }
        Message::Raft(raft::Message::Vote(ask)) => {
            let end = (ask.last_term, ask.last_index);
            match ask.by_transfer {
                true => StepInput::TransferVote(from, end),
                false => StepInput::Vote(from, end),
            }
        }
        Message::Membership(membership::Message::PingReq(ask)) => StepInput::PingReq {
            from,
            probe: ask.probe,
            target: ask.target,
        },
        Message::Membership(membership::Message::Ack(ack)) if ack.alive != from => {
            StepInput::RelayedAck
        }
        Message::Raft(_) | Message::Membership(_) | Message::Control(_) | Message::Gossip(_) => {
            StepInput::Other
        }
    }
}

/// The highest incarnation of `me` that a message accuses.
fn accused(me: NodeId, event: &Event) -> Option<Incarnation> {
    let Event::Received {
        message: Message::Membership(message),
        ..
    } = event
    else {
        return None;
    };
    let accuses = |update: &&Update| update.node == me && update.state != State::Alive;
    let accused = message.updates().iter().filter(accuses);
    accused.map(|update| update.incarnation).max()
}
