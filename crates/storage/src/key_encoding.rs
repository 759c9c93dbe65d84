//! The encoding and sort order of store keys.
//!
//! All backends sort by space, service, slot, keyspace, key hash and key. A partition is therefore
//! a contiguous range for any partition count: splitting it moves no data, and it can be read or
//! dropped as one range.
//!
//! An element of a collection (a "part"), such as a hash field, is stored in the collection's slot
//! with the top bit of the keyspace ID set. Elements thus sort after the entries of all keyspaces,
//! so a scan of entries never has to skip them or mistakes one for an entry.

use std::ops::{Range, RangeInclusive};

use bytes::{BufMut, Bytes, BytesMut};
use xxhash_rust::xxh3::xxh3_64;

/// A key written when the engine is created. Sorts after all spaces, so that no range of entries
/// includes it.
pub(crate) const MARK: &[u8] = b"\xffrkv";

/// Maximum length of an engine key. Leaves one byte for the range bound just after it.
pub(crate) const ENGINE_KEY_BYTES: usize = u16::MAX as usize - 1;

/// Number of leading bytes of a long key that are kept in its engine key.
pub(crate) const HEAD_BYTES: usize = ENGINE_KEY_BYTES - 16;

/// The first byte of a store key, which gives the kind of entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Space {
    /// Node metadata, ordered by name.
    Meta = 0,
    /// Entries of this node's replicas.
    Data = 1,
    /// Hints for owners that missed a write.
    Hint = 2,
    /// Quarantined data from another cluster or incarnation.
    Foreign = 3,
    /// Raft logs and replica metadata, ordered by group instead of slot.
    Log = 4,
}

impl Space {
    fn of(byte: u8) -> Option<Space> {
        let all = [
            Space::Meta,
            Space::Data,
            Space::Hint,
            Space::Foreign,
            Space::Log,
        ];
        all.into_iter().find(|space| *space as u8 == byte)
    }
}

/// Size of the header that precedes the key: space, service, slot, keyspace and hash.
pub const HEADER_BYTES: usize = 1 + 1 + 2 + 4 + HASH_BYTES;

/// Size of the hash in the header.
pub const HASH_BYTES: usize = 6;

/// The bit set in the keyspace ID of an element's store key. The ring assigns only lower IDs.
pub(crate) const ELEMENT_BIT: u32 = 1 << 31;

/// Length of the prefix that names a strong collection and a kind of its elements.
const ELEMENT_PREFIX_BYTES: usize = 8 + 8 + 1;

/// The start of the key of each row of a change log: a pseudo-slot of the Raft keyspaces.
pub const CHANGE_ROW_PREFIX: [u8; 4] = [Space::Data as u8, 2, 0xff, 0xfe];

/// The starts of the keys that are normally deleted soon after they are written, in key order.
pub(crate) const SHORT_LIVED_PREFIXES: [&[u8]; 2] = [&CHANGE_ROW_PREFIX, &[Space::Log as u8]];

/// The store key of an entry. Built by [`StoreKey::entry`] and parsed by [`StoreKey::parse`].
/// Numbers are big-endian.
///
/// ```text
/// space (1) | service (1) | slot (2) | keyspace (4) | xxh3 of the key (6) | key
/// ```
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreKey(Bytes);

/// The error for bytes that are not the store key of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not the store key of an entry")]
pub struct NotAnEntry;

impl StoreKey {
    /// Returns the store key of `key`. `space` must not be [`Space::Meta`] or [`Space::Log`].
    pub fn entry(space: Space, service: u8, slot: u16, keyspace: u32, key: &[u8]) -> Bytes {
        debug_assert_ne!(space, Space::Meta, "meta entries have names, not slots");
        let ([high, low], [a, b, c, d]) = (slot.to_be_bytes(), keyspace.to_be_bytes());
        let [h0, h1, h2, h3, h4, h5] = hash_of(key);
        let header: [u8; HEADER_BYTES] = [
            space as u8,
            service,
            high,
            low,
            a,
            b,
            c,
            d,
            h0,
            h1,
            h2,
            h3,
            h4,
            h5,
        ];
        let mut bytes = Vec::with_capacity(HEADER_BYTES + key.len());
        bytes.extend_from_slice(&header);
        bytes.extend_from_slice(key);
        Bytes::from(bytes)
    }

    /// Returns the store key of the node metadata called `name`.
    pub fn meta(name: &[u8]) -> Bytes {
        let mut bytes = BytesMut::with_capacity(1 + name.len());
        bytes.put_u8(Space::Meta as u8);
        bytes.put_slice(name);
        bytes.freeze()
    }

    /// Returns the half-open range of all entries of `service` in `space` and `slots`.
    pub fn range(space: Space, service: u8, slots: RangeInclusive<u16>) -> (Bytes, Bytes) {
        let prefix = |slot: u16| {
            (u32::from(space as u8) << 24) | (u32::from(service) << 16) | u32::from(slot)
        };
        let start = prefix(*slots.start());
        let end = if slots.is_empty() {
            start
        } else {
            prefix(*slots.end()) + 1
        };
        let bytes = |prefix: u32| Bytes::copy_from_slice(&prefix.to_be_bytes());
        (bytes(start), bytes(end))
    }

    /// Returns the length of the prefix that `key` shares with a potentially large group of
    /// adjacent keys. This is normally space, service, slot and keyspace. For a Raft log it also
    /// identifies the log, and for an element of a strong collection the collection and the element
    /// kind.
    pub(crate) fn common_bytes(key: &[u8]) -> usize {
        const LOG_PREFIX_BYTES: usize = 1 + 16 + 8 + 4 + 1;
        match key {
            [space, ..] if *space == Space::Log as u8 => LOG_PREFIX_BYTES,
            [_, 2, _, _, number, ..] if number & 1 << 7 != 0 => ELEMENT_PREFIX_BYTES,
            _ => 8,
        }
    }

    /// Returns the [common bytes](StoreKey::common_bytes) of an element of a strong collection, or
    /// `None` for any other key.
    pub(crate) fn element_stem(key: &[u8]) -> Option<&[u8]> {
        let stem = key.get(..ELEMENT_PREFIX_BYTES);
        stem.filter(|stem| StoreKey::common_bytes(key) == stem.len())
    }

    /// Returns `key` with its space replaced.
    pub fn respace(key: &[u8], space: Space) -> Bytes {
        let mut bytes = BytesMut::from(key);
        if let Some(first) = bytes.first_mut() {
            *first = space as u8;
        }
        bytes.freeze()
    }

    /// Returns the space of a store key, or `None` if it has no valid space.
    pub fn space_of(key: &[u8]) -> Option<Space> {
        key.first().copied().and_then(Space::of)
    }

    /// Returns whether `key` is in [`Space::Log`].
    pub(crate) fn is_log(key: &[u8]) -> bool {
        key.first() == Some(&(Space::Log as u8))
    }

    /// Returns whether `key` belongs to a row of a change log.
    pub(crate) fn is_change_row(key: &[u8]) -> bool {
        key.starts_with(&CHANGE_ROW_PREFIX)
    }

    /// Returns whether `key` starts with one of the [`SHORT_LIVED_PREFIXES`].
    pub(crate) fn is_short_lived(key: &[u8]) -> bool {
        StoreKey::is_log(key) || StoreKey::is_change_row(key)
    }

    /// Returns the slot of an entry's store key, or `None` for any other key.
    pub fn slot_of(key: &[u8]) -> Option<u16> {
        match StoreKey::space_of(key)? {
            Space::Meta | Space::Log => None,
            Space::Data | Space::Hint | Space::Foreign if key.len() >= HEADER_BYTES => {
                Some(u16::from_be_bytes([key[2], key[3]]))
            }
            Space::Data | Space::Hint | Space::Foreign => None,
        }
    }

    /// Returns the keyspace ID of an entry's or element's store key, or `None` for any other key.
    pub fn keyspace_of(key: &[u8]) -> Option<u32> {
        StoreKey::number_of(key).map(StoreKey::keyspace_in)
    }

    /// Returns the range of the data keys that have this slot and [number](StoreKey::number_of).
    #[doc(hidden)]
    pub fn numbered_range(service: u8, slot: u16, number: u32) -> Range<Bytes> {
        let header = u32::from_be_bytes([Space::Data as u8, service, 0, 0]) | u32::from(slot);
        let prefix = (u64::from(header) << 32) | u64::from(number);
        let bytes = |prefix: u64| Bytes::copy_from_slice(&prefix.to_be_bytes());
        bytes(prefix)..bytes(prefix + 1)
    }

    /// Returns the [numbers](StoreKey::number_of) of a keyspace's entries, and of its elements.
    #[doc(hidden)]
    pub fn numbers_of(keyspace: u32) -> [u32; 2] {
        [keyspace, keyspace | ELEMENT_BIT]
    }

    /// Returns the keyspace ID in a key's [number](StoreKey::number_of).
    #[doc(hidden)]
    pub fn keyspace_in(number: u32) -> u32 {
        number & !ELEMENT_BIT
    }

    /// Returns the number that follows the slot: the keyspace ID, with the top bit set for an element.
    #[doc(hidden)]
    pub fn number_of(key: &[u8]) -> Option<u32> {
        StoreKey::slot_of(key)?;
        let number = key.get(4..8)?.try_into().ok()?;
        Some(u32::from_be_bytes(number))
    }

    /// Returns the store key of the element `name` of the collection whose store key is
    /// `collection_key`. The header is that of `collection_key`, with the top bit of the keyspace
    /// ID set.
    ///
    /// ```text
    /// header | key length (4) | key | kind (1) | xxh3 of the name (6) | name
    /// ```
    pub fn part(collection_key: &[u8], kind: u8, name: &[u8]) -> Bytes {
        let mut bytes = StoreKey::element_prefix(collection_key, 1 + HASH_BYTES + name.len());
        bytes.put_u8(kind);
        bytes.put_slice(&hash_of(name));
        bytes.put_slice(name);
        bytes.freeze()
    }

    fn element_prefix(collection_key: &[u8], extra_bytes: usize) -> BytesMut {
        let (header, key) = collection_key.split_at(HEADER_BYTES);
        let mut bytes = BytesMut::with_capacity(collection_key.len() + 4 + extra_bytes);
        bytes.put_slice(header);
        bytes[4] |= 1 << 7;
        bytes.put_u32(u32::try_from(key.len()).expect("a key is shorter than 4 GiB"));
        bytes.put_slice(key);
        bytes
    }

    /// Returns the half-open range of all elements of the collection `collection_key`.
    pub fn parts_of(collection_key: &[u8]) -> (Bytes, Bytes) {
        let mut start = StoreKey::element_prefix(collection_key, 1);
        let mut end = start.clone();
        start.put_u8(0);
        end.put_u8(u8::MAX);
        (start.freeze(), end.freeze())
    }

    /// Returns the half-open range of the elements of `kind` whose name hash is at least `hash`.
    /// The upper two bytes of `hash` are ignored.
    pub fn parts_from(collection_key: &[u8], kind: u8, hash: u64) -> (Bytes, Bytes) {
        let mut start = StoreKey::element_prefix(collection_key, 1 + HASH_BYTES);
        let mut end = start.clone();
        start.put_u8(kind);
        start.put_slice(&hash.to_be_bytes()[8 - HASH_BYTES..]);
        end.put_u8(kind + 1);
        (start.freeze(), end.freeze())
    }

    /// Returns whether `key` is the store key of an element.
    pub fn is_part(key: &[u8]) -> bool {
        StoreKey::number_of(key).is_some_and(|number| number & ELEMENT_BIT != 0)
    }

    /// Splits an element's store key into the collection's store key, the kind, the name hash and
    /// the name. Returns `None` for any other key.
    pub fn split_part(key: &Bytes) -> Option<(Bytes, u8, u64, Bytes)> {
        if !StoreKey::is_part(key) {
            return None;
        }
        let length = key.get(HEADER_BYTES..HEADER_BYTES + 4)?;
        let length = u32::from_be_bytes(length.try_into().ok()?) as usize;
        let begin = HEADER_BYTES + 4;
        let end = begin.checked_add(length)?;
        let (kind, name) = (*key.get(end)?, end + 1 + HASH_BYTES);
        let hash = key.get(end + 1..name)?;
        let hash = hash.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        let mut collection_key = BytesMut::with_capacity(HEADER_BYTES + length);
        collection_key.put_slice(&key[..HEADER_BYTES]);
        collection_key[4] &= !(1 << 7);
        collection_key.put_slice(&key[begin..end]);
        Some((collection_key.freeze(), kind, hash, key.slice(name..)))
    }

    /// Parses a key built by [`StoreKey::entry`]. Verifies the hash, so that arbitrary bytes do not
    /// pass by chance.
    pub fn parse(bytes: Bytes) -> Result<StoreKey, NotAnEntry> {
        let is_entry = StoreKey::slot_of(&bytes).is_some()
            && bytes[HEADER_BYTES - HASH_BYTES..HEADER_BYTES] == hash_of(&bytes[HEADER_BYTES..]);
        if is_entry {
            Ok(StoreKey(bytes))
        } else {
            Err(NotAnEntry)
        }
    }

    /// Returns the space.
    pub fn space(&self) -> Space {
        Space::of(self.0[0]).expect("a store key was parsed")
    }

    /// Returns the service ID.
    pub fn service(&self) -> u8 {
        self.0[1]
    }

    /// Returns the slot.
    pub fn slot(&self) -> u16 {
        u16::from_be_bytes([self.0[2], self.0[3]])
    }

    /// Returns the keyspace ID.
    pub fn keyspace(&self) -> u32 {
        u32::from_be_bytes([self.0[4], self.0[5], self.0[6], self.0[7]])
    }

    /// Returns the client's key, without the header.
    pub fn key(&self) -> Bytes {
        self.0.slice(HEADER_BYTES..)
    }

    /// Returns the encoded store key.
    pub fn as_bytes(&self) -> &Bytes {
        &self.0
    }
}

fn hash_of(key: &[u8]) -> [u8; HASH_BYTES] {
    let hash = xxh3_64(key).to_be_bytes();
    [hash[0], hash[1], hash[2], hash[3], hash[4], hash[5]]
}

/// Returns the smallest key that is greater than `key`.
pub fn after(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    Bytes::from(next)
}

/// Returns a range of store keys that contains all entries of a range of engine keys.
pub(crate) fn store_range(range: &Range<Bytes>) -> Range<Bytes> {
    let head = |key: &Bytes| key.slice(..key.len().min(HEAD_BYTES));
    if range.end.len() <= HEAD_BYTES {
        return head(&range.start)..range.end.clone();
    }
    // Long keys with the same head are in no particular order, so include all of them.
    let mut end = head(&range.end).to_vec();
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    head(&range.start)..end.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_encoding_is_stable() {
        let key = StoreKey::entry(Space::Data, 1, 12182, 7, b"foo");
        let expected = [
            1, 1, 0x2f, 0x96, 0, 0, 0, 7, 0xab, 0x6e, 0x5f, 0x64, 0x07, 0x7e, b'f', b'o', b'o',
        ];
        assert_eq!(key[..], expected);
        let parsed = StoreKey::parse(key.clone()).unwrap();
        assert_eq!(
            (
                parsed.space(),
                parsed.service(),
                parsed.slot(),
                parsed.keyspace()
            ),
            (Space::Data, 1, 12182, 7)
        );
        assert_eq!(StoreKey::keyspace_of(&key), Some(7));
        assert_eq!(
            StoreKey::keyspace_of(&StoreKey::meta(b"a long name of a note")),
            None
        );
        assert_eq!(parsed.key(), Bytes::from_static(b"foo"));
        assert_eq!(parsed.as_bytes(), &key);
        assert_eq!(StoreKey::meta(b"boot"), Bytes::from_static(b"\0boot"));
    }

    #[test]
    fn element_keys_are_stable_and_sort_after_entries_of_their_slot() {
        let collection_key = StoreKey::entry(Space::Data, 1, 7, 3, b"key");
        let part = StoreKey::part(&collection_key, 2, b"name");
        let length = [0, 0, 0, 3];
        let hash = hash_of(b"name");
        let expected = [
            &collection_key[..4],
            &[0x80, 0, 0, 3],
            &collection_key[8..14],
            &length,
            b"key",
            &[2],
            &hash,
            b"name",
        ];
        assert_eq!(part[..], expected.concat());
        assert!(StoreKey::is_part(&part) && !StoreKey::is_part(&collection_key));
        assert_eq!(StoreKey::keyspace_of(&part), Some(3));
        let (of, kind, hash, name) = StoreKey::split_part(&part).unwrap();
        assert_eq!(
            (of, kind, &name[..]),
            (collection_key.clone(), 2, &b"name"[..])
        );
        let within = |(start, end): (Bytes, Bytes)| start <= part && part < end;
        assert!(
            within(StoreKey::parts_of(&collection_key))
                && within(StoreKey::parts_from(&collection_key, 2, hash))
        );
        assert!(!within(StoreKey::parts_from(&collection_key, 2, hash + 1)));
        assert!(
            !within(StoreKey::parts_from(&collection_key, 1, 0))
                && !within(StoreKey::parts_from(&collection_key, 3, 0))
        );
        let other = StoreKey::entry(Space::Data, 1, 7, 3, b"key\0");
        assert!(!within(StoreKey::parts_of(&other)));
        let last = StoreKey::entry(Space::Data, 1, 7, ELEMENT_BIT - 1, b"z");
        assert!(last < part && part < StoreKey::range(Space::Data, 1, 7..=7).1);
        for cut in 0..part.len() - b"name".len() {
            assert_eq!(StoreKey::split_part(&part.slice(..cut)), None);
        }
    }

    #[test]
    fn range_contains_exactly_its_slots() {
        for (service, slots) in [
            (0u8, 0u16..=0u16),
            (1, 100..=355),
            (255, 16383..=16383),
            (255, 0..=u16::MAX),
        ] {
            let (start, end) = StoreKey::range(Space::Hint, service, slots.clone());
            let edges = [0, 99, 100, 355, 356, 16383, 16384, u16::MAX];
            for slot in edges {
                for key in [&b""[..], b"\xff\xff", b"k"] {
                    let entry = StoreKey::entry(Space::Hint, service, slot, u32::MAX, key);
                    let inside = start <= entry && entry < end;
                    assert_eq!(inside, slots.contains(&slot), "{slots:?} {slot}");
                    for other in [Space::Data, Space::Foreign] {
                        let moved = StoreKey::respace(&entry, other);
                        assert!(!(start <= moved && moved < end));
                        assert_eq!(StoreKey::respace(&moved, Space::Hint), entry);
                    }
                }
            }
        }
        #[allow(clippy::reversed_empty_ranges)]
        let (start, end) = StoreKey::range(Space::Data, 1, 5..=4);
        assert_eq!(start, end);
    }

    #[test]
    fn malformed_store_keys_are_rejected() {
        let good = StoreKey::entry(Space::Foreign, 2, 3, 4, b"key");
        for cut in 0..good.len() {
            assert_eq!(StoreKey::parse(good.slice(..cut)), Err(NotAnEntry));
        }
        for first in [0, 4, 255] {
            let mut bytes = good.to_vec();
            bytes[0] = first;
            assert_eq!(StoreKey::parse(Bytes::from(bytes.clone())), Err(NotAnEntry));
            assert_eq!(StoreKey::slot_of(&bytes), None);
        }
        assert_eq!(StoreKey::space_of(b""), None);
        assert_eq!(StoreKey::respace(b"", Space::Data), Bytes::new());
    }
}
