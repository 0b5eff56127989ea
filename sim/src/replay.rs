//! Inspects a recorded run: prints a window of its events, or steps through them one by one.
//!
//! Node states are recomputed on demand. A state is a function of the boot's events, and replaying
//! them costs less than storing every state.

use std::fmt::Write as _;
use std::io::{self, BufRead, Write};

use quorate_core::id::{LogIndex, NodeId};

use crate::record::{Record, TraceEvent};
use crate::span::Span;
use crate::{formatting, timeline};

/// The entries at the end of a log that are shown.
const TAIL: u64 = 5;

/// The commands of the stepper.
const HELP: &str = "n or enter next, b back, s [node] state, q quit";

/// A filter for trace events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The start of the window, inclusive.
    pub from_ns: u64,
    /// The end of the window, inclusive.
    pub until_ns: u64,
    /// Only this node's events and those of the whole simulation; `None` means all.
    pub node: Option<NodeId>,
}

impl Window {
    /// Whether a trace event passes the filter.
    #[must_use]
    pub fn holds(&self, this: &TraceEvent) -> bool {
        let is_node = self.node.is_none() || this.node.is_none() || this.node == self.node;
        is_node && (self.from_ns..=self.until_ns).contains(&this.at_ns)
    }
}

/// Parses a time such as `12.4s`, `900ms`, or seconds without a unit, into nanoseconds.
///
/// # Errors
/// The text is not a time.
pub fn span(text: &str) -> Result<u64, String> {
    let span = Span::parse(text).or_else(|| Span::parse(&format!("{text}s")));
    span.map(Span::ns)
        .ok_or_else(|| format!("`{text}` is not a time; write 12.4s or 900ms"))
}

/// Parses a node id such as `n3` or `3`.
///
/// # Errors
/// The text is not a node id.
pub fn node(text: &str) -> Result<NodeId, String> {
    let number = text.trim_prefix('n').parse();
    number
        .map(NodeId)
        .map_err(|_| format!("`{text}` is not a node; write n3"))
}

/// The events within a window, as lines.
#[must_use]
pub fn lines(record: &Record, window: Window) -> Vec<String> {
    let wanted = record.all.iter().filter(|this| window.holds(this));
    wanted.flat_map(timeline::lines).collect()
}

/// Steps through the events of a window, reading one command per line from `input`.
///
/// # Errors
/// Reading `input` or writing `out` fails.
pub fn step(
    record: &Record,
    window: Window,
    input: impl BufRead,
    mut out: impl Write,
) -> io::Result<()> {
    let is_stop = |number: &usize| window.holds(&record.all[*number]);
    let stops: Vec<usize> = (0..record.all.len()).filter(is_stop).collect();
    writeln!(out, "{} events; {HELP}", stops.len())?;
    let mut place: Option<usize> = None;
    for line in input.lines() {
        let line = line?;
        let mut words = line.split_whitespace();
        match words.next() {
            None | Some("n") => {
                let next = place.map_or(0, |place| place + 1);
                if next >= stops.len() {
                    writeln!(out, "that was the last event")?;
                    continue;
                }
                place = Some(next);
                print_event(record, stops[next], &mut out)?;
            }
            Some("b") => {
                place = place.and_then(|place| place.checked_sub(1));
                match place {
                    Some(place) => print_event(record, stops[place], &mut out)?,
                    None => writeln!(out, "before the first event")?,
                }
            }
            Some("s") => {
                let trace_events = place.map_or(stops.first().copied(), |p| Some(stops[p] + 1));
                let trace_events = trace_events.unwrap_or(0);
                let shown = place.and_then(|place| record.all[stops[place]].node);
                match words.next().map(node).transpose() {
                    Ok(named) => match named.or(shown).or(window.node) {
                        Some(node) => write!(out, "{}", state(record, trace_events, node))?,
                        None => writeln!(out, "name a node, as in `s n3`")?,
                    },
                    Err(problem) => writeln!(out, "{problem}")?,
                }
            }
            Some("q") => break,
            Some(_) => writeln!(out, "{HELP}")?,
        }
        out.flush()?;
    }
    Ok(())
}

fn print_event(record: &Record, number: usize, out: &mut impl Write) -> io::Result<()> {
    let this = &record.all[number];
    writeln!(out, "{}", headline(number, this))?;
    if let Some(cause) = this.cause {
        let headline = headline(cause, &record.all[cause]);
        writeln!(out, "    caused by {headline}")?;
    }
    for action in formatting::actions(this.actions()) {
        writeln!(out, "    {action}")?;
    }
    Ok(())
}

fn headline(number: usize, this: &TraceEvent) -> String {
    let (moment, node) = (formatting::moment(this.at_ns), formatting::node(this.node));
    let words = formatting::trace_event(this);
    format!("#{number} {moment} {node} {words}")
}

/// Describes a node's state after the first `trace_events` events of a run.
#[must_use]
pub fn state(record: &Record, trace_events: usize, node: NodeId) -> String {
    let Some(boot) = record.node_after(trace_events, node) else {
        return format!("{node} has no running process\n");
    };
    let view = boot.node.view();
    let status = view.status();
    let leader = formatting::or_nobody(status.leader);
    let (written, durable) = view.records();
    let mut text = format!(
        "{} {:?} in term {}, leader {leader}, quorum {}, commit {}, applied {}, \
         records {} of {} durable\n",
        status.me,
        status.role,
        status.term,
        if status.has_quorum { "yes" } else { "no" },
        status.commit.0,
        status.applied.0,
        durable.0,
        written.0,
    );
    for member in view.membership().members() {
        let link = view.link(member.node).map_or("", |_| "connected");
        let _ = writeln!(
            text,
            "  member {:<5} {:<8} incarnation {:<5} {link}",
            member.peer().to_string(),
            format!("{:?}", member.state),
            member.incarnation.to_string(),
        );
    }
    let last = view.raft().last_index().0;
    for index in last.saturating_sub(TAIL - 1).max(1)..=last {
        if let Some(entry) = view.raft().entry(LogIndex(index)) {
            let is_committed = index <= view.raft().commit().0;
            let _ = writeln!(
                text,
                "  entry {index} of term {}, {} bytes{}",
                entry.term,
                entry.data.len(),
                if is_committed { ", committed" } else { "" },
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::des;
    use crate::plan::Plan;
    use crate::scenarios;

    fn plan() -> Plan {
        scenarios::find("leader-crash").unwrap().plan(3)
    }

    fn typed(input: &str, window: Window) -> String {
        let (_, record) = des::record(&plan());
        let mut out = Vec::new();
        step(&record, window, input.as_bytes(), &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn spans_and_nodes_are_read_as_people_write_them() {
        assert_eq!(span("12.4s"), Ok(12_400_000_000));
        assert_eq!(span("900ms"), Ok(900_000_000));
        assert_eq!(span("2"), Ok(2_000_000_000));
        assert_eq!(span("0.5ms"), Ok(500_000));
        for wrong in ["", "s", "-1s", "1.2.3s", "soon", "99999999999s"] {
            assert!(span(wrong).is_err(), "{wrong}");
        }
        assert_eq!((node("n3"), node("3")), (Ok(NodeId(3)), Ok(NodeId(3))));
        assert!(node("leader").is_err());
    }

    #[test]
    fn stepper_moves_forward_and_back_and_shows_states() {
        let window = Window {
            from_ns: 3_000_000_000,
            until_ns: 4_000_000_000,
            node: Some(NodeId(2)),
        };
        let out = typed("\nn\nb\ns\nwalk\ns n99\nb\nb\nq\nn\n", window);
        let events: Vec<&str> = out.lines().filter(|line| line.starts_with('#')).collect();
        assert_eq!(events.len(), 3, "{out}");
        assert_eq!(events[0], events[2], "back is where it was");
        assert_ne!(events[0], events[1]);
        assert!(events.iter().all(|line| line.contains(" n2 ")), "{out}");
        assert!(
            out.contains("n2#1 ") && out.contains("member n1#1"),
            "{out}"
        );
        assert!(out.contains("  entry "), "{out}");
        assert!(out.contains("n99 has no running process"));
        assert!(
            out.ends_with("before the first event\nbefore the first event\n"),
            "{out}"
        );
    }

    #[test]
    fn a_window_has_a_part_of_all_events() {
        let (_, record) = des::record(&plan());
        let all = timeline::all(&record);
        let window = Window {
            from_ns: 0,
            until_ns: 2_000_000_000,
            node: Some(NodeId(1)),
        };
        let some = lines(&record, window);
        assert!(some.len() > 3 && some.len() < all.len());
        assert!(some.iter().all(|line| all.contains(line)));
        assert!(
            some.iter()
                .all(|line| line.contains(" n1  ") || line.contains(" --  "))
        );
    }
}
