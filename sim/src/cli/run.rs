//! The `list` and `run` subcommands.

use std::path::PathBuf;

use serde_json::json;

use super::{Engine, Failure, OK, VerbResult, as_json, debugging, exit_code, say, summary};
use crate::engine::des::{self, Options};
use crate::input_resolution::{ResolvedInput, SWARM};
use crate::mutants;
use crate::plan::Plan;
use crate::report::Report;
use crate::scenario::Seeds;
use crate::scenarios;

/// What to run, and how.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// A scenario name, a scenario or plan file (`-` for the standard input), or `swarm` for a
    /// random plan from the seed. `swarm:AREA` is the plan of `soak --focus AREA`.
    what: String,
    /// The seed. Default: the seeds in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
    /// The engine that runs the plan.
    #[arg(long, value_enum, default_value_t = Engine::Des)]
    engine: Engine,
    /// Run twice and compare the traces.
    #[arg(long)]
    check: bool,
    /// Print only the result, not the events.
    #[arg(long)]
    quiet: bool,
    /// Also write the plan, with all random choices resolved, to this file.
    #[arg(long)]
    save: Option<PathBuf>,
    /// Write every event to this file, to be compared by `sim diff`.
    #[arg(long)]
    trace_out: Option<PathBuf>,
}

pub(super) fn list(json: bool) -> VerbResult {
    let all = scenarios::ALL.iter().filter_map(|it| it.read().ok());
    if json {
        let rows = all.map(|it| json!({ "name": it.name, "about": it.about }));
        let rows: Vec<_> = rows.collect();
        say(json!({ "scenarios": rows, "mutants": mutants::names() }));
        return Ok(OK);
    }
    all.for_each(|it| say(format!("{:<16} {}", it.name, it.about)));
    say(format!(
        "{SWARM:<16} a random plan, generated from the seed"
    ));
    say(format!("mutants: {}", mutants::names().join(" ")));
    Ok(OK)
}

impl Args {
    pub(super) fn run(&self, json: bool) -> VerbResult {
        if self.engine == Engine::Madsim {
            let seed = self.seed.map(|seed| format!(" --seed {seed}"));
            let (what, seed) = (&self.what, seed.unwrap_or_default());
            return Err(Failure::from(format!(
                "this program has only the engine `des`; for madsim, run \
                 `cargo madsim run {what}{seed}`"
            )));
        }
        let input = ResolvedInput::find(&self.what)?;
        let seeds = self.seed.map_or(input.seeds(), Seeds::one);
        if seeds.first < seeds.last {
            if self.save.is_some() || self.trace_out.is_some() {
                return Err("--save and --trace-out need one seed; choose it with --seed".into());
            }
            return self.run_all(&input, seeds, json);
        }
        let plan = input.plan(seeds.first)?;
        if let Some(path) = &self.save {
            plan.write(path)?;
        }
        if let Some(path) = &self.trace_out {
            debugging::write_trace(&plan, path)?;
        }
        let warning = input.warning(seeds.first);
        run(&plan, warning, self.check, self.quiet, json)
    }

    /// Runs a range of seeds and prints one line for each, without events.
    fn run_all(&self, input: &ResolvedInput, seeds: Seeds, json: bool) -> VerbResult {
        let (mut rows, mut code) = (Vec::new(), OK);
        // Most warnings are the same for all seeds, so print those of one seed only.
        let (mut warnings, mut drew_again) = (Vec::new(), Vec::new());
        for seed in seeds.first..=seeds.last {
            let plan = input.plan(seed)?;
            let mut report = des::run(&plan, Options::default());
            if self.check && des::run(&plan, Options::default()).fingerprint != report.fingerprint {
                let what = format!("nondeterminism: two runs of seed {seed} differ");
                return Err(Failure::nondeterminism(what));
            }
            code = code.max(exit_code(report.is_ok()));
            if warnings.is_empty() {
                let line = |it| format!("warning: under seed {seed}, {it}");
                warnings.extend(report.warnings.iter().map(line));
            }
            let warning = input.warning(seed);
            report.warnings.extend(warning.clone());
            drew_again.extend(warning);
            if json {
                rows.push(as_json(&report));
            } else if !self.quiet || !report.is_ok() {
                say(row(&report));
            }
        }
        if json {
            say(json!({ "ok": code == OK, "runs": rows }));
        } else {
            warnings.iter().for_each(say);
            if let Some(first) = drew_again.first() {
                let count = drew_again.len();
                say(format!(
                    "warning: {first} ({count} of the seeds drew again)"
                ));
            }
            let verdict = match code {
                OK => "all passed",
                _ => "some failed",
            };
            say(format!("seeds {}..{}: {verdict}", seeds.first, seeds.last));
        }
        Ok(code)
    }
}

fn row(report: &Report) -> String {
    let mut text = format!("seed {:<6} trace {}", report.seed, report.trace);
    if report.is_ok() {
        text.push_str("  ok");
    }
    for unmet in report.unmet() {
        text.push_str(&format!("\n  UNMET {unmet}"));
    }
    if let Some(violation) = &report.violation {
        text.push_str(&format!("\n  VIOLATION {violation}"));
    }
    text
}

fn run(plan: &Plan, warning: Option<String>, check: bool, quiet: bool, json: bool) -> VerbResult {
    let timeline = !quiet && !json;
    let mut report = des::run(plan, Options { timeline });
    report.warnings.extend(warning);
    let second = check.then(|| des::run(plan, Options::default()));
    let differs = second
        .as_ref()
        .filter(|it| it.fingerprint != report.fingerprint);
    if json {
        let mut object = as_json(&report);
        if let Some(second) = &second {
            object["ok"] = (report.is_ok() && differs.is_none()).into();
            object["second_trace"] = second.trace.as_str().into();
        }
        say(object);
    } else {
        report.timeline.iter().for_each(say);
        say(summary(plan, &report));
    }
    if let Some(second) = differs {
        let (first, second) = (&report.fingerprint, &second.fingerprint);
        let what = format!("nondeterminism: two runs had the traces {first} and {second}");
        return Err(Failure::nondeterminism(what));
    }
    Ok(exit_code(report.is_ok()))
}
