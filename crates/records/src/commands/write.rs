//! The commands that write a record to a Raft keyspace.

use bytes::Bytes;
use rkv_resp::Reply;

use super::{decimal, word};
use crate::{Content, Record, Stream};

/// Returns the commands that write a record to a Raft keyspace, which must be executed atomically.
/// They are idempotent, except for continuations of strings, lists and streams.
pub fn writes(record: &Record) -> Vec<Vec<Bytes>> {
    let key = || record.key.clone();
    let ends = record.ends_ms.map(|ms| word(ms.to_string()));
    let value = match &record.content {
        Content::String(value) if !record.continues => Some(value),
        Content::Siblings(values) => values.last(),
        _ => None,
    };
    if let Some(value) = value {
        let mut set = vec![word("SET"), key(), value.clone()];
        set.extend(ends.into_iter().flat_map(|ms| [word("PXAT"), ms]));
        return vec![set];
    }
    let mut all = Vec::new();
    if !record.continues {
        all.push(vec![word("DEL"), key()]);
    }
    let with = |name: &'static str, parts: Vec<Bytes>| {
        let is_any = !parts.is_empty();
        is_any.then(|| {
            [word(name), key()]
                .into_iter()
                .chain(parts)
                .collect::<Vec<_>>()
        })
    };
    match &record.content {
        Content::Nothing | Content::Siblings(_) => {}
        Content::String(chunk) => all.push(vec![word("APPEND"), key(), chunk.clone()]),
        Content::Hash(pairs) => {
            let parts = pairs
                .iter()
                .flat_map(|(name, value)| [name.clone(), value.clone()]);
            all.extend(with("HSET", parts.collect()));
        }
        Content::ExpiringHash(fields) => {
            let parts = fields
                .iter()
                .flat_map(|it| [it.name.clone(), it.value.clone()]);
            all.extend(with("HSET", parts.collect()));
            for same in fields.chunk_by(|a, b| a.expires_at_ms == b.expires_at_ms) {
                if let Some(ms) = same[0].expires_at_ms {
                    let start = [decimal(ms), word("FIELDS"), decimal(same.len() as u64)];
                    let names = same.iter().map(|it| it.name.clone());
                    all.extend(with("HPEXPIREAT", start.into_iter().chain(names).collect()));
                }
            }
        }
        Content::SortedSet(pairs) => {
            let parts = pairs
                .iter()
                .flat_map(|(member, score)| [word(score.to_string()), member.clone()]);
            all.extend(with("ZADD", parts.collect()));
        }
        Content::Set(members) => all.extend(with("SADD", members.clone())),
        Content::List(elements) => all.extend(with("RPUSH", elements.clone())),
        Content::Stream(stream) => write_stream(record, stream, &mut all),
    }
    if let Some(ms) = ends {
        all.push(vec![word("PEXPIREAT"), key(), ms]);
    }
    all
}

fn write_stream(record: &Record, stream: &Stream, all: &mut Vec<Vec<Bytes>>) {
    let key = || record.key.clone();
    if !record.continues && stream.entries.is_empty() {
        // Create the empty stream by way of a temporary group.
        let group = || [word("XGROUP"), word("CREATE"), key(), word("rkv")];
        all.push(
            group()
                .into_iter()
                .chain([word("0"), word("MKSTREAM")])
                .collect(),
        );
        all.push(vec![word("XGROUP"), word("DESTROY"), key(), word("rkv")]);
    }
    for (id, fields) in &stream.entries {
        let start = [word("XADD"), key(), id.clone()].into_iter();
        all.push(start.chain(fields.iter().cloned()).collect());
    }
    if let Some(last) = &stream.last {
        let mut set = vec![word("XSETID"), key(), last.clone()];
        set.extend(option("ENTRIESADDED", stream.entries_added.map(decimal)));
        set.extend(option("MAXDELETEDID", stream.max_deleted_id.clone()));
        all.push(set);
    }
    for group in &stream.groups {
        let create = [word("XGROUP"), word("CREATE"), key()].into_iter();
        all.push(
            create
                .chain([group.name.clone(), group.last.clone()])
                .chain(option("ENTRIESREAD", group.entries_read.map(decimal)))
                .collect(),
        );
        let start = |name: &'static str| vec![word(name), key(), group.name.clone()];
        let (mut consumers, mut deliveries) = (start("RKV.CONSUMERS"), start("RKV.PENDING"));
        for consumer in &group.consumers {
            let active = consumer.active_ms.map_or(word("-1"), decimal);
            consumers.extend([consumer.name.clone(), decimal(consumer.seen_ms), active]);
        }
        for pending in &group.pending {
            if let Some(ms) = pending.delivered_ms {
                deliveries.extend([pending.id.clone(), pending.consumer.clone()]);
                deliveries.extend([ms, pending.count].map(decimal));
                continue;
            }
            let to = [
                key(),
                group.name.clone(),
                pending.consumer.clone(),
                word("0"),
            ];
            let how = ["RETRYCOUNT", &pending.count.to_string(), "FORCE", "JUSTID"]
                .map(|it| word(it.to_owned()));
            let claim = [word("XCLAIM")].into_iter().chain(to);
            all.push(claim.chain([pending.id.clone()]).chain(how).collect());
        }
        all.extend(
            [consumers, deliveries]
                .into_iter()
                .filter(|it| it.len() > 3),
        );
    }
}

/// Returns the arguments of an option, or none if it has no value.
fn option(name: &'static str, value: Option<Bytes>) -> impl Iterator<Item = Bytes> {
    value.into_iter().flat_map(move |value| [word(name), value])
}

/// Returns the error if a reply to one of the commands of [`writes`] indicates a failure.
pub fn failed(reply: &Reply) -> Option<String> {
    match reply {
        // BUSYGROUP means that an earlier chunk has already created the group.
        Reply::Error(text) if !text.starts_with("BUSYGROUP") => Some(text.to_string()),
        _ => None,
    }
}
