//! A Bloom filter of a memtable's deleted keys, so that most live keys need no search among them.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

/// 256 KiB. With 200,000 keys, about 2 % of the others are false positives.
const WORDS: usize = 1 << 15;

/// A filter with three bits per key, all in one word. It has one writer at a time.
pub(super) struct KeyFilter(Box<[AtomicU64]>);

impl KeyFilter {
    pub(super) const BYTES: u64 = (WORDS * size_of::<AtomicU64>()) as u64;

    pub(super) fn new() -> KeyFilter {
        KeyFilter((0..WORDS).map(|_| AtomicU64::new(0)).collect())
    }

    fn bits(&self, key: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(key);
        let bit = |shift: u32| 1 << (hash >> shift & 63);
        (&self.0[hash as usize % WORDS], bit(40) | bit(46) | bit(52))
    }

    pub(super) fn insert(&self, key: &[u8]) {
        let (word, bits) = self.bits(key);
        word.store(word.load(Ordering::Relaxed) | bits, Ordering::Release);
    }

    pub(super) fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bits) = self.bits(key);
        word.load(Ordering::Acquire) & bits == bits
    }
}
