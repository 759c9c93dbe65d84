//! Deletes the tables that an aborted compaction has written. lsm-tree leaves them until it is
//! opened again.

use std::collections::BTreeSet;
use std::path::PathBuf;

use lsm_tree::{AbstractTree as _, Table, TableId};
use parking_lot::Mutex;

use super::{Shared, TABLES};

/// The tables that are or were part of the tree. A scan may still read a replaced one.
#[derive(Default)]
pub(super) struct Published(Mutex<BTreeSet<TableId>>);

impl Published {
    pub(super) fn add(&self, tables: &[Table]) {
        self.0.lock().extend(tables.iter().map(Table::id));
    }
}

impl Shared {
    fn table_path(&self, id: TableId) -> PathBuf {
        self.dir.join(TABLES).join(id.to_string())
    }

    /// Records the current tables, and forgets those whose files are gone.
    pub(super) fn publish_tables(&self) {
        let version = self.tree.current_version();
        let current: BTreeSet<TableId> = version.iter_tables().map(Table::id).collect();
        let mut published = self.compactions.published.0.lock();
        published.retain(|id| current.contains(id) || self.table_path(*id).exists());
        published.extend(current);
    }

    /// Deletes the tables from `first_id` on that never became part of the tree. The caller must
    /// exclude compactions and hold `writing`.
    pub(super) fn remove_partial_files(&self, first_id: TableId) {
        self.publish_tables();
        let published = self.compactions.published.0.lock();
        for id in (first_id..self.tree.next_table_id()).filter(|id| !published.contains(id)) {
            // Otherwise the next open deletes it.
            let _ = std::fs::remove_file(self.table_path(id));
        }
    }
}
