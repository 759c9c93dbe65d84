//! The one object that a running backup keeps rewriting. It names the writer, and extends the
//! chains of all idle keyspaces at once. Its loss costs no data.

use std::collections::{BTreeMap, BTreeSet};

use rkv_changes::Position;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::names::SegmentId;
use crate::{Store, object};

pub(crate) const NAME: &str = "heartbeat";
/// The time between two heartbeats while records are being uploaded.
pub(crate) const INTERVAL_MS: u64 = 5_000;
const IDLE_S3_INTERVAL_MS: u64 = 25_000;

/// Returns the longest time between two heartbeats.
pub(crate) fn max_interval_ms(store: &Store) -> u64 {
    if store.is_directory() {
        INTERVAL_MS
    } else {
        IDLE_S3_INTERVAL_MS
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) cluster: String,
    /// The writer IDs of the cluster's nodes.
    pub(crate) writers: BTreeSet<u64>,
    /// The IDs of their data directories. Empty from an earlier release.
    #[serde(default)]
    pub(crate) directories: BTreeSet<u64>,
    /// Differs from that of the previous heartbeat.
    pub(crate) nonce: u32,
    pub(crate) unix_ms: u64,
    /// By keyspace number.
    pub(crate) logs: BTreeMap<u32, LogProgress>,
}

/// The state of a keyspace's log, according to its shards.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct LogProgress {
    /// The store has had the records up to this position.
    pub(crate) acknowledged: Position,
    /// Ranges without records, the latest last. Each continues a chain that ends at its start.
    pub(crate) idle: Vec<SegmentId>,
}

impl Heartbeat {
    /// Returns `None` if the object is missing or corrupt.
    pub(crate) async fn read(store: &Store) -> Result<Option<Heartbeat>> {
        match object::read(store, NAME, object::decode_json).await {
            Err(error) if error.is_damage() => Ok(None),
            result => Ok(Some(result?.0)),
        }
    }
}

impl LogProgress {
    /// Adds a later observation. One earlier range stays, because a new leader or a cluster on
    /// older disks reports an older acknowledgement than the end of the chain.
    pub(crate) fn update(&mut self, later: &LogProgress) {
        self.acknowledged = later.acknowledged;
        for range in &later.idle {
            let earlier = self
                .idle
                .iter()
                .rfind(|it| it.after != range.after)
                .copied();
            self.idle = earlier.into_iter().chain([*range]).collect();
        }
    }
}
