//! `quorate`: the command line for operators.

mod agent;
mod certs;
mod cluster;
mod config;
mod events;
mod log;
mod output;
mod recording;
mod recovery;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use tokio::runtime::Builder;

use crate::output::{Format, Report, Result};

#[derive(Parser)]
#[command(name = "quorate", version, about = "Operate a Quorate cluster.")]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// The output format.
    #[arg(short, long, global = true, value_enum, default_value_t)]
    output: Format,
}

#[derive(Subcommand)]
enum Command {
    /// Show the status of a node: its leader, the quorum, the voters.
    Status(cluster::Target),
    /// Show the members, add one or remove one.
    Members(cluster::Members),
    /// Add or remove voters.
    Voters(cluster::Voters),
    /// Show how well the nodes reach each other.
    Links(cluster::Target),
    /// Show the recent events of one node.
    Events(events::Events),
    /// Make another voter the leader.
    #[command(subcommand)]
    Leader(cluster::Leader),
    /// Delete a role.
    #[command(subcommand)]
    Role(cluster::RoleCommand),
    /// Move leadership and roles away from a node before it is stopped.
    Drain(cluster::Drain),
    /// Restart the nodes one after the other, while the others serve.
    Restart(events::Restart),
    /// Keep roles, votes and sessions where they are, even on dead nodes; a rolling restart waits.
    Pause(cluster::Pause),
    /// Show the feature level, or raise it: the last step of an upgrade.
    Level(cluster::LevelOptions),
    /// Show how many sessions each node holds.
    Sessions(cluster::Target),
    /// Show which nodes have transactions in doubt.
    Transactions(cluster::Target),
    /// Run a node that starts and stops other programs as it gains and loses roles.
    Agent(agent::Options),
    /// Write the replicated state of a running cluster into a file.
    Backup(recovery::BackupOptions),
    /// Bootstrap a cluster from a backup.
    Restore(recovery::RestoreOptions),
    /// Recover the cluster from one survivor after a majority of the voters is permanently lost.
    Recover(recovery::RecoverOptions),
    /// Make, renew and show the certificates of nodes, operators and clients.
    Certs(certs::Options),
    /// Check or show the configuration of a node.
    Config(config::Options),
    /// Fetch the recordings of a node, for `cargo sim replay`.
    #[command(subcommand)]
    Recording(recording::Recording),
    /// Print a shell completion script, such as `quorate completion bash`.
    Completion {
        /// The shell.
        shell: Shell,
    },
}

async fn run(command: Command, format: Format) -> Result<Report> {
    match command {
        Command::Status(target) => cluster::status(&target).await,
        Command::Members(options) => cluster::members(&options).await,
        Command::Voters(options) => cluster::voters(&options).await,
        Command::Links(target) => cluster::links(&target).await,
        Command::Events(options) => events::events(&options, format).await,
        Command::Leader(options) => cluster::leader(&options).await,
        Command::Role(options) => cluster::role(&options).await,
        Command::Drain(options) => cluster::drain(&options).await,
        Command::Restart(options) => events::restart(&options, format).await,
        Command::Pause(options) => cluster::pause(&options).await,
        Command::Level(options) => cluster::level(&options).await,
        Command::Sessions(target) => cluster::sessions(&target).await,
        Command::Transactions(target) => cluster::transactions(&target).await,
        Command::Agent(options) => agent::run(&options).await,
        Command::Backup(options) => recovery::backup(&options).await.map(Report::of_text),
        Command::Restore(options) => recovery::restore(&options).await.map(Report::of_text),
        Command::Recover(options) => recovery::recover(&options).await.map(Report::of_text),
        Command::Certs(options) => certs::run(&options, format).map(Report::of_text),
        Command::Config(options) => config::run(&options),
        Command::Recording(options) => recording::run(&options).await,
        Command::Completion { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "quorate", &mut script);
            Ok(Report::of_text(String::from_utf8(script)?))
        }
    }
}

fn run_to_end(command: Command, format: Format) -> Result<Report> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let done = runtime.block_on(run(command, format));
    // Dropping it would wait for a thread that hangs on a disk.
    runtime.shutdown_timeout(Duration::from_secs(1));
    done
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let done = run_to_end(cli.command, cli.output);
    let printed = done.and_then(|report| {
        let text = report.render(cli.output);
        Ok(io::stdout().write_all(text.as_bytes())?)
    });
    match printed {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::say_last(format!("quorate: {error}"));
            ExitCode::FAILURE
        }
    }
}
