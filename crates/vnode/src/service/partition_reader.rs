//! Reads the entries of a user-defined service by key prefix, in pages of bounded work.
//!
//! Within a slot, store keys are normally ordered by the hash of the key, so a prefix can only
//! filter them. A service with sorted keys leaves the hash zero. Its keys with one prefix are
//! adjacent in each slot, and a scan skips all others.

use std::ops::RangeInclusive;

use bytes::Bytes;
use rkv_messages::coverage::{Cursor, EntryPage, MAX_PAGE_ENTRIES, PageRange};
use rkv_messages::message::{ServiceId, Span};
use rkv_ring::Slot;
use rkv_storage::fetch::Read;
use rkv_storage::key_encoding::HEADER_BYTES;
use rkv_storage::{Error, Space, Store, StoreKey};

use crate::replica_store::hint::Hint;
use crate::replica_store::{Page, ReplicaStore};
use crate::service::scheduled::Kind;

/// The size at which a page ends.
pub(crate) const PAGE_BYTES: usize = 256 << 10;
/// Limits on the entries examined for one page, whether or not they match.
pub(crate) const MAX_SCANNED_ENTRIES: usize = 2 * MAX_PAGE_ENTRIES as usize;
const MAX_SCANNED_BYTES: usize = 16 << 20;
/// The number of entries read from the store at once: after a seek, and in sequence.
pub(crate) const SEEK_ENTRIES: usize = 8;
pub(crate) const SEQUENTIAL_ENTRIES: usize = 256;
/// The length of a store key's space, service and slot.
const SLOT_PREFIX_BYTES: usize = 4;

/// Read access to the entries of one replica, including its in-flight writes.
#[derive(Clone, Copy)]
pub struct PartitionReader<'a> {
    pub(crate) service: ServiceId,
    pub(crate) replica: &'a ReplicaStore,
    pub(crate) store: &'a dyn Store,
    /// See [`Vnode::has_sorted_keys`](crate::Vnode::has_sorted_keys).
    pub(crate) is_sorted: bool,
    /// Whether the entries are those of the hints.
    pub(crate) is_fallback: bool,
}

impl PartitionReader<'_> {
    /// Returns the store key of `key`, or `None` if it belongs to another partition.
    pub fn store_key(&self, key: &[u8]) -> Option<Bytes> {
        let Slot(slot) = Slot::of(key);
        let store_key = match self.is_sorted {
            true => sorted_key(self.service, slot, key),
            false => StoreKey::entry(Space::Data, self.service.0, slot, 0, key),
        };
        self.replica.owns_key(&store_key).then_some(store_key)
    }

    /// Returns the position after the partition's last entry.
    pub fn end(&self) -> Cursor {
        let Span { last, .. } = self.replica.span();
        Cursor::start_of(last + 1)
    }

    /// Returns a page of entries, including tombstones. It may be short or empty although its
    /// `next` is before [`end`](PartitionReader::end).
    pub fn page(&self, range: &PageRange) -> Result<EntryPage, Error> {
        let prefix = &range.prefix[..];
        let limit = range.limit.clamp(1, MAX_PAGE_ENTRIES) as usize;
        let (start, mut end) = self.replica.range(Space::Data);
        let mut from = position(self.service, &range.from).max(start);
        if let Some(Slot(slot)) = slot_of_prefix(prefix).filter(|_| self.is_sorted) {
            let (first, behind) = StoreKey::range(Space::Data, self.service.0, slot..=slot);
            (from, end) = (from.max(first), end.min(behind));
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let (mut scanned, mut scanned_bytes) = (0, 0);
        let next = 'scan: loop {
            let sought = self.seek(&from, prefix);
            let count = match sought == from {
                true => SEQUENTIAL_ENTRIES.min(limit.max(SEEK_ENTRIES)),
                false => SEEK_ENTRIES,
            };
            if sought >= end {
                break self.end();
            }
            if scanned >= MAX_SCANNED_ENTRIES || scanned_bytes >= MAX_SCANNED_BYTES {
                break cursor_of(&sought);
            }
            let read = self.read(&sought, &end, count)?;
            scanned += count;
            for (key, entry) in read.entries {
                let size = key.len() + entry.len();
                scanned_bytes += size;
                if self.is_hidden(&key)
                    || !user_key(&key).is_some_and(|key| key.starts_with(prefix))
                {
                    continue;
                }
                if entries.len() >= limit || (bytes > 0 && bytes + size > PAGE_BYTES) {
                    break 'scan cursor_of(&key);
                }
                bytes += size;
                entries.push((key, entry));
            }
            match read.next {
                Some(next) => from = next,
                None => break self.end(),
            }
        };
        Ok(EntryPage { entries, next })
    }

    /// Returns the entry under a store key.
    pub(crate) fn get(&self, key: &Bytes) -> Result<Option<Bytes>, Error> {
        if !self.is_fallback {
            return self.replica.get(self.store, key);
        }
        let hint = self
            .replica
            .get(self.store, &StoreKey::respace(key, Space::Hint))?;
        Ok(hint.and_then(|hint| Hint::decode(hint)?.entry))
    }

    /// Returns about `count` entries of `from..to`.
    fn read(&self, from: &Bytes, to: &Bytes, count: usize) -> Result<Page, Error> {
        if !self.is_fallback {
            return self
                .replica
                .page_step(self.store, from..to, count, PAGE_BYTES);
        }
        let [from, to] = [from, to].map(|key| StoreKey::respace(key, Space::Hint));
        let page = self
            .replica
            .page(self.store, &from, &to, count, PAGE_BYTES)?;
        let data_key = |key: Bytes| StoreKey::respace(&key, Space::Data);
        let entry = |(key, hint)| Some((data_key(key), Hint::decode(hint)?.entry?));
        Ok(Page {
            entries: page.entries.into_iter().filter_map(entry).collect(),
            next: page.next.map(data_key),
        })
    }

    /// Returns whether a store key is that of a handler's timer, message or receipt.
    fn is_hidden(&self, key: &[u8]) -> bool {
        self.replica.schedule.is_enabled && Kind::of(key).is_some()
    }

    /// Returns the first position from `from` on at which a key may start with `prefix`.
    fn seek(&self, from: &Bytes, prefix: &[u8]) -> Bytes {
        if !self.is_sorted || (prefix.is_empty() && !self.is_hidden(from)) {
            return from.clone();
        }
        seek_prefix(self.service, from, prefix)
    }
}

/// Returns the first position from `from` on at which a sorted key may start with `prefix`.
pub(crate) fn seek_prefix(service: ServiceId, from: &Bytes, prefix: &[u8]) -> Bytes {
    let slot = cursor_of(from).slot;
    let first = sorted_key(service, slot, prefix);
    if *from <= first {
        first
    } else if from.starts_with(&first) {
        from.clone()
    } else {
        sorted_key(service, slot.saturating_add(1), prefix)
    }
}

/// Returns the entries with which [`PartitionReader::page`] starts in a partition of `slots`. A scan
/// for a prefix without a hash tag also seeks in later slots.
pub(crate) fn first_read(
    service: ServiceId,
    slots: RangeInclusive<u16>,
    is_sorted: bool,
    range: &PageRange,
) -> Read {
    let (mut start, mut end) = StoreKey::range(Space::Data, service.0, slots);
    if let Some(Slot(slot)) = slot_of_prefix(&range.prefix).filter(|_| is_sorted) {
        start = sorted_key(service, slot, &range.prefix);
        end = StoreKey::range(Space::Data, service.0, slot..=slot).1;
    }
    let entries = 2 * range.limit.min(MAX_PAGE_ENTRIES) as usize + SEEK_ENTRIES;
    Read::page(
        &position(service, &range.from).max(start),
        &end,
        entries,
        PAGE_BYTES,
    )
}

/// Returns the first store key at `cursor`.
pub(crate) fn position(service: ServiceId, cursor: &Cursor) -> Bytes {
    let space_and_service = [Space::Data as u8, service.0];
    let slot = cursor.slot.to_be_bytes();
    [&space_and_service, &slot, &cursor.offset[..]]
        .concat()
        .into()
}

/// Returns the store key of `key` in a service with sorted keys.
pub(crate) fn sorted_key(service: ServiceId, slot: u16, key: &[u8]) -> Bytes {
    let mut store_key = Vec::with_capacity(HEADER_BYTES + key.len());
    store_key.extend([Space::Data as u8, service.0]);
    store_key.extend(slot.to_be_bytes());
    store_key.resize(HEADER_BYTES, 0);
    store_key.extend_from_slice(key);
    store_key.into()
}

/// Returns the key inside a store key. `None` for an element of a collection.
pub(crate) fn user_key(store_key: &Bytes) -> Option<Bytes> {
    let is_entry = store_key.len() >= HEADER_BYTES && !StoreKey::is_part(store_key);
    is_entry.then(|| store_key.slice(HEADER_BYTES..))
}

/// Returns the position of a data key.
pub(crate) fn cursor_of(store_key: &Bytes) -> Cursor {
    Cursor {
        slot: u16::from_be_bytes([store_key[2], store_key[3]]),
        offset: store_key.slice(SLOT_PREFIX_BYTES..),
    }
}

/// Returns the slot of all keys that start with `prefix`, if it contains a complete hash tag.
pub(crate) fn slot_of_prefix(prefix: &[u8]) -> Option<Slot> {
    let open = prefix.iter().position(|byte| *byte == b'{')?;
    let length = prefix[open + 1..].iter().position(|byte| *byte == b'}')?;
    (length > 0).then(|| Slot::of(prefix))
}
