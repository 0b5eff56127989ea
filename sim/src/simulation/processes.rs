//! The life cycle of a process: it starts from its disk, joins the cluster, syncs writes, and
//! crashes or stops.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_core::durable::STALL_TIMEOUT;
use quorate_core::id::{Epoch, Lsn, Ticket};
use quorate_core::id_map::IdMap;
use quorate_core::node::{Command, Event};
use quorate_core::recording::Start;
use quorate_core::time::Time;

use super::clock::Clock;
use super::host::{Condition, Process};
use super::message_workload::ProcessWorkload;
use super::sessions::Sessions;
use super::{NEVER, Simulation, host_mutants};
use crate::engine::{Due, ProcessDue};
use crate::marks::Mark;
use crate::mutants;
use crate::plan::{Crash, CrashPoint};
use crate::record::What;
use crate::span::Span;

/// Each node gets the first this many other hosts as seeds.
const SEEDS_MAX: usize = 8;
/// The base of the boot number on a new disk. Real nodes use the time, so this adds it too; the
/// result is above every earlier boot number.
const REBUILT_BOOT: u64 = 1_000_000;
/// A sync that takes longer is reported as a disk stall.
pub(super) const STALL_NS: u64 = STALL_TIMEOUT.as_nanos() as u64;

impl Simulation {
    /// Starts a process from what its disk holds.
    fn start(&mut self, index: usize) {
        self.choose_build(index);
        let host = &mut self.hosts[index];
        host.boot += 1;
        self.process_changes += 1;
        let boot = REBUILT_BOOT + self.now / 1_000_000;
        host.disk.rebuild(boot, &mut self.disk_random);
        let is_first = host.boot == 1;
        let found = match host.disk.recover(if is_first { 0 } else { boot }) {
            Ok(found) => found,
            Err(corrupt) => return self.on_corrupt(index, corrupt),
        };
        if host.disk.is_damaged() {
            let what = "recovery did not detect a flipped bit".to_string();
            return self.verify("disk", Err(what));
        }
        let recovered = match host.disk.take_replaced() {
            true => Ok(()),
            false => (self.checkers.durable_state).recovered(host.id, &found.durable),
        };
        host.is_silent = false;
        if found.torn > 0 {
            self.marks.hit(Mark::TornTail);
        }
        let vote = (found.durable.raft.term, found.durable.raft.vote);
        let mut start = Start {
            config: host.config.clone(),
            durable: found.durable,
            last: found.last,
            seed: host.seed.clone(),
            now: Time::ZERO,
        };
        host_mutants::start(self.host_fault, &mut start);
        mutants::activate(self.plan.mutant.as_deref());
        let node = start.node();
        let raft = node.view().raft();
        let (me, lost) = (node.view().me(), raft.rebuild_token());
        self.checkers.started(me, &start.durable, lost);
        let (commit, voters) = (raft.commit(), raft.voters().clone());
        let boot = host.boot;
        // A host whose log is new must not keep a state that was built from the old log.
        host.kept_state.take_if(|_| start.last == Lsn(0));
        let mut host_state = self.state_factory.state();
        if let Some(kept) = &host.kept_state
            && let Err(error) = host_state.restore(kept)
        {
            panic!("cannot restore a state that this simulator saved: {error}");
        }
        host.process = Some(Process {
            node,
            clock: Clock::new(self.now, host.ppm),
            started: false,
            is_leaving: false,
            drains_to_leave: false,
            stop_reason: None,
            has_halted: false,
            armed: NEVER,
            links: Vec::new(),
            open_links: BTreeSet::new(),
            transport: Arc::new(start.config.transport.clone()),
            sessions: Sessions::default(),
            workload: ProcessWorkload::default(),
            dials: Vec::new(),
            contacts: IdMap::default(),
            released: Epoch(0),
            lease_end: None,
            voters,
            seen: commit,
            snapshot_seen: commit,
            state_writes: 0,
            state_seen: None,
            members_seen: None,
            host_state,
            saved: None,
            agreed: None,
            routes: Arc::default(),
            services: None,
        });
        let id = host.id;
        if self.record.is_some() {
            let start = Box::new(start);
            self.note(Some(id), What::Started { boot, start });
        }
        self.verify("disk", recovered);
        if let (term, Some(to)) = vote {
            self.observe_visible_vote(id, term, to);
        }
        self.observe_beliefs(index);
        self.step(index, Event::Tick);
    }

    pub(super) fn on_join(&mut self, index: usize) {
        let me = self.hosts[index].id;
        let others = self.hosts.iter().filter(|host| host.id != me);
        let seeds = others.take(SEEDS_MAX).map(|host| host.config.address);
        let seeds: Vec<SocketAddr> = seeds.collect();
        if self.plan.discovery {
            let (source, addresses) = (0, seeds);
            self.command(index, Ticket(0), Command::Discovered { source, addresses });
        } else if !seeds.is_empty() {
            self.command(index, Ticket(0), Command::Join { seeds });
        }
    }

    /// Starts a process unless one runs, if the host can have one.
    pub(super) fn on_restart(&mut self, host: usize) {
        let state = &self.hosts[host];
        if state.condition == Condition::Ready && state.process.is_none() {
            self.start(host);
        }
    }

    /// Starts a node for the first time, or again after it left.
    pub(super) fn join(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        if let Condition::Absent | Condition::Gone = host.condition {
            host.condition = Condition::Ready;
            self.on_restart(index);
        }
    }

    /// Gives a host a new address.
    pub(super) fn move_host(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.moves = host.moves.saturating_add(1);
        if let Ok(config) = crate::scenario::config(&self.plan, host.id.0, host.moves) {
            host.config = config;
        }
    }

    pub(super) fn on_synced(&mut self, index: usize, sync: u64) {
        if !self.hosts[index].is_syncing(sync) || !self.is_sync_done(index) {
            return;
        }
        let Some(lsn) = self.hosts[index].disk.end_sync() else {
            return;
        };
        let id = self.hosts[index].id;
        for (term, to) in self.checkers.durable_state.synced(id, lsn) {
            self.observe_visible_vote(id, term, to);
        }
        if self.count_down(index, |moment| matches!(moment, CrashPoint::Synced(_))) {
            return self.execute_pending_crash(index);
        }
        self.begin_sync(index);
        self.step(index, Event::Persisted(lsn));
    }

    pub(super) fn begin_sync(&mut self, index: usize) {
        if !self.hosts[index].disk.begin_sync() {
            return;
        }
        let disk = self.plan.disk;
        let range = disk.sync_min.ns()..=disk.sync_max.ns();
        let nanos = self.disk_random.within(range);
        let (host, now) = (&mut self.hosts[index], self.now);
        host.syncs += 1;
        let sync = host.syncs;
        let takes = nanos + host.slow_sync_ns;
        if takes.max(host.stalled_until.saturating_sub(now)) > STALL_NS {
            self.push_for(index, now + STALL_NS, ProcessDue::Stalled { sync });
        }
        self.push_for(index, now + takes, ProcessDue::Synced { sync });
    }

    /// Stops the process of a node that is out of the cluster, without a restart.
    pub(super) fn stop_departed(&mut self, index: usize) {
        self.stop(index, "it is out of the cluster", None);
        self.execute_pending_crash(index);
    }

    /// Schedules an orderly exit after the current step, and optionally a restart.
    pub(super) fn stop(&mut self, index: usize, why: &'static str, restart: Option<Span>) {
        let host = &mut self.hosts[index];
        host.pending_crash = Some(Crash::orderly(restart));
        if let Some(process) = &mut host.process {
            process.stop_reason = Some(why);
        }
    }

    /// Ends a process as its pending crash specifies.
    pub(super) fn execute_pending_crash(&mut self, host: usize) {
        let Some(crash) = self.hosts[host].pending_crash.take() else {
            return;
        };
        let process = self.hosts[host].process.as_ref();
        if process.is_some_and(|it| it.stop_reason.is_some() && !it.has_halted) {
            self.say_last_goodbyes(host);
        }
        let Some(process) = self.hosts[host].process.take() else {
            return;
        };
        self.trace.note(self.now, &("crash", host));
        let id = self.hosts[host].id;
        self.process_changes += 1;
        self.checkers.ended(process.node.view().me());
        self.checkers.slow_reader_alone.ended(host);
        match crash.moment {
            CrashPoint::Persist(_) | CrashPoint::Vote(_) | CrashPoint::Synced(_) => {
                self.marks.hit(Mark::CrashBeforePromise);
            }
            CrashPoint::VoteSent(_) => self.marks.hit(Mark::CrashAfterVote),
            CrashPoint::Now => {}
        }
        let (moment, reason) = (crash.moment, process.stop_reason);
        let what = reason.map_or(What::Crashed { moment }, What::Stopped);
        self.note(Some(id), what);
        if let Some(record) = &mut self.record {
            record.closed(&process.links);
        }
        let state = &mut self.hosts[host];
        state.disk.crash(crash.disk_outcome, &mut self.disk_random);
        state.paused = false;
        state.backlog.clear();
        state.waiting.clear();
        state.commands.clear();
        state.is_sync_held = false;
        state.is_silent = crash.silent;
        let boot = state.boot;
        self.close_ends_of(&process.links, crash.silent);
        match crash.silent {
            true => self.marks.hit(Mark::SilentCrash),
            false => self.announce_process_end(process.node.view().me()),
        }
        self.break_relayed_by(host);
        self.fail_open_commands(host);
        if let Some(after) = crash.restart {
            let at = self.now + after.ns();
            self.queue.push(at, Due::Restart { host, boot });
        }
    }
}
