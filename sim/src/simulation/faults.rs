//! Injects and heals the faults of a plan.

use std::collections::BTreeSet;

use quorate_core::id::NodeId;
use quorate_core::raft::Role;

use super::Simulation;
use super::host::{Condition, Host, Process};
use crate::checkers::liveness_core::LivenessCore;
use crate::engine::Due;
use crate::marks::Mark;
use crate::plan::{
    CrashPoint, DiskOutcome, Fault, NetworkLinks, NodeCommand, PartitionMember, RaftRole,
    RestartOptions, Who, partition_groups,
};
use crate::record::What;
use crate::span::Span;

impl Simulation {
    /// Applies the next event of the plan. Events of one moment happen in the order of the text,
    /// and the heal comes last.
    pub(super) fn on_plan_event(&mut self) {
        match self.plan_events.pop() {
            Some(Some(fault)) => self.on_fault(fault),
            Some(None) => self.on_heal_all(),
            None => {}
        }
    }

    fn on_fault(&mut self, index: usize) {
        let scheduled = &self.plan.faults[index];
        let (fault, lasts) = (scheduled.fault.clone(), scheduled.lasts);
        self.had_fault = true;
        if !fault.is_benign() {
            self.checkers.core_goes_on.disturbed();
        }
        if let Fault::Join(_) | Fault::Ask(_, NodeCommand::Leave | NodeCommand::RemoveNode(_)) =
            fault
        {
            self.planned_change_at = Some(self.now);
        }
        self.trace.note(self.now, &index);
        self.note_fault(index);
        if let Some(lasts) = lasts {
            self.queue.push(self.now + lasts.ns(), Due::FaultEnd(index));
        }
        // Nodes start one after another, and an event at 0s must not miss its node.
        if let Fault::Crash(who, _) | Fault::Pause(who) | Fault::Ask(who, _) = fault
            && let Some(host) = self.resolve(who).filter(|it| self.hosts[*it].boot == 0)
        {
            self.on_restart(host);
        }
        self.apply_fault(index, fault, lasts);
    }

    /// Applies a fault. Does nothing if it targets a leader or follower and there is none.
    fn apply_fault(&mut self, index: usize, fault: Fault, lasts: Option<Span>) -> Option<()> {
        // A timed fault tags the links that it cuts, so that its end can reopen them.
        let until = lasts.map(|_| index);
        match fault {
            Fault::Cut(links) => {
                for (from, to) in self.each_pair(&links) {
                    self.network.close(from, to, until);
                }
            }
            Fault::Reject(links) => {
                for (from, to) in self.each_pair(&links) {
                    self.network.reject(from, to, until);
                }
            }
            Fault::Heal(links) => self.open(self.each_pair(&links)),
            Fault::Partition(groups) => self.partition(&groups, until),
            Fault::Network(links, change) => {
                let pairs = self.pairs(&links);
                self.network.change(Some(index), pairs, change);
                self.release_throttled();
            }
            Fault::Calm(links) => {
                let pairs = self.pairs(&links);
                self.network.calm(pairs.as_ref());
                self.release_throttled();
            }
            Fault::Crash(who, crash) => {
                let who = self.resolve(who)?;
                self.hosts[who].pending_crash = Some(crash);
                if crash.moment == CrashPoint::Now {
                    self.execute_pending_crash(who);
                }
            }
            Fault::Restart(who, options) => {
                let hosts = match who {
                    None => 0..self.hosts.len(),
                    Some(who) => self.resolve(who).map_or(0..0, |host| host..host + 1),
                };
                hosts.for_each(|host| self.restart(host, options));
            }
            Fault::HalfOpen(links) => self.half_open(&self.each_pair(&links)),
            Fault::Reset(links) => self.reset(&self.each_pair(&links)),
            Fault::Stall(links) => {
                for (from, to) in self.each_pair(&links) {
                    self.network.stall(from, to, index);
                }
            }
            Fault::Pause(who) => {
                let host = self.resolve(who)?;
                let host = &mut self.hosts[host];
                (host.paused, host.paused_by) = (host.process.is_some(), index);
            }
            Fault::Resume(who) => self.resume(self.resolve(who)?),
            Fault::SlowCpu(who, step) => self.slow_cpu(self.resolve(who)?, step.ns(), index),
            Fault::Drift(who, ppm) => self.drift(self.resolve(who)?, ppm, index),
            Fault::Jump(who, span) => self.jump(self.resolve(who)?, span.ns()),
            Fault::SlowDisk(who, sync) => self.slow_disk(self.resolve(who)?, sync.ns(), index),
            Fault::StallDisk(who) => {
                self.stall_disk(self.resolve(who)?, lasts.map(Span::ns), index);
            }
            Fault::FailDisk(who) => {
                let host = self.resolve(who)?;
                self.hosts[host].is_disk_failing = true;
            }
            Fault::FlipBit(who) => self.flip_bit(self.resolve(who)?),
            Fault::Join(who) => self.join(self.resolve(who)?),
            Fault::Ask(who, command) => match self.resolve(who) {
                Some(host) => self.ask(host, &command, index),
                None => self.history.unissued.push((self.now, who)),
            },
            Fault::Mend(core) => self.heal_core(&core),
            Fault::Hostile(who, kind) => self.become_hostile(self.resolve(who)?, kind, index),
        }
        Some(())
    }

    /// Restarts a crashed process, optionally with a different disk, build or address.
    fn restart(&mut self, host: usize, options: RestartOptions) {
        let state = &mut self.hosts[host];
        if state.process.is_some() {
            return;
        }
        if let Some(outcome) = options.disk_outcome {
            state.disk.redo_crash(outcome, &mut self.disk_random);
            let is_another = matches!(outcome, DiskOutcome::Rebuilt | DiskOutcome::Wiped);
            if is_another && state.condition == Condition::Corrupt {
                state.condition = Condition::Ready;
                self.planned_change_at = Some(self.now);
            }
        }
        state.is_older = options.older;
        if options.moved {
            self.move_host(host);
        }
        self.on_restart(host);
    }

    /// Heals these hosts and the links between them. Faults elsewhere stay.
    fn heal_core(&mut self, core: &[Who]) {
        let core: BTreeSet<usize> = core.iter().filter_map(|who| self.resolve(*who)).collect();
        let to_all = |from: usize| core.iter().map(move |to| (from, *to));
        let links = core.iter().copied().flat_map(to_all).collect();
        self.network.calm(Some(&links));
        self.release_throttled();
        self.open(links);
        core.iter().for_each(|host| self.heal_host(*host));
        core.iter().for_each(|host| self.on_restart(*host));
        let core = self.core_of(core.into_iter());
        let running = self.live().len();
        self.checkers.core_goes_on.mended(self.now, core, running);
    }

    /// The running hosts among these, which must make progress if they form a quorum. A node
    /// with a new log counts only if it never lost a disk, and if it is expected to vote: all
    /// initial voters run and can bootstrap the cluster, or a leader has promoted it too early.
    pub(super) fn core_of(&self, hosts: impl Iterator<Item = usize>) -> LivenessCore {
        let hosts = hosts.map(|host| &self.hosts[host]);
        let running = Vec::from_iter(hosts.filter_map(|host| Some((host, host.view()?.raft()))));
        let is_initial = |host: &Host| host.id.0 <= self.plan.voters && !host.disk.was_replaced();
        let initial = running.iter().filter(|(host, _)| is_initial(host)).count();
        let (rebuilding, ready): (Vec<_>, Vec<_>) = running
            .into_iter()
            .partition(|(_, raft)| raft.is_rebuilding());
        let new_voters = rebuilding.iter().filter(|(host, _)| {
            let votes = ready.iter().any(|(_, it)| it.voters().contains(host.id));
            let is_promoted = votes && host.id.0 > self.plan.voters && !host.disk.was_replaced();
            is_promoted || is_initial(host) && initial as u64 == self.plan.voters
        });
        let nodes = ready.iter().chain(new_voters).map(|(host, _)| host.id);
        let mut without_roles = self.witnesses();
        without_roles.extend(nodes.clone().filter(|it| self.checkers.is_draining(*it)));
        let mut core = LivenessCore::of(nodes.collect()).with_witnesses(without_roles);
        for (host, raft) in &ready {
            core.observe_voters(host.id, raft.voters());
        }
        core
    }

    fn heal_host(&mut self, host: usize) {
        self.hosts[host].pending_crash = None;
        self.hosts[host].is_disk_failing = false;
        self.slow_disk(host, 0, 0);
        self.slow_cpu(host, 0, 0);
        if self.hosts[host].ppm != 0 {
            self.drift(host, 0, 0);
        }
        self.unstall_disk(host);
        self.resume(host);
    }

    /// Ends a timed fault, except where a later fault has replaced it.
    pub(super) fn on_fault_end(&mut self, fault: usize) {
        self.end_hostile(Some(fault));
        for host in 0..self.hosts.len() {
            if self.hosts[host].slowed_by == fault {
                self.slow_disk(host, 0, fault);
            }
            if self.hosts[host].paused_by == fault {
                self.resume(host);
            }
            if self.hosts[host].cpu_slowed_by == fault {
                self.slow_cpu(host, 0, fault);
            }
            if self.hosts[host].drifted_by == fault {
                self.drift(host, 0, fault);
            }
            if self.hosts[host].stalled_by == fault {
                self.unstall_disk(host);
            }
        }
        self.network.end(fault);
        self.release_throttled();
        if let Fault::Stall(_) = self.plan.faults[fault].fault {
            self.marks.hit(Mark::Burst);
            return self.release_stalled();
        }
        self.release_held();
    }

    fn on_heal_all(&mut self) {
        self.note(None, What::Healed);
        self.trace.note(self.now, &"heal");
        self.checkers.core_goes_on.disturbed();
        self.end_hostile(None);
        self.network.calm(None);
        self.release_throttled();
        for host in 0..self.hosts.len() {
            self.heal_host(host);
        }
        self.network.open_all();
        self.release_held();
        (0..self.hosts.len()).for_each(|host| self.on_restart(host));
        self.checkers.progress.core = self.core_of(0..self.hosts.len());
    }

    fn resume(&mut self, host: usize) {
        let state = &mut self.hosts[host];
        if !state.paused {
            return;
        }
        state.paused = false;
        let (id, backlog) = (state.id, std::mem::take(&mut state.backlog));
        if !backlog.is_empty() {
            self.marks.hit(Mark::Backlog);
        }
        self.note(Some(id), What::Resumed);
        for due in backlog {
            self.queue.push(self.now, due);
        }
        self.release_relayed_by(host);
        for (ticket, command) in std::mem::take(&mut self.hosts[host].commands) {
            self.command(host, ticket, command);
        }
    }

    /// Counts an event towards a pending crash. Returns true when the crash is due.
    pub(super) fn count_down(&mut self, host: usize, counts: impl Fn(CrashPoint) -> bool) -> bool {
        let crash = self.hosts[host].pending_crash.as_mut();
        let Some(crash) = crash.filter(|it| counts(it.moment)) else {
            return false;
        };
        match &mut crash.moment {
            CrashPoint::Now => true,
            CrashPoint::Persist(left)
            | CrashPoint::Vote(left)
            | CrashPoint::VoteSent(left)
            | CrashPoint::Synced(left) => {
                *left = left.saturating_sub(1);
                *left == 0
            }
        }
    }

    /// The host that leads the highest term, if any.
    pub(super) fn leader(&self) -> Option<usize> {
        let hosts = self.hosts.iter().enumerate();
        let leads = hosts.filter_map(|(index, it)| Some((it.process.as_ref()?.led_term()?, index)));
        leads.max().map(|(_, index)| index)
    }

    /// The index of the host that `who` refers to now, if any.
    pub(super) fn resolve(&self, who: Who) -> Option<usize> {
        match who {
            Who::Node(number) => self.index_of(NodeId(number)),
            Who::Role(RaftRole::Leader) => self.leader(),
            Who::Role(RaftRole::Follower) => {
                let follows = |it: &Process| it.soft_state().role == Role::Follower;
                let mut hosts = self.hosts.iter();
                hosts.position(|host| host.process.as_ref().is_some_and(follows))
            }
        }
    }

    /// The directed links between two sides, as pairs of hosts. `None` means all links.
    pub(super) fn pairs(&self, links: &NetworkLinks) -> Option<BTreeSet<(usize, usize)>> {
        let is_all = links.from.is_empty() && links.to.is_empty();
        (!is_all).then(|| self.each_pair(links))
    }

    fn each_pair(&self, links: &NetworkLinks) -> BTreeSet<(usize, usize)> {
        links.pairs(self.hosts.len(), |who| self.resolve(who))
    }

    fn open(&mut self, pairs: BTreeSet<(usize, usize)>) {
        for (from, to) in pairs {
            self.network.open(from, to);
        }
        self.release_held();
    }

    /// Opens the links within each group and cuts all others.
    fn partition(&mut self, groups: &[Vec<PartitionMember>], until: Option<usize>) {
        let Some(groups) = partition_groups(groups, self.hosts.len(), |who| self.resolve(who))
        else {
            return;
        };
        self.network.end_cuts();
        for from in 0..self.hosts.len() {
            for to in 0..self.hosts.len() {
                if groups[from].is_none() || groups[from] != groups[to] {
                    self.network.close(from, to, until);
                }
            }
        }
        self.release_held();
    }
}
