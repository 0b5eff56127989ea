//! One step emits a bounded number of actions, whatever a peer sends. Committed entries do not
//! count: the host gets them all at once, which after a restart may be everything since the last
//! snapshot. Nor do the answers to the host, which `answered_once` limits to one for each of its
//! commands. Commands forwarded to a new leader have a bound of their own, because up to
//! `control.proposals_max` of them may have waited for one.

use quorate_core::control;
use quorate_core::node::{Action, MachineWork};
use quorate_core::wire::Message;

use super::Verdict;

/// Actions of one step in a cluster of this many nodes. The largest legal bursts are a leader's
/// appends to all followers, the answers to all forwarded proposals, and the messages that waited
/// for one sync.
#[must_use]
pub fn actions_max(nodes: usize) -> usize {
    1_000 + 4 * nodes
}

/// Commands that one step may send to a new leader: all that can have waited for one, which is
/// `control.proposals_max`, and a few for the recovery of transactions.
const COMMANDS_MAX: usize = control::Config::LAN.proposals_max + 64;

/// A step emitted these actions.
///
/// # Errors
/// Too many.
pub fn check(actions: &[Action], nodes: usize) -> Verdict {
    if actions.len() <= COMMANDS_MAX.min(actions_max(nodes)) {
        return Ok(());
    }
    let is_for_host = |it: &&Action| {
        matches!(
            it,
            Action::Machines(MachineWork::Apply { .. }) | Action::Reply { .. }
        )
    };
    let is_forward = |it: &Message| matches!(it, Message::Control(control::Message::Forward(_)));
    let is_command =
        |it: &&Action| matches!(it, Action::Send { message, .. } if is_forward(message));
    let for_host = actions.iter().filter(is_for_host).count();
    let commands = actions.iter().filter(is_command).count();
    let actions = actions.len() - for_host;
    must!(
        actions - commands <= actions_max(nodes) && commands <= COMMANDS_MAX,
        "one step emitted {actions} actions, which exceeds the limit"
    )
}

#[cfg(test)]
mod tests {
    use quorate_core::control::{Command, Envelope, Forward};
    use quorate_core::id::{ClientId, LinkId, NodeId, RequestId};

    use super::*;

    #[test]
    fn unbounded_step_is_rejected_and_a_burst_is_not() {
        let burst = vec![Action::Hangup { link: LinkId(1) }; actions_max(5) + 1];
        assert_eq!(check(&burst[1..], 5), Ok(()));
        assert!(check(&burst, 5).is_err());
        assert_eq!(check(&burst, 100), Ok(()));
        let envelope = Envelope {
            client: ClientId(1),
            request: RequestId(1),
            command: Command::Barrier,
        };
        let message = Message::Control(control::Message::Forward(Forward {
            envelope: envelope.into(),
        }));
        let command = Action::Send {
            link: LinkId(1),
            to: NodeId(1),
            message,
        };
        let commands = vec![command; COMMANDS_MAX + 1];
        assert_eq!(check(&commands[1..], 5), Ok(()));
        assert!(check(&commands, 5).is_err());
    }
}
