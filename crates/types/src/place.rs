//! Where entries lie in the store.
//!
//! Heads lie where strings lie: space, service, slot, plot, 6 bytes of the key's hash, the key. The parts of collections
//! lie in the same slot under the plot's number with its top bit set: a part can never be taken for a key, whatever its
//! bytes are, and who walks the keys does not step over parts. All numbers are big-endian.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_ring::Slot;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// Set in the number of the plot for everything that is no head.
const PARTS: u32 = 1 << 31;

/// Where the number of the plot stands in a store key.
const PLOT: std::ops::Range<usize> = 4..8;

/// Where a collection's id stands in the store key of a part.
pub(crate) const ID: std::ops::Range<usize> = 8..16;

/// What the store keys of a collection's parts of one kind begin with: all up to the tag.
pub(crate) type Stem = [u8; ID.end + 1];

/// How many bytes of a hash stand in a store key.
pub const HASH_BYTES: usize = 6;

const END: [u8; 32] = [0xff; 32];

/// Most store keys are no longer.
const SHORT: usize = 96;

/// Bytes that are put together for a look.
pub(crate) type Short = SmallVec<[u8; SHORT]>;

pub(crate) fn joined(pieces: &[&[u8]]) -> Short {
    let mut joined = Short::new();
    for piece in pieces {
        joined.extend_from_slice(piece);
    }
    joined
}

/// The part of the store that a replica's data lies in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Place {
    /// What kind of entries they are: 1 for data.
    pub space: u8,
    /// The service's number.
    pub service: u8,
    /// The plot's, below 2^31.
    pub plot: u32,
}

impl Default for Place {
    fn default() -> Place {
        Place {
            space: 1,
            service: 2,
            plot: 0,
        }
    }
}

/// What a part is, as it stands in its store key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tag {
    /// A collection that was dropped and whose parts are still there: under the id 0, which none has.
    Dropped = 0,
    /// A hash's field: its hash, the field; its value.
    Field = 1,
    /// A set's member: its hash, the member.
    Member = 2,
    /// A sorted set's member: its hash, the member; its score.
    Score = 3,
    /// The same by score: its score, the member; nothing.
    Rank = 4,
    /// A block of those: where it ends; how many it has, where it begins.
    Block = 5,
    /// A list's element: its position; the element.
    Element = 6,
    /// A stream's entry: its id; its fields.
    Item = 7,
    /// A group of a stream's consumers: its name; how far it has read.
    Group = 8,
    /// An entry that a group has delivered and nobody has acknowledged: the group, the id; who has it.
    Pending = 9,
    /// A consumer: the group, the name; when it was seen.
    Consumer = 10,
}

impl Place {
    /// The store key of a key's head.
    pub fn head(self, key: &[u8]) -> Bytes {
        let mut bytes = Vec::with_capacity(Place::head_bytes(key));
        self.put_head(&mut bytes, key);
        bytes.into()
    }

    /// Appends [`Place::head`] to a buffer that many share.
    #[inline]
    pub fn put_head(self, buffer: &mut Vec<u8>, key: &[u8]) {
        buffer.extend_from_slice(&self.first_bytes(Slot::of(key).0, 0));
        buffer.extend_from_slice(&hash(key));
        buffer.extend_from_slice(key);
    }

    /// How long the store key of a key's head is.
    pub fn head_bytes(key: &[u8]) -> usize {
        PLOT.end + HASH_BYTES + key.len()
    }

    /// Where the heads of a slot's keys lie whose hash is at or above `hash`: the first store key, and the first behind the last.
    pub fn heads(self, slot: u16, hash: u64) -> (Bytes, Bytes) {
        let hash = &hash.to_be_bytes()[8 - HASH_BYTES..];
        let mut from = self.prefix(slot, 0, HASH_BYTES);
        from.put_slice(hash);
        // No key's hash and name begin with so many of these.
        let mut to = self.prefix(slot, 0, END.len());
        to.put_slice(&END);
        (from.freeze(), to.freeze())
    }

    /// What the store keys of a collection's parts of one kind begin with.
    pub(crate) fn parts(self, slot: u16, id: u64, tag: Tag) -> BytesMut {
        let mut bytes = self.collection(slot, id);
        bytes.put_u8(tag as u8);
        bytes
    }

    /// The same as [`Place::parts`], for many keys.
    pub(crate) fn stem(self, slot: u16, id: u64, tag: Tag) -> Stem {
        let mut stem = [tag as u8; ID.end + 1];
        stem[..ID.start].copy_from_slice(&self.first_bytes(slot, PARTS));
        stem[ID].copy_from_slice(&id.to_be_bytes());
        stem
    }

    /// The store key of one part: `name` is what tells it from others of its kind, in pieces.
    pub(crate) fn part(self, slot: u16, id: u64, tag: Tag, name: &[&[u8]]) -> Bytes {
        let more = name.iter().map(|piece| piece.len()).sum::<usize>();
        let stem = self.stem(slot, id, tag);
        let mut bytes = Vec::with_capacity(stem.len() + more);
        bytes.extend_from_slice(&stem);
        name.iter().for_each(|piece| bytes.extend_from_slice(piece));
        bytes.into()
    }

    /// What the store keys of all parts of a collection begin with.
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

    /// Space, service, slot and plot.
    fn first_bytes(self, slot: u16, mark: u32) -> [u8; PLOT.end] {
        debug_assert!(self.plot < PARTS, "plots are numbered below 2^31");
        let [high, low] = slot.to_be_bytes();
        let [a, b, c, d] = (self.plot | mark).to_be_bytes();
        [self.space, self.service, high, low, a, b, c, d]
    }
}

/// The slot of a store key, and whether it is a head's.
#[inline]
pub fn slot_of(key: &[u8]) -> (u16, bool) {
    match key {
        [_, _, high, low, mark, ..] => (u16::from_be_bytes([*high, *low]), mark & 0x80 == 0),
        _ => (0, false),
    }
}

/// Whether it is the store key of a collection's part of this kind.
pub(crate) fn is_part(key: &[u8], tag: Tag) -> bool {
    !slot_of(key).1 && key.get(ID.end) == Some(&(tag as u8))
}

/// Whether a head's store key is that of this key.
pub(crate) fn is_of(head: &[u8], key: &[u8]) -> bool {
    head.get(PLOT.end + HASH_BYTES..) == Some(key)
}

/// The key and its hash of a head's store key.
pub fn key_of(head: &Bytes) -> (Bytes, u64) {
    let hash = head[PLOT.end..PLOT.end + HASH_BYTES].iter();
    let hash = hash.fold(0, |sum, byte| sum << 8 | u64::from(*byte));
    (head.slice(PLOT.end + HASH_BYTES..), hash)
}

/// The store key of the same entry under another plot: that of the replica which applies what another evaluated.
pub fn replot(key: &[u8], plot: u32) -> Bytes {
    let mut bytes = Vec::with_capacity(key.len());
    put_replotted(&mut bytes, key, plot);
    bytes.into()
}

/// [`replot`] for a look, without keeping it.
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

/// Appends what [`replot`] returns to a buffer that many share.
#[inline]
pub fn put_replotted(buffer: &mut Vec<u8>, key: &[u8], plot: u32) {
    let begin = buffer.len();
    buffer.extend_from_slice(key);
    set_plot(&mut buffer[begin..], plot);
}

#[inline]
fn set_plot(key: &mut [u8], plot: u32) {
    if let Some(number) = key.get_mut(PLOT) {
        let mark = number[0] & 0x80;
        number.copy_from_slice(&plot.to_be_bytes());
        number[0] |= mark;
    }
}

/// The hash by which keys, fields and members are ordered.
pub fn hash(bytes: &[u8]) -> [u8; HASH_BYTES] {
    let [a, b, c, d, e, f, ..] = xxh3_64(bytes).to_be_bytes();
    [a, b, c, d, e, f]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: keys that the store's own readers look for elsewhere.
    #[test]
    fn a_head_lies_where_the_store_looks_for_a_key() {
        let place = Place {
            space: 1,
            service: 1,
            plot: 7,
        };
        let expected = [
            1, 1, 0x2f, 0x96, 0, 0, 0, 7, 0xab, 0x6e, 0x5f, 0x64, 0x07, 0x7e, b'f', b'o', b'o',
        ];
        assert_eq!(place.head(b"foo")[..], expected);
    }

    /// Lost without it: a follower writes into the leader's plot, which may be another group's on its store.
    #[test]
    fn an_entry_moves_to_another_plot() {
        let (here, there) = (
            Place::default(),
            Place {
                plot: 9,
                ..Place::default()
            },
        );
        for name in [&b"a"[..], &[7; SHORT]] {
            assert_eq!(replot(&here.head(name), 9), there.head(name));
            let is_there = replotted(&here.head(name), 9, |key| *key == there.head(name));
            assert!(is_there);
        }
        let part = |place: Place| place.parts(5, 6, Tag::Dropped).freeze();
        assert_eq!(replot(&part(here), 9), part(there));
        assert_eq!(replot(&part(there), 0), part(here));
    }
}
