//! The layout of a node's groups in the store.
//!
//! The log space holds each group's Raft records under the group's ID: the replica's identity, its
//! vote, the log base, the entries, and a tombstone for removed replicas. A replica's state is in
//! the data space, under its key prefix. Its metadata uses the same prefix, after the last slot, so
//! that it is written, sent and dropped together with the state.

use bytes::{BufMut, Bytes, BytesMut};
use rkv_raft::GroupId;
use rkv_ring::ClusterId;
use rkv_storage::key_encoding::CHANGE_ROW_PREFIX;
use rkv_storage::{Space, StoreKey};
use rkv_types::KeyPrefix;

/// Length of the space tag and group ID at the start of a store key.
const GROUP_BYTES: usize = 1 + 16 + 8 + 4;
/// The pseudo-slot for metadata. No user key maps to it.
pub(crate) const METADATA_SLOT: u16 = u16::MAX;
/// The pseudo-slot for the rows of the change log, which use the prefix of the metadata. Unlike
/// damaged metadata, a damaged row costs only the state of its own replica.
pub(crate) const CHANGES_SLOT: u16 =
    u16::from_be_bytes([CHANGE_ROW_PREFIX[2], CHANGE_ROW_PREFIX[3]]);
/// Length of the key of such a row.
pub(crate) const CHANGE_ROW_KEY_BYTES: usize = 24;

/// The records under a group's ID, in key order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Row {
    Stone = 0,
    Replica = 1,
    Vote = 2,
    Base = 3,
    Entry = 4,
    /// See [`crate::store::entry_chunks`].
    Chunk = 5,
}

/// The metadata records of a replica's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Note {
    Applied = 0,
    Session = 1,
    /// See [`crate::machine::running`].
    Machine = 2,
    /// The group's slots and merge decisions.
    Shard = 3,
    /// The location of the state in this store. It is not replicated.
    PrefixMap = 4,
}

fn group(id: GroupId, more: usize) -> BytesMut {
    let mut key = BytesMut::with_capacity(GROUP_BYTES + more);
    key.put_u8(Space::Log as u8);
    key.put_u128(id.cluster.0);
    key.put_u64(id.number);
    key.put_u32(id.generation);
    key
}

/// Returns the key of a record that exists once per group.
pub(crate) fn row(id: GroupId, row: Row) -> Bytes {
    let mut key = group(id, 1);
    key.put_u8(row as u8);
    key.freeze()
}

/// Returns the key of a log entry.
pub(crate) fn entry(id: GroupId, index: u64) -> Bytes {
    numbered(id, Row::Entry, index)
}

/// Returns the key of a chunk of a large log entry.
pub(crate) fn chunk(id: GroupId, number: u64) -> Bytes {
    numbered(id, Row::Chunk, number)
}

fn numbered(id: GroupId, row: Row, number: u64) -> Bytes {
    let mut key = group(id, 9);
    key.put_u8(row as u8);
    key.put_u64(number);
    key.freeze()
}

/// Returns the half-open key range of a group's log entries and their chunks.
pub(crate) fn entries(id: GroupId) -> (Bytes, Bytes) {
    let mut end = group(id, 1);
    end.put_u8(Row::Chunk as u8 + 1);
    (row(id, Row::Entry), end.freeze())
}

/// Returns the key range of all records of a group.
pub(crate) fn rows(id: GroupId) -> (Bytes, Bytes) {
    (row(id, Row::Stone), entries(id).1)
}

/// Returns the key range of all records of all groups.
pub(crate) fn logs() -> (Bytes, Bytes) {
    let key = |space: u8| Bytes::copy_from_slice(&[space]);
    (key(Space::Log as u8), key(Space::Log as u8 + 1))
}

/// Parses a key of the log space into its group, record type and entry index or chunk number.
pub(crate) fn read(key: &[u8]) -> Option<(GroupId, Row, u64)> {
    let (id, rest) = key.split_at_checked(GROUP_BYTES)?;
    let id = GroupId {
        cluster: ClusterId(u128::from_be_bytes(id[1..17].try_into().ok()?)),
        number: u64::from_be_bytes(id[17..25].try_into().ok()?),
        generation: u32::from_be_bytes(id[25..].try_into().ok()?),
    };
    let (&tag, index) = rest.split_first()?;
    let rows = [
        Row::Stone,
        Row::Replica,
        Row::Vote,
        Row::Base,
        Row::Entry,
        Row::Chunk,
    ];
    let row = rows.into_iter().find(|row| *row as u8 == tag)?;
    let index = match row {
        Row::Entry | Row::Chunk => u64::from_be_bytes(index.try_into().ok()?),
        _ => 0,
    };
    Some((id, row, index))
}

/// Returns the group of a key or range bound; `None` if it is outside the log space.
pub(crate) fn group_of(key: &[u8]) -> Option<GroupId> {
    let id = key
        .get(..GROUP_BYTES)
        .filter(|id| id[0] == Space::Log as u8)?;
    read(&[id, &[Row::Stone as u8]].concat()).map(|(group_id, ..)| group_id)
}

/// Returns an upper bound on the indexes of a group's entries whose keys precede `end`.
pub(crate) fn last_entry_before(id: GroupId, end: &[u8]) -> u64 {
    match end.get(..GROUP_BYTES + 9).and_then(read) {
        Some((group_id, Row::Entry, index)) if group_id == id => {
            index.saturating_sub(u64::from(entry(id, index) == end))
        }
        _ => u64::MAX,
    }
}

/// Returns the key of a metadata record under a prefix.
pub(crate) fn meta(prefix: u32, kind: Note, rest: &[u8]) -> Bytes {
    let key_prefix = KeyPrefix::default();
    let mut key = BytesMut::with_capacity(9 + rest.len());
    key.put_u8(key_prefix.space);
    key.put_u8(key_prefix.service);
    key.put_u16(METADATA_SLOT);
    key.put_u32(prefix);
    key.put_u8(kind as u8);
    key.put_slice(rest);
    key.freeze()
}

/// Returns the key range of all metadata records of one kind under a prefix.
pub(crate) fn notes(prefix: u32, kind: Note) -> (Bytes, Bytes) {
    let start = meta(prefix, kind, &[]);
    let mut end = start.to_vec();
    *end.last_mut().expect("the key is not empty") += 1;
    (start, end.into())
}

/// Returns the key of a row of the change log, in the track of the group with this number.
pub(crate) fn change_row(prefix: u32, group: u64, row: u64) -> Bytes {
    let mut key = Vec::with_capacity(CHANGE_ROW_KEY_BYTES);
    key.put_slice(&CHANGE_ROW_PREFIX);
    key.put_u32(prefix | PARTS);
    key.put_u64(group);
    key.put_u64(row);
    key.into()
}

/// Returns the key of the marker for a lost state whose metadata is under `prefix`. Its value is
/// the cause.
pub(crate) fn lost_state(prefix: u32) -> Bytes {
    StoreKey::meta(&[b"groups/lost-state/", &prefix.to_be_bytes()[..]].concat())
}

/// Returns whether this is the key of the record that locates the state.
pub(crate) fn is_of_place(key: &[u8]) -> bool {
    key.get(2..4) == Some(&[0xff, 0xff]) && key.get(8) == Some(&(Note::PrefixMap as u8))
}

/// Length of the fixed part of a metadata key.
pub(crate) const METADATA_KEY_BYTES: usize = 9;

/// Returns the key range of all states on this node.
pub(crate) fn states() -> (Bytes, Bytes) {
    StoreKey::range(Space::Data, KeyPrefix::default().service, 0..=u16::MAX)
}

/// Returns the two key ranges of a slot under a prefix: keys' metadata records, and elements.
pub(crate) fn slot_ranges(slot: u16, prefix: u32) -> [(Bytes, Bytes); 2] {
    let key_prefix = KeyPrefix::default();
    [prefix, prefix | PARTS].map(|prefix| {
        let [high, low] = slot.to_be_bytes();
        let [a, b, c, d] = prefix.to_be_bytes();
        let start = [key_prefix.space, key_prefix.service, high, low, a, b, c, d];
        let end = u64::from_be_bytes(start) + 1;
        let bytes = |key: [u8; 8]| Bytes::copy_from_slice(&key);
        (bytes(start), bytes(end.to_be_bytes()))
    })
}

/// Returns the prefix of a state's store key.
pub(crate) fn prefix_of(key: &[u8]) -> Option<u32> {
    let number = key.get(4..8)?.try_into().ok()?;
    Some(u32::from_be_bytes(number) & !PARTS)
}

/// Set in the prefix of every entry that is not a key's metadata record; see [`KeyPrefix`].
const PARTS: u32 = 1 << 31;

/// Returns the cursor at the start of a slot. A cursor is a store key under prefix 0.
pub(crate) fn slot_cursor(slot: u16) -> Bytes {
    KeyPrefix::default().heads(slot, 0).0
}

#[cfg(test)]
mod tests {
    use rkv_storage::LossExtent;
    use rkv_storage::key_encoding::after;

    use super::*;

    #[test]
    fn log_keys_round_trip_and_stay_in_their_group() {
        let id = GroupId {
            cluster: ClusterId(7 << 100),
            number: 1 << 40,
            generation: 3,
        };
        assert_eq!(read(&entry(id, 9)), Some((id, Row::Entry, 9)));
        assert_eq!(read(&row(id, Row::Vote)), Some((id, Row::Vote, 0)));
        let (start, end) = entries(id);
        for index in [0, 1, u64::MAX] {
            assert!(start < entry(id, index) && entry(id, index) < end);
        }
        assert!(row(id, Row::Base) < start);
        assert_eq!(read(&[4]), None);
        // The store tells entries from the other records.
        let is_fatal = |start| LossExtent::of_range(start..chunk(id, 1)) == LossExtent::Store;
        assert!(is_fatal(row(id, Row::Base)) && !is_fatal(after(&row(id, Row::Base))));
        let ends = [entry(id, 9), after(&entry(id, 9)), chunk(id, 1)];
        assert_eq!(
            ends.map(|end| last_entry_before(id, &end)),
            [8, 9, u64::MAX]
        );
    }

    #[test]
    fn metadata_sorts_after_all_keys_of_its_prefix() {
        let (from, to) = states();
        let applied = meta(5, Note::Applied, &[]);
        let head = KeyPrefix {
            plot: 5,
            ..KeyPrefix::default()
        }
        .head(b"key");
        assert!(from <= head && head < applied && applied < to);
        assert_eq!((prefix_of(&applied), prefix_of(&head)), (Some(5), Some(5)));
        let (start, end) = notes(5, Note::Session);
        assert!((start..end).contains(&meta(5, Note::Session, b"\xff\xff")));
    }
}
