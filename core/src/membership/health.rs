//! The local health score (Lifeguard §IV-A, "local health multiplier"): a node that is slow or
//! receives nothing suspects all others, so it extends its timeouts when it sees signs of its own
//! problems.
//!
//! The score rises when relays send not even a negative answer, when this node has to refute, when
//! a member it suspected refutes, and when a member answers a relay but not this node: then packets
//! are lost near here. It falls with every direct answer. Probes and suspicions take score + 1
//! times as long.

use core::time::Duration;

/// How much the score of the confirmers rises when a suspect refutes.
pub(super) const WRONGLY_ACCUSED: u32 = 2;

/// The score of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LocalHealth {
    score: u32,
    score_max: u32,
}

/// How much the score rises when a target answers only the relays.
pub(super) const REACHED_BY_RELAYS_ONLY: u32 = 2;

impl LocalHealth {
    /// A healthy score. With `score_max` 0 it stays healthy.
    pub(super) fn new(score_max: u32) -> LocalHealth {
        LocalHealth {
            score: 0,
            score_max,
        }
    }

    /// From 0, which is healthy.
    pub(super) fn score(self) -> u32 {
        self.score
    }

    /// This score, or another's if that is higher.
    pub(super) fn or_worse(self, score: u32) -> LocalHealth {
        LocalHealth {
            score: self.score.max(score).min(self.score_max),
            ..self
        }
    }

    /// Raises the score.
    pub(super) fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.score_max);
    }

    /// Lowers the score.
    pub(super) fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// The timeout `span`, extended by the score.
    pub(super) fn stretch(self, span: Duration) -> Duration {
        span.saturating_mul(self.score.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_score_is_bounded_and_extends_timeouts() {
        let mut health = LocalHealth::new(7);
        let second = Duration::from_secs(1);
        health.improve();
        assert_eq!((health.score(), health.stretch(second)), (0, second));
        health.worsen(3);
        assert_eq!(health.stretch(second), second * 4);
        health.worsen(u32::MAX);
        assert_eq!((health.score(), health.stretch(second)), (7, second * 8));
        health.improve();
        assert_eq!(health.score(), 6);
        let mut off = LocalHealth::new(0);
        off.worsen(9);
        assert_eq!(off.stretch(second), second);
    }
}
