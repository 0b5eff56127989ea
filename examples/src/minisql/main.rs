//! A sharded SQL database of five nodes, highly available: each table lives on two of them, in
//! SQLite, and `psql` can connect to any. `docs/minisql.md` explains the code.
//!
//! ```sh
//! cargo run -p quorate-examples --features minisql --bin minisql -- up
//! cargo run -p quorate-examples --features minisql --bin minisql -- bank --seconds 60
//! ```

mod bank;
mod catalog;
mod cluster;
mod copies;
mod database;
mod describe;
mod dialect;
mod protocol;
mod session;
mod table;
mod wire;

use std::error::Error;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser};
use quorate_tokio::sql::{SQLITE_VOLATILE, SqlDialect};
use quorate_tokio::{ClusterNetworkManager, Holder, Identity};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::cluster::Cluster;
use crate::copies::Copies;
use crate::database::Database;

/// A sharded, highly available SQL database.
#[derive(Parser)]
enum Command {
    /// Run one node.
    Node(Node),
    /// Run five nodes on this machine, until Ctrl-C.
    Up {
        /// The directory for their certificates and tables; created if it is missing.
        #[arg(long, default_value = "minisql-data")]
        home: PathBuf,
        /// Clients connect to this port and the four after it.
        #[arg(long, default_value_t = 5441)]
        #[arg(value_parser = clap::value_parser!(u16).range(1..=65526))]
        port: u16,
    },
    /// Move money between five nodes while they are killed, and count it.
    Bank(bank::Options),
}

#[derive(Args)]
struct Node {
    /// The directory with its certificate, its `quorate.toml` and its data.
    #[arg(long)]
    home: PathBuf,
    /// The address for other nodes.
    #[arg(long)]
    listen: SocketAddr,
    /// The address for SQL clients.
    #[arg(long)]
    sql: SocketAddr,
    /// The addresses of some other nodes.
    #[arg(long, value_delimiter = ',')]
    join: Vec<SocketAddr>,
    /// Do not print the log of the library.
    #[arg(long)]
    quiet: bool,
}

type Failure = Box<dyn Error + Send + Sync>;

async fn run(node: Node) -> Result<(), Failure> {
    if !node.quiet {
        quorate_examples::log::start()?;
    }
    let Holder::Node(me) = Identity::load(&node.home)?.subject().holder else {
        return Err("this is no certificate of a node".into());
    };
    // Prepared transactions lock their tables before the node accepts requests.
    let copies = Copies::open(me, &node.home.join("tables"))?;
    let manager = ClusterNetworkManager::builder(node.listen)
        .home(node.home)
        .participant(copies.clone())
        .sql_dialect(SqlDialect::PostgreSql)
        .volatile_functions(SQLITE_VOLATILE)
        .build()
        .await?;
    manager.start().await?;
    // After an outage, this node may be the first one back.
    while let Err(error) = manager.join_cluster(node.join.clone()).await {
        eprintln!("{error}");
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        manager.status().await?;
    }
    let database = Database::start(manager.clone(), copies).await?;
    tokio::spawn(wire::serve(TcpListener::bind(node.sql).await?, database));
    // A node that has halted must exit, or its clients would stay.
    loop {
        manager.status().await?;
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
}

async fn up(home: PathBuf, port: u16) -> Result<(), Failure> {
    let _cluster = Cluster::start(&home, port)?;
    println!("five nodes run. Connect to any of them, and kill the others:");
    println!("  psql 'host=127.0.0.1 port={port}'");
    let mut terminated = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminated.recv() => {}
        interrupted = tokio::signal::ctrl_c() => interrupted?,
    }
    Ok(())
}

#[tokio::main]
async fn main() -> ExitCode {
    let done = match Command::parse() {
        Command::Node(node) => run(node).await,
        Command::Up { home, port } => up(home, port).await,
        Command::Bank(options) => bank::run(options).await,
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
