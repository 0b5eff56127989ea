//! The timeline of a run, one line for each change of state, with its cause:
//!
//! ```text
//! t=12.431s n3  term 4 Follower→PreCandidate         (no heartbeat 287 ms)
//! ```

use quorate_core::gossip::StateEvent;
use quorate_core::id::NodeId;
use quorate_core::node::Action;
use quorate_core::notice::Notice;

use crate::formatting::{self, Change};
use crate::record::{Record, TraceEvent};
use crate::simulation::is_plan_ticket;

/// The line of a change, with its cause in a column of its own.
fn line(at_ns: u64, node: Option<NodeId>, Change { what, why }: &Change) -> String {
    match why.as_str() {
        "" => formatting::line(at_ns, node, what),
        why => formatting::line(at_ns, node, &format!("{what:<34} ({why})")),
    }
}

/// The lines of one trace event: each change of state it caused, and each answer to a command of
/// the plan. Writes to gossiped keys are left out: every node reports each of them.
#[must_use]
pub fn lines(this: &TraceEvent) -> Vec<String> {
    let plain = |words: String| formatting::line(this.at_ns, this.node, &words);
    if this.event().is_none() {
        return vec![plain(formatting::trace_event(this))];
    }
    let mut lines = Vec::new();
    for action in this.actions() {
        if let Action::Reply { ticket, answer } = action
            && is_plan_ticket(*ticket)
        {
            lines.push(plain(formatting::answer(answer)));
        } else if let Action::Notify(notice) = action
            && !matches!(notice, Notice::State(StateEvent::Changed { .. }))
        {
            let change = formatting::notice_among(this.actions(), notice, this.sender());
            lines.push(line(this.at_ns, this.node, &change));
        }
    }
    lines
}

/// All events, as lines.
#[must_use]
pub fn all(record: &Record) -> Vec<String> {
    record.all.iter().flat_map(lines).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::des;
    use crate::plan::Plan;

    #[test]
    fn deleted_register_returns_with_a_higher_version() {
        let text = "nodes 3\nat 2s ask n1 write k a\nat 3s ask n2 delete k if version 2\n\
                    at 4s ask n3 delete k\nat 5s ask n1 write k b if version 0\nend at 8s";
        let (outcome, record) = des::record(&Plan::from_text("t", text).unwrap());
        assert_eq!(outcome.violation, None);
        let lines = all(&record).join("\n");
        for words in [
            "the register has version 1",
            "n3  answers: Deleted",
            "n1  answers: Written { version: 2 }",
        ] {
            assert!(lines.contains(words), "{words}: {lines}");
        }
    }

    #[test]
    fn timeline_shows_answers_and_orderly_ends_and_no_gossiped_writes() {
        let text = "nodes 4\nvoters 3\nat 2s ask n1 write colour blue\nat 3s ask n2 read colour\n\
                    at 3s ask n2 status\nat 3s ask n2 members\nat 4s leave n4\nend at 8s";
        let plan = Plan::from_text("t", text).unwrap();
        let lines = all(&des::record(&plan).1).join("\n");
        for words in [
            "n1  answers: Written { version: 1 } at entry",
            "n2  answers: \"blue\", version 1",
            "voters n1 n2 n3",
            "n2  answers: [n1#1 alive, n2#1 alive, n3#1 alive, n4#1 alive]",
            "n4  process ends (it is out of the cluster)",
        ] {
            assert!(lines.contains(words), "{words}: {lines}");
        }
        assert!(!lines.contains("crash") && !lines.contains("is written"));
    }

    #[test]
    fn a_line_names_moment_node_and_cause_in_columns() {
        let change = Change {
            what: "term 4 Follower→PreCandidate".to_string(),
            why: "no heartbeat 287 ms".to_string(),
        };
        let text = line(12_431_900_000, Some(NodeId(3)), &change);
        let expected = "t=12.431s n3  term 4 Follower→PreCandidate       (no heartbeat 287 ms)";
        assert_eq!(text, expected);
        let early = line(31_000_000, None, &change);
        assert_eq!(early.find('('), text.find('('), "columns");
    }
}
