//! Counts the keys that this node's clients are blocked on, for INFO.

use bytes::Bytes;
use rkv_resp::table;
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The keys of a client's latest blocking command.
#[derive(Debug, Default)]
pub(crate) struct BlockingKeys {
    /// The hashes of the keys together with their keyspace.
    pub(super) hashes: SmallVec<[u64; 2]>,
    /// Whether deleting a key unblocks the command, as it does XREADGROUP.
    pub(super) needs_key: bool,
}

impl BlockingKeys {
    /// Returns the keys of a blocking command.
    pub(crate) fn of(keyspace: &str, args: &[Bytes]) -> Option<BlockingKeys> {
        let spec = table::resolve(args).ok()?;
        let mut keys = spec.layout.keys_of(args);
        // A move does not wait for its destination.
        if matches!(spec.text, "blmove" | "brpoplpush") {
            keys.truncate(1);
        }
        let seed = xxh3_64(keyspace.as_bytes());
        let hashes = keys.into_iter().map(|key| xxh3_64_with_seed(key, seed));
        Some(BlockingKeys {
            hashes: hashes.collect(),
            needs_key: spec.text == "xreadgroup",
        })
    }
}
