//! Parses and prints the times of a restore, which are Unix milliseconds.

mod month_name;

use chrono::{DateTime, NaiveDate, NaiveDateTime, NaiveTime, SecondsFormat};

const EXAMPLES: &str = "2026-12-27T09:30:00Z, \"2026-12-27 10:30 +01:00\" or \"10m ago\"";
const FORMATS: [&str; 2] = ["%Y-%m-%d %H:%M:%S%.f", "%Y-%m-%d %H:%M"];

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

/// Parses a date and time with an offset, `DURATION ago`, `now`, or a Unix time in seconds or
/// milliseconds. Fails if the text could mean several times.
pub fn parse(text: &str, now_ms: u64) -> Result<u64, String> {
    let text = text.trim();
    let lower = text.to_ascii_lowercase();
    let digits = text.strip_prefix('@').unwrap_or(text);
    let result = if lower == "now" {
        Ok(now_ms)
    } else if let Some(duration) = lower.strip_suffix("ago") {
        parse_ago(text[..duration.len()].trim(), now_ms)
    } else if let Ok(number) = digits.parse::<u64>() {
        // The lengths differ from 2001 to 2286. A date without separators lies in the future.
        match digits.len() {
            10 => Ok(number * 1_000),
            13 => Ok(number),
            _ => Err("is ambiguous: a Unix time has 10 digits, or 13 with milliseconds"),
        }
    } else if let Some(numeric) = month_name::to_numeric(&lower, now_ms) {
        numeric.and_then(|it| parse_absolute(&it))
    } else {
        parse_absolute(&lower)
    };
    result.map_err(|problem| format!("the time {text:?} {problem}; examples: {EXAMPLES}"))
}

fn parse_ago(duration: &str, now_ms: u64) -> Result<u64, &'static str> {
    if duration
        .split(|c: char| !c.is_alphabetic())
        .any(|unit| unit == "M")
    {
        return Err("is ambiguous: `M` could be minutes or months");
    }
    let duration = humantime::parse_duration(&duration.to_ascii_lowercase());
    let duration = duration.map_err(|_| "needs a number and a unit (s, m, h or d) before `ago`")?;
    let ms = u64::try_from(duration.as_millis()).ok();
    ms.and_then(|ms| now_ms.checked_sub(ms))
        .ok_or("is before 1970")
}

fn parse_absolute(lower: &str) -> Result<u64, &'static str> {
    let Ok((date, rest)) = NaiveDate::parse_and_remainder(lower, "%Y-%m-%d") else {
        return Err(if NaiveTime::parse_and_remainder(lower, "%H:%M").is_ok() {
            "is ambiguous without a date"
        } else if humantime::parse_duration(lower.trim_start_matches('-')).is_ok() {
            "is a duration: write it with `ago`"
        } else {
            "does not start with a valid date, as YEAR-MONTH-DAY"
        });
    };
    if rest.is_empty() {
        return Err("is ambiguous without a time of day");
    }
    // `date --iso-8601=ns` prints a decimal comma.
    let text = format!("{date} {}", rest.trim_start_matches(['t', ' '])).replace(',', ".");
    let parse = |format: &&str| NaiveDateTime::parse_and_remainder(&text, format).ok();
    let (local, zone) = FORMATS
        .iter()
        .find_map(parse)
        .ok_or("has no valid time of day")?;
    let unix_ms = local.and_utc().timestamp_millis() - parse_offset_minutes(zone.trim())? * 60_000;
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
        ] {
            assert_eq!(parse(text, NOW_MS), Ok(TIME_MS), "{text}");
        }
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
            ("2026-12-27 09:30 pm UTC", "ambiguous"),
            ("Sun Dec 27 09:30:00 CST 2026", "abbreviation"),
            ("Mon Dec 27 09:30:00 UTC 2026", "weekday"),
            ("Dec 27 09:30", "end it with Z"),
            ("Dec 27 2026", "without a time of day"),
            ("Dec 27 13:30 AM UTC", "time of day"),
            ("27 Dec 26 09:30 UTC", "valid date"),
            ("Feb 30 09:30 UTC", "valid date"),
            ("2026-12-27", "without a time of day"),
            ("09:30Z", "without a date"),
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
