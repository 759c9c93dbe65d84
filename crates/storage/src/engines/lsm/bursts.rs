//! Decides which compactions can wait during a burst of writes, because they get cheaper by waiting.
//!
//! A burst lasts while the WAL's memtables keep arriving. The postponed work runs when it ends, and
//! nothing is postponed on a low disk.

use std::time::Duration;

use super::garbage::Usage;
use crate::disk::headroom::Headroom;

/// A burst ends this long after its last flush.
pub(super) const BURST_GAP: Duration = Duration::from_secs(10);

/// Number of level-0 tables that start a compaction. A WAL segment yields one or two. The first
/// level below level 0 holds as many full tables.
pub(super) const L0_TABLES: u8 = 8;

/// Level 0 may collect this many times as many tables if they are small.
pub(super) const L0_BURST_FACTOR: u8 = 2;

/// Limits on the replaced values in blob files: in bytes, and as one part in this many of the free
/// space.
const MAX_STALE_BYTES: u64 = 1 << 30;
const STALE_FREE_SHARE: u64 = 32;

/// The sizes of level 0 and of the level that its compaction rewrites.
#[derive(Debug, Clone, Copy)]
pub(super) struct Level0 {
    pub(super) tables: usize,
    pub(super) bytes: u64,
    pub(super) next_level_bytes: u64,
}

impl Level0 {
    /// Returns whether the level is due, but small beside the next one. That is the rule with a
    /// small memory budget, and its compactions then make up most of the written bytes.
    pub(super) fn can_wait(self, headroom: Headroom) -> bool {
        let full_bytes = u64::from(L0_TABLES) * headroom.table_bytes();
        (L0_TABLES.into()..(L0_TABLES * L0_BURST_FACTOR).into()).contains(&self.tables)
            && self.next_level_bytes > headroom.table_bytes()
            && self.bytes < self.next_level_bytes.min(full_bytes)
            && !headroom.is_low()
    }
}

/// Returns whether only a limited amount of replaced values calls for a full compaction. It would
/// move the other values of their blob files, which the burst is likely to replace too.
pub(super) fn can_blobs_wait(usage: Usage, headroom: Headroom) -> bool {
    let other_garbage = Usage {
        stale_blob_bytes: 0,
        ..usage
    };
    usage.stale_blob_bytes < MAX_STALE_BYTES.min(headroom.free / STALE_FREE_SHARE)
        && !other_garbage.is_due()
        && !headroom.is_low()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free_mib: u64) -> Headroom {
        Headroom::new((free_mib << 20, 100 << 30), || 0)
    }

    #[test]
    fn level_0_waits_only_while_it_is_small_beside_a_large_level() {
        let can_wait = |tables, mib: u64, next_mib: u64, free_mib| {
            let level = Level0 {
                tables,
                bytes: mib << 20,
                next_level_bytes: next_mib << 20,
            };
            level.can_wait(disk(free_mib))
        };
        assert!(can_wait(8, 100, 250, 50_000) && can_wait(15, 200, 250, 50_000));
        assert!(!can_wait(16, 200, 250, 50_000), "too many tables");
        assert!(!can_wait(8, 256, 900, 50_000), "full tables");
        assert!(!can_wait(8, 1, 20, 50_000), "a cheap compaction");
        assert!(!can_wait(8, 100, 250, 500), "a low disk");
    }

    #[test]
    fn only_a_limited_amount_of_replaced_blobs_waits() {
        let usage = |stale_mib: u64, deleted_mib: u64| Usage {
            blob_bytes: (2 * stale_mib) << 20,
            stale_blob_bytes: stale_mib << 20,
            deleted_bytes: deleted_mib << 20,
            ..Usage::default()
        };
        assert!(can_blobs_wait(usage(500, 0), disk(90_000)));
        assert!(!can_blobs_wait(usage(1_024, 0), disk(90_000)));
        assert!(!can_blobs_wait(usage(500, 500), disk(90_000)));
        assert!(!can_blobs_wait(usage(500, 0), disk(10_000)));
        assert!(!can_blobs_wait(usage(10, 0), disk(500)));
    }
}
