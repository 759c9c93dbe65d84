//! The corruption of a simulated disk, and the losses that follow from it.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rkv_storage::integrity::loss::METADATA_RANGES;
use rkv_storage::{BadBlocks, Batch, Error, LossExtent, Losses};

use super::{SimDisk, apply, sync};

/// What is wrong with a disk's contents.
#[derive(Default)]
pub(super) struct Damage {
    blocks: BadBlocks,
    pub(super) losses: Arc<Losses>,
    was_damaged: bool,
}

impl Damage {
    /// Fails if a read of `start..end` meets corruption or a lost range.
    pub(super) fn check(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        self.blocks.check(start, end)?;
        self.losses.check_range(start, end)
    }
}

impl SimDisk {
    /// Returns the losses of the store as it was last opened.
    pub fn current_losses(&self) -> Arc<Losses> {
        self.state.lock().damage.losses.clone()
    }

    /// Returns whether some reads fail.
    pub fn is_damaged(&self) -> bool {
        let damage = &self.state.lock().damage;
        !damage.blocks.is_empty() || !damage.losses.is_empty()
    }

    /// Returns whether a block of this store was ever corrupt.
    pub fn was_damaged(&self) -> bool {
        self.state.lock().damage.was_damaged
    }

    /// Corrupts the block that holds `keys`.
    pub fn corrupt(&self, keys: Range<Bytes>) {
        let damage = &mut self.state.lock().damage;
        damage.blocks.add(keys);
        damage.was_damaged = true;
    }

    /// Makes all writes durable, as they are once their block has been written.
    pub fn flush(&self) {
        sync(&mut self.state.lock());
    }

    /// Durably deletes `keys` without any record.
    pub fn erase(&self, keys: &Range<Bytes>) {
        let state = &mut *self.state.lock();
        sync(state);
        let range = (keys.start.clone(), keys.end.clone());
        apply(&mut state.applied, &Batch::default(), Some(&range));
        apply(&mut state.synced, &Batch::default(), Some(&range));
    }

    /// Records the loss of the corrupt blocks that reads have met, or of all for a scrub. Returns the
    /// ranges that were removed; a block that costs the store stays.
    pub fn remove_bad_blocks(&self, is_scrub: bool) -> Vec<Range<Bytes>> {
        let mut found = self.state.lock().damage.blocks.take(is_scrub);
        found.retain(|keys| {
            let extent = self.current_losses().extent_of(keys.clone());
            let is_removed = extent != LossExtent::Store;
            (self.current_losses()).record(extent, BadBlocks::CAUSE.to_owned());
            match is_removed {
                true => self.erase(keys),
                false => self.corrupt(keys.clone()),
            }
            is_removed
        });
        found
    }

    /// Does what opening a store does: removes the corrupt blocks of log entries, and returns whether
    /// the store must be replaced.
    pub fn must_be_replaced(&self) -> bool {
        let (losses, blocks) = (
            self.current_losses(),
            self.state.lock().damage.blocks.take(true),
        );
        for keys in blocks {
            if METADATA_RANGES
                .iter()
                .any(|it| *it.start < *keys.end && *keys.start < *it.end)
            {
                self.erase(&keys);
                losses.record(LossExtent::Range(keys), BadBlocks::CAUSE.to_owned());
            } else {
                self.corrupt(keys);
            }
        }
        let mut extents = losses.lost_ranges().into_iter().map(LossExtent::of_range);
        extents.any(|it| it == LossExtent::Store) || losses.is_store_lost() && losses.is_spared()
    }

    /// Fails a sync so that all unsynced writes are lost, and reopens the engine.
    pub fn lose_unsynced(&self) {
        let state = &mut *self.state.lock();
        state.unsynced.clear();
        state.inline.clear();
        state.applied = state.synced.clone();
        let cause = "simulated sync failure".to_owned();
        state.damage.losses.record(LossExtent::Unsynced, cause);
    }

    /// Opens the store for a new boot, which must acknowledge the lost ranges again. Returns whether
    /// the previous boot had lost unsynced writes.
    pub fn reopen(&self) -> bool {
        let losses = &mut self.state.lock().damage.losses;
        let mut has_lost_writes = false;
        for loss in std::mem::take(losses).unresolved() {
            match loss.extent {
                LossExtent::Unsynced => has_lost_writes = true,
                extent => losses.record(extent, loss.cause),
            }
        }
        has_lost_writes
    }
}
