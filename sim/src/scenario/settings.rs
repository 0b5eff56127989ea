//! `config raft.heartbeat_interval 50ms`: any key of the nodes' configuration.
//!
//! The keys come from serializing a preset of the core's `Config`, so a new key needs no change
//! here.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_core::id::{ClusterId, NodeId, RoleName, Zone};
use quorate_core::node::{Bootstrap, Config, ConfigError, ValidConfig};
use quorate_core::placement::{Placement, RoleSpec};
use serde_json::{Value, json};

use super::clause::{Clause, Parsed, excerpt};
use super::draft::Draft;
use super::problem::{Place, nearest};
use super::values;
use crate::plan::{Plan, Preset, Setting};
use crate::simulation::{EXCLUSIVE, PRIMARY};
use crate::span::Span;

/// Keys that `config` may not set, each with a hint for the error message.
const RESERVED_KEYS: [(&str, &str); 6] = [
    ("cluster", "every scenario has the cluster `sim`"),
    ("node", "use `nodes`"),
    ("address", "the simulator assigns addresses"),
    ("zone", "use `zones`"),
    ("voters", "use `voters`"),
    (
        "roles",
        "every scenario has the roles `primary`, `archive` and `device`",
    ),
];

impl Draft {
    /// Reads `KEY VALUE [on NODE]`.
    pub(super) fn setting(&mut self, place: Place, clause: &mut Clause<'_>) -> Parsed<()> {
        let example = preset(Preset::Lan, 1);
        let at = clause.place();
        let input = values::name(clause, "a key, such as raft.heartbeat_interval", 80)?;
        let _ = clause.eat("=");
        let (key, preset_value) = find(&input, keys(&example)).map_err(|what| at.problem(what))?;
        let has_unit = clause.word().and_then(Span::parse).is_some();
        let value = match preset_value {
            Value::Object(_) if input.ends_with("_ms") && !has_unit => {
                let ms = values::number(clause, "milliseconds", 0, 1 << 40)?;
                Span::from_ms(ms).to_string()
            }
            Value::Object(_) => values::span(clause)?.to_string(),
            Value::Number(_) => values::number(clause, "a number", 0, u64::MAX)?.to_string(),
            Value::Bool(_) => clause.one_of("a boolean", "true false")?.to_string(),
            Value::String(_) | Value::Null | Value::Array(_) => values::name(clause, "a name", 80)?,
        };
        let node = clause.after("on", |it| self.numbered(it))?;
        let setting = Setting { key, value, node };
        if let Err(error) = apply([&setting], &example) {
            return Err(at.problem(format!("`{}`: {error}", setting.key)));
        }
        let same = |it: &Setting| (&it.key, it.node) == (&setting.key, setting.node);
        if self.plan.settings.iter().any(same) {
            return Err(at.problem(format!("`{}` is set twice", setting.key)));
        }
        self.plan.settings.push(setting);
        self.settings.push(place);
        Ok(())
    }
}

/// A key of the configuration, and its value in a preset. The value shows the key's type; an object
/// is a duration.
type Key = (String, Value);

fn keys(config: &Config) -> Vec<Key> {
    let mut keys = Vec::new();
    if let Ok(Value::Object(all)) = serde_json::to_value(config) {
        for (name, value) in all.into_iter().filter(|(name, _)| reserved(name).is_none()) {
            collect(name, value, &mut keys);
        }
    }
    keys
}

fn collect(name: String, value: Value, keys: &mut Vec<Key>) {
    match value {
        Value::Object(fields) if !fields.contains_key("nanos") => {
            for (field, value) in fields {
                collect(format!("{name}.{field}"), value, keys);
            }
        }
        Value::Object(_) | Value::Number(_) | Value::Bool(_) | Value::String(_) => {
            keys.push((name, value))
        }
        Value::Null | Value::Array(_) => {}
    }
}

/// The hint for a key that `config` may not set.
fn reserved(name: &str) -> Option<&'static str> {
    let found = RESERVED_KEYS.iter().find(|(key, _)| *key == name);
    found.map(|(_, hint)| *hint)
}

/// Old prefixes of renamed keys, and their new names.
const OLD_KEYS: [(&str, &str); 3] = [
    ("electorate.", "voter_management."),
    ("raft.learner_beats", "raft.learner_heartbeat_divisor"),
    ("raft.election_handicap", "raft.election_priority_delay"),
];

/// Finds a key by its full name or by a unique prefix. The name of a duration may have the suffix
/// `_ms`.
fn find(input: &str, keys: Vec<Key>) -> Result<Key, String> {
    let renamed = OLD_KEYS.iter().find_map(|(old, new)| {
        let rest = input.strip_prefix(old)?;
        Some(format!("{new}{rest}"))
    });
    let input = renamed.as_deref().unwrap_or(input);
    if let Some(instead) = reserved(input) {
        return Err(format!("a scenario cannot set `{input}`: {instead}"));
    }
    if let Some(key) = keys.iter().find(|(name, _)| name == input) {
        return Ok(key.clone());
    }
    let stem = input.trim_suffix("_ms");
    let is_time = stem.len() < input.len();
    let mut alike = keys.iter().filter(|(name, value)| {
        name.starts_with(stem) && stem.contains('.') && (!is_time || value.is_object())
    });
    if let (Some(key), None) = (alike.next(), alike.next()) {
        return Ok(key.clone());
    }
    let names: Vec<&str> = keys.iter().map(|(name, _)| name.as_str()).collect();
    let hint = match nearest(input, names.iter().copied()) {
        Some(near) => format!("did you mean `{near}`?"),
        None => format!("there are {}", names.join(", ")),
    };
    Err(format!("no key `{}`; {hint}", excerpt(input)))
}

fn preset(preset: Preset, node: u64) -> Config {
    let cluster = ClusterId::new("sim").expect("a constant name is valid");
    let (node, address) = (NodeId(node), address(node, 0));
    let mut config = match preset {
        Preset::Lan => Config::lan(cluster, node, address),
        Preset::Wan => Config::wan(cluster, node, address),
        Preset::Local => Config::local(cluster, node, address),
    };
    // Scenarios may start with nodes that are down or cut off. Bootstrap tests override this.
    config.bootstrap = Bootstrap::Static;
    // Runs are short: a dead voter must be replaced within one.
    config.voter_management.replace_after = Duration::from_secs(4);
    // A scenario chooses its voters regardless of their zones.
    config.voter_management.rebalance_zones = false;
    config
}

/// The first byte of the addresses of nodes that have never moved.
pub const NET: u8 = 10;

/// The address of a node after `moves` address changes. Its number is the lower three bytes.
#[must_use]
pub fn address(node: u64, moves: u8) -> SocketAddr {
    let [.., a, b, c] = node.to_be_bytes();
    SocketAddr::from(([NET.saturating_add(moves), a, b, c], 7000))
}

/// The configuration of a plan's node after `moves` address changes.
///
/// # Errors
/// The core's own validation refuses it.
pub fn config(plan: &Plan, node: u64, moves: u8) -> Result<ValidConfig, ConfigError> {
    let mut config = with_settings(plan, node);
    config.address = address(node, moves);
    config.voters = (1..=plan.voters).map(NodeId).collect();
    let zone = plan.zones.get((node as usize).wrapping_sub(1));
    config.zone = zone.and_then(|zone| Zone::new(zone).ok());
    let role = |name, placement| {
        let name = RoleName::new(name).expect("a constant name is valid");
        RoleSpec::new(name, placement)
    };
    let mut device = role(EXCLUSIVE, Placement::Voter);
    device.exclusive = true;
    let archive = role("archive", Placement::Voter);
    config.roles = vec![role(PRIMARY, Placement::Leader), archive, device];
    config.validate()
}

fn with_settings(plan: &Plan, node: u64) -> Config {
    let config = preset(plan.preset, node);
    let applies = |it: &&Setting| it.node.is_none_or(|its| its == node);
    let mut settings: Vec<&Setting> = plan.settings.iter().filter(applies).collect();
    if settings.is_empty() {
        return config;
    }
    // A setting for one node overrides a setting for all nodes.
    settings.sort_by_key(|it| it.node.is_some());
    let mut config = apply(settings.iter().copied(), &config).unwrap_or(config);
    // Derive an unset bound of the election timeout from the heartbeat and the other bound.
    let is_set = |key| settings.iter().any(|it| it.key == key);
    let raft = &mut config.raft;
    let (min, max) = (raft.election_timeout_min, raft.election_timeout_max);
    let is_narrow = max < min.saturating_mul(5) / 4;
    if !is_set("raft.election_timeout_min") {
        let least = raft.heartbeat_interval.saturating_mul(3);
        raft.election_timeout_min = least.max(if is_narrow { max / 2 } else { min });
    }
    if !is_set("raft.election_timeout_max") && (is_narrow || raft.election_timeout_min > min) {
        raft.election_timeout_max = raft.election_timeout_min.saturating_mul(2);
    }
    config
}

fn apply<'a>(
    settings: impl IntoIterator<Item = &'a Setting>,
    config: &Config,
) -> Result<Config, serde_json::Error> {
    let mut data = serde_json::to_value(config)?;
    for setting in settings {
        let pointer = format!("/{}", setting.key.replace('.', "/"));
        if let Some(slot) = data.pointer_mut(&pointer) {
            *slot = value(&setting.value, slot);
        }
    }
    serde_json::from_value(data)
}

/// Converts a setting's text to JSON of the same type as the value it replaces.
fn value(text: &str, before: &Value) -> Value {
    if let Some(Ok(size)) = text.strip_prefix("static-quorum-").map(str::parse::<u64>) {
        return json!({ "static-quorum": size });
    }
    match (before, Span::parse(text)) {
        (Value::Object(_), Some(span)) => {
            let span = Duration::from_nanos(span.ns());
            json!({ "secs": span.as_secs(), "nanos": span.subsec_nanos() })
        }
        (Value::Bool(_), _) => json!(text == "true"),
        (Value::Number(_), _) => json!(text.parse::<u64>().unwrap_or(0)),
        (Value::Null | Value::String(_) | Value::Array(_) | Value::Object(_), _) => json!(text),
    }
}
