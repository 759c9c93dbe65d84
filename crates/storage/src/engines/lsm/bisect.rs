//! Cuts a table in two when its merge with the last level does not fit on the disk.
//!
//! A sparse table overlaps many times its size in the last level. If all tables of its level do, and
//! that level is itself too large to copy, no compaction of lsm-tree fits. A cut needs room only for
//! one table, and halves the size of its merge.
//!
//! **Invariant:** the halves have exactly the entries of the table, and replace it atomically.

use std::sync::atomic::Ordering;

use lsm_tree::{AbstractTree as _, Table, UserKey};

use super::compaction::{Compactor, LAST_LEVEL};
use super::table_builder::TableBuilder;
use crate::error::Error;
use crate::key_encoding::after;

/// With room for fewer tables, no merge would fit afterwards, and cuts would only take space.
const MIN_ROOM_TABLES: u64 = 4;

impl Compactor {
    /// Cuts one table of the level above the last. Fails with [`Error::Full`] if none can be cut.
    /// The caller must hold `upper`, and no other thread may own the lower levels.
    pub(super) fn bisect_table(&self) -> Result<(), Error> {
        self.choose_cut().ok_or(Error::Full)?;
        // Choose again, because a repair may replace the table before or between attempts.
        self.run_with(|_| match self.choose_cut() {
            Some((table, key)) => self.cut(&table, &key),
            None => Ok(()),
        })
    }

    /// Returns the narrowest table that crosses a boundary of the last level, and the middle one of
    /// those boundaries.
    fn choose_cut(&self) -> Option<(Table, UserKey)> {
        let (version, headroom) = (self.tree.current_version(), self.tree.headroom());
        if headroom.room() < MIN_ROOM_TABLES * headroom.table_bytes() {
            return None;
        }
        let upper = version.level(usize::from(LAST_LEVEL - 1))?.first_run()?;
        let last = version.level(LAST_LEVEL.into())?.first_run()?;
        let starts = last.iter().map(|it| it.metadata.key_range.min().clone());
        let end = after(last.last()?.metadata.key_range.max());
        let boundaries: Vec<UserKey> = starts.chain([UserKey::from(&*end)]).collect();
        let rank = |key: &UserKey| boundaries.partition_point(|boundary| boundary <= key);
        let (table, crossed) = upper
            .iter()
            .filter(|table| table.metadata.file_size <= headroom.room())
            .map(|table| {
                let keys = &table.metadata.key_range;
                (table, &boundaries[rank(keys.min())..rank(keys.max())])
            })
            .filter(|(_, crossed)| !crossed.is_empty())
            .min_by_key(|(_, crossed)| crossed.len())?;
        Some((table.clone(), crossed[crossed.len() / 2].clone()))
    }

    /// Replaces `table` with one table for the keys below `key`, and one for the others.
    pub(super) fn cut(&self, table: &Table, key: &UserKey) -> lsm_tree::Result<()> {
        let create = || TableBuilder::create(&self.tree, self.tree.get_next_table_id(), table);
        let (mut left, mut right) = (create()?, create()?);
        for entry in table.scan()? {
            let entry = entry?;
            match entry.key.user_key < *key {
                true => left.write(entry)?,
                false => right.write(entry)?,
            }
        }
        let halves = [left.finish(&self.tree)?, right.finish(&self.tree)?];
        let halves: Vec<Table> = halves.into_iter().flatten().collect();
        (self.writer).exchange_table(table, &halves, Default::default())?;
        table.is_deleted.store(true, Ordering::Release);
        Ok(())
    }
}
