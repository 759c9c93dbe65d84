//! Counts the garbage that writes leave in a tree, for the decisions of `garbage`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lsm_tree::{AbstractTree as _, AnyTree};
use parking_lot::Mutex;

use super::garbage::{Garbage, Usage};
use crate::disk::headroom::Headroom;
use crate::error::Error;

/// Flushes the WAL, whose deletes would otherwise wait for puts to fill their segment.
pub(super) type Prepare<'a> = &'a dyn Fn() -> Result<(), Error>;

/// The space accounting of a tree.
#[derive(Default)]
pub(super) struct SpaceAccount {
    /// Size of the entries that the memtable's tombstones hide.
    unflushed_deleted_bytes: AtomicU64,
    /// Size of the entries deleted by flushes since the last full compaction.
    deleted_bytes: AtomicU64,
    /// Whether the disk was low at the last flush. Replaced entries then count as deleted.
    is_low: AtomicBool,
    /// The highest `live` passed to [`Self::record_live`] since it last requested a compaction.
    peak_live_bytes: AtomicU64,
    garbage: Mutex<Garbage>,
}

impl SpaceAccount {
    pub(super) fn usage(&self, tree: &AnyTree) -> Usage {
        let version = tree.current_version();
        Usage {
            entries: tree.approximate_len() as u64,
            tombstones: tree.tombstone_count(),
            table_bytes: version.iter_levels().map(|level| level.size()).sum(),
            blob_bytes: version.blob_files.on_disk_size(),
            stale_blob_bytes: tree.stale_blob_bytes(),
            deleted_bytes: self.deleted_bytes.load(Ordering::Relaxed),
        }
    }

    pub(super) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }

    /// Counts an entry that the next flush turns into garbage.
    pub(super) fn record_delete(&self, bytes: u64) {
        (self.unflushed_deleted_bytes).fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn record_flush(&self, headroom: Headroom) {
        let deleted_bytes = self.unflushed_deleted_bytes.swap(0, Ordering::Relaxed);
        (self.deleted_bytes).fetch_add(deleted_bytes, Ordering::Relaxed);
        if !(self.is_low).swap(headroom.is_low(), Ordering::Relaxed) {
            self.garbage.lock().miss();
        }
    }

    /// Counts a large drop in the `live` bytes as garbage.
    pub(super) fn record_live(
        &self,
        live: u64,
        usage: Usage,
        prepare: Prepare<'_>,
    ) -> Result<(), Error> {
        let peak = self.peak_live_bytes.fetch_max(live, Ordering::Relaxed);
        if usage.is_much(peak.saturating_sub(live)) {
            self.peak_live_bytes.store(live, Ordering::Relaxed);
            prepare()?;
            self.deleted_bytes.fetch_max(peak - live, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns whether the disk has stayed full for another delay.
    pub(super) fn poll_retry(&self, now: Instant, is_full: bool) -> bool {
        self.garbage.lock().retry.poll(now, is_full)
    }

    /// Makes a full compaction due, whatever the estimates say.
    pub(super) fn request_retry(&self) {
        self.garbage.lock().retry.is_requested = true;
    }

    /// See [`Garbage::is_due`].
    pub(super) fn is_due(&self, usage: Usage, headroom: Headroom, is_stuck: bool) -> bool {
        self.garbage.lock().is_due(usage, headroom, is_stuck)
    }

    /// Records the start of a full compaction.
    pub(super) fn begin(&self) {
        self.deleted_bytes.store(0, Ordering::Relaxed);
        self.garbage.lock().begin();
    }

    /// Records the end of a full compaction, and whether all its steps fitted on the disk.
    pub(super) fn end(&self, usage: Usage, headroom: Headroom, has_fitted: bool, took: Duration) {
        let mut garbage = self.garbage.lock();
        garbage.end(usage, headroom, has_fitted);
        garbage.retry.last_duration = took;
    }
}
