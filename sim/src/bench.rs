//! Benchmarks of the simulator itself, as rows of figures with their goals.
//!
//! All checkers run, as in every run; `simulation::periodic_checks` bounds their cost in a large
//! cluster. Wall-clock figures depend on the load of the machine; figures by processor time depend
//! on it less.

mod day;
mod shrinking;

use std::time::{Duration, Instant};

use serde::Serialize;

pub use self::day::day;
pub use self::shrinking::shrinking;
use crate::engine::des::{self, Options};
use crate::meter::{Meter, Usage};
use crate::parallel::in_parallel;
use crate::plan::Plan;
use crate::report::Report;
use crate::span::Span;
use crate::steps::{Kind, Steps};
use crate::swarm;

/// The target for a figure.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Goal {
    /// A lower bound.
    AtLeast(f64),
    /// An upper bound.
    AtMost(f64),
}

/// One figure.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    /// The name of the benchmark case.
    pub case: &'static str,
    /// The name of the measured quantity.
    pub figure: String,
    /// The measured value.
    pub value: f64,
    /// The unit of the value.
    pub unit: &'static str,
    /// The goal for the value, if there is one.
    pub goal: Option<Goal>,
}

impl Row {
    fn new(case: &'static str, figure: &str, value: f64, unit: &'static str) -> Row {
        Row {
            case,
            figure: figure.to_string(),
            value,
            unit,
            goal: None,
        }
    }

    fn with_goal(mut self, goal: Goal) -> Row {
        self.goal = Some(goal);
        self
    }

    /// Whether the goal is reached; true without one.
    #[must_use]
    pub fn is_met(&self) -> bool {
        match self.goal {
            Some(Goal::AtLeast(least)) => self.value >= least,
            Some(Goal::AtMost(most)) => self.value <= most,
            None => true,
        }
    }
}

/// The result of a benchmark case.
#[derive(Clone, Debug)]
pub struct Outcome {
    case: &'static str,
    /// The figures.
    pub rows: Vec<Row>,
    /// Failures during the runs, which make the figures meaningless.
    pub problems: Vec<String>,
}

impl Outcome {
    /// Begins the outcome of a case with the violations of its runs.
    fn new(case: &'static str, reports: &[Report]) -> Outcome {
        let violated = reports.iter().filter_map(|report| {
            let violation = report.violation.as_ref()?;
            Some(format!("{}: {violation}", report.name))
        });
        Outcome {
            case,
            rows: Vec::new(),
            problems: violated.collect(),
        }
    }

    fn add(&mut self, figure: &str, value: f64, unit: &'static str) {
        self.rows.push(Row::new(self.case, figure, value, unit));
    }

    fn add_with_goal(&mut self, figure: &str, value: f64, unit: &'static str, goal: Goal) {
        let row = Row::new(self.case, figure, value, unit);
        self.rows.push(row.with_goal(goal));
    }

    fn add_usage(&mut self, used: &Usage) {
        if let Some(cpu) = used.cpu {
            self.add("processor time", cpu.as_secs_f64(), "s");
        }
        if let Some(peak) = used.peak_bytes {
            self.add("peak memory", ratio(peak, 1 << 20), "MiB");
        }
    }
}

/// The first `count` swarm plans with five nodes, at least one fault and no senders. Senders would
/// only measure how fast bytes are copied.
fn chaos_plans(count: usize) -> Vec<Plan> {
    let drawn = (0..).map(swarm::expand);
    let chosen = drawn.filter(|plan| {
        plan.nodes == 5 && !plan.faults.is_empty() && plan.workload.senders.is_none()
    });
    chosen.take(count).collect()
}

/// Five nodes under chaos, on this many threads.
#[must_use]
pub fn chaos(threads: usize, count: usize) -> Outcome {
    let plans = chaos_plans(count);
    let mut reports = Vec::new();
    let run = |plan| des::run(plan, Options::default());
    let meter = Meter::start();
    in_parallel(threads, plans.iter(), run, |report| {
        reports.push(report);
        true
    });
    let used = meter.stop();
    let mut outcome = Outcome::new("five nodes under chaos", &reports);
    let (mut simulated, mut steps) = (Duration::ZERO, Steps::default());
    for report in &reports {
        simulated += Duration::from_nanos(report.totals.simulated_ns);
        steps.add(&report.totals.steps);
    }
    let hours = simulated.as_secs_f64() / 3_600.0;
    let per_minute = |time: Duration| hours * 60.0 / time.as_secs_f64();
    let name = "simulated hours per minute";
    outcome.add_with_goal(name, per_minute(used.wall), "h/min", Goal::AtLeast(50.0));
    if let Some(cpu) = used.cpu {
        let name = "simulated hours per processor minute";
        outcome.add(name, per_minute(cpu), "h/min");
    }
    for kind in Kind::ALL {
        let share = ratio(steps.of(*kind) * 100, steps.all());
        outcome.add(&format!("steps: {}", kind.name()), share, "%");
    }
    outcome.add_usage(&used);
    outcome
}

/// Measures the cost of one step of a node, on one thread.
#[must_use]
pub fn step_cost(count: usize) -> Outcome {
    let (reports, times): (Vec<_>, Vec<_>) = chaos_plans(count).iter().map(des::time).unzip();
    let total: Duration = times.iter().sum();
    let steps: u64 = reports.iter().map(|report| report.totals.events).sum();
    let cost = total.as_secs_f64() * 1e9 / ratio(steps.max(1), 1) - clock_cost_ns();
    let mut outcome = Outcome::new("one step of a node", &reports);
    outcome.add_with_goal("mean", cost.max(0.0), "ns", Goal::AtMost(1_400.0));
    outcome
}

/// A hundred nodes for a simulated hour, with one client.
#[must_use]
pub fn hundred() -> Outcome {
    let mut plan = Plan::quiet("hundred-nodes", 1, 100);
    plan.end = Span::from_ms(3_600_000);
    large("100 nodes, one simulated hour", plan, 30.0)
}

/// A thousand nodes that all join within a second, and the minute in which they do.
#[must_use]
pub fn thousand() -> Outcome {
    let mut plan = Plan::quiet("thousand-nodes", 1, 1_000);
    plan.end = Span::from_ms(60_000);
    large("1000 nodes, 60 simulated seconds", plan, 10.0)
}

fn large(case: &'static str, mut plan: Plan, seconds_max: f64) -> Outcome {
    // All processes start within the first second; after that the member lists must converge.
    plan.heal = Some(Span::from_ms(1_000));
    plan.workload.clients = 1;
    plan.workload.zombies = 0;
    plan.workload.messages = None;
    plan.workload.interval = Span::from_ms(1_000);
    // As the manual advises for this many nodes.
    plan.set("transport.keepalive_interval_max", "30s", None);
    let meter = Meter::start();
    let report = des::run(&plan, Options::default());
    let used = meter.stop();
    let mut outcome = Outcome::new(case, &[report]);
    let wall = used.wall.as_secs_f64();
    outcome.add_with_goal("wall time", wall, "s", Goal::AtMost(seconds_max));
    outcome.add_usage(&used);
    outcome
}

/// The overhead that reading the clock adds to a timed step.
fn clock_cost_ns() -> f64 {
    const SAMPLES: u32 = 100_000;
    let total: Duration = (0..SAMPLES).map(|_| Instant::now().elapsed()).sum();
    total.as_secs_f64() * 1e9 / f64::from(SAMPLES)
}

/// Divides as floats. The precision lost on large numbers does not matter for display.
#[allow(clippy::cast_precision_loss)]
fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn goals_are_inclusive_bounds() {
        let row = |value| Row::new("case", "figure", value, "s");
        assert!(row(9.0).is_met());
        assert!(row(9.0).with_goal(Goal::AtMost(9.0)).is_met());
        assert!(!row(9.1).with_goal(Goal::AtMost(9.0)).is_met());
        assert!(!row(8.9).with_goal(Goal::AtLeast(9.0)).is_met());
    }

    #[test]
    fn chaos_is_five_nodes_with_faults_and_its_shares_add_up() {
        assert!(chaos_plans(20).iter().all(|plan| plan.nodes == 5));
        let outcome = chaos(2, 3);
        assert_eq!(outcome.problems, Vec::<String>::new());
        let shares = outcome
            .rows
            .iter()
            .filter(|r| r.figure.starts_with("steps: "));
        let sum: f64 = shares.map(|row| row.value).sum();
        assert!((99.9..100.1).contains(&sum), "{sum}");
    }
}
