//! XREAD and XREADGROUP.

use bytes::Bytes;
use rkv_resp::arguments::node::MAX_TIMEOUT_MS;
use rkv_resp::{CommandError, Reply, integer};

use super::number;
use super::stream_redelivery::{claim_idle, entry_with_history};
use super::streams::{entries, entry, id_of, id_reply, range_reply};
use crate::error::{Result, reject};
use crate::values::consumers::{Group, POLL_INTERVAL_MS, Pending};
use crate::values::stream::{Id, Stream};
use crate::{Evaluation, Order};

/// The age of a consumer's seen time from which a blocking read that finds nothing updates it. The
/// update costs a log entry, which a busy consumer should not pay each time it blocks.
const SEEN_INTERVAL_MS: u64 = 1_000;

/// The parsed options, keys and IDs.
struct Read<'a> {
    max_count: usize,
    waits_ms: Option<u64>,
    /// The group and consumer names.
    group: Option<(&'a Bytes, &'a Bytes)>,
    /// NOACK: delivered entries are not added to the pending list.
    needs_no_ack: bool,
    /// CLAIM: pending entries that have been idle for this long precede the new ones.
    min_idle_ms: Option<u64>,
    keys: &'a [Bytes],
    ids: &'a [Bytes],
}

impl Read<'_> {
    fn parse(args: &[Bytes]) -> Result<Read<'_>> {
        let is_for_group = args[0].eq_ignore_ascii_case(b"xreadgroup");
        let mut read = Read {
            max_count: usize::MAX,
            waits_ms: None,
            group: None,
            needs_no_ack: false,
            min_idle_ms: None,
            keys: &[],
            ids: &[],
        };
        let mut rest = &args[1..];
        loop {
            let [name, tail @ ..] = rest else {
                return Err(CommandError::Syntax.into());
            };
            let is = |option: &str| name.eq_ignore_ascii_case(option.as_bytes());
            rest = match tail {
                [value, tail @ ..] if is("COUNT") => {
                    let count = usize::try_from(number(value)?).unwrap_or(0);
                    read.max_count = if count == 0 { usize::MAX } else { count };
                    tail
                }
                [value, tail @ ..] if is("BLOCK") => {
                    read.waits_ms = match integer::parse(value) {
                        None => return reject("ERR timeout is not an integer or out of range"),
                        Some(..0) => return reject("ERR timeout is negative"),
                        Some(MAX_TIMEOUT_MS..) => return Err(CommandError::LongTimeout.into()),
                        Some(0) => Some(u64::MAX),
                        Some(ms) => Some(ms.unsigned_abs()),
                    };
                    tail
                }
                [_, ..] if is("CLAIM") && !is_for_group => {
                    return reject(
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                [value, tail @ ..] if is("CLAIM") => {
                    read.min_idle_ms = Some(min_idle_ms(value)?);
                    tail
                }
                [_, _, ..] if is("GROUP") && !is_for_group => {
                    return reject(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                [group, consumer, tail @ ..] if is("GROUP") => {
                    read.group = Some((group, consumer));
                    tail
                }
                _ if is("NOACK") && !is_for_group => {
                    return reject(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
                    );
                }
                tail if is("NOACK") => {
                    read.needs_no_ack = true;
                    tail
                }
                [_, ..] if is("STREAMS") => {
                    if tail.len() % 2 != 0 {
                        let (name, id) = match is_for_group {
                            true => ("xreadgroup", '>'),
                            false => ("xread", '$'),
                        };
                        return reject(format!(
                            "ERR Unbalanced '{name}' list of streams: for each stream key an ID or '{id}' must be specified."
                        ));
                    }
                    (read.keys, read.ids) = tail.split_at(tail.len() / 2);
                    if is_for_group && read.group.is_none() {
                        return reject("ERR Missing GROUP option for XREADGROUP");
                    }
                    return Ok(read);
                }
                _ => return Err(CommandError::Syntax.into()),
            };
        }
    }
}

fn min_idle_ms(text: &[u8]) -> Result<u64> {
    match integer::parse(text) {
        None => reject("ERR min-idle-time is not an integer or out of range"),
        Some(..0) => reject("ERR min-idle-time must be a positive integer"),
        Some(ms) => Ok(ms.unsigned_abs()),
    }
}

pub(super) fn waits_ms(args: &[Bytes]) -> Option<u64> {
    Read::parse(args).ok()?.waits_ms
}

pub(super) fn xread(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let read = Read::parse(args)?;
    let (mut per_stream, mut next) = (Vec::new(), args.to_vec());
    let first_id = args.len() - read.ids.len();
    for (at, (key, id)) in read.keys.iter().zip(read.ids).enumerate() {
        let stream = Stream::open(on, key)?;
        let new = match (&id[..], stream) {
            (b"$", stream) => {
                // Pin `$` to the current last ID, so that a blocked read retries from here.
                let last = stream.map_or(0, |stream| stream.last);
                next[first_id + at] = format!("{}-{}", last >> 64, last as u64).into();
                continue;
            }
            (b">", _) => {
                return reject(
                    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
                );
            }
            (b"+", Some(stream)) => range_reply(on, &stream, (0, Id::MAX), Order::Descending, 1)?,
            (b"+", None) => continue,
            (id, stream) => match (id_of(id, 0)?.checked_add(1), stream) {
                (Some(from), Some(stream)) => range_reply(
                    on,
                    &stream,
                    (from, Id::MAX),
                    Order::Ascending,
                    read.max_count,
                )?,
                _ => continue,
            },
        };
        per_stream.extend(new.map(|new| (Reply::Bulk(key.clone()), new)));
    }
    if per_stream.is_empty() {
        on.next_args = Some(next);
        return Ok(Reply::NullArray);
    }
    Ok(Reply::Keyed(per_stream))
}

pub(super) fn xreadgroup(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let read = Read::parse(args)?;
    let Some((group, consumer)) = read.group else {
        return Err(CommandError::Syntax.into());
    };
    // Validate all keys and IDs before delivering anything.
    let mut from = Vec::with_capacity(read.ids.len());
    for (key, id) in read.keys.iter().zip(read.ids) {
        if open(on, key, group)?.is_none() {
            return no_group(key, group, " in XREADGROUP with GROUP option");
        }
        from.push(match &id[..] {
            [id @ (b'$' | b'+')] => {
                let id = char::from(*id);
                return reject(format!(
                    "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} ID would just return an empty result set."
                ));
            }
            b">" => None,
            // Redis treats the highest ID as `>`.
            id => Some(id_of(id, 0)?).filter(|id| *id < Id::MAX),
        });
    }
    let mut per_stream = Vec::new();
    on.is_bookkeeping = true;
    for (key, from) in read.keys.iter().zip(from) {
        let Some((stream, mut group)) = open(on, key, group)? else {
            continue;
        };
        on.is_bookkeeping &= group.consumer(on, &stream, consumer)?.is_some();
        let interval_ms = match (read.waits_ms, from) {
            (Some(_), None) => SEEN_INTERVAL_MS,
            _ => POLL_INTERVAL_MS,
        };
        let is_recent = group.was_seen_within(on, &stream, consumer, interval_ms)?;
        group.seen(on, &stream, consumer)?;
        let all = match from {
            Some(tail) => history(on, (&stream, &mut group), consumer, tail, read.max_count)?,
            None => {
                let Some(next) = next_entries(on, (&stream, &mut group), consumer, &read)? else {
                    if !is_recent {
                        group.save(on, &stream);
                    }
                    continue;
                };
                on.is_bookkeeping = false;
                next
            }
        };
        if !is_recent || all != Reply::EMPTY {
            group.save(on, &stream);
        }
        per_stream.push((Reply::Bulk(key.clone()), all));
    }
    Ok(match per_stream.is_empty() {
        true => Reply::NullArray,
        false => Reply::Keyed(per_stream),
    })
}

/// Opens a stream and one of its groups. Returns `None` if either is missing.
pub(super) fn open(
    on: &mut Evaluation<'_>,
    key: &Bytes,
    group: &Bytes,
) -> Result<Option<(Stream, Group)>> {
    let Some(stream) = Stream::open(on, key)? else {
        return Ok(None);
    };
    let group = Group::open(on, &stream, group)?;
    Ok(group.map(|group| (stream, group)))
}

pub(super) fn no_group<T>(key: &[u8], group: &[u8], tail: &str) -> Result<T> {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    reject(format!(
        "NOGROUP No such key '{key}' or consumer group '{group}'{tail}"
    ))
}

/// Delivers the entries for the ID `>`. Returns `None` if there are none.
fn next_entries(
    on: &mut Evaluation<'_>,
    (stream, group): (&Stream, &mut Group),
    consumer: &Bytes,
    read: &Read<'_>,
) -> Result<Option<Reply>> {
    let Some(min_idle_ms) = read.min_idle_ms else {
        let new = deliver(on, (stream, group), consumer, read)?;
        return (!new.is_empty()).then(|| entries(on, new)).transpose();
    };
    let mut all = claim_idle(on, (stream, group), consumer, min_idle_ms, read.max_count)?;
    let max_count = read.max_count - all.len();
    if max_count > 0 {
        for new in deliver(on, (stream, group), consumer, &Read { max_count, ..*read })? {
            all.push(entry_with_history(new, 0, 0)?);
        }
    }
    Ok((!all.is_empty()).then_some(Reply::Array(all)))
}

/// Delivers entries that the group has not yet delivered to any consumer.
fn deliver(
    on: &mut Evaluation<'_>,
    (stream, group): (&Stream, &mut Group),
    consumer: &Bytes,
    read: &Read<'_>,
) -> Result<Vec<(Id, Bytes)>> {
    let Some(from) = group.last.checked_add(1) else {
        return Ok(Vec::new());
    };
    let new = stream.read(on, from, Id::MAX, read.max_count)?;
    for (id, _) in &new {
        advance(stream, group, *id);
        if read.needs_no_ack {
            continue;
        }
        group.mark_active(consumer);
        // The entry may already be pending, because XGROUP SETID can rewind the group.
        let before = group.get(on, stream, *id)?;
        let now = Pending {
            consumer: consumer.clone(),
            delivered_ms: on.context.now_ms,
            count: 1,
        };
        group.deliver(on, stream, *id, before.as_ref(), &now)?;
    }
    Ok(new)
}

/// Records that the group has read `id`, the entry after its last one.
pub(super) fn advance(stream: &Stream, group: &mut Group, id: Id) {
    group.read = match group.read {
        Some(read) if group.last >= stream.first() && !has_gaps(stream, group.last) => {
            Some(read + 1)
        }
        _ => entries_before(stream, id),
    };
    group.last = id;
}

/// Redelivers the consumer's pending entries after the given ID.
fn history(
    on: &mut Evaluation<'_>,
    (stream, group): (&Stream, &mut Group),
    consumer: &Bytes,
    tail: Id,
    max_count: usize,
) -> Result<Reply> {
    let stored_consumer = group.consumer(on, stream, consumer)?;
    let max_count =
        max_count.min(stored_consumer.map_or(0, |it| it.pending.try_into().unwrap_or(usize::MAX)));
    let Some(from) = tail.checked_add(1).filter(|_| max_count > 0) else {
        return Ok(Reply::EMPTY);
    };
    let pending = group.pending_of(on, stream, (from, Id::MAX), max_count, Some(consumer))?;
    let mut all = Vec::with_capacity(pending.len());
    for (id, before) in pending {
        let Some(fields) = stream.get(on, id)? else {
            // The entry was deleted after its delivery.
            all.push(Reply::Array(vec![id_reply(id), Reply::NullArray]));
            continue;
        };
        all.push(entry((id, fields))?);
        let now = Pending {
            delivered_ms: on.context.now_ms,
            count: before.count + 1,
            ..before.clone()
        };
        group.deliver(on, stream, id, Some(&before), &now)?;
    }
    Ok(Reply::Array(all))
}

/// Returns whether XDEL removed an entry at or after `from`, which makes the number of later
/// entries unknown.
pub(super) fn has_gaps(stream: &Stream, from: Id) -> bool {
    stream.count > 0 && stream.deleted > 0 && from.max(stream.first()) <= stream.deleted
}

/// Returns the number of entries ever added up to and including `id`, or `None` if that is unknown.
pub(super) fn entries_before(stream: &Stream, id: Id) -> Option<u64> {
    if stream.added == 0 {
        return Some(0);
    } else if stream.count == 0 && id <= stream.last {
        return Some(stream.added);
    } else if id > stream.last || (1..stream.deleted).contains(&id) {
        return None;
    } else if id == stream.last {
        return Some(stream.added);
    }
    let has_gaps = stream.deleted > 0 && stream.deleted >= stream.first();
    match id.cmp(&stream.first()) {
        _ if has_gaps => None,
        std::cmp::Ordering::Less => Some(stream.added.saturating_sub(stream.count)),
        std::cmp::Ordering::Equal => Some((stream.added + 1).saturating_sub(stream.count)),
        std::cmp::Ordering::Greater => None,
    }
}
