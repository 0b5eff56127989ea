//! Parses values: numbers, durations, percentages, rates and names.
//!
//! Most durations may be given as a window, `2s..5s`, from which the seed draws one value.

use quorate_core::seed::Random;

use super::clause::{Clause, Parsed, excerpt};
use super::lex::Kind;
use crate::expect::Compare;
use crate::span::Span;

/// A value drawn from a window, and the window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Drawn {
    /// The lower end of the window.
    pub(super) low: Span,
    /// The upper end, inclusive.
    pub(super) high: Span,
    /// The drawn value.
    pub(super) value: Span,
}

impl Drawn {
    /// A window of a single value.
    pub(super) fn fixed(value: Span) -> Drawn {
        let (low, high) = (value, value);
        Drawn { low, high, value }
    }

    /// Draws a value from `low..=high`.
    pub(super) fn from(low: Span, high: Span, random: &mut Random) -> Drawn {
        // A round window has round values, which are easier to read.
        let steps = [1_000_000, 1_000, 1];
        let fits = |step: &u64| low.ns().is_multiple_of(*step) && high.ns().is_multiple_of(*step);
        let step = steps.into_iter().find(fits).unwrap_or(1);
        let value = random.within(low.ns() / step..=high.ns() / step) * step;
        let value = Span::from_ns(value);
        Drawn { low, high, value }
    }

    /// Adds both the windows and the values.
    pub(super) fn plus(self, other: Drawn) -> Drawn {
        Drawn {
            low: self.low.plus(other.low),
            high: self.high.plus(other.high),
            value: self.value.plus(other.value),
        }
    }
}

/// Far longer than any run, and short enough that adding two does not overflow.
const SPAN_MAX: Span = Span::from_ms(1000 * 24 * 3_600_000);

/// Parses a duration.
///
/// # Errors
/// The next token is not a duration, or exceeds `SPAN_MAX`.
pub(super) fn span(clause: &mut Clause<'_>) -> Parsed<Span> {
    let found = clause.word().and_then(Span::parse);
    if found.is_some_and(|span| span > SPAN_MAX) {
        return Err(clause.problem("a time must not exceed 1000 days"));
    }
    let what = "a time with its unit, such as 1.5s, 200ms or 50us";
    clause.take(what, Span::parse)
}

/// Parses the upper end of a window, `..5s`. Returns `None` if no `..` follows.
///
/// # Errors
/// The end is not a duration, or the window is reversed.
pub(super) fn window_end(clause: &mut Clause<'_>, what: &str, low: Span) -> Parsed<Option<Span>> {
    let place = clause.last_place();
    if !clause.eat("..") {
        return Ok(None);
    }
    match span(clause)? {
        high if high < low => Err(place.problem(format!("the {what} {low}..{high} is reversed"))),
        high => Ok(Some(high)),
    }
}

/// Parses an integer in `low..=high`.
///
/// # Errors
/// The next token is not an integer, or is out of range.
pub(super) fn number(clause: &mut Clause<'_>, what: &str, low: u64, high: u64) -> Parsed<u64> {
    let what = match high {
        u64::MAX => what.to_string(),
        _ => format!("{what}, {low} to {high}"),
    };
    clause.take(&what, |word| {
        let number = word.parse().ok();
        number.filter(|number| (low..=high).contains(number))
    })
}

/// Parses an optional positive number, written as `3` or `3rd`.
pub(super) fn ordinal(clause: &mut Clause<'_>) -> Option<u32> {
    let word = clause.word()?;
    let digits = word.trim_end_matches(|c: char| c.is_ascii_lowercase());
    let is_ordinal = ["", "st", "nd", "rd", "th"].contains(&&word[digits.len()..]);
    let number = digits.parse().ok().filter(|it| *it > 0 && is_ordinal)?;
    clause.next();
    Some(number)
}

/// Parses a percentage, `5%` or `0.5%`, into thousandths.
///
/// # Errors
/// The next token is not a percentage from 0% to 100%.
pub(super) fn permille(clause: &mut Clause<'_>) -> Parsed<u16> {
    clause.take("a percentage from 0% to 100% in steps of 0.1%", |word| {
        let number = word.strip_suffix('%')?;
        let (whole, part) = number.split_once('.').unwrap_or((number, "0"));
        let whole: u16 = whole.parse().ok()?;
        let part: u16 = part.parse().ok().filter(|_| part.len() == 1)?;
        let permille = whole.checked_mul(10)?.checked_add(part);
        permille.filter(|permille| *permille <= 1_000)
    })
}

/// Parses a clock drift, in parts per million: `200ppm`, `+200ppm`, `-50ppm`, `1%`.
pub(super) fn ppm(clause: &mut Clause<'_>) -> Parsed<i64> {
    let _ = clause.eat("+");
    clause.take("a drift from -90% to 900%, such as 200ppm", |word| {
        let (number, unit) = match word.strip_suffix("ppm") {
            Some(ppm) => (ppm, 1),
            None => (word.strip_suffix('%')?, 10_000),
        };
        let ppm = number.parse::<i64>().ok()?.checked_mul(unit);
        ppm.filter(|ppm| (-900_000..=9_000_000).contains(ppm))
    })
}

/// Units of a rate, in bits per second.
const RATES: [(&str, u64); 17] = [
    ("GB/s", 8_000_000_000),
    ("MB/s", 8_000_000),
    ("kB/s", 8_000),
    ("KB/s", 8_000),
    ("B/s", 8),
    ("GiB/s", 8 << 30),
    ("MiB/s", 8 << 20),
    ("KiB/s", 8 << 10),
    ("Gbit/s", 1_000_000_000),
    ("Mbit/s", 1_000_000),
    ("kbit/s", 1_000),
    ("bit/s", 1),
    ("Gbps", 1_000_000_000),
    ("Mbps", 1_000_000),
    ("kbps", 1_000),
    ("gbit/s", 1_000_000_000),
    ("mbit/s", 1_000_000),
];

/// Parses a rate into bytes per second: `1MB/s`, `10Mbit/s`, or `unlimited`, which is 0.
///
/// # Errors
/// The next token is not a rate of at least one byte per second.
pub(super) fn rate(clause: &mut Clause<'_>) -> Parsed<u64> {
    if clause.eat("unlimited") {
        return Ok(0);
    }
    clause.take("a rate such as 1MB/s, 200kB/s or 10Mbit/s", |word| {
        let digits = word.find(|c: char| !c.is_ascii_digit())?;
        let (number, unit) = word.split_at(digits);
        let (_, bits) = RATES.into_iter().find(|(name, _)| *name == unit)?;
        let bits = number.parse::<u64>().ok()?.checked_mul(bits)?;
        Some(bits / 8).filter(|bytes| *bytes > 0)
    })
}

/// Parses the operator of `<= 2`, `at most 2` and the like. No operator means equality.
pub(super) fn compare(clause: &mut Clause<'_>) -> Compare {
    let found = clause.eat_any([
        ("<=", Compare::AtMost),
        (">=", Compare::AtLeast),
        ("<", Compare::Below),
        (">", Compare::Above),
        ("==", Compare::Equal),
        ("=", Compare::Equal),
        ("at most", Compare::AtMost),
        ("at least", Compare::AtLeast),
        ("below", Compare::Below),
        ("above", Compare::Above),
    ]);
    found.unwrap_or(Compare::Equal)
}

/// Parses a name: a word, or a quoted string of printable characters.
///
/// # Errors
/// The name is missing, blank or too long, or has control characters.
pub(super) fn name(clause: &mut Clause<'_>, what: &str, chars_max: usize) -> Parsed<String> {
    let Some(token) = clause.peek().filter(|token| token.kind != Kind::Symbol) else {
        return Err(clause.problem(&format!("expected {what}")));
    };
    let fits = token.text.chars().count() <= chars_max && !token.text.trim().is_empty();
    if !fits || token.text.chars().any(char::is_control) {
        let what = format!(
            "expected {what} of 1 to {chars_max} printable characters, found `{}`",
            excerpt(token.text)
        );
        return Err(token.place.problem(what));
    }
    clause.next();
    Ok(token.text.to_string())
}
