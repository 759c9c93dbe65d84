//! Stores a large log entry as several records, so that other groups can write between them.
//!
//! ```text
//! Chunk 7, Chunk 8, Chunk 9     the entry's bytes, each written in its own batch
//! Entry 41                      0xff | 7 | 10, written last, with the rest of Raft's write
//! ```
//!
//! The entry exists only once its own record does. Chunks that no record refers to were left by a
//! crash, and are deleted when the replica is opened. Earlier releases cannot read chunks, so they
//! are written only in data format 2.

use std::collections::BTreeMap;
use std::ops::{Range, RangeBounds};

use bytes::{Buf, BufMut, Bytes};
use rkv_raft::GroupId;
use rkv_storage::{Error, Op};

use super::{corrupt, layout};

/// The first byte of a record that refers to chunks. No entry has this version.
const CHUNKED: u8 = 0xff;

/// The chunks in the stored log of one replica.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryChunks {
    /// The chunk numbers of each chunked entry, by its index.
    by_index: BTreeMap<u64, Range<u64>>,
    /// Chunks that belong to no entry.
    orphans: Vec<u64>,
    /// The lowest number above all stored chunks.
    next: u64,
}

/// Returns the chunk numbers that an entry's record refers to; `None` if it is the entry itself.
pub(crate) fn referenced(record: &[u8]) -> Option<Range<u64>> {
    let mut numbers = record
        .strip_prefix(&[CHUNKED])
        .filter(|it| it.len() == 16)?;
    Some(numbers.try_get_u64().ok()?..numbers.try_get_u64().ok()?)
}

/// Returns the entry for a stored record. Fails if `chunk` does not find one of its chunks.
pub(crate) fn assemble(
    record: Bytes,
    mut chunk: impl FnMut(u64) -> Result<Option<Bytes>, Error>,
) -> Result<Bytes, Error> {
    let Some(numbers) = referenced(&record) else {
        return Ok(record);
    };
    let missing = |number| corrupt(format!("chunk {number} of a log entry is missing"));
    let chunks = numbers.map(|number| chunk(number)?.ok_or_else(|| missing(number)));
    Ok(chunks.collect::<Result<Vec<_>, _>>()?.concat().into())
}

impl EntryChunks {
    /// Replaces the chunked ones among the records of a log, which starts at index `first`, by
    /// their entries.
    pub(crate) fn load(
        first: u64,
        records: &mut [Bytes],
        mut stored: BTreeMap<u64, Bytes>,
    ) -> Result<EntryChunks, Error> {
        let next = stored.last_key_value().map_or(0, |(number, _)| number + 1);
        let mut by_index = BTreeMap::new();
        for (index, record) in (first..).zip(records) {
            by_index.extend(referenced(record).map(|numbers| (index, numbers)));
            *record = assemble(record.clone(), |number| Ok(stored.remove(&number)))?;
        }
        Ok(EntryChunks {
            by_index,
            orphans: stored.into_keys().collect(),
            next,
        })
    }

    /// Returns whether the entry at `index` is stored in chunks.
    pub(crate) fn has(&self, index: u64) -> bool {
        self.by_index.contains_key(&index)
    }

    /// Returns the chunk numbers of the entry at `index`.
    pub(crate) fn numbers(&self, index: u64) -> Range<u64> {
        self.by_index.get(&index).cloned().unwrap_or_default()
    }

    /// Splits the entry at `index`. Returns the puts of its chunks, and the value of its record.
    pub(crate) fn split(
        &mut self,
        (group, index): (GroupId, u64),
        entry: &Bytes,
        chunk_bytes: usize,
    ) -> (Vec<Op>, Bytes) {
        let chunks = (self.next..).zip(entry.chunks(chunk_bytes));
        let put = |(number, chunk)| Op::Put(layout::chunk(group, number), entry.slice_ref(chunk));
        let puts: Vec<Op> = chunks.map(put).collect();
        let numbers = self.next..self.next + puts.len() as u64;
        let mut record = vec![CHUNKED];
        record.put_u64(numbers.start);
        record.put_u64(numbers.end);
        self.next = numbers.end;
        self.by_index.insert(index, numbers);
        (puts, record.into())
    }

    /// Returns the deletes for the chunks of these entries, and for any orphans.
    pub(crate) fn remove(&mut self, group: GroupId, indexes: impl RangeBounds<u64>) -> Vec<Op> {
        let mut numbers = std::mem::take(&mut self.orphans);
        self.by_index.retain(|index, chunks| {
            let is_removed = indexes.contains(index);
            if is_removed {
                numbers.extend(chunks.clone());
            }
            !is_removed
        });
        let delete = |number| Op::Delete(layout::chunk(group, number));
        numbers.into_iter().map(delete).collect()
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::ClusterId;

    use super::*;

    const GROUP: GroupId = GroupId {
        cluster: ClusterId(1),
        number: 2,
        generation: 0,
    };

    fn by_number(puts: Vec<Op>) -> BTreeMap<u64, Bytes> {
        let chunk = |op| match op {
            Op::Put(key, value) => (layout::read(&key).unwrap().2, value),
            Op::Delete(_) => unreachable!(),
        };
        puts.into_iter().map(chunk).collect()
    }

    #[test]
    fn loading_restores_entries_and_finds_the_chunks_of_an_interrupted_write() {
        let (mut chunks, entry) = (EntryChunks::default(), Bytes::from_static(b"0123456"));
        let (mut puts, record) = chunks.split((GROUP, 6), &entry, 3);
        puts.extend(chunks.split((GROUP, 7), &entry, 4).0);
        let mut records = [Bytes::from_static(b"small"), record];
        let mut loaded = EntryChunks::load(5, &mut records, by_number(puts)).unwrap();
        assert_eq!(records, [&b"small"[..], b"0123456"]);
        assert_eq!([5, 6, 7].map(|at| loaded.has(at)), [false, true, false]);
        let deletes = |numbers: Range<u64>| {
            Vec::from_iter(numbers.map(|it| Op::Delete(layout::chunk(GROUP, it))))
        };
        assert_eq!(loaded.remove(GROUP, ..6), deletes(3..5));
        assert_eq!(loaded.remove(GROUP, 6..=6), deletes(0..3));
        let (puts, _) = loaded.split((GROUP, 6), &entry, 9);
        assert!(by_number(puts).contains_key(&5), "numbers are not reused");
    }

    #[test]
    fn missing_chunk_is_corruption() {
        let entry = Bytes::from_static(b"0123456");
        let (mut puts, record) = EntryChunks::default().split((GROUP, 1), &entry, 3);
        puts.remove(1);
        let loaded = EntryChunks::load(1, &mut [record], by_number(puts));
        assert!(matches!(loaded, Err(Error::Corrupt(_))));
    }
}
