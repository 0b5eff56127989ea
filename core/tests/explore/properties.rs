//! Safety properties that hold in every state (Raft thesis Fig. 3.2), and reachability properties
//! that show that they do not hold vacuously.

use std::collections::BTreeMap;

use quorate_core::id::{LogIndex, NodeId, Term};
use quorate_core::quorum::majority;
use quorate_core::raft::{Entry, Role};
use stateright::Property;

use crate::bounds::Bounds;
use crate::cluster::{Cluster, CommittedEntry, Explorer, leader_in, vote_in};
use crate::machine::Machine;

pub(crate) fn of(bounds: &Bounds) -> Vec<Property<Explorer>> {
    let mut all = Vec::from([
        Property::always("one leader per term", one_leader_per_term),
        Property::always("one vote per term", one_vote_per_term),
        Property::always("a leader's own vote is durable", own_vote_is_durable),
        Property::always("logs match", logs_match),
        Property::always("committed entries agree", |_, c: &Cluster| !c.disagreed),
        Property::always(
            "committed entries are durable on a majority",
            committed_is_durable,
        ),
        Property::always("a leader holds all committed entries", leaders_are_complete),
        Property::sometimes("a leader is elected in the last term", leads_in_last_term),
        Property::sometimes("all nodes know the commit index", all_know_the_commit_index),
    ]);
    if bounds.crashes > 0 {
        let name = "a crash comes between a vote's write and its durability";
        all.push(Property::sometimes(name, |_, c: &Cluster| c.lost_a_vote));
    }
    if bounds.changes > 0 {
        all.push(Property::sometimes(
            "a change of the voters completes",
            |_, c: &Cluster| c.committed_log.iter().any(ends_a_change),
        ));
    }
    if bounds.proposals > 0 {
        all.push(Property::sometimes(
            "a command is committed",
            |_, c: &Cluster| {
                c.committed_log
                    .iter()
                    .any(|chosen| !chosen.entry.data.is_empty())
            },
        ));
    }
    all
}

/// Election safety: at most one leader per term, past terms included.
fn one_leader_per_term(_: &Explorer, cluster: &Cluster) -> bool {
    let leads = |node: &Machine| node.role() == Role::Leader;
    let leading = cluster
        .nodes
        .iter()
        .zip(1..)
        .filter(|(node, _)| leads(node));
    let leading = leading.map(|(node, number)| (node.term(), NodeId(number)));
    let mut leaders = BTreeMap::new();
    let mut proofs = cluster.packets().filter_map(leader_in).chain(leading);
    proofs.all(|(term, leader)| *leaders.entry(term).or_insert(leader) == leader)
}

/// A node votes once per term, across restarts. The messages that it sent are the evidence.
fn one_vote_per_term(_: &Explorer, cluster: &Cluster) -> bool {
    let mut votes = BTreeMap::new();
    let mut proofs = cluster.packets().filter_map(vote_in);
    proofs.all(|(voter, term, candidate)| {
        *votes.entry((voter, term)).or_insert(candidate) == candidate
    })
}

fn own_vote_is_durable(_: &Explorer, cluster: &Cluster) -> bool {
    let is_durable = |node: &Machine| {
        let held = (node.durable.raft.term, node.durable.raft.vote);
        node.role() != Role::Leader || held == (node.term(), node.raft.soft_state().leader)
    };
    cluster.nodes.iter().all(|node| is_durable(node))
}

/// Log matching: two logs that have the same term at an index are identical up to that index.
fn logs_match(_: &Explorer, cluster: &Cluster) -> bool {
    let matches = |a: &Machine, b: &Machine| {
        let both = a.log().zip(b.log());
        let is_same = |(x, y): &(&Entry, &Entry)| x == y;
        both.skip_while(is_same).all(|(x, y)| x.term != y.term)
    };
    let nodes = &cluster.nodes;
    (0..nodes.len()).all(|i| (0..i).all(|j| matches(&nodes[i], &nodes[j])))
}

fn committed_is_durable(_: &Explorer, cluster: &Cluster) -> bool {
    let needed = majority(cluster.nodes.len());
    cluster
        .committed_log
        .iter()
        .enumerate()
        .all(|(at, CommittedEntry { entry, .. })| {
            let has = |node: &Machine| node.durable.raft.log.get(at) == Some(entry);
            cluster.nodes.iter().filter(|node| has(node)).count() >= needed
        })
}

/// Leader completeness: a leader holds every entry committed in its term or an earlier one.
fn leaders_are_complete(_: &Explorer, cluster: &Cluster) -> bool {
    let has = |node: &Machine, chosen: &CommittedEntry| {
        node.term() < chosen.by || node.raft.entry(chosen.entry.index) == Some(&chosen.entry)
    };
    let mut leaders = cluster
        .nodes
        .iter()
        .filter(|node| node.role() == Role::Leader);
    leaders.all(|node| cluster.committed_log.iter().all(|chosen| has(node, chosen)))
}

fn ends_a_change(chosen: &CommittedEntry) -> bool {
    let voters = chosen.entry.voters.as_ref();
    voters.is_some_and(|voters| !voters.is_joint())
}

fn leads_in_last_term(explorer: &Explorer, cluster: &Cluster) -> bool {
    let last = Term(explorer.bounds.term_max);
    let leads = |node: &Machine| node.role() == Role::Leader && node.term() == last;
    cluster.nodes.iter().any(|node| leads(node))
}

fn all_know_the_commit_index(_: &Explorer, cluster: &Cluster) -> bool {
    let all = LogIndex(cluster.committed_log.len() as u64);
    all > LogIndex(0) && cluster.nodes.iter().all(|node| node.raft.commit() == all)
}
