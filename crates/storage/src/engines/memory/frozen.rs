//! Lends out all entries of a [`Memory`] in key order.

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};

use super::entry::Entry;
use super::{Memory, NO_SLOT_SHARD, Shard};
use crate::engines::prefetch;

/// A table whose writers are blocked.
pub(crate) struct Frozen<'a> {
    shards: Vec<RwLockReadGuard<'a, Shard>>,
    /// The indices of the shard and the run, for all runs in key order.
    order: Vec<(usize, usize)>,
}

impl<'a> Frozen<'a> {
    pub(crate) fn new(memory: &'a Memory) -> Frozen<'a> {
        let shards: Vec<_> = memory.shards.iter().map(RwLock::read).collect();
        let runs = |shard: usize| (0..shards[shard].runs.len()).map(move |run| (shard, run));
        let mut order: Vec<_> = (0..shards.len()).flat_map(runs).collect();
        // The first four bytes of a key determine its shard, and each shard is sorted already.
        // Shorter keys have no slot, and precede the keys that continue with zeros.
        order.sort_by_cached_key(|&(shard, run)| {
            (
                shards[shard].runs[run].prefix() >> 32,
                shard != NO_SLOT_SHARD,
            )
        });
        Frozen { shards, order }
    }

    /// Returns the size of all keys and values, including pooled values that were removed.
    pub(crate) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.bytes).sum()
    }

    /// Returns the entries in key order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Bytes, &[u8])> {
        self.order.iter().enumerate().flat_map(|(at, run)| {
            self.prefetch_after(at);
            self.run_entries(*run)
        })
    }

    /// Prefetches the runs that follow position `at` of the order, since most have only a few entries.
    /// Each step reads the data that the step above it prefetched in an earlier call.
    fn prefetch_after(&self, at: usize) {
        let chunk = |distance: usize| match self.order.get(at + distance) {
            Some(&(shard, run)) => self.shards[shard].runs[run].first_chunk(),
            None => &[],
        };
        prefetch::fetch_all(chunk(5));
        chunk(3).iter().for_each(Entry::prefetch);
        chunk(1).iter().for_each(Entry::prefetch_external);
    }

    /// Returns the entries whose keys start with `prefix`, in key order. It must have at most four
    /// bytes and not end in zero, because a run pads short keys with zeros.
    pub(crate) fn entries_under(&self, prefix: &[u8]) -> impl Iterator<Item = (Bytes, &[u8])> {
        let first_key = |run: &_| self.run_entries(*run).next().unwrap_or_default().0;
        let runs = &self.order[self.order.partition_point(|run| *first_key(run) < *prefix)..];
        let runs = &runs[..runs.partition_point(|run| first_key(run).starts_with(prefix))];
        runs.iter().flat_map(|run| self.run_entries(*run))
    }

    fn run_entries(&self, (shard, run): (usize, usize)) -> impl Iterator<Item = (Bytes, &[u8])> {
        self.shards[shard].runs[run].entries()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::ops::Bound::{Included, Unbounded};

    use super::*;

    #[test]
    fn keys_of_any_length_and_space_are_in_order() {
        let (memory, mut random) = (Memory::new(), rkv_testkit::Rng(7));
        let mut keys = BTreeSet::new();
        for _ in 0..30_000 {
            let length = 1 + random.below(40);
            let byte = |_| [0, 0, 0, 1, 2, 4, 0xff][random.below(7) as usize];
            let key: Bytes = (0..length).map(byte).collect();
            memory.put(&key, &key);
            keys.insert(key);
        }
        let expected = keys.iter().map(|key| (key.clone(), &key[..]));
        let frozen = Frozen::new(&memory);
        assert!(frozen.entries().eq(expected.clone()));
        for (key, _) in expected.clone().step_by(199) {
            let prefixes = [1, 4].map(|bytes| &key[..key.len().min(bytes)]);
            for prefix in prefixes.into_iter().filter(|it| !it.ends_with(&[0])) {
                let following = keys.range::<[u8], _>((Included(prefix), Unbounded));
                let under = following.take_while(|key| key.starts_with(prefix));
                let under = under.map(|key| (key.clone(), &key[..]));
                assert!(frozen.entries_under(prefix).eq(under));
            }
        }
    }
}
