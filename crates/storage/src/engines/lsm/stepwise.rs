//! Merges all tables into the last level a few at a time, on a disk without room for their copy.
//!
//! lsm-tree does not export the types that a strategy of our own would need. Its leveled strategy
//! can be steered, though. It merges a table of level 5 with the tables of level 6 that it overlaps,
//! so each step is small if the tables of level 5 are narrow:
//!
//! ```text
//! 1. split:  L0 + L5 + markers -> L5    |-|-|-|-|-|-|-|-|
//! 2. steps:  one table of L5   -> L6    |---|---|---|---|
//! ```
//!
//! *Markers* are tombstones of keys that do not exist. They make level 5 cover all of level 6, and
//! the steps drop them. A table that is still too wide for a step is cut in two (`bisect`).

use lsm_tree::compaction::{Leveled, MoveDown, PullDown};
use lsm_tree::{AbstractTree as _, InternalValue, KeyRange, Table};

use super::compaction::{Compactor, LAST_LEVEL};
use super::convert;
use crate::disk::headroom::Headroom;
use crate::error::Error;

/// The level that is split into narrow tables.
const SPLIT_LEVEL: u8 = LAST_LEVEL - 1;

/// A marker starts with at most this many bytes of a key.
const MAX_MARKER_BYTES: usize = 4_096;

/// A split has at most one table for this much room. Each takes disk blocks however small it is, and
/// so does its table of markers.
const ROOM_PER_SPLIT_TABLE: u64 = 64 << 10;

/// A step rewrites about this many tables of the last level, if there is room for four times that.
const STEP_TABLES: u64 = 16;

/// Limits the tables of the split level, because the leveled strategy takes cubic time in those.
const MAX_STEPS: u64 = 512;

/// The leveled strategy rejects steps above 50 times the target size of a table.
const MAX_STEP_TARGETS: u64 = 32;

/// Returns a strategy that compacts the lowest level above the last one, however small it is.
fn push_lowest(target_bytes: u64) -> Leveled {
    let leveled = Leveled::default().with_l0_threshold(0);
    leveled.with_table_target_size(target_bytes)
}

/// Returns a strategy that compacts level 0 if it has more tables than the next level has multiples
/// of `target_bytes`, and that level otherwise.
fn push_highest(target_bytes: u64) -> Leveled {
    let leveled = Leveled::default().with_l0_threshold(1);
    let leveled = leveled.with_level_ratio_policy(vec![f32::MAX]);
    leveled.with_table_target_size(target_bytes)
}

/// Divides `tables` into groups of about `group_bytes`, and returns a marker for each table.
fn group_markers(tables: &[(KeyRange, u64)], group_bytes: u64) -> Vec<Vec<Vec<u8>>> {
    let all = KeyRange::aggregate(tables.iter().map(|(range, _)| range));
    let (mut groups, mut group, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (range, table_bytes) in tables {
        let first = range.min();
        let marker = [&first[..first.len().min(MAX_MARKER_BYTES)], &[0]].concat();
        group.extend(all.contains_key(&marker).then_some(marker));
        bytes += table_bytes;
        if bytes >= group_bytes {
            groups.push(std::mem::take(&mut group));
            bytes = 0;
        }
    }
    groups.push(group);
    groups.retain(|group| !group.is_empty());
    groups
}

impl Compactor {
    /// Merges all tables into the last level. Fails with [`Error::Full`] if a step does not fit.
    pub(super) fn merge_in_steps(&self) -> Result<(), Error> {
        self.shrink_upper_levels()?;
        if !self.has_tables(LAST_LEVEL) {
            return self.merge_at_once();
        }
        let result = self.split().and_then(|it| self.take_steps(it));
        self.release_lower_levels().and(result)
    }

    /// Returns the key ranges and sizes of the tables in `levels`.
    fn tables_in(&self, levels: std::ops::Range<u8>) -> Vec<(KeyRange, u64)> {
        let version = self.tree.current_version();
        let levels = levels.filter_map(|level| version.level(level.into()));
        let tables = levels.flat_map(|level| level.iter().flat_map(|run| run.iter()));
        let shape = |table: &Table| (table.metadata.key_range.clone(), table.metadata.file_size);
        tables.map(shape).collect()
    }

    /// Compacts the levels above the last one downwards, until the disk has room for their copy. If
    /// possible, that copy also leaves room for puts.
    fn shrink_upper_levels(&self) -> Result<(), Error> {
        match self.shrink_to_fit(Headroom::room_beside_puts) {
            Err(Error::Full) if !self.tree.headroom().is_low() => {
                self.shrink_to_fit(Headroom::room)
            }
            result => result,
        }
    }

    /// Compacts the levels above the last one until they take three quarters of `limit` at most.
    fn shrink_to_fit(&self, limit: fn(&Headroom) -> u64) -> Result<(), Error> {
        // The bound matters only if writes arrive as fast as the levels shrink.
        for _ in 0..(self.tree.table_count() + 1) * usize::from(LAST_LEVEL) {
            let _upper = self.upper.lock();
            if self.level_bytes(0..LAST_LEVEL) <= limit(&self.tree.headroom()) / 4 * 3 {
                return Ok(());
            }
            self.push_any_level()?;
        }
        Err(Error::Full)
    }

    /// Runs any one compaction that moves tables down and fits the disk, or else cuts a table so
    /// that a later one does. Prefers those that flushes are waiting for, and then those that stop
    /// no puts. The caller must hold `upper`.
    pub(super) fn push_any_level(&self) -> Result<(), Error> {
        let headroom = self.tree.headroom();
        if self.holds_back_flushes() {
            let mut limits = [headroom.room_beside_puts(), headroom.room()].into_iter();
            if let Some(strategy) = limits.find_map(|limit| self.highest_within(limit)) {
                return self.run(strategy);
            }
        }
        match self.push_within(headroom.room_beside_puts()) {
            Err(Error::Full) if !headroom.is_low() => self.push_within(headroom.room()),
            result => result,
        }
    }

    /// Runs a compaction that rewrites at most `max_bytes`, or else cuts a table.
    fn push_within(&self, max_bytes: u64) -> Result<(), Error> {
        let lowest = push_lowest(self.tree.headroom().table_bytes());
        match self.highest_within(max_bytes) {
            Some(highest) => self.run(highest),
            None if self.has_work_within(&lowest, max_bytes) => self.run(lowest),
            None => self.bisect_table(),
        }
    }

    /// Returns a strategy that rewrites at most `max_bytes` to compact level 0 or the next level.
    fn highest_within(&self, max_bytes: u64) -> Option<Leveled> {
        // A smaller target gives the highest level priority over level 0.
        let target_bytes = self.tree.headroom().table_bytes();
        let strategies = [1, 2, 4].map(|divisor| push_highest(target_bytes / divisor));
        (strategies.into_iter()).find(|strategy| self.has_work_within(strategy, max_bytes))
    }

    fn has_work_within(&self, strategy: &Leveled, max_bytes: u64) -> bool {
        (self.input_bytes(strategy)).is_some_and(|bytes| bytes <= max_bytes)
    }

    /// Rewrites all upper levels as narrow tables of [`SPLIT_LEVEL`], and takes over the lower
    /// levels. Returns the size of a step.
    fn split(&self) -> Result<u64, Error> {
        let mut is_full_running = self.upper.lock();
        for level in (1..SPLIT_LEVEL).filter(|level| self.has_tables(*level)) {
            self.run(PullDown(level, self.level_below(level).min(SPLIT_LEVEL)))?;
        }
        let last = self.tables_in(LAST_LEVEL..LAST_LEVEL + 1);
        let (headroom, sizes) = (self.tree.headroom(), last.iter().map(|(_, bytes)| *bytes));
        let last_bytes: u64 = sizes.clone().sum();
        let step_bytes = (headroom.room() / 4)
            .min(STEP_TABLES * headroom.table_bytes())
            .max(last_bytes / MAX_STEPS);
        let max_tables = (headroom.room() / ROOM_PER_SPLIT_TABLE).max(1);
        let markers = group_markers(&last, step_bytes.max(last_bytes / max_tables));
        // With fewer multiples of this size below it than it has tables, level 0 is compacted.
        let target_bytes = self.level_bytes(0..LAST_LEVEL) / markers.len().max(1) as u64 + 1;
        self.add_markers(markers)?;
        self.run(push_highest(target_bytes))?;
        *is_full_running = true;
        Ok(step_bytes + 2 * sizes.max().unwrap_or(0))
    }

    /// Adds a table to level 0 for each group of markers. The caller must hold `upper`.
    fn add_markers(&self, groups: Vec<Vec<Vec<u8>>>) -> Result<(), Error> {
        let _writing = self.writer.lock();
        self.tree.check()?;
        let add = || -> lsm_tree::Result<()> {
            let (mut tables, mut previous) = (Vec::new(), Vec::new());
            for mut keys in groups {
                // Truncated keys can yield equal markers.
                keys.dedup();
                // The tables form one run, so they must not overlap.
                keys.retain(|key| *key > previous && self.tree.size_of(key).is_none());
                previous = keys.last().cloned().unwrap_or(previous);
                // With the lowest sequence number, a marker hides no later write.
                let tombstones = keys.into_iter();
                let tombstones = tombstones.map(|key| Ok(InternalValue::new_tombstone(key, 0)));
                let flushed = self.tree.flush_to_tables(tombstones)?;
                tables.extend(flushed.unwrap_or_default().0);
            }
            self.tree.register_tables(&tables, None, None, &[], 0)
        };
        add().map_err(|error| self.tree.fail(&convert(error)))
    }

    /// Merges the tables of [`SPLIT_LEVEL`] into the last level, the cheapest first.
    fn take_steps(&self, step_bytes: u64) -> Result<(), Error> {
        // Cuts count too, and the strategy may also move new tables from level 0.
        for _ in 0..4 * (MAX_STEPS + self.tree.table_count() as u64) {
            match (self.has_tables(SPLIT_LEVEL), self.has_tables(LAST_LEVEL)) {
                (false, _) => return Ok(()),
                (true, false) => self.run(MoveDown(SPLIT_LEVEL, LAST_LEVEL))?,
                (true, true) => self.take_step(step_bytes)?,
            }
        }
        Err(Error::Full)
    }

    /// Merges or cuts one table. Prefers the cut if the merge far exceeds `step_bytes`.
    fn take_step(&self, step_bytes: u64) -> Result<(), Error> {
        let headroom = self.tree.headroom();
        let strategy = push_lowest(headroom.table_bytes().max(step_bytes / MAX_STEP_TARGETS));
        let merge = || self.run(strategy.clone());
        let cut = || {
            let _upper = self.upper.lock();
            self.bisect_table()
        };
        // The strategy skips tables that are very wide, or extend beyond the last level.
        let Some(bytes) = self.input_bytes(&strategy) else {
            return cut();
        };
        let is_narrow = bytes <= headroom.room_beside_puts().min(2 * step_bytes);
        match if is_narrow { merge() } else { cut() } {
            Err(Error::Full) if is_narrow => cut(),
            Err(Error::Full) => merge(),
            result => result,
        }
    }
}
