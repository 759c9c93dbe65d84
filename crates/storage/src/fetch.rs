//! Overlaps the reads of a slow disk, without making the store's users asynchronous.
//!
//! ```text
//! request --> reads are fast, or its entries are cached --> executes
//!    |                                                         ^
//!    +--> Fetch --> reader threads fill the caches --> done ---+
//! ```
//!
//! **Invariant:** a fetch changes only the caches and returns no data. The read that follows it is an
//! ordinary one, and reports any error. The caches retain the entries for it, within a limit.
//!
//! - `latency`: decides whether reads are slow.
//! - `pool`: the reader threads.
//! - `read_ahead`: lets a background job wait for its next page.
//! - `cold_store`: a store for the tests of other crates.

mod cold_store;
pub(crate) mod latency;
pub(crate) mod pool;
mod read_ahead;

use bytes::Bytes;

use crate::backend::page::{Direction, PageLimit};
use crate::backend::span::{Caching, RangeCursor, Span, SpanRequest};
use crate::error::Error;

#[doc(hidden)]
pub use cold_store::ColdStore;
pub use read_ahead::ReadAhead;

/// The number of the engine's tombstones after which the fetch of a range ends.
const MAX_SKIPPED_ENTRIES: usize = 4_096;

/// The memory of the fetched entries that requests have yet to use, at which no more are admitted.
pub(crate) const MAX_AWAITED_BYTES: usize = 16 << 20;

/// A read whose data should be cached.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Read {
    /// The lookup of a key.
    Key(Bytes),
    /// The first entries of a range.
    Range(Box<RangeRead>),
}

/// The arguments of a range read.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RangeRead {
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    direction: Direction,
    entries: usize,
    bytes: usize,
    caching: Caching,
}

impl Read {
    /// Returns the read of a [page](crate::Store::page).
    pub fn page(start: &Bytes, end: &Bytes, entries: usize, bytes: usize) -> Read {
        Read::Range(Box::new(RangeRead {
            start: start.clone(),
            end: end.clone(),
            direction: Direction::Forward,
            entries,
            bytes,
            caching: Caching::Bypass,
        }))
    }

    /// Returns the keys among which a range read stays.
    pub fn range(&self) -> Option<std::ops::Range<Bytes>> {
        match self {
            Read::Key(_) => None,
            Read::Range(range) => Some(range.start.clone()..range.end.clone()),
        }
    }

    /// Returns the read of a span.
    pub fn span(request: SpanRequest<'_>) -> Read {
        Read::Range(Box::new(RangeRead {
            start: Bytes::copy_from_slice(request.start),
            end: Bytes::copy_from_slice(request.end),
            direction: request.direction,
            entries: request.limit.entries,
            bytes: request.limit.bytes,
            caching: request.caching,
        }))
    }
}

impl RangeRead {
    /// Reads the entries with `read_span`, and discards them.
    pub(crate) fn perform(
        &self,
        read_span: impl Fn(SpanRequest<'_>, &mut Span) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut cursor = RangeCursor::new(&self.start, &self.end, self.direction, self.caching);
        let mut left = PageLimit {
            entries: self.entries,
            bytes: self.bytes,
        };
        let mut skipped = 0;
        while left.entries > 0 && skipped < MAX_SKIPPED_ENTRIES {
            cursor.limit_bytes(left.bytes);
            let Some(span) = cursor.read(left.entries, &read_span)? else {
                break;
            };
            skipped += span.skipped();
            for at in 0..span.len() {
                if left.entries > 0 {
                    left.take_bytes(span.key(at).len() + span.value(at).len());
                }
            }
        }
        Ok(())
    }
}

/// The queue in which a fetch waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// A client waits for it.
    Request,
    /// A transfer, a repair or a scan waits for it.
    Background,
}

/// Reads that run concurrently and in any order.
pub struct Fetch {
    /// The reads.
    pub reads: Vec<Read>,
    /// Their priority.
    pub priority: Priority,
    /// The memory of a request that waits for the fetch, such as its value.
    pub held_bytes: usize,
    /// Called after the last read, even if some have failed or the store has closed. It may run on
    /// any thread, including the one that submits the fetch.
    pub done: Box<dyn FnOnce() + Send>,
}

/// Brings the entries of a store into its caches.
pub trait Fetcher: Send + Sync {
    /// Returns whether a lookup of `key` is known not to need the disk.
    fn is_cached(&self, key: &[u8]) -> bool;

    /// Like [`Store::read_span`](crate::Store::read_span), but returns `false` instead of using the
    /// disk. `span` is then empty.
    fn read_cached_span(&self, request: SpanRequest<'_>, span: &mut Span) -> bool;

    /// Returns whether the queue has reached its limit. The caller must then reject or postpone its
    /// work.
    fn is_full(&self, priority: Priority) -> bool;

    /// Returns whether a lookup has been waiting for the disk for seconds.
    fn is_stalled(&self) -> bool {
        false
    }

    /// Queues a fetch.
    fn submit(&self, fetch: Fetch);

    /// Performs a read on the calling thread, which blocks.
    fn fetch_now(&self, read: &Read);
}

/// The reads of a store since it was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ReadStats {
    /// The number of fetched keys and ranges.
    pub fetched: u64,
    /// The number of other reads that have waited for the disk.
    pub blocking: u64,
    /// The number of reads that wait for a reader thread.
    pub queued: u64,
}
