//! The status that a node reports about itself, its store, its replicas and their transfers.
//!
//! Field names are part of the wire format.

use std::collections::{BTreeMap, BTreeSet};

use rkv_ring::{NodeName, RingId};
use serde::{Deserialize, Serialize};

use super::{ReplicaState, Span, Totals, VnodeId};
use crate::alarm::Alarm;
use crate::groups::{GroupReport, HotKey};

/// A node's status report for operators.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Report {
    /// The ring that the node uses for routing.
    pub ring: Option<RingId>,
    /// Digest of that ring, in hex.
    pub digest: String,
    /// The node's software version.
    pub version: String,
    /// The node's HLC time when it sent the report, an upper bound on the timestamps that it has
    /// issued. Taken from the envelope.
    #[serde(skip)]
    pub clock: u64,
    /// The highest HLC time of any stored entry, including hints.
    #[serde(default)]
    pub newest: u64,
    /// The node's replicas, of all services.
    pub copies: Vec<ReplicaReport>,
    /// The hints that it stores.
    pub hints: Vec<HintReport>,
    /// Its running and queued transfers.
    pub transfers: Vec<TransferReport>,
    /// Warnings about its storage.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Its active alarms.
    #[serde(default)]
    pub troubles: Vec<Alarm>,
    /// Its health indicators. `None` if its version does not report them.
    #[serde(default)]
    pub vitals: Option<NodeHealth>,
    /// Number of entries that are tombstones or expired-value markers.
    #[serde(default)]
    pub traces: u64,
    /// The reason why tombstones that are old enough cannot be reaped, if any.
    #[serde(default)]
    pub reaping_waits_for: Option<String>,
    /// Its replicas of Raft keyspaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<GroupReport>,
    /// The hot keys among the Redis commands that it receives for quorum keyspaces, each with the
    /// number of its keyspace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hot_keys: Vec<(u32, HotKey)>,
    /// The maintenance of its store. `None` if its version does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreReport>,
    /// The settings of its Redis listener. `None` if it has none or its version does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<crate::redis::RedisReport>,
    /// Its values of the configuration keys that should agree with the ring or with the other
    /// members. Empty if its version does not report them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
    /// Whether a keyspace's n is changing under `ring`, and the node has sent all entries of the
    /// partitions that it owns to the other owners.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_backfilled: bool,
    /// Whether the node may lack values that a wrong clock has purged, and has yet to record its
    /// request for a base of the other site.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_request_base: bool,
    /// The replicas that it owns and has entries of, although its program lacks their service. Empty
    /// if its version does not report them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retained: BTreeSet<VnodeId>,
}

/// The maintenance of a node's store, in a [`Report`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StoreReport {
    /// The progress of the migration to the disk layout of format 2, while it is incomplete.
    pub migrated_percent: Option<u8>,
    /// The last compaction that an operator requested since the node started.
    pub compaction: CompactionReport,
    /// The name of the storage backend. `None` if the node's version does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<String>,
    /// The state of the scrubber. `None` if the node's version has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scrub: Option<crate::scrub::ScrubReport>,
    /// The change logs of the keyspaces whose first shard the node leads.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub change_logs: Vec<crate::change_report::ChangeLogReport>,
}

/// A compaction that an operator requested.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CompactionReport {
    /// The number from [`Message::Compact`](super::Message::Compact), or 0 if there was none.
    pub number: u64,
    /// Whether it is still running.
    pub is_running: bool,
    /// The size of the store before and after it in bytes, once it has succeeded.
    pub bytes: Option<(u64, u64)>,
    /// The error, once it has failed.
    pub error: Option<String>,
}

/// A node's basic health indicators, in a [`Report`].
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct NodeHealth {
    /// The node's wall clock at the time of the report, in Unix milliseconds. The reference for
    /// other times that it reports.
    #[serde(default)]
    pub wall_ms: u64,
    /// Uptime in milliseconds.
    pub up_ms: u64,
    /// Free and total disk space in bytes, if known.
    #[serde(default)]
    pub disk: Option<(u64, u64)>,
    /// Offset of its clock from its peers' clocks in milliseconds. Negative if it is behind.
    #[serde(default)]
    pub clock_ahead_ms: i64,
    /// The members that it cannot reach, and for how many milliseconds.
    #[serde(default)]
    pub missing_ms: BTreeMap<NodeName, u64>,
    /// The expiry time of its TLS certificate in Unix seconds, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_expiry_s: Option<u64>,
}

/// The status of one replica, in a [`Report`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplicaReport {
    /// The replica.
    pub copy: VnodeId,
    /// The state of the replica.
    pub state: ReplicaState,
    /// A summary of its contents.
    pub totals: Totals,
    /// Number of live keys, including expired ones that have not been swept yet.
    #[serde(default)]
    pub live: u64,
    /// Number of live keys that have an expiry time.
    #[serde(default)]
    pub ending: u64,
    /// The share of `live` and `ending` in each keyspace other than `default`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elsewhere: Vec<KeyCount>,
    /// The slots in which `live` may include collections whose elements were all removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removals: Vec<RemovalSlots>,
    /// Whether it has every write that it ever acknowledged, and acknowledges writes on its own.
    #[serde(default)]
    pub whole: bool,
    /// Whether it is still counting its entries after a restart, so that its totals are too low.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub counting: bool,
    /// Number of commands executed since the node started.
    #[serde(default)]
    pub asked: u64,
}

/// The key counts of one keyspace, in a [`ReplicaReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct KeyCount {
    /// The keyspace number.
    pub keyspace: u32,
    /// Number of live keys.
    pub live: u64,
    /// Number of live keys that have an expiry time.
    pub ending: u64,
}

/// A slot range in which elements of a keyspace have been removed, in a [`ReplicaReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RemovalSlots {
    /// The keyspace number.
    pub keyspace: u32,
    /// The slots.
    pub slots: Span,
}

/// The anti-entropy status of one replica, in a [`Message::RepairIs`](super::Message::RepairIs).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RepairReport {
    /// The replica.
    pub copy: VnodeId,
    /// The state of the replica.
    pub state: ReplicaState,
    /// Unix time in milliseconds since which it has completed an exchange with every other owner.
    /// `None` if it has not done so since the node started.
    pub exchanged_ms: Option<u64>,
    /// Number of entries that exchanges have repaired since the node started.
    pub repaired: u64,
    /// Number of slots currently known to differ from a peer's.
    pub divergence: u64,
    /// The peer of the exchange in progress.
    pub with: Option<NodeName>,
    /// The peers with which a manually requested exchange is pending.
    pub asked_for: Vec<NodeName>,
    /// The error of the last failed exchange, unless one has completed since.
    pub last_error: Option<String>,
}

/// The hints stored for one partition, in a [`Report`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HintReport {
    /// The replica whose owners the hints are for.
    pub copy: VnodeId,
    /// Number of keys.
    pub keys: u64,
    /// The owners that have yet to receive them.
    pub waiting_for: Vec<NodeName>,
}

/// The purpose of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TransferKind {
    /// Ownership handoff: a replica moves to another node.
    Ownership,
    /// Hinted handoff: an owner receives the writes that it missed.
    Hinted,
    /// A replica is compared with its peers and repaired or rebuilt.
    Repair,
    /// The number of partitions changes.
    Resize,
}

/// The status of one transfer, in a [`Report`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TransferReport {
    /// Its purpose.
    pub kind: TransferKind,
    /// The replica.
    pub copy: VnodeId,
    /// The source node.
    pub from: NodeName,
    /// The target node.
    pub to: NodeName,
    /// Whether data is being sent.
    pub active: bool,
    /// Whether the cluster counts as settled despite this transfer, as with an old replica in its
    /// grace period.
    pub settled: bool,
    /// Number of entries sent.
    pub keys_done: u64,
    /// Total number of entries to send.
    pub keys_total: u64,
    /// Number of bytes sent.
    pub bytes_done: u64,
    /// Total number of bytes to send.
    pub bytes_total: u64,
    /// Entries per second over the last few seconds.
    pub keys_per_s: u64,
    /// What blocks the transfer, if anything.
    pub waiting_for: Option<String>,
    /// The most recent error.
    pub last_error: Option<String>,
}
