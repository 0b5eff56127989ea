//! Voter changes by joint consensus (Raft thesis §4.3). A configuration takes effect as soon as it
//! is appended.
//!
//! The leader appends the joint configuration. When that is committed, it appends the new
//! configuration. If the leader fails in between, the next one does it, so a change that has begun
//! always ends. Both entries carry the command that asked for the change; it takes effect with the
//! second.
//!
//! Example: n1 leads the voters {1, 2, 3}, and the learner n4 is to replace n3.
//!
//! 1. n1 appends entry 20 with the joint configuration of {1, 2, 3} and {1, 2, 4}. From now on it
//!    needs a majority of each set: n1 and n2 are enough, n1 and n3 are not.
//! 2. n2 acknowledges entry 20, which commits it. n1 appends entry 21 with {1, 2, 4} alone.
//! 3. n4 acknowledges entry 21, which commits it and ends the change. n3 becomes a learner when it
//!    learns that commit index.
//!
//! Invariants:
//!
//! * I1. One change at a time: the next one is refused until the last one's final entry is
//!   committed.
//! * I2. A leader that a change removes leads until that is committed, without counting itself;
//!   then it transfers leadership and steps down.
//! * I3. A voter becomes a learner only when the configuration that omits it is committed.
//! * I4. A node that becomes a voter holds almost the whole log already, so it delays no commit.
//! * I5. A change begins only while a majority of the new voters is reachable, unless it is forced.
//! * I6. A node becomes a voter only when the end of its join or rebuild is durable. Until then it
//!   ignores elections, and needs a leader to finish. As a voter, it could block the election of
//!   that leader.
//! * I7. A change begins only when a majority of the new voters has stored a recent entry, unless
//!   it is forced, or only adds voters and leaves at least three, which all answer. Otherwise disks
//!   that failed in an idle cluster could end the quorum for good.
//!
//! An idle learner answers too rarely for these checks. So the first attempt to promote it is
//! refused with `LearnerNotReady`, and the learner gets every heartbeat for a while. When the
//! change is proposed again, the learner has answered or counts as unreachable.

use alloc::vec::Vec;
use core::time::Duration;

use super::progress::Progress;
use super::{Cause, Members, Message, Notice, Output, Raft, RaftState, Rejection, TimeoutNow};
use crate::id::{LogIndex, NodeId};
use crate::payload::Payload;
use crate::settings::FORWARD_INTERVAL_MAX;
use crate::time::Time;
use crate::voters::{ChangeRefused, VoterChange, Voters};

/// A node that lacks more committed entries than this becomes a voter only if they are all recent.
/// Uncommitted ones do not count: under load the voters lack thousands of them, too.
const LAG_MAX: u64 = 256;

/// The number of concurrent changes that can wait for a test of the disks (I7).
const DISK_TESTS_MAX: usize = 16;

/// A rejected change is proposed again within this time, however the cluster is configured.
const RETRY_MAX: Duration = FORWARD_INTERVAL_MAX.saturating_mul(2);

impl Raft {
    pub(super) fn on_change(
        &mut self,
        now: Time,
        change: &VoterChange,
        data: Payload,
        is_forced: bool,
    ) {
        if !self.is_leader() || !self.has_committed_in_term() {
            // A new leader first commits an entry of its own term. Until then it cannot know
            // whether an earlier change is committed.
            let why = Rejection::NotLeading;
            return self.out.push(Output::Rejected { data, why });
        }
        if self.is_under_way(&data) {
            return;
        }
        if self.probe_learners(now, change) {
            let why = Rejection::LearnerNotReady;
            return self.out.push(Output::Rejected { data, why });
        }
        let joint = match self.check_change(now, change, is_forced) {
            Ok(joint) => joint,
            Err(why) => return self.out.push(Output::ChangeRefused { data, why }),
        };
        if !is_forced && !self.is_new_majority_ready(now, &joint.settled(), &data) {
            // The change is proposed again until the voters are ready or unreachable.
            let why = Rejection::VoterNotReady;
            return self.out.push(Output::Rejected { data, why });
        }
        self.stats.voter_changes += 1;
        self.append_own(now, data, Some(joint));
        self.stream_to_all();
    }

    /// Whether this command repeats the change that is under way.
    fn is_under_way(&self, data: &Payload) -> bool {
        let (index, _) = self.log.voters_at_end();
        let is_open = index > self.commit || self.voters.is_joint();
        is_open && self.log.entry(index).is_some_and(|it| it.data == *data)
    }

    /// Probes the connected learners that are to become voters and have not answered recently, or
    /// were still joining when they did. False if there are none, or all have been probed.
    fn probe_learners(&mut self, now: Time, change: &VoterChange) -> bool {
        let timeout = self.config.election_timeout_max;
        let mut is_deferred = false;
        for &node in &change.add {
            if self.reachable.contains(&node)
                && !self.voters.contains(node)
                && let Some((progress, mut context)) = self.follower(node)
                && !(progress.is_reachable(now, timeout) && progress.can_vote)
                && !progress.gets_every_heartbeat(now)
            {
                progress.every_heartbeat_until = Some(now + RETRY_MAX);
                context.send(node, progress, false);
                is_deferred = true;
            }
        }
        is_deferred
    }

    /// The joint configuration that begins the change, if it may begin now (I1, I4, I5, I6).
    fn check_change(
        &self,
        now: Time,
        change: &VoterChange,
        is_forced: bool,
    ) -> Result<Voters, ChangeRefused> {
        let RaftState::Leader(state) = &self.state else {
            return Err(ChangeRefused::Pending);
        };
        let (index, _) = self.log.voters_at_end();
        if index > self.commit && !mutant!(ChangesOverlap) {
            return Err(ChangeRefused::Pending);
        }
        if state.transfer.is_some() {
            return Err(ChangeRefused::HandingOver);
        }
        let next = change.apply(&self.voters)?;
        let timeout = self.config.election_timeout_max;
        let is_new = |node: &&NodeId| **node != self.me && !self.voters.contains(**node);
        for node in next.iter().filter(is_new) {
            if self.leaving.contains(node) {
                return Err(ChangeRefused::Leaving(*node));
            }
            let progress = state.followers.get(node);
            let progress = progress.filter(|it| it.is_reachable(now, timeout));
            let progress = progress.ok_or(ChangeRefused::Unreached(*node))?;
            let is_close = progress.matched.0 + LAG_MAX >= self.commit.0;
            if !(progress.can_vote && (is_close || state.keeps_pace(progress, self.commit))) {
                return Err(ChangeRefused::Behind(*node));
            }
        }
        let joint = self.voters.changing_to(next);
        // The first answer to a new leader may be on its way.
        let heartbeats = u32::try_from(state.heartbeats).unwrap_or(u32::MAX);
        let is_new_leader = self.config.heartbeat_interval.saturating_mul(heartbeats) < timeout;
        let may_answer =
            |it: &Progress| it.is_reachable(now, timeout) || is_new_leader && !it.is_disconnected;
        match is_forced || state.reached(&joint.settled(), (self.me, true), may_answer) {
            true => Ok(joint),
            false => Err(ChangeRefused::NoMajority),
        }
    }

    /// Whether a majority of the `new` voters keeps up and is connected. It may also have to store
    /// a recent entry (I7). If it has not, appends one for the change that `data` encodes.
    fn is_new_majority_ready(&mut self, now: Time, new: &Voters, data: &Payload) -> bool {
        let RaftState::Leader(state) = &mut self.state else {
            return false;
        };
        let timeout = self.config.election_timeout_max;
        let is_reachable = |it: &Progress| it.is_reachable(now, timeout);
        // A follower rejects an append without a sync, so only a match shows that it keeps up.
        let is_ready =
            |it: &Progress| is_reachable(it) && !it.is_disconnected && !it.is_catching_up();
        let is_stalled =
            state.stalled_at == Some(state.matched) && state.matched < self.log.last_index();
        if !state.reached(new, (self.me, !is_stalled), is_ready) {
            return false;
        }
        let answers = |node| state.followers.get(&node).is_some_and(is_reachable);
        let only_adds = self.voters.now().is_subset(new.now());
        if only_adds && new.now().len() > 2 && new.except(self.me).all(answers) {
            return true;
        }
        let stored = state.reached(new, (self.me, state.matched), |it| it.matched);
        let own = state.disk_tests.iter().find(|(of, _)| of == data);
        let own = own.map(|(_, test)| *test).filter(|(_, until)| now < *until);
        let is_stored = |(index, until): (LogIndex, Time)| now < until && index <= stored;
        if state.recent_entries.into_iter().chain(own).any(is_stored) {
            state.disk_tests.clear();
            return true;
        }
        if own.is_none() {
            let test = (self.log.last_index().next(), now + RETRY_MAX);
            state.disk_tests.insert(0, (data.clone(), test));
            state.disk_tests.truncate(DISK_TESTS_MAX);
            self.append_own(now, Payload::default(), None);
            self.stream_to_all();
        }
        false
    }

    /// This leader has appended an entry, which is recent for an election timeout (I7). The leader
    /// remembers two, half a timeout apart: the voters may not have stored the later one yet.
    pub(super) fn note_recent_entry(&mut self, now: Time, index: LogIndex) {
        let timeout = self.config.election_timeout_max;
        if let RaftState::Leader(state) = &mut self.state
            && let [_, (last, until)] = state.recent_entries
            && now + timeout / 2 >= until
        {
            state.recent_entries = [(last, until), (index, now + timeout)];
        }
    }

    /// Adopts the last voter configuration in the log.
    pub(super) fn adopt_voters(&mut self, now: Time) {
        let (_, voters) = self.log.voters_at_end();
        if *voters == self.voters {
            return;
        }
        self.voters = voters.clone();
        self.forget_queries();
        self.out.push(Output::Voters(self.voters.clone()));
        self.update_role(now);
    }

    /// Whether this node may campaign. It may as long as its removal is not known to be committed:
    /// it may hold entries that no other node has, and then only it can win (thesis §4.2.2).
    pub(super) fn may_campaign(&self) -> bool {
        self.rebuild.is_none() && self.is_voter_in_log(self.me)
    }

    /// Becomes learner or follower, as the voters in force and the commit index demand.
    pub(super) fn update_role(&mut self, now: Time) {
        let is_voter = self.may_campaign();
        let is_learner = matches!(self.state, RaftState::Learner);
        if let RaftState::Leader(state) = &mut self.state {
            // The leader replicates to every voter and to every reachable learner.
            let followers = &mut state.followers;
            followers.retain(|it| self.voters.contains(it) || self.reachable.contains(&it));
            let others = self.voters.except(self.me);
            let new: Vec<NodeId> = others.filter(|it| !followers.contains(it)).collect();
            new.into_iter().for_each(|it| self.resume_replication(it));
        } else if is_learner && is_voter {
            self.change_state(RaftState::Follower, Cause::VoterAdded);
            self.arm_election(now);
        } else if !is_learner && !is_voter {
            self.change_state(RaftState::Learner, Cause::VoterRemoved);
            self.election.stop();
        }
    }

    /// After a commit: ends a change whose joint configuration is committed; a leader that is no
    /// longer a voter steps down.
    pub(super) fn conclude_change(&mut self, now: Time, members: &impl Members) {
        let (index, _) = self.log.voters_at_end();
        if index > self.commit || !self.is_leader() {
            return;
        }
        if self.voters.is_joint() {
            let data = self.log.entry(index).map(|entry| entry.data.clone());
            let settled = self.voters.settled();
            self.append_own(now, data.unwrap_or_default(), Some(settled));
            self.stream_to_all();
        } else if !self.voters.contains(self.me) && index > LogIndex(0) {
            self.step_down_as_removed(now, members);
        }
    }

    fn step_down_as_removed(&mut self, now: Time, members: &impl Members) {
        let RaftState::Leader(state) = &self.state else {
            return;
        };
        let last = self.log.last_index();
        let is_ready =
            |node, it: &Progress| self.may_take_over(node, members) && it.matched == last;
        let target = state.followers.iter().find(|(to, it)| is_ready(*to, it));
        let target = target.map(|(to, _)| to);
        self.note(Notice::Removed { term: self.term });
        let Some(to) = target else {
            return self.step_down(now, Cause::VoterRemoved);
        };
        self.send(to, Message::TimeoutNow(TimeoutNow { term: self.term }));
        self.become_follower(now, self.term, None, Cause::VoterRemoved);
    }
}
