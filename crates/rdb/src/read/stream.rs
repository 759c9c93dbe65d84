//! Decodes streams.
//!
//! The entries are stored in nodes, each a base ID and a listpack:
//!
//! ```text
//! header:  live count | deleted count | number of fields | field... | 0
//! entry:   flags | ms - base | sequence - base | value...                          | size
//!     or:  flags | ms - base | sequence - base | number of fields | (field value)... | size
//! ```
//!
//! The counters and the consumer groups follow. Each later type byte adds fields to the previous.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::input::Input;
use super::packed::{Layout, Packed};
use super::sink::Sink;
use super::string::Contents;
use crate::error::{Error, Result, ensure};
use crate::{Consumer, Counters, Group, Item, Pending, StreamId, Unsupported, codes};

const INVALID_NODE: &str = "invalid stream node";
const NO_OWNER: usize = usize::MAX;

/// A summary of the live entries that have been read.
#[derive(Default)]
struct Entries {
    count: u64,
    first: StreamId,
    last: StreamId,
}

pub(super) fn decode(input: &mut Input<'_>, code: u8, sink: &mut Sink<'_>) -> Result<()> {
    let mut entries = Entries::default();
    for _ in 0..input.number()? {
        node(input, &mut entries, sink)?;
    }
    let length = entries.count;
    if input.number()? != length {
        // Redis loads such a file. A payload is rejected, because its remarks reach no caller.
        ensure(input.is_file(), "a stream has the wrong length")?;
        let loss = "the recorded length of the stream is wrong; its entries are counted instead";
        input.remarks.note_loss(loss);
    }
    let mut counters = Counters {
        last_id: id(input)?,
        max_deleted_id: 0,
        entries_added: length,
    };
    if code >= codes::STREAM_COUNTERS {
        let _first_id = id(input)?;
        (counters.max_deleted_id, counters.entries_added) = (id(input)?, input.number()?);
    }
    let is_valid = counters.last_id >= entries.last
        && (length..=i64::MAX as u64).contains(&counters.entries_added);
    ensure(is_valid, "the counters of a stream contradict its entries")?;
    sink.emit(input, Item::Counters(counters))?;
    let mut names = BTreeSet::new();
    for _ in 0..input.number()? {
        let mut group = group(input, code)?;
        ensure(is_new(&mut names, &group.name, input), "duplicate group")?;
        if code < codes::STREAM_COUNTERS {
            group.entries_read = entries.read_up_to(group.last_id, counters.last_id);
        }
        sink.emit(input, Item::Group(Box::new(group)))?;
    }
    if code >= codes::STREAM_IDEMPOTENCY {
        skip_idempotency_state(input)?;
    }
    Ok(())
}

impl Entries {
    /// Returns the number of entries up to `id`, if that is known without counting.
    fn read_up_to(&self, id: StreamId, last_id: StreamId) -> Option<u64> {
        match id {
            _ if self.count == 0 || id == last_id => Some(self.count),
            _ if id <= self.first => Some((id == self.first).into()),
            _ => None,
        }
    }
}

/// Adds `name` to `names`. The names of an unsupported value may be excerpts, which can repeat.
fn is_new(names: &mut BTreeSet<Bytes>, name: &Bytes, input: &Input<'_>) -> bool {
    names.insert(name.clone()) || input.remarks.unsupported.is_some()
}

fn id(input: &mut Input<'_>) -> Result<StreamId> {
    Ok(StreamId::from(input.number()?) << 64 | StreamId::from(input.number()?))
}

fn raw_id(input: &mut Input<'_>) -> Result<StreamId> {
    input.array().map(StreamId::from_be_bytes)
}

fn count(listpack: &mut Packed<'_, '_>) -> Result<u64> {
    u64::try_from(listpack.integer()?).map_err(|_| Error::Corrupt(INVALID_NODE))
}

/// Reads `count` elements. If they exceed the limit of an entry, marks the value as unsupported and
/// returns only some.
fn elements(listpack: &mut Packed<'_, '_>, count: u64) -> Result<Vec<Bytes>> {
    let limit = listpack.input().limits.entry_bytes;
    let (mut elements, mut bytes) = (Vec::new(), 0_usize);
    for _ in 0..count {
        let element = listpack.required()?.into_bytes();
        bytes = bytes.saturating_add(size_of::<Bytes>() + element.len());
        match bytes <= limit {
            true => elements.push(element),
            false => listpack.input().reject(Unsupported::LargeEntry(limit)),
        }
    }
    Ok(elements)
}

fn node(input: &mut Input<'_>, entries: &mut Entries, sink: &mut Sink<'_>) -> Result<()> {
    let mut key = Contents::open(input)?;
    ensure(key.remaining() == 16, INVALID_NODE)?;
    let base = StreamId::from_be_bytes(key.array()?);
    let listpack = &mut Packed::open(input, Layout::Listpack)?;
    let (live, deleted, name_count) = (count(listpack)?, count(listpack)?, count(listpack)?);
    let names = elements(listpack, name_count)?;
    ensure(listpack.integer()? == 0, INVALID_NODE)?;
    let count_before = entries.count;
    for _ in 0..live + deleted {
        let flags = listpack.integer()?;
        let ms = ((base >> 64) as u64).wrapping_add_signed(listpack.integer()?);
        let sequence = (base as u64).wrapping_add_signed(listpack.integer()?);
        let id = StreamId::from(ms) << 64 | StreamId::from(sequence);
        let fields: Vec<Bytes> = if flags & codes::ENTRY_HAS_SAME_FIELDS != 0 {
            let pairs = names.iter().zip(elements(listpack, name_count)?);
            pairs
                .flat_map(|(name, value)| [name.clone(), value])
                .collect()
        } else {
            let pairs = count(listpack)?;
            elements(listpack, 2 * pairs)?
        };
        let _size = listpack.integer()?;
        if flags & codes::ENTRY_IS_DELETED != 0 {
            continue;
        }
        let is_ordered = entries.count == 0 || id > entries.last;
        ensure(is_ordered, "the entries of a stream are out of order")?;
        let is_complete = listpack.input().remarks.unsupported.is_none();
        ensure(!is_complete || !fields.is_empty(), INVALID_NODE)?;
        if entries.count == 0 {
            entries.first = id;
        }
        (entries.count, entries.last) = (entries.count + 1, id);
        sink.emit(listpack.input(), Item::Entry(id, fields))?;
    }
    let is_consumed = listpack.next()?.is_none();
    ensure(
        is_consumed && entries.count - count_before == live,
        INVALID_NODE,
    )
}

fn group(input: &mut Input<'_>, code: u8) -> Result<Group> {
    let mut group = Group {
        name: input.element()?,
        last_id: id(input)?,
        ..Group::default()
    };
    if code >= codes::STREAM_COUNTERS {
        // -1 means unknown.
        group.entries_read = Some(input.number()?).filter(|it| *it <= i64::MAX as u64);
    }
    for _ in 0..input.number()? {
        let pending = Pending {
            id: raw_id(input)?,
            consumer: NO_OWNER,
            delivered_ms: input.time_ms()?.unwrap_or(0),
            deliveries: input.number()?.min(i64::MAX as u64),
        };
        let is_ordered = group.pending.last().is_none_or(|it| it.id < pending.id);
        ensure(is_ordered, "pending entries are out of order")?;
        group.pending.push(pending);
    }
    let mut names = BTreeSet::new();
    for _ in 0..input.number()? {
        let (name, seen_ms) = (input.element()?, input.time_ms()?.unwrap_or(0));
        ensure(is_new(&mut names, &name, input), "duplicate consumer")?;
        let active_ms = match code >= codes::STREAM_ACTIVE_TIME {
            true => input.time_ms()?,
            false => Some(seen_ms),
        };
        assign_pending(input, &mut group.pending, group.consumers.len())?;
        group.consumers.push(Consumer {
            name,
            seen_ms,
            active_ms,
        });
    }
    if code >= codes::STREAM_RELEASED {
        assign_released(input, &mut group)?;
    }
    let is_owned = group.pending.iter().all(|it| it.consumer != NO_OWNER);
    ensure(is_owned, "a pending entry has no consumer")?;
    Ok(group)
}

/// Reads a list of IDs, and makes `consumer` their owner. Returns their number.
fn assign_pending(input: &mut Input<'_>, pending: &mut [Pending], consumer: usize) -> Result<u64> {
    let count = input.number()?;
    for _ in 0..count {
        let id = raw_id(input)?;
        match pending.binary_search_by_key(&id, |it| it.id) {
            Ok(at) if pending[at].consumer == NO_OWNER => pending[at].consumer = consumer,
            _ => return Err(Error::Corrupt("a consumer has an invalid pending entry")),
        }
    }
    Ok(count)
}

/// Assigns the entries that XNACK has released to the consumer with the empty name, which is how
/// XPENDING shows them. They have a delivery time of 0, so any consumer can claim them.
fn assign_released(input: &mut Input<'_>, group: &mut Group) -> Result<()> {
    let existing = group.consumers.iter().position(|it| it.name.is_empty());
    let owner = existing.unwrap_or(group.consumers.len());
    if assign_pending(input, &mut group.pending, owner)? > 0 {
        (group.consumers).extend(existing.is_none().then(Consumer::default));
        let loss = "entries released by XNACK will be claimed in the order of their IDs";
        input.remarks.note_loss(loss);
    }
    Ok(())
}

fn skip_idempotency_state(input: &mut Input<'_>) -> Result<()> {
    // The retention time and the maximum number of IDs.
    input.skip_numbers(2)?;
    for _ in 0..input.number()? {
        (input.remarks).note_loss("the IDs that XADD IDMP remembers are dropped");
        input.skip_string()?;
        for _ in 0..input.number()? {
            input.skip_string()?;
            id(input)?;
        }
    }
    // The numbers of added and of duplicate IDs.
    input.skip_numbers(2)
}
