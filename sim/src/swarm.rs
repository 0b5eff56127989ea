//! Random plans: one pure function from a seed to a plan.
//!
//! Swarm testing (Groce et al. 2012): each seed leaves out some kinds of faults, because a run with
//! all kinds hides bugs that need a few particular ones. Half of the seeds draw such a subset, 30%
//! a fixed mix or an election storm, 5% hostile peers, and the rest built-in scenarios with random
//! timing.

mod area;
mod chaos;

use clap::ValueEnum;
use quorate_core::placement::{CANDIDATE_PREFIX, Candidate, Placement};
use quorate_core::seed::{Random, Seed, Stream};

pub use self::area::Area;
use self::chaos::{Chaos, DRIFT_PPM_MAX, Kind};
use crate::plan::{
    Change, Crash, CrashPoint, Fault, Hostile, NetworkLinks, NodeCommand, PartitionMember, Plan,
    Preset, RestartOptions, ScheduledFault, Senders, SessionClients, Who,
};
use crate::scenarios;
use crate::simulation::EXCLUSIVE;
use crate::span::Span;

/// Swarm plans per thousand that have 50 to 100 nodes.
const LARGE_CLUSTER_PERMILLE: u16 = 15;
/// Swarm plans per thousand, of those with at most seven nodes, that have senders.
const SENDERS_PERMILLE: u16 = 200;
/// Plans per thousand in which the initial voters bootstrap by agreement, as real ones do.
const AGREED_PERMILLE: u16 = 300;
/// Swarm plans per thousand, of those with at most seven nodes, that use another preset than `lan`.
const PRESETS_PERMILLE: u16 = 100;
/// How long a repaired core runs while the faults of the other nodes persist.
const CORE_MS: u64 = 16_000;
/// Most timers of the preset `wan` are three to five times as long as those of `lan`.
const WAN_SLOWDOWN: u64 = 4;

/// Bounds of queues and of credit, in bytes: from the least that is allowed to the default.
const QUEUE_BYTES: [u64; 4] = [64 << 10, 128 << 10, 512 << 10, 4 << 20];
/// Streams open at once.
const STREAMS: [u64; 3] = [1, 8, 100];
/// On a link that is always busy, a higher loss rate would delay every heartbeat.
const SENDERS_LOSS_PERMILLE_MAX: u16 = 10;

/// The features that draw from a random stream of their own, so that the rest of a plan is the same
/// with and without them.
#[derive(Clone, Copy)]
enum Feature {
    Services = 1,
    SlowLinks,
    Zones,
    EntryAndExit,
    Maintenance,
    Load,
    Deletions,
    Firewalls,
    Backups,
    Timers,
    Settings,
    Presets,
    Periodic,
}

impl Feature {
    fn random(self, plan: &Plan) -> Random {
        let seed = Seed::from_number(plan.seed).part(self as u64);
        seed.stream(Stream::Plan)
    }
}

/// The plan of a seed.
#[must_use]
pub fn expand(seed: u64) -> Plan {
    let mut random = Seed::from_number(seed).stream(Stream::Plan);
    let plan = match random.below(20) {
        0..=9 => swarm(seed, &mut random),
        10..=12 => fixed_mix(seed, &mut random),
        13..=15 => election_storm(seed, &mut random),
        16 => hostile(seed, &mut random),
        _ => {
            let all = scenarios::ALL;
            let mut plan = all[random.index(all.len())].plan(seed);
            // A soak checks only the properties; the scenario's expectations are for `run`.
            plan.expect = Vec::new();
            if let Some(heal) = plan.heal {
                plan.end = plan.end.max(heal.plus(time_after_heal(&plan)));
            }
            plan
        }
    };
    vary_firewalls(vary_entry_and_exit(plan))
}

/// Sometimes makes firewalls reject instead of drop: they refuse dials, and some reset connections.
fn vary_firewalls(mut plan: Plan) -> Plan {
    let random = &mut Feature::Firewalls.random(&plan);
    if !random.chance(250) {
        return plan;
    }
    for index in 0..plan.faults.len() {
        let at = plan.faults[index].at.ms();
        if let Some(links) = links_cut_by(&plan.faults[index].fault)
            && random.chance(700)
        {
            plan.faults[index].fault = Fault::Reject(links.clone());
            if random.chance(600) {
                plan.schedule(at, Fault::Reset(links));
            }
        }
    }
    plan.faults.sort_by_key(|scheduled| scheduled.at);
    plan
}

/// The links of a cut, or of a partition into two groups of named nodes.
fn links_cut_by(fault: &Fault) -> Option<NetworkLinks> {
    let named = |member: &PartitionMember| match member {
        PartitionMember::One(who) => Some(*who),
        PartitionMember::Others(_) | PartitionMember::Rest => None,
    };
    let side = |group: &[PartitionMember]| {
        let side: Vec<Who> = group.iter().map(named).collect::<Option<_>>()?;
        (!side.is_empty()).then_some(side)
    };
    if let Fault::Cut(links) = fault {
        Some(links.clone())
    } else if let Fault::Partition(groups) = fault
        && let [one, other] = &groups[..]
    {
        Some(NetworkLinks::between(side(one)?, side(other)?))
    } else {
        None
    }
}

/// Sometimes lets the nodes find each other without `join_cluster`, as most real ones do, and has
/// the leader remove a node that would leave. If that node rejoins, the leader readmits it first.
fn vary_entry_and_exit(mut plan: Plan) -> Plan {
    // The steps before this one add their faults in any order.
    plan.faults.sort_by_key(|scheduled| scheduled.at);
    let random = &mut Feature::EntryAndExit.random(&plan);
    plan.discovery |= random.chance(400);
    // A node that misses an admission learns of it only from a voter that it knows.
    let may_go = |it: &&ScheduledFault| {
        let is_leave = matches!(it.fault, Fault::Ask(_, NodeCommand::Leave));
        is_leave || matches!(it.fault, Fault::FailDisk(_) | Fault::FlipBit(_))
    };
    let may_admit = 2 * (plan.faults.iter().filter(may_go).count() as u64) < plan.voters;
    for index in 0..plan.faults.len() {
        if let Fault::Ask(who @ Who::Node(node), NodeCommand::Leave) = plan.faults[index].fault
            && (may_admit || !plan.has_join(node))
            && random.chance(if may_admit { 700 } else { 400 })
        {
            plan.faults[index].fault = Fault::Ask(Who::LEADER, NodeCommand::RemoveNode(node));
            let mut later = plan.faults[index..].iter();
            if let Some(join) = later.find(|it| it.fault == Fault::Join(who)) {
                let at = join.at.ms().saturating_sub(random.below(1_000));
                plan.schedule(at, Fault::Ask(Who::LEADER, NodeCommand::AdmitNode(node)));
            }
        }
    }
    plan.faults.sort_by_key(|scheduled| scheduled.at);
    plan
}

/// The plan of a seed, focused on an area if one is given.
#[must_use]
pub fn expand_for(seed: u64, focus: Option<Area>) -> Plan {
    let Some(area) = focus else {
        return expand(seed);
    };
    let mut random = Seed::from_number(seed).stream(Stream::Plan);
    if area == Area::Hostile {
        return vary_entry_and_exit(hostile(seed, &mut random));
    }
    let nodes = area.nodes(&mut random);
    let mut plan = Plan::quiet(&format!("{}-{seed}", area.name()), seed, nodes);
    area.tune(&mut plan, &mut random);
    let kinds = subset(area.kinds(), 700, &mut random);
    if matches!(area, Area::Raft | Area::Disk) {
        enable_agreed_bootstrap(&mut plan, &mut random);
    }
    enable_leases(&mut plan, &kinds, &mut random);
    let gap = random.within(100..=1_500);
    if area == Area::Transport {
        add_senders(&mut plan, &mut random);
    }
    add_faults(&mut plan, &kinds, gap, &mut random);
    if matches!(area, Area::Raft | Area::Failover | Area::Disk) {
        shorten_logs(&mut plan, &mut random);
    }
    if area == Area::Failover {
        add_services(&mut plan, 700);
    }
    if matches!(area, Area::Raft | Area::Failover) {
        make_witness(&mut plan, 300, &mut random);
        mix_builds(&mut plan, 250, &mut random);
        add_zones(&mut plan, 500);
        narrow_appends(&mut plan, &mut random);
        add_maintenance(&mut plan, 600);
        add_deletions(&mut plan, 400);
        add_backups(&mut plan, 400);
        add_periodic_fault(&mut plan, 100);
        keep_busy(&mut plan, 100);
        vary_configuration(&mut plan);
    }
    vary_firewalls(vary_entry_and_exit(plan))
}

/// Sometimes enables lease reads, with a drift bound that no clock of the plan exceeds.
fn enable_leases(plan: &mut Plan, kinds: &[Kind], random: &mut Random) {
    let bound = match kinds.contains(&Kind::Drift) {
        true => DRIFT_PPM_MAX,
        false => random.within(1..=DRIFT_PPM_MAX),
    };
    if random.chance(500) && !kinds.contains(&Kind::Jump) {
        plan.set("raft.lease_drift_ppm", bound, None);
        plan.readers.readers = 4;
        plan.readers.interval = ms(random.within(5..=50));
    }
}

/// Sometimes bootstraps by agreement, so that a node can detect that its disk was wiped.
fn enable_agreed_bootstrap(plan: &mut Plan, random: &mut Random) {
    if random.chance(AGREED_PERMILLE) {
        plan.set("bootstrap", "agreed", None);
    }
}

/// Usually makes nodes take a snapshot every few entries, so that even a short absence needs a
/// snapshot transfer.
fn shorten_logs(plan: &mut Plan, random: &mut Random) {
    if random.chance(700) {
        plan.set("raft.snapshot_bytes", random.within(1_000..=6_000), None);
    }
}

/// Sometimes makes a leader split its appends and snapshots, and wait for acknowledgements.
fn narrow_appends(plan: &mut Plan, random: &mut Random) {
    if plan.nodes > 7 || !random.chance(300) {
        return;
    }
    plan.set("raft.bytes_per_append_max", 1024, None);
    // With transactions, or with fewer entries per round trip, a distant follower cannot keep up.
    if plan.workload.transactions.is_none() {
        let (entries, appends) = pick(&[(1, 16), (4, 4), (16, 1)], random);
        plan.set("raft.entries_per_append_max", entries, None);
        plan.set("raft.appends_in_flight_max", appends, None);
    }
}

fn swarm(seed: u64, random: &mut Random) -> Plan {
    let nodes = match random.chance(LARGE_CLUSTER_PERMILLE) {
        true => random.within(50..=100),
        false => pick(&[1, 2, 3, 3, 4, 5, 5, 5, 6, 7], random),
    };
    let mut plan = Plan::quiet(&format!("swarm-{seed}"), seed, nodes);
    plan.voters = match random.below(4) {
        0 => random.within(1..=nodes.min(7)),
        _ => nodes.min(5),
    };
    if random.chance(300) {
        plan.network.latency_max = us(random.within(1_000..=30_000));
    }
    if random.chance(200) {
        plan.network.loss_permille = u16::try_from(random.within(1..=20)).unwrap_or(1);
    }
    if random.chance(500) {
        plan.disk.sync_max = us(random.within(2_000..=40_000));
    }
    if random.chance(150) {
        plan.set("voter_management.target", "0", None);
    }
    plan.workload.interval = ms(random.within(50..=500));
    plan.readers.readers = u32::try_from(random.below(4)).unwrap_or(0);
    plan.readers.interval = ms(random.within(10..=300));
    if random.chance(150) {
        plan.workload.clients = pick(&[4, 6, 8, 10], random);
        let bytes = random.within(256..=1_000);
        plan.set("raft.uncommitted_bytes_max", bytes, None);
    }
    let share = pick(&[150, 300, 450], random);
    let kinds = subset(Kind::value_variants(), share, random);
    enable_leases(&mut plan, &kinds, random);
    let gap = random.within(100..=2_500);
    enable_agreed_bootstrap(&mut plan, random);
    add_faults(&mut plan, &kinds, gap, random);
    shorten_logs(&mut plan, random);
    if nodes <= 7 && random.chance(SENDERS_PERMILLE) {
        Area::Transport.tune(&mut plan, random);
        add_senders(&mut plan, random);
    }
    make_witness(&mut plan, 150, random);
    mix_builds(&mut plan, 250, random);
    add_services(&mut plan, 250);
    slow_a_link(&mut plan, 200);
    mix_role_leases(&mut plan, random);
    add_zones(&mut plan, 300);
    narrow_appends(&mut plan, random);
    add_maintenance(&mut plan, 300);
    add_deletions(&mut plan, 200);
    add_backups(&mut plan, 300);
    add_periodic_fault(&mut plan, 100);
    keep_busy(&mut plan, 50);
    vary_configuration(&mut plan);
    plan
}

/// Adds the transport workload, with limits that are small enough to be reached.
fn add_senders(plan: &mut Plan, random: &mut Random) {
    let network = &mut plan.network;
    network.loss_permille = network.loss_permille.min(SENDERS_LOSS_PERMILLE_MAX);
    let large_permille = pick(&[0, 10, 60], random);
    let slow_permille = pick(&[0, 60, 250], random);
    let cancelled_permille = pick(&[0, 60, 200], random);
    plan.workload.senders = Some(Senders {
        per_node: u32::try_from(random.within(1..=3)).unwrap_or(1),
        interval: ms(random.within(20..=200)),
        sends: 0,
        large_permille,
        slow_permille,
        cancelled_permille,
    });
    plan.set(
        "transport.queue_bytes_max",
        pick(&QUEUE_BYTES, random),
        None,
    );
    plan.set("transport.credit_bytes", pick(&QUEUE_BYTES, random), None);
    plan.set("transport.streams_max", pick(&STREAMS, random), None);
}

/// Sometimes has clients write without a pause, and moves one node away from the others. The log
/// is then never quiet, and that node never holds all that is committed.
fn keep_busy(plan: &mut Plan, permille: u16) {
    let random = &mut Feature::Load.random(plan);
    // A distant follower cannot keep up with so many writes in narrow appends.
    let is_narrow = plan.is_set("raft.entries_per_append_max");
    if !(2..=7).contains(&plan.nodes) || is_narrow || !random.chance(permille) {
        return;
    }
    plan.workload.clients = plan.workload.clients.max(4);
    plan.workload.interval = ms(random.within(3..=15));
    let far = random.within(1..=plan.nodes);
    let others = (1..=plan.nodes).filter(|node| *node != far);
    add_latency(plan, far, others.map(Who::Node).collect(), random);
    let piggyback = ms(pick(&[0, 2, 2, 10, 50], random));
    plan.set("raft.commit_piggyback", piggyback, None);
}

/// Makes the links between a node and `others` slow for the whole run.
fn add_latency(plan: &mut Plan, node: u64, others: Vec<Who>, random: &mut Random) {
    let links = NetworkLinks::between(vec![Who::Node(node)], others);
    let latency = ms(random.within(5..=20));
    let change = Change {
        latency: Some((latency, latency)),
        ..Change::default()
    };
    plan.link_profiles.push((links, change));
}

/// Sometimes has nodes drain, pause placement, report their fitness for roles, and restart one by
/// one, during the faults. Now and then the faults or the calm last for minutes, so that slow
/// timers fire as well.
fn add_maintenance(plan: &mut Plan, permille: u16) {
    let Some((ref mut random, nodes, last)) = commands_for(plan, Feature::Maintenance, permille)
    else {
        return;
    };
    for _ in 0..random.within(1..=8) {
        let (who, at) = (Who::Node(pick(&nodes, random)), random.within(1_000..=last));
        let (command, undo) = match random.below(4) {
            0 | 1 => (NodeCommand::Drain, NodeCommand::EndDrain),
            2 => {
                let pause = NodeCommand::PausePlacement(ms(random.within(100..=8_000)));
                (pause, NodeCommand::ResumePlacement)
            }
            _ => {
                let role = pick(&["archive", EXCLUSIVE], random);
                let key = format!("{CANDIDATE_PREFIX}{role}");
                let (position, priority) = (random.below(3), pick(&[0, 1, 5], random));
                let report = Candidate { position, priority }.to_text();
                let publish = NodeCommand::SetState(key.clone(), report);
                (publish, NodeCommand::DeleteState(key))
            }
        };
        plan.schedule(at, Fault::Ask(who, command));
        if random.chance(500) {
            plan.schedule(last.min(at + random.below(4_000)), Fault::Ask(who, undo));
        }
    }
    if random.chance(100) {
        let longer = ms(random.within(30_000..=120_000));
        plan.end = plan.end.plus(longer);
        if random.chance(500) {
            plan.heal = plan.heal.map(|heal| heal.plus(longer));
        }
    }
    if random.chance(400) {
        let restart = Fault::Ask(Who::LEADER, NodeCommand::RollingRestart(None));
        plan.schedule(random.within(1_000..=last), restart);
    }
}

/// Sometimes deletes roles and registers during the faults, uses their names again, and makes roles
/// follow the leader.
fn add_deletions(plan: &mut Plan, permille: u16) {
    let Some((ref mut random, nodes, last)) = commands_for(plan, Feature::Deletions, permille)
    else {
        return;
    };
    for _ in 0..random.within(2..=16) {
        let (who, at) = (Who::Node(pick(&nodes, random)), random.within(1_000..=last));
        let role = pick(&["shard", "archive", EXCLUSIVE, EXCLUSIVE], random).to_string();
        let key = format!("asked-{}", random.below(2));
        let version = random.chance(300).then(|| random.below(4));
        let command = match random.below(8) {
            0 | 1 => NodeCommand::DeleteRole(role),
            2 => NodeCommand::CreateRole(role, None),
            6 | 7 => NodeCommand::CreateRole(role, Some(Placement::Leader)),
            3 => NodeCommand::Delete(key, version),
            _ => NodeCommand::Write(key, at.to_string(), version),
        };
        plan.schedule(at, Fault::Ask(who, command));
    }
}

/// Sometimes begins backups during the faults. Their snapshots come early, and keep more entries.
fn add_backups(plan: &mut Plan, permille: u16) {
    let Some((ref mut random, nodes, last)) = commands_for(plan, Feature::Backups, permille) else {
        return;
    };
    for _ in 0..random.within(1..=20) {
        let who = [Who::LEADER, Who::Node(pick(&nodes, random))];
        let backup = Fault::Ask(pick(&who, random), NodeCommand::Backup);
        plan.schedule(random.within(1_000..=last), backup);
    }
}

/// Sometimes has one node crash or pause again and again, as under a supervisor or a quota of
/// processor time, for as long as the other faults last.
fn add_periodic_fault(plan: &mut Plan, permille: u16) {
    let Some((ref mut random, nodes, last)) = commands_for(plan, Feature::Periodic, permille)
    else {
        return;
    };
    let (who, period) = (Who::Node(pick(&nodes, random)), random.within(500..=5_000));
    let (down, is_pause) = (random.within(1..=period - 50), random.chance(300));
    let crash = Crash {
        silent: random.chance(300),
        restart: Some(ms(down)),
        ..Crash::default()
    };
    let mut at = random.within(1_000..=3_000);
    while at + down < last {
        match is_pause {
            true => plan.schedule_for(at, Fault::Pause(who), down),
            false => plan.schedule(at, Fault::Crash(who, crash)),
        }
        at += period;
    }
}

/// Decides whether a small cluster gets the commands of a feature. If so, returns the feature's
/// stream, the nodes that may get them, and until which millisecond.
fn commands_for(plan: &Plan, feature: Feature, permille: u16) -> Option<(Random, Vec<u64>, u64)> {
    let (mut random, nodes) = (feature.random(plan), initial_nodes(plan));
    let times = plan.faults.iter().map(|it| it.at.ms());
    let last = times.fold(3_000, u64::max);
    ((1..=7).contains(&nodes.len()) && random.chance(permille)).then_some((random, nodes, last))
}

/// Sometimes uses another preset. The other plans may change single keys of `lan`.
fn vary_configuration(plan: &mut Plan) {
    let random = &mut Feature::Presets.random(plan);
    if plan.nodes > 7 || !random.chance(PRESETS_PERMILLE) {
        vary_timers(plan, 150);
        vary_settings(plan, 200);
    } else if random.chance(200) {
        plan.preset = Preset::Local;
    } else {
        spread_over_a_wan(plan, random);
    }
}

/// Uses the preset `wan` on a slow network. Everything happens more slowly, too: otherwise most
/// faults would end before a timer notices them.
fn spread_over_a_wan(plan: &mut Plan, random: &mut Random) {
    plan.preset = Preset::Wan;
    plan.network.latency_min = ms(random.within(1..=40));
    plan.network.latency_max = plan.network.latency_min.plus(ms(random.within(0..=20)));
    // A queue of 64 KiB passes megabytes too slowly for `sends_end` at such round trips.
    plan.settings
        .retain(|it| it.key != "transport.queue_bytes_max");
    let slower = |span: Span| Span::from_ns(WAN_SLOWDOWN * span.ns());
    for scheduled in &mut plan.faults {
        (scheduled.at, scheduled.lasts) = (slower(scheduled.at), scheduled.lasts.map(slower));
        if let Fault::Crash(_, crash) = &mut scheduled.fault {
            crash.restart = crash.restart.map(slower);
        }
    }
    (plan.heal, plan.end) = (plan.heal.map(slower), slower(plan.end));
    let load = &mut plan.workload;
    (load.interval, load.transactions) = (slower(load.interval), load.transactions.map(slower));
    let senders = load.senders.iter_mut().map(|it| &mut it.interval);
    let sessions = load.sessions.iter_mut().map(|it| &mut it.interval);
    for interval in senders.chain(sessions).chain([&mut plan.readers.interval]) {
        *interval = slower(*interval);
    }
}

/// Sometimes changes Raft's timers and the lease, as an operator with slow disks or a distant site
/// does. The other timers stay, so the ratios between them vary.
fn vary_timers(plan: &mut Plan, permille: u16) {
    let random = &mut Feature::Timers.random(plan);
    if plan.nodes > 7 || !random.chance(permille) {
        return;
    }
    let heartbeat = pick(&[20, 50, 100, 250, 500, 1_000], random);
    let least = (heartbeat * pick(&[3, 3, 5, 10], random)).clamp(150, 3_000);
    let most = least * pick(&[5, 8, 8], random) / 4 + 1;
    plan.set("raft.heartbeat_interval", ms(heartbeat), None);
    plan.set("raft.election_timeout_min", ms(least), None);
    plan.set("raft.election_timeout_max", ms(most), None);
    if !plan.is_set("control.role_lease") {
        let lease = pick(&[1_500, 3_000, 3_000, 6_000], random);
        plan.set("control.role_lease", ms(lease), None);
    }
    // A log that takes one command at a time cannot keep up on such disks.
    if least >= 1_500 && !plan.is_set("raft.uncommitted_bytes_max") && random.chance(400) {
        plan.disk.sync_max = ms(random.within(100..=800));
        plan.disk.sync_min = plan.disk.sync_max.half();
    }
    plan.end = plan.end.plus(ms(8 * most));
}

/// Sometimes gives a few other keys an unusual value, on all nodes or on one.
fn vary_settings(plan: &mut Plan, permille: u16) {
    const VALUES: &[(&str, &[&str])] = &[
        ("voter_management.target", &["1", "3", "7"]),
        ("voter_management.replace_after", &["1s", "5s"]),
        ("split_brain", &["keep-majority", "down-all"]),
        ("membership.indirect_relays", &["0", "1"]),
        ("membership.gossip_fanout", &["1"]),
        ("membership.retransmit_factor", &["1"]),
        ("membership.probe_timeout", &["200ms", "900ms"]),
        ("membership.leave_timeout", &["1s", "15s"]),
        ("membership.lifeguard.health_max", &["0"]),
        ("membership.lifeguard.dogpile", &["false"]),
        ("membership.lifeguard.buddy", &["false"]),
        ("membership.lifeguard.nacks", &["false"]),
        ("gossip.announce_fanout", &["1"]),
        ("gossip.departed_retention", &["0s"]),
        ("health.unreachable_after", &["500ms"]),
        ("health.settle", &["100ms"]),
        ("raft.learner_heartbeat_divisor", &["1", "50"]),
        ("raft.election_priority_delay", &["500ms", "2s"]),
        ("control.forward_interval", &["20ms", "2s"]),
        ("control.proposal_timeout", &["3s"]),
        ("transport.idle_timeout", &["2s", "15s"]),
        ("transport.keepalive_interval_max", &["30s"]),
    ];
    let random = &mut Feature::Settings.random(plan);
    if plan.nodes > 7 || !random.chance(permille) {
        return;
    }
    for _ in 0..random.within(1..=4) {
        let (key, values) = pick(VALUES, random);
        let node = random.chance(300).then(|| random.within(1..=plan.nodes));
        if !plan.is_set(key) {
            plan.set(key, pick(values, random), node);
        }
    }
}

/// Sometimes puts the nodes of a cluster with learners into zones, between which votes then move.
fn add_zones(plan: &mut Plan, permille: u16) {
    let random = &mut Feature::Zones.random(plan);
    if plan.nodes > plan.voters && random.chance(permille) {
        let zones = (0..plan.nodes).map(|_| pick(&["a", "a", "b", "c"], random).to_owned());
        plan.zones = zones.collect();
        plan.set("voter_management.rebalance_zones", "true", None);
    }
}

/// Sometimes gives the first nodes different role leases, as while an operator changes that key.
fn mix_role_leases(plan: &mut Plan, random: &mut Random) {
    if random.chance(150) {
        for node in 1..=plan.nodes.min(3) {
            let lease = ms(random.within(1_500..=6_000));
            plan.set("control.role_lease", lease, Some(node));
        }
    }
}

/// Sometimes makes one direct link slow, and has nodes re-evaluate routes every few seconds.
fn slow_a_link(plan: &mut Plan, permille: u16) {
    let random = &mut Feature::SlowLinks.random(plan);
    if !(3..=7).contains(&plan.nodes) || !random.chance(permille) {
        return;
    }
    plan.set("health.latency_interval", ms(500), None);
    let interval = ms(random.within(1_000..=3_000));
    plan.set("health.route_interval", interval, None);
    let one = random.within(1..=plan.nodes - 1);
    let other = Who::Node(random.within(one + 1..=plan.nodes));
    add_latency(plan, one, vec![other], random);
}

/// Sometimes adds transactions and sessions.
fn add_services(plan: &mut Plan, permille: u16) {
    let random = &mut Feature::Services.random(plan);
    if plan.nodes > 7 || !random.chance(permille) {
        return;
    }
    // A log that takes one command at a time has no room for many.
    let is_narrow = plan.is_set("raft.uncommitted_bytes_max");
    let times = if is_narrow { 10 } else { 1 };
    plan.workload.transactions = Some(ms(times * random.within(20..=200)));
    plan.workload.sessions = Some(SessionClients {
        clients: u32::try_from(random.within(1..=6)).unwrap_or(1),
        interval: ms(random.within(10..=200)),
    });
}

/// Sometimes makes one of at least three voters a witness. With exactly three, the plan often cuts
/// the full voters apart and crashes the leader, so that only the witness has the latest entries.
fn make_witness(plan: &mut Plan, permille: u16, random: &mut Random) {
    let voters = plan.voters.min(plan.nodes);
    if voters < 3 || !random.chance(permille) {
        return;
    }
    let witness = random.within(1..=voters);
    plan.set("witness", "true", Some(witness));
    if voters > 3 || random.chance(300) {
        return;
    }
    let others = (1..=voters).filter(|node| *node != witness);
    let others: Vec<Who> = others.map(Who::Node).collect();
    let links = NetworkLinks::between(others[..1].to_vec(), others[1..].to_vec());
    let at = random.within(1_500..=6_000);
    plan.schedule_for(at, Fault::Cut(links), random.within(1_000..=2_500));
    let crash = Crash {
        silent: random.chance(300),
        restart: Some(ms(random.within(2_000..=6_000))),
        ..Crash::default()
    };
    let crash = Fault::Crash(Who::LEADER, crash);
    plan.schedule(at + random.within(400..=900), crash);
}

/// Sometimes mixes builds of two versions. The cluster starts on the older one and is upgraded node
/// by node, with attempts to raise the level during and after the upgrade. In other variants one
/// node stays on the old build, or all nodes are downgraded.
fn mix_builds(plan: &mut Plan, permille: u16, random: &mut Random) {
    if plan.nodes > 7 || !random.chance(permille) {
        return;
    }
    let (at, variant) = (random.within(1_500..=2_500), random.below(6));
    if variant == 0 {
        return downgrade(plan, at, random);
    }
    let only = (variant == 1).then(|| random.within(1..=plan.nodes));
    plan.set("levels.max", "1", only);
    if variant > 1 {
        upgrade(plan, at, random);
    }
}

fn upgrade(plan: &mut Plan, mut at: u64, random: &mut Random) {
    let mut nodes = initial_nodes(plan);
    random.shuffle(&mut nodes);
    for node in nodes {
        at += random.within(200..=800);
        if random.chance(900) {
            let crash = Crash::orderly(Some(ms(random.within(100..=600))));
            plan.schedule(at, Fault::Crash(Who::Node(node), crash));
        }
        if random.chance(500) {
            raise_level(plan, at + random.within(1..=400), random);
        }
    }
    raise_level(plan, at + random.within(100..=1_500), random);
}

/// Stops all nodes, and restarts them on the oldest build.
fn downgrade(plan: &mut Plan, at: u64, random: &mut Random) {
    for node in initial_nodes(plan) {
        let crash = Fault::Crash(Who::Node(node), Crash::orderly(None));
        plan.schedule(at, crash);
        let back = RestartOptions {
            older: true,
            ..RestartOptions::default()
        };
        let again = Fault::Restart(Some(Who::Node(node)), back);
        plan.schedule(at + random.within(100..=1_000), again);
    }
}

/// The nodes that no `Join` fault names.
fn initial_nodes(plan: &Plan) -> Vec<u64> {
    (1..=plan.nodes).filter(|it| !plan.has_join(*it)).collect()
}

fn raise_level(plan: &mut Plan, at: u64, random: &mut Random) {
    // No fault may name a late joiner before it joins.
    let nodes = initial_nodes(plan);
    let who = match random.chance(700) || nodes.is_empty() {
        true => Who::LEADER,
        false => Who::Node(pick(&nodes, random)),
    };
    let level = pick(&[2, 2, 2, 2, 1, 3], random);
    plan.schedule(at, Fault::Ask(who, NodeCommand::RaiseLevel(level)));
}

fn fixed_mix(seed: u64, random: &mut Random) -> Plan {
    let mut plan = Plan::quiet(&format!("mix-{seed}"), seed, pick(&[3, 5], random));
    let kinds = [
        Kind::Partition,
        Kind::HealAll,
        Kind::Crash,
        Kind::Pause,
        Kind::CutAll,
    ];
    add_faults(&mut plan, &kinds, 1_500, random);
    plan
}

/// Overlapping elections: leaders are paused one after the other on a slow network, and voters
/// crash in the middle of a vote and restart before the election is decided.
fn election_storm(seed: u64, random: &mut Random) -> Plan {
    let nodes = pick(&[3, 5, 5], random);
    let mut plan = Plan::quiet(&format!("storm-{seed}"), seed, nodes);
    plan.network.latency_min = us(random.within(200..=10_000));
    plan.network.latency_max = us(random.within(20_000..=60_000));
    plan.disk.sync_max = us(random.within(2_000..=60_000));
    let mut at = 3_000;
    let heal = 18_000;
    (plan.heal, plan.end) = (Some(ms(heal)), ms(45_000));
    while at < heal {
        for node in 1..=nodes {
            let moment = match random.below(3) {
                0 => continue,
                1 => pick(&[CrashPoint::Vote(1), CrashPoint::VoteSent(1)], random),
                _ => CrashPoint::Synced(small_count(random)),
            };
            let crash = Crash {
                moment,
                restart: Some(ms(random.within(1..=60))),
                ..Crash::default()
            };
            plan.schedule(at, Fault::Crash(Who::Node(node), crash));
        }
        let pause = Fault::Pause(Who::LEADER);
        plan.schedule_for(at, pause, random.within(300..=1_200));
        at += random.within(800..=2_500);
    }
    make_witness(&mut plan, 300, random);
    plan
}

/// Hostile peers in an otherwise healthy cluster, so they cause any violation. None of them has a
/// vote, since Raft does not tolerate Byzantine voters.
fn hostile(seed: u64, random: &mut Random) -> Plan {
    let voters = pick(&[3, 5], random);
    let learners = random.within(1..=4);
    let mut plan = Plan::quiet(&format!("hostile-{seed}"), seed, voters + learners);
    plan.voters = voters;
    plan.set("voter_management.target", voters, None);
    plan.network.latency_max = us(random.within(500..=10_000));
    plan.workload.interval = ms(random.within(20..=200));
    let heal = random.within(20_000..=60_000);
    (plan.heal, plan.end) = (Some(ms(heal)), ms(heal + 60_000));
    // At most one of each kind: only the quorum protects against colluding peers.
    let copy = Hostile::CopyOf(0);
    let mut kinds = [Hostile::Member, Hostile::Removed, Hostile::Client, copy];
    random.shuffle(&mut kinds);
    for (node, kind) in (voters + 1..=voters + learners).zip(kinds) {
        let next_learner = voters + 1 + (node - voters) % learners;
        let (who, kind) = match kind {
            Hostile::Member | Hostile::Removed => (node, kind),
            Hostile::Client => (random.within(1..=voters), kind),
            Hostile::CopyOf(_) if learners == 1 => continue,
            Hostile::CopyOf(_) => (node, Hostile::CopyOf(next_learner)),
        };
        let at = random.within(5_000..=heal / 2);
        let time = random.within(1_000..=heal - at);
        plan.schedule_for(at, Fault::Hostile(Who::Node(who), kind), time);
    }
    add_services(&mut plan, 700);
    plan
}

/// How long a run must go on after the heal, so that the checkers which count from it can fail.
/// They allow more time after a hostile peer, and for gossip in a large cluster.
fn time_after_heal(plan: &Plan) -> Span {
    let is_hostile = |it: &ScheduledFault| matches!(it.fault, Fault::Hostile(..));
    match plan.faults.iter().any(is_hostile) || plan.nodes >= 16 {
        true => ms(60_000),
        false => ms(30_000),
    }
}

/// Picks one of the items.
fn pick<T: Copy>(items: &[T], random: &mut Random) -> T {
    items[random.index(items.len())]
}

/// Picks each of these kinds with the given chance.
fn subset(kinds: &[Kind], permille: u16, random: &mut Random) -> Vec<Kind> {
    let all = kinds.iter().copied();
    all.filter(|_| random.chance(permille)).collect()
}

/// Adds three phases: random faults; then, in half of the plans, a core of the nodes is repaired
/// and must make progress while the other faults persist; then everything heals.
fn add_faults(plan: &mut Plan, kinds: &[Kind], gap_ms: u64, random: &mut Random) {
    let mut at = random.within(1_000..=4_000);
    let faults_end = random.within(8_000..=25_000);
    let has_core = random.chance(500);
    let heal = faults_end + if has_core { CORE_MS } else { 0 };
    (plan.heal, plan.end) = (Some(ms(heal)), ms(heal).plus(time_after_heal(plan)));
    let mut chaos = Chaos::new(plan, random, kinds, faults_end);
    chaos.disturb_bootstrap();
    while at < faults_end && !kinds.is_empty() {
        let kind = pick(kinds, chaos.random);
        chaos.schedule(kind, at);
        at += chaos.random.within(1..=gap_ms * 2);
    }
    let lost = chaos.lost;
    if has_core {
        let core = core_of(plan, &lost, random);
        plan.schedule(faults_end, Fault::Mend(core));
    }
}

/// Picks a majority of the voters, preferring those that are not lost, and some other nodes.
fn core_of(plan: &Plan, lost: &[u64], random: &mut Random) -> Vec<Who> {
    let mut voters: Vec<u64> = (1..=plan.voters).collect();
    let majority = voters.len() / 2 + 1;
    random.shuffle(&mut voters);
    voters.sort_by_key(|voter| lost.contains(voter));
    voters.truncate(majority);
    let others = (1..=plan.nodes).filter(|node| !voters.contains(node));
    let mut core: Vec<u64> = others.filter(|_| random.chance(300)).collect();
    core.append(&mut voters);
    core.sort_unstable();
    core.into_iter().map(Who::Node).collect()
}

const fn ms(ms: u64) -> Span {
    Span::from_ms(ms)
}

const fn us(us: u64) -> Span {
    Span::from_us(us)
}

fn small_count(random: &mut Random) -> u32 {
    u32::try_from(random.within(1..=6)).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_always_stands_for_the_same_plan_and_seeds_differ() {
        assert_eq!(expand(7), expand(7));
        let names: std::collections::BTreeSet<String> = (0..100).map(|s| expand(s).name).collect();
        assert!(names.len() > 50, "{}", names.len());
    }

    #[test]
    fn every_kind_of_fault_and_every_size_of_cluster_is_drawn() {
        let plans: Vec<Plan> = (0..300).map(expand).collect();
        for nodes in 1..=7 {
            assert!(
                plans.iter().any(|plan| plan.nodes == nodes),
                "{nodes} nodes"
            );
        }
        let texts: String = plans.iter().map(Plan::to_text).collect();
        for words in [
            " cut n",
            " cut all -> ",
            " -> all\n",
            " partition n",
            " partition leader + ",
            " heal\n",
            " crash leader",
            " crash n1, restart after",
            " torn, restart",
            " at persist ",
            " at vote ",
            " after vote ",
            " at sync ",
            " pause n2 for ",
            " network all delay ",
            " disk n3 slow ",
            " mend n",
            " loss ",
            " bandwidth ",
            " half-open ",
            " reject ",
            " backup\n",
            " on leader\n",
            "config raft.heartbeat_interval ",
            " reset ",
            " stall ",
            " silently",
            " keeping disk",
            " at new address",
            "config voter_management.target 0",
            "config raft.uncommitted_bytes_max ",
            "config raft.lease_drift_ppm ",
            "config witness true on n",
            "config control.role_lease ",
            "config bootstrap agreed",
            "config levels.max 1\n",
            "config levels.max 1 on n",
            " ask leader raise-level 2",
            " restart n1 older",
            " cpu n",
            " drift -",
            " jump ",
            " disk n2 stall for ",
            " disk n1 error",
            " bit flip",
            " rebuilt",
            " wiped",
            " join n",
            " leave n",
            " admit-node n",
            " ask leader transfer to n",
            " add-voter n",
            " remove-voter n",
            " set-state ",
            " set-state \"role/archive\" ",
            " drain\n",
            " end-drain\n",
            " pause-placement ",
            " resume-placement\n",
            " grant \"archive\" to n",
            " release \"primary\" under e",
            "\nsenders 1 every ",
            " removed for ",
            " with key of n",
            " hostile client of n",
        ] {
            assert!(texts.contains(words), "{words}");
        }
    }
}
