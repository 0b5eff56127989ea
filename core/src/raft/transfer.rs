//! Leadership transfer (Raft thesis §3.10): to a voter that the host names, or to the most
//! up-to-date one. A leader also transfers leadership when its disk stalls, when it is a witness,
//! and before it leaves.
//!
//! The leader rejects proposals, waits until the transfer target holds its whole log, and sends it
//! `TimeoutNow`. The target campaigns at once, without a pre-vote, and gets votes even from voters
//! in contact with the leader.
//!
//! Example: n1 leads term 4, and its log ends with entry 30. The target n2 has acknowledged 28.
//!
//! 1. n1 appends nothing more. When n2 has acknowledged entry 30, n1 sends it `TimeoutNow`.
//! 2. n2 takes term 5 and sends `Vote` with `by_transfer`. n3 grants it, although n1's last
//!    heartbeat is only 20 ms old. n2 leads.
//! 3. n1 sees term 5 in the same request, steps down, and reports the transfer as done.
//!
//! Invariants:
//!
//! * I1. The leader sends `TimeoutNow` only to a voter that holds every entry durably, and not in a
//!   joint configuration: the entry that ends it would make the target's log too short to win.
//! * I2. The target has one election timeout to catch up, and one after `TimeoutNow` to campaign.
//!   Then the leader accepts proposals again, or, with a stalled disk, steps down. While the target
//!   answers, measured delays extend the first as they do an election's: it may need two syncs.
//! * I3. While long entries are in flight to the target and the log is not all committed, new
//!   proposals would wait in any case. A target that answers gets that time, and as much again.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::progress::Progress;
use super::{
    Cause, Message, Notice, Output, Raft, RaftState, TimeoutNow, TransferCause, TransferRefused,
};
use crate::id::NodeId;
use crate::time::{Deadline, Time, Wake};

/// A backlog of long entries extends a leadership transfer up to this.
pub const BACKLOG_WAIT_MAX: Duration = Duration::from_secs(8);

/// A leadership transfer under way.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Transfer {
    to: NodeId,
    why: TransferCause,
    /// The host waits for an answer.
    is_asked: bool,
    is_timeout_now_sent: bool,
    begun_at: Time,
    give_up_at: Time,
    /// `give_up_at` moves up to here while the target answers.
    give_up_at_most: Time,
}

impl Transfer {
    pub(super) fn deadline(&self) -> Deadline {
        let (at, why) = (self.give_up_at, Wake::Transfer);
        Deadline { at, why }
    }

    /// The leader steps down; `leader` leads now, if known.
    pub(super) fn on_step_down(&self, leader: Option<NodeId>, cause: Cause, out: &mut Vec<Output>) {
        // After `TimeoutNow` a higher term is the target's: no other voter campaigns against a live
        // leader.
        let is_done = self.is_timeout_now_sent && matches!(cause, Cause::HigherTerm(_));
        match is_done && leader.is_none_or(|leader| leader == self.to) {
            true => self.report_end(Ok(()), out),
            false => self.report_end(Err(TransferRefused::Deposed), out),
        }
    }

    fn report_end(&self, outcome: Result<(), TransferRefused>, out: &mut Vec<Output>) {
        let to = self.to;
        out.push(Output::Note(Notice::TransferEnded { to, outcome }));
        if self.is_asked {
            out.push(Output::Transferred(outcome.map(|()| to)));
        }
    }
}

impl Raft {
    pub(super) fn on_transfer(&mut self, now: Time, to: Option<NodeId>, members: &impl Members) {
        match self.choose_transfer_target(now, to, members) {
            Ok(target) => self.begin_transfer(now, target, TransferCause::Asked),
            Err(refused) => self.out.push(Output::Transferred(Err(refused))),
        }
    }

    /// The leader's disk has stalled, so another voter should lead. If there is no target, or none
    /// with a faster disk, this node keeps leading.
    pub(super) fn on_disk_stalled(&mut self, now: Time, members: &impl Members) {
        if let RaftState::Leader(state) = &mut self.state
            && let Some(transfer) = &mut state.transfer
        {
            // If the transfer under way fails, this node must step down.
            transfer.why = TransferCause::DiskStalled;
        } else if self.has_live_majority_of_others() && !self.are_all_disks_slow(now, members) {
            if let Ok(target) = self.choose_transfer_target(now, None, members) {
                self.begin_transfer(now, target, TransferCause::DiskStalled);
            } else if self.is_leader() && !self.voters.now().contains(&self.me) {
                // Its own removal may wait for this disk.
                self.step_down(now, Cause::DiskStalled);
            }
        }
        if let RaftState::Leader(state) = &mut self.state {
            state.stalled_at = Some(state.matched);
        }
    }

    /// Whether this node leads, and accepts no proposals because it transfers leadership.
    #[inline]
    pub(crate) fn is_transferring(&self) -> bool {
        matches!(&self.state, RaftState::Leader(state) if state.transfer.is_some())
    }

    /// Whether the other voters can elect a leader and commit without this node's disk. A silent
    /// voter counts until it is declared dead, because the others may still reach it.
    pub(super) fn has_live_majority_of_others(&self) -> bool {
        self.voters.reached(|voter| self.reachable.contains(&voter))
    }

    /// Whether every voter that could take over seems to wait for its disk as this leader does: it
    /// has acknowledged no more than the leader's own disk, nor answered the last heartbeat. Such a
    /// successor would only pass leadership on. If they stay silent the quorum check ends this
    /// leadership, and a stall that lasts is reported again. Until then, a recent slow sync of a
    /// voter counts, too: it may just have finished one.
    fn are_all_disks_slow(&self, now: Time, members: &impl Members) -> bool {
        let RaftState::Leader(state) = &self.state else {
            return false;
        };
        let is_new = state.stalled_at != Some(state.matched);
        let is_slow = |it: &Progress| {
            it.matched <= state.matched && !it.is_reachable(now, self.config.heartbeat_interval)
                || is_new && now < it.disk_slow_until
        };
        let mut followers = state.followers.iter();
        state.matched < self.log.last_index()
            && followers.all(|(node, it)| !self.may_take_over(node, members) || is_slow(it))
    }

    /// The leader transfers leadership to this node.
    pub(super) fn on_timeout_now(&mut self, now: Time, from: NodeId, call: TimeoutNow) {
        // The leader cannot know of a leave that has just begun, and would accept no proposal until
        // it gives up. So this node takes over, and passes leadership on.
        let has_just_begun_to_leave =
            now < self.accepts_transfer_until && !self.is_witness && !self.is_draining;
        let is_due = call.term == self.term
            && self.leader == Some(from)
            && from != self.me
            && (!self.should_not_lead() || has_just_begun_to_leave);
        if is_due && matches!(self.state, RaftState::Follower) && self.term.0 < u64::MAX {
            self.stats.elections_by_transfer += 1;
            self.become_candidate(now, Cause::LeadershipTransferred, true);
        }
    }

    /// A follower has acknowledged entries. If the target has begun to drain or leave since it was
    /// chosen, the transfer ends, and a leader that should not lead chooses another one.
    pub(super) fn continue_transfer(&mut self, now: Time, members: &impl Members) {
        let RaftState::Leader(state) = &self.state else {
            return;
        };
        let Some(transfer) = state.transfer.as_ref().filter(|it| !it.is_timeout_now_sent) else {
            return;
        };
        if self.may_take_over(transfer.to, members) || transfer.why == TransferCause::DiskStalled {
            return self.send_timeout_now_if_ready(now);
        }
        transfer.report_end(Err(TransferRefused::Witness), &mut self.out);
        if let RaftState::Leader(state) = &mut self.state {
            state.transfer = None;
        }
        self.transfer_if_should_not_lead(now, members);
    }

    /// Sends `TimeoutNow` once the target holds the whole log (I1).
    fn send_timeout_now_if_ready(&mut self, now: Time) {
        // After a broken connection the target must acknowledge its log again.
        let is_ready = |it: &Progress| it.is_idle() && it.matched == self.log.last_index();
        if let RaftState::Leader(state) = &mut self.state
            && let Some(transfer) = &mut state.transfer
            && !transfer.is_timeout_now_sent
            && !self.voters.is_joint()
            && state.followers.get(&transfer.to).is_some_and(is_ready)
        {
            transfer.is_timeout_now_sent = true;
            // The target's campaign deposes this leader, and fails if the log grows meanwhile.
            let timeout = self.config.election_timeout_max;
            transfer.give_up_at = now + timeout;
            let extended = now + self.jitter.extend(now, timeout, &self.config);
            transfer.give_up_at_most = transfer.give_up_at_most.min(extended);
            state.lease.end();
            let to = transfer.to;
            // The end of the target's drain may be committed, and it obeys only if it knows that.
            self.on_send_commit(to);
            self.send(to, Message::TimeoutNow(TimeoutNow { term: self.term }));
        }
    }

    /// Ends a transfer whose target does not take over in time (I2, I3).
    pub(super) fn check_transfer(&mut self, now: Time) {
        let RaftState::Leader(state) = &mut self.state else {
            return;
        };
        let timeout = self.config.election_timeout_max;
        let is_over = |transfer: &mut Transfer| {
            let progress = state.followers.get(&transfer.to);
            if self.commit < self.log.last_index()
                && progress.is_some_and(|it| it.long_round.is_some() && !it.is_catching_up())
            {
                let span = BACKLOG_WAIT_MAX.min(now.since(transfer.begun_at) * 2 + timeout);
                transfer.give_up_at_most = transfer.give_up_at_most.max(transfer.begun_at + span);
            }
            if let Some(heard) = progress.and_then(|it| it.last_contact.max(it.syncing_at)) {
                let until = transfer.give_up_at_most.min(heard + timeout);
                transfer.give_up_at = transfer.give_up_at.max(until);
            }
            transfer.give_up_at <= now
        };
        let Some(transfer) = state.transfer.take_if(is_over) else {
            return;
        };
        if let Some(progress) = state.followers.get_mut(&transfer.to) {
            progress.transfers_timed_out += 1;
        }
        // A silent target has held up the proposals only briefly, and may answer next time.
        let took = now.since(transfer.begun_at);
        state.transfer_after = now + took.min(self.jitter.extend(now, timeout, &self.config)) * 2;
        transfer.report_end(Err(TransferRefused::TimedOut), &mut self.out);
        if transfer.why == TransferCause::DiskStalled {
            self.step_down(now, Cause::DiskStalled);
        }
    }

    /// The transfer target: `to` if it can take over, or the best voter when `to` is `None`.
    fn choose_transfer_target(
        &self,
        now: Time,
        to: Option<NodeId>,
        members: &impl Members,
    ) -> Result<NodeId, TransferRefused> {
        let RaftState::Leader(state) = &self.state else {
            let leader = self.leader;
            return Err(TransferRefused::NotLeader { leader });
        };
        if let Some(transfer) = &state.transfer {
            return Err(TransferRefused::Pending { to: transfer.to });
        }
        if !self.voters.now().contains(&self.me) {
            // Its removal ends with a transfer, and two targets would split the vote.
            return Err(TransferRefused::NotLeader { leader: None });
        }
        let last_contact = |node| state.followers.get(&node)?.last_contact;
        let is_dead = |node| !self.reachable.contains(&node) && last_contact(node).is_none();
        match to {
            Some(to) if to == self.me => Err(TransferRefused::AlreadyLeads),
            Some(to) if !self.voters.now().contains(&to) => match self.reachable.contains(&to) {
                true => Err(TransferRefused::Learner),
                false => Err(TransferRefused::Unknown),
            },
            Some(to) if !self.may_take_over(to, members) => Err(TransferRefused::Witness),
            Some(to) if is_dead(to) => Err(TransferRefused::NoReachableVoter),
            Some(to) => Ok(to),
            None => {
                let timeout = self.config.election_timeout_max;
                let followers = state.followers.iter();
                let candidates = followers.filter(|(node, it)| {
                    self.may_take_over(*node, members) && it.is_reachable(now, timeout)
                });
                let best = candidates.max_by_key(|(node, it)| {
                    let recency = (it.matched >= self.commit, state.keeps_pace(it, self.commit));
                    let failures = Reverse(it.transfers_timed_out);
                    (
                        !it.is_disconnected,
                        recency,
                        failures,
                        it.matched,
                        Reverse(*node),
                    )
                });
                best.map(|(node, _)| node)
                    .ok_or(TransferRefused::NoReachableVoter)
            }
        }
    }

    fn begin_transfer(&mut self, now: Time, to: NodeId, why: TransferCause) {
        self.stats.leadership_transfers += 1;
        let give_up_at_most = now + self.extended(now, self.config.election_timeout_max);
        if let RaftState::Leader(state) = &mut self.state {
            state.transfer = Some(Transfer {
                to,
                why,
                is_asked: why == TransferCause::Asked,
                is_timeout_now_sent: false,
                begun_at: now,
                give_up_at: now + self.config.election_timeout_max,
                give_up_at_most,
            });
        }
        self.note(Notice::TransferBegun { to, why });
        self.send_timeout_now_if_ready(now);
    }
}

/// The information about other members that Raft uses when it chooses a transfer target. It is a
/// hint: no vote and no commit depends on it.
pub trait Members {
    /// Whether a node is a witness, or drains.
    fn should_not_lead(&self, node: NodeId) -> bool;
}

/// The nodes that should not lead, for a Raft that runs without a node around it.
impl Members for BTreeSet<NodeId> {
    fn should_not_lead(&self, node: NodeId) -> bool {
        self.contains(&node)
    }
}

/// A witness waits this many maximal election timeouts longer than other voters before it
/// campaigns. With fewer, it would win where another voter only needs a second attempt. Each
/// additional one lengthens the outage when only the witness can win.
pub(super) const LAST_RESORT: u32 = 4;

/// A witness: a voter that keeps the log and holds no application data.
///
/// It adds a vote at a site that cannot store data. It must be able to lead: if a leader commits an
/// entry with the witness alone and then dies, no other log is new enough to win an election. So a
/// witness leads as a last resort.
///
/// * W1. It campaigns only after [`LAST_RESORT`] election timeouts more than others.
/// * W2. While it leads, it transfers leadership to the most up-to-date voter that is no witness
///   and keeps pace with the log, and retries until that succeeds.
/// * W3. It is never a transfer target.
///
/// Which other nodes are witnesses is known only from gossip, so it is a hint. W1 and W3 rely on
/// each node's own flag.
///
/// A voter that leaves the cluster avoids leadership in the same way until it is demoted, and
/// reports that in each answer to its leader. Example: n1 leads n2 and n3, and its host calls
/// `leave`. With its next heartbeat n1 transfers leadership to n2. If n2 is leaving too, n1
/// transfers to n3. If n3 is down, n1 keeps leading, and replaces both with learners.
impl Raft {
    pub(super) fn on_witness(&mut self, now: Time) {
        self.is_witness = true;
        self.restart_election_timer(now);
    }

    /// This node begins or cancels leaving the cluster.
    pub(super) fn on_leaving(&mut self, now: Time, is_leaving: bool) {
        if mark(&mut self.leaving, self.me, is_leaving) {
            self.accepts_transfer_until = now + self.config.election_timeout_min;
            self.restart_election_timer(now);
        }
    }

    /// This node begins or cancels draining.
    pub(super) fn on_draining(&mut self, now: Time, is_draining: bool) {
        if core::mem::replace(&mut self.is_draining, is_draining) != is_draining {
            self.restart_election_timer(now);
        }
    }

    /// A follower's answer reports whether it is leaving.
    pub(super) fn on_follower_leaving(&mut self, node: NodeId, is_leaving: bool) {
        if mark(&mut self.leaving, node, is_leaving) {
            self.out.push(Output::LeavingChanged);
        }
    }

    /// Rearms the election timer, because this node's election delay has changed.
    fn restart_election_timer(&mut self, now: Time) {
        if matches!(self.state, RaftState::Follower) && !self.voters.is_only(self.me) {
            self.arm_election(now);
        }
    }

    /// Whether this node should lead only when no other voter can.
    fn should_not_lead(&self) -> bool {
        self.is_witness || self.is_draining || self.leaving.contains(&self.me)
    }

    /// Whether another node may be a transfer target (W3). One that a change removes may not.
    pub(super) fn may_take_over(&self, node: NodeId, members: &impl Members) -> bool {
        self.voters.now().contains(&node)
            && !self.leaving.contains(&node)
            && !members.should_not_lead(node)
    }

    /// How much longer than others this node waits before it campaigns (W1).
    pub(super) fn election_delay(&self) -> Duration {
        let delay = self.config.election_priority_delay;
        match self.should_not_lead() && !self.voters.is_only(self.me) {
            true => delay + self.config.election_timeout_max * LAST_RESORT,
            false => delay,
        }
    }

    /// Transfers leadership if this node should not lead (W2).
    pub(super) fn transfer_if_should_not_lead(&mut self, now: Time, members: &impl Members) {
        if !self.should_not_lead() {
            return;
        }
        let target = self.choose_transfer_target(now, None, members);
        let (RaftState::Leader(state), Ok(target)) = (&self.state, target) else {
            return;
        };
        let progress = state.followers.get(&target);
        let keeps_pace = progress.is_some_and(|it| state.keeps_pace(it, self.commit));
        // Before it commits an entry of its own term it cannot tell which voter is up to date.
        if now < state.transfer_after || !self.has_committed_in_term() || !keeps_pace {
            return;
        }
        let why = match self.is_witness {
            true => TransferCause::Witness,
            false if self.leaving.contains(&self.me) => TransferCause::Leaving,
            false => TransferCause::Draining,
        };
        self.begin_transfer(now, target, why);
    }
}

/// Puts a node into a set or takes it out; true if that changed the set.
fn mark(set: &mut BTreeSet<NodeId>, node: NodeId, is_in: bool) -> bool {
    match is_in {
        true => set.insert(node),
        false => set.remove(&node),
    }
}
