//! Gives disk space back: removes discarded entries, flushes an idle memtable so that the engine
//! sees its deletes, and shrinks the segment files after the store has shrunk.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Wal, files};
use crate::backend::discard::{Amount, Discard};
use crate::backend::layout::Compacted;
use crate::backend::{Backend, Batch, Stats};
use crate::disk::headroom::Headroom;
use crate::error::Error;

/// Up to 1/32 of a segment's size is discarded by ordinary deletes. Most of those entries are still
/// in the memtable, and flushing it for them would cost more.
const SMALL_DISCARD_SHARE: u64 = 32;

/// A segment is idle if it grows by less than 1/256 of its size between two observations.
const IDLE_SHARE: u64 = 256;

/// An idle segment is flushed if at least 1/16 of it is used.
const FLUSH_SHARE: u64 = 16;

/// It is also flushed if it could delete that share of a larger engine's entries, with records of
/// this size. A few deletes of large values would otherwise wait for further writes.
const DELETE_RECORD_BYTES: u64 = 32;

/// The segment files are not worth shrinking beside an engine of more than this many segments.
const MAX_SHRINK_SEGMENTS: u64 = 8;

/// Observations from periodic calls of [`Backend::tidy`].
#[derive(Debug, Default)]
pub(super) struct SpaceWatch {
    /// The current segment's number and size.
    segment: (u64, u64),
    /// The largest size of the engine since the segment files were last shrunk.
    peak_bytes: u64,
}

impl SpaceWatch {
    /// Records the current segment and returns whether it should be flushed.
    fn should_flush(
        &mut self,
        (number, bytes): (u64, u64),
        segment_bytes: u64,
        engine: Stats,
    ) -> bool {
        let before = std::mem::replace(&mut self.segment, (number, bytes));
        let is_idle = number == before.0 && bytes - before.1 < segment_bytes / IDLE_SHARE;
        let entries = engine.entries.filter(|_| engine.bytes >= segment_bytes);
        let whole_bytes = entries.map_or(u64::MAX, |entries| entries * DELETE_RECORD_BYTES);
        is_idle && bytes >= segment_bytes.min(whole_bytes) / FLUSH_SHARE
    }

    /// Returns whether the engine has shrunk to half. Below half a segment, its size varies that
    /// much with the Raft logs alone.
    fn should_shrink(&self, engine_bytes: u64, segment_bytes: u64) -> bool {
        self.peak_bytes >= segment_bytes / 2
            && engine_bytes <= (self.peak_bytes / 2).min(MAX_SHRINK_SEGMENTS * segment_bytes)
    }
}

impl<B: Backend> Wal<B> {
    /// Returns the size of the engine, and records its peak.
    fn observe_size(&self) -> u64 {
        let bytes = self.shared.engine.stats().bytes;
        let mut watch = self.space.lock();
        watch.peak_bytes = watch.peak_bytes.max(bytes);
        bytes
    }

    pub(super) fn discard_entries(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        let limit = self.shared.log_bytes / SMALL_DISCARD_SHARE;
        let is_large = |deleted: Amount| deleted.bytes > limit;
        if discard.delete_until(self, is_large)?.is_continue() {
            return Ok(());
        }
        // The flush also makes the write that abandoned the entries durable before they vanish.
        self.flush_all()?;
        self.observe_size();
        self.shared.engine.discard(discard)
    }

    /// Flushes an idle segment, and shrinks the segment files if the store has shrunk. Also
    /// releases the spare memory of an idle WAL.
    pub(super) fn tidy_segments(&self) -> Result<(), Error> {
        self.value_blocks.lock().shrink_if_idle();
        let (engine_bytes, segment_bytes) = (self.observe_size(), self.shared.log_bytes);
        let engine = self.shared.engine.stats();
        let log = self.log.lock();
        let segment = (log.name().number, log.bytes());
        drop(log);
        let mut watch = self.space.lock();
        // On a full disk, even a few deletes may free what puts are waiting for.
        let should_flush = watch.should_flush(segment, segment_bytes, engine)
            || Headroom::of(&self.shared.dir, || engine_bytes).is_full();
        let should_shrink = watch.should_shrink(engine_bytes, segment_bytes);
        drop(watch);
        match (should_shrink, should_flush) {
            (true, _) => self.shrink_segments(),
            (false, true) => self.flush_all(),
            (false, false) => Ok(()),
        }
    }

    pub(super) fn compact_all(&self) -> Result<Compacted, Error> {
        let disk_bytes = || self.shared.engine.stats().bytes + files::disk_bytes(&self.shared.dir);
        let before_bytes = disk_bytes();
        self.shrink_segments()?;
        self.shared.engine.compact()?;
        Ok(Compacted {
            before_bytes,
            after_bytes: disk_bytes(),
        })
    }

    /// Flushes everything to the engine and continues in a new, empty file.
    fn shrink_segments(&self) -> Result<(), Error> {
        // Only a segment with a record can be sealed.
        self.apply(&Batch::default())?;
        self.remove_spares()?;
        self.flush_all()?;
        // A segment's first record takes over the proof of what the engine must contain, which the
        // retired file holds until then (see `number`).
        self.apply(&Batch::default())?;
        self.sync()?;
        self.remove_spares()?;
        self.file_requested.store(false, Ordering::Relaxed);
        self.space.lock().peak_bytes = 0;
        Ok(())
    }

    fn remove_spares(&self) -> Result<(), Error> {
        self.shared.wait_for_flush()?;
        // Excludes a rotation, which takes a spare, and therefore a flush, which replaces it.
        let syncing = self.syncing.lock();
        if self.shared.flush.lock().sealed.is_some() {
            return Ok(());
        }
        let files = files::unlink_spares(&self.shared.dir);
        // Freeing the blocks is slow, and happens when the files are closed.
        drop(syncing);
        files.map(drop).map_err(|error| self.shared.fail_io(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_segment_with_few_writes_is_flushed_if_the_values_are_large() {
        let is_flushed = |entries| {
            let engine = Stats {
                bytes: 1 << 30,
                entries: Some(entries),
                ..Stats::default()
            };
            let mut watch = SpaceWatch::default();
            assert!(!watch.should_flush((1, 100_000), 64 << 20, engine));
            watch.should_flush((1, 100_000), 64 << 20, engine)
        };
        assert!(is_flushed(10_000) && !is_flushed(10_000_000));
    }
}
