//! Replicated state in three processes with TLS and fsync, used by external clients, compared with
//! etcd as Debian ships it.
//!
//! Each client waits for one operation before the next, on a key of its own, with 256 bytes. Both
//! clusters are up all the time and take turns; the clients are tasks of this process.

pub mod catch_up;
mod certificates;
mod etcd;
mod load;
mod ours;
mod processes;

use std::time::Duration;

use crate::comparison::{Contender, Figure, Goal, Measure, Paired, Results, run_interleaved};
use load::{Kind, Load, Outcome};
use processes::Processes;

pub use ours::{MAP, Nodes, runtime, serve as serve_node};
pub use processes::free_port;

/// The size of each cluster.
const NODES: u64 = 3;

/// A cluster under test, with its clients.
trait Store {
    /// Runs the clients that `load` describes.
    fn run_load(&mut self, load: &Load) -> Outcome;
    /// Applies `fault` to the leader while clients write, restarts that node, and returns the
    /// longest time without an acknowledgement.
    fn lose_leader(&mut self, fault: Fault) -> Duration;
}

/// A fault of a node's process.
type Fault = fn(&Processes, u64);

const MEASURES: [Measure; 3] = [
    Measure {
        what: "",
        unit: "1/s",
        is_more_better: true,
    },
    Measure {
        what: ", p99",
        unit: "ms",
        is_more_better: false,
    },
    Measure {
        what: ", processor",
        unit: "µs",
        is_more_better: false,
    },
];

/// Runs all cases whose name contains `only`.
pub fn run(rounds: u32, seconds: f64, only: &str, mut show: impl FnMut(Figure)) {
    let directory = tempfile::tempdir().expect("a directory");
    let Some(mut theirs) = etcd::Etcd::start(&directory.path().join("etcd")) else {
        eprintln!("no program `etcd` here: install Debian's etcd-server, or name it by $ETCD");
        return;
    };
    let mut ours = ours::Ours::start(&directory.path().join("quorate"));
    let cases = [
        (Kind::Write, 1, 2.0),
        (Kind::Write, 16, 5.0),
        (Kind::Write, 64, 5.0),
        (Kind::Write, 256, 5.0),
        (Kind::Read, 64, 15.0),
    ];
    for (kind, clients, goal) in cases {
        let case = format!("{kind}, {clients} clients");
        if !case.contains(only) {
            continue;
        }
        let load = Load {
            kind,
            clients,
            duration: Duration::from_secs_f64(seconds),
        };
        if kind == Kind::Read {
            let kind = Kind::Write;
            ours.run_load(&Load { kind, ..load });
            theirs.run_load(&Load { kind, ..load });
        }
        let results = compare(rounds, &load, &mut ours, &mut theirs);
        let goals = [Some(goal), (clients > 1).then_some(4.0), None];
        let figures = results.compare_with_all("state", &case, &MEASURES);
        for (figure, goal) in figures.into_iter().zip(goals) {
            show(match goal {
                Some(goal) => figure.with_goal(Goal::Ratio(goal)),
                None => figure,
            });
        }
    }
    let faults: [(_, Fault, _, _); 2] = [
        ("leader killed, 16 clients", Processes::kill, 25.0, 100.0),
        ("leader hangs, 16 clients", Processes::suspend, 250.0, 400.0),
    ];
    for (case, fault, median_goal, worst_goal) in faults {
        if !case.contains(only) {
            continue;
        }
        let mut gaps = Vec::new();
        for _ in 0..rounds {
            let millis = |gap: Duration| gap.as_secs_f64() * 1000.0;
            let gap = ours.lose_leader(fault);
            gaps.push((millis(gap), millis(theirs.lose_leader(fault))));
        }
        let name = format!("{case}, longest gap");
        let figure = Paired::new("state", name, "ms", "etcd").less_is_better(&gaps);
        show(figure.with_goal(Goal::AtMost(median_goal)));
        let worst = gaps.iter().map(|gap| gap.0).fold(0.0, f64::max);
        let name = format!("{case}, worst of {rounds}");
        let theirs = gaps.iter().map(|gap| gap.1).fold(0.0, f64::max);
        let figure = Paired::new("state", name, "ms", "etcd").less_is_better(&[(worst, theirs)]);
        show(figure.with_goal(Goal::AtMost(worst_goal)));
    }
}

fn compare(rounds: u32, load: &Load, ours: &mut impl Store, theirs: &mut impl Store) -> Results {
    let values = |outcome: Outcome| vec![outcome.rate, outcome.p99_ms, outcome.processor_us];
    let contenders = vec![
        Contender {
            name: "quorate",
            run: Box::new(move || values(ours.run_load(load))),
        },
        Contender {
            name: "etcd",
            run: Box::new(move || values(theirs.run_load(load))),
        },
    ];
    run_interleaved(rounds, contenders)
}
