//! Two ends of one connection over loopback, mutual TLS 1.3 with the same cipher everywhere, each
//! end on its own thread. Measures the path from the sending host to the receiving host.
//!
//! `link` is the connection machine with TLS over one socket and one task; `api` is the whole path,
//! from the handle of one node to the inbox of the other node's host.
//!
//! Each run of a contender takes about the same time, because its amount of work follows from the
//! rate of its previous run.

pub mod api;
mod bare;
mod buffered;
mod certificates;
mod end;
mod link;
mod pacing;
mod rows;
mod theirs;
mod urgent;

use std::time::{Duration, Instant};

use cpu_time::ProcessTime;

pub use self::certificates::Certificates;
use self::rows::{Row, Runner};
use crate::comparison::Figure;

/// Runs the rows whose name contains `only`, and passes their figures to `show`.
pub fn run(rounds: u32, seconds: f64, only: &str, show: impl FnMut(Figure)) {
    let certificates = Certificates::new();
    let runner = Runner {
        certificates: &certificates,
        rounds,
        span: Duration::from_secs_f64(seconds.clamp(0.05, 60.0)),
    };
    let rows = Row::ALL.into_iter().filter(|row| row.name().contains(only));
    rows.flat_map(|row| runner.run(row)).for_each(show);
}

/// Measures wall-clock time and the CPU time of the whole process.
struct Stopwatch {
    start: Instant,
    cpu: ProcessTime,
}

impl Stopwatch {
    fn start() -> Stopwatch {
        Stopwatch {
            start: Instant::now(),
            cpu: ProcessTime::now(),
        }
    }

    /// The rate, and the processor time per unit in nanoseconds.
    fn read(&self, count: u64) -> Vec<f64> {
        let (took, cpu) = (self.start.elapsed(), self.cpu.elapsed());
        let count = count as f64;
        vec![count / took.as_secs_f64(), cpu.as_nanos() as f64 / count]
    }
}

/// Nanoseconds since the first call, comparable between threads.
fn now_ns() -> u64 {
    static START: std::sync::OnceLock<Instant> = std::sync::OnceLock::new();
    let start = START.get_or_init(Instant::now);
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Runs both ends, each on its own thread and its own runtime.
fn both<T: Send>(one: impl Future<Output = T> + Send, other: impl Future<Output = ()> + Send) -> T {
    std::thread::scope(|scope| {
        let other = scope.spawn(|| runtime().block_on(other));
        let result = runtime().block_on(one);
        other.join().expect("the other end");
        result
    })
}

fn runtime() -> tokio::runtime::Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime")
}
