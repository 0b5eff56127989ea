//! Where a cluster may be found: names of members, and announcements on the LAN.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::node::Problem;
use serde::{Deserialize, Deserializer};

/// Where a node looks for other members of its cluster.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Discovery {
    /// Names of members, or of a service that stands for several of them.
    pub seeds: Vec<SeedName>,
    /// The time between lookups of a name that resolved, with ±50 % jitter; 1 s to 1 h. A shorter
    /// time finds moved members sooner but loads the name server more.
    #[serde(deserialize_with = "crate::duration::duration")]
    pub refresh: Duration,
    /// The settings for multicast discovery on the LAN; `None` turns it off.
    pub multicast: Option<Multicast>,
}

impl Default for Discovery {
    /// No seeds and no multicast. Seeds that you add are resolved every 30 s.
    fn default() -> Discovery {
        Discovery {
            seeds: Vec::new(),
            refresh: Duration::from_secs(30),
            multicast: None,
        }
    }
}

/// Multicast discovery on the LAN. Each node announces its cluster id, node id and port
/// unencrypted, and the cluster dials announced nodes that are not members. Announcements are not
/// trusted: TLS authenticates the node. `docs/discovery.md` says what this reveals.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Multicast {
    /// The IPv4 multicast group and port. Use the same on all nodes.
    pub group: SocketAddr,
    /// The address of the interface to use; by default the one that the node listens on. If that is
    /// a wildcard, or the node advertises another address, the system chooses.
    pub interface: Option<Ipv4Addr>,
    /// Time between two announcements, with ±50 % jitter; 100 ms to 1 h.
    #[serde(deserialize_with = "crate::duration::duration")]
    pub interval: Duration,
}

impl Default for Multicast {
    fn default() -> Multicast {
        Multicast {
            group: (Ipv4Addr::new(239, 255, 81, 84), 7946).into(),
            interface: None,
            interval: Duration::from_secs(5),
        }
    }
}

impl Discovery {
    /// Returns the settings that are out of range.
    pub(crate) fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut within = |key, span: Duration, least: Duration| {
            let most = Duration::from_hours(1);
            if !(least..=most).contains(&span) {
                let what = format!("{span:?} is outside {least:?} to {most:?}");
                problems.push(Problem { key, what });
            }
        };
        within("discovery.refresh", self.refresh, Duration::from_secs(1));
        if let Some(multicast) = &self.multicast {
            let least = Duration::from_millis(100);
            within("discovery.multicast.interval", multicast.interval, least);
            let is_group = multicast.group.is_ipv4() && multicast.group.ip().is_multicast();
            if !is_group || multicast.group.port() == 0 {
                problems.push(Problem {
                    key: "discovery.multicast.group",
                    what: format!(
                        "{} is not an IPv4 multicast address and port, such as 239.255.81.84:7946",
                        multicast.group
                    ),
                });
            }
        }
        problems
    }
}

/// A host and a port, such as `db-0.example.org:7000`, `[2001:db8::7]:7000` or `10.0.0.7:7000`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SeedName {
    host: String,
    port: u16,
}

impl SeedName {
    /// The host: a name, or an address without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The TCP port, which is never 0.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for SeedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// The text is not a valid `host:port` seed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a seed: write a host and a port, like \"db-0.example.org:7000\"")]
pub struct SeedNameError {
    text: String,
}

impl FromStr for SeedName {
    type Err = SeedNameError;

    fn from_str(text: &str) -> Result<SeedName, SeedNameError> {
        let malformed = || SeedNameError {
            text: text.to_owned(),
        };
        let (host, port) = text.rsplit_once(':').ok_or_else(malformed)?;
        let port: u16 = port.parse().map_err(|_| malformed())?;
        let bare = host.strip_circumfix('[', ']');
        let is_address = bare.is_some_and(|bare| bare.parse::<IpAddr>().is_ok());
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_name = !host.is_empty() && host.len() <= 253 && host.bytes().all(is_letter);
        if port == 0 || !(is_address || is_name) {
            return Err(malformed());
        }
        let host = bare.unwrap_or(host).to_owned();
        Ok(SeedName { host, port })
    }
}

impl<'de> Deserialize<'de> for SeedName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SeedName, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// A function that resolves a host and a port to addresses. It may block.
pub(crate) type Resolver = Arc<dyn Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// The operating system's resolver.
pub(crate) fn system_resolver() -> Resolver {
    Arc::new(|host, port| {
        let found = std::net::ToSocketAddrs::to_socket_addrs(&(host, port))?;
        Ok(found.collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_is_a_host_and_a_port() {
        for text in [
            "db-0.example.org:7000",
            "10.0.0.7:1",
            "[2001:db8::7]:65535",
            "my_pod:7000",
        ] {
            let name: SeedName = text.parse().expect(text);
            assert_eq!(name.to_string(), text);
        }
        let bracketed: SeedName = "[::1]:7".parse().expect("an address");
        assert_eq!((bracketed.host(), bracketed.port()), ("::1", 7));
        let long = format!("{}:1", "a".repeat(254));
        for text in [
            "",
            ":7000",
            "host",
            "host:",
            "host:0",
            "host:65536",
            "host:7000 ",
            "a b:1",
            "::1:7",
            "[::1:7",
            "[x]:7",
            "http://a:1",
            &long,
        ] {
            let error = text.parse::<SeedName>().expect_err(text);
            assert!(
                error.to_string().contains("db-0.example.org:7000"),
                "{error}"
            );
        }
    }

    #[test]
    fn out_of_range_settings_are_reported_by_key() {
        let mut discovery = Discovery {
            multicast: Some(Multicast::default()),
            ..Discovery::default()
        };
        assert_eq!(discovery.problems(), []);
        discovery.refresh = Duration::from_millis(999);
        discovery.multicast = Some(Multicast {
            group: "10.0.0.1:7946".parse().expect("an address"),
            interval: Duration::from_secs(3601),
            ..Multicast::default()
        });
        let keys: Vec<_> = discovery
            .problems()
            .iter()
            .map(|problem| problem.key)
            .collect();
        let expected = [
            "discovery.refresh",
            "discovery.multicast.interval",
            "discovery.multicast.group",
        ];
        assert_eq!(keys, expected);
    }

    #[test]
    fn the_system_resolves_localhost_to_loopback() {
        let found = system_resolver()("localhost", 7000).expect("every host has it");
        assert!(
            !found.is_empty()
                && found
                    .iter()
                    .all(|it| it.ip().is_loopback() && it.port() == 7000)
        );
    }
}
