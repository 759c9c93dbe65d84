//! The packed encoding of a small collection: a sequence of `name length, name, value length,
//! value`. Hashes and sets in format 2 are in insertion order. Other elements are in the order that
//! they would have as separate entries.
//!
//! Name hashes and list positions are not stored, because they can be derived. Lengths are LEB128
//! varints: 7 bits per byte, least significant first, with the top bit set if more bytes follow.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::{Entry, ReadError};

/// Returns the packed size of the elements in bytes.
pub(crate) fn packed_bytes(parts: &[Entry]) -> usize {
    let length = |bytes: &Bytes| bytes.len() + if bytes.len() < 128 { 1 } else { 2 };
    let part = |(name, value): &Entry| length(name) + length(value);
    parts.iter().map(part).sum()
}

pub(crate) fn pack(parts: &[Entry]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(packed_bytes(parts));
    for (name, value) in parts {
        for part in [name, value] {
            put_length(part.len(), &mut bytes);
            bytes.put_slice(part);
        }
    }
    bytes.freeze()
}

pub(crate) fn unpack(mut bytes: Bytes) -> Result<Vec<Entry>, ReadError> {
    let mut parts = Vec::new();
    while !bytes.is_empty() {
        let part = take(&mut bytes).zip(take(&mut bytes));
        parts.push(part.ok_or_else(corrupt)?);
    }
    Ok(parts)
}

/// Returns only the values, without copying them.
pub(crate) fn values(mut bytes: &[u8]) -> Result<Vec<&[u8]>, ReadError> {
    // Estimate the count by assuming short values.
    let mut values = Vec::with_capacity(bytes.len() / 8);
    while !bytes.is_empty() {
        let part = take_slice(&mut bytes).and_then(|_| take_slice(&mut bytes));
        values.push(part.ok_or_else(corrupt)?);
    }
    Ok(values)
}

fn corrupt() -> ReadError {
    ReadError("corrupt packed collection".into())
}

fn put_length(mut length: usize, bytes: &mut BytesMut) {
    while length >= 0x80 {
        bytes.put_u8((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    bytes.put_u8(length as u8);
}

fn take(bytes: &mut Bytes) -> Option<Bytes> {
    let length = take_length(bytes)?;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(bytes)?;
    bytes.split_off(..length)
}

fn take_length(bytes: &mut impl Buf) -> Option<usize> {
    let mut length = 0_usize;
    for shift in (0..35).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(length);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_round_trips_and_rejects_corrupt_input() {
        let long = Bytes::from(vec![b'x'; 300]);
        let parts = vec![("a".into(), "1".into()), (long.clone(), "".into())];
        let packed = pack(&parts);
        assert_eq!(packed[..6], *b"\x01a\x011\xac\x02");
        assert_eq!(packed.len(), packed_bytes(&parts));
        assert_eq!(unpack(packed.clone()), Ok(parts));
        assert_eq!(values(&packed), Ok(vec![&b"1"[..], b""]));
        for corrupt in [
            packed.slice(..packed.len() - 1),
            Bytes::from_static(&[0xff; 9]),
        ] {
            assert!(unpack(corrupt.clone()).is_err());
            assert!(values(&corrupt).is_err());
        }
    }
}
