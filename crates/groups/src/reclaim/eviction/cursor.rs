//! Reads the entries of a shard in key order, in bounded pages.

use std::ops::Range;

use bytes::Bytes;
use rkv_storage::key_encoding::after;
use rkv_types::reclaim::footprint;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{Entry, KeyPrefix, ReadError, Table};

use crate::store::overlay::Layered;

/// Maximum number of entries per page.
const MAX_PAGE: usize = 128;
/// Pages shrink so that they have about this size at most.
const PAGE_BYTES: usize = 512 << 10;
/// The work of starting a range read, in entries.
const SEEK_COST: usize = 2;
/// The number of bytes whose reading costs as much as one entry.
const BYTES_PER_ENTRY: usize = 1 << 10;
const MAX_SLOW_STEP_BUDGET: usize = 1_024;

/// A position in a shard.
#[derive(Debug, Clone)]
pub(super) struct Cursor {
    slots: Range<u16>,
    /// Whether it reads all entries, or only the metadata records of keys.
    reads_elements: bool,
    /// The next store key to read.
    position: Bytes,
    page: usize,
}

/// Returns the work that one step may do. On a slow disk, its blocks must stay cached after the dry
/// run.
pub(super) fn step_budget(table: &Layered<'_>, usual: usize) -> usize {
    match table.stored.store.fetcher() {
        Some(_) => usual.min(MAX_SLOW_STEP_BUDGET),
        None => usual,
    }
}

fn start_of(slot: u16) -> Bytes {
    KeyPrefix::default().heads(slot, 0).0
}

impl Cursor {
    pub(super) fn new(slots: Range<u16>, reads_elements: bool) -> Cursor {
        Cursor {
            position: start_of(slots.start),
            slots,
            reads_elements,
            page: 1,
        }
    }

    /// Returns the slot of the next entry.
    pub(super) fn slot(&self) -> u16 {
        slot_of(&self.position).0
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.slot() >= self.slots.end
    }

    pub(super) fn has_passed(&self, entry: &[u8]) -> bool {
        *entry < *self.position
    }

    pub(super) fn rewind(&mut self) {
        self.position = start_of(self.slots.start);
    }

    pub(super) fn move_to_end(&mut self) {
        self.position = start_of(self.slots.end);
    }

    /// Reads the next page, which may be empty, and subtracts the work from `budget`.
    pub(super) fn read(
        &mut self,
        table: &Layered<'_>,
        max_count: usize,
        budget: &mut usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let (slot, is_in_heads) = slot_of(&self.position);
        let (_, end) = match is_in_heads {
            true => KeyPrefix::default().heads(slot, 0),
            false => footprint::elements(slot),
        };
        let count = self.page.min(max_count).max(1);
        let page = table.range(&self.position, &end, count)?;
        let mut seeks = 1;
        self.position = match page.get(count - 1) {
            Some((last, _)) => after(last),
            None if is_in_heads && self.reads_elements => footprint::elements(slot).0,
            None if !page.is_empty() => start_of(slot + 1),
            None => {
                seeks += 1;
                start_of(table.next_used_slot(slot + 1)?.min(self.slots.end))
            }
        };
        let sizes = page.iter().map(|(key, value)| key.len() + value.len());
        if let Some(largest) = sizes.clone().max() {
            self.page = (PAGE_BYTES / largest).clamp(1, MAX_PAGE.min(2 * self.page));
        }
        let work = seeks * SEEK_COST + page.len() + sizes.sum::<usize>() / BYTES_PER_ENTRY;
        *budget = budget.saturating_sub(work);
        Ok(page)
    }
}
