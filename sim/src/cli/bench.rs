//! The `bench` subcommand, which measures the simulator itself.

use clap::{Args as Arguments, ValueEnum};
use serde_json::json;

use super::{VerbResult, complain, exit_code, say};
use crate::bench::{self, Goal, Outcome, Row};
use crate::parallel::cores;
use crate::{meter, mutants};

#[derive(Arguments, Debug)]
pub(super) struct Args {
    /// The cases to run. Default: all except `shrink` and `day`.
    #[arg(value_enum)]
    cases: Vec<Case>,
    /// The number of threads. Default: one per core.
    #[arg(short = 'j', long)]
    jobs: Option<usize>,
    /// The number of plans in the case `chaos`.
    #[arg(long, default_value_t = 400)]
    plans: usize,
}

/// A benchmark case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Case {
    /// Simulated hours per minute for five nodes with random faults, on all cores.
    Chaos,
    /// The mean cost of one step of a node.
    Step,
    /// A hundred nodes for one simulated hour.
    Hundred,
    /// A thousand nodes for one simulated minute, including their start.
    Thousand,
    /// Whether the memory use of five nodes grows over 24 simulated hours.
    Day,
    /// How far and how fast failing plans shrink. Needs `--features mutants`.
    Shrink,
}

impl Case {
    const DEFAULT: [Case; 4] = [Case::Chaos, Case::Step, Case::Hundred, Case::Thousand];
}

pub(super) fn run(args: &Args, json: bool) -> VerbResult {
    let cases = match args.cases.as_slice() {
        [] => &Case::DEFAULT[..],
        chosen => chosen,
    };
    if cases.contains(&Case::Shrink) && mutants::all().is_empty() {
        return Err("no mutants in this build; build with `--features mutants`".into());
    }
    let cores = cores();
    let threads = args.jobs.unwrap_or(cores);
    if !json {
        let load = meter::load().unwrap_or_else(|| "unknown".to_string());
        say(format!(
            "{threads} threads on {cores} cores; load before: {load}; all checkers are on"
        ));
    }
    let (mut rows, mut problems) = (Vec::new(), Vec::new());
    for case in cases {
        let outcome = measure(*case, threads, args.plans.max(1));
        if !json {
            outcome.rows.iter().for_each(|row| say(line(row)));
        }
        outcome.problems.iter().for_each(complain);
        rows.extend(outcome.rows);
        problems.extend(outcome.problems);
    }
    let is_met = rows.iter().all(Row::is_met) && problems.is_empty();
    if json {
        let figures: Vec<_> = rows.iter().map(object).collect();
        say(json!({
            "ok": is_met, "threads": threads, "cores": cores, "load": meter::load(),
            "figures": figures, "problems": problems,
        }));
    }
    Ok(exit_code(is_met))
}

fn measure(case: Case, threads: usize, plans: usize) -> Outcome {
    match case {
        Case::Chaos => bench::chaos(threads, plans),
        Case::Step => bench::step_cost(plans.div_ceil(10)),
        Case::Hundred => bench::hundred(),
        Case::Thousand => bench::thousand(),
        Case::Day => bench::day(),
        Case::Shrink => bench::shrinking(threads, |line| complain(line)),
    }
}

fn object(row: &Row) -> serde_json::Value {
    let mut object = json!(row);
    if row.goal.is_some() {
        object["met"] = row.is_met().into();
    }
    object
}

fn line(row: &Row) -> String {
    let result = if row.is_met() { "met" } else { "MISSED" };
    let goal = match row.goal {
        Some(Goal::AtLeast(least)) => format!("  goal >= {least}: {result}"),
        Some(Goal::AtMost(most)) => format!("  goal <= {most}: {result}"),
        None => String::new(),
    };
    let (case, figure, value, unit) = (row.case, &row.figure, row.value, row.unit);
    let line = format!("{case:<33} {figure:<37} {value:>10.1} {unit:<6}{goal}");
    line.trim_end().to_string()
}
