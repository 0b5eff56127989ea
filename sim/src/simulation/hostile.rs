//! Hostile peers: hosts whose messages are altered on the way out, and which send forged ones
//! beside them.
//!
//! The node of such a host is an ordinary one, and does not know what becomes of its messages. So a
//! hostile peer knows what a member knows, and lies about all of it: terms, entries, votes,
//! proposals and their answers, who lives, who is removed, and who there is.
//!
//! An example: n7 has no vote. Its node acknowledges an entry to n1, which leads. What leaves is a
//! vote request of a term that is 2^40 higher. A moment later n3 hears from n7 that n1 is dead, as
//! n2 and n4 are said to confirm. The checker `hostile_peer` demands that the voters, and who is
//! believed to live, stay as they are, and that writes go on.
//!
//! A client has no connection of a node. It asks the node that it is connected with for whatever a
//! host may ask, as far as the table of rights allows it.
//!
//! What they all try stands in the table of `attacks`.

mod attacks;

use std::collections::BTreeSet;

use quorate_core::control;
use quorate_core::id::{ClientId, Incarnation, LogIndex, NodeId, Peer, RequestId, Ticket};
use quorate_core::membership::{State, Update};
use quorate_core::node::access::{Kind, Right};
use quorate_core::node::{Command, Event};
use quorate_core::seed::{Random, Stream};
use quorate_core::wire::Message;

use self::attacks::{ATTACKS, Attack, Knowledge};
use super::host::Condition;
use super::{Simulation, host_states, services};
use crate::checkers::{applied_agree, hostile_peer};
use crate::engine::des::Due;
use crate::plan::{Fault, Hostile, Part, Who};
use crate::scenario;

/// Between two forged messages of a hostile peer, unless the plan says otherwise.
const PAUSE_NS: u64 = 10_000_000;
/// Of a thousand messages of its node, so many leave as something else.
const ALTERED_PERMILLE: u16 = 200;
/// Nodes that exist in lies alone: their numbers, and how many there are.
const INVENTED: u64 = 5_000;
const INVENTED_MAX: u64 = 20;
/// A node that probes one member a second has probed all of them after this long.
pub(super) const FOUND_OUT_NS: u64 = INVENTED_MAX * 1_500_000_000;
/// What forged proposals count their clients from, so that no host has the same.
const CLIENTS: u64 = 1 << 40;
/// How far back in the log a hostile peer reads the requests of others.
const READ_MAX: u64 = 200;
/// What the nodes hold is added up so often.
const MEMORY_CHECK_NS: u64 = 10_000_000_000;

/// A hostile peer.
#[derive(Clone, Debug)]
pub(super) struct HostilePeer {
    host: usize,
    kind: Hostile,
    /// By which fault.
    fault: usize,
    random: Random,
    /// Forged proposals so far.
    serial: u64,
}

impl HostilePeer {
    /// Whose key this host has, if it has that of another node.
    fn copied_by(&self, host: usize) -> Option<NodeId> {
        match self.kind {
            Hostile::CopyOf(node) if self.host == host => Some(NodeId(node)),
            Hostile::CopyOf(_) | Hostile::Member | Hostile::Removed | Hostile::Client => None,
        }
    }
}

/// What a hostile peer sends.
enum Lie {
    /// To another node.
    Node(Message),
    /// To the machines beside this host's node.
    Service(usize, services::Message),
}

/// The names of all attacks.
pub fn attacks() -> impl Iterator<Item = &'static str> {
    ATTACKS.iter().map(|(name, _)| *name)
}

impl Simulation {
    /// A node turns hostile, or a client of it.
    pub(super) fn become_hostile(&mut self, who: Who, kind: Hostile, fault: usize) {
        let Some(host) = self.resolve(who) else {
            return;
        };
        let number = host as u64;
        let random = self.hosts[host].seed.part(number).stream(Stream::Workload);
        self.hostile_peers.push(HostilePeer {
            host,
            kind,
            fault,
            random,
            serial: CLIENTS * (number + 1),
        });
        self.is_lied_to = true;
        if kind == Hostile::Removed {
            self.remove_node(self.hosts[host].id);
        }
        if let Hostile::CopyOf(_) = kind {
            // The other name needs other connections.
            let others = 0..self.hosts.len();
            let pairs: BTreeSet<(usize, usize)> = others.map(|other| (host, other)).collect();
            self.reset(&pairs);
        }
        self.queue.push(self.now, Due::Lie { fault });
    }

    /// The leader is asked to remove a node.
    fn remove_node(&mut self, node: NodeId) {
        if let Some(leader) = self.resolve(Who::Part(Part::Leader)) {
            let (request, command) = (None, control::Command::RemoveNode { node });
            let command = Command::Propose { request, command };
            self.command(leader, Ticket(0), command);
        }
    }

    /// Ends the hostile peers of a fault, or all. Whoever sits at such a machine does not give it
    /// back: its process ends for good.
    pub(super) fn end_hostile(&mut self, fault: Option<usize>) {
        let all = std::mem::take(&mut self.hostile_peers);
        let is_over = |peer: &HostilePeer| fault.is_none_or(|fault| fault == peer.fault);
        let (over, rest) = all.into_iter().partition(is_over);
        self.hostile_peers = rest;
        let over: Vec<HostilePeer> = over;
        for peer in over.iter().filter(|peer| peer.kind != Hostile::Client) {
            self.hosts[peer.host].condition = Condition::Gone;
            self.end_of_leave(peer.host);
        }
    }

    /// Whether the messages of a host are altered.
    pub(super) fn is_hostile(&self, host: usize) -> bool {
        let mut peers = self.hostile_peers.iter();
        peers.any(|peer| peer.host == host && peer.kind != Hostile::Client)
    }

    /// Whom a host claims to be, if it has the key of another.
    pub(super) fn claimed_identity(&mut self, host: usize) -> Option<Peer> {
        let mut peers = self.hostile_peers.iter_mut();
        peers.find_map(|peer| {
            let (node, boot) = (peer.copied_by(host)?, peer.random.within(1..=1 << 39));
            Some(Peer { node, boot })
        })
    }

    /// As whom others know the host of a connection.
    pub(super) fn name_of(&self, host: usize) -> NodeId {
        let mut peers = self.hostile_peers.iter();
        let copied = peers.find_map(|peer| peer.copied_by(host));
        copied.unwrap_or(self.hosts[host].id)
    }

    /// Whether a node is hostile at any time of the plan. Honest hosts begin no transactions with
    /// it, in which it could lie by right.
    pub(super) fn ever_lies(&self, node: NodeId) -> bool {
        let mut faults = self.plan.faults.iter();
        faults.any(|it| {
            let is_meant = |who, kind| who == Who::Node(node.0) && kind != Hostile::Client;
            matches!(it.fault, Fault::Hostile(who, kind) if is_meant(who, kind))
        })
    }

    /// What leaves instead of a message, if it is altered.
    pub(super) fn altered(&mut self, host: usize) -> Option<Message> {
        let at = self
            .hostile_peers
            .iter()
            .position(|peer| peer.host == host)?;
        let peer = &mut self.hostile_peers[at];
        let is_altered = peer.kind != Hostile::Client && peer.random.chance(ALTERED_PERMILLE);
        let to = peer.random.index(self.hosts.len());
        match is_altered.then(|| self.forge(at, to)).flatten()? {
            Lie::Node(message) => Some(message),
            Lie::Service(..) => None,
        }
    }

    /// A hostile peer says something that its node does not.
    pub(super) fn on_lie(&mut self, fault: usize) {
        let is_meant = |peer: &HostilePeer| peer.fault == fault;
        let Some(at) = self.hostile_peers.iter().position(is_meant) else {
            return;
        };
        let pause = self.plan.attack_interval.map_or(PAUSE_NS, |it| it.ns());
        self.queue.push(self.now + pause, Due::Lie { fault });
        let (host, kind) = (self.hostile_peers[at].host, self.hostile_peers[at].kind);
        if kind == Hostile::Client {
            return self.ask_as_client(at);
        }
        let process = self.hosts[host].process.as_ref();
        let links = process.map_or(Vec::new(), |it| it.node.view().links().collect());
        if links.is_empty() {
            return;
        }
        let (to, link) = links[self.hostile_peers[at].random.index(links.len())];
        let to = usize::try_from(to.0 - 1).unwrap_or(usize::MAX);
        match self.forge(at, to) {
            Some(Lie::Node(message)) => {
                self.transmit(host, link, message.priority(), &message);
                self.flush_touched();
            }
            Some(Lie::Service(to, message)) => self.send_service(host, to, &message),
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
                let Some((Attack::Proposes(propose), knowledge)) = self.prepare_attack(at, host)
                else {
                    return;
                };
                Command::Propose {
                    request: None,
                    command: propose(&mut self.hostile_peers[at].random, &knowledge),
                }
            }
        };
        // A host checks what clients want of its states, and takes no plain commands for them.
        let is_for_state = matches!(
            &command,
            Command::Propose {
                command: control::Command::Machine(_),
                ..
            }
        );
        let is_allowed = Right::of(&command).is_of(Kind::Client) && !is_for_state;
        if is_allowed && self.hosts[host].is_up() && !self.hosts[host].paused {
            let ticket = Ticket(0);
            self.step(host, Event::Command { ticket, command });
        }
    }

    /// Something that the node of a hostile peer would never say to another host.
    fn forge(&mut self, at: usize, to: usize) -> Option<Lie> {
        let (attack, knowledge) = self.prepare_attack(at, to)?;
        let random = &mut self.hostile_peers[at].random;
        Some(match attack {
            Attack::Says(say) => Lie::Node(say(random, &knowledge)),
            Attack::Proposes(propose) => {
                let command = propose(random, &knowledge);
                Lie::Node(attacks::forward(knowledge.own_request, command))
            }
            Attack::Serves(serve) => {
                let message = serve(random, &knowledge);
                // An answer is worth something only to who has asked.
                let asker = message.is_answer().then_some(knowledge.session.host);
                Lie::Service(asker.flatten().unwrap_or(to), message)
            }
        })
    }

    /// The attack of the plan, or any, and what the hostile peer knows for it.
    fn prepare_attack(&mut self, at: usize, to: usize) -> Option<(Attack, Knowledge)> {
        let nodes = self.hosts.len() as u64;
        let peer = &mut self.hostile_peers[at];
        peer.serial += 1;
        let (host, serial, mut random) = (peer.host, peer.serial, peer.random.clone());
        let attack = match &self.plan.attack {
            Some(name) => attacks::find(name)?,
            None => ATTACKS[random.index(ATTACKS.len())].1,
        };
        let view = self.hosts[host].process.as_ref()?.node.view();
        let raft = view.raft();
        let victim = match random.chance(100) {
            true => INVENTED + random.below(INVENTED_MAX),
            false => random.within(1..=nodes),
        };
        let known = view.membership().member(NodeId(victim));
        let mut states = view.gossip().states();
        let state = states.find(|state| state.owner.node == NodeId(victim));
        let last = raft.last_index();
        let read = LogIndex(last.0.saturating_sub(random.below(READ_MAX)));
        let read = raft.entry(read).and_then(applied_agree::request_of);
        // The ids of clients from outside can be taken: `docs/security.md`.
        let read =
            read.filter(|(client, _)| !control::may_use(view.me().node, *client, RequestId(2)));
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

    /// What must hold while nothing but hostile peers troubles the cluster.
    pub(super) fn check_hostile(&mut self) {
        let is_hostile = |fault: &Fault| matches!(fault, Fault::Hostile(..));
        let mut faults = self.plan.faults.iter();
        if self.hostile_peers.is_empty() || !faults.all(|it| is_hostile(&it.fault)) {
            return;
        }
        let honest = |index: &usize| !self.is_hostile(*index) && self.hosts[*index].is_up();
        let honest: Vec<usize> = (0..self.hosts.len()).filter(honest).collect();
        let truth: Vec<Peer> = honest.iter().map(|it| self.me(*it)).collect();
        let initial: BTreeSet<NodeId> = (1..=self.plan.voters).map(NodeId).collect();
        if self.workload.asks_for(self.now).is_none() {
            self.checkers.hostile_peer.decided(self.now);
        }
        let mut verdict = self.checkers.hostile_peer.check(self.now);
        for index in honest {
            let Some(process) = &self.hosts[index].process else {
                continue;
            };
            let view = process.node.view();
            let (me, members) = (view.me(), view.membership());
            let is_live = |peer: Peer| {
                let member = members.member(peer.node);
                member.is_some_and(|it| it.state.is_live() && it.peer() == peer)
            };
            let checker = &self.checkers.hostile_peer;
            let stays = checker.observes(me, is_live, &truth, members.members().count());
            let votes = checker.goes_by(me, view.raft().voters(), &initial);
            let role = view.control().state().role(&self.primary);
            let holder = role.and_then(|role| role.holder);
            let holds = checker.is_led_by(me, holder.filter(|it| self.ever_lies(it.node)));
            verdict = verdict.and(stays).and(votes).and(holds);
            if self.now.is_multiple_of(MEMORY_CHECK_NS) {
                verdict = verdict.and(hostile_peer::holds(me, self.held_by(index)));
            }
        }
        self.demand("hostile_peer", verdict);
    }

    fn me(&self, index: usize) -> Peer {
        let (host, boot) = (&self.hosts[index], 0);
        let node = host.id;
        host.view().map_or(Peer { node, boot }, |it| it.me())
    }

    /// Whether a message comes from a hostile peer.
    pub(super) fn is_from_hostile(&self, index: usize, event: &Event) -> bool {
        let (Event::Received { link, .. } | Event::LinkUp { link, .. }) = event else {
            return false;
        };
        let other = self.other_end(index, *link);
        other.is_some_and(|other| self.is_hostile(other))
    }
}
