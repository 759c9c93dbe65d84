//! Range reads that pass a bounded number of tombstones.
//!
//! lsm-tree's iterator hides tombstones, so one call may pass millions of them. A span therefore
//! merges the tables itself.

use lsm_tree::merge::Merger;
use lsm_tree::mvcc_stream::MvccStream;
use lsm_tree::{UserKey, ValueType};

use super::read::{FailedRead, contain};
use super::table_list::TableList;
use super::tree::Tree;
use crate::backend::span::{Span, SpanRequest, boundary_after};
use crate::error::Error;

/// Maximum number of tombstones that one span passes.
const MAX_TOMBSTONES: usize = 2_048;

impl Tree {
    /// Reads a span from `tables` alone. lsm-tree offers no range read of its memtable.
    pub(super) fn read_tables(
        &self,
        tables: &TableList,
        request: SpanRequest<'_>,
        span: &mut Span,
    ) -> Result<(), Error> {
        let (direction, mut limit) = (request.direction, request.limit);
        let range = UserKey::from(request.start)..UserKey::from(request.end);
        let runs = tables.overlapping(&range).map(|run| {
            let tables = run.iter();
            tables.flat_map(|table| Box::new(table.range(range.clone())))
        });
        let mut entries = MvccStream::new(Merger::new(runs.collect()));
        let mut reached: Option<UserKey> = None;
        loop {
            let next = contain(|| direction.next(&mut entries).transpose());
            let next = next.map_err(|error| {
                let rest = reached.as_ref().map_or(request, |key| request.beyond(key));
                self.read_failure(error, FailedRead::range(rest.start, rest.end, direction))
            });
            let Some(entry) = next? else {
                return Ok(());
            };
            let key = &entry.key.user_key;
            if entry.key.value_type == ValueType::Value {
                limit.take_bytes(key.len() + entry.value.len());
                span.entries.push(key, &entry.value);
            } else if !entry.is_tombstone()
                // Only the tree can resolve a reference to a blob.
                && let Some(value) = self.get(key)?
            {
                limit.take_bytes(key.len() + value.len());
                span.entries.push_shared(key, value);
            } else {
                span.tombstones += 1;
            }
            if limit.entries == 0 || span.tombstones >= MAX_TOMBSTONES {
                span.boundary = Some(boundary_after(key, direction));
                return Ok(());
            }
            reached = Some(entry.key.user_key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Lsm;
    use super::super::tests::{key, noise};
    use super::*;
    use crate::{Backend, Batch, Caching, Direction, MemoryLimits, RangeCursor};

    #[test]
    fn span_passes_a_bounded_number_of_tombstones() {
        let dir = tempfile::tempdir().unwrap();
        let lsm = Lsm::create(&dir.path().join("lsm"), MemoryLimits::default()).unwrap();
        // This many tombstones start a full compaction, which would remove them.
        let _full = lsm.compactor.full.lock();
        let (mut puts, mut deletes) = (Batch::default(), Batch::default());
        let entry = |n| (key(1, n), noise(n, if n == 0 { 20_000 } else { 8 }));
        (0..=5_001)
            .map(entry)
            .for_each(|(key, value)| puts.put(key, value));
        (1..=5_000).for_each(|n| deletes.delete(key(1, n)));
        for batch in [puts, deletes] {
            lsm.apply(&batch).and_then(|()| lsm.sync()).unwrap();
        }
        for (direction, expected) in [
            (Direction::Forward, [0, 5_001]),
            (Direction::Backward, [5_001, 0]),
        ] {
            let mut cursor = RangeCursor::new(&[], &[9], direction, Caching::Bypass);
            let (mut entries, mut skipped) = (Vec::new(), 0);
            while let Some(span) = cursor.read(9, |it, span| lsm.read_span(it, span)).unwrap() {
                assert!(span.skipped() <= MAX_TOMBSTONES);
                skipped += span.skipped();
                entries.extend((0..span.len()).map(|at| span.to_entry(at)));
            }
            assert_eq!((entries, skipped), (expected.map(entry).to_vec(), 5_000));
        }
    }
}
