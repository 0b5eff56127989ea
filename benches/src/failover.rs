//! How long clients wait when a leader is lost, and what that speed costs.
//!
//! In simulated time, over many seeds: ours against the same code with the timeouts of etcd
//! (heartbeats of 100 ms, elections after 1 to 2 s). Then with real processes: sessions that move
//! off a killed node, and a killed leader compared with etcd itself.

mod sessions;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use quorate_sim::engine::des::{self, Options};
use quorate_sim::report::Report;
use quorate_sim::scenario::Scenario;

use crate::comparison::{Figure, Goal, Paired, quantile};
use crate::state;

pub const BENCH: &str = "failover";

const PEER: &str = "with etcd's timeouts";
const ETCD: &str = "config raft.heartbeat_interval 100ms
config raft.election_timeout_min 1s
config raft.election_timeout_max 2s";

/// 200 clients write through any node, so that a hung node blocks only some of them. The fault
/// comes late enough for the nodes to have forgotten the delays measured at startup.
const GAP_SCENARIO: &str = "nodes 5\nclients 200 every 500ms from 10s\nmessages none\nend at 16s\n";

/// The same, where the fault ends 13 s after the start.
const RECOVERY_SCENARIO: &str =
    "nodes 5\nclients 200 every 500ms from 10s\nmessages none\nheal at 13s\nend at 17s\n";

/// An hour without crashes: segments are lost or late, and every 20 s one process pauses briefly.
const NOISE_SCENARIO: &str = "nodes 5
clients 1 every 1s
messages none
end at 1h
every 20s from 10s to 1h pause random for 20ms..";

/// Leader faults, with the goals for the median and the worst service gap on a LAN, in
/// milliseconds.
const FAULTS: [(&str, &str, Option<f64>, f64); 7] = [
    ("crashes", "crash leader", Some(25.0), 100.0),
    ("loses power", "crash leader silently", None, 400.0),
    ("hangs", "pause leader", None, 400.0),
    ("is cut off", "isolate leader", None, 400.0),
    ("hears nobody", "deafen leader", None, 400.0),
    ("is not heard", "mute leader", None, 400.0),
    ("hands over", "transfer leadership", None, 100.0),
];

/// Faults that heal. The goal is that every node serves again within 0.5 s in the median run, and
/// within 2 s in the worst.
const RECOVERIES: [(&str, &str); 4] = [
    ("a crashed leader is back", "crash leader"),
    ("a leader that hung goes on", "pause leader"),
    ("a leader that was cut off is back", "isolate leader"),
    ("two halves meet", "partition leader + 1 | rest"),
];

/// Hour-long runs, and runs with etcd's timeouts, use the number of seeds divided by this.
const SEED_DIVISOR: u64 = 20;

/// Runs the kinds of figures whose name contains `only`.
pub fn run(seeds: u64, rounds: u32, only: &str, mut show: impl FnMut(Figure)) {
    let few_seeds = seeds.div_ceil(SEED_DIVISOR);
    for (preset, network) in [("lan", ""), ("wan", "network latency 20ms..40ms\n")] {
        for (what, fault, median, worst) in FAULTS {
            let case = format!("{preset}: the leader {what}");
            if !case.contains(only) {
                continue;
            }
            let text =
                format!("{GAP_SCENARIO}preset {preset}\n{network}between 11s and 12s {fault}\n");
            let gaps = |report: &Report| report.totals.longest_gap_ns as f64 / 1e6;
            let mut ours = run_seeds(&text, seeds, gaps);
            let mut theirs = run_seeds(&format!("{text}{ETCD}\n"), few_seeds, gaps);
            let mut figure = |what: &str, permille, goal: Option<f64>| {
                let pair = [&mut ours, &mut theirs].map(|gaps| quantile(gaps, permille));
                let paired = Paired::new(BENCH, format!("{case}{what}"), "ms", PEER);
                let figure = paired.less_is_better(&[pair.into()]);
                show(match goal.filter(|_| preset == "lan") {
                    Some(most) => figure.with_goal(Goal::AtMost(most)),
                    None => figure,
                });
            };
            figure(", median", 500, median);
            figure(", worst", 1000, Some(worst));
        }
    }
    for (what, fault) in RECOVERIES {
        let case = format!("every node serves after {what}");
        if case.contains(only) {
            let text = format!("{RECOVERY_SCENARIO}between 5s and 6s {fault}\n");
            let served = |report: &Report| {
                let after = report.totals.all_serve_after_ns;
                after.map_or(f64::INFINITY, |after| after as f64 / 1e6)
            };
            let mut ours = run_seeds(&text, seeds, served);
            let mut theirs = run_seeds(&format!("{text}{ETCD}\n"), few_seeds, served);
            for (part, permille, most) in [("median", 500, 500.0), ("worst", 1000, 2_000.0)] {
                let pair = [&mut ours, &mut theirs].map(|all| quantile(all, permille));
                let paired = Paired::new(BENCH, format!("{case}, {part}"), "ms", PEER);
                show(
                    paired
                        .less_is_better(&[pair.into()])
                        .with_goal(Goal::AtMost(most)),
                );
            }
        }
    }
    if "tuning".contains(only) {
        tuning(seeds, &mut show);
    }
    if "sessions".contains(only) {
        sessions::run(rounds).into_iter().for_each(&mut show);
    }
    if "processes".contains(only) {
        state::run(rounds, 1.0, "killed", show);
    }
}

/// What shorter election timeouts gain when a leader hangs, and what they cost while none fails.
fn tuning(seeds: u64, mut show: impl FnMut(Figure)) {
    let hours = seeds.div_ceil(SEED_DIVISOR);
    let gap = |setup: &str| {
        let text = format!("{GAP_SCENARIO}{setup}\nbetween 11s and 12s pause leader\n");
        let gap = |report: &Report| report.totals.longest_gap_ns as f64 / 1e6;
        quantile(&mut run_seeds(&text, seeds, gap), 500)
    };
    let elections = |setup: &str, pause: &str| {
        let text = format!("{setup}\n{NOISE_SCENARIO}{pause}\n");
        let elections = |report: &Report| report.totals.leaders.saturating_sub(1) as f64;
        run_seeds(&text, hours, elections).iter().sum::<f64>() * 1000.0 / hours as f64
    };
    let noise = "loss 0.1% spikes 0.1% of 50ms";
    // The peer is always the LAN with etcd's timeouts.
    let lan = |timeouts: &str| format!("network latency 200us..1ms {noise}\n{timeouts}");
    let pauses = ["100ms", "200ms", "1s"];
    let etcd_gap = gap(&lan(ETCD));
    let etcd_elections = pauses.map(|pause| elections(&lan(ETCD), pause));
    let timeouts = [75, 150, 300].map(|least| {
        let (heartbeat, most) = (least / 3, least * 2);
        let timeouts = format!(
            "config raft.heartbeat_interval {heartbeat}ms
             config raft.election_timeout_min {least}ms
             config raft.election_timeout_max {most}ms"
        );
        (format!("lan, {least} to {most} ms"), lan(&timeouts))
    });
    let wan = format!("preset wan\nnetwork latency 20ms..40ms {noise}");
    for (name, setup) in timeouts.into_iter().chain([("wan".to_owned(), wan)]) {
        let case = format!("{name}: the leader hangs, median");
        show(Paired::new(BENCH, case, "ms", PEER).less_is_better(&[(gap(&setup), etcd_gap)]));
        for (pause, theirs) in pauses.into_iter().zip(etcd_elections) {
            let case = format!("{name}: needless elections, pauses up to {pause}");
            let paired = Paired::new(BENCH, case, "per 1000 h", PEER);
            show(paired.fewer_is_better(&[(elections(&setup, pause), theirs)]));
        }
    }
}

/// Runs the scenario once per seed, on all cores, and measures each report.
fn run_seeds(text: &str, seeds: u64, measure: impl Fn(&Report) -> f64 + Sync) -> Vec<f64> {
    let text = format!("scenario \"failover\"\n{text}");
    let scenario = Scenario::parse("failover", &text).expect("it is well formed");
    let (next, values) = (AtomicU64::new(1), Mutex::new(Vec::new()));
    let worker = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed > seeds {
                return;
            }
            let plan = scenario.plan(seed).expect("a plan");
            let report = des::run(&plan, Options::default());
            assert!(report.is_ok(), "seed {seed}: {:?}", report.violation);
            let mut values = values.lock().unwrap_or_else(PoisonError::into_inner);
            values.push(measure(&report));
        }
    };
    std::thread::scope(|scope| {
        let threads = std::thread::available_parallelism().map_or(1, usize::from);
        (0..threads).for_each(|_| drop(scope.spawn(worker)));
    });
    values.into_inner().unwrap_or_else(PoisonError::into_inner)
}
