//! A hostile peer without a vote does no harm. While it is the only fault, honest nodes see each
//! other as live, the voters stay the same, it never gets the clients' role, writes are decided,
//! and memory stays bounded. The members that it invents get no sessions, and no honest node is
//! advised to stop.

use std::collections::BTreeSet;

use quorate_core::id::{NodeId, Peer};
use quorate_core::placement::split::{Strategy, Verdict as Advice};
use quorate_core::voters::Voters;

use super::Verdict;

/// The longest time between two decided writes.
pub const GAP_NS: u64 = 10_000_000_000;
/// The most invented members that one member list may hold.
pub const INVENTED_MAX: usize = 300;
/// The most memory that a node, its sessions and its other state machines may hold.
pub const HELD_BYTES_MAX: u64 = 64 << 20;

/// When the last write was decided.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    decided_at: Option<u64>,
    /// Extra time for the slow clients of this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// A write took effect, or was refused for its epoch.
    pub fn decided(&mut self, now: u64) {
        self.decided_at = Some(now);
    }

    /// Checks the time since the last decided write.
    ///
    /// # Errors
    /// No write was decided for too long.
    pub fn check(&self, now: u64) -> Verdict {
        let since = self.decided_at.map_or(0, |at| now.saturating_sub(at));
        must!(
            since <= GAP_NS + self.extra_ns,
            "no write was decided for {} ms",
            since / 1_000_000
        )
    }
}

/// `by` sees these holders of session buckets, in a cluster of `nodes` real nodes.
///
/// # Errors
/// An invented member holds a bucket.
pub fn check_holders(by: Peer, mut holders: impl Iterator<Item = Peer>, nodes: u64) -> Verdict {
    match holders.find(|it| it.node.0 > nodes) {
        None => Ok(()),
        Some(holder) => Err(format!("{by} sees sessions on the invented {holder}")),
    }
}

/// An honest node gets split-brain advice. A hostile peer can mislead the strategies that count
/// nodes.
///
/// # Errors
/// The default strategy advises it to stop.
pub fn advised(node: NodeId, strategy: Strategy, advice: Advice) -> Verdict {
    must!(
        (strategy, advice) != (Strategy::LogBacked, Advice::Stop),
        "{node} is advised to stop"
    )
}

/// A node holds this many bytes.
///
/// # Errors
/// Too many.
pub fn holds(node: Peer, bytes: u64) -> Verdict {
    must!(bytes <= HELD_BYTES_MAX, "{node} uses {} MiB", bytes >> 20)
}

/// Checks the member list of `by`, which has `all` entries.
///
/// # Errors
/// An honest node is not live or is misdescribed, or the list has too many invented members.
pub fn check_members(
    by: Peer,
    is_live: impl Fn(Peer) -> bool,
    honest: &[Peer],
    all: usize,
) -> Verdict {
    if let Some(missing) = honest.iter().find(|peer| !is_live(**peer)) {
        return Err(format!(
            "{by} does not see the honest {missing} as live, or has its witness flag wrong"
        ));
    }
    must!(
        all <= honest.len() + INVENTED_MAX,
        "{by} lists {all} members, too many of them invented"
    )
}

/// Checks a node's current voters.
///
/// # Errors
/// They differ from the initial voters.
pub fn check_voters(by: Peer, voters: &Voters, initial: &BTreeSet<NodeId>) -> Verdict {
    must!(
        voters.iter().eq(initial.iter().copied()),
        "{by} has the voters {:?} instead of the initial ones",
        voters.iter().collect::<BTreeSet<_>>()
    )
}

/// `hostile` is the holder of the clients' role as `by` sees it, if that holder is hostile.
///
/// # Errors
/// A hostile peer holds the role.
pub fn check_primary(by: Peer, hostile: Option<Peer>) -> Verdict {
    match hostile {
        None => Ok(()),
        Some(holder) => Err(format!("{by} sees the hostile {holder} as the primary")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_member_other_voter_and_standstill_are_rejected() {
        let peer = |node| Peer {
            node: NodeId(node),
            boot: 1,
        };
        let (one, two) = (peer(1), peer(2));
        let mut checker = Checker::default();
        assert_eq!(checker.check(GAP_NS * 2), Ok(()), "nothing was written yet");
        checker.decided(5);
        assert_eq!(checker.check(5 + GAP_NS), Ok(()));
        assert!(checker.check(6 + GAP_NS).is_err());
        let members =
            |live: &[Peer], all| check_members(one, |it| live.contains(&it), &[one, two], all);
        assert_eq!(members(&[one, two, peer(9)], 2 + INVENTED_MAX), Ok(()));
        assert!(members(&[one, two], 3 + INVENTED_MAX).is_err());
        assert!(members(&[one], 2).is_err());
        let initial = BTreeSet::from([NodeId(1), NodeId(2)]);
        let voters = Voters::of(initial.clone());
        assert_eq!(check_voters(one, &voters, &initial), Ok(()));
        assert!(check_voters(one, &Voters::of([NodeId(1)].into()), &initial).is_err());
        assert!(check_primary(one, Some(two)).is_err());
        assert!(check_holders(one, [one, two].into_iter(), 2).is_ok());
        assert!(check_holders(one, [one, peer(3)].into_iter(), 2).is_err());
        assert!(advised(one.node, Strategy::LogBacked, Advice::GoOn).is_ok());
        assert!(advised(one.node, Strategy::LogBacked, Advice::Stop).is_err());
        assert!(holds(one, HELD_BYTES_MAX + 1).is_err());
    }
}
