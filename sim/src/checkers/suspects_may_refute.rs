//! Suspicion before death: a member is declared dead only after it was suspected for a while, so
//! that it can refute (SWIM §4.2; Lifeguard §IV-B shortens the time with each confirmation). A
//! process that has ended needs no such time, and a firewall that refuses a dial looks the same.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::{Incarnation, NodeId, Peer};

use super::Verdict;

/// The shortest suspicion: one probe period, however many confirmations there are.
pub const TIMEOUT_NS: u64 = 1_000_000_000;

const MILLION: u64 = 1_000_000;

/// When each incarnation of a node was first suspected by any node.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    since: BTreeMap<(Peer, Incarnation), u64>,
    /// The fastest clock drift so far, in parts per million.
    fast_ppm: u64,
    /// When a clock last jumped ahead, which ends a suspicion early.
    jumped: Option<u64>,
    /// Processes that have ended; their machine may refuse connections, which proves it.
    ended: BTreeSet<Peer>,
    /// The last incarnation of each running process in which a dial of it was refused.
    refused: BTreeMap<Peer, Incarnation>,
    /// How much shorter the shortest probe period of this run is.
    pub(super) less_ns: u64,
}

impl Checker {
    /// A clock drifts by this many parts per million.
    pub fn drifts(&mut self, ppm: i64) {
        self.fast_ppm = self.fast_ppm.max(u64::try_from(ppm).unwrap_or(0));
    }

    /// Some clock jumps ahead.
    pub fn jumps(&mut self, now: u64) {
        self.jumped = Some(now);
    }

    /// A process has ended.
    pub fn ended(&mut self, peer: Peer) {
        self.ended.insert(peer);
    }

    /// A dial of a process is refused, although it runs with this incarnation.
    pub fn refused(&mut self, peer: Peer, incarnation: Incarnation) {
        self.refused.insert(peer, incarnation);
    }

    /// Some node suspects `peer`.
    pub fn suspected(&mut self, peer: Peer, incarnation: Incarnation, now: u64) {
        self.since.entry((peer, incarnation)).or_insert(now);
    }

    /// `by` declares `peer` dead.
    ///
    /// # Errors
    /// It had no time to refute.
    pub fn died(&self, by: NodeId, peer: Peer, incarnation: Incarnation, now: u64) -> Verdict {
        let least = (TIMEOUT_NS - self.less_ns) / (MILLION + self.fast_ppm) * MILLION;
        match self.since.get(&(peer, incarnation)) {
            _ if self.ended.contains(&peer) => Ok(()),
            _ if self.refused.get(&peer) >= Some(&incarnation) => Ok(()),
            Some(since) if now - since >= least || self.jumped >= Some(*since) => Ok(()),
            Some(since) => Err(format!(
                "{by} marks {peer} dead {} ms after the first suspicion",
                (now - since) / 1_000_000
            )),
            None => Err(format!("{by} marks {peer} dead without any suspicion")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Incarnation = Incarnation(0);

    #[test]
    fn death_before_the_suspicion_timeout_is_rejected() {
        let (mut checker, by) = (Checker::default(), NodeId(1));
        let peer = Peer {
            node: NodeId(2),
            boot: 1,
        };
        assert!(checker.died(by, peer, FIRST, TIMEOUT_NS).is_err());
        checker.suspected(peer, FIRST, 10);
        checker.suspected(peer, FIRST, 20);
        assert!(checker.died(by, peer, FIRST, 9 + TIMEOUT_NS).is_err());
        assert_eq!(checker.died(by, peer, FIRST, 10 + TIMEOUT_NS), Ok(()));
        let after_refuting = Incarnation(1);
        assert!(
            checker
                .died(by, peer, after_refuting, 10 + TIMEOUT_NS)
                .is_err()
        );
        let ended = Peer { boot: 2, ..peer };
        assert!(checker.died(by, ended, FIRST, 10).is_err());
        checker.ended(ended);
        assert_eq!(checker.died(by, ended, FIRST, 10), Ok(()));
        checker.refused(peer, FIRST);
        assert_eq!(checker.died(by, peer, FIRST, 10), Ok(()));
        assert!(checker.died(by, peer, after_refuting, 10).is_err());
    }

    #[test]
    fn clock_drift_or_jump_may_shorten_the_suspicion() {
        let (mut checker, by) = (Checker::default(), NodeId(1));
        let peer = Peer {
            node: NodeId(2),
            boot: 1,
        };
        checker.jumps(9);
        checker.suspected(peer, FIRST, 10);
        assert!(checker.died(by, peer, FIRST, TIMEOUT_NS).is_err());
        checker.drifts(-50_000);
        assert!(checker.died(by, peer, FIRST, TIMEOUT_NS).is_err());
        checker.drifts(50_000);
        assert_eq!(checker.died(by, peer, FIRST, TIMEOUT_NS), Ok(()));
        assert!(
            checker
                .died(by, peer, FIRST, TIMEOUT_NS / 100 * 94)
                .is_err()
        );
        checker.jumps(11);
        assert_eq!(checker.died(by, peer, FIRST, 20), Ok(()));
    }
}
