//! Explains a leader by its votes and the end of the previous leader. Explains a missing leader by
//! that end, the last election, and what happened to the other voters.

use quorate_core::id::{NodeId, Term};
use quorate_core::notice::Notice;
use quorate_core::raft::{self, Role};
use quorate_core::wire::Message;

use super::predicates::{changes_role, is_append};
use super::{Explanation, Fact, finding};
use crate::record::{Record, TraceEvent, What};

/// The first event after `from` by which a node knows a leader, or its process has ended.
pub(super) fn next_leader(record: &Record, from: usize, node: NodeId) -> Option<usize> {
    let is_over = |it: &TraceEvent| knows_leader(it) || it.is_end();
    let mut later = record.all.iter().skip(from + 1);
    let found = later.position(|it| it.node == Some(node) && is_over(it))?;
    Some(from + 1 + found)
}

fn knows_leader(this: &TraceEvent) -> bool {
    let mut notices = this.notices();
    notices.any(|it| matches!(it, Notice::Leadership(state) if state.leader.is_some()))
}

impl Explanation<'_> {
    pub(super) fn explain_leader(&mut self, number: usize, node: NodeId, term: Term) {
        let campaigns = |it: &TraceEvent| {
            // A transfer target skips the pre-vote.
            let begins = |from, to| {
                to == Role::PreCandidate || (from, to) == (Role::Follower, Role::Candidate)
            };
            it.node == Some(node) && changes_role(it, begins)
        };
        let begun = self.last(number, campaigns).unwrap_or(0);
        for (number, this) in self
            .between(begun, number)
            .filter(|(_, it)| it.node == Some(node))
        {
            if changes_role(this, |_, _| true) {
                self.add(number, "role");
            }
            let Some(message) = this.received() else {
                continue;
            };
            match message {
                Message::Raft(raft::Message::PreVoteReply(r)) if r.granted && r.term == term => {
                    self.add(number, "pre-vote");
                }
                Message::Raft(raft::Message::VoteReply(r)) if r.granted && r.term == term => {
                    self.add(number, "vote");
                    self.add_cause(number, "vote given");
                }
                Message::Membership(_)
                | Message::Raft(_)
                | Message::Control(_)
                | Message::Gossip(_) => {}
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
        let Some(Message::Raft(raft::Message::TimeoutNow(_))) = this.received() else {
            return;
        };
        let begins = |it: &Notice| {
            let Notice::Raft(raft::Notice::TransferBegun { to, .. }) = it else {
                return false;
            };
            *to == node
        };
        let transfer = self.last(begun, |it| it.node == this.peer && it.notices().any(begins));
        if let Some(transfer) = transfer {
            self.add(transfer, "hand-over");
        }
    }

    /// Explains why a node had no leader at `number`. Returns its last Raft event without a leader.
    pub(super) fn explain_no_leader(&mut self, number: usize, node: NodeId) -> usize {
        let is_own = |it: &TraceEvent| it.node == Some(node);
        let led = self.last(number + 1, |it| {
            is_own(it) && (knows_leader(it) || it.is_start())
        });
        let mut since = self.between(led.unwrap_or(number), number + 1);
        let lost = since.find(|(_, it)| finding(it, node, Fact::NoLeader).is_some());
        let lost = lost.map_or(number, |(lost, _)| lost);
        self.add(lost, "leader lost");
        let until = next_leader(self.record, number, node).unwrap_or(self.record.all.len());
        let is_raft = |it: &Notice| matches!(it, Notice::Raft(_));
        let last = self.last(until, |it| is_own(it) && it.notices().any(is_raft));
        let last = last.map_or(lost, |last| last.max(lost));
        // Hundreds of elections may fail alike: the last one stands for them.
        let fails = |it: &Notice| {
            matches!(
                it,
                Notice::Raft(raft::Notice::ElectionRepeated { .. } | raft::Notice::Waiting(_))
            )
        };
        let failed = self.last(last + 1, |it| is_own(it) && it.notices().any(fails));
        if let Some(failed) = failed.filter(|failed| *failed > lost) {
            self.add(failed, "election");
        }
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
        let own = self
            .between(0, until + 1)
            .filter(|(_, it)| it.node == Some(node));
        let voters = own.filter_map(|(_, it)| {
            if let What::Started { start, .. } = &it.what {
                return Some(start.node().view().raft().voters().iter().collect());
            }
            it.notices().find_map(|notice| {
                let Notice::Voters(voters) = notice else {
                    return None;
                };
                Some(voters.iter().collect())
            })
        });
        voters.last().unwrap_or_default()
    }

    /// Adds the node's last heartbeat up to `begun`, and what happened to the leader that sent it.
    /// If the node has led since then, adds its own step down instead, or its election if it
    /// crashed as the leader.
    fn add_former_leader(&mut self, begun: usize, number: usize, node: NodeId) {
        let steps_down = |it: &TraceEvent| changes_role(it, |from, _| from == Role::Leader);
        let had_leader = |it: &TraceEvent| is_append(it) || steps_down(it);
        let last = self.last(begun + 1, |it| it.node == Some(node) && had_leader(it));
        let wins = |it: &TraceEvent| changes_role(it, |_, to| to == Role::Leader);
        let last = last.max(self.last(begun, |it| it.node == Some(node) && wins(it)));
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
            // It may have ended while that heartbeat was on its way.
            let since = self.record.all[heartbeat].cause.unwrap_or(heartbeat);
            for (number, this) in self.between(since, number) {
                if this.node == Some(former) && steps_down(this) {
                    self.add(number, "former leader");
                }
            }
            self.circumstances(since, number, [node, former]);
        }
    }
}
