//! Evaluates the expectations of a plan.
//!
//! * I1: evaluation changes nothing: it runs between two events and schedules none. A plan has the
//!   same trace with and without expectations.
//! * I2: a claim is evaluated at its deadline; `Within` and `Until` also every [`STEP_NS`] before.

use std::collections::BTreeSet;

use quorate_core::id::{LogIndex, NodeId, Peer, Term};
use quorate_core::membership::{Member, State};

use super::host::{Condition, Host};
use super::{NEVER, Simulation};
use crate::checkers::elected_by_majority::is_quorum;
use crate::expect::{self, Claim, Count, Expectation, Observers, Process, RouteKind, When};
use crate::plan::{Fault, RaftRole, Who};
use crate::report::ExpectationResult;
use crate::span::Span;

const NO_SUCH_NODE: &str = "no node has that Raft role";
/// The interval between two evaluations of a claim.
const STEP_NS: u64 = 10_000_000;

/// An expectation and the state of its evaluation.
#[derive(Clone, Debug)]
pub(super) struct Tracker {
    expectation: Expectation,
    /// Its start time has been reached.
    begun: bool,
    /// The leader just before its start time.
    leader: Option<NodeId>,
    /// The host that the claim is about, resolved just before its start time.
    subject: Option<usize>,
    verdict: Option<ExpectationResult>,
}

impl Tracker {
    pub(super) fn new(expectation: &Expectation) -> Tracker {
        Tracker {
            expectation: expectation.clone(),
            begun: false,
            leader: None,
            subject: None,
            verdict: None,
        }
    }
}

/// The past events that expectations can refer to.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// Each suspicion and death: time, observer, subject, new state.
    pub(super) beliefs: Vec<(u64, NodeId, NodeId, State)>,
    /// Each election won: time and leader.
    pub(super) elections: Vec<(u64, NodeId)>,
    /// The rolling restarts that have finished, by the entry that began each.
    pub(super) finished_restarts: BTreeSet<LogIndex>,
    /// Each command for a leader or a follower when there was none: time and receiver.
    pub(super) unissued: Vec<(u64, Who)>,
}

/// `Ok` if a claim holds. Both variants describe what was found.
type Evaluation = Result<String, String>;

impl Simulation {
    /// Runs all evaluations that are due up to `until`, before the events at that time.
    #[inline]
    pub(super) fn evaluate_until(&mut self, until: u64) {
        while self.next_evaluation <= until {
            self.evaluate(self.next_evaluation);
        }
    }

    /// The verdicts. An expectation that is undecided because the run ended early is not met.
    pub(super) fn verdicts(&mut self) -> Vec<ExpectationResult> {
        let trackers = std::mem::take(&mut self.trackers);
        let judged = |tracker: Tracker| {
            let expected = tracker.expectation.to_string();
            tracker.verdict.unwrap_or_else(|| ExpectationResult {
                expected,
                found: "the run ended too early".to_string(),
                met: false,
                at_ns: self.now,
            })
        };
        trackers.into_iter().map(judged).collect()
    }

    fn evaluate(&mut self, now: u64) {
        let mut trackers = std::mem::take(&mut self.trackers);
        let mut next = NEVER;
        for tracker in &mut trackers {
            let since = tracker.expectation.since.ns();
            if !tracker.begun && since <= now {
                tracker.begun = true;
                // A leader that is paused or cut off has no majority, but has not stepped down.
                let any = self.leader().map(|it| self.hosts[it].id);
                tracker.leader = self.quorum_leader().map(|(leader, _)| leader).or(any);
                tracker.subject = self.subject_of(&tracker.expectation.claim);
            }
            if tracker.verdict.is_none() {
                tracker.verdict = self.decide(tracker, now);
            }
            if tracker.verdict.is_none() {
                next = next.min(next_evaluation_of(tracker, now));
            }
        }
        self.trackers = trackers;
        self.next_evaluation = next;
    }

    fn decide(&self, tracker: &Tracker, now: u64) -> Option<ExpectationResult> {
        let expectation = &tracker.expectation;
        let (since, deadline) = (expectation.since.ns(), expectation.deadline().ns());
        let is_last = now >= deadline;
        if !tracker.begun || now <= since && !is_last {
            return None;
        }
        let found = match expectation.when {
            _ if is_last => self.check_claim(tracker, now),
            When::By(_) => return None,
            // Before the deadline, only a success decides `Within`, and only a failure `Until`.
            When::Within(_) => Ok(self.check_claim(tracker, now).ok()?),
            When::Until(_) => Err(self.check_claim(tracker, now).err()?),
        };
        let met = found.is_ok();
        Some(ExpectationResult {
            expected: expectation.to_string(),
            found: found.unwrap_or_else(|found| found),
            met,
            at_ns: now,
        })
    }

    /// Evaluates a claim against the current state.
    fn check_claim(&self, tracker: &Tracker, now: u64) -> Evaluation {
        let since = tracker.expectation.since.ns();
        match &tracker.expectation.claim {
            Claim::Count(what, compare, number) => {
                let found = self.count(*what);
                evaluation(compare.holds(found, *number), found.to_string())
            }
            Claim::Gap(compare, span) => {
                // The wait for the first write counts only if it is still open at the deadline.
                let is_excused =
                    self.awaits_first_write() && now < tracker.expectation.deadline().ns();
                let (gap, from) = if is_excused {
                    (0, 0)
                } else {
                    self.longest_gap()
                };
                let found = format!("{}, from {} on", format_ms(gap), format_ms(from));
                evaluation(compare.holds(Span::from_ns(gap), *span), found)
            }
            Claim::Leader(None) => self.check_leader(|it| it.is_some()),
            Claim::Leader(Some(who)) => {
                self.check_leader(|it| it.is_some() && it == self.id_of(tracker, *who))
            }
            Claim::NoLeader => self.check_leader(|it| it.is_none()),
            Claim::NewLeader => self.check_leader(|it| it.is_some() && it != tracker.leader),
            Claim::SameLeader => {
                let Some(leader) = tracker.leader else {
                    return Err("there was no leader before".to_string());
                };
                let elections = self.history.elections.iter();
                let mut others = elections.filter(|(at, who)| *at >= since && *who != leader);
                if let Some((at, other)) = others.next() {
                    return Err(format!("{other} became leader at {}", format_ms(*at)));
                }
                let is_last = now >= tracker.expectation.deadline().ns();
                self.check_leader(|it| it == Some(leader) || !is_last)
            }
            Claim::Belief(belief, _, by) => self.check_belief(tracker, *belief, *by),
            Claim::Never(belief, of) => {
                let of = of.map(|who| self.id_of(tracker, who).ok_or(NO_SUCH_NODE));
                let of = of.transpose()?;
                let all = self.history.beliefs.iter();
                let mut seen = all.filter(|(at, _, it, what)| {
                    *at >= since && what == belief && of.is_none_or(|of| of == *it)
                });
                match seen.next() {
                    None => Ok("never".to_string()),
                    Some((at, by, it, _)) => {
                        let (state, at) = (expect::belief(*belief), format_ms(*at));
                        Err(format!("{by} marked {it} as {state} at {at}"))
                    }
                }
            }
            Claim::Converged => self.check_converged(),
            Claim::Route(from, to, kind) => self.check_route(*from, *to, *kind),
            Claim::Answered => self.check_answers(since, None),
            Claim::Refused(why) => self.check_answers(since, Some(why)),
            Claim::Process(state, who) => {
                let host = Host::index_of(self.id_of(tracker, *who).ok_or(NO_SUCH_NODE)?);
                let host = &self.hosts[host];
                // The initial nodes start a few milliseconds apart.
                let is_starting = host.boot == 0 && host.condition == Condition::Ready;
                let runs = host.process.is_some() || is_starting;
                let is = match host.condition {
                    _ if runs => Process::Running,
                    Condition::Halted => Process::Halted,
                    Condition::Corrupt => Process::Corrupt,
                    Condition::Gone => Process::Gone,
                    Condition::Ready | Condition::Absent => Process::Down,
                };
                let holds = is == *state || *state == Process::Down && !runs;
                evaluation(holds, is.name().to_string())
            }
        }
    }

    /// Checks a claim about the leader that a majority follows.
    fn check_leader(&self, holds: impl Fn(Option<NodeId>) -> bool) -> Evaluation {
        let leading = self.quorum_leader();
        let found = match leading {
            Some((leader, term)) => format!("{leader} leads term {term}"),
            None => "no leader has a majority".to_string(),
        };
        evaluation(holds(leading.map(|(leader, _)| leader)), found)
    }

    /// Checks the results of all commands that the plan issued at `asked_at`.
    fn check_answers(&self, asked_at: u64, wanted: Option<&Option<String>>) -> Evaluation {
        if let Some((_, who)) = self.history.unissued.iter().find(|(at, _)| *at == asked_at) {
            return Err(format!("the command was not issued: there was no {who}"));
        }
        let results = self.answers.iter().filter(|it| it.asked_at == asked_at);
        let results: Vec<_> = results.map(|it| &it.answer).collect();
        let asked = self.plan.faults.iter().filter(|scheduled| {
            scheduled.at.ns() == asked_at && matches!(scheduled.fault, Fault::Ask(..))
        });
        if asked.count() > results.len() {
            return Err("not answered yet".to_string());
        }
        if results.is_empty() {
            return Err("no command was issued".to_string());
        }
        let holds = results.iter().all(|answer| match (answer, wanted) {
            (Ok(()), None) | (Err(_), Some(None)) => true,
            (Err(why), Some(Some(words))) => why.to_lowercase().contains(&words.to_lowercase()),
            (Ok(()), Some(_)) | (Err(_), None) => false,
        });
        let words = results.iter().map(|answer| match answer {
            Ok(()) => "done".to_string(),
            Err(why) => format!("refused: {why}"),
        });
        evaluation(holds, Vec::from_iter(words).join(", "))
    }

    fn count(&self, what: Count) -> u64 {
        let seen = |belief: State| {
            let all = self.history.beliefs.iter();
            all.filter(|(.., it)| *it == belief).count() as u64
        };
        match what {
            Count::Terms => self.totals.terms,
            Count::Leaders => self.checkers.one_leader_per_term.terms(),
            Count::Acknowledged => self.checkers.acknowledged_survive.count(),
            Count::Lost => self.lost(),
            Count::Stale => self.totals.stale_refused,
            Count::Suspicions => seen(State::Suspect),
            Count::Deaths => seen(State::Dead),
            Count::SessionsLost => self.services.sessions_lost,
            Count::SessionsSaved => self.services.sessions_saved,
            Count::TransactionsCommitted => self.services.transactions_committed,
            Count::RollingRestarts => self.history.finished_restarts.len() as u64,
        }
    }

    /// The leader that a majority of the voters follows, and its term.
    fn quorum_leader(&self) -> Option<(NodeId, Term)> {
        let running = |index: usize| self.hosts.get(index)?.running();
        (0..self.hosts.len()).find_map(|index| {
            let leader = running(index)?;
            let (id, term) = (Host::id_of(index), leader.led_term()?);
            let follows = |node| {
                let other = Host::index_of(node);
                running(other).is_some_and(|it| it.follows(id, term))
                    && self.network.connects(index, other)
            };
            is_quorum(&leader.voters, follows).then_some((id, term))
        })
    }

    fn check_belief(&self, tracker: &Tracker, belief: State, by: Observers) -> Evaluation {
        let of = tracker.subject.ok_or(NO_SUCH_NODE)?;
        let id = self.hosts[of].id;
        let present = self.hosts[of].view().map(|it| it.me());
        if belief == State::Alive && present.is_none() {
            return Err(format!("{id} does not run"));
        }
        let only = match by {
            Observers::Everywhere | Observers::Somewhere => None,
            Observers::On(who) => Some(self.resolve(who).ok_or(NO_SUCH_NODE)?),
        };
        let (mut agree, mut differ) = (0, Vec::new());
        for (index, host) in self.hosts.iter().enumerate() {
            let observes = host.is_active() && index != of && only.is_none_or(|it| it == index);
            let Some(view) = host.view().filter(|_| observes) else {
                continue;
            };
            match view.membership().member(id) {
                Some(held) if matches_belief(&held, belief, present) => agree += 1,
                Some(held) => differ.push(format!("{} on {}", expect::belief(held.state), host.id)),
                None => differ.push(format!("unknown on {}", host.id)),
            }
        }
        if agree > 0 && (differ.is_empty() || matches!(by, Observers::Somewhere)) {
            Ok(format!("on {agree} nodes"))
        } else if differ.is_empty() {
            Err("no observer runs".to_string())
        } else {
            Err(format!("{id} is {}", differ.join(", ")))
        }
    }

    fn check_converged(&self) -> Evaluation {
        let truth: BTreeSet<Peer> = self.views().map(|view| view.me()).collect();
        if truth.is_empty() {
            return Err("no node runs".into());
        }
        for view in self.views() {
            let members = view.membership().members();
            let alive = members.filter(|member| member.state == State::Alive);
            let alive: BTreeSet<Peer> = alive.map(|member| member.peer()).collect();
            if let Some(differs) = alive.symmetric_difference(&truth).next() {
                let holds = match alive.contains(differs) {
                    true => "sees",
                    false => "does not see",
                };
                return Err(format!("{} {holds} {differs} as alive", view.me()));
            }
        }
        Ok(format!("{} nodes", truth.len()))
    }

    fn check_route(&self, from: Who, to: Who, wanted: RouteKind) -> Evaluation {
        let id = |who| self.resolve(who).map(|host| self.hosts[host].id);
        let (from, to) = self.resolve(from).zip(id(to)).ok_or(NO_SUCH_NODE)?;
        let Some(view) = self.hosts[from].view() else {
            return Err(format!("{} does not run", self.hosts[from].id));
        };
        let mut links = view.health().links();
        let relay = links.find(|it| it.node == to).and_then(|it| it.relay);
        let holds = match wanted {
            RouteKind::Direct => relay.is_none() && view.link(to).is_some(),
            RouteKind::Relayed => relay.is_some(),
            RouteKind::Through(who) => relay.is_some() && relay == id(who),
        };
        let found = match (relay, view.link(to)) {
            (Some(relay), _) => format!("through {relay}"),
            (None, Some(_)) => "direct".to_string(),
            (None, None) => "no connection".to_string(),
        };
        evaluation(holds, found)
    }

    /// The node a claim is about.
    fn subject_of(&self, claim: &Claim) -> Option<usize> {
        let (Claim::Belief(_, who, _)
        | Claim::Process(_, who)
        | Claim::Leader(Some(who))
        | Claim::Never(_, Some(who))) = *claim
        else {
            return None;
        };
        // Prefer the leader that a majority follows to one that is cut off.
        match (who, self.quorum_leader()) {
            (Who::Role(RaftRole::Leader), Some((leader, _))) => self.index_of(leader),
            (who, _) => self.resolve(who),
        }
    }

    fn id_of(&self, tracker: &Tracker, who: Who) -> Option<NodeId> {
        let host = tracker.subject.or_else(|| self.resolve(who))?;
        Some(self.hosts[host].id)
    }
}

/// When an undecided expectation is evaluated next.
fn next_evaluation_of(tracker: &Tracker, now: u64) -> u64 {
    let deadline = tracker.expectation.deadline().ns();
    if !tracker.begun {
        return tracker.expectation.since.ns();
    }
    match tracker.expectation.when {
        When::By(_) => deadline,
        When::Within(_) | When::Until(_) => (now + STEP_NS).min(deadline),
    }
}

fn evaluation(holds: bool, found: String) -> Evaluation {
    if holds { Ok(found) } else { Err(found) }
}

/// Formats a time, truncated to milliseconds.
fn format_ms(ns: u64) -> String {
    Span::from_ms(ns / 1_000_000).to_string()
}

/// Whether a member has this state. `Alive` counts only for its current boot.
fn matches_belief(held: &Member, belief: State, present: Option<Peer>) -> bool {
    held.state == belief && (belief != State::Alive || Some(held.peer()) == present)
}
