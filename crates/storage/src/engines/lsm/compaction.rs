//! The compaction threads of a tree.
//!
//! One thread runs lsm-tree's leveled compaction after each flush. The other runs a full compaction
//! when there is enough garbage (`reclaim`). No compaction uses up the disk: one that is known not
//! to fit is postponed, and any other aborts before the disk is full and deletes its output.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use lsm_tree::compaction::{Choice, CompactionStrategy, Leveled, PullDown};
use lsm_tree::{AbstractTree as _, SeqNo};
use parking_lot::{Mutex, MutexGuard};

use super::bursts::{L0_BURST_FACTOR, L0_TABLES, Level0};
use super::filter::Filters;
use super::flush::TreeWriter;
use super::repair::Repairer;
use super::signals::{Signal, Signals};
use super::space::SpaceAccount;
use super::tree::Tree;
use crate::backend::CompactionStats;
use crate::disk::headroom::Headroom;
use crate::engines::fjall::{MAX_L0_RUNS, POLL_INTERVAL, STALL_TIMEOUT};
use crate::error::Error;

pub(super) const LAST_LEVEL: u8 = 6;

/// The limit on the runs of level 0 while its compaction does not fit. A manifest can list 255.
const MAX_BLOCKED_L0_RUNS: usize = 200;

/// Number of level-0 runs that are merged into level 1 during a full compaction.
const L0_MERGE_RUNS: usize = 4;

/// The longest time for which a flush yields to a full compaction on a low disk. It is far below the
/// stall that makes a Raft leader step down.
const MAX_FLUSH_DELAY: Duration = Duration::from_millis(250);

/// Chooses and runs the compactions of a tree.
pub(super) struct Compactor {
    pub(super) tree: Arc<Tree>,
    pub(super) writer: Arc<TreeWriter>,
    repairer: Arc<Repairer>,
    pub(super) filters: Arc<Filters>,
    pub(super) space: Arc<SpaceAccount>,
    pub(super) signals: Arc<Signals>,
    /// Held during a full compaction. Lock it before `upper`.
    pub(super) full: Mutex<()>,
    /// Held while level 0 or 1 may be compacted. True if a full compaction owns all lower levels.
    pub(super) upper: Mutex<bool>,
    stats: Mutex<CompactionStats>,
    /// Whether a full compaction is running.
    pub(super) is_reclaiming: AtomicBool,
    /// Whether the last ordinary compaction did not fit on the disk.
    is_blocked: AtomicBool,
}

type Task = fn(&Compactor) -> Result<(), Error>;

impl Compactor {
    /// Creates the compactor of the tree that `repairer` repairs.
    pub(super) fn new(repairer: Arc<Repairer>) -> Compactor {
        Compactor {
            tree: repairer.tree.clone(),
            writer: repairer.writer.clone(),
            filters: repairer.filters.clone(),
            space: repairer.writer.space.clone(),
            signals: repairer.writer.signals.clone(),
            repairer,
            full: Mutex::default(),
            upper: Mutex::default(),
            stats: Mutex::default(),
            is_reclaiming: AtomicBool::new(false),
            is_blocked: AtomicBool::new(false),
        }
    }

    /// Starts the threads and adds their handles to `threads`.
    pub(super) fn spawn(self: &Arc<Self>, threads: &mut Vec<JoinHandle<()>>) -> io::Result<()> {
        let mut spawn = |name: &str, signal: Signal, task: Task| {
            let (compactor, builder) = (Arc::clone(self), Builder::new().name(name.to_owned()));
            let thread = builder.spawn(move || compactor.serve(signal, task));
            thread.map(|thread| threads.push(thread))
        };
        let (compact, reclaim) = (Self::compact_levels, Self::collect_garbage);
        spawn("rkv-compact", |it| &mut it.tables_changed, compact)?;
        spawn("rkv-reclaim", |it| &mut it.check_garbage, reclaim)?;
        self.signals.tables_changed();
        Ok(())
    }

    /// Runs `task` after each `signal`, until it fails or the tree closes.
    fn serve(&self, signal: Signal, task: Task) {
        while self.signals.wait(signal) {
            if let Some(error) = task(self).err().filter(|it| *it != Error::Closed) {
                return tracing::error!(
                    target: "rkv_storage::lsm::compaction",
                    %error, "compaction failed; rejecting writes"
                );
            }
        }
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    pub(super) fn stats(&self) -> CompactionStats {
        CompactionStats {
            level0_runs: self.tree.current_tables.get().level0_runs,
            ..*self.stats.lock()
        }
    }

    /// Applies backpressure: blocks while level 0 has too many runs, or while new tables would take
    /// the room that a running full compaction needs for them next.
    pub(super) fn throttle(&self) -> Result<(), Error> {
        let progress = || self.filters.progress.load(Ordering::Relaxed);
        let (mut seen, mut since) = (progress(), Instant::now());
        loop {
            self.tree.check()?;
            let is_crowding = self.is_reclaiming.load(Ordering::Relaxed)
                && self.level_bytes(0..2) > self.tree.headroom().room() / 3;
            if !self.holds_back_flushes() && !is_crowding {
                return Ok(());
            }
            if progress() != seen {
                (seen, since) = (progress(), Instant::now());
            } else if since.elapsed() > STALL_TIMEOUT {
                return Err(self.tree.fail_as_stalled());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns whether level 0 is so large that flushes wait for its compaction.
    pub(super) fn holds_back_flushes(&self) -> bool {
        match self.is_blocked() {
            true => self.tree.l0_run_count() > MAX_BLOCKED_L0_RUNS,
            false if self.space.is_low() => self.is_l0_overdue(),
            false => self.tree.l0_run_count() > MAX_L0_RUNS,
        }
    }

    /// Delays a flush while a full compaction is freeing space on a low disk. Large values barely grow
    /// the tables, so [`Compactor::throttle`] would let them fill the disk.
    pub(super) fn yield_to_reclaim(&self) {
        let deadline = Instant::now() + MAX_FLUSH_DELAY;
        // Puts have stopped below the reserve, and a delay would only hold back deletes.
        let is_filling = |it: Headroom| it.is_low() && it.free >= it.reserve;
        while self.is_reclaiming.load(Ordering::Relaxed)
            && is_filling(self.tree.headroom())
            && Instant::now() < deadline
        {
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns whether level 0 is too large for a low disk. It is compacted as a whole, so it must stay
    /// small enough to fit.
    fn is_l0_overdue(&self) -> bool {
        // Fewer runs would not be merged during a full compaction.
        self.tree.l0_run_count() >= L0_MERGE_RUNS
            && self.tree.level_table_count(0) > Some(L0_TABLES.into())
    }

    /// Runs one compaction. See [`Repairer::compact_repairing`] for its errors.
    pub(super) fn run(&self, strategy: impl CompactionStrategy + 'static) -> Result<(), Error> {
        let strategy = Arc::new(strategy);
        self.run_with(|watermark| self.tree.compact(strategy.clone(), watermark))
    }

    /// Like [`Compactor::run`], for a compaction that `start` runs with the given watermark.
    pub(super) fn run_with(
        &self,
        start: impl Fn(SeqNo) -> lsm_tree::Result<()>,
    ) -> Result<(), Error> {
        self.repairer.compact_repairing(|| {
            self.tree.published.update(&self.tree);
            // The last reference to a version deletes its replaced files. Keep one, so that this
            // does not happen under the lock that reads need.
            let replaced = self.tree.current_version();
            let began = Instant::now();
            let compacted = start(self.tree.watermark());
            // Also after an error, which may follow the change of the version.
            self.tree.current_tables.update(&self.tree);
            compacted?;
            // Most strategies find nothing to do, and then keep the version.
            if self.tree.current_version().id() != replaced.id() {
                let mut stats = self.stats.lock();
                stats.completed += 1;
                stats.duration += began.elapsed();
                self.filters.progress.fetch_add(1, Ordering::Relaxed);
            }
            let _writing = self.writer.lock();
            self.tree.published.update(&self.tree);
            self.tree.release_versions()
        })
    }

    /// Returns the size of the tables that `strategy` would rewrite now, or `None` if it would do
    /// nothing.
    pub(super) fn input_bytes(&self, strategy: &impl CompactionStrategy) -> Option<u64> {
        let version = self.tree.current_version();
        match strategy.choose(&version, self.tree.tree_config(), &Default::default()) {
            Choice::DoNothing => None,
            Choice::Move(_) | Choice::Drop(_) => Some(0),
            Choice::Merge(input) => {
                let tables = version.iter_tables();
                let tables = tables.filter(|table| input.table_ids.contains(&table.id()));
                Some(tables.map(|table| table.metadata.file_size).sum())
            }
        }
    }

    /// Runs one ordinary compaction, and schedules another if it changed anything.
    pub(super) fn compact_levels(&self) -> Result<(), Error> {
        let is_full_running = self.upper.lock();
        let version = self.tree.current_version().id();
        let result = if !*is_full_running {
            if self.awaits_bulk_tables() {
                return Ok(());
            }
            let run_leveled = || self.run_within(Headroom::room_beside_puts, self.leveled());
            if self.space.is_low() && self.holds_back_flushes() {
                // Level 0 is small, so the leveled strategy would first work off the backlog of
                // every lower level, which can be half of the store.
                self.push_any_level()
            } else {
                match self.place_bulk_tables().and_then(|()| run_leveled()) {
                    Err(Error::Full) => self.push_any_level(),
                    result => result,
                }
            }
        } else if self.tree.l0_run_count() >= L0_MERGE_RUNS {
            self.run_if_it_fits(PullDown(0, 1))
        } else {
            Ok(())
        };
        let is_blocked = result == Err(Error::Full);
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
        MutexGuard::unlock_fair(is_full_running);
        if is_blocked {
            self.signals.check_garbage();
            return Ok(());
        }
        if self.tree.current_version().id() != version {
            self.signals.tables_changed();
        }
        result
    }

    /// Returns the strategy of the next ordinary compaction.
    fn leveled(&self) -> Leveled {
        let headroom = self.tree.headroom();
        let level0 = Level0 {
            tables: self.tree.level_table_count(0).unwrap_or(0),
            bytes: self.level_bytes(0..1),
            next_level_bytes: self.level_bytes(1..self.level_below(0) + 1),
        };
        let factor = match level0.can_wait(headroom) && self.signals.postpone() {
            true => L0_BURST_FACTOR,
            false => 1,
        };
        // The product of the two settings determines the sizes of the levels, so it must not change.
        let leveled = Leveled::default().with_l0_threshold(L0_TABLES * factor);
        leveled.with_table_target_size(headroom.table_bytes() / u64::from(factor))
    }

    pub(super) fn run_if_it_fits(
        &self,
        strategy: impl CompactionStrategy + 'static,
    ) -> Result<(), Error> {
        self.run_within(Headroom::room, strategy)
    }

    /// Runs one compaction. Fails with [`Error::Full`] if its input is larger than `limit` allows.
    fn run_within(
        &self,
        limit: fn(&Headroom) -> u64,
        strategy: impl CompactionStrategy + 'static,
    ) -> Result<(), Error> {
        let headroom = self.tree.headroom();
        let max_bytes = limit(&headroom);
        let is_roomy = !headroom.is_low() && self.level_bytes(0..LAST_LEVEL + 1) <= max_bytes;
        let fits = is_roomy
            || match self.input_bytes(&strategy) {
                Some(bytes) => bytes <= max_bytes,
                // The strategy also does nothing if it considers its best choice too large.
                None => !headroom.is_low() || !self.is_l0_overdue(),
            };
        match fits {
            true => self.run(strategy),
            false => Err(Error::Full),
        }
    }

    /// Returns the size of the tables in `levels`.
    pub(super) fn level_bytes(&self, levels: Range<u8>) -> u64 {
        let version = self.tree.current_version();
        let levels = levels.filter_map(|level| version.level(level.into()));
        levels.map(|level| level.size()).sum()
    }

    pub(super) fn has_tables(&self, level: u8) -> bool {
        self.tree
            .level_table_count(level.into())
            .is_some_and(|tables| tables > 0)
    }

    /// Returns the first level below `level` that has tables, or the last level.
    pub(super) fn level_below(&self, level: u8) -> u8 {
        (level + 1..LAST_LEVEL)
            .find(|level| self.has_tables(*level))
            .unwrap_or(LAST_LEVEL)
    }
}
