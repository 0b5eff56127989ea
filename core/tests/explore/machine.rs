//! One node: the production Raft state machine and gate, composed as in `Node`, over a disk whose
//! writes stay pending until a `Sync` event.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use quorate_core::durable::gate::Gate;
use quorate_core::durable::{Durable, Record};
use quorate_core::id::{LogIndex, Lsn, NodeId, Term};
use quorate_core::raft::{self, Config, Entry, Input, Message, Output, Raft, Recovered, Role};
use quorate_core::seed::{Random, Seed, Stream};
use quorate_core::time::Time;

use crate::bounds::Bounds;
use crate::network::{Envelope, Packet};

/// The time of every event except a timeout. Heartbeats have a zero interval, so they are due.
const NOW: Time = Time::ZERO;

/// The time of a timeout: every timer is due, and every peer has been silent for too long. A timer
/// set at this time is due again at this time. So states hold only `NOW`, `LATE` and the nanosecond
/// after `NOW`.
const LATE: Time = Time(u64::MAX);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Machine {
    pub(crate) raft: Raft,
    gate: Gate<(NodeId, Message)>,
    /// The messages to other nodes that the gate holds, without duplicates: the network duplicates
    /// messages anyway.
    promised: Vec<(NodeId, Message)>,
    /// Written, not yet durable.
    pub(crate) pending: VecDeque<(Lsn, Record)>,
    pub(crate) durable: Durable,
}

/// The externally visible results of a step.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) sent: Vec<Envelope>,
    pub(crate) committed: Vec<Entry>,
}

/// An input to a machine.
#[derive(Clone, Debug, PartialEq, Hash)]
pub(crate) enum Event {
    /// The timer of its role fires: an election begins, or a leader fails its quorum check.
    Timeout,
    /// A leader's heartbeat is due.
    Heartbeat,
    /// The node suspects its leader. A long silence of the leader has the same effect.
    SuspectLeader,
    /// The connection to a node breaks and comes up again.
    Reconnect(NodeId),
    /// A client proposes.
    Propose(u8),
    /// The host requests a change of the voters.
    Change,
    /// A message arrives.
    Deliver(Packet),
    /// The oldest write becomes durable.
    Sync,
    /// The process crashes, loses its unsynced writes, and restarts.
    Crash,
}

enum Work {
    Raft(Time, Input),
    Send(Envelope),
    Release,
}

fn random() -> Random {
    Seed::from_number(0).stream(Stream::Raft)
}

impl Machine {
    pub(crate) fn start(me: NodeId, bounds: &Bounds, recovered: Recovered) -> Machine {
        let config = Config {
            heartbeat_interval: Duration::ZERO,
            learner_heartbeat_divisor: 5,
            election_timeout_min: Duration::from_nanos(1),
            election_timeout_max: Duration::from_nanos(1),
            // Time stands still here, and the network already delays and loses the commit index.
            commit_piggyback: Duration::ZERO,
            entries_per_append_max: bounds.entries_per_append_max,
            bytes_per_append_max: 1024,
            appends_in_flight_max: 4,
            uncommitted_max: 64,
            uncommitted_bytes_max: 1 << 20,
            snapshot_bytes: 1 << 20,
            ..Config::LAN
        };
        let voters: BTreeSet<NodeId> = (1..).map(NodeId).take(bounds.voters).collect();
        let mut raft = Raft::recover(config, me, voters, recovered.clone(), random(), NOW);
        raft.forget_past(random());
        Machine {
            raft,
            gate: Gate::new(Lsn(0)),
            promised: Vec::new(),
            pending: VecDeque::new(),
            durable: Durable {
                boot: 1,
                bootstrap_id: None,
                raft: recovered,
            },
        }
    }

    /// Applies an event and returns the new state. For a crash the caller uses `start` instead.
    pub(crate) fn step(
        mut self,
        me: NodeId,
        bounds: &Bounds,
        event: &Event,
        effects: &mut Effects,
    ) -> Machine {
        // The states are explored by several threads.
        #[cfg(feature = "mutants")]
        quorate_core::mutant::activate(bounds.mutant);
        let leader = self.raft.soft_state().leader;
        let before = self.raft.commit();
        let work: Vec<Work> = match event {
            Event::Timeout => vec![Work::Raft(LATE, Input::Tick)],
            Event::Heartbeat => vec![Work::Raft(NOW, Input::Tick)],
            Event::SuspectLeader => {
                let down = |node| Input::PeerDown { node, dead: false };
                leader
                    .map(|node| Work::Raft(NOW, down(node)))
                    .into_iter()
                    .collect()
            }
            Event::Reconnect(node) => {
                let (node, dead) = (*node, false);
                vec![
                    Work::Raft(NOW, Input::PeerDown { node, dead }),
                    Work::Raft(NOW, Input::PeerUp { node }),
                ]
            }
            Event::Change => {
                let data = vec![99].into();
                let change = bounds.change();
                vec![Work::Raft(NOW, Input::Change { change, data })]
            }
            Event::Propose(number) => {
                let data = vec![*number].into();
                vec![Work::Raft(NOW, Input::Propose { data: vec![data] })]
            }
            Event::Deliver(packet) => {
                let (from, message) = (packet.from, packet.message.clone());
                vec![Work::Raft(NOW, Input::Received { from, message })]
            }
            Event::Sync => {
                if let Some((lsn, record)) = self.pending.pop_front() {
                    self.durable.apply(record);
                    self.gate.persisted(lsn);
                }
                vec![Work::Release]
            }
            Event::Crash => Vec::new(),
        };
        self.dispatch(me, bounds, work, effects);
        let committed = (before.next().0..=self.raft.commit().0).map(LogIndex);
        let entries = committed.filter_map(|index| self.raft.entry(index).cloned());
        effects.committed.extend(entries);
        self.raft.forget_past(random());
        if self.pending.is_empty() && self.gate.is_empty() {
            // Only differences between LSNs matter. Resetting them merges equivalent states.
            self.gate = Gate::new(Lsn(0));
        }
        self
    }

    pub(crate) fn role(&self) -> Role {
        self.raft.soft_state().role
    }

    pub(crate) fn term(&self) -> Term {
        self.raft.soft_state().term
    }

    /// The log in memory.
    pub(crate) fn log(&self) -> impl DoubleEndedIterator<Item = &Entry> + Clone {
        let last = self.raft.last_index().0;
        (1..=last).filter_map(|i| self.raft.entry(LogIndex(i)))
    }

    /// Whether a vote is written and not durable.
    pub(crate) fn has_unsynced_vote(&self) -> bool {
        let is_vote = |(_, record): &(Lsn, Record)| match record {
            Record::Raft(raft::Record::HardState { vote, .. }) => vote.is_some(),
            Record::Raft(
                raft::Record::Append { .. }
                | raft::Record::Snapshot(_)
                | raft::Record::LogTail { .. }
                | raft::Record::Rebuild { .. }
                | raft::Record::Rebuilt
                | raft::Record::NewLog { .. }
                | raft::Record::Bootstrapped { .. },
            )
            | Record::BootstrapId(_)
            | Record::Boot { .. } => false,
        };
        self.pending.iter().any(is_vote)
    }

    /// Runs the work depth first and in order, as the dispatch of `Node` does.
    fn dispatch(
        &mut self,
        me: NodeId,
        bounds: &Bounds,
        mut stack: Vec<Work>,
        effects: &mut Effects,
    ) {
        stack.reverse();
        while let Some(work) = stack.pop() {
            let mut next = Vec::new();
            match work {
                Work::Raft(now, input) => {
                    let mut out = Vec::new();
                    self.raft.step(now, input, &BTreeSet::new(), &mut out);
                    for mut output in out {
                        (bounds.alter)(me, &mut output);
                        self.on_output(me, output, &mut next);
                    }
                }
                Work::Send(envelope) => effects.sent.push(envelope),
                Work::Release => {
                    while let Some((to, message)) = self.gate.release() {
                        self.promised
                            .retain(|held| (held.0, &held.1) != (to, &message));
                        next.push(match to == me {
                            true => Work::Raft(NOW, Input::Received { from: me, message }),
                            false => Work::Send(Envelope {
                                from: me,
                                to,
                                message,
                            }),
                        });
                    }
                }
            }
            stack.extend(next.into_iter().rev());
        }
    }

    fn on_output(&mut self, me: NodeId, output: Output, next: &mut Vec<Work>) {
        match output {
            Output::Send { to, message } => {
                next.push(Work::Send(Envelope {
                    from: me,
                    to,
                    message,
                }));
            }
            Output::Promise { to, message } => {
                let promise = (to, message);
                if to == me {
                    self.gate.hold(promise);
                } else if !self.promised.contains(&promise) {
                    self.promised.push(promise.clone());
                    self.gate.hold(promise);
                }
                next.push(Work::Release);
            }
            Output::Persist(record) => {
                let lsn = self.gate.write();
                self.pending.push_back((lsn, Record::Raft(record)));
            }
            Output::Committed { .. }
            | Output::Rejected { .. }
            | Output::Transferred(_)
            | Output::ChangeRefused { .. }
            | Output::Readable { .. }
            | Output::ReadRefused { .. }
            | Output::Voters(_)
            | Output::LeavingChanged
            | Output::DemotionNeeded { .. }
            | Output::SnapshotDue { .. }
            | Output::Assembled(_)
            | Output::Changed(_)
            | Output::Note(_) => {}
        }
    }
}
