//! Durations in the format of `quorate.toml`.

use std::time::Duration;

use serde::{Deserialize, Deserializer};

/// Parses a duration in the format of `quorate.toml`: a whole number and one of `ns`, `us`, `ms`,
/// `s`, `m`, `h`.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().ok()?;
    match unit.trim() {
        "ns" => Some(Duration::from_nanos(number)),
        "us" => Some(Duration::from_micros(number)),
        "ms" => Some(Duration::from_millis(number)),
        "s" => Some(Duration::from_secs(number)),
        "m" => number.checked_mul(60).map(Duration::from_secs),
        "h" => number.checked_mul(3600).map(Duration::from_secs),
        _ => None,
    }
}

/// Formats a duration for [`parse_duration`], in the largest unit that loses nothing.
pub(crate) fn duration_text(duration: Duration) -> String {
    match duration.as_nanos() {
        nanos if nanos.is_multiple_of(1_000_000_000) => format!("{}s", nanos / 1_000_000_000),
        nanos if nanos.is_multiple_of(1_000_000) => format!("{}ms", nanos / 1_000_000),
        nanos if nanos.is_multiple_of(1000) => format!("{}us", nanos / 1000),
        nanos => format!("{nanos}ns"),
    }
}

/// Deserializes a duration such as `"500ms"`.
pub(crate) fn duration<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(deserializer)?;
    let malformed = || format!("\"{text}\" is not a duration; write it like \"500ms\" or \"2s\"");
    parse_duration(&text).ok_or_else(|| serde::de::Error::custom(malformed()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_printed_as_it_was_written() {
        for text in ["0s", "90s", "1500ms", "1001us", "1000000500ns"] {
            assert_eq!(duration_text(parse_duration(text).unwrap()), text);
        }
    }
}
