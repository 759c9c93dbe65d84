//! Hashes a window of a Redis keyspace: its stored entries in key order, including the elements of
//! collections and the indexes.
//!
//! The end of a window depends only on the replica's own entries, so equal replicas agree on it
//! whatever else their stores hold.

use bytes::Bytes;
use rkv_messages::groups::StateDigest;
use rkv_storage::key_encoding::after;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{ReadError, Table as _};

use super::{Hashed, Window};
use crate::machine::digest::{Schema, hash_bytes, mix};
use crate::state::scan::StateScan;
use crate::store::layout::{self, slot_cursor};

/// The number of entries in a window.
pub(super) const WINDOW_ENTRIES: u32 = 1_024;
/// The size at which a window ends. All replicas must use the same value.
const MAX_WINDOW_BYTES: usize = 256 << 10;
/// Maximum number of slots in a window. All replicas must use the same value.
const MAX_WINDOW_SLOTS: u16 = 256;
/// Maximum number of entries that are read at a time.
const MAX_PAGE_ENTRIES: usize = 128;
/// The number of bytes that take as long to verify in a file as one entry takes to hash.
const ENTRY_COST_BYTES: usize = 256;
/// The same for one seek.
const SEEK_COST_BYTES: usize = 2 << 10;

#[derive(Default)]
struct WindowHasher {
    hash: u64,
    entries: usize,
    bytes: usize,
    seeks: usize,
}

impl WindowHasher {
    /// Returns how many entries to read next, so that large ones are not read in vain.
    fn page_entries(&self) -> usize {
        let fitting = (MAX_WINDOW_BYTES - self.bytes) * self.entries / self.bytes.max(1);
        fitting.clamp(1, MAX_PAGE_ENTRIES)
    }

    /// Hashes the window, and returns the cursor after it; `None` at the end of the shard.
    fn scan(&mut self, state: &StateScan, window: &Window) -> Result<Option<Bytes>, ReadError> {
        let slots = state.slots();
        let mut slot = slot_of(&window.from).0.max(slots.start);
        let end_slot = slot.saturating_add(MAX_WINDOW_SLOTS).min(slots.end);
        while slot < end_slot {
            let entries_before = self.entries;
            for (start, _) in layout::slot_ranges(slot, 0) {
                // The end must be under prefix 0 too, because the table replaces its prefix.
                let end = Bytes::from([&start[..], &[0xff; 32]].concat());
                let mut next = Some(start.max(window.from.clone())).filter(|it| *it < end);
                while let Some(start) = next {
                    let max_entries = self.page_entries();
                    let page = state.read(|table| table.range(&start, &end, max_entries))?;
                    self.seeks += 1;
                    next = page.get(max_entries - 1).map(|(key, _)| after(key));
                    for (key, value) in page {
                        self.hash = mix(self.hash, mix(hash_bytes(&key), hash_bytes(&value)));
                        self.entries += 1;
                        self.bytes += key.len() + value.len();
                        if self.entries >= window.keys as usize || self.bytes >= MAX_WINDOW_BYTES {
                            return Ok(Some(after(&key)));
                        }
                    }
                }
            }
            slot += 1;
            if self.entries == entries_before {
                self.seeks += 1;
                slot = state.read(|table| table.next_used_slot(slot))?.max(slot);
            }
        }
        Ok((end_slot < slots.end).then(|| slot_cursor(end_slot)))
    }
}

/// Hashes a window together with the shard's number of keys. The hash is `None` if a read fails.
pub(super) fn hash_window(state: &StateScan, key_count: i64, window: &Window) -> Hashed {
    let mut hasher = WindowHasher::default();
    let next = hasher.scan(state, window);
    let cost = hasher.bytes + hasher.entries * ENTRY_COST_BYTES + hasher.seeks * SEEK_COST_BYTES;
    Hashed {
        digest: StateDigest {
            version: 0,
            hash: next.is_ok().then(|| mix(hasher.hash, key_count as u64)),
            schema: Schema::new(),
        },
        next: next.ok().flatten(),
        fitting_keys: None,
        cost_bytes: cost as u64,
    }
}
