//! The bootstrap of a cluster, and how a node detects that it has lost its disk.
//!
//! A node whose log is new cannot know whether it ever had another one. If it had, it has promised
//! votes and entries that others still count on. So it takes no part in consensus, as during a
//! [`Rebuild`], and asks every node it connects to: "my log is new, its id is 7, do you know it?"
//! The id is random, and durable before it is sent.
//!
//! An example with the initial voters n1, n2 and n3, whose logs have the ids 7, 8 and 9:
//!
//! 1. All start for the first time. Each node gets an answer from both others that they know its
//!    id. It writes [`Record::Bootstrapped`] with all three ids, and votes from then on.
//! 2. n3 loses its disk and comes back with a new log, id 5. n1 and n2 know it as 9. So n3 had a
//!    log that may have promised something: a leader demotes it, and n3 catches up as a learner.
//!
//! * I1. A node bootstraps only when every other initial voter has answered that it knows the id of
//!   its log. Such a voter had not bootstrapped when this log began: it is still new, or it
//!   bootstrapped with this id. So no surviving log depends on a promise from an earlier log of
//!   this node.
//! * I2. An answer names the id it was asked about. An answer that was meant for an earlier log of
//!   this node, and arrives late, proves nothing.
//! * I3. A node that a cluster has removed gets no answer from it, only a rejection. That also
//!   proves that the cluster exists: the node neither bootstraps nor confirms the new log of
//!   another.
//!
//! `docs/decisions/014-a-cluster-is-bootstrapped-by-agreement.md` says why that is enough.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{Cause, Message, NewLog, NewLogReply, Notice, Output, Raft, Record};
use crate::id::{LogIndex, NodeId};
use crate::time::{Deadline, Time, Timer, Wake};

/// An initial voter that knows a leader queries the silent voters this many times. Then it joins
/// like any other node: a silent voter may be lost for good.
const ASKED_WITH_LEADER: u32 = 10;

/// Why a node takes no part in consensus yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Waiting {
    /// The cluster is not bootstrapped: these initial voters have not answered yet.
    InitialVoters(BTreeSet<NodeId>),
    /// `voters` does not name this node, and it has reached no cluster that it could join.
    Cluster,
    /// Its log is new, so a leader must first record that it has no vote. That needs a majority of
    /// the voters without this node.
    Leader,
    /// Its log is new, it was a voter, and its configuration does not allow an automatic rebuild.
    Consent,
    /// Its log is new, and a running cluster has removed this node.
    Admission,
}

/// Describes what the node waits for, and what an operator can do.
impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Waiting::InitialVoters(missing) => {
                let names: Vec<_> = missing.iter().map(ToString::to_string).collect();
                let names = names.join(", ");
                write!(
                    f,
                    "waits for {names} to bootstrap the cluster together: start them, and let them \
                     join a node that runs"
                )
            }
            Waiting::Cluster => f.write_str(
                "waits for a cluster to join: its configuration does not name it in `voters`, so \
                 it bootstraps none",
            ),
            Waiting::Leader => f.write_str(
                "waits for a leader to accept it as a learner, since its log is new: a majority of \
                 the voters must run without it",
            ),
            Waiting::Consent => f.write_str(
                "stays out, since its log is new and the cluster counts on an earlier one: mount \
                 the disk that holds it, or, if that is lost, start it with `rebuild = true`",
            ),
            Waiting::Admission => f.write_str(
                "stays out, since a cluster that runs has removed it: add it again on a member of \
                 that cluster, or correct its seeds and restart it",
            ),
        }
    }
}

/// What a node with a new log has found out so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Bootstrap {
    /// The initial voters that know the id of this log, each with the id of its own log if that is
    /// new.
    known_to: BTreeMap<NodeId, Option<u64>>,
    /// A member of an existing cluster that does not know the id of this log.
    unknown_to: Option<NodeId>,
    /// A member of a cluster that rejects this node as removed (I3).
    rejected_by: Option<NodeId>,
    /// A cluster counts this node among its voters.
    has_vote: bool,
    ask: Timer,
    /// How often this node has sent its query since a leader is known.
    asked_with_leader: u32,
    /// What the last notice reported.
    reported: Option<Waiting>,
}

impl Bootstrap {
    pub(super) fn deadline(&self) -> Option<Deadline> {
        self.ask.deadline(Wake::Bootstrap)
    }
}

impl Raft {
    /// Why this node takes no part in consensus yet; `None` when it does.
    #[must_use]
    pub fn waiting(&self) -> Option<Waiting> {
        self.rebuild?;
        let Some(bootstrap) = &self.bootstrap else {
            return Some(Waiting::Leader);
        };
        Some(match bootstrap.unknown_to {
            Some(_) if self.needs_consent() => Waiting::Consent,
            Some(_) => Waiting::Leader,
            None if bootstrap.rejected_by.is_some() => Waiting::Admission,
            None if self.voters.contains(self.me) => Waiting::InitialVoters(self.silent_voters()),
            None => Waiting::Cluster,
        })
    }

    /// Sets whether this node rebuilds automatically after it loses its disk. The default is true.
    pub(crate) fn rebuild_by_itself(&mut self, may: bool) {
        self.rebuilds_itself = may;
    }

    /// The initial voters that have not confirmed the id of this log.
    fn silent_voters(&self) -> BTreeSet<NodeId> {
        let known_to = self.bootstrap.as_ref().map(|it| &it.known_to);
        let is_silent = |node: &NodeId| known_to.is_none_or(|it| !it.contains_key(node));
        self.voters.except(self.me).filter(is_silent).collect()
    }

    /// Whether this node was a voter with an earlier log, as far as its peers report.
    fn had_vote(&self) -> bool {
        self.bootstrap.as_ref().is_none_or(|it| it.has_vote)
    }

    /// Whether the leader has confirmed that the cluster began with this log, so none was lost.
    fn is_known_to_leader(&self) -> bool {
        let both = self.bootstrap.as_ref().zip(self.leader);
        // An answer from the time when the leader's own log was new confirms any id.
        both.is_some_and(|(bootstrap, leader)| bootstrap.known_to.get(&leader) == Some(&None))
    }

    fn needs_consent(&self) -> bool {
        self.had_vote() && !self.rebuilds_itself && !self.is_known_to_leader()
    }

    /// Whether this node may request its demotion: a cluster runs that does not know its new log,
    /// or an initial voter stays silent although a leader exists. True also when the host has
    /// requested the rebuild.
    fn must_be_rebuilt(&self) -> bool {
        self.bootstrap.as_ref().is_none_or(|it| {
            let is_late = it.asked_with_leader >= ASKED_WITH_LEADER;
            if self.rebuilds_itself {
                return it.unknown_to.is_some() || is_late;
            }
            // Only the leader's answer counts: another node may have missed a promotion.
            let is_unknown = self.leader.is_some() && it.unknown_to == self.leader;
            is_unknown && !it.has_vote || is_late && self.is_known_to_leader()
        })
    }

    /// Arms the timer of the `NewLog` query. A single initial voter needs no answer, and does not
    /// wait.
    pub(super) fn arm_bootstrap(&mut self, now: Time) {
        if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.ask.set(match self.voters.is_only(self.me) {
                true => now,
                false => now + self.config.election_timeout_max,
            });
        }
    }

    /// Repeats the query to the reachable nodes that have not confirmed the id of this log: a
    /// message may be lost.
    pub(super) fn on_bootstrap_timer(&mut self, now: Time) {
        let Some(bootstrap) = &mut self.bootstrap else {
            return;
        };
        if !bootstrap.ask.fire(now) {
            return;
        }
        bootstrap.ask.set(now + self.config.election_timeout_max);
        bootstrap.asked_with_leader += u32::from(self.leader.is_some());
        let mut silent: Vec<NodeId> = self.reachable.keys().collect();
        let decides = self.leader.filter(|_| !self.rebuilds_itself);
        silent.retain(|it| match bootstrap.known_to.get(it) {
            Some(own) => own.is_some() && decides == Some(*it),
            None => true,
        });
        for node in silent {
            self.ask_about_log(node);
        }
        self.bootstrap_if_agreed(now);
        let waiting = self.waiting();
        if let Some(bootstrap) = &mut self.bootstrap
            && bootstrap.reported != waiting
        {
            bootstrap.reported.clone_from(&waiting);
            if let Some(waiting) = waiting {
                self.note(Notice::Waiting(waiting));
            }
        }
    }

    /// Asks a node whether it knows the id of this node's new log.
    pub(super) fn ask_about_log(&mut self, to: NodeId) {
        if let Some(rebuild) = &self.rebuild {
            self.promise(to, Message::NewLog(NewLog { id: rebuild.token }));
        }
    }

    pub(super) fn on_new_log(&mut self, from: NodeId, ask: NewLog) {
        if from == self.me {
            return;
        }
        let own = self.rebuild_token();
        let mut is_replaced = false;
        let (own, yours) = match &mut self.bootstrap {
            Some(bootstrap) => {
                let known = bootstrap.known_to.get(&from);
                is_replaced = known.is_some_and(|id| *id != Some(ask.id));
                if is_replaced {
                    // It has lost its disk since it answered.
                    bootstrap.known_to.remove(&from);
                }
                (own, bootstrap.rejected_by.is_none().then_some(ask.id))
            }
            None => (None, self.initial_voters.get(&from).copied().flatten()),
        };
        let reply = NewLogReply {
            yours,
            own,
            has_vote: self.voters.contains(from),
        };
        self.promise(from, Message::NewLogReply(reply));
        if is_replaced {
            self.ask_about_log(from);
        }
        if let Some((progress, _)) = self.follower(from) {
            progress.can_vote = false;
        }
        // The node may wait for the commit index, and heartbeats to learners are rare.
        self.resume_replication(from);
    }

    pub(super) fn on_new_log_reply(&mut self, now: Time, from: NodeId, reply: NewLogReply) {
        let (Some(rebuild), Some(bootstrap)) = (self.rebuild, &mut self.bootstrap) else {
            return;
        };
        bootstrap.rejected_by.take_if(|it| *it == from);
        if reply.yours == Some(rebuild.token) {
            // A node that is no initial voter must ask again, until the cluster exists.
            if self.voters.contains(from) && self.voters.contains(self.me) {
                bootstrap.known_to.insert(from, reply.own);
            }
            bootstrap.unknown_to.take_if(|it| *it == from);
        } else if reply.own.is_none() {
            bootstrap.known_to.remove(&from);
            bootstrap.unknown_to = Some(from);
            // An initial voter may have lost its vote while it was down, and still have its old
            // log on a disk that is not mounted. So it needs consent like a voter.
            let must_ask = !self.rebuilds_itself && self.voters.contains(self.me);
            bootstrap.has_vote |= reply.has_vote || must_ask;
            if let Some(leader) = self.leader {
                self.request_demotion(leader);
            }
        }
        self.bootstrap_if_agreed(now);
    }

    /// A member rejects this node as removed (I3). That holds until it answers or is declared dead.
    pub(super) fn on_removal_reported(&mut self, by: NodeId) {
        if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.rejected_by = Some(by);
            // So it is asked again.
            bootstrap.known_to.remove(&by);
        }
    }

    /// A node is declared dead, so the cluster it reported is no reason to wait.
    pub(super) fn forget_cluster_of(&mut self, node: NodeId) {
        if let Some(bootstrap) = &mut self.bootstrap {
            bootstrap.unknown_to.take_if(|it| *it == node);
            bootstrap.rejected_by.take_if(|it| *it == node);
        }
    }

    /// Bootstraps if all initial voters know this log (I1).
    fn bootstrap_if_agreed(&mut self, now: Time) {
        let (Some(rebuild), Some(bootstrap)) = (self.rebuild, &self.bootstrap) else {
            return;
        };
        let has_cluster = bootstrap.unknown_to.is_some() || bootstrap.rejected_by.is_some();
        if has_cluster || !self.silent_voters().is_empty() || !self.voters.contains(self.me) {
            return;
        }
        let ids = |node| match node == self.me {
            true => Some(rebuild.token),
            false => bootstrap.known_to.get(&node).copied().flatten(),
        };
        let voters: BTreeMap<_, _> = self.voters.iter().map(|it| (it, ids(it))).collect();
        (self.rebuild, self.bootstrap) = (None, None);
        self.initial_voters.clone_from(&voters);
        self.persist(Record::Bootstrapped { voters });
        self.note(Notice::Bootstrapped);
        self.update_role(now);
        self.arm_first_election(now);
        if self.leader.is_none() {
            // There is no leader, and all voters get here at about the same time: they campaign in
            // turn.
            let before = self.voters.iter().filter(|node| *node < self.me).count();
            let rank = u32::try_from(before).unwrap_or(u32::MAX);
            self.expedite_election(now, Cause::Bootstrapped, rank);
        }
    }
}

/// The progress of this node's rebuild.
///
/// A voter that loses its disk forgets the votes it gave and the entries it acknowledged. Its peers
/// rebuild it under the id it had.
///
/// A node that forgets a promise may break it. So a rebuilding node first sends nothing: to the
/// others it looks like a crashed node, which Raft allows. It waits for a leader and asks it to
/// demote this node with an entry of the log. The entry carries a random token
/// ([`Record::Rebuild`]), so it was provably written after the loss. A majority of the old voters
/// without this node must commit it; then no node relies on the lost promises. The node is a new
/// learner, which can be promoted like any other once it has acknowledged that its rebuild is
/// complete.
///
/// * R1. The node answers nothing until a leader of its current or a later term reports the entry
///   as committed. So its acknowledgements cannot help a leader that was deposed before that.
/// * R2. The node neither votes nor campaigns before its own log holds the entry: an older log may
///   name replaced voters, and this node may have acknowledged their replacement.
/// * R3. The node knows that it is being rebuilt until the end of the rebuild is durable. A
///   snapshot that replaces the earlier records repeats it.
///
/// `docs/decisions/010-a-lost-voter-is-rebuilt.md` says why that is enough.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Rebuild {
    pub(super) token: u64,
    /// The entry that demoted this node, as the leader answered.
    demoted_at: Option<LogIndex>,
    /// A leader has shown that it is committed.
    is_demotion_committed: bool,
    /// A notice has reported that this node waits.
    is_reported: bool,
}

impl Rebuild {
    pub(super) fn of(token: u64) -> Rebuild {
        Rebuild {
            token,
            ..Rebuild::default()
        }
    }
}

impl Raft {
    /// Whether this node is being rebuilt, or may have to be: then it does not vote, whatever its
    /// log says.
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        self.rebuild.is_some()
    }

    /// While this node is rebuilding: the token of the loss, or the id of a new log.
    #[must_use]
    pub fn rebuild_token(&self) -> Option<u64> {
        self.rebuild.map(|rebuild| rebuild.token)
    }

    /// Whether the cluster counts on this node's vote though it does not vote yet: because it voted
    /// with a log that is lost, or because it is an initial voter that still waits for the others.
    pub(crate) fn old_vote_counts(&self) -> bool {
        let is_open = |rebuild: Rebuild| rebuild.demoted_at.is_none();
        let is_initial = self.voters.contains(self.me);
        self.rebuild.is_some_and(is_open) && (self.had_vote() || is_initial)
    }

    /// Asks the leader to demote this node, whose log is lost, unless it is demoted already.
    fn request_demotion(&mut self, leader: NodeId) {
        // A node that never voted joins in the same way, but has lost nothing worth a notice.
        let (had_vote, must) = (self.had_vote(), self.must_be_rebuilt());
        let rebuild = self.rebuild.as_mut().filter(|_| must);
        let Some(rebuild) = rebuild.filter(|it| it.demoted_at.is_none()) else {
            return;
        };
        let token = rebuild.token;
        self.out.push(Output::DemotionNeeded { token });
        if had_vote && !rebuild.is_reported {
            rebuild.is_reported = true;
            self.note(Notice::Rebuilding { leader });
        }
    }

    /// The control log has demoted this node.
    pub(super) fn on_demoted(&mut self, at: LogIndex) {
        let Some(rebuild) = &mut self.rebuild else {
            return;
        };
        rebuild.demoted_at = Some(at);
        let token = rebuild.token;
        if self.bootstrap.take().is_some() {
            // This log now belongs to an existing cluster, so it is not new.
            self.persist(Record::Rebuild { token });
        }
        // The leader's next heartbeat for a learner may be a second away; the query triggers one
        // now.
        if let Some(leader) = self.leader {
            self.ask_about_log(leader);
        }
    }

    /// Whether a rebuilding node ignores a message. It may still learn from it who leads.
    pub(super) fn ignores_while_rebuilding(
        &mut self,
        now: Time,
        from: NodeId,
        message: &Message,
    ) -> bool {
        let Some(rebuild) = self.rebuild else {
            return false;
        };
        let (term, committed) = match message {
            Message::Append(append) => (append.term, append.commit),
            Message::Heartbeat(heartbeat) => (heartbeat.term, heartbeat.commit),
            Message::InstallSnapshot(install) => (install.term, install.commit),
            Message::PreVote(_)
            | Message::PreVoteReply(_)
            | Message::Vote(_)
            | Message::VoteReply(_)
            | Message::TimeoutNow(_) => return true,
            // A late answer to an earlier boot counts only for its term.
            Message::AppendReply(_) | Message::SnapshotReply(_) => return false,
            // They promise nothing.
            Message::ReadIndex(_)
            | Message::ReadIndexReply(_)
            | Message::LeaderStepDown(_)
            | Message::NewLog(_)
            | Message::NewLogReply(_)
            | Message::VoterQuery(_)
            | Message::VoterInfo(_) => return false,
        };
        if rebuild.is_demotion_committed {
            return false;
        }
        let is_old = term < self.term || self.is_conflicting_leader(from, term);
        if is_old || !self.is_eligible(now, from, term) {
            return true;
        }
        self.on_leader_contact(now, from, term);
        self.request_demotion(from);
        let is_demotion_committed = rebuild.demoted_at.is_some_and(|at| committed >= at);
        if let Some(rebuild) = &mut self.rebuild {
            rebuild.is_demotion_committed = is_demotion_committed;
        }
        !is_demotion_committed
    }

    /// After a commit: the node may vote like any other once its log holds the entry (R2).
    pub(super) fn conclude_rebuild(&mut self, now: Time) {
        if let Some(rebuild) = self.rebuild
            && let Some(at) = rebuild.demoted_at
            && at <= self.commit
        {
            self.rebuild = None;
            self.persist(Record::Rebuilt);
            if rebuild.is_reported {
                self.note(Notice::Rebuilt { at });
            }
            self.update_role(now);
        }
    }
}
