//! Formats timestamps and durations for display: "Dec 18 02:48", "12 min".

/// Formats a Unix time in milliseconds as a UTC date and time, to the minute.
pub(crate) fn timestamp(unix_ms: u64) -> String {
    const MONTHS: [&str; 12] = [
        "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
    ];
    let minutes = unix_ms / 60_000;
    let (month, day) = month_and_day(minutes / 1_440);
    let (hour, minute) = (minutes / 60 % 24, minutes % 60);
    format!("{} {day:2} {hour:02}:{minute:02}", MONTHS[month])
}

/// Stands for the time of data whose age is unknown. A backup promises only the writes before its
/// time, so this is also true for a release that displays it as a date.
pub(crate) const UNKNOWN_MS: u64 = 0;

/// Formats the time of a backup's data.
pub(crate) fn data_time(unix_ms: u64) -> String {
    match unix_ms {
        UNKNOWN_MS => "an unknown time".to_owned(),
        _ => format!("{} UTC", timestamp(unix_ms)),
    }
}

/// Converts days since 1970 into the month (from 0) and the day (from 1). Years start in March, so
/// that the leap day comes last (Howard Hinnant, "chrono-compatible low-level date algorithms").
fn month_and_day(days: u64) -> (usize, u64) {
    let day_of_era = (days + 719_468) % 146_097;
    let year = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year + year / 4 - year / 100);
    let from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * from_march + 2) / 5 + 1;
    (((from_march + 2) % 12) as usize, day)
}

/// Formats a duration in the largest unit of which it has at least two.
pub(crate) fn span(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dates_and_durations() {
        for (seconds, expected) in [
            (0, "Jan  1 00:00"),
            (951_782_399, "Feb 28 23:59"),
            (951_782_400, "Feb 29 00:00"),
            (1_709_251_200, "Mar  1 00:00"),
            (1_797_563_280, "Dec 18 03:08"),
            (4_102_444_799, "Dec 31 23:59"),
        ] {
            assert_eq!(timestamp(seconds * 1_000), expected);
        }
        let spans = [119_999, 120_000, 7_200_000, 172_800_000].map(span);
        assert_eq!(spans, ["119 s", "2 min", "2 hours", "2 days"]);
    }
}
