//! Validates a parsed plan as a whole: impossible times, contradictions, and configurations that
//! the nodes would reject.

use std::collections::{BTreeMap, BTreeSet};

use super::Limits;
use super::draft::Draft;
use super::problem::Place;
use crate::checkers::Checkers;
use crate::expect::When;
use crate::margins::TRANSACTIONS_MARGIN;
use crate::plan::{Fault, Hostile, NodeCommand, Plan, Who};
use crate::span::Span;

/// Without `end`, a run with a heal lasts at least this long beyond the bound of the checker
/// `progress`, so the cluster can converge.
const AFTER_PROGRESS: Span = Span::from_ms(15_000);
/// Without `end`, a run lasts at least this long after the last time that the text mentions.
const AFTER_LAST_EVENT: Span = Span::from_ms(10_000);
/// The longest run: a simulated day.
const END_MAX: Span = Span::from_ms(24 * 3_600_000);
/// How far all jumps may move one clock: 100 years. A clock overflows after 584 years, and jumps
/// by node id, of `leader` and of `follower` are summed separately.
const JUMPS_MAX: Span = Span::from_ms(36_500 * 24 * 3_600_000);

/// Whether a fault may hit a node. `leader` and `follower` may turn out to be any node.
fn may_hit(fault: &Fault, who: &Who) -> bool {
    (fault.names().iter()).any(|it| it == who || matches!(it, Who::Role(_)))
}

/// When a cluster must have recovered from the faults before the heal, if the plan has one.
#[must_use]
pub fn recovered_by(plan: &Plan) -> Option<Span> {
    let heal = plan.heal?;
    let bound = Span::from_ns(Checkers::of(plan).progress.bound_ns());
    Some(heal.plus(bound).plus(AFTER_PROGRESS))
}

impl Draft {
    /// Sets the default end and runs all checks on the whole plan.
    pub(super) fn check(&mut self) {
        self.resolve_end();
        self.check_times();
        self.check_jumps();
        self.check_restarts();
        self.check_hostile();
        self.check_settings();
        self.drop_early_repairs();
    }

    /// Reports everything in the plan that the engine does not support.
    pub(super) fn check_limits(&mut self, limits: &Limits) {
        let (engine, problems) = (limits.engine, &mut self.problems);
        for ((place, _), scheduled) in self.scheduled_faults.iter().zip(&self.plan.faults) {
            let fault = &scheduled.fault;
            if let Some(why) = (limits.fault)(fault) {
                problems.push(place.problem(format!("{engine} cannot do `{fault}`: {why}")));
            }
        }
        for (place, expectation) in self.expects.iter().zip(&self.plan.expect) {
            if let Some(why) = (limits.claim)(expectation, self.plan.end) {
                let what = format!("{engine} cannot judge `expect {expectation}`: {why}");
                problems.push(place.problem(what));
            }
        }
        for (word, why) in (limits.head)(&self.plan) {
            let place = self.declared.get(word).unwrap_or(&Place::START);
            problems.push(place.problem(format!("{engine} cannot do `{word}`: {why}")));
        }
    }

    fn place_of(&self, word: &str) -> Place {
        self.declared.get(word).copied().unwrap_or(Place::START)
    }

    fn resolve_end(&mut self) {
        if !self.declared.contains_key("end") {
            let healed = recovered_by(&self.plan).unwrap_or(Span::ZERO);
            self.plan.end = healed.max(self.latest.plus(AFTER_LAST_EVENT));
            // A delayed restart moves the end only if it would not happen otherwise.
            for scheduled in &self.plan.faults {
                if let Fault::Crash(_, crash) = scheduled.fault
                    && let Some(restart) = crash.restart.map(|delay| scheduled.at.plus(delay))
                    && restart >= self.plan.end
                {
                    let later = restart.plus(AFTER_LAST_EVENT).min(END_MAX);
                    self.plan.end = self.plan.end.max(later);
                }
            }
            // Transactions stop well before the end. The time after a heal allows for that.
            if self.plan.workload.transactions.is_some() {
                let needed = match self.plan.heal {
                    Some(_) => self.latest.plus(AFTER_LAST_EVENT),
                    None => self.plan.end,
                };
                let later = needed.plus(TRANSACTIONS_MARGIN).min(END_MAX);
                self.plan.end = self.plan.end.max(later);
            }
        }
        let (end, at) = (self.plan.end, self.place_of("end"));
        if end == Span::ZERO || end > END_MAX {
            let what = format!("a run must end between 0s and {END_MAX}, not at {end}");
            self.problems.push(at.conflict(what));
        }
        let default_to_end = |it: &mut crate::expect::Expectation| match &mut it.when {
            When::By(at) | When::Until(at) if at.ns() == u64::MAX => *at = end,
            When::Within(_) | When::By(_) | When::Until(_) => {}
        };
        self.plan.expect.iter_mut().for_each(default_to_end);
    }

    fn check_times(&mut self) {
        let (heal, end) = (self.plan.heal, self.plan.end);
        let (heal_at, problems) = (self.place_of("heal"), &mut self.problems);
        if let Some(heal) = heal.filter(|heal| *heal > end) {
            let what = format!("the heal at {heal} is after the end at {end}");
            problems.push(heal_at.conflict(what));
        }
        for ((place, at), scheduled) in self.scheduled_faults.iter().zip(&self.plan.faults) {
            let at = at.high;
            if at > end {
                problems.push(place.conflict(format!("{at} is after the end at {end}")));
            } else if let Some(heal) =
                heal.filter(|heal| at > *heal && !scheduled.fault.is_benign())
            {
                let what = format!("{at} is after the heal at {heal}; no fault may follow it");
                problems.push(place.conflict(what));
            }
        }
        for (place, expectation) in self.expects.iter().zip(&self.plan.expect) {
            let at = expectation.deadline();
            if at > end {
                problems.push(place.conflict(format!("{at} is after the end at {end}")));
            }
        }
    }

    fn check_jumps(&mut self) {
        let mut sums = BTreeMap::new();
        for ((place, _), scheduled) in self.scheduled_faults.iter().zip(&self.plan.faults) {
            if let Fault::Jump(who, span) = scheduled.fault {
                let sum = sums.entry(who).or_insert(Span::ZERO);
                *sum = sum.plus(span);
                if *sum > JUMPS_MAX {
                    let what = format!("the clock of {who} jumps more than 100 years in total");
                    return self.problems.push(place.conflict(what));
                }
            }
        }
    }

    /// A restart, a resume and a rejoin need an earlier crash, pause and leave of that node.
    /// For a group of nodes, one of them is enough.
    fn check_restarts(&mut self) {
        let mut problems = Vec::new();
        let (mut absent, mut useful) = (Vec::new(), BTreeSet::new());
        let scheduled_faults = || self.scheduled_faults.iter().zip(&self.plan.faults);
        for ((place, at), scheduled) in scheduled_faults() {
            let repair = &scheduled.fault;
            let earlier = scheduled_faults().filter(|((_, it), _)| it.low <= at.high);
            let Some(n) = self.repaired_in_vain(repair, earlier.map(|(_, it)| &it.fault)) else {
                useful.extend(self.with_groups.get(place).map(|it| (it, at.high)));
                continue;
            };
            let what = if let Fault::Restart(..) = repair {
                format!("n{n} never crashed before {}", at.high)
            } else if let Fault::Resume(_) = repair {
                format!("n{n} was never paused before {}", at.high)
            } else if self.is_there_under_all_seeds(n) {
                format!("n{n} is already in the cluster and never left")
            } else {
                // Another fault precedes the first join only under this seed. A plan has no
                // time windows to show that, so it lists the node as absent.
                absent.push(n);
                continue;
            };
            problems.push(((place, at.high), what));
        }
        problems.retain(|(action, _)| !useful.contains(action));
        let problems = problems
            .into_iter()
            .map(|((place, _), what)| place.conflict(what));
        self.problems.extend(problems);
        self.plan.absent.extend(absent);
    }

    /// Drops each repair that this seed has drawn before its fault. It would make the saved plan
    /// invalid.
    fn drop_early_repairs(&mut self) {
        for index in (0..self.plan.faults.len()).rev() {
            let repair = &self.plan.faults[index];
            let earlier = self.plan.faults.iter().filter(|it| it.at <= repair.at);
            let earlier = earlier.map(|it| &it.fault);
            if self.repaired_in_vain(&repair.fault, earlier).is_some() {
                self.plan.faults.remove(index);
                self.scheduled_faults.remove(index);
            }
        }
    }

    /// The node of a restart, resume or rejoin, if none of the `earlier` faults takes it down.
    fn repaired_in_vain<'a>(
        &self,
        repair: &Fault,
        mut earlier: impl Iterator<Item = &'a Fault>,
    ) -> Option<u64> {
        let (Fault::Restart(Some(Who::Node(node)), _)
        | Fault::Resume(Who::Node(node))
        | Fault::Join(Who::Node(node))) = *repair
        else {
            return None;
        };
        let is_first_join = matches!(repair, Fault::Join(_)) && !self.plan.is_there(node);
        let is_needed = earlier.any(|fault| match (fault, repair) {
            (Fault::Crash(..), Fault::Restart(..))
            | (Fault::Pause(_), Fault::Resume(_))
            | (Fault::Ask(_, NodeCommand::Leave), Fault::Join(_)) => {
                may_hit(fault, &Who::Node(node))
            }
            (_, Fault::Join(_)) => fault.admits(node),
            _ => false,
        });
        (!is_first_join && !is_needed).then_some(node)
    }

    /// Whether a fault names the node before its first join, whatever the seed draws.
    fn is_there_under_all_seeds(&self, node: u64) -> bool {
        let who = Who::Node(node);
        // Faults at the same time are ordered by their position in the text.
        let all = || self.scheduled_faults.iter().zip(&self.plan.faults);
        let joins = all().filter(|(_, it)| it.fault == Fault::Join(who));
        let first_join = joins.map(|((place, at), _)| (at.low, place)).min();
        all().any(|((place, at), it)| {
            Some((at.high, place)) < first_join
                && !self.with_drawn_nodes.contains(place)
                && it.fault.needs_process_of(node)
        })
    }

    /// Raft does not tolerate a Byzantine voter, so a hostile node must be and stay a learner.
    /// The checker blames any change of the voters on a hostile peer, so promotion is off.
    fn check_hostile(&mut self) {
        let mut has_hostile_peers = false;
        for ((place, _), scheduled) in self.scheduled_faults.iter().zip(&self.plan.faults) {
            let Fault::Hostile(who, kind) = &scheduled.fault else {
                continue;
            };
            let is_node = *kind != Hostile::Client;
            has_hostile_peers = true;
            if is_node && matches!(who, Who::Node(node) if *node <= self.plan.voters) {
                let what = "a hostile node may not vote: choose a learner, as in `voters 3`";
                self.problems.push(place.conflict(what));
            }
        }
        let key = "voter_management.target";
        if has_hostile_peers && !self.plan.is_set(key) {
            self.plan.set(key, "0", None);
        }
    }

    /// Runs the core's configuration validation, and attributes each error to a line.
    fn check_settings(&mut self) {
        let has_own = |node: &u64| self.plan.settings.iter().any(|it| it.node == Some(*node));
        // The first node without settings of its own stands for all such nodes.
        let plain = (1..=self.plan.nodes).find(|it| !has_own(it));
        for node in (1..=self.plan.nodes).filter(|it| has_own(it) || plain == Some(*it)) {
            let Err(error) = super::settings::config(&self.plan, node, 0) else {
                continue;
            };
            for problem in error.problems {
                let section = problem.key.split('.').next().unwrap_or_default();
                let settings = || self.plan.settings.iter().zip(&self.settings);
                let exact = settings().rfind(|(it, _)| it.key == problem.key);
                let near = settings().rfind(|(it, _)| it.key.starts_with(section));
                let place = match exact.or(near) {
                    Some((_, place)) => *place,
                    None if problem.key == "voters" => self.place_of("voters"),
                    None => self.place_of("preset"),
                };
                let what = format!("{}: {}", problem.key, problem.what);
                self.problems.push(place.problem(what));
            }
        }
    }
}
