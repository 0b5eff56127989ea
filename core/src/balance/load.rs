//! A router's measurements of one boot of a node. All threads share them, and they outlive changes
//! of the routing table.
//!
//! The measurements are stored as logarithms: a cost is a product of powers, so its logarithm is a
//! sum of products. All terms but the requests in flight are summed when they are measured, so that
//! a pick is cheap.

use alloc::sync::Arc;
use core::sync::atomic::{AtomicI32, AtomicU32, AtomicU64, Ordering::Relaxed};
use core::time::Duration;

use crate::control::Weights;
use crate::fixed::Permille;
use crate::time::Time;

/// Failures in a row after which a node is ejected.
const FAILURES_MAX: u32 = 5;
/// The nth ejection in a row lasts n times this long.
const EJECTION: Duration = Duration::from_secs(10);
const EJECTIONS_MAX: u32 = 30;

/// Each refusal doubles the assumed latency. It halves again once in this interval.
const REFUSAL: Duration = Duration::from_millis(500);
/// The most doublings by refusals at a time.
const REFUSALS_MAX: u32 = 8;

/// Above this load, in permille, a node gets no `Low` requests.
pub(super) const BUSY: u16 = 850;
/// How long a report of such a load stays valid. Each reply carries a new report.
pub(super) const BUSY_FOR: Duration = Duration::from_secs(1);

/// A node that has requests and answers none for this long may hang. A quarter of that time then
/// counts as its latency, until it answers.
const SILENCE_MIN: Duration = Duration::from_millis(20);
/// The silence is capped at this, so nodes that all hold long requests are equal again.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The load report that a node attaches to each reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Report {
    /// Requests of all routers that it has accepted and not answered yet.
    pub pending: u16,
    /// The load that its host reports.
    pub busy: Permille,
}

/// The measurements. When two threads measure at once, one may lose its sample: the next one comes
/// soon.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// The cost of a request at the node, without the requests in flight.
    cost: AtomicI32,
    /// How much a request in flight counts, in 256ths: more where the capacity is smaller.
    request_weight: AtomicU32,
    /// How much the requests of other routers count together.
    others: AtomicU32,
    /// Until then a soft filter may apply to the node, so a pick takes the slow path.
    slow_path_until: AtomicU64,

    /// 256 times the binary logarithm of the mean latency in nanoseconds; 0 when unknown.
    latency: AtomicI32,
    /// The lowest such value among all nodes of the router.
    fastest: Arc<AtomicI32>,
    /// Requests of other routers in flight at the node.
    pending: AtomicU32,
    /// When they were counted.
    counted: AtomicU64,
    /// The load that the node reported, in permille.
    busy: AtomicU32,
    /// When that report arrived.
    reported: AtomicU64,
    /// When the latency was measured.
    measured: AtomicU64,

    /// The cost of the distance to the node, and the weights of latency and load.
    fixed: AtomicI32,
    by_latency: AtomicI32,
    by_load: AtomicI32,

    /// When the last doubling by a refusal ends.
    refusing_until: AtomicU64,
    failures_in_a_row: AtomicU32,
    ejections: AtomicU32,
    ejected_at: AtomicU64,
    ejected_until: AtomicU64,
    /// When the latest request began.
    latest: AtomicU64,
    /// When the node last answered, or got a request while it had none.
    silent_since: AtomicU64,
    chosen: AtomicU64,
}

/// The load of a node, and what the adapter keeps with it, such as its clock.
#[derive(Debug)]
struct Shared<H> {
    load: Load,
    host: H,
}

/// Holds the load of a node. All tables share the entry, and beside it only requests in flight hold
/// the load. So the reference count, less one, is the number of those requests, and cannot leak.
#[derive(Debug)]
pub(super) struct Entry<H>(Arc<Shared<H>>);

impl<H> Entry<H> {
    pub(super) fn new(host: H, fastest: &Arc<AtomicI32>) -> Entry<H> {
        let load = Load {
            fastest: Arc::clone(fastest),
            ..Load::default()
        };
        Entry(Arc::new(Shared { load, host }))
    }

    #[inline]
    pub(super) fn load(&self) -> &Load {
        &self.0.load
    }

    /// Requests of this router in flight.
    #[inline]
    pub(super) fn in_flight(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }

    /// All known requests in flight, each weighted by the capacity of the node.
    #[inline]
    fn connections(&self) -> usize {
        let own = self.in_flight() as u64 * u64::from(self.load().request_weight.load(Relaxed));
        let all = (u64::from(self.load().others.load(Relaxed)) + own) >> 8;
        usize::try_from(all).unwrap_or(usize::MAX)
    }

    /// The cost of a request at the node; `None` when [`LOGS`] is too short for its connections.
    #[inline]
    pub(super) fn fast_path_cost(&self, by_connections: i32) -> Option<i32> {
        let log = LOGS.get(self.connections())?;
        Some(self.load().cost.load(Relaxed) + by_connections * i32::from(*log))
    }

    /// The cost of a request at the node.
    pub(super) fn cost(&self, by_connections: i32) -> i32 {
        self.fast_path_cost(by_connections).unwrap_or_else(|| {
            let log = log2(self.connections() as u128 + 1);
            self.load().cost.load(Relaxed) + by_connections * log
        })
    }

    /// The cost of a request at the node, for a comparison with `other`. The request weighs as much
    /// as one there. The reported requests of other routers fade only down to their number at
    /// `other`.
    pub(super) fn cost_beside(&self, other: &Load, by_connections: i32) -> i32 {
        let load = self.load();
        let one = (other.request_weight.load(Relaxed) >> 8).max(1);
        let counted =
            (load.pending.load(Relaxed)).saturating_mul(load.request_weight.load(Relaxed));
        let at_least = counted.min(other.others.load(Relaxed));
        let faded = at_least.saturating_sub(load.others.load(Relaxed)) >> 8;
        let log = log2(self.connections() as u128 + u128::from(one + faded));
        load.cost.load(Relaxed) + by_connections * log
    }

    /// Counts a request from now on.
    #[inline]
    pub(super) fn begin(&self, now: Time) -> InFlight<H> {
        let load = self.load();
        load.latest.store(now.as_nanos(), Relaxed);
        if self.in_flight() == 0 {
            load.silent_since.store(now.as_nanos(), Relaxed);
        } else if load.silence() >= SILENCE_MIN {
            load.update_own_cost(now);
        }
        // Concurrent threads may lose an increment: it only feeds a gauge, and an exact count costs
        // more than the whole choice.
        load.chosen.store(load.chosen() + 1, Relaxed);
        let shared = Arc::clone(&self.0);
        InFlight { shared, since: now }
    }
}

/// A request in flight: it counts as such until this is dropped. A drop alone records no latency.
#[derive(Debug)]
pub struct InFlight<H> {
    shared: Arc<Shared<H>>,
    since: Time,
}

impl<H> InFlight<H> {
    /// What the adapter keeps with the node.
    #[must_use]
    pub fn host(&self) -> &H {
        &self.shared.host
    }

    /// Whether the node got this request during its ejection, as when all nodes fail.
    fn is_last_resort(&self, now: Time) -> bool {
        let load = &self.shared.load;
        load.is_ejected(now) && self.since.as_nanos() > load.ejected_at.load(Relaxed)
    }

    /// The node has served the request. Its reply may carry a report.
    pub fn done(self, now: Time, report: Option<Report>) {
        let load = &self.shared.load;
        load.silent_since.store(now.as_nanos(), Relaxed);
        load.refusing_until.store(0, Relaxed);
        if load.staleness(now) > 0 {
            // This sample replaces the old mean.
            load.latency.store(0, Relaxed);
        }
        if let Some(report) = report {
            // The node counts this router's requests too.
            let own = u16::try_from(Arc::strong_count(&self.shared) - 1).unwrap_or(u16::MAX);
            load.set_pending(now, report.pending.saturating_sub(own));
            load.set_busy(now, report.busy);
        }
        if self.is_last_resort(now) {
            load.ejected_until.store(0, Relaxed);
        }
        load.on_success(now, log2(now.since(self.since).as_nanos()));
    }

    /// The node has not served the request, or it is unknown whether it has.
    pub fn failed(self, now: Time) {
        let load = &self.shared.load;
        let took = log2(now.since(self.since).as_nanos());
        // A node that fails fast must not look fast: each failure makes it look twice as slow.
        load.raise(now, took.max(load.doubled_latency()));
        if self.is_last_resort(now) {
            // No better node could take the request. If the ejections of all nodes grew, the first
            // that recovers would get all requests for minutes.
            load.ejections.store(0, Relaxed);
        }
        load.count_failure(now);
    }

    /// The node had no room for the request: it is busy, not broken. It counts as twice as slow
    /// as before, until it answers or for at most four seconds.
    pub fn refused(self, now: Time) {
        let load = &self.shared.load;
        load.silent_since.store(now.as_nanos(), Relaxed);
        let until = Time(load.refusing_until.load(Relaxed)).max(now) + REFUSAL;
        let until = until.min(now + REFUSAL * REFUSALS_MAX);
        load.refusing_until.store(until.as_nanos(), Relaxed);
        load.update_cost(now);
    }

    /// The caller has given up, so the latency is at least the time until `now`. A short wait does
    /// not count: it would make a node whose latency is unknown look like the fastest.
    pub fn cancelled(self, now: Time) {
        let waited = now.since(self.since);
        if waited >= SILENCE_MIN {
            self.shared.load.raise(now, log2(waited.as_nanos()));
        }
    }
}

impl Load {
    /// Whether a soft filter may apply to the node, so that a pick must take the slow path.
    #[inline]
    pub(super) fn needs_slow_path(&self, now: Time) -> bool {
        self.slow_path_until.load(Relaxed) > now.as_nanos()
    }

    /// The mean latency, as 256 times its logarithm; 0 when unknown.
    #[inline]
    pub(super) fn latency(&self) -> i32 {
        self.latency.load(Relaxed)
    }

    #[inline]
    pub(super) fn busy(&self) -> Permille {
        Permille::new(u16::try_from(self.busy.load(Relaxed)).unwrap_or(1000))
    }

    /// Whether the node has reported within the last second a load above `than`.
    #[inline]
    pub(super) fn is_busier(&self, than: u16, now: Time) -> bool {
        let reported = Time(self.reported.load(Relaxed));
        self.busy().get() > than && now.since(reported) < BUSY_FOR
    }

    #[inline]
    pub(super) fn is_ejected(&self, now: Time) -> bool {
        self.ejected_until.load(Relaxed) > now.as_nanos()
    }

    /// How many requests were begun at the node.
    #[inline]
    pub(super) fn chosen(&self) -> u64 {
        self.chosen.load(Relaxed)
    }

    /// Takes the values of a new routing table, whose own soft filters end at `filtered_until`.
    pub(super) fn renew(
        &self,
        now: Time,
        weights: Weights,
        fixed: i32,
        request_weight: u32,
        filtered_until: Time,
    ) {
        self.request_weight.store(request_weight, Relaxed);
        self.fixed.store(fixed, Relaxed);
        self.by_latency.store(weights.latency.into(), Relaxed);
        self.by_load.store(weights.resources.into(), Relaxed);
        self.update_cost(now);
        let mut until = filtered_until.0.max(self.ejected_until.load(Relaxed));
        if self.is_busier(BUSY, now) {
            until = until.max((now + BUSY_FOR).as_nanos());
        }
        self.slow_path_until.store(until, Relaxed);
    }

    /// How often the age of the latency has halved its weight.
    fn staleness(&self, now: Time) -> u64 {
        halvings(now.since(Time(self.measured.load(Relaxed))))
    }

    /// The latency, which fades towards that of the fastest node; 0 when unknown.
    pub(super) fn latency_at(&self, now: Time) -> i32 {
        match (self.latency(), self.fastest.load(Relaxed)) {
            (0, _) => 0,
            (latency, fastest) => fastest + ((latency - fastest) >> self.staleness(now)),
        }
    }

    /// How much aging has lowered the cost of the latency, with the latency capped at `at_most`.
    pub(super) fn decay(&self, now: Time, at_most: i32) -> i32 {
        let slower = (self.latency().min(at_most) - self.fastest.load(Relaxed)).max(0);
        self.by_latency.load(Relaxed) * (slower - (slower >> self.staleness(now)))
    }

    /// How long the node had requests without answering one, when its latest request began.
    #[inline]
    fn silence(&self) -> Duration {
        Time(self.latest.load(Relaxed)).since(Time(self.silent_since.load(Relaxed)))
    }

    /// Whether its cost may include a silence that one slow request explains.
    pub(super) fn is_briefly_silent(&self) -> bool {
        (SILENCE_MIN..SILENCE_MAX / 4).contains(&self.silence())
    }

    /// How much slower than the fastest node its silence makes it look. It fades like a latency.
    fn slower_by_silence(&self, now: Time) -> i32 {
        let (silence, fastest) = (self.silence(), self.fastest.load(Relaxed));
        if silence < SILENCE_MIN || fastest == 0 {
            return i32::MIN;
        }
        let latency = log2(silence.min(SILENCE_MAX).as_nanos() / 4);
        (latency - fastest) >> halvings(now.since(Time(self.latest.load(Relaxed))))
    }

    /// Twice the latency, or twice the fastest node's if it is unknown; 0 if both are unknown.
    fn doubled_latency(&self) -> i32 {
        match (self.latency(), self.fastest.load(Relaxed)) {
            (0, 0) => 0,
            (0, latency) | (latency, _) => latency + 256,
        }
    }

    /// Requests of other routers in flight by now: their number halves every half second.
    pub(super) fn pending_at(&self, now: Time) -> u32 {
        let halves = now.since(Time(self.counted.load(Relaxed))).as_millis() / 500;
        self.pending.load(Relaxed) >> halves.min(31)
    }

    fn set_pending(&self, now: Time, others: u16) {
        self.pending.store(others.into(), Relaxed);
        self.counted.store(now.as_nanos(), Relaxed);
    }

    fn set_busy(&self, now: Time, busy: Permille) {
        self.busy.store(busy.get().into(), Relaxed);
        self.reported.store(now.as_nanos(), Relaxed);
        if busy.get() > BUSY {
            let until = now + BUSY_FOR;
            self.slow_path_until.fetch_max(until.as_nanos(), Relaxed);
        }
    }

    /// A sample moves the mean latency by an eighth if it is slower, by a sixteenth if not.
    fn on_success(&self, now: Time, sample: i32) {
        let latency = match self.latency() {
            0 => sample,
            mean if sample > mean => mean + (sample - mean) / 8,
            mean => mean + (sample - mean) / 16,
        };
        self.learn(now, latency);
        if self.failures_in_a_row.load(Relaxed) != 0 {
            self.failures_in_a_row.store(0, Relaxed);
            self.ejections.store(0, Relaxed);
        }
    }

    /// Raises the mean latency to at least `latency`. Any slow sample replaces an old mean.
    fn raise(&self, now: Time, latency: i32) {
        let is_slow_again = self.staleness(now) > 0 && self.fastest.load(Relaxed) < latency;
        if self.latency() < latency || is_slow_again {
            self.learn(now, latency);
        }
    }

    fn learn(&self, now: Time, latency: i32) {
        self.latency.store(latency.min(LATENCY_MAX), Relaxed);
        self.measured.store(now.as_nanos(), Relaxed);
        self.update_cost(now);
    }

    /// Updates the cost of the node, and that of the requests of other routers.
    fn update_cost(&self, now: Time) {
        self.update_own_cost(now);
        let request_weight = self.request_weight.load(Relaxed);
        let others = self.pending_at(now).saturating_mul(request_weight);
        self.others.store(others, Relaxed);
    }

    /// Sums the cost up. A node whose latency is unknown costs as much as the fastest one, and an
    /// old measurement fades towards that. Fading towards the mean would fail: a node can lose
    /// every comparison at that cost, and is then never measured again.
    fn update_own_cost(&self, now: Time) {
        let latency = self.latency();
        if self.fastest.load(Relaxed) == 0 {
            self.fastest.store(latency, Relaxed);
        }
        let slower = match latency {
            0 => 0,
            _ => latency - self.fastest.load(Relaxed),
        };
        let slower = (slower >> self.staleness(now)).max(self.slower_by_silence(now));
        let refusing = Time(self.refusing_until.load(Relaxed)).since(now);
        let slower = slower + 256 * refusing.as_millis().div_ceil(REFUSAL.as_millis()) as i32;
        // A report fades: only replies carry new ones, so it must not keep all requests away.
        let reported = Time(self.reported.load(Relaxed));
        let busy = self.busy.load(Relaxed) >> halvings(now.since(reported));
        // Where half as much is free, a request waits twice as long.
        let free = 1000_u32.saturating_sub(busy) / 4;
        let cost = self.fixed.load(Relaxed) + self.by_latency.load(Relaxed) * slower
            - self.by_load.load(Relaxed) * log2(u128::from(free) + 1);
        self.cost.store(cost, Relaxed);
    }

    fn count_failure(&self, now: Time) {
        let in_a_row = self.failures_in_a_row.load(Relaxed) + 1;
        if in_a_row < FAILURES_MAX || self.is_ejected(now) {
            self.failures_in_a_row.store(in_a_row, Relaxed);
            return;
        }
        let ejections = (self.ejections.load(Relaxed) + 1).min(EJECTIONS_MAX);
        let until = now + EJECTION * ejections;
        self.ejections.store(ejections, Relaxed);
        self.ejected_at.store(now.as_nanos(), Relaxed);
        self.ejected_until.store(until.as_nanos(), Relaxed);
        self.slow_path_until.fetch_max(until.as_nanos(), Relaxed);
        // The first failure after the ejection ejects the node again.
        self.failures_in_a_row.store(FAILURES_MAX - 1, Relaxed);
    }
}

/// How often a latency or a report of this age is halved in the cost: once in 8 s.
fn halvings(age: Duration) -> u64 {
    (age.as_secs() / 8).min(15)
}

/// The logarithm of a minute: no latency counts as more.
const LATENCY_MAX: i32 = 36 * 256;

/// 256 times the binary logarithm, at most 2 too small; 1 for less than that, since 0 means
/// unknown.
fn log2(value: u128) -> i32 {
    let value = u64::try_from(value).unwrap_or(u64::MAX).max(1);
    i32::from(log2_of_positive(value)).max(1)
}

const fn log2_of_positive(value: u64) -> u16 {
    let whole = value.ilog2();
    // The mantissa without its leading one, in 16 bits.
    let above = ((value << (63 - whole)) >> 47) & 0xffff;
    // The chord between two powers of two, and the bulge of the logarithm over it.
    let bulge = (((above * (65_536 - above)) >> 16) * 22_713) >> 16;
    ((whole as u16) << 8) + ((above + bulge) >> 8) as u16
}

/// The inverse of `log2`, by linear interpolation: at most 6 % too large.
pub(super) fn exp2(log: i32) -> u64 {
    let log = u64::from(log.max(0).cast_unsigned());
    ((256 + log % 256) << (log / 256).min(54)) / 256
}

/// 256 times the binary logarithm of 1 to 256.
static LOGS: [u16; 256] = {
    let (mut logs, mut index) = ([0; 256], 0);
    while index < 256 {
        logs[index] = log2_of_positive(index as u64 + 1);
        index += 1;
    }
    logs
};
