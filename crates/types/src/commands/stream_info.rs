//! XINFO: what there is to know of a stream, its groups and their consumers.

use bytes::Bytes;
use rkv_resp::Reply;

use super::stream_groups::no_such_group;
use super::stream_reads::{entries_before, has_gaps};
use super::streams::{entries, entry, shown};
use super::{count, help, number, subcommand, subcommand_syntax_error};
use crate::command::Keys::Second;
use crate::consumers::{Consumer, Group, Pending};
use crate::refusal::{NO_SUCH_KEY, Result, refuse};
use crate::stream::{Id, Stream};
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[Spec::reads("xinfo", -2, Second, subcommand)];

pub(super) const SUBCOMMANDS: super::Subcommands = &[
    ("xinfo|stream", -3, stream),
    ("xinfo|groups", 3, groups),
    ("xinfo|consumers", 4, consumers),
    ("xinfo|help", 2, |_, _| help("XINFO", HELP)),
];

const HELP: &[&str] = &[
    "CONSUMERS <key> <groupname>",
    "    Show consumers of <groupname>.",
    "GROUPS <key>",
    "    Show the stream consumer groups.",
    "STREAM <key> [FULL [COUNT <count>]",
    "    Show information about the stream.",
];

/// Redis keeps so many entries together in a node of its tree.
const NODE: u64 = 100;

fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Stream> {
    match Stream::open(on, key)? {
        Some(stream) => Ok(stream),
        None => refuse(NO_SUCH_KEY),
    }
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    let fields = fields.into_iter();
    Reply::Map(
        fields
            .map(|(name, value)| (Reply::bulk(name), value))
            .collect(),
    )
}

fn known(number: Option<u64>) -> Reply {
    number.map_or(Reply::Null, count)
}

/// How many entries the group has still to read, as far as that is known.
fn lag(stream: &Stream, group: &Group) -> Reply {
    let read = match group.read {
        _ if stream.added == 0 => Some(0),
        Some(read) if !has_gaps(stream, group.last) => Some(read),
        _ => entries_before(stream, group.last),
    };
    // ENTRIESREAD can make it negative.
    let lag = |read| Reply::Integer(stream.added.wrapping_sub(read).cast_signed());
    read.map_or(Reply::Null, lag)
}

fn stream(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = open(on, &args[2])?;
    let most = match &args[3..] {
        [] => None,
        [full] if full.eq_ignore_ascii_case(b"FULL") => Some(10),
        [full, name, most]
            if full.eq_ignore_ascii_case(b"FULL") && name.eq_ignore_ascii_case(b"COUNT") =>
        {
            // 0: all.
            let most = usize::try_from(number(most)?).unwrap_or(10);
            Some(if most == 0 { usize::MAX } else { most })
        }
        _ => return subcommand_syntax_error(args),
    };
    let nodes = stream.count.div_ceil(NODE);
    let common = [
        ("length", count(stream.count)),
        ("radix-tree-keys", count(nodes)),
        ("radix-tree-nodes", count(nodes + 1)),
        ("last-generated-id", shown(stream.last)),
        ("max-deleted-entry-id", shown(stream.deleted)),
        ("entries-added", count(stream.added)),
        ("recorded-first-entry-id", shown(stream.first())),
    ];
    let groups = Group::all(on, &stream)?;
    let more = match most {
        None => {
            let first = stream.read(on, 0, Id::MAX, 1)?.pop();
            let last = stream.read_back(on, 0, Id::MAX, 1)?.pop();
            let shown = |found: Option<(Id, Bytes)>| found.map_or(Ok(Reply::Null), entry);
            vec![
                ("groups", count(groups.len())),
                ("first-entry", shown(first)?),
                ("last-entry", shown(last)?),
            ]
        }
        Some(most) => {
            let found = stream.read(on, 0, Id::MAX, most)?;
            let groups = groups.iter().map(|group| full(on, &stream, group, most));
            vec![
                ("entries", entries(found)?),
                ("groups", Reply::Array(groups.collect::<Result<_>>()?)),
            ]
        }
    };
    Ok(map(common.into_iter().chain(more)))
}

/// A group with what is pending, the first so many.
fn full(on: &Evaluation<'_>, stream: &Stream, group: &Group, most: usize) -> Result<Reply> {
    let all = (0, Id::MAX);
    let pending = group.pending_of(on, stream, all, most, None)?.into_iter();
    let shown_pending = |(id, pending): (Id, Pending)| {
        let times = [count(pending.delivered_ms), count(pending.count)];
        let parts = [shown(id), Reply::Bulk(pending.consumer)].into_iter();
        Reply::Array(parts.chain(times).collect())
    };
    let own = |(name, consumer): (Bytes, Consumer)| {
        let most = most.min(consumer.pending.try_into().unwrap_or(usize::MAX));
        let own = match most {
            0 => Vec::new(),
            most => group.pending_of(on, stream, all, most, Some(&name))?,
        };
        let own = own.into_iter().map(|(id, pending)| {
            let times = [count(pending.delivered_ms), count(pending.count)];
            Reply::Array([shown(id)].into_iter().chain(times).collect())
        });
        Ok(map([
            ("name", Reply::Bulk(name.clone())),
            ("seen-time", count(consumer.seen_ms)),
            ("pel-count", count(consumer.pending)),
            ("pending", Reply::Array(own.collect())),
        ]))
    };
    let consumers = group.consumers(on, stream)?.into_iter().map(own);
    Ok(map([
        ("name", Reply::Bulk(group.name.clone())),
        ("last-delivered-id", shown(group.last)),
        ("entries-read", known(group.read)),
        ("lag", lag(stream, group)),
        ("pel-count", count(group.pending)),
        (
            "pending",
            Reply::Array(pending.map(shown_pending).collect()),
        ),
        ("consumers", Reply::Array(consumers.collect::<Result<_>>()?)),
    ]))
}

fn groups(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = open(on, &args[2])?;
    let mut all = Vec::new();
    for group in Group::all(on, &stream)? {
        all.push(map([
            ("name", Reply::Bulk(group.name.clone())),
            ("consumers", count(group.consumers(on, &stream)?.len())),
            ("pending", count(group.pending)),
            ("last-delivered-id", shown(group.last)),
            ("entries-read", known(group.read)),
            ("lag", lag(&stream, &group)),
        ]));
    }
    Ok(Reply::Array(all))
}

fn consumers(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let stream = open(on, &args[2])?;
    let Some(group) = Group::open(on, &stream, &args[3])? else {
        return no_such_group(&args[2], &args[3]);
    };
    let now_ms = on.context.now_ms;
    let all = group.consumers(on, &stream)?.into_iter();
    let all = all.map(|(name, consumer)| {
        map([
            ("name", Reply::Bulk(name)),
            ("pending", count(consumer.pending)),
            ("idle", count(now_ms.saturating_sub(consumer.seen_ms))),
        ])
    });
    Ok(Reply::Array(all.collect()))
}
