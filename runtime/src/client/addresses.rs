//! The addresses of a client, and the order in which it tries them.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use crate::discovery::lookup::{Found, Lookup};
use crate::runtime::Runtime;
use crate::sync::Mutex;

/// The names that the host has given, each with its last addresses.
pub(super) struct Names(Vec<(Lookup, Mutex<Vec<SocketAddr>>)>);

impl Names {
    pub(super) fn new<N: ToSocketAddrs + Send + Sync + 'static>(names: Vec<N>) -> Names {
        let entry = |name: N| {
            let lookup = Lookup::new(move || name.to_socket_addrs().map(Vec::from_iter));
            (lookup, Mutex::default())
        };
        Names(names.into_iter().map(entry).collect())
    }

    /// Resolves all names at the same time. One that fails or hangs keeps its last addresses.
    pub(super) async fn resolve<S: Runtime>(&self, runtime: &S, limit: Duration) -> Found {
        let lookups = Vec::from_iter(self.0.iter().map(|(it, _)| it.start(runtime, limit)));
        let (mut all, mut failure) = (Vec::new(), io::Error::other("there is no name"));
        for (lookup, (_, last)) in lookups.into_iter().zip(&self.0) {
            match lookup.await {
                Ok(addresses) => *last.lock() = addresses,
                Err(error) => failure = error,
            }
            all.extend_from_slice(&last.lock());
        }
        (!all.is_empty()).then_some(all).ok_or(failure)
    }
}

#[derive(Clone, Default)]
pub(super) struct Addresses {
    /// `None` if the host gave addresses.
    pub(super) names: Option<Arc<Names>>,
    /// The addresses that the host has given, or that its names had at the last lookup.
    pub(super) configured: Vec<SocketAddr>,
    /// The configured addresses and those of leaders, in the order in which to try them.
    pub(super) all: Vec<SocketAddr>,
    /// The position in `all` of the connection or the last dial, counted from 1; 0 at first.
    pub(super) last: usize,
}

impl Addresses {
    pub(super) fn fixed(addresses: impl IntoIterator<Item = SocketAddr>) -> Addresses {
        let all = Vec::from_iter(addresses);
        Addresses {
            configured: all.clone(),
            all,
            ..Addresses::default()
        }
    }

    /// Moves the first `count` addresses to the end, and begins at the front again.
    pub(super) fn rotate(&mut self, count: usize) {
        let count = count.min(self.all.len());
        self.all.rotate_left(count);
        self.last = 0;
    }

    /// Replaces the configured addresses with the result of a lookup. The others keep their order,
    /// and the node of the last connection stays last.
    pub(super) fn update(&mut self, found: Vec<SocketAddr>) {
        self.rotate(self.last);
        let is_current = |it: &SocketAddr| found.contains(it) || !self.configured.contains(it);
        let end = self.all.pop().filter(is_current);
        self.all.retain(is_current);
        for &address in &found {
            if !self.all.contains(&address) && Some(address) != end {
                self.all.push(address);
            }
        }
        self.all.extend(end);
        self.configured = found;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ports: &[u16]) -> Vec<SocketAddr> {
        let address = |port: &u16| ([10, 0, 0, 1], *port).into();
        ports.iter().map(address).collect()
    }

    #[test]
    fn lookup_keeps_the_leader_first_and_the_last_node_last() {
        let mut addresses = Addresses::fixed(at(&[1, 2, 3]));
        addresses.all = at(&[9, 1, 2, 3]);
        addresses.update(at(&[4, 3, 2, 4]));
        assert_eq!(addresses.all, at(&[9, 2, 4, 3]));
        addresses.last = 2;
        addresses.update(at(&[2, 3, 4, 5]));
        assert_eq!(addresses.all, at(&[4, 3, 9, 5, 2]));
        addresses.update(at(&[6]));
        assert_eq!(addresses.all, at(&[9, 6]));
    }
}
