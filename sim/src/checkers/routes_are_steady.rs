//! A node changes the route of its host's messages only after three consecutive evaluations, one
//! per `health.route_interval`. So routes do not flap with every measurement.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::{NodeId, Peer};
use quorate_core::time::Time;

use super::Verdict;

/// When each boot last chose a route to a member, by its own clock, which starts at zero.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    chosen: BTreeMap<(Peer, NodeId), Time>,
}

impl Checker {
    /// A node chooses a route through a relay.
    ///
    /// # Errors
    /// It chose one, or started, less than three intervals ago.
    pub fn chosen(&mut self, by: Peer, to: NodeId, now: Time, interval: Duration) -> Verdict {
        let last = self.chosen.insert((by, to), now).unwrap_or(Time::ZERO);
        let passed = now.since(last);
        must!(
            passed >= interval * 3,
            "{by} changes its route to {to} after {passed:?}, less than three route intervals of \
             {interval:?}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn route_change_within_three_intervals_is_rejected() {
        let (node, boot) = (NodeId(1), 1);
        let by = Peer { node, boot };
        let interval = Duration::from_secs(60);
        let at = |seconds| Time::ZERO + Duration::from_secs(seconds);
        let mut checker = Checker::default();
        assert!(
            checker
                .clone()
                .chosen(by, NodeId(2), at(179), interval)
                .is_err()
        );
        assert_eq!(checker.chosen(by, NodeId(2), at(180), interval), Ok(()));
        assert_eq!(checker.chosen(by, NodeId(3), at(190), interval), Ok(()));
        assert!(checker.chosen(by, NodeId(2), at(300), interval).is_err());
    }
}
