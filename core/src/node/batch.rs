//! Proposals that arrive at the same moment reach consensus together: in one record, and in one
//! message for each follower.
//!
//! While proposals wait, the node's deadline is now, so the driver ticks it as soon as no other
//! event is ready. A single proposal is not delayed, many share the cost, and no timer is needed.
//!
//! * I1. Proposals reach consensus in the order of their arrival, whatever else is proposed.
//! * I2. A batch is flushed when it reaches the limits of one message. Raft splits any excess.
//! * I3. A batch requests no tick while Raft has no room for it and the oldest proposal is
//!   internal. I1 and I2 still flush it. Otherwise back-to-back placements of sessions would fill a
//!   small backlog, and starve the host's writes.
//! * I4. Nor does it during a leadership transfer. If that fails, the batch is appended at once,
//!   while a rejected proposal waits for the timer of its proposer.

use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::control::{Command, Envelope, PlacementCommand};
use crate::id::Peer;
use crate::payload::Payload;
use crate::raft;
use crate::time::{Deadline, Time, Wake};

/// Encoded commands that wait for the next tick.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Batch {
    commands: Vec<Payload>,
    bytes: usize,
}

impl Batch {
    /// Adds a command, and returns the batch if that fills it (I2).
    pub(super) fn push(&mut self, data: Payload, bounds: &raft::Config) -> Option<raft::Input> {
        self.bytes = self.bytes.saturating_add(data.len());
        self.commands.push(data);
        let is_full = self.commands.len() >= bounds.entries_per_append_max
            || self.bytes >= bounds.bytes_per_append_max;
        is_full.then(|| self.take()).flatten()
    }

    /// Takes the batch as an input of Raft, unless it is empty.
    pub(super) fn take(&mut self) -> Option<raft::Input> {
        if self.commands.is_empty() {
            return None;
        }
        // The next batch is probably as large.
        let room = Vec::with_capacity(self.commands.len());
        let data = core::mem::replace(&mut self.commands, room);
        self.bytes = 0;
        Some(raft::Input::Propose { data })
    }

    /// Whether the batch waits for the commit of an internal proposal (I3), or a transfer (I4).
    #[inline]
    pub(super) fn is_blocked(&self, proposed: &Proposed, raft: &raft::Raft) -> bool {
        self.commands.first().is_some_and(|first| {
            raft.is_transferring()
                || proposed.commands().next().is_some_and(Command::is_internal)
                    && raft.lacks_room_for(first.len())
        })
    }

    /// A batch that is not empty is due at once, whatever the clock says.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        let (at, why) = (Time::ZERO, Wake::Append);
        (!self.commands.is_empty()).then_some(Deadline { at, why })
    }
}

/// The proposals that this leader has passed to consensus, with their encodings, so that it need
/// not decode them again. They are removed when they are applied or rejected, or when the leader
/// steps down.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Proposed(VecDeque<(Payload, Arc<Envelope>)>);

impl Proposed {
    pub(super) fn push(&mut self, data: Payload, envelope: Arc<Envelope>) {
        self.0.push_back((data, envelope));
    }

    /// The proposal of a committed entry, if this leader has appended it.
    #[inline]
    pub(super) fn take(&mut self, data: &Payload) -> Option<Arc<Envelope>> {
        let at = self.0.iter().position(|(own, _)| own == data)?;
        self.0.remove(at).map(|(_, envelope)| envelope)
    }

    /// Takes a proposal that Raft has rejected. It is a recent one, so the search runs backwards.
    pub(super) fn take_rejected(&mut self, data: &Payload) -> Option<Arc<Envelope>> {
        match self.0.iter().rposition(|(own, _)| own == data) {
            Some(at) => self.0.remove(at).map(|(_, envelope)| envelope),
            // It waited in the batch while the leader stepped down.
            None => Envelope::of_entry(data).ok().map(Arc::new),
        }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.0.iter().map(|(_, envelope)| &envelope.command)
    }

    /// Whether a pending proposal drains this boot.
    pub(super) fn drains(&self, boot: Peer) -> bool {
        use PlacementCommand::{Drain, RestartNode};
        self.commands().any(|it| {
            matches!(it, Command::Placement(Drain { peer } | RestartNode { peer, .. })
                if *peer == boot)
        })
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{ClusterId, NodeId};
    use crate::node::Config;

    fn bounds() -> raft::Config {
        let address = "127.0.0.1:1".parse().unwrap();
        let raft = Config::lan(ClusterId::new("test").unwrap(), NodeId(1), address).raft;
        raft::Config {
            entries_per_append_max: 3,
            bytes_per_append_max: 100,
            ..raft
        }
    }

    fn command(bytes: usize) -> Payload {
        Payload::from(alloc::vec![7; bytes])
    }

    #[test]
    fn batch_waits_for_the_next_tick_and_fits_one_message() {
        let (mut batch, bounds) = (Batch::default(), bounds());
        let input = |sizes: &[usize]| {
            let data = sizes.iter().map(|bytes| command(*bytes)).collect();
            Some(raft::Input::Propose { data })
        };
        assert_eq!((batch.deadline(), batch.take()), (None, None));
        for bytes in [1, 2] {
            assert_eq!(batch.push(command(bytes), &bounds), None);
            assert_eq!(batch.deadline().map(|due| due.at), Some(Time::ZERO));
        }
        assert_eq!(batch.push(command(3), &bounds), input(&[1, 2, 3]));
        assert_eq!(batch.deadline(), None);
        assert_eq!(batch.push(command(99), &bounds), None);
        assert_eq!(batch.push(command(1), &bounds), input(&[99, 1]));
        assert_eq!(batch.push(command(5), &bounds), None, "counted anew");
        assert_eq!(batch.take(), input(&[5]));
        assert_eq!(batch.take(), None);
    }
}
