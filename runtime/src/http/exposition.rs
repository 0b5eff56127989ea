//! The metrics as text for Prometheus (text format 0.0.4).
//!
//! A node's metrics are a plain value, so they only need rendering; a metrics library would store
//! each number a second time. Label values are bounded: a priority, a state, a role, or a member.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::time::Duration;

use quorate_core::health::LinkHealth;
use quorate_core::histogram::Histogram;
use quorate_core::id::{NodeId, RoleName};
use quorate_core::membership::{Member, State};
use quorate_core::metric::Kind;
use quorate_core::transport::Priority;
use quorate_core::voters::Voters;

use crate::metrics::Metrics;
use crate::published_view::PublishedView;

/// Reads one metric of a link, in millionths of its unit.
type OfLink = fn(&LinkHealth) -> u64;

/// The metrics of each link. A node has a link with each member that it is connected with.
const LINKS: [(&str, &str, OfLink); 5] = [
    (
        "quorate_health_link_latency_seconds",
        "The average of the last 100 round trips to a peer.",
        |link| micros(link.latency.average),
    ),
    (
        "quorate_health_link_latency_p99_seconds",
        "The 99th percentile of the last 100 round trips to a peer.",
        |link| micros(link.latency.p99),
    ),
    (
        "quorate_health_link_loss_ratio",
        "Which part of the recent packets or round trips to a peer was lost.",
        |link| u64::from(link.loss.permille) * 1000,
    ),
    (
        "quorate_health_link_quality_ratio",
        "How fast the link with a peer is, compared with its best of the last hour.",
        |link| u64::from(link.quality) * 1000,
    ),
    (
        "quorate_health_link_bandwidth_bytes_per_second",
        "What the link with a peer has carried, and more if it was never busy; 0 if unknown.",
        |link| link.bandwidth.map_or(0, |it| it.bytes_per_second) * 1_000_000,
    ),
];

/// A node exports all its links up to this number. A full mesh of 1000 would have 5 million series.
const LINKS_MAX: usize = 64;
/// The quality from which a link counts as good, as on the status page.
const QUALITY_GOOD: u32 = 700;

/// The links that get series. Of more than [`LINKS_MAX`], those are the links to voters and the
/// worst of the others. Good ones do not fill the rest: each scrape would pick different series.
pub(super) fn exported_links(links: &[LinkHealth], voters: &Voters) -> Vec<LinkHealth> {
    let mut links = links.to_vec();
    if links.len() > LINKS_MAX {
        links.retain(|it| voters.contains(it.node) || it.quality < QUALITY_GOOD);
        links.sort_by_key(|it| (!voters.contains(it.node), it.quality));
        links.truncate(LINKS_MAX);
    }
    links
}

/// A role and its live holder.
type RoleHolder = (RoleName, Option<NodeId>);

/// A node exports at most this many roles. A cluster can have 1024.
const ROLES_MAX: usize = 64;

/// The roles that get series: those that are kept placed or have a live holder. Of more than
/// [`ROLES_MAX`], those without a holder come first, then the others by name.
pub(super) fn exported_roles(view: &PublishedView) -> Vec<RoleHolder> {
    let mut roles = BTreeMap::from_iter(view.role_specs.iter().map(|it| (it.name.clone(), None)));
    for (role, state) in view.roles.iter() {
        // The log can name a dead holder for long: in a pause, or if no node can take the role.
        if let Some(holder) = state.holder.filter(|it| view.is_live(*it)) {
            roles.insert(role.clone(), Some(holder.node));
        }
    }
    let mut roles = Vec::from_iter(roles);
    roles.sort_by_key(|(_, holder)| holder.is_some());
    roles.truncate(ROLES_MAX);
    roles
}

fn micros(span: Duration) -> u64 {
    u64::try_from(span.as_micros()).unwrap_or(u64::MAX)
}

/// Builds the text of the metrics.
#[derive(Debug, Default)]
struct Exposition {
    text: String,
}

impl Exposition {
    fn family(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string does not fail.
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = match labels {
            "" => writeln!(self.text, "{name} {value}"),
            labels => writeln!(self.text, "{name}{{{labels}}} {value}"),
        };
    }

    /// Writes a histogram of durations, in seconds. Every second bucket is enough to tell 1 ms from
    /// 4 ms. From 65 ms on, where failovers lie, it writes every one.
    fn histogram(&mut self, name: &str, labels: &str, histogram: &Histogram) {
        let bucket = format!("{name}_bucket");
        let comma = if labels.is_empty() { "" } else { "," };
        let mut below = 0;
        for (nth, count) in histogram.buckets.iter().enumerate() {
            below += count;
            if (nth % 2 == 0 || nth > 16) && nth + 1 < Histogram::BUCKETS {
                let bound = Seconds(1 << nth);
                self.sample(&bucket, &format!("{labels}{comma}le=\"{bound}\""), below);
            }
        }
        self.sample(&bucket, &format!("{labels}{comma}le=\"+Inf\""), below);
        self.sample(&format!("{name}_sum"), labels, Seconds(histogram.sum_us));
        self.sample(&format!("{name}_count"), labels, below);
    }
}

/// Displays millionths as whole units, such as microseconds as seconds.
struct Seconds(u64);

impl Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}

/// Renders the metrics of a node, its members, links and roles.
pub(super) fn render(
    metrics: &Metrics,
    members: &[Member],
    links: &[LinkHealth],
    roles: &[RoleHolder],
) -> String {
    let mut out = Exposition::default();
    for metric in metrics.all() {
        let name = metric.exported_name();
        let kind = match metric.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
        };
        out.family(&name, kind, metric.help);
        out.sample(&name, "", metric.value);
    }
    let states = [State::Alive, State::Suspect, State::Dead, State::Left];
    let mut by_state: BTreeMap<State, u64> = states.map(|state| (state, 0)).into();
    for member in members {
        *by_state.entry(member.state).or_default() += 1;
    }
    let name = "quorate_topology_members";
    out.family(name, "gauge", "Known members by state, this node included.");
    for (state, count) in by_state {
        let state = format!("{state:?}").to_lowercase();
        out.sample(name, &format!("state=\"{state}\""), count);
    }
    let name = "quorate_communication_queue_delay_seconds";
    let help = "How long messages waited here before they left.";
    out.family(name, "histogram", help);
    for (priority, histogram) in Priority::ALL.iter().zip(&metrics.queue_delay) {
        let priority = format!("{priority:?}").to_lowercase();
        out.histogram(name, &format!("priority=\"{priority}\""), histogram);
    }
    let name = "quorate_health_round_trip_seconds";
    out.family(name, "histogram", "Round trips to all peers.");
    out.histogram(name, "", &metrics.node.health.round_trips);
    let name = "quorate_failover_gap_seconds";
    let help = "From the last sign of the old leader until the next one held its roles, by cause: \
                a failure or a transfer.";
    out.family(name, "histogram", help);
    let placement = &metrics.node.placement;
    out.histogram(name, "cause=\"failure\"", &placement.failover_gaps);
    out.histogram(name, "cause=\"transfer\"", &placement.transfer_gaps);
    let name = "quorate_failover_role_holder";
    let help = "The id of the node that holds a role; 0 if no live node does.";
    out.family(name, "gauge", help);
    for (role, holder) in roles {
        // No node has the id 0, and no character of a role's name needs an escape.
        let holder = holder.map_or(0, |it| it.0);
        out.sample(name, &format!("role=\"{role}\""), holder);
    }
    for (name, help, read) in LINKS {
        out.family(name, "gauge", help);
        for link in links {
            let peer = format!("peer=\"{}\"", link.node.0);
            out.sample(name, &peer, Seconds(read(link)));
        }
    }
    out.text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;
    use std::sync::Arc;

    use quorate_core::control::{Placement, RoleSpec, RoleState};
    use quorate_core::id::Epoch;

    use super::*;
    use crate::published_view::tests::view;

    fn role(name: &str) -> RoleName {
        RoleName::new(name).expect("a name")
    }

    fn link() -> LinkHealth {
        let mut link = LinkHealth::default();
        (link.node, link.quality) = (NodeId(2), 1000);
        link
    }

    /// Name, type and help of each family.
    fn families(text: &str) -> Vec<[&str; 3]> {
        let mut lines = text.lines().filter_map(|line| line.strip_prefix("# "));
        let mut families = Vec::new();
        while let (Some(help), Some(kind)) = (lines.next(), lines.next()) {
            let help = help.strip_prefix("HELP ").expect("help comes first");
            let (name, help) = help.split_once(' ').expect("a text");
            let kind = kind.strip_prefix("TYPE ").expect("then the type");
            families.push([name, kind.strip_prefix(name).expect("of it").trim(), help]);
        }
        families
    }

    #[test]
    fn exported_names_follow_the_rules_of_prometheus() {
        let text = render(&Metrics::default(), &[], &[link()], &[(role("a"), None)]);
        let families = families(&text);
        let names: BTreeSet<&str> = families.iter().map(|[name, ..]| *name).collect();
        assert_eq!(names.len(), families.len(), "each once");
        for [name, kind, _] in families {
            assert_eq!(kind == "counter", name.ends_with("_total"), "{name}");
            assert!(name.starts_with("quorate_"), "{name}");
            let lone = text.lines().filter(|line| line.starts_with(name));
            assert!(lone.count() > 0, "{name} has a sample");
        }
    }

    #[test]
    fn large_cluster_exports_only_links_to_voters_and_the_worst() {
        let voters = Voters::of([NodeId(500)].into());
        let exported = |peers: u64, quality: fn(u64) -> u32| {
            let links = Vec::from_iter((1..=peers).map(|node| {
                let mut link = link();
                (link.node, link.quality) = (NodeId(node), quality(node));
                link
            }));
            Vec::from_iter(exported_links(&links, &voters).iter().map(|it| it.node.0))
        };
        assert_eq!(exported(64, |_| 1000), Vec::from_iter(1..=64));
        assert_eq!(exported(999, |_| 1000), [500]);
        let all_bad = exported(999, |node| if node == 900 { 0 } else { 300 });
        assert_eq!((all_bad.len(), &all_bad[..3]), (64, &[500, 900, 1][..]));
    }

    #[test]
    fn roles_without_a_live_holder_are_exported_first() {
        let mut view = view(&[1, 2], &[State::Alive, State::Dead], &[]);
        let [alive, dead] = [0, 1].map(|nth| Some(view.members[nth].peer()));
        let held = (100..200).map(|nth| (role(&format!("held-{nth}")), alive));
        let others = [(role("of-dead"), dead), (role("not-placed"), None)];
        let epoch = Epoch(1);
        let state = |(role, holder)| (role, RoleState { epoch, holder });
        view.roles = Arc::new(held.chain(others).map(state).collect());
        let spec = |name| RoleSpec::new(role(name), Placement::Voter);
        view.role_specs = Arc::new(["of-dead", "new", "held-100"].map(spec).into());
        let exported = exported_roles(&view);
        let first = [
            (role("new"), None),
            (role("of-dead"), None),
            (role("held-100"), Some(NodeId(1))),
            (role("held-101"), Some(NodeId(1))),
        ];
        assert_eq!((exported.len(), &exported[..4]), (64, &first[..]));
    }

    #[test]
    fn role_name_has_no_character_that_a_label_must_escape() {
        for name in ["a\"b", "a\\b", "a\nb"] {
            assert!(RoleName::new(name).is_err(), "{name}");
        }
    }

    #[test]
    fn histogram_counts_durations_up_to_each_bound() {
        let mut metrics = Metrics::default();
        for millis in [1, 3, 70] {
            metrics.queue_delay[0].add(Duration::from_millis(millis), 1);
        }
        let text = render(&metrics, &[], &[], &[]);
        let critical = "quorate_communication_queue_delay_seconds";
        for sample in [
            "_bucket{priority=\"critical\",le=\"0.001024\"} 1",
            "_bucket{priority=\"critical\",le=\"0.004096\"} 2",
            "_bucket{priority=\"critical\",le=\"+Inf\"} 3",
            "_sum{priority=\"critical\"} 0.074000",
            "_count{priority=\"low\"} 0",
        ] {
            assert!(text.contains(&format!("{critical}{sample}\n")), "{sample}");
        }
    }

    #[test]
    fn failover_gaps_of_seconds_are_told_apart() {
        let mut metrics = Metrics::default();
        for millis in [1200, 3000, 11_000] {
            (metrics.node.placement.failover_gaps).add(Duration::from_millis(millis), 1);
        }
        let text = render(&metrics, &[], &[], &[]);
        for (bound, count) in [("2.097152", 1), ("4.194304", 2), ("16.777216", 3)] {
            let sample =
                format!("gap_seconds_bucket{{cause=\"failure\",le=\"{bound}\"}} {count}\n");
            assert!(text.contains(&sample), "{sample}");
        }
    }

    /// `QUORATE_BLESS=1` regenerates the page.
    #[test]
    fn reference_page_lists_every_metric() {
        let text = render(&Metrics::default(), &[], &[link()], &[(role("a"), None)]);
        let all = Metrics::default().all();
        let mut page = "# Metrics\n\n\
             `GET /metrics` of a node's HTTP address answers these for Prometheus; \
             `get_all_metrics().get(name)` has those with a name in the last column. This \
             page follows from the tables in the code, and a test compares them. \
             [operations.md](operations.md) says what to alert on.\n\n\
             | exported | type | what it is | name in the API |\n|---|---|---|---|\n"
            .to_owned();
        for [name, kind, help] in families(&text) {
            let metric = all.iter().find(|metric| metric.exported_name() == name);
            let own = metric.map_or_default(|metric| format!("`{}`", metric.name));
            page += &format!("| `{name}` | {kind} | {help} | {own} |\n");
        }
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
        if std::env::var_os("QUORATE_BLESS").is_some() {
            std::fs::write(&file, &page).expect("the page is writable");
        }
        let written = std::fs::read_to_string(&file).expect("the page is there");
        assert!(
            written == page,
            "docs/metrics.md is old: QUORATE_BLESS=1 writes it"
        );
    }
}
