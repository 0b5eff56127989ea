//! Parses the actions of an event: `crash leader torn, restart after 3s`.

use super::clause::{Clause, Parsed};
use super::draft::Draft;
use super::nodes::{is_group, is_name};
use super::problem::{Place, Problem};
use super::values::{self, Drawn};
use crate::plan::{
    Change, Crash, CrashPoint, DiskOutcome, Fault, Hostile, Lasting, NetworkLinks, NodeCommand,
    RestartOptions, Who,
};

/// The words that begin an action.
pub(super) const VERBS: &str = "\
    crash kill restart pause resume partition cut isolate deafen mute heal mend latency delay \
    loss duplication duplicate reordering reorder spikes bandwidth network calm disk half-open \
    reset stall cpu slow clock drift flip hostile join leave ask transfer add remove promote \
    demote reject drain undrain rolling burst expect";

/// The words that may follow `crash`, for spelling suggestions.
const CRASH: &str = "\
    silently torn wiped rebuilt keeping losing maybe at after between restart for and then";

/// The faults of one action, one for each node that it names. They are all of one kind.
type Faults = Vec<Fault>;

impl Draft {
    /// Parses one action and schedules its faults at `at`.
    pub(super) fn action(
        &mut self,
        verb: &'static str,
        at: Drawn,
        place: Place,
        clause: &mut Clause<'_>,
    ) -> Parsed<()> {
        let mut names = clause
            .rest()
            .iter()
            .map(|it| it.text)
            .filter(|it| is_name(it));
        if matches!(verb, "restart" | "resume") && names.all(is_group) {
            self.with_groups.insert(place);
        }
        let faults = self.faults(verb, clause)?;
        let lasts = self.duration(verb, &faults, clause)?;
        let known = if verb == "crash" { CRASH } else { "for" };
        clause.end(known)?;
        for fault in faults {
            self.schedule(place, at, fault, lasts)?;
        }
        self.last_event = at;
        Ok(())
    }

    fn faults(&mut self, verb: &'static str, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let cut = |from, to| Fault::Cut(NetworkLinks::one_way(from, to));
        let isolate = |who| Fault::Cut(NetworkLinks::between(vec![who], vec![]));
        let ask = |command: NodeCommand| move |who| Fault::Ask(who, command.clone());
        Ok(match verb {
            "crash" => self.crash(DiskOutcome::Lost, clause)?,
            "kill" => self.crash(DiskOutcome::Kept, clause)?,
            "restart" => self.restart(clause)?,
            "pause" => each(self.node_list(clause)?, Fault::Pause),
            "resume" => each(self.node_list(clause)?, Fault::Resume),
            "partition" => vec![Fault::Partition(self.groups(clause)?)],
            "cut" => vec![Fault::Cut(self.links(clause)?)],
            "reject" => vec![Fault::Reject(self.links(clause)?)],
            "isolate" => each(self.node_list(clause)?, isolate),
            "deafen" => each(self.node_list(clause)?, |who| cut(vec![], vec![who])),
            "mute" => each(self.node_list(clause)?, |who| cut(vec![who], vec![])),
            "heal" => {
                let _ = clause.eat("partition");
                vec![Fault::Heal(self.links_or_all(clause)?)]
            }
            "disk" => self.disk(clause)?,
            "mend" => vec![Fault::Mend(self.node_list(clause)?)],
            "half-open" => vec![Fault::HalfOpen(self.links(clause)?)],
            "reset" => vec![Fault::Reset(self.links(clause)?)],
            "stall" | "burst" => vec![Fault::Stall(self.links(clause)?)],
            "cpu" | "slow" => self.slow_cpu(clause)?,
            "clock" => self.clock(clause)?,
            "drift" => {
                let _ = clause.eat("clock");
                drift(self.node_list(clause)?, clause)?
            }
            "flip" => {
                let _ = clause.eat("a");
                clause.require("bit")?;
                clause.require("on")?;
                each(self.node_list(clause)?, Fault::FlipBit)
            }
            "hostile" => self.hostile(clause)?,
            "join" => each(self.node_list(clause)?, Fault::Join),
            "leave" => each(self.node_list(clause)?, ask(NodeCommand::Leave)),
            "drain" => each(self.node_list(clause)?, ask(NodeCommand::Drain)),
            "undrain" => each(self.node_list(clause)?, ask(NodeCommand::EndDrain)),
            "rolling" => {
                clause.require("restart")?;
                let timeout = clause.after("timeout", values::span)?;
                vec![Fault::Ask(
                    Who::LEADER,
                    NodeCommand::RollingRestart(timeout),
                )]
            }
            "ask" => vec![Fault::Ask(self.one_node(clause)?, self.command(clause)?)],
            "add" | "promote" => self.change_voters(clause, NodeCommand::AddVoter)?,
            "remove" | "demote" => self.change_voters(clause, NodeCommand::RemoveVoter)?,
            "transfer" => self.transfer(clause)?,
            "calm" => vec![Fault::Calm(self.links_or_all(clause)?)],
            "network" => vec![Fault::Network(self.links(clause)?, self.change(clause)?)],
            property => {
                let (links, mut change) = (self.links(clause)?, Change::default());
                self.property(property, clause, &mut change)?;
                vec![Fault::Network(links, change)]
            }
        })
    }

    /// Parses an optional `for 4s`, and checks that the faults allow or require a duration.
    fn duration(
        &mut self,
        verb: &str,
        faults: &[Fault],
        clause: &mut Clause<'_>,
    ) -> Parsed<Option<Drawn>> {
        let lasting = faults.first().map_or(Lasting::Never, Fault::lasting);
        // After any other instant action, `for` is rejected like an unknown word.
        let explains_for = matches!(verb, "resume" | "flip" | "join" | "leave" | "disk");
        if lasting == Lasting::Never && !explains_for {
            return Ok(None);
        }
        let place = clause.place();
        match (lasting, clause.after("for", |it| self.window(it))?) {
            (Lasting::Never, Some(_)) => {
                Err(place.problem("this action is instant, so it takes no `for`"))
            }
            (Lasting::Always, None) => Err(clause.problem("expected `for` and how long it lasts")),
            (_, lasts) => Ok(lasts),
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
            Who::Node(node) => Ok(Fault::Ask(Who::LEADER, command(node))),
            Who::Role(_) => Err(needs_node_number(clause)),
        });
        asked.collect()
    }

    /// `transfer leadership from n1 to n2`.
    fn transfer(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let _ = clause.eat("leadership") || clause.eat("leader");
        let from = clause.after("from", |it| self.one_node(it))?;
        let command = NodeCommand::Transfer(clause.after("to", |it| self.numbered(it))?);
        Ok(vec![Fault::Ask(from.unwrap_or(Who::LEADER), command)])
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
        Ok(each(all, |who| Fault::Hostile(who, kind)))
    }

    /// `crash n1 at persist 3 torn, restart after 2s`.
    fn crash(&mut self, disk_outcome: DiskOutcome, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let all = self.node_list(clause)?;
        let mut crash = Crash {
            disk_outcome,
            ..Crash::default()
        };
        let mut restart = Drawn::default();
        while clause.peek().is_some() {
            if let Some(found) = self.disk_outcome(clause) {
                crash.disk_outcome = found;
            } else if clause.eat("for") || clause.eat_all("restart after") {
                restart = self.window(clause)?;
                crash.restart = Some(restart.value);
            } else if clause.eat("silently") || clause.eat("silent") {
                crash.silent = true;
            } else if clause.eat_all("between persist and send") {
                crash.moment = CrashPoint::Synced(1);
            } else if matches!(clause.word(), Some("at" | "after")) {
                crash.moment = moment_of(clause)?;
            } else if !clause.eat("and") && !clause.eat("then") && !clause.eat("disk") {
                clause.end(CRASH)?;
            }
        }
        self.extend_to(restart.high);
        Ok(each(all, |who| Fault::Crash(who, crash)))
    }

    /// Parses what a crash does to the disk, if the next words say so.
    fn disk_outcome(&mut self, clause: &mut Clause<'_>) -> Option<DiskOutcome> {
        if clause.eat_all("maybe torn") {
            return Some(match self.random.chance(500) {
                true => DiskOutcome::Torn,
                false => DiskOutcome::Lost,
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
        Ok(each(named, |who| Fault::Restart(who, back)))
    }

    /// `disk n1 slow 100ms for 3s`, `disk n1 stall for 2s`, `disk n1 error`, `disk n1 bit flip`.
    fn disk(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let all = self.node_list(clause)?;
        let known = "slow stall stalls error fails bit flip";
        Ok(match clause.one_of("a disk fault", known)? {
            "slow" => {
                let _ = clause.eat("by");
                let sync = self.span(clause)?;
                each(all, |who| Fault::SlowDisk(who, sync))
            }
            "stall" | "stalls" => each(all, Fault::StallDisk),
            "error" | "fails" => each(all, Fault::FailDisk),
            _ => {
                let _ = clause.eat("flip");
                each(all, Fault::FlipBit)
            }
        })
    }

    /// `cpu n1 slow 5ms for 10s`, `slow cpu n1 5ms`, `slow n1 by 5ms`.
    fn slow_cpu(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let _ = clause.eat("cpu");
        let all = self.node_list(clause)?;
        while clause.eat("slow") || clause.eat("by") {}
        let step = self.span(clause)?;
        Ok(each(all, |who| Fault::SlowCpu(who, step)))
    }

    /// `clock n3 drift +200ppm for 10s`, `clock n3 jump 2s`.
    fn clock(&mut self, clause: &mut Clause<'_>) -> Parsed<Faults> {
        let all = self.node_list(clause)?;
        if let "drift" | "drifts" = clause.one_of("a clock fault", "drift drifts jump jumps")? {
            return drift(all, clause);
        }
        let span = self.span(clause)?;
        Ok(each(all, |who| Fault::Jump(who, span)))
    }

    /// Parses one node that is named by its number.
    pub(super) fn numbered(&mut self, clause: &mut Clause<'_>) -> Parsed<u64> {
        match self.one_node(clause)? {
            Who::Node(node) => Ok(node),
            Who::Role(_) => Err(needs_node_number(clause)),
        }
    }
}

/// One fault for each node.
fn each<T>(nodes: Vec<T>, fault: impl Fn(T) -> Fault) -> Faults {
    nodes.into_iter().map(fault).collect()
}

/// `by +200ppm`.
fn drift(nodes: Vec<Who>, clause: &mut Clause<'_>) -> Parsed<Faults> {
    let _ = clause.eat("by");
    let ppm = values::ppm(clause)?;
    Ok(each(nodes, |who| Fault::Drift(who, ppm)))
}

fn needs_node_number(clause: &Clause<'_>) -> Problem {
    clause.rejected("a Raft role is known only during the run; name a node")
}

/// `at persist 3`, `at 2nd vote`, `after vote`, `at sync`.
fn moment_of(clause: &mut Clause<'_>) -> Parsed<CrashPoint> {
    let is_after = clause.eat("after");
    let _ = is_after || clause.eat("at");
    let _ = clause.eat("its") || clause.eat("the");
    let before = values::ordinal(clause);
    let known = match is_after {
        true => "vote",
        false => "persist vote sync",
    };
    let word = clause.one_of("a crash point", known)?;
    let nth = before.or_else(|| values::ordinal(clause)).unwrap_or(1);
    Ok(match word {
        "persist" => CrashPoint::Persist(nth),
        "sync" => CrashPoint::Synced(nth),
        _ if is_after => CrashPoint::VoteSent(nth),
        _ => CrashPoint::Vote(nth),
    })
}
