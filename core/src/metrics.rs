//! Every number that a node counts, declared once: its area, its name, what it means, and where it
//! is read. What is exported, and the reference page `docs/metrics.md`, follow from these tables.
//!
//! Counters only grow, within one boot of the node. What goes up and down is a gauge. Adapters add
//! the numbers of their connections in a table of the same kind, and render both.
//!
//! Example: `ping_count` of the area `topology` is 17 after 17 probes. `get_all_metrics()` has it
//! under that name, and Prometheus reads `quorate_topology_ping_count_total 17`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use self::Area::{Control, Failover, Health, Raft, State, Topology};
use crate::{control, gossip, health, membership, placement, raft};

/// What a number means over time.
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
    /// Links between nodes, and checks of the whole.
    Health,
    /// Consensus.
    Raft,
    /// The commands of the control log.
    Control,
    /// What nodes write about themselves.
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

/// One number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Metric {
    /// What it is about.
    pub area: Area,
    /// Its name, stable over versions.
    pub name: &'static str,
    /// What it counts, in a sentence.
    pub help: &'static str,
    /// What it means over time.
    pub kind: Kind,
    /// Its value.
    pub value: u64,
}

impl Metric {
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

/// A row of a table: a metric, and where its value is in `M`.
#[derive(Clone, Copy, Debug)]
pub struct Definition<M> {
    metric: Metric,
    read: fn(&M) -> u64,
}

impl<M> Definition<M> {
    /// The metric with the value it has in `metrics`.
    #[must_use]
    pub fn of(&self, metrics: &M) -> Metric {
        Metric {
            value: (self.read)(metrics),
            ..self.metric
        }
    }
}

/// A row for a counter.
#[must_use]
pub const fn counter<M>(
    area: Area,
    name: &'static str,
    read: fn(&M) -> u64,
    help: &'static str,
) -> Definition<M> {
    let metric = Metric {
        area,
        name,
        help,
        kind: Kind::Counter,
        value: 0,
    };
    Definition { metric, read }
}

/// A row for a gauge.
#[must_use]
pub const fn gauge<M>(
    area: Area,
    name: &'static str,
    read: fn(&M) -> u64,
    help: &'static str,
) -> Definition<M> {
    let mut row = counter(area, name, read, help);
    row.metric.kind = Kind::Gauge;
    row
}

/// All numbers of a node at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Metrics {
    /// The counters of membership.
    pub membership: membership::Stats,
    /// The counters of gossip.
    pub gossip: gossip::Stats,
    /// The counters of health.
    pub health: health::Stats,
    /// The counters of consensus.
    pub raft: raft::Stats,
    /// The counters of proposals.
    pub control: control::Stats,
    /// The counters of roles, votes and restarts.
    pub placement: placement::Stats,
    /// Messages of other nodes that broke a rule, or that only members may send.
    pub peer_faults: u64,
    /// Other live members, suspects among them.
    pub members_live: u64,
    /// Live members that this node cannot reach.
    pub members_unreachable: u64,
    /// Nodes that vote, as of the end of the log.
    pub voters: u64,
    /// The Raft term.
    pub term: u64,
    /// 1 while this node leads.
    pub is_leader: u64,
    /// 1 while this node leads or follows a leader, with a majority as far as it knows.
    pub has_quorum: u64,
    /// The last committed entry known.
    pub commit_index: u64,
    /// The last entry applied.
    pub applied_index: u64,
    /// The feature level in force, as far as the log is applied.
    pub feature_level: u64,
    /// Bytes of keys and values that nodes wrote about themselves.
    pub state_bytes: u64,
}

/// The metrics of the state machines.
#[rustfmt::skip] // A row: where a number is, and what it means.
const TABLE: &[Definition<Metrics>] = &[
    counter(Topology, "ping_count", |m| m.membership.pings,
        "Probes sent to other members."),
    counter(Topology, "ack_count", |m| m.membership.acks,
        "Probes answered in time, directly or through a relay."),
    counter(Topology, "indirect_ack_count", |m| m.membership.indirect_acks,
        "Probes answered through a relay only."),
    counter(Topology, "nack_count", |m| m.membership.nacks,
        "Answers of relays that the target of a probe did not answer them either."),
    counter(Topology, "suspect_count", |m| m.membership.suspicions,
        "Suspicions started, by any member."),
    counter(Topology, "refutation_count", |m| m.membership.refutations,
        "Times this node refuted a report that it is suspected or dead."),
    counter(Topology, "failed_ping_count", |m| m.membership.failed_pings,
        "Probes that failed directly and through every relay."),
    counter(Topology, "gossip_messages_sent",
        |m| m.membership.gossip_sent + m.gossip.sent,
        "Messages sent that spread what nodes know of each other."),
    counter(Topology, "gossip_messages_received",
        |m| m.membership.gossip_received + m.gossip.received,
        "Messages received that spread what nodes know of each other."),
    counter(Topology, "sync_count", |m| m.membership.syncs,
        "Comparisons of the member list with another node that this node began."),
    counter(Topology, "topology_changes", |m| m.membership.changes,
        "Changes of the member list."),
    counter(Topology, "hearsay_ignored", |m| m.membership.hearsay_ignored,
        "Reports of members ignored because too many have never been in contact with this node."),
    counter(Topology, "partition_detections", |m| m.health.partition_detections,
        "Times a whole cluster was found to be partitioned."),
    counter(Topology, "partition_heals", |m| m.health.partition_heals,
        "Times a partition was found to be over."),
    counter(Topology, "unreachable_lists_published", |m| m.health.lists_published,
        "Changes of this node's list of unreachable members."),
    counter(Topology, "unreachable_lists_malformed", |m| m.health.lists_malformed,
        "Lists of unreachable members that could not be read."),
    counter(Topology, "peer_faults", |m| m.peer_faults,
        "Messages of other nodes that broke a rule."),
    counter(State, "state_digests_sent", |m| m.gossip.digests_sent,
        "Digests of the shared state sent."),
    counter(State, "state_digests_equal", |m| m.gossip.digests_equal,
        "Digests received that were equal to the own one."),
    counter(State, "state_updates_applied", |m| m.gossip.updates_applied,
        "Updates that changed the copy of another node's state."),
    counter(State, "state_writes", |m| m.gossip.writes,
        "Changes of this node's own state."),
    counter(State, "state_peer_faults", |m| m.gossip.faults,
        "Gossip messages that broke a rule."),
    counter(Failover, "leader_elections", |m| m.raft.elections_won,
        "Elections that this node won."),
    counter(Failover, "failover_events", |m| m.placement.failovers,
        "Times that leadership went to another node, as this node saw it."),
    counter(Failover, "rolling_restarts", |m| m.placement.rolling_restarts,
        "Rolling restarts that ended well."),
    counter(Raft, "leader_step_downs", |m| m.raft.step_downs,
        "Times this node stopped leading."),
    counter(Raft, "leadership_transfers", |m| m.raft.transfers,
        "Transfers of leadership that this node began, whether or not they succeeded."),
    counter(Raft, "elections_started", |m| m.raft.elections,
        "Elections in which this node was a candidate."),
    counter(Raft, "elections_by_transfer", |m| m.raft.elections_by_transfer,
        "Elections started because a leader handed over."),
    counter(Raft, "pre_votes_started", |m| m.raft.pre_elections,
        "Times this node asked whether it could win an election."),
    counter(Raft, "voter_changes", |m| m.raft.changes,
        "Changes of the voters that this node began as leader."),
    counter(Raft, "entries_proposed", |m| m.raft.proposed,
        "Entries that this node appended as leader."),
    counter(Raft, "entries_committed", |m| m.raft.committed,
        "Entries known to be committed."),
    counter(Raft, "entries_conflicting", |m| m.raft.conflicts,
        "Appends of this leader that a follower refused because its log did not match."),
    counter(Raft, "entries_rejected", |m| m.raft.proposals_rejected,
        "Proposals that found no room in the log."),
    counter(Raft, "reads_by_lease", |m| m.raft.leased_reads,
        "Linearizable reads answered under the leader's lease."),
    counter(Raft, "reads_by_leader", |m| m.raft.reads_asked,
        "Linearizable reads that asked the leader."),
    counter(Raft, "snapshots_taken", |m| m.raft.snapshots_taken,
        "Snapshots taken."),
    counter(Raft, "snapshots_installed", |m| m.raft.snapshots_installed,
        "Snapshots installed from a leader."),
    counter(Control, "commands_proposed", |m| m.control.proposed,
        "Commands that this node proposed."),
    counter(Control, "commands_forwarded", |m| m.control.forwarded_count,
        "Times a command was forwarded to a leader."),
    counter(Control, "commands_unanswered", |m| m.control.unknown,
        "Commands whose outcome stayed unknown."),
    counter(Control, "commands_applied", |m| m.control.applied,
        "Commands applied."),
    counter(Control, "commands_refused", |m| m.control.refused,
        "Commands that the replicated state refused."),
    counter(Health, "route_optimizations", |m| m.health.routes,
        "Times another member began to forward what hosts send: that was faster, or the only way."),
    counter(Health, "links_disputed", |m| m.health.links_disputed,
        "Published links whose ends disagree about the round trip: one lies, or measures badly."),
    counter(Health, "links_degraded", |m| m.health.links_degraded,
        "Times a link was found to be degraded or bad."),
    gauge(Topology, "members_live", |m| m.members_live,
        "Other live members, suspects among them."),
    gauge(Topology, "members_unreachable", |m| m.members_unreachable,
        "Live members that this node cannot reach."),
    gauge(Raft, "voters", |m| m.voters,
        "Nodes that vote, as of the end of the log."),
    gauge(Raft, "term", |m| m.term,
        "The term of this node."),
    gauge(Raft, "is_leader", |m| m.is_leader,
        "1 while this node leads."),
    gauge(Raft, "has_quorum", |m| m.has_quorum,
        "1 while this node leads or follows a leader, with a majority as far as it knows."),
    gauge(Raft, "commit_index", |m| m.commit_index,
        "The last committed entry known."),
    gauge(Raft, "applied_index", |m| m.applied_index,
        "The last entry applied."),
    gauge(State, "state_bytes", |m| m.state_bytes,
        "Bytes of what nodes wrote about themselves."),
    gauge(Control, "feature_level", |m| m.feature_level,
        "The feature level in force."),
];

impl Metrics {
    /// Every number with its name.
    #[must_use]
    pub fn all(&self) -> Vec<Metric> {
        TABLE.iter().map(|row| row.of(self)).collect()
    }

    /// The number of that name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<u64> {
        let row = TABLE.iter().find(|row| row.metric.name == name)?;
        Some(row.of(self).value)
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_distinct_and_fit_for_export() {
        let all = Metrics::default().all();
        let names: BTreeSet<&str> = all.iter().map(|metric| metric.name).collect();
        assert_eq!(names.len(), all.len());
        let fits = |name: &&str| name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_');
        assert!(names.iter().all(fits));
        let helps = |metric: &Metric| metric.help.ends_with('.') && metric.help.len() > 10;
        assert!(all.iter().all(helps));
    }

    #[test]
    fn exported_name_has_the_area_once() {
        let metrics = Metrics::default();
        let exported = |name: &str| {
            let all = metrics.all();
            let found = all.iter().find(|metric| metric.name == name);
            found.expect("it is in the table").exported_name()
        };
        assert_eq!(exported("ping_count"), "quorate_topology_ping_count_total");
        assert_eq!(
            exported("topology_changes"),
            "quorate_topology_changes_total"
        );
        assert_eq!(exported("state_bytes"), "quorate_state_bytes");
    }

    /// The patterns have no `..`: a new field does not compile until it is listed here, and then
    /// fails until it has a row. Adapters export the histograms, which stand after the semicolon.
    #[test]
    fn every_counter_of_a_subsystem_has_a_row() {
        let mut missing: Vec<&str> = Vec::new();
        macro_rules! check {
            ($part:ident: $($counter:ident),+ $(; $histogram:ident)?) => {
                let $part::Stats { $($counter: _,)+ $($histogram: _)? } = $part::Stats::default();
                $(
                    let mut metrics = Metrics::default();
                    metrics.$part.$counter = 1;
                    if metrics.all().iter().all(|metric| metric.value == 0) {
                        missing.push(stringify!($part.$counter));
                    }
                )+
            };
        }
        check!(membership: pings, acks, indirect_acks, nacks, suspicions, refutations, failed_pings,
            gossip_sent, gossip_received, syncs, changes, hearsay_ignored);
        check!(gossip: sent, received, digests_sent, digests_equal, updates_applied, writes,
            faults);
        check!(health: partition_detections, partition_heals, lists_published, lists_malformed,
            links_disputed, links_degraded, routes; round_trips);
        check!(raft: pre_elections, elections, elections_won, proposed, proposals_rejected,
            committed, conflicts, step_downs, transfers, changes, leased_reads, reads_asked,
            snapshots_taken, snapshots_installed, elections_by_transfer);
        check!(control: proposed, forwarded_count, unknown, applied, refused);
        check!(placement: failovers, rolling_restarts; failover_gaps);
        assert!(missing.is_empty(), "no row for {missing:?}");
    }

    #[test]
    fn numbers_are_found_by_name() {
        let mut metrics = Metrics::default();
        metrics.membership.gossip_sent = 2;
        metrics.gossip.sent = 3;
        assert_eq!(metrics.get("gossip_messages_sent"), Some(5));
        assert_eq!(metrics.get("no_such_number"), None);
    }
}
