//! The congestion window: how many bytes may be in flight on a connection. It applies to the node's
//! bulk, and to the host's classes below `Critical`.
//!
//! Priorities order the frames queued here. They cannot reorder bytes queued in the kernel, in a
//! switch or at the peer, so those queues have to stay short. The window is one and a half times
//! what the path holds, plus two segments; the path holds its delivery rate times its shortest
//! round trip (BBR, ACM Queue 14(5) 2016, "Characterizing the Bottleneck"). With 125 MB/s and 1 ms
//! that is 1.5 × 125 KB + 32 KiB = 220 KB.
//!
//! * The window stays between [`WINDOW_MIN`] and [`WINDOW_MAX`].
//! * A rate measured while the sender was application-limited can raise the estimate, never lower
//!   it.
//! * The shortest round trip expires every [`ROUND_TRIP_AGE`]. The window then shrinks to a quarter
//!   of what the path holds, so that the next measurement does not include a queue of our own. Half
//!   would drain nothing, because `High` may send two windows.
//! * All connections of a node do that at the same time, because they share its uplink. Otherwise
//!   each would mistake the other connections' queue for path delay, and the queue would grow each
//!   time.

use core::time::Duration;

use super::PathMeasurement;
use super::frame::SEGMENT_BYTES;
use crate::time::Time;

const WINDOW_MIN: u64 = 2 * SEGMENT_BYTES as u64;
const WINDOW_MAX: u64 = 16 << 20;
/// Before the first acknowledgement.
const WINDOW_START: u64 = 10 * SEGMENT_BYTES as u64;
/// Minimum length of a measuring period, which also lasts at least ten shortest round trips. The
/// highest rate of this and the last period counts.
const RATE_AGE: Duration = Duration::from_millis(100);
/// Length of the first period; each next one is twice as long. A first burst goes into the buffers
/// of the path and looks faster than the path is, so its rate has to expire soon.
const RATE_AGE_START: Duration = Duration::from_micros(500);
const ROUND_TRIP_AGE: Duration = Duration::from_secs(10);
/// Minimum time for which the window stays small to measure the round trip again. It also stays
/// small for at least two round trips.
const PROBE_SPAN: Duration = Duration::from_millis(5);
/// From this rate on, in bytes per second, a write of four segments takes at most 160 µs, which
/// urgent frames can wait for.
const FAST: u64 = 400_000_000;

/// State of the connection when a segment was sent, to compute a rate when it is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SentSample {
    at: Time,
    /// Bytes delivered until then.
    delivered: u64,
    /// The sender had nothing else to send.
    is_app_limited: bool,
}

/// What was acknowledged since the last measurement, while the sender had more to send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Busy {
    bytes: u64,
    took: Duration,
    /// The longest wait for an acknowledgement.
    stall: Duration,
}

impl Busy {
    /// The mean rate in bytes per second. A single stall says nothing about the bandwidth.
    fn rate(self) -> u64 {
        let nanos = (self.took - self.stall).as_nanos().max(1);
        u64::try_from(u128::from(self.bytes) * 1_000_000_000 / nanos).unwrap_or(u64::MAX)
    }
}

/// The congestion window of one connection.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CongestionWindow {
    bytes: u64,
    delivered: u64,
    /// The highest delivery rates of this and of the last period, in bytes per second.
    rates: [u64; 2],
    period: Duration,
    period_ends: Time,
    /// The shortest round trip, in nanoseconds; `u64::MAX` before the first.
    round_trip: u64,
    round_trip_at: Time,
    /// Set while the window is small to measure the round trip again.
    probing_until: Option<Time>,
    /// The last round trip in nanoseconds, until `take_measurement` returns it.
    measured: Option<u64>,
    /// Since the last `take_measurement`, the sender has filled the window and had more to send.
    is_saturated: bool,
    busy: Busy,
    acked_at: Time,
}

impl Default for CongestionWindow {
    fn default() -> CongestionWindow {
        CongestionWindow {
            bytes: WINDOW_START,
            delivered: 0,
            rates: [0; 2],
            period: RATE_AGE_START,
            period_ends: Time::ZERO,
            round_trip: u64::MAX,
            round_trip_at: Time::ZERO,
            probing_until: None,
            measured: None,
            is_saturated: false,
            busy: Busy::default(),
            acked_at: Time::ZERO,
        }
    }
}

impl CongestionWindow {
    /// Bytes that may be in flight.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether the path is so fast that large writes delay no urgent frame.
    pub(super) fn is_fast(&self) -> bool {
        self.rate() >= FAST
    }

    /// The measurement since the last call, if there is one.
    pub(super) fn take_measurement(&mut self) -> Option<PathMeasurement> {
        let round_trip = Duration::from_nanos(self.measured.take()?);
        let is_saturated = core::mem::take(&mut self.is_saturated);
        let mean = core::mem::take(&mut self.busy).rate();
        Some(PathMeasurement {
            round_trip,
            bytes_per_second: match is_saturated {
                // The highest rate may be that of a burst, which a path allows only for a moment.
                true => mean.min(self.rate()),
                false => self.rate(),
            },
            is_saturated,
        })
    }

    /// The sample to keep with a segment that is sent now.
    pub(super) fn on_sent(&self, now: Time, is_app_limited: bool) -> SentSample {
        SentSample {
            at: now,
            delivered: self.delivered,
            is_app_limited,
        }
    }

    /// The peer has acknowledged a segment of `len` bytes.
    pub(super) fn on_acked(&mut self, now: Time, sample: SentSample, len: usize) {
        self.delivered += len as u64;
        let took = now.as_nanos().saturating_sub(sample.at.as_nanos()).max(1);
        self.measured = Some(took);
        let delivered = self.delivered - sample.delivered;
        let was_full = delivered + SEGMENT_BYTES as u64 > self.bytes;
        self.is_saturated |= !sample.is_app_limited && was_full && self.probing_until.is_none();
        if !sample.is_app_limited {
            let waited = now.since(self.acked_at.max(sample.at));
            self.busy.bytes += len as u64;
            self.busy.took += waited;
            self.busy.stall = self.busy.stall.max(waited);
        }
        self.acked_at = now;
        self.update_round_trip(now, took);
        let rate = delivered.saturating_mul(1_000_000_000) / took;
        if now >= self.period_ends {
            let ten = Duration::from_nanos(self.round_trip.saturating_mul(10));
            self.period_ends = now + self.period.max(ten);
            // An application-limited period does not show what the path can deliver.
            if !sample.is_app_limited {
                self.rates = [0, self.rates[0]];
                self.period = (self.period * 2).min(RATE_AGE);
            }
        }
        self.rates[0] = self.rates[0].max(rate);
        self.resize();
    }

    fn update_round_trip(&mut self, now: Time, took: u64) {
        if took <= self.round_trip {
            self.round_trip = took;
            self.round_trip_at = now;
        }
        match self.probing_until {
            Some(until) if now >= until => self.probing_until = None,
            Some(_) => {}
            None if now >= expiry(self.round_trip_at) => {
                let span = PROBE_SPAN.max(Duration::from_nanos(took.saturating_mul(2)));
                self.probing_until = Some(now + span);
                self.round_trip = took;
                self.round_trip_at = now;
            }
            None => {}
        }
    }

    fn rate(&self) -> u64 {
        self.rates[0].max(self.rates[1])
    }

    fn resize(&mut self) {
        let path = u128::from(self.rate()) * u128::from(self.round_trip) / 1_000_000_000;
        let path = u64::try_from(path).unwrap_or(u64::MAX);
        let wanted = if self.probing_until.is_some() {
            path / 4
        } else {
            path.saturating_add(path / 2).saturating_add(WINDOW_MIN)
        };
        self.bytes = wanted.clamp(WINDOW_MIN, WINDOW_MAX);
    }
}

/// When a shortest round trip expires: at a multiple of [`ROUND_TRIP_AGE`], over a second later.
fn expiry(measured_at: Time) -> Time {
    let age = ROUND_TRIP_AGE.as_secs();
    let earliest = measured_at.since(Time::ZERO).as_secs() + 2;
    Time::ZERO + Duration::from_secs(earliest.next_multiple_of(age))
}

#[cfg(test)]
mod tests {
    use alloc::collections::VecDeque;

    use super::*;

    const LEN: usize = SEGMENT_BYTES;

    /// A path with a bottleneck, and a sender that always has something to send.
    struct Path {
        /// Bytes per second.
        rate: u64,
        /// Latency in nanoseconds.
        one_way: u64,
        now: u64,
        busy_until: u64,
        /// Bytes that buffers of the path still take at once.
        burst: u64,
        /// When each acknowledgement arrives.
        in_flight: VecDeque<(u64, SentSample)>,
        window: CongestionWindow,
        /// How many windows the sender may have in flight.
        windows: u64,
    }

    impl Path {
        fn new(rate: u64, one_way: u64) -> Path {
            Path {
                rate,
                one_way,
                now: 1,
                busy_until: 0,
                burst: 0,
                in_flight: VecDeque::new(),
                window: CongestionWindow::default(),
                windows: 1,
            }
        }

        /// Sends what the window allows until `until`. Returns the longest wait at the bottleneck
        /// in nanoseconds, and the bytes delivered.
        fn run(&mut self, until: u64) -> (u64, u64) {
            let (mut queue, mut arrived) = (0, 0);
            while self.now < until {
                while (self.in_flight.len() + 1) as u64 * LEN as u64
                    <= self.window.bytes() * self.windows
                {
                    let start = self.busy_until.max(self.now + self.one_way);
                    queue = queue.max(start - self.now - self.one_way);
                    let paced = (LEN as u64).saturating_sub(self.burst);
                    self.burst = self.burst.saturating_sub(LEN as u64);
                    self.busy_until = start + paced * 1_000_000_000 / self.rate;
                    let sample = self.window.on_sent(Time(self.now), false);
                    self.in_flight
                        .push_back((self.busy_until + self.one_way, sample));
                }
                let (at, sample) = self.in_flight.pop_front().unwrap();
                self.now = at;
                arrived += LEN as u64;
                self.window.on_acked(Time(at), sample, LEN);
            }
            (queue, arrived)
        }
    }

    const MS: u64 = 1_000_000;

    #[test]
    fn window_fills_the_path_and_keeps_its_queue_short() {
        for (rate, one_way) in [
            (125_000_000, 50_000),
            (125_000_000, 20 * MS),
            (1_250_000_000, 25_000),
        ] {
            let mut path = Path::new(rate, one_way);
            path.run(2_000 * MS);
            let start = path.now;
            let (queue, arrived) = path.run(start + 1_000 * MS);
            let share = arrived * 100 / (rate * (path.now - start) / 1_000_000_000);
            assert!(share >= 98, "{rate} B/s, {one_way} ns: {share} %");
            let bytes_ahead = queue * (rate / 1_000_000) / 1000;
            let allowed = 4 * LEN as u64 + 2 * one_way * (rate / 1_000_000) / 1000;
            assert!(
                bytes_ahead <= allowed,
                "{rate} B/s: {bytes_ahead} B wait, {allowed} B allowed"
            );
        }
    }

    #[test]
    fn rate_of_a_first_burst_expires() {
        let mut path = Path::new(125_000_000, 25_000);
        path.burst = 1 << 20;
        path.run(10 * MS);
        let start = path.now;
        let (queue, _) = path.run(start + 100 * MS);
        assert!(queue <= 500_000, "{queue} ns wait");
    }

    #[test]
    fn window_follows_changes_of_rate_and_round_trip() {
        let mut path = Path::new(1_000_000_000, MS);
        path.run(1_000 * MS);
        assert!(path.window.is_fast());
        let wide = path.window.bytes();
        path.rate = 10_000_000;
        path.run(4_000 * MS);
        assert!(path.window.bytes() < wide / 10, "{}", path.window.bytes());
        assert!(!path.window.is_fast());
        // The old round trip expires, then the longer one counts.
        path.one_way = 5 * MS;
        path.rate = 1_000_000_000;
        path.run(40_000 * MS);
        let (_, arrived) = path.run(41_000 * MS);
        assert!(arrived > 900_000_000, "{arrived}");
    }

    #[test]
    fn application_limited_samples_do_not_shrink_the_window() {
        let mut path = Path::new(1_000_000_000, MS);
        path.run(1_000 * MS);
        let wide = path.window.bytes();
        for at in 0..50 {
            let sample = path.window.on_sent(Time((2000 + at * 100) * MS), true);
            path.window
                .on_acked(Time((2002 + at * 100) * MS), sample, 100);
        }
        assert!(path.window.bytes() >= wide / 2, "{}", path.window.bytes());
    }

    #[test]
    fn queue_stays_short_for_a_class_that_may_send_two_windows() {
        let mut path = Path::new(12_500_000, MS);
        path.windows = 2;
        path.run(35_000 * MS);
        let (queue, _) = path.run(39_000 * MS);
        assert!(queue < 30 * MS, "{queue} ns wait");
    }

    #[test]
    fn queue_stays_short_if_connections_share_the_bottleneck() {
        let mut paths = [1, 2500, 5000, 7500].map(|start| Path {
            now: start * MS,
            ..Path::new(12_500_000, MS)
        });
        let (mut busy_until, mut queue) = (0, 0);
        while busy_until < 300_000 * MS {
            let path = paths.iter_mut().min_by_key(|it| it.now).unwrap();
            path.busy_until = busy_until;
            queue = queue.max(path.run(path.now + 1).0);
            busy_until = path.busy_until;
        }
        assert!(queue < 50 * MS, "{queue} ns wait");
    }

    #[test]
    fn only_a_full_window_shows_the_bandwidth() {
        let mut window = CongestionWindow::default();
        // Two small messages of different classes wait together.
        for sample in [false, true].map(|it| window.on_sent(Time(MS), it)) {
            window.on_acked(Time(2 * MS), sample, 100);
        }
        assert!(!window.take_measurement().unwrap().is_saturated);
        let mut path = Path::new(12_500_000, MS);
        path.run(1_000 * MS);
        assert!(path.window.take_measurement().unwrap().is_saturated);
    }

    #[test]
    fn single_stall_does_not_lower_the_bandwidth() {
        let mut path = Path::new(12_500_000, MS);
        path.run(20 * MS);
        path.busy_until += 500 * MS;
        path.run(540 * MS);
        let measured = path.window.take_measurement().unwrap();
        assert!(
            measured.is_saturated && measured.bytes_per_second > 10_000_000,
            "{measured:?}"
        );
    }

    #[test]
    fn light_traffic_does_not_lower_the_bandwidth_of_a_burst() {
        let mut path = Path::new(12_500_000, MS);
        for nth in 0..100 {
            let sample = path.window.on_sent(Time(2 * nth * MS), true);
            path.window.on_acked(Time(2 * (nth + 1) * MS), sample, 100);
        }
        path.now = 200 * MS;
        path.run(260 * MS);
        let measured = path.window.take_measurement().unwrap();
        assert!(
            measured.is_saturated && measured.bytes_per_second > 10_000_000,
            "{measured:?}"
        );
    }

    /// A policer lets bursts pass at the speed of the line, and then drops packets.
    #[test]
    fn bandwidth_of_a_saturated_path_is_its_mean_rate_and_not_that_of_a_burst() {
        let mut path = Path::new(5_000_000, MS / 20);
        for nth in 1..=10 {
            path.burst = 200_000;
            path.run(nth * 100 * MS);
        }
        let measured = path.window.take_measurement().unwrap().bytes_per_second;
        assert!((6_500_000..7_500_000).contains(&measured), "{measured}");
    }
}
