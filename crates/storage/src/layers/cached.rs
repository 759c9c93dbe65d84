//! A cache of recently read and written entries in front of a disk engine.
//!
//! Every write first reads the current value, which takes a disk engine several microseconds even
//! if its blocks are in memory. An entry's checksum is verified when the engine returns it, not on
//! cache hits. The cache is dropped with its engine, because a reopened engine may have lost writes
//! that its predecessor accepted. It is emptied after damaged data was removed from the engine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::{Cache, GuardResult};

use crate::backend::discard::Discard;
use crate::backend::forward::forward;
use crate::backend::ingest::Ingest;
use crate::backend::layout::{Compacted, Layout};
use crate::backend::{Backend, Batch, Op, Scan, Stats, drop_by_pages};
use crate::error::Error;
use crate::integrity::corruption::CorruptionLog;
use crate::integrity::scrub::ScrubStep;
use crate::memory_limits::{CACHE_BYTES, MemoryUse};

/// Estimated overhead per entry, in bytes.
const ENTRY_COST: usize = 128;

/// Larger entries are not cached, because they would evict too many others.
const MAX_ENTRY_BYTES: usize = 64 << 10;

/// Estimated number of cached entries. Only sizes the initial allocation.
const EXPECTED_ENTRIES: usize = 1 << 16;

#[derive(Clone)]
struct Cost;

impl Weighter<Bytes, Bytes> for Cost {
    fn weight(&self, key: &Bytes, value: &Bytes) -> u64 {
        (key.len() + value.len() + ENTRY_COST) as u64
    }
}

/// An engine with a cache of recently used entries.
pub struct Cached<B> {
    engine: B,
    entries: Cache<Bytes, Bytes, Cost>,
    corruption: Arc<CorruptionLog>,
    /// The value of [`CorruptionLog::removals`] when the cache was last emptied.
    purged_removals: AtomicU64,
}

impl<B: Backend> Cached<B> {
    /// Wraps `engine` with an empty cache.
    pub fn new(engine: B) -> Cached<B> {
        Cached::with_capacity(engine, CACHE_BYTES)
    }

    /// Wraps `engine` with an empty cache of `bytes`, including overhead.
    pub fn with_capacity(engine: B, bytes: u64) -> Cached<B> {
        Cached {
            engine,
            entries: Cache::with_weighter(EXPECTED_ENTRIES, bytes, Cost),
            corruption: Arc::default(),
            purged_removals: AtomicU64::new(0),
        }
    }

    /// Makes the cache forget the entries that are lost in the removals of `corruption`.
    pub(crate) fn following(self, corruption: &Arc<CorruptionLog>) -> Cached<B> {
        let corruption = Arc::clone(corruption);
        Cached { corruption, ..self }
    }

    /// Reads from the engine and caches the value. A concurrent write invalidates the placeholder,
    /// so a stale value is never cached.
    fn fetch(&self, key: &[u8], removals: u64) -> Result<Option<Bytes>, Error> {
        let owned = Bytes::copy_from_slice(key);
        let no_wait = Some(Duration::ZERO);
        let placeholder = match self.entries.get_value_or_guard(&owned, no_wait) {
            GuardResult::Value(value) => return Ok(Some(value)),
            GuardResult::Guard(placeholder) => Some(placeholder),
            GuardResult::Timeout => None,
        };
        let value = self.engine.get(key)?;
        if let (Some(placeholder), Some(value)) = (placeholder, &value)
            && is_cacheable(key, value)
        {
            // Copy the value: the engine's may be a slice that keeps a whole block alive.
            let _ = placeholder.insert(Bytes::copy_from_slice(value));
            if self.corruption.removals() != removals {
                self.entries.remove(key);
            }
        }
        Ok(value)
    }
}

fn is_cacheable(key: &[u8], value: &[u8]) -> bool {
    key.len() + value.len() <= MAX_ENTRY_BYTES
}

impl<B: Backend> Backend for Cached<B> {
    forward! {
        [engine]
        push, sync, scan, page, page_back, may_contain, is_empty, scrub, tidy, compact, layout,
        upgrade_layout, take_damaged, stats, is_volatile
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let removals = self.corruption.removals();
        if self.purged_removals.load(Ordering::Acquire) < removals {
            self.entries.retain(|_, _| false);
            self.purged_removals.fetch_max(removals, Ordering::Release);
        }
        match self.entries.get(key) {
            Some(value) => Ok(Some(value)),
            None => self.fetch(key, removals),
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let applied = self.engine.apply(batch);
        for op in &batch.ops {
            match op {
                Op::Put(key, value) if applied.is_ok() && is_cacheable(key, value) => {
                    // Copy both: a slice would keep a whole receive buffer or WAL record alive.
                    let value = Bytes::copy_from_slice(value);
                    self.entries.insert(Bytes::copy_from_slice(key), value);
                }
                // After a failed batch the stored value is unknown, so evict it.
                Op::Put(key, _) | Op::Delete(key) => drop(self.entries.remove(key)),
            }
        }
        applied
    }

    fn apply_uncached(&self, batch: &Batch) -> Result<(), Error> {
        let applied = self.engine.apply(batch);
        for op in &batch.ops {
            self.entries.remove(op.key());
        }
        applied
    }

    fn ingest(&self, ingest: Ingest<'_>) -> Result<(), Error> {
        let ingested = self.engine.ingest(ingest);
        let should_cache = ingested.is_ok() && !ingest.is_bulk_load;
        for (key, value) in (ingest.writes)() {
            match value.filter(|it| should_cache && key.len() + it.len() <= MAX_ENTRY_BYTES) {
                Some(value) => self.entries.insert(key, value.to_bytes()),
                None => drop(self.entries.remove(&key)),
            }
        }
        ingested
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        // Delete page by page to evict the cached entries.
        drop_by_pages(self, start, end)
    }

    fn discard(&self, discard: &Arc<Discard>) -> Result<(), Error> {
        let result = self.engine.discard(discard);
        self.entries.retain(|key, _| !discard.set.contains(key));
        result
    }

    fn memory_use(&self) -> MemoryUse {
        MemoryUse {
            entry_cache_bytes: self.entries.weight(),
            ..self.engine.memory_use()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

    use super::*;
    use crate::engines::memory::Memory;

    /// An engine that counts its reads and can be made to fail writes.
    #[derive(Default)]
    struct Counting {
        engine: Memory,
        reads: AtomicU64,
        fails: AtomicBool,
    }

    impl Backend for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.engine.get(key)
        }

        fn apply(&self, batch: &Batch) -> Result<(), Error> {
            self.engine.apply(batch)?;
            match self.fails.load(Ordering::Relaxed) {
                true => Err(Error::Broken("injected failure".to_owned())),
                false => Ok(()),
            }
        }

        fn push(&self) -> Result<(), Error> {
            Ok(())
        }

        fn sync(&self) -> Result<(), Error> {
            Ok(())
        }

        fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
            self.engine.scan(start, end)
        }

        fn stats(&self) -> Stats {
            self.engine.stats()
        }
    }

    fn put(backend: &dyn Backend, value: &'static str) -> Result<(), Error> {
        let mut batch = Batch::default();
        batch.put(
            Bytes::from_static(b"k"),
            Bytes::from_static(value.as_bytes()),
        );
        backend.apply(&batch)
    }

    fn get(backend: &dyn Backend) -> Option<Bytes> {
        backend.get(b"k").unwrap()
    }

    #[test]
    fn uncached_write_evicts_the_previous_value() {
        let cached = Cached::new(Counting::default());
        put(&cached, "old").unwrap();
        let mut batch = Batch::default();
        batch.put(Bytes::from_static(b"k"), Bytes::from_static(b"new"));
        cached.apply_uncached(&batch).unwrap();
        assert_eq!(cached.memory_use().entry_cache_bytes, 0);
        assert_eq!(get(&cached).unwrap(), "new");
    }

    #[test]
    fn cached_entry_does_not_retain_the_buffer_of_its_write() {
        let cached = Cached::new(Counting::default());
        let buffer = Bytes::from(vec![7; 1 << 20]);
        let mut batch = Batch::default();
        batch.put(buffer.slice(..8), buffer.slice(8..16));
        cached.apply(&batch).unwrap();
        drop(batch);
        assert!(buffer.is_unique());
    }

    #[test]
    fn read_returns_latest_write() {
        let cached = Cached::new(Counting::default());
        let reads = || cached.engine.reads.load(Ordering::Relaxed);
        assert_eq!(get(&cached), None);
        put(&cached, "1").unwrap();
        assert_eq!((get(&cached), reads()), (Some("1".into()), 1));
        put(&cached, "2").unwrap();
        assert_eq!((get(&cached), reads()), (Some("2".into()), 1));
        let mut batch = Batch::default();
        batch.delete(Bytes::from_static(b"k"));
        cached.apply(&batch).unwrap();
        assert_eq!((get(&cached), reads()), (None, 2));
        put(&cached.engine, "3").unwrap();
        assert_eq!(
            (get(&cached), get(&cached)),
            (Some("3".into()), Some("3".into()))
        );
        assert_eq!(reads(), 3, "the value read is cached");
        assert_eq!(cached.drop_range(b"a", b"z"), Ok(1));
        assert_eq!(get(&cached), None);
    }

    #[test]
    fn failed_write_evicts_cached_entry() {
        let cached = Cached::new(Counting::default());
        put(&cached, "1").unwrap();
        cached.engine.fails.store(true, Ordering::Relaxed);
        assert!(put(&cached, "2").is_err());
        assert_eq!(get(&cached), Some("2".into()));
    }

    #[test]
    fn read_overtaken_by_write_does_not_cache_stale_value() {
        let cached = Cached::new(Counting::default());
        let key = Bytes::from_static(b"k");
        for deletes in [false, true] {
            let GuardResult::Guard(slow) = cached.entries.get_value_or_guard(&key, None) else {
                panic!("the cache should be empty");
            };
            let mut batch = Batch::default();
            match deletes {
                true => batch.delete(key.clone()),
                false => batch.put(key.clone(), Bytes::from_static(b"new")),
            }
            cached.apply(&batch).unwrap();
            let _ = slow.insert(Bytes::from_static(b"old"));
            assert_eq!(get(&cached), (!deletes).then(|| "new".into()));
            cached.entries.remove(&key);
        }
    }
}
