//! Replays the recorded nodes: a node's state at any moment of a record.

use std::collections::BTreeMap;

use quorate_core::id::NodeId;
use quorate_core::node::{Action, Node};
use quorate_core::time::Time;

use super::{Record, TraceEvent, What};
use crate::mutants;
use crate::simulation::host_mutants::{self, HostFault};

/// One boot of a node, as replayed.
#[derive(Clone, Debug)]
pub struct ReplayedNode {
    /// The node.
    pub node: Node,
    /// Which of its boots this is, from 1.
    pub number: u64,
    /// The time by its own clock.
    pub now: Time,
}

/// All nodes of a record, replayed side by side.
#[derive(Clone, Debug)]
pub struct ReplayedNodes<'a> {
    record: &'a Record,
    next: usize,
    running: BTreeMap<NodeId, ReplayedNode>,
    actions: Vec<Action>,
}

impl<'a> ReplayedNodes<'a> {
    /// Starts before the first trace event.
    #[must_use]
    pub fn new(record: &'a Record) -> ReplayedNodes<'a> {
        ReplayedNodes {
            record,
            next: 0,
            running: BTreeMap::new(),
            actions: Vec::new(),
        }
    }

    /// Replays the next trace event, and returns it with its number.
    pub fn advance(&mut self) -> Option<(usize, &'a TraceEvent)> {
        let (number, record) = (self.next, self.record);
        let this = record.all.get(number)?;
        self.next += 1;
        if let Some(node) = this.node {
            self.replay(node, this);
        }
        Some((number, this))
    }

    /// The current boot of a node, if it is running.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<&ReplayedNode> {
        self.running.get(&node)
    }

    fn replay(&mut self, node: NodeId, this: &TraceEvent) {
        match &this.what {
            What::Started { boot, start } => {
                mutants::activate(self.record.mutant.as_deref());
                let boot = ReplayedNode {
                    node: start.node(),
                    number: *boot,
                    now: start.now,
                };
                self.running.insert(node, boot);
            }
            What::Step(step) => {
                if let Some(boot) = self.running.get_mut(&node) {
                    self.actions.clear();
                    boot.now = step.now;
                    let (node, event) = (&mut boot.node, step.event.clone());
                    let fault = HostFault::of(self.record.mutant.as_deref());
                    host_mutants::step(fault, node, step.now, event, &mut self.actions);
                }
            }
            What::Crashed { .. } | What::Stopped(_) | What::Ended { .. } => {
                self.running.remove(&node);
            }
            What::FaultInjected(_)
            | What::Paused(_)
            | What::Resumed
            | What::Healed
            | What::Violated(_) => {}
        }
    }
}

impl Record {
    /// A node after the first `trace_events` events; `None` if it is not running then.
    #[must_use]
    pub fn node_after(&self, trace_events: usize, node: NodeId) -> Option<ReplayedNode> {
        let until = trace_events.min(self.all.len());
        let own = |this: &&TraceEvent| this.node == Some(node);
        let begun = self.all[..until]
            .iter()
            .rposition(|this| own(&this) && this.is_start())?;
        let mut boots = ReplayedNodes::new(self);
        for this in self.all[begun..until].iter().filter(own) {
            boots.replay(node, this);
        }
        boots.running.remove(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::des;
    use crate::scenarios;

    #[test]
    fn replayed_node_repeats_its_actions() {
        let plan = scenarios::find("leader-crash").unwrap().plan(3);
        let (_, record) = des::record(&plan);
        let mut boots = ReplayedNodes::new(&record);
        let mut steps = 0;
        while let Some((_, this)) = boots.advance() {
            if let What::Step(step) = &this.what {
                assert_eq!(boots.actions, step.actions);
                steps += 1;
            }
        }
        assert!(steps > 1_000);
        let last = record.all.len();
        for node in record.nodes() {
            let again = record.node_after(last, node).map(|boot| boot.node);
            assert_eq!(again.as_ref(), boots.get(node).map(|boot| &boot.node));
        }
        assert!(record.node_after(0, NodeId(1)).is_none());
        assert!(record.node_after(last, NodeId(99)).is_none());
    }
}
