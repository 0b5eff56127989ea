//! Dissemination (SWIM §4.1, §4.4): a node sends each change a bounded number of times
//! ([`RetransmitQueue`](crate::retransmit::RetransmitQueue)), piggybacked on probes and in gossip
//! ticks.
//!
//! Invariant: the gossip timer is armed only while there is a change to send and a member to send
//! it to.

use alloc::vec::Vec;

use super::message::{Gossip, Message, State, UPDATES_MAX, Update};
use super::{Membership, Output};
use crate::fixed::digits;
use crate::id::NodeId;
use crate::time::Time;

/// Updates piggybacked on one probe message; keeps a probe within one small packet.
const PIGGYBACK_MAX: usize = 16;

impl Membership {
    /// Updates without a probe. They are answered only when the sender needs a correction.
    pub(super) fn on_gossip(&mut self, now: Time, from: NodeId, gossip: Gossip) {
        let about_me = self.merge(now, from, gossip.updates);
        self.send_answer(now, from, about_me, false);
    }

    /// Sends queued updates to a few random live members when a gossip tick is due, and arms the
    /// timer exactly while it has work.
    pub(super) fn poll_gossip(&mut self, now: Time) {
        if self.gossip_timer.fire(now) {
            for to in self.draw_live(self.config.gossip_fanout.max(1)) {
                if !self.queue.is_empty() {
                    let updates = self.batch(Vec::new(), UPDATES_MAX);
                    self.send_gossip(to, updates);
                }
            }
        }
        if !self.has_gossip() {
            self.gossip_timer.stop();
        } else if !self.gossip_timer.is_set() {
            self.gossip_timer.set(now + self.config.gossip_interval);
        }
    }

    /// Whether there is a change to send, and a member to send it to.
    pub(super) fn has_gossip(&self) -> bool {
        !self.queue.is_empty() && !self.table.live().is_empty()
    }

    /// Up to `count` distinct random live members other than this node.
    pub(super) fn draw_live(&mut self, count: usize) -> Vec<NodeId> {
        self.table.live().sample(count, None, &mut self.random)
    }

    /// This node's own entry, as the only update of a message.
    pub(super) fn own_update(&self) -> Vec<Update> {
        Vec::from_iter(self.table.update(self.me.node))
    }

    /// The updates that a message carries: first those about the receiver, then queued ones.
    pub(super) fn piggyback(&mut self, first: Vec<Update>) -> Vec<Update> {
        self.batch(first, PIGGYBACK_MAX)
    }

    /// The updates that `to` needs in any case: a suspicion that it has to refute (Lifeguard's
    /// buddy system), and this node's state if `to` may hold a stale one.
    pub(super) fn updates_for(&self, to: NodeId, about_me: bool) -> Vec<Update> {
        let state = self.table.state(to).unwrap_or(State::Alive);
        let doubted = state != State::Alive;
        // A node that we declared dead may have declared us dead as well, and must learn that we
        // are alive.
        let own = about_me || !state.is_live();
        let theirs = doubted.then(|| self.table.update(to)).flatten();
        let ours = own.then(|| self.table.update(self.me.node)).flatten();
        theirs.into_iter().chain(ours).collect()
    }

    /// Sends a correction when the sender has a stale state of this node, when we have declared the
    /// sender dead (it must refute that), or when we do not know it. `asks` marks messages that a
    /// member that left would never send.
    pub(super) fn send_answer(&mut self, now: Time, to: NodeId, about_me: bool, asks: bool) {
        let has_returned = match self.table.state(to) {
            None => return self.sync_with_unknown_peer(now, to),
            Some(State::Alive | State::Suspect) => false,
            // Two damped nodes would answer each other for ever.
            Some(State::Dead) => !self.flap_damping.is_waiting(),
            Some(State::Left) => asks,
        };
        if about_me || has_returned {
            self.send_gossip(to, self.updates_for(to, about_me));
        }
    }

    pub(super) fn send_gossip(&mut self, to: NodeId, updates: Vec<Update>) {
        self.send(to, Message::Gossip(Gossip { updates }));
    }

    /// All outgoing messages pass through here.
    pub(super) fn send(&mut self, to: NodeId, message: Message) {
        if !message.updates().is_empty() {
            self.stats.gossip_messages_sent += 1;
        }
        self.out.push(Output::Send { to, message });
    }

    fn batch(&mut self, mut updates: Vec<Update>, max: usize) -> Vec<Update> {
        let factor = self.config.retransmit_factor;
        let limit = factor.saturating_mul(digits(self.table.size()));
        let room = max.saturating_sub(updates.len());
        let (first, taken) = (updates.len(), self.queue.take(room, limit.max(1)));
        updates.reserve(taken.len());
        for node in taken {
            let is_included = updates[..first].iter().any(|update| update.node == node);
            updates.extend(self.table.update(node).filter(|_| !is_included));
        }
        updates
    }
}
