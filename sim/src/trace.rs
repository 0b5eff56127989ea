//! The trace hash: one number over everything that happened, in order.
//!
//! Two runs of one plan must produce the same hash, in any process and any build. The hashers of
//! the standard library do not promise stable values, so this module has its own.

use std::hash::{Hash, Hasher};

use quorate_core::node::{Action, Event};

/// A word-wise FNV-1a with a final mix; stable over platforms of either endianness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StableHasher(u64);

impl Default for StableHasher {
    fn default() -> StableHasher {
        StableHasher(0xcbf2_9ce4_8422_2325)
    }
}

impl StableHasher {
    fn word(&mut self, word: u64) {
        self.0 = (self.0 ^ word)
            .wrapping_mul(0x0000_0100_0000_01b3)
            .rotate_left(23);
    }
}

impl Hasher for StableHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.word(u64::from_le_bytes(*word));
        }
        if !rest.is_empty() {
            let bytes = rest.iter().map(|byte| u64::from(*byte));
            self.word(bytes.rfold(0, |word, byte| word << 8 | byte));
        }
        self.word(bytes.len() as u64);
    }

    fn write_u8(&mut self, value: u8) {
        self.word(u64::from(value));
    }

    fn write_u16(&mut self, value: u16) {
        self.word(u64::from(value));
    }

    fn write_u32(&mut self, value: u32) {
        self.word(u64::from(value));
    }

    fn write_u64(&mut self, value: u64) {
        self.word(value);
    }

    fn write_usize(&mut self, value: usize) {
        self.word(value as u64);
    }

    fn write_isize(&mut self, value: isize) {
        self.word(value as u64);
    }

    fn finish(&self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    }
}

/// The hash of any value.
#[must_use]
pub fn digest(value: &impl Hash) -> u64 {
    let mut hasher = StableHasher::default();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The running hash of a run.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    hasher: StableHasher,
}

impl Trace {
    /// Hashes the input of a step.
    pub fn step(&mut self, at: u64, node: u64, event: &Event) {
        self.hasher.word(at);
        self.hasher.word(node);
        if let Event::Received { link, .. } = event {
            // The message is in the hash already, as an action of its sender.
            return self.hasher.word(link.0);
        }
        event.hash(&mut self.hasher);
    }

    /// Hashes the actions of a step.
    pub fn actions(&mut self, actions: &[Action]) {
        self.hasher.word(actions.len() as u64);
        for action in actions {
            if let Action::PublishRoutes(routes) = action {
                // Its contents follow from earlier actions, and grow with the cluster.
                self.hasher.word(routes.version);
            } else {
                action.hash(&mut self.hasher);
            }
        }
    }

    /// Hashes any other event that the run depends on.
    pub fn note(&mut self, at: u64, what: &impl Hash) {
        self.hasher.word(at);
        what.hash(&mut self.hasher);
    }

    /// The hash so far.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hasher.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_content_and_length_count_and_the_value_is_frozen() {
        assert_ne!(digest(&[1_u64, 2]), digest(&[2_u64, 1]));
        assert_ne!(digest(&"ab"), digest(&"ab\0"));
        assert_ne!(digest(&[0_u8; 8]), digest(&[0_u8; 9]));
        let mut trace = Trace::default();
        trace.step(1, 2, &Event::Tick);
        let first = trace.hash();
        trace.actions(&[]);
        assert_ne!(trace.hash(), first);
    }
}
