//! Key introspection: OBJECT and MEMORY USAGE.

use bytes::Bytes;
use rkv_resp::arguments::node;
use rkv_resp::{CommandError, Reply};

use super::help;
use crate::Evaluation;
use crate::elements::{Elements, Order};
use crate::encoding::head::{Body, Head, Type};
use crate::error::{Result, reject};
use crate::reclaim::access::KeyHash;
use crate::values::list::{End, List};
use crate::values::member_order::{MAX_INTEGERS, is_intset, is_listpack};
use crate::values::members::Members;

const OBJECT_HELP: &[&str] = &[
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
];

const MEMORY_HELP: &[&str] = &[
    "USAGE <key> [SAMPLES <count>]",
    "    Return memory in bytes used by <key> and its value. Nested values are",
    "    sampled up to <count> times (default: 5, 0 means sample all).",
];

const NO_IDLE_TIME: &str = "ERR An LFU maxmemory policy is selected, idle time not tracked. Please \
    note that when switching between policies at runtime LRU and LFU data will take some time to \
    adjust.";

/// The maximum size of a list with Redis's `listpack` encoding.
const MAX_LISTPACK_BYTES: usize = 8 << 10;

pub(super) fn object_help(_: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    help("OBJECT", OBJECT_HELP)
}

pub(super) fn object_encoding(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    about(on, args, |on, head| {
        Ok(Reply::bulk(encoding(on, &args[2], head)?))
    })
}

pub(super) fn object_refcount(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    about(on, args, |_, _| Ok(Reply::Integer(1)))
}

pub(super) fn object_idletime(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (key, now_ms) = (KeyHash::of(&args[2]), on.context.now_ms);
    about(on, args, |on, _| match on.accesses {
        Some(table) if table.counts_frequency() => reject(NO_IDLE_TIME),
        Some(table) => Ok(Reply::count(
            now_ms.saturating_sub(table.get(key, now_ms).at_ms) / 1_000,
        )),
        None => Ok(Reply::Integer(0)),
    })
}

pub(super) fn object_freq(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (key, now_ms) = (KeyHash::of(&args[2]), on.context.now_ms);
    about(on, args, |on, _| match on.accesses {
        Some(table) if table.counts_frequency() => {
            Ok(Reply::count(table.get(key, now_ms).frequency))
        }
        _ => Err(CommandError::NoFrequency.into()),
    })
}

pub(super) fn memory_help(_: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    help("MEMORY", MEMORY_HELP)
}

/// Replies with the result of `to_reply` for the key, or null if the key does not exist.
fn about(
    on: &mut Evaluation<'_>,
    args: &[Bytes],
    to_reply: impl FnOnce(&mut Evaluation<'_>, &Head) -> Result<Reply>,
) -> Result<Reply> {
    match on.head(&args[2])? {
        Some(head) => to_reply(on, &head),
        None => Ok(Reply::Null),
    }
}

/// Returns the encoding that Redis would use for the value.
fn encoding(on: &mut Evaluation<'_>, key: &Bytes, head: &Head) -> Result<&'static str> {
    let kind = match (head.kind, &head.body) {
        (Type::String, Body::Inline(value)) => return Ok(node::encoding(value)),
        (Type::String, Body::Split(_)) => return Ok("raw"),
        (Type::List, _) => return list_encoding(on, key),
        (Type::Stream, _) => return Ok("stream"),
        (kind, _) => kind,
    };
    let members = Members::open(on, key, kind)?.count_expired(on)?;
    let all = match members.len() {
        ..=MAX_INTEGERS => Some(members.all(on)?),
        _ => None,
    };
    Ok(match all {
        Some(all) if is_intset(kind, &all) => "intset",
        Some(all) if is_listpack(kind, &all) && members.ttl_count() > 0 => "listpackex",
        Some(all) if is_listpack(kind, &all) => "listpack",
        _ if kind == Type::SortedSet => "skiplist",
        _ => "hashtable",
    })
}

fn list_encoding(on: &mut Evaluation<'_>, key: &Bytes) -> Result<&'static str> {
    // A listpack adds at least two bytes to each element.
    let mut bytes = 0;
    List::open(on, key)?.walk(on, End::Left, &mut |_, element| {
        bytes += element.len() + 2;
        bytes <= MAX_LISTPACK_BYTES
    })?;
    Ok(match bytes {
        ..=MAX_LISTPACK_BYTES => "listpack",
        _ => "quicklist",
    })
}

pub(super) fn usage(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let samples = node::samples(&args[3..])?;
    let Some(head) = on.head(&args[2])? else {
        return Ok(Reply::Null);
    };
    let head_bytes = on.context.place.head(&args[2]).len() + head.bytes();
    let Body::Split(split) = &head.body else {
        return Ok(Reply::count(head_bytes));
    };
    let elements = Elements::of(&args[2], split);
    let (from, end) = elements.bounds(on);
    let max_count = if samples > 0 {
        samples as u64
    } else {
        u64::MAX
    };
    let (mut bytes, mut seen) = (0, 0);
    elements.visit(
        on,
        (&from, &end),
        Order::Ascending,
        max_count,
        |key, value| {
            (bytes, seen) = (bytes + (key.len() + value.len()) as u64, seen + 1);
            Ok(seen < max_count)
        },
    )?;
    // Each sorted set member has two entries, and each field with a TTL has three.
    let entries = match head.field_expiry {
        Some(fields) => split.count + 2 * fields.count,
        None => split.count * (1 + u64::from(head.kind == Type::SortedSet)),
    };
    let all = u128::from(bytes) * u128::from(entries.max(seen)) / u128::from(seen.max(1));
    Ok(Reply::count(head_bytes as u64 + all as u64))
}
