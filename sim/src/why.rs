//! Explains why a node was declared dead, was suspected, left, leads or has no leader, by listing
//! the recorded events that led to it.
//!
//! The search walks back from the fact: to the node that reported it, the suspicion, the failed
//! probe, its relays and connections, and the faults that were active. Every piece of evidence is a
//! trace event of the record; nothing is inferred beyond the order of events.
//!
//! `death` and `leader` walk back from their facts, `circumstances` looks around two nodes,
//! `evidence_text` puts a piece of evidence into words.

mod circumstances;
mod death;
mod evidence_text;
mod fault_period;
mod leader;
mod predicates;

use std::collections::BTreeMap;

use quorate_core::id::{NodeId, Peer, Term};
use quorate_core::membership::MemberEvent;
use quorate_core::notice::Notice;
use quorate_core::raft::{self, Role};
use serde::Serialize;

use self::evidence_text::to_evidence;
use crate::formatting;
use crate::record::{Record, TraceEvent};

/// What is asked about a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fact {
    /// A member marks it dead.
    Dead,
    /// Somebody suspects it.
    Suspect,
    /// Somebody saw it leave.
    Left,
    /// It leads.
    Leader,
    /// It knows no leader.
    NoLeader,
}

/// One recorded event that explains a fact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// Its number in the record.
    pub number: usize,
    /// The simulated time.
    pub at_ns: u64,
    /// To which node it happened, 0 for the simulation.
    pub node: u64,
    /// What it is evidence of.
    pub part: &'static str,
    /// What happened.
    pub words: String,
}

/// The evidence for the last such fact, or for the first one at or after a moment: the fact first,
/// then what led to it, nearest first. Nothing if there is no such fact.
#[must_use]
pub fn why(record: &Record, node: NodeId, fact: Fact, after: Option<u64>) -> Vec<Evidence> {
    let all = record.all.iter().enumerate();
    let mut facts = all.filter_map(|(number, it)| Some((number, finding(it, node, fact)?)));
    let found = match after {
        // A leader is missing for a while, so that may have begun before.
        Some(after) if fact == Fact::NoLeader => facts.find(|(number, _)| {
            let found = leader::next_leader(record, *number, node);
            found.is_none_or(|found| record.all[found].at_ns >= after)
        }),
        Some(after) => facts.find(|(number, _)| record.all[*number].at_ns >= after),
        None => facts.next_back(),
    };
    let Some((mut number, finding)) = found else {
        return Vec::new();
    };
    let mut explanation = Explanation {
        record,
        found: BTreeMap::new(),
    };
    match finding {
        Finding::Died(peer) => explanation.explain_death(number, peer),
        Finding::Suspected(peer) => explanation.explain_suspicion(number, peer, number),
        Finding::Leads(term) => explanation.explain_leader(number, node, term),
        Finding::Left(peer) => explanation.explain_leave(number, peer),
        Finding::NoLeader => number = explanation.explain_no_leader(number, node),
    }
    explanation.found.insert(number, "the fact");
    let evidence = explanation.found.into_iter().rev();
    evidence
        .map(|(number, part)| to_evidence(record, number, part, node, fact))
        .collect()
}

/// When the process of a node ended, if the node is down at that moment.
#[must_use]
pub fn down_since(record: &Record, node: NodeId, at_ns: u64) -> Option<u64> {
    let ends = |it: &&TraceEvent| it.is_end() && !it.what.is_recorder_stop();
    let mut own = record
        .all
        .iter()
        .filter(|it| it.node == Some(node) && it.at_ns <= at_ns);
    let last = own.rfind(|it| ends(it) || it.is_start());
    last.filter(ends).map(|it| it.at_ns)
}

/// Evidence as a line.
#[must_use]
pub fn line(evidence: &Evidence) -> String {
    let node = (evidence.node > 0).then_some(NodeId(evidence.node));
    let (part, what, number) = (evidence.part, &evidence.words, evidence.number);
    let words = format!("{part:<14} {what} (#{number})");
    formatting::line(evidence.at_ns, node, &words)
}

enum Finding {
    Died(Peer),
    Suspected(Peer),
    Left(Peer),
    Leads(Term),
    NoLeader,
}

fn finding(this: &TraceEvent, node: NodeId, fact: Fact) -> Option<Finding> {
    let is_own = this.node == Some(node);
    if fact == Fact::NoLeader && is_own && this.is_start() {
        return Some(Finding::NoLeader);
    }
    this.notices().find_map(|notice| match (fact, notice) {
        (Fact::Dead, Notice::Member(MemberEvent::Died { peer, .. })) => {
            (peer.node == node).then_some(Finding::Died(*peer))
        }
        (Fact::Suspect, Notice::Member(MemberEvent::Suspected { peer, .. })) => {
            (peer.node == node).then_some(Finding::Suspected(*peer))
        }
        (
            Fact::Leader,
            Notice::Raft(raft::Notice::RoleChanged {
                to: Role::Leader,
                term,
                ..
            }),
        ) => is_own.then_some(Finding::Leads(*term)),
        (Fact::Left, Notice::Member(MemberEvent::Left { peer })) => {
            (peer.node == node).then_some(Finding::Left(*peer))
        }
        (Fact::NoLeader, Notice::Leadership(state)) => {
            (is_own && state.leader.is_none()).then_some(Finding::NoLeader)
        }
        _ => None,
    })
}

/// The evidence gathered so far.
struct Explanation<'a> {
    record: &'a Record,
    found: BTreeMap<usize, &'static str>,
}

impl<'a> Explanation<'a> {
    fn add(&mut self, number: usize, part: &'static str) {
        self.found.entry(number).or_insert(part);
    }

    /// Adds the cause of a trace event, if it has one.
    fn add_cause(&mut self, number: usize, part: &'static str) {
        if let Some(cause) = self.record.all[number].cause {
            self.add(cause, part);
        }
    }

    /// The last trace event before `until` that satisfies `is`.
    fn last(&self, until: usize, is: impl Fn(&TraceEvent) -> bool) -> Option<usize> {
        self.record.all[..until].iter().rposition(is)
    }

    fn between(
        &self,
        from: usize,
        until: usize,
    ) -> impl Iterator<Item = (usize, &'a TraceEvent)> + use<'a> {
        self.record.all.iter().enumerate().take(until).skip(from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::des;
    use crate::plan::{Crash, Fault, Plan, Who};
    use crate::scenario::Scenario;

    fn crashed() -> Record {
        let mut plan = Plan::quiet("q", 3, 5);
        let crash = Fault::Crash(Who::Node(4), Crash::default());
        plan.schedule(5_000, crash);
        des::record(&plan).1
    }

    fn parts(evidence: &[Evidence]) -> Vec<&'static str> {
        evidence.iter().map(|piece| piece.part).collect()
    }

    #[test]
    fn death_is_explained_by_refusal_probe_crash_and_fault() {
        let record = crashed();
        let evidence = why(&record, NodeId(4), Fact::Dead, None);
        let parts = parts(&evidence);
        assert_eq!(parts[0], "the fact", "{evidence:?}");
        for part in ["relay asked", "process", "fault", "connection", "nack"] {
            assert!(parts.contains(&part), "{part}: {evidence:#?}");
        }
        assert!(
            evidence.iter().is_sorted_by(|a, b| a.number > b.number),
            "nearest first"
        );
        assert!(
            evidence
                .iter()
                .any(|piece| piece.words.contains("crash n4"))
        );
    }

    fn explained(events: &str, node: u64, fact: Fact, at_ms: Option<u64>) -> String {
        let text = format!("nodes 3\n{events}\nend at 29s");
        let plan = Scenario::parse("test", &text).unwrap().plan(1).unwrap();
        let at = at_ms.map(|it| it * 1_000_000);
        let evidence = why(&des::record(&plan).1, NodeId(node), fact, at);
        assert_eq!(parts(&evidence).first(), Some(&"the fact"));
        assert!(evidence.len() < 30, "{evidence:#?}");
        evidence.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn missing_leader_is_explained_by_the_voters_that_are_gone() {
        let events = "at 2s crash n1\nat 4s isolate n2";
        let text = explained(events, 3, Fact::NoLeader, None);
        for words in ["crash n1", "n2", "leader lost", "the others silent"] {
            assert!(text.contains(words), "{words}: {text}");
        }
        let events = "at 2s crash n1 n2\nat 5s restart all";
        let text = explained(events, 3, Fact::NoLeader, Some(4_000));
        assert!(
            text.contains("crash n1") && text.contains("crash n2"),
            "{text}"
        );
    }

    #[test]
    fn leave_is_explained_by_its_command_and_its_orderly_end() {
        let text = explained("at 3s leave n2", 2, Fact::Left, None);
        for words in ["is asked to leave", "command: leave n2", "saw n2#1 leave"] {
            assert!(text.contains(words), "{words}: {text}");
        }
        assert!(!text.contains("crash"), "{text}");
    }

    #[test]
    fn death_is_not_explained_by_an_earlier_one_that_was_refuted() {
        let text = explained(
            "at 2s pause n3 for 7s\nat 20s crash n3",
            3,
            Fact::Dead,
            None,
        );
        assert!(
            text.contains("crash n3") && !text.contains("pause"),
            "{text}"
        );
    }

    #[test]
    fn suspicion_of_a_paused_node_shows_the_probe_that_failed() {
        let text = explained("at 2s pause n3 for 7s", 3, Fact::Suspect, Some(0));
        assert!(text.contains("relay asked"), "{text}");
    }

    #[test]
    fn false_accusation_shows_the_local_health_score_of_the_accuser() {
        let events = "config membership.lifeguard.health_max 2\nat 5s deafen n1";
        let text = explained(events, 3, Fact::Dead, None);
        let words = "marks n3#1 dead (accused by n1 with local health score ";
        assert!(text.contains(words), "{text}");
        assert_eq!(text.matches("n1  dial failed").count(), 1, "{text}");
    }

    #[test]
    fn death_shows_the_own_probe_of_the_accuser_and_no_earlier_address() {
        let moves = "at 2s crash n3\nat 3s restart n3 at new address";
        for fault in ["at 8s crash n3 silently", "at 5s isolate n3"] {
            let text = explained(&format!("{moves}\n{fault}"), 3, Fact::Dead, None);
            assert!(text.contains("relay asked"), "{text}");
            assert!(
                !text.contains("told by        timer ProbeTimeout"),
                "{text}"
            );
            assert!(!text.contains("10.0.0.3:"), "{text}");
        }
    }

    #[test]
    fn instant_faults_are_evidence() {
        for fault in ["half-open n3 <-> all", "disk n3 error"] {
            let text = explained(&format!("at 3s {fault}"), 3, Fact::Dead, Some(0));
            assert!(text.contains(&format!("fault: {fault}")), "{text}");
        }
    }

    #[test]
    fn leader_by_transfer_is_explained_by_the_reason_of_the_transfer() {
        let text = explained("at 2s ask leader drain", 2, Fact::Leader, None);
        assert!(text.contains("hands over to n2 (Draining)"), "{text}");
    }

    #[test]
    fn former_leader_does_not_blame_its_own_predecessor() {
        let events = "at 1s transfer leadership to n2\nat 3s transfer leadership to n1\n\
                      at 5s crash n3\nat 6s pause n2 for 4s";
        let text = explained(events, 1, Fact::NoLeader, Some(8_000));
        assert!(!text.contains("last heartbeat"), "{text}");
        assert!(text.contains("pause n2"), "{text}");
    }

    #[test]
    fn absent_fact_has_no_evidence() {
        let record = crashed();
        assert_eq!(why(&record, NodeId(2), Fact::Dead, None), []);
        assert_eq!(why(&record, NodeId(4), Fact::Dead, Some(u64::MAX)), []);
    }

    #[test]
    fn leader_is_explained_by_its_votes_and_the_end_of_its_predecessor() {
        let plan = crate::scenarios::find("leader-crash").unwrap().plan(3);
        let (_, record) = des::record(&plan);
        let leads = |it: &TraceEvent| {
            let node = it
                .node
                .filter(|node| finding(it, *node, Fact::Leader).is_some());
            node.map(|node| (it.at_ns, node))
        };
        let (at, node) = record.all.iter().filter_map(leads).next_back().unwrap();
        let evidence = why(&record, node, Fact::Leader, Some(at));
        let parts = parts(&evidence);
        for part in [
            "vote",
            "vote given",
            "role",
            "last heartbeat",
            "process",
            "fault",
        ] {
            assert!(parts.contains(&part), "{part}: {evidence:#?}");
        }
    }
}
