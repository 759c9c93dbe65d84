//! What was written so far, over a table that it does not change.
//!
//! It is a table itself: the commands of one MULTI see each other's writes, and a leader can put one over another.

use std::cell::{Ref, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::{Bytes, BytesMut};

use crate::place::slot_of;
use crate::table::between;
use crate::{Entry, Place, Table, Unreadable, WriteIndex};

/// Short keys and values share allocations of this size.
const BUFFER_BYTES: usize = 1024;

/// A store key, and what it holds from then on; `None`: nothing.
pub type Write = (Bytes, Option<Bytes>);

/// Makes the writes in a table in memory.
pub fn apply(table: &mut BTreeMap<Bytes, Bytes>, writes: impl IntoIterator<Item = Write>) {
    for (key, value) in writes {
        match value {
            Some(value) => table.insert(key, value),
            None => table.remove(&key),
        };
    }
}

type Sorted = BTreeMap<Bytes, usize>;

/// Writes over a table.
pub struct Changes<'t> {
    table: &'t dyn Table,
    /// One for each key, in the order in which the keys were first written.
    writes: Vec<Write>,
    index: WriteIndex,
    /// The positions of the first writes by key. Few commands read ranges, so it is completed only when one does.
    sorted: RefCell<Sorted>,
    bytes: usize,
    /// Room for the next keys and values: see [`Changes::join`].
    buffer: BytesMut,
}

impl<'t> Changes<'t> {
    /// No writes yet over `table`.
    pub fn new(table: &'t dyn Table) -> Changes<'t> {
        Changes {
            table,
            writes: Vec::new(),
            index: WriteIndex::default(),
            sorted: RefCell::default(),
            bytes: 0,
            buffer: BytesMut::new(),
        }
    }

    /// Puts together a key or value that is about to be written. It shares an allocation with its neighbours, which live as long.
    #[inline]
    pub(crate) fn join(&mut self, pieces: &[&[u8]]) -> Bytes {
        let bytes = pieces.iter().map(|piece| piece.len()).sum();
        self.make(bytes, |buffer| {
            for piece in pieces {
                buffer.extend_from_slice(piece);
            }
        })
    }

    /// The same of so many bytes that `fill` appends.
    #[inline]
    pub(crate) fn make(&mut self, bytes: usize, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
        if self.buffer.capacity() < bytes {
            self.buffer = BytesMut::with_capacity(BUFFER_BYTES.max(bytes));
        }
        fill(&mut self.buffer);
        self.buffer.split().freeze()
    }

    /// Makes room for so many writes.
    pub(crate) fn reserve(&mut self, writes: usize) {
        self.writes.reserve(writes);
        self.index.reserve(writes);
    }

    /// `key` holds `value` from now on.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.bytes += value.len();
        self.write(key, Some(value));
    }

    /// `key` holds nothing from now on.
    pub fn delete(&mut self, key: Bytes) {
        self.write(key, None);
    }

    #[inline]
    fn write(&mut self, key: Bytes, value: Option<Bytes>) {
        self.bytes += key.len();
        let new = self.writes.len();
        let at = *self.index.position_or(&self.writes, &key, new);
        match self.writes.get_mut(at) {
            Some((_, held)) => *held = value,
            None => self.writes.push((key, value)),
        }
    }

    /// What was written to a key.
    pub(crate) fn written(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let at = self.index.find(&self.writes, key)?;
        Some(&self.writes[at].1)
    }

    /// The positions of all writes by key.
    fn sorted(&self) -> Ref<'_, Sorted> {
        let mut sorted = self.sorted.borrow_mut();
        for (at, (key, _)) in self.writes.iter().enumerate().skip(sorted.len()) {
            sorted.insert(key.clone(), at);
        }
        drop(sorted);
        self.sorted.borrow()
    }

    /// The writes within these bounds, in the order of their keys.
    fn within<'a>(
        &'a self,
        sorted: &'a Sorted,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)> + use<'a, 't> {
        let found = sorted.range::<[u8], _>(bounds);
        found.map(|(key, at)| (key, &self.writes[*at].1))
    }

    /// All writes, one for each key.
    pub fn into_writes(self) -> Vec<Write> {
        self.writes
    }

    /// Bytes of all keys and values that were written so far, also of those that others have replaced since.
    pub fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Table for Changes<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Unreadable> {
        match self.written(key) {
            Some(written) => Ok(written.clone()),
            None => self.table.get(key),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), Unreadable> {
        match self.written(key) {
            Some(written) => see(written.as_deref()),
            None => return self.table.see(key, see),
        }
        Ok(())
    }

    fn range(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, Unreadable> {
        let sorted = self.sorted();
        let written = |from: &[u8], to: &[u8]| self.within(&sorted, between(from, to));
        range_over(self.table, written, (from, to), most)
    }

    fn range_back(&self, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Entry>, Unreadable> {
        let sorted = self.sorted();
        let written = |from: &[u8], to: &[u8]| self.within(&sorted, between(from, to));
        range_back_over(self.table, written, (from, to), most)
    }

    fn next_slot(&self, place: Place, slot: u16) -> Result<Option<u16>, Unreadable> {
        let below = self.table.next_slot(place, slot)?;
        let (from, _) = place.heads(slot, 0);
        let sorted = self.sorted();
        let written = self.within(&sorted, (Bound::Included(&from), Bound::Unbounded));
        let mut written = written.filter(|(_, value)| value.is_some());
        let own = written.find_map(|(key, _)| Some(slot_of(key)).filter(|(_, is_head)| *is_head));
        Ok(below.into_iter().chain(own.map(|(slot, _)| slot)).min())
    }
}

/// [`Table::range`] of a table with writes over it: `written` gives those of a range, in order.
pub fn range_over<'a, I: Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>>(
    table: &dyn Table,
    written: impl Fn(&[u8], &[u8]) -> I,
    (from, to): (&[u8], &[u8]),
    most: usize,
) -> Result<Vec<Entry>, Unreadable> {
    let (mut found, mut from) = (Vec::new(), Bytes::copy_from_slice(from));
    while found.len() < most && from[..] < *to {
        let wanted = most - found.len();
        let below = table.range(&from, to, wanted)?;
        // behind a page that is full the table holds entries that this does not know
        let end = match below.last() {
            Some((last, _)) if below.len() == wanted => after(last),
            _ => Bytes::copy_from_slice(to),
        };
        let mut over = written(&from, &end).peekable();
        if found.is_empty() && over.peek().is_none() {
            return Ok(below);
        }
        merge(below, over, |a, b| a < b, most, &mut found);
        from = end;
    }
    Ok(found)
}

/// [`Table::range_back`] likewise.
pub fn range_back_over<'a, I: DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)>>(
    table: &dyn Table,
    written: impl Fn(&[u8], &[u8]) -> I,
    (from, to): (&[u8], &[u8]),
    most: usize,
) -> Result<Vec<Entry>, Unreadable> {
    let (mut found, mut to) = (Vec::new(), Bytes::copy_from_slice(to));
    while found.len() < most && *from < to[..] {
        let wanted = most - found.len();
        let below = table.range_back(from, &to, wanted)?;
        let start = match below.last() {
            Some((last, _)) if below.len() == wanted => last.clone(),
            _ => Bytes::copy_from_slice(from),
        };
        let over = written(&start, &to).rev();
        merge(below, over, |a, b| a > b, most, &mut found);
        to = start;
    }
    Ok(found)
}

/// Adds the entries of both to `found`, up to `most`; where both have a key, what was written counts.
fn merge<'a>(
    below: Vec<Entry>,
    over: impl Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    is_before: fn(&Bytes, &Bytes) -> bool,
    most: usize,
    found: &mut Vec<Entry>,
) {
    let mut below = below.into_iter().peekable();
    for (key, written) in over {
        while let Some(entry) = below.next_if(|(other, _)| is_before(other, key)) {
            if found.len() == most {
                return;
            }
            found.push(entry);
        }
        below.next_if(|(other, _)| other == key);
        if found.len() == most {
            return;
        }
        found.extend(written.clone().map(|value| (key.clone(), value)));
    }
    found.extend(below.take(most - found.len()));
}

/// The first key behind `key`.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Some3 = BTreeMap<u8, Option<u8>>;

    fn key(number: u8) -> Bytes {
        Bytes::copy_from_slice(&[number])
    }

    proptest! {
        /// Lost without it: a command that reads a range misses what the one before it in a MULTI wrote, or sees what it deleted.
        #[test]
        fn a_range_is_that_of_the_table_with_the_writes_made(
            held in prop::collection::btree_map(0u8..30, any::<u8>(), 0..30),
            first: Some3, second: Some3,
            from in 0u8..32, to in 0u8..32, most in 0usize..32,
        ) {
            let bytes = |writes: &Some3| -> Vec<Write> {
                writes.iter().map(|(k, v)| (key(k % 32), v.map(key))).collect()
            };
            let table: BTreeMap<Bytes, Bytes> = held.iter().map(|(k, v)| (key(*k), key(*v))).collect();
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
            // Some are written behind a range that was read.
            let early = bytes(&second).into_iter().step_by(2).map(|(key, _)| (key, None));
            write(&mut upper, early.collect());
            upper.range(&[], &[255], 1).unwrap();
            write(&mut upper, bytes(&second));
            apply(&mut expected, bytes(&second));
            let (from, to) = (key(from), key(to));
            prop_assert_eq!(upper.range(&from, &to, most), Table::range(&expected, &from, &to, most));
            prop_assert_eq!(upper.range_back(&from, &to, most), expected.range_back(&from, &to, most));
            prop_assert_eq!(upper.get(&from), Table::get(&expected, &from));
        }
    }
}
