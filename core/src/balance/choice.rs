//! The candidates of a routing choice, their soft filters, and the cost of a request at each.
//!
//! The cost is a product of four factors: requests in flight, latency, load and distance, each to
//! the power of its weight. They are stored as logarithms, so that the product is a sum. Example:
//! n4 has 3 requests in flight that take 8 ms each, n7 has 1 that takes 10 ms. With equal weights
//! log(3 + 1) + log(8) is more than log(1 + 1) + log(10): n7 is cheaper.

use core::fmt;
use core::time::Duration;

use crate::control::{Strategy, Weights};
use crate::fixed::Permille;
use crate::id::NodeId;

/// The distances that the adaptive strategy knows, as 256 times the logarithm of their cost.
const DISTANCE_COSTS: [i32; 3] = [0, 128, 512];

/// How far away a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Distance {
    /// In the same zone, or neither node has a zone.
    #[default]
    Zone,
    /// In another zone of the same data centre.
    Datacenter,
    /// In another data centre.
    Far,
}

/// The soft filter that applies to a candidate, if any.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Verdict {
    /// No filter applies.
    Fit,
    /// It joined recently and is in its slow start, so it gets only part of its share.
    Warming,
    /// Membership suspects that it is dead, or this node has no route to it.
    Suspected,
    /// It has failed too often in a row.
    Ejected,
    /// It has already failed to serve this request.
    Tried,
    /// It is too busy for the priority of the request.
    Busy,
}

/// A node that the router considered for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// Requests in flight there, as far as is known.
    pub connections: u32,
    /// How far away it is.
    pub distance: Distance,
    /// The soft filter that applies to it, if any.
    pub verdict: Verdict,
    /// Its recent mean latency, if any request has been measured.
    pub latency: Option<Duration>,
    /// The load that the node reported.
    pub busy: Permille,
}

/// Why a node was chosen. The same table, turn and measurements give the same choice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Choice {
    /// The version of the routing table.
    pub version: u64,
    /// The turn counter, which selected the candidates.
    pub turn: u64,
    /// How requests were distributed.
    pub strategy: Strategy,
    /// The node.
    pub chosen: Candidate,
    /// The node that it was compared with. `None` if there was no comparison: it was the chosen
    /// node's turn, or no other node may serve the request.
    pub rival: Option<Candidate>,
}

impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({} in flight", self.node, self.connections)?;
        if let Some(latency) = self.latency {
            write!(f, ", {latency:.1?}")?;
        }
        write!(f, ", {} busy, {:?}", self.busy, self.distance)?;
        if self.verdict != Verdict::Fit {
            write!(f, ", {:?}", self.verdict)?;
        }
        f.write_str(")")
    }
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "routes v{}, turn {:#x}, ", self.version, self.turn)?;
        write!(f, "{}: chose {}", self.strategy, self.chosen)?;
        match &self.rival {
            Some(rival) => write!(f, " before {rival}"),
            None => Ok(()),
        }
    }
}

/// How much each cost counts under a strategy.
pub(super) fn weights_of(strategy: Strategy) -> Weights {
    match strategy {
        Strategy::Adaptive(weights) => weights,
        Strategy::RoundRobin
        | Strategy::WeightedRoundRobin
        | Strategy::LeastConnections
        | Strategy::LocalityAware => Weights {
            connections: 1,
            latency: 0,
            resources: 0,
            locality: 0,
        },
    }
}

/// The part of a request's cost that no measurement changes.
pub(super) fn fixed_cost(weights: Weights, distance: Distance) -> i32 {
    i32::from(weights.locality) * DISTANCE_COSTS[distance as usize]
}

/// By how much costs differ when one is larger by a factor, given as 256 times its logarithm.
pub(super) fn factor(weights: Weights, log: i32) -> i32 {
    let unit = match weights.connections.max(weights.latency) {
        0 => weights.resources.max(weights.locality),
        unit => unit,
    };
    log * i32::from(unit.max(1))
}
