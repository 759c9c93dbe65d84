//! One entry in memory, and how entries compare.
//!
//! A key has three parts. What all entries of a run have in common (see `run`), 8 bytes at least, is kept there once; the
//! next 8 stand in the entry itself: they hold hash and keys' beginnings, so almost no comparison looks further; what
//! remains is in one piece of the heap with the value.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::order::StoreKey;
use crate::prefetch;

/// Bytes of a key that a run keeps for its entries at least, and bytes that an entry has at hand.
const PART_BYTES: usize = 8;
/// What of a key without its stem is not in an entry's tail.
const HEAD_BYTES: usize = 2 * PART_BYTES;
/// Bytes of a tail that hold its key's length.
const LENGTH_BYTES: usize = 4;

/// One entry: 24 bytes in its run and one piece of the heap.
pub(super) struct Entry {
    /// The 8 bytes of the key behind what its run keeps, missing ones as zero.
    head: u64,
    /// The key's length without its stem, the rest of the key, the value.
    tail: Box<[u8]>,
}

impl Entry {
    pub(super) fn new(key: &Sought<'_>, value: &[u8]) -> Entry {
        let length = u32::try_from(key.length).expect("no key is that long");
        Entry {
            head: key.head,
            tail: [&length.to_le_bytes()[..], key.rest, value].concat().into(),
        }
    }

    /// Holds another value from now on.
    pub(super) fn replace(&mut self, key: &Sought<'_>, value: &[u8]) {
        let held = self.value_begins();
        if self.tail.len() - held == value.len() {
            self.tail[held..].copy_from_slice(value);
        } else {
            *self = Entry::new(key, value);
        }
    }

    /// Has what is not at hand of it fetched, of a long one the beginning.
    pub(super) fn expect(&self) {
        const MOST_BYTES: usize = 256;
        prefetch::fetch_all(&self.tail[..self.tail.len().min(MOST_BYTES)]);
    }

    pub(super) fn head(&self) -> u64 {
        self.head
    }

    /// Its key, in a run of this prefix and stem.
    fn key(&self, prefix: u64, stem: &Stem) -> Bytes {
        let length = stem.len() + self.length();
        let mut key = Vec::with_capacity(length.max(stem.len() + HEAD_BYTES));
        key.extend_from_slice(&prefix.to_be_bytes());
        stem.append_to(&mut key);
        key.extend_from_slice(&self.head.to_be_bytes());
        key.truncate(length);
        key.extend_from_slice(self.rest());
        Bytes::from(key)
    }

    pub(super) fn value(&self) -> &[u8] {
        &self.tail[self.value_begins()..]
    }

    /// Bytes of key and value, without the stem.
    pub(super) fn bytes(&self) -> u64 {
        (self.length() + self.tail.len() - self.value_begins()) as u64
    }

    /// Key and value, in a run of this prefix and stem.
    pub(super) fn to_pair(&self, prefix: u64, stem: &Stem) -> (Bytes, Bytes) {
        (self.key(prefix, stem), Bytes::copy_from_slice(self.value()))
    }

    /// How it lies to a key of the same prefix and stem. Of two with one head and nothing behind it the shorter is the beginning of
    /// the longer.
    pub(super) fn order(&self, key: &Sought<'_>) -> Ordering {
        self.head.cmp(&key.head).then_with(|| {
            let rests = self.rest().cmp(key.rest);
            rests.then_with(|| self.length().cmp(&key.length))
        })
    }

    fn length(&self) -> usize {
        let [a, b, c, d, ..] = *self.tail else {
            return 0;
        };
        u32::from_le_bytes([a, b, c, d]) as usize
    }

    fn value_begins(&self) -> usize {
        LENGTH_BYTES + self.length().saturating_sub(HEAD_BYTES)
    }

    fn rest(&self) -> &[u8] {
        &self.tail[LENGTH_BYTES..self.value_begins()]
    }
}

/// What the keys of a run have in common behind their first 8 bytes, as numbers that order as these bytes do.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stem {
    /// Missing bytes are zero.
    parts: (u64, u64, u64),
    length: usize,
}

impl Stem {
    fn of(bytes: &[u8]) -> Stem {
        if bytes.is_empty() {
            return Stem::default();
        }
        let (first, rest) = part_of(bytes);
        let (second, rest) = part_of(rest);
        let (third, rest) = part_of(rest);
        assert!(rest.is_empty(), "keys have at most 32 bytes in common");
        Stem {
            parts: (first, second, third),
            length: bytes.len(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.length
    }

    fn append_to(&self, key: &mut Vec<u8>) {
        let parts = <[u64; 3]>::from(self.parts).map(u64::to_be_bytes);
        key.extend_from_slice(&parts.as_flattened()[..self.length]);
    }
}

/// A key that is looked for, in its parts.
#[derive(Clone, Copy)]
pub(super) struct Sought<'a> {
    pub(super) whole: &'a [u8],
    /// The first 8 bytes, missing ones as zero.
    pub(super) prefix: u64,
    /// What else its run keeps for all its entries: of most keys nothing.
    pub(super) stem: Stem,
    /// The next 8 bytes, missing ones as zero.
    pub(super) head: u64,
    rest: &'a [u8],
    /// Bytes without the stem.
    length: usize,
}

impl<'a> Sought<'a> {
    pub(super) fn new(key: &'a [u8]) -> Sought<'a> {
        Sought::behind(key, StoreKey::common_bytes(key).saturating_sub(PART_BYTES))
    }

    /// The key taken apart like those of a run with a stem of this length: a bound of a range may have another one.
    pub(super) fn behind(key: &'a [u8], stem: usize) -> Sought<'a> {
        let (prefix, behind) = part_of(key);
        let (stem, behind) = behind.split_at(stem.min(behind.len()));
        let (head, rest) = part_of(behind);
        Sought {
            whole: key,
            prefix,
            stem: Stem::of(stem),
            head,
            rest,
            length: key.len() - stem.len(),
        }
    }
}

/// The first 8 bytes as a number that orders as they do, and what is behind them.
fn part_of(bytes: &[u8]) -> (u64, &[u8]) {
    match bytes.split_first_chunk::<PART_BYTES>() {
        Some((part, behind)) => (u64::from_be_bytes(*part), behind),
        None => {
            let backwards = bytes.iter().rev();
            (
                backwards.fold(0, |part, byte| part >> 8 | u64::from(*byte) << 56),
                &[],
            )
        }
    }
}
