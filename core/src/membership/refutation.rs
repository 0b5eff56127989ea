//! Refutation (SWIM §4.2): what this node does with updates about itself.
//!
//! A node that learns that it is suspected or dead takes a higher incarnation and announces that it
//! is alive, which overrides the accusation everywhere. A node that was declared dead too often
//! waits before it does so ([`FlapDamping`]).
//!
//! Example: n3 runs in incarnation 7.0 (boot 7, no refutation yet). A ping tells it that n1
//! suspects 7.0. n3 takes 7.1, and its answer and its next gossip say "n3 is alive in 7.1".

use core::time::Duration;

use super::message::{State, Update};
use super::{Membership, Notice, PeerFault};
use crate::id::{Incarnation, NodeId};
use crate::time::{Deadline, Time, Timer, Wake};

/// The most reports that a node needs before it accepts that it has run in a later boot.
const LATER_BOOT_REPORTS_MAX: usize = 5;
/// The reports must arrive within this many probe periods.
const LATER_BOOT_PERIODS: u32 = 60;

impl Membership {
    /// An update about this node. True when its sender needs a correction.
    pub(super) fn on_update_about_me(&mut self, now: Time, from: NodeId, update: &Update) -> bool {
        if !self.is_plausible_incarnation(now, from, update, self.table.known(update.node)) {
            self.fault(from, PeerFault::IncarnationLeap);
            return update.incarnation > self.me.incarnation;
        }
        let is_later_boot = update.incarnation.boot() > self.me.incarnation.boot();
        let last_report = self.later_boot_reports.get(&from).filter(|_| is_later_boot);
        if last_report.is_some_and(|at| now.since(*at) < self.config.probe_timeout) {
            // The sender repeats its report in reply to each correction.
            return false;
        }
        if is_later_boot && !self.has_forgotten_boot(now, from) {
            return true;
        }
        if update.state == State::Alive {
            // An incarnation that this node has forgotten: without a higher one its updates
            // would be ignored.
            if update.incarnation > self.me.incarnation {
                self.refute(update);
            }
            return false;
        }
        if update.incarnation >= self.me.incarnation {
            self.on_accused(now, from, update);
        }
        // While flap damping lasts there is nothing to correct.
        !self.flap_damping.is_waiting()
    }

    /// Records that `from` reports a later boot of this node. Returns true once most members, or
    /// [`LATER_BOOT_REPORTS_MAX`] in a large cluster, have reported one. This node then takes a
    /// higher boot, so all other members consider its present boot ended. A member that is gone no
    /// longer counts. An unknown one does, because a node with an empty disk knows no members at
    /// first.
    fn has_forgotten_boot(&mut self, now: Time, from: NodeId) -> bool {
        let span = self.config.probe_interval * LATER_BOOT_PERIODS;
        self.later_boot_reports.insert(from, now);
        self.later_boot_reports.retain(|sender, at| {
            let is_live = self.table.state(*sender).is_none_or(State::is_live);
            is_live && !self.removed.contains_key(sender) && now.since(*at) < span
        });
        let needed = (self.table.live().len() / 2 + 1).min(LATER_BOOT_REPORTS_MAX);
        let is_confirmed = self.later_boot_reports.len() >= needed;
        if is_confirmed {
            self.later_boot_reports.clear();
        }
        is_confirmed
    }

    /// A suspicion or death of this boot. The node refutes it at once, unless flap damping makes it
    /// wait.
    fn on_accused(&mut self, now: Time, from: NodeId, accusation: &Update) {
        let (damping, period) = (&mut self.flap_damping, self.config.probe_interval);
        let waited = damping.is_waiting();
        let may_refute = match accusation.state == State::Dead {
            true => damping.on_death(now, period, from, accusation.incarnation),
            false => !waited,
        };
        if may_refute {
            self.refute(accusation);
        } else if !waited {
            let accuser = accusation.evidence.as_ref().map(|it| it.accuser);
            self.note(Notice::FlapDamped { accuser });
        }
    }

    /// Refutes this node's death when flap damping ends.
    pub(super) fn on_flap_damping_timer(&mut self, now: Time) {
        if let Some(accusation) = self.flap_damping.fire(now, self.config.probe_interval) {
            self.become_alive_above(accusation);
        }
    }

    pub(super) fn on_cancel_flap_damping(&mut self) {
        if let Some(accusation) = self.flap_damping.cancel() {
            self.stats.refutation_count += 1;
            self.become_alive_above(accusation);
        }
    }

    fn refute(&mut self, accusation: &Update) {
        self.stats.refutation_count += 1;
        self.health.worsen(1);
        self.become_alive_above(accusation.incarnation);
        self.note(Notice::Refuting {
            accuser: accusation.evidence.as_ref().map(|it| it.accuser),
            incarnation: self.me.incarnation,
        });
    }

    /// Takes an incarnation above `accusation` and disseminates it.
    pub(super) fn become_alive_above(&mut self, accusation: Incarnation) {
        let boot = self.me.incarnation.max(accusation).boot();
        let above = self.me.incarnation.above(accusation);
        // All members would take the next boot for another process.
        self.me.incarnation = match above.boot() == boot {
            true => above,
            false => Incarnation::of_boot(boot),
        };
        self.set_own_state(State::Alive);
        self.queue.push(self.me.node);
    }

    /// Writes this node's own entry.
    pub(super) fn set_own_state(&mut self, state: State) {
        self.me.state = state;
        self.table.set(self.me.clone(), None);
    }
}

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
///
/// Flap damping: a node that is declared dead and refutes would flap while its problem comes and
/// goes (Rapid §2.1 shows that for nodes that receive nothing). From its third death on, it refutes
/// only after it has received messages for a while without a break, and each time for longer. Five
/// minutes without a death reset the count.
///
/// A death does not count when the same member reported the previous one: otherwise one liar could
/// keep the node a suspect permanently. A node that has kept its quorum during a partition does not
/// wait either: only the other side has declared it dead.
///
/// Invariants: D1 only this node's own refutation waits; updates about others are not affected, so
/// tables converge as usual. D2 the first two deaths cost nothing: a partition heals at once. D3
/// the wait is bounded by [`WAIT_MAX`] periods of unbroken contact.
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
    fn on_death(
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

    /// Returns the incarnation to rise above once the wait has ended. The wait restarts if no
    /// messages arrive.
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

    /// Cancels the wait, and no longer counts the death that began it. Returns the incarnation to
    /// rise above.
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

    /// Ends the wait, after a leave.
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
            "the same wait"
        );
        flap_damping.on_contact(at(72), SECOND);
        assert_eq!(flap_damping.fire(at(74), SECOND), None);
        assert_eq!(
            flap_damping.fire(at(75), SECOND),
            None,
            "a silence restarts the wait"
        );
        flap_damping.on_contact(at(76), SECOND);
        assert_eq!(flap_damping.fire(at(77), SECOND), Some(one.above(one)));
        assert!(!flap_damping.is_waiting());
        assert!(!flap_damping.on_death(at(80), SECOND, NodeId(80), one));
        flap_damping.on_contact(at(85), SECOND);
        assert_eq!(flap_damping.fire(at(89), SECOND), None);
        assert_eq!(flap_damping.fire(at(90), SECOND), Some(one));
        let may_refute = flap_damping.on_death(at(390), SECOND, NodeId(390), one);
        assert!(may_refute, "the count was reset");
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
