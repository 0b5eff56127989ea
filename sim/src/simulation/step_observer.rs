//! The step observer: shows the checkers each step of a node, its input and its outputs.

#![allow(
    clippy::wildcard_enum_match_arm,
    reason = "most inputs and outputs concern no checker"
)]

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::durable::Record;
use quorate_core::gossip;
use quorate_core::health::PartitionStatus;
use quorate_core::id::{LinkId, LogIndex, Lsn, NodeId, Term, Ticket};
use quorate_core::id_map::IdSet;
use quorate_core::level::Level;
use quorate_core::membership::{self, MemberEvent};
use quorate_core::node::{Action, Arrival, Refusal};
use quorate_core::notice::Notice;
use quorate_core::placement;
use quorate_core::raft::{self, AppendOutcome, Cause, Role, SoftState};
use quorate_core::wire::Message;

use super::Simulation;
use super::step_input::{Before, StepInput};
use crate::checkers::durable_state::vote_of;
use crate::checkers::promises_wait;
use crate::marks::Mark;

impl Simulation {
    /// Shows a step to the checkers, before any of its actions is performed.
    pub(super) fn observe_step(&mut self, index: usize, before: &Before, actions: &[Action]) {
        let id = self.hosts[index].id;
        self.observe_incarnation(index, before);
        self.observe_input(index, before.input, actions);
        if before.soft_state.role == Role::Leader
            && let Some(after) = self.hosts[index].view().map(|it| it.raft().soft_state())
            && after.role == Role::Candidate
        {
            let checker = &mut self.checkers.transfer_targets_hold_the_log;
            checker.transfers_to_self(id, after.term);
        }
        let mut sends_page = false;
        for action in actions {
            match action {
                Action::Persist { lsn, record } => {
                    self.observe_record(index, before, *lsn, record);
                }
                Action::Send { link, to, message } => {
                    if let Message::Membership(membership::Message::JoinRejected(_)) = message {
                        // A rejection closes every connection, the one to keep as well.
                        self.checkers.duplicates_settle.down(id, *link);
                    }
                    sends_page |= page_sent(action).is_some();
                    self.observe_send(index, *to, message);
                }
                Action::Notify(notice) => self.observe_notice(index, before, notice),
                Action::Reply { ticket, answer } => {
                    if *ticket != Ticket(0) {
                        verify!(self: answered_once.answered(id, *ticket));
                    }
                    if *answer == Err(Refusal::Unknown) {
                        self.marks.hit(Mark::ProposalUnknown);
                    }
                }
                Action::Hangup { link } => self.observe_hangup(index, before, *link),
                Action::Halt(incompatible) => {
                    let known = self.hosts[index].config.levels;
                    verify!(self: levels_are_kept::halts(id, incompatible.level, known));
                }
                Action::DialThrough { relay, node, .. } if relay.is_detour => {
                    self.observe_detour(index, *node);
                }
                _ => {}
            }
        }
        self.observe_level(index, actions);
        let hangs_up = |action: &Action| matches!(action, Action::Hangup { .. });
        if before.has_another && !actions.iter().any(hangs_up) {
            self.marks.hit(Mark::SpareKept);
        }
        self.observe_accusation(index, before);
        if sends_page {
            self.observe_exchange(index, actions);
        }
        self.observe_vote(index, before, actions);
        self.observe_consensus(index, before);
    }

    /// Tells the checkers about requests that the node must answer, and about link changes.
    fn observe_input(&mut self, index: usize, input: StepInput, actions: &[Action]) {
        let id = self.hosts[index].id;
        match input {
            StepInput::PingReq {
                from,
                probe,
                target,
            } => {
                // Without nacks, a relay reports nothing about a silent target, but must ping it.
                let has_nacks = self.hosts[index].config.membership.lifeguard.nacks;
                if has_nacks || self.omits_ping(index, target, actions) {
                    self.checkers.relay_answers.asked(id, from, probe, self.now);
                } else {
                    self.checkers.relay_answers.excused(id, Some(from));
                }
            }
            StepInput::Up(Arrival {
                link,
                peer,
                dialed,
                relay,
                ..
            }) => {
                if !dialed && relay.is_some_and(|relay| !relay.is_detour) {
                    let checker = &mut self.checkers.duplicates_settle;
                    checker.called_through_relay(id, peer);
                }
                let rank = (relay.is_some(), if dialed { id } else { peer.node });
                self.checkers.duplicates_settle.up(id, link, peer, rank);
            }
            StepInput::Down(link) => self.checkers.duplicates_settle.down(id, link),
            StepInput::Asked { ticket, longer_ns } => {
                let checker = &mut self.checkers.answered_once;
                checker.asked(id, ticket, self.now, longer_ns);
            }
            StepInput::RelayedAck => self.marks.hit(Mark::RelaySaved),
            _ => {}
        }
    }

    /// Whether a relay sends no ping to a running target that it sees alive and is connected to.
    fn omits_ping(&self, index: usize, target: NodeId, actions: &[Action]) -> bool {
        let can_ping = self.hosts[index].view().is_some_and(|view| {
            let member = view.membership().member(target);
            let is_alive = member.is_some_and(|it| {
                it.state == membership::State::Alive && self.is_running(it.peer())
            });
            is_alive && view.link(target).is_some() && view.outboxes().all(|(to, _)| to != target)
        });
        let is_ping = |action: &Action| match action {
            Action::Send { to, message, .. } if *to == target => {
                matches!(message, Message::Membership(membership::Message::Ping(_)))
            }
            _ => false,
        };
        can_ping && !actions.iter().any(is_ping)
    }

    fn observe_record(
        &mut self,
        index: usize,
        before: &Before,
        lsn: Lsn,
        record: &Record,
    ) -> Option<()> {
        let id = self.hosts[index].id;
        let SoftState { term, role, .. } = self.hosts[index].view()?.raft().soft_state();
        self.checkers.durable_state.wrote(id, lsn, term, record);
        let Record::Raft(record) = record else {
            return None;
        };
        verify!(self: bootstrap_is_agreed.wrote(id, record));
        match record {
            raft::Record::Bootstrapped { .. } => {
                self.checkers.rebuilding_nodes_are_passive.started(id, None);
                let checker = &mut self.checkers.one_vote_per_term;
                checker.forget_votes_after(id, Term(0));
            }
            raft::Record::Rebuilt => self.checkers.one_vote_per_term.forget_votes_after(id, term),
            raft::Record::LogTail { entries, .. } => {
                verify!(self: removes_only_conflicts.kept(id, entries));
            }
            raft::Record::Append { entries } => {
                if entries.first()?.index <= before.last {
                    self.marks.hit(Mark::ConflictCut);
                }
                verify!(self: removes_only_conflicts.wrote(id, entries));
                for entry in entries {
                    let previous = LogIndex(entry.index.0.saturating_sub(1));
                    let previous = self.hosts[index].view()?.raft().term_at(previous);
                    verify!(self: log_matching.wrote(id, entry, previous.unwrap_or_default()));
                }
                if role == Role::Leader {
                    for entry in entries.iter().filter(|entry| entry.term == term) {
                        self.observe_own_entry(index, entry);
                    }
                }
            }
            _ => {}
        }
        Some(())
    }

    fn observe_send(&mut self, index: usize, to: NodeId, message: &Message) -> Option<()> {
        let (id, view) = (self.hosts[index].id, self.hosts[index].view()?);
        let (commit, last) = (view.raft().commit(), view.raft().last_index());
        verify!(self: promises_wait::sends(&self.checkers.durable_state, id, view.me().boot));
        let durable = &self.checkers.durable_state;
        match message {
            Message::Raft(raft::Message::VoteReply(reply)) if reply.granted => {
                verify!(self: promises_wait::votes(durable, id, reply.term, to));
                self.observe_visible_vote(id, reply.term, to);
            }
            Message::Raft(raft::Message::Vote(ask)) => {
                verify!(self: promises_wait::votes(durable, id, ask.term, id));
                if ask.by_transfer {
                    verify!(self: transfer_targets_hold_the_log.campaigns(id, ask.term));
                }
            }
            Message::Raft(raft::Message::TimeoutNow(call)) => {
                self.marks.hit(Mark::TimeoutNowSent);
                let checker = &mut self.checkers.transfer_targets_hold_the_log;
                let held = checker.sent_timeout_now(durable, to, call.term, last);
                self.verify("transfer_targets_hold_the_log", held);
            }
            Message::Raft(raft::Message::AppendReply(reply)) => {
                if let AppendOutcome::Matched { index } = reply.outcome {
                    verify!(self: promises_wait::acknowledges(durable, id, reply.term, index));
                }
            }
            Message::Membership(membership::Message::Ack(ack)) => {
                self.checkers.relay_answers.answered(id, to, ack.probe);
            }
            Message::Membership(membership::Message::Nack(nack)) => {
                self.checkers.relay_answers.answered(id, to, nack.probe);
            }
            Message::Raft(raft::Message::ReadIndex(_)) => {
                let in_force = self.hosts[index].view()?.control().state().level();
                verify!(self: levels_are_kept::uses(id, Level::FORWARDED_READS, in_force));
            }
            _ => {}
        }
        if let Message::Raft(message) = message {
            verify!(self: rebuilding_nodes_are_passive.sent(id, commit, message));
        }
        Some(())
    }

    fn observe_notice(&mut self, index: usize, before: &Before, notice: &Notice) {
        let id = self.hosts[index].id;
        match notice {
            Notice::Member(event) => self.observe_member_event(index, event),
            Notice::Membership(membership::Notice::Refuting { incarnation, .. }) => {
                self.marks.hit(Mark::Refutation);
                verify!(self: incarnation_is_own::refutes(id, before.incarnation, *incarnation));
                self.observe_belief(index, id);
            }
            Notice::View(view) => {
                if let Some(boot) = self.hosts[index].view().map(|it| it.me()) {
                    verify!(self: views_add_up.reported(boot, view));
                }
            }
            Notice::LinkDown { peer } => {
                self.checkers.leader_is_kept.forget_leader(id, peer.node);
                self.checkers.relay_answers.excused(id, Some(peer.node));
            }
            Notice::Raft(notice) => self.observe_raft_notice(id, notice),
            Notice::Placement(placement::Notice::Advice {
                verdict, strategy, ..
            }) if self.has_only_hostile_faults() && !self.is_hostile(index) => {
                verify!(self: hostile_peer::advised(id, *strategy, *verdict));
            }
            Notice::OutboxDropped { .. } => self.marks.hit(Mark::OutboxDropped),
            Notice::Partition(PartitionStatus::Split { .. }) => self.marks.hit(Mark::SplitSeen),
            Notice::Partition(PartitionStatus::OneWay { .. } | PartitionStatus::Bridged { .. }) => {
                self.marks.hit(Mark::BridgeSeen)
            }
            Notice::State(gossip::StateEvent::Forgotten { .. }) => {
                self.marks.hit(Mark::StateForgotten)
            }
            _ => {}
        }
    }

    fn observe_raft_notice(&mut self, id: NodeId, notice: &raft::Notice) {
        match notice {
            raft::Notice::RoleChanged { from, cause, .. } => self.mark_role_change(*from, *cause),
            raft::Notice::SnapshotTaken { .. } => self.marks.hit(Mark::SnapshotTaken),
            raft::Notice::SnapshotInstalled { .. } => {
                self.marks.hit(Mark::SnapshotInstalled);
                self.checkers.removes_only_conflicts.installed(id);
            }
            raft::Notice::Rebuilt { .. } => self.marks.hit(Mark::Rebuilt),
            _ => {}
        }
    }

    fn mark_role_change(&mut self, from: Role, cause: Cause) {
        let mark = match (from, cause) {
            (Role::Candidate, Cause::ElectionLost) => Mark::VoteSplit,
            (Role::PreCandidate, Cause::ElectionLost) => Mark::PreVoteRefused,
            (Role::Leader, Cause::HigherTerm(_)) => Mark::LeaderDeposed,
            (Role::Leader, Cause::QuorumLost) => Mark::QuorumLost,
            (Role::Leader, Cause::DiskStalled) => Mark::StalledLeaderSteppedDown,
            (Role::Follower, Cause::LeadershipTransferred) => Mark::TransferTargetCampaigned,
            (Role::Follower, Cause::LeaderDown) => Mark::ElectionExpedited,
            (Role::Follower, Cause::LeaderSteppedDown) => Mark::StepDownReceived,
            _ => return,
        };
        self.marks.hit(mark);
    }

    /// Checks that a node does not switch to detours too often.
    fn observe_detour(&mut self, index: usize, to: NodeId) -> Option<()> {
        self.marks.hit(Mark::Detour);
        let host = &self.hosts[index];
        let process = host.process.as_ref()?;
        let (me, now) = (process.node.view().me(), process.clock.at(self.now));
        verify!(self: routes_are_steady.chosen(me, to, now, host.config.health.route_interval));
        Some(())
    }

    fn observe_hangup(&mut self, index: usize, before: &Before, link: LinkId) {
        let (id, input) = (self.hosts[index].id, before.input);
        if before.is_over_detour {
            return self.checkers.duplicates_settle.down(id, link);
        }
        verify!(self: duplicates_settle.hangs_up(id, link));
        if let StepInput::Up(new) = input {
            self.marks.hit(match new.link == link {
                true => Mark::DuplicateKeptOld,
                false => Mark::DuplicateKeptNew,
            });
        }
    }

    /// Checks that join messages list all members, except at link-up, when they may be stale.
    fn observe_exchange(&mut self, index: usize, actions: &[Action]) -> Option<()> {
        let is_up = |it: &Action| matches!(it, Action::Notify(Notice::LinkUp { .. }));
        if actions.iter().any(is_up) {
            return None;
        }
        let mut sent: BTreeMap<NodeId, IdSet<NodeId>> = BTreeMap::new();
        // Members learnt after the list was sent, from messages held until their sender joined.
        let mut learnt_later = BTreeSet::new();
        for action in actions {
            if let Action::Notify(Notice::Member(MemberEvent::Joined(member))) = action
                && !sent.is_empty()
            {
                learnt_later.insert(member.node);
            }
            if let Some((to, page)) = page_sent(action) {
                let names = sent.entry(to).or_default();
                for update in page {
                    names.insert(update.node, ());
                }
            }
        }
        let members = self.hosts[index].view()?.membership().members();
        let known = members.map(|member| member.node);
        let known: Vec<_> = known.filter(|node| !learnt_later.contains(node)).collect();
        for (to, sent) in sent {
            verify!(self: exchange_is_full::check(self.hosts[index].id, to, &sent, &known));
        }
        Some(())
    }

    /// Shows the checkers a vote whose reply was sent, or whose record is durable.
    pub(super) fn observe_visible_vote(&mut self, voter: NodeId, term: Term, to: NodeId) {
        self.checkers.elected_by_majority.voted(voter, term, to);
        verify!(self: one_vote_per_term.voted(voter, term, to));
    }

    /// Checks a vote or pre-vote that the node granted in this step.
    fn observe_vote(&mut self, index: usize, before: &Before, actions: &[Action]) -> Option<()> {
        let (from, end) = match before.input {
            StepInput::PreVote(from, end) if actions.iter().any(is_pre_vote) => (from, end),
            StepInput::Vote(from, end) | StepInput::TransferVote(from, end)
                if actions.iter().any(|it| is_vote_for(it, from)) =>
            {
                (from, end)
            }
            _ => return None,
        };
        let process = self.hosts[index].process.as_ref()?;
        let (id, raft) = (self.hosts[index].id, process.node.view().raft());
        let last = raft.term_at(before.last).unwrap_or_default();
        let leads = before.soft_state.role == Role::Leader;
        let local_ns = process.clock.at(self.now).0;
        verify!(self: election_restriction::check(id, (last, before.last), from, end));
        if !matches!(before.input, StepInput::TransferVote(..)) {
            verify!(self: leader_is_kept.granted_vote(id, from, local_ns, leads));
        }
        Some(())
    }

    fn observe_consensus(&mut self, index: usize, before: &Before) -> Option<()> {
        let process = self.hosts[index].process.as_ref()?;
        let (id, view) = (self.hosts[index].id, process.node.view());
        let (raft, soft_state) = (view.raft(), view.raft().soft_state());
        let commits = (before.commit, raft.commit());
        match before.input {
            StepInput::Append {
                from,
                term,
                matched,
                commit,
            } => {
                // The append that commits a leader's removal also ends the connection to it.
                if process.follows(from, term) && view.link(from).is_some() {
                    let local_ns = process.clock.at(self.now).0;
                    self.checkers.leader_is_kept.on_contact(id, from, local_ns);
                }
                verify!(self: terms_are_obeyed::check(id, term, soft_state.term));
                verify!(self: commit_is_earned::follows(id, commits, matched, commit));
            }
            StepInput::AppendReply(term) => {
                verify!(self: terms_are_obeyed::check(id, term, soft_state.term));
            }
            _ => {}
        }
        self.observe_leader(index, before)
    }

    fn observe_leader(&mut self, index: usize, before: &Before) -> Option<()> {
        let process = self.hosts[index].process.as_ref()?;
        let (id, view) = (self.hosts[index].id, process.node.view());
        let (raft, soft_state) = (view.raft(), view.raft().soft_state());
        if soft_state.leader != before.soft_state.leader {
            if let Some(former) = before.soft_state.leader {
                self.checkers.leader_is_kept.forget_leader(id, former);
            }
            if view.control().stats().commands_forwarded > before.commands_forwarded {
                self.marks.hit(Mark::ProposalResent);
            }
        }
        if soft_state.role != Role::Leader {
            return None;
        }
        let (term, checkers) = (soft_state.term, &self.checkers);
        if (before.soft_state.role, before.soft_state.term) != (Role::Leader, term) {
            let voters = &process.voters;
            let elected = checkers.elected_by_majority.leads(id, term, voters);
            let waited = promises_wait::votes(&checkers.durable_state, id, term, id);
            let (of, at) = checkers.snapshots_match_the_log.last();
            let holds = at <= raft.base() || raft.term_at(at) == Some(of);
            verify!(self: election_restriction::leads(id, term, (of, at), holds));
            self.verify("elected_by_majority", elected);
            self.verify("promises_wait", waited);
        } else if raft.commit() > before.commit {
            let last = raft.term_at(raft.commit());
            verify!(self: commit_is_earned::leads(id, term, last));
        }
        Some(())
    }
}

/// The receiver and the updates of a page of a full sync that an action sends, if any.
fn page_sent(action: &Action) -> Option<(NodeId, &[membership::Update])> {
    let Action::Send { to, message, .. } = action else {
        return None;
    };
    match message {
        Message::Membership(membership::Message::Join(join)) => Some((*to, &join.updates)),
        Message::Membership(membership::Message::JoinReply(reply)) => Some((*to, &reply.updates)),
        _ => None,
    }
}

fn is_pre_vote(action: &Action) -> bool {
    let Action::Send { message, .. } = action else {
        return false;
    };
    matches!(message, Message::Raft(raft::Message::PreVoteReply(reply)) if reply.granted)
}

fn is_vote_for(action: &Action, whom: NodeId) -> bool {
    let Action::Persist { record, .. } = action else {
        return false;
    };
    vote_of(record).is_some_and(|(_, to)| to == whom)
}
