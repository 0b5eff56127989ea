//! Many seeds: each run on one thread, several threads side by side.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::engine::des::{self, Options};
use crate::marks::Marks;
use crate::parallel::in_parallel;
use crate::plan::Plan;
use crate::report::Report;
use crate::swarm::{self, Area};

/// Which seeds to run, and how.
#[derive(Clone, Debug)]
pub struct SoakConfig {
    /// The first seed.
    pub start: u64,
    /// The number of seeds; `None` means no limit.
    pub seeds: Option<u64>,
    /// Begins no new seed after this much wall-clock time.
    pub time_limit: Option<Duration>,
    /// The number of worker threads.
    pub threads: usize,
    /// The area that the plans focus on, if any.
    pub focus: Option<Area>,
    /// The mutant to activate.
    pub mutant: Option<String>,
    /// The only attack that hostile peers try.
    pub attack: Option<String>,
    /// Stop after this many violations; 0 counts as 1.
    pub failures_max: usize,
}

/// The combined results of a soak.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SoakSummary {
    /// Runs made.
    pub runs: u64,
    /// Simulated time of all runs.
    pub simulated_ns: u64,
    /// Steps of all nodes.
    pub events: u64,
    /// Acknowledged writes of all runs.
    pub acknowledged: u64,
    /// Writes refused for their epoch.
    pub stale_refused: u64,
    /// The slowest agreement of all member lists after a heal.
    pub converged_after_ns_max: u64,
    /// The slowest first write after a heal.
    pub progress_after_ns_max: u64,
    /// Violations by checker.
    pub violations: BTreeMap<&'static str, u64>,
    /// The named situations that occurred in any run.
    pub marks: Marks,
    /// The wall clock time it took.
    pub wall_ns: u64,
    /// The trace hash of each seed.
    #[serde(skip)]
    pub traces: BTreeMap<u64, String>,
    /// The plans that failed, with their reports, sorted by seed.
    #[serde(skip)]
    pub failures: Vec<(Plan, Report)>,
}

impl SoakSummary {
    /// Runs in a second of wall clock time, in thousandths.
    #[must_use]
    pub fn seeds_per_second_milli(&self) -> u64 {
        let milli = u128::from(self.runs) * 1_000_000_000_000 / u128::from(self.wall_ns.max(1));
        u64::try_from(milli).unwrap_or(u64::MAX)
    }

    /// Simulated hours in a minute of wall clock time.
    #[must_use]
    pub fn hours_per_minute(&self) -> u64 {
        self.simulated_ns / 60 / self.wall_ns.max(1)
    }

    /// One line a seed: two runs of the same seeds must not differ in it, in any process or build.
    #[must_use]
    pub fn hashes(&self) -> String {
        let lines = self
            .traces
            .iter()
            .map(|(seed, trace)| format!("{seed} {trace}\n"));
        lines.collect()
    }

    fn add(&mut self, plan: Plan, report: Report) {
        let totals = &report.totals;
        self.runs += 1;
        self.traces.insert(plan.seed, report.trace.clone());
        self.marks.add(report.marks);
        self.simulated_ns += totals.simulated_ns;
        self.events += totals.events;
        self.acknowledged += totals.acknowledged;
        self.stale_refused += totals.stale_refused;
        let slowest = |max: u64, this: Option<u64>| max.max(this.unwrap_or(0));
        self.converged_after_ns_max =
            slowest(self.converged_after_ns_max, totals.converged_after_ns);
        self.progress_after_ns_max = slowest(self.progress_after_ns_max, totals.progress_after_ns);
        if let Some(violation) = &report.violation {
            *self.violations.entry(violation.checker).or_default() += 1;
            self.failures.push((plan, report));
        }
    }
}

/// Runs the seeds, and calls `progress` after each. It sees the failures in the order found.
#[must_use]
pub fn soak(config: &SoakConfig, mut progress: impl FnMut(&SoakSummary) + Send) -> SoakSummary {
    let begun = Instant::now();
    let is_in_time = || config.time_limit.is_none_or(|it| begun.elapsed() < it);
    let numbers = (0..config.seeds.unwrap_or(u64::MAX)).take_while(|_| is_in_time());
    let run = |number| {
        let mut plan = swarm::expand_for(config.start.wrapping_add(number), config.focus);
        plan.mutant.clone_from(&config.mutant);
        plan.attack.clone_from(&config.attack);
        let report = des::run(&plan, Options::default());
        (plan, report)
    };
    let mut summary = SoakSummary::default();
    in_parallel(config.threads, numbers, run, |(plan, report)| {
        summary.add(plan, report);
        summary.wall_ns = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        progress(&summary);
        summary.failures.len() < config.failures_max.max(1)
    });
    summary.failures.sort_by_key(|(plan, _)| plan.seed);
    summary
}
