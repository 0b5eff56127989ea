//! The nodes' shared decisions. They are replicated through the log of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use quorate_tokio::id::{Epoch, LogIndex};
use quorate_tokio::{Entry, NodeId, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Decisions {
    /// The node that was promoted last, and its epoch. It has every row that was acknowledged.
    pub(crate) primary: Option<(NodeId, Epoch)>,
    /// One of these standbys has each row that was acknowledged, but it is unknown which. A new
    /// primary has at least as much as every one of them. With none, only the last primary has it
    /// all.
    pub(crate) synchronous: BTreeSet<NodeId>,
    /// The last primary has `synchronous = "off"`, and a standby has got all rows from before that.
    /// So a standby that lacks rows may replace it.
    pub(crate) is_asynchronous: bool,
    /// The latest checkpoint that the last primary has reported. Data without it is not the data
    /// that this node had.
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The system identifier of the database, from the first checkpoint on.
    pub(crate) system: Option<u64>,
    /// How far each standby had replayed when the last primary last reported it, in bytes.
    pub(crate) replayed: BTreeMap<NodeId, u64>,
    /// The operators' pending orders, by node.
    pub(crate) orders: BTreeMap<NodeId, Order>,
    /// The entry that began a pause of the placement of roles, and when the pause ends.
    pub(crate) pause: Option<(LogIndex, SystemTime)>,
    /// The latest entry that has paused or resumed the placement, and whose decision has arrived.
    last_pause: LogIndex,
}

impl Decisions {
    /// The epoch of the last promotion; 0 before the first.
    pub(crate) fn epoch(&self) -> Epoch {
        self.primary.map_or(Epoch(0), |(_, epoch)| epoch)
    }

    /// Whether a standby has this database, and at least as much of it as it had. One that was
    /// restored from a backup lacks rows that it has acknowledged.
    pub(crate) fn is_intact(&self, standby: NodeId, system: u64, position: u64) -> bool {
        self.system.is_none_or(|it| it == system)
            && self.replayed.get(&standby).is_none_or(|it| *it <= position)
    }
}

/// The last checkpoint of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    /// The system identifier, which `initdb` chooses and every copy keeps.
    pub(crate) system: u64,
    /// Its position in the write-ahead log, in bytes.
    pub(crate) position: u64,
}

impl Checkpoint {
    /// Whether this is of the same database as `earlier`, and not older.
    pub(crate) fn follows(self, earlier: Checkpoint) -> bool {
        self.system == earlier.system && self.position >= earlier.position
    }
}

/// An operator's order to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    /// The primary hands over to this node, or to the best one.
    SwitchOver(Option<NodeId>),
    /// A standby takes a fresh copy of the database.
    Reinitialise,
    /// PostgreSQL restarts.
    Restart,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Decision {
    /// By the holder of the role, which then accepts writes. It names its synchronous standbys,
    /// unless it has `synchronous = "off"`.
    Promoted(NodeId, Epoch, Option<BTreeSet<NodeId>>),
    /// By the primary.
    Synchronous(BTreeSet<NodeId>),
    /// By the primary.
    Checkpoint(Checkpoint),
    Order(NodeId, Order),
    /// By the node that had the order, or by the one that gave it if that node is dead. An order
    /// that has replaced this one stays.
    Done(NodeId, Order),
    /// This entry has paused the placement until a time, or has resumed it.
    Pause(LogIndex, Option<SystemTime>),
    /// By an operator: this node counts as the last primary instead of any that was promoted
    /// up to this epoch, and rows that only others have are lost.
    AcceptLoss(NodeId, Epoch),
    /// By a primary with `synchronous = "off"`, once a standby has caught up with it.
    Asynchronous,
    /// By the primary.
    Replayed(BTreeMap<NodeId, u64>),
}

impl StateMachine for Decisions {
    type Command = Decision;
    type Reply = ();

    fn apply(&mut self, entry: Entry<Decision>) {
        match entry.command {
            Decision::Promoted(node, epoch, synchronous) => {
                // The same node may fail to start, and then get other data.
                if self.primary.is_none_or(|(last, _)| last != node) {
                    (self.checkpoint, self.replayed) = (None, BTreeMap::new());
                }
                self.primary = Some((node, epoch));
                self.is_asynchronous &= synchronous.is_none();
                self.synchronous = synchronous.unwrap_or_default();
            }
            Decision::Synchronous(nodes) => self.synchronous = nodes,
            Decision::Asynchronous => self.is_asynchronous = true,
            Decision::Checkpoint(checkpoint) => {
                (self.checkpoint, self.system) = (Some(checkpoint), Some(checkpoint.system));
            }
            Decision::Replayed(standbys) => self.replayed.extend(standbys),
            Decision::Order(node, order) => self.orders.extend([(node, order)]),
            Decision::Done(node, order) => self.orders.retain(|to, it| (*to, *it) != (node, order)),
            // Of concurrent commands, the last one to change the placement wins.
            Decision::Pause(entry, _) if entry < self.last_pause => {}
            Decision::Pause(entry, end) => {
                (self.last_pause, self.pause) = (entry, end.map(|end| (entry, end)));
            }
            Decision::AcceptLoss(node, epoch) => {
                // Another node may have been promoted in the meantime.
                if self.epoch() <= epoch {
                    (self.primary, self.is_asynchronous) = (Some((node, epoch)), false);
                    (self.synchronous, self.checkpoint) = (BTreeSet::new(), None);
                    (self.replayed, self.system) = (BTreeMap::new(), None);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply_to(decisions: &mut Decisions, command: Decision) {
        let (index, number) = (LogIndex(1), 0);
        decisions.apply(Entry {
            index,
            number,
            command,
        });
    }

    #[test]
    fn end_of_an_order_keeps_the_one_that_has_replaced_it() {
        let (mut decisions, node) = (Decisions::default(), NodeId(2));
        apply_to(&mut decisions, Decision::Order(node, Order::Restart));
        apply_to(&mut decisions, Decision::Order(node, Order::Reinitialise));
        apply_to(&mut decisions, Decision::Done(node, Order::Restart));
        assert_eq!(decisions.orders.get(&node), Some(&Order::Reinitialise));
        apply_to(&mut decisions, Decision::Done(node, Order::Reinitialise));
        assert!(decisions.orders.is_empty());
    }

    #[test]
    fn standby_with_another_database_or_less_than_it_had_is_not_intact() {
        let (mut decisions, standby) = (Decisions::default(), NodeId(3));
        let mut after = |command| {
            apply_to(&mut decisions, command);
            [(7, 499), (7, 500), (8, 900)]
                .map(|(system, at)| decisions.is_intact(standby, system, at))
        };
        let promoted = |node, epoch| Decision::Promoted(NodeId(node), Epoch(epoch), None);
        let (system, position) = (7, 100);
        assert_eq!(after(promoted(1, 5)), [true; 3]);
        after(Decision::Checkpoint(Checkpoint { system, position }));
        after(Decision::Replayed([(standby, 500)].into()));
        assert_eq!(after(promoted(1, 6)), [false, true, false]);
        assert_eq!(after(promoted(2, 7)), [true, true, false], "it may rewind");
        assert_eq!(after(Decision::AcceptLoss(standby, Epoch(7))), [true; 3]);
    }

    #[test]
    fn late_decision_of_a_resume_does_not_hide_a_later_pause() {
        let (mut decisions, end) = (Decisions::default(), SystemTime::UNIX_EPOCH);
        apply_to(&mut decisions, Decision::Pause(LogIndex(8), Some(end)));
        apply_to(&mut decisions, Decision::Pause(LogIndex(7), None));
        assert_eq!(decisions.pause, Some((LogIndex(8), end)));
        apply_to(&mut decisions, Decision::Pause(LogIndex(9), None));
        assert_eq!(decisions.pause, None);
    }

    #[test]
    fn accepted_loss_overrides_only_the_primary_that_the_operator_saw() {
        let mut decisions = Decisions::default();
        let mut apply = |command| {
            apply_to(&mut decisions, command);
            decisions.primary
        };
        apply(Decision::Promoted(NodeId(1), Epoch(5), None));
        let seen = |epoch| Decision::AcceptLoss(NodeId(2), Epoch(epoch));
        assert_eq!(apply(seen(4)), Some((NodeId(1), Epoch(5))));
        assert_eq!(apply(seen(5)), Some((NodeId(2), Epoch(5))));
        let after_recovery = apply(seen(1 << 50));
        assert_eq!(after_recovery, Some((NodeId(2), Epoch(1 << 50))));
    }

    #[test]
    fn promotion_alone_never_allows_a_loss() {
        let promoted = |standbys| Decision::Promoted(NodeId(1), Epoch(1), standbys);
        let mut decisions = Decisions::default();
        for (command, is_asynchronous) in [
            (promoted(None), false),
            (Decision::Asynchronous, true),
            (promoted(None), true),
            (promoted(Some(BTreeSet::new())), false),
            (Decision::Asynchronous, true),
            (Decision::AcceptLoss(NodeId(2), Epoch(1)), false),
        ] {
            apply_to(&mut decisions, command);
            assert_eq!(decisions.is_asynchronous, is_asynchronous);
        }
    }
}
