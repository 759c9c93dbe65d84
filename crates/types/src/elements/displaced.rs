//! Displaced collections: those whose elements stayed in their *home* slot when RENAME moved the
//! metadata record to another one.
//!
//! Shards split and merge by slot, so collections are displaced only in a shard that has all slots,
//! and the shard must not split while [`has_displaced`] holds. Each has a *displacement record* in
//! slot 0, from which [`relocate`] finds it and copies its elements to the key's slot, page by page:
//!
//! ```text
//!  RENAME ──▶ displaced ──first page──▶ copying ──last page──▶ in place, under a new ID
//!                 ▲                        │
//!                 └──── another RENAME ────┘
//! ```
//!
//! Commands use the original until the last page. Their writes are *mirrored* to the copy, as are
//! those of the sweeper, so the copied part is always equal to the original.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_ring::Slot;

use super::markers::trim_marker;
use crate::encoding::head::{Body, Head, Split};
use crate::store::changes::after;
use crate::store::key_layout::{ID, Tag, slot_of};
use crate::{Changes, Context, Evaluation, KeyPrefix, Outcome, ReadError, Table, Write};

type Result<T> = std::result::Result<T, ReadError>;

/// A page of a relocation ends once it has this many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// Maximum number of entries per range read. Elements may be large.
const MAX_READ_ENTRIES: usize = 32;

/// The value of a displacement record.
struct Record {
    /// The key that refers to the collection.
    key: Bytes,
    /// The collection ID of the partial copy in the key's slot, if there is one.
    copy_id: Option<u64>,
    /// The store key suffix at which copying resumes.
    cursor: Bytes,
}

impl Record {
    /// Returns the store key of the record of the collection with this store key prefix.
    fn store_key(collection: &[u8]) -> Bytes {
        let (home, _) = slot_of(collection);
        let name = [&home.to_be_bytes(), &collection[ID]];
        KeyPrefix::of(collection).part(0, 0, Tag::Displaced, &name)
    }

    fn read(table: &dyn Table, collection: &[u8]) -> Result<Option<Record>> {
        let value = table.get(&Record::store_key(collection))?;
        value.map(Record::decode).transpose()
    }

    fn write(&self, changes: &mut Changes<'_>, collection: &[u8]) {
        let mut value = BytesMut::with_capacity(16 + self.key.len() + self.cursor.len());
        value.put_u64(self.copy_id.unwrap_or(0));
        value.put_u64(self.key.len() as u64);
        value.put_slice(&self.key);
        value.put_slice(&self.cursor);
        changes.put(Record::store_key(collection), value.freeze());
    }

    fn decode(mut value: Bytes) -> Result<Record> {
        let copy_id = value.try_get_u64().map_err(|_| corrupt())?;
        let key_bytes = value.try_get_u64().map_err(|_| corrupt())?;
        if key_bytes > value.len() as u64 {
            return Err(corrupt());
        }
        Ok(Record {
            copy_id: Some(copy_id).filter(|id| *id != 0),
            key: value.split_to(key_bytes as usize),
            cursor: value,
        })
    }

    /// Returns the store key prefix of the partial copy.
    fn copy_prefix(&self, key_prefix: KeyPrefix) -> Option<Bytes> {
        let slot = Slot::of(&self.key).0;
        Some(key_prefix.collection(slot, self.copy_id?).freeze())
    }
}

fn corrupt() -> ReadError {
    ReadError("corrupt record of a renamed collection".into())
}

/// Returns `key` with its collection prefix replaced.
pub(crate) fn moved_to(collection: &[u8], key: &[u8]) -> Bytes {
    [collection, &key[ID.end..]].concat().into()
}

/// A displaced collection, and the partial copy that must receive its writes, if there is one.
pub(crate) struct Mirror {
    original: Bytes,
    copy_prefix: Option<Bytes>,
}

impl Mirror {
    pub(crate) fn of(table: &dyn Table, collection: Bytes) -> Result<Mirror> {
        let record = Record::read(table, &collection)?;
        Ok(Mirror {
            copy_prefix: record.and_then(|record| record.copy_prefix(KeyPrefix::of(&collection))),
            original: collection,
        })
    }

    /// Repeats the writes to the original for the copy.
    pub(crate) fn extend(&self, writes: &mut Vec<Write>) {
        let Some(copy_prefix) = &self.copy_prefix else {
            return;
        };
        // A nested evaluation has already mirrored its writes, which may be outdated by now.
        writes.retain(|(key, _)| !key.starts_with(copy_prefix));
        let original_writes = writes.iter().filter(|it| it.0.starts_with(&self.original));
        let mirrored = Vec::from_iter(
            original_writes.map(|(key, value)| (moved_to(copy_prefix, key), value.clone())),
        );
        writes.extend(mirrored);
    }
}

impl Evaluation<'_> {
    /// Arranges for the writes to a displaced collection to be mirrored.
    pub(crate) fn mirror(&mut self, collection: Bytes) -> Result<()> {
        if self.mirrors.iter().all(|it| it.original != collection) {
            self.mirrors.push(Mirror::of(&self.changes, collection)?);
        }
        Ok(())
    }

    /// Updates the descriptor and the displacement record of a collection that is renamed.
    pub(crate) fn displace(&mut self, split: &mut Split, from: &[u8], to: &Bytes) -> Result<()> {
        let (old_slot, new_slot) = (Slot::of(from).0, Slot::of(to).0);
        let home = split.home.unwrap_or(old_slot);
        let collection = self.context.place.collection(home, split.id);
        let kept = match split.home {
            Some(_) if old_slot == new_slot => Record::read(&self.changes, &collection)?,
            Some(_) => self.forget_displaced(&collection).map(|()| None)?,
            None => None,
        };
        split.home = Some(home).filter(|home| *home != new_slot);
        if split.home.is_some() {
            let (copy_id, cursor) = kept.map(|it| (it.copy_id, it.cursor)).unwrap_or_default();
            let record = Record {
                key: to.clone(),
                copy_id,
                cursor,
            };
            record.write(&mut self.changes, &collection);
        }
        Ok(())
    }

    /// Deletes a collection's displacement record, and drops its partial copy.
    pub(crate) fn forget_displaced(&mut self, collection: &[u8]) -> Result<()> {
        let record = Record::read(&self.changes, collection)?;
        self.changes.delete(Record::store_key(collection));
        if let Some(copy_prefix) = record.and_then(|record| record.copy_prefix(self.context.place))
        {
            self.drop_elements(&copy_prefix, false);
        }
        Ok(())
    }

    /// Copies the next page of a displaced collection. After the last, switches the key to the copy.
    fn relocate(&mut self, original: &[u8], mut record: Record, max_count: usize) -> Result<()> {
        let (key_prefix, (home, _)) = (self.context.place, slot_of(original));
        let head_key = key_prefix.head(&record.key);
        let head = self.changes.get(&head_key)?.ok_or_else(corrupt)?;
        let mut head = Head::decode(head)?;
        let split = match &mut head.body {
            Body::Split(it) if it.home == Some(home) && original[ID] == it.id.to_be_bytes() => it,
            _ => return Err(corrupt()),
        };
        let id = *record.copy_id.get_or_insert_with(|| self.new_id());
        let copy_prefix = key_prefix.collection(Slot::of(&record.key).0, id);
        let mut from = Bytes::from([original, &record.cursor].concat());
        let end = key_prefix.collection(home, split.id + 1);
        let mut copied = 0;
        while copied < max_count.max(1) {
            let read_size = copied.clamp(1, MAX_READ_ENTRIES);
            let page = self.changes.range(&from, &end, read_size)?;
            if page.is_empty() {
                let marker = self.changes.get(&trim_marker(original))?;
                self.drop_elements(original, marker.is_some());
                if let Some(lower_bound) = marker {
                    self.changes.put(trim_marker(&copy_prefix), lower_bound);
                    self.dropped.push(trim_marker(&copy_prefix));
                }
                self.changes.delete(Record::store_key(original));
                (split.id, split.home) = (id, None);
                let value = self.changes.make(head.bytes(), |it| head.encode_into(it));
                self.changes.put(head_key, value);
                return Ok(());
            }
            for (key, value) in page {
                self.changes.put(moved_to(&copy_prefix, &key), value);
                (from, copied) = (after(&key), copied + 1);
                if self.changes.bytes() >= PAGE_BYTES {
                    copied = usize::MAX;
                    break;
                }
            }
        }
        record.cursor = from.slice(ID.end..);
        record.write(&mut self.changes, original);
        Ok(())
    }
}

/// Returns the store key prefix and the record of the first displaced collection.
fn first(table: &dyn Table, key_prefix: KeyPrefix) -> Result<Option<(Bytes, Record)>> {
    let from = key_prefix.stem(0, 0, Tag::Displaced);
    let mut to = from;
    to[ID.end] += 1;
    let Some((key, value)) = table.range(&from, &to, 1)?.pop() else {
        return Ok(None);
    };
    let mut name = &key[from.len()..];
    let home = name.try_get_u16().map_err(|_| corrupt())?;
    let id = name.try_get_u64().map_err(|_| corrupt())?;
    let collection = key_prefix.collection(home, id).freeze();
    Ok(Some((collection, Record::decode(value)?)))
}

/// Returns whether some key's elements are stored in another slot than the key. If so, the shard
/// must not split; call [`relocate`] first.
pub fn has_displaced(table: &dyn Table, key_prefix: KeyPrefix) -> Result<bool> {
    Ok(first(table, key_prefix)?.is_some())
}

/// Returns the outcome of one step towards storing all elements in their key's slot, or `None` if
/// they all are. A step copies about `max_count` entries, and changes no key's value.
pub fn relocate(table: &dyn Table, context: Context, max_count: usize) -> Result<Option<Outcome>> {
    let Some((collection, record)) = first(table, context.place)? else {
        return Ok(None);
    };
    let mut evaluation = Evaluation::new(table, context);
    evaluation.relocate(&collection, record, max_count)?;
    Ok(Some(evaluation.finish()))
}
