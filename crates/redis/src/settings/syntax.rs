//! Validates the values of CONFIG SET, with the syntax and the errors of Redis.

use rkv_resp::integer;
use rkv_types::EventClasses;

/// Maximum length of the value of `save`.
const MAX_SAVE_POINTS_BYTES: usize = 1024;

/// The values that a parameter accepts.
#[derive(Clone, Copy)]
pub(super) enum Syntax {
    /// An integer in this inclusive range.
    Integer(i64, i64),
    /// A number of bytes from 0 to this maximum, with an optional unit such as `kb`.
    Memory(u64),
    /// `yes` or `no`.
    Bool,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// Any text.
    Text,
    /// The function normalizes the text, or fails with the reason.
    Custom(fn(&str) -> Result<String, &'static str>),
}

impl Syntax {
    /// Returns the value as CONFIG GET shows it. Fails with the reason if it is invalid.
    pub(super) fn normalize(self, value: &[u8]) -> Result<String, String> {
        let text = String::from_utf8_lossy(value);
        let word = |words: &[&str]| {
            let matching = words.iter().find(|word| text.eq_ignore_ascii_case(word));
            matching.map(|word| (*word).to_owned())
        };
        match self {
            Syntax::Integer(min, max) => match integer::parse(value) {
                Some(number) if (min..=max).contains(&number) => Ok(number.to_string()),
                Some(_) => Err(format!(
                    "argument must be between {min} and {max} inclusive"
                )),
                None => Err("argument couldn't be parsed into an integer".into()),
            },
            Syntax::Memory(max) => match memory(&text) {
                Some(bytes) if bytes <= max => Ok(bytes.to_string()),
                Some(_) => Err(format!("argument must be between 0 and {max} inclusive")),
                None => Err("argument must be a memory value".into()),
            },
            Syntax::Bool => word(&["yes", "no"]).ok_or("argument must be 'yes' or 'no'".into()),
            Syntax::Choice(words) => word(words).ok_or_else(|| {
                let words = words.join(", ");
                format!("argument(s) must be one of the following: {words}")
            }),
            Syntax::Text => Ok(text.into_owned()),
            Syntax::Custom(normalize) => Ok(normalize(&text)?),
        }
    }
}

/// Parses a size such as `64`, `1k` (1,000) or `1kb` (1,024).
fn memory(text: &str) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let factor: u64 = match &*unit.to_ascii_lowercase() {
        "" | "b" => 1,
        "k" => 1_000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(factor)
}

/// A size, or a percentage such as `10%`.
pub(super) fn memory_or_percent(text: &str) -> Result<String, &'static str> {
    let percent = text.strip_suffix('%').and_then(|it| it.parse::<u64>().ok());
    match (memory(text), percent) {
        (Some(bytes), _) => Ok(bytes.to_string()),
        (None, Some(0..=100)) => Ok(text.to_owned()),
        (None, Some(_)) => Err("percentage argument must be less or equal to 100"),
        (None, None) => Err("argument must be a memory or percent value"),
    }
}

/// Pairs of seconds and changes, as in `3600 1 300 100`.
pub(super) fn save_points(text: &str) -> Result<String, &'static str> {
    const INVALID: &str = "Invalid save parameters";
    if text.len() > MAX_SAVE_POINTS_BYTES {
        return Err(INVALID);
    }
    let words: Vec<&str> = text.split_ascii_whitespace().collect();
    let is_at_least = |word: &str, min| integer::parse(word.as_bytes()).is_some_and(|it| it >= min);
    let is_valid = |pair: &[&str]| matches!(pair, [seconds, changes] if is_at_least(seconds, 1) && is_at_least(changes, 0));
    match words.chunks(2).all(is_valid) {
        true => Ok(words.join(" ")),
        false => Err(INVALID),
    }
}

/// The letters of `notify-keyspace-events`.
pub(super) fn event_classes(text: &str) -> Result<String, &'static str> {
    let classes = EventClasses::parse(text.as_bytes()).map(|it| it.to_string());
    classes.ok_or("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_normalized_or_rejected() {
        let save = Syntax::Custom(save_points);
        for (syntax, value, expected) in [
            (Syntax::Integer(-5, 5), "-2", Some("-2")),
            (Syntax::Integer(-5, 5), "6", None),
            (Syntax::Integer(-5, 5), "+1", None),
            (Syntax::Memory(u64::MAX), "2KB", Some("2048")),
            (Syntax::Memory(u64::MAX), "3m", Some("3000000")),
            (Syntax::Memory(u64::MAX), "-1", None),
            (Syntax::Memory(u64::MAX), "1é", None),
            (Syntax::Memory(u64::MAX), "99999999999999gb", None),
            (Syntax::Memory(1_000), "1kb", None),
            (Syntax::Bool, "YES", Some("yes")),
            (Syntax::Bool, "1", None),
            (Syntax::Custom(memory_or_percent), "10%", Some("10%")),
            (Syntax::Custom(memory_or_percent), "200%", None),
            (save, "", Some("")),
            (save, "60  0", Some("60 0")),
            (save, "0 1", None),
            (save, "60", None),
        ] {
            let normalized = syntax.normalize(value.as_bytes()).ok();
            assert_eq!(normalized.as_deref(), expected, "{value}");
        }
    }
}
