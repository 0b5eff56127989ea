//! The `view` subcommand, which draws a run into one HTML file.

use std::path::{Path, PathBuf};

use serde_json::json;

use super::replay::read_recordings;
use super::{OK, VerbResult, complain, debugging, say};
use crate::engine::des;
use crate::formatting::joined;
use crate::recording_import::is_recording_path;
use crate::replay;
use crate::view::{Caption, Page, Window, build_model, render};

/// What to draw, and where to write it.
#[derive(clap::Args, Debug)]
pub(super) struct Args {
    /// A scenario name, a scenario or plan file, `swarm` for a random plan from the seed, a
    /// recording of a real node, or a directory of recordings.
    what: String,
    /// The seed. Default: the seed in the file, or 1.
    #[arg(long)]
    seed: Option<u64>,
    /// Open the page at this time, such as 12.4s. Default: 2 s before a violation, or 0.
    #[arg(long, value_parser = replay::span)]
    from: Option<u64>,
    /// The length of time in view when the page opens, such as 2s.
    #[arg(long = "for", value_parser = replay::span)]
    length: Option<u64>,
    /// The file to write, or `-` for the standard output.
    #[arg(short, long)]
    out: PathBuf,
}

/// Writes the page. The exit code says whether that worked, not how the run ended.
pub(super) fn run(args: &Args, json: bool) -> VerbResult {
    let window = Window {
        from_us: args.from.map(|nanos| nanos / 1_000),
        for_us: args.length.map(|nanos| nanos / 1_000),
    };
    let (caption, record) = if is_recording_path(Path::new(&args.what)) {
        let imported = read_recordings(&[PathBuf::from(&args.what)])?;
        let caption = Caption {
            name: format!("recording of {}", joined(imported.record.nodes(), " ")),
            detail: args.what.clone(),
            trace: imported.fingerprint(),
            ..Caption::default()
        };
        (caption, imported.record)
    } else {
        let plan = debugging::find(&args.what, args.seed)?;
        let (report, record) = des::record(&plan);
        (Caption::of_run(&plan, &report), record)
    };
    let page = render(&caption, &build_model(&record), window);
    if args.out == Path::new("-") {
        say(&page.html);
        return Ok(OK);
    }
    let made = args.out.parent().map_or(Ok(()), std::fs::create_dir_all);
    let file = args.out.display().to_string();
    made.and_then(|()| std::fs::write(&args.out, &page.html))
        .map_err(|error| format!("page {file}: {error}"))?;
    print_summary(&file, &caption, &page, json);
    Ok(OK)
}

fn print_summary(file: &str, caption: &Caption, page: &Page, json: bool) {
    let violation = caption.violation.as_ref();
    if json {
        let object = json!({
            "file": file,
            "bytes": page.html.len(),
            "name": caption.name,
            "detail": caption.detail,
            "trace": caption.trace,
            "ok": violation.is_none() && caption.unmet.is_empty(),
            "violation": violation.map(|violation| violation.checker),
            "violation_at_ns": violation.map(|violation| violation.at_ns),
            "from_us": page.from_us,
            "to_us": page.to_us,
            "messages": page.messages,
            "messages_left_out": page.messages_left_out,
            "events_left_out": page.events_left_out,
        });
        return say(object);
    }
    if let Some(violation) = violation {
        say(format!("VIOLATION {violation}"));
    }
    for unmet in &caption.unmet {
        say(format!("UNMET {unmet}"));
    }
    let kib = page.html.len() / 1024;
    say(format!("{file}: {kib} KiB, {} messages", page.messages));
    let (messages, events) = (page.messages_left_out, page.events_left_out);
    if messages > 0 || events > 0 {
        complain(format!(
            "{messages} messages and {events} events are omitted to limit the page's size"
        ));
    }
}
