//! The JSON documents that a node and the command line exchange.
//!
//! Scripts read the same documents, so fields are only ever added. Readers tolerate the absence of
//! fields that they do not need, because a node may be older than the command line. Requests
//! contain only fields that the node knows.
//!
//! Change requests and their responses are both written and read as these types. Cluster reports
//! are only read as these types; `rkv-http` writes them from the ring's own types.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// `POST /v1/cluster/join`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// Peer address of a node of the cluster to join.
    pub peer: String,
}

/// `POST /v1/cluster/leave`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    /// The leaving node. `None` means the node that receives the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// `POST /v1/cluster/remove`, `/v1/cluster/down`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRequest {
    /// The name of the node.
    pub node: String,
}

/// `POST /v1/cluster/replace`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplaceRequest {
    /// The node to replace.
    pub node: String,
    /// The joining node that takes over its replicas.
    pub with: String,
    /// Whether to skip handoff and rebuild from the other replicas.
    #[serde(default)]
    pub force: bool,
}

/// `POST /v1/cluster/weight`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WeightRequest {
    /// The name of the node.
    pub node: String,
    /// The new weight, relative to the other nodes.
    pub weight: f64,
}

/// `POST /v1/cluster/zone`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ZoneRequest {
    /// The name of the node.
    pub node: String,
    /// The new zone. `None` is the zone shared by all nodes without one.
    pub zone: Option<String>,
}

/// `POST /v1/cluster/placement`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlacementRequest {
    /// `zones` or `balanced`.
    pub placement: String,
}

/// `POST /v1/cluster/resize`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResizeRequest {
    /// The new number of partitions: a power of two from 8 to 16384.
    pub partitions: u16,
}

/// `POST /v1/cluster/commit`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CommitRequest {
    /// The ID of the reviewed plan. `None` commits whatever is staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

/// `POST /v1/ping`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PingRequest {
    /// The number to route through the ring. The response is this plus one.
    pub value: i64,
}

/// `POST /v1/kv/get`, `/v1/kv/put`, `/v1/kv/delete`.
///
/// Exactly one of `key` and `key_base64` must be set. Unset quorum parameters default to those of
/// the keyspace.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct KvRequest {
    /// The key, when it is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// The value of a put.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The keyspace. `None` means `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// The number of replicas to send the request to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u32>,
    /// The read quorum of a get.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r: Option<u32>,
    /// The write quorum of a put or delete.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub w: Option<u32>,
    /// How many replies to a get must come from primary replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pr: Option<u32>,
    /// How many acknowledgements of a put or delete must come from primary replicas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pw: Option<u32>,
    /// The request timeout. `None` means `request.timeout_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// The causal context from an earlier response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
}

/// The reply of one replica.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Replica {
    /// The node that replied.
    pub node: String,
    /// The partition.
    pub partition: u16,
    /// The position in the preference list.
    pub replica: u8,
    /// `primary` or `fallback`.
    pub role: String,
    /// `ok`, `notfound`, `stale`, `timeout`, `busy` or `error: TEXT`.
    pub result: String,
}

/// The response to a put or delete.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PutResponse {
    /// Always `true`; failures are reported as error documents.
    pub ok: bool,
    /// Always `finished`.
    pub reason: String,
    /// The causal context to pass with the next write of this key.
    #[serde(default)]
    pub context: Option<String>,
    /// The replicas that had replied when the quorum was reached.
    #[serde(default)]
    pub replicas: Vec<Replica>,
}

/// One sibling: one of several concurrently written values.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Sibling {
    /// The value, or null if it is not UTF-8.
    pub value: Option<String>,
    /// The value in base64.
    pub value_base64: String,
}

/// The response to a get.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GetResponse {
    /// Whether the key exists.
    pub found: bool,
    /// The value, or null if it is missing or not UTF-8.
    pub value: Option<String>,
    /// The value in base64, or null if it is missing.
    pub value_base64: Option<String>,
    /// All concurrently written values, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<Sibling>,
    /// The number of further siblings, which did not fit in the response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted_siblings: Option<usize>,
    /// The causal context to pass with the next write of this key.
    #[serde(default)]
    pub context: Option<String>,
    /// Always `finished`.
    pub reason: String,
    /// The replicas that had replied when the quorum was reached.
    #[serde(default)]
    pub replicas: Vec<Replica>,
}

/// The response to a ping.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Pong {
    /// The request's value plus one.
    pub pong: i64,
    /// The node that replied.
    pub node: String,
    /// The partition that the ping was routed to.
    pub partition: u16,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    /// The node's name.
    pub name: String,
    /// `joining`, `valid`, `leaving`, `exiting` or `down`.
    pub status: String,
    /// Whether the responding node can reach this member.
    #[serde(default = "yes")]
    pub reachable: bool,
    /// The percentage of partitions whose first replica it currently owns.
    pub ring_percent: f64,
    /// The same percentage after all transfers complete, or null if none are pending.
    pub pending_percent: Option<f64>,
    /// The number of replicas that it stores.
    #[serde(default)]
    pub vnodes: usize,
    /// That number as a percentage of all replicas. Absent from the replies of older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vnodes_percent: Option<f64>,
    /// The same percentage after all transfers complete, if any are pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_vnodes_percent: Option<f64>,
    /// Its peer address. In a plan, this and the following fields are null.
    #[serde(default)]
    pub peer: Option<String>,
    /// Its Redis address.
    #[serde(default)]
    pub redis: Option<String>,
    /// Its HTTP address.
    #[serde(default)]
    pub http: Option<String>,
    /// Its zone.
    #[serde(default)]
    pub zone: Option<String>,
    /// Its weight.
    #[serde(default)]
    pub weight: Option<f64>,
    /// The version that it runs.
    #[serde(default)]
    pub version: Option<String>,
    /// The name of its storage backend.
    #[serde(default)]
    pub backend: Option<String>,
    /// Its start time, in Unix milliseconds.
    #[serde(default)]
    pub up_since_ms: Option<u64>,
    /// When it became unreachable, in Unix milliseconds.
    #[serde(default)]
    pub unreachable_since_ms: Option<u64>,
    /// The free space on its disk.
    #[serde(default)]
    pub disk_free_bytes: Option<u64>,
    /// The offset of its clock from its peers'. Negative if it is behind.
    #[serde(default)]
    pub clock_ahead_ms: Option<i64>,
}

impl Member {
    /// Returns its percentage of all replicas, now and after any pending transfers. Older nodes
    /// report only the percentage of first replicas.
    #[doc(hidden)]
    pub fn shares(&self) -> (f64, Option<f64>) {
        match self.vnodes_percent {
            Some(current) => (current, self.pending_vnodes_percent),
            None => (self.ring_percent, self.pending_percent),
        }
    }
}

fn yes() -> bool {
    true
}

/// `GET /v1/cluster/members`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Members {
    /// The cluster's id.
    pub cluster: String,
    /// The epoch of the ring.
    pub epoch: u64,
    /// The claimant: the member that computes the next ring.
    pub claimant: Option<String>,
    /// All members, sorted by name.
    pub members: Vec<Member>,
}

/// `GET /v1/cluster/status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ClusterStatus {
    /// Whether all reachable members have the same ring, with no transfers and no hints for them.
    pub settled: bool,
    /// Whether every reachable member has the same ring.
    pub ring_ready: bool,
    /// The epoch of the ring.
    pub epoch: u64,
    /// The ring's digest, in hex.
    pub ring_digest: String,
    /// The number of waiting transfers.
    pub transfers_pending: u64,
    /// The number of active transfers.
    pub transfers_active: u64,
    /// The number of hints stored in the cluster.
    pub hints: u64,
    /// Members that cannot be reached.
    pub unreachable: Vec<String>,
    /// Whether an operator has paused transfers.
    #[serde(default)]
    pub handoff_paused: bool,
    /// Which members the cluster waits for, and why.
    #[serde(default)]
    pub waits_for: Vec<String>,
    /// The number of changes that are staged, but not committed.
    #[serde(default)]
    pub staged: usize,
}

impl ClusterStatus {
    /// Returns whether the cluster has settled and every member is reachable, which is what
    /// `rkv cluster wait` waits for. An unreachable member may lack the ring and any number of writes.
    pub fn is_settled_on_all_members(&self) -> bool {
        self.settled && self.unreachable.is_empty()
    }
}

/// `GET /v1/cluster/join`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PendingJoin {
    /// The name of a member of the cluster that the node joins, on which to commit.
    pub member: String,
    /// That member's HTTP address.
    pub http: String,
    /// That cluster's plan, without the parts that need the members' reports.
    pub plan: Plan,
}

/// `GET /v1/cluster/ring`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RingTable {
    /// The epoch of the ring.
    pub epoch: u64,
    /// The number of partitions (Q).
    pub partitions: u16,
    /// The number of replicas per partition (N).
    pub replicas: u8,
    /// The N owners of each partition.
    pub owners: Vec<Vec<String>>,
}

/// `GET /v1/cluster/ring?key=KEY`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyLocation {
    /// The key.
    pub key: String,
    /// Its slot.
    pub slot: u16,
    /// Its partition.
    pub partition: u16,
    /// The current preference list.
    pub preflist: Vec<PreflistEntry>,
}

/// One entry of a preference list.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PreflistEntry {
    /// The name of the node.
    pub node: String,
    /// The position in the preference list.
    pub replica: u8,
    /// `primary` or `fallback`.
    pub role: String,
}

/// A staged change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// `join`, `leave`, ...
    pub action: String,
    /// The affected node. Omitted for a change to the whole ring.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// The replacement node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub with: Option<String>,
    /// The new weight.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<f64>,
    /// The new zone. Null is the zone shared by all nodes without one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Option<String>>,
    /// The new number of partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partitions: Option<u16>,
    /// The new placement rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub placement: Option<String>,
}

/// A transfer that a plan would start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PlannedTransfer {
    /// `ownership`, or `repair` for a rebuild.
    pub kind: String,
    /// The partition.
    pub partition: u16,
    /// The source node, or the node whose replica is rebuilt.
    pub from: String,
    /// The target node.
    pub to: String,
    /// The number of keys on the source, or 0 if it is unreachable.
    #[serde(default)]
    pub keys: u64,
    /// Their size in bytes.
    #[serde(default)]
    pub bytes: u64,
    /// Whether `keys` is known.
    #[serde(default = "yes")]
    pub keys_known: bool,
    /// Whether `bytes` is known.
    #[serde(default = "yes")]
    pub bytes_known: bool,
}

/// `GET /v1/cluster/plan`. With nothing staged `plan` is null and the lists are empty.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    /// The ID of the plan.
    pub plan: Option<String>,
    /// The epoch of the ring.
    #[serde(default)]
    pub epoch: u64,
    /// The staged changes.
    #[serde(default)]
    pub changes: Vec<Change>,
    /// The members after the commit.
    #[serde(default)]
    pub members: Vec<Member>,
    /// The transfers that the commit would start.
    #[serde(default)]
    pub transfers: Vec<PlannedTransfer>,
    /// The lost replicas, each with the node that will rebuild it from the other owners.
    #[serde(default)]
    pub refills: Vec<PlannedTransfer>,
    /// The disks of the members that report one.
    #[serde(default)]
    pub disks: Vec<PlannedDisk>,
    /// Warnings to review before committing.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The part of the response to `GET /v1/cluster/plan` that [`Plan`] has no fields for.
#[doc(hidden)]
#[derive(Debug, Clone, Default, Deserialize)]
pub struct PlanKeyspaces {
    /// One element for each of [`Plan::transfers`], in the same order.
    #[serde(default)]
    pub transfers: Vec<TransferKeyspace>,
}

/// The keyspace of a [`PlannedTransfer`].
#[doc(hidden)]
#[derive(Debug, Clone, Deserialize)]
pub struct TransferKeyspace {
    /// The name of a Raft keyspace or state machine; `None` for a partition of the ring.
    pub keyspace: Option<String>,
}

/// A member's disk before and after the transfers of a [`Plan`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PlannedDisk {
    /// The member.
    pub node: String,
    /// The size of its file system.
    pub total_bytes: u64,
    /// The usage at which it rejects writes.
    pub usable_bytes: u64,
    /// The current usage, including the files of other programs.
    pub used_bytes: u64,
    /// The estimated usage after the transfers.
    pub used_after_bytes: u64,
    /// Whether it has room for the data that it gains.
    pub fits: bool,
}

/// The response to a request that stages a change.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Staged {
    /// Always `true`.
    pub ok: bool,
    /// The staged change.
    pub staged: Change,
    /// The epoch of the ring that lists the change. For a join, that is the target cluster's ring.
    #[serde(default)]
    pub epoch: u64,
}

/// `POST /v1/cluster/recover`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecoverRequest {
    /// The permanently lost nodes. If empty, only Raft keyspaces that lost a majority of their
    /// replicas are recovered, from the surviving ones.
    #[serde(default)]
    pub without: Vec<String>,
    /// Whether the operator accepts the possible loss of data.
    #[serde(default)]
    pub accept_data_loss: bool,
}

/// The response to `recover`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Recovered {
    /// Always `true`.
    pub ok: bool,
    /// The nodes that were removed.
    pub without: Vec<String>,
    /// The epoch of the ring without them.
    pub epoch: u64,
}

/// The response to `down`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MarkedDown {
    /// Always `true`.
    pub ok: bool,
    /// The node that was marked as down.
    pub down: String,
    /// The epoch of the ring that records the change.
    #[serde(default)]
    pub epoch: u64,
}

/// The response to `cancel`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cancelled {
    /// Always `true`.
    pub ok: bool,
    /// The number of cancelled transfers.
    #[serde(default)]
    pub cancelled: u64,
    /// The epoch of the ring that records the change.
    #[serde(default)]
    pub epoch: u64,
}

/// The whole response to `cancel`.
#[doc(hidden)]
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cancellation {
    /// What was cancelled.
    #[serde(flatten)]
    pub result: Cancelled,
    /// The arguments of the commands that stage the cancelled change again.
    #[serde(default)]
    pub resume: Vec<String>,
}

/// The response to `commit`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Committed {
    /// Always `true`.
    pub ok: bool,
    /// The ID of the committed plan.
    pub plan: String,
    /// The epoch of the resulting ring.
    pub epoch: u64,
    /// The number of handoffs and rebuilds that the plan requires, without those of Raft replicas.
    #[serde(default)]
    pub transfers: u64,
}

/// `POST /v1/cluster/handoff`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case", deny_unknown_fields)]
pub enum HandoffRequest {
    /// Pauses ownership handoff, hinted handoff and anti-entropy.
    Pause,
    /// Resumes them.
    Resume,
    /// Limits the concurrent transfers per node, in each direction.
    Limit {
        /// At least 1. Null reverts to each node's configuration.
        limit: Option<u64>,
    },
}

/// The response to `GET` and `POST /v1/cluster/handoff`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HandoffSetting {
    /// Always `true`.
    #[serde(default = "yes")]
    pub ok: bool,
    /// Whether transfers are paused.
    pub paused: bool,
    /// The maximum number of concurrent transfers on the responding node.
    pub limit: u64,
    /// Whether an operator has set that limit for the whole cluster.
    pub limit_is_set: bool,
    /// The epoch of the ring.
    #[serde(default)]
    pub epoch: u64,
}

/// A keyspace to be created or changed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyspaceRequest {
    /// The name of the keyspace.
    pub name: String,
    /// Properties by name. The value `default` unsets a property.
    pub properties: BTreeMap<String, String>,
}

/// One keyspace.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Keyspace {
    /// Its name.
    pub name: String,
    /// `lww`, `siblings`, `strong` or `machine`.
    pub rule: String,
    /// The state machine, if the rule is `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// The properties that are set explicitly.
    pub properties: BTreeMap<String, serde_json::Value>,
    /// The number of keys. Only an estimate unless `keys_known`.
    pub keys: u64,
    /// Whether every partition or shard has reported its keys.
    #[serde(default = "yes")]
    pub keys_known: bool,
    /// The shards, if it is a Raft keyspace.
    #[serde(default)]
    pub shards: Vec<Shard>,
    /// The quorums of a quorum keyspace. Absent from lists, and from the replies of older nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effective: Option<EffectiveQuorums>,
}

/// The quorums that the replying node uses for a request without options.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EffectiveQuorums {
    /// The number of replicas.
    pub n: u8,
    /// The number of replies that a read waits for.
    pub r: u8,
    /// The number of acknowledgements that a write waits for.
    pub w: u8,
    /// The number of a read's replies that must come from owners.
    pub pr: u8,
    /// The number of a write's acknowledgements that must come from owners.
    pub pw: u8,
    /// `owners`, `sloppy` or `strict`.
    pub quorum: String,
}

impl Keyspace {
    /// Returns the number of keys, or `None` if it is unknown.
    pub fn known_keys(&self) -> Option<u64> {
        // Older nodes do not send `keys_known`.
        let has_leaders = self.shards.iter().all(|shard| shard.leader.is_some());
        (self.keys_known && has_leaders).then_some(self.keys)
    }
}

impl Shard {
    /// Returns the number of keys, or `None` if it is unknown.
    pub fn known_keys(&self) -> Option<u64> {
        self.leader.as_ref().map(|_| self.keys)
    }
}

/// A shard of a Raft keyspace: one Raft group that serves a range of slots.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Shard {
    /// Its first slot.
    pub first_slot: u16,
    /// Its last slot, inclusive.
    pub last_slot: u16,
    /// The current leader, if any.
    pub leader: Option<String>,
    /// The voting members.
    pub nodes: Vec<String>,
    /// The number of keys. Only an estimate without a leader.
    pub keys: u64,
    /// The size in bytes, if it is tracked.
    pub bytes: Option<u64>,
    /// Commands per second.
    pub load: Option<u64>,
    /// `splitting` or `merging`.
    pub state: Option<String>,
    /// What blocks a due split or merge.
    pub waits_for: Option<String>,
    /// The bytes that count towards `maxmemory`, if the keyspace has a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_memory: Option<u64>,
    /// The keys with the most commands in the last seconds, in descending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hot_keys: Vec<HotKey>,
}

/// A key that receives many commands.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    /// Its keyspace. Empty in the list of a shard.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub keyspace: String,
    /// The start of the key, with bytes other than printable ASCII escaped.
    pub key: String,
    /// The rate, estimated from samples.
    pub commands_per_s: u64,
}

/// The shards of all Raft keyspaces.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ShardCounts {
    /// The total number of shards.
    pub all: usize,
    /// The number of shards that are unavailable because they have no leader.
    pub without_leader: usize,
    /// The number of shards being split or merged.
    pub changing: usize,
}

/// All keyspaces.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Keyspaces {
    /// Sorted by keyspace number.
    pub keyspaces: Vec<Keyspace>,
    /// `None` from a node whose version does not list them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub custom: Option<Custom>,
}

/// The user-defined machines and services in the members' programs, by name.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Custom {
    /// Raft-backed machines. Each has a keyspace from its first use on.
    pub machines: Vec<String>,
    /// Services and merging machines. Their data is in no keyspace.
    pub services: Vec<String>,
    /// Those that this node can export and import, by the name that these routes take.
    #[serde(default)]
    pub exportable: Vec<String>,
}

impl Keyspaces {
    /// Returns whether `name` is a machine or a service that the node can export and import.
    pub fn exports(&self, name: &str) -> bool {
        let mut names = self.custom.iter().flat_map(|custom| &custom.exportable);
        names.any(|it| it == name)
    }
}

/// The response to creating or changing a keyspace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyspaceChanged {
    /// Always `true`.
    pub ok: bool,
    /// The keyspace after the change.
    pub keyspace: Keyspace,
}

/// The response to dropping a keyspace.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct KeyspaceDropped {
    /// Always `true`.
    pub ok: bool,
    /// The name of the dropped keyspace.
    pub dropped: String,
}

/// The response to `POST /v1/import`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imported {
    /// The number of lines written.
    pub written: u64,
    /// The number of lines skipped because the key had expired.
    pub ended: u64,
    /// The Unix time in milliseconds at which a continuation found no key in a Raft keyspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing_at_ms: Option<u64>,
}

/// The response to `bootstrap`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Bootstrapped {
    /// Always `true`.
    pub ok: bool,
    /// Whether the node rejected data requests until now.
    pub changed: bool,
}

/// The response to `clear`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Cleared {
    /// Always `true`.
    pub ok: bool,
    /// The staged changes that were discarded.
    #[serde(default)]
    pub cleared: Vec<Change>,
    /// The epoch of the ring that records the change.
    #[serde(default)]
    pub epoch: u64,
}

/// A waiting or active transfer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    /// `ownership`, `hinted`, `repair` or `resize`.
    pub kind: String,
    /// The Raft keyspace that the replica belongs to, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keyspace: Option<String>,
    /// The partition.
    pub partition: u16,
    /// The source node.
    pub from: String,
    /// The target node.
    pub to: String,
    /// `waiting` or `active`.
    pub state: String,
    /// Keys sent.
    #[serde(default)]
    pub keys_done: u64,
    /// The total number of keys, as far as known.
    #[serde(default)]
    pub keys_total: u64,
    /// Bytes sent.
    #[serde(default)]
    pub bytes_done: u64,
    /// The total number of bytes, as far as known.
    #[serde(default)]
    pub bytes_total: u64,
    /// The current rate.
    #[serde(default)]
    pub keys_per_s: f64,
    /// The estimated remaining time, if known.
    #[serde(default)]
    pub eta_s: Option<f64>,
    /// What a waiting transfer is blocked on.
    #[serde(default)]
    pub waiting_for: Option<String>,
    /// The error of the last failed attempt.
    #[serde(default)]
    pub last_error: Option<String>,
    /// Whether the cluster counts as settled despite this transfer.
    #[serde(default)]
    pub settled: bool,
}

/// `GET /v1/cluster/transfers`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Transfers {
    /// All transfers in the cluster that the responding node knows of.
    pub transfers: Vec<Transfer>,
}

/// `POST /v1/cluster/repair`. Selects all replicas unless a filter is set.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepairRequest {
    /// Selects only the replicas of this partition.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partition: Option<u16>,
    /// Selects only the replicas on this member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

/// The response to `POST /v1/cluster/repair`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepairStarted {
    /// The number of replicas for which anti-entropy was started.
    pub begun: u64,
    /// Members with selected replicas that did not respond.
    pub unreachable: Vec<String>,
}

/// The anti-entropy state of one replica.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repair {
    /// The node that stores the replica.
    pub node: String,
    /// The partition.
    pub partition: u16,
    /// `idle`, `exchanging`, `waiting`, or the name of another mechanism that is updating it.
    pub state: String,
    /// The peer of the current exchange.
    pub with: Option<String>,
    /// Seconds since it last completed an exchange with every other owner.
    pub last_full_exchange_s_ago: Option<u64>,
    /// The number of its keys that exchanges have repaired.
    pub keys_repaired: u64,
    /// The number of slots known to differ.
    pub divergence: u64,
    /// The error of the last failed exchange.
    pub last_error: Option<String>,
}

/// `GET /v1/cluster/repair`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repairs {
    /// The selected replicas.
    pub repairs: Vec<Repair>,
    /// Members with selected replicas that did not respond.
    pub unreachable: Vec<String>,
}

/// `GET /v1/cluster/can-stop`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CanStop {
    /// Whether the node can be stopped safely.
    pub can_stop: bool,
    /// The node that was checked.
    pub node: String,
    /// Partitions that would lose their quorum.
    #[serde(default)]
    pub partitions: Vec<u16>,
    /// Raft keyspaces that would lose their majority.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keyspaces: Vec<String>,
    /// The reason why it cannot be stopped.
    #[serde(default)]
    pub reason: Option<String>,
    /// The requests that would fail while it is stopped.
    #[serde(default)]
    pub failures: Vec<FailingRequests>,
    /// Whether it cannot be stopped only because of failures that no waiting would avoid.
    #[serde(default)]
    pub unavoidable: bool,
}

/// The requests to one keyspace, state machine or service that fail, in a [`CanStop`].
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FailingRequests {
    /// `keyspace`, `machine` or `service`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// `reads`, `writes` or `all`.
    pub requests: String,
    /// Whether they fail even if all other members are healthy.
    pub unavoidable: bool,
    /// A description of the requests and the replicas that they need.
    pub message: String,
}

/// Partitions by health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionHealth {
    /// All primaries up and no hints.
    pub ok: u64,
    /// A majority up.
    pub degraded: u64,
    /// No majority up.
    pub no_quorum: u64,
}

/// An alarm: a problem that needs an operator's attention.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Alarm {
    /// The affected node.
    pub node: String,
    /// A machine-readable identifier of the problem.
    pub cause: String,
    /// A description of the problem.
    pub what: String,
    /// The suggested remedy.
    pub remedy: String,
    /// When the problem started, in Unix milliseconds.
    #[serde(default)]
    pub since_ms: Option<u64>,
    /// The `cause` of another listed alarm, if this one only follows from it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consequence_of: Option<String>,
}

/// A partition with a high request rate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BusyPartition {
    /// The partition.
    pub partition: u16,
    /// Its owners.
    pub nodes: Vec<String>,
    /// Commands per second, summed over its replicas.
    pub per_s: f64,
}

/// `GET /v1/status`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Status {
    /// `ok`, `degraded` or `no-quorum`.
    pub health: String,
    /// The alarms, most severe first.
    #[serde(default)]
    pub troubles: Vec<Alarm>,
    /// The time of this report, in Unix milliseconds.
    #[serde(default)]
    pub now_ms: u64,
    /// Partitions by health.
    pub partitions: PartitionHealth,
    /// The shards of Raft keyspaces.
    #[serde(default)]
    pub shards: ShardCounts,
    /// As in [`Members`].
    pub members: Vec<Member>,
    /// As in [`Transfers`].
    pub transfers: Vec<Transfer>,
    /// The partitions with the highest request rates.
    #[serde(default)]
    pub busiest: Vec<BusyPartition>,
    /// The hot keys of quorum keyspaces.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hot_keys: Vec<HotKey>,
    /// The responding node.
    #[serde(default)]
    pub node: Option<String>,
    /// The cluster's name.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The epoch of the ring.
    #[serde(default)]
    pub epoch: Option<u64>,
    /// The claimant: the member that computes the next ring.
    #[serde(default)]
    pub claimant: Option<String>,
    /// The number of hints stored in the cluster.
    #[serde(default)]
    pub hints: Option<u64>,
    /// The number of tombstones of deleted or expired keys, counted once per replica.
    #[serde(default)]
    pub traces: u64,
    /// What blocks the reaping of tombstones that are old enough.
    #[serde(default)]
    pub reaping_waits_for: Vec<String>,
    /// Whether an operator has paused transfers.
    #[serde(default)]
    pub handoff_paused: bool,
    /// The ring format version that a node must support to be a member.
    #[serde(default)]
    pub ring_version: u16,
    /// The data format and its migration. `None` if the node's version does not report it.
    #[serde(default)]
    pub format: Option<crate::maintenance::FormatStatus>,
    /// The running or last scrub of each member.
    #[serde(default)]
    pub scrubs: Vec<crate::scrub::NodeScrub>,
    /// The members that are rebuilding replicas.
    #[serde(default)]
    pub rebuilding: Vec<crate::scrub::Rebuilding>,
    /// The change log of each keyspace that has one.
    #[serde(default)]
    pub change_logs: Vec<rkv_messages::change_report::ChangeLogReport>,
    /// `primary`, `standby`, `deposed` or `changing`. `None` without a standby or a primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_role: Option<String>,
    /// Conditions to check, such as quarantined directories, a configuration that differs from the
    /// ring, or a full disk.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The member of another cluster to which this node has sent a join request.
    #[serde(default)]
    pub joining: Option<String>,
    /// Whether the node rejects data requests because it has no data and is not a member yet.
    #[serde(default)]
    pub awaits_join: bool,
}
