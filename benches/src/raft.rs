//! Compares Raft implementations: ours and raft-rs 0.7, in memory and in one simulated
//! network with the same seeds, openraft 0.10 in memory, and our log on a real disk.

mod durable;
mod elections;
mod full_node;
mod in_memory_cluster;
mod in_memory_nodes;
mod machine;
mod openraft_cluster;
mod ours;
mod partitions;
mod rate;
mod simulated_network;
mod theirs;

use crate::comparison::Figure;

/// The name of the main contender in the figures.
const PEER: &str = "raft-rs 0.7";

/// How many samples a figure is based on.
pub struct Effort {
    /// Interleaved rounds, where time is measured.
    pub rounds: u32,
    /// Seeds, where time is simulated.
    pub seeds: u64,
}

/// Runs the rows whose name contains `only`, and passes each figure to `show` when it is ready.
pub fn run(effort: &Effort, only: &str, mut show: impl FnMut(Figure)) {
    type Row = fn(&Effort, &mut dyn FnMut(Figure));
    const ROWS: [(&str, Row); 7] = [
        ("rate", rate::rates),
        ("cost", rate::costs),
        ("wan", elections::wan),
        ("lan", elections::lan),
        ("whole", full_node::run),
        ("partitions", partitions::run),
        ("disk", durable::run),
    ];
    for (_, row) in ROWS.iter().filter(|(name, _)| name.contains(only)) {
        row(effort, &mut show);
    }
}
