//! The memory budget that the buffers of all connections share.
//!
//! A read of a collection in a quorum keyspace reserves room as its reply grows. The size of any
//! other reply is known only once its command has run. The node therefore reacts in steps:
//!
//! | use of the budget | reaction |
//! |---|---|
//! | half | a connection with unread replies starts no request, and batches of reads are split |
//! | all | a large request is rejected, and so is the large reply to a read |
//! | one and a half | the connections with the most unread output are closed |
//!
//! The last step is in [`crate::clients::output_limit`]. Queued messages count only towards that
//! step, so that the backlog of a slow subscriber does not fail the requests of other clients.
//!
//! **Invariant:** an error never replaces the reply to a command that may have written.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

pub(crate) use crate::clients::output_limit::FREE_BYTES;
use crate::stats::Stats;

/// Limit on a connection's unread replies while the budget has room.
pub(crate) const OUTPUT_BYTES: usize = 32 << 20;
/// A buffer that has grown beyond this size is not reused, because only its contents are counted.
pub(crate) const MAX_REUSED_BYTES: usize = 256 << 10;
/// The error for a request or a reply that does not fit.
pub(crate) const BUFFERS_FULL: &str =
    "BUSY this node's connection buffers are full; nothing was applied";

/// The part of the budget that one connection or task uses. Dropping it releases that part.
pub(crate) struct BufferShare {
    stats: Arc<Stats>,
    budget_bytes: usize,
    counted_bytes: usize,
}

impl BufferShare {
    pub(crate) fn new(stats: Arc<Stats>, budget_bytes: usize) -> BufferShare {
        BufferShare {
            stats,
            budget_bytes,
            counted_bytes: 0,
        }
    }

    /// Records the size of the owner's buffers, which replaces its reservations. The first
    /// [`FREE_BYTES`] are not counted, so that typical connections never touch the shared counter.
    pub(crate) fn record(&mut self, bytes: usize) {
        let bytes = bytes.saturating_sub(FREE_BYTES);
        if bytes != self.counted_bytes {
            // The addition wraps too, so this subtracts if the buffers have shrunk.
            self.stats
                .buffered
                .fetch_add(bytes.wrapping_sub(self.counted_bytes), Relaxed);
            self.counted_bytes = bytes;
        }
    }

    /// Reserves room for a reply until the next [`BufferShare::record`]. Returns whether it fits.
    #[inline]
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        if bytes <= FREE_BYTES {
            return true;
        }
        // A reply leaves room for smaller ones. One of any size fits into nearly empty buffers.
        let eighth = self.budget_bytes / 8;
        let needed = (bytes + bytes.min(eighth)).min(7 * eighth);
        let fits = |used| (used + needed <= self.budget_bytes).then_some(used + bytes);
        let is_reserved = self
            .stats
            .buffered
            .try_update(Relaxed, Relaxed, fits)
            .is_ok();
        if is_reserved {
            self.counted_bytes += bytes;
        }
        is_reserved
    }

    /// Raises the share to `bytes`, for a reply that is still being built. Returns whether that fits.
    pub(crate) fn try_grow(&mut self, bytes: usize) -> bool {
        let more = bytes.saturating_sub(FREE_BYTES + self.counted_bytes);
        if more == 0 {
            return true;
        }
        let limit = self.budget_bytes - bytes.min(self.budget_bytes / 8);
        let fits = |used: usize| Some(used + more).filter(|used| *used <= limit);
        let buffered = &self.stats.buffered;
        if bytes > self.max_bytes() || buffered.try_update(Relaxed, Relaxed, fits).is_err() {
            return false;
        }
        self.counted_bytes += more;
        true
    }

    /// Returns the size up to which a share can grow if there is no other.
    pub(crate) fn max_bytes(&self) -> usize {
        self.budget_bytes / 8 * 7
    }

    /// Takes over the reservation of `other`, until the next [`BufferShare::record`].
    pub(crate) fn absorb(&mut self, mut other: BufferShare) {
        self.counted_bytes += std::mem::take(&mut other.counted_bytes);
    }

    /// Returns whether there is room for `bytes` of replies that could also be requested later.
    pub(crate) fn may_read_ahead(&self, bytes: usize) -> bool {
        bytes <= FREE_BYTES || self.stats.buffered.load(Relaxed) + bytes <= self.budget_bytes / 2
    }
}

impl Drop for BufferShare {
    fn drop(&mut self) {
        self.record(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growing_replies_share_the_budget() {
        let stats = Arc::<Stats>::default();
        let [mut first, mut second, mut connection] =
            [(); 3].map(|()| BufferShare::new(stats.clone(), 96 << 20));
        assert!(first.try_grow(40 << 20) && second.try_grow(40 << 20));
        assert!(!first.try_grow(50 << 20));
        connection.absorb(second);
        assert!(!first.try_grow(50 << 20), "an unread reply still counts");
        connection.record(0);
        assert!(first.try_grow(84 << 20) && !first.try_grow(85 << 20));
        drop(first);
        assert_eq!(stats.buffered.load(Relaxed), 0);
    }

    #[test]
    fn large_replies_leave_room_for_smaller_ones() {
        let stats = Arc::<Stats>::default();
        let [mut slow, mut other] = [(); 2].map(|()| BufferShare::new(stats.clone(), 96 << 20));
        assert_eq!((0..80).filter(|_| slow.try_reserve(12 << 20)).count(), 7);
        assert!(other.try_reserve(1 << 20) && !other.may_read_ahead(1 << 20));
        drop(slow);
        assert!(other.try_reserve(200 << 20), "no size is rejected for good");
        assert!(other.try_reserve(FREE_BYTES) && !other.try_reserve(FREE_BYTES + 1));
        other.record(FREE_BYTES);
        assert_eq!(stats.buffered.load(Relaxed), 0);
    }
}
