//! Moves the [bulk tables](super::bulk) of level 0 to the last level, without rewriting them.
//!
//! ```text
//! level 0      |-- metadata and clients' writes --|      stays
//!                       |bulk|      |bulk|               moves
//! last level   |----|---      ---|         |------|      a table that spans a bulk table is cut
//! ```
//!
//! A table that does not fit there is compacted as usual, and so is one from before a restart.
//!
//! **Invariant:** the tables of the last level do not overlap.

use std::collections::BTreeSet;

use lsm_tree::compaction::PullDown;
use lsm_tree::{AbstractTree as _, Table, TableId};

use super::compaction::{Compactor, LAST_LEVEL};
use crate::engines::fjall::MAX_L0_RUNS;
use crate::error::Error;

/// During a burst, bulk tables wait until level 0 has this many runs, because a move syncs a
/// manifest for each run. A flush adds two.
const MAX_WAITING_RUNS: usize = MAX_L0_RUNS / 2;

/// A table is cut for a bulk table of at least this part of its size. The rest of the stream
/// profits too.
const MAX_CUT_RATIO: u64 = 16;

fn overlap(one: &Table, other: &Table) -> bool {
    (one.metadata.key_range).overlaps_with_key_range(&other.metadata.key_range)
}

impl Compactor {
    /// Returns whether all compactions should wait for more bulk tables.
    pub(super) fn awaits_bulk_tables(&self) -> bool {
        !self.writer.bulk_tables.lock().is_empty()
            && self.tree.l0_run_count() < MAX_WAITING_RUNS
            && !self.tree.headroom().is_low()
            && self.signals.postpone()
    }

    /// Moves the waiting bulk tables. The caller must hold `upper`, and no other thread may own the
    /// lower levels.
    pub(super) fn place_bulk_tables(&self) -> Result<(), Error> {
        if self.writer.bulk_tables.lock().is_empty() {
            return Ok(());
        }
        // Flushes may add more meanwhile. Their backpressure ends the loop.
        loop {
            let ids = std::mem::take(&mut *self.writer.bulk_tables.lock());
            if self.tree.headroom().is_low() {
                return Ok(());
            } else if ids.is_empty() {
                return self.shield_last_level();
            }
            self.run_with(|_| self.place(&ids))?;
        }
    }

    /// Gives level 0 another level to be merged into. It spans all keys, so each of its compactions
    /// would otherwise rewrite the placed tables.
    fn shield_last_level(&self) -> Result<(), Error> {
        let is_small = self.level_bytes(0..1) < self.level_bytes(LAST_LEVEL..LAST_LEVEL + 1);
        match self.has_tables(0) && is_small && self.level_below(0) == LAST_LEVEL {
            true => self.run_if_it_fits(PullDown(0, LAST_LEVEL - 1)),
            false => Ok(()),
        }
    }

    fn place(&self, ids: &BTreeSet<TableId>) -> lsm_tree::Result<()> {
        let mut placed: Vec<Table> = Vec::new();
        // A repair or a full compaction may have replaced some.
        for table in self.level_tables(0) {
            if ids.contains(&table.id())
                && !placed.iter().any(|other| overlap(other, &table))
                && self.make_gap_for(&table)?
            {
                placed.push(table);
            }
        }
        match placed.is_empty() {
            true => Ok(()),
            false => self.writer.move_to_last_level(&placed),
        }
    }

    /// Returns whether `bulk` overlaps no table of the last level, after at most one cut.
    fn make_gap_for(&self, bulk: &Table) -> lsm_tree::Result<bool> {
        let mut overlapping = self.level_tables(LAST_LEVEL);
        overlapping.retain(|table| overlap(table, bulk));
        let [table] = &overlapping[..] else {
            return Ok(overlapping.is_empty());
        };
        let keys = &bulk.metadata.key_range;
        let inside = table.range(keys.min().clone()..=keys.max().clone()).next();
        let max_bytes = (MAX_CUT_RATIO * bulk.metadata.file_size).min(self.tree.headroom().room());
        if inside.transpose()?.is_some() || table.metadata.file_size > max_bytes {
            return Ok(false);
        }
        self.cut(table, keys.min()).map(|()| true)
    }

    pub(super) fn level_tables(&self, level: u8) -> Vec<Table> {
        let version = self.tree.current_version();
        let runs = version
            .level(level.into())
            .into_iter()
            .flat_map(|level| level.iter());
        runs.flat_map(|run| run.iter()).cloned().collect()
    }
}
