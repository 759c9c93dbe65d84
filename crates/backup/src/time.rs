//! Parses and prints the times of a restore, which are Unix milliseconds.

mod month_name;

use chrono::{DateTime, NaiveDate, NaiveTime, SecondsFormat};

const EXAMPLES: &str = "2026-12-27T09:30:00Z, \"2026-12-27 10:30 +01:00\" or \"10m ago\"";
/// The formats of a time of day. The first that matches applies.
const FORMATS: [&str; 4] = ["%I:%M:%S%.f %p", "%I:%M %p", "%H:%M:%S%.f", "%H:%M"];
const DAY_MS: i64 = 86_400_000;
/// A time without a date may be this far ahead. It then fails as a future time, instead of
/// selecting the previous day.
const MAX_AHEAD_MS: i64 = 3_600_000;

/// Prints a time as RFC 3339, which [`parse`] accepts.
pub fn format(unix_ms: u64) -> String {
    let time = i64::try_from(unix_ms)
        .ok()
        .and_then(DateTime::from_timestamp_millis);
    time.map_or_else(
        || unix_ms.to_string(),
        |it| it.to_rfc3339_opts(SecondsFormat::Millis, true),
    )
}

/// Parses a time with an offset and an optional date, `DURATION ago`, `now`, a Unix time, or the ID
/// of a change. Fails if the text could mean several times.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    let lower = text.to_ascii_lowercase();
    let result = if lower == "now" {
        Ok(now_ms)
    } else if let Some(duration) = lower.strip_suffix("ago") {
        parse_ago(text[..duration.len()].trim(), now_ms)
    } else if let Some(result) = parse_unix(text.strip_prefix('@').unwrap_or(text)) {
        result
    } else if let Some(numeric) = month_name::to_numeric(&lower, now_ms) {
        numeric.and_then(|it| parse_absolute(&it, now_ms))
    } else {
        parse_absolute(&lower, now_ms)
    };
    result.map_err(|problem| format!("the time {text:?} {problem}; examples: {EXAMPLES}"))
}

/// Parses a Unix time, or the `MILLISECONDS-SEQUENCE` of a watch. `None` if the text is neither.
fn parse_unix(text: &str) -> Option<Result<u64, &'static str>> {
    let (integer, rest) = text.split_once(['.', '-']).unwrap_or((text, "0"));
    let is_number = |it: &str| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(integer) || !is_number(rest) || text.contains('-') && integer.len() != 13 {
        return None;
    }
    // The lengths differ from 2001 to 2286. A date without separators lies in the future.
    Some(match integer.len() {
        10 | 13 | 16 | 19 => Ok(format!("{integer}{rest}00")[..13].parse().ok()?),
        _ => Err("is ambiguous: a Unix time has 10 digits, or 13 with milliseconds"),
    })
}

fn parse_ago(duration: &str, now_ms: u64) -> Result<u64, &'static str> {
    if duration
        .split(|c: char| !c.is_alphabetic())
        .any(|unit| unit == "M")
    {
        return Err("is ambiguous: `M` could be minutes or months");
    }
    let duration = humantime::parse_duration(&duration.to_ascii_lowercase());
    let duration =
        duration.map_err(|_| "needs a number and a unit (s, m, h, d or w) before `ago`")?;
    let ms = u64::try_from(duration.as_millis()).ok();
    ms.and_then(|ms| now_ms.checked_sub(ms))
        .ok_or("is before 1970")
}

fn parse_absolute(lower: &str, now_ms: u64) -> Result<u64, &'static str> {
    let (date, rest) = match NaiveDate::parse_and_remainder(lower, "%Y-%m-%d") {
        Ok((_, "")) => return Err("is ambiguous without a time of day"),
        Ok((date, rest)) => (Some(date), rest.trim_start_matches(['t', ' '])),
        Err(_) if NaiveTime::parse_and_remainder(lower, "%H:%M").is_ok() => (None, lower),
        Err(_) if humantime::parse_duration(lower.trim_start_matches('-')).is_ok() => {
            return Err("is a duration: write it with `ago`");
        }
        Err(_) => return Err("does not start with a valid date, as YEAR-MONTH-DAY"),
    };
    // `date --iso-8601=ns` prints a decimal comma.
    let text = rest.replace(',', ".");
    let parse = |format: &&str| NaiveTime::parse_and_remainder(&text, format).ok();
    let (time, zone) = FORMATS
        .iter()
        .find_map(parse)
        .filter(|(_, zone)| !matches!(zone.split_whitespace().next(), Some("am" | "pm")))
        .ok_or("has no valid time of day")?;
    let local = date.unwrap_or_default().and_time(time).and_utc();
    let mut unix_ms = local.timestamp_millis() - parse_offset_minutes(zone.trim())? * 60_000;
    if date.is_none() {
        let latest_ms = now_ms.cast_signed() + MAX_AHEAD_MS;
        unix_ms = latest_ms - (latest_ms - unix_ms).rem_euclid(DAY_MS);
    }
    u64::try_from(unix_ms).map_err(|_| "is before 1970")
}

fn parse_offset_minutes(zone: &str) -> Result<i64, &'static str> {
    const INVALID: &str = "has an invalid time of day or offset";
    // UTC+1 is east of Greenwich, as in everyday use and unlike in the variable TZ.
    let offset = zone.strip_prefix("utc").or(zone.strip_prefix("gmt"));
    let (sign, offset) = match offset.unwrap_or(zone).trim_start().split_at_checked(1) {
        _ if ["z", "utc", "gmt"].contains(&zone) => return Ok(0),
        Some(("+", offset)) => (1, offset),
        Some(("-", offset)) => (-1, offset),
        Some((":" | ".", _)) => return Err(INVALID),
        Some(_) if zone.len() > 2 && zone.bytes().all(|it| it.is_ascii_alphabetic()) => {
            return Err(
                "is ambiguous, because an abbreviation can name several zones: use UTC or an \
                 offset such as +01:00, as `date -R` prints",
            );
        }
        _ => return Err("is ambiguous: end it with Z for UTC, or with an offset such as +01:00"),
    };
    let (hours, minutes) = match offset.split_once(':') {
        Some(fields) => fields,
        None if offset.len() <= 2 => (offset, "00"),
        None => offset.split_at_checked(2).ok_or(INVALID)?,
    };
    match (hours.parse::<u8>(), minutes.parse::<u8>(), minutes.len()) {
        (Ok(hours @ ..24), Ok(minutes @ ..60), 2) => {
            Ok(sign * (i64::from(hours) * 60 + i64::from(minutes)))
        }
        _ => Err(INVALID),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-27T09:30:00Z
    const TIME_MS: u64 = 1_798_363_800_000;
    const NOW_MS: u64 = TIME_MS + 5_400_000;

    #[test]
    fn common_spellings_give_the_same_time() {
        for text in [
            "2026-12-27T09:30:00Z",
            "2026-12-27t09:30z",
            " 2026-12-27 09:30:00.000 UTC ",
            "2026-12-27 9:30 GMT",
            "2026-12-27T10:30:00,000000000+01:00",
            "2026-12-27 10:30:00+01",
            "2026-12-27 15:00 +0530",
            "2026-12-26 23:30 -10:00",
            "2026-12-27 10:30 UTC+1",
            "2026-12-27 06:00 GMT -3:30",
            "Sun Dec 27 09:30:00 UTC 2026",
            "Sun Dec 27 12:30:00 AM -09 2026",
            "Sun 27 Dec 2026 12:30:00 PM +03",
            "Sun, 27 Dec 2026 10:30:00 +0100",
            "December 27, 2026 9:30 GMT",
            "Dec 27 09:30:00.000Z",
            "90m ago",
            "1h30m ago",
            "1.5h ago",
            "1 Hour 30 Minutes AGO",
            "@1798363800",
            "1798363800000",
            "1798363800.000999",
            "1798363800000999999",
            "1798363800000-70368744177665",
            "2026-12-27 9:30 PM +12",
            "2026-12-27 12:30:00am -09",
            "9:30 AM UTC",
            "11:30 PM UTC-10",
            "09:30Z",
        ] {
            assert_eq!(parse(text, NOW_MS), Ok(TIME_MS), "{text}");
        }
    }

    #[test]
    fn time_without_a_date_is_in_the_past_unless_it_is_imminent() {
        assert_eq!(parse("9:30 PM UTC", NOW_MS), Ok(TIME_MS - 12 * 3_600_000));
        assert_eq!(parse("11:01 UTC", NOW_MS), Ok(NOW_MS + 60_000));
    }

    #[test]
    fn random_times_round_trip_in_the_formats_of_date() {
        let mut rng = rkv_testkit::Rng(1);
        for _ in 0..500 {
            let unix_s = 1_000_000_000 + rng.below(2_000_000_000);
            let zone = chrono::FixedOffset::east_opt((rng.below(105) as i32 - 48) * 900).unwrap();
            let time = DateTime::from_timestamp(unix_s.cast_signed(), 0).unwrap();
            let now_ms = (unix_s + rng.below(300 * 86_400)) * 1_000;
            for format in [
                "%+",
                "%s%.6f",
                "%s%3f-7",
                "%F %r %z",
                "%F %T UTC%:z",
                "%a %b %e %T %z %Y",
                "%a %b %e %r %z %Y",
                "%a, %d %b %Y %T %z",
                "%b %e %T GMT%z",
            ] {
                let text = time.with_timezone(&zone).format(format).to_string();
                assert_eq!(parse(&text, now_ms), Ok(unix_s * 1_000), "{text}");
            }
        }
    }

    #[test]
    fn ambiguous_and_invalid_times_name_their_problem() {
        for (text, problem) in [
            ("2026-12-27 09:30:00", "ambiguous: end it with Z"),
            ("2026-12-27 09:30 CST", "ambiguous"),
            ("2026-12-27 13:30 am UTC", "time of day"),
            ("Sun Dec 27 09:30:00 CST 2026", "abbreviation"),
            ("Mon Dec 27 09:30:00 UTC 2026", "weekday"),
            ("Dec 27 09:30", "end it with Z"),
            ("Dec 27 2026", "without a time of day"),
            ("Dec 27 13:30 AM UTC", "time of day"),
            ("27 Dec 26 09:30 UTC", "valid date"),
            ("Feb 30 09:30 UTC", "valid date"),
            ("2026-12-27", "without a time of day"),
            ("9:30 PM", "end it with Z"),
            ("1798363800-1", "valid date"),
            ("01/02/2026 09:30Z", "valid date"),
            ("2026-02-30T09:30Z", "valid date"),
            ("2026-12-27T25:30Z", "time of day"),
            ("2026-12-27T09:30:71Z", "invalid"),
            ("2026-12-27T09:30+130", "invalid"),
            ("20261227", "10 digits"),
            ("10M ago", "minutes or months"),
            ("10 ago", "unit"),
            ("-10m", "`ago`"),
            ("99 years ago", "1970"),
        ] {
            let error = parse(text, NOW_MS).unwrap_err();
            assert!(error.contains(problem), "{error}");
        }
    }
}
