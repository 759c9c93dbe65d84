//! The option `--rate`.

use std::time::{Duration, Instant};

/// Parses `500K`, `20M` or `1G`, optionally followed by `B` or `iB`. A bare number is bytes.
pub(super) fn parse_rate(text: &str) -> Result<u64, String> {
    let upper = text.trim().to_ascii_uppercase();
    let digits = upper.trim_end_matches(|c: char| !c.is_ascii_digit());
    let shift = match &upper[digits.len()..] {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        _ => 64,
    };
    let number = digits
        .parse::<u64>()
        .ok()
        .filter(|it| (1..1 << 32).contains(it));
    let rate = number.filter(|_| shift < 64).map(|number| number << shift);
    rate.ok_or_else(|| format!("expected a rate such as 500K, 20M or 1G, not {text:?}"))
}

/// Limits the average transfer rate by sleeping.
pub(super) struct RateLimiter {
    bytes_per_s: Option<u64>,
    begun: Instant,
    spent: u64,
}

impl RateLimiter {
    pub(super) fn of(bytes_per_s: Option<u64>) -> RateLimiter {
        let (begun, spent) = (Instant::now(), 0);
        RateLimiter {
            bytes_per_s,
            begun,
            spent,
        }
    }

    pub(super) fn spend(&mut self, bytes: usize) {
        self.spent += bytes as u64;
        if let Some(rate) = self.bytes_per_s {
            let due = Duration::from_secs_f64(self.spent as f64 / rate as f64);
            let early = due.saturating_sub(self.begun.elapsed());
            // Avoid sleeping after every line.
            if early > Duration::from_millis(10) {
                std::thread::sleep(early);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_suffixes_are_parsed() {
        for (text, rate) in [
            ("500k", 512_000),
            ("20M", 20 << 20),
            ("1GiB", 1 << 30),
            ("7", 7),
        ] {
            assert_eq!(parse_rate(text), Ok(rate));
        }
        for wrong in ["", "M", "0", "20X", "-1", "1.5M"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }
}
