//! The clock of a process: it begins at 0 when the process starts, and may run fast, run slow, or
//! jump ahead.

use quorate_core::time::Time;

const MILLION: i64 = 1_000_000;

/// Converts between simulation time and the local time of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Clock {
    /// The simulation time of the last adjustment.
    simulation: u64,
    /// The local time at that point.
    local: u64,
    /// The drift since then, in parts per million.
    ppm: i64,
}

impl Clock {
    /// Creates a clock that reads 0 at `now`.
    pub(super) fn new(now: u64, ppm: i64) -> Clock {
        let (simulation, local) = (now, 0);
        Clock {
            simulation,
            local,
            ppm,
        }
    }

    /// The local time at a simulation time.
    pub(super) fn at(&self, now: u64) -> Time {
        let passed = now.saturating_sub(self.simulation);
        if self.ppm == 0 {
            return Time(self.local + passed);
        }
        let passed = u128::from(passed) * self.rate() / u128::from(MILLION.unsigned_abs());
        Time(
            self.local
                .saturating_add(u64::try_from(passed).unwrap_or(u64::MAX)),
        )
    }

    /// The earliest simulation time at which the clock reaches `time`.
    pub(super) fn when(&self, time: Time) -> u64 {
        let passed = time.0.saturating_sub(self.local);
        if self.ppm == 0 {
            return self.simulation.saturating_add(passed);
        }
        let passed = u128::from(passed) * u128::from(MILLION.unsigned_abs());
        let passed = passed.div_ceil(self.rate());
        self.simulation
            .saturating_add(u64::try_from(passed).unwrap_or(u64::MAX))
    }

    /// Changes the drift from `now` on.
    pub(super) fn drift(&mut self, now: u64, ppm: i64) {
        *self = Clock {
            simulation: now,
            local: self.at(now).0,
            ppm,
        };
    }

    /// Moves the clock forward.
    pub(super) fn jump(&mut self, now: u64, ahead_ns: u64) {
        self.drift(now, self.ppm);
        self.local = self.local.saturating_add(ahead_ns);
    }

    /// Local nanoseconds per million simulated ones; at least 1.
    fn rate(&self) -> u128 {
        u128::from(MILLION.saturating_add(self.ppm).max(1).unsigned_abs())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_is_monotonic_and_reaches_deadlines_exactly() {
        for ppm in [0, 200, -200, 500_000, -900_000] {
            let mut clock = Clock::new(1_000, ppm);
            assert_eq!(clock.at(1_000), Time(0));
            for deadline in [1, 7, 1_000_003, 5_000_000_000] {
                let when = clock.when(Time(deadline));
                assert!(clock.at(when) >= Time(deadline), "{ppm} {deadline}");
                assert!(when == 1_000 || clock.at(when - 1) < Time(deadline));
            }
            let local = clock.at(9_000_000);
            clock.drift(9_000_000, -ppm / 2);
            assert_eq!(clock.at(9_000_000), local);
            clock.jump(9_000_000, 50);
            assert_eq!(clock.at(9_000_000), Time(local.0 + 50));
        }
        let fast = Clock::new(0, 1_000);
        assert_eq!(fast.at(1_000_000_000), Time(1_001_000_000));
    }
}
