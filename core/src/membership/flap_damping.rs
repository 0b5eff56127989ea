//! Flap damping: a node that is declared dead and refutes would flap while its problem comes and
//! goes (Rapid §2.1 shows that for nodes that receive nothing). From its third death within five
//! minutes on, it refutes only after it has received messages for a while without a break, and each
//! time for longer. A death does not count when the node hears of it from the member that reported
//! the last one: otherwise one liar could keep it a suspect for good. Nor does a node wait that
//! has kept its quorum during a partition: the other side has declared it dead.
//!
//! Invariants: I1 only this node's own refutation waits; updates about others are not affected, so
//! tables converge as usual. I2 the first two deaths cost nothing: a partition heals at once. I3
//! the wait is bounded by [`WAIT_MAX`] periods of unbroken contact.

use core::time::Duration;

use crate::id::{Incarnation, NodeId};
use crate::time::{Deadline, Time, Timer, Wake};

/// Deaths that are refuted at once.
const UNDAMPED_DEATHS: u32 = 2;
/// The first wait, in probe periods; doubles with each death.
const WAIT_FIRST: u32 = 5;
/// The longest wait, in probe periods.
const WAIT_MAX: u32 = 60;
/// A silence of this many probe periods restarts the wait.
const SILENCE: u32 = 10;
/// After this many probe periods without a death the count starts again.
const RESET_AFTER: u32 = 300;

/// How often this node was declared dead recently, and whether it may refute.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct FlapDamping {
    deaths: u32,
    last_death: Time,
    last_reported_by: Option<NodeId>,
    last_contact: Time,
    /// The highest accusation to rise above.
    accusation: Option<Incarnation>,
    until: Timer,
}

impl FlapDamping {
    /// `from` reports this node dead, at `accusation`. True when it may refute at once.
    pub(super) fn on_death(
        &mut self,
        now: Time,
        period: Duration,
        from: NodeId,
        accusation: Incarnation,
    ) -> bool {
        if let Some(known) = self.accusation {
            self.accusation = Some(known.max(accusation));
            return false;
        }
        if self.last_reported_by.replace(from) == Some(from) {
            return true;
        }
        if now.since(self.last_death) >= period * RESET_AFTER {
            self.deaths = 0;
        }
        self.deaths = self.deaths.saturating_add(1);
        self.last_death = now;
        if self.deaths <= UNDAMPED_DEATHS {
            return true;
        }
        self.accusation = Some(accusation);
        self.until.set(now + self.wait(period));
        false
    }

    /// A message arrived; a long silence before it restarts the wait.
    pub(super) fn on_contact(&mut self, now: Time, period: Duration) {
        let silent = now.since(self.last_contact) > period * SILENCE;
        self.last_contact = now;
        if silent && self.accusation.is_some() {
            self.until.set(now + self.wait(period));
        }
    }

    /// How long no message has arrived.
    pub(super) fn silence(&self, now: Time) -> Duration {
        now.since(self.last_contact)
    }

    /// The wait is over: the incarnation to rise above. Not while no message arrives.
    pub(super) fn fire(&mut self, now: Time, period: Duration) -> Option<Incarnation> {
        if !self.until.fire(now) {
            return None;
        }
        let silence = (self.wait(period) / 2).min(period * SILENCE);
        if now.since(self.last_contact) > silence {
            self.until.set(now + self.wait(period));
            return None;
        }
        self.accusation.take()
    }

    /// Takes back the death that began the wait. Returns the incarnation to rise above.
    pub(super) fn cancel(&mut self) -> Option<Incarnation> {
        let accusation = self.accusation.take()?;
        self.deaths -= 1;
        self.until.stop();
        Some(accusation)
    }

    /// True while the node must not refute.
    pub(super) fn is_waiting(&self) -> bool {
        self.accusation.is_some()
    }

    /// Begins anew, after a leave.
    pub(super) fn clear(&mut self) {
        self.accusation = None;
        self.until.stop();
    }

    /// When this node may refute its death.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.until.deadline(Wake::Membership)
    }

    fn wait(&self, period: Duration) -> Duration {
        let doublings = self.deaths.saturating_sub(UNDAMPED_DEATHS + 1).min(8);
        period * (WAIT_FIRST << doublings).min(WAIT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Time {
        Time::from_millis(seconds * 1000)
    }

    #[test]
    fn flap_damping_starts_with_the_third_death_and_grows() {
        let mut flap_damping = FlapDamping::default();
        let one = Incarnation::of_boot(1);
        assert!(flap_damping.on_death(at(10), SECOND, NodeId(10), one));
        assert!(flap_damping.on_death(at(40), SECOND, NodeId(40), one));
        assert!(!flap_damping.on_death(at(70), SECOND, NodeId(70), one));
        assert!(
            !flap_damping.on_death(at(71), SECOND, NodeId(71), one.above(one)),
            "the same"
        );
        flap_damping.on_contact(at(72), SECOND);
        assert_eq!(flap_damping.fire(at(74), SECOND), None);
        assert_eq!(
            flap_damping.fire(at(75), SECOND),
            None,
            "a break begins it again"
        );
        flap_damping.on_contact(at(76), SECOND);
        assert_eq!(flap_damping.fire(at(77), SECOND), Some(one.above(one)));
        assert!(!flap_damping.is_waiting());
        assert!(!flap_damping.on_death(at(80), SECOND, NodeId(80), one));
        flap_damping.on_contact(at(85), SECOND);
        assert_eq!(flap_damping.fire(at(89), SECOND), None);
        assert_eq!(flap_damping.fire(at(90), SECOND), Some(one));
        let may_refute = flap_damping.on_death(at(390), SECOND, NodeId(390), one);
        assert!(may_refute, "forgiven");
    }

    #[test]
    fn flap_damping_lasts_while_nothing_is_received() {
        let mut flap_damping = FlapDamping::default();
        let one = Incarnation::of_boot(1);
        (0..3).for_each(|n| {
            flap_damping.on_death(at(n), SECOND, NodeId(n), one);
        });
        for second in 3..200 {
            assert_eq!(flap_damping.fire(at(second), SECOND), None);
        }
        assert!(flap_damping.is_waiting());
    }
}
