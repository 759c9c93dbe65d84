//! A consistent view of a state that keeps changing, for reads on a worker thread.
//!
//! Stores have no point-in-time handle for random reads. Instead, the driver marks each slot before
//! it writes to it, and the reader checks the mark after each read. A read of an unmarked slot has
//! returned what the slot held when the view was opened. A read of a marked slot fails, so a
//! handler never sees inconsistent data.

use std::cell::Cell;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rkv_ring::slot::SLOTS;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{Entry, KeyPrefix, ReadError, Table};

/// The slots that have been written since a view was opened, one bit each.
pub(crate) struct WrittenSlots([AtomicU64; SLOTS as usize / 64]);

impl WrittenSlots {
    pub(crate) fn new() -> WrittenSlots {
        WrittenSlots(std::array::from_fn(|_| AtomicU64::new(0)))
    }

    /// Marks a slot. Must be called before the write is submitted to the store.
    pub(crate) fn mark(&self, slot: u16) {
        if let Some(word) = self.0.get(usize::from(slot / 64)) {
            word.fetch_or(1 << (slot % 64), Ordering::SeqCst);
        }
    }

    pub(crate) fn mark_all(&self) {
        let words = self.0.iter();
        words.for_each(|word| word.store(u64::MAX, Ordering::SeqCst));
    }

    fn has(&self, slot: u16) -> bool {
        let word = self.0.get(usize::from(slot / 64));
        word.is_some_and(|word| word.load(Ordering::SeqCst) >> (slot % 64) & 1 == 1)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// A point read may return newer data, provided that no other read follows it.
    MayReadNewer,
    Consistent,
    HasReadNewer,
    Conflict,
}

/// A table whose reads fail if their slot has been written.
pub(crate) struct ReadView<'a> {
    table: &'a dyn Table,
    written: &'a WrittenSlots,
    progress: Cell<Progress>,
}

impl<'a> ReadView<'a> {
    /// Opens a view. With `is_one_command`, a command that needs only one point read never fails,
    /// since that read is atomic.
    pub(crate) fn new(
        table: &'a dyn Table,
        written: &'a WrittenSlots,
        is_one_command: bool,
    ) -> Self {
        let progress = Cell::new(match is_one_command {
            true => Progress::MayReadNewer,
            false => Progress::Consistent,
        });
        ReadView {
            table,
            written,
            progress,
        }
    }

    /// Returns whether a read has failed because of a write.
    pub(crate) fn has_conflict(&self) -> bool {
        self.progress.get() == Progress::Conflict
    }

    /// Validates a read that has just completed.
    fn check(&self, is_written: bool, is_point: bool) -> Result<(), ReadError> {
        self.progress.set(match (self.progress.get(), is_written) {
            (Progress::MayReadNewer | Progress::Consistent, false) => Progress::Consistent,
            (Progress::MayReadNewer, true) if is_point => Progress::HasReadNewer,
            _ => Progress::Conflict,
        });
        match self.has_conflict() {
            true => Err(ReadError("the data changed during the read".to_owned())),
            false => Ok(()),
        }
    }

    fn is_written(&self, key: &[u8]) -> bool {
        self.written.has(slot_of(key).0)
    }
}

impl Table for ReadView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let value = self.table.get(key);
        self.check(self.is_written(key), true).and(value)
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let page = self.table.range(from, to, max);
        self.check(self.is_written(from), false).and(page)
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let page = self.table.range_back(from, to, max);
        self.check(self.is_written(from), false).and(page)
    }

    fn next_slot(&self, key_prefix: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        let next = self.table.next_slot(key_prefix, slot)?;
        let mut passed = slot..=next.unwrap_or(SLOTS - 1);
        self.check(passed.any(|slot| self.written.has(slot)), false)?;
        Ok(next)
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::Slot;
    use rkv_types::EmptyTable;

    use super::*;

    fn written_to(key: &str) -> WrittenSlots {
        let written = WrittenSlots::new();
        written.mark(Slot::of(key.as_bytes()).0);
        written
    }

    fn head(key: &str) -> Bytes {
        KeyPrefix::default().head(key.as_bytes())
    }

    #[test]
    fn only_reads_of_written_slots_conflict() {
        let written = written_to("a");
        let view = ReadView::new(&EmptyTable, &written, true);
        assert_eq!(view.get(&head("b")), Ok(None));
        assert_eq!(view.range(&head("c"), &head("c"), 1), Ok(Vec::new()));
        assert!(!view.has_conflict());
        assert!(view.get(&head("a")).is_err() && view.has_conflict());
        let view = ReadView::new(&EmptyTable, &written, true);
        assert!(view.next_slot(KeyPrefix::default(), 0).is_err());
    }

    #[test]
    fn newer_point_read_is_valid_only_on_its_own() {
        let written = written_to("a");
        let view = ReadView::new(&EmptyTable, &written, true);
        assert_eq!(view.get(&head("a")), Ok(None));
        assert!(view.get(&head("b")).is_err());
        let view = ReadView::new(&EmptyTable, &written, false);
        assert!(view.get(&head("a")).is_err());
    }
}
