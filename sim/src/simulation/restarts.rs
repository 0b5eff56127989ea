//! The hosts' side of a rolling restart. When its turn comes, a host stops using the exclusive
//! device, and restarts once it is drained. When a process ends, the other hosts notice that its
//! machine refuses connections, and release its exclusive role.

use quorate_core::control;
use quorate_core::id::{Peer, RoleName, Ticket};
use quorate_core::node::Command;
use quorate_core::notice::Notice;
use quorate_core::placement;

use super::{EXCLUSIVE, Simulation};
use crate::engine::des::ProcessDue;
use crate::span::Span;

/// From the end of a process to its next start.
const DOWN: Span = Span::from_ms(200);

/// From the end of a process until others have noticed.
const DETECTION_DELAY: Span = Span::from_ms(50);

impl Simulation {
    /// Reacts to a rolling restart notice. Returns whether the process ends.
    pub(super) fn note_restart(&mut self, index: usize, notice: &Notice) -> bool {
        let Notice::Placement(notice) = notice else {
            return false;
        };
        let me = self.hosts[index].view().map(|it| it.me());
        if let placement::Notice::Restart(plan) = notice
            && let Some(holder) = plan.current.filter(|_| plan.current == me)
        {
            self.push_for(index, self.now, ProcessDue::Release { holder });
        }
        let is_over = matches!(notice, placement::Notice::Drained { restart: Some(_) });
        if is_over {
            self.stop(index, "its turn in a rolling restart", Some(DOWN));
        }
        is_over
    }

    /// Tells all hosts, after a delay, that a process has ended while its machine is still up.
    pub(super) fn announce_process_end(&mut self, holder: Peer) {
        for host in 0..self.hosts.len() {
            let at = self.now + DETECTION_DELAY.ns();
            self.push_for(host, at, ProcessDue::Release { holder });
        }
    }

    pub(super) fn release_device(&mut self, index: usize, holder: Peer) {
        let process = self.hosts[index].process.as_mut();
        let (Ok(role), Some(process)) = (RoleName::new(EXCLUSIVE), process) else {
            return;
        };
        let view = process.node.view();
        let state = view.control().state().role(&role).unwrap_or_default();
        if state.holder != Some(holder) {
            return;
        }
        let expected = state.epoch;
        if holder == view.me() {
            process.released = expected;
        }
        let command = Command::Propose {
            request: None,
            command: control::Command::ReleaseRole { role, expected },
        };
        self.command(index, Ticket(0), command);
    }
}
