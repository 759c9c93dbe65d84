//! Name-value storage for hash fields and for set and sorted set members.
//!
//! A small collection is packed into the metadata record. Once it outgrows the limits, each element
//! becomes a separate entry, ordered by the hash of its name, and the collection is never packed
//! again. This module hides the difference from command handlers.

mod listing;
mod sampling;
mod ttls;

use bytes::Bytes;
use rkv_resp::integer;

use crate::elements::Elements;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::{Body, Ends, Head, Split, Type};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::store::budget::ELEMENT_BYTES;
use crate::store::key_layout::{HASH_BYTES, ID, Tag, hash, joined, numeric_hash};
use crate::values::member_order::{
    self, is_intset, is_listpack, is_sequenced, take_number, with_number, without_number,
};
use crate::{Evaluation, Format, Table};
use ttls::Ttls;

/// The number of entries per range read.
const PAGE: usize = 1000;

/// Random picks are uniform up to this many members. In larger collections, a pick is one of the
/// members that follow a random hash.
const UNIFORM: u64 = 1000;

/// A collection of named elements. Empty if the key does not exist.
#[derive(Debug)]
pub(crate) struct Members {
    pub(crate) key: Bytes,
    pub(crate) kind: Type,
    expires_at_ms: Option<u64>,
    pub(crate) parts: Parts,
    ttls: Ttls,
    is_changed: bool,
    /// Whether the collection was split since it was opened, so that the table has no element of it.
    is_unstored: bool,
    /// The store key and current value of the element that is about to be written.
    cached: Option<(Bytes, Option<Bytes>)>,
    /// The index at which [`Members::look`] found a packed element. It may have moved since.
    found_at: Option<usize>,
}

#[derive(Debug)]
pub(crate) enum Parts {
    /// See [`crate::encoding::pack`] for the order.
    Packed(EntryBuffer),
    Split(Split),
}

impl Members {
    /// Opens the collection at `key`. Fails if the key has another type.
    pub(crate) fn open(on: &mut Evaluation<'_>, key: &Bytes, kind: Type) -> Result<Members> {
        let Some(head) = on.head(key)? else {
            return Ok(Members::empty(key, kind));
        };
        if head.kind != kind {
            return reject(WRONG_TYPE);
        } else if let Some(field_expiry) = head.field_expiry {
            let mut hash = Members::empty(key, kind);
            hash.expires_at_ms = head.expires_at_ms;
            return hash.with_ttls(on, head.body, field_expiry);
        }
        let parts = match head.body {
            Body::Inline(packed) => Parts::Packed(EntryBuffer::unpack(packed)?),
            Body::Split(split) => Parts::Split(split),
        };
        Ok(Members {
            expires_at_ms: head.expires_at_ms,
            parts,
            ..Members::empty(key, kind)
        })
    }

    /// Deletes `key`, whatever its type, and returns an empty collection to replace it.
    pub(crate) fn replacing(on: &mut Evaluation<'_>, key: &Bytes, kind: Type) -> Result<Members> {
        on.delete_key(key)?;
        Ok(Members::empty(key, kind))
    }

    fn empty(key: &Bytes, kind: Type) -> Members {
        Members {
            key: key.clone(),
            kind,
            expires_at_ms: None,
            parts: Parts::Packed(EntryBuffer::default()),
            ttls: Ttls::None,
            is_changed: false,
            is_unstored: false,
            cached: None,
            found_at: None,
        }
    }

    /// Writes the metadata record if it has changed. An empty collection deletes the key.
    pub(crate) fn save(mut self, on: &mut Evaluation<'_>) {
        let dropped = self.dropped();
        self.split_if_large(on);
        if !self.is_changed {
            return;
        }
        on.counts.expired_fields += dropped;
        let is_empty = self.len() == 0;
        let (body, field_expiry) = self.body_with_ttls(on).unzip();
        let body = body.unwrap_or_else(|| match self.parts {
            Parts::Packed(parts) => Body::Inline(parts.pack()),
            Parts::Split(split) => Body::Split(split),
        });
        let head = Head {
            kind: self.kind,
            expires_at_ms: self.expires_at_ms,
            field_expiry,
            body,
        };
        match is_empty {
            true => on.remove_empty(&self.key, &head),
            false => on.put_head(&self.key, head),
        }
    }

    /// Charges the memory of the unpacked elements, for a command that keeps many collections open.
    pub(crate) fn charged(self, on: &Evaluation<'_>) -> Result<Members> {
        if let Parts::Packed(parts) = &self.parts {
            on.hold(parts.len() * ELEMENT_BYTES)?;
        }
        Ok(self)
    }

    /// Returns the number of elements. For a hash, see [`Members::count_expired`].
    pub(crate) fn len(&self) -> u64 {
        match &self.parts {
            Parts::Packed(parts) => parts.len() as u64,
            Parts::Split(split) => split.count.saturating_sub(self.counted_expired()),
        }
    }

    pub(crate) fn get(&self, on: &Evaluation<'_>, name: &[u8]) -> Result<Option<Bytes>> {
        match &self.parts {
            Parts::Packed(parts) => {
                on.spend(1, name.len())?;
                Ok(position(self.kind, parts, name).map(|at| parts.value(at)))
            }
            Parts::Split(_) if self.is_expired(on, name)? => Ok(None),
            Parts::Split(split) => {
                let (_, stored) = lookup(on, &self.key, self.kind, split, name)?;
                Ok(stored.map(|stored| value_of(split, stored)))
            }
        }
    }

    /// Calls `see` on the value of `name` without copying it. It must not read the table.
    pub(crate) fn see<T>(
        &self,
        on: &Evaluation<'_>,
        name: &[u8],
        mut see: impl FnMut(&[u8]) -> T,
    ) -> Result<Option<T>> {
        match &self.parts {
            Parts::Packed(parts) => {
                on.spend(1, name.len())?;
                Ok(position(self.kind, parts, name).map(|at| see(parts.get(at).1)))
            }
            Parts::Split(split) if !split.has_hidden && !self.has_expired_fields(on) => {
                let stem = Elements::of(&self.key, split).stem(on, tag(self.kind));
                let mut seen = None;
                on.changes
                    .see(&joined(&[&stem, &hash(name), name]), &mut |stored| {
                        seen = stored.map(|stored| see(without_number(split, stored)));
                    })?;
                Ok(seen)
            }
            Parts::Split(_) => Ok(self.get(on, name)?.as_deref().map(see)),
        }
    }

    pub(crate) fn contains(&self, on: &Evaluation<'_>, name: &[u8]) -> Result<bool> {
        Ok(self.see(on, name, |_| ())?.is_some())
    }

    /// Calls `see` on the value of `name`, and caches the lookup for a following `put` of the same
    /// name.
    pub(crate) fn look<T>(
        &mut self,
        on: &Evaluation<'_>,
        name: &[u8],
        see: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>> {
        if let Parts::Packed(parts) = &self.parts {
            on.spend(1, name.len())?;
            self.found_at = position(self.kind, parts, name);
            return Ok(self.found_at.map(|at| see(parts.get(at).1)));
        }
        if let Parts::Split(split) = &self.parts
            && !is_sequenced(split)
        {
            let (entry, current) = lookup(on, &self.key, self.kind, split, name)?;
            let seen = current.as_deref().map(see);
            self.cached = Some((entry, current));
            return Ok(seen);
        }
        Ok(self.get(on, name)?.as_deref().map(see))
    }

    /// [`Members::put`] without regard to TTLs.
    fn put_stored(
        &mut self,
        on: &mut Evaluation<'_>,
        name: &Bytes,
        value: Bytes,
    ) -> Result<Option<Bytes>> {
        let is_short = member_order::is_short(name, &value);
        let before = match &mut self.parts {
            Parts::Packed(parts) => {
                self.is_changed = true;
                let is_current = |at: &usize| *at < parts.len() && *name == *parts.get(*at).0;
                let found_at = self.found_at.take().filter(is_current);
                match found_at.or_else(|| position(self.kind, parts, name)) {
                    Some(at) => {
                        let before = parts.value(at);
                        parts.set_value(at, &value);
                        Some(before)
                    }
                    None => {
                        insert(on.context.format, self.kind, parts, name, &value);
                        None
                    }
                }
            }
            Parts::Split(split) => {
                let cached = self.cached.take_if(|(entry, _)| name_of(entry) == name);
                let (entry, mut before) = match cached {
                    Some(cached) => cached,
                    None if self.is_unstored => {
                        on.spend(1, 0)?;
                        let entry = entry(on, Elements::of(&self.key, split), self.kind, name);
                        let before = on.changes.written(&entry).cloned().flatten();
                        (entry, before)
                    }
                    None => lookup(on, &self.key, self.kind, split, name)?,
                };
                let number = before.as_mut().and_then(|it| take_number(split, it));
                if before.as_ref() != Some(&value) {
                    let stored = match &mut split.ends {
                        Ends::Sequence { next } => {
                            let number = number.unwrap_or(*next);
                            *next += u64::from(before.is_none());
                            with_number(on, &value, number)
                        }
                        _ => value,
                    };
                    on.changes.put(entry, stored);
                }
                if before.is_none() {
                    split.count += 1;
                    self.is_changed = true;
                }
                before
            }
        };
        let is_small = is_short && self.len() <= member_order::max_count(self.kind);
        match &self.parts {
            Parts::Packed(parts) if parts.len() > on.context.limits.packed_parts => self.split(on),
            Parts::Split(split) if is_sequenced(split) && !is_small => self.end_sequence(on)?,
            _ => {}
        }
        Ok(before)
    }

    /// [`Members::delete`] without regard to TTLs.
    fn delete_stored(&mut self, on: &mut Evaluation<'_>, name: &[u8]) -> Result<Option<Bytes>> {
        let before = match &mut self.parts {
            Parts::Packed(parts) => position(self.kind, parts, name).map(|at| {
                let before = parts.value(at);
                parts.remove(at..at + 1);
                before
            }),
            Parts::Split(split) => {
                let (entry, before) = lookup(on, &self.key, self.kind, split, name)?;
                if before.is_some() {
                    split.count -= 1;
                    on.changes.delete(entry);
                }
                before.map(|stored| value_of(split, stored))
            }
        };
        self.is_changed |= before.is_some();
        Ok(before)
    }

    /// Deletes a member of a set or sorted set that the caller has just read, without a lookup.
    pub(crate) fn delete_existing(&mut self, on: &mut Evaluation<'_>, name: &[u8]) -> Result<()> {
        let Parts::Split(split) = &mut self.parts else {
            return self.delete_stored(on, name).map(drop);
        };
        let stem = Elements::of(&self.key, split).stem(on, tag(self.kind));
        let entry = on.changes.join(&[&stem, &hash(name), name]);
        on.changes.delete(entry);
        (split.count, self.is_changed) = (split.count - 1, true);
        on.spend(1, 0)
    }

    /// Marks the metadata record as changed, so that `save` writes it.
    pub(crate) fn note_change(&mut self) {
        self.is_changed = true;
    }

    /// Splits a packed collection that exceeds the byte limit.
    pub(crate) fn split_if_large(&mut self, on: &mut Evaluation<'_>) {
        if let Parts::Packed(parts) = &self.parts
            && parts.packed_bytes() > on.context.limits.packed_bytes
        {
            self.split(on);
        }
    }

    /// Converts a packed collection to separate entries.
    fn split(&mut self, on: &mut Evaluation<'_>) {
        let Parts::Packed(parts) = &mut self.parts else {
            return;
        };
        let parts = std::mem::take(parts);
        let elements = Elements::create(on, &self.key);
        let count = parts.len() as u64;
        let keeps_order = keeps_insertion_order(on.context.format, self.kind)
            && is_listpack(self.kind, &parts)
            && !is_intset(self.kind, &parts);
        for (number, (name, value)) in (0..).zip(parts.into_entries()) {
            let stored = match keeps_order {
                true => with_number(on, &value, number),
                false => value,
            };
            on.changes
                .put(entry(on, elements, self.kind, &name), stored);
        }
        let ends = match keeps_order {
            true => Ends::Sequence { next: count },
            false => Ends::None,
        };
        self.parts = Parts::Split(elements.split(count, ends));
        self.split_ttls(on);
        (self.is_changed, self.is_unstored) = (true, true);
    }

    /// Removes the sequence numbers of a collection that is no longer small.
    fn end_sequence(&mut self, on: &mut Evaluation<'_>) -> Result<()> {
        // Expired fields are rewritten too: the current write may be replacing one.
        let ttls = std::mem::take(&mut self.ttls);
        let all = self.unsorted(on)?;
        self.ttls = ttls;
        if let Parts::Split(split) = &mut self.parts {
            let elements = Elements::of(&self.key, split);
            for (name, value) in all.into_entries() {
                on.changes.put(entry(on, elements, self.kind, &name), value);
            }
            (split.ends, self.is_changed) = (Ends::None, true);
        }
        Ok(())
    }
}

/// The offset of an element's name in its store key.
const NAME: usize = ID.end + 1 + HASH_BYTES;

fn name_of(entry: &[u8]) -> &[u8] {
    entry.get(NAME..).unwrap_or_default()
}

fn tag(kind: Type) -> Tag {
    match kind {
        Type::Hash => Tag::Field,
        Type::SortedSet => Tag::Score,
        _ => Tag::Member,
    }
}

fn entry(on: &Evaluation<'_>, elements: Elements, kind: Type, name: &[u8]) -> Bytes {
    elements.key(on, tag(kind), &[&hash(name), name])
}

/// Returns the value of a stored element, without its sequence number.
fn value_of(split: &Split, mut stored: Bytes) -> Bytes {
    take_number(split, &mut stored);
    stored
}

/// Returns the store key and the stored value of the element `name` of the collection at `key`.
fn lookup(
    on: &Evaluation<'_>,
    key: &[u8],
    kind: Type,
    split: &Split,
    name: &[u8],
) -> Result<(Bytes, Option<Bytes>)> {
    let elements = Elements::of(key, split);
    let entry = entry(on, elements, kind, name);
    match on.changes.get(&entry)? {
        Some(score) if is_hidden(on, elements, name, &score)? => Ok((entry, None)),
        value => Ok((entry, value)),
    }
}

/// Returns whether a range deletion has removed a member. Only sorted sets have hidden ranges, and
/// those cover their score index.
fn is_hidden(on: &Evaluation<'_>, elements: Elements, name: &[u8], score: &[u8]) -> Result<bool> {
    Ok(elements.has_hidden
        && elements.is_hidden(on, &elements.key(on, Tag::Rank, &[score, name]))?)
}

fn keeps_insertion_order(format: Format, kind: Type) -> bool {
    format >= Format::V2 && kind != Type::SortedSet
}

/// Returns the index of `name` in a packed collection.
fn position(kind: Type, parts: &EntryBuffer, name: &[u8]) -> Option<usize> {
    // Names often share a prefix, so the last byte rules out most of them.
    let is_wanted = |other: &[u8]| other.last() == name.last() && other == name;
    match kind {
        Type::SortedSet => Some(position_by_hash(parts, name))
            .filter(|at| *at < parts.len() && is_wanted(parts.get(*at).0)),
        _ => parts.iter().position(|(other, _)| is_wanted(other)),
    }
}

/// Binary-searches elements in hash order. Returns the index of `name`, or where to insert it.
fn position_by_hash(parts: &EntryBuffer, name: &[u8]) -> usize {
    let target = (numeric_hash(name), name);
    parts.partition_point(|(other, _)| (numeric_hash(other), other) < target)
}

/// Adds a new element to a packed collection.
fn insert(format: Format, kind: Type, parts: &mut EntryBuffer, name: &[u8], value: &[u8]) {
    if !keeps_insertion_order(format, kind) {
        return parts.insert(position_by_hash(parts, name), name, value);
    }
    // Integers keep their numeric order when the first other member follows them.
    if kind == Type::Set && integer::parse(name).is_none() && is_intset(kind, parts) {
        member_order::sort_leading_integers(parts);
    }
    parts.push(name, value);
}
