//! Counts the entries of the expiry index, for INFO.
//!
//! A leader reads the index once. Changes before the read position update the count, so it is exact
//! when the read ends, and stays so.

use bytes::Bytes;
use rkv_storage::key_encoding::after;
use rkv_types::reclaim::expiry_index::{
    TtlChange, TtlChangeKind, is_for_fields, lower_bound, position,
};
use rkv_types::{ReadError, Table};

use super::schedule::Schedule;
use super::{SEEK_COST, STEP_BUDGET};

/// The number of keys with a TTL and the sum of their expiry times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    pub(crate) keys: u64,
    sum_ms: u128,
    /// The number of hashes with field TTLs.
    pub(crate) hashes: u64,
}

impl Totals {
    /// Returns the mean expiry time in Unix milliseconds; `None` if there are no keys.
    pub(crate) fn mean_expiry_ms(self) -> Option<u64> {
        let mean = self.sum_ms.checked_div(self.keys.into())?;
        u64::try_from(mean).ok()
    }

    fn add(&mut self, entry: &[u8], is_for_fields: bool) {
        if is_for_fields {
            return self.hashes += 1;
        }
        self.keys += 1;
        self.sum_ms += u128::from(position(entry).1);
    }

    fn remove(&mut self, entry: &[u8], is_for_fields: bool) {
        if is_for_fields {
            return self.hashes = self.hashes.saturating_sub(1);
        }
        self.keys = self.keys.saturating_sub(1);
        self.sum_ms = self.sum_ms.saturating_sub(position(entry).1.into());
    }
}

/// A count that is in progress or complete.
#[derive(Debug, Clone, Default)]
pub(super) struct Counter {
    totals: Totals,
    /// The entries before this store key are counted.
    cursor: Bytes,
    is_complete: bool,
    /// The result of the previous count, which is reported until this one is complete.
    previous: Option<Totals>,
}

impl Counter {
    /// Returns the count of an empty index.
    pub(super) fn empty() -> Counter {
        Counter {
            is_complete: true,
            ..Counter::default()
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns the latest complete count.
    pub(super) fn totals(&self) -> Option<Totals> {
        self.is_complete.then_some(self.totals).or(self.previous)
    }

    pub(super) fn restart(&mut self) {
        *self = Counter {
            previous: self.totals(),
            ..Counter::default()
        };
    }

    pub(super) fn record(&mut self, change: &TtlChange) {
        let entry = &change.entry;
        if self.is_complete || *entry < self.cursor {
            match change.kind {
                TtlChangeKind::Added => self.totals.add(entry, change.is_for_fields),
                TtlChangeKind::Removed | TtlChangeKind::Expired => {
                    self.totals.remove(entry, change.is_for_fields)
                }
            }
        }
    }

    /// Counts the next entries.
    pub(super) fn step(&mut self, table: &dyn Table, schedule: &Schedule) -> Result<(), ReadError> {
        let mut budget = STEP_BUDGET;
        for (slot, start) in schedule.slots_from(position(&self.cursor).0) {
            let (from, to) = (start.max(self.cursor.clone()), lower_bound(slot, u64::MAX));
            let page = table.range(&from, &to, budget)?;
            for entry in &page {
                self.totals.add(&entry.0, is_for_fields(entry));
            }
            self.cursor = match page.last() {
                Some((last, _)) if page.len() == budget => after(last),
                _ => lower_bound(slot + 1, 0),
            };
            budget = budget.saturating_sub(page.len() + SEEK_COST);
            if budget == 0 {
                return Ok(());
            }
        }
        self.is_complete = true;
        Ok(())
    }
}
