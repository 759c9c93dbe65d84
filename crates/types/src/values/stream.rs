//! Streams: entries with increasing IDs, each holding field-value pairs.
//!
//! A stream has no packed form. It still exists when it is empty, so that its IDs are never reused.

use bytes::{Bytes, BytesMut};

use crate::elements::{Elements, Order};
use crate::encoding::head::{Body, Ends, Head, Type};
use crate::encoding::pack::{pack, unpack};
use crate::error::{Result, WRONG_TYPE, reject};
use crate::store::changes::after;
use crate::store::key_layout::Tag;
use crate::{Entry, Evaluation};

/// A stream entry ID: milliseconds in the upper 64 bits, and a sequence number in the lower 64.
pub(crate) type Id = u128;

/// A stream opened for reading or writing.
pub(crate) struct Stream {
    key: Bytes,
    expires_at_ms: Option<u64>,
    pub(crate) elements: Elements,
    pub(crate) count: u64,
    first: Id,
    /// The last ID assigned.
    pub(crate) last: Id,
    /// The highest ID deleted by XDEL.
    pub(crate) deleted: Id,
    /// The number of entries ever added.
    pub(crate) added: u64,
}

impl Stream {
    /// Opens the stream at `key`. Returns `None` if the key does not exist.
    pub(crate) fn open(on: &mut Evaluation<'_>, key: &Bytes) -> Result<Option<Stream>> {
        let Some(head) = on.head(key)? else {
            return Ok(None);
        };
        let Body::Split(split) = head.body else {
            return reject(WRONG_TYPE);
        };
        let Ends::Stream {
            first,
            last,
            deleted,
            added,
        } = split.ends
        else {
            return reject(WRONG_TYPE);
        };
        Ok(Some(Stream {
            key: key.clone(),
            expires_at_ms: head.expires_at_ms,
            elements: Elements::of(key, &split),
            count: split.count,
            first,
            last,
            deleted,
            added,
        }))
    }

    /// Creates an empty stream.
    pub(crate) fn new(on: &mut Evaluation<'_>, key: &Bytes) -> Stream {
        Stream {
            key: key.clone(),
            expires_at_ms: None,
            elements: Elements::create(on, key),
            count: 0,
            first: 0,
            last: 0,
            deleted: 0,
            added: 0,
        }
    }

    pub(crate) fn save(&self, on: &mut Evaluation<'_>) {
        let ends = Ends::Stream {
            first: self.first,
            last: self.last,
            deleted: self.deleted,
            added: self.added,
        };
        let head = Head {
            kind: Type::Stream,
            expires_at_ms: self.expires_at_ms,
            field_expiry: None,
            body: Body::Split(self.elements.split(self.count, ends)),
        };
        on.put_head(&self.key, head);
    }

    /// Returns the store key prefix of the stream's elements with this tag.
    pub(crate) fn parts(&self, on: &Evaluation<'_>, tag: Tag) -> BytesMut {
        self.elements.prefix(on, tag)
    }

    fn store_key(&self, on: &Evaluation<'_>, id: Id) -> Bytes {
        self.elements.key(on, Tag::Item, &[&id.to_be_bytes()])
    }

    /// Returns the half-open store key range of the entries in `from..=to`, or `None` if there can
    /// be none.
    fn bounds(&self, on: &Evaluation<'_>, from: Id, to: Id) -> Option<(Bytes, Bytes)> {
        let (from, to) = (from.max(self.first), to.min(self.last));
        (from <= to && self.count > 0)
            .then(|| (self.store_key(on, from), after(&self.store_key(on, to))))
    }

    /// Appends an entry. `id` must be greater than the last ID.
    pub(crate) fn add(&mut self, on: &mut Evaluation<'_>, id: Id, fields: &[Entry]) {
        if self.count == 0 {
            self.first = id;
        }
        (self.last, self.count, self.added) = (id, self.count + 1, self.added + 1);
        self.elements.put(on, self.store_key(on, id), pack(fields));
    }

    /// Deletes an entry. Returns `false` if it does not exist.
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, id: Id) -> Result<bool> {
        if self.get(on, id)?.is_none() {
            return Ok(false);
        }
        self.deleted = self.deleted.max(id);
        self.trim_entry(on, id).map(|()| true)
    }

    /// Deletes an entry, which must exist, without recording it in [`Stream::deleted`].
    pub(crate) fn trim_entry(&mut self, on: &mut Evaluation<'_>, id: Id) -> Result<()> {
        on.changes.delete(self.store_key(on, id));
        self.count -= 1;
        if id == self.first && self.count > 0 {
            let next = self.read(on, id.saturating_add(1), Id::MAX, 1)?;
            self.first = next.first().map_or(self.last, |(id, _)| *id);
        }
        Ok(())
    }

    /// Returns the ID of the first entry, or 0 if the stream is empty.
    pub(crate) fn first(&self) -> Id {
        if self.count == 0 { 0 } else { self.first }
    }

    /// Returns the packed fields of an entry.
    pub(crate) fn get(&self, on: &Evaluation<'_>, id: Id) -> Result<Option<Bytes>> {
        self.elements.get(on, &self.store_key(on, id))
    }

    /// Passes the ID of each entry to `visit`, until it returns `false`, which is expected after
    /// about `expected` entries.
    fn each_id(
        &self,
        on: &Evaluation<'_>,
        order: Order,
        expected: u64,
        mut visit: impl FnMut(Id) -> bool,
    ) -> Result<()> {
        let Some((from, to)) = self.bounds(on, 0, Id::MAX) else {
            return Ok(());
        };
        self.elements
            .visit(on, (&from, &to), order, expected, |key, _| {
                Ok(visit(id_in(key)))
            })
    }

    /// Returns the number of entries with an ID below `end`, but at most `limit`.
    pub(crate) fn count_below(&self, on: &Evaluation<'_>, end: Id, limit: u64) -> Result<u64> {
        if end > self.last {
            return Ok(self.count.min(limit));
        }
        let mut count = 0;
        if end > self.first {
            self.each_id(on, Order::Ascending, 2, |id| {
                count += u64::from(id < end);
                id < end && count < limit
            })?;
        }
        Ok(count.min(limit))
    }

    /// Deletes the oldest `count` entries, which must exist. `end`, if given, is above their IDs
    /// and not above any other.
    pub(crate) fn trim(
        &mut self,
        on: &mut Evaluation<'_>,
        count: u64,
        end: Option<Id>,
    ) -> Result<()> {
        let next = if count == 0 {
            return Ok(());
        } else if on.should_hide(count) {
            let next = match end {
                _ if count == self.count => None,
                Some(end) => self.read(on, end, Id::MAX, 1)?.pop().map(|(id, _)| id),
                None => self.id_at(on, count)?,
            };
            if let Some((from, to)) = self.bounds(on, 0, next.map_or(Id::MAX, |next| next - 1)) {
                self.elements.hide(on, &from, &to)?;
            }
            next
        } else {
            let mut ids = Vec::new();
            self.each_id(on, Order::Ascending, count + 1, |id| {
                ids.push(id);
                ids.len() as u64 <= count
            })?;
            let next = ids.get(count as usize).copied();
            for id in ids.into_iter().take(count as usize) {
                on.changes.delete(self.store_key(on, id));
            }
            next
        };
        (self.first, self.count) = (next.unwrap_or(self.last), self.count - count);
        Ok(())
    }

    /// Returns the ID of the entry at an index, counting entries from the nearer end.
    pub(crate) fn id_at(&self, on: &Evaluation<'_>, index: u64) -> Result<Option<Id>> {
        let (order, mut steps) = match index < self.count / 2 {
            true => (Order::Ascending, index + 1),
            false => (Order::Descending, self.count - index),
        };
        let mut reached = None;
        self.each_id(on, order, steps, |id| {
            (reached, steps) = (Some(id), steps - 1);
            steps > 0
        })?;
        Ok(reached)
    }

    /// Returns the first entries in `from..=to`.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        from: Id,
        to: Id,
        max_count: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        self.range(on, (from, to), Order::Ascending, max_count)
    }

    /// Returns the last entries in `from..=to`, newest first.
    pub(crate) fn read_back(
        &self,
        on: &Evaluation<'_>,
        from: Id,
        to: Id,
        max_count: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        self.range(on, (from, to), Order::Descending, max_count)
    }

    /// Lends the first `max_count` entries in `from..=to` to `visit`, which must not read the table.
    pub(crate) fn visit(
        &self,
        on: &Evaluation<'_>,
        (from, to): (Id, Id),
        order: Order,
        max_count: usize,
        mut visit: impl FnMut(Id, &[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut remaining = self.count.min(max_count as u64);
        let Some((from, to)) = self.bounds(on, from, to).filter(|_| remaining > 0) else {
            return Ok(());
        };
        self.elements
            .visit(on, (&from, &to), order, remaining, |key, fields| {
                remaining -= 1;
                visit(id_in(key), fields).map(|()| remaining > 0)
            })
    }

    fn range(
        &self,
        on: &Evaluation<'_>,
        (from, to): (Id, Id),
        order: Order,
        max_count: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        let Some((from, to)) = self.bounds(on, from, to) else {
            return Ok(Vec::new());
        };
        let entries = self
            .elements
            .range(on, (&from, &to), order, max_count)?
            .into_iter();
        Ok(entries.map(|(key, fields)| (id_in(&key), fields)).collect())
    }
}

/// Returns the ID at the end of the store key of an entry or a pending entry.
pub(crate) fn id_in(store_key: &[u8]) -> Id {
    store_key.last_chunk().copied().map_or(0, Id::from_be_bytes)
}

/// Unpacks the fields of an entry.
pub(crate) fn fields(entry: Bytes) -> Result<Vec<Entry>> {
    Ok(unpack(entry)?)
}
