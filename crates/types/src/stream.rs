//! Streams: entries with increasing IDs, each holding field-value pairs.
//!
//! A stream has no packed form. It still exists when it is empty, so that its IDs are never reused.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::Slot;

use crate::changes::after;
use crate::error::{Result, WRONG_TYPE, reject};
use crate::head::{Body, Ends, Head, Split, Type};
use crate::key_layout::Tag;
use crate::pack::{pack, unpack};
use crate::{Entry, Evaluation, Table};

/// A stream entry ID: milliseconds in the upper 64 bits, and a sequence number in the lower 64.
pub(crate) type Id = u128;

/// The number of entries per range read.
const PAGE: usize = 1_000;

/// A stream opened for reading or writing.
pub(crate) struct Stream {
    key: Bytes,
    expires_at_ms: Option<u64>,
    id: u64,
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
        match (head.kind, head.body) {
            (
                Type::Stream,
                Body::Split(Split {
                    id,
                    count,
                    ends:
                        Ends::Stream {
                            first,
                            last,
                            deleted,
                            added,
                        },
                }),
            ) => Ok(Some(Stream {
                key: key.clone(),
                expires_at_ms: head.expires_at_ms,
                id,
                count,
                first,
                last,
                deleted,
                added,
            })),
            _ => reject(WRONG_TYPE),
        }
    }

    /// Creates an empty stream.
    pub(crate) fn new(on: &mut Evaluation<'_>, key: &Bytes) -> Stream {
        Stream {
            key: key.clone(),
            expires_at_ms: None,
            id: on.new_id(),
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
            body: Body::Split(Split {
                id: self.id,
                count: self.count,
                ends,
            }),
        };
        on.put_head(&self.key, head);
    }

    /// Returns the store key prefix of the stream's elements with this tag.
    pub(crate) fn parts(&self, on: &Evaluation<'_>, tag: Tag) -> BytesMut {
        let slot = Slot::of(&self.key).0;
        on.context.place.parts(slot, self.id, tag)
    }

    fn store_key(&self, on: &Evaluation<'_>, id: Id) -> Bytes {
        let mut store_key = self.parts(on, Tag::Item);
        store_key.put_u128(id);
        store_key.freeze()
    }

    /// Appends an entry. `id` must be greater than the last ID.
    pub(crate) fn add(&mut self, on: &mut Evaluation<'_>, id: Id, fields: &[Entry]) {
        if self.count == 0 {
            self.first = id;
        }
        (self.last, self.count, self.added) = (id, self.count + 1, self.added + 1);
        on.changes.put(self.store_key(on, id), pack(fields));
    }

    /// Deletes an entry. Returns `false` if it does not exist.
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, id: Id) -> Result<bool> {
        let store_key = self.store_key(on, id);
        if on.changes.get(&store_key)?.is_none() {
            return Ok(false);
        }
        on.changes.delete(store_key);
        self.count -= 1;
        self.deleted = self.deleted.max(id);
        if id == self.first && self.count > 0 {
            let next = self.read(on, id, Id::MAX, 1)?;
            self.first = next.first().map_or(self.last, |(id, _)| *id);
        }
        Ok(true)
    }

    /// Returns the ID of the first entry, or 0 if the stream is empty.
    pub(crate) fn first(&self) -> Id {
        if self.count == 0 { 0 } else { self.first }
    }

    /// Returns the packed fields of an entry.
    pub(crate) fn get(&self, on: &Evaluation<'_>, id: Id) -> Result<Option<Bytes>> {
        Ok(on.changes.get(&self.store_key(on, id))?)
    }

    /// Returns the number of entries with an ID below `end`, but at most `limit`.
    pub(crate) fn count_below(&self, on: &Evaluation<'_>, end: Id, limit: u64) -> Result<u64> {
        let (mut from, mut count) = (0, 0);
        while count < limit && from < end {
            let page = self.read(on, from, end - 1, PAGE)?;
            let Some((last, _)) = page.last() else {
                break;
            };
            (from, count) = (last + 1, count + page.len() as u64);
        }
        Ok(count.min(limit))
    }

    /// Deletes a limited number of the oldest entries, only those below `end` if that is given.
    /// Returns the number deleted.
    pub(crate) fn trim(
        &mut self,
        on: &mut Evaluation<'_>,
        max_count: u64,
        end: Option<Id>,
    ) -> Result<u64> {
        let mut trimmed = 0;
        while trimmed < max_count && self.count > 0 {
            let page = usize::try_from(max_count - trimmed)
                .unwrap_or(PAGE)
                .min(PAGE);
            let first = self.read(on, self.first, Id::MAX, page + 1)?;
            let gone = first
                .iter()
                .take(page)
                .take_while(|(id, _)| end.is_none_or(|end| *id < end));
            let gone = gone.map(|(id, _)| *id).collect::<Vec<Id>>();
            for id in &gone {
                on.changes.delete(self.store_key(on, *id));
            }
            self.count -= gone.len() as u64;
            trimmed += gone.len() as u64;
            let next = first.get(gone.len());
            self.first = next.map_or(self.last, |(id, _)| *id);
            if gone.len() < page {
                break;
            }
        }
        Ok(trimmed)
    }

    /// Returns the first entries in `from..=to`.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        from: Id,
        to: Id,
        max_count: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        let (from, to) = (from.max(self.first), to.min(self.last));
        if from > to || self.count == 0 {
            return Ok(Vec::new());
        }
        let (from, to) = (self.store_key(on, from), after(&self.store_key(on, to)));
        let entries = on.changes.range(&from, &to, max_count)?.into_iter();
        let id = |store_key: &Bytes| {
            store_key[store_key.len() - 16..]
                .try_into()
                .map(Id::from_be_bytes)
        };
        Ok(entries
            .filter_map(|(store_key, fields)| Some((id(&store_key).ok()?, fields)))
            .collect())
    }

    /// Returns the last entries in `from..=to`, newest first. Storage engines only iterate
    /// forwards, so this reads exponentially growing ranges back from the end.
    pub(crate) fn read_back(
        &self,
        on: &Evaluation<'_>,
        from: Id,
        to: Id,
        max_count: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        let (from, mut to) = (from.max(self.first), to.min(self.last));
        let (mut found, mut span) = (Vec::new(), 1_000_u128 << 64);
        while found.len() < max_count && from <= to {
            let start = to.saturating_sub(span).max(from);
            let mut piece = self.read(on, start, to, usize::MAX)?;
            piece.reverse();
            found.append(&mut piece);
            if start == from {
                break;
            }
            (to, span) = (start - 1, span.saturating_mul(8));
        }
        found.truncate(max_count);
        Ok(found)
    }
}

/// Unpacks the fields of an entry.
pub(crate) fn fields(entry: Bytes) -> Result<Vec<Entry>> {
    Ok(unpack(entry)?)
}
