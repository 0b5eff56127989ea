//! What the nodes have decided together. It is the same on all of them, in the log of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use quorate_tokio::id::{Epoch, LogIndex};
use quorate_tokio::{Entry, NodeId, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Decisions {
    /// Who was promoted last, and under which epoch. It has every row that was acknowledged.
    pub(crate) primary: Option<(NodeId, Epoch)>,
    /// One of these standbys has each row that was acknowledged; nobody knows which. A new primary
    /// has at least as much as every one of them. With none, only the last primary has it all.
    pub(crate) synchronous: BTreeSet<NodeId>,
    /// The latest checkpoint that the last primary has reported. Data without it is not the data
    /// that this node had.
    pub(crate) checkpoint: Option<Checkpoint>,
    /// What operators want of nodes.
    pub(crate) orders: BTreeMap<NodeId, Order>,
    /// The entry that began a pause of the placement of roles, and when that is over.
    pub(crate) pause: Option<(LogIndex, SystemTime)>,
}

/// The last checkpoint of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The system identifier, which `initdb` chooses and every copy keeps.
    pub(crate) system: u64,
    /// Its place in the write-ahead log, in bytes.
    pub(crate) position: u64,
}

impl Checkpoint {
    /// Whether this is of the same database as `earlier`, and not older.
    pub(crate) fn follows(self, earlier: Checkpoint) -> bool {
        self.system == earlier.system && self.position >= earlier.position
    }
}

/// What an operator wants of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    /// The primary hands over to this node, or to the best one.
    SwitchOver(Option<NodeId>),
    /// A standby copies everything anew.
    Reinitialise,
    /// PostgreSQL starts anew.
    Restart,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Decision {
    /// By the holder of the role, which then accepts writes.
    Promoted(NodeId, Epoch, BTreeSet<NodeId>),
    /// By the primary.
    Synchronous(BTreeSet<NodeId>),
    /// By the primary.
    Checkpoint(Checkpoint),
    Order(NodeId, Order),
    /// By the node that had the order.
    Done(NodeId),
    Pause(Option<(LogIndex, SystemTime)>),
    /// By an operator: this node counts as the last primary instead of the one that was promoted
    /// under this epoch, and rows that only others have are lost.
    AcceptLoss(NodeId, Epoch),
}

impl StateMachine for Decisions {
    type Command = Decision;
    type Reply = ();

    fn apply(&mut self, entry: Entry<Decision>) {
        match entry.command {
            Decision::Promoted(node, epoch, synchronous) => {
                // The same node may fail to start, and then get other data.
                if self.primary.is_none_or(|(last, _)| last != node) {
                    self.checkpoint = None;
                }
                self.primary = Some((node, epoch));
                self.synchronous = synchronous;
            }
            Decision::Synchronous(nodes) => self.synchronous = nodes,
            Decision::Checkpoint(checkpoint) => self.checkpoint = Some(checkpoint),
            Decision::Order(node, order) => self.orders.extend([(node, order)]),
            Decision::Done(node) => self.orders.retain(|it, _| *it != node),
            Decision::Pause(pause) => self.pause = pause,
            Decision::AcceptLoss(node, epoch) => {
                // Another node may have been promoted in the meantime.
                if self.primary.is_some_and(|(_, last)| last == epoch) {
                    self.primary = Some((node, epoch));
                    (self.synchronous, self.checkpoint) = (BTreeSet::new(), None);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_loss_overrides_only_the_primary_that_the_operator_saw() {
        let mut decisions = Decisions::default();
        let mut apply = |command| {
            let (index, number) = (LogIndex(1), 0);
            decisions.apply(Entry {
                index,
                number,
                command,
            });
            decisions.primary
        };
        apply(Decision::Promoted(NodeId(1), Epoch(5), BTreeSet::new()));
        let seen = |epoch| Decision::AcceptLoss(NodeId(2), Epoch(epoch));
        assert_eq!(apply(seen(4)), Some((NodeId(1), Epoch(5))));
        assert_eq!(apply(seen(5)), Some((NodeId(2), Epoch(5))));
    }
}
