//! A histogram of durations with power-of-two buckets.

use core::time::Duration;

use serde::{Deserialize, Serialize};

/// Counts of durations. Bucket `n` counts those from 2ⁿ⁻¹ µs to below 2ⁿ µs, the last bucket all
/// longer ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Histogram {
    /// The counts.
    pub buckets: [u64; Histogram::BUCKETS],
    /// The sum of all durations in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    /// The last bucket begins at 34 s.
    pub const BUCKETS: usize = 27;

    /// Counts a duration `times` times.
    pub fn add(&mut self, duration: Duration, times: u64) {
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let magnitude = micros.bit_width() as usize;
        self.buckets[magnitude.min(Self::BUCKETS - 1)] += times;
        self.sum_us = self.sum_us.saturating_add(micros.saturating_mul(times));
    }

    /// The sum of two histograms.
    #[must_use]
    pub fn plus(mut self, other: &Histogram) -> Histogram {
        for (mine, theirs) in self.buckets.iter_mut().zip(other.buckets) {
            *mine += theirs;
        }
        self.sum_us = self.sum_us.saturating_add(other.sum_us);
        self
    }

    /// How many durations were counted.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// The upper bound of a quantile: `below(990)` is the 99th percentile. Zero if the histogram is
    /// empty.
    #[must_use]
    pub fn below(&self, permille: u64) -> Duration {
        let wanted = self.count().saturating_mul(permille).div_ceil(1000);
        let mut seen = 0;
        for (bucket, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= wanted && seen > 0 {
                return Duration::from_micros(1 << bucket);
            }
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histogram_returns_upper_bounds_of_quantiles() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.below(999), Duration::ZERO);
        histogram.add(Duration::from_nanos(900), 98);
        histogram.add(Duration::from_micros(1500), 1);
        histogram.add(Duration::MAX, 1);
        assert_eq!(histogram.count(), 100);
        assert_eq!(histogram.below(500), Duration::from_micros(1));
        assert_eq!(histogram.below(990), Duration::from_micros(2048));
        assert_eq!(histogram.below(1000), Duration::from_micros(1 << 26));
        assert_eq!(histogram.plus(&histogram).count(), 200);
    }
}
