//! Parses the options of SET and MSETEX.

use bytes::Bytes;

use crate::{CommandError, integer};

/// The options of SET.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SetOptions {
    /// When the value expires.
    pub expire: Expire,
    /// NX, XX or a comparison.
    pub condition: Option<Condition>,
    /// GET: reply with the previous value.
    pub get: bool,
}

/// The expiry time that SET assigns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Expire {
    /// No expiry. Any existing TTL is removed.
    #[default]
    Never,
    /// KEEPTTL: keep the existing expiry time.
    Keep,
    /// EXAT or PXAT: a Unix time in milliseconds. If it has passed, the key expires immediately.
    At(u64),
    /// EX or PX: a TTL in milliseconds. Adding the current time does not exceed `i64::MAX`.
    In(u64),
}

/// The precondition of SET.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    /// NX: only if the key does not exist.
    IfAbsent,
    /// XX: only if the key exists.
    IfPresent,
    /// Only if the current value satisfies a comparison with the option at this index.
    IfValue(Comparison, usize),
}

/// A comparison of a string with an operand.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// IFEQ
    Equal,
    /// IFNE
    NotEqual,
    /// IFDEQ: the operand is the string's digest.
    DigestEqual,
    /// IFDNE
    DigestNotEqual,
}

impl Comparison {
    /// Returns the comparison that an option selects, ignoring case.
    pub fn named(option: &[u8]) -> Option<Comparison> {
        let all = [
            ("IFEQ", Comparison::Equal),
            ("IFNE", Comparison::NotEqual),
            ("IFDEQ", Comparison::DigestEqual),
            ("IFDNE", Comparison::DigestNotEqual),
        ];
        all.into_iter()
            .find(|(text, _)| option.eq_ignore_ascii_case(text.as_bytes()))
            .map(|(_, comparison)| comparison)
    }
}

/// Redis rejects an expiry time beyond `i64::MAX` ms. This module has no clock, so the limit leaves
/// headroom for any current time up to the year 10889.
const MAX_IN_MS: i64 = i64::MAX - (1 << 48);

impl SetOptions {
    /// Parses the arguments after the key and value.
    pub fn parse(options: &[Bytes]) -> Result<SetOptions, CommandError> {
        SetOptions::parse_for("set", options)
    }

    /// Parses the arguments after the pairs of MSETEX, which takes neither GET nor a comparison.
    pub fn parse_msetex(options: &[Bytes]) -> Result<SetOptions, CommandError> {
        SetOptions::parse_for("msetex", options)
    }

    fn parse_for(command: &'static str, all: &[Bytes]) -> Result<SetOptions, CommandError> {
        let mut parsed = SetOptions::default();
        let mut deadline: Option<(Unit, &Bytes)> = None;
        let mut options = all.iter();
        // As in Redis, check the syntax of all options before parsing the number.
        while let Some(option) = options.next() {
            let is = |text: &str| option.eq_ignore_ascii_case(text.as_bytes());
            let unit = Unit::named(option);
            let admits = |condition| parsed.condition.is_none_or(|before| before == condition);
            if is("NX") && admits(Condition::IfAbsent) {
                parsed.condition = Some(Condition::IfAbsent);
            } else if is("XX") && admits(Condition::IfPresent) {
                parsed.condition = Some(Condition::IfPresent);
            } else if is("GET") && command == "set" {
                parsed.get = true;
            } else if is("KEEPTTL") && deadline.is_none() {
                parsed.expire = Expire::Keep;
            } else if let Some(unit) = unit
                && parsed.expire != Expire::Keep
                && deadline.is_none_or(|(before, _)| before == unit)
            {
                deadline = Some((unit, options.next().ok_or(CommandError::Syntax)?));
            } else if let Some(comparison) = Comparison::named(option)
                && command == "set"
                && parsed.condition.is_none_or(
                    |before| matches!(before, Condition::IfValue(same, _) if same == comparison),
                )
            {
                parsed.condition = Some(Condition::IfValue(comparison, all.len() - options.len()));
                options.next().ok_or(CommandError::Syntax)?;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        if let Some((unit, number)) = deadline {
            parsed.expire = unit.expire(command, number)?;
        }
        Ok(parsed)
    }

    /// Fails if an option requires consensus (a condition or GET), which the eventual keyspace
    /// `keyspace` cannot provide.
    pub fn check_eventual(&self, keyspace: &str) -> Result<(), CommandError> {
        let what = match self.condition {
            Some(Condition::IfAbsent) => "SET NX",
            Some(Condition::IfPresent) => "SET XX",
            Some(Condition::IfValue(Comparison::Equal, _)) => "SET IFEQ",
            Some(Condition::IfValue(Comparison::NotEqual, _)) => "SET IFNE",
            Some(Condition::IfValue(Comparison::DigestEqual, _)) => "SET IFDEQ",
            Some(Condition::IfValue(Comparison::DigestNotEqual, _)) => "SET IFDNE",
            None if self.get => "SET GET",
            None => return Ok(()),
        };
        Err(CommandError::NeedsConsistency {
            what,
            keyspace: keyspace.to_owned(),
        })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unit {
    Ex,
    Px,
    ExAt,
    PxAt,
}

impl Unit {
    fn named(option: &[u8]) -> Option<Unit> {
        let units = [
            ("EX", Unit::Ex),
            ("PX", Unit::Px),
            ("EXAT", Unit::ExAt),
            ("PXAT", Unit::PxAt),
        ];
        units
            .into_iter()
            .find(|(text, _)| option.eq_ignore_ascii_case(text.as_bytes()))
            .map(|(_, unit)| unit)
    }

    fn expire(self, command: &'static str, number: &[u8]) -> Result<Expire, CommandError> {
        let invalid = CommandError::InvalidExpire(command);
        let number = integer::parse(number).ok_or(CommandError::NotInteger)?;
        let ms = match self {
            Unit::Ex | Unit::ExAt => number.checked_mul(1000),
            Unit::Px | Unit::PxAt => Some(number),
        };
        let limit = match self {
            Unit::Ex | Unit::Px => MAX_IN_MS,
            Unit::ExAt | Unit::PxAt => i64::MAX,
        };
        let ms = match ms {
            Some(ms) if (1..=limit).contains(&ms) => ms.unsigned_abs(),
            _ => return Err(invalid),
        };
        Ok(match self {
            Unit::Ex | Unit::Px => Expire::In(ms),
            Unit::ExAt | Unit::PxAt => Expire::At(ms),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::tests::request;

    fn parse(options: &str) -> Result<SetOptions, CommandError> {
        SetOptions::parse(&request(options).args)
    }

    #[test]
    fn options_match_redis() {
        // The expected results come from redis-server 7.0.15.
        let expire = |expire| {
            Ok(SetOptions {
                expire,
                ..SetOptions::default()
            })
        };
        let invalid = || Err(CommandError::InvalidExpire("set"));
        let table = [
            ("", Ok(SetOptions::default())),
            ("EX 10", expire(Expire::In(10_000))),
            ("px 10", expire(Expire::In(10))),
            ("ExAt 1", expire(Expire::At(1_000))),
            ("PXAT 1", expire(Expire::At(1))),
            (
                "PXAT 9223372036854775807",
                expire(Expire::At(i64::MAX as u64)),
            ),
            ("KEEPTTL keepttl", expire(Expire::Keep)),
            ("EX 5 EX 6", expire(Expire::In(6_000))),
            ("EX", Err(CommandError::Syntax)),
            ("c", Err(CommandError::Syntax)),
            ("EX 10 PX 10", Err(CommandError::Syntax)),
            ("EX 10 KEEPTTL", Err(CommandError::Syntax)),
            ("KEEPTTL EX 10", Err(CommandError::Syntax)),
            ("NX XX", Err(CommandError::Syntax)),
            ("EX x FOO", Err(CommandError::Syntax)),
            ("EX x", Err(CommandError::NotInteger)),
            ("EX +10", Err(CommandError::NotInteger)),
            ("EX 010", Err(CommandError::NotInteger)),
            ("EX 0", invalid()),
            ("EX -1", invalid()),
            ("PXAT 0", invalid()),
            ("EX 9223372036854775807", invalid()),
            ("PX 9223372036854775807", invalid()),
            ("EXAT 9223372036854775807", invalid()),
        ];
        for (options, expected) in table {
            assert_eq!(parse(options), expected, "{options}");
        }
    }

    #[test]
    fn conditional_set_is_rejected_on_eventual_keyspaces() {
        // Otherwise two clients could both acquire a SET NX lock.
        for (options, what) in [
            ("NX", "SET NX"),
            ("XX GET", "SET XX"),
            ("GET EX 1", "SET GET"),
            ("EX 1 IFEQ a", "SET IFEQ"),
            ("IFDNE a", "SET IFDNE"),
        ] {
            let error = parse(options)
                .unwrap()
                .check_eventual("default")
                .unwrap_err();
            let error = error.to_string();
            let expected = format!(
                "ERR {what} needs a consistent answer and keyspace 'default' uses quorums: "
            );
            assert!(error.starts_with(&expected), "{error}");
        }
        assert_eq!(parse("EX 1").unwrap().check_eventual("default"), Ok(()));
    }
}
