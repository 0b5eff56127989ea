//! Merges the steps of all boots in timeline order, but always puts a send before its receive, and
//! the end of a boot before the node's next start.

use std::collections::BTreeMap;

use quorate_core::id::{NodeId, Peer};
use quorate_core::node::{Action, Event};

use super::RecordedBoot;
use super::boot::ReplayedBoot;
use super::clock::Timeline;
use super::connections::{Connections, Matches};
use crate::record::{End, MachineCondition, Record, What};

/// Merges the boots into one record.
pub(super) fn merge(
    boots: &[ReplayedBoot],
    connections: &Connections,
    matches: &Matches,
    timeline: &Timeline,
) -> Record {
    let mut merge = Merge {
        boots,
        connections,
        matches,
        timeline,
        record: Record::new(None),
        taken: vec![None; boots.len()],
    };
    let broken = broken_by_end(boots, connections);
    while let Some(index) = merge.earliest() {
        merge.take(merge.ending_peer(index, &broken).unwrap_or(index));
    }
    merge.record
}

/// The ends of connections that were still open when their process ended, each with its boot.
fn broken_by_end(boots: &[ReplayedBoot], connections: &Connections) -> BTreeMap<End, usize> {
    let mut broken = BTreeMap::new();
    for (index, (boot, links)) in boots.iter().zip(connections).enumerate() {
        if boot.info.runs_on {
            continue;
        }
        let mut open = links.clone();
        for step in &boot.steps {
            if let Event::LinkDown { link } = &step.event {
                open.remove(link);
            }
            for action in &step.actions {
                if let Action::Hangup { link } = action {
                    open.remove(link);
                }
            }
        }
        broken.extend(open.into_values().map(|end| (end, index)));
    }
    broken
}

struct Merge<'a> {
    boots: &'a [ReplayedBoot],
    connections: &'a Connections,
    matches: &'a Matches,
    timeline: &'a Timeline,
    record: Record,
    /// How many steps of each boot are merged; `None` until its start is merged.
    taken: Vec<Option<usize>>,
}

impl Merge<'_> {
    /// The boot whose next step is the earliest on the timeline.
    fn earliest(&self) -> Option<usize> {
        let next = |index: usize| Some((self.next_ns(index)?, index));
        let earliest = (0..self.boots.len()).filter_map(next).min();
        earliest.map(|(_, index)| index)
    }

    fn next_ns(&self, index: usize) -> Option<u64> {
        let this = &self.boots[index];
        let own = match self.taken[index] {
            None => this.start.now,
            Some(taken) => this.steps.get(taken)?.now,
        };
        Some(self.timeline.at(index, own.as_nanos()))
    }

    /// The unfinished boot whose end causes the next step of this one, by breaking a connection.
    /// If it ends later than clock drift explains, the connection has broken for another reason.
    fn ending_peer(&self, index: usize, broken: &BTreeMap<End, usize>) -> Option<usize> {
        let Event::LinkDown { link } = &self.boots[index].steps.get(self.taken[index]?)?.event
        else {
            return None;
        };
        let (connection, side) = *self.connections[index].get(link)?;
        let peer = *broken.get(&(connection, 1 - side))?;
        self.next_ns(peer)?;
        let last = self.boots[peer].steps.last()?.now;
        let latest = self.next_ns(index)?.saturating_add(self.timeline.drift_ns);
        (self.timeline.at(peer, last.as_nanos()) <= latest).then_some(peer)
    }

    /// Merges the next step of a boot, after all steps that it depends on. If clock drift puts an
    /// effect before its cause, causal order wins.
    fn take(&mut self, index: usize) {
        let mut open = vec![index];
        while let Some(index) = open.last().copied() {
            match self
                .pending_sender(index)
                .or_else(|| self.pending_boot(index))
            {
                Some(sender) if !open.contains(&sender) => open.push(sender),
                _ => {
                    self.take_one(index);
                    // A sender may have more to catch up with.
                    open.pop();
                }
            }
        }
    }

    /// The boot whose unmerged step sent the message that this boot receives next.
    fn pending_sender(&self, index: usize) -> Option<usize> {
        let next = self.taken[index]?;
        let (sender, step) = self.matches.get(&(index, next))?;
        let is_taken = self.taken[*sender].is_some_and(|taken| taken > *step);
        (!is_taken).then_some(*sender)
    }

    /// The previous boot of the same node, if it is unfinished and this one has not started.
    fn pending_boot(&self, index: usize) -> Option<usize> {
        let before = index
            .checked_sub(1)
            .filter(|_| self.taken[index].is_none())?;
        let node = |index: usize| self.boots[index].info.boot.node;
        (node(before) == node(index) && self.next_ns(before).is_some()).then_some(before)
    }

    /// Merges the start of a boot or its next step, and its end if no further step follows.
    fn take_one(&mut self, index: usize) {
        let Some(at_ns) = self.next_ns(index) else {
            return;
        };
        let now_ns = at_ns.max(self.record.end_ns);
        let (this, links) = (&self.boots[index], &self.connections[index]);
        let Peer { node, boot } = this.info.boot;
        if let Some(number) = self.taken[index] {
            if this.pauses.contains_key(&number) {
                self.note_pause(now_ns, node, What::Resumed);
            }
            let (step, ends) = (this.steps[number].clone(), |link| links.get(&link).copied());
            self.record.stepped(now_ns, node, step, &ends);
            if let Some(length) = this.pauses.get(&(number + 1)) {
                self.note_pause(now_ns, node, What::Paused(*length));
            }
        } else {
            let start = Box::new(this.start.clone());
            let started = What::Started { boot, start };
            self.record.noted(now_ns, Some(node), started);
        }
        self.taken[index] = Some(self.taken[index].map_or(0, |taken| taken + 1));
        if self.taken[index] == Some(this.steps.len()) {
            let RecordedBoot { tail, runs_on, .. } = this.info;
            self.record
                .noted(now_ns, Some(node), What::Ended { tail, runs_on });
            if !runs_on {
                self.record.closed(&Vec::from_iter(links.values().copied()));
            }
        }
    }

    fn note_pause(&mut self, now_ns: u64, node: NodeId, what: What) {
        let condition = MachineCondition {
            is_paused: matches!(what, What::Paused(_)),
            is_disk_slow: false,
        };
        self.record.noted(now_ns, Some(node), what);
        self.record.machine_condition(now_ns, node, condition);
    }
}
