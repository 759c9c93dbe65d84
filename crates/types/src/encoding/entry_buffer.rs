//! A sequence of names and values that takes no allocation per element.

use std::ops::Range;

use bytes::Bytes;

use super::pack::{corrupt, pack_slices, packed_bytes, take_slice};
use crate::{Entry, ReadError};

/// A borrowed name and value.
pub(crate) type EntryRef<'a> = (&'a [u8], &'a [u8]);

/// An open packed collection, or elements that a command has collected.
#[derive(Debug, Clone, Default)]
pub(crate) struct EntryBuffer {
    contents: Contents,
    spans: Vec<Span>,
}

/// The bytes of the elements. Offsets count through both fields.
#[derive(Debug, Clone, Default)]
struct Contents {
    packed: Bytes,
    added: Vec<u8>,
}

#[derive(Debug, Clone)]
struct Span {
    name: Range<usize>,
    value: Range<usize>,
}

impl Contents {
    #[inline]
    fn slice(&self, range: &Range<usize>) -> &[u8] {
        match range.start.checked_sub(self.packed.len()) {
            Some(start) => &self.added[start..start + range.len()],
            None => &self.packed[range.clone()],
        }
    }

    #[inline]
    fn get(&self, span: &Span) -> EntryRef<'_> {
        (self.slice(&span.name), self.slice(&span.value))
    }

    fn owned(&self, range: &Range<usize>) -> Bytes {
        match range.start < self.packed.len() {
            true => self.packed.slice(range.clone()),
            false => Bytes::copy_from_slice(self.slice(range)),
        }
    }

    #[inline]
    fn add(&mut self, bytes: &[u8]) -> Range<usize> {
        let start = self.packed.len() + self.added.len();
        self.added.extend_from_slice(bytes);
        start..start + bytes.len()
    }
}

impl EntryBuffer {
    /// Creates a buffer with capacity for about `count` short elements, up to a limit.
    pub(crate) fn expecting(count: u64) -> EntryBuffer {
        let (mut buffer, count) = (EntryBuffer::default(), count.min(1_024) as usize);
        buffer.spans.reserve(count);
        buffer.contents.added.reserve(32 * count);
        buffer
    }

    /// Opens a packed collection without copying it.
    pub(crate) fn unpack(packed: Bytes) -> Result<EntryBuffer, ReadError> {
        // Estimate the count by assuming short elements.
        let mut spans = Vec::with_capacity((packed.len() / 8).min(128) + 1);
        let take = |rest: &mut &[u8]| {
            let length = take_slice(rest)?.len();
            let end = packed.len() - rest.len();
            Some(end - length..end)
        };
        let mut rest = &packed[..];
        while !rest.is_empty() {
            let (name, value) = take(&mut rest).zip(take(&mut rest)).ok_or_else(corrupt)?;
            spans.push(Span { name, value });
        }
        let added = Vec::new();
        let contents = Contents { packed, added };
        Ok(EntryBuffer { contents, spans })
    }

    pub(crate) fn pack(&self) -> Bytes {
        pack_slices(self.iter(), self.packed_bytes())
    }

    /// Returns the size of the result of [`EntryBuffer::pack`].
    pub(crate) fn packed_bytes(&self) -> usize {
        let bytes = |span: &Span| packed_bytes(span.name.len()) + packed_bytes(span.value.len());
        self.spans.iter().map(bytes).sum()
    }

    /// Returns the total size of the names.
    pub(crate) fn name_bytes(&self) -> usize {
        self.spans.iter().map(|span| span.name.len()).sum()
    }

    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> EntryRef<'_> {
        self.contents.get(&self.spans[at])
    }

    pub(crate) fn name(&self, at: usize) -> Bytes {
        self.contents.owned(&self.spans[at].name)
    }

    pub(crate) fn value(&self, at: usize) -> Bytes {
        self.contents.owned(&self.spans[at].value)
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = EntryRef<'_>> + ExactSizeIterator {
        self.spans.iter().map(|span| self.contents.get(span))
    }

    /// Returns the elements as slices of the shared buffers.
    pub(crate) fn into_entries(self) -> impl Iterator<Item = Entry> {
        let (packed, added) = (self.contents.packed, Bytes::from(self.contents.added));
        let slice = move |range: Range<usize>| match range.start.checked_sub(packed.len()) {
            Some(start) => added.slice(start..start + range.len()),
            None => packed.slice(range),
        };
        self.spans
            .into_iter()
            .map(move |span| (slice(span.name), slice(span.value)))
    }

    #[inline]
    pub(crate) fn push(&mut self, name: &[u8], value: &[u8]) {
        let (name, value) = (self.contents.add(name), self.contents.add(value));
        self.spans.push(Span { name, value });
    }

    #[inline]
    pub(crate) fn insert(&mut self, at: usize, name: &[u8], value: &[u8]) {
        let (name, value) = (self.contents.add(name), self.contents.add(value));
        self.spans.insert(at, Span { name, value });
    }

    pub(crate) fn set_value(&mut self, at: usize, value: &[u8]) {
        self.spans[at].value = self.contents.add(value);
    }

    pub(crate) fn remove(&mut self, range: Range<usize>) {
        self.spans.drain(range);
    }

    /// Removes the last `bytes` bytes of every value.
    pub(crate) fn shorten_values(&mut self, bytes: usize) {
        for Span { value, .. } in &mut self.spans {
            value.end -= bytes.min(value.len());
        }
    }

    /// Keeps the elements for which `keep` holds. It is called for each one in order.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(EntryRef<'_>) -> bool) {
        self.spans.retain(|span| keep(self.contents.get(span)));
    }

    /// Keeps the elements whose index satisfies `keep`, without a branch that depends on it.
    pub(crate) fn retain_at(&mut self, keep: impl Fn(usize) -> bool) {
        let mut kept = 0;
        for at in 0..self.spans.len() {
            self.spans[kept] = self.spans[at].clone();
            kept += usize::from(keep(at));
        }
        self.spans.truncate(kept);
    }

    /// Sorts the first `count` elements.
    pub(crate) fn sort_first<'a, K: Ord>(
        &'a mut self,
        count: usize,
        key: impl Fn(EntryRef<'a>) -> K,
    ) {
        let contents = &self.contents;
        self.spans[..count].sort_by_cached_key(|span| key(contents.get(span)));
    }

    /// Returns the index of the first element for which `is_before` fails, by a binary search.
    pub(crate) fn partition_point(&self, is_before: impl Fn(EntryRef<'_>) -> bool) -> usize {
        self.spans
            .partition_point(|span| is_before(self.contents.get(span)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::encoding::pack::pack;

    proptest! {
        #[test]
        fn edits_match_a_vector(
            steps in prop::collection::vec((0u8..6, any::<u8>(), 0usize..3, 0usize..3), 0..60),
        ) {
            let (mut buffer, mut model) = (EntryBuffer::default(), Vec::<Entry>::new());
            for (kind, byte, name, value) in steps {
                let [name, value] = [name, 100 * value].map(|length| Bytes::from(vec![byte; length]));
                let at = usize::from(byte) % (model.len() + 1);
                match kind {
                    0 => buffer = EntryBuffer::unpack(buffer.pack()).unwrap(),
                    1 if at < model.len() => {
                        prop_assert_eq!((buffer.name(at), buffer.value(at)), model.remove(at));
                        buffer.remove(at..at + 1);
                    }
                    2 if at < model.len() => {
                        buffer.set_value(at, &value);
                        model[at].1 = value;
                    }
                    3 => {
                        buffer.sort_first(at, |entry| entry);
                        model[..at].sort();
                    }
                    _ => {
                        buffer.insert(at, &name, &value);
                        model.insert(at, (name, value));
                    }
                }
                prop_assert_eq!(buffer.pack(), pack(&model));
                prop_assert_eq!(buffer.packed_bytes(), buffer.pack().len());
            }
            prop_assert_eq!(Vec::from_iter(buffer.into_entries()), model);
        }
    }
}
