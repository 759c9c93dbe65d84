//! Records when and how often keys are used, for eviction and for OBJECT IDLETIME and FREQ.
//!
//! The table exists only in the leader's memory, because logging accesses would make every read a
//! write. It is a set-associative cache of key hashes with one cache line per bucket. A full bucket
//! displaces its coldest key and remembers that key's access time as its *floor*. No key that is
//! missing from the bucket has been used since then, so its idle time is a lower bound.
//!
//! The frequency is Redis's logarithmic counter, with the default `lfu-log-factor` and
//! `lfu-decay-time`. Evaluations on several threads share the table without locks. A race loses or
//! misattributes one access, which is harmless.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32};

use crate::store::key_layout::hash;

/// Number of keys per bucket.
const WAYS: usize = 6;
const MIN_BUCKETS: usize = 16;
/// The resolution of access times. 32 bits of them span more than eight years.
const TICK_MS: u64 = 64;
/// How long before the table's creation its clock starts, so that RESTORE can backdate a key.
const BACKDATING_MS: u64 = 366 * 86_400_000;
/// The frequency of a new key.
const INITIAL_FREQUENCY: u8 = 5;
const LOG_FACTOR: u64 = 10;
/// The frequency drops by one in each such period.
const DECAY_MS: u64 = 60_000;

/// The recorded use of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Access {
    /// The time of the last access in Unix milliseconds, rounded down.
    pub at_ms: u64,
    /// The logarithmic access counter.
    pub frequency: u8,
}

/// The hash by which the table identifies a key. It is never 0, which marks a free way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyHash(u32);

impl KeyHash {
    /// Returns the hash of `key`.
    pub fn of(key: &[u8]) -> KeyHash {
        KeyHash::from_bytes(&hash(key))
    }

    /// Like [`KeyHash::of`], from the store key of the key's metadata record.
    #[inline]
    pub(crate) fn of_head(head: &[u8]) -> KeyHash {
        KeyHash::from_bytes(crate::store::key_layout::hash_of(head))
    }

    #[inline]
    fn from_bytes(hash: &[u8]) -> KeyHash {
        let first = hash.first_chunk().copied().unwrap_or_default();
        KeyHash(u32::from_be_bytes(first).max(1))
    }
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Bucket {
    hashes: [AtomicU32; WAYS],
    ticks: [AtomicU32; WAYS],
    frequencies: [AtomicU8; WAYS],
    floor: AtomicU32,
}

impl Bucket {
    #[inline]
    fn find(&self, hash: u32) -> Option<usize> {
        self.hashes.iter().position(|it| it.load(Relaxed) == hash)
    }
}

/// The accesses to the keys of one shard.
#[derive(Debug)]
pub struct AccessTable {
    /// Their number is a power of two.
    buckets: Box<[Bucket]>,
    /// The time of tick 0.
    origin_ms: u64,
    counts_frequency: bool,
}

impl AccessTable {
    /// Returns the smallest table. All keys count as last used at `now_ms`.
    pub fn new(now_ms: u64) -> AccessTable {
        let table = AccessTable::empty(MIN_BUCKETS, now_ms.saturating_sub(BACKDATING_MS), false);
        for bucket in &table.buckets {
            bucket.floor.store(table.tick(now_ms), Relaxed);
        }
        table
    }

    fn empty(buckets: usize, origin_ms: u64, counts_frequency: bool) -> AccessTable {
        AccessTable {
            buckets: (0..buckets).map(|_| Bucket::default()).collect(),
            origin_ms,
            counts_frequency,
        }
    }

    /// Returns the number of keys for which the table is sized, which fill half of it.
    pub fn capacity(&self) -> usize {
        self.buckets.len() * WAYS / 2
    }

    /// Returns whether accesses increase the frequency.
    pub fn counts_frequency(&self) -> bool {
        self.counts_frequency
    }

    /// Returns a copy with a [capacity](AccessTable::capacity) of at least `keys`.
    pub fn resized(&self, keys: usize, counts_frequency: bool, now_ms: u64) -> AccessTable {
        let (old, new) = (self.buckets.len(), keys.div_ceil(WAYS / 2));
        let new = new.next_power_of_two().max(MIN_BUCKETS);
        let table = AccessTable::empty(new, self.origin_ms, counts_frequency);
        let finest = old.max(new);
        for at in 0..finest {
            let floor = self.buckets[at / (finest / old)].floor.load(Relaxed);
            let bucket = &table.buckets[at / (finest / new)];
            bucket.floor.fetch_max(floor, Relaxed);
        }
        for bucket in &self.buckets {
            for way in 0..WAYS {
                let key = KeyHash(bucket.hashes[way].load(Relaxed));
                if key.0 != 0 {
                    // An undecayed frequency belongs with the time of the last access.
                    table.set(key, self.read(bucket, Some(way), 0), now_ms);
                }
            }
        }
        table
    }

    /// Returns the use of a key, with its frequency as of `now_ms`.
    pub fn get(&self, key: KeyHash, now_ms: u64) -> Access {
        let bucket = self.bucket(key);
        self.read(bucket, bucket.find(key.0), now_ms)
    }

    /// Records an access. `random` decides whether it increases the frequency.
    #[inline]
    pub(crate) fn touch(&self, key: KeyHash, now_ms: u64, random: impl FnOnce() -> u64) {
        let bucket = self.bucket(key);
        let way = bucket.find(key.0);
        let mut frequency = INITIAL_FREQUENCY;
        if self.counts_frequency {
            frequency = self.read(bucket, way, now_ms).frequency;
            let odds = u64::from(frequency.saturating_sub(INITIAL_FREQUENCY)) * LOG_FACTOR + 1;
            frequency = frequency.saturating_add(u8::from(random().is_multiple_of(odds)));
        }
        let at_ms = now_ms;
        self.write(bucket, way, key, Access { at_ms, frequency }, now_ms);
    }

    /// Records a new key. With `is_touched`, the command that creates it also records an access,
    /// which must not count.
    pub(crate) fn create(&self, key: KeyHash, now_ms: u64, is_touched: bool) {
        let (at_ms, frequency) = (now_ms, INITIAL_FREQUENCY - u8::from(is_touched));
        self.set(key, Access { at_ms, frequency }, now_ms);
    }

    /// Replaces the use of a key.
    pub(crate) fn set(&self, key: KeyHash, access: Access, now_ms: u64) {
        let bucket = self.bucket(key);
        self.write(bucket, bucket.find(key.0), key, access, now_ms);
    }

    /// Frees the way of a deleted key.
    pub fn remove(&self, key: KeyHash) {
        let bucket = self.bucket(key);
        if let Some(way) = bucket.find(key.0) {
            bucket.hashes[way].store(0, Relaxed);
        }
    }

    #[inline]
    fn bucket(&self, key: KeyHash) -> &Bucket {
        &self.buckets[((u64::from(key.0) * self.buckets.len() as u64) >> 32) as usize]
    }

    #[inline]
    fn tick(&self, at_ms: u64) -> u32 {
        u32::try_from(at_ms.saturating_sub(self.origin_ms) / TICK_MS).unwrap_or(u32::MAX)
    }

    fn read(&self, bucket: &Bucket, way: Option<usize>, now_ms: u64) -> Access {
        let tick = way.map_or(&bucket.floor, |way| &bucket.ticks[way]);
        let at_ms = self.origin_ms + u64::from(tick.load(Relaxed)) * TICK_MS;
        let stored = way.map_or(INITIAL_FREQUENCY, |it| bucket.frequencies[it].load(Relaxed));
        // Whole ticks are compared, or a key could decay again within the tick of its last access.
        let period = |ms: u64| u64::from(self.tick(ms)) / (DECAY_MS / TICK_MS);
        let periods = period(now_ms).saturating_sub(period(at_ms));
        let frequency = stored.saturating_sub(u8::try_from(periods).unwrap_or(u8::MAX));
        Access { at_ms, frequency }
    }

    #[inline]
    fn write(&self, bucket: &Bucket, way: Option<usize>, key: KeyHash, to: Access, now_ms: u64) {
        let way = way.or_else(|| bucket.find(0));
        let way = way.unwrap_or_else(|| self.displace(bucket, now_ms));
        bucket.hashes[way].store(key.0, Relaxed);
        bucket.ticks[way].store(self.tick(to.at_ms), Relaxed);
        bucket.frequencies[way].store(to.frequency, Relaxed);
    }

    /// Returns the way of the coldest key in a full bucket, and raises the floor to its time.
    fn displace(&self, bucket: &Bucket, now_ms: u64) -> usize {
        let frequency = |way| match self.counts_frequency {
            true => self.read(bucket, Some(way), now_ms).frequency,
            false => 0,
        };
        let tick = |way: usize| bucket.ticks[way].load(Relaxed);
        let coldest = (0..WAYS).min_by_key(|way| (frequency(*way), tick(*way)));
        let coldest = coldest.unwrap_or(0);
        let floor = bucket.floor.load(Relaxed).max(tick(coldest));
        bucket.floor.store(floor, Relaxed);
        coldest
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START_MS: u64 = 1_700_000_000_000;

    fn key(number: u32) -> KeyHash {
        KeyHash::of(&number.to_be_bytes())
    }

    #[test]
    fn frequency_grows_logarithmically_and_decays() {
        let table = AccessTable::new(START_MS).resized(0, true, START_MS);
        let mut state = 1_u64;
        let mut frequency_after = |accesses: u32| {
            table.create(key(1), START_MS, true);
            for _ in 0..accesses {
                state = xxhash_rust::xxh3::xxh3_64(&state.to_be_bytes());
                table.touch(key(1), START_MS, || state);
            }
            table.get(key(1), START_MS).frequency
        };
        assert_eq!((frequency_after(1), frequency_after(2)), (5, 6));
        // Redis documents 18 and 142 for these numbers of accesses.
        assert!((14..=25).contains(&frequency_after(1_000)));
        let hot = frequency_after(100_000);
        assert!((130..=160).contains(&hot), "{hot}");
        let later = table.get(key(1), START_MS + 10 * DECAY_MS).frequency;
        assert!((10..=11).contains(&(hot - later)), "{later}");
    }

    #[test]
    fn sized_table_keeps_almost_all_keys() {
        let table = AccessTable::new(START_MS).resized(3_072, false, START_MS);
        let at_ms = |number: u32| START_MS + 1_000 * u64::from(number);
        (0..3_072).for_each(|it| table.touch(key(it), at_ms(it), || 0));
        let is_exact = |it: &u32| table.get(key(*it), 0).at_ms.abs_diff(at_ms(*it)) < TICK_MS;
        assert!((0..3_072).filter(is_exact).count() > 3_040);
    }

    proptest! {
        #[test]
        fn idle_time_is_never_overstated(
            steps in prop::collection::vec((0u32..400, 0usize..20_000), 1..600),
        ) {
            let mut table = AccessTable::new(START_MS);
            let mut used_ms = [START_MS; 400];
            for (now_ms, (number, size)) in (START_MS..).step_by(500).zip(steps) {
                if size < 300 {
                    table = table.resized(size, size % 2 == 0, now_ms);
                }
                table.touch(key(number), now_ms, || now_ms);
                used_ms[number as usize] = now_ms;
            }
            for (number, used_ms) in (0..).zip(used_ms) {
                prop_assert!(table.get(key(number), 0).at_ms + TICK_MS > used_ms);
            }
        }
    }
}
