//! The cost of the flight recorder: the same node runs alternately with and without it.
//!
//! `ours` is with the recorder, `theirs` without; a ratio of 0.97 means that recording takes 3 %.
//! A log in memory shows the full overhead of the recorder; a log on a disk shows the overhead in
//! a realistic setup.

mod machine;
mod memory;

use quorate_tokio::{Disk, FileDisk, TokioRuntime};

use self::memory::Memory;
use crate::comparison::{Figure, compare};
use crate::single_node::{self, Timings, Work};

/// Proposals per measurement, with the log in memory and on a disk.
const PROPOSALS: [u64; 2] = [64_000, 16_000];

/// Where the log of a node is.
#[derive(Clone, Copy)]
enum Log {
    Memory,
    Disk,
}

/// Measures the rate of the core alone, then of a whole node: per wall-clock and per CPU second
/// with its log in memory, and per wall-clock second with its log on a disk.
pub fn run(rounds: u32) -> Vec<Figure> {
    let case = |name: &str| ("recorder", name.to_string(), "unrecorded");
    let [many, synced] = PROPOSALS;
    vec![
        compare(
            case("proposals of the machine alone"),
            many,
            rounds,
            || machine::run(many, true),
            || machine::run(many, false),
        ),
        compare(
            case("proposals of a node"),
            many,
            rounds,
            || node(Log::Memory, many, true).wall,
            || node(Log::Memory, many, false).wall,
        ),
        compare(
            case("... by processor time"),
            many,
            rounds,
            || node(Log::Memory, many, true).processor,
            || node(Log::Memory, many, false).processor,
        ),
        compare(
            case("proposals of a node with a disk"),
            synced,
            rounds,
            || node(Log::Disk, synced, true).wall,
            || node(Log::Disk, synced, false).wall,
        ),
    ]
}

/// Runs a whole node with 64 proposals in flight.
fn node(log: Log, proposals: u64, is_recorded: bool) -> Timings {
    let work = Work {
        proposals,
        clients: 64,
        value_bytes: 100,
        is_recorded,
    };
    let directory = tempfile::tempdir().expect("a directory");
    let disk: Box<dyn Disk> = match log {
        Log::Memory => Box::new(Memory::default()),
        Log::Disk => {
            let log = directory.path().join("log");
            Box::new(FileDisk::new(TokioRuntime::default(), log))
        }
    };
    single_node::run(&work, directory.path(), disk, || {})
}
