//! The expiry index of format 2, which lists each slot's keys with a TTL in order of expiry.
//!
//! ```text
//!  slot's element prefix | collection ID 0 | tag | expiry time (8) | key
//! ```
//!
//! The entries are stored with their slot, so splits, merges, flushes and snapshots carry them like
//! any other data. Every write of a metadata record that changes the expiry time moves the key's
//! entry. A TTL that was set in format 1 has no entry until [`Evaluation::index_ttls`] reaches it.
//!
//! A hash with field TTLs has a second kind of entry; see `fields`.

mod fields;

use std::ops::Range;

use bytes::Bytes;
use rkv_ring::Slot;
use xxhash_rust::xxh3::xxh3_128;

use crate::error::Stop;
use crate::key_scan::{read_within, scan_from};
use crate::store::key_layout::{ID, Tag, slot_of};
use crate::{Entry, Evaluation, EventClasses, Format, KeyEvent, KeyPrefix, ReadError};

/// The byte range of the expiry time in an entry's store key.
const TIME: Range<usize> = ID.end + 1..ID.end + 9;

/// A longer key is the entry's value, and its hash takes its place in the store key.
const MAX_INLINE_KEY_BYTES: usize = 128;

/// The number of searches without a result after which [`Evaluation::index_ttls`] returns.
const MAX_EMPTY_SEARCHES: usize = 16;

/// A change to the index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TtlChange {
    /// The entry's store key. See [`position`].
    pub entry: Bytes,
    /// What happened to it.
    pub kind: TtlChangeKind,
    /// Whether the entry stands for the fields of a hash, rather than for a key.
    pub is_for_fields: bool,
}

/// The kind of a [`TtlChange`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TtlChangeKind {
    /// The entry was written.
    Added,
    /// The entry was deleted before its time.
    Removed,
    /// The entry was deleted with its expired key.
    Expired,
}

/// The result of [`Evaluation::expire_entry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiredEntry {
    /// The key that was deleted or lost fields; `None` if nothing had expired.
    pub key: Option<Bytes>,
    /// The number of bytes read.
    pub bytes: usize,
    /// The number of fields that were deleted one by one.
    pub fields: usize,
}

/// The progress of [`Evaluation::index_ttls`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct IndexCursor(u64);

impl IndexCursor {
    /// Returns the first slot that is not completely indexed.
    pub fn slot(self) -> u16 {
        (self.0 / scan_from(1)) as u16
    }
}

/// Returns the store key that precedes all entries of `slot` from this expiry time on.
pub fn lower_bound(slot: u16, expires_at_ms: u64) -> Bytes {
    KeyPrefix::default().part(slot, 0, Tag::Expiry, &[&expires_at_ms.to_be_bytes()])
}

/// Returns the slot and the expiry time in an entry's store key.
pub fn position(entry: &[u8]) -> (u16, u64) {
    let time = entry.get(TIME).and_then(|time| time.try_into().ok());
    (slot_of(entry).0, time.map_or(0, u64::from_be_bytes))
}

/// Returns whether an entry stands for the fields of a hash, rather than for a key.
pub fn is_for_fields((entry, value): &Entry) -> bool {
    entry.len() == TIME.end + fields::NAME_BYTES && !value.is_empty()
}

impl TtlChange {
    fn of_key(entry: Bytes, kind: TtlChangeKind) -> TtlChange {
        TtlChange {
            entry,
            kind,
            is_for_fields: false,
        }
    }
}

impl Evaluation<'_> {
    /// Moves a key's entry after its expiry time has changed.
    pub(crate) fn reindex(&mut self, slot: u16, key: &[u8], from: Option<u64>, to: Option<u64>) {
        if self.context.format < Format::V2 {
            return;
        }
        if let Some(expires_at_ms) = from {
            let entry = self.entry_key(slot, expires_at_ms, key);
            self.changes.delete(entry.clone());
            let kind = match expires_at_ms <= self.context.now_ms {
                true => TtlChangeKind::Expired,
                false => TtlChangeKind::Removed,
            };
            self.ttls.push(TtlChange::of_key(entry, kind));
        }
        if let Some(expires_at_ms) = to {
            let entry = self.entry_key(slot, expires_at_ms, key);
            let value = match key.len() {
                ..=MAX_INLINE_KEY_BYTES => Bytes::new(),
                _ => Bytes::copy_from_slice(key),
            };
            self.changes.put(entry.clone(), value);
            self.ttls
                .push(TtlChange::of_key(entry, TtlChangeKind::Added));
        }
    }

    fn entry_key(&mut self, slot: u16, expires_at_ms: u64, key: &[u8]) -> Bytes {
        let stem = self.context.place.stem(slot, 0, Tag::Expiry);
        let time = expires_at_ms.to_be_bytes();
        match key.len() {
            ..=MAX_INLINE_KEY_BYTES => self.changes.join(&[&stem, &time, key]),
            _ => self
                .changes
                .join(&[&stem, &time, &xxh3_128(key).to_be_bytes()]),
        }
    }

    /// Deletes an entry whose time has come, and its key if that has expired. For the entry of a
    /// hash's fields, deletes up to `max_fields` of them, and the entry is added again if more remain.
    /// Appends the events that `classes` enables.
    pub fn expire_entry(
        &mut self,
        stored: &Entry,
        max_fields: usize,
        classes: EventClasses,
        events: &mut Vec<KeyEvent>,
    ) -> Result<ExpiredEntry, ReadError> {
        if is_for_fields(stored) {
            return self.expire_fields_entry(stored, max_fields, classes, events);
        }
        let (entry, value) = stored;
        let key = match value.is_empty() {
            true => entry.slice(TIME.end.min(entry.len())..),
            false => value.clone(),
        };
        let (has_expired, bytes) = self.expire(&key).map_err(Stop::into_read_error)?;
        if self.changes.written(entry).is_none() {
            self.changes.delete(entry.clone());
        }
        if has_expired && classes.has(b'x') {
            let (name, key) = ("expired", key.clone());
            events.push(KeyEvent { name, key });
        }
        Ok(ExpiredEntry {
            key: has_expired.then_some(key),
            bytes,
            fields: 0,
        })
    }

    /// Writes the entries of up to about `max_count` keys of `slots`, from `cursor` on, whether or not
    /// they have one. Returns the next cursor.
    pub fn index_ttls(
        &mut self,
        slots: Range<u16>,
        cursor: IndexCursor,
        max_count: usize,
    ) -> Result<IndexCursor, ReadError> {
        // Flushes the cached record, which the scan must see.
        self.table();
        let from = cursor.0.max(scan_from(slots.start));
        let page = read_within(self, from, max_count, MAX_EMPTY_SEARCHES);
        let (records, next) = page.map_err(Stop::into_read_error)?;
        for (key, head) in records {
            let slot = Slot::of(&key).0;
            if slots.contains(&slot) {
                self.reindex(slot, &key, None, head.expires_at_ms);
            }
        }
        Ok(IndexCursor(match next {
            0 => scan_from(slots.end),
            next => next.min(scan_from(slots.end)),
        }))
    }
}
