//! Finds the keys to evict.
//!
//! A cursor cycles through the keys, whose order of slot and hash is unrelated to their use. It
//! fills a window with candidates, and the coldest one in `maxmemory_samples` of them is queued.
//! A queued key that is used before its turn is spared.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use rkv_ring::keyspace::{Eviction, EvictionPolicy};
use rkv_types::ReadError;
use rkv_types::reclaim::access::{AccessTable, KeyHash};
use rkv_types::reclaim::footprint;
use rkv_types::store::key_layout::key_of;

use super::cursor::Cursor;
use crate::store::overlay::Layered;

/// Maximum work in one step, in entries read.
pub(super) const STEP_BUDGET: usize = 4_096;
/// The number of victims that a full window yields.
const VICTIMS_PER_WINDOW: usize = 32;
/// A window also ends when its keys have this size.
const MAX_WINDOW_BYTES: usize = 1 << 20;

/// A key to evict.
#[derive(Debug)]
pub(crate) struct Victim {
    pub(crate) key: Bytes,
    /// The estimated size.
    pub(crate) bytes: u64,
    /// Whether it has expired, so that its deletion is not an eviction.
    pub(crate) has_expired: bool,
}

/// The value of keeping a key. Keys with the lowest rank are evicted first.
type Rank = (u16, u64);

/// Ranks keys by a policy.
pub(super) struct Ranking<'a> {
    pub(super) settings: Eviction,
    pub(super) accesses: &'a AccessTable,
    pub(super) now_ms: u64,
}

impl Ranking<'_> {
    fn has_expired(&self, expires_at_ms: Option<u64>) -> bool {
        expires_at_ms.is_some_and(|at_ms| at_ms <= self.now_ms)
    }

    fn may_evict(&self, expires_at_ms: Option<u64>) -> bool {
        expires_at_ms.is_some() || !self.settings.policy.is_volatile()
    }

    /// Returns a key's rank. `salt` determines the order under a random policy.
    fn rank(&self, key: &[u8], expires_at_ms: Option<u64>, salt: u64) -> Rank {
        use EvictionPolicy::*;
        let access = || self.accesses.get(KeyHash::of(key), self.now_ms);
        match self.settings.policy {
            _ if self.has_expired(expires_at_ms) => (0, 0),
            AllkeysLru | VolatileLru => (1, access().at_ms),
            AllkeysLfu | VolatileLfu => (1 + u16::from(access().frequency), access().at_ms),
            VolatileTtl => (1, expires_at_ms.unwrap_or(u64::MAX)),
            AllkeysRandom | VolatileRandom | Noeviction => (1, shuffled(key, salt)),
        }
    }
}

/// Returns a hash of `key` that is unrelated for different values of `salt`.
fn shuffled(key: &[u8], salt: u64) -> u64 {
    let hash = rkv_types::store::key_layout::hash(key).into_iter();
    let mix = |sum: u64, byte| (sum ^ u64::from(byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash.fold(salt, |sum, byte| mix(sum, byte).rotate_left(29))
}

/// The progress of sampling.
#[derive(Debug, Clone)]
pub(super) struct Sampler {
    cursor: Cursor,
    /// The sampled keys with their expiry times.
    window: BTreeMap<Bytes, Option<u64>>,
    window_bytes: usize,
    /// How often the cursor has started over since the window was empty.
    rewinds: u8,
    /// The number of completed windows.
    windows: u64,
    /// The next victims with their ranks when they were chosen, the coldest last.
    queue: Vec<(Rank, Bytes)>,
}

impl Sampler {
    pub(super) fn new(slots: Range<u16>) -> Sampler {
        Sampler {
            cursor: Cursor::new(slots, false),
            window: BTreeMap::new(),
            window_bytes: 0,
            rewinds: 0,
            windows: 0,
            queue: Vec::new(),
        }
    }

    /// Returns the next victim among the shard's `candidates`, other than those already `chosen`.
    /// `None` if `budget` runs out first.
    pub(super) fn next(
        &mut self,
        table: &Layered<'_>,
        ranking: &Ranking<'_>,
        candidates: u64,
        chosen: &[Victim],
        budget: &mut usize,
    ) -> Result<Option<Victim>, ReadError> {
        let samples = usize::from(ranking.settings.samples.max(1));
        let window = (VICTIMS_PER_WINDOW * samples).min(candidates as usize);
        loop {
            while let Some((rank, key)) = self.queue.pop() {
                if let Some((bytes, expires_at_ms)) = footprint::key_size(table, &key)?
                    && ranking.may_evict(expires_at_ms)
                    && ranking.rank(&key, expires_at_ms, self.windows) <= rank
                {
                    let has_expired = ranking.has_expired(expires_at_ms);
                    return Ok(Some(Victim {
                        key,
                        bytes,
                        has_expired,
                    }));
                }
            }
            if !self.fill(table, ranking, window, budget)? {
                return Ok(None);
            }
            // In a small shard, the cursor returns to keys that have not been deleted yet.
            for victim in chosen {
                self.window.remove(&victim.key);
            }
            self.queue_coldest(ranking, samples);
        }
    }

    /// Samples until the window has `count` keys or all candidates. Returns `false` if `budget`
    /// runs out first.
    fn fill(
        &mut self,
        table: &Layered<'_>,
        ranking: &Ranking<'_>,
        count: usize,
        budget: &mut usize,
    ) -> Result<bool, ReadError> {
        while self.window.len() < count && self.window_bytes < MAX_WINDOW_BYTES && self.rewinds < 2
        {
            if *budget == 0 {
                return Ok(false);
            }
            let max_count = match ranking.settings.policy.is_volatile() {
                true => usize::MAX,
                false => count - self.window.len(),
            };
            for (entry, head) in self.cursor.read(table, max_count, budget)? {
                let expires_at_ms = footprint::expiry_of(&head);
                if ranking.may_evict(expires_at_ms) {
                    self.window_bytes += entry.len();
                    self.window.insert(key_of(&entry).0, expires_at_ms);
                }
            }
            if self.cursor.is_at_end() {
                self.cursor.rewind();
                self.rewinds += 1;
            }
        }
        Ok(true)
    }

    /// Empties the window, and queues its coldest keys and all expired ones.
    fn queue_coldest(&mut self, ranking: &Ranking<'_>, samples: usize) {
        (self.window_bytes, self.rewinds) = (0, 0);
        self.windows += 1;
        let window = std::mem::take(&mut self.window).into_iter();
        let ranked = window.map(|(key, at_ms)| (ranking.rank(&key, at_ms, self.windows), key));
        let mut ranked = Vec::from_iter(ranked);
        ranked.sort_unstable();
        let expired = ranked.partition_point(|((class, _), _)| *class == 0);
        ranked.truncate(ranked.len().div_ceil(samples).max(expired));
        ranked.reverse();
        self.queue = ranked;
    }
}
