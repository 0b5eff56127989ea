//! The cost of health monitoring: evaluating relay routes, a hundred nodes with and without link
//! measurements, and the response times of the endpoints under application traffic.

mod endpoints;

use std::hint::black_box;

use quorate_core::health::routes::{DetourSelector, LinkTable, PeerPath};
use quorate_core::health::{LINKS_MAX, PublishedLink};
use quorate_core::id::NodeId;
use quorate_core::seed::{Seed, Stream};
use quorate_sim::engine::des::{self, Options};
use quorate_sim::meter::Meter;
use quorate_sim::plan::{Plan, Setting};
use quorate_sim::span::Span;

use crate::comparison::{Figure, Goal, Measure, Paired, run_interleaved};
use crate::pick::{contender_of, timed};

const BENCH: &str = "health";

/// Runs the kinds of figures whose name contains `only`.
pub fn run(rounds: u32, only: &str, mut show: impl FnMut(Figure)) {
    type Kind = fn(u32) -> Vec<Figure>;
    const KINDS: [(&str, Kind); 3] = [
        ("routes", routes),
        ("cost", cost),
        ("endpoints", endpoints::run),
    ];
    for (_, kind) in KINDS.iter().filter(|(name, _)| name.contains(only)) {
        kind(rounds).into_iter().for_each(&mut show);
    }
}

/// Times the evaluation of all routes through one relay, against one pass over the links.
fn routes(rounds: u32) -> Vec<Figure> {
    let micros = Measure {
        what: "",
        unit: "us",
        is_more_better: false,
    };
    let figure = |(nodes, most)| {
        let (links, table, paths) = published(nodes);
        let me = NodeId(1);
        let check = |_| {
            drop(black_box(
                DetourSelector::default().check(me, &paths, &table),
            ))
        };
        let read = |_| {
            let all = links.iter().flatten();
            black_box(all.map(|link| u64::from(link.latency)).sum::<u64>());
        };
        let results = run_interleaved(
            rounds,
            vec![
                contender_of("ours", || timed(2_000, check) / 1_000.0),
                contender_of("a sum", || timed(2_000, read) / 1_000.0),
            ],
        );
        let case = format!("routes between {nodes} nodes");
        let mut figures = results.compare_with_all(BENCH, &case, &[micros]);
        figures.remove(0).with_goal(Goal::AtMost(most))
    };
    [(100, 5.0), (1000, 100.0)].map(figure).into()
}

/// Returns the links that each member publishes, their table, and node 1's paths to the others.
fn published(nodes: u64) -> (Vec<Vec<PublishedLink>>, LinkTable, Vec<PeerPath>) {
    let mut random = Seed::from_number(nodes).stream(Stream::Plan);
    let mut table = LinkTable::default();
    let all = || (1..=nodes).map(NodeId);
    all().for_each(|node| table.add(node));
    let mut latency = move || random.within(100..=8_000) as u16;
    let links = all().map(|owner| {
        let others = all().cycle().skip(owner.0 as usize);
        let links = others.take((nodes as usize - 1).min(LINKS_MAX));
        let link = |node| PublishedLink {
            node,
            quality: 100,
            latency: latency(),
            is_saturated: false,
        };
        let mut links: Vec<PublishedLink> = links.map(link).collect();
        links.sort_by_key(|link| link.node);
        table.publish(owner, &links);
        links
    });
    let links = links.collect();
    let latency = |node: NodeId| 100 + (node.0 * 37 % 8_000) as u16;
    let path = |node| PeerPath {
        node,
        latency: latency(node),
        to_beat: latency(node),
        forwards: true,
        relay: None,
    };
    let paths = all().skip(1).map(path).collect();
    (links, table, paths)
}

/// Measures 100 idle nodes from simulated minute 10 to 20, against the same nodes with link
/// measurements and route evaluation nearly turned off.
fn cost(_: u32) -> Vec<Figure> {
    const NODES: u64 = 100;
    let simulate = |is_measuring_links: bool, minutes: u64| -> [f64; 2] {
        let mut plan = Plan::quiet("health", 1, NODES);
        plan.end = Span::from_ms(minutes * 60_000);
        if !is_measuring_links {
            for (key, value) in [("latency_interval", "600s"), ("route_interval", "3600s")] {
                plan.settings.push(Setting {
                    key: format!("health.{key}"),
                    value: value.to_string(),
                    node: None,
                });
            }
        }
        let meter = Meter::start();
        let report = des::run(&plan, Options::default());
        assert!(report.is_ok(), "{:?}", report.violation);
        let node_seconds = NODES as f64 * 600.0;
        let cpu = meter.stop().cpu.unwrap_or_default().as_secs_f64();
        [
            cpu / node_seconds * 100.0,
            report.totals.bytes as f64 / node_seconds,
        ]
    };
    let [with, without] = [true, false].map(|is_measuring_links| {
        let [early, late] = [10, 20].map(|minutes| simulate(is_measuring_links, minutes));
        [late[0] - early[0], late[1] - early[1]]
    });
    let figure = |at: usize, what: &str, unit, most| {
        let more = (with[at] - without[at]).max(0.0);
        let case = format!("{what} of a node among 100, more");
        let figure = Paired::new(BENCH, case, unit, "without");
        let figure = figure.less_is_better(&[(more, without[at])]);
        figure.with_goal(Goal::AtMost(most))
    };
    vec![
        figure(0, "processor", "% of a core", 1.0),
        figure(1, "traffic", "B/s", 1_000.0),
    ]
}
