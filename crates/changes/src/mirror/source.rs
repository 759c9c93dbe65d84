//! The facts about a source that its entries and records do not contain.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::error::MirrorError;
use super::protocol::{ShardStatus, Slots, overlap};
use super::shards::{Status, check_upgraded, status};
use crate::Transport;

/// Data times that differ by at most this much count as the same clock.
pub(super) const MAX_SKEW_MS: u64 = 2_000;

/// Describes the source of a mirror. By default it may split, and its times are Unix times.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// Whether its transactions and collections may span slots.
    pub needs_single_shard: bool,
    clocks: Vec<ShardClock>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardClock {
    slots: Slots,
    /// The shard's data time when it was described.
    pub(super) data_ms: u64,
    /// Its data time minus Unix time.
    offset_ms: i64,
}

/// Describes a keyspace. Call this before taking the start of a base.
pub async fn describe(source: &Arc<dyn Transport>) -> Result<Source, MirrorError> {
    Source::of(&status(source).await?)
}

impl Source {
    /// Fails while the keyspace cannot be copied.
    pub(super) fn of(status: &Status) -> Result<Source, MirrorError> {
        status.shards.iter().try_for_each(check_upgraded)?;
        if status.states().any(|state| state.is_partial()) {
            return Err(MirrorError::unavailable(
                "the source keyspace is still being loaded or restored",
            ));
        }
        let clock = |shard: &ShardStatus| ShardClock {
            slots: shard.slots,
            data_ms: shard.data_ms(),
            offset_ms: shard.clock_offset_ms.saturating_add(shard.state.shift_ms),
        };
        Ok(Source {
            needs_single_shard: status.shards.iter().any(|shard| shard.spans_slots),
            clocks: status.shards.iter().map(clock).collect(),
        })
    }

    /// Returns the clock for a copy of `slots`. If the source's shards disagree by more than skew,
    /// it is an early one, because a key that expires late does less harm.
    pub(super) fn clock(&self, slots: Slots) -> Option<ShardClock> {
        let clocks = self
            .clocks
            .iter()
            .filter(|it| overlap(it.slots, slots).is_some());
        let limit_ms = clocks
            .clone()
            .map(|it| it.data_ms)
            .min()?
            .saturating_add(MAX_SKEW_MS);
        clocks
            .filter(|it| it.data_ms <= limit_ms)
            .max_by_key(|it| it.data_ms)
            .copied()
    }

    /// Returns the shift with which `target` reads the stored times as the same Unix times.
    pub(super) fn shift_for(&self, target: &ShardStatus) -> i64 {
        let offset_ms = self.clock(target.slots).map_or(0, |it| it.offset_ms);
        offset_ms.saturating_sub(target.clock_offset_ms)
    }

    /// Returns a new shift for a shard whose data time certainly differs from the source's. The
    /// shard was read `before` and `after` the source, so slow requests cause no correction.
    pub(super) fn corrected_shift(&self, before: &ShardStatus, after: &ShardStatus) -> Option<i64> {
        let source_ms = self.clock(after.slots)?.data_ms;
        let plausible = before.data_ms().saturating_sub(MAX_SKEW_MS)
            ..=after.data_ms().saturating_add(MAX_SKEW_MS);
        (!plausible.contains(&source_ms))
            .then(|| source_ms.wrapping_sub(after.log_ms).cast_signed())
    }
}
