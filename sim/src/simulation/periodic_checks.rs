//! The periodic checks: ten times a second the checkers look at the whole cluster, not only at one
//! step.
//!
//! A check must not be quadratic in the number of nodes. So it reads a member list only if the list
//! has changed. With more than about thirty nodes, each check covers a rotating subset, and
//! convergence is checked only twice a second. The observers still see every step, and the end of a
//! run reads everything once more.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::id::{LogIndex, NodeId, Peer};
use quorate_core::membership::{Membership, State};
use quorate_core::node::View;

use super::Simulation;
use super::gossip_state::GOSSIP_INTERVAL_NS;
use super::host::Host;
use super::hostile;
use crate::checkers::elected_by_majority::voter_sets;
use crate::checkers::{Verdict, applied_agree, outbox_bounded, placement_settles};
use crate::engine::Due;
use crate::plan::Quality;
use crate::span::Span;

/// One check reads at most this many member list entries, but at least one whole list.
const MEMBERS_PER_CHECK: usize = 1_000;
/// This long after the heal, every node must have all acknowledged writes.
const SETTLED: Span = Span::from_ms(25_000);
/// Nodes may join, leave and take their turn in a rolling restart after the heal. The member lists
/// have this long to follow each change.
const CHANGE_KNOWN: Span = Span::from_ms(10_000);
/// The interval between periodic checks.
pub(super) const CHECK_INTERVAL_NS: u64 = 100_000_000;

impl Simulation {
    /// Runs the periodic checks and the background workloads, and schedules the next round.
    pub(super) fn on_periodic_check(&mut self) {
        self.queue
            .push(self.now + CHECK_INTERVAL_NS, Due::PeriodicCheck);
        self.check_leaders();
        self.check_hostile();
        let nodes = self.hosts.len();
        let count = (MEMBERS_PER_CHECK / nodes).clamp(1, nodes);
        self.check_member_lists(self.next_to_check, count);
        self.tick_sessions(self.next_to_check, count);
        self.next_to_check = (self.next_to_check + count) % nodes;
        self.check_pending_requests();
        self.check_message_workload();
        let messages = self.plan.workload.messages;
        if messages.is_some_and(|every| self.now.is_multiple_of(every.ns())) {
            self.send_traffic();
        }
        let is_gossip_due = self.now.is_multiple_of(GOSSIP_INTERVAL_NS);
        if is_gossip_due {
            self.write_states();
            self.check_states();
            (0..nodes).for_each(|index| self.release_if_draining(index));
        }
        let heal = self.plan.heal.filter(|_| is_gossip_due || count == nodes);
        if let Some(since) = heal.and_then(|heal| self.now.checked_sub(heal.ns())) {
            self.check_after_heal(since);
            self.check_in_doubt(self.now - since);
        }
    }

    /// The end-of-run check: reads every member list and every log.
    pub(super) fn check_everything(&mut self) {
        for process in self.hosts.iter_mut().filter_map(|it| it.process.as_mut()) {
            process.members_seen = None;
        }
        self.check_member_lists(0, self.hosts.len());
        self.check_acknowledged();
        self.check_control_states();
        self.check_sum();
    }

    /// Checks that nodes at one index of the log have one state, however they got there.
    fn check_control_states(&mut self) {
        let mut first = BTreeMap::new();
        let compared = self.views().try_for_each(|view| {
            let (id, state) = (view.me().node, view.control().state());
            let (other, theirs) = *first.entry(state.applied()).or_insert((id, state));
            applied_agree::same_state((id, state), (other, theirs))
        });
        self.verify("applied_agree", compared);
    }

    fn check_leaders(&mut self) {
        for index in 0..self.hosts.len() {
            let contact = self.majority_contact(index);
            let id = self.hosts[index].id;
            verify!(self: leader_steps_down.check(self.now, id, contact));
        }
        let witnesses = self.witnesses();
        for &witness in &witnesses {
            let targets = self.transfer_targets_of(witness, &witnesses);
            verify!(self: witnesses_transfer_leadership.check(self.now, witness, &targets));
        }
    }

    /// The nodes that are witnesses.
    pub(super) fn witnesses(&self) -> BTreeSet<NodeId> {
        let witnesses = self.hosts.iter().filter(|host| host.config.witness);
        witnesses.map(|host| host.id).collect()
    }

    /// If the witness leads, the reachable followers that could take over from it.
    fn transfer_targets_of(&self, witness: NodeId, witnesses: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let from = Host::index_of(witness);
        let runs = |index: usize| {
            let host = self.hosts.get(index)?;
            host.running().filter(|_| !host.is_behind())
        };
        let Some((leader, term)) = runs(from).and_then(|it| Some((it, it.led_term()?))) else {
            return Vec::new();
        };
        let commit = leader.node.view().raft().commit();
        let could = |node: &NodeId| {
            let to = Host::index_of(*node);
            let follows = runs(to).is_some_and(|it| it.follows(witness, term));
            let holds = self.checkers.durable_state.holds(*node, commit);
            let may_lead = !witnesses.contains(node) && !self.checkers.is_draining(*node);
            follows && self.network.connects(from, to) && holds && may_lead
        };
        leader.voters.iter().filter(could).collect()
    }

    /// Checks the member lists, outboxes and routing tables of `count` hosts, starting at `first`.
    fn check_member_lists(&mut self, first: usize, count: usize) {
        let gone = |host: &&Host| host.process.is_none();
        let gone: Vec<NodeId> = self.hosts.iter().filter(gone).map(|host| host.id).collect();
        for step in 0..count {
            let index = (first + step) % self.hosts.len();
            self.observe_beliefs(index);
            self.check_crash_detection(index, &gone);
            self.check_outboxes(index);
            self.check_routes(index);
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
        self.verify("crash_is_noticed", verdict);
    }

    fn check_outboxes(&mut self, index: usize) -> Option<()> {
        let host = &self.hosts[index];
        let outboxes = host.view().filter(|_| !host.paused)?.outboxes();
        let checked = outboxes.map(|(to, waiting)| outbox_bounded::check(host.id, to, waiting));
        let verdict = checked.fold(Ok(()), Verdict::and);
        self.verify("outbox_bounded", verdict);
        Some(())
    }

    fn check_routes(&mut self, index: usize) -> Option<()> {
        let process = self.hosts[index].process.as_ref().filter(|it| it.started)?;
        let view = process.node.view();
        let (members, state) = (view.membership().members(), view.control().state());
        let (routes, mut without_route) = (&process.routes, view.health().without_route().clone());
        // A connected node has a route, whatever health reports.
        without_route.retain(|node| view.links().all(|(connected, _)| connected != *node));
        verify!(self: routes_are_current::check(view.me(), routes, members, &without_route, state));
        Some(())
    }

    /// Checks that indirect probes and commands are answered in time, and that writes progress.
    fn check_pending_requests(&mut self) {
        // A node holds commands until it has started: `start` has not returned yet.
        for host in self.hosts.iter().filter(|host| host.is_stalled()) {
            self.checkers.relay_answers.excused(host.id, None);
            self.checkers.answered_once.excused(host.id, self.now);
        }
        verify!(self: relay_answers.check(self.now));
        verify!(self: answered_once.check(self.now));
        if self.clients.asks_for(self.now).is_none() {
            self.checkers.core_goes_on.excused(self.now);
        }
        verify!(self: core_goes_on.check(self.now));
    }

    fn check_after_heal(&mut self, since: u64) {
        // A later fault may stop the clients again.
        let heal = self.now - since;
        let is_final = self.plan.faults.iter().all(|it| it.at.ns() <= heal);
        if let Some(asked_for) = self.clients.asks_for(self.now) {
            verify!(self: progress.check(since.min(asked_for)));
            if is_final {
                let interval_ns = self.plan.workload.interval.ns();
                verify!(self: progress.goes_on(since, interval_ns));
            }
        }
        let truth: Vec<Peer> = self.views().map(|view| view.me()).collect();
        let outlier = self.outlier(&truth);
        let outlier = outlier.as_ref().map(|(who, view)| (*who, view.as_slice()));
        // Members that hostile peers invented are detected one probe at a time.
        let since = match self.had_hostile_peer {
            true => since.saturating_sub(hostile::INVENTED_DETECTED_NS),
            false => since,
        };
        let agree = (self.checkers.membership_converges).check(since, outlier, &truth);
        let is_recent = |change| self.now < change + CHANGE_KNOWN.ns();
        if !self.planned_change_at.is_some_and(is_recent) {
            self.verify("membership_converges", agree);
        }
        if self.now.is_multiple_of(GOSSIP_INTERVAL_NS) {
            let is_honest = !self.may_be_misled() && (is_final || !self.had_hostile_peer);
            let stable = (outlier.is_none() && is_honest).then(|| self.placement_work());
            let stable = stable.flatten();
            let Quality { delay, spike, .. } = self.plan.network;
            let is_fast = self.is_network_fast() && [delay, spike] == [Span::ZERO; 2];
            let is_settled = is_final && is_fast && stable == Some(None);
            self.checkers.services_recover.set_settled(is_settled);
            verify!(self: placement_settles.check(self.now, stable.flatten()));
        }
    }

    /// The unfinished placement work; `Some(None)` if there is none. `None` unless a quorum
    /// runs and all follow the log.
    fn placement_work(&mut self) -> Option<Option<placement_settles::Work>> {
        let leader = self.hosts[self.leader()?].view()?;
        let running: Vec<_> = self.hosts.iter().filter_map(Host::view).collect();
        let last = &mut self.checkers.placement_settles.commit;
        let commit = std::mem::replace(last, leader.raft().commit());
        let follows = |it: &View<'_>| it.raft().commit() >= commit;
        // A drain or a restart after the heal ends the core of `progress`.
        let has_quorum = self.checkers.progress.core.has_quorum()
            || self.core_of(0..self.hosts.len()).has_quorum();
        let can_settle = has_quorum && running.iter().all(follows);
        can_settle.then(|| placement_settles::work_left(&leader, &running))
    }

    /// The first process whose alive members differ from `truth`, and those members.
    fn outlier(&mut self, truth: &[Peer]) -> Option<(Peer, Vec<Peer>)> {
        let process_changes = self.process_changes;
        for process in self.hosts.iter_mut().filter_map(|it| it.process.as_mut()) {
            let members = process.node.view().membership();
            let state = Some((members.changes(), process_changes));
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

    /// When a leader last heard from a majority of the voters.
    fn majority_contact(&self, index: usize) -> Option<u64> {
        let host = &self.hosts[index];
        let process = host.running()?;
        if host.is_behind() || process.led_term().is_none() {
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
        voter_sets(&process.voters).map(of_majority).min()
    }

    /// Checks that no node has committed past an acknowledged write without having it. If a quorum
    /// is left and the cluster had time to heal, every node must have all of them.
    fn check_acknowledged(&mut self) {
        let heal = self.plan.heal;
        // With long election timeouts there may be no leader until the progress bound ends.
        let wait = SETTLED.ns().max(self.checkers.progress.bound_ns());
        let settled = self.checkers.progress.core.has_quorum()
            && heal.is_some_and(|heal| heal.ns().saturating_add(wait) <= self.plan.end.ns());
        for index in 0..self.hosts.len() {
            // With `rebuild` off, a node that has lost its disk waits for the operator.
            let host = &self.hosts[index];
            let is_empty = |view: View<'_>| view.raft().last_index() == LogIndex(0);
            let catches_up = host.config.rebuild || !host.view().is_some_and(is_empty);
            let missing = self.missing(index, |at, commit| settled && catches_up || at <= commit);
            // The lowest index, so that a node's lag does not hide a loss.
            if let (Some(at), Some(view)) = (missing.first(), self.hosts[index].view()) {
                let checker = &self.checkers.acknowledged_survive;
                let what = checker.describe_missing(view.me().node, *at, view.raft().commit());
                self.verify("acknowledged_survive", Err(what));
            }
        }
    }

    /// Counts the acknowledged writes that a node has committed past without, or that no node has.
    pub(super) fn lost(&self) -> u64 {
        let running = || (0..self.hosts.len()).filter(|it| self.hosts[*it].process.is_some());
        let lacked = running().map(|index| self.missing(index, |_, _| true));
        let Some(mut lost) = lacked.reduce(|one, two| &one & &two) else {
            return self.checkers.acknowledged_survive.count();
        };
        lost.extend(running().flat_map(|index| self.missing(index, |at, commit| at <= commit)));
        lost.len() as u64
    }

    /// The acknowledged writes that a running node lacks, filtered by `should(index, commit)`.
    fn missing(
        &self,
        index: usize,
        should: impl Fn(LogIndex, LogIndex) -> bool,
    ) -> BTreeSet<LogIndex> {
        let Some(raft) = self.hosts[index].view().map(|it| it.raft()) else {
            return BTreeSet::new();
        };
        let commit = raft.commit();
        let has = |at: LogIndex| {
            if at <= raft.base() {
                // A snapshot covers it, and another checker verifies the snapshots.
                return self.checkers.applied_agree.request(at);
            }
            applied_agree::request_of(raft.entry(at).filter(|_| at <= commit)?)
        };
        let missing = self.checkers.acknowledged_survive.missing(has);
        missing.filter(|at| should(*at, commit)).collect()
    }
}
