//! Counts and lists the keys of the whole cluster.
//!
//! - [`key_count`]: the replicas' key counts, which INFO shows.
//! - [`scan`]: the pages of SCAN.
//! - `search`: DBSIZE, RANDOMKEY, and the keys of one slot.

pub mod key_count;
pub mod scan;
mod search;

use std::sync::Arc;

use rkv_quorum::policy::{GetPolicy, majority};
use rkv_ring::keyspace::Quorum;

use crate::cluster::JoinGate;
use crate::collections::CollectionReader;
use crate::coordinate::Coordinator;
use crate::keyspace::Keyspace;
use crate::local_node::LocalNode;
use crate::range_read::RangeReader;

pub use key_count::KeyCounter;

/// The timeout for one page of keys, unless that of the keyspace is longer.
const PAGE_TIMEOUT_MS: u64 = 2_000;

component! {
    /// Lists the keys of eventual keyspaces.
    pub struct KeyScanner {
        node: Arc<LocalNode>,
        coordinator: Arc<Coordinator>,
        ranges: Arc<RangeReader>,
        join_gate: Arc<JoinGate>,
        reader: Arc<CollectionReader>,
        key_counter: Arc<KeyCounter>,
    }
}

impl KeyScanner {
    /// Returns the policy for a page from enough owners that one has every acknowledged write.
    fn page_policy(&self, keyspace: &Keyspace) -> GetPolicy {
        let ring_n = self.node.view().ring().replicas;
        let n = keyspace.defaults.n.unwrap_or(ring_n).clamp(1, ring_n);
        let r = match keyspace.defaults.quorum {
            Quorum::Strict => majority(n),
            Quorum::Owners | Quorum::Sloppy => {
                n - keyspace.defaults.w.unwrap_or(majority(n)).clamp(1, n) + 1
            }
        };
        GetPolicy {
            n,
            r,
            pr: r,
            notfound_ok: true,
            timeout_ms: keyspace.defaults.timeout_ms.max(PAGE_TIMEOUT_MS),
        }
    }
}
