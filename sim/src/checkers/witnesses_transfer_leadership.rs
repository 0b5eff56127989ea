//! A witness has no data to serve. So no role is placed on it, and it does not keep leading while a
//! full voter follows it, is connected, and durably holds all committed entries.

use std::collections::BTreeMap;

use quorate_core::id::{NodeId, Peer, RoleName};

use super::Verdict;
use super::bounds::Extra;

/// A transfer target is noticed at the next heartbeat and has an election timeout to take over; a
/// disk may stall for some seconds meanwhile.
pub const BOUND_NS: u64 = 10_000_000_000;

/// For each leading witness, an available transfer target and since when it is available.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    since: BTreeMap<NodeId, (NodeId, u64)>,
    /// Each node's extra time for longer timers or a slow clock.
    pub(super) extra_ns: Extra,
}

impl Checker {
    /// `targets` are the nodes that could take over from a witness; empty if it does not lead.
    ///
    /// # Errors
    /// The same transfer target has been available for too long.
    pub fn check(&mut self, now: u64, witness: NodeId, targets: &[NodeId]) -> Verdict {
        let last = self.since.get(&witness).copied();
        let goes_on = last.filter(|(target, _)| targets.contains(target));
        let first = targets.first().map(|target| (*target, now));
        let Some((target, since)) = goes_on.or(first) else {
            self.since.remove(&witness);
            return Ok(());
        };
        self.since.insert(witness, (target, since));
        let led_for = now - since;
        must!(
            led_for <= BOUND_NS + self.extra_ns.of(witness),
            "{witness} is a witness and has led for {} ms although {target} could take over",
            led_for / 1_000_000
        )
    }
}

/// Automatic placement has granted a role.
///
/// # Errors
/// The holder is a witness.
pub fn placed(role: &RoleName, holder: Peer, is_witness: bool) -> Verdict {
    must!(!is_witness, "{role} is placed on {holder}, a witness")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witness_that_keeps_leading_or_holds_a_role_is_rejected() {
        let (mut checker, witness, target) = (Checker::default(), NodeId(3), NodeId(1));
        assert_eq!(checker.check(0, witness, &[target]), Ok(()));
        assert_eq!(
            checker.check(BOUND_NS, witness, &[NodeId(2), target]),
            Ok(())
        );
        let mut alone = checker.clone();
        assert_eq!(alone.check(BOUND_NS + 1, witness, &[]), Ok(()));
        assert_eq!(alone.check(BOUND_NS + 2, witness, &[target]), Ok(()));
        assert!(checker.check(BOUND_NS + 1, witness, &[target]).is_err());
        let (role, node) = (RoleName::new("archive").unwrap(), witness);
        let holder = Peer { node, boot: 1 };
        assert_eq!(placed(&role, holder, false), Ok(()));
        assert!(placed(&role, holder, true).is_err());
    }
}
