//! DUMP and RESTORE, whose payloads are interchangeable with those of Redis and Valkey.

use bytes::Bytes;
use rkv_rdb::{Error, Item, Limits, Unsupported, payload};
use rkv_resp::{CommandError, Reply};

use super::expiry::is_past;
use super::number;
use crate::encoding::head::Head;
use crate::error::{Result, reject};
use crate::reclaim::access::KeyHash;
use crate::values::serialization::{self, BAD_FORMAT};
use crate::{Evaluation, ReadError};

/// The payload bytes per step. Decoding may pass over much data that yields no item.
const PAYLOAD_BYTES_PER_STEP: usize = 8;

pub(super) fn dump(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(head) = on.head(&args[1])? else {
        return Ok(Reply::Null);
    };
    let items = serialization::read(on, &args[1], head)?;
    on.spend(0, items.iter().map(Item::bytes).sum())?;
    let payload = payload::dump(&items);
    let payload =
        payload.map_err(|reason| ReadError(format!("failed to serialize a key: {reason}")))?;
    Ok(Reply::Bulk(payload))
}

#[derive(Default)]
struct Options {
    is_replacing: bool,
    is_absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(mut args: &[Bytes]) -> Result<Options> {
        let mut options = Options::default();
        while let [name, rest @ ..] = args {
            args = rest;
            match (name.to_ascii_uppercase().as_slice(), rest) {
                (b"REPLACE", _) => options.is_replacing = true,
                (b"ABSTTL", _) => options.is_absolute = true,
                (b"IDLETIME", [seconds, rest @ ..]) if options.frequency.is_none() => {
                    let Ok(seconds) = number(seconds)?.try_into() else {
                        return reject("ERR Invalid IDLETIME value, must be >= 0");
                    };
                    (options.idle_seconds, args) = (Some(seconds), rest);
                }
                (b"FREQ", [frequency, rest @ ..]) if options.idle_seconds.is_none() => {
                    let Ok(frequency) = number(frequency)?.try_into() else {
                        return reject("ERR Invalid FREQ value, must be >= 0 and <= 255");
                    };
                    (options.frequency, args) = (Some(frequency), rest);
                }
                _ => return Err(CommandError::Syntax.into()),
            }
        }
        Ok(options)
    }
}

pub(super) fn restore(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (key, options) = (&args[1], Options::parse(&args[4..])?);
    if !options.is_replacing && on.head(key)?.is_some() {
        return reject("BUSYKEY Target key name already exists.");
    }
    let expires_at_ms = match number(&args[2])? {
        ..0 => return reject("ERR Invalid TTL value, must be >= 0"),
        0 => None,
        at_ms if options.is_absolute => Some(on.context.clock_offset.to_log(at_ms.unsigned_abs())),
        ttl_ms => Some(
            ttl_ms
                .saturating_add_unsigned(on.context.now_ms)
                .unsigned_abs(),
        ),
    };
    let items = decode(on, &args[3])?;
    serialization::check_distinct(on, &items)?;
    if is_past(on, expires_at_ms) {
        on.delete_key(key)?;
        return Ok(Reply::OK);
    }
    serialization::write(on, key, &items)?;
    if expires_at_ms.is_some()
        && let Some(head) = on.head(key)?
    {
        let head = Head {
            expires_at_ms,
            ..head
        };
        on.put_head(key, head);
    }
    record_access(on, key, &options);
    Ok(Reply::OK)
}

/// Applies IDLETIME or FREQ. As in Redis, only the one that the eviction policy uses has an effect.
fn record_access(on: &mut Evaluation<'_>, key: &[u8], options: &Options) {
    let Some(table) = on.accesses else {
        return;
    };
    let (key, now_ms) = (KeyHash::of(key), on.context.now_ms);
    let mut access = table.get(key, now_ms);
    match (
        table.counts_frequency(),
        options.frequency,
        options.idle_seconds,
    ) {
        (true, Some(frequency), _) => (access.at_ms, access.frequency) = (now_ms, frequency),
        (false, _, Some(seconds)) => {
            access.at_ms = now_ms.saturating_sub(seconds.saturating_mul(1_000));
        }
        _ => return,
    }
    table.set(key, access, now_ms);
    on.touches = false;
}

fn decode(on: &Evaluation<'_>, payload: &[u8]) -> Result<Vec<Item>> {
    let limits = Limits {
        element_bytes: on.context.limits.value_bytes,
        entry_bytes: on.context.limits.request_bytes,
        decompressed_bytes: on.context.limits.request_bytes as u64,
    };
    on.spend((payload.len() / PAYLOAD_BYTES_PER_STEP) as u64, 0)?;
    match payload::restore_metered(payload, limits, |item| on.hold(item.bytes())) {
        Ok(items) => items,
        Err(Error::Checksum) => reject("ERR DUMP payload version or checksum are wrong"),
        Err(Error::Unsupported(reason @ Unsupported::LargeElement { .. })) => {
            reject(format!("{BAD_FORMAT}: {reason} (limits.value_bytes)"))
        }
        Err(reason @ (Error::TooLarge(_) | Error::Unsupported(Unsupported::LargeEntry(_)))) => {
            reject(format!("{BAD_FORMAT}: {reason} (limits.request_bytes)"))
        }
        Err(Error::Unsupported(reason)) => reject(format!("{BAD_FORMAT}: {reason}")),
        Err(_) => reject(BAD_FORMAT),
    }
}
