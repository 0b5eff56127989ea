//! The configuration: its presets, its checks and its reference page, which `QUORATE_BLESS=1`
//! regenerates.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_core::id::{ClusterId, NodeId, RoleName};
use quorate_core::node::{Config, Key};
use quorate_core::placement::{Placement, RoleSpec};

fn preset(make: fn(ClusterId, NodeId, SocketAddr) -> Config) -> Config {
    let address = SocketAddr::from(([127, 0, 0, 1], 7000));
    let mut config = make(ClusterId::new("test").expect("a name"), NodeId(1), address);
    config.voters = (1..=3).map(NodeId).collect();
    config
}

#[test]
fn presets_are_valid() {
    for make in [Config::lan, Config::wan, Config::local] {
        assert_eq!(preset(make).validate().map(|_| ()), Ok(()));
    }
}

#[test]
fn keys_that_contradict_each_other_are_reported() {
    let mut config = preset(Config::lan);
    config.membership.probe_timeout = config.membership.probe_interval;
    config.membership.rejoin_interval_max = config.membership.rejoin_interval / 2;
    config.raft.heartbeat_interval = config.raft.election_timeout_min;
    config.raft.election_timeout_max = config.raft.election_timeout_min;
    config.transport.message_bytes_max = 128 << 10;
    config.raft.bytes_per_append_max = 128 << 10;
    config.transport.keepalive_interval = config.transport.idle_timeout;
    config.control.forward_interval = config.control.proposal_timeout;
    config.voter_management.target = 4;
    let problems = config.validate().unwrap_err().problems;
    let keys: Vec<&str> = problems.iter().map(|problem| problem.key).collect();
    let expected = [
        "voter_management.target",
        "membership.probe_timeout",
        "raft.election_timeout_min",
        "raft.election_timeout_max",
        "transport.message_bytes_max",
        "membership.rejoin_interval_max",
        "transport.keepalive_interval_max",
        "transport.idle_timeout",
        "control.proposal_timeout",
    ];
    assert_eq!(keys, expected);
}

/// With every number out of bounds, one report names all the keys.
#[test]
fn all_problems_are_reported_together() {
    // A switch cannot be outside its bounds.
    let numbers = || {
        Config::keys()
            .into_iter()
            .filter(|key| key.bounds[0] != "false")
    };
    let mut config = serde_json::to_value(preset(Config::lan)).unwrap();
    for key in numbers() {
        let value = key
            .name
            .split('.')
            .fold(&mut config, |it, part| &mut it[part]);
        *value = match key.bounds[1].parse::<u64>() {
            Ok(max) => (max + 1).into(),
            Err(_) => serde_json::to_value(Duration::MAX).unwrap(),
        };
    }
    let mut config: Config = serde_json::from_value(config).unwrap();
    config.node = NodeId(0);
    config.levels.min = config.levels.max;
    config.address = SocketAddr::from(([0, 0, 0, 0], 0));
    config.voters = vec![NodeId(0); 2];
    let role = RoleSpec::new(RoleName::new("r").unwrap(), Placement::Leader);
    config.roles = vec![role.clone(), role];
    let error = config.validate().unwrap_err();
    let keys: BTreeSet<&str> = error.problems.iter().map(|problem| problem.key).collect();
    let mut expected: BTreeSet<&str> = numbers().map(|key| key.name).collect();
    expected.extend(["node", "address", "voters", "roles", "levels"]);
    assert_eq!(keys, expected);
    assert!(
        error.to_string().contains("raft.election_timeout_min: "),
        "{error}"
    );
}

/// The part of `docs/configuration.md` that is generated from the declarations of the keys.
fn configuration() -> String {
    let mut page = String::new();
    let mut section = "";
    for key in Config::keys() {
        let Key {
            name,
            about,
            presets: [lan, wan, local],
            bounds: [min, max],
        } = key;
        let (table, short) = name.rsplit_once('.').expect("a key is in a table");
        if table != section {
            section = table;
            let _ = write!(
                page,
                "\n## `[{table}]`\n\n\
                 | key | `lan` | `wan` | `local` | bounds | what it is for |\n\
                 |---|---|---|---|---|---|\n"
            );
        }
        let other = |value: String| if value == lan { String::new() } else { value };
        let (wan, local, about) = (other(wan), other(local), about.replace('|', "\\|"));
        let _ = writeln!(
            page,
            "| `{short}` | {lan} | {wan} | {local} | {min} to {max} | {about} |"
        );
    }
    page
}

#[test]
fn configuration_page_lists_every_key() {
    const MARK: &str =
        "<!-- From here on the page is written by `core/tests/configuration.rs`. -->\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/configuration.md");
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let (written, _) = page.split_once(MARK).expect("the page has the mark");
    let current = format!("{written}{MARK}{}", configuration());
    if std::env::var_os("QUORATE_BLESS").is_some() {
        std::fs::write(&path, current).expect("the page can be written");
    } else {
        assert_eq!(page, current, "old: run this test with QUORATE_BLESS=1");
    }
}

/// A recording encodes `Config` by position.
#[test]
fn recording_format_rises_when_the_keys_change() {
    let names = Config::keys().into_iter().flat_map(|key| key.name.bytes());
    let hash = names.fold(0_u32, |hash, byte| hash.wrapping_mul(31) ^ u32::from(byte));
    let advice =
        "raise `recording::FORMAT`, also in docs/recording.md, and update both numbers here";
    assert_eq!(
        (quorate_core::recording::FORMAT, hash),
        (19, 965_486_829),
        "{advice}"
    );
}
