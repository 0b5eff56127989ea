//! Indirect probes: this node is a relay and probes a target for another member (SWIM §3.1). It
//! answers `Ack`, or `Nack` if the target is silent (Lifeguard §IV-A).
//!
//! Invariants: I1 at most one indirect probe per requester and [`RELAYS_MAX`] in all, so no peer
//! can make us ping without bound. I2 every indirect probe ends with exactly one `Ack` or `Nack` to
//! its requester, unless a newer one replaces it.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Membership;
use super::message::{Ack, Message, Nack, PingReq, State};
use crate::id::{Incarnation, NodeId};
use crate::time::{Deadline, Time, Timers, Wake};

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

    /// The target cannot answer: the requests for it are due.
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
    pub(super) fn send_relayed_ack(&mut self, number: u64, incarnation: Incarnation) {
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
