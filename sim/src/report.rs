//! The result of a run.

use std::fmt;

use serde::Serialize;

use crate::checkers::Violation;
use crate::marks::Marks;
use crate::span::Span;
use crate::steps::Steps;

/// Statistics of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Totals {
    /// Simulated time.
    pub simulated_ns: u64,
    /// Steps of all nodes.
    pub events: u64,
    /// The number of steps of each kind.
    pub steps: Steps,
    /// Actions that those steps emitted.
    pub actions: u64,
    /// Messages handed to connections.
    pub messages: u64,
    /// Bytes that connections carried.
    pub bytes: u64,
    /// Sends begun by the transport workload.
    pub sends: u64,
    /// Distinct acknowledged writes.
    pub acknowledged: u64,
    /// Confirmed reads.
    pub reads: u64,
    /// Writes refused because their epoch was stale.
    pub stale_refused: u64,
    /// Terms that had a leader.
    pub leaders: u64,
    /// The highest term of any node.
    pub terms: u64,
    /// The longest time between two acknowledgements.
    pub longest_gap_ns: u64,
    /// From the heal until all member lists agreed and stayed in agreement.
    pub converged_after_ns: Option<u64>,
    /// From the heal until a write begun after it was acknowledged.
    pub progress_after_ns: Option<u64>,
    /// From the heal until every running honest node had acknowledged such a write, if all did.
    pub all_serve_after_ns: Option<u64>,
    /// When the longest gap began.
    pub longest_gap_from_ns: u64,
    last_acknowledged_ns: u64,
}

impl Totals {
    /// For how long no write has been acknowledged.
    #[must_use]
    pub fn unacknowledged_for(&self, now: u64) -> u64 {
        now.saturating_sub(self.last_acknowledged_ns)
    }

    /// A write was acknowledged. If it is the first, its gap counts from `first_from`.
    pub(crate) fn on_acknowledged(&mut self, now: u64, first_from: u64) {
        let last = match self.last_acknowledged_ns {
            0 => first_from,
            last => last,
        };
        if now - last > self.longest_gap_ns {
            (self.longest_gap_ns, self.longest_gap_from_ns) = (now - last, last);
        }
        self.last_acknowledged_ns = now;
    }
}

/// The result of one expectation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExpectationResult {
    /// The expectation in scenario syntax.
    pub expected: String,
    /// What was found instead, or how it was met.
    pub found: String,
    /// Whether it was met.
    pub met: bool,
    /// When that was decided, in simulated nanoseconds.
    pub at_ns: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.checker, self.what)
    }
}

impl fmt::Display for ExpectationResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = Span::from_ns(self.at_ns);
        write!(
            f,
            "expected {}; found at {at}: {}",
            self.expected, self.found
        )
    }
}

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The plan's name.
    pub name: String,
    /// Its seed.
    pub seed: u64,
    /// The trace hash: 16 hex digits.
    pub trace: String,
    /// The trace hash, combined with the next values of the simulation's random streams.
    pub fingerprint: String,
    /// The violation that ended the run, if any.
    pub violation: Option<Violation>,
    /// The result of each expectation of the plan.
    pub expectations: Vec<ExpectationResult>,
    /// Why the plan tests less than it seems to. A warning does not fail the run.
    pub warnings: Vec<String>,
    /// Statistics of the run.
    pub totals: Totals,
    /// The coverage marks that the run hit.
    pub marks: Marks,
    /// The lines of the timeline; empty unless the options of the run ask for it.
    #[serde(skip)]
    pub timeline: Vec<String>,
}

impl Report {
    /// The expectations that were not met.
    pub fn unmet(&self) -> impl Iterator<Item = &ExpectationResult> {
        self.expectations.iter().filter(|result| !result.met)
    }

    /// Whether no property was violated and every expectation was met.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violation.is_none() && self.unmet().next().is_none()
    }
}
