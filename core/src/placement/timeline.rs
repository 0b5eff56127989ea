//! One timeline per failover: the last contact with the old leader, when its loss was noticed, when
//! a new leader was elected, and when the new leader held the roles of the leader.
//!
//! Example: n1 leads and is killed. n2 last heard from it at 10.000 s, sees the higher term of n3
//! at 10.018 s, knows n3 as the leader at 10.020 s, and has applied the grant of "primary" to n3 at
//! 10.023 s. It reports 18, 20 and 23 ms.

use core::time::Duration;

use crate::id::NodeId;
use crate::time::Time;

/// How leadership went from one node to another, as this node saw it. All spans begin when this
/// node last heard from the old leader. On a learner that can be a second before the leader failed,
/// because learners get few heartbeats. In a transfer they begin when this node noticed it: the old
/// leader worked until then. On the old leader they begin when it steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Failover {
    /// The old leader.
    pub from: NodeId,
    /// The new one.
    pub to: NodeId,
    /// Until this node campaigned or saw a higher term.
    pub noticed: Duration,
    /// Until a new leader was known. On that leader: until it had applied its first entry.
    pub elected: Duration,
    /// Until it held the roles of the leader: from then on requests are routed there.
    pub granted: Duration,
}

/// The failover under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Timeline {
    leader: Option<NodeId>,
    /// The last contact with that leader; `None` if it is this node.
    last_contact: Option<Time>,
    open: Option<Open>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Open {
    from: NodeId,
    last_contact: Time,
    noticed: Time,
    /// When the first new leader was known, and whether it was elected by a transfer.
    elected: Option<(Time, bool)>,
}

impl Timeline {
    pub(super) fn on_leader_contact(&mut self, at: Time) {
        self.last_contact = Some(at);
    }

    /// Records the current leader, and whether a transfer elected it. Returns a completed failover,
    /// and whether it began with a transfer. `are_granted` returns whether a leader holds all roles
    /// that are placed on the leader.
    pub(super) fn review(
        &mut self,
        now: Time,
        (leader, is_by_transfer): (Option<NodeId>, bool),
        are_granted: impl Fn(NodeId) -> bool,
    ) -> Option<(Failover, bool)> {
        if let Some(from) = self.leader.filter(|old| Some(*old) != leader) {
            self.open.get_or_insert(Open {
                from,
                last_contact: self.last_contact.take().unwrap_or(now),
                noticed: now,
                elected: None,
            });
        }
        self.leader = leader;
        let to = leader?;
        let open = self.open.as_mut()?;
        if open.from == to {
            self.open = None;
            return None;
        }
        let (elected, is_by_transfer) = *open.elected.get_or_insert((now, is_by_transfer));
        if !are_granted(to) {
            return None;
        }
        let open = self.open.take()?;
        let began = if is_by_transfer {
            open.noticed
        } else {
            open.last_contact
        };
        let failover = Failover {
            from: open.from,
            to,
            noticed: open.noticed.since(began),
            elected: elected.since(began),
            granted: now.since(began),
        };
        Some((failover, is_by_transfer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfer_does_not_count_the_time_since_the_last_heartbeat() {
        let mut timeline = Timeline::default();
        let mut at = |millis, leader: Option<u64>| {
            timeline.on_leader_contact(Time::from_millis(10_000));
            let leader = (leader.map(NodeId), true);
            timeline.review(Time::from_millis(millis), leader, |_| true)
        };
        assert_eq!([at(9_000, Some(1)), at(10_047, None)], [None, None]);
        let (failover, _) = at(10_054, Some(2)).unwrap();
        assert_eq!(failover.granted.as_millis(), 7);
    }

    #[test]
    fn failover_is_reported_once_when_the_new_leader_holds_its_roles() {
        let (old, new) = (NodeId(1), NodeId(3));
        let mut timeline = Timeline::default();
        let mut at = |millis, leader, holder| {
            timeline.on_leader_contact(Time::from_millis(10_000));
            let now = Time::from_millis(millis);
            timeline.review(now, (leader, millis > 10_020), |node| Some(node) == holder)
        };
        assert_eq!(at(9_000, Some(old), Some(old)), None);
        assert_eq!(at(10_002, None, Some(old)), None);
        assert_eq!(at(10_020, Some(new), Some(old)), None);
        let (failover, is_by_transfer) = at(10_023, Some(new), Some(new)).unwrap();
        assert!(!is_by_transfer, "the first election decides");
        let spans = [failover.noticed, failover.elected, failover.granted];
        assert_eq!(spans.map(|span| span.as_millis()), [2, 20, 23]);
        assert_eq!((failover.from, failover.to), (old, new));
        assert_eq!(at(10_030, Some(new), Some(new)), None);
        assert_eq!(at(11_000, None, Some(new)), None);
        assert_eq!(
            at(11_010, Some(new), Some(new)),
            None,
            "the same node still leads"
        );
    }
}
