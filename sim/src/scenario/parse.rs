//! Parses tokens into a plan: first the header lines, in any order, then the events in text order.
//!
//! A problem ends only its own clause, so one pass finds all problems.

use quorate_core::id::Zone;
use quorate_core::node::VOTERS_MAX;
use quorate_core::seed::{Seed, Stream};

use super::clause::{Clause, Parsed, known};
use super::draft::Draft;
use super::lex::{self, Token};
use super::problem::{Place, Problem, nearest};
use super::values::{self, Drawn};
use super::{FAULTS_MAX, NAME_MAX, Seeds, actions, network, senders};
use crate::plan::{NODES_MAX, Preset, SessionClients};
use crate::simulation;
use crate::span::Span;

/// The keywords that begin a header line, which is any line but an event.
const HEADER: &str = "\
    scenario about nodes voters zones preset config seed seeds network disk clients zombies \
    readers messages senders sessions transactions queries workload mutant attack fingerprint \
    absent discovery heal end";
/// The words that begin an event.
const EVENTS: &str = "at between after every expect";
/// Hosts send messages during the periodic check, so their interval is a multiple of this.
const CHECK_INTERVAL: Span = Span::from_ms(100);
/// The shortest interval between transactions, session requests or attacks.
const SERVICE_INTERVAL_MIN: Span = Span::from_ms(1);
/// The shortest pause of a client or a reader. An answer can be instant, so without a pause the
/// simulated time would never advance.
const PAUSE_MIN: Span = Span::from_us(100);
/// Other lines depend on these, so they are parsed first, in this order.
const FIRST: [&str; 3] = ["nodes", "voters", "zones"];
/// How many times a seed draws again if its values conflict with the text.
const OWN_SPARES: usize = 128;
/// If those conflict too, it tries the draws of the seeds in `0..SPARE_SEEDS`.
const SPARE_SEEDS: u64 = 256;

/// Parses a text with `seed`, or else with its own first seed. The draft holds the problems.
pub(super) fn parse(text: &str, seed: Option<u64>) -> Draft {
    let mut problems = Vec::new();
    let mut lines: Vec<Vec<Token<'_>>> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        match lex::line(number + 1, line) {
            Ok(tokens) if tokens.is_empty() => {}
            Ok(tokens) => lines.push(tokens),
            Err(problem) => problems.push(problem),
        }
    }
    let (seeds, seed_place) = seeds(&lines, &mut problems);
    let seed = seed.unwrap_or(seeds.first);
    let draw = |from: u64| {
        let mut draft = Draft::new(seeds, from);
        draft.plan.seed = seed;
        draft.problems.clone_from(&problems);
        draft.declared.extend(seed_place.map(|it| ("seed", it)));
        read_lines(draft, &lines)
    };
    let own = draw(seed);
    let has_drawn = || own.random.clone().word() != Draft::new(seeds, seed).random.word();
    if own.problems.is_empty() || own.problems.iter().any(|it| !it.is_conflict) || !has_drawn() {
        return own;
    }
    let mut random = Seed::from_number(seed).part(2).stream(Stream::Plan);
    let own_spares = std::iter::repeat_with(|| random.word()).take(OWN_SPARES);
    // All seeds try the same spares last, so if one spare gives a valid plan, every seed gets
    // one. Neighbouring seeds begin far apart, so that their plans differ.
    let first = seed % SPARE_SEEDS * 97;
    let shared = (first..first + SPARE_SEEDS).map(|it| it % SPARE_SEEDS);
    let mut spares = own_spares.chain(shared).map(draw);
    match spares.find(|it| it.problems.is_empty()) {
        Some(spare) => Draft {
            conflict: own.problems.into_iter().next(),
            ..spare
        },
        None => own,
    }
}

fn read_lines(mut draft: Draft, lines: &[Vec<Token<'_>>]) -> Draft {
    let first = |word: &str| FIRST.iter().position(|it| *it == word);
    let begins = |line: &[Token<'_>]| first(line[0].text).unwrap_or(FIRST.len());
    let mut header: Vec<&Vec<Token<'_>>> = lines.iter().filter(|line| is_header(line)).collect();
    header.sort_by_key(|line| begins(line));
    for line in header {
        let parsed = draft.header(line);
        draft.problems.extend(parsed.err());
        // Later header lines may name the voters.
        draft.default_voters();
    }
    for line in lines {
        let parsed = draft.event(line);
        draft.problems.extend(parsed.err());
    }
    draft.check();
    draft
}

fn is_header(line: &[Token<'_>]) -> bool {
    known(line[0].text, HEADER).is_some()
}

/// Parses the `seed` or `seeds` line, which is needed before anything is drawn.
fn seeds(lines: &[Vec<Token<'_>>], problems: &mut Vec<Problem>) -> (Seeds, Option<Place>) {
    let mut found: (Seeds, Option<Place>) = (Seeds::one(1), None);
    let is_seed = |line: &&Vec<Token<'_>>| matches!(line[0].text, "seed" | "seeds");
    for line in lines.iter().filter(is_seed) {
        let place = line[0].place;
        let read = match found.1 {
            Some(Place { line, .. }) => {
                Err(place.problem(format!("`seed` already appears in line {line}")))
            }
            None => seed_range(&mut Clause::new(line)),
        };
        match read {
            Ok(seeds) => found = (seeds, Some(place)),
            Err(problem) => problems.push(problem),
        }
    }
    found
}

/// `seed 7`, `seeds 1..200`.
fn seed_range(clause: &mut Clause<'_>) -> Parsed<Seeds> {
    clause.next();
    let first = values::number(clause, "a seed, a whole number", 0, u64::MAX)?;
    let at = clause.last_place();
    let last = match clause.eat("..") || clause.eat("to") {
        true => values::number(clause, "a seed, a whole number", 0, u64::MAX)?,
        false => first,
    };
    clause.end("to")?;
    if last < first {
        return Err(at.problem(format!("the seeds {first}..{last} are reversed")));
    }
    Ok(Seeds { first, last })
}

impl Draft {
    /// Parses a header line.
    fn header(&mut self, line: &[Token<'_>]) -> Parsed<()> {
        let mut clause = Clause::new(line);
        let word = clause.one_of("a line", HEADER)?;
        let place = line[0].place;
        if matches!(word, "seed" | "seeds") {
            return Ok(());
        }
        if word == "attack" && clause.word() == Some("every") {
            self.declare_once("attack every", place)?;
        } else if word != "config" && !(word == "network" && is_link_profile(line)) {
            self.declare_once(word, place)?;
        }
        match word {
            "scenario" => self.plan.name = values::name(&mut clause, "a name", NAME_MAX)?,
            "about" => self.plan.about = values::name(&mut clause, "a sentence", 200)?,
            "nodes" => {
                let what = "a number of nodes";
                self.plan.nodes = values::number(&mut clause, what, 1, NODES_MAX)?;
            }
            "voters" => self.voters(&mut clause)?,
            "absent" => loop {
                let node = self.numbered(&mut clause)?;
                self.plan.absent.insert(node);
                if clause.peek().is_none() {
                    break;
                }
            },
            "zones" => self.zones(&mut clause, place)?,
            "discovery" => self.plan.discovery = true,
            "preset" => {
                let preset = clause.one_of("a preset", "lan wan local")?;
                self.plan.preset = Preset::find(preset).unwrap_or(self.plan.preset);
            }
            "config" => self.setting(place, &mut clause)?,
            "network" => self.network(&mut clause)?,
            "disk" => self.disk_sync(&mut clause)?,
            "clients" => self.clients(&mut clause)?,
            "zombies" => self.plan.workload.zombies = clients(&mut clause)?,
            "readers" => self.readers(&mut clause)?,
            "messages" => self.messages(&mut clause)?,
            "senders" => self.plan.workload.senders = senders::read(&mut clause)?,
            "transactions" if clause.eat("none") => {}
            "transactions" => {
                clause.require("every")?;
                let every = self.span(&mut clause)?;
                self.plan.workload.transactions = Some(every.max(SERVICE_INTERVAL_MIN));
            }
            "sessions" => self.sessions(&mut clause)?,
            "queries" => return Err(place.problem("this build has no workload of queries")),
            "workload" => {
                let what = "use `clients`, `zombies`, `readers`, `messages`, `senders`, \
                            `transactions` or `sessions`";
                return Err(place.problem(what));
            }
            "mutant" => {
                let name = values::name(&mut clause, "a mutant name", 80)?;
                // Older files use the former name of this mutant.
                let name = name.replace("raises-level-unasked", "applies-unknown-level");
                self.plan.mutant = Some(name);
            }
            "attack" if clause.eat("every") => {
                let every = self.span(&mut clause)?;
                self.plan.attack_interval = Some(every.max(SERVICE_INTERVAL_MIN));
            }
            "attack" => self.plan.attack = Some(attack(&mut clause)?),
            "fingerprint" => {
                self.plan.fingerprint = Some(values::name(&mut clause, "a fingerprint", 80)?);
            }
            "heal" => {
                let at = self.moment(&mut clause)?;
                self.extend_to(at.high);
                self.plan.heal = Some(at.value);
            }
            _ => self.plan.end = self.moment(&mut clause)?.value,
        }
        clause.end("every requests on")
    }

    /// `at 20s`, or `20s`.
    fn moment(&mut self, clause: &mut Clause<'_>) -> Parsed<Drawn> {
        let _ = clause.eat("at");
        self.window(clause)
    }

    /// `disk sync 1ms..4ms`.
    fn disk_sync(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        clause.require("sync")?;
        let low = values::span(clause)?;
        let high = values::window_end(clause, "window", low)?.unwrap_or(low);
        (self.plan.disk.sync_min, self.plan.disk.sync_max) = (low, high);
        Ok(())
    }

    /// `messages every 200ms`, `messages none`.
    fn messages(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        if clause.eat("none") {
            self.plan.workload.messages = None;
            return Ok(());
        }
        clause.require("every")?;
        let every = self.span(clause)?;
        if every < CHECK_INTERVAL || !every.ns().is_multiple_of(CHECK_INTERVAL.ns()) {
            let what = format!("messages are sent at multiples of {CHECK_INTERVAL}, or `none`");
            return Err(clause.rejected(what));
        }
        self.plan.workload.messages = Some(every);
        Ok(())
    }

    fn voters(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        let voters = values::number(clause, "a number of voters", 1, VOTERS_MAX as u64)?;
        if voters > self.plan.nodes {
            let what = format!("{voters} voters, but only {} nodes", self.plan.nodes);
            return Err(clause.rejected(what));
        }
        self.plan.voters = voters;
        Ok(())
    }

    fn default_voters(&mut self) {
        if !self.declared.contains_key("voters") {
            self.plan.voters = self.plan.nodes.min(5);
        }
        self.plan.voters = self.plan.voters.min(self.plan.nodes);
    }

    fn zones(&mut self, clause: &mut Clause<'_>, place: Place) -> Parsed<()> {
        let mut zones = Vec::new();
        while clause.peek().is_some() {
            let name = values::name(clause, "a zone", 64)?;
            Zone::new(&name).map_err(|error| clause.rejected(error.to_string()))?;
            zones.push(name);
        }
        let (named, nodes) = (zones.len() as u64, self.plan.nodes);
        if named != nodes {
            let what = format!("{named} zones for {nodes} nodes; name one for each node");
            return Err(place.problem(what));
        }
        self.plan.zones = zones;
        Ok(())
    }

    /// `network latency 1ms..2ms`, for the whole network or for the named links.
    fn network(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        if clause.word().is_some_and(network::is_property) {
            let change = self.change(clause)?;
            self.plan.network = self.plan.network.with(&change);
        } else {
            let profile = (self.links(clause)?, self.change(clause)?);
            self.plan.link_profiles.push(profile);
        }
        Ok(())
    }

    /// `clients 2 every 150ms from 10s, 100 requests`.
    fn clients(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        self.plan.workload.clients = clients(clause)?;
        while clause.peek().is_some() {
            if clause.eat("every") {
                self.plan.workload.interval = self.span(clause)?.max(PAUSE_MIN);
            } else if clause.eat("from") {
                self.plan.workload.begin = self.span(clause)?;
            } else {
                let what = "`every` or `from` and a time, or a number of `requests`";
                self.plan.workload.requests = values::number(clause, what, 1, 1_000_000)?;
                clause.require("requests")?;
            }
        }
        Ok(())
    }

    /// `readers 2 every 50ms`.
    fn readers(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        self.plan.readers.readers = clients(clause)?;
        if clause.eat("every") {
            self.plan.readers.interval = self.span(clause)?.max(PAUSE_MIN);
        }
        Ok(())
    }

    /// `sessions 4 every 50ms`.
    fn sessions(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        let clients = clients(clause)?;
        let every = clause.after("every", |it| self.span(it))?;
        let interval = every.map_or(Span::from_ms(100), |it| it.max(SERVICE_INTERVAL_MIN));
        let sessions = SessionClients { clients, interval };
        self.plan.workload.sessions = (clients > 0).then_some(sessions);
        Ok(())
    }

    /// Parses an event line. Skips header lines and rejects unknown ones.
    fn event(&mut self, line: &[Token<'_>]) -> Parsed<()> {
        let mut clause = Clause::new(line);
        let place = line[0].place;
        let word = line[0].text;
        if is_header(line) {
            // The `expect` and `after` lines that follow a heal count from it.
            if let ("heal", Some(heal)) = (word, self.plan.heal) {
                self.last_event = Drawn::fixed(heal);
            }
            return Ok(());
        }
        let Some(word) = known(word, EVENTS) else {
            return Err(unknown_line(line));
        };
        clause.next();
        match word {
            "expect" => self.expectation(place, &mut clause),
            "every" => self.repeated(&mut clause),
            _ => {
                let time = clause.place();
                let at = self.when(word, &mut clause)?;
                self.actions(at, clause.rest(), time)
            }
        }
    }

    /// Parses the time of an event. `word` is `at`, `after` or `between`.
    fn when(&mut self, word: &str, clause: &mut Clause<'_>) -> Parsed<Drawn> {
        let place = clause.place();
        let mut at = self.window(clause)?;
        if word == "after" {
            at = self.last_event.plus(at);
        }
        if word == "between" {
            clause.require("and")?;
            let high = values::span(clause)?;
            if high < at.low {
                return Err(place.problem(format!("the window {} to {high} is reversed", at.low)));
            }
            at = Drawn::from(at.low, high, &mut self.random);
        }
        Ok(at)
    }

    /// `every 2s from 5s to 20s crash leader, restart after 500ms`.
    fn repeated(&mut self, clause: &mut Clause<'_>) -> Parsed<()> {
        let step = values::span(clause)?;
        let place = clause.last_place();
        clause.require("from")?;
        let from = values::span(clause)?;
        clause.require("to")?;
        let to = values::span(clause)?;
        if step == Span::ZERO || to < from {
            return Err(place.problem("the interval is zero, or `to` is before `from`"));
        }
        let mut at = from;
        while at <= to {
            let count = |draft: &Draft| draft.scheduled_faults.len() + draft.expects.len();
            let (before, problems) = (count(self), self.problems.len());
            self.actions(Drawn::fixed(at), clause.rest(), clause.place())?;
            // Each repetition would store its problems again, which can take gigabytes.
            if count(self) == before || self.problems.len() > problems {
                return Ok(());
            }
            if self.expects.len() > FAULTS_MAX {
                return Err(place.problem(format!("more than {FAULTS_MAX} expectations")));
            }
            at = at.plus(step);
        }
        Ok(())
    }

    /// Parses the actions of one event, separated by `;`. One without a verb reuses the last verb.
    fn actions(&mut self, at: Drawn, tokens: &[Token<'_>], place: Place) -> Parsed<()> {
        if tokens.is_empty() {
            return Err(place.problem("expected an action, found the end of the line"));
        }
        let mut last_verb = None;
        self.minority_seed = None;
        for tokens in tokens.split(|token| token.kind == lex::Kind::Symbol && token.text == ";") {
            let Some(first) = tokens.first() else {
                continue;
            };
            if tokens.iter().any(|it| super::nodes::is_drawn(it.text)) {
                self.with_drawn_nodes.insert(first.place);
            }
            let mut clause = Clause::new(tokens);
            let verb = match last_verb {
                Some(verb) if super::nodes::is_name(first.text) => Ok(verb),
                _ => clause.one_of("an action", actions::VERBS),
            };
            let parsed = verb.and_then(|verb| {
                last_verb = Some(verb);
                match verb {
                    "expect" => self.expectation_at(at.value, first.place, &mut clause),
                    _ => self.action(verb, at, first.place, &mut clause),
                }
            });
            self.problems.extend(parsed.err());
        }
        Ok(())
    }
}

fn clients(clause: &mut Clause<'_>) -> Parsed<u32> {
    if clause.eat("none") {
        return Ok(0);
    }
    let number = values::number(clause, "a number of clients", 0, 1_000)?;
    Ok(u32::try_from(number).unwrap_or(0))
}

/// Whether a `network` line describes particular links and not the whole network.
fn is_link_profile(line: &[Token<'_>]) -> bool {
    line.get(1)
        .is_some_and(|token| !network::is_property(token.text))
}

/// The problem for a line that begins with an unknown word.
fn unknown_line(line: &[Token<'_>]) -> Problem {
    let first = &line[0];
    let word = super::clause::excerpt(first.text);
    let (place, begins) = (first.place, HEADER.split(' ').chain(EVENTS.split(' ')));
    place.problem(match nearest(first.text, begins) {
        _ if known(first.text, actions::VERBS).is_some() => {
            format!("`{word}` needs a time; write `at 5s {word} …`")
        }
        Some(near) => format!("unknown keyword `{word}`; did you mean `{near}`?"),
        None => {
            let begins = format!("{EVENTS} {HEADER}").replace(' ', ", ");
            format!("unknown keyword `{word}`; a line begins with one of: {begins}")
        }
    })
}

/// Parses the name of an attack by hostile peers.
fn attack(clause: &mut Clause<'_>) -> Parsed<String> {
    let name = values::name(clause, "the name of an attack", 80)?;
    let all: Vec<&str> = simulation::attacks().collect();
    if all.contains(&name.as_str()) {
        return Ok(name);
    }
    let what = format!("unknown attack `{name}`; valid names: {}", all.join(", "));
    Err(clause.rejected(what))
}
