//! Parses the arguments of the commands on field TTLs. The errors are those of Redis 7.4, and of
//! Redis 8 for HGETEX and HSETEX.

use bytes::Bytes;
use rkv_resp::integer;

use crate::commands::number;
use crate::encoding::field_ttls::MAX_FIELD_EXPIRY_MS;
use crate::error::{Result, reject};
use crate::{Context, Evaluation};

/// What a command does to the TTLs of its fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NewTtl {
    Keep,
    Remove,
    /// Sets this expiry time, in log time.
    At(u64),
    /// Deletes the field, because this expiry time has passed.
    Past(u64),
}

impl NewTtl {
    /// Parses a time in the unit of one of the options `ex`, `px`, `exat` and `pxat`.
    fn parse(command: &[u8], unit: &[u8], time: &[u8], context: &Context) -> Result<NewTtl> {
        let Ok(time) = u64::try_from(number(time)?) else {
            return reject("ERR invalid expire time, must be >= 0");
        };
        let scale = if unit.starts_with(b"p") { 1 } else { 1_000 };
        let time_ms = time.saturating_mul(scale);
        let expires_at_ms = match unit.ends_with(b"at") {
            true => context.clock_offset.to_log(time_ms),
            false => time_ms.saturating_add(context.now_ms),
        };
        match expires_at_ms {
            ms if ms > MAX_FIELD_EXPIRY_MS => {
                let command = String::from_utf8_lossy(command).to_ascii_lowercase();
                reject(format!("ERR invalid expire time in '{command}' command"))
            }
            ms if ms <= context.expiry_clock_ms() => Ok(NewTtl::Past(ms)),
            ms => Ok(NewTtl::At(ms)),
        }
    }

    /// Fails if this would store a TTL that the data format does not allow.
    pub(super) fn check(self, on: &Evaluation<'_>) -> Result<()> {
        match self {
            NewTtl::At(_) => on.check_field_ttls(),
            _ => Ok(()),
        }
    }
}

fn positive_count(argument: &[u8]) -> Option<usize> {
    let count = integer::parse(argument).filter(|count| *count > 0)?;
    Some(usize::try_from(count).unwrap_or(usize::MAX))
}

/// Parses `FIELDS numfields field...`, which must be all of `args`.
pub(super) fn field_list(args: &[Bytes]) -> Result<&[Bytes]> {
    counted_fields(args, "ERR Number of fields must be a positive integer")
}

fn counted_fields<'a>(args: &'a [Bytes], invalid_count: &'static str) -> Result<&'a [Bytes]> {
    match args {
        [word, count, fields @ ..] if word.eq_ignore_ascii_case(b"FIELDS") => {
            match positive_count(count) {
                None => reject(invalid_count),
                Some(count) if count == fields.len() => Ok(fields),
                Some(_) => {
                    reject("ERR The `numfields` parameter must match the number of arguments")
                }
            }
        }
        _ => reject("ERR Mandatory argument FIELDS is missing or not at the right position"),
    }
}

/// Returns whether a field's expiry time, if it has one, may be replaced by a new one.
type Condition = fn(Option<u64>, u64) -> bool;

/// The arguments of HEXPIRE and its variants.
pub(super) struct Expire<'a> {
    pub(super) ttl: NewTtl,
    pub(super) condition: Condition,
    pub(super) fields: &'a [Bytes],
}

impl Expire<'_> {
    pub(super) fn parse<'a>(args: &'a [Bytes], context: &Context) -> Result<Expire<'a>> {
        // Without its `h`, the name starts and ends like the option with the same unit.
        let unit = args[0][1..].to_ascii_lowercase();
        let ttl = NewTtl::parse(&args[0], &unit, &args[2], context)?;
        let condition: Option<Condition> = match &args[3].to_ascii_lowercase()[..] {
            b"nx" => Some(|current, _| current.is_none()),
            b"xx" => Some(|current, _| current.is_some()),
            b"gt" => Some(|current, new| current.is_some_and(|current| new > current)),
            b"lt" => Some(|current, new| current.is_none_or(|current| new < current)),
            _ => None,
        };
        let rest = &args[3 + usize::from(condition.is_some())..];
        Ok(Expire {
            ttl,
            condition: condition.unwrap_or(|_, _| true),
            fields: counted_fields(rest, "ERR Parameter `numFields` should be greater than 0")?,
        })
    }
}

/// The arguments of HGETEX or HSETEX, which may come in any order.
pub(super) struct Options<'a> {
    pub(super) ttl: NewTtl,
    /// `true` for FXX, and `false` for FNX.
    pub(super) must_exist: Option<bool>,
    /// Valkey's conditions on the key: `true` for XX, and `false` for NX.
    pub(super) key_must_exist: Option<bool>,
    /// For HSETEX, each field is followed by its value.
    pub(super) fields: &'a [Bytes],
}

impl<'a> Options<'a> {
    pub(super) fn of_hgetex(args: &'a [Bytes], context: &Context) -> Result<Options<'a>> {
        Options::parse(args, false, context)
    }

    pub(super) fn of_hsetex(args: &'a [Bytes], context: &Context) -> Result<Options<'a>> {
        Options::parse(args, true, context)
    }

    fn parse(args: &'a [Bytes], has_values: bool, context: &Context) -> Result<Options<'a>> {
        let (default, other, other_name) = match has_values {
            true => (NewTtl::Remove, NewTtl::Keep, "KEEPTTL"),
            false => (NewTtl::Keep, NewTtl::Remove, "PERSIST"),
        };
        let (mut ttl, mut must_exist, mut fields, mut rest) = (None, None, None, &args[2..]);
        let mut key_must_exist = None;
        while let Some(word) = rest.split_off_first() {
            let is_other = word.eq_ignore_ascii_case(other_name.as_bytes());
            let lowercase = word.to_ascii_lowercase();
            let has_time = matches!(&lowercase[..], b"ex" | b"px" | b"exat" | b"pxat");
            match &lowercase[..] {
                b"fields" if fields.is_some() => {
                    return reject("ERR FIELDS keyword specified multiple times");
                }
                b"fields" => {
                    let Some(count) = rest.split_off_first() else {
                        break;
                    };
                    let Some(count) = positive_count(count) else {
                        return reject("ERR invalid number of fields");
                    };
                    fields = rest.split_off(..count.saturating_mul(1 + usize::from(has_values)));
                    if fields.is_none() {
                        return reject("ERR wrong number of arguments");
                    }
                }
                b"fnx" | b"fxx" if has_values => {
                    if must_exist.replace(lowercase == b"fxx").is_some() {
                        return reject("ERR Only one of FXX or FNX arguments can be specified");
                    }
                }
                b"nx" | b"xx" if has_values => {
                    let is_xx = lowercase == b"xx";
                    if key_must_exist.replace(is_xx) == Some(!is_xx) {
                        return Err(rkv_resp::CommandError::Syntax.into());
                    }
                }
                _ if (is_other || has_time) && ttl.is_some() => {
                    return reject(format!(
                        "ERR Only one of EX, PX, EXAT, PXAT or {other_name} arguments can be specified"
                    ));
                }
                _ if is_other => ttl = Some(other),
                unit if has_time => match rest.split_off_first() {
                    Some(time) => ttl = Some(NewTtl::parse(&args[0], unit, time, context)?),
                    None => return reject("ERR missing expire time"),
                },
                _ => {
                    let word = rkv_resp::error::printable(word);
                    return reject(format!("ERR unknown argument: {word}"));
                }
            }
        }
        let Some(fields) = fields else {
            let command = if has_values { "hsetex" } else { "hgetex" };
            return Err(rkv_resp::CommandError::WrongArity(command).into());
        };
        Ok(Options {
            ttl: ttl.unwrap_or(default),
            must_exist,
            key_must_exist,
            fields,
        })
    }
}
