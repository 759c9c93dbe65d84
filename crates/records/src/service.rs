//! The keys of a service's entries in an export.
//!
//! A service chooses its store keys freely. The usual one, [`StoreKey::entry`] in the slot of the
//! key and keyspace 0, is exported as that key. Any other is exported as [`RAW`] followed by the
//! store key from its slot on. Neither contains the service's number, which may differ between
//! clusters.

use bytes::Bytes;
use rkv_ring::slot::SLOTS;
use rkv_storage::Space;
#[cfg(doc)]
use rkv_storage::StoreKey;

/// Precedes the name of a service where that of a keyspace is expected.
pub const NAME_PREFIX: &str = "service:";

/// The start of an exported key that is a store key.
pub const RAW: &[u8] = b"\0raw\0";

/// Returns the store key of an exported key, with the service number 0. It is also its sort key.
pub fn sort_key(key: &[u8]) -> Bytes {
    let is_slot = |rest: &&[u8]| {
        let slot = rest.first_chunk().copied().map(u16::from_be_bytes);
        slot.is_some_and(|slot| slot < SLOTS)
    };
    match key.strip_prefix(RAW).filter(is_slot) {
        Some(rest) => [&[Space::Data as u8, 0], rest].concat().into(),
        None => crate::sort_key(key),
    }
}

/// Returns the exported key of a store key of any service.
pub fn key_at(store_key: &Bytes) -> Bytes {
    let (key, rest) = (crate::key_at(store_key), store_key.get(2..));
    match !key.starts_with(RAW) && crate::sort_key(&key).get(2..) == rest {
        true => key,
        false => [RAW, rest.unwrap_or_default()].concat().into(),
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::Slot;
    use rkv_storage::StoreKey;

    use super::*;
    use crate::position;

    #[test]
    fn any_store_key_round_trips() {
        let entry = |slot, keyspace, key| StoreKey::entry(Space::Data, 0, slot, keyspace, key);
        let usual = entry(Slot::of(b"ada").0, 0, b"ada");
        assert_eq!(key_at(&usual), "ada");
        for store_key in [
            usual,
            entry(7, 0, b"ada"),
            entry(Slot::of(b"ada").0, 3, b"ada"),
            entry(Slot::of(b"\0raw\0\0\0").0, 0, b"\0raw\0\0\0"),
            Bytes::from_static(&[1, 0, 0, 7]),
        ] {
            assert_eq!(sort_key(&key_at(&store_key)), store_key);
            let slot = StoreKey::slot_of(&store_key).unwrap_or(7);
            assert_eq!(position(&store_key) >> 38, u64::from(slot));
        }
    }
}
