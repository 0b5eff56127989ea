//! Resolves an argument of the command line: a named scenario, a file, or the swarm.

use std::io::ErrorKind;
use std::path::Path;

use crate::plan::Plan;
use crate::scenario::{Limits, Scenario, ScenarioError, Seeds, nearest};
use crate::swarm::Area;
use crate::{mutants, scenarios, swarm};

/// The argument that selects random plans instead of a scenario.
pub const SWARM: &str = "swarm";

/// A source of one plan per seed.
#[derive(Clone, Debug)]
pub enum ResolvedInput {
    /// Random plans: those of `soak` with this focus.
    Swarm(Option<Area>),
    /// A built-in scenario, or a file.
    Text(Scenario),
}

impl ResolvedInput {
    /// Resolves an argument.
    ///
    /// # Errors
    /// It is neither a scenario nor a readable file of one.
    pub fn find(what: &str) -> Result<ResolvedInput, ScenarioError> {
        if let Some(swarm) = ResolvedInput::swarm(what) {
            return Ok(swarm);
        }
        if let Some(built_in) = scenarios::find(what) {
            return Ok(ResolvedInput::Text(built_in.read()?));
        }
        match Scenario::read(Path::new(what)) {
            Err(ScenarioError::File { source, .. }) if source.kind() == ErrorKind::NotFound => {
                let names = scenarios::ALL.iter().map(|it| it.name);
                Err(ScenarioError::Unknown {
                    what: what.to_string(),
                    near: nearest(what, names),
                })
            }
            read => read.map(ResolvedInput::Text),
        }
    }

    /// Whether an argument names a plan without a file.
    pub(crate) fn is_built_in(what: &str) -> bool {
        ResolvedInput::swarm(what).is_some() || scenarios::find(what).is_some()
    }

    /// Resolves `swarm`, or `swarm:AREA`.
    fn swarm(what: &str) -> Option<ResolvedInput> {
        let focus = match what.strip_prefix(SWARM)? {
            "" => None,
            rest => Some(Area::find(rest.strip_prefix(':')?)?),
        };
        Some(ResolvedInput::Swarm(focus))
    }

    /// The seeds that the scenario names; 1 for the swarm.
    #[must_use]
    pub fn seeds(&self) -> Seeds {
        match self {
            ResolvedInput::Swarm(_) => Seeds::one(1),
            ResolvedInput::Text(scenario) => scenario.seeds,
        }
    }

    /// Its plan under a seed.
    ///
    /// # Errors
    /// The values drawn for this seed make the scenario inconsistent, or this build lacks its
    /// mutant.
    pub fn plan(&self, seed: u64) -> Result<Plan, ScenarioError> {
        match self {
            ResolvedInput::Swarm(focus) => Ok(swarm::expand_for(seed, *focus)),
            ResolvedInput::Text(scenario) => {
                let mut plan = scenario.plan(seed)?;
                mutants::check(plan.mutant.as_deref()).map_err(ScenarioError::UnknownMutant)?;
                // The fingerprint in a file is that of its own seed.
                plan.fingerprint.take_if(|_| seed != scenario.seeds.first);
                Ok(plan)
            }
        }
    }

    /// A warning if the seed's first draw was invalid and it had to draw again.
    pub(crate) fn warning(&self, seed: u64) -> Option<String> {
        match self {
            ResolvedInput::Swarm(_) => None,
            ResolvedInput::Text(scenario) => scenario.warning(seed),
        }
    }

    /// The plan for a seed, checked against the limits of an engine.
    ///
    /// # Errors
    /// Every feature that the engine does not support, each with its position in the text.
    pub fn plan_within(&self, seed: u64, limits: &Limits) -> Result<Plan, ScenarioError> {
        let plan = match self {
            ResolvedInput::Swarm(focus) => {
                let text = swarm::expand_for(seed, *focus).to_text();
                Scenario::parse(SWARM, &text)?.plan_within(seed, limits)
            }
            ResolvedInput::Text(scenario) => scenario.plan_within(seed, limits),
        };
        Ok(plan?)
    }
}
