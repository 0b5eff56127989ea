//! Voter management: the cluster chooses its voters by itself.
//!
//! A voter that is dead for long enough is replaced by a live learner, learners become voters until
//! there are as many as there should be, and dead voters without a replacement are removed when
//! fewer voters tolerate more failures. The new voter comes from the zone with the fewest. Voters
//! that leave the cluster are replaced at once, or removed where there is no learner. A voter that
//! is rebuilt gives up its vote; the vote waits for it as long as it would for a dead node.
//!
//! Example: of n1 to n8 the first five vote, and n1 and n2 are to leave. The leader proposes that
//! n6 and n7 vote in their place. Without n6 to n8 it would propose that n3, n4 and n5 vote alone.
//!
//! * I1. One change at a time; it is proposed again only when it is over or `RETRY` has passed.
//! * I2. A change never lowers the number of voters that may fail, and never ends at an even number
//!   where it began at an odd one: the even voter adds a vote to win and nothing else. Except that
//!   a node that is removed or is to leave loses its vote whatever that leaves, as long as another
//!   one votes: without it the others stand no fewer failures.
//! * I3. A witness becomes a voter only as the last of a change, when no other live learner is left
//!   for that place; the number of voters is odd then, and most of them are live members that are
//!   no witnesses. Nor are voters let go where that would leave less than such a majority.
//!
//! Whether a learner holds enough of the log is judged by Raft, which refuses it until then.
//!
//! Deliberately absent: moving the votes of healthy nodes to spread them better over zones, and
//! letting healthy voters go when there are more than there should be.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::{Cluster, RETRY};
use crate::control::Command;
use crate::id::{NodeId, Zone};
use crate::membership::{Member, State};
use crate::settings::{secs, settings};
use crate::time::{Deadline, Time, Timer, Wake};
use crate::voters::{ChangeRefused, VOTERS_MAX, VoterChange, Voters};

/// A learner that could not become a voter, because it lags or is not reached, is passed over for
/// so long.
pub(super) const NOT_READY: Duration = Duration::from_millis(250);

/// A restart looks like a leave of the old boot first, so a voter that left has this long to come
/// back.
const RESTART: Duration = Duration::from_secs(1);

settings! {
    /// Settings of voter management.
    pub struct Config in "voter_management" {
        /// The number of voters, if there are enough nodes; odd. With 0 the voters change only when
        /// a host asks for it; a voter that leaves is then not replaced.
        target: usize = 5; 0 => VOTERS_MAX;
        /// A voter that is dead or being rebuilt for this long is replaced. Shorter moves votes at
        /// each restart; longer leaves the cluster with less to spare.
        replace_after: Duration = secs(30), wan secs(120); secs(1) => secs(86_400);
    }
}

/// Which voters are gone, and what is proposed about it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct VoterManagement {
    config: Config,
    /// Since when each voter that is dead or has left is gone.
    gone: BTreeMap<NodeId, Time>,
    /// Who voted at the last review.
    voters: BTreeSet<NodeId>,
    /// Until when a vote waits for a node that has lost it.
    kept_for: BTreeMap<NodeId, Time>,
    /// Learners that are passed over, and until when.
    not_ready: BTreeMap<NodeId, Time>,
    /// When a change was proposed, and the voters it is to replace.
    proposed: Option<(Time, Voters)>,
    review: Timer,
}

impl VoterManagement {
    pub(super) fn new(config: Config) -> VoterManagement {
        VoterManagement {
            config,
            gone: BTreeMap::new(),
            voters: BTreeSet::new(),
            kept_for: BTreeMap::new(),
            not_ready: BTreeMap::new(),
            proposed: None,
            review: Timer::stopped(),
        }
    }

    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.review.deadline(Wake::VoterManagement)
    }

    /// Raft refuses a change. True when another one is to be proposed at once.
    pub(super) fn on_refused(&mut self, now: Time, why: ChangeRefused) -> bool {
        match why {
            ChangeRefused::Unreached(node)
            | ChangeRefused::Behind(node)
            | ChangeRefused::Leaving(node) => {
                self.not_ready.insert(node, now + NOT_READY);
                self.proposed = None;
                true
            }
            // The commit that ends the change under way is the moment to propose again.
            ChangeRefused::Pending => {
                self.proposed = None;
                false
            }
            ChangeRefused::HandingOver
            | ChangeRefused::AlreadySo
            | ChangeRefused::NobodyLeft
            | ChangeRefused::TooMany
            | ChangeRefused::NoMajority => false,
        }
    }

    /// Proposes the change of the voters that is due.
    pub(super) fn review(
        &mut self,
        now: Time,
        leading: Option<Time>,
        cluster: &Cluster<'_>,
        out: &mut Vec<Command>,
    ) {
        self.review.stop();
        self.note_gone(now, cluster);
        self.note_demoted(now, cluster);
        let Some(leading) = leading else {
            self.proposed = None;
            return;
        };
        if cluster.voters.is_joint() {
            return;
        }
        let proposed = self.proposed.as_ref();
        let pending = proposed.filter(|(at, old)| now.since(*at) < RETRY && old == cluster.voters);
        if let Some((at, _)) = pending {
            self.review.set(*at + RETRY);
            return;
        }
        self.not_ready.retain(|_, until| now < *until);
        let (dead, next_death) = self.dead(now, leading, cluster);
        if let Some(change) = self.change(&dead, cluster) {
            self.proposed = Some((now, cluster.voters.clone()));
            self.review.set(now + RETRY);
            out.push(Command::ChangeVoters(change));
        } else if let Some(at) = next_death
            .into_iter()
            .chain(self.not_ready.values().copied())
            .chain(self.kept_for.values().copied())
            .min()
        {
            self.review.set(at);
        }
    }

    fn note_gone(&mut self, now: Time, cluster: &Cluster<'_>) {
        let is_gone = |node: NodeId| cluster.live_member(node).is_none();
        self.gone
            .retain(|node, _| cluster.voters.contains(*node) && is_gone(*node));
        for node in cluster.voters.iter() {
            if is_gone(node) && cluster.membership.knows(node) {
                self.gone.entry(node).or_insert(now);
            }
        }
    }

    fn note_demoted(&mut self, now: Time, cluster: &Cluster<'_>) {
        let voters = cluster.voters.now();
        if self.voters != *voters {
            let until = now + self.config.replace_after;
            let demoted = self.voters.difference(voters);
            self.kept_for.extend(demoted.map(|node| (*node, until)));
            self.voters.clone_from(voters);
        }
        self.kept_for.retain(|node, until| {
            let member = cluster.membership.member(*node);
            let stays = member.is_some_and(|it| it.state != State::Left && !it.is_witness);
            now < *until && stays && !voters.contains(node) && !cluster.is_unwanted(*node)
        });
    }

    /// The voters that are gone for long enough, and when the next one will be.
    fn dead(
        &self,
        now: Time,
        leading: Time,
        cluster: &Cluster<'_>,
    ) -> (BTreeSet<NodeId>, Option<Time>) {
        let (mut dead, mut next) = (BTreeSet::new(), None);
        for node in cluster.voters.now() {
            let is_unwanted = cluster.is_unwanted(*node);
            if !is_unwanted && (self.is_by_hand() || cluster.live_member(*node).is_some()) {
                continue;
            }
            // An unknown voter counts as gone since this node leads.
            let since = self.gone.get(node).copied().unwrap_or(leading);
            let until = match has_left(*node, cluster) {
                _ if is_unwanted => now,
                true => since + RESTART,
                false => since + self.config.replace_after,
            };
            if until <= now {
                dead.insert(*node);
            } else {
                next = Some(next.map_or(until, |next: Time| next.min(until)));
            }
        }
        (dead, next)
    }

    /// Whether the voters change only when a host asks for it.
    fn is_by_hand(&self) -> bool {
        self.config.target == 0
    }

    /// The change that is due, if any (I2).
    fn change(&self, dead: &BTreeSet<NodeId>, cluster: &Cluster<'_>) -> Option<VoterChange> {
        let count = cluster.voters.now().len();
        let wanted = if count.is_multiple_of(2) { 1 } else { 2 };
        if dead.is_empty() && count + wanted > self.config.target {
            return None;
        }
        let mut spares = self.spares(cluster);
        if !dead.is_empty() && !spares.is_empty() {
            let swap = swap(&spares, dead, dead.len().min(spares.len()), cluster);
            if !swap.add.is_empty() {
                return Some(swap);
            }
        }
        let is_outcast = |node: &&NodeId| cluster.is_unwanted(**node) || has_left(**node, cluster);
        let outcasts = dead.iter().filter(is_outcast).copied();
        let mut outcasts: BTreeSet<NodeId> = outcasts.collect();
        if outcasts.len() == count {
            // The last voter is the leader.
            outcasts.remove(&cluster.me.node);
        }
        if !outcasts.is_empty() && outcasts.len() < count {
            // The host wants them gone, also where that costs an even number.
            let add = BTreeSet::new();
            return Some(VoterChange {
                add,
                remove: outcasts,
            });
        }
        if !dead.is_empty() {
            // With fewer voters, as many are needed less: 5 of which 2 are dead stand no further
            // failure, the other 3 stand one.
            let leaves_enough = count >= wanted + 2 && dead.len() >= wanted;
            let fewer = VoterChange {
                add: BTreeSet::new(),
                remove: dead.iter().copied().take(wanted).collect(),
            };
            let leaves_enough = leaves_enough && is_well_composed(&fewer, cluster);
            return leaves_enough.then_some(fewer);
        }
        if wanted == 1 && !self.kept_for.is_empty() {
            spares.retain(|it| self.kept_for.contains_key(&it.node));
        }
        let grows = spares.len() >= wanted;
        let growth = grows.then(|| swap(&spares, &BTreeSet::new(), wanted, cluster));
        growth.filter(|growth| growth.add.len() == wanted)
    }

    /// Live learners that may become voters.
    fn spares(&self, cluster: &Cluster<'_>) -> Vec<Member> {
        if self.is_by_hand() {
            return Vec::new();
        }
        let learners = cluster.live().filter(|it| {
            let is_voter = cluster.voters.contains(it.node);
            let is_ready =
                !self.not_ready.contains_key(&it.node) && !cluster.membership.is_hearsay(it.node);
            !is_voter && !cluster.is_unwanted(it.node) && is_ready
        });
        learners.collect()
    }
}

/// Whether a node left by itself, and does not come back soon.
fn has_left(node: NodeId, cluster: &Cluster<'_>) -> bool {
    let member = cluster.membership.member(node);
    member.is_some_and(|member| member.state == State::Left)
}

/// Whether most voters are live members that hold data, if there is any witness among them (I3).
fn is_well_composed(change: &VoterChange, cluster: &Cluster<'_>) -> bool {
    let kept = cluster.voters.now().difference(&change.remove);
    let after: Vec<&NodeId> = kept.chain(&change.add).collect();
    let live = after.iter().filter_map(|node| cluster.live_member(**node));
    let (witnesses, holders): (Vec<_>, Vec<_>) = live.partition(|member| member.is_witness);
    witnesses.is_empty() || 2 * holders.len() > after.len()
}

/// This many live learners in the place of as many of the dead, or beside the voters.
fn swap(
    spares: &[Member],
    dead: &BTreeSet<NodeId>,
    count: usize,
    cluster: &Cluster<'_>,
) -> VoterChange {
    let mut add = BTreeSet::new();
    for _ in 0..count {
        add.extend(next_voter(spares, dead, &add, cluster));
    }
    let change_to = |add: BTreeSet<NodeId>| {
        let remove = dead.iter().copied().take(add.len()).collect();
        VoterChange { add, remove }
    };
    let change = change_to(add);
    // A live witness without a vote, if those that hold data leave a place (I3).
    let witness = spares.iter().find(|member| member.is_witness);
    let Some(witness) = witness.filter(|_| change.add.len() < count) else {
        return change;
    };
    let mut with_witness = change.add.clone();
    with_witness.insert(witness.node);
    let with_witness = change_to(with_witness);
    let voters = cluster.voters.now().len() + with_witness.add.len() - with_witness.remove.len();
    match !voters.is_multiple_of(2) && is_well_composed(&with_witness, cluster) {
        true => with_witness,
        false => change,
    }
}

/// The learner that is no witness whose zone has the fewest votes, the lowest id among equals.
fn next_voter(
    spares: &[Member],
    dead: &BTreeSet<NodeId>,
    chosen: &BTreeSet<NodeId>,
    cluster: &Cluster<'_>,
) -> Option<NodeId> {
    let kept = cluster.voters.now().difference(dead).chain(chosen);
    let zones: Vec<Option<Zone>> = kept
        .filter_map(|node| Some(cluster.live_member(*node)?.zone))
        .collect();
    let votes_in = |zone: &Option<Zone>| zones.iter().filter(|it| *it == zone).count();
    let spares = spares.iter();
    let spares = spares.filter(|it| !it.is_witness && !chosen.contains(&it.node));
    let best = spares.min_by_key(|it| (votes_in(&it.zone), it.node));
    best.map(|it| it.node)
}
