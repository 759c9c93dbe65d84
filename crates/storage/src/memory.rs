//! The backend in memory.
//!
//! Each slot has its own small store under its own lock: a get meets no writer of another slot, and a range of slots is a
//! walk over neighbouring stores. A batch holds the locks of all its slots together, always in ascending order, and so does
//! a scan while it copies its entries: that is its snapshot.
//!
//! What is put is copied into one piece, what is got is copied out of it: an entry costs little more than its bytes, and
//! keeps no buffer alive that it was received in.
//!
//! Beside this file: `run` entries in order · `entry` one of them · `room` how much all may hold together.

mod entry;
mod room;
mod run;

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use parking_lot::RwLock;
use smallvec::SmallVec;

use crate::backend::{Backend, Batch, Op, Scan, Stats, drop_by_pages};
use crate::error::Error;
use crate::order::Space;
use crate::prefetch;
use crate::problem::Problem;

use entry::{Entry, Sought};
use room::Room;
use run::{Near, Run};

const SLOTS: usize = 16384;

/// The shard of all keys that have no slot.
const REST: usize = SLOTS;

/// What an entry takes besides its key and value: its place in a run, and what the allocator adds.
const ENTRY_COST: u64 = 48;

/// So many keys are prefetched together: more would push each other out of the nearest cache.
const AHEAD: usize = 16;
/// So many runs of a shard are prefetched: most have one for each keyspace.
const FEW_RUNS: usize = 3;
/// In a shard with more entries writes are prefetched.
const LARGE: u64 = 1024;

/// Entries in this process's memory.
pub struct Memory {
    shards: Vec<RwLock<Shard>>,
    /// None: as much as the machine has.
    room: Option<Room>,
}

/// The entries of one slot.
#[derive(Default)]
struct Shard {
    /// In order: one for each space, service and keyspace that has entries here, and for each large collection some.
    runs: SmallVec<[Run; 1]>,
    /// Of all keys and values.
    bytes: u64,
    entries: u64,
    /// What the room was told of.
    told: u64,
    /// The run that was written to last: what is written together lies in order.
    latest: usize,
}

impl Shard {
    fn apply<'a>(&mut self, mut ops: impl ExactSizeIterator<Item = &'a Op>) {
        // Parts of a large collection lie far apart, and nobody has read those that are only written.
        while ops.len() > 1 && self.entries > LARGE {
            let some = ops.by_ref().take(AHEAD);
            let some: SmallVec<[_; AHEAD]> = some.map(|op| (Sought::new(op.key()), op)).collect();
            let runs = self.prefetch(some.iter().map(|(key, _)| key));
            for ((key, op), run) in some.iter().zip(runs) {
                self.latest = run;
                self.write(key, op);
            }
        }
        ops.for_each(|op| self.write(&Sought::new(op.key()), op));
    }

    fn write(&mut self, key: &Sought<'_>, op: &Op) {
        match op {
            Op::Put(_, value) => self.put(key, value),
            Op::Delete(_) => self.delete(key),
        }
    }

    /// Prefetches the entries of these keys together, and returns their runs.
    fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a Sought<'a>>) -> SmallVec<[usize; AHEAD]> {
        let (mut runs, mut pieces) = (SmallVec::new(), SmallVec::<[_; AHEAD]>::new());
        for key in keys {
            let found = self.find_from(runs.last().copied().unwrap_or(self.latest), key);
            runs.push(found.unwrap_or_default());
            if let Ok(at) = found {
                let near = self.runs[at].near(key);
                near.prefetch_piece();
                pieces.push(near);
            }
        }
        pieces.iter().for_each(Near::prefetch_entry);
        runs
    }

    /// The run that the key is in, or belongs to; else where one belongs that it begins.
    fn find(&self, key: &Sought<'_>) -> Result<usize, usize> {
        self.find_from(self.latest, key)
    }

    /// The same with a guess, which is tried first.
    fn find_from(&self, guess: usize, key: &Sought<'_>) -> Result<usize, usize> {
        // So it almost always is; and whoever asks for it to be fetched looks at no entries here.
        if let [only] = &self.runs[..]
            && only.is_of(key)
        {
            return Ok(0);
        }
        if self.is_in(guess, key) {
            return Ok(guess);
        }
        let behind = self.runs.partition_point(|run| run.begins_by(key));
        let near = [behind.wrapping_sub(1), behind].into_iter();
        let mut near = near.filter(|at| self.runs.get(*at).is_some_and(|run| run.is_of(key)));
        near.next().ok_or(behind)
    }

    /// Whether the key is in this run, or belongs there, and not to a neighbour.
    fn is_in(&self, at: usize, key: &Sought<'_>) -> bool {
        let Some(run) = self.runs.get(at).filter(|run| run.is_of(key)) else {
            return false;
        };
        // Only a run that was split has a neighbour that the key could belong to.
        let neighbour = |at: usize| self.runs.get(at).filter(|run| run.is_of(key));
        (neighbour(at.wrapping_sub(1)).is_none() || run.begins_by(key))
            && neighbour(at + 1).is_none_or(|next| !next.begins_by(key))
    }

    fn get(&self, key: &Sought<'_>) -> Option<&Entry> {
        self.runs[self.find(key).ok()?].get(key)
    }

    fn near(&self, key: &[u8]) -> Option<Near<'_>> {
        let key = Sought::new(key);
        Some(self.runs[self.find(&key).ok()?].near(&key))
    }

    fn put(&mut self, key: &Sought<'_>, value: &[u8]) {
        self.bytes += (key.whole.len() + value.len()) as u64;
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

    fn delete(&mut self, key: &Sought<'_>) {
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

    fn range(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = (Bytes, Bytes)> {
        let runs = self.runs[self.touched(start, end)].iter();
        runs.flat_map(move |run| run.between(start, end))
    }

    fn entries(&self) -> Vec<(Bytes, Bytes)> {
        self.runs.iter().flat_map(Run::entries).collect()
    }

    /// Lets go of a range; how many entries that were.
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

    /// The runs that may have entries of `start..end`.
    fn touched(&self, start: &[u8], end: &[u8]) -> Range<usize> {
        let begin_by = |bound: &[u8]| {
            let bound = Sought::new(bound);
            self.runs.partition_point(|run| run.begins_by(&bound))
        };
        let (first, behind) = (begin_by(start), begin_by(end));
        first.saturating_sub(1)..behind
    }
}

/// Which shards a range touches, and whether walking them in order is walking keys in order.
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
    /// An empty one.
    pub fn new() -> Memory {
        let shards = (0..=REST).map(|_| RwLock::default()).collect();
        Memory { shards, room: None }
    }

    /// An empty one that takes no more values when it holds about so many bytes.
    pub fn with_room_for(bytes: u64) -> Memory {
        Memory {
            room: Some(Room::of(bytes, SLOTS)),
            ..Memory::new()
        }
    }

    /// Tells the room what a shard holds by now.
    fn note(&self, shard: &mut Shard) {
        if let Some(room) = &self.room {
            room.note(shard.bytes + ENTRY_COST * shard.entries, &mut shard.told);
        }
    }

    fn shard_of(key: &[u8]) -> usize {
        match key {
            [space, _, high, low, ..] if *space != Space::Meta as u8 => {
                usize::from(u16::from_be_bytes([*high, *low])).min(REST)
            }
            _ => REST,
        }
    }

    fn touched(start: &[u8], end: &[u8]) -> Touched {
        const META_END: [u8; 1] = [Space::Meta as u8 + 1];
        if end <= &META_END[..] {
            return Touched {
                shards: REST..=REST,
                in_order: true,
            };
        }
        let slot = |key: &[u8]| match key {
            [_, _, high, low, ..] => Some(usize::from(u16::from_be_bytes([*high, *low]))),
            _ => None,
        };
        if let (Some(first), Some(behind)) = (slot(start), slot(end)) {
            // An end that is a bare slot lies before all keys of that slot.
            let last = behind.saturating_sub(usize::from(end.len() == 4));
            let one_service = start[..2] == end[..2] && start[0] != Space::Meta as u8;
            if one_service && first <= last && last < SLOTS {
                return Touched {
                    shards: first..=last,
                    in_order: true,
                };
            }
        }
        Touched {
            shards: 0..=REST,
            in_order: false,
        }
    }

    /// Holds `value` under `key` from now on, whatever else is changed together with it.
    pub(crate) fn put(&self, key: &[u8], value: &[u8]) {
        let mut shard = self.shards[Memory::shard_of(key)].write();
        shard.put(&Sought::new(key), value);
    }

    /// What `see` makes of the value of `key`; it is not copied for that.
    pub(crate) fn seen<T>(&self, key: &[u8], see: impl FnOnce(&[u8]) -> T) -> Option<T> {
        let shard = self.shards[Memory::shard_of(key)].read();
        let held = shard.get(&Sought::new(key));
        held.map(|entry| see(entry.value()))
    }

    /// All entries, slot by slot.
    pub(crate) fn by_slot(&self) -> impl Iterator<Item = Vec<(Bytes, Bytes)>> {
        self.shards.iter().map(|shard| shard.read().entries())
    }

    /// The entries of `start..end` in key order, as they are at one moment.
    pub(crate) fn collect(&self, start: &[u8], end: &[u8]) -> Vec<(Bytes, Bytes)> {
        if start >= end {
            return Vec::new();
        }
        let touched = Memory::touched(start, end);
        let held: Vec<_> = self.shards[touched.shards]
            .iter()
            .map(RwLock::read)
            .collect();
        let mut entries: Vec<(Bytes, Bytes)> = Vec::new();
        for shard in &held {
            entries.extend(shard.range(start, end));
        }
        drop(held);
        if !touched.in_order {
            entries.sort_unstable();
        }
        entries
    }
}

impl Backend for Memory {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let shard = self.shards[Memory::shard_of(key)].read();
        let held = shard.get(&Sought::new(key));
        Ok(held.map(|entry| Bytes::copy_from_slice(entry.value())))
    }

    fn look(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Error> {
        let shard = self.shards[Memory::shard_of(key)].read();
        see(shard.get(&Sought::new(key)).map(Entry::value));
        Ok(())
    }

    /// Shards first, then their runs, the pieces, the entries: each pass reads what the one before has prefetched.
    fn expect(&self, keys: &[&[u8]]) {
        for keys in keys.chunks(AHEAD) {
            for key in keys {
                // A shard is longer than a cache line, and ends where the next begins.
                let shards = self.shards[Memory::shard_of(key)..].iter();
                shards.take(2).for_each(prefetch::fetch);
            }
            let shards = keys.iter().map(|key| &self.shards[Memory::shard_of(key)]);
            // No lock is waited for, so they may be taken in any order.
            let held: SmallVec<[_; AHEAD]> = shards.map(RwLock::try_read).collect();
            for shard in held.iter().flatten().filter(|it| it.runs.spilled()) {
                shard.runs.iter().take(FEW_RUNS).for_each(Run::prefetch);
            }
            let pieces = held.iter().zip(keys);
            let pieces = pieces.filter_map(|(shard, key)| shard.as_ref()?.near(key));
            let pieces: SmallVec<[_; AHEAD]> = pieces.inspect(Near::prefetch_piece).collect();
            pieces.iter().for_each(Near::prefetch_entry);
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let mut ops = batch.ops.iter();
        let Some(first) = ops.next() else {
            return Ok(());
        };
        if let Some(refusal) = self.refusal()
            && batch.needs_room()
        {
            return Err(refusal);
        }
        let shard = Memory::shard_of(first.key());
        if ops.all(|op| Memory::shard_of(op.key()) == shard) {
            let mut shard = self.shards[shard].write();
            shard.apply(batch.ops.iter());
            self.note(&mut shard);
            return Ok(());
        }
        let ops = batch.ops.iter().enumerate();
        // Shard and position as one number, which sorts without a branch.
        let numbered =
            |(at, op): (usize, &Op)| (Memory::shard_of(op.key()) as u64) << 32 | at as u64;
        let mut ops: Vec<u64> = ops.map(numbered).collect();
        ops.sort_unstable();
        let by_shard = || ops.chunk_by(|one, other| one >> 32 == other >> 32);
        let mut held = Vec::with_capacity(ops.len());
        held.extend(by_shard().map(|ops| self.shards[(ops[0] >> 32) as usize].write()));
        for (shard, ops) in held.iter_mut().zip(by_shard()) {
            shard.apply(ops.iter().map(|op| &batch.ops[*op as u32 as usize]));
            self.note(shard);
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

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let touched = Memory::touched(start, end);
        let mut page = Vec::new();
        if start >= end || entries == 0 {
            return Ok(page);
        }
        if !touched.in_order {
            page = self.collect(start, end);
            page.truncate(entries);
            return crate::backend::take_page(page.into_iter().map(Ok), entries, bytes);
        }
        let mut taken = 0usize;
        for shard in &self.shards[touched.shards] {
            for (key, value) in shard.read().range(start, end) {
                taken = taken.saturating_add(key.len() + value.len());
                page.push((key, value));
                if page.len() >= entries || taken >= bytes {
                    return Ok(page);
                }
            }
        }
        Ok(page)
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        let touched = Memory::touched(start, end);
        if start >= end || !touched.in_order {
            return drop_by_pages(self, start, end);
        }
        let dropped = self.shards[touched.shards].iter().map(|shard| {
            let mut shard = shard.write();
            let dropped = shard.drop_range(start, end);
            self.note(&mut shard);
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
        self.room.iter().filter_map(Room::problem).collect()
    }

    fn refusal(&self) -> Option<Error> {
        self.room.as_ref()?.refusal()
    }

    fn is_volatile(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::order::StoreKey;

    /// Lost without it: parts of large collections that are found no more, or twice, once they lie in many runs.
    #[test]
    fn a_slot_of_large_collections_is_what_an_ordered_map_is() {
        let memory = Memory::new();
        let mut map = std::collections::BTreeMap::new();
        // A head, and parts of two collections and of two kinds.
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
                // They become many, and then few.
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
                let held = memory.collect(&[], &[255]);
                assert!(held.iter().map(|(key, value)| (key, value)).eq(&map));
                let is_held = |key: &Bytes| memory.get(key).unwrap().is_some();
                assert!(map.keys().all(is_held));
            }
        }
    }

    /// Lost without it: the system ends the node for its memory, or nothing can be deleted that would make room.
    #[test]
    fn what_is_full_takes_deletes_and_then_values_again() {
        const MOST: u64 = 1 << 20;
        let memory = Memory::with_room_for(MOST);
        let key = |at: u16| StoreKey::entry(Space::Data, 1, at % 16384, 0, &at.to_be_bytes());
        let put = |at: u16, bytes: usize, without_values: bool| {
            let ops = [Op::Put(key(at), Bytes::from(vec![b'v'; bytes]))].into();
            let batch = Batch {
                ops,
                without_values,
            };
            memory.apply(&batch)
        };
        let full = Err(Error::MemoryFull { most: MOST });
        let taken = (0..u16::MAX).take_while(|at| put(*at, 1_000, false).is_ok());
        let taken = taken.count() as u64;
        assert!(
            (MOST * 9 / 10..MOST * 11 / 10).contains(&(taken * 1_060)),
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
        let room = memory.room.as_ref().unwrap();
        assert!(room.problem().is_none());
        assert_eq!(memory.stats().entries, Some(0));
    }

    /// Lost without it: keys that are short, that begin alike or that end in zeros take each other's place or order.
    #[test]
    fn keys_of_every_length_are_told_apart() {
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
            assert!(seen, "what is shown is what is got");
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

    /// Lost without it: the quick way through a range of slots finds something else than a look at every shard.
    #[test]
    fn a_range_of_slots_is_walked_in_order() {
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
