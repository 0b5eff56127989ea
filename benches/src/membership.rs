//! Compares failure detectors and member lists: foca 2.0 and ours in the same simulated LAN with
//! the same seeds, and chitchat 0.13 on its own channels for its idle cost.
//!
//! Loss drops a datagram, for every contender. In production ours runs over connections, where loss
//! shows as delay, so this is the harder case for it.

mod chitchat;
mod foca;
mod machine;
mod net;
mod ours;
mod rows;
mod score;

use crate::comparison::Figure;
use rows::Effort;

/// Runs the rows whose name contains `only`, and passes their figures to `show`.
pub fn run(full: bool, only: &str, mut show: impl FnMut(Figure)) {
    type Row = fn(&Effort) -> Vec<Figure>;
    const ROWS: [(&str, Row); 8] = [
        ("memory", rows::memory::run),
        ("idle", rows::idle::run),
        ("crash", rows::crash::run),
        ("loss", rows::loss::run),
        ("partition", rows::partition::run),
        ("lifeguard", rows::lifeguard::run),
        ("joins", rows::joins::run),
        ("views", rows::views::run),
    ];
    let effort = Effort { full };
    for (_, row) in ROWS.iter().filter(|(name, _)| name.contains(only)) {
        row(&effort).into_iter().for_each(&mut show);
    }
}
