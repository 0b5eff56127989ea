//! No node crashes, so every declared death is a false positive. Either packets are lost at random,
//! or 2 of 100 nodes flap: they receive nothing for 20 s out of every 40 s.

use std::time::Duration;

use super::Effort;
use crate::comparison::Figure;
use crate::membership::foca;
use crate::membership::machine::{Detector, Event, Machine, Setup};
use crate::membership::net::Net;
use crate::membership::ours::Ours;
use crate::membership::score::fewer_is_better;

const SPAN: Duration = Duration::from_mins(5);

/// One figure per rate of loss, and those of the flip-flop.
pub fn run(effort: &Effort) -> Vec<Figure> {
    let seeds = effort.choose(1..=3, 1..=10);
    let mut figures = Vec::new();
    for percent in [5, 10, 20, 30] {
        let pairs: Vec<_> = seeds
            .clone()
            .map(|seed| {
                (
                    lossy::<Ours>(percent, seed),
                    lossy::<foca::Peer>(percent, seed),
                )
            })
            .collect();
        let case = format!("{percent} % datagram loss, false deaths, N=32, 300 s");
        figures.push(fewer_is_better(case, "deaths", foca::Peer::NAME, &pairs));
    }
    figures.extend(flip_flop_figures(effort));
    figures
}

fn lossy<M: Machine>(percent: u16, seed: u64) -> f64 {
    let setup = Setup {
        size: 32,
        seed,
        detector: Detector::Lan,
    };
    let mut net = Net::<M>::settled(&setup);
    net.set_loss(percent * 10);
    net.run(SPAN);
    let deaths = net
        .events
        .iter()
        .filter(|(_, _, event)| matches!(event, Event::Died(_)));
    deaths.count() as f64
}

struct FlapCounts {
    /// Deaths of healthy nodes, as healthy nodes see them.
    false_deaths: f64,
    /// Rejoins of the two flapping nodes in the last 200 s, as healthy nodes see them.
    late_rejoins: f64,
}

fn flip_flop_figures(effort: &Effort) -> [Figure; 2] {
    let seeds = effort.choose(1..=2, 1..=5);
    let pairs: Vec<(FlapCounts, FlapCounts)> = seeds
        .map(|seed| (flip_flop::<Ours>(seed), flip_flop::<foca::Peer>(seed)))
        .collect();
    let of = |what: &str, unit, part: fn(&FlapCounts) -> f64| {
        let pairs: Vec<_> = pairs
            .iter()
            .map(|(us, them)| (part(us), part(them)))
            .collect();
        let case = format!("2 of 100 deaf 20 s on/off for 600 s, {what}");
        fewer_is_better(case, unit, foca::Peer::NAME, &pairs)
    };
    [
        of("healthy declares healthy dead", "deaths", |counts| {
            counts.false_deaths
        }),
        of(
            "returns of the sick in the last 200 s",
            "returns",
            |counts| counts.late_rejoins,
        ),
    ]
}

fn flip_flop<M: Machine>(seed: u64) -> FlapCounts {
    const FLAPPING: usize = 2;
    let setup = Setup {
        size: 100,
        seed,
        detector: Detector::Lan,
    };
    let mut net = Net::<M>::settled(&setup);
    let start = net.now;
    for flip in 0..30 {
        (0..FLAPPING).for_each(|node| net.set_deaf(node, flip % 2 == 0));
        net.run(Duration::from_secs(20));
    }
    let by_healthy = net
        .events
        .iter()
        .filter(|(_, observer, _)| *observer >= FLAPPING);
    let false_deaths = by_healthy
        .clone()
        .filter(|(_, _, event)| matches!(event, Event::Died(node) if *node >= FLAPPING));
    let late = start + Duration::from_secs(400);
    let late_rejoins = by_healthy.clone().filter(|(at, _, event)| {
        *at > late && matches!(event, Event::Joined(node) if *node < FLAPPING)
    });
    FlapCounts {
        false_deaths: false_deaths.count() as f64,
        late_rejoins: late_rejoins.count() as f64,
    }
}
