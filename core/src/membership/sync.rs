//! Syncs: two nodes exchange their tables, in whole or in part (push-pull anti-entropy).
//!
//! A node that connects to a new one starts a full sync (`Join`): it sends its whole table and gets
//! the other's in return. So a join is complete at once. Nodes that know each other exchange only
//! the differences (`Sync`), which a fingerprint on every answer to a probe reveals.
//!
//! SWIM sends each change a bounded number of times, so a member may miss it, and many do when many
//! nodes join at once. The fingerprint ([`crate::fingerprint`]) covers the incarnation of each live
//! member, in 64 parts. Two differing answers in a row mean more than updates in flight: then the
//! nodes compare the parts, and exchange those that differ, both ways. An unhealthy node probes
//! seldom and may have missed much: it starts a sync at once.
//!
//! Example: n1 has missed that n7 joined. Say that n7 belongs to part 9.
//!
//! 1. n1 probes n2, then n3. Both `Ack`s carry a fingerprint that differs from n1's.
//! 2. n1 sends `Sync` with its 64 hashes to n3, which finds that only part 9 differs.
//! 3. n3 sends `SyncReply` with the members that it knows in part 9. Now n1 knows n7.
//! 4. n1 answers with the members that it knew in part 9 before, in case n3 has missed one too.
//!
//! Invariants: I1 one comparison per probe period is opened at most. I2 an idle, converged cluster
//! compares nothing. I3 a death that arrives in a sync counts only as a suspicion. I4 a page holds
//! at most [`UPDATES_MAX`] updates and all but the last say `more`. I5 this node's own boot is on
//! the first page of a full sync, so the receiver knows the sender.
//!
//! Fingerprints omit dead and departed members, because nodes forget them at different times. A
//! sync of their part still carries them. So a node keeps requesting the part of a dead member, at
//! the slowest pace of `Rejoin`, to learn whether it has left.

use alloc::vec::Vec;

use super::admission::LIVE_MAX;
use super::message::{Join, JoinReply, Message, State, Sync, SyncReply, UPDATES_MAX, Update};
use super::{JoinOutcome, Membership, PeerFault};
use crate::fingerprint::{self, PARTS};
use crate::id::{NodeId, Peer};
use crate::time::Time;

/// Differing answers in a row that start a sync.
const MISMATCHES_BEFORE_SYNC: u32 = 2;

/// When to compare.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Comparison {
    mismatches_in_a_row: u32,
    allowed_at: Time,
}

/// The updates of each message of a sync, and whether more follow.
type Pages = Vec<(Vec<Update>, bool)>;

/// Splits updates into pages; no updates make one empty page.
fn paginate(updates: impl Iterator<Item = Update>) -> Pages {
    let (mut updates, mut pages) = (updates.peekable(), Vec::new());
    loop {
        let page = updates.by_ref().take(UPDATES_MAX).collect();
        let more = updates.peek().is_some();
        pages.push((page, more));
        if !more {
            return pages;
        }
    }
}

impl Membership {
    /// A connection that this node dialled is up. A new peer, or one through which this node joins,
    /// gets a full sync. A peer that is dead or left in this table gets a sync, which reports that
    /// state to it. A live member needs none: its answers to probes show whether the tables differ.
    pub(super) fn start_sync(&mut self, peer: Peer) {
        let known = self.table.known(peer.node);
        if self.join_timer.is_set() || known.is_none_or(|member| member.peer() != peer) {
            self.send_join(peer.node);
        } else if !self.table.is_live(peer.node) {
            self.send_sync(peer.node);
        }
    }

    /// A message from an unknown peer: its sync was lost, or it was forgotten. Start a sync, but at
    /// most one per probe period for all unknown peers.
    pub(super) fn sync_with_unknown_peer(&mut self, now: Time, to: NodeId) {
        if now >= self.unknown_peer_allowed_at {
            self.unknown_peer_allowed_at = now + self.config.probe_interval;
            self.send_join(to);
        }
    }

    /// Opens a full sync.
    pub(super) fn send_join(&mut self, to: NodeId) {
        // If this node knows no members, the cluster already has all updates that `to` returns, so
        // they need no dissemination.
        if self.table.live().is_empty() {
            self.joining_through = Some(to);
        }
        for (updates, more) in self.all_pages() {
            self.send(to, Message::Join(Join { updates, more }));
        }
    }

    /// A page of the sender's table. After the last one, this node answers with its own.
    pub(super) fn on_join(&mut self, now: Time, from: NodeId, join: Join) {
        self.merge_page(now, from, join.updates);
        if !join.more {
            self.end_join(JoinOutcome::Accepted);
            for (updates, more) in self.all_pages() {
                self.send(from, Message::JoinReply(JoinReply { updates, more }));
            }
        }
    }

    /// A page of the answer to this node's full sync.
    pub(super) fn on_join_reply(&mut self, now: Time, from: NodeId, reply: JoinReply) {
        // This node may have asked several seeds. If the first answer exceeds the room for hearsay,
        // the node joins through that seed, or the join would end with a part of the members.
        let is_first = self.joining_through.is_some() && self.table.live().is_empty();
        if is_first && reply.updates.len() > LIVE_MAX && self.rejoin.is_seed(from) {
            self.joining_through = Some(from);
        }
        let about_me = self.merge_page(now, from, reply.updates);
        if !reply.more {
            self.joining_through.take_if(|it| *it == from);
            self.end_join(JoinOutcome::Accepted);
        }
        self.send_answer(now, from, about_me, true);
    }

    /// The fingerprint in an answer to a probe shows whether the tables differ.
    pub(super) fn compare(&mut self, now: Time, with: NodeId, fingerprint: u64) {
        let comparison = &mut self.comparison;
        if fingerprint == self.table.merkle_tree().root() || !self.table.is_live(with) {
            comparison.mismatches_in_a_row = 0;
            return;
        }
        comparison.mismatches_in_a_row = comparison.mismatches_in_a_row.saturating_add(1);
        let is_due =
            self.health.score() > 0 || comparison.mismatches_in_a_row >= MISMATCHES_BEFORE_SYNC;
        if is_due && now >= comparison.allowed_at {
            comparison.allowed_at = now + self.config.probe_interval;
            self.send_sync(with);
        }
    }

    /// Opens a comparison.
    pub(super) fn send_sync(&mut self, to: NodeId) {
        let parts = self.table.merkle_tree().parts().to_vec();
        let updates = self.updates_for(to, false);
        self.stats.sync_count += 1;
        self.send(to, Message::Sync(Sync { parts, updates }));
    }

    /// Asks a live member for some parts of its table. A member that is dead here may have left
    /// while this node was cut off, and no fingerprint shows that.
    pub(super) fn ask_for_parts(&mut self, parts: u64) {
        for to in self.draw_live(1) {
            self.send_pages(to, parts, true, self.pages_of(0));
        }
    }

    /// Sends our updates of the parts that differ, and asks for the peer's.
    pub(super) fn on_sync(&mut self, now: Time, from: NodeId, sync: Sync) {
        if sync.parts.len() != PARTS {
            self.fault(from, PeerFault::MalformedSync);
            return;
        }
        let about_me = self.merge_page(now, from, sync.updates);
        self.send_answer(now, from, about_me, true);
        self.end_join(JoinOutcome::Accepted);
        let parts = self.table.merkle_tree().differing(&sync.parts);
        self.send_pages(from, parts, true, self.pages_of(parts));
    }

    /// Merges the peer's entries in the parts that differ.
    pub(super) fn on_sync_reply(&mut self, now: Time, from: NodeId, reply: SyncReply) {
        // The answer holds only the entries from before the merge: the sender has the rest.
        let answer = (reply.asks && !reply.more).then(|| self.pages_of(reply.parts));
        // A peer's `ask_for_parts` is not an answer to this node's join.
        let is_request = reply.asks && reply.parts != 0 && reply.updates.is_empty();
        let about_me = self.merge_page(now, from, reply.updates);
        if !is_request {
            self.end_join(JoinOutcome::Accepted);
        }
        self.send_pages(from, reply.parts, false, answer.unwrap_or_default());
        self.send_answer(now, from, about_me, true);
    }

    /// Merges a page of a sync. Syncs repeat deaths declared on the other side of a partition. Such
    /// a death counts here only as a suspicion, which the member can still refute. The death of
    /// another boot, or of this node, counts as it is.
    fn merge_page(&mut self, now: Time, from: NodeId, mut updates: Vec<Update>) -> bool {
        for death in updates.iter_mut().filter(|it| it.state == State::Dead) {
            if death.node != self.me.node && self.is_live(death.peer()) {
                death.state = State::Suspect;
            }
        }
        self.merge(now, from, updates)
    }

    fn send_pages(&mut self, to: NodeId, parts: u64, asks: bool, pages: Pages) {
        for (updates, more) in pages {
            let page = SyncReply {
                parts,
                asks,
                updates,
                more,
            };
            self.send(to, Message::SyncReply(page));
        }
    }

    fn all_pages(&self) -> Pages {
        paginate(self.table.updates(|_| true))
    }

    /// This node's entries in some parts. Apart from a full sync, only this scans the whole table.
    fn pages_of(&self, parts: u64) -> Pages {
        if parts == 0 {
            return paginate(core::iter::empty());
        }
        paginate(self.table.updates(|node| fingerprint::is_in(parts, node)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{knowing, sent};
    use super::*;

    #[test]
    fn two_differing_fingerprints_start_a_sync_and_one_does_when_unhealthy() {
        let mut machine = knowing(&[2, 3]);
        let compare = |machine: &mut Membership, millis, with| {
            machine.compare(Time::from_millis(millis), NodeId(with), 0);
            sent(&core::mem::take(&mut machine.out)).len()
        };
        assert_eq!(compare(&mut machine, 60_000, 2), 0);
        assert_eq!(compare(&mut machine, 60_500, 3), 1);
        let mut ill = knowing(&[2, 3]);
        ill.health.worsen(1);
        assert_eq!(compare(&mut ill, 60_000, 2), 1);
        assert_eq!(compare(&mut ill, 60_001, 3), 0, "one in a period");
    }
}
