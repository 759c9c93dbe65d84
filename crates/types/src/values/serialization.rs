//! Converts between a key's value and the items of Redis's serialization format.

use bytes::Bytes;
use rkv_rdb::{self as rdb, Item};

use crate::encoding::head::{Head, Type};
use crate::error::{Result, reject};
use crate::values::consumers::{Group, Pending};
use crate::values::list::{End, List};
use crate::values::members::Members;
use crate::values::sorted_set::{SortedSet, score_of};
use crate::values::stream::{Id, Stream, fields};
use crate::values::string::StringValue;
use crate::{Entry, Evaluation};

/// Redis's reply to a payload that has a valid checksum but no valid value.
pub(crate) const BAD_FORMAT: &str = "ERR Bad data format";

/// Returns the value of the key with this metadata record.
pub(crate) fn read(on: &mut Evaluation<'_>, key: &Bytes, head: Head) -> Result<Vec<Item>> {
    let kind = head.kind;
    match kind {
        Type::String => Ok(Vec::from_iter(on.value_of(key, head)?.map(Item::Chunk))),
        Type::List => {
            let elements = List::open(on, key)?.read(on, 0, u64::MAX)?;
            convert(on, elements, |element| Ok(Item::Element(element)))
        }
        Type::Stream => read_stream(on, key),
        Type::Hash | Type::Set | Type::SortedSet => {
            let members = Members::open(on, key, kind)?;
            convert(
                on,
                on.briefly(|| members.all(on))?.into_entries(),
                |(name, value)| {
                    Ok(match kind {
                        Type::Set => Item::Member(name),
                        Type::SortedSet => Item::Scored(name, score_of(value)),
                        _ => {
                            let expires_at_ms = members.expiry(on, &name)?;
                            Item::Field(
                                name,
                                value,
                                expires_at_ms.map(|ms| on.context.clock_offset.to_unix(ms)),
                            )
                        }
                    })
                },
            )
        }
    }
}

/// Converts elements to items, and charges the memory of each item and of its encoding.
fn convert<T>(
    on: &Evaluation<'_>,
    elements: impl IntoIterator<Item = T>,
    item: impl Fn(T) -> Result<Item>,
) -> Result<Vec<Item>> {
    let charged = |element| {
        let item = item(element)?;
        on.hold(item.bytes())?;
        Ok(item)
    };
    elements.into_iter().map(charged).collect()
}

fn read_stream(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Vec<Item>> {
    let Some(stream) = Stream::open(on, key)? else {
        return Ok(Vec::new());
    };
    let entries = stream.read(on, 0, Id::MAX, usize::MAX)?;
    let mut items = convert(on, entries, |(id, packed)| {
        let pairs = fields(packed)?.into_iter();
        Ok(Item::Entry(
            id,
            pairs.flat_map(<[Bytes; 2]>::from).collect(),
        ))
    })?;
    items.push(Item::Counters(rdb::Counters {
        last_id: stream.last,
        max_deleted_id: stream.deleted,
        entries_added: stream.added,
    }));
    let groups = Group::all(on, &stream)?;
    items.extend(convert(on, groups, |group| read_group(on, &stream, group))?);
    Ok(items)
}

fn read_group(on: &Evaluation<'_>, stream: &Stream, group: Group) -> Result<Item> {
    let to_unix = |log_ms| on.context.clock_offset.to_unix(log_ms);
    let consumers = group.stored_consumers(on, stream)?;
    let pending = group.pending_of(on, stream, (0, Id::MAX), usize::MAX, None)?;
    let pending = pending.into_iter().map(|(id, pending)| {
        let owner = consumers.binary_search_by_key(&&pending.consumer, |(name, _)| name);
        rdb::Pending {
            id,
            // An index out of range makes the encoding fail.
            consumer: owner.unwrap_or(usize::MAX),
            delivered_ms: to_unix(pending.delivered_ms),
            deliveries: pending.count,
        }
    });
    let pending = pending.collect();
    let consumers = consumers.into_iter().map(|(name, it)| rdb::Consumer {
        name,
        seen_ms: to_unix(it.seen_ms),
        active_ms: it.active_ms.map(to_unix),
    });
    Ok(Item::Group(Box::new(rdb::Group {
        name: group.name,
        last_id: group.last,
        entries_read: group.read,
        consumers: consumers.collect(),
        pending,
    })))
}

/// Fails if a member or field occurs twice.
pub(crate) fn check_distinct(on: &Evaluation<'_>, items: &[Item]) -> Result<()> {
    let mut names = Vec::from_iter(items.iter().filter_map(|item| match item {
        Item::Member(name) | Item::Scored(name, _) | Item::Field(name, ..) => Some(name),
        _ => None,
    }));
    on.spend(names.len() as u64, 0)?;
    names.sort_unstable();
    match names.is_sorted_by(|a, b| a < b) {
        true => Ok(()),
        false => reject(BAD_FORMAT),
    }
}

/// Replaces the key with this value and no TTL. Omits fields that have expired, so the key may not
/// exist afterwards. A rejected value leaves the key unchanged.
pub(crate) fn write(on: &mut Evaluation<'_>, key: &Bytes, items: &[Item]) -> Result<()> {
    match items.first() {
        None => reject(BAD_FORMAT),
        Some(Item::Chunk(_)) => write_string(on, key, items),
        Some(Item::Element(_)) => write_list(on, key, items),
        Some(Item::Member(_)) => write_members(on, key, Type::Set, items),
        Some(Item::Field(..)) => write_members(on, key, Type::Hash, items),
        Some(Item::Scored(..)) => write_sorted_set(on, key, items),
        Some(Item::Entry(..) | Item::Counters(_) | Item::Group(_)) => write_stream(on, key, items),
    }
}

fn write_string(on: &mut Evaluation<'_>, key: &Bytes, items: &[Item]) -> Result<()> {
    let chunks = Vec::from_iter(items.iter().filter_map(|item| match item {
        Item::Chunk(chunk) => Some(&chunk[..]),
        _ => None,
    }));
    let length = chunks.iter().map(|chunk| chunk.len()).sum();
    if length <= on.context.limits.value_bytes {
        return on.replace_with_string(key, chunks.concat().into(), None);
    }
    let (mut string, mut offset) = (StringValue::of(key.clone(), None)?, 0);
    string.grow(on, length)?;
    on.delete_key(key)?;
    for chunk in chunks {
        string.write(on, offset, chunk)?;
        offset += chunk.len();
    }
    string.save(on);
    Ok(())
}

fn write_list(on: &mut Evaluation<'_>, key: &Bytes, items: &[Item]) -> Result<()> {
    on.delete_key(key)?;
    let mut list = List::open(on, key)?;
    for item in items {
        if let Item::Element(element) = item {
            on.spend(1, 0)?;
            list.push(on, End::Right, element);
        }
    }
    list.save(on);
    Ok(())
}

fn write_members(on: &mut Evaluation<'_>, key: &Bytes, kind: Type, items: &[Item]) -> Result<()> {
    if items
        .iter()
        .any(|it| matches!(it, Item::Field(.., Some(_))))
    {
        on.check_field_ttls()?;
    }
    let mut members = Members::replacing(on, key, kind)?;
    for item in items {
        match item {
            Item::Member(name) => drop(members.put(on, name, Bytes::new())?),
            Item::Field(name, value, at_ms) => {
                let at_ms = at_ms.map(|ms| on.context.clock_offset.to_log(ms));
                if at_ms.is_none_or(|it| it > on.context.expiry_clock_ms()) {
                    members.put_expiring(on, name, value.clone(), at_ms)?;
                }
            }
            _ => {}
        }
    }
    members.save(on);
    Ok(())
}

fn write_sorted_set(on: &mut Evaluation<'_>, key: &Bytes, items: &[Item]) -> Result<()> {
    let mut set = SortedSet::replacing(on, key)?;
    for item in items {
        if let Item::Scored(member, score) = item {
            set.put(on, member, *score)?;
        }
    }
    set.save(on)
}

fn write_stream(on: &mut Evaluation<'_>, key: &Bytes, items: &[Item]) -> Result<()> {
    on.delete_key(key)?;
    let mut stream = Stream::new(on, key);
    for item in items {
        on.spend(1, 0)?;
        match item {
            Item::Entry(id, fields) => {
                let pairs = fields.as_chunks::<2>().0.iter().cloned();
                stream.add(on, *id, &Vec::from_iter(pairs.map(Entry::from)));
            }
            Item::Counters(counters) => {
                (stream.last, stream.deleted) = (counters.last_id, counters.max_deleted_id);
                stream.added = counters.entries_added;
            }
            Item::Group(group) => write_group(on, &stream, group)?,
            _ => {}
        }
    }
    stream.save(on);
    Ok(())
}

fn write_group(on: &mut Evaluation<'_>, stream: &Stream, source: &rdb::Group) -> Result<()> {
    let offset = on.context.clock_offset;
    let mut group = Group::new(&source.name, source.last_id, source.entries_read);
    for consumer in &source.consumers {
        group.seen(on, stream, &consumer.name)?;
        if let Some(state) = group.consumer(on, stream, &consumer.name)? {
            state.seen_ms = offset.to_log(consumer.seen_ms);
            state.active_ms = consumer.active_ms.map(|ms| offset.to_log(ms));
        }
    }
    for pending in &source.pending {
        on.spend(1, 0)?;
        let state = Pending {
            consumer: source.consumers[pending.consumer].name.clone(),
            delivered_ms: offset.to_log(pending.delivered_ms),
            count: pending.deliveries,
        };
        group.deliver(on, stream, pending.id, None, &state)?;
    }
    group.save(on, stream);
    Ok(())
}
