//! A copy of the tree's list of tables, for reads and statistics.
//!
//! lsm-tree locks its own list while it writes and syncs a manifest, which every flush and
//! compaction does. A request thread that waited for that lock would stall all of its requests.
//!
//! **Invariant:** an operation that changes the tree's contents updates the list before it returns,
//! or writes to the list's memtable, which sends readers to the tree itself.

use std::ops::Range;
use std::sync::Arc;

use lsm_tree::{AbstractTree as _, AnyTree, Memtable, Table, UserKey};
use parking_lot::{Mutex, RwLock};

/// The tables of one version of the tree. No compaction deletes their files while this exists.
pub(super) struct TableList {
    /// In the order in which reads consult them. The tables of a run are sorted and disjoint.
    runs: Vec<Vec<Table>>,
    /// The memtable that receives the next writes.
    pub(super) memtable: Arc<Memtable>,
    /// Whether an earlier memtable had not been flushed.
    has_sealed_memtable: bool,
    table_entries: u64,
    /// The size of the tables and blob files.
    pub(super) disk_bytes: u64,
    pub(super) level0_runs: usize,
}

impl TableList {
    fn of(tree: &AnyTree) -> TableList {
        // In the order in which writes move, so that a concurrent flush hides none.
        let memtable = tree.active_memtable();
        let has_sealed_memtable = tree.sealed_memtable_count() > 0;
        let version = tree.current_version();
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let metadata = || version.iter_tables().map(|table| &table.metadata);
        let table_bytes: u64 = metadata().map(|table| table.file_size).sum();
        TableList {
            runs: runs.map(|run| run.to_vec()).collect(),
            memtable,
            has_sealed_memtable,
            table_entries: metadata().map(|table| table.item_count).sum(),
            disk_bytes: table_bytes + version.blob_files.on_disk_size(),
            level0_runs: version.l0().run_count(),
        }
    }

    /// Returns whether these tables contain all applied writes.
    pub(super) fn is_complete(&self) -> bool {
        self.memtable.is_empty() && !self.has_sealed_memtable
    }

    /// Returns the number of entries, including tombstones and replaced values.
    pub(super) fn entries(&self) -> u64 {
        self.table_entries + self.memtable.len() as u64
    }

    /// Returns the tables whose key ranges contain `key`, newest first.
    pub(super) fn containing(&self, key: &[u8]) -> impl Iterator<Item = &Table> {
        self.runs.iter().filter_map(move |run| {
            let table = from_key(run, key).first()?;
            (**table.metadata.key_range.min() <= *key).then_some(table)
        })
    }

    /// Returns the tables that overlap `range`, for each run that has any.
    pub(super) fn overlapping(&self, range: &Range<UserKey>) -> impl Iterator<Item = &[Table]> {
        self.runs.iter().filter_map(|run| {
            let run = from_key(run, &range.start);
            let count = run.partition_point(|table| *table.metadata.key_range.min() < range.end);
            (count > 0).then(|| &run[..count])
        })
    }
}

/// Returns `run` without the tables that end before `key`.
fn from_key<'a>(run: &'a [Table], key: &[u8]) -> &'a [Table] {
    &run[run.partition_point(|table| **table.metadata.key_range.max() < *key)..]
}

/// The latest [`TableList`]. Readers copy the pointer, so that they hold no lock during a read.
pub(super) struct CurrentTables {
    list: RwLock<Arc<TableList>>,
    /// Keeps an update from replacing the list with an older one.
    updating: Mutex<()>,
}

impl CurrentTables {
    pub(super) fn new(tree: &AnyTree) -> CurrentTables {
        CurrentTables {
            list: RwLock::new(Arc::new(TableList::of(tree))),
            updating: Mutex::new(()),
        }
    }

    pub(super) fn get(&self) -> Arc<TableList> {
        Arc::clone(&self.list.read())
    }

    /// Copies the list of `tree`. Waits if a manifest is being synced.
    pub(super) fn update(&self, tree: &AnyTree) {
        let _updating = self.updating.lock();
        let list = Arc::new(TableList::of(tree));
        let replaced = std::mem::replace(&mut *self.list.write(), list);
        // Outside the readers' lock, because this may delete files.
        drop(replaced);
    }
}
