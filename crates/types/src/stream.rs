//! A stream: entries with rising ids, each with fields.
//!
//! It has no small form, and stays when it has no entries: its last id is never given again.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::Slot;

use crate::changes::after;
use crate::head::{Body, Ends, Head, Split, Type};
use crate::pack::{pack, unpack};
use crate::place::Tag;
use crate::refusal::{Result, WRONG_TYPE, refuse};
use crate::{Entry, Evaluation, Table};

/// The first 8 bytes are milliseconds, the others count within them.
pub(crate) type Id = u128;

/// Entries that are read at once.
const PAGE: usize = 1_000;

/// What a key of this type holds.
pub(crate) struct Stream {
    key: Bytes,
    deadline_ms: Option<u64>,
    id: u64,
    pub(crate) count: u64,
    first: Id,
    /// The last id that was given.
    pub(crate) last: Id,
    /// The highest that was deleted by its id.
    pub(crate) deleted: Id,
    /// How many entries there ever were.
    pub(crate) added: u64,
}

impl Stream {
    /// None: there is nothing.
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
                deadline_ms: head.deadline_ms,
                id,
                count,
                first,
                last,
                deleted,
                added,
            })),
            _ => refuse(WRONG_TYPE),
        }
    }

    /// One without entries.
    pub(crate) fn new(on: &mut Evaluation<'_>, key: &Bytes) -> Stream {
        Stream {
            key: key.clone(),
            deadline_ms: None,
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
            deadline_ms: self.deadline_ms,
            body: Body::Split(Split {
                id: self.id,
                count: self.count,
                ends,
            }),
        };
        on.put_head(&self.key, head);
    }

    /// What the store keys of its parts of one kind begin with.
    pub(crate) fn parts(&self, on: &Evaluation<'_>, tag: Tag) -> BytesMut {
        let slot = Slot::of(&self.key).0;
        on.context.place.parts(slot, self.id, tag)
    }

    fn place(&self, on: &Evaluation<'_>, id: Id) -> Bytes {
        let mut place = self.parts(on, Tag::Item);
        place.put_u128(id);
        place.freeze()
    }

    /// Adds an entry, whose id is above the last.
    pub(crate) fn add(&mut self, on: &mut Evaluation<'_>, id: Id, fields: &[Entry]) {
        if self.count == 0 {
            self.first = id;
        }
        (self.last, self.count, self.added) = (id, self.count + 1, self.added + 1);
        on.changes.put(self.place(on, id), pack(fields));
    }

    /// Deletes an entry; false: there is none.
    pub(crate) fn delete(&mut self, on: &mut Evaluation<'_>, id: Id) -> Result<bool> {
        let place = self.place(on, id);
        if on.changes.get(&place)?.is_none() {
            return Ok(false);
        }
        on.changes.delete(place);
        self.count -= 1;
        self.deleted = self.deleted.max(id);
        if id == self.first && self.count > 0 {
            let next = self.read(on, id, Id::MAX, 1)?;
            self.first = next.first().map_or(self.last, |(id, _)| *id);
        }
        Ok(true)
    }

    /// The id of its first entry; 0: there is none.
    pub(crate) fn first(&self) -> Id {
        if self.count == 0 { 0 } else { self.first }
    }

    /// The fields of an entry.
    pub(crate) fn get(&self, on: &Evaluation<'_>, id: Id) -> Result<Option<Bytes>> {
        Ok(on.changes.get(&self.place(on, id))?)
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

    /// Deletes up to `most` of the oldest entries, only those below `end` if that is given.
    pub(crate) fn trim(
        &mut self,
        on: &mut Evaluation<'_>,
        most: u64,
        end: Option<Id>,
    ) -> Result<u64> {
        let mut trimmed = 0;
        while trimmed < most && self.count > 0 {
            let page = usize::try_from(most - trimmed).unwrap_or(PAGE).min(PAGE);
            let first = self.read(on, self.first, Id::MAX, page + 1)?;
            let gone = first
                .iter()
                .take(page)
                .take_while(|(id, _)| end.is_none_or(|end| *id < end));
            let gone = gone.map(|(id, _)| *id).collect::<Vec<Id>>();
            for id in &gone {
                on.changes.delete(self.place(on, *id));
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

    /// The first entries from one id to another, both included.
    pub(crate) fn read(
        &self,
        on: &Evaluation<'_>,
        from: Id,
        to: Id,
        most: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        let (from, to) = (from.max(self.first), to.min(self.last));
        if from > to || self.count == 0 {
            return Ok(Vec::new());
        }
        let (from, to) = (self.place(on, from), after(&self.place(on, to)));
        let entries = on.changes.range(&from, &to, most)?.into_iter();
        let id = |place: &Bytes| place[place.len() - 16..].try_into().map(Id::from_be_bytes);
        Ok(entries
            .filter_map(|(place, fields)| Some((id(&place).ok()?, fields)))
            .collect())
    }

    /// The last entries, the last first. Engines read forwards alone: ever longer pieces before the end are read.
    pub(crate) fn read_back(
        &self,
        on: &Evaluation<'_>,
        from: Id,
        to: Id,
        most: usize,
    ) -> Result<Vec<(Id, Bytes)>> {
        let (from, mut to) = (from.max(self.first), to.min(self.last));
        let (mut found, mut span) = (Vec::new(), 1_000_u128 << 64);
        while found.len() < most && from <= to {
            let start = to.saturating_sub(span).max(from);
            let mut piece = self.read(on, start, to, usize::MAX)?;
            piece.reverse();
            found.append(&mut piece);
            if start == from {
                break;
            }
            (to, span) = (start - 1, span.saturating_mul(8));
        }
        found.truncate(most);
        Ok(found)
    }
}

/// The fields of an entry.
pub(crate) fn fields(entry: Bytes) -> Result<Vec<Entry>> {
    Ok(unpack(entry)?)
}
