//! Placement: a role has one grant in flight at a time and is not granted again to its holder. A
//! role placed on any voter moves only if its holder has ended, was seen as gone, has lost its
//! lease after a disk stall, or is unknown to the leader. Epoch fencing makes a move safe; this
//! rule makes it rare.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::{ClientId, Epoch, Peer, RequestId, RoleName, Term};

use super::Verdict;

/// A grant that is neither applied nor refused is repeated after this long.
pub const RETRY_NS: u64 = 1_000_000_000;

/// One attempt to grant a role: the term, the role, and the expected epoch.
type Attempt = (Term, RoleName, Epoch);

/// The client ids of a process's internal proposals differ only in this many low bits.
const CLIENT_BITS: u32 = 16;

/// The grants so far, and the boots that were seen as gone.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    /// When each process, identified by the upper bits of its client ids, last made an attempt.
    attempts: BTreeMap<(u64, Attempt), u64>,
    /// The requests seen so far. A later leader may append one of them again.
    requests: BTreeSet<(ClientId, RequestId)>,
    gone: BTreeSet<Peer>,
    stalled: BTreeSet<Peer>,
    holders: BTreeMap<RoleName, Peer>,
    /// Roles that a host has granted or released explicitly.
    asked: BTreeSet<RoleName>,
    /// Roles that a host has asked to follow the leader.
    pub on_leader: BTreeSet<RoleName>,
}

impl Checker {
    /// A boot has ended, some node sees it as dead or left, or a leader that had time to learn of
    /// it does not know it.
    pub fn gone(&mut self, peer: Peer) {
        self.gone.insert(peer);
    }

    /// The disk of a boot stalls. That alone moves no role.
    pub fn stalled(&mut self, peer: Peer) {
        self.stalled.insert(peer);
    }

    /// A boot holds a role, but has been without a lease.
    pub fn lease_lapsed(&mut self, peer: Peer) {
        self.gone.extend(self.stalled.get(&peer));
    }

    /// A host grants or releases this role explicitly. From now on any move of it is accepted.
    pub fn asked(&mut self, role: &RoleName) {
        self.asked.insert(role.clone());
    }

    /// A leader appends a grant, at `now` by its own clock.
    ///
    /// # Errors
    /// The same process proposed the same grant less than `RETRY_NS` ago.
    pub fn appended(
        &mut self,
        attempt: Attempt,
        request: (ClientId, RequestId),
        now: u64,
    ) -> Verdict {
        if !self.requests.insert(request) || self.asked.contains(&attempt.1) {
            return Ok(());
        }
        let proposer = request.0.0 >> CLIENT_BITS;
        let last = self.attempts.insert((proposer, attempt.clone()), now);
        let (term, role, epoch) = attempt;
        must!(
            last.is_none_or(|last| now.saturating_sub(last) >= RETRY_NS),
            "two grants of {role} that expect epoch {epoch} are in flight in term {term}"
        )
    }

    /// A role was granted; `is_settled` if it may be placed on any voter.
    ///
    /// # Errors
    /// It had no reason to move.
    pub fn granted(&mut self, role: &RoleName, to: Peer, is_settled: bool) -> Verdict {
        match self.holders.insert(role.clone(), to) {
            Some(_) if self.asked.contains(role) => Ok(()),
            Some(before) if before == to => Err(format!("{role} is granted to {to} again")),
            Some(before) if is_settled && !self.gone.contains(&before) => Err(format!(
                "{role} moves from {before} to {to}, but no node has seen {before} as dead or left"
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether a host has granted or released this role explicitly.
    #[must_use]
    pub fn is_asked(&self, role: &RoleName) -> bool {
        self.asked.contains(role)
    }

    /// The holder of a role.
    #[must_use]
    pub fn holder(&self, role: &RoleName) -> Option<Peer> {
        self.holders.get(role).copied()
    }

    /// A role was released or has expired.
    pub fn released(&mut self, role: &RoleName) {
        self.holders.remove(role);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    fn peer(node: u64) -> Peer {
        let node = NodeId(node);
        Peer { node, boot: 1 }
    }

    #[test]
    fn role_moved_off_a_live_holder_is_rejected() {
        let (mut checker, role) = (Checker::default(), RoleName::new("archive").unwrap());
        assert_eq!(checker.granted(&role, peer(1), true), Ok(()));
        assert!(checker.clone().granted(&role, peer(1), true).is_err());
        assert!(checker.clone().granted(&role, peer(2), true).is_err());
        assert_eq!(checker.clone().granted(&role, peer(2), false), Ok(()));
        let mut asked = checker.clone();
        asked.asked(&role);
        assert_eq!(asked.granted(&role, peer(2), true), Ok(()));
        checker.gone(peer(1));
        assert_eq!(checker.granted(&role, peer(2), true), Ok(()));
        checker.released(&role);
        assert_eq!(checker.granted(&role, peer(3), true), Ok(()));
    }

    #[test]
    fn role_may_leave_a_stalled_holder_only_after_its_lease() {
        let (mut checker, role) = (Checker::default(), RoleName::new("archive").unwrap());
        assert_eq!(checker.granted(&role, peer(1), true), Ok(()));
        checker.lease_lapsed(peer(1));
        checker.stalled(peer(1));
        assert!(checker.clone().granted(&role, peer(2), true).is_err());
        checker.lease_lapsed(peer(1));
        assert_eq!(checker.granted(&role, peer(2), true), Ok(()));
    }

    #[test]
    fn concurrent_grants_of_a_role_are_rejected() {
        let (mut checker, role) = (Checker::default(), RoleName::new("archive").unwrap());
        let mut append = |request, now| {
            let attempt = (Term(1), role.clone(), Epoch(0));
            checker.appended(attempt, (ClientId(1), RequestId(request)), now)
        };
        assert_eq!(append(1, 0), Ok(()));
        assert_eq!(append(1, 1), Ok(()), "the same one, handed over again");
        assert!(append(2, RETRY_NS - 1).is_err());
        assert_eq!(append(3, 2 * RETRY_NS), Ok(()));
    }
}
