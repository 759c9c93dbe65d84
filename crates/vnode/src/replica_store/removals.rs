//! The slots in which elements have been removed from collections.
//!
//! The key counts include every metadata record, even if all its elements were removed. A count of
//! the keys searches these slots for such records, and need not read the others.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use rkv_messages::message::{RemovalSlots, Span};
use rkv_quorum::clock::Timestamp;
use rkv_storage::StoreKey;
use serde::{Deserialize, Serialize};

use crate::service::EntryMeta;

/// Slots at most this far apart are reported as one range, which bounds the size of a report and
/// the round trips of a search.
const MAX_GAP_SLOTS: u16 = 16;

/// The element tombstones of a replica, by keyspace and slot.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Removals(BTreeMap<(u32, u16), SlotRemovals>);

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct SlotRemovals {
    tombstones: u64,
    /// Whether a reaping scan has ended since the last tombstone was removed.
    has_outlived_scan: bool,
}

impl Removals {
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], meta: &EntryMeta) {
        if let Some(location) = location_of_removal(key, meta) {
            let slot = self.0.entry(location).or_default();
            slot.tombstones += 1;
            slot.has_outlived_scan = false;
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, key: &[u8], meta: &EntryMeta) {
        if let Some(slot) = location_of_removal(key, meta).and_then(|it| self.0.get_mut(&it)) {
            slot.tombstones = slot.tombstones.saturating_sub(1);
        }
    }

    /// Forgets the slots that have had no tombstone for a whole reaping scan. An emptied
    /// collection's record is reaped only by the scan after that of its elements.
    pub(super) fn end_reaping_scan(&mut self) {
        self.0.retain(|_, slot| {
            slot.tombstones > 0 || !std::mem::replace(&mut slot.has_outlived_scan, true)
        });
    }

    /// Adds the part of `other` that is in `slots`.
    pub(super) fn inherit(&mut self, other: &Removals, slots: RangeInclusive<u16>) {
        let inherited = other.0.iter().filter(|((_, slot), _)| slots.contains(slot));
        self.0.extend(inherited);
    }

    pub(super) fn report(&self) -> Vec<RemovalSlots> {
        let mut ranges = Vec::<RemovalSlots>::new();
        for &(keyspace, slot) in self.0.keys() {
            match ranges.last_mut() {
                Some(last)
                    if last.keyspace == keyspace && slot - last.slots.last <= MAX_GAP_SLOTS =>
                {
                    last.slots.last = slot;
                }
                _ => ranges.push(RemovalSlots {
                    keyspace,
                    slots: Span {
                        first: slot,
                        last: slot,
                    },
                }),
            }
        }
        ranges
    }
}

/// Returns the keyspace and the slot of an element's tombstone. `None` for other entries, and for
/// an element that was purged with its collection, whose deletion is later than its last write.
#[inline]
fn location_of_removal(key: &[u8], meta: &EntryMeta) -> Option<(u32, u16)> {
    let is_removal = meta.trace_ms? <= Timestamp::last_of(meta.newest).wall_ms();
    if !is_removal || !StoreKey::is_part(key) {
        return None;
    }
    StoreKey::keyspace_of(key).zip(StoreKey::slot_of(key))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rkv_storage::Space;

    use super::*;

    const REMOVED: EntryMeta = EntryMeta {
        digest: 0,
        newest: 5 << 16,
        is_value: false,
        ends_ms: None,
        trace_ms: Some(5),
        buries: 0,
        needs_parts: false,
    };

    fn element(keyspace: u32, slot: u16) -> Bytes {
        let collection = StoreKey::entry(Space::Data, 1, slot, keyspace, b"k");
        StoreKey::part(&collection, 1, b"field")
    }

    fn ranges(removals: &Removals) -> Vec<(u32, u16, u16)> {
        let report = removals.report().into_iter();
        Vec::from_iter(report.map(|it| (it.keyspace, it.slots.first, it.slots.last)))
    }

    #[test]
    fn nearby_slots_with_removals_share_a_range() {
        let mut removals = Removals::default();
        for (keyspace, slot) in [(0, 3), (0, 10), (0, 100), (7, 1)] {
            removals.add(&element(keyspace, slot), &REMOVED);
        }
        for trace_ms in [None, Some(6)] {
            removals.add(
                &element(0, 200),
                &EntryMeta {
                    trace_ms,
                    ..REMOVED
                },
            );
        }
        assert_eq!(ranges(&removals), [(0, 3, 10), (0, 100, 100), (7, 1, 1)]);
    }

    #[test]
    fn slot_is_reported_until_the_scan_that_reaps_its_records() {
        let mut removals = Removals::default();
        removals.add(&element(0, 3), &REMOVED);
        removals.end_reaping_scan();
        removals.remove(&element(0, 3), &REMOVED);
        removals.end_reaping_scan();
        assert_eq!(ranges(&removals), [(0, 3, 3)]);
        removals.end_reaping_scan();
        assert_eq!(ranges(&removals), []);
    }
}
