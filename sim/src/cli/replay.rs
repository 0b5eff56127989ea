//! The `replay` subcommand, for a plan or for recordings of real nodes.

use std::path::PathBuf;

use quorate_core::id::NodeId;
use serde_json::json;

use super::debugging::{check_node, find_file_first};
use super::{Failure, VerbResult, as_json, complain, exit_code, say, summary};
use crate::engine::des::{self, Options};
use crate::formatting;
use crate::plan::Plan;
use crate::record::Record;
use crate::recording_import::{self, ImportedRecordings, RecordedBoot, is_recording_path};
use crate::replay::{self, Window};

#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// A scenario name, a scenario or plan file, or `swarm`; or any number of recordings and
    /// directories of recordings.
    #[arg(required = true, value_name = "PLAN|RECORDING")]
    what: Vec<PathBuf>,
    /// The seed. Default: the seed in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
    /// Print only the result, not the events.
    #[arg(long)]
    quiet: bool,
    /// Print only the events from this time on, such as 12.4s.
    #[arg(long, value_parser = replay::span)]
    from: Option<u64>,
    /// Print only the events within this length of time, such as 2s.
    #[arg(long = "for", value_parser = replay::span)]
    length: Option<u64>,
    /// Print only the events of this node, and the faults.
    #[arg(long, value_parser = replay::node)]
    node: Option<NodeId>,
    /// Step through the events: n or enter next, b back, s [node] state, q quit.
    #[arg(long, conflicts_with = "quiet")]
    step: bool,
    /// The fingerprint that the run must have.
    #[arg(long)]
    expect: Option<String>,
}

impl Args {
    pub(super) fn run(&self, json: bool) -> VerbResult {
        match self.what.as_slice() {
            [plan] if !is_recording_path(plan) => {
                self.run_plan(&find_file_first(plan, self.seed)?, json)
            }
            _ => self.run_recordings(json),
        }
    }

    /// Returns the lines of the selected events. With `--step`, runs the stepper instead.
    fn lines(&self, record: &Record, json: bool) -> Result<Vec<String>, Failure> {
        if self.step && json {
            return Err("--step is interactive and cannot be combined with --json".into());
        }
        let from_ns = self.from.unwrap_or(0);
        let until = |length| from_ns.saturating_add(length);
        let window = Window {
            from_ns,
            until_ns: self.length.map_or(u64::MAX, until),
            node: self.node,
        };
        if self.step {
            let stdin = std::io::stdin().lock();
            replay::step(record, window, stdin, std::io::stdout())?;
        }
        let prints_events = !self.step && !self.quiet;
        Ok(match prints_events {
            true => replay::lines(record, window),
            false => Vec::new(),
        })
    }

    fn run_plan(&self, plan: &Plan, json: bool) -> VerbResult {
        self.node.map_or(Ok(()), |node| check_node(plan, node))?;
        let (report, record) = des::record(plan);
        let second = des::run(plan, Options::default()).fingerprint;
        let events = self.lines(&record, json)?;
        let expected = [
            ("a second run", Some(&second)),
            ("the plan file", plan.fingerprint.as_ref()),
            ("--expect", self.expect.as_ref()),
        ];
        let differs = |it: &String| *it != report.fingerprint;
        let differing = expected.into_iter().find(|it| it.1.is_some_and(differs));
        if json {
            let mut object = as_json(&report);
            object["ok"] = (report.is_ok() && differing.is_none()).into();
            object["second_fingerprint"] = second.as_str().into();
            object["events"] = events.into();
            say(object);
        } else {
            events.iter().for_each(say);
            say(summary(plan, &report));
        }
        if let Some((name, Some(expected))) = differing {
            let what = format!("nondeterminism or changed code: {name} has {expected}");
            return Err(Failure::nondeterminism(what));
        }
        Ok(exit_code(report.is_ok()))
    }

    fn run_recordings(&self, json: bool) -> VerbResult {
        let imported = read_recordings(&self.what)?;
        let boots = &imported.recorded_boots;
        let is_unrecorded = |node: &NodeId| boots.iter().all(|it| it.boot.node != *node);
        if let Some(node) = self.node.filter(is_unrecorded) {
            return Err(format!("there is no recording of {node}").into());
        }
        let events = self.lines(&imported.record, json)?;
        let fingerprint = imported.fingerprint();
        let unmet = self.expect.as_ref().filter(|it| **it != fingerprint);
        let is_complete = boots.iter().all(|it| it.panic.is_none());
        if json {
            say(json!({
                "ok": is_complete && unmet.is_none(),
                "recordings": imported.recorded_boots,
                "skipped": imported.skipped,
                "unix_ns": imported.unix_ns,
                "drift_ns": imported.drift_ns,
                "fingerprint": fingerprint,
                "events": events,
            }));
        } else {
            events.iter().for_each(say);
            print_summary(&imported, is_complete);
            say(format!("fingerprint {fingerprint}"));
        }
        match unmet {
            Some(expected) => {
                let what = format!("the recordings or the code differ: --expect has {expected}");
                Err(Failure::nondeterminism(what))
            }
            None => Ok(exit_code(is_complete)),
        }
    }
}

/// Imports recordings, and reports those that are skipped or panic.
pub(super) fn read_recordings(paths: &[PathBuf]) -> Result<ImportedRecordings, Failure> {
    let imported =
        recording_import::read(paths).map_err(|error| match error.is_nondeterminism() {
            true => Failure::nondeterminism(format!("nondeterminism or changed code: {error}")),
            false => error.into(),
        })?;
    for file in &imported.skipped {
        let file = file.display();
        complain(format!("{file}: skipped: its start is missing or torn"));
    }
    if imported.drift_ns > 0 {
        complain(format!(
            "the clocks drifted apart: times of different nodes may be off by up to {}",
            span(imported.drift_ns)
        ));
    }
    for boot in &imported.recorded_boots {
        if let Some(panic) = &boot.panic {
            complain(format!("{}: {panic}", boot.file.display()));
        }
    }
    Ok(imported)
}

fn print_summary(imported: &ImportedRecordings, is_complete: bool) {
    let until = if is_complete { "" } else { " until a panic" };
    let count = imported.recorded_boots.len();
    let plural = if count == 1 { "" } else { "s" };
    say(format!(
        "{count} recording{plural} replayed; every step agrees{until}"
    ));
    let boots = imported.recorded_boots.iter().enumerate();
    boots.map(line).for_each(say);
    if let Some(unix_ns) = imported.unix_ns {
        let (seconds, millis) = (unix_ns / 1_000_000_000, unix_ns / 1_000_000 % 1_000);
        say(format!(
            "t=0 is second {seconds}.{millis:03} of Unix time, according to the wall clocks"
        ));
    }
}

fn line((index, recorded_boot): (usize, &RecordedBoot)) -> String {
    let place = &recorded_boot.place;
    let accuracy = match (place.earlier_ns, place.later_ns) {
        (Some(0), Some(0)) if index == 0 => "reference clock".to_string(),
        (Some(earlier), Some(later)) => format!("accurate to -{} +{}", span(earlier), span(later)),
        (Some(earlier), None) => format!("at most {} earlier, no bound on later", span(earlier)),
        (None, Some(later)) => format!("at most {} later, no bound on earlier", span(later)),
        (None, None) => "placed by its wall clock alone".to_string(),
    };
    let moved = match place.moved_ns {
        0 => String::new(),
        moved => format!(", moved +{}", span(moved)),
    };
    format!(
        "  {:<6} {}..{} {:>7} steps  {}  {accuracy}{moved}; {}  {}",
        recorded_boot.boot.to_string(),
        formatting::moment(place.from_ns).trim_end(),
        formatting::moment(place.until_ns).trim_end(),
        recorded_boot.steps,
        recorded_boot.fingerprint,
        formatting::tail_of(recorded_boot.tail, recorded_boot.runs_on),
        recorded_boot.file.display(),
    )
}

fn span(nanos: u64) -> String {
    match nanos {
        0..1_000_000 => format!("{} µs", nanos / 1_000),
        1_000_000.. => format!("{}.{} ms", nanos / 1_000_000, nanos / 100_000 % 10),
    }
}
