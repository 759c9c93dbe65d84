//! Stream consumer groups. Each stream entry is delivered to one consumer of a group, and stays
//! pending until it is acknowledged.
//!
//! The group, its consumers and its pending entries are stored under the stream's collection ID, so
//! they are deleted and copied with the stream.
//!
//! An entry that XNACK has *released* belongs to a hidden *placeholder* consumer with an empty name.
//! Its delivery time is a sequence number, and the placeholder's seen time is the last such number.
//! To earlier versions and in RDB files, that is a valid entry which has been idle since 1970.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::elements::Order;
use crate::error::Result;
use crate::store::changes::after;
use crate::store::key_layout::Tag;
use crate::values::stream::{Id, Stream, id_in};
use crate::{Evaluation, ReadError, Table};

/// The number of pending entries that a search reads first.
const FIRST_PAGE: u64 = 16;

/// The age of a consumer's seen time from which a poll that finds nothing updates it. XINFO
/// reports milliseconds, so a longer interval would be visible.
pub(crate) const POLL_INTERVAL_MS: u64 = 1;

/// The stored active time of a consumer that has never received an entry.
const NEVER_ACTIVE: u64 = u64::MAX;

/// The times below this one, which is in 1972, are sequence numbers of released entries.
const RELEASED_BEFORE_MS: u64 = 1 << 36;

/// The highest delivery count.
pub(crate) const MAX_DELIVERIES: u64 = i64::MAX.unsigned_abs();

/// The state of a consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) name: Bytes,
    /// The last delivered ID.
    pub(crate) last: Id,
    /// The number of stream entries read up to `last`, if known.
    pub(crate) read: Option<u64>,
    /// The number of pending entries.
    pub(crate) pending: u64,
    /// A lower bound on pending IDs, so that scans skip the tombstones of acknowledged entries.
    first: Id,
    /// A lower bound on the delivery times of the pending entries that are still in the stream, so
    /// that most reads with CLAIM need no scan. Earlier versions reset it to 0, which always holds.
    pub(crate) oldest_delivery_ms: u64,
    consumers: BTreeMap<Bytes, Consumer>,
}

/// The state of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Consumer {
    /// The Unix time in milliseconds of its last attempt to read or claim.
    pub(crate) seen_ms: u64,
    /// The Unix time in milliseconds at which it last received a new or claimed entry, if ever.
    pub(crate) active_ms: Option<u64>,
    /// The number of its pending entries.
    pub(crate) pending: u64,
}

/// An entry that has been delivered but not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Pending {
    /// The consumer that owns the entry.
    pub(crate) consumer: Bytes,
    /// The Unix time in milliseconds of the last delivery.
    pub(crate) delivered_ms: u64,
    /// The number of deliveries.
    pub(crate) count: u64,
}

fn corrupt() -> ReadError {
    ReadError("corrupt consumer group".into())
}

/// Returns the store key prefix of a group's entries with this tag.
fn under(on: &Evaluation<'_>, stream: &Stream, tag: Tag, group: &[u8]) -> BytesMut {
    let mut store_key = stream.parts(on, tag);
    store_key.put_u32(u32::try_from(group.len()).expect("a name is shorter than 4 GiB"));
    store_key.put_slice(group);
    store_key
}

/// Returns the smallest store key above all keys that start with `prefix`.
fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end.into()
}

impl Group {
    /// Loads a group. Returns `None` if it does not exist.
    pub(crate) fn open(
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<Group>> {
        let mut store_key = stream.parts(on, Tag::Group);
        store_key.put_slice(name);
        match on.changes.get(&store_key)? {
            Some(state) => Ok(Some(Group::decode(name, state).ok_or_else(corrupt)?)),
            None => Ok(None),
        }
    }

    /// Returns all groups of a stream, ordered by name.
    pub(crate) fn all(on: &Evaluation<'_>, stream: &Stream) -> Result<Vec<Group>> {
        let from = stream.parts(on, Tag::Group);
        let entries = on.changes.range(&from, &prefix_end(&from), usize::MAX)?;
        let group = |(store_key, state): (Bytes, Bytes)| {
            let name = store_key.slice(from.len()..);
            Ok(Group::decode(&name, state).ok_or_else(corrupt)?)
        };
        entries.into_iter().map(group).collect()
    }

    /// Creates a group whose last delivered ID is `last`.
    pub(crate) fn new(name: &Bytes, last: Id, read: Option<u64>) -> Group {
        Group {
            name: name.clone(),
            last,
            read,
            pending: 0,
            first: 0,
            oldest_delivery_ms: 0,
            consumers: BTreeMap::new(),
        }
    }

    fn decode(name: &Bytes, mut state: Bytes) -> Option<Group> {
        let last = state.try_get_u128().ok()?;
        let read = u64::try_from(state.try_get_i64().ok()?).ok();
        Some(Group {
            pending: state.try_get_u64().ok()?,
            first: state.try_get_u128().ok()?,
            oldest_delivery_ms: state.try_get_u64().unwrap_or(0),
            ..Group::new(name, last, read)
        })
    }

    /// Writes the group and every consumer that has been loaded.
    pub(crate) fn save(&self, on: &mut Evaluation<'_>, stream: &Stream) {
        let mut store_key = stream.parts(on, Tag::Group);
        store_key.put_slice(&self.name);
        let mut state = BytesMut::with_capacity(48);
        state.put_u128(self.last);
        let read = self.read.and_then(|read| i64::try_from(read).ok());
        state.put_i64(read.unwrap_or(-1));
        state.put_u64(self.pending);
        state.put_u128(self.first);
        if self.oldest_delivery_ms > 0 {
            state.put_u64(self.oldest_delivery_ms);
        }
        on.changes.put(store_key.freeze(), state.freeze());
        for (name, consumer) in &self.consumers {
            let mut store_key = under(on, stream, Tag::Consumer, &self.name);
            store_key.put_slice(name);
            if consumer.is_placeholder(name) && consumer.pending == 0 {
                on.changes.delete(store_key.freeze());
                continue;
            }
            let mut state = BytesMut::with_capacity(24);
            state.put_u64(consumer.seen_ms);
            state.put_u64(consumer.pending);
            if consumer.active_ms != Some(consumer.seen_ms) {
                state.put_u64(consumer.active_ms.unwrap_or(NEVER_ACTIVE));
            }
            stream.elements.put(on, store_key.freeze(), state.freeze());
        }
    }

    /// Deletes the group, its consumers and its pending entries.
    pub(crate) fn destroy(&self, on: &mut Evaluation<'_>, stream: &mut Stream) -> Result<()> {
        for tag in [Tag::Pending, Tag::Consumer] {
            let prefix = under(on, stream, tag, &self.name);
            let (from, end) = match tag {
                Tag::Pending if self.pending == 0 => continue,
                Tag::Pending => (self.store_key(on, stream, self.first), prefix_end(&prefix)),
                _ => (prefix.clone().freeze(), prefix_end(&prefix)),
            };
            let mut keys = Vec::new();
            stream.elements.walk(
                on,
                (&from, &end),
                Order::Ascending,
                FIRST_PAGE,
                |(key, _)| {
                    keys.push(key);
                    Ok(!on.should_hide(keys.len() as u64))
                },
            )?;
            if on.should_hide(keys.len() as u64) {
                stream.elements.hide(on, &from, &end)?;
                stream.save(on);
            } else {
                keys.into_iter().for_each(|key| on.changes.delete(key));
            }
        }
        let mut store_key = stream.parts(on, Tag::Group);
        store_key.put_slice(&self.name);
        on.changes.delete(store_key.freeze());
        Ok(())
    }

    // Consumers

    /// Returns the consumers that clients see, ordered by name.
    pub(crate) fn consumers(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
    ) -> Result<Vec<(Bytes, Consumer)>> {
        let mut consumers = self.stored_consumers(on, stream)?;
        consumers.retain(|(name, consumer)| !consumer.is_placeholder(name));
        Ok(consumers)
    }

    /// Like [`Group::consumers`], including the placeholder.
    pub(crate) fn stored_consumers(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
    ) -> Result<Vec<(Bytes, Consumer)>> {
        let from = under(on, stream, Tag::Consumer, &self.name);
        let bounds = (&from[..], &prefix_end(&from)[..]);
        let entries = stream
            .elements
            .range(on, bounds, Order::Ascending, usize::MAX)?;
        let consumer = |(store_key, state)| {
            let consumer = Consumer::decode(state).ok_or_else(corrupt)?;
            Ok((Bytes::slice(&store_key, from.len()..), consumer))
        };
        entries.into_iter().map(consumer).collect()
    }

    /// Loads a consumer, which [`Group::save`] later writes back. Returns `None` if it does not
    /// exist.
    pub(crate) fn consumer(
        &mut self,
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<&mut Consumer>> {
        if !self.consumers.contains_key(name) {
            let mut store_key = under(on, stream, Tag::Consumer, &self.name);
            store_key.put_slice(name);
            if let Some(state) = stream.elements.get(on, &store_key)? {
                let consumer = Consumer::decode(state).ok_or_else(corrupt)?;
                self.consumers.insert(name.clone(), consumer);
            }
        }
        Ok(self.consumers.get_mut(name))
    }

    /// Updates a consumer's seen time, creating the consumer if necessary.
    pub(crate) fn seen(
        &mut self,
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<()> {
        let seen_ms = on.context.now_ms;
        match self.consumer(on, stream, name)? {
            Some(consumer) => consumer.seen_ms = seen_ms,
            None => {
                let consumer = Consumer {
                    seen_ms,
                    active_ms: None,
                    pending: 0,
                };
                self.consumers.insert(name.clone(), consumer);
            }
        }
        Ok(())
    }

    /// Returns whether a consumer exists and was seen less than `interval_ms` ago.
    pub(crate) fn was_seen_within(
        &mut self,
        on: &Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
        interval_ms: u64,
    ) -> Result<bool> {
        let consumer = self.consumer(on, stream, name)?;
        Ok(consumer.is_some_and(|it| on.context.now_ms.saturating_sub(it.seen_ms) < interval_ms))
    }

    /// Records that a consumer has received an entry. The caller must have called [`Group::seen`].
    pub(crate) fn mark_active(&mut self, name: &Bytes) {
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.active_ms = Some(consumer.seen_ms);
        }
    }

    /// Deletes a consumer and its pending entries. Returns the number of those entries, or `None`
    /// if the consumer does not exist.
    pub(crate) fn remove_consumer(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        name: &Bytes,
    ) -> Result<Option<u64>> {
        let consumer = self.consumer(on, stream, name)?.copied();
        let Some(consumer) = consumer.filter(|it| !it.is_placeholder(name)) else {
            return Ok(None);
        };
        let count = usize::try_from(consumer.pending).unwrap_or(usize::MAX);
        let consumer_pending = self.pending_of(on, stream, (0, Id::MAX), count, Some(name))?;
        for (id, _) in consumer_pending {
            self.acknowledge(on, stream, id)?;
        }
        self.consumers.remove(name);
        let mut store_key = under(on, stream, Tag::Consumer, &self.name);
        store_key.put_slice(name);
        on.changes.delete(store_key.freeze());
        Ok(Some(consumer.pending))
    }

    // Pending entries

    fn store_key(&self, on: &Evaluation<'_>, stream: &Stream, id: Id) -> Bytes {
        let mut store_key = under(on, stream, Tag::Pending, &self.name);
        store_key.put_u128(id);
        store_key.freeze()
    }

    /// Returns the pending state of `id`, or `None` if it is not pending.
    pub(crate) fn get(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        id: Id,
    ) -> Result<Option<Pending>> {
        if self.pending == 0 || id < self.first {
            return Ok(None);
        }
        match stream.elements.get(on, &self.store_key(on, stream, id))? {
            Some(state) => Ok(Some(Pending::decode(state).ok_or_else(corrupt)?)),
            None => Ok(None),
        }
    }

    /// Records a delivery. `before` is the result of [`Group::get`]. The caller must have called
    /// [`Group::seen`] for the consumer.
    pub(crate) fn deliver(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        id: Id,
        before: Option<&Pending>,
        now: &Pending,
    ) -> Result<()> {
        if before.map(|it| &it.consumer) != Some(&now.consumer) {
            if let Some(before) = before
                && let Some(consumer) = self.consumer(on, stream, &before.consumer)?
            {
                consumer.pending = consumer.pending.saturating_sub(1);
            }
            if let Some(consumer) = self.consumer(on, stream, &now.consumer)? {
                consumer.pending += 1;
            }
        }
        self.oldest_delivery_ms = self.oldest_delivery_ms.min(now.delivered_ms);
        if before.is_none() {
            self.first = match self.pending {
                0 => id,
                _ => self.first.min(id),
            };
            self.pending += 1;
        }
        stream
            .elements
            .put(on, self.store_key(on, stream, id), now.encode());
        Ok(())
    }

    /// Makes `id` the last released entry, with `count` deliveries. `before` is the result of
    /// [`Group::get`].
    pub(crate) fn release(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        id: Id,
        before: Option<&Pending>,
        count: u64,
    ) -> Result<()> {
        let mut released = Pending {
            consumer: Bytes::new(),
            delivered_ms: 0,
            count,
        };
        self.consumer(on, stream, &released.consumer)?;
        let placeholder = Consumer {
            seen_ms: 0,
            active_ms: None,
            pending: 0,
        };
        let owner = self.consumers.entry(Bytes::new()).or_insert(placeholder);
        // A client's own consumer may have the empty name.
        if owner.seen_ms < RELEASED_BEFORE_MS - 1 {
            owner.seen_ms += 1;
            released.delivered_ms = owner.seen_ms;
        }
        self.deliver(on, stream, id, before, &released)
    }

    /// Removes `id` from the pending list. Returns `false` if it was not pending.
    pub(crate) fn acknowledge(
        &mut self,
        on: &mut Evaluation<'_>,
        stream: &Stream,
        id: Id,
    ) -> Result<bool> {
        let Some(pending) = self.get(on, stream, id)? else {
            return Ok(false);
        };
        if let Some(consumer) = self.consumer(on, stream, &pending.consumer)? {
            consumer.pending = consumer.pending.saturating_sub(1);
        }
        on.changes.delete(self.store_key(on, stream, id));
        self.pending -= 1;
        if id == self.first && self.pending > 0 {
            let next = self.pending_of(on, stream, (id.saturating_add(1), Id::MAX), 1, None)?;
            self.first = next.first().map_or(id, |(id, _)| *id);
        }
        Ok(true)
    }

    /// Returns the first pending entries in `from..=to`, optionally for one consumer only.
    pub(crate) fn pending_of(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        (from, to): (Id, Id),
        max_count: usize,
        consumer: Option<&Bytes>,
    ) -> Result<Vec<(Id, Pending)>> {
        let mut entries = Vec::new();
        self.walk(on, stream, (from, to), max_count as u64, |id, pending| {
            if consumer.is_none_or(|name| *name == pending.consumer) {
                entries.push((id, pending));
            }
            entries.len() < max_count
        })?;
        entries.truncate(max_count);
        Ok(entries)
    }

    /// Returns the last pending ID.
    pub(crate) fn last_pending(&self, on: &Evaluation<'_>, stream: &Stream) -> Result<Option<Id>> {
        if self.pending <= 1 {
            let only = self.pending_of(on, stream, (0, Id::MAX), 1, None)?;
            return Ok(only.first().map(|(id, _)| *id));
        }
        let from = self.store_key(on, stream, self.first);
        let end = after(&self.store_key(on, stream, Id::MAX));
        let last = stream
            .elements
            .range(on, (&from, &end), Order::Descending, 1)?;
        Ok(last.first().map(|(store_key, _)| id_in(store_key)))
    }

    /// Passes each pending entry in `from..=to` to the callback, until it returns `false`.
    pub(crate) fn each_pending(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        ids: (Id, Id),
        visit: impl FnMut(Id, Pending) -> bool,
    ) -> Result<()> {
        self.walk(on, stream, ids, FIRST_PAGE, visit)
    }

    /// Like [`Group::each_pending`], where about `expected` entries will be visited.
    fn walk(
        &self,
        on: &Evaluation<'_>,
        stream: &Stream,
        (from, to): (Id, Id),
        expected: u64,
        mut visit: impl FnMut(Id, Pending) -> bool,
    ) -> Result<()> {
        let from = from.max(self.first);
        if self.pending == 0 || from > to {
            return Ok(());
        }
        let from = self.store_key(on, stream, from);
        let end = after(&self.store_key(on, stream, to));
        // Stop after the last pending entry: tombstones of acknowledged ones may follow it.
        let mut remaining = self.pending;
        let expected = expected.min(remaining);
        stream.elements.walk(
            on,
            (&from, &end),
            Order::Ascending,
            expected,
            |(store_key, state)| {
                remaining -= 1;
                let pending = Pending::decode(state).ok_or_else(corrupt)?;
                Ok(visit(id_in(&store_key), pending) && remaining > 0)
            },
        )
    }
}

impl Consumer {
    fn is_placeholder(&self, name: &[u8]) -> bool {
        name.is_empty() && self.seen_ms < RELEASED_BEFORE_MS
    }

    fn decode(mut state: Bytes) -> Option<Consumer> {
        let (seen_ms, pending) = (state.try_get_u64().ok()?, state.try_get_u64().ok()?);
        // The active time is omitted if it equals the seen time. Earlier versions ignore it.
        let active_ms = state.try_get_u64().unwrap_or(seen_ms);
        Some(Consumer {
            seen_ms,
            active_ms: Some(active_ms).filter(|ms| *ms != NEVER_ACTIVE),
            pending,
        })
    }
}

impl Pending {
    /// Returns whether XNACK has released the entry.
    pub(crate) fn is_released(&self) -> bool {
        self.consumer.is_empty() && self.delivered_ms < RELEASED_BEFORE_MS
    }

    /// Returns the time since the delivery, which is `u64::MAX` for a released entry.
    pub(crate) fn idle_ms(&self, now_ms: u64) -> u64 {
        match self.is_released() {
            true => u64::MAX,
            false => now_ms.saturating_sub(self.delivered_ms),
        }
    }

    fn encode(&self) -> Bytes {
        let mut state = BytesMut::with_capacity(16 + self.consumer.len());
        state.put_u64(self.delivered_ms);
        state.put_u64(self.count.min(MAX_DELIVERIES));
        state.put_slice(&self.consumer);
        state.freeze()
    }

    fn decode(mut state: Bytes) -> Option<Pending> {
        Some(Pending {
            delivered_ms: state.try_get_u64().ok()?,
            count: state.try_get_u64().ok()?,
            consumer: state,
        })
    }
}
