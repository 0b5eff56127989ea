//! Suspicion before death (SWIM §4.2). The suspicion timeout shrinks with independent confirmations
//! (Lifeguard §IV-B, "dogpile").
//!
//! Every member that learns of a suspicion, by its own probe or by gossip, runs a suspicion
//! timeout; so a death is declared even when the accuser dies as well. Without confirmations the
//! timeout is longest, because the accuser may be the faulty node; each confirmation shortens it.
//! Relays without an answer from the suspect confirm at once, so a real crash has four confirmers
//! after one failed probe. A confirmer probes the suspect again until the timeout: an answer
//! refutes. Any other member begins to probe only near the end of its timeout, in case it has
//! missed the refutation.
//!
//! Reports from other members do not end the membership of a node that answers. Where a connection
//! to the suspect is up, this node probes it like a confirmer, and declares it dead only after two
//! probes without an answer: one can be lost with a connection that is being replaced. An example:
//! node 5 lies to node 1 that node 2 is dead, and names nodes 3 and 4 as confirmations. Node 1
//! suspects node 2 and sends it a probe. Node 2 answers within a millisecond and refutes. Had it
//! been dead, node 1 would have probed again after 250 ms, and believed node 5 after 500 ms.
//!
//! Invariants: I1 a member is suspect in the table exactly when a suspicion is held here. I2 a
//! confirmation counts once. I3 the timeout only shrinks, with these exceptions:
//!
//! * It grows with the local health score.
//! * It begins again when the suspect has answered.
//! * It begins again once after this node was paused or cut off. The answer may lie in its inbox,
//!   or the accusation may never have arrived.
//!
//! When this node's own probe fails, a new timeout replaces the running one if it ends sooner.

use alloc::collections::BTreeMap;
use core::time::Duration;

use super::Membership;
use super::message::{CONFIRMATIONS_MAX, Evidence, State};
use crate::fixed::log10_permille;
use crate::id::NodeId;
use crate::time::{Deadline, Time, Timers, Wake};

/// The remaining share of the span between the longest and the shortest timeout, in thousandths, by
/// the possible confirmations (rows) and the existing ones (columns):
/// `1 - log(c + 1) / log(k + 1)`.
const LEFT_PERMILLE: [[u32; CONFIRMATIONS_MAX + 1]; CONFIRMATIONS_MAX + 1] = [
    [0, 0, 0, 0],
    [1000, 0, 0, 0],
    [1000, 369, 0, 0],
    [1000, 500, 208, 0],
];

/// How many times longer a member waits that has not confirmed the suspicion itself.
const NON_CONFIRMER_FACTOR: u32 = 3;

/// The suspicion timeout, which depends on the confirmations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct SuspicionTimeout {
    /// With all possible confirmations.
    least: Duration,
    /// Without confirmations.
    most: Duration,
    /// Possible confirmations beside the accuser.
    confirmations_max: usize,
}

impl SuspicionTimeout {
    /// For a member that has not confirmed the suspicion itself.
    fn for_non_confirmer(mut self) -> SuspicionTimeout {
        self.least = self.least.saturating_mul(NON_CONFIRMER_FACTOR);
        self.most = self.most.max(self.least);
        self
    }

    fn with(self, confirmations: usize) -> Duration {
        let row = &LEFT_PERMILLE[self.confirmations_max.min(CONFIRMATIONS_MAX)];
        let left = row.get(confirmations).copied().unwrap_or(0);
        self.least + self.most.saturating_sub(self.least) * left / 1000
    }
}

/// A probe of a suspect that this node is connected with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Check {
    /// Without an answer by then, the reports of other members are enough.
    until: Time,
    is_answered: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Suspicion {
    since: Time,
    timeout: SuspicionTimeout,
    evidence: Evidence,
    /// When this node probes the suspect again.
    re_probe_at: Option<Time>,
    check: Option<Check>,
    /// Others declare the suspect dead: the suspicion ends with the check.
    is_declared_dead: bool,
    postponed: bool,
}

impl Suspicion {
    fn ends_at(&self) -> Time {
        let end = self.since + self.timeout.with(self.evidence.confirmations.len());
        let check = self.check.filter(|_| self.is_declared_dead);
        check.map_or(end, |check| check.until.min(end))
    }

    fn next_at(&self) -> Time {
        let end = self.ends_at();
        self.re_probe_at.map_or(end, |re_probe| re_probe.min(end))
    }
}

/// The outcome of a suspicion timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// Probe the suspect again.
    ReProbe(NodeId),
    /// The timeout has grown with the local health score.
    Postponed,
    /// The suspicion timeout has expired.
    Expired(NodeId, Evidence),
}

/// The running suspicions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Suspicions {
    held: BTreeMap<NodeId, Suspicion>,
    timers: Timers<NodeId>,
}

impl Suspicions {
    /// True when no member is suspected.
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Begins a suspicion, replacing an older one; this node probes the suspect from `re_probe_at`
    /// on. `check_until` is set when it is connected with the suspect.
    pub(super) fn start(
        &mut self,
        now: Time,
        node: NodeId,
        timeout: SuspicionTimeout,
        evidence: Evidence,
        (re_probe_at, check_until): (Option<Time>, Option<Time>),
    ) {
        let check = |until| Check {
            until,
            is_answered: false,
        };
        let suspicion = Suspicion {
            since: now,
            timeout,
            evidence,
            re_probe_at,
            check: check_until.map(check),
            is_declared_dead: false,
            postponed: false,
        };
        self.timers.set(node, suspicion.next_at());
        self.held.insert(node, suspicion);
    }

    /// True when `confirmer` is new and still counts; the timeout shrinks then.
    pub(super) fn confirm(&mut self, node: NodeId, confirmer: NodeId) -> bool {
        let Some(suspicion) = self.held.get_mut(&node) else {
            return false;
        };
        let evidence = &mut suspicion.evidence;
        let known = evidence.is_by(confirmer);
        if known || confirmer == node || evidence.confirmations.len() >= CONFIRMATIONS_MAX {
            return false;
        }
        evidence.confirmations.push(confirmer);
        self.timers.set(node, suspicion.next_at());
        true
    }

    /// The node itself has answered a probe.
    pub(super) fn on_answer(&mut self, node: NodeId) {
        let held = self.held.get_mut(&node);
        if let Some(check) = held.and_then(|suspicion| suspicion.check.as_mut()) {
            check.is_answered = true;
        }
    }

    /// Whether the suspect has not answered this node either, or was not asked.
    pub(super) fn is_silent(&self, now: Time, node: NodeId) -> bool {
        let check = self.held.get(&node).and_then(|suspicion| suspicion.check);
        check.is_none_or(|check| !check.is_answered && now >= check.until)
    }

    /// Others declare a suspect dead: this node decides as soon as it knows whether it answers.
    pub(super) fn on_declared_dead(&mut self, node: NodeId) {
        if let Some(suspicion) = self.held.get_mut(&node) {
            suspicion.is_declared_dead = true;
            self.timers.set(node, suspicion.next_at());
        }
    }

    /// The evidence against a suspect.
    pub(super) fn evidence(&self, node: NodeId) -> Option<&Evidence> {
        Some(&self.held.get(&node)?.evidence)
    }

    /// Whether a node is suspect.
    pub(super) fn is_held(&self, node: NodeId) -> bool {
        self.held.contains_key(&node)
    }

    /// Ends a suspicion.
    pub(super) fn stop(&mut self, node: NodeId) {
        if self.held.remove(&node).is_some() {
            self.timers.stop(&node);
        }
    }

    /// The first suspicion that is due, if any. `timeout` is the current suspicion timeout, and
    /// `pause` the time until the next probe of the suspect.
    pub(super) fn fire(
        &mut self,
        now: Time,
        timeout: SuspicionTimeout,
        pause: Duration,
    ) -> Option<Due> {
        let node = self.timers.fire(now)?;
        let suspicion = self.held.get_mut(&node)?;
        // The timeout grows when the local health score has risen.
        suspicion.timeout.least = suspicion.timeout.least.max(timeout.least);
        suspicion.timeout.most = suspicion.timeout.most.max(timeout.most);
        if suspicion.ends_at() > now {
            suspicion.re_probe_at = suspicion.re_probe_at.map(|_| now + pause);
        } else if let Some(check) = suspicion.check.as_mut().filter(|check| check.is_answered) {
            // The suspect is alive, but could not refute yet.
            check.is_answered = false;
            check.until = now + pause;
            suspicion.re_probe_at = Some(now + pause / 2);
            suspicion.since = now;
            suspicion.is_declared_dead = false;
        } else {
            return Some(Due::Expired(node, self.held.remove(&node)?.evidence));
        }
        self.timers.set(node, suspicion.next_at());
        Some(match suspicion.re_probe_at {
            Some(_) => Due::ReProbe(node),
            None => Due::Postponed,
        })
    }

    /// Restarts every suspicion timeout; only once each unless `always`, so that a driver that is
    /// late on every tick still declares deaths.
    pub(super) fn postpone(&mut self, now: Time, always: bool) {
        for (node, suspicion) in &mut self.held {
            if !suspicion.postponed || always {
                suspicion.postponed = true;
                if let Some(check) = &mut suspicion.check {
                    check.until = now + check.until.since(suspicion.since);
                }
                suspicion.since = now;
                self.timers.set(*node, suspicion.next_at());
            }
        }
    }

    /// When the first suspicion timer is due.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.timers.deadline(Wake::Suspicion)
    }
}

impl Membership {
    /// Starts the suspicion timeout, within which the suspect may refute.
    pub(super) fn suspect(&mut self, now: Time, node: NodeId, evidence: &Evidence) {
        self.stats.suspect_count += 1;
        let has_confirmed = evidence.is_by(self.me.node);
        let mut timeout = self.timeout(u32::from(evidence.health));
        if !has_confirmed && self.config.lifeguard.dogpile {
            // Confirmers probe the suspect and declare its death first. The others' longer timeout
            // is for the case that all confirmers are gone.
            timeout = timeout.for_non_confirmer();
        }
        self.start_suspicion(now, node, timeout, evidence.clone(), has_confirmed);
    }

    /// This node's own probe of a suspect has failed. The running timeout may be long, because it
    /// began in bad health. A confirmer's timeout from now on replaces it if that ends sooner.
    pub(super) fn on_suspect_silent(&mut self, now: Time, node: NodeId) {
        let timeout = self.timeout(0);
        if let Some(held) = self.suspicions.held.get(&node)
            && now + timeout.with(held.evidence.confirmations.len()) < held.ends_at()
        {
            self.start_suspicion(now, node, timeout, held.evidence.clone(), true);
        }
    }

    fn start_suspicion(
        &mut self,
        now: Time,
        node: NodeId,
        timeout: SuspicionTimeout,
        evidence: Evidence,
        has_confirmed: bool,
    ) {
        let probe_timeout = self.config.probe_timeout;
        let probes = if !self.config.lifeguard.buddy {
            (None, None)
        } else if self.is_connected(node) {
            // The check has time for two probes.
            self.re_probe(node);
            let check_until = now + self.health.stretch(probe_timeout);
            (Some(now + probe_timeout / 2), Some(check_until))
        } else if has_confirmed {
            self.re_probe(node);
            (Some(now + probe_timeout), None)
        } else {
            // A probe would cost every member a dial, so the confirmers get their time first.
            let whole = timeout.with(evidence.confirmations.len());
            let for_probes = timeout.least / NON_CONFIRMER_FACTOR;
            (Some(now + (whole - for_probes)), None)
        };
        self.suspicions.start(now, node, timeout, evidence, probes);
    }

    /// Probes suspects again, or declares them dead when they did not refute in time.
    pub(super) fn on_suspicion_timer(&mut self, now: Time) {
        if self.suspicions.deadline().is_none_or(|it| it.at > now) {
            return;
        }
        let (timeout, pause) = (self.timeout(0), self.config.probe_timeout);
        while let Some(due) = self.suspicions.fire(now, timeout, pause) {
            match due {
                Due::Postponed => {}
                Due::ReProbe(node) => self.re_probe(node),
                Due::Expired(node, evidence) => {
                    self.declare(now, node, State::Dead, Some(evidence));
                    self.learn_postponed(now, node);
                }
            }
        }
    }

    /// The suspicion timeout for the present cluster size, the local health score and that of the
    /// accuser: an unhealthy accuser is often wrong (Lifeguard uses the local score only).
    fn timeout(&self, accusers_health: u32) -> SuspicionTimeout {
        let (config, interval) = (&self.config, self.config.probe_interval);
        let log_size = log10_permille(self.table.size());
        let permille = config.suspicion_permille.saturating_mul(log_size) / 1000;
        let base = (interval.saturating_mul(permille) / 1000).max(interval);
        let least = self.health.or_worse(accusers_health).stretch(base);
        let stretched = ((base + least) / 2).saturating_mul(config.suspicion_stretch);
        // Neither the suspect nor the accuser is a confirmer.
        let others = self.table.live().len().saturating_sub(1);
        let confirmations_max = match config.lifeguard.dogpile {
            true => others.min(CONFIRMATIONS_MAX).min(config.indirect_relays),
            false => 0,
        };
        SuspicionTimeout {
            least,
            most: stretched.max(least),
            confirmations_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use core::assert_matches;

    use super::*;

    const TIMEOUT: SuspicionTimeout = SuspicionTimeout {
        least: Duration::from_nanos(1000),
        most: Duration::from_nanos(6000),
        confirmations_max: 3,
    };

    fn due(suspicions: &Suspicions) -> Option<u64> {
        suspicions.deadline().map(|deadline| deadline.at.0)
    }

    fn over(suspicions: &mut Suspicions, now: u64) -> Option<Due> {
        suspicions.fire(Time(now), TIMEOUT, Duration::from_nanos(100))
    }

    #[test]
    fn independent_confirmations_shorten_the_suspicion_timeout_and_count_once() {
        let mut suspicions = Suspicions::default();
        let (suspect, first) = (NodeId(9), Evidence::of(NodeId(1)));
        suspicions.start(Time(0), suspect, TIMEOUT, first, (None, None));
        assert_eq!(due(&suspicions), Some(6000));
        assert!(
            !suspicions.confirm(suspect, NodeId(1)),
            "the accuser is no confirmer"
        );
        assert!(
            !suspicions.confirm(suspect, suspect),
            "a suspect cannot confirm its own suspicion"
        );
        for (confirmer, at) in [(2, 3500), (3, 2040), (4, 1000)] {
            assert!(suspicions.confirm(suspect, NodeId(confirmer)));
            assert!(!suspicions.confirm(suspect, NodeId(confirmer)));
            assert_eq!(due(&suspicions), Some(at));
        }
        assert!(!suspicions.confirm(suspect, NodeId(5)), "bounded");
        assert_eq!(over(&mut suspicions, 999), None);
        let mut evidence = Evidence::of(NodeId(1));
        evidence.confirmations = [2, 3, 4].map(NodeId).to_vec();
        assert_eq!(
            over(&mut suspicions, 9999),
            Some(Due::Expired(suspect, evidence))
        );
        assert_eq!(over(&mut suspicions, 9999), None);
        assert!(!suspicions.confirm(suspect, NodeId(6)));
    }

    /// The rows of Lifeguard's formula, for clusters that have fewer possible confirmers.
    #[test]
    fn small_clusters_need_fewer_confirmations() {
        let with = |confirmations_max, confirmations| {
            let timeout = SuspicionTimeout {
                confirmations_max,
                ..TIMEOUT
            };
            timeout.with(confirmations).as_nanos()
        };
        assert_eq!([0, 1].map(|c| with(0, c)), [1000, 1000]);
        assert_eq!([0, 1, 2].map(|c| with(1, c)), [6000, 1000, 1000]);
        assert_eq!([0, 1, 2].map(|c| with(2, c)), [6000, 2845, 1000]);
        assert_eq!([0, 3, 4].map(|c| with(9, c)), [6000, 1000, 1000]);
    }

    #[test]
    fn confirmer_probes_the_suspect_again_until_the_suspicion_timeout() {
        let mut suspicions = Suspicions::default();
        let (suspect, first) = (NodeId(9), Evidence::of(NodeId(1)));
        suspicions.start(Time(0), suspect, TIMEOUT, first, (Some(Time(2500)), None));
        assert_eq!(over(&mut suspicions, 2500), Some(Due::ReProbe(suspect)));
        assert_eq!(due(&suspicions), Some(2600));
        (2..=4).for_each(|confirmer| assert!(suspicions.confirm(suspect, NodeId(confirmer))));
        assert_eq!(
            due(&suspicions),
            Some(1000),
            "a deadline in the past fires at once"
        );
        assert_matches!(over(&mut suspicions, 2500), Some(Due::Expired(..)));
        assert_eq!(due(&suspicions), None);
    }

    #[test]
    fn suspicion_timeout_grows_when_local_health_drops() {
        let mut suspicions = Suspicions::default();
        let suspect = NodeId(9);
        suspicions.start(
            Time(0),
            suspect,
            TIMEOUT,
            Evidence::of(NodeId(1)),
            (None, None),
        );
        let ill = SuspicionTimeout {
            most: TIMEOUT.most * 2,
            ..TIMEOUT
        };
        let pause = Duration::from_nanos(100);
        assert_eq!(
            suspicions.fire(Time(6000), ill, pause),
            Some(Due::Postponed)
        );
        assert_eq!(due(&suspicions), Some(12_000));
        assert_matches!(
            over(&mut suspicions, 12_000),
            Some(Due::Expired(..)),
            "healthy again"
        );
    }

    #[test]
    fn paused_node_extends_each_suspicion_timeout_once() {
        let mut suspicions = Suspicions::default();
        suspicions.start(
            Time(0),
            NodeId(9),
            TIMEOUT,
            Evidence::of(NodeId(1)),
            (None, None),
        );
        suspicions.postpone(Time(7000), false);
        assert_eq!(over(&mut suspicions, 12_999), None);
        suspicions.postpone(Time(13_000), false);
        assert_matches!(over(&mut suspicions, 13_000), Some(Due::Expired(..)));
    }

    #[test]
    fn suspect_that_answers_is_not_declared_dead() {
        let mut suspicions = Suspicions::default();
        let (suspect, pause) = (NodeId(9), Duration::from_nanos(100));
        let check_until = Some(Time(100));
        let accuser = Evidence::of(NodeId(1));
        suspicions.start(Time(0), suspect, TIMEOUT, accuser, (None, check_until));
        assert!(
            !suspicions.is_silent(Time(99), suspect) && suspicions.is_silent(Time(100), suspect)
        );
        suspicions.on_answer(suspect);
        assert!(!suspicions.is_silent(Time(100), suspect));
        suspicions.on_declared_dead(suspect);
        assert_eq!(
            suspicions.fire(Time(100), TIMEOUT, pause),
            Some(Due::ReProbe(suspect))
        );
        assert_eq!(due(&suspicions), Some(150), "the second probe");
        assert_eq!(over(&mut suspicions, 150), Some(Due::ReProbe(suspect)));
        let ends_at = suspicions.held[&suspect].ends_at();
        assert_eq!(ends_at, Time(6100), "the suspicion begins again");
        suspicions.on_declared_dead(suspect);
        assert_eq!(due(&suspicions), Some(200));
        assert_matches!(over(&mut suspicions, 200), Some(Due::Expired(..)));
    }
}
