//! Shows the checkers the entries that a leader appends to its log.

use quorate_core::control::{Command, Envelope};
use quorate_core::id::LogIndex;
use quorate_core::raft::Entry;
use quorate_core::voters::Voters;
use quorate_core::wire::codec;

use super::Simulation;
use crate::checkers::backlog_bounded::Backlog;
use crate::marks::Mark;

impl Simulation {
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
        let earlier = (raft.base().0 + 1..entry.index.0).rev().map(LogIndex);
        let last = earlier
            .filter_map(|at| Some((at, raft.entry(at)?.voters.as_deref()?)))
            .next();
        let config = view.config();
        let first = match raft.snapshot() {
            Some(snapshot) => snapshot.meta().voters.clone(),
            None => config.voters.iter().copied().collect(),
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
        let waiting = waiting.filter_map(|at| raft.entry(LogIndex(at)));
        let mut backlog = Backlog::default();
        for entry in waiting {
            backlog.entries += 1;
            backlog.bytes += entry.data.len();
        }
        let bounds = (config.uncommitted_max, config.uncommitted_bytes_max);
        let is_write = matches!(
            command,
            Command::Write { .. }
                | Command::WriteIf { .. }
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
        }
    }
}
