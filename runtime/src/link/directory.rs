//! The other nodes, for the host's traffic.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;

use event_listener::Event;
use quorate_core::id::{LinkId, NodeId};
use quorate_core::transport::SessionStats;

use super::Connection;
use super::peer::Peer;
use crate::sync::{Mutex, wait_until};

/// The nodes that were connected to this one, until their supervisors forget them. A node is known
/// by its certificate, so that unauthenticated clients cannot fill the directory.
#[derive(Debug, Default)]
pub(crate) struct Directory {
    peers: Mutex<Peers>,
    added: Event,
}

#[derive(Debug, Default)]
struct Peers {
    by_node: BTreeMap<NodeId, Arc<Peer>>,
    /// The connected clients and operators, which are here only for the metrics.
    externals: BTreeMap<LinkId, Arc<Peer>>,
    /// The counters of forgotten peers, so that no counter of the node decreases.
    forgotten: Totals,
    /// The highest id of a session with a forgotten peer.
    last_session: u64,
}

/// The counters of several peers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) sessions: SessionStats,
    pub(crate) bytes_sent: u64,
    pub(crate) bytes_received: u64,
    pub(crate) streams: u64,
    pub(crate) connections: u64,
}

impl Totals {
    fn add(&mut self, peer: &Peer) {
        let ((session, streams), links) = (peer.session_stats(), peer.link_stats());
        let sum = &mut self.sessions;
        sum.frames_sent += session.frames_sent;
        sum.frames_received += session.frames_received;
        sum.retries += session.retries;
        sum.duplicates += session.duplicates;
        sum.dropped += session.dropped;
        for (all, one) in sum.queue_delay.iter_mut().zip(&session.queue_delay) {
            *all = all.plus(one);
        }
        self.bytes_sent += links.bytes_sent;
        self.bytes_received += links.bytes_received;
        self.streams += streams as u64;
    }
}

impl Directory {
    /// The peer of that id, and whether `make` has just made it.
    pub(crate) fn peer(&self, node: NodeId, make: impl FnOnce() -> Arc<Peer>) -> (Arc<Peer>, bool) {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.by_node.get(&node) {
            return (peer.clone(), false);
        }
        let peer = make();
        peer.lock().traffic.session.begin_after(peers.last_session);
        peers.by_node.insert(node, peer.clone());
        (peer, true)
    }

    /// Drops a peer unless it is in use, and returns whether it did. `on_forgotten` runs before the
    /// node can connect again.
    ///
    /// Each connection, sender, stream, unread message and unanswered request holds the peer. If
    /// only the directory and the caller do, no other task can get it while the directory is
    /// locked.
    pub(super) fn forget(&self, peer: &Arc<Peer>, on_forgotten: impl FnOnce()) -> bool {
        let mut peers = self.peers.lock();
        if Arc::strong_count(peer) > 2 || peer.deadline().is_some() {
            return false;
        }
        peers.by_node.remove(&peer.node());
        peers.forgotten.add(peer);
        peers.last_session = peers.last_session.max(peer.lock().traffic.session.id());
        on_forgotten();
        true
    }

    pub(crate) fn all(&self) -> Vec<Arc<Peer>> {
        self.peers.lock().by_node.values().cloned().collect()
    }

    /// Fails the waiters of all peers, because this node has ended.
    pub(crate) fn fail_all(&self) {
        for peer in self.all() {
            peer.fail();
        }
    }

    /// Includes a client or an operator in the totals. Its counters stay when the guard is dropped.
    pub(super) fn count_external(&self, link: LinkId, peer: Arc<Peer>) -> impl Sized {
        self.peers.lock().externals.insert(link, peer.clone());
        DropGuard::new(peer, move |peer| {
            let mut peers = self.peers.lock();
            peers.externals.remove(&link);
            peers.forgotten.add(&peer);
        })
    }

    /// The counters of all peers, forgotten ones included, and what is open now.
    pub(crate) fn totals(&self) -> Totals {
        let peers = self.peers.lock();
        let mut totals = peers.forgotten;
        // The streams of forgotten peers have ended.
        totals.streams = 0;
        let known = peers.by_node.values().chain(peers.externals.values());
        let known: Vec<_> = known.cloned().collect();
        drop(peers);
        for peer in known {
            totals.add(&peer);
            totals.connections += peer.connections().len() as u64;
        }
        totals
    }

    /// A connection to a node, which was reached at `address`, is in use.
    pub(crate) fn add(&self, connection: Arc<Connection>, address: SocketAddr) {
        let peer = connection.peer().clone();
        peer.add(connection.link.clone(), address);
        self.added.notify(usize::MAX);
    }

    /// A connection has ended. It `is_lost` unless this node ended it.
    pub(crate) fn remove(&self, node: NodeId, link: LinkId, is_lost: bool) {
        if let Some(peer) = self.get(node) {
            peer.remove(link, is_lost);
        }
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.peers.lock().by_node.get(&node).cloned()
    }

    /// The peer of that id, if a connection to it is open.
    pub(crate) fn connected(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.get(node).filter(|peer| peer.is_connected())
    }

    /// Waits for a connection to a node, for ever.
    pub(crate) async fn wait_for(&self, node: NodeId) -> Arc<Peer> {
        wait_until(&self.added, || self.connected(node)).await
    }

    /// Any peer with an open connection.
    pub(crate) fn any_connected(&self) -> Option<Arc<Peer>> {
        self.all().into_iter().find(|peer| peer.is_connected())
    }

    /// Waits for a connection to any node, for ever.
    pub(crate) async fn wait_for_any(&self) -> Arc<Peer> {
        wait_until(&self.added, || self.any_connected()).await
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::ClusterId;
    use quorate_core::node;
    use quorate_core::time::Time;
    use quorate_core::transport::Priority;

    use super::*;
    use crate::services::Services;

    fn make() -> Arc<Peer> {
        let cluster = ClusterId::new("test").expect("a name");
        let config = node::Config::lan(cluster, NodeId(1), ([127, 0, 0, 1], 1).into()).transport;
        let (clock, services) = (Arc::new(|| Time::ZERO), Services::new(None).into());
        Peer::new(NodeId(2), None, &config, clock, Arc::default(), services)
    }

    #[test]
    fn long_service_message_is_queued_again_only_when_its_session_has_ended() {
        let peer = make();
        let queued = |body: &[u8]| {
            let waiting = || peer.lock().traffic.session.waiting_bytes(Priority::High);
            let before = waiting();
            peer.send_service_once(body).expect("room");
            waiting() > before
        };
        let (long, other) = ([1; 9000], [2; 9000]);
        let all = [&long[..], &long, &other, b"x", b"x"].map(queued);
        assert_eq!(all, [true, false, true, true, true]);
        peer.lock().give_up();
        assert!(queued(&long));
    }

    #[test]
    fn only_an_unused_peer_is_forgotten_and_its_next_session_has_a_higher_id() {
        let (directory, node) = (Directory::default(), NodeId(2));
        let (peer, _) = directory.peer(node, make);
        let sender = directory.get(node);
        assert!(!directory.forget(&peer, || {}), "a sender holds it");
        drop(sender);
        peer.send_service(Priority::Low, b"x").expect("room");
        assert!(!directory.forget(&peer, || {}), "a frame waits");
        peer.give_up();
        assert!(directory.forget(&peer, || {}));

        let (next, is_new) = directory.peer(node, make);
        let id = |peer: &Peer| peer.lock().traffic.session.id();
        assert!(is_new && id(&next) > id(&peer));
        assert_eq!(directory.totals().sessions.dropped, 1);
    }
}
