//! A list of entries in one buffer, which needs no allocation per entry.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;

use super::page::Direction;

/// A value of at least this many bytes has its own allocation, which lists share.
const MIN_SHARED_BYTES: usize = 2 << 10;

/// The `value_start` of a shared value.
const SHARED: u32 = u32::MAX;

/// The location of an entry in the buffer.
#[derive(Debug, Clone, Copy)]
struct Offsets {
    key_start: u32,
    key_end: u32,
    value_start: u32,
    /// For a shared value, its index.
    value_end: u32,
}

impl Offsets {
    #[inline]
    fn key(self) -> Range<usize> {
        self.key_start as usize..self.key_end as usize
    }
}

#[inline]
fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("a list of entries is shorter than 4 GiB")
}

/// A list of entries. Removing or reordering entries moves no bytes and frees no memory.
#[derive(Debug, Default)]
pub(crate) struct PackedEntries {
    offsets: Vec<Offsets>,
    buffer: Vec<u8>,
    shared: Vec<Bytes>,
}

impl PackedEntries {
    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.offsets.len()
    }

    pub(crate) fn clear(&mut self) {
        self.offsets.clear();
        self.buffer.clear();
        self.shared.clear();
    }

    pub(crate) fn reserve(&mut self, entries: usize, bytes: usize) {
        self.offsets.reserve(entries);
        self.buffer.reserve(bytes);
    }

    /// Returns the size of all allocations.
    pub(crate) fn heap_bytes(&self) -> usize {
        let shared: usize = self.shared.iter().map(Bytes::len).sum();
        let offsets = self.offsets.capacity() * size_of::<Offsets>();
        self.buffer.capacity() + offsets + shared + self.shared.capacity() * size_of::<Bytes>()
    }

    #[inline]
    pub(crate) fn key(&self, at: usize) -> &[u8] {
        &self.buffer[self.offsets[at].key()]
    }

    #[inline]
    pub(crate) fn key_mut(&mut self, at: usize) -> &mut [u8] {
        &mut self.buffer[self.offsets[at].key()]
    }

    #[inline]
    pub(crate) fn value(&self, at: usize) -> &[u8] {
        let offsets = self.offsets[at];
        match offsets.value_start {
            SHARED => &self.shared[offsets.value_end as usize],
            start => &self.buffer[start as usize..offsets.value_end as usize],
        }
    }

    /// Returns a value that does not keep the buffer alive.
    pub(crate) fn owned_value(&self, at: usize) -> Bytes {
        let offsets = self.offsets[at];
        match offsets.value_start {
            SHARED => self.shared[offsets.value_end as usize].clone(),
            _ => Bytes::copy_from_slice(self.value(at)),
        }
    }

    /// Returns the size of an entry's key and value.
    #[inline]
    pub(crate) fn entry_bytes(&self, at: usize) -> usize {
        self.offsets[at].key().len() + self.value(at).len()
    }

    /// Returns the index of `key` in an ascending list, or as `Err` the index to insert it at.
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        (self.offsets).binary_search_by(|offsets| self.buffer[offsets.key()].cmp(key))
    }

    /// Appends a copy of an entry.
    #[inline]
    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.push_with(|buffer| buffer.extend_from_slice(key), value);
    }

    /// Like [`PackedEntries::push`], for the key that `append_key` appends to the buffer.
    #[inline]
    pub(crate) fn push_with(&mut self, append_key: impl FnOnce(&mut Vec<u8>), value: &[u8]) {
        let key_start = offset(self.buffer.len());
        append_key(&mut self.buffer);
        if value.len() >= MIN_SHARED_BYTES {
            return self.end_with_shared(key_start, Bytes::copy_from_slice(value));
        }
        let key_end = offset(self.buffer.len());
        self.buffer.extend_from_slice(value);
        self.offsets.push(Offsets {
            key_start,
            key_end,
            value_start: key_end,
            value_end: offset(self.buffer.len()),
        });
    }

    /// Appends an entry without copying its value.
    pub(crate) fn push_shared(&mut self, key: &[u8], value: Bytes) {
        let key_start = offset(self.buffer.len());
        self.buffer.extend_from_slice(key);
        self.end_with_shared(key_start, value);
    }

    fn end_with_shared(&mut self, key_start: u32, value: Bytes) {
        self.offsets.push(Offsets {
            key_start,
            key_end: offset(self.buffer.len()),
            value_start: SHARED,
            value_end: offset(self.shared.len()),
        });
        self.shared.push(value);
    }

    /// Appends the entry `at` of `other`.
    #[inline]
    pub(crate) fn push_from(&mut self, other: &PackedEntries, at: usize) {
        let source = other.offsets[at];
        if source.value_start == SHARED {
            return self.push_shared(other.key(at), other.owned_value(at));
        }
        let entry = &other.buffer[source.key_start as usize..source.value_end as usize];
        self.buffer.extend_from_slice(entry);
        let value_end = offset(self.buffer.len());
        let moved = |position: u32| value_end - (source.value_end - position);
        self.offsets.push(Offsets {
            key_start: moved(source.key_start),
            key_end: moved(source.key_end),
            value_start: moved(source.value_start),
            value_end,
        });
    }

    /// Returns a copy without removed entries and spare capacity.
    pub(crate) fn compacted(&self) -> PackedEntries {
        let end = |offsets: &Offsets| match offsets.value_start {
            SHARED => offsets.key_end,
            _ => offsets.value_end,
        };
        let sizes = self.offsets.iter().map(|it| end(it) - it.key_start);
        let mut compacted = PackedEntries::default();
        compacted.reserve(self.len(), sizes.sum::<u32>() as usize);
        (0..self.len()).for_each(|at| compacted.push_from(self, at));
        compacted
    }

    pub(crate) fn insert(&mut self, at: usize, key: &[u8], value: &[u8]) {
        self.push(key, value);
        self.offsets[at..].rotate_right(1);
    }

    pub(crate) fn remove(&mut self, at: usize) {
        self.offsets.remove(at);
    }

    #[inline]
    pub(crate) fn swap(&mut self, one: usize, other: usize) {
        self.offsets.swap(one, other);
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.offsets.truncate(len);
    }

    /// Removes the first `bytes` of a value.
    pub(crate) fn strip_value(&mut self, at: usize, bytes: usize) {
        let offsets = &mut self.offsets[at];
        match offsets.value_start {
            SHARED => bytes::Buf::advance(&mut self.shared[offsets.value_end as usize], bytes),
            _ => offsets.value_start += offset(bytes),
        }
    }

    /// Replaces the list with the merge of two of its parts, which are sorted in `direction`. For
    /// equal keys, `newer` wins.
    pub(crate) fn merge(&mut self, older: Range<usize>, newer: Range<usize>, direction: Direction) {
        if older.is_empty() || newer.is_empty() {
            let only = if older.is_empty() { newer } else { older };
            self.offsets.truncate(only.end);
            self.offsets.drain(..only.start);
            return;
        }
        let mut merged = Vec::with_capacity(older.len() + newer.len());
        let (mut older, mut newer) = (&self.offsets[older], &self.offsets[newer]);
        while let (Some(old), Some(new)) = (older.first(), newer.first()) {
            let order = direction.compare(&self.buffer[old.key()], &self.buffer[new.key()]);
            merged.push(if order == Ordering::Less { *old } else { *new });
            older = &older[usize::from(order.is_le())..];
            newer = &newer[usize::from(order.is_ge())..];
        }
        merged.extend_from_slice(older);
        merged.extend_from_slice(newer);
        self.offsets = merged;
    }
}
