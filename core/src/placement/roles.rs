//! Placement of roles: grants free roles, and moves those whose holder is gone.
//!
//! Every grant is a compare-and-set on the role's epoch, so a leader that acts on an old view
//! changes nothing.
//!
//! * I1: at most one proposal per role is under way; it is repeated only after `RETRY`, or when the
//!   chosen node has begun to drain.
//! * I2: a role moves off a holder only if that boot of the node is dead, left or drains, or — for
//!   [`Placement::Leader`] — if leadership moved. The old holder need not know: its epoch is
//!   refused from the grant on. An unknown boot may be alive: a leader that has just started knows
//!   no members yet. So it counts as gone only after `NEW_LEADER_GRACE`. So does a holder that the
//!   leader declared dead while it may have been cut off itself (see `outage`).
//! * I3: no role is placed on a witness, which holds nothing to serve it with. While one leads,
//!   a role of the leader stays where it is; one that a host puts on a witness moves off it.
//! * I4: the leader first revokes an exclusive role, by an entry of its own. It grants the role
//!   again after a release by the holder or another voter, or 1.1 leases after the holder's last
//!   request for a renewal. The holder counts its lease from before that request, so it has stopped
//!   by then. A new leader begins to count after its election, because no earlier leader has
//!   confirmed a later request. A holder that does not renew loses the role even if it is alive.
//! * I5: as an exception to I2, any other role leaves a live holder that has lost its lease to a
//!   stalled disk, but only for a node that follows the log and reports as much data.
//!
//! Example of a choice: n2, n3 and n4 report positions 90, 90 and 70, and n3 has priority 5. The
//! role goes to n3: n4 lacks data, and n2 has the default priority of 1.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use core::cmp::Reverse;
use core::time::Duration;

use super::{NEW_LEADER_GRACE, RETRY, Review, is_stalled};
use crate::cluster::Cluster;
use crate::control::{Command, Placement, PlacementCommand, RoleSpec, RoleState};
use crate::id::{Epoch, NodeId, Peer, RoleName};
use crate::time::Time;

/// A node that lost a role because it was gone gets none for this long, if another one can have it:
/// a slow node would gain and lose roles repeatedly. The same holds for a node that gave back an
/// exclusive role, for whatever reason: perhaps it only looks alive.
const COOLDOWN: Duration = Duration::from_secs(60);

/// How often the leader checks for a report that it waits for.
const REPORT_POLL: Duration = Duration::from_millis(100);

/// A host reports how fit it is for a role under the gossip key that consists of this prefix and
/// the role's name.
pub const CANDIDATE_PREFIX: &str = "role/";

/// How fit a node is for a role, as its host reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// How much of the data it holds, such as a replication position. The most advanced live node
    /// gets the role.
    pub position: u64,
    /// Among equally advanced nodes the highest priority wins. With 0 it never gets the role.
    pub priority: u8,
}

impl Default for Candidate {
    fn default() -> Candidate {
        Candidate {
            position: 0,
            priority: 1,
        }
    }
}

impl Candidate {
    /// The value to publish.
    #[must_use]
    pub fn to_text(self) -> String {
        format!("{} {}", self.position, self.priority)
    }

    /// Parses a published value; `None` if it is malformed.
    #[must_use]
    pub fn of_text(text: &[u8]) -> Option<Candidate> {
        let (position, priority) = core::str::from_utf8(text).ok()?.split_once(' ')?;
        Some(Candidate {
            position: position.parse().ok()?,
            priority: priority.parse().ok()?,
        })
    }
}

/// A change of a role that is not applied yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    at: Time,
    /// The epoch that it is to replace.
    expected: Epoch,
    /// `None` if it revokes or releases the role.
    grant: Option<Grant>,
}

/// The new holder of a role, the placement of the role, and whether it is exclusive.
type Grant = (Peer, Placement, bool);

/// What the leader remembers about roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Roles {
    under_way: BTreeMap<RoleName, Proposal>,
    /// For each exclusive or revoked role: its state at the last review, and the latest time at
    /// which the lease can have begun. Later renewals are in `Cluster::lease_requests`.
    leases: BTreeMap<RoleName, (RoleState, Time)>,
    /// When nodes lost a role because they were gone, or gave back an exclusive one.
    cooldowns: BTreeMap<NodeId, Time>,
}

impl Roles {
    pub(super) fn step_down(&mut self) {
        self.leases.clear();
        self.under_way.clear();
    }

    /// Grants the roles that are not where they should be.
    pub(super) fn review(&mut self, configured: &[RoleSpec], review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        self.under_way.retain(|role, proposal| {
            let state = cluster.state.role_or_absent(role);
            let drains = proposal.grant.is_some_and(|it| cluster.is_draining(it.0));
            now.since(proposal.at) < RETRY && state.epoch == proposal.expected && !drains
        });
        self.cooldowns.retain(|_, at| now.since(*at) < COOLDOWN);
        self.leases
            .retain(|role, _| cluster.state.role(role).is_some());
        for spec in specs(configured, cluster) {
            self.place(spec, review);
        }
        self.free_unplaced(configured, review);
        for proposal in self.under_way.values() {
            review.again_at(proposal.at + RETRY);
        }
    }

    fn place(&mut self, spec: &RoleSpec, review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        let role = &spec.name;
        let state = cluster.state.role_or_absent(role);
        let placement = cluster.state.placement();
        let expired = placement.expired.get(role);
        let lease = match state.holder {
            Some(holder) => placement.lease_of(holder),
            None => expired.map_or(Duration::ZERO, |it| it.lease),
        };
        // When the holder of an exclusive role has stopped, if it does not ask again (I4).
        let lease_end = || self.lease_start(role, state, review) + with_margin(lease);
        // An earlier leader may have had another spec.
        let stopped = (spec.exclusive || expired.is_some()).then(lease_end);
        if self.under_way.contains_key(role) {
            return;
        }
        let Some(holder) = state.holder else {
            return match stopped.filter(|stopped| now < *stopped && expired.is_some()) {
                Some(stopped) => review.again_at(stopped),
                None => self.grant(spec, None, review),
            };
        };
        let live_holder = is_well_placed(spec, holder, cluster).then_some(holder);
        if live_holder.is_some() {
            let stopped = stopped.or_else(|| lease_end_in_stall(holder, lease, review));
            match stopped.filter(|_| holder != cluster.me) {
                None => return,
                Some(stopped) if now < stopped => return review.again_at(stopped),
                Some(_) => {}
            }
        }
        match grace_end(holder, stopped, review).filter(|_| spec.placement == Placement::Voter) {
            Some(end) => review.again_at(end),
            None if spec.exclusive => self.revoke(role, review),
            None => self.grant(spec, live_holder, review),
        }
    }

    /// Grants a role to the best candidate, if that can take over, also from a `live_holder` (I5).
    fn grant(&mut self, spec: &RoleSpec, live_holder: Option<Peer>, review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        let role = spec.name.clone();
        if self.awaits_report(spec, review) {
            return review.again_at(now + REPORT_POLL);
        }
        // A silent node may be switched off. A grant to it would cost an exclusive role a lease.
        let can_take_over = |new: &Peer| {
            !(spec.exclusive && review.is_behind(new.node))
                && live_holder.is_none_or(|old| can_relieve(*new, old, &role, cluster))
        };
        let candidate = self.candidate(spec, review, can_take_over);
        let Some(holder) = candidate.filter(can_take_over) else {
            // Placement is not notified of a better report. If it were, the first of several
            // concurrent reports would win, and not that with the most data.
            return review.again_at(now + RETRY);
        };
        let old = cluster.state.role_or_absent(&role).holder;
        if let Some(old) = old.filter(|old| !cluster.is_live(*old)) {
            self.cooldowns.insert(old.node, now);
        }
        let grant = (holder, spec.placement, spec.exclusive);
        let expected = self.begin(&role, Some(grant), review);
        review.propose(Command::GrantRole {
            role,
            holder,
            expected,
        });
    }

    fn revoke(&mut self, role: &RoleName, review: &mut Review) {
        let (role, expected) = (role.clone(), self.begin(role, None, review));
        let expire = PlacementCommand::ExpireRole { role, expected };
        review.propose(Command::Placement(expire));
    }

    /// Notes that a change of a role is under way (I1). Returns the epoch that it is to replace.
    fn begin(&mut self, role: &RoleName, grant: Option<Grant>, review: &Review) -> Epoch {
        let expected = review.cluster.state.role_or_absent(role).epoch;
        let proposal = Proposal {
            at: review.now,
            expected,
            grant,
        };
        self.under_way.insert(role.clone(), proposal);
        expected
    }

    /// Frees the roles that are not placed. It releases a deleted role after the lease. It revokes
    /// a role that no spec names when the holder drains, or else that drain would never finish.
    fn free_unplaced(&mut self, configured: &[RoleSpec], review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        for (role, state) in cluster.state.roles() {
            if self.under_way.contains_key(role) {
                continue;
            }
            let last = cluster.state.placement().expired.get(role);
            if let Some(last) = last.filter(|last| last.is_deleted) {
                let stopped = self.lease_start(role, *state, review) + with_margin(last.lease);
                if now < stopped {
                    review.again_at(stopped);
                } else {
                    let (role, expected) = (role.clone(), self.begin(role, None, review));
                    review.propose(Command::ReleaseRole { role, expected });
                }
            } else if state.holder.is_some_and(|it| cluster.is_draining(it))
                && specs(configured, cluster).all(|spec| spec.name != *role)
            {
                // Other nodes may configure it as exclusive, so a successor must wait (I4).
                self.revoke(role, review);
            }
        }
    }

    /// When the lease of an exclusive role began at the latest: that of its holder, or of the node
    /// that it was taken from.
    fn lease_start(&mut self, role: &RoleName, state: RoleState, review: &Review) -> Time {
        let Review { now, cluster, .. } = *review;
        let began = |holder: Option<Peer>, at_least: Time| {
            if holder == Some(cluster.me) {
                // The leader renews its own lease without a request.
                return now;
            }
            let asked = holder.and_then(|it| cluster.lease_requests?.get(&it.node).copied());
            asked.map_or(at_least, |asked| asked.max(at_least))
        };
        let expired = cluster.state.placement().expired.get(role);
        let since = match self.leases.get(role).copied() {
            Some((known, since)) if known == state => since,
            // Unless the role has had another holder since the last review.
            Some((known, since))
                if let (Some(last), None) = (known.holder, state.holder)
                    && expired.is_none_or(|it| it.epoch == known.epoch) =>
            {
                if !expired.is_some_and(|it| it.is_deleted) {
                    self.cooldowns.insert(last.node, now);
                }
                began(Some(last), since)
            }
            Some(_) | None => now,
        };
        self.leases.insert(role.clone(), (state, since));
        began(state.holder, since)
    }

    /// Whether the report of a voter, which may have the most data, may still be on its way. One is
    /// expected only if this node reports for the role or is a witness, or another reports data.
    fn awaits_report(&self, spec: &RoleSpec, review: &Review) -> bool {
        let Review { now, cluster, .. } = *review;
        let report = |node| report(cluster.membership.member(node)?.peer(), &spec.name, cluster);
        let has_data = |node| report(node).is_some_and(|it| it.position > 0);
        let is_awaited = |node| match cluster.membership.member(node) {
            None => true,
            Some(_) if serving(node, cluster).is_some() => report(node).is_none(),
            // The lease is all the time that the holder of an exclusive role gets.
            Some(member) if member.is_witness || self.cooldowns.contains_key(&node) => false,
            Some(_) => review.outage.doubted_until(node, cluster).is_some(),
        };
        let me = cluster.me.node;
        let is_witness = cluster.is_live_witness(me);
        spec.placement == Placement::Voter
            && review.outage.is_catching_up(now)
            && (report(me).is_some() || is_witness || cluster.voters.iter().any(has_data))
            && cluster.voters.iter().any(is_awaited)
    }

    /// The best live voter: most advanced, able to take over, staying in the cluster, with a disk
    /// that does not stall, not lately gone, of the highest priority, in the zone that the role
    /// prefers, following the log, not the restarted holder, with the fewest roles, of the lowest
    /// id. A node that does not follow the log cannot take over an exclusive role.
    fn candidate(
        &self,
        spec: &RoleSpec,
        review: &Review,
        can_take_over: impl Fn(&Peer) -> bool,
    ) -> Option<Peer> {
        let cluster = review.cluster;
        if spec.placement == Placement::Leader {
            return serving(cluster.me.node, cluster);
        }
        let load = |peer: Peer| {
            let roles = cluster.state.roles().values();
            // Roles that are granted together, such as the shards of a database, spread by kind.
            let alike = Some((peer, spec.placement, spec.exclusive));
            let proposed = self.under_way.values().filter(|it| it.grant == alike);
            roles.filter(|it| it.holder == Some(peer)).count() + proposed.count()
        };
        let old = cluster.state.role(&spec.name).and_then(|it| it.holder);
        let rank = |peer: Peer| {
            let report = report(peer, &spec.name, cluster);
            let Candidate { position, priority } = report.unwrap_or_default();
            let zone = cluster.live_member(peer.node).and_then(|it| it.zone);
            let is_elsewhere = spec.zone.is_some() && zone != spec.zone;
            // If all have lost a role they take turns, so that a broken one does not keep it.
            let flaps = review.failures.flaps(review.now, peer.node);
            let failed_at = review.failures.last(peer.node).filter(|_| flaps);
            let lost_at = self.cooldowns.get(&peer.node).copied().max(failed_at);
            let goes = cluster.is_removed_or_leaving(peer.node);
            // The position ranks first: data that the new holder lacks is lost.
            let health = (
                !can_take_over(&peer),
                goes,
                is_stalled(cluster, peer),
                lost_at,
            );
            let fitness = (Reverse(position), health);
            let is_behind = review.is_behind(peer.node);
            let has_restarted = old.is_some_and(|old| old.node == peer.node && old != peer);
            let preference = (Reverse(priority), is_elsewhere, is_behind, has_restarted);
            (priority > 0).then(|| (fitness, preference, load(peer), peer))
        };
        let voters = cluster.voters.iter();
        let voters = voters.filter_map(|node| rank(serving(node, cluster)?));
        voters.min().map(|(_, _, _, peer)| peer)
    }
}

/// The fitness that a node has published for a role.
fn report(peer: Peer, role: &RoleName, cluster: &Cluster<'_>) -> Option<Candidate> {
    Candidate::of_text(cluster.published(peer, &format!("{CANDIDATE_PREFIX}{role}"))?)
}

/// How long the leader waits for a lease: a tenth longer, as the holder's clock may be slow (I4).
fn with_margin(lease: Duration) -> Duration {
    lease + lease / 10
}

/// If the disk of a holder stalls: when it has stopped, unless it asks for a renewal again (I5).
fn lease_end_in_stall(holder: Peer, lease: Duration, review: &Review) -> Option<Time> {
    let cluster = review.cluster;
    let asked = cluster.lease_requests?.get(&holder.node).copied();
    is_stalled(cluster, holder).then(|| asked.unwrap_or(review.leading) + with_margin(lease))
}

/// Whether `new` can serve a role in place of the stalled `old`, and reports as much data (I5).
fn can_relieve(new: Peer, old: Peer, role: &RoleName, cluster: &Cluster<'_>) -> bool {
    let position = |peer| report(peer, role, cluster).unwrap_or_default().position;
    !is_stalled(cluster, new)
        && !cluster.behind.contains(&new.node)
        && position(new) >= position(old)
}

/// Whether a voter holds a role, or is its only possible successor among `others` and itself.
pub(super) fn depend_on(voter: Peer, others: &[NodeId], cluster: &Cluster<'_>) -> bool {
    cluster.state.roles().iter().any(|(role, state)| {
        let priority = |peer| report(peer, role, cluster).unwrap_or_default().priority;
        let may_get = |peer| Some(peer) != state.holder && priority(peer) > 0;
        let may_succeed = |node: &NodeId| serving(*node, cluster).is_some_and(may_get);
        state.holder == Some(voter) || may_succeed(&voter.node) && !others.iter().any(may_succeed)
    })
}

/// All roles to place. One that is created at run time overrides a configured one of its name.
fn specs<'a>(
    configured: &'a [RoleSpec],
    cluster: &'a Cluster,
) -> impl Iterator<Item = &'a RoleSpec> {
    let placement = cluster.state.placement();
    let created = &placement.roles;
    let is_kept = |spec: &&RoleSpec| {
        created.iter().all(|it| it.name != spec.name) && !placement.is_being_deleted(&spec.name)
    };
    configured.iter().filter(is_kept).chain(created)
}

/// Whether the leader holds all roles that are placed on the leader.
pub(super) fn are_with_leader(configured: &[RoleSpec], leader: NodeId, cluster: &Cluster) -> bool {
    specs(configured, cluster).all(|spec| {
        let holder = cluster.state.role(&spec.name).and_then(|role| role.holder);
        spec.placement == Placement::Voter || holder.is_some_and(|it| it.node == leader)
    })
}

fn is_well_placed(spec: &RoleSpec, holder: Peer, cluster: &Cluster<'_>) -> bool {
    // The host of a node that drains stops what the role protects, and releases it.
    if spec.exclusive && cluster.is_live(holder) && cluster.is_draining(holder) {
        return true;
    }
    match spec.placement {
        Placement::Leader if serving(cluster.me.node, cluster).is_some() => holder == cluster.me,
        // A leader that cannot take the role leaves it where it is (I3).
        Placement::Leader | Placement::Voter => serving(holder.node, cluster) == Some(holder),
    }
}

/// The end of the wait for a holder that may be alive: it is unknown, or its death is in doubt
/// (I2). `stopped` is the end of its lease, if that counts. `None` if the leader need not wait.
fn grace_end(holder: Peer, stopped: Option<Time>, review: &Review) -> Option<Time> {
    let known = review.cluster.membership.member(holder.node);
    let end = stopped.unwrap_or(review.leading + NEW_LEADER_GRACE);
    if review.now < end && known.is_none_or(|member| member.peer().boot < holder.boot) {
        return Some(end);
    }
    let end = review.outage.doubted_until(holder.node, review.cluster)?;
    Some(stopped.map_or(end, |stopped| stopped.min(end))).filter(|end| review.now < *end)
}

/// The live boot of a node that roles may be placed on (I3).
fn serving(node: NodeId, cluster: &Cluster<'_>) -> Option<Peer> {
    let member = cluster.live_member(node)?;
    let peer = member.peer();
    // This node has adopted a later boot that its peers remember, and its host does not run that.
    let is_adopted = node == cluster.me.node && peer != cluster.me;
    (!member.is_witness && !is_adopted && !cluster.is_draining(peer)).then_some(peer)
}
