//! Caches scripts by their digest, for EVALSHA.
//!
//! Scripts from SCRIPT LOAD are pinned until SCRIPT FLUSH. All others, which came by EVAL or from
//! another node's cache, are evicted in least recently used order.

use std::collections::BTreeMap;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_scripts::sha1_hex;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum total size of the pinned scripts, and separately that of the evictable ones.
pub(crate) const MAX_BYTES: usize = 64 << 20;

/// The approximate size of an entry, apart from its source.
pub(crate) const ENTRY_BYTES: usize = 200;

/// Maximum size of a script that is copied into batches.
const SHORT_BYTES: usize = 2 << 10;

/// A node's script cache.
#[derive(Default)]
pub(crate) struct ScriptCache(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    entries: BTreeMap<String, Entry>,
    /// Digests by a cheaper hash of the source, so that a repeated EVAL computes no SHA-1.
    digests: BTreeMap<u64, String>,
    /// The digests of evictable scripts, by the time at which they were queued. A use only updates
    /// the entry, which is queued again when it reaches the front.
    queue: BTreeMap<u64, String>,
    /// Logical time, advanced by every use.
    clock: u64,
    pinned_bytes: usize,
    evictable_bytes: usize,
}

struct Entry {
    source: Bytes,
    last_used: u64,
    is_pinned: bool,
}

impl Cache {
    /// Marks a script as used, and adds it as evictable if it is new.
    fn insert(&mut self, digest: &str, source: &[u8]) {
        if self.touch(digest).is_some() {
            return;
        }
        let entry = Entry {
            source: Bytes::copy_from_slice(source),
            last_used: self.clock,
            is_pinned: false,
        };
        self.entries.insert(digest.to_owned(), entry);
        self.digests.insert(xxh3_64(source), digest.to_owned());
        self.queue.insert(self.clock, digest.to_owned());
        self.evictable_bytes += source.len() + ENTRY_BYTES;
    }

    fn touch(&mut self, digest: &str) -> Option<&mut Entry> {
        self.clock += 1;
        let entry = self.entries.get_mut(digest)?;
        entry.last_used = self.clock;
        Some(entry)
    }

    fn evict(&mut self) {
        while self.evictable_bytes > MAX_BYTES
            && let Some((queued, digest)) = self.queue.pop_first()
        {
            let Some(entry) = self.entries.get(&digest).filter(|entry| !entry.is_pinned) else {
                continue;
            };
            if entry.last_used > queued {
                self.queue.insert(entry.last_used, digest);
                continue;
            }
            self.evictable_bytes -= entry.source.len() + ENTRY_BYTES;
            self.digests.remove(&xxh3_64(&entry.source));
            self.entries.remove(&digest);
        }
    }
}

impl ScriptCache {
    /// Caches an evictable script, or marks it as used.
    pub(crate) fn remember(&self, source: &[u8]) {
        let hash = xxh3_64(source);
        {
            let cache = &mut *self.0.lock();
            let entry = cache
                .digests
                .get(&hash)
                .and_then(|it| cache.entries.get_mut(it));
            if let Some(entry) = entry.filter(|entry| entry.source == source) {
                cache.clock += 1;
                entry.last_used = cache.clock;
                return;
            }
        }
        let digest = sha1_hex(source);
        let mut cache = self.0.lock();
        cache.insert(&digest, source);
        cache.evict();
    }

    /// Pins a script and returns its digest, or `None` if the pinned scripts are at their limit.
    pub(crate) fn load(&self, source: &[u8]) -> Option<String> {
        let (digest, bytes) = (sha1_hex(source), source.len() + ENTRY_BYTES);
        let mut cache = self.0.lock();
        if cache.entries.get(&digest).is_some_and(|it| it.is_pinned) {
            return Some(digest);
        }
        if cache.pinned_bytes + bytes > MAX_BYTES {
            return None;
        }
        cache.insert(&digest, source);
        let entry = cache.touch(&digest)?;
        entry.is_pinned = true;
        let cached_bytes = entry.source.len() + ENTRY_BYTES;
        cache.evictable_bytes -= cached_bytes;
        cache.pinned_bytes += cached_bytes;
        Some(digest)
    }

    /// Pins a script, or caches it as evictable if the pinned scripts are at their limit.
    pub(crate) fn keep(&self, source: &[u8]) {
        if self.load(source).is_none() {
            self.remember(source);
        }
    }

    /// Returns the script with this digest, in any letter case, and marks it as used.
    pub(crate) fn find(&self, digest: &[u8]) -> Option<Bytes> {
        let digest = str::from_utf8(digest).ok()?.to_ascii_lowercase();
        Some(self.0.lock().touch(&digest)?.source.clone())
    }

    /// Like [`ScriptCache::find`], but only for a script short enough to be copied for each
    /// pipelined call.
    #[inline(never)]
    pub(crate) fn find_short(&self, digest: &[u8]) -> Option<Bytes> {
        self.find(digest).filter(|text| text.len() <= SHORT_BYTES)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.lock().entries.len()
    }

    pub(crate) fn flush(&self) {
        *self.0.lock() = Cache::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Four scripts of this size fit into the cache.
    const LARGE: usize = 15 << 20;

    fn script(size: usize) -> Bytes {
        Bytes::from("-- ".to_owned() + &"x".repeat(size))
    }

    fn find(library: &ScriptCache, size: usize) -> bool {
        library.find(sha1_hex(&script(size)).as_bytes()).is_some()
    }

    #[test]
    fn scripts_are_found_by_digest_until_flushed() {
        let library = ScriptCache::default();
        let short = library.load(&script(1)).unwrap().to_uppercase();
        assert_eq!(library.find_short(short.as_bytes()), Some(script(1)));
        let long = library.load(&script(SHORT_BYTES)).unwrap();
        assert_eq!(library.find_short(long.as_bytes()), None);
        library.remember(&script(2));
        assert!(find(&library, SHORT_BYTES) && find(&library, 2));
        library.flush();
        assert!(!find(&library, 1) && !find(&library, 2));
    }

    #[test]
    #[ignore = "system tier: slow"]
    fn only_unpinned_scripts_are_evicted_least_recently_used_first() {
        let library = ScriptCache::default();
        library.load(&script(1));
        (2..=5).for_each(|size| library.remember(&script(size)));
        library.load(&script(2));
        for more in 0..5 {
            assert!(find(&library, 3));
            library.remember(&script(4));
            library.remember(&script(LARGE + more));
        }
        let found = [1, 2, 3, 4, 5].map(|size| find(&library, size));
        assert_eq!(found, [true, true, true, true, false]);
        assert!(library.0.lock().evictable_bytes <= MAX_BYTES);
    }

    #[test]
    #[ignore = "system tier: slow"]
    fn load_fails_at_the_limit_and_eval_still_caches() {
        let library = ScriptCache::default();
        let loaded = [0, 1, 2, 3, 4, 0].map(|more| library.load(&script(LARGE + more)).is_some());
        assert_eq!(loaded, [true, true, true, true, false, true]);
        library.remember(&script(LARGE + 4));
        assert!(find(&library, LARGE + 4));
    }
}
