//! Deletes the tables that an aborted compaction has written. lsm-tree leaves them until it is
//! opened again.

use std::collections::BTreeSet;
use std::path::PathBuf;

use lsm_tree::{AbstractTree as _, AnyTree, Table, TableId};
use parking_lot::Mutex;

use super::TABLES;

/// The tables that are or were part of the tree. A scan may still read a replaced one.
#[derive(Default)]
pub(super) struct Published(Mutex<BTreeSet<TableId>>);

impl Published {
    pub(super) fn add(&self, tables: &[Table]) {
        self.0.lock().extend(tables.iter().map(Table::id));
    }

    /// Records the current tables of `tree`, and forgets those whose files are gone.
    pub(super) fn update(&self, tree: &AnyTree) {
        let version = tree.current_version();
        let current: BTreeSet<TableId> = version.iter_tables().map(Table::id).collect();
        let mut published = self.0.lock();
        published.retain(|id| current.contains(id) || table_path(tree, *id).exists());
        published.extend(current);
    }

    /// Deletes the tables from `first_id` on that never became part of `tree`. The caller must
    /// exclude compactions and hold `writing`.
    pub(super) fn remove_others(&self, tree: &AnyTree, first_id: TableId) {
        self.update(tree);
        let published = self.0.lock();
        for id in (first_id..tree.next_table_id()).filter(|id| !published.contains(id)) {
            // Otherwise the next open deletes it.
            let _ = std::fs::remove_file(table_path(tree, id));
        }
    }
}

pub(super) fn table_path(tree: &AnyTree, id: TableId) -> PathBuf {
    tree.tree_config().path.join(TABLES).join(id.to_string())
}
