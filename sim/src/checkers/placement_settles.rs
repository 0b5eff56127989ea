//! Liveness of placement. Once all faults have ended and the nodes agree on who is alive, pauses,
//! rebuilds, deletions of roles and rolling restarts end, and leadership, votes, roles and sessions
//! get to nodes that can serve them.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::control::sessions::BUCKETS;
use quorate_core::control::{Placement, RoleSpec, State};
use quorate_core::id::{LogIndex, Peer, RoleName};
use quorate_core::membership::{self, Member};
use quorate_core::node::View;
use quorate_core::placement::{CANDIDATE_PREFIX, Candidate};

use super::Verdict;

/// Allows for the grace period of a new leader, and for a repeated proposal.
const BOUND: Duration = Duration::from_secs(10);

/// Work that placement has left to do, and how much longer than usual that may take.
pub type Work = (String, Duration);

/// The work that was left at the last check, and since when.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    waiting: Option<(Work, u64)>,
    /// The leader's commit index at the last check. A node that lacks it is still catching up.
    pub commit: LogIndex,
    /// Extra time for the longer timers of this run.
    pub(super) extra_ns: u64,
}

impl Checker {
    /// Checks the result of [`work_left`].
    ///
    /// # Errors
    /// The same work has been left for too long.
    pub fn check(&mut self, now: u64, work: Option<Work>) -> Verdict {
        let before = self.waiting.take();
        let Some(work) = work else { return Ok(()) };
        let since = before.filter(|it| it.0 == work).map_or(now, |it| it.1);
        let ((what, may_take), _) = self.waiting.insert((work, since));
        let waited = Duration::from_nanos(now - since);
        must!(
            waited <= BOUND + *may_take + Duration::from_nanos(self.extra_ns),
            "{what}, {} ms after the cluster became stable",
            waited.as_millis()
        )
    }
}

/// The first unfinished placement work. `running` are all processes, the leader included.
#[must_use]
pub fn work_left(leader: &View<'_>, running: &[View<'_>]) -> Option<Work> {
    let (me, state) = (leader.me(), leader.control().state());
    let placement = state.placement();
    let work = |what: String, may_take| Some((format!("{me} leads, and {what}"), may_take));
    if let Some((at, lasts)) = placement.pause {
        return work(format!("the pause of entry {at} has not ended"), lasts);
    }
    if let Some(node) = running.iter().find(|it| it.raft().is_rebuilding()) {
        return work(format!("{} is still rebuilding", node.me()), Duration::ZERO);
    }
    if let Some(plan) = placement.running_restart() {
        let (schedule, done) = (&plan.schedule, plan.done);
        let what = format!("the restart of entry {} is stuck at {done} nodes", plan.id);
        return work(what, 2 * schedule.verify + 4 * schedule.timeout);
    }
    let can_serve = |it: &&View<'_>| !it.config().witness && !placement.is_draining(it.me());
    let able: Vec<&View<'_>> = running.iter().filter(can_serve).collect();
    let voters = || (able.iter()).filter(|it| leader.raft().voters().contains(it.me().node));
    let is_able = |peer: Peer| able.iter().any(|it| it.me() == peer);
    if placement.is_draining(me) && voters().next().is_some() {
        return work("it is draining".to_string(), Duration::ZERO);
    }
    let lease = placement.leases.values().max().copied().unwrap_or_default();
    if let Some((role, last)) = placement.expired.iter().find(|(_, it)| it.is_deleted) {
        return work(
            format!("{role} is not deleted"),
            last.lease + last.lease / 10,
        );
    }
    let is_in_force = |spec: &&RoleSpec| placement.roles.iter().all(|it| it.name != spec.name);
    let configured = leader.config().roles.iter().filter(is_in_force);
    for spec in configured.chain(&placement.roles) {
        let holder = state.role(&spec.name).and_then(|role| role.holder);
        let is_misplaced = match spec.placement {
            Placement::Leader => is_able(me) && holder != Some(me),
            Placement::Voter => {
                !holder.is_some_and(is_able) && voters().any(|it| wants(it, &spec.name))
            }
        };
        if is_misplaced {
            let holder = holder.map_or("no node".to_string(), |it| it.to_string());
            return work(format!("{holder} holds {}", spec.name), lease + lease / 10);
        }
    }
    let placed = state.buckets().all().len();
    if state.buckets().is_started() && placed < BUCKETS.into() && !able.is_empty() {
        return work(format!("only {placed} buckets are placed"), Duration::ZERO);
    }
    let runs = |peer: Peer| running.iter().any(|it| it.me() == peer);
    if let Some(what) = misplaced_bucket(state, able.len(), runs, is_able) {
        return work(what, Duration::ZERO);
    }
    let (config, all) = (&leader.config().voter_management, leader.raft().voters());
    let learners = able.len() - voters().count();
    let has_lost_one = all
        .iter()
        .any(|node| running.iter().all(|it| it.me().node != node));
    let can_replace = config.target > 0 && has_lost_one && learners > 0;
    let may_crowd = config.rebalance_zones && any_growth_crowds_a_zone(leader, &able);
    let can_grow = all.now().len() + 2 <= config.target && learners > 1 && !may_crowd;
    let what = format!("the voters stay {all}, with {learners} learners");
    work(what, config.replace_after).filter(|_| all.is_joint() || can_replace || can_grow)
}

/// Whether the members span three zones, and one zone would hold a majority of three or more voters
/// with any two `able` learners added.
fn any_growth_crowds_a_zone(leader: &View<'_>, able: &[&View<'_>]) -> bool {
    let votes = |node| leader.raft().voters().contains(node);
    let membership = leader.membership();
    let counts =
        |it: &Member| it.state != membership::State::Left && !membership.is_hearsay(it.node);
    let members = || membership.members().filter(counts);
    let voters = Vec::from_iter(members().filter(|it| votes(it.node)).map(|it| it.zone));
    let learners = Vec::from_iter(able.iter().filter(|it| !votes(it.me().node)));
    let is_crowded = |pair: [usize; 2]| {
        let all = [
            &voters[..],
            &pair.map(|at| learners[at].config().zone.clone()),
        ]
        .concat();
        (all.iter()).any(|zone| 2 * all.iter().filter(|it| *it == zone).count() > all.len())
    };
    let mut pairs = (0..learners.len()).flat_map(|one| (0..one).map(move |other| [one, other]));
    let zones = BTreeSet::from_iter(members().map(|it| it.zone));
    voters.len() >= 3 && zones.len() >= 3 && pairs.all(is_crowded)
}

/// Whether a node has not declined a role.
fn wants(node: &View<'_>, role: &RoleName) -> bool {
    let key = format!("{CANDIDATE_PREFIX}{role}");
    let report = node.gossip().value(node.me(), &key);
    let report = report.and_then(|text| Candidate::of_text(text));
    report.unwrap_or_default().priority > 0
}

/// Describes a bucket of sessions whose owner or backup should be one of the `able` nodes.
fn misplaced_bucket(
    state: &State,
    able: usize,
    runs: impl Fn(Peer) -> bool,
    is_able: impl Fn(Peer) -> bool,
) -> Option<String> {
    // A node that drains hands over its sessions only after its roles.
    let has_role = |peer| state.roles().values().any(|it| it.holder == Some(peer));
    let may_stay = |peer| is_able(peer) || runs(peer) && (able < 2 || has_role(peer));
    let mut buckets = state.buckets().all().iter().filter(|_| able > 0);
    buckets.find_map(|(number, bucket)| {
        let (owner, backup) = (bucket.owner.peer, bucket.backup.map(|it| it.peer));
        if !may_stay(owner) {
            return Some(format!("{owner} owns bucket {number}"));
        }
        (able > 1 && !backup.is_some_and(may_stay))
            .then(|| format!("bucket {number} of {owner} has no running backup that may keep it"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_work_is_rejected_after_the_bound() {
        let work = |what: &str| Some((what.to_string(), Duration::from_secs(1)));
        let (mut checker, bound) = (Checker::default(), 11_000_000_000);
        assert_eq!(checker.check(0, work("one")), Ok(()));
        assert_eq!(checker.check(bound, work("one")), Ok(()));
        assert!(checker.clone().check(bound + 1, work("one")).is_err());
        assert_eq!(checker.clone().check(bound + 1, work("two")), Ok(()));
        assert_eq!(checker.check(bound + 1, None), Ok(()));
        assert_eq!(checker.check(bound + 2, work("one")), Ok(()));
    }
}
