//! Active expiry in format 2: decides when the leader takes a step on the expiry index.

use std::ops::Range;

use rkv_types::{Context, EventClasses, ReadError};

use crate::reclaim::expiry_index::{ExpiryIndex, Step};
use crate::shard::Shard;
use crate::store::overlay::Layered;

/// A key that expires later sets no timer, so that the group can rest. Must exceed the longest
/// interval between maintenance runs.
const TIMER_HORIZON_MS: u64 = 5_000;
/// Number of slots after which the progress of the backfill is logged.
const CHECKPOINT_SLOTS: u16 = 1_024;

/// A leader's view of the index and the timing of its steps.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexedExpiry {
    pub(super) index: ExpiryIndex,
    /// When to take the next step.
    due: Option<u64>,
    paused_until: u64,
    /// The log index of the last step's writes. The next step waits until they are applied.
    appended: u64,
}

/// Returns the slots that may have TTLs without an index entry.
fn unindexed(shard: &Shard) -> Option<Range<u16>> {
    Some(shard.first_unindexed()?..shard.end)
}

impl IndexedExpiry {
    pub(super) fn due(&self) -> Option<u64> {
        self.due
    }

    /// Returns the time from `log_ms` until the index needs a step; `None` if that is not soon.
    pub(super) fn delay(&self, shard: &Shard, log_ms: u64) -> Option<u64> {
        if !self.index.is_counted() || unindexed(shard).is_some() {
            return Some(0);
        }
        let delay = self.index.earliest()?.saturating_sub(log_ms);
        (delay <= TIMER_HORIZON_MS).then_some(delay)
    }

    /// Sets the timer to `at`, or later during a pause. There is none while the writes of the last
    /// step are unapplied.
    pub(super) fn schedule(&mut self, at: Option<u64>, applied_index: u64) {
        let at = at.filter(|_| self.appended <= applied_index);
        self.due = at.map(|at| at.max(self.paused_until));
    }

    pub(super) fn pause_until(&mut self, until: u64) {
        self.paused_until = until;
    }

    /// Computes the next step, and whether another one should follow it at once. `None` while the
    /// index is being loaded.
    pub(super) fn next_step(
        &mut self,
        table: &Layered<'_>,
        shard: &Shard,
        context: Context,
        classes: EventClasses,
        may_backfill: bool,
    ) -> Result<Option<(Step, bool)>, ReadError> {
        let (index, slots, unindexed) = (&mut self.index, shard.slots(), unindexed(shard));
        if !index.is_loaded(&slots) {
            let next_used = |slot| table.next_used_slot(slot);
            return index.load(table, next_used, slots).map(|()| None);
        } else if unindexed.is_none() && !index.is_counted() {
            index.count(table)?;
        }
        let is_counting = unindexed.is_none() && !index.is_counted();
        let backfill = unindexed.filter(|_| may_backfill);
        let has_more = backfill.is_some() || is_counting;
        Ok(Some((
            index.step(table, context, classes, backfill)?,
            has_more,
        )))
    }

    /// Records that the writes of a step have been appended at `index`.
    pub(super) fn record_step(&mut self, index: u64) {
        self.appended = index;
    }

    /// Returns the slot up to which the backfill has come, if that is worth logging.
    pub(super) fn backfill_checkpoint(&self, shard: &Shard) -> Option<u16> {
        let (slots, indexed_to) = (unindexed(shard)?, self.index.backfilled_to());
        (indexed_to >= slots.end.min(slots.start + CHECKPOINT_SLOTS)).then_some(indexed_to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_waits_for_the_pause_and_for_the_previous_step() {
        let mut expiry = IndexedExpiry::default();
        expiry.record_step(9);
        expiry.pause_until(200);
        expiry.schedule(Some(100), 8);
        assert_eq!(expiry.due(), None);
        expiry.schedule(Some(100), 9);
        assert_eq!(expiry.due(), Some(200));
    }
}
