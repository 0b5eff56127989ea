//! Measures how small the failing plans of the mutants shrink, and how fast.

use std::time::{Duration, Instant};

use super::{Goal, Outcome, ratio};
use crate::mutants;
use crate::shrink::{self, ShrinkConfig};
use crate::swarm;

/// The goal for the number of faults in a shrunk plan.
const FAULTS_MAX: usize = 3;
/// The goal for the time that shrinking takes.
const SHRINK_TIME_MAX: Duration = Duration::from_secs(10);
/// How long the search for a seed that catches a mutant may take.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);

/// Shrinks the first plan that catches each mutant; shrinks nothing in a build without mutants.
#[must_use]
pub fn shrinking(threads: usize, progress: impl Fn(&str)) -> Outcome {
    let mut outcome = Outcome::new("failing plans of mutants", &[]);
    let (mut plans, mut small, mut longest) = (0, 0, Duration::ZERO);
    for (name, about) in mutants::all() {
        let result = mutants::search((name, about), threads, SEARCH_TIME_MAX);
        let Some(seed) = result.seed else {
            outcome.problems.push(format!("{name} survived"));
            continue;
        };
        let mut plan = swarm::expand(seed);
        plan.mutant = Some(name.to_string());
        let config = ShrinkConfig {
            threads,
            ..ShrinkConfig::default()
        };
        let begun = Instant::now();
        let Some(shrunk) = shrink::shrink(&plan, config) else {
            let problem = format!("{name}: seed {seed} no longer fails");
            outcome.problems.push(problem);
            continue;
        };
        let took = begun.elapsed();
        plans += 1;
        small += u64::from(shrunk.faults_after <= FAULTS_MAX && took <= SHRINK_TIME_MAX);
        longest = longest.max(took);
        progress(&format!(
            "{name:<30} seed {seed:>4}: {:>3} -> {} faults, {:>5} runs, {:.1} s",
            shrunk.faults_before,
            shrunk.faults_after,
            shrunk.runs,
            took.as_secs_f64(),
        ));
    }
    let (name, share) = ("3 faults or fewer within 10 s", ratio(small * 100, plans));
    outcome.add_with_goal(name, share, "%", Goal::AtLeast(90.0));
    outcome.add("plans", ratio(plans, 1), "");
    outcome.add("longest", longest.as_secs_f64(), "s");
    outcome
}
