//! Aligns boots, each with its own clock, on one timeline.
//!
//! A recording holds the wall-clock time at which the node's own clock was zero. That gives a first
//! alignment, as good as the wall clocks. Causality then corrects it: a message is not received
//! before it is sent, and a boot does not start before the node's previous boot ends. Boots that
//! violate this move later, by the least amount that satisfies all constraints.
//!
//! The messages also give error bounds: those to a node limit how early its boot can be, and those
//! from it limit how late.

use quorate_core::time::Time;
use serde::Serialize;

use super::boot::ReplayedBoot;
use super::connections::Matches;

/// The position of a boot on the timeline, with error bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Alignment {
    /// The time at which it started.
    pub from_ns: u64,
    /// The time of its last step.
    pub until_ns: u64,
    /// How far it was moved from where its wall clock puts it.
    pub moved_ns: u64,
    /// How much earlier it may really be, relative to the first recording. `None` if no bound is
    /// known.
    pub earlier_ns: Option<u64>,
    /// How much later it may really be.
    pub later_ns: Option<u64>,
}

/// The common timeline of all boots.
#[derive(Clone, Debug)]
pub(super) struct Timeline {
    /// The offset from each boot's own clock to the timeline.
    shifts: Vec<i128>,
    pub(super) unix_ns: Option<u64>,
    pub(super) drift_ns: u64,
}

impl Timeline {
    /// Converts a time of a boot's own clock to the timeline.
    pub(super) fn at(&self, boot: usize, own_ns: u64) -> u64 {
        clamped(self.shifts[boot] + i128::from(own_ns))
    }
}

/// With more boots than this, error bounds are not computed, because that takes cubic time.
const MEASURED_MAX: usize = 200;

/// `bounds[a][b]` is a lower bound on the clock offset of boot `b` minus that of boot `a`.
type Bounds = Vec<Vec<Option<i128>>>;

/// Makes the timeline, and gives each boot its place on it.
pub(super) fn align(boots: &mut [ReplayedBoot], matches: &Matches) -> Timeline {
    let known = boots.iter().filter_map(|boot| boot.unix_ns).min();
    let wall = |boot: &ReplayedBoot| i128::from(boot.unix_ns.or(known).unwrap_or(0));
    let given: Vec<i128> = boots.iter().map(wall).collect();
    let (bounds, moved, drift) = fit(&given, |slack| bounds(boots, matches, slack));
    let begin =
        |(boot, shift): (&ReplayedBoot, &i128)| shift + i128::from(boot.start.now.as_nanos());
    let zero = boots.iter().zip(&moved).map(begin).min().unwrap_or(0);
    let shifts: Vec<i128> = moved.iter().map(|shift| shift - zero).collect();
    let longest = longest_paths(&bounds);
    for (index, boot) in boots.iter_mut().enumerate() {
        let at = |own: u64| clamped(shifts[index] + i128::from(own));
        let distance = moved[index] - moved[0];
        let least = longest.as_ref().and_then(|paths| paths[0][index]);
        let most = longest.as_ref().and_then(|paths| paths[index][0]);
        boot.info.place = Alignment {
            from_ns: at(boot.start.now.as_nanos()),
            until_ns: at(boot.end().as_nanos()),
            moved_ns: clamped(moved[index] - given[index]),
            earlier_ns: least.map(|least| clamped(distance - least)),
            later_ns: most.map(|most| clamped(-most - distance)),
        };
    }
    Timeline {
        shifts,
        unix_ns: known.map(|_| clamped(zero)),
        drift_ns: clamped(drift),
    }
}

fn clamped(nanos: i128) -> u64 {
    u64::try_from(nanos.max(0)).unwrap_or(u64::MAX)
}

/// The bounds if a message may seem to arrive `slack` nanoseconds before it is sent.
fn bounds(boots: &[ReplayedBoot], matches: &Matches, slack: i128) -> Bounds {
    let mut bounds: Bounds = vec![vec![None; boots.len()]; boots.len()];
    let mut require = |before: usize, cause: Time, after: usize, effect: Time, slack: i128| {
        let least = i128::from(cause.as_nanos()) - i128::from(effect.as_nanos());
        bounds[before][after] = bounds[before][after].max(Some(least - slack));
    };
    for ((receiver, received), (sender, sent)) in matches {
        let sent = boots[*sender].steps[*sent].now;
        let received = boots[*receiver].steps[*received].now;
        require(*sender, sent, *receiver, received, slack);
    }
    for (index, [boot, next]) in boots.array_windows().enumerate() {
        if boot.info.boot.node == next.info.boot.node {
            require(index, boot.end(), index + 1, next.start.now, 0);
        }
    }
    bounds
}

/// Widens the bounds until offsets satisfy them, and returns both with the drift. Drift makes
/// bounds contradict each other, so that every round of `relax` would move the boots again.
fn fit(given: &[i128], bounds_with: impl Fn(i128) -> Bounds) -> (Bounds, Vec<i128>, i128) {
    let mut slack = 0;
    loop {
        let (mut bounds, mut drift) = (bounds_with(slack), 0);
        for (a, b) in (0..given.len()).flat_map(|a| (0..a).map(move |b| (a, b))) {
            // An offset of "at least 21 and at most 0" has drifted between 0 and 21.
            if let (Some(there), Some(back)) = (bounds[a][b], bounds[b][a]) {
                drift = drift.max(there + back);
                (bounds[a][b], bounds[b][a]) = (Some(there.min(-back)), Some(back.min(-there)));
            }
        }
        match relax(given, &bounds) {
            (places, 0) => return (bounds, places, drift + 2 * slack),
            // Three or more boots contradict each other.
            (_, left) => slack += left.max(slack),
        }
    }
}

/// Raises the offsets as little as needed to satisfy all bounds (Bellman-Ford). Also returns the
/// remaining violation, which is 0 unless clocks drift: the true offsets satisfy all bounds.
fn relax(given: &[i128], bounds: &Bounds) -> (Vec<i128>, i128) {
    let mut places = given.to_vec();
    let mut left = 0;
    // One round for each boot, and one more to measure what remains.
    for _ in 0..=given.len() {
        left = 0;
        for before in 0..given.len() {
            for (after, least) in bounds[before].iter().enumerate() {
                let Some(least) = least else { continue };
                let short = (places[before] + least - places[after]).max(0);
                places[after] += short;
                left = left.max(short);
            }
        }
        if left == 0 {
            break;
        }
    }
    (places, left)
}

/// The tightest bound between each pair of boots (Floyd-Warshall); `None` for too many boots.
fn longest_paths(bounds: &Bounds) -> Option<Bounds> {
    let count = bounds.len();
    if count > MEASURED_MAX {
        return None;
    }
    let mut paths = bounds.clone();
    for (boot, row) in paths.iter_mut().enumerate() {
        row[boot] = Some(0);
    }
    for via in 0..count {
        for from in 0..count {
            for to in 0..count {
                if let (Some(first), Some(second)) = (paths[from][via], paths[via][to]) {
                    paths[from][to] = paths[from][to].max(Some(first + second));
                }
            }
        }
    }
    Some(paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bounds_of(list: &[(usize, usize, i128)], count: usize) -> Bounds {
        let mut bounds: Bounds = vec![vec![None; count]; count];
        for (a, b, least) in list {
            bounds[*a][*b] = Some(*least);
        }
        bounds
    }

    #[test]
    fn slow_clock_is_shifted_by_its_messages_and_shifts_its_receiver() {
        // The wall clock of 1 is 50 behind that of 0; 2 receives messages only from 1.
        let bounds = bounds_of(&[(0, 1, -10), (1, 0, -20), (1, 2, -5)], 3);
        let (places, left) = relax(&[100, 50, 60], &bounds);
        assert_eq!((places, left), (vec![100, 90, 85], 0));
        assert_eq!(
            relax(&[100, 95, 95], &bounds).0,
            [100, 95, 95],
            "all is well"
        );
        let paths = longest_paths(&bounds).expect("few");
        assert_eq!((paths[0][1], paths[1][0]), (Some(-10), Some(-20)));
        assert_eq!((paths[0][2], paths[2][0]), (Some(-15), None));
    }

    #[test]
    fn drift_does_not_move_exact_clocks() {
        let pair = |slack: i128| bounds_of(&[(0, 1, -slack), (1, 0, 21 - slack)], 3);
        let (bounds, places, drift) = fit(&[0; 3], pair);
        assert_eq!((places, drift), (vec![0; 3], 21));
        assert_eq!(longest_paths(&bounds).expect("few")[0][1], Some(-21));
        let ring = |slack: i128| bounds_of(&[(0, 1, 0), (1, 2, 0), (2, 0, 21 - slack)], 3);
        let (_, places, drift) = fit(&[0; 3], ring);
        assert!(places == [0; 3] && drift >= 21);
    }

    #[test]
    fn drifting_clocks_leave_bounds_unsatisfied() {
        let bounds = bounds_of(&[(0, 1, 5), (1, 0, 5)], 2);
        let (_, left) = relax(&[0, 0], &bounds);
        assert!(left > 0);
    }
}
