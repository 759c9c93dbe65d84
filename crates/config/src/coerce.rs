//! Converts values that are spelled differently from their key's canonical form.
//!
//! Only unambiguous spellings are accepted: a different case, a quoted number, a unit. For anything
//! else the functions return `None`, and the caller reports the expected format.

use toml::Value;

/// Parses an integer: `16`, `"16"` or `16.0`.
pub(crate) fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Integer(it) => Some(*it),
        Value::Float(it) => exact_integer(*it),
        Value::String(text) => text.trim().replace('_', "").parse().ok(),
        _ => None,
    }
}

/// Parses a floating-point number: `2`, `0.5` or `"0.5"`.
pub(crate) fn float(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(it) => Some(*it as f64),
        Value::Float(it) => Some(*it),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}

/// Parses a size in bytes: an integer, or a number with a unit such as `"512KiB"` or `"10 MB"`.
pub(crate) fn size(value: &Value) -> Option<i64> {
    let Value::String(text) = value else {
        return number(value);
    };
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_');
    let (digits, unit) = text.split_at(end.unwrap_or(text.len()));
    let (thousand, binary) = (1000f64, 1024f64);
    let bytes = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" | "byte" | "bytes" => 1.0,
        "kb" => thousand,
        "mb" => thousand.powi(2),
        "gb" => thousand.powi(3),
        "tb" => thousand.powi(4),
        "kib" => binary,
        "mib" => binary.powi(2),
        "gib" => binary.powi(3),
        "tib" => binary.powi(4),
        _ => return None,
    };
    let digits: f64 = digits.replace('_', "").parse().ok()?;
    exact_integer(digits * bytes)
}

/// Parses a size on the command line, which is spelled like one in the configuration.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let bytes = size(&Value::String(text.to_owned())).and_then(|it| u64::try_from(it).ok());
    bytes.ok_or_else(|| format!("{text:?} is not a size such as 512KiB or 10MB"))
}

fn exact_integer(it: f64) -> Option<i64> {
    // Above 2^53, an `f64` cannot distinguish adjacent integers.
    let is_exact = it.fract() == 0.0 && it.abs() <= 9_007_199_254_740_992.0;
    is_exact.then_some(it as i64)
}

/// Returns the entry of `words` that matches `text`, ignoring case and surrounding whitespace.
pub(crate) fn word(text: &str, words: &[&'static str]) -> Option<&'static str> {
    let mut words = words.iter();
    let matching = words.find(|word| word.eq_ignore_ascii_case(text.trim()));
    matching.copied()
}

/// The levels allowed in `log.level`.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Normalizes a list of levels and `target=level` pairs. `tracing` itself would accept a misspelled
/// level as a target.
pub(crate) fn filter(text: &str) -> Option<String> {
    let level = |text: &str| match text.trim() {
        text if text.eq_ignore_ascii_case("warning") => Some("warn"),
        text => word(text, &LEVELS),
    };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_:".contains(c);
    let items = text.split(',').map(|item| match item.split_once('=') {
        Some((target, requested)) => {
            let target = target.trim();
            let is_target = !target.is_empty() && target.chars().all(is_plain);
            let level = level(requested).filter(|_| is_target)?;
            Some(format!("{target}={level}"))
        }
        None => level(item).map(str::to_owned),
    });
    let items: Option<Vec<String>> = items.collect();
    items.map(|items| items.join(","))
}

/// Returns the rest of a path that starts with `~`, `$HOME` or `${HOME}`, and otherwise `None`.
pub(crate) fn below_home(path: &str) -> Option<&str> {
    let mut homes = ["~", "$HOME", "${HOME}"].into_iter();
    let rest = homes.find_map(|home| path.strip_prefix(home))?;
    let is_below = rest.is_empty() || rest.starts_with('/');
    is_below.then(|| rest.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(it: &str) -> Value {
        Value::String(it.to_owned())
    }

    #[test]
    fn only_unambiguous_sizes_are_accepted() {
        for (given, expected) in [
            (Value::Integer(7), Some(7)),
            (text("7"), Some(7)),
            (text("10MB"), Some(10_000_000)),
            (text("10 mb"), Some(10_000_000)),
            (text("512KiB"), Some(524_288)),
            (text("1.5 GiB"), Some(1_610_612_736)),
            (text("8 MiB"), Some(8 << 20)),
            // Ambiguous: could be 1024^2 or 1000^2.
            (text("10M"), None),
            (text("ten"), None),
            (text(""), None),
            (text("0.3 KB"), Some(300)),
            (text("0.0001 KB"), None),
            (text("99999999999999 TB"), None),
            (text("10,000"), None),
        ] {
            assert_eq!(size(&given), expected, "{given}");
        }
    }

    #[test]
    fn home_directory_prefixes_are_recognized() {
        for (path, below) in [
            ("~", Some("")),
            ("~/data", Some("data")),
            ("$HOME/data", Some("data")),
            ("${HOME}/a/b", Some("a/b")),
            ("~bob/data", None),
            ("~data", None),
            ("data/~", None),
            ("$HOMES/data", None),
        ] {
            assert_eq!(below_home(path), below, "{path}");
        }
    }
}
