//! Merges updates from other members into the table (SWIM §4.2), and reports member events.
//!
//! Invariants: I1 the belief about a node only rises in the lattice (incarnation first, then alive
//! < suspect < dead < left), so replayed and reordered updates are harmless and all tables
//! converge. I2 the events about one node alternate: `Joined`, then `Left` or `Died`, then `Joined`
//! again; `Suspected` and `Refuted` alternate between them. I3 nobody but this node raises its own
//! incarnation, and it does so above every accusation.
//!
//! A suspicion counts only once a second member has confirmed it. An example: node 5 of five is cut
//! off for a minute. It gets no answer, neither from members nor from relays, and so it declares
//! the others dead without a confirmation. On its return:
//!
//! 1. It reports nodes 2 to 4 dead to node 1. Node 1 ignores that, since nobody confirms it.
//! 2. Node 1 reports them alive. Node 5 withdraws its unconfirmed deaths, which is an
//!    exception to I1: nobody else ever believed them.
//! 3. Node 1 reports node 5 itself dead, with confirmations. Node 5 refutes that, by I3.
//!
//! The word of others does not end the boot of a member that this node is connected with and that
//! answers: roles and votes would follow, and one liar can name any number of witnesses. An
//! example: node 5 lies that node 2 has left, or runs in a newer boot. Node 1 notes that, and
//! believes it when its connection to node 2 ends. Node 5 lies that node 2 is dead. Node 1 suspects
//! node 2, asks it, and gets an answer (`suspicion`). Node 2 itself is believed at once.
//!
//! Lies can add up to an incarnation that is too far ahead for their victim to refute. The victim
//! then sends its own entry, which replaces the belief although it is lower: the other exception to
//! I1. Members refuse the lie from then on, because it is too far ahead for them, too. A node that
//! has used up its refutations counts them from 0 again, and corrects the others in the same way.
//!
//! An address, a zone, being a witness and the levels known belong to a boot, and are fixed at its
//! start: they are taken from a higher incarnation only, so that no two tables can disagree about
//! them for good.

use alloc::vec::Vec;

use super::health::WRONGLY_ACCUSED;
use super::message::{Evidence, State, Update};
use super::table::Known;
use super::{Member, MemberEvent, Membership, Notice, Output, PeerFault};
use crate::id::{Incarnation, NodeId};
use crate::time::Time;

/// Members that must confirm a failure independently before a third one believes it.
const CONFIRMATIONS_NEEDED: usize = 2;

/// This many members at most must tell a node that it has run in a later boot.
const LATER_BOOT_TELLERS_MAX: usize = 5;
/// They must do so within this many probe periods.
const LATER_BOOT_PERIODS: u32 = 60;

/// This many process starts, or refutations, may have passed unseen at any time.
const LEAP_USUAL: u64 = 16;
/// This many starts at most, once in a probe period. A node that starts every second needs 12 days.
const STARTS_LEAP_MAX: u64 = 1 << 20;
/// But a node that starts with an empty disk counts on from the time since 1970 in units of 10 ms,
/// so it may come to any boot up to this one at once.
const CLOCK_BOOT_MAX: u64 = 1 << 39;
/// The same as for starts, for refutations.
const REFUTATIONS_LEAP_MAX: u64 = 1 << 16;
/// Boots from this one on are refused, even if a node reports one of itself.
const BOOT_MAX: u64 = CLOCK_BOOT_MAX + CLOCK_BOOT_MAX / 2;
/// Live members among which one is looked for that can make room.
const ROOM_SAMPLE: usize = 8;
/// The connection to a boot that is over ends within as many probe periods. What was said earlier
/// was no news but a lie.
const POSTPONED_PERIODS: u32 = 30;

/// True when the belief `new` overrides `old`.
fn supersedes(new: (Incarnation, State), old: (Incarnation, State)) -> bool {
    new > old
}

/// Counts the process starts between two incarnations, and the refutations since the last start.
fn leap(from: Incarnation, to: Incarnation) -> (u64, u64) {
    match to.boot().saturating_sub(from.boot()) {
        0 => (0, to.refutations().saturating_sub(from.refutations())),
        starts => (starts, to.refutations()),
    }
}

/// Whether a node can come from one incarnation to another without anybody seeing those between.
fn is_possible_leap(from: Incarnation, to: Incarnation) -> bool {
    let (starts, refutations) = leap(from, to);
    let can_start = starts <= STARTS_LEAP_MAX || to.boot() <= CLOCK_BOOT_MAX;
    can_start && refutations <= REFUTATIONS_LEAP_MAX
}

/// Full syncs repeat deaths declared on the other side of a partition. Such a death counts here
/// only as a suspicion, which the member can still refute. The death of another boot counts as it
/// is.
fn weakened(mut update: Update, known: Option<Known>) -> Update {
    let same_boot = known.is_some_and(|member| {
        member.state.is_live() && member.incarnation.boot() == update.incarnation.boot()
    });
    if same_boot && update.state == State::Dead {
        update.state = State::Suspect;
    }
    update
}

impl Membership {
    /// Takes piggybacked and gossiped updates. True when the sender holds a belief about us that it
    /// must correct.
    pub(super) fn merge(
        &mut self,
        now: Time,
        from: NodeId,
        updates: Vec<Update>,
        out: &mut Vec<Output>,
    ) -> bool {
        let mut about_me = false;
        let mut full = false;
        for update in updates {
            if update.node == self.me.node {
                about_me |= self.on_update_about_me(now, from, &update, out);
            } else {
                full |= !self.learn(now, from, update, out);
            }
        }
        if full {
            self.report(from, PeerFault::TooManyMembers, out);
        }
        about_me
    }

    /// Takes a page of a full exchange.
    pub(super) fn merge_exchange(
        &mut self,
        now: Time,
        from: NodeId,
        updates: Vec<Update>,
        out: &mut Vec<Output>,
    ) -> bool {
        let soften = |update: Update| {
            // Updates about this node are taken as they are.
            let known = self
                .table
                .known(update.node)
                .filter(|m| m.node != self.me.node);
            weakened(update, known)
        };
        let softened = updates.into_iter().map(soften).collect();
        self.merge(now, from, softened, out)
    }

    /// Merges one update about another node; false when there is no room for it.
    pub(super) fn learn(
        &mut self,
        now: Time,
        from: NodeId,
        update: Update,
        out: &mut Vec<Output>,
    ) -> bool {
        if self.is_excluded(&update) {
            return true;
        }
        if from != self.me.node && !self.is_reachable(now, from, &update) {
            self.report(from, PeerFault::IncarnationLeap, out);
            return true;
        }
        let (node, is_death) = (update.node, update.state == State::Dead);
        let is_declared_dead = is_death && self.is_confirmed(&update);
        let Some(update) = self.as_connected(now, from, update) else {
            return true;
        };
        let update = self.as_confirmed(from, update);
        let received = (update.incarnation, update.state);
        let Some(known) = self.table.known(update.node) else {
            if from == update.node && !self.table.has_room(from) {
                self.make_room(now, out);
            } else if !self.admit_hearsay(now, from, &update, out) {
                return true;
            }
            let room = self.table.has_room(update.node);
            if room {
                self.adopt(now, from, None, update, out);
                if self.rejoin.links.contains(node) {
                    self.on_contact(now, node);
                }
            }
            return room;
        };
        let held = (known.incarnation, known.state);
        let is_lenient = mutant!(OldAliveResurrects)
            && (received.0, received.1) == (held.0, State::Alive)
            && held != received;
        let is_taken_back = received == (held.0, State::Alive)
            && matches!(held.1, State::Suspect | State::Dead)
            && self.is_unconfirmed(update.node);
        if is_taken_back {
            // The outstanding probe may have failed for the same reason.
            self.prober.restart(now);
        }
        // A late message of an earlier boot corrects nothing about the one that is connected.
        let is_corrected = from == node
            && received.0 < held.0
            && !is_possible_leap(received.0, held.0)
            && (received.0.boot() == held.0.boot() || !self.is_connected(node));
        if supersedes(received, held) || is_lenient || is_taken_back || is_corrected {
            if known.state.is_live() || self.admit_hearsay(now, from, &update, out) {
                self.adopt(now, from, Some(known), update, out);
            }
        } else if received == held && update.state == State::Suspect {
            self.confirm(update.node, update.evidence);
        } else if received == held {
            self.queue.on_received(update.node);
        }
        if is_declared_dead && received.0 >= held.0 {
            self.suspicions.on_declared_dead(node);
        }
        true
    }

    /// Whether a node can have come to an incarnation since it was last heard of. Otherwise one lie
    /// would take it to the last incarnation, which nobody can refute. Of itself a node may say
    /// anything else: it may have had to rise above lies.
    fn is_reachable(&mut self, now: Time, from: NodeId, update: &Update) -> bool {
        let received = update.incarnation;
        if from == update.node || received.boot() >= BOOT_MAX {
            return received.boot() < BOOT_MAX;
        }
        let known = self.table.known(update.node).map(|it| it.incarnation);
        let last = known.unwrap_or_default();
        let (starts, refutations) = leap(last, received);
        let is_possible = is_possible_leap(last, received);
        let is_usual = received <= last || starts.max(refutations) <= LEAP_USUAL;
        // All senders share the limit, so a liar could use it up to keep this node from refuting.
        if !is_possible || is_usual || known.is_none() || update.node == self.me.node {
            return is_possible;
        }
        let is_due = now >= self.leap_allowed_at;
        if is_due {
            self.leap_allowed_at = now + self.config.probe_interval;
        }
        is_due
    }

    /// What is left of an update about a live member that is connected, unless it does not answer.
    /// That it is dead is an accusation, which it can refute. That its boot is over waits for the
    /// connection to end, unless the member says so itself.
    fn as_connected(&mut self, now: Time, from: NodeId, mut update: Update) -> Option<Update> {
        let is_own_word = from == update.node || from == self.me.node;
        let is_own_word = is_own_word || mutant!(BelievesOthersOverAnswers);
        let known = self.table.known(update.node).filter(|it| {
            let is_newer = update.incarnation >= it.incarnation;
            let answers = it.state == State::Alive || !self.suspicions.is_silent(now, it.node);
            let is_connected =
                self.rejoin.links.is_up(it.peer()) || self.lost_links.moment(&it.node).is_some();
            is_newer && it.state.is_live() && answers && is_connected
        });
        let Some(known) = known.filter(|_| !is_own_word) else {
            return Some(update);
        };
        let is_same_boot = known.incarnation.boot() == update.incarnation.boot();
        if !is_same_boot || update.state == State::Left {
            self.postponed.insert(update.node, (now, from, update));
            return None;
        }
        update.state = update.state.min(State::Suspect);
        Some(update)
    }

    /// Connections have been gone for long enough: the word of others counts again.
    pub(super) fn on_lost_link_timer(&mut self, now: Time, out: &mut Vec<Output>) {
        while let Some(node) = self.lost_links.fire(now) {
            if !self.is_connected(node) {
                self.learn_postponed(now, node, out);
            }
        }
    }

    /// Takes what waited for the end of a member's connection.
    pub(super) fn learn_postponed(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let span = self.config.probe_interval * POSTPONED_PERIODS;
        if let Some((since, from, update)) = self.postponed.remove(&node)
            && now.since(since) < span
        {
            self.learn(now, from, update, out);
        }
    }

    /// Whether a connection to the boot of a member that this node knows is up.
    #[must_use]
    pub fn is_connected(&self, node: NodeId) -> bool {
        let known = self.table.known(node);
        known.is_some_and(|it| self.rejoin.links.is_up(it.peer()))
    }

    /// The table is full, perhaps of members that somebody has invented. A member without a
    /// connection to this node makes room for one that speaks for itself.
    fn make_room(&mut self, now: Time, out: &mut Vec<Output>) {
        let sample = self
            .table
            .live()
            .sample(ROOM_SAMPLE, None, &mut self.random);
        let members = sample.into_iter().filter_map(|it| self.table.known(it));
        let mut unconnected = members.filter(|it| !self.rejoin.links.is_up(it.peer()));
        let Some(believed) = unconnected.next().and_then(|it| self.table.update(it.node)) else {
            return;
        };
        let (known, state) = (self.table.known(believed.node), State::Left);
        let update = Update { state, ..believed };
        self.adopt(now, self.me.node, known, update, out);
    }

    /// A suspicion counts only with confirmations: the accuser may be the faulty node (Lifeguard
    /// §IV-B). Relays confirm each real failure, so an accuser without confirmations reached none
    /// of them. One accuser is enough only where relays send no negative answers. The suspect
    /// itself always gets the suspicion, and refutes it.
    fn as_confirmed(&self, from: NodeId, mut update: Update) -> Update {
        let believes = !self.config.lifeguard.dogpile;
        let accuses = matches!(update.state, State::Suspect | State::Dead);
        if !accuses || from == self.me.node || believes {
            return update;
        }
        if self.is_confirmed(&update) {
            return update;
        }
        let known = self.table.known(update.node);
        let is_current = known.is_some_and(|member| member.incarnation == update.incarnation);
        let same_boot = known.filter(|member| {
            member.state.is_live() && member.incarnation.boot() == update.incarnation.boot()
        });
        let relays_answer = self.config.lifeguard.nacks && self.config.indirect_relays > 0;
        let most = match (same_boot, update.state) {
            // The tombstone of an unknown boot does no harm.
            (None, State::Dead) => State::Dead,
            (member, _) if relays_answer && !mutant!(BelievesOneWord) => {
                let member = member.filter(|_| is_current);
                member.map_or(State::Alive, |member| member.state)
            }
            (Some(_) | None, _) => State::Suspect,
        };
        update.state = update.state.min(most);
        update.evidence = update.evidence.filter(|_| update.state != State::Alive);
        update
    }

    /// Whether an accusation names enough members, together with what is known here.
    fn is_confirmed(&self, update: &Update) -> bool {
        let names = update.evidence.iter().flat_map(Evidence::names);
        let confirmations = names.filter(|name| *name != update.node).count();
        let known = self.table.known(update.node);
        // A member that has refuted or restarted since is alive for everybody.
        let is_current = known.is_some_and(|member| member.incarnation == update.incarnation);
        let evidence = update.evidence.as_ref();
        let more = match is_current {
            true => self.suspicions.other_confirmations(update.node, evidence),
            false => 0,
        };
        confirmations + more >= CONFIRMATIONS_NEEDED
    }

    /// Whether nobody has confirmed this node's own suspicion of a member, which is taken back then
    /// if the member turns out to be alive.
    #[must_use]
    pub fn is_unconfirmed(&self, node: NodeId) -> bool {
        let evidence = self.table.evidence(node);
        evidence.is_some_and(|it| it.names().eq([self.me.node]))
    }

    /// Stores `update`, which supersedes `known`, and reports what it changed.
    fn adopt(
        &mut self,
        now: Time,
        from: NodeId,
        known: Option<Known>,
        update: Update,
        out: &mut Vec<Output>,
    ) {
        // A node never suspects itself. What this node has found by itself it need not be told:
        // the teller answers for that, and it is not taken back (`is_unconfirmed`).
        let evidence = update.evidence.filter(|it| {
            let is_told = from != self.me.node && it.names().eq([self.me.node]);
            it.accuser != update.node && !is_told
        });
        let mut evidence = evidence.unwrap_or_else(|| Evidence::of(from));
        evidence.confirmations = evidence.names().skip(1).collect();
        let same = known.filter(|old| old.incarnation == update.incarnation);
        let same = same.and_then(|old| self.table.member(old.node));
        let (address, zone, is_witness, levels) = match same {
            Some(old) => (old.address, old.zone, old.is_witness, old.levels),
            None => (
                update.address,
                update.zone,
                update.is_witness,
                update.levels,
            ),
        };
        let member = Member {
            node: update.node,
            incarnation: update.incarnation,
            state: update.state,
            address,
            zone,
            is_witness,
            levels,
        };
        let accused = matches!(member.state, State::Suspect | State::Dead);
        let is_refuted = member.state == State::Alive;
        if is_refuted && self.suspicions.has_confirmed(member.node, self.me.node) {
            self.health.worsen(WRONGLY_ACCUSED);
        }
        self.suspicions.stop(member.node);
        self.table
            .set(member.clone(), accused.then(|| evidence.clone()));
        if self.joining_through != Some(from) {
            self.queue.push(member.node);
        }
        if let Some(old) = known.filter(|old| old.state.is_live()) {
            self.announce_change(&old, &member, &evidence, out);
        } else if member.state.is_live() {
            self.announce_joined(&member, out);
        }
        if member.state == State::Suspect {
            let peer = member.peer();
            self.suspect(now, member.node, &evidence, out);
            self.announce(MemberEvent::Suspected { peer, evidence }, out);
        }
    }

    /// Reports the events that lead from a live `old` to `new`, except a suspicion of `new`.
    fn announce_change(
        &mut self,
        old: &Known,
        new: &Member,
        evidence: &Evidence,
        out: &mut Vec<Output>,
    ) {
        let peer = old.peer();
        let same_boot = peer == new.peer();
        match (same_boot, new.state) {
            (true, State::Alive | State::Suspect) => {
                if old.state == State::Suspect {
                    self.announce(MemberEvent::Refuted { peer }, out);
                }
                if old.address != new.address {
                    let address = new.address;
                    self.announce(MemberEvent::Moved { peer, address }, out);
                }
            }
            (true, State::Dead) => {
                let evidence = evidence.clone();
                self.announce(MemberEvent::Died { peer, evidence }, out);
            }
            (true, State::Left) | (false, State::Dead | State::Left) => {
                self.announce(MemberEvent::Left { peer }, out);
            }
            (false, State::Alive | State::Suspect) => {
                self.announce(MemberEvent::Left { peer }, out);
                self.announce_joined(new, out);
            }
        }
    }

    fn announce_joined(&mut self, member: &Member, out: &mut Vec<Output>) {
        let mut joined = member.clone();
        joined.state = State::Alive;
        self.announce(MemberEvent::Joined(joined), out);
    }

    fn announce(&mut self, event: MemberEvent, out: &mut Vec<Output>) {
        self.stats.changes += 1;
        out.push(Output::MemberEvent(event));
    }

    /// New confirmations of a known suspicion are disseminated, too.
    fn confirm(&mut self, node: NodeId, evidence: Option<Evidence>) {
        let mut is_new = false;
        for name in evidence.iter().flat_map(Evidence::names) {
            is_new |= self.suspicions.confirm(node, name);
        }
        if let Some(known) = self.suspicions.evidence(node).filter(|_| is_new) {
            self.table.set_evidence(node, known);
            self.queue.push(node);
        }
    }

    /// An update about this node. True when its sender needs a correction.
    fn on_update_about_me(
        &mut self,
        now: Time,
        from: NodeId,
        update: &Update,
        out: &mut Vec<Output>,
    ) -> bool {
        if !self.is_reachable(now, from, update) {
            self.report(from, PeerFault::IncarnationLeap, out);
            return update.incarnation > self.incarnation;
        }
        let is_later_boot = update.incarnation.boot() > self.incarnation.boot();
        let told_at = self.later_boot_told_by.get(&from).filter(|_| is_later_boot);
        if told_at.is_some_and(|at| now.since(*at) < self.config.probe_timeout) {
            // The sender repeats its belief in reply to each correction.
            return false;
        }
        if is_later_boot && !self.has_forgotten_boot(now, from) {
            return true;
        }
        let outdated = update.incarnation < self.incarnation;
        match update.state {
            State::Alive => {
                // An incarnation that this node has forgotten: without a higher one its updates
                // would be ignored.
                if update.incarnation > self.incarnation {
                    self.refute(update, out);
                }
                false
            }
            State::Suspect | State::Dead | State::Left => {
                if update.state == State::Dead && mutant!(BelievesOwnDeath) {
                    self.set_own_state(State::Dead);
                } else if !outdated && !mutant!(NeverRefutes) {
                    self.on_accused(now, from, update, out);
                }
                // While flap damping lasts there is nothing to correct.
                !self.flap_damping.is_waiting()
            }
        }
    }

    /// Whether this node has run in a later boot and lost the record of it, as `from` says. It
    /// rises above that one then, which ends its present boot for all others. So most of them must
    /// say so, or [`LATER_BOOT_TELLERS_MAX`] in a large cluster. A member that is gone no longer
    /// counts. An unknown one does, because a node with an empty disk knows nobody at first.
    fn has_forgotten_boot(&mut self, now: Time, from: NodeId) -> bool {
        let span = self.config.probe_interval * LATER_BOOT_PERIODS;
        self.later_boot_told_by.insert(from, now);
        self.later_boot_told_by.retain(|sender, at| {
            let known = self.table.known(*sender);
            let is_live = known.is_none_or(|it| it.state.is_live());
            is_live && !self.removed.contains(sender) && now.since(*at) < span
        });
        let needed = (self.table.live().len() / 2 + 1).min(LATER_BOOT_TELLERS_MAX);
        let is_confirmed = self.later_boot_told_by.len() >= needed;
        if is_confirmed {
            self.later_boot_told_by.clear();
        }
        is_confirmed
    }

    /// A suspicion or death of this boot. The node refutes it at once, unless flap damping makes it
    /// wait.
    fn on_accused(&mut self, now: Time, from: NodeId, accusation: &Update, out: &mut Vec<Output>) {
        let period = self.config.probe_interval;
        let is_dead = accusation.state == State::Dead;
        let waited = self.flap_damping.is_waiting();
        let may_refute = match is_dead {
            true => self
                .flap_damping
                .on_death(now, period, from, accusation.incarnation),
            false => !waited,
        };
        if may_refute {
            self.refute(accusation, out);
        } else if !waited {
            let accuser = accusation.evidence.as_ref().map(|it| it.accuser);
            out.push(Output::Note(Notice::FlapDamped { accuser }));
        }
    }

    /// Flap damping is over: the node refutes its death.
    pub(super) fn on_flap_damping_timer(&mut self, now: Time) {
        if let Some(accusation) = self.flap_damping.fire(now, self.config.probe_interval) {
            self.become_alive_above(accusation);
        }
    }

    fn refute(&mut self, accusation: &Update, out: &mut Vec<Output>) {
        self.stats.refutations += 1;
        self.health.worsen(1);
        self.become_alive_above(accusation.incarnation);
        out.push(Output::Note(Notice::Refuting {
            accuser: accusation.evidence.as_ref().map(|it| it.accuser),
            incarnation: self.incarnation,
        }));
    }

    /// Takes an incarnation above `accusation` and disseminates it.
    pub(super) fn become_alive_above(&mut self, accusation: Incarnation) {
        if !mutant!(RefutesWithoutRising) {
            let boot = self.incarnation.max(accusation).boot();
            let above = self.incarnation.above(accusation);
            // The next boot would be another process to all members.
            self.incarnation = match above.boot() == boot {
                true => above,
                false => Incarnation::of_boot(boot),
            };
        }
        self.set_own_state(State::Alive);
        self.queue.push(self.me.node);
    }

    /// Writes this node's own entry.
    pub(super) fn set_own_state(&mut self, state: State) {
        self.table
            .set(self.me.member(self.incarnation, state), None);
    }

    /// A peer broke a rule.
    pub(super) fn report(&mut self, from: NodeId, fault: PeerFault, out: &mut Vec<Output>) {
        out.push(Output::Note(Notice::PeerFault { from, fault }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATES: [State; 4] = [State::Alive, State::Suspect, State::Dead, State::Left];

    /// One row per state told, one column per state held: is the belief replaced at an equal
    /// incarnation?
    #[test]
    fn updates_supersede_by_incarnation_then_by_state() {
        const AT_EQUAL: [[bool; 4]; 4] = [
            [false, false, false, false],
            [true, false, false, false],
            [true, true, false, false],
            [true, true, true, false],
        ];
        for (row, received) in STATES.into_iter().enumerate() {
            for (column, held) in STATES.into_iter().enumerate() {
                let at =
                    |new, old| supersedes((Incarnation(new), received), (Incarnation(old), held));
                assert!(
                    at(2, 1),
                    "{received:?} of a higher incarnation replaces {held:?}"
                );
                assert!(
                    !at(1, 2),
                    "{received:?} of a lower incarnation never replaces {held:?}"
                );
                assert_eq!(
                    at(1, 1),
                    AT_EQUAL[row][column],
                    "{received:?} over {held:?}"
                );
            }
        }
    }
}
