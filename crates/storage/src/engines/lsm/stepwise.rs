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
//! cut it into narrow tables even if it has few entries. The last merge drops them.

use std::ops::ControlFlow;

use lsm_tree::compaction::{Leveled, MoveDown, PullDown};
use lsm_tree::{AbstractTree as _, InternalValue, KeyRange, Table};

use super::compaction::{Compactor, LAST_LEVEL};
use super::convert;
use crate::error::Error;

/// The level that is split into narrow tables.
const SPLIT_LEVEL: u8 = LAST_LEVEL - 1;

/// Size of a data block. A marker of this length ends its block, after which a table can end.
const BLOCK_BYTES: usize = 4_096;

/// A step rewrites about this many tables of the last level, if there is room for four times that.
const STEP_TABLES: u64 = 16;

/// Limits the tables of the split level, because the leveled strategy takes cubic time in those.
const MAX_STEPS: u64 = 512;

/// The leveled strategy rejects steps above 50 times the target size of a table.
const MAX_STEP_TARGETS: u64 = 32;

/// Number of splits in one merge. Later ones take up the tables that were still too wide.
const MAX_ROUNDS: usize = 4;

/// Prefixes that sort before and after all keys of the store.
const BELOW_ALL: [u8; 8] = [0; 8];
const ABOVE_ALL: [u8; 8] = [0xff; 8];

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

/// Returns a marker of `suffix_bytes` that sorts closely after `key`.
fn marker(key: &[u8], suffix_bytes: usize) -> Vec<u8> {
    let mut marker = key[..key.len().min(BLOCK_BYTES)].to_vec();
    marker.resize(marker.len() + suffix_bytes, 0);
    marker
}

/// Divides `tables` into groups of about `step_bytes`, and returns markers for the ends of each.
fn group_markers(tables: &[(KeyRange, u64)], step_bytes: u64) -> Vec<Vec<Vec<u8>>> {
    let all = KeyRange::aggregate(tables.iter().map(|(range, _)| range));
    let (mut groups, mut first, mut bytes) = (Vec::new(), 0, 0);
    for (at, (range, table_bytes)) in tables.iter().enumerate() {
        bytes += table_bytes;
        if bytes >= step_bytes || at + 1 == tables.len() {
            let start = marker(tables[first].0.min(), 1);
            let mut ends = vec![start, marker(range.min(), BLOCK_BYTES)];
            ends.retain(|key| all.contains_key(key));
            ends.sort();
            groups.extend((!ends.is_empty()).then_some(ends));
            (first, bytes) = (at + 1, 0);
        }
    }
    groups
}

/// Returns markers under `prefix` that fill more than a table of `target_bytes`.
fn edge_markers(prefix: &[u8], target_bytes: u64) -> Vec<Vec<u8>> {
    let numbers = 0..target_bytes / BLOCK_BYTES as u64 + 3;
    let numbered = |number: u64| marker(&[prefix, &number.to_be_bytes()].concat(), BLOCK_BYTES);
    numbers.map(numbered).collect()
}

impl Compactor {
    /// Merges all tables into the last level. Fails with [`Error::Full`] if a step does not fit.
    pub(super) fn merge_in_steps(&self) -> Result<(), Error> {
        for round in 0..MAX_ROUNDS {
            self.shrink_upper_levels()?;
            if !self.has_tables(LAST_LEVEL) {
                return self.merge_at_once();
            }
            let result = self.split(round == 0).and_then(|it| self.take_steps(it));
            self.release_lower_levels()?;
            if result?.is_break() {
                return Ok(());
            }
        }
        Err(Error::Full)
    }

    /// Returns the key ranges and sizes of the tables in `levels`.
    fn tables_in(&self, levels: std::ops::Range<u8>) -> Vec<(KeyRange, u64)> {
        let version = self.tree.current_version();
        let levels = levels.filter_map(|level| version.level(level.into()));
        let tables = levels.flat_map(|level| level.iter().flat_map(|run| run.iter()));
        let shape = |table: &Table| (table.metadata.key_range.clone(), table.metadata.file_size);
        tables.map(shape).collect()
    }

    /// Compacts the levels above the last one downwards, until the disk has room for their copy.
    fn shrink_upper_levels(&self) -> Result<(), Error> {
        // The bound matters only if writes arrive as fast as the levels shrink.
        for _ in 0..(self.tree.table_count() + 1) * usize::from(LAST_LEVEL) {
            let _upper = self.upper.lock();
            if self.level_bytes(0..LAST_LEVEL) <= self.tree.headroom().room() / 4 * 3 {
                return Ok(());
            }
            self.push_any_level()?;
        }
        Err(Error::Full)
    }

    /// Runs any one compaction that moves tables down and fits the disk. The caller must hold
    /// `upper`.
    pub(super) fn push_any_level(&self) -> Result<(), Error> {
        let headroom = self.tree.headroom();
        let fits = |strategy: &Leveled| {
            (self.input_bytes(strategy)).is_some_and(|bytes| bytes <= headroom.room())
        };
        // A smaller target gives the highest level priority over level 0.
        let target_bytes = headroom.table_bytes();
        let highest = [1, 2, 4].map(|divisor| push_highest(target_bytes / divisor));
        let mut strategies = highest.into_iter().chain([push_lowest(target_bytes)]);
        self.run(strategies.find(fits).ok_or(Error::Full)?)
    }

    /// Rewrites all upper levels as narrow tables of [`SPLIT_LEVEL`], and takes over the lower
    /// levels. Those tables overlap every table of the last level if `covers_all`. Returns the size
    /// of a step.
    fn split(&self, covers_all: bool) -> Result<u64, Error> {
        let mut is_full_running = self.upper.lock();
        for level in (1..SPLIT_LEVEL).filter(|level| self.has_tables(*level)) {
            self.run(PullDown(level, self.level_below(level).min(SPLIT_LEVEL)))?;
        }
        let upper = self.tables_in(0..LAST_LEVEL);
        let mut last = self.tables_in(LAST_LEVEL..LAST_LEVEL + 1);
        let range_of =
            |tables: &[(KeyRange, u64)]| KeyRange::aggregate(tables.iter().map(|(range, _)| range));
        let (upper_range, last_range) = (range_of(&upper), range_of(&last));
        last.retain(|(range, _)| {
            covers_all || (upper.iter()).any(|(above, _)| above.overlaps_with_key_range(range))
        });
        let (headroom, sizes) = (self.tree.headroom(), last.iter().map(|(_, bytes)| *bytes));
        let step_bytes = (headroom.room() / 4)
            .min(STEP_TABLES * headroom.table_bytes())
            .max(sizes.clone().sum::<u64>() / MAX_STEPS);
        let mut markers = group_markers(&last, step_bytes);
        // With fewer multiples of this size below it than it has tables, level 0 is compacted.
        let target_bytes = self.level_bytes(0..LAST_LEVEL) / markers.len().max(1) as u64 + 1;
        // A step takes only tables within the range of the last level. A table of markers beyond
        // that range moves there first, and so extends it.
        let has_room = target_bytes <= headroom.room() / 16;
        if has_room && !upper.is_empty() && upper_range.min() < last_range.min() {
            markers.push(edge_markers(&BELOW_ALL, target_bytes));
        }
        if has_room && upper_range.max() > last_range.max() {
            markers.push(edge_markers(&ABOVE_ALL, target_bytes));
        }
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
            let mut groups = groups;
            groups.sort();
            for mut keys in groups {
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

    /// Merges the tables of [`SPLIT_LEVEL`] into the last level, the cheapest first. Breaks if none
    /// is left, and continues if the remaining ones need another split.
    fn take_steps(&self, step_bytes: u64) -> Result<ControlFlow<()>, Error> {
        let target_bytes = (self.tree.headroom().table_bytes()).max(step_bytes / MAX_STEP_TARGETS);
        // The strategy may also move new tables from level 0.
        for _ in 0..4 * MAX_STEPS {
            if !self.has_tables(SPLIT_LEVEL) {
                return Ok(ControlFlow::Break(()));
            }
            let result = match self.has_tables(LAST_LEVEL) {
                true if self.input_bytes(&push_lowest(target_bytes)).is_none() => break,
                true => self.run(push_lowest(target_bytes)),
                false => self.run(MoveDown(SPLIT_LEVEL, LAST_LEVEL)),
            };
            match result {
                Err(Error::Full) => break,
                result => result?,
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}
