//! A leader's in-memory view of the expiry index, and the bounded steps that it takes on it.
//!
//! ```text
//! load        a new leader reads the first entry of each used slot into the schedule
//! expire      deletes the keys of the entries that are due, earliest slot first
//! backfill    indexes the TTLs that were set in format 1
//! count       totals the entries once, for INFO
//! ```
//!
//! The table is the state as of the last appended entry, and the leader records the index changes
//! of every entry that it appends.

mod schedule;
#[cfg(test)]
mod tests;
mod totals;

use std::ops::Range;

use bytes::Bytes;
use rkv_storage::key_encoding::after;
use rkv_types::reclaim::expiry_index::{
    IndexCursor, TtlChange, TtlChangeKind, lower_bound, position,
};
use rkv_types::{Context, Counts, Evaluation, EventClasses, KeyEvent, ReadError, Table};

use crate::reclaim::slot_scan::visit_used;
use schedule::{Progress, Schedule};
use totals::Counter;
pub(crate) use totals::Totals;

/// Maximum work in one step, in entries read.
const STEP_BUDGET: usize = 512;
/// Maximum number of fields that one hash loses in a step, which leaves some work for other keys.
const MAX_STEP_FIELDS: usize = STEP_BUDGET * 3 / 4;
/// The work of starting a range read, in entries.
const SEEK_COST: usize = 3;
/// The bytes of expired values after which a step ends.
const MAX_STEP_BYTES: usize = 1 << 20;
/// Number of keys that one step of the backfill reads.
const BACKFILL_KEYS: usize = 128;

/// The leader's view of the index.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExpiryIndex {
    schedule: Schedule,
    /// The schedule covers the slots below this one.
    loaded_to: u16,
    backfill: IndexCursor,
    counter: Counter,
    /// The number of keys that have expired since the last [`ExpiryIndex::take_expired`].
    expired: u64,
}

/// The writes of a step. It has no effect until [`ExpiryIndex::commit`].
pub(crate) struct Step {
    pub(crate) outcome: rkv_types::Outcome,
    /// The keys that were deleted or lost fields.
    pub(crate) keys: Vec<Bytes>,
    pub(crate) events: Vec<KeyEvent>,
    pub(crate) counts: Counts,
    progress: Vec<(u16, Progress)>,
    backfill: IndexCursor,
}

impl ExpiryIndex {
    /// Records the index changes of an appended entry.
    pub(crate) fn record(&mut self, changes: &[TtlChange]) {
        for change in changes {
            let (slot, time) = position(&change.entry);
            match change.kind {
                TtlChangeKind::Added if slot < self.loaded_to => {
                    self.schedule.add(slot, time, time);
                }
                TtlChangeKind::Expired => self.expired += 1,
                TtlChangeKind::Added | TtlChangeKind::Removed => {}
            }
            self.counter.record(change);
        }
    }

    /// Records that the shard has no keys.
    pub(crate) fn clear(&mut self) {
        (self.schedule, self.counter) = (Schedule::default(), Counter::empty());
        self.loaded_to = u16::MAX;
    }

    /// Drops the slots from `at` onwards after a split.
    pub(crate) fn cut(&mut self, at: u16) {
        self.schedule.cut(at);
        self.counter.restart();
    }

    /// Starts over, because entries or unindexed keys have arrived by other means than evaluation.
    pub(crate) fn reload(&mut self) {
        (self.schedule, self.backfill) = Default::default();
        self.loaded_to = 0;
        self.counter.restart();
    }

    /// Returns the number of keys with a TTL and their mean; `None` until they have been counted.
    pub(crate) fn totals(&self) -> Option<Totals> {
        self.counter.totals()
    }

    /// Returns the number of keys that have expired since the last call.
    pub(crate) fn take_expired(&mut self) -> u64 {
        std::mem::take(&mut self.expired)
    }

    /// Returns a lower bound on the expiry times in the loaded slots.
    pub(crate) fn earliest(&self) -> Option<u64> {
        self.schedule.earliest()
    }

    /// Returns the first slot that this leader's backfill has not completed.
    pub(crate) fn backfilled_to(&self) -> u16 {
        self.backfill.slot()
    }

    pub(crate) fn is_loaded(&self, slots: &Range<u16>) -> bool {
        self.loaded_to >= slots.end
    }

    pub(crate) fn is_counted(&self) -> bool {
        self.counter.is_complete()
    }

    /// Reads the first entries of the next slots. See [`visit_used`] for `next_used`.
    pub(crate) fn load(
        &mut self,
        table: &dyn Table,
        next_used: impl Fn(u16) -> Result<u16, ReadError>,
        slots: Range<u16>,
    ) -> Result<(), ReadError> {
        let next = self.loaded_to.max(slots.start)..slots.end;
        self.loaded_to = visit_used(next, STEP_BUDGET / SEEK_COST, next_used, |slot| {
            if let Some(first) = first_time(table, slot, 0, u64::MAX)? {
                self.schedule.add(slot, first, u64::MAX);
            }
            self.loaded_to = slot + 1;
            Ok(())
        })?;
        Ok(())
    }

    /// Counts the next entries. The index must be loaded and complete.
    pub(crate) fn count(&mut self, table: &dyn Table) -> Result<(), ReadError> {
        self.counter.step(table, &self.schedule)
    }

    /// Returns the step that deletes the next expired keys and indexes the next keys of the slots
    /// in `unindexed`.
    pub(crate) fn step(
        &self,
        table: &dyn Table,
        context: Context,
        classes: EventClasses,
        unindexed: Option<Range<u16>>,
    ) -> Result<Step, ReadError> {
        let mut evaluation = Evaluation::new(table, context);
        let (mut keys, mut events, mut progress) = (Vec::new(), Vec::new(), Vec::new());
        let (mut budget, mut bytes) = (STEP_BUDGET, 0);
        let later_ms = context.now_ms + 1;
        for (slot, from, interval) in self.schedule.due(context.now_ms) {
            let end_ms = interval.last.saturating_add(1);
            let page = table.range(&from, &lower_bound(slot, end_ms.min(later_ms)), budget)?;
            let mut stopped_at = None;
            for entry in &page {
                let max_fields = budget.min(MAX_STEP_FIELDS);
                let expired = evaluation.expire_entry(entry, max_fields, classes, &mut events)?;
                keys.extend(expired.key);
                budget = budget.saturating_sub(expired.fields.max(1));
                bytes += expired.bytes;
                if budget == 0 || bytes >= MAX_STEP_BYTES {
                    stopped_at = Some(after(&entry.0));
                    break;
                }
            }
            if let Some(key) = stopped_at {
                progress.push((slot, Progress::From(key)));
                break;
            }
            let next = match later_ms < end_ms {
                true => first_time(table, slot, later_ms, end_ms)?,
                false => None,
            };
            progress.push((slot, next.map_or(Progress::Exhausted, Progress::At)));
            budget = budget.saturating_sub(SEEK_COST * (1 + usize::from(later_ms < end_ms)));
            if budget == 0 {
                break;
            }
        }
        let backfill = match unindexed.filter(|slots| self.backfill.slot() < slots.end) {
            Some(slots) => evaluation.index_ttls(slots, self.backfill, BACKFILL_KEYS)?,
            None => self.backfill,
        };
        Ok(Step {
            counts: evaluation.take_counts(),
            outcome: evaluation.finish(),
            keys,
            events,
            progress,
            backfill,
        })
    }

    /// Records that the writes of `step` have been appended, and nothing else since it was planned.
    pub(crate) fn commit(&mut self, step: &mut Step) {
        for (slot, progress) in step.progress.drain(..) {
            self.schedule.advance(slot, progress);
        }
        if std::mem::replace(&mut self.backfill, step.backfill) != step.backfill {
            // The backfill also rewrites existing entries, so its changes cannot be counted.
            self.counter.restart();
        }
        self.record(&step.outcome.ttls);
    }
}

/// Returns the earliest expiry time of `slot` in `from_ms..to_ms`.
fn first_time(
    table: &dyn Table,
    slot: u16,
    from_ms: u64,
    to_ms: u64,
) -> Result<Option<u64>, ReadError> {
    let first = table.range(&lower_bound(slot, from_ms), &lower_bound(slot, to_ms), 1)?;
    Ok(first.first().map(|(entry, _)| position(entry).1))
}
