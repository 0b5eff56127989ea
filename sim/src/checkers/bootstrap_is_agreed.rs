//! There is only one cluster. A node with a new log must not bootstrap if another node bootstrapped
//! before that log was created and still has its disk. An earlier, lost log of this node may have
//! made promises to that cluster.

use std::collections::BTreeMap;

use quorate_core::id::NodeId;
use quorate_core::raft::{Record, Recovered};

use super::Verdict;

/// The log that a node has now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Log {
    id: u64,
    begun: u64,
    bootstrapped: Option<u64>,
}

/// The logs of all nodes, and the order in which they began.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    steps: u64,
    logs: BTreeMap<NodeId, Log>,
}

impl Checker {
    /// A process has started and recovered this state.
    pub fn started(&mut self, node: NodeId, found: &Recovered) {
        if found.is_blank() {
            self.logs.remove(&node);
        } else if let Some(log) = self.logs.get_mut(&node).filter(|_| found.is_new) {
            // The bootstrap record was not durable, so it does not count.
            log.bootstrapped = None;
        }
    }

    /// A node writes a record.
    ///
    /// # Errors
    /// It bootstraps a cluster although one exists.
    pub fn wrote(&mut self, node: NodeId, record: &Record) -> Verdict {
        self.steps += 1;
        let now = self.steps;
        if let Record::NewLog { id } = record {
            let log = Log {
                id: *id,
                begun: now,
                bootstrapped: None,
            };
            self.logs.insert(node, log);
        }
        if !matches!(record, Record::Bootstrapped { .. }) {
            return Ok(());
        }
        let Some(log) = self.logs.get_mut(&node) else {
            return Err(format!(
                "{node} bootstraps a cluster with a log that is not new"
            ));
        };
        log.bootstrapped = Some(now);
        let (id, begun) = (log.id, log.begun);
        let mut others = self.logs.iter().filter(|(other, _)| **other != node);
        let earlier = others.find(|(_, log)| log.bootstrapped.is_some_and(|at| at < begun));
        match earlier {
            None => Ok(()),
            Some((other, _)) => Err(format!(
                "{node} bootstraps a cluster with log {id:016x}, which was created after {other} \
                 had bootstrapped one"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_bootstrap_is_rejected() {
        let (one, two) = (NodeId(1), NodeId(2));
        let voters = BTreeMap::new();
        let done = Record::Bootstrapped { voters };
        let begin = |checker: &mut Checker, node, id| {
            assert_eq!(checker.wrote(node, &Record::NewLog { id }), Ok(()));
        };
        let mut checker = Checker::default();
        begin(&mut checker, one, 1);
        begin(&mut checker, two, 2);
        assert_eq!(checker.wrote(one, &done), Ok(()));
        assert_eq!(checker.wrote(two, &done), Ok(()), "its log is as old");

        checker.started(two, &Recovered::default());
        begin(&mut checker, two, 3);
        assert!(checker.wrote(two, &done).is_err(), "it has lost its disk");

        // No node is left that could remember the first cluster.
        let mut new = Recovered::default();
        new.apply(Record::NewLog { id: 3 });
        checker.started(two, &new);
        checker.started(one, &Recovered::default());
        begin(&mut checker, one, 4);
        assert_eq!(checker.wrote(one, &done), Ok(()));
    }
}
