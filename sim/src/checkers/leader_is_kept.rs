//! Leader stickiness: a voter in contact with a leader votes for no other node (Raft thesis §6.2
//! for votes, §9.6 for pre-votes). Otherwise a poorly connected node deposes a working leader.

use quorate_core::id::NodeId;
use quorate_core::id_map::IdMap;

use super::Verdict;

/// The shortest election timeout of the preset `lan`.
pub const FRESH_NS: u64 = 150_000_000;

/// The leader that each node last heard from, and when, by the node's own clock.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    last_contact: IdMap<NodeId, (NodeId, u64)>,
    /// How much shorter the shortest election timeout of this run is.
    pub(super) less_ns: u64,
}

impl Checker {
    /// A node received a message from its leader when its clock showed `now`.
    pub fn on_contact(&mut self, node: NodeId, leader: NodeId, now: u64) {
        self.last_contact.insert(node, (leader, now));
    }

    /// Forgets a node's contact with this leader.
    pub fn forget_leader(&mut self, node: NodeId, leader: NodeId) {
        if matches!(self.last_contact.get(&node), Some((last, _)) if *last == leader) {
            self.last_contact.remove(&node);
        }
    }

    /// The process of a node has ended.
    pub fn ended(&mut self, node: NodeId) {
        self.last_contact.remove(&node);
    }

    /// A node gives `to` a vote or a pre-vote.
    ///
    /// # Errors
    /// It has just heard from a leader, or leads itself.
    pub fn granted_vote(&self, node: NodeId, to: NodeId, now: u64, leads: bool) -> Verdict {
        must!(
            !leads,
            "{node} leads, but grants a vote or pre-vote to {to}"
        )?;
        match self.last_contact.get(&node) {
            Some((leader, at)) if now - at < FRESH_NS - self.less_ns => Err(format!(
                "{node} heard from leader {leader} {} ms ago, but grants a vote or pre-vote to \
                 {to}",
                (now - at) / 1_000_000
            )),
            Some(_) | None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_despite_leader_contact_is_rejected() {
        let (mut checker, me, to) = (Checker::default(), NodeId(1), NodeId(3));
        assert_eq!(checker.granted_vote(me, to, 5, false), Ok(()));
        assert!(checker.granted_vote(me, to, 5, true).is_err());
        checker.on_contact(me, NodeId(2), 10);
        assert!(checker.granted_vote(me, to, 9 + FRESH_NS, false).is_err());
        assert_eq!(checker.granted_vote(me, to, 10 + FRESH_NS, false), Ok(()));
        checker.forget_leader(me, NodeId(4));
        assert!(checker.granted_vote(me, to, 11, false).is_err());
        checker.forget_leader(me, NodeId(2));
        assert_eq!(checker.granted_vote(me, to, 11, false), Ok(()));
    }
}
