//! A cluster without a network: messages are delivered immediately and in order.

use std::time::Duration;

use quorate_core::time::Time;

use super::machine::{Machine, Node, Outbox, Setup};

/// The machines and their undelivered messages.
pub struct InMemoryCluster<M: Machine> {
    nodes: Vec<M>,
    inboxes: Vec<Outbox<M::Message>>,
    outbox: Outbox<M::Message>,
    leader: Node,
    now: Time,
    /// The number of messages delivered so far.
    pub messages: u64,
}

impl<M: Machine> InMemoryCluster<M> {
    /// Creates a cluster and runs it until every node has committed an entry.
    pub fn with_leader(nodes: usize) -> InMemoryCluster<M> {
        let setup = Setup::lan(nodes, 1);
        let mut cluster = InMemoryCluster {
            nodes: (0..nodes).map(|node| M::new(node, &setup)).collect(),
            inboxes: (0..nodes).map(|_| Vec::new()).collect(),
            outbox: Vec::new(),
            leader: 0,
            now: Time::ZERO,
            messages: 0,
        };
        while cluster.nodes.iter().any(|node| node.commit() == 0) {
            cluster.now = cluster.now + Duration::from_millis(1);
            let now = cluster.now;
            cluster.nodes.iter_mut().for_each(|node| node.tick(now));
            cluster.settle();
        }
        let leader = cluster.nodes.iter().position(M::is_leader);
        cluster.leader = leader.expect("somebody committed something");
        cluster.messages = 0;
        cluster
    }

    /// Makes `count` proposals, `batch` at a time, and delivers all messages after each batch.
    pub fn propose(&mut self, count: u64, batch: usize, data: &[u8]) {
        let goal = self.nodes[self.leader].commit() + count;
        let mut left = count;
        while left > 0 {
            let now = left.min(batch as u64);
            left -= now;
            for _ in 0..now {
                self.nodes[self.leader].propose(self.now, data);
            }
            self.settle();
        }
        assert_eq!(self.nodes[self.leader].commit(), goal, "{}", M::NAME);
    }

    fn settle(&mut self) {
        let mut has_progressed = true;
        while has_progressed {
            has_progressed = false;
            for node in 0..self.nodes.len() {
                let mut inbox = std::mem::take(&mut self.inboxes[node]);
                for (from, message) in inbox.drain(..) {
                    self.nodes[node].receive(self.now, from, message);
                }
                self.inboxes[node] = inbox;
                self.nodes[node].flush(&mut self.outbox);
                has_progressed |= !self.outbox.is_empty();
                self.messages += self.outbox.len() as u64;
                for (to, message) in self.outbox.drain(..) {
                    self.inboxes[to].push((node, message));
                }
            }
        }
    }
}
