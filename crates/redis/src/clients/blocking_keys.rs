//! Counts the keys that this node's clients are blocked on, for INFO.

use std::collections::BTreeSet;
use std::sync::Arc;

use rkv_resp::table;
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::clients::client::Client;
use crate::raft::send::StrongRequest;

/// The keys of a client's latest blocking command.
#[derive(Debug, Default)]
pub(crate) struct BlockingKeys {
    /// The hashes of the keys together with their keyspace.
    hashes: SmallVec<[u64; 2]>,
    /// Whether deleting a key unblocks the command, as it does XREADGROUP.
    needs_key: bool,
}

impl BlockingKeys {
    /// Returns the keys of a request, or `None` if it does not block.
    pub(crate) fn of(request: &StrongRequest) -> Option<BlockingKeys> {
        request.waits_ms()?;
        let args = request.commands.first()?;
        let spec = table::resolve(args).ok()?;
        let mut keys = spec.layout.keys_of(args);
        // A move does not wait for its destination.
        if matches!(spec.text, "blmove" | "brpoplpush") {
            keys.truncate(1);
        }
        let seed = xxh3_64(request.keyspace.as_bytes());
        let hashes = keys.into_iter().map(|key| xxh3_64_with_seed(key, seed));
        Some(BlockingKeys {
            hashes: hashes.collect(),
            needs_key: spec.text == "xreadgroup",
        })
    }
}

/// Returns the number of distinct keys that clients are blocked on, and how many of them have a
/// client that their deletion would unblock.
pub(crate) fn count(clients: &[Arc<Client>]) -> (usize, usize) {
    let (mut all, mut needed) = (BTreeSet::<u64>::new(), BTreeSet::<u64>::new());
    for client in clients.iter().filter(|client| client.is_blocked()) {
        let keys = &client.shown.lock().blocking_keys;
        all.extend(&keys.hashes);
        if keys.needs_key {
            needed.extend(&keys.hashes);
        }
    }
    (all.len(), needed.len())
}
