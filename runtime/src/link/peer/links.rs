//! The connections to a peer: the open ones, the carrier of the session, and their counters.

use std::net::SocketAddr;
use std::sync::Arc;

use quorate_core::id::LinkId;
use quorate_core::transport::Stats;

use super::super::secure_link::{SecureLink, Stage};
use super::Peer;

impl Peer {
    /// The address of its last connection, whichever side dialled.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.lock().traffic.address()
    }

    pub(crate) fn add(&self, connection: Arc<SecureLink>, address: SocketAddr) {
        let mut links = self.links.lock();
        links.open.push(connection);
        // Under the lock, so that the session learns of its connections in order.
        let mut state = self.lock();
        state.traffic.on_connected(self.now(), address);
        self.submitted(state);
        drop(links);
        self.wake_senders();
    }

    /// Removes an ended connection. `is_lost` means that this node did not close it.
    pub(crate) fn remove(&self, link: LinkId, is_lost: bool) {
        let mut links = self.links.lock();
        let Some(at) = links.open.iter().position(|open| open.id() == link) else {
            return;
        };
        let connection = links.open.remove(at);
        let stats = connection.stats();
        links.past.bytes_sent += stats.bytes_sent;
        links.past.bytes_received += stats.bytes_received;
        let mut state = self.lock();
        state.traffic.on_disconnected(self.now(), is_lost);
        self.submitted(state);
    }

    /// Bytes over all connections so far.
    pub(crate) fn link_stats(&self) -> Stats {
        let links = self.links.lock();
        let mut sum = links.past;
        for connection in &links.open {
            let stats = connection.stats();
            sum.bytes_sent += stats.bytes_sent;
            sum.bytes_received += stats.bytes_received;
        }
        sum
    }

    pub(crate) fn connections(&self) -> Vec<Arc<SecureLink>> {
        self.links.lock().open.clone()
    }

    /// Whether there is a connection that is not about to end.
    pub(crate) fn is_connected(&self) -> bool {
        self.links.lock().open.iter().any(|open| open.is_open())
    }

    /// The connection that carries the session.
    pub(crate) fn carrier(&self) -> Option<Arc<SecureLink>> {
        let mut connections = self.connections().into_iter();
        connections.find(|it| it.lock().link.carries(&self.lock().traffic.session))
    }

    /// A connection ends: another one takes over the session, if there is one.
    pub(crate) fn release(&self, ending: &SecureLink) {
        ending.lock().link.release(&mut self.lock().traffic.session);
        ending.ending.notify(usize::MAX);
        ending.changed.notify(usize::MAX);
        self.flush();
    }

    /// Ends a connection at once; nothing that is queued goes out over it.
    pub(crate) fn cut(&self, connection: &SecureLink) {
        connection.leave(&mut connection.lock().stage, Stage::Cut);
        self.release(connection);
    }
}
