//! The gossip workload: nodes write state about themselves, and checkers verify how it spreads.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::gossip::{self, NodeState, Update};
use quorate_core::health::PartitionStatus;
use quorate_core::id::{NodeId, Peer, Ticket};
use quorate_core::membership::State;
use quorate_core::node::{Action, Command, Event, View};
use quorate_core::payload::Payload;
use quorate_core::wire::Message;

use super::Simulation;
use super::host::Host;
use crate::checkers::state_is_owned;
use crate::marks::Mark;

/// The interval between gossip writes, and between checks of the gossip state.
pub(super) const GOSSIP_INTERVAL_NS: u64 = 500_000_000;
/// One check reads the state of at most this many nodes.
const NODES_PER_CHECK: usize = 100;
/// Up to this cluster size, each pair of nodes is checked from every other node's view.
const CUT_CHECK_NODES_MAX: usize = 9;
/// The number of keys that are overwritten repeatedly.
const KEYS: u64 = 5;
/// The number of keys written and deleted in a burst: more tombstones than an owner keeps.
const BURST: u64 = 70;

impl Simulation {
    /// Lets a random node write. Writes stop at the heal, so that the state can converge.
    pub(super) fn write_states(&mut self) {
        let index = self.gossip_random.index(self.hosts.len());
        let kind = self.gossip_random.below(100);
        let key = self.gossip_random.below(KEYS);
        if !self.hosts[index].is_active() || self.now >= self.heal_ns() {
            return;
        }
        let key = format!("key-{key}");
        match kind {
            0..=74 => self.write_state(index, key),
            75..=96 => self.command(index, Ticket(0), Command::DeleteState { key }),
            _ => {
                for number in 0..BURST {
                    let key = format!("burst-{number}");
                    self.write_state(index, key.clone());
                    self.command(index, Ticket(0), Command::DeleteState { key });
                }
            }
        }
    }

    /// When the faults heal, or else when the run ends.
    pub(super) fn heal_ns(&self) -> u64 {
        self.plan.heal.unwrap_or(self.plan.end).ns()
    }

    fn write_state(&mut self, index: usize, key: String) {
        let value = Payload::copy_from(&self.now.to_le_bytes());
        self.command(index, Ticket(0), Command::SetState { key, value });
    }

    /// A node's own state, if the event can release the messages of a held connection. That step
    /// may write, send an update and write again. Before other steps, it would only cost a copy.
    pub(super) fn own_state_before(&self, index: usize, event: &Event) -> Option<Arc<NodeState>> {
        if !matches!(event, Event::LinkUp(_) | Event::DialFailed { .. }) {
            return None;
        }
        own_state(self.hosts[index].view()?)
    }

    /// Shows the checker any change that a step made to the node's own gossip state.
    pub(super) fn observe_gossip_state(
        &mut self,
        index: usize,
        before: Option<Arc<NodeState>>,
        actions: &[Action],
    ) -> Option<()> {
        let process = self.hosts[index].process.as_mut()?;
        let view = process.node.view();
        let writes = view.gossip().stats().state_writes;
        let written = writes - std::mem::replace(&mut process.state_writes, writes);
        let own = (written > 0).then(|| own_state(view))??;
        if own.watermark > 0 {
            self.marks.hit(Mark::TombstoneDropped);
        }
        verify!(self: state_is_owned.wrote(self.now, &own));
        for update in actions.iter().flat_map(updates_in) {
            let (owner, version) = (update.state.owner, update.state.version);
            if written > 1 && owner == own.owner && version < own.version {
                verify!(self: state_is_owned.sent(self.now, before.as_deref(), update));
            }
        }
        Some(())
    }

    /// Checks the gossip state that nodes hold; in a large cluster, that of a rotating subset.
    pub(super) fn check_states(&mut self) {
        let nodes = self.hosts.len();
        let count = nodes.min(NODES_PER_CHECK);
        let turn = usize::try_from(self.now / GOSSIP_INTERVAL_NS).unwrap_or(0);
        for step in 0..count {
            self.check_state((turn * count + step) % nodes);
        }
        let up = self.hosts.iter().filter_map(Host::view);
        let digests = up.map(|view| (view.me().node, view.gossip().digest()));
        let heal = self.heal_ns();
        let agreed = self.checkers.membership_converges.converged_after();
        if self.has_stale_live_member() {
            self.unsettled_at = self.now;
        }
        let settled = |after| self.unsettled_at.max(heal + after);
        let since = agreed.map_or(0, |after| self.now.saturating_sub(settled(after)));
        let (hosts, writes) = (&self.hosts, &self.checkers.state_is_owned);
        let gap = || oldest_gap(self.now, hosts, writes);
        verify!(self: state_converges.check(since, nodes, digests, gap));
        if nodes <= CUT_CHECK_NODES_MAX {
            self.check_cuts();
        }
        if self.now >= heal && agreed.is_some() {
            let is_split = |it: &View<'_>| !self.is_explained_by_stops(it.health().status());
            let first = self.views().find(is_split).map(|view| view.me().node);
            verify!(self: cut_is_seen.healed(since, nodes, first));
        }
    }

    /// Whether a status reports no broken link. A node cannot tell stopped members from a group
    /// that is cut off.
    fn is_explained_by_stops(&self, status: &PartitionStatus) -> bool {
        let is_stopped = |node: &NodeId| {
            let host = self.hosts.get(Host::index_of(*node));
            host.is_none_or(|it| it.process.is_none())
        };
        match status {
            PartitionStatus::Whole => true,
            PartitionStatus::Split { groups } => groups.iter().skip(1).flatten().all(is_stopped),
            PartitionStatus::OneWay { .. } | PartitionStatus::Bridged { .. } => false,
        }
    }

    /// Whether a node still counts an ended process as live. It keeps a suspect's state and gossips
    /// it to nodes that have dropped it.
    fn has_stale_live_member(&self) -> bool {
        let others = self.views().count().saturating_sub(1);
        self.views()
            .any(|it| it.membership().live_others() > others)
    }

    /// Checks that a node that reaches both ends of a cut, and considers both alive, reports it.
    fn check_cuts(&mut self) {
        let (nodes, network) = (self.hosts.len(), &self.network);
        let runs = |host: usize| self.hosts[host].is_active();
        let mut missed = Vec::new();
        for (one, other) in (0..nodes).flat_map(|one| (one + 1..nodes).map(move |it| (one, it))) {
            if !(network.is_cut(one, other) && network.is_cut(other, one)) {
                continue;
            }
            for (third, host) in self.hosts.iter().enumerate() {
                let Some(view) = host.view().filter(|_| runs(third)) else {
                    continue;
                };
                let reaches = |end: usize| {
                    let member = view.membership().member(Host::id_of(end));
                    let is_alive = member.is_some_and(|it| it.state == State::Alive);
                    is_alive && runs(end) && network.connects(third, end)
                };
                let is_whole = *view.health().status() == PartitionStatus::Whole;
                if is_whole && reaches(one) && reaches(other) {
                    missed.push((host.id, [one, other].map(Host::id_of)));
                }
            }
        }
        verify!(self: cut_is_seen.check(self.now, &missed));
    }

    fn check_state(&mut self, index: usize) -> Option<()> {
        // Forged state about a node persists until that node learns of it.
        if self.may_be_misled() {
            return None;
        }
        let nodes = self.hosts.len();
        let host = &mut self.hosts[index];
        let (id, process) = (host.id, host.process.as_mut()?);
        let view = process.node.view();
        let gossip = view.gossip();
        let digest = Some(gossip.digest());
        if process.state_seen == digest {
            return None;
        }
        process.state_seen = digest;
        if gossip.stats().state_updates_applied > 0 {
            self.marks.hit(Mark::StateUpdated);
        }
        // An invented member keeps its forged state until its death, which slow probes find late.
        let is_invented = |node| self.had_hostile_peer && Host::index_of(node) >= nodes;
        let is_excused = |it: Peer| is_invented(it.node) && view.membership().is_live(it);
        let states = gossip.states().filter(|(_, it)| !is_excused(it.owner));
        verify!(self: state_is_owned.holds(id, states));
        Some(())
    }
}

fn own_state(view: View<'_>) -> Option<Arc<NodeState>> {
    let mut states = view.gossip().states().map(|(_, state)| state);
    states.find(|it| it.owner == view.me()).cloned()
}

fn updates_in(action: &Action) -> &[Update] {
    if let Action::Send { message, .. } = action
        && let Message::Gossip(gossip::Message::Updates(it)) = message
    {
        return &it.updates;
    }
    &[]
}

/// For how long the most outdated copy has lacked a write. A copy of an ended process's state
/// counts as infinitely old.
fn oldest_gap(now: u64, hosts: &[Host], writes: &state_is_owned::Checker) -> Option<u64> {
    let up = || hosts.iter().filter_map(Host::view);
    let gaps = up().map(|holder| {
        let states = holder.gossip().states();
        let mut held: BTreeMap<_, _> = states.map(|(_, it)| (it.owner, it.version)).collect();
        let owners = up().map(|it| (it.me(), held.remove(&it.me()).unwrap_or(0)));
        let since = owners.filter_map(|(owner, version)| writes.outdated_at(owner, version));
        let gap = since.min().map(|since| now - since);
        if held.is_empty() { gap } else { Some(u64::MAX) }
    });
    gaps.max().flatten()
}
