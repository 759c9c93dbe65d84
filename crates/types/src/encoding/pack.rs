//! The packed encoding of a small collection: a sequence of `name length, name, value length,
//! value`. Hashes and sets in format 2 are in insertion order. Other elements are in the order that
//! they would have as separate entries.
//!
//! Name hashes and list positions are not stored, because they can be derived. Lengths are LEB128
//! varints: 7 bits per byte, least significant first, with the top bit set if more bytes follow.

use bytes::{Buf, Bytes};

use crate::{Entry, ReadError};

/// Returns the packed size of a name or value of `length` bytes.
#[inline]
pub(super) fn packed_bytes(length: usize) -> usize {
    match length {
        ..0x80 => length + 1,
        _ => length + 1 + length.ilog2() as usize / 7,
    }
}

pub(crate) fn pack(parts: &[Entry]) -> Bytes {
    let bytes = |(name, value): &Entry| packed_bytes(name.len()) + packed_bytes(value.len());
    let slices = parts.iter().map(|(name, value)| (&name[..], &value[..]));
    pack_slices(slices, parts.iter().map(bytes).sum())
}

/// Packs names and values whose packed size is `size`.
pub(super) fn pack_slices<'a>(
    parts: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    size: usize,
) -> Bytes {
    let mut bytes = Vec::with_capacity(size);
    for (name, value) in parts {
        put(name, &mut bytes);
        put(value, &mut bytes);
    }
    bytes.into()
}

pub(crate) fn unpack(mut bytes: Bytes) -> Result<Vec<Entry>, ReadError> {
    let mut parts = Vec::new();
    while !bytes.is_empty() {
        let part = take(&mut bytes).zip(take(&mut bytes));
        parts.push(part.ok_or_else(corrupt)?);
    }
    Ok(parts)
}

/// Returns names and values in turn, without copying them. Ends after an error.
pub(crate) fn strings(mut bytes: &[u8]) -> impl Iterator<Item = Result<&[u8], ReadError>> {
    let mut expects_value = false;
    std::iter::from_fn(move || {
        if bytes.is_empty() && !expects_value {
            return None;
        }
        let string = take_slice(&mut bytes);
        expects_value = !expects_value;
        if string.is_none() {
            (bytes, expects_value) = (&[], false);
        }
        Some(string.ok_or_else(corrupt))
    })
}

pub(super) fn corrupt() -> ReadError {
    ReadError("corrupt packed collection".into())
}

#[inline]
fn put(string: &[u8], bytes: &mut Vec<u8>) {
    let mut length = string.len();
    while length >= 0x80 {
        bytes.push((length & 0x7f) as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
    if !string.is_empty() {
        bytes.extend_from_slice(string);
    }
}

fn take(bytes: &mut Bytes) -> Option<Bytes> {
    let length = take_length(bytes)?;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

#[inline]
pub(super) fn take_slice<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_length(bytes)?;
    bytes.split_off(..length)
}

#[inline]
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
        assert_eq!(packed.len(), [1, 1, 300, 0].map(packed_bytes).iter().sum());
        assert_eq!(unpack(packed.clone()), Ok(parts));
        assert_eq!(
            Vec::from_iter(strings(&packed)),
            [&b"a"[..], b"1", &long, b""].map(Ok)
        );
        for corrupt in [
            packed.slice(..packed.len() - 1),
            Bytes::from_static(&[0xff; 9]),
        ] {
            assert!(unpack(corrupt.clone()).is_err());
            assert!(strings(&corrupt).any(|string| string.is_err()));
        }
    }
}
