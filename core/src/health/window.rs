//! The last round trips to one peer: their average and exact percentiles, and how many came late or
//! never.
//!
//! A connection over TCP never shows a lost packet, only the delay until it is sent again, which is
//! 200 ms at least (RFC 6298, as Linux has it). So a round trip counts as lost when it took that
//! much longer than usual, or was never finished. When `LATE_RUN` in a row take that long, the
//! path has become longer, and that is usual from then on.
//!
//! The smoothed round trip and its deviation say how the link usually is. They differ from TCP's,
//! which set a timeout and so must follow every change at once. Here an isolated outlier is left
//! out, and a round trip that is faster than usual never raises the deviation.
//!
//! Example: 99 round trips of 1 ms and one of 250 ms. The average is 3.49 ms, the 99th percentile
//! 1 ms, and one of 100 was lost: 1 %, with 95 % confidence between 0.2 % and 5.4 %.

use alloc::collections::VecDeque;
use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Round trips that are kept.
pub const WINDOW: usize = 100;
/// A round trip that takes this much longer than usual included a retransmission.
pub(super) const RETRANSMISSION_US: u32 = 200_000;
/// This many late round trips in a row mean a longer path, not retransmissions.
const LATE_RUN: u32 = 8;
/// A round trip is an outlier if it takes this much longer than usual, and four deviations longer.
const OUTLIER_US: u32 = 5_000;
/// An outlier counts only if it follows another one within this many round trips.
const OUTLIER_SPAN: u8 = 25;
/// A single stall can span two check intervals, so losses in three count as recurring.
pub(super) const RECURRING: usize = 3;
/// The number of round trips that count as recent.
const RECENT: usize = 4;
/// z² of a 95 % confidence interval, in ten thousandths; and z.
const Z_SQUARED: u64 = 38_416;
const Z: u64 = 19_600;

/// Statistics of the recent round trips.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Latency {
    /// Their average.
    pub average: Duration,
    /// Their 99th percentile.
    pub p99: Duration,
    /// How many there are, at most [`WINDOW`].
    pub samples: u32,
}

/// The share of the packets or round trips that was lost, in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Loss {
    /// The share measured in the window.
    pub permille: u32,
    /// The true share is at least this, with 95 % confidence.
    pub low: u32,
    /// The upper bound of the same confidence interval.
    pub high: u32,
}

/// One round trip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Sample {
    took: u32,
    is_lost: bool,
    /// Nothing was lost before it in its check interval.
    is_first: bool,
}

/// The last round trips to one peer, in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Window {
    /// The round trips, oldest first.
    ring: VecDeque<Sample>,
    lost: u32,
    /// The smoothed round trip and its mean deviation, in microseconds.
    smoothed: u32,
    deviation: u32,
    /// Late round trips since the last one in time.
    late_run: u32,
    /// For how many more round trips an outlier counts.
    outlier_span: u8,
    /// Whether a round trip was lost since the last check; `None` if none was sampled.
    is_lossy: Option<bool>,
    /// The same for the last check interval that had samples.
    was_lossy: bool,
    /// The number of intervals with a loss in the window.
    lossy_intervals: usize,
}

impl Window {
    /// Records a finished round trip.
    pub(super) fn add(&mut self, took: Duration) {
        let took = micros(took);
        let is_late = self.has_answer() && self.exceeds_usual(took, RETRANSMISSION_US);
        let previous = self.ring.back().map_or(took, |it| it.took);
        self.push(took, is_late);
        self.late_run = if is_late { self.late_run + 1 } else { 0 };
        if is_late && self.late_run < LATE_RUN {
            // It says how long a retransmission takes, not how long the path is.
            return;
        }
        if is_late {
            // The path has become longer, so this run was not lost after all.
            for Sample { is_lost, .. } in self.ring.iter_mut().rev().take(LATE_RUN as usize) {
                self.lost -= u32::from(core::mem::take(is_lost));
            }
        }
        if self.smoothed == 0 || is_late {
            (self.smoothed, self.deviation) = (took, took / 2);
        } else {
            self.smooth(took, previous);
        }
    }

    fn smooth(&mut self, took: u32, previous: u32) {
        if !self.exceeds_usual(took, OUTLIER_US) {
            self.outlier_span = self.outlier_span.saturating_sub(1);
        } else if core::mem::replace(&mut self.outlier_span, OUTLIER_SPAN) == 0 {
            return;
        }
        let off = match took < self.smoothed {
            // The smoothed value lags behind a link that has recovered. That gap is no jitter.
            true => self.deviation.min(took.abs_diff(previous)),
            false => took - self.smoothed,
        };
        self.deviation = self.deviation - self.deviation / 8 + off / 8;
        self.smoothed = self.smoothed - self.smoothed / 8 + took / 8;
    }

    /// A round trip was not finished within this time.
    pub(super) fn add_missing(&mut self, waited: Duration) {
        self.push(micros(waited), true);
        self.late_run = 0;
    }

    fn push(&mut self, took: u32, is_lost: bool) {
        if self.ring.len() == WINDOW
            && let Some(oldest) = self.ring.pop_front()
        {
            self.lost -= u32::from(oldest.is_lost);
        }
        let is_first = self.is_lossy != Some(true);
        self.ring.push_back(Sample {
            took,
            is_lost,
            is_first,
        });
        self.lost += u32::from(is_lost);
        *self.is_lossy.get_or_insert(false) |= is_lost;
    }

    /// Ends the interval between two checks of the link.
    pub(super) fn end_interval(&mut self) {
        if let Some(is_lossy) = self.is_lossy.take() {
            self.was_lossy = is_lossy;
            let lost = self
                .ring
                .iter()
                .filter(|it| it.is_lost)
                .take(self.lost as usize);
            self.lossy_intervals = lost.filter(|it| it.is_first).count();
        }
    }

    /// Whether a round trip exceeds the smoothed one by both `margin` and four deviations.
    fn exceeds_usual(&self, took: u32, margin: u32) -> bool {
        took.saturating_sub(self.smoothed) > self.deviation.saturating_mul(4).max(margin)
    }

    /// Whether a round trip is clearly longer than usual.
    pub(super) fn is_outlier(&self, took: Duration) -> bool {
        self.exceeds_usual(micros(took), OUTLIER_US)
    }

    /// Whether the last round trip that was not lost was an outlier.
    pub(super) fn ends_with_outlier(&self) -> bool {
        self.outlier_span == OUTLIER_SPAN
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ring.is_empty()
    }

    /// Whether any round trip has finished.
    pub(super) fn has_answer(&self) -> bool {
        self.smoothed > 0 || self.ring.len() > self.lost as usize
    }

    /// The smoothed round trip and its mean deviation, without those that were lost.
    pub(super) fn smoothed(&self) -> (u32, u32) {
        (self.smoothed, self.deviation)
    }

    /// The fastest of the last [`RECENT`] round trips; `None` if there are fewer.
    pub(super) fn recent_min(&self) -> Option<Duration> {
        let recent = self.ring.range(self.ring.len().checked_sub(RECENT)?..);
        Some(Duration::from_micros(
            recent.map(|it| it.took).min()?.into(),
        ))
    }

    pub(super) fn latency(&self) -> Latency {
        let (mut sum, mut longest, mut second) = (0, 0, 0);
        for &Sample { took, .. } in &self.ring {
            sum += u64::from(took);
            (longest, second) = (longest.max(took), second.max(longest.min(took)));
        }
        // By nearest rank, p99 is the second longest of 100 samples, and the longest of fewer.
        let count = self.ring.len();
        let p99 = if count < WINDOW { longest } else { second };
        Latency {
            average: Duration::from_micros(sum / (count as u64).max(1)),
            p99: Duration::from_micros(u64::from(p99)),
            samples: u32::try_from(count).unwrap_or(u32::MAX),
        }
    }

    /// How many round trips were lost, and of how many. A single stall that has ended does not
    /// count.
    pub(super) fn ongoing_loss(&self) -> (u64, u64) {
        let is_ongoing = self.was_lossy || self.lossy_intervals >= RECURRING;
        let lost = if is_ongoing { self.lost } else { 0 };
        (lost.into(), self.ring.len() as u64)
    }

    pub(super) fn loss(&self) -> Loss {
        wilson(self.lost.into(), self.ring.len() as u64)
    }
}

pub(super) fn micros(span: Duration) -> u32 {
    u32::try_from(span.as_micros()).unwrap_or(u32::MAX)
}

/// Wilson's interval for `lost` of `count` (Wilson, JASA 22, 1927), in integers: z²n, square roots
/// and quotients are scaled by ten thousand.
pub(super) fn wilson(lost: u64, count: u64) -> Loss {
    // More samples would overflow, and narrow the interval by less than a thousandth or two.
    let shift = (count >> 19).bit_width();
    let (lost, count) = (lost >> shift, count >> shift);
    if count == 0 {
        return Loss {
            high: 1000,
            ..Loss::default()
        };
    }
    let whole = count * 10_000 + Z_SQUARED;
    let centre = (lost * 10_000 + Z_SQUARED / 2) * 1000 / whole;
    let variance = lost * (count - lost) * 100_000_000 / count + Z_SQUARED * 2_500;
    let half = Z * variance.isqrt() / 10_000 * 1000 / whole;
    let permille = |value: u64| u32::try_from(value.min(1000)).unwrap_or(1000);
    Loss {
        permille: permille(lost * 1000 / count),
        low: permille(centre.saturating_sub(half)),
        high: permille(centre + half),
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::seed::{Seed, Stream};

    fn millis(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn example_of_the_module_holds() {
        let mut window = Window::default();
        for nth in 0..100 {
            window.add(millis(if nth == 50 { 250 } else { 1 }));
        }
        let latency = window.latency();
        assert_eq!(latency.average, Duration::from_micros(3490));
        assert_eq!((latency.p99, latency.samples), (millis(1), 100));
        let (permille, low, high) = (10, 2, 54);
        let loss = Loss {
            permille,
            low,
            high,
        };
        assert_eq!(window.loss(), loss);
    }

    #[test]
    fn unfinished_round_trips_are_lost_and_leave_the_window() {
        let mut window = Window::default();
        (0..10).for_each(|_| window.add_missing(millis(5000)));
        assert_eq!(window.loss().permille, 1000);
        (0..90).for_each(|_| window.add(millis(2)));
        assert_eq!(window.loss().permille, 100);
        (0..10).for_each(|_| window.add(millis(2)));
        assert_eq!(window.loss().permille, 0);
        assert_eq!(window.latency().average, millis(2));
    }

    #[test]
    fn loss_is_over_only_after_an_answer_and_old_ones_do_not_make_it_recurring() {
        let mut window = Window::default();
        let mut interval = |round_trips: &[u64]| {
            round_trips
                .iter()
                .for_each(|took| window.add(millis(*took)));
            window.end_interval();
            window.ongoing_loss().0
        };
        for _ in 0..5 {
            interval(&[1; 45]);
            assert_eq!(interval(&[1; 45]), 0);
            assert!(interval(&[300]) > 0);
            assert!(interval(&[]) > 0);
        }
        // Two stalls of two intervals each. When the first has left the window, the loss is over.
        for well in [90, 20] {
            interval(&[300; 2]);
            interval(&[300; 2]);
            interval(&[1; 90][..well]);
        }
        assert_eq!(interval(&[1]), 0);
    }

    #[test]
    fn path_that_becomes_longer_loses_nothing_after_a_few_round_trips() {
        let mut window = Window::default();
        (0..WINDOW).for_each(|_| window.add(millis(40)));
        (0..LATE_RUN).for_each(|_| window.add(millis(300)));
        assert_eq!(window.loss().permille, 0);
        (0..WINDOW).for_each(|_| window.add(millis(300)));
        assert_eq!(window.loss().permille, 0);
        assert!(window.smoothed().0 > 290_000, "{:?}", window.smoothed());
    }

    /// The naive twins: a list that is sorted anew each time, and Wilson's formula in floats.
    #[test]
    fn window_agrees_with_naive_twins() {
        let mut random = Seed::from_number(3).stream(Stream::Plan);
        let (mut window, mut all) = (Window::default(), Vec::new());
        for _ in 0..3000 {
            let took = random.within(1..=3_000);
            window.add(Duration::from_micros(took));
            all.push(took);
            let mut last: Vec<u64> = all.iter().rev().take(WINDOW).copied().collect();
            last.sort_unstable();
            let rank = (last.len() as f64 * 0.99).ceil() as usize;
            let latency = window.latency();
            assert_eq!(latency.p99, Duration::from_micros(last[rank - 1]));
            let average = last.iter().sum::<u64>() / last.len() as u64;
            assert_eq!(latency.average, Duration::from_micros(average));
        }
        for count in 1..=100u64 {
            for lost in 0..=count {
                let (n, p, z) = (count as f64, lost as f64 / count as f64, 1.96f64);
                let centre = (p + z * z / (2.0 * n)) / (1.0 + z * z / n);
                let spread = (p * (1.0 - p) / n + z * z / (4.0 * n * n)).sqrt();
                let half = z * spread / (1.0 + z * z / n);
                let loss = wilson(lost, count);
                let is_near =
                    |ours: u32, exact: f64| (f64::from(ours) - exact * 1000.0).abs() < 2.5;
                assert!(
                    is_near(loss.low, centre - half),
                    "{lost} of {count}: {loss:?}"
                );
                assert!(
                    is_near(loss.high, centre + half),
                    "{lost} of {count}: {loss:?}"
                );
            }
        }
    }
}
