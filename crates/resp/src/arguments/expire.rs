//! Parses the expiry times and conditions of EXPIRE, its variants and GETEX.

use bytes::Bytes;

use crate::error::printable;
use crate::{CommandError, integer};

/// A point in time, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// Relative to now. Negative values are in the past.
    In(i64),
    /// Relative to the Unix epoch. May be negative.
    Unix(i64),
}

impl At {
    /// Converts to Unix milliseconds, given the current time. Times before 1970 are clamped to 0,
    /// which is equally in the past.
    pub fn unix_ms(self, now_ms: u64) -> u64 {
        match self {
            At::In(ms) => now_ms.saturating_add_signed(ms),
            At::Unix(ms) => u64::try_from(ms).unwrap_or(0),
        }
    }
}

/// The condition under which an expiry time is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExpireIf {
    /// Unconditionally.
    #[default]
    Always,
    /// NX: only if the key has no expiry time.
    Unset,
    /// XX: only if the key has an expiry time.
    Set,
    /// GT, with or without XX: only if the key has an earlier expiry time.
    Later,
    /// LT: only if the key has a later expiry time, or none.
    Sooner,
    /// XX and LT: only if the key has a later expiry time.
    SetAndSooner,
}

impl ExpireIf {
    /// Fails if there is a condition, because it requires consensus, which the quorum keyspace
    /// `keyspace` cannot provide.
    pub fn check_eventual(self, keyspace: &str) -> Result<(), CommandError> {
        let what = match self {
            ExpireIf::Always => return Ok(()),
            ExpireIf::Unset => "EXPIRE NX",
            ExpireIf::Set => "EXPIRE XX",
            ExpireIf::Later => "EXPIRE GT",
            ExpireIf::Sooner | ExpireIf::SetAndSooner => "EXPIRE LT",
        };
        Err(CommandError::NeedsConsistency {
            what,
            keyspace: keyspace.to_owned(),
        })
    }
}

/// How a command interprets its time argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unit {
    /// The command name, for error messages.
    pub command: &'static str,
    /// Whether the unit is seconds rather than milliseconds.
    pub in_seconds: bool,
    /// Whether the time is relative to now rather than to the Unix epoch.
    pub from_now: bool,
}

/// Redis rejects an expiry time beyond `i64::MAX` ms. This module has no clock, so the limit leaves
/// headroom for any current time up to the year 10889.
const MAX_IN_MS: i64 = i64::MAX - (1 << 48);

impl Unit {
    /// Parses a time argument. Fails if it is not an integer or overflows.
    pub fn at(self, number: &[u8]) -> Result<At, CommandError> {
        let invalid = || CommandError::InvalidExpire(self.command);
        let number = integer::parse(number).ok_or(CommandError::NotInteger)?;
        let ms = match self.in_seconds {
            true => number.checked_mul(1_000).ok_or_else(invalid)?,
            false => number,
        };
        match self.from_now {
            true if ms > MAX_IN_MS => Err(invalid()),
            true => Ok(At::In(ms)),
            false => Ok(At::Unix(ms)),
        }
    }

    /// Like [`Unit::at`], but rejects zero and negative values, as SET and GETEX do.
    pub fn positive(self, number: &[u8]) -> Result<At, CommandError> {
        match self.at(number)? {
            At::In(..=0) | At::Unix(..=0) => Err(CommandError::InvalidExpire(self.command)),
            at => Ok(at),
        }
    }
}

/// Parses the options of EXPIRE. Redis validates these before the time argument.
pub fn condition(options: &[Bytes]) -> Result<ExpireIf, CommandError> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in options {
        let flags = [
            ("NX", &mut nx),
            ("XX", &mut xx),
            ("GT", &mut gt),
            ("LT", &mut lt),
        ];
        let mut named = flags.into_iter();
        match named.find(|(text, _)| option.eq_ignore_ascii_case(text.as_bytes())) {
            Some((_, flag)) => *flag = true,
            None => return Err(CommandError::ExpireOption(printable(option))),
        }
    }
    match (nx, xx, gt, lt) {
        (true, true, ..) | (true, _, true, _) | (true, _, _, true) => Err(CommandError::ExpireNx),
        (_, _, true, true) => Err(CommandError::ExpireGtLt),
        (true, ..) => Ok(ExpireIf::Unset),
        (_, _, true, _) => Ok(ExpireIf::Later),
        (_, true, _, true) => Ok(ExpireIf::SetAndSooner),
        (_, _, _, true) => Ok(ExpireIf::Sooner),
        (_, true, ..) => Ok(ExpireIf::Set),
        _ => Ok(ExpireIf::Always),
    }
}

/// The effect of GETEX on the key's expiry time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GetEx {
    /// Leave it unchanged.
    Read,
    /// PERSIST: remove it.
    Persist,
    /// EX, PX, EXAT or PXAT: set it. As in Redis, an invalid time is reported only if the key
    /// exists.
    Expire(Result<At, CommandError>),
}

impl GetEx {
    /// Parses the arguments after the key.
    pub fn parse(options: &[Bytes]) -> Result<GetEx, CommandError> {
        let mut parsed = GetEx::Read;
        let mut before = None;
        let mut options = options.iter();
        while let Some(option) = options.next() {
            let is = |text: &str| option.eq_ignore_ascii_case(text.as_bytes());
            let unit = match () {
                () if is("EX") => (true, true),
                () if is("PX") => (false, true),
                () if is("EXAT") => (true, false),
                () if is("PXAT") => (false, false),
                () if is("PERSIST") && before.is_none() => {
                    parsed = GetEx::Persist;
                    continue;
                }
                () => return Err(CommandError::Syntax),
            };
            let number = options.next().ok_or(CommandError::Syntax)?;
            if parsed == GetEx::Persist || before.is_some_and(|before| before != unit) {
                return Err(CommandError::Syntax);
            }
            before = Some(unit);
            let (in_seconds, from_now) = unit;
            let unit = Unit {
                command: "getex",
                in_seconds,
                from_now,
            };
            parsed = GetEx::Expire(unit.positive(number));
        }
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    #[test]
    fn conditions_match_redis() {
        // The texts come from redis-server 7.0.15.
        let of = |options: &str| condition(&request(options).args).map_err(|e| e.to_string());
        let nx = "ERR NX and XX, GT or LT options at the same time are not compatible";
        let gt_lt = "ERR GT and LT options at the same time are not compatible";
        let table = [
            ("", Ok(ExpireIf::Always)),
            ("nx NX", Ok(ExpireIf::Unset)),
            ("xx", Ok(ExpireIf::Set)),
            ("GT", Ok(ExpireIf::Later)),
            ("XX GT", Ok(ExpireIf::Later)),
            ("LT", Ok(ExpireIf::Sooner)),
            ("lt xx", Ok(ExpireIf::SetAndSooner)),
            ("NX XX", Err(nx)),
            ("GT NX", Err(nx)),
            ("NX LT", Err(nx)),
            ("GT LT", Err(gt_lt)),
            ("NX foo", Err("ERR Unsupported option foo")),
        ];
        for (options, expected) in table {
            assert_eq!(of(options), expected.map_err(str::to_owned), "{options}");
        }
    }

    #[test]
    fn time_arguments_match_redis() {
        let unit = |in_seconds, from_now| Unit {
            command: "expire",
            in_seconds,
            from_now,
        };
        let invalid = || Err(CommandError::InvalidExpire("expire"));
        let table = [
            (true, true, "10", Ok(At::In(10_000))),
            (true, true, "-1", Ok(At::In(-1_000))),
            (false, true, "10", Ok(At::In(10))),
            (true, false, "10", Ok(At::Unix(10_000))),
            (false, false, "-10", Ok(At::Unix(-10))),
            (true, true, "9223372036854775", invalid()),
            (true, true, "9223372036854776", invalid()),
            (true, false, "-9223372036854776", invalid()),
            (false, true, "9223372036854775807", invalid()),
            (false, true, "-9223372036854775808", Ok(At::In(i64::MIN))),
            (false, false, "9223372036854775807", Ok(At::Unix(i64::MAX))),
            (false, true, "1.5", Err(CommandError::NotInteger)),
        ];
        for (in_seconds, from_now, number, expected) in table {
            let at = unit(in_seconds, from_now).at(number.as_bytes());
            assert_eq!(at, expected, "{in_seconds} {from_now} {number}");
        }
        assert_eq!(At::In(-5).unix_ms(100), 95);
        assert_eq!(At::In(i64::MIN).unix_ms(100), 0);
        assert_eq!(At::Unix(-5).unix_ms(100), 0);
        assert_eq!(At::Unix(7).unix_ms(100), 7);
    }

    #[test]
    fn getex_options_match_redis() {
        let of = |options: &str| GetEx::parse(&request(options).args);
        let expire = |at| Ok(GetEx::Expire(Ok(at)));
        let deferred = |error| Ok(GetEx::Expire(Err(error)));
        let table = [
            ("", Ok(GetEx::Read)),
            ("persist", Ok(GetEx::Persist)),
            ("EX 5", expire(At::In(5_000))),
            ("EX 5 EX 6", expire(At::In(6_000))),
            ("pxat 5", expire(At::Unix(5))),
            ("EX 0", deferred(CommandError::InvalidExpire("getex"))),
            ("EX x", deferred(CommandError::NotInteger)),
            ("EX", Err(CommandError::Syntax)),
            ("EX 5 PERSIST", Err(CommandError::Syntax)),
            ("PERSIST EX 5", Err(CommandError::Syntax)),
            ("EX 5 PX 5", Err(CommandError::Syntax)),
            ("KEEPTTL", Err(CommandError::Syntax)),
        ];
        for (options, expected) in table {
            assert_eq!(of(options), expected, "{options}");
        }
    }
}
