//! Prints a plan in the canonical form of the scenario language.
//!
//! * I1: parsing the text gives the same plan.

use std::fmt::{self, Display, Formatter, Write};

use quorate_core::membership::State;

use crate::expect::{Claim, Expectation, Observers, RouteKind, When, belief};
use crate::formatting::joined;
use crate::plan::{
    Change, CrashPoint, DiskOutcome, Fault, Hostile, NetworkLinks, NodeCommand, PartitionMember,
    Plan, Quality, RaftRole, ScheduledFault, Setting, Who,
};

impl Plan {
    /// The plan as text.
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        let _ = self.write_header(&mut text);
        let _ = self.write_body(&mut text);
        text
    }

    fn write_header(&self, text: &mut String) -> fmt::Result {
        writeln!(text, "scenario \"{}\"", self.name)?;
        if !self.about.is_empty() {
            writeln!(text, "about \"{}\"", self.about)?;
        }
        writeln!(text, "nodes {}\nvoters {}", self.nodes, self.voters)?;
        if !self.absent.is_empty() {
            let names: Vec<String> = self.absent.iter().map(|node| format!("n{node}")).collect();
            writeln!(text, "absent {}", names.join(" "))?;
        }
        if !self.zones.is_empty() {
            writeln!(text, "zones {}", self.zones.join(" "))?;
        }
        if self.discovery {
            writeln!(text, "discovery")?;
        }
        writeln!(text, "preset {}", self.preset.name())?;
        for Setting { key, value, node } in &self.settings {
            let on = node.map_or_default(|node| format!(" on n{node}"));
            writeln!(text, "config {key} {value}{on}")?;
        }
        writeln!(text, "seed {}\nnetwork {}", self.seed, self.network)?;
        for (links, change) in &self.link_profiles {
            writeln!(text, "network {links} {change}")?;
        }
        let (fastest, slowest) = (self.disk.sync_min, self.disk.sync_max);
        writeln!(text, "disk sync {fastest}..{slowest}")?;
        self.write_workload(text)?;
        write_optional(text, "mutant", self.mutant.as_ref())?;
        write_optional(text, "attack", self.attack.as_ref())?;
        write_optional(text, "attack every", self.attack_interval)?;
        write_optional(text, "fingerprint", self.fingerprint.as_ref())
    }

    fn write_workload(&self, text: &mut String) -> fmt::Result {
        let it = &self.workload;
        let (clients, every, from) = (it.clients, it.interval, it.begin);
        write!(text, "clients {clients} every {every} from {from}")?;
        if it.requests > 0 {
            write!(text, ", {} requests", it.requests)?;
        }
        writeln!(text, "\nzombies {}", it.zombies)?;
        let (readers, every) = (self.readers.readers, self.readers.interval);
        writeln!(text, "readers {readers} every {every}")?;
        match it.messages {
            Some(every) => writeln!(text, "messages every {every}")?,
            None => writeln!(text, "messages none")?,
        }
        if let Some(senders) = &it.senders {
            writeln!(text, "{senders}")?;
        }
        write_optional(text, "transactions every", it.transactions)?;
        if let Some(sessions) = &it.sessions {
            let (clients, every) = (sessions.clients, sessions.interval);
            writeln!(text, "sessions {clients} every {every}")?;
        }
        Ok(())
    }

    fn write_body(&self, text: &mut String) -> fmt::Result {
        if !self.faults.is_empty() {
            writeln!(text)?;
        }
        for scheduled in &self.faults {
            writeln!(text, "at {} {scheduled}", scheduled.at)?;
        }
        writeln!(text)?;
        for Expectation { claim, since, when } in &self.expect {
            write!(text, "expect {claim}")?;
            if *when != Expectation::default_when(claim, self.end) {
                write!(text, " {when}")?;
            }
            // Without `since`, the parser would count from the last event.
            if since.ns() > 0 || !self.faults.is_empty() {
                write!(text, " since {since}")?;
            }
            writeln!(text)?;
        }
        write_optional(text, "heal at", self.heal)?;
        writeln!(text, "end at {}", self.end)
    }
}

/// Writes the line `words value`, if there is a value.
fn write_optional(text: &mut String, words: &str, value: Option<impl Display>) -> fmt::Result {
    value.map_or(Ok(()), |value| writeln!(text, "{words} {value}"))
}

impl Display for ScheduledFault {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let lasts = self.lasts.map(|lasts| format!(" for {lasts}"));
        write!(f, "{}{}", self.fault, lasts.unwrap_or_default())
    }
}

impl Display for Fault {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let everywhere = NetworkLinks::default();
        match self {
            Fault::Cut(links) => write!(f, "cut {links}"),
            Fault::Reject(links) => write!(f, "reject {links}"),
            Fault::Heal(links) if *links == everywhere => f.write_str("heal"),
            Fault::Heal(links) => write!(f, "heal {links}"),
            Fault::Partition(groups) => {
                let group = |group: &Vec<PartitionMember>| match &group[..] {
                    [] => "nobody".to_string(),
                    group => joined(group, " "),
                };
                write!(f, "partition {}", joined(groups.iter().map(group), " | "))
            }
            Fault::Network(links, change) => write!(f, "network {links} {change}"),
            Fault::Calm(links) if *links == everywhere => f.write_str("calm"),
            Fault::Calm(links) => write!(f, "calm {links}"),
            Fault::Crash(who, crash) => {
                write!(f, "crash {who}{}", moment(crash.moment))?;
                if crash.disk_outcome != DiskOutcome::Lost {
                    write!(f, " {}", crash.disk_outcome.name())?;
                }
                f.write_str(if crash.silent { " silently" } else { "" })?;
                match crash.restart {
                    Some(after) => write!(f, ", restart after {after}"),
                    None => Ok(()),
                }
            }
            Fault::Restart(who, back) => {
                match who {
                    Some(who) => write!(f, "restart {who}")?,
                    None => f.write_str("restart all")?,
                }
                if let Some(disk_outcome) = back.disk_outcome {
                    write!(f, " {}", disk_outcome.name())?;
                }
                f.write_str(if back.older { " older" } else { "" })?;
                f.write_str(if back.moved { " at new address" } else { "" })
            }
            Fault::HalfOpen(links) => write!(f, "half-open {links}"),
            Fault::Reset(links) => write!(f, "reset {links}"),
            Fault::Stall(links) => write!(f, "stall {links}"),
            Fault::SlowCpu(who, step) => write!(f, "cpu {who} slow {step}"),
            Fault::Drift(who, ppm) => write!(f, "clock {who} drift {ppm}ppm"),
            Fault::Jump(who, span) => write!(f, "clock {who} jump {span}"),
            Fault::StallDisk(who) => write!(f, "disk {who} stall"),
            Fault::FailDisk(who) => write!(f, "disk {who} error"),
            Fault::FlipBit(who) => write!(f, "disk {who} bit flip"),
            Fault::Join(who) => write!(f, "join {who}"),
            Fault::Hostile(who, Hostile::Member) => write!(f, "hostile {who}"),
            Fault::Hostile(who, Hostile::Removed) => write!(f, "hostile {who} removed"),
            Fault::Hostile(who, Hostile::CopyOf(of)) => {
                write!(f, "hostile {who} with key of n{of}")
            }
            Fault::Hostile(who, Hostile::Client) => write!(f, "hostile client of {who}"),
            Fault::Ask(who, NodeCommand::Leave) => write!(f, "leave {who}"),
            Fault::Ask(who, command) => write!(f, "ask {who} {command}"),
            Fault::Pause(who) => write!(f, "pause {who}"),
            Fault::Resume(who) => write!(f, "resume {who}"),
            Fault::SlowDisk(who, sync) => write!(f, "disk {who} slow {sync}"),
            Fault::Mend(core) => write!(f, "mend {}", joined(core, " ")),
        }
    }
}

impl Display for Expectation {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.claim, self.when)?;
        match self.since.ns() {
            0 => Ok(()),
            _ => write!(f, " since {}", self.since),
        }
    }
}

impl Display for When {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            When::Within(span) => write!(f, "within {span}"),
            When::By(at) => write!(f, "by {at}"),
            When::Until(at) => write!(f, "until {at}"),
        }
    }
}

impl Display for Claim {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Count(what, compare, number) => {
                write!(f, "{} {} {number}", what.name(), compare.name())
            }
            Claim::Gap(compare, span) => write!(f, "gap {} {span}", compare.name()),
            Claim::Leader(None) => f.write_str("leader"),
            Claim::Leader(Some(who)) => write!(f, "leader {who}"),
            Claim::NoLeader => f.write_str("no leader"),
            Claim::SameLeader => f.write_str("same leader"),
            Claim::NewLeader => f.write_str("new leader"),
            Claim::Belief(state, of, by) => {
                write!(f, "{} {of} ", belief(*state))?;
                match by {
                    Observers::Everywhere => f.write_str("everywhere"),
                    Observers::Somewhere => f.write_str("somewhere"),
                    Observers::On(by) => write!(f, "on {by}"),
                }
            }
            Claim::Never(state, None) => write!(f, "no {}", never(*state)),
            Claim::Never(state, Some(of)) => write!(f, "no {} of {of}", never(*state)),
            Claim::Converged => f.write_str("converged"),
            Claim::Route(from, to, RouteKind::Direct) => write!(f, "route {from} {to} direct"),
            Claim::Route(from, to, RouteKind::Relayed) => write!(f, "route {from} {to} relayed"),
            Claim::Route(from, to, RouteKind::Through(relay)) => {
                write!(f, "route {from} {to} through {relay}")
            }
            Claim::Answered => f.write_str("answered"),
            Claim::Refused(None) => f.write_str("refused"),
            Claim::Refused(Some(why)) => write!(f, "refused \"{why}\""),
            Claim::Process(state, of) => write!(f, "{} {of}", state.name()),
        }
    }
}

impl Display for Who {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Who::Node(number) => write!(f, "n{number}"),
            Who::Role(RaftRole::Leader) => f.write_str("leader"),
            Who::Role(RaftRole::Follower) => f.write_str("follower"),
        }
    }
}

impl Display for PartitionMember {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            PartitionMember::One(who) => write!(f, "{who}"),
            PartitionMember::Others(count) => write!(f, "+ {count}"),
            PartitionMember::Rest => f.write_str("rest"),
        }
    }
}

impl Display for NetworkLinks {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let side = |side: &[Who]| match side {
            [] => "all".to_string(),
            side => joined(side, " "),
        };
        if *self == NetworkLinks::default() {
            return f.write_str("all");
        }
        let sign = if self.both { "<->" } else { "->" };
        write!(f, "{} {sign} {}", side(&self.from), side(&self.to))
    }
}

/// Properties that are zero are left out.
impl Display for Quality {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let some = |permille: u16| (permille > 0).then_some(permille);
        let properties = Change {
            latency: Some((self.latency_min, self.latency_max)),
            delay: (self.delay.ns() > 0).then_some(self.delay),
            loss_permille: some(self.loss_permille),
            duplication_permille: some(self.duplication_permille),
            reordering_permille: some(self.reordering_permille),
            spikes: some(self.spike_permille).map(|permille| (permille, self.spike)),
            bandwidth: (self.bandwidth > 0).then_some(self.bandwidth),
        };
        properties.fmt(f)
    }
}

impl Display for Change {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let latency = |(low, high)| match low == high {
            true => format!("latency {low}"),
            false => format!("latency {low}..{high}"),
        };
        let percentage =
            |name, permille: Option<u16>| permille.map(|it| format!("{name} {}", percent(it)));
        let spikes = |(permille, of)| format!("spikes {} of {of}", percent(permille));
        let properties = [
            self.latency.map(latency),
            self.delay.map(|delay| format!("delay {delay}")),
            percentage("loss", self.loss_permille),
            percentage("duplication", self.duplication_permille),
            percentage("reordering", self.reordering_permille),
            self.spikes.map(spikes),
            self.bandwidth.map(|it| format!("bandwidth {}", rate(it))),
        ];
        f.write_str(&joined(properties.iter().flatten(), " "))
    }
}

pub(super) fn percent(permille: u16) -> String {
    match permille % 10 {
        0 => format!("{}%", permille / 10),
        part => format!("{}.{part}%", permille / 10),
    }
}

fn rate(bytes: u64) -> String {
    match bytes {
        0 => "unlimited".to_string(),
        bytes if bytes.is_multiple_of(1_000_000) => format!("{}MB/s", bytes / 1_000_000),
        bytes if bytes.is_multiple_of(1_000) => format!("{}kB/s", bytes / 1_000),
        bytes => format!("{bytes}B/s"),
    }
}

fn moment(moment: CrashPoint) -> String {
    match moment {
        CrashPoint::Now => String::new(),
        CrashPoint::Persist(nth) => format!(" at persist {nth}"),
        CrashPoint::Vote(nth) => format!(" at vote {nth}"),
        CrashPoint::VoteSent(nth) => format!(" after vote {nth}"),
        CrashPoint::Synced(nth) => format!(" at sync {nth}"),
    }
}

fn never(state: State) -> &'static str {
    match state {
        State::Alive => "joining",
        State::Suspect => "suspicion",
        State::Dead => "death",
        State::Left => "leaving",
    }
}
