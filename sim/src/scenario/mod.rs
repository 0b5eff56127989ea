//! The scenario language: people write scenarios in it, and generated plans are printed in it.
//!
//! ```text
//! text ── lex ── parse ──► Draft ── check ──► Plan ── print ──► text
//! ```
//!
//! A scenario may contain random choices, such as a time window or a random node. Parsing it with a
//! seed draws them and gives a plan, which is fully determined and can be printed again.
//! `docs/scenarios.md` is the manual.
//!
//! * I1: parsing is total: any input gives a plan or a list of problems, in bounded memory.
//! * I2: all problems of a text are reported at once, each with its line and column.
//! * I3: parsing a printed plan gives the same plan.

mod actions;
mod check;
mod clause;
mod commands;
mod draft;
mod expectations;
mod lex;
mod network;
mod nodes;
mod parse;
mod print;
mod problem;
mod senders;
mod settings;
#[cfg(test)]
mod tests;
mod values;

use std::io::Read;
use std::path::Path;

pub use self::check::recovered_by;
use self::draft::Draft;
pub use self::problem::{Place, Problem, Problems, nearest};
pub use self::settings::{NET, address, config};
use crate::expect::Expectation;
use crate::plan::{Fault, Plan};
use crate::span::Span;

/// The largest scenario file that is accepted.
pub const FILE_BYTES_MAX: usize = 1 << 20;
/// The most characters in the name of a scenario.
pub(crate) const NAME_MAX: usize = 80;
/// The most faults that one scenario may schedule.
pub const FAULTS_MAX: usize = 10_000;

/// The range of seeds that a scenario runs with, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seeds {
    /// The first seed.
    pub first: u64,
    /// The last seed, inclusive.
    pub last: u64,
}

impl Seeds {
    /// A range of one seed.
    #[must_use]
    pub fn one(seed: u64) -> Seeds {
        Seeds {
            first: seed,
            last: seed,
        }
    }
}

/// What an engine does not support. Each function returns the reason if its input is unsupported.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The engine's name, for error messages.
    pub engine: &'static str,
    /// Checks a fault.
    pub fault: fn(&Fault) -> Option<&'static str>,
    /// Checks an expectation of a run that ends at the given time.
    pub claim: fn(&Expectation, Span) -> Option<&'static str>,
    /// Checks the header lines of a plan, and returns each unsupported keyword with the reason.
    pub head: fn(&Plan) -> Vec<(&'static str, &'static str)>,
}

/// A valid scenario text, from which a plan can be made for any seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scenario {
    file: String,
    text: String,
    /// The seeds it names; 1 if it names none.
    pub seeds: Seeds,
    /// The name from its `scenario` line.
    pub name: String,
    /// The description from its `about` line.
    pub about: String,
}

/// Why a scenario could not be loaded or saved.
#[derive(Debug, thiserror::Error)]
pub enum ScenarioError {
    /// The file cannot be read or written.
    #[error("{path}: {source}")]
    File {
        /// The file.
        path: String,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The file is too large.
    #[error("{path}: a scenario has at most {FILE_BYTES_MAX} bytes")]
    TooLarge {
        /// The file.
        path: String,
    },
    /// The file is not UTF-8.
    #[error("{path}:{line}: this is not UTF-8 text")]
    NotText {
        /// The file.
        path: String,
        /// The first line with invalid UTF-8.
        line: usize,
    },
    /// There is no scenario of that name, and no such file.
    #[error("no scenario `{what}`, and no such file{}", near.map_or_default(|near| {
        format!("; did you mean `{near}`?")
    }))]
    Unknown {
        /// The name.
        what: String,
        /// The built-in scenario with the most similar name.
        near: Option<&'static str>,
    },
    /// The scenario names a mutant that this build lacks.
    #[error("{0}")]
    UnknownMutant(String),
    /// The text is not a valid scenario.
    #[error(transparent)]
    Malformed(#[from] Problems),
}

impl Scenario {
    /// Parses a scenario; `file` labels the problems.
    ///
    /// # Errors
    /// All problems of the text.
    pub fn parse(file: &str, text: &str) -> Result<Scenario, Problems> {
        let (plan, seeds) = finish(file, text, parse::parse(text, None))?;
        Ok(Scenario {
            file: file.to_string(),
            text: text.to_string(),
            seeds,
            name: plan.name,
            about: plan.about,
        })
    }

    /// Reads a file, or for `-` the standard input.
    ///
    /// # Errors
    /// [`ScenarioError`] says which file and why.
    pub fn read(path: &Path) -> Result<Scenario, ScenarioError> {
        let name = path.display().to_string();
        let failed = |source| ScenarioError::File {
            path: name.clone(),
            source,
        };
        let input: Box<dyn Read> = match path == Path::new("-") {
            true => Box::new(std::io::stdin()),
            false => Box::new(std::fs::File::open(path).map_err(failed)?),
        };
        let mut bytes = Vec::new();
        let most = FILE_BYTES_MAX as u64 + 1;
        input.take(most).read_to_end(&mut bytes).map_err(failed)?;
        if bytes.len() > FILE_BYTES_MAX {
            return Err(ScenarioError::TooLarge { path: name });
        }
        let text = String::from_utf8(bytes).map_err(|error| {
            let good = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            ScenarioError::NotText {
                path: name.clone(),
                line: 1 + good.iter().filter(|byte| **byte == b'\n').count(),
            }
        })?;
        Ok(Scenario::parse(&name, &text)?)
    }

    /// Makes the plan for a seed.
    ///
    /// # Errors
    /// The values drawn for this seed make the plan invalid.
    pub fn plan(&self, seed: u64) -> Result<Plan, Problems> {
        let draft = parse::parse(&self.text, Some(seed));
        finish(&self.file, &self.text, draft).map(|(plan, _)| plan)
    }

    /// A warning if the seed's first draw was invalid: the text allows fewer plans than it seems.
    pub(crate) fn warning(&self, seed: u64) -> Option<String> {
        let Problem { place, what, .. } = parse::parse(&self.text, Some(seed)).conflict?;
        let line = place.line;
        Some(format!(
            "seed {seed} drew again because of line {line}: {what}"
        ))
    }

    /// Makes the plan for a seed, and checks that the engine supports all of it.
    ///
    /// # Errors
    /// Everything that the engine does not support, each with its place in the text.
    pub fn plan_within(&self, seed: u64, limits: &Limits) -> Result<Plan, Problems> {
        let mut draft = parse::parse(&self.text, Some(seed));
        draft.check_limits(limits);
        finish(&self.file, &self.text, draft).map(|(plan, _)| plan)
    }
}

/// Returns the plan and the scenario's seeds, or the problems if there are any.
fn finish(file: &str, text: &str, draft: Draft) -> Result<(Plan, Seeds), Problems> {
    match draft.problems.is_empty() {
        true => Ok((draft.plan, draft.seeds)),
        false => Err(Problems::new(file, text, draft.problems)),
    }
}

impl Plan {
    /// Parses a plan, or a scenario with its first seed; `file` labels the problems.
    ///
    /// # Errors
    /// All problems of the text.
    pub fn from_text(file: &str, text: &str) -> Result<Plan, Problems> {
        finish(file, text, parse::parse(text, None)).map(|(plan, _)| plan)
    }

    /// Writes a plan file.
    ///
    /// # Errors
    /// [`ScenarioError::File`]. [`ScenarioError::TooLarge`] if the text exceeds the size limit.
    pub fn write(&self, path: &Path) -> Result<(), ScenarioError> {
        let (name, text) = (path.display().to_string(), self.to_text());
        if text.len() > FILE_BYTES_MAX {
            return Err(ScenarioError::TooLarge { path: name });
        }
        let done = path.parent().map_or(Ok(()), std::fs::create_dir_all);
        done.and_then(|()| std::fs::write(path, text))
            .map_err(|source| ScenarioError::File { path: name, source })
    }
}
