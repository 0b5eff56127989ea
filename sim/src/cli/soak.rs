//! The subcommands that run many seeds: `soak`, `soak --mutants`, and `check`, which compares two
//! processes.

use std::io::{IsTerminal, Write, stderr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use clap::{Args as Arguments, ValueEnum};
use serde_json::json;

use super::{NONDETERMINISTIC, OK, VIOLATED, VerbResult, complain, exit_code, say};
use crate::marks::Mark;
use crate::mutants;
use crate::parallel::cores;
use crate::plan::Plan;
use crate::report::Report;
use crate::soak::{self, SoakConfig, SoakSummary};
use crate::swarm::Area;

/// How long the search for one mutant may take.
const MUTANT_TIMEOUT: Duration = Duration::from_secs(60);
/// The shortest interval between two redraws of the progress bar.
const REDRAW: Duration = Duration::from_millis(100);

#[derive(Arguments, Debug)]
pub(super) struct Args {
    #[command(flatten)]
    config: SoakConfig,
    /// Run each mutant in turn until it is caught.
    #[arg(long, conflicts_with_all = ["mutant", "seeds", "minutes", "start", "focus"])]
    mutants: bool,
    /// List the coverage marks that no run hit; with `all`, fail if there are any.
    #[arg(long, value_enum, num_args = 0..=1, default_missing_value = "list")]
    marks: Option<Marks>,
    /// Write one line per seed to this file: the seed and its trace hash.
    #[arg(long)]
    hashes: Option<PathBuf>,
}

#[derive(Arguments, Debug)]
pub(super) struct Check {
    /// The number of seeds.
    #[arg(long, default_value_t = 100)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    start: u64,
    /// The number of threads in each process. Default: one per core.
    #[arg(short = 'j', long)]
    jobs: Option<usize>,
    /// The program to run as the second process, such as another build. Default: this program.
    #[arg(long)]
    against: Option<PathBuf>,
}

/// How to treat coverage marks that no run hit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Marks {
    /// List them.
    List,
    /// List them, and fail if there are any.
    All,
}

pub(super) fn run(args: &Args, json: bool) -> VerbResult {
    let config = &args.config;
    if args.mutants {
        return hunt_mutants(config.jobs, json);
    }
    mutants::check(config.mutant.as_deref())?;
    let (mut progress, mut files) = (Progress::new(config, json), Vec::new());
    let summary = soak::soak(config, |summary| {
        // Save each failure when it is reported, because a long soak may be interrupted.
        if let Some((plan, report)) = summary.failures.get(files.len()) {
            progress.clear();
            files.push(save_failure(plan, report, config.focus, json));
        }
        progress.show(summary);
    });
    progress.clear();
    let files = files.into_iter().flatten().collect();
    print_results(&summary, files, args.marks, json);
    if let Some(path) = &args.hashes {
        std::fs::write(path, summary.hashes())
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    Ok(exit_code(has_passed(&summary, args.marks)))
}

fn has_passed(summary: &SoakSummary, marks: Option<Marks>) -> bool {
    let misses_marks = marks == Some(Marks::All) && summary.marks.missing().next().is_some();
    summary.failures.is_empty() && !misses_marks
}

/// Writes the failing plan to `failures/`, and prints one line with the command that replays it.
fn save_failure(plan: &Plan, report: &Report, focus: Option<Area>, json: bool) -> Option<String> {
    let violation = report.violation.as_ref()?;
    let path = format!("failures/{}-{}.plan", violation.checker, plan.seed);
    if let Err(error) = plan.write(Path::new(&path)) {
        let seed = plan.seed;
        complain(format!(
            "seed {seed} VIOLATION {violation}; not saved: {error}"
        ));
        return None;
    }
    if !json {
        let features = match plan.mutant {
            Some(_) => " --features mutants",
            None => "",
        };
        let focus = focus.map_or_default(|area| format!(" focus {}", area.name()));
        say(format!(
            "commit {} seed {}{focus} plan {path} VIOLATION {violation}; replay: cargo run \
             --release -q -p quorate-sim{features} -- replay {path}",
            commit(),
            plan.seed,
        ));
    }
    Some(path)
}

/// The git commit of the working directory, or `unknown`.
fn commit() -> String {
    let git = Command::new("git")
        .args(["describe", "--always", "--dirty"])
        .output();
    let named = git.ok().filter(|output| output.status.success());
    let name = named.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_string());
    name.unwrap_or_else(|| "unknown".to_string())
}

/// Shows the progress of a soak: a bar on a terminal, otherwise an occasional line.
struct Progress {
    seeds: Option<u64>,
    is_silent: bool,
    is_terminal: bool,
    drawn: Instant,
}

impl Progress {
    fn new(config: &SoakConfig, json: bool) -> Progress {
        Progress {
            seeds: config.seeds_max(),
            is_silent: json,
            is_terminal: stderr().is_terminal(),
            drawn: Instant::now(),
        }
    }

    fn show(&mut self, summary: &SoakSummary) {
        if self.is_silent {
            return;
        }
        let every = self.seeds.map_or(1_000, |seeds| (seeds / 10).max(1));
        if self.is_terminal && self.drawn.elapsed() >= REDRAW {
            self.drawn = Instant::now();
            let (bar, status) = (self.bar(summary), status(summary));
            let _ = write!(stderr(), "\r\x1b[2K{bar}{status}");
        } else if !self.is_terminal && summary.runs.is_multiple_of(every) {
            let of = self.seeds.map_or_default(|all| format!(" of {all}"));
            complain(format!("{}{of} seeds{}", summary.runs, status(summary)));
        }
    }

    fn bar(&self, summary: &SoakSummary) -> String {
        const WIDTH: u64 = 24;
        let Some(seeds) = self.seeds else {
            return format!("{} seeds", summary.runs);
        };
        let full = usize::try_from(summary.runs * WIDTH / seeds.max(1)).unwrap_or(0);
        format!("[{:<24}] {}/{seeds}", "=".repeat(full), summary.runs)
    }

    fn clear(&self) {
        if self.is_terminal && !self.is_silent {
            let _ = write!(stderr(), "\r\x1b[2K");
        }
    }
}

/// The end of a progress line: throughput, marks hit and violations.
fn status(summary: &SoakSummary) -> String {
    let (marks, all) = (summary.marks.count(), Mark::ALL.len());
    let mut text = format!(", {}, marks {marks}/{all}", throughput(summary));
    for (checker, times) in &summary.violations {
        text.push_str(&format!(", {times} of {checker}"));
    }
    text
}

fn throughput(summary: &SoakSummary) -> String {
    let milli = summary.seeds_per_second_milli();
    let (seeds, hours) = (one_decimal(milli), summary.hours_per_minute());
    format!("{seeds} seeds/s, {hours} simulated hours per minute")
}

/// Formats a number of thousandths, rounded down.
fn one_decimal(milli: u64) -> String {
    format!("{}.{}", milli / 1_000, milli % 1_000 / 100)
}

fn print_results(summary: &SoakSummary, plans: Vec<String>, marks: Option<Marks>, json: bool) {
    if json {
        let (per_second, hours) = (summary.seeds_per_second_milli(), summary.hours_per_minute());
        let mut object = json!(summary);
        object["ok"] = has_passed(summary, marks).into();
        object["marks_missing"] = summary.marks.missing().map(Mark::name).collect();
        object["seeds_per_second_milli"] = per_second.into();
        object["simulated_hours_per_minute"] = hours.into();
        object["plans"] = plans.into();
        say(object);
        return;
    }
    say(format!(
        "{} seeds, {}; {} writes acknowledged, {} refused as stale",
        summary.runs,
        throughput(summary),
        summary.acknowledged,
        summary.stale_refused,
    ));
    say(format!(
        "slowest after a heal: first write {}, member lists agree {}",
        summary.slowest_progress, summary.slowest_convergence,
    ));
    let (hit, all) = (summary.marks.count(), Mark::ALL.len());
    say(format!("marks hit {hit}/{all}"));
    for mark in summary.marks.missing().filter(|_| marks.is_some()) {
        say(format!("  never {}: {}", mark.name(), mark.about().trim()));
    }
    let violations: u64 = summary.violations.values().sum();
    say(format!("{violations} violations"));
    for (checker, times) in &summary.violations {
        say(format!("  {times} of {checker}"));
    }
}

fn hunt_mutants(threads: usize, json: bool) -> VerbResult {
    let all = mutants::all();
    if all.is_empty() {
        return Err("no mutants in this build; build with `--features mutants`".into());
    }
    let mut hunts = Vec::new();
    for mutant in all {
        let hunt = mutants::search(mutant, threads, MUTANT_TIMEOUT);
        if !json {
            say(format!(
                "{:<30} {:<28} {:>6} seeds {:>6} s",
                hunt.mutant,
                hunt.checker.unwrap_or("SURVIVED"),
                hunt.runs,
                one_decimal(hunt.wall_ms),
            ));
        }
        hunts.push(hunt);
    }
    let survivors = hunts.iter().filter(|hunt| hunt.checker.is_none()).count();
    if json {
        say(json!({ "ok": survivors == 0, "mutants": hunts }));
    } else {
        say(format!("{} mutants, {survivors} survived", hunts.len()));
    }
    Ok(exit_code(survivors == 0))
}

/// Runs the seeds in two processes and compares their trace hashes.
pub(super) fn check(check: &Check, json: bool) -> VerbResult {
    let seeds = check.seeds;
    let hashes = |program: &Path, name: &str| {
        let file = std::env::temp_dir().join(format!("sim-{}-{name}.hashes", std::process::id()));
        let mut command = Command::new(program);
        command.args(["soak", "--json", "--hashes"]).arg(&file);
        command.args(["--seeds", &seeds.to_string()]);
        command.args(["--failures", &seeds.to_string()]);
        command.args(["--start", &check.start.to_string()]);
        command.args(["-j", &check.jobs.unwrap_or_else(cores).to_string()]);
        let text = command.output().and_then(|ended| {
            let (status, said) = (ended.status, String::from_utf8_lossy(&ended.stderr));
            // Other violations do not matter here, but a panic cuts a trace short.
            let summary = serde_json::from_slice::<serde_json::Value>(&ended.stdout);
            let is_complete = summary.is_ok_and(|it| it["violations"]["no_panic"].is_null());
            let has_ended = status.success() || status.code() == Some(VIOLATED.into());
            match has_ended && is_complete {
                true => std::fs::read_to_string(&file),
                false => Err(std::io::Error::other(format!("{status}\n{said}"))),
            }
        });
        let _ = std::fs::remove_file(&file);
        text.map_err(|error| format!("{}: {error}", program.display()))
    };
    let this = std::env::current_exe()?;
    let other = check.against.as_ref().unwrap_or(&this);
    let (one, two) = (hashes(&this, "one")?, hashes(other, "two")?);
    let differing = one.lines().zip(two.lines()).filter(|(a, b)| a != b).count();
    let differing = differing + one.lines().count().abs_diff(two.lines().count());
    if json {
        say(json!({ "ok": differing == 0, "seeds": seeds, "differing": differing }));
    } else {
        let first = one.lines().zip(two.lines()).find(|(a, b)| a != b);
        if let Some((a, b)) = first {
            say(format!("first difference: {a}, in the other process {b}"));
        }
        say(format!(
            "{seeds} seeds in two processes, {differing} differ"
        ));
    }
    Ok(if differing == 0 { OK } else { NONDETERMINISTIC })
}
