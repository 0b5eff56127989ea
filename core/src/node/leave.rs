//! A node leaves: it transfers its vote and its leadership first, then announces the leave.
//!
//! Example: n1 to n5 vote, n6 is a learner, and the host of n1 calls `leave`. If n1 leads, it
//! transfers leadership; if it follows, it tells its leader in the answer to the next heartbeat.
//! The leader replaces n1 with n6 by a log entry. n1 learns that this entry is committed and who
//! leads now. It finishes the commands and reads that need its log, and tells the members that it
//! has left.
//!
//! * I1. A node has left only when the committed voters do not include it, so it never leads again.
//!   The exception is the last voter, when no other member stays. A restart empties the list of
//!   members, so it then waits for a list from one of its seeds.
//! * I2. Until then it is a member like any other and votes. After `membership.leave_timeout` it
//!   stays one, and its host gets the reason.
//! * I3. A node does not begin to leave while the other voters have a majority only through it.
//! * I4. Once its vote is gone, it refuses commands and reads that need its log. It waits for
//!   earlier ones until `leave_timeout`, because the leader sends no entries after the leave.

use alloc::vec::Vec;

use super::dispatch::{REVIEW_PLACEMENT, Work};
use super::{Command, Node, Refusal};
use crate::id::{NodeId, Ticket};
use crate::membership::State;
use crate::quorum::majority;
use crate::time::{Deadline, Time, Wake};
use crate::{control, gossip, membership, raft};

/// A leave that is not answered yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Leave {
    pub(super) ticket: Ticket,
    since: Time,
    /// The node had a vote when it began to leave.
    had_vote: bool,
    stage: Stage,
}

/// The stages of a leave, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Stage {
    /// The node hands over its vote.
    HandingOver,
    /// It waits for the commands and reads that need its log (I4).
    Finishing,
    /// It tells the members.
    Announced,
}

impl Node {
    /// Begins a leave, unless the other voters need this node as their bridge (I3).
    pub(super) fn on_leave(&mut self, ticket: Ticket) {
        if self.view().is_only_bridge_after_leave() {
            return self.reply(ticket, Err(Refusal::OnlyBridge));
        }
        self.leaving = Some(Leave {
            ticket,
            since: self.now,
            had_vote: self.has_vote(),
            stage: Stage::HandingOver,
        });
        self.set_leaving(true);
    }

    /// The host wants to join: the node stops leaving. A leave that is not announced yet goes on.
    pub(super) fn cancel_leave(&mut self) {
        if self.leaving.is_none_or(|it| it.stage == Stage::Announced) {
            self.set_leaving(false);
        }
    }

    /// Whether a leave rules out a command. Its answer would depend on this node's members or log,
    /// which stop following the cluster. Only the log of the last voter stays current. The leader
    /// answers other proposals, such as the release of a role.
    pub(super) fn is_refused_by_leave(&self, command: &Command) -> bool {
        let is_finishing = self.leaving.is_some_and(|it| it.stage == Stage::Finishing);
        if !is_finishing && !self.membership.has_left() {
            return false;
        }
        let needs_log = matches!(
            command,
            Command::ReadLatest { .. }
                | Command::ConfirmRead
                | Command::Propose {
                    command: control::Command::Machine(_),
                    ..
                }
        );
        matches!(command, Command::AddNode { .. }) || needs_log && !self.raft.is_only_voter()
    }

    /// The next time at which a pending leave can continue, or times out.
    pub(super) fn leave_deadline(&self) -> Option<Deadline> {
        let leave = self.leaving.filter(|it| it.stage < Stage::Announced)?;
        let (known, end) = self.leave_times(leave);
        let (at, why) = (if self.now < known { known } else { end }, Wake::Membership);
        Some(Deadline { at, why })
    }

    /// Returns when no leader can promote this node any longer, and when the leave times out. A
    /// promotion needs a recent answer of this node, and its answers now say that it leaves.
    fn leave_times(&self, leave: Leave) -> (Time, Time) {
        let end = leave.since + self.config.membership.leave_timeout;
        let known = leave.since + self.config.raft.election_timeout_max;
        (known.min(end), end)
    }

    /// After each step: announces the leave once the vote is handed over, or fails it on timeout.
    pub(super) fn poll_leave(&mut self) {
        let Some(mut leave) = self.leaving.filter(|it| it.stage < Stage::Announced) else {
            return;
        };
        let (known, end) = self.leave_times(leave);
        let knows_all = !self.has_restarted || known <= self.now && !self.membership.awaits_seeds();
        let is_last = self.raft.is_only_voter() && knows_all && !cluster!(self).has_others();
        let has_new_leader = leave.had_vote && self.raft.soft_state().leader.is_some();
        let is_free = !self.has_vote() && (has_new_leader || known <= self.now);
        if is_free || is_last || mutant!(LeavesWithVote) {
            let awaits_log = !self.reading.is_empty() || self.control.awaits_machine_reply();
            if awaits_log && !is_last && self.now < end {
                leave.stage = Stage::Finishing;
                self.leaving = Some(leave);
                return;
            }
            leave.stage = Stage::Announced;
            self.leaving = Some(leave);
            self.dispatch(Work::Gossip(gossip::Input::Leaving));
            self.dispatch(Work::Membership(membership::Input::Leave));
            self.dispatch(REVIEW_PLACEMENT);
        } else if end <= self.now {
            self.leaving = None;
            self.set_leaving(false);
            self.reply(leave.ticket, Err(self.still_votes()));
        }
    }

    /// Whether this node is one of the committed voters, as far as it knows. One that is being
    /// rebuilt may become a voter before it knows that its old vote is gone.
    fn has_vote(&self) -> bool {
        let is_learner = self.raft.soft_state().role == raft::Role::Learner;
        let is_voter = self.raft.voters().contains(self.me.node);
        !is_learner || is_voter || self.raft.old_vote_counts()
    }

    /// Tells Raft and placement, which hand over the vote, whether this node is leaving.
    fn set_leaving(&mut self, is_leaving: bool) {
        self.dispatch(Work::Raft(raft::Input::Leaving(is_leaving)));
        self.dispatch(REVIEW_PLACEMENT);
    }

    /// The refusal for a leave that timed out, with the likely cause.
    fn still_votes(&self) -> Refusal {
        let others: Vec<NodeId> = self.raft.voters().except(self.me.node).collect();
        let is_live = |node: &&NodeId| {
            let member = self.membership.member(**node);
            member.is_some_and(|member| member.state == State::Alive)
        };
        Refusal::StillVotes {
            leader: self.raft.soft_state().leader,
            live: others.iter().filter(is_live).count(),
            needed: majority(others.len()),
        }
    }
}
