//! The memory per member, as the allocator counts it.

use super::Effort;
use crate::comparison::Figure;
use crate::membership::foca;
use crate::membership::machine::{Detector, Machine, Out, Setup};
use crate::membership::ours::Ours;
use crate::membership::score::less_is_better;

use quorate_core::time::Time;

const SIZE: usize = 10_000;

/// Bytes per member of a table of ten thousand.
pub fn run(_: &Effort) -> Vec<Figure> {
    let pair = [(per_member::<Ours>(), per_member::<foca::Peer>())];
    let case = format!("memory per member, N={SIZE}");
    vec![less_is_better(case, "B", foca::Peer::NAME, &pair)]
}

fn per_member<M: Machine>() -> f64 {
    let setup = Setup {
        size: SIZE,
        seed: 1,
        detector: Detector::Lan,
    };
    let mut kept = None;
    let allocated = allocation_counter::measure(|| {
        let machine = kept.insert(M::new(0, &setup));
        machine.preload(Time::ZERO, SIZE, &mut Out::default());
    });
    assert_eq!(kept.map(|it| it.live()), Some(SIZE));
    allocated.bytes_current as f64 / SIZE as f64
}
