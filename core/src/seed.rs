//! One seed per node, one independent random stream per subsystem.
//!
//! A new draw in one subsystem therefore never shifts what another draws, and old seeds keep their
//! meaning.

use core::hash::{Hash, Hasher};
use core::ops::RangeInclusive;
use core::time::Duration;

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};

/// The source of all randomness of a node. Production draws it from the operating system, a
/// simulation from its own seed; a recording keeps it.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Seed([u8; 32]);

/// The label of a random stream. The numbers are frozen: recordings depend on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Stream {
    /// Probe order, relays, gossip targets.
    Membership = 1,
    /// Election timeouts.
    Raft = 2,
    /// Dial backoff.
    Links = 3,
    /// Round-robin starting points.
    Balance = 4,
    /// Proposal retries.
    Control = 5,
    /// Gossip: receivers and delays.
    Gossip = 6,
    /// The adapters: pauses between two rounds of discovery.
    Discovery = 7,
    /// The id of a new log.
    LogId = 8,
    /// The simulator: the plan that a seed generates.
    Plan = 100,
    /// The simulator: latencies and losses.
    Network = 101,
    /// The simulator: disks.
    Disk = 102,
    /// The simulator: clients.
    Workload = 103,
    /// The simulator: order of events at the same moment.
    EventOrder = 104,
}

impl Seed {
    /// A seed from 32 random bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Seed {
        Seed(bytes)
    }

    /// A seed from a small number, for simulations and tests.
    #[must_use]
    pub fn from_number(number: u64) -> Seed {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&number.to_le_bytes());
        Seed(bytes)
    }

    /// Derives an independent seed for one part, such as a node or a connection.
    #[must_use]
    pub fn part(&self, number: u64) -> Seed {
        let mut rng = ChaCha8Rng::from_seed(self.0);
        // Parts use the upper half of the stream numbers, labels the lower.
        rng.set_stream((1 << 63) | number);
        let mut bytes = [0; 32];
        rng.fill_bytes(&mut bytes);
        Seed(bytes)
    }

    /// The random stream of one subsystem.
    #[must_use]
    pub fn stream(&self, label: Stream) -> Random {
        let mut rng = ChaCha8Rng::from_seed(self.0);
        rng.set_stream(label as u64);
        Random { rng }
    }
}

/// A subsystem's random stream; part of its state, so it is cloned, compared and hashed with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Random {
    rng: ChaCha8Rng,
}

impl Hash for Random {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.rng.get_seed().hash(state);
        self.rng.get_stream().hash(state);
        self.rng.get_word_pos().hash(state);
    }
}

impl Random {
    /// A uniform 64-bit word.
    pub fn word(&mut self) -> u64 {
        self.rng.next_u64()
    }

    /// A uniform number below `bound`; 0 when `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // The bias of a 128-bit multiplication is below 2^-64 times the bound.
        let product = u128::from(self.word()) * u128::from(bound);
        u64::try_from(product >> 64).unwrap_or(0)
    }

    /// A uniform index into a collection of `len` items; 0 when empty.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(len as u64)).unwrap_or(0)
    }

    /// A uniform number of the range, both ends included.
    pub fn within(&mut self, range: RangeInclusive<u64>) -> u64 {
        let (low, high) = (*range.start(), *range.end());
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// A uniform span, both ends included, to the nanosecond.
    pub fn span(&mut self, low: Duration, high: Duration) -> Duration {
        let nanos = |span: Duration| u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.within(nanos(low)..=nanos(high)))
    }

    /// True with probability `permille` / 1000.
    pub fn chance(&mut self, permille: u16) -> bool {
        self.below(1000) < u64::from(permille)
    }

    /// Shuffles in place (Fisher-Yates).
    pub fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.index(last + 1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn streams_and_parts_are_independent_and_frozen() {
        let seed = Seed::from_number(7);
        let draw = |s: &Seed, label| s.stream(label).word();
        assert_eq!(draw(&seed, Stream::Raft), draw(&seed, Stream::Raft));
        assert_ne!(draw(&seed, Stream::Raft), draw(&seed, Stream::Membership));
        assert_ne!(seed.part(1), seed.part(2));
        // Golden words: an upgrade of the generator must not silently change every seed.
        assert_eq!(draw(&seed, Stream::Membership), GOLDEN[0]);
        assert_eq!(draw(&seed.part(1), Stream::Raft), GOLDEN[1]);
    }

    const GOLDEN: [u64; 2] = [17236010905523606670, 1276081647168898138];

    #[test]
    fn draws_stay_in_their_bounds() {
        let mut random = Seed::from_number(1).stream(Stream::Plan);
        for _ in 0..1000 {
            assert!(random.below(10) < 10);
            assert!((5..=6).contains(&random.within(5..=6)));
        }
        assert_eq!((random.below(0), random.index(0)), (0, 0));
        let mut items: Vec<u32> = (0..50).collect();
        random.shuffle(&mut items);
        assert_ne!(items, (0..50).collect::<Vec<_>>());
        items.sort_unstable();
        assert_eq!(items, (0..50).collect::<Vec<_>>());
    }
}
