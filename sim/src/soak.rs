//! Runs many seeds in parallel. Each run uses one thread.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use clap::builder::{PossibleValuesParser, TypedValueParser};
use serde::Serialize;

use crate::engine::des::{self, Options};
use crate::marks::Marks;
use crate::parallel::{cores, in_parallel};
use crate::plan::Plan;
use crate::report::Report;
use crate::simulation::attacks;
use crate::swarm::{self, Area};

/// Which seeds to run, and how. The comments of the fields are the help of `sim soak`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SoakConfig {
    /// The number of seeds. Default: 1000, or no limit with `--minutes`.
    #[arg(long)]
    pub seeds: Option<u64>,
    /// Start no new seed after this many minutes.
    #[arg(id = "minutes", long = "minutes", value_name = "MINUTES")]
    #[arg(value_parser = clap::value_parser!(u64).map(|it| Duration::from_secs(it * 60)))]
    pub time_limit: Option<Duration>,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    pub start: u64,
    /// The number of threads. Default: one per core.
    #[arg(short = 'j', long, default_value_t = cores(), hide_default_value = true)]
    pub jobs: usize,
    /// Generate the faults, clusters and clients that stress this area most.
    #[arg(long, value_enum)]
    pub focus: Option<Area>,
    /// Enable this mutant in every node.
    #[arg(long)]
    pub mutant: Option<String>,
    /// Restrict hostile peers to this attack.
    #[arg(long, value_parser = PossibleValuesParser::new(attacks()))]
    pub attack: Option<String>,
    /// Stop after this many violations.
    #[arg(long, default_value_t = 10)]
    pub failures: usize,
}

/// The number of seeds if there is no limit on their number or on the time.
const DEFAULT_SEEDS: u64 = 1_000;

impl SoakConfig {
    /// The number of seeds, unless only the time ends the soak.
    pub(crate) fn seeds_max(&self) -> Option<u64> {
        let default = self.time_limit.is_none().then_some(DEFAULT_SEEDS);
        self.seeds.or(default)
    }
}

/// The combined results of a soak.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SoakSummary {
    /// The number of runs that this summary counts.
    pub runs: u64,
    /// Simulated time of all runs.
    pub simulated_ns: u64,
    /// Steps of all nodes.
    pub events: u64,
    /// Acknowledged writes of all runs.
    pub acknowledged: u64,
    /// Writes refused because their epoch was stale.
    pub stale_refused: u64,
    /// The slowest agreement of all member lists after a heal.
    pub slowest_convergence: Slowest,
    /// The slowest first write after a heal.
    pub slowest_progress: Slowest,
    /// Violations by checker.
    pub violations: BTreeMap<&'static str, u64>,
    /// The coverage marks that any run hit.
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

/// The run of a soak that took longest to recover in some respect.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Slowest {
    /// The time from its heal.
    pub after_ns: u64,
    /// Its seed; `None` if no run has recovered after a heal.
    pub seed: Option<u64>,
}

impl Slowest {
    fn add(&mut self, seed: u64, after_ns: Option<u64>) {
        if let Some(after_ns) = after_ns.filter(|it| self.seed.is_none() || *it > self.after_ns) {
            (self.after_ns, self.seed) = (after_ns, Some(seed));
        }
    }
}

impl fmt::Display for Slowest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.seed {
            Some(seed) => write!(f, "{} ms (seed {seed})", self.after_ns / 1_000_000),
            None => f.write_str("never"),
        }
    }
}

impl SoakSummary {
    /// Runs per second of wall clock time, in thousandths.
    #[must_use]
    pub fn seeds_per_second_milli(&self) -> u64 {
        let milli = u128::from(self.runs) * 1_000_000_000_000 / u128::from(self.wall_ns.max(1));
        u64::try_from(milli).unwrap_or(u64::MAX)
    }

    /// Simulated hours per minute of wall clock time.
    #[must_use]
    pub fn hours_per_minute(&self) -> u64 {
        self.simulated_ns / 60 / self.wall_ns.max(1)
    }

    /// One line per seed with its trace hash. The text must be equal in every process and build.
    #[must_use]
    pub fn hashes(&self) -> String {
        let line = |(seed, trace)| format!("{seed} {trace}\n");
        self.traces.iter().map(line).collect()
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
        (self.slowest_convergence).add(plan.seed, totals.converged_after_ns);
        (self.slowest_progress).add(plan.seed, totals.progress_after_ns);
        if let Some(violation) = &report.violation {
            *self.violations.entry(violation.checker).or_default() += 1;
            self.failures.push((plan, report));
        }
    }
}

/// Runs the seeds, and calls `progress` after each, in the order of the seeds.
#[must_use]
pub fn soak(config: &SoakConfig, mut progress: impl FnMut(&SoakSummary) + Send) -> SoakSummary {
    let begun = Instant::now();
    let is_in_time = || config.time_limit.is_none_or(|it| begun.elapsed() < it);
    let numbers = (0..config.seeds_max().unwrap_or(u64::MAX)).take_while(|_| is_in_time());
    let run = |number| {
        let mut plan = swarm::expand_for(config.start.wrapping_add(number), config.focus);
        plan.mutant.clone_from(&config.mutant);
        plan.attack.clone_from(&config.attack);
        let report = des::run(&plan, Options::default());
        (plan, report)
    };
    let mut summary = SoakSummary::default();
    in_parallel(config.jobs, numbers, run, |(plan, report)| {
        summary.add(plan, report);
        summary.wall_ns = u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
        progress(&summary);
        summary.failures.len() < config.failures.max(1)
    });
    summary
}
