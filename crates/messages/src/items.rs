//! Packs many key-value entries into one message body.
//!
//! Each item consists of the key length, the value length (both little-endian `u32`), the key and
//! the value. Items are decoded as slices of the body, without copying.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Builds a body from items.
#[derive(Debug, Default)]
pub struct ItemsWriter {
    buffer: BytesMut,
    count: usize,
}

impl ItemsWriter {
    /// Creates an empty body.
    pub fn new() -> ItemsWriter {
        ItemsWriter::default()
    }

    /// Creates an empty body with room for `bytes`.
    #[doc(hidden)]
    pub fn with_capacity(bytes: usize) -> ItemsWriter {
        let buffer = BytesMut::with_capacity(bytes);
        ItemsWriter { buffer, count: 0 }
    }

    /// Appends an item.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        let length = |part: &[u8]| u32::try_from(part.len()).expect("keys and values are bounded");
        self.buffer.reserve(8 + key.len() + value.len());
        self.buffer.put_u32_le(length(key));
        self.buffer.put_u32_le(length(value));
        self.buffer.put_slice(key);
        self.buffer.put_slice(value);
        self.count += 1;
    }

    /// Returns the encoded size in bytes.
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the number of items.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the body.
    pub fn finish(self) -> Bytes {
        self.buffer.freeze()
    }
}

/// Encodes a single item as a body.
pub fn one_item(key: &[u8], value: &[u8]) -> Bytes {
    let mut writer = ItemsWriter::new();
    writer.push(key, value);
    writer.finish()
}

/// Decodes a body into key-value pairs. Fails if an item is truncated.
pub fn read_items(mut body: Bytes) -> Result<Vec<(Bytes, Bytes)>, BadItems> {
    let mut items = Vec::new();
    while !body.is_empty() {
        if body.len() < 8 {
            return Err(BadItems);
        }
        let key = body.get_u32_le() as usize;
        let value = body.get_u32_le() as usize;
        if key.checked_add(value).is_none_or(|both| both > body.len()) {
            return Err(BadItems);
        }
        items.push((body.split_to(key), body.split_to(value)));
    }
    Ok(items)
}

/// The error for a body that ends in the middle of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("truncated message body")]
pub struct BadItems;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_round_trip_and_truncation_does_not_panic() {
        let mut writer = ItemsWriter::new();
        writer.push(b"a", b"1");
        writer.push(b"", b"");
        writer.push(b"key", &[0xff; 300]);
        let body = writer.finish();
        let items = read_items(body.clone()).unwrap();
        assert_eq!(items.len(), 3);
        assert_eq!(items[2], (Bytes::from("key"), Bytes::from(vec![0xff; 300])));
        for cut in 1..body.len() {
            let read = read_items(body.slice(..cut));
            assert!(read.is_err() || read.is_ok_and(|items| items.len() < 3));
        }
        assert_eq!(read_items(Bytes::from(vec![0xff; 64])), Err(BadItems));
    }
}
