//! Admission: rejects nodes that the control log has removed and boots whose build does not know
//! the feature level in force; and handles being rejected.
//!
//! Invariants: I1 the other members mark a removed node as left, and ignore all other updates about
//! it. I2 nobody connects to it. I3 a rejection by a member is a hint: it ends a pending join with
//! its reason, and from then on that member is dialled at the pace of `rejoin` alone. I4 an
//! incompatible boot is marked as left, too; the next one may be of another build.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::message::{Message, Reason, State, Update};
use super::{JoinOutcome, Membership, Notice, Output};
use crate::id::NodeId;
use crate::level::{Incompatible, Level};
use crate::time::Time;

impl Membership {
    /// The control log has changed the set of removed nodes.
    pub(super) fn on_removed(&mut self, now: Time, mut removed: BTreeSet<NodeId>) {
        // The removal of this node itself is handled by its host.
        removed.remove(&self.me.node);
        let new: Vec<NodeId> = removed.difference(&self.removed).copied().collect();
        self.removed = removed;
        for node in new {
            self.rejoin.forget_seeds_of(node);
            self.declare(now, node, State::Left, None);
        }
    }

    /// The control log has changed the feature level in force.
    pub(super) fn on_level(&mut self, now: Time, level: Level) {
        self.level = level;
        let live = self.table.members().filter(|member| member.state.is_live());
        let incompatible: Vec<(NodeId, Incompatible)> = live
            .filter_map(|member| Some((member.node, member.levels.incompatibility_with(level)?)))
            .collect();
        for (node, incompatible) in incompatible {
            self.declare(now, node, State::Left, None);
            self.out.push(Output::Incompatible { node, incompatible });
        }
    }

    /// Whether an update about a node must be ignored (I1, I4).
    pub(super) fn is_excluded(&self, update: &Update) -> bool {
        let is_incompatible = || !update.levels.contains(self.level);
        update.state != State::Left && (self.removed.contains(&update.node) || is_incompatible())
    }

    /// Why the sender is incompatible, if it is.
    pub(super) fn incompatible(&self, from: NodeId, message: &Message) -> Option<Incompatible> {
        let mut updates = message.updates().iter();
        let own = updates.find(|it| it.node == from && it.state.is_live())?;
        own.levels.incompatibility_with(self.level)
    }

    /// A member rejects us. Each reason is reported once, however many members repeat it.
    pub(super) fn on_join_rejected(&mut self, from: NodeId, reason: Reason) {
        self.out.push(Output::Rejected { by: from, reason });
        if self.rejected.replace(reason) != Some(reason) {
            self.note(Notice::JoinRejected { by: from, reason });
        }
        self.end_join(JoinOutcome::Rejected(reason));
    }
}
