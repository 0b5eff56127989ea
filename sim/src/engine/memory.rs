//! Pre-faults and frees the memory of large clusters on a background thread.
//!
//! Nodes that all know each other need gigabytes, and the kernel zeroes each page on first touch.
//! That would take a fifth of a large run. So a background thread allocates the expected amount,
//! touches it chunk by chunk, and frees each chunk at once. The allocator keeps the pages for the
//! run (`.cargo/config.toml`).

use std::hint::black_box;
use std::thread;

/// Smaller clusters need too little to be worth a thread.
const NODES_MIN: usize = 500;
/// The bytes that a node holds per peer in the first minutes of a run.
const PAIR_BYTES: u64 = 1_650;
const PIECE_BYTES: usize = 8 << 20;
const PAGE_BYTES: usize = 4_096;

/// Touches the memory that this many nodes will need.
pub(crate) fn prepare(nodes: u64) {
    if nodes < NODES_MIN as u64 {
        return;
    }
    let pieces = nodes * nodes * PAIR_BYTES / PIECE_BYTES as u64;
    thread::spawn(move || {
        let all: Vec<Vec<u8>> = (0..pieces).map(|_| vec![0; PIECE_BYTES]).collect();
        for mut piece in all {
            for page in (0..PIECE_BYTES).step_by(PAGE_BYTES) {
                piece[page] = 1;
            }
            black_box(&piece);
        }
    });
}

/// Drops the state of a run, on a background thread if the cluster is large.
pub(crate) fn release(nodes: usize, rest: impl Send + 'static) {
    if nodes >= NODES_MIN {
        thread::spawn(move || drop(rest));
    }
}
