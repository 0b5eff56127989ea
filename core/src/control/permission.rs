//! What a member without a vote may propose.
//!
//! Voters decide together about everything, so each of them may propose everything. Any node with a
//! certificate can become a member. So a member may only propose commands that change nothing, that
//! an epoch fences, that the host validates, or that concern the member itself:
//!
//! | command | voter | other member |
//! |---|---|---|
//! | `Barrier`, `Write`, `WriteIf`, `Delete`, `Machine` with commands of the host | yes | yes |
//! | `Machine` with a checksum, which halts a replica that differs | yes | no |
//! | `ReleaseRole` | yes | a role that it holds, or held until it was revoked |
//! | `ChangeVoters` | yes | the removal of its own vote |
//! | `DemoteVoter`, `RemoveNode`, `Drain`, `EndDrain`, `SetLease` | yes | itself |
//! | `GrantRole`, `ForceVoters`, `AdmitNode`, `RaiseLevel`, `SetStrategy` | yes | no |
//! | any other `Placement` | yes | no |
//! | `Transactions` | yes | as their coordinator; to resolve some, without closing the epoch |
//! | `Sessions` | yes | to start them; to hand over its own buckets |
//! | `Recover` | no | no |
//!
//! The leader checks each proposal that reaches it from another node, before it is appended.

use super::{
    Command, MachineOperation, PlacementCommand, SessionCommand, State, TransactionCommand,
    TransactionId,
};
use crate::id::{Epoch, NodeId};

/// Whether a member that does not vote may propose a command.
#[must_use]
pub fn may_propose(member: NodeId, command: &Command, state: &State) -> bool {
    match command {
        Command::Barrier
        | Command::Write { .. }
        | Command::WriteIf { .. }
        | Command::Delete { .. } => true,
        Command::Machine(command) => match command.operation {
            MachineOperation::Apply(_) => true,
            MachineOperation::Check { .. } => false,
        },
        // A later epoch may be that of a grant to another node, which is not applied yet.
        Command::ReleaseRole { role, expected } => state.role(role).is_some_and(|it| {
            let revoked_from = state.placement().expired.get(role).and_then(|it| it.node);
            let holder = it.holder.map(|holder| holder.node).or(revoked_from);
            *expected <= it.epoch && holder == Some(member)
        }),
        Command::ChangeVoters(change) => {
            change.add.is_empty() && change.remove.iter().eq([&member])
        }
        Command::DemoteVoter { node } | Command::RemoveNode { node } => *node == member,
        Command::Transactions(command) => {
            let is_own = |epoch: &Epoch| {
                let coordinator = state.transactions().coordinator(*epoch);
                coordinator.is_some_and(|it| it.node == member)
            };
            match command {
                TransactionCommand::Open { coordinator } => coordinator.node == member,
                // A commit under a forgotten epoch changes nothing, and needs an answer.
                TransactionCommand::Commit {
                    transaction: TransactionId { epoch, .. },
                } => is_own(epoch) || state.transactions().has_forgotten(*epoch),
                TransactionCommand::Settle { epoch, .. } => is_own(epoch),
                TransactionCommand::Resolve { closes, .. } => !closes,
            }
        }
        Command::Sessions(command) => match command {
            SessionCommand::Start => true,
            SessionCommand::Place { .. } => false,
            SessionCommand::Switchover { from, .. } => from.node == member,
        },
        Command::Placement(
            PlacementCommand::Drain { peer }
            | PlacementCommand::EndDrain { peer }
            | PlacementCommand::SetLease { peer, .. },
        ) => peer.node == member,
        Command::GrantRole { .. }
        | Command::Placement(_)
        | Command::ForceVoters(_)
        | Command::AdmitNode { .. }
        | Command::RaiseLevel { .. }
        | Command::SetStrategy(_)
        | Command::Bootstrap { .. }
        | Command::Recover { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::{Envelope, MachineCommand, Strategy};
    use crate::id::{ClientId, Epoch, LogIndex, MachineName, Peer, RequestId, RoleName};
    use crate::level::Level;
    use crate::payload::Payload;
    use crate::voters::VoterChange;

    #[test]
    fn member_without_a_vote_decides_about_itself_only() {
        let (me, other) = (NodeId(7), NodeId(8));
        let role = |name| RoleName::new(name).unwrap();
        let grant = |name, node| Command::GrantRole {
            role: role(name),
            holder: Peer { node, boot: 1 },
            expected: Epoch(0),
        };
        let open = |node| TransactionCommand::Open {
            coordinator: Peer { node, boot: 1 },
        };
        let resolve = |closes| TransactionCommand::Resolve {
            epoch: Epoch(1),
            numbers: [1].into(),
            closes,
        };
        let mut state = State::default();
        let expire = |name, epoch| {
            let (role, expected) = (role(name), Epoch(epoch));
            Command::Placement(PlacementCommand::ExpireRole { role, expected })
        };
        let log = [
            grant("mine", me),
            grant("theirs", other),
            grant("was-mine", me),
            grant("was-theirs", other),
            expire("was-mine", 3),
            expire("was-theirs", 4),
        ];
        for (index, command) in (1..).zip(log) {
            let (client, request) = (ClientId(index), RequestId(1));
            let envelope = Envelope {
                client,
                request,
                command,
            };
            state.apply(LogIndex(index), &envelope);
        }
        let release = |name, epoch| Command::ReleaseRole {
            role: role(name),
            expected: Epoch(epoch),
        };
        let drain = |node| {
            let peer = Peer { node, boot: 1 };
            Command::Placement(PlacementCommand::Drain { peer })
        };
        let set_lease = |node| {
            let (peer, lease) = (Peer { node, boot: 1 }, core::time::Duration::ZERO);
            Command::Placement(PlacementCommand::SetLease { peer, lease })
        };
        let machine = |operation| {
            Command::Machine(MachineCommand {
                machine: MachineName::new("catalog").unwrap(),
                guard: None,
                operation,
            })
        };
        let (from, sum) = (LogIndex(0), 7);
        let table = [
            (Command::Barrier, true),
            (machine(MachineOperation::Apply(Payload::default())), true),
            (machine(MachineOperation::Check { from, sum }), false),
            (release("mine", 1), true),
            (release("mine", 3), false),
            (release("theirs", 1), false),
            (release("nobodys", 1), false),
            (release("was-mine", 3), true),
            (release("was-theirs", 4), false),
            (grant("new", me), false),
            (Command::ChangeVoters(VoterChange::remove(me)), true),
            (Command::ChangeVoters(VoterChange::remove(other)), false),
            (Command::ChangeVoters(VoterChange::add(me)), false),
            (
                Command::ChangeVoters(VoterChange::replace(me, other)),
                false,
            ),
            (Command::ForceVoters(VoterChange::remove(me)), false),
            (Command::DemoteVoter { node: me }, true),
            (Command::DemoteVoter { node: other }, false),
            (Command::RemoveNode { node: me }, true),
            (Command::RemoveNode { node: other }, false),
            (Command::AdmitNode { node: me }, false),
            (Command::RaiseLevel { to: Level(9) }, false),
            (Command::SetStrategy(Strategy::RoundRobin), false),
            (Command::Transactions(open(me)), true),
            (Command::Transactions(open(other)), false),
            (Command::Transactions(resolve(false)), true),
            (Command::Transactions(resolve(true)), false),
            (Command::Sessions(SessionCommand::Start), true),
            (drain(me), true),
            (drain(other), false),
            (set_lease(me), true),
            (set_lease(other), false),
        ];
        for (command, may) in table {
            assert_eq!(may_propose(me, &command, &state), may, "{command:?}");
        }
    }
}
