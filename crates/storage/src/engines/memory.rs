//! The in-memory backend.
//!
//! ```text
//! Memory -> Shard (one per slot) -> Run (common key prefix) -> Chunk (sorted) -> Entry
//! ```
//!
//! Each slot has its own shard with its own lock. A get therefore never contends with writers of
//! other slots, and a slot range is a walk over adjacent shards. A batch locks its shards in
//! ascending order, and releases them together. A scan does the same while it copies its entries,
//! which makes it a snapshot.
//!
//! A put copies the entry into a single allocation, and a get copies the value out. An entry thus
//! has little overhead and never keeps a receive buffer alive. Only a memtable also stores
//! values by reference.
//!
//! - `run`: sorted entries with a common prefix.
//! - `entry`: the layout of one entry.
//! - `frozen`: all entries in key order.
//! - `capacity`: the memory limit.
//! - `occupancy`: the shards that have entries.

mod capacity;
mod entry;
pub(crate) mod frozen;
mod occupancy;
mod run;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use parking_lot::RwLock;
use smallvec::SmallVec;

use crate::backend::packed::PackedEntries;
use crate::backend::page::{Direction, Page, PageLimit};
use crate::backend::span::{Span, SpanRequest};
use crate::backend::{Backend, Batch, Op, Scan, Stats, drop_by_pages};
use crate::engines::prefetch;
use crate::error::Error;
use crate::key_encoding::Space;
use crate::problem::Problem;

use capacity::Capacity;
use entry::{Entry, SplitKey};
use occupancy::Occupancy;
use run::{FIRST_CHUNK_BYTES, Near, Run};

pub(crate) use entry::NewValue;

const SLOTS: usize = 16384;

/// Index of the shard for keys that have no slot.
const NO_SLOT_SHARD: usize = SLOTS;

/// Number of shards.
pub(crate) const SHARDS: usize = NO_SLOT_SHARD + 1;

/// Overhead of an entry in bytes: its part of the run, plus allocator overhead.
const ENTRY_COST: u64 = 48;

/// Number of keys to prefetch together. More would evict each other from the L1 cache.
const PREFETCH_KEYS: usize = 16;
/// Number of runs to prefetch per shard. Most shards have one run per keyspace.
const PREFETCH_RUNS: usize = 3;

/// An engine that keeps its entries in memory.
pub struct Memory {
    shards: Vec<RwLock<Shard>>,
    occupancy: Occupancy,
    /// The memory limit, if any.
    capacity: Option<Capacity>,
}

/// The entries of one slot.
#[derive(Default)]
struct Shard {
    /// The runs in key order: one per space, service and keyspace, and several per large
    /// collection.
    runs: SmallVec<[Run; 1]>,
    /// Total size of all keys and values.
    bytes: u64,
    entries: u64,
    /// The size last reported to [`Capacity`].
    reported: u64,
    /// Index of the run written last, a good guess because a batch is usually sorted.
    latest: usize,
}

impl Shard {
    fn apply<'a>(&mut self, ops: impl Iterator<Item = &'a Op>) {
        for op in ops {
            let key = SplitKey::new(op.key());
            match op {
                Op::Put(_, value) => self.put(&key, NewValue::Copied(value)),
                Op::Delete(_) => self.delete(&key),
            }
        }
    }

    /// Returns the index of the run that the key belongs to, or as `Err` the index at which to
    /// insert a new run for it.
    fn find(&self, key: &SplitKey<'_>) -> Result<usize, usize> {
        // The common case. It reads no entries, so it does not stall a prefetch.
        if let [only] = &self.runs[..]
            && only.shares_prefix(key)
        {
            return Ok(0);
        }
        if self.is_in(self.latest, key) {
            return Ok(self.latest);
        }
        let after = self
            .runs
            .partition_point(|run| run.starts_at_or_before(key));
        let near = [after.wrapping_sub(1), after].into_iter();
        let mut near =
            near.filter(|at| self.runs.get(*at).is_some_and(|run| run.shares_prefix(key)));
        near.next().ok_or(after)
    }

    /// Returns whether the key belongs to the run at index `at` and not to a neighbour.
    fn is_in(&self, at: usize, key: &SplitKey<'_>) -> bool {
        let Some(run) = self.runs.get(at).filter(|run| run.shares_prefix(key)) else {
            return false;
        };
        // Only a run that was split has a neighbour with the same prefix.
        let neighbour = |at: usize| self.runs.get(at).filter(|run| run.shares_prefix(key));
        (neighbour(at.wrapping_sub(1)).is_none() || run.starts_at_or_before(key))
            && neighbour(at + 1).is_none_or(|next| !next.starts_at_or_before(key))
    }

    fn get(&self, key: &SplitKey<'_>) -> Option<&Entry> {
        self.runs[self.find(key).ok()?].get(key)
    }

    fn near(&self, key: &[u8]) -> Option<Near<'_>> {
        let key = SplitKey::new(key);
        Some(self.runs[self.find(&key).ok()?].near(&key))
    }

    fn put(&mut self, key: &SplitKey<'_>, value: NewValue<'_>) {
        self.bytes += (key.bytes.len() + value.len()) as u64;
        let replaced = match self.find(key) {
            Ok(at) => {
                self.latest = at;
                let replaced = self.runs[at].put(key, value);
                let upper = self.runs[at].split_if_long();
                upper
                    .into_iter()
                    .for_each(|upper| self.runs.insert(at + 1, upper));
                replaced
            }
            Err(at) => {
                self.runs.insert(at, Run::of(key, value));
                None
            }
        };
        match replaced {
            Some(bytes) => self.bytes -= bytes,
            None => self.entries += 1,
        }
    }

    fn delete(&mut self, key: &SplitKey<'_>) {
        if let Ok(at) = self.find(key) {
            self.latest = at;
            if let Some(bytes) = self.runs[at].delete(key) {
                self.bytes -= bytes;
                self.entries -= 1;
            }
            if self.runs[at].is_empty() {
                self.runs.remove(at);
            }
        }
    }

    fn range(&self, start: &[u8], end: &[u8]) -> impl DoubleEndedIterator<Item = (Bytes, &[u8])> {
        let runs = self.runs[self.touched(start, end)].iter();
        runs.flat_map(move |run| run.between(start, end))
    }

    /// Returns an estimate of the shard's heap memory in bytes.
    fn footprint(&self) -> i64 {
        let spilled = if self.runs.spilled() {
            self.runs.capacity()
        } else {
            0
        };
        let runs = spilled * size_of::<Run>() + self.runs.len() * FIRST_CHUNK_BYTES;
        (self.bytes + ENTRY_COST * self.entries) as i64 + runs as i64
    }

    /// Deletes a range and returns the number of entries deleted.
    fn drop_range(&mut self, start: &[u8], end: &[u8]) -> u64 {
        let (mut all, touched) = (0, self.touched(start, end));
        for run in &mut self.runs[touched] {
            let (dropped, bytes) = run.drop_between(start, end);
            all += dropped;
            self.bytes -= bytes;
        }
        self.entries -= all;
        self.runs.retain(|run| !run.is_empty());
        all
    }

    /// Returns the indices of the runs that may overlap `start..end`.
    fn touched(&self, start: &[u8], end: &[u8]) -> Range<usize> {
        let begin_by = |bound: &[u8]| {
            let bound = SplitKey::new(bound);
            self.runs
                .partition_point(|run| run.starts_at_or_before(&bound))
        };
        let (first, after) = (begin_by(start), begin_by(end));
        first.saturating_sub(1)..after
    }
}

fn copied((key, value): (Bytes, &[u8])) -> (Bytes, Bytes) {
    (key, Bytes::copy_from_slice(value))
}

/// The shards that a range overlaps, and whether shard order equals key order for that range.
struct Touched {
    shards: RangeInclusive<usize>,
    in_order: bool,
}

impl Default for Memory {
    fn default() -> Memory {
        Memory::new()
    }
}

impl Memory {
    /// The memory of an empty engine in bytes.
    pub(crate) const EMPTY_BYTES: u64 = (SHARDS * size_of::<RwLock<Shard>>()) as u64;

    /// Creates an empty engine without a memory limit.
    pub fn new() -> Memory {
        let shards = (0..SHARDS).map(|_| RwLock::default()).collect();
        Memory {
            shards,
            occupancy: Occupancy::new(),
            capacity: None,
        }
    }

    /// Creates an empty engine that rejects values once it holds about `bytes` bytes.
    pub fn with_room_for(bytes: u64) -> Memory {
        Memory {
            capacity: Some(Capacity::new(bytes, SLOTS)),
            ..Memory::new()
        }
    }

    /// Publishes the size of the shard with this index after a change.
    fn report(&self, index: usize, shard: &mut Shard) {
        self.occupancy.set(index, shard.entries > 0);
        if let Some(capacity) = &self.capacity {
            capacity.report(
                shard.bytes + ENTRY_COST * shard.entries,
                &mut shard.reported,
            );
        }
    }

    /// Returns the index of the shard that holds `key`.
    pub(crate) fn shard_of(key: &[u8]) -> usize {
        match key {
            [space, _, high, low, ..] if *space != Space::Meta as u8 => {
                usize::from(u16::from_be_bytes([*high, *low])).min(NO_SLOT_SHARD)
            }
            _ => NO_SLOT_SHARD,
        }
    }

    /// Returns whether all keys of `start..end` are in the shard of `start`.
    pub(crate) fn is_one_shard(start: &[u8], end: &[u8]) -> bool {
        let shards = Memory::touched(start, end).shards;
        shards.start() == shards.end()
    }

    fn touched(start: &[u8], end: &[u8]) -> Touched {
        const META_END: [u8; 1] = [Space::Meta as u8 + 1];
        if end <= &META_END[..] {
            return Touched {
                shards: NO_SLOT_SHARD..=NO_SLOT_SHARD,
                in_order: true,
            };
        }
        // Space, service and slot.
        let prefix = |key: &[u8]| key.first_chunk().copied().map(u32::from_be_bytes);
        if let (Some(first), Some(after)) = (prefix(start), prefix(end)) {
            // An end bound that is just a slot prefix excludes all keys of that slot.
            let last = after.saturating_sub(u32::from(end.len() == 4));
            let one_service = first >> 16 == last >> 16 && start[0] != Space::Meta as u8;
            if one_service && first <= last {
                return Touched {
                    shards: Memory::shard_of(start)..=Memory::shard_of(&last.to_be_bytes()),
                    in_order: true,
                };
            }
        }
        Touched {
            shards: 0..=NO_SLOT_SHARD,
            in_order: false,
        }
    }

    /// Stores `value` under `key`, without atomicity with other writes. Returns the change in
    /// memory use, in bytes.
    pub(crate) fn put(&self, key: &[u8], value: &[u8]) -> i64 {
        self.insert(key, NewValue::Copied(value))
    }

    /// Like [`Memory::put`], for a value that need not be copied.
    pub(crate) fn insert(&self, key: &[u8], value: NewValue<'_>) -> i64 {
        self.change(key, |shard, key| shard.put(key, value))
    }

    /// Like [`Memory::put`], but deletes `key`.
    pub(crate) fn delete(&self, key: &[u8]) -> i64 {
        self.change(key, Shard::delete)
    }

    fn change(&self, key: &[u8], change: impl FnOnce(&mut Shard, &SplitKey<'_>)) -> i64 {
        let index = Memory::shard_of(key);
        let mut shard = self.shards[index].write();
        let before = shard.footprint();
        change(&mut shard, &SplitKey::new(key));
        self.report(index, &mut shard);
        shard.footprint() - before
    }

    /// Returns whether the shard of `key` has any entries. Takes no lock.
    #[inline]
    pub(crate) fn has_entries_near(&self, key: &[u8]) -> bool {
        self.occupancy.contains(Memory::shard_of(key))
    }

    /// Calls `see` on the value of `key` without copying it. Returns `None` if there is no value.
    pub(crate) fn seen<T>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> T) -> Option<T> {
        if !self.has_entries_near(key) {
            return None;
        }
        let shard = self.shards[Memory::shard_of(key)].read();
        let stored = shard.get(&SplitKey::new(key));
        stored.map(|entry| see(entry.value()))
    }

    /// Calls `visit` with each entry of a shard, blocking its writers. Stops at the first error.
    pub(crate) fn for_each_in<E>(
        &self,
        shard: usize,
        mut visit: impl FnMut(Bytes, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let shard = self.shards[shard].read();
        let mut entries = shard.runs.iter().flat_map(Run::entries);
        entries.try_for_each(|(key, value)| visit(key, value))
    }

    /// Returns the key at which a read of `start..end` would begin, without copying its value.
    pub(crate) fn first_key(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Option<Bytes> {
        let limit = PageLimit {
            entries: 1,
            bytes: usize::MAX,
        };
        let mut page = self.read(start, end, direction, limit, |(key, _)| (key, Bytes::new()));
        page.pop().map(|(key, _)| key)
    }

    /// Returns a page of `start..end`. See [`Backend::page`].
    pub(crate) fn page_in(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        limit: PageLimit,
    ) -> Page {
        self.read(start, end, direction, limit, copied)
    }

    fn read(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
        limit: PageLimit,
        to_owned: impl Fn((Bytes, &[u8])) -> (Bytes, Bytes),
    ) -> Page {
        let mut page = Page::new();
        if start >= end {
            return page;
        }
        let Touched { shards, in_order } = Memory::touched(start, end);
        let keep_first = |page: &mut Page| {
            let mut candidates = std::mem::take(page);
            candidates.sort_by(|(one, _), (other, _)| direction.compare(one, other));
            { limit }.fill(page, candidates);
        };
        // Without an order among the shards, each contributes the candidates before `cutoff`.
        let (mut room, mut cutoff) = (limit, None::<Bytes>);
        for shard in self.occupancy.among(shards, direction) {
            let shard = self.shards[shard].read();
            let mut entries = shard.range(start, end);
            let entries = std::iter::from_fn(|| direction.next(&mut entries));
            let entries = entries.take_while(|(key, _)| {
                (cutoff.as_ref()).is_none_or(|cutoff| direction.compare(key, cutoff).is_lt())
            });
            room.fill(&mut page, entries.map(&to_owned));
            if !in_order {
                room = limit;
                if page.len() / 2 > limit.entries {
                    keep_first(&mut page);
                    cutoff = page.last().map(|(key, _)| key.clone());
                }
            } else if room.entries == 0 {
                break;
            }
        }
        if !in_order {
            keep_first(&mut page);
        }
        page
    }

    /// Appends the first entries of a range to `entries`. Returns whether they reach the limit.
    pub(crate) fn append_to(&self, request: SpanRequest<'_>, entries: &mut PackedEntries) -> bool {
        let (start, end, direction) = (request.start, request.end, request.direction);
        let (touched, mut limit) = (Memory::touched(start, end), request.limit);
        if !touched.in_order {
            let page = self.page_in(start, end, direction, limit);
            let is_full = limit.is_reached_by(&page);
            for (key, value) in page {
                entries.push_shared(&key, value);
            }
            return is_full;
        }
        for shard in self.occupancy.among(touched.shards, direction) {
            let shard = self.shards[shard].read();
            let mut runs = match &shard.runs[..] {
                only @ [_] => only.iter(),
                runs => runs[shard.touched(start, end)].iter(),
            };
            while let Some(run) = direction.next(&mut runs) {
                run.append_to(&request, &mut limit, entries);
                if limit.entries == 0 {
                    return true;
                }
            }
        }
        false
    }

    /// Returns a snapshot of the entries in `start..end`, in key order.
    pub(crate) fn collect(&self, start: &[u8], end: &[u8]) -> Vec<(Bytes, Bytes)> {
        if start >= end {
            return Vec::new();
        }
        let touched = Memory::touched(start, end);
        let guards: Vec<_> = self.shards[touched.shards]
            .iter()
            .map(RwLock::read)
            .collect();
        let mut entries: Vec<(Bytes, Bytes)> = Vec::new();
        for shard in &guards {
            entries.extend(shard.range(start, end).map(copied));
        }
        drop(guards);
        if !touched.in_order {
            entries.sort_unstable();
        }
        entries
    }
}

impl Backend for Memory {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let shard = self.shards[Memory::shard_of(key)].read();
        let stored = shard.get(&SplitKey::new(key));
        Ok(stored.map(|entry| Bytes::copy_from_slice(entry.value())))
    }

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let shard = self.shards[Memory::shard_of(key)].read();
        see(shard.get(&SplitKey::new(key)).map(Entry::value));
        Ok(())
    }

    /// Prefetches shards, then runs, chunks and entries. Each pass reads the data that the previous
    /// pass prefetched.
    fn expect(&self, keys: &[&[u8]]) {
        for keys in keys.chunks(PREFETCH_KEYS) {
            for key in keys {
                // A shard spans more than one cache line, and ends where the next shard starts.
                let shards = self.shards[Memory::shard_of(key)..].iter();
                shards.take(2).for_each(prefetch::fetch);
            }
            let shards = keys.iter().map(|key| &self.shards[Memory::shard_of(key)]);
            // `try_read` never blocks, so lock order does not matter.
            let guards: SmallVec<[_; PREFETCH_KEYS]> = shards.map(RwLock::try_read).collect();
            for shard in guards.iter().flatten().filter(|it| it.runs.spilled()) {
                shard
                    .runs
                    .iter()
                    .take(PREFETCH_RUNS)
                    .for_each(Run::prefetch);
            }
            let chunks = guards.iter().zip(keys);
            let chunks = chunks.filter_map(|(shard, key)| shard.as_ref()?.near(key));
            let chunks: SmallVec<[_; PREFETCH_KEYS]> =
                chunks.inspect(Near::prefetch_chunk).collect();
            chunks.iter().for_each(Near::prefetch_entry);
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let mut ops = batch.ops.iter();
        let Some(first) = ops.next() else {
            return Ok(());
        };
        if let Some(error) = self.refusal()
            && batch.needs_room()
        {
            return Err(error);
        }
        let index = Memory::shard_of(first.key());
        if ops.all(|op| Memory::shard_of(op.key()) == index) {
            let mut shard = self.shards[index].write();
            shard.apply(batch.ops.iter());
            self.report(index, &mut shard);
            return Ok(());
        }
        let ops = batch.ops.iter().enumerate();
        // Pack shard and position into one integer, which sorts without branches.
        let numbered =
            |(at, op): (usize, &Op)| (Memory::shard_of(op.key()) as u64) << 32 | at as u64;
        let mut ops: Vec<u64> = ops.map(numbered).collect();
        ops.sort_unstable();
        // The batch is atomic because no lock is released before its end. Each is taken as late as
        // possible, since the batches of all Raft groups have metadata in the last shard.
        let mut guards = Vec::with_capacity(ops.len());
        for ops in ops.chunk_by(|one, other| one >> 32 == other >> 32) {
            let index = (ops[0] >> 32) as usize;
            let mut shard = self.shards[index].write();
            shard.apply(ops.iter().map(|op| &batch.ops[*op as u32 as usize]));
            guards.push((index, shard));
        }
        // Occupancy is read without a lock, so it changes only once all locks are held.
        for (index, shard) in &mut guards {
            self.report(*index, shard);
        }
        Ok(())
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        Box::new(self.collect(start, end).into_iter().map(Ok))
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        Ok(self.page_in(start, end, Direction::Forward, PageLimit { entries, bytes }))
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        Ok(self.page_in(
            start,
            end,
            Direction::Backward,
            PageLimit { entries, bytes },
        ))
    }

    fn read_span(&self, request: SpanRequest<'_>, span: &mut Span) -> Result<(), Error> {
        if self.append_to(request, &mut span.entries) {
            span.end_at_last(request.direction);
        }
        Ok(())
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        let touched = Memory::touched(start, end);
        if start >= end || !touched.in_order {
            return drop_by_pages(self, start, end);
        }
        let dropped = touched.shards.map(|index| {
            let mut shard = self.shards[index].write();
            let dropped = shard.drop_range(start, end);
            self.report(index, &mut shard);
            dropped
        });
        Ok(dropped.sum())
    }

    fn stats(&self) -> Stats {
        let mut stats = Stats::default();
        let mut entries = 0;
        for shard in &self.shards {
            let shard = shard.read();
            entries += shard.entries;
            stats.bytes += shard.bytes;
        }
        stats.entries = Some(entries);
        stats
    }

    fn problems(&self) -> Vec<Problem> {
        self.capacity.iter().filter_map(Capacity::problem).collect()
    }

    fn refusal(&self) -> Option<Error> {
        self.capacity.as_ref()?.write_error()
    }

    fn is_volatile(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_encoding::StoreKey;

    #[test]
    #[ignore = "system tier: slow"]
    fn slot_with_large_collections_matches_ordered_map() {
        let memory = Memory::new();
        let mut map = std::collections::BTreeMap::new();
        // Generates metadata keys and element keys for two collections and two element kinds.
        let key = |random: u64| {
            let [kind, id, ..] = random.to_le_bytes();
            let place = [1, 2, 0, 7, kind & 1 << 7, 0, 0, 9];
            let part = [0, 0, 0, 0, 0, 0, 0, id % 2, kind % 2];
            let name = (random >> 16) % 20_000;
            let name = name.to_be_bytes();
            Bytes::from([&place[..], &part, &name[5..]].concat())
        };
        let mut random = 1u64;
        for turn in 0..2_000 {
            let mut batch = Batch::default();
            for _ in 0..turn % 50 {
                random = random.wrapping_mul(6_364_136_223_846_793_005) + 1;
                let key = key(random >> 16);
                // Grow the collections first, then shrink them.
                if random >> 60 < if turn < 1_200 { 2 } else { 14 } {
                    batch.delete(key);
                } else {
                    batch.put(key.clone(), key);
                }
            }
            batch.ops.sort_by(|one, other| one.key().cmp(other.key()));
            memory.apply(&batch).unwrap();
            for op in batch.ops {
                match op {
                    Op::Put(key, value) => map.insert(key, value),
                    Op::Delete(key) => map.remove(&key),
                };
            }
            if turn % 100 == 0 {
                let stored = memory.collect(&[], &[255]);
                assert!(stored.iter().map(|(key, value)| (key, value)).eq(&map));
                let is_stored = |key: &Bytes| memory.get(key).unwrap().is_some();
                assert!(map.keys().all(is_stored));
            }
        }
    }

    #[test]
    fn full_store_accepts_deletes_and_then_values_again() {
        const LIMIT: u64 = 1 << 20;
        let memory = Memory::with_room_for(LIMIT);
        let key = |at: u16| StoreKey::entry(Space::Data, 1, at % 16384, 0, &at.to_be_bytes());
        let put = |at: u16, bytes: usize, without_values: bool| {
            let ops = [Op::Put(key(at), Bytes::from(vec![b'v'; bytes]))].into();
            let batch = Batch {
                ops,
                without_values,
            };
            memory.apply(&batch)
        };
        let full = Err(Error::MemoryFull { most: LIMIT });
        let taken = (0..u16::MAX).take_while(|at| put(*at, 1_000, false).is_ok());
        let taken = taken.count() as u64;
        assert!(
            (LIMIT * 9 / 10..LIMIT * 11 / 10).contains(&(taken * 1_060)),
            "{taken}"
        );
        assert_eq!(put(1, 1, false), full);
        assert_eq!(memory.problems().len(), 1);
        assert_eq!(
            memory.get(&key(1)).unwrap().map(|value| value.len()),
            Some(1_000)
        );
        for at in 0..taken as u16 / 4 {
            put(at, 10, true).unwrap();
        }
        assert_eq!((put(1, 1, false), memory.problems().len()), (Ok(()), 0));
        let (start, end) = StoreKey::range(Space::Data, 1, 0..=16383);
        assert_eq!(memory.drop_range(&start, &end), Ok(taken));
        let capacity = memory.capacity.as_ref().unwrap();
        assert!(capacity.problem().is_none());
        assert_eq!(memory.stats().entries, Some(0));
    }

    #[test]
    fn short_similar_and_zero_padded_keys_stay_distinct_and_ordered() {
        let memory = Memory::new();
        let mut keys: Vec<Bytes> = vec![Bytes::new(), Bytes::from_static(b"\0")];
        for length in 1..40 {
            for last in [0, 1, 255] {
                let mut key = vec![0; length];
                key.push(last);
                keys.push(Bytes::from(key.clone()));
                key[0] = Space::Data as u8;
                keys.push(Bytes::from(key));
            }
        }
        keys.sort();
        keys.dedup();
        for key in keys.iter().rev() {
            let put = Op::Put(key.clone(), key.clone());
            let ops = [put.clone(), put].into_iter().collect();
            memory
                .apply(&Batch {
                    ops,
                    ..Batch::default()
                })
                .unwrap();
        }
        let all: Vec<_> = memory
            .collect(b"", &[255])
            .into_iter()
            .map(|e| e.0)
            .collect();
        assert_eq!(all, keys);
        let long = Bytes::from(vec![7; 1_000]);
        let expected = keys.iter().chain([&long]).map(|key| &key[..]);
        memory.expect(&Vec::from_iter(expected));
        let bytes: usize = keys.iter().map(|key| 2 * key.len()).sum();
        assert_eq!(memory.stats().bytes, bytes as u64);
        for key in &keys {
            assert_eq!(memory.get(key).unwrap().as_ref(), Some(key));
            let mut seen = false;
            memory
                .look(key, &mut |value| seen = value == Some(&key[..]))
                .unwrap();
            assert!(seen, "look and get agree");
            let ops = [Op::Delete(key.clone())].into();
            memory
                .apply(&Batch {
                    ops,
                    ..Batch::default()
                })
                .unwrap();
            assert_eq!(memory.get(key).unwrap(), None);
        }
        assert_eq!(memory.stats().bytes, 0);
    }

    #[test]
    fn slot_range_fast_path_matches_full_scan() {
        let memory = Memory::new();
        let mut all = Vec::new();
        for slot in (0..SLOTS as u16).step_by(7) {
            let space = [Space::Data, Space::Hint][usize::from(slot % 2)];
            let key = StoreKey::entry(space, 1, slot, 0, &slot.to_be_bytes());
            all.push((key.clone(), key));
        }
        all.push((StoreKey::meta(b"m"), Bytes::from_static(b"m")));
        all.sort();
        let ops = all.iter().map(|(k, v)| Op::Put(k.clone(), v.clone()));
        let ops = ops.collect();
        memory
            .apply(&Batch {
                ops,
                ..Batch::default()
            })
            .unwrap();
        let mut ranges = vec![
            (Bytes::new(), Bytes::from_static(&[255])),
            (Bytes::from_static(&[0]), Bytes::from_static(&[1])),
            (Bytes::from_static(&[0, 1]), Bytes::from_static(&[2, 1])),
        ];
        for slots in [0..=16383, 0..=0, 7..=300, 16380..=16383] {
            ranges.push(StoreKey::range(Space::Data, 1, slots.clone()));
            ranges.push(StoreKey::range(Space::Hint, 1, slots));
        }
        for (start, end) in ranges {
            let inside = all.iter().filter(|(key, _)| start <= *key && *key < end);
            let expected: Vec<_> = inside.cloned().collect();
            assert_eq!(memory.collect(&start, &end), expected, "{start:?} {end:?}");
            let page = memory.page(&start, &end, usize::MAX, usize::MAX).unwrap();
            assert_eq!(page, expected, "{start:?} {end:?}");
            let page = memory.page(&start, &end, 3, usize::MAX).unwrap();
            assert_eq!(page[..], expected[..expected.len().min(3)]);
        }
    }
}
