//! XINFO: introspection of streams, consumer groups and consumers.

use bytes::Bytes;
use rkv_resp::Reply;

use super::stream_groups::no_such_group;
use super::stream_reads::{entries_before, has_gaps};
use super::streams::{entries, entry, id_reply};
use super::{help, number, subcommand_syntax_error};
use crate::Evaluation;
use crate::error::{NO_SUCH_KEY, Result, reject};
use crate::values::consumers::{Consumer, Group, Pending};
use crate::values::stream::{Id, Stream};

const HELP: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
];

/// The number of entries per radix tree node in Redis.
const NODE: u64 = 100;

/// The active time of a consumer that has never received an entry.
const NEVER: Reply = Reply::Integer(-1);

pub(super) fn xinfo_help(_: &mut Evaluation<'_>, _: &[Bytes]) -> Result<Reply> {
    help("XINFO", HELP)
}

fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Stream> {
    match Stream::open(on, key)? {
        Some(stream) => Ok(stream),
        None => reject(NO_SUCH_KEY),
    }
}

fn number_or_null(number: Option<u64>) -> Reply {
    number.map_or(Reply::Null, Reply::count)
}

/// Returns the number of entries that the group has yet to read, or null if that is unknown.
fn lag(stream: &Stream, group: &Group) -> Reply {
    let read = match group.read {
        _ if stream.added == 0 || stream.count == 0 => return Reply::Integer(0),
        // Trimming may have removed entries that the group never read.
        _ if group.last.max(stream.deleted) < stream.first() => return Reply::count(stream.count),
        Some(read) if !has_gaps(stream, group.last) => Some(read),
        _ => entries_before(stream, group.last),
    };
    // ENTRIESREAD can make it negative.
    let lag = |read| Reply::Integer(stream.added.wrapping_sub(read).cast_signed());
    read.map_or(Reply::Null, lag)
}

pub(super) fn stream(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = open(on, &args[2])?;
    let max_count = match &args[3..] {
        [] => None,
        [full] if full.eq_ignore_ascii_case(b"FULL") => Some(10),
        [full, name, max_count]
            if full.eq_ignore_ascii_case(b"FULL") && name.eq_ignore_ascii_case(b"COUNT") =>
        {
            // 0 means no limit.
            let max_count = usize::try_from(number(max_count)?).unwrap_or(10);
            Some(if max_count == 0 {
                usize::MAX
            } else {
                max_count
            })
        }
        _ => return subcommand_syntax_error(args),
    };
    let nodes = stream.count.div_ceil(NODE);
    let common = [
        ("length", Reply::count(stream.count)),
        ("radix-tree-keys", Reply::count(nodes)),
        ("radix-tree-nodes", Reply::count(nodes + 1)),
        ("last-generated-id", id_reply(stream.last)),
        ("max-deleted-entry-id", id_reply(stream.deleted)),
        ("entries-added", Reply::count(stream.added)),
        ("recorded-first-entry-id", id_reply(stream.first())),
    ];
    let groups = Group::all(on, &stream)?;
    let more = match max_count {
        None => {
            let first = stream.read(on, 0, Id::MAX, 1)?.pop();
            let last = stream.read_back(on, 0, Id::MAX, 1)?.pop();
            let entry_or_null = |stored: Option<(Id, Bytes)>| stored.map_or(Ok(Reply::Null), entry);
            vec![
                ("groups", Reply::count(groups.len())),
                ("first-entry", entry_or_null(first)?),
                ("last-entry", entry_or_null(last)?),
            ]
        }
        Some(max_count) => {
            let stored = stream.read(on, 0, Id::MAX, max_count)?;
            let groups = groups
                .iter()
                .map(|group| full(on, &stream, group, max_count));
            vec![
                ("entries", entries(on, stored)?),
                ("groups", Reply::Array(groups.collect::<Result<_>>()?)),
            ]
        }
    };
    Ok(Reply::fields(common.into_iter().chain(more)))
}

/// Describes a group for XINFO STREAM FULL, with a limited number of pending entries.
fn full(on: &Evaluation<'_>, stream: &Stream, group: &Group, max_count: usize) -> Result<Reply> {
    let all = (0, Id::MAX);
    let time = |log_ms| Reply::count(on.context.clock_offset.to_unix(log_ms));
    let pending = group
        .pending_of(on, stream, all, max_count, None)?
        .into_iter();
    let describe_pending = |(id, pending): (Id, Pending)| {
        let delivered = match pending.is_released() {
            true => Reply::Integer(0),
            false => time(pending.delivered_ms),
        };
        let times = [delivered, Reply::count(pending.count)];
        let parts = [id_reply(id), Reply::Bulk(pending.consumer)].into_iter();
        Reply::Array(parts.chain(times).collect())
    };
    let describe_consumer = |(name, consumer): (Bytes, Consumer)| {
        let max_count = max_count.min(consumer.pending.try_into().unwrap_or(usize::MAX));
        let consumer_pending = match max_count {
            0 => Vec::new(),
            max_count => group.pending_of(on, stream, all, max_count, Some(&name))?,
        };
        let consumer_pending = consumer_pending.into_iter().map(|(id, pending)| {
            let times = [time(pending.delivered_ms), Reply::count(pending.count)];
            Reply::Array([id_reply(id)].into_iter().chain(times).collect())
        });
        Ok(Reply::fields([
            ("name", Reply::Bulk(name.clone())),
            ("seen-time", time(consumer.seen_ms)),
            ("active-time", consumer.active_ms.map_or(NEVER, time)),
            ("pel-count", Reply::count(consumer.pending)),
            ("pending", Reply::Array(consumer_pending.collect())),
        ]))
    };
    let consumers = group
        .consumers(on, stream)?
        .into_iter()
        .map(describe_consumer);
    Ok(Reply::fields([
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", id_reply(group.last)),
        ("entries-read", number_or_null(group.read)),
        ("lag", lag(stream, group)),
        ("pel-count", Reply::count(group.pending)),
        (
            "pending",
            Reply::Array(pending.map(describe_pending).collect()),
        ),
        ("consumers", Reply::Array(consumers.collect::<Result<_>>()?)),
    ]))
}

pub(super) fn groups(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = open(on, &args[2])?;
    let mut all = Vec::new();
    for group in Group::all(on, &stream)? {
        all.push(Reply::fields([
            ("name", Reply::Bulk(group.name.clone())),
            (
                "consumers",
                Reply::count(group.consumers(on, &stream)?.len()),
            ),
            ("pending", Reply::count(group.pending)),
            ("last-delivered-id", id_reply(group.last)),
            ("entries-read", number_or_null(group.read)),
            ("lag", lag(&stream, &group)),
        ]));
    }
    Ok(Reply::Array(all))
}

pub(super) fn consumers(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = open(on, &args[2])?;
    let Some(group) = Group::open(on, &stream, &args[3])? else {
        return no_such_group(&args[2], &args[3]);
    };
    let since = |ms: u64| Reply::count(on.context.now_ms.saturating_sub(ms));
    let all = group.consumers(on, &stream)?.into_iter();
    let all = all.map(|(name, consumer)| {
        Reply::fields([
            ("name", Reply::Bulk(name)),
            ("pending", Reply::count(consumer.pending)),
            ("idle", since(consumer.seen_ms)),
            ("inactive", consumer.active_ms.map_or(NEVER, since)),
        ])
    });
    Ok(Reply::Array(all.collect()))
}
