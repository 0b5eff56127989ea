//! Writes host conditions, link changes and faults into the record of a run.

use quorate_core::id::NodeId;

use super::Simulation;
use super::host::Condition;
use crate::plan::Fault;
use crate::record::{InjectedFault, MachineCondition, NetworkLink, Record, What};

impl Simulation {
    /// Starts recording.
    pub(crate) fn keep_record(&mut self) {
        let record = Record::new(self.plan.mutant.as_deref());
        self.record = Some(Box::new(record));
        self.recorded_cuts = vec![false; self.hosts.len() * self.hosts.len()];
    }

    /// Stops recording and returns the record.
    pub(crate) fn take_record(&mut self) -> Option<Record> {
        let mut record = *self.record.take()?;
        record.end_ns = self.now;
        Some(record)
    }

    /// Records changes to pauses, slow disks and cut links. Called after each event.
    pub(super) fn note_conditions(&mut self) {
        let Some(record) = self.record.as_deref_mut() else {
            return;
        };
        for host in &self.hosts {
            let condition = MachineCondition {
                is_paused: host.paused,
                is_disk_slow: host.slow_sync_ns > 0,
            };
            record.machine_condition(self.now, host.id, condition);
        }
        if self.network.changes() == self.recorded_changes {
            return;
        }
        self.recorded_changes = self.network.changes();
        let nodes = self.hosts.len();
        for (pair, seen) in self.recorded_cuts.iter_mut().enumerate() {
            let (from, to) = (pair / nodes, pair % nodes);
            let is_cut = self.network.is_cut(from, to);
            if std::mem::replace(seen, is_cut) != is_cut {
                record.links.push(NetworkLink {
                    at_ns: self.now,
                    from: self.hosts[from].id,
                    to: self.hosts[to].id,
                    is_cut,
                });
            }
        }
    }

    pub(super) fn note(&mut self, node: Option<NodeId>, what: What) {
        if let Some(record) = &mut self.record {
            record.noted(self.now, node, what);
        }
    }

    pub(super) fn note_fault(&mut self, index: usize) {
        if self.record.is_none() {
            return;
        }
        let scheduled = self.plan.faults[index].clone();
        let found = scheduled.fault.names().into_iter();
        let found: Vec<usize> = found.filter_map(|who| self.resolve(who)).collect();
        let hits = found.iter().map(|index| self.hosts[*index].id).collect();
        let needs_start =
            !scheduled.fault.is_of_network() && !matches!(scheduled.fault, Fault::Join(_));
        let remark = match (&scheduled.fault, &found[..]) {
            (_, &[host]) if needs_start && self.hosts[host].condition == Condition::Absent => {
                Some(format!("{} has not started", self.hosts[host].id))
            }
            (Fault::Ask(_, asked), &[host]) => {
                let refusal = self.refusal_of_host(host, asked);
                refusal.map(|why| format!("refused: {why}"))
            }
            (Fault::Join(_), &[host]) if self.hosts[host].process.is_some() => {
                Some(format!("no effect: {} still runs", self.hosts[host].id))
            }
            (Fault::Ask(..), []) => Some("there is no such node now".to_string()),
            _ => None,
        };
        let injected = InjectedFault {
            scheduled,
            hits,
            remark,
        };
        self.note(None, What::FaultInjected(injected));
    }
}
