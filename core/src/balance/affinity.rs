//! Affinity: requests with the same key go to the node that served that key before.
//!
//! It uses a table instead of a hash, so a node that joins or leaves moves no keys of other nodes.

use alloc::collections::BTreeMap;
use core::time::Duration;

use crate::id::Peer;
use crate::time::{Time, Timers};

/// A key expires after this long without a request.
pub const AFFINITY_IDLE: Duration = Duration::from_hours(1);
/// The maximum number of keys. A further key evicts the one that has been idle longest.
pub const AFFINITY_MAX: usize = 65_536;

/// Which boot of which node serves the requests of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Affinity {
    nodes: BTreeMap<u64, Peer>,
    idle: Timers<u64>,
}

impl Affinity {
    /// The node that has served the requests of a key.
    pub fn find(&mut self, now: Time, key: u64) -> Option<Peer> {
        while let Some(idle) = self.idle.fire(now) {
            self.nodes.remove(&idle);
        }
        self.nodes.get(&key).copied()
    }

    /// Assigns a key to a node, and restarts its idle time.
    pub fn keep(&mut self, now: Time, key: u64, peer: Peer) {
        if self.nodes.insert(key, peer).is_none() && self.nodes.len() > AFFINITY_MAX {
            // The timer that ends first belongs to the key that has been idle longest.
            let oldest = self.idle.fire(Time(u64::MAX));
            oldest.and_then(|oldest| self.nodes.remove(&oldest));
        }
        self.idle.set(key, now + AFFINITY_IDLE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    #[test]
    fn keys_are_kept_for_an_idle_hour_and_within_their_bound() {
        let mut affinity = Affinity::default();
        let peer = |node| Peer {
            node: NodeId(node),
            boot: 1,
        };
        let hour = Time::from_millis(3_600_000);
        affinity.keep(Time::ZERO, 1, peer(1));
        affinity.keep(Time(5), 2, peer(2));
        affinity.keep(Time(9), 1, peer(1));
        assert_eq!(
            affinity.find(hour + Duration::from_nanos(8), 1),
            Some(peer(1))
        );
        assert_eq!(affinity.find(hour + Duration::from_nanos(8), 2), None);
        assert_eq!(affinity.find(hour + Duration::from_nanos(9), 1), None);
        assert!(affinity.nodes.is_empty());
        for key in 0..=AFFINITY_MAX as u64 {
            affinity.keep(Time(key), key, peer(3));
        }
        assert_eq!(affinity.nodes.len(), AFFINITY_MAX);
        assert_eq!(affinity.find(Time::ZERO, 0), None, "the oldest made room");
        assert_eq!(affinity.find(Time::ZERO, 1), Some(peer(3)));
    }
}
