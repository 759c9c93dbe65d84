//! Full compactions, which remove all garbage in steps that fit the disk.
//!
//! A full compaction merges all tables into the last level, at once if their copy fits and otherwise
//! `stepwise`. That also reveals the garbage in blob files. It then empties as many of those as
//! fit, merges again, and repeats with the space that this has freed.
//!
//! lsm-tree's own major compaction excludes all others, so level 0 would fill up and stall writes on
//! a large tree. A merge here instead pulls each level into the next one that has tables. Level 1 is
//! empty in a tree below several terabytes, and absorbs the new tables of level 0 meanwhile:
//!
//! ```text
//! full compaction:  L0 -> L4 -> L5 -> L6     finally: L1 moves to L5
//! meanwhile:        L0 -> L1
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use lsm_tree::AbstractTree as _;
use lsm_tree::compaction::{MoveDown, PullDown};
use parking_lot::MutexGuard;

use super::compaction::{Compactor, LAST_LEVEL};
use super::garbage::Usage;
use super::space::Prepare;
use super::{blobs, bursts};
use crate::backend::discard::Discard;
use crate::engines::fjall::MAX_L0_RUNS;
use crate::error::Error;

/// `PullDown` writes tables of 64 MB, which a disk below this size could not rewrite when it is full.
const SMALL_DISK_BYTES: u64 = 4 << 30;

impl Compactor {
    pub(super) fn usage(&self) -> Usage {
        self.space.usage(&self.tree)
    }

    /// Runs a full compaction if one is due.
    pub(super) fn collect_garbage(&self) -> Result<(), Error> {
        let full = self.full.lock();
        let is_stuck = self.is_blocked() && self.tree.l0_run_count() > MAX_L0_RUNS / 2;
        let (usage, headroom) = (self.usage(), self.tree.headroom());
        let is_due = self.space.is_due(usage, headroom, is_stuck);
        let can_wait = !is_stuck && bursts::can_blobs_wait(usage, headroom);
        if is_due && can_wait && self.signals.postpone() {
            return Ok(());
        }
        match is_due.then(|| self.compact_locked(&full)) {
            Some(Err(Error::Full)) => {
                tracing::warn!("failed to reclaim disk space: too little is free; will retry");
                Ok(())
            }
            result => result.unwrap_or(Ok(())),
        }
    }

    /// Requests a full compaction if the disk has stayed full for another delay.
    pub(super) fn retry_if_full(&self, now: Instant, prepare: Prepare<'_>) -> Result<(), Error> {
        let is_full = self.tree.headroom().is_full();
        if !self.is_reclaiming.load(Ordering::Relaxed) && self.space.poll_retry(now, is_full) {
            prepare()?;
            self.space.request_retry();
        }
        Ok(())
    }

    /// Runs a full compaction that also drops the entries of `discard`. Fails with [`Error::Full`]
    /// if not even its smallest step fits.
    pub(super) fn compact_all(&self, discard: Option<&Arc<Discard>>) -> Result<(), Error> {
        // Set first, so that a compaction that is already running drops some of the entries too.
        let is_discard = discard.is_some();
        if is_discard {
            *self.filters.discard.lock() = discard.cloned();
        }
        let result = self.compact_locked(&self.full.lock());
        if is_discard {
            *self.filters.discard.lock() = None;
        }
        result
    }

    fn compact_locked(&self, _full: &MutexGuard<'_, ()>) -> Result<(), Error> {
        let (before, began) = (self.tree.disk_space(), Instant::now());
        self.tree.make_room(self.tree.headroom().reserve / 2);
        self.space.begin();
        self.is_reclaiming.store(true, Ordering::Relaxed);
        let result = match self.merge_and_relocate() {
            Err(Error::Full) if self.tree.make_room(2 * self.tree.headroom().reserve) => {
                self.merge_and_relocate()
            }
            result => result,
        };
        self.is_reclaiming.store(false, Ordering::Relaxed);
        let (usage, headroom) = (self.usage(), self.tree.headroom());
        let has_fitted = result != Err(Error::Full);
        let (after, took) = (usage.disk_bytes(), began.elapsed());
        self.space.end(usage, headroom, has_fitted, took);
        self.signals.tables_changed();
        tracing::debug!(before, after, ?took, ?result, "full compaction ended");
        result
    }

    fn merge_and_relocate(&self) -> Result<(), Error> {
        self.merge_tables()?;
        // Files that appear later are left to the next full compaction, so that this one ends.
        let mut candidates: BTreeSet<u64> = self.blob_usage().iter().map(|file| file.id).collect();
        loop {
            let mut files = self.blob_usage();
            files.retain(|file| candidates.contains(&file.id));
            let ids = blobs::choose(files, self.tree.headroom(), self.usage().table_bytes);
            if ids.is_empty() {
                return Ok(());
            }
            candidates.retain(|id| !ids.contains(id));
            self.relocate(&ids)?;
            self.merge_tables()?;
        }
    }

    /// Merges all tables into the last level, and deletes the blob files that they no longer use.
    fn merge_tables(&self) -> Result<(), Error> {
        let (usage, headroom) = (self.usage(), self.tree.headroom());
        let or_else = |result, other: fn(&Compactor) -> Result<(), Error>| match result {
            Err(Error::Full) => other(self),
            result => result,
        };
        let result = match usage.fits(usage.dead_entries(), headroom.spare()) {
            true => or_else(self.merge_at_once(), Self::merge_in_steps),
            // The live entries may be fewer than estimated, but finding out can stop puts.
            false if headroom.is_low() => or_else(self.merge_in_steps(), Self::merge_at_once),
            false => self.merge_in_steps(),
        };
        if matches!(result, Ok(()) | Err(Error::Full)) && self.tree.stale_blob_bytes() > 0 {
            // A merge deletes the blob files that earlier merges left unreferenced. One of two
            // empty levels does nothing else.
            let _upper = self.upper.lock();
            let empty = (1..LAST_LEVEL).find(|level| !self.has_tables(*level));
            empty.map_or(Ok(()), |level| self.run(PullDown(level, level)))?;
        }
        result
    }

    pub(super) fn merge_at_once(&self) -> Result<(), Error> {
        let headroom = self.tree.headroom();
        if headroom.total < SMALL_DISK_BYTES {
            let _upper = self.upper.lock();
            let target_bytes = headroom.table_bytes();
            return self.run_with(|watermark| self.tree.major_compact(target_bytes, watermark));
        }
        let result = self.merge_levels();
        self.release_lower_levels().and(result)
    }

    /// Leaves all levels between 1 and the last empty.
    fn merge_levels(&self) -> Result<(), Error> {
        let mut is_full_running = self.upper.lock();
        // Prefer an empty level, so that level 0 is busy only briefly.
        let mut level = (self.level_below(0) - 1).max(1);
        self.run(PullDown(0, level))?;
        if level == 1 {
            level = (self.level_below(1) - 1).max(2);
            self.run(PullDown(1, level))?;
        }
        *is_full_running = true;
        drop(is_full_running);
        while level < LAST_LEVEL {
            let below = self.level_below(level);
            self.run(PullDown(level, below))?;
            level = below;
        }
        Ok(())
    }

    /// Returns the levels below level 1 to ordinary compactions, and moves level 1 down to them.
    pub(super) fn release_lower_levels(&self) -> Result<(), Error> {
        let mut is_full_running = self.upper.lock();
        *is_full_running = false;
        self.signals.tables_changed();
        let level = self.level_below(1) - 1;
        match level > 1 && self.has_tables(1) {
            true => self.run(MoveDown(1, level)),
            false => Ok(()),
        }
    }
}
