//! A write buffer layered over a read-only table.
//!
//! [`Changes`] is itself a [`Table`], so the commands of a transaction see each other's writes, and
//! a leader can stack one buffer on another. It charges every read and write to the request's
//! [`Budget`].

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::{Bytes, BytesMut};

use crate::store::key_layout::slot_of;
use crate::store::table::between;
use crate::store::visit::visit_heads_over;
use crate::{Budget, Entry, KeyPrefix, Order, ReadError, Table, Visitor, WriteIndex, visit_over};

/// The size of the allocations that short keys and values share.
const BUFFER_BYTES: usize = 1024;

/// The maximum number of entries that a range read takes between two charges to the budget.
const METERED_PAGE: usize = 2048;

/// The bytes that a write takes in a log entry, apart from its key and value.
const WRITE_HEADER_BYTES: usize = 9;

/// A store key and its new value. `None` deletes the key.
pub type Write = (Bytes, Option<Bytes>);

/// Applies writes to an in-memory table.
pub fn apply(table: &mut BTreeMap<Bytes, Bytes>, writes: impl IntoIterator<Item = Write>) {
    for (key, value) in writes {
        match value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
}

type Sorted = BTreeMap<Bytes, usize>;

/// Buffered writes over a table.
pub struct Changes<'t> {
    table: &'t dyn Table,
    /// One write per key, in the order in which the keys were first written.
    writes: Vec<Write>,
    index: WriteIndex,
    /// Indexes into `writes`, ordered by key. Few commands read ranges, so it is updated lazily and
    /// may cover only a prefix of `writes`.
    sorted: RefCell<Sorted>,
    bytes: usize,
    /// Spare capacity for new keys and values. See [`Changes::join`].
    buffer: BytesMut,
    pub(crate) budget: Option<&'t Budget>,
    /// The output that `writes` has charged to the budget.
    charged: usize,
}

impl<'t> Changes<'t> {
    /// Creates an empty buffer over `table`.
    pub fn new(table: &'t dyn Table) -> Changes<'t> {
        Changes {
            table,
            writes: Vec::new(),
            index: WriteIndex::default(),
            sorted: RefCell::default(),
            bytes: 0,
            buffer: BytesMut::new(),
            budget: None,
            charged: 0,
        }
    }

    /// Concatenates `pieces` into a key or value to be written. The result shares an allocation
    /// with other writes, which have the same lifetime.
    #[inline]
    pub(crate) fn join(&mut self, pieces: &[&[u8]]) -> Bytes {
        let bytes = pieces.iter().map(|piece| piece.len()).sum();
        self.make(bytes, |buffer| {
            for piece in pieces {
                buffer.extend_from_slice(piece);
            }
        })
    }

    /// Like [`Changes::join`], for `bytes` bytes that `fill` appends.
    #[inline]
    pub(crate) fn make(&mut self, bytes: usize, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
        if self.buffer.capacity() < bytes {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES.max(bytes));
        }
        fill(&mut self.buffer);
        self.buffer.split().freeze()
    }

    /// Reserves capacity for `writes` more writes.
    pub(crate) fn reserve(&mut self, writes: usize) {
        self.writes.reserve(writes);
        self.index.reserve(writes);
    }

    /// Sets `key` to `value`.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.bytes += value.len();
        self.write(key, Some(value));
    }

    /// Deletes `key`.
    pub fn delete(&mut self, key: Bytes) {
        self.write(key, None);
    }

    #[inline]
    fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        if self.budget.is_some_and(|it| it.exceeded().is_some()) {
            return;
        }
        self.bytes += key.len();
        let new = self.writes.len();
        let at = *self.index.position_or(&self.writes, &key, new);
        if let Some(budget) = self.budget {
            let size = |value: &Option<Bytes>| {
                WRITE_HEADER_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
            };
            let replaced = self.writes.get(at).map_or(0, |(_, value)| size(value));
            self.charged = self.charged + size(&value) - replaced;
            // The next read fails, or else the end of the command.
            let _ = budget.write(size(&value), replaced);
        }
        match self.writes.get_mut(at) {
            Some((_, current)) => *current = value,
            None => self.writes.push((key, value)),
        }
    }

    /// Returns the buffered write to `key`, if there is one.
    pub(crate) fn written(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let at = self.index.find(&self.writes, key)?;
        Some(&self.writes[at].1)
    }

    /// Updates and returns the ordered index of all writes.
    fn sorted(&self) -> Ref<'_, Sorted> {
        let mut sorted = self.sorted.borrow_mut();
        for (at, (key, _)) in self.writes.iter().enumerate().skip(sorted.len()) {
            sorted.insert(key.clone(), at);
        }
        drop(sorted);
        self.sorted.borrow()
    }

    /// Returns the writes within `bounds`, in key order.
    fn within<'a>(
        &'a self,
        sorted: &'a Sorted,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)> + use<'a, 't> {
        let in_range = sorted.range::<[u8], _>(bounds);
        in_range.map(|(key, at)| (key, &self.writes[*at].1))
    }

    /// Returns all writes, one per key. They no longer count against the budget.
    pub fn into_writes(self) -> Vec<Write> {
        if let Some(budget) = self.budget {
            budget.remove_output(self.charged);
        }
        self.writes
    }

    /// Returns the total bytes of keys and values written so far, including overwritten ones.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Changes<'_> {
    /// Returns the budget to charge for a read; `None` if there is none, or if the read comes from
    /// an upper buffer that charges it.
    #[inline]
    fn meter(&self) -> Option<&Budget> {
        self.budget.filter(|budget| !budget.is_reading())
    }
}

impl Table for Changes<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let read = || match self.written(key) {
            Some(written) => Ok(written.clone()),
            None => self.table.get(key),
        };
        match self.meter() {
            Some(budget) => budget.get(read),
            None => read(),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), ReadError> {
        let mut read = || {
            let mut bytes = 0;
            let mut see = |value: Option<&[u8]>| {
                bytes = value.map_or(0, <[u8]>::len);
                see(value);
            };
            match self.written(key) {
                Some(written) => see(written.as_deref()),
                None => self.table.see(key, &mut see)?,
            }
            Ok(bytes)
        };
        match self.meter() {
            Some(budget) => budget.see(read),
            None => read().map(drop),
        }
    }

    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError> {
        let sorted = self.sorted();
        let written = |from: &[u8], to: &[u8]| self.within(&sorted, between(from, to));
        let Some(budget) = self.meter() else {
            return range_over(self.table, written, (from, to), max_count);
        };
        read_in_pages(budget, max_count, |last, count| {
            let next = last.map(after);
            range_over(
                self.table,
                written,
                (next.as_deref().unwrap_or(from), to),
                count,
            )
        })
    }

    fn range_back(
        &self,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let sorted = self.sorted();
        let written = |from: &[u8], to: &[u8]| self.within(&sorted, between(from, to));
        let Some(budget) = self.meter() else {
            return range_back_over(self.table, written, (from, to), max_count);
        };
        read_in_pages(budget, max_count, |last, count| {
            range_back_over(self.table, written, (from, last.unwrap_or(to)), count)
        })
    }

    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        order: Order,
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        if from >= to {
            return Ok(());
        }
        let sorted = self.sorted();
        let written = self.within(&sorted, between(from, to));
        match self.meter() {
            Some(budget) => budget.visit(visitor, |visitor| {
                visit_over(self.table, written, (from, to), order, expected, visitor)
            }),
            None => visit_over(self.table, written, (from, to), order, expected, visitor),
        }
    }

    fn visit_heads(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        let sorted = self.sorted();
        let written = self.within(&sorted, between(from, to));
        let read = |visitor: &mut Visitor<'_>| {
            visit_heads_over(self.table, written, (from, to), expected, visitor)
        };
        match self.meter() {
            Some(budget) => budget.visit(visitor, read),
            None => read(visitor),
        }
    }

    fn next_slot(&self, key_prefix: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        let read = || self.table.next_slot(key_prefix, slot);
        let below = match self.meter() {
            Some(budget) => budget.seek(read)?,
            None => read()?,
        };
        let (from, _) = key_prefix.heads(slot, 0);
        let sorted = self.sorted();
        let written = self.within(&sorted, (Bound::Included(&from), Bound::Unbounded));
        let mut written = written.filter(|(_, value)| value.is_some());
        let first_written =
            written.find_map(|(key, _)| Some(slot_of(key)).filter(|(_, is_head)| *is_head));
        Ok(below
            .into_iter()
            .chain(first_written.map(|(slot, _)| slot))
            .min())
    }
}

/// Reads up to `max_count` entries, and charges each page before it reads the next. `read` gets the
/// last key so far and the size of the page.
fn read_in_pages(
    budget: &Budget,
    max_count: usize,
    read: impl Fn(Option<&[u8]>, usize) -> Result<Vec<Entry>, ReadError>,
) -> Result<Vec<Entry>, ReadError> {
    let mut requested = max_count.min(METERED_PAGE);
    let mut entries = budget.range(|| read(None, requested))?;
    while entries.len() == requested
        && requested < max_count
        && let Some((last, _)) = entries.last()
    {
        let more = METERED_PAGE.min(max_count - requested);
        requested += more;
        entries.extend(budget.range(|| read(Some(last), more))?);
    }
    Ok(entries)
}

/// Implements [`Table::range`] for `table` overlaid with writes. `written` returns the writes in a
/// key range, in order.
pub fn range_over<'a, I: Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>>(
    table: &dyn Table,
    written: impl Fn(&[u8], &[u8]) -> I,
    (from, to): (&[u8], &[u8]),
    max_count: usize,
) -> Result<Vec<Entry>, ReadError> {
    let (mut entries, mut from) = (Vec::new(), Bytes::copy_from_slice(from));
    let mut read = 0;
    while entries.len() < max_count && from[..] < *to {
        let requested = page_size(max_count, entries.len(), read);
        let below = table.range(&from, to, requested)?;
        // After a full page, the table may have entries that have not been read yet.
        let end = match below.last() {
            Some((last, _)) if below.len() == requested => after(last),
            _ => Bytes::copy_from_slice(to),
        };
        let mut over = written(&from, &end).peekable();
        if read == 0 && over.peek().is_none() {
            return Ok(below);
        }
        read += below.len();
        merge(below, over, |a, b| a < b, max_count, &mut entries);
        from = end;
    }
    Ok(entries)
}

/// Like [`range_over`], for [`Table::range_back`].
pub fn range_back_over<'a, I: DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)>>(
    table: &dyn Table,
    written: impl Fn(&[u8], &[u8]) -> I,
    (from, to): (&[u8], &[u8]),
    max_count: usize,
) -> Result<Vec<Entry>, ReadError> {
    let (mut entries, mut to) = (Vec::new(), Bytes::copy_from_slice(to));
    let mut read = 0;
    while entries.len() < max_count && *from < to[..] {
        let requested = page_size(max_count, entries.len(), read);
        let below = table.range_back(from, &to, requested)?;
        let start = match below.last() {
            Some((last, _)) if below.len() == requested => last.clone(),
            _ => Bytes::copy_from_slice(from),
        };
        let over = written(&start, &to).rev();
        read += below.len();
        merge(below, over, |a, b| a > b, max_count, &mut entries);
        to = start;
    }
    Ok(entries)
}

/// Returns how many entries to read next, after `read` entries of the table have yielded `entries`.
/// The pages double while the writes delete them, so a run of deletes takes few reads.
fn page_size(max_count: usize, collected: usize, read: usize) -> usize {
    (max_count - collected).saturating_add(read.saturating_sub(collected))
}

/// Merges table entries and writes into `entries`, up to the limit. Writes take precedence.
fn merge<'a>(
    below: Vec<Entry>,
    over: impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    is_before: fn(&Bytes, &Bytes) -> bool,
    max_count: usize,
    entries: &mut Vec<Entry>,
) {
    let mut below = below.into_iter().peekable();
    for (key, written) in over {
        while let Some(entry) = below.next_if(|(other, _)| is_before(other, key)) {
            if entries.len() == max_count {
                return;
            }
            entries.push(entry);
        }
        below.next_if(|(other, _)| other == key);
        if entries.len() == max_count {
            return;
        }
        entries.extend(written.clone().map(|value| (key.clone(), value)));
    }
    entries.extend(below.take(max_count - entries.len()));
}

/// Returns the smallest key that is greater than `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use proptest::prelude::*;

    use super::*;

    type Some3 = BTreeMap<u8, Option<u8>>;

    fn key(number: u8) -> Bytes {
        Bytes::copy_from_slice(&[number])
    }

    proptest! {
        #[test]
        fn ranges_reflect_buffered_writes(
            current in prop::collection::btree_map(0u8..30, any::<u8>(), 0..30),
            first: Some3, second: Some3,
            from in 0u8..32, to in 0u8..32, max_count in 0usize..32,
        ) {
            let bytes = |writes: &Some3| -> Vec<Write> {
                writes.iter().map(|(k, v)| (key(k % 32), v.map(key))).collect()
            };
            let table: BTreeMap<Bytes, Bytes> = current.iter().map(|(k, v)| (key(*k), key(*v))).collect();
            let mut expected = table.clone();
            let mut lower = Changes::new(&table);
            let write = |changes: &mut Changes, writes: Vec<Write>| for (key, value) in writes {
                match value {
                    Some(value) => changes.put(key, value),
                    None => changes.delete(key),
                }
            };
            write(&mut lower, bytes(&first));
            apply(&mut expected, bytes(&first));
            let mut upper = Changes::new(&lower);
            // Write more after a range read, to exercise the lazy index.
            let early = bytes(&second).into_iter().step_by(2).map(|(key, _)| (key, None));
            write(&mut upper, early.collect());
            upper.range(&[], &[255], 1).unwrap();
            write(&mut upper, bytes(&second));
            apply(&mut expected, bytes(&second));
            let (from, to) = (key(from), key(to));
            prop_assert_eq!(upper.range(&from, &to, max_count), Table::range(&expected, &from, &to, max_count));
            prop_assert_eq!(upper.range_back(&from, &to, max_count), expected.range_back(&from, &to, max_count));
            for (order, entries) in [
                (Order::Ascending, upper.range(&from, &to, max_count + 1)),
                (Order::Descending, upper.range_back(&from, &to, max_count + 1)),
            ] {
                let mut visited = Vec::new();
                upper.visit(&from, &to, order, 1, &mut |k, v| {
                    visited.push((key(k[0]), key(v[0])));
                    match visited.len() > max_count {
                        true => ControlFlow::Break(()),
                        false => ControlFlow::Continue(()),
                    }
                }).unwrap();
                prop_assert_eq!(Ok(visited), entries);
            }
            prop_assert_eq!(upper.get(&from), Table::get(&expected, &from));
        }
    }
}
