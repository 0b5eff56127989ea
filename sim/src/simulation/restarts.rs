//! The hosts' side of a drain and a rolling restart. A host that drains stops using the exclusive
//! device and hands its sessions over. If it is its turn, it then restarts. When a process ends,
//! the other hosts notice that its machine refuses connections, and release its exclusive role.

use quorate_core::control;
use quorate_core::id::{LogIndex, Peer};
use quorate_core::notice::Notice;
use quorate_core::placement;

use super::Simulation;
use crate::engine::ProcessDue;
use crate::span::Span;

/// From the end of a process to its next start.
const DOWN: Span = Span::from_ms(200);

/// From the end of a process until others have noticed.
const DETECTION_DELAY: Span = Span::from_ms(50);

/// How often a drained host hands over the sessions that are left.
pub(super) const HAND_OVER_AGAIN: Span = Span::from_ms(100);

impl Simulation {
    /// Reacts to a rolling restart notice. Returns whether the process ends.
    pub(super) fn note_restart(&mut self, index: usize, notice: &Notice) -> bool {
        let Notice::Placement(notice) = notice else {
            return false;
        };
        let me = self.hosts[index].view().map(|it| it.me());
        if let placement::Notice::Restart(plan) = notice {
            if let Some(holder) = plan.current.filter(|_| plan.current == me) {
                self.push_for(index, self.now, ProcessDue::Release { holder });
            }
            if plan.end == Some(control::RestartEnd::Finished) {
                self.history.finished_restarts.insert(plan.id);
            }
        }
        matches!(*notice, placement::Notice::Drained { restart } if self.drain(index, restart))
    }

    /// Hands over the sessions of a drained node, also those that it gets later, until the restart
    /// plan asks it to stop. Returns whether the process ends.
    pub(super) fn drain(&mut self, index: usize, restart: Option<LogIndex>) -> bool {
        let Some(view) = self.hosts[index].view() else {
            return false;
        };
        let (me, placement) = (view.me(), view.control().state().placement());
        let is_due = restart.is_some() && placement.restart_of(me).map(|it| it.id) == restart;
        // As in the runtime, a node does not stop if that could end the quorum or a drain.
        let must_wait = !is_due
            || placement.has_drain(me)
            || placement.pause.is_some()
            || view.is_only_bridge()
            || !view.status().has_quorum;
        if placement.is_draining(me) && (self.hand_over_sessions(index) || must_wait) {
            let at = self.now + HAND_OVER_AGAIN.ns();
            self.push_for(index, at, ProcessDue::Drain { restart });
            return false;
        }
        if is_due {
            self.planned_change_at = Some(self.now);
            self.stop(index, "its turn in a rolling restart", Some(DOWN));
        }
        is_due
    }

    /// Releases the exclusive role of a host that drains, also if an earlier release has failed.
    pub(super) fn release_if_draining(&mut self, index: usize) {
        if let Some(view) = self.hosts[index].view()
            && view.control().state().placement().is_draining(view.me())
            && !self.hosts[index].paused
        {
            self.push_for(index, self.now, ProcessDue::Release { holder: view.me() });
        }
    }

    /// Tells all hosts, after a delay, that a process has ended while its machine is still up.
    pub(super) fn announce_process_end(&mut self, holder: Peer) {
        for host in 0..self.hosts.len() {
            let at = self.now + DETECTION_DELAY.ns();
            self.push_for(host, at, ProcessDue::Release { holder });
        }
    }

    pub(super) fn release_device(&mut self, index: usize, holder: Peer) {
        let Some(process) = &mut self.hosts[index].process else {
            return;
        };
        let (view, role) = (process.node.view(), self.exclusive.clone());
        let state = view.control().state().role(&role).unwrap_or_default();
        if state.holder != Some(holder) {
            return;
        }
        let expected = state.epoch;
        if holder == view.me() {
            process.released = expected;
        }
        self.propose(index, control::Command::ReleaseRole { role, expected });
    }
}
