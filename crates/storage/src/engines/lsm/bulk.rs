//! Writes the sorted streams of a flush to *bulk tables*, which need no compaction.
//!
//! An ordinary table of level 0 spans nearly all keys, so it is merged with each level in turn. A
//! bulk table is narrow, and `placement` moves it to the last level unchanged.
//!
//! **Invariant:** no older table has an entry for a key of a bulk table, not even a tombstone. A
//! bulk table can therefore move below those tables without changing the result of any read.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use lsm_tree::{AbstractTree as _, InternalValue, Table, UserKey};

use super::BLOB_BYTES;
use super::TABLES;
use super::read::{Merged, contain};
use super::table_builder::TableBuilder;
use super::tree::Tree;
use super::writeback::Writeback;
use crate::backend::ingest::BulkRange;

/// A range gets bulk tables if it has this many new entries for each stored one.
const NEW_ENTRIES_PER_STORED: u64 = 8;

/// A key range in which the tree has few entries.
struct SparseRange {
    keys: Range<Bytes>,
    /// All keys in it that a table has. Their new entries go to the ordinary run.
    stored: BTreeSet<UserKey>,
}

impl SparseRange {
    /// Returns `None` if the tables have too many entries in `range`, or cannot be read.
    fn read(tree: &Tree, range: &BulkRange) -> Option<SparseRange> {
        let max_stored = (range.entries / NEW_ENTRIES_PER_STORED) as usize;
        let keys = range.keys.clone();
        let tables = Merged::new(tree.tables());
        let stored = contain(|| {
            let entries = tables.entries(&keys.start, &keys.end).take(max_stored + 1);
            // A copy does not keep the key's block in memory.
            let copies = entries.map(|entry| Ok(UserKey::from(&*entry?.key.user_key)));
            copies.collect::<lsm_tree::Result<Vec<_>>>()
        });
        let stored = stored.ok().filter(|stored| stored.len() <= max_stored)?;
        let stored = stored.into_iter().collect();
        Some(SparseRange { keys, stored })
    }
}

/// The bulk tables of one flush.
pub(super) struct BulkWriter<'a> {
    tree: &'a Tree,
    /// The ranges that the flush has not passed yet.
    ranges: VecDeque<SparseRange>,
    max_table_bytes: u64,
    /// The table that is being written, and the size of its entries.
    builder: Option<TableBuilder>,
    builder_bytes: u64,
    writeback: Writeback,
    finished: Vec<Table>,
}

impl<'a> BulkWriter<'a> {
    /// The caller must hold `writing` until it has registered the tables, and unless `ranges` is
    /// empty, the tree's memtable must be empty.
    pub(super) fn new(tree: &'a Tree, ranges: &[BulkRange], max_table_bytes: u64) -> Self {
        let ranges = ranges
            .iter()
            .filter_map(|range| SparseRange::read(tree, range));
        BulkWriter {
            tree,
            ranges: ranges.collect(),
            max_table_bytes,
            builder: None,
            builder_bytes: 0,
            writeback: Writeback::new(tree.dir.join(TABLES)),
            finished: Vec::new(),
        }
    }

    /// Writes the next entry of the flush, or returns it if it belongs in the ordinary run.
    pub(super) fn offer(
        &mut self,
        entry: InternalValue,
    ) -> lsm_tree::Result<Option<InternalValue>> {
        let key = &entry.key.user_key;
        while self
            .ranges
            .front()
            .is_some_and(|range| *range.keys.end <= **key)
        {
            self.ranges.pop_front();
            self.finish_table()?;
        }
        let is_new =
            |range: &SparseRange| *range.keys.start <= **key && !range.stored.contains(key);
        // Compactions do not rewrite blobs anyway.
        let is_blob = entry.value.len() >= BLOB_BYTES as usize;
        if !self.ranges.front().is_some_and(is_new) || is_blob || entry.is_tombstone() {
            return Ok(Some(entry));
        }
        let bytes = key.len() + entry.value.len();
        self.writeback.advance(bytes)?;
        let builder = match &mut self.builder {
            Some(builder) => builder,
            absent => absent.insert(TableBuilder::compressed(
                self.tree,
                self.tree.get_next_table_id(),
            )?),
        };
        builder.write(entry)?;
        self.builder_bytes += bytes as u64;
        if self.builder_bytes >= self.max_table_bytes {
            self.finish_table()?;
        }
        Ok(None)
    }

    fn finish_table(&mut self) -> lsm_tree::Result<()> {
        if let Some(builder) = self.builder.take() {
            self.finished.extend(builder.finish(self.tree)?);
            self.builder_bytes = 0;
        }
        Ok(())
    }

    /// Returns the synced tables, in key order.
    pub(super) fn finish(mut self) -> lsm_tree::Result<Vec<Table>> {
        self.finish_table()?;
        Ok(self.finished)
    }
}

#[cfg(test)]
mod tests;
