//! Which nodes this node accepts as leader or candidate, and how far others can raise its term.
//!
//! Any node of the cluster can send entries and ask for votes. If that were enough, one message of
//! a hostile node would end all elections (with a term of 2^64 - 1), or commit its entries. So a
//! node accepts voters only. Its log says who votes, but the log may be old.
//!
//! An example: n1, n2 and n3 vote. While n3 is down n4 and n5 become voters, then n1 and n2 fail.
//!
//! 1. n4 asks n3 for its vote. The log of n3 does not name n4. So n3 refuses, and asks all nodes it
//!    is connected with whether n4 votes ([`VoterQuery`]).
//! 2. n5 answers "yes, and my log reaches entry 70" ([`VoterInfo`]). The last change of the voters
//!    that n3 knows is entry 12, so the answer of n5 counts.
//! 3. n4 asks again after its next election timeout, and n3 votes for it.
//!
//! * I1. A node accepts voters that its own log names, including those of uncommitted changes.
//! * I2. It accepts another node if a voter that its log names confirms that the node votes, or if
//!   more than half of the connected nodes do. The node in question is not asked: one liar is never
//!   enough.
//! * I3. An answer does not count if its sender has no log, or a log that ends before the last
//!   change of the voters that this node knows.
//! * I4. A node with an empty log trusts its seeds as if they were voters. If no answer counts and
//!   the configuration names no voter, it accepts the first leader.
//! * I5. No message raises the term by more than [`TERM_LEAP_MAX`], from any sender. A node whose
//!   own term is further ahead than that takes no part until it is rebuilt (`bootstrap`).
//! * I6. A node without a vote cannot depose a leader. If its term is slightly higher, it was a
//!   voter once. Then the leader is elected again, above that term, at most once a minute, and only
//!   while a majority answers it.
//! * I7. While voters reject a node, only a voter can confirm another node to it. Honest members
//!   reject it too, so those that are still connected with it may all be liars.
//!
//! Deliberately absent: proofs. A Byzantine voter can always break Raft.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use super::{Cause, Message, PeerFault, Raft, RaftState, VoterInfo, VoterQuery};
use crate::id::{LogIndex, NodeId, Term};
use crate::time::Time;

/// The most that one message can raise the term by: a month of continuous elections. So no message
/// can raise it to the highest term, after which no election is possible.
const TERM_LEAP_MAX: u64 = 1 << 24;
/// A node that has no term yet accepts any term up to this one.
const FIRST_TERM_MAX: u64 = 1 << 48;
/// A leader is re-elected above the term of a non-voter that is at most this many terms ahead (I6).
/// A former voter is one or two ahead.
const REELECTION_LEAP_MAX: u64 = 100;
/// The shortest time between two such re-elections.
const REELECTION_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of pending queries; the oldest is dropped first.
const QUERIES_MAX: usize = 16;
/// The maximum number of recipients of one query: voters that the log names, then a random sample.
const ASKED_MAX: usize = 15;
/// The maximum number of seeds that a node with an empty log trusts.
const INTRODUCERS_MAX: usize = 64;

/// Peers' answers about nodes that act as voters although this node's log does not name them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Eligibility {
    queries: BTreeMap<NodeId, PendingQuery>,
    /// The nodes that answered at the host's seeds. Some of them may have no log, or an old one.
    introducers: BTreeSet<NodeId>,
    /// A voter has rejected this node, and no voter has admitted it since (I7).
    is_rejected: bool,
    /// When this leader was last elected again for a node without a vote.
    reelected_at: Option<Time>,
}

/// A query whether one node is a voter.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PendingQuery {
    asked_at: Time,
    /// The queried peers whose answers count (I3), and whether each has confirmed the node.
    answers: BTreeMap<NodeId, bool>,
    /// The peers that denied it. One peer may lag, so the node in question is reported as faulty
    /// only if all deny it, or if the query ends without a confirmation.
    denied_by: BTreeSet<NodeId>,
}

impl Raft {
    /// Whether this node may follow or elect `node` in `term`. If it does not know, it queries its
    /// peers, at most once per election timeout, and uses their answers for the next message.
    pub(super) fn is_eligible(&mut self, now: Time, node: NodeId, term: Term) -> bool {
        self.end_rejection_if_voter(node);
        let is_accepted = self.leader == Some(node) && self.term == term;
        if is_accepted || self.is_trusted(node) || self.is_confirmed(node) {
            return true;
        }
        let last = self.eligibility.queries.get(&node);
        let pause = self.config.election_timeout_max;
        if last.is_none_or(|it| now.since(it.asked_at) >= pause) {
            if last.is_some_and(|it| !it.denied_by.is_empty()) {
                self.fault(node, PeerFault::NoVoter);
            }
            self.ask_about(now, node);
        }
        self.is_confirmed(node)
    }

    /// Whether a node is a voter according to this node's log, including uncommitted changes.
    #[must_use]
    pub fn is_voter_in_log(&self, node: NodeId) -> bool {
        self.log.may_vote(node, self.commit)
    }

    /// Whether this node accepts `node`, and its confirmations of others, without a query.
    fn is_trusted(&self, node: NodeId) -> bool {
        let is_new = self.log.last_index() == LogIndex(0);
        self.is_voter_in_log(node) || is_new && self.eligibility.introducers.contains(&node)
    }

    /// Whether peers confirm that a node votes (I2, I4, I7).
    fn is_confirmed(&self, node: NodeId) -> bool {
        let Some(PendingQuery { answers, .. }) = self.eligibility.queries.get(&node) else {
            return false;
        };
        if answers.is_empty() {
            let is_new = self.log.last_index() == LogIndex(0);
            return is_new && self.voters.except(self.me).next().is_none();
        }
        let agree = || answers.iter().filter(|(_, agrees)| **agrees);
        let most_agree = !self.eligibility.is_rejected && 2 * agree().count() > answers.len();
        most_agree || agree().any(|(from, _)| self.is_trusted(*from))
    }

    fn ask_about(&mut self, now: Time, node: NodeId) {
        let others = self.reachable.keys();
        let mut others: Vec<NodeId> = others.filter(|it| *it != node).collect();
        if others.len() > ASKED_MAX {
            self.random.shuffle(&mut others);
            others.sort_by_key(|it| !self.is_voter_in_log(*it));
            others.truncate(ASKED_MAX);
        }
        let pending = PendingQuery {
            asked_at: now,
            answers: others.iter().map(|it| (*it, false)).collect(),
            denied_by: BTreeSet::new(),
        };
        let queries = &mut self.eligibility.queries;
        queries.insert(node, pending);
        if queries.len() > QUERIES_MAX
            && let Some((&oldest, _)) = queries.iter().min_by_key(|(_, it)| it.asked_at)
        {
            queries.remove(&oldest);
        }
        for to in others {
            self.send(to, Message::VoterQuery(VoterQuery { node }));
        }
    }

    pub(super) fn on_voter_query(&mut self, from: NodeId, query: VoterQuery) {
        let message = Message::VoterInfo(VoterInfo {
            node: query.node,
            has_vote: self.is_voter_in_log(query.node),
            last_index: self.log.last_index(),
        });
        self.send(from, message);
    }

    pub(super) fn on_voter_info(&mut self, from: NodeId, info: VoterInfo) {
        self.end_rejection_if_voter(from);
        let last_change = self.log.committed_config_index(self.commit);
        let can_tell = info.last_index >= last_change.max(LogIndex(1));
        let Some(pending) = self.eligibility.queries.get_mut(&info.node) else {
            return;
        };
        let Some(agrees) = pending.answers.get_mut(&from) else {
            return;
        };
        if !can_tell {
            pending.answers.remove(&from);
        } else if info.has_vote {
            *agrees = true;
        } else {
            pending.denied_by.insert(from);
            if pending.denied_by.len() >= pending.answers.len() {
                pending.denied_by.clear();
                self.fault(info.node, PeerFault::NoVoter);
            }
        }
    }

    pub(super) fn on_rejected_by(&mut self, node: NodeId) {
        self.eligibility.is_rejected |= node != self.me && self.is_voter_in_log(node);
    }

    /// Whether a voter has rejected this node, and no voter has admitted it since (I7).
    #[must_use]
    pub fn is_rejected(&self) -> bool {
        self.eligibility.is_rejected
    }

    /// A voter that sends Raft messages to this node has admitted it again.
    fn end_rejection_if_voter(&mut self, from: NodeId) {
        if self.eligibility.is_rejected && from != self.me && self.is_voter_in_log(from) {
            self.eligibility.is_rejected = false;
        }
    }

    /// The host joined the cluster through this node.
    pub(super) fn on_introduced(&mut self, by: NodeId) {
        let introducers = &mut self.eligibility.introducers;
        if introducers.len() >= INTRODUCERS_MAX {
            introducers.pop_last();
        }
        introducers.insert(by);
    }

    /// The voters in this node's log have changed, so the answers are stale.
    pub(super) fn forget_queries(&mut self) {
        self.eligibility.queries.clear();
    }

    /// Whether the term of a message is too far ahead to result from elections (I5).
    pub(super) fn is_leap(&self, message: &Message) -> bool {
        let most = match self.term {
            Term(0) => FIRST_TERM_MAX,
            Term(own) => own.saturating_add(TERM_LEAP_MAX),
        };
        message.term().is_some_and(|term| term.0 > most)
    }

    /// A reply carries a higher term. A voter's term is adopted; for other senders see I6.
    pub(super) fn on_later_term(&mut self, now: Time, from: NodeId, term: Term) {
        if self.is_voter_in_log(from) {
            return self.adopt_term(now, term);
        }
        let RaftState::Leader(state) = &self.state else {
            return;
        };
        // Without recent answers of a majority, the node may follow the successor of this leader.
        let recent = 2 * self.config.heartbeat_interval;
        if state.quorum_end(now, self.me, &self.voters, recent) <= Some(now) {
            return;
        }
        let reelected_at = self.eligibility.reelected_at;
        let is_due = reelected_at.is_none_or(|at| now.since(at) >= REELECTION_INTERVAL);
        if !is_due || term.0 - self.term.0 > REELECTION_LEAP_MAX {
            return self.fault(from, PeerFault::NoVoter);
        }
        self.eligibility.reelected_at = Some(now);
        self.adopt_term(now, term);
        if matches!(self.state, RaftState::Follower) {
            // Campaign as in a transfer: the voters are in contact with this node as their leader,
            // and would refuse an ordinary request.
            self.become_candidate(now, Cause::HigherTerm(term), true);
        }
    }
}
