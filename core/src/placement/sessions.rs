//! Placement of sessions: each bucket has an owner and a backup, and gets another one when one of
//! them is gone. While all is well, the leader spreads the buckets evenly.
//!
//! Example: n1 dies. It owned 205 of the 1024 buckets and was the backup of 205 others. The leader
//! makes the backup of each of the first the owner, and gives all 410 a new backup. That takes two
//! entries, since one changes at most 256 buckets.
//!
//! n1 restarts. After 10 s without a change the leader names n1 as the target of 205 buckets, and
//! their owners make it the backup. After 10 s more it does so again, and they make n1 the owner.
//!
//! * I1: the leader takes no bucket from a living owner. The owner hands it over by itself, when it
//!   drains or the bucket has a target. A draining node gets nothing. As a backup it is replaced
//!   by a target, so that the bucket never has a single copy, unless no node can be the target.
//!   No target is named while a replica's disk stalls: that replica would miss the new epoch.
//! * I2: an owner that the leader does not know may be alive: a leader that has just started knows
//!   no members yet. So it counts as gone only after [`NEW_LEADER_GRACE`].
//! * I3: a leader may have declared nodes dead while it was cut off itself. So for the same time
//!   after its election or an outage, it leaves a bucket alone whose only copies are on dead nodes:
//!   elsewhere it starts empty.
//!   It also waits for an owner whose death is in doubt (see `outage`): the backup may lack copies.
//!   If the owner is suspected, it waits for a backup whose death is in doubt.
//! * I4: a node that does not follow the log gets a bucket only if no other node can. As a backup
//!   it keeps its buckets, and becomes their owner when the owner drains or dies.
//! * I5: buckets move only while all replicas are healthy, because saves may wait for a target. The
//!   leader cancels all moves at the first trouble, and when none has ended for [`STABLE_FOR`]. It
//!   cannot do so while placement is paused. A target for a draining backup is never cancelled for
//!   another node's trouble. If it fails or is stuck, the leader names another one.
//! * I6: during a pause a bucket gets a new replica only if a live node certainly has its only
//!   copy: the other replica has restarted, has left, is dead and removed, or there is none. The
//!   leader also drops a target that has ended in one of these ways.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::{NEW_LEADER_GRACE, RETRY, Review, is_stalled};
use crate::cluster::Cluster;
use crate::control::sessions::{
    AS_BACKUP, AS_OWNER, AS_TARGET, BUCKETS, Bucket, BucketCounts, Buckets, PLACED_MAX, Placement,
};
use crate::control::{Command, SessionCommand};
use crate::fingerprint::scramble;
use crate::id::{Epoch, NodeId, Peer, Zone};
use crate::membership::{Member, State};
use crate::time::{Time, Timer, Wake};

/// Buckets are spread when they and their holders have not changed for this long. A member without
/// buckets must have been healthy for as long to get some.
const STABLE_FOR: Duration = Duration::from_secs(10);
/// After moves got stuck, the next ones wait for this long.
const AFTER_STUCK: Duration = Duration::from_secs(60);

/// Which moves the state of the holders allows (I5).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moves {
    /// All holders are healthy, so buckets may be spread.
    Spread,
    /// A backup drains, and only its buckets get targets.
    ReplaceBackup,
    /// A holder is suspected or lags. The wait for [`STABLE_FOR`] continues.
    Postponed,
    /// An owner drains, a holder is gone, or nodes restart in turn. The wait begins anew.
    Forbidden,
}

/// What the leader has proposed about the buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct SessionPlacement {
    /// The pending proposal: its time, its first bucket, and that bucket's epoch then.
    proposed: Option<(Time, u16, Epoch)>,
    /// What the holders hold, and the other members that have been fit for buckets since `stable`
    /// was set; empty while moves are [forbidden](Moves::Forbidden).
    held: BTreeMap<Peer, BucketCounts>,
    /// Fires when the holders in `held` have not changed for [`STABLE_FOR`]. Then moves begin, or
    /// stuck ones are cancelled.
    stable: Timer,
    /// No move begins before this time.
    resumes_at: Time,
    /// Targets whose moves got stuck, until the leader has replaced them in all buckets.
    stuck: BTreeSet<Peer>,
}

impl SessionPlacement {
    /// Proposes where buckets go, if any must move.
    pub(super) fn review(&mut self, review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        let buckets = cluster.state.buckets();
        if !buckets.is_started() {
            self.proposed = None;
            return;
        }
        if let Some((at, number, epoch)) = self.proposed
            && now < at + RETRY
            && buckets.get(number).map_or(Epoch(0), |it| it.epoch) == epoch
        {
            return review.again_at(at + RETRY);
        }
        let grace_end = (review.leading + NEW_LEADER_GRACE).max(review.outage.grace_end());
        let members = counted_members(cluster);
        let mut plan = Plan::of(&members, review, now >= grace_end);
        if cluster.state.placement().pause.is_some() {
            *self = SessionPlacement::default();
            return self.propose(plan.replace_ended(cluster), review);
        }
        let placements = self.due_placements(now, &mut plan, cluster);
        self.propose(placements, review);
        if !plan.lagging.is_empty() || !plan.flapping.is_empty() {
            // No input reports that a node follows the log again, or has stopped flapping.
            review.again_at(now + STABLE_FOR);
        }
        if self.proposed.is_some() {
            // If the proposal is lost, no change will start the timer.
            self.stable.set(self.resumes_at.max(now + STABLE_FOR));
        } else if now < grace_end && (plan.has_unknown_holder() || plan.has_dead_holder()) {
            let doubts = review.outage.in_doubt(cluster).map(|it| it.1);
            review.again_at(doubts.fold(grace_end, Time::min));
        } else if let Some(due) = self.stable.deadline(Wake::Placement) {
            review.again_at(due.at);
        }
    }

    /// The buckets that must change; if there are none, the moves that are due.
    fn due_placements(&mut self, now: Time, plan: &mut Plan, cluster: &Cluster) -> Vec<Placement> {
        let (buckets, moves) = (cluster.state.buckets(), plan.allowed_moves(cluster));
        let stable = self.stable_members(now, plan, moves);
        if stable.is_some() && self.held.values().any(|held| held[AS_TARGET] > 0) {
            self.resumes_at = now + AFTER_STUCK;
            // If no other target is fit now, nothing changes that would start the timer.
            self.stable.set(self.resumes_at);
            let stuck = self.held.iter().filter(|(_, held)| held[AS_TARGET] > 0);
            self.stuck = stuck.map(|(peer, _)| *peer).collect();
        }
        plan.lagging.extend(&self.stuck);
        plan.cancels_moves = moves != Moves::Spread || now < self.resumes_at;
        let mut placements = plan.placements(buckets);
        if placements.is_empty() {
            self.stuck.clear();
            if let (Moves::Spread, Some(stable)) = (moves, stable) {
                let peers = plan.members.values().map(Member::peer);
                plan.too_new = peers.filter(|it| !stable.contains(it)).collect();
                placements = plan.moves(buckets);
            }
        }
        placements
    }

    /// If the holders have not changed for [`STABLE_FOR`] and moves are allowed, returns the
    /// members that have been in `held` all that time. Neither a member without buckets that comes
    /// and goes, nor a holder that lags now and then, begins that wait anew: it might never end.
    fn stable_members(&mut self, now: Time, plan: &Plan, moves: Moves) -> Option<BTreeSet<Peer>> {
        let held = match moves == Moves::Forbidden {
            true => BTreeMap::new(),
            false => plan.held_by_all(),
        };
        let holds = |(_, held): &(&Peer, &BucketCounts)| **held != BucketCounts::default();
        let has_changed = !held.iter().filter(holds).eq(self.held.iter().filter(holds));
        self.held.retain(|peer, _| held.contains_key(peer));
        let is_due = !has_changed && self.stable.fire(now);
        let may_act = matches!(moves, Moves::Spread | Moves::ReplaceBackup);
        let stable = (is_due && may_act).then(|| self.held.keys().copied().collect());
        if is_due && moves == Moves::Postponed {
            self.stable.set(now + RETRY);
        } else if has_changed || held.len() > self.held.len() && !self.stable.is_set() {
            self.held = held;
            self.stable.set(self.resumes_at.max(now + STABLE_FOR));
        }
        stable
    }

    fn propose(&mut self, buckets: Vec<Placement>, review: &mut Review) {
        let now = review.now;
        self.proposed = buckets.first().map(|it| (now, it.bucket, it.expected));
        if self.proposed.is_some() {
            review.again_at(now + RETRY);
            review.propose(Command::Sessions(SessionCommand::Place { buckets }));
        }
    }
}

/// The state of the nodes that hold buckets or may get some.
struct Plan<'a> {
    members: &'a BTreeMap<NodeId, Member>,
    /// Unknown holders count as gone (I2), and dead ones are not waited for (I3).
    is_grace_over: bool,
    /// Buckets per process, with those that this plan has given it so far.
    held: BTreeMap<Peer, BucketCounts>,
    draining: BTreeSet<Peer>,
    /// Members that keep failing.
    flapping: BTreeSet<Peer>,
    /// Members that have not been healthy for long enough to be the target of a move.
    too_new: BTreeSet<Peer>,
    /// Nodes that the leader declared dead during an outage (I3).
    in_doubt: BTreeSet<NodeId>,
    /// Nodes that do not follow the log, and so would not learn of a new bucket (I4).
    lagging: BTreeSet<Peer>,
    /// Those of them whose disks stall (I1).
    stalled: BTreeSet<Peer>,
    /// Buckets that have a target lose it (I5).
    cancels_moves: bool,
    /// The lowest cost of any new backup, by the zone of the owner. A bucket whose backup costs no
    /// more than that needs no scan of the members.
    least_costs: BTreeMap<Option<&'a Zone>, (bool, usize)>,
}

impl<'a> Plan<'a> {
    fn new(members: &'a BTreeMap<NodeId, Member>, buckets: &Buckets, is_grace_over: bool) -> Self {
        Plan {
            members,
            is_grace_over,
            held: buckets.holders().clone(),
            draining: BTreeSet::new(),
            flapping: BTreeSet::new(),
            too_new: BTreeSet::new(),
            in_doubt: BTreeSet::new(),
            lagging: BTreeSet::new(),
            stalled: BTreeSet::new(),
            cancels_moves: false,
            least_costs: BTreeMap::new(),
        }
    }

    /// A plan with all that the leader knows about the members.
    fn of(members: &'a BTreeMap<NodeId, Member>, review: &Review, is_grace_over: bool) -> Self {
        let Review { now, cluster, .. } = *review;
        let peers = || members.values().map(Member::peer);
        let mut plan = Plan::new(members, cluster.state.buckets(), is_grace_over);
        plan.draining = peers().filter(|it| cluster.is_draining(*it)).collect();
        plan.in_doubt = review.outage.in_doubt(cluster).map(|it| it.0).collect();
        plan.stalled = peers().filter(|it| is_stalled(cluster, *it)).collect();
        plan.lagging = peers().filter(|it| review.is_behind(it.node)).collect();
        plan.lagging.extend(&plan.stalled);
        plan.flapping = (peers().filter(|it| review.failures.flaps(now, it.node))).collect();
        plan
    }

    /// The member entry of exactly this boot.
    fn member(&self, peer: Peer) -> Option<&'a Member> {
        self.members.get(&peer.node).filter(|it| it.peer() == peer)
    }

    fn has_unknown_holder(&self) -> bool {
        self.held.keys().any(|peer| {
            let member = self.members.get(&peer.node);
            member.is_none_or(|it| it.peer().boot < peer.boot)
        })
    }

    fn has_dead_holder(&self) -> bool {
        self.held.keys().any(|peer| self.is_dead(*peer))
    }

    fn allowed_moves(&self, cluster: &Cluster<'_>) -> Moves {
        let is_live = |peer| self.member(peer).is_some_and(|it| it.state.is_live());
        let goes = |peer: &Peer| !is_live(*peer) || self.draining.contains(peer);
        let is_restarting = cluster.state.placement().running_restart().is_some();
        if self.draining.iter().any(|it| self.held(*it)[AS_BACKUP] > 0) {
            Moves::ReplaceBackup
        } else if is_restarting || self.held.keys().any(goes) {
            Moves::Forbidden
        } else if self.held.keys().all(|it| self.is_healthy(*it)) {
            Moves::Spread
        } else {
            Moves::Postponed
        }
    }

    /// The bucket counts of the holders, and of the other members that are healthy and do not flap.
    fn held_by_all(&self) -> BTreeMap<Peer, BucketCounts> {
        let peers = self.members.values().map(Member::peer);
        let fit = peers.filter(|it| self.is_healthy(*it) && !self.flapping.contains(it));
        let all = fit.chain(self.held.keys().copied());
        all.map(|it| (it, self.held(it))).collect()
    }

    /// The buckets that need another owner or backup, or whose move is cancelled.
    fn placements(&mut self, buckets: &Buckets) -> Vec<Placement> {
        if self.is_settled() {
            return Vec::new();
        }
        let placed = (0..BUCKETS).filter_map(|number| self.place(number, buckets.get(number)));
        placed.take(PLACED_MAX).collect()
    }

    /// The placements that a pause allows (I6).
    fn replace_ended(&mut self, cluster: &Cluster<'_>) -> Vec<Placement> {
        if self.is_settled() {
            return Vec::new();
        }
        let (members, removed) = (self.members, cluster.state.removed());
        // A removed voter is not marked as left while it votes, and it votes until the pause ends.
        let is_out = |it: &Member| {
            it.state == State::Left || it.state == State::Dead && removed.contains_key(&it.node)
        };
        let has_ended = |peer: Peer| {
            let member = members.get(&peer.node);
            member.is_some_and(|it| it.peer().boot > peer.boot || it.peer() == peer && is_out(it))
        };
        let buckets = cluster.state.buckets().all().iter();
        let placed = buckets.filter_map(|(&number, bucket)| {
            let is_alive = |peer| self.member(peer).is_some_and(|it| it.state == State::Alive);
            let (owner, backup) = (bucket.owner.peer, bucket.backup.map(|it| it.peer));
            let has_one_copy = is_alive(owner) && backup.is_none_or(has_ended)
                || has_ended(owner) && backup.is_some_and(is_alive);
            if has_one_copy {
                return self.place(number, Some(bucket));
            }
            has_ended(bucket.target?.peer).then(|| with_target(number, bucket, None))
        });
        placed.take(PLACED_MAX).collect()
    }

    /// Whether every bucket stays as it is, as nearly always.
    fn is_settled(&self) -> bool {
        let is_whole = |part: usize| {
            let held = self.held.values().map(|held| held[part]);
            held.sum::<usize>() == usize::from(BUCKETS)
        };
        let keeps = |(peer, held): (&Peer, &BucketCounts)| {
            self.stays(*peer)
                && (held[AS_BACKUP] == 0 || !self.draining.contains(peer))
                && (held[AS_TARGET] == 0 || !self.cancels_moves)
        };
        is_whole(AS_OWNER) && is_whole(AS_BACKUP) && self.held.iter().all(keeps)
    }

    /// Where a bucket goes, if it does not stay as it is.
    fn place(&mut self, number: u16, bucket: Option<&Bucket>) -> Option<Placement> {
        let owner = bucket.map(|it| it.owner.peer).filter(|it| self.stays(*it));
        let backup = bucket.and_then(|it| it.backup).map(|it| it.peer);
        let backup = backup.filter(|it| self.stays(*it));
        if owner.is_some() && backup.is_some_and(|it| !self.draining.contains(&it)) {
            let cancelled = bucket.filter(|it| it.target.is_some() && self.cancels_moves);
            return cancelled.map(|it| with_target(number, it, None));
        }
        if let (Some(owner), Some(draining), Some(bucket)) = (owner, backup, bucket) {
            let target = bucket.target;
            if target.is_none() && [owner, draining].iter().any(|it| self.stalled.contains(it)) {
                return None;
            }
            // A healthy target stays, so the members need not be scanned.
            if target.is_some_and(|it| self.is_healthy(it.peer)) {
                return None;
            }
            // A suspect refutes and can be the target, or it dies and the backup may be needed.
            let is_suspect = |it: &Member| it.state == State::Suspect && !it.is_witness;
            if let Some(best) = self.candidate(number, AS_BACKUP, Some(owner)) {
                let stays = target.is_some_and(|it| self.is_as_fit(it.peer, best));
                self.held.entry(best).or_default()[AS_TARGET] += usize::from(!stays);
                return (!stays).then(|| with_target(number, bucket, Some(best)));
            } else if self.members.values().any(is_suspect) {
                return target.map(|_| with_target(number, bucket, None));
            }
        }
        let is_owned = owner.is_some();
        let kept = owner.or(backup);
        if !self.is_grace_over && bucket.is_some_and(|it| self.awaits_dead(it, kept.is_some())) {
            return None;
        }
        let owner = kept.or_else(|| self.candidate(number, AS_OWNER, None))?;
        let backup = self.candidate(number, AS_BACKUP, Some(owner));
        if is_owned && backup.is_none() && bucket.is_some_and(|it| it.backup.is_none()) {
            return None;
        }
        self.held.entry(owner).or_default()[AS_OWNER] += usize::from(!is_owned);
        if let Some(backup) = backup {
            self.held.entry(backup).or_default()[AS_BACKUP] += 1;
        }
        Some(Placement {
            bucket: number,
            expected: bucket.map_or(Epoch(0), |it| it.epoch),
            owner,
            backup,
            target: None,
        })
    }

    /// Whether a bucket waits for a dead replica to refute its death (I3).
    fn awaits_dead(&self, bucket: &Bucket, has_live_copy: bool) -> bool {
        let (owner, backup) = (bucket.owner.peer, bucket.backup.map(|it| it.peer));
        if !has_live_copy {
            return self.is_dead(owner) || backup.is_some_and(|it| self.is_dead(it));
        }
        let is_in_doubt = |it: Peer| self.is_dead(it) && self.in_doubt.contains(&it.node);
        let is_suspect = |it: &Member| it.state == State::Suspect;
        let may_have_crashed = self.members.get(&owner.node).is_some_and(is_suspect);
        is_in_doubt(owner) || may_have_crashed && backup.is_some_and(is_in_doubt)
    }

    /// The moves that spread the buckets more evenly. Buckets that the loss of a zone would destroy
    /// come first. A difference of one bucket is left alone, so the moves come to an end.
    fn moves(&mut self, buckets: &Buckets) -> Vec<Placement> {
        let eligible = self.members.values().filter(|it| self.is_eligible(it));
        let has_zones = BTreeSet::from_iter(eligible.map(|it| &it.zone)).len() > 1;
        let replicas = buckets.all().iter().filter_map(|(&number, bucket)| {
            let (owner, backup) = (bucket.owner.peer, bucket.backup?.peer);
            let zone = self.zone_of(owner).filter(|_| has_zones);
            let is_exposed = zone.is_some() && self.zone_of(backup) == zone;
            Some((is_exposed, number, bucket, backup))
        });
        let mut replicas = Vec::from_iter(replicas);
        replicas.sort_by_key(|(is_exposed, ..)| !is_exposed);
        let moves = replicas.into_iter();
        let moves = moves.filter_map(|(is_exposed, number, bucket, backup)| {
            let owner = bucket.owner.peer;
            let target =
                match is_exposed {
                    true => (self.better_backup(number, owner, backup))
                        .or_else(|| self.swap(owner, backup)),
                    false => (self.swap(owner, backup))
                        .or_else(|| self.better_backup(number, owner, backup)),
                };
            Some(with_target(number, bucket, Some(target?)))
        });
        moves.take(PLACED_MAX).collect()
    }

    /// The backup as a target, if it owns fewer buckets than the owner.
    fn swap(&mut self, owner: Peer, backup: Peer) -> Option<Peer> {
        (self.held(backup)[AS_OWNER] + 1 < self.held(owner)[AS_OWNER]).then(|| {
            self.transfer(AS_OWNER, owner, backup);
            self.transfer(AS_BACKUP, backup, owner);
            backup
        })
    }

    /// A target outside the zone of the owner, or with fewer buckets than the backup.
    fn better_backup(&mut self, number: u16, owner: Peer, backup: Peer) -> Option<Peer> {
        let zone = self.zone_of(owner);
        let cost = |plan: &Self, member: Peer, more| {
            let is_near = zone.is_some() && plan.zone_of(member) == zone;
            (is_near, plan.held(member)[AS_BACKUP] + more)
        };
        if !self.least_costs.contains_key(&zone) {
            let eligible = self.members.values().filter(|it| self.is_eligible(it));
            let least = eligible.map(|it| cost(self, it.peer(), 1)).min()?;
            self.least_costs.insert(zone, least);
        }
        if cost(self, backup, 0) <= self.least_costs[&zone] {
            return None;
        }
        let other = self.candidate(number, AS_BACKUP, Some(owner))?;
        (cost(self, other, 1) < cost(self, backup, 0)).then(|| {
            self.transfer(AS_BACKUP, backup, other);
            other
        })
    }

    /// Moves one bucket from the count of `from` to that of `to`.
    fn transfer(&mut self, part: usize, from: Peer, to: Peer) {
        self.held.entry(from).or_default()[part] -= 1;
        self.held.entry(to).or_default()[part] += 1;
        self.least_costs.clear();
    }

    fn held(&self, peer: Peer) -> BucketCounts {
        self.held.get(&peer).copied().unwrap_or_default()
    }

    /// Whether a process keeps what it holds.
    fn stays(&self, peer: Peer) -> bool {
        match self.members.get(&peer.node) {
            Some(member) if member.peer().boot > peer.boot => false,
            Some(member) if member.peer() == peer => member.state.is_live(),
            Some(_) | None => !self.is_grace_over,
        }
    }

    /// Whether a process is declared dead. Unlike one that has left or restarted, it may still run.
    fn is_dead(&self, peer: Peer) -> bool {
        self.member(peer).is_some_and(|it| it.state == State::Dead)
    }

    /// The best eligible member: one that follows the log, then one outside the zone of `beside`,
    /// then one that does not flap, then the one with the fewest buckets. A hash of the bucket
    /// breaks ties, so that the buckets of a dead node go to all.
    fn candidate(&self, number: u16, part: usize, beside: Option<Peer>) -> Option<Peer> {
        let is_other = |member: &&Member| beside.is_none_or(|peer| peer.node != member.node);
        let zone = beside.and_then(|it| self.zone_of(it));
        let cost = |member: &&Member| {
            let peer = member.peer();
            let is_near = zone.is_some() && member.zone.as_ref() == zone;
            let draw = scramble(scramble(peer.node.0) ^ u64::from(number));
            let held = self.held(peer);
            let held = held[part] + usize::from(part == AS_BACKUP) * held[AS_TARGET];
            let flaps = self.flapping.contains(&peer);
            (self.lagging.contains(&peer), is_near, flaps, held, draw)
        };
        let eligible = self.members.values().filter(|it| self.is_eligible(it));
        eligible.filter(is_other).min_by_key(cost).map(Member::peer)
    }

    /// Whether a member may get buckets.
    fn is_eligible(&self, member: &Member) -> bool {
        let peer = member.peer();
        let is_passed_over = self.draining.contains(&peer) || self.too_new.contains(&peer);
        member.state == State::Alive && !member.is_witness && !is_passed_over
    }

    /// Whether a process may get buckets and follows the log.
    fn is_healthy(&self, peer: Peer) -> bool {
        self.member(peer).is_some_and(|it| self.is_eligible(it)) && !self.lagging.contains(&peer)
    }

    /// Whether a target is still eligible, and follows the log if the best candidate does.
    fn is_as_fit(&self, target: Peer, best: Peer) -> bool {
        self.member(target).is_some_and(|it| self.is_eligible(it))
            && self.lagging.contains(&target) <= self.lagging.contains(&best)
    }

    fn zone_of(&self, peer: Peer) -> Option<&'a Zone> {
        self.members.get(&peer.node)?.zone.as_ref()
    }
}

/// The members that hold buckets or may get some. One known only by gossip may not exist, so it
/// gets no buckets unless it has some.
fn counted_members(cluster: &Cluster<'_>) -> BTreeMap<NodeId, Member> {
    let holders = BTreeSet::from_iter(cluster.state.buckets().holders().keys().map(|it| it.node));
    let is_real = |it: &Member| it.state.is_live() && !cluster.membership.is_hearsay(it.node);
    let counts = |it: &Member| is_real(it) || holders.contains(&it.node);
    let members = cluster.membership.members().filter(counts);
    members.map(|it| (it.node, it)).collect()
}

/// A bucket with the same owner and backup.
fn with_target(number: u16, bucket: &Bucket, target: Option<Peer>) -> Placement {
    Placement {
        bucket: number,
        expected: bucket.epoch,
        owner: bucket.owner.peer,
        backup: bucket.backup.map(|it| it.peer),
        target,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{Envelope, State as ControlState};
    use crate::id::{ClientId, Incarnation, LogIndex, RequestId};
    use crate::level::LevelRange;

    fn members(alive: &[u64], dead: &[u64]) -> BTreeMap<NodeId, Member> {
        let member = |node: u64, state| Member {
            node: NodeId(node),
            incarnation: Incarnation::of_boot(1),
            state,
            address: ([10, 0, 0, 1], 7000).into(),
            zone: Zone::new(if node.is_multiple_of(2) {
                "even"
            } else {
                "odd"
            })
            .ok(),
            is_witness: false,
            levels: LevelRange::FIRST,
        };
        let alive = alive.iter().map(|node| member(*node, State::Alive));
        let dead = dead.iter().map(|node| member(*node, State::Dead));
        alive.chain(dead).map(|it| (it.node, it)).collect()
    }

    fn apply(state: &mut ControlState, command: SessionCommand) {
        let index = state.applied().next();
        let envelope = Envelope {
            client: ClientId(index.0),
            request: RequestId(1),
            command: Command::Sessions(command),
        };
        assert!(state.apply(index, &envelope).outcome.is_ok());
    }

    /// Places until nothing is left to place; how many entries that took.
    fn settle(state: &mut ControlState, members: &BTreeMap<NodeId, Member>) -> usize {
        for entries in 0.. {
            let buckets = state.buckets();
            let buckets = Plan::new(members, buckets, true).placements(buckets);
            if buckets.is_empty() {
                return entries;
            }
            apply(state, SessionCommand::Place { buckets });
        }
        unreachable!("it settles")
    }

    fn count(state: &ControlState, of: impl Fn(&Bucket) -> Option<Peer>) -> BTreeMap<u64, usize> {
        let mut counts = BTreeMap::new();
        for peer in state.buckets().all().values().filter_map(of) {
            *counts.entry(peer.node.0).or_default() += 1;
        }
        counts
    }

    fn owners(state: &ControlState) -> BTreeMap<u64, usize> {
        count(state, |bucket| Some(bucket.owner.peer))
    }

    #[test]
    fn buckets_of_a_dead_node_go_to_their_backups_with_two_entries() {
        let mut state = ControlState::default();
        assert_eq!(settle(&mut state, &members(&[1, 2, 3, 4, 5], &[])), 4);
        assert!(
            owners(&state)
                .values()
                .all(|count| (204..=205).contains(count))
        );
        let before = state.buckets().clone();
        assert_eq!(settle(&mut state, &members(&[2, 3, 4, 5], &[1])), 2);
        for (number, bucket) in state.buckets().all() {
            let old = before.get(*number).unwrap();
            if old.owner.peer.node == NodeId(1) {
                assert_eq!(Some(bucket.owner), old.backup, "it has a copy");
            } else {
                assert_eq!(bucket.owner, old.owner, "a living owner stays");
            }
            let backup = bucket.backup.map(|it| it.peer.node);
            assert!(backup.is_some_and(|it| it != NodeId(1) && it != bucket.owner.peer.node));
        }
        let after = owners(&state);
        assert!(
            after.len() == 4 && after.values().all(|count| *count < 330),
            "{after:?}"
        );
    }

    #[test]
    fn backup_is_in_another_zone_if_there_is_one() {
        let mut state = ControlState::default();
        settle(&mut state, &members(&[1, 2, 3, 4], &[]));
        let is_apart = |bucket: &Bucket| {
            let backup = bucket.backup.unwrap().peer.node.0;
            backup % 2 != bucket.owner.peer.node.0 % 2
        };
        assert!(state.buckets().all().values().all(is_apart));
        let mut state = ControlState::default();
        settle(&mut state, &members(&[1, 3], &[]));
        assert!(state.buckets().all().values().all(|it| it.backup.is_some()));
    }

    /// Places until nothing is left to place, while n1 drains.
    fn settle_draining(state: &mut ControlState, members: &BTreeMap<NodeId, Member>) {
        for _ in 0..10 {
            let mut plan = Plan::new(members, state.buckets(), true);
            plan.draining.insert(members[&NodeId(1)].peer());
            plan.cancels_moves = true;
            let buckets = plan.placements(state.buckets());
            if buckets.is_empty() {
                return;
            }
            apply(state, SessionCommand::Place { buckets });
        }
        panic!("it does not settle");
    }

    fn backups(state: &ControlState) -> BTreeMap<u64, usize> {
        count(state, |bucket| bucket.backup.map(|it| it.peer))
    }

    #[test]
    fn draining_backup_stays_until_a_target_has_its_copies() {
        let (mut state, all) = (ControlState::default(), [1, 3, 5, 7]);
        settle(&mut state, &members(&all, &[]));
        let before = (owners(&state), backups(&state));
        settle_draining(&mut state, &members(&all, &[]));
        assert_eq!((owners(&state), backups(&state)), before);
        let targets = |state: &ControlState| count(state, |it| it.target.map(|it| it.peer));
        assert_eq!(targets(&state).values().sum::<usize>(), before.1[&1]);

        let mut members = members(&all, &[]);
        members.get_mut(&NodeId(7)).unwrap().state = State::Suspect;
        settle_draining(&mut state, &members);
        assert!(targets(&state).into_keys().eq([3, 5]));
        for (number, bucket) in state.buckets().all().clone() {
            let (from, buckets) = (bucket.owner.peer, [(number, bucket.epoch)].into());
            if bucket.target.is_some() {
                apply(&mut state, SessionCommand::Switchover { from, buckets });
            }
        }
        assert_eq!(owners(&state), before.0, "it hands them over by itself");
        assert_eq!(backups(&state).get(&1), None);
        assert_eq!(
            backups(&state).values().sum::<usize>(),
            usize::from(BUCKETS)
        );
    }

    #[test]
    fn drain_changes_no_bucket_that_has_a_stalled_replica() {
        let (mut state, members) = (ControlState::default(), members(&[1, 3, 5, 7], &[]));
        settle(&mut state, &members);
        for (node, changes_others) in [(1, false), (3, true)] {
            let stalled = members[&NodeId(node)].peer();
            let mut plan = Plan::new(&members, state.buckets(), true);
            plan.draining.insert(members[&NodeId(1)].peer());
            plan.stalled.insert(stalled);
            let placed = plan.placements(state.buckets());
            assert_eq!(!placed.is_empty(), changes_others);
            assert!(placed.iter().all(|it| it.owner != stalled));
        }
    }

    #[test]
    fn draining_backup_that_no_node_can_replace_goes_unless_a_member_is_suspected() {
        let (mut state, alive) = (ControlState::default(), members(&[1, 2], &[]));
        settle(&mut state, &alive);
        let mut in_doubt = alive.clone();
        in_doubt.get_mut(&NodeId(2)).unwrap().state = State::Suspect;
        settle_draining(&mut state, &in_doubt);
        assert_eq!(backups(&state), [(1, 512), (2, 512)].into());
        settle_draining(&mut state, &alive);
        assert_eq!(backups(&state), [(2, 512)].into());
    }

    #[test]
    fn lone_node_has_no_backup_until_another_one_joins() {
        let mut state = ControlState::default();
        assert_eq!(settle(&mut state, &members(&[1], &[])), 4);
        assert_eq!(settle(&mut state, &members(&[1, 2], &[])), 4);
        assert_eq!(owners(&state), [(1, 1024)].into());
        assert_eq!(backups(&state), [(2, 1024)].into());
    }

    /// Begins a round of moves, and ends each as its owner would. False if there were none.
    fn move_once(state: &mut ControlState, members: &BTreeMap<NodeId, Member>) -> bool {
        let buckets = Plan::new(members, state.buckets(), true).moves(state.buckets());
        if buckets.is_empty() {
            return false;
        }
        apply(state, SessionCommand::Place { buckets });
        for (number, bucket) in state.buckets().changed_at(Epoch(state.applied().0)) {
            let (from, buckets) = (bucket.owner.peer, [(number, bucket.epoch)].into());
            apply(state, SessionCommand::Switchover { from, buckets });
        }
        true
    }

    /// Moves buckets until none is left to move; how many rounds that took.
    fn spread(state: &mut ControlState, members: &BTreeMap<NodeId, Member>) -> usize {
        let rounds = (0..100).position(|_| !move_once(state, members));
        rounds.expect("the moves end")
    }

    #[test]
    fn all_buckets_span_two_zones_before_owners_are_balanced() {
        let mut state = ControlState::default();
        settle(&mut state, &members(&[1, 3], &[]));
        for _ in 0..usize::from(BUCKETS) / PLACED_MAX {
            assert!(move_once(&mut state, &members(&[1, 2, 3, 4], &[])));
        }
        assert_eq!(backups(&state), [(2, 512), (4, 512)].into());
    }

    #[test]
    fn nodes_that_join_get_their_share_of_the_buckets() {
        let cases: [(&[u64], &[u64]); 4] = [
            (&[1], &[1, 3, 5]),
            (&[1, 3, 5, 7], &[1, 3, 5, 7, 9]),
            (&[1, 3], &[1, 2, 3, 4]),
            (&[1, 2, 3], &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12]),
        ];
        for (before, after) in cases {
            let mut state = ControlState::default();
            settle(&mut state, &members(before, &[]));
            settle(&mut state, &members(after, &[]));
            let rounds = spread(&mut state, &members(after, &[]));
            let share = usize::from(BUCKETS) / after.len();
            let holders = state.buckets().holders();
            let mut counts = holders
                .values()
                .flat_map(|it| [it[AS_OWNER], it[AS_BACKUP]]);
            let is_even = counts.all(|count| count.abs_diff(share) <= 2);
            assert!(is_even && rounds <= 12, "{rounds} rounds: {holders:?}");
        }
    }

    #[test]
    fn spreading_moves_backups_to_a_zone_that_has_returned() {
        let mut state = ControlState::default();
        settle(&mut state, &members(&[1, 3], &[]));
        spread(&mut state, &members(&[1, 2, 3], &[]));
        let held = state.buckets().holders()[&members(&[2], &[])[&NodeId(2)].peer()];
        assert_eq!(held[AS_OWNER] + held[AS_BACKUP], usize::from(BUCKETS));
    }

    #[test]
    fn unknown_owner_is_given_time_to_appear() {
        let mut state = ControlState::default();
        settle(&mut state, &members(&[1, 2], &[]));
        let known = members(&[2, 3], &[]);
        let buckets = state.buckets();
        let mut plan = Plan::new(&known, buckets, false);
        assert!(plan.has_unknown_holder());
        assert_eq!(plan.placements(buckets), []);
        assert_eq!(state.applied(), LogIndex(4));
        assert_eq!(settle(&mut state, &known), 4);
        assert_eq!(owners(&state).get(&1), None);
    }
}
