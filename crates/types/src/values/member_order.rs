//! The order in which small hashes, sets and sorted sets are listed.
//!
//! Redis specifies none, but applications observe that of its compact encodings and rely on it:
//!
//! | collection | up to | order | kept by |
//! |---|---|---|---|
//! | hash | 512 fields | insertion | storage, in format 2 |
//! | set of integers | 512 members | numeric | sorting on read |
//! | other set | 128 members | insertion | storage, in format 2 |
//! | sorted set, in ZSCAN | 128 members | score | sorting on read |
//!
//! No name or value may exceed 64 bytes. A packed collection stores its elements in insertion order.
//! If it is split while it is still small, it becomes *sequenced*: each value ends with an 8-byte
//! sequence number. The numbers are removed when the collection stops being small.

use bytes::Bytes;
use rkv_resp::integer;

use crate::Evaluation;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::encoding::head::{Ends, Split, Type};

/// The defaults of Redis's `*-max-listpack-*` and `set-max-intset-entries`.
const MAX_ELEMENT_BYTES: usize = 64;
const MAX_FIELDS: u64 = 512;
const MAX_MEMBERS: u64 = 128;
pub(crate) const MAX_INTEGERS: u64 = 512;

/// Returns the maximum number of elements in a listpack.
pub(crate) fn max_count(kind: Type) -> u64 {
    match kind {
        Type::Set | Type::SortedSet => MAX_MEMBERS,
        _ => MAX_FIELDS,
    }
}

/// Returns whether an element fits into a listpack.
pub(crate) fn is_short(name: &[u8], value: &[u8]) -> bool {
    name.len().max(value.len()) <= MAX_ELEMENT_BYTES
}

/// Returns whether Redis would store these elements as a listpack, unless they form an intset.
pub(crate) fn is_listpack(kind: Type, elements: &EntryBuffer) -> bool {
    elements.len() as u64 <= max_count(kind)
        && elements.iter().all(|(name, value)| is_short(name, value))
}

/// Returns whether Redis would store these elements as an intset.
pub(crate) fn is_intset(kind: Type, elements: &EntryBuffer) -> bool {
    let is_integer = |(name, _)| integer::parse(name).is_some();
    // The last member is the likeliest to be no integer.
    kind == Type::Set
        && elements.len() as u64 <= MAX_INTEGERS
        && elements.iter().rev().all(is_integer)
}

/// Orders members as if they had been added to a set one by one: the integers before the first
/// other member are sorted.
pub(crate) fn sort_leading_integers(members: &mut EntryBuffer) {
    let numbers = members.iter().map_while(|(name, _)| integer::parse(name));
    let count = numbers.count();
    members.sort_first(count, |(name, _)| integer::parse(name));
}

pub(crate) fn is_sequenced(split: &Split) -> bool {
    matches!(split.ends, Ends::Sequence { .. })
}

/// Returns the stored value of an element of a sequenced collection.
pub(crate) fn with_number(on: &mut Evaluation<'_>, value: &[u8], number: u64) -> Bytes {
    on.changes.join(&[value, &number.to_be_bytes()])
}

/// Removes and returns the sequence number of a stored value. `None` if the collection is not
/// sequenced.
pub(crate) fn take_number(split: &Split, stored: &mut Bytes) -> Option<u64> {
    let (value, number) = stored.split_last_chunk().filter(|_| is_sequenced(split))?;
    let (length, number) = (value.len(), u64::from_be_bytes(*number));
    stored.truncate(length);
    Some(number)
}

/// Sorts the stored elements of a sequenced collection, and removes their numbers.
pub(crate) fn restore_sequence(elements: &mut EntryBuffer) {
    elements.sort_first(elements.len(), |(_, stored)| {
        stored.last_chunk().copied().map_or(0, u64::from_be_bytes)
    });
    elements.shorten_values(size_of::<u64>());
}

/// Returns a stored value without its sequence number, if it has one.
#[inline]
pub(crate) fn without_number<'a>(split: &Split, stored: &'a [u8]) -> &'a [u8] {
    let numbered = stored
        .split_last_chunk::<8>()
        .filter(|_| is_sequenced(split));
    numbered.map_or(stored, |(value, _)| value)
}
