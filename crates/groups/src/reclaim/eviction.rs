//! Decides whether a shard exceeds its share of `maxmemory`, and which keys its leader evicts.
//!
//! ```text
//! measure     a new leader reads all entries once, and then follows the writes (`ledger`)
//! sample      reads the next keys in slot and hash order, and queues the coldest (`sampler`)
//! evict       takes victims from that queue until the shard is below its limit
//! ```
//!
//! Each step is bounded. The table is the state as of the last appended entry. Nothing here is
//! replicated: followers only apply the deletions.

mod cursor;
mod ledger;
mod sampler;

use std::ops::Range;

use rkv_ring::keyspace::{Eviction, EvictionPolicy};
use rkv_ring::slot::SLOTS;
use rkv_types::ReadError;
use rkv_types::reclaim::access::AccessTable;

use crate::store::overlay::Layered;
use ledger::Ledger;
pub(crate) use sampler::Victim;
use sampler::{Ranking, Sampler};

/// Maximum number of keys that one step evicts.
const MAX_VICTIMS: usize = 512;
/// Maximum number of bytes that one step reads to measure its victims.
const MAX_MEASURED_BYTES: u64 = 8 << 20;
/// The most that is read of one victim besides its head: a detached string, or sampled elements.
const MAX_VICTIM_BYTES: u64 = 256 << 10;
/// Eviction continues to this fraction below the limit, so that not every write needs it.
const HEADROOM_DIVISOR: u64 = 200;
const MAX_HEADROOM_BYTES: u64 = 16 << 10;
/// Writes may outrun eviction by this fraction of the limit.
const SLACK_DIVISOR: u64 = 20;

/// The eviction state of a shard with a limit.
#[derive(Debug, Clone)]
pub(crate) struct Evictor {
    settings: Eviction,
    slots: Range<u16>,
    pub(crate) ledger: Ledger,
    sampler: Sampler,
    /// The usage above which writes wait for eviction. After the limit has been lowered it follows
    /// the usage down, so that writes continue meanwhile.
    ceiling: u64,
    /// The usage when the next step was planned. The step frees no more than it would have then.
    planned_bytes: Option<u64>,
}

impl Evictor {
    pub(crate) fn new(settings: Eviction, slots: Range<u16>) -> Evictor {
        Evictor {
            settings,
            ledger: Ledger::new(slots.clone()),
            sampler: Sampler::new(slots.clone()),
            slots,
            ceiling: u64::MAX,
            planned_bytes: None,
        }
    }

    /// Adopts the current settings and slots. After a split or merge, the shard is measured again.
    pub(crate) fn follow(&mut self, settings: Eviction, slots: Range<u16>) {
        if slots != self.slots {
            *self = Evictor::new(settings, slots);
        } else if settings != self.settings {
            (self.settings, self.sampler) = (settings, Sampler::new(slots));
            self.ceiling = u64::MAX;
        }
        if self.ledger.is_complete() {
            let lowest = self.limit().max(self.ledger.used_bytes());
            self.ceiling = self.ceiling.min(lowest.saturating_add(self.slack()));
        }
    }

    /// Discards the measurement, because a write has not been accounted for.
    pub(crate) fn restart(&mut self) {
        *self = Evictor::new(self.settings, self.slots.clone());
    }

    /// Returns the shard's share of the limit, in proportion to its slots.
    fn limit(&self) -> u64 {
        let share = u128::from(self.settings.maxmemory) * self.slots.len() as u128;
        (share / u128::from(SLOTS)) as u64
    }

    fn slack(&self) -> u64 {
        self.limit() / SLACK_DIVISOR
    }

    fn is_over_limit(&self) -> bool {
        self.ledger.used_bytes() > self.limit()
    }

    /// Returns how many of the shard's `keys` the policy may evict; `None` if that is unknown yet.
    fn candidates(&self, keys: u64) -> Option<u64> {
        match self.settings.policy {
            EvictionPolicy::Noeviction => Some(0),
            policy if policy.is_volatile() && keys > 0 => self.ledger.volatile_keys(),
            _ => Some(keys),
        }
    }

    /// Returns whether commands that add data must be rejected.
    pub(crate) fn is_out_of_memory(&self, keys: u64) -> bool {
        self.is_over_limit() && self.candidates(keys) == Some(0)
    }

    /// Returns whether commands that add data must wait until eviction has caught up.
    pub(crate) fn is_behind(&self, keys: u64) -> bool {
        self.ledger.used_bytes() > self.ceiling && self.candidates(keys) != Some(0)
    }

    /// Returns whether keys should be evicted now. While the sweeper `is_purging`, the usage is an
    /// estimate, and a small excess is no reason to evict.
    pub(crate) fn must_evict(&self, keys: u64, is_purging: bool) -> bool {
        let tolerance = if is_purging { self.slack() } else { 0 };
        self.ledger.is_complete()
            && self.ledger.used_bytes() > self.limit().saturating_add(tolerance)
            && self.candidates(keys) != Some(0)
    }

    /// Returns a copy whose next step reads the entries that the next step of this one will.
    pub(crate) fn plan_step(&mut self) -> Evictor {
        self.planned_bytes = self.ledger.is_complete().then(|| self.ledger.used_bytes());
        self.clone()
    }

    /// Returns the next keys to evict. There may be none if the step ends before it has sampled
    /// enough keys.
    pub(crate) fn choose(
        &mut self,
        table: &Layered<'_>,
        accesses: &AccessTable,
        keys: u64,
        now_ms: u64,
    ) -> Result<Vec<Victim>, ReadError> {
        let headroom = (self.limit() / HEADROOM_DIVISOR).min(MAX_HEADROOM_BYTES);
        let planned_bytes = self.planned_bytes.take().unwrap_or(u64::MAX);
        let used_bytes = self.ledger.used_bytes().min(planned_bytes);
        let mut excess = used_bytes.saturating_sub(self.limit() - headroom);
        let ranking = Ranking {
            settings: self.settings,
            accesses,
            now_ms,
        };
        let candidates = self.candidates(keys).unwrap_or(0);
        let mut victims = Vec::<Victim>::new();
        let mut budget = cursor::step_budget(table, sampler::STEP_BUDGET);
        let mut measured_bytes = 0;
        while excess > 0
            && measured_bytes < MAX_MEASURED_BYTES
            && (victims.len() as u64) < candidates.min(MAX_VICTIMS as u64)
        {
            let sampler = &mut self.sampler;
            let Some(victim) = sampler.next(table, &ranking, candidates, &victims, &mut budget)?
            else {
                break;
            };
            excess = excess.saturating_sub(victim.bytes);
            measured_bytes += victim.bytes.min(MAX_VICTIM_BYTES);
            victims.push(victim);
        }
        Ok(victims)
    }
}
