//! Benchmarks against other implementations, in one process and in interleaved rounds.
//!
//! Absolute figures from a shared machine mean little, so the main result is the ratio of two
//! contenders that ran alternately.

mod balance;
mod comparison;
mod failover;
mod health;
mod membership;
mod pick;
mod plot;
mod postgres;
mod raft;
mod recorder;
mod single_node;
mod sql;
mod state;
mod transport;

use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use comparison::Figure;

#[derive(Debug, Parser)]
#[command(name = "peers", about = "One side-by-side benchmark.")]
struct Arguments {
    /// Which one.
    name: Name,
    /// One JSON object per figure.
    #[arg(long)]
    json: bool,
    /// Interleaved rounds; the median counts.
    #[arg(long, default_value_t = 7, value_parser = clap::value_parser!(u32).range(5..))]
    rounds: u32,
    /// How long each contender plays at each turn, where that can be chosen (`transport`).
    #[arg(long, default_value_t = 0.5)]
    seconds: f64,
    /// Everything there is, however long it takes.
    #[arg(long)]
    full: bool,
    /// Only the kinds of figures whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// Seeds, where time is simulated and they can be chosen (`raft`, `failover`).
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The size of the state (`catch-up`).
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Draws the ratios of all figures into this SVG file as well.
    #[arg(long)]
    plot: Option<std::path::PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Name {
    /// Strategies of load distribution in simulated time, beside the rules of others and an oracle.
    Balance,
    /// A new node that fetches a large state on disk, while clients write: `--mib 1024`.
    CatchUp,
    /// How long clients wait when a leader is lost: `--seeds 1000` simulated, and processes.
    Failover,
    /// What health costs, and how fast its endpoints answer.
    Health,
    /// Failure detectors and member lists in one simulated LAN.
    Membership,
    /// What it costs to choose a node.
    Pick,
    /// PostgreSQL that loses its primary, beside Patroni; `--full` adds an hour of noise.
    Postgres,
    /// Consensus machines: in memory, in a simulated network, and on a real disk.
    Raft,
    /// A node with the flight recorder beside one without.
    Recorder,
    /// The tables of generated statements: right answers and speed. `--full` prints the wrong ones.
    Sql,
    /// Replicated state in three processes, beside etcd: `--seconds 3` or more, on a quiet machine.
    State,
    /// Messages, requests and bulk between two ends over mutual TLS on loopback.
    Transport,
}

/// Makes this process a node of a benchmark cluster. The value names its state machine.
const NODE_VARIABLE: &str = "PEERS_STATE_NODE";

fn main() -> ExitCode {
    if std::env::var_os(NODE_VARIABLE).is_some() {
        let arguments: Vec<String> = std::env::args().skip(1).collect();
        state::serve_node(&arguments);
        return ExitCode::SUCCESS;
    }
    let arguments = Arguments::parse();
    let Arguments {
        rounds, only, full, ..
    } = &arguments;
    let rounds = *rounds;
    let mut printed = true;
    let mut figures: Vec<Figure> = Vec::new();
    let show = |figure: Figure| {
        printed &= figure.print(arguments.json).is_ok();
        figures.push(figure);
    };
    match arguments.name {
        Name::Balance => balance::run(*full, only, show),
        Name::CatchUp => state::catch_up::run(arguments.mib, show),
        Name::Failover => failover::run(arguments.seeds, rounds, only, show),
        Name::Health => health::run(rounds, only, show),
        Name::Membership => membership::run(*full, only, show),
        Name::Pick => pick::run(rounds, show),
        Name::Postgres => postgres::run(rounds, if *full { 60 } else { 0 }, only, show),
        Name::Raft => {
            let seeds = arguments.seeds;
            raft::run(&raft::Effort { rounds, seeds }, only, show);
        }
        Name::Recorder => recorder::run(rounds).into_iter().for_each(show),
        Name::Sql => sql::run(*full, rounds, show),
        Name::State => state::run(rounds, arguments.seconds, only, show),
        Name::Transport => transport::run(rounds, arguments.seconds, only, show),
    }
    if let Some(path) = arguments.plot {
        printed &= std::fs::write(path, plot::ratios(&figures)).is_ok();
    }
    if printed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
