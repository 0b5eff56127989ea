//! Metrics, each declared once, beside the code that counts it.
//!
//! ```text
//! metrics! {
//!     /// Counters since the node started.
//!     pub struct Stats {
//!         /// Probes sent to other members.
//!         ping_count: Counter in Topology,
//!     }
//! }
//! ```
//!
//! declares the field `ping_count`. After 17 probes `get_all_metrics()` has 17 under that name, and
//! Prometheus reads `quorate_topology_ping_count_total 17`. The comment is its help text, also in
//! `docs/metrics.md`. Counters only grow, within one boot of the node.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The Prometheus type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Only grows.
    Counter,
    /// Goes up and down.
    Gauge,
}

/// The part of a node that a metric is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Area {
    /// Members, failure detection, gossip, partitions.
    Topology,
    /// Messages, connections, streams.
    Communication,
    /// Routing of requests.
    Balance,
    /// Roles, sessions, transactions, restarts.
    Failover,
    /// Links between nodes, and health checks of the cluster.
    Health,
    /// Consensus.
    Raft,
    /// The commands of the control log.
    Control,
    /// The state that nodes publish about themselves.
    State,
}

impl Area {
    /// Its part of an exported name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Area::Topology => "topology",
            Area::Communication => "communication",
            Area::Balance => "balance",
            Area::Failover => "failover",
            Area::Health => "health",
            Area::Raft => "raft",
            Area::Control => "control",
            Area::State => "state",
        }
    }
}

/// One metric with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Metric {
    /// The subsystem that it belongs to.
    pub area: Area,
    /// Its name, stable over versions.
    pub name: &'static str,
    /// Its help text.
    pub help: &'static str,
    /// Whether it is a counter or a gauge.
    pub kind: Kind,
    /// Its value.
    pub value: u64,
}

impl Metric {
    /// A metric with its value. `metrics!` calls this for each of its entries.
    #[must_use]
    pub fn new(kind: Kind, area: Area, name: &'static str, help: &'static str, value: u64) -> Self {
        Metric {
            area,
            name,
            help: help.trim_start(),
            kind,
            value,
        }
    }

    /// The name for Prometheus: `quorate_<area>_<name>`, with `_total` for a counter. A name that
    /// begins with its area does not repeat it.
    #[must_use]
    pub fn exported_name(&self) -> String {
        let (area, name) = (self.area.name(), self.name);
        let suffix = match self.kind {
            Kind::Counter => "_total",
            Kind::Gauge => "",
        };
        match name.strip_prefix(area) {
            Some(rest) if rest.starts_with('_') => format!("quorate_{name}{suffix}"),
            Some(_) | None => format!("quorate_{area}_{name}{suffix}"),
        }
    }
}

/// Metrics, by area.
pub type List = Vec<Metric>;

/// Joins lists of metrics. Counters of the same name add up.
#[doc(hidden)]
pub fn join(lists: impl IntoIterator<Item = List>) -> List {
    let mut all = List::new();
    for metric in lists.into_iter().flatten() {
        match all.iter_mut().find(|known| known.name == metric.name) {
            Some(known) => known.value += metric.value,
            None => all.push(metric),
        }
    }
    all.sort_by_key(|metric| (metric.area, metric.kind));
    all
}

/// Declares a struct of metrics. `parts` are nested structs of metrics, and `fields` are plain
/// fields.
#[doc(hidden)]
#[macro_export]
macro_rules! declare_metrics {
    (
        $(#[$attribute:meta])*
        pub struct $Stats:ident {
            $($(#[doc = $help:literal])+ $name:ident: $kind:ident in $area:ident,)+
        }
        $(parts { $($(#[$part_doc:meta])+ $part:ident: $Part:ty,)+ })?
        $(fields { $($(#[$field_doc:meta])+ $field:ident: $Field:ty,)+ })?
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $Stats {
            $($(#[doc = $help])+ pub $name: u64,)+
            $($($(#[$part_doc])+ pub $part: $Part,)+)?
            $($($(#[$field_doc])+ pub $field: $Field,)+)?
        }

        impl $Stats {
            /// Every metric with its name, by area.
            #[must_use]
            pub fn all(&self) -> $crate::metric::List {
                use $crate::metric::{Area, Kind, Metric};
                let own = [$(Metric::new(
                    Kind::$kind,
                    Area::$area,
                    stringify!($name),
                    concat!($($help),+),
                    self.$name,
                )),+];
                $crate::metric::join([own.into() $($(, self.$part.all())+)?])
            }

            /// The value of the metric of this name.
            #[must_use]
            pub fn get(&self, name: &str) -> Option<u64> {
                let found = self.all().into_iter().find(|metric| metric.name == name);
                found.map(|metric| metric.value)
            }
        }
    };
}

#[doc(hidden)]
pub use declare_metrics as metrics;
