//! The first event in which two runs differ.
//!
//! A run is compared as rows, one per trace event. Rows can be written to a file, so that the runs
//! of two versions of the code can be compared:
//!
//! ```text
//! number  nanoseconds  node  cause  event-hash  actions-hash  words
//! ```
//!
//! The columns are separated by tabs. A row's hashes cover its event and its actions completely;
//! its words are for the reader. Only an event that is not a step is hashed by its words.

use std::fmt::Write;

use quorate_core::id::NodeId;
use serde::Serialize;

use crate::formatting;
use crate::record::{Record, TraceEvent};
use crate::trace::digest;

/// How many equal rows are shown before the first difference.
pub const BEFORE: usize = 8;

/// One trace event, as compared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Row {
    /// The simulated time.
    pub at_ns: u64,
    /// The node's number, 0 for the simulation.
    pub node: u64,
    /// The number of the row that caused it.
    pub cause: Option<usize>,
    /// The hash of the event.
    pub event: u64,
    /// The hash of the node's actions.
    pub actions: u64,
    /// A description for the reader.
    pub words: String,
}

/// How two rows with the same number differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// The same event at the same node and time produced different actions: the code or the node's
    /// own randomness differs.
    Answer,
    /// The event, the node or the time differs, so the simulation around the nodes differs.
    Event,
    /// One run ended while the other continued.
    End,
}

/// The first difference of two runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    /// The number of the first differing row.
    pub number: usize,
    /// How the rows differ.
    pub kind: Kind,
    /// The last equal rows before it.
    pub before: Vec<(usize, Row)>,
    /// The row in either run.
    pub rows: [Option<Row>; 2],
    /// The chain of causes of the row in each run, nearest first.
    pub causes: [Vec<(usize, Row)>; 2],
}

/// The rows of a record.
#[must_use]
pub fn rows(record: &Record) -> Vec<Row> {
    record.all.iter().map(row).collect()
}

fn row(this: &TraceEvent) -> Row {
    let mut phrases = vec![formatting::trace_event(this)];
    let event = this.event().map_or_else(|| digest(&phrases[0]), digest);
    phrases.extend(formatting::actions(this.actions()));
    Row {
        at_ns: this.at_ns,
        node: this.node.map_or(0, |node| node.0),
        cause: this.cause,
        event,
        actions: digest(&this.actions()),
        words: phrases.join("; "),
    }
}

/// Rows as the text of a trace file.
#[must_use]
pub fn to_text(rows: &[Row]) -> String {
    let mut text = String::new();
    for (number, row) in rows.iter().enumerate() {
        let cause = row.cause.map_or("-".to_string(), |cause| cause.to_string());
        let words = row.words.replace(['\t', '\n'], " ");
        let _ = writeln!(
            text,
            "{number}\t{}\t{}\t{cause}\t{:016x}\t{:016x}\t{words}",
            row.at_ns, row.node, row.event, row.actions,
        );
    }
    text
}

/// Reads a trace file.
///
/// # Errors
/// A line is malformed; the message gives its number.
pub fn from_text(text: &str) -> Result<Vec<Row>, String> {
    let parse = |(number, line)| {
        parse_row(number, line).ok_or_else(|| format!("line {} is not a trace row", number + 1))
    };
    text.lines().enumerate().map(parse).collect()
}

fn parse_row(number: usize, line: &str) -> Option<Row> {
    let mut columns = line.splitn(7, '\t');
    let is_next = columns.next()?.parse() == Ok(number);
    let row = Row {
        at_ns: columns.next()?.parse().ok()?,
        node: columns.next()?.parse().ok()?,
        cause: columns.next()?.parse().ok(),
        event: u64::from_str_radix(columns.next()?, 16).ok()?,
        actions: u64::from_str_radix(columns.next()?, 16).ok()?,
        words: columns.next()?.to_string(),
    };
    (is_next && row.cause.is_none_or(|cause| cause < number)).then_some(row)
}

/// The first difference of two runs, if there is one.
#[must_use]
pub fn compare(one: &[Row], two: &[Row]) -> Option<Difference> {
    let place = |row: &Row| (row.at_ns, row.node, row.event);
    let alike = |one: &Row, two: &Row| place(one) == place(two) && one.actions == two.actions;
    let pairs = one.iter().zip(two);
    let number = pairs.take_while(|(one, two)| alike(one, two)).count();
    let rows = [one.get(number).cloned(), two.get(number).cloned()];
    let kind = match &rows {
        [None, None] => return None,
        [Some(one), Some(two)] if place(one) == place(two) => Kind::Answer,
        [Some(_), Some(_)] => Kind::Event,
        [None, Some(_)] | [Some(_), None] => Kind::End,
    };
    let before = (number.saturating_sub(BEFORE)..number).map(|at| (at, one[at].clone()));
    Some(Difference {
        number,
        kind,
        before: before.collect(),
        rows,
        causes: [causes(one, number), causes(two, number)],
    })
}

fn causes(rows: &[Row], number: usize) -> Vec<(usize, Row)> {
    let cause = |at: &usize| rows.get(*at).and_then(|row| row.cause);
    let chain = std::iter::successors(cause(&number), cause).take(BEFORE);
    let numbered = |at: usize| Some((at, rows.get(at)?.clone()));
    chain.filter_map(numbered).collect()
}

/// Formats a difference as lines of text.
#[must_use]
pub fn describe(difference: &Difference) -> Vec<String> {
    let mut lines = Vec::new();
    for (number, row) in &difference.before {
        lines.push(format!("    {}", line(*number, row)));
    }
    for (name, row) in ["a", "b"].iter().zip(&difference.rows) {
        let text = row.as_ref().map_or("the run has ended".to_string(), |row| {
            line(difference.number, row)
        });
        lines.push(format!("  {name} {text}"));
    }
    lines.push(match difference.kind {
        Kind::Answer => "the same event produced different actions".to_string(),
        Kind::Event => format!("the events differ: {}", columns(&difference.rows)),
        Kind::End => "one run ended while the other continued".to_string(),
    });
    for (name, chain) in ["a", "b"].iter().zip(&difference.causes) {
        for (number, row) in chain {
            lines.push(format!("  {name} caused by {}", line(*number, row)));
        }
    }
    lines
}

/// Names the columns in which two rows differ, since their descriptions may look equal.
fn columns(rows: &[Option<Row>; 2]) -> String {
    let [Some(one), Some(two)] = rows else {
        return String::new();
    };
    let mut differ = Vec::new();
    if one.at_ns != two.at_ns {
        differ.push(format!("at {} ns and at {} ns", one.at_ns, two.at_ns));
    }
    if one.node != two.node {
        differ.push("on different nodes".to_string());
    }
    if one.event != two.event {
        differ.push("with different content".to_string());
    }
    differ.join(", ")
}

fn line(number: usize, row: &Row) -> String {
    let node = (row.node > 0).then_some(NodeId(row.node));
    let line = formatting::line(row.at_ns, node, &row.words);
    format!("#{number:<6} {line}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::des;
    use crate::scenarios;

    fn run(seed: u64) -> Vec<Row> {
        rows(&des::record(&scenarios::find("split-brain").unwrap().plan(seed)).1)
    }

    #[test]
    fn a_run_equals_itself_and_its_own_file() {
        let one = run(1);
        assert_eq!(compare(&one, &run(1)), None);
        let read = from_text(&to_text(&one)).unwrap();
        assert_eq!(read, one);
    }

    #[test]
    fn the_first_difference_is_found_and_named() {
        let one = run(1);
        let mut two = one.clone();
        two[700].actions ^= 1;
        two[900].event ^= 1;
        let found = compare(&one, &two).unwrap();
        assert_eq!((found.number, found.kind), (700, Kind::Answer));
        assert_eq!(found.before.len(), BEFORE);
        two[700].actions ^= 1;
        assert_eq!(
            compare(&one, &two).map(|d| (d.number, d.kind)),
            Some((900, Kind::Event))
        );
        let found = compare(&one, &one[..500]).unwrap();
        assert_eq!((found.number, found.kind), (500, Kind::End));
        assert!(
            describe(&found)
                .iter()
                .any(|line| line.contains("the run has ended"))
        );
        let mut two = one.clone();
        two[600].at_ns += 1;
        let told = describe(&compare(&one, &two).unwrap());
        assert!(
            told.iter()
                .any(|line| line.starts_with("the events differ: at ")),
            "{told:?}"
        );
        assert!(compare(&one, &run(2)).is_some());
    }

    #[test]
    fn malformed_trace_is_refused_with_its_line_number() {
        let text = to_text(&run(1)[..3]);
        assert!(
            from_text(&format!("{text}nonsense\n"))
                .unwrap_err()
                .contains("line 4")
        );
        assert!(from_text("1\t0\t1\t-\t0\t0\tskipped a row\n").is_err());
    }
}
