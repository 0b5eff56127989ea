//! Rate-limits the reports of peers' faults to one a minute for each node and rule, so that a
//! hostile node cannot fill the log. Every fault is counted.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::notice::Notice;
use crate::time::Time;

/// The same fault is not reported again for this long.
const INTERVAL: Duration = Duration::from_secs(60);
/// Distinct reports that are remembered for that time; the oldest is forgotten first.
const REPORTS_MAX: usize = 64;

/// The reports of the last minute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Faults {
    recent: VecDeque<Report>,
    count: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Report {
    since: Time,
    is_announced: bool,
    notice: Notice,
}

impl Faults {
    /// The faults so far, reported or not.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Counts a fault, and returns whether to report it now. A fault is reported once in
    /// `INTERVAL`, and only if it occurs again at least `lasts` after it began, unless that is
    /// zero.
    pub(super) fn is_due(&mut self, now: Time, notice: &Notice, lasts: Duration) -> bool {
        self.count += 1;
        let is_over = |report: &Report| now.since(report.since) >= INTERVAL;
        while self.recent.front().is_some_and(is_over) || self.recent.len() > REPORTS_MAX {
            self.recent.pop_front();
        }
        let known = self.recent.iter_mut().find(|it| it.notice == *notice);
        let Some(report) = known else {
            let is_announced = lasts.is_zero();
            self.recent.push_back(Report {
                since: now,
                is_announced,
                notice: notice.clone(),
            });
            return is_announced;
        };
        let is_due = !report.is_announced && now.since(report.since) >= lasts;
        report.is_announced |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    #[test]
    fn same_fault_is_reported_once_a_minute_and_each_is_counted() {
        let mut faults = Faults::default();
        let of = |node| Notice::NotAdmitted { node: NodeId(node) };
        let mut due = |at, node, lasts| {
            let (at, lasts) = (Time::from_millis(at), Duration::from_millis(lasts));
            faults.is_due(at, &of(node), lasts)
        };
        assert!(due(0, 1, 0) && !due(1, 1, 0) && due(2, 2, 0));
        assert!(!due(59_999, 1, 0) && due(60_000, 1, 0));
        assert!(!due(61_000, 3, 500) && !due(61_499, 3, 500) && due(61_500, 3, 500));
        for node in 10..1_000 {
            assert!(due(62_000, node, 0));
        }
        assert!(faults.recent.len() <= REPORTS_MAX + 1);
        assert_eq!(faults.count(), 5 + 3 + 990);
    }
}
