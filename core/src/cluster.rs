//! The cluster as one node knows it: a read-only view over the subsystems that own each fact.
//!
//! | fact | owner |
//! |---|---|
//! | who is a member, alive, suspected, a witness | [`Membership`] |
//! | what nodes publish about themselves | [`Gossip`] |
//! | who leads, votes and leaves | [`Raft`] |
//! | who holds a role, drains, is removed | the control [`State`] |
//! | who has a direct connection | the node's table of connections |
//!
//! `health`, `placement` and `balance` read these facts here. An input notifies them of a change.
//! By then the owning subsystem has finished its whole step, so the view may be ahead of that
//! input: when a peer restarts, the view already shows its new boot while the input reports that
//! the old boot has left.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::control::State;
use crate::gossip::Gossip;
use crate::id::{LogIndex, NodeId, Peer};
use crate::id_map::IdSet;
use crate::membership::{self, Member, Membership};
use crate::payload::Payload;
use crate::raft::{self, Raft};
use crate::time::Time;
use crate::voters::Voters;

/// A read-only view of the cluster, borrowed from the subsystems of one node.
#[derive(Clone, Debug)]
pub struct Cluster<'a> {
    /// This node.
    pub me: Peer,
    /// The members, with their liveness, zones and witness flags.
    pub membership: &'a Membership,
    /// The state that nodes publish about themselves.
    pub gossip: &'a Gossip,
    /// The nodes with a direct (not relayed) connection.
    pub direct: &'a IdSet<NodeId>,
    /// The control state: role holders, draining nodes and removed nodes.
    pub state: &'a State,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The current term began with a leadership transfer. Only voters know this.
    pub is_by_transfer: bool,
    /// This node leads, and has applied an entry of its own term.
    pub is_leading: bool,
    /// This node, or the leader that it follows, has a majority behind it.
    pub has_quorum: bool,
    /// This node's contact with a majority, if it leads.
    pub majority: Option<raft::Majority>,
    /// The current voter configuration.
    pub voters: &'a Voters,
    /// The voters that the leader does not replicate to, because they do not answer or lack the
    /// entry that began a running rolling restart. Only the leader knows them.
    pub behind: BTreeSet<NodeId>,
    /// When other nodes last asked this leader whether they still hold their roles.
    pub lease_requests: Option<&'a BTreeMap<NodeId, Time>>,
    /// The nodes that are leaving the cluster.
    pub leaving: &'a BTreeSet<NodeId>,
}

impl<'a> Cluster<'a> {
    /// Builds the view from the subsystems of a node.
    #[must_use]
    pub fn of(
        now: Time,
        me: Peer,
        membership: &'a Membership,
        gossip: &'a Gossip,
        direct: &'a IdSet<NodeId>,
        raft: &'a Raft,
        state: &'a State,
    ) -> Self {
        let soft_state = raft.soft_state();
        let is_leader = soft_state.role == raft::Role::Leader;
        let mut behind = BTreeSet::new();
        if is_leader {
            let restart = state.placement().running_restart();
            let needed = restart.map_or(LogIndex(0), |plan| plan.id);
            let is_behind = |node: &NodeId| !raft.replicates_to(now, *node, needed);
            behind.extend(raft.voters().iter().filter(is_behind));
        }
        Cluster {
            me,
            membership,
            gossip,
            direct,
            state,
            leader: soft_state.leader,
            is_by_transfer: raft.is_term_by_transfer(),
            is_leading: is_leader && raft.term_at(state.applied()) == Some(soft_state.term),
            has_quorum: raft.has_quorum(now),
            majority: raft.majority(now),
            voters: raft.voters(),
            behind,
            lease_requests: raft.last_renewals(),
            leaving: raft.leaving(),
        }
    }

    /// The live members, this node included.
    pub(crate) fn live(&self) -> impl Iterator<Item = Member> {
        let members = self.membership.members();
        members.filter(|member| member.state.is_live() || member.node == self.me.node)
    }

    /// The member record of a node, if it is live.
    pub(crate) fn live_member(&self, node: NodeId) -> Option<Member> {
        let member = self.membership.member(node);
        member.filter(|member| member.state.is_live() || node == self.me.node)
    }

    /// Whether exactly this boot is a live member.
    pub(crate) fn is_live(&self, peer: Peer) -> bool {
        self.live_member(peer.node)
            .is_some_and(|it| it.peer() == peer)
    }

    /// Whether a node is a live member and a witness.
    pub(crate) fn is_live_witness(&self, node: NodeId) -> bool {
        self.live_member(node).is_some_and(|it| it.is_witness)
    }

    /// Whether a node has left by itself, so that it does not come back soon.
    pub(crate) fn has_left(&self, node: NodeId) -> bool {
        let member = self.membership.member(node);
        member.is_some_and(|member| member.state == membership::State::Left)
    }

    /// Whether a node has a direct (not relayed) connection to this node.
    pub(crate) fn is_direct(&self, node: NodeId) -> bool {
        self.direct.contains(&node)
    }

    /// The value that a boot has published under a key of its gossip state.
    pub(crate) fn published(&self, peer: Peer, key: &str) -> Option<&'a Payload> {
        self.gossip.value(peer, key)
    }

    /// Whether the control state marks a boot as draining, including for its turn in a rolling
    /// restart.
    pub(crate) fn is_draining(&self, peer: Peer) -> bool {
        self.state.placement().is_draining(peer)
    }

    /// The live members that [drain](Self::is_draining). The log also names boots that have ended.
    pub(crate) fn draining(&self) -> impl Iterator<Item = NodeId> {
        let placement = self.state.placement();
        let turn = placement.running_restart().and_then(|plan| plan.current);
        let boots = placement.draining_boots().chain(turn);
        let live = boots.filter(|peer| *peer == self.me || self.is_live(*peer));
        live.map(|peer| peer.node)
    }

    /// Whether a node is removed or is leaving.
    pub(crate) fn is_removed_or_leaving(&self, node: NodeId) -> bool {
        self.state.removed().contains_key(&node) || self.leaving.contains(&node)
    }

    /// Whether any other member stays, which could take over this node's vote. A dead one may come
    /// back, and would then need a voter.
    pub(crate) fn has_others(&self) -> bool {
        let mut others = (self.membership.members()).filter(|it| it.node != self.me.node);
        others.any(|it| it.state != membership::State::Left && !self.is_removed_or_leaving(it.node))
    }

    /// Whether this boot holds a role.
    pub(crate) fn holds_any_role(&self) -> bool {
        let mut roles = self.state.roles().values();
        roles.any(|role| role.holder == Some(self.me))
    }
}

/// The part of the view that Raft reads. [`Cluster`] itself borrows Raft.
pub(crate) struct RaftMembers<'a> {
    pub(crate) membership: &'a Membership,
    pub(crate) state: &'a State,
}

impl raft::Members for RaftMembers<'_> {
    fn should_not_lead(&self, node: NodeId) -> bool {
        self.membership.member(node).is_some_and(|it| {
            it.is_witness || it.state.is_live() && self.state.placement().is_draining(it.peer())
        })
    }
}

#[cfg(test)]
pub(crate) mod testing {
    use super::*;
    use crate::control::{Command, Envelope};
    use crate::id::{ClientId, RequestId};
    use crate::membership::testing::alone;
    use crate::seed::{Seed, Stream};

    /// The subsystems behind a [`Cluster`], for the tests of modules that read it.
    #[derive(Clone)]
    pub(crate) struct Owners {
        pub(crate) me: Peer,
        pub(crate) membership: Membership,
        pub(crate) gossip: Gossip,
        pub(crate) direct: IdSet<NodeId>,
        pub(crate) state: State,
        pub(crate) is_leading: bool,
        pub(crate) voters: Voters,
        pub(crate) behind: BTreeSet<NodeId>,
        pub(crate) lease_requests: BTreeMap<NodeId, Time>,
        pub(crate) leaving: BTreeSet<NodeId>,
    }

    impl Owners {
        /// The subsystems of a node that knows no other node.
        pub(crate) fn new(me: Peer) -> Owners {
            let random = Seed::from_number(1).stream(Stream::Gossip);
            Owners {
                me,
                membership: alone(me),
                gossip: Gossip::new(crate::gossip::Config::LAN, me, random),
                direct: IdSet::default(),
                state: State::default(),
                is_leading: false,
                voters: Voters::of([me.node].into()),
                behind: BTreeSet::new(),
                lease_requests: BTreeMap::new(),
                leaving: BTreeSet::new(),
            }
        }

        pub(crate) fn cluster(&self) -> Cluster<'_> {
            Cluster {
                me: self.me,
                membership: &self.membership,
                gossip: &self.gossip,
                direct: &self.direct,
                state: &self.state,
                leader: self.is_leading.then_some(self.me.node),
                is_by_transfer: false,
                is_leading: self.is_leading,
                has_quorum: true,
                majority: None,
                voters: &self.voters,
                behind: self.behind.clone(),
                lease_requests: Some(&self.lease_requests),
                leaving: &self.leaving,
            }
        }

        /// Applies a command as the entry `index` of the log.
        pub(crate) fn apply(&mut self, index: u64, command: Command) {
            let envelope = Envelope {
                client: ClientId(index),
                request: RequestId(1),
                command,
            };
            let applied = self.state.apply(LogIndex(index), &envelope);
            assert!(applied.outcome.is_ok(), "{applied:?}");
        }
    }
}
