//! Probing (SWIM §3.1): each period one live member is pinged; without an answer in time, relays
//! ping it (indirect probes); without an answer by the end of the period, it is suspected.
//!
//! The file has three parts: this node's own probes ([`Prober`]), those that it makes as a relay
//! ([`Relays`]), and the score by which it distrusts its own timeouts ([`LocalHealth`]).
//!
//! Invariants: I1 at most one probe of our own is outstanding. I2 one timer for the period, one for
//! the direct phase. I3 a broken connection advances a probe but causes no suspicion, and the extra
//! probes stay below one per period.
//!
//! A node in bad health probes up to nine times slower, so that it does not accuse others of its
//! own slowness. A node that receives nothing at all probes at the usual pace: no member receives
//! its accusations, and the node must soon find out which members it has lost.
//!
//! A process that has ended needs no such timeouts, since its machine refuses connections. An
//! example: node 3 of five is killed. Its connections close, node 1 dials it again and is refused,
//! and so are nodes 2, 4 and 5, which node 1 asks as relays. Node 3 is dead after some 2 ms,
//! without a suspicion. If a relay gets an answer, node 3 stays alive: only node 1 cannot reach it.
//!
//! Deliberately absent: a second channel for datagrams. All messages share one connection per pair
//! of nodes, which is reliable while it lasts, so memberlist's "stream ping" has no counterpart.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::message::{Ack, Evidence, Message, Nack, Ping, PingReq, State, Update};
use super::{Membership, Output, PeerFault};
use crate::id::{Incarnation, NodeId, Peer};
use crate::time::{Deadline, Time, Timer, Timers, Wake};

/// Direct pings whose sending time is remembered.
const SENT_MAX: usize = 64;
/// Members whose connection broke, waiting to be probed out of turn.
const URGENT_MAX: usize = 16;
/// A node that has received nothing for this many probe periods is alone, or cut off.
const ALONE_AFTER: u32 = 5;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Probe {
    number: u64,
    target: NodeId,
    /// The incarnation that is suspected if the probe fails.
    incarnation: Incarnation,
    relays: Vec<NodeId>,
    /// The relays that got no answer either.
    nacks: Vec<NodeId>,
    /// The target's machine refuses connections.
    is_refused: bool,
}

/// The probes of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Prober {
    outstanding: Option<Probe>,
    /// The last number given to a ping, for ourselves or as a relay.
    last_number: u64,
    first_number: u64,
    period: Timer,
    probe_timeout: Timer,
    /// The last direct pings and when they were sent, for their round trips.
    sent: VecDeque<(u64, NodeId, Time)>,
    urgent: BTreeSet<NodeId>,
    /// The last probe was out of turn, so the next is not: flapping connections must not starve the
    /// probe order.
    was_urgent: bool,
    early_allowed_at: Time,
    /// The boots whose machines refuse connections, each for one probe period or until it refutes.
    refused: BTreeMap<Peer, (Time, Incarnation)>,
}

impl Prober {
    /// No probe yet. Numbers begin at the incarnation of this boot, so that answers to an earlier
    /// boot are no peer fault.
    pub(super) fn new(incarnation: Incarnation) -> Prober {
        Prober {
            last_number: incarnation.0,
            first_number: incarnation.0,
            ..Prober::default()
        }
    }

    /// A number that no other ping of this boot has.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number = self.last_number.saturating_add(1);
        self.last_number
    }

    /// The number for a direct ping that is sent now, and whose round trip is measured.
    fn next_timed_number(&mut self, now: Time, target: NodeId) -> u64 {
        if self.sent.len() >= SENT_MAX {
            self.sent.pop_front();
        }
        let number = self.next_number();
        self.sent.push_back((number, target, now));
        number
    }

    /// How long the answer to a direct ping took; `None` if it is not the first answer, or came too
    /// late to be remembered.
    fn round_trip(&mut self, now: Time, number: u64, from: NodeId) -> Option<Duration> {
        let mut sent = self.sent.iter();
        let at = sent.position(|(sent, target, _)| (*sent, *target) == (number, from))?;
        let (_, _, left) = self.sent.remove(at)?;
        Some(now.since(left))
    }

    /// Whether `node` is the target of the outstanding probe.
    pub(super) fn awaits(&self, node: NodeId) -> bool {
        self.outstanding
            .as_ref()
            .is_some_and(|it| it.target == node)
    }

    /// The machine of a member accepts connections.
    pub(super) fn on_link_up(&mut self, peer: Peer) {
        self.refused.remove(&peer);
        if let Some(probe) = &mut self.outstanding {
            probe.is_refused &= probe.target != peer.node;
        }
    }

    /// True when this boot or an earlier one may have sent a ping of that number.
    fn was_issued(&self, number: u64) -> bool {
        number > self.first_number.min(Incarnation::of_boot(1).0) && number <= self.last_number
    }

    /// Stops probing.
    pub(super) fn stop(&mut self) {
        self.outstanding = None;
        self.period.stop();
        self.probe_timeout.stop();
        self.urgent.clear();
    }

    /// Cancels the outstanding probe without a suspicion and probes again at once.
    pub(super) fn restart(&mut self, now: Time) {
        if let Some(probe) = self.outstanding.take() {
            self.urgent.insert(probe.target);
            self.was_urgent = false;
        }
        self.probe_timeout.stop();
        if self.period.is_set() {
            self.period.set(now);
        }
    }

    /// When probing has to act next.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        let probe_timeout = self.probe_timeout.deadline(Wake::ProbeTimeout);
        Deadline::earliest(self.period.deadline(Wake::Probe), probe_timeout)
    }
}

impl Membership {
    /// A probe. The answer carries updates about the prober, which it may have to refute.
    pub(super) fn on_ping(&mut self, now: Time, from: NodeId, ping: Ping) {
        let about_me = self.merge(now, from, ping.updates);
        let updates = self.piggyback(self.updates_for(from, about_me));
        self.send_ack(from, ping.probe, updates);
        if !self.knows(from) {
            self.sync_with_unknown_peer(now, from);
        }
    }

    /// The answer to a probe of ours, or to one we sent as a relay.
    pub(super) fn on_ack(&mut self, now: Time, from: NodeId, ack: Ack) {
        let (number, is_direct) = (ack.probe, from == ack.alive);
        if let Some(took) = self.prober.round_trip(now, number, from) {
            self.out.push(Output::RoundTrip { node: from, took });
        }
        if is_direct {
            self.suspicions.on_answer(from);
        }
        let about_me = self.merge(now, from, ack.updates);
        self.send_answer(now, from, about_me, false);
        let outstanding = self.prober.outstanding.as_ref();
        let own = outstanding.filter(|probe| probe.number == number);
        let is_expected = match (own, self.relays.target(number)) {
            (Some(own), _) => ack.alive == own.target && (is_direct || own.relays.contains(&from)),
            (None, Some(target)) => is_direct && from == target,
            (None, None) => self.prober.was_issued(number),
        };
        if !is_expected {
            self.fault(from, PeerFault::UnexpectedAck);
        } else if let Some(probe) = own {
            if !is_direct {
                self.stats.indirect_ack_count += 1;
                self.health.worsen(REACHED_BY_RELAYS_ONLY);
            } else if probe.relays.is_empty() {
                self.health.improve();
            }
            self.prober.outstanding = None;
            self.prober.probe_timeout.stop();
            self.stats.ack_count += 1;
            self.learn_incarnation(now, from, ack.alive, ack.incarnation);
            self.compare(now, from, ack.fingerprint);
        } else if is_direct {
            // The answer to an indirect probe, a late one, or that of a suspect probed again.
            self.learn_incarnation(now, from, from, ack.incarnation);
            self.send_relayed_ack(number, ack.incarnation);
            // An answer to a later ping ends the probe too: its own ping may have been lost.
            let is_moot =
                |it: &mut Probe| it.target == from && it.number < number && !it.is_refused;
            if self.prober.outstanding.take_if(is_moot).is_some() {
                self.prober.probe_timeout.stop();
            }
        }
    }

    /// The relay is alive and got no answer from the target: a confirmation. When all relays have
    /// sent one, the probe has failed, and the rest of the period need not pass.
    pub(super) fn on_nack(&mut self, now: Time, from: NodeId, nack: Nack) {
        self.send_answer(now, from, false, false);
        if !self.prober.was_issued(nack.probe) {
            self.fault(from, PeerFault::UnexpectedAck);
            return;
        }
        let current = self.prober.outstanding.as_mut();
        let Some(probe) = current.filter(|probe| probe.number == nack.probe) else {
            return;
        };
        if !probe.relays.contains(&from) || probe.nacks.contains(&from) {
            return;
        }
        probe.nacks.push(from);
        self.stats.nack_count += 1;
        if probe.nacks.len() < probe.relays.len() {
            return;
        }
        let target = probe.target;
        if self.may_be_invented(target) {
            // All relays have answered, so this node is healthy. Otherwise its score would hardly
            // fall while most of its probes go to invented members.
            self.health.improve();
            self.prober.period.set(now);
        }
        self.conclude(now);
    }

    /// The last connection to a node broke: probe it next, at once when no probe is outstanding.
    pub(super) fn probe_soon(&mut self, now: Time, node: NodeId) {
        let is_other_member = node != self.me.node && self.table.is_live(node);
        if !is_other_member || self.prober.urgent.len() >= URGENT_MAX {
            return;
        }
        self.prober.urgent.insert(node);
        if self.prober.outstanding.is_none() && now >= self.prober.early_allowed_at {
            self.prober.early_allowed_at = now + self.config.probe_interval;
            self.prober.was_urgent = false;
            self.prober.period.set(now);
        } else {
            // This ping shows before the member's turn whether its machine refuses connections.
            self.re_probe(node);
        }
    }

    /// A member's address refuses connections. This fails the direct probe of it and all relayed
    /// ones. If there is no probe, `poll_probe` starts one.
    pub(super) fn on_refused(&mut self, now: Time, node: NodeId) {
        let Some(known) = self.table.known_live(node).filter(|_| self.is_running()) else {
            return;
        };
        let is_new = !self.is_refused(now, node);
        // From now on the reports of others count.
        self.lost_links.set(node, now);
        self.relays.end(now, node);
        let prober = &mut self.prober;
        if let Some(probe) = prober.outstanding.as_mut().filter(|it| it.target == node) {
            probe.is_refused = true;
            if prober.probe_timeout.is_set() {
                prober.probe_timeout.set(now);
            }
        } else if is_new && prober.urgent.len() < URGENT_MAX {
            prober.urgent.insert(node);
        }
        prober.refused.retain(|_, (until, _)| now < *until);
        if is_new {
            let until = now + self.config.probe_interval;
            prober
                .refused
                .insert(known.peer(), (until, known.incarnation));
        }
    }

    /// Whether the machine of a member has just refused a connection.
    fn is_refused(&self, now: Time, node: NodeId) -> bool {
        self.table.known(node).is_some_and(|known| {
            let refused = self.prober.refused.get(&known.peer());
            refused.is_some_and(|&(until, of)| now < until && of == known.incarnation)
        })
    }

    /// The direct probe has timed out: sends indirect probes through relays.
    pub(super) fn on_probe_timeout(&mut self, now: Time) {
        if self.prober.probe_timeout.fire(now)
            && let Some(mut failed) = self.prober.outstanding.take()
        {
            // A late tick must not cost the relays their time.
            let rest = self.pace(now, self.indirect_phase());
            self.prober.period.set(now + rest);
            failed.relays = self.draw_relays(failed.target);
            for relay in &failed.relays {
                let request = PingReq {
                    probe: failed.number,
                    target: failed.target,
                    updates: self.piggyback(self.accusation(*relay)),
                };
                self.send(*relay, Message::PingReq(request));
            }
            self.prober.outstanding = Some(failed);
        }
    }

    /// The part of a probe period that is left for the relays.
    fn indirect_phase(&self) -> Duration {
        let config = &self.config;
        config.probe_interval.saturating_sub(config.probe_timeout)
    }

    /// Draws relays that are not suspect. Those that may be invented are the last resort.
    fn draw_relays(&mut self, target: NodeId) -> Vec<NodeId> {
        let count = self.config.indirect_relays;
        // Draw more than needed, so that enough are left after both filters.
        let drawn = count * 2 + self.possibly_invented();
        let live = self.table.live();
        let mut relays = live.sample(drawn, Some(target), &mut self.random);
        relays.retain(|it| !self.suspicions.is_held(*it) && self.lost_links.moment(it).is_none());
        if !relays.iter().all(|it| self.may_be_invented(*it)) {
            relays.retain(|it| !self.may_be_invented(*it));
        }
        relays.truncate(count);
        relays
    }

    /// The end of a probe period: concludes the last probe, starts the next.
    pub(super) fn on_period_timer(&mut self, now: Time) {
        if !self.prober.period.fire(now) {
            return;
        }
        self.prober.probe_timeout.stop();
        // By now the first sync of a joining node is over, or was lost.
        self.joining_through = None;
        self.conclude(now);
        self.probe_next(now);
    }

    /// The outstanding probe has failed. Relays that did not answer at all raise the local health
    /// score; without relays, the failure itself does.
    fn conclude(&mut self, now: Time) {
        let Some(failed) = self.prober.outstanding.take() else {
            return;
        };
        self.stats.failed_ping_count += 1;
        let silent = failed.relays.len().saturating_sub(failed.nacks.len());
        let signs = if failed.relays.is_empty() { 1 } else { silent };
        self.health.worsen(u32::try_from(signs).unwrap_or(u32::MAX));
        let evidence = Evidence {
            accuser: self.me.node,
            confirmations: failed.nacks,
            health: u8::try_from(self.health.score()).unwrap_or(u8::MAX),
        };
        let state = match failed.is_refused && !evidence.confirmations.is_empty() {
            true => State::Dead,
            false => State::Suspect,
        };
        // The incarnation that was probed is accused. That confirms a suspicion of others.
        if let Some(mut update) = self.table.update(failed.target) {
            update.incarnation = failed.incarnation;
            (update.state, update.evidence) = (state, Some(evidence));
            self.learn(now, self.me.node, update);
        }
    }

    /// Arms the period timer exactly while there is a member to probe. The first period is random,
    /// so that nodes which start together do not probe together.
    pub(super) fn poll_probe(&mut self, now: Time) {
        if !self.table.live().is_empty() && !self.prober.period.is_set() {
            let low = self.config.probe_interval / 10;
            let wait = self.random.span(low, self.config.probe_interval);
            self.prober.period.set(now + wait);
        }
        if self.prober.outstanding.is_none() && self.refused_in_urgent(now).is_some() {
            self.probe_next(now);
        }
    }

    /// How long a part of a probe takes: longer in bad health, unless this node is alone.
    fn pace(&self, now: Time, span: Duration) -> Duration {
        match self.is_alone(now) {
            true => span,
            false => self.health.stretch(span),
        }
    }

    /// Whether this node has received nothing for [`ALONE_AFTER`] probe periods.
    pub(super) fn is_alone(&self, now: Time) -> bool {
        self.flap_damping.silence(now) > self.config.probe_interval * ALONE_AFTER
    }

    fn refused_in_urgent(&self, now: Time) -> Option<NodeId> {
        let mut urgent = self.prober.urgent.iter().copied();
        urgent.find(|node| self.is_refused(now, *node))
    }

    fn next_target(&mut self, now: Time) -> Option<NodeId> {
        loop {
            let refused = self.refused_in_urgent(now);
            let first = self.prober.urgent.first().copied();
            let first = first.filter(|_| !self.prober.was_urgent);
            let Some(node) = refused.or(first) else { break };
            self.prober.urgent.remove(&node);
            if self.table.is_live(node) {
                self.prober.was_urgent = true;
                return Some(node);
            }
        }
        self.prober.was_urgent = false;
        self.table.draw(&mut self.random)
    }

    /// Starts the next probe, if there is a member to probe.
    fn probe_next(&mut self, now: Time) {
        let Some(member) = self.next_target(now).and_then(|it| self.table.known(it)) else {
            return;
        };
        let target = member.node;
        let number = self.prober.next_timed_number(now, target);
        let is_refused = self.is_refused(now, target);
        self.prober.outstanding = Some(Probe {
            number,
            target,
            incarnation: member.incarnation,
            relays: Vec::new(),
            nacks: Vec::new(),
            is_refused,
        });
        let (timeout, interval) = (self.config.probe_timeout, self.config.probe_interval);
        // The relays judge a member that may be invented, whatever this node's health.
        let timeout = match self.may_be_invented(target) {
            true => timeout,
            false => self.pace(now, timeout),
        };
        self.prober.probe_timeout.set(now + timeout);
        self.prober.period.set(now + self.pace(now, interval));
        self.stats.ping_count += 1;
        let updates = self.piggyback(self.accusation(target));
        self.send_ping(target, number, updates);
        if is_refused {
            self.prober.probe_timeout.set(now);
            self.on_probe_timeout(now);
        }
    }

    /// Pings a member only to measure the round trip. A missing answer causes no suspicion.
    pub(super) fn on_measure(&mut self, now: Time, target: NodeId) {
        if self.is_running() && self.table.is_live(target) {
            let probe = self.prober.next_timed_number(now, target);
            self.send_ping(target, probe, self.accusation(target));
        }
    }

    pub(super) fn send_ping(&mut self, to: NodeId, probe: u64, updates: Vec<Update>) {
        self.send(to, Message::Ping(Ping { probe, updates }));
    }

    /// Answers a probe of this node.
    pub(super) fn send_ack(&mut self, to: NodeId, probe: u64, updates: Vec<Update>) {
        let ack = Ack {
            probe,
            alive: self.me.node,
            incarnation: self.me.incarnation,
            fingerprint: self.table.merkle_tree().root(),
            updates,
        };
        self.send(to, Message::Ack(ack));
    }

    /// Every message to a suspect that expects an answer tells it of the suspicion (Lifeguard
    /// §IV-C, "buddy system").
    pub(super) fn accusation(&self, to: NodeId) -> Vec<Update> {
        match self.config.lifeguard.buddy {
            true => self.updates_for(to, false),
            false => Vec::new(),
        }
    }

    /// Probes a suspect again, outside of the probe order, so that it can refute in its answer.
    pub(super) fn re_probe(&mut self, to: NodeId) {
        let probe = self.prober.next_number();
        self.send_ping(to, probe, self.accusation(to));
    }

    /// An answer carries the incarnation of its sender. So a probe also finds what dissemination
    /// missed: an incarnation above the suspicion refutes it, a new boot leads to a sync, and an
    /// old incarnation gets the newer one.
    pub(super) fn learn_incarnation(
        &mut self,
        now: Time,
        from: NodeId,
        alive: NodeId,
        received: Incarnation,
    ) {
        let Some(mut update) = self.table.update(alive) else {
            return;
        };
        let is_direct = from == alive;
        if received < update.incarnation {
            // Only the node's own entry may lower its incarnation: ours may hold a forged address.
            if is_direct && update.state == State::Alive {
                self.send_gossip(alive, Vec::from([update]));
            }
        } else if received.boot() == update.incarnation.boot() {
            (update.incarnation, update.state, update.evidence) = (received, State::Alive, None);
            self.learn(now, from, update);
        } else if is_direct {
            // A new boot may have another address, which its own update will carry.
            self.sync_with_unknown_peer(now, alive);
        }
    }
}

/// Indirect probes at a time.
const RELAYS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct IndirectProbe {
    requester: NodeId,
    /// The requester's number for its probe.
    requester_number: u64,
    target: NodeId,
}

/// The indirect probes under way, by the number of our own ping.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Relays {
    probes: BTreeMap<u64, IndirectProbe>,
    timers: Timers<u64>,
}

impl Relays {
    /// The target of the ping with that number.
    pub(super) fn target(&self, number: u64) -> Option<NodeId> {
        self.probes.get(&number).map(|probe| probe.target)
    }

    /// When the first indirect probe times out.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.timers.deadline(Wake::ProbeTimeout)
    }

    /// The target cannot answer, so its indirect probes time out now.
    pub(super) fn end(&mut self, now: Time, target: NodeId) {
        for (number, probe) in &self.probes {
            if probe.target == target {
                self.timers.set(*number, now);
            }
        }
    }

    fn remove(&mut self, number: u64) -> Option<IndirectProbe> {
        self.timers.stop(&number);
        self.probes.remove(&number)
    }

    /// Drops the indirect probe that a requester asked for earlier.
    fn cancel(&mut self, requester: NodeId) {
        if let Some((number, _)) = self.probes.iter().find(|(_, it)| it.requester == requester) {
            self.remove(*number);
        }
    }
}

/// Indirect probes: this node is a relay and probes a target for another member (SWIM §3.1). It
/// answers `Ack`, or `Nack` if the target is silent (Lifeguard §IV-A).
///
/// Invariants: R1 at most one indirect probe per requester and [`RELAYS_MAX`] in all, so no peer
/// can make us ping without bound. R2 every indirect probe ends with exactly one `Ack` or `Nack` to
/// its requester, unless a newer one replaces it.
impl Membership {
    /// A request for an indirect probe.
    pub(super) fn on_ping_req(&mut self, now: Time, from: NodeId, request: PingReq) {
        let target = request.target;
        let about_me = self.merge(now, from, request.updates);
        if target == self.me.node {
            let updates = self.piggyback(self.updates_for(from, about_me));
            self.send_ack(from, request.probe, updates);
            return;
        }
        self.send_answer(now, from, about_me, true);
        self.relays.cancel(from);
        let is_gone = matches!(self.table.state(target), None | Some(State::Left));
        if is_gone || self.is_refused(now, target) || self.relays.probes.len() >= RELAYS_MAX {
            self.send_nack(from, request.probe);
            return;
        }
        let number = self.prober.next_number();
        let probe = IndirectProbe {
            requester: from,
            requester_number: request.probe,
            target,
        };
        self.relays.probes.insert(number, probe);
        // The requester waits for the rest of its period; a fifth of it is left for our answer to
        // travel.
        let until = now + self.indirect_phase() * 4 / 5;
        self.relays.timers.set(number, until);
        let updates = self.piggyback(self.accusation(target));
        self.send_ping(target, number, updates);
    }

    /// Forwards the answer of a target to the requester, if the ping was an indirect probe.
    fn send_relayed_ack(&mut self, number: u64, incarnation: Incarnation) {
        let Some(probe) = self.relays.remove(number) else {
            return;
        };
        let ack = Ack {
            probe: probe.requester_number,
            alive: probe.target,
            incarnation,
            fingerprint: self.table.merkle_tree().root(),
            updates: self.piggyback(Vec::new()),
        };
        self.send(probe.requester, Message::Ack(ack));
    }

    /// The target did not answer us in time either.
    pub(super) fn on_relay_timer(&mut self, now: Time) {
        while let Some(number) = self.relays.timers.fire(now) {
            if let Some(probe) = self.relays.remove(number) {
                self.send_nack(probe.requester, probe.requester_number);
            }
        }
    }

    fn send_nack(&mut self, to: NodeId, probe: u64) {
        if self.config.lifeguard.nacks {
            self.send(to, Message::Nack(Nack { probe }));
        }
    }
}

/// How much the score of the confirmers rises when a suspect refutes.
pub(super) const WRONGLY_ACCUSED: u32 = 2;
/// How much the score rises when a target answers only the relays.
const REACHED_BY_RELAYS_ONLY: u32 = 2;

/// The local health score (Lifeguard §IV-A, "local health multiplier"): a node that is slow or
/// receives nothing suspects all others, so it extends its timeouts when it sees signs of its own
/// problems.
///
/// The score rises when relays send not even a negative answer, when this node has to refute, when
/// a member it suspected refutes, and when a member answers a relay but not this node: then packets
/// are lost near here. It falls with every direct answer. Probes and suspicions take score + 1
/// times as long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct LocalHealth {
    score: u32,
    score_max: u32,
}

impl LocalHealth {
    /// A healthy score. With `score_max` 0 it stays healthy.
    pub(super) fn new(score_max: u32) -> LocalHealth {
        LocalHealth {
            score: 0,
            score_max,
        }
    }

    /// From 0, which is healthy.
    pub(super) fn score(self) -> u32 {
        self.score
    }

    /// This score, or another's if that is higher.
    pub(super) fn or_worse(self, score: u32) -> LocalHealth {
        LocalHealth {
            score: self.score.max(score).min(self.score_max),
            ..self
        }
    }

    /// Raises the score.
    pub(super) fn worsen(&mut self, by: u32) {
        self.score = self.score.saturating_add(by).min(self.score_max);
    }

    /// Lowers the score.
    fn improve(&mut self) {
        self.score = self.score.saturating_sub(1);
    }

    /// The timeout `span`, extended by the score.
    pub(super) fn stretch(self, span: Duration) -> Duration {
        span.saturating_mul(self.score.saturating_add(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_score_is_bounded_and_extends_timeouts() {
        let mut health = LocalHealth::new(7);
        let second = Duration::from_secs(1);
        health.improve();
        assert_eq!((health.score(), health.stretch(second)), (0, second));
        health.worsen(3);
        assert_eq!(health.stretch(second), second * 4);
        health.worsen(u32::MAX);
        assert_eq!((health.score(), health.stretch(second)), (7, second * 8));
        health.improve();
        assert_eq!(health.score(), 6);
        let mut off = LocalHealth::new(0);
        off.worsen(9);
        assert_eq!(off.stretch(second), second);
    }
}
