//! Elections (Raft thesis §3.4, §9.6) and the changes of role.
//!
//! A voter without a leader first asks whether it could win (pre-vote, which changes nothing
//! anywhere), then takes a new term, votes for itself and, once that is durable, asks for votes
//! (I2). Without check-quorum, a leader that can send but not receive stays leader. Without
//! pre-vote, a node that receives nothing raises the term for ever. Together they are stable, so
//! neither can be turned off.
//!
//! Several voters may lose the leader at the same moment. During the pre-vote, the one with the
//! older log yields, or else the one with the higher id. If they split the vote all the same, they
//! try again after a short random pause, not after another election timeout.
//!
//! A follower whose connection to the leader breaks campaigns early: with the preset `lan` within
//! 50 ms, and within 5 ms once the leader's address refuses a new connection. If it grants a
//! pre-vote first, it gives that election 50 ms before it campaigns.
//!
//! Example: n1 led term 4 and has crashed. The logs of n2 and n3 end with entry 9 of term 4.
//!
//! 1. After 180 ms of silence n2 times out and sends `PreVote` for term 5. It stays in term 4.
//! 2. n3 grants it: its leader has been silent for more than 150 ms too, and its log is no newer
//!    than n2's. n2 now knows that a majority would vote for it.
//! 3. n2 takes term 5 and votes for itself. When that is durable, it sends `Vote`.
//! 4. n3 takes term 5, makes its vote for n2 durable, and replies. With two of three votes n2
//!    leads. It appends the empty entry 10, and the `Append` tells n3 who leads.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::time::Duration;

use super::{
    Cause, LeaderStepDown, Message, Notice, Output, PreVote, PreVoteReply, Raft, RaftState, Record,
    Unconfirmed, Vote, VoteReply,
};
use crate::id::{NodeId, Term};
use crate::quorum::Verdict;
use crate::time::Time;

/// The answers of the voters to one vote request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Votes {
    answers: BTreeMap<NodeId, bool>,
    /// This pre-candidate yields to a rival.
    gives_way: bool,
}

impl Votes {
    /// A grant is final: a late refusal answers an earlier request.
    fn record(&mut self, voter: NodeId, granted: bool) {
        let answer = self.answers.entry(voter).or_insert(granted);
        *answer |= granted;
    }

    fn count(&self, granted: bool) -> u32 {
        let answers = self.answers.values().filter(|it| **it == granted);
        u32::try_from(answers.count()).unwrap_or(u32::MAX)
    }

    pub(super) fn is_granted_by(&self, voter: NodeId) -> bool {
        self.answers.get(&voter) == Some(&true)
    }
}

/// Recent events that affect this node's next campaign.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct ElectionHistory {
    /// When the election timer was last armed: the start of the silence that it measures.
    quiet_since: Time,
    /// Why this node campaigns before the timeout, if it does.
    expedited_by: Option<Cause>,
    /// Until then this node does not campaign against the voter whose pre-vote it has granted.
    gives_way_until: Time,
    /// The last pre-vote that came while this node had a leader: when, and from which node.
    refused_pre_vote: Option<(Time, NodeId, PreVote)>,
    /// The last term that is known to have begun with a leadership transfer.
    transfer_term: Option<Term>,
    /// Failed elections of this node in a row.
    pub(super) attempts: u32,
}

impl ElectionHistory {
    pub(super) fn starting_at(now: Time) -> ElectionHistory {
        ElectionHistory {
            quiet_since: now,
            ..ElectionHistory::default()
        }
    }
}

impl Raft {
    /// Whether the current term began with a leadership transfer. Only voters learn that.
    pub(crate) fn is_term_by_transfer(&self) -> bool {
        self.history.transfer_term == Some(self.term)
    }

    /// A single voter campaigns at once. With leases it waits until it may vote again, since a
    /// leader that has just removed itself may still answer reads.
    pub(super) fn arm_first_election(&mut self, now: Time) {
        if !self.voters.is_only(self.me) {
            return self.arm_election(now);
        }
        let at = self.no_vote_until.map_or(now, |until| until.max(now));
        self.election.set(at);
    }

    /// Arms the election timer with a new random timeout, if this node votes.
    pub(super) fn arm_election(&mut self, now: Time) {
        self.history.quiet_since = now;
        self.history.expedited_by = None;
        self.draw_election_timeout(now);
    }

    fn draw_election_timeout(&mut self, now: Time) {
        if self.may_campaign() {
            let (config, random) = (&self.config, &mut self.random);
            let drawn = random.span(config.election_timeout_min, config.election_timeout_max);
            let timeout = self.extended(now, drawn) + self.election_delay();
            self.election.set(self.history.quiet_since + timeout);
        }
    }

    /// An election timeout, extended for the measured delays.
    pub(super) fn extended(&self, now: Time, timeout: Duration) -> Duration {
        self.jitter.extend(now, timeout, &self.config)
    }

    pub(super) fn on_election_timeout(&mut self, now: Time) {
        if self.leader.is_none() {
            self.jitter.count_slow_sync(now);
        }
        let least = self.extended(now, self.config.election_timeout_min);
        let silence = now.since(self.history.quiet_since);
        if silence < least && self.history.expedited_by.is_none() && !self.voters.is_only(self.me) {
            // Delays have grown since the timeout was drawn, perhaps with this very tick.
            return self.draw_election_timeout(now);
        }
        let cause = match &self.state {
            RaftState::Follower => self.history.expedited_by.unwrap_or(Cause::Silence(silence)),
            RaftState::Candidate(votes) if !votes.is_granted_by(self.me) => {
                // The candidate's own vote is not durable yet. The vote of a new term would only
                // queue after it.
                let again = self.extended(now, self.config.election_timeout_max);
                return self.election.set(now + again);
            }
            RaftState::PreCandidate(_) | RaftState::Candidate(_) => {
                self.note_repetition();
                Cause::ElectionLost
            }
            RaftState::Learner | RaftState::Leader(_) => return,
        };
        self.become_pre_candidate(now, cause);
    }

    pub(super) fn on_pre_vote(&mut self, now: Time, from: NodeId, ask: PreVote) {
        if from == self.me {
            return;
        }
        let has_leader = self.has_leader_contact(now);
        if has_leader {
            self.history.refused_pre_vote = Some((now, from, ask.clone()));
        }
        let granted = ask.term > self.term
            && !has_leader
            && !self.withholds_votes(now)
            && self.log.is_no_newer_than(ask.last_term, ask.last_index)
            && self.is_eligible(now, from, ask.term);
        if granted && let RaftState::PreCandidate(votes) = &mut self.state {
            // Of two pre-candidates, the one with the older log or the higher id yields. It
            // receives the rival's request before the rival's reply.
            let log_end = (self.log.last_index(), self.log.last_term());
            votes.gives_way |= (ask.last_index, ask.last_term) != log_end || from < self.me;
        }
        if granted && self.history.expedited_by == Some(Cause::LeaderDown) {
            // The rival sends `Vote` only once its own vote is durable. A campaign that began
            // meanwhile would split the vote.
            self.history.gives_way_until = now + self.turn();
            self.election.postpone(self.history.gives_way_until);
        }
        let term = if granted { ask.term } else { self.term };
        self.send(from, Message::PreVoteReply(PreVoteReply { term, granted }));
    }

    /// The time that an early election is expected to take at most.
    fn turn(&self) -> Duration {
        self.config.election_timeout_min / 3
    }

    /// Campaigns again after a split vote, sooner than a full election timeout. The pause is long
    /// enough for the voters to make their votes durable, so that the rival can still win.
    fn campaign_again_soon(&mut self, now: Time) {
        let pause = self.config.election_timeout_min / 6;
        let waited = now.since(self.history.quiet_since);
        let syncs = self.jitter.longest(now).max(waited) * 2;
        let earliest = pause.max(syncs);
        self.campaign_within(now, Cause::ElectionLost, (earliest, earliest + pause));
    }

    pub(super) fn on_pre_vote_reply(&mut self, now: Time, from: NodeId, reply: PreVoteReply) {
        // Only voters count.
        if from == self.me || !self.voters.contains(from) {
            return;
        }
        if !reply.granted && reply.term > self.term {
            return self.adopt_term(now, reply.term);
        }
        let RaftState::PreCandidate(votes) = &mut self.state else {
            return;
        };
        if votes.gives_way || reply.granted && reply.term != self.term.next() {
            return;
        }
        votes.record(from, reply.granted);
        self.count_pre_votes(now);
    }

    pub(super) fn on_vote(&mut self, now: Time, from: NodeId, ask: Vote) {
        if from == self.me {
            return;
        }
        let has_leader = self.has_leader_contact(now);
        let withholds = self.withholds_votes(now) && !ask.by_transfer;
        let keeps_term = has_leader && !ask.by_transfer || withholds;
        let counts = ask.term == self.term || ask.term > self.term && !keeps_term;
        let counts = counts && self.is_eligible(now, from, ask.term);
        if ask.term > self.term && counts {
            self.adopt_term(now, ask.term);
        }
        if ask.by_transfer && counts {
            self.history.transfer_term = Some(self.term);
        }
        let is_free = self.vote.is_none() && self.leader.is_none();
        let granted = counts
            && !withholds
            && (is_free || self.vote == Some(from))
            && self.log.is_no_newer_than(ask.last_term, ask.last_index);
        if granted {
            return self.grant_vote(now, from);
        }
        if counts && matches!(self.state, RaftState::Candidate(_)) {
            self.campaign_again_soon(now);
        }
        self.send(from, self.vote_reply(false));
    }

    pub(super) fn on_vote_reply(&mut self, now: Time, from: NodeId, reply: VoteReply) {
        if from != self.me && !self.voters.contains(from) {
            return;
        }
        if reply.term > self.term {
            return self.adopt_term(now, reply.term);
        }
        self.measure_late_vote(now, reply.term);
        let RaftState::Candidate(votes) = &mut self.state else {
            return;
        };
        if reply.term < self.term {
            return;
        }
        votes.record(from, reply.granted);
        if from == self.me {
            // The request leaves only now, and the others' disks may take as long.
            let took = now.since(self.history.quiet_since);
            self.jitter.on_delay(now, took);
            self.arm_election(now);
        }
        self.count_votes(now);
    }

    /// A vote or a refusal that arrives after its election has ended, while there is still no
    /// leader, shows that elections need more time.
    fn measure_late_vote(&mut self, now: Time, term: Term) {
        let is_in_time = term == self.term && matches!(self.state, RaftState::Candidate(_));
        if !is_in_time
            && self.leader.is_none()
            && let Some(took) = self.jitter.since_campaign(now, term)
            // A faster vote missed the election because of a rival, not because of a delay.
            && took >= self.extended(now, self.config.election_timeout_min)
        {
            self.jitter.on_delay(now, took);
        }
    }

    fn count_votes(&mut self, now: Time) {
        let RaftState::Candidate(votes) = &self.state else {
            return;
        };
        let verdict = self.tally(votes);
        if verdict == Verdict::Won && votes.is_granted_by(self.me) {
            self.become_leader(now, &votes.clone());
        } else if verdict == Verdict::Lost {
            self.become_follower(now, self.term, None, Cause::ElectionLost);
        }
    }

    /// The leader is reported down or has stepped down: others may be elected, and this node
    /// campaigns early, after `rank` others.
    pub(super) fn expedite_election(&mut self, now: Time, cause: Cause, rank: u32) {
        self.last_contact = None;
        let turn = self.turn();
        let earliest = turn.saturating_mul(rank);
        // Each voter has a different rank then, so less randomness avoids a split vote.
        let spread = match cause == Cause::LeaderSteppedDown {
            true => turn / 2,
            false => turn,
        };
        self.campaign_within(now, cause, (earliest, earliest + spread));
    }

    /// The connection to the leader broke, or it is declared dead.
    ///
    /// A voter that noticed it first may have asked for a pre-vote a moment ago, and would not ask
    /// again for an election timeout. So this node answers that request a second time. It does not
    /// postpone its own campaign for that voter, which may have given up after the first answers.
    pub(super) fn on_leader_down(&mut self, now: Time) {
        self.last_contact = None;
        if let Some((at, from, ask)) = self.history.refused_pre_vote.take()
            && now.since(at) < self.turn()
        {
            self.on_pre_vote(now, from, ask);
        }
        self.expedite_election(now, Cause::LeaderDown, 0);
    }

    /// After a broken connection, the pause leaves time to reconnect. A leader whose address
    /// refuses connections needs none.
    pub(super) fn on_connection_refused(&mut self, now: Time, node: NodeId) {
        if self.leader == Some(node) && self.history.expedited_by == Some(Cause::LeaderDown) {
            self.campaign_within(now, Cause::LeaderDown, (Duration::ZERO, self.turn() / 10));
        }
    }

    /// Draws the time of the next campaign, if that is sooner than the election timeout.
    fn campaign_within(&mut self, now: Time, cause: Cause, (low, high): (Duration, Duration)) {
        self.history.expedited_by = Some(cause);
        let from = now.max(self.history.gives_way_until);
        let at = from + self.random.span(low, high) + self.election_delay();
        let at = self.no_vote_until.map_or(at, |until| until.max(at));
        self.election.expedite(at);
    }

    fn grant_vote(&mut self, now: Time, to: NodeId) {
        if self.vote.is_none() {
            self.vote = Some(to);
            self.persist_hard_state();
        }
        if matches!(self.state, RaftState::PreCandidate(_)) {
            // Its own attempt would only disturb the candidate that it has just voted for.
            self.become_follower(now, self.term, None, Cause::ElectionLost);
        }
        self.arm_election(now);
        self.promise(to, self.vote_reply(true));
    }

    /// Makes the current term and vote durable.
    fn persist_hard_state(&mut self) {
        let (term, vote) = (self.term, self.vote);
        self.persist(Record::HardState { term, vote });
    }

    /// Becomes a follower in a higher term, whose leader is not known.
    pub(super) fn adopt_term(&mut self, now: Time, term: Term) {
        self.become_follower(now, term, None, Cause::HigherTerm(term));
    }

    /// Adopts `term` and its leader. Makes a leader or a candidate step down.
    pub(super) fn become_follower(
        &mut self,
        now: Time,
        term: Term,
        leader: Option<NodeId>,
        cause: Cause,
    ) {
        if let RaftState::Leader(state) = &mut self.state {
            self.stats.leader_step_downs += 1;
            if let Some(transfer) = state.transfer.take() {
                transfer.on_step_down(leader, cause, &mut self.out);
            }
            state.refuse_reads(&mut self.out);
            self.leaving.retain(|node| *node == self.me);
        }
        if term > self.term {
            self.term = term;
            self.vote = None;
            self.persist_hard_state();
        }
        if self.leader != leader {
            self.leader = leader;
            self.last_contact = None;
        }
        if leader.is_some() {
            self.history.attempts = 0;
        }
        if matches!(self.state, RaftState::Learner | RaftState::Follower) {
            return self.announce();
        }
        match self.may_campaign() {
            true => self.change_state(RaftState::Follower, cause),
            false => self.change_state(RaftState::Learner, cause),
        }
        self.arm_election(now);
    }

    /// Makes the leader step down in its own term, without a successor, and notifies the other
    /// voters. Learners do not vote, and there may be a thousand of them.
    ///
    /// The thesis (§6.2) lets it step down silently, and the followers wait for a full election
    /// timeout. With the notice they campaign early. To avoid a split vote each gets a rank, the
    /// most up-to-date voter 0, and waits accordingly.
    ///
    /// * S1. The notice is a hint, like a broken connection: it shortens the election timeout and
    ///   lets pre-votes pass. Losing or repeating it does no harm. The receiver ignores it for
    ///   another term, or from a node that it does not follow.
    /// * S2. The notice does not shorten the time for which a voter withholds its vote for a lease.
    pub(super) fn step_down(&mut self, now: Time, cause: Cause) {
        let mut voters: Vec<NodeId> = self.voters.except(self.me).collect();
        if let RaftState::Leader(state) = &self.state {
            let progress = |node: &NodeId| state.followers.get(node);
            voters.sort_by_key(|node| {
                Reverse(progress(node).map(|it| (it.matched, it.last_contact)))
            });
        }
        let term = self.term;
        for (to, rank) in voters.into_iter().zip(0..) {
            self.send(to, Message::LeaderStepDown(LeaderStepDown { term, rank }));
        }
        self.become_follower(now, term, None, cause);
    }

    pub(super) fn on_leader_step_down(
        &mut self,
        now: Time,
        from: NodeId,
        message: &LeaderStepDown,
    ) {
        if message.term != self.term || self.leader != Some(from) || from == self.me {
            return;
        }
        self.expedite_election(now, Cause::LeaderSteppedDown, message.rank);
        self.leader = None;
        self.announce();
    }

    fn become_pre_candidate(&mut self, now: Time, cause: Cause) {
        self.arm_election(now);
        if self.term.0 == u64::MAX {
            return;
        }
        self.stats.pre_votes_started += 1;
        self.leader = None;
        self.last_contact = None;
        let mut votes = Votes::default();
        votes.record(self.me, true);
        self.change_state(RaftState::PreCandidate(votes), cause);
        let message = Message::PreVote(PreVote {
            term: self.term.next(),
            last_index: self.log.last_index(),
            last_term: self.log.last_term(),
        });
        for to in self.voters.except(self.me) {
            let message = message.clone();
            self.out.push(Output::Send { to, message });
        }
        self.count_pre_votes(now);
    }

    fn count_pre_votes(&mut self, now: Time) {
        let RaftState::PreCandidate(votes) = &self.state else {
            return;
        };
        match self.tally(votes) {
            Verdict::Won => self.become_candidate(now, Cause::PreVotesWon, false),
            Verdict::Pending => {}
            Verdict::Lost => self.become_follower(now, self.term, None, Cause::ElectionLost),
        }
    }

    /// Campaigns in the next term and votes for itself. `by_transfer`: the leader has transferred
    /// leadership.
    pub(super) fn become_candidate(&mut self, now: Time, cause: Cause, by_transfer: bool) {
        self.stats.elections_started += 1;
        self.term = self.term.next();
        self.history.transfer_term = by_transfer.then_some(self.term);
        self.jitter.on_campaign(now, self.term);
        self.vote = Some(self.me);
        self.persist_hard_state();
        self.leader = None;
        self.last_contact = None;
        self.change_state(RaftState::Candidate(Votes::default()), cause);
        self.arm_election(now);
        let message = Message::Vote(Vote {
            term: self.term,
            last_index: self.log.last_index(),
            last_term: self.log.last_term(),
            by_transfer,
        });
        // The request is a promise (I2): it says "my log reaches here, and I will not campaign in
        // this term again".
        for to in self.voters.except(self.me) {
            let message = message.clone();
            self.out.push(Output::Promise { to, message });
        }
        self.promise(self.me, self.vote_reply(true));
    }

    /// Reports a failed election: the 1st, 2nd, 4th, … in a row.
    fn note_repetition(&mut self) {
        let (RaftState::PreCandidate(votes) | RaftState::Candidate(votes)) = &self.state else {
            return;
        };
        self.history.attempts = self.history.attempts.saturating_add(1);
        if !self.history.attempts.is_power_of_two() {
            return;
        }
        let term = match matches!(self.state, RaftState::Candidate(_)) {
            true => self.term,
            false => self.term.next(),
        };
        self.note(Notice::ElectionRepeated {
            term,
            attempts: self.history.attempts,
            granted: votes.count(true),
            refused: votes.count(false),
        });
    }

    /// Changes the role, and reports it together with the term and the leader.
    pub(super) fn change_state(&mut self, state: RaftState, cause: Cause) {
        let (from, to) = (self.state.role(), state.role());
        self.state = state;
        if from != to {
            self.note(Notice::RoleChanged {
                from,
                to,
                term: self.term,
                cause,
            });
        }
        self.announce();
    }

    /// Reports role, term and leader if they changed. Every change of one of them calls this.
    fn announce(&mut self) {
        let (before, soft_state) = (self.announced, self.soft_state());
        if soft_state != before {
            self.announced = soft_state;
            self.out.push(Output::Changed(soft_state));
            if (soft_state.term, soft_state.leader) != (before.term, before.leader) {
                self.drop_unconfirmed_reads(Unconfirmed::LeaderChanged);
            }
        }
    }

    fn tally(&self, votes: &Votes) -> Verdict {
        let answer = |voter| votes.answers.get(&voter).copied();
        self.voters.tally(answer)
    }

    /// Whether a leader is alive as far as this node knows, so that no other node should be elected
    /// (I6). A leader refuses others until the quorum check makes it step down.
    fn has_leader_contact(&self, now: Time) -> bool {
        let timeout = self.config.election_timeout_min;
        self.is_leader() || self.last_contact.is_some_and(|at| now.since(at) < timeout)
    }

    fn vote_reply(&self, granted: bool) -> Message {
        let term = self.term;
        Message::VoteReply(VoteReply { term, granted })
    }
}
