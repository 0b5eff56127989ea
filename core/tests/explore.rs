//! Model checking of small clusters with the production Raft state machine, its gate and its
//! recovery. It covers every order of timeouts, deliveries, losses, duplicates, disk writes and
//! crashes within the bounds.
//!
//! * `machine`: one node, composed as `node/dispatch.rs` composes it. Time is abstract: a timeout
//!   may come at any moment, so the bounds hold for every configuration of timeouts.
//! * `network`: any sent message may arrive at any time, any number of times, or never.
//! * `cluster`: the states and the steps. `properties`: the invariants of all states.
//!
//! The configurations and their numbers of states when last counted. Optimised builds use larger
//! bounds.
//!
//! | test | nodes | terms | timeouts | crashes | other events | states |
//! |---|---|---|---|---|---|---|
//! | `one_term_with_a_crash` | 3 | 1 | any | 1 | | 130 071 |
//! | the same, optimised | 3 | 1 | any | 1 | a proposal | 2 767 816 |
//! | `two_terms` | 3 | 2 | 2 | 0 | suspicions | 25 016 |
//! | the same, optimised | 3 | 2 | 3 | 0 | | 313 683 |
//! | `two_terms_with_a_crash` | 3 | 2 | 2 | 1 | | 251 284 |
//! | `two_nodes_in_two_terms_with_a_crash` | 2 | 2 | any | 1 | suspicions | 102 915 |
//! | `a_change_of_the_voters` | 3 | 1 | 1 | 1 | a voter is replaced | 12 949 |
//! | the same, optimised | 3 | 2 | 2 | 1 | a voter is replaced, suspicions | 1 437 856 |
//! | `an_entry_of_an_old_term`, optimised only | 3 | 5, from 3 | 2 | 1 | suspicions | 13 630 291 |
//!
//! A crash loses what is not durable. The process restarts at once: a slow restart equals a
//! schedule in which the node takes no step. The explorer must also detect mutants, and prints
//! their counterexamples.
//!
//! Deliberately absent: liveness (no property says that something happens on every path), learners,
//! and the other subsystems of a node, which the simulator covers.

#[path = "explore/bounds.rs"]
mod bounds;
#[path = "explore/cluster.rs"]
mod cluster;
#[path = "explore/machine.rs"]
mod machine;
#[path = "explore/memo.rs"]
mod memo;
#[path = "explore/network.rs"]
mod network;
#[path = "explore/properties.rs"]
mod properties;
#[path = "explore/shared.rs"]
mod shared;

use bounds::Bounds;
use cluster::Explorer;
use stateright::{Checker, HasDiscoveries, Model};

/// Larger bounds where the code is optimised: that is the nightly run.
const IS_OPTIMISED: bool = !cfg!(debug_assertions);

/// Checks all states. `states_min` catches a change that shrinks the state space unnoticed.
fn explore(bounds: Bounds, states_min: usize) {
    let checker = Explorer::new(bounds).checker().threads(2);
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let (states, depth) = (checker.unique_state_count(), checker.max_depth());
    println!("{states} states, the farthest {depth} steps away");
    checker.assert_properties();
    assert!(states >= states_min, "only {states} states were found");
}

#[test]
fn one_term_with_a_crash() {
    let mut bounds = Bounds::terms(3, 1);
    bounds.crashes = 1;
    bounds.proposals = u8::from(IS_OPTIMISED);
    explore(bounds, 40_000);
}

#[test]
fn two_terms() {
    let mut bounds = Bounds::terms(3, 2);
    bounds.timeouts = Some(if IS_OPTIMISED { 3 } else { 2 });
    bounds.suspicions = !IS_OPTIMISED;
    explore(bounds, 25_000);
}

#[test]
fn two_terms_with_a_crash() {
    let mut bounds = Bounds::terms(3, 2);
    bounds.timeouts = Some(2);
    bounds.crashes = 1;
    explore(bounds, 250_000);
}

#[test]
fn two_nodes_in_two_terms_with_a_crash() {
    let mut bounds = Bounds::terms(2, 2);
    bounds.suspicions = true;
    bounds.crashes = 1;
    explore(bounds, 50_000);
}

/// The voters change from nodes 1 and 2 to nodes 2 and 3, with one crash. Optimised builds add a
/// second election, which may come at any point of the change.
#[test]
fn a_change_of_the_voters() {
    let terms = if IS_OPTIMISED { 2 } else { 1 };
    let mut bounds = Bounds::terms(3, terms.into());
    bounds.voters = 2;
    bounds.changes = 1;
    bounds.crashes = 1;
    bounds.timeouts = Some(terms);
    bounds.reconnects = 1;
    bounds.suspicions = IS_OPTIMISED;
    explore(bounds, if IS_OPTIMISED { 500_000 } else { 3_000 });
}

/// Explorations that are too large for a debug build, which only compiles them.
#[cfg_attr(debug_assertions, allow(dead_code))]
mod optimised {
    use quorate_core::id::{LogIndex, NodeId, Term};
    use quorate_core::raft::{Entry, Record, Recovered};

    use super::*;

    /// Raft thesis Fig. 3.7 with three nodes, before its step (c): node 1 led term 1, node 3 led
    /// term 2, each with an entry that reached no other node; node 1 led term 3, replicated its old
    /// entry to node 2 and lost the new one, unsynced, in a crash.
    pub(crate) fn figure_3_7() -> Bounds {
        let disk = |vote: Option<u64>, term: u64| {
            let entry = Entry {
                term: Term(term),
                index: LogIndex(1),
                data: vec![7].into(),
                voters: None,
            };
            let (term, vote) = (Term(3), vote.map(NodeId));
            let entries = vec![entry];
            let mut disk = Recovered::default();
            disk.apply(Record::HardState { term, vote });
            disk.apply(Record::Append { entries });
            disk
        };
        let mut bounds = Bounds::terms(3, 5);
        bounds.initial_states = vec![disk(Some(1), 1), disk(Some(1), 1), disk(None, 2)];
        bounds.timeouts = Some(2);
        bounds.suspicions = true;
        bounds
    }

    #[cfg_attr(not(debug_assertions), test)]
    fn an_entry_of_an_old_term() {
        let mut bounds = figure_3_7();
        bounds.crashes = 1;
        explore(bounds, 400_000);
    }
}

/// Checks that the explorer detects known bugs.
mod mutants {
    use quorate_core::id::NodeId;
    use quorate_core::raft::{Message, Output, Record};

    use super::*;

    /// Asserts that `property` is violated. One thread of BFS finds the shortest path.
    fn assert_detected(bounds: Bounds, property: &'static str) {
        let checker = Explorer::new(bounds).checker();
        let checker = checker.finish_when(HasDiscoveries::AnyFailures);
        let path = checker.spawn_bfs().join().discovery(property);
        let path = path.unwrap_or_else(|| panic!("{property:?} holds"));
        println!("{property:?} is violated: {path}");
    }

    fn assert_votes_twice(alter: fn(NodeId, &mut Output)) {
        let mut bounds = Bounds::terms(3, 1);
        (bounds.crashes, bounds.alter) = (1, alter);
        assert_detected(bounds, "one vote per term");
    }

    #[test]
    fn vote_sent_before_it_is_durable_is_detected() {
        assert_votes_twice(|me, output| {
            if let Output::Promise { to, message } = output.clone()
                && matches!(message, Message::VoteReply(_))
                && to != me
            {
                *output = Output::Send { to, message };
            }
        });
    }

    #[test]
    fn vote_that_is_not_persisted_is_detected() {
        assert_votes_twice(|me, output| {
            if let Output::Persist(Record::HardState { vote, .. }) = output {
                vote.take_if(|to| *to != me);
            }
        });
    }

    #[cfg(feature = "mutants")]
    #[cfg_attr(not(debug_assertions), test)]
    #[cfg_attr(debug_assertions, allow(dead_code))]
    fn commit_of_an_old_term_by_counting_replicas_is_detected() {
        let mut bounds = optimised::figure_3_7();
        bounds.heartbeats = 1;
        bounds.mutant = Some(quorate_core::mutant::Mutant::CommitOldTerm);
        assert_detected(bounds, "a leader holds all committed entries");
    }
}
