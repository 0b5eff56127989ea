//! The periodic checks: ten times a second the checkers look at the whole cluster, not only at one
//! step.
//!
//! A look must not cost the square of the number of nodes. So a member list is read only when it
//! says that it has changed; and in a cluster of more than thirty nodes a look goes to a part of
//! them, the next look to the next part, and whether all agree is asked twice a second only. What
//! a step shows (`watch`, `witness`) is always seen, and at the end of a run everything is read
//! once more.

use std::collections::BTreeSet;

use quorate_core::id::{LogIndex, NodeId, Peer};
use quorate_core::membership::{Membership, State};
use quorate_core::raft::Role;

use super::Simulation;
use super::host::{Host, Process};
use super::hostile;
use super::states::TURN_NS;
use crate::checkers::elected_by_majority::sides;
use crate::checkers::{Verdict, applied_agree, outbox_bounded};
use crate::engine::des::Due;
use crate::span::Span;

/// One look reads at most this many lines of member lists, and at least one list.
const LINES_MAX: usize = 1_000;
/// So long after the heal every node has what was acknowledged before.
const SETTLED: Span = Span::from_ms(25_000);
/// The whole is looked at so often.
pub(super) const CHECK_INTERVAL_NS: u64 = 100_000_000;

impl Simulation {
    /// The checkers that look at the whole, now and then.
    pub(super) fn on_periodic_check(&mut self) {
        self.queue.push(self.now + CHECK_INTERVAL_NS, Due::Look);
        self.check_leaders();
        self.check_hostile();
        let nodes = self.hosts.len();
        let part = (LINES_MAX / nodes).clamp(1, nodes);
        self.check_lists(self.next_look, part);
        self.tick_sessions(self.next_look, part);
        self.next_look = (self.next_look + part) % nodes;
        self.check_debts();
        self.check_mail();
        let messages = self.plan.workload.messages;
        if messages.is_some_and(|every| self.now.is_multiple_of(every.ns())) {
            self.send_traffic();
        }
        let is_turn = self.now.is_multiple_of(TURN_NS);
        if is_turn {
            self.write_states();
            self.check_states();
        }
        let heal = self.plan.heal.filter(|_| is_turn || part == nodes);
        if let Some(since) = heal.and_then(|heal| self.now.checked_sub(heal.ns())) {
            self.check_after_heal(since);
            self.check_doubts(self.now - since);
        }
    }

    /// The end of the run: every member list and every log is read, however many there are.
    pub(super) fn check_everything(&mut self) {
        for host in &mut self.hosts {
            if let Some(process) = &mut host.process {
                process.members_seen = None;
            }
        }
        self.check_lists(0, self.hosts.len());
        self.check_acknowledged();
        self.check_sum();
    }

    fn check_leaders(&mut self) {
        for index in 0..self.hosts.len() {
            let contact = self.majority_contact(index);
            let id = self.hosts[index].id;
            demand!(self: leader_steps_down.check(self.now, id, contact));
        }
        let witnesses = self.witnesses();
        for witness in &witnesses {
            let (witness, targets) = (*witness, self.transfer_targets_of(*witness, &witnesses));
            demand!(self: witnesses_transfer_leadership.check(self.now, witness, &targets));
        }
    }

    /// The nodes that are witnesses.
    pub(super) fn witnesses(&self) -> BTreeSet<NodeId> {
        let witnesses = self.hosts.iter().filter(|host| host.config.witness);
        witnesses.map(|host| host.id).collect()
    }

    /// Who follows a witness that leads, and could lead instead of it.
    fn transfer_targets_of(&self, witness: NodeId, witnesses: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let at = |node: NodeId| usize::try_from(node.0 - 1).unwrap_or(usize::MAX);
        let runs = |index: usize| {
            let host = self.hosts.get(index).filter(|it| !it.paused)?;
            host.process.as_ref().filter(|_| !host.is_behind())
        };
        let leads = |it: &&Process| it.soft_state.role == Role::Leader;
        let Some(leader) = runs(at(witness)).filter(leads) else {
            return Vec::new();
        };
        let (own, commit) = (leader.soft_state, leader.node.view().raft().commit());
        let could = |node: &NodeId| {
            let (from, to) = (at(witness), at(*node));
            let follows = runs(to).is_some_and(|it| {
                (it.soft_state.term, it.soft_state.leader) == (own.term, Some(witness))
            });
            let is_cut = self.links.is_cut(from, to) || self.links.is_cut(to, from);
            let holds = self.checkers.durable_state.holds(*node, commit);
            follows && !is_cut && holds && !witnesses.contains(node)
        };
        let voters = leader.voters.iter();
        voters.filter(could).collect()
    }

    /// What this many nodes, from the first on, hold of the others.
    fn check_lists(&mut self, first: usize, part: usize) {
        let gone = |host: &&Host| host.process.is_none();
        let gone: Vec<NodeId> = self.hosts.iter().filter(gone).map(|host| host.id).collect();
        for step in 0..part {
            let index = (first + step) % self.hosts.len();
            self.observe_beliefs(index);
            self.check_crash_detection(index, &gone);
            self.check_outboxes(index);
        }
    }

    fn check_crash_detection(&mut self, index: usize, gone: &[NodeId]) {
        let (host, checker) = (&self.hosts[index], &mut self.checkers.crash_is_noticed);
        let view = host.view().filter(|_| !host.paused);
        let members = view.map(|view| view.membership());
        let health = members.map_or(0, Membership::health);
        let check = |it: &NodeId| {
            let member = members.and_then(|members| members.member(*it));
            let holds_live = member.is_some_and(|member| member.state.is_live());
            checker.check(self.now, (host.id, *it), holds_live, health)
        };
        let verdict = gone.iter().map(check).fold(Ok(()), Verdict::and);
        self.demand("crash_is_noticed", verdict);
    }

    fn check_outboxes(&mut self, index: usize) -> Option<()> {
        let host = &self.hosts[index];
        let outboxes = host.view().filter(|_| !host.paused)?.outboxes();
        let checked = outboxes.map(|(to, waiting)| outbox_bounded::check(host.id, to, waiting));
        let verdict = checked.fold(Ok(()), Verdict::and);
        self.demand("outbox_bounded", verdict);
        Some(())
    }

    /// What the processes owe each other and their clients.
    fn check_debts(&mut self) {
        // Before it may speak, a node keeps what it is asked: `start` has not returned yet.
        let stands_still = |host: &&Host| host.paused || host.is_behind() || !host.is_up();
        for host in self.hosts.iter().filter(stands_still) {
            self.checkers.relay_answers.excused(host.id, None);
            self.checkers.answered_once.excused(host.id, self.now);
        }
        let (relays, clients) = (&self.checkers.relay_answers, &self.checkers.answered_once);
        let (relays, clients) = (relays.check(self.now), clients.check(self.now));
        self.demand("relay_answers", relays);
        self.demand("answered_once", clients);
        if self.workload.asks_for(self.now).is_none() {
            self.checkers.core_goes_on.excused(self.now);
        }
        demand!(self: core_goes_on.check(self.now));
    }

    fn check_after_heal(&mut self, since: u64) {
        if let Some(asked_for) = self.workload.asks_for(self.now) {
            demand!(self: progress.check(since.min(asked_for)));
        }
        let views = self.hosts.iter().filter_map(Host::view);
        let truth: Vec<Peer> = views.map(|view| view.me()).collect();
        let outlier = self.outlier(&truth);
        let outlier = outlier.as_ref().map(|(who, view)| (*who, view.as_slice()));
        // Members that liars invented are found out one probe after the other.
        let since = match self.is_lied_to {
            true => since.saturating_sub(hostile::FOUND_OUT_NS),
            false => since,
        };
        demand!(self: membership_converges.check(since, outlier, &truth));
    }

    /// The first process that does not hold exactly these alive, and whom it does.
    fn outlier(&mut self, truth: &[Peer]) -> Option<(Peer, Vec<Peer>)> {
        let boots = self.boots;
        for process in self.hosts.iter_mut().filter_map(|it| it.process.as_mut()) {
            let members = process.node.view().membership();
            let state = Some((members.changes(), boots));
            if process.agreed == state {
                continue;
            }
            let alive = || {
                let alive = members.members().filter(|it| it.state == State::Alive);
                alive.map(|member| member.peer())
            };
            if !alive().eq(truth.iter().copied()) {
                return Some((process.node.view().me(), alive().collect()));
            }
            process.agreed = state;
        }
        None
    }

    /// When a node that leads had last heard from a majority of the voters.
    fn majority_contact(&self, index: usize) -> Option<u64> {
        let host = &self.hosts[index];
        let process = host.process.as_ref()?;
        if host.paused || host.is_behind() || process.soft_state.role != Role::Leader {
            return None;
        }
        let contact = |node: &NodeId| match *node == host.id {
            true => self.now,
            false => process.contacts.get(node).copied().unwrap_or(0),
        };
        let of_majority = |side: &BTreeSet<NodeId>| {
            let mut contacts: Vec<u64> = side.iter().map(contact).collect();
            contacts.sort_unstable();
            contacts[(contacts.len() - 1) / 2]
        };
        sides(&process.voters).map(of_majority).min()
    }

    /// Every node must have what was acknowledged, if there was time to heal and enough are left to
    /// decide; else none may have applied the log beyond it without it.
    fn check_acknowledged(&mut self) {
        let heal = self.plan.heal;
        let settled = self.checkers.progress.core.is_able()
            && heal.is_some_and(|heal| heal.plus(SETTLED) <= self.plan.end);
        for index in 0..self.hosts.len() {
            let missing = self.missing(index, |at, commit| settled || at <= commit);
            let verdict = match missing.first() {
                None => Ok(()),
                Some(at) => {
                    let id = self.hosts[index].id;
                    Err(self.checkers.acknowledged_survive.lost(id, *at))
                }
            };
            self.demand("acknowledged_survive", verdict);
        }
    }

    /// How many acknowledged writes a node has applied the log beyond without, or no node has.
    pub(super) fn lost(&self) -> u64 {
        let hosts = || 0..self.hosts.len();
        let beyond = |at, commit| at <= commit;
        let mut lost: BTreeSet<LogIndex> = hosts()
            .flat_map(|index| self.missing(index, beyond))
            .collect();
        let runs = |index: &usize| self.hosts[*index].process.is_some();
        let nowhere = hosts()
            .filter(runs)
            .map(|index| self.missing(index, |_, _| true));
        let nowhere = nowhere.map(|missing| missing.into_iter().collect::<BTreeSet<_>>());
        lost.extend(nowhere.reduce(|one, two| &one & &two).unwrap_or_default());
        lost.len() as u64
    }

    /// The acknowledged writes that a running node has not committed, of those that it should have.
    fn missing(&self, index: usize, should: impl Fn(LogIndex, LogIndex) -> bool) -> Vec<LogIndex> {
        let Some(raft) = self.hosts[index].view().map(|it| it.raft()) else {
            return Vec::new();
        };
        let commit = raft.commit();
        let has = |at: LogIndex| {
            if at <= raft.base() {
                // A snapshot stands for it, and tells the same as all others of its index.
                return self.checkers.applied_agree.request(at);
            }
            applied_agree::request_of(raft.entry(at).filter(|_| at <= commit)?)
        };
        let missing = self.checkers.acknowledged_survive.missing(has);
        missing.filter(|at| should(*at, commit)).collect()
    }
}
