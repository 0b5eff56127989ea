//! Parse errors: all problems of a scenario, each with its place in the text.

use std::fmt::{self, Write};

use strsim::osa_distance;

/// At most this many problems are listed; the rest are only counted.
pub(super) const PROBLEMS_MAX: usize = 50;

/// A position in a text. Lines and columns count from 1, columns in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The line.
    pub line: usize,
    /// The column of its first character.
    pub column: usize,
    /// How many characters it has.
    pub width: usize,
}

impl Place {
    /// The beginning of a text.
    pub const START: Place = Place {
        line: 1,
        column: 1,
        width: 1,
    };

    /// Creates a problem at this place.
    #[must_use]
    pub fn problem(self, what: impl Into<String>) -> Problem {
        Problem {
            place: self,
            what: what.into(),
            is_conflict: false,
        }
    }

    /// Creates a problem that a different draw of times or nodes might avoid.
    pub(super) fn conflict(self, what: impl Into<String>) -> Problem {
        Problem {
            is_conflict: true,
            ..self.problem(what)
        }
    }
}

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The token that the problem is about.
    pub place: Place,
    /// What is wrong, and what to write instead.
    pub what: String,
    /// Whether it concerns times or nodes that the seed may have drawn.
    pub(super) is_conflict: bool,
}

/// Everything that is wrong with one text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problems {
    /// The file's name.
    pub file: String,
    /// Each problem with its source line.
    pub all: Vec<(Problem, String)>,
    /// How many further problems are not listed.
    pub more: usize,
}

impl Problems {
    /// Sorts the problems by place, removes duplicates and attaches the source lines.
    #[must_use]
    pub fn new(file: &str, text: &str, mut found: Vec<Problem>) -> Problems {
        found.sort_by(|one, two| (one.place, &one.what).cmp(&(two.place, &two.what)));
        found.dedup();
        let more = found.len().saturating_sub(PROBLEMS_MAX);
        found.truncate(PROBLEMS_MAX);
        let lines: Vec<&str> = text.lines().collect();
        let with_line = |problem: Problem| {
            let line = lines.get(problem.place.line.wrapping_sub(1)).copied();
            let line = line.unwrap_or_default().chars().take(LINE_CHARS_MAX);
            let line = line.map(|c| if c.is_control() { ' ' } else { c });
            (problem, line.collect())
        };
        Problems {
            file: file.to_string(),
            all: found.into_iter().map(with_line).collect(),
            more,
        }
    }
}

/// Source lines are truncated to this many characters.
const LINE_CHARS_MAX: usize = 200;

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        for (problem, line) in &self.all {
            let Place { column, width, .. } = problem.place;
            let number = problem.place.line;
            let _ = writeln!(text, "{}:{number}:{column}: {}", self.file, problem.what);
            let shown = line.chars().count();
            if shown == 0 || column > shown {
                continue;
            }
            let carets = width.clamp(1, (shown + 1).saturating_sub(column).max(1));
            let _ = writeln!(text, "  {line}");
            let _ = writeln!(text, "  {}{}", " ".repeat(column - 1), "^".repeat(carets));
        }
        if self.more > 0 {
            let _ = writeln!(text, "and {} more", self.more);
        }
        f.write_str(text.trim_end())
    }
}

impl std::error::Error for Problems {}

/// The known word that is closest to a misspelled one, if any is close enough.
#[must_use]
pub fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let length = word.chars().count();
    if length > WORD_MAX {
        return None;
    }
    let distance_max = (length / 3).clamp(1, 3);
    let known = known.into_iter().map(|it| (osa_distance(&word, it), it));
    let (distance, found) = known.min_by_key(|(distance, _)| *distance)?;
    (distance <= distance_max).then_some(found)
}

/// Longer words are not compared.
const WORD_MAX: usize = 40;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_close_word_is_found_and_a_distant_one_is_not() {
        let known = ["partition", "pause", "crash", "restart"];
        assert_eq!(nearest("partiton", known), Some("partition"));
        assert_eq!(nearest("Crsah", known), Some("crash"));
        assert_eq!(nearest("explode", known), None);
        assert_eq!(nearest(&"x".repeat(1_000_000), known), None);
    }

    #[test]
    fn problems_come_in_order_with_their_line_and_a_caret() {
        let problem = |line, column, what: &str| Problem {
            is_conflict: false,
            place: Place {
                line,
                column,
                width: 4,
            },
            what: what.to_string(),
        };
        let found = vec![problem(2, 1, "late"), problem(1, 3, "early")];
        let text = Problems::new("a.scenario", "ab cdef\nxyz", found).to_string();
        let expected = "a.scenario:1:3: early\n  ab cdef\n    ^^^^\n\
                        a.scenario:2:1: late\n  xyz\n  ^^^";
        assert_eq!(text, expected);
    }
}
