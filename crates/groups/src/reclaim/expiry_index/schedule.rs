//! Tracks the times at which each slot's part of the expiry index may have entries.
//!
//! Reads stay within these intervals and only move forwards in them. They therefore do not return
//! to the tombstones of expired keys, and a short TTL does not cause a read across the tombstones
//! of distant TTLs that were replaced.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_types::reclaim::expiry_index::{lower_bound, position};

/// Maximum number of intervals per slot. Beyond that, the two closest are joined.
const MAX_INTERVALS: usize = 3;

/// An inclusive range of expiry times in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Interval {
    pub(super) first: u64,
    pub(super) last: u64,
}

#[derive(Debug, Clone, Default)]
struct SlotTimes {
    /// Disjoint, in order, and never empty.
    intervals: Vec<Interval>,
    /// The store key at which the first interval continues, if it was read only partly.
    resume: Option<Bytes>,
}

/// Where a slot's first interval continues after a read.
#[derive(Debug)]
pub(super) enum Progress {
    /// At this expiry time.
    At(u64),
    /// At this store key, because many entries may share one expiry time.
    From(Bytes),
    /// Nowhere: it has no more entries.
    Exhausted,
}

/// The intervals of all slots that may have entries.
#[derive(Debug, Clone, Default)]
pub(super) struct Schedule {
    slots: BTreeMap<u16, SlotTimes>,
    /// The earliest time of each slot, with the slot.
    queue: BTreeSet<(u64, u16)>,
}

impl Schedule {
    /// Returns a lower bound on all expiry times; `None` if there are no entries.
    pub(super) fn earliest(&self) -> Option<u64> {
        self.queue.first().map(|(time, _)| *time)
    }

    /// Returns the slots that may have entries up to `now_ms`, earliest first, each with the store
    /// key from which to read and its first interval.
    pub(super) fn due(&self, now_ms: u64) -> impl Iterator<Item = (u16, Bytes, Interval)> {
        let due = self.queue.range(..=(now_ms, u16::MAX));
        due.map(|(_, slot)| {
            let times = &self.slots[slot];
            (*slot, times.start(*slot), times.intervals[0])
        })
    }

    /// Returns the slots from `slot` on, each with the store key before its first entry.
    pub(super) fn slots_from(&self, slot: u16) -> impl Iterator<Item = (u16, Bytes)> {
        let slots = self.slots.range(slot..);
        slots.map(|(slot, times)| (*slot, times.start(*slot)))
    }

    /// Records that `slot` may have entries from `first` to `last`. Unless the slot is new, the two
    /// must be equal.
    pub(super) fn add(&mut self, slot: u16, first: u64, last: u64) {
        let times = self.slots.entry(slot).or_default();
        let earliest = times.intervals.first().map(|it| it.first);
        if earliest.is_none_or(|earliest| first <= earliest) {
            times.resume = None;
            if let Some(earliest) = earliest {
                self.queue.remove(&(earliest, slot));
            }
            self.queue.insert((first, slot));
        }
        let intervals = &mut times.intervals;
        let at = intervals.partition_point(|it| it.last < first);
        if intervals.get(at).is_some_and(|it| it.first <= first) {
            return;
        }
        intervals.insert(at, Interval { first, last });
        let gap = |at: &usize| intervals[*at].first - intervals[*at - 1].last;
        if intervals.len() > MAX_INTERVALS
            && let Some(at) = (1..intervals.len()).min_by_key(gap)
        {
            intervals[at - 1].last = intervals.remove(at).last;
        }
    }

    /// Records that the entries before `progress` in the first interval of `slot` are deleted.
    pub(super) fn advance(&mut self, slot: u16, progress: Progress) {
        let Some(times) = self.slots.get_mut(&slot) else {
            return;
        };
        self.queue.remove(&(times.intervals[0].first, slot));
        times.resume = None;
        match progress {
            Progress::At(time) => times.intervals[0].first = time,
            Progress::From(key) => {
                times.intervals[0].first = position(&key).1;
                times.resume = Some(key);
            }
            Progress::Exhausted => drop(times.intervals.remove(0)),
        }
        match times.intervals.first() {
            Some(interval) => drop(self.queue.insert((interval.first, slot))),
            None => drop(self.slots.remove(&slot)),
        }
    }

    /// Drops the slots from `at` onwards.
    pub(super) fn cut(&mut self, at: u16) {
        self.slots.split_off(&at);
        self.queue.retain(|(_, slot)| *slot < at);
    }
}

impl SlotTimes {
    fn start(&self, slot: u16) -> Bytes {
        let resume = self.resume.clone();
        resume.unwrap_or_else(|| lower_bound(slot, self.intervals[0].first))
    }
}
