//! The layout and ordering of an in-memory entry.
//!
//! ```text
//! key:       | prefix (8) | stem (0 to 24) | head (8) | rest           |
//! stored in: | the run, once               | entry    | entry's tail   |
//! ```
//!
//! The prefix and stem are common to all entries of a run (see `run`). The head is stored inline.
//! It contains the hash and the start of the client's key, so it decides almost every comparison.
//! The rest of the key shares one heap allocation with the value, unless that is in another buffer.

use std::cmp::Ordering;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::backend::packed::PackedEntries;
use crate::engines::prefetch;
use crate::key_encoding::StoreKey;

/// Size in bytes of a key's prefix and of its head.
const PART_BYTES: usize = 8;
/// Combined size of prefix and head.
const HEAD_BYTES: usize = 2 * PART_BYTES;
/// Size of the key length at the start of a tail.
const LENGTH_BYTES: usize = 4;
/// Number of leading bytes of a tail or value to prefetch.
const PREFETCH_BYTES: usize = 256;

/// An entry: 24 bytes in its run, plus one heap allocation.
pub(super) struct Entry {
    /// The 8 key bytes after the prefix and stem, zero-padded.
    head: u64,
    tail: Tail,
}

const _: () = assert!(size_of::<Entry>() <= 24);

enum Tail {
    /// The key's length excluding the stem, the rest of the key, and the value.
    Inline(Box<[u8]>),
    External(Box<External>),
}

/// The tail of an entry whose value is in another buffer.
struct External {
    /// The key's length excluding the stem, and the rest of the key.
    key: SmallVec<[u8; 40]>,
    value: Bytes,
    is_pooled: bool,
}

/// A value to store, and the way in which its entry holds it.
#[derive(Clone, Copy)]
pub(crate) enum NewValue<'a> {
    /// The entry has its own copy.
    Copied(&'a [u8]),
    /// The entry refers to the value, and keeps its buffer alive.
    Shared(&'a Bytes),
    /// The same for a buffer with other entries' values. Removing the entry frees no part of that
    /// buffer, so the value still counts towards the size of its shard.
    Pooled(&'a Bytes),
}

impl NewValue<'_> {
    pub(super) fn len(self) -> usize {
        match self {
            NewValue::Copied(value) => value.len(),
            NewValue::Shared(value) | NewValue::Pooled(value) => value.len(),
        }
    }
}

impl Entry {
    pub(super) fn new(key: &SplitKey<'_>, value: NewValue<'_>) -> Entry {
        let length = u32::try_from(key.length).expect("a key is shorter than 4 GiB");
        let length = &length.to_le_bytes()[..];
        let tail = match value {
            NewValue::Copied(value) => Tail::Inline([length, key.rest, value].concat().into()),
            NewValue::Shared(bytes) | NewValue::Pooled(bytes) => {
                Tail::External(Box::new(External {
                    key: length.iter().chain(key.rest).copied().collect(),
                    value: bytes.clone(),
                    is_pooled: matches!(value, NewValue::Pooled(_)),
                }))
            }
        };
        let head = key.head;
        Entry { head, tail }
    }

    /// Replaces the value.
    pub(super) fn replace(&mut self, key: &SplitKey<'_>, value: NewValue<'_>) {
        let offset = self.value_begins();
        match (&mut self.tail, value) {
            (Tail::Inline(tail), NewValue::Copied(value)) if tail.len() - offset == value.len() => {
                tail[offset..].copy_from_slice(value);
            }
            _ => *self = Entry::new(key, value),
        }
    }

    /// Prefetches the tail, or its start if it is long.
    pub(super) fn prefetch(&self) {
        match &self.tail {
            Tail::Inline(tail) => prefetch::fetch_all(&tail[..tail.len().min(PREFETCH_BYTES)]),
            Tail::External(tail) => {
                prefetch::fetch(&tail.key);
                prefetch::fetch(&tail.value);
            }
        }
    }

    /// Reads the tail if the value is in another buffer, and prefetches the start of that value.
    pub(super) fn prefetch_external(&self) {
        if let Tail::External(tail) = &self.tail {
            prefetch::fetch_all(&tail.value[..tail.value.len().min(PREFETCH_BYTES)]);
        }
    }

    /// Returns the tail, without a value in another buffer.
    #[inline]
    fn tail(&self) -> &[u8] {
        match &self.tail {
            Tail::Inline(tail) => tail,
            Tail::External(tail) => &tail.key,
        }
    }

    pub(super) fn head(&self) -> u64 {
        self.head
    }

    /// Reassembles the key from the run's prefix and stem.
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

    /// Appends the entry to `entries`. Returns the size of its key and value.
    #[inline]
    pub(super) fn append_to(&self, common: &CommonBytes, entries: &mut PackedEntries) -> usize {
        let (length, value) = (common.stem_bytes + self.length(), self.value());
        let append_key = |buffer: &mut Vec<u8>| {
            // Copies of a fixed size need no call.
            let start = buffer.len();
            buffer.extend_from_slice(common.padded.as_flattened());
            buffer.truncate(start + PART_BYTES + common.stem_bytes);
            buffer.extend_from_slice(&self.head.to_be_bytes());
            match self.rest() {
                [] => buffer.truncate(start + length),
                rest => buffer.extend_from_slice(rest),
            }
        };
        entries.push_with(append_key, value);
        length + value.len()
    }

    pub(super) fn value(&self) -> &[u8] {
        match &self.tail {
            Tail::Inline(tail) => &tail[self.value_begins()..],
            Tail::External(tail) => &tail.value,
        }
    }

    /// Returns the size of the key and value, excluding the stem and a pooled value.
    pub(super) fn bytes(&self) -> u64 {
        match &self.tail {
            Tail::External(tail) if tail.is_pooled => self.length() as u64,
            _ => (self.length() + self.value().len()) as u64,
        }
    }

    /// Returns the key and value, given the run's prefix and stem.
    pub(super) fn to_pair(&self, prefix: u64, stem: &Stem) -> (Bytes, &[u8]) {
        (self.key(prefix, stem), self.value())
    }

    /// Compares this entry's key with a key of the same prefix and stem. If heads and rests are
    /// equal, the keys differ only in zero padding and the shorter one sorts first.
    pub(super) fn order(&self, key: &SplitKey<'_>) -> Ordering {
        self.head.cmp(&key.head).then_with(|| {
            let rests = self.rest().cmp(key.rest);
            rests.then_with(|| self.length().cmp(&key.length))
        })
    }

    fn length(&self) -> usize {
        let [a, b, c, d, ..] = *self.tail() else {
            return 0;
        };
        u32::from_le_bytes([a, b, c, d]) as usize
    }

    fn value_begins(&self) -> usize {
        LENGTH_BYTES + self.length().saturating_sub(HEAD_BYTES)
    }

    fn rest(&self) -> &[u8] {
        &self.tail()[LENGTH_BYTES..self.value_begins()]
    }
}

/// The bytes after the prefix that all keys of a run share, as integers that sort like the bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stem {
    /// Zero-padded.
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

/// The prefix and stem of a run, as bytes.
pub(super) struct CommonBytes {
    padded: [[u8; PART_BYTES]; 4],
    stem_bytes: usize,
}

impl CommonBytes {
    pub(super) fn new(prefix: u64, stem: &Stem) -> CommonBytes {
        let (first, second, third) = stem.parts;
        CommonBytes {
            padded: [prefix, first, second, third].map(u64::to_be_bytes),
            stem_bytes: stem.length,
        }
    }
}

/// A key split into its parts, for lookups.
#[derive(Clone, Copy)]
pub(super) struct SplitKey<'a> {
    pub(super) bytes: &'a [u8],
    /// The first 8 bytes, zero-padded.
    pub(super) prefix: u64,
    /// The further bytes that all keys of its run share. Empty for most keys.
    pub(super) stem: Stem,
    /// The next 8 bytes, zero-padded.
    pub(super) head: u64,
    rest: &'a [u8],
    /// Length of the key, excluding the stem.
    length: usize,
}

impl<'a> SplitKey<'a> {
    pub(super) fn new(key: &'a [u8]) -> SplitKey<'a> {
        SplitKey::with_stem(key, StoreKey::common_bytes(key).saturating_sub(PART_BYTES))
    }

    /// Splits `key` with a stem of the given length. A range bound must be split like the run's
    /// keys, even if its own stem would differ.
    pub(super) fn with_stem(key: &'a [u8], stem: usize) -> SplitKey<'a> {
        let (prefix, remainder) = part_of(key);
        let (stem, remainder) = remainder.split_at(stem.min(remainder.len()));
        let (head, rest) = part_of(remainder);
        SplitKey {
            bytes: key,
            prefix,
            stem: Stem::of(stem),
            head,
            rest,
            length: key.len() - stem.len(),
        }
    }
}

/// Returns the first 8 bytes as a zero-padded big-endian integer, and the remaining bytes.
fn part_of(bytes: &[u8]) -> (u64, &[u8]) {
    match bytes.split_first_chunk::<PART_BYTES>() {
        Some((part, remainder)) => (u64::from_be_bytes(*part), remainder),
        None => {
            let backwards = bytes.iter().rev();
            (
                backwards.fold(0, |part, byte| part >> 8 | u64::from(*byte) << 56),
                &[],
            )
        }
    }
}
