//! Parses human-readable durations.

use std::time::Duration;

/// The unit of a number without a suffix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unit {
    /// Milliseconds.
    Millis,
    /// Seconds.
    Seconds,
}

/// Parses `250ms`, `5s`, `1.5 s`, `2m`, `1h`, `1d` or `2w`; the unit may be spelled out. A number
/// without a suffix is in the unit `bare`. The error lists the accepted formats.
pub fn parse(text: &str, bare: Unit) -> Result<Duration, String> {
    let text = text.trim();
    reject_ambiguous(text)?;
    let split = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(split);
    let seconds = match (unit.trim().to_ascii_lowercase().as_str(), bare) {
        ("ms" | "millisecond" | "milliseconds", _) | ("", Unit::Millis) => 0.001,
        ("s" | "sec" | "second" | "seconds", _) | ("", Unit::Seconds) => 1.0,
        ("m" | "min" | "minute" | "minutes", _) => 60.0,
        ("h" | "hour" | "hours", _) => 3600.0,
        ("d" | "day" | "days", _) => 86_400.0,
        ("w" | "week" | "weeks", _) => 604_800.0,
        _ => return Err(not_a_duration(text)),
    };
    let number: f64 = number.parse().map_err(|_| not_a_duration(text))?;
    // Round to microseconds, because 0.001 has no exact binary representation.
    let micros = (number * seconds * 1e6).round();
    // That is 126 years, above the longest duration that any key allows.
    if micros <= 4e15 {
        Ok(Duration::from_micros(micros as u64))
    } else {
        Err(not_a_duration(text))
    }
}

/// Fails if the unit of `text` is `M`.
pub(crate) fn reject_ambiguous(text: &str) -> Result<(), String> {
    match text.trim_matches(|c: char| !c.is_alphabetic()) {
        "M" => Err(format!(
            "{text:?} is ambiguous: `M` could be minutes or months; use `m`, `d` or `w`"
        )),
        _ => Ok(()),
    }
}

fn not_a_duration(text: &str) -> String {
    format!("expected a duration such as `250ms`, `5s`, `2m`, `1h`, `1d` or `2w`, not {text:?}")
}

/// A clap value parser for durations that default to milliseconds.
pub fn parse_millis(text: &str) -> Result<Duration, String> {
    parse(text, Unit::Millis)
}

/// A clap value parser for durations that default to seconds.
pub fn parse_seconds(text: &str) -> Result<Duration, String> {
    parse(text, Unit::Seconds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Kind;

    #[test]
    fn bounds_of_every_duration_can_be_given_as_text() {
        for key in crate::keys::KEYS {
            if let Kind::Millis(min, max) | Kind::Seconds(min, max) = key.kind {
                assert_eq!(key.parse(&min.to_string()), Ok(Some(min.into())));
                assert_eq!(key.parse(&max.to_string()), Ok(Some(max.into())));
            }
        }
    }

    #[test]
    fn parses_suffixes_and_applies_the_default_unit() {
        let millis = Duration::from_millis;
        for (text, bare, expected) in [
            ("250ms", Unit::Seconds, Some(millis(250))),
            ("5s", Unit::Millis, Some(millis(5000))),
            ("5", Unit::Millis, Some(millis(5))),
            ("5", Unit::Seconds, Some(millis(5000))),
            ("1.5s", Unit::Millis, Some(millis(1500))),
            ("2m", Unit::Millis, Some(millis(120_000))),
            ("1h", Unit::Millis, Some(millis(3_600_000))),
            ("5 s", Unit::Millis, Some(millis(5000))),
            ("5 Seconds", Unit::Millis, Some(millis(5000))),
            ("1d", Unit::Millis, Some(millis(86_400_000))),
            ("2w", Unit::Millis, Some(millis(14 * 86_400_000))),
            ("3 MIN", Unit::Seconds, Some(millis(180_000))),
            ("3M", Unit::Seconds, None),
            ("1.5 M", Unit::Seconds, None),
            ("0", Unit::Seconds, Some(millis(0))),
            ("", Unit::Seconds, None),
            ("-1", Unit::Seconds, None),
            ("5 parsecs", Unit::Seconds, None),
            ("999999999999999999h", Unit::Seconds, None),
        ] {
            assert_eq!(parse(text, bare).ok(), expected, "{text}");
        }
    }
}
