//! The compaction threads of a tree.
//!
//! One thread runs lsm-tree's leveled compaction after each flush. The other runs a full compaction
//! when there is enough garbage. lsm-tree's own major compaction excludes all others, so level 0
//! would fill up and stall writes on a large tree. A full compaction here instead merges each level
//! into the next one that has tables. Level 1 is empty in a tree below several terabytes, and
//! absorbs the new tables of level 0 meanwhile:
//!
//! ```text
//! full compaction:  L0 -> L4 -> L5 -> L6     finally: L1 moves to L5
//! meanwhile:        L0 -> L1
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Instant;

use lsm_tree::AbstractTree as _;
use lsm_tree::compaction::{CompactionStrategy, Leveled, MoveDown, PullDown};
use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Shared;
use crate::backend::CompactionStats;
use crate::discard::Discard;
use crate::error::Error;
use crate::fjall::{MAX_L0_RUNS, POLL_INTERVAL, STALL_TIMEOUT};

const LAST_LEVEL: u8 = 6;

/// Number of level-0 tables that start a compaction. A WAL segment yields two or three.
const L0_TABLES: u8 = 8;

/// Target size of a table. The first level below level 0 holds [`L0_TABLES`] of them.
const TABLE_BYTES: u64 = 32 << 20;

/// Number of level-0 runs that are merged into level 1 during a full compaction.
const L0_MERGE_RUNS: usize = 4;

/// The signals and locks of the compaction threads.
#[derive(Default)]
pub(super) struct Compactions {
    signals: Mutex<Signals>,
    signalled: Condvar,
    /// Held during a full compaction. Lock it before `upper`.
    full: Mutex<()>,
    /// Held while level 0 or 1 may be compacted. True if a full compaction owns all lower levels.
    upper: Mutex<bool>,
    stats: Mutex<CompactionStats>,
}

#[derive(Default)]
struct Signals {
    tables_changed: bool,
    check_garbage: bool,
    is_closing: bool,
}

impl Compactions {
    fn signal(&self, set: impl FnOnce(&mut Signals)) {
        set(&mut self.signals.lock());
        self.signalled.notify_all();
    }

    pub(super) fn tables_changed(&self) {
        self.signal(|signals| signals.tables_changed = true);
    }

    pub(super) fn check_garbage(&self) {
        self.signal(|signals| signals.check_garbage = true);
    }

    pub(super) fn close(&self) {
        self.signal(|signals| signals.is_closing = true);
    }

    /// Waits for a signal and clears it. Returns `false` on shutdown.
    fn wait(&self, signal: Signal) -> bool {
        let mut signals = self.signals.lock();
        while !signals.is_closing && !std::mem::take(signal(&mut signals)) {
            self.signalled.wait(&mut signals);
        }
        !signals.is_closing
    }
}

type Signal = fn(&mut Signals) -> &mut bool;
type Task = fn(&Shared) -> Result<(), Error>;

/// Starts the threads and adds their handles to `threads`.
pub(super) fn spawn(
    shared: &Arc<Shared>,
    threads: &mut Vec<JoinHandle<()>>,
) -> std::io::Result<()> {
    let tasks: [(&str, Signal, Task); 2] = [
        (
            "rkv-compact",
            |it| &mut it.tables_changed,
            Shared::compact_levels,
        ),
        (
            "rkv-reclaim",
            |it| &mut it.check_garbage,
            Shared::collect_garbage,
        ),
    ];
    for (name, signal, task) in tasks {
        let shared = Arc::clone(shared);
        let run = move || {
            while shared.compactions.wait(signal) {
                match task(&shared) {
                    Ok(()) | Err(Error::Closed) => {}
                    Err(error) => {
                        return tracing::error!(%error, "compaction failed; rejecting writes");
                    }
                }
            }
        };
        threads.push(
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(run)?,
        );
    }
    shared.compactions.tables_changed();
    Ok(())
}

impl Shared {
    pub(super) fn compaction_stats(&self) -> CompactionStats {
        CompactionStats {
            level0_runs: self.tree.l0_run_count(),
            ..*self.compactions.stats.lock()
        }
    }

    /// Applies backpressure: blocks while level 0 has too many runs.
    pub(super) fn throttle(&self) -> Result<(), Error> {
        let progress = || self.filters.progress.load(Ordering::Relaxed);
        let (mut seen, mut since) = (progress(), Instant::now());
        loop {
            self.check()?;
            if self.tree.l0_run_count() <= MAX_L0_RUNS {
                return Ok(());
            }
            if progress() != seen {
                (seen, since) = (progress(), Instant::now());
            } else if since.elapsed() > STALL_TIMEOUT {
                let what = "fjall: no table could be written to disk for a minute";
                return Err(self.fail(&Error::Broken(what.to_owned())));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs one compaction. See [`Shared::compact_repairing`] for its errors.
    fn run(&self, strategy: impl CompactionStrategy + 'static) -> Result<(), Error> {
        let strategy = Arc::new(strategy);
        self.compact_repairing(|| {
            // The last reference to a version deletes its replaced files. Keep one, so that this
            // does not happen under the lock that reads need.
            let replaced = self.tree.current_version();
            let began = Instant::now();
            self.tree.compact(strategy.clone(), self.watermark())?;
            // Most strategies find nothing to do, and then keep the version.
            if self.tree.current_version().id() != replaced.id() {
                let mut stats = self.compactions.stats.lock();
                stats.completed += 1;
                stats.duration += began.elapsed();
            }
            let _writing = self.writing.lock();
            self.release_versions()
        })
    }

    /// Runs one ordinary compaction, and schedules another if it changed anything.
    fn compact_levels(&self) -> Result<(), Error> {
        let is_full_running = self.compactions.upper.lock();
        let version = self.tree.current_version().id();
        if !*is_full_running {
            let leveled = Leveled::default().with_l0_threshold(L0_TABLES);
            self.run(leveled.with_table_target_size(TABLE_BYTES))?;
        } else if self.tree.l0_run_count() >= L0_MERGE_RUNS {
            self.run(PullDown(0, 1))?;
        }
        MutexGuard::unlock_fair(is_full_running);
        if self.tree.current_version().id() != version {
            self.compactions.tables_changed();
        }
        Ok(())
    }

    fn collect_garbage(&self) -> Result<(), Error> {
        let full = self.compactions.full.lock();
        match self.usage().is_due(self.free_bytes()) {
            true => self.compact_locked(&full),
            false => Ok(()),
        }
    }

    /// Merges all tables into the last level, without the entries of `discard`.
    pub(super) fn compact_all(&self, discard: Option<&Arc<Discard>>) -> Result<(), Error> {
        // Set first, so that a compaction that is already running drops some of the entries too.
        let is_discard = discard.is_some();
        if is_discard {
            *self.filters.discard.lock() = discard.cloned();
        }
        let result = self.compact_locked(&self.compactions.full.lock());
        if is_discard {
            *self.filters.discard.lock() = None;
        }
        result
    }

    fn compact_locked(&self, _full: &MutexGuard<'_, ()>) -> Result<(), Error> {
        let (before, began) = (self.tree.disk_space(), Instant::now());
        self.deleted_bytes.store(0, Ordering::Relaxed);
        let result = self.merge_levels();
        let mut is_full_running = self.compactions.upper.lock();
        *is_full_running = false;
        self.compactions.tables_changed();
        result?;
        if self.has_tables(1) {
            self.run(MoveDown(1, LAST_LEVEL - 1))?;
        }
        let (after, took) = (self.tree.disk_space(), began.elapsed());
        tracing::debug!(before, after, ?took, "full compaction finished");
        Ok(())
    }

    fn has_tables(&self, level: u8) -> bool {
        self.tree
            .level_table_count(level.into())
            .is_some_and(|tables| tables > 0)
    }

    /// Returns the first level below `level` that has tables, or the last level.
    fn level_below(&self, level: u8) -> u8 {
        (level + 1..LAST_LEVEL)
            .find(|level| self.has_tables(*level))
            .unwrap_or(LAST_LEVEL)
    }

    /// Leaves all levels between 1 and the last empty.
    fn merge_levels(&self) -> Result<(), Error> {
        let mut is_full_running = self.compactions.upper.lock();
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
        if self.tree.stale_blob_bytes() > 0 {
            // A merge deletes the blob files that earlier merges left unreferenced. These two
            // levels are empty, so it does nothing else.
            self.run(PullDown(2, 3))?;
        }
        if self.usage().should_rewrite_blobs(self.free_bytes()) {
            self.run(PullDown(LAST_LEVEL - 1, LAST_LEVEL))?;
        }
        Ok(())
    }
}
