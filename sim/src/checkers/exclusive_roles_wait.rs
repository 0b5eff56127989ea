//! Placement: an exclusive role moves only once the previous holder's lease has expired.

use std::time::Duration;

use quorate_core::id::{Peer, RoleName};
use quorate_core::time::Time;

use super::Verdict;

/// For this long after a leader's clock jumps, it may end a lease early by the jump's length.
const JUMP_NS: u64 = 30_000_000_000;

/// A node that believes it holds the role, the end of its lease, and its current clock.
pub type Belief = (Peer, Option<Time>, Time);

/// The jumps of the leaders' clocks: when, and how far.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    jumps: Vec<(u64, u64)>,
}

impl Checker {
    /// The clock of a leader jumps ahead.
    pub fn jumped(&mut self, now: u64, ahead_ns: u64) {
        self.jumps.push((now, ahead_ns));
    }

    /// An exclusive role was granted.
    ///
    /// # Errors
    /// Another node's lease on it has not expired.
    pub fn granted(&self, now: u64, role: &RoleName, to: Peer, beliefs: &[Belief]) -> Verdict {
        let recent = self.jumps.iter().filter(|(at, _)| now - at < JUMP_NS);
        let early = Duration::from_nanos(recent.map(|(_, ahead_ns)| ahead_ns).sum());
        let acts = |(peer, end, clock): &&Belief| *peer != to && Some(*clock + early) < *end;
        match beliefs.iter().find(acts) {
            None => Ok(()),
            Some((other, ..)) => Err(format!(
                "{role} is granted to {to} before the lease of {other} has expired"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    #[test]
    fn exclusive_role_with_two_holders_that_act_is_rejected() {
        let (mut checker, role) = (Checker::default(), RoleName::new("device").unwrap());
        let peer = |node| Peer {
            node: NodeId(node),
            boot: 1,
        };
        let until = |node, end: u64| (peer(node), Some(Time(end)), Time(5));
        let granted =
            |checker: &Checker, beliefs: &[Belief]| checker.granted(9, &role, peer(2), beliefs);
        assert_eq!(
            granted(&checker, &[until(1, 5), (peer(3), None, Time(5))]),
            Ok(())
        );
        assert_eq!(granted(&checker, &[until(2, 9)]), Ok(()));
        assert!(granted(&checker, &[until(1, 6)]).is_err());
        checker.jumped(8, 1);
        assert_eq!(granted(&checker, &[until(1, 6)]), Ok(()));
        assert!(granted(&checker, &[until(1, 7)]).is_err());
    }
}
