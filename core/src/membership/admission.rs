//! Admission: which nodes the member table takes. It rejects nodes that the control log has
//! removed and boots whose build does not know the feature level in force, and it bounds the
//! members that only others have reported ([`Hearsay`]).
//!
//! Invariants: I1 the other members mark a removed node as left, and ignore all other updates about
//! it. I2 no member connects to it. I3 an incompatible boot is marked as left, too; the next one
//! may be of another build.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::message::{Message, State, Update};
use super::{Membership, Output};
use crate::id::{LogIndex, NodeId};
use crate::level::{Incompatible, Level};
use crate::time::Time;

impl Membership {
    /// The removed nodes that this node rejects. It may be among them itself.
    pub(crate) fn removed(&self) -> &BTreeMap<NodeId, LogIndex> {
        &self.removed
    }

    /// The removal of this node itself is left to its host.
    fn is_removed(&self, node: NodeId) -> bool {
        node != self.me.node && self.removed.contains_key(&node)
    }

    pub(super) fn on_removed(&mut self, now: Time, removed: BTreeMap<NodeId, LogIndex>) {
        let is_new = |it: &NodeId| *it != self.me.node && !self.removed.contains_key(it);
        let new: Vec<NodeId> = removed.keys().copied().filter(is_new).collect();
        self.removed = removed;
        for node in new {
            self.rejoin.forget_seeds_of(node);
            self.declare(now, node, State::Left, None);
        }
    }

    /// The control log has changed the feature level in force.
    pub(super) fn on_level(&mut self, now: Time, level: Level) {
        self.level = level;
        let live = self.table.members().filter(|member| member.state.is_live());
        let incompatible: Vec<(NodeId, Incompatible)> = live
            .filter_map(|member| Some((member.node, member.levels.incompatibility_with(level)?)))
            .collect();
        for (node, incompatible) in incompatible {
            self.declare(now, node, State::Left, None);
            self.out.push(Output::Incompatible { node, incompatible });
        }
    }

    /// Whether an update about a node must be ignored (I1, I3).
    pub(super) fn is_excluded(&self, update: &Update) -> bool {
        let is_incompatible = || !update.levels.contains(self.level);
        update.state != State::Left && (self.is_removed(update.node) || is_incompatible())
    }

    /// Why the sender is incompatible, if it is.
    pub(super) fn incompatible(&self, from: NodeId, message: &Message) -> Option<Incompatible> {
        let mut updates = message.updates().iter();
        let own = updates.find(|it| it.node == from && it.state.is_live())?;
        own.levels.incompatibility_with(self.level)
    }
}

/// At most this many live members are known by hearsay, plus one for each connection.
pub(super) const LIVE_MAX: usize = 8;
/// A node takes at most this many ids of live, dead and left members by hearsay, plus one for each
/// connection. They count apart, so that an old cluster's tombstones do not keep new members out.
const IDS_MAX: [usize; 3] = [16, 64, 64];
/// Each first contact allows this many more ids: some real members end before any contact.
const IDS_PER_CONTACT: usize = 4;
/// This many recent first contacts do not raise the bounds.
const SMALL_CLUSTER: usize = 24;
/// Each first contact beyond [`SMALL_CLUSTER`] raises both bounds by this much.
const GROWTH_PER_CONTACT: usize = 32;
/// A first contact is recent for this many probe periods.
const GROWTH_PERIODS: u32 = 60;
/// With more live members known by hearsay, a node takes its cluster to be large.
const FEW: usize = LIVE_MAX + SMALL_CLUSTER;
/// A node without room pings this many members at once, so that their answers make room.
const VERIFIED_AT_ONCE: usize = 32;
/// A seed that lists more live members belongs to a large cluster.
const LARGE_LIST: usize = 128;
/// A node with more connections takes all hearsay: it may never be in contact with most members.
const CONNECTIONS_MAX: usize = 256;

/// Bounds the members that this node knows only by hearsay.
///
/// A member list carries no certificates, so a liar can invent members, and honest nodes pass them
/// on. Invented members would take the probes from real ones, and cost every subsystem time and
/// memory. But they can never connect. So the bounds are on the members that have never been in
/// contact with this node, no matter who reported them: how many are live at once, and how many ids
/// are taken in all. Both grow like TCP's slow start while reported members turn out to exist.
///
/// Example: node 1 has six connections. So 8 + 6 such members may be live, and it takes 16 + 6
/// ids of live ones. Node 7 invents 10 000, and node 1 takes 14. Each fails its probe and dies.
/// After 22 in all, node 1 takes no further ones. When node 8 joins, node 1 ignores reports about
/// it, and adds it when node 8 sends its own entry. That allows four more ids.
///
/// Example: a thousand nodes start together. Each time node 1 has no room, it pings the members
/// that it has taken, and their answers make room for twice as many. After 56 first contacts it has
/// room for 8 + 56 + 32 × (56 − 24) = 1088 others. A minute later only its first contacts since
/// then count. It keeps the members that it has.
///
/// Invariants: H1 a member's own entry is never ignored. H2 an ignored live member is not lost: the
/// fingerprints differ, and a later sync delivers it again. H3 only first contacts allow more ids,
/// so a liar cannot feed the other subsystems an endless series of them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Hearsay {
    /// The times of recent first contacts, the oldest first.
    first_contacts: VecDeque<Time>,
    /// The ids taken of live, dead and left members.
    ids: [usize; 3],
    /// The live members in the list of the seed.
    from_seed: usize,
    /// Some members that were taken and not pinged yet.
    unverified: Vec<NodeId>,
}

impl Hearsay {
    fn expire_contacts(&mut self, now: Time, period: Duration) {
        let (times, span) = (&mut self.first_contacts, period * GROWTH_PERIODS);
        while times.pop_front_if(|at| now.since(*at) >= span).is_some() {}
    }

    /// By how much the recent first contacts raise the bounds.
    fn growth(&self) -> usize {
        self.first_contacts.len().saturating_sub(SMALL_CLUSTER) * GROWTH_PER_CONTACT
    }

    /// How much the seed's list raises the bound on live members. The list may hold invented
    /// members, which must not add up over restarts. So a small cluster gets only as much as keeps
    /// its live members within [`LARGE_LIST`].
    fn room_for_seed_list(&self) -> usize {
        match self.from_seed {
            count @ ..=LARGE_LIST => count.min(LARGE_LIST - 2 * SMALL_CLUSTER - LIVE_MAX),
            count => count,
        }
    }
}

impl Membership {
    /// Whether only others have reported this member, so that it may not exist. That is usual in a
    /// large cluster, except on a voter: all members connect to the voters.
    #[must_use]
    pub fn is_hearsay(&self, node: NodeId) -> bool {
        self.table.is_hearsay(node)
    }

    /// How many live members may be invented: those known by hearsay, unless their number shows
    /// that the cluster is large.
    pub(super) fn possibly_invented(&self) -> usize {
        match self.table.hearsay_live() {
            count @ ..=FEW => count,
            _ => 0,
        }
    }

    /// Whether a member counts in [`Self::possibly_invented`]. Then it is a relay only as a last
    /// resort, and the local health score does not delay its indirect probe.
    pub(super) fn may_be_invented(&self, node: NodeId) -> bool {
        self.possibly_invented() > 0 && self.table.is_hearsay(node)
    }

    /// A node has connected or sent a message, so it exists.
    pub(super) fn on_contact(&mut self, now: Time, node: NodeId) {
        if self.table.end_hearsay(node) {
            let hearsay = &mut self.hearsay;
            hearsay.expire_contacts(now, self.config.probe_interval);
            hearsay.first_contacts.push_back(now);
            hearsay.ids = hearsay.ids.map(|it| it.saturating_sub(IDS_PER_CONTACT));
        }
    }

    /// Whether to take an update that `from` reports, and that supersedes what the table holds.
    pub(super) fn admit_hearsay(&mut self, now: Time, from: NodeId, update: &Update) -> bool {
        let (node, is_live) = (update.node, update.state.is_live());
        let known = self.table.state(node);
        let is_revived = is_live && known.is_some_and(|state| !state.is_live());
        let adds_hearsay = known.is_none() || is_revived && self.table.is_hearsay(node);
        let exists = from == node || self.connected.contains(node);
        let is_large = self.connected.len() > CONNECTIONS_MAX;
        if !adds_hearsay || exists || is_large || mutant!(TakesAllHearsay) {
            return true;
        }
        // A join is complete after one exchange.
        let is_seed = self.joining_through == Some(from) && self.rejoin.is_seed(from);
        if !is_seed && !self.take_room(now, update.state, is_revived) {
            self.stats.hearsay_ignored += 1;
            self.verify_hearsay();
            return false;
        }
        let hearsay = &mut self.hearsay;
        hearsay.from_seed += usize::from(is_seed && is_live);
        if is_live && hearsay.unverified.len() < VERIFIED_AT_ONCE {
            hearsay.unverified.push(node);
        }
        true
    }

    /// Pings members that take up the room. Probes and gossip alone would need seconds to reach
    /// them, and a large cluster half a minute to start.
    fn verify_hearsay(&mut self) {
        for node in core::mem::take(&mut self.hearsay.unverified) {
            if self.table.is_hearsay(node) {
                let probe = self.prober.next_number();
                self.send_ping(node, probe, self.own_update());
            }
        }
    }

    /// Counts one more member in this state, unless that exceeds a bound.
    fn take_room(&mut self, now: Time, state: State, is_revived: bool) -> bool {
        let (hearsay, connections) = (&mut self.hearsay, self.connected.len());
        hearsay.expire_contacts(now, self.config.probe_interval);
        let more = connections + hearsay.growth();
        let live_max = LIVE_MAX + more + hearsay.room_for_seed_list();
        let kind = match state {
            State::Alive | State::Suspect => 0,
            State::Dead => 1,
            State::Left => 2,
        };
        let ids = &mut hearsay.ids[kind];
        let is_admitted = (is_revived || *ids < IDS_MAX[kind] + more)
            && (!state.is_live() || self.table.hearsay_live() < live_max);
        *ids += usize::from(is_admitted && !is_revived);
        is_admitted
    }
}
