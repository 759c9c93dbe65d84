//! A Bloom filter that answers with one memory access.

use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

/// A filter with three bits per key, all in one word. It has one writer at a time.
pub(crate) struct KeyFilter(Box<[AtomicU64]>);

impl KeyFilter {
    /// Creates a filter of `words` 64-bit words, which must be at least one.
    pub(crate) fn new(words: usize) -> KeyFilter {
        KeyFilter((0..words).map(|_| AtomicU64::new(0)).collect())
    }

    pub(crate) fn hash(key: &[u8]) -> u64 {
        xxh3_64(key)
    }

    pub(crate) fn bytes(&self) -> u64 {
        size_of_val(&*self.0) as u64
    }

    fn bits(&self, hash: u64) -> (&AtomicU64, u64) {
        let bit = |shift: u32| 1 << (hash >> shift & 63);
        // Scales the lower half of the hash to the length, without a division.
        let index = (u64::from(hash as u32) * self.0.len() as u64) >> u32::BITS;
        (&self.0[index as usize], bit(40) | bit(46) | bit(52))
    }

    pub(crate) fn insert(&self, hash: u64) {
        let (word, bits) = self.bits(hash);
        word.store(word.load(Ordering::Relaxed) | bits, Ordering::Release);
    }

    pub(crate) fn may_contain(&self, hash: u64) -> bool {
        let (word, bits) = self.bits(hash);
        word.load(Ordering::Acquire) & bits == bits
    }
}
