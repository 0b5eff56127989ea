//! The addresses of a client, and the order in which it tries them.

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use crate::discovery::lookup::Lookup;
use crate::sync::Mutex;

/// A lookup of all names. One that does not resolve keeps its last addresses.
pub(super) fn lookup_of(names: Vec<impl ToSocketAddrs + Send + Sync + 'static>) -> Lookup {
    let known = Mutex::new(vec![Vec::new(); names.len()]);
    Lookup::new(move || {
        let mut failure = None;
        for (nth, name) in names.iter().enumerate() {
            match name.to_socket_addrs().map(Vec::from_iter) {
                Ok(addresses) => known.lock()[nth] = addresses,
                Err(error) => failure = Some(error),
            }
        }
        let found = known.lock().concat();
        failure.filter(|_| found.is_empty()).map_or(Ok(found), Err)
    })
}

#[derive(Clone, Default)]
pub(super) struct Addresses {
    /// Resolves the names that the host has given, if it gave names.
    pub(super) lookup: Option<Arc<Lookup>>,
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
