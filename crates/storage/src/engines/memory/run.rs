//! A sorted sequence of entries whose keys share a prefix, stored in compact chunks.
//!
//! [`StoreKey::common_bytes`](crate::StoreKey::common_bytes) determines the length of the shared
//! part. The few key bytes that each entry stores inline are therefore the ones that differ, even
//! among a million fields of one hash. A long run is split in two, because inserting a chunk moves
//! all later chunks.
//!
//! A chunk is a contiguous array of up to [`CHUNK_ENTRIES`] entries. A full chunk moves entries to
//! a neighbour with free space before it splits. With random inserts, chunks are thus about 4/5
//! full, compared with 2/3 for B-tree nodes. Ascending or descending inserts, as in a handoff or a
//! list push, fill chunks completely. Except in very small runs all chunks have the same capacity,
//! because the allocator would keep free memory for each size class.

use std::cmp::Ordering;

use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use super::entry::{CommonBytes, Entry, NewValue, SplitKey, Stem};
use crate::backend::packed::PackedEntries;
use crate::backend::page::PageLimit;
use crate::backend::span::SpanRequest;
use crate::engines::prefetch;

/// Maximum entries per chunk: just under 512 bytes, a common allocator size class.
const CHUNK_ENTRIES: usize = 21;
/// Initial capacity of a run. It doubles once and then grows to a full chunk.
const FIRST_ENTRIES: usize = 5;
/// Size in bytes of a new run's only chunk.
pub(super) const FIRST_CHUNK_BYTES: usize = FIRST_ENTRIES * size_of::<Entry>();
/// Maximum chunks per run.
const MAX_CHUNKS: usize = 256;
/// Number of chunks to examine around a key's interpolated position.
const WINDOW: usize = 12;

/// A non-empty sequence of adjacent entries whose keys have the same prefix and stem.
pub(super) struct Run {
    /// The first 8 bytes of all keys.
    prefix: u64,
    /// The further bytes that all keys share.
    stem: Stem,
    /// Head of the first entry, cached so that a search can skip the run without reading it.
    first_head: u64,
    /// Non-empty chunks in key order. A single chunk, as in a small store, is stored inline.
    chunks: SmallVec<[Chunk; 1]>,
}

/// A sequence of adjacent entries.
struct Chunk {
    /// Head of the first entry, cached so that a search can skip the chunk without reading it.
    first_head: u64,
    /// In key order.
    entries: Vec<Entry>,
}

/// The chunk of a key that is about to be accessed, for prefetching.
pub(super) struct Near<'a> {
    entries: &'a [Entry],
    head: u64,
}

impl Near<'_> {
    pub(super) fn prefetch_chunk(&self) {
        prefetch::fetch_all(self.entries);
    }

    /// Reads the chunk and prefetches the entries that the key will be compared with.
    pub(super) fn prefetch_entry(&self) {
        let like = self
            .entries
            .iter()
            .filter(|entry| entry.head() == self.head);
        like.for_each(Entry::prefetch);
    }
}

/// The index of a chunk and an index within it.
type Position = (usize, usize);

impl Run {
    /// Creates a run with one entry.
    pub(super) fn of(key: &SplitKey<'_>, value: NewValue<'_>) -> Run {
        let mut entries = Vec::with_capacity(FIRST_ENTRIES);
        entries.push(Entry::new(key, value));
        let first_head = key.head;
        Run {
            prefix: key.prefix,
            stem: key.stem,
            first_head,
            chunks: smallvec![Chunk {
                first_head,
                entries
            }],
        }
    }

    /// Returns whether the key has this run's prefix and stem.
    pub(super) fn shares_prefix(&self, key: &SplitKey<'_>) -> bool {
        self.prefix == key.prefix && self.stem == key.stem
    }

    /// Returns whether the run's first key is less than or equal to `key`.
    #[inline]
    pub(super) fn starts_at_or_before(&self, key: &SplitKey<'_>) -> bool {
        let order = |key: &SplitKey<'_>| {
            let order = self
                .stem
                .cmp(&key.stem)
                .then(self.first_head.cmp(&key.head));
            order.then_with(|| self.chunks[0].entries[0].order(key))
        };
        let prefixes = self.prefix.cmp(&key.prefix);
        let order = prefixes.then_with(|| match self.stem.len() == key.stem.len() {
            true => order(key),
            false => order(&SplitKey::with_stem(key.bytes, self.stem.len())),
        });
        order.is_le()
    }

    /// Compares the run's prefix and stem with those of `key`.
    fn order(&self, key: &SplitKey<'_>) -> Ordering {
        let prefixes = self.prefix.cmp(&key.prefix);
        prefixes.then_with(|| self.stem.cmp(&key.stem))
    }

    /// Splits off and returns the upper half if the run has too many chunks.
    pub(super) fn split_if_long(&mut self) -> Option<Run> {
        if self.chunks.len() <= MAX_CHUNKS {
            return None;
        }
        let chunks: SmallVec<[Chunk; 1]> = self.chunks.drain(MAX_CHUNKS / 2..).collect();
        Some(Run {
            prefix: self.prefix,
            stem: self.stem,
            first_head: chunks[0].first_head,
            chunks,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns the key's position, or as `Err` the position at which to insert it. Comparing heads
    /// is almost always sufficient.
    fn find(&self, key: &SplitKey<'_>) -> Result<Position, Position> {
        let at = self.chunk_of(key);
        let entries = self.chunks.get(at).map_or(&[][..], |chunk| &chunk.entries);
        let is_less = |entry: &&Entry| entry.head() < key.head;
        // Read all entries without branching, so that their cache misses overlap.
        let less = entries.iter().filter(is_less).count();
        let is_like = |entry: &&Entry| entry.head() == key.head;
        let like = entries[less..].iter().take_while(is_like).count();
        match entries[less..less + like].binary_search_by(|entry| entry.order(key)) {
            Ok(position) => Ok((at, less + position)),
            Err(position) => Err((at, less + position)),
        }
    }

    /// Returns the index of the last chunk that starts at or before the key, or 0 if none does.
    fn chunk_of(&self, key: &SplitKey<'_>) -> usize {
        let at = self.chunks_upto(key.head).saturating_sub(1);
        if at == 0 || self.chunks[at].first_head < key.head {
            return at;
        }
        let starts_at_or_before = |chunk: &Chunk| match chunk.first_head.cmp(&key.head) {
            Ordering::Less => true,
            Ordering::Equal => chunk.entries[0].order(key) != Ordering::Greater,
            Ordering::Greater => false,
        };
        self.chunks
            .partition_point(starts_at_or_before)
            .saturating_sub(1)
    }

    /// Returns the number of chunks that start at or before `head`.
    ///
    /// Each step of a binary search waits for a memory access. Hashes, list positions and most
    /// scores are evenly distributed, so this first interpolates the position and reads the chunks
    /// around it together.
    #[inline]
    fn chunks_upto(&self, head: u64) -> usize {
        let chunks = &self.chunks[..];
        let starts_at_or_before = |chunk: &Chunk| chunk.first_head <= head;
        if let Some(last) = chunks.last().filter(|_| chunks.len() > WINDOW) {
            let share = head.saturating_sub(self.first_head) as f64
                / (last.first_head - self.first_head) as f64;
            let guess = (share * chunks.len() as f64) as usize;
            let first = guess.saturating_sub(WINDOW / 2).min(chunks.len() - WINDOW);
            let window = chunks[first..first + WINDOW].iter();
            let within = window.filter(|chunk| starts_at_or_before(chunk)).count();
            if (within > 0 || first == 0) && (within < WINDOW || first + WINDOW == chunks.len()) {
                return first + within;
            }
        }
        chunks.partition_point(starts_at_or_before)
    }

    /// Refreshes the cached head of chunk `at` and of the run.
    fn refresh_heads(&mut self, at: usize) {
        if let Some(chunk) = self.chunks.get_mut(at)
            && let Some(first) = chunk.entries.first()
        {
            chunk.first_head = first.head();
        }
        self.refresh_run_head();
    }

    /// Refreshes the cached head of the run.
    fn refresh_run_head(&mut self) {
        if let Some(first) = self.chunks.first() {
            self.first_head = first.first_head;
        }
    }

    pub(super) fn get(&self, key: &SplitKey<'_>) -> Option<&Entry> {
        let (at, position) = self.find(key).ok()?;
        Some(&self.chunks[at].entries[position])
    }

    /// Prefetches the fields that a search reads first.
    pub(super) fn prefetch(&self) {
        prefetch::fetch(&self.prefix);
        prefetch::fetch(&self.first_head);
        prefetch::fetch(&self.chunks);
    }

    /// Returns the chunk that probably contains the key, without reading any entry.
    pub(super) fn near(&self, key: &SplitKey<'_>) -> Near<'_> {
        let after = self.chunks_upto(key.head);
        let chunk = self.chunks.get(after.saturating_sub(1));
        Near {
            entries: chunk.map_or(&[], |chunk| &chunk.entries),
            head: key.head,
        }
    }

    /// Stores `value` under `key`. Returns the size of the replaced key and value, if any.
    pub(super) fn put(&mut self, key: &SplitKey<'_>, value: NewValue<'_>) -> Option<u64> {
        match self.find(key) {
            Ok((at, position)) => {
                let stem = self.stem.len() as u64;
                let entry = &mut self.chunks[at].entries[position];
                let old = entry.bytes() + stem;
                entry.replace(key, value);
                Some(old)
            }
            Err(position) => {
                self.insert(position, key, value);
                None
            }
        }
    }

    fn insert(&mut self, mut position: Position, key: &SplitKey<'_>, value: NewValue<'_>) {
        if self.chunks[position.0].entries.len() == CHUNK_ENTRIES {
            position = self.rebalance(position, key);
        }
        let entries = &mut self.chunks[position.0].entries;
        grow(entries);
        entries.insert(position.1, Entry::new(key, value));
        self.refresh_heads(position.0);
    }

    /// Makes space for an insert into a full chunk, and returns the key's new position.
    ///
    /// Moves entries to a neighbour, filling half of its free space so that both chunks have some.
    /// Splits the chunk if neither neighbour has space. A key before or after all others starts a
    /// new chunk.
    fn rebalance(&mut self, (at, position): Position, key: &SplitKey<'_>) -> Position {
        let space = |at: usize| match self.chunks.get(at) {
            Some(chunk) => CHUNK_ENTRIES - chunk.entries.len(),
            None => 0,
        };
        let gives = |at: usize| space(at) / 2;
        let (before, after) = (at.checked_sub(1).map_or(0, gives), gives(at + 1));
        if (at, position) == (0, 0) {
            let first_head = key.head;
            let entries = Vec::with_capacity(CHUNK_ENTRIES);
            self.chunks.insert(
                0,
                Chunk {
                    first_head,
                    entries,
                },
            );
            return (0, 0);
        } else if before > after {
            let (lower, upper) = self.chunks.split_at_mut(at);
            let given = upper[0].entries.drain(..before);
            lower[at - 1].entries.extend(given);
            self.refresh_heads(at);
        } else {
            let mut given = after;
            if after == 0 {
                let is_last = at + 1 == self.chunks.len() && position == CHUNK_ENTRIES;
                let first_head = key.head;
                let entries = Vec::with_capacity(CHUNK_ENTRIES);
                self.chunks.insert(
                    at + 1,
                    Chunk {
                        first_head,
                        entries,
                    },
                );
                if is_last {
                    return (at + 1, 0);
                }
                given = CHUNK_ENTRIES / 2;
            }
            let (lower, upper) = self.chunks.split_at_mut(at + 1);
            let given = lower[at].entries.drain(CHUNK_ENTRIES - given..);
            upper[0].entries.splice(..0, given);
            self.refresh_heads(at + 1);
        }
        self.find(key).unwrap_or_else(|position| position)
    }

    /// Deletes `key`. Returns the size of the deleted key and value, if any.
    pub(super) fn delete(&mut self, key: &SplitKey<'_>) -> Option<u64> {
        let (at, position) = self.find(key).ok()?;
        let old = self.chunks[at].entries.remove(position).bytes();
        self.refresh_heads(at);
        self.shrink(at);
        Some(old + self.stem.len() as u64)
    }

    /// After a delete, frees the chunk if it is empty, or merges it with a neighbour if the result
    /// is at most 2/3 full.
    fn shrink(&mut self, at: usize) {
        if self.chunks[at].entries.is_empty() {
            self.chunks.remove(at);
            return self.refresh_run_head();
        }
        for lower in [at.saturating_sub(1), at] {
            let entries = |at: usize| self.chunks.get(at).map(|chunk| chunk.entries.len());
            let both = entries(lower).zip(entries(lower + 1));
            if both.is_some_and(|(one, other)| one + other <= CHUNK_ENTRIES * 2 / 3) {
                let mut upper = self.chunks.remove(lower + 1);
                self.chunks[lower].entries.append(&mut upper.entries);
                return;
            }
        }
    }

    /// Returns the first 8 bytes of all keys, zero-padded.
    pub(super) fn prefix(&self) -> u64 {
        self.prefix
    }

    /// Returns the entries of the first chunk.
    pub(super) fn first_chunk(&self) -> &[Entry] {
        self.chunks.first().map_or(&[], |chunk| &chunk.entries)
    }

    /// Returns all entries in key order. Those of a chunk are prefetched together.
    pub(super) fn entries(&self) -> impl Iterator<Item = (Bytes, &[u8])> {
        let entries = self.chunks.iter().flat_map(|chunk| {
            chunk.entries.iter().for_each(Entry::prefetch);
            &chunk.entries
        });
        entries.map(|entry| entry.to_pair(self.prefix, &self.stem))
    }

    /// Returns the entries of `start..end` in key order.
    pub(super) fn between(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl DoubleEndedIterator<Item = (Bytes, &[u8])> {
        let entries = self.chunks_between(start, end).flatten();
        entries.map(|entry| entry.to_pair(self.prefix, &self.stem))
    }

    /// Appends the requested entries to `entries` until `limit`, which has room, is reached.
    pub(super) fn append_to(
        &self,
        request: &SpanRequest<'_>,
        limit: &mut PageLimit,
        entries: &mut PackedEntries,
    ) {
        let common = CommonBytes::new(self.prefix, &self.stem);
        let mut chunks = self.chunks_between(request.start, request.end);
        while let Some(chunk) = request.direction.next(&mut chunks) {
            let mut chunk = chunk.iter();
            while let Some(entry) = request.direction.next(&mut chunk) {
                limit.take_bytes(entry.append_to(&common, entries));
                if limit.entries == 0 {
                    return;
                }
            }
        }
    }

    /// Returns the parts of the chunks that are in `start..end`.
    fn chunks_between(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl DoubleEndedIterator<Item = &[Entry]> {
        let (first, after) = (self.position_of(start), self.position_of(end));
        (first.0..self.chunks.len().min(after.0 + 1)).map(move |at| {
            let entries = &self.chunks[at].entries;
            &entries[part(at, entries, first, after)]
        })
    }

    /// Deletes the entries of `start..end`. Returns their number and total size.
    pub(super) fn drop_between(&mut self, start: &[u8], end: &[u8]) -> (u64, u64) {
        let (first, after) = (self.position_of(start), self.position_of(end));
        let (mut dropped, mut bytes) = (0, 0);
        for at in first.0..self.chunks.len().min(after.0 + 1) {
            let entries = &mut self.chunks[at].entries;
            for entry in entries.drain(part(at, entries, first, after)) {
                dropped += 1;
                bytes += entry.bytes() + self.stem.len() as u64;
            }
            self.refresh_heads(at);
        }
        self.chunks.retain(|chunk| !chunk.entries.is_empty());
        self.refresh_run_head();
        (dropped, bytes)
    }

    /// Returns the position of a range bound.
    fn position_of(&self, bound: &[u8]) -> Position {
        let bound = SplitKey::with_stem(bound, self.stem.len());
        match self.order(&bound) {
            Ordering::Less => (self.chunks.len(), 0),
            Ordering::Equal => self.find(&bound).unwrap_or_else(|position| position),
            Ordering::Greater => (0, 0),
        }
    }
}

/// Grows the chunk's allocation if it is full.
fn grow(chunk: &mut Vec<Entry>) {
    if chunk.len() == chunk.capacity() {
        let space = match chunk.len() {
            FIRST_ENTRIES => 2 * FIRST_ENTRIES,
            _ => CHUNK_ENTRIES,
        };
        chunk.reserve_exact(space - chunk.len());
    }
}

/// Returns the indices of chunk `at` that are between two positions.
fn part(at: usize, chunk: &[Entry], first: Position, after: Position) -> std::ops::Range<usize> {
    let begins = if at == first.0 { first.1 } else { 0 };
    let ends = if at == after.0 { after.1 } else { chunk.len() };
    begins..ends
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> Vec<u8> {
        [&[1; 8][..], &n.to_be_bytes()].concat()
    }

    /// Returns a run with these keys, each stored as its own value.
    fn filled(keys: impl IntoIterator<Item = u64>) -> Run {
        let keys: Vec<Vec<u8>> = keys.into_iter().map(key).collect();
        let mut run = Run::of(&SplitKey::new(&keys[0]), NewValue::Copied(&keys[0]));
        for key in &keys[1..] {
            assert_eq!(run.put(&SplitKey::new(key), NewValue::Copied(key)), None);
        }
        run
    }

    /// Returns `n` keys in pseudo-random order.
    fn mixed(n: u64) -> impl Iterator<Item = u64> {
        (0..n).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    #[test]
    fn chunks_stay_dense_after_inserts_and_deletes() {
        let mut run = filled(0..1_000);
        let chunks = 1_000_usize.div_ceil(CHUNK_ENTRIES);
        assert_eq!(run.chunks.len(), chunks);
        assert_eq!(filled((0..1_000).rev()).chunks.len(), chunks);
        for n in (0..1_000).filter(|n| n % 50 != 0) {
            assert_eq!(run.delete(&SplitKey::new(&key(n))), Some(32));
        }
        assert_eq!(run.entries().count(), 20);
        assert!(run.chunks.len() <= 3, "{} chunks", run.chunks.len());
        for n in (0..1_000).step_by(50) {
            assert!(run.get(&SplitKey::new(&key(n))).is_some());
            run.delete(&SplitKey::new(&key(n)));
        }
        assert!(run.is_empty());

        let run = filled(mixed(10_000));
        let space = run.chunks.iter().map(|chunk| chunk.entries.capacity());
        let space = space.sum::<usize>();
        assert!(space <= 10_000 * 5 / 4, "capacity {space}");
        assert_eq!(space, run.chunks.len() * CHUNK_ENTRIES);
    }

    #[test]
    fn chunk_search_handles_skewed_keys() {
        let bunched = (0..3_000).map(|n: u64| n << (n % 50));
        let bunched = std::collections::BTreeSet::from_iter(bunched);
        for run in [filled(mixed(3_000)), filled(100..3_000), filled(bunched)] {
            let heads = run.chunks.iter().map(|chunk| chunk.first_head);
            let near = heads.flat_map(|it| [it.saturating_sub(1), it, it.saturating_add(1)]);
            for head in near.chain([0, u64::MAX]) {
                let expected = run.chunks.partition_point(|chunk| chunk.first_head <= head);
                assert_eq!(run.chunks_upto(head), expected, "{head}");
            }
        }
    }

    #[test]
    fn run_matches_ordered_map() {
        let mut run = filled([1]);
        let mut map = std::collections::BTreeMap::from([(key(1), 16)]);
        for (turn, n) in mixed(6_000).enumerate() {
            let key = key(n % 700);
            let split_key = SplitKey::new(&key);
            if turn % 3 == 0 || (turn > 4_000 && turn % 8 != 0) {
                let old = map.remove(&key).map(|value| 16 + value as u64);
                assert_eq!(run.delete(&split_key), old);
            } else {
                let old = map.insert(key.clone(), turn % 40);
                let old = old.map(|value| 16 + value as u64);
                assert_eq!(
                    run.put(&split_key, NewValue::Copied(&vec![7; turn % 40])),
                    old
                );
            }
            assert_eq!(run.entries().count(), map.len());
            if turn % 50 == 0 {
                let from = self::key(n % 300);
                let to = self::key(n % 300 + n % 400 + 1);
                let position: Vec<(Bytes, Vec<u8>)> = run
                    .between(&from, &to)
                    .map(|(key, value)| (key, value.to_vec()))
                    .collect();
                let expected = map.range(from.clone()..to.clone());
                let expected: Vec<_> = expected
                    .map(|(key, value)| (key.clone().into(), vec![7; *value]))
                    .collect();
                assert_eq!(position, expected);
                if turn % 500 == 0 {
                    let bytes = expected.iter().map(|(key, value)| key.len() + value.len());
                    let dropped = (expected.len() as u64, bytes.sum::<usize>() as u64);
                    assert_eq!(run.drop_between(&from, &to), dropped);
                    map.retain(|key, _| *key < from || *key >= to);
                }
            }
        }
    }
}
