//! Renders one HTML file: the view model as compact JSON, and the script that draws it.
//!
//! Everything is inline, and a content security policy forbids the page to fetch anything. The JSON
//! is in a script element of a type that browsers do not run. Each `<` in it is escaped, so no text
//! can close the element.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::view_model::{Delivery, Event, Lane, Sent, ViewModel};
use crate::checkers::Violation;
use crate::plan::Plan;
use crate::report::Report;

/// A page holds at most this many messages.
const MESSAGES_MAX: usize = 30_000;
/// A page holds at most this many events.
const EVENTS_MAX: usize = 60_000;
/// A lane holds at most this many changes of only its commit index and last index.
const LOG_CHANGES_MAX: usize = 20_000;
/// The initial window starts this long before a violation.
const BEFORE_VIOLATION_US: u64 = 2_000_000;
/// The initial window ends this long after a violation.
const AFTER_VIOLATION_US: u64 = 150_000;

const TEMPLATE: &str = include_str!("page/page.html");
/// Colours and helpers shared with the page that a running node serves.
const PALETTE: &str = include_str!("page/palette.css");
const DRAWING: &str = include_str!("page/drawing.js");
const STYLE: &str = include_str!("page/style.css");
const SCRIPT: [&str; 7] = [
    DRAWING,
    include_str!("page/model.js"),
    include_str!("page/diagram.js"),
    include_str!("page/messages.js"),
    include_str!("page/panel.js"),
    include_str!("page/main.js"),
    include_str!("page/selftest.js"),
];

/// The time range that the page shows when it opens, in simulated microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Window {
    /// The start; by default shortly before the violation, or else 0.
    pub from_us: Option<u64>,
    /// The length; by default up to just after the violation, or else to the end.
    pub for_us: Option<u64>,
}

/// A rendered page, and figures about its content.
#[derive(Clone, Debug)]
pub struct Page {
    /// The file's text.
    pub html: String,
    /// The start of the initial window, in simulated microseconds.
    pub from_us: u64,
    /// The end of the initial window.
    pub to_us: u64,
    /// How many messages it holds.
    pub messages: usize,
    /// How many messages it omits to limit its size.
    pub messages_left_out: u64,
    /// How many events it omits to limit its size.
    pub events_left_out: usize,
}

/// The heading of a page: which run it shows, and the result.
#[derive(Clone, Debug, Default)]
pub struct Caption {
    /// The name of the plan, or the nodes of the recordings.
    pub name: String,
    /// The seed and the mutant, or the path of the recordings.
    pub detail: String,
    /// The hash of everything that happened.
    pub trace: String,
    /// Whether checkers ran. They do not run on recordings.
    pub is_checked: bool,
    /// The violation that a checker found.
    pub violation: Option<Violation>,
    /// The expectations that were not met.
    pub unmet: Vec<String>,
}

impl Caption {
    /// The caption for a simulated run.
    #[must_use]
    pub fn of_run(plan: &Plan, report: &Report) -> Caption {
        let mutant = plan.mutant.as_ref();
        let mutant = mutant.map_or_default(|mutant| format!(" · {mutant}"));
        Caption {
            name: plan.name.clone(),
            detail: format!("seed {}{mutant}", plan.seed),
            trace: report.trace.clone(),
            is_checked: true,
            violation: report.violation.clone(),
            unmet: report.unmet().map(ToString::to_string).collect(),
        }
    }
}

/// Makes the page of a run.
#[must_use]
pub fn render(caption: &Caption, view_model: &ViewModel, window: Window) -> Page {
    let (from_us, to_us) = initial_window(caption, view_model, window);
    let kept = select_messages(&view_model.messages, from_us, to_us, MESSAGES_MAX);
    let messages_left_out = (view_model.messages.len() - kept.len()) as u64;
    let kept_events = select_events(&view_model.events, from_us, to_us);
    let events_left_out = view_model.events.len() - kept_events.len();
    let event_kinds = || view_model.events.iter().map(|it| it.kind);
    let count = |kind| event_kinds().filter(|it| *it == kind).count();
    let kinds: BTreeSet<_> = kept.iter().map(|sent| sent.kind).collect();
    let kinds: Vec<_> = kinds.into_iter().collect();
    let violation = caption.violation.as_ref().map(|violation| {
        let at = violation.at_ns / 1_000;
        json!({ "checker": violation.checker, "at": at, "what": violation.what })
    });
    let data = json!({
        "name": caption.name,
        "detail": caption.detail,
        "nodes": column(&view_model.nodes, |node| node.0),
        "voters": column(&view_model.voters, |node| node.0),
        "end": view_model.end,
        "trace": caption.trace,
        "checked": caption.is_checked,
        "window": [from_us, to_us],
        "violation": violation,
        "unmet": caption.unmet,
        "kinds": kinds,
        "lanes": column(&view_model.lanes, |it| lane(it, from_us, to_us, LOG_CHANGES_MAX)),
        "events": events(&kept_events),
        "events_left_out": events_left_out,
        "acked": count("acked"),
        "stale": count("stale"),
        "cuts": column(&view_model.cuts, |it| [it.at, it.from, it.to, u64::from(it.is_cut)]),
        "messages": message_columns(&kept, &kinds),
        "left_out": messages_left_out,
    });
    let title = format!("{} · {}", caption.name, caption.detail);
    let parts = [
        ("<!--title-->", text_as_markup(&title)),
        ("/*style*/", [PALETTE, STYLE].concat()),
        ("<!--data-->", data_as_markup(&data)),
        ("/*script*/", SCRIPT.concat()),
    ];
    Page {
        html: fill(TEMPLATE, &parts),
        from_us,
        to_us,
        messages: kept.len(),
        messages_left_out,
        events_left_out,
    }
}

/// The initial window: the requested one, else the time around the violation, else the whole run.
fn initial_window(caption: &Caption, view_model: &ViewModel, window: Window) -> (u64, u64) {
    let end = view_model.end.max(1);
    let violation_at = caption.violation.as_ref().map(|v| v.at_ns / 1_000);
    let from = match (window.from_us, violation_at) {
        (Some(from), _) => from.min(end - 1),
        (None, Some(at)) => at.saturating_sub(BEFORE_VIOLATION_US),
        (None, None) => 0,
    };
    let to = match (window.for_us, window.from_us, violation_at) {
        (Some(length), _, _) => from.saturating_add(length.max(1)),
        (None, None, Some(at)) => at + AFTER_VIOLATION_US,
        (None, Some(_), _) | (None, None, None) => end,
    };
    (from, to)
}

/// Selects at most `most` messages: first those in the window, then those that are not routine.
fn select_messages(messages: &[Sent], from: u64, to: u64, most: usize) -> Vec<&Sent> {
    let mut kept: Vec<&Sent> = messages.iter().collect();
    if kept.len() > most {
        kept.sort_by_key(|sent| (!(from..=to).contains(&sent.at), sent.is_folded));
        kept.truncate(most);
        kept.sort_by_key(|sent| sent.at);
    }
    kept
}

/// Selects events like messages; answers to writes are routine. Reversed index bits thin them
/// evenly, because a gap would look like an outage.
fn select_events(events: &[Event], from: u64, to: u64) -> Vec<&Event> {
    let mut kept: Vec<_> = events.iter().enumerate().collect();
    kept.sort_by_key(|(index, event)| {
        let is_outside = !(from..=to).contains(&event.at);
        let is_routine = matches!(event.kind, "acked" | "stale" | "conflict");
        (is_outside, is_routine, index.reverse_bits())
    });
    kept.truncate(EVENTS_MAX);
    kept.sort_by_key(|(index, _)| *index);
    kept.into_iter().map(|(_, event)| event).collect()
}

/// Delta-encodes ascending times.
fn deltas(moments: impl Iterator<Item = u64>) -> Vec<u64> {
    let mut before = 0;
    moments
        .map(|at| at - std::mem::replace(&mut before, at))
        .collect()
}

/// One field of each row.
fn column<R, T>(rows: impl IntoIterator<Item = R>, field: impl Fn(R) -> T) -> Vec<T> {
    rows.into_iter().map(field).collect()
}

/// Encodes the changes of a lane. Those that only move the log are thinned to `most`, like events;
/// a change that is left out becomes part of the next one.
fn lane(lane: &Lane, from: u64, to: u64, most: usize) -> Value {
    let all = &lane.changes;
    let is_of_log = |index: &usize| {
        all[*index]
            .1
            .keys()
            .all(|it| it == "commit" || it == "last")
    };
    let mut of_log = Vec::from_iter((0..all.len().saturating_sub(1)).filter(is_of_log));
    of_log.sort_by_key(|index| (!(from..=to).contains(&all[*index].0), index.reverse_bits()));
    let left_out = BTreeSet::from_iter(of_log.into_iter().skip(most));
    let (mut kept, mut merged) = (Vec::new(), Map::new());
    for (index, (at, changes)) in all.iter().enumerate() {
        merged.extend(changes.clone());
        if !left_out.contains(&index) {
            kept.push((*at, std::mem::take(&mut merged)));
        }
    }
    let at = deltas(kept.iter().map(|(at, _)| *at));
    json!({ "at": at, "changes": column(kept, |(_, changes)| changes) })
}

fn events(events: &[&Event]) -> Value {
    json!({
        "at": deltas(events.iter().map(|event| event.at)),
        "node": column(events, |event| event.lane),
        "kind": column(events, |event| event.kind),
        "text": column(events, |event| &event.text),
    })
}

/// Encodes the messages by column. `kind` is an index into `kinds`. `delivery` is the latency, -1
/// for lost, -2 for still in flight, or -3 for unknown.
fn message_columns(messages: &[&Sent], kinds: &[(&str, &str)]) -> Value {
    let delivery = |sent: &&Sent| match sent.delivery {
        Delivery::Delivered(us) => json!(us),
        Delivery::Lost => json!(-1),
        Delivery::InFlight => json!(-2),
        Delivery::Unknown => json!(-3),
    };
    json!({
        "at": deltas(messages.iter().map(|sent| sent.at)),
        "from": column(messages, |sent| sent.from),
        "to": column(messages, |sent| sent.to),
        "kind": column(messages, |sent| kinds.binary_search(&sent.kind).ok()),
        "folded": column(messages, |sent| u8::from(sent.is_folded)),
        "delivery": column(messages, delivery),
        "text": column(messages, |sent| &sent.text),
    })
}

/// Serializes JSON for a script element. Escapes `<`, so that nothing in it can be markup.
fn data_as_markup(data: &Value) -> String {
    data.to_string().replace('<', "\\u003c")
}

/// Escapes text for HTML.
fn text_as_markup(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

/// Replaces each placeholder with its part, in template order. Inserted parts are not searched.
fn fill(template: &str, parts: &[(&str, String)]) -> String {
    let mut rest = template;
    let mut page = String::new();
    for (placeholder, part) in parts {
        let (before, after) = rest.split_once(placeholder).unwrap_or((rest, ""));
        page.push_str(before);
        page.push_str(part);
        rest = after;
    }
    page + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(at: u64, is_folded: bool) -> Sent {
        Sent {
            at,
            from: 1,
            to: 2,
            kind: ("Ping", "membership"),
            is_folded,
            text: String::new(),
            delivery: Delivery::Lost,
        }
    }

    #[test]
    fn routine_messages_outside_the_window_are_dropped_first() {
        let flags = [(1, true), (2, false), (5, true), (6, false), (9, true)];
        let messages: Vec<Sent> = flags.map(|(at, folded)| sent(at, folded)).into();
        let kept = |most| -> Vec<u64> {
            select_messages(&messages, 5, 8, most)
                .iter()
                .map(|sent| sent.at)
                .collect()
        };
        assert_eq!(kept(5), [1, 2, 5, 6, 9]);
        assert_eq!(kept(3), [2, 5, 6]);
        assert_eq!(kept(1), [6]);
    }

    #[test]
    fn thinned_lane_keeps_its_window_and_the_state_at_each_other_change() {
        let change = |at| match at {
            50 => (at, Map::from_iter([("term".into(), 2.into())])),
            _ => (at, Map::from_iter([("commit".into(), at.into())])),
        };
        let busy = Lane {
            changes: (1..=100).map(change).collect(),
            ..Lane::default()
        };
        let changes = json!([
            { "commit": 10 }, { "commit": 11 }, { "commit": 49, "term": 2 }, { "commit": 100 },
        ]);
        let expected = json!({ "at": [10, 1, 39, 50], "changes": changes });
        assert_eq!(lane(&busy, 10, 11, 2), expected);
    }

    #[test]
    fn inserted_part_is_not_searched_for_placeholders() {
        let parts = [("{a}", "{b}".to_string()), ("{b}", "x".to_string())];
        assert_eq!(fill("1{a}2{b}3", &parts), "1{b}2x3");
        let all = ["<!--title-->", "/*style*/", "<!--data-->", "/*script*/"];
        let places: Vec<_> = all.map(|placeholder| TEMPLATE.find(placeholder)).into();
        assert!(places.is_sorted() && places[0].is_some(), "{places:?}");
    }

    #[test]
    fn initial_window_is_the_requested_one_or_precedes_the_violation() {
        let view_model = ViewModel {
            end: 9_000_000,
            ..ViewModel::default()
        };
        let mut caption = Caption::default();
        let window = |from_us, for_us| Window { from_us, for_us };
        let all = window(None, None);
        assert_eq!(initial_window(&caption, &view_model, all), (0, 9_000_000));
        let asked = window(Some(4_000_000), Some(500_000));
        assert_eq!(
            initial_window(&caption, &view_model, asked),
            (4_000_000, 4_500_000)
        );
        caption.violation = Some(Violation {
            checker: "progress",
            at_ns: 8_000_000_000,
            what: String::new(),
        });
        assert_eq!(
            initial_window(&caption, &view_model, all),
            (6_000_000, 8_150_000)
        );
        assert_eq!(
            initial_window(&caption, &view_model, asked),
            (4_000_000, 4_500_000)
        );
    }
}
