//! Bloom filters in memory for the newest runs of level 0.
//!
//! A lookup consults every run of level 0. A table's own filter costs a search in its index and a
//! lookup in the block cache, or a read of the disk. A resident filter costs one memory access.
//! They are not stored, so tables from before a restart have none.

use std::sync::Arc;

use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{
    AbstractTree as _, AnyTree, InternalValue, SeqNo, Table, TableId, UserValue, ValueType,
};
use parking_lot::RwLock;

use super::bursts::{L0_BURST_FACTOR, L0_TABLES};
use super::tree::Tree;
use crate::key_filter::KeyFilter;

/// Bounds the memory while compactions lag.
const MAX_RUNS: usize = (L0_TABLES * L0_BURST_FACTOR) as usize;

/// About 1.5 % of other keys are false positives.
const KEYS_PER_WORD: usize = 5;

struct RunFilter {
    tables: Vec<TableId>,
    keys: KeyFilter,
}

/// The filters, newest first. Readers copy the pointer, so that they hold no lock during a read.
#[derive(Default)]
pub(super) struct ResidentFilters(RwLock<Arc<Vec<Arc<RunFilter>>>>);

impl ResidentFilters {
    /// Adds the filter of `tables`, given the [`KeyFilter::hash`] of each of their keys.
    pub(super) fn add(&self, tables: &[Table], hashes: &[u64]) {
        let keys = KeyFilter::new(hashes.len() / KEYS_PER_WORD + 1);
        hashes.iter().for_each(|hash| keys.insert(*hash));
        let tables = tables.iter().map(Table::id).collect();
        let mut runs = self.0.write();
        let runs = Arc::make_mut(&mut runs);
        runs.insert(0, Arc::new(RunFilter { tables, keys }));
        runs.truncate(MAX_RUNS);
    }

    /// Frees the filters of the runs that have left level 0.
    pub(super) fn prune(&self, tree: &AnyTree) {
        let version = tree.current_version();
        let level0 = || version.l0().iter().flat_map(|run| run.iter());
        Arc::make_mut(&mut self.0.write())
            .retain(|run| level0().any(|table| run.tables.contains(&table.id())));
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.read().iter().map(|run| run.keys.bytes()).sum()
    }
}

impl Tree {
    /// Returns the newest entry of `key` unless it is a tombstone. Skips the tables that a resident
    /// filter rules out.
    pub(super) fn live_entry(&self, key: &[u8]) -> lsm_tree::Result<Option<InternalValue>> {
        let tables = self.current_tables.get();
        if !tables.is_complete() {
            return self.inner.get_internal_entry(key, SeqNo::MAX);
        }
        let filters = Arc::clone(&self.resident_filters.0.read());
        let (resident_hash, table_hash) = (KeyFilter::hash(key), Bloom::get_hash(key));
        let may_contain = |table: &&Table| {
            let filter = filters.iter().find(|run| run.tables.contains(&table.id()));
            filter.is_none_or(|run| run.keys.may_contain(resident_hash))
        };
        for table in tables.containing(key).filter(may_contain) {
            if let Some(entry) = table.get(key, SeqNo::MAX, table_hash)? {
                return Ok(Some(entry).filter(|entry| !entry.is_tombstone()));
            }
        }
        Ok(None)
    }

    /// Like lsm-tree's `get`, but with the lookup of [`Tree::live_entry`].
    pub(super) fn get_filtered(&self, key: &[u8]) -> lsm_tree::Result<Option<UserValue>> {
        match self.live_entry(key)? {
            None => Ok(None),
            Some(entry) if entry.key.value_type == ValueType::Value => Ok(Some(entry.value)),
            // Only the tree can resolve a reference to a blob.
            Some(_) => self.inner.get(key, SeqNo::MAX),
        }
    }
}
