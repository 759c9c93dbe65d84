//! Understands values that are not written in the form of their key, where they have one meaning.
//!
//! Taken is what has one meaning: another case, a number in quotes, a unit. The rest is left to an error that names the form.

use toml::Value;

/// A whole number: `16`, `"16"`, `16.0`.
pub(crate) fn number(value: &Value) -> Option<i64> {
    match value {
        Value::Integer(it) => Some(*it),
        Value::Float(it) => whole(*it),
        Value::String(text) => text.trim().replace('_', "").parse().ok(),
        _ => None,
    }
}

/// A number that need not be whole: `2`, `0.5`, `"0.5"`.
pub(crate) fn share(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(it) => Some(*it as f64),
        Value::Float(it) => Some(*it),
        Value::String(text) => text.trim().parse().ok(),
        _ => None,
    }
}

/// Bytes: a whole number, or one with a unit as in `"512KiB"` and `"10 MB"`.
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
    whole(digits * bytes)
}

fn whole(it: f64) -> Option<i64> {
    // beyond 2^53 neighbours are the same number
    let is_exact = it.fract() == 0.0 && it.abs() <= 9_007_199_254_740_992.0;
    is_exact.then_some(it as i64)
}

/// One of `words`, in whatever case.
pub(crate) fn word(text: &str, words: &[&'static str]) -> Option<&'static str> {
    let mut words = words.iter();
    let found = words.find(|word| word.eq_ignore_ascii_case(text.trim()));
    found.copied()
}

/// What `log.level` is made of.
const LEVELS: [&str; 6] = ["off", "error", "warn", "info", "debug", "trace"];

/// Levels, or targets with one each, as `tracing` writes them. It would take a slip in a level for a target.
pub(crate) fn filter(text: &str) -> Option<String> {
    let level = |text: &str| match text.trim() {
        text if text.eq_ignore_ascii_case("warning") => Some("warn"),
        text => word(text, &LEVELS),
    };
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_:".contains(c);
    let items = text.split(',').map(|item| match item.split_once('=') {
        Some((target, asked)) => {
            let target = target.trim();
            let is_target = !target.is_empty() && target.chars().all(is_plain);
            let level = level(asked).filter(|_| is_target)?;
            Some(format!("{target}={level}"))
        }
        None => level(item).map(str::to_owned),
    });
    let items: Option<Vec<String>> = items.collect();
    items.map(|items| items.join(","))
}

/// A path below the home folder, as a shell would have it. None: it is written otherwise.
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

    /// Lost without it: a limit of ten megabytes is one of ten bytes, or a number that a person did not mean.
    #[test]
    fn sizes_have_one_meaning_or_none() {
        for (given, meant) in [
            (Value::Integer(7), Some(7)),
            (text("7"), Some(7)),
            (text("10MB"), Some(10_000_000)),
            (text("10 mb"), Some(10_000_000)),
            (text("512KiB"), Some(524_288)),
            (text("1.5 GiB"), Some(1_610_612_736)),
            (text("8 MiB"), Some(8 << 20)),
            // Some take it for 1024^2, others for 1000^2.
            (text("10M"), None),
            (text("ten"), None),
            (text(""), None),
            (text("0.3 KB"), Some(300)),
            (text("0.0001 KB"), None),
            (text("99999999999999 TB"), None),
            (text("10,000"), None),
        ] {
            assert_eq!(size(&given), meant, "{given}");
        }
    }

    /// Lost without it: a path that a shell would take to the home folder makes one named `~`.
    #[test]
    fn the_home_folder_is_known_by_its_short_names() {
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
