//! Measures the memory use of the nodes.

use std::hash::{Hash, Hasher};

use super::Simulation;

/// A hasher that only counts the bytes it is fed.
#[derive(Default)]
struct Count {
    bytes: u64,
}

impl Hasher for Count {
    fn write(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len() as u64;
    }

    fn finish(&self) -> u64 {
        self.bytes
    }
}

impl Simulation {
    /// The bytes held by all running nodes, their sessions and their open connections, measured
    /// through their `Hash` impls. Shared data counts once per owner.
    pub(crate) fn held_bytes(&self) -> u64 {
        let bytes = (0..self.hosts.len()).map(|host| self.held_by(host)).sum();
        let mut count = Count { bytes };
        let ends = self.conns.iter().flatten().flat_map(|conn| &conn.ends);
        for end in ends.filter(|end| end.open) {
            end.link.hash(&mut count);
        }
        count.finish()
    }

    /// The bytes held by one process, without its connections.
    pub(super) fn held_by(&self, host: usize) -> u64 {
        let mut count = Count::default();
        if let Some(process) = &self.hosts[host].process {
            process.node.hash(&mut count);
            process.services.hash(&mut count);
            for traffic in process.sessions.iter() {
                traffic.session.hash(&mut count);
            }
        }
        count.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host_state::StateFactory;
    use crate::plan::Plan;

    #[test]
    fn every_byte_counts() {
        let simulation = Simulation::new(&Plan::quiet("the test", 1, 3), StateFactory::default());
        assert_eq!(simulation.held_bytes(), 0, "nobody has started");
        let mut count = Count::default();
        (7_u32, "ab").hash(&mut count);
        assert_eq!(count.finish(), 4 + 2 + 1, "a text ends with a mark");
    }
}
