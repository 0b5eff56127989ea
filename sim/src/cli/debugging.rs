//! The subcommands for debugging a failing plan: `shrink`, `diff` and `why`.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_core::id::NodeId;
use serde_json::json;

use super::replay::read_recordings;
use super::{Failure, OK, VerbResult, complain, exit_code, say};
use crate::diff::{self, Row};
use crate::engine::des;
use crate::input_resolution::ResolvedInput;
use crate::parallel::cores;
use crate::plan::Plan;
use crate::recording_import::is_recording_path;
use crate::replay;
use crate::scenario::Seeds;
use crate::shrink;
use crate::span::Span;
use crate::why::{self, Fact};

#[derive(Args, Debug)]
pub(super) struct Shrink {
    /// A scenario name, a scenario or plan file, or `swarm`.
    plan: PathBuf,
    /// The seed. Default: the seed in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
    /// The most timings under which a smaller plan is tried.
    #[arg(long, default_value_t = 32)]
    retime: usize,
    /// Begin no new attempt after this many runs.
    #[arg(long, default_value_t = 20_000)]
    runs: usize,
    /// The number of threads. Default: one per core.
    #[arg(short = 'j', long)]
    jobs: Option<usize>,
    /// The file for the shrunk plan. Default: `NAME.min.plan` next to the input.
    #[arg(short, long)]
    output: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(super) struct Diff {
    /// The first run: a scenario name or a plan file.
    a: String,
    /// The second run. Required unless `--against-trace` is given.
    b: Option<String>,
    /// Compare with a trace file that `sim run --trace-out` wrote.
    #[arg(long, conflicts_with = "b", required_unless_present = "b")]
    against_trace: Option<PathBuf>,
    /// The seed. Default: the seed in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
}

#[derive(Args, Debug)]
pub(super) struct Why {
    /// A scenario name, a scenario or plan file, `swarm`, a recording, or a directory of
    /// recordings.
    #[arg(value_name = "PLAN|RECORDING")]
    what: PathBuf,
    /// The seed. Default: the seed in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
    /// The node that the fact is about, such as n3.
    #[arg(value_parser = replay::node)]
    node: NodeId,
    /// The fact to explain.
    #[arg(value_enum)]
    fact: Fact,
    /// Explain the first occurrence at or after this time. Default: the last occurrence.
    #[arg(long, value_parser = replay::span)]
    at: Option<u64>,
}

/// Runs a plan and writes its trace to a file, for `diff`.
pub(super) fn write_trace(plan: &Plan, path: &Path) -> Result<(), String> {
    let text = diff::to_text(&diff::rows(&des::record(plan).1));
    std::fs::write(path, text).map_err(|error| format!("trace {}: {error}", path.display()))
}

fn read_trace(path: &Path) -> Result<Vec<Row>, String> {
    let name = path.display();
    let text = std::fs::read_to_string(path).map_err(|error| format!("trace {name}: {error}"))?;
    diff::from_text(&text).map_err(|problem| format!("trace {name}: {problem}"))
}

/// Resolves a scenario name or a file to its plan for one seed.
pub(super) fn find(what: &str, seed: Option<u64>) -> Result<Plan, Failure> {
    let input = ResolvedInput::find(what)?;
    let Seeds { first, last } = input.seeds();
    if seed.is_none() && first < last {
        complain(format!(
            "using seed {first} of {first}..{last}; choose another with --seed"
        ));
    }
    Ok(input.plan(seed.unwrap_or(first))?)
}

/// Like [`find`], but a file wins over a built-in scenario of the same name.
pub(super) fn find_file_first(path: &Path, seed: Option<u64>) -> Result<Plan, Failure> {
    let what = path.to_string_lossy();
    match ResolvedInput::is_built_in(&what) && path.is_file() {
        true => find(&format!("./{what}"), seed),
        false => find(&what, seed),
    }
}

pub(super) fn check_node(plan: &Plan, node: NodeId) -> Result<(), String> {
    let last = plan.nodes;
    match (1..=last).contains(&node.0) {
        true => Ok(()),
        false => Err(format!(
            "{node} is not in the cluster, whose last node is n{last}"
        )),
    }
}

fn default_output(plan: &Path) -> PathBuf {
    let name = plan.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.trim_end_matches(".plan").trim_end_matches(".scenario");
    plan.with_file_name(format!("{stem}.min.plan"))
}

pub(super) fn shrink(args: &Shrink, json: bool) -> VerbResult {
    let name = args.plan.to_string_lossy();
    if !ResolvedInput::is_built_in(&name) && is_recording_path(&args.plan) {
        return Err("`shrink` takes no recordings; use `replay`, `why` or `view` for them".into());
    }
    let plan = find_file_first(&args.plan, args.seed)?;
    let config = shrink::ShrinkConfig {
        retime: args.retime.max(1),
        threads: args.jobs.unwrap_or_else(cores),
        runs_max: args.runs,
    };
    if !json {
        let (name, faults, nodes) = (&plan.name, plan.faults.len(), plan.nodes);
        complain(format!("shrinking {name}: {faults} faults, {nodes} nodes"));
    }
    let Some(shrunk) = shrink::shrink(&plan, config) else {
        return Err(Failure::from(format!(
            "{} passes all checkers and meets its expectations under seed {}; there is nothing to \
             shrink. Try another `--seed`",
            plan.name, plan.seed
        )));
    };
    let output = args.output.clone();
    let output = output.unwrap_or_else(|| default_output(&args.plan));
    shrunk.plan.write(&output)?;
    if json {
        let mut object = json!(shrunk);
        object["ok"] = true.into();
        object["plan"] = output.display().to_string().into();
        say(object);
        return Ok(OK);
    }
    let millis = shrunk.wall_ns / 1_000_000;
    say(format!(
        "faults {} -> {}, nodes {} -> {}, {} -> {}; {} runs in {}.{:03} s",
        shrunk.faults_before,
        shrunk.faults_after,
        shrunk.nodes[0],
        shrunk.nodes[1],
        shrunk.end[0],
        shrunk.end[1],
        shrunk.runs,
        millis / 1_000,
        millis % 1_000,
    ));
    say(match (shrunk.violation.checker, &shrunk.violation.what) {
        (shrink::UNMET, what) => format!("UNMET {what}"),
        (checker, what) => format!("VIOLATION {checker}: {what}"),
    });
    say(format!("written to {}", output.display()));
    Ok(OK)
}

pub(super) fn diff(args: &Diff, json: bool) -> VerbResult {
    let mut inputs = args.b.iter().chain([&args.a]);
    if inputs.any(|it| !ResolvedInput::is_built_in(it) && is_recording_path(Path::new(it))) {
        return Err("`diff` takes no recordings; use `replay`, `why` or `view` for them".into());
    }
    let rows = |what: &str| find(what, args.seed).map(|plan| diff::rows(&des::record(&plan).1));
    let one = rows(&args.a)?;
    let two = match &args.against_trace {
        Some(file) => read_trace(file)?,
        None => rows(args.b.as_ref().unwrap_or(&args.a))?,
    };
    let found = diff::compare(&one, &two);
    if json {
        say(json!({ "ok": found.is_none(), "rows": one.len(), "difference": found }));
    } else {
        match &found {
            Some(found) => diff::describe(found).iter().for_each(say),
            None => say(format!("no difference in {} events", one.len())),
        }
    }
    Ok(exit_code(found.is_none()))
}

pub(super) fn why(args: &Why, json: bool) -> VerbResult {
    let Why { node, fact, at, .. } = *args;
    let is_recording = is_recording_path(&args.what);
    let record = if is_recording {
        read_recordings(std::slice::from_ref(&args.what))?.record
    } else {
        let plan = find_file_first(&args.what, args.seed)?;
        check_node(&plan, node)?;
        des::record(&plan).1
    };
    let evidence = why::why(&record, node, fact, at);
    // A node that is down knows no leader, but no event says so.
    let moment = at.filter(|_| fact == Fact::NoLeader);
    let down = moment.and_then(|at| why::down_since(&record, node, at));
    if let Some(since) = down.filter(|_| !json) {
        let since = Span::from_ms(since / 1_000_000);
        say(match is_recording {
            true => format!("{node} is down or unrecorded then: its recording ends at {since}"),
            false => format!("{node} is down at that moment: its process ended at {since}"),
        });
    }
    if json {
        let ok = !evidence.is_empty();
        say(json!({ "ok": ok, "evidence": evidence, "down_since_ns": down }));
    } else if evidence.is_empty() && down.is_none() {
        let when = if at.is_some() { " from then on" } else { "" };
        say(match is_recording {
            true => format!(
                "these recordings do not show that for {node}{when}; `replay` lists what they cover"
            ),
            false => format!("that never happened to {node}{when}"),
        });
    } else {
        evidence.iter().for_each(|piece| say(why::line(piece)));
    }
    Ok(exit_code(!evidence.is_empty()))
}
