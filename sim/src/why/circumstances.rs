//! Collects the context of a fact: connections, process starts and ends, and active faults.

use std::collections::BTreeMap;

use quorate_core::id::NodeId;
use quorate_core::node::Event;
use quorate_core::notice::Notice;

use super::Explanation;
use super::fault_period::periods;
use super::predicates::address_of;
use crate::record::{TraceEvent, What};

impl Explanation<'_> {
    /// Adds the events in `since..=until` that concern two nodes: changes of their connection,
    /// starts and ends of their processes, and the faults in force.
    pub(super) fn circumstances(&mut self, since: usize, until: usize, nodes: [NodeId; 2]) {
        let addresses = nodes.map(|node| address_of(&self.record.all[..=until], node));
        // A long outage has dozens of failed dials. The last one of each node stands for them.
        let mut failed_dials = BTreeMap::new();
        for (number, this) in self.between(since, until + 1) {
            let Some(node) = this.node.filter(|node| nodes.contains(node)) else {
                continue;
            };
            let links = |notice: &Notice| {
                let (Notice::LinkUp { peer, .. } | Notice::LinkDown { peer }) = notice else {
                    return false;
                };
                peer.node != node && nodes.contains(&peer.node)
            };
            if this.notices().any(links) {
                self.add(number, "connection");
            } else if let Some(Event::DialFailed { address, .. }) = this.event()
                && addresses.contains(&Some(*address))
            {
                failed_dials.insert(node, number);
            } else if this.is_start()
                || this.is_end()
                || matches!(this.what, What::Paused(_) | What::Resumed)
            {
                self.add(number, "process");
                self.add_cause(number, "fault");
            }
        }
        for number in failed_dials.into_values() {
            self.add(number, "dial failed");
        }
        // A process may seem to end before its last message, because a crash loses the unwritten
        // tail of its recording.
        for node in nodes {
            if let Some(last) = self.last(since, |it| it.node == Some(node))
                && let What::Paused(_) = self.record.all[last].what
            {
                self.add(last, "process");
            }
            if let Some(ended) = self.end_of(node, until) {
                self.add(ended, "process");
                self.add_cause(ended, "fault");
            }
        }
        let (from_ns, until_ns) = (self.record.all[since].at_ns, self.record.all[until].at_ns);
        for period in periods(&self.record.all[..=until]) {
            let concerns = period.hits.is_empty() || period.hits.iter().any(|n| nodes.contains(n));
            if concerns && period.from_ns <= until_ns && period.until_ns >= from_ns {
                self.add(period.number, "fault");
            }
        }
    }

    /// The event that ended the node's process, if the node is down at `until`.
    fn end_of(&self, node: NodeId, until: usize) -> Option<usize> {
        let starts_or_ends = |it: &TraceEvent| it.is_start() || it.is_end();
        let last = self.last(until + 1, |it| it.node == Some(node) && starts_or_ends(it))?;
        self.record.all[last].is_end().then_some(last)
    }
}
