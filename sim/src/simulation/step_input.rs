//! The input of a step, as far as the checkers need it, and the node's state before the step.

use quorate_core::health::Relay;
use quorate_core::id::{Incarnation, LinkId, LogIndex, NodeId, Peer, Term, Ticket};
use quorate_core::membership::{self, State, Update};
use quorate_core::node::Event;
use quorate_core::raft::{self, SoftState};
use quorate_core::wire::Message;

use super::Simulation;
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
    PingReq(NodeId, u64),
    RelayedAck,
    Up {
        link: LinkId,
        peer: Peer,
        dialed: bool,
        relay: Option<Relay>,
    },
    Down(LinkId),
    Asked(Ticket),
    Other,
}

/// A node before its step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Before {
    pub(super) input: StepInput,
    pub(super) soft_state: SoftState,
    pub(super) commit: LogIndex,
    pub(super) last: LogIndex,
    pub(super) forwarded_count: u64,
    pub(super) incarnation: Incarnation,
    /// The highest incarnation of this node that the event declares not alive.
    pub(super) accused: Option<Incarnation>,
    /// The event brings up a second connection to the same node.
    pub(super) has_another: bool,
    /// A message came over a detour: the other end has lost the direct connection.
    pub(super) is_over_detour: bool,
}

impl Simulation {
    /// Captures a node's state before it handles an event.
    pub(super) fn before(&self, index: usize, event: &Event) -> Option<Before> {
        let view = self.hosts[index].view()?;
        let is_ignored = matches!(event, Event::Received { link, .. } if view.is_held(*link))
            || self.is_from_hostile(index, event);
        let (input, accused) = match is_ignored {
            true => (StepInput::Other, None),
            false => (
                self.step_input(index, event),
                accused(self.hosts[index].id, event),
            ),
        };
        let raft = view.raft();
        let has_another =
            matches!(input, StepInput::Up { peer, .. } if view.link(peer.node).is_some());
        let over_detour = |link: LinkId| {
            let (conn, _) = self.end_of(index, link)?;
            Some(self.conns[conn].as_ref()?.is_detour)
        };
        let is_over_detour =
            matches!(event, Event::Received { link, .. } if over_detour(*link) == Some(true));
        Some(Before {
            input,
            soft_state: raft.soft_state(),
            commit: raft.commit(),
            last: raft.last_index(),
            forwarded_count: view.control().stats().forwarded_count,
            incarnation: view.membership().incarnation(),
            accused,
            has_another,
            is_over_detour,
        })
    }

    fn step_input(&self, index: usize, event: &Event) -> StepInput {
        match event {
            Event::Received { link, message } => match self.other_end(index, *link) {
                Some(from) => self.message_input(index, self.hosts[from].id, message),
                None => StepInput::Other,
            },
            Event::LinkUp {
                link,
                peer,
                dialed,
                relay,
                ..
            } => StepInput::Up {
                link: *link,
                peer: *peer,
                dialed: *dialed,
                relay: *relay,
            },
            Event::LinkDown { link } => StepInput::Down(*link),
            Event::Command { ticket, .. } if *ticket != Ticket(0) => StepInput::Asked(*ticket),
            Event::Command { .. }
            | Event::Tick
            | Event::DialFailed { .. }
            | Event::Persisted(_)
            | Event::DiskStalled => StepInput::Other,
        }
    }

    /// Classifies a message. Replication from neither a voter nor the leader counts as `Other`.
    fn message_input(&self, index: usize, from: NodeId, message: &Message) -> StepInput {
        let input = read_message(from, message);
        let is_obeyed = self.hosts[index].view().is_some_and(|view| {
            let raft = view.raft();
            raft.names_voter(from) || raft.soft_state().leader == Some(from)
        });
        let is_replication = matches!(input, StepInput::Append { .. } | StepInput::AppendReply(_));
        match is_replication && !is_obeyed {
            true => StepInput::Other,
            false => input,
        }
    }

    pub(super) fn note_contact(&mut self, index: usize, link: LinkId) {
        let from = self.other_end(index, link).map(|it| self.hosts[it].id);
        if let (Some(from), Some(process)) = (from, &mut self.hosts[index].process) {
            process.contacts.insert(from, self.now);
        }
    }

    /// The host at the other end of a connection.
    pub(super) fn other_end(&self, index: usize, link: LinkId) -> Option<usize> {
        let (conn, end) = self.end_of(index, link)?;
        Some(self.conns[conn].as_ref()?.ends[1 - end].host)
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
        Message::Membership(membership::Message::PingReq(ask)) => {
            StepInput::PingReq(from, ask.probe)
        }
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
