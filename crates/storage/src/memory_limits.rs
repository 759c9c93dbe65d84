//! The limits on a disk store's memory, and its current use.

/// The default capacity of each cache in bytes.
pub(crate) const CACHE_BYTES: u64 = 64 << 20;

/// The default size in bytes at which the engine flushes its memtable.
pub(crate) const MEMTABLE_BYTES: u64 = 32 << 20;

/// Size of a full WAL segment in bytes, and the limit on its memtable's memory. Two segments are
/// replayed in about a second.
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// Default limit on the total size of queued jobs in bytes. An empty queue accepts a job of any
/// size.
pub const MAX_QUEUE_BYTES: usize = 256 << 20;

/// Sizes of WAL segments and memtables.
#[derive(Debug, Clone, Copy)]
pub struct Sizes {
    /// Size of a full WAL segment in bytes.
    pub log_bytes: u64,
    /// Memtable size in bytes at which fjall flushes it to a table.
    pub memtable_bytes: u64,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            log_bytes: SEGMENT_BYTES,
            memtable_bytes: MEMTABLE_BYTES,
        }
    }
}

/// The memory that a disk store may use, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct MemoryLimits {
    /// The sizes of WAL segments and memtables.
    pub sizes: Sizes,
    /// The capacity of the [entry and interval caches](crate::layers::cached) together.
    pub entry_cache_bytes: u64,
    /// The capacity of the engine's block cache.
    pub block_cache_bytes: u64,
    /// The total size of the jobs that wait for [group commit](crate::store::commit).
    pub commit_queue_bytes: usize,
}

impl MemoryLimits {
    /// Returns the total size of the WAL's two memtables and the engine's memtable.
    pub fn memtables_bytes(&self) -> u64 {
        2 * self.sizes.log_bytes + self.sizes.memtable_bytes
    }
}

impl Default for MemoryLimits {
    fn default() -> MemoryLimits {
        Sizes::default().into()
    }
}

impl From<Sizes> for MemoryLimits {
    fn from(sizes: Sizes) -> MemoryLimits {
        MemoryLimits {
            sizes,
            entry_cache_bytes: CACHE_BYTES,
            block_cache_bytes: CACHE_BYTES,
            commit_queue_bytes: MAX_QUEUE_BYTES,
        }
    }
}

/// The estimated memory of a store's parts, in bytes. sled does not report its block cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryUse {
    /// The entry and interval caches.
    pub entry_cache_bytes: u64,
    /// The engine's block cache.
    pub block_cache_bytes: u64,
    /// The memtables of the WAL and the engine.
    pub memtables_bytes: u64,
    /// The jobs that wait for group commit.
    pub commit_queue_bytes: u64,
    /// The WAL's write buffer, and the recent Raft log entries that its records can refer to.
    pub wal_buffer_bytes: u64,
}
