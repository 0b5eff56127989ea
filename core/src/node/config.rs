//! The configuration of a node: presets, validation, all problems at once.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;
use core::fmt;
use core::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::id::{ClusterId, NodeId, Zone};
use crate::level::LevelRange;
use crate::placement::split::Strategy;
use crate::placement::{self, RoleSpec};
use crate::quorum::Policy;
use crate::settings::Problems;
pub use crate::settings::{Key, Problem};
use crate::{control, gossip, health, membership, raft, transport};

pub use crate::voters::VOTERS_MAX;
const ROLES_MAX: usize = 256;
/// The room that a frame needs beyond the payloads of an append's entries.
pub(super) const FRAME_MARGIN: usize = 8 * 1024;

/// The configuration of a node. Start from a preset.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The cluster; equal on all its nodes, and part of every certificate.
    pub cluster: ClusterId,
    /// This node; part of its certificate.
    pub node: NodeId,
    /// Where the other nodes reach this one.
    pub address: SocketAddr,
    /// Its failure domain.
    pub zone: Option<Zone>,
    /// Its data centre, then those that its requests may spill to, in this order. Others come last.
    pub datacenters: Vec<Zone>,
    /// Whether this node is a witness: it keeps the control log and votes, but holds no data of the
    /// application. It gets no role and no request, and leads only while no other voter can. Use it
    /// for a third vote in a third zone; a majority then holds fewer copies of the data.
    pub witness: bool,
    /// The feature levels that this node supports; by default, all that its build knows. A smaller
    /// range makes it act as an older build would, in tests and simulations.
    pub levels: LevelRange,
    /// The nodes that bootstrap the cluster and vote in it at first, equal on all nodes. From then
    /// on the control log names the voters. Other nodes join, and replicate the log without a vote.
    pub voters: Vec<NodeId>,
    /// How `voters` become a cluster.
    pub bootstrap: Bootstrap,
    /// A voter that comes back with an empty disk is rebuilt from the other nodes, as long as a
    /// majority of the voters runs without it. With `false` it waits, and reports what it waits
    /// for.
    pub rebuild: bool,
    /// The roles the cluster places.
    pub roles: Vec<RoleSpec>,
    /// Which side of a partition is advised to continue, for hosts that would serve without a
    /// quorum.
    #[serde(default)]
    pub split_brain: Strategy,
    /// Which nodes vote, as members come and go.
    pub voter_management: placement::Config,
    /// Failure detection and dissemination.
    pub membership: membership::Config,
    /// State that nodes write about themselves.
    pub gossip: gossip::Config,
    /// Which nodes reach each other.
    pub health: health::Config,
    /// When the cluster counts as able to serve, beside a majority of its voters.
    pub quorum: Policy,
    /// Consensus.
    pub raft: raft::Config,
    /// Connections.
    pub transport: transport::Config,
    /// Proposals.
    pub control: control::Config,
}

/// How the initial voters become a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Bootstrap {
    /// Once all of them run and have confirmed that none has seen a cluster. So a node with an
    /// empty disk can tell a first start from a lost disk.
    Agreed,
    /// At once: a majority is enough. Every node treats an empty disk as a first start, so a voter
    /// must never restart with an empty disk. For simulations and tests.
    Static,
}

/// A configuration that passed [`Config::validate`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ValidConfig(Config);

impl core::ops::Deref for ValidConfig {
    type Target = Config;

    fn deref(&self) -> &Config {
        &self.0
    }
}

/// Everything that is wrong with a configuration.
#[derive(Clone, PartialEq, Eq)]
pub struct ConfigError {
    /// The problems, at least one.
    pub problems: Vec<Problem>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("config:")?;
        for problem in &self.problems {
            write!(f, "\n  {}: {}", problem.key, problem.what)?;
        }
        Ok(())
    }
}

/// The message, for a `main` that returns it.
impl fmt::Debug for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl core::error::Error for ConfigError {}

/// The one list of the tables of settings. Presets, checks and the reference page follow from it.
macro_rules! tables {
    ($($table:ident: $Table:ty,)+) => {
        impl Config {
            fn preset(preset: Preset, cluster: ClusterId, node: NodeId, at: SocketAddr) -> Config {
                Config {
                    cluster,
                    node,
                    address: at,
                    zone: None,
                    datacenters: Vec::new(),
                    witness: false,
                    levels: LevelRange::OURS,
                    voters: Vec::new(),
                    bootstrap: Bootstrap::Agreed,
                    rebuild: true,
                    roles: Vec::new(),
                    split_brain: Strategy::LogBacked,
                    $($table: match preset {
                        Preset::Lan => <$Table>::LAN,
                        Preset::Wan => <$Table>::WAN,
                        Preset::Local => <$Table>::LOCAL,
                    },)+
                }
            }

            /// Every key with its bounds and its value in each preset, for the reference page.
            #[must_use]
            pub fn keys() -> Vec<Key> {
                [$(<$Table>::keys()),+].concat()
            }

            fn check_bounds(&self, problems: &mut Problems) {
                $(self.$table.check(problems);)+
            }
        }
    };
}

tables! {
    voter_management: placement::Config,
    membership: membership::Config,
    gossip: gossip::Config,
    health: health::Config,
    quorum: Policy,
    raft: raft::Config,
    transport: transport::Config,
    control: control::Config,
}

#[derive(Clone, Copy)]
enum Preset {
    Lan,
    Wan,
    Local,
}

impl Config {
    /// The preset for one data centre.
    #[must_use]
    pub fn lan(cluster: ClusterId, node: NodeId, address: SocketAddr) -> Config {
        Config::preset(Preset::Lan, cluster, node, address)
    }

    /// The preset for links with tens of milliseconds: slower probes and elections.
    #[must_use]
    pub fn wan(cluster: ClusterId, node: NodeId, address: SocketAddr) -> Config {
        Config::preset(Preset::Wan, cluster, node, address)
    }

    /// The preset for several nodes on one machine, where probes are cheap: faster detection.
    #[must_use]
    pub fn local(cluster: ClusterId, node: NodeId, address: SocketAddr) -> Config {
        Config::preset(Preset::Local, cluster, node, address)
    }

    /// Checks every value and how they relate.
    ///
    /// # Errors
    /// [`ConfigError`] lists all problems.
    pub fn validate(self) -> Result<ValidConfig, ConfigError> {
        let mut problems = Problems::default();
        self.check_bounds(&mut problems);
        self.check_identity(&mut problems);
        self.check_relations(&mut problems);
        let Problems(problems) = problems;
        match problems.is_empty() {
            true => Ok(ValidConfig(self)),
            false => Err(ConfigError { problems }),
        }
    }

    fn check_identity(&self, problems: &mut Problems) {
        let zero = || "0 is not a node id; number nodes from 1".into();
        problems.unless(self.node.0 > 0, "node", zero);
        problems.unless(self.address.port() != 0, "address", || {
            "port 0 cannot be reached by others; name the port".into()
        });
        let ip = self.address.ip();
        problems.unless(!ip.is_unspecified(), "address", || {
            format!("{ip} cannot be reached by other nodes; use this host's own address")
        });
        problems.unless(!self.voters.contains(&NodeId(0)), "voters", zero);
        let (voters, roles) = (self.voters.len(), self.roles.len());
        let distinct: BTreeSet<_> = self.voters.iter().collect();
        problems.unless(distinct.len() == voters, "voters", || {
            "a node is named twice; name each voter once".into()
        });
        problems.unless(voters <= VOTERS_MAX, "voters", || {
            format!("{voters} voters; at most {VOTERS_MAX} keep elections fast")
        });
        let (levels, ours) = (self.levels, LevelRange::OURS);
        // A node starts at the first level, and learns of later ones from the log.
        let is_known = levels.min == ours.min && ours.contains(levels.max);
        problems.unless(is_known, "levels", || {
            format!("{levels}, but this build knows {ours}; only `levels.max` may be lowered")
        });
        let target = self.voter_management.target;
        let is_good = target == 0 || target % 2 == 1 && target <= VOTERS_MAX;
        problems.unless(is_good, "voter_management.target", || {
            format!(
                "{target} voters; an odd number up to {VOTERS_MAX} (an even one tolerates no more \
                 failures than the odd one below it), or 0 to change them by hand only"
            )
        });
        let distinct: BTreeSet<_> = self.roles.iter().map(|role| &role.name).collect();
        problems.unless(distinct.len() == roles, "roles", || {
            "a role is named twice; name each role once".into()
        });
        problems.unless(roles <= ROLES_MAX, "roles", || {
            format!("{roles} roles; at most {ROLES_MAX} are placed")
        });
    }

    /// Checks the relations between keys, which their single bounds do not cover.
    fn check_relations(&self, problems: &mut Problems) {
        let (m, r, t, c) = (&self.membership, &self.raft, &self.transport, &self.control);
        let (timeout, interval) = (m.probe_timeout, m.probe_interval);
        problems.unless(timeout < interval, "membership.probe_timeout", || {
            format!(
                "{timeout:?} leaves no time for relays within a probe_interval of {interval:?}; \
                 make it shorter"
            )
        });
        let (min, max) = (r.election_timeout_min, r.election_timeout_max);
        let three = r.heartbeat_interval.saturating_mul(3);
        problems.unless(min >= three, "raft.election_timeout_min", || {
            format!(
                "{min:?} is below 3 heartbeats ({three:?}); raise it or lower heartbeat_interval"
            )
        });
        let spread = min.saturating_mul(5) / 4;
        problems.unless(max >= spread, "raft.election_timeout_max", || {
            format!("must exceed election_timeout_min by a quarter ({spread:?}), or votes split")
        });
        let (message, append) = (t.message_bytes_max, r.bytes_per_append_max);
        let fits = message >= append.saturating_add(FRAME_MARGIN);
        problems.unless(fits, "transport.message_bytes_max", || {
            format!(
                "{message} B cannot hold an append of raft.bytes_per_append_max ({append} B) and \
                 its header ({FRAME_MARGIN} B); raise it or lower that"
            )
        });
        let mut at_least = |key, value, least_key, least| {
            problems.unless(value >= least, key, || {
                format!("{value:?} is below {least_key} ({least:?}); raise it")
            });
        };
        at_least(
            "membership.rejoin_interval_max",
            m.rejoin_interval_max,
            "rejoin_interval",
            m.rejoin_interval,
        );
        at_least(
            "transport.keepalive_interval_max",
            t.keepalive_interval_max,
            "keepalive_interval",
            t.keepalive_interval,
        );
        at_least(
            "transport.idle_timeout",
            t.idle_timeout,
            "2 keepalive_intervals",
            t.keepalive_interval.saturating_mul(2),
        );
        let (timeout, forward) = (c.proposal_timeout, c.forward_interval);
        problems.unless(timeout > forward, "control.proposal_timeout", || {
            format!("{timeout:?} must exceed forward_interval ({forward:?}), to allow a retry")
        });
    }
}
