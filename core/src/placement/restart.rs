//! Rolling restart: the leader gives each node its turn, when the cluster can spare it.
//!
//! The plan is in the log, so any leader can continue it. A node whose turn has come hands over
//! leadership and roles, answers the requests it has, and restarts. The next node's turn begins
//! once this one is back and has stayed healthy for `verify`. The leader is the last.
//!
//! Example: n1 to n5 vote, and n4 is down. Restarting n2 would leave three healthy voters: a
//! majority with none to spare. So the leader waits for n4, and ends the plan after `timeout`.
//!
//! * I1. When a node's turn begins, a majority of the voters is healthy without it, in a cluster of
//!   five or more with one to spare.
//! * I2. The plan ends at the first condition that does not hold in time, and says which.
//! * I3. Outside a pause, the plan ends at once if a node has not stopped yet, and the live voters
//!   whose disks do not stall are no majority without it.
//! * I4. The plan does not advance while a node that it has restarted is suspected or dead: the new
//!   build may fail later than `verify`.

use core::time::Duration;

use super::{RETRY, Review, is_stalled};
use crate::cluster::Cluster;
use crate::control::{Command, PlacementCommand, RestartEnd, RestartPlan};
use crate::id::{LogIndex, NodeId, Peer};
use crate::membership::{Member, State};
use crate::quorum::majority;
use crate::time::Time;

/// How often the leader checks the nodes: placement is not notified when a follower catches up.
const POLL: Duration = Duration::from_millis(100);

/// In clusters of this many voters, one more than a majority must be healthy.
const SPARE_FROM: usize = 5;

/// The leader's state for the current step of a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Restarts {
    /// Which step, and since when this leader waits for its end.
    step: Option<(LogIndex, Option<Peer>, Time)>,
    /// The boot of the restarted node that is back and healthy, and since when.
    healthy_since: Option<(Peer, Time)>,
    /// When it first failed or crashed again. It gets one more timeout from then.
    relapsed: Option<Time>,
    proposed: Option<Time>,
}

impl Restarts {
    /// Advances the running plan.
    pub(super) fn review(&mut self, review: &mut Review) {
        let Review { now, cluster, .. } = *review;
        let Some(plan) = cluster.state.placement().running_restart() else {
            *self = Restarts::default();
            return;
        };
        let mut since = match self.step {
            Some((id, current, since)) if (id, current) == (plan.id, plan.current) => since,
            Some(_) | None => {
                *self = Restarts::default();
                self.step = Some((plan.id, plan.current, now));
                now
            }
        };
        if let Some(proposed) = self.proposed.filter(|at| now.since(*at) < RETRY) {
            return review.again_at(proposed + RETRY);
        }
        let mut timeout = plan.schedule.timeout;
        let back = plan.current.and_then(|old| healthy_successor(old, cluster));
        // A supervisor can replace a crashed process before any member suspects it.
        let back = back.filter(|new| self.healthy_since.is_none_or(|(known, _)| known == *new));
        let next = match (plan.current, back) {
            (None, _) => next(plan, cluster),
            (Some(_), Some(new)) => {
                let (_, healthy_since) = *self.healthy_since.get_or_insert((new, now));
                let verified = healthy_since + plan.schedule.verify;
                if now < verified {
                    return review.again_at(verified.min(now + POLL));
                }
                // The wait for the next node has a timeout of its own.
                since = verified;
                next(plan, cluster)
            }
            (Some(old), None) => {
                if self.healthy_since.take().is_some() {
                    self.relapsed.get_or_insert(now);
                }
                since = self.relapsed.unwrap_or(since);
                let needed = needed_for_quorum(old, plan, cluster);
                // A node that has only left may start again. A removed one is rejected.
                if needed.is_some() || cluster.state.removed().contains_key(&old.node) {
                    timeout = Duration::ZERO;
                }
                Err(needed.unwrap_or(RestartEnd::NotBack { node: old.node }))
            }
        };
        let (plan, give_up) = (plan.id, since + timeout);
        let command = match next {
            Ok(peer) => PlacementCommand::RestartNode { plan, peer },
            Err(end) if end == RestartEnd::Finished || give_up <= now => {
                PlacementCommand::EndRestart { plan, end }
            }
            Err(_) => return review.again_at(now + POLL),
        };
        self.proposed = Some(now);
        review.again_at(now + RETRY);
        review.propose(Command::Placement(command));
    }
}

/// A later boot of the same node, if there is one and it is healthy.
fn healthy_successor(old: Peer, cluster: &Cluster<'_>) -> Option<Peer> {
    let new = cluster.membership.member(old.node)?.peer();
    (new.boot > old.boot && is_healthy(old.node, cluster)).then_some(new)
}

/// The node to restart next, or why there is none: all are done, or I1 or I4 forbids it.
fn next(plan: &RestartPlan, cluster: &Cluster<'_>) -> Result<Peer, RestartEnd> {
    let mut restarted = (plan.turns.iter()).filter_map(|old| cluster.membership.member(old.node));
    let is_silent = |it: &Member| {
        matches!(it.state, State::Suspect | State::Dead) && it.node != cluster.me.node
    };
    if let Some(Member { node, .. }) = restarted.find(is_silent) {
        return Err(RestartEnd::NotBack { node });
    }
    // A node that has restarted by itself in the meantime gets its turn at the end. The turn names
    // its old boot, so the node is only verified.
    let is_back = |peer: Peer| healthy_successor(peer, cluster).is_some();
    let is_gone = |node| cluster.has_left(node) || cluster.state.removed().contains_key(&node);
    let waiting = plan.schedule.nodes.iter().filter(|it| !is_gone(it.node));
    let order = |peer: &&Peer| {
        let votes = cluster.voters.contains(peer.node);
        let leads = peer.node == cluster.me.node;
        (is_back(**peer), leads, votes, peer.node)
    };
    let next = *waiting.min_by_key(order).ok_or(RestartEnd::Finished)?;
    if is_back(next) {
        return Ok(next);
    }
    let node = next.node;
    if !is_healthy(node, cluster) {
        return Err(RestartEnd::NotBack { node });
    }
    let spare = usize::from(cluster.voters.now().len() >= SPARE_FROM);
    let (is_needed, too_few) = count_without(node, spare, cluster, |it| is_healthy(it, cluster));
    match is_needed || cluster.voters.is_joint() {
        true => Err(too_few),
        false => Ok(next),
    }
}

/// Why the boot whose turn it is must not stop after all: other voters have failed while it hands
/// over its work (I3).
fn needed_for_quorum(peer: Peer, plan: &RestartPlan, cluster: &Cluster<'_>) -> Option<RestartEnd> {
    let (node, members) = (peer.node, cluster.membership);
    let works = |it: Member| it.state.is_live() && !is_stalled(cluster, it.peer());
    // A new leader may not know a voter yet, or only the boot that an earlier turn has replaced.
    let is_current = |it: &Member| !plan.turns.contains(&it.peer());
    let may_work = |other| members.member(other).filter(is_current).is_none_or(works);
    let (is_needed, too_few) = count_without(node, 0, cluster, may_work);
    (is_needed && cluster.is_live(peer)).then_some(too_few)
}

/// Whether `node` votes and the other voters that count are fewer than a majority plus `spare`.
/// Also returns these numbers, as the end of a plan.
fn count_without(
    node: NodeId,
    spare: usize,
    cluster: &Cluster<'_>,
    counts: impl Fn(NodeId) -> bool,
) -> (bool, RestartEnd) {
    let voters = cluster.voters.now();
    let others = voters.iter().filter(|it| **it != node && counts(**it));
    let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
    let (healthy, needed) = (count(others.count()), count(majority(voters.len()) + spare));
    let too_few = RestartEnd::TooFewVoters {
        node,
        healthy,
        needed,
    };
    (cluster.voters.contains(node) && healthy < needed, too_few)
}

/// Whether a node is alive and not suspected, does not drain, stays in the cluster, has no stalled
/// disk and, if it votes, follows the log.
fn is_healthy(node: NodeId, cluster: &Cluster<'_>) -> bool {
    let is_alive = |member: Member| {
        let is_alive = member.state == State::Alive || node == cluster.me.node;
        is_alive && !cluster.is_draining(member.peer()) && !is_stalled(cluster, member.peer())
    };
    !cluster.behind.contains(&node)
        && !cluster.is_removed_or_leaving(node)
        && cluster.membership.member(node).is_some_and(is_alive)
}
