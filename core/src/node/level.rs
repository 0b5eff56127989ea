//! The feature level in force: when it may be raised, which builds are incompatible with it, and
//! which features wait for it.

use alloc::vec::Vec;

use super::dispatch::Work;
use super::{Action, Node, Refusal};
use crate::control::{self, Envelope};
use crate::id::{ClientId, RequestId};
use crate::level::{Incompatible, Level, LevelRange, RaiseRefused};
use crate::membership;
use crate::notice::Notice;
use crate::payload::Payload;
use crate::raft::Unconfirmed;
use crate::wire::codec;

/// The command in the first entry of a new cluster: it sets the newest feature level that the first
/// leader knows. Empty if that is the first level.
pub(super) fn bootstrap_entry(levels: LevelRange) -> Payload {
    if levels.max == Level::FIRST {
        return Payload::default();
    }
    let envelope = Envelope {
        client: ClientId(0),
        request: RequestId(0),
        command: control::Command::RaiseLevel { to: levels.max },
    };
    let mut bytes = Vec::new();
    codec::encode(&envelope, &mut bytes);
    Payload::from(bytes)
}

impl Node {
    /// Why the leader refuses to raise the level to `to`, if it does. A node that is dead counts
    /// while it votes: it may come back as it was.
    pub(super) fn judge_raise(&self, to: Level) -> Option<RaiseRefused> {
        let level = self.control.state().level();
        if to <= level {
            return Some(RaiseRefused::InForce(level));
        }
        if !self.config.levels.contains(to) {
            return Some(RaiseRefused::Unknown(self.config.levels));
        }
        if mutant!(RaisesLevelUnasked) {
            return None;
        }
        let voters = self.raft.voters();
        let mut all = voters.iter();
        if let Some(unknown) = all.find(|node| self.membership.member(*node).is_none()) {
            return Some(RaiseRefused::Unconnected(unknown));
        }
        let mut members = self.membership.members();
        let counts = |it: &membership::Member| it.state.is_live() || voters.contains(it.node);
        let old = members.find(|it| counts(it) && !it.levels.contains(to))?;
        let (node, knows) = (old.node, old.levels);
        Some(RaiseRefused::Unsupported { node, knows })
    }

    /// Why an entry cannot be applied by this build: it raises the level beyond what it knows.
    pub(super) fn incompatibility_with(&self, envelope: Option<&Envelope>) -> Option<Incompatible> {
        let control::Command::RaiseLevel { to } = &envelope?.command else {
            return None;
        };
        let is_raised = *to > self.control.state().level();
        let incompatible = self.config.levels.incompatibility_with(*to);
        incompatible.filter(|_| is_raised && !mutant!(AppliesUnknownLevel))
    }

    /// Halts the node: the process must end.
    pub(super) fn halt(&mut self, incompatible: Incompatible, actions: &mut Vec<Action>) {
        self.halted = Some(incompatible);
        actions.push(Action::Halt(incompatible));
    }

    pub(super) fn on_level_raised(
        &self,
        level: Level,
        next: &mut Vec<Work>,
        actions: &mut Vec<Action>,
    ) {
        actions.push(Action::Notify(Notice::LevelRaised { level }));
        next.push(Work::Membership(membership::Input::Level(level)));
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
