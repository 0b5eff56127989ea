//! Proposals per second in memory, and what each costs in messages and allocations.
//!
//! The contenders are our machine, our full node, and raft-rs and openraft in two settings each.
//! One thread steps the machines, while openraft runs tasks on all processors. Our full node is the
//! closest match for openraft: it applies entries and answers each client, but has no async runtime
//! here.

use std::time::Instant;

use super::in_memory_cluster::InMemoryCluster;
use super::in_memory_nodes::InMemoryNodes;
use super::machine::Machine;
use super::openraft_cluster::{Batching, Cluster};
use super::ours::Ours;
use super::theirs::Theirs;
use super::{Effort, PEER};
use crate::comparison::{Contender, Figure, Goal, Measure, Paired, run_interleaved};

/// Proposals of one measurement, of small entries and of large ones.
const PROPOSALS: [u64; 2] = [20_000, 5_000];
const LARGE_BYTES: usize = 4096;
const SKIPPING_PEER: &str = "raft-rs, skip_bcast_commit";

struct Case {
    nodes: usize,
    batch: usize,
    bytes: usize,
}

impl Case {
    /// Clusters of 1, 3 and 5, batches of 1, 64 and 512, entries of 0, 256 and 4096 bytes.
    fn all() -> impl Iterator<Item = Case> {
        let clusters = [1, 3, 5].into_iter();
        let loads = clusters.flat_map(|nodes| [1, 64, 512].map(|batch| (nodes, batch)));
        loads.flat_map(|(nodes, batch)| {
            [0, 256, LARGE_BYTES].map(|bytes| Case {
                nodes,
                batch,
                bytes,
            })
        })
    }

    fn name(&self) -> String {
        let Case {
            nodes,
            batch,
            bytes,
        } = self;
        format!("{nodes} nodes, batch {batch}, {bytes} B")
    }

    fn proposals(&self) -> u64 {
        PROPOSALS[usize::from(self.bytes >= LARGE_BYTES)]
    }

    /// Times `run` and returns its proposals per second.
    fn rate(&self, run: impl FnOnce(u64, usize, &[u8])) -> Vec<f64> {
        let (count, data) = (self.proposals(), vec![7; self.bytes]);
        let start = Instant::now();
        run(count, self.batch, &data);
        vec![count as f64 / start.elapsed().as_secs_f64()]
    }

    fn machine<'a, M: Machine>(&'a self, name: &'static str) -> Contender<'a> {
        let run = Box::new(|| {
            let mut cluster = InMemoryCluster::<M>::with_leader(self.nodes);
            self.rate(|count, batch, data| cluster.propose(count, batch, data))
        });
        Contender { name, run }
    }

    fn openraft(&self, batching: Batching) -> Contender<'_> {
        let run = Box::new(move || {
            let cluster = Cluster::parallel(self.nodes);
            self.rate(|count, batch, data| cluster.propose(batching, count, batch, data))
        });
        Contender {
            name: batching.name(),
            run,
        }
    }

    fn node(&self) -> Contender<'_> {
        let run = Box::new(|| {
            let mut cluster = InMemoryNodes::with_leader(self.nodes);
            self.rate(|count, batch, data| cluster.propose(count, batch, data))
        });
        Contender {
            name: "our node",
            run,
        }
    }

    /// Returns the allocations per proposal that `run` makes on this thread.
    fn allocations(&self, run: impl FnOnce(u64, usize, &[u8])) -> f64 {
        let (count, data) = (self.proposals(), vec![7; self.bytes]);
        let counted = allocation_counter::measure(|| run(count, self.batch, &data));
        self.per_proposal(counted.count_total)
    }

    fn per_proposal(&self, number: u64) -> f64 {
        number as f64 / self.proposals() as f64
    }

    /// Messages and allocations per proposal.
    fn cost<M: Machine>(&self) -> (f64, f64) {
        let mut cluster = InMemoryCluster::<M>::with_leader(self.nodes);
        let each = self.allocations(|count, batch, data| cluster.propose(count, batch, data));
        (self.per_proposal(cluster.messages), each)
    }

    fn cost_of_openraft(&self, batching: Batching) -> (f64, f64) {
        let cluster = Cluster::on_this_thread(self.nodes);
        let each =
            self.allocations(|count, batch, data| cluster.propose(batching, count, batch, data));
        (self.per_proposal(cluster.take_messages()), each)
    }

    fn cost_of_node(&self) -> (f64, f64) {
        let mut cluster = InMemoryNodes::with_leader(self.nodes);
        let each = self.allocations(|count, batch, data| cluster.propose(count, batch, data));
        (self.per_proposal(cluster.messages), each)
    }
}

const RATE: [Measure; 1] = [Measure {
    what: "",
    unit: "1/s",
    is_more_better: true,
}];

/// Proposals per second.
pub fn rates(effort: &Effort, show: &mut dyn FnMut(Figure)) {
    for case in Case::all() {
        let contenders = vec![
            case.machine::<Ours>(Ours::NAME),
            case.machine::<Theirs>(PEER),
            case.openraft(Batching::Clients),
            case.node(),
            case.machine::<Theirs<true>>(SKIPPING_PEER),
            case.openraft(Batching::WriteMany),
        ];
        let results = run_interleaved(effort.rounds, contenders);
        for figure in results.compare("raft", &case.name(), &RATE, (0, 1)) {
            show(match (case.nodes, case.batch, case.bytes) {
                (3, 1 | 512, 256) => figure.with_goal(Goal::Ratio(1.3)),
                _ => figure,
            });
        }
        for peer in [4, 2] {
            let figures = results.compare("raft", &case.name(), &RATE, (0, peer));
            figures.into_iter().for_each(&mut *show);
        }
        let name = format!("{}, whole node", case.name());
        for peer in [2, 5] {
            let figures = results.compare("raft", &name, &RATE, (3, peer));
            figures.into_iter().for_each(&mut *show);
        }
    }
}

/// Counts messages and allocations per proposal. Only openraft's counts vary between runs, because
/// its batching depends on timing.
pub fn costs(_: &Effort, show: &mut dyn FnMut(Figure)) {
    for case in Case::all().filter(|case| case.bytes == 256) {
        let (ours, theirs) = (case.cost::<Ours>(), case.cost::<Theirs>());
        let (clients, many) = (Batching::Clients, Batching::WriteMany);
        let (node, openraft) = (case.cost_of_node(), case.cost_of_openraft(clients));
        let name = case.name();
        let whole = format!("{name}, whole node");
        let pairs = [
            (&name, PEER, ours, theirs),
            (&name, SKIPPING_PEER, ours, case.cost::<Theirs<true>>()),
            (&name, clients.name(), ours, openraft),
            (&whole, clients.name(), node, openraft),
            (&whole, many.name(), node, case.cost_of_openraft(many)),
        ];
        for (name, peer, ours, theirs) in pairs {
            let figure = |what: &str, pair| {
                let case = format!("{name}, {what} per proposal");
                Paired::new("raft", case, "", peer).less_is_better(&[pair])
            };
            if case.nodes > 1 {
                let messages = figure("messages", (ours.0, theirs.0));
                show(match (case.nodes, case.batch, peer) {
                    (3, 1, PEER) => messages.with_goal(Goal::AtMost(6.0)),
                    _ => messages,
                });
            }
            show(figure("allocations", (ours.1, theirs.1)));
        }
    }
}
