//! Load distribution in simulated time: our strategies against other policies and an oracle.
//!
//! All contenders run with the same seeds. `ours` is the adaptive strategy, and a ratio above 1
//! means that it is better.

mod policies;
mod simulation;

use quorate_core::control::Strategy;

use self::policies::{Model, Ours, Policy, Rule};
use self::simulation::{Outcome, SECOND, Scenario};
use crate::comparison::{Figure, Goal, Paired};

const BENCH: &str = "balance";
const SERVERS: usize = 20;

/// The contenders that the adaptive strategy is compared with.
const OTHERS: [(&str, Kind); 9] = [
    ("oracle", Kind::Rule(Rule::Oracle)),
    ("P2C, peak-EWMA", Kind::Rule(Rule::TwoByPeakEwma)),
    ("P2C", Kind::Rule(Rule::TwoByConnections)),
    ("Prequal-like", Kind::Rule(Rule::Prequal)),
    ("best gossiped score", Kind::Rule(Rule::BestScore)),
    ("our round robin", Kind::Ours(Strategy::RoundRobin)),
    ("our weighted", Kind::Ours(Strategy::WeightedRoundRobin)),
    (
        "our least connections",
        Kind::Ours(Strategy::LeastConnections),
    ),
    ("our locality aware", Kind::Ours(Strategy::LocalityAware)),
];

#[derive(Clone, Copy)]
enum Kind {
    Rule(Rule),
    Ours(Strategy),
}

/// Makes every second server `slowness` times slower.
fn mixed(slowness: f64) -> Vec<f64> {
    let server = |index| if index % 2 == 0 { 1.0 } else { slowness };
    (0..SERVERS).map(server).collect()
}

fn scenarios() -> Vec<Scenario> {
    let new = |name, slowness| Scenario::new(name, mixed(slowness));
    let with = |mut scenario: Scenario, change: fn(&mut Scenario)| {
        change(&mut scenario);
        scenario
    };
    vec![
        new("equal, 70 %", 1.0),
        with(new("2x mixed, antagonists, 70 %", 2.0), |it| {
            it.has_antagonists = true
        }),
        with(new("2x mixed, antagonists, 90 %", 2.0), |it| {
            (it.has_antagonists, it.load) = (true, 0.9);
        }),
        new("10x mixed, 70 %", 10.0),
        with(new("10x mixed, 90 %", 10.0), |it| it.load = 0.9),
        with(new("one fails fast", 1.0), |it| it.fails_fast = true),
        with(new("one joins cold", 1.0), |it| it.joins_cold = true),
        with(new("a third dies, 50 %", 1.0), |it| {
            (it.third_dies, it.load) = (true, 0.5)
        }),
        with(new("gossip 0.1 s late", 2.0), |it| {
            it.gossip_age = SECOND / 10
        }),
        with(new("gossip 5 s late", 2.0), |it| it.gossip_age = 5 * SECOND),
        with(new("5 routers", 2.0), |it| {
            (it.routers, it.has_antagonists) = (5, true)
        }),
        with(new("100 routers", 2.0), |it| {
            (it.routers, it.has_antagonists) = (100, true)
        }),
    ]
}

fn simulate(scenario: &Scenario, seed: u64, kind: Kind) -> Outcome {
    let (servers, routers) = (scenario.slowness.len(), scenario.routers);
    let mut policy: Box<dyn Policy> = match kind {
        Kind::Rule(rule) => Box::new(Model::new(rule, servers, routers, seed)),
        Kind::Ours(strategy) => Box::new(Ours::new(strategy, servers, routers, seed)),
    };
    simulation::run(scenario, seed, &mut *policy)
}

type Metric = (&'static str, &'static str, fn(&Outcome) -> f64);

const METRICS: [Metric; 5] = [
    ("p99", "ms", |it| it.p99),
    ("busiest node / fair share", "", |it| it.busiest),
    ("failed requests", "permille", |it| it.failed),
    ("p50", "ms", |it| it.p50),
    ("p99.9", "ms", |it| it.p999),
];

/// Runs all scenarios whose name contains `only`; with `is_full` from more seeds, and with all
/// measures.
pub fn run(is_full: bool, only: &str, mut show: impl FnMut(Figure)) {
    let seeds = if is_full { 5 } else { 3 };
    let metrics = if is_full { &METRICS[..] } else { &METRICS[..3] };
    for scenario in scenarios().iter().filter(|it| it.name.contains(only)) {
        let all = |kind| (0..seeds).map(move |seed| simulate(scenario, seed, kind));
        let ours: Vec<Outcome> = all(Kind::Ours(Strategy::default())).collect();
        for (peer, other) in OTHERS {
            let theirs: Vec<Outcome> = all(other).collect();
            for (what, unit, value) in metrics {
                let pairs = ours
                    .iter()
                    .zip(&theirs)
                    .map(|(us, them)| (value(us), value(them)));
                let pairs: Vec<(f64, f64)> = pairs.collect();
                if pairs.iter().all(|pair| *pair == (0.0, 0.0)) {
                    continue;
                }
                let case = format!("{}: {what}", scenario.name);
                let figure = Paired::new(BENCH, case, unit, peer).less_is_better(&pairs);
                show(match goal(scenario.name, what, peer) {
                    Some(goal) => figure.with_goal(goal),
                    None => figure,
                });
            }
        }
    }
}

fn goal(scenario: &str, what: &str, peer: &str) -> Option<Goal> {
    match (scenario, what, peer) {
        ("2x mixed, antagonists, 70 %", "p99", "oracle") => Some(Goal::Ratio(1.0 / 1.1)),
        ("2x mixed, antagonists, 90 %", "p99", "oracle") => Some(Goal::Ratio(1.0 / 1.5)),
        (it, "busiest node / fair share", "oracle")
            if it.ends_with("0 %") && it != "a third dies, 50 %" =>
        {
            Some(Goal::AtMost(1.5))
        }
        _ => None,
    }
}
