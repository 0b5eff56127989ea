//! The network: everything that was ever sent may arrive, at any time, in any order, any number of
//! times, or never.
//!
//! A packet is therefore never removed. This needs no actions for loss and duplication, and it
//! keeps the history: the packets show every vote and every leader.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use quorate_core::id::NodeId;
use quorate_core::raft::Message;

use crate::shared::Shared;

/// A message with its sender and its receiver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Envelope {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) message: Message,
}

pub(crate) type Packet = Shared<Envelope>;

/// All packets ever sent to one node.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Inbox {
    /// The sum of the packets' hashes, which does not depend on the order of insertion.
    sum: u64,
    packets: Arc<Vec<Packet>>,
}

impl Inbox {
    /// Inserts a packet. Returns true if it is new.
    pub(crate) fn put(&mut self, packet: Packet) -> bool {
        let at = self
            .packets
            .binary_search_by_key(&packet.digest(), Shared::digest);
        let Err(at) = at else {
            return false;
        };
        self.sum = self.sum.wrapping_add(packet.digest());
        Arc::make_mut(&mut self.packets).insert(at, packet);
        true
    }

    pub(crate) fn digest(&self) -> u64 {
        self.sum
    }

    pub(crate) fn packets(&self) -> &[Packet] {
        &self.packets
    }
}

impl Hash for Inbox {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.sum);
    }
}
