//! Formats trace events: events, actions, messages, faults and notices, each as one short phrase.

mod messages;
mod notices;

use std::fmt::Display;

use quorate_core::control;
use quorate_core::durable::Record as Durable;
use quorate_core::gossip::StateEntry;
use quorate_core::id::NodeId;
use quorate_core::node::{Action, Answer, Arrival, Command, Event, MachineWork, Refusal};
use quorate_core::raft;
use quorate_core::recording::Tail;
use quorate_core::time::Wake;

use crate::expect::belief;
use crate::plan::{CrashPoint, Fault, ScheduledFault, Who};
use crate::record::{TraceEvent, What};

pub use messages::message;
pub(crate) use messages::name_and_text;
pub use notices::{Change, notice, notice_among};

/// Formats a simulated time as a fixed-width column.
#[must_use]
pub fn moment(at_ns: u64) -> String {
    let millis = at_ns / 1_000_000;
    let time = format!("{}.{:03}s", millis / 1_000, millis % 1_000);
    format!("t={time:<7}")
}

/// Formats a node id; `--` for an event of the whole simulation.
#[must_use]
pub fn node(node: Option<NodeId>) -> String {
    node.map_or("--".to_string(), |node| node.to_string())
}

/// Formats the items with a separator between them.
pub(crate) fn joined(items: impl IntoIterator<Item: Display>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|it| it.to_string()).collect();
    items.join(separator)
}

pub(crate) fn or_nobody(node: Option<impl Display>) -> String {
    node.map_or("nobody".to_string(), |node| node.to_string())
}

/// Formats one line: the time, the node, and the text.
#[must_use]
pub fn line(at_ns: u64, at: Option<NodeId>, words: &str) -> String {
    format!("{} {:<3} {words}", moment(at_ns), node(at))
}

/// Formats a trace event as one phrase.
#[must_use]
pub fn trace_event(this: &TraceEvent) -> String {
    match &this.what {
        What::Step(step) => event(&step.event, step.due, this.peer),
        What::FaultInjected(it) => {
            let (kind, fault) = (kind(&it.scheduled.fault), fault(&it.scheduled, &it.hits));
            match &it.remark {
                Some(remark) => format!("{kind}: {fault} ({remark})"),
                None => format!("{kind}: {fault}"),
            }
        }
        What::Started { boot, .. } => format!("process starts, boot {boot}"),
        What::Crashed { moment } => format!("process crashes ({})", reached(*moment)),
        What::Stopped(why) => format!("process ends ({why})"),
        What::Ended { tail, runs_on } => format!("recording {}", tail_of(*tail, *runs_on)),
        What::Paused(span) => format!("process is paused: its next step is {span} later"),
        What::Resumed => "process resumes".to_string(),
        What::Healed => "all faults are healed".to_string(),
        What::Violated(violation) => format!("VIOLATION {violation}"),
    }
}

/// The label of a plan event. A plan stores commands and repairs as faults too.
fn kind(fault: &Fault) -> &'static str {
    if matches!(fault, Fault::Ask(..) | Fault::Join(_)) {
        "command"
    } else if fault.is_benign() {
        "repair"
    } else {
        "fault"
    }
}

/// How a recording ends, and whether its process is known to have run on.
#[must_use]
pub fn tail_of(tail: Tail, runs_on: bool) -> String {
    let process = match runs_on {
        true => "the process ran on for at least 1 s",
        false => "the process died or was still running",
    };
    match tail {
        Tail::Ended(end) => format!("ends: {end}"),
        Tail::Cut { torn: 0 } => format!("breaks off: {process}"),
        Tail::Cut { torn } => format!("breaks off in {torn} torn bytes: {process}"),
    }
}

/// An event in one phrase.
#[must_use]
pub fn event(event: &Event, due: Option<Wake>, peer: Option<NodeId>) -> String {
    let other = peer.map_or("?".to_string(), |peer| peer.to_string());
    match event {
        Event::Tick => match due {
            Some(due) => format!("timer {due:?}"),
            None => "tick".to_string(),
        },
        Event::LinkUp(Arrival { peer, dialed, .. }) => {
            let direction = if *dialed { "outbound" } else { "inbound" };
            format!("connection up with {peer} ({direction})")
        }
        Event::LinkDown { .. } => format!("connection down with {other}"),
        Event::DialFailed {
            address,
            is_refused: true,
        } => format!("connection refused by {address}"),
        Event::DialFailed { address, .. } => format!("cannot connect to {address}"),
        Event::Received { message, .. } => format!("from {other}: {}", self::message(message)),
        Event::Persisted(lsn) => format!("durable up to record {}", lsn.0),
        Event::DiskStalled => "disk stalled".to_string(),
        Event::Command { command, .. } => format!("is asked to {}", asked(command)),
    }
}

fn asked(command: &Command) -> String {
    match command {
        Command::Join { seeds } => format!("join through {} addresses", seeds.len()),
        Command::Leave => "leave".to_string(),
        Command::Propose {
            command: control::Command::RemoveNode { node },
            ..
        } => format!("remove {node}"),
        Command::Propose {
            request: Some((client, request)),
            ..
        } => format!("propose request {request} of {client}"),
        Command::Propose { request: None, .. } => "propose".to_string(),
        Command::TransferLeadership { to: Some(to) } => format!("hand over to {to}"),
        Command::TransferLeadership { to: None } => "hand over".to_string(),
        Command::Members => "list its members".to_string(),
        Command::Status => "report its status".to_string(),
        Command::Role { role } => format!("report the holder of {role}"),
        Command::ReadLatest { key } => format!("read {key} linearizably"),
        Command::ConfirmRead => "confirm a read for its host".to_string(),
        Command::MachineSaved { machine, index, .. } => {
            format!("keep the state of {machine} as of {index}")
        }
        Command::Read { key } => format!("read {key}"),
        Command::SetState { key, .. } => format!("write {key} of its state"),
        Command::Offer(change) => format!("offer {change:?}"),
        Command::DeleteState { key } => format!("delete {key} of its state"),
        Command::ReadState { of: Some(node), .. } => format!("read the state of {node}"),
        Command::ReadState { of: None, .. } => "read the state of all nodes".to_string(),
        Command::Measured(links) => format!("record measurements of {} links", links.len()),
        Command::Discovered { addresses, .. } => format!("try {} addresses", addresses.len()),
        Command::Backup { offset } => format!("back up its state from byte {offset}"),
        Command::AddNode { node, address } => format!("add {node} at {address}"),
    }
}

/// An answer to a command in one phrase.
#[must_use]
pub fn answer(answer: &Result<Answer, Refusal>) -> String {
    let answer = match answer {
        Ok(answer) => answer,
        Err(refusal) => return format!("refuses: {refusal}"),
    };
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "the `Debug` text of the other answers is short enough"
    )]
    let words = match answer {
        Answer::Applied {
            outcome: Err(refused),
            ..
        } => return format!("refuses: {refused}"),
        Answer::Applied {
            index,
            outcome: Ok(effect),
        } => format!("{effect:?} at entry {index}"),
        Answer::Transferred { to } => format!("{to} leads"),
        Answer::Status(it) => format!(
            "{:?} in term {}, led by {}, voters {}, commit {}, applied {}",
            it.role,
            it.term,
            or_nobody(it.leader),
            it.voters,
            it.commit,
            it.applied
        ),
        Answer::Members(members) => {
            let members = members.iter();
            let members = members.map(|it| format!("{} {}", it.peer(), belief(it.state)));
            format!("[{}]", joined(members, ", "))
        }
        Answer::Role(Some(role)) => {
            let holder = or_nobody(role.holder);
            format!("held by {holder} under {}", role.epoch)
        }
        Answer::Register(Some(it)) => {
            let value = String::from_utf8_lossy(&it.value);
            format!("{value:?}, version {} under {}", it.version, it.epoch)
        }
        Answer::Role(None) | Answer::Register(None) => "there is none".to_string(),
        Answer::State(entries) => {
            let entry = |it: &StateEntry| {
                let value = String::from_utf8_lossy(&it.value);
                format!("{} of {} = {value:?}", it.key, it.owner)
            };
            format!("[{}]", joined(entries.iter().map(entry), ", "))
        }
        other => format!("{other:?}"),
    };
    format!("answers: {words}")
}

fn machine_work(work: &MachineWork) -> String {
    match work {
        MachineWork::Apply { index, command, .. } => {
            format!("has {} apply entry {index}", command.machine)
        }
        MachineWork::Save { index } => format!("has its host save the state at {index}"),
        MachineWork::Restore { index, .. } => format!("has its host restore the state at {index}"),
    }
}

/// The actions of a step, each in one phrase.
pub fn actions(all: &[Action]) -> impl Iterator<Item = String> {
    all.iter().filter_map(|it| action(all, it))
}

/// Formats one action of the step whose actions are `all`. Returns `None` for admissions and route
/// updates, which only the host sees.
#[must_use]
pub fn action(all: &[Action], action: &Action) -> Option<String> {
    Some(match action {
        Action::Send { to, message, .. } => format!("sends {to} {}", self::message(message)),
        Action::Dial { address, .. } => format!("dials {address}"),
        Action::DialThrough { relay, node, .. } => {
            format!("dials {node} through {}", relay.node)
        }
        Action::Hangup { .. } => "closes a connection".to_string(),
        Action::Persist { lsn, record } => format!("writes record {}: {}", lsn.0, written(record)),
        Action::Reply { ticket, answer } => match answer {
            Ok(_) => format!("answers {ticket}"),
            Err(refusal) => format!("refuses {ticket}: {refusal}"),
        },
        Action::Machines(work) => machine_work(work),
        Action::Admit { .. } | Action::PublishRoutes(_) => return None,
        Action::Halt(incompatible) => format!("halts: {incompatible}"),
        Action::Notify(notice) => format!("reports: {}", notice_among(all, notice, None)),
    })
}

fn written(record: &Durable) -> String {
    match record {
        Durable::Boot { boot } => format!("boot {boot}"),
        Durable::BootstrapId(id) => format!("bootstrap id {id}"),
        Durable::Raft(raft::Record::HardState { term, vote }) => match vote {
            Some(vote) => format!("term {term}, vote for {vote}"),
            None => format!("term {term}, no vote"),
        },
        Durable::Raft(raft::Record::Append { entries }) => {
            let first = entries.first().map_or(0, |entry| entry.index.0);
            format!("{} entries from {first}", entries.len())
        }
        Durable::Raft(raft::Record::Snapshot(part)) => {
            let (of, from) = (&part.of, part.offset);
            let to = from + part.bytes.len() as u64;
            format!("snapshot of {}, bytes {from}-{to} of {}", of.index, of.len)
        }
        Durable::Raft(raft::Record::LogTail { entries, .. }) => {
            format!("{} entries after the snapshot", entries.len())
        }
        Durable::Raft(raft::Record::Rebuild { .. }) => "rebuild needed".to_string(),
        Durable::Raft(raft::Record::Rebuilt) => "rebuild complete".to_string(),
        Durable::Raft(raft::Record::NewLog { id }) => format!("new log with id {id:016x}"),
        Durable::Raft(raft::Record::Bootstrapped { voters }) => {
            let count = voters.len();
            format!("{count} initial voters have bootstrapped the cluster")
        }
    }
}

/// Describes the crash point that was reached.
fn reached(moment: CrashPoint) -> &'static str {
    match moment {
        CrashPoint::Now => "at once",
        CrashPoint::Persist(_) => "record written, not durable",
        CrashPoint::Vote(_) => "vote written, not durable",
        CrashPoint::VoteSent(_) => "vote sent",
        CrashPoint::Synced(_) => "sync complete",
    }
}

/// Formats a fault in scenario syntax, with the nodes that `leader` or `follower` resolved to.
#[must_use]
pub fn fault(scheduled: &ScheduledFault, hits: &[NodeId]) -> String {
    let is_role = |who: &Who| matches!(who, Who::Role(_));
    if hits.is_empty() || !scheduled.fault.names().iter().any(is_role) {
        return scheduled.to_string();
    }
    format!("{scheduled} = {}", joined(hits, " "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::RaftRole;
    use crate::span::Span;
    use quorate_core::id::{Peer, Term};
    use quorate_core::membership::{self, MemberEvent};
    use quorate_core::notice::Notice;
    use quorate_core::raft::Cause;
    use std::time::Duration;

    #[test]
    fn causes_and_accusers_are_named() {
        let silent = Notice::Raft(raft::Notice::RoleChanged {
            from: raft::Role::Follower,
            to: raft::Role::PreCandidate,
            term: Term(4),
            cause: Cause::Silence(Duration::from_millis(287)),
        });
        let told = notice(&silent, None);
        assert_eq!(told.what, "term 4 Follower→PreCandidate");
        assert_eq!(told.why, "no heartbeat 287 ms");
        let peer = Peer {
            node: NodeId(3),
            boot: 1,
        };
        let evidence = membership::Evidence::of(NodeId(2));
        let accused = Notice::Member(MemberEvent::Suspected { peer, evidence });
        let told = notice(&accused, Some(NodeId(5)));
        assert_eq!(told.what, "suspects n3#1");
        assert_eq!(told.why, "accused by n2, on a message from n5");
    }

    #[test]
    fn fault_by_role_names_the_resolved_node() {
        let pause = ScheduledFault {
            at: Span::ZERO,
            fault: Fault::Pause(Who::Role(RaftRole::Leader)),
            lasts: Some(Span::from_ms(900)),
        };
        assert_eq!(fault(&pause, &[NodeId(4)]), "pause leader for 900ms = n4");
        assert_eq!(moment(1_031_900_000), "t=1.031s ");
    }
}
