//! Two processes, one node id: the one that answers at the node's known address keeps it.
//!
//! A copy of a certificate can state any boot and any address. So a connection with another process
//! than the one in use, or from elsewhere than the member list says, is *held*: its messages
//! wait, and the address in the member list is dialled.
//!
//! An example: n3 runs at A and is connected with n1. A second process with the certificate of n3
//! connects to n1. n1 dials A and reaches the first process, so it rejects the second. Had n3
//! restarted, the dial would have reached the new process or nobody, and n1 would have admitted it.
//!
//! * I1: each held connection waits for one dial, which ends in `LinkUp` or `DialFailed`. If that
//!   dial has ended in a connection that is held too, its result counts at once.
//! * I2: at most [`DUPLICATE_IDS_MAX`] connections are held, one per id, each with at most
//!   [`OUTBOX_MAX`] messages.
//! * I3: a held connection reaches no subsystem and no host.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::SocketAddr;

use super::dispatch::Work;
use super::{Action, Arrival, Event, Node, OUTBOX_MAX, links};
use crate::id::{LinkId, NodeId};
use crate::membership::{self, JoinRejected, Reason};
use crate::raft;
use crate::wire::Message;

/// Connections held at a time; further ones are closed, and their nodes try again.
const DUPLICATE_IDS_MAX: usize = 64;

/// A connection that waits.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct DuplicateId {
    arrival: Arrival,
    /// Where the node listens, as the member list says.
    held_by: SocketAddr,
    messages: Vec<Message>,
}

/// All held connections, by node id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct DuplicateIds {
    waiting: BTreeMap<NodeId, DuplicateId>,
}

impl DuplicateIds {
    /// The possible duplicate on that connection.
    fn over(&mut self, link: LinkId) -> Option<&mut DuplicateId> {
        let mut duplicate_ids = self.waiting.values_mut();
        duplicate_ids.find(|duplicate| duplicate.arrival.link == link)
    }

    /// Whether the messages of a connection wait.
    pub(super) fn is_held(&self, link: LinkId) -> bool {
        let mut duplicate_ids = self.waiting.values();
        duplicate_ids.any(|duplicate| duplicate.arrival.link == link)
    }

    /// The held connection in which a direct dial of `address` has ended.
    fn dialed_at(&self, address: SocketAddr) -> Option<Arrival> {
        let mut arrivals = self.waiting.values().map(|duplicate| duplicate.arrival);
        arrivals.find(|it| it.dialed && it.relay.is_none() && it.address == address)
    }

    /// Of two connections to hold for one id, the one not to keep: both ends keep a direct one,
    /// and then the one that the lower id dialled, as everywhere ([`links`]).
    fn settle(&mut self, me: NodeId, new: Arrival) -> Option<Arrival> {
        let duplicate = self.waiting.get_mut(&new.peer.node)?;
        let rank = |it: Arrival| (it.relay.is_some(), it.dialer(me));
        let old = duplicate.arrival;
        if new.process == old.process && rank(new) < rank(old) {
            duplicate.arrival = new;
            return Some(old);
        }
        Some(new)
    }
}

impl Node {
    /// A connection came up: it is taken into use, or held.
    pub(super) fn on_arrival(&mut self, arrival: Arrival) {
        let node = arrival.peer.node;
        if let Some(at) = self.removed_at(node) {
            self.reject_arrival(arrival, Reason::Removed { at });
        } else if let Some(held_by) = self.contested(arrival) {
            self.wait_for_dial(arrival, held_by);
        } else {
            self.accept(arrival);
        }
        if arrival.dialed {
            self.on_dial_ended(arrival.address, Some(arrival));
        }
    }

    /// The address of the live member with this id, if the connection may come from another
    /// process. The node dials that address to find out.
    fn contested(&self, arrival: Arrival) -> Option<SocketAddr> {
        let Arrival { peer, dialed, .. } = arrival;
        let member = self.membership.member(peer.node)?;
        let is_there = member.address == arrival.address;
        let contests = match self.links.process(peer.node) {
            Some(process) => process != arrival.process && !(dialed && is_there),
            // An address we dialled may be another name of the one in the list.
            None => !(is_there || dialed && member.peer() == peer),
        };
        let can_ask = member.state.is_live() && member.address != self.config.address;
        (contests && can_ask).then_some(member.address)
    }

    fn wait_for_dial(&mut self, arrival: Arrival, held_by: SocketAddr) {
        if let Some(other) = self.duplicate_ids.settle(self.me.node, arrival) {
            return self.hang_up(other);
        }
        if self.duplicate_ids.waiting.len() >= DUPLICATE_IDS_MAX {
            return self.hang_up(arrival);
        }
        let duplicate = DuplicateId {
            arrival,
            held_by,
            messages: Vec::new(),
        };
        self.duplicate_ids
            .waiting
            .insert(arrival.peer.node, duplicate);
        // Two nodes may have swapped addresses. `links` counts a dial as under way while its
        // connection is held, and would not dial again.
        if let Some(found) = self.duplicate_ids.dialed_at(held_by) {
            return self.on_dial_ended(held_by, Some(found));
        }
        let dial = links::Input::Dial { address: held_by };
        self.dispatch(Work::Links(dial));
    }

    /// True when the message came over a held connection, and waits with it.
    pub(super) fn buffer_if_held(&mut self, link: LinkId, message: &Message) -> bool {
        let Some(duplicate) = self.duplicate_ids.over(link) else {
            return false;
        };
        if duplicate.messages.len() < OUTBOX_MAX {
            duplicate.messages.push(message.clone());
        }
        true
    }

    /// A dial has reached a process, or nobody: that decides the connections held for it.
    pub(super) fn on_dial_ended(&mut self, address: SocketAddr, found: Option<Arrival>) {
        let waiting = self.duplicate_ids.waiting.iter();
        let decided = waiting.filter(|(_, held)| held.held_by == address);
        let decided: Vec<NodeId> = decided.map(|(node, _)| *node).collect();
        for node in decided {
            let Some(held) = self.duplicate_ids.waiting.remove(&node) else {
                continue;
            };
            let arrival = held.arrival;
            let is_other = |it: Arrival| it.peer.node == node && it.process != arrival.process;
            if let Some(at) = self.removed_at(node) {
                self.reject_arrival(arrival, Reason::Removed { at });
            } else if found.is_some_and(is_other) {
                let reason = Reason::NameTaken { by: address };
                self.reject_arrival(arrival, reason);
            } else {
                let link = self.accept_held(arrival);
                for message in held.messages {
                    self.on_event(Event::Received { link, message });
                }
            }
        }
    }

    /// A held connection has ended.
    pub(super) fn on_held_connection_closed(&mut self, link: LinkId) {
        let arrival = self.duplicate_ids.over(link).map(|it| it.arrival);
        if let Some(arrival) = arrival {
            self.duplicate_ids.waiting.remove(&arrival.peer.node);
            self.on_dial_unused(arrival);
        }
    }

    /// Accepts a held connection, unless it is obsolete. Returns the link for its held messages.
    fn accept_held(&mut self, arrival: Arrival) -> LinkId {
        let node = arrival.peer.node;
        // For `links`, a call through a relay means that the caller has lost the direct connection.
        // But this call is older than that connection.
        if arrival.relay.is_some_and(|it| !it.is_detour)
            && self.links.direct().contains(&node)
            && self.links.process(node) == Some(arrival.process)
            && let Some(link) = self.links.active(node)
        {
            self.hang_up(arrival);
            return link;
        }
        self.accept(arrival);
        arrival.link
    }

    fn accept(&mut self, arrival: Arrival) {
        let Arrival { peer, address, .. } = arrival;
        // Connections with another process of the node are over.
        while let Some(old) = self.links.active(peer.node)
            && self.links.process(peer.node) != Some(arrival.process)
        {
            self.close_link(old);
        }
        if arrival.dialed {
            self.on_answered_dial(address, peer.node);
            if self.seeds.contains(&address) {
                let introduced = raft::Input::Introduced { by: peer.node };
                self.dispatch(Work::Raft(introduced));
            }
        }
        self.dispatch(Work::Links(links::Input::Up(arrival)));
        self.admit(peer.node);
    }

    /// Sends the reason, and closes the connection.
    fn reject_arrival(&mut self, arrival: Arrival, reason: Reason) {
        let rejected = membership::Message::JoinRejected(JoinRejected { reason });
        let message = Message::Membership(rejected);
        self.out
            .push(Action::send(arrival.link, arrival.peer.node, message));
        self.hang_up(arrival);
    }

    fn hang_up(&mut self, arrival: Arrival) {
        self.out.push(Action::Hangup { link: arrival.link });
        self.on_dial_unused(arrival);
    }

    /// For the dialling side, the dial has failed.
    fn on_dial_unused(&mut self, arrival: Arrival) {
        if arrival.dialed && arrival.relay.is_none() {
            let address = arrival.address;
            let failed = links::Input::DialFailed {
                address,
                is_refused: false,
            };
            self.dispatch(Work::Links(failed));
        }
    }
}
