//! Split-brain advice for hosts that would keep serving without a quorum: whether this node is on
//! the side of a partition that may continue.
//!
//! The control log needs no advice: it commits nothing without a majority. Some hosts also serve
//! requests outside the log, such as a cache that takes writes on every node. [`decide`] advises
//! such a host about its own node. It changes no role and no member.
//!
//! Example: n1 to n5 are members, and a partition leaves n1 and n2 alone. After 10 s without
//! another change n1 and n2 are advised to stop, and n3 to n5 to continue, with
//! [`Strategy::KeepMajority`]. A dead node counts until it is removed: had n4 crashed before, each
//! side would have two of five, and both would stop.
//!
//! A node without a quorum counts its suspects as lost. If it is alone, no member confirms its
//! suspicions, and it takes half a minute to declare the others dead. Under [`Strategy::LogBacked`]
//! a node that has lost no voter counts the voters without a direct connection as lost: a
//! neighbour's gossip can keep all members alive, although the leader is out of reach.
//!
//! A node that restarts knows no members until it meets them. So it counts the voters of its log
//! that it has not met as lost. A new node does not: it counts only the members that it learns of.
//!
//! * I1. Two sides that each see the other as lost, with the same members, are never both advised
//!   to continue.
//! * I2. No advice is given while the members change; if they change for too long, all nodes stop.
//!   That time restarts when every newly lost member is back, so restarts of one node after the
//!   other do not add up. While a side wins by count, a member that a boot has never met is no new
//!   loss. For [`Strategy::LogBacked`] only what happens to voters counts as a change, and a node
//!   with a quorum continues at once: no other side can have one. A node without one stops only
//!   after it has had none for [`STABLE_AFTER`].

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Notice, Output};
use crate::cluster::Cluster;
use crate::id::NodeId;
use crate::membership::State;
use crate::time::{Deadline, Time, Timer, Wake};

/// Nothing is advised before the members have been the same for this long, or for ten probes on a
/// side that wins by count. If changes less than this apart continue for 1.75 times that wait,
/// nodes are advised to stop (I2).
pub const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How often the members and the quorum are checked while any member is lost.
const POLL: Duration = Duration::from_secs(1);

/// Which side of a partition keeps serving.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Strategy {
    /// The side with a quorum in the control log.
    #[default]
    LogBacked,
    /// The side with at least this many nodes. With twice as many members two sides could qualify,
    /// so all nodes stop.
    StaticQuorum(usize),
    /// The larger side; of two halves the one with the lowest id.
    KeepMajority,
    /// No side: all nodes stop.
    DownAll,
}

/// What a node knows of the members.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct View {
    /// All members, dead ones too, unless they left or were removed.
    pub members: BTreeSet<NodeId>,
    /// This node has a quorum in the control log.
    pub has_quorum: bool,
    /// When the members or their reachability last changed.
    pub changed: Time,
    /// The start of the current series of changes: members are newly lost, and the changes are less
    /// than [`STABLE_AFTER`] apart.
    pub unstable: Time,
    /// The time between two probes: the failure detector's verdicts come at this pace.
    pub probe_interval: Duration,
}

/// What a host is advised to do with its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Verdict {
    /// Keep serving.
    GoOn,
    /// Wait, and take no decision yet.
    Wait,
    /// Stop serving: the other side may continue, or no side is known to be safe.
    Stop,
}

/// Whether this node may keep serving. `reachable` are the members that it reaches, itself
/// included.
#[must_use]
pub fn decide(view: &View, reachable: &BTreeSet<NodeId>, strategy: Strategy, now: Time) -> Verdict {
    let (all, here) = (view.members.len(), reachable.len());
    if all == here || strategy == Strategy::LogBacked && view.has_quorum {
        return Verdict::GoOn;
    }
    let wins = wins_by_count(view, reachable, strategy);
    // A side that wins by count may not have noticed all its losses, so it waits for ten probes.
    let wait = STABLE_AFTER.max(view.probe_interval * 10 * u32::from(wins));
    let stable_for = now.since(view.changed);
    if stable_for < STABLE_AFTER && now.since(view.unstable) >= wait * 7 / 4 {
        return Verdict::Stop;
    }
    match wins {
        _ if stable_for < wait => Verdict::Wait,
        true => Verdict::GoOn,
        false => Verdict::Stop,
    }
}

fn wins_by_count(view: &View, reachable: &BTreeSet<NodeId>, strategy: Strategy) -> bool {
    let (all, here) = (view.members.len(), reachable.len());
    match strategy {
        Strategy::StaticQuorum(size) => here >= size && all < size.saturating_mul(2),
        Strategy::KeepMajority if 2 * here == all => reachable.first() == view.members.first(),
        Strategy::KeepMajority => 2 * here > all,
        Strategy::LogBacked | Strategy::DownAll => false,
    }
}

/// Notes changes of the members, and reports each new verdict with what it is based on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Advisor {
    strategy: Strategy,
    /// This node started with a log, so it was a member before.
    has_restarted: bool,
    view: View,
    reachable: BTreeSet<NodeId>,
    /// Lost members that do not count as newly lost (I2).
    long_lost: BTreeSet<NodeId>,
    /// A member has joined or returned since `View::unstable`.
    has_gained: bool,
    /// When this node was first found without a quorum, if it has had none since.
    quorum_lost: Option<Time>,
    /// The last advice was to stop.
    is_stopped: bool,
    poll: Timer,
}

impl Advisor {
    pub(super) fn new(strategy: Strategy, has_restarted: bool) -> Advisor {
        Advisor {
            strategy,
            has_restarted,
            ..Advisor::default()
        }
    }

    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.poll.deadline(Wake::Placement)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    fn lost(&self) -> impl Iterator<Item = &NodeId> {
        self.view.members.difference(&self.reachable)
    }

    fn new_losses(&self) -> impl Iterator<Item = &NodeId> {
        self.lost().filter(|it| !self.long_lost.contains(it))
    }

    /// Whether the changes were only losses, have ended in time, and leave this node connected with
    /// a side that wins. Detecting the losses of one clean partition takes several seconds, and the
    /// wait for stability after that must not stop the winning side.
    fn is_clear_winner(&self, cluster: &Cluster<'_>) -> bool {
        let is_connected = |it: &NodeId| *it == cluster.me.node || cluster.is_direct(*it);
        let connected = self.reachable.iter().copied().filter(is_connected);
        !self.has_gained
            && self.view.changed.since(self.view.unstable) < STABLE_AFTER * 7 / 4
            && wins_by_count(&self.view, &connected.collect(), self.strategy)
    }

    pub(super) fn review(&mut self, now: Time, cluster: &Cluster<'_>, out: &mut Vec<Output>) {
        let (removed, has_restarted) = (cluster.state.removed(), self.has_restarted);
        let is_unknown = |node: &NodeId| {
            has_restarted && !cluster.membership.knows(*node) && !removed.contains_key(node)
        };
        let me = cluster.me.node;
        self.quorum_lost = (!cluster.has_quorum).then(|| self.quorum_lost.unwrap_or(now));
        let unknown_voters = || cluster.voters.except(me).filter(is_unknown);
        // Without a lost member there is nothing to advise, and the sets need not be made.
        let has_suspects = cluster.membership.has_suspects();
        let counts_nodes = self.strategy != Strategy::LogBacked;
        let lacks_quorum = !cluster.has_quorum && !counts_nodes && !cluster.has_left(me);
        let is_cut_off = |node: NodeId| {
            let is_other_voter = || node != me && cluster.voters.contains(node);
            lacks_quorum && is_other_voter() && !cluster.is_direct(node)
        };
        let has_lost = cluster.membership.lost() > 0
            || lacks_quorum && cluster.voters.iter().any(is_cut_off)
            || has_suspects && !cluster.has_quorum
            || unknown_voters().next().is_some();
        // Strategies that count nodes need every member (I1). The quorum depends on voters alone,
        // so no other member can stop all nodes by coming and going, or by inventing ones that do.
        // To a node that no leader has reached yet, any member may be a voter.
        let all_matter = counts_nodes || cluster.voters.now().is_empty();
        let matters = |node: &NodeId| all_matter || cluster.voters.contains(*node);
        if !has_lost && !self.is_stopped {
            if !self.reachable.is_empty() && (counts_nodes || self.lost().any(matters)) {
                // All are back. The next loss counts as the first, even of the same member.
                self.view.members.clear();
                self.reachable.clear();
                self.long_lost.clear();
            }
            // The quorum may be lost some time after a suspicion starts, or before a connection
            // closes.
            return match has_suspects || lacks_quorum {
                true => self.poll.set(now + POLL),
                false => self.poll.stop(),
            };
        }
        if self.poll.is_set() && !self.poll.fire(now) {
            return;
        }
        let mut all: BTreeSet<NodeId> = unknown_voters().collect();
        let mut reachable = BTreeSet::new();
        for member in cluster.membership.members() {
            let stays = member.state != State::Left && !removed.contains_key(&member.node);
            if stays && (matters(&member.node) || !cluster.membership.is_hearsay(member.node)) {
                all.insert(member.node);
                if member.state == State::Alive || member.state.is_live() && cluster.has_quorum {
                    reachable.insert(member.node);
                }
            }
        }
        // A lost voter leads to the same advice, which a closing connection would only delay.
        if !all.difference(&reachable).any(matters) {
            reachable.retain(|it| !is_cut_off(*it));
        }
        let has_changed = all.symmetric_difference(&self.view.members).any(matters)
            || reachable.symmetric_difference(&self.reachable).any(matters);
        self.has_gained |= !reachable.is_subset(&self.reachable);
        let had_new_losses = self.new_losses().any(matters);
        self.long_lost
            .retain(|it| all.contains(it) && !reachable.contains(it));
        (self.view.members, self.reachable) = (all, reachable);
        // In a small minority most probes fail, which slows them down (Lifeguard). Ten at that pace
        // must pass before a stop ends. The first stop must not wait for them.
        let slowdown = 1 + cluster.membership.health() * u32::from(self.is_stopped);
        self.view.probe_interval = cluster.membership.probe_interval() * slowdown;
        if has_changed {
            // While this side wins by count, a member that this boot has never met is no new loss.
            if wins_by_count(&self.view, &self.reachable, self.strategy) {
                let lost = self.view.members.difference(&self.reachable);
                self.long_lost
                    .extend(lost.filter(|it| cluster.membership.is_hearsay(**it)));
            }
            if !had_new_losses || !self.new_losses().any(matters) {
                (self.view.unstable, self.has_gained) = (now, false);
            }
            self.view.changed = now;
        }
        if now.since(self.view.changed) >= STABLE_AFTER {
            self.long_lost = self.lost().copied().collect();
        }
        self.view.has_quorum = cluster.has_quorum;
        self.poll.set(now + POLL);
        let verdict = match self.lost().any(matters) {
            true => decide(&self.view, &self.reachable, self.strategy, now),
            false => Verdict::GoOn,
        };
        // A member that has long been lost must not turn a short stall into a stop.
        let is_recent = |at: Time| now.since(at) < STABLE_AFTER;
        let may_be_brief = !counts_nodes && self.quorum_lost.is_some_and(is_recent);
        if verdict == Verdict::Stop && (may_be_brief || self.is_clear_winner(cluster)) {
            return;
        }
        if verdict != Verdict::Wait && self.is_stopped != (verdict == Verdict::Stop) {
            self.is_stopped.toggle();
            out.push(Output::Notify(Notice::Advice {
                verdict,
                strategy: self.strategy,
                members: self.view.members.clone(),
                reachable: self.reachable.clone(),
                has_quorum: self.view.has_quorum,
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
        nodes.iter().copied().map(NodeId).collect()
    }

    fn view(members: &[u64]) -> View {
        View {
            members: set(members),
            has_quorum: false,
            changed: Time::ZERO,
            unstable: Time::ZERO,
            probe_interval: Duration::from_millis(200),
        }
    }

    fn at(secs: u64) -> Time {
        Time::from_millis(secs * 1000)
    }

    #[test]
    fn sides_of_a_partition_are_never_both_advised_to_continue() {
        let strategies = [
            Strategy::StaticQuorum(3),
            Strategy::StaticQuorum(2),
            Strategy::KeepMajority,
            Strategy::DownAll,
        ];
        for count in 2..=7_u64 {
            let members: Vec<u64> = (1..=count).collect();
            for side in 1..(1_u64 << count) - 1 {
                let is_here = |node: &&u64| side >> (**node - 1) & 1 == 1;
                let (here, there): (Vec<u64>, Vec<u64>) =
                    members.iter().partition(|node| is_here(node));
                for strategy in strategies {
                    let verdict = |nodes: &[u64]| {
                        decide(&view(&members), &set(nodes), strategy, at(20)) == Verdict::GoOn
                    };
                    let both = verdict(&here) && verdict(&there);
                    assert!(!both, "{strategy:?}: {here:?} and {there:?}");
                }
            }
        }
    }

    #[test]
    fn each_strategy_keeps_the_side_it_names() {
        let table = [
            (Strategy::KeepMajority, &[3, 4, 5][..], Verdict::GoOn),
            (Strategy::KeepMajority, &[1, 2], Verdict::Stop),
            (Strategy::StaticQuorum(3), &[3, 4, 5], Verdict::GoOn),
            (Strategy::StaticQuorum(4), &[3, 4, 5], Verdict::Stop),
            (Strategy::DownAll, &[1, 2, 3, 4], Verdict::Stop),
            (Strategy::DownAll, &[1, 2, 3, 4, 5], Verdict::GoOn),
            (Strategy::LogBacked, &[3, 4, 5], Verdict::Stop),
        ];
        for (strategy, reachable, expected) in table {
            let view = view(&[1, 2, 3, 4, 5]);
            let verdict = decide(&view, &set(reachable), strategy, at(20));
            assert_eq!(verdict, expected, "{strategy:?} {reachable:?}");
        }
        let mut halves = view(&[1, 2, 3, 4]);
        let keep = |view: &View, nodes| decide(view, &set(nodes), Strategy::KeepMajority, at(20));
        assert_eq!(
            keep(&halves, &[1, 4]),
            Verdict::GoOn,
            "it has the lowest id"
        );
        assert_eq!(keep(&halves, &[2, 3]), Verdict::Stop);
        halves.has_quorum = true;
        let verdict = decide(&halves, &set(&[2, 3]), Strategy::LogBacked, at(20));
        assert_eq!(verdict, Verdict::GoOn);
    }

    #[test]
    fn nothing_is_advised_before_the_members_are_stable_unless_they_never_are() {
        let (mut view, here) = (view(&[1, 2, 3]), set(&[1, 2]));
        let decide = |view: &View, secs| decide(view, &here, Strategy::KeepMajority, at(secs));
        assert_eq!(decide(&view, 9), Verdict::Wait);
        assert_eq!(decide(&view, 10), Verdict::GoOn);
        view.changed = at(12);
        assert_eq!(decide(&view, 17), Verdict::Wait);
        assert_eq!(decide(&view, 18), Verdict::Stop, "changes for too long");
        view.probe_interval = Duration::from_secs(5);
        assert_eq!(decide(&view, 61), Verdict::Wait, "verdicts come slowly");
        assert_eq!(decide(&view, 62), Verdict::GoOn);
        let alone = super::decide(&view, &set(&[1]), Strategy::KeepMajority, at(22));
        assert_eq!(alone, Verdict::Stop, "further verdicts cannot help it");
        view.changed = at(70);
        assert_eq!(decide(&view, 90), Verdict::Wait, "the changes have ended");
        view.changed = at(85);
        assert_eq!(decide(&view, 90), Verdict::Stop);
    }
}
