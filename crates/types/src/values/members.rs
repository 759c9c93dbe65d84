//! Name-value storage for hash fields and for set and sorted set members.
//!
//! A small collection is packed into the metadata record. Once it outgrows the limits, each element
//! becomes a separate entry, ordered by the hash of its name, and the collection is never packed
//! again. This module hides the difference from command handlers.

mod ttls;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_resp::integer;

use crate::elements::hidden;
use crate::elements::{Elements, Order};
use crate::encoding::head::{Body, Ends, Head, Split, Type};
use crate::encoding::pack::{pack, packed_bytes, unpack};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::store::changes::after;
use crate::store::key_layout::{HASH_BYTES, ID, Tag, hash};
use crate::values::member_order::{
    self, is_intset, is_listpack, is_sequenced, take_number, with_number,
};
use crate::{Entry, Evaluation, Format, ReadError, Table};
use ttls::Ttls;

/// The number of entries per range read.
const PAGE: usize = 1000;

/// Random picks are uniform up to this many members. In larger collections, a pick is one of the
/// members that follow a random hash.
const UNIFORM: u64 = 1000;
const NEIGHBOURS: usize = 16;
/// A separate pick costs about as much as reading this many members in one pass.
const PICK_COST: usize = 64;

/// A collection of named elements. Empty if the key does not exist.
#[derive(Debug)]
pub(crate) struct Members {
    pub(crate) key: Bytes,
    kind: Type,
    expires_at_ms: Option<u64>,
    pub(crate) parts: Parts,
    ttls: Ttls,
    is_changed: bool,
    /// The store key and current value of the element that is about to be written.
    cached: Option<(Bytes, Option<Bytes>)>,
}

#[derive(Debug)]
pub(crate) enum Parts {
    /// See [`crate::encoding::pack`] for the order.
    Packed(Vec<Entry>),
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
            Body::Inline(packed) => Parts::Packed(unpack(packed)?),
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
            parts: Parts::Packed(Vec::new()),
            ttls: Ttls::None,
            is_changed: false,
            cached: None,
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
            Parts::Packed(parts) => Body::Inline(pack(&parts)),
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
            on.hold(size_of_val(&parts[..]))?;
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
                Ok(position(self.kind, parts, name).map(|at| parts[at].1.clone()))
            }
            Parts::Split(_) if self.is_expired(on, name)? => Ok(None),
            Parts::Split(split) => {
                let (_, stored) = lookup(on, &self.key, self.kind, split, name)?;
                Ok(stored.map(|stored| value_of(split, stored)))
            }
        }
    }

    /// Calls `see` on the value of `name`, and caches the lookup for a following `put` of the same
    /// name.
    pub(crate) fn look<T>(
        &mut self,
        on: &Evaluation<'_>,
        name: &[u8],
        see: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>> {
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
                match position(self.kind, parts, name) {
                    Some(at) => Some(std::mem::replace(&mut parts[at].1, value)),
                    None => {
                        insert(on.context.format, self.kind, parts, (name.clone(), value));
                        None
                    }
                }
            }
            Parts::Split(split) => {
                let cached = self.cached.take_if(|(entry, _)| name_of(entry) == name);
                let (entry, mut before) = match cached {
                    Some(cached) => cached,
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
            Parts::Packed(parts) => position(self.kind, parts, name).map(|at| parts.remove(at).1),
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

    /// Returns all names with their values. A small hash or set is in the order of Redis.
    pub(crate) fn all(&self, on: &Evaluation<'_>) -> Result<Vec<Entry>> {
        let mut all = self.unsorted(on)?;
        if is_intset(self.kind, &all) {
            member_order::sort_leading_integers(&mut all);
        }
        Ok(all)
    }

    /// Like [`Members::all`], but does not sort a set of integers.
    fn unsorted(&self, on: &Evaluation<'_>) -> Result<Vec<Entry>> {
        let split = match &self.parts {
            Parts::Packed(parts) => return Ok(parts.clone()),
            Parts::Split(split) => split,
        };
        let mut all = Vec::new();
        let mut from = self.prefix(on, split);
        loop {
            let page = self.entries(on, split, &from, PAGE)?;
            let last = page.last().map(|(key, _)| after(key));
            let is_last = page.len() < PAGE;
            let mut page = Vec::from_iter(page.into_iter().map(named));
            self.retain_live(on, &mut page)?;
            all.append(&mut page);
            match last {
                Some(last) if !is_last => from = last,
                _ => break,
            }
        }
        if is_sequenced(split) {
            member_order::restore_sequence(split, &mut all);
        }
        Ok(all)
    }

    /// Returns a page of about the requested size, starting at hash `from`, and the hash at which
    /// to resume, which is 0 at the end. A small collection is one page, in the order of Redis.
    pub(crate) fn scan(
        &self,
        on: &Evaluation<'_>,
        from: u64,
        max_count: usize,
    ) -> Result<(Vec<Entry>, u64)> {
        let (mut page, mut next) = self.page(on, from, max_count)?;
        let is_compact = |elements: &[Entry]| match self.kind {
            Type::SortedSet => {
                self.len() <= member_order::max_count(self.kind) && is_listpack(self.kind, elements)
            }
            kind => self.len() <= member_order::MAX_INTEGERS && is_intset(kind, elements),
        };
        // Whether these are small depends on all their elements, which may be long.
        let mut is_small = from == 0 && is_compact(&page);
        while is_small && next != 0 {
            let (more, following) = self.page(on, next, max_count)?;
            is_small = is_compact(&more);
            page.extend(more);
            next = following;
        }
        match self.kind {
            Type::SortedSet if is_small => page.sort_by(|a, b| (&a.1, &a.0).cmp(&(&b.1, &b.0))),
            _ if is_small => member_order::sort_leading_integers(&mut page),
            _ => {}
        }
        Ok((page, next))
    }

    /// Like [`Members::scan`], but returns only packed and sequenced collections whole.
    fn page(&self, on: &Evaluation<'_>, from: u64, max_count: usize) -> Result<(Vec<Entry>, u64)> {
        let split = match &self.parts {
            Parts::Split(split) if !is_sequenced(split) => split,
            _ => return Ok((self.unsorted(on)?, 0)),
        };
        let Some(start) = self.start_at(on, split, from) else {
            return Ok((Vec::new(), 0));
        };
        let mut read_size = max_count.saturating_add(1);
        loop {
            let page = self.entries(on, split, &start, read_size)?;
            let is_last = page.len() < read_size;
            let mut parts: Vec<_> = page.into_iter().map(named).collect();
            if is_last {
                self.retain_live(on, &mut parts)?;
                return Ok((parts, 0));
            }
            // Keep names with the same hash in the same page.
            let next = parts.last().map_or([0; HASH_BYTES], |(name, _)| hash(name));
            parts.retain(|(name, _)| hash(name) < next);
            if !parts.is_empty() {
                self.retain_live(on, &mut parts)?;
                let [a, b, c, d, e, f] = next;
                return Ok((parts, u64::from_be_bytes([0, 0, a, b, c, d, e, f])));
            }
            read_size = read_size.saturating_mul(2);
        }
    }

    /// Returns a random element, or `None` if the collection is empty.
    pub(crate) fn pick(&self, on: &mut Evaluation<'_>) -> Result<Option<Entry>> {
        if self.has_expired_fields(on) {
            return self.pick_live(on);
        }
        let near = match &self.parts {
            Parts::Split(split) if split.count > UNIFORM => {
                let from = on.random() >> (64 - 8 * HASH_BYTES);
                let from = self
                    .start_at(on, split, from)
                    .expect("the value fits in a hash");
                let near = self.entries(on, split, &from, NEIGHBOURS)?;
                near.into_iter().map(named).collect()
            }
            _ => Vec::new(),
        };
        let near = match near.is_empty() {
            true => self.page(on, 0, UNIFORM as usize)?.0,
            false => near,
        };
        let at = on.random_below(near.len());
        near.get(at).map(|entry| detached(on, entry)).transpose()
    }

    /// Returns `count` random elements, which may repeat.
    pub(crate) fn pick_repeated(
        &self,
        on: &mut Evaluation<'_>,
        count: usize,
    ) -> Result<Vec<Entry>> {
        on.hold(count * size_of::<Entry>())?;
        on.spend(count as u64, 0)?;
        let len = self.len() as usize;
        if self.len() > UNIFORM && count * PICK_COST < len && !self.is_mostly_expired() {
            let picks = (0..count).map(|_| self.pick(on));
            return picks.filter_map(Result::transpose).collect();
        }
        let draws = Vec::from_iter((0..count).map(|at| (on.random_below(len), at)));
        self.pick_in_one_pass(on, draws)
    }

    /// Returns the elements with the drawn indexes, which reads less than many separate picks. Each
    /// draw is an index in the collection and a position in the result.
    fn pick_in_one_pass(
        &self,
        on: &Evaluation<'_>,
        mut draws: Vec<(usize, usize)>,
    ) -> Result<Vec<Entry>> {
        draws.sort_unstable();
        let mut picked = vec![Entry::default(); draws.len()];
        let (mut page, mut first, mut cursor) = (Vec::new(), 0, Some(0));
        for same in draws.chunk_by(|a, b| a.0 == b.0) {
            let index = same[0].0;
            while index >= first + page.len() {
                let Some(from) = cursor else {
                    let text = "a collection has fewer elements than its metadata record says";
                    return Err(ReadError(text.to_owned()).into());
                };
                first += page.len();
                let (elements, next) = self.page(on, from, PAGE)?;
                (page, cursor) = (elements, Some(next).filter(|next| *next != 0));
            }
            let entry = detached(on, &page[index - first])?;
            same.iter().for_each(|(_, at)| picked[*at] = entry.clone());
        }
        Ok(picked)
    }

    /// Returns `count` distinct random elements, or all elements if there are fewer.
    pub(crate) fn pick_different(&self, on: &mut Evaluation<'_>, count: u64) -> Result<Vec<Entry>> {
        if count >= self.len() {
            return self.all(on);
        }
        let mut picked = Vec::new();
        if self.len() <= UNIFORM || count.saturating_mul(4) >= self.len() {
            let mut all = self.unsorted(on)?;
            while (picked.len() as u64) < count && !all.is_empty() {
                let at = on.random_below(all.len());
                picked.push(all.swap_remove(at));
            }
            return Ok(picked);
        }
        let (len, requested) = (self.len() as usize, count as usize);
        if requested * PICK_COST >= len || self.is_mostly_expired() {
            on.hold(requested * size_of::<Entry>())?;
            on.spend(count, 0)?;
            let mut draws = BTreeMap::new();
            while draws.len() < requested {
                let at = draws.len();
                draws.entry(on.random_below(len)).or_insert(at);
            }
            return self.pick_in_one_pass(on, draws.into_iter().collect());
        }
        let mut seen = BTreeSet::new();
        while (picked.len() as u64) < count {
            if let Some(entry) = self.pick(on)?
                && seen.insert(entry.0.clone())
            {
                picked.push(entry);
            }
        }
        Ok(picked)
    }

    /// Marks the metadata record as changed, so that `save` writes it.
    pub(crate) fn note_change(&mut self) {
        self.is_changed = true;
    }

    /// Splits a packed collection that exceeds the byte limit.
    pub(crate) fn split_if_large(&mut self, on: &mut Evaluation<'_>) {
        if let Parts::Packed(parts) = &self.parts
            && packed_bytes(parts) > on.context.limits.packed_bytes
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
        for (number, (name, value)) in (0..).zip(parts) {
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
        self.is_changed = true;
    }

    /// Removes the sequence numbers of a collection that is no longer small.
    fn end_sequence(&mut self, on: &mut Evaluation<'_>) -> Result<()> {
        // Expired fields are rewritten too: the current write may be replacing one.
        let ttls = std::mem::take(&mut self.ttls);
        let all = self.unsorted(on)?;
        self.ttls = ttls;
        if let Parts::Split(split) = &mut self.parts {
            let elements = Elements::of(&self.key, split);
            for (name, value) in all {
                on.changes.put(entry(on, elements, self.kind, &name), value);
            }
            (split.ends, self.is_changed) = (Ends::None, true);
        }
        Ok(())
    }

    fn prefix(&self, on: &Evaluation<'_>, split: &Split) -> Bytes {
        Elements::of(&self.key, split).key(on, tag(self.kind), &[])
    }

    /// Returns the first store key for `hash`, or `None` if `hash` exceeds 48 bits.
    fn start_at(&self, on: &Evaluation<'_>, split: &Split, hash: u64) -> Option<Bytes> {
        let [0, 0, hash @ ..] = hash.to_be_bytes() else {
            return None;
        };
        Some([&self.prefix(on, split)[..], &hash].concat().into())
    }

    /// Returns the first entries from the store key `from` on, except those of hidden members.
    fn entries(
        &self,
        on: &Evaluation<'_>,
        split: &Split,
        from: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>> {
        let mut end = self.prefix(on, split).to_vec();
        *end.last_mut().expect("the prefix ends with a tag") += 1;
        if !split.has_hidden {
            return Ok(on.changes.range(from, &end, max_count)?);
        }
        let (elements, mut scores) = (Elements::of(&self.key, split), Vec::new());
        if split.count <= UNIFORM {
            // Nearly all entries may be those of hidden members, which the score index skips.
            let (first, end) = (elements.stem(on, Tag::Rank), elements.stem(on, Tag::Block));
            let ranks = elements.range(on, (&first, &end), Order::Ascending, usize::MAX)?;
            scores.extend(ranks.iter().filter_map(|(key, _)| hidden::score_entry(key)));
            scores.retain(|(key, _)| key[..] >= *from);
            scores.sort();
            scores.truncate(max_count);
            return Ok(scores);
        }
        elements.walk(
            on,
            (from, &end),
            Order::Ascending,
            max_count as u64,
            |(key, score)| {
                if !is_hidden(on, elements, name_of(&key), &score)? {
                    scores.push((key, score));
                }
                Ok(scores.len() < max_count)
            },
        )?;
        Ok(scores)
    }
}

/// The offset of an element's name in its store key.
const NAME: usize = ID.end + 1 + HASH_BYTES;

/// Converts a store entry to the element's name and value.
fn named((key, value): Entry) -> Entry {
    (key.slice(NAME..), value)
}

/// Returns a copy of an element that does not keep the rest of its page in memory.
fn detached(on: &Evaluation<'_>, (name, value): &Entry) -> Result<Entry> {
    on.hold(name.len() + value.len())?;
    Ok((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)))
}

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
fn position(kind: Type, parts: &[Entry], name: &[u8]) -> Option<usize> {
    // Names often share a prefix, so the last byte rules out most of them.
    let is_wanted = |(other, _): &Entry| other.last() == name.last() && other == name;
    match kind {
        Type::SortedSet => position_by_hash(parts, name).ok(),
        _ => parts.iter().position(is_wanted),
    }
}

/// Binary-searches elements in hash order. Returns the index of `name`, or where to insert it.
fn position_by_hash(parts: &[Entry], name: &[u8]) -> Result<usize, usize> {
    let target = (hash(name), name);
    parts.binary_search_by(|(other, _)| (hash(other), &other[..]).cmp(&target))
}

/// Adds a new element to a packed collection.
fn insert(format: Format, kind: Type, parts: &mut Vec<Entry>, new: Entry) {
    if !keeps_insertion_order(format, kind) {
        let (Ok(at) | Err(at)) = position_by_hash(parts, &new.0);
        return parts.insert(at, new);
    }
    // Integers keep their numeric order when the first other member follows them.
    if kind == Type::Set && integer::parse(&new.0).is_none() && is_intset(kind, parts) {
        member_order::sort_leading_integers(parts);
    }
    parts.push(new);
}
