//! Parses expectations: `expect leader within 2s`.

use quorate_core::membership::State;

use super::clause::{Clause, Parsed, known};
use super::draft::Draft;
use super::nodes::is_name;
use super::problem::Place;
use super::values;
use crate::expect::{Claim, Count, Expectation, Observers, Process, RouteKind, When};
use crate::span::Span;

/// The words an expectation may begin with.
const CLAIMS: &str = "\
    leader no same new terms leaders acknowledged stale lost suspicions deaths gap alive \
    suspected dead left converged running down halted corrupt refused answered gone route \
    sessions transactions rolling";
/// The words that may follow a claim.
const TAIL: &str = "within by until for since of everywhere somewhere on";

impl Draft {
    /// Reads one expectation; its `within` counts from the event before it in the text.
    pub(super) fn expectation(&mut self, place: Place, clause: &mut Clause<'_>) -> Parsed<()> {
        let claim = self.claim(clause)?;
        let (mut when, mut since, mut lasts) = (None, self.last_event.value, None);
        let mut word = clause.place();
        while clause.peek().is_some() {
            word = clause.place();
            let is_timed = when.is_some() || lasts.is_some();
            if is_timed && !matches!(clause.word(), Some("since")) {
                return Err(word.problem("this expectation already has a time"));
            }
            if clause.eat("within") {
                when = Some(When::Within(values::span(clause)?));
            } else if clause.eat("by") {
                when = Some(When::By(values::span(clause)?));
            } else if clause.eat("until") {
                when = Some(When::Until(values::span(clause)?));
            } else if clause.eat("for") {
                lasts = Some(values::span(clause)?);
            } else if clause.eat("since") {
                since = values::span(clause)?;
            } else {
                clause.end(TAIL)?;
            }
        }
        let when = lasts.map(|lasts| When::Until(since.plus(lasts))).or(when);
        let when =
            when.unwrap_or_else(|| Expectation::default_when(&claim, Span::from_ns(u64::MAX)));
        let expectation = Expectation { claim, since, when };
        if expectation.deadline() < since {
            let what = format!("the deadline is before the event it follows, at {since}");
            return Err(word.conflict(what));
        }
        self.expect(place, expectation);
        Ok(())
    }

    /// `at 9s expect leader`: what must hold at that moment, or `within` or `for` a time after it.
    pub(super) fn expectation_at(
        &mut self,
        at: Span,
        place: Place,
        clause: &mut Clause<'_>,
    ) -> Parsed<()> {
        let claim = self.claim(clause)?;
        let (since, when) = if clause.eat("within") {
            (at, When::Within(values::span(clause)?))
        } else if clause.eat("for") {
            (at, When::Until(at.plus(values::span(clause)?)))
        } else {
            (self.last_event.value.min(at), When::By(at))
        };
        clause.end("within for everywhere somewhere on of")?;
        self.expect(place, Expectation { claim, since, when });
        Ok(())
    }

    fn expect(&mut self, place: Place, expectation: Expectation) {
        let deadline = expectation.deadline();
        if deadline.ns() < u64::MAX {
            self.extend_to(deadline);
        }
        self.expects.push(place);
        self.plan.expect.push(expectation);
    }

    fn claim(&mut self, clause: &mut Clause<'_>) -> Parsed<Claim> {
        let word = clause.one_of("an expectation", CLAIMS)?;
        if let Some(state) = Process::find(word) {
            return Ok(Claim::Process(state, self.one_node(clause)?));
        }
        Ok(match word {
            "leader" if clause.word().is_some_and(is_name) => {
                Claim::Leader(Some(self.one_node(clause)?))
            }
            "leader" => Claim::Leader(None),
            "no" => return self.negated_claim(clause),
            "same" => clause.require("leader").map(|()| Claim::SameLeader)?,
            "new" => clause.require("leader").map(|()| Claim::NewLeader)?,
            "acknowledged" if clause.eat("lost") => counted(Count::Lost, clause)?,
            "lost" => counted(Count::Lost, clause)?,
            "acknowledged" => {
                let _ = clause.eat("writes");
                counted(Count::Acknowledged, clause)?
            }
            "stale" => {
                let _ = clause.eat("refused");
                counted(Count::Stale, clause)?
            }
            "refused" if clause.eat("stale") => counted(Count::Stale, clause)?,
            "refused" => {
                let tail = clause.word().and_then(|word| known(word, TAIL));
                let is_why = clause.peek().is_some() && tail.is_none();
                let _ = clause.eat("as") || clause.eat("because");
                let why = is_why.then(|| values::name(clause, "a reason", 80));
                Claim::Refused(why.transpose()?)
            }
            "answered" => Claim::Answered,
            "terms" if clause.eat("led") => counted(Count::Leaders, clause)?,
            "terms" => counted(Count::Terms, clause)?,
            "leaders" => counted(Count::Leaders, clause)?,
            "suspicions" => counted(Count::Suspicions, clause)?,
            "deaths" => counted(Count::Deaths, clause)?,
            "sessions" => match clause.one_of("what to count", "lost saved")? {
                "lost" => counted(Count::SessionsLost, clause)?,
                _ => counted(Count::SessionsSaved, clause)?,
            },
            "transactions" => {
                clause.one_of("what to count", "committed")?;
                counted(Count::TransactionsCommitted, clause)?
            }
            "rolling" => {
                clause.one_of("what to count", "restarts")?;
                counted(Count::RollingRestarts, clause)?
            }
            "gap" => Claim::Gap(values::compare(clause), values::span(clause)?),
            "converged" => Claim::Converged,
            "route" => {
                let (from, to) = (self.one_node(clause)?, self.one_node(clause)?);
                if from == to {
                    return Err(clause.last_place().conflict("a node always reaches itself"));
                }
                let kinds = "direct relayed through";
                let kind = match clause.one_of("a route", kinds)? {
                    "direct" => RouteKind::Direct,
                    "relayed" => RouteKind::Relayed,
                    _ => RouteKind::Through(self.one_node(clause)?),
                };
                Claim::Route(from, to, kind)
            }
            "alive" => self.member_state_claim(State::Alive, clause)?,
            "suspected" => self.member_state_claim(State::Suspect, clause)?,
            "dead" => self.member_state_claim(State::Dead, clause)?,
            _ => self.member_state_claim(State::Left, clause)?,
        })
    }

    fn member_state_claim(&mut self, belief: State, clause: &mut Clause<'_>) -> Parsed<Claim> {
        let of = self.one_node(clause)?;
        let by = if clause.eat("somewhere") {
            Observers::Somewhere
        } else if clause.eat("on") {
            Observers::On(self.one_node(clause)?)
        } else {
            let _ = clause.eat("everywhere");
            Observers::Everywhere
        };
        Ok(Claim::Belief(belief, of, by))
    }

    fn negated_claim(&mut self, clause: &mut Clause<'_>) -> Parsed<Claim> {
        let known = "leader suspicion suspicions death deaths";
        let belief = match clause.one_of("a word after `no`", known)? {
            "leader" => return Ok(Claim::NoLeader),
            "death" | "deaths" => State::Dead,
            _ => State::Suspect,
        };
        let of = clause.after("of", |it| self.one_node(it))?;
        Ok(Claim::Never(belief, of))
    }
}

fn counted(what: Count, clause: &mut Clause<'_>) -> Parsed<Claim> {
    let compare = values::compare(clause);
    let number = values::number(clause, "a number", 0, u64::MAX)?;
    Ok(Claim::Count(what, compare, number))
}
