//! Purges the elements of large deleted collections, one page per log entry.

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_raft::{Event, Proposal, RequestId};
use rkv_types::key_layout::slot_of;
use rkv_types::{KeyPrefix, ReadError, Table};

use crate::evaluate::outcome::Outcome;
use crate::reclaim::slot_scan::visit_used;
use crate::replica::{Replica, ReplicaContext};
use crate::shard::Shard;
use crate::store::overlay::Layered;

/// Maximum number of elements deleted by one log entry.
const PAGE: usize = 256;
/// Number of slots per step in which a new leader looks for unfinished purges.
const MAX_SLOTS_PER_STEP: usize = 1_024;

/// The pending purges.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The marker keys of deleted collections.
    pub(crate) notes: VecDeque<Bytes>,
    /// The next slot to scan.
    slot: u16,
    /// The log index of the last page, until it is applied.
    in_flight: Option<u64>,
}

impl Sweep {
    /// Returns whether all slots have been scanned and nothing is left to purge.
    pub(crate) fn rests(&self, shard: &Shard) -> bool {
        self.notes.is_empty() && self.slot >= shard.slots().end
    }

    /// Drops the slots from `at` onwards after a split. The new group scans them itself.
    pub(crate) fn cut(&mut self, at: u16) {
        self.notes.retain(|note| slot_of(note).0 < at);
        // A later merge brings these slots back, with markers that are not known here.
        self.slot = self.slot.min(at);
    }
}

impl Replica {
    /// Returns the number of deleted collections and ranges that this leader has yet to purge.
    pub(crate) fn pending_purges(&self) -> usize {
        let leader_state = self.leader_state.as_ref();
        leader_state.map_or(0, |it| it.sweep.notes.len())
    }

    /// Logs the next page once the previous one has been applied.
    pub(crate) fn sweep(&mut self, env: &mut ReplicaContext<'_>) {
        let applied = self.state.applied.index;
        let Some(leader_state) = self.leader_state.as_mut().filter(|it| it.may_write()) else {
            return;
        };
        leader_state
            .sweep
            .in_flight
            .take_if(|index| *index <= applied);
        if leader_state.sweep.in_flight.is_some() {
            return;
        }
        let Some(note) = leader_state.sweep.notes.front().cloned() else {
            return;
        };
        // A snapshot would have to keep the deleted entries in memory.
        if env.frozen.covers(&self.state.prefix_map, slot_of(&note).0) {
            return;
        }
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let writes = match rkv_types::sweep(&Layered { layers, stored }, &note, PAGE) {
            Ok(writes) => writes,
            Err(error) => {
                return tracing::warn!(%error, "failed to purge a deleted collection; will retry");
            }
        };
        if writes.is_empty() {
            leader_state.sweep.notes.pop_front();
            return;
        }
        let outcome = Outcome {
            last_id: leader_state.above.last_id,
            writes,
            ..Outcome::default()
        };
        let (id, body) = (None, outcome.encode());
        let before = self.group.last();
        let proposal = Proposal::Command { id, body };
        // No client waits for this proposal.
        let request = RequestId(0);
        self.take(env.now, Event::Propose { request, proposal });
        let index = self.group.last();
        if let Some(leader_state) = self.leader_state.as_mut().filter(|_| index > before) {
            leader_state.has_swept(index, outcome, &self.state);
            leader_state.sweep.in_flight = Some(index);
        }
    }

    /// Scans for purges that an earlier leader did not finish.
    pub(crate) fn look_for_dropped(&mut self) {
        if let Err(error) = self.find_dropped() {
            tracing::warn!(%error, "failed to scan for deleted collections; will retry");
        }
    }

    fn find_dropped(&mut self) -> Result<(), ReadError> {
        let Some(leader_state) = &mut self.leader_state else {
            return Ok(());
        };
        let slots = leader_state.shard.slots();
        let first = leader_state.sweep.slot.max(slots.start);
        let (layers, stored) = (&[&self.state.fresh], self.state.table());
        let next_used = |slot| Layered { layers, stored }.next_used_slot(slot);
        let end = visit_used(first..slots.end, MAX_SLOTS_PER_STEP, next_used, |slot| {
            let (from, to) = rkv_types::notes(KeyPrefix::default(), slot);
            let found = stored.range(&from, &to, PAGE)?;
            let known = &mut leader_state.sweep.notes;
            for (note, _) in found {
                if !known.contains(&note) {
                    known.push_back(note);
                }
            }
            Ok(())
        })?;
        leader_state.sweep.slot = end;
        Ok(())
    }
}
