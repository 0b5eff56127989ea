//! The pacer: measures how long batches take, and limits the size of the next one (decision 028).
//!
//! A batch that outlasts its timeout occupies the link or the state, and answers no caller. So
//! batches start small, double while they end within a target time, and shrink when they do not.
//!
//! Example, with a target of 2 s: batches of 64, 128 and 256 KiB take 0.4, 0.8 and 1.6 s, so the
//! limit becomes 320 KiB. Then other clients share the link, and a batch takes 4 s: 160 KiB.

use std::time::Duration;

use quorate_core::replicated::PART_HEAD;
use quorate_core::time::Time;

/// The maximum number of batches in flight per queue. More would only spread concurrent callers
/// over smaller batches, each of which costs as much as a large one.
pub(super) const BATCHES_IN_FLIGHT: usize = 2;

/// The target time of a batch is its timeout divided by this.
const TARGET_DIVISOR: u32 = 5;
const LIMIT_START: usize = 64 << 10;
/// Where the delay comes from a disk or a distance, smaller batches are no faster. So they shrink
/// below this only to end within twice the target time.
const LIMIT_LOW: usize = 32 << 10;
const LIMIT_MIN: usize = 1 << 10;
const LIMIT_MAX: usize = 1 << 20;
/// A shorter command counts as this long, because it may still be slow to apply.
const COST_MIN: usize = 128;

/// How many bytes a command counts towards the limit.
pub(super) fn cost_of(command: &[u8]) -> usize {
    (PART_HEAD + command.len()).max(COST_MIN)
}

/// A batch that has left its queue, and is not answered yet.
#[derive(Debug)]
pub(crate) struct Sent {
    at: Time,
    pub(super) cost: usize,
    /// Its cost, or more if many short batches were in flight with it.
    load: usize,
    /// The limit when it was sent.
    pub(super) limit: usize,
}

/// The batch limit of a queue, and the measurements behind it.
#[derive(Debug)]
pub(super) struct Pace {
    limit: usize,
    /// The cost of the batches that are not answered yet.
    unanswered: usize,
    /// How long two recent batches took, one after the other. One outage cannot have delayed both.
    samples: [Duration; 2],
    sampled_at: Time,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace {
            limit: LIMIT_START,
            unanswered: 0,
            samples: [Duration::ZERO; 2],
            sampled_at: Time::ZERO,
        }
    }
}

impl Pace {
    /// The highest cost of the next batch. A longer command is sent alone.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Whether the next batch would only queue up behind the unanswered ones.
    pub(super) fn is_full(&self) -> bool {
        self.unanswered >= BATCHES_IN_FLIGHT * self.limit
    }

    /// The cost of the batches in flight.
    pub(super) fn unanswered(&self) -> usize {
        self.unanswered
    }

    pub(super) fn longest_sample(&self) -> Duration {
        self.samples[0].max(self.samples[1])
    }

    pub(super) fn on_sent(&mut self, at: Time, cost: usize) -> Sent {
        self.unanswered += cost;
        let limit = self.limit;
        let load = cost.max(self.unanswered / BATCHES_IN_FLIGHT);
        Sent {
            at,
            cost,
            load,
            limit,
        }
    }

    /// Records the end of a batch. `carried` is the cost that it delivered, or `None` if it failed.
    pub(super) fn on_end(
        &mut self,
        now: Time,
        sent: Sent,
        carried: Option<usize>,
        timeout: Duration,
    ) {
        self.unanswered -= sent.cost;
        let (took, target) = (now.since(sent.at), timeout / TARGET_DIVISOR);
        let within_target = |cost: usize| {
            let scaled = cost as u128 * target.as_nanos() / took.as_nanos().max(1);
            usize::try_from(scaled).unwrap_or(usize::MAX)
        };
        let load = sent.load.max(carried.unwrap_or(0));
        let fitting = within_target(load.min(sent.limit));
        if took > 2 * target {
            // Scale from the load, since the limit may be far above it (compare RFC 5681 §3.1).
            let wanted = LIMIT_LOW.clamp(fitting, 2 * fitting);
            self.limit = wanted.clamp(LIMIT_MIN, self.limit);
        } else if took > target {
            let lowered = within_target(sent.limit).max(LIMIT_LOW).min(self.limit);
            // After an outage it grows again, but not so far that it would soon have to shrink.
            self.limit = lowered.max(LIMIT_LOW.min(fitting * 3 / 2));
        } else if carried.is_some() {
            // A smaller step may not make room for one more command, and then nothing grows.
            self.limit = within_target(load)
                .max(LIMIT_LOW)
                .min(2 * load)
                .clamp(self.limit, LIMIT_MAX);
        }
        if carried.is_some() && sent.at >= self.sampled_at {
            (self.samples, self.sampled_at) = ([self.samples[1], took], now);
        }
    }

    /// Whether a command has waited so long that it would probably time out in flight. Under
    /// overload that is true of all the oldest commands, so a queue that sent them would answer no
    /// caller in time. A command in the first half of its timeout is always sent, which renews the
    /// samples.
    pub(super) fn is_too_late(&self, waited: Duration, timeout: Duration) -> bool {
        let left = timeout.saturating_sub(waited);
        left < waited && self.samples.iter().all(|took| left / 2 < *took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(10);

    /// Two batches leave together, and end after `ms`. Returns the limit in KiB.
    fn round(pace: &mut Pace, carried: Option<usize>, ms: u64) -> usize {
        let (start, cost) = (pace.sampled_at, carried.unwrap_or(pace.limit()));
        for sent in [(); 2].map(|()| pace.on_sent(start, cost)) {
            pace.on_end(start + Duration::from_millis(ms), sent, carried, TIMEOUT);
        }
        pace.limit() >> 10
    }

    #[test]
    fn limit_follows_the_time_that_full_batches_take() {
        let mut pace = Pace::default();
        let limits = [400, 800, 1600, 4000, 16_000, 0, 1, 1, 1, 1, 1].map(|ms| {
            let full = pace.limit();
            round(&mut pace, Some(full), ms)
        });
        assert_eq!(
            limits,
            [128, 256, 320, 160, 32, 64, 128, 256, 512, 1024, 1024]
        );
    }

    #[test]
    fn small_batches_and_quick_refusals_leave_the_limit_and_timeouts_lower_it() {
        let mut pace = Pace::default();
        assert_eq!(round(&mut pace, Some(100), 1), 64);
        assert_eq!(round(&mut pace, None, 1), 64);
        assert_eq!(round(&mut pace, None, 10_000), 25);
    }

    #[test]
    fn many_short_batches_that_fill_the_window_double_it() {
        let mut pace = Pace::default();
        let all = [(); 128].map(|()| pace.on_sent(Time::ZERO, 1024));
        assert!(pace.is_full());
        for sent in all {
            pace.on_end(Time::from_millis(100), sent, Some(1024), TIMEOUT);
        }
        assert_eq!(pace.limit(), 2 * LIMIT_START);
    }

    #[test]
    fn small_batches_may_take_twice_the_target_time() {
        let mut pace = Pace::default();
        let limits = [4000, 4000, 8000, 3000, 600_000].map(|ms| round(&mut pace, None, ms));
        assert_eq!(limits, [32, 32, 16, 16, 1]);
    }

    #[test]
    fn slow_batches_far_below_the_limit_shrink_at_once_and_grow_again_on_a_slow_path() {
        let mut pace = Pace::default();
        assert_eq!(round(&mut pace, Some(8 << 10), 8000), 4);
        for _ in 0..20 {
            let full = pace.limit();
            round(&mut pace, Some(full), 2500);
        }
        assert_eq!(pace.limit(), LIMIT_LOW);
    }

    #[test]
    fn batches_of_whole_commands_grow_again_after_an_outage_on_a_slow_path() {
        for (cost, ms) in [(1000, 1200), (600, 2000), (16_000, 1900)] {
            let mut pace = Pace::default();
            assert_eq!(round(&mut pace, None, 600_000), 1);
            for _ in 0..6 {
                let commands = (pace.limit() / cost).max(1);
                round(&mut pace, Some(commands * cost), ms);
            }
            assert!(pace.limit() >= LIMIT_LOW, "{cost} B: {pace:?}");
        }
    }

    #[test]
    fn commands_are_too_late_under_overload_and_not_after_an_outage() {
        let mut pace = Pace::default();
        for carried in [None, None, Some(1)] {
            round(&mut pace, carried, 9000);
            assert!(!pace.is_too_late(9 * SECOND, TIMEOUT));
        }
        round(&mut pace, Some(1), 1000);
        assert!(pace.is_too_late(9 * SECOND, TIMEOUT));
        assert!(!pace.is_too_late(8 * SECOND, TIMEOUT));
        assert!(!pace.is_too_late(SECOND / 2, SECOND));
        assert!(!pace.is_too_late(9 * SECOND, Duration::MAX));
    }
}
