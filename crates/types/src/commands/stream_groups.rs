//! Consumer group commands: XGROUP, XACK, XPENDING, XCLAIM and XAUTOCLAIM.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply, integer};

use super::stream_reads::{no_group, open};
use super::streams::{bound, entry, id_of, id_reply};
use super::{help, number, subcommand_syntax_error};
use crate::Evaluation;
use crate::error::{Result, reject};
use crate::values::consumers::{Group, POLL_INTERVAL_MS, Pending};
use crate::values::stream::{Id, Stream};

const HELP: &[&str] = &[
    "CREATE <key> <groupname> <id|$> [option]",
    "    Create a new consumer group. Options are:",
    "    * MKSTREAM",
    "      Create the empty stream if it does not exist.",
    "    * ENTRIESREAD entries_read",
    "      Set the group's entries_read counter (internal use).",
    "CREATECONSUMER <key> <groupname> <consumer>",
    "    Create a new consumer in the specified group.",
    "DELCONSUMER <key> <groupname> <consumer>",
    "    Remove the specified consumer.",
    "DESTROY <key> <groupname>",
    "    Remove the specified group.",
    "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
    "    Set the current group ID and entries_read counter.",
];

pub(super) fn xgroup_help(_: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    help("XGROUP", HELP)
}

/// Parses XGROUP CREATE or SETID. Returns the start ID, ENTRIESREAD, and whether MKSTREAM was
/// given.
fn beginning(args: &[Bytes], may_make: bool) -> Result<(&Bytes, Option<u64>, bool)> {
    let (mut read, mut makes, mut rest) = (None, false, &args[5..]);
    while let [option, tail @ ..] = rest {
        rest = match tail {
            tail if may_make && option.eq_ignore_ascii_case(b"MKSTREAM") => {
                makes = true;
                tail
            }
            [value, tail @ ..] if option.eq_ignore_ascii_case(b"ENTRIESREAD") => {
                read = match number(value)? {
                    -1 => None,
                    ..-1 => return reject("ERR value for ENTRIESREAD must be positive or -1"),
                    read => Some(read.unsigned_abs()),
                };
                tail
            }
            _ => return subcommand_syntax_error(args),
        };
    }
    Ok((&args[4], read, makes))
}

fn stream_of_group(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Stream> {
    match Stream::open(on, key)? {
        Some(stream) => Ok(stream),
        None => reject(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.",
        ),
    }
}

fn group_of(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<(Stream, Group)> {
    let stream = stream_of_group(on, &args[2])?;
    match Group::open(on, &stream, &args[3])? {
        Some(group) => Ok((stream, group)),
        None => no_such_group(&args[2], &args[3]),
    }
}

pub(super) fn no_such_group<T>(key: &[u8], group: &[u8]) -> Result<T> {
    let [key, group] = [key, group].map(String::from_utf8_lossy);
    reject(format!(
        "NOGROUP No such consumer group '{group}' for key name '{key}'"
    ))
}

pub(super) fn create(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (from, read, makes) = beginning(args, true)?;
    let stream = match Stream::open(on, &args[2])? {
        None if makes => None,
        Some(stream) => Some(stream),
        None => Some(stream_of_group(on, &args[2])?),
    };
    if args.len() > 8 {
        return subcommand_syntax_error(args);
    }
    let last = match &from[..] {
        b"$" => stream.as_ref().map_or(0, |stream| stream.last),
        from => id_of(from, 0)?,
    };
    let stream = stream.unwrap_or_else(|| {
        let stream = Stream::new(on, &args[2]);
        stream.save(on);
        stream
    });
    if Group::open(on, &stream, &args[3])?.is_some() {
        return reject("BUSYGROUP Consumer Group name already exists");
    }
    Group::new(&args[3], last, read).save(on, &stream);
    Ok(Reply::OK)
}

pub(super) fn set_id(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (from, read, _) = beginning(args, false)?;
    let (stream, mut group) = group_of(on, args)?;
    if args.len() > 7 {
        return subcommand_syntax_error(args);
    }
    group.last = match &from[..] {
        b"$" => stream.last,
        b"-" => 0,
        b"+" => Id::MAX,
        from => id_of(from, 0)?,
    };
    group.read = read;
    group.save(on, &stream);
    Ok(Reply::OK)
}

pub(super) fn destroy(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let mut stream = stream_of_group(on, &args[2])?;
    let group = Group::open(on, &stream, &args[3])?;
    if let Some(group) = &group {
        group.destroy(on, &mut stream)?;
    }
    Ok(Reply::Integer(group.is_some().into()))
}

pub(super) fn create_consumer(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (stream, mut group) = group_of(on, args)?;
    let is_new = group.consumer(on, &stream, &args[4])?.is_none();
    if is_new {
        group.seen(on, &stream, &args[4])?;
        group.save(on, &stream);
    }
    Ok(Reply::Integer(is_new.into()))
}

pub(super) fn delete_consumer(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (stream, mut group) = group_of(on, args)?;
    let pending = group.remove_consumer(on, &stream, &args[4])?;
    if pending.is_some() {
        group.save(on, &stream);
    }
    Ok(Reply::count(pending.unwrap_or(0)))
}

pub(super) fn xack(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some((stream, mut group)) = open(on, &args[1], &args[2])? else {
        return Ok(Reply::Integer(0));
    };
    let ids = args[3..].iter().map(|id| id_of(id, 0));
    let mut acknowledged = 0;
    for id in ids.collect::<Result<Vec<Id>>>()? {
        acknowledged += i64::from(group.acknowledge(on, &stream, id)?);
    }
    if acknowledged > 0 {
        group.save(on, &stream);
    }
    Ok(Reply::Integer(acknowledged))
}

pub(super) fn xpending(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let (rest, idle_ms) = match &args[3..] {
        [] => return summary(on, args),
        rest if !(3..=6).contains(&rest.len()) => return Err(CommandError::Syntax.into()),
        [option, idle, rest @ ..] if option.eq_ignore_ascii_case(b"IDLE") => (rest, number(idle)?),
        rest => (rest, 0),
    };
    let (from, to, max_count, consumer) = match rest {
        [from, to, max_count] => (from, to, max_count, None),
        // Redis ignores further arguments.
        [from, to, max_count, consumer, ..] => (from, to, max_count, Some(consumer)),
        _ => return Err(CommandError::Syntax.into()),
    };
    let max_count = usize::try_from(number(max_count)?).unwrap_or(0);
    let (from, to) = (bound(from, false)?, bound(to, true)?);
    let Some((stream, mut group)) = open(on, &args[1], &args[2])? else {
        return no_group(&args[1], &args[2], "");
    };
    if let Some(name) = consumer
        && group
            .consumer(on, &stream, name)?
            .is_none_or(|it| it.pending == 0)
    {
        return Ok(Reply::EMPTY);
    }
    let (idle_ms, now_ms) = (u64::try_from(idle_ms).unwrap_or(0), on.context.now_ms);
    let mut all = Vec::new();
    group.each_pending(on, &stream, (from, to), |id, pending| {
        if all.len() == max_count {
            return false;
        }
        let is_wanted =
            consumer.is_none_or(|name| *name == pending.consumer && !pending.is_released());
        if is_wanted && pending.idle_ms(now_ms) >= idle_ms {
            all.push(Reply::Array(vec![
                id_reply(id),
                Reply::Bulk(pending.consumer.clone()),
                match pending.is_released() {
                    true => Reply::Integer(-1),
                    false => Reply::count(pending.idle_ms(now_ms)),
                },
                Reply::count(pending.count),
            ]));
        }
        true
    })?;
    Ok(Reply::Array(all))
}

/// The summary form of XPENDING: the total, the first and last IDs, and the count per consumer.
fn summary(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some((stream, group)) = open(on, &args[1], &args[2])? else {
        return no_group(&args[1], &args[2], "");
    };
    let all = (0, Id::MAX);
    let first = group.pending_of(on, &stream, all, 1, None)?;
    let Some((first, _)) = first.first() else {
        let nothing = vec![
            Reply::Integer(0),
            Reply::Null,
            Reply::Null,
            Reply::NullArray,
        ];
        return Ok(Reply::Array(nothing));
    };
    let last = group.last_pending(on, &stream)?.unwrap_or(*first);
    let consumers = group.consumers(on, &stream)?.into_iter();
    let consumers = consumers.filter(|(_, consumer)| consumer.pending > 0);
    let consumers = consumers.map(|(name, consumer)| {
        let pending = Reply::bulk(consumer.pending.to_string());
        Reply::Array(vec![Reply::Bulk(name), pending])
    });
    Ok(Reply::Array(vec![
        Reply::count(group.pending),
        id_reply(*first),
        id_reply(last),
        Reply::Array(consumers.collect()),
    ]))
}

/// The options of XCLAIM.
struct Claim {
    idle_ms: u64,
    delivered_ms: u64,
    count: Option<u64>,
    is_forced: bool,
    only_ids: bool,
    last: Id,
}

impl Claim {
    /// Parses the IDs to claim and the options.
    fn parse(args: &[Bytes], context: &crate::Context) -> Result<(Vec<Id>, Claim)> {
        let now_ms = context.now_ms;
        let value = |argument: &[u8], option: &str| match integer::parse(argument) {
            Some(value) => Ok(value),
            None => reject(format!("ERR Invalid {option} argument for XCLAIM")),
        };
        let mut claim = Claim {
            idle_ms: value(&args[4], "min-idle-time")?.try_into().unwrap_or(0),
            delivered_ms: now_ms,
            count: None,
            is_forced: false,
            only_ids: false,
            last: 0,
        };
        let ids = args[5..].iter().map_while(|id| id_of(id, 0).ok());
        let ids: Vec<Id> = ids.collect();
        let mut rest = &args[5 + ids.len()..];
        while let [option, tail @ ..] = rest {
            let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
            rest = match tail {
                tail if is("FORCE") => {
                    claim.is_forced = true;
                    tail
                }
                tail if is("JUSTID") => {
                    claim.only_ids = true;
                    tail
                }
                [ms, tail @ ..] if is("IDLE") || is("TIME") => {
                    let at = match is("IDLE") {
                        true => {
                            i64::try_from(now_ms).unwrap_or(i64::MAX)
                                - value(ms, "IDLE option")?.clamp(0, i64::MAX)
                        }
                        false => value(ms, "TIME option")?.saturating_add(context.clock_offset.0),
                    };
                    let at = u64::try_from(at).ok().filter(|at| *at <= now_ms);
                    claim.delivered_ms = at.unwrap_or(now_ms);
                    tail
                }
                [count, tail @ ..] if is("RETRYCOUNT") => {
                    claim.count = u64::try_from(value(count, "RETRYCOUNT option")?).ok();
                    tail
                }
                [id, tail @ ..] if is("LASTID") => {
                    claim.last = id_of(id, 0)?;
                    tail
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return reject(format!("ERR Unrecognized XCLAIM option '{option}'"));
                }
            };
        }
        Ok((ids, claim))
    }
}

pub(super) fn xclaim(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some((stream, mut group)) = open(on, &args[1], &args[2])? else {
        return no_group(&args[1], &args[2], "");
    };
    let now_ms = on.context.now_ms;
    let (ids, claim) = Claim::parse(args, &on.context)?;
    // Redis 7.0 replicates XREADGROUP in this form, without the number of entries read.
    if on.context.is_importer && claim.last > group.last && ids == [claim.last] {
        super::stream_reads::advance(&stream, &mut group, claim.last);
    }
    group.last = group.last.max(claim.last);
    group.seen(on, &stream, &args[3])?;
    let mut claimed = Vec::new();
    for id in ids {
        let before = group.get(on, &stream, id)?;
        let Some(fields) = stream.get(on, id)? else {
            group.acknowledge(on, &stream, id)?;
            continue;
        };
        let delivered = match &before {
            None if !claim.is_forced => continue,
            Some(before) if before.idle_ms(now_ms) < claim.idle_ms => continue,
            Some(before) => before.count,
            None => 1,
        };
        group.mark_active(&args[3]);
        let now = Pending {
            consumer: args[3].clone(),
            delivered_ms: claim.delivered_ms,
            count: claim
                .count
                .unwrap_or(delivered + u64::from(!claim.only_ids)),
        };
        group.deliver(on, &stream, id, before.as_ref(), &now)?;
        claimed.push(match claim.only_ids {
            true => id_reply(id),
            false => entry((id, fields))?,
        });
    }
    group.save(on, &stream);
    Ok(Reply::Array(claimed))
}

/// The number of pending entries that XAUTOCLAIM examines per unit of COUNT, as in Redis.
const ATTEMPTS_FACTOR: usize = 10;

pub(super) fn xautoclaim(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let Some(idle_ms) = integer::parse(&args[4]) else {
        return reject("ERR Invalid min-idle-time argument for XAUTOCLAIM");
    };
    let (from, idle_ms) = (bound(&args[5], false)?, u64::try_from(idle_ms).unwrap_or(0));
    let (mut max_count, mut only_ids, mut rest) = (100, false, &args[6..]);
    while let [option, tail @ ..] = rest {
        rest = match tail {
            [count, tail @ ..] if option.eq_ignore_ascii_case(b"COUNT") => {
                let count = integer::parse(count).and_then(|count| usize::try_from(count).ok());
                max_count = match count {
                    Some(count @ 1..) if count <= usize::MAX / 32 => count,
                    _ => return reject("ERR COUNT must be > 0"),
                };
                tail
            }
            tail if option.eq_ignore_ascii_case(b"JUSTID") => {
                only_ids = true;
                tail
            }
            _ => return Err(CommandError::Syntax.into()),
        };
    }
    let Some((stream, mut group)) = open(on, &args[1], &args[2])? else {
        return no_group(&args[1], &args[2], "");
    };
    let now_ms = on.context.now_ms;
    let is_recent = group.was_seen_within(on, &stream, &args[3], POLL_INTERVAL_MS)?;
    group.seen(on, &stream, &args[3])?;
    let attempts = max_count.saturating_mul(ATTEMPTS_FACTOR);
    let (mut pending, mut idle) = (Vec::new(), 0);
    // The entry after the last candidate is the next cursor.
    group.each_pending(on, &stream, (from, Id::MAX), |id, entry| {
        let is_candidate = pending.len() < attempts && idle < max_count;
        idle += usize::from(entry.idle_ms(now_ms) >= idle_ms);
        pending.push((id, entry));
        is_candidate
    })?;
    let (mut claimed, mut deleted, mut next) = (Vec::new(), Vec::new(), 0);
    for (at, (id, before)) in pending.into_iter().enumerate() {
        if at == attempts || claimed.len() + deleted.len() == max_count {
            next = id;
            break;
        }
        let Some(fields) = stream.get(on, id)? else {
            group.acknowledge(on, &stream, id)?;
            deleted.push(id_reply(id));
            continue;
        };
        if before.idle_ms(now_ms) < idle_ms {
            continue;
        }
        group.mark_active(&args[3]);
        let now = Pending {
            consumer: args[3].clone(),
            delivered_ms: now_ms,
            count: before.count + u64::from(!only_ids),
        };
        group.deliver(on, &stream, id, Some(&before), &now)?;
        claimed.push(match only_ids {
            true => id_reply(id),
            false => entry((id, fields))?,
        });
    }
    if !is_recent || claimed.len() + deleted.len() > 0 {
        group.save(on, &stream);
    }
    let parts = [id_reply(next), Reply::Array(claimed), Reply::Array(deleted)];
    Ok(Reply::Array(parts.into()))
}
