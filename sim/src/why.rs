//! Explains why a node was declared dead, was suspected, left, leads or has no leader, by listing
//! the recorded events that led to it.
//!
//! The search walks back from the fact: to the node that reported it, the suspicion, the failed
//! probe, its relays and connections, and the faults that were active. Every piece of evidence is a
//! trace event of the record; nothing is inferred beyond the order of events.
//!
//! In order, the file holds the facts, the searches that explain a death and a leader, the
//! connection, process and fault events that both add, and the formatting of evidence.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quorate_core::control;
use quorate_core::id::{NodeId, Peer, Term};
use quorate_core::membership::{MemberEvent, Message as Swim};
use quorate_core::node::{Action, Command, Event};
use quorate_core::notice::Notice;
use quorate_core::raft::{self, Message as Raft, Role};
use quorate_core::wire::Message;
use serde::Serialize;

use crate::formatting;
use crate::plan::{Fault, Lasting, NetworkLinks};
use crate::record::{Record, TraceEvent, What};

/// A fact about a node that `why` can explain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fact {
    /// A member declared the node dead.
    Dead,
    /// A member suspected the node.
    Suspect,
    /// A member marked the node as left.
    Left,
    /// The node became the leader.
    Leader,
    /// The node knew no leader.
    NoLeader,
}

/// One recorded event that explains a fact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Evidence {
    /// Its number in the record.
    pub number: usize,
    /// The simulated time.
    pub at_ns: u64,
    /// The node of the event; 0 for the simulation itself.
    pub node: u64,
    /// A label for its part in the explanation, such as `probe` or `vote`.
    pub part: &'static str,
    /// A description of the event.
    pub words: String,
}

/// Explains the last occurrence of a fact, or the first one at or after `after`. Returns the fact,
/// then the events that led to it, latest first. The result is empty if the fact never occurred.
#[must_use]
pub fn why(record: &Record, node: NodeId, fact: Fact, after: Option<u64>) -> Vec<Evidence> {
    let all = record.all.iter().enumerate();
    let mut facts = all.filter_map(|(number, it)| Some((number, finding(it, node, fact)?)));
    let found = match after {
        // Having no leader is a period of time, which may have begun before `after`.
        Some(after) if fact == Fact::NoLeader => facts.find(|(number, _)| {
            let found = next_leader(record, *number, node);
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
    let earlier = record.all.iter().filter(|it| it.at_ns <= at_ns);
    let mut own = earlier.filter(|it| it.node == Some(node));
    let last = own.rfind(|it| ends(it) || it.is_start());
    last.filter(ends).map(|it| it.at_ns)
}

/// Formats a piece of evidence as one line.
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
        (Fact::Leader, Notice::Raft(raft::Notice::RoleChanged { to, term, .. })) => {
            (is_own && *to == Role::Leader).then_some(Finding::Leads(*term))
        }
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
    /// Adds a trace event, if there is one, with the label `part`. An event keeps its first label.
    fn add(&mut self, number: impl Into<Option<usize>>, part: &'static str) {
        if let Some(number) = number.into() {
            self.found.entry(number).or_insert(part);
        }
    }

    /// Adds the cause of a trace event, if it has one.
    fn add_cause(&mut self, number: usize, part: &'static str) {
        self.add(self.record.all[number].cause, part);
    }

    /// The last trace event before `until` that satisfies `is`.
    fn last(&self, until: usize, is: impl Fn(&TraceEvent) -> bool) -> Option<usize> {
        self.record.all[..until].iter().rposition(is)
    }

    /// Like `last`, among the events of one node.
    fn last_of(
        &self,
        node: NodeId,
        until: usize,
        is: impl Fn(&TraceEvent) -> bool,
    ) -> Option<usize> {
        self.last(until, |it| it.node == Some(node) && is(it))
    }

    /// The trace events in `from..until`, with their numbers.
    fn between(
        &self,
        from: usize,
        until: usize,
    ) -> impl Iterator<Item = (usize, &'a TraceEvent)> + use<'a> {
        self.record.all.iter().enumerate().take(until).skip(from)
    }

    /// Follows the gossip about a fact back to the event in which a node first detected it.
    fn origin(
        &mut self,
        mut number: usize,
        peer: Peer,
        part: &'static str,
        is: impl Fn(&TraceEvent) -> bool,
    ) -> usize {
        loop {
            let this = &self.record.all[number];
            // A nack carries no gossip: it ends the node's own probe.
            let is_nack = matches!(received(this), Some(Swim::Nack(_)));
            let Some(sent) = this.received().and(this.cause).filter(|_| !is_nack) else {
                return number;
            };
            let node = self.record.all[sent].node;
            let Some(earlier) = self.unrefuted(sent + 1, node, peer, &is) else {
                return number;
            };
            self.add(sent, "gossip sent");
            self.add(earlier, part);
            number = earlier;
        }
    }

    /// The last event before `until` that happened on `node` and satisfies `is`,
    /// unless `node` has restarted or seen `peer` alive since.
    fn unrefuted(
        &self,
        until: usize,
        node: Option<NodeId>,
        peer: Peer,
        is: impl Fn(&TraceEvent) -> bool,
    ) -> Option<usize> {
        let revives = |it: &MemberEvent| {
            matches!(it, MemberEvent::Refuted { .. } | MemberEvent::Joined(_)) && it.peer() == peer
        };
        let changes = |it: &TraceEvent| is(it) || it.is_start() || member_events(it).any(revives);
        let last = self.last(until, |it| it.node == node && changes(it));
        last.filter(|last| is(&self.record.all[*last]))
    }

    fn explain_death(&mut self, number: usize, peer: Peer) {
        let died = |it: &TraceEvent| {
            member_events(it).any(|it| matches!(it, MemberEvent::Died { .. }) && it.peer() == peer)
        };
        let origin = self.origin(number, peer, "declared dead", died);
        let node = self.record.all[origin].node;
        let is = |it: &TraceEvent| is_suspicion(it, peer);
        if let Some(suspected) = self.unrefuted(origin + 1, node, peer, is) {
            self.add(suspected, "suspicion");
            self.explain_suspicion(suspected, peer, origin);
        } else {
            // Its machine refused connections, so it was declared dead without a suspicion.
            self.add_failed_probe(origin, peer, origin);
        }
    }

    /// Explains a leave: the node was removed or asked to leave, or a later boot replaced it.
    fn explain_leave(&mut self, number: usize, peer: Peer) {
        let left = |it: &TraceEvent| member_events(it).any(|it| *it == MemberEvent::Left { peer });
        let origin = self.origin(number, peer, "seen to leave", left);
        if self.add_removal(origin, peer.node) {
            return;
        }
        let node = peer.node;
        let begins = |it: &TraceEvent| {
            matches!(command(it), Some(Command::Leave))
                || matches!(it.what, What::Started { boot, .. } if boot > peer.boot)
        };
        let Some(begun) = self.last_of(node, origin + 1, begins) else {
            return;
        };
        let is_asked = self.record.all[begun].event().is_some();
        self.add(begun, if is_asked { "command" } else { "process" });
        let hits_it = |it: &What| matches!(it, What::FaultInjected(it) if it.hits == [node]);
        let scheduled = self.last(begun, |it| hits_it(&it.what));
        self.add(scheduled, if is_asked { "command" } else { "fault" });
        let hands_over = |it: &Notice| matches!(it, Notice::Voters(_) | Notice::Raft(_));
        for (number, this) in self.between(begun, origin + 1) {
            if is_asked && this.node == Some(node) && this.notices().any(hands_over) {
                self.add(number, "hand-over");
            }
        }
        self.circumstances(begun, number, [node; 2]);
    }

    /// If the step `origin` applied the removal of a node, adds the command that asked for it.
    fn add_removal(&mut self, origin: usize, removed: NodeId) -> bool {
        let applies = |it: &Notice| matches!(it, Notice::Removed { node, .. } if *node == removed);
        if !self.record.all[origin].notices().any(applies) {
            return false;
        }
        let removal = control::Command::RemoveNode { node: removed };
        let asks = |it: &TraceEvent| match command(it) {
            Some(Command::Propose { command, .. }) => *command == removal,
            _ => false,
        };
        self.add(self.last(origin, asks), "command");
        true
    }

    /// Explains a suspicion, and adds further suspicions of the same peer up to `until`.
    fn explain_suspicion(&mut self, number: usize, peer: Peer, until: usize) {
        let is = |it: &TraceEvent| is_suspicion(it, peer);
        let heard = self.origin(number, peer, "suspicion", is);
        // Gossip cannot be followed through a node without a recording, but it names the accuser.
        let TraceEvent { node, .. } = self.record.all[heard];
        let accuser = accuser(&self.record.all[heard], peer);
        let Some(origin) = self.unrefuted(heard + 1, accuser, peer, is) else {
            let answered = self.last(heard, |it| it.node == node && is_ack_of(it, peer.node));
            return self.circumstances(answered.unwrap_or(0), until, [peer.node; 2]);
        };
        self.add(origin, "suspicion");
        for (number, this) in self.between(origin, until + 1) {
            if is_suspicion(this, peer) {
                self.add(number, "also suspected");
            }
        }
        self.add_failed_probe(origin, peer, until);
    }

    /// Adds the failed probe that made a node accuse `peer`.
    fn add_failed_probe(&mut self, origin: usize, peer: Peer, until: usize) {
        let Some(accuser) = self.record.all[origin].node else {
            return;
        };
        let answered = self.last_of(accuser, origin, |it| is_ack_of(it, peer.node));
        self.add(answered, "last answer");
        let by = |it: &TraceEvent| it.node == Some(accuser);
        // The step that suspects a node pings it again, and a relay pings it for others.
        let relays = |it: &TraceEvent| matches!(received(it), Some(Swim::PingReq(_)));
        let pings = |it: &TraceEvent| ping_of(it, peer.node).filter(|_| by(it) && !relays(it));
        let asks = |it: &TraceEvent| ping_req_of(it, peer.node);
        // A node also pings to test its links, so the request to the relays identifies the probe
        // best. Without relays there is only the ping, and without a connection not even that.
        let asked = self.unrefuted(origin, Some(accuser), peer, |it| asks(it).is_some());
        let asked = asked.filter(|asked| Some(*asked) > answered);
        let probe = asked.or_else(|| self.last(origin, |it| pings(it).is_some()));
        let event = probe.map(|probe| &self.record.all[probe]);
        if let Some(number) = event.and_then(|it| asks(it).or_else(|| pings(it))) {
            self.add(self.last(origin, |it| pings(it) == Some(number)), "probe");
            for (step, this) in self.between(answered.unwrap_or(0), origin + 1) {
                if let Some(part) = part_in_indirect_probe(this, number, accuser, peer.node) {
                    self.add(step, part);
                }
            }
        }
        let since = answered.or(probe).unwrap_or(0);
        self.circumstances(since, until, [accuser, peer.node]);
    }

    fn explain_leader(&mut self, number: usize, node: NodeId, term: Term) {
        let campaigns = |it: &TraceEvent| {
            // A transfer target skips the pre-vote.
            let begins = |from, to| {
                to == Role::PreCandidate || (from, to) == (Role::Follower, Role::Candidate)
            };
            changes_role(it, begins)
        };
        let begun = self.last_of(node, number, campaigns).unwrap_or(0);
        let steps = self.between(begun, number);
        for (number, this) in steps.filter(|(_, it)| it.node == Some(node)) {
            if changes_role(this, |_, _| true) {
                self.add(number, "role");
            }
            match this.received() {
                Some(Message::Raft(Raft::PreVoteReply(r))) if r.granted && r.term == term => {
                    self.add(number, "pre-vote");
                }
                Some(Message::Raft(Raft::VoteReply(r))) if r.granted && r.term == term => {
                    self.add(number, "vote");
                    self.add_cause(number, "vote given");
                }
                _ => {}
            }
        }
        // The deciding vote reply is the fact's own event; add the step that sent it.
        self.add_cause(number, "vote given");
        self.add_transfer(begun, node);
        self.add_former_leader(begun, number, node);
    }

    /// If the leader asked for the campaign `begun`, adds the step that says why it did.
    fn add_transfer(&mut self, begun: usize, node: NodeId) {
        let this = &self.record.all[begun];
        let Some(Message::Raft(Raft::TimeoutNow(_))) = this.received() else {
            return;
        };
        let begins = |it: &Notice| {
            use raft::Notice::TransferBegun;
            matches!(it, Notice::Raft(TransferBegun { to, .. }) if *to == node)
        };
        let transfer = self.last(begun, |it| it.node == this.peer && it.notices().any(begins));
        self.add(transfer, "hand-over");
    }

    /// Explains why a node had no leader at `number`. Returns its last Raft event without a leader.
    fn explain_no_leader(&mut self, number: usize, node: NodeId) -> usize {
        let led = self.last_of(node, number + 1, |it| knows_leader(it) || it.is_start());
        let mut since = self.between(led.unwrap_or(number), number + 1);
        let lost = since.find(|(_, it)| finding(it, node, Fact::NoLeader).is_some());
        let lost = lost.map_or(number, |(lost, _)| lost);
        self.add(lost, "leader lost");
        let until = next_leader(self.record, number, node).unwrap_or(self.record.all.len());
        let is_raft = |it: &Notice| matches!(it, Notice::Raft(_));
        let last = self.last_of(node, until, |it| it.notices().any(is_raft));
        let last = last.map_or(lost, |last| last.max(lost));
        // Hundreds of elections may fail in the same way, so show only the last one.
        let fails = |it: &Notice| {
            matches!(
                it,
                Notice::Raft(raft::Notice::ElectionRepeated { .. } | raft::Notice::Waiting(_))
            )
        };
        let failed = self.last_of(node, last + 1, |it| it.notices().any(fails));
        self.add(failed.filter(|failed| *failed > lost), "election");
        self.add_former_leader(lost, lost, node);
        for voter in self.voters_known_to(node, last) {
            self.circumstances(lost, lost, [node, voter]);
            self.circumstances(lost, last, [node, voter]);
        }
        // Drop failed dials: a crash or a fault explains more.
        self.found.retain(|_, part| *part != "dial failed");
        last
    }

    fn voters_known_to(&self, node: NodeId, until: usize) -> Vec<NodeId> {
        let earlier = self.record.all[..=until].iter().rev();
        for this in earlier.filter(|it| it.node == Some(node)) {
            if let What::Started { start, .. } = &this.what {
                return start.node().view().raft().voters().iter().collect();
            }
            for notice in this.notices() {
                if let Notice::Voters(voters) = notice {
                    return voters.iter().collect();
                }
            }
        }
        Vec::new()
    }

    /// Adds the node's last heartbeat up to `begun`, and what happened to the leader that sent it.
    /// If the node has led since then, adds its own step down instead, or its election if it
    /// crashed as the leader.
    fn add_former_leader(&mut self, begun: usize, number: usize, node: NodeId) {
        let steps_down = |it: &TraceEvent| changes_role(it, |from, _| from == Role::Leader);
        let last = self.last_of(node, begun + 1, |it| is_append(it) || steps_down(it));
        let wins = |it: &TraceEvent| changes_role(it, |_, to| to == Role::Leader);
        let last = last.max(self.last_of(node, begun, wins));
        if let Some(own) = last.filter(|last| !is_append(&self.record.all[*last])) {
            self.add(own, "former leader");
            let ends = |it: &TraceEvent| it.node == Some(node) && (steps_down(it) || it.is_end());
            let end = self.between(own, number).find(|(_, it)| ends(it));
            let end = end.map_or(own, |(end, _)| end);
            for voter in self.voters_known_to(node, own) {
                self.circumstances(end, number, [node, voter]);
            }
        } else if let Some(heartbeat) = last {
            self.add(heartbeat, "last heartbeat");
            let former = self.record.all[heartbeat].peer.unwrap_or(node);
            // The former leader may have stopped while that heartbeat was in flight.
            let since = self.record.all[heartbeat].cause.unwrap_or(heartbeat);
            for (number, this) in self.between(since, number) {
                if this.node == Some(former) && steps_down(this) {
                    self.add(number, "former leader");
                }
            }
            self.circumstances(since, number, [node, former]);
        }
    }

    /// Adds the events in `since..=until` that concern two nodes: changes of their connection,
    /// starts and ends of their processes, and the faults in force.
    fn circumstances(&mut self, since: usize, until: usize, nodes: [NodeId; 2]) {
        let addresses = nodes.map(|node| address_of(&self.record.all[..=until], node));
        // A long outage has dozens of failed dials. Show only the last one of each node.
        let mut failed_dials = BTreeMap::new();
        for (number, this) in self.between(since, until + 1) {
            let Some(node) = this.node.filter(|node| nodes.contains(node)) else {
                continue;
            };
            let links = |notice: &Notice| {
                matches!(notice, Notice::LinkUp { peer, .. } | Notice::LinkDown { peer }
                    if peer.node != node && nodes.contains(&peer.node))
            };
            if this.notices().any(links) {
                self.add(number, "connection");
            } else if let Some(Event::DialFailed { address, .. }) = this.event()
                && addresses.contains(&Some(*address))
            {
                failed_dials.insert(node, number);
            } else if this.is_start()
                || this.is_end()
                || matches!(this.what, What::Paused(_) | What::Resumed)
            {
                self.add(number, "process");
                self.add_cause(number, "fault");
            }
        }
        for number in failed_dials.into_values() {
            self.add(number, "dial failed");
        }
        // A process may seem to end before its last message, because a crash loses the unwritten
        // tail of its recording.
        for node in nodes {
            if let Some(last) = self.last(since, |it| it.node == Some(node))
                && let What::Paused(_) = self.record.all[last].what
            {
                self.add(last, "process");
            }
            let last = self.last_of(node, until + 1, |it| it.is_start() || it.is_end());
            if let Some(ended) = last.filter(|last| self.record.all[*last].is_end()) {
                self.add(ended, "process");
                self.add_cause(ended, "fault");
            }
        }
        self.add_faults(since, until, nodes);
    }

    /// Adds the faults that concern the nodes and are in force at some time in `since..=until`. An
    /// instant fault, such as a reset, is in force only at its moment.
    fn add_faults(&mut self, since: usize, until: usize, nodes: [NodeId; 2]) {
        let from_ns = self.record.all[since].at_ns;
        let is_planned = |it: &What| matches!(it, What::FaultInjected(_) | What::Healed);
        let events = self.between(0, until + 1);
        let planned: Vec<_> = events.filter(|(_, it)| is_planned(&it.what)).collect();
        for (index, (number, this)) in planned.iter().enumerate() {
            let What::FaultInjected(injected) = &this.what else {
                continue;
            };
            let (fault, hits) = (&injected.scheduled.fault, &injected.hits);
            // A crash is shown as the cause of the end of its process.
            if fault.is_benign() || matches!(fault, Fault::Crash(..)) {
                continue;
            }
            let concerns_all = hits.is_empty() || matches!(fault, Fault::Partition(_));
            let lasts = match fault.lasting() == Lasting::Never {
                true => 0,
                false => injected.scheduled.lasts.map_or(u64::MAX, |it| it.ns()),
            };
            let mut later = planned[index + 1..].iter();
            let is_over = this.at_ns.saturating_add(lasts) < from_ns
                || later.any(|(_, it)| it.at_ns < from_ns && is_ended_by(fault, hits, &it.what));
            if !is_over && (concerns_all || hits.iter().any(|it| nodes.contains(it))) {
                self.add(*number, "fault");
            }
        }
    }
}

/// Whether a later event certainly ends a fault that hit these nodes. A repair of other links may
/// not.
fn is_ended_by(fault: &Fault, hit: &[NodeId], what: &What) -> bool {
    let What::FaultInjected(later) = what else {
        return matches!(what, What::Healed);
    };
    let is_mended = !hit.is_empty() && hit.iter().all(|it| later.hits.contains(it));
    match (fault, &later.scheduled.fault) {
        (Fault::Reject(links), _) => is_ended_by(&Fault::Cut(links.clone()), hit, what),
        (Fault::Cut(_) | Fault::Partition(_), Fault::Partition(_)) => true,
        (Fault::Cut(links), Fault::Heal(same)) | (Fault::Network(links, _), Fault::Calm(same))
            if links == same && hit == later.hits =>
        {
            true
        }
        (Fault::Cut(_) | Fault::Partition(_), Fault::Heal(links))
        | (Fault::Network(..), Fault::Calm(links)) => *links == NetworkLinks::default(),
        (Fault::Pause(_), Fault::Resume(_)) => hit == later.hits,
        (Fault::Cut(links) | Fault::Network(links, _), Fault::Mend(_)) => {
            is_mended && !links.from.is_empty() && !links.to.is_empty()
        }
        (Fault::Hostile(..), _) => false,
        (fault, Fault::Mend(_)) => is_mended && !fault.is_of_network(),
        (_, _) => false,
    }
}

/// Formats a trace event, with those of its notices and messages that are relevant to the fact.
fn to_evidence(
    record: &Record,
    number: usize,
    part: &'static str,
    node: NodeId,
    fact: Fact,
) -> Evidence {
    let this = &record.all[number];
    let mut phrases = vec![formatting::trace_event(this)];
    let is_about_leadership = matches!(fact, Fact::Leader | Fact::NoLeader) || part == "hand-over";
    let concerns = |notice: &&Notice| concerns(notice, node) || is_about_leadership;
    for notice in this.notices().filter(concerns) {
        let change = formatting::notice_among(this.actions(), notice, this.sender());
        phrases.push(change.to_string());
    }
    let sent = this.actions().iter().filter(|it| is_about(it, node, part));
    phrases.extend(sent.filter_map(|it| formatting::action(this.actions(), it)));
    Evidence {
        number,
        at_ns: this.at_ns,
        node: this.node.map_or(0, |node| node.0),
        part,
        words: phrases.join("; "),
    }
}

fn concerns(notice: &Notice, node: NodeId) -> bool {
    if let Notice::Member(event) = notice {
        return event.peer().node == node;
    }
    if let Notice::Removed { node: other, .. }
    | Notice::Incompatible { node: other, .. }
    | Notice::NotAdmitted { node: other } = notice
    {
        return *other == node;
    }
    matches!(notice, Notice::LinkUp { .. } | Notice::LinkDown { .. })
}

/// Whether the action is the reason why its trace event is evidence with the label `part`.
fn is_about(action: &Action, node: NodeId, part: &str) -> bool {
    let Action::Send { to, message, .. } = action else {
        return false;
    };
    match (message, part) {
        (Message::Membership(Swim::Ping(_)), "probe" | "relay's probe")
        | (Message::Raft(Raft::VoteReply(_)), "vote given") => *to == node,
        (Message::Membership(Swim::PingReq(ask)), "relay asked") => ask.target == node,
        _ => false,
    }
}

/// The first event after `from` in which the node learns of a leader or its process ends.
fn next_leader(record: &Record, from: usize, node: NodeId) -> Option<usize> {
    let is_over = |it: &TraceEvent| knows_leader(it) || it.is_end();
    let mut later = record.all.iter().skip(from + 1);
    let found = later.position(|it| it.node == Some(node) && is_over(it))?;
    Some(from + 1 + found)
}

fn knows_leader(this: &TraceEvent) -> bool {
    let mut notices = this.notices();
    notices.any(|it| matches!(it, Notice::Leadership(state) if state.leader.is_some()))
}

fn member_events(this: &TraceEvent) -> impl Iterator<Item = &MemberEvent> {
    this.notices().filter_map(|notice| {
        let Notice::Member(event) = notice else {
            return None;
        };
        Some(event)
    })
}

fn is_suspicion(this: &TraceEvent, of: Peer) -> bool {
    accuser(this, of).is_some()
}

/// The node whose probe has failed, if this event begins a suspicion of `of`.
fn accuser(this: &TraceEvent, of: Peer) -> Option<NodeId> {
    member_events(this).find_map(|it| {
        let MemberEvent::Suspected { peer, evidence } = it else {
            return None;
        };
        (*peer == of).then_some(evidence.accuser)
    })
}

fn command(this: &TraceEvent) -> Option<&Command> {
    let Event::Command { command, .. } = this.event()? else {
        return None;
    };
    Some(command)
}

fn changes_role(this: &TraceEvent, is: impl Fn(Role, Role) -> bool) -> bool {
    this.notices().any(|notice| {
        matches!(notice, Notice::Raft(raft::Notice::RoleChanged { from, to, .. }) if is(*from, *to))
    })
}

fn received(this: &TraceEvent) -> Option<&Swim> {
    let Message::Membership(message) = this.received()? else {
        return None;
    };
    Some(message)
}

fn is_ack_of(this: &TraceEvent, node: NodeId) -> bool {
    matches!(received(this), Some(Swim::Ack(ack)) if ack.alive == node)
}

fn is_append(this: &TraceEvent) -> bool {
    matches!(
        this.received(),
        Some(Message::Raft(Raft::Append(_) | Raft::Heartbeat(_)))
    )
}

/// The probe number of the `Ping` that this event sent to `target`.
fn ping_of(this: &TraceEvent, target: NodeId) -> Option<u64> {
    this.sent().find_map(|sent| match sent {
        (to, Message::Membership(Swim::Ping(it))) if to == target => Some(it.probe),
        _ => None,
    })
}

/// The probe number of the `PingReq` for `target` that this event sent.
fn ping_req_of(this: &TraceEvent, target: NodeId) -> Option<u64> {
    this.sent().find_map(|sent| match sent {
        (_, Message::Membership(Swim::PingReq(ask))) => (ask.target == target).then_some(ask.probe),
        _ => None,
    })
}

/// The part of an event in an indirect probe: the request to the relays, its receipt, or a nack.
fn part_in_indirect_probe(
    this: &TraceEvent,
    probe: u64,
    accuser: NodeId,
    target: NodeId,
) -> Option<&'static str> {
    let is_accuser = this.node == Some(accuser);
    match received(this) {
        _ if is_accuser && ping_req_of(this, target) == Some(probe) => Some("relay asked"),
        Some(Swim::Nack(nack)) if is_accuser && nack.probe == probe => Some("nack"),
        Some(Swim::PingReq(ask)) if this.peer == Some(accuser) => {
            ((ask.probe, ask.target) == (probe, target)).then_some("relay's probe")
        }
        _ => None,
    }
}

/// The address at which a member has last seen a node.
fn address_of(all: &[TraceEvent], node: NodeId) -> Option<SocketAddr> {
    let mut events = all.iter().rev().flat_map(member_events);
    events.find_map(|event| match (event.peer().node == node, event) {
        (true, MemberEvent::Moved { address, .. }) => Some(*address),
        (true, MemberEvent::Joined(member)) => Some(member.address),
        _ => None,
    })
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
        for words in ["crash n1", "n2", "leader lost", "no other reply"] {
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
                !text.contains("gossip sent    timer ProbeTimeout"),
                "{text}"
            );
            assert!(!text.contains("10.0.0.3:"), "{text}");
        }
    }

    #[test]
    fn cut_that_was_healed_long_before_is_no_evidence() {
        let events = "at 2s isolate n3\nat 2.2s heal n3\nat 6s crash n3";
        let text = explained(events, 3, Fact::Dead, None);
        assert!(text.contains("crash") && !text.contains("cut n3"), "{text}");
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
        let events = "at 1s transfer leadership to n1\nat 2s crash n3\nat 3s ask n1 drain";
        let text = explained(events, 2, Fact::Leader, None);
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
