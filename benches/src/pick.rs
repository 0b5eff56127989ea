//! What it costs to choose a node: nanoseconds per choice at 10, 100 and 1000 nodes.
//!
//! All contenders choose among the same number of equal nodes. `tower` cannot choose without
//! sending a request, so it drives a service that answers at once, which takes 2 ns by itself.

use std::collections::HashMap;
use std::future::{Ready, ready};
use std::hint::black_box;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, RwLock};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use cpu_time::ThreadTime;
use quorate_core::balance::{Holders, Report, Request, Routes, Snapshot, Target, Viewpoint};
use quorate_core::id::{NodeId, Peer};
use quorate_core::time::Time;
use tower::Service;
use tower::balance::p2c;
use tower::discover::ServiceList;
use tower::load::{CompleteOnResponse, Load, PeakEwma, PendingRequests};

use crate::comparison::{Contender, Figure, Goal, Measure, run_interleaved};

const BENCH: &str = "pick";
const CHOICES: u64 = 400_000;
const NANOS: Measure = Measure {
    what: "",
    unit: "ns",
    is_more_better: false,
};

fn snapshot(nodes: u64) -> Arc<Snapshot> {
    let target = |node| {
        let (node, address) = (NodeId(node), SocketAddr::from(([10, 0, 0, 1], 7000)));
        Target::new(Peer { node, boot: 1 }, address)
    };
    let (targets, roles) = ((1..=nodes).map(target).collect(), Holders::new());
    Arc::new(Snapshot::new(targets, roles, Default::default()))
}

/// Builds a routing table that already holds latency measurements.
fn routes(nodes: u64) -> Routes<()> {
    let empty = Routes::new(Viewpoint::default(), Time::ZERO);
    let routes = empty.next(snapshot(nodes), None, Time::ZERO, |_| ());
    for nth in 0..20 * nodes {
        let pick = routes.pick(&Request::default(), Time(nth), nth);
        let begun = pick.expect("somebody is there").begin(Time(nth));
        begun.done(Time(nth + 10_000_000 + nth % 7 * 100_000), None);
    }
    routes
}

/// Builds a routing table whose nodes have reported up to 15 requests, so that costs differ widely.
fn uneven_routes(nodes: u64) -> Routes<()> {
    let routes = routes(nodes);
    for nth in 0..20 * nodes {
        let pick = routes.pick(&Request::default(), Time(nth), nth);
        let pick = pick.expect("somebody is there");
        let report = Report {
            pending: (pick.target().peer.node.0 * 7 % 16) as u16,
            ..Report::default()
        };
        let begun = pick.begin(Time(nth));
        begun.done(Time(nth + 10_000_000), Some(report));
    }
    routes.next(snapshot(nodes), None, Time(20_000_000), |_| ())
}

/// Returns nanoseconds per call in thread CPU time, which other processes disturb little.
pub fn timed(choices: u64, mut choose: impl FnMut(u64)) -> f64 {
    let since = ThreadTime::now();
    (0..choices).for_each(&mut choose);
    since.elapsed().as_nanos() as f64 / choices as f64
}

fn ours(routes: &Routes<()>, choices: u64) -> f64 {
    let request = Request::default();
    timed(choices, |nth| {
        let pick = routes.pick(&request, Time(1_000_000_000 + nth), nth);
        black_box(pick.expect("somebody is there").target());
    })
}

fn ours_counted(routes: &Routes<()>, choices: u64) -> f64 {
    let request = Request::default();
    timed(choices, |nth| {
        let now = Time(1_000_000_000 + nth);
        let pick = routes.pick(&request, now, nth).expect("somebody is there");
        drop(black_box(pick.begin(now)));
    })
}

/// Also reads the clock and records the latency, as tower's peak-EWMA does.
fn ours_measured(routes: &Routes<()>, choices: u64) -> f64 {
    let (request, start) = (Request::default(), Instant::now());
    let now = || Time(1_000_000_000) + start.elapsed();
    timed(choices, |nth| {
        let begun = now();
        let pick = routes
            .pick(&request, begun, nth)
            .expect("somebody is there");
        pick.begin(begun).done(now(), None);
    })
}

/// A service that answers immediately.
#[derive(Clone)]
struct NoopService;

impl Service<()> for NoopService {
    type Response = ();
    type Error = !;
    type Future = Ready<Result<(), !>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, (): ()) -> Self::Future {
        ready(Ok(()))
    }
}

fn tower<S>(services: Vec<S>, choices: u64) -> f64
where
    S: Service<()> + Load,
    S::Error: Into<tower::BoxError>,
    <S as Load>::Metric: std::fmt::Debug,
{
    let mut balance = p2c::Balance::new(ServiceList::new(services));
    let mut context = Context::from_waker(Waker::noop());
    let mut choose = |_| {
        assert!(balance.poll_ready(&mut context).is_ready());
        let mut answer = pin!(balance.call(()));
        assert!(answer.as_mut().poll(&mut context).is_ready());
    };
    choose(0);
    timed(choices, choose)
}

/// The naive baseline: lock a map, filter the healthy nodes, and take the best score.
fn locked_scan(nodes: &RwLock<HashMap<u64, (bool, f64)>>, choices: u64) -> f64 {
    timed(choices, |_| {
        let nodes = nodes.read().expect("nobody panicked");
        let healthy: Vec<_> = nodes
            .iter()
            .filter(|(_, (is_healthy, _))| *is_healthy)
            .collect();
        black_box(healthy.into_iter().max_by(|a, b| a.1.1.total_cmp(&b.1.1)));
    })
}

/// The slower of two threads that choose at the same time.
fn on_two_threads(choose: impl Fn() -> f64 + Sync) -> f64 {
    std::thread::scope(|scope| {
        let other = scope.spawn(&choose);
        choose().max(other.join().expect("it chooses"))
    })
}

/// Compares the costs at three sizes.
pub fn run(rounds: u32, mut show: impl FnMut(Figure)) {
    for nodes in [10, 100, 1000] {
        let (table, uneven) = (routes(nodes), uneven_routes(nodes));
        let map = (1..=nodes).map(|node| (node, (true, node as f64)));
        let map = RwLock::new(map.collect::<HashMap<_, _>>());
        let pending = || {
            let services = (0..nodes)
                .map(|_| PendingRequests::new(NoopService, CompleteOnResponse::default()));
            services.collect::<Vec<_>>()
        };
        let peak = || {
            let (rtt, decay) = (Duration::from_millis(10), 10e9);
            let new = |_| PeakEwma::new(NoopService, rtt, decay, CompleteOnResponse::default());
            (0..nodes).map(new).collect::<Vec<_>>()
        };
        let scans = CHOICES / nodes;
        let results = run_interleaved(
            rounds,
            vec![
                contender_of("ours", || ours(&table, CHOICES)),
                contender_of("ours, counted in flight", || ours_counted(&table, CHOICES)),
                contender_of("tower, P2C", || tower(pending(), CHOICES / 4)),
                contender_of("tower, P2C peak-EWMA", || tower(peak(), CHOICES / 4)),
                contender_of("locked scan", || locked_scan(&map, scans)),
                contender_of("ours, measured", || {
                    ours_measured(&routes(nodes), CHOICES / 4)
                }),
                contender_of("ours, uneven", || ours(&uneven, CHOICES)),
            ],
        );
        for peer in 1..5 {
            for figure in results.compare(BENCH, &format!("{nodes} nodes"), &[NANOS], (0, peer)) {
                show(figure.with_goal(Goal::AtMost(10.0)));
            }
        }
        let case = format!("{nodes} nodes, with the clock and the latency");
        let figures = results.compare(BENCH, &case, &[NANOS], (5, 3));
        figures.into_iter().for_each(&mut show);
        let case = format!("{nodes} nodes, unevenly loaded");
        let figures = results.compare(BENCH, &case, &[NANOS], (6, 2));
        figures.into_iter().for_each(&mut show);
        for peer in 2..5 {
            let case = format!("{nodes} nodes, counted in flight");
            for figure in results.compare(BENCH, &case, &[NANOS], (1, peer)) {
                show(figure.with_goal(Goal::AtMost(25.0)));
            }
        }
        let results = run_interleaved(
            rounds,
            vec![
                contender_of("ours", || on_two_threads(|| ours_counted(&table, CHOICES))),
                contender_of("locked scan", || {
                    on_two_threads(|| locked_scan(&map, scans))
                }),
            ],
        );
        let case = format!("{nodes} nodes, two threads");
        results
            .compare_with_all(BENCH, &case, &[NANOS])
            .into_iter()
            .for_each(&mut show);
        let allocated = allocation_counter::measure(|| {
            black_box(ours_counted(&table, 1000));
        });
        assert_eq!(allocated.count_total, 0, "a choice allocates nothing");
        show(rebuilt(nodes, rounds));
    }
}

pub fn contender_of<'a>(name: &'static str, measure: impl Fn() -> f64 + 'a) -> Contender<'a> {
    Contender {
        name,
        run: Box::new(move || vec![measure()]),
    }
}

/// Times a rebuild of the routing table, against a clone of its snapshot.
fn rebuilt(nodes: u64, rounds: u32) -> Figure {
    let (table, current) = (routes(nodes), snapshot(nodes));
    let again = || {
        let next = || table.next(Arc::clone(&current), None, Time::ZERO, |_| ());
        timed(200, |_| drop(black_box(next()))) / 1000.0
    };
    let cloned = || timed(200, |_| drop(black_box(Snapshot::clone(&current)))) / 1000.0;
    let results = run_interleaved(
        rounds,
        vec![contender_of("ours", again), contender_of("a clone", cloned)],
    );
    let micros = Measure {
        unit: "us",
        ..NANOS
    };
    let case = format!("{nodes} nodes, another table");
    let mut figures = results.compare_with_all(BENCH, &case, &[micros]);
    figures.remove(0).with_goal(Goal::AtMost(100.0))
}
