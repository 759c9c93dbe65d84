//! What the change logs of quorum keyspaces require of a node's replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rkv_messages::message::ServiceId;
use rkv_ring::Ring;
use rkv_storage::StoreKey;

use crate::world::World;

/// The only service whose entries are logged.
pub(crate) const KV: ServiceId = ServiceId(1);

/// What the state of a log permits the replicas of its keyspace. The default permits nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogLimits {
    /// A replica that is being filled need not mark a new entry from before this Unix time.
    pub exported_ms: u64,
    /// The Unix time up to which the other site needs no tombstones.
    pub horizon_ms: u64,
}

/// The state that all replicas of a node share.
pub(crate) struct NodeLogs {
    env: Arc<dyn World>,
    changes: AtomicU64,
    /// The limits by the number of the log.
    pub(crate) limits: ArcSwap<BTreeMap<u32, LogLimits>>,
    /// The keyspaces in which a replica lacks values that only the other site may have, each with
    /// the number of requests since the last that was recorded.
    pub(crate) base_requests: Mutex<BTreeMap<u32, u64>>,
}

impl NodeLogs {
    pub(crate) fn new(env: Arc<dyn World>) -> Arc<NodeLogs> {
        Arc::new(NodeLogs {
            env,
            changes: AtomicU64::new(0),
            limits: ArcSwap::default(),
            base_requests: Mutex::default(),
        })
    }

    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(crate) fn limits_of(&self, log: u32) -> LogLimits {
        self.limits.load().get(&log).copied().unwrap_or_default()
    }
}

/// The logs of one ring.
pub(crate) struct Logs {
    node: Arc<NodeLogs>,
    /// The number of each logged keyspace's log.
    by_keyspace: BTreeMap<u32, u32>,
    is_paired: bool,
    has_staged: bool,
}

impl Logs {
    /// Returns `None` if no quorum keyspace has ever been logged or staged.
    pub(crate) fn of(ring: &Ring, node: &Arc<NodeLogs>) -> Option<Logs> {
        ring.change_log.quorum.enabled.then(|| Logs {
            node: node.clone(),
            by_keyspace: ring
                .keyspaces
                .logs()
                .map(|(source, log)| (source, log.0))
                .collect(),
            is_paired: ring.change_log.quorum.pairing.is_some(),
            has_staged: ring.keyspaces.staged().any(|it| it.1.rule.is_eventual()),
        })
    }

    /// Returns the log of a store key's keyspace.
    pub(crate) fn log_of(&self, key: &[u8]) -> Option<u32> {
        self.by_keyspace.get(&StoreKey::keyspace_of(key)?).copied()
    }

    /// Returns the numbers of the logged keyspaces.
    pub(crate) fn keyspaces(&self) -> impl Iterator<Item = u32> {
        self.by_keyspace.keys().copied()
    }

    pub(crate) fn exported_ms(&self, log: u32) -> u64 {
        self.node.limits_of(log).exported_ms
    }

    /// Returns the Unix time up to which deletions may be forgotten. It is the same for all
    /// keyspaces, because a replica has one reap watermark.
    pub(crate) fn horizon_ms(&self) -> u64 {
        if self.has_staged {
            // A staged keyspace receives entries of any age, in any order.
            return 0;
        }
        let logs = self.by_keyspace.values().filter(|_| self.is_paired);
        let horizons = logs.map(|log| self.node.limits_of(*log).horizon_ms);
        horizons.min().unwrap_or(u64::MAX)
    }

    /// Returns what a low horizon waits for.
    pub(crate) fn horizon_cause(&self) -> &'static str {
        match self.has_staged {
            true => "the restore or first copy of a quorum keyspace",
            false => "the other site to confirm the deletions",
        }
    }

    /// Requests a base of a keyspace from the other site, if there is one.
    pub(crate) fn request_base(&self, keyspace: u32) {
        if self.is_paired {
            *self.node.base_requests.lock().entry(keyspace).or_default() += 1;
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.node.env.now_ms()
    }

    /// Returns a number that no other change has in this boot.
    pub(crate) fn next_change(&self) -> u64 {
        self.node.changes.fetch_add(1, Ordering::Release)
    }
}
