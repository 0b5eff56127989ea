//! Members added and removed by the host.
//!
//! A removal is an entry of the control log. Every node that has applied the entry marks the
//! removed node as left, closes its connections and rejects it. A voter is demoted first, by voter
//! management, because removing a vote needs the agreement of the remaining voters. Until that is
//! committed, the quorum may need it.
//!
//! A node that is not a member yet can join, and do nothing else.
//!
//! To add a node is to dial it until it is a member. The exchange of member lists that follows a
//! dial introduces it.
//!
//! A node can miss the entry that admits a removed node again. An example: n4 applies the removal
//! of n5 (entry 20) and is cut off. Entry 30 admits n5, which gets a vote and leads.
//!
//! 1. n4 returns and rejects n5, the only node that could send it entry 30. It has no leader, so it
//!    asks the voters that it knows ([`AdmissionQuery`]).
//! 2. n1 answers "I have applied entry 40, and the voters n1, n2 and n5 are not removed"
//!    ([`AdmissionInfo`]). So an entry between 20 and 40 has admitted n5, and n4 accepts it.
//!
//! * I1: a node rejects the removed nodes, except the last committed voters and later ones. An
//!   entry may admit a node again, so two cases delay a new rejection. A node that catches up first
//!   applies all that was committed when it reached the removal. A node also waits while its log
//!   holds an admission that it has not applied, as after a start from a snapshot.
//! * I2: every `AddNode` is answered exactly once.
//! * I3: only a voter that this node's log names can end a rejection before the admission is
//!   applied. Such a voter could just as well claim to lead, and send the entry.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::SocketAddr;

use super::dispatch::Work;
use super::{Action, Answer, Node, Refusal, links};
use crate::control::{self, AdmissionInfo, AdmissionQuery, Envelope};
use crate::health;
use crate::id::{LinkId, LogIndex, NodeId, Ticket};
use crate::membership::{self, JoinRejected, Member, Reason};
use crate::notice::Notice;
use crate::time::{Deadline, Time, Timers, Wake};
use crate::wire::Message;

/// Nodes that are being added at a time.
const ADDING_MAX: usize = 64;

/// The nodes being added, and the removals that are not in force. Membership holds those that are.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Admission {
    adding: BTreeMap<NodeId, (Ticket, SocketAddr)>,
    timeouts: Timers<NodeId>,
    /// Further nodes are removed, and are rejected once this entry is applied (I1).
    postponed_until: Option<LogIndex>,
    /// A further node is removed, and an entry that is not applied yet admits it again (I1).
    awaits_admission: bool,
    /// Removals that a later entry has undone, as a voter reports (I3).
    undone: BTreeMap<NodeId, LogIndex>,
    /// The voters are not asked about admissions before this time.
    next_query: Time,
}

impl Admission {
    /// When an addition times out.
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.timeouts.deadline(Wake::Membership)
    }

    /// Whether a removal waits for this node to catch up.
    pub(super) fn has_postponed(&self) -> bool {
        self.postponed_until.is_some() || self.awaits_admission
    }

    fn take(&mut self, node: NodeId) -> Option<(Ticket, SocketAddr)> {
        self.timeouts.stop(&node);
        self.adding.remove(&node)
    }
}

impl Node {
    /// Whether a node may take part in more than membership: it is in the member list, or the log
    /// names it as voter. All connections with removed nodes are closed.
    pub(super) fn is_admitted(&self, node: NodeId) -> bool {
        self.membership.knows(node) || self.raft.is_voter_in_log(node)
    }

    /// The entry that removed a node, if one did.
    pub(super) fn removed_at(&self, node: NodeId) -> Option<LogIndex> {
        self.membership.removed().get(&node).copied()
    }

    /// Whether this node's removal by the entry `at` is undone. A lagging member still rejects the
    /// node because of that entry, and the host must not treat this as a reason to stop.
    pub(super) fn was_admitted_after(&self, at: LogIndex) -> bool {
        let (me, state) = (self.config.node, self.control.state());
        state.applied() > at && state.removed().get(&me) != Some(&at)
    }

    /// Dials a node until it is a member, and answers then. A refusal that is known already is sent
    /// at once.
    pub(super) fn on_add_node(&mut self, ticket: Ticket, node: NodeId, address: SocketAddr) {
        let member = self.membership.member(node);
        // The removal comes first: a removed voter is a live member until it has lost its vote.
        // After a start, it may be in the log and not applied yet.
        let removal = self.control.state().removed().get(&node).copied();
        let removal = removal.or_else(|| *self.unapplied_removals().get(&node)?);
        let answer = if let Some(at) = removal {
            Err(Refusal::Removed { node, at })
        } else if let Some(member) = member.filter(|member| member.state.is_live()) {
            Ok(Answer::Added(member))
        } else if self.admission.adding.contains_key(&node) {
            Err(Refusal::Pending)
        } else if self.admission.adding.len() >= ADDING_MAX {
            Err(Refusal::Busy)
        } else {
            self.admission.adding.insert(node, (ticket, address));
            let timeout = self.config.membership.join_timeout;
            self.admission.timeouts.set(node, self.now + timeout);
            // Membership does not dial a connected address, and only a dial shows a wrong node.
            self.dispatch(Work::Links(links::Input::Dial { address }));
            let seek = membership::Input::Seek { address };
            return self.dispatch(Work::Membership(seek));
        };
        self.reply(ticket, answer);
    }

    /// Lets the host talk with a node, unless that node has yet to join.
    pub(super) fn admit(&mut self, node: NodeId) {
        if self.is_admitted(node) {
            let links = self.links.all_of(node);
            self.out.extend(links.map(|link| Action::Admit { link }));
        }
    }

    /// A member has joined. Admits it, and answers an `AddNode` that waits for it.
    pub(super) fn on_added(&mut self, member: &Member) {
        self.admit(member.node);
        if let Some((ticket, _)) = self.admission.take(member.node) {
            self.reply(ticket, Ok(Answer::Added(member.clone())));
        }
    }

    /// A node has answered at an address. Refuses each `AddNode` that expects another one there.
    pub(super) fn on_answered_dial(&mut self, address: SocketAddr, found: NodeId) {
        let adding = self.admission.adding.iter();
        let misplaced: Vec<NodeId> = adding
            .filter(|(node, (_, at))| *at == address && **node != found)
            .map(|(node, _)| *node)
            .collect();
        for expected in misplaced {
            if let Some((ticket, address)) = self.admission.take(expected) {
                let answer = Err(Refusal::OtherNode {
                    address,
                    expected,
                    found,
                });
                self.reply(ticket, answer);
            }
        }
    }

    /// Answers additions that timed out; the node keeps dialling the address.
    pub(super) fn on_adding_timer(&mut self) {
        while let Some(node) = self.admission.timeouts.fire(self.now) {
            if let Some((ticket, address)) = self.admission.adding.remove(&node) {
                let seeds = Vec::from([address]);
                self.reply(ticket, Err(Refusal::NobodyAnswered { seeds }));
            }
        }
    }

    /// Without a leader, asks the voters whether this node rejects one of them by mistake. It needs
    /// no timer: membership has the node ticked in every probe interval.
    pub(super) fn ask_about_admissions(&mut self) {
        let is_due = !self.membership.removed().is_empty() && self.now >= self.admission.next_query;
        if !is_due || self.raft.has_quorum(self.now) {
            return;
        }
        self.admission.next_query = self.now + self.config.membership.probe_interval;
        let applied = self.control.state().applied();
        for voter in self.raft.voters().iter() {
            if let Some(link) = self.links.active(voter) {
                let query = control::Message::AdmissionQuery(AdmissionQuery { applied });
                let send = Action::send(link, voter, Message::Control(query));
                self.out.push(send);
            }
        }
    }

    pub(super) fn on_admission_query(&mut self, link: LinkId, from: NodeId, query: AdmissionQuery) {
        let state = self.control.state();
        let (applied, removed) = (state.applied(), state.removed());
        if applied > query.applied {
            let voters = self.raft.voters().iter();
            let voters = voters.filter(|it| !removed.contains_key(it)).collect();
            let info = control::Message::AdmissionInfo(AdmissionInfo { applied, voters });
            self.send_over(link, from, Message::Control(info));
        }
    }

    /// Accepts the nodes that are not removed in a voter's later state (I3).
    pub(super) fn on_admission_info(&mut self, from: NodeId, info: &AdmissionInfo) {
        let is_later = info.applied > self.control.state().applied();
        if !is_later || !self.raft.is_voter_in_log(from) || self.raft.has_quorum(self.now) {
            return;
        }
        for &node in &info.voters {
            if let Some(at) = self.removed_at(node) {
                self.admission.undone.insert(node, at);
            }
        }
        self.dispatch(Work::UpdateRemoved);
    }

    /// Updates the rejected nodes (I1).
    pub(super) fn update_removed(&mut self) {
        let mut removed = self.control.state().removed().clone();
        let (old, undone) = (self.membership.removed(), &mut self.admission.undone);
        undone.retain(|node, at| removed.get(node) == Some(at));
        removed.retain(|node, _| !self.raft.is_voter_in_log(*node) && !undone.contains_key(node));
        // The index stays fixed, so a node that always lags behind the leader still reaches it.
        let until = self.admission.postponed_until.take();
        let until = until.unwrap_or(self.raft.known_commit());
        if self.control.state().applied() < until {
            let all = removed.len();
            removed.retain(|node, _| old.contains_key(node));
            self.admission.postponed_until = (removed.len() < all).then_some(until);
        }
        let is_new = |node: &NodeId| !old.contains_key(node);
        let all = removed.len();
        if removed.keys().any(is_new) {
            let later = self.unapplied_removals();
            removed.retain(|node, _| !(is_new(node) && later.get(node) == Some(&None)));
        }
        self.admission.awaits_admission = removed.len() < all;
        if removed == *old {
            return;
        }
        let mut new = removed.clone();
        new.retain(|node, _| is_new(node));
        self.dispatch(Work::Membership(membership::Input::Removed(removed)));
        for (node, at) in new {
            self.notify(Notice::Removed { node, at });
            self.reject_member(node, Reason::Removed { at });
            self.dispatch(Work::Health(health::Input::Removed(node)));
        }
    }

    /// The last decision about each node among the entries that are not applied yet: the entry that
    /// removes it, or `None` for an admission.
    pub(super) fn unapplied_removals(&self) -> BTreeMap<NodeId, Option<LogIndex>> {
        let (mut removals, mut decoded) = (BTreeMap::new(), Envelope::default());
        let mut index = self.control.state().applied();
        while let Some(entry) = self.raft.entry(index.next()) {
            index = index.next();
            if decoded.read_entry(&entry.data).is_err() {
                continue;
            }
            if let control::Command::AdmitNode { node } = decoded.command {
                removals.insert(node, None);
            } else if let control::Command::RemoveNode { node } = decoded.command {
                removals.insert(node, Some(index));
            }
        }
        removals
    }

    /// Sends a node the reason, and closes the connection.
    pub(super) fn reject_member(&mut self, node: NodeId, reason: Reason) {
        // Beside the connection in use there may be a spare one.
        while let Some(link) = self.link_to_close(node) {
            self.send_over(link, node, rejection(reason));
            self.close_link(link);
        }
    }
}

/// The last message on a connection with a node that this one rejects.
pub(super) fn rejection(reason: Reason) -> Message {
    Message::Membership(membership::Message::JoinRejected(JoinRejected { reason }))
}
