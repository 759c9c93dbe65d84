//! Decides when a full compaction is worth its cost.
//!
//! A full compaction rewrites all tables. It runs only when a fixed fraction of the tree is
//! garbage, so its cost per deleted entry is constant at any size. On a low disk that fraction is
//! small. These estimates can miss garbage, so a full disk is also compacted with a backoff.

use std::time::{Duration, Instant};

use crate::backend::discard::Amount;
use crate::disk::headroom::Headroom;

/// Fewer tombstones never trigger a compaction.
const MIN_TOMBSTONES: u64 = 1_024;

/// Less garbage in bytes never triggers a compaction.
const MIN_GARBAGE_BYTES: u64 = 8 << 20;

/// A compaction starts when one part in this many is garbage.
const GARBAGE_SHARE: u64 = 3;

/// Once the garbage exceeds the free space above the reserve, one part in this many is enough. With
/// [`GARBAGE_SHARE`], a half-full disk would be nearly full before the compaction starts.
const TIGHT_GARBAGE_SHARE: u64 = 8;

/// On a low disk, a compaction starts when garbage is one part in this many of the tables, which it
/// rewrites, and one part in [`LOW_RESERVE_SHARE`] of the least reserve.
const LOW_TABLE_SHARE: u64 = 64;
const LOW_RESERVE_SHARE: u64 = 16;

/// Filtering one part in this many costs about as much as writing and compacting its tombstones.
const FILTER_SHARE: u64 = 8;

/// Limits of the delay between compactions of a disk that stays full. It doubles with each.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(600);

/// The delay is also at least this many times the duration of the last full compaction.
const RETRY_PAUSE_FACTOR: u32 = 20;

/// The contents of a tree.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// Number of stored entries, including old versions and tombstones.
    pub(super) entries: u64,
    pub(super) tombstones: u64,
    pub(super) table_bytes: u64,
    pub(super) blob_bytes: u64,
    /// The part of `blob_bytes` that no table refers to.
    pub(super) stale_blob_bytes: u64,
    /// Size of the entries deleted since the last full compaction. On a low disk, replaced ones
    /// count too.
    pub(super) deleted_bytes: u64,
}

impl Usage {
    pub(super) fn disk_bytes(&self) -> u64 {
        self.table_bytes + self.blob_bytes
    }

    /// Returns the estimated number of tombstones and of entries that they hide.
    pub(super) fn dead_entries(&self) -> u64 {
        2 * self.tombstones
    }

    /// Returns whether `garbage_bytes` justify a full compaction.
    pub(super) fn is_much(&self, garbage_bytes: u64) -> bool {
        garbage_bytes >= MIN_GARBAGE_BYTES.max(self.disk_bytes() / GARBAGE_SHARE)
    }

    /// Returns whether a full compaction is due on a disk with plenty of space.
    pub(super) fn is_due(&self) -> bool {
        let has_many_tombstones = self.tombstones >= MIN_TOMBSTONES
            && self.dead_entries() >= self.entries / GARBAGE_SHARE;
        has_many_tombstones || self.is_much(self.deleted_bytes.max(self.stale_blob_bytes))
    }

    /// Returns whether a full compaction removes `discarded` more cheaply than tombstones would.
    pub(super) fn is_worth_filtering(&self, discarded: Amount) -> bool {
        discarded.entries >= self.entries / FILTER_SHARE
            || discarded.bytes >= self.disk_bytes() / FILTER_SHARE
    }

    /// Returns whether the tables, less `dead_entries`, can be rewritten within `free_bytes`.
    pub(super) fn fits(&self, dead_entries: u64, free_bytes: u64) -> bool {
        let live_entries = u128::from(self.entries.saturating_sub(dead_entries));
        u128::from(self.table_bytes) * live_entries
            <= u128::from(free_bytes) * u128::from(self.entries)
    }
}

/// The knowledge about garbage that lasts from one full compaction to the next.
#[derive(Debug, Default)]
pub(super) struct Garbage {
    /// Whether [`Usage::deleted_bytes`] covers all writes since the last full compaction. It does
    /// not after a restart, nor after writes while the disk was not low.
    is_measured: bool,
    /// The garbage in blob files that the last full compaction left.
    kept_blob_bytes: u64,
    /// The room that the last full compaction had, if that was too little.
    failed_room: Option<u64>,
    pub(super) retry: Retry,
}

/// Schedules full compactions while the disk is full, whatever the estimates say.
#[derive(Debug, Default)]
pub(super) struct Retry {
    /// The start and the length of the current delay. `None` while the disk has space.
    delay: Option<(Instant, Duration)>,
    /// The duration of the last full compaction.
    pub(super) last_duration: Duration,
    /// Whether the next check starts a compaction.
    pub(super) is_requested: bool,
}

impl Retry {
    /// Returns whether a delay has ended, and then starts the next.
    pub(super) fn poll(&mut self, now: Instant, is_full: bool) -> bool {
        if !is_full {
            (self.delay, self.is_requested) = (None, false);
            return false;
        }
        let (since, delay) = *self.delay.get_or_insert((now, MIN_RETRY_DELAY));
        let is_due = now >= since + delay.max(self.last_duration * RETRY_PAUSE_FACTOR);
        if is_due {
            self.delay = Some((now, MAX_RETRY_DELAY.min(2 * delay)));
        }
        is_due
    }
}

impl Garbage {
    /// Records writes whose garbage was not measured.
    pub(super) fn miss(&mut self) {
        self.is_measured = false;
    }

    /// Records the start of a full compaction.
    pub(super) fn begin(&mut self) {
        self.is_measured = true;
        self.retry.is_requested = false;
    }

    /// Records the end of a full compaction, and whether all its steps fitted on the disk.
    pub(super) fn end(&mut self, usage: Usage, headroom: Headroom, has_fitted: bool) {
        self.kept_blob_bytes = usage.stale_blob_bytes;
        self.failed_room = (!has_fitted).then(|| headroom.room());
    }

    /// Returns whether to start a full compaction. `is_stuck` is whether level 0 is filling up
    /// because ordinary compactions do not fit.
    pub(super) fn is_due(&self, usage: Usage, headroom: Headroom, is_stuck: bool) -> bool {
        if self.retry.is_requested {
            return true;
        }
        let new_blob_bytes = usage.stale_blob_bytes.saturating_sub(self.kept_blob_bytes);
        let least_bytes = crate::disk::headroom::reserve(headroom.total) / LOW_RESERVE_SHARE;
        let new_bytes = usage.deleted_bytes.max(new_blob_bytes);
        let has_new_garbage = new_bytes >= least_bytes.max(usage.table_bytes / LOW_TABLE_SHARE);
        if let Some(room) = self.failed_room {
            return has_new_garbage || headroom.room() / 2 > room;
        }
        // Something else has taken the reserve, and a mere search would give it the ballast too.
        // That is left to the retries.
        let is_exhausted = headroom.free < headroom.reserve / 2;
        let may_have_garbage = headroom.is_full() && !self.is_measured && !is_exhausted;
        let is_tight = usage.deleted_bytes.max(usage.stale_blob_bytes) >= headroom.spare()
            && new_bytes >= usage.disk_bytes() / TIGHT_GARBAGE_SHARE;
        let is_due = match headroom.is_low() {
            true => has_new_garbage || may_have_garbage,
            false => usage.is_due() || is_tight,
        };
        is_due || is_stuck
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(entries: u64, tombstones: u64) -> Usage {
        Usage {
            entries,
            tombstones,
            table_bytes: entries * 100,
            ..Usage::default()
        }
    }

    #[test]
    fn compaction_is_due_at_the_same_share_of_any_size() {
        for entries in [10_000, 10_000_000_000] {
            assert!(!usage(entries, entries / 8).is_due());
            assert!(usage(entries, entries / 5).is_due());
        }
        assert!(!usage(100, 50).is_due());
    }

    #[test]
    fn compaction_needs_room_for_live_entries_only() {
        let usage = usage(1_000_000, 450_000);
        assert!(usage.fits(usage.dead_entries(), 10_000_000));
        assert!(!usage.fits(usage.dead_entries(), 9_000_000));
    }

    fn disk(free_mib: u64) -> Headroom {
        Headroom::new((free_mib << 20, 1 << 30), || 0)
    }

    #[test]
    fn full_disk_is_searched_once_and_then_compacted_for_little_garbage() {
        let (mut garbage, mut usage) = (Garbage::default(), usage(5_000_000, 0));
        assert!(!garbage.is_due(usage, disk(100), false));
        assert!(garbage.is_due(usage, disk(60), false));
        garbage.begin();
        garbage.end(usage, disk(60), true);
        assert!(!garbage.is_due(usage, disk(60), false));
        usage.deleted_bytes = 8 << 20;
        assert!(garbage.is_due(usage, disk(100), false));
        assert!(!garbage.is_due(usage, disk(200), false));
    }

    #[test]
    fn half_full_disk_is_compacted_before_it_is_low() {
        let overwritten = |stale_mib: u64| Usage {
            blob_bytes: (512 + stale_mib) << 20,
            stale_blob_bytes: stale_mib << 20,
            ..Usage::default()
        };
        let is_due = |garbage: &Garbage, stale_mib| {
            garbage.is_due(overwritten(stale_mib), disk(448 - stale_mib), false)
        };
        let mut garbage = Garbage::default();
        assert!(!is_due(&garbage, 150) && is_due(&garbage, 200));
        // Garbage that a compaction has left does not start the next.
        garbage.end(overwritten(150), disk(298), true);
        assert!(!is_due(&garbage, 200) && is_due(&garbage, 250));
    }

    #[test]
    fn compaction_that_did_not_fit_waits_for_more_room() {
        let (mut garbage, usage) = (Garbage::default(), usage(1_000_000, 450_000));
        garbage.begin();
        garbage.end(usage, disk(4), false);
        assert!(!garbage.is_due(usage, disk(5), true));
        assert!(garbage.is_due(usage, disk(10), false));
    }

    #[test]
    fn retries_back_off_until_the_disk_has_space() {
        let (mut retry, start) = (Retry::default(), Instant::now());
        let is_due = |second: &u64| retry.poll(start + Duration::from_secs(*second), *second != 99);
        assert_eq!(
            Vec::from_iter((0..120).filter(is_due)),
            [5, 15, 35, 75, 105, 115]
        );
    }
}
