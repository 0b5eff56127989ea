//! How the cluster distributes requests: one value of the control state, so that all nodes change
//! over at the same entry of the log.

use core::fmt;

use serde::{Deserialize, Serialize};

/// How a node is chosen among those that can serve a request. `docs/routing.md` compares them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Strategy {
    /// Each node in turn.
    RoundRobin,
    /// Each node in turn, in proportion to its capacity.
    WeightedRoundRobin,
    /// The node with the fewest requests in flight for its capacity.
    LeastConnections,
    /// Nodes of the local zone up to their capacity, and other nodes for the rest.
    LocalityAware,
    /// The cheapest of a few candidates, by requests in flight, latency, load and distance.
    Adaptive(Weights),
}

impl Default for Strategy {
    fn default() -> Strategy {
        Strategy::Adaptive(Weights::default())
    }
}

impl fmt::Display for Strategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Strategy::RoundRobin => f.write_str("round robin"),
            Strategy::WeightedRoundRobin => f.write_str("weighted round robin"),
            Strategy::LeastConnections => f.write_str("least connections"),
            Strategy::LocalityAware => f.write_str("locality aware"),
            Strategy::Adaptive(it) => write!(
                f,
                "adaptive ({} % connections, {} % latency, {} % resources, {} % locality)",
                it.connections, it.latency, it.resources, it.locality
            ),
        }
    }
}

/// How much each cost counts in [`Strategy::Adaptive`]. The cost of a node is the product of the
/// four, each to the power of its weight: only their proportions matter. With 0 a cost does not
/// count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Weights {
    /// Requests in flight.
    pub connections: u8,
    /// The latency of recent requests.
    pub latency: u8,
    /// The load that the node reports.
    pub resources: u8,
    /// The distance to the node.
    pub locality: u8,
}

impl Default for Weights {
    fn default() -> Weights {
        Weights {
            connections: 30,
            latency: 30,
            resources: 20,
            locality: 20,
        }
    }
}
