//! The rows of the table, and the contenders in each.

use std::cell::Cell;
use std::time::{Duration, Instant};

use quorate_smol::SmolRuntime;
use quorate_tokio::TokioRuntime;

use super::certificates::Certificates;
use super::theirs::{calls, grpc, quic};
use super::{Stopwatch, api, bare, buffered, link};
use crate::comparison::{Contender, Figure, Measure, Results, run_interleaved};

const fn less(what: &'static str) -> Measure {
    let is_more_better = false;
    let unit = "ns";
    Measure {
        what,
        unit,
        is_more_better,
    }
}

const fn more(what: &'static str, unit: &'static str) -> Measure {
    let is_more_better = true;
    Measure {
        what,
        unit,
        is_more_better,
    }
}

const RATE: [Measure; 2] = [more("", "1/s"), less(", CPU of both ends")];
const LATENCIES: [Measure; 3] = [less(", p50"), less(", p99"), less(", p99.9")];
const URGENT: [Measure; 4] = [
    less(", p50"),
    less(", p99"),
    less(", p99.9"),
    more(", bytes", "B/s"),
];
const BYTES: [Measure; 1] = [more("", "B/s")];

/// 1 Gbit/s in bytes per second.
const GIGABIT: u32 = 125_000_000;
/// The number of concurrent requests.
const CONCURRENCY: u64 = 64;

/// One row of the table.
#[derive(Clone, Copy)]
pub enum Row {
    /// One-way messages of this size in bytes, measured in messages per second.
    OneWay(usize),
    /// Many concurrent requests and replies.
    Requests,
    /// One request at a time.
    PingPong,
    /// Urgent messages alongside bulk traffic, at full speed or over a rate-limited link.
    Urgent(Option<u32>),
    /// One-way messages of this size in bytes, measured in bytes per second.
    Bulk(usize),
}

impl Row {
    pub const ALL: [Row; 8] = [
        Row::OneWay(64),
        Row::OneWay(256),
        Row::Requests,
        Row::PingPong,
        Row::Urgent(None),
        Row::Urgent(Some(GIGABIT)),
        Row::Bulk(64 * 1024),
        Row::Bulk(1024 * 1024),
    ];

    pub fn name(self) -> &'static str {
        match self {
            Row::OneWay(64) => "one way 64 B",
            Row::OneWay(_) => "one way 256 B",
            Row::Requests => "64 requests at once, 256 B",
            Row::PingPong => "1 request at a time, 64 B",
            Row::Urgent(None) => "64 B Critical while Low saturates",
            Row::Urgent(Some(_)) => "64 B Critical while Low saturates 1 Gbit/s",
            Row::Bulk(65_536) => "bulk of 64 KiB",
            Row::Bulk(_) => "bulk of 1 MiB",
        }
    }
}

/// Runs rows with shared settings.
pub struct Runner<'a> {
    pub certificates: &'a Certificates,
    pub rounds: u32,
    /// The target duration of one run of a contender.
    pub span: Duration,
}

impl Runner<'_> {
    /// Runs all contenders of a row and compares them.
    pub fn run(&self, row: Row) -> Vec<Figure> {
        match row {
            Row::OneWay(len) => self.one_way(row, len),
            Row::Requests => self.requests(row),
            Row::PingPong => self.ping_pong(row),
            Row::Urgent(rate) => self.urgent(row, rate),
            Row::Bulk(len) => self.bulk(row, len),
        }
    }

    fn run_all(&self, contenders: Vec<Contender<'_>>) -> Results {
        run_interleaved(self.rounds, contenders)
    }

    /// A contender that sizes each run from its previous rate, so that the run lasts about `span`.
    /// `work` returns its measurements, the rate first.
    fn calibrated<'a>(
        &self,
        name: &'static str,
        first: u64,
        work: impl Fn(u64) -> Vec<f64> + 'a,
    ) -> Contender<'a> {
        let (span, count) = (self.span.as_secs_f64(), Cell::new(first));
        contender(name, move || {
            let values = work(count.get());
            count.set((values[0] * span).max(64.0) as u64);
            values
        })
    }

    /// Like `calibrated`, but times `work` from outside, including the connection setup.
    fn timed<'a>(&self, name: &'static str, first: u64, work: impl Fn(u64) + 'a) -> Contender<'a> {
        self.calibrated(name, first, move |count| {
            let watch = Stopwatch::start();
            work(count);
            watch.read(count)
        })
    }

    /// Like `calibrated`, for `work` that returns latencies. Reports their percentiles.
    fn latencies<'a>(
        &self,
        name: &'static str,
        work: impl Fn(u64) -> Vec<u64> + 'a,
    ) -> Contender<'a> {
        let (span, count) = (self.span.as_secs_f64(), Cell::new(1000));
        contender(name, move || {
            let since = Instant::now();
            let latencies = work(count.get());
            let rate = latencies.len() as f64 / since.elapsed().as_secs_f64();
            count.set((rate * span).max(1000.0) as u64);
            percentiles(latencies)
        })
    }

    fn one_way(&self, row: Row, len: usize) -> Vec<Figure> {
        let (certificates, first) = (self.certificates, 200_000);
        let results = self.run_all(vec![
            self.timed("link", first, |n| link::one_way(certificates, len, n)),
            self.timed("rustls, framed", first, |n| {
                bare::one_way(certificates, len, n)
            }),
            self.timed("tonic, stream", first, |n| {
                grpc::one_way(certificates, len, n)
            }),
            self.timed("quinn, stream", first, |n| {
                quic::one_way(certificates, len, n)
            }),
            self.calibrated("api on tokio", first, |n| {
                api::one_way::<TokioRuntime>(certificates, len, n)
            }),
            self.calibrated("api on smol", first, |n| {
                api::one_way::<SmolRuntime>(certificates, len, n)
            }),
        ]);
        with_api(&results, row, &RATE, (4, 5))
    }

    fn requests(&self, row: Row) -> Vec<Figure> {
        const LEN: usize = 256;
        let (certificates, first) = (self.certificates, 6400);
        let results = self.run_all(vec![
            self.timed("link", first, |n| {
                link::requests(certificates, LEN, n, CONCURRENCY);
            }),
            self.timed("tonic, call each", first, |n| {
                grpc::unary(certificates, LEN, n, CONCURRENCY);
            }),
            self.timed("tonic, stream", first, |n| {
                grpc::streamed(certificates, LEN, n, CONCURRENCY);
            }),
            self.timed("tarpc", first, |n| {
                calls::requests(certificates, LEN, n, CONCURRENCY);
            }),
            self.timed("quinn, stream each", first, |n| {
                quic::requests(certificates, LEN, n, CONCURRENCY);
            }),
            self.timed("quinn, one stream", first, |n| {
                quic::streamed(certificates, LEN, n, CONCURRENCY);
            }),
            self.calibrated("api on tokio", first, |n| {
                api::requests::<TokioRuntime>(certificates, LEN, n, CONCURRENCY)
            }),
            self.calibrated("api on smol", first, |n| {
                api::requests::<SmolRuntime>(certificates, LEN, n, CONCURRENCY)
            }),
        ]);
        with_api(&results, row, &RATE, (6, 7))
    }

    fn ping_pong(&self, row: Row) -> Vec<Figure> {
        const LEN: usize = 64;
        let certificates = self.certificates;
        let results = self.run_all(vec![
            self.latencies("link", |n| link::ping_pong(certificates, LEN, n)),
            self.latencies("raw TCP", |n| bare::ping_pong(LEN, n)),
            self.latencies("tonic, call each", |n| grpc::unary(certificates, LEN, n, 1)),
            self.latencies("tarpc", |n| calls::requests(certificates, LEN, n, 1)),
            self.latencies("quinn, stream each", |n| {
                quic::requests(certificates, LEN, n, 1)
            }),
            self.latencies("api on tokio", |n| {
                api::ping_pong::<TokioRuntime>(certificates, LEN, n)
            }),
            self.latencies("api on smol", |n| {
                api::ping_pong::<SmolRuntime>(certificates, LEN, n)
            }),
        ]);
        with_api(&results, row, &LATENCIES, (5, 6))
    }

    fn urgent(&self, row: Row, rate: Option<u32>) -> Vec<Figure> {
        // In less time, a contender that stalls sends too few messages for a percentile.
        let span = self.span.max(Duration::from_millis(250));
        let certificates = self.certificates;
        let to_values = |(latencies, rate): (Vec<u64>, f64)| {
            let mut values = percentiles(latencies);
            values.push(rate);
            values
        };
        let mut contenders = vec![
            contender("link", || {
                to_values(link::urgent(certificates, span, rate, true))
            }),
            contender("link without bulk", || {
                to_values(link::urgent(certificates, span, rate, false))
            }),
            contender("one queue of 1 MiB", || {
                to_values(bare::urgent(certificates, span, rate))
            }),
            contender("tonic, two streams", || {
                to_values(grpc::urgent(certificates, span, rate))
            }),
        ];
        // The kernel paces no datagrams on loopback.
        if rate.is_none() {
            contenders.push(contender("quinn, two streams", || {
                to_values(quic::urgent(certificates, span))
            }));
        }
        let results = self.run_all(contenders);
        results.compare_with_all("transport", row.name(), &URGENT)
    }

    fn bulk(&self, row: Row, len: usize) -> Vec<Figure> {
        let (certificates, first) = (self.certificates, (64 << 20) / len as u64);
        let contenders = vec![
            self.timed("link", first, |n| link::one_way(certificates, len, n)),
            self.timed("rustls, framed", first, |n| {
                bare::one_way(certificates, len, n)
            }),
            self.calibrated("api on tokio", first, |n| {
                api::one_way::<TokioRuntime>(certificates, len, n)
            }),
            self.calibrated("api on smol", first, |n| {
                api::one_way::<SmolRuntime>(certificates, len, n)
            }),
            self.timed("rustls, Connection", first, |n| {
                buffered::one_way(certificates, len, n)
            }),
        ];
        let contenders = contenders.into_iter().map(|one| in_bytes(one, len));
        let results = self.run_all(contenders.collect());
        let mut figures = with_api(&results, row, &BYTES, (2, 3));
        let case = format!("{}, rustls, framed", row.name());
        figures.extend(results.compare("transport", &case, &BYTES, (1, 4)));
        figures
    }
}

fn contender<'a>(name: &'static str, run: impl FnMut() -> Vec<f64> + 'a) -> Contender<'a> {
    let run = Box::new(run);
    Contender { name, run }
}

/// Converts a contender's messages per second into bytes per second.
fn in_bytes(contender: Contender<'_>, len: usize) -> Contender<'_> {
    let Contender { name, mut run } = contender;
    self::contender(name, move || vec![run()[0] * len as f64])
}

/// Compares `link` with all others, the API on tokio with those before it, and smol with tokio.
fn with_api(
    results: &Results,
    row: Row,
    by: &[Measure],
    (tokio, smol): (usize, usize),
) -> Vec<Figure> {
    let mut figures = results.compare_with_all("transport", row.name(), by);
    let case = format!("{}, api on tokio", row.name());
    for other in 0..tokio {
        figures.extend(results.compare("transport", &case, by, (tokio, other)));
    }
    let case = format!("{}, api on smol", row.name());
    figures.extend(results.compare("transport", &case, by, (smol, tokio)));
    figures
}

/// Returns p50, p99 and p99.9.
fn percentiles(mut all: Vec<u64>) -> Vec<f64> {
    assert!(
        all.len() > 100,
        "only {} samples: raise --seconds",
        all.len()
    );
    all.sort_unstable();
    let at = |permille: usize| all[(all.len() * permille / 1000).min(all.len() - 1)] as f64;
    vec![at(500), at(990), at(999)]
}
