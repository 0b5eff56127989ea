//! The parser's state: the plan so far, and what validating it needs.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::seed::{Random, Seed, Stream};

use super::clause::{Clause, Parsed};
use super::problem::{Place, Problem};
use super::values::{self, Drawn};
use super::{FAULTS_MAX, Seeds};
use crate::plan::{Fault, Plan, ScheduledFault};
use crate::span::Span;

/// A plan under construction, with the source places of its parts.
pub(super) struct Draft {
    pub(super) plan: Plan,
    /// Draws the values of windows and the random nodes.
    pub(super) random: Random,
    /// Splits the voters into `minority` and `majority`. Drawn on first use in each event.
    pub(super) minority_seed: Option<u64>,
    pub(super) problems: Vec<Problem>,
    /// The conflict in the seed's first draw, if it had to draw again.
    pub(super) conflict: Option<Problem>,
    /// The place of each keyword that may appear only once.
    pub(super) declared: BTreeMap<&'static str, Place>,
    pub(super) seeds: Seeds,
    /// The time of the previous event in the text; `after` and `expect` count from it.
    pub(super) last_event: Drawn,
    /// The place and the time window of each fault in `plan.faults`.
    pub(super) scheduled_faults: Vec<(Place, Drawn)>,
    /// The places of the faults whose nodes the seed draws.
    pub(super) with_drawn_nodes: BTreeSet<Place>,
    /// The places of the repairs that name only fixed groups of nodes, such as `all`.
    pub(super) with_groups: BTreeSet<Place>,
    /// The place of each expectation in `plan.expect`.
    pub(super) expects: Vec<Place>,
    /// The place of each setting in `plan.settings`.
    pub(super) settings: Vec<Place>,
    /// The latest time that the text mentions; the default end follows from it.
    pub(super) latest: Span,
}

impl Draft {
    pub(super) fn new(seeds: Seeds, seed: u64) -> Draft {
        let mut plan = Plan::quiet("scenario", seed, 5);
        (plan.heal, plan.end) = (None, Span::ZERO);
        Draft {
            plan,
            random: Seed::from_number(seed).part(1).stream(Stream::Plan),
            minority_seed: None,
            problems: Vec::new(),
            conflict: None,
            declared: BTreeMap::new(),
            seeds,
            last_event: Drawn::default(),
            scheduled_faults: Vec::new(),
            with_drawn_nodes: BTreeSet::new(),
            with_groups: BTreeSet::new(),
            expects: Vec::new(),
            settings: Vec::new(),
            latest: Span::ZERO,
        }
    }

    /// Records a keyword, and rejects it if it appeared before.
    pub(super) fn declare_once(&mut self, word: &'static str, place: Place) -> Parsed<()> {
        if let Some(Place { line, .. }) = self.declared.get(word) {
            return Err(place.problem(format!("`{word}` already appears in line {line}")));
        }
        self.declared.insert(word, place);
        Ok(())
    }

    /// Parses a duration, or a window and draws from it.
    pub(super) fn window(&mut self, clause: &mut Clause<'_>) -> Parsed<Drawn> {
        let low = values::span(clause)?;
        Ok(match values::window_end(clause, "window", low)? {
            Some(high) => Drawn::from(low, high, &mut self.random),
            None => Drawn::fixed(low),
        })
    }

    /// Like [`Draft::window`], where only the drawn value matters.
    pub(super) fn span(&mut self, clause: &mut Clause<'_>) -> Parsed<Span> {
        Ok(self.window(clause)?.value)
    }

    /// Makes the default end of the run lie after `at`.
    pub(super) fn extend_to(&mut self, at: Span) {
        self.latest = self.latest.max(at);
    }

    pub(super) fn schedule(
        &mut self,
        place: Place,
        at: Drawn,
        fault: Fault,
        lasts: Option<Drawn>,
    ) -> Parsed<()> {
        if self.scheduled_faults.len() >= FAULTS_MAX {
            return Err(place.problem(format!("more than {FAULTS_MAX} events")));
        }
        let over = lasts.map_or(at, |lasts| at.plus(lasts));
        self.extend_to(over.high);
        self.scheduled_faults.push((place, at));
        self.plan.faults.push(ScheduledFault {
            at: at.value,
            fault,
            lasts: lasts.map(|lasts| lasts.value),
        });
        Ok(())
    }
}
