//! Lends out all entries of a [`Memory`] in key order.

use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard};

use super::{Memory, Shard};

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
        order.sort_by_cached_key(|(shard, run)| {
            let (key, _) = shards[*shard].runs[*run].entries().next()?;
            Some([0, 1, 2, 3].map(|at| key.get(at).copied()))
        });
        Frozen { shards, order }
    }

    /// Returns the size of all keys and values.
    pub(crate) fn bytes(&self) -> u64 {
        self.shards.iter().map(|shard| shard.bytes).sum()
    }

    /// Returns the entries in key order.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Bytes, &[u8])> {
        self.order.iter().flat_map(|run| self.run_entries(*run))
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
                let under = expected.clone().filter(|(key, _)| key.starts_with(prefix));
                assert!(frozen.entries_under(prefix).eq(under));
            }
        }
    }
}
