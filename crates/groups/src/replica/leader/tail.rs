//! The state of a leader's shard as of the last appended entry.

use rkv_types::{Format, Write};

use crate::job::Unapplied;
use crate::shard::Shard;
use crate::state::State;
use crate::store::overlay::{LargeRuns, Layer, Layered};

/// What the applied state will be once all appended entries are applied.
pub(crate) struct LogTail {
    /// Appended but unapplied writes.
    pub(super) unapplied: Unapplied,
    /// The shard as of the last appended entry.
    pub(super) shard: Shard,
    /// Whether an import is in progress as of the last appended entry; see
    /// [`crate::evaluate::import`].
    pub(super) is_importing: bool,
    /// Whether the keys belong to a state machine, possibly in unapplied entries, and not to Redis.
    pub(crate) has_machine: bool,
}

impl LogTail {
    pub(super) fn new(state: &State) -> LogTail {
        LogTail {
            unapplied: Unapplied {
                layer: Layer::default(),
                keys: state.applied.keys,
                last_id: state.applied.last_id,
            },
            shard: state.shard.clone(),
            is_importing: state.may_be_importing(),
            has_machine: state.running.is_some(),
        }
    }

    /// Reads the keys as of the last appended entry.
    pub(super) fn read<T>(&self, state: &State, read: impl FnOnce(&Layered<'_>) -> T) -> T {
        state.read_under(&self.unapplied.layer, read)
    }

    pub(crate) fn unapplied_writes(&self) -> &Layer {
        &self.unapplied.layer
    }

    /// Returns the number of keys as of the last appended entry.
    pub(crate) fn keys(&self) -> i64 {
        self.unapplied.keys
    }

    pub(super) fn key_count(&self) -> u64 {
        u64::try_from(self.keys()).unwrap_or(0)
    }

    /// Returns the data format as of the last appended entry.
    pub(crate) fn format(&self) -> Format {
        self.shard.format()
    }

    /// Returns whether the leader may delete or move data. A mirror receives such writes from its
    /// source, and a fenced shard must stay equal to its mirror.
    pub(super) fn owns_data(&self) -> bool {
        self.shard.mirror.is_writable()
    }

    /// Takes the writes from the evaluation of the entry at `index`, which saves decoding them.
    pub(crate) fn take_writes(&mut self, index: u64) -> Option<Vec<Write>> {
        self.unapplied.layer.take(index)
    }

    /// Forgets the writes up to `index`, which the applied state now has.
    pub(crate) fn drop_writes_through(&mut self, index: u64) -> LargeRuns {
        self.unapplied.layer.drop_through(index)
    }

    /// Updates a state machine's key count, which is known only once its commands are applied.
    pub(crate) fn update_machine_keys(&mut self, applied_keys: i64, has_unapplied: bool) {
        if self.has_machine {
            // Unapplied entries may add keys.
            self.unapplied.keys = applied_keys.max(i64::from(has_unapplied));
        }
    }

    /// Returns the middle of the shard's slot range; `None` if it has only one slot.
    pub(crate) fn middle_of_slots(&self) -> Option<u16> {
        let slots = self.shard.slots();
        Some(slots.start.midpoint(slots.end)).filter(|at| *at > slots.start)
    }

    /// Returns the data time up to which keys are deleted. Without that right, the leader still loads
    /// and counts the index.
    pub(super) fn expiry_clock_ms(&self, log_ms: u64) -> u64 {
        match self.owns_data() {
            true => self.shard.mirror.data_ms(log_ms),
            false => 0,
        }
    }

    /// Returns the progress of the index's backfill, while it is incomplete.
    pub(crate) fn indexed_percent(&self) -> Option<u8> {
        let shard =
            Some(&self.shard).filter(|it| !self.has_machine && it.format() >= Format::V2)?;
        let done = usize::from(shard.first_unindexed()? - shard.first);
        u8::try_from(100 * done / shard.slots().len()).ok()
    }
}
