//! Merges updates from other members into the table (SWIM §4.2), and reports member events.
//!
//! Invariants: I1 the entry of a node only rises in the lattice (incarnation first, then alive <
//! suspect < dead < left), so replayed and reordered updates are harmless and all tables converge.
//! I2 the events about one node alternate: `Joined`, then `Left` or `Died`, then `Joined` again;
//! `Suspected` and `Refuted` alternate between them. I3 only this node raises its own incarnation,
//! and it raises it above every accusation (`refutation`).
//!
//! A suspicion counts only once a second member has confirmed it. An example: node 5 of five is cut
//! off for a minute. It gets no answer, neither from members nor from relays, and so it declares
//! the others dead without a confirmation. On its return:
//!
//! 1. It reports nodes 2 to 4 dead to node 1. Node 1 ignores that, since no member confirms it.
//! 2. Node 1 reports them alive. Node 5 withdraws its unconfirmed deaths, which is an
//!    exception to I1: no other node ever accepted them.
//! 3. Node 1 reports node 5 itself dead, with confirmations. Node 5 refutes that, by I3.
//!
//! Reports from other members cannot end the boot of a connected member that still answers.
//! Otherwise one liar could invent confirmations, and so move that member's roles and vote. An
//! example: node 5 lies that node 2 has left, or runs in a newer boot. Node 1 stores the report,
//! and applies it when its connection to node 2 ends. Node 5 lies that node 2 is dead. Node 1
//! suspects node 2, probes it, and gets an answer (`suspicion`). Updates from node 2 itself apply
//! at once.
//!
//! Repeated lies can raise a member's incarnation too far for it to refute. The member then sends
//! its own entry, and receivers accept it although its incarnation is lower. This is the second
//! exception to I1. Members refuse the lie from then on, because it is too far ahead for them, too.
//! A node that has used up its refutations counts them from 0 again, and corrects the others in the
//! same way.
//!
//! The address, zone, witness flag and feature levels belong to a boot, and are fixed at its start:
//! they are taken from a higher incarnation only, so that no two tables can disagree about them
//! permanently. A node that is connected with the boot takes another zone, witness flag or levels
//! only from that boot itself: roles and routes depend on them.

use alloc::vec::Vec;

use super::message::{Evidence, State, Update};
use super::probe::WRONGLY_ACCUSED;
use super::table::Known;
use super::{Member, MemberEvent, Membership, PeerFault};
use crate::id::{CLOCK_BOOT_MAX, Incarnation, NodeId};
use crate::time::Time;

/// Members that must confirm a failure independently before a third one accepts it.
const CONFIRMATIONS_NEEDED: usize = 2;

/// This many process starts, or refutations, may have passed unseen at any time.
const LEAP_USUAL: u64 = 16;
/// This many starts at most beyond [`CLOCK_BOOT_MAX`], once in a probe period. Up to that boot, any
/// restart leaps as far as the clock has advanced.
const STARTS_LEAP_MAX: u64 = 1 << 20;
/// The same as for starts, for refutations.
const REFUTATIONS_LEAP_MAX: u64 = 1 << 16;
/// Boots from this one on are refused, even if a node reports one of itself.
const BOOT_MAX: u64 = CLOCK_BOOT_MAX + CLOCK_BOOT_MAX / 2;
/// Live members sampled to find one that can be evicted from a full table.
const ROOM_SAMPLE: usize = 8;
/// The connection to a boot that has ended closes within this many probe periods. An older report
/// of its end was false.
const POSTPONED_PERIODS: u32 = 30;

/// True when the entry `new` overrides `old`.
fn supersedes(new: (Incarnation, State), old: (Incarnation, State)) -> bool {
    new > old
}

/// Counts the process starts between two incarnations that the clock cannot explain, and the
/// refutations since the last start.
fn leap(from: Incarnation, to: Incarnation) -> (u64, u64) {
    match to.boot().saturating_sub(from.boot()) {
        0 => (0, to.refutations().saturating_sub(from.refutations())),
        _ if to.boot() <= CLOCK_BOOT_MAX => (0, to.refutations()),
        starts => (starts, to.refutations()),
    }
}

/// Whether a node can plausibly advance from one incarnation to another unobserved.
fn is_possible_leap(from: Incarnation, to: Incarnation) -> bool {
    let (starts, refutations) = leap(from, to);
    starts <= STARTS_LEAP_MAX && refutations <= REFUTATIONS_LEAP_MAX
}

impl Membership {
    /// Merges piggybacked and gossiped updates. True when the sender's entry for this node needs a
    /// correction.
    pub(super) fn merge(&mut self, now: Time, from: NodeId, updates: Vec<Update>) -> bool {
        let mut about_me = false;
        let mut full = false;
        for update in updates {
            if update.node == self.me.node {
                about_me |= self.on_update_about_me(now, from, &update);
            } else {
                full |= !self.learn(now, from, update);
            }
        }
        if full {
            self.fault(from, PeerFault::TooManyMembers);
        }
        about_me
    }

    /// Merges one update about another node; false when there is no room for it.
    pub(super) fn learn(&mut self, now: Time, from: NodeId, mut update: Update) -> bool {
        if self.is_excluded(&update) {
            return true;
        }
        let (node, known) = (update.node, self.table.known(update.node));
        if from != self.me.node && !self.is_plausible_incarnation(now, from, &update, known) {
            self.fault(from, PeerFault::IncarnationLeap);
            return true;
        }
        if from != node && known.is_some_and(|it| self.misdescribes_connected(&update, &it)) {
            return true;
        }
        let is_declared_dead = update.state == State::Dead && self.is_confirmed(&update, known);
        if let Some(known) = known.filter(|it| self.is_contradicted(now, from, &update, it)) {
            // A report that its boot has ended waits until the connection closes. A report of its
            // death becomes a suspicion, which it can refute.
            if known.peer() != update.peer() || update.state == State::Left {
                self.postponed.insert(node, (now, from, update));
                return true;
            }
            update.state = State::Suspect;
        }
        let is_accusation = update.state != State::Alive;
        self.weaken_unconfirmed(from, &mut update, known);
        let Some(known) = known else {
            return self.learn_unknown(now, from, update);
        };
        let received = (update.incarnation, update.state);
        let held = (known.incarnation, known.state);
        let is_old_alive = !is_accusation && received == (held.0, State::Alive) && held != received;
        let is_lenient = is_old_alive && mutant!(OldAliveResurrects);
        let is_taken_back = is_old_alive && held.1 != State::Left && self.is_unconfirmed(node);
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
            if known.state.is_live() || self.admit_hearsay(now, from, &update) {
                self.adopt(now, from, update);
            }
        } else if received == held && update.state == State::Suspect {
            self.confirm(node, update.evidence);
            if from == self.me.node {
                self.on_suspect_silent(now, node);
            }
        } else if received == held {
            self.queue.on_received(node);
        }
        if is_declared_dead && received.0 >= held.0 {
            self.suspicions.on_declared_dead(node);
        }
        true
    }

    /// Adds a node that the table does not hold; false when there is no room for it.
    fn learn_unknown(&mut self, now: Time, from: NodeId, update: Update) -> bool {
        let node = update.node;
        if from == node && !self.table.has_room() {
            self.make_room(now);
        } else if !self.admit_hearsay(now, from, &update) {
            return true;
        }
        if !self.table.has_room() {
            return false;
        }
        self.adopt(now, from, update);
        if self.connected.contains(node) {
            self.on_contact(now, node);
        }
        true
    }

    /// Declares a new state for the current incarnation of a known member.
    pub(super) fn declare(
        &mut self,
        now: Time,
        node: NodeId,
        state: State,
        evidence: Option<Evidence>,
    ) {
        if let Some(mut update) = self.table.update(node) {
            (update.state, update.evidence) = (state, evidence);
            self.learn(now, self.me.node, update);
        }
    }

    /// Whether the incarnation of an update is plausible, given the last known one. Without this
    /// bound one lie could set the highest incarnation, which the victim cannot refute. A node may
    /// report any incarnation of itself below `BOOT_MAX`, since it may have refuted lies.
    pub(super) fn is_plausible_incarnation(
        &mut self,
        now: Time,
        from: NodeId,
        update: &Update,
        known: Option<Known>,
    ) -> bool {
        let received = update.incarnation;
        if from == update.node || received.boot() >= BOOT_MAX {
            return received.boot() < BOOT_MAX;
        }
        let last = known.map(|it| it.incarnation).unwrap_or_default();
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

    /// Whether an update would change what is fixed for the boot of a connected, live member.
    fn misdescribes_connected(&self, update: &Update, known: &Known) -> bool {
        let differs = |held: Member| {
            (held.is_witness, held.levels) != (update.is_witness, update.levels)
                || held.zone != update.zone
        };
        update.incarnation > known.incarnation
            && known.state.is_live()
            && known.peer() == update.peer()
            && self.connected.is_up(known.peer())
            && self.table.member(known.node).is_some_and(differs)
    }

    /// Whether a third node reports the end of a live member that is connected and answers.
    fn is_contradicted(&self, now: Time, from: NodeId, update: &Update, known: &Known) -> bool {
        let is_first_hand = from == known.node || from == self.me.node;
        let is_end = !update.state.is_live() || update.peer() != known.peer();
        let is_new_end = is_end && known.state.is_live() && update.incarnation >= known.incarnation;
        if !is_new_end || is_first_hand {
            return false;
        }
        let answers = known.state == State::Alive || !self.suspicions.is_silent(now, known.node);
        answers
            && (self.connected.is_up(known.peer()) || self.lost_links.moment(&known.node).is_some())
    }

    /// Applies the postponed reports about members whose connection has not come back.
    pub(super) fn on_lost_link_timer(&mut self, now: Time) {
        while let Some(node) = self.lost_links.fire(now) {
            if !self.is_connected(node) {
                self.learn_postponed(now, node);
            }
        }
    }

    /// Applies the report that was postponed until a member's connection closed.
    pub(super) fn learn_postponed(&mut self, now: Time, node: NodeId) {
        let span = self.config.probe_interval * POSTPONED_PERIODS;
        if let Some((since, from, update)) = self.postponed.remove(&node)
            && now.since(since) < span
        {
            self.learn(now, from, update);
        }
    }

    /// The table is full, perhaps of invented members. Evicts a member without a connection to this
    /// node, to make room for a node that has sent its own entry.
    fn make_room(&mut self, now: Time) {
        let mut sample = self.draw_live(ROOM_SAMPLE).into_iter();
        let unconnected = sample.find(|node| !self.is_connected(*node));
        if let Some(mut update) = unconnected.and_then(|node| self.table.update(node)) {
            update.state = State::Left;
            self.adopt(now, self.me.node, update);
        }
    }

    /// A suspicion counts only with confirmations: the accuser may be the faulty node (Lifeguard
    /// §IV-B). Relays confirm each real failure, so an accuser without confirmations reached none
    /// of them. One accuser is enough only where relays send no negative answers. The suspect
    /// itself always gets the suspicion, and refutes it.
    fn weaken_unconfirmed(&self, from: NodeId, update: &mut Update, known: Option<Known>) {
        let accuses = matches!(update.state, State::Suspect | State::Dead);
        let is_believed = from == self.me.node || !self.config.lifeguard.dogpile;
        if !accuses || is_believed || self.is_confirmed(update, known) {
            return;
        }
        let same_boot = known.filter(|it| it.state.is_live() && it.peer() == update.peer());
        let relays_answer = self.config.lifeguard.nacks && self.config.indirect_relays > 0;
        update.state = match same_boot {
            // The tombstone of an unknown boot does no harm.
            None if update.state == State::Dead => State::Dead,
            _ if !relays_answer => State::Suspect,
            Some(member) if member.incarnation == update.incarnation => member.state,
            Some(_) | None => State::Alive,
        };
        update.evidence.take_if(|_| update.state == State::Alive);
    }

    /// Whether an accusation names enough members, together with the evidence held here.
    fn is_confirmed(&self, update: &Update, known: Option<Known>) -> bool {
        let received = || update.evidence.iter().flat_map(Evidence::names);
        let named = received().filter(|name| *name != update.node);
        // A member that has refuted or restarted since is alive for everybody.
        let current = known.filter(|member| member.incarnation == update.incarnation);
        let held = current.and_then(|member| self.suspicions.evidence(member.node));
        let held = held.into_iter().flat_map(Evidence::names);
        let unnamed = held.filter(|name| received().all(|it| it != *name));
        named.count() + unnamed.count() >= CONFIRMATIONS_NEEDED
    }

    /// Whether this node's own suspicion of a member has no confirmation. Such a suspicion is
    /// withdrawn when the member is reported alive.
    #[must_use]
    pub fn is_unconfirmed(&self, node: NodeId) -> bool {
        let evidence = self.table.evidence(node);
        evidence.is_some_and(|it| it.names().eq([self.me.node]))
    }

    /// Stores `update`, which supersedes what the table holds, and reports what it changed.
    fn adopt(&mut self, now: Time, from: NodeId, update: Update) {
        let (node, state, me) = (update.node, update.state, self.me.node);
        let known = self.table.known(node);
        // A node is never its own accuser. If another member names this node as the only accuser,
        // that member becomes the accuser, so that `is_unconfirmed` does not withdraw the
        // suspicion.
        let evidence = update.evidence.filter(|it| {
            let is_echo = from != me && it.names().eq([me]);
            it.accuser != node && !is_echo
        });
        let mut evidence = evidence.unwrap_or_else(|| Evidence::of(from));
        evidence.confirmations = evidence.names().skip(1).collect();
        let same = known.filter(|old| old.incarnation == update.incarnation);
        let member = match same.and_then(|_| self.table.member(node)) {
            Some(old) => Member { state, ..old },
            None => Member {
                node,
                incarnation: update.incarnation,
                state,
                address: update.address,
                zone: update.zone,
                is_witness: update.is_witness,
                levels: update.levels,
            },
        };
        let suspicion = self.suspicions.evidence(node);
        if state == State::Alive && suspicion.is_some_and(|it| it.is_by(me)) {
            self.health.worsen(WRONGLY_ACCUSED);
        }
        self.suspicions.stop(node);
        if self.joining_through != Some(from) {
            self.queue.push(node);
        }
        if let Some(old) = known.filter(|old| old.address != member.address) {
            self.rejoin.on_moved(node, old.address);
        }
        let (peer, was_live) = (member.peer(), known.filter(|old| old.state.is_live()));
        self.announce_change(now, was_live, &member, &evidence);
        let is_accused = matches!(state, State::Suspect | State::Dead);
        self.table.set(member, is_accused.then(|| evidence.clone()));
        if state == State::Suspect {
            self.suspect(now, node, &evidence);
            self.announce(now, MemberEvent::Suspected { peer, evidence });
        }
    }

    /// New confirmations of a known suspicion are disseminated, too.
    fn confirm(&mut self, node: NodeId, evidence: Option<Evidence>) {
        let mut is_new = false;
        for name in evidence.iter().flat_map(Evidence::names) {
            is_new |= self.suspicions.confirm(node, name);
        }
        if let Some(known) = self.suspicions.evidence(node).filter(|_| is_new) {
            self.table.set_evidence(node, known.clone());
            self.queue.push(node);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STATES: [State; 4] = [State::Alive, State::Suspect, State::Dead, State::Left];

    /// One row per received state, one column per held state: is the entry replaced at an equal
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
