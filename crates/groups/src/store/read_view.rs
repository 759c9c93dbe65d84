//! A consistent view of a state that keeps changing, for reads on other threads.
//!
//! Stores have no point-in-time handle for random reads. Instead, the driver marks each slot before
//! it writes to it, and the reader checks the mark after each read. A read of an unmarked slot has
//! returned what the slot held when the view was opened. A read of a marked slot fails, so a
//! handler never sees inconsistent data.

use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rkv_ring::slot::SLOTS;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{Entry, KeyPrefix, Order, ReadError, Table, Visitor};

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

    /// Returns whether any slot from `first` to `last` is marked.
    fn has_any(&self, first: u16, last: u16) -> bool {
        (first / 64..=last.min(SLOTS - 1) / 64).any(|word| {
            self.0[usize::from(word)].load(Ordering::SeqCst) != 0
                && (first.max(64 * word)..=last.min(64 * word + 63)).any(|slot| self.has(slot))
        })
    }

    #[inline]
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

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), ReadError> {
        let mut checked = Ok(());
        self.table.see(key, &mut |value| {
            checked = self.check(self.is_written(key), true).map(|()| see(value));
        })?;
        checked
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let page = self.table.range(from, to, max);
        self.check(self.is_written(from), false).and(page)
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        let page = self.table.range_back(from, to, max);
        self.check(self.is_written(from), false).and(page)
    }

    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        order: Order,
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        let (slot, _) = slot_of(from);
        let mut checked = |key: &[u8], value: &[u8]| match self.written.has(slot) {
            true => ControlFlow::Break(()),
            false => visitor(key, value),
        };
        let visited = self.table.visit(from, to, order, expected, &mut checked);
        self.check(self.is_written(from), false).and(visited)
    }

    fn visit_heads(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        // Each entry validates the slots that the read has passed since the previous one.
        let (mut slot, mut end_slot) = (slot_of(from).0, slot_of(to).0);
        let mut checked = |key: &[u8], value: &[u8]| {
            let (reached, _) = slot_of(key);
            if !self.written.has_any(slot, reached) {
                slot = reached;
                if visitor(key, value).is_continue() {
                    return ControlFlow::Continue(());
                }
            }
            end_slot = reached;
            ControlFlow::Break(())
        };
        let visited = self.table.visit_heads(from, to, expected, &mut checked);
        let is_written = self.written.has_any(slot, end_slot);
        self.check(is_written, false).and(visited)
    }

    fn next_slot(&self, key_prefix: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        let next = self.table.next_slot(key_prefix, slot)?;
        let last = next.unwrap_or(SLOTS - 1);
        self.check(self.written.has_any(slot, last), false)?;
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
    fn key_scan_conflicts_only_once_it_passes_a_written_slot() {
        // The slots are in the order b, c, a.
        let table =
            std::collections::BTreeMap::from(["b", "a"].map(|key| (head(key), Bytes::new())));
        let (written, prefix) = (written_to("c"), KeyPrefix::default());
        let (from, to) = (prefix.heads(0, 0).0, prefix.heads(SLOTS - 1, 0).1);
        for flow in [ControlFlow::Break(()), ControlFlow::Continue(())] {
            let view = ReadView::new(&table, &written, true);
            let visited = view.visit_heads(&from, &to, 1, &mut |key, _| {
                assert_eq!(key, head("b"));
                flow
            });
            assert_eq!(visited.is_ok(), flow.is_break());
        }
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
