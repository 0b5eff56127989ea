//! No timer storms: a node is stepped a bounded number of times in five seconds. No other checker
//! notices a timer that is always due, or two state machines that keep waking each other.
//!
//! One second would be too short, because a new leader gets all waiting requests at once.

use super::Verdict;

const WINDOW_SECONDS: u64 = 5;

/// The most steps of one node in a window: a base amount, plus some for each peer, which a leader
/// needs for replication. Each client request adds what a write costs the leader: a few steps, and
/// two acknowledgements from each node.
#[must_use]
pub fn steps_max(nodes: u64, requests: u64) -> u64 {
    WINDOW_SECONDS * (5_000 + 50 * nodes) + requests * (4 + 2 * nodes)
}

/// A counter that resets with each window.
#[derive(Clone, Copy, Debug, Default)]
struct Count {
    /// The first second of its window.
    window: u64,
    count: u64,
}

impl Count {
    fn add(&mut self, now: u64, count: u64) -> u64 {
        if now >= (self.window + WINDOW_SECONDS) * 1_000_000_000 {
            let second = now / 1_000_000_000;
            let window = second - second % WINDOW_SECONDS;
            *self = Count { window, count: 0 };
        }
        self.count += count;
        self.count
    }
}

/// Steps by node, and requests, in the present window.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    nodes: Vec<Count>,
    requests: Count,
}

impl Checker {
    /// A client of the workload sends a request.
    pub fn requested(&mut self, now: u64) {
        self.requests.add(now, 1);
    }

    /// The node with index `host`, in a cluster of `nodes`, was stepped.
    ///
    /// # Errors
    /// It exceeded its steps for this window.
    pub fn stepped(&mut self, now: u64, host: usize, nodes: u64) -> Verdict {
        if self.nodes.len() <= host {
            self.nodes.resize(host + 1, Count::default());
        }
        let max = steps_max(nodes, self.requests.add(now, 0));
        must!(
            self.nodes[host].add(now, 1) <= max,
            "n{} was stepped more than {max} times since second {}",
            host + 1,
            self.requests.window
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::des;
    use crate::plan::Plan;

    #[test]
    fn timer_storm_is_rejected() {
        let mut checker = Checker::default();
        for window in 0..12 {
            for _ in 0..steps_max(3, 0) {
                assert_eq!(checker.stepped(window * 5_000_000_000, 0, 3), Ok(()));
            }
        }
        assert_eq!(checker.stepped(59_000_000_000, 1, 3), Ok(()));
        assert!(checker.stepped(59_999_999_999, 0, 3).is_err());
    }

    #[test]
    fn thousands_of_writes_a_second_are_no_storm() {
        let plan = Plan::from_text("t", "nodes 3\nclients 8 every 2ms\nend at 8s").unwrap();
        let report = des::run(&plan, des::Options::default());
        assert_eq!(report.violation, None);
        assert!(report.totals.acknowledged > 6_000, "{:?}", report.totals);
    }

    #[test]
    fn requests_allow_for_more_steps_in_their_own_window() {
        let mut checker = Checker::default();
        (0..1_000).for_each(|_| checker.requested(0));
        let mut allowed = |now| {
            (0..)
                .take_while(|_| checker.stepped(now, 0, 3).is_ok())
                .count()
        };
        assert_eq!(allowed(0), 35_750);
        assert_eq!(allowed(5_000_000_000), 25_750);
    }
}
