//! Rolling restarts: a restart plan restarts each boot once, and moves on only when the previous
//! node is back. A plan that follows a cancelled one may begin with the same boot.

use std::collections::BTreeSet;

use quorate_core::id::{LogIndex, Peer};

use super::Verdict;

/// The boots that have started, and those that each restart plan has asked to restart.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    started: BTreeSet<Peer>,
    turns: BTreeSet<(LogIndex, Peer)>,
    last: Option<(LogIndex, Peer)>,
}

impl Checker {
    /// A process has started.
    pub fn started(&mut self, peer: Peer) {
        self.started.insert(peer);
    }

    /// A committed entry gives a boot its turn to restart.
    ///
    /// # Errors
    /// It had its turn in this plan, or the previous node has not restarted.
    pub fn turn(&mut self, plan: LogIndex, peer: Peer) -> Verdict {
        must!(
            self.turns.insert((plan, peer)),
            "{peer} gets two turns in one rolling restart"
        )?;
        let before = self.last.replace((plan, peer));
        let Some((_, before)) = before.filter(|(of, _)| *of == plan) else {
            return Ok(());
        };
        let is_back = |it: &Peer| it.node == before.node && it.boot > before.boot;
        must!(
            self.started.iter().any(is_back),
            "{peer} gets its turn to restart before {before} has restarted"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::id::NodeId;

    #[test]
    fn second_turn_before_the_first_node_is_back_is_rejected() {
        let mut checker = Checker::default();
        let peer = |node, boot| Peer {
            node: NodeId(node),
            boot,
        };
        assert_eq!(checker.turn(LogIndex(7), peer(1, 1)), Ok(()));
        assert!(checker.clone().turn(LogIndex(7), peer(1, 1)).is_err());
        assert!(checker.clone().turn(LogIndex(7), peer(2, 1)).is_err());
        assert_eq!(checker.clone().turn(LogIndex(9), peer(2, 1)), Ok(()));
        assert_eq!(checker.clone().turn(LogIndex(9), peer(1, 1)), Ok(()));
        checker.started(peer(1, 2));
        assert_eq!(checker.turn(LogIndex(7), peer(2, 1)), Ok(()));
    }
}
