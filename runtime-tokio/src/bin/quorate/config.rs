//! `quorate config`: checks or shows the configuration in a node's home directory.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_tokio::effective_config;

use crate::cluster::home;
use crate::output::{Report, Result};

#[derive(Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
    /// The home directory of the node, such as certs/n1. Default: $QUORATE_HOME, or ./quorate.
    #[arg(long, global = true, value_name = "DIRECTORY")]
    home: Option<PathBuf>,
}

#[derive(Clone, Copy, Subcommand)]
enum Command {
    /// Report all problems of the configuration and the certificate, and start nothing.
    Check,
    /// Show the effective settings in the format of `quorate.toml`, except [identity], [http],
    /// [discovery] and [recorder].
    Show,
}

pub(crate) fn run(options: &Options) -> Result<Report> {
    let home = home(options.home.as_ref());
    let settings = effective_config(&home)?;
    Ok(Report::of_text(match options.command {
        Command::Check => {
            crate::agent::check(&home)?;
            format!("{} is in order\n", home.display())
        }
        Command::Show => settings,
    }))
}
