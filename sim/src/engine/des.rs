//! Runs a plan as a discrete-event simulation.
//!
//! * I1: a run is a function of its plan.

use std::time::Duration;

use crate::host_state::StateFactory;
use crate::plan::Plan;
use crate::record::Record;
use crate::report::Report;
use crate::simulation::Simulation;
use crate::span::Span;

/// What a run collects in addition to its report.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Keep the lines of a timeline.
    pub timeline: bool,
}

/// Runs a plan.
#[must_use]
pub fn run(plan: &Plan, options: Options) -> Report {
    run_with(plan, StateFactory::default(), options)
}

/// Like [`run`], with a custom replicated state machine on the hosts.
pub(crate) fn run_with(plan: &Plan, begin: StateFactory, options: Options) -> Report {
    let mut simulation = Simulation::new(plan, begin);
    if options.timeline {
        simulation.keep_record();
    }
    simulation.run(|_, _| {});
    simulation.finish()
}

/// Runs a plan and records everything that happens.
#[must_use]
pub fn record(plan: &Plan) -> (Report, Record) {
    let mut simulation = Simulation::new(plan, StateFactory::default());
    simulation.keep_record();
    simulation.run(|_, _| {});
    // The last checks may add a violation, which belongs to the record as well.
    simulation.run_final_checks();
    let record = simulation.take_record().unwrap_or_default();
    (simulation.finish(), record)
}

/// Runs a plan and sums the wall-clock time of its steps, including the cost of reading the clock.
#[must_use]
pub fn time(plan: &Plan) -> (Report, Duration) {
    let mut simulation = Simulation::new(plan, StateFactory::default());
    simulation.stopwatch = Some(Duration::ZERO);
    simulation.run(|_, _| {});
    let stopwatch = simulation.stopwatch.take().unwrap_or_default();
    (simulation.finish(), stopwatch)
}

/// Runs a plan, and passes `check` the time and the nodes' memory use in bytes at each interval.
#[must_use]
pub fn sample_memory(plan: &Plan, every: Span, mut check: impl FnMut(Span, u64)) -> Report {
    let mut simulation = Simulation::new(plan, StateFactory::default());
    let mut next = every;
    simulation.run(|simulation, at| {
        if at >= next.ns() {
            check(next, simulation.held_bytes());
            next = next.plus(every);
        }
    });
    simulation.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn panic_ends_the_run_with_a_violation() {
        let (plan, every) = (Plan::quiet("the test", 1, 3), Span::from_ms(1_000));
        let report = sample_memory(&plan, every, |at, _| panic!("a bug at {} ms", at.ms()));
        let found = report.violation.expect("a violation");
        assert_eq!(
            (found.checker, &*found.what),
            ("no_panic", "a bug at 1000 ms")
        );
    }
}
