//! Decides whether a key that is written in several chunks is still whole.
//!
//! Between two chunks the key may expire, or be evicted or deleted. The later chunks would then
//! create a key that lacks its first elements.

use bytes::Bytes;
use rkv_api::documents::Imported;
use rkv_records::{Content, Record};

/// The reason why a key cannot be completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    Expired,
    /// It was evicted, or deleted by another client.
    Removed,
}

/// The chunks of one key that have been sent.
#[derive(Debug)]
pub(super) struct ChunkedKey {
    pub(super) key: Bytes,
    /// Whether the remaining chunks must not be sent.
    pub(super) is_skipped: bool,
    /// The key's latest expiry time. Those in an export differ if the TTL changed while it was read.
    expires_at_ms: Option<u64>,
    /// The time from which the chunks have no live element, so that the key is rightly missing.
    empty_at_ms: u64,
}

impl ChunkedKey {
    /// Starts with the first chunk and the node's response to it.
    pub(super) fn new(first: &Record, response: &Imported) -> ChunkedKey {
        ChunkedKey {
            key: first.key.clone(),
            is_skipped: response.ended > 0,
            expires_at_ms: first.ends_ms,
            empty_at_ms: empty_at_ms(&first.content),
        }
    }

    /// Adds a continuation and the node's response to it. After a loss, the key must be deleted.
    pub(super) fn add(&mut self, chunk: &Record, response: &Imported, now_ms: u64) -> Option<Loss> {
        let has_expired = |at_ms| self.expires_at_ms.is_some_and(|it| it <= at_ms);
        let loss = match response.missing_at_ms {
            _ if response.ended > 0 => Some(Loss::Expired),
            Some(at_ms) if has_expired(at_ms) => Some(Loss::Expired),
            Some(at_ms) if at_ms < self.empty_at_ms => Some(Loss::Removed),
            // Quorum keyspaces and older nodes do not report a missing key.
            None if chunk.ends_ms != self.expires_at_ms && has_expired(now_ms) => {
                Some(Loss::Expired)
            }
            _ => None,
        };
        self.is_skipped = loss.is_some();
        self.expires_at_ms = chunk.ends_ms.or(self.expires_at_ms);
        self.empty_at_ms = self.empty_at_ms.max(empty_at_ms(&chunk.content));
        loss
    }
}

/// Returns the time from which a chunk alone leaves no key, regardless of the key's own TTL.
fn empty_at_ms(content: &Content) -> u64 {
    match content {
        Content::ExpiringHash(fields) => {
            let times = fields.iter().map(|it| it.expires_at_ms.unwrap_or(u64::MAX));
            times.max().unwrap_or(0)
        }
        Content::String(_) | Content::Stream(_) => u64::MAX,
        collection if collection.bytes() == 0 => 0,
        _ => u64::MAX,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_key_is_lost_unless_its_chunks_have_no_live_element() {
        let record =
            |fields| Record::read_line(format!(r#"{{"key":"k",{fields}}}"#).as_bytes()).unwrap();
        let response = |missing_at_ms| Imported {
            written: 1,
            ended: 0,
            missing_at_ms,
        };
        let expiring = r#""hash":{"a":"","b":""},"field_expires_at_ms":{"a":50,"b":10}"#;
        let mixed = r#""hash":{"a":"","b":""},"field_expires_at_ms":{"b":10}"#;
        let with_ttl = r#""set":["a"],"expires_at_ms":50"#;
        for (first, missing_at_ms, now_ms, expected) in [
            (r#""list":[""]"#, None, 0, None),
            (r#""list":[""]"#, Some(50), 0, Some(Loss::Removed)),
            (r#""value":"""#, Some(50), 0, Some(Loss::Removed)),
            (r#""list":[]"#, Some(50), 0, None),
            (expiring, Some(49), 99, Some(Loss::Removed)),
            (expiring, Some(50), 0, None),
            (mixed, Some(50), 0, Some(Loss::Removed)),
            (with_ttl, Some(50), 0, Some(Loss::Expired)),
            (with_ttl, None, 49, None),
            (with_ttl, None, 50, Some(Loss::Expired)),
        ] {
            let mut key = ChunkedKey::new(&record(first), &response(None));
            let loss = key.add(&record(r#""set":["b"]"#), &response(missing_at_ms), now_ms);
            assert_eq!(loss, expected, "{first} {missing_at_ms:?} {now_ms}");
            assert_eq!(key.is_skipped, expected.is_some());
        }
    }
}
