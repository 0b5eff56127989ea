//! Full sync: a node that connects to a new one sends its whole table and gets the other's in
//! return. So a join is complete at once. Between nodes that know each other, `sync` exchanges only
//! the differences.
//!
//! Invariants: I1 a page holds at most [`UPDATES_MAX`] updates and all but the last say `more`. I2
//! this node's own boot is on the first page, so the receiver knows the sender.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::net::SocketAddr;

use super::lifecycle::Lifecycle;
use super::message::{Join, JoinReply, Message, UPDATES_MAX, Update};
use super::{JoinOutcome, Membership, Output};
use crate::id::{NodeId, Peer};
use crate::time::Time;

/// Connections that came up before the start and are waiting for an exchange.
const EARLY_MAX: usize = 64;

/// Peers whose connection came up before this node had started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Early {
    nodes: BTreeSet<NodeId>,
}

impl Membership {
    /// "Here is all I know; tell me all you know."
    pub(super) fn on_join(&mut self, now: Time, from: NodeId, join: Join, out: &mut Vec<Output>) {
        self.merge_exchange(now, from, join.updates, out);
        self.become_joined(out);
        if !join.more {
            for (updates, more) in self.pages() {
                self.send(from, Message::JoinReply(JoinReply { updates, more }), out);
            }
        }
    }

    /// The answer to our own exchange.
    pub(super) fn on_join_reply(
        &mut self,
        now: Time,
        from: NodeId,
        reply: JoinReply,
        out: &mut Vec<Output>,
    ) {
        let about_me = self.merge_exchange(now, from, reply.updates, out);
        if !reply.more && self.joining_through == Some(from) {
            self.joining_through = None;
        }
        self.become_joined(out);
        self.send_answer(now, from, about_me, true, out);
    }

    /// A connection is up.
    pub(super) fn on_link_up(
        &mut self,
        now: Time,
        peer: Peer,
        address: SocketAddr,
        dialed: bool,
        out: &mut Vec<Output>,
    ) {
        if peer.node == self.me.node {
            self.rejoin.learn_alias(address, peer.node);
            return;
        }
        self.rejoin.links.up(peer, address);
        self.prober.on_link_up(peer);
        self.on_contact(now, peer.node);
        if dialed {
            self.rejoin.learn_alias(address, peer.node);
            let live = self
                .table
                .known(peer.node)
                .is_some_and(|m| m.state.is_live());
            if !live && self.rejected.is_none() {
                self.rejoin.reset_backoff(now + self.config.rejoin_interval);
            }
        }
        match self.lifecycle {
            Lifecycle::Waiting => {
                if self.early.nodes.len() < EARLY_MAX {
                    self.early.nodes.insert(peer.node);
                }
            }
            Lifecycle::Running if dialed => self.start_sync(peer, out),
            Lifecycle::Running | Lifecycle::Leaving | Lifecycle::Gone => {}
        }
    }

    /// A connection that this node dialled is up. A new peer, or one through which this node joins,
    /// gets a full sync. A peer that is dead or left here gets a sync, which tells it so. A live
    /// member needs none: its answers to probes show whether the tables differ.
    fn start_sync(&mut self, peer: Peer, out: &mut Vec<Output>) {
        let known = self.table.known(peer.node);
        let is_known_boot = known.is_some_and(|member| member.peer() == peer);
        let is_live = known.is_some_and(|member| member.state.is_live());
        if self.join_timer.is_set() || !is_known_boot {
            self.send_join(peer.node, out);
        } else if !is_live {
            self.send_sync(peer.node, out);
        }
    }

    /// The last connection to a node is gone.
    pub(super) fn on_link_down(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        self.rejoin.links.down(node);
        self.early.nodes.remove(&node);
        if self.joining_through == Some(node) {
            self.joining_through = None;
        }
        if self.lifecycle == Lifecycle::Running {
            // Two ends that replace a connection are without one for a moment.
            self.lost_links.set(node, now + self.config.probe_timeout);
            self.probe_soon(now, node, out);
        }
    }

    /// Opens an exchange.
    pub(super) fn send_join(&mut self, to: NodeId, out: &mut Vec<Output>) {
        // A node that knows nobody learns from `to` only what the cluster knows already, so it need
        // not disseminate it.
        if self.table.live().len() == 0 {
            self.joining_through = Some(to);
        }
        for (updates, more) in self.pages() {
            self.send(to, Message::Join(Join { updates, more }), out);
        }
    }

    /// Opens the exchanges that had to wait for the start.
    pub(super) fn send_early_joins(&mut self, out: &mut Vec<Output>) {
        for node in core::mem::take(&mut self.early).nodes {
            self.send_join(node, out);
        }
    }

    /// A message from an unknown peer: its sync was lost, or it was forgotten. Start a sync, but at
    /// most one per probe period for all unknown peers.
    pub(super) fn sync_with_unknown_peer(&mut self, now: Time, to: NodeId, out: &mut Vec<Output>) {
        if now >= self.unknown_peer_allowed_at {
            self.unknown_peer_allowed_at = now + self.config.probe_interval;
            self.send_join(to, out);
        }
    }

    pub(super) fn become_joined(&mut self, out: &mut Vec<Output>) {
        if self.join_timer.is_set() {
            self.join_timer.stop();
            out.push(Output::Joined(JoinOutcome::Accepted));
        }
    }

    fn pages(&self) -> Vec<(Vec<Update>, bool)> {
        let mut pages = Vec::new();
        let omits_dead = mutant!(ExchangeOmitsDead);
        let all = self.table.updates();
        let mut updates = all
            .filter(|update| !omits_dead || update.state.is_live())
            .peekable();
        while updates.peek().is_some() {
            let page: Vec<Update> = updates.by_ref().take(UPDATES_MAX).collect();
            let more = updates.peek().is_some();
            pages.push((page, more));
        }
        pages
    }
}
