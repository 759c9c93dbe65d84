//! The stored form of the TTLs of hash fields, which only format 2 has.
//!
//! The metadata record of such a hash has a [`FieldExpiry`], which tells a command whether any field
//! has expired. The [expiry index](crate::reclaim::expiry_index) lists the hash once, under its
//! earliest field. When its last TTL goes, the hash is an ordinary one again.
//!
//! A packed hash keeps the times in its record, before its fields:
//!
//! ```text
//!  count (4) | expiry time or 0 (6), for each field | packed fields
//! ```
//!
//! A large hash has two more entries for each field with a TTL. The second kind is its *time index*:
//!
//! ```text
//!  Tag::FieldTtl  | hash of field (6) | field                     ->  expiry time (8)
//!  Tag::FieldTime | expiry time (8) | hash of field (6) | field   ->  empty
//! ```

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::ReadError;
use crate::encoding::entry_buffer::EntryBuffer;
use crate::store::key_layout::{HASH_BYTES, hash};

/// The latest expiry time of a field in Unix milliseconds, as in Redis.
pub(crate) const MAX_FIELD_EXPIRY_MS: u64 = (1 << 46) - 1;

/// The size of an expiry time in a packed hash.
const PACKED_TIME_BYTES: usize = 6;

/// The expiry times of a packed hash, by field.
pub(crate) type PackedTimes = BTreeMap<Bytes, u64>;

/// The summary of a hash's field TTLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct FieldExpiry {
    /// The number of fields with a TTL.
    pub(crate) count: u64,
    /// The fields that expire first and last. Reads of a large hash's time index stay within them, so
    /// they do not return to the tombstones of expired fields, even if all have the same time.
    pub(crate) first: Position,
    pub(crate) last: Position,
    /// Whether every field has a TTL.
    pub(crate) all_expire: bool,
}

impl FieldExpiry {
    pub(crate) const BYTES: usize = 8 + 2 * Position::BYTES + 1;

    /// Returns the earliest expiry time.
    pub(crate) fn first_ms(self) -> u64 {
        self.first.expires_at_ms()
    }

    /// Returns the time at which the hash becomes empty; `None` if some field has no TTL.
    pub(crate) fn last_ms(self) -> Option<u64> {
        self.all_expire.then(|| self.last.expires_at_ms())
    }

    pub(crate) fn encode(self, bytes: &mut BytesMut) {
        bytes.put_u64(self.count);
        bytes.put_slice(&self.first.0);
        bytes.put_slice(&self.last.0);
        bytes.put_u8(self.all_expire.into());
    }

    pub(crate) fn decode(bytes: &mut impl Buf) -> Option<FieldExpiry> {
        Some(FieldExpiry {
            count: bytes.try_get_u64().ok()?,
            first: Position::decode(bytes)?,
            last: Position::decode(bytes)?,
            all_expire: bytes.try_get_u8().ok()? != 0,
        })
    }
}

/// The start of a field's key in the time index: its expiry time and its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Position(pub(crate) [u8; Position::BYTES]);

impl Position {
    pub(crate) const BYTES: usize = 8 + HASH_BYTES;

    pub(crate) fn new(expires_at_ms: u64, field: &[u8]) -> Position {
        let mut bytes = [0; Position::BYTES];
        bytes[..8].copy_from_slice(&expires_at_ms.to_be_bytes());
        bytes[8..].copy_from_slice(&hash(field));
        Position(bytes)
    }

    pub(crate) fn decode(bytes: &mut impl Buf) -> Option<Position> {
        let mut position = Position::default();
        bytes.try_copy_to_slice(&mut position.0).ok()?;
        Some(position)
    }

    pub(crate) fn expires_at_ms(self) -> u64 {
        (&self.0[..]).get_u64()
    }

    /// Returns the next position, before which all keys at this one sort.
    pub(crate) fn next(self) -> Position {
        let number = (self.0.iter()).fold(0, |sum: u128, byte| sum << 8 | u128::from(*byte));
        let [_, _, bytes @ ..] = (number + 1).to_be_bytes();
        Position(bytes)
    }
}

pub(crate) fn corrupt() -> ReadError {
    ReadError("corrupt TTLs of hash fields".into())
}

/// Returns the body of a packed hash with field TTLs.
pub(crate) fn pack_with_times(fields: &EntryBuffer, times: &PackedTimes) -> Bytes {
    let packed = fields.pack();
    let mut bytes = BytesMut::with_capacity(4 + PACKED_TIME_BYTES * fields.len() + packed.len());
    bytes.put_u32(u32::try_from(fields.len()).expect("a packed hash is small"));
    for (name, _) in fields.iter() {
        bytes.put_uint(times.get(name).copied().unwrap_or(0), PACKED_TIME_BYTES);
    }
    bytes.put_slice(&packed);
    bytes.freeze()
}

/// Decodes the result of [`pack_with_times`].
pub(crate) fn unpack_with_times(mut body: Bytes) -> Result<(EntryBuffer, PackedTimes), ReadError> {
    let count = body.try_get_u32().map_err(|_| corrupt())? as usize;
    if count > body.len() / PACKED_TIME_BYTES {
        return Err(corrupt());
    }
    let fields = EntryBuffer::unpack(body.split_off(PACKED_TIME_BYTES * count))?;
    if fields.len() != count {
        return Err(corrupt());
    }
    let times = (0..count).map(|at| (at, body.get_uint(PACKED_TIME_BYTES)));
    let times = times.filter(|(_, ms)| *ms != 0);
    let times = times.map(|(at, ms)| (fields.name(at), ms)).collect();
    Ok((fields, times))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packed_times_round_trip_and_truncation_is_detected() {
        let mut fields = EntryBuffer::default();
        fields.push(b"b", b"1");
        fields.push(b"a", b"");
        let times = PackedTimes::from([("a".into(), MAX_FIELD_EXPIRY_MS)]);
        let body = pack_with_times(&fields, &times);
        let decoded = unpack_with_times(body.clone()).unwrap();
        assert_eq!((decoded.0.pack(), decoded.1), (fields.pack(), times));
        for length in 0..body.len() {
            assert!(unpack_with_times(body.slice(..length)).is_err());
        }
    }
}
