//! The connections of the node: closes duplicates, dials on demand, keeps a short outbox while a
//! dial is under way.
//!
//! * I1: at most one connection per node is in use, and all are with the process that
//!   [`duplicate_ids`](super::duplicate_ids) has chosen. If each end has dialled one, both ends
//!   keep the one the lower id dialled. If the same end has dialled two, the dialler keeps the
//!   older; the other end uses the newer and keeps the older as a spare, because it cannot know
//!   which of them the dialler has lost. A direct connection replaces one that a third node
//!   forwards. The end that was called through a relay keeps its old connection as a spare: the
//!   caller has lost it, or would not ask a relay. A *detour*, which the messages of the hosts take
//!   because it is faster, is a spare as well: only when the direct connection breaks do the nodes
//!   use it. An end whose direct connection is half-open learns that by the first message that
//!   comes over the detour.
//! * I2: at most one dial per address is under way.
//! * I3: an outbox holds at most [`OUTBOX_MAX`] messages per node. A message that is older than
//!   both [`OUTBOX_AGE`] and the probe timeout is never sent.
//! * I4: a handshake alone does not take the messages away from an established direct connection. A
//!   member that is dialled can pipe the bytes to a third node, and drop them after the handshake.
//!   So a dial of another address does not replace it, and the end that accepts a connection sends
//!   over both until the dialler has used the new one. A forwarded proposal and its answer take
//!   only the old one.
//!
//! A rejection clears the address of the node, or each message to it would dial it again. Only an
//! explicit `Dial` reaches it then, or a relay after [`REJECTION_PAUSE`].
//!
//! Deliberately absent: timers. A dial is repeated when there is something to send and the backoff
//! has passed; subsystems that need an answer (probes, heartbeats, rejoin) keep sending.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::net::SocketAddr;
use core::time::Duration;

use super::Action;
use crate::control::Message::{Answer, Forward};
use crate::health::Relay;
use crate::id::{LinkId, NodeId, Peer};
use crate::id_map::{IdMap, IdSet};
use crate::notice::Notice;
use crate::seed::Random;
use crate::time::Time;
use crate::voters::Voters;
use crate::wire::Message;

/// Messages waiting for one node's connection; the oldest are dropped first.
pub const OUTBOX_MAX: usize = 32;
/// Older messages are stale: their sender has sent newer ones, or given up.
const OUTBOX_AGE: Duration = Duration::from_secs(1);
/// With up to this many other nodes, each member is dialled when it appears. With more, only the
/// voters are, and the rest when first needed.
pub(super) const MESH_MAX: usize = 64;
/// A younger connection may still be replaced by a dial that has crossed it (I1, I4).
const ESTABLISHED_AFTER: Duration = Duration::from_secs(1);
/// After a rejection, no relay is asked for that node for this long.
const REJECTION_PAUSE: Duration = Duration::from_secs(4);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A connection that has come up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arrival {
    /// The driver's name for the connection, used in all later events and actions.
    pub link: LinkId,
    /// The other end, as its certificate and hello say.
    pub peer: Peer,
    /// The number of its process, as its hello says.
    pub process: u64,
    /// Where the other end listens: the address dialled, or the one in its hello.
    pub address: SocketAddr,
    /// True when this node dialled.
    pub dialed: bool,
    /// The node that forwards its bytes; `None` for a direct connection.
    pub relay: Option<Relay>,
}

impl Arrival {
    /// The end that dialled.
    pub(super) fn dialer(&self, me: NodeId) -> NodeId {
        if self.dialed { me } else { self.peer.node }
    }

    /// Whether this connection is the result of an [`Action::Dial`].
    pub(super) fn is_direct_dial(&self) -> bool {
        self.dialed && self.relay.is_none()
    }

    fn is_detour(&self) -> bool {
        self.relay.is_some_and(|relay| relay.is_detour)
    }
}

/// The inputs of the connection table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Input {
    /// A connection is authenticated.
    Up(Arrival),
    /// A connection is gone.
    Down { link: LinkId },
    /// A message has arrived from a node that has a previous connection.
    Used { node: NodeId, link: LinkId },
    /// A dial got no answer, or was refused.
    DialFailed {
        address: SocketAddr,
        is_refused: bool,
    },
    /// A node listens here.
    Known { node: NodeId, address: SocketAddr },
    /// A node is no longer a member.
    Gone { node: NodeId },
    /// The voters have changed.
    VotersChanged,
    /// A node rejects this one.
    Rejected { by: NodeId },
    /// Dial this address, whichever node is there.
    Dial { address: SocketAddr },
    /// Close the relayed connections with a node.
    CloseRelayed { node: NodeId },
    /// A message for a node.
    Send { to: NodeId, message: Message },
}

/// The outputs of the connection table.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Output {
    /// A connection is now in use. This may repeat without a `Down`.
    Up(Arrival),
    /// The connection in use is gone. If a detour takes over, `Up` follows.
    Down { peer: Peer, was_direct: bool },
    /// The direct connection to a node is gone, and one through a relay is in use already.
    Relayed { node: NodeId, relay: NodeId },
    /// A dial of a node without a connection was refused, so its process has probably ended.
    Refused { node: NodeId },
    /// The messages of the hosts start or stop taking a detour to a node.
    Detour { node: NodeId, relay: Option<NodeId> },
    /// A node answers at another address, too; the connection with it stays as it is.
    Alias { node: NodeId, address: SocketAddr },
    /// Dial, hang up, send or notify: the node passes it on as it is.
    Act(Action),
}

/// The route to one node. In a large cluster most routes were never used.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Route {
    address: Option<SocketAddr>,
    connections: Option<Box<Connections>>,
}

/// The connections to one node, and when to dial it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Connections {
    active: Option<Arrival>,
    spare: Option<Arrival>,
    /// The established connection that `active` has replaced, until a message arrives over
    /// `active`. It gets a copy of each message (I4).
    previous: Option<Arrival>,
    /// From this time on, the connection counts as established (I4).
    established_at: Time,
    /// The node is no longer a member: the route goes with its last connection.
    is_gone: bool,
    backoff: Duration,
    dial_after: Time,
    /// A dial that succeeds before this time follows another that succeeded a moment ago.
    repeated_until: Time,
    /// Dials that were refused while a relay connected the node, since its last direct connection.
    /// One can follow its crash. Two show a firewall, so its refusals prove nothing.
    refused_while_relayed: u8,
    /// When the pause after its last rejection of this node ends.
    rejected_until: Time,
}

impl Route {
    fn active(&self) -> Option<Arrival> {
        self.connections.as_ref()?.active
    }

    fn connections(&mut self) -> &mut Connections {
        self.connections.get_or_insert_default()
    }
}

/// The table of connections.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Links {
    me: NodeId,
    my_address: SocketAddr,
    routes: IdMap<NodeId, Route>,
    nodes: IdMap<LinkId, NodeId>,
    /// The nodes with a connection that no relay forwards, in use or spare: an index of `routes`.
    direct: IdSet<NodeId>,
    /// The messages that wait for a connection, and since when.
    outboxes: IdMap<NodeId, VecDeque<(Time, Message)>>,
    /// The spare connections that are detours.
    detours: BTreeSet<LinkId>,
    /// Dials under way, and whether all members at the address were known before: a refusal says
    /// nothing of a process that started since.
    dialing: BTreeMap<SocketAddr, bool>,
    outbox_age: Duration,
    random: Random,
}

impl Links {
    /// No connections yet. A probe may wait for its connection until its `probe_timeout`.
    pub(super) fn new(
        me: NodeId,
        my_address: SocketAddr,
        probe_timeout: Duration,
        random: Random,
    ) -> Links {
        Links {
            me,
            my_address,
            routes: IdMap::default(),
            nodes: IdMap::default(),
            direct: IdSet::default(),
            outboxes: IdMap::default(),
            detours: BTreeSet::new(),
            dialing: BTreeMap::new(),
            outbox_age: OUTBOX_AGE.max(probe_timeout),
            random,
        }
    }

    /// Handles one input and appends the outputs. The node stays connected with the `voters`, and
    /// remembers their addresses even when they are not members.
    pub(super) fn step(&mut self, now: Time, input: Input, voters: &Voters, out: &mut Vec<Output>) {
        match input {
            Input::Up(arrival) => self.on_up(now, arrival, out),
            Input::VotersChanged => self.on_voters_changed(now, voters, out),
            Input::Down { link } => self.on_down(link, voters, out),
            Input::Used { node, link } => self.on_used(node, link, out),
            Input::DialFailed {
                address,
                is_refused,
            } => self.on_dial_failed(now, address, is_refused, out),
            Input::Known { node, address } => {
                let was_mesh = self.routes.len() <= MESH_MAX;
                let route = self.route(node);
                route.address = Some(address);
                if let Some(connections) = &mut route.connections {
                    connections.is_gone = false;
                }
                if let Some(knew_all) = self.dialing.get_mut(&address) {
                    *knew_all = false;
                }
                self.dial_if_in_mesh(now, node, voters, out);
                if was_mesh && self.routes.len() > MESH_MAX {
                    // In a mesh, a voter with a lower id would have dialled this node.
                    for voter in voters.iter() {
                        self.dial_if_in_mesh(now, voter, voters, out);
                    }
                }
            }
            Input::Gone { node } => self.on_gone(node, voters),
            Input::Rejected { by } => {
                let route = self.route(by);
                route.address = None;
                route.connections().rejected_until = now + REJECTION_PAUSE;
            }
            Input::CloseRelayed { node } => {
                let relayed = self.arrivals(node).filter(|it| it.relay.is_some());
                out.extend(relayed.map(|it| hang_up(it.link)));
            }
            Input::Dial { address } => self.dial_address(address, None, out),
            Input::Send { to, message } => self.on_send(now, to, message, out),
        }
    }

    /// The node at the other end of a connection.
    pub(super) fn node(&self, link: LinkId) -> Option<NodeId> {
        self.nodes.get(&link).copied()
    }

    /// The nodes with a connection that no relay forwards.
    pub(super) fn direct(&self) -> &IdSet<NodeId> {
        &self.direct
    }

    /// Whether a connection is there for the messages of the hosts alone.
    pub(super) fn is_detour(&self, link: LinkId) -> bool {
        self.detours.contains(&link)
    }

    /// The connection in use to a node.
    pub(super) fn active(&self, node: NodeId) -> Option<LinkId> {
        Some(self.connections(node)?.active?.link)
    }

    /// Whether a node has just rejected this one, and would do so through a relay as well.
    pub(super) fn has_just_rejected(&self, now: Time, node: NodeId) -> bool {
        self.connections(node)
            .is_some_and(|it| now < it.rejected_until)
    }

    /// The member that forwards the connection in use to a node.
    pub(super) fn relay(&self, node: NodeId) -> Option<NodeId> {
        Some(self.connections(node)?.active?.relay?.node)
    }

    /// Whether the messages for a node also go over its previous connection (I4).
    #[inline]
    pub(super) fn has_previous(&self, node: NodeId) -> bool {
        self.connections(node)
            .is_some_and(|it| it.previous.is_some())
    }

    /// The process at the other end of the connection in use to a node.
    pub(super) fn process(&self, node: NodeId) -> Option<u64> {
        Some(self.connections(node)?.active?.process)
    }

    /// All connections to a node.
    pub(super) fn all_of(&self, node: NodeId) -> impl Iterator<Item = LinkId> {
        self.arrivals(node).map(|it| it.link)
    }

    /// The connections in use, by node.
    pub(super) fn all_active(&self) -> impl Iterator<Item = (NodeId, LinkId)> {
        let routes = self.routes.iter();
        routes.filter_map(|(node, route)| Some((node, route.active()?.link)))
    }

    /// Each node with messages that wait for a connection, and the number of those messages.
    pub(super) fn outboxes(&self) -> impl Iterator<Item = (NodeId, usize)> {
        let waiting = self.outboxes.iter().map(|(node, it)| (node, it.len()));
        waiting.filter(|(_, messages)| *messages > 0)
    }

    fn connections(&self, node: NodeId) -> Option<&Connections> {
        self.routes.get(&node)?.connections.as_deref()
    }

    /// All connections to a node, the one in use last.
    fn arrivals(&self, node: NodeId) -> impl Iterator<Item = Arrival> {
        let all = self
            .connections(node)
            .map(|it| [it.previous, it.spare, it.active]);
        all.into_iter().flatten().flatten()
    }

    fn route(&mut self, node: NodeId) -> &mut Route {
        self.routes.get_or_insert_with(node, Route::default)
    }

    fn on_up(&mut self, now: Time, new: Arrival, out: &mut Vec<Output>) {
        let (link, peer, address) = (new.link, new.peer, new.address);
        let (dialed, relay) = (new.dialed, new.relay);
        if new.is_direct_dial() {
            self.dialing.remove(&address);
        }
        self.nodes.insert(link, peer.node);
        let (me, had_direct) = (self.me, self.direct.contains(&peer.node));
        let route = self.route(peer.node).connections();
        let old = route.active;
        let is_established = old.is_some() && now >= route.established_at;
        // A dial of another address, or a detour, is compared with the previous connection (I4).
        let is_rival = |it: &Arrival| dialed && it.address != address || new.is_detour();
        let rival = route.previous.filter(is_rival).or(old);
        let settled = rival.map_or(Settled::KeepNew, |it| settle(me, new, it, is_established));
        match settled {
            Settled::KeepOld => {
                out.push(hang_up(link));
                let has_other_name = self.route(peer.node).address != Some(address);
                if new.is_direct_dial() && has_other_name {
                    let node = peer.node;
                    out.push(Output::Alias { node, address });
                }
                return;
            }
            Settled::Detour => return self.on_detour(new, out),
            Settled::KeepNew | Settled::KeepBoth => {}
        }
        // The hosts' messages take the new connection.
        self.end_detour(peer.node, out);
        let route = self.route(peer.node).connections();
        // A direct connection is the better spare.
        let is_worse = |old: &Arrival| {
            old.relay.is_some() && route.spare.is_some_and(|spare| spare.relay.is_none())
        };
        let spare = old.filter(|old| settled == Settled::KeepBoth && !is_worse(old));
        let replaced = match spare {
            Some(old) if is_established && route.previous.is_none() => route.previous.replace(old),
            Some(spare) => route.spare.replace(spare),
            None => old,
        };
        out.extend(replaced.map(|it| hang_up(it.link)));
        if settled == Settled::KeepNew && !had_direct {
            route.established_at = now + ESTABLISHED_AFTER;
        }
        route.active = Some(new);
        route.backoff = Duration::ZERO;
        route.dial_after = now;
        if dialed && old.is_none() {
            // An end that keeps a half-open connection closes each new one until that times out.
            if now < route.repeated_until {
                route.dial_after = now + BACKOFF_MIN;
            }
            route.repeated_until = now + BACKOFF_MAX;
        }
        if relay.is_none() {
            route.refused_while_relayed = 0;
            self.direct.insert(peer.node, ());
        }
        let was_relayed = old.is_some_and(|old| old.relay.is_some());
        // When two dials cross, each end may have seen the incoming connection first. One of them
        // must still act as the caller, on the connection that stays. Messages on the closed one
        // may be lost, so both ends report `Up` and repeat their first messages.
        let has_crossed = relay.is_none() && old.is_some_and(|old| old.dialed != dialed);
        if old.is_none() || dialed || has_crossed || was_relayed {
            out.push(Output::Up(new));
        }
        let outbox = self.outboxes.remove(&peer.node).unwrap_or_default();
        self.route(peer.node).address = Some(address);
        for (since, message) in outbox {
            if now.since(since) < self.outbox_age {
                out.push(Output::Act(Action::send(link, peer.node, message)));
            }
        }
    }

    /// The dialler has given up the previous connection if it uses the new one (I4).
    fn on_used(&mut self, node: NodeId, link: LinkId, out: &mut Vec<Output>) {
        let connections = self.route(node).connections();
        if connections.active.is_some_and(|it| it.link == link) {
            match (connections.previous.take(), connections.spare) {
                (previous, None) => connections.spare = previous,
                (previous, Some(_)) => out.extend(previous.map(|it| hang_up(it.link))),
            }
        }
    }

    /// A connection beside the direct one, for the messages of the hosts.
    fn on_detour(&mut self, new: Arrival, out: &mut Vec<Output>) {
        let (node, link) = (new.peer.node, new.link);
        self.end_detour(node, out);
        let spare = &mut self.route(node).connections().spare;
        if spare.is_some() {
            // It is not settled yet which direct connection stays.
            out.push(hang_up(link));
            return;
        }
        *spare = Some(new);
        self.detours.insert(link);
        let relay = new.relay.map(|relay| relay.node);
        out.push(Output::Detour { node, relay });
    }

    fn end_detour(&mut self, node: NodeId, out: &mut Vec<Output>) {
        let spare = &mut self.route(node).connections().spare;
        if let Some(detour) = spare.take_if(|spare| spare.is_detour()) {
            self.detours.remove(&detour.link);
            out.push(hang_up(detour.link));
            out.push(Output::Detour { node, relay: None });
        }
    }

    fn on_down(&mut self, link: LinkId, voters: &Voters, out: &mut Vec<Output>) {
        let Some(node) = self.nodes.remove(&link) else {
            return;
        };
        let has_direct = (self.arrivals(node)).any(|it| it.link != link && it.relay.is_none());
        let was_direct = !has_direct && self.direct.remove(&node).is_some();
        let was_detour = self.detours.remove(&link);
        let route = self.routes.get_mut(&node);
        let Some(connections) = route.and_then(|it| it.connections.as_deref_mut()) else {
            return;
        };
        let was_spare = connections.spare.take_if(|it| it.link == link).is_some();
        connections.previous.take_if(|it| it.link == link);
        let ended = connections.active.take_if(|it| it.link == link);
        if ended.is_some() {
            let (spare, previous) = (&mut connections.spare, &mut connections.previous);
            let next = spare.take_if(|it| !it.is_detour() || previous.is_none());
            connections.active = next.or_else(|| previous.take());
        }
        let next = connections.active;
        let detour = next.filter(|it| ended.is_some() && it.is_detour());
        let is_last =
            |it: &Arrival| detour.is_some() || next.is_none_or(|next| next.peer != it.peer);
        if let Some(Arrival { peer, .. }) = ended.filter(is_last) {
            out.push(Output::Down { peer, was_direct });
        } else if was_direct && let Some(Relay { node: relay, .. }) = next.and_then(|it| it.relay) {
            out.push(Output::Relayed { node, relay });
        }
        let was_relayed = ended.is_some_and(|it| it.relay.is_some());
        if was_spare && was_detour || was_relayed && has_direct {
            out.push(Output::Detour { node, relay: None });
        } else if was_relayed && detour.is_none() && next.is_some() {
            // Two relays have answered, and the dialler has kept the older connection.
            let relay = next.and_then(|it| it.relay).map(|it| it.node);
            out.push(Output::Detour { node, relay });
        }
        // The direct connection is gone, so the node's own messages use the detour too.
        if let Some(detour) = detour {
            self.detours.remove(&detour.link);
            let address = self.route(node).address;
            out.extend(address.map(|address| Output::Up(Arrival { address, ..detour })));
        }
        self.remove_if_gone(node, voters);
    }

    /// Drops the route to a former member once no connection with it is left.
    fn remove_if_gone(&mut self, node: NodeId, voters: &Voters) {
        let connections = self.connections(node);
        let is_unused = connections.is_some_and(|it| it.is_gone && it.active.is_none());
        if is_unused && !voters.contains(node) {
            self.routes.remove(&node);
            self.outboxes.remove(&node);
        }
    }

    fn on_dial_failed(
        &mut self,
        now: Time,
        address: SocketAddr,
        is_refused: bool,
        out: &mut Vec<Output>,
    ) {
        let knew_all = self.dialing.remove(&address);
        let random = &mut self.random;
        for (node, route) in self.routes.iter_mut() {
            if route.address != Some(address) {
                continue;
            }
            let route = route.connections();
            if let Some(active) = route.active {
                let counts = u8::from(is_refused && active.relay.is_some());
                route.refused_while_relayed = route.refused_while_relayed.saturating_add(counts);
                continue;
            }
            if is_refused && knew_all == Some(true) && route.refused_while_relayed < 2 {
                out.push(Output::Refused { node });
            }
            route.backoff = (route.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            route.dial_after = now + random.span(route.backoff / 2, route.backoff);
            let Some(outbox) = self.outboxes.get_mut(&node) else {
                continue;
            };
            let before = outbox.len();
            outbox.retain(|(since, _)| now.since(*since) < self.outbox_age);
            let messages = before - outbox.len();
            if messages > 0 {
                let dropped = Notice::OutboxDropped { to: node, messages };
                out.push(Output::Act(Action::Notify(dropped)));
            }
        }
    }

    fn on_voters_changed(&mut self, now: Time, voters: &Voters, out: &mut Vec<Output>) {
        for node in voters.iter() {
            self.dial_if_in_mesh(now, node, voters, out);
        }
        for node in Vec::from_iter(self.routes.keys()) {
            self.remove_if_gone(node, voters);
        }
    }

    /// Dials a node before there is anything to send: in a small cluster every member, in a large
    /// one only the voters.
    fn dial_if_in_mesh(&mut self, now: Time, node: NodeId, voters: &Voters, out: &mut Vec<Output>) {
        let should_dial = match self.routes.len() <= MESH_MAX {
            true => self.me < node,
            false => voters.contains(node) && (self.me < node || !voters.contains(self.me)),
        };
        if should_dial {
            self.dial(now, node, out);
        }
    }

    fn on_gone(&mut self, node: NodeId, voters: &Voters) {
        self.outboxes.remove(&node);
        if let Some(route) = self.routes.get_mut(&node) {
            route.connections().is_gone = true;
        }
        self.remove_if_gone(node, voters);
    }

    fn on_send(&mut self, now: Time, to: NodeId, message: Message, out: &mut Vec<Output>) {
        let Some(route) = self.routes.get(&to) else {
            return;
        };
        if let Some(active) = route.active() {
            if let Some(previous) = route.connections.as_ref().and_then(|it| it.previous) {
                let copy = Action::send(previous.link, to, message.clone());
                out.push(Output::Act(copy));
                // `Busy` is certain only if the leader sees one proposal, and refuses it once.
                if let Message::Control(Forward(_) | Answer(_)) = message {
                    return;
                }
            }
            out.push(Output::Act(Action::send(active.link, to, message)));
            return;
        }
        let outbox = self.outboxes.get_or_insert_with(to, VecDeque::new);
        if outbox.len() >= OUTBOX_MAX && !mutant!(OutboxUnbounded) {
            outbox.pop_front();
        }
        outbox.push_back((now, message));
        self.dial(now, to, out);
    }

    /// Dials an address, unless it is this node's own or a dial of it is under way (I2).
    fn dial_address(
        &mut self,
        address: SocketAddr,
        expected: Option<NodeId>,
        out: &mut Vec<Output>,
    ) {
        if address != self.my_address && !self.dialing.contains_key(&address) {
            self.dialing.insert(address, true);
            out.push(Output::Act(Action::Dial { address, expected }));
        }
    }

    /// Dials a node without a connection, once its backoff has passed.
    fn dial(&mut self, now: Time, node: NodeId, out: &mut Vec<Output>) {
        let is_due = |it: &Connections| it.active.is_none() && now >= it.dial_after;
        if let Some(route) = self.routes.get(&node)
            && let Some(address) = route.address
            && route.connections.as_deref().is_none_or(is_due)
        {
            self.dial_address(address, Some(node), out);
        }
    }
}

/// Which of two connections to a node to keep (I1, I4).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Settled {
    KeepOld,
    KeepNew,
    KeepBoth,
    /// Keep both, the new one as a spare.
    Detour,
}

fn settle(me: NodeId, new: Arrival, old: Arrival, is_established: bool) -> Settled {
    match (new.relay, old.relay) {
        (None, Some(_)) => Settled::KeepNew,
        (Some(relay), None) if relay.is_detour => Settled::Detour,
        (Some(_), None) if new.dialed => Settled::KeepOld,
        (Some(_), None) => Settled::KeepBoth,
        (Some(_), Some(_)) | (None, None) => match new.dialer(me).cmp(&old.dialer(me)) {
            Ordering::Less if !is_established => Settled::KeepNew,
            Ordering::Less if new.dialed && new.address == old.address => Settled::KeepNew,
            Ordering::Greater => Settled::KeepOld,
            Ordering::Less | Ordering::Equal if new.dialed => Settled::KeepOld,
            Ordering::Less | Ordering::Equal => Settled::KeepBoth,
        },
    }
}

fn hang_up(link: LinkId) -> Output {
    Output::Act(Action::Hangup { link })
}

#[cfg(test)]
mod tests {
    use alloc::sync::Arc;
    use core::assert_matches;

    use super::*;
    use crate::control;
    use crate::id::{ClientId, RequestId};
    use crate::membership::{self, Nack};
    use crate::seed::{Seed, Stream};

    fn links(me: u64) -> Links {
        let random = Seed::from_number(me).stream(Stream::Links);
        Links::new(NodeId(me), address(me), Duration::ZERO, random)
    }

    fn address(node: u64) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], 7000 + u16::try_from(node).unwrap()))
    }

    /// A step while only node 3 votes.
    fn step(links: &mut Links, millis: u64, input: Input) -> Vec<Output> {
        step_with_voters(links, millis, input, &[3])
    }

    fn step_with_voters(links: &mut Links, millis: u64, input: Input, ids: &[u64]) -> Vec<Output> {
        let voters = Voters::of(ids.iter().copied().map(NodeId).collect());
        let mut out = Vec::new();
        links.step(Time::from_millis(millis), input, &voters, &mut out);
        out
    }

    fn up(link: u64, node: u64, boot: u64, dialed: bool) -> Input {
        arriving(link, node, boot, dialed, None)
    }

    fn arriving(link: u64, node: u64, boot: u64, dialed: bool, relay: Option<Relay>) -> Input {
        let peer = Peer {
            node: NodeId(node),
            boot,
        };
        Input::Up(Arrival {
            link: LinkId(link),
            peer,
            process: boot,
            address: address(node),
            dialed,
            relay,
        })
    }

    fn through(node: u64, is_detour: bool) -> Option<Relay> {
        let node = NodeId(node);
        Some(Relay { node, is_detour })
    }

    fn message(probe: u64) -> Message {
        Message::Membership(membership::Message::Nack(Nack { probe }))
    }

    fn send(to: u64, probe: u64) -> Input {
        Input::Send {
            to: NodeId(to),
            message: message(probe),
        }
    }

    fn is_up(out: &[Output]) -> bool {
        out.iter().any(|output| matches!(output, Output::Up(_)))
    }

    fn hung_up(out: &[Output]) -> Vec<u64> {
        let link = |output: &Output| {
            let Output::Act(Action::Hangup { link }) = output else {
                return None;
            };
            Some(link.0)
        };
        out.iter().filter_map(link).collect()
    }

    #[test]
    fn refusal_proves_nothing_of_a_node_that_refused_while_it_answered_through_a_relay() {
        let (node, address) = (NodeId(3), address(3));
        let is_reported = |links: &mut Links| {
            step(links, 0, Input::Dial { address });
            let is_refused = true;
            step(
                links,
                0,
                Input::DialFailed {
                    address,
                    is_refused,
                },
            )
            .contains(&Output::Refused { node })
        };
        for (refusals, is_proof) in [(1, true), (2, false)] {
            let mut links = links(1);
            step(&mut links, 0, arriving(1, 3, 1, true, through(2, false)));
            assert!((0..refusals).all(|_| !is_reported(&mut links)));
            step(&mut links, 0, Input::Down { link: LinkId(1) });
            assert_eq!(is_reported(&mut links), is_proof);
            step(&mut links, 0, up(2, 3, 1, true));
            step(&mut links, 0, Input::Down { link: LinkId(2) });
            assert!(is_reported(&mut links), "the firewall is gone");
        }
    }

    #[test]
    fn both_ends_keep_the_connection_that_the_lower_id_dialled() {
        for theirs_first in [false, true] {
            let (mut one, mut two) = (links(1), links(2));
            let mut order = [(1, true), (2, false)];
            if theirs_first {
                order.reverse();
            }
            // Link 1 was dialled by node 1, link 2 by node 2.
            let at_one: Vec<u64> = order
                .iter()
                .flat_map(|(l, d)| hung_up(&step(&mut one, 0, up(*l, 2, 1, *d))))
                .collect();
            let at_two: Vec<u64> = order
                .iter()
                .flat_map(|(l, d)| hung_up(&step(&mut two, 0, up(*l, 1, 1, !*d))))
                .collect();
            assert_eq!((at_one, at_two), (alloc::vec![2], alloc::vec![2]));
            assert_eq!(one.active(NodeId(2)), Some(LinkId(1)));
        }
    }

    /// The node that dialled starts the exchange of member lists; it must be exactly one of the
    /// two, and over the connection that stays, however two dials cross.
    #[test]
    fn crossing_dials_have_one_caller_on_the_connection_that_stays() {
        for order in [[1, 1], [1, 2], [2, 1], [2, 2]] {
            let mut calls = Vec::new();
            for (me, first) in [(1, order[0]), (2, order[1])] {
                let mut links = links(me);
                for link in [first, 3 - first] {
                    let dialed = link == me;
                    let out = step(&mut links, 0, up(link, 3 - me, 1, dialed));
                    let is_dialed = |output: &Output| matches!(output, Output::Up(it) if it.dialed);
                    if out.iter().any(is_dialed) && link == 1 {
                        calls.push((me, link));
                    }
                }
            }
            assert_eq!(calls, [(1, 1)], "arrivals {order:?}");
        }
    }

    /// Requests that the called end sent over its own connection are lost with that connection.
    #[test]
    fn called_end_learns_of_the_connection_that_replaces_its_own() {
        let mut links = links(2);
        step(&mut links, 0, up(2, 1, 1, true));
        let out = step(&mut links, 0, up(1, 1, 1, false));
        assert_eq!(hung_up(&out), [2]);
        assert!(is_up(&out));
    }

    /// Node 2 lost its connection with node 1 and reaches it through a third node. Node 1 has not
    /// noticed the loss.
    #[test]
    fn relayed_connection_is_used_until_a_direct_one_is_up() {
        let relayed = |link, node, dialed| arriving(link, node, 1, dialed, through(3, false));
        let (mut one, mut two) = (links(1), links(2));
        step(&mut one, 0, up(1, 2, 1, true));
        let out = step(&mut one, 1, relayed(2, 2, false));
        assert_eq!(hung_up(&out), [0; 0]);
        assert!(!is_up(&out), "health would take it for a detour");
        let mut redialed = one.clone();
        let out = step(&mut redialed, 2, relayed(3, 2, false));
        assert_eq!(hung_up(&out), [2], "the direct one stays the spare");
        assert!(is_up(&step(&mut two, 1, relayed(2, 1, true))));
        assert_eq!(one.active(NodeId(2)), Some(LinkId(2)));
        for (links, node, dialed) in [(&mut one, 2, true), (&mut two, 1, false)] {
            let out = step(links, 2, up(3, node, 1, dialed));
            assert!(is_up(&out), "health learns that it is direct");
            assert_eq!(hung_up(&out), [2]);
            assert_eq!(links.active(NodeId(node)), Some(LinkId(3)));
        }
        let out = step(&mut two, 3, relayed(4, 1, true));
        assert_eq!(hung_up(&out), [4], "no longer needed");
    }

    #[test]
    fn detour_is_for_the_hosts_until_the_direct_connection_breaks() {
        let node = NodeId(2);
        let detour = |link, relay| arriving(link, 2, 1, true, through(relay, true));
        let taken = |relay: Option<u64>| {
            let relay = relay.map(NodeId);
            Output::Detour { node, relay }
        };
        let mut links = links(1);
        step(&mut links, 0, up(1, 2, 1, true));
        assert_eq!(step(&mut links, 1, detour(2, 3)), [taken(Some(3))]);
        assert_eq!(links.active(node), Some(LinkId(1)), "for the nodes");
        let hangup = hang_up(LinkId(2));
        let out = step(&mut links, 2, detour(3, 4));
        assert_eq!(out, [hangup, taken(None), taken(Some(4))], "a better one");
        assert_eq!(step(&mut links, 3, Input::Down { link: LinkId(2) }), []);
        let out = step(&mut links, 4, Input::CloseRelayed { node });
        assert_eq!(hung_up(&out), [3]);
        let out = step(&mut links, 4, Input::Down { link: LinkId(3) });
        assert_eq!(out, [taken(None)]);

        step(&mut links, 5, detour(4, 3));
        let out = step(&mut links, 6, Input::Down { link: LinkId(1) });
        assert!(matches!(out[0], Output::Down { .. }) && is_up(&out));
        assert_eq!(links.active(node), Some(LinkId(4)), "for all");
        assert!(!links.is_detour(LinkId(4)));
        let out = step(&mut links, 7, up(5, 2, 1, true));
        assert_eq!(hung_up(&out), [4], "the direct one is back");
    }

    #[test]
    fn redialled_connection_replaces_a_lost_one() {
        let mut links = links(2);
        assert!(is_up(&step(&mut links, 0, up(1, 1, 1, false))));
        assert_eq!(
            step(&mut links, 1, up(2, 1, 1, false)),
            [],
            "no new `Up`, nothing hung up"
        );
        assert_eq!(links.active(NodeId(1)), Some(LinkId(2)));
        assert_eq!(step(&mut links, 2, Input::Down { link: LinkId(2) }), []);
        assert_eq!(
            links.active(NodeId(1)),
            Some(LinkId(1)),
            "the spare was the live one"
        );
        let down = Output::Down {
            peer: Peer {
                node: NodeId(1),
                boot: 1,
            },
            was_direct: true,
        };
        assert_eq!(step(&mut links, 3, Input::Down { link: LinkId(1) }), [down]);
    }

    /// Node 1 dials a member that pipes the bytes to node 2, again and again.
    #[test]
    fn handshakes_alone_do_not_take_messages_from_an_established_connection() {
        let links_of = |links: &mut Links, to| {
            let sent = step(links, 2000, send(to, 7)).into_iter();
            Vec::from_iter(sent.map(|output| {
                let Output::Act(Action::Send { link, .. }) = output else {
                    panic!("{output:?}");
                };
                link.0
            }))
        };
        for (first_dialler, relay) in [(1, None), (2, None), (1, through(3, false))] {
            let (mut one, mut two) = (links(1), links(2));
            step(&mut one, 0, up(1, 2, 1, first_dialler == 1));
            step(&mut two, 0, up(1, 1, 1, first_dialler == 2));
            // The member can also claim to be a relay.
            for (link, relay) in [(2, relay), (3, None), (4, relay)] {
                let mut piped = up(link, 2, 1, true);
                if let Input::Up(Arrival { address: at, .. }) = &mut piped {
                    *at = address(9);
                }
                assert_eq!(hung_up(&step(&mut one, 2000, piped)), [link]);
                let out = step(&mut two, 2000, arriving(link, 1, 1, false, relay));
                assert!(!hung_up(&out).contains(&1));
                assert_eq!(links_of(&mut one, 2), [1]);
                assert_eq!(links_of(&mut two, 1), [1, link]);
            }
            let (node, mut lost) = (NodeId(1), two.clone());
            step(
                &mut lost,
                2000,
                Input::Used {
                    node,
                    link: LinkId(4),
                },
            );
            assert_eq!(links_of(&mut lost, 1), [4], "node 1 has lost the first");
            for link in [4, 3].map(LinkId) {
                let out = step(&mut two, 2000, Input::Down { link });
                assert!(!out.iter().any(|it| matches!(it, Output::Down { .. })));
            }
            assert_eq!(links_of(&mut two, 1), [1]);
        }
    }

    #[test]
    fn forwarded_proposal_is_not_copied_to_a_second_connection() {
        let mut links = links(2);
        step(&mut links, 0, up(1, 1, 1, false));
        step(&mut links, 5000, up(2, 1, 1, false));
        assert_eq!(step(&mut links, 5001, send(1, 7)).len(), 2);
        let envelope = Arc::new(control::Envelope {
            client: ClientId(1),
            request: RequestId(1),
            command: control::Command::Barrier,
        });
        let forward = Forward(control::Forward { envelope });
        let (to, message) = (NodeId(1), Message::Control(forward));
        let once = Output::Act(Action::send(LinkId(1), to, message.clone()));
        assert_eq!(step(&mut links, 5002, Input::Send { to, message }), [once]);
    }

    #[test]
    fn honest_dial_or_detour_between_piped_handshakes_leaves_the_connection_established() {
        let piped = |link| arriving(link, 1, 1, false, through(3, false));
        let mut links = links(2);
        step(&mut links, 0, up(1, 1, 1, false));
        step(&mut links, 5000, piped(2));
        let (mut detoured, detour) = (links.clone(), arriving(3, 1, 1, false, through(4, true)));
        step(&mut detoured, 5001, detour);
        assert!(detoured.is_detour(LinkId(3)));

        step(&mut links, 5001, up(3, 1, 1, true));
        step(&mut links, 5002, Input::Down { link: LinkId(3) });
        step(&mut links, 5003, piped(4));
        let copy = Action::send(LinkId(1), NodeId(1), message(7));
        assert!(step(&mut links, 5004, send(1, 7)).contains(&Output::Act(copy)));
    }

    #[test]
    fn loss_of_the_direct_connection_is_reported_when_a_relayed_spare_takes_over() {
        let (mut links, node, relay) = (links(1), NodeId(2), NodeId(3));
        for link in [1, 2] {
            step(
                &mut links,
                0,
                arriving(link, 2, 1, false, through(3, false)),
            );
        }
        step(&mut links, 1, up(3, 2, 1, true));
        assert!(links.direct().contains(&node));
        let out = step(&mut links, 2, Input::Down { link: LinkId(3) });
        assert_eq!(out, [Output::Relayed { node, relay }]);
        assert!(!links.direct().contains(&node));
    }

    #[test]
    fn connected_node_that_answers_at_another_address_is_reported_to_membership() {
        let mut links = links(2);
        step(&mut links, 0, up(1, 1, 1, false));
        let crossing = step(&mut links, 1, up(2, 1, 1, true));
        assert_eq!(crossing, [hang_up(LinkId(2))]);
        let mut arriving = up(3, 1, 1, true);
        if let Input::Up(Arrival { address: at, .. }) = &mut arriving {
            *at = address(9);
        }
        let (node, address) = (NodeId(1), address(9));
        let out = step(&mut links, 2, arriving);
        assert!(out.contains(&Output::Alias { node, address }), "{out:?}");
        assert_eq!(
            (hung_up(&out), links.active(node)),
            ([3].into(), Some(LinkId(1)))
        );
    }

    #[test]
    fn sending_dials_once_and_the_outbox_is_bounded_in_number_and_age() {
        let mut links = links(5);
        assert_eq!(
            step(&mut links, 0, send(3, 0)),
            [],
            "its address is unknown"
        );
        step(
            &mut links,
            0,
            Input::Known {
                node: NodeId(3),
                address: address(3),
            },
        );
        let dial = Output::Act(Action::Dial {
            address: address(3),
            expected: Some(NodeId(3)),
        });
        assert_eq!(step(&mut links, 0, send(3, 1)), [dial]);
        for probe in 2..100 {
            assert_eq!(step(&mut links, 900, send(3, probe)), []);
        }
        let out = step(&mut links, 1100, up(1, 3, 1, true));
        assert_eq!(out.len(), 1 + OUTBOX_MAX, "`Up` and the newest messages");
        let link = LinkId(1);
        let last = Output::Act(Action::send(link, NodeId(3), message(99)));
        assert_eq!(out.last(), Some(&last));
    }

    #[test]
    fn probe_waits_for_a_slow_dial_until_its_timeout() {
        for (up_at, is_sent) in [(2900, true), (3000, false)] {
            let (random, timeout) = (links(5).random, Duration::from_secs(3));
            let mut links = Links::new(NodeId(5), address(5), timeout, random);
            let (node, address) = (NodeId(3), address(3));
            step(&mut links, 0, Input::Known { node, address });
            step(&mut links, 0, send(3, 1));
            let out = step(&mut links, up_at, up(1, 3, 1, true));
            let probe = Output::Act(Action::send(LinkId(1), NodeId(3), message(1)));
            assert_eq!(out.contains(&probe), is_sent);
        }
    }

    #[test]
    fn learners_dial_only_the_voters_in_a_large_cluster() {
        let known = |node| Input::Known {
            node: NodeId(node),
            address: address(node),
        };
        let dialed = |out: &[Output]| {
            let is_dial = |it: &&Output| matches!(it, Output::Act(Action::Dial { .. }));
            out.iter().filter(is_dial).count()
        };
        let (mut learner, mut voter) = (links(500), links(3));
        for node in 600..700 {
            step(&mut learner, 0, known(node));
            step(&mut voter, 0, known(node));
        }
        assert_eq!(dialed(&step(&mut learner, 0, known(3))), 1, "node 3 votes");
        assert_eq!(dialed(&step(&mut learner, 0, known(4))), 0);
        assert_eq!(dialed(&step(&mut voter, 0, known(500))), 0);
        let out = step_with_voters(&mut learner, 0, Input::VotersChanged, &[3, 4]);
        assert_eq!(dialed(&out), 1);
    }

    #[test]
    fn learner_dials_a_voter_that_it_knew_before_the_cluster_was_large() {
        let mut learner = links(500);
        let mut out = Vec::new();
        for node in [3].into_iter().chain(100..200) {
            let (node, address) = (NodeId(node), address(node));
            out.extend(step(&mut learner, 0, Input::Known { node, address }));
        }
        let (address, expected) = (address(3), Some(NodeId(3)));
        assert_eq!(out, [Output::Act(Action::Dial { address, expected })]);
    }

    #[test]
    fn address_of_a_dead_voter_is_kept_until_it_has_lost_its_vote() {
        let (mut links, node, address) = (links(5), NodeId(3), address(3));
        step(&mut links, 0, Input::Known { node, address });
        step(&mut links, 0, Input::Gone { node });
        step_with_voters(&mut links, 0, Input::VotersChanged, &[3, 4]);
        assert!(links.routes.contains(&node));
        step_with_voters(&mut links, 0, Input::VotersChanged, &[4]);
        assert!(!links.routes.contains(&node));
    }

    #[test]
    fn members_that_left_do_not_make_a_small_cluster_a_large_one() {
        let mut links = links(5);
        let known = |node| Input::Known {
            node: NodeId(node),
            address: address(node),
        };
        for node in 100..200 {
            step(&mut links, 0, known(node));
            step(&mut links, 0, up(node, node, 1, false));
            let node = NodeId(node);
            step(&mut links, 0, Input::Gone { node });
            let link = LinkId(node.0);
            step(&mut links, 0, Input::Down { link });
        }
        let out = step(&mut links, 0, known(6));
        assert_matches!(out[..], [Output::Act(Action::Dial { .. })]);
    }

    #[test]
    fn refusal_counts_only_against_members_known_before_the_dial() {
        let known = |node| Input::Known {
            node,
            address: address(3),
        };
        let refused = || Input::DialFailed {
            address: address(3),
            is_refused: true,
        };
        let is_refused = |out: &[Output]| out.contains(&Output::Refused { node: NodeId(3) });
        let mut links = links(5);
        step(&mut links, 0, known(NodeId(3)));
        step(&mut links, 0, send(3, 0));
        assert!(is_refused(&step(&mut links, 1, refused())));
        step(&mut links, 1_000, send(3, 1_000));
        // It has started again, and the answer is from before.
        step(&mut links, 1_001, known(NodeId(3)));
        assert!(!is_refused(&step(&mut links, 1_002, refused())));
        step(&mut links, 2_000, send(3, 2_000));
        assert!(is_refused(&step(&mut links, 2_001, refused())));
    }

    #[test]
    fn failed_dials_back_off() {
        let mut links = links(5);
        step(
            &mut links,
            0,
            Input::Known {
                node: NodeId(3),
                address: address(3),
            },
        );
        let mut dials = 0;
        for millis in 0..10_000 {
            let out = step(&mut links, millis, send(3, millis));
            if !out.is_empty() {
                dials += 1;
                step(
                    &mut links,
                    millis,
                    Input::DialFailed {
                        address: address(3),
                        is_refused: false,
                    },
                );
            }
        }
        assert!((20..=40).contains(&dials), "{dials} dials in 10 s");
    }

    #[test]
    fn called_end_reports_the_relay_whose_connection_stays() {
        let mut links = links(2);
        step(&mut links, 0, arriving(1, 1, 1, false, through(3, false)));
        step(&mut links, 1, arriving(2, 1, 1, false, through(4, false)));
        let out = step(&mut links, 2, Input::Down { link: LinkId(2) });
        let (node, relay) = (NodeId(1), Some(NodeId(3)));
        assert_eq!(out, [Output::Detour { node, relay }]);
    }
}
