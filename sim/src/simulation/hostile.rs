//! Hostile peers: hosts that replace some of their node's messages with forged ones, and send
//! further forged messages of their own.
//!
//! Such a host runs an ordinary node that is unaware of the tampering. So a hostile peer knows what
//! a member knows, and lies about all of it: terms, entries, votes, proposals and their answers,
//! and which members exist, are alive or are removed.
//!
//! Example: n7 is not a voter. Its node acknowledges an entry to the leader n1, but the host sends
//! a vote request with a term 2^40 higher instead. Then n7 tells n3 that n1 is dead, and names n2
//! and n4 as confirmations. The checker `hostile_peer` requires that the voters and the live
//! members stay the same, and that writes continue.
//!
//! A hostile client has no node-to-node connection. It sends its node any command that the access
//! rights allow a client.
//!
//! The module `attacks` lists all attacks.

mod attacks;

use std::collections::BTreeSet;

use quorate_core::control;
use quorate_core::id::{ClientId, Incarnation, LogIndex, NodeId, Peer, RequestId, Ticket};
use quorate_core::membership::{State, Update};
use quorate_core::node::access::{Kind, Right};
use quorate_core::node::{Arrival, Command, Event};
use quorate_core::seed::{Random, Stream};
use quorate_core::wire::Message;

use self::attacks::{ATTACKS, Attack, Knowledge};
use super::host::{Condition, Host};
use super::{Simulation, host_states, proposal, services};
use crate::checkers::{applied_agree, hostile_peer};
use crate::engine::Due;
use crate::plan::{Fault, Hostile, Who};
use crate::scenario;

/// The default interval between two forged messages of a hostile peer.
const PAUSE_NS: u64 = 10_000_000;
/// The share of the node's messages that are replaced with forged ones, in thousandths.
const ALTERED_PERMILLE: u16 = 200;
/// The first id of the nonexistent nodes that hostile peers invent, and how many of them they keep
/// lying about.
const INVENTED: u64 = 5_000;
const INVENTED_MAX: u64 = 20;
/// A node that probes one member a second has probed all invented nodes after this long.
pub(super) const INVENTED_DETECTED_NS: u64 = INVENTED_MAX * 1_500_000_000;
/// The base of the client ids in forged proposals, so that no honest client has the same id.
const CLIENTS: u64 = 1 << 40;
/// How far back in the log a hostile peer reads the requests of others.
const READ_MAX: u64 = 200;
/// The interval between checks of the nodes' memory use.
const MEMORY_CHECK_NS: u64 = 10_000_000_000;

#[derive(Clone, Debug)]
pub(super) struct HostilePeer {
    host: usize,
    kind: Hostile,
    /// The index of the fault that made it hostile.
    fault: usize,
    random: Random,
    /// The client id of the latest forged proposal.
    serial: u64,
}

impl HostilePeer {
    /// The node whose key `host` has copied, if any.
    fn copied_by(&self, host: usize) -> Option<NodeId> {
        match self.kind {
            Hostile::CopyOf(node) if self.host == host => Some(NodeId(node)),
            Hostile::CopyOf(_) | Hostile::Member | Hostile::Removed | Hostile::Client => None,
        }
    }
}

/// What a hostile peer sends.
enum Forgery {
    /// A message for another node.
    Node(Message),
    /// A message for the transaction and session machines of the host with this index.
    Service(usize, services::Message),
}

/// The names of all attacks.
pub fn attacks() -> impl Iterator<Item = &'static str> {
    ATTACKS.iter().map(|(name, _)| *name)
}

impl Simulation {
    /// Whether the cluster may still believe what a hostile peer has forged.
    pub(super) fn may_be_misled(&self) -> bool {
        self.had_hostile_peer && self.now < self.heal_ns() + INVENTED_DETECTED_NS
    }

    /// Makes a node hostile, or attaches a hostile client to it.
    pub(super) fn become_hostile(&mut self, host: usize, kind: Hostile, fault: usize) {
        let number = host as u64;
        let random = self.hosts[host].seed.part(number).stream(Stream::Workload);
        self.hostile_peers.push(HostilePeer {
            host,
            kind,
            fault,
            random,
            serial: CLIENTS * (number + 1),
        });
        self.had_hostile_peer = true;
        if let (Hostile::Removed, Some(leader)) = (kind, self.leader()) {
            let node = self.hosts[host].id;
            self.propose(leader, control::Command::RemoveNode { node });
        }
        if let Hostile::CopyOf(_) = kind {
            // The new identity takes effect only on new connections.
            let others = 0..self.hosts.len();
            let pairs: BTreeSet<(usize, usize)> = others.map(|other| (host, other)).collect();
            self.reset(&pairs);
        }
        self.queue.push(self.now, Due::Attack { fault });
    }

    /// Ends the hostile peers of one fault, or all of them. A compromised host does not become
    /// honest again: its process stops.
    pub(super) fn end_hostile(&mut self, fault: Option<usize>) {
        let is_over = |peer: &mut HostilePeer| fault.is_none_or(|fault| fault == peer.fault);
        let over: Vec<_> = self.hostile_peers.extract_if(.., is_over).collect();
        for peer in over.iter().filter(|peer| peer.kind != Hostile::Client) {
            self.hosts[peer.host].condition = Condition::Gone;
            self.stop_departed(peer.host);
        }
    }

    /// Whether the messages of a host are altered.
    pub(super) fn is_hostile(&self, host: usize) -> bool {
        let mut peers = self.hostile_peers.iter();
        peers.any(|peer| peer.host == host && peer.kind != Hostile::Client)
    }

    /// The identity that a host claims, if it has copied another node's key.
    pub(super) fn claimed_identity(&mut self, host: usize) -> Option<Peer> {
        let mut peers = self.hostile_peers.iter_mut();
        peers.find_map(|peer| {
            let (node, boot) = (peer.copied_by(host)?, peer.random.within(1..=1 << 39));
            Some(Peer { node, boot })
        })
    }

    /// The node id under which other hosts know this host.
    pub(super) fn name_of(&self, host: usize) -> NodeId {
        let mut peers = self.hostile_peers.iter();
        let copied = peers.find_map(|peer| peer.copied_by(host));
        copied.unwrap_or(self.hosts[host].id)
    }

    /// Whether a node is hostile at any time in the plan. Honest hosts begin no transactions with
    /// it, because a participant can lie about its own part.
    pub(super) fn is_ever_hostile(&self, node: NodeId) -> bool {
        self.plan.faults.iter().any(|it| {
            matches!(it.fault, Fault::Hostile(who, kind)
                if who == Who::Node(node.0) && kind != Hostile::Client)
        })
    }

    /// The forged message to send in place of the node's next one, if any.
    pub(super) fn altered(&mut self, host: usize) -> Option<Message> {
        let at = self.hostile_peers.iter().position(|it| it.host == host)?;
        let peer = &mut self.hostile_peers[at];
        let is_altered = peer.kind != Hostile::Client && peer.random.chance(ALTERED_PERMILLE);
        let to = peer.random.index(self.hosts.len());
        match is_altered.then(|| self.forge(at, to)).flatten()? {
            Forgery::Node(message) => Some(message),
            Forgery::Service(..) => None,
        }
    }

    /// Sends one forged message or client command, and schedules the next.
    pub(super) fn on_attack(&mut self, fault: usize) {
        let is_meant = |peer: &HostilePeer| peer.fault == fault;
        let Some(at) = self.hostile_peers.iter().position(is_meant) else {
            return;
        };
        let pause = self.plan.attack_interval.map_or(PAUSE_NS, |it| it.ns());
        self.queue.push(self.now + pause, Due::Attack { fault });
        let (host, kind) = (self.hostile_peers[at].host, self.hostile_peers[at].kind);
        if kind == Hostile::Client {
            return self.ask_as_client(at);
        }
        let links: Vec<_> = (self.hosts[host].view()).map_or_default(|it| it.links().collect());
        if links.is_empty() {
            return;
        }
        let (to, link) = links[self.hostile_peers[at].random.index(links.len())];
        match self.forge(at, Host::index_of(to)) {
            Some(Forgery::Node(message)) => {
                self.transmit(host, link, message.priority(), &message);
                self.flush_submitted();
            }
            Some(Forgery::Service(to, message)) => self.send_service(host, to, &message),
            None => {}
        }
    }

    fn ask_as_client(&mut self, at: usize) {
        let host = self.hostile_peers[at].host;
        let command = match self.hostile_peers[at].random.below(10) {
            0 => Command::Leave,
            1 => Command::TransferLeadership { to: None },
            2 => Command::Status,
            _ => {
                let Some((Attack::Proposal(propose), knowledge)) = self.prepare_attack(at, host)
                else {
                    return;
                };
                let command = propose(&mut self.hostile_peers[at].random, &knowledge);
                // The runtime validates state machine commands of clients, and accepts no raw ones.
                if let control::Command::Machine(_) = command {
                    return;
                }
                proposal(command)
            }
        };
        let is_allowed = Right::of(&command).is_granted_to(Kind::Client);
        if is_allowed && self.hosts[host].is_active() {
            self.command(host, Ticket(0), command);
        }
    }

    /// Forges a message for host `to`.
    fn forge(&mut self, at: usize, to: usize) -> Option<Forgery> {
        let (attack, knowledge) = self.prepare_attack(at, to)?;
        let random = &mut self.hostile_peers[at].random;
        Some(match attack {
            Attack::NodeMessage(generate) => Forgery::Node(generate(random, &knowledge)),
            Attack::Proposal(propose) => {
                let command = propose(random, &knowledge);
                Forgery::Node(attacks::forward(knowledge.own_request, command))
            }
            Attack::ServiceMessage(generate) => {
                let message = generate(random, &knowledge);
                // A forged answer can only fool the host that asked.
                let asker = message.is_answer().then_some(knowledge.session.host);
                Forgery::Service(asker.flatten().unwrap_or(to), message)
            }
        })
    }

    /// Picks the plan's attack or a random one, and gathers what the hostile peer knows.
    fn prepare_attack(&mut self, at: usize, to: usize) -> Option<(Attack, Knowledge)> {
        let nodes = self.hosts.len() as u64;
        let peer = &mut self.hostile_peers[at];
        peer.serial += 1;
        let (host, serial, mut random) = (peer.host, peer.serial, peer.random.clone());
        let attack = match &self.plan.attack {
            Some(name) => attacks::find(name)?,
            None => ATTACKS[random.index(ATTACKS.len())].1,
        };
        let view = self.hosts[host].view()?;
        let raft = view.raft();
        let victim = match random.chance(100) {
            true => INVENTED + random.below(INVENTED_MAX),
            false => random.within(1..=nodes),
        };
        let known = view.membership().member(NodeId(victim));
        let mut states = view.gossip().states();
        let state = states.find_map(|(node, state)| (node == NodeId(victim)).then_some(state));
        let last = raft.last_index();
        let read = LogIndex(last.0.saturating_sub(random.below(READ_MAX)));
        let read = raft.entry(read).and_then(applied_agree::request_of);
        // Skip client ids that this node may use, such as external ones: `docs/security.md`.
        let read = read.filter(|(client, _)| !control::may_use(view.me().node, *client));
        let (role, own_request) = (self.primary.clone(), (ClientId(serial), RequestId(1)));
        let knowledge = Knowledge {
            me: view.me(),
            nodes,
            term: raft.soft_state().term,
            last,
            victim: Update {
                node: NodeId(victim),
                incarnation: known.map_or(Incarnation::of_boot(1), |it| it.incarnation),
                state: State::Alive,
                address: scenario::address(victim, 0),
                zone: None,
                is_witness: false,
                levels: self.hosts[host].config.levels,
                evidence: None,
            },
            version: state.map_or(0, |state| state.version),
            role: (role, self.epoch_seen_by(host)),
            machine: host_states::name(),
            request: read.unwrap_or(own_request),
            own_request,
            transaction: self.known_transaction(to, &mut random),
            session: self.known_session(to, &mut random),
        };
        self.hostile_peers[at].random = random;
        Some((attack, knowledge))
    }

    /// Whether hostile peers are active in a plan that has no other faults.
    pub(super) fn has_only_hostile_faults(&self) -> bool {
        let mut faults = self.plan.faults.iter();
        !self.hostile_peers.is_empty() && faults.all(|it| matches!(it.fault, Fault::Hostile(..)))
    }

    /// Checks that hostile peers do no harm. Applies only to plans without other faults.
    pub(super) fn check_hostile(&mut self) {
        if !self.has_only_hostile_faults() {
            return;
        }
        let honest = self.live();
        let views = honest.iter().filter_map(|it| self.hosts[*it].view());
        let truth: Vec<Peer> = views.map(|it| it.me()).collect();
        let initial: BTreeSet<NodeId> = (1..=self.plan.voters).map(NodeId).collect();
        if self.clients.asks_for(self.now).is_none() {
            self.checkers.hostile_peer.decided(self.now);
        }
        let mut verdict = self.checkers.hostile_peer.check(self.now);
        for index in honest {
            let Some(view) = self.hosts[index].view() else {
                continue;
            };
            let (me, members) = (view.me(), view.membership());
            let is_live = |peer: Peer| {
                let member = members.member(peer.node);
                let is_witness = self.hosts[Host::index_of(peer.node)].config.witness;
                let is_excused = || view.link(peer.node).is_none();
                member.is_some_and(|it| {
                    let is_as_configured = it.is_witness == is_witness || is_excused();
                    it.state.is_live() && it.peer() == peer && is_as_configured
                })
            };
            let (all, state) = (members.members().count(), view.control().state());
            let voters = view.raft().voters();
            let holder = state.role(&self.primary).and_then(|role| role.holder);
            let hostile_holder = holder.filter(|it| self.is_ever_hostile(it.node));
            let holders = state.buckets().holders().keys().copied();
            verdict = verdict
                .and(hostile_peer::check_members(me, is_live, &truth, all))
                .and(hostile_peer::check_primary(me, hostile_holder))
                .and(hostile_peer::check_holders(me, holders, self.plan.nodes));
            // With another target, the cluster changes its voters by itself.
            let target = view.config().voter_management.target;
            if target == 0 || target == initial.len() {
                verdict = verdict.and(hostile_peer::check_voters(me, voters, &initial));
            }
            if self.now.is_multiple_of(MEMORY_CHECK_NS) {
                verdict = verdict.and(hostile_peer::holds(me, self.held_by(index)));
            }
        }
        self.verify("hostile_peer", verdict);
    }

    /// Whether a message comes from a hostile peer.
    pub(super) fn is_from_hostile(&self, index: usize, event: &Event) -> bool {
        let (Event::Received { link, .. } | Event::LinkUp(Arrival { link, .. })) = event else {
            return false;
        };
        let other = self.other_end(index, *link);
        other.is_some_and(|(other, _)| self.is_hostile(other))
    }
}
