//! `postgres.toml`, beside the node's certificate and `quorate.toml`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_tokio::DATA_DIRECTORY;
use serde::{Deserialize, Deserializer, Serialize};

use crate::Failure;

/// How one node runs its PostgreSQL.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// The address for traffic between the nodes.
    pub(crate) cluster: SocketAddr,
    /// Other nodes, of which one must run when this one starts for the first time.
    pub(crate) seeds: Vec<SocketAddr>,
    /// The address of PostgreSQL, for other nodes and for clients.
    pub(crate) listen: SocketAddr,
    /// The address for health checks.
    pub(crate) http: Option<SocketAddr>,
    /// The data directory.
    pub(crate) data: PathBuf,
    /// The directory of the PostgreSQL binaries.
    #[serde(default = "programs")]
    pub(crate) programs: PathBuf,
    #[serde(default)]
    pub(crate) synchronous: Synchronous,
    /// Without synchronous replication, a standby that lacks more bytes is not promoted.
    pub(crate) lag_max: Option<u64>,
    /// How long a primary keeps serving without a majority, in milliseconds.
    pub(crate) lease_ms: Option<u64>,
    /// The lease in force: `lease_ms`, or else the node's `control.role_lease`.
    #[serde(skip)]
    pub(crate) lease: Duration,
    #[serde(default)]
    pub(crate) tags: Tags,
    /// A program that is called at each change: `on_role_change primary CLUSTER`, or `on_stop …`.
    pub(crate) callback: Option<PathBuf>,
    /// Lines for `pg_hba.conf`.
    #[serde(default)]
    pub(crate) hba: Vec<String>,
    /// Settings of PostgreSQL.
    #[serde(default, deserialize_with = "texts")]
    pub(crate) parameters: BTreeMap<String, String>,
}

/// Strings, numbers and booleans, as PostgreSQL reads them.
fn texts<'de, D: Deserializer<'de>>(from: D) -> Result<BTreeMap<String, String>, D::Error> {
    let mut values = Vec::from_iter(toml::Table::deserialize(from)?);
    let mut texts = BTreeMap::new();
    while let Some((key, value)) = values.pop() {
        // TOML reads `auto_explain.log_analyze` as a key in a table.
        if let toml::Value::Table(table) = value {
            values.extend(
                table
                    .into_iter()
                    .map(|(last, it)| (format!("{key}.{last}"), it)),
            );
        } else {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            texts.insert(key, text);
        }
    }
    Ok(texts)
}

/// What a commit waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Synchronous {
    /// Until one standby has it on disk, if there is a standby.
    #[default]
    On,
    /// Until one standby has it on disk, however long that takes.
    Strict,
    /// For this node only.
    Off,
}

/// Tags that restrict how a node is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Tags {
    /// It never becomes the primary.
    pub(crate) nofailover: bool,
    /// Of equally advanced nodes, the one with the highest priority becomes the primary.
    pub(crate) failover_priority: Option<u8>,
    /// The check `/replica` fails.
    pub(crate) noloadbalance: bool,
}

impl Tags {
    /// The failover priority; 0 if the node must never be promoted.
    pub(crate) fn priority(self) -> u8 {
        if self.nofailover {
            0
        } else {
            self.failover_priority.unwrap_or(1)
        }
    }
}

fn programs() -> PathBuf {
    "/usr/lib/postgresql/15/bin".into()
}

impl Config {
    pub(crate) fn load(home: &Path) -> Result<Config, Failure> {
        let file = home.join("postgres.toml");
        let named = |error: &dyn std::fmt::Display| format!("{}: {error}", file.display());
        let text = fs::read_to_string(&file).map_err(|error| named(&error))?;
        let config: Config = toml::from_str(&text).map_err(|error| named(&error))?;
        if config.data == home.join(DATA_DIRECTORY) {
            return Err(named(&"`data` is the directory where the node keeps its own log").into());
        }
        if config.listen.ip().is_unspecified() {
            return Err(named(&"`listen` must be the address that other nodes connect to").into());
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameter_of_an_extension_keeps_its_name() {
        let text = "cluster = '127.0.0.1:1'\nseeds = []\nlisten = '127.0.0.1:2'\ndata = 'main'
                    [parameters]\npg_stat_statements.max = 9\nwork_mem = '8MB'";
        let config: Config = toml::from_str(text).unwrap();
        let expected = [("pg_stat_statements.max", "9"), ("work_mem", "8MB")];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
        assert_eq!(config.parameters, expected.into());
    }
}
