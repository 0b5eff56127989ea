//! All metrics of a node: the counters of its subsystems, and the gauges that it reads from them.

use crate::metric::metrics;
use crate::{control, gossip, health, membership, placement, raft};

metrics! {
    /// All metrics of a node at one moment.
    #[derive(Copy, Hash)]
    pub struct Metrics {
        /// Messages of other nodes that broke a rule.
        /// Those that arrive before their sender's join is known also count.
        peer_faults: Counter in Topology,
        /// Other live members, suspects among them.
        members_live: Gauge in Topology,
        /// Live members that this node cannot reach.
        members_unreachable: Gauge in Topology,
        /// Nodes that vote, as of the end of the log.
        voters: Gauge in Raft,
        /// Voters missing from the member list, such as dead ones after a restart of all nodes.
        voters_unknown: Gauge in Raft,
        /// The term of this node.
        term: Gauge in Raft,
        /// 1 while this node leads.
        is_leader: Gauge in Raft,
        /// 1 while this node leads or follows a leader, with a majority as far as it knows.
        has_quorum: Gauge in Raft,
        /// The last committed entry known.
        commit_index: Gauge in Raft,
        /// The last entry applied.
        applied_index: Gauge in Raft,
        /// 1 while a write to the log has taken over 500 ms and has not ended.
        is_disk_stalled: Gauge in Raft,
        /// Bytes of the state that nodes have published about themselves.
        state_bytes: Gauge in State,
        /// The feature level in force.
        feature_level: Gauge in Control,
    }
    parts {
        /// The counters of membership.
        membership: membership::Stats,
        /// The counters of gossip.
        gossip: gossip::Stats,
        /// The counters of health.
        health: health::Stats,
        /// The counters of consensus.
        raft: raft::Stats,
        /// The counters of proposals.
        control: control::Stats,
        /// The counters of roles, votes and restarts.
        placement: placement::Stats,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_help_texts_are_fit_for_export() {
        for metric in Metrics::default().all() {
            let (name, help) = (metric.name, metric.help);
            let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte == b'_';
            assert!(name.bytes().all(is_allowed), "{name}");
            assert!(help.ends_with('.') && help.len() > 10, "{name}");
        }
    }

    #[test]
    fn exported_name_has_the_area_once() {
        let metrics = Metrics::default();
        let exported = |name: &str| {
            let all = metrics.all();
            let found = all.iter().find(|metric| metric.name == name);
            found.expect("it is declared").exported_name()
        };
        assert_eq!(exported("ping_count"), "quorate_topology_ping_count_total");
        assert_eq!(
            exported("topology_changes"),
            "quorate_topology_changes_total"
        );
        assert_eq!(exported("state_bytes"), "quorate_state_bytes");
    }

    #[test]
    fn counters_of_the_same_name_add_up() {
        const NAME: &str = "gossip_messages_sent";
        let mut metrics = Metrics::default();
        metrics.membership.gossip_messages_sent = 2;
        metrics.gossip.gossip_messages_sent = 3;
        assert_eq!(metrics.get(NAME), Some(5));
        assert_eq!(metrics.all().iter().filter(|it| it.name == NAME).count(), 1);
        assert_eq!(metrics.get("no_such_number"), None);
    }
}
