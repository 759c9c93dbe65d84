//! The layout of store keys.
//!
//! ```text
//!  metadata: space | service | slot | plot        | hash of key (6) | key
//!  element:  space | service | slot | plot + 2^31 | collection ID (8) | tag | ...
//!              1        1        2      4
//! ```
//!
//! A *plot* is the storage ID that separates one replica's data from that of others in the same
//! store. Metadata records (*heads*) use the same layout as the store's ordinary keys. A
//! collection's elements are in the same slot, with the plot's top bit set. An element can
//! therefore never be mistaken for a key, and a key scan does not have to skip elements. All
//! numbers are big-endian.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::Slot;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

#[doc(hidden)]
pub use crate::compat::key_layout_names::*;

/// The bit set in the plot of every entry that is not a metadata record.
const PARTS: u32 = 1 << 31;

/// The byte range of the plot in a store key.
const PLOT: std::ops::Range<usize> = 4..8;

/// The byte range of the collection ID in an element's store key.
pub(crate) const ID: std::ops::Range<usize> = 8..16;

/// The store key prefix of a collection's elements, up to and including the tag.
pub(crate) type Stem = [u8; ID.end + 1];

/// The number of hash bytes in a store key.
pub const HASH_BYTES: usize = 6;

const END: [u8; 32] = [0xff; 32];

/// An inline buffer size that fits most store keys.
const SHORT: usize = 96;

/// A temporary key for a lookup, usually without a heap allocation.
pub(crate) type Short = SmallVec<[u8; SHORT]>;

pub(crate) fn joined(pieces: &[&[u8]]) -> Short {
    let mut joined = Short::new();
    for piece in pieces {
        joined.extend_from_slice(piece);
    }
    joined
}

/// The store key prefix of one replica's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyPrefix {
    /// The kind of entry: 1 for data.
    pub space: u8,
    /// The service number.
    pub service: u8,
    /// The replica's storage ID. Must be below 2^31.
    pub plot: u32,
}

impl Default for KeyPrefix {
    fn default() -> KeyPrefix {
        KeyPrefix {
            space: 1,
            service: 2,
            plot: 0,
        }
    }
}

/// The kind of an element entry. Each variant lists the key suffix after the tag, and the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    /// A drop marker for a collection whose elements have not been swept yet. Stored under
    /// collection ID 0, which is never allocated.
    Dropped = 0,
    /// A hash field. Key: hash, field. Value: the field's value.
    Field = 1,
    /// A set member. Key: hash, member. No value.
    Member = 2,
    /// A sorted set member. Key: hash, member. Value: score.
    Score = 3,
    /// A sorted set member in score order. Key: score, member. No value.
    Rank = 4,
    /// A rank index block. Key: end. Value: count, start.
    Block = 5,
    /// A list element. Key: position. Value: the element.
    Element = 6,
    /// A stream entry. Key: ID. Value: its fields.
    Item = 7,
    /// A consumer group. Key: name. Value: its read progress.
    Group = 8,
    /// A pending stream entry. Key: group, ID. Value: delivery time, delivery count, consumer.
    Pending = 9,
    /// A consumer. Key: group, name. Value: seen time, pending count.
    Consumer = 10,
    /// An entry of the expiry index, under collection ID 0. See [`crate::reclaim::expiry_index`].
    Expiry = 11,
    /// A segment of a string. Key: its number. Value: its bytes, without trailing zeros.
    Segment = 12,
    /// The record of a displaced collection, under slot 0 and collection ID 0. Key: home slot,
    /// collection ID. Value: the user key and the progress of its relocation.
    Displaced = 13,
    /// The TTL of a hash field. Key: hash, field. Value: expiry time.
    FieldTtl = 14,
    /// A hash field in order of expiry. Key: expiry time, hash, field. No value.
    FieldTime = 15,
    /// The position of an import, under slot 0 and collection ID 0. No key suffix.
    Import = 0x40,
    /// A hidden range. Key: end. Value: start. Sorts after all other entries of a collection.
    Hidden = 0x7f,
}

impl KeyPrefix {
    /// Returns the prefix of an element's store key.
    pub(crate) fn of(key: &[u8]) -> KeyPrefix {
        let plot = key[PLOT]
            .iter()
            .fold(0, |sum, it| sum << 8 | u32::from(*it));
        KeyPrefix {
            space: key[0],
            service: key[1],
            plot: plot & !PARTS,
        }
    }

    /// Returns the store key of a key's metadata record.
    pub fn head(self, key: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(KeyPrefix::head_bytes(key));
        self.put_head(&mut bytes, key);
        bytes.into()
    }

    /// Like [`KeyPrefix::head`], for one lookup.
    pub(crate) fn short_head(self, key: &[u8]) -> Short {
        joined(&[&self.first_bytes(Slot::of(key).0, 0), &hash(key), key])
    }

    /// Appends [`KeyPrefix::head`] to a shared buffer.
    #[inline]
    pub fn put_head(self, buffer: &mut Vec<u8>, key: &[u8]) {
        buffer.extend_from_slice(&self.first_bytes(Slot::of(key).0, 0));
        buffer.extend_from_slice(&hash(key));
        buffer.extend_from_slice(key);
    }

    /// Returns the length of [`KeyPrefix::head`].
    pub fn head_bytes(key: &[u8]) -> usize {
        PLOT.end + HASH_BYTES + key.len()
    }

    /// Returns the half-open store key range of the metadata records in `slot` whose hash is at
    /// least `hash`.
    pub fn heads(self, slot: u16, hash: u64) -> (Bytes, Bytes) {
        let hash = &hash.to_be_bytes()[8 - HASH_BYTES..];
        let mut from = self.prefix(slot, 0, HASH_BYTES);
        from.put_slice(hash);
        // No real hash and key start with this many 0xff bytes.
        let mut to = self.prefix(slot, 0, END.len());
        to.put_slice(&END);
        (from.freeze(), to.freeze())
    }

    /// Returns the store key prefix of a collection's elements with this tag.
    pub(crate) fn parts(self, slot: u16, id: u64, tag: Tag) -> BytesMut {
        let mut bytes = self.collection(slot, id);
        bytes.put_u8(tag as u8);
        bytes
    }

    /// Like [`KeyPrefix::parts`], as an array that can be reused for many keys.
    pub(crate) fn stem(self, slot: u16, id: u64, tag: Tag) -> Stem {
        let mut stem = [tag as u8; ID.end + 1];
        stem[..ID.start].copy_from_slice(&self.first_bytes(slot, PARTS));
        stem[ID].copy_from_slice(&id.to_be_bytes());
        stem
    }

    /// Returns the store key of one element. The pieces of `name` form the suffix after the tag.
    pub(crate) fn part(self, slot: u16, id: u64, tag: Tag, name: &[&[u8]]) -> Bytes {
        let more = name.iter().map(|piece| piece.len()).sum::<usize>();
        let stem = self.stem(slot, id, tag);
        let mut bytes = Vec::with_capacity(stem.len() + more);
        bytes.extend_from_slice(&stem);
        name.iter().for_each(|piece| bytes.extend_from_slice(piece));
        bytes.into()
    }

    /// Returns the store key prefix of all elements of a collection.
    pub(crate) fn collection(self, slot: u16, id: u64) -> BytesMut {
        let mut bytes = self.prefix(slot, PARTS, 64);
        bytes.put_u64(id);
        bytes
    }

    fn prefix(self, slot: u16, mark: u32, more: usize) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(PLOT.end + more);
        bytes.put_slice(&self.first_bytes(slot, mark));
        bytes
    }

    /// Encodes the space, service, slot and plot.
    fn first_bytes(self, slot: u16, mark: u32) -> [u8; PLOT.end] {
        debug_assert!(self.plot < PARTS, "a plot must be below 2^31");
        let [high, low] = slot.to_be_bytes();
        let [a, b, c, d] = (self.plot | mark).to_be_bytes();
        [self.space, self.service, high, low, a, b, c, d]
    }
}

/// Returns the slot of a store key, and whether the key is that of a metadata record.
#[inline]
pub fn slot_of(key: &[u8]) -> (u16, bool) {
    match key {
        [_, _, high, low, mark, ..] => (u16::from_be_bytes([*high, *low]), mark & 0x80 == 0),
        _ => (0, false),
    }
}

/// Returns the collection ID in the store key of an element; `None` for a metadata record.
pub fn collection_id(key: &[u8]) -> Option<u64> {
    let id = key.get(ID).filter(|_| !slot_of(key).1)?;
    id.try_into().ok().map(u64::from_be_bytes)
}

/// Returns whether `key` is the store key of an element with this tag.
pub(crate) fn is_part(key: &[u8], tag: Tag) -> bool {
    !slot_of(key).1 && key.get(ID.end) == Some(&(tag as u8))
}

/// Returns whether `head` is the store key of the metadata record of `key`.
pub(crate) fn is_of(head: &[u8], key: &[u8]) -> bool {
    head.get(PLOT.end + HASH_BYTES..) == Some(key)
}

/// Returns the key's hash in the store key of a metadata record.
#[inline]
pub(crate) fn hash_of(head: &[u8]) -> &[u8] {
    &head[PLOT.end..PLOT.end + HASH_BYTES]
}

/// Extracts the user key and its hash from the store key of a metadata record.
pub fn key_of(head: &Bytes) -> (Bytes, u64) {
    (head.slice(PLOT.end + HASH_BYTES..), split_head(head).1)
}

/// Like [`key_of`], for a borrowed store key.
pub(crate) fn split_head(head: &[u8]) -> (&[u8], u64) {
    let hash = head[PLOT.end..PLOT.end + HASH_BYTES].iter();
    let hash = hash.fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    (&head[PLOT.end + HASH_BYTES..], hash)
}

/// Returns `key` with its plot (storage ID) replaced. A replica uses this to apply writes that
/// another replica evaluated.
pub fn replot(key: &[u8], plot: u32) -> Bytes {
    let mut bytes = Vec::with_capacity(key.len());
    put_replotted(&mut bytes, key, plot);
    bytes.into()
}

/// Calls `look` with the result of [`replot`], without allocating for short keys.
pub fn replotted<T>(key: &[u8], plot: u32, look: impl FnOnce(&[u8]) -> T) -> T {
    let mut short = [0; SHORT];
    match short.get_mut(..key.len()) {
        Some(bytes) => {
            bytes.copy_from_slice(key);
            set_plot(bytes, plot);
            look(bytes)
        }
        None => look(&replot(key, plot)),
    }
}

/// Appends the result of [`replot`] to a shared buffer.
#[inline]
pub fn put_replotted(buffer: &mut Vec<u8>, key: &[u8], plot: u32) {
    let begin = buffer.len();
    buffer.extend_from_slice(key);
    set_plot(&mut buffer[begin..], plot);
}

/// Like [`replot`], in place.
#[inline]
pub fn set_plot(key: &mut [u8], plot: u32) {
    if let Some(number) = key.get_mut(PLOT) {
        let mark = number[0] & 0x80;
        number.copy_from_slice(&plot.to_be_bytes());
        number[0] |= mark;
    }
}

/// Returns the hash by which keys, fields and members are ordered.
pub fn hash(bytes: &[u8]) -> [u8; HASH_BYTES] {
    let [a, b, c, d, e, f, ..] = xxh3_64(bytes).to_be_bytes();
    [a, b, c, d, e, f]
}

/// Returns [`hash`] as a number, which has the same order and compares faster.
#[inline]
pub(crate) fn numeric_hash(bytes: &[u8]) -> u64 {
    xxh3_64(bytes) >> (64 - 8 * HASH_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_key_matches_the_store_layout() {
        let place = KeyPrefix {
            space: 1,
            service: 1,
            plot: 7,
        };
        let expected = [
            1, 1, 0x2f, 0x96, 0, 0, 0, 7, 0xab, 0x6e, 0x5f, 0x64, 0x07, 0x7e, b'f', b'o', b'o',
        ];
        assert_eq!(place.head(b"foo")[..], expected);
    }

    #[test]
    fn numeric_hash_has_the_bytes_of_the_hash() {
        let [a, b, c, d, e, f] = hash(b"foo");
        assert_eq!(numeric_hash(b"foo").to_be_bytes(), [0, 0, a, b, c, d, e, f]);
    }

    #[test]
    fn replot_replaces_only_the_plot() {
        let (here, there) = (
            KeyPrefix::default(),
            KeyPrefix {
                plot: 9,
                ..KeyPrefix::default()
            },
        );
        for name in [&b"a"[..], &[7; SHORT]] {
            assert_eq!(replot(&here.head(name), 9), there.head(name));
            let exists = replotted(&here.head(name), 9, |key| *key == there.head(name));
            assert!(exists);
        }
        let part = |place: KeyPrefix| place.parts(5, 6, Tag::Dropped).freeze();
        assert_eq!(replot(&part(here), 9), part(there));
        assert_eq!(replot(&part(there), 0), part(here));
    }
}
