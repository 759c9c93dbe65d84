//! A hash index over a list of writes, by store key.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use xxhash_rust::xxh3::xxh3_64;

use crate::Write;

/// Maps store keys to indexes in one list of writes. It is never iterated, so hash order cannot
/// affect results.
#[derive(Debug, Clone, Default)]
pub struct WriteIndex(HashTable<(u64, usize)>);

impl WriteIndex {
    /// Indexes `writes`. If a key has several writes, the last one is indexed.
    pub fn of(writes: &[Write]) -> WriteIndex {
        let mut index = WriteIndex::default();
        index.reserve(writes.len());
        for (at, (key, _)) in writes.iter().enumerate() {
            *index.position_or(writes, key, at) = at;
        }
        index
    }

    /// Returns the index in `writes` of the write to `key`.
    #[inline]
    pub fn find(&self, writes: &[Write], key: &[u8]) -> Option<usize> {
        if self.0.is_empty() {
            return None;
        }
        let entry = self.0.find(xxh3_64(key), |(_, at)| writes[*at].0 == key);
        entry.map(|(_, at)| *at)
    }

    /// Returns the stored index for `key`, inserting `new` if there is none.
    #[inline]
    pub(crate) fn position_or(&mut self, writes: &[Write], key: &[u8], new: usize) -> &mut usize {
        let hash = xxh3_64(key);
        let is_key = |(_, at): &(u64, usize)| writes[*at].0 == key;
        match self.0.entry(hash, is_key, |(hash, _)| *hash) {
            Entry::Occupied(existing) => &mut existing.into_mut().1,
            Entry::Vacant(free) => &mut free.insert((hash, new)).into_mut().1,
        }
    }

    pub(crate) fn reserve(&mut self, more: usize) {
        self.0.reserve(more, |(hash, _)| *hash);
    }
}
