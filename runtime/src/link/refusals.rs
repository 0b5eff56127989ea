//! Rate-limits the reports of refused connections, so that a burst of refusals does not make
//! subscribers miss important events.
//!
//! For each kind and address, one refusal a second is reported, with the number of suppressed ones.
//! At most [`RECENT_MAX`] are reported in a second. All are counted.

use std::mem::{Discriminant, discriminant};
use std::net::IpAddr;
use std::time::Duration;

use quorate_core::node::access::Right;
use quorate_core::time::Time;

use crate::holder::Holder;
use crate::peer_refusal::PeerRefusal;
use crate::sync::Mutex;

/// Minimum time between two reports of one kind and address.
const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of pairs of kind and address reported in one interval.
const RECENT_MAX: usize = 32;
/// A refusal by a later generation counts for this long. With the default rejoin intervals the
/// node dials again sooner, so a genuine refusal is repeated in time.
const SUPERSEDED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    count: u64,
    recent: Vec<Recent>,
    superseded_until: Time,
}

/// Refusals of one kind share a report. Those about rights differ by holder and by right.
type Kind = (Discriminant<PeerRefusal>, Option<(Holder, Right)>);

fn kind_of(reason: &PeerRefusal) -> Kind {
    let forbidden = if let PeerRefusal::Forbidden { holder, right, .. } = reason {
        Some((holder.clone(), *right))
    } else if let PeerRefusal::NeedsVoter { node } = reason {
        Some((Holder::Node(*node), Right::Administer))
    } else {
        None
    };
    (discriminant(reason), forbidden)
}

#[derive(Debug)]
struct Recent {
    from: IpAddr,
    kind: Kind,
    reported: Time,
    /// Refusals suppressed since the last report.
    repeats: u64,
}

impl Refusals {
    /// Counts a refusal. If it should be reported, returns how many like it were suppressed.
    pub(crate) fn add(&self, now: Time, from: IpAddr, reason: &PeerRefusal) -> Option<u64> {
        let mut state = self.0.lock();
        state.count += 1;
        if matches!(reason, PeerRefusal::WrongGeneration { ours, theirs } if ours < theirs) {
            state.superseded_until = now + SUPERSEDED_FOR;
        }
        let kind = kind_of(reason);
        let is_over = |it: &Recent| now >= it.reported + INTERVAL;
        let mut known = state.recent.iter_mut();
        if let Some(like_it) = known.find(|it| it.from == from && it.kind == kind) {
            if !is_over(like_it) {
                like_it.repeats += 1;
                return None;
            }
            like_it.reported = now;
            return Some(std::mem::take(&mut like_it.repeats));
        }
        if state.recent.len() == RECENT_MAX {
            state.recent.retain(|it| !is_over(it));
        }
        if state.recent.len() == RECENT_MAX {
            return None;
        }
        state.recent.push(Recent {
            from,
            kind,
            reported: now,
            repeats: 0,
        });
        Some(0)
    }

    /// Returns a warning if a peer has recently reported a later generation of the cluster.
    pub(crate) fn superseded(&self, now: Time) -> Option<String> {
        (now < self.0.lock().superseded_until).then(|| {
            "a peer says that the cluster was recovered, and that this node has a log from before \
             that. If the recovery was intended, start this node with its data directory and the \
             files of its states on disk moved away"
                .to_owned()
        })
    }

    /// The number of all refusals, reported or not.
    pub(crate) fn count(&self) -> u64 {
        self.0.lock().count
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::id::NodeId;

    use super::*;

    #[test]
    fn burst_is_counted_and_reported_once_a_second() {
        let refusals = Refusals::default();
        let (one, other) = ([10, 0, 0, 1].into(), [10, 0, 0, 2].into());
        let (late, silent) = (PeerRefusal::NoCertificate, PeerRefusal::NoHello);
        let now = Time::from_millis(5);
        assert_eq!(refusals.add(now, one, &late), Some(0));
        let burst = (0..10_000).filter_map(|_| refusals.add(now, one, &late));
        assert_eq!(burst.count(), 0);
        // It hides neither another reason nor another address.
        assert_eq!(refusals.add(now, one, &silent), Some(0));
        assert_eq!(refusals.add(now, other, &late), Some(0));
        for node in [2, 3].map(NodeId) {
            let forbidden = PeerRefusal::not_joining(node.into());
            assert_eq!(refusals.add(now, one, &forbidden), Some(0));
        }
        assert_eq!(refusals.add(now + INTERVAL, one, &late), Some(10_000));
        assert_eq!(refusals.count(), 10_006);
    }

    #[test]
    fn reports_of_many_addresses_are_bounded() {
        let refusals = Refusals::default();
        let reported = |now| {
            let addresses = (0..1000_u32).map(|at| IpAddr::V4(at.into()));
            let all = addresses.filter_map(|from| refusals.add(now, from, &PeerRefusal::NoHello));
            all.count()
        };
        let now = Time::from_millis(5);
        assert_eq!([reported(now), reported(now)], [RECENT_MAX, 0]);
        assert_eq!(reported(now + INTERVAL), RECENT_MAX);
    }
}
