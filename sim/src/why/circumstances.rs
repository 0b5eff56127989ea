//! Collects the context of a fact: connections, process starts and ends, and active faults.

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
        let mut found = Vec::new();
        let addresses = nodes.map(|node| address_of(&self.record.all, node));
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
            match &this.what {
                What::Step { .. } if this.notices().any(links) => {
                    found.push((number, "connection"));
                }
                What::Step {
                    event: Event::DialFailed { address, .. },
                    ..
                } if addresses.contains(&Some(*address)) => found.push((number, "dial failed")),
                What::Started { .. }
                | What::Crashed { .. }
                | What::Stopped(_)
                | What::Ended(_)
                | What::Resumed => {
                    found.push((number, "process"));
                    found.extend(this.cause.map(|cause| (cause, "fault")));
                }
                What::Step { .. }
                | What::FaultInjected { .. }
                | What::Healed
                | What::Violated(_) => {}
            }
        }
        // A process may seem to end before its last message, because a crash loses the unwritten
        // tail of its recording.
        for node in nodes {
            if let Some(ended) = self.end_of(node, until) {
                found.push((ended, "process"));
                found.extend(self.record.all[ended].cause.map(|cause| (cause, "fault")));
            }
        }
        let (from_ns, until_ns) = (self.record.all[since].at_ns, self.record.all[until].at_ns);
        for period in periods(&self.record.all[..=until]) {
            let concerns = period.hits.is_empty() || period.hits.iter().any(|n| nodes.contains(n));
            if concerns && period.from_ns <= until_ns && period.until_ns >= from_ns {
                found.push((period.number, "fault"));
            }
        }
        found
            .into_iter()
            .for_each(|(number, part)| self.add(number, part));
    }

    /// The event that ended the node's process, if the node is down at `until`.
    fn end_of(&self, node: NodeId, until: usize) -> Option<usize> {
        let ends = |h: &TraceEvent| {
            matches!(
                h.what,
                What::Crashed { .. } | What::Stopped(_) | What::Ended(_)
            )
        };
        let starts_or_ends = |h: &TraceEvent| ends(h) || matches!(h.what, What::Started { .. });
        let last = self.last(until + 1, |h| h.node == Some(node) && starts_or_ends(h))?;
        ends(&self.record.all[last]).then_some(last)
    }
}
