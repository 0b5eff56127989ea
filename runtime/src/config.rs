//! `quorate.toml`: the keys of the core's [`Config`], laid over a preset, which `preset` names.
//!
//! A file states only what differs. Times are texts with a unit (`"500ms"`, `"2s"`), or the table
//! `{ secs, nanos }`. `cluster` and `node` come from the certificate; a file that contradicts it is
//! rejected. Four tables belong to the runtime, not the core: `[recorder]` enables the flight
//! recorder, `[discovery]` says where to find other members, `[identity]` says who is admitted and
//! what they may do, and `[http]` gives the health endpoints an address.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_core::level::LevelRange;
use quorate_core::node::Config;
use quorate_core::node::access::{RULES, Right};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use toml::{Table, Value};

use crate::discovery::sources::Discovery;
use crate::duration::{duration_text, parse_duration};
use crate::holder::{Holder, Name};
use crate::recorder::{RECORDINGS_DIRECTORY, Recording};

/// The top-level keys that belong to the runtime, not to the core.
const RUNTIME_KEYS: [&str; 5] = ["recorder", "discovery", "identity", "http", "preset"];

/// The keys of [`IdentityTable`] that restrict peers.
const RESTRICTIONS: [&str; 4] = ["allow_only", "revoke", "operators_may", "clients_may"];

/// The configuration file's name.
pub const CONFIG_FILE: &str = "quorate.toml";

/// Why `quorate.toml` cannot be used.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ConfigFileError {
    /// The file cannot be read.
    #[error("cannot read {}: {error}", file.display())]
    Unreadable {
        /// The path of the configuration file.
        file: PathBuf,
        /// The error from the operating system.
        #[source]
        error: io::Error,
    },
    /// The file is not valid TOML, or has an unknown key or a value of the wrong type.
    #[error("{}: {what}", file.display())]
    Malformed {
        /// The path of the configuration file.
        file: PathBuf,
        /// The problem and its location in the file.
        what: String,
    },
    /// The file contradicts the certificate.
    #[error("{}: `{key}` says {file_says}, the certificate says {certificate_says}; \
        remove the key from the file",
        file.display())]
    Contradiction {
        /// The path of the configuration file.
        file: PathBuf,
        /// The conflicting key: `node` or `cluster`.
        key: &'static str,
        /// The value in the file.
        file_says: String,
        /// The value in the certificate.
        certificate_says: String,
    },
}

/// The settings from a configuration file, or the defaults if there is none.
#[derive(Debug)]
pub(crate) struct FromFile {
    pub(crate) config: Config,
    /// Whether the file sets `address`.
    pub(crate) sets_address: bool,
    pub(crate) recording: Option<Recording>,
    pub(crate) discovery: Discovery,
    pub(crate) http: HttpConfig,
}

/// The addresses of a node's HTTP endpoints and agent check. Both are off by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct HttpConfig {
    /// The address for health endpoints, metrics and the status page. Port 0 lets the system
    /// choose.
    pub listen: Option<SocketAddr>,
    /// The address for HAProxy's agent check.
    pub agent_listen: Option<SocketAddr>,
}

impl HttpConfig {
    /// Serves the HTTP endpoints at `listen`, without an agent check.
    #[must_use]
    pub fn at(listen: SocketAddr) -> HttpConfig {
        HttpConfig {
            listen: Some(listen),
            agent_listen: None,
        }
    }

    /// Also serves the agent check, at `agent_listen`.
    #[must_use]
    pub fn agent_at(self, agent_listen: SocketAddr) -> HttpConfig {
        HttpConfig {
            agent_listen: Some(agent_listen),
            ..self
        }
    }
}

/// The table `[recorder]`; its presence enables the recorder.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RecorderTable {
    directory: Option<PathBuf>,
    bytes_max: Option<u64>,
    recordings_max: Option<u32>,
}

impl RecorderTable {
    /// Resolves `directory` relative to `home`, the directory of the configuration file.
    fn recording(self, home: &Path) -> Recording {
        let directory = self.directory.unwrap_or(RECORDINGS_DIRECTORY.into());
        let default = Recording::new(home.join(directory));
        Recording {
            bytes_max: self.bytes_max.unwrap_or(default.bytes_max),
            recordings_max: self.recordings_max.unwrap_or(default.recordings_max),
            ..default
        }
    }
}

/// The table `[identity]`.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct IdentityTable {
    /// A private key that others can read is still used, with a warning.
    pub(crate) allow_exposed_key: bool,
    /// The accepted holders. If absent, every holder in the cluster is accepted.
    #[serde(deserialize_with = "holders")]
    pub(crate) allow_only: Option<Vec<Holder>>,
    /// Serial numbers of certificates that are refused.
    #[serde(deserialize_with = "serials")]
    pub(crate) revoke: Vec<String>,
    /// The rights that operators keep. If absent, they keep all their rights.
    #[serde(deserialize_with = "rights")]
    pub(crate) operators_may: Option<BTreeSet<Right>>,
    /// The rights that clients keep. If absent, they keep all their rights.
    #[serde(deserialize_with = "rights")]
    pub(crate) clients_may: Option<BTreeSet<Right>>,
    /// The file exists and has this table, perhaps without keys.
    #[serde(skip)]
    pub(crate) is_stated: bool,
}

/// Whether a configuration file restricts peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FileRules {
    /// The file is missing, or has no `[identity]`.
    #[default]
    Missing,
    Unrestricted,
    Restricted,
}

impl IdentityTable {
    pub(crate) fn rules(&self) -> FileRules {
        let restricts = self.allow_only.is_some()
            || self.operators_may.is_some()
            || self.clients_may.is_some()
            || !self.revoke.is_empty();
        match (restricts, self.is_stated) {
            (true, _) => FileRules::Restricted,
            (false, true) => FileRules::Unrestricted,
            (false, false) => FileRules::Missing,
        }
    }
}

fn holders<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<Holder>>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let holder = |text: &String| {
        let holder = text.parse::<Holder>();
        holder.map_err(|error| serde::de::Error::custom(format!("\"{text}\": {error}")))
    };
    texts.iter().map(holder).collect::<Result<_, _>>().map(Some)
}

/// Rejects malformed serial numbers, which would silently match no certificate.
fn serials<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let texts = Vec::<String>::deserialize(from)?;
    let is_serial = |text: &String| {
        let digits = text.replace(':', "");
        // RFC 5280 allows 20 bytes, and DER may put a zero before them.
        (1..=42).contains(&digits.len()) && digits.chars().all(|c| c.is_ascii_hexdigit())
    };
    // Some tools print decimal numbers. Those of `quorate certs` have at most 32 hex digits.
    let is_decimal = |text: &&String| text.len() > 32 && text.bytes().all(|c| c.is_ascii_digit());
    if let Some(wrong) = texts.iter().find(is_decimal) {
        return Err(serde::de::Error::custom(format!(
            "\"{wrong}\" looks decimal: write a serial number in hex, with colons between its bytes"
        )));
    }
    match texts.iter().find(|text| !is_serial(text)) {
        None => Ok(texts),
        Some(wrong) => Err(serde::de::Error::custom(format!(
            "\"{wrong}\": a serial number has up to 20 bytes in hex, perhaps with colons between \
             them; a fingerprint revokes nothing"
        ))),
    }
}

fn rights<'de, D: Deserializer<'de>>(from: D) -> Result<Option<BTreeSet<Right>>, D::Error> {
    let names = Vec::<String>::deserialize(from)?;
    let right = |name: &String| {
        let rule = RULES.iter().find(|rule| rule.name == name);
        let known = RULES.map(|rule| rule.name).join(", ");
        let unknown = || format!("\"{name}\" is not a right; there are {known}");
        rule.map(|rule| rule.right)
            .ok_or_else(|| serde::de::Error::custom(unknown()))
    };
    names.iter().map(right).collect::<Result<_, _>>().map(Some)
}

/// The table `[identity]` of the file in a home directory. Blocks.
///
/// A restriction outside the table is an error: ignoring it would admit the peers that it bans.
/// Other keys are not checked, so a key for the next version cannot block a revocation.
pub(crate) fn identity_table(home: &Path) -> Result<IdentityTable, ConfigFileError> {
    let file = home.join(CONFIG_FILE);
    let text = match std::fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if is_absent(&file, &error) => String::new(),
        Err(error) => return Err(ConfigFileError::Unreadable { file, error }),
    };
    let stated = text.parse::<Table>().map_err(|error| error.to_string());
    let table = stated.and_then(|mut stated| {
        let is_stated = stated.contains_key("identity");
        let table = section(&mut stated, "identity")?.unwrap_or_default();
        match find_restriction(&Value::Table(stated)) {
            Some(key) => Err(format!("unknown key `{key}`; it belongs under [identity]")),
            None => Ok(IdentityTable { is_stated, ..table }),
        }
    });
    table.map_err(|what| ConfigFileError::Malformed { file, what })
}

/// Whether there is no such file. A dangling symlink is an error: it may hide restrictions.
fn is_absent(file: &Path, error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound && !file.is_symlink()
}

/// The path of a key in `value` that is one of the [`RESTRICTIONS`].
fn find_restriction(value: &Value) -> Option<String> {
    if let Some(array) = value.as_array() {
        return array.iter().find_map(find_restriction);
    }
    value.as_table()?.iter().find_map(|(key, value)| {
        if RESTRICTIONS.contains(&key.as_str()) {
            return Some(key.clone());
        }
        find_restriction(value).map(|path| format!("{key}.{path}"))
    })
}

/// Checks the whole file in a home directory for unknown keys and wrong types. Blocks.
pub(crate) fn check(home: &Path, name: &Name) -> Result<(), ConfigFileError> {
    let any_address = SocketAddr::from(([127, 0, 0, 1], 0));
    let preset = Config::lan(name.cluster.clone(), name.node, any_address);
    load(&home.join(CONFIG_FILE), preset, name).map(drop)
}

/// Lays the file over `preset` if it exists. Blocks.
pub(crate) fn load(file: &Path, preset: Config, name: &Name) -> Result<FromFile, ConfigFileError> {
    match std::fs::read_to_string(file) {
        Ok(text) => overlay(file, &text, preset, name),
        Err(error) if is_absent(file, &error) => Ok(FromFile {
            config: preset,
            sets_address: false,
            recording: None,
            discovery: Discovery::default(),
            http: HttpConfig::default(),
        }),
        Err(error) => Err(ConfigFileError::Unreadable {
            file: file.to_owned(),
            error,
        }),
    }
}

fn overlay(
    file: &Path,
    text: &str,
    preset: Config,
    name: &Name,
) -> Result<FromFile, ConfigFileError> {
    let malformed = |what: String| ConfigFileError::Malformed {
        file: file.to_owned(),
        what,
    };
    let mut stated: Table = text
        .parse()
        .map_err(|error: toml::de::Error| malformed(error.to_string()))?;
    let preset = match stated.remove("preset") {
        Some(named) => preset_named(&named, preset).map_err(malformed)?,
        None => preset,
    };
    let sets_address = stated.contains_key("address");
    let recorder = section::<RecorderTable>(&mut stated, "recorder").map_err(malformed)?;
    let recording = recorder.map(|it| it.recording(file.parent().unwrap_or(Path::new(""))));
    let discovery = section::<Discovery>(&mut stated, "discovery").map_err(malformed)?;
    let discovery = discovery.unwrap_or_default();
    // Only validated here: `Identity::load` reads this table.
    section::<IdentityTable>(&mut stated, "identity").map_err(malformed)?;
    let http = section::<HttpConfig>(&mut stated, "http").map_err(malformed)?;
    let http = http.unwrap_or_default();
    if let Some(listen) = http.listen.filter(|it| it.port() != 0)
        && http.agent_listen == Some(listen)
    {
        let what = format!("http.listen and http.agent_listen are both {listen}: use two ports");
        return Err(malformed(what));
    }
    if i64::try_from(name.node.0).is_err() {
        let what = format!(
            "TOML has no integer for the id of {}: use one below 2^63",
            name.node
        );
        return Err(malformed(what));
    }
    let mut merged = Table::try_from(&preset).map_err(|error| malformed(error.to_string()))?;
    let preset = merged.clone();
    merge(&mut merged, stated, "").map_err(malformed)?;
    let config: Config = merged
        .try_into()
        .map_err(|error| malformed(explain(&error, &preset)))?;
    let contradiction =
        |key, file_says: String, certificate_says: String| ConfigFileError::Contradiction {
            file: file.to_owned(),
            key,
            file_says,
            certificate_says,
        };
    if config.node != name.node {
        return Err(contradiction(
            "node",
            config.node.to_string(),
            name.node.to_string(),
        ));
    }
    if config.cluster != name.cluster {
        return Err(contradiction(
            "cluster",
            config.cluster.to_string(),
            name.cluster.to_string(),
        ));
    }
    Ok(FromFile {
        config,
        sets_address,
        recording,
        discovery,
        http,
    })
}

/// The preset that a file names, for the same node as `lan`.
fn preset_named(named: &Value, lan: Config) -> Result<Config, String> {
    let Config {
        cluster,
        node,
        address,
        ..
    } = lan;
    match named.as_str() {
        Some("lan") => Ok(Config::lan(cluster, node, address)),
        Some("wan") => Ok(Config::wan(cluster, node, address)),
        Some("local") => Ok(Config::local(cluster, node, address)),
        Some(_) | None => Err(format!(
            "preset: expected \"lan\", \"wan\" or \"local\", found {named}"
        )),
    }
}

/// Removes the table `name` from `stated` and parses it, if it exists.
fn section<T: DeserializeOwned>(stated: &mut Table, name: &str) -> Result<Option<T>, String> {
    let table = stated.remove(name).map(Value::try_into::<T>).transpose();
    table.map_err(|error| format!("{name}: {}", explain(&error, &Table::new())))
}

/// Formats an error. For an unknown key, serde lists the known ones. This adds the sections that
/// only the runtime knows, and suggests a key with a similar spelling, or the section of `preset`
/// where the key belongs.
fn explain(error: &toml::de::Error, preset: &Table) -> String {
    let (message, whole) = (error.message(), error.to_string());
    let mut quoted = message.split('`').skip(1).step_by(2);
    let Some(wrong) = quoted
        .next()
        .filter(|_| message.starts_with("unknown field"))
    else {
        return whole;
    };
    let mut known: Vec<&str> = quoted.collect();
    // The key's section, unless it is at the top level: " in `raft`".
    let place = whole.lines().nth(1).map(|place| format!(" {place}"));
    let place = place.unwrap_or_default();
    let holds = |section: &Value| section.as_table().is_some_and(|it| it.contains_key(wrong));
    let meant = if place.is_empty() && !preset.is_empty() {
        known.extend(RUNTIME_KEYS);
        let section = preset.iter().find(|(_, section)| holds(section));
        section.map(|(section, _)| format!("; it belongs under [{section}]"))
    } else {
        let is_above = preset.contains_key(wrong);
        is_above.then(|| "; it belongs above the first section".to_owned())
    };
    let near = known
        .iter()
        .map(|key| (distance(wrong, key), key.len(), key))
        .min();
    let near = near.filter(|(distance, ..)| distance * 2 < wrong.len());
    let meant = meant.or_else(|| near.map(|(.., key)| format!("; did you mean `{key}`?")));
    let (meant, known) = (meant.unwrap_or_default(), known.join(", "));
    format!("unknown key `{wrong}`{place}{meant}\nknown keys: {known}")
}

/// The Levenshtein distance from `typed` to the closest prefix of `key`.
fn distance(typed: &str, key: &str) -> usize {
    let mut row: Vec<usize> = (0..=key.len()).collect();
    for (typed_before, a) in typed.bytes().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], typed_before + 1);
        for (at, b) in (1..).zip(key.bytes()) {
            let replaced = diagonal + usize::from(a != b);
            diagonal = row[at];
            row[at] = replaced.min(diagonal + 1).min(row[at - 1] + 1);
        }
    }
    row.into_iter().min().unwrap_or_default()
}

/// Merges `stated` into `base` recursively. `path` is their key path, for error messages.
fn merge(base: &mut Table, stated: Table, path: &str) -> Result<(), String> {
    for (key, value) in stated {
        let full = if path.is_empty() {
            key.clone()
        } else {
            format!("{path}.{key}")
        };
        match (base.get_mut(&key), value) {
            (Some(Value::Table(old)), Value::String(text)) if is_duration(old) => {
                *old = duration_table(&full, &text)?;
            }
            (Some(Value::Table(old)), Value::Table(new))
                if !is_duration(old) || is_duration(&new) =>
            {
                merge(old, new, &full)?;
            }
            (Some(Value::Table(old)), value) if is_duration(old) => {
                return Err(format!(
                    "{full}: expected a time such as \"500ms\", found {value}"
                ));
            }
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
    Ok(())
}

fn is_duration(table: &Table) -> bool {
    table.len() == 2 && table.contains_key("secs") && table.contains_key("nanos")
}

fn duration_table(key: &str, text: &str) -> Result<Table, String> {
    let duration = parse_duration(text).ok_or_else(|| {
        format!("{key}: \"{text}\" is not a duration; write it like \"500ms\" or \"2s\"")
    })?;
    Table::try_from(duration).map_err(|error| format!("{key}: {error}"))
}

/// Formats every setting as TOML. Includes `address` only if `sets_address` is true.
pub(crate) fn describe(config: &Config, sets_address: bool) -> String {
    fn with_texts(table: Table) -> Table {
        let text = |value| match value {
            Value::Table(it) if is_duration(&it) => {
                let text = Value::Table(it).try_into().map(duration_text);
                Value::String(text.unwrap_or_default())
            }
            Value::Table(it) => Value::Table(with_texts(it)),
            other @ (Value::String(_)
            | Value::Integer(_)
            | Value::Float(_)
            | Value::Boolean(_)
            | Value::Datetime(_)
            | Value::Array(_)) => other,
        };
        table
            .into_iter()
            .map(|(key, value)| (key, text(value)))
            .collect()
    }
    let mut table = Table::try_from(config).unwrap_or_default();
    if !sets_address {
        table.remove("address");
    }
    // Saved as `quorate.toml`, the levels of this build would limit all later builds.
    if config.levels == LevelRange::OURS {
        table.remove("levels");
    }
    with_texts(table).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::id::{ClusterId, NodeId};

    use super::*;
    use crate::discovery::sources::Multicast;

    fn name() -> Name {
        Name {
            node: NodeId(1),
            cluster: ClusterId::new("test").expect("a name"),
        }
    }

    fn read(text: &str) -> Result<Config, String> {
        read_file(text).map(|from_file| from_file.config)
    }

    fn read_file(text: &str) -> Result<FromFile, String> {
        let name = name();
        let address = "127.0.0.1:7000".parse().expect("an address");
        let preset = Config::lan(name.cluster.clone(), name.node, address);
        overlay(Path::new("home/quorate.toml"), text, preset, &name)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn config_file_overrides_only_the_keys_it_sets() {
        let config = read(
            "voters = [1, 2, 3]\nzone = \"rack-7\"\n[membership]\nprobe_interval = \"250ms\"\n\
             [[roles]]\nname = \"primary\"\nplacement = \"leader\"\n[raft]\nuncommitted_max = 99\n",
        )
        .expect("well formed");
        assert_eq!(config.voters, [NodeId(1), NodeId(2), NodeId(3)]);
        assert_eq!(config.zone.expect("set").as_str(), "rack-7");
        assert_eq!(config.membership.probe_interval, Duration::from_millis(250));
        assert_eq!(config.membership.probe_timeout, Duration::from_millis(500));
        assert_eq!(config.roles[0].name.as_str(), "primary");
        assert_eq!(config.raft.uncommitted_max, 99);
    }

    #[test]
    fn time_as_a_table_needs_both_fields() {
        let timeout = |value| {
            let config = read(&format!("[membership]\nprobe_timeout = {value}"));
            config.map(|it| it.membership.probe_timeout)
        };
        let whole = timeout("{ secs = 1, nanos = 0 }");
        assert_eq!(whole, Ok(Duration::from_secs(1)));
        let refused = timeout("{ secs = 1 }").expect_err("the preset's nanos would stay");
        assert!(refused.contains("expected a time"), "{refused}");
    }

    #[test]
    fn file_names_the_preset_that_it_changes() {
        let config = read("preset = \"wan\"\n[raft]\nuncommitted_max = 99\n").expect("well formed");
        assert_eq!(config.raft.uncommitted_max, 99);
        let name = name();
        let wan = Config::wan(name.cluster, name.node, config.address);
        assert_eq!(config.membership, wan.membership);
        let refused = read("preset = \"moon\"").expect_err("there is none");
        assert!(
            refused.contains("expected \"lan\", \"wan\" or \"local\""),
            "{refused}"
        );
    }

    #[test]
    fn key_of_identity_in_another_place_is_an_error_and_other_unknown_keys_are_not() {
        let home = tempfile::tempdir().expect("a directory");
        let read = |text: &str| {
            std::fs::write(home.path().join(CONFIG_FILE), text).expect("written");
            identity_table(home.path()).map_err(|error| error.to_string())
        };
        for (text, key) in [
            ("revoke = ['0a']", "`revoke`"),
            ("[identiy]\nallow_only = ['n1']", "`identiy.allow_only`"),
            ("[identity]\n[raft]\nclients_may = []", "`raft.clients_may`"),
            ("[[roles]]\noperators_may = []", "`roles.operators_may`"),
        ] {
            let error = read(text).expect_err(text);
            assert!(
                error.contains(key) && error.contains("[identity]"),
                "{error}"
            );
        }
        let table = read("of_a_newer_version = 1\n[identity]\nrevoke = ['0a']");
        assert_eq!(table.expect("it is accepted").revoke, ["0a"]);
    }

    #[cfg(unix)]
    #[test]
    fn link_to_a_missing_file_is_an_error() {
        let home = tempfile::tempdir().expect("a directory");
        assert!(identity_table(home.path()).is_ok() && check(home.path(), &name()).is_ok());
        std::os::unix::fs::symlink("unmounted", home.path().join(CONFIG_FILE)).expect("linked");
        assert!(identity_table(home.path()).is_err() && check(home.path(), &name()).is_err());
    }

    #[test]
    fn recorder_table_enables_recording() {
        let recording = |text| read_file(text).map(|from_file| from_file.recording);
        assert_eq!(recording("voters = [1]"), Ok(None));
        let default = Recording::new("home/recordings");
        assert_eq!(recording("[recorder]"), Ok(Some(default)));
        let stated = Recording {
            directory: "/var/lives".into(),
            bytes_max: 65_536,
            recordings_max: 2,
        };
        let text = "[recorder]\ndirectory = \"/var/lives\"\nbytes_max = 65536\nrecordings_max = 2";
        assert_eq!(recording(text), Ok(Some(stated)));
    }

    #[test]
    fn discovery_table_sets_seeds_and_multicast() {
        let discovery = |text| read_file(text).map(|from_file| from_file.discovery);
        assert_eq!(discovery("voters = [1]"), Ok(Discovery::default()));
        let text = "[discovery]\nseeds = [\"db.example.org:7000\", \"[::1]:7\"]\nrefresh = \"5s\"\n\
                    [discovery.multicast]\ninterface = \"127.0.0.1\"\ninterval = \"250ms\"";
        let stated = Discovery {
            seeds: ["db.example.org:7000", "[::1]:7"]
                .map(|name| name.parse().expect("a seed"))
                .to_vec(),
            refresh: Duration::from_secs(5),
            multicast: Some(Multicast {
                interface: Some([127, 0, 0, 1].into()),
                interval: Duration::from_millis(250),
                ..Multicast::default()
            }),
        };
        assert_eq!(discovery(text), Ok(stated));
    }

    #[test]
    fn http_table_sets_the_listen_addresses() {
        let http = |text| read_file(text).map(|from_file| from_file.http);
        assert_eq!(http("voters = [1]"), Ok(HttpConfig::default()));
        let text = "[http]\nlisten = \"127.0.0.1:7080\"\nagent_listen = \"127.0.0.1:7081\"";
        let [listen, agent] = [7080, 7081].map(|port| ([127, 0, 0, 1], port).into());
        assert_eq!(http(text), Ok(HttpConfig::at(listen).agent_at(agent)));
    }

    #[test]
    fn invalid_config_error_names_the_key_or_value() {
        for (text, part) in [
            (
                "[membership]\nprobe_interval = \"soon\"",
                "membership.probe_interval",
            ),
            (
                "[membership]\nprobe_interval = 5",
                "membership.probe_interval",
            ),
            (
                "[http]\nlisten = \"127.0.0.1:7080\"\nagent_listen = \"127.0.0.1:7080\"",
                "http.agent_listen are both 127.0.0.1:7080",
            ),
            ("votres = [1]", "`votres`; did you mean `voters`?"),
            (
                "votres = [1]",
                "raft, transport, control, recorder, discovery, identity, http",
            ),
            (
                "[raft]\nheartbeet = \"5ms\"",
                "`heartbeet` in `raft`; did you mean `heartbeat_interval`?",
            ),
            ("[raft]\nvoters = [1]", "it belongs above the first section"),
            ("probe_timeout = \"5ms\"", "it belongs under [membership]"),
            (
                "[recorder]\nrecordngs_max = 3",
                "did you mean `recordings_max`?",
            ),
            ("voters = [", "quorate.toml"),
            ("[recorder]\nrecordngs_max = 3", "recordngs_max"),
            ("[recorder]\nbytes_max = -1", "recorder"),
            ("recorder = true", "recorder"),
            ("discovery = true", "discovery"),
            ("[identity]\nexposed_key = true", "allow_exposed_key"),
            (
                "[identity]\nallow_only = [\"n01\"]",
                "\"n01\": write a node",
            ),
            (
                "[identity]\nrevoke = [\"0x5f\"]",
                "\"0x5f\": a serial number",
            ),
            (
                "[identity]\nrevoke = ['00112233445566778899aabbccddeeff00112233445566778899aabb']",
                "a fingerprint revokes nothing",
            ),
            (
                "[identity]\nrevoke = ['247508541234567890123456789012345678901']",
                "looks decimal",
            ),
            (
                "[identity]\nclients_may = [\"vote\"]",
                "there are join, send, read",
            ),
            (
                "[discovery]\nseeds = [\"nowhere\"]",
                "db-0.example.org:7000",
            ),
            ("[discovery]\nrefresh = 5", "discovery"),
            ("[discovery.multicast]\ngroup = \"x\"", "group"),
            ("node = 7", "the certificate says n1"),
            ("cluster = \"other\"", "the certificate says test"),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.contains(part), "{part} not in {error}");
        }
    }
}
