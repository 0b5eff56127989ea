//! Partial partitions: the share of 100 ms windows with a commit, and the number of terms that
//! pass, in the 30 s after the cut.
//!
//! A client proposes every 10 ms to every node that believes it leads.

use std::time::Duration;

use quorate_core::time::Time;

use super::elections::LAN;
use super::machine::{Machine, Node, Setup};
use super::ours::Ours;
use super::simulated_network::SimulatedNetwork;
use super::theirs::Theirs;
use super::{Effort, PEER};
use crate::comparison::{Figure, Goal, Paired, mean};

const SEEDS: u64 = 20;
const WINDOW: Duration = Duration::from_millis(100);
const WINDOWS: u32 = 300;
const INTERVAL: Duration = Duration::from_millis(10);

/// A partition. Nodes are named by their position, counted from the leader at 0.
struct Case {
    name: &'static str,
    nodes: usize,
    /// Pairs that stay connected in both directions.
    linked: &'static [(Node, Node)],
    /// (from, to) pairs connected in this direction only. All other links are cut.
    one_way: &'static [(Node, Node)],
    /// This node is isolated for a second before the partition, so that its log falls behind.
    stale_node: Option<Node>,
    goal: Option<(f64, f64)>,
}

const GOAL: Option<(f64, f64)> = Some((99.0, 2.0));

const CASES: [Case; 7] = [
    Case {
        // The leader and two followers form a clique. Each of those two reaches one more node.
        name: "A clique",
        nodes: 5,
        linked: &[(0, 1), (0, 2), (1, 2), (1, 3), (2, 4)],
        one_way: &[],
        stale_node: None,
        goal: GOAL,
    },
    Case {
        // The leader is at one end of the chain.
        name: "B chain",
        nodes: 3,
        linked: &[(0, 1), (1, 2)],
        one_way: &[],
        stale_node: None,
        goal: GOAL,
    },
    Case {
        // The hub is a follower, and the other nodes are connected only to it.
        name: "C hub",
        nodes: 5,
        linked: &[(1, 0), (1, 2), (1, 3), (1, 4)],
        one_way: &[],
        stale_node: None,
        goal: GOAL,
    },
    Case {
        // The leader is isolated, and the hub lacks committed entries, so no node can be elected.
        name: "D stale hub",
        nodes: 5,
        linked: &[(1, 2), (1, 3), (1, 4)],
        one_way: &[],
        stale_node: Some(1),
        goal: None,
    },
    Case {
        name: "E deaf leader",
        nodes: 3,
        linked: &[(1, 2)],
        one_way: &[(0, 1), (0, 2)],
        stale_node: None,
        goal: GOAL,
    },
    Case {
        name: "F mute leader",
        nodes: 3,
        linked: &[(1, 2)],
        one_way: &[(1, 0), (2, 0)],
        stale_node: None,
        goal: GOAL,
    },
    Case {
        name: "G deaf follower",
        nodes: 3,
        linked: &[(0, 1)],
        one_way: &[(2, 0), (2, 1)],
        stale_node: None,
        goal: GOAL,
    },
];

/// Two figures per cut: the share of windows, and terms.
pub fn run(effort: &Effort, show: &mut dyn FnMut(Figure)) {
    let seeds = effort.seeds.min(SEEDS);
    for case in &CASES {
        let ours: Vec<_> = (1..=seeds).map(|seed| case.run::<Ours>(seed)).collect();
        let theirs: Vec<_> = (1..=seeds).map(|seed| case.run::<Theirs>(seed)).collect();
        let pairs = |of: fn(&(f64, f64)) -> f64| {
            let pairs = ours.iter().zip(&theirs);
            pairs
                .map(|(us, them)| (of(us), of(them)))
                .collect::<Vec<_>>()
        };
        let name = |what: &str| format!("{}, {what}", case.name);
        let (share, terms) = (pairs(|it| it.0), pairs(|it| it.1));
        let commits = Paired::new("raft", name("windows that commit"), "%", PEER);
        let commits = averaged(commits.more_is_better(&share), &share);
        let passed = Paired::new("raft", name("terms"), "terms", PEER);
        let passed = averaged(passed.fewer_is_better(&terms), &terms);
        match case.goal {
            Some((least, most)) => {
                show(commits.with_goal(Goal::AtLeast(least)));
                show(passed.with_goal(Goal::AtMost(most)));
            }
            None => [commits, passed].into_iter().for_each(&mut *show),
        }
    }
}

/// Replaces the medians in `figure` with the means over the seeds.
fn averaged(figure: Figure, pairs: &[(f64, f64)]) -> Figure {
    let (ours, theirs): (Vec<f64>, Vec<f64>) = pairs.iter().copied().unzip();
    Figure {
        ours: mean(&ours),
        theirs: mean(&theirs),
        ..figure
    }
}

impl Case {
    /// The percentage of windows in which something was committed, and the terms.
    fn run<M: Machine>(&self, seed: u64) -> (f64, f64) {
        let mut network = SimulatedNetwork::<M>::new(&Setup::lan(self.nodes, seed), LAN);
        let settled =
            |network: &SimulatedNetwork<M>| network.alive().all(|(_, it)| it.commit() > 0);
        assert!(network.run(Time::ZERO + Duration::from_secs(60), settled));
        // The cut may fall at any phase of the leader's periodic quorum check.
        load(&mut network, Duration::from_millis(1000 + seed * 37 % 300));
        let (leader, _) = network.leader().expect("somebody committed something");
        let node_at = |position: Node| (leader + position) % self.nodes;
        if let Some(stale) = self.stale_node {
            self.positions().for_each(|other| {
                network.cut(node_at(other), node_at(stale));
                network.cut(node_at(stale), node_at(other));
            });
            load(&mut network, Duration::from_secs(1));
            self.positions().for_each(|other| {
                network.heal(node_at(other), node_at(stale));
                network.heal(node_at(stale), node_at(other));
            });
        }
        for (from, to) in self
            .positions()
            .flat_map(|a| self.positions().map(move |b| (a, b)))
        {
            let is_linked = self.linked.contains(&(from, to)) || self.linked.contains(&(to, from));
            if from != to && !is_linked && !self.one_way.contains(&(from, to)) {
                network.cut(node_at(from), node_at(to));
            }
        }
        let term = network.term();
        let mut busy = 0;
        for _ in 0..WINDOWS {
            let before = network.commit();
            load(&mut network, WINDOW);
            busy += u32::from(network.commit() > before);
        }
        let share = f64::from(busy) * 100.0 / f64::from(WINDOWS);
        (share, (network.term() - term) as f64)
    }

    fn positions(&self) -> impl Iterator<Item = Node> + use<> {
        0..self.nodes
    }
}

fn load<M: Machine>(network: &mut SimulatedNetwork<M>, span: Duration) {
    let end = network.now + span;
    while network.now < end {
        network.propose(&[7; 16]);
        network.run(end.min(network.now + INTERVAL), |_| false);
    }
}
