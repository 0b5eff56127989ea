//! The bounds of an exploration.

use std::collections::BTreeSet;

use quorate_core::id::NodeId;
use quorate_core::raft::{Output, Recovered};
use quorate_core::voters::VoterChange;

/// Within these bounds everything is explored.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    /// The highest term that a node campaigns for.
    pub(crate) term_max: u64,
    /// The number of election and quorum-check timeouts; `None` for no limit.
    pub(crate) timeouts: Option<u8>,
    /// Whether a follower may suspect its leader before its election timeout. It then grants the
    /// same votes as after a timeout, so this adds few new behaviours.
    pub(crate) suspicions: bool,
    /// The number of crashes, over all nodes.
    pub(crate) crashes: u8,
    /// Commands proposed, besides the empty entry each leader begins with.
    pub(crate) proposals: u8,
    /// The number of voter changes, from the first `voters` nodes to the last `voters` nodes.
    pub(crate) changes: u8,
    /// The number of initial voters, counted from node 1. The other nodes are learners.
    pub(crate) voters: usize,
    /// The number of heartbeat ticks, over all leaders.
    pub(crate) heartbeats: u8,
    /// How often a connection of a leader breaks and comes up again.
    pub(crate) reconnects: u8,
    /// Entries in one message.
    pub(crate) entries_per_append_max: usize,
    /// The durable state that each node starts from.
    pub(crate) initial_states: Vec<Recovered>,
    /// A faulty host alters the outputs of Raft before it acts on them.
    pub(crate) alter: fn(NodeId, &mut Output),
    #[cfg(feature = "mutants")]
    pub(crate) mutant: Option<quorate_core::mutant::Mutant>,
}

impl Bounds {
    /// New nodes, and no budget for anything but elections.
    pub(crate) fn terms(nodes: usize, term_max: u64) -> Bounds {
        Bounds {
            term_max,
            timeouts: None,
            suspicions: false,
            crashes: 0,
            proposals: 0,
            changes: 0,
            voters: nodes,
            heartbeats: 0,
            reconnects: 0,
            entries_per_append_max: 8,
            initial_states: vec![Recovered::default(); nodes],
            alter: |_, _| {},
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }

    /// The change from the first `voters` nodes to the last `voters` nodes.
    pub(crate) fn change(&self) -> VoterChange {
        let nodes = self.initial_states.len() as u64;
        let set = |nodes: core::ops::RangeInclusive<u64>| nodes.map(NodeId).collect();
        let voters = self.voters as u64;
        let (add, remove): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            (set(nodes - voters + 1..=nodes), set(1..=nodes - voters));
        VoterChange { add, remove }
    }

    /// Whether the nodes differ only in their numbers.
    pub(crate) fn is_symmetric(&self) -> bool {
        let all_vote = self.voters == self.initial_states.len() && self.changes == 0;
        all_vote && self.initial_states.array_windows().all(|[a, b]| a == b)
    }
}
