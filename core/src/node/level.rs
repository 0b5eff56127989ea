//! The feature level in force: when it may be raised, which builds are incompatible with it, and
//! which features wait for it.

use super::{Action, Node, Refusal};
use crate::control::{Command, Envelope};
use crate::level::{Incompatible, Level, RaiseRefused};
use crate::membership;
use crate::raft::Unconfirmed;

impl Node {
    /// Why the leader refuses to raise the level to `to`, if it does. A node that is dead counts
    /// while it votes, or while its death is in doubt: it may come back as it was.
    pub(super) fn judge_raise(&self, to: Level) -> Option<RaiseRefused> {
        let level = self.control.state().level();
        if to <= level {
            return Some(RaiseRefused::InForce(level));
        }
        if !self.config.levels.contains(to) {
            return Some(RaiseRefused::Unknown(self.config.levels));
        }
        let voters = self.raft.voters();
        let mut all = voters.iter();
        if let Some(unknown) = all.find(|node| self.membership.member(*node).is_none()) {
            return Some(RaiseRefused::Unconnected(unknown));
        }
        let mut members = self.membership.members();
        let is_in_doubt = |it: &membership::Member| self.placement.doubts_death(self.now, it);
        let counts = |it: &membership::Member| {
            it.state.is_live() || voters.contains(it.node) || is_in_doubt(it)
        };
        let old = members.find(|it| counts(it) && !it.levels.contains(to))?;
        let (node, knows) = (old.node, old.levels);
        Some(RaiseRefused::Unsupported { node, knows })
    }

    /// Why an entry cannot be applied by this build: it raises the level beyond what it knows.
    pub(super) fn incompatibility_with(&self, envelope: Option<&Envelope>) -> Option<Incompatible> {
        let (Command::RaiseLevel { to } | Command::Bootstrap { level: to, .. }) =
            &envelope?.command
        else {
            return None;
        };
        let is_raised = *to > self.control.state().level();
        let incompatible = self.config.levels.incompatibility_with(*to);
        incompatible.filter(|_| is_raised && !mutant!(AppliesUnknownLevel))
    }

    /// Halts the node: the process must end.
    pub(super) fn halt(&mut self, incompatible: Incompatible) {
        self.halted = Some(incompatible);
        self.out.push(Action::Halt(incompatible));
    }

    /// Why a read must wait for the level that brings it: an older leader is never asked what it
    /// does not understand.
    pub(super) fn read_too_early(&self) -> Option<Refusal> {
        let leader = self.raft.soft_state().leader;
        let asks = leader.is_some_and(|leader| leader != self.me.node);
        let is_known =
            self.control.state().level() >= Level::FORWARDED_READS || mutant!(ForwardsReadsEarly);
        let why = Unconfirmed::Level;
        (asks && !is_known).then_some(Refusal::NotConfirmed { leader, why })
    }
}
