//! Shows the checkers how a step changed a node's Raft state and roles, and the entries that
//! a leader appends.

use quorate_core::control::{Command, Envelope, PlacementCommand};
use quorate_core::id::{Epoch, LogIndex, Peer, RoleName};
use quorate_core::node::Action;
use quorate_core::notice::Notice;
use quorate_core::raft::{Entry, Role, SoftState};
use quorate_core::voters::Voters;
use quorate_core::wire::codec;

use super::Simulation;
use super::host::Host;
use crate::checkers::backlog_bounded::Backlog;
use crate::checkers::committed_is_durable;
use crate::checkers::exclusive_roles_wait::Belief;
use crate::marks::Mark;

/// A role's epoch and holder.
type Grant = (Epoch, Option<Peer>);

impl Simulation {
    /// Checks a step's changes to leadership, the log, the commit index and the voters.
    pub(super) fn observe_raft(&mut self, index: usize, before: SoftState, actions: &[Action]) {
        self.observe_soft_state(index, before);
        let commands = self.observe_committed(index);
        self.observe_leave(index);
        self.observe_snapshot(index);
        let is_about_voters = |it: &Action| matches!(it, Action::Notify(Notice::Voters(_)));
        if let Some(process) = self.hosts[index].process.as_mut()
            && actions.iter().any(is_about_voters)
        {
            process.voters = process.node.view().raft().voters().clone();
            let (id, voters) = (Host::id_of(index), &process.voters);
            self.checkers.core_goes_on.core.observe_voters(id, voters);
            self.checkers.progress.core.observe_voters(id, voters);
        }
        for (at, command, after) in commands {
            self.observe_role(at, &command, after);
        }
        self.observe_lease(index);
    }

    /// Checks an entry that a leader appends in its own term.
    pub(super) fn observe_own_entry(&mut self, index: usize, entry: &Entry) {
        if let Ok(envelope) = codec::decode::<Envelope>(&entry.data) {
            self.observe_grant(index, entry, &envelope);
            self.observe_backlog(index, entry, &envelope.command);
            self.observe_raise(index, &envelope.command);
        }
        self.observe_change(index, entry);
    }

    fn observe_change(&mut self, index: usize, entry: &Entry) -> Option<()> {
        let (id, view) = (self.hosts[index].id, self.hosts[index].view()?);
        let (raft, next) = (view.raft(), entry.voters.as_deref()?);
        let mut earlier = (raft.base().0 + 1..entry.index.0).rev().map(LogIndex);
        let last = earlier.find_map(|at| Some((at, raft.entry(at)?.voters.as_deref()?)));
        let first = match raft.snapshot() {
            Some(snapshot) => snapshot.meta().voters.clone(),
            None => view.config().voters.iter().copied().collect(),
        };
        let first = Voters::of(first);
        let last = last.unwrap_or((raft.base(), &first));
        verify!(self: changes_wait::check(id, last, raft.commit(), next));
        match next.is_joint() {
            true => self.marks.hit(Mark::ChangeBegun),
            false if entry.index > LogIndex(1) => self.marks.hit(Mark::ChangeEnded),
            false => {}
        }
        Some(())
    }

    /// Checks that the uncommitted backlog had room for a command. Entries committed in the same
    /// step are not counted, so the backlog can only be underestimated.
    fn observe_backlog(&mut self, index: usize, entry: &Entry, command: &Command) -> Option<()> {
        let view = self.hosts[index].view()?;
        let (raft, config) = (view.raft(), &self.hosts[index].config.raft);
        if entry.voters.is_some() || raft.commit() >= entry.index {
            return None;
        }
        let waiting = raft.commit().0 + 1..=entry.index.0;
        let mut backlog = Backlog::default();
        for entry in waiting.filter_map(|at| raft.entry(LogIndex(at))) {
            backlog.entries += 1;
            backlog.bytes += entry.data.len();
        }
        let bounds = (config.uncommitted_max, config.uncommitted_bytes_max);
        let is_write = matches!(
            command,
            Command::Write { .. }
                | Command::WriteIf { .. }
                | Command::Delete { .. }
                | Command::Machine(_)
                | Command::Barrier
        );
        let times = if is_write { 1 } else { 2 };
        verify!(self: backlog_bounded::check(self.hosts[index].id, backlog, bounds, times));
        Some(())
    }

    /// Reports a role grant, timed by the leader's own clock because that clock may jump.
    fn observe_grant(&mut self, index: usize, entry: &Entry, envelope: &Envelope) {
        if let Command::GrantRole { role, expected, .. } = &envelope.command {
            let attempt = (entry.term, role.clone(), *expected);
            let request = (envelope.client, envelope.request);
            let process = self.hosts[index].process.as_ref();
            let now = process.map_or(0, |process| process.clock.at(self.now).as_nanos());
            verify!(self: roles_stay.appended(attempt, request, now));
            self.forget_unknown_holder(index, role);
        }
    }

    /// Checks that a renewed lease does not revive an exclusive role that has moved.
    fn observe_lease(&mut self, index: usize) -> Option<()> {
        let process = self.hosts[index].process.as_mut()?;
        let end = process.node.view().role_lease_end();
        end.filter(|_| process.lease_end != end)?;
        if std::mem::replace(&mut process.lease_end, end) <= Some(process.clock.at(self.now)) {
            // The leader may have proposed a move just before this renewal.
            let me = process.node.view().me();
            self.checkers.roles_stay.lease_lapsed(me);
        }
        let role = &self.exclusive;
        let holder = self.checkers.no_stale_epoch_write.role(role).1?;
        let beliefs = self.beliefs_of(role);
        verify!(self: exclusive_roles_wait.granted(self.now, role, holder, &beliefs));
        Some(())
    }

    fn observe_soft_state(&mut self, index: usize, before: SoftState) -> Option<()> {
        let (id, process) = (self.hosts[index].id, self.hosts[index].process.as_ref()?);
        let raft = process.node.view().raft();
        let soft_state = Some(raft.soft_state()).filter(|it| *it != before)?;
        self.totals.terms = self.totals.terms.max(soft_state.term.0);
        if soft_state.role == Role::Leader {
            self.history.elections.push((self.now, id));
            let (has_left, voters) = (process.has_left(), raft.voters().clone());
            verify!(self: one_leader_per_term.leads(id, soft_state.term));
            verify!(self: leavers_hand_over.leads(id, has_left, &voters));
        }
        Some(())
    }

    /// Checks newly committed entries. Returns the commands that no node had committed before,
    /// each with its role as it was then: a later command of the same step may change it again.
    fn observe_committed(&mut self, index: usize) -> Vec<(LogIndex, Command, Option<Grant>)> {
        let mut commands = Vec::new();
        let host = &mut self.hosts[index];
        let (id, Some(process)) = (host.id, host.process.as_mut()) else {
            return commands;
        };
        let (view, voters) = (process.node.view(), &process.voters);
        let (raft, commit) = (view.raft(), view.raft().commit());
        if process.seen >= commit {
            return commands;
        }
        let (mut agreed, mut earned, mut state) = (Ok(()), Ok(()), Ok(()));
        while process.seen < commit {
            process.seen = process.seen.next();
            let written = || self.checkers.removes_only_conflicts.entry(id, process.seen);
            let Some(entry) = raft.entry(process.seen).or_else(written) else {
                // A snapshot from the leader has replaced the entry.
                process.seen = raft.base().max(process.seen);
                continue;
            };
            match self.checkers.applied_agree.applied(id, entry) {
                Ok(true) => {
                    let (at, term) = (entry.index, entry.term);
                    // A step that commits a joint configuration switches to the new voters at once,
                    // and may commit further entries with their quorum.
                    let durable_state = &self.checkers.durable_state;
                    let by = |voters| committed_is_durable::check(durable_state, voters, at, term);
                    let one = by(voters).or_else(|_| by(raft.voters()));
                    earned = earned.and(one);
                    self.checkers.snapshots_match_the_log.applied(entry);
                    if let Some(voters) = &entry.voters {
                        self.checkers.leavers_hand_over.changed(voters);
                    }
                    let envelope = codec::decode::<Envelope>(&entry.data).ok();
                    let writes = &mut self.checkers.no_stale_epoch_write;
                    writes.apply(at, envelope.as_ref());
                    if let Some(envelope) = envelope {
                        let after = moved_role(&envelope.command).map(|role| writes.role(role));
                        let rebuilds = &mut self.checkers.rebuilding_nodes_are_passive;
                        rebuilds.committed(envelope.client.0, at);
                        commands.push((at, envelope.command, after));
                    }
                }
                Ok(false) => {}
                Err(what) => agreed = agreed.and(Err(what)),
            }
            if process.seen == commit {
                let own = view.control().state();
                self.checkers.leavers_hand_over.applied(own);
                state = self.checkers.no_stale_epoch_write.compare(id, own);
            }
        }
        let written = &mut self.checkers.removes_only_conflicts;
        written.forget(id, process.seen);
        self.verify("applied_agree", agreed);
        self.verify("no_stale_epoch_write", state);
        self.verify("committed_is_durable", earned);
        commands
    }

    /// Checks the voters when a node that was asked to leave announces that it has left.
    fn observe_leave(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let process = host.process.as_mut().filter(|it| it.is_leaving);
        if let Some(process) = process.filter(|it| it.has_left()) {
            process.is_leaving = false;
            let voters = process.node.view().raft().voters();
            verify!(self: leavers_hand_over.left(host.id, voters));
        }
    }

    fn observe_snapshot(&mut self, index: usize) -> Option<()> {
        let host = &mut self.hosts[index];
        let (id, process) = (host.id, host.process.as_mut()?);
        if let Some(snapshot) = process.node.view().raft().snapshot()
            && snapshot.meta().index > process.snapshot_seen
        {
            process.snapshot_seen = snapshot.meta().index;
            verify!(self: snapshots_match_the_log.holds(id, snapshot.meta()));
        }
        Some(())
    }

    /// Allows a role to move if the leader does not know the holder's boot, or if the holder is no
    /// longer a voter. What counts is what the leader knows when it appends the grant.
    fn forget_unknown_holder(&mut self, leader: usize, role: &RoleName) -> Option<()> {
        let view = self.hosts[leader].view()?;
        let holder = view.control().state().roles().get(role)?.holder?;
        let known = view.membership().member(holder.node);
        let votes = view.raft().voters().contains(holder.node);
        if !votes || known.is_none_or(|known| known.peer() != holder) {
            self.checkers.roles_stay.gone(holder);
        }
        Some(())
    }

    /// The processes that believe they hold a role.
    fn beliefs_of(&self, role: &RoleName) -> Vec<Belief> {
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        let beliefs = processes.filter_map(|process| {
            let view = process.node.view();
            let state = view.control().state().role(role)?;
            let holder = state.holder?;
            let acts = holder == view.me() && state.epoch != process.released;
            acts.then(|| (holder, view.role_lease_end(), process.clock.at(self.now)))
        });
        beliefs.collect()
    }

    /// Checks a newly committed command that grants or releases a role, or that gives a node its
    /// turn in a rolling restart.
    fn observe_role(&mut self, index: LogIndex, command: &Command, after: Option<Grant>) {
        if let Command::Placement(PlacementCommand::RestartNode { plan, peer }) = command {
            self.marks.hit(Mark::RestartTurn);
            // A restarting node gives up its roles.
            self.checkers.roles_stay.gone(*peer);
            return verify!(self: restarts_take_turns.turn(*plan, *peer));
        }
        if let Command::Placement(command) = command
            && let PlacementCommand::Drain { peer } | PlacementCommand::EndDrain { peer } = command
        {
            let begins = matches!(command, PlacementCommand::Drain { .. });
            if begins {
                self.checkers.roles_stay.gone(*peer);
            }
            if self.is_running(*peer) {
                self.checkers.drain_committed(peer.node, begins);
            }
            return;
        }
        let Some((role, after)) = moved_role(command).zip(after) else {
            return;
        };
        match after {
            (epoch, Some(holder)) if epoch == Epoch(index.0) => {
                let is_settled =
                    *role != self.primary && !self.checkers.roles_stay.on_leader.contains(role);
                let leases = &self.checkers.exclusive_roles_wait;
                let has_waited = leases.granted(self.now, role, holder, &self.beliefs_of(role));
                if let (Ok(()), Some(old)) = (&has_waited, self.checkers.roles_stay.holder(role)) {
                    self.checkers.roles_stay.lease_lapsed(old);
                }
                verify!(self: roles_stay.granted(role, holder, is_settled));
                if *role == self.exclusive {
                    self.verify("exclusive_roles_wait", has_waited);
                }
                if !self.checkers.roles_stay.is_asked(role) {
                    let is_witness = self.witnesses().contains(&holder.node);
                    verify!(self: witnesses_transfer_leadership::placed(role, holder, is_witness));
                }
                if is_settled && index.0 > 3 {
                    self.marks.hit(Mark::RoleMoved);
                }
            }
            (epoch, None) if epoch == Epoch(index.0) => {
                self.checkers.roles_stay.released(role);
                if self.checkers.no_stale_epoch_write.is_being_deleted(role) {
                    self.marks.hit(Mark::DeletionWaited);
                }
            }
            _ => {}
        }
    }
}

/// The role that a command grants, releases, expires or deletes.
fn moved_role(command: &Command) -> Option<&RoleName> {
    let (Command::GrantRole { role, .. }
    | Command::ReleaseRole { role, .. }
    | Command::Placement(
        PlacementCommand::ExpireRole { role, .. } | PlacementCommand::DeleteRole { role },
    )) = command
    else {
        return None;
    };
    Some(role)
}
