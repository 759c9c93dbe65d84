//! A Rust client's requests for many keys: batches and scans.
//!
//! Both are calls of reserved services, so an older node replies that the service does not exist.

use bytes::Bytes;
use rkv_ring::Slot;
use serde::{Deserialize, Serialize};

use crate::items::{BadItems, ItemsWriter, read_items};
use crate::request::RequestError;

/// The service name of a batch.
///
/// The call's `command` is a get or put [`Request`](crate::request::Request) in MessagePack. The
/// node executes it once for each of the [items](crate::items) in the body, with that item's key
/// and value. The body of the reply has one [`KeyResult`] per item.
pub const BATCH_SERVICE: &str = "rkv.batch";

/// The service name of a scan.
///
/// The call's `command` is a [`ScanRequest`] in MessagePack. The body of the reply is the reply of
/// Redis's SCAN in RESP2.
pub const SCAN_SERVICE: &str = "rkv.scan";

/// Maximum number of keys in a batch.
pub const MAX_BATCH_KEYS: usize = 256;

/// A request for one page of keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The keyspace. `None` means `default`.
    pub keyspace: Option<String>,
    /// 0, or the cursor that the previous page returned. It is valid on every node.
    pub cursor: u64,
    /// The glob pattern that the returned keys match.
    pub pattern: Bytes,
    /// The approximate number of keys to examine.
    pub count: u32,
}

impl ScanRequest {
    /// Returns the slot at which the page starts, if the cursor is valid.
    pub fn slot(&self) -> Option<Slot> {
        /// The number of bits of a cursor that follow the slot, in both kinds of keyspace.
        const HASH_BITS: u32 = 38;
        Slot::try_from(u16::try_from(self.cursor >> HASH_BITS).ok()?).ok()
    }
}

/// The result for one key of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyResult {
    /// A put succeeded, or a get found no value.
    Done,
    /// A get found this value.
    Value(Bytes),
    /// A get found a value that does not fit into the reply. The client reads it separately.
    TooLarge,
    /// The request failed.
    Failed(Box<RequestError>),
}

/// Encodes the body of the reply to a batch.
pub fn write_results(results: &[KeyResult]) -> Bytes {
    let mut items = ItemsWriter::new();
    for result in results {
        match result {
            KeyResult::Done => items.push(b"d", b""),
            KeyResult::Value(value) => items.push(b"v", value),
            KeyResult::TooLarge => items.push(b"l", b""),
            KeyResult::Failed(error) => {
                items.push(b"f", &rmp_serde::to_vec_named(error).unwrap_or_default())
            }
        }
    }
    items.finish()
}

/// Decodes the body of the reply to a batch.
pub fn read_results(body: Bytes) -> Result<Vec<KeyResult>, BadItems> {
    let read = |(tag, payload): (Bytes, Bytes)| match &tag[..] {
        b"d" => Ok(KeyResult::Done),
        b"v" => Ok(KeyResult::Value(payload)),
        b"l" => Ok(KeyResult::TooLarge),
        b"f" => rkv_ring::msgpack::from_slice(&payload)
            .map_or(Err(BadItems), |it| Ok(KeyResult::Failed(it))),
        _ => Err(BadItems),
    };
    read_items(body)?.into_iter().map(read).collect()
}
