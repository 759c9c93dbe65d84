//! The order in which keys are exported.

use bytes::Bytes;
use rkv_ring::Slot;
use rkv_storage::key_encoding::{HASH_BYTES, HEADER_BYTES};
use rkv_storage::{Space, StoreKey};

/// Returns the sort key of `key`. Records are exported in this order, which is the order of every
/// store and independent of the ring.
pub fn sort_key(key: &[u8]) -> Bytes {
    StoreKey::entry(Space::Data, 0, Slot::of(key).0, 0, key)
}

/// Returns the key that a sort key encodes.
pub fn key_at(sort_key: &Bytes) -> Bytes {
    sort_key.slice(HEADER_BYTES.min(sort_key.len())..)
}

/// Converts a sort key to a position, in the format of SCAN cursors: the slot, then the upper 38
/// bits of the key's hash.
pub fn position(sort_key: &[u8]) -> u64 {
    let number = |bytes: &[u8]| {
        bytes
            .iter()
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    };
    // The key of a service may be shorter than the header.
    let hash = sort_key.get(HEADER_BYTES - HASH_BYTES..HEADER_BYTES);
    let hash = hash.unwrap_or_default();
    number(&sort_key[2..4]) << 38 | number(hash) >> 10
}
