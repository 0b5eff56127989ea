//! Connects gossip, health and the host. Under reserved keys, gossip carries what a node tells
//! health (unreachable members, links), balance (its offer) and placement (a stalled disk). The
//! host writes and reads all other keys.

use alloc::vec::Vec;
use core::time::Duration;

use super::dispatch::{Work, send};
use super::links;
use super::{Action, Node, Refusal};
use crate::balance::{self, OFFER_KEY, Offer};
use crate::gossip::{self, Gossip, RESERVED_PREFIX, StateEntry, StateEvent};
use crate::health::{self, LINKS_KEY, UNREACHABLE_KEY};
use crate::id::{NodeId, Peer};
use crate::membership;
use crate::notice::Notice;
use crate::payload::Payload;
use crate::placement::{self, STALLED_KEY};
use crate::wire::Message;

/// Passes the value of a reserved key to the subsystem that reads it.
fn to_reader(owner: Peer, key: &str, value: Option<Payload>) -> Option<Work> {
    Some(match (key, value) {
        (UNREACHABLE_KEY, list) => Work::Health(health::Input::Published { owner, list }),
        (LINKS_KEY, links) => Work::Health(health::Input::LinksPublished { owner, links }),
        (OFFER_KEY, _) => Work::Balance(balance::Input::Node(owner.node)),
        (STALLED_KEY, _) => Work::Placement(placement::Input::Changed),
        // A later version may reserve more keys.
        _ => return None,
    })
}

impl Node {
    /// Handles an output of gossip. The host does not see reserved keys.
    pub(super) fn on_gossip(&mut self, output: gossip::Output, next: &mut Vec<Work>) {
        match output {
            gossip::Output::Send { to, message } => next.push(send(to, Message::Gossip(message))),
            gossip::Output::Event(StateEvent::Changed {
                owner, key, value, ..
            }) if key.starts_with(RESERVED_PREFIX) => next.extend(to_reader(owner, &key, value)),
            gossip::Output::Event(event) => {
                if let StateEvent::Forgotten { owner } = event {
                    next.push(Work::Balance(balance::Input::Node(owner.node)));
                    next.extend(to_reader(owner, UNREACHABLE_KEY, None));
                }
                self.notify(Notice::State(event));
            }
            gossip::Output::PeerFault { from, fault } => {
                self.report(Notice::GossipFault { from, fault }, Duration::ZERO);
            }
        }
    }

    /// Handles an output of health.
    pub(super) fn on_health(&mut self, output: health::Output, next: &mut Vec<Work>) {
        use health::Output;
        match output {
            Output::Publish(list) => self.publish(UNREACHABLE_KEY, list, next),
            Output::PublishLinks(links) => self.publish(LINKS_KEY, links, next),
            // A node that has left learns of no deaths, so it would dial the dead for ever.
            Output::Dial(_) | Output::DialThrough { .. } if self.membership.has_left() => {}
            Output::Dial(address) => next.push(Work::Links(links::Input::Dial { address })),
            Output::DialThrough { relay, node } => {
                // The other end may have connected meanwhile.
                if (relay.is_detour || self.links.active(node).is_none())
                    && let Some(relay_address) = self.membership.live_address(relay.node)
                    && let Some(address) = self.membership.live_address(node)
                {
                    self.out.push(Action::DialThrough {
                        relay,
                        relay_address,
                        node,
                        address,
                    });
                }
            }
            Output::CloseRelayed(node) => {
                next.push(Work::Links(links::Input::CloseRelayed { node }))
            }
            Output::Probe(node) => next.push(Work::Membership(membership::Input::Measure { node })),
            Output::Status(status) => self.notify(Notice::Partition(status)),
            Output::Link(link) => self.notify(Notice::Link(link)),
            Output::Route { node, relay } => {
                self.notify(Notice::Route { node, relay });
            }
        }
    }

    /// Writes a reserved key.
    pub(super) fn publish(&mut self, key: &str, value: Option<Payload>, next: &mut Vec<Work>) {
        let mut out = Vec::new();
        self.gossip.write(self.now, key.into(), value, &mut out);
        for output in out {
            self.on_gossip(output, next);
        }
    }

    /// Publishes whether the disk stalls, so that a leader places roles and sessions elsewhere.
    pub(super) fn set_disk_stalled(&mut self, stalls: bool) {
        self.is_disk_stalled = stalls;
        // The write starts a timer of gossip.
        self.other_deadline = None;
        let value = stalls.then(Payload::default);
        let now = self.now;
        self.write_state(|gossip, out| gossip.write(now, STALLED_KEY.into(), value, out));
    }

    /// Changes this node's gossip state, and dispatches what that leads to.
    pub(super) fn write_state<T>(
        &mut self,
        write: impl FnOnce(&mut Gossip, &mut Vec<gossip::Output>) -> T,
    ) -> T {
        let (mut out, mut next) = (Vec::new(), Vec::new());
        let written = write(&mut self.gossip, &mut out);
        for output in out {
            self.on_gossip(output, &mut next);
        }
        for work in next {
            self.dispatch(work);
        }
        written
    }

    /// Changes what this node offers to those that distribute requests, and spreads it.
    pub(super) fn change_offer(&mut self, change: balance::Change) -> Result<u64, Refusal> {
        let published = self.gossip.value(self.me, OFFER_KEY);
        let mut offer = published.map_or_else(Offer::default, |bytes| Offer::decode(bytes));
        offer.apply(change);
        let offer = offer.encode().map_err(Refusal::State)?;
        let (now, key) = (self.now, OFFER_KEY.into());
        Ok(self.write_state(|gossip, out| gossip.write(now, key, Some(offer), out)))
    }

    /// What the hosts wrote, of one node or of all.
    pub(super) fn read_state(&self, of: Option<NodeId>, prefix: &str) -> Vec<StateEntry> {
        let entries = self.gossip.entries(of, prefix);
        let of_hosts = entries.filter(|entry| !entry.key.starts_with(RESERVED_PREFIX));
        of_hosts.collect()
    }
}
