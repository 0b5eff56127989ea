//! Clients that wait for each operation before the next.

use std::fmt;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::comparison::quantile;

/// The operation that the clients repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Each client writes its own key.
    Write,
    /// Each client reads its own key, linearizably.
    Read,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Write => "write",
            Kind::Read => "read",
        })
    }
}

/// The workload of one run.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub kind: Kind,
    pub clients: u64,
    pub duration: Duration,
}

/// The measurements of one run.
#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// Operations in a second.
    pub rate: f64,
    pub p99_ms: f64,
    /// Processor time of the three nodes for each operation.
    pub processor_us: f64,
}

/// Time for connections and caches to warm up, before each turn.
const WARM_UP: Duration = Duration::from_millis(300);

/// 256 bytes, never the same twice.
pub fn value(number: u64) -> String {
    format!("{number:0256}")
}

/// A key of a client.
pub fn key(client: u64) -> String {
    format!("own-{client}")
}

/// Runs the clients. `processor` returns the CPU time that the nodes have used so far.
pub async fn run<F>(
    load: &Load,
    processor: impl Fn() -> Duration,
    client: impl Fn(Kind, u64, u64) -> F + Clone + Send + 'static,
) -> Outcome
where
    F: Future<Output = ()> + Send,
{
    let (begun, mut tasks) = (Instant::now() + WARM_UP, JoinSet::new());
    let end = begun + load.duration;
    for id in 0..load.clients {
        let (client, kind) = (client.clone(), load.kind);
        tasks.spawn(async move {
            let mut took = Vec::new();
            for number in 0.. {
                let from = Instant::now();
                if from >= end {
                    break;
                }
                client(kind, id, number).await;
                if from >= begun {
                    took.push(from.elapsed().as_secs_f64() * 1000.0);
                }
            }
            took
        });
    }
    tokio::time::sleep_until(begun.into()).await;
    let before = processor();
    tokio::time::sleep_until(end.into()).await;
    let used = processor() - before;
    let mut took: Vec<f64> = tasks.join_all().await.into_iter().flatten().collect();
    let count = took.len() as f64;
    Outcome {
        rate: count / load.duration.as_secs_f64(),
        p99_ms: quantile(&mut took, 990),
        processor_us: used.as_secs_f64() * 1e6 / count,
    }
}

/// The longest time without an acknowledgement while 16 clients write and `kill` happens.
pub async fn longest_gap<F>(
    kill: impl FnOnce() + Send + 'static,
    duration: Duration,
    client: impl Fn(Kind, u64, u64) -> F + Clone + Send + 'static,
) -> Duration
where
    F: Future<Output = ()> + Send,
{
    let (begun, mut tasks) = (Instant::now(), JoinSet::new());
    for id in 0..16 {
        let client = client.clone();
        tasks.spawn(async move {
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if begun.elapsed() >= duration {
                    break;
                }
                client(Kind::Write, id, number).await;
                acknowledged.push(Instant::now());
            }
            acknowledged
        });
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    let killed = tokio::task::spawn_blocking(kill);
    killed.await.expect("it is killed");
    let mut all: Vec<Instant> = tasks.join_all().await.into_iter().flatten().collect();
    all.sort_unstable();
    let gaps = all.array_windows().map(|[last, next]| *next - *last);
    gaps.max().unwrap_or(duration)
}
