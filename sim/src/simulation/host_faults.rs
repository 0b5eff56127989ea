//! Faults of a single host: its CPU, its clock, its disk.

use std::collections::BTreeSet;

use quorate_core::node::Event;

use super::Simulation;
use super::host::Condition;
use super::processes::STALL_NS;
use crate::engine::{Due, ProcessDue};
use crate::marks::Mark;
use crate::plan::Crash;

impl Simulation {
    /// Defers an event and returns true if the host's slow CPU is still busy.
    pub(super) fn defer_if_busy(&mut self, index: usize, due: Due) -> bool {
        let (now, host) = (self.now, &mut self.hosts[index]);
        if host.step_ns == 0 {
            return false;
        }
        if now >= host.busy_until && host.waiting.is_empty() {
            host.busy_until = now + host.step_ns;
            return false;
        }
        if host.waiting.is_empty() {
            self.queue
                .push(host.busy_until, Due::CpuFree { host: index });
        }
        host.waiting.push_back(due);
        true
    }

    /// Handles the oldest event that waits for a slow CPU.
    pub(super) fn on_cpu_free(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        if host.paused {
            host.backlog.extend(host.waiting.drain(..));
            return;
        }
        let Some(due) = host.waiting.pop_front() else {
            return;
        };
        host.busy_until = self.now + host.step_ns;
        if !host.waiting.is_empty() {
            self.queue
                .push(host.busy_until, Due::CpuFree { host: index });
        }
        self.marks.hit(Mark::SlowTurn);
        self.dispatch(due);
    }

    pub(super) fn slow_cpu(&mut self, index: usize, step_ns: u64, fault: usize) {
        let host = &mut self.hosts[index];
        (host.step_ns, host.cpu_slowed_by) = (step_ns, fault);
        if step_ns == 0 {
            for due in std::mem::take(&mut host.waiting) {
                self.queue.push(self.now, due);
            }
        }
    }

    pub(super) fn drift(&mut self, index: usize, ppm: i64, fault: usize) {
        let (now, host) = (self.now, &mut self.hosts[index]);
        (host.ppm, host.drifted_by) = (ppm, fault);
        self.checkers.suspects_may_refute.drifts(ppm);
        if let Some(process) = &mut host.process {
            process.clock.drift(now, ppm);
        }
        self.rearm(index);
    }

    pub(super) fn jump(&mut self, index: usize, ahead_ns: u64) {
        let now = self.now;
        if let Some(process) = &mut self.hosts[index].process {
            process.clock.jump(now, ahead_ns);
            // Only a leader waits for the lease of another node.
            if process.led_term().is_some() {
                self.checkers.exclusive_roles_wait.jumped(now, ahead_ns);
            }
        }
        self.checkers.suspects_may_refute.jumps(now);
        self.checkers.sessions_go_on.jumps(ahead_ns);
        self.rearm(index);
    }

    /// Reschedules the timers of a process after its clock has changed.
    fn rearm(&mut self, index: usize) {
        self.arm(index);
        self.arm_services(index);
        let process = self.hosts[index].process.as_ref();
        let links = process.map_or(BTreeSet::new(), |process| process.open_links.clone());
        for (conn, end) in links {
            self.arm_link(conn, end);
        }
    }

    /// Sets the delay of a disk's syncs. The end of a delay completes the sync in progress, which
    /// would otherwise outlast the fault.
    pub(super) fn slow_disk(&mut self, index: usize, delay_ns: u64, fault: usize) {
        let host = &mut self.hosts[index];
        let ends = host.slow_sync_ns > 0 && delay_ns == 0;
        (host.slow_sync_ns, host.slowed_by) = (delay_ns, fault);
        if ends && host.disk.is_syncing() {
            let sync = host.syncs;
            self.push_for(index, self.now, ProcessDue::Synced { sync });
        }
    }

    pub(super) fn stall_disk(&mut self, index: usize, lasts_ns: Option<u64>, fault: usize) {
        let (now, host) = (self.now, &mut self.hosts[index]);
        let until = lasts_ns.map_or(u64::MAX, |lasts| now.saturating_add(lasts));
        (host.stalled_until, host.stalled_by) = (until, fault);
        if host.disk.is_syncing() && until - now > STALL_NS {
            let sync = host.syncs;
            self.push_for(index, now + STALL_NS, ProcessDue::Stalled { sync });
        }
    }

    /// Ends a disk stall and completes the sync that it held back.
    pub(super) fn unstall_disk(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.stalled_until = 0;
        if std::mem::take(&mut host.is_sync_held) {
            let sync = host.syncs;
            self.push_for(index, self.now, ProcessDue::Synced { sync });
        }
    }

    /// Whether a due sync completes. A stalled disk holds it back; a failing disk halts the host.
    pub(super) fn is_sync_done(&mut self, index: usize) -> bool {
        let now = self.now;
        let host = &mut self.hosts[index];
        if host.stalled_until > now {
            host.is_sync_held = true;
            self.marks.hit(Mark::DiskStalled);
            return false;
        }
        if host.is_disk_failing {
            // The process must end, and nothing starts it again.
            (host.pending_crash, host.condition) = (Some(Crash::default()), Condition::Halted);
            if let Some(process) = &mut host.process {
                (process.stop_reason, process.has_halted) = (Some("a sync has failed"), true);
            }
            self.marks.hit(Mark::DiskFailed);
            self.execute_pending_crash(index);
            return false;
        }
        true
    }

    pub(super) fn flip_bit(&mut self, index: usize) {
        self.hosts[index].disk.flip_bit(&mut self.disk_random);
    }

    /// Handles an unreadable log. That is a violation unless a fault has flipped a bit in it.
    pub(super) fn on_corrupt(&mut self, index: usize, what: String) {
        if self.hosts[index].disk.is_damaged() {
            self.marks.hit(Mark::BitFlipCaught);
            self.hosts[index].condition = Condition::Corrupt;
            return;
        }
        self.verify("disk", Err(what));
    }

    /// Tells the node that its disk is stalled, repeatedly while this sync is in progress.
    pub(super) fn on_stalled(&mut self, index: usize, sync: u64) {
        /// As the runtime's WAL writer does.
        const AGAIN_NS: u64 = 2_000_000_000;
        if self.hosts[index].is_syncing(sync) {
            self.push_for(index, self.now + AGAIN_NS, ProcessDue::Stalled { sync });
            if let Some(view) = self.hosts[index].view() {
                self.checkers.roles_stay.stalled(view.me());
            }
            self.step(index, Event::DiskStalled);
        }
    }
}
