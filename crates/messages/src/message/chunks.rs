//! The hashes by which anti-entropy narrows down a difference within a large slot.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::message::RangeHash;

/// The hashes of adjacent ranges of store keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkHashes {
    /// The start of the first chunk.
    pub from: Bytes,
    /// The exclusive end of each chunk, and the hash of the sender's entries in it.
    pub chunks: Vec<(Bytes, RangeHash)>,
}
