//! Shrinking: from a failing plan to a small one that fails the same checker, or the same
//! expectation.
//!
//! First everything after the violation is cut off. Then faults are dropped in chunks and one by
//! one (delta debugging: Zeller, Hildebrandt 2002), and the rest is simplified.
//!
//! A smaller plan may pass only through different timing, although it still contains the cause. So
//! it is retried under new seeds. The failing plan runs under the same seeds, as a control, and the
//! retries end once it has failed three times. A bug that shows under every seed thus costs 3
//! retries, and one that shows under every tenth seed about 30.
//!
//! An expectation names nodes and times, so these stay unchanged. Some expectations, such as `new
//! leader`, can only be met after a fault. For those the shrinker keeps the faults that they follow
//! or whose node they name; otherwise the plan would shrink to one without faults.
//!
//! * I1: the result was run, and failed in the same way.
//! * I2: the result depends only on the plan and the configuration, not on the number of threads.
//!
//! The result is not guaranteed to be the smallest failing plan.

mod simpler;

use std::ops::Range;
use std::time::Instant;

use serde::Serialize;

use crate::checkers::Violation;
use crate::engine::des::{self, Options};
use crate::expect::{Claim, Expectation};
use crate::margins::{CLIENTS_MARGIN, TRANSACTIONS_MARGIN};
use crate::parallel::in_parallel;
use crate::plan::{Fault, NodeCommand, Plan, ScheduledFault, Who};
use crate::report::Report;
use crate::scenario::NAME_MAX;
use crate::span::Span;

/// The retries of smaller plans end when the control has failed this often. By then a plan that
/// fails as readily as the control would have failed in at least seven cases of eight.
const CONTROL_FAILURES: usize = 3;

/// The checker name used for an unmet expectation.
pub const UNMET: &str = "unmet";

/// How to shrink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShrinkConfig {
    /// The most timings under which a smaller plan is tried.
    pub retime: usize,
    /// The number of worker threads.
    pub threads: usize,
    /// No new attempt after this many runs.
    pub runs_max: usize,
}

impl Default for ShrinkConfig {
    fn default() -> ShrinkConfig {
        ShrinkConfig {
            retime: 32,
            threads: 1,
            runs_max: 20_000,
        }
    }
}

/// The result of shrinking.
#[derive(Clone, Debug, Serialize)]
pub struct Shrunk {
    /// The small plan.
    #[serde(skip)]
    pub plan: Plan,
    /// What it violates.
    pub violation: Violation,
    /// Faults of the plan that was given.
    pub faults_before: usize,
    /// Faults of the small one.
    pub faults_after: usize,
    /// Nodes before and after.
    pub nodes: [u64; 2],
    /// The length of the run before and after.
    pub end: [Span; 2],
    /// Runs made.
    pub runs: usize,
    /// The wall clock time it took.
    pub wall_ns: u64,
}

/// Shrinks a plan; nothing if it violates nothing and meets its expectations.
#[must_use]
pub fn shrink(plan: &Plan, config: ShrinkConfig) -> Option<Shrunk> {
    let begun = Instant::now();
    let report = des::run(plan, Options::default());
    let results = plan.expect.iter().zip(&report.expectations);
    let mut unmet = results.filter(|(_, it)| !it.met && report.violation.is_none());
    let unmet = unmet.next();
    let expect: Vec<Expectation> = unmet.iter().map(|(it, _)| (*it).clone()).collect();
    let answer = unmet
        .filter(|(it, _)| matches!(it.claim, Claim::Answered | Claim::Refused(_)))
        .map(|(_, result)| result.found.clone());
    let violation = failure(report)?;
    let mut search = Search {
        config,
        next_seed: plan.seed % 1_000_000 * 1_000_000,
        runs: 1,
        best: Plan {
            fingerprint: None,
            expect,
            ..plan.clone()
        },
        violation,
        needed: None,
        answer,
    };
    if search.violation.checker == UNMET {
        let mut calm = without(&search.best, 0..plan.faults.len(), |_| false);
        search.runs += 1;
        let needs_faults = !des::run(&calm, Options::default()).is_ok();
        search.needed = calm.expect.pop().filter(|_| needs_faults);
    }
    search.trim();
    // The first steps retry little. They make the plan light before the others run it often.
    search.drop_faults(1);
    if search.violation.checker != UNMET {
        search.simplify(&[simpler::fewer_clients], config.retime.div_ceil(8));
        search.try_early_windows();
    }
    search.drop_faults(config.retime);
    let steps: &[simpler::Step] = match (search.violation.checker, &search.needed) {
        (UNMET, Some(_)) => &simpler::ENVIRONMENT,
        (UNMET, None) => &simpler::IN_PLACE,
        _ => &simpler::STEPS,
    };
    loop {
        let before = search.best.faults.len();
        search.simplify(steps, 1);
        search.simplify(steps, config.retime);
        search.drop_faults(config.retime);
        if search.best.faults.len() == before || search.is_exhausted() {
            break;
        }
    }
    search.end_at_violation();
    let checker = search.violation.checker;
    let name = format!("{checker}-{}", plan.name);
    search.best.name = name.chars().take(NAME_MAX).collect();
    Some(Shrunk {
        faults_before: plan.faults.len(),
        faults_after: search.best.faults.len(),
        nodes: [plan.nodes, search.best.nodes],
        end: [plan.end, search.best.end],
        runs: search.runs,
        violation: search.violation,
        plan: search.best,
        wall_ns: u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX),
    })
}

/// The violation of a run, or else its first unmet expectation.
fn failure(report: Report) -> Option<Violation> {
    let unmet = report.unmet().next().map(|unmet| Violation {
        checker: UNMET,
        at_ns: unmet.at_ns,
        what: unmet.to_string(),
    });
    report.violation.or(unmet)
}

/// Whether an expectation follows a fault, or names its node.
fn is_about(expectation: &Expectation, scheduled: &ScheduledFault) -> bool {
    let mut names = scheduled.fault.names();
    if let Fault::Ask(
        _,
        NodeCommand::Transfer(Some(target))
        | NodeCommand::AddVoter(target)
        | NodeCommand::RemoveVoter(target)
        | NodeCommand::RemoveNode(target)
        | NodeCommand::AdmitNode(target),
    ) = scheduled.fault
    {
        names.push(Who::Node(target));
    }
    let is_named = |name: &Who| {
        matches!(expectation.claim, Claim::Belief(_, who, _) | Claim::Process(_, who)
            | Claim::Leader(Some(who)) | Claim::Route(who, ..) | Claim::Route(_, who, _)
            if who == *name)
    };
    scheduled.at == expectation.since || names.iter().any(is_named)
}

/// A search for a smaller plan.
struct Search {
    config: ShrinkConfig,
    /// The seed of the next new timing.
    next_seed: u64,
    runs: usize,
    best: Plan,
    violation: Violation,
    /// The unmet expectation, if it is not met without faults either.
    needed: Option<Expectation>,
    /// The answer that the unmet expectation found. Another answer would be another failure.
    answer: Option<String>,
}

impl Search {
    fn is_exhausted(&self) -> bool {
        self.runs >= self.config.runs_max
    }

    /// Drops everything after the violation.
    fn trim(&mut self) {
        // The workloads must go on until the violation, and they stop this long before the end.
        let margin = match self.best.workload.transactions {
            Some(_) => TRANSACTIONS_MARGIN,
            None => CLIENTS_MARGIN,
        };
        let plan = trimmed(&self.best, &self.violation, margin.plus(Span::from_ms(1)));
        if plan != self.best {
            self.accept_first(&[plan], 1);
        }
    }

    /// Ends the run right after the violation, if it still happens then.
    fn end_at_violation(&mut self) {
        if self.violation.checker == UNMET {
            return;
        }
        let plan = trimmed(&self.best, &self.violation, Span::from_ms(1));
        self.accept_first(&[plan], 1);
    }

    /// Tries one, two or three neighbouring faults alone, near the start. Most bugs need no more,
    /// and such short runs cost next to nothing.
    fn try_early_windows(&mut self) {
        // These failures appear only late in a run, which a short run does not reach.
        let is_late = matches!(self.violation.checker, "progress" | "membership_converges");
        if is_late || self.is_exhausted() {
            return;
        }
        let candidates = simpler::early_windows(&self.best);
        if self.accept_first(&candidates, self.config.retime.div_ceil(4)) {
            self.trim();
        }
    }

    /// Delta debugging over the faults: halves, quarters, and so on down to single ones.
    fn drop_faults(&mut self, timings: usize) {
        let mut size = self.best.faults.len().div_ceil(2);
        while size > 0 && !self.is_exhausted() {
            let stays =
                |it: &ScheduledFault| self.needed.as_ref().is_some_and(|of| is_about(of, it));
            let faults = self.best.faults.len();
            let chunks = (0..faults)
                .step_by(size)
                .map(|from| without(&self.best, from..(from + size).min(faults), stays));
            let chunks = chunks.filter(|plan| plan.faults.len() < faults);
            let chunks: Vec<Plan> = chunks.collect();
            if self.accept_first(&chunks, timings) {
                self.trim();
                size = size.min(self.best.faults.len());
            } else {
                size /= 2;
            }
        }
    }

    /// Takes every simplification that keeps the violation, until none does.
    fn simplify(&mut self, steps: &[simpler::Step], timings: usize) {
        for step in steps {
            while !self.is_exhausted() && self.accept_first(&step(&self.best), timings) {
                self.trim();
            }
        }
    }

    /// Adopts the first of the plans that fails. Tries the current seed on all of them, then each
    /// new seed, up to `timings` seeds in all.
    fn accept_first(&mut self, plans: &[Plan], timings: usize) -> bool {
        if plans.is_empty() {
            return false;
        }
        let new_seeds = self.next_seed..self.next_seed + timings.saturating_sub(1) as u64;
        self.next_seed = new_seeds.end;
        let candidates = || plans.iter().map(|plan| (false, plan));
        let retries = new_seeds.flat_map(|seed| {
            let plans = candidates().chain([(true, &self.best)]);
            plans.map(move |it| (it, seed))
        });
        let attempts = candidates().map(|it| (it, self.best.seed)).chain(retries);
        let run = |((is_control, plan), seed): ((bool, &Plan), u64)| {
            let mut plan = plan.clone();
            plan.seed = seed;
            Some((is_control, self.same_failure(&plan)?, plan))
        };
        let threads = self.config.threads.min(plans.len().saturating_mul(timings));
        let (mut runs, mut control_failures, mut found) = (0, 0, None);
        in_parallel(threads, attempts, run, |failed| {
            runs += 1;
            match failed {
                Some((true, ..)) => control_failures += 1,
                Some((false, violation, plan)) => found = Some((plan, violation)),
                None => {}
            }
            found.is_none() && control_failures < CONTROL_FAILURES
        });
        self.runs += runs;
        let Some(found) = found else {
            return false;
        };
        (self.best, self.violation) = found;
        true
    }

    /// Runs a plan, and returns its failure if that is the one to keep.
    fn same_failure(&self, plan: &Plan) -> Option<Violation> {
        let report = des::run(plan, Options::default());
        let is_found = |answer: &String| report.unmet().any(|it| it.found == *answer);
        let is_same_answer = self.answer.as_ref().is_none_or(is_found);
        let violation = failure(report).filter(|_| is_same_answer)?;
        // The result is saved as text, in which a restart without its crash is an error.
        let parses = |plan: &Plan| Plan::from_text("", &plan.to_text()).is_ok();
        let is_same = violation.checker == self.violation.checker;
        (is_same && (parses(plan) || !parses(&self.best))).then_some(violation)
    }
}

/// The plan without a chunk of its faults, except those that stay. A node that loses its join runs
/// from the start: if it never ran, the plan could fail for that reason alone.
fn without(plan: &Plan, chunk: Range<usize>, stays: impl Fn(&ScheduledFault) -> bool) -> Plan {
    let mut smaller = plan.clone();
    let dropped = smaller.faults.extract_if(chunk, |it| !stays(it));
    dropped.for_each(drop);
    let loses_join = |node| plan.has_join(node) && !smaller.has_join(node);
    let absent = plan.absent.iter().copied().filter(|it| !loses_join(*it));
    smaller.absent = absent.collect();
    smaller
}

/// The plan without the faults after its violation, ending `tail` after it or its last deadline.
fn trimmed(plan: &Plan, violation: &Violation, tail: Span) -> Plan {
    let last = Span::from_ms(violation.at_ns / 1_000_000);
    let mut short = plan.clone();
    short.faults.retain(|scheduled| scheduled.at <= last);
    // A node that joins after the violation must not run from the start instead.
    for node in 1..=plan.nodes {
        if short.is_there(node) && !plan.is_there(node) {
            short.absent.insert(node);
        }
    }
    let deadlines = plan.expect.iter().map(Expectation::deadline);
    short.end_at_the_latest(deadlines.fold(last, Span::max).plus(tail));
    short
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::RaftRole;
    use crate::scenario::Scenario;

    const CONFIG: ShrinkConfig = ShrinkConfig {
        retime: 4,
        threads: 2,
        runs_max: 400,
    };

    #[test]
    fn a_plan_that_violates_nothing_is_not_shrunk() {
        let mut plan = Plan::quiet("q", 1, 3);
        plan.end = Span::from_ms(21_000);
        assert!(shrink(&plan, CONFIG).is_none());
    }

    fn shrunk(events: &str) -> (Shrunk, String) {
        let text = format!("nodes 3\n{events}\nend at 12s");
        let plan = Scenario::parse("test", &text).unwrap().plan(1).unwrap();
        let shrunk = shrink(&plan, CONFIG).unwrap();
        assert_eq!(shrunk.violation.checker, UNMET);
        let text = shrunk.plan.to_text();
        let again = Scenario::parse("shrunk", &text)
            .unwrap()
            .plan(shrunk.plan.seed)
            .unwrap();
        assert_eq!(des::run(&again, Options::default()).unmet().count(), 1);
        (shrunk, text)
    }

    #[test]
    fn unmet_expectation_shrinks_to_the_fault_that_causes_it() {
        let (shrunk, text) = shrunk(
            "at 2s reset n1 <-> n2\nat 3s pause all for 2s\nat 6s crash follower\n\
             expect acknowledged lost 0\nexpect gap <= 1s",
        );
        assert!(shrunk.faults_after <= 2 && text.contains("pause"), "{text}");
        assert!(!text.contains("crash") && !text.contains("lost"), "{text}");
    }

    #[test]
    fn expectation_that_needs_a_fault_keeps_the_one_it_follows() {
        let (shrunk, text) = shrunk(
            "at 2s reset n1 <-> n2\nat 4s crash leader silently\nexpect new leader within 20ms",
        );
        assert!(
            shrunk.faults_after == 1 && text.contains("crash leader"),
            "{text}"
        );
    }

    #[test]
    fn expectation_is_about_the_ends_of_its_route_and_the_target_of_a_command() {
        for (fault, claim, is) in [
            ("isolate n5", "route n1 n5 relayed", true),
            ("isolate n2", "route n1 n5 relayed", false),
            ("ask n1 remove-node n4", "gone n4", true),
            ("transfer leadership to n3", "leader n3", true),
        ] {
            let text = format!("at 3s {fault}\nexpect {claim} since 4s");
            let plan = Plan::from_text("t", &text).unwrap();
            assert_eq!(is_about(&plan.expect[0], &plan.faults[0]), is, "{text}");
        }
    }

    #[test]
    fn refused_command_keeps_the_cause_of_its_refusal() {
        let (_, text) = shrunk(&format!(
            "scenario {}\nat 2s crash n2\nat 3s transfer leadership to n2\n\
             expect answered within 2s",
            "x".repeat(NAME_MAX)
        ));
        assert!(text.contains("crash n2"), "{text}");
    }

    #[test]
    fn absent_is_dropped_only_with_the_join_of_its_node() {
        let plan = Plan::from_text("t", "absent n3 n4 n5\nat 1s join n3 n4").unwrap();
        assert_eq!(without(&plan, 0..1, |_| false).absent, [4, 5].into());
    }

    #[test]
    fn faults_after_the_violation_are_trimmed() {
        let mut plan = Plan::quiet("q", 1, 3);
        let who = Who::Role(RaftRole::Leader);
        plan.schedule_for(4_000, Fault::Pause(who), 100);
        plan.schedule(6_000, Fault::heal_all());
        plan.schedule(7_000, Fault::Join(Who::Node(3)));
        let violation = Violation {
            checker: "progress",
            at_ns: 5_000_900_000,
            what: String::new(),
        };
        let small = trimmed(&plan, &violation, Span::from_ms(1));
        let end = Span::from_ms(5_001);
        assert_eq!(
            (small.faults.len(), small.heal, small.end),
            (1, Some(end), end)
        );
        assert_eq!(small.faults[0], plan.faults[0]);
        assert_eq!(small.absent, [3].into());
    }

    #[test]
    fn retries_end_early_if_the_plan_fails_under_every_seed() {
        let text = "nodes 3\nat 2s crash n1 n2\nexpect gap <= 1s\nend at 9s";
        let plan = Plan::from_text("t", text).unwrap();
        let runs = |retime, threads| {
            let config = ShrinkConfig {
                retime,
                threads,
                ..CONFIG
            };
            shrink(&plan, config).unwrap().runs
        };
        assert!(runs(200, 1) < 100);
        assert_eq!(runs(200, 1), runs(200, 3));
    }

    #[test]
    fn restart_is_not_kept_without_its_crash() {
        let (_, text) = shrunk("at 1s crash n1\nat 4s restart n1\nexpect new leader within 1ms");
        assert!(
            text.contains("crash") || !text.contains("restart"),
            "{text}"
        );
    }
}
