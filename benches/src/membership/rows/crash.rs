//! A node crashes silently. Measures when the first and the last survivor declare it dead, and when
//! the first probe of it fails (SWIM §5: 1.58 periods on average).

use std::collections::BTreeSet;
use std::time::Duration;

use super::Effort;
use crate::comparison::Figure;
use crate::membership::foca;
use crate::membership::machine::{Detector, Event, Machine, Setup};
use crate::membership::net::Net;
use crate::membership::ours::Ours;
use crate::membership::score::less_is_better;

const VICTIM: usize = 7;
/// A detection that takes longer counts as this long.
const LIMIT: Duration = Duration::from_mins(2);

struct Detection {
    /// Seconds after the crash; `None` if the machine reports no suspicion.
    suspected: Option<f64>,
    first: f64,
    everyone: f64,
}

/// Three figures per size: two against foca, and one against the SWIM paper.
pub fn run(effort: &Effort) -> Vec<Figure> {
    let sizes: &[usize] = effort.choose(&[16, 128], &[16, 128, 1000]);
    let mut figures = Vec::new();
    for size in sizes.iter().copied() {
        let seeds = effort.choose(1..=15, 1..=40);
        let pairs: Vec<(Detection, Detection)> = seeds
            .map(|seed| (crash::<Ours>(size, seed), crash::<foca::Peer>(size, seed)))
            .collect();
        let of = |what: &str, part: fn(&Detection) -> f64| {
            let pairs: Vec<_> = pairs
                .iter()
                .map(|(us, them)| (part(us), part(them)))
                .collect();
            less_is_better(
                format!("crash, {what}, N={size}"),
                "s",
                foca::Peer::NAME,
                &pairs,
            )
        };
        figures.push(of("first knows", |detection| detection.first));
        figures.push(of("everyone knows", |detection| detection.everyone));
        figures.push(mean_suspicion(size, &pairs));
    }
    figures
}

/// SWIM's analysis of a random choice of targets gives e/(e-1) periods.
fn mean_suspicion(size: usize, pairs: &[(Detection, Detection)]) -> Figure {
    let delays: Vec<f64> = pairs.iter().filter_map(|(us, _)| us.suspected).collect();
    let mean = delays.iter().sum::<f64>() / delays.len() as f64;
    let case = format!("crash, first failed probe, mean, N={size}");
    less_is_better(case, "periods", "SWIM paper", &[(mean, 1.582)])
}

fn crash<M: Machine>(size: usize, seed: u64) -> Detection {
    let setup = Setup {
        size,
        seed,
        detector: Detector::Lan,
    };
    let mut net = Net::<M>::settled(&setup);
    net.run(Duration::from_millis(137 * (seed % 8)));
    net.crash(VICTIM);
    let start = net.now;
    let everyone_knows = |net: &Net<M>| {
        let died = net
            .events
            .iter()
            .filter(|(_, _, event)| *event == Event::Died(VICTIM));
        let observers: BTreeSet<_> = died.map(|(_, observer, _)| observer).collect();
        observers.len() >= size - 1
    };
    while !everyone_knows(&net) && net.now.since(start) < LIMIT {
        net.run(Duration::from_millis(100));
    }
    let after = |wanted: Event| {
        let matching = net
            .events
            .iter()
            .filter(move |(_, _, event)| *event == wanted);
        matching.map(|(at, _, _)| at.since(start).as_secs_f64())
    };
    let first = after(Event::Died(VICTIM)).next();
    let last = after(Event::Died(VICTIM)).next_back();
    let everyone = last.filter(|_| everyone_knows(&net));
    Detection {
        suspected: after(Event::Suspected(VICTIM)).next(),
        first: first.unwrap_or(LIMIT.as_secs_f64()),
        everyone: everyone.unwrap_or(LIMIT.as_secs_f64()),
    }
}
