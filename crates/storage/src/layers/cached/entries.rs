//! The entry cache: the values of recently used keys, and the keys that were recently missing.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quick_cache::sync::{Cache, DefaultLifecycle, GuardResult};
use quick_cache::{OptionsBuilder, Weighter};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::error::Error;

/// Estimated overhead per entry, in bytes.
const ENTRY_COST: usize = 128;

/// Larger entries are not cached, because they would evict too many others.
const MAX_ENTRY_BYTES: usize = 64 << 10;

/// Maximum capacity of a shard. [`EntryCache::evict`] locks one at a time, for about a millisecond.
const SHARD_BYTES: u64 = 2 << 20;
const MIN_SHARDS: u64 = 8;
const MAX_SHARDS: u64 = 1 << 16;

/// Sizes each shard's memory of evicted keys.
const EXPECTED_SHARD_ENTRIES: usize = 4_096;

#[derive(Clone)]
struct CachedValue {
    /// `None` if the engine has no value.
    value: Option<Bytes>,
    /// The caller's generation from before it accessed the engine.
    generation: u64,
}

#[derive(Clone)]
struct Cost;

impl Weighter<Vec<u8>, CachedValue> for Cost {
    fn weight(&self, key: &Vec<u8>, cached: &CachedValue) -> u64 {
        (key.len() + cached.value.as_ref().map_or(0, Bytes::len) + ENTRY_COST) as u64
    }
}

/// Hashes a key with a random seed, several times as fast as the standard library.
#[derive(Clone)]
struct KeyHasher(u64);

impl BuildHasher for KeyHasher {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        self.clone()
    }
}

impl Hasher for KeyHasher {
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }

    /// Ignores the key's length, which its hash covers.
    fn write_usize(&mut self, _: usize) {}

    fn finish(&self) -> u64 {
        self.0
    }
}

/// A cache of single keys. An entry is valid only in its *generation*, so a new one invalidates all
/// entries without visiting them.
pub(super) struct EntryCache {
    entries: Cache<Vec<u8>, CachedValue, Cost, KeyHasher>,
    /// The number of calls of [`EntryCache::evict`].
    evictions: AtomicU64,
}

impl EntryCache {
    pub(super) fn new(max_bytes: u64) -> EntryCache {
        let shards = (max_bytes / SHARD_BYTES).clamp(MIN_SHARDS, MAX_SHARDS) as usize;
        let options = OptionsBuilder::new()
            .shards(shards)
            .estimated_items_capacity(shards * EXPECTED_SHARD_ENTRIES)
            .weight_capacity(max_bytes)
            .build()
            .expect("both capacities are set");
        let hasher = KeyHasher(RandomState::new().hash_one(()));
        EntryCache {
            entries: Cache::with_options(options, Cost, hasher, DefaultLifecycle::default()),
            evictions: AtomicU64::new(0),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    /// Returns the cached value, or else caches the result of `fetch`. A concurrent write
    /// invalidates the placeholder, so a stale value is never cached.
    pub(super) fn get_or_fetch(
        &self,
        key: &[u8],
        generation: u64,
        fetch: impl FnOnce() -> Result<Option<Bytes>, Error>,
    ) -> Result<Option<Bytes>, Error> {
        let placeholder = match self.entries.get_value_or_guard(key, Some(Duration::ZERO)) {
            GuardResult::Value(cached) if cached.generation == generation => {
                return Ok(cached.value);
            }
            GuardResult::Value(_) => {
                self.remove(key);
                return fetch();
            }
            GuardResult::Guard(placeholder) => placeholder,
            GuardResult::Timeout => return fetch(),
        };
        let evictions = self.evictions.load(Ordering::SeqCst);
        let fetched = fetch()?;
        if is_cacheable(key, fetched.as_deref().unwrap_or_default()) {
            // Copy the value: the engine's may be a slice that keeps a whole block alive.
            let value = fetched.as_deref().map(Bytes::copy_from_slice);
            let _ = placeholder.insert(CachedValue { value, generation });
            // An eviction passes over placeholders.
            if self.evictions.load(Ordering::SeqCst) != evictions {
                self.remove(key);
            }
        }
        Ok(fetched)
    }

    /// Caches a value that the engine has received.
    pub(super) fn put(&self, key: &[u8], value: &[u8], generation: u64) {
        if !is_cacheable(key, value) {
            return self.remove(key);
        }
        let value = Some(Bytes::copy_from_slice(value));
        (self.entries).insert(key.to_vec(), CachedValue { value, generation });
    }

    pub(super) fn remove(&self, key: &[u8]) {
        self.entries.remove(key);
    }

    /// Evicts each key that `is_removed` from the engine. Visits all entries, shard by shard.
    pub(super) fn evict(&self, is_removed: impl Fn(&[u8]) -> bool) {
        self.evictions.fetch_add(1, Ordering::SeqCst);
        self.entries.retain(|key, _| !is_removed(key));
    }
}

fn is_cacheable(key: &[u8], value: &[u8]) -> bool {
    key.len() + value.len() <= MAX_ENTRY_BYTES
}
