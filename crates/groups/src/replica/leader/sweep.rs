//! Purges the elements of large deleted collections, one page per log entry.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use rkv_types::store::key_layout::slot_of;
use rkv_types::{KeyPrefix, Table as _};

use crate::evaluate::outcome::Outcome;
use crate::job::Unapplied;
use crate::reclaim::slot_scan::visit_used;
use crate::replica::context::SharedStorage;
use crate::shard::Shard;
use crate::state::State;
use crate::store::overlay::Layered;

/// Maximum number of elements deleted by one log entry.
const PAGE: usize = 256;
/// Number of slots per step in which a new leader looks for unfinished purges.
const MAX_SLOTS_PER_STEP: usize = 1_024;
/// The same on a slow disk, where their blocks must stay cached after the dry run.
const MAX_SLOTS_PER_SLOW_STEP: usize = 128;

/// The pending purges.
#[derive(Default)]
pub(super) struct Sweep {
    /// The marker keys of deleted collections.
    markers: VecDeque<Bytes>,
    /// The next slot to scan.
    slot: u16,
    /// The log index of the last page.
    last_page: Option<u64>,
}

impl Sweep {
    /// Returns whether all slots have been scanned and nothing is left to purge.
    pub(super) fn is_idle(&self, shard: &Shard) -> bool {
        self.markers.is_empty() && self.slot >= shard.slots().end
    }

    /// Returns the number of deleted collections and ranges that have yet to be purged.
    pub(super) fn backlog(&self) -> usize {
        self.markers.len()
    }

    pub(super) fn add(&mut self, markers: Vec<Bytes>) {
        self.markers.extend(markers);
    }

    /// Drops the slots from `at` onwards after a split. The new group scans them itself.
    pub(super) fn cut(&mut self, at: u16) {
        self.markers.retain(|marker| slot_of(marker).0 < at);
        // A later merge brings these slots back, with markers that are not known here.
        self.slot = self.slot.min(at);
    }

    /// Returns the marker of the purge that may continue now.
    fn next_marker(&self, state: &State, storage: &SharedStorage) -> Option<&Bytes> {
        let is_applied = self
            .last_page
            .is_none_or(|index| index <= state.applied.index);
        let marker = self.markers.front().filter(|_| is_applied)?;
        // A snapshot would have to keep the deleted entries in memory.
        let (slot, _) = slot_of(marker);
        (!storage.lock().frozen.covers(&state.prefix_map, slot)).then_some(marker)
    }

    /// Returns a function that reads as [`Sweep::next_page`] will; `None` if that has nothing to do.
    pub(super) fn reads_of_next_page(
        &self,
        state: &State,
        storage: &SharedStorage,
    ) -> Option<impl FnOnce(&Layered<'_>) + use<>> {
        let marker = self.next_marker(state, storage)?.clone();
        Some(move |table: &Layered<'_>| drop(rkv_types::sweep(table, &marker, PAGE)))
    }

    /// The same for [`Sweep::find_unfinished`].
    pub(super) fn reads_of_next_scan(
        &self,
        slots: Range<u16>,
    ) -> Option<impl FnOnce(&Layered<'_>) + use<>> {
        let mut copy = Sweep {
            slot: self.slot,
            ..Sweep::default()
        };
        (self.slot < slots.end).then_some(move |table: &Layered<'_>| copy.scan(slots, table))
    }

    /// Returns the deletions of the next page, once the previous one has been applied.
    pub(super) fn next_page(
        &mut self,
        unapplied: &Unapplied,
        state: &State,
        storage: &SharedStorage,
    ) -> Option<Outcome> {
        let marker = self.next_marker(state, storage)?;
        match state.read_under(&unapplied.layer, |table| {
            rkv_types::sweep(table, marker, PAGE)
        }) {
            Ok(writes) if writes.is_empty() => drop(self.markers.pop_front()),
            Ok(writes) => {
                return Some(Outcome {
                    last_id: unapplied.last_id,
                    writes,
                    ..Outcome::default()
                });
            }
            Err(error) => {
                tracing::warn!(
                    target: "rkv_groups::replica::sweep",
                    %error, "failed to purge a deleted collection; will retry"
                )
            }
        }
        None
    }

    /// Records that the page has been appended at `index`.
    pub(super) fn record_page(&mut self, index: u64) {
        self.last_page = Some(index);
    }

    /// Scans the next slots for purges that an earlier leader did not finish.
    pub(super) fn find_unfinished(&mut self, slots: Range<u16>, state: &State) {
        let (layers, stored) = (&[&state.fresh], state.table());
        self.scan(slots, &Layered { layers, stored });
    }

    fn scan(&mut self, slots: Range<u16>, table: &Layered<'_>) {
        let first = self.slot.max(slots.start);
        let max_slots = match table.stored.store.fetcher() {
            Some(_) => MAX_SLOTS_PER_SLOW_STEP,
            None => MAX_SLOTS_PER_STEP,
        };
        let next_used = |slot| table.next_used_slot(slot);
        let end = visit_used(first..slots.end, max_slots, next_used, |slot| {
            let (from, to) = rkv_types::notes(KeyPrefix::default(), slot);
            for (marker, _) in table.range(&from, &to, PAGE)? {
                if !self.markers.contains(&marker) {
                    self.markers.push_back(marker);
                }
            }
            Ok(())
        });
        match end {
            Ok(end) => self.slot = end,
            Err(error) => {
                tracing::warn!(
                    target: "rkv_groups::replica::sweep",
                    %error, "failed to scan for deleted collections; will retry"
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn slots_that_return_after_a_split_are_scanned_again() {
        let (state, mut sweep) = (TestNode::new().empty_state(), Sweep::default());
        sweep.find_unfinished(0..100, &state);
        assert!(sweep.is_idle(&Shard::of(0..100)));
        sweep.cut(50);
        assert!(sweep.is_idle(&Shard::of(0..50)) && !sweep.is_idle(&Shard::of(0..100)));
    }
}
