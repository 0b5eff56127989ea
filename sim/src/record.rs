//! The record of a run: all trace events, in order, each with its cause.
//!
//! The trace hash shows whether two runs were equal; the record shows what happened in them. The
//! timeline, `why`, the diff and the HTML view are all built from it alone. It is kept only on
//! request, because it costs a copy of every event.
//!
//! It holds no node states. [`ReplayedNodes`] recomputes them by starting each boot from its
//! recorded state and stepping it with the recorded events.
//!
//! * I1: a trace event's cause is an earlier trace event of the same record.
//! * I2: a message is matched to its sending by its connection, its direction and its content, in
//!   the order of sending; so a message that was lost is never taken for its repetition over
//!   another connection.
//!
//! The record never guesses a cause. An event without a recorded one, such as a connection that
//! times out behind a cut, has none.

mod replayed_nodes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use quorate_core::id::{LinkId, Lsn, NodeId};
use quorate_core::node::{Action, Arrival, Event};
use quorate_core::notice::Notice;
use quorate_core::recording::{Start, Tail};
use quorate_core::time::{Time, Wake};
use quorate_core::wire::Message;

pub use self::replayed_nodes::{ReplayedNode, ReplayedNodes};
use crate::checkers::Violation;
use crate::plan::{CrashPoint, Fault, ScheduledFault};
use crate::span::Span;
use crate::trace::digest;

/// The kind and the data of a trace event.
#[derive(Clone, Debug)]
pub enum What {
    /// A node was stepped.
    Step(Step),
    /// A fault of the plan was injected.
    FaultInjected(InjectedFault),
    /// A process was started.
    Started {
        /// Its boot.
        boot: u64,
        /// The configuration, durable state and seed that the node starts with.
        start: Box<Start>,
    },
    /// A process ended by itself, for this reason.
    Stopped(&'static str),
    /// A process crashed.
    Crashed {
        /// The crash point that it reached.
        moment: CrashPoint,
    },
    /// The recording of a real node's boot ends.
    Ended {
        /// How it ends.
        tail: Tail,
        /// The process is known to have run on.
        runs_on: bool,
    },
    /// A real node takes no step for this long, although a timer comes due.
    Paused(Span),
    /// A paused process resumes.
    Resumed,
    /// Everything was healed.
    Healed,
    /// A checker found a violation.
    Violated(Violation),
}

impl What {
    /// Whether a recording ends while its process runs on.
    pub(crate) fn is_recorder_stop(&self) -> bool {
        matches!(self, What::Ended { runs_on: true, .. })
    }
}

/// A fault of the plan, as it was injected.
#[derive(Clone, Debug)]
pub struct InjectedFault {
    /// The fault.
    pub scheduled: ScheduledFault,
    /// The nodes that it named, with roles resolved. Empty if it concerns all nodes, or if no node
    /// had the role.
    pub hits: Vec<NodeId>,
    /// Why it does not have its usual effect: its node has not started or still runs, or the host
    /// refuses.
    pub remark: Option<String>,
}

/// One event of a run.
#[derive(Clone, Debug)]
pub struct TraceEvent {
    /// When, in simulated nanoseconds.
    pub at_ns: u64,
    /// The node concerned; `None` for an event of the whole simulation.
    pub node: Option<NodeId>,
    /// The kind of event and its data.
    pub what: What,
    /// The node at the other end of the connection concerned, if one is.
    pub peer: Option<NodeId>,
    /// The number of the trace event that caused it, if that is recorded.
    pub cause: Option<usize>,
}

impl TraceEvent {
    /// The notices that the step emitted.
    pub fn notices(&self) -> impl Iterator<Item = &Notice> {
        self.actions().iter().filter_map(|action| {
            let Action::Notify(notice) = action else {
                return None;
            };
            Some(notice)
        })
    }

    /// The actions of the step; empty if the event is not a step.
    #[must_use]
    pub fn actions(&self) -> &[Action] {
        let What::Step(step) = &self.what else {
            return &[];
        };
        &step.actions
    }

    /// The event a node was stepped with.
    #[must_use]
    pub fn event(&self) -> Option<&Event> {
        let What::Step(step) = &self.what else {
            return None;
        };
        Some(&step.event)
    }

    /// The message that the node received in this step.
    #[must_use]
    pub fn received(&self) -> Option<&Message> {
        let Event::Received { message, .. } = self.event()? else {
            return None;
        };
        Some(message)
    }

    /// The node that sent the message which this step received.
    #[must_use]
    pub fn sender(&self) -> Option<NodeId> {
        self.received().and(self.peer)
    }

    /// The messages that the node sent in this step, each with its receiver.
    pub fn sent(&self) -> impl Iterator<Item = (NodeId, &Message)> {
        self.actions().iter().filter_map(|action| {
            let Action::Send { to, message, .. } = action else {
                return None;
            };
            Some((*to, message))
        })
    }

    /// Whether a process starts.
    #[must_use]
    pub fn is_start(&self) -> bool {
        matches!(self.what, What::Started { .. })
    }

    /// Whether a process or its recording ends.
    #[must_use]
    pub fn is_end(&self) -> bool {
        matches!(
            self.what,
            What::Crashed { .. } | What::Stopped(_) | What::Ended { .. }
        )
    }
}

/// One step of a node: its input event and the actions it produced.
#[derive(Clone, Debug)]
pub struct Step {
    /// The time by the node's own clock.
    pub now: Time,
    /// The input of the step.
    pub event: Event,
    /// Which timer was due, if the event is a tick.
    pub due: Option<Wake>,
    /// The output of the step.
    pub actions: Vec<Action>,
}

/// A directed link was cut or opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkLink {
    /// The simulated time.
    pub at_ns: u64,
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// Cut, or open again.
    pub is_cut: bool,
}

/// The temporary faults that are in force on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MachineCondition {
    /// Its process is paused.
    pub is_paused: bool,
    /// Its disk is slower than it was.
    pub is_disk_slow: bool,
}

/// A change of a machine's condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConditionChange {
    /// The number of the next trace event.
    pub before: usize,
    /// The simulated time.
    pub at_ns: u64,
    /// The affected node.
    pub node: NodeId,
    /// The condition from then on.
    pub condition: MachineCondition,
}

/// The simulation's index of a connection, and of one of its two ends.
pub type End = (usize, usize);

/// Looks up the connection and end of each link of one process.
pub type Ends<'a> = dyn Fn(LinkId) -> Option<End> + 'a;

/// Everything that happened in a run.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The trace events in order. An event's number is its index.
    pub all: Vec<TraceEvent>,
    /// Every cut and reopening of a link.
    pub links: Vec<NetworkLink>,
    /// Every change of a machine's condition.
    pub condition_changes: Vec<ConditionChange>,
    /// When it ended.
    pub end_ns: u64,
    /// The mutant that was active in every node.
    mutant: Option<String>,
    /// The sends of unread messages, by connection, sending end and digest of the content.
    sent: BTreeMap<(usize, usize, u64), VecDeque<usize>>,
    written: BTreeMap<(NodeId, Lsn), usize>,
    dialed: BTreeMap<(NodeId, SocketAddr), usize>,
    closed: BTreeMap<usize, usize>,
    peers: BTreeMap<End, NodeId>,
    /// The last fault that crashes each node, which may take effect later.
    pending_crashes: BTreeMap<NodeId, usize>,
    /// The last end of each node's process.
    ended: BTreeMap<NodeId, usize>,
    /// The last pause of each node.
    paused: BTreeMap<NodeId, usize>,
    conditions: BTreeMap<NodeId, MachineCondition>,
}

impl Record {
    /// Creates an empty record. `mutant` is the mutant that is active in the nodes, if any.
    #[must_use]
    pub fn new(mutant: Option<&str>) -> Record {
        Record {
            mutant: mutant.map(str::to_string),
            ..Record::default()
        }
    }

    /// The nodes that were ever started, in order.
    #[must_use]
    pub fn nodes(&self) -> Vec<NodeId> {
        let nodes = self.all.iter().filter(|this| this.is_start());
        let nodes: BTreeSet<NodeId> = nodes.filter_map(|this| this.node).collect();
        nodes.into_iter().collect()
    }

    /// Records a step of a node.
    pub fn stepped(&mut self, at_ns: u64, node: NodeId, step: Step, ends: &Ends<'_>) {
        let number = self.all.len();
        let conn = link_of(&step.event).and_then(ends);
        if let (Event::LinkUp(Arrival { peer, .. }), Some(end)) = (&step.event, conn) {
            self.peers.insert(end, peer.node);
        }
        let cause = self.cause_of(node, &step.event, conn);
        if let (Event::LinkDown { .. }, Some((conn, _))) = (&step.event, conn) {
            self.closed.entry(conn).or_insert(number);
        }
        for action in &step.actions {
            self.remember(number, node, action, ends);
        }
        self.end_ns = at_ns;
        self.all.push(TraceEvent {
            at_ns,
            node: Some(node),
            peer: conn.and_then(|end| self.peers.get(&end).copied()),
            cause,
            what: What::Step(step),
        });
    }

    /// Records an event that is not a step.
    pub fn noted(&mut self, at_ns: u64, node: Option<NodeId>, what: What) {
        let number = self.all.len();
        let known = |of: &BTreeMap<NodeId, usize>| node.and_then(|node| of.get(&node).copied());
        let cause = match &what {
            What::FaultInjected(injected) => {
                let hit = injected.hits.first().map(|who| (*who, number));
                if let Fault::Crash(..) | Fault::FailDisk(_) = injected.scheduled.fault {
                    self.pending_crashes.extend(hit);
                } else if let Fault::Pause(_) = injected.scheduled.fault {
                    self.paused.extend(hit);
                }
                None
            }
            What::Started { .. } => known(&self.ended),
            What::Resumed => known(&self.paused),
            What::Crashed { .. } => known(&self.pending_crashes),
            What::Stopped(_)
            | What::Ended { .. }
            | What::Paused(_)
            | What::Healed
            | What::Step(_) => None,
            What::Violated(_) => number.checked_sub(1),
        };
        let this = TraceEvent {
            at_ns,
            node,
            what,
            peer: None,
            cause,
        };
        if this.is_end() {
            self.ended.extend(node.map(|node| (node, number)));
        } else if let What::Paused(_) = this.what {
            self.paused.extend(node.map(|node| (node, number)));
        }
        self.end_ns = at_ns;
        self.all.push(this);
    }

    /// Records that the last trace event, the end of a process, closed these connections.
    pub fn closed(&mut self, links: &[End]) {
        let Some(last) = self.all.len().checked_sub(1) else {
            return;
        };
        for (conn, _) in links {
            self.closed.entry(*conn).or_insert(last);
        }
    }

    /// A connection refused a message, so the last matching send from this end is lost.
    pub fn refused(&mut self, end: End, message: &Message) {
        if let Some(sent) = self.sent.get_mut(&(end.0, end.1, digest(message))) {
            sent.pop_back();
        }
    }

    /// Records the condition of a node's machine, if it has changed.
    pub fn machine_condition(&mut self, at_ns: u64, node: NodeId, condition: MachineCondition) {
        if self.conditions.insert(node, condition).unwrap_or_default() != condition {
            self.condition_changes.push(ConditionChange {
                before: self.all.len(),
                at_ns,
                node,
                condition,
            });
        }
    }

    /// The unread messages on connections that are still open at trace event `at`. Each item is
    /// the trace event that sent the message, its receiver, and the hash of its content.
    pub fn under_way(&self, at: usize) -> impl Iterator<Item = (usize, NodeId, u64)> {
        let is_open = move |conn: &usize| self.closed.get(conn).is_none_or(|it| *it > at);
        let open = self.sent.iter().filter(move |(key, _)| is_open(&key.0));
        open.flat_map(|((conn, end, digest), sent)| {
            let to = self.peers.get(&(*conn, *end)).copied();
            sent.iter()
                .filter_map(move |number| Some((*number, to?, *digest)))
        })
    }

    fn cause_of(&mut self, node: NodeId, event: &Event, conn: Option<End>) -> Option<usize> {
        match event {
            Event::Received { message, .. } => {
                let (conn, end) = conn?;
                let key = (conn, 1 - end, digest(message));
                self.sent.get_mut(&key)?.pop_front()
            }
            Event::Persisted(lsn) => self.written.get(&(node, *lsn)).copied(),
            Event::LinkUp(Arrival {
                address, dialed, ..
            }) => dialed.then(|| self.dialed.get(&(node, *address)).copied())?,
            Event::DialFailed { address, .. } => self.dialed.get(&(node, *address)).copied(),
            Event::LinkDown { .. } => self.closed.get(&conn?.0).copied(),
            Event::Tick | Event::DiskStalled | Event::Command { .. } => None,
        }
    }

    fn remember(&mut self, number: usize, node: NodeId, action: &Action, ends: &Ends<'_>) {
        if let Action::Send { link, message, .. } = action
            && let Some((conn, end)) = ends(*link)
        {
            let key = (conn, end, digest(message));
            self.sent.entry(key).or_default().push_back(number);
        } else if let Action::Persist { lsn, .. } = action {
            self.written.insert((node, *lsn), number);
        } else if let Action::Dial { address, .. } | Action::DialThrough { address, .. } = action {
            self.dialed.insert((node, *address), number);
        } else if let Action::Hangup { link } = action
            && let Some((conn, _)) = ends(*link)
        {
            self.closed.entry(conn).or_insert(number);
        }
    }
}

fn link_of(event: &Event) -> Option<LinkId> {
    let (Event::LinkUp(Arrival { link, .. })
    | Event::LinkDown { link }
    | Event::Received { link, .. }) = event
    else {
        return None;
    };
    Some(*link)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::des;
    use crate::scenarios;

    #[test]
    fn causes_lie_before_their_effects_and_nearly_every_message_has_one() {
        let plan = scenarios::find("leader-crash").unwrap().plan(3);
        let (report, record) = des::record(&plan);
        assert_eq!(
            record.all.iter().filter(|it| it.event().is_some()).count() as u64,
            { report.totals.events }
        );
        let (mut received, mut explained) = (0, 0);
        for (number, this) in record.all.iter().enumerate() {
            assert!(this.cause.is_none_or(|cause| cause < number));
            let Some(Event::Received { message, .. }) = this.event() else {
                continue;
            };
            received += 1;
            let Some(cause) = this.cause else { continue };
            explained += 1;
            let cause = &record.all[cause];
            assert_eq!(cause.node, this.peer, "sent by the other end");
            let sends =
                |action: &Action| matches!(action, Action::Send { message: m, .. } if m == message);
            assert!(cause.actions().iter().any(sends));
        }
        assert!(received > 1_000);
        assert_eq!(received, explained);
    }

    #[test]
    fn pause_of_a_crashed_node_is_not_the_cause_of_its_restart() {
        let text = "at 1s crash n1, restart after 1s\nat 1500ms pause n1 for 100ms\nend at 3s";
        let (_, record) = des::record(&crate::plan::Plan::from_text("t", text).unwrap());
        let mut events = record.all.iter();
        let restart = events.rfind(|it| matches!(it.what, What::Started { .. }));
        let cause = &record.all[restart.unwrap().cause.unwrap()].what;
        assert_matches!(cause, What::Crashed { .. });
    }
}
