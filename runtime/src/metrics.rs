//! A node's metrics since its start: those of its protocols, and of its connections summed over all
//! peers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_core::histogram::Histogram;
use quorate_core::metrics::Area::{Balance, Communication, Failover, Health};
use quorate_core::metrics::{Definition, Metric, Metrics as NodeMetrics, counter, gauge};
use quorate_core::transport::Priority;

use crate::node_context::NodeContext;
use crate::router::RoutingMetrics;
use crate::runtime::Runtime;

/// The metrics of one node. `docs/metrics.md` lists them all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Metrics {
    /// The metrics of the core protocols, such as membership and Raft.
    pub node: NodeMetrics,
    /// The metrics of request routing.
    pub routing: RoutingMetrics,
    /// Messages, requests, replies and pieces of streams sent.
    pub messages_sent: u64,
    /// Messages, requests, replies and pieces of streams received.
    pub messages_received: u64,
    /// Bytes sent, before encryption.
    pub bytes_sent: u64,
    /// Bytes received, after decryption.
    pub bytes_received: u64,
    /// Frames sent again over another connection.
    pub retries: u64,
    /// Frames given up: it is unknown whether they arrived.
    pub dropped: u64,
    /// Streams open now, in both directions.
    pub active_streams: u64,
    /// Open connections.
    pub connections: u64,
    /// Accepted connections that were closed because there were too many.
    pub connections_rejected: u64,
    /// Refusals of peers: of their connections, and of what they may not do.
    pub refused: u64,
    /// Health checks requested by the host or through an HTTP endpoint.
    pub health_checks: u64,
    /// Health checks that found a problem.
    pub failed_checks: u64,
    /// The time until this node's certificate expires.
    pub certificate_left: Option<Duration>,
    /// Sessions that this node took over from a node that was gone or handed them over.
    pub sessions_migrated: u64,
    /// Transactions that this host began and that were committed.
    pub transactions_committed: u64,
    /// Transactions that this host began and that were aborted.
    pub transactions_aborted: u64,
    /// Transactions whose outcome this node had to get from the log, because their coordinator was
    /// silent.
    pub transactions_recovered: u64,
    /// How long the oldest transaction that this host has prepared has waited for its outcome. More
    /// than a few seconds means that there is no quorum, or that an operator must decide: see
    /// `docs/transactions.md`.
    pub oldest_in_doubt: Option<Duration>,
    /// For each priority, from `Critical` to `Low`: how long messages were queued before they were
    /// sent.
    pub queue_delay: [Histogram; Priority::ALL.len()],
}

/// The metrics of connections and checks.
#[rustfmt::skip] // A row: where a number stands, and what it means.
const TABLE: &[Definition<Metrics>] = &[
    counter(Communication, "messages_sent", |m| m.messages_sent,
        "Messages, requests, replies and pieces of streams sent."),
    counter(Communication, "messages_received", |m| m.messages_received,
        "Messages, requests, replies and pieces of streams received."),
    counter(Communication, "bytes_sent", |m| m.bytes_sent,
        "Bytes sent, before encryption."),
    counter(Communication, "bytes_received", |m| m.bytes_received,
        "Bytes received, after decryption."),
    counter(Communication, "retries", |m| m.retries,
        "Frames sent again over another connection."),
    counter(Communication, "dropped", |m| m.dropped,
        "Frames given up: it is unknown whether they arrived."),
    counter(Communication, "connections_rejected", |m| m.connections_rejected,
        "Accepted connections closed because there were too many."),
    counter(Communication, "connections_refused", |m| m.refused,
        "Refusals of peers: of their connections, and of what they may not do."),
    counter(Balance, "queries_routed", |m| m.routing.queries_routed,
        "Choices of a node for a request."),
    counter(Balance, "routing_failures", |m| m.routing.routing_failures,
        "Requests that no node could do."),
    counter(Balance, "hotspots_detected", |m| m.routing.hotspots_detected,
        "Times that a table or a key became hot."),
    counter(Balance, "affinity_hits", |m| m.routing.affinity_hits,
        "Requests that went to the node of the earlier ones of the same affinity."),
    counter(Balance, "cross_datacenter_routes", |m| m.routing.cross_datacenter_routes,
        "Requests that went to another data centre."),
    counter(Balance, "rebalances", |m| m.routing.rebalances,
        "Times that an affinity moved to another node."),
    gauge(Balance, "imbalance", |m| m.routing.imbalance,
        "What the busiest node got lately, in permille of its fair share; 0 if too few to tell."),
    counter(Health, "health_checks", |m| m.health_checks,
        "Times somebody asked how this node or the cluster is."),
    counter(Health, "failed_checks", |m| m.failed_checks,
        "Checks that found something wrong."),
    counter(Failover, "sessions_migrated", |m| m.sessions_migrated,
        "Sessions that came to this node because another one was gone or handed them over."),
    counter(Failover, "transactions_committed", |m| m.transactions_committed,
        "Transactions that this host began and that were committed."),
    counter(Failover, "transactions_aborted", |m| m.transactions_aborted,
        "Transactions that this host began and that were aborted."),
    counter(Failover, "transactions_recovered", |m| m.transactions_recovered,
        "Transactions that this node had to ask the log about."),
    gauge(Failover, "oldest_in_doubt_seconds",
        |m| m.oldest_in_doubt.map_or(0, |age| age.as_secs()),
        "How long the oldest prepared transaction of this host has waited for its end."),
    gauge(Communication, "active_streams", |m| m.active_streams,
        "Streams open now, in both directions."),
    gauge(Communication, "connections", |m| m.connections,
        "Open connections."),
    gauge(Communication, "certificate_left_seconds",
        |m| m.certificate_left.map_or(0, |left| left.as_secs()),
        "How long this node's own certificate is valid still."),
];

impl Metrics {
    /// Returns every metric with its name.
    #[must_use]
    pub fn all(&self) -> Vec<Metric> {
        let own = TABLE.iter().map(|row| row.of(self));
        let mut all: Vec<Metric> = own.chain(self.node.all()).collect();
        all.sort_by_key(|metric| (metric.area, metric.kind));
        all
    }

    /// Returns the value of the metric called `name`, if there is one.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<u64> {
        let all = self.all().into_iter();
        let mut named = all.filter(|metric| metric.name == name);
        named.next().map(|metric| metric.value)
    }

    /// Collects a node's current metrics.
    pub(crate) fn of<S: Runtime>(context: &NodeContext<S>) -> Metrics {
        let mut sum = Metrics {
            node: context.metrics(),
            routing: context.router.metrics(),
            connections_rejected: context.limiter.rejected(),
            refused: context.refusals.count(),
            certificate_left: context.settings().validity_left(),
            health_checks: context.checks.all.load(Ordering::Relaxed),
            failed_checks: context.checks.failed.load(Ordering::Relaxed),
            ..Metrics::default()
        };
        let services = context.services.stats();
        sum.sessions_migrated = services.sessions.migrated;
        sum.transactions_committed = services.transactions.committed;
        sum.transactions_aborted = services.transactions.aborted;
        sum.transactions_recovered = services.transactions.recovered;
        let now = context.runtime.now();
        sum.oldest_in_doubt = services.in_doubt_since.map(|since| now.since(since));
        let totals = context.directory.totals();
        sum.messages_sent = totals.sessions.frames_sent;
        sum.messages_received = totals.sessions.frames_received;
        sum.retries = totals.sessions.retries;
        sum.dropped = totals.sessions.dropped;
        sum.queue_delay = totals.sessions.queue_delay;
        sum.bytes_sent = totals.bytes_sent;
        sum.bytes_received = totals.bytes_received;
        for peer in context.directory.all() {
            let (_, streams) = peer.session_stats();
            sum.active_streams += streams as u64;
            sum.connections += peer.connections().len() as u64;
        }
        sum
    }
}
