//! Parses the actions of an event: `crash leader torn, restart after 3s`.

use super::clause::{Clause, Parsed};
use super::draft::Draft;
use super::network;
use super::problem::{Place, Problem};
use super::values::{self, Drawn};
use crate::plan::{
    Change, Crash, CrashPoint, DiskOutcome, Fault, Hostile, Lasting, NetworkLinks, NodeCommand,
    RaftRole, RestartOptions, Who,
};

/// The words that begin an action.
pub(super) const VERBS: &str = "\
    crash kill restart pause resume partition cut isolate deafen mute heal mend latency delay \
    loss duplication duplicate reordering reorder spikes bandwidth network calm disk half-open \
    reset stall cpu slow clock drift flip hostile join leave ask transfer add remove promote \
    demote drain undrain rolling burst expect";

/// The words that may follow `crash`, for spelling suggestions.
const CRASH: &str = "\
    silently torn wiped rebuilt keeping losing maybe at after between restart for and then";

/// Faults, each with its duration if it has one.
type Faults = Vec<(Fault, Option<Drawn>)>;

impl Draft {
    /// Parses one action and schedules its faults at `at`.
    pub(super) fn action(
        &mut self,
        verb: &'static str,
        at: Drawn,
        place: Place,
        clause: &mut Clause<'_>,
    ) -> Parsed<()> {
        let faults = self.faults(verb, clause)?;
        let known = if verb == "crash" { CRASH } else { "for" };
        clause.end(known)?;
        for (fault, lasts) in faults {
            self.schedule(place, at, fault, lasts)?;
        }
        self.last_event = at;
        Ok(())
    }

    fn faults(&mut self, verb: &'static str, clause: &mut Clause<'_>) -> Parsed<Faults> {
        match verb {
            "crash" => self.crash(DiskOutcome::Lost, clause),
            "kill" => self.crash(DiskOutcome::Kept, clause),
            "restart" => self.restart(clause),
            "pause" => self.per_node(clause, Fault::Pause),
            "resume" => self.per_node(clause, Fault::Resume),
            "partition" => {
                let groups = self.groups(clause)?;
                self.lasting(clause, vec![Fault::Partition(groups)])
            }
            "cut" => {
                let links = self.links(clause)?;
                self.lasting(clause, vec![Fault::Cut(links)])
            }
            "isolate" => self.per_node(clause, |who| cut(vec![who], vec![], true)),
            "deafen" => self.per_node(clause, |who| cut(vec![], vec![who], false)),
            "mute" => self.per_node(clause, |who| cut(vec![who], vec![], false)),
            "heal" => {
                let _ = clause.eat("partition");
                Ok(vec![(Fault::Heal(self.links_or_all(clause)?), None)])
            }
            "disk" => self.disk(clause),
            "mend" => Ok(vec![(Fault::Mend(self.node_list(clause)?), None)]),
            "half-open" => Ok(vec![(Fault::HalfOpen(self.links(clause)?), None)]),
            "reset" => Ok(vec![(Fault::Reset(self.links(clause)?), None)]),
            "stall" | "burst" => {
                let links = self.links(clause)?;
                self.lasting(clause, vec![Fault::Stall(links)])
            }
            "cpu" | "slow" => self.slow_cpu(clause),
            "clock" => self.clock(clause),
            "drift" => self.drift(clause),
            "flip" => {
                let _ = clause.eat("a");
                clause.require("bit")?;
                clause.require("on")?;
                self.per_node(clause, Fault::FlipBit)
            }
            "hostile" => self.hostile(clause),
            "join" => self.per_node(clause, Fault::Join),
            "leave" => self.per_node(clause, |who| Fault::Ask(who, NodeCommand::Leave)),
            "ask" => {
                let who = self.one_node(clause)?;
                let command = self.command(clause)?;
                Ok(vec![(Fault::Ask(who, command), None)])
            }
            "add" | "promote" => self.change_voters(clause, NodeCommand::AddVoter),
            "remove" | "demote" => self.change_voters(clause, NodeCommand::RemoveVoter),
            "transfer" => self.transfer(clause),
            "drain" | "undrain" => Err(unsupported(clause, "drain a node")),
            "rolling" => {
                let what = "restart a cluster node by node; say `restart` for each";
                Err(unsupported(clause, what))
            }
            "calm" => Ok(vec![(Fault::Calm(self.links_or_all(clause)?), None)]),
            "network" => {
                let links = self.links(clause)?;
                let change = network::change(clause, &mut self.random)?;
                self.lasting(clause, vec![Fault::Network(links, change)])
            }
            property => {
                let (links, mut change) = (self.links(clause)?, Change::default());
                network::read(property, clause, &mut self.random, &mut change)?;
                self.lasting(clause, vec![Fault::Network(links, change)])
            }
        }
    }

    /// The named links, or all links if the clause names none.
    fn links_or_all(&mut self, clause: &mut Clause<'_>) -> Parsed<NetworkLinks> {
        match clause.peek() {
            None => Ok(NetworkLinks::default()),
            Some(_) => self.links(clause),
        }
    }

    /// `add voters n4 n5`, `demote n1`: sends the leader one command for each node.
    fn change_voters(
        &mut self,
        clause: &mut Clause<'_>,
        command: fn(u64) -> NodeCommand,
    ) -> Parsed<Faults> {
        let _ = clause.eat("voter") || clause.eat("voters");
        let whom = self.node_list(clause)?.into_iter();
        let asked = whom.map(|who| match who {
            Who::Node(node) => Ok((Fault::Ask(Who::Role(RaftRole::Leader), command(node)), None)),
            Who::Role(_) => Err(needs_node_number(clause)),
        });
        asked.collect()
    }

    /// `transfer leadership from n1 to n2`.
    fn transfer(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let _ = clause.eat("leadership") || clause.eat("leader");
        let who = match clause.eat("from") {
            true => self.one_node(clause)?,
            false => Who::Role(RaftRole::Leader),
        };
        let command = NodeCommand::Transfer(self.target(clause)?);
        Ok(vec![(Fault::Ask(who, command), None)])
    }

    fn per_node(
        &mut self,
        clause: &mut Clause<'_>,
        fault: impl Fn(Who) -> Fault,
    ) -> Parsed<Faults> {
        let all = self.node_list(clause)?;
        self.lasting(clause, all.into_iter().map(fault).collect())
    }

    /// `hostile n7`, `hostile n8 removed`, `hostile n9 with key of n6`, `hostile client of n2`.
    fn hostile(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let is_client = clause.eat_all("client of");
        let all = self.node_list(clause)?;
        let kind = match () {
            () if is_client => Hostile::Client,
            () if clause.eat("removed") => Hostile::Removed,
            () if clause.eat_all("with key of") => Hostile::CopyOf(self.numbered(clause)?),
            () => Hostile::Member,
        };
        let faults = all.into_iter().map(|who| Fault::Hostile(who, kind));
        self.lasting(clause, faults.collect())
    }

    /// Parses an optional `for 4s`, and checks that the faults allow or require a duration.
    fn lasting(&mut self, clause: &mut Clause<'_>, faults: Vec<Fault>) -> Parsed<Faults> {
        let place = clause.place();
        let lasts = if clause.eat("for") {
            Some(values::drawn(clause, &mut self.random)?)
        } else {
            None
        };
        let is_short = |fault: &Fault| fault.lasting() == Lasting::Never;
        if lasts.is_some() && faults.iter().any(is_short) {
            return Err(place.problem("this is over at once and cannot last `for` a time"));
        }
        let is_long = |fault: &Fault| fault.lasting() == Lasting::Always;
        if lasts.is_none() && faults.iter().any(is_long) {
            return Err(clause.problem("expected `for` and how long it lasts"));
        }
        Ok(faults.into_iter().map(|fault| (fault, lasts)).collect())
    }

    /// `crash n1 at persist 3 torn, restart after 2s`.
    fn crash(&mut self, disk_outcome: DiskOutcome, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let all = self.node_list(clause)?;
        let (mut moment, mut disk_outcome, mut restart) = (CrashPoint::Now, disk_outcome, None);
        let mut silent = false;
        while clause.peek().is_some() {
            if let Some(found) = self.disk_outcome(clause) {
                disk_outcome = found;
            } else if clause.eat("for") || clause.eat_all("restart after") {
                restart = Some(values::drawn(clause, &mut self.random)?);
            } else if clause.eat("silently") || clause.eat("silent") {
                silent = true;
            } else if clause.eat_all("between persist and send") {
                moment = CrashPoint::Synced(1);
            } else if matches!(clause.word(), Some("at" | "after")) {
                moment = moment_of(clause)?;
            } else if !clause.eat("and") && !clause.eat("then") && !clause.eat("disk") {
                clause.end(CRASH)?;
            }
        }
        if let Some(restart) = restart {
            self.extend_to(restart.high);
        }
        let restart = restart.map(|restart| restart.value);
        let crash = Crash {
            moment,
            disk_outcome,
            silent,
            restart,
        };
        let all = all.into_iter();
        Ok(all.map(|who| (Fault::Crash(who, crash), None)).collect())
    }

    /// Parses what a crash does to the disk, if the next words say so.
    fn disk_outcome(&mut self, clause: &mut Clause<'_>) -> Option<DiskOutcome> {
        if clause.eat_all("maybe torn") {
            let is_torn = self.random.chance(500);
            return Some(if is_torn {
                DiskOutcome::Torn
            } else {
                DiskOutcome::Lost
            });
        }
        clause.eat_any([
            ("torn record", DiskOutcome::Torn),
            ("torn", DiskOutcome::Torn),
            ("wiped", DiskOutcome::Wiped),
            ("rebuilt", DiskOutcome::Rebuilt),
            ("disk kept", DiskOutcome::Kept),
            ("keeping disk", DiskOutcome::Kept),
            ("kept", DiskOutcome::Kept),
            ("losing unsynced", DiskOutcome::Lost),
            ("unsynced tail lost", DiskOutcome::Lost),
            ("unsynced lost", DiskOutcome::Lost),
            ("disk wiped", DiskOutcome::Wiped),
        ])
    }

    /// `restart n3 wiped at new address`.
    fn restart(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let is_all = clause.peek().is_none() || clause.eat("all") || clause.eat("everyone");
        let named = match is_all {
            true => vec![None],
            false => self.node_list(clause)?.into_iter().map(Some).collect(),
        };
        let mut back = RestartOptions::default();
        while clause.peek().is_some() {
            if clause.eat_all("at new address")
                || clause.eat_all("at a new address")
                || clause.eat_all("with new address")
            {
                back.moved = true;
            } else if clause.eat("older") {
                back.older = true;
            } else if let Some(disk_outcome) = self.disk_outcome(clause) {
                back.disk_outcome = Some(disk_outcome);
            } else if !clause.eat("and") {
                clause.end("torn wiped rebuilt older at new address keeping losing")?;
            }
        }
        let all = named.into_iter();
        Ok(all.map(|who| (Fault::Restart(who, back), None)).collect())
    }

    /// `disk n1 slow 100ms for 3s`, `disk n1 stall for 2s`, `disk n1 error`, `disk n1 bit flip`.
    fn disk(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let all = self.node_list(clause)?.into_iter();
        let known = "slow stall stalls error fails bit flip";
        let faults: Vec<Fault> = match clause.one_of("what is wrong with the disk", known)? {
            "slow" => {
                let _ = clause.eat("by");
                let sync = values::drawn(clause, &mut self.random)?.value;
                all.map(|who| Fault::SlowDisk(who, sync)).collect()
            }
            "stall" | "stalls" => all.map(Fault::StallDisk).collect(),
            "error" | "fails" => all.map(Fault::FailDisk).collect(),
            _ => {
                let _ = clause.eat("flip");
                all.map(Fault::FlipBit).collect()
            }
        };
        self.lasting(clause, faults)
    }

    /// `cpu n1 slow 5ms for 10s`, `slow cpu n1 5ms`, `slow n1 by 5ms`.
    fn slow_cpu(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let _ = clause.eat("cpu");
        let all = self.node_list(clause)?.into_iter();
        while clause.eat("slow") || clause.eat("by") {}
        let step = values::drawn(clause, &mut self.random)?.value;
        self.lasting(clause, all.map(|who| Fault::SlowCpu(who, step)).collect())
    }

    /// `clock n3 drift +200ppm for 10s`, `clock n3 jump 2s`.
    fn clock(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let all = self.node_list(clause)?;
        match clause.one_of("what a clock does", "drift drifts jump jumps")? {
            "jump" | "jumps" => {
                let span = values::drawn(clause, &mut self.random)?.value;
                Ok(all
                    .into_iter()
                    .map(|who| (Fault::Jump(who, span), None))
                    .collect())
            }
            _ => self.drifting(all, clause),
        }
    }

    fn drift(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let _ = clause.eat("clock");
        let all = self.node_list(clause)?;
        self.drifting(all, clause)
    }

    fn drifting(&mut self, all: Vec<Who>, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let _ = clause.eat("by");
        let ppm = values::ppm(clause)?;
        let all = all.into_iter();
        self.lasting(clause, all.map(|who| Fault::Drift(who, ppm)).collect())
    }

    /// Parses an optional `to n2`.
    pub(super) fn target(&mut self, clause: &mut Clause<'_>) -> Parsed<Option<u64>> {
        if !clause.eat("to") {
            return Ok(None);
        }
        self.numbered(clause).map(Some)
    }

    pub(super) fn numbered(&mut self, clause: &mut Clause<'_>) -> Parsed<u64> {
        match self.one_node(clause)? {
            Who::Node(node) => Ok(node),
            Who::Role(_) => Err(needs_node_number(clause)),
        }
    }
}

/// An empty side is every node.
fn cut(from: Vec<Who>, to: Vec<Who>, both: bool) -> Fault {
    Fault::Cut(NetworkLinks { from, to, both })
}

/// The problem for a verb that is recognised but not implemented.
fn unsupported(clause: &Clause<'_>, what: &str) -> Problem {
    let place = clause.last_place();
    place.problem(format!("this build cannot {what}"))
}

fn needs_node_number(clause: &Clause<'_>) -> Problem {
    let place = clause.last_place();
    place.problem("a Raft role is known only during the run; name a node")
}

/// `at persist 3`, `at 2nd vote`, `after vote`, `at sync`.
fn moment_of(clause: &mut Clause<'_>) -> Parsed<CrashPoint> {
    let is_after = clause.eat("after");
    let _ = is_after || clause.eat("at");
    let _ = clause.eat("its") || clause.eat("the");
    let before = values::ordinal(clause);
    let known = if is_after {
        "vote"
    } else {
        "persist vote sync"
    };
    let word = clause.one_of("a moment of its work", known)?;
    let nth = before.or_else(|| values::ordinal(clause)).unwrap_or(1);
    Ok(match word {
        "persist" => CrashPoint::Persist(nth),
        "sync" => CrashPoint::Synced(nth),
        _ if is_after => CrashPoint::VoteSent(nth),
        _ => CrashPoint::Vote(nth),
    })
}
