//! Builds of two versions in one cluster. A host whose `levels` the plan narrows runs an older
//! build until its process ends: whoever starts it again starts the newest, unless the plan says
//! `older`. Its operator does, too, when the cluster has no place for the older one any more.

use quorate_core::control::Command;
use quorate_core::id::NodeId;
use quorate_core::level::{Incompatible, Level, LevelRange};
use quorate_core::membership::{self, Reason};
use quorate_core::node::{Action, Config};
use quorate_core::notice::Notice;
use quorate_core::raft::Entry;

use super::Simulation;
use crate::marks::Mark;
use crate::plan::{Fault, Question, ScheduledFault};
use crate::span::Span;

/// An operator needs so long to start another build.
const UPGRADE: Span = Span::from_ms(1_000);

impl Simulation {
    /// A process that starts again is of the newest build, or of the oldest.
    pub(super) fn choose_build(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let levels = match std::mem::take(&mut host.is_older) {
            true => LevelRange::FIRST,
            false if host.boot == 0 => return,
            false => LevelRange::OURS,
        };
        if host.config.levels == levels {
            return;
        }
        let chosen = Config {
            levels,
            ..(*host.config).clone()
        };
        if let Ok(config) = chosen.validate() {
            host.config = config;
        }
    }

    /// A node cannot go on under the level in force; true, as its process ends.
    pub(super) fn on_unfit(&mut self, index: usize) -> bool {
        self.marks.hit(Mark::OldBuildStopped);
        self.stop(index, "its build is too old for the cluster", Some(UPGRADE));
        true
    }

    /// A node halts.
    pub(super) fn observe_halt(&mut self, index: usize, incompatible: Incompatible) {
        let host = &self.hosts[index];
        demand!(self: levels_are_kept::halts(host.id, incompatible.level, host.config.levels));
    }

    /// Under which level a node acts after a step, unless it has halted.
    pub(super) fn observe_level(&mut self, index: usize, actions: &[Action]) {
        let halts = actions.iter().any(|it| matches!(it, Action::Halt(_)));
        if let Some(level) = self.level_of(index).filter(|_| !halts) {
            let host = &self.hosts[index];
            demand!(self: levels_are_kept::acts(host.id, level, host.config.levels));
        }
    }

    /// A node asks the leader what a read must see.
    pub(super) fn observe_forwarded_read(&mut self, index: usize) {
        if let Some(level) = self.level_of(index) {
            let id = self.hosts[index].id;
            demand!(self: levels_are_kept::uses(id, Level::FORWARDED_READS, level));
        }
    }

    /// A leader appends that the level shall be raised. It may not know yet that a voter has come
    /// back older than it was; the plan does.
    pub(super) fn observe_raise(
        &mut self,
        index: usize,
        entry: &Entry,
        command: &Command,
    ) -> Option<()> {
        let (&Command::RaiseLevel { to }, true) = (command, entry.index.0 > 1) else {
            return None;
        };
        let is_older =
            |it: &ScheduledFault| matches!(it.fault, Fault::Restart(_, back) if back.older);
        if self.plan.faults.iter().any(is_older) {
            return None;
        }
        let voters = self.hosts[index].view()?.raft().voters();
        let of = |node: NodeId| self.hosts.iter().find(|host| host.id == node);
        let known = voters.iter().filter_map(of);
        let known: Vec<_> = known.map(|host| (host.id, host.config.levels)).collect();
        demand!(self: levels_are_kept::raises(self.hosts[index].id, to, &known));
        Some(())
    }

    /// What became of a command of the plan to raise the level.
    pub(super) fn mark_raise(&mut self, fault: usize, is_done: bool) {
        let scheduled = self
            .plan
            .faults
            .get(fault)
            .map(|scheduled| &scheduled.fault);
        if let Some(Fault::Ask(_, Question::RaiseLevel(_))) = scheduled {
            self.marks.hit(match is_done {
                true => Mark::LevelRaised,
                false => Mark::LevelRefused,
            });
        }
    }

    fn level_of(&self, index: usize) -> Option<Level> {
        Some(self.hosts[index].view()?.control().state().level())
    }
}

/// A member has said that this build has no place in the cluster.
pub(super) fn says_unfit(notice: &Notice) -> bool {
    let Notice::Membership(membership::Notice::JoinRejected { reason, .. }) = notice else {
        return false;
    };
    matches!(reason, Reason::Level(_))
}
