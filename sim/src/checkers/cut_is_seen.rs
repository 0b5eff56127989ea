//! Partition detection is complete and accurate: a node that reaches both ends of a broken link and
//! sees both as alive reports a partition, and after the heal no node keeps reporting one.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::id::NodeId;

use super::{Verdict, state_converges};

/// With the LAN preset, a broken connection is detected within 6 s, reported after 4 s, gossiped
/// within 3 s, and the status settles within 4 s.
pub const SEEN_NS: u64 = 20_000_000_000;
/// The bound for clearing a partition once the member lists agree, in a small cluster: a reconnect
/// takes up to 4 s, and the rest is as above.
pub const HEALED_NS: u64 = 20_000_000_000;
/// The part of that bound that does not depend on gossip.
const FIXED_NS: u64 = 8_000_000_000;
/// How long a node waits before it reports a connection as broken, with the LAN preset.
pub(super) const REPORT_DELAY: Duration = Duration::from_secs(11);

/// How long after the member lists agree a node may still report a partition. Reachability is
/// gossiped state, so in a large cluster it takes several rounds to spread.
#[must_use]
pub fn healed_ns(nodes: usize) -> u64 {
    match nodes < 16 {
        true => HEALED_NS,
        false => state_converges::bound_ns(nodes) + FIXED_NS,
    }
}

/// An observing third node, and the two ends of a cut link.
type ObservedCut = (NodeId, [NodeId; 2]);

/// Since when each third node has failed to report a cut.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    since: BTreeMap<ObservedCut, u64>,
    /// Extra time for configurations with a longer report delay.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// `missed` are all cuts that a third node must report and does not.
    ///
    /// # Errors
    /// It has missed one for too long.
    pub fn check(&mut self, now: u64, missed: &[ObservedCut]) -> Verdict {
        self.since.retain(|cut, _| missed.contains(cut));
        missed.iter().try_for_each(|cut @ (third, [one, other])| {
            let since = *self.since.entry(*cut).or_insert(now);
            must!(
                now - since <= SEEN_NS.saturating_add(self.extra_ns),
                "{third} reports no partition {} ms after the link between {one} and {other} was \
                 cut",
                (now - since) / 1_000_000
            )
        })
    }

    /// The member lists have agreed for `since` ns; `partitioned` still reports a partition.
    ///
    /// # Errors
    /// The bound has passed.
    pub fn healed(&self, since: u64, nodes: usize, partitioned: Option<NodeId>) -> Verdict {
        partitioned.map_or(Ok(()), |node| {
            must!(
                since <= healed_ns(nodes).saturating_add(self.extra_ns),
                "{node} still reports a partition {} ms after the member lists agreed",
                since / 1_000_000
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undetected_cut_is_rejected() {
        let mut checker = Checker::default();
        let cut = (NodeId(3), [NodeId(1), NodeId(2)]);
        assert_eq!(checker.check(0, &[cut]), Ok(()));
        assert_eq!(checker.check(SEEN_NS, &[]), Ok(()), "it was excused");
        assert_eq!(checker.check(SEEN_NS + 1, &[cut]), Ok(()));
        assert_eq!(checker.check(2 * SEEN_NS, &[]), Ok(()));
        assert_eq!(checker.check(3 * SEEN_NS, &[cut]), Ok(()));
        assert!(checker.check(4 * SEEN_NS + 1, &[cut]).is_err());
    }

    #[test]
    fn stale_partition_status_is_rejected() {
        let checker = Checker::default();
        for nodes in [5, 79] {
            let late = healed_ns(nodes);
            assert_eq!(checker.healed(late, nodes, Some(NodeId(1))), Ok(()));
            assert_eq!(checker.healed(late + 1, nodes, None), Ok(()));
            assert!(checker.healed(late + 1, nodes, Some(NodeId(1))).is_err());
        }
    }
}
