//! Every connection whose task runs, established or not, so that a node that stops can end them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::id::LinkId;

use super::Connection;
use crate::sync::Mutex;

/// The connections of one node.
#[derive(Default)]
pub(crate) struct Registry(Mutex<State>);

#[derive(Default)]
struct State {
    connections: BTreeMap<LinkId, Arc<Connection>>,
    last_link: u64,
    is_closed: bool,
}

impl Registry {
    /// A link id never used before in this boot.
    pub(crate) fn next_link(&self) -> LinkId {
        let mut state = self.0.lock();
        state.last_link += 1;
        LinkId(state.last_link)
    }

    /// Adds a connection. If the node has stopped, it ends at once.
    pub(crate) fn register(&self, connection: &Arc<Connection>) {
        let mut state = self.0.lock();
        (state.connections).insert(connection.id(), connection.clone());
        if state.is_closed {
            drop(state);
            say_goodbye(connection);
        }
    }

    pub(crate) fn unregister(&self, link: LinkId) {
        self.0.lock().connections.remove(&link);
    }

    pub(crate) fn all(&self) -> Vec<Arc<Connection>> {
        self.0.lock().connections.values().cloned().collect()
    }

    /// Ends all connections, with a goodbye where there is time for it.
    pub(crate) fn close(&self) {
        self.end_all(say_goodbye);
    }

    /// Ends all connections; nothing that is queued leaves.
    pub(crate) fn cut(&self) {
        self.end_all(Connection::cut_with_peer);
    }

    fn end_all(&self, end: impl Fn(&Connection)) {
        self.0.lock().is_closed = true;
        self.all().iter().for_each(|connection| end(connection));
    }
}

/// Ends a connection as the node stops; the peer learns which messages were not delivered.
fn say_goodbye(connection: &Connection) {
    connection.peer().stop();
    connection.close();
}
