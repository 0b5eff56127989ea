//! Reads recordings of real nodes, and prints their replay.

use std::path::PathBuf;

use serde_json::json;

use super::debugging::Replay;
use super::{Failure, VerbResult, complain, exit_code, say};
use crate::formatting;
use crate::recording_import::{self, ImportedRecordings, RecordedBoot};

pub(super) fn read(paths: &[PathBuf]) -> Result<ImportedRecordings, Failure> {
    let imported =
        recording_import::read(paths).map_err(|error| match error.is_nondeterminism() {
            true => Failure::nondeterminism(format!("nondeterminism, or other code: {error}")),
            false => error.into(),
        })?;
    for file in &imported.skipped {
        complain(format!(
            "{}: skipped, it has no intact start",
            file.display()
        ));
    }
    for boot in &imported.recorded_boots {
        if let Some(panic) = &boot.panic {
            complain(format!("{}: {panic}", boot.file.display()));
        }
    }
    Ok(imported)
}

pub(super) fn replay(paths: &[PathBuf], args: &Replay, json: bool) -> VerbResult {
    let imported = read(paths)?;
    let boots = &imported.recorded_boots;
    if let Some(node) = args
        .node
        .filter(|node| boots.iter().all(|it| it.boot.node != *node))
    {
        return Err(format!("there is no recording of {node}").into());
    }
    let events = args.lines(&imported.record, json)?;
    let fingerprint = imported.fingerprint();
    let unmet = args.expect.as_ref().filter(|it| **it != fingerprint);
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
            let what = format!("other recordings, or other code: --expect has {expected}");
            Err(Failure::nondeterminism(what))
        }
        None => Ok(exit_code(is_complete)),
    }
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
            "t=0 is second {seconds}.{millis:03} of Unix time by the wall clocks"
        ));
    }
    if imported.drift_ns > 0 {
        say(format!(
            "the clocks drifted apart: moments of different nodes are comparable to {} only",
            span(imported.drift_ns)
        ));
    }
}

fn line((index, recorded_boot): (usize, &RecordedBoot)) -> String {
    let place = &recorded_boot.place;
    let accuracy = match (place.earlier_ns, place.later_ns) {
        (Some(0), Some(0)) if index == 0 => "the other clocks are compared with its".to_string(),
        (Some(earlier), Some(later)) => format!("true within -{} +{}", span(earlier), span(later)),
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
        formatting::tail_of(recorded_boot.tail),
        recorded_boot.file.display(),
    )
}

fn span(nanos: u64) -> String {
    match nanos {
        0..1_000_000 => format!("{} µs", nanos / 1_000),
        1_000_000.. => format!("{}.{} ms", nanos / 1_000_000, nanos / 100_000 % 10),
    }
}
