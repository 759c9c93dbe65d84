//! Finds values that a WAL segment already contains as part of a Raft log entry.
//!
//! A replica writes each value twice: inside a log entry, and under its key when it applies that
//! entry. The applied value is a slice of the entry's buffer, so its address identifies it, and the
//! segment can refer to the first copy instead of repeating it. A large entry is stored in chunks, so
//! the first copy may have several extents.
//!
//! A row of a change log is a third copy: a header, followed by the end of the entry. It has its own
//! buffer, so it is found by its contents.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;

/// Minimum size in bytes of a value that the WAL stores as a reference to a Raft log entry, if it
/// is a slice of that entry. Copying a smaller value costs about as much as looking it up.
pub const MIN_SHARED_VALUE_BYTES: usize = 512;

/// Maximum number of entries that a row is compared with. Entries are applied soon after they are
/// logged.
const MAX_COMPARED_ENTRIES: usize = 32;

/// The most recent log entries of a segment. They keep their buffers alive, so an address cannot be
/// reused for other data.
#[derive(Default)]
pub(super) struct RecentEntries {
    /// Each entry and its offset in the segment, by the address of its first byte.
    by_address: BTreeMap<usize, (Bytes, u64)>,
    /// The addresses, oldest first.
    order: VecDeque<usize>,
    bytes: usize,
}

impl RecentEntries {
    /// Adds an entry that is stored at `offset`, and drops the oldest ones to stay within
    /// `max_bytes`. An entry that exceeds the limit by itself is the only one kept, with all its
    /// chunks.
    pub(super) fn insert(&mut self, entry: &Bytes, offset: u64, max_bytes: usize) {
        let address = entry.as_ptr().addr();
        let previous = self.by_address.range(..address).next_back();
        let is_next_chunk = previous.is_some_and(|(start, (it, _))| start + it.len() == address);
        while !is_next_chunk
            && (self.bytes + entry.len() > max_bytes || self.is_oldest_unused())
            && let Some(oldest) = self.order.pop_front()
        {
            let dropped = self.by_address.remove(&oldest);
            self.bytes -= dropped.map_or(0, |(entry, _)| entry.len());
        }
        self.by_address.entry(address).or_insert_with(|| {
            self.order.push_back(address);
            self.bytes += entry.len();
            (entry.clone(), offset)
        });
    }

    /// Returns the size of the entries.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the oldest entry can no longer be found, by address or by contents.
    fn is_oldest_unused(&self) -> bool {
        let oldest = self.order.front().and_then(|it| self.by_address.get(it));
        self.order.len() >= MAX_COMPARED_ENTRIES && oldest.is_some_and(|(it, _)| it.is_unique())
    }

    /// Returns the ranges of the segment that hold `value`, or `None` if it is not a slice of an
    /// entry.
    pub(super) fn extents_of(&self, value: &[u8]) -> Option<Vec<Range<u64>>> {
        let (mut address, mut extents) = (value.as_ptr().addr(), Vec::new());
        let end = address + value.len();
        while address < end {
            let (start, (entry, offset)) = self.by_address.range(..=address).next_back()?;
            let within = address - start..entry.len().min(end - start);
            if within.is_empty() {
                return None;
            }
            extents.push(offset + within.start as u64..offset + within.end as u64);
            address += within.len();
        }
        Some(extents)
    }

    /// Returns the range of the segment that holds `tail`, if one of the last entries ends with it.
    pub(super) fn extent_of_tail(&self, tail: &[u8]) -> Option<Range<u64>> {
        let newest = self.order.iter().rev().take(MAX_COMPARED_ENTRIES);
        let mut entries = newest.filter_map(|address| self.by_address.get(address));
        let (entry, offset) = entries.find(|(entry, _)| entry.ends_with(tail))?;
        let end = offset + entry.len() as u64;
        Some(end - tail.len() as u64..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extents(recent: &RecentEntries, value: &[u8]) -> Option<Vec<(u64, u64)>> {
        let extents = recent.extents_of(value)?.into_iter();
        Some(extents.map(|it| (it.start, it.end)).collect())
    }

    #[test]
    fn only_slices_of_recent_entries_are_found() {
        let buffer = Bytes::from(vec![7; 400]);
        let mut recent = RecentEntries::default();
        for n in 0..3 {
            recent.insert(&buffer.slice(100 * n..100 * n + 90), 1_000 * n as u64, 250);
        }
        let find = |range| extents(&recent, &buffer.slice(range));
        assert_eq!(find(110..190), Some(vec![(1_010, 1_090)]));
        assert_eq!(find(200..210), Some(vec![(2_000, 2_010)]));
        assert_eq!(find(10..20), None, "evicted");
        assert_eq!(find(180..210), None, "two entries");
        assert_eq!(find(300..310), None, "no entry");
    }

    #[test]
    fn old_entries_are_released_once_no_slice_of_them_exists() {
        let (mut recent, entry) = (RecentEntries::default(), || Bytes::from(vec![7; 100]));
        let first = entry();
        recent.insert(&first, 0, usize::MAX);
        (1..99).for_each(|n| recent.insert(&entry(), 100 * n, usize::MAX));
        assert_eq!(extents(&recent, &first), Some(vec![(0, 100)]));
        drop(first);
        recent.insert(&entry(), 9_900, usize::MAX);
        assert_eq!(recent.bytes(), 100 * MAX_COMPARED_ENTRIES);
    }

    #[test]
    fn value_may_span_the_chunks_of_an_entry_above_the_limit() {
        let buffer = Bytes::from(vec![7; 300]);
        let mut recent = RecentEntries::default();
        for n in 0..3 {
            recent.insert(&buffer.slice(100 * n..100 * n + 100), 1_000 * n as u64, 150);
        }
        let expected = vec![(50, 100), (1_000, 1_100), (2_000, 2_010)];
        assert_eq!(extents(&recent, &buffer[50..210]), Some(expected));
    }
}
