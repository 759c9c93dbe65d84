//! Counts and lists the keys of the whole cluster.
//!
//! - [`key_count`]: DBSIZE, and the key counts of INFO.
//! - [`scan`]: the pages of SCAN.
//! - `search`: RANDOMKEY, and the keys of one slot.

pub mod key_count;
pub mod scan;
mod search;

use std::sync::Arc;

use crate::cluster::JoinGate;
use crate::collections::CollectionReader;
use crate::coordinate::Coordinator;
use crate::local_node::LocalNode;

pub use key_count::KeyCounter;

/// Timeout for one page of keys from a replica.
const PAGE_TIMEOUT_MS: u64 = 2_000;

/// Lists the keys of eventual keyspaces.
pub struct KeyScanner {
    node: Arc<LocalNode>,
    coordinator: Arc<Coordinator>,
    join_gate: Arc<JoinGate>,
    reader: Arc<CollectionReader>,
    key_counter: Arc<KeyCounter>,
}

impl KeyScanner {
    pub(crate) fn new(
        node: &Arc<LocalNode>,
        coordinator: &Arc<Coordinator>,
        join_gate: &Arc<JoinGate>,
        reader: &Arc<CollectionReader>,
        key_counter: &Arc<KeyCounter>,
    ) -> Arc<KeyScanner> {
        Arc::new(KeyScanner {
            node: node.clone(),
            coordinator: coordinator.clone(),
            join_gate: join_gate.clone(),
            reader: reader.clone(),
            key_counter: key_counter.clone(),
        })
    }
}
