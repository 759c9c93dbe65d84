//! Dates with an English month name, as `date`, `date -R` and `rkv backup` print them. The order of
//! their fields depends on the locale.

use chrono::{DateTime, Datelike, Month, NaiveDate, Weekday};

/// A date without a year may be this far ahead. It then fails as a future time, instead of
/// selecting the previous year.
const MAX_AHEAD_MS: u64 = 31 * 86_400_000;

/// Rewrites lower-case text as `YEAR-MONTH-DAY TIME ZONE`. `None` if it names no month.
pub(super) fn to_numeric(lower: &str, now_ms: u64) -> Option<Result<String, &'static str>> {
    let mut words = Vec::from_iter(lower.split_whitespace().map(|it| it.trim_end_matches(',')));
    let month = take(&mut words, |it| it.parse::<Month>().ok())?;
    Some(rewrite(words, month, now_ms))
}

/// Removes the first word that `parse` accepts.
fn take<'a, T>(words: &mut Vec<&'a str>, parse: impl Fn(&'a str) -> Option<T>) -> Option<T> {
    let index = words.iter().position(|it| parse(it).is_some())?;
    parse(words.remove(index))
}

/// Parses a number without a sign, which would make it an offset.
fn number(word: &str) -> Option<u16> {
    word.parse().ok().filter(|_| !word.starts_with('+'))
}

fn rewrite(mut words: Vec<&str>, month: Month, now_ms: u64) -> Result<String, &'static str> {
    let date = take_date(&mut words, month, now_ms).ok_or("has no valid date")?;
    if take(&mut words, |it| it.parse::<Weekday>().ok()).is_some_and(|it| it != date.weekday()) {
        return Err("has a weekday that does not match its date");
    }
    let time = take(&mut words, |it| {
        let (hour, rest) = it.split_once(':')?;
        Some((number(hour)?, rest))
    });
    let (hour, rest) = time.ok_or("is ambiguous without a time of day")?;
    let half_day = take(&mut words, |it| matches!(it, "am" | "pm").then_some(it));
    let hour = match (half_day, hour) {
        (None, _) => hour,
        (Some("am"), 1..=12) => hour % 12,
        (Some(_), 1..=12) => hour % 12 + 12,
        _ => return Err("has no valid time of day"),
    };
    Ok(format!("{date} {hour}:{rest} {}", words.join(" ")))
}

fn take_date(words: &mut Vec<&str>, month: Month, now_ms: u64) -> Option<NaiveDate> {
    let year = take(words, |it| number(it).filter(|_| it.len() == 4));
    let day = take(words, number)?;
    if take(words, number).is_some() {
        return None;
    }
    let in_year = |year| NaiveDate::from_ymd_opt(year, month.number_from_month(), day.into());
    if let Some(year) = year {
        return in_year(year.into());
    }
    let latest_ms = i64::try_from(now_ms.saturating_add(MAX_AHEAD_MS)).ok()?;
    let latest = DateTime::from_timestamp_millis(latest_ms)?.date_naive();
    in_year(latest.year())
        .filter(|it| *it <= latest)
        .or_else(|| in_year(latest.year() - 1))
}
