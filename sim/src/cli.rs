//! The command line. Exit codes: 0 success, 1 a violation or an unmet expectation, 2 wrong
//! usage, 3 two runs of one plan differed.

mod bench;
mod debugging;
mod replay;
mod run;
mod soak;
mod view;

use std::fmt::Display;
use std::io::Write;
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};

use crate::plan::Plan;
use crate::report::Report;

const OK: u8 = 0;
const VIOLATED: u8 = 1;
const USAGE: u8 = 2;
const NONDETERMINISTIC: u8 = 3;

/// Runs Quorate's production state machines in a deterministic simulation with injected faults.
#[derive(Parser, Debug)]
#[command(name = "sim", version)]
struct Cli {
    #[command(subcommand)]
    verb: CliCommand,
    /// Print one JSON object instead of text.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand, Debug)]
enum CliCommand {
    /// List the built-in scenarios and the mutants.
    List,
    /// Run a scenario or a plan file, and print its timeline.
    Run(run::Args),
    /// Run many seeds; write the plans that fail to `failures/`.
    Soak(soak::Args),
    /// Run seeds in two processes and compare their traces.
    Check(soak::Check),
    /// Reduce a failing plan to a small one that fails the same checker or expectation.
    Shrink(debugging::Shrink),
    /// Replay a plan file, or recordings of real nodes: print the events, or step through them.
    Replay(replay::Args),
    /// Find the first event in which two runs differ.
    Diff(debugging::Diff),
    /// Show the recorded events that led to a fact about a node.
    Why(debugging::Why),
    /// Measure how fast the simulator is.
    Bench(bench::Args),
    /// Draw a run: one HTML file with a diagram of all nodes over time.
    View(view::Args),
}

/// The engine that runs a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Engine {
    /// The discrete-event simulator in this program.
    Des,
    /// The production tasks and TLS on a simulated runtime. A separate program: `cargo madsim`.
    Madsim,
}

/// The exit code of a subcommand, or why it failed.
type VerbResult = Result<u8, Failure>;

/// The exit code and error message of a failed subcommand.
#[derive(Debug)]
struct Failure {
    code: u8,
    what: String,
}

impl Failure {
    fn nondeterminism(what: String) -> Failure {
        let code = NONDETERMINISTIC;
        Failure { code, what }
    }
}

/// Any other error counts as wrong usage.
impl<T: ToString> From<T> for Failure {
    fn from(problem: T) -> Failure {
        let what = format!("error: {}", problem.to_string());
        Failure { code: USAGE, what }
    }
}

/// Parses the arguments and runs the subcommand.
pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let result = match cli.verb {
        CliCommand::List => run::list(cli.json),
        CliCommand::Run(args) => args.run(cli.json),
        CliCommand::Soak(args) => soak::run(&args, cli.json),
        CliCommand::Check(args) => soak::check(&args, cli.json),
        CliCommand::Shrink(args) => debugging::shrink(&args, cli.json),
        CliCommand::Replay(args) => args.run(cli.json),
        CliCommand::Diff(args) => debugging::diff(&args, cli.json),
        CliCommand::Why(args) => debugging::why(&args, cli.json),
        CliCommand::Bench(args) => bench::run(&args, cli.json),
        CliCommand::View(args) => view::run(&args, cli.json),
    };
    ExitCode::from(result.unwrap_or_else(|failure| {
        complain(&failure.what);
        failure.code
    }))
}

fn exit_code(is_ok: bool) -> u8 {
    if is_ok { OK } else { VIOLATED }
}

fn as_json(report: &Report) -> serde_json::Value {
    let mut object = serde_json::json!(report);
    object["ok"] = report.is_ok().into();
    object
}

fn summary(plan: &Plan, report: &Report) -> String {
    let totals = &report.totals;
    let millis = |ns: Option<u64>| ns.map_or("never".into(), |ns| format!("{} ms", ns / 1_000_000));
    let mut text = format!(
        "{} seed {}: {} s simulated, {} steps, {} messages\n\
         {} writes acknowledged, {} refused as stale, {} terms led, longest gap {} ms",
        report.name,
        report.seed,
        totals.simulated_ns / 1_000_000_000,
        totals.events,
        totals.messages,
        totals.acknowledged,
        totals.stale_refused,
        totals.leaders,
        totals.longest_gap_ns / 1_000_000,
    );
    if plan.heal.is_some_and(|it| it.ns() <= totals.simulated_ns) {
        text += "\nafter the heal: ";
        if plan.workload.clients > 0 {
            let (first, all) = (totals.progress_after_ns, totals.all_serve_after_ns);
            text += &format!(
                "first write {}, every node serves {}, ",
                millis(first),
                millis(all)
            );
        }
        text += &format!("member lists agree {}", millis(totals.converged_after_ns));
    }
    for result in &report.expectations {
        let met = if result.met { "met" } else { "UNMET" };
        text += &format!("\n{met} {result}");
    }
    for warning in &report.warnings {
        text += &format!("\nwarning: {warning}");
    }
    match &report.violation {
        Some(violation) => text += &format!("\nVIOLATION {violation}"),
        None => text.push_str("\nno property violated"),
    }
    let (trace, fingerprint) = (&report.trace, &report.fingerprint);
    format!("{text}\ntrace {trace}\nfingerprint {fingerprint}")
}

/// Prints a line to stdout. Ignores errors such as a closed pipe.
fn say(line: impl Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn complain(line: impl Display) {
    let _ = writeln!(std::io::stderr(), "{line}");
}
