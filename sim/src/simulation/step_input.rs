//! The input of a step, as far as the checkers need it, and the node's state before the step.

use std::time::Duration;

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
    /// The node of the host that sent the message, if the event is one.
    pub(super) sender: Option<NodeId>,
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
    /// Captures a node's state before it handles an event.
    pub(super) fn before(&self, index: usize, event: &Event) -> Option<Before> {
        let (host, view) = (&self.hosts[index], self.hosts[index].view()?);
        let (mut from, mut is_ignored) = (None, false);
        if let Event::Received { link, .. } = *event {
            (from, is_ignored) = (self.other_end(index, link), view.is_held(link));
        }
        let sender = from.map(|(host, _)| Host::id_of(host));
        let is_ignored = is_ignored || self.had_hostile_peer && self.is_from_hostile(index, event);
        let (input, accused) = match is_ignored {
            true => (StepInput::Other, None),
            false => (
                step_input(host, view, sender, event, self.until_heal()),
                accused(host.id, event),
            ),
        };
        let raft = view.raft();
        let has_another = matches!(input, StepInput::Up(it) if view.link(it.peer.node).is_some());
        Some(Before {
            input,
            sender,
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

    /// How long the faults may still last.
    fn until_heal(&self) -> Duration {
        let heal = self.plan.heal.unwrap_or(self.plan.end);
        Duration::from_nanos(heal.ns().saturating_sub(self.now))
    }

    /// The host at the other end of a connection, and whether the connection is a detour.
    pub(super) fn other_end(&self, index: usize, link: LinkId) -> Option<(usize, bool)> {
        let (conn, end) = self.end_of(index, link)?;
        let conn = self.conns[conn].as_ref()?;
        Some((conn.ends[1 - end].host, conn.is_detour))
    }
}

fn step_input(
    host: &Host,
    view: View<'_>,
    sender: Option<NodeId>,
    event: &Event,
    until_heal: Duration,
) -> StepInput {
    match event {
        Event::Received { message, .. } => {
            sender.map_or(StepInput::Other, |from| message_input(view, from, message))
        }
        Event::LinkUp(arrival) => StepInput::Up(*arrival),
        Event::LinkDown { link } => StepInput::Down(*link),
        Event::Command { ticket, command } if *ticket != Ticket(0) => StepInput::Asked {
            ticket: *ticket,
            longer_ns: answered_once::longer_ns(command, &host.config, until_heal),
        },
        Event::Command { .. }
        | Event::Tick
        | Event::DialFailed { .. }
        | Event::Persisted(_)
        | Event::DiskStalled => StepInput::Other,
    }
}

/// Classifies a message. Replication from neither a voter nor the leader counts as `Other`.
fn message_input(view: View<'_>, from: NodeId, message: &Message) -> StepInput {
    let raft = view.raft();
    let append = |term, matched, commit| {
        let own = raft.soft_state();
        // A leader whose removal is committed is obeyed only until the end of its term.
        match own.leader == Some(from) && term <= own.term || raft.is_voter_in_log(from) {
            true => StepInput::Append {
                from,
                term,
                matched,
                commit,
            },
            false => StepInput::Other,
        }
    };
    let is_obeyed = || raft.soft_state().leader == Some(from) || raft.is_voter_in_log(from);
    match message {
        Message::Raft(raft::Message::Append(it)) => {
            let matched = LogIndex(it.prev_index.0 + it.entries.len() as u64);
            append(it.term, matched, it.commit)
        }
        Message::Raft(raft::Message::Heartbeat(it)) => {
            // By the log matching property, a heartbeat matches a log that ends in its term.
            let last = Some(raft.last_index()).filter(|last| raft.term_at(*last) == Some(it.term));
            append(it.term, last.unwrap_or(LogIndex(0)), it.commit)
        }
        // A snapshot counts as a log that matches and is committed up to its index.
        Message::Raft(raft::Message::InstallSnapshot(it)) => {
            append(it.term, it.part.of.index, it.part.of.index)
        }
        Message::Raft(raft::Message::AppendReply(it)) if is_obeyed() => {
            StepInput::AppendReply(it.term)
        }
        Message::Raft(raft::Message::SnapshotReply(it)) if is_obeyed() => {
            StepInput::AppendReply(it.term)
        }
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
