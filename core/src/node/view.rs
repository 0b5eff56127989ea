//! Read-only getters over a node, for drivers, the simulator's checkers and tests.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use super::{Node, Quorum, Status, ValidConfig};
use crate::control::Control;
use crate::gossip::Gossip;
use crate::health::Health;
use crate::id::{LinkId, Lsn, NodeId, Peer, Zone};
use crate::membership::{Membership, State};
use crate::metrics::Metrics;
use crate::quorum;
use crate::raft::{Raft, Role};
use crate::time::Time;
use crate::transport::LogOrigin;

/// A read-only view of a node between two steps.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    pub(super) node: &'a Node,
}

impl<'a> View<'a> {
    /// The node and its boot.
    #[must_use]
    pub fn me(&self) -> Peer {
        self.node.me
    }

    /// Whether the node may send: its start is durable.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.node.started
    }

    /// The configuration.
    #[must_use]
    pub fn config(&self) -> &'a ValidConfig {
        &self.node.config
    }

    /// The member list.
    #[must_use]
    pub fn membership(&self) -> &'a Membership {
        &self.node.membership
    }

    /// The state that nodes publish about themselves.
    #[must_use]
    pub fn gossip(&self) -> &'a Gossip {
        &self.node.gossip
    }

    /// Which nodes reach each other.
    #[must_use]
    pub fn health(&self) -> &'a Health {
        &self.node.health
    }

    /// All counters.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        let node = self.node;
        let is_unknown = |voter: &NodeId| !node.membership.knows(*voter);
        Metrics {
            membership: node.membership.stats(),
            gossip: node.gossip.stats(),
            health: node.health.stats(),
            raft: node.raft.stats(),
            control: node.control.stats(),
            placement: node.placement.stats(),
            members_live: node.membership.live_others() as u64,
            members_unreachable: match node.membership.has_left() {
                // It learns of no deaths, so its list says nothing about the network.
                true => 0,
                false => node.health.unreachable().len() as u64,
            },
            peer_faults: node.faults.count(),
            voters: node.raft.voters().iter().count() as u64,
            voters_unknown: node.raft.voters().iter().filter(is_unknown).count() as u64,
            term: node.raft.soft_state().term.0,
            is_leader: u64::from(node.raft.soft_state().role == Role::Leader),
            has_quorum: u64::from(node.raft.has_quorum(node.now) && !node.raft.is_rebuilding()),
            commit_index: node.raft.known_commit().0,
            applied_index: node.control.state().applied().0,
            feature_level: u64::from(node.control.state().level().0),
            is_disk_stalled: self.is_disk_stalled().into(),
            state_bytes: node.gossip.bytes() as u64,
        }
    }

    /// Until when this node may act on the roles that it holds. Their epochs are in the control
    /// state.
    #[must_use]
    pub fn role_lease_end(&self) -> Option<Time> {
        self.node
            .placement
            .lease_end(self.me(), self.control().state())
    }

    /// Consensus.
    #[must_use]
    pub fn raft(&self) -> &'a Raft {
        &self.node.raft
    }

    /// The replicated state and the proposals.
    #[must_use]
    pub fn control(&self) -> &'a Control {
        &self.node.control
    }

    /// The connection in use to a node.
    #[must_use]
    pub fn link(&self, node: NodeId) -> Option<LinkId> {
        self.node.links.active(node)
    }

    /// The connections in use, by node.
    pub fn links(&self) -> impl Iterator<Item = (NodeId, LinkId)> + 'a {
        self.node.links.all_active()
    }

    /// Each node with messages that wait for a connection, and the number of those messages.
    pub fn outboxes(&self) -> impl Iterator<Item = (NodeId, usize)> + 'a {
        self.node.links.outboxes()
    }

    /// Whether messages of a connection are held until a duplicate node id is ruled out.
    #[must_use]
    pub fn is_held(&self, link: LinkId) -> bool {
        self.node.duplicate_ids.is_held(link)
    }

    /// The last record written and the last one known to be durable.
    #[must_use]
    pub fn records(&self) -> (Lsn, Lsn) {
        (self.node.gate.written(), self.node.gate.durable())
    }

    /// Promises that wait until their records are durable.
    #[must_use]
    pub fn promises_held(&self) -> usize {
        self.node.gate.len()
    }

    /// Whether the node is leaving the cluster, and so hands over its duties.
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.node.leaving.is_some()
    }

    /// Whether the leader could move this node's roles and sessions to another member.
    #[must_use]
    pub fn can_hand_over(&self) -> bool {
        let (me, placement) = (self.node.me.node, self.control().state().placement());
        let mut live = self.membership().members().filter(|it| it.state.is_live());
        placement.pause.is_none()
            && !self.membership().has_left()
            && live.any(|it| it.node != me && !it.is_witness && !placement.has_drain(it.peer()))
    }

    /// How long a leave waits for the members that this node may have forgotten in a restart.
    /// `None` while it has to wait for an answer from a seed.
    #[must_use]
    pub fn wait_for_members(&self) -> Option<Duration> {
        let node = self.node;
        match node.has_restarted {
            true if node.membership.awaits_seeds() => None,
            true => Some(node.config.raft.election_timeout_max),
            false => Some(Duration::ZERO),
        }
    }

    /// Whether the other voters reach a majority only through this node. This checks two
    /// majorities: of all voters, needed while this node is stopped, and of the other voters,
    /// needed once it is removed.
    #[must_use]
    pub fn is_only_bridge(&self) -> bool {
        let voters = self.node.raft.voters().iter().count();
        self.is_only_bridge_among(voters) || self.is_only_bridge_after_leave()
    }

    /// The second half of [`is_only_bridge`](Self::is_only_bridge). A leave depends only on this
    /// half.
    pub(super) fn is_only_bridge_after_leave(&self) -> bool {
        let node = self.node;
        self.is_only_bridge_among(node.raft.voters().except(node.me.node).count())
    }

    fn is_only_bridge_among(&self, voters: usize) -> bool {
        let (node, needed) = (self.node, quorum::majority(voters));
        let others: Vec<NodeId> = node.raft.voters().except(node.me.node).collect();
        node.health
            .is_only_bridge(node.now, &others, needed, &node.membership)
    }

    /// Whether the last [advice](crate::placement::split) for a partition was to stop.
    #[must_use]
    pub fn is_advised_to_stop(&self) -> bool {
        self.node.placement.is_advised_to_stop()
    }

    /// A zone whose loss would end the quorum, although the members span three zones. `None` if
    /// the configuration leaves the zones of the voters to an operator.
    #[must_use]
    pub fn crowded_zone(&self) -> Option<Zone> {
        let config = &self.config().voter_management;
        let is_automatic = config.rebalance_zones && config.target > 0;
        crate::placement::crowded_zone(&cluster!(self.node)).filter(|_| is_automatic)
    }

    /// Whether the disk has completed no write since it was reported as stalled.
    #[must_use]
    pub fn is_disk_stalled(&self) -> bool {
        self.node.stall.is_some()
    }

    /// Whether, since this node started, a leader's log has contradicted an entry that is committed
    /// here. Raft rules that out, unless a voter forgets entries that it has acknowledged.
    #[must_use]
    pub fn has_diverged(&self) -> bool {
        self.node.has_diverged
    }

    /// The other live voters that report a stall of their disks.
    #[must_use]
    pub fn stalled_voters(&self) -> Vec<NodeId> {
        let cluster = cluster!(self.node);
        let others = cluster.voters.except(cluster.me.node);
        let live = others.filter_map(|node| cluster.live_member(node));
        let stalled = live.filter(|it| crate::placement::is_stalled(&cluster, it.peer()));
        stalled.map(|it| it.node).collect()
    }

    /// Which bootstrap and generation of the cluster the node's log belongs to.
    #[must_use]
    pub fn log_origin(&self) -> LogOrigin {
        let state = self.node.control.state();
        let generation = self.node.started_in.max(state.generation());
        LogOrigin {
            bootstrap_id: state.bootstrap_id().or(self.node.recorded_bootstrap_id),
            generation: (!self.node.raft.is_rebuilding()).then_some(generation),
        }
    }

    /// Whether there is a quorum, and what is missing for it, as of the last step.
    #[must_use]
    pub fn quorum(&self) -> Quorum {
        let shortfalls = |voters: &BTreeSet<NodeId>| {
            let alive = self
                .membership()
                .members()
                .filter(|member| member.state == State::Alive);
            let live = alive.map(|member| (member.node, member.zone));
            quorum::shortfalls(&self.config().quorum, voters, live)
        };
        // During a change, the old and the new voters each need a majority.
        let voters = self.raft().voters();
        let before = voters.is_joint().then(|| voters.before());
        let sets = [voters.now()].into_iter().chain(before);
        let shortfalls = sets
            .map(shortfalls)
            .max_by_key(Vec::len)
            .unwrap_or_default();
        Quorum::new(self.raft().has_quorum(self.node.now), shortfalls)
    }

    /// The status of the node, as of its last step.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.node.raft;
        let (soft_state, has_quorum) = (raft.soft_state(), raft.has_quorum(self.node.now));
        // A learner has no election timeout that would make it forget a silent leader.
        let is_heard = has_quorum || soft_state.role != Role::Learner;
        Status {
            me: self.node.me,
            term: soft_state.term,
            role: soft_state.role,
            leader: soft_state.leader.filter(|_| is_heard),
            has_quorum,
            voters: raft.voters().clone(),
            commit: raft.known_commit(),
            applied: self.node.control.state().applied(),
            level: self.node.control.state().level(),
            levels: self.node.config.levels,
            waiting: raft.waiting(),
        }
    }
}
