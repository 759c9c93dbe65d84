//! The size of the output that the node holds for one client.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

/// A client is stalled once its socket has accepted no output for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// A queue whose messages have not reached the connection's output buffer yet.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OutputQueue {
    PubSub,
    Mailbox,
    Invalidations,
}

/// The order of eviction: the client with the highest rank is disconnected first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EvictionRank {
    is_stalled: bool,
    bytes: usize,
}

/// A client's unread output in bytes. Times are given as the age of the connection.
#[derive(Debug, Default)]
pub(crate) struct HeldOutput {
    /// The output in the connection's own buffers.
    unread: AtomicUsize,
    /// The shared messages that those buffers refer to.
    shared: AtomicUsize,
    /// Indexed by [`OutputQueue`].
    queued: [AtomicUsize; 3],
    largest_message: AtomicUsize,
    /// When the client counts as stalled; 0 while its socket accepts output.
    stalled_at_ms: AtomicU64,
}

impl HeldOutput {
    /// Returns the size of all output, including the messages that other clients also hold.
    pub(crate) fn total_bytes(&self) -> usize {
        self.unread_bytes() + self.message_bytes()
    }

    /// Returns the size of the output in the connection's own buffers.
    pub(crate) fn unread_bytes(&self) -> usize {
        self.unread.load(Relaxed)
    }

    /// Returns the size of the output outside those buffers.
    pub(super) fn message_bytes(&self) -> usize {
        self.shared.load(Relaxed) + self.queued_bytes()
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued.iter().map(|bytes| bytes.load(Relaxed)).sum()
    }

    /// Records the output that the connection has left unsent at the end of a turn.
    pub(crate) fn set_unsent(&self, own_bytes: usize, shared_bytes: usize) {
        self.unread.store(own_bytes, Relaxed);
        self.shared.store(shared_bytes, Relaxed);
    }

    /// Records that a shared message has moved from its queue to the output during a turn.
    pub(crate) fn add_shared(&self, bytes: usize) {
        self.shared.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn set_queued(&self, queue: OutputQueue, bytes: usize) {
        self.queued[queue as usize].store(bytes, Relaxed);
    }

    /// Records the size of a Pub/Sub message.
    pub(crate) fn record_message(&self, bytes: usize) {
        self.largest_message.fetch_max(bytes, Relaxed);
    }

    /// Records that the socket has accepted output.
    pub(crate) fn record_progress(&self) {
        self.stalled_at_ms.store(0, Relaxed);
    }

    /// Records that the socket is full.
    pub(crate) fn record_full_socket(&self, age: Duration) {
        if self.stalled_at_ms.load(Relaxed) == 0 {
            self.stalled_at_ms
                .store(millis(age + STALL_TIMEOUT), Relaxed);
        }
    }

    /// Ranks stalled clients above the others, and then by size. One message is left out of the
    /// size, because even the fastest subscriber holds that much.
    pub(super) fn eviction_rank(&self, age: Duration) -> EvictionRank {
        let backlog_bytes = self
            .message_bytes()
            .saturating_sub(self.largest_message.load(Relaxed));
        EvictionRank {
            is_stalled: (1..=millis(age)).contains(&self.stalled_at_ms.load(Relaxed)),
            bytes: self.unread_bytes() + backlog_bytes,
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_client_is_evicted_before_a_reader_that_holds_more() {
        let [small, large] = [1 << 20, 8 << 20].map(|bytes| {
            let output = HeldOutput::default();
            output.set_queued(OutputQueue::PubSub, bytes);
            output.record_full_socket(Duration::ZERO);
            output
        });
        assert!(large.eviction_rank(STALL_TIMEOUT) > small.eviction_rank(STALL_TIMEOUT));
        large.record_progress();
        large.record_full_socket(STALL_TIMEOUT);
        small.record_full_socket(STALL_TIMEOUT);
        assert!(small.eviction_rank(STALL_TIMEOUT) > large.eviction_rank(STALL_TIMEOUT));
    }
}
