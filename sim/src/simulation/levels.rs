//! Mixed-version clusters. A host whose `levels` the plan narrows runs an older build until its
//! process ends. A restart uses the newest build, unless the plan says `older`. A node that is too
//! old for the cluster's level stops and is upgraded.

use quorate_core::control::Command;
use quorate_core::id::NodeId;
use quorate_core::level::LevelRange;
use quorate_core::node::{Action, Config};

use super::Simulation;
use super::host::Host;
use crate::checkers::levels_are_kept;
use crate::marks::Mark;
use crate::plan::{Fault, ScheduledFault};
use crate::span::Span;

/// The time that an operator needs to upgrade a stopped node.
const UPGRADE: Span = Span::from_ms(1_000);

impl Simulation {
    /// Picks the build for a restart: the newest, or the oldest if the plan says so.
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

    /// Stops a node that does not support the cluster's level. Returns true: the process ends.
    pub(super) fn on_incompatible(&mut self, index: usize) -> bool {
        self.marks.hit(Mark::OldBuildStopped);
        self.stop(index, "its build is too old for the cluster", Some(UPGRADE));
        if let Some(process) = &mut self.hosts[index].process {
            process.has_halted = true;
        }
        true
    }

    /// Checks that a node supports its current level after a step, unless it has halted.
    pub(super) fn observe_level(&mut self, index: usize, actions: &[Action]) -> Option<()> {
        let host = &self.hosts[index];
        let level = host.view()?.control().state().level();
        let verdict = levels_are_kept::acts(host.id, level, host.config.levels);
        if verdict.is_err() && !actions.iter().any(|it| matches!(it, Action::Halt(_))) {
            self.verify("levels_are_kept", verdict);
        }
        Some(())
    }

    /// Checks that all voters support the level that a leader raises to. Skips plans that downgrade
    /// a node, because the leader may not know of the downgrade yet.
    pub(super) fn observe_raise(&mut self, index: usize, command: &Command) -> Option<()> {
        let &Command::RaiseLevel { to } = command else {
            return None;
        };
        let is_older =
            |it: &ScheduledFault| matches!(it.fault, Fault::Restart(_, back) if back.older);
        if self.plan.faults.iter().any(is_older) {
            return None;
        }
        let voters = self.hosts[index].view()?.raft().voters();
        let of = |node: NodeId| self.hosts.get(Host::index_of(node));
        let known = voters.iter().filter_map(of);
        let known: Vec<_> = known.map(|host| (host.id, host.config.levels)).collect();
        verify!(self: levels_are_kept::raises(self.hosts[index].id, to, &known));
        Some(())
    }
}
