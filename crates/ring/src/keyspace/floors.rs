//! The flush watermarks ("floors") of keyspaces.
//!
//! A watermark is a hybrid time that never decreases. Any data written at or below it is deleted,
//! wherever it appears. FLUSHALL raises it. It is stored in the ring, so nodes with the same ring
//! agree on what is deleted. A dropped keyspace permanently has the maximum watermark, so its data
//! is freed in the same way as flushed data.
//!
//! The table also tells the replicas which keyspaces a restore has fenced.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Keyspace;
use super::staging::target_of;

#[doc(hidden)]
pub use crate::compat::keyspace_floors_names::*;

/// The watermark of a dropped keyspace. No write is above it.
pub const DROPPED: u64 = u64::MAX;

/// The non-zero flush watermarks. The table is small, cheap to clone and consulted for every entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FlushWatermarks(Arc<[Raised]>);

/// A range of keyspace numbers with the same watermark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Raised {
    first: u32,
    last: u32,
    floor: u64,
    is_fenced: bool,
}

impl FlushWatermarks {
    /// Extracts the watermarks from a keyspace table. An unlisted number below the highest belonged
    /// to a dropped keyspace. A number above the highest belongs to a later ring and has no
    /// watermark.
    pub(super) fn of_table(table: &BTreeMap<u32, Keyspace>) -> FlushWatermarks {
        let mut all = Vec::new();
        let mut next = 0;
        let fencing = table.values().filter(|it| it.fences_target && !it.dropped);
        let fenced = Vec::from_iter(fencing.filter_map(|it| target_of(&it.name)));
        for (number, keyspace) in table {
            if next < *number {
                push(&mut all, next, *number - 1, DROPPED);
            }
            let floor = if keyspace.dropped {
                DROPPED
            } else {
                keyspace.floor
            };
            if !keyspace.dropped && fenced.contains(&keyspace.name.as_str()) {
                all.push(Raised {
                    first: *number,
                    last: *number,
                    floor,
                    is_fenced: true,
                });
            } else {
                push(&mut all, *number, *number, floor);
            }
            next = number.saturating_add(1);
        }
        FlushWatermarks(all.into())
    }

    /// Returns the watermark of `keyspace`, or 0 if it was never flushed.
    pub fn of(&self, keyspace: u32) -> u64 {
        let mut floors = self.0.iter();
        let range = floors.find(|raised| (raised.first..=raised.last).contains(&keyspace));
        range.map_or(0, |raised| raised.floor)
    }

    /// Returns whether `keyspace` was dropped.
    pub fn is_dropped(&self, keyspace: u32) -> bool {
        self.of(keyspace) == DROPPED
    }

    /// Returns whether `keyspace` rejects writes, because a restore is about to replace it.
    #[doc(hidden)]
    pub fn is_fenced(&self, keyspace: u32) -> bool {
        let mut ranges = self.0.iter();
        ranges.any(|range| range.is_fenced && range.first == keyspace)
    }

    /// Returns the highest watermark of any keyspace that was not dropped.
    pub fn highest(&self) -> u64 {
        let floors = self.0.iter().map(|raised| raised.floor);
        floors.filter(|floor| *floor != DROPPED).max().unwrap_or(0)
    }

    /// Returns whether no keyspace was ever flushed or dropped, and none is fenced.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether both share one allocation, which is a cheap sufficient test for equality.
    pub fn is_same(&self, other: &FlushWatermarks) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

fn push(all: &mut Vec<Raised>, first: u32, last: u32, floor: u64) {
    match all.last_mut() {
        _ if floor == 0 => {}
        Some(before)
            if before.floor == floor
                && !before.is_fenced
                && before.last.checked_add(1) == Some(first) =>
        {
            before.last = last;
        }
        _ => all.push(Raised {
            first,
            last,
            floor,
            is_fenced: false,
        }),
    }
}
