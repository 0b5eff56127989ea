//! Copies that arrive before this node has applied the placement that they were made under.
//!
//! The owner and its backup apply a placement at different moments. If the owner is first, its
//! copies name an epoch that the backup does not know. The backup keeps them until it knows that
//! epoch. Otherwise their saves would wait for a retransmission.

use alloc::collections::VecDeque;

use super::{BUCKET_BYTES_MAX, Record, SessionId, Stamp};
use crate::id::{Epoch, NodeId};
use crate::time::Time;

/// The number of early copies that a node keeps.
pub(super) const EARLY_MAX: usize = 1024;
/// The bytes of their states and replies.
pub(super) const EARLY_BYTES_MAX: usize = BUCKET_BYTES_MAX;

/// A [`Message::Copy`](super::Message::Copy) with its sender.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ReceivedCopy {
    pub(super) from: NodeId,
    pub(super) received_at: Time,
    pub(super) epoch: Epoch,
    pub(super) session: SessionId,
    pub(super) stamp: Stamp,
    pub(super) record: Option<Record>,
}

impl ReceivedCopy {
    fn bytes(&self) -> usize {
        self.record.as_ref().map_or(0, Record::bytes)
    }
}

/// The early copies, in the order of their arrival.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct EarlyCopies {
    pub(super) copies: VecDeque<ReceivedCopy>,
    bytes: usize,
}

impl EarlyCopies {
    /// Drops the oldest copies to make room, so those of an epoch that never comes do not keep
    /// others out. An owner retransmits a dropped copy like a lost one.
    pub(super) fn push(&mut self, copy: ReceivedCopy) {
        if !copy.record.as_ref().is_none_or(Record::is_within_bounds) {
            return;
        }
        self.bytes += copy.bytes();
        self.copies.push_back(copy);
        while (self.copies.len() > EARLY_MAX || self.bytes > EARLY_BYTES_MAX)
            && let Some(oldest) = self.copies.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
    }
}
