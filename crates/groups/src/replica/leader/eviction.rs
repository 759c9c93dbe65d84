//! Enforces `maxmemory` on the leader: tracks accesses and times the steps of the [`Evictor`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::keyspace::Eviction;
use rkv_types::reclaim::access::{AccessTable, KeyHash};
use rkv_types::reclaim::footprint::{SizeChange, size_changes};
use rkv_types::{ReadError, Write};

use crate::evaluate::memory_status::MemoryStatus;
use crate::evaluate::outcome::Outcome;
use crate::reclaim::eviction::{Evictor, Victim};
use crate::store::overlay::Layered;

/// Maximum capacity of a shard's access table, which then takes 32 MiB.
const MAX_TRACKED_KEYS: usize = 3 << 19;
/// The same in a keyspace with the default settings, where it serves only OBJECT IDLETIME. The
/// table then takes 256 KiB, and stays in the CPU's cache.
const DEFAULT_TRACKED_KEYS: usize = 3 << 12;

/// The facts about a shard, other than its size, that decide whether it must evict.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pressure {
    pub(super) keys: u64,
    /// Whether deleted collections are about to free space.
    pub(super) is_purging: bool,
    /// Nothing is evicted during an import, from a mirror or behind a fence.
    pub(super) is_importing: bool,
}

/// A leader's eviction state and the timing of its steps.
#[derive(Debug, Default)]
pub(super) struct LeaderEviction {
    /// `None` without a limit.
    evictor: Option<Evictor>,
    /// `None` for a state machine.
    accesses: Option<Arc<AccessTable>>,
    /// When to take the next background step.
    due: Option<u64>,
    paused_until: u64,
    /// The log index of the last deletions. The next background step waits until they are applied.
    appended: u64,
}

impl LeaderEviction {
    pub(super) fn accesses(&self) -> Option<&Arc<AccessTable>> {
        self.accesses.as_ref()
    }

    /// Adapts to the settings, the slots and the number of keys.
    pub(super) fn follow(
        &mut self,
        settings: Eviction,
        slots: Range<u16>,
        keys: u64,
        now_ms: impl Fn() -> u64,
    ) {
        self.size_accesses(settings, keys as usize, now_ms);
        if settings.maxmemory == 0 {
            return self.evictor = None;
        }
        let new = || Evictor::new(settings, slots.clone());
        self.evictor.get_or_insert_with(new).follow(settings, slots);
    }

    /// Creates or resizes the access table for this number of keys.
    fn size_accesses(&mut self, settings: Eviction, keys: usize, now_ms: impl Fn() -> u64) {
        let new = || Arc::new(AccessTable::new(now_ms()));
        let table = self.accesses.get_or_insert_with(new);
        let max = match settings.is_default() {
            true => DEFAULT_TRACKED_KEYS,
            false => MAX_TRACKED_KEYS,
        };
        let (capacity, is_lfu) = (
            keys.max(table.capacity()).min(max),
            settings.policy.is_lfu(),
        );
        if (capacity, is_lfu) != (table.capacity(), table.counts_frequency()) {
            *table = Arc::new(table.resized(capacity, is_lfu, now_ms()));
        }
    }

    /// Accounts for an appended entry. `sizes` is `None` if its writes were not measured.
    pub(super) fn record(&mut self, outcome: &Outcome, sizes: Option<&[SizeChange]>) {
        let Some(evictor) = &mut self.evictor else {
            return;
        };
        if outcome.empties {
            evictor.ledger.clear();
        }
        match sizes {
            Some(sizes) => evictor.ledger.record(sizes),
            None if outcome.writes.is_empty() => {}
            None => evictor.restart(),
        }
    }

    /// Forgets the accesses to expired keys.
    pub(super) fn forget(&self, keys: &[Bytes]) {
        if let Some(accesses) = &self.accesses {
            keys.iter().for_each(|it| accesses.remove(KeyHash::of(it)));
        }
    }

    /// Measures writes that are about to be added to `table`. `None` without a limit, or if a read
    /// fails.
    pub(super) fn measure(&self, table: &Layered<'_>, writes: &[Write]) -> Option<Vec<SizeChange>> {
        self.evictor.as_ref()?;
        size_changes(table, writes).ok()
    }

    fn must_evict(&self, pressure: Pressure) -> bool {
        let evictor = self.evictor.as_ref().filter(|_| !pressure.is_importing);
        evictor.is_some_and(|it| it.must_evict(pressure.keys, pressure.is_purging))
    }

    fn is_measuring(&self) -> bool {
        let evictor = self.evictor.as_ref();
        evictor.is_some_and(|it| !it.ledger.is_complete())
    }

    /// Returns whether requests that add data must wait until eviction has caught up.
    pub(super) fn is_behind(&self, pressure: Pressure) -> bool {
        let evictor = self.evictor.as_ref().filter(|_| !pressure.is_importing);
        evictor.is_some_and(|it| it.is_behind(pressure.keys))
    }

    /// Fills in the shard's usage, if it has a limit.
    pub(super) fn describe(&self, status: &mut MemoryStatus, pressure: Pressure) {
        if let Some(evictor) = &self.evictor {
            status.used_bytes = evictor.ledger.used_bytes();
            status.is_out_of_memory = evictor.is_out_of_memory(pressure.keys);
            status.is_busy = self.is_measuring() || self.must_evict(pressure);
        }
    }

    /// Returns whether a write should be preceded by a step.
    pub(super) fn is_urgent(&self, now: u64, pressure: Pressure) -> bool {
        self.must_evict(pressure) && self.paused_until <= now
    }

    pub(super) fn due(&self) -> Option<u64> {
        self.due
    }

    /// Sets the timer for the next background step, which is not before `earliest`.
    pub(super) fn schedule(
        &mut self,
        earliest: u64,
        applied_index: u64,
        may_write: bool,
        pressure: Pressure,
    ) {
        let may_evict = may_write && self.appended <= applied_index;
        let has_work = self.is_measuring() || may_evict && self.must_evict(pressure);
        self.due = has_work.then_some(self.paused_until.max(earliest));
    }

    pub(super) fn pause_until(&mut self, until: u64) {
        self.paused_until = until;
    }

    /// Returns a copy on which [`LeaderEviction::choose_victims`] reads what it next will on this.
    pub(super) fn plan_step(&mut self) -> LeaderEviction {
        LeaderEviction {
            evictor: self.evictor.as_mut().map(Evictor::plan_step),
            accesses: self.accesses.clone(),
            ..LeaderEviction::default()
        }
    }

    /// Measures the next entries or, once all are counted, returns the next victims.
    pub(super) fn choose_victims(
        &mut self,
        table: &Layered<'_>,
        keys: u64,
        now_ms: u64,
    ) -> Result<Vec<Victim>, ReadError> {
        match (&mut self.evictor, &self.accesses) {
            (Some(evictor), Some(accesses)) if evictor.ledger.is_complete() => {
                evictor.choose(table, accesses, keys, now_ms)
            }
            (Some(evictor), _) => evictor.ledger.step(table).map(|()| Vec::new()),
            (None, _) => Ok(Vec::new()),
        }
    }

    /// Records that deletions have been appended at `index`.
    pub(super) fn record_step(&mut self, index: u64) {
        self.appended = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn shard_is_measured_only_while_it_has_a_limit() {
        let (state, mut eviction) = (TestNode::new().empty_state(), LeaderEviction::default());
        let due = |eviction: &mut LeaderEviction, maxmemory| {
            let settings = Eviction {
                maxmemory,
                ..Eviction::default()
            };
            eviction.follow(settings, 0..10, 0, || 0);
            eviction.schedule(50, 0, true, Pressure::default());
            eviction.due()
        };
        assert_eq!(
            (due(&mut eviction, 0), due(&mut eviction, 1 << 20)),
            (None, Some(50))
        );
        let victims = state.read_under(&state.fresh, |table| eviction.choose_victims(table, 0, 0));
        assert!(victims.unwrap().is_empty());
        assert_eq!(due(&mut eviction, 1 << 20), None);
    }
}
