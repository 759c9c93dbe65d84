//! The entry cache: the values of recently used keys, and the keys that were recently missing.
//!
//! A write reaches the cache after the engine. A value that was read from the engine is cached only
//! if its shard has had no write since before that read, so it is never stale.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::RwLock;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::entry_table::{CachedEntry, EntryTable};

/// Maximum capacity of a shard, which bounds the time for which any operation holds a lock.
const SHARD_BYTES: usize = 2 << 20;
const MIN_SHARDS: usize = 8;
const MAX_SHARDS: usize = 1 << 16;

/// Number of keys to prefetch together.
const PREFETCH_KEYS: usize = 16;

/// A cache of single keys. Callers pass the *generation* from before their access to the engine. A
/// new generation invalidates all entries without visiting them.
pub(super) struct EntryCache {
    /// A power of two.
    shards: Box<[RwLock<Shard>]>,
    shard_bytes: AtomicUsize,
    seed: u64,
}

#[derive(Default)]
struct Shard {
    table: EntryTable,
    generation: u64,
    writes: u64,
}

/// The state of a shard when it lacked a key.
pub(super) struct Miss {
    generation: u64,
    writes: u64,
}

impl Shard {
    /// Advances to `generation`. Returns `false` if that is outdated.
    fn enter(&mut self, generation: u64) -> bool {
        if self.generation < generation {
            (self.table, self.generation) = (EntryTable::default(), generation);
        }
        self.generation == generation
    }
}

impl EntryCache {
    pub(super) fn new(max_bytes: u64) -> EntryCache {
        let max_bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX);
        let shards = max_bytes.div_ceil(SHARD_BYTES).next_power_of_two();
        let shards = shards.clamp(MIN_SHARDS, MAX_SHARDS);
        EntryCache {
            shards: (0..shards).map(|_| RwLock::default()).collect(),
            shard_bytes: AtomicUsize::new(max_bytes / shards),
            seed: RandomState::new().hash_one(()),
        }
    }

    fn shard_bytes(&self) -> usize {
        self.shard_bytes.load(Ordering::Relaxed)
    }

    /// Lowers the capacity to `max_bytes` if it is higher, and evicts the excess.
    pub(super) fn shrink_to(&self, max_bytes: u64) {
        let bytes = usize::try_from(max_bytes).unwrap_or(usize::MAX) >> self.shards.len().ilog2();
        if bytes < self.shard_bytes() {
            self.shard_bytes.fetch_min(bytes, Ordering::Relaxed);
            (self.shards.iter()).for_each(|shard| shard.write().table.evict_to(bytes));
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        let shards = self.shards.iter();
        shards.map(|shard| shard.read().table.bytes() as u64).sum()
    }

    /// Returns the key's shard, and its hash there.
    fn locate(&self, key: &[u8]) -> (&RwLock<Shard>, u32) {
        let hash = xxh3_64_with_seed(key, self.seed);
        let shard = (hash >> 32) as usize & (self.shards.len() - 1);
        (&self.shards[shard], hash as u32)
    }

    /// Calls `see` with the key's entry, while its shard is locked.
    pub(super) fn read<T>(
        &self,
        key: &[u8],
        generation: u64,
        see: impl FnOnce(&CachedEntry) -> T,
    ) -> Result<T, Miss> {
        let (shard, hash) = self.locate(key);
        let shard = shard.read();
        let (entry, writes) = (shard.table.get(hash, key), shard.writes);
        let entry = entry.filter(|_| shard.generation == generation);
        entry.map(see).ok_or(Miss { generation, writes })
    }

    /// Returns whether the key is cached, without counting that as a use.
    pub(super) fn contains(&self, key: &[u8], generation: u64) -> bool {
        let (shard, hash) = self.locate(key);
        let shard = shard.read();
        shard.generation == generation && shard.table.contains(hash, key)
    }

    /// Caches the result of a read of the engine that began after `miss`.
    pub(super) fn fill(&self, miss: Miss, key: &[u8], value: Option<&[u8]>) {
        let (shard, hash) = self.locate(key);
        if let Some(entry) = CachedEntry::new(hash, key, value) {
            let mut shard = shard.write();
            if shard.writes == miss.writes && shard.enter(miss.generation) {
                shard.table.insert(entry, self.shard_bytes());
            }
        }
    }

    /// Follows a put that the engine has received, or for `None` evicts the key.
    pub(super) fn write(&self, key: &[u8], value: Option<&[u8]>, generation: u64) {
        let (shard, hash) = self.locate(key);
        let mut shard = shard.write();
        shard.writes += 1;
        match value.filter(|_| shard.enter(generation)) {
            Some(value) => shard.table.write(hash, key, value, self.shard_bytes()),
            None => drop(shard.table.remove(hash, key)),
        }
    }

    /// Evicts each key that `is_removed` from the engine. Visits all entries, shard by shard.
    pub(super) fn evict(&self, is_removed: impl Fn(&[u8]) -> bool) {
        for mut shard in self.shards.iter().map(RwLock::write) {
            shard.writes += 1;
            shard.table.retain(|key| !is_removed(key));
        }
    }

    /// See [`Backend::expect`](crate::Backend::expect).
    pub(super) fn prefetch(&self, keys: &[&[u8]]) {
        for keys in keys.chunks(PREFETCH_KEYS) {
            // `try_read` never blocks, so lock order does not matter.
            let shards = keys.iter().map(|key| self.locate(key));
            let shards = shards.filter_map(|(shard, hash)| Some((shard.try_read()?, hash)));
            let shards: SmallVec<[_; PREFETCH_KEYS]> = shards.collect();
            (shards.iter()).for_each(|(shard, hash)| shard.table.prefetch_slot(*hash));
            (shards.iter()).for_each(|(shard, hash)| shard.table.prefetch_entry(*hash));
        }
    }
}
