//! The engine `madsim`: runs a plan on `quorate-runtime`, TLS included, in a simulated runtime.
//!
//! It shares only the plan with `des`. Tasks, sockets and time are simulated; the driver, the
//! connection tasks and TLS are the shipped ones. Ring's random bytes are not seeded, so no byte of
//! a TLS stream enters the trace, and nothing that is traced depends on them.
//!
//! A plan that needs an unsupported feature is refused, never run in part: see `limits`.

#[cfg(madsim)]
mod certificates;
#[cfg(madsim)]
mod cluster;
#[cfg(madsim)]
mod disk;
#[cfg(madsim)]
mod faults;
mod limits;
#[cfg(madsim)]
mod member;
#[cfg(madsim)]
mod run;
#[cfg(madsim)]
mod runtime;
#[cfg(madsim)]
mod senders;
#[cfg(madsim)]
mod services;
#[cfg(madsim)]
mod verdict;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use quorate_sim::input_resolution::ResolvedInput;
use quorate_sim::plan::Plan;
use quorate_sim::scenario::{ScenarioError, Seeds};
use quorate_sim::scenarios;

/// Exit code of a violation.
#[cfg(madsim)]
const VIOLATION: u8 = 1;
/// Exit code of a usage error.
const USAGE: u8 = 2;

#[derive(Debug, Parser)]
#[command(
    name = "madsim",
    about = "Runs plans on the shipped tasks and TLS in a simulated runtime."
)]
struct Arguments {
    #[command(subcommand)]
    verb: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// List the built-in scenarios that this engine can run.
    List,
    /// Run a scenario or a plan file.
    Run {
        /// The name of a scenario, or the path of a scenario or plan file.
        what: String,
        /// The seed. Default: the seeds in the file, or 1.
        #[arg(long)]
        seed: Option<u64>,
        /// Print the report of each seed as one JSON object.
        #[arg(long)]
        json: bool,
    },
}

fn main() -> ExitCode {
    match Arguments::parse().verb {
        CliCommand::List => {
            let all = scenarios::ALL.iter().filter_map(|it| it.read().ok());
            for scenario in all.filter(|it| it.plan_within(1, &limits::LIMITS).is_ok()) {
                println!("{:<16} {}", scenario.name, scenario.about);
            }
            ExitCode::SUCCESS
        }
        CliCommand::Run { what, seed, json } => {
            run_all(&what, seed, json).unwrap_or_else(|why| usage(&why.to_string()))
        }
    }
}

fn run_all(what: &str, seed: Option<u64>, json: bool) -> Result<ExitCode, ScenarioError> {
    let input = ResolvedInput::find(what)?;
    let seeds = seed.map_or(input.seeds(), Seeds::one);
    let mut code = ExitCode::SUCCESS;
    for seed in seeds.first..=seeds.last {
        let of_seed = run(input.plan_within(seed, &limits::LIMITS)?, json);
        if of_seed != ExitCode::SUCCESS {
            code = of_seed;
        }
    }
    Ok(code)
}

fn usage(why: &str) -> ExitCode {
    eprintln!("error: {why}");
    ExitCode::from(USAGE)
}

/// Without the cfg the sockets would be real ones, and the run would prove nothing.
#[cfg(not(madsim))]
fn run(_plan: Plan, _json: bool) -> ExitCode {
    usage(
        "built without the madsim engine: RUSTFLAGS in the environment replaces its cfg; unset it",
    )
}

#[cfg(madsim)]
fn run(plan: Plan, json: bool) -> ExitCode {
    let report = run::on_a_fresh_thread(plan);
    report.print(json);
    if report.violations.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::from(VIOLATION)
    }
}
