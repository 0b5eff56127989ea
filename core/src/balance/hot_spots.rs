//! Hot spots: tables and keys that get at least 1000 requests a second, averaged over a minute.
//!
//! Space-Saving (Metwally et al. 2005) uses a fixed number of counters: a new subject takes over
//! the smallest counter, inherits its count, and records that as its error. So a count is never too
//! small, and too large by at most 1/[`COUNTERS`] of all requests.
//!
//! The minute is six buckets of ten seconds with counters of their own. Example: `orders` starts to
//! get 2000 requests a second. After 30 s its buckets hold 60 000 requests, which are 1000 a second
//! over the minute: it is hot. It stays hot until that average falls below 700 a second.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::time::Time;

/// A table or key is hot from this many requests a second.
pub const HOT_PER_SECOND: u64 = 1000;
/// How many tables and keys are tracked at a time. A count is too large by at most 1/`COUNTERS` of
/// all requests.
pub const COUNTERS: usize = 128;
/// A hot table or key cools down below this many tenths of [`HOT_PER_SECOND`].
const LEAVE_TENTHS: u64 = 7;
const BUCKET: Duration = Duration::from_secs(10);
const BUCKETS: usize = 6;
const WINDOW_SECONDS: u64 = BUCKET.as_secs() * BUCKETS as u64;
/// The requests of a minute that make a table or key hot.
const HOT_COUNT: u64 = HOT_PER_SECOND * WINDOW_SECONDS;

/// A table, or one key of it, that became hot or has cooled down.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct HotSpot {
    /// The table; empty for a key that was named without one.
    pub table: String,
    /// The key.
    pub key: Option<u64>,
    /// A lower bound of the requests a second over the last minute.
    pub per_second: u64,
    /// Whether it is hot now.
    pub is_hot: bool,
}

type Subject = (String, Option<u64>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Counter {
    subject: Subject,
    count: u64,
    /// How much of the count may belong to earlier subjects of this counter.
    error: u64,
}

/// Counts requests by table and by key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HotSpots {
    /// Oldest first.
    buckets: VecDeque<Vec<Counter>>,
    /// When the latest bucket ends.
    until: Time,
    hot: BTreeSet<Subject>,
}

impl HotSpots {
    /// Counts a request, and returns whether its table or key is hot. Appends the tables and keys
    /// that became hot or cooled down to `changes`.
    pub fn count(
        &mut self,
        now: Time,
        table: &str,
        key: Option<u64>,
        changes: &mut Vec<HotSpot>,
    ) -> bool {
        if now >= self.until {
            self.rotate(now, changes);
        }
        let Some(bucket) = self.buckets.back_mut() else {
            return false;
        };
        let of_table = (!table.is_empty()).then(|| add(bucket, table, None));
        let of_key = key.map(|_| add(bucket, table, key));
        // A burst becomes hot before its bucket ends.
        if [of_table, of_key].contains(&Some(HOT_COUNT)) {
            // Less than a minute is counted now, so nothing cools.
            self.update_hot(false, changes);
        }
        let mut hot = self.hot.iter();
        hot.any(|(name, hot_key)| name == table && (hot_key.is_none() || *hot_key == key))
    }

    /// Evaluates the last minute and starts a new bucket.
    fn rotate(&mut self, now: Time, changes: &mut Vec<HotSpot>) {
        let idle = now.since(self.until).as_secs() / BUCKET.as_secs();
        let idle = idle.min(BUCKETS as u64);
        for nth in 0..=idle {
            if nth == idle {
                self.update_hot(true, changes);
            }
            if self.buckets.len() == BUCKETS {
                self.buckets.pop_front();
            }
            self.buckets.push_back(Vec::new());
        }
        self.until = now + BUCKET;
    }

    /// Recomputes the hot subjects from the sums of all buckets, and appends the changes.
    fn update_hot(&mut self, may_cool: bool, changes: &mut Vec<HotSpot>) {
        let mut sums: BTreeMap<&Subject, (u64, u64)> = BTreeMap::new();
        for counter in self.buckets.iter().flatten() {
            let sum = sums.entry(&counter.subject).or_default();
            *sum = (sum.0 + counter.count - counter.error, sum.1 + counter.count);
        }
        let mut hot = match may_cool {
            true => BTreeSet::new(),
            false => self.hot.clone(),
        };
        for (&subject, &(at_least, at_most)) in &sums {
            let stays = self.hot.contains(subject) && at_most * 10 >= HOT_COUNT * LEAVE_TENTHS;
            if stays || at_least >= HOT_COUNT {
                hot.insert(subject.clone());
            }
        }
        let change = |subject: &Subject, is_hot| HotSpot {
            table: subject.0.clone(),
            key: subject.1,
            per_second: sums.get(subject).map_or(0, |it| it.0 / WINDOW_SECONDS),
            is_hot,
        };
        changes.extend(hot.difference(&self.hot).map(|it| change(it, true)));
        changes.extend(self.hot.difference(&hot).map(|it| change(it, false)));
        self.hot = hot;
    }
}

/// Counts a request, and returns a lower bound of its subject's requests in this bucket.
fn add(bucket: &mut Vec<Counter>, table: &str, key: Option<u64>) -> u64 {
    let is_it = |it: &&mut Counter| it.subject.1 == key && it.subject.0 == table;
    if let Some(counter) = bucket.iter_mut().find(is_it) {
        counter.count += 1;
        return counter.count - counter.error;
    }
    let subject = (String::from(table), key);
    if bucket.len() < COUNTERS {
        bucket.push(Counter {
            subject,
            count: 1,
            error: 0,
        });
    } else if let Some(least) = bucket.iter_mut().min_by_key(|it| it.count) {
        (least.subject, least.error) = (subject, least.count);
        least.count += 1;
    }
    1
}

#[cfg(test)]
mod tests {
    use core::assert_matches;

    use super::*;
    use crate::seed::{Seed, Stream};

    /// Each second, `per_second` requests for `orders`, and one for each of `others` other keys.
    fn run(
        spots: &mut HotSpots,
        seconds: core::ops::Range<u64>,
        per_second: u64,
        others: u64,
    ) -> Vec<HotSpot> {
        let mut changes = Vec::new();
        for second in seconds {
            let now = Time::from_millis(second * 1000);
            for _ in 0..per_second {
                spots.count(now, "orders", None, &mut changes);
            }
            for other in 0..others {
                spots.count(now, "users", Some(second * others + other), &mut changes);
            }
        }
        changes
    }

    #[test]
    fn flood_of_one_table_does_not_cool_another() {
        let (mut spots, mut changes) = (HotSpots::default(), Vec::new());
        run(&mut spots, 0..61, 2000, 0);
        assert_eq!(run(&mut spots, 61..130, 800, 0), []);
        for _ in 0..HOT_COUNT {
            spots.count(Time::from_millis(130_000), "users", None, &mut changes);
        }
        assert_matches!(changes[..], [HotSpot { is_hot: true, .. }]);
    }

    #[test]
    fn table_is_hot_from_1000_a_second_over_a_minute_until_below_700() {
        let mut spots = HotSpots::default();
        assert_eq!(run(&mut spots, 0..30, 2000, 0), []);
        let hot = |per_second, is_hot| HotSpot {
            table: "orders".into(),
            key: None,
            per_second,
            is_hot,
        };
        assert_eq!(run(&mut spots, 30..31, 2000, 0), [hot(1000, true)]);
        assert!(spots.count(
            Time::from_millis(31_000),
            "orders",
            Some(4),
            &mut Vec::new()
        ));
        assert_eq!(
            run(&mut spots, 31..120, 800, 0),
            [],
            "between the levels nothing changes"
        );
        let cooled = run(&mut spots, 120..200, 500, 0);
        assert_matches!(&cooled[..], [HotSpot { is_hot: false, .. }]);
        assert!(!spots.count(Time::from_millis(200_000), "orders", None, &mut Vec::new()));
    }

    #[test]
    fn table_without_requests_cools_down() {
        let mut spots = HotSpots::default();
        assert_eq!(run(&mut spots, 0..61, 1500, 0).len(), 1);
        let changes = run(&mut spots, 100_000..100_001, 1, 0);
        assert_eq!(changes.len(), 1);
        assert_eq!((changes[0].is_hot, changes[0].per_second), (false, 0));
    }

    #[test]
    fn table_does_not_become_hot_after_its_requests_have_ended() {
        let mut spots = HotSpots::default();
        assert_eq!(run(&mut spots, 0..30, 2000, 0), []);
        assert_eq!(run(&mut spots, 100_000..100_001, 1, 0), []);
    }

    #[test]
    fn count_is_never_too_small_and_its_error_is_bounded() {
        let mut random = Seed::from_number(3).stream(Stream::Workload);
        let (mut bucket, mut exact) = (Vec::new(), BTreeMap::<u64, u64>::new());
        let total = 50_000;
        for _ in 0..total {
            // Few keys are asked for often, most hardly ever.
            let bound = 1 + random.below(2000);
            let key = random.below(bound);
            add(&mut bucket, "t", Some(key));
            *exact.entry(key).or_default() += 1;
        }
        assert_eq!(bucket.len(), COUNTERS);
        for counter in &bucket {
            let exact = exact[&counter.subject.1.unwrap()];
            assert!((exact..=exact + total / COUNTERS as u64).contains(&counter.count));
            assert!(counter.count - counter.error <= exact);
        }
        let smallest = bucket.iter().map(|it| it.count).min().unwrap();
        let is_counted = |key: &u64| bucket.iter().any(|it| it.subject.1 == Some(*key));
        assert!(
            exact
                .iter()
                .all(|(key, count)| *count <= smallest || is_counted(key))
        );
    }
}
