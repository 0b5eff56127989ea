//! Counts the steps of nodes by kind of event.

use quorate_core::node::Event;
use quorate_core::wire::Message;
use serde::{Serialize, Serializer};

use crate::words::words;

words! {
    /// The kind of event that a step handled.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum Kind {
        /// A timer.
        Tick = "tick",
        /// A message of SWIM.
        Membership = "membership message",
        /// A message of Raft.
        Raft = "consensus message",
        /// A message about the control log, such as a forwarded proposal.
        Control = "control message",
        /// A message of gossip.
        Gossip = "state message",
        /// A sync has completed or stalls.
        Persisted = "records durable",
        /// A command of the host.
        Command = "command",
        /// A connection has opened, closed or failed.
        Connection = "connection up or down",
    }
}

const KINDS: usize = Kind::ALL.len();

impl Kind {
    /// The kind of this event.
    #[must_use]
    pub fn of(event: &Event) -> Kind {
        match event {
            Event::Tick => Kind::Tick,
            Event::Received { message, .. } => match message {
                Message::Membership(_) => Kind::Membership,
                Message::Raft(_) => Kind::Raft,
                Message::Control(_) => Kind::Control,
                Message::Gossip(_) => Kind::Gossip,
            },
            Event::Persisted(_) | Event::DiskStalled => Kind::Persisted,
            Event::Command { .. } => Kind::Command,
            Event::LinkUp(_) | Event::LinkDown { .. } | Event::DialFailed { .. } => {
                Kind::Connection
            }
        }
    }
}

/// The number of steps of each kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Steps([u64; KINDS]);

impl Steps {
    /// Counts one step.
    pub fn count(&mut self, kind: Kind) {
        self.0[kind as usize] += 1;
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, others: &Steps) {
        self.0.iter_mut().zip(others.0).for_each(|(a, b)| *a += b);
    }

    /// The number of steps of one kind.
    #[must_use]
    pub fn of(&self, kind: Kind) -> u64 {
        self.0[kind as usize]
    }

    /// The total number of steps.
    #[must_use]
    pub fn all(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl Serialize for Steps {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(Kind::ALL.iter().map(|kind| (kind.name(), self.of(*kind))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_counted_by_kind() {
        let mut run = Steps::default();
        for kind in [Kind::Tick, Kind::Tick, Kind::Raft] {
            run.count(kind);
        }
        let mut steps = run;
        steps.add(&run);
        assert_eq!((steps.all(), steps.of(Kind::of(&Event::Tick))), (6, 4));
    }
}
